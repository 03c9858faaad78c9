//! The JSON gateway, and through it locks, elections and the progress of watches.

use super::server::TestServer;
use access::AuthMode;
use rt::Stream;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

pub(super) struct Response(pub(super) BufReader<Stream>, rt::Clock);

impl Response {
    pub(super) async fn next(&mut self) -> Value {
        loop {
            let mut line = String::new();
            let reading = self
                .1
                .timeout(Duration::from_secs(60), self.0.read_line(&mut line));
            assert!(reading.await.unwrap().unwrap() > 0, "no more answers");
            if line.starts_with('{') {
                return serde_json::from_str(&line).unwrap();
            }
        }
    }
}

async fn send(server: &TestServer, head: &str, body: &str) -> Response {
    let mut stream = server.env.net.connect(&server.address).await.unwrap();
    let length = body.len();
    let request = format!("{head}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    Response(BufReader::new(stream), server.env.clock.clone())
}

pub(super) async fn open(server: &TestServer, path: &str, body: impl ToString) -> Response {
    send(
        server,
        &format!("POST /v3/{path} HTTP/1.1\r\nhost: localhost"),
        &body.to_string(),
    )
    .await
}

async fn post(server: &TestServer, path: &str, body: impl ToString) -> Value {
    open(server, path, body).await.next().await
}

async fn wait_for_keys(server: &TestServer, count: &str) {
    let all = json!({ "key": "AA==", "range_end": "AA==" });
    for _ in 0..3_000 {
        if post(server, "kv/range", &all).await["count"] == count {
            return;
        }
        server.env.clock.sleep(Duration::from_millis(10)).await;
    }
    panic!("there are not {count} keys");
}

#[tokio::test]
async fn messages_follow_the_json_rules_of_protobuf() {
    let server = TestServer::new().await;
    let txn = json!({
        "compare": [{ "key": "YQ==", "target": "CREATE", "result": 2, "createRevision": "1" }],
        "success": [
            { "requestPut": { "key": "YQ", "value": "_w==\n", "lease": null } },
            { "request_range": { "key": "YQ==", "limit": 1, "unknown": [] } },
        ],
    });
    let done = post(&server, "kv/txn", txn).await;
    let kv = json!({
        "key": "YQ==", "value": "/w==", "create_revision": "1", "mod_revision": "1", "version": "1",
    });
    let range = json!({ "header": { "revision": "1" }, "kvs": [kv], "count": "1" });
    assert_eq!(done["responses"][1], json!({ "response_range": range }));
    let deep = r#"{"success":[{"request_txn":"#.repeat(500) + "{}" + &"}]}".repeat(500);
    for (body, reason) in [
        (
            r#"{"compare":[{"key":"!"}]}"#,
            "compare: key: expected a string in base64",
        ),
        (
            r#"{"compare":[{"target":"AGE"}]}"#,
            "target: expected a known name",
        ),
        ("[]", "expected an object"),
        ("{", "invalid JSON"),
        (&format!("[{}0]", "0,".repeat(30_000)), "too large"),
        (&deep, "recursion limit"),
    ] {
        let error = post(&server, "kv/txn", body).await;
        assert_eq!(error["code"], 3);
        assert!(error["error"].as_str().unwrap().contains(reason), "{error}");
    }
    server.stop().await;
}

#[tokio::test]
async fn an_empty_store_is_read_at_revision_one() {
    let server = TestServer::new().await;
    for (path, revision) in [("kv/range", "1"), ("kv/range", "1"), ("kv/put", "2")] {
        let done = post(&server, path, json!({ "key": "YQ==" })).await;
        assert_eq!(done["header"]["revision"], revision);
    }
    server.stop().await;
}

#[tokio::test]
async fn other_sites_and_callers_without_a_key_are_refused() {
    let server = TestServer::new().await;
    for (head, code) in [
        ("POST /v3/kv/put HTTP/1.1\r\nhost: rebound.example", 7),
        (
            "POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\norigin: null",
            7,
        ),
        (
            "POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\nsec-fetch-site: same-site",
            7,
        ),
        ("GET /v3/kv/put HTTP/1.1\r\nhost: localhost", 5),
    ] {
        let error = send(&server, head, r#"{"key":"YQ=="}"#).await.next().await;
        assert_eq!(error["code"], code, "{head}");
    }
    server.change_cluster(|cluster| {
        let access = std::sync::Arc::make_mut(&mut cluster.access.settings);
        (access.mode, access.is_set) = (AuthMode::Required, true);
    });
    for path in [
        "kv/range",
        "watch",
        "election/observe",
        "maintenance/snapshot",
    ] {
        let error = post(&server, path, "{}").await;
        assert_eq!(error["error"], "etcdserver: user name is empty", "{path}");
    }
    server.stop().await;
}

#[tokio::test]
async fn a_watch_of_a_future_revision_gets_no_earlier_progress_or_events() {
    let server = TestServer::new().await;
    let create = json!({ "key": "YQ==", "start_revision": 3, "progress_notify": true });
    let requests = format!(r#"{{"create_request":{create}}} {{"progress_request":{{}}}}"#);
    let mut watch = open(&server, "watch", requests).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    post(&server, "kv/put", json!({ "key": "YQ==" })).await;
    // Several intervals of progress reports.
    server.env.clock.sleep(Duration::from_millis(350)).await;
    post(&server, "kv/put", json!({ "key": "YQ==" })).await;
    let progress = watch.next().await;
    assert_eq!(progress["result"]["header"]["revision"], "2");
    assert!(progress["result"]["events"].is_null());
    server.stop().await;
}

#[tokio::test]
async fn a_watch_of_a_quiet_key_reports_its_progress_while_other_keys_change() {
    let server = TestServer::new().await;
    post(&server, "kv/put", json!({ "key": "Yg==" })).await;
    // As in a busy cluster, there is a newer revision after each read of history.
    (server.status).send_modify(|status| status.revision = base::types::Revision(1_000));
    let create = json!({ "key": "YQ==", "start_revision": 1, "progress_notify": true });
    let mut watch = open(&server, "watch", json!({ "create_request": create })).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    let progress = watch.next().await;
    assert_eq!(progress["result"]["header"]["revision"], "1");
    assert!(progress["result"]["events"].is_null());
    server.stop().await;
}

#[tokio::test]
async fn a_lock_goes_to_the_oldest_contender_that_still_waits_and_has_its_lease() {
    let server = TestServer::new().await;
    let mut contenders = Vec::new();
    for lease in ["1", "2", "3", "4"] {
        post(&server, "lease/grant", json!({ "ID": lease, "TTL": 600 })).await;
        contenders.push(
            open(
                &server,
                "lock/lock",
                json!({ "name": "bA==", "lease": lease }),
            )
            .await,
        );
        wait_for_keys(&server, lease).await;
    }
    let held = contenders[0].next().await;
    drop(contenders.remove(1));
    post(&server, "lease/revoke", json!({ "ID": 3 })).await;
    wait_for_keys(&server, "2").await;
    let unlocked = post(&server, "lock/unlock", held).await;
    assert_eq!(
        contenders[1].next().await["error"],
        "mutex: session is expired"
    );
    assert_eq!(contenders[2].next().await["header"], unlocked["header"]);
    server.stop().await;
}

#[tokio::test]
async fn observers_see_each_leader_and_only_the_leader_proclaims() {
    let server = TestServer::new().await;
    let about = |value: &str| json!({ "name": "ZQ==", "value": value });
    assert_eq!(
        post(&server, "election/leader", about("")).await["error"],
        "election: no leader"
    );
    let first = post(&server, "election/campaign", about("MQ==")).await;
    let mut observer = open(&server, "election/observe", about("")).await;
    assert_eq!(observer.next().await["result"]["kv"]["value"], "MQ==");
    let mut second = open(&server, "election/campaign", about("Mw==")).await;
    let proclaim = json!({ "leader": first["leader"], "value": "Mg==" });
    post(&server, "election/proclaim", &proclaim).await;
    post(&server, "election/resign", first).await;
    assert_eq!(second.next().await["leader"]["name"], "ZQ==");
    for value in ["Mg==", "Mw=="] {
        assert_eq!(observer.next().await["result"]["kv"]["value"], value);
    }
    assert_eq!(
        post(&server, "election/proclaim", proclaim).await["error"],
        "election: not leader"
    );
    server.stop().await;
}

/// A key was put at revision 1 and deleted at 2, and history was compacted there.
async fn compacted_at_a_deletion() -> TestServer {
    let server = TestServer::new().await;
    for path in ["kv/put", "kv/deleterange", "kv/compaction"] {
        post(&server, path, json!({ "key": "YQ==", "revision": 2 })).await;
    }
    server
}

#[tokio::test]
async fn a_transaction_that_reads_a_compacted_revision_writes_nothing() {
    let server = compacted_at_a_deletion().await;
    let (put, old) = (
        json!({ "key": "Yg==" }),
        json!({ "key": "YQ==", "revision": 1 }),
    );
    let txn = json!({ "success": [{ "request_put": put }, { "request_range": old }] });
    assert_eq!(post(&server, "kv/txn", txn).await["code"], 11);
    assert_eq!(
        post(&server, "kv/range", put).await["header"]["revision"],
        "2"
    );
    server.stop().await;
}

#[tokio::test]
async fn a_watch_from_the_compacted_revision_gets_its_deletion() {
    let server = compacted_at_a_deletion().await;
    let create = json!({ "create_request": { "key": "YQ==", "start_revision": 2 } });
    let mut watch = open(&server, "watch", create).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    assert_eq!(watch.next().await["result"]["events"][0]["type"], "DELETE");
    server.stop().await;
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_ends_without_one() {
    let server = TestServer::new().await;
    let head = "POST /v3/watch HTTP/1.1\r\ngrpc-metadata-hasleader: true";
    let mut watch = send(&server, head, r#"{"create_request":{}}"#).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    server.status.send_modify(|status| status.leader.0 = 0);
    assert_eq!(
        watch.next().await["error"]["message"],
        "etcdserver: no leader"
    );
    server.stop().await;
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_ends_on_a_node_that_may_miss_events() {
    let server = TestServer::new().await;
    let head = "POST /v3/watch HTTP/1.1\r\ngrpc-metadata-hasleader: true";
    let mut watch = send(&server, head, r#"{"create_request":{}}"#).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    let stale = base::error::Error::new(base::error::Code::NoLeader, "the store hangs");
    *server.reads.history_error.lock().unwrap() = Some(stale);
    let ended = watch.next().await;
    assert_eq!(ended["error"]["message"], "etcdserver: no leader");
    server.stop().await;
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_outlasts_a_busy_node() {
    let server = TestServer::new().await;
    let head = "POST /v3/watch HTTP/1.1\r\ngrpc-metadata-hasleader: true";
    let mut watch = send(&server, head, r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    let busy = base::error::Error::new(base::error::Code::Timeout, "the node is busy");
    *server.reads.history_error.lock().unwrap() = Some(busy);
    while server.reads.history_error.lock().unwrap().is_some() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    post(&server, "kv/put", json!({ "key": "YQ==" })).await;
    let answer = watch.next().await;
    assert_eq!(answer["result"]["events"][0]["kv"]["key"], "YQ==");
    server.stop().await;
}

#[tokio::test]
async fn a_cancelled_call_leaves_the_key_of_another_call_with_its_lease() {
    for cancelled in [0, 1] {
        let server = TestServer::new().await;
        let held = post(&server, "lock/lock", json!({ "name": "bA==" })).await;
        post(&server, "lease/grant", json!({ "ID": 77, "TTL": 600 })).await;
        let (mut calls, mut status) = (Vec::new(), server.status.subscribe());
        for revision in [2, 3] {
            calls.push(open(&server, "lock/lock", json!({ "name": "bA==", "lease": 77 })).await);
            status
                .wait_for(|status| status.revision.0 == revision)
                .await
                .unwrap();
        }
        drop(calls.remove(cancelled));
        // Time for a wrong deletion.
        server.env.clock.sleep(Duration::from_millis(200)).await;
        post(&server, "lock/unlock", held).await;
        assert!(calls[0].next().await["key"].is_string());
        server.stop().await;
    }
}

#[tokio::test]
async fn a_login_is_short() {
    let server = TestServer::new().await;
    let error = post(
        &server,
        "auth/authenticate",
        json!({ "name": "x".repeat(17_000) }),
    )
    .await;
    assert_eq!(error["error"], "etcdserver: request is too large");
    server.stop().await;
}

#[tokio::test]
async fn clients_can_ask_for_the_version() {
    let server = TestServer::new().await;
    let mut response = send(&server, "GET /version HTTP/1.1\r\nhost: localhost", "").await;
    let versions = json!({ "etcdserver": crate::cluster::VERSION, "etcdcluster": "3.5.0" });
    assert_eq!(response.next().await, versions);
    server.stop().await;
}

#[tokio::test]
async fn a_removed_manager_refuses_calls_that_need_no_leader() {
    let server = TestServer::new().await;
    (server.status).send_modify(|status| status.condition = manager_api::Condition::Removed);
    for path in ["cluster/member/list", "maintenance/status", "auth/status"] {
        assert_eq!(
            post(&server, path, "{}").await["message"],
            "etcdserver: no leader"
        );
    }
    server.stop().await;
}
