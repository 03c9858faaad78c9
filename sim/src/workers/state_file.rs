//! "Durable before acknowledged" for workers: what one starts or reports must be in the state file
//! that a power loss would leave (docs/internals/formats/worker-v1.md). Only a worker whose disk
//! has failed may report more, and managers must not acknowledge that.

use crate::trace::Recorder;
use base::types::TaskId;
use scenarios::{Failure, failure};
use serde::Deserialize;
use service::{Desired, State};
use state::ClusterState;
use std::collections::BTreeMap;
use std::time::Duration;
use workloads::injected::FaultKind;

const HEADER_BYTES: usize = 24;

#[derive(Default, Deserialize)]
struct StateFile {
    assignments_version: u64,
    tasks: BTreeMap<TaskId, SavedTask>,
    reports: SavedReports,
}

#[derive(Default, Deserialize)]
struct SavedReports {
    newest: u64,
}

#[derive(Debug, Deserialize)]
struct SavedTask {
    state: State,
    attempts: u32,
    assignment: SavedAssignment,
}

#[derive(Debug, Deserialize)]
struct SavedAssignment {
    #[serde(default)]
    desired: Desired,
}

fn durable(host: &str, name: &str) -> Option<Vec<u8>> {
    simdisk::disk(host)
        .durable_tree(&format!("worker/{name}"))
        .remove("")
}

fn read(host: &str) -> StateFile {
    let bytes = durable(host, "worker.state").unwrap_or_default();
    let file = serde_json::from_slice::<StateFile>(bytes.get(HEADER_BYTES..).unwrap_or_default());
    file.unwrap_or_default()
}

fn had_disk_fault(host: &str, recorder: &Recorder) -> bool {
    let ever = (Duration::ZERO, recorder.now());
    let kinds = [
        FaultKind::Impaired,
        FaultKind::Gray(scenarios::GrayFailure::ReadOnlyDisk),
    ];
    recorder.injected(|faults| kinds.iter().any(|kind| faults.had(host, kind, ever)))
}

/// A process is about to exist. The next worker must know it, and be able to open its secrets.
pub(super) fn check_start(host: &str, task: TaskId, attempt: u32) -> Result<(), Failure> {
    let saved = read(host).tasks.remove(&task);
    if saved.as_ref().is_none_or(|saved| saved.attempts < attempt) {
        return Err(failure!(
            WorkerDurability,
            "started_before_durable: task {task}.{attempt} is {saved:?} on the disk of {host}"
        ));
    }
    for name in [secrets::keyfile::NAME, identity::credentials_file::NAME] {
        let exists = simdisk::disk(host)
            .read_file(&format!("worker/{name}"))
            .is_some();
        if exists && durable(host, name).is_none() {
            return Err(failure!(
                WorkerDurability,
                "started_before_durable: {name} of {host}"
            ));
        }
    }
    Ok(())
}

/// Checks the reports that the managers have applied between two states.
pub(crate) fn check_reports(
    old: &ClusterState,
    new: &ClusterState,
    recorder: &Recorder,
) -> Result<(), Failure> {
    let (view, mut files) = (&new.fleet.view, BTreeMap::new());
    for (id, details) in &new.fleet.worker_details {
        let (before, number) = (old.fleet.worker_details.get(id), details.acknowledged);
        if before.is_some_and(|before| before.acknowledged < number) {
            let host = view.worker_name(*id);
            let file: &StateFile = files.entry(*id).or_insert_with(|| read(&host));
            // The next report of the task would hide one that was acknowledged but not applied.
            let skipped = view.tasks.of_worker(*id).find(|task| {
                task.desired != Desired::Remove
                    && file
                        .tasks
                        .get(&task.id)
                        .is_some_and(|saved| saved.state.rank() > task.state.rank())
            });
            if let Some(task) = skipped.filter(|_| file.reports.newest == number) {
                return Err(failure!(
                    ExitReports,
                    "report_skipped: task {} is still {} after report {number}",
                    task.id,
                    task.state
                ));
            }
            if file.reports.newest < number {
                return Err(failure!(
                    WorkerDurability,
                    "reported_before_durable: report {number} of {host}"
                ));
            }
        }
    }
    for task in view.tasks.values() {
        // Managers set these states themselves, and a worker forgets tasks that are removed.
        let is_reported = !matches!(
            task.state,
            State::Pending | State::Assigned | State::Stopped
        ) && task.desired == Desired::Run
            && old
                .fleet
                .view
                .tasks
                .get(&task.id)
                .is_none_or(|old| old.state != task.state);
        // The removal of a worker ends its tasks without a report.
        let member = task.worker.filter(|id| view.workers.contains_key(id));
        let Some(worker) = member.filter(|_| is_reported) else {
            continue;
        };
        let host = view.worker_name(worker);
        let saved = files
            .entry(worker)
            .or_insert_with(|| read(&host))
            .tasks
            .get(&task.id);
        let is_unsaved = saved.is_none_or(|saved| saved.state.rank() < task.state.rank());
        if is_unsaved && !had_disk_fault(&host, recorder) {
            let (id, state) = (task.id, task.state);
            return Err(failure!(
                WorkerDurability,
                "reported_before_durable: task {id} is {state}, but {saved:?} on the disk of {host}"
            ));
        }
    }
    Ok(())
}

/// A worker that has stored a version of its assignments must have applied all of it. This is
/// checked when the next version appears, which would hide the mistake.
pub(crate) fn check_assignments(old: &ClusterState, new: &ClusterState) -> Result<(), Failure> {
    let view = &old.fleet.view;
    for (worker, details) in &old.fleet.worker_details {
        let (version, next) = (
            details.assignments_version,
            new.fleet.worker_details.get(worker),
        );
        if next.is_none_or(|next| next.assignments_version == version) {
            continue;
        }
        let host = view.worker_name(*worker);
        let file = read(&host);
        let assigned = view.tasks.of_worker(*worker).map(|task| task.id);
        for id in assigned.chain(file.tasks.keys().copied()) {
            let task = view.tasks.get(&id);
            let wanted = task.map_or(Desired::Remove, |task| task.desired);
            let saved = file
                .tasks
                .get(&id)
                .map_or(Desired::Remove, |task| task.assignment.desired);
            // A task that is stopping or has ended is assigned as one that must stop.
            let is_ending = task.is_some_and(|task| task.state.rank() >= State::Stopping.rank());
            let is_over = is_ending && saved > wanted;
            if file.assignments_version == version && saved != wanted && !is_over {
                return Err(failure!(
                    "assignment_ignored: task {id} must {wanted:?}, but {host} has {saved:?}"
                ));
            }
        }
    }
    Ok(())
}

/// Whether the managers know all that `host` has on its disk: no report or removal was lost.
pub(crate) fn check_settled(
    host: &str,
    state: &ClusterState,
    recorder: &Recorder,
) -> Result<(), Failure> {
    for (id, saved) in read(host).tasks {
        let known = state
            .fleet
            .view
            .tasks
            .get(&id)
            .zip(state.fleet.task_details.get(&id));
        let known = known.map(|(task, details)| (task.state, details.attempts));
        // After a crash, a task whose end was not saved ends again, and perhaps in another way.
        let has_ended_twice = known.is_some_and(|(state, _)| state.is_end())
            && saved.state.is_end()
            && had_disk_fault(host, recorder);
        if known != Some((saved.state, saved.attempts)) && !has_ended_twice {
            return Err(failure!(
                Converged,
                "task_differs: {id} is {saved:?} on {host}, and {known:?} for the managers"
            ));
        }
    }
    Ok(())
}
