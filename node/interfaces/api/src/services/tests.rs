//! Tests of the orchestration routes, against a test server with its own fleet.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::server::contract_tests::assert_matches_schema;
use crate::test_server::TestServer;

use access::Token;
use base::types::{Epoch, ServiceId, TaskId, WorkerId};
use fleet::WorkerDetails;
use identity::{ApiKey, Grants};
use scheduler::model::{Status, Task, Volume, Worker};
use serde_json::{Value, json};
use service::spec::{Amounts, Mount};
use service::{Spec, State};
use state::ClusterState;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use worker_protocol::report::Exit;

/// Loads a fleet with one object of each kind, and starts a worker that returns each request line
/// as task output.
pub(crate) async fn load_sample_fleet(world: &TestServer) {
    let mut listener = world.env.net.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_address();
    world.cluster(|cluster| {
        *cluster = sample_fleet();
        let task = &cluster.fleet.view.tasks[&TaskId(7)];
        let spec = cluster.fleet.view.services[&task.service]
            .current
            .spec
            .clone();
        cluster
            .fleet
            .specs
            .insert((task.service, task.version), spec);
        let w1 = cluster.fleet.worker_details.get_mut(&WorkerId(1)).unwrap();
        w1.address.clone_from(&address);
        let key = sample_api_key();
        cluster.access.api_keys.insert(key.id.clone(), key);
    });
    world.tasks.spawn(async move {
        const SESSIONS: [&str; 3] = ["/exec ", "/connect ", "/copy "];
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut part = [0; 4096];
            let count = stream.read(&mut part).await.unwrap_or(0);
            let asked = String::from_utf8_lossy(&part[..count]).into_owned();
            let line = match asked.lines().next().unwrap_or_default() {
                list if list.starts_with("GET /v1/tasks HTTP") => r#"{"tasks":[]}"#.to_owned(),
                post if post.starts_with("POST /v1/restart ") => {
                    r#"{"restarting":true}"#.to_owned()
                }
                files if files.starts_with("POST /v1/volumes ") => "{\"offset\":3}\n".to_owned(),
                logs if logs.starts_with("GET /v1/logs HTTP") => {
                    r#"[{"task":7,"service":"web","slot":1}]"#.to_owned()
                }
                start if SESSIONS.iter().any(|path| start.contains(path)) => {
                    r#"{"exec":1}"#.to_owned()
                }
                input if input.starts_with("POST /v1/tasks/") => {
                    r#"{"offset":0,"closed":false}"#.to_owned()
                }
                read if read.contains("/exec/") => {
                    r#"{"stdout_base64":"","stderr_base64":""}"#.to_owned()
                }
                other => other.to_owned(),
            };
            let length = line.len();
            let head = "HTTP/1.1 200 OK\r\nseaworthy-log-from: 3\r\nseaworthy-log-next: 9\r\n";
            let answer = format!("{head}content-length: {length}\r\n\r\n{line}");
            stream.write_all(answer.as_bytes()).await.ok();
        }
    });
}

/// The API key that the documentation names.
fn sample_api_key() -> ApiKey {
    let mut rng = rt::Rngs::from_seed([1; 32]).stream("test");
    let (grants, user) = (Grants::default(), "shop".parse().unwrap());
    let made = ApiKey::create(user, grants, &Grants::all(), None, 0, &mut rng);
    ApiKey {
        id: "0123456789ab".to_owned(),
        ..made.unwrap().1
    }
}

/// Creates a secret named `key`.
pub(crate) async fn create_sample_secret(world: &TestServer) {
    let secret = r#"{"name":"key","value":"aGVsbG8="}"#;
    let (status, text) = world
        .request("POST", "/v1/secrets", secret.as_bytes())
        .await;
    assert_eq!(status, 201, "{text}");
}

#[tokio::test]
async fn secret_values_are_never_returned() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    create_sample_secret(&world).await;
    world.cluster(|cluster| {
        let task = cluster.fleet.view.tasks.get_mut(&TaskId(7)).unwrap();
        task.secrets.insert("key".to_owned(), 1);
    });
    let value = r#"{"value":"aGVsbG8gYWdhaW4="}"#;
    let (status, written) = world.json("PUT", "/v1/secrets/key", value).await;
    assert_eq!((status, &written["version"]), (200, &json!(2)), "{written}");
    let (_, shown) = world.json("GET", "/v1/secrets/key", "").await;
    assert_eq!(
        (&shown["version"], &shown["bytes"]),
        (&json!(2), &json!(11))
    );
    assert_eq!(shown["tasks"], json!([{"task": 7, "version": 1}]));
    assert_eq!(shown["readable"], true);
    for (method, path, body, status, expected) in [
        (
            "POST",
            "/v1/secrets",
            r#"{"name":"key","value":"aGk="}"#,
            409,
            "update",
        ),
        (
            "PUT",
            "/v1/secrets/none",
            r#"{"value":"aGk="}"#,
            404,
            "create",
        ),
        (
            "PUT",
            "/v1/secrets/key",
            r#"{"value":"hunter2!"}"#,
            400,
            "base64",
        ),
        ("PUT", "/v1/secrets/key", r#"{"value":""}"#, 400, "0 bytes"),
        // Arrays with the right fields in the right order.
        ("POST", "/v1/secrets", r#"["b","aGk="]"#, 400, "JSON"),
        ("PUT", "/v1/secrets/key", r#"["aGk="]"#, 400, "JSON"),
        (
            "POST",
            "/v1/secrets/key/compare",
            r#"["aGk="]"#,
            400,
            "JSON",
        ),
        (
            "PUT",
            "/v1/secrets/key",
            r#"{"valve":"hunter2!"}"#,
            400,
            "line 1",
        ),
        (
            "PUT",
            "/v1/secrets/key",
            r#"{"value":["hunter2!"]}"#,
            400,
            "line 1",
        ),
        (
            "POST",
            "/v1/secrets",
            r#"{"name":"a/b","value":"aGk="}"#,
            400,
            "letters",
        ),
    ] {
        let (code, text) = world.request(method, path, body.as_bytes()).await;
        assert_eq!(code, status, "{text}");
        assert!(
            text.contains(expected) && !text.contains("hunter2"),
            "{text}"
        );
    }
    let long = vec![b'a'; 4 * (secrets::VALUE_BYTES_MAX / 3 + 1)];
    let long = String::from_utf8(long).unwrap();
    let body = json!({ "value": long }).to_string();
    let (code, text) = world
        .request("PUT", "/v1/secrets/key", body.as_bytes())
        .await;
    assert!(code == 400 && text.contains("65536"), "{code} {text}");
    let cluster = world.replica.lock().unwrap().cluster.clone();
    let kept = serde_json::to_string(&cluster.fleet.secrets["key"].versions).unwrap();
    assert!(!kept.contains("hello") && !kept.contains("aGVsbG8"));
    world.stop().await;
}

/// Two workers, the second one down; `web` with a running task and one that failed; a volume and a
/// token.
pub(crate) fn sample_fleet() -> ClusterState {
    let mut applied = ClusterState::default();
    for (id, status) in [(1, Status::Ready), (2, Status::Down)] {
        let id = WorkerId(id);
        let worker = Worker {
            id,
            name: format!("w{}", id.0),
            platform: "linux/amd64".to_owned(),
            labels: [("zone".to_owned(), "south".to_owned())].into(),
            capacity: Amounts {
                cpu_milli: 4_000,
                memory_bytes: 8 << 30,
            },
            status,
            epoch: Epoch(1),
            ..Worker::default()
        };
        applied.fleet.view.workers.insert(id, worker);
        let note = WorkerDetails {
            address: "127.0.0.1:1".to_owned(),
            ..WorkerDetails::default()
        };
        applied.fleet.worker_details.insert(id, note);
    }
    applied.backup.restored = Some(cluster_types::backup::RestoredFrom {
        cluster: base::types::ClusterId(5),
        index: base::types::Index(9),
        time_ms: 1,
        adopts_workers: false,
    });
    let mut spec = Spec::new("web", &["sleep", "1"]);
    spec.volumes.push(Mount {
        volume: "data".to_owned(),
        target: "/data".to_owned(),
        shared: true,
        ..Default::default()
    });
    let web = scheduler::model::Service::new(ServiceId(3), spec.clone());
    applied.fleet.view.services.insert(web.id, web);
    applied
        .fleet
        .service_details
        .insert(ServiceId(3), Default::default());
    applied
        .fleet
        .specs
        .insert((ServiceId(3), 1), spec.clone().into());
    for (id, state) in [(6, State::Failed), (7, State::Running)] {
        let task = Task {
            id: TaskId(id),
            service: ServiceId(3),
            slot: 1,
            version: 1,
            worker: Some(WorkerId(1)),
            epoch: Epoch(1),
            state,
            volumes: spec.volumes.clone(),
            reservations: Amounts {
                cpu_milli: 500,
                memory_bytes: 1 << 20,
            },
            ..Task::default()
        };
        applied.fleet.view.tasks.insert(task.id, task);
        let note = applied.fleet.task_details.or_default(TaskId(id));
        note.attempts = 1;
        note.message = format!("story of {id}");
        note.exit = (state == State::Failed).then_some(Exit {
            signal: Some(9),
            ..Exit::UNKNOWN
        });
    }
    applied.fleet.view.next_task = TaskId(8);
    let volume = Volume {
        name: "data".to_owned(),
        worker: Some(WorkerId(1)),
        ..Default::default()
    };
    applied.fleet.view.volumes.insert("data".to_owned(), volume);
    let token = Token {
        hash: "00".repeat(32),
        expires_ms: 5_000,
        ..Token::default()
    };
    applied.access.tokens.insert(5, token);
    applied
}

#[tokio::test]
async fn service_is_created_scaled_updated_and_removed() {
    let world = TestServer::new().await;
    let web = r#"{"name":"web","command":["sleep","1"],"replicas":2}"#;
    let (status, made) = world.json("POST", "/v1/services", web).await;
    assert_eq!((status, &made["version"]), (201, &json!(1)), "{made}");
    let (status, again) = world.json("POST", "/v1/services", web).await;
    assert_eq!((status, &again["code"]), (409, &json!("conflict")));
    let (status, scaled) = world
        .json("POST", "/v1/services/web/scale", r#"{"replicas":5}"#)
        .await;
    assert_eq!((status, &scaled["version"]), (200, &json!(2)));
    let (_, shown) = world.json("GET", "/v1/services/web", "").await;
    assert_eq!(shown["desired_tasks"], 5);
    assert_eq!(shown["converged"], false);
    let changed = r#"{"name":"web","command":["sleep","2"]}"#;
    let (status, other) = world.json("PUT", "/v1/services/api", changed).await;
    assert_eq!(status, 400, "{other}");
    assert!(
        other["message"]
            .as_str()
            .unwrap()
            .contains("cannot be renamed")
    );
    let (status, _) = world.json("DELETE", "/v1/services/web", "").await;
    assert_eq!(status, 200);
    world.stop().await;
}

#[tokio::test]
async fn not_found_errors_list_existing_names() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    for (path, hint) in [
        ("/v1/services/wob", "existing services: web"),
        ("/v1/nodes/w9", "existing nodes: n1, n2, w1, w2"),
        ("/v1/volumes/dota", "existing volumes: data"),
        (
            "/v1/tasks/99",
            "finished tasks are removed after a while; GET /v1/events shows their history",
        ),
    ] {
        let (status, error) = world.json("GET", path, "").await;
        assert_eq!((status, &error["hint"]), (404, &json!(hint)), "{path}");
    }
    let (status, error) = world.json("POST", "/v1/nodes/n1/drain", "").await;
    assert_eq!(status, 409);
    assert_eq!(error["message"], "n1 is a manager, not a worker");
    let (status, error) = world
        .json(
            "POST",
            "/v1/services",
            r#"{"name":"a","command":["b"],"replica":3}"#,
        )
        .await;
    assert_eq!(status, 400);
    assert!(
        error["message"].as_str().unwrap().contains("replica"),
        "{error}"
    );
    world.stop().await;
}

#[tokio::test]
async fn responses_have_names_beside_ids() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let (_, tasks) = world.json("GET", "/v1/services/web/tasks", "").await;
    let newest = &tasks["tasks"][0];
    assert_eq!(newest["id"], 7);
    assert_eq!(
        (&newest["service"], &newest["node"]),
        (&json!("web"), &json!("w1"))
    );
    assert_eq!(
        tasks["tasks"][1]["exit"],
        json!({"signal": 9, "oom": false})
    );
    let (_, web) = world.json("GET", "/v1/services/web", "").await;
    assert_eq!(
        (&web["running_tasks"], &web["converged"]),
        (&json!(1), &json!(true))
    );
    let (_, volume) = world.json("GET", "/v1/volumes/data", "").await;
    assert_eq!(volume["node"], "w1");
    assert_eq!(
        (&volume["services"], &volume["tasks"]),
        (&json!(["web"]), &json!([7]))
    );
    let (_, node) = world.json("GET", "/v1/nodes/w1", "").await;
    assert_eq!(node["worker"]["reserved"]["cpu_milli"], 500);
    assert_eq!(node["tasks"][0]["id"], 7);
    assert_matches_schema("NodeAnswer", &node);
    // The leader has had no contact with the node for a while. The node and its tasks that have not
    // ended show that.
    assert_eq!(node["worker"]["last_seen_ms_ago"], 4_200);
    assert_eq!(node["worker"]["suspected"], true);
    assert_eq!(node["tasks"][0]["node_last_seen_ms_ago"], 4_200);
    let (_, tasks) = world.json("GET", "/v1/services/web/tasks", "").await;
    let silent = |at: usize| tasks["tasks"][at]["node_last_seen_ms_ago"].as_u64();
    assert_eq!((silent(0), silent(1)), (Some(4_200), None));
    world.stop().await;
}

#[tokio::test]
async fn token_is_returned_once_and_stored_as_hash() {
    use sha2::{Digest, Sha256};
    let world = TestServer::new().await;
    let (status, made) = world.json("POST", "/v1/tokens", "").await;
    assert_eq!(status, 201, "{made}");
    let text = made["token"].as_str().unwrap();
    assert!(text.starts_with("swt-") && text.len() == 68, "{text}");
    assert_eq!(made["expires_ms"], 1_000 + 24 * 3_600_000);
    let hash = base16ct::lower::encode_string(&Sha256::digest(text.as_bytes()));
    {
        let fake = world.replica.lock().unwrap();
        assert_eq!(
            fake.cluster.access.tokens.values().next().unwrap().hash,
            hash
        );
    }
    let (_, listed) = world.json("GET", "/v1/tokens", "").await;
    assert_eq!(listed["tokens"].as_array().map(Vec::len), Some(1));
    assert!(!listed.to_string().contains(&hash) && !listed.to_string().contains(text));
    let (_, other) = world.json("POST", "/v1/tokens", "").await;
    assert_ne!(other["token"], made["token"]);
    let (status, _) = world.json("POST", "/v1/tokens", r#"{"ttl_ms":0}"#).await;
    assert_eq!(status, 400);
    assert_eq!(made["role"], "worker");
    let managers = r#"{"role":"manager"}"#;
    let (_, managers) = world.json("POST", "/v1/tokens", managers).await;
    assert_eq!(managers["role"], "manager");
    let (_, listed) = world.json("GET", "/v1/tokens", "").await;
    let roles = listed["tokens"].as_array().unwrap().iter();
    let roles: Vec<&Value> = roles.map(|token| &token["role"]).collect();
    assert_eq!(roles, ["worker", "worker", "manager"]);
    let path = format!("/v1/tokens/{}", managers["id"]);
    assert_eq!(world.json("DELETE", &path, "").await.0, 200);
    let (status, _) = world.json("POST", "/v1/tokens", r#"{"role":"king"}"#).await;
    assert_eq!(status, 400);
    let (status, _) = world
        .json("DELETE", &format!("/v1/tokens/{}", made["id"]), "")
        .await;
    assert_eq!(status, 200);
    let (_, left): (u16, Value) = world.json("GET", "/v1/tokens", "").await;
    assert_eq!(left["tokens"].as_array().map(Vec::len), Some(1));
    world.stop().await;
}

#[tokio::test]
async fn logs_come_from_the_worker_and_errors_name_it() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    let path = "/v1/tasks/7/logs?stream=stderr&since_offset=3";
    let (status, page) = world.json("GET", path, "").await;
    assert_eq!(status, 200, "{page}");
    let asked = "GET /v1/tasks/7/logs?stream=stderr&since_offset=3 HTTP/1.1";
    assert_eq!(
        (&page["text"], &page["node"]),
        (&json!(asked), &json!("w1"))
    );
    assert_eq!(
        (&page["from_offset"], &page["next_offset"]),
        (&json!(3), &json!(9))
    );
    world.cluster(|cluster| {
        let w1 = cluster.fleet.worker_details.get_mut(&WorkerId(1)).unwrap();
        w1.address = "127.0.0.1:1".to_owned();
    });
    let (status, error) = world.json("GET", "/v1/tasks/7/logs", "").await;
    assert_eq!((status, &error["code"]), (503, &json!("unreachable")));
    let message = error["message"].as_str().unwrap();
    assert!(
        message.starts_with("cannot read from worker w1"),
        "{message}"
    );
    let (status, _) = world.json("GET", "/v1/tasks/7/logs?stream=both", "").await;
    assert_eq!(status, 400);
    world.stop().await;
}

#[tokio::test]
async fn explain_names_a_rejected_task_as_the_cause_of_a_missing_one() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    world.cluster(|cluster| {
        let service = cluster.fleet.view.services.get_mut(&ServiceId(3)).unwrap();
        Arc::make_mut(&mut service.current.spec).replicas = 2;
        cluster.fleet.view.tasks.get_mut(&TaskId(6)).unwrap().state = State::Rejected;
    });
    let (_, answer) = world.json("GET", "/v1/services/web/explain", "").await;
    let summary = answer["summary"].to_string();
    assert!(summary.contains("task 6: rejected"), "{summary}");
    world.stop().await;
}

#[tokio::test]
async fn explain_shows_why_tasks_wait_and_how_they_ended() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    world.cluster(|cluster| {
        let service = cluster.fleet.view.services.get_mut(&ServiceId(3)).unwrap();
        let rule = "node.labels.zone == north";
        let spec = Arc::make_mut(&mut service.current.spec);
        spec.placement.constraints = vec![rule.to_owned()];
        spec.replicas = 2;
        let task = Task {
            id: TaskId(8),
            service: ServiceId(3),
            slot: 2,
            version: 1,
            ..Task::default()
        };
        cluster.fleet.view.tasks.insert(task.id, task);
    });
    let (_, answer) = world.json("GET", "/v1/services/web/explain", "").await;
    assert_matches_schema("ExplainAnswer", &answer);
    assert_eq!(answer["summary"][0], "1 of 2 tasks running");
    let why = |id: u64| {
        let tasks = answer["tasks"].as_array().unwrap();
        let task = tasks.iter().find(|task| task["id"] == id).unwrap();
        task["reason"].as_str().unwrap().to_owned()
    };
    assert_eq!(
        why(8),
        "waiting for a node: 1 of 2 workers: does not match node.labels.zone == north; 1 of 2: down"
    );
    assert_eq!(why(6), "failed on w1: exited on signal 9: story of 6");
    assert_eq!(answer["tasks"][2]["nodes"][1]["node"], "w2");
    let tells = async |attempts, message: &str| {
        world.cluster(|cluster| {
            let task = cluster.fleet.view.tasks.get_mut(&TaskId(7)).unwrap();
            task.state = State::Running;
            task.restarting = !message.is_empty();
            let note = cluster.fleet.task_details.get_mut(&TaskId(7)).unwrap();
            note.attempts = attempts;
            note.message = message.to_owned();
            note.exit = (attempts > 1).then_some(Exit {
                code: Some(3),
                ..Exit::UNKNOWN
            });
        });
        let (_, answer) = world.json("GET", "/v1/services/web/explain", "").await;
        let tasks = answer["tasks"].as_array().unwrap();
        let task = tasks.iter().find(|task| task["id"] == 7).unwrap();
        task["reason"].as_str().unwrap().to_owned()
    };
    assert_eq!(tells(1, "").await, "running on w1");
    assert_eq!(
        tells(2, "").await,
        "running on w1, attempt 2; previous attempt exited with code 3"
    );
    assert_eq!(
        tells(2, "exited with code 3").await,
        "restarting on w1 after 2 attempts: exited with code 3"
    );
    world.stop().await;
}

#[tokio::test]
async fn plan_shows_changes_and_makes_none() {
    let world = TestServer::new().await;
    load_sample_fleet(&world).await;
    world.cluster(|cluster| {
        let w2 = cluster.fleet.view.workers.get_mut(&WorkerId(2)).unwrap();
        w2.status = Status::Ready;
    });
    let before = world.replica.lock().unwrap().cluster.clone();
    let new = r#"{"name":"new","command":["a"],"replicas":4}"#;
    let (status, plan) = world.json("POST", "/v1/plan", new).await;
    assert_eq!(status, 200, "{plan}");
    assert_matches_schema("PlanAnswer", &plan);
    assert_eq!(
        (&plan["action"], &plan["complete"]),
        (&json!("create"), &json!(true))
    );
    assert_eq!((&plan["starts"], &plan["stops"]), (&json!(4), &json!(0)));
    for node in plan["nodes"].as_array().unwrap() {
        assert_eq!((&node["before"], &node["after"]), (&json!(0), &json!(2)));
    }
    let other = r#"{"name":"web","command":["sleep","9"]}"#;
    let (_, plan) = world.json("POST", "/v1/plan", other).await;
    assert_eq!(
        (&plan["action"], &plan["rollout"]),
        (&json!("update"), &json!(true))
    );
    assert_eq!(
        (&plan["starts"], &plan["stops"]),
        (&json!(1), &json!(1)),
        "{plan}"
    );
    let greedy =
        r#"{"name":"big","command":["a"],"resources":{"reservations":{"cpu_milli":64000}}}"#;
    let (_, plan) = world.json("POST", "/v1/plan", greedy).await;
    let why = plan["pending"][0]["reason"].as_str().unwrap();
    assert!(why.contains("not enough CPU"), "{why}");
    let (status, _) = world
        .json("POST", "/v1/plan", r#"{"name":"Not A Name"}"#)
        .await;
    assert_eq!(status, 400);
    assert_eq!(world.replica.lock().unwrap().cluster, before);
    world.stop().await;
}

#[tokio::test]
async fn events_are_listed_in_pages_and_streamed() {
    let world = TestServer::new().await;
    for name in ["a", "b", "c"] {
        let spec = format!(r#"{{"name":"{name}","command":["x"]}}"#);
        let (status, _) = world.json("POST", "/v1/services", &spec).await;
        assert_eq!(status, 201);
    }
    let (_, newest) = world.json("GET", "/v1/events?limit=1", "").await;
    assert_eq!(newest["events"][0]["service"], "c");
    assert_eq!(
        (&newest["events"][0]["kind"], &newest["more"]),
        (&json!("service.created"), &json!(false))
    );
    let (_, first) = world.json("GET", "/v1/events?after=0&limit=2", "").await;
    assert_eq!(first["events"].as_array().map(Vec::len), Some(2));
    assert_eq!(first["more"], true);
    let last = &first["events"][1]["index"];
    let (_, rest) = world
        .json("GET", &format!("/v1/events?after={last}"), "")
        .await;
    assert_eq!(rest["events"][0]["service"], "c");
    let (_, of_b) = world.json("GET", "/v1/events?service=b", "").await;
    assert_eq!(of_b["events"].as_array().map(Vec::len), Some(1));
    let mut stream = world.env.net.connect(&world.address).await.unwrap();
    let ask = format!("GET /v1/events/follow?after={last} HTTP/1.1\r\nhost: x\r\n\r\n");
    stream.write_all(ask.as_bytes()).await.unwrap();
    let mut text = String::new();
    let mut part = [0; 4096];
    while !text.contains("progress") {
        let count = stream.read(&mut part).await.unwrap();
        text += &String::from_utf8_lossy(&part[..count]);
    }
    assert!(
        text.contains("id: 3\nevent: service.created\ndata: {\"index\":3"),
        "{text}"
    );
    world.json("DELETE", "/v1/services/a", "").await;
    while !text.contains("service.removing") {
        let count = stream.read(&mut part).await.unwrap();
        assert!(count > 0, "{text}");
        text += &String::from_utf8_lossy(&part[..count]);
    }
    world.stop().await;
}

/// A worker that polls without pause gets several changes in one response. A first request, and one
/// that waits for changes, are answered immediately.
#[tokio::test]
async fn assignments_are_batched_for_a_worker_that_polls_without_pause() {
    let world = TestServer::new().await;
    let revise = |revision: u64| {
        world.cluster(|cluster| {
            cluster
                .fleet
                .worker_details
                .get_mut(&WorkerId(1))
                .unwrap()
                .assignments_version = revision
        });
    };
    world.cluster(|cluster| {
        *cluster = sample_fleet();
        // Enough tasks for the longest pause: 100 ms.
        for id in 100..400 {
            let task = Task::clone(&cluster.fleet.view.tasks[&TaskId(7)]);
            let id = TaskId(id);
            cluster.fleet.view.tasks.insert(id, Task { id, ..task });
        }
    });
    let clock = &world.env.clock;
    let ask = async |revision: u64, wait_ms: u64| {
        let path = format!(
            "/v1/workers/1/assignments?cluster=abc&epoch=1&assignments_version={revision}&wait_ms={wait_ms}"
        );
        let asked = clock.now();
        let (status, answer) = world.json("GET", &path, "").await;
        assert_eq!(status, 200, "{answer}");
        let given = answer["assignments"]["assignments_version"].as_u64();
        (given, clock.now().since(asked))
    };
    let longest = Duration::from_millis(100);
    // Changes are there already: the response also has those of the next 100 ms. The test tries
    // again if the machine stalls for longer.
    let mut gathered = false;
    for known in (10..60).step_by(10) {
        revise(known + 1);
        let changes = async {
            clock.sleep(longest / 10).await;
            revise(known + 2);
        };
        let ((given, took), ()) = tokio::join!(ask(known, 1_000), changes);
        assert!(
            took >= longest,
            "{took:?}: the worker would poll again immediately"
        );
        gathered |= given == Some(known + 2);
    }
    assert!(gathered, "each change was sent in its own response");
    // A first request is answered while another one still collects changes.
    let newest = 70;
    revise(newest);
    let (late, first) = tokio::join!(ask(newest - 1, 1_000), ask(0, 1_000));
    assert_eq!((late.0, first.0), (Some(newest), Some(newest)));
    assert!(first.1 < late.1, "{:?}, {:?}", first.1, late.1);
    // A worker that waits for changes gets them without the pause. On a busy machine its request
    // may come after the change, so each try gives it more time.
    let mut least = Duration::MAX;
    for (tries, known) in (1..).zip((70..300).step_by(10)) {
        if least < longest {
            break;
        }
        revise(known);
        let came = async {
            clock.sleep(longest * tries).await;
            revise(known + 1);
            clock.now()
        };
        let begun = clock.now();
        let ((given, took), came) = tokio::join!(ask(known, 5_000), came);
        assert_eq!(given, Some(known + 1));
        least = least.min(took.saturating_sub(came.since(begun)));
    }
    assert!(least < longest, "{least:?} after the change");
    world.stop().await;
}

#[test]
fn reply_to_a_removed_worker_matches_its_schema() {
    let removed = worker_protocol::Reply::Removed {
        worker: WorkerId(4),
        reason: "worker w1 was removed".to_owned(),
    };
    assert_matches_schema("Reply", &serde_json::to_value(removed).unwrap());
}
