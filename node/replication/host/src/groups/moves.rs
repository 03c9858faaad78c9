//! How the leader of a group changes its members to the wanted ones, one step at a time.

use super::{GroupStatus, Groups};
use base::error::Error;
use base::types::{GroupId, NodeId};
use raft::eraftpb::{ConfChange, ConfChangeType};
use std::collections::BTreeSet;

/// The next change of a group.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Adds a member that does not vote yet.
    Add(NodeId),
    /// Lets a member vote that has nearly all entries.
    Promote(NodeId),
    Remove(NodeId),
    /// A leader does not remove itself.
    Transfer(NodeId),
    /// Tells the cluster the voters. Nobody that is no voter any more is needed then.
    Report,
    /// Members must catch up, or respond, first.
    Wait,
}

impl Step {
    /// Changes a group that this node leads. A report is left to the owner of the group.
    pub async fn execute(self, groups: &Groups, group: GroupId) -> Result<(), Error> {
        let (kind, node) = match self {
            Step::Add(node) => (ConfChangeType::AddLearnerNode, node),
            Step::Promote(node) => (ConfChangeType::AddNode, node),
            Step::Remove(node) => (ConfChangeType::RemoveNode, node),
            Step::Transfer(to) => return groups.transfer(group, to).await,
            Step::Report | Step::Wait => return Ok(()),
        };
        let mut change = ConfChange::default();
        change.set_change_type(kind);
        change.node_id = node.0;
        groups.change(group, change).await
    }
}

/// Whether both have the same nodes, in any order.
pub fn is_same(nodes: &[NodeId], other: &[NodeId]) -> bool {
    let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<_>>();
    set(nodes) == set(other)
}

/// The next step from the members in `status`, on their leader `me`, towards `replicas`. No step
/// leaves a group without a majority that responds. A silent voter that `is_gone` is removed before
/// its successor is added.
pub fn next_step(
    status: &GroupStatus,
    replicas: &[NodeId],
    is_gone: impl Fn(&NodeId) -> bool,
    me: NodeId,
) -> Step {
    let (voters, peers) = (&status.voters, &status.peers);
    let is_active =
        |node: &NodeId| *node == me || peers.get(node).is_some_and(|peer| peer.is_active);
    let has_majority = |voters: &[NodeId]| {
        let active = voters.iter().filter(|node| is_active(node)).count();
        active * 2 > voters.len()
    };
    let without = |node: NodeId| -> Vec<NodeId> {
        let others = voters.iter().copied();
        others.filter(|voter| *voter != node).collect()
    };
    let is_wanted = |node: &NodeId| replicas.contains(node);
    let can_remove = |node: &NodeId| *node != me && has_majority(&without(*node));

    let learners = || peers.keys().filter(|node| !voters.contains(node));
    if let Some(node) = learners().find(|node| !is_wanted(node)) {
        return Step::Remove(*node);
    }
    // Those that do not come back only make majorities larger.
    let mut extra = voters.iter().filter(|node| !is_wanted(node));
    let mut lost = extra
        .clone()
        .filter(|node| is_gone(node) && !is_active(node));
    if let Some(node) = lost.find(|node| can_remove(node)) {
        return Step::Remove(*node);
    }
    let is_ready = |node: &&NodeId| {
        let peer = peers.get(node);
        peer.is_some_and(|peer| peer.has_caught_up && peer.has_state)
    };
    if let Some(node) = learners().find(is_ready) {
        let more = [&voters[..], &[*node]].concat();
        return if has_majority(&more) {
            Step::Promote(*node)
        } else {
            Step::Wait
        };
    }
    if learners().next().is_some() {
        return Step::Wait;
    }
    if let Some(node) = replicas.iter().find(|node| !voters.contains(node)) {
        return Step::Add(*node);
    }
    // A good copy stays while a replica that responds is still getting its own.
    let state_of = |node: &NodeId| {
        let peer = peers.get(node).filter(|peer| peer.is_active);
        peer.map(|peer| peer.has_state)
    };
    let is_copying = replicas.iter().any(|node| state_of(node) == Some(false));
    match extra.next() {
        None => Step::Wait,
        Some(node) if is_copying && state_of(node) == Some(true) => Step::Wait,
        Some(node) if can_remove(node) => Step::Remove(*node),
        Some(node) if *node == me => match replicas.iter().find(is_ready) {
            Some(next) => Step::Transfer(*next),
            None => Step::Wait,
        },
        Some(_) => Step::Wait,
    }
}
