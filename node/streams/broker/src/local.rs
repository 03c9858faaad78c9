//! A partition on this node, as its state machine and the requests share it.

use crate::remote::Problems;
use crate::rolling::Rolling;
use base::types::{GroupId, Index, NodeId};
use bytes::Bytes;
use kafka::broker::{Fetched, Position};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use stream::ErrorCode;
use stream::backup::Checkpoint;
use stream::compaction::{Compaction, Progress};
use stream::group::SavedGroups;
use stream::offsets::Offsets;
use stream::partition::Partition;
use stream::transactions::Transactions;
use stream_log::{Replacement, StreamLog, batch};
use tokio::sync::{Notify, oneshot};

#[derive(Debug, Default)]
pub(crate) struct LocalPartition {
    /// Locked only for a moment, never during a file operation.
    pub(crate) state: Mutex<State>,
    /// Locked during file operations, so only on I/O threads. None while the partition is opened or
    /// replaced.
    pub(crate) log: Mutex<Option<StreamLog>>,
    /// Wakes the fetches that wait for this partition, after each batch of commands.
    pub(crate) applied: Notify,
    /// Whether commands were applied since the state was saved.
    pub(crate) is_unsaved: AtomicBool,
    /// Whether commands were applied since `retention` has looked.
    pub(crate) is_busy: AtomicBool,
    pub(crate) rolling: Mutex<Rolling>,
    /// A compacted segment, which the state machine puts into the log.
    pub(crate) handover: Mutex<Option<Handover>>,
    /// Each snapshot that is being written has a clone.
    pub(crate) readers: Arc<()>,
    pub(crate) hold: Mutex<Hold>,
    /// When a backup has last read from this replica.
    pub(crate) backup_read: Mutex<Option<rt::Instant>>,
    /// How often this node has proposed to add a remote segment.
    pub(crate) remote_attempts: AtomicU32,
    pub(crate) problems: Mutex<Problems>,
    /// Brokers that this replica has reported as no members, with the index of the last report.
    pub(crate) reported_absent: Mutex<BTreeMap<NodeId, Index>>,
}

impl LocalPartition {
    /// Whether a snapshot is being written. No segment is replaced meanwhile: the snapshot could
    /// get the old record of a key, and miss the tombstone.
    pub(crate) fn is_frozen(&self) -> bool {
        Arc::strong_count(&self.readers) > 1
    }
}

/// The last term in which this node held requests as a new leader, and until when.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    pub(crate) term: base::types::Term,
    pub(crate) until: rt::Instant,
}

#[derive(Debug)]
pub(crate) struct Handover {
    /// The [`State::generation`] of the records that it was made from.
    pub(crate) generation: u64,
    pub(crate) segment: Replacement,
    /// Dropped if the segment is not used.
    pub(crate) replaced: oneshot::Sender<()>,
}

/// The compaction of a partition as it would be after a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedCompaction {
    pub(crate) wanted: Compaction,
    pub(crate) done: Compaction,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) partition: Partition,
    /// The committed offsets of consumer groups; empty except in the partition for them.
    pub(crate) offsets: Offsets,
    /// The state of the transaction coordinator; in the same partition.
    pub(crate) transactions: Transactions,
    /// The members of consumer groups; in the same partition. Backups and standbys lack them.
    pub(crate) groups: SavedGroups,
    /// How far this replica has compacted its records.
    pub(crate) progress: Progress,
    pub(crate) saved_compaction: SavedCompaction,
    /// Rises when the log is replaced by another one, while that is locked.
    pub(crate) generation: u64,
    pub(crate) hashes: base::state_hashes::StateHashes,
    /// What readers see: `partition` after the records were written.
    visible: Option<Position>,
}

impl State {
    /// Shows readers the current state: all records are written.
    pub(crate) fn publish(&mut self) {
        self.visible = Some(Position {
            start: self.partition.start,
            end: self.partition.end,
            stable: self.partition.stable(),
            leader_epoch: self.partition.leader_epoch,
        });
    }

    /// What a reader of committed records gets of `batches`, which were read at `offset`.
    pub(crate) fn committed(&self, offset: i64, batches: Bytes) -> Result<Fetched, ErrorCode> {
        // The start has passed them since, so nobody knows which were aborted.
        if offset < self.partition.start {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let stable = self.visible.map_or(0, |position| position.stable);
        // The start, and so the stable offset, can be inside the batch of an open transaction.
        let Some((length, next)) = batch::before(&batches, stable).filter(|_| offset < stable)
        else {
            return Ok(Fetched::default());
        };
        Ok(Fetched {
            batches: batches.slice(..length),
            aborted: self.partition.transactions.aborted(offset..next),
        })
    }

    /// What a backup or a restore keeps of this replica of `group`.
    pub(crate) fn checkpoint(&self, group: GroupId) -> Checkpoint {
        let (offsets, transactions) = (self.offsets.save(), &self.transactions);
        let checkpoint = Checkpoint::new(
            group.0,
            &self.partition,
            &self.progress,
            offsets,
            transactions,
        );
        let index = self.hashes.list().last().map_or(0, |(index, _)| index.0);
        Checkpoint {
            index,
            ..checkpoint
        }
    }

    pub(crate) fn is_compaction_saved(&self) -> bool {
        let SavedCompaction { wanted, done } = self.saved_compaction;
        wanted == self.partition.compaction && done == self.progress.done
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.visible
    }
}

/// Locks shared state. After a panic of another thread it is still whole: each change is small.
pub(crate) fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
