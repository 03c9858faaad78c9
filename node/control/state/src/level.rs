//! The feature level: raising it, and what it allows.
//!
//! Three rules keep members of different versions together:
//! - A leader proposes only commands that the current level allows ([`check`]).
//! - The level is raised by an entry. A replica that applies this entry and does not read the new
//!   level stops before it writes anything, and so does one that meets a command of a level that it
//!   does not read. No replica skips what others execute.
//! - A worker that does not read the level cannot register.

mod additions;

pub use additions::{ADDITIONS, Addition, Usage};

use super::apply::{Batch, CommandContext};
use super::command::{Command, Done, LevelDone, RaiseLevel};
use crate::{ClusterCommand, ClusterState};
use base::error::Refusal;
use base::feature_level;
use base::types::Index;
use base::view::Error;
use kv::{Abort, refuse};

/// Why `command` must not be proposed at `level`; none if it may.
pub fn check(command: &Command, level: u32) -> Result<(), String> {
    match additions::needed_above(level, command, ADDITIONS) {
        None => Ok(()),
        Some(needed) => Err(format!(
            "this needs feature level {needed}, and the cluster has level {level}"
        )),
    }
}

/// The workers that do not read `level`, each with the reason.
pub fn workers_behind(cluster: &ClusterState, level: u32) -> Vec<String> {
    let workers = cluster.fleet.view.workers.values();
    let release = |id| {
        let details = cluster.fleet.worker_details.get(id);
        details
            .map(|details| details.release.clone())
            .unwrap_or_default()
    };
    let programs = workers.map(|worker| (&worker.name, release(&worker.id)));
    programs
        .filter(|(_, release)| !release.reads(level))
        .map(|(name, release)| format!("worker {name} ({release})"))
        .collect()
}

/// Says which nodes do not read `level`.
pub fn behind_message(level: u32, nodes: &[String]) -> String {
    format!(
        "not all nodes support feature level {level}: {}",
        nodes.join(", ")
    )
}

impl Batch<'_> {
    /// Sets the highest feature level that this replica reads.
    pub fn with_level_max(mut self, level_max: u32) -> Self {
        self.level_max = level_max;
        self
    }

    /// Stops this replica at a command that it does not read completely.
    pub(super) fn check_level(&self, index: Index, command: &Command) -> Result<(), Error> {
        additions::needed_above(self.level_max, command, ADDITIONS)
            .map_or(Ok(()), |needed| self.check_readable(index.0, needed))
    }

    fn check_readable(&self, index: u64, level: u32) -> Result<(), Error> {
        if level <= self.level_max {
            Ok(())
        } else {
            Err(Error::FeatureLevel {
                what: format!("entry {index}"),
                level,
                level_max: self.level_max,
            })
        }
    }

    /// [`super::command::Op::RaiseLevel`]: the leader has checked the members, this checks the
    /// workers.
    pub(super) fn raise_level(
        &mut self,
        context: &CommandContext,
        raise: &RaiseLevel,
    ) -> Result<Done, Abort> {
        let (before, level) = (self.meta.level(), raise.level);
        if level < before {
            let message = format!("the feature level is {before} and cannot be lowered");
            return Err(refuse(Refusal::Conflict, message));
        }
        if raise.conf_index != self.meta.conf_index {
            let message = "the members changed while they were checked: try again";
            return Err(refuse(Refusal::Conflict, message));
        }
        let behind = self.change_cluster(|cluster| workers_behind(cluster, level))?;
        if !behind.is_empty() {
            return Err(refuse(Refusal::Conflict, behind_message(level, &behind)));
        }
        if !raise.dry_run && level > before {
            self.check_readable(self.applied.index, level)?;
            self.meta.feature_level = level;
            // Only an old entry that is applied again finds level 1.
            if before < feature_level::V0_2 {
                let (members, index) = (crate::members(&self.over)?, self.applied.index);
                self.change_cluster(|cluster| {
                    cluster.fleet.migrate_stacks(&mut cluster.access);
                    cluster.change_access(index, |access| access.bind_machine_keys(&members));
                })?;
            }
            if (before + 1..=level).contains(&feature_level::V0_3) {
                self.with_keys(|keys| keys.count_namespaces())?;
                let at = self.entry_context(context);
                self.change_cluster(|cluster| {
                    cluster.fleet.adopt_stacks(at);
                    cluster.end_command(at.index);
                })?;
            }
        }
        Ok(Done::Level(LevelDone { before, level }))
    }

    /// Refuses the registration of a worker that does not read the level.
    pub(super) fn check_worker_level(&self, command: &ClusterCommand) -> Result<(), Abort> {
        let ClusterCommand::Fleet(fleet::Command::WorkerRegister(registration)) = command else {
            return Ok(());
        };
        let (machine, level) = (&registration.machine, self.meta.level());
        if machine.release.reads(level) {
            return Ok(());
        }
        let message = format!(
            "worker {} is too old for this cluster, which has feature level {level} ({}): install the managers' version; its tasks keep running",
            machine.name, machine.release
        );
        Err(refuse(Refusal::Conflict, message))
    }
}
