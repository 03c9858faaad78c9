//! The command line of benchmarks.

use crate::args::duration;
use clap::{Args, ValueEnum};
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
pub struct Bench {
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
