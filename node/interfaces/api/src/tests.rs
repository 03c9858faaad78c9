//! Tests the API with correct clients against a test server.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::cluster::health::not_ready;
use crate::server::contract_tests::assert_matches_schema;
use crate::test_server::TestServer;
use api_types::cluster::HealthStatus;
use base::error::Code;
use base::types::{Index, NodeId};
use manager_api::Condition;
use manager_api::testing::status;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn keys_and_values_are_arbitrary_bytes() {
    let world = TestServer::new().await;
    let (status, put) = world.json("PUT", "/v1/kv/a%2Fb/%FF?prev=1", "\u{1}x").await;
    assert_eq!((status, &put["version"]), (201, &json!(1)));
    let (_, got) = world.json("GET", "/v1/kv/a/b%2f%ff", "").await;
    assert_eq!(got["key_base64"], json!("YS9iL/8="));
    assert_eq!(got["value"], json!("\u{1}x"));
    let accept = "accept: application/octet-stream\r\n";
    let head =
        format!("GET /v1/kv/a/b/%ff HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{accept}\r\n");
    let raw = world.raw(head.as_bytes()).await;
    assert!(raw.ends_with("\r\n\r\n\u{1}x"), "{raw}");
    assert!(raw.contains("seaworthy-mod-revision: 1"), "{raw}");
    assert!(raw.contains("seaworthy-node: n1"), "{raw}");
    let (status, error) = world.json("GET", "/v1/kv/none", "").await;
    assert_eq!((status, &error["code"]), (404, &json!("not_found")));
    world.stop().await;
}

#[tokio::test]
async fn failed_preconditions_return_the_current_version() {
    let world = TestServer::new().await;
    let (status, _) = world.json("PUT", "/v1/kv/k?if_absent=true", "1").await;
    assert_eq!(status, 201);
    let (status, error) = world.json("PUT", "/v1/kv/k?if_absent=true", "2").await;
    assert_eq!(
        (status, &error["code"]),
        (412, &json!("precondition_failed"))
    );
    assert_eq!(error["retryable"], json!(false));
    assert_eq!(
        error["hint"],
        json!("the key has version 1 and modify revision 1")
    );
    let (status, _) = world.json("PUT", "/v1/kv/k?if_version=1", "2").await;
    assert_eq!(status, 200);
    let (status, _) = world.json("DELETE", "/v1/kv/k?if_version=1", "").await;
    assert_eq!(status, 412);
    world.stop().await;
}

#[tokio::test]
async fn ranges_are_paged_without_gaps() {
    let world = TestServer::new().await;
    for key in ["a", "a/1", "a/2", "a/3", "b"] {
        world.json("PUT", &format!("/v1/kv/{key}"), key).await;
    }
    let (mut after, mut seen) = (String::new(), Vec::new());
    loop {
        let target = format!("/v1/kv?prefix=a/&limit=2{after}");
        let (_, page) = world.json("GET", &target, "").await;
        let keys: Vec<String> = page["kvs"]
            .as_array()
            .unwrap()
            .iter()
            .map(|kv| kv["key"].as_str().unwrap().to_owned())
            .collect();
        after = format!("&after={}", keys.last().unwrap());
        seen.extend(keys);
        if page["more"] == json!(false) {
            break;
        }
    }
    assert_eq!(seen, ["a/1", "a/2", "a/3"]);
    let (_, count) = world.json("GET", "/v1/kv?count_only", "").await;
    assert_eq!((&count["count"], &count["kvs"]), (&json!(5), &json!([])));
    let (_, keys) = world
        .json("GET", "/v1/kv?start=a/2&keys_only=true", "")
        .await;
    assert_eq!(keys["kvs"].as_array().unwrap().len(), 3);
    assert!(keys["kvs"][0].get("value").is_none());
    let (_, gone) = world.json("DELETE", "/v1/kv?prefix=a", "").await;
    assert_eq!(gone["deleted"], json!(4));
    let (status, _) = world.json("DELETE", "/v1/kv", "").await;
    assert_eq!(
        status, 400,
        "a range delete without a range deleted all keys"
    );
    world.stop().await;
}

#[tokio::test]
async fn invalid_requests_get_json_errors() {
    let world = TestServer::new().await;
    let cases: [(&str, &str, &str, u16, &str); 17] = [
        ("PUT", "/v1/quotas", " [null]", 400, "not an array"),
        ("GET", "/helth", "", 404, "GET /health"),
        ("PATCH", "/v1/kv/a", "", 405, "PUT, GET, DELETE"),
        ("POST", "/health", "", 405, "allowed methods: GET"),
        ("PUT", "/v1/kv/a?if_versoin=1", "", 400, "if_versoin"),
        ("PUT", "/v1/kv/a?if_version=x", "", 400, "whole number"),
        (
            "PUT",
            "/v1/kv/a?if_absent&if_version=1",
            "",
            400,
            "cannot be combined",
        ),
        ("GET", "/v1/kv/a%zz", "", 400, "%zz"),
        ("GET", "/v1/kv?prefix=%f", "", 400, "hex"),
        ("GET", "/v1/kv/a?consistency=maybe", "", 400, "bounded"),
        ("GET", "/v1/kv/a?max_age_ms=3", "", 400, "bounded"),
        ("GET", "/v1/kv?prefix=a&start=b", "", 400, "not both"),
        ("GET", "/v1/kv?limit=1&limit=2", "", 400, "twice"),
        ("POST", "/v1/txn", "{", 400, "JSON"),
        ("POST", "/v1/leases", r#"{"ttl":3}"#, 400, "ttl"),
        ("POST", "/v1/leases/x/keepalive", "", 400, "whole number"),
        ("POST", "/v1/leases/404/keepalive", "", 404, "LeaseNotFound"),
    ];
    for (method, target, body, status, word) in cases {
        let (given, error) = world.json(method, target, body).await;
        assert_eq!(given, status, "{method} {target}: {error}");
        assert_matches_schema("Error", &error);
        assert!(error.to_string().contains(word), "{target}: {error}");
        assert_eq!(error["outcome_unknown"], json!(false));
    }
    let half = "seaworthy-session: 3\r\n";
    let (status, error) = world
        .request_with_headers("PUT", "/v1/kv/a", half, b"")
        .await;
    assert_eq!(status, 400, "{error}");
    world.stop().await;
}

#[tokio::test]
async fn keys_values_and_bodies_have_size_limits() {
    let limits = base::config::Limits {
        value_bytes_max: 1 << 20,
        ..Default::default()
    };
    let world = TestServer::with(limits).await;
    let long = "k".repeat(5 << 10);
    let (status, error) = world.json("PUT", &format!("/v1/kv/{long}"), "").await;
    assert_eq!((status, &error["code"]), (413, &json!("too_large")));
    let value = vec![b'v'; (1 << 20) + 1];
    let (status, error) = world.request("PUT", "/v1/kv/a", &value).await;
    assert!(status == 413 && error.contains("value"), "{status} {error}");
    let body = vec![b'v'; 2 << 20];
    let (status, error) = world.request("PUT", "/v1/kv/a", &body).await;
    assert!(status == 413 && error.contains("body"), "{status} {error}");
    let fits = vec![b'v'; 1 << 20];
    assert_eq!(world.request("PUT", "/v1/kv/a", &fits).await.0, 201);
    world.stop().await;
}

#[tokio::test]
async fn repeated_write_in_a_session_is_applied_once() {
    let world = TestServer::new().await;
    let (_, opened) = world.json("POST", "/v1/sessions", "").await;
    let headers = format!(
        "seaworthy-session: {}\r\nseaworthy-seq: 1\r\n",
        opened["id"]
    );
    let (_, first) = world
        .request_with_headers("PUT", "/v1/kv/a", &headers, b"1")
        .await;
    let (_, second) = world
        .request_with_headers("PUT", "/v1/kv/a", &headers, b"1")
        .await;
    let first: Value = serde_json::from_str(&first).unwrap();
    let second: Value = serde_json::from_str(&second).unwrap();
    assert_eq!(first["version"], second["version"]);
    assert_eq!(
        (&first["replayed"], &second["replayed"]),
        (&json!(false), &json!(true))
    );
    let unknown_session = "seaworthy-session: 999\r\nseaworthy-seq: 1\r\n";
    let (status, error) = world
        .request_with_headers("PUT", "/v1/kv/a", unknown_session, b"1")
        .await;
    assert!(
        status == 409 && error.contains("session_unknown"),
        "{error}"
    );
    world.stop().await;
}

/// Opens a watch and returns the received text once it satisfies `enough`.
async fn read_watch(world: &TestServer, head: &str, enough: impl Fn(&str) -> bool) -> String {
    let mut stream = world.env.net.connect(&world.address).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut text = String::new();
    let reading = async {
        let mut part = [0; 4096];
        while !enough(&text) {
            let count = stream.read(&mut part).await.unwrap();
            assert!(count > 0, "the watch ended: {text}");
            text.push_str(&String::from_utf8_lossy(&part[..count]));
        }
    };
    let waited = world
        .env
        .clock
        .timeout(Duration::from_secs(3), reading)
        .await;
    assert!(waited.is_ok(), "timeout: {text}");
    text
}

#[tokio::test]
async fn watch_sends_history_then_progress() {
    let world = TestServer::new().await;
    world.json("PUT", "/v1/kv/a", "1").await;
    let two = r#"{"success":[{"put":{"key":"b","value":"2"}},{"delete":{"key":"a"}}]}"#;
    world.json("POST", "/v1/txn", two).await;
    let head = "GET /v1/watch?from=1 HTTP/1.1\r\nhost: x\r\n\r\n";
    let text = read_watch(&world, head, |text| text.contains("event: progress")).await;
    let events = text.split_once("\r\n\r\n").unwrap().1;
    let first = events.find("id: 1\nevent: put").unwrap();
    let second = events.find("\nevent: put\ndata: {\"key\":\"b\"").unwrap();
    let third = events.find("id: 2\nevent: delete").unwrap();
    assert!(first < second && second < third, "{events}");
    assert!(
        events.contains("id: 2\nevent: progress\ndata: {\"revision\":2}"),
        "{events}"
    );
    assert_eq!(
        events.matches("id: 2\n").count(),
        events.matches("progress").count() + 1
    );
    let head = "GET /v1/watch?from=1&key=b HTTP/1.1\r\nhost: x\r\nlast-event-id: 1\r\n\r\n";
    let text = read_watch(&world, head, |text| text.contains("event: progress")).await;
    assert!(!text.contains("\"a\"") && text.contains("\"b\""), "{text}");
    world.json("POST", "/v1/compact", r#"{"revision":1}"#).await;
    let (status, error) = world.json("GET", "/v1/watch?from=1", "").await;
    assert_eq!((status, &error["code"]), (410, &json!("compacted")));
    world.stop().await;
}

#[tokio::test]
async fn watch_of_a_quiet_key_sends_progress_while_other_keys_change() {
    let world = TestServer::new().await;
    world.json("PUT", "/v1/kv/busy", "1").await;
    // As in a busy cluster, there is a newer revision after each read of history.
    (world.status).send_modify(|status| status.revision = base::types::Revision(1_000));
    let head = "GET /v1/watch?from=1&key=quiet HTTP/1.1\r\nhost: x\r\n\r\n";
    let progress = "id: 1\nevent: progress";
    read_watch(&world, head, |text| text.matches(progress).count() > 1).await;
    world.stop().await;
}

/// The status of a node that has just started shows revision 0.
#[tokio::test]
async fn watch_without_from_sends_no_history() {
    let world = TestServer::new().await;
    world.json("PUT", "/v1/kv/a", "1").await;
    (world.status).send_modify(|status| status.revision = base::types::Revision(0));
    let head = "GET /v1/watch HTTP/1.1\r\nhost: x\r\n\r\n";
    let text = read_watch(&world, head, |text| text.contains("event: ")).await;
    assert!(text.contains("{\"revision\":1}"), "{text}");
    world.stop().await;
}

#[tokio::test]
async fn watch_ends_when_the_node_stops() {
    let world = TestServer::new().await;
    let sender = std::sync::Arc::clone(&world.status);
    let head = "GET /v1/watch HTTP/1.1\r\nhost: x\r\n\r\n";
    let body = read_watch(&world, head, |text| {
        if text.contains("progress") {
            sender.send_modify(|status| status.condition = Condition::Stopping);
        }
        text.contains("event: error") && text.contains("shutting_down")
    });
    body.await;
    world.stop().await;
}

#[test]
fn the_last_event_of_a_stream_gives_the_reason() {
    let mut picture = status();
    let reason = "disk gone".to_owned();
    for (condition, code, word) in [
        (Condition::Stopping, Code::ShuttingDown, "shutting down"),
        (Condition::Removed, Code::NoLeader, "removed"),
        (Condition::Poisoned { reason }, Code::Poisoned, "disk gone"),
    ] {
        picture.condition = condition;
        let error = crate::keys::watch::end_error(&picture);
        assert_eq!(error.code, code);
        assert!(error.message.contains(word), "{error}");
    }
}

#[tokio::test]
async fn runbook_routes_use_the_runbook_format() {
    let world = TestServer::new().await;
    let (_, nodes) = world.json("GET", "/cluster/nodes", "").await;
    assert_eq!(
        nodes["nodes"][1],
        json!({ "id": 2, "address": "n2.invalid:7000", "suffrage": "Nonvoter" })
    );
    let (_, leader) = world.json("GET", "/cluster/leader", "").await;
    assert_eq!(
        leader,
        json!({ "leader": world.address, "state": "leader" })
    );
    let (_, snapshot) = world.json("POST", "/admin/snapshot", "").await;
    assert_eq!(
        (&snapshot["snapshot"], &snapshot["bytes"]),
        (&json!("4.snap"), &json!(100))
    );
    let (status, error) = world
        .json("POST", "/v1/cluster/transfer", r#"{"to":4}"#)
        .await;
    assert_eq!((status, &error["code"]), (409, &json!("conflict")));
    world.stop().await;
}

#[tokio::test]
async fn health_follows_the_status_of_the_node() {
    let world = TestServer::new().await;
    let (code, health) = world.json("GET", "/health", "").await;
    assert_eq!((code, &health["status"]), (200, &json!("healthy")));
    world.status.send_modify(|status| {
        status.leader = NodeId(0);
        status.members[1].refusal = Some("no certificate".to_owned());
    });
    let (code, health) = world.json("GET", "/health", "").await;
    assert_eq!((code, &health["status"]), (200, &json!("degraded")));
    let reason = health["components"]["raft"]["message"].as_str().unwrap();
    assert!(
        reason.ends_with("no connection to n2: no certificate"),
        "{reason}"
    );
    let (code, error) = world.json("GET", "/health/ready", "").await;
    assert_eq!((code, &error["code"]), (503, &json!("no_leader")));
    let reason = "disk gone".to_owned();
    world
        .status
        .send_modify(|status| status.condition = Condition::Poisoned { reason });
    assert_eq!(world.json("GET", "/health", "").await.0, 503);
    assert_eq!(world.json("GET", "/health/live", "").await.0, 503);
    world.stop().await;
}

#[tokio::test]
async fn a_removed_manager_responds_only_to_requests_about_itself() {
    let world = TestServer::new().await;
    world
        .status
        .send_modify(|status| status.condition = Condition::Removed);
    for (method, path) in [
        ("GET", "/v1/cluster"),
        ("PUT", "/v1/kv/a"),
        ("GET", "/v1/watch"),
        ("GET", "/cluster/leader"),
        ("GET", "/admin/partitions"),
    ] {
        let (status, error) = world.json(method, path, "").await;
        assert_eq!(
            (status, &error["code"]),
            (503, &json!("no_leader")),
            "{path}"
        );
        assert_eq!(
            error["message"],
            json!("manager n1 was removed from the cluster")
        );
        assert_eq!(error["outcome_unknown"], json!(false));
        let hint = error["hint"].as_str().unwrap();
        assert!(hint.contains("n2.invalid:8000"), "{hint}");
    }
    assert_eq!(world.json("GET", "/health/live", "").await.0, 200);
    assert_eq!(world.json("GET", "/stats", "").await.0, 200);
    world.stop().await;
}

#[test]
fn health_names_the_unhealthy_component() {
    let check_health = |status: &_| {
        crate::cluster::health::answer(status, crate::cluster::conditions::of_status(status))
    };
    let mut picture = status();
    assert!(not_ready(&picture).is_none());
    picture.older_cluster = Some("n2 calls".to_owned());
    assert_eq!(check_health(&picture).status, HealthStatus::Degraded);
    assert!(not_ready(&picture).is_none());
    picture.read_only = true;
    assert_eq!(
        check_health(&picture).components.storage.status,
        HealthStatus::Degraded
    );
    picture.commit_index = Index(5_000);
    assert_eq!(not_ready(&picture).unwrap().code, Code::TooStale);
    picture.condition = Condition::Removed;
    assert_eq!(check_health(&picture).status, HealthStatus::Unhealthy);
}

#[tokio::test]
async fn requests_are_counted_by_route() {
    let world = TestServer::new().await;
    world.json("PUT", "/v1/kv/a", "1").await;
    world.json("GET", "/nowhere/at/all", "").await;
    let (_, page) = world.request("GET", "/metrics", b"").await;
    let line =
        r#"seaworthy_http_requests_total{method="PUT",route="/v1/kv/{*key}",status="201"} 1"#;
    assert!(page.contains(line), "{page}");
    assert!(
        page.contains(r#"route="unmatched",status="404"} 1"#),
        "{page}"
    );
    world.stop().await;
}

#[tokio::test]
async fn a_revocation_that_fails_after_its_first_entry_has_an_unknown_outcome() {
    use base::error::Refusal;
    use kv::command::LeaseDone;
    use state::command::Done;
    let world = TestServer::new().await;
    let refusal = crate::test_server::refused(Refusal::NotPrimary, None);
    let results = [refusal.clone(), Done::Lease(LeaseDone::default()), refusal];
    world.replica.lock().unwrap().results.extend(results);
    for is_unknown in [false, true] {
        let (_, error) = world.json("DELETE", "/v1/leases/7", "").await;
        assert_eq!(error["outcome_unknown"], is_unknown, "{error}");
    }
    world.stop().await;
}
