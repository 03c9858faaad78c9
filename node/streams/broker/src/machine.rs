//! The replicated state of a partition's group: applies committed commands, and appends the batches
//! to the segment files.
//!
//! Records are not synced when they are appended, because they are already durable in the group's
//! Raft log. A periodic checkpoint saves the segments and then the state, and only then may the log
//! be trimmed. After a restart the group replays the log from that checkpoint.

use crate::command::{Command, Commits, Op, Outcome};
use crate::local::{LocalPartition, SavedCompaction, State, lock};
use crate::snapshot::Frozen;
use crate::{bundle, fences, files, follow};
use base::disk_error::is_resource_exhausted;
use base::types::{ClusterId, GroupId, Index, Revision, Term};
use bytes::Bytes;
use prost::Message;
use raft::eraftpb::ConfState;
use replica::state_machine::{
    Applied, AppliedEntry, Committed, LoadError, Position, SnapshotTarget, StateMachine,
};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use store::snapshot::{self, SnapshotInfo};
use stream::compaction::Progress;
use stream::group::SavedGroups;
use stream::offsets::{Commit, Offsets, SavedOffsets};
use stream::partition::{self, BatchInfo, Partition};
use stream::transactions::Transactions;
use stream_log::batch::Header;
use stream_log::records::encode_marker;
use stream_log::{Error, StreamLog};
use tokio::sync::watch;
use xxhash_rust::xxh3;

/// Name of the directory with the segments and the saved state.
pub(crate) const DIR: &str = "partition";

/// With debug assertions, the whole state is checked at every multiple of this index.
const CHECK_INTERVAL: u64 = 32;

/// Records are written back in pieces of this size. If a save wrote them all at once, log syncs and
/// the entries of all partitions would stall behind it.
const WRITE_BACK_BYTES: usize = 1 << 20;

/// The state without the records, as it is saved and sent to other replicas.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Saved {
    /// The last applied entry, and its term.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// The configuration of the group at that entry.
    #[prost(message, required, tag = "3")]
    pub(crate) conf: ConfState,
    /// Digest of all commands and their results.
    #[prost(fixed64, tag = "4")]
    pub(crate) hash: u64,
    #[prost(message, required, tag = "5")]
    pub(crate) partition: Partition,
    #[prost(message, required, tag = "6")]
    pub(crate) offsets: SavedOffsets,
    #[prost(message, required, tag = "7")]
    pub(crate) transactions: Transactions,
    /// How far the records that belong to this state are compacted, at least.
    #[prost(message, required, tag = "8")]
    pub(crate) progress: Progress,
    /// The group, so that a directory in the wrong place is noticed.
    #[prost(uint64, tag = "9")]
    pub(crate) group: u64,
    #[prost(message, required, tag = "15")]
    pub(crate) groups: SavedGroups,
}

impl Saved {
    fn compaction(&self) -> SavedCompaction {
        SavedCompaction {
            wanted: self.partition.compaction,
            done: self.progress.done,
        }
    }
}

/// A command that has changed the state, while its batch is not written yet.
struct Unwritten {
    index: u64,
    /// Encoded.
    outcome: Bytes,
    /// One or more batches, concatenated.
    batch: Option<Vec<u8>>,
    /// Batches of the primary site.
    copied: VecDeque<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Sizes {
    /// Length of a segment file, bytes.
    pub(crate) segment_bytes: u64,
    /// Everything is saved after this many bytes of commands. All partitions of the node share the
    /// number, which depends on how many there are.
    pub(crate) unsaved_bytes_max: Arc<AtomicUsize>,
    /// Disk space that the installation of a snapshot leaves free, bytes.
    pub(crate) install_reserve: Arc<AtomicU64>,
}

pub(crate) struct Machine {
    cluster: ClusterId,
    group: GroupId,
    dir: PathBuf,
    sizes: Sizes,
    local: Arc<LocalPartition>,
    applied: (Index, Term),
    conf: ConfState,
    hash: u64,
    /// Size of the local records at the last save.
    saved_bytes: u64,
    /// The last entry in the saved state.
    saved: Index,
    /// Bytes of commands since the state was saved.
    unsaved_bytes: usize,
    /// After a failed sync, the next one can succeed although the records are lost. So nothing is
    /// saved until a snapshot has replaced them.
    has_failed_save: bool,
    /// The disk was full when this command was applied.
    unwritten: Option<Unwritten>,
    /// The state after the current command, if that removes the last records.
    rewound: Option<Partition>,
    /// Counts the batches that were applied to any partition of this node.
    changes: Arc<watch::Sender<u64>>,
}

impl Machine {
    /// The machine of a new group after the entry `applied`, with the files in `group_dir`.
    pub(crate) fn new(
        cluster: ClusterId,
        group: GroupId,
        group_dir: &Path,
        sizes: Sizes,
        (applied, conf): Position,
        local: Arc<LocalPartition>,
        changes: Arc<watch::Sender<u64>>,
    ) -> Self {
        Machine {
            cluster,
            group,
            dir: group_dir.join(DIR),
            sizes,
            local,
            applied,
            conf,
            hash: 0,
            saved_bytes: 0,
            saved: Index(0),
            unsaved_bytes: 0,
            has_failed_save: false,
            unwritten: None,
            rewound: None,
            changes,
        }
    }

    fn options(&self) -> stream_log::Options {
        let of_topic = lock(&self.local.rolling).bytes_max.unwrap_or(u64::MAX);
        stream_log::Options {
            segment_bytes: self.sizes.segment_bytes.min(of_topic),
        }
    }

    /// Applies a command, and writes its batch. After [`Error::Full`] the same command must be
    /// applied again.
    fn run(&mut self, index: u64, data: &Bytes) -> Result<Bytes, Failure> {
        // A pending command has already changed the state, so no other may come before it.
        debug_assert!(
            self.unwritten
                .as_ref()
                .is_none_or(|unwritten| unwritten.index == index)
        );
        // On a retry, only the write is repeated. Applying the command again would assign new
        // offsets, or drop the batch as a duplicate of itself.
        let prepared = self
            .unwritten
            .take()
            .filter(|unwritten| unwritten.index == index);
        let mut unwritten = match prepared {
            Some(unwritten) => unwritten,
            None => self.prepare(index, data)?,
        };
        let mut records = lock(&self.local.log);
        let log = records.as_mut().ok_or("the partition is not open")?;
        log.set_options(self.options());
        let written = match &unwritten.batch {
            Some(batch) => log.append_all(batch),
            None => follow::write(log, &mut unwritten.copied)
                .and_then(|()| log.advance_start(lock(&self.local.state).partition.local_start())),
        };
        match written {
            Ok(()) => {
                // Readers are about to learn this end, and the next batch is stamped with it.
                debug_assert_eq!(log.end(), lock(&self.local.state).partition.end);
                debug_assert!(unwritten.copied.is_empty());
                unwritten.batch = None;
                // Publish under the log's lock, so that whoever reads these records knows their
                // end.
                lock(&self.local.state).publish();
                Ok(unwritten.outcome)
            }
            Err(error) => {
                self.unwritten = Some(unwritten);
                Err(error.into())
            }
        }
    }

    /// Applies a command to the state in memory, and returns what must still be written.
    fn prepare(&mut self, index: u64, data: &Bytes) -> Result<Unwritten, Failure> {
        let command = Command::decode(data.clone()).map_err(|error| error.to_string())?;
        let unknown = || stream::UnknownOperation.to_string();
        let mut state = lock(&self.local.state);
        let State {
            partition,
            offsets,
            transactions,
            groups,
            ..
        } = &mut *state;
        let mut copied = VecDeque::new();
        let op = command.op.ok_or_else(unknown)?;
        // The proposer's role may have changed while the command was in flight. Checking fences
        // here, in log order, makes all replicas refuse the same commands.
        let is_late = command.fence.is_some_and(|fence| !partition.pass(fence));
        if let Some(Err(code)) = command.stamp.map(|stamp| groups.shares.pass(stamp)) {
            let outcome = Outcome::from(code).encode();
            return Ok(Unwritten {
                index,
                outcome,
                batch: None,
                copied,
            });
        }
        let outcome = match op {
            op if is_late => fences::refusal(&op).into(),
            Op::Partition(command) => {
                let (outcome, batch) = bundle::apply(partition, command).map_err(|_| unknown())?;
                return Ok(Unwritten {
                    index,
                    outcome,
                    batch,
                    copied,
                });
            }
            Op::CommitOffsets(Commits { group, commits }) => {
                match offsets.commit(&group, &commits) {
                    Ok(()) => {
                        transactions.supersede(&group, &commits);
                        Outcome::Done
                    }
                    Err(code) => code.into(),
                }
            }
            Op::DeleteGroup(Commits { group, .. }) => {
                offsets.remove_group(&group);
                Outcome::Done
            }
            Op::DeleteOffsets(Commits { group, commits }) => {
                let places: Vec<_> = commits.iter().map(Commit::place).collect();
                offsets.remove(&group, &places);
                Outcome::Done
            }
            Op::ForgetTopics(topics) => {
                offsets.remove_topics(&topics.ids);
                Outcome::Done
            }
            Op::Transaction(command) => {
                let result = transactions
                    .apply(command, offsets)
                    .map_err(|error| error.to_string())?;
                result.map_or_else(Outcome::from, Outcome::from)
            }
            Op::ExpireOffsets(mut expire) => {
                // A member may have joined since the proposal.
                expire.used.extend(groups.names().map(str::to_owned));
                offsets.expire(&expire);
                Outcome::Done
            }
            Op::Claim(claim) => {
                groups.shares.claim(&claim, index);
                Outcome::Claimed(index)
            }
            Op::SaveGroups(save) => {
                for change in save.changes {
                    groups.apply(change);
                }
                Outcome::Done
            }
            Op::EndRestore(_) => {
                partition.end_restore();
                Outcome::Done
            }
            Op::RestoreOffsets(restored) => restored
                .apply(offsets, transactions)
                .map_or_else(Outcome::from, |()| Outcome::Done),
            Op::Fence(_) => Outcome::Done,
            Op::Follow(append) => match follow::apply(partition, &append) {
                Ok(batches) => {
                    copied = batches;
                    Outcome::Followed(partition.followed())
                }
                Err(code) => code.into(),
            },
            Op::Copy(command) => match partition.apply_to_copy(command, offsets) {
                Ok(rewound) => {
                    self.rewound = rewound;
                    Outcome::Followed(self.rewound.as_ref().unwrap_or(partition).followed())
                }
                Err(code) => code.into(),
            },
            Op::FollowOffsets(page) => {
                offsets.replace(&page);
                Outcome::Done
            }
        };
        Ok(Unwritten {
            index,
            outcome: outcome.encode(),
            batch: None,
            copied,
        })
    }

    fn apply_entry(&mut self, committed: Committed) -> Result<AppliedEntry<Bytes>, Failure> {
        let Committed { entry, conf } = committed;
        let mut outcome = None;
        if let Some(conf) = &conf {
            self.conf = conf.clone();
        } else if !entry.data.is_empty() {
            outcome = Some(self.run(entry.index, &entry.data)?);
        }
        let entry_hash = xxh3::xxh3_64(&entry.data);
        let result_hash = xxh3::xxh3_64(outcome.as_deref().unwrap_or_default());
        // The hash chains commands and outcomes, so a replica that diverges once stays different.
        let hashed = [self.hash, entry_hash, result_hash].map(u64::to_le_bytes);
        let hash = xxh3::xxh3_64(hashed.as_flattened());
        if let Some(partition) = self.rewound.take() {
            let (index, term) = (entry.index, entry.term);
            let result = self.rewind(Saved {
                index,
                term,
                hash,
                partition,
                ..self.state()
            });
            self.has_failed_save |= matches!(result, Err(Failure::Broken(_)));
            result?;
        }
        self.hash = hash;
        self.applied = (Index(entry.index), Term(entry.term));
        (lock(&self.local.state).hashes).record(self.applied.0, self.hash);
        if cfg!(debug_assertions) && entry.index.is_multiple_of(CHECK_INTERVAL) {
            let state = lock(&self.local.state);
            state.partition.check_invariants();
            state.offsets.check_invariants();
        }
        // Empty entries count too: they take space in the log until the next save.
        self.unsaved_bytes += entry.data.len() + 1;
        Ok(AppliedEntry {
            index: self.applied.0,
            term: self.applied.1,
            context: entry.context,
            outcome,
            entry_hash,
            state_hash: self.hash,
            revision: Revision(0),
            conf,
        })
    }

    /// Switches to a state that ends earlier. It is saved first, so that after a crash the next
    /// start truncates the files likewise. After [`Failure::Full`], apply the same command again.
    fn rewind(&mut self, mut saved: Saved) -> Result<(), Failure> {
        saved
            .partition
            .transactions
            .forget_aborted(saved.progress.done.end);
        let mut records = lock(&self.local.log);
        let log = records.as_mut().filter(|_| !self.has_failed_save);
        log.ok_or("the partition is not open")?.sync()?;
        files::save(&self.dir, &saved).map_err(Failure::io("saving the state of a partition"))?;
        *records = None;
        lock(&self.local.state).generation += 1;
        drop(records);
        let kept = saved.partition.local_start()..saved.partition.end;
        let log = StreamLog::open(&self.dir, self.options(), kept).and_then(|mut log| {
            log.close_before(saved.partition.compaction.end)?;
            Ok(log)
        });
        self.set(saved, log.map_err(|error| error.to_string())?);
        Ok(())
    }

    /// The state without the records.
    fn state(&self) -> Saved {
        let state = lock(&self.local.state);
        Saved {
            index: self.applied.0.0,
            term: self.applied.1.0,
            conf: self.conf.clone(),
            hash: self.hash,
            partition: state.partition.clone(),
            offsets: state.offsets.save(),
            transactions: state.transactions.clone(),
            groups: state.groups.clone(),
            progress: state.progress.clone(),
            group: self.group.0,
        }
    }

    /// Makes segments and state durable. If there is no space for that, the group's log keeps its
    /// entries, and the save is retried after the next batch.
    fn save(&mut self) -> Result<(), Failure> {
        // The state would claim records that the files lack, or that a failed sync has lost.
        debug_assert!(self.unwritten.is_none() && !self.has_failed_save);
        let state = self.state();
        let mut records = lock(&self.local.log);
        let log = records.as_mut().ok_or("the partition is not open")?;
        // The next start opens the log with these offsets.
        debug_assert_eq!(log.end(), state.partition.end);
        debug_assert!(log.start() <= state.partition.local_start());
        log.close_before(state.partition.compaction.end)?;
        if std::mem::take(&mut lock(&self.local.rolling).is_due) {
            log.close_before(log.end())?;
        }
        // Segments first: a saved state must never refer to records that a crash can lose.
        log.sync()?;
        files::save(&self.dir, &state).map_err(Failure::io("saving the state of a partition"))?;
        lock(&self.local.state).saved_compaction = state.compaction();
        // Only now: the previous saved state may have needed these segments after a crash.
        log.remove_old_segments()?;
        self.saved_bytes = log.bytes();
        self.saved = self.applied.0;
        self.unsaved_bytes = 0;
        self.local.is_unsaved.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn save_if_due(&mut self) -> Result<(), String> {
        if self.unsaved_bytes < self.sizes.unsaved_bytes_max.load(Ordering::Relaxed) {
            self.write_back()
        } else {
            self.try_save()
        }
    }

    fn write_back(&mut self) -> Result<(), String> {
        let mut records = lock(&self.local.log);
        let written = records
            .as_mut()
            .map_or(Ok(()), |log| log.write_back(WRITE_BACK_BYTES));
        self.has_failed_save |= written.is_err();
        written.map_err(|error| error.to_string())
    }

    fn try_save(&mut self) -> Result<(), String> {
        let is_saved = self.unsaved_bytes == 0 && lock(&self.local.state).is_compaction_saved();
        let is_saved = is_saved && !lock(&self.local.rolling).is_due;
        if is_saved || self.unwritten.is_some() || self.has_failed_save {
            return Ok(());
        }
        match self.save() {
            Err(Failure::Full(reason)) => {
                tracing::warn!(%reason, "cannot checkpoint a partition; will retry");
                Ok(())
            }
            Err(Failure::Broken(reason)) => {
                self.has_failed_save = true;
                Err(reason)
            }
            Ok(()) => Ok(()),
        }
    }

    /// Swaps in a compacted segment, if one is ready. Only the state machine changes the segments,
    /// so this cannot race with an installation or with reopening the partition.
    fn replace_segments(&mut self) -> Result<(), String> {
        // A snapshot in progress could get a key's old record, and miss its tombstone.
        if self.local.is_frozen() || lock(&self.local.handover).is_none() {
            return Ok(());
        }
        let mut records = lock(&self.local.log);
        let generation = lock(&self.local.state).generation;
        let handover = lock(&self.local.handover).take();
        // A segment compacted before a rewind or an installation belongs to replaced records.
        let handover = handover.filter(|handover| handover.generation == generation);
        let (Some(handover), Some(log)) = (handover, records.as_mut()) else {
            return Ok(());
        };
        match log.replace(handover.segment) {
            Ok(()) => {
                self.unsaved_bytes += 1; // The new segment's index must be saved.
                _ = handover.replaced.send(());
            }
            Err(error @ Error::Io { .. }) => {
                *records = None;
                return Err(error.to_string());
            }
            Err(error) => tracing::debug!(%error, "discarding a compacted segment"),
        }
        Ok(())
    }

    fn result(&self) -> Applied<Self> {
        debug_assert!(self.saved <= self.applied.0);
        Applied {
            position: self.applied,
            // The Raft log keeps everything after this index: it is the only durable copy.
            durable: Some(self.saved),
            saved_bytes: self.saved_bytes,
            state_hash: self.hash,
            ..Applied::default()
        }
    }

    /// Replaces the state and its records. The new generation invalidates work on the old ones.
    fn set(&mut self, saved: Saved, log: StreamLog) {
        debug_assert_eq!(log.end(), saved.partition.end);
        self.applied = (Index(saved.index), Term(saved.term));
        self.saved = self.applied.0;
        self.saved_bytes = log.bytes();
        let compaction = saved.compaction();
        (self.conf, self.hash) = (saved.conf, saved.hash);
        (self.unsaved_bytes, self.unwritten) = (0, None);
        (self.has_failed_save, self.rewound) = (false, None);
        let mut records = lock(&self.local.log);
        *records = Some(log);
        let mut state = lock(&self.local.state);
        state.generation += 1;
        state.hashes.record(self.applied.0, self.hash);
        (state.progress, state.saved_compaction) = (saved.progress, compaction);
        state.partition = saved.partition;
        state.offsets = Offsets::load(&saved.offsets);
        state.transactions = saved.transactions;
        state.groups = saved.groups;
        state.publish();
    }

    fn install_file(&mut self, file: &Path) -> Result<snapshot::Meta, Failure> {
        *lock(&self.local.log) = None;
        // From here on, only the snapshot has the state.
        files::remove(&self.dir).map_err(Failure::io("removing an old partition"))?;
        files::create(&self.dir).map_err(Failure::io("creating a partition"))?;
        let reserve = || self.sizes.install_reserve.load(Ordering::Relaxed);
        let (meta, saved, mut log) =
            crate::snapshot::read(file, &self.dir, self.options(), reserve)?;
        log.close_before(saved.partition.compaction.end)?;
        log.sync()?;
        files::save(&self.dir, &saved).map_err(Failure::io("saving the state of a partition"))?;
        self.set(saved, log);
        Ok(meta)
    }
}

impl StateMachine for Machine {
    type Outcome = Bytes;
    type Changes = ();
    type Question = ();
    type View = Frozen;

    const SAVES_STATE: bool = true;

    fn load_saved(&mut self, is_log_whole: bool) -> Result<Option<Position>, LoadError> {
        let broken = |failure: Failure| match failure {
            Failure::Full(reason) => LoadError::Shortage(reason),
            Failure::Broken(reason) => LoadError::Lost(reason),
        };
        let reading = "reading the state of a partition";
        files::create(&self.dir).map_err(|error| broken(Failure::io(reading)(error)))?;
        let saved: Option<Saved> =
            files::load(&self.dir).map_err(|error| broken(Failure::io(reading)(error)))?;
        let durable = match &saved {
            Some(saved) if saved.group != self.group.0 => {
                let (dir, other) = (self.dir.display(), saved.group);
                return Err(LoadError::Lost(format!(
                    "{dir} has the records of group {other}: move it back there"
                )));
            }
            // Anything past the saved end may be torn. It is cut off, and replay appends it again.
            Some(saved) => saved.partition.local_start()..saved.partition.end,
            // Never saved, which is harmless only if the Raft log can still rebuild everything.
            None if is_log_whole => 0..0,
            None => {
                let dir = self.dir.display();
                return Err(LoadError::Lost(format!(
                    "the file `state` is missing in {dir}"
                )));
            }
        };
        let log = StreamLog::open(&self.dir, self.options(), durable);
        let log = log.map_err(|error| broken(error.into()))?;
        let Some(saved) = saved else {
            *lock(&self.local.log) = Some(log);
            return Ok(None);
        };
        self.set(saved, log);
        Ok(Some((self.applied, self.conf.clone())))
    }

    fn apply(&mut self, entries: Vec<Committed>) -> Result<Applied<Self>, String> {
        let (mut applied, mut shortage) = (Vec::with_capacity(entries.len()), None);
        let mut entries = entries.into_iter();
        let mut rest = Vec::new();
        while let Some(committed) = entries.next() {
            let again = committed.clone();
            match self.apply_entry(committed) {
                Ok(result) => applied.push(result),
                Err(Failure::Broken(reason)) => return Err(reason),
                Err(Failure::Full(reason)) => {
                    rest = std::iter::once(again).chain(entries).collect();
                    // Report progress first. The retry reports the shortage if it lasts.
                    shortage = applied.is_empty().then_some(reason);
                    break;
                }
            }
        }
        self.local.is_unsaved.store(true, Ordering::Relaxed);
        self.local.is_busy.store(true, Ordering::Relaxed);
        self.save_if_due()?;
        self.local.applied.notify_waiters();
        self.changes.send_modify(|count| *count += 1);
        Ok(Applied {
            entries: applied,
            rest,
            shortage,
            ..self.result()
        })
    }

    fn install(&mut self, file: &Path) -> Result<Applied<Self>, String> {
        match self.install_file(file) {
            Ok(meta) => Ok(Applied {
                installed: Some(meta),
                ..self.result()
            }),
            Err(Failure::Full(reason)) => Ok(Applied {
                shortage: Some(reason),
                ..Applied::default()
            }),
            Err(Failure::Broken(reason)) => Err(reason),
        }
    }

    fn freeze(&mut self) -> Result<Applied<Self>, String> {
        // A command with an unwritten batch has already changed the state, which then matches
        // neither the applied index nor the records.
        let state = self.unwritten.is_none().then(|| self.state());
        let view = Frozen {
            cluster: self.cluster,
            state,
            generation: lock(&self.local.state).generation,
            local: Arc::clone(&self.local),
            _reader: Arc::clone(&self.local.readers),
        };
        Ok(Applied {
            view: Some(view),
            ..self.result()
        })
    }

    fn answer(&mut self, (): ()) -> Result<Applied<Self>, String> {
        self.replace_segments()?;
        self.try_save()?;
        Ok(self.result())
    }

    fn write(view: &Frozen, target: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        view.write(target)
    }
}

/// Why a command could not be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// No disk space, memory or file descriptor: try again later.
    #[error("{0}")]
    Full(String),
    /// The partition cannot be used.
    #[error("{0}")]
    Broken(String),
}

impl Failure {
    pub(crate) fn io(doing: &'static str) -> impl FnOnce(std::io::Error) -> Failure {
        move |error| {
            let reason = format!("{doing}: {error}");
            if is_resource_exhausted(&error) {
                Failure::Full(reason)
            } else {
                Failure::Broken(reason)
            }
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Full(_) => Failure::Full(error.to_string()),
            error => Failure::Broken(error.to_string()),
        }
    }
}

impl From<String> for Failure {
    fn from(reason: String) -> Failure {
        Failure::Broken(reason)
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Failure {
        Failure::Broken(reason.to_owned())
    }
}

/// The batch to write for a command that was assigned an offset.
pub(crate) fn batch_of(command: partition::Command) -> Vec<u8> {
    match command.op {
        Some(partition::Op::Append(append)) => append.batch.to_vec(),
        Some(partition::Op::End(end)) => {
            let epoch = i16::try_from(end.producer.epoch).unwrap_or(i16::MAX);
            encode_marker(end.producer.id, epoch, end.commit, command.time_ms)
        }
        _ => unreachable!("only batches and markers get offsets"),
    }
}

pub(crate) fn read_info(batch: &Bytes) -> Option<BatchInfo> {
    let header = Header::parse(batch).ok()?;
    Some(BatchInfo {
        records: header.record_count,
        producer_id: header.producer_id,
        producer_epoch: header.producer_epoch,
        first_sequence: header.base_sequence,
        is_transactional: header.is_transactional(),
    })
}
