//! Helpers: a simulation per test, and steps that many tests share.

use madsim::runtime::Runtime;
use madsim::time::TimeHandle;
use rt::journal::{Event, JournalSink};
use rt::{Env, Stream};
use sim::env::net::{NetTrace, Span};
use sim::{NetConfig, Network, SimWorld};
use std::future::Future;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const S: Duration = Duration::from_secs(1);

/// A journal that drops everything.
pub(crate) struct Silent;

impl JournalSink for Silent {
    fn record(&self, _: &Event) {}
}

/// One millisecond each way, no randomness, 125 MB/s.
pub(crate) fn exact() -> NetConfig {
    NetConfig {
        base: Span::micros(1000, 1000),
        jitter: Duration::ZERO,
        tail_chance: 0.0,
        partial_chance: 0.0,
        ..NetConfig::default()
    }
}

/// Runs `body` in its own simulation on a new thread.
pub(crate) fn simulate<T, F>(
    seed: u64,
    config: NetConfig,
    body: impl FnOnce(SimWorld) -> F + Send + 'static,
) -> T
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    simulate_traced(
        seed,
        config,
        Network::untraced(),
        sim::env::io_thread::no_cost,
        body,
    )
}

/// The same with a network trace and with costs of disk work.
pub(crate) fn simulate_traced<T, F>(
    seed: u64,
    config: NetConfig,
    trace: NetTrace,
    take_debt: sim::env::io_thread::TakeDiskCost,
    body: impl FnOnce(SimWorld) -> F + Send + 'static,
) -> T
where
    T: Send + 'static,
    F: Future<Output = T>,
{
    let run = move || {
        let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.set_time_limit(Duration::from_secs(100_000));
        runtime.block_on(async move {
            let mut bytes = [0; 32];
            bytes[..8].copy_from_slice(&seed.to_le_bytes());
            let world = SimWorld::new(bytes, config, trace, take_debt);
            let result = body(world.clone()).await;
            world.network.shutdown();
            result
        })
    };
    match std::thread::spawn(run).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// The virtual time.
pub(crate) fn now() -> Duration {
    TimeHandle::current().elapsed()
}

/// Sleeps for `span` of virtual time.
pub(crate) async fn pause(span: Duration) {
    madsim::time::sleep(span).await;
}

/// Whether `left` and `right` differ by at most 5 us: polls take virtual time themselves.
pub(crate) fn near(left: Duration, right: Duration) -> bool {
    left.abs_diff(right) <= Duration::from_micros(5)
}

/// An environment of `host`.
pub(crate) fn env(world: &SimWorld, host: &str) -> Env {
    world.env(host, Silent)
}

/// A connection from `a` to port 1 of `b`: both ends.
pub(crate) async fn connected(world: &SimWorld) -> (Stream, Stream) {
    let (a, b) = (env(world, "a"), env(world, "b"));
    let mut listener = b.net.listen("b:1").await.unwrap();
    let caller = a.net.connect("b:1").await.unwrap();
    let (callee, _) = listener.accept().await.unwrap();
    (caller, callee)
}

pub(crate) async fn say(stream: &mut Stream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

/// Reads as many bytes as `text` has, and compares them.
pub(crate) async fn hear(stream: &mut Stream, text: &str) {
    let mut buffer = vec![0; text.len()];
    stream.read_exact(&mut buffer).await.unwrap();
    assert_eq!(String::from_utf8(buffer).unwrap(), text);
}

/// The output of `work` if it ends within `span` of virtual time.
pub(crate) async fn within<T>(span: Duration, work: impl Future<Output = T>) -> Option<T> {
    madsim::time::timeout(span, work).await.ok()
}

/// Runs `body` of the test `name` with one thread, as the runner needs it for forks, and with the
/// allocator as `storm` has it.
pub(crate) fn in_own_process(name: &str, body: fn()) {
    const CHILD: &str = "SIM_CHECK_OWN_PROCESS";
    if std::env::var(CHILD).is_ok() {
        sim_tools::runner::warm_up();
        return body();
    }
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--test-threads=1", name])
        .envs([(CHILD, "1"), ("MIMALLOC_PURGE_DELAY", "-1")])
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&child.stdout);
    assert!(printed.contains("ok. 1 passed"), "{printed}");
}
