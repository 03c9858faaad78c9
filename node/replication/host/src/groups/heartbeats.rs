//! Heartbeats between nodes: one for each pair of nodes, whatever the number of their groups.
//!
//! A quiet group does not notice that its leader has failed. Each node tells the others that it is
//! alive, and since when: it sends a number that is new at each start of its process. So a restart
//! is noticed even if it is quick. The messages have the form of Raft heartbeats of [`NODE_GROUP`],
//! which has no replica.
//!
//! Pure: the host sends the messages, and wakes the groups.

use base::types::NodeId;
use raft::eraftpb::{Message, MessageType};
use rt::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Last contact with a node.
#[derive(Clone, Copy, Debug)]
struct Contact {
    /// Number of the start of its process.
    start: u64,
    at: Instant,
    /// True if its silence was reported.
    is_silent: bool,
}

#[derive(Debug, Default)]
pub(crate) struct NodeHeartbeats {
    /// Number of the start of this process.
    start: u64,
    /// Time of the next heartbeats.
    next: Instant,
    contacts: BTreeMap<NodeId, Contact>,
}

impl NodeHeartbeats {
    /// `start` must be new at each start of the process.
    pub(crate) fn new(start: u64) -> Self {
        NodeHeartbeats {
            start,
            next: Instant::default(),
            contacts: BTreeMap::new(),
        }
    }

    /// Whether heartbeats must be sent now. If so, the next ones follow after `interval`.
    pub(crate) fn take_due(&mut self, now: Instant, interval: Duration) -> bool {
        let is_due = now >= self.next;
        if is_due {
            self.next = now.plus(interval);
        }
        is_due
    }

    /// The heartbeat of the node `from` for the node `to`.
    pub(crate) fn message(&self, from: NodeId, to: NodeId) -> Message {
        Message {
            context: self.start.to_be_bytes().to_vec().into(),
            ..ping(from, to)
        }
    }

    /// Handles a heartbeat. True if the node was restarted since the last one.
    pub(crate) fn on_message(&mut self, from: NodeId, message: &Message, now: Instant) -> bool {
        let Ok(start) = <[u8; 8]>::try_from(&message.context[..]) else {
            return false;
        };
        let contact = Contact {
            start: u64::from_be_bytes(start),
            at: now,
            is_silent: false,
        };
        let before = self.contacts.insert(from, contact);
        before.is_some_and(|before| before.start != contact.start)
    }

    /// Nodes that have been silent for `timeout`. Each silence is reported once.
    pub(crate) fn newly_silent(&mut self, now: Instant, timeout: Duration) -> Vec<NodeId> {
        let mut silent = Vec::new();
        for (node, contact) in &mut self.contacts {
            if !contact.is_silent && now.since(contact.at) >= timeout {
                contact.is_silent = true;
                silent.push(*node);
            }
        }
        silent
    }
}

/// A heartbeat without a start number. It does not mean that its sender runs any groups.
pub(crate) fn ping(from: NodeId, to: NodeId) -> Message {
    let mut message = Message {
        from: from.0,
        to: to.0,
        // Every Raft message except a read request has a term.
        term: 1,
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgHeartbeat);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    #[test]
    fn a_restart_and_a_silence_are_reported_once() {
        let (here, there) = (NodeId(1), NodeId(2));
        let mut heartbeats = NodeHeartbeats::new(7);
        let timeout = Duration::from_millis(300);
        let mut hear = |start, ms| {
            let message = NodeHeartbeats::new(start).message(there, here);
            let restarted = heartbeats.on_message(there, &message, at(ms));
            (restarted, heartbeats.newly_silent(at(ms + 299), timeout))
        };
        assert_eq!(hear(5, 0), (false, vec![]), "the first contact");
        assert_eq!(hear(5, 100), (false, vec![]));
        assert_eq!(hear(6, 200), (true, vec![]), "a quick restart");
        assert_eq!(hear(6, 300), (false, vec![]));
        assert_eq!(heartbeats.newly_silent(at(600), timeout), [there]);
        assert_eq!(heartbeats.newly_silent(at(900), timeout), []);
    }

    #[test]
    fn heartbeats_are_sent_at_intervals() {
        let mut heartbeats = NodeHeartbeats::new(7);
        let interval = Duration::from_millis(50);
        let due = [0, 10, 49, 50, 99, 120].map(|ms| heartbeats.take_due(at(ms), interval));
        assert_eq!(due, [true, false, false, true, false, true]);
    }
}
