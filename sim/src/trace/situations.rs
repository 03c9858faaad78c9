//! Finds rare situations that no single event shows, from the journals of all nodes, and reports
//! them as probes.
//!
//! A probe answers a question about a sweep: did this situation really occur? Nothing here is a
//! check.

use base::types::{Index, NodeId, Role};
use rt::Event;
use std::collections::{BTreeMap, BTreeSet};

/// State of the search in one run.
#[derive(Debug, Default)]
pub struct SituationTracker {
    /// Nodes that have started before on their current disk.
    started: BTreeSet<String>,
    /// Nodes that are starting with a new store.
    rebuilt: BTreeSet<String>,
    /// Transfers of leadership because of a nearly full disk: from the node to the target.
    transfers: BTreeMap<String, NodeId>,
    /// The last leader.
    leader: Option<String>,
    ids: BTreeMap<String, NodeId>,
    /// The last change of the configuration: its entry, and the new voters.
    voters: (Index, Vec<NodeId>),
    /// Whether a voter was removed whose successor is still a learner.
    replacing: bool,
    /// Whether a learner is catching up that does not replace a removed voter.
    learning: bool,
    /// A leader whose process is paused, and whether another node has led since.
    paused_leader: Option<(String, bool)>,
    /// The highest commit index of each node: so far, and when it last finished a snapshot.
    commits: BTreeMap<String, (Index, Index)>,
    /// The newest entry that a node has applied, and the revision after it.
    applied: (Index, u64),
}

impl SituationTracker {
    /// True between the removal of a voter and the promotion of the learner that replaces it.
    pub fn voter_is_being_replaced(&self) -> bool {
        self.replacing
    }

    /// True while there is a learner that replaces no voter.
    pub fn learner_catches_up(&self) -> bool {
        self.learning
    }

    /// The highest entry that the node on `name` has ever known to be committed.
    pub fn highest_commit(&self, name: &str) -> Index {
        self.commits
            .get(name)
            .map_or(Index(0), |(commit, _)| *commit)
    }

    /// `name` records `event`; returns the probe that it hits.
    pub fn on_event(&mut self, name: &str, event: &Event) -> Option<&'static str> {
        match event {
            Event::Started {
                id, applied, last, ..
            } => {
                self.ids.insert(name.to_owned(), *id);
                self.transfers.remove(name);
                if let Some((_, at_snapshot)) = self.commits.get_mut(name) {
                    *at_snapshot = Index(0);
                }
                let is_rebuilt = self.rebuilt.remove(name);
                // An empty log means a new disk.
                if last.0 == 0 {
                    self.started.remove(name);
                    return None;
                }
                let is_used = !self.started.insert(name.to_owned());
                (is_used && !is_rebuilt && applied < last)
                    .then_some("a store was behind its log after a crash")
            }
            Event::StoreRebuilt { .. } => {
                self.rebuilt.insert(name.to_owned());
                let is_used = self.started.contains(name);
                is_used.then_some("a used store was rebuilt")
            }
            Event::TransfersLeadership { to, reason, .. } => {
                let full = reason.contains("full");
                if full {
                    self.transfers.insert(name.to_owned(), *to);
                }
                let deaf = reason.contains("workers");
                let probe = if deaf {
                    "a leader transferred leadership to a manager that reaches more workers"
                } else if reason.contains("cannot apply") {
                    "a leader that cannot apply entries transferred leadership"
                } else {
                    "a stalled leader transferred leadership"
                };
                (!full && !reason.contains("stopping")).then_some(probe)
            }
            Event::Committed { index, .. } => {
                let (commit, _) = self.commits.entry(name.to_owned()).or_default();
                *commit = (*commit).max(*index);
                None
            }
            Event::Applied {
                index, revision, ..
            } if *index > self.applied.0 => {
                let (_, before) = std::mem::replace(&mut self.applied, (*index, revision.0));
                (revision.0 > before + 1).then_some("an entry had several revisions")
            }
            Event::SnapshotTaken { .. } => {
                let (commit, at_snapshot) = self.commits.get_mut(name)?;
                *at_snapshot = *commit;
                None
            }
            // The commit index reaches that of the leader's snapshot when Raft accepts it.
            Event::SnapshotInstalled { index, .. } => {
                let (_, at_snapshot) = self.commits.get(name)?;
                (at_snapshot >= index)
                    .then_some("a node finished a snapshot while it installed the leader's")
            }
            Event::ReadOnly { on: false, .. } => {
                self.transfers.remove(name);
                None
            }
            Event::RoleChanged {
                role: Role::Leader, ..
            } => self.on_leader(name),
            Event::MembershipChanged {
                index,
                voters,
                learners,
                ..
            } => {
                self.on_configuration(*index, voters, !learners.is_empty());
                (learners.len() > 1).then_some("two learners caught up at the same time")
            }
            _ => None,
        }
    }

    /// The process of `name` is paused or resumed.
    pub fn on_paused(&mut self, name: &str, sleeps: bool) -> Option<&'static str> {
        if sleeps {
            let leads = self.leader.as_deref() == Some(name);
            self.paused_leader = leads.then(|| (name.to_owned(), false));
            return None;
        }
        let (_, replaced) = self.paused_leader.take_if(|(leader, _)| leader == name)?;
        replaced.then_some("a paused leader resumed after another one was elected")
    }

    fn on_leader(&mut self, name: &str) -> Option<&'static str> {
        if let Some((_, replaced)) = &mut self.paused_leader {
            *replaced = true;
        }
        self.leader = Some(name.to_owned());
        let id = self.ids.get(name)?;
        let before = self.transfers.len();
        self.transfers.retain(|_, heir| heir != id);
        (self.transfers.len() < before)
            .then_some("a leader with a full disk transferred leadership")
    }

    /// The configuration changes. Every node reports each change, and again after a restart.
    fn on_configuration(&mut self, index: Index, voters: &[NodeId], learners: bool) {
        let (known, before) = &self.voters;
        if index <= *known {
            return;
        }
        let removed = before.iter().any(|id| !voters.contains(id));
        let promoted = !before.is_empty() && voters.iter().any(|id| !before.contains(id));
        self.replacing = learners && (removed || self.replacing) && !promoted;
        self.learning = learners && !self.replacing;
        self.voters = (index, voters.to_vec());
    }

    /// The process of `name` has ended.
    pub fn on_process_ended(&mut self, name: &str) -> Option<&'static str> {
        let led = self.leader.as_deref() == Some(name);
        if led && self.replacing {
            Some("the leader died between removal and promotion")
        } else if led && self.learning {
            Some("the leader died while a learner caught up")
        } else {
            None
        }
    }
}
