//! Liveness with only a majority: the other managers stay broken, and keys, partitions and services
//! must work all the same.
//!
//! A run that heals everything cannot see a cluster that waits for a broken node for ever. The idea
//! is that of TigerBeetle's liveness mode.

use crate::cluster::Cluster;
use crate::cluster::operator::{HOST, NoJournal};
use crate::streams::StreamClients;
use crate::trace::Level;
use crate::workers;
use client::Client;
use fleet::Command;
use madsim::time;
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};
use rt::TaskGroup;
use scenarios::Crash;
use simdisk::{CrashMode, Stall};
use std::time::Duration;
use workloads::salt::Salted;

/// Longest time until a kind of request works again.
const WORKS_MAX: Duration = Duration::from_secs(30);
/// How long a disk stalls: until the first kind of request has used up that time.
const STALL: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The service that must get a task.
const SERVICE: &str = "majority";

/// How a manager stays broken.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Dead,
    Frozen,
    DiskStalls,
    /// Its packets to the others are lost.
    Mute,
    /// Their packets to it are lost.
    Deaf,
    /// A firewall drops the connections that it opens to the leader.
    CannotCallLeader,
    /// The same to all others.
    CannotCall,
}

const FAULTS: [Fault; 7] = [
    Fault::Dead,
    Fault::Frozen,
    Fault::DiskStalls,
    Fault::Mute,
    Fault::Deaf,
    Fault::CannotCallLeader,
    Fault::CannotCall,
];

/// Breaks a minority of a converged cluster, and checks that the rest works. The caller heals it.
pub(crate) async fn check(cluster: &Cluster, streams: Option<&mut StreamClients>) {
    let (mut names, mut rng) = (cluster.member_names(), cluster.world.stream("majority"));
    names.shuffle(&mut rng);
    let (broken, core) = names.split_at(names.len().saturating_sub(1) / 2);
    if broken.is_empty() {
        return;
    }
    cluster.recorder.sometimes("only a majority was healed");
    let (stall_end, mut is_stalled) = (cluster.recorder.now() + STALL, false);
    for name in broken {
        let fault = inflict(cluster, name, core, &mut rng).await;
        is_stalled |= matches!(fault, Fault::DiskStalls);
    }
    // Then the broken ones may win elections.
    if rng.random_bool(0.5) {
        let name = &core[0];
        cluster
            .end_process(name, Crash::Kill, CrashMode::ALL[0])
            .await;
        time::sleep(Duration::from_millis(rng.random_range(100..2_000))).await;
        cluster.start_process(name);
    }
    time::sleep(Duration::from_millis(rng.random_range(0..5_000))).await;
    if let Err(what) = try_all(cluster, core, streams).await {
        cluster.recorder.fail(format!(
            "majority_unavailable: {what} within {WORKS_MAX:?}, although only {} stayed broken",
            broken.join(" and ")
        ));
    }
    // A sync that has begun cannot be made to end sooner.
    if is_stalled {
        time::sleep(stall_end.saturating_sub(cluster.recorder.now())).await;
    }
}

/// The error says what does not work.
async fn try_all(
    cluster: &Cluster,
    core: &[String],
    streams: Option<&mut StreamClients>,
) -> Result<(), String> {
    if !until(async || commit(cluster, core).await).await {
        return Err("no write of keys".to_owned());
    }
    if let Some(streams) = streams
        && let Err(place) = streams.write_to_partitions_of(core, WORKS_MAX).await
    {
        return Err(format!("no record for {place}"));
    }
    if cluster.plan.workers > 0 && !start_service(cluster, core).await {
        return Err("no task of a new service".to_owned());
    }
    Ok(())
}

async fn inflict(cluster: &Cluster, name: &str, core: &[String], rng: &mut Salted) -> Fault {
    let (network, fault) = (
        &cluster.world.network,
        *FAULTS.choose(rng).expect("there are faults"),
    );
    let text = format!("stays broken: {fault:?}");
    cluster.recorder.log(name, Level::Story, text);
    let leader = cluster.leader();
    match fault {
        Fault::Dead => {
            cluster
                .end_process(name, Crash::PowerLoss, CrashMode::ALL[0])
                .await
        }
        Fault::Frozen => cluster.pause(name),
        Fault::DiskStalls => {
            let until = (cluster.recorder.now() + STALL).as_nanos() as u64;
            simdisk::disk(name).stall_until(Stall::Syncs, until);
        }
        Fault::Mute => core.iter().for_each(|other| network.block(name, other)),
        Fault::Deaf => core.iter().for_each(|other| network.block(other, name)),
        Fault::CannotCall => core
            .iter()
            .for_each(|other| network.drop_calls(name, other)),
        Fault::CannotCallLeader => leader
            .iter()
            .for_each(|leader| network.drop_calls(name, leader)),
    }
    fault
}

async fn until(mut holds: impl AsyncFnMut() -> bool) -> bool {
    let waiting = async {
        while !holds().await {
            time::sleep(RETRY_PAUSE).await;
        }
    };
    time::timeout(WORKS_MAX, waiting).await.is_ok()
}

/// Commits an entry that changes no key: the histories of clients know all of those.
async fn commit(cluster: &Cluster, core: &[String]) -> bool {
    let (env, tasks) = (cluster.world.env(HOST, NoJournal), TaskGroup::default());
    let endpoints = core.iter().map(|name| format!("{name}:8080")).collect();
    let client = Client::with_options(&env, &tasks, endpoints, cluster.access.client_options());
    let granted = client.grant_lease(3_600_000).await;
    tasks.stop().await;
    granted.is_ok()
}

/// Whether a new service gets a running task. It is removed again.
async fn start_service(cluster: &Cluster, core: &[String]) -> bool {
    let spec = serde_json::json!({ "name": SERVICE, "command": ["sim", "ok"] });
    let spec = serde_json::from_value(spec).expect("the specification is valid");
    let condition = fleet::PutCondition::None;
    let command = Command::ServicePut { spec, condition };
    let runs = until(async || {
        // A broken manager may lead with the votes of some, and never reach the others. Those say
        // that they have no leader, and a client asks the next one.
        let mut handles = core.iter().rev().filter_map(|name| cluster.handle(name));
        let Some(handle) = handles.find(|handle| handle.status().leader_info().is_some()) else {
            return false;
        };
        let state = handle.cluster();
        let Some(service) = state.fleet.service(SERVICE) else {
            // After an error it is sent again.
            handle.command(&command, None).await.ok();
            return false;
        };
        let mut tasks = state.fleet.view.tasks.of_service(service.id);
        let mut workers = state.fleet.view.workers.values();
        let is_drained =
            workers.all(|worker| worker.availability != service::status::Availability::Active);
        is_drained || tasks.any(|task| task.is_available())
    })
    .await;
    let (name, condition) = (SERVICE.to_owned(), fleet::PutCondition::None);
    workers::send_command(cluster, Command::ServiceRemove { name, condition }).await;
    runs
}
