//! Compares early replacement (docs/operate/failover.md) with the real state of the network.
//!
//! - `false_failover`: a worker is marked unreachable although a majority could connect to it.
//! - `late_failover`: one machine is lost and all else works, but its tasks are not given up.
//! - `given_up_early`: a task with a local volume or a full lease is lost before its worker is
//!   down.
//! - `delay_ignored`: a task is replaced within the failover delay of its service.

use crate::cluster::Cluster;
use crate::workers::newest;
use base::types::WorkerId;
use scenarios::{Action, Failure, failure};
use scheduler::model::{ClusterView, Status, Task, Worker};
use service::Desired;
use service::spec::{Mode, RestartCondition};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Samples of the network within `Knobs::worker_unreachable`.
const SAMPLES: u32 = 16;
/// The managers only sample it too, so a silence can be a little shorter than their probe.
const SILENT_SAMPLES_MIN: u32 = 10;
/// Time for the votes and two log entries.
const DECISION_MAX: Duration = Duration::from_secs(2);
/// Managers must have connected to each worker before the first fault.
const WARM_UP: Duration = Duration::from_millis(500);
/// The scheduler's time and the stamps of the log can differ by this much.
const STAMP_ERROR_MS: u64 = 50;

struct Watch {
    cluster: Cluster,
    start: Duration,
    /// The start counts of the managers at that time.
    first_starts: BTreeMap<String, u64>,
    /// The last entry that was checked.
    index: u64,
    /// Samples in which each manager could not connect, since the worker's last mark.
    silences: BTreeMap<WorkerId, BTreeMap<String, u32>>,
    were_down: BTreeSet<WorkerId>,
    were_drained: BTreeSet<WorkerId>,
    /// The current leader, and since when it could have noticed a lost machine.
    witness: Option<(String, Duration)>,
}

/// Checks until `done`. The faults must begin at the same time.
pub(crate) async fn watch(cluster: Cluster, done: Arc<AtomicBool>) {
    let mut watch = Watch {
        cluster: cluster.clone(),
        start: cluster.recorder.now(),
        first_starts: manager_starts(&cluster),
        index: 0,
        silences: BTreeMap::new(),
        were_down: BTreeSet::new(),
        were_drained: BTreeSet::new(),
        witness: None,
    };
    while !done.load(Ordering::Relaxed) {
        if let Err(failure) = watch.check(&newest(&cluster)) {
            return cluster.recorder.fail(failure);
        }
        madsim::time::sleep(cluster.plan.knobs.worker_unreachable / SAMPLES).await;
    }
}

impl Watch {
    fn check(&mut self, state: &ClusterState) -> Result<(), Failure> {
        let silent = self.sample(state);
        if state.index > self.index {
            self.check_events(state)?;
            self.index = state.index;
            let view = &state.fleet.view;
            for task in view.tasks.values().filter(|task| task.is_lost()) {
                self.check_lost(view, task)?;
            }
        }
        self.check_deadline(&state.fleet.view, &silent)
    }

    /// Returns the managers that cannot connect to each worker now.
    fn sample(&mut self, state: &ClusterState) -> BTreeSet<(WorkerId, String)> {
        let (network, mut silent) = (&self.cluster.world.network, BTreeSet::new());
        for manager in self.cluster.manager_names() {
            for (id, details) in state.fleet.worker_details.iter() {
                if network.is_silent(&manager, &details.address) {
                    let samples = self.silences.entry(*id).or_default();
                    *samples.entry(manager.clone()).or_default() += 1;
                    silent.insert((*id, manager.clone()));
                }
            }
        }
        silent
    }

    fn check_events(&mut self, state: &ClusterState) -> Result<(), Failure> {
        for (_, event) in state.events.range((self.index + 1, 0)..) {
            match (event.kind.as_str(), event.worker) {
                ("node.down", worker) => self.were_down.extend(worker),
                ("node.drained", worker) => self.were_drained.extend(worker),
                ("node.unreachable", Some(id)) => self.check_silence(id)?,
                _ => {}
            }
        }
        Ok(())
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
            || task.needs_lease && task.lease_ms.is_none();
        if is_bound && !self.were_down.contains(&worker) {
            return Err(failure!(FalseFailover, "given_up_early: {task:?}"));
        }
        let (spec, mut steps) = (&service.current.spec, self.cluster.plan.steps.iter());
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
            && !steps.any(|planned| matches!(planned.step.action, Action::ClockJump { .. }))
        {
            self.cluster.recorder.sometimes("a failover was delayed");
            if next.created_ms - lost_ms + STAMP_ERROR_MS < spec.failover.delay_ms {
                return Err(failure!(
                    FalseFailover,
                    "delay_ignored: {next:?} replaces {task:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_deadline(
        &mut self,
        view: &ClusterView,
        silent: &BTreeSet<(WorkerId, String)>,
    ) -> Result<(), Failure> {
        let Some((worker, leader)) = self.single_loss(view, silent) else {
            self.witness = None;
            return Ok(());
        };
        let (knobs, recorder) = (&self.cluster.plan.knobs, &self.cluster.recorder);
        self.witness.take_if(|(known, _)| *known != leader);
        let waited = recorder.now() - self.witness.get_or_insert((leader, recorder.now())).1;
        if waited < 2 * knobs.worker_heartbeat + knobs.worker_unreachable + DECISION_MAX {
            return Ok(());
        }
        recorder.sometimes("a lost machine reached its failover deadline");
        let mut tasks = view.tasks.of_worker(worker.id);
        let kept = tasks.find(|task| task.is_available() && must_move(view, task));
        if worker.unreachable_ms.is_none() || kept.is_some() {
            return Err(failure!(
                FailoverInTime,
                "late_failover: after {waited:?}, {worker:?} still has {kept:?}"
            ));
        }
        Ok(())
    }

    /// The worker whose machine the only fault so far has taken, and the leader of the others.
    fn single_loss<'a>(
        &self,
        view: &'a ClusterView,
        silent: &BTreeSet<(WorkerId, String)>,
    ) -> Option<(&'a Worker, String)> {
        let (cluster, plan) = (&self.cluster, &self.cluster.plan);
        let is_ready =
            |worker: &Worker| worker.status == Status::Ready && worker.shutdown_ms.is_none();
        if silent.is_empty() || view.workers.len() < 2 || !view.workers.values().all(is_ready) {
            return None;
        }
        let elapsed = cluster.recorder.now() - self.start;
        let begun = plan
            .steps
            .iter()
            .take_while(|planned| planned.at <= elapsed);
        let mut faults = begun.filter(|planned| {
            planned.step.action.is_fault() && !matches!(planned.step.action, Action::Transfer)
        });
        if faults.next()?.at < WARM_UP
            || faults.next().is_some()
            || plan
                .scenario
                .cluster
                .down_after_ms
                .is_some_and(|ms| Duration::from_millis(ms) <= plan.knobs.worker_unreachable)
            || plan.changes_machines()
            || manager_starts(cluster) != self.first_starts
        {
            return None;
        }
        let (leader, network) = (cluster.leader()?, &cluster.world.network);
        let mut missed = silent.iter().filter(|(_, manager)| *manager == leader);
        let worker = view.workers.get(&missed.next()?.0)?;
        let mut others = cluster.running_managers();
        others.retain(|name| *name != worker.name);
        // A machine that can still send may be heard for a while.
        let agrees = |name: &String| {
            silent.contains(&(worker.id, name.clone()))
                && (cluster.is_stopped(&worker.name) || network.is_blocked(&worker.name, name))
                && !network.is_silent(&leader, name)
        };
        let is_single = missed.next().is_none() && others.iter().all(agrees);
        is_single.then_some((worker, leader))
    }
}

fn manager_starts(cluster: &Cluster) -> BTreeMap<String, u64> {
    let names = cluster.member_names().into_iter();
    names
        .map(|name| (name.clone(), cluster.start_count(&name)))
        .collect()
}

/// Whether `task` is an ordinary replica of a service that has never changed.
fn must_move(view: &ClusterView, task: &Task) -> bool {
    view.services.get(&task.service).is_some_and(|service| {
        let spec = &service.current.spec;
        service.current.version == 1
            && (spec.mode, spec.restart.condition) == (Mode::Replicated, RestartCondition::Always)
            && spec.schedule.is_none()
            && spec.volumes.is_empty()
            && !spec.lease
    })
}
