//! Injects planted bugs of procedures: commands get other arguments or objects, or their result is
//! replaced by what the faulty code would leave. Without a bug, these functions do nothing.

use super::{Run, files};
use cli::HostCommand;
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcedureBug {
    HiddenDamage,
    WithoutRecords,
    KeepsCounters,
    KeepsClusterId,
    NewestFiles,
    LossAfterLastEntry,
    AdoptsAtOnce,
    WatchesOldWorkers,
    NoGate,
    RepairIgnoresLock,
}

pub(super) fn change_arguments(run: &Run, args: &mut Vec<String>) {
    if run.bug == Some(ProcedureBug::NoGate) && args[1..] == ["cluster", "restart"] {
        args.push("--force".to_owned());
    }
    if run.bug == Some(ProcedureBug::WithoutRecords) && args[1..3] == ["backup", "restore"] {
        args.extend(["--exclude-topic", "replicated"].map(str::to_owned));
    }
}

pub(super) fn change_command(run: &Run, command: &mut HostCommand) {
    match (run.bug, command) {
        (Some(ProcedureBug::AdoptsAtOnce), HostCommand::Restore { adopt_workers, .. }) => {
            *adopt_workers = true;
        }
        (Some(ProcedureBug::NewestFiles), HostCommand::Recover { options, .. }) => {
            options.accept_loss |= options.dirs.len() > run.cluster.plan.nodes as usize / 2;
            options.dirs.truncate(1);
        }
        _ => {}
    }
}

pub(super) fn change_result(run: &Run, text: &mut String, json: &Value) {
    if run.bug == Some(ProcedureBug::LossAfterLastEntry)
        && let Some(last) = json.pointer("/directories/0/last_index")
    {
        *text = format!("Writes after entry {last} may be lost.\n{text}");
    }
}

/// A restore must be refused because of this object.
pub(super) fn before_refusal(run: &Run, object: &str) {
    if run.bug == Some(ProcedureBug::HiddenDamage) {
        run.storage.remove(object);
    }
}

pub(super) async fn before_adoption(run: &Run) {
    if run.bug == Some(ProcedureBug::WatchesOldWorkers) {
        run.power_off(&run.cluster.worker_names()).await;
        run.command("backup adopt --yes").await;
    }
}

pub(super) fn after_backup(run: &Run) {
    if run.bug == Some(ProcedureBug::KeepsCounters) {
        copy_disks(run);
    }
}

pub(super) fn before_loss(run: &Run) {
    if run.bug == Some(ProcedureBug::KeepsClusterId) {
        copy_disks(run);
    }
}

fn copy_disks(run: &Run) {
    for name in run.cluster.manager_names() {
        let copy = files::read(&name, "");
        run.state().copies.insert(name, copy);
    }
}

/// A manager of the new cluster is about to start.
pub(super) fn before_start(run: &Run, name: &str) {
    let copy = run.state().copies.remove(name);
    if let Some(copy) = copy {
        run.replace_disk(name);
        files::write(name, &copy);
    }
}
