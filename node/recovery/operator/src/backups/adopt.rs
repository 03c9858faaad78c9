//! `backup adopt`: shows what happens to the tasks of the old cluster's workers, and lets them
//! register.
//!
//! The managers ask the workers, because the restored cluster knows only what was in the backup.

use api_types::Call;
use api_types::nodes::{NodeRole, WorkerTaskInfo};
use api_types::operations::{
    AdoptWorkers, ListNodes, ListTasks, ListVolumes, ListWorkerTasks, ShowBackupSettings,
    ShowService,
};
use api_types::params::{ALSO_FROM, NODE, OF_ROLE, ON_NODE, SERVICE};
use api_types::services::TaskInfo;
use api_types::volumes::VolumeInfo;
use base::error::{self, Code};
use base::types::ClusterId;
use client::remote::{Error, Remote};
use service::Desired;
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::assignment::volume_dir;

/// What happens to a task when its worker registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskOutcome {
    /// It runs on.
    Continues,
    /// It runs now, but its lease may end first, or the cluster had given it up.
    MayBeReplaced,
    /// The cluster does not know it, or does not want it any more.
    Stops,
    /// It has ended, but the cluster expects it: another one starts.
    IsReplaced,
}

impl TaskOutcome {
    pub fn word(self) -> &'static str {
        match self {
            TaskOutcome::Continues => "continues",
            TaskOutcome::MayBeReplaced => "may be replaced",
            TaskOutcome::Stops => "stops",
            TaskOutcome::IsReplaced => "is replaced",
        }
    }
}

pub struct Row {
    pub worker: String,
    pub task: u64,
    pub service: String,
    pub outcome: TaskOutcome,
}

pub struct Adoption {
    /// Whether the old workers may register now.
    pub is_adopted: bool,
    /// The number of workers that the backup knows.
    pub workers: usize,
    pub rows: Vec<Row>,
    /// Workers that do not respond, with the error.
    pub silent: Vec<(String, String)>,
    /// Workers, each with a directory of a volume that this cluster does not know.
    pub unused: Vec<(String, String)>,
}

/// Without `yes`, changes nothing.
pub async fn run(
    also_from: Option<ClusterId>,
    yes: bool,
    remote: &Remote,
) -> Result<Adoption, Error> {
    let (settings, _) = remote.call(Call::<ShowBackupSettings>::new()).await?;
    let Some(from) = settings.restored_from else {
        let message = "this cluster was not restored from a backup: it has no workers to adopt";
        return Err(error::Error::new(Code::Conflict, message).into());
    };
    let call = Call::<ListNodes>::new().with(&OF_ROLE, NodeRole::Worker);
    let (nodes, _) = remote.list(call).await?;
    let (volumes, _) = remote.list(Call::<ListVolumes>::new()).await?;
    let (mut rows, mut silent) = (Vec::new(), Vec::new());
    let mut unused = Vec::new();
    for node in &nodes.nodes {
        let asked = remote.call(Call::<ListWorkerTasks>::new().with(&NODE, node.name.clone()));
        match asked.await {
            Ok((answer, _)) => {
                let running = answer.tasks;
                let call = Call::<ListTasks>::new().with(&ON_NODE, node.name.clone());
                let (known, _) = remote.list(call).await?;
                let dirs = unused_dirs(&running, &volumes.volumes).into_iter();
                unused.extend(dirs.map(|dir| (node.name.clone(), dir)));
                let leased = leased_services(&running, remote).await?;
                rows.extend(compare(&node.name, running, &known.tasks, &leased));
            }
            Err(error) => silent.push((node.name.clone(), error.to_string())),
        }
    }
    if yes {
        let call = Call::<AdoptWorkers>::new().with_some(&ALSO_FROM, also_from);
        remote.send(call).await?;
    }
    Ok(Adoption {
        is_adopted: yes || from.adopts_workers,
        workers: nodes.nodes.len(),
        rows,
        silent,
        unused,
    })
}

/// Directories of volumes on a worker that this cluster does not use, because the volume was first
/// used after the backup.
fn unused_dirs(running: &[WorkerTaskInfo], known: &[VolumeInfo]) -> BTreeSet<String> {
    let known = known.iter();
    let known: BTreeSet<String> = known
        .map(|volume| volume_dir(&volume.name, volume.copy))
        .collect();
    let dirs = running.iter().flat_map(|task| task.volumes.values());
    dirs.filter(|dir| !known.contains(*dir)).cloned().collect()
}

/// The services of these tasks that have a lease.
async fn leased_services(
    running: &[WorkerTaskInfo],
    remote: &Remote,
) -> Result<BTreeSet<String>, Error> {
    let names: BTreeSet<&String> = running.iter().map(|task| &task.service_name).collect();
    let mut leased = BTreeSet::new();
    for name in names {
        let call = Call::<ShowService>::new().with(&SERVICE, name.clone());
        match remote.call(call).await {
            Ok((answer, _)) if answer.service.spec.lease => {
                leased.insert(name.clone());
            }
            // A service that is newer than the backup is unknown, and its tasks stop.
            Err(Error::Remote(error)) if error.code == Code::NotFound => {}
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    Ok(leased)
}

/// Compares the tasks that a worker has with those that the cluster expects there.
fn compare(
    worker: &str,
    running: Vec<WorkerTaskInfo>,
    known: &[TaskInfo],
    leased: &BTreeSet<String>,
) -> Vec<Row> {
    let expected = known.iter().filter(|task| !task.state.is_end());
    let mut expected: BTreeMap<u64, &TaskInfo> = expected.map(|task| (task.id.0, task)).collect();
    let mut rows = Vec::new();
    for task in running {
        let known = expected.remove(&task.task.0);
        let wanted = known.is_some_and(|known| known.desired == Desired::Run);
        let is_lost = known.is_some_and(|known| known.lost_ms.is_some());
        let is_uncertain = is_lost || leased.contains(&task.service_name);
        let outcome = match (task.state.is_end(), wanted) {
            (false, true) if is_uncertain => TaskOutcome::MayBeReplaced,
            (false, true) => TaskOutcome::Continues,
            (false, false) => TaskOutcome::Stops,
            (true, true) => TaskOutcome::IsReplaced,
            (true, false) => continue,
        };
        rows.push(Row {
            worker: worker.to_owned(),
            task: task.task.0,
            service: format!("{}.{}", task.service_name, task.slot),
            outcome,
        });
    }
    let missing = expected.into_values();
    let missing = missing.filter(|task| task.desired == Desired::Run);
    rows.extend(missing.map(|task| Row {
        worker: worker.to_owned(),
        task: task.id.0,
        service: format!("{}.{}", task.service, task.slot),
        outcome: TaskOutcome::IsReplaced,
    }));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::TaskId;
    use serde_json::json;
    use service::State;

    #[test]
    fn only_a_task_that_nothing_can_end_is_said_to_continue() {
        let on_worker = |(id, service, state): (u64, &str, State)| WorkerTaskInfo {
            task: TaskId(id),
            service_name: service.to_owned(),
            slot: id,
            state,
            volumes: BTreeMap::new(),
        };
        let running = [
            (1, "web", State::Running),
            (2, "web", State::Running),
            (3, "db", State::Running),
            (4, "db", State::Failed),
            (9, "web", State::Running),
        ];
        let known = [1, 2, 3, 4, 5].map(|id| {
            let task = json!({
                "id": id, "service": "any", "service_id": 1, "slot": id, "version": 1,
                "state": "running", "desired": "run", "lost_ms": (id == 2).then_some(5),
                "created_ms": 1, "changed_ms": 1, "attempts": 1,
            });
            serde_json::from_value(task).unwrap()
        });
        let writers = ["db".to_owned()].into();
        let rows = compare("w1", running.map(on_worker).into(), &known, &writers);
        let rows: Vec<_> = rows.iter().map(|row| (row.task, row.outcome)).collect();
        let expected = [
            (1, TaskOutcome::Continues),
            (2, TaskOutcome::MayBeReplaced),
            (3, TaskOutcome::MayBeReplaced),
            (4, TaskOutcome::IsReplaced),
            (9, TaskOutcome::Stops),
            (5, TaskOutcome::IsReplaced),
        ];
        assert_eq!(rows, expected);
    }

    #[test]
    fn volumes_that_were_first_used_after_the_backup_are_listed() {
        let volume = |name: &str, copy| VolumeInfo {
            name: name.to_owned(),
            copy,
            ..VolumeInfo::default()
        };
        let known = [volume("logs", Some(TaskId(1))), volume("data", None)];
        let dirs = [("logs", "logs.1"), ("data", "data.2"), ("late", "late.3")];
        let task = WorkerTaskInfo {
            task: TaskId(3),
            service_name: "db".to_owned(),
            slot: 1,
            state: State::Running,
            volumes: dirs
                .map(|(name, dir)| (name.to_owned(), dir.to_owned()))
                .into(),
        };
        let unused = unused_dirs(&[task], &known);
        assert_eq!(unused.into_iter().collect::<Vec<_>>(), ["data.2", "late.3"]);
    }
}
