//! A server over the real state machine in memory, without consensus, and a client for it.

use crate::server::{Options, serve};
use base::config::Limits;
use base::types::{ClusterId, Index, Revision, Term};
use base::view::Memory;
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use manager_api::memory::cover;
use manager_api::publisher::Publisher;
use manager_api::testing::status;
use manager_api::{Handle, LeaseStatus, ReadFreshness, Request, Status};
use prost::Message;
use rt::budget::Budget;
use rt::{Env, TaskGroup};
use state::command::{Limits as StateLimits, Outcome};
use state::{Batch, ClusterState, Entry, Genesis, genesis};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use telemetry::Metrics;
use tokio::sync::{mpsc, watch};

pub(super) struct TestServer {
    pub(super) env: Env,
    pub(super) address: String,
    pub(super) budget: Budget,
    pub(super) metrics: Metrics,
    tasks: TaskGroup,
    publisher: Arc<Publisher>,
    pub(super) status: watch::Sender<Status>,
    pub(super) reads: Arc<Reads>,
}

#[derive(Default)]
pub(super) struct Reads {
    /// Number of answered reads of history.
    pub(super) of_history: AtomicUsize,
    /// The next reads of keys get these errors.
    pub(super) errors: Mutex<Vec<base::error::Error>>,
    /// The next read of history gets this error.
    pub(super) history_error: Mutex<Option<base::error::Error>>,
    /// The next commands get these answers, the last one first, and are not applied.
    pub(super) outcomes: Mutex<Vec<Result<Outcome, base::error::Error>>>,
}

impl TestServer {
    pub(super) async fn new() -> TestServer {
        TestServer::within(Limits::default()).await
    }

    pub(super) async fn within(limits: Limits) -> TestServer {
        let env = manager_api::testing::env();
        let tasks = TaskGroup::default();
        let (requests, queue) = mpsc::channel(64);
        let (status_sender, seen) = watch::channel(status());
        let (publisher, subscriber) = Publisher::new();
        publisher.set_loaded();
        let (clock, timeout) = (env.clock.clone(), Duration::from_secs(5));
        let render = Arc::new(String::new);
        let handle = Handle::new(requests, seen, subscriber, clock, timeout, render);
        tasks.spawn(manager_api::watches::dispatch(handle.clone()));
        let reads = Arc::default();
        tasks.spawn(replica(queue, status_sender.clone(), Arc::clone(&reads)));
        let listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        let budget = Budget::new(&env.clock, limits.memory_bytes_or(1 << 30));
        let metrics = Metrics::new();
        let options = Options {
            address: address.clone(),
            budget: budget.clone(),
            metrics: metrics.clone(),
            limits,
            guard: base::browsers::CrossSiteGuard::default(),
            watch_progress: Duration::from_millis(100),
        };
        serve(&env, &tasks, listener, handle, options);
        TestServer {
            env,
            budget,
            metrics,
            address,
            tasks,
            status: status_sender,
            reads,
            publisher: Arc::new(publisher),
        }
    }

    pub(super) fn change_cluster(&self, change: impl FnOnce(&mut ClusterState)) {
        let mut cluster = ClusterState::clone(&self.publisher.cluster());
        change(&mut cluster);
        let published = self.publisher.publish(Arc::new(cluster));
        self.publisher.notify(published);
    }

    pub(super) async fn client(&self) -> Client {
        let stream = self.env.net.connect(&self.address).await.unwrap();
        let mut builder = h2::client::Builder::new();
        builder.data_frame_budget(4 << 20);
        let (calls, connection) = builder.handshake(stream).await.unwrap();
        self.tasks.spawn(async move { drop(connection.await) });
        Client { calls, token: None }
    }

    pub(super) async fn stop(self) {
        self.tasks.stop().await;
    }
}

/// Applies each command at once.
async fn replica(
    mut queue: mpsc::Receiver<Request>,
    status_sender: watch::Sender<Status>,
    reads: Arc<Reads>,
) {
    let mut memory = Memory::default();
    memory.write(&genesis(&Genesis {
        cluster_id: ClusterId(7),
        members: vec![status().members[0].member.clone()],
        limits: StateLimits {
            sessions_max: 10,
            history_revisions: 1_000,
        },
        position: (Index(0), Term(0)),
    }));
    while let Some(request) = queue.recv().await {
        // A client that has gone does not matter.
        match request {
            Request::Propose { command, reply, .. } => {
                if let Some(outcome) = reads.outcomes.lock().unwrap().pop() {
                    reply.send(outcome).ok();
                    continue;
                }
                let mut batch = Batch::new(&memory).unwrap();
                let entry = Entry {
                    index: Index(batch.applied_index().0 + 1),
                    term: Term(2),
                    payload: command.encode_to_vec().into(),
                };
                let outcome = batch.apply(&entry).unwrap();
                let compacted = batch.meta().compacted;
                let from = kv::record::history_from(compacted, batch.meta().kept_revision);
                let writes = batch.finish();
                memory.write(&writes);
                status_sender.send_modify(|status| {
                    status.revision = Revision(outcome.revision);
                    status.compacted_revision = Revision(compacted);
                    status.history_from = Revision(from);
                });
                reply.send(Ok(outcome)).ok();
            }
            Request::Read {
                query,
                reply,
                memory: room,
                ..
            } => {
                if let Some(error) = reads.errors.lock().unwrap().pop() {
                    reply.send(Err(error)).ok();
                    continue;
                }
                let read = kv::read(&memory, &query, 1_000);
                let answer = read.map(|(done, revision, applied_index)| {
                    let fresh = ReadFreshness {
                        revision,
                        applied_index,
                        age_ms: None,
                    };
                    (done, fresh)
                });
                let answer = answer
                    .map_err(base::error::Error::from)
                    .and_then(|(done, fresh)| {
                        let bytes = done.bytes();
                        Ok((cover(room.as_ref(), done, bytes)?, fresh))
                    });
                reply.send(answer).ok();
            }
            Request::History {
                mut query, reply, ..
            } => {
                if let Some(error) = reads.history_error.lock().unwrap().take() {
                    reply.send(Err(error)).ok();
                    continue;
                }
                reads.of_history.fetch_add(1, Ordering::Relaxed);
                // A replica reports no progress beyond its revision.
                query.from = query
                    .from
                    .min(Revision(status_sender.borrow().revision.0 + 1));
                let found = kv::history(&memory, &query, 1_000);
                reply.send(found.map_err(Into::into)).ok();
            }
            Request::ReadTxn { query, reply, .. } => {
                use kv::Cursor;
                let opened = kv::TxnCursor::open(&memory, &query, 1_000);
                let answer = opened.and_then(|(cursor, revision, applied_index)| {
                    let fresh = ReadFreshness {
                        revision,
                        applied_index,
                        age_ms: None,
                    };
                    Ok((cursor.read_all(&memory)?, fresh))
                });
                reply.send(answer.map_err(Into::into)).ok();
            }
            Request::Leases { id, reply } => {
                let leases = kv::leases(&memory).unwrap().into_iter();
                let leases = leases.filter(|(lease_id, _)| id.is_none_or(|id| id == *lease_id));
                let leases = leases.map(|(id, lease)| LeaseStatus {
                    id,
                    ttl_ms: lease.ttl_ms,
                    remaining_ms: lease.ttl_ms,
                    keys: kv::lease_keys(&memory, id).unwrap(),
                });
                reply.send(Ok(leases.collect())).ok();
            }
            other => panic!("unexpected request {other:?}"),
        }
    }
}

pub(super) struct Client {
    calls: SendRequest<Bytes>,
    pub(super) token: Option<String>,
}

/// The code and text of a gRPC status.
pub(super) type Failure = (u16, String);

impl Client {
    /// Begins a call.
    pub(super) async fn open(&mut self, method: &str) -> Stream {
        let mut request = http::Request::post(format!("http://etcd/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let mut calls = self.calls.clone().ready().await.unwrap();
        let request = request.body(()).unwrap();
        let (answer, requests) = calls.send_request(request, false).unwrap();
        Stream {
            requests,
            answer: Some(answer),
            answers: None,
            received: BytesMut::new(),
        }
    }

    /// Makes a call with one request and one answer.
    pub(super) async fn call<M: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, Failure> {
        let mut stream = self.open(&format!("etcdserverpb.{method}")).await;
        stream.send(request);
        stream.next().await
    }
}

pub(super) struct Stream {
    requests: SendStream<Bytes>,
    answer: Option<ResponseFuture>,
    answers: Option<RecvStream>,
    received: BytesMut,
}

impl Stream {
    pub(super) fn send(&mut self, request: &impl Message) {
        let message = request.encode_to_vec();
        let mut bytes = BytesMut::new();
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(message.len()).unwrap());
        bytes.put_slice(&message);
        self.send_raw(bytes.freeze(), false);
    }

    pub(super) fn send_raw(&mut self, bytes: Bytes, is_last: bool) {
        self.requests.send_data(bytes, is_last).unwrap();
    }

    /// Waits for the head of the answer. Returns the status, if it is in there.
    pub(super) async fn head(&mut self) -> Result<(), Failure> {
        if let Some(answer) = self.answer.take() {
            let answer = answer.await.unwrap();
            if let Some(failure) = failure(answer.headers()) {
                return Err(failure);
            }
            self.answers = Some(answer.into_body());
        }
        Ok(())
    }

    /// The next message, or the status at the end.
    pub(super) async fn next<M: Message + Default>(&mut self) -> Result<M, Failure> {
        self.head().await?;
        let answers = self.answers.as_mut().unwrap();
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk::<5>() {
                let length = u32::from_be_bytes([a, b, c, d]) as usize;
                if self.received.len() >= 5 + length {
                    let message = self.received.split_to(5 + length).freeze();
                    return Ok(M::decode(message.slice(5..)).unwrap());
                }
            }
            match answers.data().await {
                Some(data) => {
                    let data = data.unwrap();
                    let window = answers.flow_control();
                    window.release_capacity(data.len()).unwrap();
                    self.received.extend_from_slice(&data);
                }
                None => {
                    let trailers = answers.trailers().await.unwrap().unwrap();
                    return Err(failure(&trailers).unwrap());
                }
            }
        }
    }
}

fn failure(headers: &http::HeaderMap) -> Option<Failure> {
    let text = |name| Some(headers.get(name)?.to_str().unwrap().to_owned());
    let code = text("grpc-status")?.parse().unwrap();
    Some((code, text("grpc-message").unwrap_or_default()))
}
