//! Checks that what a node sends is durable when the message leaves: its term, its vote, and the
//! entries that it acknowledges.
//!
//! The disk is read ([`DurableLogs`]), not the node's journal. If the disk has a later term than
//! the message, the log is not checked: it may have been replaced while the message waited to be
//! sent.

use super::durable_logs::{DurableLog, DurableLogs};
use base::types::{CONTROL_GROUP, GroupId, Index, NodeId, Term};
use replica::message::RaftMessage;
use rt::Event;
use scenarios::{Failure, failure};
use std::collections::BTreeMap;

/// Maximum number of violations reported per run: a node that never syncs causes one with every
/// message.
const REPORTS_MAX: u32 = 20;

/// Raft's message type of an append.
const APPEND: i32 = 3;
/// Raft's message type of the response to an append.
const APPEND_RESPONSE: i32 = 4;
/// Raft's message type of a vote request.
const REQUEST_VOTE: i32 = 5;
/// Raft's message type of the response to a vote request.
const REQUEST_VOTE_RESPONSE: i32 = 6;
/// Raft's message type of a snapshot offer.
const SNAPSHOT: i32 = 7;
/// Raft's message type of a heartbeat.
const HEARTBEAT: i32 = 8;

/// Checks all messages of a run.
#[derive(Debug, Default)]
pub struct DurabilityChecker {
    /// Durable contents of the disks.
    pub disks: DurableLogs,
    /// The first node that sent messages as the leader of each term, in any configuration.
    leaders: BTreeMap<Term, NodeId>,
    /// Terms of the entries that a leader sent, by the leader's term and the entry's index.
    sent: BTreeMap<(Term, Index), Term>,
    /// Number of violations so far.
    violation_count: u32,
}

impl DurabilityChecker {
    /// The node on `name` sends `message`; returns what is not durable.
    pub fn check_message(&mut self, name: &str, message: &RaftMessage) -> Option<Failure> {
        if message.group != CONTROL_GROUP.0 {
            return self.check_partition(name, message);
        }
        if message.kind == APPEND {
            self.record_entries(message);
        }
        let (term, from) = (Term(message.term), NodeId(message.from));
        if matches!(message.kind, APPEND | SNAPSHOT | HEARTBEAT) {
            let first = *self.leaders.entry(term).or_insert(from);
            if first != from {
                return self.limited(failure!(OneLeader, "two leaders in term {term}: node {first} and node {from} send messages as the leader"
                ));
            }
        }
        let vote = match message.kind {
            // Only a node that voted for itself can request votes or lead.
            REQUEST_VOTE | APPEND | SNAPSHOT | HEARTBEAT => Some(from),
            REQUEST_VOTE_RESPONSE if !message.reject => Some(NodeId(message.to)),
            APPEND_RESPONSE if !message.reject => None,
            _ => return None,
        };
        let acknowledged = (message.kind == APPEND_RESPONSE).then_some(Index(message.index));
        let entry = acknowledged.map(|index| (index, self.sent.get(&(term, index)).copied()));
        let held = self.disks.log_of(name)?;
        if held.id.0 != 0 && held.id != from {
            let is = held.id;
            return self.limited(failure!(DurableBeforeSent, "{name} sent without durable state: a message as node {from}, but its disk belongs to node {is}"
            ));
        }
        let missing = missing_state(held, (term, vote), entry)?;
        self.limited(failure!(
            DurableBeforeSent,
            "{name} sent without durable state: {missing}"
        ))
    }

    /// The votes and acknowledgements of a partition's replica.
    fn check_partition(&mut self, name: &str, message: &RaftMessage) -> Option<Failure> {
        let (vote, entry) = match message.kind {
            _ if message.reject => return None,
            REQUEST_VOTE => (Some(NodeId(message.from)), None),
            REQUEST_VOTE_RESPONSE => (Some(NodeId(message.to)), None),
            APPEND_RESPONSE => (None, Some((Index(message.index), None))),
            _ => return None,
        };
        let group = GroupId(message.group);
        let held = self.disks.replica(NodeId(message.from), group)?;
        let missing = missing_state(held, (Term(message.term), vote), entry)?;
        self.limited(failure!(
            DurableBeforeSent,
            "{name} sent without durable state, in {group}: {missing}"
        ))
    }

    /// Records the terms of the entries that a leader sends.
    fn record_entries(&mut self, append: &RaftMessage) {
        let leads = Term(append.term);
        let before = (append.index > 0).then_some((append.index, append.log_term));
        let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
        for (index, term) in before.into_iter().chain(entries) {
            self.sent.insert((leads, Index(index)), Term(term));
        }
    }

    /// The node on `name` records `event`; when it starts, returns what it has lost although its
    /// disk had it.
    pub fn check_start(&mut self, name: &str, event: &Event) -> Option<Failure> {
        let Event::Started { id, last, term, .. } = event else {
            return None;
        };
        let what = self.disks.lost_state(name, *id, (*term, *last))?;
        self.limited(failure!(
            DurableBeforeSent,
            "{name} lost durable state: it starts without {what}"
        ))
    }

    /// Limits the number of reports: a run may violate the rule with every message.
    fn limited(&mut self, what: Failure) -> Option<Failure> {
        self.violation_count += 1;
        (self.violation_count <= REPORTS_MAX).then_some(what)
    }
}

/// What a message requires and the disk does not have.
fn missing_state(
    held: &DurableLog,
    (term, vote): (Term, Option<NodeId>),
    entry: Option<(Index, Option<Term>)>,
) -> Option<String> {
    if let Some(mark) = held.missing_snapshot {
        return Some(format!(
            "a snapshot mark at entry {mark}, but its disk has no such snapshot"
        ));
    }
    if held.term < term {
        let has = held.term;
        return Some(format!("term {term}, but its disk has term {has}"));
    }
    if held.term > term {
        return None;
    }
    if let Some(vote) = vote.filter(|vote| *vote != held.vote) {
        let has = held.vote;
        return Some(format!(
            "a vote for node {vote} in term {term}, but its disk has a vote for node {has}"
        ));
    }
    let (index, of) = entry.filter(|(index, _)| index.0 > 0)?;
    if held.holds(index, of) {
        return None;
    }
    let last = held.last();
    Some(match of {
        Some(of) if last >= index => {
            format!(
                "an acknowledgement of entry {index} of term {of}, but its disk has another entry there"
            )
        }
        _ => format!("an acknowledgement of entry {index}, but the log on its disk ends at {last}"),
    })
}
