//! Planted bugs of restores, forced recoveries and rolling restarts.

use super::{Bug, Injection, PlantedBug};
use crate::procedure::bugs::ProcedureBug;
use scenarios::Checker;

impl PlantedBug {
    /// The bug, if it is an active one of a procedure.
    pub(crate) fn of_procedure(self) -> Option<ProcedureBug> {
        match self.bug.injection {
            Injection::Procedure(bug) if self.is_active => Some(bug),
            _ => None,
        }
    }
}

pub(super) static PROCEDURE_BUGS: [Bug; 10] = [
    Bug {
        name: "restore-skips-damaged-backup",
        description: "a restore silently takes an older backup if the newest one is corrupt",
        injected_how: "procedure: the storage hides the corrupt backup",
        injection: Injection::Procedure(ProcedureBug::HiddenDamage),
        scenarios: &["restore-damaged"],
        checkers: &[Checker::UnsafeSteps],
        crash_mode: None,
    },
    Bug {
        name: "restore-skips-topic",
        description: "a restore leaves a topic empty",
        injected_how: "procedure: the restore gets --exclude-topic",
        injection: Injection::Procedure(ProcedureBug::WithoutRecords),
        scenarios: &["restore-topics"],
        checkers: &[Checker::Records],
        crash_mode: None,
    },
    Bug {
        name: "restore-keeps-counters",
        description: "a restored cluster continues with the revisions and entries of the backup",
        injected_how: "procedure: the new managers get copies of the old directories, from the time of the backup",
        injection: Injection::Procedure(ProcedureBug::KeepsCounters),
        scenarios: &["restore"],
        checkers: &[Checker::Counters],
        crash_mode: None,
    },
    Bug {
        name: "restore-adopts-at-once",
        description: "a restored cluster accepts the old workers without an operator",
        injected_how: "procedure: the restore gets --adopt-workers",
        injection: Injection::Procedure(ProcedureBug::AdoptsAtOnce),
        scenarios: &["restore-workers"],
        checkers: &[Checker::TasksKept],
        crash_mode: None,
    },
    Bug {
        name: "restore-marks-workers-down",
        description: "a restored cluster expects heartbeats of workers that it has not adopted",
        injected_how: "procedure: the workers are switched off, and adopted at once",
        injection: Injection::Procedure(ProcedureBug::WatchesOldWorkers),
        scenarios: &["restore-workers"],
        checkers: &[Checker::OldWorkers],
        crash_mode: None,
    },
    Bug {
        name: "recover-keeps-cluster-id",
        description: "a recovered cluster has the id of the old one",
        injected_how: "procedure: the new managers get copies of the old directories",
        injection: Injection::Procedure(ProcedureBug::KeepsClusterId),
        scenarios: &["forced-recovery"],
        checkers: &[Checker::OldMembers],
        crash_mode: None,
    },
    Bug {
        name: "recover-newest-files",
        description: "a recovery takes the directory with the newest files",
        injected_how: "procedure: the recovery gets only the directory of the manager that ran last",
        injection: Injection::Procedure(ProcedureBug::NewestFiles),
        scenarios: &["forced-recovery"],
        checkers: &[Checker::RestoreComplete],
        crash_mode: None,
    },
    Bug {
        name: "recover-loss-after-last-entry",
        description: "a recovery from a minority says that only writes after its last entry are lost",
        injected_how: "procedure: the output names the last entry, not the last committed one",
        injection: Injection::Procedure(ProcedureBug::LossAfterLastEntry),
        scenarios: &["forced-recovery"],
        checkers: &[Checker::RestoreLoss],
        crash_mode: None,
    },
    Bug {
        name: "repair-ignores-lock",
        description: "automatic repair replaces a voter while a restart holds its lock",
        injected_how: "procedure: the leader does not get the key of the lock",
        injection: Injection::Procedure(ProcedureBug::RepairIgnoresLock),
        scenarios: &["automatic-repair"],
        checkers: &[Checker::SafeRepair],
        crash_mode: None,
    },
    Bug {
        name: "restart-without-gate",
        description: "a rolling restart does not wait for the other managers",
        injected_how: "procedure: the command gets --force",
        injection: Injection::Procedure(ProcedureBug::NoGate),
        scenarios: &["rolling-restart"],
        checkers: &[Checker::OneAtATime],
        crash_mode: None,
    },
];
