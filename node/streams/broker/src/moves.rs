//! Moves replicas. The control group's state says which brokers should have a replica of a
//! partition. The leader of the partition's group changes the members of the group until they are
//! these, one step at a time.

use crate::local::lock;
use crate::reconcile::Reconciler;
use crate::shared::Shared;
use base::error::Error;
use base::types::{GroupId, Index, NodeId, Term};
use host::groups::GroupStatus;
use host::groups::moves::{self, Step, is_same};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use topics::{Command, Partition, Streams};

/// Maximum number of partitions whose members a node changes at a time. Each may need a copy of all
/// records.
const MOVES_MAX: usize = 4;
/// Pause between two steps of a move.
pub(crate) const STEP_PAUSE: Duration = Duration::from_millis(200);

impl Reconciler {
    /// Changes the groups that this node leads and whose voters are not the replicas that they
    /// should have. Returns whether there are any.
    pub(crate) fn move_replicas(&mut self, streams: &Streams, me: NodeId) -> bool {
        let partitions = streams.partitions.iter();
        let led = partitions.filter_map(|(group, partition)| {
            let term = self.shared.leads(*group).filter(|_| partition.is_moving());
            // Only with its own term has this node seen all reports of earlier leaders.
            let term = term.filter(|term| *term == partition.term);
            Some((*group, term?, partition))
        });
        let mut moved: Vec<_> = led.collect();
        // Some may only wait, for a manager that is down. The others have their turn, too.
        let last = self.last_moved;
        moved.sort_by_key(|(group, ..)| (*group <= last, *group));
        let is_moving = !moved.is_empty();
        for (group, term, partition) in moved {
            let mut moving = lock(&self.moving);
            if moving.len() >= MOVES_MAX {
                break;
            }
            if !moving.insert(group) {
                continue;
            }
            self.last_moved = group;
            let stays = streams
                .brokers
                .iter()
                .filter(|(_, broker)| !broker.is_leaving);
            let brokers = stays.map(|(node, _)| *node).collect();
            let partition = partition.clone();
            let (shared, moving) = (Arc::clone(&self.shared), Arc::clone(&self.moving));
            self.tasks.spawn(async move {
                let moved = move_on(&shared, group, term, &partition, &brokers, me).await;
                if let Err(error) = moved {
                    tracing::debug!(%group, %error, "cannot move a replica; retrying");
                }
                let was_listed = lock(&moving).remove(&group);
                assert!(was_listed, "one task at a time moves a partition");
            });
        }
        is_moving
    }
}

/// Targets of cancelled moves that are no members of the group.
fn absent(status: &GroupStatus, partition: &Partition) -> Vec<NodeId> {
    let is_member = |node: &NodeId| status.voters.contains(node) || status.peers.contains_key(node);
    let cancelled = partition.cancelled.iter().copied();
    cancelled.filter(|node| !is_member(node)).collect()
}

/// Does the next step for a group that this node leads in `term`.
async fn move_on(
    shared: &Shared,
    group: GroupId,
    term: Term,
    partition: &Partition,
    brokers: &BTreeSet<NodeId>,
    me: NodeId,
) -> Result<(), Error> {
    if !partition.cancelled.is_empty() && shared.led(group).is_err() {
        return Ok(()); // This node may not have applied the changes of the previous leader yet.
    }
    let status = shared.groups.status(group).await?;
    let mut step = next_step(&status, partition, brokers, me);
    let Some(local) = shared.local(group) else {
        return Ok(()); // It was closed meanwhile.
    };
    if !lock(&local.state).partition.remote.segments().is_empty() {
        step = keep_readable(step, &status, lock(&shared.store_users).as_ref());
    }
    step = fence_reports(step, &status, partition, &mut lock(&local.reported_absent));
    tracing::debug!(%group, ?step, "moving a replica");
    if step != Step::Report {
        return step.execute(&shared.groups, group).await;
    }
    // A deposed leader could report members that the group has changed since.
    assert!(
        status.is_confirmed,
        "only a confirmed configuration is reported"
    );
    let command = Command::PartitionVoters {
        group,
        term,
        index: status.commit_index,
        absent: absent(&status, partition),
        voters: status.voters,
    };
    shared.control.propose("", &command).await.map(drop)
}

/// Keeps a late report that a broker is no member from deleting a replica that votes. The control
/// group accepts such a report, also a repeated one, until it has one with a greater index or knows
/// a later term. So that broker is promoted only after a further report. Its index is greater,
/// because the group has committed the addition of the learner since.
fn fence_reports(
    step: Step,
    status: &GroupStatus,
    partition: &Partition,
    reported_absent: &mut BTreeMap<NodeId, Index>,
) -> Step {
    let is_accepted = |index: &Index| *index >= partition.voters_index;
    match step {
        Step::Report => {
            let nodes = absent(status, partition).into_iter();
            reported_absent.extend(nodes.map(|node| (node, status.commit_index)));
            Step::Report
        }
        Step::Promote(node) if reported_absent.get(&node).is_some_and(is_accepted) => {
            if status.is_confirmed {
                Step::Report
            } else {
                Step::Wait
            }
        }
        step => step,
    }
}

/// Limits a step for a partition with remote records. A single manager may have written them to a
/// directory of its own. So the second replica must be on one of the `store_users`. Without a
/// store nobody knows them, and the records that cannot be uploaded need their second copy.
fn keep_readable(step: Step, status: &GroupStatus, store_users: Option<&BTreeSet<NodeId>>) -> Step {
    match step {
        Step::Add(node) | Step::Promote(node)
            if status.voters.len() == 1 && store_users.is_some_and(|all| !all.contains(&node)) =>
        {
            Step::Wait
        }
        step => step,
    }
}

/// The next step from the members in `status`, on their leader `me`, towards the replicas of the
/// partition. No step leaves a group without a majority that responds. `brokers` are those that
/// stay.
fn next_step(
    status: &GroupStatus,
    partition: &Partition,
    brokers: &BTreeSet<NodeId>,
    me: NodeId,
) -> Step {
    // Clients, and the removal of managers, go by the reported voters.
    if !is_same(&status.voters, &partition.voters) || !absent(status, partition).is_empty() {
        return if status.is_confirmed {
            Step::Report
        } else {
            Step::Wait
        };
    }
    moves::next_step(
        status,
        &partition.replicas,
        |node| !brokers.contains(node),
        me,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::Role;
    use host::groups::GroupPeer;

    const ME: NodeId = NodeId(1);

    fn nodes<const N: usize>(ids: [u64; N]) -> Vec<NodeId> {
        ids.map(NodeId).to_vec()
    }

    /// A group led by node 1. Nodes in `dead` do not respond, others have all entries.
    fn group(voters: &[NodeId], learners: &[NodeId], dead: &[NodeId]) -> GroupStatus {
        let others = voters.iter().chain(learners).filter(|node| **node != ME);
        let peer = |node: &NodeId| {
            let is_active = !dead.contains(node);
            let has_caught_up = is_active;
            (
                *node,
                GroupPeer {
                    is_active,
                    has_caught_up,
                    has_state: true,
                },
            )
        };
        GroupStatus {
            group: GroupId(1),
            role: Role::Leader,
            term: Term(2),
            leader: ME,
            commit_index: Index(9),
            applied_index: Index(9),
            last_index: Index(9),
            first_index: Index(2),
            has_state: true,
            state_hash: 0,
            voters: voters.to_vec(),
            is_confirmed: true,
            peers: others.map(peer).collect::<BTreeMap<_, _>>(),
            is_quiet: false,
        }
    }

    /// Does all steps; returns them and the voters at the end.
    fn run(
        mut voters: Vec<NodeId>,
        replicas: &[NodeId],
        dead: &[NodeId],
    ) -> (Vec<Step>, Vec<NodeId>) {
        let mut learners = Vec::new();
        let mut steps = Vec::new();
        let mut partition = Partition {
            replicas: replicas.to_vec(),
            voters: voters.clone(),
            ..Partition::default()
        };
        let brokers = (1..=9)
            .map(NodeId)
            .filter(|node| !dead.contains(node))
            .collect();
        loop {
            let status = group(&voters, &learners, dead);
            let step = next_step(&status, &partition, &brokers, ME);
            match &step {
                Step::Add(node) => learners.push(*node),
                Step::Promote(node) => {
                    learners.retain(|learner| learner != node);
                    voters.push(*node);
                }
                Step::Remove(node) => voters.retain(|voter| voter != node),
                Step::Report => {
                    partition.voters.clone_from(&voters);
                    if !partition.is_moving() {
                        return (steps, voters);
                    }
                    continue;
                }
                Step::Transfer(_) | Step::Wait => {
                    steps.push(step);
                    return (steps, voters);
                }
            }
            steps.push(step);
        }
    }

    #[test]
    fn a_lost_member_is_replaced() {
        let (steps, voters) = run(nodes([1, 2, 3]), &nodes([1, 2, 4]), &nodes([3]));
        let (lost, new) = (NodeId(3), NodeId(4));
        assert_eq!(
            steps,
            [Step::Remove(lost), Step::Add(new), Step::Promote(new),]
        );
        assert_eq!(voters, nodes([1, 2, 4]));
    }

    #[test]
    fn a_living_member_leaves_after_its_successor_has_joined() {
        let (steps, _) = run(nodes([1, 2, 3]), &nodes([1, 2, 4]), &[]);
        assert_eq!(steps[2..], [Step::Remove(NodeId(3))]);
        // The leader is removed by the next one.
        let (steps, _) = run(nodes([1, 2, 3]), &nodes([2, 3, 4]), &[]);
        assert_eq!(steps[2..], [Step::Transfer(NodeId(2))]);
    }

    #[test]
    fn voters_are_reported_when_their_change_is_final() {
        let partition = Partition {
            replicas: nodes([1, 2]),
            voters: nodes([1, 2, 3]),
            ..Partition::default()
        };
        let mut status = group(&nodes([1, 2]), &[], &[]);
        let brokers = nodes([1, 2]).into_iter().collect();
        assert_eq!(next_step(&status, &partition, &brokers, ME), Step::Report);
        status.is_confirmed = false;
        assert_eq!(next_step(&status, &partition, &brokers, ME), Step::Wait);
    }

    #[test]
    fn the_target_of_a_cancelled_move_is_removed_and_then_reported() {
        let partition = Partition {
            replicas: vec![ME],
            voters: vec![ME],
            cancelled: nodes([2]),
            ..Partition::default()
        };
        assert!(partition.is_moving());
        let step = |learners: &[NodeId]| {
            next_step(&group(&[ME], learners, &[]), &partition, &[ME].into(), ME)
        };
        assert_eq!(step(&nodes([2])), Step::Remove(NodeId(2)));
        assert_eq!(step(&[]), Step::Report);
    }

    #[test]
    fn a_broker_is_promoted_only_when_no_report_of_its_absence_can_count() {
        let (mut reported, brokers) = (BTreeMap::new(), (1..=3).map(NodeId).collect());
        let mut step = |status: &GroupStatus, partition: &Partition| {
            let step = next_step(status, partition, &brokers, ME);
            fence_reports(step, status, partition, &mut reported)
        };
        let mut partition = Partition {
            replicas: vec![ME],
            voters: vec![ME],
            cancelled: nodes([2]),
            ..Partition::default()
        };
        let mut status = group(&[ME], &[], &[]);
        assert_eq!(step(&status, &partition), Step::Report);
        // One copy of the report has arrived, and the broker is chosen again.
        partition.voters_index = status.commit_index;
        (partition.replicas, partition.cancelled) = (nodes([1, 2, 3]), Vec::new());
        assert_eq!(step(&status, &partition), Step::Add(NodeId(2)));
        // Others do not wait: their addition may be older than the report.
        let other = group(&[ME], &nodes([3]), &[]);
        assert_eq!(step(&other, &partition), Step::Promote(NodeId(3)));

        status = group(&[ME], &nodes([2]), &[]);
        (status.commit_index, status.is_confirmed) = (Index(10), false);
        assert_eq!(step(&status, &partition), Step::Wait);
        status.is_confirmed = true;
        assert_eq!(step(&status, &partition), Step::Report);
        partition.voters_index = status.commit_index;
        assert_eq!(step(&status, &partition), Step::Promote(NodeId(2)));
    }

    #[test]
    fn a_replica_without_state_is_not_promoted_and_replaces_no_good_copy() {
        let step = |voters: &[NodeId], learners: &[NodeId], dead: &[NodeId]| {
            let partition = Partition {
                replicas: nodes([1, 3]),
                voters: voters.to_vec(),
                ..Partition::default()
            };
            let mut status = group(voters, learners, dead);
            status.peers.get_mut(&NodeId(3)).unwrap().has_state = false;
            next_step(&status, &partition, &(1..=3).map(NodeId).collect(), ME)
        };
        let all = nodes([1, 2, 3]);
        assert_eq!(step(&nodes([1, 2]), &nodes([3]), &[]), Step::Wait);
        assert_eq!(step(&all, &[], &[]), Step::Wait);
        assert_eq!(step(&all, &[], &nodes([2])), Step::Remove(NodeId(2)));
    }

    #[test]
    fn no_step_costs_the_majority() {
        let (steps, _) = run(nodes([1, 2, 3]), &nodes([1, 2]), &nodes([2, 3]));
        assert_eq!(steps, [Step::Wait]);
        let (steps, _) = run(nodes([1]), &nodes([1, 2, 3]), &nodes([2]));
        assert_eq!(steps, [Step::Add(NodeId(2)), Step::Wait]);
    }

    #[test]
    fn the_only_replica_with_remote_records_is_copied_only_to_a_user_of_its_store() {
        let (other, users) = (NodeId(3), [ME, NodeId(2)].into());
        let limit =
            |step, voters: &[NodeId]| keep_readable(step, &group(voters, &[], &[]), Some(&users));
        assert_eq!(limit(Step::Add(other), &[ME]), Step::Wait);
        assert_eq!(limit(Step::Promote(other), &[ME]), Step::Wait);
        assert_eq!(limit(Step::Remove(other), &[ME]), Step::Remove(other));
        assert_eq!(limit(Step::Add(NodeId(2)), &[ME]), Step::Add(NodeId(2)));
        // A store that is down does not delay the repair of a partition.
        assert_eq!(limit(Step::Add(other), &nodes([1, 2])), Step::Add(other));
        let without_store = keep_readable(Step::Add(other), &group(&[ME], &[], &[]), None);
        assert_eq!(without_store, Step::Add(other));
    }
}
