//! Tells the proxy which tasks are behind the published ports: the worker's own tasks from its main
//! loop, all others from managers.
//!
//! Without managers the last known tasks stay, also after a restart of the worker. Then
//! [`crate::traffic::peers`] tells which of them are down.

pub(crate) mod budgets;
pub(crate) mod certificates;
pub(crate) mod departure;
mod peer_health;
pub(crate) mod peers;
pub(crate) mod ports;
pub(crate) mod proxy_handle;

use crate::disk::Disk;
use crate::task::Task;
use crate::traffic::certificates::Certificates;
use base::types::{ClusterId, ServiceId, TaskId, WorkerId};
use proxy::forwarding::Attempt;
use proxy::machine_probe::ProbeEndpoint;
use proxy::tunnel::Access;
use proxy::{Backend, Named, Service, Table, WorkerState};
use rt::Clock;
use serde::{Deserialize, Serialize};
use service::routes::HTTP_PORT;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::assignment::Assignment;
use worker_protocol::floating_ip::FloatingIp;
use worker_protocol::{Endpoint, EndpointsAnswer, ServiceEndpoints};

/// Address at which the worker reaches its own tasks.
const LOCAL: &str = "127.0.0.1";
/// Shortest pause between two writes of the catalog.
const SAVE_PAUSE: Duration = Duration::from_millis(1_000);

/// What the proxy must know about the tasks of this worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Local {
    worker: WorkerState,
    /// The healthy tasks.
    serving: Vec<(ServiceId, TaskId, Backend)>,
    /// See [`Service::starting`].
    starting: Vec<(ServiceId, TaskId, Backend)>,
    /// See [`Table::upstreams`].
    upstreams: BTreeMap<u16, (ServiceId, Named)>,
    /// See [`Table::containers`].
    containers: BTreeMap<IpAddr, ServiceId>,
    /// See [`Table::attempts`].
    attempts: BTreeMap<Ipv4Addr, Attempt>,
    /// See [`Table::classes`].
    classes: BTreeMap<ServiceId, service::class::Class>,
    /// Ports on which containers listen in the network of the worker. The proxy cannot have them.
    occupied: BTreeSet<(ServiceId, u16)>,
    /// Ports that this worker has given to its tasks. A published port must not take one while the
    /// task or the machine restarts.
    task_ports: Vec<u16>,
    /// Whether a task may listen on port 80 of the machine.
    has_http_port: bool,
}

impl Local {
    pub(crate) fn of<'a>(tasks: impl Iterator<Item = &'a Task>, is_removed: bool) -> Self {
        let mut local = Local {
            worker: if is_removed {
                WorkerState::Removed
            } else {
                WorkerState::Running
            },
            ..Local::default()
        };
        for task in tasks.filter(|task| !task.state.is_end()) {
            let own = task.assignment();
            if task.is_serving() {
                local
                    .serving
                    .push((own.service, own.task, local_backend(own)));
            } else if task.is_up() && own.container.is_some() {
                local
                    .starting
                    .push((own.service, own.task, local_backend(own)));
            }
            if let Some(container) = &own.container
                && task.handle().is_some()
                && !task.is_beyond_signals()
            {
                let attempt = Attempt {
                    task: own.task,
                    number: task.attempts(),
                    networks: own.spec.networks(),
                };
                local.attempts.insert(container.address, attempt);
            }
            local.add_ports(own);
            local.classes.insert(own.service, own.spec.class);
        }
        local
    }

    /// The healthy tasks. None while the worker starts, and after its removal.
    pub(crate) fn serving(&self) -> Option<BTreeSet<TaskId>> {
        let tasks = self.serving.iter().map(|(_, task, _)| *task);
        (self.worker == WorkerState::Running).then(|| tasks.collect())
    }

    /// Whether a task has this port of the machine, although it may not listen now.
    pub(crate) fn uses_port(&self, port: u16) -> bool {
        self.task_ports.contains(&port) || self.occupied.iter().any(|(_, used)| *used == port)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.worker == WorkerState::Removed
    }

    fn add_ports(&mut self, own: &Assignment) {
        for (upstream, port) in own.upstreams() {
            let named = Named {
                name: upstream.name.to_owned(),
                stack: own.spec.stack.clone(),
                port: upstream.port,
            };
            self.upstreams.insert(port, (own.service, named));
        }
        if let Some(container) = &own.container {
            self.containers
                .insert(container.address.into(), own.service);
        }
        self.has_http_port |=
            own.spec.container.host_network || own.spec.host_ports().contains(&HTTP_PORT);
        if own.container.is_none() && own.spec.image.is_some() {
            self.occupied
                .extend(own.ports.iter().map(|port| (own.service, *port)));
        } else {
            self.task_ports.extend(&own.ports);
        }
    }
}

/// What managers have told about services.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    cluster: ClusterId,
    /// This worker.
    worker: WorkerId,
    /// Index of the last answer.
    index: u64,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "base::tolerant::read"
    )]
    balancer: Option<worker_protocol::balancer::Balancer>,
    /// See [`EndpointsAnswer::is_drained`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_drained: bool,
    services: BTreeMap<ServiceId, ServiceEndpoints>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) floating_ips: Vec<FloatingIp>,
    /// See [`Table::peers`].
    workers: BTreeMap<WorkerId, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    worker_ports: BTreeMap<WorkerId, u16>,
    /// See [`Table::unreachable`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unreachable: BTreeSet<WorkerId>,
    /// Whether certificates must be fetched again, with an answer that has everything.
    #[serde(skip)]
    pub(crate) needs_certificates: bool,
}

impl Catalog {
    /// Index of the last answer.
    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    /// The cluster, and this worker in it.
    pub(crate) fn identity(&self) -> (ClusterId, WorkerId) {
        (self.cluster, self.worker)
    }

    /// The tasks of other workers.
    pub(crate) fn remote_tasks(&self) -> impl Iterator<Item = &Endpoint> {
        let tasks = self.services.values().flat_map(|service| &service.tasks);
        tasks.filter(|endpoint| endpoint.worker != self.worker)
    }

    /// The paths that services need on a machine, with repetitions.
    pub(crate) fn host_paths(&self) -> impl Iterator<Item = &String> {
        self.services.values().flat_map(|it| &it.host_paths)
    }

    /// The ports that services publish, with those of routes.
    pub(crate) fn published_ports(&self) -> impl Iterator<Item = u16> {
        let published = self.services.values().flat_map(|service| {
            let ports = service
                .ports
                .iter()
                .chain(&service.udp_ports)
                .map(|(port, _)| *port);
            ports.chain(service.routes.iter().flat_map(|route| route.ports()))
        });
        published.chain(self.balancer.as_ref().map(|balancer| balancer.health_port))
    }

    /// The worker is registered. What another cluster has told is dropped.
    pub(crate) fn begin(&mut self, cluster: ClusterId, worker: WorkerId) {
        if self.cluster != cluster {
            // An adopted worker keeps its addresses until its new cluster has responded.
            *self = Catalog {
                floating_ips: std::mem::take(&mut self.floating_ips),
                ..Catalog::default()
            };
        }
        (self.cluster, self.worker) = (cluster, worker);
        // The key of the worker may be new.
        self.needs_certificates = self
            .services
            .values()
            .any(|service| !service.certificates.is_empty());
        // Version 0.1 has not kept the ports, and only an answer with everything repeats them.
        self.needs_certificates |= self.worker_ports.len() < self.workers.len();
    }

    /// Applies the answer to a request for changes `after` an index. Returns false if it has no
    /// news.
    pub(crate) fn apply(&mut self, after: u64, answer: EndpointsAnswer) -> bool {
        if answer.index <= after || answer.index < self.index {
            return false;
        }
        self.index = answer.index;
        self.floating_ips = answer.floating_ips;
        (self.balancer, self.is_drained) = (answer.balancer, answer.is_drained);
        self.needs_certificates &= after > 0;
        self.services.retain(|id, _| answer.services.contains(id));
        for mut service in answer.changed {
            let mut old = self.services.remove(&service.service).unwrap_or_default();
            for (name, given) in &mut service.certificates {
                if given.sealed.is_none() {
                    self.needs_certificates = true;
                    if let Some(kept) = old.certificates.remove(name) {
                        *given = kept;
                    }
                }
            }
            self.services.insert(service.service, service);
        }
        if let Some(workers) = answer.workers {
            (self.workers, self.worker_ports) = (workers, answer.worker_ports);
        }
        if let Some(unreachable) = answer.unreachable {
            self.unreachable = unreachable;
        }
        true
    }

    /// Managers list all workers only if there are containers. Tasks always name their own.
    fn worker_addresses(&self) -> BTreeMap<WorkerId, String> {
        let mut all = BTreeMap::new();
        for (id, host) in self.workers.iter().filter(|(id, _)| **id != self.worker) {
            if let Some(port) = self.worker_ports.get(id) {
                all.insert(*id, format!("{host}:{port}"));
            }
        }
        for task in self.remote_tasks() {
            all.entry(task.worker)
                .or_insert_with(|| task.worker_address.clone());
        }
        all
    }

    /// The table for the proxy. The worker knows its own tasks better than managers do.
    fn table(&self, local: &Local) -> Table {
        let service = |(id, known): (&ServiceId, &ServiceEndpoints)| {
            let backends = |all: &[Endpoint], own: &[(ServiceId, TaskId, Backend)]| {
                let others = all.iter().filter(|endpoint| endpoint.worker != self.worker);
                let own = own.iter().filter(|(service, ..)| service == id);
                let own = own.map(|(_, task, backend)| (*task, backend.clone()));
                others.map(remote_backend).chain(own).collect()
            };
            let [ports, udp_ports] = [&known.ports, &known.udp_ports].map(|ports| {
                let is_free = |(port, _): &(u16, u16)| !local.occupied.contains(&(*id, *port));
                ports.iter().copied().filter(is_free).collect()
            });
            let service = Service {
                name: known.name.clone(),
                aliases: known.aliases.clone(),
                stack: known.stack.clone(),
                limits: known.traffic,
                resets: known.resets,
                version: known.version,
                ports,
                udp_ports,
                routes: known.routes.clone(),
                acme_thumbprint: known.acme_thumbprint.clone(),
                policy: known.policy.clone(),
                replicas: known.replicas,
                managers: known.managers.clone(),
                loopback_ports: known.loopback_ports.clone(),
                ipv4_ports: known.ipv4_ports.clone(),
                networks: known.networks.clone(),
                tasks: backends(&known.tasks, &local.serving),
                starting: backends(&known.starting, &local.starting),
                serve_unhealthy: known.serve_unhealthy,
            };
            (*id, service)
        };
        let mut table = Table {
            worker: local.worker,
            balancer: self.balancer.clone(),
            services: self.services.iter().map(service).collect(),
            upstreams: local.upstreams.clone(),
            containers: local.containers.clone(),
            attempts: local.attempts.clone(),
            classes: local.classes.clone(),
            peers: self.workers.clone(),
            worker_addresses: self.worker_addresses(),
            unreachable: self.unreachable.clone(),
            floating_ips: self.floating_ips.iter().map(|ip| ip.address).collect(),
            is_http_port_taken: local.has_http_port,
            ..Table::default()
        };
        table.remove_ports(&local.task_ports, "used by a task of this worker");
        table
    }
}

fn remote_backend(endpoint: &Endpoint) -> (TaskId, Backend) {
    let worker = endpoint.worker;
    let tunnel = endpoint.tunnel.map(|port| Access::Tunnel { worker, port });
    let backend = Backend {
        host: endpoint.host.clone(),
        slot: endpoint.slot,
        is_local: false,
        version: endpoint.version,
        ports: endpoint.ports.iter().copied().collect(),
        access: tunnel.unwrap_or(Access::Declared),
    };
    (endpoint.task, backend)
}

fn local_backend(own: &Assignment) -> Backend {
    let (host, access) = match &own.container {
        Some(container) => (container.address.to_string(), Access::Direct),
        None => (LOCAL.to_owned(), Access::Declared),
    };
    Backend {
        host,
        slot: own.slot,
        is_local: true,
        version: own.version,
        ports: own.port_map().into_iter().collect(),
        access,
    }
}

/// What the tables of the proxy are made from.
pub(crate) struct TableSources {
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) local: watch::Receiver<Local>,
    /// The tasks that their workers report down while managers are away.
    pub(crate) down: watch::Receiver<BTreeSet<TaskId>>,
    pub(crate) reasons: watch::Receiver<departure::Reasons>,
    pub(crate) probe: watch::Receiver<Option<ProbeEndpoint>>,
}

/// Makes tables from all sources, until one of them ends.
pub(crate) async fn make_tables(
    sources: TableSources,
    mut certificates: Certificates,
    reserved_ports: Vec<u16>,
    tables: watch::Sender<Arc<Table>>,
) {
    let TableSources {
        mut catalog,
        mut local,
        mut down,
        mut reasons,
        mut probe,
    } = sources;
    loop {
        let table = {
            let catalog = catalog.borrow_and_update();
            let mut table = catalog.table(&local.borrow_and_update());
            table.stage = reasons.borrow_and_update().stage(catalog.is_drained);
            table.probe.clone_from(&probe.borrow_and_update());
            peer_health::take_out(&mut table, &down.borrow_and_update());
            certificates.fill(&mut table, catalog.worker, catalog.services.values());
            table.remove_ports(&reserved_ports, "reserved here");
            let of_names = [service::ports::DNS_PORT, service::ports::PROXY_PORT];
            table.remove_ports(&of_names, "reserved for the names of services");
            table
        };
        tables.send_if_modified(|known| {
            let has_changed = **known != table;
            if has_changed {
                *known = Arc::new(table);
            }
            has_changed
        });
        let changed = tokio::select! {
            biased; // All are read again, whichever changed.
            changed = local.changed() => changed,
            changed = catalog.changed() => changed,
            changed = down.changed() => changed,
            changed = probe.changed() => changed,
            // The handle of a running worker may be dropped.
            Ok(()) = reasons.changed() => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Writes each change of the catalog to the disk, for the next start of the worker.
pub(crate) async fn save_changes(clock: Clock, disk: Disk, mut catalog: watch::Receiver<Catalog>) {
    let mut has_failed = false;
    while has_failed || catalog.changed().await.is_ok() {
        let newest = catalog.borrow_and_update().clone();
        let saved = disk.save_catalog(&newest).await;
        if let Err(error) = &saved
            && !has_failed
        {
            tracing::warn!(%error, "cannot save the tasks behind published ports");
        }
        // The next change may be days away, so a failed write is retried.
        has_failed = saved.is_err();
        clock.sleep(SAVE_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test uses real files")]
    async fn a_failed_save_is_retried_without_another_change() {
        let (env, root) = (rt::real::env("test").unwrap(), tempfile::tempdir().unwrap());
        let dir = root.path().join("missing");
        let disk = Disk::new(env.io_threads.open("test"), dir.clone());
        let (catalog, known) = watch::channel(Catalog::default());
        catalog.send_modify(|catalog| catalog.index = 7);
        let repair = async {
            // The I/O thread runs this read after the first write.
            assert_eq!(disk.catalog().await.index, 0);
            std::fs::create_dir(dir).unwrap();
            while disk.catalog().await.index != 7 {
                env.clock.sleep(SAVE_PAUSE / 20).await;
            }
        };
        tokio::select! {
            biased; // The first write begins before the repair.
            () = save_changes(env.clock.clone(), disk.clone(), known) => unreachable!(),
            saved = env.clock.timeout(30 * SAVE_PAUSE, repair) => assert!(saved.is_ok()),
        }
    }

    fn answer(index: u64, tasks: &[(u64, u64)]) -> EndpointsAnswer {
        let endpoint = |&(task, worker): &(u64, u64)| Endpoint {
            task: TaskId(task),
            slot: task,
            version: 1,
            worker: WorkerId(worker),
            worker_address: format!("h{worker}:8200"),
            host: format!("h{worker}"),
            tunnel: None,
            ports: vec![(80, 20_000)],
        };
        EndpointsAnswer {
            index,
            changed: vec![ServiceEndpoints {
                service: ServiceId(1),
                name: "web".to_owned(),
                ports: vec![(8080, 80)],
                tasks: tasks.iter().map(endpoint).collect(),
                ..ServiceEndpoints::default()
            }],
            services: vec![ServiceId(1)],
            ..EndpointsAnswer::default()
        }
    }

    #[test]
    fn a_worker_trusts_itself_about_its_own_tasks() {
        let mut catalog = Catalog::default();
        catalog.begin(ClusterId(1), WorkerId(2));
        assert!(catalog.apply(0, answer(5, &[(7, 2), (8, 3)])));
        let own = crate::tests::assignment(9, service::Spec::new("web", &["web"]));
        let table = catalog.table(&Local {
            serving: vec![(ServiceId(1), own.task, local_backend(&own))],
            classes: [(ServiceId(1), service::class::Class::Low)].into(),
            ..Local::default()
        });
        let tasks = &table.services[&ServiceId(1)].tasks;
        let hosts = tasks.iter().map(|(task, backend)| (task.0, &*backend.host));
        assert!(hosts.eq([(8, "h3"), (9, LOCAL)]), "{tasks:?}");
        assert_eq!(table.classes[&ServiceId(1)], service::class::Class::Low);
    }

    #[test]
    fn published_port_does_not_take_the_port_of_a_task() {
        let (mut catalog, mut local) = (Catalog::default(), Local::default());
        catalog.apply(0, answer(5, &[(8, 3)]));
        let mut task = crate::tests::assignment(9, service::Spec::new("db", &["db"]));
        task.ports = vec![8080];
        local.add_ports(&task);
        let table = catalog.table(&local);
        assert!(table.addresses("h").is_empty());
        assert_eq!(table.problems.len(), 1);
    }

    #[test]
    fn a_certificate_that_a_manager_could_not_seal_is_fetched_again() {
        let (mut catalog, mut first) = (Catalog::default(), answer(5, &[]));
        let unsealed = worker_protocol::assignment::SealedSecret {
            version: 1,
            sealed: None,
            reason: None,
        };
        first.changed[0]
            .certificates
            .insert("pem".to_owned(), unsealed);
        assert!(catalog.apply(0, first) && catalog.needs_certificates);
        assert!(
            !catalog.apply(0, answer(4, &[])),
            "a manager that is behind"
        );
        assert!(catalog.apply(0, answer(5, &[])) && !catalog.needs_certificates);
    }

    #[test]
    fn old_answers_are_ignored_and_removed_services_disappear() {
        let mut catalog = Catalog::default();
        catalog.begin(ClusterId(1), WorkerId(2));
        assert!(catalog.apply(0, answer(5, &[(8, 3)])));
        assert!(!catalog.apply(5, answer(5, &[])), "a repeated answer");
        let empty = EndpointsAnswer {
            index: 6,
            ..EndpointsAnswer::default()
        };
        assert!(catalog.apply(5, empty));
        assert!(catalog.table(&Local::default()).services.is_empty());
        catalog.begin(ClusterId(9), WorkerId(2));
        assert_eq!(catalog.index(), 0, "another cluster counts anew");
    }
}
