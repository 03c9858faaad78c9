//! Tests of topics, records and consumer groups over HTTP.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::test_server::TestServer;
use access::AuthMode;
use bytes::Bytes;
use kafka::Broker;
use kafka::broker::TopicLayout;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use stream::group::{GroupInfo, MemberInfo, Sender};
use stream::offsets::{Commit, Committed};

/// Creates the objects that the documentation names: topic `orders`, consumer group `readers`, and
/// a group `new`, which the sample requests delete.
pub(crate) async fn create_sample_streams(world: &TestServer) {
    let shape = TopicLayout {
        partitions: Some(3),
        replicas: None,
    };
    let creating = world
        .broker
        .create_topic("", "orders", shape, BTreeMap::new(), false);
    creating.await.unwrap();
    for group in ["new", "readers"] {
        commit(world, group, 0, 0).await;
    }
}

async fn commit(world: &TestServer, group: &str, partition: i32, offset: i64) {
    let sender = Sender {
        group: group.to_owned(),
        generation: -1,
        ..Sender::default()
    };
    let commit = Commit {
        topic: "orders".to_owned(),
        partition,
        committed: Committed {
            offset,
            ..Committed::default()
        },
    };
    let committing = world.broker.commit_offsets(&sender, vec![commit]);
    committing.await.unwrap();
}

/// Sends a request that succeeds.
async fn ok(world: &TestServer, method: &str, target: &str, body: Value) -> Value {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let (status, answer) = world.json(method, target, &body).await;
    assert!(
        (200..300).contains(&status),
        "{method} {target}: {status} {answer}"
    );
    answer
}

async fn get(world: &TestServer, target: &str) -> Value {
    ok(world, "GET", target, Value::Null).await
}

/// Sends a request that fails. Returns the code and the whole text of the error.
async fn error(world: &TestServer, method: &str, target: &str, body: Value) -> (String, String) {
    let (status, answer) = world.json(method, target, &body.to_string()).await;
    assert!(status >= 400, "{method} {target}: {answer}");
    (
        answer["code"].as_str().unwrap().to_owned(),
        answer.to_string(),
    )
}

fn values(answer: &Value) -> Vec<&str> {
    let records = answer["records"].as_array().unwrap().iter();
    records
        .map(|record| record["value"].as_str().unwrap())
        .collect()
}

#[tokio::test]
async fn topic_is_created_changed_and_deleted() {
    let world = TestServer::with_streams().await;
    let topic = json!({"name": "orders", "partitions": 2, "settings": {"retention.ms": "5000"}});
    let created = ok(&world, "POST", "/v1/topics", topic.clone()).await;
    let expected = json!({"name": "orders", "partitions": 2, "replicas": 1, "under_replicated": 0,
        "without_leader": 0, "full": 0});
    assert_eq!(created, expected);
    let (code, text) = error(&world, "POST", "/v1/topics", topic).await;
    assert!(
        code == "conflict" && text.contains("already exists"),
        "{text}"
    );
    let listed = get(&world, "/v1/topics?name_prefix=ord").await;
    assert_eq!(listed["topics"], json!([expected]));
    assert_eq!(
        get(&world, "/v1/topics?name_prefix=x").await["topics"],
        json!([])
    );

    let change = json!({"settings": {"retention.ms": null, "retention.bytes": "900"}});
    ok(&world, "PUT", "/v1/topics/orders/settings", change).await;
    let grown = ok(
        &world,
        "POST",
        "/v1/topics/orders/partitions",
        json!({"partitions": 3}),
    );
    assert_eq!(grown.await["partitions"], 3);
    let shown = get(&world, "/v1/topics/orders").await;
    let settings = shown["settings"].as_array().unwrap().iter();
    let own: Vec<&Value> = settings
        .filter(|setting| setting["is_default"] == false)
        .collect();
    assert_eq!(own.len(), 1);
    assert_eq!(
        (&own[0]["name"], &own[0]["value"]),
        (&json!("retention.bytes"), &json!("900"))
    );
    let partition = &shown["partitions"][2];
    assert_eq!(partition["leader"]["name"], "n1");
    assert_eq!(
        (&partition["replicas"], &partition["end_offset"]),
        (&json!(["n1"]), &json!(0))
    );

    let wrong = json!({"settings": {"retention.days": "7"}});
    let (code, text) = error(&world, "PUT", "/v1/topics/orders/settings", wrong).await;
    assert!(
        code == "invalid_argument" && text.contains("retention.days"),
        "{text}"
    );
    let fewer = json!({"partitions": 1});
    let (code, _) = error(&world, "POST", "/v1/topics/orders/partitions", fewer).await;
    assert_eq!(code, "invalid_argument");

    ok(&world, "DELETE", "/v1/topics/orders", Value::Null).await;
    let (code, _) = error(&world, "GET", "/v1/topics/orders", Value::Null).await;
    assert_eq!(code, "not_found");
    world.stop().await;
}

#[tokio::test]
async fn records_are_read_as_they_were_written() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    let first = json!({"key": "k", "value": "a", "time_ms": 1_000,
        "headers": [{"name": "trace", "value": "7"}, {"name": "raw", "value_base64": "/w=="}]});
    let second = json!({"key_base64": "/wA=", "time_ms": 2_000});
    let body = json!({"partition": 1, "records": [first, second]});
    let produced = ok(&world, "POST", "/v1/topics/orders/records", body).await;
    let expected = json!({"topic": "orders", "partition": 1, "offset": 0, "count": 2});
    assert_eq!(produced, expected);
    let path = "/v1/topics/orders/partitions/1/records";
    let read = get(&world, path).await;
    let mut expected = [first, second];
    (expected[0]["offset"], expected[1]["offset"]) = (json!(0), json!(1));
    assert_eq!(read["records"], json!(expected));
    assert_eq!(
        (&read["next_offset"], &read["end_offset"]),
        (&json!(2), &json!(2))
    );
    for (query, count, next) in [
        ("offset=1", 1, 2),
        ("offset=end", 0, 2),
        ("limit=1", 1, 1),
        ("time_ms=1500", 1, 2),
        ("time_ms=2500", 0, 2),
    ] {
        let read = get(&world, &format!("{path}?{query}")).await;
        assert_eq!(read["records"].as_array().unwrap().len(), count, "{query}");
        assert_eq!(read["next_offset"], next, "{query}");
    }
    let (code, text) = error(&world, "GET", &format!("{path}?offset=3"), Value::Null).await;
    assert!(
        code == "future_revision" && text.contains("ends at 2"),
        "{text}"
    );
    let path = "/v1/topics/orders/partitions/7/records";
    let (code, text) = error(&world, "GET", path, Value::Null).await;
    assert!(
        code == "not_found" && text.contains("from 0 to 2"),
        "{text}"
    );
    world.stop().await;
}

#[tokio::test]
async fn key_decides_the_partition() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    let send = |records: Value| {
        let body = json!({"records": records});
        ok(&world, "POST", "/v1/topics/orders/records", body)
    };
    assert_eq!(send(json!([{"key": "b"}])).await["partition"], 2);
    assert_eq!(
        send(json!([{"key": "d"}, {"value": "x"}])).await["partition"],
        2
    );
    assert_eq!(send(json!([{"key": "a"}])).await["partition"], 1);
    assert!(send(json!([{"value": "x"}])).await["partition"].as_u64() < Some(3));
    let both = json!({"records": [{"key": "b"}, {"key": "a"}]});
    let (code, text) = error(&world, "POST", "/v1/topics/orders/records", both).await;
    assert!(
        code == "invalid_argument" && text.contains("[1, 2]"),
        "{text}"
    );
    world.stop().await;
}

#[tokio::test]
async fn reader_waits_for_new_records() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    let path = "/v1/topics/orders/partitions/0/records?offset=end&wait_ms=30000";
    let write = async {
        world.env.clock.sleep(Duration::from_millis(200)).await;
        let body = json!({"partition": 0, "records": [{"value": "late"}]});
        ok(&world, "POST", "/v1/topics/orders/records", body).await
    };
    let began = world.env.clock.now();
    let (read, _) = futures::future::join(get(&world, path), write).await;
    assert_eq!(values(&read), ["late"]);
    assert!(world.env.clock.now().since(began) < Duration::from_secs(20));
    world.stop().await;
}

#[tokio::test]
async fn partition_of_another_manager_names_it() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    world.broker.set_leader(2);
    let records = json!({"records": [{"value": "x"}]});
    for (method, target, body) in [
        ("POST", "/v1/topics/orders/records", records),
        ("GET", "/v1/topics/orders/partitions/0/records", Value::Null),
        ("GET", "/v1/groups/readers", Value::Null),
    ] {
        let (status, answer) = world.json(method, target, &body.to_string()).await;
        assert_eq!(
            (status, &answer["code"]),
            (503, &json!("not_leader")),
            "{target}"
        );
        assert_eq!(answer["leader"]["http"], "n2.invalid:8000");
        assert_eq!(answer["outcome_unknown"], false);
    }
    let all = get(&world, "/admin/partitions").await;
    assert_eq!(all["partitions"][2]["leader"], "n2");
    for (id, name) in [(1, "n1"), (2, "n2"), (9, "none")] {
        let mut expected = all["partitions"].as_array().unwrap().clone();
        expected.retain(|partition| {
            partition["replicas"]
                .as_array()
                .unwrap()
                .contains(&json!(name))
        });
        let found = get(&world, &format!("/admin/brokers/{id}/partitions")).await;
        assert_eq!(found["count"], expected.len());
        assert_eq!(found["partitions"], json!(expected));
    }
    let health = get(&world, "/admin/partitions/health").await;
    assert_eq!(health, json!({"healthy": 3, "unhealthy": []}));
    // What other managers do not say is left out.
    let shown = get(&world, "/v1/topics/orders").await;
    assert_eq!(shown["partitions"][0]["leader"]["name"], "n2");
    assert_eq!(shown["partitions"][0]["end_offset"], Value::Null);
    world.stop().await;
}

#[tokio::test]
async fn paths_of_the_runbooks_export_topics_remove_a_manager_and_stop_writes() {
    use base::types::{GroupId, NodeId};
    use topics::{Broker, Partition, Topic};
    let world = TestServer::with_streams().await;
    world.cluster(|cluster| {
        let broker = Broker {
            address: "h:9092".to_owned(),
            ..Broker::default()
        };
        cluster.streams.brokers.insert(NodeId(1), broker);
        let partition = Partition {
            replicas: vec![NodeId(1)],
            ..Partition::default()
        };
        cluster.streams.partitions.insert(GroupId(4), partition);
        let topic = Topic {
            id: 1,
            replicas: 3,
            partitions: vec![GroupId(4)],
            settings: [("retention.ms".to_owned(), "5".to_owned())].into(),
            inherited: Default::default(),
            restored_ms: None,
        };
        cluster.streams.topics.insert("a".to_owned(), topic);
    });
    let exported = get(&world, "/admin/metadata/export").await;
    assert_eq!(exported["brokers"][0]["address"], "h:9092");
    let topic =
        json!({"name": "a", "replicas": 3, "settings": {"retention.ms": "5"}, "partitions": [[1]]});
    assert_eq!(exported["topics"], json!([topic]));

    // The first one is the leader, and has a replica.
    for (id, expected) in [(0, 400), (1, 409), (2, 200)] {
        let body = json!({ "broker_id": id }).to_string();
        let (status, answer) = world.json("POST", "/admin/cluster/leave", &body).await;
        assert_eq!(status, expected, "{answer}");
    }
    let changes = world.replica.lock().unwrap().changes.clone();
    assert_eq!(changes, [state::MemberChange::Remove { id: NodeId(2) }]);

    let off = r#"{"read_only":false}"#;
    assert_eq!(world.json("POST", "/admin/readonly", off).await.0, 400);
    assert_eq!(world.json("POST", "/admin/readonly", "").await.0, 200);
    assert_eq!(
        get(&world, "/v1/cluster/read-only").await["read_only"],
        true
    );
    world.stop().await;
}

#[tokio::test]
async fn group_shows_its_lag_and_is_reset() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    for time_ms in [1_000, 2_000, 3_000] {
        let body = json!({"partition": 0, "records": [{"value": "x", "time_ms": time_ms}]});
        ok(&world, "POST", "/v1/topics/orders/records", body).await;
    }
    commit(&world, "readers", 0, 1).await;
    let listed = get(&world, "/v1/groups?name_prefix=r").await;
    let expected =
        json!([{"name": "readers", "state": "Empty", "members": 0, "topics": ["orders"]}]);
    assert_eq!(listed["groups"], expected);
    let shown = get(&world, "/v1/groups/readers").await;
    assert_eq!(shown["lag"], 2);
    let row = json!([{"topic": "orders", "partition": 0, "offset": 1, "end_offset": 3, "lag": 2}]);
    assert_eq!(shown["offsets"], row);

    let report = crate::topics::metrics::report(&*world.broker, 1);
    assert_eq!(report.lags[&("readers".to_owned(), "orders".to_owned())], 2);
    assert_eq!(
        (report.partitions.len(), report.partitions[0].end_offset),
        (3, 3)
    );
    let elsewhere = crate::topics::metrics::report(&*world.broker, 2);
    assert!(elsewhere.partitions.is_empty() && elsewhere.lags.is_empty());

    let path = "/v1/groups/readers/offsets";
    for (to, offset) in [
        (json!("end"), 3),
        (json!("start"), 0),
        (json!({"offset": 99}), 3),
        (json!({"time_ms": 1_500}), 1),
    ] {
        let dry = ok(&world, "POST", path, json!({"to": to, "dry_run": true})).await;
        assert_eq!(dry["offsets"][0]["offset"], offset, "{to}");
        let shown = get(&world, "/v1/groups/readers").await;
        assert_eq!(dry["offsets"][0]["before"], shown["offsets"][0]["offset"]);
        ok(&world, "POST", path, json!({"to": to})).await;
        let shown = get(&world, "/v1/groups/readers").await;
        assert_eq!(shown["offsets"][0]["offset"], offset, "{to}");
    }
    let all = json!({"to": "start", "topic": "orders"});
    let reset = ok(&world, "POST", "/v1/groups/fresh/offsets", all).await;
    assert_eq!(reset["offsets"].as_array().unwrap().len(), 3);
    let (code, _) = error(
        &world,
        "POST",
        "/v1/groups/none/offsets",
        json!({"to": "end"}),
    )
    .await;
    assert_eq!(code, "not_found");

    ok(&world, "DELETE", "/v1/groups/readers", Value::Null).await;
    let (code, _) = error(&world, "DELETE", "/v1/groups/readers", Value::Null).await;
    assert_eq!(code, "not_found");
    world.stop().await;
}

#[tokio::test]
async fn group_with_members_is_not_reset() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    // Version 0, topic `orders` with partition 1, no user data.
    let assignment = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\x01\xff\xff\xff\xff";
    let member = MemberInfo {
        member_id: "shop-1".to_owned(),
        instance_id: None,
        client_id: "shop".to_owned(),
        client_host: "10.0.0.9".to_owned(),
        metadata: Bytes::new(),
        assignment: Bytes::from_static(assignment),
    };
    let group = GroupInfo {
        group_type: "classic",
        state: "Stable",
        protocol_type: "consumer".to_owned(),
        protocol: "range".to_owned(),
        members: vec![member],
    };
    world.broker.set_group("readers", group);
    let shown = get(&world, "/v1/groups/readers").await;
    assert_eq!(shown["members"][0]["client_id"], "shop");
    let read = json!({"topic": "orders", "partition": 1, "end_offset": 0, "member": "shop-1"});
    assert_eq!(shown["offsets"][1], read);
    let path = "/v1/groups/readers/offsets";
    let (code, text) = error(&world, "POST", path, json!({"to": "end"})).await;
    assert!(code == "conflict" && text.contains("has members"), "{text}");
    let (code, _) = error(&world, "DELETE", "/v1/groups/readers", Value::Null).await;
    assert_eq!(code, "conflict");
    world.stop().await;
}

#[tokio::test]
async fn manager_without_streams_says_how_to_turn_them_on() {
    let world = TestServer::new().await;
    let (code, text) = error(&world, "GET", "/v1/topics", Value::Null).await;
    assert!(
        code == "conflict" && text.contains("listen.kafka"),
        "{text}"
    );
    world.stop().await;
}

#[tokio::test]
async fn permissions_are_limited_to_topics_and_groups() {
    let world = TestServer::with_streams().await;
    create_sample_streams(&world).await;
    let grants = [
        "read:topic/ord",
        "operate:topic/tmp-",
        "read:group/readers",
        "operate:group/mine",
    ];
    let key = crate::access::http_tests::set_up(&world, AuthMode::Required, &grants);
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
    let records = r#"{"records":[{"value":"x"}]}"#;
    for (method, target, body, missing) in [
        ("POST", "/v1/topics", r#"{"name":"tmp-1"}"#, ""),
        (
            "POST",
            "/v1/topics",
            r#"{"name":"new"}"#,
            "operate:topic/new",
        ),
        ("POST", "/v1/topics/tmp-1/records", records, ""),
        (
            "POST",
            "/v1/topics/orders/records",
            records,
            "operate:topic/orders",
        ),
        ("GET", "/v1/topics/orders/partitions/0/records", "", ""),
        ("GET", "/v1/topics", "", "read:topic/"),
        ("GET", "/v1/topics?name_prefix=ord", "", ""),
        ("GET", "/v1/groups/readers", "", ""),
        (
            "POST",
            "/v1/groups/mine/offsets",
            r#"{"to":"end","topic":"orders"}"#,
            "",
        ),
        (
            "POST",
            "/v1/groups/mine/offsets",
            r#"{"to":"end","topic":"new"}"#,
            "read:topic/new",
        ),
        ("GET", "/v1/groups/others", "", "read:group/others"),
        ("DELETE", "/v1/groups/readers", "", "operate:group/readers"),
    ] {
        let sending = world.request_with_headers(method, target, &headers, body.as_bytes());
        let (status, text) = sending.await;
        match missing {
            "" => assert!(status < 300, "{method} {target}: {text}"),
            permission => {
                assert_eq!(status, 403, "{method} {target}: {text}");
                assert!(
                    text.contains(&format!("the permission `{permission}`")),
                    "{text}"
                );
            }
        }
    }
    world.stop().await;
}

#[tokio::test]
async fn a_manager_that_may_be_behind_does_not_call_a_topic_missing() {
    let world = TestServer::with_streams().await;
    assert_eq!(world.request("DELETE", "/v1/topics/new", b"").await.0, 404);
    world.replica.lock().unwrap().has_no_leader = true;
    let (status, text) = world.request("DELETE", "/v1/topics/new", b"").await;
    assert!(status >= 503, "{text}");
    world.stop().await;
}
