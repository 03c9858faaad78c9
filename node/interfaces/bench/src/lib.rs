//! A load generator with a closed loop (each client waits for its response) and an open loop
//! (requests have due times).
//!
//! Reading order: `plan`, what to send and when; `wire`, the bytes of requests and responses;
//! `connection`, the loop of one connection; [`report`], the results; [`cost`], resources used by
//! the cluster.
//!
//! In the open loop, latency is measured from the time at which a request was due, so that a stall
//! of the cluster affects every request that was due during it (no coordinated omission). Requests
//! that were due but never sent are counted with their waiting time. The generator shares its
//! machine with the cluster that it measures, so it is cheap: a request is one buffer that is
//! patched in place and sent with one write, a response is reduced to its status and length.

mod connection;
pub mod cost;
mod plan;
pub mod report;
mod wire;

use base::error;
use client::remote::{Error, Remote, address, leader_of};
use connection::{Client, Shared};
use cost::Costs;
use plan::Plan;
use report::{Report, Tally};
use rt::{Env, TaskGroup};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Put,
    Get,
    Mixed,
}

#[derive(Clone, Debug)]
pub struct Options {
    /// Each has one connection and one request in flight.
    pub clients: u32,
    pub warmup: Duration,
    pub duration: Duration,
    pub op: Op,
    /// The share of reads in [`Op::Mixed`].
    pub read_percent: u8,
    pub value_bytes: usize,
    pub keys: u64,
    /// Requests per second of an open loop.
    pub rate: Option<u64>,
    pub consistency: String,
    pub leader_only: bool,
}

/// Runs the benchmark against the cluster `remote`.
pub async fn run(
    options: &Options,
    remote: &Remote,
    env: &Env,
    tasks: &TaskGroup,
) -> Result<Report, Error> {
    let (targets, nodes) = targets(options, remote).await?;
    if options.op != Op::Put {
        // Reads of missing keys would measure something else.
        let fill = run_clients(options, &targets, env, tasks, Plan::fill(options, remote)).await;
        check_fill(&fill)?;
    }
    let plan = Plan::measure(options, remote);
    let window = plan.window;
    let costs = async {
        env.clock.sleep_until(window.measure_from).await;
        let before = Costs::read(remote, &nodes).await;
        env.clock.sleep_until(window.end).await;
        Costs::read(remote, &nodes).await.since(&before)
    };
    let (tally, costs) = futures::join!(run_clients(options, &targets, env, tasks, plan), costs);
    Ok(Report::new(options, &tally, &costs))
}

/// The addresses that clients use, and the addresses of all nodes.
async fn targets(options: &Options, remote: &Remote) -> Result<(Vec<String>, Vec<String>), Error> {
    let (cluster, members) = remote.members().await?;
    let http = |member: &serde_json::Value| address(member.get("http")?.as_str()?).ok();
    let nodes: Vec<String> = members.iter().filter_map(http).collect();
    if !options.leader_only {
        let nodes = if nodes.is_empty() {
            remote.endpoints.clone()
        } else {
            nodes
        };
        return Ok((remote.endpoints.clone(), nodes));
    }
    let leader = leader_of(&cluster, &members).as_ref().and_then(http);
    let leader = leader.ok_or_else(|| {
        error::Error::new(
            error::Code::NoLeader,
            "the cluster has no leader to connect to",
        )
    })?;
    Ok((vec![leader], nodes))
}

/// Runs all clients until `plan` ends.
async fn run_clients(
    options: &Options,
    targets: &[String],
    env: &Env,
    tasks: &TaskGroup,
    plan: Plan,
) -> Tally {
    let clients = u64::from(options.clients);
    let shared = Arc::new(Shared {
        plan,
        tally: Mutex::new(Tally::new()),
        next_request: AtomicU64::new(0),
    });
    // Nothing is sent on this channel. It closes when the last client has ended.
    let (alive, mut all_ended) = mpsc::channel::<()>(1);
    for number in 0..clients {
        let client = Client::new(number, targets, env, Arc::clone(&shared));
        let alive = alive.clone();
        tasks.spawn(async move {
            client.run().await;
            drop(alive);
        });
    }
    drop(alive);
    while all_ended.recv().await.is_some() {}
    shared.finish(env.clock.now())
}

fn check_fill(fill: &Tally) -> Result<(), Error> {
    if fill.errors == 0 {
        return Ok(());
    }
    let kinds: Vec<&str> = fill.errors_by_kind.keys().map(String::as_str).collect();
    let message = format!("cannot write the keys for the reads: {}", kinds.join(", "));
    Err(Error::local(
        message,
        "check the cluster: seaworthy cluster health",
    ))
}
