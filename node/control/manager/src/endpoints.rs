//! Where the healthy tasks of services listen, read from the fleet.
//!
//! Each manager derives this from its own applied state and notes at which entry it saw a service
//! change. It looks only when a worker asks, so it can miss a change that was undone in between,
//! such as a task's restart. Another manager may have reported just that state. So a worker gets
//! only the changes if it has a state that this manager has seen, and everything otherwise.

use base::types::{ServiceId, WorkerId};
use fleet::Fleet;
use scheduler::model::{Service, Status, Task};
use service::builtin::Builtin;
use service::spec::{Mode, Traffic};
use service::status::Availability;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::assignment::{SealedSecret, port_map};
use worker_protocol::balancer::Balancer;
use worker_protocol::floating_ip::FloatingIp;
use worker_protocol::{Endpoint, EndpointsAnswer, ServiceEndpoints};

/// Tasks of a service that one worker learns. Of a larger service, each worker learns another part.
const TASKS_MAX: usize = 256;

/// The services that may have ports, with the entry at which each was seen to change.
#[derive(Debug, Default)]
pub struct Endpoints {
    balancer: Option<Balancer>,
    /// The drained workers, if there is a load balancer.
    drained: BTreeSet<WorkerId>,
    services: BTreeMap<ServiceId, (u64, ServiceEndpoints)>,
    floating_ips: Vec<FloatingIp>,
    /// The addresses of the workers, and the entry at which they were seen to change.
    workers: (u64, BTreeMap<WorkerId, String>),
    /// The same for the workers that are unreachable, also by probes, or down.
    unreachable: (u64, BTreeSet<WorkerId>),
    /// The newest entry that it contains.
    index: u64,
    /// The last entry at which a service changed or disappeared.
    changed: u64,
    /// For each worker, the last entry whose state both it and this manager have seen.
    synced: BTreeMap<WorkerId, u64>,
}

impl Endpoints {
    /// Reads a newer fleet. An older one is ignored.
    pub fn update(&mut self, cluster: &ClusterState) {
        self.update_with(cluster, &Vec::new);
    }

    /// As [`Endpoints::update`], with the managers' etcd addresses, which the state lacks.
    pub fn update_with(
        &mut self,
        cluster: &ClusterState,
        etcd_ports: &dyn Fn() -> Vec<(u64, String)>,
    ) {
        if cluster.index <= self.index {
            return;
        }
        let registered = &cluster.fleet.worker_details;
        self.synced
            .retain(|worker, _| registered.contains_key(worker));
        self.update_balancer(cluster);
        let mut before = std::mem::take(&mut self.services);
        for service in cluster.fleet.view.services.values() {
            if service.removing || !service.current.spec.is_reachable() {
                continue;
            }
            let mut now = of_service(cluster, service);
            now.managers = match service.current.spec.builtin {
                Some(Builtin::Kafka) => cluster
                    .streams
                    .brokers
                    .iter()
                    .map(|(id, broker)| (id.0, broker.address.clone()))
                    .collect(),
                Some(Builtin::Etcd) => etcd_ports(),
                None => Vec::new(),
            };
            let known = before.remove(&service.id);
            let entry = known.filter(|(_, known)| *known == now).unwrap_or_else(|| {
                self.changed = cluster.index;
                (cluster.index, now)
            });
            self.services.insert(service.id, entry);
        }
        if !before.is_empty() {
            self.changed = cluster.index;
        }
        if !cluster.fleet.enabled_floating_ips().eq(&self.floating_ips) {
            self.floating_ips = cluster.fleet.enabled_floating_ips().cloned().collect();
            self.changed = cluster.index;
        }
        let addresses = worker_addresses(&cluster.fleet);
        let known = self
            .workers
            .1
            .iter()
            .map(|(id, address)| (*id, address.as_str()));
        if self.index == 0 || !known.eq(addresses.iter().copied()) {
            let addresses = addresses
                .into_iter()
                .map(|(id, address)| (id, address.to_owned()));
            self.workers = (cluster.index, addresses.collect());
            self.changed = cluster.index;
        }
        let workers = cluster.fleet.view.workers.values();
        let gone = BTreeSet::from_iter(
            workers
                .filter(|worker| worker.is_gone() || worker.fitness.is_unreachable())
                .map(|worker| worker.id),
        );
        if self.index == 0 || gone != self.unreachable.1 {
            self.unreachable = (cluster.index, gone);
            self.changed = cluster.index;
        }
        self.index = cluster.index;
    }

    fn update_balancer(&mut self, cluster: &ClusterState) {
        let balancer = cluster.fleet.balancer.as_deref();
        let workers = balancer
            .iter()
            .flat_map(|_| cluster.fleet.view.workers.values());
        let drained = workers.filter(|worker| {
            worker.availability == Availability::Drain || worker.fitness.is_unreachable()
        });
        let drained = BTreeSet::from_iter(drained.map(|worker| worker.id));
        if self.balancer.as_ref() != balancer || self.drained != drained {
            (self.balancer, self.drained) = (balancer.cloned(), drained);
            self.changed = cluster.index;
        }
    }

    /// What `worker` lacks if it has the state at the entry `after`; none if it lacks nothing.
    pub fn newer(&mut self, worker: WorkerId, after: u64) -> Option<EndpointsAnswer> {
        if after > self.index {
            return None;
        }
        let has_seen = after == self.index || self.synced.get(&worker) == Some(&after);
        let after = if has_seen { after } else { 0 };
        if self.changed <= after {
            self.synced.insert(worker, after);
            return None;
        }
        self.synced.insert(worker, self.index);
        let changed = self.services.values().filter(|(at, _)| *at > after);
        let (mut hosts, mut worker_ports) = (BTreeMap::new(), BTreeMap::new());
        for (id, address) in self.workers.1.iter().filter(|_| self.workers.0 > after) {
            if let Some((host, port)) = address.rsplit_once(':') {
                hosts.insert(*id, host.to_owned());
                worker_ports.extend(port.parse::<u16>().ok().map(|port| (*id, port)));
            }
        }
        Some(EndpointsAnswer {
            index: self.index,
            balancer: self.balancer.clone(),
            is_drained: self.drained.contains(&worker),
            changed: changed.map(|(_, service)| part(service, worker)).collect(),
            floating_ips: self.floating_ips.clone(),
            services: self.services.keys().copied().collect(),
            workers: (self.workers.0 > after).then_some(hosts),
            worker_ports,
            unreachable: (self.unreachable.0 > after).then(|| self.unreachable.1.clone()),
        })
    }
}

/// Who may connect to containers. Without containers, a new worker wakes no other one.
fn worker_addresses(fleet: &Fleet) -> Vec<(WorkerId, &str)> {
    if fleet.specs.values().all(|spec| spec.image.is_none()) {
        return Vec::new();
    }
    let workers = fleet.worker_details.iter();
    workers
        .map(|(id, details)| (*id, details.address.as_str()))
        .collect()
}

/// The service with at most [`TASKS_MAX`] tasks, those that are the turn of `worker`. If the
/// service divides its calls, they include both kinds: a proxy divides only between what it knows.
fn part(service: &ServiceEndpoints, worker: WorkerId) -> ServiceEndpoints {
    if service.tasks.len() <= TASKS_MAX {
        return service.clone();
    }
    let divides = service.traffic.current_percent.is_some();
    let is_current = |task: &&Endpoint| divides && task.version == service.version;
    let (current, others): (Vec<_>, Vec<_>) = service.tasks.iter().partition(is_current);
    let room = TASKS_MAX - others.len().min(TASKS_MAX / 2);
    let of_current = current.len().min(room);
    let kinds = [(&others, TASKS_MAX - of_current), (&current, of_current)];
    let tasks = kinds.into_iter().flat_map(|(tasks, count)| {
        let first = worker.0 as usize % tasks.len().max(1);
        tasks.iter().copied().cycle().skip(first).take(count)
    });
    ServiceEndpoints {
        tasks: tasks.cloned().collect(),
        name: service.name.clone(),
        aliases: service.aliases.clone(),
        host_paths: service.host_paths.clone(),
        stack: service.stack.clone(),
        ports: service.ports.clone(),
        udp_ports: service.udp_ports.clone(),
        loopback_ports: service.loopback_ports.clone(),
        ipv4_ports: service.ipv4_ports.clone(),
        networks: service.networks.clone(),
        starting: service.starting.clone(),
        managers: service.managers.clone(),
        routes: service.routes.clone(),
        policy: service.policy.clone(),
        certificates: service.certificates.clone(),
        acme_thumbprint: service.acme_thumbprint.clone(),
        ..*service
    }
}

fn of_service(cluster: &ClusterState, service: &Service) -> ServiceEndpoints {
    let spec = &service.current.spec;
    let tasks = || cluster.fleet.view.tasks.of_service(service.id);
    let is_usable = |task: &Task| {
        let worker = task
            .worker
            .and_then(|id| cluster.fleet.view.workers.get(&id));
        task.is_available() && !worker.is_some_and(|worker| worker.fitness.is_unreachable())
    };
    let has_usable = tasks().any(is_usable);
    let is_listed = |task: &Task| {
        is_usable(task)
            || !has_usable && (task.is_available() || is_last_resort(&cluster.fleet, task))
    };
    let healthy = tasks().filter(|task| is_listed(task));
    let starting = tasks()
        .filter(|task| task.is_live() && !task.is_available())
        .filter_map(|task| endpoint(&cluster.fleet, task))
        .filter(|endpoint| endpoint.tunnel.is_some());
    // A rollout that changes networks leaves the old ones with its last old task.
    let running = tasks().filter(|task| task.is_live() || is_listed(task));
    let mut networks = spec.networks();
    for version in BTreeSet::from_iter(running.map(|task| task.version)) {
        let earlier = cluster.fleet.specs.get(&(service.id, version));
        networks.extend(earlier.into_iter().flat_map(|spec| spec.networks()));
    }
    let thumbprint = cluster.fleet.acme.thumbprint.as_ref();
    // Sealed for each worker when the answer is sent.
    let certificate = |name: &str| {
        let secret = SealedSecret {
            version: *cluster.fleet.view.secrets.get(name)?,
            sealed: None,
            reason: None,
        };
        Some((name.to_owned(), secret))
    };
    ServiceEndpoints {
        service: service.id,
        name: spec.name.clone(),
        aliases: spec.container.aliases.clone(),
        host_paths: spec.host_paths().into_iter().cloned().collect(),
        stack: spec.stack.clone(),
        ports: spec.published_ports().collect(),
        udp_ports: spec.published_udp_ports().collect(),
        loopback_ports: spec.loopback_ports(),
        ipv4_ports: spec.ipv4_ports(),
        networks,
        starting: starting.take(TASKS_MAX).collect(),
        serve_unhealthy: spec.serve_unhealthy,
        managers: Vec::new(),
        traffic: Traffic {
            current_percent: service.current_percent(),
            ..spec.traffic
        },
        resets: service.breaker_resets,
        version: service.current.template_version,
        tasks: healthy
            .filter_map(|task| endpoint(&cluster.fleet, task))
            .collect(),
        replicas: match spec.mode {
            Mode::Replicated => spec.replicas,
            Mode::Global => 0,
        },
        routes: spec.routes.clone(),
        policy: cluster.fleet.switches.policy(service),
        certificates: spec
            .certificates()
            .filter_map(|name| certificate(&name))
            .collect(),
        acme_thumbprint: thumbprint
            .filter(|_| !spec.acme_hosts().is_empty())
            .cloned(),
    }
}

/// Whether a task was healthy when it was given up early. Its callers may still reach it, and its
/// replacement may find no worker, so it is better than no task at all.
fn is_last_resort(fleet: &Fleet, task: &Task) -> bool {
    let worker = task.worker.and_then(|id| fleet.view.workers.get(&id));
    (task.state, task.desired) == (service::State::Running, service::Desired::Run)
        && !task.restarting
        && worker.is_some_and(|worker| worker.status == Status::Ready)
}

/// None for a task that has reported no ports.
fn endpoint(fleet: &Fleet, task: &Task) -> Option<Endpoint> {
    let details = fleet.task_details.get(&task.id)?;
    let spec = fleet.specs.get(&(task.service, task.version))?;
    let worker = task.worker?;
    let address = &fleet.worker_details.get(&worker)?.address;
    let (host, _) = address.rsplit_once(':')?;
    let container = details.container.as_ref();
    let ports = port_map(spec, &details.ports, container);
    let tunnel = container.and(details.ports.first().copied());
    (tunnel.is_some() || !ports.is_empty()).then_some(Endpoint {
        task: task.id,
        slot: task.slot,
        version: task.version,
        worker,
        worker_address: address.clone(),
        host: host.to_owned(),
        tunnel,
        ports,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::TaskId;
    use fleet::{TaskDetails, WorkerDetails};
    use service::spec::{Port, Spec};
    use service::{Desired, State};
    use std::sync::Arc;

    const WEB: ServiceId = ServiceId(1);
    const OTHER: WorkerId = WorkerId(9);

    fn at(index: u64) -> ClusterState {
        let mut cluster = ClusterState::default();
        cluster.index = index;
        cluster
    }

    fn cluster(tasks: u64) -> ClusterState {
        let mut cluster = at(10);
        let mut spec = Spec::new("web", &["web"]);
        spec.ports = vec![Port {
            host: 8080,
            target: 80,
            ..Port::default()
        }];
        cluster.fleet.specs.insert((WEB, 1), Arc::new(spec.clone()));
        cluster
            .fleet
            .view
            .services
            .insert(WEB, Service::new(WEB, spec));
        let details = WorkerDetails {
            address: "10.0.0.9:8200".to_owned(),
            ..WorkerDetails::default()
        };
        cluster.fleet.worker_details.insert(OTHER, details.clone());
        cluster.fleet.worker_details.insert(WorkerId(2), details);
        for id in (1..=tasks).map(TaskId) {
            let task = Task {
                id,
                service: WEB,
                version: 1,
                worker: Some(WorkerId(2)),
                state: State::Running,
                ..Task::default()
            };
            cluster.fleet.view.tasks.insert(id, task);
            let details = TaskDetails {
                ports: vec![20_000 + id.0 as u16],
                ..TaskDetails::default()
            };
            cluster.fleet.task_details.insert(id, details);
        }
        cluster
    }

    #[test]
    fn a_task_is_taken_out_with_the_entry_that_stops_it() {
        let (mut endpoints, mut cluster) = (Endpoints::default(), cluster(2));
        endpoints.update(&cluster);
        let first = endpoints.newer(OTHER, 0).unwrap();
        let [web] = &first.changed[..] else {
            panic!("{first:?}")
        };
        assert_eq!(
            (web.ports[0], web.tasks[0].ports[0]),
            ((8080, 80), (80, 20_001))
        );
        assert_eq!(web.tasks[1].host, "10.0.0.9");
        assert_eq!(endpoints.newer(OTHER, first.index), None);
        cluster.index = 11;
        endpoints.update(&cluster);
        assert_eq!(endpoints.newer(OTHER, first.index), None, "another entry");
        cluster.index = 12;
        cluster
            .fleet
            .view
            .tasks
            .get_mut(&TaskId(1))
            .unwrap()
            .desired = Desired::Stop;
        endpoints.update(&cluster);
        let second = endpoints.newer(OTHER, first.index).unwrap();
        assert_eq!((second.index, second.changed[0].tasks.len()), (12, 1));
    }

    #[test]
    fn a_restart_that_only_another_manager_saw_does_not_hide_the_task() {
        let (mut endpoints, mut cluster) = (Endpoints::default(), cluster(1));
        endpoints.update(&cluster);
        endpoints.newer(OTHER, 0).unwrap();
        // The task is down at entry 11, as the worker learns elsewhere, and runs again at 12.
        assert_eq!(endpoints.newer(OTHER, 11), None, "this manager is behind");
        cluster.index = 12;
        endpoints.update(&cluster);
        let answer = endpoints.newer(OTHER, 11).unwrap();
        assert_eq!((answer.index, answer.changed[0].tasks.len()), (12, 1));
        assert_eq!(endpoints.newer(OTHER, 12), None);
    }

    #[test]
    fn a_manager_that_has_just_started_tells_of_removed_services() {
        let mut endpoints = Endpoints::default();
        endpoints.update(&at(20));
        let answer = endpoints.newer(OTHER, 12).unwrap();
        assert!(answer.services.is_empty() && answer.changed.is_empty());
    }

    #[test]
    fn workers_learn_different_parts_of_a_large_service() {
        let mut endpoints = Endpoints::default();
        endpoints.update(&cluster(1_000));
        let mut of = |worker| {
            endpoints
                .newer(WorkerId(worker), 0)
                .unwrap()
                .changed
                .remove(0)
                .tasks
        };
        assert_eq!(of(1).len(), TASKS_MAX);
        assert_ne!(of(1), of(500));
    }

    #[test]
    fn each_worker_learns_both_versions_of_a_large_service_that_divides_its_calls() {
        let cluster = cluster(440);
        for (new, expected) in [(0, 0), (40, 40), (220, 128), (430, 246), (440, 256)] {
            let mut web = of_service(&cluster, &cluster.fleet.view.services[&WEB]);
            (web.version, web.traffic.current_percent) = (2, Some(10));
            let newest = web.tasks.iter_mut().rev().take(new);
            newest.for_each(|task| task.version = 2);
            for worker in [10, 300].map(WorkerId) {
                let tasks = part(&web, worker).tasks;
                let distinct: BTreeSet<TaskId> =
                    tasks.iter().map(|endpoint| endpoint.task).collect();
                let current = tasks
                    .iter()
                    .filter(|endpoint| endpoint.version == 2)
                    .count();
                assert_eq!((distinct.len(), current), (TASKS_MAX, expected));
            }
        }
    }
}
