//! Chooses the brokers for the replicas of partitions. Pure.
//!
//! A broker without space is chosen only if there is no other. Apart from that, zones come first: a
//! partition has as few replicas in one zone as possible. Then the brokers get equal numbers of
//! replicas, and of partitions that they should lead. Brokers without a zone count as one zone.
//! Sizes and traffic of partitions are not known here.

use crate::{Broker, Partition, REPLICAS_MAX, RebuildPhase, Streams};
use base::types::{GroupId, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use stream::ErrorCode;
use stream::topics::{Refusal, refuse};

/// Partitions with the replicas that they should get. The first one should lead.
pub type Assignments = Vec<(GroupId, Vec<NodeId>)>;

impl Streams {
    /// The replicas that even out zones, replicas and leaders. Only partitions that change.
    pub fn plan_rebalance(&self) -> Assignments {
        let can_change = |partition: &Partition| {
            partition.replicas.iter().all(|node| self.is_active(*node))
                && partition.survives(|node| !self.brokers.contains_key(&node))
        };
        let partitions = self
            .partitions
            .iter()
            .filter(|(_, partition)| can_change(partition));
        let mut plan: Assignments = partitions
            .map(|(group, partition)| (*group, partition.replicas.clone()))
            .collect();
        let mut loads = Loads::new(self);
        let total: usize = self.active().map(|node| loads.of(node).replicas).sum();
        let share = total.div_ceil(self.active().count().max(1));
        // First only from above the share to below it, so that few replicas move. Each move lowers
        // the pairs of replicas in one zone, or else the sum of the squared loads. So this ends.
        for share in [Some(share), None] {
            let mut has_moved = true;
            while std::mem::take(&mut has_moved) {
                for (_, replicas) in &mut plan {
                    has_moved |= self.move_one(replicas, &mut loads, share);
                }
            }
        }
        let mut nodes: Vec<NodeId> = self.active().collect();
        loop {
            nodes.sort_by_key(|node| (Reverse(loads.of(*node).leads), *node));
            let mut nodes = nodes.iter();
            if !nodes.any(|node| pass_leadership(*node, &mut plan, &mut loads)) {
                break;
            }
        }
        plan.retain(|(group, new)| {
            let partition = self.partitions.get(group);
            partition.is_some_and(|partition| partition.replicas != *new)
        });
        plan
    }

    /// Gives each partition of a topic `count` replicas on brokers that are live. It keeps as many
    /// as possible of those that it has.
    pub fn plan_replicas(
        &self,
        name: &str,
        count: usize,
        is_live: impl Fn(&NodeId) -> bool,
    ) -> Result<Assignments, Refusal> {
        let brokers: Vec<NodeId> = self.active().filter(is_live).collect();
        if !(1..=brokers.len().min(REPLICAS_MAX as usize)).contains(&count) {
            let message = format!(
                "{count} replicas: {} active brokers respond, and a partition can have 1 to \
                 {REPLICAS_MAX} replicas",
                brokers.len()
            );
            return refuse(ErrorCode::InvalidReplicationFactor, message);
        }
        let (mut loads, mut plan) = (Loads::new(self), Vec::new());
        for group in &self.topic(name)?.partitions {
            let old = self
                .partitions
                .get(group)
                .into_iter()
                .flat_map(|partition| &partition.replicas);
            let old: Vec<NodeId> = old.copied().filter(|node| brokers.contains(node)).collect();
            old.iter().for_each(|node| loads.at(*node).replicas -= 1);
            // The first one leads, so it stays in any case.
            let kept = if old.len() <= count { old.len() } else { 1 };
            let mut replicas = old[..kept].to_vec();
            for _ in kept..count {
                let best = |nodes: &[NodeId]| self.choose(nodes.iter().copied(), &replicas, &loads);
                replicas.extend(best(&old).or_else(|| best(&brokers)));
            }
            replicas.iter().for_each(|node| loads.add(*node, false));
            plan.push((*group, replicas));
        }
        Ok(plan)
    }

    /// The number of replicas for a requested replication factor. A quorum of two replicas is both,
    /// so it takes three to tolerate one failure, as a factor of 2 does in Kafka.
    pub fn effective_replicas(&self, factor: u32) -> u32 {
        if factor == 2 && self.active().count() >= 3 {
            3
        } else {
            factor
        }
    }

    /// Adds a third replica to each assignment of two, if a broker can take it: preferably one that
    /// has it already. See [`Streams::effective_replicas`].
    pub fn add_third_replicas(&self, plan: &mut Assignments, is_live: impl Fn(&NodeId) -> bool) {
        let mut loads = Loads::new(self);
        for (group, replicas) in plan.iter_mut().filter(|(_, replicas)| replicas.len() == 2) {
            let Some(partition) = self.partitions.get(group) else {
                continue;
            };
            if partition.is_moving() {
                continue; // It accepts only the cancellation of its move.
            }
            let holders = self
                .active()
                .filter(|node| partition.replicas.contains(node));
            let free = self
                .active()
                .filter(|node| is_live(node) && !partition.former.contains(node));
            if let Some(holder) = self.choose(holders, replicas, &loads) {
                replicas.push(holder);
            } else if let Some(node) = self.choose(free, replicas, &loads) {
                replicas.push(node);
                loads.add(node, false);
            }
        }
    }

    /// Chooses the replicas of a new partition: the brokers with the fewest replicas, first the one
    /// that should lead the fewest partitions. Those that are `offline` come last.
    pub(crate) fn place(&self, count: u32, offline: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let loads = Loads::new(self);
        // Rather fewer replicas than one on a broker that is drained or leaves. Others get them
        // later.
        let rank = |broker: &Broker| (broker.is_leaving, broker.is_drained);
        let best = self.brokers.values().map(rank).min();
        let mut replicas = Vec::new();
        for _ in 0..count {
            let brokers = self.brokers.iter();
            let nodes = brokers.filter(|(_, broker)| Some(rank(broker)) == best);
            let (down, up): (Vec<_>, Vec<_>) = nodes
                .map(|(node, _)| *node)
                .partition(|node| offline.contains(node));
            let best = |nodes: Vec<NodeId>| self.choose(nodes.into_iter(), &replicas, &loads);
            replicas.extend(best(up).or_else(|| best(down)));
        }
        replicas.sort_by_key(|node| (offline.contains(node), loads.of(*node).leads, *node));
        replicas
    }

    /// The replicas that partitions should have instead of those of removed and drained brokers,
    /// and in addition if there are fewer than their topic asks for. Only partitions that change.
    pub(crate) fn replace_missing(&self) -> Assignments {
        let stays = |node: &NodeId| {
            self.brokers
                .get(node)
                .is_some_and(|broker| !broker.is_leaving)
        };
        let mut loads = Loads::new(self);
        let mut changed = Vec::new();
        for (group, partition) in self.partitions.iter() {
            if partition.rebuild == Some(RebuildPhase::Started) {
                continue;
            }
            let old = &partition.replicas;
            let mut replicas = old.clone();
            replicas.retain(stays);
            let mut copies = old.iter().chain(&partition.voters);
            if !copies.any(|node| self.brokers.contains_key(node)) {
                // Nobody could give a new replica the records.
                continue;
            }
            let is_free =
                |node: &NodeId| !partition.may_vote(*node) && !partition.former.contains(node);
            let wanted = self.wanted_replicas(partition) as usize;
            while replicas.len() < wanted {
                // If the target of a move is gone, its source stays. That is safe until a new voter
                // is reported: only then the leader removes an old one.
                let sources = partition.voters.iter().copied().filter(stays);
                // A partition that was to shrink to removed brokers would otherwise move for ever.
                let has_no_target =
                    replicas.is_empty() && !old.iter().any(|node| self.brokers.contains_key(node));
                let sources = sources.filter(|_| partition.voters.len() <= wanted || has_no_target);
                let next = self.choose(self.active().filter(is_free), &replicas, &loads);
                let Some(next) = next.or_else(|| self.choose(sources, &replicas, &loads)) else {
                    break;
                };
                // A new broker also gets its share of the leaders.
                let first = replicas.first().copied();
                let leads_less =
                    first.is_none_or(|first| loads.of(next).leads + 1 < loads.of(first).leads);
                if let Some(first) = first.filter(|_| leads_less) {
                    loads.at(first).leads -= 1;
                }
                replicas.insert(if leads_less { 0 } else { replicas.len() }, next);
                loads.add(next, leads_less);
            }
            // A drained broker keeps its replica until another one can take it.
            for at in 0..replicas.len() {
                if self.is_active(replicas[at]) {
                    continue;
                }
                let mut others = replicas.clone();
                others.retain(|node| self.is_active(*node));
                if let Some(next) = self.choose(self.active().filter(is_free), &others, &loads) {
                    loads.replace(&mut replicas, at, next);
                }
            }
            if replicas != *old && !replicas.is_empty() {
                changed.push((*group, replicas));
            }
        }
        changed
    }

    /// The brokers that get new replicas.
    pub(crate) fn active(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.brokers.keys().copied();
        nodes.filter(|node| self.is_active(*node))
    }

    pub(crate) fn is_active(&self, node: NodeId) -> bool {
        let broker = self.brokers.get(&node);
        broker.is_some_and(|broker| !broker.is_leaving && !broker.is_drained)
    }

    /// The best of `nodes` for a partition that has the replicas `others`.
    fn choose(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        others: &[NodeId],
        loads: &Loads,
    ) -> Option<NodeId> {
        let free = nodes.filter(|node| !others.contains(node));
        free.min_by_key(|&node| {
            let in_zone = self.in_zone_of(node, others);
            (!self.has_space(node), in_zone, loads.of(node), node)
        })
    }

    fn has_space(&self, node: NodeId) -> bool {
        let broker = self.brokers.get(&node);
        broker.is_some_and(|broker| !broker.is_full && !broker.details.is_at_quota)
    }

    /// How many of `nodes` are in the zone of `node`.
    fn in_zone_of(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let zone = |node: &NodeId| {
            self.brokers
                .get(node)
                .and_then(|broker| broker.zone.as_ref())
        };
        nodes
            .iter()
            .filter(|other| zone(other) == zone(&node))
            .count()
    }

    /// Moves the replica of a partition that helps most, if any does.
    fn move_one(&self, replicas: &mut [NodeId], loads: &mut Loads, share: Option<usize>) -> bool {
        let mut moves = Vec::new();
        for (at, from) in replicas.iter().copied().enumerate() {
            let others = [&replicas[..at], &replicas[at + 1..]].concat();
            let targets = self
                .active()
                .filter(|to| *to != from && self.has_space(*to));
            let Some(to) = self.choose(targets, &others, loads) else {
                continue;
            };
            let (before, after) = (self.in_zone_of(from, &others), self.in_zone_of(to, &others));
            let (high, low) = (loads.of(from).replicas, loads.of(to).replicas);
            let evens = high > low + 1 && share.is_none_or(|share| high > share && low < share);
            if after < before || after == before && evens {
                moves.push((before - after, high, at, to));
            }
        }
        let best = moves.into_iter().max();
        best.map(|(.., at, to)| loads.replace(replicas, at, to))
            .is_some()
    }
}

/// Lets `from` lead one partition less, and a broker that leads at least two fewer one more. If
/// they share no partition, the brokers between them each pass on another one.
fn pass_leadership(from: NodeId, plan: &mut Assignments, loads: &mut Loads) -> bool {
    // For each broker that was reached, the partition that it would lead, and its place there.
    let mut reached: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
    let mut queue = VecDeque::from([from]);
    while let Some(leader) = queue.pop_front() {
        for (partition, (_, replicas)) in plan.iter().enumerate() {
            if replicas.first() != Some(&leader) {
                continue;
            }
            for (at, node) in replicas.iter().copied().enumerate() {
                if node != from && !reached.contains_key(&node) {
                    reached.insert(node, (partition, at));
                    queue.push_back(node);
                }
            }
        }
    }
    let least = reached.keys().min_by_key(|node| loads.of(**node).leads);
    let least = least.filter(|node| loads.of(**node).leads + 1 < loads.of(from).leads);
    let Some(mut node) = least.copied() else {
        return false;
    };
    loads.at(from).leads -= 1;
    loads.at(node).leads += 1;
    while let Some(&(partition, at)) = reached.get(&node) {
        let replicas = &mut plan[partition].1;
        node = replicas[0];
        replicas.swap(0, at);
    }
    true
}

/// What a broker has to do.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    replicas: usize,
    /// Partitions that it should lead.
    leads: usize,
}

struct Loads(BTreeMap<NodeId, Load>);

impl Loads {
    fn new(streams: &Streams) -> Self {
        let mut loads = Loads(BTreeMap::new());
        for partition in streams.partitions.values() {
            for (place, node) in partition.replicas.iter().enumerate() {
                loads.add(*node, place == 0);
            }
        }
        loads
    }

    fn add(&mut self, node: NodeId, leads: bool) {
        let load = self.at(node);
        load.replicas += 1;
        load.leads += usize::from(leads);
    }

    /// Gives the replica at the place `at` to the broker `to`.
    fn replace(&mut self, replicas: &mut [NodeId], at: usize, to: NodeId) {
        let load = self.at(std::mem::replace(&mut replicas[at], to));
        load.replicas -= 1;
        load.leads = load.leads.saturating_sub(usize::from(at == 0));
        self.add(to, at == 0);
    }

    fn at(&mut self, node: NodeId) -> &mut Load {
        self.0.entry(node).or_default()
    }

    fn of(&self, node: NodeId) -> Load {
        self.0.get(&node).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
