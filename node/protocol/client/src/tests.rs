//! Tests the client against the real API, and against servers that fail at chosen moments.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::watch::WatchUpdate;
use super::{Client, Options, Page, Range, ReadOptions, Retry, WriteOptions};
use api::test_server::{TestServer, WriteFault};
use api_types::Call;
use api_types::kv::CompactRequest;
use api_types::operations::{
    Compact, CreateTopic, ReadRecords, ShowCluster, ShowStats, TakeSnapshot,
};
use api_types::params::{PARTITION, TOPIC};
use api_types::streams::TopicRequest;
use api_types::txn::{Compare, PutStep, TxnOp, TxnRequest, TxnResult};
use base::error::{Code, Error, Leader};
use base::types::{Consistency, NodeId, Revision};
use bytes::Bytes;
use rt::{Env, TaskGroup};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn compact(revision: u64) -> Call<Compact> {
    Call::new().body(&CompactRequest { revision })
}

pub(super) fn client(world: &TestServer, options: Options) -> Client {
    let endpoints = vec![world.address.clone()];
    Client::with_options(&world.env, &world.tasks, endpoints, options)
}

/// Options with short pauses and without sessions.
pub(super) fn plain() -> Options {
    Options {
        sessions: false,
        retry: Retry {
            pause_min: Duration::from_millis(1),
            pause_max: Duration::from_millis(5),
            ..Retry::default()
        },
        ..Options::default()
    }
}

/// The first line of each request that a scripted server received.
pub(super) type Seen = Arc<Mutex<Vec<String>>>;

/// A server that responds to one request per connection with the next text, then closes the
/// connection. An empty text closes it without a response.
pub(super) async fn scripted(env: &Env, tasks: &TaskGroup, answers: Vec<String>) -> (String, Seen) {
    let mut listener = env.net.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_address();
    let seen = Seen::default();
    let lines = Arc::clone(&seen);
    tasks.spawn(async move {
        let mut answers = VecDeque::from(answers);
        while let Some(answer) = answers.pop_front() {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.windows(4).any(|end| end == b"\r\n\r\n") {
                let mut part = [0; 1024];
                let count = stream.read(&mut part).await.unwrap();
                request.extend_from_slice(&part[..count]);
            }
            let text = String::from_utf8_lossy(&request).into_owned();
            let line = text.lines().next().unwrap_or_default().to_owned();
            lines.lock().unwrap().push(line);
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    (address, seen)
}

/// A complete HTTP response.
pub(super) fn answer(status: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}")
}

#[tokio::test]
async fn keys_ranges_and_transactions() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    let key = b"a/b c\xff";
    let put = client.put(key, "1", WriteOptions::default()).await.unwrap();
    assert_eq!((put.done.version, put.place.replayed), (1, false));
    let got = client
        .get(key, ReadOptions::default())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(got.record.key_bytes().unwrap(), &key[..]);
    assert_eq!(got.record.value_bytes().unwrap().unwrap(), "1");
    let local = ReadOptions {
        consistency: Consistency::Bounded {
            max_age: Duration::from_millis(5),
        },
        revision: None,
    };
    assert!(client.get(b"none", local).await.unwrap().is_none());
    let absent = WriteOptions {
        if_absent: true,
        ..WriteOptions::default()
    };
    let refused = client.put(key, "2", absent).await.unwrap_err();
    assert_eq!(refused.code, Code::PreconditionFailed);
    let step = PutStep {
        key: Some("t".to_owned()),
        value: Some("v".to_owned()),
        ..PutStep::default()
    };
    let compare = Compare {
        key: Some("t".to_owned()),
        number: Some(0),
        ..Compare::default()
    };
    let txn = TxnRequest {
        compare: vec![compare],
        success: vec![TxnOp::Put(step)],
        failure: vec![],
    };
    let done = client.txn(&txn).await.unwrap();
    assert!(done.succeeded && matches!(done.results[..], [TxnResult::Put(_)]));
    let page = Page {
        keys_only: true,
        ..Page::default()
    };
    let all = client
        .range(&Range::All, &page, ReadOptions::default())
        .await;
    assert_eq!(all.unwrap().found.count, 2);
    let single = Range::Key(Bytes::from_static(b"t"));
    let found = client.range(&single, &page, ReadOptions::default()).await;
    assert_eq!(found.unwrap().found.count, 1);
    let gone = client.delete(key, WriteOptions::default()).await.unwrap();
    assert_eq!(gone.done.deleted, 1);
    world.stop().await;
}

#[tokio::test]
async fn any_bytes_can_be_a_key() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    let mut keys: Vec<Vec<u8>> = (0..=u8::MAX).map(|byte| vec![byte]).collect();
    for odd in [
        "/",
        "//",
        "..",
        "a/../b",
        "a?b=c&d#e",
        "%2F",
        "+ +",
        "\r\n",
        "k\u{fc}",
        "\"\\",
    ] {
        keys.push(odd.as_bytes().to_vec());
    }
    for key in &keys {
        client
            .put(key, key.clone(), WriteOptions::default())
            .await
            .unwrap();
    }
    for key in &keys {
        let range = Range::Key(Bytes::from(key.clone()));
        let page = Page::default();
        let found = client.range(&range, &page, ReadOptions::default()).await;
        let found = found.unwrap().found.kvs;
        assert_eq!(found.len(), 1, "{key:?}");
        assert_eq!(found[0].key_bytes().unwrap(), key);
        let got = client
            .get(key, ReadOptions::default())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(got.record.value_bytes().unwrap().unwrap(), key);
    }
    assert_eq!(
        world.replica.lock().unwrap().kvs.len(),
        keys.len() - 1,
        "`/` is in the list twice"
    );
    world.stop().await;
}

#[tokio::test]
async fn leases_members_snapshots_and_metrics() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    let lease = client.grant_lease(500).await.unwrap();
    assert_eq!(lease.ttl_ms, 500);
    assert_eq!(client.keep_lease(lease.id).await.unwrap().id, lease.id);
    client.call(compact(0)).await.unwrap();
    let cluster = client.call(Call::<ShowCluster>::new()).await;
    assert_eq!(cluster.unwrap().members.len(), 2);
    let snapshot = client.call(Call::<TakeSnapshot>::new()).await;
    assert_eq!(snapshot.unwrap().bytes, 100);
    let url = format!("http://{}/", world.address);
    let stats = client.call_at(&url, Call::<ShowStats>::new()).await;
    assert_eq!(stats.unwrap().node["name"], "n1");
    let metrics = client.metrics(&url).await.unwrap();
    assert!(
        metrics.contains("\nseaworthy_http_connections 1\n"),
        "the client used more than one connection"
    );
    world.stop().await;
}

#[tokio::test]
async fn write_in_a_session_is_retried_and_applied_once() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    let faults = [
        WriteFault::LoseResponse,
        WriteFault::NoLeader,
        WriteFault::LoseRequest,
    ];
    world.replica.lock().unwrap().write_faults.extend(faults);
    let put = client
        .put(b"a", "2", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!((put.done.version, put.place.replayed), (2, true));
    assert_eq!(world.replica.lock().unwrap().kvs[&b"a"[..]].version, 2);
    world.stop().await;
}

#[tokio::test]
async fn write_without_a_session_is_not_retried_if_unknown() {
    let world = TestServer::new().await;
    let client = client(&world, plain());
    world
        .replica
        .lock()
        .unwrap()
        .write_faults
        .push_back(WriteFault::LoseResponse);
    let error = client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap_err();
    assert!(error.outcome_unknown, "{error:?}");
    assert_eq!(world.replica.lock().unwrap().index, 1);
    let undone = [WriteFault::NoLeader, WriteFault::NoLeader];
    world.replica.lock().unwrap().write_faults.extend(undone);
    let put = client
        .put(b"a", "2", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!(
        put.done.version, 2,
        "a write that was certainly not applied is retried"
    );
    world.stop().await;
}

#[tokio::test]
async fn dropped_session_is_replaced() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    world.replica.lock().unwrap().sessions.clear();
    let put = client
        .put(b"a", "2", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!(put.done.version, 2);
    world.stop().await;
}

#[tokio::test]
async fn outcome_stays_unknown_if_the_session_is_dropped() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    world
        .replica
        .lock()
        .unwrap()
        .write_faults
        .push_back(WriteFault::LoseSession);
    let result = client.put(b"a", "2", WriteOptions::default()).await;
    let error = result.unwrap_err();
    assert_eq!(
        (error.code, error.outcome_unknown),
        (Code::SessionUnknown, true)
    );
    assert_eq!(world.replica.lock().unwrap().kvs[&b"a"[..]].version, 2);
    let put = client
        .put(b"a", "3", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!(put.done.version, 3, "the next write uses a new session");
    world.stop().await;
}

#[tokio::test]
async fn silent_watch_reconnects() {
    let world = TestServer::new().await;
    let silent = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let endpoints = vec![silent.local_address(), world.address.clone()];
    let options = Options {
        timeout: Duration::from_millis(100),
        watch_silence: Duration::from_millis(200),
        ..plain()
    };
    let client = Client::with_options(&world.env, &world.tasks, endpoints, options);
    let mut watch = client.watch(&Range::All, Some(Revision(1))).await.unwrap();
    assert_eq!(
        watch.next().await.unwrap(),
        WatchUpdate::Progress(Revision(0))
    );
    world.stop().await;
}

#[tokio::test]
async fn concurrent_writes_use_separate_sessions() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    let writes = (0..20).map(|number| {
        let client = client.clone();
        async move {
            let key = format!("k{number}");
            client
                .put(key.as_bytes(), "v", WriteOptions::default())
                .await
        }
    });
    for result in futures::future::join_all(writes).await {
        result.unwrap();
    }
    assert_eq!(world.replica.lock().unwrap().kvs.len(), 20);
    let sessions = world.replica.lock().unwrap().sessions.len();
    assert!(sessions <= 20, "{sessions}");
    world.stop().await;
}

#[tokio::test]
async fn outcome_is_unknown_if_the_connection_fails_during_a_write() {
    let world = TestServer::new().await;
    let answers = vec![String::new(), String::new(), answer("200 OK", "{}")];
    let (address, seen) = scripted(&world.env, &world.tasks, answers).await;
    let client = Client::with_options(&world.env, &world.tasks, vec![address], plain());
    let error = client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap_err();
    assert_eq!(
        (error.code, error.outcome_unknown),
        (Code::Unreachable, true)
    );
    assert_eq!(seen.lock().unwrap().len(), 1);
    let error = client.call(Call::<ShowCluster>::new()).await.unwrap_err();
    assert_eq!(
        error.code,
        Code::Internal,
        "the read was retried and got an invalid response"
    );
    assert!(!error.outcome_unknown);
    assert_eq!(seen.lock().unwrap().len(), 3);
    world.stop().await;
}

#[tokio::test]
async fn refused_connection_makes_the_client_use_the_next_endpoint() {
    let world = TestServer::new().await;
    let dead = test_ports::address().to_string();
    let endpoints = vec![dead.clone(), world.address.clone()];
    let client = Client::with_options(&world.env, &world.tasks, endpoints, plain());
    client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    let lonely = Options {
        retry: Retry::never(),
        ..plain()
    };
    let client = Client::with_options(&world.env, &world.tasks, vec![dead], lonely);
    let error = client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap_err();
    assert_eq!(
        (error.code, error.outcome_unknown),
        (Code::Unreachable, false)
    );
    world.stop().await;
}

#[tokio::test]
async fn people_learn_at_once_that_no_endpoint_responds() {
    let world = TestServer::new().await;
    let options = Options {
        retry: Retry::while_responding(),
        ..plain()
    };
    let silent = vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
    let start = world.env.clock.now();
    let client = Client::with_options(&world.env, &world.tasks, silent.clone(), options.clone());
    let error = client.get(b"a", ReadOptions::default()).await.unwrap_err();
    assert_eq!(error.code, Code::Unreachable);
    assert!(
        silent.iter().all(|address| error.message.contains(address)),
        "{error}"
    );
    let waited = world.env.clock.now().since(start);
    assert!(waited < options.timeout / 2, "{waited:?}");

    // An endpoint that responds makes the client try again, until the timeout.
    let no_leader = serde_json::to_string(&Error::new(Code::NoLeader, "no leader")).unwrap();
    let answers = vec![answer("503 Service Unavailable", &no_leader); 3];
    let absent = serde_json::to_string(&Error::new(Code::NotFound, "no such key")).unwrap();
    let answers = answers
        .into_iter()
        .chain([answer("404 Not Found", &absent)]);
    let (address, seen) = scripted(&world.env, &world.tasks, answers.collect()).await;
    let endpoints = vec![silent[0].clone(), address];
    let client = Client::with_options(&world.env, &world.tasks, endpoints, options);
    let found = client.get(b"a", ReadOptions::default()).await.unwrap();
    assert!(found.is_none());
    assert_eq!(seen.lock().unwrap().len(), 4);
    world.stop().await;
}

#[tokio::test]
async fn leader_hint_is_followed() {
    let world = TestServer::new().await;
    let leader = Leader {
        id: NodeId(1),
        name: "n1".to_owned(),
        http: world.address.clone(),
    };
    let hint = Error::new(Code::NotLeader, "not me").leader(Some(leader));
    let body = serde_json::to_string(&hint).unwrap();
    let answers = vec![answer("503 Service Unavailable", &body)];
    let (address, seen) = scripted(&world.env, &world.tasks, answers).await;
    let client = Client::with_options(&world.env, &world.tasks, vec![address], plain());
    client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!(client.known_leader(), Some(world.address.clone()));
    assert_eq!(seen.lock().unwrap().len(), 1);
    let answers = vec![answer("503 Service Unavailable", &body)];
    let (address, _) = scripted(&world.env, &world.tasks, answers).await;
    let steady = Options {
        follow_leader: false,
        retry: Retry::never(),
        ..plain()
    };
    let client = Client::with_options(&world.env, &world.tasks, vec![address], steady);
    let refused = client.put(b"a", "2", WriteOptions::default()).await;
    assert_eq!(refused.unwrap_err().code, Code::NotLeader);
    assert_eq!(client.known_leader(), None);
    world.stop().await;
}

#[tokio::test]
async fn silent_node_uses_only_a_part_of_the_timeout() {
    let world = TestServer::new().await;
    let silent = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let endpoints = vec![silent.local_address(), world.address.clone()];
    let options = Options {
        timeout: Duration::from_millis(600),
        connect_timeout: Duration::from_millis(100),
        ..plain()
    };
    let client = Client::with_options(&world.env, &world.tasks, endpoints, options);
    client.get(b"a", ReadOptions::default()).await.unwrap();
    world.stop().await;
}

/// A server for any number of connections. It responds to cluster queries with `cluster` without
/// delay, and to all other requests with `late` after `pause`.
async fn slow_server(
    world: &TestServer,
    cluster: String,
    late: String,
    pause: Duration,
) -> (String, Seen) {
    let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_address();
    let (seen, clock, tasks) = (
        Seen::default(),
        world.env.clock.clone(),
        world.tasks.clone(),
    );
    let lines = Arc::clone(&seen);
    world.tasks.spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (cluster, late, clock) = (cluster.clone(), late.clone(), clock.clone());
            let lines = Arc::clone(&lines);
            tasks.spawn(async move {
                let mut part = [0; 4096];
                let count = stream.read(&mut part).await.unwrap_or(0);
                let text = String::from_utf8_lossy(&part[..count]).into_owned();
                let line = text.lines().next().unwrap_or_default().to_owned();
                let asks = line.starts_with("GET /v1/cluster");
                lines.lock().unwrap().push(line);
                if !asks {
                    clock.sleep(pause).await;
                }
                let text = if asks { cluster } else { late };
                // The client may have closed the connection.
                stream.write_all(text.as_bytes()).await.ok();
                stream.shutdown().await.ok();
            });
        }
    });
    (address, seen)
}

/// The response of a node that names `http` as the leader.
fn names_leader(http: &str) -> String {
    let body = format!(
        r#"{{"cluster_id":"0000000000000abc","id":2,"name":"n2","leader":1,"term":3,"commit_index":1,"applied_index":1,"revision":1,"members":[{{"id":1,"name":"n1","peer":"n1:1","http":"{http}","incarnation":"01","role":"leader"}}]}}"#
    );
    answer("200 OK", &body)
}

/// A client with a timeout of one minute, of which each attempt may use half: a test that waits for
/// the silent node fails by its duration.
fn patient_client(world: &TestServer, endpoints: Vec<String>, sessions: bool) -> Client {
    let options = Options {
        timeout: Duration::from_secs(60),
        leader_query_after: Duration::from_millis(40),
        silence_max: Duration::from_secs(2),
        sessions,
        ..plain()
    };
    Client::with_options(&world.env, &world.tasks, endpoints, options)
}

#[tokio::test]
async fn client_switches_from_a_silent_node_to_the_leader() {
    let world = TestServer::new().await;
    let silent = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let endpoints = vec![silent.local_address(), world.address.clone()];
    let client = patient_client(&world, endpoints.clone(), false);
    client.get(b"a", ReadOptions::default()).await.unwrap();
    assert_eq!(client.known_leader(), Some(world.address.clone()));
    assert_eq!(client.failovers(), 1);
    let client = patient_client(&world, endpoints, true);
    let put = client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!((put.done.version, client.failovers()), (1, 1));
    world.stop().await;
}

#[tokio::test]
async fn write_without_a_session_to_a_silent_node_fails_early_as_unknown() {
    let world = TestServer::new().await;
    let silent = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let endpoints = vec![silent.local_address(), world.address.clone()];
    let client = patient_client(&world, endpoints, false);
    let begin = world.env.clock.now();
    let lost = client.put(b"a", "1", WriteOptions::default()).await;
    assert!(world.env.clock.now().since(begin) >= client.0.options.silence_max);
    let error = lost.unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::Timeout, true));
    assert_eq!(error.leader.unwrap().http, world.address);
    let put = client
        .put(b"a", "2", WriteOptions::default())
        .await
        .unwrap();
    assert_eq!(put.done.version, 1, "the next write goes to the leader");
    world.stop().await;
}

#[tokio::test]
async fn write_without_a_session_waits_for_a_responsive_node() {
    let world = TestServer::new().await;
    let put = r#"{"revision":7,"index":9,"version":4,"create_revision":1,"replayed":false}"#;
    // A manager that was removed meanwhile still returns the response of the leader.
    let removed = answer("503 Service Unavailable", r#"{"code":"no_leader"}"#);
    for leads in [names_leader(&world.address), removed] {
        let pause = Duration::from_millis(400);
        let (address, _) = slow_server(&world, leads, answer("200 OK", put), pause).await;
        let endpoints = vec![address, world.address.clone()];
        let client = patient_client(&world, endpoints, false);
        let put = client
            .put(b"a", "1", WriteOptions::default())
            .await
            .unwrap();
        assert_eq!((put.done.version, client.failovers()), (4, 0));
    }
    world.stop().await;
}

#[tokio::test]
async fn client_waits_for_a_slow_leader_and_sends_few_queries() {
    let world = TestServer::new().await;
    let (nobody, late) = (names_leader(""), answer("404 Not Found", ""));
    let pause = Duration::from_millis(500);
    let (leader, at_leader) = slow_server(&world, nobody, late.clone(), pause).await;
    let (other, asked) = slow_server(&world, names_leader(&leader), late, pause).await;
    let client = patient_client(&world, vec![leader, other], false);
    let begin = world.env.clock.now();
    let reads = (0..30).map(|_| client.get(b"a", ReadOptions::default()));
    for result in futures::future::join_all(reads).await {
        assert_eq!(result.unwrap_err().code, Code::Internal);
    }
    let quarters = world.env.clock.now().since(begin).as_millis() / 10;
    assert_eq!(client.failovers(), 0);
    assert_eq!(at_leader.lock().unwrap().len(), 30);
    let questions = asked.lock().unwrap().len();
    assert!(
        questions > 0 && questions as u128 <= quarters + 1,
        "{questions}"
    );
    world.stop().await;
}

#[tokio::test]
async fn watch_returns_history_and_new_changes() {
    let world = TestServer::new().await;
    let client = client(&world, Options::default());
    client
        .put(b"a", "1", WriteOptions::default())
        .await
        .unwrap();
    let range = Range::Prefix(Bytes::from_static(b"a"));
    let mut old = client.watch(&range, Some(Revision(1))).await.unwrap();
    let WatchUpdate::Put(first) = old.next().await.unwrap() else {
        panic!("not a put")
    };
    assert_eq!(first.record.value.as_deref(), Some("1"));
    let mut fresh = client.watch(&range, None).await.unwrap();
    client.delete(b"a", WriteOptions::default()).await.unwrap();
    for watch in [&mut old, &mut fresh] {
        loop {
            match watch.next().await.unwrap() {
                WatchUpdate::Progress(_) => {}
                WatchUpdate::Delete(gone) => {
                    assert_eq!(gone.record.mod_revision, Revision(2));
                    break;
                }
                WatchUpdate::Put(other) => panic!("{other:?}"),
            }
        }
    }
    client.call(compact(2)).await.unwrap();
    let error = client.watch(&range, Some(Revision(1))).await.err().unwrap();
    assert_eq!(error.code, Code::Compacted);
    world.stop().await;
}

#[tokio::test]
async fn watch_resumes_within_a_revision_without_gap_or_repetition() {
    let world = TestServer::new().await;
    let put = |key: &str, revision: u64, id: bool| {
        let id = if id {
            format!("id: {revision}\n")
        } else {
            String::new()
        };
        let data = format!(
            r#"{{"key":"{key}","value":"v","version":1,"create_revision":1,"mod_revision":{revision},"lease":0,"prev_revision":0,"time_ms":0}}"#
        );
        format!("{id}event: put\ndata: {data}\n\n")
    };
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close\r\n\r\n";
    let first = [
        put("a", 1, true),
        put("b", 2, false),
        "id: 2\neve".to_owned(),
    ]
    .concat();
    // The second node has not applied revision 2 at first.
    let behind = "id: 1\nevent: progress\ndata: {\"revision\":1}\n\n";
    let second = [put("b", 2, false), put("c", 2, true), put("d", 3, true)].concat();
    let second = format!("{behind}{second}");
    let answers = vec![format!("{head}{first}"), format!("{head}{second}")];
    let (address, seen) = scripted(&world.env, &world.tasks, answers).await;
    let client = Client::with_options(&world.env, &world.tasks, vec![address], plain());
    let mut watch = client.watch(&Range::All, Some(Revision(1))).await.unwrap();
    let mut keys = Vec::new();
    while keys.len() < 4 {
        if let WatchUpdate::Put(change) = watch.next().await.unwrap() {
            keys.push(change.record.key.unwrap());
        }
    }
    assert_eq!(keys, ["a", "b", "c", "d"]);
    let lines = seen.lock().unwrap().clone();
    assert_eq!(lines[0], "GET /v1/watch?from=1 HTTP/1.1");
    assert_eq!(lines[1], "GET /v1/watch?from=2 HTTP/1.1");
    world.stop().await;
}

#[tokio::test]
async fn leader_of_a_partition_is_used_only_for_its_requests() {
    let world = TestServer::with_streams().await;
    let (env, tasks) = (&world.env, &world.tasks);
    let error = Error::new(Code::NotLeader, "n2 leads it").leader(Some(Leader {
        id: NodeId(2),
        name: "n2".to_owned(),
        http: world.address.clone(),
    }));
    let refusal = answer(
        "503 Service Unavailable",
        &serde_json::to_string(&error).unwrap(),
    );
    let missing = Error::new(Code::NotFound, "no such key");
    let missing = answer("404 Not Found", &serde_json::to_string(&missing).unwrap());
    let (first, seen) = scripted(env, tasks, vec![refusal, missing]).await;
    let client = Client::with_options(env, tasks, vec![first], plain());
    let topic = TopicRequest {
        name: "orders".to_owned(),
        ..TopicRequest::default()
    };
    let create = Call::<CreateTopic>::new().body(&topic);
    client.call_at(&world.address, create).await.unwrap();
    let read = Call::<ReadRecords>::new()
        .with(&TOPIC, "orders")
        .with(&PARTITION, 0_u64);
    assert_eq!(client.call(read).await.unwrap().end_offset, 0);
    let other = client.get(b"a", ReadOptions::default()).await.unwrap();
    assert!(other.is_none());
    assert_eq!(seen.lock().unwrap().len(), 2);
}
