//! Tests of lists in pages, of watches, and of conditions on services.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::test_server::{TestServer, parse};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn spec(name: &str, program: &str) -> String {
    json!({ "name": name, "command": [program], "replicas": 0, "labels": { "of": name } })
        .to_string()
}

/// Puts a service with a condition. Returns status, `ETag` and body.
async fn put(world: &TestServer, condition: &str, body: &str) -> (u16, String, Value) {
    let name: Value = serde_json::from_str(body).unwrap();
    let name = name["name"].as_str().unwrap();
    let length = body.len();
    let request = format!(
        "PUT /v1/services/{name} HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/json\r\n\
         {condition}content-length: {length}\r\n\r\n{body}"
    );
    let answer = world.raw(request.as_bytes()).await;
    let (status, text) = parse(&answer);
    let tag = answer.lines().find_map(|line| line.strip_prefix("etag: "));
    let value = serde_json::from_str(&text).unwrap();
    (status, tag.unwrap_or_default().to_owned(), value)
}

#[tokio::test]
async fn put_creates_or_updates_as_its_condition_says() {
    let world = TestServer::new().await;
    let (status, _, error) = put(&world, "if-match: *\r\n", &spec("web", "a")).await;
    assert_eq!(
        (status, &error["code"]),
        (412, &json!("precondition_failed"))
    );
    let (status, first, web) = put(&world, "", &spec("web", "a")).await;
    assert_eq!((status, &web["version"]), (201, &json!(1)), "{web}");
    assert_eq!(first, format!("\"{}-1\"", web["id"]));
    let (status, same, _) = put(&world, "", &spec("web", "a")).await;
    assert_eq!((status, &same), (200, &first), "nothing has changed");
    let matching = format!("if-match: {first}\r\n");
    let (status, second, _) = put(&world, &matching, &spec("web", "b")).await;
    assert_eq!((status, second), (200, first.replace("-1\"", "-2\"")));
    let (status, _, error) = put(&world, &matching, &spec("web", "c")).await;
    assert_eq!(status, 412, "{error}");
    let (status, _, _) = put(&world, "if-none-match: *\r\n", &spec("web", "c")).await;
    assert_eq!(status, 412);
    let (status, _, _) = put(&world, "if-none-match: *\r\n", &spec("api", "a")).await;
    assert_eq!(status, 201);
    for wrong in ["if-match: \"x\"\r\n", "if-match: *\r\nif-none-match: *\r\n"] {
        assert_eq!(
            put(&world, wrong, &spec("web", "c")).await.0,
            400,
            "{wrong}"
        );
    }
    world.stop().await;
}

#[tokio::test]
async fn lists_have_pages_and_filters() {
    let world = TestServer::new().await;
    for name in ["a1", "a2", "a3", "b1"] {
        put(&world, "", &spec(name, "x")).await;
    }
    let names = |page: &Value| {
        let services = page["services"].as_array().unwrap().iter();
        let names = services.map(|service| service["name"].as_str().unwrap().to_owned());
        names.collect::<Vec<_>>()
    };
    let (_, first) = world
        .json("GET", "/v1/services?name_prefix=a&limit=2", "")
        .await;
    assert_eq!(names(&first), ["a1", "a2"]);
    let token = first["continue"].as_str().unwrap();
    let target = format!("/v1/services?name_prefix=a&limit=2&continue={token}");
    let (_, last) = world.json("GET", &target, "").await;
    assert_eq!(names(&last), ["a3"]);
    assert_eq!(last.get("continue"), None);
    let (_, selected) = world.json("GET", "/v1/services?label=of=b1", "").await;
    assert_eq!(names(&selected), ["b1"]);
    for wrong in ["limit=0", "continue=x"] {
        let (status, error) = world
            .json("GET", &format!("/v1/services?{wrong}"), "")
            .await;
        assert_eq!(status, 400, "{error}");
    }
    crate::services::tests::load_sample_fleet(&world).await;
    for (filter, ids) in [
        ("", json!([7, 6])),
        ("?state=running", json!([7])),
        ("?service=web&node=w1&limit=1", json!([7])),
        ("?node=w2", json!([])),
    ] {
        let (_, page) = world.json("GET", &format!("/v1/tasks{filter}"), "").await;
        let tasks = page["tasks"].as_array().unwrap().iter();
        let found: Value = tasks.map(|task| task["id"].clone()).collect();
        assert_eq!(found, ids, "{filter}");
    }
    let (_, workers) = world
        .json("GET", "/v1/nodes?role=worker&label=zone=south", "")
        .await;
    assert_eq!(workers["nodes"].as_array().map(Vec::len), Some(2));
    world.stop().await;
}

/// An open event stream, with the text received so far.
struct Events {
    stream: rt::Stream,
    text: String,
}

impl Events {
    async fn open(world: &TestServer, target: &str) -> Events {
        let mut stream = world.env.net.connect(&world.address).await.unwrap();
        let request = format!("GET {target} HTTP/1.1\r\nhost: x\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let text = String::new();
        Events { stream, text }
    }

    /// Reads until `wanted` arrives. Returns everything up to it.
    async fn until(&mut self, world: &TestServer, wanted: &str) -> String {
        let reading = async {
            let mut part = [0; 4096];
            while !self.text.contains(wanted) {
                let count = self.stream.read(&mut part).await.unwrap();
                assert!(count > 0, "the stream ended: {}", self.text);
                self.text += &String::from_utf8_lossy(&part[..count]);
            }
        };
        let clock = &world.env.clock;
        let waited = clock.timeout(Duration::from_secs(3), reading).await;
        assert!(waited.is_ok(), "no {wanted}: {}", self.text);
        let end = self.text.find(wanted).unwrap() + wanted.len();
        self.text.drain(..end).collect()
    }
}

#[tokio::test]
async fn watch_continues_where_the_list_ended() {
    let world = TestServer::new().await;
    put(&world, "", &spec("web", "a")).await;
    let (_, list) = world.json("GET", "/v1/services", "").await;
    let after = &list["applied_index"];
    put(&world, "", &spec("api", "a")).await;
    let mut events = Events::open(&world, &format!("/v1/watch/services?after={after}")).await;
    // The state at the list is not kept here, so the watch begins with an older one.
    let text = events.until(&world, "event: progress").await;
    assert!(
        text.contains("event: put") && text.contains("\"name\":\"api\""),
        "{text}"
    );
    put(&world, "", &spec("web", "b")).await;
    let text = events.until(&world, "\"version\":2").await;
    assert!(text.contains("\"name\":\"web\""), "{text}");
    world.json("DELETE", "/v1/services/api", "").await;
    events.until(&world, "\"removing\":true").await;
    // A restarted client continues with the last `id`.
    let (_, now) = world.json("GET", "/v1/services", "").await;
    let target = format!("/v1/watch/services?after={}", now["applied_index"]);
    let mut events = Events::open(&world, &target).await;
    let text = events.until(&world, "event: progress").await;
    assert!(!text.contains("event: put"), "{text}");
    world.stop().await;
}

#[tokio::test]
async fn watches_end_on_a_node_that_is_cut_off_unless_they_are_local() {
    let world = TestServer::new().await;
    let mut services = Events::open(&world, "/v1/watch/services").await;
    let mut events = Events::open(&world, "/v1/events/follow").await;
    let mut local = Events::open(&world, "/v1/watch/services?consistency=local").await;
    world.replica.lock().unwrap().is_cut_off = true;
    services.until(&world, "no_leader").await;
    events.until(&world, "no_leader").await;
    for _ in 0..5 {
        local.until(&world, "event: progress").await;
    }
    world.stop().await;
}

#[tokio::test]
async fn watch_of_tasks_follows_its_filter() {
    let world = TestServer::new().await;
    crate::services::tests::load_sample_fleet(&world).await;
    world.cluster(|cluster| cluster.index = 1);
    let mut all = Events::open(&world, "/v1/watch/tasks?after=0&node=w1").await;
    let text = all.until(&world, "event: progress").await;
    assert_eq!(text.matches("event: put").count(), 2, "{text}");
    let mut new = Events::open(&world, "/v1/watch/tasks?service=web").await;
    let text = new.until(&world, "event: progress").await;
    assert!(!text.contains("event: put"), "{text}");
    world.cluster(|cluster| {
        cluster.index = 2;
        cluster.fleet.view.tasks.remove(&base::types::TaskId(6));
    });
    for events in [&mut all, &mut new] {
        events
            .until(&world, "event: delete\ndata: {\"id\":6}")
            .await;
    }
    let (status, error) = world.json("GET", "/v1/watch/tasks?after=999", "").await;
    assert_eq!((status, &error["code"]), (503, &json!("too_stale")));
    world.stop().await;
}
