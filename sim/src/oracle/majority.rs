//! Liveness with only a majority: the other managers stay broken, and keys, partitions and services
//! must work all the same.
//!
//! A run that heals everything cannot see a cluster that waits for a broken node for ever. The idea
//! is that of TigerBeetle's liveness mode.

use crate::cluster::Cluster;
use crate::trace::Level;
use madsim::time;
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};
use scenarios::Crash;
use simdisk::{CrashMode, Stall};
use std::time::Duration;
use workloads::salt::Salted;

/// How long a disk stalls. A sync that has begun cannot be made to end sooner.
const STALL: Duration = Duration::from_secs(40);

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

/// Breaks a minority of a converged cluster, and returns the other managers.
pub(crate) async fn break_minority(cluster: &Cluster) -> Vec<String> {
    let (mut names, mut rng) = (cluster.member_names(), cluster.world.stream("majority"));
    names.shuffle(&mut rng);
    let (broken, core) = names.split_at(names.len().saturating_sub(1) / 2);
    for name in broken {
        cluster.recorder.sometimes("only a majority was healed");
        inflict(cluster, name, core, &mut rng).await;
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
    core.to_vec()
}

async fn inflict(cluster: &Cluster, name: &str, core: &[String], rng: &mut Salted) {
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
}
