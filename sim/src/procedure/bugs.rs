//! Injects planted bugs of procedures: commands get other arguments or objects, or their result is
//! replaced by what the faulty code would leave. Without a bug, these functions do nothing.

use super::{Run, files};
use crate::cluster::shell::Printed;
use crate::planted::PlantedBug;
use crate::run::plan::Plan;
use cli::HostCommand;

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

impl ProcedureBug {
    pub(super) fn of(plan: &Plan) -> Option<Self> {
        plan.planted_bug.and_then(PlantedBug::of_procedure)
    }
}

pub(super) fn change_arguments(plan: &Plan, line: &str) -> String {
    match ProcedureBug::of(plan) {
        Some(ProcedureBug::NoGate) if line == "cluster restart" => format!("{line} --force"),
        Some(ProcedureBug::WithoutRecords) if line.starts_with("backup restore ") => {
            format!("{line} --exclude-topic replicated")
        }
        _ => line.to_owned(),
    }
}

pub(super) fn change_command(plan: &Plan, command: &mut HostCommand) {
    match (ProcedureBug::of(plan), command) {
        (Some(ProcedureBug::AdoptsAtOnce), HostCommand::Restore { adopt_workers, .. }) => {
            *adopt_workers = true;
        }
        (Some(ProcedureBug::NewestFiles), HostCommand::Recover { options, .. }) => {
            options.accept_loss |= options.dirs.len() > plan.nodes as usize / 2;
            options.dirs.truncate(1);
        }
        _ => {}
    }
}

pub(super) fn change_result(plan: &Plan, printed: &mut Printed) {
    if ProcedureBug::of(plan) == Some(ProcedureBug::LossAfterLastEntry)
        && let Some(last) = printed.json.pointer("/directories/0/last_index")
    {
        printed.text = format!("Writes after entry {last} may be lost.\n{}", printed.text);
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
