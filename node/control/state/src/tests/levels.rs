//! The feature level: who may raise it, and what a replica does that does not read it.

use super::*;
use base::feature_level::{MAX, MIN, Release};
use base::types::{Epoch, Incarnation};
use fleet::command::WorkerRegistration;
use std::collections::BTreeMap;
use worker_protocol::report::{Identity, MachineInfo, Registration};

fn raise(level: u32) -> RaiseLevel {
    RaiseLevel {
        level,
        ..RaiseLevel::default()
    }
}

fn before_upgrade() -> TestState {
    let mut state = TestState::new();
    let mut batch = Batch::new(&state.0).unwrap();
    batch.meta.feature_level = MIN;
    let writes = batch.finish();
    state.0.write(&writes);
    state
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
    let mut state = before_upgrade();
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
    let mut state = before_upgrade();
    let checked = state.op(Op::RaiseLevel(RaiseLevel {
        dry_run: true,
        ..raise(MAX)
    }));
    let done = |before, level| Some(Done::Level(LevelDone { before, level }));
    assert_eq!((checked.done, level_of(&state)), (done(MIN, MAX), MIN));
    let raised = state.op(Op::RaiseLevel(raise(MAX)));
    assert_eq!((raised.done, level_of(&state)), (done(MIN, MAX), MAX));
    let again = state.op(Op::RaiseLevel(raise(MAX)));
    assert_eq!(again.done, done(MAX, MAX));
    let lower = state.op(Op::RaiseLevel(raise(MIN)));
    assert!(message(&lower).contains("cannot be lowered"));
    assert_eq!(level_of(&state), MAX);
}

#[test]
fn the_level_stays_if_the_members_changed_since_they_were_checked() {
    let mut state = before_upgrade();
    let outdated = RaiseLevel {
        conf_index: 7,
        ..raise(MAX)
    };
    let refused = state.op(Op::RaiseLevel(outdated));
    assert!(message(&refused).contains("members changed"));
    assert_eq!(level_of(&state), MIN);
}

#[test]
fn an_old_worker_keeps_the_level_until_it_runs_the_new_version() {
    let mut state = with_token();
    state.op(register(MIN));
    let refused = state.op(Op::RaiseLevel(raise(MAX)));
    assert!(message(&refused).contains("worker w1 (version"));
    assert_eq!(level_of(&state), MIN);
    state.op(register(MAX));
    state.op(Op::RaiseLevel(raise(MAX)));
    assert_eq!(level_of(&state), MAX);
    let old = state.op(register(MIN));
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
    let state = before_upgrade();
    let raised = Command {
        op: Some(Op::RaiseLevel(raise(MAX))),
        ..Command::default()
    };
    let newer = Command {
        next_level: true,
        op: Some(Op::Put(put("a", "1"))),
        ..Command::default()
    };
    for command in [&raised, &newer] {
        assert!(apply_with(&state, MAX, command).is_ok());
        let error = apply_with(&state, MIN, command).unwrap_err().to_string();
        assert!(error.starts_with("entry 1 has feature level"), "{error}");
    }
    assert!(level::check(&newer, MIN).is_err() && level::check(&newer, MAX).is_ok());
    assert!(level::check(&raised, MIN).is_ok());
}
