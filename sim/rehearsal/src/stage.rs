//! A described cluster in the terms of the simulator: its services as simulated tasks.

use crate::{Fault, Subject, Watched};
use advice::State;
use base::knobs::Knobs;
use blueprint::{Blueprint, Machine, RECOVERY_MS, START_MS_DEFAULT, Topic};
use service::Spec;
use service::graph::Graph;
use service::spec::{Mode, PortMode};
use std::collections::BTreeSet;
use std::time::Duration;
use workloads::stacks::{self, Destination};

/// A service whose tasks have given machines runs only on workers with this label and value. They
/// get it one at a time while the tasks are placed, and then all keep it.
pub const OPEN_LABEL: (&str, &str) = ("rehearsal", "open");
/// Hosts of the simulator itself.
const RESERVED_NAMES: [&str; 2] = ["users", "operator"];
/// The ports of simulated managers and workers. A real cluster may use others.
const NODE_PORTS: [u16; 5] = [2_379, 8_001, 8_101, 8_201, 9_092];
/// A container is reachable on any port. This one is called if none is known.
const PORT_DEFAULT: u16 = 80;
/// How long a rebooting machine is off, unless the user says otherwise.
const REBOOT_TIME: Duration = Duration::from_secs(30);
/// A broker takes records for this long without the leader of the managers.
const BROKER_LEASE: Duration = Duration::from_secs(30);
/// A rollout, or the delay of a failover, is watched for this long at most.
const WATCH_MAX: Duration = Duration::from_secs(900);
/// Time for elections, retries and reports, besides what settings say.
const SLACK: Duration = Duration::from_secs(60);

/// The cluster of all runs of a rehearsal.
#[derive(Clone, Debug)]
pub struct Stage {
    pub blueprint: Blueprint,
    pub services: Vec<StagedService>,
    /// The topics, without partitions that would only repeat others.
    pub topics: Vec<Topic>,
    pub ingress: Ingress,
    /// Whether a client writes to the key-value store.
    pub has_keys: bool,
    /// None: until the cluster has done all that it does by itself.
    pub outage_length: Option<Duration>,
    /// Also those that the blueprint had.
    pub notes: Vec<String>,
}

/// How clients outside of the cluster reach it.
#[derive(Clone, Debug)]
pub enum Ingress {
    /// The address of this machine. While it is down, services are measured through another one,
    /// and [`Subject::Ingress`] shows the outage.
    Machine(String),
    FloatingIp {
        holder: String,
    },
    LoadBalancer {
        detection: Duration,
    },
}

#[derive(Clone, Debug)]
pub struct StagedService {
    /// Its command is that of a simulated task.
    pub spec: Spec,
    /// Its first route or published TCP port.
    pub public: Option<Destination>,
    /// Whether clients reach it over UDP, or at the address of its machine.
    pub has_other_clients: bool,
    /// The port on which it is called by name.
    pub port: u16,
    /// The machine of each task. Empty if the scheduler or its volumes decide.
    pub pinned: Vec<String>,
    /// Each request needs a response from one service of each group. Only peers share a group.
    pub needs: Vec<Vec<String>>,
    /// Why its figures may be wrong in any outage.
    pub unknown: Vec<String>,
    /// If the application has a failover of its own, the services among which that happens.
    pub failover_group: Vec<String>,
    /// Servers of its stack that it may call, although nothing says so.
    pub may_need: Vec<String>,
    pub start: Duration,
}

impl Stage {
    /// Fails if the simulator cannot build this cluster.
    pub fn new(mut blueprint: Blueprint) -> Result<Stage, String> {
        let mut names = blueprint.machines.iter().map(|machine| &machine.name);
        if let Some(name) = names.find(|name| RESERVED_NAMES.contains(&name.as_str())) {
            return Err(format!(
                "the simulator needs the name '{name}' itself: rename that machine in the file"
            ));
        }
        let idle = blueprint.services.extract_if(.., |it| {
            it.spec.mode == Mode::Replicated && it.spec.replicas == 0
        });
        let idle = Vec::from_iter(idle.map(|it| it.spec.name));
        blueprint.note_names("Services without replicas are left out", &idle);
        let unknown = blueprint.services.iter().filter(|it| it.start_ms.is_none());
        let unknown = Vec::from_iter(unknown.map(|service| service.key().to_owned()));
        let assumed = format!(
            "Without --start-time, these services start in {} s, or {} s with a volume",
            START_MS_DEFAULT / 1_000,
            (START_MS_DEFAULT + RECOVERY_MS) / 1_000
        );
        blueprint.note_names(&assumed, &unknown);
        let (graph, mut notes) = (blueprint.graph(), std::mem::take(&mut blueprint.notes));
        let mut services = Vec::new();
        for service in &blueprint.services {
            services.push(StagedService::new(service, &blueprint, &graph, &mut notes));
        }
        let free = services
            .iter_mut()
            .filter(|service| service.pinned.is_empty());
        service::grouping::set_upcoming(free.map(|service| &mut service.spec).collect());
        notes.extend(describe_calls(&blueprint, &services));
        let ingress = Ingress::of(&blueprint);
        if let Ingress::Machine(name) = &ingress
            && services.iter().any(|service| service.public.is_some())
        {
            notes.push(format!(
                "Without --floating-ip or --load-balancer, the ingress is the address of {name}. \
                 While that is down, services are measured through another machine."
            ));
        }
        let managers = blueprint
            .machines
            .iter()
            .filter(|it| it.is_manager())
            .count();
        let topics = blueprint
            .topics
            .iter()
            .map(|topic| reduced(topic, managers))
            .collect();
        Ok(Stage {
            has_keys: services.is_empty() || has_fragile_quorum(&blueprint),
            blueprint,
            services,
            topics,
            ingress,
            outage_length: None,
            notes,
        })
    }

    pub fn managers(&self) -> impl Iterator<Item = &Machine> {
        self.blueprint.machines.iter().filter(|it| it.is_manager())
    }

    pub fn workers(&self) -> impl Iterator<Item = &Machine> {
        self.blueprint.machines.iter().filter(|it| it.is_worker())
    }

    pub fn service(&self, name: &str) -> Option<&StagedService> {
        self.services.iter().find(|it| it.spec.name == name)
    }

    /// The full name of a service that the user may have named without its stack.
    pub(crate) fn service_name(&self, name: &str) -> Result<String, String> {
        Ok(self.blueprint.service(name)?.spec.name.clone())
    }

    /// In the order of their ids.
    pub fn manager_names(&self) -> Vec<String> {
        Vec::from_iter(BTreeSet::from_iter(
            self.managers().map(|manager| manager.name.clone()),
        ))
    }

    /// Whether `init` and `join` can create these machines. Others are set up by hand.
    pub fn fits_init(&self) -> bool {
        matches!(self.managers().count(), 1 | 3) && self.managers().all(Machine::is_worker)
    }

    pub fn machine(&self, name: &str) -> Option<&Machine> {
        self.blueprint
            .machines
            .iter()
            .find(|machine| machine.name == name)
    }

    /// The services that call `name` directly.
    pub fn callers(&self, name: &str) -> Vec<&str> {
        let all = self.services.iter();
        let callers = all.filter(|caller| caller.dependencies().any(|called| called == name));
        callers.map(|caller| caller.spec.name.as_str()).collect()
    }

    /// A service, and then all that it needs, also through others.
    pub(crate) fn with_dependencies(&self, name: &str) -> Vec<&StagedService> {
        let (mut found, mut next) = (Vec::from_iter(self.service(name)), 0);
        while let Some(service) = found.get(next).copied() {
            for name in service.dependencies() {
                if found.iter().all(|known| known.spec.name != name) {
                    found.extend(self.service(name));
                }
            }
            next += 1;
        }
        found
    }

    /// The name of a service in its file, unless another stack has it too.
    pub(crate) fn label(&self, name: &str) -> String {
        let key = self
            .blueprint
            .service(name)
            .map_or(name, |service| service.key());
        let namesakes = self
            .blueprint
            .services
            .iter()
            .filter(|other| other.key() == key);
        String::from(if namesakes.count() == 1 { key } else { name })
    }

    pub fn subjects(&self) -> Vec<Watched> {
        let mut services = Vec::from_iter(&self.services);
        // A database may be published too, but users call the service in front of it.
        services.sort_by_cached_key(|service| {
            let name = &service.spec.name;
            let reach = self.with_dependencies(name).len();
            (service.public.is_none(), std::cmp::Reverse(reach))
        });
        let mut all = Vec::from_iter(services.into_iter().map(|service| Watched {
            subject: Subject::Service(service.spec.name.clone()),
            label: self.label(&service.spec.name),
            is_public: service.public.is_some(),
        }));
        let is_public = all.iter().any(|watched| watched.is_public);
        let has_one_address = is_public && matches!(self.ingress, Ingress::Machine(_));
        let mut others = Vec::from_iter(has_one_address.then_some(Subject::Ingress));
        others.extend(self.has_keys.then_some(Subject::Keys));
        others.extend(
            self.topics
                .iter()
                .map(|topic| Subject::Topic(topic.name.clone())),
        );
        all.extend(others.into_iter().map(|subject| Watched {
            label: subject.to_string(),
            subject,
            is_public: false,
        }));
        all
    }

    /// Longest time until services run, at the start and after a repair.
    pub fn start_max(&self) -> Duration {
        let each = self
            .services
            .iter()
            .map(|it| it.start + Duration::from_millis(it.spec.stop_grace_ms));
        each.max().unwrap_or_default() + SLACK
    }

    /// How long these faults last, if that does not depend on what the cluster does.
    pub fn fixed_length(&self, faults: &[Fault]) -> Option<Duration> {
        let is_reboot = matches!(faults, [Fault::Reboot(_)]);
        self.outage_length.or(is_reboot.then_some(REBOOT_TIME))
    }

    /// How long these faults last at least, so that all timers of the cluster expire, and at most.
    pub fn hold(&self, faults: &[Fault]) -> (Duration, Duration) {
        if let Some(length) = self.fixed_length(faults) {
            return (length, length);
        }
        let knobs = Knobs::default();
        let down = self.blueprint.settings.down_after_ms;
        let mut timers = down.map_or(knobs.worker_down, Duration::from_millis);
        if self.services.iter().any(|service| service.spec.lease) {
            timers = timers.max(knobs.worker_lease);
        }
        if !self.topics.is_empty() {
            timers = timers.max(BROKER_LEASE);
        }
        let delays = self
            .services
            .iter()
            .map(|service| service.spec.failover.delay_ms);
        timers += Duration::from_millis(delays.max().unwrap_or(0)).min(WATCH_MAX);
        let is_rollout = |fault: &Fault| matches!(fault, Fault::Rollout(_));
        if faults.iter().all(is_rollout) {
            timers = Duration::ZERO;
        }
        let rollout = WATCH_MAX * u32::from(faults.iter().any(is_rollout));
        (timers, timers + rollout + self.start_max())
    }
}

impl Ingress {
    fn of(cluster: &Blueprint) -> Self {
        match (
            cluster.settings.load_balancer_ms,
            cluster.settings.floating_ip.clone(),
        ) {
            (Some(ms), _) => Ingress::LoadBalancer {
                detection: Duration::from_millis(ms),
            },
            (None, Some(holder)) => Ingress::FloatingIp { holder },
            (None, None) => {
                let first = cluster.active_workers().next();
                Ingress::Machine(first.unwrap_or(&cluster.machines[0]).name.clone())
            }
        }
    }
}

impl StagedService {
    fn new(
        service: &blueprint::Service,
        cluster: &Blueprint,
        graph: &Graph,
        notes: &mut Vec<String>,
    ) -> Self {
        let mut spec = service.spec.clone();
        if service.host_network && spec.port_targets().is_empty() {
            spec.expose.push(PORT_DEFAULT);
        }
        // Proxies reach a process without a tunnel, and so without a relay. One without a port is
        // simulated as a container, so that it can be called at all.
        if (service.is_process || service.host_network) && !spec.port_targets().is_empty() {
            spec.volumes
                .iter_mut()
                .for_each(|mount| mount.read_only = false);
        } else {
            spec.image = Some("sim".to_owned());
        }
        spec.upstreams.clear();
        if spec.stack.is_some() && spec.placement.peer_group.is_none() {
            // Otherwise their common image could make services look like peers.
            spec.placement.peer_group = Some(spec.name.clone());
        }
        avoid_node_ports(&mut spec, cluster);
        let start_ms = service.start_or_default_ms();
        let allowed_ms = spec.health.as_ref().map_or(u64::MAX, |health| {
            health
                .interval_ms
                .saturating_mul(health.retries.into())
                .saturating_add(health.start_period_ms)
        });
        spec.command = vec!["sim".to_owned()];
        let mut boot_ms = start_ms;
        if start_ms >= allowed_ms {
            notes.push(format!(
                "{} takes {start_ms} ms to start, but its health check gives up after {allowed_ms} ms. \
                 The time is counted as the pull of its image. If the program needs it, raise `start_period`.",
                spec.name
            ));
            spec.command
                .extend(["prepare-takes".to_owned(), format!("{start_ms}ms")]);
            boot_ms = 0;
        }
        spec.command
            .extend(["slow-start".to_owned(), format!("{boot_ms}ms")]);
        let mut pinned = Vec::new();
        if spec.mode == Mode::Replicated && spec.volumes.is_empty() && !service.tasks.is_empty() {
            pinned.extend(service.tasks.iter().take(spec.replicas as usize).cloned());
            let (label, value) = OPEN_LABEL;
            spec.placement
                .constraints
                .push(format!("node.labels.{label} == {value}"));
        }
        let has_other_clients = service.host_network
            || !spec.host_ports().is_empty()
            || spec.published_udp_ports().next().is_some();
        let mut failover_group = graph.peers(&spec.name).to_vec();
        if failover_group.is_empty() && State::of(&service.spec) == State::Replicated {
            failover_group.push(spec.name.clone());
        }
        StagedService {
            public: public_destination(&spec),
            has_other_clients,
            port: spec.port_targets().first().copied().unwrap_or(PORT_DEFAULT),
            needs: needs(&spec.name, graph),
            unknown: service.unknowns(),
            failover_group,
            may_need: may_need(&service.spec, cluster, graph),
            spec,
            pinned,
            start: Duration::from_millis(start_ms),
        }
    }

    pub(crate) fn dependencies(&self) -> impl Iterator<Item = &str> {
        self.needs.iter().flatten().map(String::as_str)
    }

    /// The version of [`Fault::Rollout`].
    pub fn bad_version(&self) -> Spec {
        let mut spec = self.spec.clone();
        spec.command
            .extend(["slow-start", "1000h"].map(str::to_owned));
        spec
    }
}

/// Whether one machine or zone takes the managers' quorum with it. That stops failovers and
/// deployments, so it is shown even if no application uses the key-value store.
fn has_fragile_quorum(cluster: &Blueprint) -> bool {
    let managers = cluster
        .machines
        .iter()
        .filter(|machine| machine.is_manager());
    let places = Vec::from_iter(managers.map(Machine::zone));
    let zones = BTreeSet::from_iter(cluster.machines.iter().filter_map(Machine::zone));
    let has_half = |zone: &&str| {
        2 * places.iter().filter(|place| **place == Some(*zone)).count() >= places.len()
    };
    places.len() < 3 || zones.len() > 1 && zones.iter().any(has_half)
}

/// Lets the reader see a dependency that is missing.
fn describe_calls(cluster: &Blueprint, services: &[StagedService]) -> Option<String> {
    let mut parts = Vec::new();
    for (service, staged) in cluster.services.iter().zip(services) {
        let called = staged
            .dependencies()
            .filter_map(|name| cluster.service(name).ok());
        let called = Vec::from_iter(called.map(blueprint::Service::key));
        if !called.is_empty() {
            parts.push(format!("{} calls {}", service.key(), called.join(", ")));
        }
    }
    let known = if parts.is_empty() {
        "none".to_owned()
    } else {
        parts.join("; ")
    };
    (services.len() > 1)
        .then(|| format!("Known dependencies: {known}. Add others to `depends_on`."))
}

/// Calls between peers are left out: one does not fail with another.
fn needs(name: &str, graph: &Graph) -> Vec<Vec<String>> {
    let mut groups: Vec<Vec<String>> = Vec::new();
    for (called, _) in graph.dependencies(name) {
        if graph.are_peers(name, called) {
            continue;
        }
        match groups
            .iter()
            .position(|group| graph.are_peers(&group[0], called))
        {
            Some(index) => groups[index].push(called.to_owned()),
            None => groups.push(vec![called.to_owned()]),
        }
    }
    groups
}

/// Somebody calls each server. If no caller is known, its address is in an image or a mounted file,
/// and any application of its stack may be one.
fn may_need(caller: &Spec, cluster: &Blueprint, graph: &Graph) -> Vec<String> {
    let is_store = |spec: &Spec| !matches!(State::of(spec), State::Unknown | State::Stateless);
    if caller.stack.is_none() || is_store(caller) {
        return Vec::new();
    }
    let (own_callers, mut found) = (graph.callers(&caller.name), Vec::new());
    for blueprint::Service { spec, .. } in &cluster.services {
        let name = spec.name.as_str();
        let may_serve = !spec.volumes.is_empty() || !spec.port_targets().is_empty();
        if spec.stack == caller.stack
            && name != caller.name
            && (is_store(spec) || may_serve && public_destination(spec).is_none())
            && !own_callers.contains(&name)
            && graph
                .callers(name)
                .iter()
                .all(|other| graph.are_peers(other, name))
            && !cluster.accepted.contains(&format!("service/{name}"))
        {
            found.push(name.to_owned());
        }
    }
    found
}

/// Replaces each of [`NODE_PORTS`] by a port that no service uses.
fn avoid_node_ports(spec: &mut Spec, cluster: &Blueprint) {
    let mut used = BTreeSet::new();
    for service in &cluster.services {
        used.extend(service.spec.ports.iter().map(|port| port.host));
        used.extend(service.spec.routes.iter().map(|route| route.port()));
    }
    let free = (10_000..=u16::MAX).filter(|port| !used.contains(port));
    for (taken, free) in NODE_PORTS.into_iter().zip(free) {
        for port in &mut spec.ports {
            if port.host == taken && port.mode != PortMode::Host {
                (port.target, port.host) = (port.target(), free);
            }
        }
        for route in spec.routes.iter_mut().filter(|route| route.port == taken) {
            route.port = free;
        }
    }
}

fn public_destination(spec: &Spec) -> Option<Destination> {
    if let Some(route) = spec.routes.first() {
        return Some(Destination {
            ingress: stacks::Ingress::Route,
            host: route.host.replace('*', "any"),
            port: route.port(),
            prefix: route.path.clone(),
            ..Destination::default()
        });
    }
    let local = spec.loopback_ports();
    let (port, _) = spec
        .published_ports()
        .find(|(port, _)| !local.contains(port))?;
    Some(Destination {
        host: spec.name.clone(),
        port,
        ..Destination::default()
    })
}

fn reduced(topic: &Topic, managers: usize) -> Topic {
    let placement = Vec::from_iter(BTreeSet::from_iter(topic.placement.iter().cloned()));
    let partitions = match placement.len() {
        // Enough for each manager to lead one.
        0 => topic.partitions.min(managers as u32),
        distinct => distinct as u32,
    };
    Topic {
        name: topic.name.clone(),
        partitions,
        replicas: topic.replicas.min(managers as u32),
        placement,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_known_callers_may_be_needed_by_its_stack() {
        let suspects = |needs: &str| {
            let text = format!(
                "machine = [{{ name = 'm' }}]
                service = [
                    {{ name = 's-web', stack = 's', ports = [{{ host = 80 }}], needs = [{needs}] }},
                    {{ name = 's-db', stack = 's', expose = [5432] }},
                    {{ name = 't-web', stack = 't' }},
                ]"
            );
            let stage = Stage::new(Blueprint::parse(&text).unwrap()).unwrap();
            Vec::from_iter(
                stage
                    .services
                    .iter()
                    .map(|service| service.may_need.concat()),
            )
        };
        assert_eq!(suspects(""), ["s-db", "", ""]);
        assert_eq!(suspects("'s-db'"), ["", "", ""]);
    }
}
