//! Compares early replacement (docs/operate/failover.md) with the real state of the network.
//!
//! - `false_failover`: a worker is marked unreachable although a majority could connect to it.
//! - `false_verdict`: a machine without a fault is marked unfit.
//! - `given_up_early`: a task with a local volume is lost before its worker is down, or one with a
//!   full lease before it is down or unfit.
//! - `delay_ignored`: a task is replaced within the failover delay of its service.

use crate::cluster::Cluster;
use crate::workers::newest;
use base::types::WorkerId;
use scenarios::{Failure, failure};
use scheduler::model::{ClusterView, Task};
use service::Desired;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use workloads::injected::{Fault, FaultKind};

/// Samples of the network within `Knobs::worker_unreachable`.
const SAMPLES: u32 = 16;
/// The managers only sample it too, so a silence can be a little shorter than their probe.
const SILENT_SAMPLES_MIN: u32 = 10;
/// The scheduler's time and the stamps of the log can differ by this much.
const STAMP_ERROR_MS: u64 = 50;

struct Watch {
    cluster: Cluster,
    /// The last entry that was checked.
    index: u64,
    /// Samples in which each manager could not connect, since the worker's last mark.
    silences: BTreeMap<WorkerId, BTreeMap<String, u32>>,
    were_down: BTreeSet<WorkerId>,
    were_unfit: BTreeSet<WorkerId>,
    were_drained: BTreeSet<WorkerId>,
}

/// Checks until the load is `done`, and frozen faults are repaired.
pub(crate) async fn watch(cluster: Cluster, done: Arc<AtomicBool>) {
    let mut watch = Watch {
        cluster: cluster.clone(),
        index: 0,
        silences: BTreeMap::new(),
        were_down: BTreeSet::new(),
        were_unfit: BTreeSet::new(),
        were_drained: BTreeSet::new(),
    };
    let freeze = cluster.plan.freeze.map(|freeze| freeze.end);
    let repaired = cluster.recorder.now() + freeze.unwrap_or_default();

    while !done.load(Ordering::Relaxed) || cluster.recorder.now() < repaired {
        if let Err(failure) = watch.check(&newest(&cluster)) {
            return cluster.recorder.fail(failure);
        }
        madsim::time::sleep(cluster.plan.knobs.worker_unreachable / SAMPLES).await;
    }
}

impl Watch {
    fn check(&mut self, state: &ClusterState) -> Result<(), Failure> {
        self.sample(state);
        if state.index > self.index {
            self.check_events(state)?;
            self.index = state.index;
            let view = &state.fleet.view;
            for task in view.tasks.values().filter(|task| task.is_lost()) {
                self.check_lost(view, task)?;
            }
        }
        Ok(())
    }

    /// Counts the managers that cannot connect to each worker now.
    fn sample(&mut self, state: &ClusterState) {
        let network = &self.cluster.world.network;
        for manager in self.cluster.manager_names() {
            for (id, details) in state.fleet.worker_details.iter() {
                if network.is_silent(&manager, &details.address) {
                    let samples = self.silences.entry(*id).or_default();
                    *samples.entry(manager.clone()).or_default() += 1;
                }
            }
        }
    }

    fn check_events(&mut self, state: &ClusterState) -> Result<(), Failure> {
        for (_, event) in state.events.range((self.index + 1, 0)..) {
            match (event.kind.as_str(), event.worker) {
                ("node.down", worker) => self.were_down.extend(worker),
                ("node.drained", worker) => self.were_drained.extend(worker),
                ("node.unreachable", Some(id)) => self.check_silence(id)?,
                ("node.unfit", Some(id)) => self.check_verdict(state, id)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn check_verdict(&mut self, state: &ClusterState, id: WorkerId) -> Result<(), Failure> {
        let recorder = &self.cluster.recorder;
        recorder.sometimes("a machine was marked unfit");
        self.were_unfit.insert(id);
        let Some(worker) = state.fleet.view.workers.get(&id) else {
            return Ok(());
        };

        let (name, now) = (&worker.name, recorder.now());
        let is_explained = recorder.injected(|faults| match worker.fitness.tasks {
            Some(_) => faults.explains_failover(name, now),
            None => faults.explains_address_move(name, now),
        });
        if is_explained {
            return Ok(());
        }
        Err(failure!(
            FalseFailover,
            "false_verdict: {name} has no such fault: {:?}",
            worker.fitness
        ))
    }

    /// A mark can be committed long after its probe, so earlier silences count too.
    fn check_silence(&mut self, id: WorkerId) -> Result<(), Failure> {
        let (plan, recorder) = (&self.cluster.plan, &self.cluster.recorder);
        recorder.sometimes("a worker was marked unreachable");
        let samples = self.silences.remove(&id).unwrap_or_default();
        let long = samples
            .values()
            .filter(|count| **count >= SILENT_SAMPLES_MIN);
        let voters_min = if plan.changes_machines() {
            1
        } else {
            plan.nodes as usize
        };
        if long.count() <= voters_min / 2 {
            return Err(failure!(
                FalseFailover,
                "false_failover: worker {id} was silent only in these samples: {samples:?}"
            ));
        }
        Ok(())
    }

    fn check_lost(&self, view: &ClusterView, task: &Task) -> Result<(), Failure> {
        let (Some(worker), Some(lost_ms), Some(service)) =
            (task.worker, task.lost_ms, view.services.get(&task.service))
        else {
            return Ok(());
        };
        let is_bound = task.volumes.iter().any(|mount| !mount.replicated)
            || task.needs_lease && task.lease_ms.is_none() && !self.were_unfit.contains(&worker);
        if is_bound && !self.were_down.contains(&worker) {
            return Err(failure!(FalseFailover, "given_up_early: {task:?}"));
        }
        let spec = &service.current.spec;
        let mut slot = Vec::from_iter(view.tasks.of_service(task.service));
        slot.retain(|other| other.slot == task.slot && other.id != task.id);
        // Only where nothing but the loss can be the reason for another task.
        if let [next] = slot[..]
            && next.created_ms >= lost_ms
            && next.id > task.id
            && spec.failover.delay_ms > 0
            && spec.schedule.is_none()
            && service.current.version == 1
            && task.desired == Desired::Run
            && !self.were_drained.contains(&worker)
        {
            // The times below are those of the leaders' wall clocks.
            let is_wrong_clock = |fault: &Fault| fault.kind == FaultKind::WrongClock;
            let recorder = &self.cluster.recorder;
            let has_wrong_clock = recorder.injected(|faults| faults.iter().any(is_wrong_clock));
            recorder.judged("failover delay", has_wrong_clock);
            if has_wrong_clock {
                return Ok(());
            }

            recorder.sometimes("a failover was delayed");
            if next.created_ms - lost_ms + STAMP_ERROR_MS < spec.failover.delay_ms {
                return Err(failure!(
                    FalseFailover,
                    "delay_ignored: {next:?} replaces {task:?}"
                ));
            }
        }
        Ok(())
    }
}
