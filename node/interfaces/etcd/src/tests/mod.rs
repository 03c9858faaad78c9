//! Tests through the protocol: answers, error texts, and hostile input.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

mod gateway;
mod limits;
mod server;

use crate::messages::*;
use access::AuthMode;
use bytes::Bytes;
use etcd_protocol::source::{PemFiles, Source};
use identity::{ApiKey, Grants};
use server::TestServer;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

fn range(key: &'static str, end: &'static str) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..RangeRequest::default()
    }
}

fn op(request: Operation) -> RequestOp {
    let request = Some(request);
    RequestOp { request }
}

fn keys(response: &RangeResponse) -> Vec<&[u8]> {
    response.kvs.iter().map(|kv| &kv.key[..]).collect()
}

#[tokio::test]
async fn ranges_are_limited_sorted_and_filtered_as_in_etcd() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("b", "4")] {
        let done: PutResponse = client.call("KV/Put", &put(key, value)).await.unwrap();
        assert_eq!(done.header.unwrap().member_id, 1);
    }
    let limited = RangeRequest {
        limit: 1,
        ..range("a", "z")
    };
    let done: RangeResponse = client.call("KV/Range", &limited).await.unwrap();
    assert_eq!(
        (keys(&done), done.more, done.count),
        (vec![&b"a"[..]], true, 3)
    );
    let newest = RangeRequest {
        sort_order: SortOrder::Descend as i32,
        sort_target: SortTarget::Mod as i32,
        min_mod_revision: 2,
        keys_only: true,
        ..range("a", "\0")
    };
    let done: RangeResponse = client.call("KV/Range", &newest).await.unwrap();
    assert_eq!(keys(&done), [b"b", b"c"]);
    assert_eq!((done.count, done.kvs[0].mod_revision), (3, 4));
    assert!(done.kvs[0].value.is_empty());
    let count = RangeRequest {
        count_only: true,
        revision: 2,
        ..range("a", "\0")
    };
    let done: RangeResponse = client.call("KV/Range", &count).await.unwrap();
    assert_eq!((done.count, done.header.unwrap().revision), (2, 4));
    server.stop().await;
}

#[tokio::test]
async fn nested_transactions_see_the_state_before_them() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let missing = |key: &'static str| Compare {
        target: CompareTarget::Create as i32,
        key: key.into(),
        ..Compare::default()
    };
    let inner = TxnRequest {
        compare: vec![missing("a")],
        success: vec![op(Operation::Put(put("b", "inner")))],
        failure: Vec::new(),
    };
    let first = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..range("a", "z")
    };
    let outer = TxnRequest {
        compare: vec![missing("a")],
        success: vec![
            op(Operation::Put(put("a", "outer"))),
            op(Operation::Txn(inner)),
            op(Operation::Range(first)),
        ],
        failure: Vec::new(),
    };
    let done: TxnResponse = client.call("KV/Txn", &outer).await.unwrap();
    assert!(done.succeeded);
    let Some(OperationResult::Txn(inner)) = &done.responses[1].response else {
        panic!("{done:?}")
    };
    assert!(inner.succeeded, "`a` did not exist before the transaction");
    let Some(OperationResult::Range(found)) = &done.responses[2].response else {
        panic!("{done:?}")
    };
    assert_eq!((keys(found), found.count), (vec![&b"a"[..]], 2));
    assert!(found.kvs[0].mod_revision == 1 && done.header.unwrap().revision == 1);
    server.stop().await;
}

#[tokio::test]
async fn errors_have_the_codes_and_texts_of_etcd() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let _: PutResponse = client.call("KV/Put", &put("a", "1")).await.unwrap();
    let future = RangeRequest {
        revision: 99,
        ..range("a", "")
    };
    let kept = PutRequest {
        ignore_value: true,
        ..put("missing", "")
    };
    let leased = PutRequest {
        lease: 77,
        ..put("a", "1")
    };
    let twice = TxnRequest {
        success: vec![op(Operation::Put(put("a", "1"))); 2],
        ..TxnRequest::default()
    };
    let long = TxnRequest {
        success: vec![op(Operation::Range(range("a", ""))); 129],
        ..TxnRequest::default()
    };
    for (done, code, text) in [
        (
            client.call::<HeaderResponse>("KV/Put", &put("", "1")).await,
            3,
            "etcdserver: key is not provided",
        ),
        (
            client.call("KV/Range", &future).await,
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        (
            client.call("KV/Put", &kept).await,
            3,
            "etcdserver: key not found",
        ),
        (
            client.call("KV/Put", &leased).await,
            5,
            "etcdserver: requested lease not found",
        ),
        (
            client.call("KV/Txn", &twice).await,
            3,
            "etcdserver: duplicate key given in txn request",
        ),
        (
            client.call("KV/Txn", &long).await,
            3,
            "etcdserver: too many operations in txn request",
        ),
        (
            client
                .call("KV/Compact", &CompactionRequest { revision: 9 })
                .await,
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
    ] {
        assert_eq!(done.unwrap_err(), (code, text.to_owned()));
    }
    server.stop().await;
}

#[tokio::test]
async fn watches_return_history_and_end_when_it_is_compacted() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    for value in ["1", "2", "3"] {
        let _: PutResponse = client.call("KV/Put", &put("a", value)).await.unwrap();
    }
    let mut stream = client.open("etcdserverpb.Watch/Watch").await;
    let create = |start_revision| WatchRequest {
        request: Some(WatchAction::Create(WatchCreateRequest {
            key: "a".into(),
            start_revision,
            prev_kv: true,
            ..WatchCreateRequest::default()
        })),
    };
    stream.send(&create(2));
    let created: WatchResponse = stream.next().await.unwrap();
    assert!(created.created && created.watch_id == 0);
    let events: WatchResponse = stream.next().await.unwrap();
    let value = |kv: &Option<KeyValue>| kv.as_ref().unwrap().value.clone();
    let values = events.events.iter();
    let values: Vec<_> = values
        .map(|event| (value(&event.prev_kv), value(&event.kv)))
        .collect();
    assert_eq!(
        values,
        [("1".into(), "2".into()), ("2".into(), "3".into())] as [(Bytes, Bytes); 2]
    );
    // Progress of all watches, after everything before it was sent.
    stream.send(&WatchRequest {
        request: Some(WatchAction::Progress(AnyRequest {})),
    });
    let progress: WatchResponse = stream.next().await.unwrap();
    assert_eq!(
        (progress.watch_id, progress.header.unwrap().revision),
        (-1, 3)
    );
    let compact = CompactionRequest { revision: 2 };
    let _: HeaderResponse = client.call("KV/Compact", &compact).await.unwrap();
    stream.send(&create(1));
    let created: WatchResponse = stream.next().await.unwrap();
    assert_eq!((created.created, created.watch_id), (true, 1));
    let ended: WatchResponse = stream.next().await.unwrap();
    assert_eq!((ended.canceled, ended.compact_revision), (true, 2));
    // The store has applied the compaction, but the status does not show it yet.
    server
        .status
        .send_modify(|status| status.history_from.0 = 1);
    stream.send(&create(1));
    let _created: WatchResponse = stream.next().await.unwrap();
    let ended: WatchResponse = stream.next().await.unwrap();
    assert_eq!((ended.canceled, ended.compact_revision), (true, 2));
    server.stop().await;
}

#[tokio::test]
async fn unknown_leases_have_no_time_left() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let grant = LeaseGrantRequest { ttl: 1, id: 5 };
    let granted: LeaseResponse = client.call("Lease/LeaseGrant", &grant).await.unwrap();
    assert_eq!((granted.id, granted.ttl), (5, 2));
    let again: Result<LeaseResponse, _> = client.call("Lease/LeaseGrant", &grant).await;
    assert_eq!(
        again.unwrap_err(),
        (9, "etcdserver: lease already exists".to_owned())
    );
    let mut stream = client.open("etcdserverpb.Lease/LeaseKeepAlive").await;
    for (id, ttl) in [(5, 2), (6, 0)] {
        stream.send(&LeaseRequest { id });
        let renewed: LeaseResponse = stream.next().await.unwrap();
        assert_eq!((renewed.id, renewed.ttl), (id, ttl));
    }
    let ask = LeaseTimeToLiveRequest { id: 6, keys: true };
    let left: LeaseTimeToLiveResponse = client.call("Lease/LeaseTimeToLive", &ask).await.unwrap();
    assert_eq!(left.ttl, -1);
    server.stop().await;
}

#[tokio::test]
async fn a_cluster_that_requires_authentication_accepts_only_keys_with_the_permission() {
    let server = TestServer::new().await;
    let grants = Grants::parse(["read:key/shop/"]).unwrap();
    let mut rng = rt::Rngs::from_seed([9; 32]).stream("test");
    let user = "shop".parse().unwrap();
    let made = ApiKey::create(user, grants, &Grants::all(), None, 0, &mut rng);
    let (text, key) = made.unwrap();
    server.change_cluster(|cluster| {
        let access = Arc::make_mut(&mut cluster.access.settings);
        (access.mode, access.is_set) = (AuthMode::Required, true);
        cluster.access.api_keys.insert(key.id.clone(), key.clone());
    });
    let mut client = server.client().await;
    let refused = client
        .call::<RangeResponse>("KV/Range", &range("shop/a", ""))
        .await;
    assert_eq!(refused.unwrap_err().1, "etcdserver: user name is empty");
    let login = |password: &str| AuthenticateRequest {
        name: key.id.clone(),
        password: password.to_owned(),
    };
    let wrong: Result<AuthenticateResponse, _> =
        client.call("Auth/Authenticate", &login("swk-1")).await;
    assert!(wrong.unwrap_err().1.contains("authentication failed"));
    let known: AuthenticateResponse = client
        .call("Auth/Authenticate", &login(&text))
        .await
        .unwrap();
    client.token = Some(known.token);
    let allowed = client
        .call::<RangeResponse>("KV/Range", &range("shop/a", ""))
        .await;
    allowed.unwrap();
    for denied in [
        client
            .call::<HeaderResponse>("KV/Range", &range("shop", "shoq"))
            .await,
        client.call("KV/Put", &put("shop/a", "1")).await,
    ] {
        assert_eq!(
            denied.unwrap_err(),
            (7, "etcdserver: permission denied".to_owned())
        );
    }
    client.token = Some("swk-2".to_owned());
    let wrong = client
        .call::<RangeResponse>("KV/Range", &range("shop/a", ""))
        .await;
    assert_eq!(
        wrong.unwrap_err(),
        (16, "etcdserver: invalid auth token".to_owned())
    );
    server.stop().await;
}

#[tokio::test]
async fn hostile_requests_fail_alone() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let garbage = Bytes::from_static(b"\0\0\0\0\x03\xff\xff\xff");
    // A message of 4 GiB, a compressed one, one that ends too early, garbage, and none.
    for (bytes, code) in [
        (Bytes::from_static(b"\0\xff\xff\xff\xff"), 3),
        (Bytes::from_static(b"\x01\0\0\0\0"), 12),
        (Bytes::from_static(b"\0\0\0\0\x09abc"), 13),
        (garbage, 13),
        (Bytes::new(), 13),
    ] {
        let mut stream = client.open("etcdserverpb.KV/Put").await;
        stream.send_raw(bytes.clone(), true);
        let failed = stream.next::<PutResponse>().await.unwrap_err();
        assert_eq!(failed.0, code, "{bytes:?}: {failed:?}");
    }
    let mut deep = TxnRequest::default();
    for _ in 0..40 {
        deep = TxnRequest {
            success: vec![op(Operation::Txn(deep))],
            ..TxnRequest::default()
        };
    }
    let refused = client
        .call::<TxnResponse>("KV/Txn", &deep)
        .await
        .unwrap_err();
    assert_eq!(refused.1, "etcdserver: too many operations in txn request");
    let mut unknown = client.open("other.Service/Method").await;
    unknown.send(&AnyRequest {});
    assert_eq!(unknown.next::<AnyRequest>().await.unwrap_err().0, 12);
    // Fields of newer versions are ignored: field 99 follows the key.
    let mut stream = client.open("etcdserverpb.KV/Put").await;
    stream.send_raw(
        Bytes::from_static(b"\0\0\0\0\x06\x0a\x01a\x98\x06\x01"),
        true,
    );
    stream.next::<PutResponse>().await.unwrap();
    server.stop().await;
}

#[tokio::test]
async fn a_client_that_does_not_speak_http_is_disconnected() {
    let server = TestServer::new().await;
    let mut stream = server.env.net.connect(&server.address).await.unwrap();
    stream.write_all(b"SSH-2.0-client\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let reading = stream.read_to_end(&mut answer);
    let limit = Duration::from_secs(5);
    let ended = server.env.clock.timeout(limit, reading).await;
    assert!(ended.is_ok(), "the server must close the connection");
    server.stop().await;
}

#[tokio::test]
async fn a_revocation_that_fails_after_its_first_entry_times_out() {
    use base::error::{Code, Error};
    use kv::command::LeaseDone;
    use state::command::{Done, Outcome};
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let ending = Outcome {
        done: Some(Done::Lease(LeaseDone::default())),
        ..Outcome::default()
    };
    let refused = Err(Error::new(Code::NoLeader, "no leader"));
    *server.reads.outcomes.lock().unwrap() = vec![refused.clone(), Ok(ending), refused];
    for text in ["etcdserver: no leader", "etcdserver: request timed out"] {
        let revoked = client
            .call::<HeaderResponse>("Lease/LeaseRevoke", &LeaseRequest { id: 7 })
            .await;
        assert_eq!(revoked.unwrap_err().1, text);
    }
    server.stop().await;
}

#[tokio::test]
async fn the_hash_of_the_keys_is_that_of_their_revision() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    let mut hashes = Vec::new();
    for (value, revision) in [("1", 0), ("2", 0), ("3", 1)] {
        let _: PutResponse = client.call("KV/Put", &put("a", value)).await.unwrap();
        let request = HashKvRequest { revision };
        let done: HashResponse = client.call("Maintenance/HashKV", &request).await.unwrap();
        hashes.push(done.hash);
    }
    assert_ne!(hashes[0], hashes[1]);
    assert_eq!(hashes[0], hashes[2]);
    server.stop().await;
}

#[tokio::test]
async fn an_import_counts_all_keys_of_its_source() {
    let server = TestServer::new().await;
    let mut client = server.client().await;
    for key in ["a", "b", "a"] {
        let _: PutResponse = client.call("KV/Put", &put(key, "1")).await.unwrap();
    }
    let (tasks, url) = (
        rt::TaskGroup::default(),
        format!("http://{}", server.address),
    );
    let source = Source::connect(&server.env, &tasks, &url, &PemFiles::default()).await;
    assert_eq!(source.unwrap().position().await, Ok((3, 2)));
    tasks.stop().await;
    server.stop().await;
}
