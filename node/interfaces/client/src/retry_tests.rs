//! Tests the outcome of writes that need several attempts or several requests.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::tests::{answer, client, plain, scripted};
use super::{Client, Options, Range, Retry, WriteOptions};
use api::test_server::{TestServer, WriteFault, refused};
use base::error::{Code, Error, Refusal};
use kv::command::DeleteDone;
use state::command::Done;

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
async fn a_deletion_that_fails_after_its_first_part_has_an_unknown_outcome() {
    let world = TestServer::new().await;
    let client = client(&world, plain());
    let part = Done::Delete(DeleteDone {
        more: true,
        ..DeleteDone::default()
    });
    let (large, refusal) = (
        refused(Refusal::TooLarge, None),
        refused(Refusal::Forbidden, None),
    );
    let results = [large.clone(), refusal.clone(), large, part, refusal];
    world.replica.lock().unwrap().results.extend(results);
    for is_unknown in [false, true] {
        let error = client.delete_range(&Range::All, false).await.unwrap_err();
        assert_eq!(
            (error.code, error.outcome_unknown),
            (Code::Forbidden, is_unknown)
        );
    }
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

#[tokio::test]
async fn a_deletion_is_partial_if_one_of_its_parts_is() {
    let world = TestServer::new().await;
    let too_large = serde_json::to_string(&Error::new(Code::TooLarge, "too many keys")).unwrap();
    let first =
        r#"{"revision":1,"index":1,"replayed":true,"partial":true,"deleted":2,"more":true}"#;
    let last = r#"{"revision":2,"index":2,"replayed":false,"deleted":1}"#;
    let answers = vec![
        answer("413 Content Too Large", &too_large),
        answer("200 OK", first),
        answer("200 OK", last),
    ];
    let (address, _) = scripted(&world.env, &world.tasks, answers).await;
    let client = Client::with_options(&world.env, &world.tasks, vec![address], plain());
    let whole = client.delete_range(&Range::All, true).await.unwrap();
    assert_eq!((whole.done.deleted, whole.place.partial), (3, true));
    world.stop().await;
}
