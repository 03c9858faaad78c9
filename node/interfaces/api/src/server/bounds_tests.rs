//! Tests what one client can use up: memory, connections and processor time.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::access::http_tests::set_up;
use crate::server::contract_tests::sample;
use crate::services::tests::load_sample_fleet;
use crate::test_server::TestServer;
use access::AuthMode;
use api_types::operations::Id;
use base::config::Limits;
use base::records::Event;
use base::types::{ServiceId, TaskId, WorkerId};
use rt::Stream;
use scheduler::model::{Service, Status, Task, Worker};
use serde_json::{Value, json};
use service::Spec;
use service::spec::{Mode, Mount};
use state::cluster::EVENTS_MAX;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Opens a connection and sends `bytes` on it.
async fn send(world: &TestServer, bytes: &[u8]) -> Stream {
    let mut stream = world.env.net.connect(&world.address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

#[tokio::test]
async fn clients_cannot_keep_workers_out() {
    let world = TestServer::with(Limits {
        connections_max: 20,
        ..Limits::default()
    })
    .await;
    let mut held = Vec::new();
    for _ in 0..20 {
        let mut stream = send(&world, b"GET /v1/watch HTTP/1.1\r\nhost: x\r\n\r\n").await;
        let mut part = [0; 12];
        stream.read_exact(&mut part).await.unwrap();
        held.push((stream, part));
    }
    let served = held.iter().filter(|(_, part)| part == b"HTTP/1.1 200");
    assert_eq!(served.count(), 10, "clients get half of the connections");
    let (status, error) = world.json("GET", "/v1/kv/a", "").await;
    assert_eq!((status, &error["code"]), (429, &json!("overloaded")));
    let (path, body) = sample(Id::SendHeartbeat);
    let (status, answer) = world.json("POST", &path, &body).await;
    assert_eq!(status, 200, "{answer}");
    world.stop().await;
}

#[tokio::test]
async fn strangers_cannot_take_all_connections() {
    let (workers_path, _) = sample(Id::PollEndpoints);
    for path in [None, Some("/health"), Some(workers_path.as_str())] {
        let world = TestServer::with(Limits {
            connections_max: 8,
            ..Limits::default()
        })
        .await;
        let key = set_up(&world, AuthMode::Required, &["read"]);
        let headers = format!("authorization: Bearer {key}\r\n");
        let with_key = format!("GET /v1/cluster HTTP/1.1\r\nhost: x\r\n{headers}");
        let mut oldest = send(&world, format!("{with_key}\r\n").as_bytes()).await;
        oldest.read_exact(&mut [0; 12]).await.unwrap();
        let mut held = Vec::new();
        for _ in 0..16 {
            let head = path.map(|path| format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n"));
            let mut stream = send(&world, head.unwrap_or_default().as_bytes()).await;
            if path.is_some() {
                stream.read_exact(&mut [0; 12]).await.unwrap();
            }
            held.push(stream);
        }
        let asked = world.request_with_headers("GET", "/v1/cluster", &headers, b"");
        assert_eq!(asked.await.0, 200, "{path:?}");
        let again = format!("{with_key}connection: close\r\n\r\n");
        oldest.write_all(again.as_bytes()).await.unwrap();
        let mut rest = String::new();
        oldest.read_to_string(&mut rest).await.unwrap();
        assert!(rest.contains("HTTP/1.1 200"), "it was evicted: {rest}");
        world.stop().await;
    }
}

#[tokio::test]
async fn large_bodies_wait_for_memory_and_small_ones_do_not() {
    let world = TestServer::with(Limits {
        slow_client_ms: 1_500,
        ..Limits::default()
    })
    .await;
    let clock = &world.env.clock;
    // They want more than the share of their address, and never arrive whole.
    let mut held = Vec::new();
    for _ in 0..180 {
        let head = b"PUT /v1/kv/a HTTP/1.1\r\nhost: x\r\ncontent-length: 1572864\r\n\r\nabc";
        held.push(send(&world, head).await);
    }
    let began = clock.now();
    assert_eq!(
        world.request("PUT", "/v1/kv/small", &[b'v'; 9_000]).await.0,
        201
    );
    let small = clock.now().since(began);
    let status = world
        .request("PUT", "/v1/kv/large", &[b'v'; 1 << 20])
        .await
        .0;
    let large = clock.now().since(began);
    // It waits until the other requests have timed out, or is rejected as overloaded.
    assert!(status == 201 || status == 429, "{status}");
    assert!(
        large > small + Duration::from_millis(500),
        "{small:?}, {large:?}"
    );
    world.stop().await;
}

/// The worker routes accept longer bodies than all others.
#[tokio::test]
async fn strangers_cannot_block_large_writes() {
    let world = TestServer::new().await;
    let key = set_up(&world, AuthMode::Required, &["operate"]);
    let mut held = Vec::new();
    for id in [Id::SendReports, Id::RegisterWorker].repeat(40) {
        let (path, _) = sample(id);
        let head = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 16000000\r\n\r\n{{");
        held.push(send(&world, head.as_bytes()).await);
    }
    let headers = format!("authorization: Bearer {key}\r\n");
    let writing = world.request_with_headers("PUT", "/v1/kv/a", &headers, &[b'v'; 100_000]);
    let written = world
        .env
        .clock
        .timeout(Duration::from_secs(2), writing)
        .await;
    assert_eq!(written.unwrap().0, 201);
    world.stop().await;
}

#[tokio::test]
async fn worker_with_4000_tasks_can_report_all() {
    let world = TestServer::new().await;
    let tasks = (1..=4_000).map(|id| {
        let message = "m".repeat(500);
        json!({"number": id, "task": id, "state": "running", "attempts": 1, "message": message})
    });
    let report =
        json!({"worker": 1, "epoch": 3, "incarnation": "7", "reports": tasks.collect::<Vec<_>>()});
    let report = report.to_string();
    assert!(report.len() > 2 << 20);
    let (status, answer) = world
        .json("POST", "/v1/workers/report?cluster=abc", &report)
        .await;
    assert_eq!(status, 200, "{answer}");
    // Other routes have the ordinary limit.
    let (status, _) = world.request("PUT", "/v1/kv/a", report.as_bytes()).await;
    assert_eq!(status, 413);
    world.stop().await;
}

#[tokio::test]
async fn worker_with_4000_tasks_can_register() {
    let world = TestServer::new().await;
    let (path, body) = sample(Id::RegisterWorker);
    let mut body: Value = serde_json::from_str(&body).unwrap();
    let task = json!({"state": "running", "attempts": 1, "message": "m".repeat(500)});
    let tasks = (1..=4_000).map(|id| (id.to_string(), task.clone()));
    body["worker_state"]["tasks"] = tasks.collect();
    let body = body.to_string();
    assert!(body.len() > Limits::default().body_bytes_max);
    let (status, answer) = world.json("POST", &path, &body).await;
    assert_eq!(status, 200, "{answer}");
    // Callers without a certificate have a lower limit.
    set_up(&world, AuthMode::Required, &["read"]);
    let (status, answer) = world.json("POST", &path, &body).await;
    assert_eq!(status, 413, "{answer}");
    world.stop().await;
}

/// A full cluster: 500 workers without free capacity, and 5,000 pending tasks.
async fn fill_cluster(world: &TestServer) {
    load_sample_fleet(world).await;
    world.cluster(|cluster| {
        for id in 1_000..1_500 {
            let worker = Worker {
                id: WorkerId(id),
                name: format!("full{id}"),
                status: Status::Ready,
                ..Worker::default()
            };
            cluster.fleet.view.workers.insert(worker.id, worker);
        }
        let service = cluster.fleet.view.services.get_mut(&ServiceId(3)).unwrap();
        let spec = std::sync::Arc::make_mut(&mut service.current.spec);
        spec.resources.reservations.cpu_milli = 1_000_000;
        for slot in 1_000..6_000 {
            let task = Task {
                id: TaskId(slot),
                service: ServiceId(3),
                slot,
                version: 1,
                ..Task::default()
            };
            cluster.fleet.view.tasks.insert(task.id, task);
        }
    });
}

#[tokio::test]
async fn explanation_of_5000_pending_tasks_is_short() {
    let world = TestServer::new().await;
    fill_cluster(&world).await;
    let (status, text) = world.request("GET", "/v1/services/web/explain", b"").await;
    assert_eq!(status, 200);
    assert!(text.len() < 300 << 10, "{} bytes", text.len());
    let answer: serde_json::Value = serde_json::from_str(&text).unwrap();
    crate::server::contract_tests::assert_matches_schema("ExplainAnswer", &answer);
    let tasks = answer["tasks"].as_array().unwrap();
    assert_eq!(tasks.len(), 200);
    assert!(answer["left_out"].as_u64().unwrap() >= 4_800);
    let with_nodes = tasks.iter().filter(|task| task.get("nodes").is_some());
    assert_eq!(with_nodes.count(), 1, "the nodes are listed once");
    let summary = answer["summary"].to_string();
    assert!(
        summary.contains("5000 pending: waiting for a node"),
        "{summary}"
    );
    let (_, plan) = sample(Id::PlanService);
    let (status, plan) = world.json("POST", "/v1/plan", &plan).await;
    assert_eq!(status, 200);
    assert!(plan["pending"].as_array().unwrap().len() <= 100);
    world.stop().await;
}

#[tokio::test]
async fn explanation_of_tasks_with_own_volumes_and_a_long_constraint_is_short() {
    let world = TestServer::new().await;
    fill_cluster(&world).await;
    world.cluster(|cluster| {
        let service = cluster.fleet.view.services.get_mut(&ServiceId(3)).unwrap();
        let spec = std::sync::Arc::make_mut(&mut service.current.spec);
        spec.image = None;
        spec.placement.constraints = vec![format!("node.name=={}", "a".repeat(2_000))];
        spec.volumes = vec![Mount {
            per_replica: true,
            ..Mount::default()
        }];
    });
    let (status, text) = world.request("GET", "/v1/services/web/explain", b"").await;
    assert_eq!(status, 200);
    assert!(text.len() < 400 << 10, "{} bytes", text.len());
    assert!(text.contains("aaa...") && text.contains("only the first 200 tasks"));
    world.stop().await;
}

#[tokio::test]
async fn only_one_plan_is_computed_at_a_time() {
    let world = TestServer::new().await;
    let (_, spec) = sample(Id::PlanService);
    // The first plan keeps its permit while it waits for the state.
    world.replica.lock().unwrap().held_reads = Some(Vec::new());
    let length = spec.len();
    let first = format!(
        "POST /v1/plan?consistency=local&timeout_ms=600000 HTTP/1.1\r\nhost: x\r\n\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n{spec}"
    );
    let _first = send(&world, first.as_bytes()).await;
    // Another plan can get the permit before the first one.
    for attempt in 1.. {
        let (status, error) = world.json("POST", "/v1/plan?timeout_ms=20", &spec).await;
        if (status, &error["code"]) == (429, &json!("overloaded")) {
            break;
        }
        assert!(attempt < 100, "{error}");
    }
    world.replica.lock().unwrap().held_reads = None;
    assert_eq!(world.json("POST", "/v1/plan", &spec).await.0, 200);
    world.stop().await;
}

/// A body without a length reserves the memory for the longest one.
#[tokio::test]
async fn chunked_bodies_are_read_with_a_very_high_limit() {
    let world = TestServer::with(Limits {
        body_bytes_max: 1 << 30,
        ..Limits::default()
    })
    .await;
    let send_chunked = async |method: &str, path: &str, body: &str| {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
             content-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n\
             {length:x}\r\n{body}\r\n0\r\n\r\n"
        );
        let mut stream = send(&world, request.as_bytes()).await;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        crate::test_server::parse(&answer)
    };
    assert_eq!(send_chunked("PUT", "/v1/kv/a", "value").await.0, 201);
    // Callers without a certificate have less memory.
    set_up(&world, AuthMode::Required, &["read"]);
    let (path, body) = sample(Id::RegisterWorker);
    let with_length = world.request("POST", &path, body.as_bytes()).await;
    assert_eq!(send_chunked("POST", &path, &body).await, with_length);
    world.stop().await;
}

/// CPU time of this thread, which runs the API server too.
fn thread_cpu_time() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(now).unwrap()
}

#[tokio::test]
async fn lists_do_not_scan_all_tasks_for_each_row() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    world.cluster(|cluster| {
        let spec = Spec::new("many", &["a"]);
        for id in 1_000..5_000 {
            let worker = Worker {
                id: WorkerId(id),
                name: format!("w{id}"),
                ..Worker::default()
            };
            cluster.fleet.view.workers.insert(worker.id, worker);
            let service = Service::new(ServiceId(id), spec.clone());
            cluster.fleet.view.services.insert(service.id, service);
        }
        for id in 1_000..21_000 {
            let task = Task {
                id: TaskId(id),
                service: ServiceId(1_000 + id % 4_000),
                worker: Some(WorkerId(1_000 + id % 4_000)),
                ..Task::default()
            };
            cluster.fleet.view.tasks.insert(task.id, task);
        }
    });
    for path in ["/v1/nodes", "/v1/services"] {
        let began = thread_cpu_time();
        let (status, text) = world.request("GET", path, b"").await;
        assert_eq!(status, 200, "{text}");
        let spent = thread_cpu_time().saturating_sub(began);
        assert!(spent < Duration::from_secs(1), "{path}: {spent:?}");
    }
    world.stop().await;
}

/// A worker that is down counts for a global service only if it has one of its tasks.
#[tokio::test]
async fn global_service_does_not_scan_its_tasks_for_each_worker() {
    let world = TestServer::new().await;
    world.cluster(|cluster| {
        let mut spec = Spec::new("agent", &["a"]);
        spec.mode = Mode::Global;
        let service = Service::new(ServiceId(1_000), spec);
        cluster.fleet.view.services.insert(service.id, service);
        for id in 1_000..21_000 {
            let worker = Worker {
                id: WorkerId(id),
                status: Status::Down,
                ..Worker::default()
            };
            cluster.fleet.view.workers.insert(worker.id, worker);
        }
        for id in 1_000..11_000 {
            let task = Task {
                id: TaskId(id),
                service: ServiceId(1_000),
                slot: id,
                worker: Some(WorkerId(id)),
                ..Task::default()
            };
            cluster.fleet.view.tasks.insert(task.id, task);
        }
    });
    let began = thread_cpu_time();
    let (status, answer) = world.json("GET", "/v1/services", "").await;
    let spent = thread_cpu_time().saturating_sub(began);
    assert_eq!(status, 200, "{answer}");
    assert_eq!(answer["services"][0]["desired_tasks"], 10_000, "{answer}");
    assert!(spent < Duration::from_secs(1), "{spent:?}");
    world.stop().await;
}

pub(crate) fn event(at: u64, service: Option<ServiceId>) -> Event {
    Event {
        time_ms: at,
        kind: "task.failed".to_owned(),
        service,
        service_name: service.map(|_| "gone".to_owned()),
        task: None,
        worker: None,
        topic: None,
        user: None,
        message: format!("at {at}"),
    }
}

#[tokio::test]
async fn event_stream_reports_gaps() {
    let world = TestServer::new().await;
    world.cluster(|cluster| drop(cluster.events.insert((10, 0), event(10, None))));
    let ask = b"GET /v1/events/follow?after=9 HTTP/1.1\r\nhost: x\r\n\r\n";
    let mut stream = send(&world, ask).await;
    let mut text = String::new();
    let mut part = [0; 4096];
    while !text.contains("progress") {
        let count = stream.read(&mut part).await.unwrap();
        text += &String::from_utf8_lossy(&part[..count]);
    }
    assert!(!text.contains("event: gap"), "{text}");
    // A burst that drops events which this client has not seen.
    world.cluster(|cluster| {
        cluster.events = (0..EVENTS_MAX as u64)
            .map(|at| ((20 + at, 0), event(at, None)))
            .collect();
    });
    while !text.contains("event: gap") {
        let count = stream.read(&mut part).await.unwrap();
        assert!(count > 0, "{text}");
        text += &String::from_utf8_lossy(&part[..count]);
        assert!(!text.contains("at 4000"), "no gap was reported");
    }
    let (_, list) = world.json("GET", "/v1/events?after=10&limit=5", "").await;
    assert_eq!(list["gap"], true);
    let (_, list) = world.json("GET", "/v1/events?after=30&limit=5", "").await;
    assert_eq!(list["gap"], false);
    world.stop().await;
}

#[tokio::test]
async fn events_of_a_removed_service_are_found_by_its_name() {
    let world = TestServer::new().await;
    let spec = r#"{"name":"short","command":["x"]}"#;
    assert_eq!(world.json("POST", "/v1/services", spec).await.0, 201);
    let id = world
        .replica
        .lock()
        .unwrap()
        .cluster
        .fleet
        .service("short")
        .unwrap()
        .id;
    world.cluster(|cluster| cluster.fleet.view.services.remove(&id));
    let (_, list) = world.json("GET", "/v1/events?service=short", "").await;
    assert_eq!(list["events"][0]["service"], "short", "{list}");
    world.stop().await;
}
