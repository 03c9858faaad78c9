//! Checks the invariants of Raft at every event of the nodes' journals.
//!
//! Election safety: one leader per term; one vote per node and term, across restarts. State machine
//! safety: all nodes apply the same entry at each index, and reach the same state. Durability: no
//! node applies an entry before a majority of the current voters has it on disk, according to the
//! disks. Order: between restarts, each node applies index after index. (Raft paper, figure 3;
//! equal entries at each index imply the log matching property.) Removal: the id of a removed
//! manager never returns, and whoever has applied its removal does not vote for it.

use super::durability::DurabilityChecker;
use super::durable_logs::DurableLog;
use base::types::{CONTROL_GROUP, GroupId, Index, NodeId, Role, Term};
use rt::Event;
use scenarios::{Failure, failure};
use std::collections::BTreeMap;

/// Largest distance between a learner's log and the entry that makes it a voter: 100 when the
/// change was proposed.
const PROMOTION_LAG_MAX: u64 = 101;

/// Maximum number of snapshots of the same entry that a node may take in a row.
const SNAPSHOTS_IN_ROW_MAX: u32 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AppliedEntry {
    term: Term,
    /// Hash of its payload.
    entry_hash: u64,
    /// Hash of the state after it.
    state_hash: u64,
}

/// State of a group on one node, according to the node's journal.
#[derive(Clone, Debug, Default)]
struct NodeState {
    /// Last applied entry since the last start; none before the first start.
    applied: Option<Index>,
    /// Commit index since the last start.
    commit: Index,
    /// The last entry of which a snapshot was taken since the last start, and how often in a row.
    snapshots_in_row: (Index, u32),
}

/// Voters of a group, by the index from which they apply.
type Configurations = BTreeMap<Index, Vec<NodeId>>;

/// The Raft checker of one run.
#[derive(Debug, Default)]
pub struct RaftChecker {
    /// Leader of each term.
    leaders: BTreeMap<(GroupId, Term), NodeId>,
    /// Vote of each member in each term.
    votes: BTreeMap<(GroupId, NodeId, Term), NodeId>,
    /// Applied entries, by index.
    applied: BTreeMap<(GroupId, Index), AppliedEntry>,
    /// The replicas that a rebuild has given up. They may go on with the old log.
    abandoned: BTreeMap<GroupId, Vec<NodeId>>,
    nodes: BTreeMap<(NodeId, GroupId), NodeState>,
    configurations: BTreeMap<GroupId, Configurations>,
    /// The voters and learners of the control group.
    members: Configurations,
    /// Checks messages against the nodes' disks.
    pub durability: DurabilityChecker,
    /// The applied entries of all partitions, as the disks have them.
    payloads: Vec<bytes::Bytes>,
    /// Violations, in order.
    violations: Vec<Failure>,
}

impl RaftChecker {
    pub fn founded(&mut self, group: GroupId, voters: Vec<NodeId>) {
        if self.abandoned.contains_key(&group) {
            return;
        }
        self.configurations
            .entry(group)
            .or_default()
            .insert(Index(0), voters);
    }

    /// A restored cluster continues after `index`. Its indexes, terms and ids are above those of
    /// the old one, so one checker serves both. The logs of partitions begin anew.
    pub fn restored(&mut self, index: Index, voter: NodeId) {
        self.leaders.retain(|(group, _), _| *group == CONTROL_GROUP);
        self.applied.retain(|(group, _), _| *group == CONTROL_GROUP);
        self.configurations
            .retain(|group, _| *group == CONTROL_GROUP);
        let known = self.configurations.entry(CONTROL_GROUP).or_default();
        known.insert(index, vec![voter]);
    }

    /// A partition continues with the log of `last`, which may lack entries of the `lost` replicas.
    pub fn rebuilt(&mut self, group: GroupId, last: NodeId, lost: Vec<NodeId>) {
        let kept = self.node(last, group).applied.unwrap_or_default();
        self.applied
            .retain(|(other, index), _| *other != group || *index <= kept);
        self.leaders.retain(|(other, _), _| *other != group);
        self.configurations.remove(&group);
        self.abandoned.insert(group, lost);
    }

    /// The disk of `node` was restored from a snapshot, so it may vote again in the same terms.
    pub fn forget_votes(&mut self, node: NodeId) {
        self.votes.retain(|(_, voter, _), _| *voter != node);
    }

    fn is_abandoned(&self, group: GroupId, node: NodeId) -> bool {
        self.abandoned
            .get(&group)
            .is_some_and(|lost| lost.contains(&node))
    }

    /// Whether a partition has applied an entry with these bytes. A majority had it on disk.
    pub fn is_durable(&self, bytes: &[u8]) -> bool {
        let mut windows = self
            .payloads
            .iter()
            .rev()
            .flat_map(|payload| payload.windows(bytes.len()));
        windows.any(|window| window[0] == bytes[0] && window == bytes)
    }

    /// All violations so far.
    pub fn violations(&self) -> &[Failure] {
        &self.violations
    }

    /// The voters after the last change that any replica has applied.
    pub fn voters(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let known = self.configurations.get(&group)?;
        known.values().next_back().cloned()
    }

    /// The entry of the last change of the members.
    pub fn last_change(&self) -> Index {
        let known = self.configurations.get(&CONTROL_GROUP);
        let last = known.and_then(|known| known.keys().next_back());
        last.copied().unwrap_or_default()
    }

    /// An operator was told that a change after the entry `before` is done. A majority of its
    /// voters must have on disk that it is committed: otherwise they still need the previous voters
    /// after a power loss. Returns the failure.
    pub fn check_reported_change(&mut self, before: Index) -> Option<String> {
        let known = self.configurations.get(&CONTROL_GROUP)?;
        let disks = &mut self.durability.disks;
        let mut failure = None;
        for (index, voters) in known.range(Index(before.0 + 1)..) {
            let knows = |id: &&NodeId| {
                let held = disks.log_of_member(**id);
                held.is_some_and(|held| held.commit >= *index)
            };
            let (held, all) = (voters.iter().filter(knows).count(), voters.len());
            if held * 2 > all {
                return None;
            }
            failure = Some(format!(
                "change_not_durable: entry {index} is reported as done, but only {held} of {all} voters have its commit on disk"
            ));
        }
        failure
    }

    pub fn check(&mut self, node: NodeId, event: &Event) {
        match event {
            Event::Started { applied, .. } => {
                let seen = NodeState {
                    applied: Some(*applied),
                    ..NodeState::default()
                };
                self.nodes.retain(|(id, _), _| *id != node);
                self.nodes.insert((node, CONTROL_GROUP), seen);
            }
            // The log of partitions can fail and be reopened within one process.
            Event::Recovered { .. } => self
                .nodes
                .retain(|(id, group), _| *id != node || *group == CONTROL_GROUP),
            Event::RoleChanged {
                group,
                role: Role::Leader,
                term,
                ..
            } => {
                self.check_leader(*group, *term, node);
            }
            Event::Voted {
                group,
                term,
                candidate,
            } => {
                self.check_vote(*group, node, *term, *candidate);
                if *group == CONTROL_GROUP && *candidate != node {
                    self.check_candidate(node, *candidate);
                }
            }
            // The reader must see each segment before the node deletes it. With TLS, nothing else
            // may ask for the disk of a learner or a follower until then.
            Event::Persisted { .. } => {
                self.durability.disks.log_of_member(node);
            }
            Event::Committed { group, index } => self.check_commit(node, *group, *index),
            Event::Applied {
                group,
                index,
                term,
                entry_hash,
                state_hash,
                ..
            } => {
                let what = AppliedEntry {
                    term: *term,
                    entry_hash: *entry_hash,
                    state_hash: *state_hash,
                };
                self.check_applied(node, *group, *index, what);
            }
            Event::MembershipChanged {
                group,
                index,
                voters,
                learners,
                ..
            } if !self.abandoned.contains_key(group) => {
                if *group == CONTROL_GROUP {
                    self.check_members(*index, [&voters[..], learners].concat());
                }
                let known = self.configurations.entry(*group).or_default();
                if *group == CONTROL_GROUP
                    && !known.contains_key(index)
                    && let Some((_, before)) = known.range(..index).next_back()
                {
                    let new = voters.iter().filter(|id| !before.contains(id));
                    let new: Vec<NodeId> = new.copied().collect();
                    new.into_iter()
                        .for_each(|id| self.check_promotion(id, *index));
                }
                let known = self.configurations.entry(*group).or_default();
                known.insert(*index, voters.clone());
            }
            Event::SnapshotTaken { group, index, .. } => {
                self.check_snapshot_taken(node, *group, *index);
            }
            Event::SnapshotInstalled {
                group,
                index,
                state_hash,
            } => {
                self.check_snapshot_installed(node, *group, *index, *state_hash);
            }
            _ => {}
        }
    }

    /// Election safety and state machine safety for a replica of a volume. It can be deleted and
    /// return within one process, so its order is not checked. Flushes show its durability.
    pub fn check_volume(&mut self, node: NodeId, event: &Event) {
        if let Event::RoleChanged { group, .. }
        | Event::Voted { group, .. }
        | Event::Applied { group, .. }
        | Event::SnapshotInstalled { group, .. } = event
        {
            self.check(node, event);
            self.nodes.remove(&(node, *group));
        }
    }

    /// The number of managers that were removed from the control group.
    pub fn removed_count(&self) -> usize {
        let ever = std::collections::BTreeSet::from_iter(self.members.values().flatten());
        let removed = ever.iter().filter(|id| self.removal_of(***id).is_some());
        removed.count()
    }

    /// The entry that has removed `id` from the control group.
    fn removal_of(&self, id: NodeId) -> Option<Index> {
        let all = self.members.iter();
        let mut since_joined = all.skip_while(|(_, members)| !members.contains(&id));
        let removal = since_joined.find(|(_, members)| !members.contains(&id));
        removal.map(|(index, _)| *index)
    }

    fn check_members(&mut self, index: Index, members: Vec<NodeId>) {
        for id in &members {
            if let Some(removal) = self.removal_of(*id).filter(|removal| *removal < index) {
                self.fail(failure!(
                    OldMembers,
                    "removed_member_returns: node {id} was removed at {removal}, and is a member at {index}"
                ));
            }
        }
        self.members.insert(index, members);
    }

    fn check_candidate(&mut self, voter: NodeId, candidate: NodeId) {
        let applied = self.node(voter, CONTROL_GROUP).applied.unwrap_or_default();
        if let Some(removal) = self
            .removal_of(candidate)
            .filter(|removal| *removal <= applied)
        {
            self.fail(failure!(
                OldMembers,
                "removed_member_elected: node {voter} votes for {candidate}, whose removal at {removal} it has applied"
            ));
        }
    }

    fn node(&mut self, node: NodeId, group: GroupId) -> &mut NodeState {
        self.nodes.entry((node, group)).or_default()
    }

    fn fail(&mut self, what: Failure) {
        self.violations.push(what);
    }

    /// Election safety.
    fn check_leader(&mut self, group: GroupId, term: Term, node: NodeId) {
        if self.is_abandoned(group, node) {
            return;
        }
        let first = *self.leaders.entry((group, term)).or_insert(node);
        if first != node {
            self.fail(failure!(
                OneLeader,
                "two leaders in term {term}: node {first} and node {node}"
            ));
        }
    }

    /// A new voter must have nearly the whole log on its disk at that moment, in its log or in a
    /// snapshot.
    fn check_promotion(&mut self, node: NodeId, index: Index) {
        let held = self.durability.disks.log_of_member(node);
        let last = held.map_or(Index(0), DurableLog::last);
        if last.0 + PROMOTION_LAG_MAX < index.0 {
            self.fail(failure!(
                Promotion,
                "node {node} was made a voter by entry {index}, but its disk ends at entry {last}"
            ));
        }
    }

    /// A member has one vote per term, across restarts.
    fn check_vote(&mut self, group: GroupId, node: NodeId, term: Term, candidate: NodeId) {
        let first = *self.votes.entry((group, node, term)).or_insert(candidate);
        if first != candidate {
            self.fail(failure!(
                OneVote,
                "node {node} voted twice in term {term}: for {first} and for {candidate}"
            ));
        }
    }

    /// The commit index of a running node never decreases.
    fn check_commit(&mut self, node: NodeId, group: GroupId, index: Index) {
        let before = std::mem::replace(&mut self.node(node, group).commit, index);
        if index < before {
            self.fail(failure!(
                CommitOrder,
                "node {node}: commit index went back from {before} to {index}"
            ));
        }
    }

    /// State machine safety, order, and durability.
    fn check_applied(&mut self, node: NodeId, group: GroupId, index: Index, what: AppliedEntry) {
        if self.is_abandoned(group, node) {
            return;
        }
        let before = self.node(node, group).applied.replace(index);
        if let Some(before) = before.filter(|before| index.0 != before.0 + 1) {
            self.fail(failure!(
                ApplyOrder,
                "node {node} applied entry {index} right after entry {before}"
            ));
        }
        let Some(first) = self.applied.get(&(group, index)).copied() else {
            self.applied.insert((group, index), what);
            self.check_durability(group, index, what.term);
            if group != CONTROL_GROUP {
                let payload = self.durability.disks.payload(group, (index, what.term));
                self.payloads.extend(payload);
            }
            return;
        };
        if (first.term, first.entry_hash) != (what.term, what.entry_hash) {
            self.fail(failure!(SameEntry, "two different entries at index {index}: node {node} applied one of term {}, another node one of term {}",
                what.term, first.term
            ));
        } else if first.state_hash != what.state_hash {
            self.fail(failure!(
                SameState,
                "state differs at index {index}: node {node} has {:016x}, another node {:016x}",
                what.state_hash,
                first.state_hash
            ));
        }
    }

    /// An entry that a node applies must be on the disks of a majority.
    fn check_durability(&mut self, group: GroupId, index: Index, term: Term) {
        let Some(known) = self.configurations.get(&group) else {
            return;
        };
        let disks = &mut self.durability.disks;
        let mut holders = |voters: &[NodeId]| {
            let holds = |id: &&NodeId| {
                let held = disks.replica(**id, group);
                held.is_some_and(|held| held.holds(index, Some(term)))
            };
            voters.iter().filter(holds).count()
        };
        // The leader uses the previous configuration until it has applied the last change, and
        // others may apply it sooner. Any two majorities of successive configurations have a member
        // in common.
        let mut last = known.range(..index).rev().take(2);
        let Some((_, voters)) = last.next() else {
            return;
        };
        let held = holders(voters);
        let is_held =
            held * 2 > voters.len() || last.any(|(_, before)| holders(before) * 2 > before.len());
        if !is_held {
            let voters = voters.len();
            self.fail(failure!(
                Majority,
                "entry {index} was applied while only {held} of {voters} voters of {group} had it on disk"
            ));
        }
    }

    /// A snapshot of an entry is taken once, and again for each node or backup that requests it.
    fn check_snapshot_taken(&mut self, node: NodeId, group: GroupId, index: Index) {
        let cuts = &mut self.node(node, group).snapshots_in_row;
        let before = if cuts.0 == index { cuts.1 } else { 0 };
        *cuts = (index, before + 1);
        if before == SNAPSHOTS_IN_ROW_MAX {
            self.fail(failure!(
                "node {node} takes snapshots of entry {index} endlessly"
            ));
        }
    }

    /// A snapshot must have the state of its index.
    fn check_snapshot_installed(
        &mut self,
        node: NodeId,
        group: GroupId,
        index: Index,
        state_hash: u64,
    ) {
        if self.is_abandoned(group, node) {
            return;
        }
        let seen = self.node(node, group);
        seen.applied = Some(index);
        let Some(known) = self.applied.get(&(group, index)) else {
            return;
        };
        if known.state_hash != state_hash {
            let known = known.state_hash;
            self.fail(failure!(SameState, "node {node} installed a snapshot of index {index} with state {state_hash:016x}, applied was {known:016x}"
            ));
        }
    }
}
