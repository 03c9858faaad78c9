//! Commands that move replicas between brokers: drains, rebalances, and the reports of their
//! progress.
//!
//! A move only changes [`Partition::replicas`]; the leader of the partition does the rest. Each
//! report starts the next moves of a rebalance, so no manager has to drive it.

use crate::records::Key;
use crate::{Partition, Rebalance, RebuildPhase, Streams};
use base::error::Refusal;
use base::records::{EntryContext, Refused, refuse};
use base::types::{GroupId, Index, NodeId, Term};

impl Streams {
    pub(super) fn drain_broker(
        &mut self,
        node: NodeId,
        is_drained: bool,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let Some(broker) = self.brokers.get(&node) else {
            let message = format!("manager {node} is not a broker: it has no Kafka listener");
            return refuse(Refusal::NotFound, message);
        };
        if broker.is_drained == is_drained {
            return Ok(());
        }
        if is_drained {
            self.check_drain(node)?;
            self.cancel_rebalance("a broker is drained", at);
        }
        if let Some(broker) = self.brokers.get_mut(&node) {
            broker.is_drained = is_drained;
        }
        self.mark_dirty(Key::Broker(node));
        let message = if is_drained {
            format!("broker {node} is drained: its replicas move to others")
        } else {
            format!("broker {node} is active: it gets replicas again")
        };
        self.emit("broker.updated", message, at);
        if !is_drained {
            self.undo_moves(|partition| {
                partition.voters.contains(&node) && !partition.replicas.contains(&node)
            });
        }
        self.replace_missing_replicas(at);
        Ok(())
    }

    fn check_drain(&self, node: NodeId) -> Result<(), Refused> {
        let left = self.active().filter(|other| *other != node).count();
        let needs = |partition: &Partition| {
            (self.wanted_replicas(partition) as usize).max(partition.replicas.len())
        };
        let widest = self
            .partitions
            .values()
            .max_by_key(|partition| needs(partition));
        let reason = match widest {
            _ if left == 0 => "no other broker is active".to_owned(),
            Some(partition) if needs(partition) > left => format!(
                "topic {} has {} replicas, and only {left} other brokers are active",
                partition.topic,
                needs(partition)
            ),
            _ => return Ok(()),
        };
        let message =
            format!("broker {node} cannot be drained: {reason}. Add or activate a broker first");
        refuse(Refusal::Conflict, message)
    }

    /// Plans a rebalance. If one is in progress, changes only its budget.
    pub(super) fn rebalance_brokers(
        &mut self,
        max_moves: u32,
        at: EntryContext,
    ) -> Result<(), Refused> {
        if max_moves == 0 {
            return refuse(Refusal::Invalid, "`max_moves` is 0: it must be at least 1");
        }
        let partitions = match self.counters.rebalance {
            Some(running) => running.partitions,
            None => {
                let plan = self.plan_rebalance();
                if plan.is_empty() {
                    return Ok(());
                }
                let count = plan.len();
                for (group, replicas) in plan {
                    self.change_partition(group, |partition| partition.planned = replicas);
                }
                let message = format!("rebalance of {count} partitions, {max_moves} at a time");
                self.emit("rebalance.started", message, at);
                count
            }
        };
        self.counters.rebalance = Some(Rebalance {
            max_moves,
            partitions,
        });
        self.mark_dirty(Key::Counters);
        self.advance_rebalance(at);
        Ok(())
    }

    /// Drops the plan, and undoes the moves whose new replicas do not vote yet.
    pub(super) fn cancel_rebalance(&mut self, reason: &str, at: EntryContext) {
        if self.counters.rebalance.take().is_some() {
            self.mark_dirty(Key::Counters);
            self.undo_moves(Partition::is_rebalancing);
            for group in self.groups_where(|partition| !partition.planned.is_empty()) {
                self.change_partition(group, |partition| partition.planned.clear());
            }
            let message = format!("rebalance cancelled: {reason}");
            self.emit("rebalance.cancelled", message, at);
        }
    }

    /// Starts as many planned moves as the budget allows. Ends the rebalance after the last one.
    pub(super) fn advance_rebalance(&mut self, at: EntryContext) {
        let Some(rebalance) = self.counters.rebalance else {
            return;
        };
        let mut moving = self.groups_where(Partition::is_rebalancing).len();
        for group in
            self.groups_where(|partition| !partition.planned.is_empty() && !partition.is_moving())
        {
            let Some(partition) = self.partitions.get(&group) else {
                continue;
            };
            let mut targets = partition
                .planned
                .iter()
                .filter(|node| !partition.voters.contains(node));
            if targets.clone().next().is_none() {
                // The move is complete, or only the leader changes.
                self.change_partition(group, |partition| {
                    partition.replicas = std::mem::take(&mut partition.planned)
                });
            } else if moving < rebalance.max_moves as usize
                && !targets.any(|node| partition.former.contains(node))
            {
                self.change_partition(group, |partition| {
                    partition.replicas.clone_from(&partition.planned)
                });
                moving += 1;
            }
        }
        if self
            .groups_where(|partition| !partition.planned.is_empty())
            .is_empty()
        {
            self.counters.rebalance = None;
            self.mark_dirty(Key::Counters);
            let message = format!("rebalance of {} partitions completed", rebalance.partitions);
            self.emit("rebalance.completed", message, at);
        }
    }

    /// Gives partitions other replicas for those of removed and drained brokers, and as many as
    /// their topic asks for. The leaders of their groups do the rest.
    pub(super) fn replace_missing_replicas(&mut self, at: EntryContext) {
        let changes = self.replace_missing();
        if !changes.is_empty() {
            let message = format!("{} partitions get other replicas", changes.len());
            self.emit("partitions.moved", message, at);
        }
        for (group, replicas) in changes {
            self.change_partition(group, |partition| partition.reassign(replicas));
        }
        self.advance_rebalance(at);
    }

    /// The leader of a group reports its voters at the committed entry `index`.
    pub(super) fn set_voters(
        &mut self,
        group: GroupId,
        term: Term,
        index: Index,
        voters: &[NodeId],
        absent: &[NodeId],
        at: EntryContext,
    ) {
        let partition = self.partitions.get(&group);
        let is_rebuilt =
            partition.and_then(|partition| partition.rebuild) == Some(RebuildPhase::Started);
        if is_rebuilt && voters.len() > 1 {
            return; // The other voters are deleting their replicas.
        }
        if partition
            .is_some_and(|partition| term >= partition.term && index >= partition.voters_index)
        {
            self.change_partition(group, |partition| {
                // A partition with a working leader needs no rebuild, or has completed it.
                partition.rebuild = None;
                partition.voters_index = index;
                let old = std::mem::replace(&mut partition.voters, voters.to_vec());
                partition.former.extend(old);
                let gone = partition
                    .cancelled
                    .extract_if(.., |node| absent.contains(node));
                partition.former.extend(gone);
                partition.former.retain(|node| !voters.contains(node));
                partition.cancelled.retain(|node| !voters.contains(node));
            });
            if is_rebuilt {
                self.replace_missing_replicas(at);
            }
            if at.feature_level >= base::feature_level::V0_2 {
                self.replace_lost_offsets(at);
            }
            self.advance_rebalance(at);
        }
    }

    /// The node has deleted its replicas of these partitions, so it can get new ones. The index
    /// keeps a late confirmation from counting for a later replica.
    pub(super) fn confirm_deleted(
        &mut self,
        node: NodeId,
        groups: &[(GroupId, Index)],
        at: EntryContext,
    ) {
        for (group, index) in groups {
            let partition = self.partitions.get(group);
            if partition.is_some_and(|partition| {
                partition.awaits_deletion(node) && partition.voters_index == *index
            }) {
                self.change_partition(*group, |partition| {
                    partition.former.retain(|other| *other != node);
                    partition.deleted.insert(node);
                });
            }
        }
        self.replace_missing_replicas(at);
    }

    /// Leaves the chosen partitions on their voters, unless a new replica is known to vote. That is
    /// safe: a leader reports a new voter before it removes an old one.
    fn undo_moves(&mut self, is_chosen: impl Fn(&Partition) -> bool) {
        let can_stay = |partition: &Partition| {
            partition.voters.len() == partition.replicas.len()
                && partition.voters.iter().all(|node| self.is_active(*node))
        };
        for group in self.groups_where(|partition| is_chosen(partition) && can_stay(partition)) {
            self.change_partition(group, |partition| {
                partition.reassign(partition.current_replicas(|_| true))
            });
        }
    }

    fn groups_where(&self, is_chosen: impl Fn(&Partition) -> bool) -> Vec<GroupId> {
        let partitions = self.partitions.iter();
        let chosen = partitions.filter(|(_, partition)| is_chosen(partition));
        chosen.map(|(group, _)| *group).collect()
    }

    pub(super) fn change_partition(&mut self, group: GroupId, change: impl FnOnce(&mut Partition)) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            change(partition);
            self.mark_dirty(Key::Partition(group));
        }
    }
}
