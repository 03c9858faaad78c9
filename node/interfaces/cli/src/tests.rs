//! Tests of commands against a fake server: requests, output and exit codes. The help text is a
//! golden file.
//!
//! `SEAWORTHY_GOLDEN=1 cargo test -p cli help` records the golden file again; review its diff.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run in the real world: #[tokio::test] builds a runtime, golden texts are files"
)]

use crate::args::{Cli, duration};
use crate::test_terminal::{RecordedRequest, TestTerminal, health};
use api_types::conditions::ConditionKind as Kind;
use base::error::{Code, Error, Leader};
use base::types::NodeId;
use clap::CommandFactory;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

fn ok(value: Value) -> (u16, String) {
    (200, value.to_string())
}

fn refused(error: Error) -> (u16, String) {
    (
        error.code.http_status(),
        serde_json::to_string(&error).unwrap(),
    )
}

fn member(id: u64, role: &str, http: &str) -> Value {
    json!({"id": id, "name": format!("n{id}"), "peer": format!("h{id}:9"), "http": http,
           "incarnation": "00", "role": role, "match_index": 7, "replication_lag": id - 1, "active": true})
}

/// A cluster of two members, both at the same address.
fn cluster(asked: &RecordedRequest, http: &str) -> (u16, String) {
    match asked.line.as_str() {
        "GET /v1/cluster" | "GET /v1/cluster?linearizable=true" => ok(
            json!({"cluster_id": "ab", "id": 1, "name": "n1", "leader": 1, "term": 3, "commit_index": 7,
            "applied_index": 7, "revision": 5, "members": [member(1, "leader", http), member(2, "follower", http)]}),
        ),
        "GET /health" => ok(health(&[Kind::DiskFull.of("n1", "disk nearly full")])),
        "GET /v1/cluster/health" => ok(json!({"conditions": [Kind::TwoVoters.of("", "two")]})),
        "GET /v1/nodes?consistency=local"
        | "GET /v1/services?consistency=local"
        | "GET /v1/topics" => refused(Error::new(Code::Forbidden, "no")),
        "POST /v1/cluster/members" => ok(json!({"id": 4})),
        "POST /v1/cluster/transfer" => ok(json!({"id": 2})),
        "DELETE /v1/cluster/members/2" | "POST /v1/cluster/members/2/promote" => {
            ok(json!({"id": 2}))
        }
        "POST /v1/admin/snapshot" => ok(
            json!({"snapshot": "a.snap", "index": 7, "revision": 5, "bytes": 2048,
            "checksum": "ff"}),
        ),
        other => panic!("unexpected request {other}"),
    }
}

async fn cluster_fake() -> TestTerminal {
    // The address is only known when the server listens. The members repeat it.
    let slot = std::sync::Arc::new(std::sync::Mutex::new(String::new()));
    let http = std::sync::Arc::clone(&slot);
    let fake = TestTerminal::new(move |asked| cluster(asked, &http.lock().unwrap().clone())).await;
    slot.lock().unwrap().clone_from(&fake.address);
    fake
}

#[tokio::test]
async fn put_sends_the_value_and_its_conditions() {
    let fake = TestTerminal::new(|_| ok(json!({"revision": 9, "index": 12, "version": 2}))).await;
    let typed = fake
        .run("kv put config/mode fast --if-version 1 --prev")
        .await;
    assert_eq!((typed.code, typed.err.as_str()), (0, ""));
    assert_eq!(typed.out, "revision 9, version 2\n");
    let asked = fake.requests.lock().unwrap()[0].clone();
    assert_eq!(asked.line, "PUT /v1/kv/config/mode?if_version=1&prev=true");
    assert_eq!(asked.body, "fast");
}

#[tokio::test]
async fn value_dash_reads_standard_input() {
    let mut fake = TestTerminal::new(|_| ok(json!({"revision": 1, "version": 1}))).await;
    fake.files.insert("-".into(), "from a pipe".into());
    assert_eq!(fake.run("kv put a -").await.code, 0);
    assert_eq!(fake.requests.lock().unwrap()[0].body, "from a pipe");
}

fn record() -> Value {
    json!({"key": "a", "value": "hello", "version": 2, "create_revision": 3, "mod_revision": 4,
           "lease": 0, "revision": 9, "applied_index": 12})
}

#[tokio::test]
async fn get_prints_the_value_or_all_fields() {
    let fake = TestTerminal::new(|_| ok(record())).await;
    assert_eq!(fake.run("kv get a").await.out, "hello\n");
    assert_eq!(fake.run("kv get a --raw").await.out, "hello");
    let long = fake
        .run("kv get a --long --consistency bounded --max-age 2s")
        .await;
    assert!(long.out.contains("mod_revision     4\n"), "{}", long.out);
    let json = fake.run("kv get a --output json").await;
    assert_eq!(serde_json::from_str::<Value>(&json.out).unwrap(), record());
    assert_eq!(
        fake.request_lines()[2],
        "GET /v1/kv/a?consistency=bounded&max_age_ms=2000"
    );
}

#[tokio::test]
async fn range_prints_a_table() {
    let fake = TestTerminal::new(|asked| {
        if !asked.line.contains("count_only") {
            ok(json!({"kvs": [
            {"key": "a", "value": "1", "version": 1, "mod_revision": 3, "lease": 0},
            {"key": "ab", "value_base64": "/w==", "version": 12, "mod_revision": 5, "lease": 8},
        ], "more": true, "count": 9}))
        } else {
            ok(json!({"kvs": [], "more": false, "count": 9}))
        }
    })
    .await;
    let typed = fake.run("kv range a --limit 2").await;
    assert_eq!(
        typed.out,
        "KEY  VALUE  VERSION  REVISION  LEASE\n\
         a    1      1        3         -\n\
         ab   \\xff   12       5         8\n\
         more keys are available: use --after ab\n"
    );
    assert_eq!(fake.run("kv range --count-only").await.out, "9\n");
    assert_eq!(fake.run("kv ls --keys-only").await.out, "a\nab\n");
    assert_eq!(fake.request_lines()[0], "GET /v1/kv?prefix=a&limit=2");
    assert_eq!(fake.request_lines()[1], "GET /v1/kv?count_only=true");
}

#[tokio::test]
async fn delete_takes_a_key_or_a_prefix() {
    let fake = TestTerminal::new(|_| ok(json!({"revision": 1, "index": 2, "deleted": 3}))).await;
    assert_eq!(
        fake.run("kv delete a/ --prefix").await.out,
        "3 keys deleted\n"
    );
    assert_eq!(fake.run("kv rm a").await.code, 0);
    assert_eq!(
        fake.request_lines(),
        ["DELETE /v1/kv?prefix=a/", "DELETE /v1/kv/a"]
    );
}

#[tokio::test]
async fn a_prefix_with_very_many_keys_is_deleted_in_parts() {
    let parts = std::sync::atomic::AtomicU64::new(0);
    let fake = TestTerminal::new(move |asked| {
        if !asked.line.contains("limit=10000") {
            let error = Error::new(Code::TooLarge, "too many keys");
            return (413, serde_json::to_string(&error).unwrap());
        }
        let part = parts.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        ok(json!({"revision": 1, "index": 2, "deleted": 10_000 - part, "more": part < 2}))
    })
    .await;
    let typed = fake.run("kv delete a/ --prefix").await;
    assert_eq!(
        (typed.out.as_str(), typed.code),
        ("29997 keys deleted\n", 0)
    );
    assert_eq!(fake.request_lines().len(), 4);
}

#[tokio::test]
async fn txn_prints_the_applied_branch() {
    let mut fake = TestTerminal::new(|asked| {
        let body: Value = serde_json::from_str(&asked.body).unwrap();
        let held = body["compare"].as_array().unwrap().is_empty();
        ok(json!({"revision": 4, "index": 5, "succeeded": held,
                  "results": [{"put": {"version": 1, "create_revision": 4}}]}))
    })
    .await;
    fake.files.insert("-".into(), "then put a 1\n".into());
    let typed = fake.run("kv txn").await;
    assert_eq!(typed.code, 0);
    assert_eq!(
        typed.out,
        "all comparisons succeeded: `then` was applied; revision 4\n1. put: version 1\n"
    );
    fake.files
        .insert("t".into(), "if a version = 7\nelse get a".into());
    assert_eq!(fake.run("kv txn t").await.code, 4);
    fake.files.insert("t".into(), "{\"compare\": [".into());
    assert_eq!(fake.run("kv txn t").await.code, 2);
    assert_eq!(fake.run("kv txn absent").await.code, 2);
}

#[tokio::test]
async fn leases_are_granted_in_milliseconds() {
    let fake = TestTerminal::new(|_| ok(json!({"id": 17, "ttl_ms": 30_000, "revision": 1}))).await;
    let typed = fake.run("lease grant 30s").await;
    assert_eq!(typed.out, "lease 17, TTL 30000 ms\n");
    assert_eq!(fake.requests.lock().unwrap()[0].body, "{\"ttl_ms\":30000}");
    assert_eq!(fake.run("lease keepalive 17").await.code, 0);
    assert_eq!(fake.run("lease revoke 17").await.code, 0);
    assert_eq!(
        fake.request_lines()[1..],
        ["POST /v1/leases/17/keepalive", "DELETE /v1/leases/17"]
    );
}

#[tokio::test]
async fn every_kind_of_failure_has_its_exit_code() {
    for (code, exit) in [
        (Code::NotFound, 3),
        (Code::PreconditionFailed, 4),
        (Code::Compacted, 1),
        (Code::InvalidArgument, 2),
    ] {
        let fake =
            TestTerminal::new(move |_| refused(Error::new(code, "it failed").hint("do this")))
                .await;
        let typed = fake.run("kv get a").await;
        assert_eq!(typed.code, exit, "{code:?}");
        assert_eq!(typed.err, "error: it failed\n  do this\n");
        let json = fake.run("kv get a --output json").await;
        let error: Value = serde_json::from_str(&json.err).unwrap();
        assert_eq!(error["error"]["message"], "it failed");
        assert_eq!(fake.request_lines().len(), 2, "nothing is sent twice");
    }
}

#[tokio::test]
async fn missing_leader_is_retried_until_the_timeout() {
    let fake = TestTerminal::new(|_| refused(Error::new(Code::NoLeader, "no leader"))).await;
    let typed = fake.run("kv put a 1 --timeout 500ms").await;
    assert_eq!(typed.code, 5);
    assert!(fake.request_lines().len() > 1);
}

#[tokio::test]
async fn write_with_unknown_outcome_is_not_retried() {
    let fake =
        TestTerminal::new(|_| refused(Error::new(Code::Timeout, "lost").with_unknown_outcome()))
            .await;
    let typed = fake.run("kv put a 1").await;
    assert_eq!(typed.code, 6);
    assert!(typed.err.contains("read the data before you retry"));
    assert_eq!(fake.request_lines().len(), 1);
}

#[tokio::test]
async fn request_goes_to_the_leader_that_a_node_names() {
    let right = TestTerminal::new(|_| ok(json!({"revision": 1, "version": 1}))).await;
    let leader = Leader {
        id: NodeId(2),
        name: "n2".into(),
        http: right.address.clone(),
    };
    let error = Error::new(Code::NotLeader, "not me").leader(Some(leader));
    let wrong = TestTerminal::new(move |_| refused(error.clone())).await;
    assert_eq!(wrong.run("kv put a 1").await.code, 0);
    assert_eq!(right.request_lines().len(), 1);
}

#[tokio::test]
async fn unreachable_endpoint_is_skipped() {
    let mut fake = TestTerminal::new(|_| ok(record())).await;
    let endpoints = format!("http://127.0.0.1:1,http://{}", fake.address);
    fake.variables
        .insert("SEAWORTHY_ENDPOINTS".into(), endpoints);
    assert_eq!(fake.run("kv get a").await.code, 0);
    let typed = fake.run("kv put a 1 --endpoints 127.0.0.1:1").await;
    assert_eq!(typed.code, 5);
    assert!(typed.err.contains("cannot reach 127.0.0.1:1"));
    assert!(typed.err.contains("seaworthy cluster health"));
}

#[tokio::test]
async fn watch_continues_after_a_break_without_gap_or_duplicate() {
    let fake = TestTerminal::new(|asked| {
        let event = |id: &str, kind: &str, key: &str, revision: u64| {
            let data = json!({"key": key, "value": "v", "mod_revision": revision});
            format!("{id}event: {kind}\ndata: {data}\n\n")
        };
        let first = event("id: 5\n", "put", "a", 5) + &event("", "put", "b", 6);
        let second = event("", "put", "b", 6)
            + &event("id: 6\n", "delete", "c", 6)
            + "id: 7\nevent: progress\ndata: {\"revision\":7}\n\n"
            + "event: error\ndata: {\"code\":\"shutting_down\",\"message\":\"x\",\"retryable\":true,\"outcome_unknown\":false}\n\n";
        let third = event("id: 9\n", "put", "d", 9);
        let text = match asked.line.as_str() {
            "GET /v1/watch?from=5&prefix=x/" => first,
            "GET /v1/watch?from=6&prefix=x/" => second,
            "GET /v1/watch?from=8&prefix=x/" => third,
            other => panic!("unexpected request {other}"),
        };
        (200, text)
    })
    .await;
    let typed = fake.run("kv watch x/ --prefix --from 5 --count 4").await;
    assert_eq!(typed.code, 0, "{}", typed.err);
    assert_eq!(
        typed.out,
        "5  put     a  v\n6  put     b  v\n6  delete  c\n9  put     d  v\n"
    );
    let json = fake
        .run("kv watch x/ --prefix --from 5 --count 1 --output json")
        .await;
    let event: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(event["event"], "put");
    assert_eq!(event["revision"], 5);
}

#[tokio::test]
async fn watch_from_a_compacted_revision_fails() {
    let fake = TestTerminal::new(|_| {
        (
            200,
            "event: compacted\ndata: {\"compacted\":9}\n\n".to_owned(),
        )
    })
    .await;
    let typed = fake.run("kv watch a --from 1").await;
    assert_eq!(typed.code, 1);
    assert!(typed.err.contains("has been compacted"), "{}", typed.err);
}

#[tokio::test]
async fn cluster_info_and_members_are_tables() {
    let fake = cluster_fake().await;
    let http = &fake.address;
    let info = fake.run("cluster info").await;
    assert!(
        info.out
            .contains(&format!("leader         n1 (1) at {http}\n")),
        "{}",
        info.out
    );
    let members = fake.run("cluster members").await;
    let lines: Vec<&str> = members.out.lines().collect();
    assert_eq!(lines.len(), 3);
    assert!(lines[0].starts_with("ID  NAME  ROLE      LAG  ACTIVE  VERSION  HTTP"));
    assert!(lines[2].starts_with("2   n2    follower  1    yes     -"));
}

#[tokio::test]
async fn members_are_listed_by_the_leader_if_the_first_manager_is_cut_off() {
    let leader = cluster_fake().await;
    let http = leader.address.clone();
    let mut cut_off = TestTerminal::new(move |_| {
        let members = [
            member(3, "follower", "127.0.0.1:1"),
            member(1, "follower", &http),
        ];
        ok(json!({"cluster_id": "ab", "id": 3, "name": "n3", "leader": 0, "members": members}))
    })
    .await;
    let other = json!({"cluster_id": "cd", "id": 9, "leader": 9, "members": []});
    let other = TestTerminal::new(move |_| ok(other.clone())).await;
    let endpoints = format!("{},{}", cut_off.address, other.address);
    cut_off
        .variables
        .insert("SEAWORTHY_ENDPOINTS".into(), endpoints);
    let listed = cut_off.run("cluster members").await;
    assert!(listed.out.contains("n1    leader"), "{}", listed.out);
    assert!(!listed.out.contains("n3"), "{}", listed.out);
}

#[tokio::test]
async fn members_are_listed_by_the_leader_if_the_first_manager_has_not_joined() {
    let leader = cluster_fake().await;
    let empty = json!({"cluster_id": "00", "id": 0, "leader": 0, "members": []});
    let mut empty = TestTerminal::new(move |_| ok(empty.clone())).await;
    let endpoints = format!("{},{}", empty.address, leader.address);
    let name = "SEAWORTHY_ENDPOINTS".into();
    empty.variables.insert(name, endpoints);
    let listed = empty.run("cluster members").await;
    assert!(listed.out.contains("n1    leader"), "{}", listed.out);
}

#[tokio::test]
async fn a_removal_with_an_unknown_outcome_is_repeated_after_pauses() {
    let count = AtomicU32::new(0);
    let fake = TestTerminal::new(move |_| match count.fetch_add(1, Ordering::Relaxed) {
        0..3 => refused(Error::new(Code::Timeout, "not confirmed").with_unknown_outcome()),
        _ => refused(Error::new(Code::NotFound, "there is no member 2")),
    })
    .await;
    let began = fake.env.clock.now();
    assert_eq!(fake.run("cluster members remove 2").await.code, 0);
    assert_eq!(fake.request_lines().len(), 4);
    assert!(fake.env.clock.now().since(began) >= Duration::from_millis(50 + 100 + 200));
    assert_eq!(fake.run("cluster members remove 2").await.code, 3);
}

#[tokio::test]
async fn only_the_leader_knows_that_a_member_does_not_exist() {
    let starting = TestTerminal::new(|_| ok(json!({"id": 1, "leader": 0, "members": []}))).await;
    let typed = starting.run("cluster members remove n2").await;
    assert_eq!(typed.code, 5, "{}", typed.err);
}

#[tokio::test]
async fn members_are_changed_by_id_or_name() {
    let fake = cluster_fake().await;
    let added = fake
        .run("cluster members add n4 --peer h:1 --http h:2")
        .await;
    assert!(added.out.contains("promote 4"), "{}", added.out);
    assert_eq!(fake.run("cluster members promote n2").await.code, 0);
    assert_eq!(fake.run("cluster members remove 2").await.code, 0);
    assert_eq!(
        fake.run("cluster transfer n2").await.out,
        "member 2 is now the leader\n"
    );
    let typed = fake.run("cluster members remove n9").await;
    assert_eq!(typed.code, 3);
    assert!(typed.err.contains("members: n1, n2"), "{}", typed.err);
    let snapshot = fake.run("cluster snapshot").await;
    assert!(
        snapshot.out.contains("size      2.0 KiB"),
        "{}",
        snapshot.out
    );
}

#[tokio::test]
async fn health_lists_unhealthy_members_and_exits_7() {
    let fake = cluster_fake().await;
    let typed = fake.run("cluster health").await;
    assert_eq!(typed.code, 7);
    for line in [
        "raft     quorum OK (2/2), leader n1\n",
        "disks    90% used, 1.0 MiB free, fullest: n2\n",
        "workers  unknown: your API key does not have the `read` permission\n",
        "manager n1: disk nearly full\nmanager n2: disk nearly full\n    free space",
        "\n2 managers need attention, 1 cluster has only two voters\n",
    ] {
        assert!(typed.out.contains(line), "{line}: {}", typed.out);
    }
    let nobody = fake
        .run("cluster health --endpoints 127.0.0.1:1 --timeout 1s")
        .await;
    assert_eq!(nobody.code, 7);
    assert!(nobody.out.contains("unreachable"), "{}", nobody.out);
}

#[tokio::test]
async fn health_needs_no_key_to_say_that_managers_are_healthy() {
    let fake = TestTerminal::new(|asked| match asked.line.as_str() {
        "GET /health" => ok(health(&[])),
        _ => refused(Error::new(Code::Forbidden, "no key")),
    })
    .await;
    let typed = fake.run("cluster health").await;
    assert_eq!(typed.code, 0, "{typed:?}");
    assert!(typed.out.contains("set SEAWORTHY_API_KEY"), "{}", typed.out);
    assert!(!typed.out.contains("no leader"), "{}", typed.out);
    let mut fake = fake;
    let key = ("SEAWORTHY_API_KEY".to_owned(), "KEY".to_owned());
    fake.variables.extend([key]);
    let typed = fake.run("cluster health").await;
    let refusal = "your API key was refused (no key)";
    assert!(typed.out.contains(refusal), "{}", typed.out);
}

const CONFIG: &str = "name = \"n1\"\ndata_dir = \"/d\"\n[listen]\nhttp = \"h:1\"\npeer = \"h:2\"\n";

#[tokio::test]
async fn config_check_lists_findings_and_exits_7() {
    let mut fake = TestTerminal::new(|_| ok(Value::Null)).await;
    fake.files.insert("good".into(), CONFIG.into());
    fake.files
        .insert("bad".into(), CONFIG.replace("http", "htpp"));
    let good = fake.run("config check --config good").await;
    assert_eq!(
        (good.code, good.out.as_str()),
        (0, "the configuration is valid\n")
    );
    let bad = fake.run("config check --config bad").await;
    assert_eq!(bad.code, 7);
    assert!(
        bad.out.contains("bad:4:1: unknown key `listen.htpp`"),
        "{}",
        bad.out
    );
    assert!(bad.out.contains("did you mean `listen.http`?"));
    let validate = fake.run("server --config bad --validate").await;
    assert_eq!(validate, bad);
    let server = fake.run("server --config bad").await;
    assert_eq!(server.code, 2);
    let absent = fake.run("config check --config absent").await;
    assert_eq!(absent.code, 2);
}

#[tokio::test]
async fn config_show_lists_the_source_of_each_value() {
    let mut fake = TestTerminal::new(|_| ok(Value::Null)).await;
    fake.files.insert("good".into(), CONFIG.into());
    fake.variables
        .insert("SEAWORTHY_CONFIG".into(), "good".into());
    fake.variables
        .insert("SEAWORTHY_LISTEN__HTTP".into(), "h:3".into());
    let typed = fake.run("config show --set log.format=json").await;
    assert_eq!(typed.code, 0, "{}", typed.err);
    let row = |key: &str| {
        let line = typed.out.lines().find(|line| line.starts_with(key));
        let words: Vec<&str> = line.unwrap().split_whitespace().collect();
        words[1..].join(" ")
    };
    assert_eq!(row("name"), "n1 file, line 1");
    assert_eq!(row("listen.http"), "h:3 SEAWORTHY_LISTEN__HTTP");
    assert_eq!(row("log.format"), "json --set");
    assert_eq!(row("profile"), "edge default");
}

#[tokio::test]
async fn manager_token_comes_from_a_flag_or_a_file_and_is_hidden() {
    let mut fake = TestTerminal::new(|_| ok(Value::Null)).await;
    fake.files.insert("good".into(), CONFIG.into());
    fake.files.insert("empty".into(), " \n".into());
    let join = "--config good --join --member n2=i:2/i:1";
    let shown = fake
        .run(&format!("config show {join} --token swt-very"))
        .await;
    assert_eq!(shown.code, 0, "{}", shown.err);
    assert!(shown.out.contains("(hidden)"), "{}", shown.out);
    assert!(!shown.out.contains("very"), "{}", shown.out);
    for (line, code, expected) in [
        (
            format!("server {join} --token-file empty"),
            2,
            "contains no token",
        ),
        (
            format!("server {join} --token-file absent"),
            2,
            "cannot read absent",
        ),
        (
            format!("server {join} --token a --token-file b"),
            2,
            "cannot be used with",
        ),
        (
            "server --config good --token a".into(),
            2,
            "cluster.join is false",
        ),
        (format!("server {join} --token a"), 1, ""), // There is no host in a test.
    ] {
        let typed = fake.run(&line).await;
        assert_eq!(typed.code, code, "{line}: {typed:?}");
        assert!(typed.err.contains(expected), "{line}: {}", typed.err);
    }
}

#[tokio::test]
async fn invalid_command_lines_are_usage_errors() {
    let fake = TestTerminal::new(|_| ok(Value::Null)).await;
    for line in [
        "",
        "frobnicate",
        "kv put a",
        "kv get a --timeout never",
        "kv get a --endpoints https://a",
        "bench --clients 0",
    ] {
        let typed = fake.run(line).await;
        assert_eq!(typed.code, 2, "{line}: {typed:?}");
        assert!(!typed.err.is_empty());
    }
    assert_eq!(fake.run("--help").await.code, 0);
    let version = concat!("seaworthy ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(fake.run("version").await.out, version);
    assert_eq!(fake.run("dev").await.code, 1, "there is no host in a test");
    for shell in ["bash", "zsh", "fish"] {
        let typed = fake.run(&format!("completion {shell}")).await;
        assert!(typed.out.contains("seaworthy"), "{shell}");
    }
}

#[tokio::test]
async fn read_leaves_a_silent_node_but_write_waits() {
    let mut fake = TestTerminal::new(|_| ok(record())).await;
    // It accepts connections and never responds.
    let silent = fake.env.net.listen("127.0.0.1:0").await.unwrap();
    let endpoints = format!("{},{}", silent.local_address(), fake.address);
    fake.variables
        .insert("SEAWORTHY_ENDPOINTS".into(), endpoints);
    assert_eq!(fake.run("kv get a --timeout 400ms").await.code, 0);
    let put = fake.run("kv put a 1 --timeout 400ms").await;
    assert_eq!(put.code, 6, "the outcome on the silent node is unknown");
    // The client also asks who leads.
    let mut requests = fake.request_lines();
    requests.retain(|line| line != "GET /v1/cluster");
    assert_eq!(requests, ["GET /v1/kv/a"]);
}

#[tokio::test]
async fn commands_run_as_tasks() {
    fn is_send<T: Send>(value: T) -> T {
        value
    }
    let fake = TestTerminal::new(|_| ok(record())).await;
    let typed = is_send(fake.run("kv get a")).await;
    assert_eq!(typed.code, 0);
}

#[test]
fn durations_are_parsed() {
    assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
    assert_eq!(duration("5s"), Ok(Duration::from_secs(5)));
    assert_eq!(duration("1.5m"), Ok(Duration::from_secs(90)));
    assert_eq!(duration("3"), Ok(Duration::from_secs(3)));
    for wrong in ["", "s", "5 s", "-1s", "5w", "1e400s"] {
        assert!(duration(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn zero_timeout_is_refused() {
    let typed = |time| {
        Cli::command().try_get_matches_from(["seaworthy", "--timeout", time, "kv", "get", "a"])
    };
    assert!(typed("1ms").is_ok());
    let message = typed("0s").unwrap_err().to_string();
    assert!(message.contains("it must be above 0"), "{message}");
}

#[tokio::test]
async fn context_selects_the_cluster() {
    let mut fake = TestTerminal::new(|_| (200, "{}".to_owned())).await;
    let file = format!(
        "[clusters.prod]\nendpoints = [\"http://{}\"]\n",
        fake.address
    );
    let path = "/homes/ann/.config/seaworthy/contexts.toml";
    fake.files.insert(path.to_owned(), file);
    let nowhere = "http://127.0.0.1:1".to_owned();
    for (name, value) in [
        ("HOME", "/homes/ann".to_owned()),
        ("SEAWORTHY_ENDPOINTS", nowhere),
    ] {
        fake.variables.insert(name.to_owned(), value);
    }
    assert_eq!(fake.run("lease revoke 3 --context prod").await.code, 0);
    let other = fake.run("lease revoke 3 --context other").await;
    assert!(
        other.code == 2 && other.err.contains("context other not found"),
        "{}",
        other.err
    );
    let both = fake
        .run("lease revoke 3 --context prod --endpoints a:1")
        .await;
    assert_eq!(both.code, 2, "{}", both.err);
}

#[test]
fn clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn first_page_of_help_matches_the_golden_file() {
    let mut root = crate::help::grouped();
    root.build();
    let text = root.render_help().to_string();
    if std::env::var("SEAWORTHY_GOLDEN").is_ok() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/help.golden");
        std::fs::write(file, &text).unwrap();
    }
    let recorded = include_str!("help.golden");
    assert_eq!(text, recorded, "run with SEAWORTHY_GOLDEN=1 to record");
}

#[test]
fn every_command_and_flag_has_a_help_text_that_fits() {
    let mut root = crate::help::grouped();
    root.build();
    check_help(&mut root, "seaworthy");
}

/// Checks the help of a command and of all its subcommands.
fn check_help(command: &mut clap::Command, name: &str) {
    let is_phrase = |text: Option<&clap::builder::StyledStr>| {
        let text = text.map(ToString::to_string).unwrap_or_default();
        !text.is_empty() && (!text.ends_with('.') || text.ends_with("..."))
    };
    assert!(is_phrase(command.get_about()), "{name}");
    for flag in command.get_arguments() {
        assert!(is_phrase(flag.get_help()), "{name}: {}", flag.get_id());
    }
    let page = command.render_help().to_string();
    // clap does not wrap the usage.
    let mut lines = page.lines().filter(|line| !line.starts_with("Usage:"));
    let wide = lines.find(|line| line.chars().count() > 100);
    assert_eq!(wide, None, "{name}");
    for below in command.get_subcommands_mut() {
        if below.get_name() != "help" {
            let name = format!("{name} {}", below.get_name());
            check_help(below, &name);
        }
    }
}

#[tokio::test]
async fn a_second_restart_is_refused_while_the_first_one_has_the_lock() {
    check_lock_is_taken("cluster restart", "follower").await;
    // Two voters are enough for the restart of a learner.
    check_lock_is_taken("cluster restart 3", "learner").await;
}

async fn check_lock_is_taken(line: &str, third_role: &'static str) {
    let fake = TestTerminal::new(move |asked| match asked.line.as_str() {
        "GET /v1/cluster" => {
            let members = [(1, "leader"), (2, "follower"), (3, third_role)];
            let members = members.map(|(id, role)| member(id, role, "127.0.0.1:1"));
            ok(
                json!({"cluster_id": "ab", "id": 1, "name": "n1", "leader": 1, "term": 3, "commit_index": 7,
                "applied_index": 7, "revision": 5, "members": members}),
            )
        }
        "POST /v1/leases" => ok(json!({"revision": 5, "index": 8, "replayed": false, "id": 77, "ttl_ms": 60_000})),
        "PUT /v1/kv/seaworthy/cluster-restart?if_absent=true&lease=77" => {
            refused(Error::new(Code::PreconditionFailed, "the key exists"))
        }
        "DELETE /v1/leases/77" => ok(json!({"revision": 5, "index": 9, "replayed": false})),
        other => panic!("unexpected request {other}"),
    })
    .await;
    let refused = fake.run(line).await;
    assert_ne!(refused.code, 0);
    let expected = "another `cluster restart` is running";
    assert!(refused.err.contains(expected), "{}", refused.err);
    let requests = fake.requests.lock().unwrap();
    assert_eq!(requests.last().unwrap().line, "DELETE /v1/leases/77");
}
