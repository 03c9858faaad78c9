//! Checks that a member does not vote once it knows that it has lost entries.
//!
//! Its machine may join again as a new member, and vote then. So each event belongs to the id with
//! which the machine had last started at that time, however late the event is checked.

use base::types::NodeId;
use rt::Event;
use std::collections::{BTreeMap, BTreeSet};

/// Reads the events of all managers, in order.
#[derive(Debug, Default)]
pub struct UntrustedVoteChecker {
    /// The id of the last start on each machine.
    ids: BTreeMap<String, NodeId>,
    /// Members that know that they have lost acknowledged entries.
    untrusted: BTreeSet<NodeId>,
}

impl UntrustedVoteChecker {
    /// The node on `name` has noticed that it has lost entries.
    pub fn entries_lost(&mut self, name: &str) {
        self.untrusted.extend(self.ids.get(name));
    }

    /// Checks an event of the node on `name`; returns the failure.
    pub fn check(&mut self, name: &str, event: &Event) -> Option<String> {
        if let Event::Started { id, .. } = event {
            self.ids.insert(name.to_owned(), *id);
        }
        let Event::Voted {
            term, candidate, ..
        } = event
        else {
            return None;
        };
        let id = self.untrusted.get(self.ids.get(name)?)?;
        Some(format!(
            "untrusted_vote: node {id} knows that it has lost entries, but votes for node {candidate} in term {term}"
        ))
    }
}
