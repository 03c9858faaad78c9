//! Tests of brokers, topics and partitions.

use crate::{Command, OFFSETS, Streams};
use base::records::{CommandResult, EntryContext};
use base::types::{GroupId, Index, NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};

fn run(streams: &mut Streams, command: &Command) -> Result<CommandResult, String> {
    let at = EntryContext {
        index: streams.counters.groups + 1,
        ..EntryContext::default()
    };
    streams
        .apply(command, at)
        .map_err(|refused| refused.message)
}

fn with_brokers(count: u64) -> Streams {
    let mut streams = Streams::default();
    for node in 1..=count {
        let command = Command::BrokerRegister {
            node: NodeId(node),
            address: format!("h{node}:9092"),
            is_full: false,
            zone: None,
        };
        run(&mut streams, &command).unwrap();
    }
    streams
}

fn create(name: &str, partitions: u32, replicas: u32) -> Command {
    Command::TopicCreate {
        name: name.to_owned(),
        partitions,
        replicas,
        settings: BTreeMap::new(),
        offline: Default::default(),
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
fn the_number_of_replicas_changes_with_the_last_partition() {
    let mut streams = with_brokers(4);
    run(&mut streams, &create("a", 2, 1)).unwrap();
    let assign = |streams: &mut Streams, assignments: &[_]| {
        let (name, assignments) = ("a".to_owned(), assignments.to_vec());
        run(streams, &Command::TopicAssign { name, assignments })?;
        Ok::<_, String>(streams.topic("a").unwrap().replicas)
    };
    let plan = |count| streams.plan_replicas("a", count, |_| true);
    assert!(plan(0).is_err() && plan(5).is_err());
    let [one, two, three] = [1, 2, 3].map(|count| plan(count).unwrap());
    assert_eq!(assign(&mut streams, &three[..1]), Ok(1));
    assert_eq!(assign(&mut streams, &three), Ok(3));
    assert!(
        assign(&mut streams, &two)
            .unwrap_err()
            .contains("still moving")
    );
    assert_eq!(assign(&mut streams, &one), Ok(1), "a move can be undone");
    assert_eq!(
        streams.partitions.get(&one[0].0).unwrap().cancelled.len(),
        2
    );
    for nodes in [vec![], vec![NodeId(9)], vec![NodeId(1); 2]] {
        assert!(
            assign(&mut streams, &[(one[0].0, nodes)])
                .unwrap_err()
                .contains("broker")
        );
    }
}

#[test]
fn a_partition_that_shrinks_to_a_removed_broker_stays_on_a_voter() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 1, 3)).unwrap();
    let (group, node) = (streams.topic("a").unwrap().partitions[0], NodeId(1));
    let (name, assignments) = ("a".to_owned(), vec![(group, vec![node])]);
    run(&mut streams, &Command::TopicAssign { name, assignments }).unwrap();
    run(&mut streams, &Command::BrokerRemove { node }).unwrap();
    let replicas = &streams.partitions.get(&group).unwrap().replicas;
    assert!(matches!(replicas[..], [NodeId(2 | 3)]), "{replicas:?}");
}

#[test]
fn a_name_is_free_when_no_majority_of_an_old_partition_is_left() {
    let mut streams = with_brokers(3);
    let mut create_and_remove = |name: &str, replicas| {
        run(&mut streams, &create(name, 1, replicas)).unwrap();
        let groups = streams.topics.get(name).unwrap().partitions.clone();
        let leader = streams.partitions.get(&groups[0]).unwrap().replicas[0];
        run(
            &mut streams,
            &Command::TopicRemove {
                name: name.into(),
                id: None,
            },
        )
        .unwrap();
        (groups, leader)
    };
    let ((three, _), (_, only)) = (create_and_remove("a", 3), create_and_remove("b", 1));
    run(&mut streams, &confirm(2, &three)).unwrap();
    let refused = run(&mut streams, &create("a", 1, 3)).unwrap_err();
    assert!(refused.contains("records for it: 1, 3."), "{refused}");
    run(&mut streams, &confirm(3, &three)).unwrap();
    run(&mut streams, &create("a", 1, 3)).unwrap();
    assert!(run(&mut streams, &create("b", 1, 1)).is_err());
    run(&mut streams, &Command::BrokerRemove { node: only }).unwrap();
    let refused = run(&mut streams, &create("b", 1, 1)).unwrap_err();
    assert!(refused.contains("until its lease expires"), "{refused}");
    run(&mut streams, &Command::BrokerForget { node: only }).unwrap();
    run(&mut streams, &create("b", 1, 1)).unwrap();
    let mut brokers = streams.brokers.values();
    assert!(brokers.all(|broker| broker.removing.is_empty()));
}

#[test]
fn brokers_that_were_removed_before_their_topic_hold_its_name() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 1, 3)).unwrap();
    let groups = streams.topic("a").unwrap().partitions.clone();
    for node in [1, 2].map(NodeId) {
        run(&mut streams, &Command::BrokerRemove { node }).unwrap();
    }
    let name = "a".to_owned();
    run(&mut streams, &Command::TopicRemove { name, id: None }).unwrap();
    run(&mut streams, &confirm(3, &groups)).unwrap();
    assert!(run(&mut streams, &create("a", 1, 1)).is_err());
    for node in [1, 2].map(NodeId) {
        run(&mut streams, &Command::BrokerForget { node }).unwrap();
    }
    run(&mut streams, &create("a", 1, 1)).unwrap();
}

#[test]
fn replicas_and_leaders_are_spread() {
    let mut streams = with_brokers(5);
    run(&mut streams, &create("a", 14, 3)).unwrap();
    let partitions = &streams.partitions;
    assert_eq!(partitions.len(), 15, "one is for offsets");
    for node in (1..=5).map(NodeId) {
        let has = |partition: &&crate::Partition| partition.replicas.contains(&node);
        assert_eq!(partitions.values().filter(has).count(), 9);
        let leads = partitions
            .values()
            .filter(|partition| partition.replicas[0] == node);
        assert!((2..=4).contains(&leads.count()), "{partitions:?}");
    }
    for partition in partitions.values() {
        assert_eq!(partition.replicas.iter().collect::<BTreeSet<_>>().len(), 3);
    }
    assert!(run(&mut streams, &create("b", 1, 6)).is_err());
}

#[test]
fn leader_epochs_never_go_back_for_a_name() {
    let mut streams = with_brokers(1);
    run(&mut streams, &create("a", 2, 1)).unwrap();
    let groups = streams.topics.get("a").unwrap().partitions.clone();
    let epoch = |streams: &Streams, group| streams.partitions.get(&group).unwrap().epoch;
    for (term, expected) in [(2, 1), (2, 1), (5, 2), (3, 2), (6, 3)] {
        run(&mut streams, &lead(groups[0], 1, term)).unwrap();
        assert_eq!(epoch(&streams, groups[0]), expected);
    }
    let remove = Command::TopicRemove {
        name: "a".into(),
        id: None,
    };
    run(&mut streams, &remove).unwrap();
    assert_eq!(streams.partitions.len(), 1);
    run(&mut streams, &confirm(1, &groups)).unwrap();
    run(&mut streams, &create("a", 1, 1)).unwrap();
    let again = streams.topics.get("a").unwrap().partitions[0];
    assert!(again > groups[1], "an id is used once");
    run(&mut streams, &lead(again, 1, 2)).unwrap();
    assert_eq!(epoch(&streams, again), 4);
    // Only replicas lead.
    run(&mut streams, &lead(again, 7, 9)).unwrap();
    assert_eq!(epoch(&streams, again), 4);
}

#[test]
fn a_partition_is_full_if_only_a_minority_has_space() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 1, 3)).unwrap();
    for node in 1..=2 {
        let partition = streams.partitions.get(&GroupId(2)).unwrap();
        assert!(!streams.is_full(partition));
        let command = Command::BrokerRegister {
            node: NodeId(node),
            address: format!("h{node}:9092"),
            is_full: true,
            zone: None,
        };
        run(&mut streams, &command).unwrap();
    }
    let partition = streams.partitions.get(&GroupId(2)).unwrap();
    assert!(streams.is_full(partition));
}

#[test]
fn only_the_leader_says_which_replicas_are_behind() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 1, 3)).unwrap();
    run(&mut streams, &lead(GroupId(2), 1, 5)).unwrap();
    for (node, behind, expected) in [
        (1, vec![NodeId(3)], vec![NodeId(3)]),
        (2, vec![], vec![NodeId(3)]),
        (1, vec![], vec![]),
    ] {
        let command = Command::PartitionsBehind {
            node: NodeId(node),
            partitions: vec![(GroupId(2), behind)],
        };
        run(&mut streams, &command).unwrap();
        let partition = streams.partitions.get(&GroupId(2)).unwrap();
        assert_eq!(partition.behind, expected);
    }
}

#[test]
fn a_leaving_broker_loses_its_partitions_and_gets_no_new_ones() {
    let mut streams = with_brokers(4);
    run(&mut streams, &create("a", 8, 3)).unwrap();
    let leave = Command::BrokerLeave {
        node: NodeId(2),
        is_leaving: true,
    };
    run(&mut streams, &leave).unwrap();
    run(&mut streams, &create("b", 8, 3)).unwrap();
    for partition in streams.partitions.values() {
        assert!(!partition.replicas.contains(&NodeId(2)), "{partition:?}");
        assert_eq!(partition.replicas.len(), 3, "{partition:?}");
    }
}

#[test]
fn the_source_of_a_move_counts_as_a_replica_until_its_target_votes() {
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let current = |voters: &[u64], dead: u64| {
        let partition = crate::Partition {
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
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 1, 1)).unwrap();
    let group = GroupId(2);
    let partition = |streams: &Streams| streams.partitions.get(&group).unwrap().clone();
    let [first, target] = [(); 2].map(|()| {
        let (node, is_leaving) = (partition(&streams).replicas[0], true);
        run(&mut streams, &Command::BrokerLeave { node, is_leaving }).unwrap();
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
        run(&mut streams, &report).unwrap();
        assert_eq!(partition(&streams).has_replica(target), has_replica);
    }
    assert_eq!(partition(&streams).former, [target]);
}

#[test]
fn a_refused_command_about_topics_changes_nothing() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 2, 3)).unwrap();
    let before = streams.clone();
    let grow = |partitions| Command::TopicGrow {
        name: "a".into(),
        partitions,
        offline: Default::default(),
    };
    let set = |name: &str, value: &str| Command::TopicSet {
        before: None,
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
        (grow(2), "can only increase"),
        (set("cleanup.policy", "archive"), "is invalid"),
        (set("retention.days", "7"), "there is no setting"),
        (
            Command::TopicRemove {
                name: "b".into(),
                id: None,
            },
            "there is no topic",
        ),
    ] {
        let refused = run(&mut streams, &command).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    assert_eq!(streams, before);
    run(&mut streams, &grow(5)).unwrap();
    run(&mut streams, &set("retention.ms", "7")).unwrap();
    assert_eq!(streams.topics.get("a").unwrap().partitions.len(), 5);
}

#[test]
fn replicas_of_a_removed_broker_move_to_others() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 6, 3)).unwrap();
    run(&mut streams, &create("alone", 3, 1)).unwrap();
    let remove = |node| Command::BrokerRemove { node: NodeId(node) };
    run(&mut streams, &remove(3)).unwrap();
    let replicas = |streams: &Streams, topic: &str| -> Vec<Vec<NodeId>> {
        let topic = streams.topics.get(topic).unwrap();
        let partition = |group| streams.partitions.get(group).unwrap();
        let partitions = topic.partitions.iter().map(partition);
        partitions
            .map(|partition| partition.replicas.clone())
            .collect()
    };
    for nodes in replicas(&streams, "a") {
        assert_eq!(nodes.len(), 2, "there is no other broker");
    }
    // The only replica may still be on the disk of its broker.
    assert!(replicas(&streams, "alone").contains(&vec![NodeId(3)]));
    let register = Command::BrokerRegister {
        node: NodeId(4),
        address: "h4:9092".into(),
        is_full: false,
        zone: None,
    };
    run(&mut streams, &register).unwrap();
    for nodes in replicas(&streams, "a") {
        assert!(nodes.len() == 3 && nodes.contains(&NodeId(4)), "{nodes:?}");
    }
    let leads = replicas(&streams, "a")
        .iter()
        .filter(|nodes| nodes[0].0 == 4)
        .count();
    assert!(
        (1..=3).contains(&leads),
        "the new broker leads {leads} of 6"
    );
    assert_eq!(streams.offsets().unwrap().1.replicas.len(), 3);

    // The old voters stay until the leader of the group has replaced them.
    let group = streams.topics.get("a").unwrap().partitions[0];
    let partition = |streams: &Streams| streams.partitions.get(&group).unwrap().clone();
    assert_eq!(partition(&streams).voters, partition(&streams).founders);
    let report = |term| Command::PartitionVoters {
        group,
        term: Term(term),
        index: Index(9),
        voters: [1, 2, 4].map(NodeId).to_vec(),
        absent: Vec::new(),
    };
    run(&mut streams, &lead(group, 1, 7)).unwrap();
    run(&mut streams, &report(6)).unwrap();
    assert!(
        partition(&streams).voters.contains(&NodeId(3)),
        "an old leader"
    );
    run(&mut streams, &report(7)).unwrap();
    assert_eq!(partition(&streams).former, [NodeId(3)]);
    assert!(!partition(&streams).voters.contains(&NodeId(3)));
}

fn restored(mut streams: Streams, restores: usize, time_ms: u64) -> Streams {
    let at = EntryContext {
        time_ms,
        ..EntryContext::default()
    };
    streams.restart(NodeId(50), restores, false, at);
    streams
}

#[test]
fn each_restore_continues_above_the_epochs_and_producers_before_it() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut old = with_brokers(3);
    run(&mut old, &create("a", 1, 3)).unwrap();
    run(&mut old, &lead(GroupId(2), 1, 5)).unwrap();
    let first = restored(old.clone(), 0, NOW_MS);
    let in_order = [
        old.clone(),
        restored(old.clone(), 0, 0), // Without a clock.
        first.clone(),
        restored(old, 0, NOW_MS + 60_000),
        restored(first.clone(), 1, NOW_MS + 3_600_000),
        restored(first.clone(), 1, NOW_MS + 3_660_000),
    ];
    let numbers = in_order.map(|streams| {
        let epoch = streams.partitions.get(&GroupId(2)).unwrap().epoch;
        (epoch, streams.counters.producers)
    });
    for pair in numbers.windows(2) {
        let is_above = pair[1].0 >= pair[0].0 + 60 && pair[1].1 >= pair[0].1 + 1_000_000;
        assert!(is_above, "{numbers:?}");
    }
    let partition = first.partitions.get(&GroupId(2)).unwrap();
    assert_eq!(partition.voters, [NodeId(50)]);
    assert_eq!(first.counters.epochs, partition.epoch);
}

#[test]
fn committed_offsets_get_more_replicas_when_the_cluster_grows() {
    let mut streams = with_brokers(1);
    run(&mut streams, &create("a", 1, 1)).unwrap();
    assert_eq!(streams.offsets().unwrap().1.replicas.len(), 1);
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
        run(&mut streams, &command).unwrap();
    }
    assert_eq!(streams.offsets().unwrap().1.replicas.len(), 3);
}

#[test]
fn a_rebuild_waits_for_fencing_and_discards_the_copies_of_unfinished_moves() {
    let streams = &mut with_brokers(5);
    run(streams, &create("a", 1, 3)).unwrap();
    let group = streams.topic("a").unwrap().partitions[0];
    let partition = |streams: &Streams| streams.partitions.get(&group).unwrap().clone();
    let report = |term, index, voters: &[NodeId]| Command::PartitionVoters {
        group,
        term: Term(term),
        index: Index(index),
        voters: voters.to_vec(),
        absent: Vec::new(),
    };
    let voters = partition(streams).voters;
    run(streams, &lead(group, voters[1].0, 2)).unwrap();
    run(streams, &report(2, 900, &voters)).unwrap();
    let rebuild = Command::TopicRebuild { name: "a".into() };
    for &node in &voters[1..] {
        assert!(run(streams, &rebuild).unwrap_err().contains("no partition"));
        run(streams, &Command::BrokerRemove { node }).unwrap();
    }
    for &node in &voters[1..] {
        assert!(run(streams, &rebuild).unwrap_err().contains("not fenced"));
        run(streams, &Command::BrokerForget { node }).unwrap();
    }
    run(streams, &rebuild).unwrap();
    let (node, mut targets) = (voters[0], partition(streams).replicas);
    targets.retain(|target| *target != node);
    assert_eq!(targets.len(), 2);
    run(streams, &Command::PartitionRebuildStart { group, node }).unwrap();
    for node in targets {
        assert!(partition(streams).awaits_deletion(node));
        let groups = vec![(group, Index(0))];
        run(streams, &Command::ReplicasDeleted { node, groups }).unwrap();
    }
    run(streams, &report(2, 901, &voters[1..2])).unwrap();
    assert_eq!(partition(streams).replicas, [node]);
    run(streams, &report(5, 20, &[node])).unwrap();
    let rebuilt = partition(streams);
    assert_eq!((rebuilt.rebuild, rebuilt.replicas.len()), (None, 3));
}

fn report_voters(group: GroupId, voters: &[NodeId]) -> Command {
    Command::PartitionVoters {
        group,
        term: Term(1),
        index: Index(1),
        voters: voters.to_vec(),
        absent: Vec::new(),
    }
}

#[test]
fn a_partition_that_lost_its_quorum_while_it_shrank_can_be_rebuilt() {
    let mut streams = with_brokers(3);
    run(&mut streams, &create("a", 1, 3)).unwrap();
    let group = streams.topic("a").unwrap().partitions[0];
    let partition = streams.partitions.get(&group).unwrap().clone();
    let pair = [1, 2].map(NodeId);
    assert!(!streams.has_unreported_loss(&partition, &pair));
    run(&mut streams, &Command::BrokerRemove { node: NodeId(2) }).unwrap();
    assert!(!streams.has_unreported_loss(&partition, &[1, 3].map(NodeId)));
    assert!(streams.has_unreported_loss(&partition, &pair));
    assert!(streams.rebuildable("a").is_empty());
    run(&mut streams, &report_voters(group, &pair)).unwrap();
    assert_eq!(streams.rebuildable("a"), [group]);
}

#[test]
fn all_brokers_can_be_replaced_in_either_order() {
    for joins_first in [false, true] {
        let mut streams = with_brokers(3);
        run(&mut streams, &create("a", 4, 3)).unwrap();
        for old in 1..=3 {
            let mut commands = [
                Command::BrokerRemove { node: NodeId(old) },
                Command::BrokerRegister {
                    node: NodeId(old + 3),
                    address: format!("h{old}:9092"),
                    is_full: false,
                    zone: None,
                },
            ];
            commands.rotate_left(usize::from(joins_first));
            for command in &commands {
                run(&mut streams, command).unwrap();
                let partitions = streams.partitions.clone();
                for (group, partition) in partitions.iter() {
                    run(&mut streams, &report_voters(*group, &partition.replicas)).unwrap();
                }
                assert!(streams.default_topic_replicas(streams.brokers.len()) >= 2);
            }
            for partition in streams.partitions.values() {
                let voters = BTreeSet::from_iter(partition.voters.iter().map(|node| node.0));
                assert_eq!(voters, BTreeSet::from([old + 1, old + 2, old + 3]));
            }
        }
    }
    assert_eq!(with_brokers(2).default_topic_replicas(1), 1);
}
