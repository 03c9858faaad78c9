//! Entries that another program version wrote: a manager either understands them completely or
//! stops.

use super::*;
use crate::is_readable;
use base::error::Refusal;
use base::view::Error;
use service::Spec;

/// A later version than this one.
const NEWER: u32 = WRITER + 1;

/// A command that creates a service, with `new` inserted into its specification.
fn create(writer: u32, new: &str) -> Command {
    let spec = Spec::new("web", &["a"]);
    let json = serde_json::to_string(&fleet::Command::ServiceCreate { spec }).unwrap();
    let json = json.replace("\"name\":\"web\"", &format!("\"name\":\"web\"{new}"));
    Command {
        writer,
        op: Some(Op::Cluster(ClusterOp { json: json.into() })),
        ..Command::default()
    }
}

/// Applies one entry to a new state.
fn apply(payload: Vec<u8>) -> Result<Outcome, Error> {
    let state = founded(3, 1000);
    let entry = Entry {
        index: Index(1),
        term: Term(1),
        payload: payload.into(),
    };
    Batch::new(&state).unwrap().apply(&entry)
}

#[test]
fn an_entry_of_a_newer_version_is_applied_if_fully_known() {
    for writer in [0, WRITER - 1, WRITER, NEWER] {
        let command = create(writer, "");
        assert!(is_readable(&command));
        let outcome = apply(command.encode_to_vec()).unwrap();
        assert_eq!(refusal(&outcome), None, "{writer}");
    }
    // An older version may format the JSON differently.
    let spaced = create(WRITER - 1, " ");
    assert!(is_readable(&spaced) && apply(spaced.encode_to_vec()).is_ok());
}

#[test]
fn a_manager_stops_at_parts_that_only_a_newer_version_knows() {
    let field = create(NEWER, ",\"from_the_future\":1");
    assert!(!is_readable(&field));
    // Field 1000 of the command itself, a number.
    let mut part = create(NEWER, "").encode_to_vec();
    part.extend([0xc0, 0x3e, 7]);
    let unknown = Command {
        writer: NEWER,
        ..Command::default()
    };
    let kind = |writer| Command {
        op: Some(Op::Cluster(ClusterOp {
            json: r#"{"type":"service_teleport","name":"web"}"#.into(),
        })),
        ..create(writer, "")
    };
    assert!(!is_readable(&unknown) && !is_readable(&kind(NEWER)));
    let own = apply(kind(WRITER).encode_to_vec()).unwrap();
    assert_eq!(
        refusal(&own),
        Some(Refusal::Invalid),
        "all managers reject it alike"
    );
    let payloads = [&field, &unknown, &kind(NEWER)].map(Message::encode_to_vec);
    let (major, minor, patch) = (NEWER / 1_000_000, NEWER / 1000 % 1000, NEWER % 1000);
    let expected = format!("was written by version {major}.{minor}.{patch}");
    for payload in payloads.into_iter().chain([part]) {
        let error = apply(payload).unwrap_err().to_string();
        assert!(error.contains(&expected), "{error}");
    }
}
