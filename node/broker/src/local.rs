//! A partition on this node, as its state machine and the requests share it.

use bytes::Bytes;
use kafka::broker::{Fetched, Position};
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use stream::ErrorCode;
use stream::offsets::Offsets;
use stream::partition::Partition;
use stream::transactions::Transactions;
use stream_log::{StreamLog, batch};

#[derive(Debug, Default)]
pub(crate) struct LocalPartition {
    /// Locked only for a moment, never during a file operation.
    pub(crate) state: Mutex<State>,
    /// Locked during file operations, so only on I/O threads. None while the partition is opened or
    /// replaced.
    pub(crate) log: Mutex<Option<StreamLog>>,
    /// Whether commands were applied since the state was saved.
    pub(crate) is_unsaved: AtomicBool,
    /// Whether commands were applied since `retention` has looked.
    pub(crate) is_busy: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) partition: Partition,
    /// The committed offsets of consumer groups; empty except in the partition for them.
    pub(crate) offsets: Offsets,
    /// The state of the transaction coordinator; in the same partition.
    pub(crate) transactions: Transactions,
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

    pub(crate) fn position(&self) -> Option<Position> {
        self.visible
    }
}

/// Locks shared state. After a panic of another thread it is still whole: each change is small.
pub(crate) fn lock<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
