//! The names, ports and routes of services, and where each one must lead (docs/use/networking.md).

use super::{Definition, Role, Stacks};
use rand::RngExt;

/// The port on which tasks speak HTTP/2.
pub const HTTP2_TARGET: u16 = 82;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ingress {
    /// A published port of any worker.
    #[default]
    Port,
    Route,
    /// A route whose clients and tasks speak HTTP/2.
    Http2,
    /// A host name, in a container.
    Name,
}

#[derive(Clone, Debug, Default)]
pub struct Destination {
    pub ingress: Ingress,
    pub host: String,
    pub port: u16,
    /// The beginning of the path.
    pub prefix: String,
    /// The services that may get the request, each with the port of its tasks. None: any.
    pub targets: Option<Vec<(String, u16)>>,
    pub slot: Option<u64>,
}

impl Definition {
    /// How clients outside of the cluster reach it. While its route `may_be_missing`, requests
    /// go to the next best one.
    pub fn ingresses(&self, may_be_missing: bool) -> Vec<Destination> {
        let mut all = Vec::from_iter(self.port.map(|port| Destination {
            host: self.name(),
            port,
            targets: Some(vec![(self.name(), 81)]),
            ..Destination::default()
        }));
        let Some((host, path)) = self.route() else {
            return all;
        };
        // `/cached` is not below `/cache`.
        let kinds = [
            (Ingress::Route, "cached", 80),
            (Ingress::Route, "admin", 81),
            (Ingress::Http2, "grpc", HTTP2_TARGET),
        ];
        for (ingress, below, target) in kinds {
            let mut targets = vec![(self.name(), target)];
            match self.role {
                _ if !may_be_missing => {}
                Role::Cache => targets.push((Role::Web.name_in(self.stack), 80)),
                Role::Files => targets.push((Role::Agent.name_in(self.stack), target)),
                _ => {}
            }
            all.push(Destination {
                ingress,
                host: host.replace('*', "Any"),
                port: 80,
                prefix: format!("{path}/{below}"),
                targets: Some(targets),
                slot: None,
            });
        }
        all
    }

    /// One of the names under which a container of `stack` may know it.
    pub fn name_for(&self, stack: &str, rng: &mut impl RngExt) -> Destination {
        let (short, full) = (self.role.name(), self.name());
        let mut names = vec![
            (full.clone(), None),
            (format!("{full}.seaworthy.internal"), None),
        ];
        // While a public service is missing, its short name can mean that of the other stack.
        if stack == self.stack && !self.role.is_public() {
            names.push((short.to_uppercase(), None));
            names.push((format!("{short}.{stack}_{}", self.networks[0]), None));
            names.extend((self.role != Role::Tool).then(|| (self.alias(), None)));
        }
        // Other services can have gaps between their slots.
        if stack == self.stack && self.volumes == ["shard"] {
            let slot = rng.random_range(1..=self.replicas.into());
            names.push((format!("{slot}.{short}"), Some(slot)));
            names.push((format!("{full}-{slot}"), Some(slot)));
        }
        let (host, slot) = names.swap_remove(rng.random_range(0..names.len()));
        let port = rng.random_range(80..=81);
        // Networks do not protect a process.
        let is_open = stack == self.stack || self.role.is_public() || self.role == Role::Tool;
        Destination {
            ingress: Ingress::Name,
            host,
            port,
            prefix: String::new(),
            targets: Some(Vec::from_iter(is_open.then_some((full, port)))),
            slot,
        }
    }

    pub fn shares_network(&self, other: &Definition) -> bool {
        !self.full_networks().is_disjoint(&other.full_networks())
    }
}

impl Stacks {
    /// The services that take requests.
    pub fn servers(&self) -> impl Iterator<Item = &Definition> {
        let wanted = self.wanted.values();
        wanted.filter(|service| !service.role.is_job() && service.replicas > 0)
    }

    /// The services that any revision has allowed to serve before they are healthy.
    pub fn serving_unhealthy(&self) -> impl Iterator<Item = String> {
        let revisions = self.revisions.iter();
        let tolerant = revisions.filter(|service| service.serves_unhealthy);
        tolerant.map(Definition::name)
    }

    /// Ports that may have been published, and are not any more.
    pub fn former_ports(&self) -> std::collections::BTreeSet<u16> {
        let is_former = |port: &u16| self.wanted.values().all(|it| it.port != Some(*port));
        let first = self.revisions.iter().filter_map(|service| service.port);
        first.filter(is_former).collect()
    }
}
