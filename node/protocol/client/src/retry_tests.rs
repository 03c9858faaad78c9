//! Tests the outcome of writes that need several attempts.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::tests::{answer, client, plain, scripted};
use super::{Client, Options, Retry, WriteOptions};
use api::test_server::{TestServer, WriteFault, refused};
use base::error::{Code, Refusal};

const SESSION: &str = r#"{"revision":1,"index":1,"replayed":false,"id":1}"#;

fn with_sessions() -> Options {
    Options {
        sessions: true,
        ..plain()
    }
}

#[tokio::test]
async fn outcome_stays_unknown_when_the_last_endpoint_goes_silent() {
    let world = TestServer::new().await;
    // The server reads the write, and then closes its connection and its listener.
    let answers = vec![answer("201 Created", SESSION), String::new()];
    let (address, _) = scripted(&world.env, &world.tasks, answers).await;
    let options = Options {
        retry: Retry::while_responding(),
        ..Options::default()
    };
    let client = Client::with_options(&world.env, &world.tasks, vec![address], options);
    let put = client.put(b"a", "1", WriteOptions::default()).await;
    let error = put.unwrap_err();
    assert_eq!(
        (error.code, error.outcome_unknown),
        (Code::Unreachable, true)
    );
    world.stop().await;
}

#[tokio::test]
async fn a_write_in_a_session_succeeds_when_the_read_only_mode_ends() {
    let world = TestServer::new().await;
    let client = client(&world, with_sessions());
    let put = async || {
        let put = client.put(b"a", "1", WriteOptions::default()).await;
        put.map(|put| put.done.version)
    };
    let refuse_once = || {
        let refusal = refused(Refusal::ReadOnly, None);
        world.replica.lock().unwrap().results.push_back(refusal);
    };
    assert_eq!(put().await, Ok(1));
    refuse_once();
    assert_eq!(put().await, Ok(2));
    assert_eq!(put().await, Ok(3), "the next write has a new number");
    // The client cannot know what happened to the first attempt, so it keeps the number.
    refuse_once();
    let lost = WriteFault::LoseResponse;
    world.replica.lock().unwrap().write_faults.push_back(lost);
    let error = put().await.unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::ReadOnly, true));
    world.stop().await;
}
