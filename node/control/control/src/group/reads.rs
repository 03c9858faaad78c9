//! Reads: when the applied state is recent enough, they run on I/O threads, on views of the state.

use super::control_state::ControlState;
use super::long_reads::{CorruptionReporter, ReadThreads, millis};
use super::{Control, respond_error};
use base::error::{Code, Error, Leader};
use base::sync::lock;
use base::types::{Consistency, Index, Revision, Role};
use host::Host;
use host::limits::stall::ApplyProgress;
use kv::command::{Get, GetDone, Txn, TxnDone};
use kv::{HistoryQuery, RangeCursor, TxnCursor, WatchBatch};
use manager_api::ReadFreshness;
use manager_api::memory::cover;
use replica::{Input, RequestId};
use rt::budget::Reservation;
use rt::net::BoxFuture;
use rt::{Instant, IoThreads, Reply};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use store::{Store, StoreView};

/// Maximum number of events in the response to one history request.
const HISTORY_EVENTS_MAX: usize = 1_000;

/// What a read asks for, with the channel for the response.
pub(super) enum Query {
    Get(Get, Reply<(GetDone, ReadFreshness)>),
    Txn(Txn, Reply<(TxnDone, ReadFreshness)>),
}

impl Query {
    fn fail(self, error: Error) {
        match self {
            Query::Get(_, reply) => respond_error(reply, error),
            Query::Txn(_, reply) => respond_error(reply, error),
        }
    }

    fn is_abandoned(&self) -> bool {
        match self {
            Query::Get(_, reply) => reply.is_closed(),
            Query::Txn(_, reply) => reply.is_closed(),
        }
    }
}

struct Read {
    query: Query,
    options: ReadOptions,
}

pub(super) struct ReadOptions {
    pub(super) consistency: Consistency,
    /// Limit of a bounded read that does not ask the leader. One that does is linearizable, however
    /// long that takes.
    pub(super) max_age: Option<Duration>,
    pub(super) memory: Option<Reservation>,
}

impl ReadOptions {
    /// For a view at this position and of this age.
    pub(super) fn freshness(
        &self,
        revision: Revision,
        applied_index: Index,
        age: Option<Duration>,
    ) -> ReadFreshness {
        let is_linearizable = matches!(self.consistency, Consistency::Linearizable);
        ReadFreshness {
            revision,
            applied_index,
            age_ms: age.filter(|_| !is_linearizable).map(millis),
        }
    }
}

/// A history request.
pub(super) struct HistoryRead {
    pub(super) query: HistoryQuery,
    pub(super) memory: Option<Reservation>,
    pub(super) reply: Reply<WatchBatch>,
}

/// Result of a read.
type ReadResult = Result<(GetDone, ReadFreshness), Error>;

/// Result of a read, with the channel for the response.
type ReadResponse = (Reply<(GetDone, ReadFreshness)>, ReadResult);

/// Results of a batch of reads.
#[derive(Default)]
pub(crate) struct ReadsDone {
    /// Number of reads.
    count: usize,
    /// Duration of the batch.
    took: Duration,
    answers: Vec<ReadResponse>,
}

/// Reads in progress.
pub(crate) struct Reads {
    /// Reads that wait until the applied state is recent enough.
    waiting: BTreeMap<RequestId, Read>,
    /// Reads that can be served now.
    ready: Vec<Read>,
    /// History requests that wait for an I/O thread.
    history: Vec<HistoryRead>,
    pub(super) threads: ReadThreads,
    /// The batch of reads that is running.
    running: Option<BoxFuture<'static, ReadsDone>>,
    /// The same for history requests. Their results can be large, and must not delay reads.
    running_history: Option<BoxFuture<'static, ReadsDone>>,
}

impl Reads {
    /// Opens I/O threads for reads.
    pub(super) fn new(io_threads: &IoThreads) -> Self {
        Reads {
            waiting: BTreeMap::new(),
            ready: Vec::new(),
            history: Vec::new(),
            threads: ReadThreads::open(io_threads),
            running: None,
            running_history: None,
        }
    }

    /// The applied state is recent enough for these reads.
    pub(super) fn set_ready(&mut self, ready: Vec<RequestId>) {
        let ready = ready.into_iter().filter_map(|id| self.waiting.remove(&id));
        self.ready.extend(ready);
    }

    /// Fails a read because no majority confirmed the leader in time.
    pub(super) fn time_out(&mut self, read: RequestId, leader: Option<Leader>) {
        self.fail(read, &unconfirmed(leader));
    }

    pub(super) fn fail(&mut self, read: RequestId, error: &Error) {
        if let Some(read) = self.waiting.remove(&read) {
            read.query.fail(error.clone());
        }
    }

    /// Fails the reads that could be served now.
    pub(super) fn fail_ready(&mut self, error: &Error) {
        for read in std::mem::take(&mut self.ready) {
            read.query.fail(error.clone());
        }
    }

    /// Drops the queued reads whose requester has given up. A batch can block for minutes, and
    /// clients that repeat their reads meanwhile would fill the memory.
    pub(super) fn drop_abandoned(&mut self) {
        self.ready.retain(|read| !read.query.is_abandoned());
        self.history.retain(|query| !query.reply.is_closed());
    }

    /// Waits for a running batch; never returns if there is none.
    pub(crate) async fn ended(&mut self) -> ReadsDone {
        tokio::select! {
            biased; // Requesters of reads still wait for their responses.
            done = batch_ended(&mut self.running) => done,
            done = batch_ended(&mut self.running_history) => done,
        }
    }
}

async fn batch_ended(batch: &mut Option<BoxFuture<'static, ReadsDone>>) -> ReadsDone {
    let Some(running) = batch else {
        return std::future::pending().await;
    };
    let done = running.await;
    *batch = None;
    done
}

impl Control {
    /// Handles a client's read.
    pub(super) fn read(
        &mut self,
        host: &mut Host,
        query: Query,
        consistency: Consistency,
        memory: Option<Reservation>,
        deadline: Instant,
    ) {
        if let Some(error) = self.shared.removed_error() {
            return query.fail(error);
        }
        let request = self.requests.responders.next_id();
        let age = self.group.replica.age(host.now());
        let options = ReadOptions {
            consistency,
            max_age: match consistency {
                Consistency::Bounded { max_age } => {
                    age.filter(|age| *age <= max_age).and(Some(max_age))
                }
                Consistency::Linearizable | Consistency::Local => None,
            },
            memory,
        };
        let previous = self.reads.waiting.insert(request, Read { query, options });
        assert!(previous.is_none(), "read ids are unique");
        let input = Input::Read {
            request,
            consistency,
            deadline,
        };
        self.step(host, input);
    }

    /// Handles a client's request for the history of a range.
    pub(super) fn read_history(
        &mut self,
        host: &Host,
        query: HistoryQuery,
        memory: Option<Reservation>,
        reply: Reply<WatchBatch>,
    ) {
        if let Some(error) = self.stale_history_error(host) {
            respond_error(reply, error);
        } else if query.from > self.revision {
            let nothing = WatchBatch {
                events: Vec::new(),
                previous: Vec::new(),
                through: self.revision,
            };
            drop(reply.send(Ok(nothing)));
        } else {
            self.reads.history.push(HistoryRead {
                query,
                memory,
                reply,
            });
        }
    }

    /// Returns an error if this node cannot know whether there are newer revisions.
    fn stale_history_error(&self, host: &Host) -> Option<Error> {
        if let Some(error) = self.shared.removed_error() {
            return Some(error);
        }
        // A silent peer is given up after this time; the others may then need an election.
        let timeout =
            host.shared.knobs.peer_idle_timeout + host.shared.config.profile.election_max();
        let message = if self.group.replica.applied().1.0 == 0 {
            "this node has no state yet"
        } else if self.raft().role() != Role::Leader
            && host.now().since(self.group.replica.last_leader_contact()) >= timeout
        {
            "this node has had no contact with a leader for several seconds, so it may miss new \
             events"
        } else if self.raft().role() != Role::Leader
            && self.group.applier.pace(host.now()) == ApplyProgress::Stalled
        {
            // A leader hands over first. If it cannot, no other node is better.
            "this node has applied no entries for several seconds, so it may miss new events"
        } else {
            return None;
        };
        let error = Error::new(Code::NoLeader, message);
        Some(error.hint("watch another node, starting after the last `id`"))
    }

    /// Serves the reads and the history requests that are ready, each as one batch on their I/O
    /// thread.
    pub(crate) fn serve_reads(&mut self, host: &Host) {
        if self.reads.running.is_none() {
            self.serve_keys(host);
        }
        if self.reads.running_history.is_none() {
            self.serve_history(host);
        }
    }

    fn serve_history(&mut self, host: &Host) {
        let queries = std::mem::take(&mut self.reads.history);
        let queries = self.start_far_history(host, queries);
        if queries.is_empty() {
            return;
        }
        let (machine, alarm) = (self.group.applier.machine(), self.corruption_reporter(host));
        let job = self.reads.threads.history.run(move || {
            let view = current_view(&machine);
            let queries = queries.into_iter().filter(|query| !query.reply.is_closed());
            queries.for_each(|query| execute_history_query(&view, query, &alarm));
        });
        assert!(
            self.reads.running_history.is_none(),
            "one batch of history requests runs at a time"
        );
        self.reads.running_history = Some(Box::pin(async move {
            job.await.ok(); // A closed I/O thread means that the node is stopping.
            ReadsDone::default()
        }));
    }

    fn serve_keys(&mut self, host: &Host) {
        let mut reads = Vec::new();
        for Read { query, options } in std::mem::take(&mut self.reads.ready) {
            match query {
                Query::Get(get, reply) if get.range_end.is_empty() => {
                    reads.push((get, options, reply))
                }
                Query::Get(get, reply) => {
                    self.start_cursor::<RangeCursor>(host, get, options, reply)
                }
                Query::Txn(txn, reply) => self.start_cursor::<TxnCursor>(host, txn, options, reply),
            }
        }
        if reads.is_empty() {
            return;
        }
        let now = host.now();
        let age = self.group.replica.age(now);
        let machine = self.group.applier.machine();
        let count = reads.len();
        let clock = host.shared.env.clock.clone();
        let alarm = self.corruption_reporter(host);
        let job = self.reads.threads.keys.run(move || {
            let view = current_view(&machine);
            let answer =
                |(get, options, reply)| (reply, read_key(&view, &get, &options, age, &alarm));
            // Requesters may have given up while this job waited for the view or the disk.
            let reads = reads.into_iter().filter(|(.., reply)| !reply.is_closed());
            reads.map(answer).collect()
        });
        // Replacing a running batch would drop its responses.
        assert!(
            self.reads.running.is_none(),
            "one batch of reads runs at a time"
        );
        self.reads.running = Some(Box::pin(async move {
            // A closed I/O thread returns no results: the node is stopping.
            let answers = job.await.unwrap_or_default();
            ReadsDone {
                count,
                took: clock.now().since(now),
                answers,
            }
        }));
    }

    /// Handles the results of a batch of reads.
    pub(crate) fn on_served(host: &Host, served: ReadsDone) {
        assert!(
            served.answers.len() <= served.count,
            "a read has at most one response"
        );
        // Responses are sent here and not on the I/O thread: that wakes the event loop once,
        // instead of each requester from another thread.
        for (reply, answer) in served.answers {
            drop(reply.send(answer));
        }
        if served.count > 0 {
            let metrics = &host.shared.metrics;
            metrics.observe_storage("read", "ok", served.took);
        }
    }
}

/// Reads history and sends the response.
pub(super) fn execute_history_query(
    view: &Result<StoreView, Error>,
    HistoryRead {
        query,
        memory,
        reply,
    }: HistoryRead,
    alarm: &CorruptionReporter,
) {
    let view = match view {
        Ok(view) => view,
        Err(error) => return respond_error(reply, error.clone()),
    };
    let batch = kv::history(view, &query, HISTORY_EVENTS_MAX);
    alarm.check(&batch);
    let covered = batch.map_err(Error::from).and_then(|batch| {
        let bytes = batch.bytes();
        Ok(cover(memory.as_ref(), batch, bytes)?)
    });
    drop(reply.send(covered));
}

/// A view of the current state. There is none while an installed snapshot waits for disk space.
pub(super) fn current_view(machine: &Mutex<ControlState>) -> Result<StoreView, Error> {
    view_of(&lock(machine))
}

pub(super) fn view_of(state: &ControlState) -> Result<StoreView, Error> {
    let found = state.store().map(Store::view);
    found.ok_or_else(|| Error::new(Code::NoLeader, "this node has no state yet"))
}

fn read_key(
    view: &Result<StoreView, Error>,
    get: &Get,
    options: &ReadOptions,
    age: Option<Duration>,
    alarm: &CorruptionReporter,
) -> ReadResult {
    let answer = kv::read(view.as_ref().map_err(Error::clone)?, get, 1);
    alarm.check(&answer);
    let (done, revision, index) = answer?;
    let bytes = done.bytes();
    let done = cover(options.memory.as_ref(), done, bytes)?;
    Ok((done, options.freshness(revision, index, age)))
}

/// No majority confirmed the leader in time.
fn unconfirmed(leader: Option<Leader>) -> Error {
    let code = if leader.is_some() {
        Code::Timeout
    } else {
        Code::NoLeader
    };
    Error::new(
        code,
        "cannot serve a linearizable read: no quorum confirmed a leader in time",
    )
    .leader(leader)
    .hint("use consistency=local to read the state of this node, with its age")
}

#[test]
fn an_unconfirmed_read_says_whether_there_is_a_leader() {
    let leader = Leader {
        id: base::types::NodeId(1),
        name: "n1".to_owned(),
        http: String::new(),
    };
    assert_eq!(unconfirmed(None).code, Code::NoLeader);
    assert_eq!(unconfirmed(Some(leader)).code, Code::Timeout);
}
