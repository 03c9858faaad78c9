//! No client ends a node, blocks it, fills its memory, or does more than its key permits.

use super::server::{Stream, TestServer};
use super::{gateway, op, put, range};
use crate::messages::*;
use access::AuthMode;
use base::config::Limits;
use base::error::{Code, Error};
use base::types::Revision;
use identity::{ApiKey, Grants};
use rt::budget::Purpose;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};

/// Requires authentication. Returns the text of the only key, which has this right.
fn require_key(server: &TestServer, permission: &str) -> Option<String> {
    let grants = Grants::parse([permission]).unwrap();
    let mut rng = rt::Rngs::from_seed([9; 32]).stream("test");
    let user = "shop".parse().unwrap();
    let (text, key) = ApiKey::create(user, grants, &Grants::all(), None, 0, &mut rng).unwrap();
    server.change_cluster(|cluster| {
        let access = Arc::make_mut(&mut cluster.access.settings);
        (access.mode, access.is_set) = (AuthMode::Required, true);
        cluster.access.api_keys.insert(key.id.clone(), key);
    });
    Some(text.to_string())
}

async fn in_time<T>(server: &TestServer, work: impl Future<Output = T>) -> T {
    let limit = Duration::from_secs(30);
    server.env.clock.timeout(limit, work).await.unwrap()
}

async fn create_watch(stream: &mut Stream, key: &'static str, end: &'static str) -> WatchResponse {
    let request = Some(WatchAction::Create(WatchCreateRequest {
        key: key.into(),
        range_end: end.into(),
        ..WatchCreateRequest::default()
    }));
    stream.send(&WatchRequest { request });
    stream.next().await.unwrap()
}

/// A transaction with `count` transactions inside, each with 32 comparisons.
fn nested(count: usize, range_end: &'static str) -> TxnRequest {
    let compare = Compare {
        key: "a".into(),
        range_end: range_end.into(),
        ..Compare::default()
    };
    let inner = TxnRequest {
        compare: vec![compare; 32],
        ..TxnRequest::default()
    };
    TxnRequest {
        success: vec![op(Operation::Txn(inner)); count],
        ..TxnRequest::default()
    }
}

#[tokio::test]
async fn nested_transactions_do_not_multiply_the_limit() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    for (most, range_end) in [(4, "b"), (31, "")] {
        let done = client.call("KV/Txn", &nested(most, range_end)).await;
        let _: TxnResponse = done.unwrap();
        let refused: Result<TxnResponse, _> =
            client.call("KV/Txn", &nested(most + 1, range_end)).await;
        assert!(refused.unwrap_err().1.contains("too many operations"));
    }
    server.stop().await;
}

#[tokio::test]
async fn other_calls_are_answered_between_the_requests_of_a_watch() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let create = r#"{"create_request":{"key":"YQ=="}}"#;
    let body = [create, &"{}".repeat(10_000), create].concat();
    let mut watch = gateway::open(&server, "watch", body).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    let _: PutResponse = client.call("KV/Put", &put("b", "")).await.unwrap();
    let last = watch.next().await;
    assert_eq!(last["result"]["header"]["revision"], "1", "{last}");
    server.stop().await;
}

#[tokio::test]
async fn a_burst_of_renewals_is_answered_in_order() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let mut stream = client.open("etcdserverpb.Lease/LeaseKeepAlive").await;
    for id in 1..=1_000 {
        stream.send(&LeaseRequest { id });
    }
    for id in 1..=1_000 {
        let renewed: LeaseResponse = stream.next().await.unwrap();
        assert_eq!(renewed.id, id);
    }
    server.stop().await;
}

#[tokio::test]
async fn a_login_that_does_not_arrive_is_evicted_or_times_out() {
    let limits = Limits {
        slow_client_ms: 2_000,
        ..Limits::default()
    };
    let server = TestServer::within(limits).await;
    let mut client = server.client().await;
    client.token = require_key(&server, "operate");
    let mut first = client.open("etcdserverpb.Auth/Authenticate").await;
    let mut others = Vec::new();
    for _ in 0..512 {
        others.push(client.open("etcdserverpb.Auth/Authenticate").await);
    }
    let mut second = others.pop().unwrap();
    assert_eq!(in_time(&server, first.head()).await.unwrap_err().0, 14);
    // A call with a key does not count.
    let _: PutResponse = client.call("KV/Put", &put("a", "")).await.unwrap();
    assert_eq!(in_time(&server, second.head()).await.unwrap_err().0, 1);
    server.stop().await;
}

#[tokio::test]
async fn connections_without_a_key_do_not_close_the_port() {
    let limits = Limits {
        connections_max: 4,
        ..Limits::default()
    };
    let server = TestServer::within(limits).await;
    let mut old = server.client().await;
    old.token = require_key(&server, "operate");
    let _: PutResponse = old.call("KV/Put", &put("a", "")).await.unwrap();
    let mut idle = Vec::new();
    for _ in 0..8 {
        let mut stream = server.env.net.connect(&server.address).await.unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
        stream.write_all(preface).await.unwrap();
        idle.push(stream);
    }
    let mut new = server.client().await;
    new.token.clone_from(&old.token);
    for mut client in [new, old] {
        let done = in_time(&server, client.call("KV/Put", &put("a", ""))).await;
        let _: PutResponse = done.unwrap();
    }
    server.stop().await;
}

/// A server with `mib` values of one MiB. One client has memory for one range of them.
async fn with_long_range(mib: u8) -> TestServer {
    let server = TestServer::within(Limits {
        memory_bytes: (usize::from(mib) << 20) * 9,
        ..Limits::default()
    })
    .await;
    let mut client = server.client().await;
    for number in 0..mib {
        let long = PutRequest {
            key: vec![b'a', number].into(),
            value: vec![0; 1 << 20].into(),
            ..PutRequest::default()
        };
        let _: PutResponse = client.call("KV/Put", &long).await.unwrap();
    }
    server
}

#[tokio::test]
async fn a_long_answer_waits_until_the_one_before_it_is_read_and_a_short_one_does_not() {
    let server = with_long_range(1).await;
    let (mut slow, mut other) = (server.client().await, server.client().await);
    let mut first = slow.open("etcdserverpb.KV/Range").await;
    first.send(&range("a", "z"));
    first.head().await.unwrap();
    let mut second = other.open("etcdserverpb.KV/Range").await;
    second.send(&range("a", "z"));
    let _: RangeResponse = other.call("KV/Range", &range("b", "")).await.unwrap();
    let usage = server.budget.usage(Purpose::Answers);
    assert!(
        usage.shortages > 0 && usage.used_bytes < 2 << 20,
        "{usage:?}"
    );
    for mut call in [first, second] {
        let answer: RangeResponse = in_time(&server, call.next()).await.unwrap();
        assert_eq!(answer.kvs.len(), 1);
    }
    let counted = "seaworthy_etcd_requests_total{request=\"KV/Put\",code=\"0\"} 1\n";
    assert!(server.metrics.render().contains(counted));
    server.stop().await;
}

#[tokio::test]
async fn a_json_answer_counts_while_its_client_does_not_read() {
    // More than the buffers of the operating system hold.
    let server = with_long_range(12).await;
    let all = json!({ "key": "YQ==", "range_end": "eg==" });
    let mut slow = gateway::open(&server, "kv/range", all).await.0;
    slow.fill_buf().await.unwrap();
    assert!(server.budget.usage(Purpose::Answers).used_bytes >= 16 << 20);
    server.stop().await;
}

#[tokio::test]
async fn only_the_watch_whose_own_old_values_are_too_large_is_cancelled() {
    let server = with_long_range(34).await;
    let mut client = server.client().await;
    let mut stream = client.open("etcdserverpb.Watch/Watch").await;
    for (key, range_end) in [("a", "b"), ("a!", "")] {
        let request = Some(WatchAction::Create(WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: true,
            ..WatchCreateRequest::default()
        }));
        stream.send(&WatchRequest { request });
        assert!(stream.next::<WatchResponse>().await.unwrap().created);
    }
    let all = DeleteRangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        ..DeleteRangeRequest::default()
    };
    let _: DeleteRangeResponse = client.call("KV/DeleteRange", &all).await.unwrap();
    let cancelled: WatchResponse = in_time(&server, stream.next()).await.unwrap();
    assert!(cancelled.canceled && cancelled.cancel_reason.ends_with("without prev_kv"));
    let served: WatchResponse = in_time(&server, stream.next()).await.unwrap();
    let old = served.events[0].prev_kv.as_ref().unwrap();
    assert_eq!((served.watch_id, old.value.len()), (1, 1 << 20));
    server.stop().await;
}

#[tokio::test]
async fn a_key_that_is_revoked_before_the_request_arrives_writes_nothing() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    client.token = require_key(&server, "operate");
    let mut delayed = client.open("etcdserverpb.KV/Put").await;
    // The server has seen the head of the first call when it answers this one.
    let _: PutResponse = client.call("KV/Put", &put("a", "")).await.unwrap();
    server.change_cluster(|cluster| cluster.access.api_keys = Default::default());
    delayed.send(&put("b", ""));
    assert_eq!(delayed.next::<PutResponse>().await.unwrap_err().0, 16);
    server.stop().await;
}

#[tokio::test]
async fn an_unknown_key_is_refused_only_if_a_leader_confirms_the_state() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let key = require_key(&server, "read").unwrap();
    server.change_cluster(|cluster| cluster.access.api_keys = Default::default());
    let login = AuthenticateRequest {
        name: identity::api_key::id_of(&key).unwrap().to_owned(),
        password: key.clone(),
    };
    client.token = Some(key);
    for (failures, expected) in [(2, (14, 14)), (0, (16, 3))] {
        *server.reads.errors.lock().unwrap() = vec![Error::new(Code::Timeout, "late"); failures];
        let read = client
            .call::<RangeResponse>("KV/Range", &range("a", ""))
            .await;
        let logged_in = client
            .call::<AuthenticateResponse>("Auth/Authenticate", &login)
            .await;
        assert_eq!((read.unwrap_err().0, logged_in.unwrap_err().0), expected);
    }
    server.stop().await;
}

#[tokio::test]
async fn compaction_needs_the_role_admin() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let _: PutResponse = client.call("KV/Put", &put("a", "")).await.unwrap();
    for (role, code) in [("operate", Some(7)), ("admin", None)] {
        client.token = require_key(&server, role);
        let compact = CompactionRequest { revision: 1 };
        let done = client.call::<HeaderResponse>("KV/Compact", &compact).await;
        assert_eq!(done.err().map(|failure| failure.0), code, "{role}");
    }
    server.stop().await;
}

#[tokio::test]
async fn a_transaction_without_keys_writes_no_entry() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    client.token = require_key(&server, "read:topic/zz");
    let empty = TxnRequest {
        success: vec![op(Operation::Txn(TxnRequest::default()))],
        ..TxnRequest::default()
    };
    *server.reads.outcomes.lock().unwrap() = vec![Err(Error::new(Code::Internal, "proposed"))];
    let done: TxnResponse = client.call("KV/Txn", &empty).await.unwrap();
    assert!(done.succeeded);
    server.stop().await;
}

#[tokio::test]
async fn the_watches_of_all_streams_share_a_limit() {
    // The two calls, and one watch.
    let server = TestServer::within(Limits {
        memory_bytes: 8 * ((32 << 10) + 900),
        ..Limits::default()
    })
    .await;
    let mut client = server.client().await;
    let mut first = client.open("etcdserverpb.Watch/Watch").await;
    let mut second = client.open("etcdserverpb.Watch/Watch").await;
    second.head().await.unwrap();
    assert!(!create_watch(&mut first, "a", "").await.canceled);
    let refused = create_watch(&mut second, "a", "").await;
    assert_eq!(refused.cancel_reason, "etcdserver: too many requests");
    let request = Some(WatchAction::Cancel(WatchCancelRequest { watch_id: 0 }));
    first.send(&WatchRequest { request });
    assert!(first.next::<WatchResponse>().await.unwrap().canceled);
    assert!(!create_watch(&mut second, "a", "").await.canceled);
    server.stop().await;
}

#[tokio::test]
async fn a_write_costs_one_read_for_all_watches_of_a_stream() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let mut stream = client.open("etcdserverpb.Watch/Watch").await;
    let others = [("a", ""), ("a", "m"), ("m0", "\0"), ("n", "z")];
    let of_m = [("m", ""), ("a", "m0"), ("b", "\0")];
    for (key, end) in others.into_iter().chain(of_m) {
        create_watch(&mut stream, key, end).await;
    }
    server.reads.of_history.store(0, Ordering::Relaxed);
    for (key, ids) in [("m", [4, 5, 6]), ("a", [0, 1, 5])] {
        let _: PutResponse = client.call("KV/Put", &put(key, "")).await.unwrap();
        for id in ids {
            let answer: WatchResponse = in_time(&server, stream.next()).await.unwrap();
            assert_eq!((answer.watch_id, answer.events.len()), (id, 1));
        }
    }
    assert_eq!(server.reads.of_history.load(Ordering::Relaxed), 2);
    server.stop().await;
}

#[tokio::test]
async fn idle_streams_read_nothing_survive_a_compaction_and_know_their_progress() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let _: PutResponse = client.call("KV/Put", &put("busy", "")).await.unwrap();
    let mut streams = Vec::new();
    for key in ["a", "b", "c", "busy"] {
        streams.push(client.open("etcdserverpb.Watch/Watch").await);
        create_watch(streams.last_mut().unwrap(), key, "").await;
    }
    server.reads.of_history.store(0, Ordering::Relaxed);
    for _ in 0..3 {
        let _: PutResponse = client.call("KV/Put", &put("busy", "")).await.unwrap();
        streams[3].next::<WatchResponse>().await.unwrap();
    }
    assert_eq!(server.reads.of_history.load(Ordering::Relaxed), 3);
    let compact = CompactionRequest { revision: 4 };
    let _: HeaderResponse = client.call("KV/Compact", &compact).await.unwrap();
    let request = Some(WatchAction::Progress(AnyRequest {}));
    streams[0].send(&WatchRequest { request });
    let progress: WatchResponse = in_time(&server, streams[0].next()).await.unwrap();
    assert_eq!(
        (progress.watch_id, progress.header.unwrap().revision),
        (-1, 4)
    );
    let _: PutResponse = client.call("KV/Put", &put("b", "")).await.unwrap();
    let changed: WatchResponse = in_time(&server, streams[1].next()).await.unwrap();
    assert_eq!(changed.events.len(), 1);
    server.stop().await;
}

#[tokio::test]
async fn a_key_for_a_prefix_takes_leases_but_ends_none_with_other_keys() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    for (id, key) in [(1, "bank/a"), (2, "shop/a")] {
        if id == 2 {
            client.token = require_key(&server, "operate:key/shop/");
        }
        let grant = LeaseGrantRequest { ttl: 60, id };
        let _: LeaseResponse = client.call("Lease/LeaseGrant", &grant).await.unwrap();
        let leased = PutRequest {
            lease: id,
            ..put(key, "")
        };
        let _: PutResponse = client.call("KV/Put", &leased).await.unwrap();
    }
    for (id, code) in [(1, Some(7)), (2, None)] {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        for method in ["Lease/LeaseTimeToLive", "Lease/LeaseRevoke"] {
            let done = client.call::<HeaderResponse>(method, &request).await;
            assert_eq!(done.err().map(|failure| failure.0), code, "{method}");
        }
    }
    server.stop().await;
}

#[tokio::test]
async fn the_health_service_needs_no_key_and_follows_the_leader() {
    let server = TestServer::new().await;
    require_key(&server, "read");
    let mut stream = server
        .client()
        .await
        .open("grpc.health.v1.Health/Watch")
        .await;
    stream.send_raw(vec![0; 5].into(), true);
    assert_eq!(
        stream.next::<HealthCheckResponse>().await.unwrap().status,
        1
    );
    server.status.send_modify(|status| status.leader.0 = 0);
    assert_eq!(
        stream.next::<HealthCheckResponse>().await.unwrap().status,
        2
    );
    server.stop().await;
}

#[tokio::test]
async fn watches_leave_room_for_writes_in_the_queue_of_the_replica() {
    let (env, tasks) = (rt::real::env("test").unwrap(), rt::TaskGroup::default());
    let (requests, queue) = tokio::sync::mpsc::channel(8);
    let (_told, status) = tokio::sync::watch::channel(manager_api::testing::status());
    let (_publisher, cluster) = manager_api::publisher::Publisher::new();
    let (clock, timeout) = (env.clock.clone(), Duration::from_secs(60));
    let metrics = Arc::new(String::new);
    let handle = manager_api::Handle::new(requests, status, cluster, clock, timeout, metrics);
    for _ in 0..20 {
        let handle = handle.clone();
        let query = kv::HistoryQuery::new(Revision(1), "a", "");
        tasks.spawn(async move { drop(handle.history(query).await) });
    }
    env.clock.sleep(Duration::from_millis(50)).await;
    assert_eq!(queue.len(), 4);
    tasks.stop().await;
}

#[tokio::test]
async fn watches_that_share_a_read_get_only_their_own_events() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    for key in ["b", "a", "b", "a"] {
        let _: PutResponse = client.call("KV/Put", &put(key, "")).await.unwrap();
    }
    let creates = [
        json!({ "key": "YQ==", "range_end": "Yw==", "start_revision": 2 }),
        json!({ "key": "Yg==", "start_revision": 1, "prev_kv": true }),
        json!({ "key": "YQ==", "start_revision": 3 }),
    ];
    let body = creates.map(|create| json!({ "create_request": create }).to_string());
    let mut watch = gateway::open(&server, "watch", body.concat()).await;
    for _ in 0..3 {
        assert_eq!(watch.next().await["result"]["created"], true);
    }
    // Each event as its revision and that of the record before it.
    for expected in [
        json!([["1", null], ["3", "1"]]),
        json!([["2", null], ["3", null], ["4", null]]),
        json!([["4", null]]),
    ] {
        let answer = watch.next().await;
        let events = answer["result"]["events"].as_array().unwrap().iter();
        let events = events.map(|event| {
            json!([
                event["kv"]["mod_revision"],
                event["prev_kv"]["mod_revision"]
            ])
        });
        assert_eq!(events.collect::<serde_json::Value>(), expected);
    }
    assert_eq!(server.reads.of_history.load(Ordering::Relaxed), 3 + 1);
    server.stop().await;
}

#[tokio::test]
async fn a_range_waits_for_room() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let _: PutResponse = client.call("KV/Put", &put("a", "")).await.unwrap();
    let old = RangeRequest {
        revision: 1,
        ..range("a", "z")
    };
    let overloaded = || Error::new(Code::Overloaded, "too many long reads");
    *server.reads.errors.lock().unwrap() = vec![overloaded(), overloaded()];
    let _: RangeResponse = client.call("KV/Range", &old).await.unwrap();
    server.stop().await;
}

#[tokio::test]
async fn an_inner_transaction_has_the_steps_that_the_outer_one_leaves() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let (mut txn, read) = (nested(1, ""), op(Operation::Range(range("a", ""))));
    txn.failure = vec![read.clone(); Limits::default().txn_ops_max - 32];
    let _: TxnResponse = client.call("KV/Txn", &txn).await.unwrap();
    txn.failure.push(read);
    let refused = client.call::<TxnResponse>("KV/Txn", &txn).await;
    assert!(refused.unwrap_err().1.contains("too many operations"));
    server.stop().await;
}

#[tokio::test]
async fn a_long_value_does_not_count_as_many_steps() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let (mut txn, mut long) = (nested(1, ""), put("a", ""));
    long.value = vec![0; 4 * crate::encoding::ITEMS_MAX].into();
    txn.success.push(op(Operation::Put(long)));
    let done: TxnResponse = client.call("KV/Txn", &txn).await.unwrap();
    assert_eq!(done.responses.len(), 2);
    server.stop().await;
}

#[tokio::test]
async fn a_manager_that_stops_closes_its_connections() {
    let server = TestServer::new().await;
    let stream = server.env.net.connect(&server.address).await.unwrap();
    let (_calls, connection) = h2::client::handshake(stream).await.unwrap();
    server
        .status
        .send_modify(|status| status.condition = manager_api::Condition::Stopping);
    in_time(&server, connection).await.ok();
    server.stop().await;
}
