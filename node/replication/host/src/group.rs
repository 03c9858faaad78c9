//! A group on its host: the replica, the applier of its state machine, and its snapshot files.
//!
//! The replica only decides. [`Group::carry_out`] performs its effects, and must keep their order,
//! because the replica's safety rules are expressed in it.

use crate::Host;
use crate::applier::{Applier, ApplyTask};
use crate::limits::backlog::Backlog;
use crate::snapshots::fetch::Offer;
use crate::snapshots::files::{FetchResult, SnapshotFiles, TakenSnapshot};
use base::types::{CONTROL_GROUP, GroupId, Index};
use raft::eraftpb::Entry;
use replica::message::Invalid;
use replica::state_machine::{Applied, StateMachine};
use replica::{Effect, Input, Notice, Replica, TakeSnapshotError};
use std::time::Duration;
use store::snapshot;

/// Result of a task that a group has started.
pub enum GroupResult {
    /// Writing a snapshot file has succeeded or failed.
    SnapshotTaken(Result<TakenSnapshot, snapshot::Error>),
    /// This snapshot could not be read for a follower.
    SnapshotUnreadable(Index),
    /// Result of verifying a snapshot: intact or corrupt; `None` if it cannot be read now.
    SnapshotVerified(Index, Option<Result<(), String>>),
    /// Fetching a snapshot from a peer has succeeded or failed.
    SnapshotFetched(FetchResult),
    /// Entries from this index on were read for followers; empty if that failed.
    EntriesRead(Index, Vec<Entry>),
    /// Entries from this one on cannot be read now: memory or file descriptors ran out.
    EntriesNotRead(Index),
    /// A read found corruption in the stored state of this generation.
    StateCorrupt(u64, String),
}

pub struct Group<M: StateMachine> {
    pub id: GroupId,
    pub replica: Replica<M>,
    pub applier: Applier<M>,
    pub files: SnapshotFiles,
    /// Why this node's member of the group cannot continue, until the owner of the group handles
    /// it.
    /// Never set for the control group.
    pub failure: Option<String>,
}

/// The number of entries to apply among the effects of [`Input::Advance`]; none if Raft had no
/// work.
pub fn entries_to_apply<M: StateMachine>(effects: &[Effect<M>]) -> Option<usize> {
    let applies = |effect: &&Effect<M>| matches!(effect, Effect::Apply(_));
    (!effects.is_empty()).then(|| effects.iter().filter(applies).count())
}

impl<M: StateMachine> Group<M> {
    /// Handles corruption that was found in the state, and returns whether this member stops
    /// because of it. Outside the control group, the last copy keeps running: a partly corrupt
    /// state is better than none.
    pub(crate) fn on_corruption(&mut self, host: &mut Host, found: &str) -> bool {
        // The state is already being replaced. Counting a second loss would double the pause before
        // the next attempt.
        if self.files.is_state_lost() {
            return false;
        }
        let is_control = self.id == CONTROL_GROUP;
        let stops = is_control || self.replica.has_other_replica(host.now());
        if is_control {
            let advice = "restart this node to rebuild the store from its snapshot and log";
            self.fail(host, &format!("store: {found}; {advice}"));
        } else if stops {
            self.fail(host, &format!("its state is corrupt: {found}"));
        }
        stops
    }

    /// Handles a failure of this member. A node is useless without the control group, so it exits.
    /// A failure of any other group must stay contained, because clients can cause one and could
    /// otherwise take down the node.
    fn fail(&mut self, host: &mut Host, reason: &str) {
        match self.id {
            CONTROL_GROUP => host.fail(reason),
            _ => _ = self.failure.get_or_insert_with(|| reason.to_owned()),
        }
    }

    /// Carries out an effect of the replica. Returns a notice if the owner of the group must act on
    /// it.
    pub fn carry_out(&mut self, effect: Effect<M>, host: &mut Host) -> Option<Notice<M>> {
        if cfg!(debug_assertions) {
            self.check_effect(&effect);
        }
        match effect {
            Effect::Record(event) => host.record(event),
            Effect::Send(messages) => host.send(self.id, messages),
            Effect::Persist(write) => {
                if let Some(log) = host.log_of_mut(self.id) {
                    log.write(self.id, write);
                }
            }
            Effect::ReadEntries { first, last } => host.read_entries(self.id, first, last),
            // Entries, installations and freezes share one queue, so each sees exactly the state
            // that the effects before it have left.
            Effect::Apply(entry) => self.applier.push(ApplyTask::Entry(entry)),
            Effect::Install(index) => match self.files.start_install(index) {
                Some(file) => self.applier.push(ApplyTask::Install(file)),
                None => self.fail(host, &format!("the snapshot at entry {index} is missing")),
            },
            Effect::Freeze => {
                self.applier.push(ApplyTask::Freeze);
                self.applier.start();
            }
            Effect::Notify(notice) => return Some(notice),
            Effect::WriteSnapshot { view, held } => {
                self.files.write::<M>(host, self.id, view, held);
            }
            Effect::VerifySnapshot(index, term) => self.files.verify(host, self.id, index, term),
            Effect::FetchSnapshot {
                from,
                file,
                message,
                unused_after,
            } => {
                self.files.remove_unused(host, self.id, unused_after);
                let offer = Offer::new(host, self.id, from, file, message);
                self.files.fetch(host, self.id, offer);
            }
            Effect::UpdateOffer {
                from,
                file,
                message,
            } => (self.files).update_offer(Offer::new(host, self.id, from, file, message)),
            Effect::RemoveSnapshots { keep, newest, held } => {
                self.files.remove_old(host, self.id, keep, newest, held);
            }
            Effect::MarkSnapshot(index, term) => {
                if let Some(log) = host.log_of_mut(self.id) {
                    log.mark_snapshot(self.id, index, term);
                }
            }
            Effect::ReleaseLog(index) => host.release_log(self.id, index),
            Effect::Exclude(reason) => {
                if matches!(reason, Invalid::Diverged(_)) {
                    host.note_conflict(self.id);
                }
                host.exclude(self.id, &reason.to_string());
            }
            Effect::Fail(reason) => self.fail(host, &reason),
        }
        None
    }

    /// Panics if `effect` would make something irreversible that Raft has not committed, or remove
    /// log entries that Raft still needs.
    fn check_effect(&self, effect: &Effect<M>) {
        let raft = self.replica.raft();
        match effect {
            Effect::Apply(_) | Effect::Freeze => assert!(raft.has_state()),
            Effect::Install(index) | Effect::MarkSnapshot(index, _) => {
                assert!(*index <= raft.commit());
            }
            Effect::ReleaseLog(index) => assert!(*index <= raft.log().base().0),
            // The file of an accepted snapshot may still wait for its installation.
            Effect::FetchSnapshot { unused_after, .. } => {
                assert!(*unused_after >= raft.log().base().0);
            }
            _ => {}
        }
    }

    /// Tells the replica whether too much waits for the disk. Call it before delivering peers'
    /// messages, so that a follower with a slow disk refuses appends instead of buffering them.
    pub fn check_log(&mut self, host: &Host) {
        let bytes = host.log_of(self.id).map_or(0, |log| log.unsynced_bytes());
        let bytes_max = host.shared.knobs.uncommitted_bytes_max;
        self.replica.set_log_behind(bytes > bytes_max);
    }

    /// How far the state is behind the log.
    pub fn backlog(&self) -> Backlog {
        let (len, bytes) = self.applier.backlog();
        let raft = self.replica.raft();
        let log_bytes = raft.log().memory_bytes();
        Backlog {
            len,
            bytes,
            log_bytes,
            stateless_bytes: if raft.has_state() { 0 } else { log_bytes },
        }
    }

    /// Handles a completed batch of the applier; returns the input that reports it.
    pub fn on_applied(&mut self, applied: Applied<M>, took: Duration, host: &Host) -> Input<M> {
        if !applied.entries.is_empty() {
            host.shared.metrics.observe_storage("apply", "ok", took);
        }
        if let Some(meta) = &applied.installed {
            self.files.installed(meta.index);
        }
        Input::Applied(applied)
    }

    /// Handles the result of a task of this group; returns the input that reports it.
    pub fn on_result(&mut self, result: GroupResult, host: &mut Host) -> Option<Input<M>> {
        let now = host.now();
        Some(match result {
            GroupResult::SnapshotTaken(Ok(taken)) => {
                host.shared.metrics.count_snapshot();
                self.files.clear_error();
                Input::SnapshotTaken(Ok(taken.meta))
            }
            GroupResult::SnapshotTaken(Err(error)) => {
                // A snapshot reads the whole state, so it can be the first to find corruption.
                if let Some(damage) = self.files.state_corruption(&error)
                    && self.on_corruption(host, &damage)
                {
                    return None;
                }
                // Not fatal: the log keeps its entries until a snapshot succeeds.
                tracing::warn!(reason = %error, "a snapshot could not be taken");
                let message = format!("no snapshot can be written: {error}");
                self.files.set_error(message, now);
                let is_short = matches!(
                    error,
                    snapshot::Error::LowSpace { .. } | snapshot::Error::NoSpace { .. }
                );
                Input::SnapshotTaken(Err(if is_short {
                    TakeSnapshotError::NoSpace
                } else {
                    TakeSnapshotError::Failed
                }))
            }
            GroupResult::SnapshotUnreadable(index) => Input::SnapshotUnreadable(index),
            GroupResult::SnapshotVerified(index, found) => {
                if let Some(Err(fault)) = &found {
                    tracing::warn!(%fault, "a snapshot is corrupt and was removed");
                }
                let is_corrupt = found.map(|found| found.is_err());
                Input::SnapshotVerified { index, is_corrupt }
            }
            GroupResult::EntriesRead(first, entries) => Input::EntriesRead { first, entries },
            GroupResult::EntriesNotRead(first) => Input::EntriesNotRead(first),
            GroupResult::SnapshotFetched(mut fetched) => {
                if let Err(error) = &mut fetched.result {
                    host.send_queue.on_fetch_failed(now);
                    if self.id != CONTROL_GROUP {
                        let name = host.describe_group(self.id);
                        error.reason = format!("{name}: {}", error.reason);
                    }
                }
                if self.id != CONTROL_GROUP {
                    let error = fetched.result.as_ref().err();
                    host.send_queue.on_fetched(self.id, error, now);
                }
                self.files.on_fetched(fetched, now)
            }
            GroupResult::StateCorrupt(generation, found) => {
                // A slow read may report on a state that a snapshot has replaced since.
                if self.files.is_corruption_of(generation) {
                    self.on_corruption(host, &found);
                }
                return None;
            }
        })
    }
}
