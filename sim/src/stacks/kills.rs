//! Kills a worker in the middle of its work. These moments are short, so faults at random times
//! rarely hit them, and each has its own path through the worker's recovery.

use crate::cluster::Cluster;
use crate::workers::newest;
use madsim::time::sleep;
use rand::RngExt;
use rand::seq::IteratorRandom;
use scenarios::{Action, Crash};
use service::State;
use simdisk::CrashMode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Kills at most one worker, and only in short runs that have crashes anyway.
pub(super) async fn run(cluster: &Cluster, mut rng: impl RngExt, done: &AtomicBool) {
    let mut steps = cluster.plan.steps.iter();
    let has_crashes = steps.any(|planned| matches!(planned.step.action, Action::Crash { .. }));
    if !cluster.plan.scenario.short || !has_crashes || rng.random_bool(0.6) {
        return;
    }
    let phases = [
        State::Preparing,
        State::Starting,
        State::Stopping,
        State::Stopping,
    ];
    let phase = phases.get(rng.random_range(0..6_usize)).copied();
    while !done.load(Ordering::Relaxed) {
        let state = newest(cluster);
        let view = &state.fleet.view;
        let tasks = view
            .tasks
            .values()
            .filter(|task| task.restarting || Some(task.state) == phase);
        let mut busy = Vec::from_iter(tasks.filter_map(|task| task.worker));
        for volume in view.volumes.values().filter(|_| phase.is_none()) {
            if let Some(transfer) = volume.transfer {
                busy.extend(volume.worker.into_iter().chain([transfer.to]));
            }
        }
        sleep(Duration::from_millis(rng.random_range(0..100))).await;
        let worker = busy.into_iter().choose(&mut rng);
        let host = worker.map(|worker| view.worker_name(worker));
        if let Some(host) = host
            && !cluster.is_stopped(&host)
            && cluster
                .machine(&host)
                .is_some_and(|machine| !machine.is_shutting_down())
        {
            let name = format!("{host}/worker");
            cluster.recorder.sometimes("a busy worker was killed");
            cluster
                .end_process(&name, Crash::Kill, CrashMode::KeepAll)
                .await;
            sleep(Duration::from_millis(rng.random_range(1..20_u64).pow(2))).await;
            return cluster.start_process(&name);
        }
    }
}
