//! `backup adopt`: shows what happens to the tasks of the old cluster's workers, and lets them
//! register.
//!
//! The managers ask the workers, because the restored cluster knows only what was in the backup.

use super::context::CommandOutput;
use super::exit::Error;
use super::remote::Remote;
use super::table;
use api_types::Call;
use api_types::nodes::{NodeRole, WorkerTaskInfo};
use api_types::operations::{
    AdoptWorkers, ListNodes, ListTasks, ListVolumes, ListWorkerTasks, ShowBackupSettings,
};
use api_types::params::{ALSO_FROM, NODE, OF_ROLE, ON_NODE};
use api_types::services::TaskInfo;
use api_types::volumes::VolumeInfo;
use base::error::{self, Code};
use base::types::ClusterId;
use fleet::assignment::volume_dir;
use serde_json::{Value, json};
use service::Desired;
use std::collections::{BTreeMap, BTreeSet};

/// What happens to a task when its worker registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskOutcome {
    /// It runs on.
    Continues,
    /// The cluster does not know it, or does not want it any more.
    Stops,
    /// It has ended, but the cluster expects it: another one starts.
    IsReplaced,
}

impl TaskOutcome {
    fn word(self) -> &'static str {
        match self {
            TaskOutcome::Continues => "continues",
            TaskOutcome::Stops => "stops",
            TaskOutcome::IsReplaced => "is replaced",
        }
    }
}

struct Row {
    worker: String,
    task: u64,
    service: String,
    outcome: TaskOutcome,
}

pub(super) async fn run(
    also_from: Option<ClusterId>,
    yes: bool,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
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
                rows.extend(compare(&node.name, running, &known.tasks));
            }
            Err(error) => silent.push((node.name.clone(), error.to_string())),
        }
    }
    let listed = rows.iter().map(|row| {
        vec![
            row.worker.clone(),
            row.service.clone(),
            row.task.to_string(),
            row.outcome.word().to_owned(),
        ]
    });
    let mut text = match rows.is_empty() {
        true => "the workers that respond have no tasks\n".to_owned(),
        false => table::table(&["worker", "service", "task", "then"], listed),
    };
    for (worker, why) in &silent {
        text += &format!("worker {worker} does not respond ({why}): its tasks are unknown\n");
    }
    for (worker, dir) in &unused {
        text += &format!(
            "worker {worker} keeps volumes/{dir}, but this cluster does not know it: the volume starts empty (docs/backup.md says how to use the old files)\n"
        );
    }
    if yes {
        let call = Call::<AdoptWorkers>::new().with_some(&ALSO_FROM, also_from);
        remote.send(call).await?;
        text += "workers of the old cluster may register now; see: seaworthy node ls\n";
    } else if !from.adopts_workers {
        text += "nothing was changed; to accept the workers, add --yes\n";
    }
    let tasks = rows.iter().map(|row| {
        json!({ "worker": row.worker, "service": row.service, "task": row.task, "then": row.outcome.word() })
    });
    let unused = unused.iter();
    let unused = unused.map(|(worker, dir)| json!({ "worker": worker, "dir": dir }));
    let silent = silent.iter().map(|(worker, _)| worker);
    let json = json!({
        "adopted": yes || from.adopts_workers,
        "tasks": tasks.collect::<Vec<Value>>(),
        "unused_volumes": unused.collect::<Vec<Value>>(),
        "no_response": silent.collect::<Vec<_>>(),
    });
    Ok(CommandOutput { json, text })
}

/// Directories of volumes on a worker that this cluster does not use, because the volume was first
/// used after the backup.
fn unused_dirs(running: &[WorkerTaskInfo], known: &[VolumeInfo]) -> BTreeSet<String> {
    let known = known.iter();
    let known: BTreeSet<String> = known
        .map(|volume| volume_dir(&volume.name, volume.first_task))
        .collect();
    let dirs = running.iter().flat_map(|task| task.volumes.values());
    dirs.filter(|dir| !known.contains(*dir)).cloned().collect()
}

/// Compares the tasks that a worker has with those that the cluster expects there.
fn compare(worker: &str, running: Vec<WorkerTaskInfo>, known: &[TaskInfo]) -> Vec<Row> {
    let expected = known.iter().filter(|task| !task.state.is_end());
    let mut expected: BTreeMap<u64, &TaskInfo> = expected.map(|task| (task.id.0, task)).collect();
    let mut rows = Vec::new();
    for task in running {
        let known = expected.remove(&task.task.0);
        let wanted = known.is_some_and(|known| known.desired == Desired::Run);
        let outcome = match (task.state.is_end(), wanted) {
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
    use service::State;

    #[test]
    fn volumes_that_were_first_used_after_the_backup_are_listed() {
        let volume = |name: &str, first_task| VolumeInfo {
            name: name.to_owned(),
            node: None,
            node_id: None,
            first_task,
            node_removed: false,
            services: Vec::new(),
            tasks: Vec::new(),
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
