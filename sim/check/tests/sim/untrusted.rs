//! The checker of votes by members that have lost entries.

use base::types::{CONTROL_GROUP, ClusterId, Incarnation, Index, NodeId, Term};
use rt::Event;
use sim::oracle::untrusted::UntrustedVoteChecker;

/// Starts the machine `n3` as the member `id`, and lets it vote.
fn start_and_vote(checker: &mut UntrustedVoteChecker, id: u64) -> Option<String> {
    let started = Event::Started {
        id: NodeId(id),
        cluster: ClusterId(1),
        incarnation: Incarnation(1),
        applied: Index(1),
        last: Index(1),
        term: Term(2),
    };
    assert_eq!(checker.check("n3", &started), None);
    let voted = Event::Voted {
        group: CONTROL_GROUP,
        term: Term(3),
        candidate: NodeId(1),
    };
    checker.check("n3", &voted)
}

/// In `untrusted-but-votes`, seed 203002, the machine had its new id 56 ms after the halt.
#[test]
fn after_lost_entries_a_machine_may_vote_only_as_a_new_member() {
    let mut checker = UntrustedVoteChecker::default();
    assert_eq!(start_and_vote(&mut checker, 3), None);
    checker.entries_lost("n3");
    let failure = start_and_vote(&mut checker, 3).unwrap();
    assert!(failure.starts_with("untrusted_vote: node 3 "), "{failure}");
    assert_eq!(start_and_vote(&mut checker, 4), None);
}
