//! Reads and writes for a client: their results count in its share of the memory.
//!
//! The size of a read's result is known only during the read. So the I/O thread reads a slice
//! first, and drops a result for which the client has no room. The client then waits for that much
//! memory, and reads again. Each thread has only one slice that no reservation covers.

use crate::{Handle, ReadFreshness, Request};
use base::error::{Code, Error};
use base::types::Consistency;
use kv::command::{Get, GetDone, Txn, TxnDone};
use kv::{HistoryQuery, WatchBatch};
use rt::Instant;
use rt::budget::{Exhausted, Reservation};
use state::command::{Command, Op, Outcome};
use std::time::Duration;

/// A client's compaction waits this long, so that all managers have passed the events before it to
/// their watches. Otherwise a follower may apply both at once, and cancel watches that kept up.
const COMPACTION_DELAY: Duration = Duration::from_millis(200);

/// Keeps the result of a read if `memory` has room for it and for its encoded form. `bytes` is its
/// size.
pub fn cover<T>(memory: Option<&Reservation>, result: T, bytes: usize) -> Result<T, Exhausted> {
    memory.map_or(Ok(()), |memory| memory.try_resize(2 * bytes))?;
    Ok(result)
}

impl Handle {
    /// As [`Handle::read`]. `memory` covers the result.
    pub async fn read_within(
        &self,
        memory: &Reservation,
        query: Get,
        consistency: Consistency,
        timeout: Option<Duration>,
    ) -> Result<(GetDone, ReadFreshness), Error> {
        let deadline = self.deadline(timeout);
        let mut timeout = timeout;
        let read = || {
            let reading =
                self.read_state(query.clone(), consistency, timeout, Some(memory.clone()));
            timeout = Some(deadline.since(self.clock.now()));
            self.read_keys(consistency, reading)
        };
        repeat_with_room(memory, deadline, read).await
    }

    /// As [`Handle::read_within`], for a transaction that only reads.
    pub async fn read_txn_within(
        &self,
        memory: &Reservation,
        query: &Txn,
        consistency: Consistency,
        timeout: Option<Duration>,
    ) -> Result<(TxnDone, ReadFreshness), Error> {
        let deadline = self.deadline(timeout);
        let request = |reply| Request::ReadTxn {
            query: query.clone(),
            consistency,
            deadline,
            memory: Some(memory.clone()),
            reply,
        };
        let read = || self.read_keys(consistency, self.send_request(deadline, false, request));
        repeat_with_room(memory, deadline, read).await
    }

    /// As [`Handle::history`]. `memory` covers the result.
    pub async fn history_within(
        &self,
        memory: &Reservation,
        query: HistoryQuery,
    ) -> Result<WatchBatch, Error> {
        let read = || self.read_history(query.clone(), Some(memory.clone()));
        repeat_with_room(memory, self.deadline(None), read).await
    }

    /// As [`Handle::propose`]. A write cannot be repeated, so `memory` first grows to the largest
    /// result. No value is longer than `value_bytes_max`.
    pub async fn propose_within(
        &self,
        memory: &Reservation,
        command: Command,
        value_bytes_max: usize,
        timeout: Option<Duration>,
    ) -> Result<Outcome, Error> {
        let compacted = || self.status.borrow().compacted_revision.0;
        if matches!(&command.op, Some(Op::Compact(compact)) if compact.revision > compacted()) {
            self.clock.sleep(COMPACTION_DELAY).await;
        }
        let bytes = command.result_bytes_max(value_bytes_max);
        memory.resize(bytes, self.deadline(timeout)).await?;
        self.propose(command, timeout).await
    }
}

async fn repeat_with_room<T, F: Future<Output = Result<T, Error>>>(
    memory: &Reservation,
    deadline: Instant,
    mut read: impl FnMut() -> F,
) -> Result<T, Error> {
    loop {
        if let Some(bytes) = memory.refused() {
            // It holds nothing while it waits.
            memory.force(0);
            memory.resize(bytes, deadline).await?;
        }
        match read().await {
            Err(error) if error.code == Code::Overloaded && memory.refused().is_some() => {}
            done => return done,
        }
    }
}
