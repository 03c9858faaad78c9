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

#[test]
fn a_leader_drops_the_request_of_a_member_that_was_restarted_with_its_state() {
    let mut cores = [core(1), core(2), core(3)];
    while cores[0].role() != Role::Leader {
        cores[0].tick();
        run_until_idle(&mut cores);
    }
    let [leader, follower, _] = &mut cores;
    let last = leader.propose(encode_context(7, 1), b"x".to_vec()).unwrap();
    exchange(leader, follower);
    drop(sync(follower)); // The acknowledgement is lost.
    follower.lose_state(0);
    follower.tick();
    exchange(follower, leader);
    assert_eq!(leader.progress()[&NodeId(2)].requested, last);
    // As after a restart.
    follower.has_state = true;
    follower.raw.raft.pending_request_snapshot = 0;
    for _ in 0..Profile::Lan.timing().heartbeat_ticks + 2 {
        leader.tick();
        exchange(leader, follower);
        exchange(follower, leader);
    }
    assert_eq!(leader.commit(), last);
}

#[test]
fn a_candidate_rejects_one_with_a_greater_id_only_for_two_ticks() {
    let candidate = |id| {
        let mut core = core(id);
        while core.role() != Role::Candidate {
            core.tick();
        }
        core
    };
    let rejects = |own, other, ticks| {
        let mut own = candidate(own);
        (0..ticks).for_each(|_| own.tick());
        sync(&mut own);
        exchange(&mut candidate(other), &mut own);
        let [response] = sync(&mut own).try_into().unwrap();
        response.reject
    };
    assert!(rejects(1, 2, 0) && rejects(1, 2, 1));
    assert!(!rejects(1, 2, 2));
    assert!(!rejects(2, 1, 0));
}

#[test]
fn only_entries_that_the_log_still_has_are_read_from_the_disk() {
    for (base, expected) in [(1, Some(3)), (2, Some(3)), (3, None), (4, None)] {
        let mut cores = [core(1), core(2), core(3)];
        while cores[0].role() != Role::Leader {
            cores[0].tick();
            run_until_idle(&mut cores);
        }
        // Member 3 misses the entries 3 to 5.
        let [leader, follower, _] = &mut cores;
        for number in 0..3 {
            let context = encode_context(7, number);
            leader.propose(context, b"x".to_vec()).unwrap();
            exchange(leader, follower);
            exchange(follower, leader);
        }
        sync(leader);
        leader.applied(Index(5));
        leader.release_entries(0);
        leader.unreachable(NodeId(3));
        leader.raw.raft.send_append(3);
        leader.log_mut().compact(Index(base));
        let expected = BTreeSet::from_iter(expected.map(Index));
        assert_eq!(leader.missed_entries(), expected, "base {base}");
    }
}

/// Makes the work of `core` durable; returns its messages.
fn sync(core: &mut Core) -> Vec<Message> {
    let mut messages = Vec::new();
    while core.has_ready() {
        let work = core.ready();
        messages.extend(work.messages.into_iter().chain(work.persisted_messages));
        core.persisted(work.number);
    }
    messages
}

/// Delivers the messages of `from` for `to`, and loses its others.
fn exchange(from: &mut Core, to: &mut Core) {
    for message in sync(from) {
        if message.to == to.raw.raft.id {
            to.step(message);
        }
    }
}

/// A member without state. Entries of these `terms` follow the bootstrap entry, uncommitted. It
/// sends one in each message.
fn stateless(id: u64, terms: &[u64]) -> Core {
    let mut core = core(id);
    let entry = |(index, term): (u64, &u64)| Entry {
        index,
        term: *term,
        ..Entry::default()
    };
    let entries: Vec<Entry> = (2..).zip(terms).map(entry).collect();
    core.raw.raft.become_follower(4, 0);
    core.raw.raft.raft_log.append(&entries);
    core.append_bytes_max = 1;
    core.lose_state(0);
    sync(&mut core);
    core
}

#[test]
fn two_members_without_state_do_not_replace_each_others_entries_in_a_candidate() {
    let (older, later) = (stateless(2, &[3; 5]), stateless(3, &[2, 2, 2, 2, 4]));
    let mut cores = [core(1), older, later];
    while cores[0].role() != Role::Candidate {
        cores[0].tick();
    }
    for _ in 0..50 {
        let messages: Vec<Message> = cores.iter_mut().flat_map(sync).collect();
        for message in messages {
            cores[usize::try_from(message.to).unwrap() - 1].step(message);
        }
    }
    assert_eq!(cores[0].log().last(), (Index(6), Term(4)));
}

#[test]
fn a_member_without_state_reports_a_candidate_that_its_log_does_not_reach() {
    let entry = |index| Entry {
        index,
        term: 1,
        ..Entry::default()
    };
    for (base, lagging) in [(1, None), (2, Some(NodeId(1)))] {
        let (mut candidate, mut member) = (core(1), core_with(2, &[entry(2), entry(3)]));
        sync(&mut member);
        member.log_mut().compact(Index(base));
        member.lose_state(0);
        while candidate.role() != Role::Candidate {
            candidate.tick();
        }
        for _ in 0..3 {
            exchange(&mut candidate, &mut member);
            exchange(&mut member, &mut candidate);
        }
        assert_eq!(member.lagging_candidate(), lagging);
    }
}

#[test]
fn a_change_that_is_dropped_for_its_size_does_not_block_the_next_one() {
    let mut cores = [core(1), core(2), core(3)];
    while cores[0].role() != Role::Leader {
        cores[0].tick();
        run_until_idle(&mut cores);
    }
    let mut change = raft::eraftpb::ConfChange {
        node_id: 4,
        ..Default::default()
    };
    change.set_change_type(ConfChangeType::AddLearnerNode);
    let filler = vec![0; 1 << 20];
    cores[0].propose(encode_context(7, 1), filler).unwrap();
    let dropped = cores[0].propose_change(encode_context(7, 2), change.clone());
    assert!(matches!(dropped, Err(Error::Dropped)), "{dropped:?}");
    run_until_idle(&mut cores);
    let index = cores[0].propose_change(encode_context(7, 3), change);
    assert_eq!(index.unwrap(), Index(4));
}
