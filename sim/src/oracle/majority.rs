//! Lasting faults for clusters whose managers have machines of their own: a minority stays broken,
//! and [`crate::availability`] checks that keys, partitions and deployments work all the same.
//!
//! Whole machines have [`scenarios::Freeze`] instead. They do not yet survive all of these faults.

use crate::availability::{self, Availability};
use crate::cluster::Cluster;
use crate::nemesis::Faults;
use crate::run::report::Report;
use crate::streams::PartitionProbes;
use crate::trace::Level;
use crate::workers::newest;
use madsim::time;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use scenarios::{Crash, Failure};
use simdisk::{CrashMode, Stall};
use std::time::Duration;
use workloads::injected::FaultKind;
use workloads::salt::Salted;

/// How long the minority stays broken. It leaves clients a few seconds after their deadline.
const OUTAGE: Duration = Duration::from_secs(13);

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

/// Breaks a minority of a converged cluster, checks it, and repairs it.
pub(crate) async fn check(
    faults: &Faults,
    partitions: Option<&PartitionProbes>,
    report: &mut Report,
) -> Result<(), Failure> {
    let cluster = faults.cluster();
    // The scenario's commands may have left workers that take no tasks.
    for worker in newest(cluster).fleet.view.workers.values() {
        if worker.availability != service::status::Availability::Active {
            cluster
                .recorder
                .begin_fault(&worker.name, FaultKind::Drained);
        }
    }

    let checker = Availability::start(cluster, None, partitions, None, Duration::ZERO);
    futures::join!(break_minority(cluster), checker.run_for(OUTAGE, report));
    faults.heal();
    availability::clean_up(cluster).await
}

async fn break_minority(cluster: &Cluster) {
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
}

async fn inflict(cluster: &Cluster, name: &str, core: &[String], rng: &mut Salted) {
    let (network, fault) = (
        &cluster.world.network,
        *FAULTS.choose(rng).expect("there are faults"),
    );
    let text = format!("stays broken: {fault:?}");
    cluster.recorder.log(name, Level::Story, text);
    cluster
        .recorder
        .timed_fault(name, FaultKind::Impaired, 2 * OUTAGE);
    let leader = cluster.leader();
    match fault {
        Fault::Dead => {
            cluster
                .end_process(name, Crash::PowerLoss, CrashMode::ALL[0])
                .await
        }
        Fault::Frozen => cluster.pause(name),
        Fault::DiskStalls => {
            // A sync that has begun cannot be made to end sooner, so this outlasts the check.
            let until = (cluster.recorder.now() + 2 * OUTAGE).as_nanos() as u64;
            simdisk::disk(name).stall_until(Stall::Syncs, until);
        }
        Fault::Mute => core.iter().for_each(|other| network.block(name, other)),
        Fault::Deaf => core.iter().for_each(|other| network.block(other, name)),
        Fault::CannotCall => core
            .iter()
            .for_each(|other| network.drop_calls(name, other)),
        Fault::CannotCallLeader => {
            // It can still be elected, and then the former leader never hears from it.
            if let Some(leader) = leader {
                network.drop_calls(name, &leader);
                cluster.recorder.begin_fault(name, FaultKind::CutTo(leader));
            }
        }
    }
}
