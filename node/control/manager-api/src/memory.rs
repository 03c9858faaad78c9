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
/// Further time for the slices of a read whose client has set no timeout.
const LONG_READ_TIME: Duration = Duration::from_secs(120);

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
        let end = end_of_read(deadline, timeout.is_none() && !query.range_end.is_empty());
        let request = |reply| Request::Read {
            query: query.clone(),
            consistency,
            deadline,
            memory: Some(memory.clone()),
            reply,
        };
        let read = || self.read_keys(consistency, self.send_request(end, false, request));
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
        let end = end_of_read(deadline, timeout.is_none());
        let request = |reply| Request::ReadTxn {
            query: query.clone(),
            consistency,
            deadline,
            memory: Some(memory.clone()),
            reply,
        };
        let read = || self.read_keys(consistency, self.send_request(end, false, request));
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
        let removes_history = match &command.op {
            Some(Op::Compact(compact)) => compact.revision > compacted(),
            Some(Op::CompactNamespace(compact)) => compact.revision > compacted(),
            _ => false,
        };
        if removes_history {
            self.clock.sleep(COMPACTION_DELAY).await;
        }
        let bytes = command.result_bytes_max(value_bytes_max);
        memory.resize(bytes, self.deadline(timeout)).await?;
        self.propose(command, timeout).await
    }
}

/// How long to wait for the result. The replica fails a read that cannot begin by `deadline`. But
/// that default must not limit its size: a Kubernetes API server sets no timeout for the pages of
/// its cache, and would repeat one of some hundred MB from a slow disk for ever.
fn end_of_read(deadline: Instant, may_be_long: bool) -> Instant {
    if may_be_long {
        deadline.plus(LONG_READ_TIME)
    } else {
        deadline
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

#[cfg(test)]
mod tests {
    use super::*;
    use rt::budget::{Budget, Purpose};
    use std::sync::Arc;
    use tokio::sync::{mpsc, watch};

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn only_the_timeout_of_its_client_ends_a_range_that_has_begun() {
        let (requests, mut queue) = mpsc::channel(8);
        let (_sender, status) = watch::channel(crate::testing::status());
        let (_publisher, cluster) = crate::publisher::Publisher::new();
        let (clock, text) = (rt::real::env("test").unwrap().clock, Arc::new(String::new));
        let memory = Budget::new(&clock, 1 << 20)
            .account("a")
            .reservation(Purpose::Answers);
        let handle = Handle::new(requests, status, cluster, clock, Duration::ZERO, text);
        let range = Get {
            range_end: "z".into(),
            ..Get::default()
        };
        let read =
            |timeout| handle.read_within(&memory, range.clone(), Consistency::Local, timeout);
        let replica = async {
            let Some(Request::Read { reply, .. }) = queue.recv().await else {
                panic!("unexpected request");
            };
            let short = read(Some(Duration::from_millis(20))).await;
            assert_eq!(short.unwrap_err().code, Code::Timeout);
            drop(reply.send(Err(Error::new(Code::Compacted, "the late answer"))));
        };
        assert_eq!(
            tokio::join!(read(None), replica).0.unwrap_err().code,
            Code::Compacted
        );
    }
}
