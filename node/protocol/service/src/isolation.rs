//! Copies of a stack that share nothing with it, or with any other stack.
//!
//! A copy has its own services, volumes, secrets, networks, keys and topics, whatever the original
//! calls them. Its containers reach only each other, and nothing outside reaches them. A service
//! that cannot run like that is left out. Only a copy with egress also reaches what any host can.

use crate::check::{NAME_LEN_MAX, PER_REPLICA_NAME_LEN_MAX};
use crate::release::ReleaseService;
use crate::spec::{OnFailure, Standby, volume_slot};
use crate::volume_names::{HASH_SUFFIX_LEN, with_hash};
use crate::{Spec, networks};
use std::collections::BTreeMap;

/// Host paths that a copy may read. They have no data of any application, and lead to no daemon.
const HARMLESS_PATHS: [&str; 4] = [
    "/etc/localtime",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/usr/share/zoneinfo",
];

/// Translates the names and services of the stack `source` into those of its copy.
#[derive(Clone, Copy, Debug)]
pub struct Isolation<'a> {
    pub source: &'a str,
    pub copy: &'a str,
    /// Whether its services may connect to other hosts, as far as the originals may.
    pub has_egress: bool,
}

/// The services of a copy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Isolated {
    /// In dependency order.
    pub services: Vec<ReleaseService>,
    /// The services of the source that do not run, each with the reason.
    pub left_out: BTreeMap<String, &'static str>,
}

impl<'a> Isolation<'a> {
    /// A copy without egress.
    pub const fn new(source: &'a str, copy: &'a str) -> Self {
        Isolation {
            source,
            copy,
            has_egress: false,
        }
    }

    /// `services` belong to the source, and are in dependency order.
    pub fn services(&self, services: &[ReleaseService]) -> Isolated {
        let mut isolated = Isolated::default();
        for service in services {
            if let Some(reason) = service.spec.isolation_obstacle() {
                isolated.left_out.insert(service.name().to_owned(), reason);
                continue;
            }

            let mut service = ReleaseService {
                spec: self.spec(&service.spec),
                ..service.clone()
            };
            let dependencies = &mut service.dependencies;
            dependencies.retain(|link| !isolated.left_out.contains_key(&link.service));
            for link in dependencies {
                link.service = self.name(&link.service);
            }
            isolated.services.push(service);
        }
        isolated
    }

    /// The name of a service in the copy. A name without the prefix of the source gets a second
    /// hyphen, so that `data` and `shop-data` stay different.
    pub fn name(&self, name: &str) -> String {
        let copy = self.copy;
        match name.strip_prefix(self.source) {
            Some(rest) if rest.starts_with('-') => format!("{copy}{rest}"),
            _ => format!("{copy}--{name}"),
        }
    }

    pub fn secret(&self, name: &str) -> String {
        shorten(self.name(name), NAME_LEN_MAX)
    }

    /// The number of a slot stays at the end, so that each replica finds its volume.
    pub fn volume(&self, name: &str) -> String {
        match name.rsplit_once('-') {
            Some((declared, slot)) if volume_slot(name).is_some() && declared != self.source => {
                format!("{}-{slot}", self.declared_volume(declared))
            }
            _ => self.declared_volume(name),
        }
    }

    /// None unless it is a topic or consumer group of the source's built-in services.
    pub fn topic(&self, name: &str) -> Option<String> {
        let rest = name.strip_prefix(&crate::restore::topic_prefix(self.source))?;
        Some(crate::restore::topic_prefix(self.copy) + rest)
    }

    fn declared_volume(&self, name: &str) -> String {
        shorten(self.name(name), PER_REPLICA_NAME_LEN_MAX)
    }

    fn network(&self, name: &str) -> String {
        let own = name.strip_prefix(&networks::full_name(Some(self.source), ""));
        match own {
            Some(own) => networks::full_name(Some(self.copy), own),
            None => networks::full_name(Some(self.copy), &format!("_{name}")),
        }
    }

    fn spec(&self, original: &Spec) -> Spec {
        let mut spec = original.clone();
        spec.name = self.name(&original.name);
        spec.stack = Some(self.copy.to_owned());

        let networks = original.networks();
        spec.container.networks = networks.iter().map(|name| self.network(name)).collect();
        if !self.has_egress {
            spec.container.internal = true;
            spec.container.dns.servers.clear();
        }
        if let Some(builtin) = spec.builtin {
            return spec.as_builtin(builtin);
        }

        // Configuration may have the full name of a service, such as `shop-db`.
        spec.container.aliases.insert(original.name.clone());
        spec.ports.clear();
        spec.routes.clear();
        spec.depends_on.clear();

        self.rename_volumes(&mut spec);
        self.rename_secrets(&mut spec);
        remove_production_policies(&mut spec);
        spec
    }

    fn rename_volumes(&self, spec: &mut Spec) {
        for mount in &mut spec.volumes {
            mount.volume = if mount.per_replica {
                self.declared_volume(&mount.volume)
            } else {
                self.volume(&mount.volume)
            };
        }

        let placement = &mut spec.placement;
        for name in &mut placement.with_volumes {
            *name = self.volume(name);
        }
        let upcoming = placement.upcoming.volumes.iter();
        placement.upcoming.volumes = upcoming.map(|name| self.volume(name)).collect();
    }

    fn rename_secrets(&self, spec: &mut Spec) {
        let container = &mut *spec.container;
        let files = spec.secrets.iter_mut().map(|mount| &mut mount.secret);
        let parts = container.archives.iter_mut().flat_map(|it| &mut it.parts);
        for name in files.chain(parts).chain(&mut container.registry_secret) {
            *name = self.secret(name);
        }
    }
}

impl Spec {
    /// Why a copy of its stack cannot run it, such as `it mounts a host path`.
    pub fn isolation_obstacle(&self) -> Option<&'static str> {
        let container = &self.container;
        let mut binds = container.binds.iter();
        let has_host_path =
            binds.any(|bind| !bind.read_only || !HARMLESS_PATHS.contains(&bind.source.as_str()));

        if self.image.is_none() && self.builtin.is_none() {
            Some("it runs on the host, without a container")
        } else if has_host_path {
            Some("it mounts a host path")
        } else if !container.network_volumes.is_empty() {
            Some("it mounts a network volume")
        } else if container.host_network {
            Some("it uses the host's network")
        } else if container.controls_host() {
            Some("it has privileges on the host")
        } else if self.schedule.is_some() {
            Some("it runs on a schedule")
        } else {
            None
        }
    }

    /// Why it does not belong into a copy as it is. The owners of its volumes and secrets are not
    /// checked.
    pub fn isolation_fault(&self, has_egress: bool) -> Option<&'static str> {
        let reaches_others = !self.container.internal || !self.container.dns.servers.is_empty();
        if reaches_others && !has_egress {
            Some("it can reach the internet")
        } else if !self.foreign_networks().is_empty() {
            Some("it joins a network of others")
        } else if !self.ports.is_empty() || !self.routes.is_empty() {
            Some("it has ports or routes")
        } else {
            self.isolation_obstacle()
        }
    }
}

/// What the names of all volumes of the stack `copy` begin with, also those that were shortened.
pub fn volume_prefix(copy: &str) -> String {
    let mut prefix = format!("{copy}-");
    prefix.truncate(prefix.floor_char_boundary(PER_REPLICA_NAME_LEN_MAX - HASH_SUFFIX_LEN));
    prefix
}

/// A copy gets no traffic, so a ramp would never end. Nobody resumes its rollouts, or needs its
/// backups and alerts. Its reservations might not fit beside those of the original.
fn remove_production_policies(spec: &mut Spec) {
    spec.update.canary_percent.clear();
    spec.update.ramp = None;
    spec.update.delay_ms = 0;
    spec.update.on_failure = OnFailure::Rollback;
    spec.backup = None;
    spec.slo = None;
    spec.resources.reservations = Default::default();
    spec.standby = Standby::Cold;
}

fn shorten(name: String, len_max: usize) -> String {
    if name.len() <= len_max {
        return name;
    }
    with_hash(&name, "", len_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::Bind;
    use crate::release::{Dependency, DependencyCondition};
    use crate::spec::{Mount, SecretMount};
    use crate::volume_names::anonymous_volume;

    const TRIAL: Isolation<'static> = Isolation::new("shop", "shop-trial");

    fn service(name: &str) -> ReleaseService {
        let mut spec = Spec::new(name, &[]);
        spec.stack = Some("shop".to_owned());
        spec.image = Some("app".to_owned());
        ReleaseService::new(spec)
    }

    fn bind(source: &str) -> Bind {
        Bind {
            source: source.to_owned(),
            target: "/mounted".to_owned(),
            read_only: true,
            ..Bind::default()
        }
    }

    #[test]
    fn a_copy_has_no_name_of_the_original_or_of_others() {
        let mut web = service("shop-web");
        web.spec.container.networks = ["shop_proxy".to_owned(), "proxy".to_owned()].into();
        web.spec.container.registry_secret = Some("registry".to_owned());
        web.spec.secrets = vec![SecretMount::new("shop-token")];
        for volume in ["data", "shop-data", "shopping"] {
            web.spec.volumes.push(Mount {
                volume: volume.to_owned(),
                ..Mount::default()
            });
        }
        assert!(web.spec.isolation_fault(true).is_some());

        let spec = TRIAL.services(&[web]).services.remove(0).spec;
        assert_eq!(spec.isolation_fault(false), None);
        assert_eq!(
            Vec::from_iter(spec.networks()),
            ["shop-trial__proxy", "shop-trial_proxy"]
        );
        assert_eq!(
            Vec::from_iter(spec.common_volumes()),
            [
                "shop-trial--data",
                "shop-trial-data",
                "shop-trial--shopping"
            ]
        );
        assert_eq!(
            Vec::from_iter(spec.secret_names()),
            ["shop-trial-token", "shop-trial--registry"]
        );
        assert_eq!(spec.secrets[0].target, "shop-token");
    }

    #[test]
    fn the_volumes_of_a_copy_with_a_long_name_have_its_prefix() {
        let isolation = Isolation::new(
            "my-long-project-name-of-a-team",
            "my-long-project-name-of-a-team-trial",
        );
        let volume = isolation.volume("my-long-project-name-of-a-team-uploads");
        assert!(volume.starts_with(&volume_prefix(isolation.copy)));
    }

    #[test]
    fn each_replica_finds_the_copy_of_its_volume() {
        for name in [
            "shop-db",
            "shop-db-1",
            "shop-a-service-with-a-very-long-name",
        ] {
            let mut db = service(name);
            db.spec.volumes = vec![anonymous_volume(name, "/data")];
            let original = db.spec.volumes[0].of_slot(2).volume;

            let spec = TRIAL.services(&[db]).services.remove(0).spec;
            assert!(spec.volumes[0].volume.len() <= PER_REPLICA_NAME_LEN_MAX);
            assert_eq!(spec.volumes[0].of_slot(2).volume, TRIAL.volume(&original));
        }
    }

    #[test]
    fn a_service_that_reaches_the_host_is_left_out_and_not_waited_for() {
        let mut agent = service("shop-agent");
        agent.spec.container.binds = vec![bind("/var/run/docker.sock")];
        let mut web = service("shop-web");
        web.spec.container.binds = vec![bind("/etc/localtime")];
        web.dependencies = vec![Dependency {
            service: "shop-agent".to_owned(),
            condition: DependencyCondition::Healthy,
            is_optional: false,
            restart: false,
        }];

        let isolated = TRIAL.services(&[agent, web]);
        assert_eq!(Vec::from_iter(isolated.left_out.keys()), ["shop-agent"]);
        assert_eq!(isolated.services[0].name(), "shop-trial-web");
        assert_eq!(isolated.services[0].dependencies, []);
    }
}
