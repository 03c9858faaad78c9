//! The routes of the worker's HTTP server that managers and other workers call.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and sockets"
)]

use super::assignment;
use super::environment::TestCluster;
use crate::RunningWorker;
use crate::http_server::status::Status;
use api_types::exec::INCARNATION_HEADER;
use futures::FutureExt;
use service::Spec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A worker on which task 1 has a process.
async fn start(cluster: &TestCluster) -> (RunningWorker, Status) {
    let worker = cluster.start().await;
    let task = assignment(1, Spec::new("web", &["web"]));
    cluster.script().assign(vec![task]);
    let runs = |status: &Status| status.tasks.iter().any(|task| task.process.is_some());
    let status = cluster.until_status(&worker, "task 1", runs).await;
    (worker, status)
}

#[tokio::test]
async fn a_worker_serves_the_usage_of_its_tasks_its_images_and_its_traffic() {
    let cluster = TestCluster::new(1).await;
    let (worker, _) = start(&cluster).await;
    for (path, text) in [
        ("/v1/usage", r#""cpu_ms":1500"#),
        ("/metrics", "{service=\"web\",slot=\"1\",task=\"1\"} 1.5\n"),
        ("/metrics", "{service=\"web\",slot=\"1\",task=\"1\"} 4096\n"),
        ("/v1/images", "application/json"),
        ("/v1/traffic", "application/json"),
    ] {
        let answer = cluster.get(&worker.http_address, path).await;
        let is_right = answer.starts_with("HTTP/1.1 200") && answer.contains(text);
        assert!(is_right, "{path}: {answer}");
    }
    worker.kill().await;
}

#[tokio::test]
async fn only_a_caller_that_knows_the_incarnation_may_restart_a_worker_or_run_programs() {
    let cluster = TestCluster::new(1).await;
    let (worker, status) = start(&cluster).await;
    let own = status.identity.incarnation.0;
    let mut requested = Box::pin(worker.restart_requested());
    assert_eq!(requested.as_mut().now_or_never(), None);
    for (request, incarnation, text) in [
        ("POST /v1/restart", own ^ 1, "only managers"),
        ("POST /v1/tasks/1/exec", own ^ 1, "only managers"),
        ("GET /v1/tasks/1/exec/5", own ^ 1, "only managers"),
        (
            "GET /v1/tasks/1/exec/5",
            own,
            "task 1 has no exec session 5",
        ),
        ("POST /v1/tasks/2/exec", own, "task 2 is not running"),
        ("POST /v1/tasks/1/exec/5", own, "the input must be JSON"),
        ("GET /v1/restart", own, "unknown path"),
        ("POST /v1/tasks", own, "does not support POST"),
        ("POST /v1/restart", own, r#""restarting":true"#),
    ] {
        let body = r#"{"command":["date"]}"#;
        let headers = format!(
            "Host: x\r\n{INCARNATION_HEADER}: {incarnation}\r\nContent-Length: {}\r\n",
            body.len()
        );
        let sent = format!("{request} HTTP/1.1\r\n{headers}\r\n{body}");
        let mut stream = cluster.env.net.connect(&worker.http_address).await.unwrap();
        stream.write_all(sent.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(text), "{request}: {answer}");
    }
    requested.await;
    worker.kill().await;
}
