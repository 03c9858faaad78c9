//! Commands about the backup schedule and the results of backups.

use super::ClusterState;
use super::records::Key;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{Index, Term};
use cluster_types::backup::StorageKeyInfo;
use cluster_types::backup_schedule::{
    BackupFailure, BackupReport, BackupResults, BackupRun, BackupSchedule, BackupStatus,
    CREDENTIALS_SECRET, CommandLock, GoodBackup, LOCK_TTL_MS, LockStep, NotPruned,
};
use fleet::secret::Version;
use secrets::seal::PublicKey;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const TEXT_CHARS_MAX: usize = 1_000;

/// `now_ms` is the proposer's wall clock; [`cluster_types::backup_schedule`] says why.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChange {
    /// Replaces the schedule, and cancels its run.
    Set {
        schedule: BackupSchedule,
        credentials: Option<Version>,
        now_ms: u64,
    },
    /// Removes the schedule, cancels its run, and forgets all failures.
    Remove,
    /// What a standby has learned from its primary site.
    ObservePrimary { has_schedule: bool },
    /// Starts a new storage key, and sets the recovery key that it names. `keys` has all storage
    /// keys. Refused unless the two previous keys are still current: a key could get lost.
    AddStorageKey {
        key: StorageKeyInfo,
        keys: Version,
        previous_id: u64,
        previous_recovery_key: Option<PublicKey>,
    },
    /// Gives a standby the storage keys of its primary site. `id` is the newest one.
    CopyPrimaryKeys { id: u64, keys: Version },
    /// Asks for a run now, or after the current one.
    Request,
    /// Refused from the leader of another term, and during another run.
    Start {
        term: Term,
        node: String,
        now_ms: u64,
    },
    /// Without `run`, the end of a manual backup. Ignored if `run` is not the current one.
    End {
        run: Option<Index>,
        report: BackupReport,
        now_ms: u64,
    },
    /// Refused while another backup holds the lock. A renewal is also refused if one has held it.
    Lock {
        holder: u64,
        step: LockStep,
        now_ms: u64,
    },
}

impl From<BackupChange> for super::ControlCommand {
    fn from(change: BackupChange) -> Self {
        super::ControlCommand::Backup {
            change: Box::new(change),
        }
    }
}

impl ClusterState {
    pub(super) fn change_backups(
        &mut self,
        change: &BackupChange,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        match change {
            BackupChange::Set {
                schedule,
                credentials,
                now_ms,
            } => {
                self.set_schedule(schedule, credentials.as_ref(), *now_ms, at)?;
            }
            BackupChange::Remove => {
                self.fleet.drop_secret(CREDENTIALS_SECRET);
                self.fleet.forget_points();
                let status = self.backup_status_mut();
                (status.schedule, status.run, status.is_requested) = (None, None, false);
                (status.scheduled, status.manual.failure) = (BackupResults::default(), None);
                status.primary_has_schedule = false;
                self.emit("backup.schedule", "backup schedule removed".to_owned(), at);
            }
            BackupChange::ObservePrimary { has_schedule } => {
                self.backup_status_mut().primary_has_schedule = *has_schedule;
            }
            BackupChange::AddStorageKey {
                key,
                keys,
                previous_id,
                previous_recovery_key,
            } => {
                self.check_backup_keys(*previous_id, *previous_recovery_key)?;
                self.add_storage_key(*key, keys, at)?;
            }
            BackupChange::CopyPrimaryKeys { id, keys } => self.copy_primary_keys(*id, keys, at)?,
            BackupChange::Request | BackupChange::Start { .. }
                if self.backup_status.schedule.is_none() =>
            {
                let message = "there is no backup schedule: see `seaworthy backup schedule set`";
                return refuse(Refusal::Conflict, message);
            }
            BackupChange::Request => {
                self.backup_status_mut().is_requested = true;
                self.emit("backup.requested", "backup requested".to_owned(), at);
            }
            BackupChange::Start { term, node, now_ms } => {
                if *term != at.term || self.backup_status.running().is_some() {
                    return refuse(
                        Refusal::Conflict,
                        "another manager is already running backups",
                    );
                }
                let status = self.backup_status_mut();
                status.is_requested = false;
                status.run = Some(BackupRun {
                    id: Index(at.index),
                    node: node.clone(),
                    started_ms: *now_ms,
                });
            }
            BackupChange::End {
                run,
                report,
                now_ms,
            } => self.end_backup(*run, report, *now_ms, at),
            BackupChange::Lock {
                holder,
                step,
                now_ms,
            } => self.lock_commands(*holder, *step, *now_ms)?,
        }
        Ok(CommandResult::Nothing)
    }

    /// A restored cluster may be a test, and must not write to the storage of its original. But it
    /// must not be without backups unnoticed either.
    pub(super) fn forget_backups(&mut self, at: EntryContext) {
        if *self.backup_status == BackupStatus::default() {
            return;
        }
        self.fleet.drop_secret(CREDENTIALS_SECRET);
        self.fleet.forget_points();
        let status = self.backup_status_mut();
        let before = std::mem::take(status);
        status.scheduled.failure = before.schedule.map(|schedule| BackupFailure {
            error: format!(
                "a restore ends the schedule: run `seaworthy backup schedule set` with a storage other than {}",
                schedule.storage
            ),
            ended_ms: at.time_ms,
            count: 1,
        });
    }

    fn set_schedule(
        &mut self,
        schedule: &BackupSchedule,
        credentials: Option<&Version>,
        now_ms: u64,
        at: EntryContext,
    ) -> Result<(), Refused> {
        if let Err(message) = schedule.check() {
            return refuse(Refusal::Invalid, message);
        }
        self.set_internal_secret(CREDENTIALS_SECRET, credentials, at)?;
        let status = self.backup_status_mut();
        let before = status.schedule.replace(schedule.clone());
        status.run = None;
        if before.is_none_or(|before| before.storage != schedule.storage) {
            status.scheduled = BackupResults::default();
            status.since_ms = now_ms;
            self.fleet.forget_points();
        }
        let message = format!(
            "backups scheduled every {} s to {}",
            schedule.interval_ms / 1_000,
            schedule.storage,
        );
        // Events are replicated state, so an entry of version 0.2 must get the text that it had.
        let message = match schedule.retention {
            Some(_) => message,
            None => format!("{message}, keeping {}", schedule.keep),
        };
        self.emit("backup.schedule", message, at);
        Ok(())
    }

    fn end_backup(
        &mut self,
        run: Option<Index>,
        report: &BackupReport,
        ended_ms: u64,
        at: EntryContext,
    ) {
        if run.is_some() && run != self.backup_status.running().map(|running| running.id) {
            return;
        }
        let mut volumes_ms = self.backup_status.volumes_ms.clone();
        volumes_ms.extend(report.volumes.iter().map(|name| (name.clone(), ended_ms)));
        volumes_ms.retain(|name, _| self.fleet.view.volumes.contains_key(name));
        let status = self.backup_status_mut();
        status.volumes_ms = volumes_ms;
        status.ended_run = run.unwrap_or(status.ended_run);
        let results = match run {
            Some(_) => &mut status.scheduled,
            None => &mut status.manual,
        };
        if !report.name.is_empty() {
            results.not_pruned = match &report.not_pruned {
                Some(NotPruned::Failed(why)) => Some(NotPruned::Failed(one_line(why))),
                other => other.clone(),
            };
        }
        let failures = results.failure.take().map_or(0, |failure| failure.count);
        if let Some(error) = report.error.as_deref().map(one_line) {
            let message = format!("backup failed: {error}");
            results.failure = Some(BackupFailure {
                error,
                ended_ms,
                count: failures.saturating_add(1),
            });
            self.emit("backup.failed", message, at);
        } else {
            let name = one_line(&report.name);
            let message = format!("backup {name} completed");
            results.last_good = Some(GoodBackup { name, ended_ms });
            // Not the other way round: a manual backup does not repair the schedule.
            status.manual.failure = None;
            self.emit("backup.completed", message, at);
        }
    }

    fn lock_commands(&mut self, holder: u64, step: LockStep, now_ms: u64) -> Result<(), Refused> {
        let lock = self.backup_status.command_lock;
        let is_own = lock.is_some_and(|lock| lock.holder == holder);
        let is_free = lock.is_none_or(|lock| now_ms.abs_diff(lock.renewed_ms) > LOCK_TTL_MS);
        if !(is_own || is_free && step == LockStep::Acquire) {
            return refuse(
                Refusal::Conflict,
                "another backup is already running the backup commands",
            );
        }
        let renewed = CommandLock {
            holder,
            renewed_ms: now_ms,
        };
        self.backup_status_mut().command_lock = (step != LockStep::Release).then_some(renewed);
        Ok(())
    }

    pub(super) fn backup_status_mut(&mut self) -> &mut BackupStatus {
        self.mark_dirty(Key::BackupStatus);
        Arc::make_mut(&mut self.backup_status)
    }
}

/// An error may quote a storage or a task.
fn one_line(text: &str) -> String {
    let short: String = text.chars().take(TEXT_CHARS_MAX).collect();
    short.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ControlCommand;
    use secrets::seal::{DataKey, KeyPair, SealContext};

    const HOUR_MS: u64 = 3_600_000;

    fn entry(cluster: &ClusterState) -> EntryContext {
        EntryContext {
            index: cluster.index + 1,
            term: Term(2),
            time_ms: 0,
            feature_level: base::feature_level::MAX,
        }
    }

    fn apply(cluster: &mut ClusterState, change: BackupChange) -> bool {
        let at = entry(cluster);
        cluster
            .apply(&ControlCommand::from(change).into(), at)
            .is_ok()
    }

    fn hourly() -> ClusterState {
        let mut cluster = ClusterState::default();
        let schedule = BackupSchedule {
            storage: "s3://bucket".to_owned(),
            interval_ms: HOUR_MS,
            keep: 2,
            ..BackupSchedule::default()
        };
        let set = BackupChange::Set {
            schedule,
            credentials: None,
            now_ms: 0,
        };
        assert!(apply(&mut cluster, set));
        cluster
    }

    fn start(cluster: &mut ClusterState, term: u64, now_ms: u64) -> Option<Index> {
        let (term, node) = (Term(term), "n1".to_owned());
        apply(cluster, BackupChange::Start { term, node, now_ms }).then_some(Index(cluster.index))
    }

    fn end(cluster: &mut ClusterState, run: Option<Index>, error: Option<&str>, now_ms: u64) {
        let report = error.map(BackupReport::failed).unwrap_or_default();
        let end = BackupChange::End {
            run,
            report,
            now_ms,
        };
        assert!(apply(cluster, end));
    }

    #[test]
    fn a_deposed_leader_neither_starts_nor_ends_a_run() {
        let mut cluster = hourly();
        assert_eq!(start(&mut cluster, 1, 0), None);
        let old = start(&mut cluster, 2, 0);
        assert_eq!(start(&mut cluster, 2, 0), None);
        end(&mut cluster, old, Some("interrupted"), 0);
        let new = start(&mut cluster, 2, 0).unwrap();
        end(&mut cluster, old, None, 0);
        assert_eq!(cluster.backup_status.running().unwrap().id, new);
        assert_eq!(cluster.backup_status.scheduled.last_good, None);
    }

    #[test]
    fn failures_back_off_and_a_manual_backup_does_not_hide_them() {
        let mut cluster = hourly();
        for minutes in [1, 4, 16, 60, 60] {
            let run = start(&mut cluster, 2, 0);
            end(&mut cluster, run, Some("full"), 0);
            assert_eq!(cluster.backup_status.due_in_ms(0), Some(minutes * 60_000));
        }
        end(&mut cluster, None, None, 2 * HOUR_MS);
        assert!(cluster.backup_status.scheduled.failure.is_some());
        assert!(!cluster.backup_status.is_overdue(2 * HOUR_MS));
        assert!(cluster.backup_status.is_overdue(2 * HOUR_MS + 1));
    }

    #[test]
    fn a_clock_that_was_ahead_costs_one_extra_backup() {
        let mut cluster = hourly();
        for now_ms in [9_000 * HOUR_MS, HOUR_MS] {
            assert_eq!(cluster.backup_status.due_in_ms(now_ms), Some(0));
            let run = start(&mut cluster, 2, now_ms);
            end(&mut cluster, run, None, now_ms);
            assert_eq!(cluster.backup_status.due_in_ms(now_ms), Some(HOUR_MS));
        }
    }

    #[test]
    fn a_restored_cluster_has_a_warning_instead_of_the_schedule() {
        let mut cluster = hourly();
        cluster.forget_backups(entry(&cluster));
        assert_eq!(cluster.backup_status.due_in_ms(0), None);
        assert!(cluster.backup_status.scheduled.failure.is_some());
        assert!(apply(&mut cluster, BackupChange::Remove));
        assert_eq!(*cluster.backup_status, BackupStatus::default());
    }

    #[test]
    fn each_storage_key_requests_a_run_and_a_concurrent_one_is_refused() {
        let mut cluster = hourly();
        let run = start(&mut cluster, 2, 0);
        end(&mut cluster, run, None, 0);

        let data_key = DataKey::from_plaintext(&[1; 32]).unwrap();
        let context = SealContext::PreviousKey { id: 0 };
        let mut rng = rt::Rngs::from_seed([1; 32]).stream("test");
        let recovery_key = KeyPair::from_private(&[2; 32]).public();
        let mut add = |id, previous_id| BackupChange::AddStorageKey {
            key: StorageKeyInfo {
                id,
                recovery_key,
                data_key: 0,
            },
            keys: Version {
                key: 0,
                bytes: 0,
                sealed: data_key.seal(&[], context, &mut rng),
            },
            previous_id,
            previous_recovery_key: (previous_id != 0).then_some(recovery_key),
        };
        assert!(apply(&mut cluster, add(7, 0)));
        assert!(!apply(&mut cluster, add(9, 0)));

        assert_eq!(cluster.backup.storage_key_id(), 7);
        assert_eq!(cluster.backup_status.due_in_ms(0), Some(0));

        let run = start(&mut cluster, 2, 0);
        end(&mut cluster, run, None, 0);
        assert!(apply(&mut cluster, add(9, 7)));
        assert_eq!(cluster.backup_status.due_in_ms(0), Some(0));
    }

    #[test]
    fn a_failed_prune_does_not_hide_the_backup() {
        let mut cluster = hourly();
        let report = BackupReport {
            name: "a.backup".to_owned(),
            not_pruned: Some(NotPruned::Failed("503".to_owned())),
            ..BackupReport::default()
        };
        let before_upgrade = report.clone().at_level(2);
        assert!(before_upgrade.not_pruned.is_none() && before_upgrade.error.is_some());

        let (run, now_ms) = (start(&mut cluster, 2, 0), 0);
        assert!(apply(
            &mut cluster,
            BackupChange::End {
                run,
                report,
                now_ms
            }
        ));
        let results = &cluster.backup_status.scheduled;
        assert!(results.last_good.is_some() && results.not_pruned.is_some());
    }

    #[test]
    fn a_backup_learns_that_another_one_has_held_its_lock() {
        let mut cluster = ClusterState::default();
        for (holder, step, now_ms, is_accepted) in [
            (1, LockStep::Acquire, 0, true),
            (2, LockStep::Acquire, LOCK_TTL_MS, false),
            (2, LockStep::Acquire, LOCK_TTL_MS + 1, true),
            (1, LockStep::Release, LOCK_TTL_MS + 1, false),
            (2, LockStep::Release, LOCK_TTL_MS + 1, true),
            (1, LockStep::Renew, LOCK_TTL_MS + 1, false),
        ] {
            let change = BackupChange::Lock {
                holder,
                step,
                now_ms,
            };
            assert_eq!(
                apply(&mut cluster, change),
                is_accepted,
                "{holder} {step:?}"
            );
        }
    }
}
