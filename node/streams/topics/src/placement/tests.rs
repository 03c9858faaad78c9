//! Tests of zones, drains and rebalances. The tests play the leaders of the partitions.

use crate::{BrokerDetails, Command, Partition, Streams};
use base::records::EntryContext;
use base::types::{GroupId, Index, NodeId, Term};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const REBALANCE: Command = Command::BrokersRebalance { max_moves: 2 };

fn try_run(streams: &mut Streams, command: &Command) -> Result<(), String> {
    let at = EntryContext {
        index: streams.counters.groups + 1,
        ..EntryContext::default()
    };
    let result = streams.apply(command, at);
    result.map(drop).map_err(|refused| refused.message)
}

fn run(streams: &mut Streams, command: &Command) {
    try_run(streams, command).unwrap();
}

/// Adds a broker for each letter, in the zone of that name; `-` is no zone.
fn add_brokers(streams: &mut Streams, zones: &str) {
    for zone in zones.chars() {
        let command = Command::BrokerRegister {
            node: NodeId(streams.brokers.len() as u64 + 1),
            address: "h:9092".into(),
            is_full: false,
            zone: (zone != '-').then(|| zone.to_string()),
        };
        run(streams, &command);
    }
}

fn create(name: &str, partitions: u32, replicas: u32) -> Command {
    Command::TopicCreate {
        name: name.into(),
        partitions,
        replicas,
        settings: BTreeMap::new(),
        offline: Default::default(),
    }
}

/// Brokers in `zones`, and a topic with three replicas.
fn cluster(zones: &str, partitions: u32) -> Streams {
    let mut streams = Streams::default();
    add_brokers(&mut streams, zones);
    run(&mut streams, &create("a", partitions, 3));
    streams
}

fn drain(node: u64, is_drained: bool) -> Command {
    let node = NodeId(node);
    Command::BrokerDrain { node, is_drained }
}

fn moving(streams: &Streams) -> Vec<GroupId> {
    let partitions = streams.partitions.iter();
    let moving = partitions.filter(|(_, partition)| partition.is_moving());
    moving.map(|(group, _)| *group).collect()
}

fn partition(streams: &Streams, group: GroupId) -> Partition {
    streams.partitions.get(&group).unwrap().clone()
}

/// The report of a leader that has completed the move of a partition.
fn report(streams: &Streams, group: GroupId) -> Command {
    let partition = partition(streams, group);
    Command::PartitionVoters {
        group,
        term: Term(2),
        index: Index(partition.voters_index.0 + 5),
        voters: partition.replicas,
        absent: partition.cancelled,
    }
}

/// The confirmation of a broker that has deleted what has moved away.
fn deletion(streams: &Streams, node: NodeId) -> Command {
    let partitions = streams.partitions.iter();
    let groups = partitions.filter(|(_, partition)| partition.awaits_deletion(node));
    let groups = groups.map(|(group, partition)| (*group, partition.voters_index));
    let groups = groups.collect();
    Command::ReplicasDeleted { node, groups }
}

/// Completes moves until none is left. Returns the most that there were at a time.
fn complete_moves(streams: &mut Streams) -> usize {
    let mut most = 0;
    while let groups @ [group, ..] = &moving(streams)[..] {
        most = most.max(groups.len());
        let report = report(streams, *group);
        run(streams, &report);
    }
    most
}

fn replicas_on(streams: &Streams, node: u64) -> usize {
    let partitions = streams.partitions.values();
    let own = partitions.filter(|partition| partition.has_replica(NodeId(node)));
    own.count()
}

/// The number of zones of each partition.
fn zones(streams: &Streams) -> Vec<usize> {
    let zone = |node| &streams.brokers.get(node).unwrap().zone;
    let partitions = streams.partitions.values();
    let zones =
        partitions.map(|partition| partition.replicas.iter().map(zone).collect::<BTreeSet<_>>());
    zones.map(|zones| zones.len()).collect()
}

#[test]
fn a_drained_broker_loses_its_replicas_and_gets_no_new_ones() {
    let mut streams = cluster("----", 7);
    run(&mut streams, &drain(2, true));
    assert_eq!(replicas_on(&streams, 2), 6, "until the moves are complete");
    run(&mut streams, &create("b", 4, 3));
    complete_moves(&mut streams);
    assert_eq!(
        [1, 2, 3, 4].map(|node| replicas_on(&streams, node)),
        [12, 0, 12, 12]
    );
    let refused = try_run(&mut streams, &create("c", 1, 4)).unwrap_err();
    assert!(
        refused.contains("3 brokers that are not drained"),
        "{refused}"
    );
}

/// A cluster in which the last broker gets all replicas of the drained first one.
fn draining(replicas: u32) -> (Streams, NodeId) {
    let mut streams = Streams::default();
    add_brokers(&mut streams, &"-".repeat(replicas as usize));
    run(&mut streams, &create("a", 1, replicas));
    add_brokers(&mut streams, "-");
    run(&mut streams, &drain(1, true));
    (streams, NodeId(u64::from(replicas) + 1))
}

#[test]
fn the_source_of_a_move_stays_if_its_target_leaves() {
    for replicas in [1, 3] {
        let ((mut streams, node), is_leaving) = (draining(replicas), true);
        run(&mut streams, &Command::BrokerLeave { node, is_leaving });
        let partition = partition(&streams, streams.topics.get("a").unwrap().partitions[0]);
        assert!(partition.replicas.contains(&NodeId(1)), "{partition:?}");
        assert_eq!(partition.replicas.len(), replicas as usize);
        assert_eq!(
            partition.cancelled,
            [node],
            "its removal waits for the leader"
        );
    }
}

#[test]
fn a_drain_continues_after_its_target_was_lost() {
    let (mut streams, node) = draining(1);
    add_brokers(&mut streams, "-");
    run(&mut streams, &Command::BrokerRemove { node });
    let partition = partition(&streams, streams.topics.get("a").unwrap().partitions[0]);
    assert_eq!(partition.replicas, [NodeId(3)]);
}

#[test]
fn a_broker_at_its_quota_gets_no_replicas_while_others_have_space() {
    let mut streams = cluster("----", 1);
    let details = BrokerDetails {
        is_at_quota: true,
        ..BrokerDetails::default()
    };
    let node = NodeId(4);
    run(&mut streams, &Command::BrokerUpdate { node, details });
    let before = replicas_on(&streams, 4);
    run(&mut streams, &create("b", 8, 3));
    assert_eq!(replicas_on(&streams, 4), before);
}

#[test]
fn a_drain_is_refused_if_too_few_brokers_remain() {
    let mut streams = cluster("----", 1);
    run(&mut streams, &drain(1, true));
    let refused = try_run(&mut streams, &drain(2, true)).unwrap_err();
    assert!(
        refused.contains("3 replicas, and only 2 other"),
        "{refused}"
    );
    assert!(try_run(&mut streams, &drain(9, true)).is_err());
    let mut alone = Streams::default();
    add_brokers(&mut alone, "-");
    assert!(try_run(&mut alone, &drain(1, true)).is_err());
}

#[test]
fn an_activated_broker_keeps_the_replicas_that_have_not_moved() {
    let mut streams = cluster("----", 7);
    run(&mut streams, &drain(2, true));
    let complete = report(&streams, moving(&streams)[0]);
    run(&mut streams, &complete);
    run(&mut streams, &drain(2, false));
    complete_moves(&mut streams);
    assert_eq!(replicas_on(&streams, 2), 5);
}

#[test]
fn a_replica_returns_only_after_the_old_one_was_deleted() {
    let mut streams = cluster("---", 1);
    let (node, group) = (NodeId(3), GroupId(2));
    let leave_and_stay = |streams: &mut Streams| {
        for is_leaving in [true, false] {
            run(streams, &Command::BrokerLeave { node, is_leaving });
            complete_moves(streams);
        }
    };
    leave_and_stay(&mut streams);
    assert_eq!(replicas_on(&streams, 3), 0);
    let first = deletion(&streams, node);
    run(&mut streams, &first);
    assert_eq!(replicas_on(&streams, 3), 2);
    assert!(partition(&streams, group).deleted.contains(&node));
    let late_report = report(&streams, group);
    complete_moves(&mut streams);

    leave_and_stay(&mut streams);
    run(&mut streams, &first);
    run(&mut streams, &late_report);
    assert_eq!(replicas_on(&streams, 3), 0, "both are about the first time");
}

#[test]
fn a_rebalance_waits_for_the_deletion_of_old_replicas() {
    let mut streams = cluster("----", 7);
    run(&mut streams, &drain(2, true));
    complete_moves(&mut streams);
    run(&mut streams, &drain(2, false));
    run(&mut streams, &REBALANCE);
    complete_moves(&mut streams);
    assert!(replicas_on(&streams, 2) <= 2, "it never had two partitions");
    let deleted = deletion(&streams, NodeId(2));
    run(&mut streams, &deleted);
    complete_moves(&mut streams);
    assert_eq!([1, 2, 3, 4].map(|node| replicas_on(&streams, node)), [6; 4]);
    assert_eq!(streams.counters.rebalance, None);
}

#[test]
fn a_cancelled_rebalance_undoes_the_moves_that_have_only_begun() {
    for cancel in [Command::BrokersRebalanceCancel, drain(4, true)] {
        let mut streams = cluster("---", 11);
        add_brokers(&mut streams, "-");
        run(&mut streams, &REBALANCE);
        assert_eq!(replicas_on(&streams, 4), 2);
        run(&mut streams, &Command::BrokersRebalance { max_moves: 3 });
        assert_eq!(replicas_on(&streams, 4), 3);
        run(&mut streams, &cancel);
        assert_eq!(complete_moves(&mut streams), 3);
        assert_eq!(replicas_on(&streams, 4), 0);
        assert_eq!(streams.counters.rebalance, None);
    }
}

#[test]
fn a_rebalance_ends_when_its_topic_is_removed() {
    let mut streams = cluster("---", 11);
    add_brokers(&mut streams, "-");
    run(&mut streams, &REBALANCE);
    let offsets = report(&streams, GroupId(1));
    run(&mut streams, &offsets);
    run(
        &mut streams,
        &Command::TopicRemove {
            name: "a".into(),
            id: None,
        },
    );
    assert_eq!(streams.counters.rebalance, None);
}

#[test]
fn new_partitions_and_drains_use_all_zones() {
    let mut streams = cluster("aabbcc", 11);
    assert_eq!(zones(&streams), [3; 12]);
    run(&mut streams, &drain(1, true));
    assert_eq!(zones(&streams), [3; 12]);
    assert_eq!(replicas_on(&streams, 2), 12);
}

proptest! {
    #[test]
    fn a_rebalance_evens_out_brokers_within_its_budget(
        (before, added) in prop_oneof![("-{3,5}", "-{0,3}"), ("[abc-]{3,5}", "[abc-]{0,3}")],
        topics in prop::collection::vec((1..20u32, prop_oneof![3 => Just(3), 1 => 1..3u32]), 1..4),
        max_moves in 1..5u32,
    ) {
        let mut streams = Streams::default();
        add_brokers(&mut streams, &before);
        for (name, (partitions, replicas)) in topics.iter().enumerate() {
            run(&mut streams, &create(&name.to_string(), *partitions, *replicas));
        }
        add_brokers(&mut streams, &added);
        run(&mut streams, &Command::BrokersRebalance { max_moves });
        prop_assert!(complete_moves(&mut streams) <= max_moves as usize);

        let streams = &streams;
        prop_assert_eq!(streams.counters.rebalance, None);
        prop_assert_eq!(streams.plan_rebalance(), []);
        let all: BTreeSet<_> = streams.brokers.values().map(|broker| &broker.zone).collect();
        for (partition, zones) in streams.partitions.values().zip(zones(streams)) {
            let wanted = streams.wanted_replicas(partition) as usize;
            prop_assert_eq!(partition.replicas.iter().collect::<BTreeSet<_>>().len(), wanted);
            prop_assert_eq!(partition.replicas.len(), wanted);
            prop_assert_eq!(zones, wanted.min(all.len()), "as many zones as possible");
        }
        let leads = |node: &NodeId| {
            streams.partitions.values().filter(|partition| partition.replicas[0] == *node).count()
        };
        // Otherwise the replicas can allow no equal numbers of leaders.
        let is_uniform = all.len() == 1 && topics.iter().all(|(_, replicas)| *replicas == 3);
        for (node, broker) in streams.brokers.iter() {
            for (other, _) in streams.brokers.iter().filter(|(_, peer)| peer.zone == broker.zone) {
                prop_assert!(replicas_on(streams, node.0) <= replicas_on(streams, other.0) + 1);
                prop_assert!(!is_uniform || leads(node) <= leads(other) + 1);
            }
        }
    }
}
