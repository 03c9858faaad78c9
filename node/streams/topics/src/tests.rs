//! Tests of brokers, topics and partitions in the fleet.

use crate::apply::EntryContext;
use crate::command::{Command, CommandResult};
use crate::{Fleet, streams::OFFSETS};
use base::types::{GroupId, Index, NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};

fn run(fleet: &mut Fleet, command: &Command) -> Result<CommandResult, String> {
    let at = EntryContext {
        index: fleet.index + 1,
        ..EntryContext::default()
    };
    fleet.apply(command, at).map_err(|refused| refused.message)
}

fn with_brokers(count: u64) -> Fleet {
    let mut fleet = Fleet::default();
    for node in 1..=count {
        let command = Command::BrokerRegister {
            node: NodeId(node),
            address: format!("h{node}:9092"),
            is_full: false,
            zone: None,
        };
        run(&mut fleet, &command).unwrap();
    }
    fleet
}

fn create(name: &str, partitions: u32, replicas: u32) -> Command {
    Command::TopicCreate {
        name: name.to_owned(),
        partitions,
        replicas,
        settings: BTreeMap::new(),
    }
}

fn lead(group: GroupId, node: u64, term: u64) -> Command {
    Command::PartitionsLead {
        node: NodeId(node),
        terms: vec![(group, Term(term))],
    }
}

fn confirm(node: u64, groups: &[GroupId]) -> Command {
    Command::ReplicasRemoved {
        node: NodeId(node),
        groups: groups.to_vec(),
    }
}

#[test]
fn a_name_is_free_when_no_majority_of_an_old_partition_is_left() {
    let mut fleet = with_brokers(3);
    let mut create_and_remove = |name: &str, replicas| {
        run(&mut fleet, &create(name, 1, replicas)).unwrap();
        let groups = fleet.streams.topics.get(name).unwrap().partitions.clone();
        let leader = fleet.streams.partitions.get(&groups[0]).unwrap().replicas[0];
        run(&mut fleet, &Command::TopicRemove { name: name.into() }).unwrap();
        (groups, leader)
    };
    let ((three, _), (_, only)) = (create_and_remove("a", 3), create_and_remove("b", 1));
    run(&mut fleet, &confirm(2, &three)).unwrap();
    let refused = run(&mut fleet, &create("a", 1, 3)).unwrap_err();
    assert!(refused.contains("records for it: 1, 3."), "{refused}");
    run(&mut fleet, &confirm(3, &three)).unwrap();
    run(&mut fleet, &create("a", 1, 3)).unwrap();
    assert!(run(&mut fleet, &create("b", 1, 1)).is_err());
    run(&mut fleet, &Command::BrokerRemove { node: only }).unwrap();
    run(&mut fleet, &create("b", 1, 1)).unwrap();
    let mut brokers = fleet.streams.brokers.values();
    assert!(brokers.all(|broker| broker.removing.is_empty()));
}

#[test]
fn replicas_and_leaders_are_spread() {
    let mut fleet = with_brokers(5);
    run(&mut fleet, &create("a", 14, 3)).unwrap();
    let partitions = &fleet.streams.partitions;
    assert_eq!(partitions.len(), 15, "one is for offsets");
    for node in (1..=5).map(NodeId) {
        let has = |one: &&crate::streams::Partition| one.replicas.contains(&node);
        assert_eq!(partitions.values().filter(has).count(), 9);
        let leads = partitions.values().filter(|one| one.replicas[0] == node);
        assert!((2..=4).contains(&leads.count()), "{partitions:?}");
    }
    for one in partitions.values() {
        assert_eq!(one.replicas.iter().collect::<BTreeSet<_>>().len(), 3);
    }
    assert!(run(&mut fleet, &create("b", 1, 6)).is_err());
}

#[test]
fn leader_epochs_never_go_back_for_a_name() {
    let mut fleet = with_brokers(1);
    run(&mut fleet, &create("a", 2, 1)).unwrap();
    let groups = fleet.streams.topics.get("a").unwrap().partitions.clone();
    let epoch = |fleet: &Fleet, group| fleet.streams.partitions.get(&group).unwrap().epoch;
    for (term, expected) in [(2, 1), (2, 1), (5, 2), (3, 2), (6, 3)] {
        run(&mut fleet, &lead(groups[0], 1, term)).unwrap();
        assert_eq!(epoch(&fleet, groups[0]), expected);
    }
    let remove = Command::TopicRemove { name: "a".into() };
    run(&mut fleet, &remove).unwrap();
    assert_eq!(fleet.streams.partitions.len(), 1);
    run(&mut fleet, &confirm(1, &groups)).unwrap();
    run(&mut fleet, &create("a", 1, 1)).unwrap();
    let again = fleet.streams.topics.get("a").unwrap().partitions[0];
    assert!(again > groups[1], "an id is used once");
    run(&mut fleet, &lead(again, 1, 2)).unwrap();
    assert_eq!(epoch(&fleet, again), 4);
    // Only replicas lead.
    run(&mut fleet, &lead(again, 7, 9)).unwrap();
    assert_eq!(epoch(&fleet, again), 4);
}

#[test]
fn a_partition_is_full_if_only_a_minority_has_space() {
    let mut fleet = with_brokers(3);
    run(&mut fleet, &create("a", 1, 3)).unwrap();
    for node in 1..=2 {
        let partition = fleet.streams.partitions.get(&GroupId(2)).unwrap();
        assert!(!fleet.streams.is_full(partition));
        let command = Command::BrokerRegister {
            node: NodeId(node),
            address: format!("h{node}:9092"),
            is_full: true,
            zone: None,
        };
        run(&mut fleet, &command).unwrap();
    }
    let partition = fleet.streams.partitions.get(&GroupId(2)).unwrap();
    assert!(fleet.streams.is_full(partition));
}

#[test]
fn only_the_leader_says_which_replicas_are_behind() {
    let mut fleet = with_brokers(3);
    run(&mut fleet, &create("a", 1, 3)).unwrap();
    run(&mut fleet, &lead(GroupId(2), 1, 5)).unwrap();
    for (node, behind, expected) in [
        (1, vec![NodeId(3)], vec![NodeId(3)]),
        (2, vec![], vec![NodeId(3)]),
        (1, vec![], vec![]),
    ] {
        let command = Command::PartitionsBehind {
            node: NodeId(node),
            partitions: vec![(GroupId(2), behind)],
        };
        run(&mut fleet, &command).unwrap();
        let partition = fleet.streams.partitions.get(&GroupId(2)).unwrap();
        assert_eq!(partition.behind, expected);
    }
}

#[test]
fn a_leaving_broker_loses_its_partitions_and_gets_no_new_ones() {
    let mut fleet = with_brokers(4);
    run(&mut fleet, &create("a", 8, 3)).unwrap();
    let leave = Command::BrokerLeave {
        node: NodeId(2),
        is_leaving: true,
    };
    run(&mut fleet, &leave).unwrap();
    run(&mut fleet, &create("b", 8, 3)).unwrap();
    for partition in fleet.streams.partitions.values() {
        assert!(!partition.replicas.contains(&NodeId(2)), "{partition:?}");
        assert_eq!(partition.replicas.len(), 3, "{partition:?}");
    }
}

#[test]
fn the_source_of_a_move_counts_as_a_replica_until_its_target_votes() {
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let current = |voters: &[u64], dead: u64| {
        let partition = crate::streams::Partition {
            replicas: nodes(&[4, 1, 2]),
            voters: nodes(voters),
            ..Default::default()
        };
        partition.current_replicas(|node| node.0 != dead)
    };
    assert_eq!(current(&[1, 2, 3], 0), nodes(&[3, 1, 2]));
    assert_eq!(current(&[1, 2, 3], 3), nodes(&[4, 1, 2]));
    assert_eq!(current(&[1, 2, 3, 4], 0), nodes(&[4, 1, 2]));
}

#[test]
fn the_target_of_a_cancelled_move_keeps_its_replica_until_the_leader_reports() {
    let mut fleet = with_brokers(3);
    run(&mut fleet, &create("a", 1, 1)).unwrap();
    let group = GroupId(2);
    let partition = |fleet: &Fleet| fleet.streams.partitions.get(&group).unwrap().clone();
    let [first, target] = [(); 2].map(|()| {
        let (node, is_leaving) = (partition(&fleet).replicas[0], true);
        run(&mut fleet, &Command::BrokerLeave { node, is_leaving }).unwrap();
        node
    });
    for (absent, has_replica) in [(vec![], true), (vec![target], false)] {
        let report = Command::PartitionVoters {
            group,
            term: Term(2),
            index: Index(9),
            voters: vec![first],
            absent,
        };
        run(&mut fleet, &report).unwrap();
        assert_eq!(partition(&fleet).has_replica(target), has_replica);
    }
    assert_eq!(partition(&fleet).former, [target]);
}

#[test]
fn a_refused_command_about_topics_changes_nothing() {
    let mut fleet = with_brokers(3);
    run(&mut fleet, &create("a", 2, 3)).unwrap();
    let before = fleet.streams.clone();
    let grow = |partitions| Command::TopicGrow {
        name: "a".into(),
        partitions,
    };
    let set = |name: &str, value: &str| Command::TopicSet {
        name: "a".into(),
        settings: BTreeMap::from([(name.into(), value.into())]),
    };
    for (command, reason) in [
        (create("a", 1, 1), "already exists"),
        (create("b", 0, 1), "at least one"),
        (create("b", 9_999, 1), "together"),
        (create("a/b", 1, 1), "invalid topic name"),
        (create(OFFSETS, 1, 1), "reserved"),
        (create("b", 1, 4), "3 brokers"),
        (grow(2), "can only grow"),
        (set("cleanup.policy", "archive"), "not supported"),
        (set("retention.days", "7"), "there is no setting"),
        (
            Command::TopicRemove { name: "b".into() },
            "there is no topic",
        ),
    ] {
        let refused = run(&mut fleet, &command).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    assert_eq!(fleet.streams, before);
    run(&mut fleet, &grow(5)).unwrap();
    run(&mut fleet, &set("retention.ms", "7")).unwrap();
    assert_eq!(fleet.streams.topics.get("a").unwrap().partitions.len(), 5);
}

#[test]
fn replicas_of_a_removed_broker_move_to_others() {
    let mut fleet = with_brokers(3);
    run(&mut fleet, &create("a", 6, 3)).unwrap();
    run(&mut fleet, &create("alone", 3, 1)).unwrap();
    let remove = |node| Command::BrokerRemove { node: NodeId(node) };
    run(&mut fleet, &remove(3)).unwrap();
    let replicas = |fleet: &Fleet, topic: &str| -> Vec<Vec<NodeId>> {
        let topic = fleet.streams.topics.get(topic).unwrap();
        let partition = |group| fleet.streams.partitions.get(group).unwrap();
        let partitions = topic.partitions.iter().map(partition);
        partitions.map(|one| one.replicas.clone()).collect()
    };
    for one in replicas(&fleet, "a") {
        assert_eq!(one.len(), 2, "there is no other broker");
    }
    // The only replica may still be on the disk of its broker.
    assert!(replicas(&fleet, "alone").contains(&vec![NodeId(3)]));
    let register = Command::BrokerRegister {
        node: NodeId(4),
        address: "h4:9092".into(),
        is_full: false,
        zone: None,
    };
    run(&mut fleet, &register).unwrap();
    for one in replicas(&fleet, "a") {
        assert!(one.len() == 3 && one.contains(&NodeId(4)), "{one:?}");
    }
    let leads = replicas(&fleet, "a")
        .iter()
        .filter(|one| one[0].0 == 4)
        .count();
    assert!(
        (1..=3).contains(&leads),
        "the new broker leads {leads} of 6"
    );
    assert_eq!(fleet.streams.offsets().unwrap().1.replicas.len(), 3);

    // The old voters stay until the leader of the group has replaced them.
    let group = fleet.streams.topics.get("a").unwrap().partitions[0];
    let partition = |fleet: &Fleet| fleet.streams.partitions.get(&group).unwrap().clone();
    assert_eq!(partition(&fleet).voters, partition(&fleet).founders);
    let report = |term| Command::PartitionVoters {
        group,
        term: Term(term),
        index: Index(9),
        voters: [1, 2, 4].map(NodeId).to_vec(),
        absent: Vec::new(),
    };
    run(&mut fleet, &lead(group, 1, 7)).unwrap();
    run(&mut fleet, &report(6)).unwrap();
    assert!(
        partition(&fleet).voters.contains(&NodeId(3)),
        "an old leader"
    );
    run(&mut fleet, &report(7)).unwrap();
    assert_eq!(partition(&fleet).former, [NodeId(3)]);
    assert!(!partition(&fleet).voters.contains(&NodeId(3)));
}

fn restored(mut fleet: Fleet, time_ms: u64) -> Fleet {
    let from = crate::backup::RestoredFrom {
        cluster: base::types::ClusterId(time_ms),
        index: Index(9),
        time_ms,
        adopts_workers: false,
    };
    let at = EntryContext {
        time_ms,
        ..EntryContext::default()
    };
    fleet.restart(from, 1, (NodeId(50), None), at);
    fleet
}

#[test]
fn each_restore_continues_above_the_epochs_and_producers_before_it() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut old = with_brokers(3);
    run(&mut old, &create("a", 1, 3)).unwrap();
    run(&mut old, &lead(GroupId(2), 1, 5)).unwrap();
    let first = restored(old.clone(), NOW_MS);
    let in_order = [
        old.clone(),
        restored(old.clone(), 0), // Without a clock.
        first.clone(),
        restored(old, NOW_MS + 60_000),
        restored(first.clone(), NOW_MS + 3_600_000),
        restored(first.clone(), NOW_MS + 3_660_000),
    ];
    let numbers = in_order.map(|fleet| {
        let epoch = fleet.streams.partitions.get(&GroupId(2)).unwrap().epoch;
        (epoch, fleet.streams.counters.producers)
    });
    for pair in numbers.windows(2) {
        let is_above = pair[1].0 >= pair[0].0 + 60 && pair[1].1 >= pair[0].1 + 1_000_000;
        assert!(is_above, "{numbers:?}");
    }
    let partition = first.streams.partitions.get(&GroupId(2)).unwrap();
    assert_eq!(partition.voters, [NodeId(50)]);
    assert_eq!(first.streams.counters.epochs, partition.epoch);
}

#[test]
fn committed_offsets_get_more_replicas_when_the_cluster_grows() {
    let mut fleet = with_brokers(1);
    run(&mut fleet, &create("a", 1, 1)).unwrap();
    assert_eq!(fleet.streams.offsets().unwrap().1.replicas.len(), 1);
    for node in 2..=4 {
        let address = format!("h{node}:9092");
        let node = NodeId(node);
        let is_full = false;
        let command = Command::BrokerRegister {
            node,
            address,
            is_full,
            zone: None,
        };
        run(&mut fleet, &command).unwrap();
    }
    assert_eq!(fleet.streams.offsets().unwrap().1.replicas.len(), 3);
}
