//! Tests of the command line against the real HTTP server, with a map behind it instead of a
//! cluster.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run in the real world: #[tokio::test] builds a runtime"
)]

use crate::test_terminal::TestTerminal;
use api::test_server::TestServer;
use serde_json::Value;

/// An HTTP server and a terminal that is connected to it.
async fn set_up() -> (TestServer, TestTerminal) {
    let world = TestServer::new().await;
    let mut terminal = TestTerminal::new(|_| (500, String::new())).await;
    terminal.address.clone_from(&world.address);
    (world, terminal)
}

#[tokio::test]
async fn keys_are_written_read_listed_and_deleted() {
    let (_world, terminal) = set_up().await;
    let put = terminal.run("kv put a/b?c hello --if-absent").await;
    assert_eq!(
        (put.code, put.out.as_str()),
        (0, "revision 1, version 1\n"),
        "{put:?}"
    );
    let again = terminal.run("kv put a/b?c hello --if-absent").await;
    assert_eq!(again.code, 4, "{again:?}");
    assert_eq!(terminal.run("kv get a/b?c").await.out, "hello\n");
    assert_eq!(terminal.run("kv get nobody").await.code, 3);
    let long = terminal.run("kv get a/b?c --long").await;
    assert!(long.out.contains("mod_revision     1"), "{}", long.out);
    let bounded = terminal
        .run("kv get a/b?c --consistency bounded --max-age 5s --output json")
        .await;
    assert_eq!(bounded.code, 0, "{bounded:?}");
    let list = terminal.run("kv range a/ --limit 5").await;
    assert!(
        list.out.contains("a/b?c  hello  1        1         -"),
        "{}",
        list.out
    );
    assert_eq!(terminal.run("kv range --count-only").await.out, "1\n");
    assert_eq!(
        terminal.run("kv range --start a --keys-only").await.out,
        "a/b?c\n"
    );
    let gone = terminal.run("kv delete a/ --prefix --prev").await;
    assert!(
        gone.out.starts_with("1 key deleted\nprevious:\nKEY"),
        "{}",
        gone.out
    );
}

#[tokio::test]
async fn transactions_and_leases_work() {
    let (_world, mut terminal) = set_up().await;
    let text = "if lock version = 0\nthen put lock me\nthen get lock\nelse get lock\n";
    terminal.files.insert("t".into(), text.into());
    let first = terminal.run("kv txn t").await;
    assert_eq!(first.code, 0, "{first:?}");
    assert!(
        first.out.contains("1. put: version 1\n2. get:\nKEY"),
        "{}",
        first.out
    );
    assert_eq!(terminal.run("kv txn t").await.code, 4);
    let lease = terminal.run("lease grant 10s").await;
    assert!(lease.out.contains("TTL 10000 ms"), "{lease:?}");
    assert_eq!(terminal.run("kv compact 1").await.code, 0);
}

#[tokio::test]
async fn watch_prints_past_changes() {
    let (_world, terminal) = set_up().await;
    for line in ["kv put w/a 1", "kv put x 2", "kv delete w/a"] {
        assert_eq!(terminal.run(line).await.code, 0);
    }
    let seen = terminal
        .run("kv watch w/ --prefix --from 1 --count 2")
        .await;
    assert_eq!(
        seen.out, "1  put     w/a  1\n3  delete  w/a\n",
        "{}",
        seen.err
    );
}

#[tokio::test]
async fn cluster_is_shown_and_changed() {
    let (_world, terminal) = set_up().await;
    let info = terminal.run("cluster info").await;
    assert!(info.out.contains("leader         n1 (1)"), "{}", info.out);
    let created = "created        2026-11-22T15:04:05Z by n1, n2\n";
    assert!(info.out.contains(created), "{}", info.out);
    let add = terminal
        .run("cluster members add n3 --peer h:1 --http h:2")
        .await;
    assert!(add.out.contains("promote 9"), "{}", add.out);
    assert_eq!(terminal.run("cluster members promote n2").await.code, 0);
    let demoted = terminal.run("node demote n2").await;
    assert!(demoted.out.starts_with("member 2 is now a learner"));
    assert_eq!(
        terminal.run("cluster transfer n2").await.out,
        "member 2 is now the leader\n"
    );
    assert_eq!(terminal.run("cluster transfer 4").await.code, 4);
    let snapshot = terminal.run("cluster snapshot").await;
    assert!(
        snapshot.out.contains("file      4.snap"),
        "{}",
        snapshot.out
    );
    let health = terminal
        .run("cluster health --output json --timeout 2s")
        .await;
    assert_eq!(health.code, 7, "nothing listens at the members' addresses");
    let answer: Value = serde_json::from_str(&health.out).unwrap();
    assert_eq!(answer["members"][1]["status"], "unreachable");
}

#[tokio::test]
async fn health_names_services_with_missing_tasks() {
    let (_world, terminal) = set_up().await;
    let made = terminal
        .run("service create web --replicas 3 -- sleep 5")
        .await;
    assert_eq!(made.code, 0, "{made:?}");
    let page = terminal.run("cluster health --timeout 2s").await;
    for line in [
        "raft      quorum OK (1/1), leader n1\n",
        "workers   0 ready\n",
        "services  1, 1 with missing tasks\n",
        "service web has 0 of 3 tasks\n    seaworthy service explain web\n",
    ] {
        assert!(page.out.contains(line), "{line}: {}", page.out);
    }
}

#[tokio::test]
async fn diagnose_saves_everything_but_values() {
    let (world, terminal) = set_up().await;
    world.env.recent_log.push("INFO key swk-hunter2 refused\n");
    terminal
        .run("service create web --env PASSWORD=hunter2 -- sleep 5")
        .await;
    terminal.run("kv put a hunter2").await;
    let saved = terminal
        .run("cluster diagnose out --timeout 2s --profile 50ms")
        .await;
    assert_eq!(saved.code, 0, "{saved:?}");
    let files = terminal.written.lock().unwrap();
    for name in [
        "cluster.json",
        "n1-health.json",
        "n1-metrics.txt",
        "services.json",
        "events.json",
    ] {
        assert!(files.contains_key(name), "{:?}", files.keys());
    }
    assert!(
        files["services.json"].contains("PASSWORD"),
        "{}",
        files["services.json"]
    );
    assert_eq!(files["n1-log.txt"], "INFO key swk-(hidden) refused\n");
    assert!(files["n1-profile.json"].contains("user_ms"));
    assert!(saved.out.contains("error instead: n2-cluster.json"));
    assert!(files.values().all(|text| !text.contains("hunter2")));
}

#[tokio::test]
async fn bench_runs_against_the_http_server() {
    let (_world, terminal) = set_up().await;
    let typed = terminal
        .run("bench --clients 8 --duration 300ms --warmup 50ms --op mixed --keys 20 --output json")
        .await;
    assert_eq!(typed.code, 0, "{typed:?}");
    let report: Value = serde_json::from_str(&typed.out).unwrap();
    assert_eq!(report["errors"], 0, "{report}");
    assert!(report["operations"].as_u64().unwrap() > 20, "{report}");
}
