//! Targets for libFuzzer, through `cargo fuzz`. `fuzz/run` runs them.
//!
//! A target gets bytes, and panics if a property is violated. The property is never "it succeeds",
//! but "it does not panic, and accepted input is valid". It returns whether the input was accepted.
//! Our formats have checksums, so targets correct them first.
//!
//! `seeds/TARGET` is the corpus from which each run starts, and which a test replays. Add each
//! input there that has found a bug.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "targets use real files and runtimes; they never run in the simulator"
)]

pub mod disk;
pub mod images;
pub mod manager;
pub mod text;
pub mod traffic;
pub mod wire;
pub mod witness;

use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// A name, and its function.
pub type Target = (&'static str, fn(&[u8]) -> bool);

pub const TARGETS: &[Target] = &[
    ("backups", disk::backups),
    ("balancer", wire::balancer),
    ("blocks", wire::blocks),
    ("compose", text::compose),
    ("config", text::config),
    ("dns", wire::dns),
    ("etcd", manager::etcd),
    ("http2", manager::http2),
    ("http_json", text::http_json),
    ("kafka", manager::kafka),
    ("layers", images::layers),
    ("manifests", images::manifests),
    ("peer", wire::peer),
    ("routes", traffic::routes),
    ("segments", disk::segments),
    ("tunnels", traffic::tunnels),
    ("volume_archives", images::volume_archives),
    ("wal_files", disk::wal_files),
    ("witness", witness::witness),
];

/// Some requests get no answer, or wait for an event. libFuzzer does not wait for those.
const WAIT_MAX: Duration = Duration::from_millis(if cfg!(fuzzing) { 10 } else { 1_000 });

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts")
});

/// Splits an input that has several requests or files.
fn parts(input: &[u8]) -> Vec<&[u8]> {
    const SEPARATOR: &[u8] = b"\n--\n";
    let (mut parts, mut rest) = (Vec::new(), input);
    while let Some(at) = rest
        .windows(SEPARATOR.len())
        .position(|window| window == SEPARATOR)
    {
        parts.push(&rest[..at]);
        rest = &rest[at + SEPARATOR.len()..];
    }
    parts.push(rest);
    parts
}

/// An environment whose network is in memory. Its listeners get the ports 1, 2 and so on.
fn env() -> rt::Env {
    let mut env = rt::real::env("n1").expect("the system has random numbers");
    env.net = rt::Net::new(test_net::InMemory::default());
    env
}
