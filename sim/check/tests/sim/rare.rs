//! Rare situations that a sweep counts: each is reported when it occurs, and only then.

use base::types::{GroupId, Index, NodeId, Role, Term};
use rt::Event;
use sim::trace::situations::SituationTracker;

fn ids(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn change(index: u64, voters: &[u64], learners: &[u64]) -> Event {
    Event::MembershipChanged {
        group: GroupId(0),
        index: Index(index),
        voters: ids(voters),
        learners: ids(learners),
    }
}

#[test]
fn replacement_lasts_from_removal_to_promotion() {
    let mut rare = SituationTracker::default();
    rare.on_event("n1", &change(5, &[1, 2, 3], &[4]));
    assert!(!rare.voter_is_being_replaced());
    rare.on_event("n1", &change(9, &[1, 2], &[4]));
    assert!(rare.voter_is_being_replaced());
    rare.on_event("n2", &change(5, &[1, 2, 3], &[4]));
    assert!(
        rare.voter_is_being_replaced(),
        "a late follower reports an old change"
    );
    rare.on_event("n1", &change(12, &[1, 2, 4], &[]));
    assert!(!rare.voter_is_being_replaced());
}

fn leads(rare: &mut SituationTracker, name: &str) -> Option<&'static str> {
    let event = Event::RoleChanged {
        group: GroupId(0),
        role: Role::Leader,
        term: Term(3),
        leader: NodeId(1),
    };
    rare.on_event(name, &event)
}

#[test]
fn only_a_crash_of_the_leader_counts() {
    let mut rare = SituationTracker::default();
    assert_eq!(leads(&mut rare, "n1"), None);
    assert_eq!(rare.on_process_ended("n1"), None, "there is no learner");
    assert_eq!(leads(&mut rare, "n1"), None);
    rare.on_event("n1", &change(5, &[1, 2, 3], &[4]));
    assert!(rare.learner_catches_up());
    assert_eq!(rare.on_process_ended("n2"), None);
    let catching_up = rare.on_process_ended("n1");
    assert_eq!(
        catching_up,
        Some("the leader died while a learner caught up")
    );
    assert_eq!(leads(&mut rare, "n1"), None);
    rare.on_event("n1", &change(9, &[1, 2], &[4]));
    assert!(!rare.learner_catches_up());
    assert_eq!(rare.on_process_ended("n2"), None);
    assert!(
        rare.on_process_ended("n1")
            .is_some_and(|probe| Some(probe) != catching_up)
    );
}
