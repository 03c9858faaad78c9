//! Clients and a watcher that use etcd's protocol, in a share of the runs. They work on the keys of
//! the other clients and add to the same history, so all its checkers apply to them.

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::run::plan::Plan;
use madsim::runtime::Handle;
use madsim::task::JoinHandle;
use rt::{Env, TaskGroup};
use workloads::clients::{GrpcClient, HistoryRecorder, watch_through_etcd};

pub(crate) const PORT: u16 = 2379;
const WATCHER: &str = "etcd-watcher";

pub(crate) fn address(manager: &str) -> String {
    format!("{manager}:{PORT}")
}

/// The number of these clients: one for every three that use HTTP.
pub(crate) fn count(plan: &Plan) -> u64 {
    u64::from(plan.etcd) * u64::from(plan.clients.div_ceil(3))
}

pub(crate) fn client(env: &Env, tasks: &TaskGroup, managers: &[String]) -> GrpcClient {
    GrpcClient::new(
        env,
        tasks,
        managers.iter().map(|name| address(name)).collect(),
    )
}

pub(crate) fn start_watcher(
    cluster: &Cluster,
    managers: Vec<String>,
    recorder: HistoryRecorder,
) -> JoinHandle<()> {
    let world = cluster.world.clone();
    world.network.add_host(WATCHER);
    let node = Handle::current().create_node().name(WATCHER).build();
    node.spawn(async move {
        let (env, tasks) = (world.env(WATCHER, NoJournal), TaskGroup::default());
        watch_through_etcd(client(&env, &tasks, &managers), WATCHER, recorder).await;
    })
}
