//! Test of the fleet benchmark against a real node.

use crate::{Options, measure};
use api_types::Call;
use api_types::operations::CreateService;
use base::config::Config;
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::Role;
use clap::Parser;
use client::remote::Remote;
use manager_api::Handle;
use rt::{TaskGroup, real};
use serde_json::{Value, json};
use service::Spec;
use std::time::Duration;

/// Number of services, workers and tokens in the cluster.
async fn left(handle: &Handle) -> (usize, usize, usize) {
    let read = handle.read_cluster(Consistency::Linearizable, None).await;
    let (cluster, _) = read.unwrap();
    let (snapshot, tokens) = (&cluster.fleet.view, &cluster.access.tokens);
    (
        snapshot.services.len(),
        snapshot.workers.len(),
        tokens.len(),
    )
}

fn lines(report: &Value) -> Vec<Value> {
    assert_eq!(report["worker_errors"], json!({}), "{report}");
    report["lines"].as_array().unwrap().clone()
}

#[tokio::test]
async fn all_phases_are_measured_and_cleaned_up() {
    let (home, env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
    let running = server::start(
        env.clone(),
        Config::single_node(home.path()),
        Knobs::default(),
    );
    let running = running.await.unwrap();
    let handle = running.handle.clone();
    let mut status = handle.subscribe_status();
    let leads = status.wait_for(|status| status.role == Role::Leader);
    let limit = Duration::from_secs(20);
    env.clock.timeout(limit, leads).await.unwrap().unwrap();
    let run = async |flags: &str| {
        let line = format!("fleet-load --endpoints {} {flags}", running.http_address);
        measure(&Options::parse_from(line.split(' ')), &env).await
    };

    let flags = "--workers 5 --tasks 1,12 --services 6 --clients 3 --duration 1s";
    let all = lines(&run(flags).await.unwrap());
    let counts: Vec<_> = all
        .iter()
        .map(|line| line["count"].as_u64().unwrap())
        .collect();
    assert_eq!(counts[0], 5, "{all:?}");
    assert!(
        (4..=6).contains(&counts[1]),
        "heartbeats of one second: {all:?}"
    );
    assert_eq!(counts[2..6], [20, 20, 12, 12], "{all:?}");
    assert_eq!(counts[6..12], [6; 6], "{all:?}");
    assert!(all.iter().all(|line| line["errors"] == 0), "{all:?}");
    assert!(all[4]["p50_ms"].as_f64().unwrap() > 0.0);
    assert_eq!(left(&handle).await, (0, 0, 0));

    let flags = "--workers 1 --tasks 1 --services 6 --replicas 0 --duration 1s";
    let requests = lines(&run(flags).await.unwrap());
    let whats: Vec<_> = requests[4..7].iter().map(|line| &line["what"]).collect();
    assert_eq!(
        whats,
        ["services created", "services updated", "services removed"]
    );
    assert!(
        requests[4..7].iter().all(|line| line["count"] == 6),
        "{requests:?}"
    );
    assert_eq!(left(&handle).await, (0, 0, 0));

    let (tasks, endpoints) = (TaskGroup::default(), vec![running.http_address.clone()]);
    let remote = Remote::new(&env, &tasks, endpoints, client::Options::default());
    let create = Call::<CreateService>::new().body(&Spec::new("web", &["web"]));
    remote.send(create).await.unwrap();
    let refused = run("--workers 1").await.unwrap_err();
    assert!(refused.to_string().contains("web"), "{refused}");
    handle.stop("test").await;
    assert!(!running.ended().await.poisoned);
}
