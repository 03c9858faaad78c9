//! Tests that a command does not claim that nothing has changed after it has written.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run in the real world: #[tokio::test] builds a runtime"
)]

use crate::test_terminal::TestTerminal;
use base::error::{Code, Error};
use serde_json::json;
use std::sync::Mutex;

/// A terminal whose requests get `answers`, one each.
async fn scripted(answers: Vec<(u16, String)>) -> TestTerminal {
    let answers = Mutex::new(answers.into_iter());
    TestTerminal::new(move |_| answers.lock().unwrap().next().unwrap()).await
}

/// An error that the command line does not retry.
fn refused(code: Code) -> (u16, String) {
    let error = Error {
        retryable: false,
        ..Error::new(code, "refused")
    };
    (code.http_status(), json!(error).to_string())
}

#[tokio::test]
async fn a_deletion_that_fails_after_its_first_part_has_an_unknown_outcome() {
    let part = (200, json!({"deleted": 5, "more": true}).to_string());
    let (large, down) = (refused(Code::TooLarge), refused(Code::NoLeader));
    let terminal = scripted(vec![large.clone(), down.clone(), large, part, down]).await;
    for code in [5, 6] {
        let run = terminal.run("kv delete a --prefix").await;
        assert_eq!(run.code, code, "{run:?}");
    }
}

#[tokio::test]
async fn producing_that_fails_after_some_records_has_an_unknown_outcome() {
    let server = api::test_server::TestServer::with_streams().await;
    let create = r#"{"name":"t","partitions":1}"#;
    server.json("POST", "/v1/topics", create).await;
    let topic = server.request("GET", "/v1/topics/t", b"").await;
    let written = json!({"topic": "t", "partition": 0, "offset": 0, "count": 1});
    let answers = vec![topic, (200, written.to_string()), refused(Code::NoLeader)];
    let mut terminal = scripted(answers).await;
    // The last line has no end, so it is sent later.
    terminal.files.insert("-".to_owned(), "a\nb".to_owned());
    let run = terminal.run("topic produce t").await;
    assert_eq!(run.code, 6, "{run:?}");
    assert!(run.err.contains("1 record written"), "{run:?}");
    server.stop().await;
}

#[tokio::test]
async fn a_failed_wait_says_that_the_service_was_changed() {
    let written = json!({"id": 1, "name": "web", "version": 2, "revision": 1, "index": 1});
    let terminal = scripted(vec![(200, written.to_string()), refused(Code::NoLeader)]).await;
    let run = terminal.run("service rollback web --wait").await;
    assert_eq!(run.code, 1, "{run:?}");
    assert!(run.err.contains("web was changed"), "{run:?}");
}

#[tokio::test]
async fn a_write_with_an_unreadable_response_has_an_unknown_outcome() {
    let terminal = scripted(vec![(200, "<html>".to_owned()); 2]).await;
    assert_eq!(terminal.run("kv put a 1").await.code, 6);
    assert_eq!(terminal.run("kv get a").await.code, 1);
}

#[tokio::test]
async fn a_recovery_key_is_sent_again_after_an_unknown_outcome_and_then_printed() {
    let (empty, unreadable) = ((200, "{}".to_owned()), (200, "<html>".to_owned()));
    // The refusal of a retry does not prove that the first request had no effect.
    let responses = vec![empty.clone(), unreadable, refused(Code::NoLeader), empty];
    let terminal = scripted(responses).await;
    let run = terminal.run("backup key --output json").await;
    assert_eq!(run.code, 0, "{run:?}");
    let printed: serde_json::Value = serde_json::from_str(&run.out).unwrap();
    assert!(printed["recovery_key"].is_string(), "{run:?}");
    let body = json!({"public_key": printed["public_key"]}).to_string();
    let requests = terminal.requests.lock().unwrap();
    assert_eq!(requests.len(), 4);
    for request in &requests[1..] {
        assert_eq!(request.line, "PUT /v1/backup/key");
        assert_eq!(request.body, body);
    }
}

#[tokio::test]
async fn a_fenced_follower_that_is_behind_the_failover_can_be_exported() {
    // The fields of all responses. The feed is empty, at revision 0.
    let response = json!({
        "cluster_id": "ab", "applied_index": 1, "revision": 0,
        "source": {"cluster_id": "ab", "feature_level": 1}, "data_base64": "", "digest": 0,
        "site": {
            "name": "north", "pair": 1, "role": "fenced", "epoch": 1, "version": 2,
            "peer_version": 0, "has_standby": false, "is_follower": true, "is_copying": false,
            "peer": {"name": "west", "cluster_id": "cd", "endpoints": []},
            "failover": {"epoch": 2, "revision": 53, "time_ms": 1},
        },
    });
    let terminal = TestTerminal::new(move |request| {
        if request.body.contains(r#""revision":53"#) {
            return refused(Code::FutureRevision);
        }
        (200, response.to_string())
    })
    .await;
    let run = terminal.run("site rejoin --export lost.jsonl").await;
    // The last part of the export. This terminal cannot save the file.
    let last = terminal.request_lines().pop().unwrap();
    assert_eq!(last, "POST /v1/site/feed/catalog", "{run:?}");
}
