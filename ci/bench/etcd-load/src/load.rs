//! The load: a closed loop, in which each client waits for its response before its next call.
//!
//! Clients share HTTP/2 connections, fifty per connection by default. etcd's own clients put all
//! calls on one connection, whose bytes are sent and received in batches; that costs etcd less CPU
//! than a socket per client. Measured on two cores with 1,000 concurrent puts: 12,600 per second
//! over 1,000 connections, 18,900 over 100, 20,100 over 20, 18,700 over 3.
//!
//! Connections go to the endpoints in turn, or all to the leader (`--leader-only`). The leader
//! alone saves etcd the forwarding, but loses the followers' help with decoding. Measured: with 64
//! clients the leader alone is 10 to 20 % faster; with 1,000 clients all members are as fast or
//! faster (reads: up to twice). The comparison tries both and uses the better result.
//!
//! Before gets every key is written once, so that each read finds a value. A read without one is
//! an error.

use crate::channel::{Channel, Error, OpenCall};
use crate::client::{Client, Data, Random};
use crate::cost::Cost;
use crate::report::{Report, Tally};
use crate::wire::{StatusRequest, StatusResponse};
use crate::{Op, Options};
use anyhow::Context;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Number of clients that write all keys. More do not help.
const FILL_CLIENTS: u64 = 4;
/// Bounds of their transactions, within the defaults of etcd.
const FILL_KEYS_MAX: usize = 100;
const FILL_BYTES_MAX: usize = 1 << 20;

/// Pause of a client after an error, so that a broken connection causes no busy loop.
const AFTER_ERROR: Duration = Duration::from_millis(20);

/// The measured time span.
#[derive(Clone, Copy, Debug)]
struct Window {
    /// Calls are counted from this time on.
    measure_from: Instant,
    /// No call starts after this time.
    end: Instant,
}

/// State shared by all clients.
struct Shared {
    options: Options,
    window: Window,
    tally: Mutex<Tally>,
}

/// Runs the benchmark.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Report> {
    let clients = connect(options).await?;
    if matches!(options.op, Op::Get | Op::Fill) {
        fill(&clients, options).await?;
    }
    if options.op == Op::Fill {
        return Ok(Report::new(options, &Tally::new(), None));
    }
    let _watches = watch(options).await.context("open an idle watch")?;
    let start = Instant::now();
    let measure_from = start + Duration::from_secs_f64(options.warmup);
    let window = Window {
        measure_from,
        end: measure_from + Duration::from_secs_f64(options.seconds),
    };
    let shared = Arc::new(Shared {
        options: options.clone(),
        window,
        tally: Mutex::new(Tally::new()),
    });
    let running: Vec<_> = (0..options.clients)
        .map(|number| {
            let client = clients[number as usize % clients.len()].clone();
            tokio::spawn(drive(client, u64::from(number), shared.clone()))
        })
        .collect();
    let cost = spent(&options.pids, window).await;
    for client in running {
        client.await.context("a client panicked")?;
    }
    let tally = shared
        .tally
        .lock()
        .expect("no client panics while it counts");
    Ok(Report::new(options, &tally, cost))
}

/// Number of connections: enough for the clients, and at least one to each member.
pub(crate) fn connections(options: &Options) -> u32 {
    let members = if options.leader_only {
        1
    } else {
        options.endpoints.len()
    };
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    let needed = options.clients.div_ceil(options.clients_per_connection);
    needed.max(members).min(options.clients)
}

/// One client per connection, to be cloned.
async fn connect(options: &Options) -> anyhow::Result<Vec<Client>> {
    let targets = if options.leader_only {
        vec![leader(&options.endpoints).await?]
    } else {
        options.endpoints.clone()
    };
    let data = Data::new(options);
    let mut clients = Vec::new();
    for target in targets.iter().cycle().take(connections(options) as usize) {
        clients.push(Client::connect(target, data.clone()).await?);
    }
    Ok(clients)
}

/// Opens the idle watches, on connections of their own to all members.
async fn watch(options: &Options) -> anyhow::Result<Vec<OpenCall>> {
    let watchers = Options {
        clients: options.idle_watches.try_into()?,
        leader_only: false,
        ..options.clone()
    };
    let (clients, mut calls) = (connect(&watchers).await?, Vec::new());
    for (number, client) in (0..options.idle_watches).zip(clients.iter().cycle()) {
        calls.push(client.watch(number).await?);
    }
    Ok(calls)
}

/// The endpoint of the leader.
async fn leader(endpoints: &[String]) -> anyhow::Result<String> {
    for endpoint in endpoints {
        let Ok(mut channel) = Channel::connect(endpoint).await else {
            continue; // A member that is down does not lead.
        };
        let method = channel.method("/etcdserverpb.Maintenance/Status")?;
        let status: Result<StatusResponse, Error> = channel.call(&method, &StatusRequest {}).await;
        if status.is_ok_and(|status| status.is_leader()) {
            return Ok(endpoint.clone());
        }
    }
    anyhow::bail!("none of {endpoints:?} is the leader")
}

/// Writes every key once.
async fn fill(clients: &[Client], options: &Options) -> anyhow::Result<()> {
    let keys = options.keys;
    let batch = (FILL_BYTES_MAX / options.value_bytes.max(1)).clamp(1, FILL_KEYS_MAX) as u64;
    let running: Vec<_> = (0..FILL_CLIENTS)
        .map(|first| {
            let mut client = clients[first as usize % clients.len()].clone();
            tokio::spawn(async move {
                for start in (first * batch..keys).step_by((FILL_CLIENTS * batch) as usize) {
                    client
                        .batch(Op::Put, start..keys.min(start + batch))
                        .await?;
                }
                Ok::<(), Error>(())
            })
        })
        .collect();
    for writer in running {
        writer.await?.context("write the keys for the reads")?;
    }
    Ok(())
}

/// Resources used by `pids` within `window`.
async fn spent(pids: &[u32], window: Window) -> Option<Cost> {
    tokio::time::sleep_until(window.measure_from.into()).await;
    let before = Cost::read(pids)?;
    tokio::time::sleep_until(window.end.into()).await;
    Some(Cost::read(pids)?.since(before))
}

/// The loop of one client.
async fn drive(mut client: Client, number: u64, shared: Arc<Shared>) {
    let (keys, window) = (shared.options.keys, shared.window);
    let mut random = Random::of(number);
    loop {
        let start = Instant::now();
        if start >= window.end {
            return;
        }
        let result = client.call(random.next() % keys).await;
        let end = Instant::now();
        let failed = result.is_err();
        // Also if it began in the warmup: otherwise a slower server would lose more of its window.
        if end >= window.measure_from {
            let mut tally = shared
                .tally
                .lock()
                .expect("no client panics while it counts");
            match result {
                Ok(()) => tally.done(end - start, end <= window.end),
                Err(error) => tally.failed(error.to_string()),
            }
        }
        if failed {
            tokio::time::sleep(AFTER_ERROR).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::fake;
    use crate::wire::{Header, KeyValue, PutResponse, RangeResponse, frame};
    use clap::Parser;

    fn options(line: &str) -> Options {
        let words = "etcd-load --warmup 0.05 --seconds 0.5 --value-bytes 4 ".to_owned() + line;
        Options::try_parse_from(words.split_whitespace()).unwrap()
    }

    fn header(member_id: u64) -> Option<Header> {
        Some(Header {
            member_id,
            revision: 5,
        })
    }

    #[test]
    fn connections_follow_clients_and_members() {
        let of = |clients: u32, flag: &str| {
            connections(&options(&format!(
                "--endpoints a:1,b:2,c:3 --clients {clients} {flag}"
            )))
        };
        assert_eq!([of(1, ""), of(64, ""), of(1000, "")], [1, 3, 20]);
        assert_eq!([of(1, "--leader-only"), of(64, "--leader-only")], [1, 2]);
        assert_eq!(of(10, "--clients-per-connection 1"), 10);
    }

    #[tokio::test]
    async fn puts_are_counted() {
        let body = frame(&PutResponse { header: header(1) });
        let endpoint = fake::serve(body, "0").await;
        let options = options(&format!("--endpoints {endpoint} --clients 60"));
        let mut json = run(&options).await.unwrap().json();
        // On a busy machine, a run may be too short for a second put of each client.
        for _ in 0..20 {
            if json["errors"] == 0 && json["operations"].as_u64().unwrap() <= 60 {
                json = run(&options).await.unwrap().json();
            }
        }
        assert!(json["operations"].as_u64().unwrap() > 60, "{json}");
        assert_eq!(json["errors"], 0);
        assert!(json["p50_ms"].as_f64().unwrap() > 0.0);
    }

    #[tokio::test]
    async fn grpc_errors_do_not_count_as_throughput() {
        let body = frame(&PutResponse { header: header(1) });
        let endpoint = fake::serve(body, "14").await;
        let json = run(&options(&format!("--endpoints {endpoint} --clients 2")))
            .await
            .unwrap()
            .json();
        assert_eq!(json["operations"], 0);
        assert_eq!(json["errors"], json["errors_by_kind"]["grpc status 14"]);
        assert!(json["errors"].as_u64().unwrap() > 0);
    }

    #[tokio::test]
    async fn read_without_a_value_is_an_error() {
        let data = Data::new(&options("--endpoints a:1 --op get"));
        let record = KeyValue {
            value: "4321".into(),
        };
        for (kvs, expected) in [(vec![], Err(Error::Malformed)), (vec![record], Ok(()))] {
            let endpoint = fake::serve(frame(&RangeResponse { kvs, count: 1 }), "0").await;
            let mut client = Client::connect(&endpoint, data.clone()).await.unwrap();
            assert_eq!(client.call(1).await, expected);
        }
    }

    #[tokio::test]
    async fn leader_is_found_by_its_status() {
        let status = |member_id, leader| {
            frame(&StatusResponse {
                header: header(member_id),
                leader,
            })
        };
        let follower = fake::serve(status(1, 2), "0").await;
        let leading = fake::serve(status(2, 2), "0").await;
        let endpoints = [follower.clone(), leading.clone()];
        assert_eq!(leader(&endpoints).await.unwrap(), leading);
        assert!(leader(&[follower]).await.is_err());
    }
}
