//! Checks that members of a cluster do not refuse each other.
//!
//! A refusal is allowed if one side is no longer a member, or its disk is not the one that the
//! member had. Until [`READY_MAX`] after both have started and become members, "not ready" and
//! "unknown member" are allowed, too. A consensus message of a member is never refused.

use base::types::{Index, NodeId};
use rt::Event;
use scenarios::{Failure, failure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use transport::wire::{Hello, Reason, Reject};

/// Longest time after the start of two members in which they may refuse each other.
pub const READY_MAX: Duration = Duration::from_secs(5);

/// Tracks members and refusals.
#[derive(Debug, Default)]
pub struct RefusalChecker {
    /// The newest configuration: its entry, and all voters and learners.
    members: (Index, BTreeSet<NodeId>),
    /// When that configuration started.
    since: Duration,
    /// The node on each machine, and when it started.
    started: BTreeMap<String, (NodeId, Duration)>,
}

impl RefusalChecker {
    /// The voters with which the cluster was created.
    pub fn founded(&mut self, voters: &[NodeId]) {
        self.members.1 = voters.iter().copied().collect();
    }

    /// The process on `name` has ended.
    pub fn process_ended(&mut self, name: &str) {
        self.started.remove(name);
    }

    /// The paused process on `name` resumes at `at`: it reads responses that arrived during its
    /// pause.
    pub fn process_resumed(&mut self, name: &str, at: Duration) {
        if let Some((_, since)) = self.started.get_mut(name) {
            *since = at;
        }
    }

    /// The node on `name` records `event` at `at`; returns a failure if it violates the rule.
    pub fn check(&mut self, at: Duration, name: &str, event: &Event) -> Option<Failure> {
        match event {
            Event::Started { id, .. } => {
                self.started.insert(name.to_owned(), (*id, at));
            }
            Event::MembershipChanged {
                index,
                voters,
                learners,
                ..
            } if *index > self.members.0 => {
                self.members = (*index, voters.iter().chain(learners).copied().collect());
                self.since = at;
            }
            Event::InvalidMessage { sender, detail } => {
                return self.check_message(name, sender.as_deref(), detail);
            }
            _ => {}
        }
        None
    }

    /// The node on `name` has refused a message from the address `sender`, or one of its own.
    fn check_message(&self, name: &str, sender: Option<&str>, detail: &str) -> Option<Failure> {
        self.member_on(name)?;
        let Some(sender) = sender else {
            return Some(failure!(
                Refusal,
                "{name} refuses its own message: {detail}"
            ));
        };
        let (caller, _port) = sender.split_once(':')?;
        self.member_on(caller)?;
        Some(failure!(
            Refusal,
            "{name} refuses a message from {caller}: {detail}"
        ))
    }

    /// The member on `name`, and when it started.
    fn member_on(&self, name: &str) -> Option<(NodeId, Duration)> {
        let (id, since) = self.started.get(name).copied()?;
        self.members.1.contains(&id).then_some((id, since))
    }

    /// The node on `name` was refused at `at`; returns a failure if that violates the rule.
    pub fn connection_refused(
        &self,
        at: Duration,
        name: &str,
        hello: &Hello,
        reject: &Reject,
    ) -> Option<Failure> {
        let (from, caller_since) = self.member_on(name)?;
        let names = self.started.keys();
        let mut members = names.filter_map(|name| Some((name, self.member_on(name)?)));
        // No node with this id is running: another node uses its address.
        let (called, (_, called_since)) = members.find(|(_, (id, _))| id.0 == hello.to)?;
        let since = caller_since.max(called_since).max(self.since);
        let span = at.saturating_sub(since);
        // A new member does not know all others yet.
        let learns = matches!(reject.reason(), Reason::NotReady | Reason::UnknownMember);
        let wrong = from.0 == hello.from && (!learns || span > READY_MAX);
        wrong.then(|| {
            let (ms, why) = (span.as_millis(), &reject.text);
            failure!(
                Refusal,
                "{called} refuses {name}, {ms} ms after both were ready: {why}"
            )
        })
    }
}
