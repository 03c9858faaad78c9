//! The command line of benchmarks.

use crate::args::duration;
use clap::{Args, Subcommand, ValueEnum};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Op {
    /// Write keys
    Put,
    /// Read keys
    Get,
    /// Read and write keys; see --read-percent
    Mixed,
}

#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Bench {
    #[command(subcommand)]
    pub verb: Option<BenchVerb>,
    /// Number of clients, each with one connection and one request in flight
    #[arg(long, default_value_t = 64, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub clients: u32,
    /// How long to measure
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub duration: Duration,
    /// How long to run before measuring
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "TIME")]
    pub warmup: Duration,
    /// Operation to measure
    #[arg(long, value_enum, default_value = "put", value_name = "OP")]
    pub op: Op,
    /// Percentage of reads with --op mixed
    #[arg(long, default_value_t = 50, value_name = "PERCENT",
          value_parser = clap::value_parser!(u8).range(0..=100))]
    pub read_percent: u8,
    /// Value size in bytes
    #[arg(long, default_value_t = 256, value_name = "BYTES")]
    pub value_bytes: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 1_000, value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub keys: u64,
    /// Requests per second, sent on schedule even if responses are late (open loop)
    #[arg(long, value_name = "RATE", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub rate: Option<u64>,
    /// Read consistency
    #[arg(long, value_name = "LEVEL", default_value = "linearizable",
          value_parser = ["linearizable", "bounded", "local"])]
    pub consistency: String,
    /// Connect only to the leader, instead of to all endpoints round-robin
    #[arg(long)]
    pub leader_only: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum BenchVerb {
    /// Benchmark heartbeats, scheduling and service requests with mock workers that run no
    /// processes
    #[command(after_help = "\
Examples:
  seaworthy bench fleet
  seaworthy bench fleet --workers 1000 --tasks 1,60,1000,10000 --clients 64 --output json

The cluster must have no services. The benchmark removes its workers and services at the end.")]
    Fleet(BenchFleet),
}

#[derive(Clone, Debug, Args)]
pub struct BenchFleet {
    /// Number of mock workers, each with one heartbeat per second
    #[arg(long, default_value_t = 100, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=8_192))]
    pub workers: u32,
    /// Replica counts of the services to start and remove, one service at a time
    #[arg(long, default_value = "1,60,1000", value_delimiter = ',', value_name = "N,...",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub tasks: Vec<u32>,
    /// Number of services to create, update and remove concurrently; 0 for none
    #[arg(long, default_value_t = 500, value_name = "N",
          value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub services: u32,
    /// Number of replicas of each of these services; 0 to measure only the requests
    #[arg(long, default_value_t = 1, value_name = "N",
          value_parser = clap::value_parser!(u32).range(0..=100))]
    pub replicas: u32,
    /// Number of clients that send these requests, each with one request in flight
    #[arg(long, default_value_t = 8, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=4_096))]
    pub clients: u32,
    /// How long to measure heartbeats while the cluster is idle
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub duration: Duration,
    /// Timeout for all tasks to start or to stop
    #[arg(long, default_value = "120s", value_parser = duration, value_name = "TIME")]
    pub task_timeout: Duration,
}
