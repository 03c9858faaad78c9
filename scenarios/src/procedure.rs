//! Scenarios in which an operator follows a procedure of several commands.

use crate::{Scenario, Span};
use serde::{Deserialize, Serialize};

/// A procedure replaces `workload` and `cluster.duration_s`. Each seed draws its times and its
/// variants. Steps add faults of disks and clocks.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum Procedure {
    /// A backup during a change of the leader, the loss of all managers, and a restore.
    Restore,
    /// The newest backup is damaged, and an older one is restored.
    RestoreDamaged,
    /// A restore of topics, whose clients run all the time.
    RestoreTopics,
    /// A restore with the archived log: to its end, to an entry, or up to a gap.
    RestoreArchive,
    /// A restore on one machine, while the other managers of the old cluster run.
    RestoreBesideOld,
    /// A restore, and the adoption of the workers.
    RestoreWorkers {
        /// Time from the restore to the adoption, seconds.
        adopt_after_s: Span,
    },
    /// The logs of all managers are deleted, and the managers are started several times.
    LostLogs,
    /// `cluster recover` from the disks of a minority or of a majority.
    Recover,
    /// `cluster recover` with topics, of which one manager has missed the last records.
    RecoverTopics,
    /// The logs of all managers are damaged or deleted, and `cluster recover` uses what is intact.
    RecoverDamaged,
    /// A spare replaces a voter that is lost, but not one that is only cut off from the leader.
    Repair,
    /// A spare replaces a voter that has replicas of topics, perhaps the only one of a partition.
    RepairTopics,
    /// `cluster restart`, and the restarts of older runbooks.
    Restart,
    /// One manager after the other gets the next version. Then the feature level is raised.
    Upgrade,
}

impl Procedure {
    /// Checks that the rest of the scenario fits.
    pub(crate) fn check(self, scenario: &Scenario) -> Result<(), &'static str> {
        if scenario.cluster.nodes.iter().any(|nodes| *nodes < 3) {
            return Err("a procedure needs at least three managers: change cluster.nodes");
        }
        let needs_workers = matches!(self, Procedure::RestoreWorkers { .. });
        if needs_workers != (scenario.cluster.workers.high > 0.0) {
            return Err("set cluster.workers for the procedure restore_workers, and for no other");
        }
        Ok(())
    }
}
