//! Checks that a watcher got exactly the log's events, from its start to its last message.
//!
//! How long delivery took is not checked. A watcher that ended early is not an error. To require
//! that it caught up, end its record with the [`WatchStep::Progress`] that it received or should
//! have received.

use serde::{Deserialize, Serialize};

use super::{Finding, Rule};
use crate::history::{Event, Key};

/// One message to a watcher.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WatchStep {
    Event(Event),
    /// All events up to this revision have been sent.
    Progress(u64),
    /// The next events were compacted. The watch continues at `resume_at`.
    Compacted {
        /// First revision that will be sent.
        resume_at: u64,
    },
}

/// All messages to one watcher, over all its connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRecord {
    /// Name in findings.
    pub name: String,
    /// First requested revision.
    pub start_revision: u64,
    /// Prefix of the watched keys.
    pub prefix: String,
    /// Whether only the key that equals the prefix is watched.
    pub is_single_key: bool,
    /// Messages, in order.
    pub steps: Vec<WatchStep>,
}

/// Checks a watcher's record. `compacted_revision` is the largest revision that a client asked to
/// compact, 0 if none. Events up to it may be missing.
#[must_use]
pub fn watch(record: &WatchRecord, log: &[Event], compacted_revision: u64) -> Vec<Finding> {
    let watched =
        |event: &&Event| event.revision >= record.start_revision && record.covers(&event.key);
    let due: Vec<&Event> = log.iter().filter(watched).collect();
    let mut cursor = Cursor {
        record,
        due: &due,
        next: 0,
        compacted_revision,
        findings: Vec::new(),
    };
    record.steps.iter().for_each(|step| cursor.step(step));
    cursor.findings
}

impl WatchRecord {
    fn covers(&self, key: &Key) -> bool {
        let rest = key.0.strip_prefix(&self.prefix);
        rest.is_some_and(|rest| rest.is_empty() || !self.is_single_key)
    }
}

struct Cursor<'a> {
    record: &'a WatchRecord,
    due: &'a [&'a Event],
    next: usize,
    compacted_revision: u64,
    findings: Vec<Finding>,
}

impl Cursor<'_> {
    fn step(&mut self, step: &WatchStep) {
        match step {
            WatchStep::Event(event) => self.event(event),
            WatchStep::Progress(revision) => self.progress(*revision),
            WatchStep::Compacted { resume_at } => self.compacted(*resume_at),
        }
    }

    /// Reports one finding for an event out of order, then continues from there. Otherwise one gap
    /// would be reported again for every later event.
    fn event(&mut self, event: &Event) {
        let (due, next) = (self.due, self.next);
        let at = match due.get(next) {
            Some(expected) if *expected == event => next,
            _ => match due.iter().position(|other| *other == event) {
                Some(at) if at < next => {
                    self.found(format!("got {} again, or too late", show(event)));
                    return;
                }
                Some(at) => {
                    let missing = at - next;
                    self.found(format!(
                        "{missing} events missing from {} on",
                        show(due[next])
                    ));
                    at
                }
                None => {
                    self.found(format!("got {}, which is not in the log", show(event)));
                    return;
                }
            },
        };
        self.next = at + 1;
    }

    fn progress(&mut self, revision: u64) {
        if let Some(event) = self
            .due
            .get(self.next)
            .filter(|event| event.revision <= revision)
        {
            let text = format!("got progress to {revision} without {}", show(event));
            self.found(text);
            self.skip_to(revision.saturating_add(1));
        }
    }

    fn compacted(&mut self, resume_at: u64) {
        let next = self.due.get(self.next).map(|event| event.revision);
        let compacted = self.compacted_revision;
        if next.is_some_and(|next| next < resume_at && resume_at > compacted.saturating_add(1)) {
            let text =
                format!("skipped to {resume_at} as compacted, but only {compacted} was compacted");
            self.findings
                .push(Finding::new(Rule::WatchCompaction, self.named(&text)));
        }
        self.skip_to(resume_at);
    }

    fn skip_to(&mut self, revision: u64) {
        let to = self.due.partition_point(|event| event.revision < revision);
        self.next = self.next.max(to);
    }

    fn found(&mut self, text: String) {
        self.findings
            .push(Finding::new(Rule::WatchExact, self.named(&text)));
    }

    fn named(&self, text: &str) -> String {
        format!(
            "watch {} from {}: {text}",
            self.record.name, self.record.start_revision
        )
    }
}

fn show(event: &Event) -> String {
    format!("{:?} of {} at {}", event.kind, event.key, event.revision)
}
