//! Tests of single cores.

use super::*;
use base::knobs::Profile;
use raft::eraftpb::{HardState, Snapshot};
use rand::SeedableRng;

fn core(id: u64) -> Core {
    core_with(id, &[])
}

/// A core whose state has applied `entries`, which follow the bootstrap entry.
fn core_with(id: u64, entries: &[Entry]) -> Core {
    let applied = 1 + entries.len() as u64;
    let conf_state = ConfState {
        voters: vec![1, 2, 3],
        ..ConfState::default()
    };
    let hard_state = HardState {
        term: 1,
        commit: applied,
        ..HardState::default()
    };
    let settings = Settings {
        id: NodeId(id),
        timing: Profile::Lan.timing(),
        applied: Index(applied),
        has_state: true,
        append_bytes_max: 1 << 20,
        append_inflight_max: 16,
        uncommitted_bytes_max: 1 << 20,
        rng: ChaCha8Rng::seed_from_u64(id),
    };
    Core::new(
        settings,
        Log::new(
            (Index(1), Term(1)),
            entries.to_vec(),
            hard_state,
            conf_state,
        ),
    )
    .unwrap()
}

/// Carries out all work and delivers all messages until there are none; returns their number.
fn run_until_idle(cores: &mut [Core; 3]) -> usize {
    let mut count = 0;
    loop {
        let mut messages = Vec::new();
        for core in cores.iter_mut() {
            while core.has_ready() {
                let work = core.ready();
                messages.extend(work.messages);
                messages.extend(work.persisted_messages);
                core.persisted(work.number);
                if let Some(last) = work.committed.last() {
                    core.applied(Index(last.index));
                }
            }
        }
        if messages.is_empty() {
            return count;
        }
        count += messages.len();
        for message in messages {
            cores[usize::try_from(message.to).unwrap() - 1].step(message);
        }
    }
}

#[test]
fn a_change_committed_only_in_the_state_is_recorded_before_heartbeats_are_answered() {
    let mut change = Entry {
        index: 2,
        term: 1,
        ..Entry::default()
    };
    change.set_entry_type(EntryType::EntryConfChange);
    let mut core = core_with(1, &[change]);
    let heartbeat = || {
        let mut message = Message {
            from: 2,
            to: 1,
            term: 1,
            commit: 2,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgHeartbeat);
        message
    };
    core.step(heartbeat());
    let work = core.ready();
    assert_eq!(work.hard_state.map(|state| state.commit), Some(2));
    assert_eq!((work.messages.len(), work.persisted_messages.len()), (0, 1));
    core.persisted(work.number);
    core.step(heartbeat());
    let work = core.ready();
    assert_eq!(work.hard_state, None);
    assert_eq!((work.messages.len(), work.persisted_messages.len()), (1, 0));
}

#[test]
fn the_commit_index_is_sent_with_the_next_append_or_separately() {
    let mut cores = [core(1), core(2), core(3)];
    while cores[0].role() != Role::Leader {
        cores[0].tick();
        run_until_idle(&mut cores);
    }
    let commits = |cores: &[Core; 3]| [0, 1, 2].map(|at| cores[at].commit().0);
    // After the second follower's response raft-rs sent it the next append, which carried the
    // commit; the first follower's response caused the commit.
    assert_eq!(commits(&cores), [2, 1, 2], "the entry of the term");
    assert!(cores[0].has_unsent_commit() && !cores[1].has_unsent_commit());
    let append = |to| {
        let mut message = Message {
            to,
            commit: 2,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgAppend);
        message
    };
    cores[0].track_commit_broadcast(&[append(3), append(3)]);
    assert!(
        cores[0].has_unsent_commit(),
        "two messages to one member are not one to each"
    );
    cores[0].broadcast_commit();
    assert_eq!(
        run_until_idle(&mut cores),
        4,
        "a message and a response each"
    );
    assert_eq!(commits(&cores), [2, 2, 2]);
    assert!(!cores[0].has_unsent_commit());
    cores[0].broadcast_commit();
    assert_eq!(run_until_idle(&mut cores), 0);
    for index in 3..6 {
        cores[0]
            .propose(encode_context(7, index), b"x".to_vec())
            .unwrap();
        assert_eq!(run_until_idle(&mut cores), 4);
        assert_eq!(commits(&cores), [index, index - 1, index - 1]);
    }
}

#[test]
fn a_late_offer_of_a_snapshot_removes_no_acknowledged_entries() {
    let mut cores = [core(1), core(2), core(3)];
    while cores[0].role() != Role::Leader {
        cores[0].tick();
        run_until_idle(&mut cores);
    }
    let context = encode_context(7, 1);
    let last = cores[0].propose(context, b"x".to_vec()).unwrap();
    run_until_idle(&mut cores);
    let follower = &mut cores[1];
    assert_eq!(
        (follower.commit().0 + 1, follower.log().last().0),
        (last.0, last)
    );
    follower.lose_state(0);
    follower.tick();
    for (index, is_accepted) in [(last.0 - 1, false), (last.0, true)] {
        let mut offer = Message {
            from: 1,
            to: 2,
            term: follower.term().0,
            ..Message::default()
        };
        offer.set_msg_type(MessageType::MsgSnapshot);
        let meta = offer.snapshot.insert(Snapshot::default()).mut_metadata();
        (meta.index, meta.term) = (index, follower.term().0);
        meta.set_conf_state(follower.configuration());
        follower.step(offer);
        assert_eq!(follower.ready().snapshot.is_some(), is_accepted);
        assert_eq!(follower.log().last().0, last);
    }
}
