//! Who may reach whom: compares the tables of the proxies with the containers that really run.

use super::{State, lock};
use crate::cluster::Cluster;
use crate::trace::Recorder;
use base::types::TaskId;
use proxy::Table;
use rt::net::BoxFuture;
use scenarios::{Failure, failure};
use scheduler::model::{Status, Task};
use service::Spec;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use worker::network::{Attachment, Network, Networking};
use worker_protocol::assignment::Assignment;
use workloads::stacks::is_own;

/// The only image that simulated workers run.
pub const IMAGE: &str = "sim";

/// At any time, also in a rollout: a container on another worker is reached from each of its
/// networks.
pub(super) fn check_table(state: &State, host: &str, table: &Table, recorder: &Recorder) {
    for service in table.services.values() {
        let name = &service.name;
        let remote = service
            .tasks
            .iter()
            .filter(|(_, backend)| !backend.is_local);
        for spec in remote.filter_map(|(task, _)| state.containers.get(task)) {
            let (own, known) = (spec.networks(), &service.networks);
            if !own.is_subset(known) {
                recorder.fail(failure!(Networks, "network_closed: a task of {name} is in {own:?}, but {host} lets only {known:?} in"));
            } else if own != *known {
                recorder.sometimes("a service was between networks");
            }
        }
    }
}

/// After the faults, on each worker: each container reaches all running containers with which it
/// shares a network, and no others.
pub fn check_settled(cluster: &Cluster) -> Result<(), Failure> {
    let (runs, state) = (cluster.process_log.runs(), cluster.traffic.state());
    let running = runs.iter().filter(|run| run.ended.is_none());
    let running =
        Vec::from_iter(running.filter_map(|run| state.containers.get_key_value(&run.task)));
    let names = BTreeSet::from_iter(state.containers.values().map(|spec| &spec.name));
    for (_, caller) in &running {
        let own = caller.networks();
        let near = running
            .iter()
            .filter(|(_, other)| other.networks().iter().any(|name| own.contains(name)));
        let expected = BTreeSet::from_iter(near.map(|(task, _)| **task));
        for (host, table) in &state.tables {
            let found = names.iter().filter_map(|name| reached(table, caller, name));
            let found = BTreeSet::from_iter(found.flatten());
            if found != expected {
                return Err(failure!(
                    Networks,
                    "networks_differ: on {host}, {} reaches {found:?} instead of {expected:?}",
                    caller.name
                ));
            }
        }
    }
    Ok(())
}

/// After the faults, each proxy has the managers' settings of the generated services. Retries would
/// hide most outdated ones from callers.
pub(crate) fn check_current(cluster: &Cluster) -> Result<(), Failure> {
    // Planted bugs falsify the tables, for other checkers.
    if cluster.plan.planted_bug.is_some() {
        return Ok(());
    }
    let (state, runs) = (crate::workers::newest(cluster), cluster.process_log.runs());
    let tables = cluster.traffic.state().tables.clone();
    for (host, table) in &tables {
        // The wait for the next write can take a second.
        if cluster.plan.seed.is_multiple_of(4) {
            check_saved(host, table)?;
        }
        for known in table.services.values().filter(|known| is_own(&known.name)) {
            let running = runs
                .iter()
                .filter(|run| run.service == known.name && run.ended.is_none());
            let running = BTreeSet::from_iter(running.map(|run| &run.task));
            let is_current = state.fleet.service(&known.name).is_some_and(|service| {
                let spec = &service.current.spec;
                let limits = service::spec::Traffic {
                    current_percent: service.current_percent(),
                    ..spec.traffic
                };
                known.ports == Vec::from_iter(spec.published_ports())
                    && known.routes == spec.routes
                    && known.limits == limits
                    && known.policy == state.fleet.switches.policy(service)
                    && known.resets == service.breaker_resets
                    && known.version == service.current.template_version
            });
            if !is_current || !known.starting.is_empty() || !known.tasks.keys().eq(running) {
                return Err(failure!("table_outdated: {host} has {known:?}"));
            }
        }
    }
    Ok(())
}

#[derive(Default, serde::Deserialize)]
struct Saved {
    index: u64,
    services: BTreeMap<u64, worker_protocol::ServiceEndpoints>,
}

fn read_saved(host: &str) -> Saved {
    let bytes = simdisk::disk(host).read_file("worker/endpoints.json");
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

/// At any time, the changes that a worker has got add up to the managers' state at their index. The
/// next change of a service would hide a mistake.
pub(crate) fn check_changes(cluster: &Cluster, host: &str) {
    let file = read_saved(host);
    let Some(state) = cluster
        .observer
        .as_ref()
        .and_then(|observer| observer.at(file.index))
    else {
        return;
    };
    let (fleet, mut expected) = (&state.fleet, BTreeMap::new());
    for service in fleet.view.services.values() {
        let spec = &service.current.spec;
        if !service.removing && spec.is_reachable() {
            let is_usable = |task: &Task| {
                let worker = task.worker.and_then(|id| fleet.view.workers.get(&id));
                task.is_available() && worker.is_none_or(|worker| !worker.fitness.is_unreachable())
            };
            // A task that was given up early, or whose worker is unfit, is a last resort until
            // that worker is down.
            let has_none = !fleet.view.tasks.of_service(service.id).any(is_usable);
            let is_last_resort = |task: &Task| {
                let worker = task.worker.and_then(|id| fleet.view.workers.get(&id));
                has_none
                    && worker.is_some_and(|worker| worker.status == Status::Ready)
                    && Task {
                        lost_ms: None,
                        ..task.clone()
                    }
                    .is_available()
            };
            // Tasks of other workloads may have no ports.
            let tasks = fleet.view.tasks.of_service(service.id);
            let tasks = tasks.filter(|task| {
                let details = fleet.task_details.get(&task.id);
                is_own(&spec.name)
                    && (is_usable(task) || has_none && task.is_available() || is_last_resort(task))
                    && details.is_some_and(|details| !details.ports.is_empty())
            });
            expected.insert(service.id, BTreeSet::from_iter(tasks.map(|task| task.id)));
        }
    }
    let found = BTreeMap::from_iter(file.services.values().map(|saved| {
        let tasks = saved.tasks.iter().filter(|_| is_own(&saved.name));
        (
            saved.service,
            BTreeSet::from_iter(tasks.map(|endpoint| endpoint.task)),
        )
    }));
    if found != expected {
        cluster.recorder.fail(failure!(
            "table_differs: at entry {}, {host} has {found:?} instead of {expected:?}",
            file.index
        ));
    }
}

/// A worker that restarts without managers must find the same services and tasks on its disk.
fn check_saved(host: &str, table: &Table) -> Result<(), Failure> {
    let file = read_saved(host);
    for (id, known) in table
        .services
        .iter()
        .filter(|(_, known)| is_own(&known.name))
    {
        let saved = file.services.get(&id.0);
        let is_same = saved.is_some_and(|saved| {
            let tasks = BTreeSet::from_iter(saved.tasks.iter().map(|endpoint| &endpoint.task));
            known.tasks.keys().eq(tasks)
                && saved.ports == known.ports
                && saved.routes == known.routes
                && saved.traffic == known.limits
        });
        if !is_same {
            return Err(failure!(
                "table_unsaved: {host} has {saved:?} for {known:?}"
            ));
        }
    }
    Ok(())
}

/// The tasks to which the full name of a service leads. None if the caller does not know it.
fn reached(table: &Table, caller: &Spec, name: &str) -> Option<Vec<TaskId>> {
    let (id, _) = table.resolve_in(name, caller.stack.as_deref(), &caller.networks())?;
    Some(table.services[&id].tasks.keys().copied().collect())
}

pub fn networking() -> Networking {
    Networking::Own(Arc::new(Addresses::default()))
}

/// Gives each container the lowest address that its worker does not hold for another one.
#[derive(Default)]
struct Addresses(Mutex<BTreeMap<Ipv4Addr, TaskId>>);

impl Network for Addresses {
    fn allocate(&self, task: TaskId) -> BoxFuture<'_, Result<Ipv4Addr, String>> {
        let mut taken = lock(&self.0);
        let mut all = (2..=u8::MAX).map(|last| Ipv4Addr::new(10, 212, 0, last));
        let free = all.find(|address| !taken.contains_key(address));
        taken.extend(free.map(|address| (address, task)));
        Box::pin(async move { free.ok_or_else(|| "no address is free".to_owned()) })
    }

    fn reserve_port(&self, _: TaskId, _: u16) -> bool {
        true
    }

    fn resume(&self, tasks: Vec<(Arc<Assignment>, Option<u32>)>) -> BoxFuture<'_, ()> {
        let known = tasks
            .iter()
            .filter_map(|(own, _)| Some((own.container.as_ref()?.address, own.task)));
        lock(&self.0).extend(known);
        Box::pin(async {})
    }

    fn attach(&self, _: Arc<Assignment>, _: u32) -> BoxFuture<'_, Result<Attachment, String>> {
        Box::pin(async { Err("namespaces are not simulated".to_owned()) })
    }

    fn started(&self, _: TaskId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn detach(&self, _: TaskId, _: u32) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn add_command(
        &self,
        _: TaskId,
        _: u32,
        _: Option<String>,
    ) -> BoxFuture<'_, Result<String, String>> {
        Box::pin(async { Err("the name server is not simulated".to_owned()) })
    }

    fn remove_command(&self, _: TaskId, _: u32) {}

    fn release(&self, task: TaskId) {
        lock(&self.0).retain(|_, owner| *owner != task);
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn problem(&self) -> Option<String> {
        None
    }
}
