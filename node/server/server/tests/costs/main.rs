//! What a request may cost. Every route, call of etcd and request of Kafka gets the largest inputs
//! that can be made of the smallest items, and nobody reads the answers. What the manager
//! allocates must stay below a bound, and it must answer a probe meanwhile.
//!
//! The inputs are generated from the tables of the protocols, so a new operation is tested without
//! an entry here. Each is sent by a stranger to a manager that requires keys, and to a manager that
//! lets everybody do everything.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    clippy::unwrap_used,
    reason = "each test builds its runtime, prints what it measures, and stops at a failed step"
)]

mod etcd;
mod http;
mod kafka;

use base::config::{Config, NewClusterAuth};
use base::knobs::Knobs;
use bytes::Bytes;
use peak_alloc::PeakAlloc;
use rt::{Env, Net, Stream, TaskGroup};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Mutex, MutexGuard, Notify};

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;
/// The tests of a process share its heap.
static ALONE: Mutex<()> = Mutex::const_new(());

const MIB: usize = 1 << 20;
const BUDGET_BYTES: usize = 16 * MIB;
/// The budget, and one request and one answer that exceed their share.
const BOUND_BYTES: usize = 80 * MIB;
/// For all requests of strangers together.
const STRANGER_BOUND_BYTES: usize = 16 * MIB;
/// Inputs are compared at this fraction of their size.
const SAMPLE: usize = 8;
/// An input that takes more than this multiple of its size is sent on [`CONNECTIONS`] at once.
const CHEAP_FACTOR: usize = 4;
/// What any request may take, bytes.
const CHEAP_BYTES: usize = 128 << 10;
/// Some requests get no answer, or wait for an event.
const ANSWER_WAIT: Duration = Duration::from_millis(400);
const CONNECTIONS: usize = 24;
/// The name of a key prefix and of a topic, which each have [`LOADED_MIB`].
const BIG: &str = "big";
const LOADED_MIB: usize = 12;

struct Node {
    env: Env,
    running: server::Running,
    requires_keys: bool,
    /// Number of operations with a case that was not cheap.
    expensive: Cell<usize>,
    _home: tempfile::TempDir,
    _alone: MutexGuard<'static, ()>,
}

/// The bytes of a request, and the way to send them.
trait Input: Clone + Send + 'static {
    fn address(running: &server::Running) -> &str;
    fn len(&self) -> usize;
    /// Tells `begun` when the answer begins, and reads no more of it. Never returns.
    fn send(self, stream: Stream, begun: Arc<Notify>) -> impl Future<Output = ()> + Send;
}

/// A name, and a function that makes an input. Its size is divided by the argument.
type Case<'c, I> = (String, Box<dyn Fn(usize) -> I + 'c>);

fn case<'c, I>(name: impl Into<String>, make: impl Fn(usize) -> I + 'c) -> Case<'c, I> {
    (name.into(), Box::new(make))
}

async fn write_and_wait(mut stream: Stream, bytes: Bytes, begun: Arc<Notify>) {
    // The manager may refuse it before its end.
    drop(stream.write_all(&bytes).await);
    drop(stream.read_u8().await);
    begun.notify_one();
    std::future::pending().await
}

impl Node {
    async fn start(requires_keys: bool) -> Node {
        let (_alone, _home) = (ALONE.lock().await, tempfile::tempdir().unwrap());
        let mut env = rt::real::env("n1").unwrap();
        env.net = Net::new(test_net::InMemory::default());
        let mut config = Config::single_node(_home.path());
        config.listen.kafka = Some(config.listen.http.clone());
        config.listen.etcd = Some(config.listen.http.clone());
        config.limits.memory_bytes = BUDGET_BYTES;
        config.cluster.auth = requires_keys.then_some(NewClusterAuth::Required);
        let running = server::start(env.clone(), config, Knobs::default());
        let running = running.await.unwrap();
        let mut states = running.handle.subscribe_cluster();
        let is_ready = |cluster: &Arc<state::ClusterState>| {
            !cluster.streams.brokers.is_empty()
                && cluster.access.settings.requires_certificates == requires_keys
        };
        states.wait_for(is_ready).await.unwrap();
        let node = Node {
            env,
            running,
            requires_keys,
            expensive: Cell::default(),
            _home,
            _alone,
        };
        if !requires_keys {
            http::load(&node).await;
        }
        node
    }

    async fn connect(&self, address: &str) -> Stream {
        self.env.net.connect(address).await.unwrap()
    }

    /// Waits until the heap has stopped changing.
    async fn settle(&self) {
        let (mut before, mut quiet) = (HEAP.current_usage(), 0);
        while quiet < 3 {
            self.env.clock.sleep(Duration::from_millis(2)).await;
            let now = HEAP.current_usage();
            quiet = if now.abs_diff(before) < 16 << 10 {
                quiet + 1
            } else {
                0
            };
            before = now;
        }
    }

    /// The most memory that `input` takes on this many connections, bytes.
    async fn cost<I: Input>(&self, name: &str, input: &I, connections: usize) -> usize {
        let (tasks, before) = (TaskGroup::default(), HEAP.current_usage());
        let begun = Arc::new(Notify::new());
        HEAP.reset_peak_usage();
        for _ in 0..connections {
            let stream = self.connect(I::address(&self.running)).await;
            tasks.spawn(input.clone().send(stream, Arc::clone(&begun)));
        }
        self.env
            .clock
            .timeout(ANSWER_WAIT, begun.notified())
            .await
            .ok();
        self.settle().await;
        if connections > 1 {
            // Reads of the disk may pause for longer than `settle` waits.
            self.env.clock.sleep(Duration::from_millis(100)).await;
            self.settle().await;
            let (status, _) = http::ask(self, "GET", "/health/live", "").await;
            assert_eq!(status, 200, "during {name}");
        }
        let cost = HEAP.peak_usage().saturating_sub(before);
        tasks.stop().await;
        if cost > CHEAP_BYTES {
            self.settle().await;
        }
        let bound = if self.requires_keys {
            STRANGER_BOUND_BYTES
        } else {
            BOUND_BYTES
        };
        let (cost_mib, bound_mib) = (cost / MIB, bound / MIB);
        assert!(
            cost <= bound,
            "{name} on {connections} connections took {cost_mib} MiB, more than {bound_mib}"
        );
        cost
    }

    /// Sends the most expensive case at its full size on many connections, unless all are cheap.
    async fn check<I: Input>(&self, cases: Vec<Case<'_, I>>) {
        let mut worst = None;
        for (name, make) in &cases {
            let input = make(SAMPLE);
            let cost = self.cost(name, &input, 1).await;
            let is_cheap = cost <= CHEAP_BYTES + CHEAP_FACTOR * input.len();
            if !is_cheap && worst.is_none_or(|(most, _, _)| cost > most) {
                worst = Some((cost, name, make));
            }
        }
        if let Some((_, name, make)) = worst {
            self.check_many(name, &make(1)).await;
            self.expensive.set(self.expensive.get() + 1);
        }
    }

    async fn check_many(&self, name: &str, input: &impl Input) {
        let cost = self.cost(name, input, CONNECTIONS).await;
        println!("{name}: {} KiB", cost >> 10);
    }

    /// So many operations must have been `expensive`: otherwise the inputs are simply malformed.
    async fn stop(self, expensive: usize) {
        let count = self.expensive.get();
        println!("{count} operations were expensive");
        assert!(self.requires_keys || count >= expensive);
        self.running.handle.stop("test").await;
        self.running.ended().await;
    }
}
