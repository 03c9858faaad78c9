//! Tests that no input of the event loop keeps the others waiting.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use crate::tests::cluster::{WAIT_TIMEOUT, stop, wait_for_status};
use crate::{Setup, prepare, testing};
use base::config::Config;
use base::error::Code;
use base::knobs::{Knobs, Profile};
use base::types::{NodeId, Role};
use rt::clock::{ClockDriver, Sleep};
use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use rt::net::BoxFuture;
use rt::{Clock, Instant, IoThread, IoThreads, real};
use state::MemberChange;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use telemetry::Metrics;
use tokio::sync::{RwLock, mpsc, oneshot};
use transport::Inbound;

/// Controls the I/O thread that applies entries.
#[derive(Default)]
struct Applying {
    /// No job runs while somebody holds this for writing.
    stall: RwLock<()>,
    /// If set, each job calls this and ends before it is awaited, as in the replay of a long log.
    on_job: Mutex<Option<Box<dyn FnMut() + Send>>>,
}

struct Threads(IoThreads, Arc<Applying>);

impl IoThreadsDriver for Threads {
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
        let applying = match name {
            "store" => Arc::clone(&self.1),
            _ => Arc::default(),
        };
        Arc::new(Thread(self.0.open(name), applying))
    }
}

struct Thread(IoThread, Arc<Applying>);

impl IoThreadDriver for Thread {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        if let Some(on_job) = &mut *self.1.on_job.lock().unwrap() {
            on_job();
            job();
            return Box::pin(std::future::ready(true));
        }
        let applying = Arc::clone(&self.1);
        let running = self.0.run(move || {
            drop(applying.stall.blocking_read());
            job();
        });
        Box::pin(async move { running.await.is_ok() })
    }
}

#[tokio::test]
async fn peers_are_answered_while_a_backlog_is_applied() {
    const ENTRIES: u64 = 100;
    let home = tempfile::tempdir().unwrap();
    let (mut env, applying) = (real::env("n1").unwrap(), Arc::<Applying>::default());
    env.io_threads = IoThreads::new(Threads(env.io_threads, Arc::clone(&applying)));
    let (config, clock) = (Config::single_node(home.path()), env.clock.clone());
    let mut node = prepare(Setup {
        peer_listener: env.net.listen(&config.listen.peer).await.unwrap(),
        tasks: env.tasks(),
        env,
        config,
        knobs: Knobs {
            batch_len_max: 1, // Four entries in a job.
            ..Knobs::default()
        },
        metrics: Metrics::new(),
    });
    // The test takes the place of the transport.
    let (peer, inbox) = mpsc::channel(1);
    node.replica.inbox = inbox;
    let (handle, answered) = (node.handle, Arc::new(Mutex::new(Vec::new())));
    let write = || handle.propose(super::cluster::lone_command(), Some(WAIT_TIMEOUT));
    let test = async {
        let mut status = handle.subscribe_status();
        let leads = status.wait_for(|status| status.role == Role::Leader);
        leads.await.unwrap();
        write().await.unwrap();
        let (stall, before) = (applying.stall.write().await, handle.status().last_index.0);
        let writes = futures::future::try_join_all((0..ENTRIES).map(|_| write()));
        let release = async {
            let committed = status.wait_for(|status| status.commit_index.0 >= before + ENTRIES);
            committed.await.unwrap();
            // The message arrives during the first job that ends at once.
            let (reply, mut answer) = oneshot::channel();
            let (mut message, peer) = (Some(Inbound::Probe { reply }), peer.clone());
            let answered = Arc::clone(&answered);
            *applying.on_job.lock().unwrap() = Some(Box::new(move || {
                if let Some(message) = message.take() {
                    assert!(peer.try_send(message).is_ok());
                }
                answered.lock().unwrap().push(answer.try_recv().is_ok());
            }));
            drop(stall);
        };
        futures::future::join(writes, release).await.0.unwrap();
        *applying.on_job.lock().unwrap() = None;
        handle.stop("test").await;
    };
    let both = futures::future::join(node.replica.run(), test);
    clock.timeout(WAIT_TIMEOUT * 2, both).await.unwrap();
    let answered = answered.lock().unwrap();
    assert!(answered.len() > 20, "there was no backlog");
    assert!(answered[..3].contains(&true), "for each job: {answered:?}");
}

/// A clock on which work takes long: each of the next `slow_readings` takes a tick.
#[derive(Clone)]
struct SlowClock {
    real: Clock,
    state: Arc<Mutex<Slowness>>,
}

#[derive(Default)]
struct Slowness {
    slow_readings: u32,
    /// How far the clock is ahead of the real one.
    ahead: Duration,
}

impl SlowClock {
    fn peek(&self) -> Instant {
        self.real.now().plus(self.state.lock().unwrap().ahead)
    }
}

impl ClockDriver for SlowClock {
    fn now(&self) -> Instant {
        let mut state = self.state.lock().unwrap();
        if state.slow_readings > 0 {
            state.slow_readings -= 1;
            state.ahead += Profile::Lan.timing().tick;
        }
        self.real.now().plus(state.ahead)
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let (clock, mut sleep) = (self.clone(), self.real.sleep(deadline.since(self.peek())));
        Box::pin(std::future::poll_fn(move |context| {
            if clock.peek() >= deadline {
                Poll::Ready(())
            } else {
                sleep.as_mut().poll(context)
            }
        }))
    }
}

#[tokio::test]
async fn requests_are_taken_although_each_iteration_is_longer_than_a_tick() {
    let home = tempfile::tempdir().unwrap();
    let mut env = real::env("n1").unwrap();
    let clock = SlowClock {
        real: env.clock,
        state: Arc::default(),
    };
    env.clock = Clock::new(clock.clone());
    let mut config = Config::single_node(home.path());
    config.profile = Profile::Lan;
    let node = testing::start(env, config, Knobs::default()).await.unwrap();
    wait_for_status(&node, |status| status.role == Role::Leader).await;

    clock.state.lock().unwrap().slow_readings = 1_000;
    clock.now(); // A tick is due before the request arrives.
    // The loop refuses this without any I/O.
    let transfer = MemberChange::Transfer { to: NodeId(0) };
    let refused = node.handle.change_members(transfer, Some(WAIT_TIMEOUT));
    assert_eq!(refused.await.unwrap_err().code, Code::Conflict);
    let left = std::mem::take(&mut clock.state.lock().unwrap().slow_readings);
    assert!(left > 0, "the request waited until iterations were short");
    stop(node).await;
}
