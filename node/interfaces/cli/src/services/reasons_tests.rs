//! Commands name what is in their way.
#![expect(clippy::disallowed_methods, reason = "#[tokio::test] builds a runtime")]

use super::tests::{ok, refused, task, web, written};
use crate::test_terminal::TestTerminal;
use base::error::{Code, Error};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A response to any read, with this field.
fn read(field: &str, value: Value) -> (u16, String) {
    let mut answer =
        json!({"summary": [], "tasks": [], "events": [], "revision": 1, "applied_index": 4});
    answer[field] = value;
    ok(answer)
}

#[tokio::test]
async fn the_error_of_a_wait_says_why_a_task_has_no_node() {
    let mut pending = task(7, 1, "pending");
    (pending["reason"], pending["events"]) = (json!("no workers"), json!([]));
    let fake = TestTerminal::new(move |asked| match asked.line.as_str() {
        "POST /v1/services/web/scale" => written(2),
        "GET /v1/services/web" => ok(web(2, 0, "none")),
        _ => read("tasks", json!([pending])),
    });
    let line = "service scale web 2 --wait --wait-timeout 0s";
    let err = fake.await.run(line).await.err;
    assert!(err.contains("running\n  web.1: no workers\n"), "{err}");
}

#[tokio::test]
async fn a_port_that_answers_on_other_workers_is_a_warning() {
    let mut service = web(2, 2, "completed");
    service["spec"]["ports"] = json!([{"host": 80}]);
    let closed = json!({"port": 80, "nodes": ["w2"], "reason": "taken", "is_everywhere": false});
    let fake = TestTerminal::new(move |asked| match asked.line.as_str() {
        "POST /v1/services/web/scale" => written(2),
        "GET /v1/services/web" => ok(service.clone()),
        _ => read("closed_ports", json!([closed])),
    });
    let run = fake.await.run("service scale web 2 --wait").await;
    let warning = "warning: web: its port 80 is unavailable on w2: taken\n";
    assert!(run.code == 0 && run.err.ends_with(warning), "{run:?}");
}

#[tokio::test]
async fn create_waits_for_the_end_of_a_removed_service() {
    let (mut old, requests) = (web(1, 1, "none"), AtomicUsize::new(0));
    old["removing"] = json!(true);
    let fake = TestTerminal::new(move |asked| {
        let is_gone = requests.load(Relaxed) >= 2;
        requests.fetch_add(usize::from(asked.line == "GET /v1/services/web"), Relaxed);
        match asked.line.as_str() {
            "POST /v1/services" if is_gone => written(1),
            "POST /v1/services" => refused(&Error::new(Code::Conflict, "taken")),
            "GET /v1/services/web" if !is_gone => ok(old.clone()),
            _ => refused(&Error::new(Code::NotFound, "gone")),
        }
    });
    let run = fake.await.run("service create web -- sleep 1").await;
    assert_eq!(run.out, "web created (version 1)\n", "{run:?}");
}

#[tokio::test]
async fn logs_of_a_stack_name_a_silent_worker_and_ask_it_once() {
    let mut service = web(1, 2, "none");
    service["spec"]["stack"] = json!("shop");
    let mut timeout = Error::new(Code::Timeout, "no response");
    timeout.retryable = false;
    let fake = TestTerminal::new(move |asked| match asked.line.split('?').next().unwrap() {
        "GET /v1/services/shop/tasks" => refused(&Error::new(Code::NotFound, "no service")),
        "GET /v1/services" => read("services", json!([service])),
        "GET /v1/services/web/tasks" => read(
            "tasks",
            json!([task(7, 1, "running"), task(8, 2, "running")]),
        ),
        _ => refused(&timeout),
    })
    .await;
    for line in ["stack logs shop", "logs shop"] {
        let err = fake.run(line).await.err;
        assert!(
            err.contains("web.2: timed out reading from worker w1"),
            "{err}"
        );
    }
    let asked = fake.requests.lock().unwrap();
    assert!(!asked.iter().any(|asked| asked.line.contains("/tasks/8/")));
}
