//! Tests of the whole transport: two nodes over an in-memory network, in real time with short
//! timeouts.

mod handshake;
mod messages;
mod moves;
mod requests;
mod snapshots;
mod tls;

use super::testnet::TestNet;
use super::*;
use ::identity::Peer;
use ::tls::Tls;
use base::error::Code;
use base::types::ClusterId;
use raft::eraftpb::MessageType;
use rt::journal::JournalSink;
use rt::{Journal, Net};
use std::time::Duration;
use tokio::sync::watch;

const GROUP: GroupId = GroupId(0);
const CLUSTER: ClusterId = ClusterId(0xabc);

/// Longer than any timeout below.
const SOON: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
struct Record(Arc<Mutex<Vec<Event>>>);

impl JournalSink for Record {
    fn record(&self, event: &Event) {
        self.0.lock().unwrap().push(event.clone());
    }
}

struct Node {
    transport: Transport,
    inbound: mpsc::Receiver<Inbound>,
    policy: Arc<PeerPolicy>,
    tasks: TaskGroup,
    record: Record,
    env: Env,
    listens: String,
    /// Has the auth mode.
    requires_certificates: watch::Sender<Option<bool>>,
    tls: Tls,
}

fn knobs() -> Knobs {
    Knobs {
        connect_timeout: Duration::from_millis(200),
        peer_idle_timeout: Duration::from_millis(200),
        reconnect_min: Duration::from_millis(2),
        reconnect_max: Duration::from_millis(10),
        request_timeout: Duration::from_millis(500),
        snapshot_timeout: Duration::from_millis(500),
        snapshot_chunk_bytes: 1 << 10,
        batch_len_max: 8,
        ..Knobs::default()
    }
}

/// For tests in which no connection may time out.
fn patient_knobs() -> Knobs {
    Knobs {
        connect_timeout: SOON,
        peer_idle_timeout: SOON * 2,
        ..knobs()
    }
}

fn address(id: u64) -> String {
    format!("node{id}:1")
}

fn peer(id: u64, incarnation: u64) -> PeerAddress {
    PeerAddress {
        name: format!("n{id}"),
        peer: address(id),
        listed: String::new(),
        incarnation: Incarnation(incarnation),
    }
}

fn identity(id: u64, incarnation: u64) -> Identity {
    Identity {
        cluster_id: CLUSTER,
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
        name: format!("n{id}"),
    }
}

/// Starts node `id` with incarnation 10 + `id`. Its members are 1 and 2.
async fn start(net: &TestNet, id: u64, knobs: Knobs, inbox_len: usize) -> Node {
    start_on(Net::new(net.clone()), &address(id), id, knobs, inbox_len).await
}

/// Like [`start`], on any network.
async fn start_on(net: Net, listen: &str, id: u64, knobs: Knobs, inbox_len: usize) -> Node {
    start_as(net, listen, id, knobs, inbox_len, Addresses::default()).await
}

/// Like [`start_on`], with advertised addresses.
async fn start_as(
    net: Net,
    listen: &str,
    id: u64,
    knobs: Knobs,
    inbox_len: usize,
    advertise: Addresses,
) -> Node {
    let record = Record::default();
    let mut env = rt::real::env("test").unwrap();
    env.net = net;
    env.journal = Journal::new(record.clone());
    let listener = env.net.listen(listen).await.unwrap();
    let listens = listener.local_address();
    let (sender, inbound) = mpsc::channel(inbox_len);
    let policy = Arc::new(PeerPolicy::default());
    policy.set_identity(identity(id, 10 + id));
    policy.set_members(
        [1, 2].map(|id| (NodeId(id), Incarnation(10 + id))).into(),
        NodeId(0),
    );
    let tasks = TaskGroup::default();
    let (requires_certificates, applied) = watch::channel(None);
    let security = Security {
        tls: Tls::new(env.clock.clone(), Arc::new(|_: &Peer| false)),
        requires_certificates: applied,
        issuer: Arc::new(tls::TestIssuer),
    };
    let tls = security.tls.clone();
    let transport = Transport::start(Setup {
        env: env.clone(),
        knobs,
        tasks: tasks.clone(),
        listener,
        policy: Arc::clone(&policy),
        security,
        inbound: sender,
        advertise,
    });
    Node {
        transport,
        inbound,
        policy,
        tasks,
        record,
        env,
        listens,
        requires_certificates,
        tls,
    }
}

impl Node {
    /// The next event for the replica.
    async fn next(&mut self) -> Inbound {
        let next = self.env.clock.timeout(SOON, self.inbound.recv()).await;
        next.expect("an event must arrive").expect("open")
    }

    /// Connects to node `id`, which has incarnation 10 + `id`.
    fn call(&self, id: u64) {
        let book = [(NodeId(id), peer(id, 10 + id))].into();
        self.transport.set_peers(book);
    }

    /// Waits for an event in the journal.
    async fn event(&self, wanted: impl Fn(&Event) -> bool) -> Event {
        let wait = async {
            loop {
                let found = self
                    .record
                    .0
                    .lock()
                    .unwrap()
                    .iter()
                    .find(|e| wanted(e))
                    .cloned();
                if let Some(event) = found {
                    return event;
                }
                self.env.clock.sleep(Duration::from_millis(2)).await;
            }
        };
        self.env
            .clock
            .timeout(SOON, wait)
            .await
            .expect("the event must occur")
    }

    async fn up(&self) {
        self.event(|event| matches!(event, Event::Peer { up: true, .. }))
            .await;
    }

    async fn refusal(&self, part: &str) {
        self.event(|event| match event {
            Event::Refused { detail } | Event::InvalidMessage { detail, .. } => {
                detail.contains(part)
            }
            _ => false,
        })
        .await;
    }

    fn deadline(&self, ms: u64) -> Instant {
        self.env.clock.now().plus(Duration::from_millis(ms))
    }

    fn ask(&self, seq: u64) -> BoxFuture<'static, Result<Bytes, Error>> {
        self.transport.forward(
            NodeId(2),
            CONTROL_GROUP,
            numbered(seq),
            self.deadline(2_000),
        )
    }
}

fn numbered(seq: u64) -> Bytes {
    seq.to_string().into()
}

/// Peers answer a request with its own bytes.
fn outcome(seq: u64) -> Result<Bytes, Error> {
    Ok(numbered(seq))
}

/// A heartbeat from 1 to 2, identified by its term.
fn heartbeat(term: u64) -> Message {
    Message {
        msg_type: MessageType::MsgHeartbeat.into(),
        from: 1,
        to: 2,
        term,
        ..Message::default()
    }
}

async fn pair() -> (TestNet, Node, Node) {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let two = start(&net, 2, knobs(), 64).await;
    one.call(2);
    one.up().await;
    (net, one, two)
}

/// Terms of the next `count` Raft messages; other events are skipped.
async fn terms(node: &mut Node, count: usize) -> Vec<u64> {
    numbers(node, count, |message| message.term).await
}

/// A number from each of the next `count` Raft messages; other events are skipped.
async fn numbers(node: &mut Node, count: usize, number: fn(&Message) -> u64) -> Vec<u64> {
    let mut found = Vec::new();
    while found.len() < count {
        if let Inbound::Raft {
            from,
            group,
            messages,
            ..
        } = node.next().await
        {
            assert_eq!((from, group), (NodeId(1), GROUP));
            found.extend(messages.iter().map(number));
        }
    }
    found
}
