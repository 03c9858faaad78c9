//! Messages of a correct node are converted unchanged, and raft-rs never
//! panics on any converted message.

use super::{
    Invalid, RaftMessage, SnapshotFile, WireEntry, WireSnapshot, admit, limit_commit, to_wire,
};
use base::types::{GroupId, NodeId};
use bytes::Bytes;
use proptest::prelude::*;
use prost::Message as _;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot, SnapshotMetadata};
use raft::storage::MemStorage;
use raft::{Config, RawNode};

const PEER: NodeId = NodeId(2);
const ME: NodeId = NodeId(1);

/// An append with two entries, as sent by a correct leader.
fn append() -> RaftMessage {
    let entry = |index, term| WireEntry {
        term,
        index,
        data: Bytes::from_static(b"x"),
        ..WireEntry::default()
    };
    RaftMessage {
        kind: MessageType::MsgAppend as i32,
        from: PEER.0,
        to: ME.0,
        term: 3,
        log_term: 1,
        index: 5,
        entries: vec![entry(6, 2), entry(7, 3)],
        commit: 5,
        ..RaftMessage::default()
    }
}

fn of(kind: MessageType) -> RaftMessage {
    RaftMessage {
        kind: kind as i32,
        from: PEER.0,
        to: ME.0,
        term: 3,
        ..RaftMessage::default()
    }
}

#[test]
fn a_rejected_pre_vote_with_a_context_has_entries_like_an_append() {
    let rejection = || RaftMessage {
        kind: MessageType::MsgRequestPreVoteResponse as i32,
        reject: true,
        context: Bytes::from_static(b"entries"),
        ..append()
    };
    assert_eq!(open(rejection()).unwrap().entries.len(), 2);
    let (mut with_gap, mut granted) = (rejection(), rejection());
    (with_gap.index, granted.reject) = (4, false);
    assert!(matches!(open(with_gap), Err(Invalid::Entry { .. })));
    assert!(matches!(open(granted), Err(Invalid::Shape { .. })));
}

fn snapshot_message() -> RaftMessage {
    RaftMessage {
        snapshot: Some(WireSnapshot {
            index: 10,
            term: 2,
            voters: vec![1, 2, 3],
            learners: vec![4],
            file: Some(SnapshotFile {
                size: 9,
                checksum: 8,
            }),
            ..WireSnapshot::default()
        }),
        ..of(MessageType::MsgSnapshot)
    }
}

fn open(wire: RaftMessage) -> Result<Message, Invalid> {
    wire.open(PEER, ME)
}

#[test]
fn correct_message_is_unchanged() {
    let read = RaftMessage {
        term: 0,
        entries: vec![WireEntry {
            data: Bytes::from_static(b"id"),
            ..WireEntry::default()
        }],
        ..of(MessageType::MsgReadIndex)
    };
    for wire in [
        append(),
        snapshot_message(),
        read,
        of(MessageType::MsgHeartbeat),
    ] {
        let message = open(wire.clone()).unwrap();
        assert_eq!(to_wire(GroupId(0), &message).unwrap(), wire);
    }
}

/// Otherwise each small entry in the log would keep a buffer of 64 KiB alive.
#[test]
fn entry_does_not_keep_its_receive_buffer() {
    let mut wire = append();
    for entry in &mut wire.entries {
        entry.context = Bytes::from_static(b"who");
    }
    let received = Bytes::from(wire.encode_to_vec());
    let opened = open(RaftMessage::decode(received.clone()).unwrap()).unwrap();
    for entry in opened.entries {
        assert_eq!(
            (&entry.data[..], &entry.context[..]),
            (&b"x"[..], &b"who"[..])
        );
        assert!(!received.as_ptr_range().contains(&entry.data.as_ptr()));
        assert!(!received.as_ptr_range().contains(&entry.context.as_ptr()));
    }
}

#[test]
fn snapshot_without_file_and_local_message_cannot_be_sent() {
    let mut message = Message::default();
    let local = to_wire(GroupId(0), &message);
    assert_eq!(local, Err(Invalid::NotForWire(MessageType::MsgHup)));
    message.set_msg_type(MessageType::MsgSnapshot);
    message.set_snapshot(Snapshot {
        data: Bytes::from_static(b"\xff\xff"),
        metadata: None,
    });
    assert!(to_wire(GroupId(0), &message).is_err());
}

#[test]
fn local_and_unknown_types_are_refused() {
    for kind in [
        MessageType::MsgHup,
        MessageType::MsgBeat,
        MessageType::MsgPropose,
        MessageType::MsgUnreachable,
        MessageType::MsgSnapStatus,
        MessageType::MsgCheckQuorum,
        MessageType::MsgTransferLeader,
    ] {
        assert_eq!(open(of(kind)), Err(Invalid::NotForWire(kind)));
    }
    for number in [-1, 19, i32::MAX] {
        let wire = RaftMessage {
            kind: number,
            ..append()
        };
        assert_eq!(open(wire), Err(Invalid::UnknownType(number)));
    }
}

#[test]
fn sender_and_receiver_must_match_the_connection() {
    for (from, to) in [(0, 1), (2, 0), (3, 1), (2, 3), (1, 1)] {
        let wire = RaftMessage {
            from,
            to,
            ..append()
        };
        assert!(matches!(open(wire), Err(Invalid::WrongEnds { .. })));
    }
}

/// The error of an append that was made invalid by `change`.
#[track_caller]
fn invalid_append(change: impl FnOnce(&mut RaftMessage)) -> Invalid {
    let mut wire = append();
    change(&mut wire);
    open(wire).expect_err("the message is invalid")
}

#[test]
fn entries_out_of_order_are_refused() {
    let position = |error| match error {
        Invalid::Entry { position, .. } => position,
        other => panic!("{other}"),
    };
    assert_eq!(
        position(invalid_append(|wire| wire.entries[1].index = 8)),
        1
    );
    assert_eq!(
        position(invalid_append(|wire| wire.entries[0].index = 7)),
        0
    );
    assert_eq!(position(invalid_append(|wire| wire.entries[1].term = 1)), 1);
    assert_eq!(position(invalid_append(|wire| wire.entries[1].term = 4)), 1);
    assert_eq!(position(invalid_append(|wire| wire.entries[0].term = 0)), 0);
    assert_eq!(position(invalid_append(|wire| wire.entries[0].kind = 3)), 0);
    let garbled = |wire: &mut RaftMessage| wire.entries[1].kind = 1;
    assert_eq!(
        position(invalid_append(garbled)),
        1,
        "`x` is not a membership change"
    );
}

#[test]
fn impossible_numbers_terms_and_shapes_are_refused() {
    let number = invalid_append(|wire| wire.commit = u64::MAX);
    assert!(matches!(number, Invalid::Number { .. }));
    for error in [
        invalid_append(|wire| wire.term = 0),
        invalid_append(|wire| wire.log_term = 0),
        invalid_append(|wire| wire.log_term = 4),
        invalid_append(|wire| wire.index = 0),
        invalid_append(|wire| wire.commit_term = 4),
    ] {
        assert!(matches!(error, Invalid::Term { .. }), "{error}");
    }
    let vote = MessageType::MsgRequestVote as i32;
    for error in [
        invalid_append(|wire| wire.kind = vote),
        invalid_append(|wire| wire.priority = -1),
        invalid_append(|wire| wire.context = vec![0; 5000].into()),
        invalid_append(|wire| wire.snapshot = snapshot_message().snapshot),
        open(of(MessageType::MsgSnapshot)).unwrap_err(),
        open(of(MessageType::MsgReadIndexResp)).unwrap_err(),
    ] {
        assert!(matches!(error, Invalid::Shape { .. }), "{error}");
    }
}

#[test]
fn contradictory_members_are_refused() {
    let refused = |change: &dyn Fn(&mut WireSnapshot)| {
        let mut wire = snapshot_message();
        change(wire.snapshot.as_mut().unwrap());
        assert!(matches!(open(wire), Err(Invalid::Snapshot(_))));
    };
    refused(&|snapshot| snapshot.voters.clear());
    refused(&|snapshot| snapshot.voters.push(0));
    refused(&|snapshot| snapshot.voters.push(1));
    refused(&|snapshot| snapshot.learners.push(1));
    refused(&|snapshot| snapshot.learners_next.push(5));
    refused(&|snapshot| snapshot.auto_leave = true);
    refused(&|snapshot| snapshot.voters_outgoing.push(4));
    refused(&|snapshot| snapshot.index = 0);
    refused(&|snapshot| snapshot.term = 4);
    refused(&|snapshot| snapshot.file = None);
}

/// One node of three, with storage in memory.
struct Node {
    raw: RawNode<MemStorage>,
}

impl Node {
    fn new() -> Self {
        let storage = MemStorage::new();
        // The history begins with a snapshot, as in the `raft` module, so that storage always has
        // one.
        let mut start = Snapshot::default();
        let metadata: &mut SnapshotMetadata = start.mut_metadata();
        metadata.index = 1;
        metadata.term = 1;
        metadata.set_conf_state(ConfState::from((vec![1, 2, 3], vec![])));
        storage.wl().apply_snapshot(start).unwrap();
        let config = Config {
            id: ME.0,
            election_tick: 10,
            heartbeat_tick: 2,
            max_inflight_msgs: 16,
            max_size_per_msg: 1 << 20,
            pre_vote: true,
            check_quorum: true,
            applied: 1,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, storage, &logger).unwrap();
        Node { raw }
    }

    /// Steps `wire` if it is valid, then processes the results like the replica does.
    fn receive(&mut self, wire: RaftMessage) -> bool {
        let Ok(message) = wire.open(PEER, ME) else {
            return false;
        };
        if admit(&message, &self.raw).is_err() {
            return false;
        }
        self.raw.step(message).ok();
        self.process_ready();
        true
    }

    fn process_ready(&mut self) {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let store = self.raw.raft.raft_log.store.clone();
            if !ready
                .snapshot()
                .get_metadata()
                .eq(&SnapshotMetadata::default())
            {
                store.wl().apply_snapshot(ready.snapshot().clone()).unwrap();
            }
            store.wl().append(ready.entries()).unwrap();
            if let Some(hard) = ready.hs() {
                store.wl().set_hardstate(hard.clone());
            }
            drop(ready.take_messages());
            let mut light = self.raw.advance(ready);
            drop(light.take_messages());
            self.raw.advance_apply();
        }
    }
}

#[test]
fn commit_index_beyond_the_log_does_not_crash_the_node() {
    let mut node = Node::new();
    let wire = RaftMessage {
        commit: 50,
        ..of(MessageType::MsgHeartbeat)
    };
    let message = open(wire.clone()).unwrap();
    let refused = admit(&message, &node.raw);
    assert_eq!(
        refused,
        Err(Invalid::LostEntries {
            commit: 50,
            last: 1
        })
    );
    assert!(!node.receive(wire));
}

#[test]
fn a_heartbeat_commits_only_entries_of_its_leader() {
    let mut node = Node::new();
    let entry = raft::eraftpb::Entry {
        index: 2,
        term: 3,
        ..Default::default()
    };
    node.raw.raft.raft_log.append(&[entry]);

    let commit_of = |term| {
        let mut heartbeat = Message {
            term,
            commit: 2,
            ..open(of(MessageType::MsgHeartbeat)).unwrap()
        };
        limit_commit(&mut heartbeat, &node.raw);
        heartbeat.commit
    };
    assert_eq!((commit_of(3), commit_of(5)), (2, 1));
}

#[test]
fn a_snapshot_cannot_replace_a_committed_entry() {
    let offer = |term| {
        let mut wire = snapshot_message();
        let snapshot = wire.snapshot.as_mut().unwrap();
        (snapshot.index, snapshot.term) = (1, term);
        wire
    };
    let mut node = Node::new();
    assert!(!node.receive(offer(2)));
    assert!(node.receive(offer(1)));
}

#[test]
fn an_append_cannot_contradict_a_committed_entry() {
    let history = |term| {
        let mut wire = append();
        (wire.index, wire.commit) = (1, 2);
        wire.entries.truncate(1);
        (wire.entries[0].index, wire.entries[0].term) = (2, term);
        wire
    };
    let mut node = Node::new();
    assert!(node.receive(history(2)));
    assert!(node.receive(history(2)));
    let probe = RaftMessage {
        index: 2,
        log_term: 3,
        ..of(MessageType::MsgAppend)
    };
    for wire in [history(3), probe] {
        let refused = admit(&open(wire).unwrap(), &node.raw);
        assert_eq!(refused, Err(Invalid::Diverged(2)));
    }
    // Entry 7 has term 3 in this append, but the snapshot at entry 10 has term 2.
    assert!(node.receive(snapshot_message()));
    let refused = admit(&open(append()).unwrap(), &node.raw);
    assert_eq!(refused, Err(Invalid::Diverged(7)));
}

/// Mostly small numbers, which collide with each other and with the node's state, and a few extreme
/// ones.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![20 => 0u64..6, 1 => Just(1 << 62), 1 => Just(u64::MAX)]
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        Just(Bytes::new()),
        Just(Bytes::from_static(b"CampaignTransfer")),
        Just(Bytes::from_static(&[0x10, 1, 0x18, 3])),
        prop::collection::vec(any::<u8>(), 0..6).prop_map(Bytes::from),
    ]
}

prop_compose! {
    fn entry()(kind in -1i32..4, term in number(), index in number(), data in bytes()) -> WireEntry {
        WireEntry { kind, term, index, data, context: Bytes::new() }
    }
}

prop_compose! {
    fn snapshot()(
        index in number(), term in number(),
        voters in prop::collection::vec(number(), 0..4),
        learners in prop::collection::vec(number(), 0..2),
        voters_outgoing in prop::collection::vec(number(), 0..3),
        learners_next in prop::collection::vec(number(), 0..2),
        auto_leave in any::<bool>(), size in 0u64..3,
    ) -> WireSnapshot {
        let file = Some(SnapshotFile { size, checksum: 0 });
        WireSnapshot {
            index, term, voters, learners, voters_outgoing, learners_next, auto_leave, file,
        }
    }
}

prop_compose! {
    /// A random message. Half of them are adjusted so that more messages are valid.
    fn message()(
        kind in -1i32..21,
        from in prop_oneof![9 => Just(2u64), 1 => number()],
        to in prop_oneof![9 => Just(1u64), 1 => number()],
        numbers in prop::array::uniform8(number()),
        mut entries in prop::collection::vec(entry(), 0..4),
        snapshot in prop::option::of(snapshot()),
        reject in any::<bool>(), context in bytes(), priority in -1i64..2, tidy in any::<bool>(),
    ) -> RaftMessage {
        let [term, log_term, index, commit, commit_term, request_snapshot, reject_hint, _] = numbers;
        let (mut log_term, mut term, mut snapshot) = (log_term, term, snapshot);
        if tidy {
            term = if kind == MessageType::MsgReadIndex as i32 { 0 } else { term.max(1) };
            log_term = log_term.min(term);
            if kind == MessageType::MsgAppend as i32 {
                log_term = if index == 0 { 0 } else { log_term.max(1) };
                for (position, entry) in entries.iter_mut().enumerate() {
                    entry.index = index.wrapping_add(position as u64 + 1);
                    entry.term = term;
                }
            } else if kind == MessageType::MsgReadIndex as i32 || kind == MessageType::MsgReadIndexResp as i32 {
                entries = vec![WireEntry { data: Bytes::from_static(b"id"), ..WireEntry::default() }];
            } else {
                entries.clear();
            }
            if kind == MessageType::MsgSnapshot as i32 {
                snapshot.get_or_insert_with(|| snapshot_message().snapshot.unwrap()).term = 1;
            } else {
                snapshot = None;
            }
        }
        RaftMessage {
            group: 0, kind, from, to, term, log_term, index, entries, commit,
            commit_term: commit_term.min(term), snapshot, request_snapshot, reject, reject_hint,
            context, priority, read_only: false,
        }
    }
}

/// An input of the node.
#[derive(Clone, Debug)]
enum Input {
    Ticks(u8),
    Propose,
    /// The node becomes leader, if it can.
    Elect,
    /// A client requests a linearizable read.
    Read(u8),
    /// A message arrives.
    Wire(Box<RaftMessage>),
}

fn turn() -> impl Strategy<Value = Input> {
    prop_oneof![
        1 => (1u8..25).prop_map(Input::Ticks),
        1 => Just(Input::Propose),
        1 => Just(Input::Elect),
        1 => any::<u8>().prop_map(Input::Read),
        20 => message().prop_map(|message| Input::Wire(Box::new(message))),
    ]
}

fn apply_input(node: &mut Node, turn: Input) {
    match turn {
        Input::Ticks(count) => (0..count).for_each(|_| {
            node.raw.tick();
            node.process_ready();
        }),
        Input::Propose => {
            node.raw.propose(vec![], b"p".to_vec()).ok();
        }
        Input::Read(id) => node.raw.read_index(vec![id]),
        Input::Elect => {
            node.raw.campaign().ok();
            node.process_ready();
            for kind in [
                MessageType::MsgRequestPreVoteResponse,
                MessageType::MsgRequestVoteResponse,
            ] {
                let candidate = node.raw.raft.term;
                let extra = u64::from(kind == MessageType::MsgRequestPreVoteResponse);
                node.receive(RaftMessage {
                    term: candidate + extra,
                    ..of(kind)
                });
            }
        }
        Input::Wire(wire) => {
            node.receive(*wire);
        }
    }
    node.process_ready();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]
    #[test]
    fn raft_never_panics_on_validated_messages(
        turns in prop::collection::vec(turn(), 1..40),
    ) {
        let mut node = Node::new();
        for turn in turns {
            apply_input(&mut node, turn);
        }
    }

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(wire) = <RaftMessage as prost::Message>::decode(&bytes[..]) {
            Node::new().receive(wire);
        }
    }
}
