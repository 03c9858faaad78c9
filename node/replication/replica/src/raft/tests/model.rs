//! Random histories of a cluster whose members change during partitions, crashes and message loss.

use super::cluster::Cluster;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Ticks within which a leader must be elected and have committed an entry: 50 times the longest
/// election timeout.
const LEADER_TICKS: u64 = 1_500;

/// Longest installation of a snapshot: twice the longest election timeout.
const INSTALL_TICKS: u64 = 60;

/// A step of a history. Numbers select members.
#[derive(Clone, Debug)]
pub(super) enum Op {
    /// Runs for some ticks.
    Run(u64),
    /// Delivers messages for some rounds, without ticks.
    Rounds(u8),
    /// Clients write.
    Write(u8),
    /// A new member joins and becomes a voter.
    Join,
    /// A member loses its data; a new member replaces it.
    Replace(u8),
    /// Removes a voter.
    Remove(u8),
    /// Transfers leadership.
    Transfer(u8),
    /// Cuts the connections to the members of the mask, from them, or both.
    Cut(u8, bool, bool),
    /// Restores all connections.
    Heal,
    /// Turns message loss, duplication and slow syncs on or off.
    Faulty(bool),
    /// The members of the mask crash together; some of their writes that were not synced may have
    /// reached the disk.
    Crash(u8, bool),
    /// The leader crashes as soon as it has applied a membership change.
    CrashInChange,
    /// Starts all members that are down.
    Start,
    /// A member takes a snapshot.
    Snapshot(u8, u8),
}

pub(super) fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (1u64..120).prop_map(Op::Run),
        3 => (1u8..6).prop_map(Op::Rounds),
        3 => (1u8..4).prop_map(Op::Write),
        4 => Just(Op::Join),
        1 => any::<u8>().prop_map(Op::Replace),
        2 => any::<u8>().prop_map(Op::Remove),
        1 => any::<u8>().prop_map(Op::Transfer),
        3 => any::<(u8, bool, bool)>().prop_map(|(mask, to, from)| Op::Cut(mask, to, from)),
        2 => Just(Op::Heal),
        1 => any::<bool>().prop_map(Op::Faulty),
        4 => any::<(u8, bool)>().prop_map(|(mask, kept)| Op::Crash(mask, kept)),
        2 => Just(Op::CrashInChange),
        3 => Just(Op::Start),
        1 => (any::<u8>(), 0u8..4).prop_map(|(who, margin)| Op::Snapshot(who, margin)),
    ]
}

/// The member that `number` selects.
pub(super) fn choose(cluster: &Cluster, number: u8) -> u64 {
    let ids: Vec<u64> = cluster.nodes.keys().copied().collect();
    ids[usize::from(number) % ids.len()]
}

/// The members whose position is set in `mask`.
fn masked(cluster: &Cluster, mask: u8) -> BTreeSet<u64> {
    let places = cluster.nodes.keys().enumerate();
    let chosen = places.filter(|(place, _)| mask >> (place % 8) & 1 == 1);
    chosen.map(|(_, id)| *id).collect()
}

/// Whether `alive` can elect a leader: a majority of the voters after the last confirmed change,
/// and after each change that may have followed.
fn has_quorum(cluster: &Cluster, alive: &BTreeSet<u64>) -> bool {
    let mut all = std::iter::once(&cluster.confirmed).chain(&cluster.proposed);
    all.all(|voters| voters.ids.intersection(alive).count() * 2 > voters.ids.len())
}

/// Members that have their data.
pub(super) fn with_data(cluster: &Cluster) -> BTreeSet<u64> {
    let nodes = cluster.nodes.iter().filter(|(_, node)| !node.lost);
    nodes.map(|(id, _)| *id).collect()
}

pub(super) fn apply(cluster: &mut Cluster, op: &Op) {
    match *op {
        Op::Run(ticks) => cluster.run(ticks),
        Op::Rounds(count) => (0..count).for_each(|_| cluster.round()),
        Op::Write(count) => (0..count).for_each(|_| cluster.write()),
        Op::Join => {
            cluster.join(None);
        }
        Op::Replace(who) => {
            let old = choose(cluster, who);
            let mut rest = with_data(cluster);
            rest.remove(&old);
            if has_quorum(cluster, &rest) {
                cluster.crash(old, 0);
                cluster.nodes.get_mut(&old).unwrap().lost = true;
                cluster.join(Some(old));
            }
        }
        Op::Remove(who) => cluster.remove(choose(cluster, who)),
        Op::Transfer(who) => cluster.transfer(choose(cluster, who)),
        Op::Cut(mask, to, from) => {
            let side = masked(cluster, mask);
            let ids: Vec<u64> = cluster.nodes.keys().copied().collect();
            for node in &side {
                for other in ids.iter().filter(|id| !side.contains(id)) {
                    if to || !from {
                        cluster.cuts.insert((*other, *node));
                    }
                    if from {
                        cluster.cuts.insert((*node, *other));
                    }
                }
            }
        }
        Op::Heal => cluster.cuts.clear(),
        Op::Faulty(on) => cluster.is_faulty = on,
        Op::Crash(mask, kept) => {
            for id in masked(cluster, mask) {
                cluster.crash(id, if kept { 8 } else { 0 });
            }
        }
        Op::CrashInChange => crash_in_change(cluster),
        Op::Start => start(cluster, &with_data(cluster)),
        Op::Snapshot(who, margin) => cluster.snapshot(choose(cluster, who), margin.into()),
    }
}

/// Runs until the leader has applied a membership change, and crashes it; gives up after some
/// ticks.
fn crash_in_change(cluster: &mut Cluster) {
    let Some(leader) = cluster.leader() else {
        return;
    };
    let configuration = |cluster: &Cluster| {
        let core = cluster.nodes[&leader].core();
        core.map(|core| core.configuration())
    };
    let before = configuration(cluster);
    for round in 0..40 {
        if configuration(cluster) != before {
            return cluster.crash(leader, 0);
        }
        if round % 4 == 0 {
            cluster.tick();
        }
        cluster.round();
    }
}

pub(super) fn start(cluster: &mut Cluster, ids: &BTreeSet<u64>) {
    for id in ids {
        cluster.start(*id);
    }
}

/// Runs until an entry that is proposed from now on is committed.
pub(super) fn wait_for_leader(cluster: &mut Cluster) -> bool {
    let before = cluster.acknowledged.len();
    for _ in 0..LEADER_TICKS / 10 {
        cluster.write();
        cluster.run(10);
        if cluster.acknowledged.len() > before {
            return true;
        }
    }
    false
}

/// Applies `ops` and stops as many members as possible. The rest must elect a leader that has all
/// acknowledged writes.
fn check(founders: u64, seed: u64, ops: &[Op], dead: &[u8]) {
    let mut cluster = Cluster::new(founders, seed);
    cluster.install_ticks = INSTALL_TICKS;
    cluster.run(100);
    for op in ops {
        apply(&mut cluster, op);
    }
    cluster.cuts.clear();
    cluster.is_faulty = false;
    let mut alive = with_data(&cluster);
    for who in dead {
        let node = choose(&cluster, *who);
        let had = alive.remove(&node);
        if !has_quorum(&cluster, &alive) && had {
            alive.insert(node);
        }
    }
    let all = with_data(&cluster);
    for id in all.difference(&alive) {
        cluster.crash(*id, 0);
    }
    start(&mut cluster, &alive);
    let found = wait_for_leader(&mut cluster);
    assert!(
        found,
        "no leader among {alive:?}; voters {:?}, possible changes {:?}",
        cluster.confirmed, cluster.proposed
    );
    let newest = *cluster.acknowledged.last_key_value().unwrap().0;
    start(&mut cluster, &all);
    assert!(
        wait_for_leader(&mut cluster),
        "no leader after all members have started"
    );
    cluster.run(300);
    // A member that lacked one of them would have replaced it, which the cluster checks.
    for id in &cluster.confirmed.ids {
        if let Some(core) = cluster.nodes[id].core() {
            assert!(core.commit().0 >= newest, "member {id} did not catch up");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_leader_is_elected_after_random_changes_and_faults(
        founders in 1u64..5,
        seed in any::<u64>(),
        ops in proptest::collection::vec(op(), 0..40),
        dead in proptest::collection::vec(any::<u8>(), 0..6),
    ) {
        check(founders, seed, &ops, &dead);
    }
}

#[test]
fn a_deposed_leader_sends_no_appends() {
    // raft-rs had merged appends beyond the limit when the leader learned of a later term.
    let ops = [
        Op::Cut(2, false, false),
        Op::Cut(75, false, false),
        Op::Join,
        Op::Write(1),
        Op::Run(10),
        Op::CrashInChange,
    ];
    check(3, 6_576_273_220_383_861_233, &ops, &[]);
}

#[test]
fn a_leader_is_elected_after_a_join_and_a_transfer() {
    let ops = [
        Op::Crash(133, true),
        Op::Start,
        Op::Join,
        Op::Run(46),
        Op::Cut(209, true, true),
        Op::Run(10),
        Op::Join,
        Op::Start,
        Op::Run(118),
        Op::Join,
        Op::Heal,
        Op::Run(12),
        Op::Snapshot(194, 0),
        Op::Transfer(37),
        Op::Write(3),
        Op::Cut(57, false, true),
        Op::Faulty(false),
        Op::Crash(22, false),
        Op::Write(2),
        Op::Start,
        Op::Write(1),
    ];
    check(1, 3_223_076_223_840_103_048, &ops, &[139, 224, 143, 94]);
}
