//! Who may reach whom: compares the tables of the proxies with the containers that really run.
//!
//! A simulated container has an address and no sockets. The checks resolve names as the gateway of
//! the crate `bridge` does for a caller; its packet filter is not simulated.

use super::State;
use crate::cluster::Cluster;
use crate::run::plan::Plan;
use crate::trace::Recorder;
use base::types::TaskId;
use proxy::Table;
use rt::net::BoxFuture;
use scenarios::failure;
use service::Spec;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use worker::network::{Attachment, Network, Networking};
use worker_protocol::assignment::Assignment;

/// The only image that simulated workers run.
pub const IMAGE: &str = "sim";
/// Longest time without faults until each proxy has the rules: two polls of its worker.
const SETTLE_MAX: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(250);

pub fn has_containers(plan: &Plan) -> bool {
    let mut images = plan
        .scenario
        .service
        .iter()
        .filter_map(|table| table.get("image"));
    images.any(|image| image.as_str() == Some(IMAGE))
}

/// At any time, also in a rollout: a container on another worker is reached from each of its
/// networks, and a container that has never shared a network with a service does not reach it.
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
        // Scenarios let no service join the default network of another stack.
        let is_apart = |caller: &&Arc<Spec>| {
            caller.container.networks.is_empty() && caller.stack != service.stack
        };
        for caller in state.containers.values().filter(is_apart) {
            if reached(table, caller, name).is_some() {
                recorder.fail(failure!(
                    Networks,
                    "network_open: on {host}, {} reaches {name} of another stack",
                    caller.name
                ));
            }
        }
    }
}

/// After the faults, on each worker: each container reaches all running containers with which it
/// shares a network, and no others.
pub async fn check_settled(cluster: &Cluster) {
    let end = cluster.recorder.now() + SETTLE_MAX;
    while let Some(wrong) = difference(cluster) {
        if cluster.recorder.now() >= end {
            return cluster
                .recorder
                .fail(failure!(Networks, "networks_differ: {wrong}"));
        }
        madsim::time::sleep(PAUSE).await;
    }
}

fn difference(cluster: &Cluster) -> Option<String> {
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
                return Some(format!(
                    "on {host}, {} reaches {found:?} instead of {expected:?}",
                    caller.name
                ));
            }
        }
    }
    None
}

/// The tasks to which the full name of a service leads. None if the caller does not know it.
fn reached(table: &Table, caller: &Spec, name: &str) -> Option<Vec<TaskId>> {
    let (id, _) = table.resolve_in(name, caller.stack.as_deref(), &caller.networks())?;
    Some(table.services[&id].tasks.keys().copied().collect())
}

pub fn networking() -> Networking {
    Networking::Own(Arc::new(Addresses))
}

/// Gives each container an address. Only real executors ask for more.
struct Addresses;

impl Network for Addresses {
    fn allocate(&self, task: TaskId) -> BoxFuture<'_, Result<Ipv4Addr, String>> {
        let [.., high, low] = task.0.to_be_bytes();
        Box::pin(async move { Ok(Ipv4Addr::new(10, 212, high, low)) })
    }

    fn reserve_port(&self, _: TaskId, _: u16) -> bool {
        true
    }

    fn resume(&self, _: Vec<(Arc<Assignment>, Option<u32>)>) -> BoxFuture<'_, ()> {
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

    fn release(&self, _: TaskId) {}

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn problem(&self) -> Option<String> {
        None
    }
}
