//! `fleet-load`: a benchmark of the orchestrator, with mock workers that only pretend to run tasks,
//! and clients that create, update and remove services. `ci/bench/fleet` runs it.
//!
//! Reading order: `run`, the phases and the cleanup; `worker`, one mock worker; `worker_pool`, the
//! state and counts shared by all workers; `clients`, many requests over a few connections;
//! `connection`, one connection; `report`, the results.
//!
//! Mock workers speak the worker protocol over HTTP: registration with a token, a heartbeat every
//! second, long polls for assignments, reports. Each uses two connections, like a real worker. They
//! start no processes: a task is reported as running as soon as it is assigned, and as stopped as
//! soon as the manager requests it. So this measures managers and protocol, not an executor.
//!
//! A task counts as running when a manager has acknowledged its report, which happens after the
//! report was applied.
//!
//! The cluster must have no services: mock workers accept all tasks and would not run them. A
//! benchmark that is killed leaves its workers behind; they are marked down and can be removed with
//! `node rm`. TLS and authentication are not supported.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a program that builds its runtime and prints; never part of a node or a simulation"
)]

mod clients;
mod connection;
mod report;
mod run;
mod worker;
mod worker_pool;

#[cfg(test)]
mod tests;

use clap::Parser;
use client::remote::{Error, Remote, address};
use humantime::parse_duration;
use rt::{Env, TaskGroup};
use serde_json::Value;
use std::time::Duration;

/// Benchmarks heartbeats, scheduling and service requests with mock workers, and prints JSON
#[derive(Clone, Debug, Parser)]
struct Options {
    /// Managers of a cluster that has no services
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL,...")]
    endpoints: Vec<String>,
    /// Request timeout
    #[arg(long, default_value = "20s", value_parser = parse_duration, value_name = "TIME")]
    timeout: Duration,
    /// Number of mock workers, each with one heartbeat per second
    #[arg(long, default_value_t = 100, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=8_192))]
    workers: u32,
    /// Replica counts of the services to start and remove, one service at a time
    #[arg(long, default_value = "1,60,1000", value_delimiter = ',', value_name = "N,...",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    tasks: Vec<u32>,
    /// Number of services to create, update and remove concurrently; 0 for none
    #[arg(long, default_value_t = 500, value_name = "N",
          value_parser = clap::value_parser!(u32).range(0..=100_000))]
    services: u32,
    /// Number of replicas of each of these services; 0 to measure only the requests
    #[arg(long, default_value_t = 1, value_name = "N",
          value_parser = clap::value_parser!(u32).range(0..=100))]
    replicas: u32,
    /// Number of clients that send these requests, each with one request in flight
    #[arg(long, default_value_t = 8, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=4_096))]
    clients: u32,
    /// How long to measure heartbeats while the cluster is idle
    #[arg(long, default_value = "10s", value_parser = parse_duration, value_name = "TIME")]
    duration: Duration,
    /// Timeout for all tasks to start or to stop
    #[arg(long, default_value = "120s", value_parser = parse_duration, value_name = "TIME")]
    task_timeout: Duration,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build()?;
    let env = rt::real::env("fleet-load")?;
    let report = runtime.block_on(measure(&options, &env));
    // Do not wait for open connections.
    runtime.shutdown_background();
    println!("{:#}", report?);
    Ok(())
}

async fn measure(options: &Options, env: &Env) -> Result<Value, Error> {
    let urls = options.endpoints.iter().map(String::as_str);
    let endpoints: Vec<String> = urls.map(address).collect::<Result<_, _>>()?;
    let settings = client::Options {
        timeout: options.timeout,
        silence_max: options.timeout / 3,
        ..client::Options::default()
    };
    let tasks = TaskGroup::default();
    let remote = Remote::new(env, &tasks, endpoints, settings);
    let report = run::run(options, &remote, env, &tasks).await?;
    Ok(report.json())
}
