//! What faults do to the Raft groups: that of the managers, and those of partitions.

use crate::predict::Faults;
use crate::{Input, words};
use api_types::what_if::{ManagersEffect, TopicEffect};
use base::records::EntryContext;
use base::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use topics::{Command, OFFSETS};

pub(crate) const WITHOUT_MANAGERS: &str = "The KV store is unavailable, topics reject writes \
    within 30 s, and no task is replaced. Running tasks keep running unless they need a lease.";
pub(crate) const WITHOUT_OFFSETS: &str = "Consumer groups and transactions stop.";

pub(crate) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

pub(crate) fn managers(input: &Input, faults: &Faults<'_>) -> ManagersEffect {
    let voters = input.voters();
    let left = voters
        .iter()
        .filter(|id| !faults.is_gone(input, **id))
        .count();
    let disks = voters
        .iter()
        .filter(|id| !faults.wiped.managers.contains(id))
        .count();
    let (voters, needed) = (voters.len(), majority(voters.len()));
    let summary = if left >= needed {
        format!("Quorum kept, with {left} of {voters} voters.")
    } else {
        let remedy = if disks < needed {
            " Too few disks are left: the cluster needs a forced recovery or a restore."
        } else {
            ""
        };
        format!("Quorum lost, with {left} of {voters} voters left. {WITHOUT_MANAGERS}{remedy}")
    };
    ManagersEffect {
        voters,
        left,
        has_majority: left >= needed,
        summary,
    }
}

pub(crate) fn topics(input: &Input, faults: &Faults<'_>, has_managers: bool) -> Vec<TopicEffect> {
    let mut topics: BTreeMap<&str, TopicEffect> = BTreeMap::new();
    for partition in input.state.streams.partitions.values() {
        if !partition
            .voters
            .iter()
            .any(|id| faults.down.managers.contains(id))
        {
            continue;
        }
        let topic = topics.entry(&partition.topic).or_default();
        if partition.survives(|id| faults.is_gone(input, id)) {
            topic.degraded.push(partition.number);
        } else {
            topic.without_majority.push(partition.number);
        }
        if !partition.survives(|id| faults.wiped.managers.contains(&id)) {
            topic.lost.push(partition.number);
        }
    }
    let described = topics.into_iter().map(|(name, topic)| TopicEffect {
        name: name.to_owned(),
        summary: summary(name, &topic, has_managers),
        ..topic
    });
    let mut topics = Vec::from_iter(described);
    topics.sort_by_key(|topic| topic.without_majority.is_empty());
    topics
}

pub(crate) fn partitions(numbers: &[u32]) -> String {
    format!(
        "partition{} {}",
        if numbers.len() == 1 { "" } else { "s" },
        words::all(numbers)
    )
}

fn summary(name: &str, topic: &TopicEffect, has_managers: bool) -> String {
    if topic.without_majority.is_empty() {
        let but = if has_managers {
            ""
        } else {
            " But it needs the managers."
        };
        return format!(
            "Quorum kept, with fewer replicas in {}.{but}",
            words::count(topic.degraded.len(), "partition")
        );
    }
    let mut text = format!("Quorum lost in {}.", partitions(&topic.without_majority));
    if name == OFFSETS {
        text += &format!(" {WITHOUT_OFFSETS}");
    }
    if !topic.lost.is_empty() {
        text += &format!(
            " Too few disks are left for {}: records can be lost, unless a backup has them.",
            partitions(&topic.lost)
        );
    }
    text
}

/// What can follow while the managers have their majority.
pub(crate) fn notes(input: &Input, faults: &Faults<'_>) -> Vec<String> {
    let is_gone = |id| faults.is_gone(input, id);
    let fragile = input.state.streams.partitions.values().filter(|partition| {
        partition.survives(is_gone)
            && !partition.survives(|id| is_gone(id) || partition.behind.contains(&id))
    });
    let fragile = BTreeSet::from_iter(fragile.map(|partition| &partition.topic));
    let drain = |node| Command::BrokerDrain {
        node,
        is_drained: true,
    };
    let remove = |node| Command::BrokerRemove { node };
    let notes = [
        words::note("Topics that wait until a replica has caught up", fragile),
        spare(input, faults),
        moves(input, &faults.drained.managers, drain).map(|moves| {
            format!("Partition replicas do not move. With `seaworthy broker drain`, {moves}.")
        }),
        moves(input, &faults.wiped.managers, remove)
            .map(|moves| format!("If you remove the lost managers and add none, {moves}.")),
    ];
    notes.into_iter().flatten().collect()
}

fn spare(input: &Input, faults: &Faults<'_>) -> Option<String> {
    let settings = input.state.repair.settings.as_ref()?;
    let voters = input.voters();
    let failed = voters.iter().find(|id| faults.down.managers.contains(id))?;
    let spare = settings
        .spares
        .iter()
        .find(|id| !faults.is_gone(input, **id) && !voters.contains(id))?;
    let (failed, spare, seconds) = (
        input.name_of(*failed),
        input.name_of(*spare),
        settings.down_after_ms / 1_000,
    );
    Some(format!(
        "The spare {spare} replaces the voter {failed}, after {seconds} s at the earliest."
    ))
}

/// Where replicas go after `command` for each of `nodes`. None if these have no replicas.
fn moves(
    input: &Input,
    nodes: &BTreeSet<NodeId>,
    command: fn(NodeId) -> Command,
) -> Option<String> {
    let (before, mut after) = (&input.state.streams, input.state.streams.clone());
    nodes
        .iter()
        .find_map(|node| before.with_replica(*node).next())?;
    let at = EntryContext {
        index: input.state.index + 1,
        time_ms: input.now_ms,
        ..EntryContext::default()
    };
    for node in nodes
        .iter()
        .filter(|node| before.brokers.contains_key(node))
    {
        if after.apply(&command(*node), at).is_err() {
            return Some("too few brokers would be left for them".to_owned());
        }
    }
    let mut gained: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (group, old) in before.partitions.iter() {
        // Only a majority can add a replica.
        let new = after
            .partitions
            .get(group)
            .filter(|_| old.survives(|id| !after.brokers.contains_key(&id)));
        for node in new
            .iter()
            .flat_map(|new| &new.replicas)
            .filter(|node| !old.has_replica(**node))
        {
            *gained.entry(*node).or_default() += 1;
        }
    }
    if gained.is_empty() {
        return Some("no other broker gets their replicas".to_owned());
    }
    Some(words::all(gained.iter().map(|(node, count)| {
        format!(
            "{} gets {}",
            input.name_of(*node),
            words::count(*count, "replica")
        )
    })))
}
