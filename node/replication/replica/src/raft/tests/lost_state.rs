//! Random histories in which members lose their state, but not their log.

use super::cluster::Cluster;
use super::model::{Op, apply, choose, op, start, wait_for_leader, with_data};
use crate::raft::Core;
use proptest::prelude::*;
use raft::Storage as _;

#[derive(Clone, Debug)]
enum Step {
    Other(Op),
    /// A member loses its state, and requests a snapshot after some ticks.
    LoseState(u8, u32),
    /// The leader writes entries that the members of the mask do not get, and crashes.
    LeaveTail(u8, u8),
}

fn step() -> impl Strategy<Value = Step> {
    let pause = prop_oneof![Just(0), 0u32..200];
    prop_oneof![
        8 => op().prop_map(Step::Other),
        1 => (any::<u8>(), pause).prop_map(|(who, pause)| Step::LoseState(who, pause)),
        1 => (any::<u8>(), 1u8..12).prop_map(|(mask, count)| Step::LeaveTail(mask, count)),
    ]
}

fn leave_tail(cluster: &mut Cluster, mask: u8, count: u8) {
    let Some(leader) = cluster.leader() else {
        return;
    };
    apply(cluster, &Op::Cut(mask, true, true));
    apply(cluster, &Op::Write(count));
    cluster.run(2);
    cluster.crash(leader, 8);
    cluster.cuts.clear();
    cluster.run(60);
}

/// Whether a member that is up has a state, and its log reaches those of the members without one.
fn has_all_data(cluster: &Cluster) -> bool {
    let cores = || cluster.nodes.values().filter_map(|node| node.core());
    let reaches = |core: &Core, other: &Core| {
        let (index, term) = other.log().base();
        index <= core.commit() || core.log().term(index.0) == Ok(term.0)
    };
    let mut with_state = cores().filter(|core| core.has_state());
    with_state.any(|core| cores().all(|other| other.has_state() || reaches(core, other)))
}

/// The cluster checks safety in every history. Without changes of the members, a majority that has
/// all data must also elect a leader.
fn check(founders: u64, seed: u64, steps: &[Step], has_changes: bool, dead: u8) {
    let mut cluster = Cluster::new(founders, seed);
    cluster.install_ticks = 60;
    cluster.run(100);
    for step in steps {
        match *step {
            Step::Other(Op::Join | Op::Replace(_) | Op::Remove(_)) if !has_changes => {}
            Step::Other(ref op) => apply(&mut cluster, op),
            Step::LoseState(who, pause) => cluster.lose_state(choose(&cluster, who), pause),
            Step::LeaveTail(mask, count) => leave_tail(&mut cluster, mask, count),
        }
    }
    cluster.cuts.clear();
    cluster.is_faulty = false;
    let all = with_data(&cluster);
    start(&mut cluster, &all);
    for place in 0..(founders - 1) / 2 {
        let id = (u64::from(dead) + place) % founders + 1;
        cluster.crash(id, 0);
    }
    if has_changes || !has_all_data(&cluster) {
        return cluster.run(200);
    }
    assert!(wait_for_leader(&mut cluster), "no leader");
    cluster.run(400);
    let mut cores = cluster.nodes.values().filter_map(|node| node.core());
    assert!(cores.all(Core::has_state), "a member has no state");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases / 8,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_leader_is_elected_after_members_have_lost_their_state(
        founders in 2u64..6,
        seed in any::<u64>(),
        steps in proptest::collection::vec(step(), 0..40),
        has_changes in proptest::bool::weighted(0.25),
        dead in any::<u8>(),
    ) {
        check(founders, seed, &steps, has_changes, dead);
    }
}
