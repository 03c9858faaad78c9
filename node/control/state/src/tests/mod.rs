//! Tests of single properties of the state machine. `model` compares random logs with a simple
//! reference. Tests that need no log entries or sessions are in the crates `kv` and `fleet`.

mod bounds;
mod cluster_state;
mod levels;
mod machine_keys;
mod memory_use;
mod model;
mod site;
mod versions;

use super::command::*;
use super::*;
use base::error::Code;
use base::error::Refusal;
use base::member::Member;
use base::records::JsonCommand;
use base::types::{ClusterId, Index, LeaseId, NodeId, Revision, Term};
use base::view::{Error, Memory, Writes, applied, full_hash};
use bytes::Bytes;
use kv::command::*;
use kv::{CHANGES_MAX, HistoryQuery, KEY_BYTES_MAX, ReadError, history, lease, lease_keys, read};
use prost::Message;
use raft::eraftpb::ConfState;

fn some_member(id: u64) -> Member {
    Member {
        id,
        name: format!("n{id}"),
        peer: format!("n{id}:1"),
        http: format!("n{id}:2"),
        incarnation: 0,
        replaces: 0,
        token: 0,
        etcd: String::new(),
    }
}

/// A founded state with small limits.
pub(super) fn founded(sessions_max: u64, history_revisions: u64) -> Memory {
    let mut memory = Memory::default();
    memory.write(&genesis(&Genesis {
        cluster_id: ClusterId(7),
        members: (1..=3).map(some_member).collect(),
        limits: Limits {
            sessions_max,
            history_revisions,
        },
        position: (Index(0), Term(0)),
    }));
    memory
}

/// A state to which commands can be applied.
struct TestState(Memory);

impl TestState {
    fn new() -> Self {
        TestState(founded(3, 1000))
    }

    /// Applies one command at the next index, in its own batch, and checks the hash.
    fn run(&mut self, command: Command) -> Outcome {
        self.run_bytes(command.encode_to_vec().into())
    }

    fn run_bytes(&mut self, payload: Bytes) -> Outcome {
        let index = applied(&self.0).unwrap().unwrap().index + 1;
        let mut batch = Batch::new(&self.0).unwrap();
        let entry = Entry {
            index: Index(index),
            term: Term(1),
            payload,
        };
        let outcome = batch.apply(&entry).unwrap();
        let hash = batch.state_hash();
        let writes = batch.finish();
        self.0.write(&writes);
        assert_eq!(full_hash(&self.0).unwrap(), hash);
        kv::check_invariants(&self.0).unwrap();
        assert_eq!(applied(&self.0).unwrap().unwrap().state_hash, hash);
        outcome
    }

    fn op(&mut self, op: Op) -> Outcome {
        self.run(Command {
            op: Some(op),
            ..Command::default()
        })
    }

    fn in_session(&mut self, session: u64, seq: u64, op: Op) -> Outcome {
        self.run(Command {
            session,
            seq,
            op: Some(op),
            ..Command::default()
        })
    }

    fn get(&self, key: &'static str, revision: u64) -> Option<KeyValue> {
        let get = Get {
            key: key.into(),
            revision,
            ..Get::default()
        };
        read(&self.0, &get, 10).unwrap().0.kvs.pop()
    }
}

fn put(key: &'static str, value: &'static str) -> Put {
    Put {
        key: key.into(),
        value: value.into(),
        ..Put::default()
    }
}

fn delete(key: &'static str) -> Delete {
    Delete {
        key: key.into(),
        ..Delete::default()
    }
}

fn txn(success: Vec<TxnStep>) -> Op {
    let success = success.into_iter();
    Op::Txn(Txn {
        success: success.map(|step| TxnOp { step: Some(step) }).collect(),
        ..Txn::default()
    })
}

fn refusal(outcome: &Outcome) -> Option<Refusal> {
    match &outcome.done {
        Some(Done::Refused(refused)) => Some(refused.reason()),
        _ => None,
    }
}

fn lease_of(outcome: &Outcome) -> u64 {
    match &outcome.done {
        Some(Done::Lease(done)) => done.id,
        other => panic!("not a lease: {other:?}"),
    }
}

fn session_of(outcome: &Outcome) -> u64 {
    match &outcome.done {
        Some(Done::Session(done)) => done.id,
        other => panic!("not a session: {other:?}"),
    }
}

fn open(machine: &mut TestState) -> u64 {
    session_of(&machine.op(Op::SessionOpen(SessionOpen {})))
}

#[test]
fn malformed_commands_are_rejected_and_change_only_the_position() {
    let mut m = TestState::new();
    let long = Bytes::from(vec![b'x'; KEY_BYTES_MAX + 1]);
    let mut conditional = put("a", "");
    conditional.expect = Some(Expect::default());
    let range = Delete {
        range_end: "z".into(),
        expect: Some(Expect::default()),
        ..delete("a")
    };
    let bad_compare = Op::Txn(Txn {
        compare: vec![Compare {
            target: 99,
            key: "a".into(),
            ..Compare::default()
        }],
        ..Txn::default()
    });
    let all_of_a = Delete {
        range_end: "b".into(),
        ..delete("a")
    };
    let ops = vec![
        Op::Put(put("", "x")),
        Op::Put(Put {
            key: long.clone(),
            ..Put::default()
        }),
        Op::Delete(Delete {
            key: "a".into(),
            range_end: long,
            ..Delete::default()
        }),
        Op::Delete(range),
        txn(vec![
            TxnStep::Put(put("a", "1")),
            TxnStep::Put(put("a", "2")),
        ]),
        txn(vec![TxnStep::Put(put("a", "1")), TxnStep::Delete(all_of_a)]),
        txn(vec![TxnStep::Put(conditional)]),
        bad_compare,
        Op::LeaseGrant(LeaseGrant { ttl_ms: 0, id: 0 }),
        Op::MemberUpdate(some_member(9)),
        Op::SetLimits(Limits::default()),
    ];
    let before = full_hash(&m.0).unwrap();
    for op in ops {
        let refused = refusal(&m.op(op.clone()));
        let is_invalid = matches!(refused, Some(Refusal::Invalid | Refusal::DuplicateKey));
        assert!(is_invalid, "{op:?}: {refused:?}");
    }
    for bytes in [&b"\xff\xff\xff"[..], b"\x08\x01", b"\xfa\x07\x00"] {
        let outcome = m.run_bytes(Bytes::from_static(bytes));
        assert_eq!(refusal(&outcome), Some(Refusal::Invalid), "{bytes:?}");
    }
    assert_eq!(
        m.run_bytes(Bytes::new()).done,
        Some(Done::Nothing(Nothing {}))
    );
    assert_eq!(full_hash(&m.0).unwrap(), before);
}

#[test]
fn a_write_of_a_restore_that_has_ended_is_refused() {
    let mut machine = TestState::new();
    let outcome = machine.run(Command {
        fence: 7,
        op: Some(Op::Put(put("key", "old"))),
        ..Command::default()
    });

    assert_eq!(refusal(&outcome), Some(Refusal::Conflict));
    assert_eq!(machine.get("key", 0), None);
}

#[test]
fn a_repeated_command_is_executed_once() {
    let mut m = TestState::new();
    let session = open(&mut m);
    let first = m.in_session(session, 1, Op::Put(put("a", "1")));
    let again = m.in_session(session, 1, Op::Put(put("a", "1")));
    assert!(again.replayed);
    assert_eq!((first.index, first.done), (again.index, again.done));
    assert_eq!(m.get("a", 0).unwrap().version, 1);
    m.in_session(session, 3, Op::Put(put("a", "2")));
    let stale = m.in_session(session, 2, Op::Put(put("a", "3")));
    assert_eq!(refusal(&stale), Some(Refusal::SessionStale));
    let unknown = m.in_session(999, 1, Op::Put(put("a", "3")));
    assert_eq!(refusal(&unknown), Some(Refusal::SessionUnknown));
    let zero = m.in_session(session, 0, Op::Put(put("a", "3")));
    assert_eq!(refusal(&zero), Some(Refusal::Invalid));
    m.in_session(session, 4, Op::SessionClose(SessionClose { id: session }));
    let closed = m.in_session(session, 5, Op::Put(put("a", "3")));
    assert_eq!(refusal(&closed), Some(Refusal::SessionUnknown));
    assert_eq!(m.get("a", 0).unwrap().value, "2");
}

#[test]
fn a_rejection_is_replayed_like_any_outcome() {
    let mut m = TestState::new();
    let session = open(&mut m);
    let absent = Put {
        expect: Some(Expect {
            version: Some(1),
            ..Expect::default()
        }),
        ..put("a", "1")
    };
    let first = m.in_session(session, 1, Op::Put(absent.clone()));
    m.op(Op::Put(put("a", "0")));
    let again = m.in_session(session, 1, Op::Put(absent));
    assert_eq!((again.replayed, &again.done), (true, &first.done));
    assert_eq!(refusal(&first), Some(Refusal::Precondition));
}

#[test]
fn a_session_belongs_to_its_user() {
    let mut m = TestState::new();
    let mut of = |user: &str, session: u64, seq: u64, op: Op| {
        m.run(Command {
            session,
            seq,
            user: user.to_owned(),
            op: Some(op),
            ..Command::default()
        })
    };
    let session = session_of(&of("ann", 0, 0, Op::SessionOpen(SessionOpen {})));
    let first = of("ann", session, 1, Op::Put(put("a", "1")));
    for other in ["bob", ""] {
        for seq in [1, 2] {
            let outcome = of(other, session, seq, Op::Put(put("a", "2")));
            assert_eq!(refusal(&outcome), Some(Refusal::SessionUnknown));
        }
        let outcome = of(other, 0, 0, Op::SessionClose(SessionClose { id: session }));
        assert_eq!(refusal(&outcome), Some(Refusal::SessionUnknown));
    }
    let again = of("ann", session, 1, Op::Put(put("a", "1")));
    assert!(again.replayed && again.done == first.done);
}

#[test]
fn the_least_recently_used_session_is_dropped() {
    let mut m = TestState::new();
    let (one, two, three) = (open(&mut m), open(&mut m), open(&mut m));
    m.in_session(one, 1, Op::Put(put("a", "1")));
    let four = open(&mut m);
    let gone = m.in_session(two, 1, Op::Put(put("a", "2")));
    assert_eq!(refusal(&gone), Some(Refusal::SessionUnknown));
    for session in [one, three, four] {
        let outcome = m.in_session(session, 9, Op::Put(put("a", "3")));
        assert_eq!(refusal(&outcome), None);
    }
    assert_eq!(meta(&m.0).unwrap().unwrap().sessions, 3);
}

#[test]
fn limits_change_only_if_none_of_them_is_zero() {
    for (sessions_max, history_revisions, is_valid) in [(0, 5, false), (5, 0, false), (1, 1, true)]
    {
        let mut m = TestState::new();
        let limits = Limits {
            sessions_max,
            history_revisions,
        };
        let refused = refusal(&m.op(Op::SetLimits(limits)));
        assert_eq!(refused, (!is_valid).then_some(Refusal::Invalid));
        assert_eq!(meta(&m.0).unwrap().unwrap().limits == limits, is_valid);
    }
}

#[test]
fn members_follow_the_configuration() {
    let mut m = TestState::new();
    let mut batch = Batch::new(&m.0).unwrap();
    let conf = ConfState {
        voters: vec![1, 3],
        learners: vec![4],
        ..ConfState::default()
    };
    let entry = ConfEntry {
        index: Index(1),
        term: Term(1),
        conf: conf.clone(),
        add: Some(some_member(4)),
        remove: Some(NodeId(2)),
    };
    batch.apply_conf(&entry).unwrap();
    let writes = batch.finish();
    m.0.write(&writes);
    let ids: Vec<_> = members(&m.0)
        .unwrap()
        .iter()
        .map(|member| member.id)
        .collect();
    assert_eq!(ids, [1, 3, 4]);
    let meta = meta(&m.0).unwrap().unwrap();
    assert_eq!(
        (meta.conf, meta.conf_index, meta.next_node_id),
        (conf, 1, 5)
    );
    let mut update = some_member(4);
    (update.incarnation, update.token, update.replaces) = (5, 7, 2);
    assert_eq!(refusal(&m.op(Op::MemberUpdate(update.clone()))), None);
    let updated = members(&m.0).unwrap().remove(2);
    assert_eq!((updated.token, updated.replaces), (0, 0));
    update.incarnation = 6;
    let outcome = m.op(Op::MemberUpdate(update.clone()));
    assert_eq!(refusal(&outcome), Some(Refusal::Precondition));
    update.name = "n1".to_owned();
    let outcome = m.op(Op::MemberUpdate(update));
    assert_eq!(refusal(&outcome), Some(Refusal::Invalid));
}

#[test]
fn a_removed_manager_can_only_rejoin_with_a_newer_token() {
    let mut m = TestState::new();
    let cluster = |m: &mut TestState, command: access::Command| {
        let json = serde_json::to_vec(&command).unwrap();
        let outcome = m.op(Op::Cluster(ClusterOp { json: json.into() }));
        refusal(&outcome)
    };
    let token = |letter: &str| access::Command::TokenCreate {
        hash: letter.repeat(64),
        ttl_ms: 1_000_000,
        role: access::TokenRole::Manager,
    };
    let join = |name: &str, letter: &str| access::Command::ManagerJoin {
        name: name.to_owned(),
        incarnation: base::types::Incarnation(77),
        token_hash: letter.repeat(64),
    };
    let change = |m: &mut TestState, add: Option<Member>, remove: Option<NodeId>| {
        let index = applied(&m.0).unwrap().unwrap().index + 1;
        let mut batch = Batch::new(&m.0).unwrap();
        let entry = ConfEntry {
            index: Index(index),
            term: Term(1),
            conf: ConfState::default(),
            add,
            remove,
        };
        batch.apply_conf(&entry).unwrap();
        let writes = batch.finish();
        m.0.write(&writes);
    };
    assert_eq!(cluster(&mut m, token("a")), None);
    // A new member with another disk replaces n2, so the name still belongs to a member.
    let next = Member {
        name: "n2".to_owned(),
        ..some_member(4)
    };
    change(&mut m, Some(next), None);
    change(&mut m, None, Some(NodeId(2)));
    assert_eq!(cluster(&mut m, join("n2", "a")), None);
    change(&mut m, None, Some(NodeId(4)));
    assert_eq!(cluster(&mut m, join("n2", "a")), Some(Refusal::Forbidden));
    assert_eq!(cluster(&mut m, join("n9", "a")), None);
    assert_eq!(cluster(&mut m, token("b")), None);
    assert_eq!(cluster(&mut m, join("n2", "b")), None);
    // The records hold it too.
    let loaded = crate::ClusterState::load(&m.0).unwrap();
    let removed = loaded
        .access
        .tokens
        .values()
        .map(|token| token.removed.clone());
    assert_eq!(removed.collect::<Vec<_>>(), [vec!["n2".to_owned()], vec![]]);
}

#[test]
fn a_read_only_cluster_refuses_changes_until_its_time_is_over() {
    let mut m = TestState::new();
    let mut at = |time_ms: u64, op: Op| {
        let command = Command {
            time_ms,
            op: Some(op),
            ..Command::default()
        };
        refusal(&m.run(command))
    };
    let cluster = |command: &dyn JsonCommand| {
        let json = command.to_json();
        Op::Cluster(ClusterOp { json })
    };
    let set = |read_only, ttl_ms| cluster(&access::Command::ReadOnlySet { read_only, ttl_ms });
    let volume = |name: &str| {
        cluster(&fleet::Command::VolumeCreate {
            name: name.to_owned(),
            worker: None,
            stack: None,
        })
    };
    assert_eq!(at(100, set(true, Some(50))), None);
    let refused = Some(Refusal::ReadOnly);
    assert_eq!(at(149, Op::Put(put("a", "1"))), refused);
    assert_eq!(at(149, txn(vec![TxnStep::Put(put("a", "1"))])), refused);
    assert_eq!(at(149, volume("v")), refused);
    let read = TxnStep::Get(Get {
        key: "a".into(),
        ..Get::default()
    });
    assert_eq!(at(149, txn(vec![read])), None);
    assert_eq!(at(150, Op::Put(put("a", "1"))), None);
    assert_eq!(at(200, set(true, None)), None);
    assert_eq!(at(u64::MAX - 1, Op::Delete(delete("a"))), refused);
    assert_eq!(at(300, set(false, None)), None);
    assert_eq!(at(300, volume("v")), None);
}

/// The key of the record of a user's key, as in `docs/internals/formats/store.md`.
fn current_key(key: &[u8]) -> Bytes {
    base::view::record_key(0x10, &[], key)
}

#[test]
fn a_corrupt_record_is_an_error_not_a_panic() {
    let mut m = TestState::new();
    m.op(Op::Put(put("a", "1")));
    let mut writes = Writes::default();
    writes.set(current_key(b"a"), Some(Bytes::from_static(b"\xff\xff")));
    m.0.write(&writes);
    let get = Get {
        key: "a".into(),
        ..Get::default()
    };
    let error = read(&m.0, &get, 1).unwrap_err();
    assert!(matches!(error, ReadError::State(Error::Corrupt { .. })));
    assert_eq!(error.code(), Code::Poisoned);
}

#[test]
fn reads_on_a_node_without_state_fail_as_retryable() {
    let empty = Memory::default();
    assert_eq!(Batch::new(&empty).err(), Some(Error::NoState));
    let get = Get {
        key: "a".into(),
        ..Get::default()
    };
    for error in [
        read(&empty, &get, 1).unwrap_err(),
        history(&empty, &HistoryQuery::new(Revision(1), "a", ""), 10).unwrap_err(),
    ] {
        let answer = base::error::Error::from(error);
        assert_eq!(answer.code, Code::TooStale);
        assert!(answer.retryable && !answer.outcome_unknown);
        assert!(answer.to_string().contains("no data yet"), "{answer}");
    }
}
