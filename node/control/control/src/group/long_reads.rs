//! Reads that may take long: ranges, transactions, and watches that are far behind. They run on
//! I/O threads of their own, so that they do not delay reads of single keys. Each job reads one
//! slice, and the next slice queues behind the other reads: a small range waits for no large one.

use super::reads::{HistoryRead, ReadOptions, current_view, execute_history_query, view_of};
use super::responder::Responder;
use super::{Control, respond_error};
use crate::forwarded::PeerRequest;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{GroupId, LeaseId};
use host::group::GroupResult;
use host::{Host, TaskResult};
use kv::site::{Feed, FeedQuery};
use kv::{Cursor, ReadBudget, ReadError};
use manager_api::memory::cover;
use manager_api::{LeaseStatus, ReadFreshness};
use rt::{IoThread, IoThreads, Reply};
use state::command::Done;
use std::sync::Arc;
use std::time::Duration;
use store::{StoreView, Verification};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Long reads that may wait; more are rejected.
const WAITING_MAX: usize = 256;
/// A slice ends with the record that reaches this size, bytes.
const SLICE_BYTES: usize = 1 << 20;
/// The records of a slice make about this many spans of [`kv::KeyCounts`].
const SLICE_SPANS: u64 = 32;
/// A result may always use this much memory, so that a small budget can serve every value.
const RESULT_BYTES_MIN: usize = 64 << 20;
/// No gRPC message can be larger.
const RESULT_BYTES_MAX: usize = 2 << 30;
// A read can complete at least one slice.
const _: () = assert!(SLICE_BYTES < RESULT_BYTES_MIN);
/// How long the leader is asked for the time that a lease has left.
const TIME_LEFT_TIMEOUT: Duration = Duration::from_secs(1);
/// A watch that lags by more revisions than this counts as a long read.
const LAG_MAX: u64 = 1_000;
/// Pause before the store is verified again, after memory or file descriptors ran out.
const VERIFY_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Reports to the event loop that a read found the store corrupt.
pub(super) struct CorruptionReporter {
    group: GroupId,
    results: mpsc::Sender<TaskResult>,
    /// Generation of the store at the start of the read.
    generation: u64,
}

impl CorruptionReporter {
    /// Checks the result of a read.
    pub(super) fn check<T>(&self, found: &Result<T, ReadError>) {
        if let Err(ReadError::State(error)) = found
            && error.is_corruption()
        {
            // If the queue is full, the next read reports the corruption.
            self.results.try_send(self.result(error)).ok();
        }
    }

    /// Reports corruption that nothing else may find.
    async fn report(self, error: base::view::Error) {
        // The event loop may have ended.
        self.results.send(self.result(&error)).await.ok();
    }

    fn result(&self, error: &base::view::Error) -> TaskResult {
        let damaged = GroupResult::StateCorrupt(self.generation, error.to_string());
        TaskResult::Group(self.group, damaged)
    }
}

/// I/O threads for reads.
pub(super) struct ReadThreads {
    /// For single keys.
    pub(super) keys: IoThread,
    /// For the newest events.
    pub(super) history: IoThread,
    /// For all other reads.
    ranges: IoThread,
    /// Limits the number of waiting long reads.
    permits: Arc<Semaphore>,
    /// The same two for watches that are far behind. They come in hundreds, with long jobs.
    far_history: IoThread,
    far_permits: Arc<Semaphore>,
}

impl ReadThreads {
    pub(super) fn open(io_threads: &IoThreads) -> Self {
        ReadThreads {
            keys: io_threads.open("read"),
            history: io_threads.open("history"),
            ranges: io_threads.open("ranges"),
            permits: Arc::new(Semaphore::new(WAITING_MAX)),
            far_history: io_threads.open("far-history"),
            far_permits: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// A permit for a long read; none if too many are waiting.
    fn reserve(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }
}

/// A read between two slices.
struct SlicedRead<C: Cursor> {
    cursor: C,
    view: StoreView,
    freshness: ReadFreshness,
    options: ReadOptions,
    slice: ReadBudget,
    /// A larger result would not fit into the memory for all clients.
    bytes_max: usize,
    alarm: CorruptionReporter,
    reply: Reply<(C::Done, ReadFreshness)>,
}

impl<C: Cursor> SlicedRead<C> {
    /// Reads one slice. Returns the read unless it has ended.
    fn take_turn(mut self) -> Option<Self> {
        if self.reply.is_closed() {
            return None;
        }
        let Some(answer) = self.read_slice().transpose() else {
            return Some(self);
        };
        drop(self.reply.send(answer.map(|done| (done, self.freshness))));
        None
    }

    fn read_slice(&mut self) -> Result<Option<C::Done>, Error> {
        let mut budget = self.slice;
        let done = self.cursor.advance(&self.view, &mut budget);
        self.alarm.check(&done);
        let (done, bytes) = (done?, self.cursor.bytes());
        if bytes > self.bytes_max {
            let mib = self.bytes_max >> 20;
            let message =
                format!("the response would exceed this manager's memory budget of {mib} MiB");
            let error = Error::new(Code::TooLarge, message);
            return Err(error.hint("read it in pages, or raise `limits.memory_bytes`"));
        }
        // A repeated read keeps the memory that it has waited for.
        let memory = self.options.memory.as_ref();
        let memory = memory.filter(|memory| done.is_some() || memory.bytes() < 2 * bytes);
        Ok(cover(memory, done, bytes)?)
    }
}

impl Control {
    /// For reads that start now.
    pub(super) fn corruption_reporter(&self, host: &Host) -> CorruptionReporter {
        CorruptionReporter {
            group: self.group.id,
            results: host.results.clone(),
            generation: self.group.files.generation(),
        }
    }

    /// Compares the records of a reopened store with its state hash, while the node works.
    pub(crate) fn verify_store(&self, host: &Host, verification: Verification) {
        let (reporter, thread) = (self.corruption_reporter(host), host.snapshot_thread.clone());
        let (clock, verification) = (host.shared.env.clock.clone(), Arc::new(verification));
        host.shared.tasks.spawn(async move {
            loop {
                let job = Arc::clone(&verification);
                match thread.run(move || job.run()).await {
                    Ok(Err(error)) if error.is_corruption() => return reporter.report(error).await,
                    Ok(Err(error)) => {
                        tracing::warn!(%error, "the store cannot be verified now; retrying");
                        clock.sleep(VERIFY_RETRY_PAUSE).await;
                    }
                    // It is intact, or the node is stopping.
                    Ok(Ok(())) | Err(_) => return,
                }
            }
        });
    }

    /// Starts those of `queries` that begin far back, and returns the others.
    pub(super) fn start_far_history(
        &mut self,
        host: &Host,
        queries: Vec<HistoryRead>,
    ) -> Vec<HistoryRead> {
        let behind =
            |query: &HistoryRead| self.revision.0.saturating_sub(query.query.from.0) > LAG_MAX;
        let (far, near): (Vec<HistoryRead>, _) = queries.into_iter().partition(behind);
        far.into_iter()
            .for_each(|query| self.start_history_query(host, query));
        near
    }

    /// Queues a read that takes turns with the others.
    pub(super) fn start_cursor<C: Cursor>(
        &self,
        host: &Host,
        query: C::Query,
        options: ReadOptions,
        reply: Reply<(C::Done, ReadFreshness)>,
    ) {
        let Some(permit) = self.reads.threads.reserve() else {
            return respond_error(reply, too_many());
        };
        let (machine, clock) = (self.group.applier.machine(), host.shared.env.clock.clone());
        let (limits, records) = (
            &host.shared.config.limits,
            host.shared.knobs.read_slice_records,
        );
        let range_max = limits.range_max as u64;
        let memory_bytes = limits.memory_bytes_or(rt::budget::DEFAULT_BYTES);
        let (due, age) = (host.now(), self.group.replica.age(host.now()));
        let (metrics, timer) = (host.shared.metrics.clone(), clock.clone());
        let (thread, alarm) = (
            self.reads.threads.ranges.clone(),
            self.corruption_reporter(host),
        );
        let mut job = thread.run(move || {
            let state = lock(&machine);
            let (view, counts) = (
                view_of(&state),
                state.key_counts.reader(records / SLICE_SPANS),
            );
            drop(state);
            let opened = view.and_then(|view| {
                let age = age.map(|age| age + clock.now().since(due));
                too_old(&options, age).map_or(Ok(()), Err)?;
                let opened = C::open(&view, &query, range_max);
                alarm.check(&opened);
                let (mut cursor, revision, index) = opened?;
                cursor.use_counts(counts);
                Ok((cursor, view, options.freshness(revision, index, age)))
            });
            let (cursor, view, freshness) = match opened {
                Ok(opened) => opened,
                Err(error) => {
                    respond_error(reply, error);
                    return None;
                }
            };
            let slice = ReadBudget {
                records,
                bytes: SLICE_BYTES,
            };
            let bytes_max = memory_bytes.clamp(RESULT_BYTES_MIN, RESULT_BYTES_MAX);
            SlicedRead {
                cursor,
                view,
                freshness,
                options,
                slice,
                bytes_max,
                alarm,
                reply,
            }
            .take_turn()
        });
        host.shared.tasks.spawn(async move {
            // A closed I/O thread returns no result: the node is stopping.
            while let Ok(Some(read)) = job.await {
                job = thread.run(move || read.take_turn());
            }
            metrics.observe_storage("read", "ok", timer.now().since(due));
            drop(permit);
        });
    }

    /// Handles a client's request for one lease or all of them.
    pub(super) fn read_leases(
        &mut self,
        host: &mut Host,
        id: Option<LeaseId>,
        reply: Reply<Vec<LeaseStatus>>,
    ) {
        let read = move |view: &StoreView| Ok(lease_status(view, id)?);
        let Some(id) = id else {
            return self.read_view(host, reply, read);
        };
        let ((found_reply, found), (left_reply, left)) = (oneshot::channel(), oneshot::channel());
        self.read_view(host, found_reply, read);
        // Only the leader knows of renewals.
        let (ask, deadline) = (
            PeerRequest::TimeLeft(id),
            host.now().plus(TIME_LEFT_TIMEOUT),
        );
        self.handle_or_forward(host, ask, Responder::Command(left_reply), deadline);
        host.shared.tasks.spawn(async move {
            let Ok(mut found) = found.await else { return };
            if let Ok([lease]) = found.as_deref_mut()
                && let Ok(Ok(outcome)) = left.await
                && let Some(Done::Lease(left)) = outcome.done
            {
                lease.remaining_ms = left.ttl_ms;
            }
            drop(reply.send(found));
        });
    }

    pub(super) fn read_site_feed(&self, host: &Host, query: FeedQuery, reply: Reply<Feed>) {
        self.read_view(host, reply, move |view| kv::site::feed(view, &query));
    }

    /// Queues a read of the applied state.
    fn read_view<T: Send + 'static>(
        &self,
        host: &Host,
        reply: Reply<T>,
        read: impl FnOnce(&StoreView) -> Result<T, ReadError> + Send + 'static,
    ) {
        if let Some(error) = self.shared.removed_error() {
            return respond_error(reply, error);
        }
        let Some(permit) = self.reads.threads.reserve() else {
            return respond_error(reply, too_many());
        };
        let (machine, alarm) = (self.group.applier.machine(), self.corruption_reporter(host));
        let job = self.reads.threads.ranges.run(move || {
            if reply.is_closed() {
                return;
            }
            let found = current_view(&machine).and_then(|view| {
                let found = read(&view);
                alarm.check(&found);
                found.map_err(Error::from)
            });
            drop(reply.send(found));
        });
        host.shared.tasks.spawn(async move {
            job.await.ok();
            drop(permit);
        });
    }

    /// Queues a history request that starts far back.
    fn start_history_query(&mut self, host: &Host, query: HistoryRead) {
        let Ok(permit) = Arc::clone(&self.reads.threads.far_permits).try_acquire_owned() else {
            return respond_error(query.reply, too_many());
        };
        let (machine, alarm) = (self.group.applier.machine(), self.corruption_reporter(host));
        let job = self.reads.threads.far_history.run(move || {
            if !query.reply.is_closed() {
                execute_history_query(&current_view(&machine), query, &alarm);
            }
        });
        host.shared.tasks.spawn(async move {
            job.await.ok();
            drop(permit);
        });
    }
}

/// One lease with its keys, or all leases without them. Each has its full time.
fn lease_status(
    view: &StoreView,
    id: Option<LeaseId>,
) -> Result<Vec<LeaseStatus>, base::view::Error> {
    let leases = match id {
        None => kv::leases(view)?,
        Some(id) => {
            let lease = kv::lease(view, id)?;
            lease.into_iter().map(|lease| (id, lease)).collect()
        }
    };
    let alive = leases.into_iter().filter(|(_, lease)| !lease.ending);
    let status = alive.map(|(lease_id, lease)| {
        Ok(LeaseStatus {
            id: lease_id,
            ttl_ms: lease.ttl_ms,
            remaining_ms: lease.ttl_ms,
            keys: match id {
                Some(id) => kv::lease_keys(view, id)?,
                None => Vec::new(),
            },
        })
    });
    status.collect()
}

pub(super) fn millis(age: Duration) -> u64 {
    age.as_millis().try_into().unwrap_or(u64::MAX)
}

/// An error if the state may have become older than the read allows while the read waited.
fn too_old(options: &ReadOptions, age: Option<Duration>) -> Option<Error> {
    let max_age = options.max_age?;
    let age = age.filter(|age| *age > max_age)?;
    let message = format!("the read was delayed, and the data may now be {age:.1?} old");
    Some(Error::new(Code::TooStale, message).hint("try again, or allow staler data"))
}

fn too_many() -> Error {
    Error::new(
        Code::Overloaded,
        format!("{WAITING_MAX} range reads are already waiting on this node"),
    )
    .hint("try again in a moment, or use another node")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::cluster::wait_for_status;
    use crate::tests::stuck::stuck;
    use base::config::Config;
    use base::knobs::Knobs;
    use base::types::Consistency;
    use base::types::{Revision, Role};
    use kv::HistoryQuery;
    use kv::command::{Get, Put};
    use manager_api::Handle;
    use rt::real;
    use state::command::{Command, Op};

    async fn count(node: &Handle, query: &Get) -> Result<u64, Error> {
        let short = Some(Duration::from_secs(1));
        let read = node.read(query.clone(), Consistency::Linearizable, short);
        read.await.map(|(done, _)| done.count)
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn long_reads_do_not_delay_reads_of_keys() {
        let (home, mut env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
        env.io_threads = stuck(env.io_threads.clone(), "ranges");
        let config = Config::single_node(home.path());
        let node = crate::testing::start(env.clone(), config, Knobs::default());
        let node = node.await.unwrap();
        let mut status = node.handle.subscribe_status();
        let leads = status.wait_for(|status| status.role == Role::Leader);
        let timeout = Duration::from_secs(20);
        env.clock.timeout(timeout, leads).await.unwrap().unwrap();
        let op = Op::Put(Put {
            key: "a".into(),
            value: "1".into(),
            ..Put::default()
        });
        let put = Command {
            op: Some(op),
            ..Command::default()
        };
        node.handle.propose(put, None).await.unwrap();
        let key = Get {
            key: "a".into(),
            ..Get::default()
        };
        let range = Get {
            range_end: "b".into(),
            count_only: true,
            ..key.clone()
        };
        let past = Get {
            revision: 1,
            ..key.clone()
        };
        let long = std::iter::repeat_n(&range, WAITING_MAX);
        let long = long.map(|query| count(&node.handle, query));
        for late in futures::future::join_all(long).await {
            assert_eq!(late.unwrap_err().code, Code::Timeout);
        }
        assert_eq!(count(&node.handle, &key).await, Ok(1));
        assert_eq!(count(&node.handle, &past).await, Ok(1));
        let query = HistoryQuery::new(Revision(1), "a", "b");
        let looked = node.handle.history(query).await;
        assert_eq!(looked.unwrap().events.len(), 1);
        // One more than the limit.
        let refused = count(&node.handle, &range).await.unwrap_err();
        assert_eq!(refused.code, Code::Overloaded);
        node.handle.stop("test").await;
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn abandoned_reads_of_keys_do_not_queue_behind_a_blocked_one() {
        let (home, mut env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
        env.io_threads = stuck(stuck(env.io_threads.clone(), "read"), "history");
        let (clock, config) = (env.clock.clone(), Config::single_node(home.path()));
        let node = crate::testing::start(env, config, Knobs::default());
        let node = node.await.unwrap();
        wait_for_status(&node, |status| status.role == Role::Leader).await;
        let put = crate::testing::put_command();
        node.handle.propose(put, None).await.unwrap();
        // A key is unique again when the node has dropped both requests that have it.
        let mut keys: Vec<bytes::Bytes> = Vec::new();
        let dropped = clock.timeout(Duration::from_secs(20), async {
            while !keys.iter().any(bytes::Bytes::is_unique) {
                let key = bytes::Bytes::from(b"a".to_vec());
                let get = Get {
                    key: key.clone(),
                    ..Get::default()
                };
                let query = HistoryQuery::new(Revision(1), key.clone(), "");
                let read = node.handle.read(get, Consistency::Local, None);
                let both = futures::future::join(read, node.handle.history(query));
                let answers = clock.timeout(Duration::from_millis(20), both).await;
                assert!(answers.is_err(), "the thread runs no job");
                keys.push(key);
            }
        });
        assert!(dropped.await.is_ok(), "the node keeps all reads");
        node.handle.stop("test").await;
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_bounded_read_of_a_range_that_has_asked_the_leader_is_never_too_old() {
        let (home, env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
        let node = crate::testing::start(env, Config::single_node(home.path()), Knobs::default());
        let node = node.await.unwrap();
        wait_for_status(&node, |status| status.role == Role::Leader).await;
        let range = Get {
            key: "a".into(),
            range_end: "b".into(),
            ..Get::default()
        };
        let max_age = Duration::from_nanos(1);
        let read = node
            .handle
            .read(range, Consistency::Bounded { max_age }, None);
        assert_eq!(read.await.map(|(done, _)| done.count), Ok(0));
        node.handle.stop("test").await;
    }
}
