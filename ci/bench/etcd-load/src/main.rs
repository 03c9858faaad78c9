//! `etcd-load`: a closed-loop load generator for etcd over its native gRPC API, the counterpart of
//! `seaworthy bench`.
//!
//! It makes the comparison fair: the JSON gateway costs etcd an extra hop and a translation per
//! request, so etcd is measured through the protocol of its own clients. The messages are declared
//! by hand ([`wire`]), so that the build needs no protoc.
//!
//! Reading order: [`wire`], the bytes of a call; [`channel`], one HTTP/2 connection; [`client`],
//! the calls; [`load`], when they are made; [`cost`], resources used by the servers; [`report`],
//! the results, with the names of `seaworthy bench`; [`floor`], a server that does no work.
//!
//! Left out: open loop, TLS, authentication, and reconnecting. It measures a healthy cluster on
//! this machine; a call on a broken connection is counted as an error.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "measures a real program with the real clock; never part of a node or a simulation"
)]

mod channel;
mod client;
mod cost;
mod floor;
mod load;
mod report;
mod wire;

use anyhow::Context;
use clap::{Parser, ValueEnum};
use std::time::Duration;

// It only unifies features, and cargo warns about a dependency that no code names.
#[cfg(test)]
use test_deps as _;

/// Timeout of one call, seconds. It is longer than etcd's own limit of about seven.
pub(crate) const CALL_SECONDS_MAX: u64 = 10;

/// Loads an etcd cluster with writes or linearizable reads and reports throughput and latency
#[derive(Clone, Debug, Parser)]
#[command(
    version,
    after_help = "Example:\n  etcd-load --endpoints 127.0.0.1:12379,127.0.0.1:12380 --clients 64 --op put --json"
)]
pub(crate) struct Options {
    /// Client addresses of the members, host:port
    #[arg(long, value_delimiter = ',', required = true, value_name = "LIST")]
    pub(crate) endpoints: Vec<String>,
    /// Number of clients, each with one call in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) clients: u32,
    /// How long to measure
    #[arg(long, default_value_t = 5.0, value_parser = seconds, value_name = "SECONDS")]
    pub(crate) seconds: f64,
    /// How long to run before measuring
    #[arg(long, default_value_t = 1.0, value_parser = seconds, value_name = "SECONDS")]
    pub(crate) warmup: f64,
    /// Operation to measure
    #[arg(long, value_enum, default_value = "put")]
    pub(crate) op: Op,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 256, value_name = "BYTES")]
    pub(crate) value_bytes: usize,
    /// Number of different keys
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// What the keys begin with, before a slash and their number
    #[arg(long, default_value = "bench")]
    pub(crate) prefix: String,
    /// Puts or gets of consecutive keys in one transaction, which counts as one operation
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=128))]
    pub(crate) batch: u64,
    /// Revision at which ranges are read; 0 for the latest
    #[arg(long, default_value_t = 0)]
    pub(crate) revision: u64,
    /// Number of streams that each watch a prefix which nobody writes
    #[arg(long, default_value_t = 0, value_name = "STREAMS")]
    pub(crate) idle_watches: usize,
    /// Connect only to the leader instead of to all endpoints in turn
    #[arg(long)]
    pub(crate) leader_only: bool,
    /// Number of clients per HTTP/2 connection
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients_per_connection: u32,
    /// Number of threads of this program
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) threads: u16,
    /// Process ids of the servers, to report CPU and bytes written per operation
    #[arg(long, value_delimiter = ',', value_name = "LIST")]
    pub(crate) pids: Vec<u32>,
    /// Generate no load, but listen on the first endpoint and respond to puts and gets at once
    #[arg(long)]
    pub(crate) floor: bool,
    /// Print one line of JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Op {
    /// Write a key.
    Put,
    /// Read a key, linearizably.
    Get,
    /// Write every key once, and measure nothing. The following ones need that.
    Fill,
    /// Count all keys.
    Count,
    /// Read all keys with a limit of 1.
    First,
    /// Read from a random key on, with a limit of 200.
    Page,
}

impl Op {
    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Op::Put => "put",
            Op::Get => "get",
            Op::Fill => "fill",
            Op::Count => "count",
            Op::First => "first",
            Op::Page => "page",
        }
    }
}

/// Parses a number of seconds.
fn seconds(text: &str) -> Result<f64, String> {
    let number: f64 = text
        .parse()
        .map_err(|_| format!("\"{text}\" is not a number"))?;
    let sane = (0.0..=86_400.0).contains(&number);
    sane.then_some(number)
        .ok_or_else(|| "use 0 to 86400 seconds".to_owned())
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if options.floor {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let listener = runtime.block_on(tokio::net::TcpListener::bind(&options.endpoints[0]))?;
        return Ok(runtime.block_on(floor::serve(listener, options.value_bytes))?);
    }
    anyhow::ensure!(options.seconds > 0.0, "--seconds must be above 0");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(usize::from(options.threads))
        .enable_all()
        .build()
        .context("start the async runtime")?;
    let report = runtime.block_on(load::run(&options))?;
    // Do not wait for remaining calls.
    runtime.shutdown_timeout(Duration::from_millis(100));
    if options.json {
        println!("{}", report.json());
    } else {
        println!("{}", report.text());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_of_compare_etcd_is_parsed() {
        let line = "etcd-load --endpoints a:1,b:2 --clients 1000 --seconds 2.5 --op get --value-bytes 256 --json";
        let options = Options::try_parse_from(line.split(' ')).unwrap();
        assert_eq!(options.endpoints, ["a:1", "b:2"]);
        assert_eq!((options.clients, options.seconds), (1000, 2.5));
        assert_eq!((options.op, options.value_bytes), (Op::Get, 256));
        assert!(options.json && !options.leader_only);
    }

    #[test]
    fn invalid_options_are_refused() {
        for wrong in [
            "--clients 0",
            "--seconds -1",
            "--seconds inf",
            "--op scan",
            "--keys 0",
        ] {
            let line = format!("etcd-load --endpoints a:1 {wrong}");
            assert!(Options::try_parse_from(line.split(' ')).is_err(), "{wrong}");
        }
        assert!(Options::try_parse_from(["etcd-load"]).is_err());
    }
}
