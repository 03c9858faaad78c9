//! The leadership checker, with small clusters.

use base::types::{Index, NodeId};
use sim::oracle::leadership::{LeadershipChecker, ManagerState};
use std::time::Duration;

const BOUND: Duration = Duration::from_secs(10);

fn ids(numbers: &[u64]) -> Vec<NodeId> {
    numbers.iter().map(|number| NodeId(*number)).collect()
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Running nodes without faults that follow `leader`.
fn well(nodes: &[u64], leader: u64) -> Vec<ManagerState> {
    let seen = |id: &u64| ManagerState {
        id: NodeId(*id),
        start_count: 1,
        is_healthy: true,
        leads: *id == leader,
        leader: NodeId(leader),
    };
    nodes.iter().map(seen).collect()
}

/// Calls the checker every second from `from` to `to`; returns its first message.
fn observe_period(
    judge: &mut LeadershipChecker,
    (from, to): (u64, u64),
    seen: &[ManagerState],
) -> Option<String> {
    (from..=to).find_map(|second| judge.check(at(second), seen, |_, _| true, BOUND))
}

/// A cluster of three founders that know the configuration.
fn three() -> LeadershipChecker {
    let mut judge = LeadershipChecker::default();
    for id in ids(&[1, 2, 3]) {
        judge.configuration_applied(at(0), id, Index(0), &ids(&[1, 2, 3]));
    }
    judge
}

#[test]
fn a_majority_without_a_leader_is_reported_once_after_the_bound() {
    let mut judge = three();
    assert_eq!(
        observe_period(&mut judge, (0, 20), &well(&[1, 2, 3], 2)),
        None
    );
    // Node 2 is gone; the others still follow it.
    assert_eq!(
        observe_period(&mut judge, (21, 31), &well(&[1, 3], 2)),
        None
    );
    let violation = observe_period(&mut judge, (32, 32), &well(&[1, 3], 2)).unwrap();
    assert!(
        violation.starts_with("no_leader: nodes 1, 3 "),
        "{violation}"
    );
    assert_eq!(
        observe_period(&mut judge, (33, 60), &well(&[1, 3], 2)),
        None
    );
}

#[test]
fn minority_and_partitioned_nodes_need_no_leader() {
    let mut judge = three();
    assert_eq!(observe_period(&mut judge, (0, 60), &well(&[3], 0)), None);
    let apart = |from: NodeId, to: NodeId| (from, to) != (NodeId(1), NodeId(3));
    for second in 61..120 {
        assert_eq!(
            judge.check(at(second), &well(&[1, 3], 0), apart, BOUND),
            None
        );
    }
}

#[test]
fn restart_of_a_node_resets_the_time() {
    let mut judge = three();
    assert_eq!(observe_period(&mut judge, (0, 8), &well(&[1, 2], 0)), None);
    let mut again = well(&[1, 2], 0);
    again[1].start_count = 2;
    assert_eq!(observe_period(&mut judge, (9, 19), &again), None);
    assert!(observe_period(&mut judge, (20, 20), &again).is_some());
}

#[test]
fn configuration_without_stored_majority_needs_the_old_majority_too() {
    let grown = |knows: &[u64]| {
        let mut judge = LeadershipChecker::default();
        judge.configuration_applied(at(0), NodeId(1), Index(0), &ids(&[1]));
        for id in ids(knows) {
            judge.configuration_applied(at(1), id, Index(5), &ids(&[1, 2, 3]));
        }
        // All nodes are healthy for a while, so that what they applied is on their disks.
        assert_eq!(
            observe_period(&mut judge, (1, 5), &well(&[1, 2, 3], 1)),
            None
        );
        observe_period(&mut judge, (6, 40), &well(&[2, 3], 0))
    };
    // 2 and 3 suffice once two of the three have stored the change; before that the founder is
    // needed.
    assert!(grown(&[1, 2, 3]).is_some());
    assert_eq!(grown(&[1]), None);
}
