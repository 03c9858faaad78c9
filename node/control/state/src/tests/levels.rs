//! The feature level: who may raise it, and what a replica does that does not read it.

use super::*;
use base::feature_level::{MAX, Release};
use base::types::{Epoch, Incarnation};
use fleet::command::WorkerRegistration;
use std::collections::BTreeMap;
use worker_protocol::report::{Identity, MachineInfo, Registration};

const NEXT: u32 = MAX + 1;

fn raise(level: u32) -> RaiseLevel {
    RaiseLevel {
        level,
        ..RaiseLevel::default()
    }
}

fn level_of(state: &TestState) -> u32 {
    meta(&state.0).unwrap().unwrap().level()
}

fn message(outcome: &Outcome) -> &str {
    match &outcome.done {
        Some(Done::Refused(refused)) => &refused.message,
        other => panic!("not refused: {other:?}"),
    }
}

fn fleet_op(command: &dyn base::records::JsonCommand) -> Op {
    Op::Cluster(ClusterOp {
        json: command.to_json(),
    })
}

/// The registration of a worker whose program reads levels up to `level_max`.
fn register(level_max: u32) -> Op {
    let release = Release::own(level_max);
    fleet_op(&fleet::Command::WorkerRegister(Box::new(
        WorkerRegistration {
            needs_new_id: false,
            token_hash: Some("a".repeat(64)),
            machine: MachineInfo {
                name: "w1".to_owned(),
                release,
                ..MachineInfo::default()
            },
            worker_state: Registration {
                identity: Identity {
                    incarnation: Incarnation(5),
                    ..Identity::default()
                },
                epoch: Epoch(0),
                assignments_version: 0,
                process_restarted: true,
                tasks: BTreeMap::new(),
                newest_report: 0,
            },
        },
    )))
}

fn with_token() -> TestState {
    let mut state = TestState::new();
    let created = state.op(fleet_op(&access::Command::TokenCreate {
        hash: "a".repeat(64),
        ttl_ms: 1_000_000,
        role: access::TokenRole::Worker,
    }));
    assert!(
        matches!(created.done, Some(Done::Cluster(_))),
        "{created:?}"
    );
    state
}

#[test]
fn the_level_is_raised_once_and_never_lowered() {
    let mut state = TestState::new();
    let checked = state.op(Op::RaiseLevel(RaiseLevel {
        dry_run: true,
        ..raise(NEXT)
    }));
    let done = |before, level| Some(Done::Level(LevelDone { before, level }));
    assert_eq!((checked.done, level_of(&state)), (done(MAX, NEXT), MAX));
    let raised = state.op(Op::RaiseLevel(raise(NEXT)));
    assert_eq!((raised.done, level_of(&state)), (done(MAX, NEXT), NEXT));
    let again = state.op(Op::RaiseLevel(raise(NEXT)));
    assert_eq!(again.done, done(NEXT, NEXT));
    let lower = state.op(Op::RaiseLevel(raise(MAX)));
    assert!(message(&lower).contains("cannot be lowered"));
    assert_eq!(level_of(&state), NEXT);
}

#[test]
fn the_level_stays_if_the_members_changed_since_they_were_checked() {
    let mut state = TestState::new();
    let outdated = RaiseLevel {
        conf_index: 7,
        ..raise(NEXT)
    };
    let refused = state.op(Op::RaiseLevel(outdated));
    assert!(message(&refused).contains("members changed"));
    assert_eq!(level_of(&state), MAX);
}

#[test]
fn an_old_worker_keeps_the_level_until_it_runs_the_new_version() {
    let mut state = with_token();
    state.op(register(MAX));
    let refused = state.op(Op::RaiseLevel(raise(NEXT)));
    assert!(message(&refused).contains("worker w1 (version"));
    assert_eq!(level_of(&state), MAX);
    state.op(register(NEXT));
    state.op(Op::RaiseLevel(raise(NEXT)));
    assert_eq!(level_of(&state), NEXT);
    let old = state.op(register(MAX));
    assert!(message(&old).contains("worker w1 is too old"));
}

/// Applies `command` on a replica that reads levels up to `level_max`.
fn apply_with(state: &TestState, level_max: u32, command: &Command) -> Result<Outcome, Error> {
    let entry = Entry {
        index: Index(applied(&state.0).unwrap().unwrap().index + 1),
        term: Term(1),
        payload: command.encode_to_vec().into(),
    };
    let mut batch = Batch::new(&state.0).unwrap().with_level_max(level_max);
    batch.apply(&entry)
}

#[test]
fn a_replica_stops_before_it_applies_what_it_does_not_read() {
    let state = TestState::new();
    let raised = Command {
        op: Some(Op::RaiseLevel(raise(NEXT))),
        ..Command::default()
    };
    let newer = Command {
        next_level: true,
        op: Some(Op::Put(put("a", "1"))),
        ..Command::default()
    };
    for command in [&raised, &newer] {
        assert!(apply_with(&state, NEXT, command).is_ok());
        let error = apply_with(&state, MAX, command).unwrap_err().to_string();
        assert!(error.starts_with("entry 1 has feature level"), "{error}");
    }
    assert!(level::check(&newer, MAX).is_err() && level::check(&newer, NEXT).is_ok());
    assert!(level::check(&raised, MAX).is_ok());
}
