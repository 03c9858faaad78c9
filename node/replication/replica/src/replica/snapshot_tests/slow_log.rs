//! Members whose log is slow, or hangs.

use super::*;
use crate::replica::ready::EMPTY_WRITES_MAX;
use crate::replica::{Notice, RequestId};
use raft::eraftpb::MessageType;

impl Group<false> {
    /// Ends the sync of the node whose log hangs. Returns the number of its writes, and the
    /// messages that have waited for them.
    fn sync(&mut self) -> (usize, Vec<Message>) {
        let (id, numbers) = self.stalled.as_mut().unwrap();
        let (id, numbers, now) = (*id, std::mem::take(numbers), self.now);
        let input = Input::Persisted(*numbers.last().unwrap());
        let messages = sent(self.replica(id).step(input, now));
        messages
            .iter()
            .for_each(|message| self.send(message.clone()));
        self.step(id, Input::Advance);
        (numbers.len(), messages)
    }

    /// What node 3 sends at once after a message of the leader.
    fn answers(&mut self, kind: MessageType, term: u64, index: u64) -> Vec<Message> {
        let mut message = Message {
            from: 1,
            to: 3,
            term,
            index,
            log_term: term,
            ..Message::default()
        };
        message.set_msg_type(kind);
        let input = Input::Messages {
            from: NodeId(1),
            messages: vec![message],
            read_only: false,
        };
        let now = self.now;
        self.replica(3).step(input, now);
        sent(self.replica(3).step(Input::Advance, now))
    }

    fn heartbeats(&mut self, count: usize) {
        (0..count).for_each(|_| self.heartbeat());
    }
}

fn sent(effects: Vec<Effect<Position<false>>>) -> Vec<Message> {
    let messages = effects.into_iter().flat_map(|effect| match effect {
        Effect::Send(messages) => messages,
        _ => Vec::new(),
    });
    messages.collect()
}

#[test]
fn heartbeats_fill_no_memory_while_the_log_hangs_and_the_leader_stays() {
    for (id, entries) in [(3, 0), (3, 1), (1, 0)] {
        let mut group = Group::<false>::new();
        let term = group.replica(1).raft().term();
        group.stalled = Some((id, Vec::new()));
        group.write(entries);
        group.heartbeats(EMPTY_WRITES_MAX * 3);
        assert_eq!(group.replica(3).role.2, NodeId(1));
        assert!(group.replica(1).leads() && group.replica(1).raft().term() == term);
        let (writes, messages) = group.sync();
        assert_eq!(writes, EMPTY_WRITES_MAX + entries);
        assert!(messages.len() <= writes + 2, "{}", messages.len());
        group.stalled = None;
        group.write(1);
        assert!(group.has_caught_up());
    }
}

#[test]
fn after_many_heartbeats_a_follower_still_promises_only_what_is_durable() {
    use MessageType::{MsgAppend, MsgHeartbeat};
    let mut group = Group::<false>::new();
    group.stalled = Some((3, Vec::new()));
    group.heartbeats(EMPTY_WRITES_MAX);
    group.write(1);
    let (last, Term(term)) = group.replica(3).raft().log().last();
    assert_eq!(group.answers(MsgHeartbeat, term, 0).len(), 1);
    assert_eq!(group.answers(MsgAppend, term, last.0), []);
    assert_eq!(group.answers(MsgAppend, term, 99), []);
    let (_, messages) = group.sync();
    let responses = messages
        .iter()
        .map(|message| (message.index, message.reject));
    assert_eq!(Vec::from_iter(responses), [(last.0, false), (99, true)]);
    for _ in 0..EMPTY_WRITES_MAX * 2 {
        assert_eq!(group.answers(MsgHeartbeat, term + 1, 0), [], "a new term");
    }
}

#[test]
fn a_leader_whose_log_hangs_confirms_reads() {
    let mut group = Group::<false>::new();
    group.stalled = Some((1, Vec::new()));
    group.heartbeats(EMPTY_WRITES_MAX);
    let (request, now) = (RequestId(1), group.now);
    let read = Input::Read {
        request,
        consistency: base::types::Consistency::Linearizable,
        deadline: now.plus(Duration::from_secs(5)),
    };
    group.replica(1).step(read, now);
    let heartbeats = sent(group.replica(1).step(Input::Advance, now));
    let heartbeat = heartbeats
        .into_iter()
        .find(|message| message.to == 2)
        .unwrap();
    let mut effects = vec![Effect::Send(vec![heartbeat])];
    for (from, to) in [(1, 2), (2, 1)] {
        let input = Input::Messages {
            from: NodeId(from),
            messages: sent(effects),
            read_only: false,
        };
        group.replica(to).step(input, now);
        effects = group.replica(to).step(Input::Advance, now);
    }
    let [Effect::Notify(Notice::ReadsReady(ready))] = &effects[..] else {
        panic!("the read is not confirmed, or has caused a write");
    };
    assert_eq!(ready, &[request]);
}

#[test]
fn a_follower_whose_log_stays_behind_gets_one_append_for_each_sync() {
    let mut group = Group::<false>::new();
    let last = |group: &mut Group<false>| group.replica(3).raft().log().last().0.0;
    group.stalled = Some((3, Vec::new()));
    group.replica(3).set_log_behind(true);
    // The leader keeps its log.
    group.is_disk_full = true;
    let before = last(&mut group);
    group.write(3);
    group.pass(1);
    assert_eq!(last(&mut group), before + 1);
    group.sync();
    group.pass(1);
    assert_eq!(last(&mut group), before + 3);
}
