//! Facts and properties of the decision (N-F23, N-S10, U-13).

use super::decision::{Contact, Member, Replicas, Situation, Step};
use base::types::NodeId;
use cluster_types::repair::{RepairChange, RepairSettings, RepairState};
use proptest::prelude::*;
use state::MemberChange;
use std::time::Duration;
use topics::Partition;

const PAUSE_MS: u64 = 60;
const CONTACTS: [Contact; 5] = [
    Contact::CaughtUp,
    Contact::Behind,
    Contact::Silent,
    Contact::Unconfirmed,
    Contact::Down,
];

/// `n1` leads. Two spares follow the voters.
fn cluster(voters: u64) -> Situation {
    let member = |id| Member {
        id: NodeId(id),
        name: format!("n{id}"),
        peer: String::new(),
        is_voter: id <= voters,
        is_joining: false,
        replaces: None,
        contact: Contact::CaughtUp,
    };
    Situation {
        state: RepairState {
            settings: Some(RepairSettings {
                down_after_ms: 10_000,
                pause_ms: PAUSE_MS,
                spares: vec![NodeId(voters + 1), NodeId(voters + 2)],
            }),
            ..RepairState::default()
        },
        members: (1..=voters + 2).map(member).collect(),
        replicas: Replicas::None,
        hold: None,
        now_ms: 0,
    }
}

impl Situation {
    fn get(&mut self, id: u64) -> &mut Member {
        self.members
            .iter_mut()
            .find(|member| member.id.0 == id)
            .unwrap()
    }

    /// Voters that have caught up, and all voters.
    fn count(&self) -> (usize, usize) {
        let voters = self.members.iter().filter(|member| member.is_voter);
        let ready = |member: &&Member| member.contact == Contact::CaughtUp;
        (voters.clone().filter(ready).count(), voters.count())
    }

    /// Carries out the next step, and describes it.
    fn advance(&mut self) -> String {
        match self.decide() {
            Step::Wait(reason) => reason.unwrap_or_default(),
            Step::Record(RepairChange::Start(repair)) => {
                let text = format!("start {} {}", repair.failed, repair.spare);
                assert_eq!(self.state.current.replace(repair), None);
                text
            }
            Step::Record(RepairChange::Complete { kept }) => {
                self.state.current.take().unwrap();
                self.state.last_ended_ms = Some(self.now_ms);
                format!(
                    "complete{}",
                    kept.map_or(String::new(), |why| format!(": {why}"))
                )
            }
            Step::Record(RepairChange::Cancel(why)) => {
                self.state.current.take().unwrap();
                format!("cancel: {why}")
            }
            Step::Change(MemberChange::Promote { id }) => {
                self.get(id.0).is_voter = true;
                format!("promote {id}")
            }
            Step::Change(MemberChange::Demote { id }) => {
                self.get(id.0).is_voter = false;
                format!("demote {id}")
            }
            Step::Change(MemberChange::Remove { id }) => {
                self.members.retain(|member| member.id != id);
                format!("remove {id}")
            }
            Step::MoveReplicas(id) => {
                self.replicas = Replicas::Moving;
                format!("move {id}")
            }
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn expect(&mut self, steps: &[&str]) {
        for step in steps {
            let found = self.advance();
            let is_expected = found.ends_with(step) && found.is_empty() == step.is_empty();
            assert!(is_expected, "`{found}` instead of `{step}`");
        }
    }
}

fn with_failed_voter() -> Situation {
    let mut cluster = cluster(3);
    cluster.get(3).contact = Contact::Down;
    cluster
}

#[test]
fn the_spare_votes_before_the_failed_voter_is_removed_and_a_pause_follows() {
    let mut cluster = with_failed_voter();
    cluster.replicas = Replicas::Assigned;
    cluster.expect(&["start 3 4", "promote 4", "demote 3", "move 3", "moving"]);
    cluster.replicas = Replicas::None;
    cluster.expect(&["remove 3", "complete", ""]);
    cluster.get(2).contact = Contact::Down;
    cluster.expect(&["has not elapsed"]);
    cluster.now_ms = PAUSE_MS;
    cluster.expect(&["start 2 5"]);
}

#[test]
fn a_voter_that_returns_is_never_removed() {
    for (done, rest) in [
        (1, &["cancel: it responds again", ""][..]),
        (2, &["demote 4", "cancel: it responds again", ""]),
        (3, &["complete: it responds again", ""]),
    ] {
        let mut cluster = with_failed_voter();
        cluster.expect(&["start 3 4", "promote 4", "demote 3"][..done]);
        cluster.get(3).contact = Contact::Behind;
        cluster.expect(rest);
    }
}

#[test]
fn a_manager_with_the_last_records_stays_a_learner() {
    let mut cluster = with_failed_voter();
    cluster.replicas = Replicas::Needed;
    cluster.expect(&["start 3 4", "promote 4", "demote 3", "lose records", ""]);
}

#[test]
fn the_silence_of_another_broker_only_delays_the_move() {
    let found = |partitions: &[&[u64]], silent, stays| {
        let partition = |voters: &&[u64]| Partition {
            voters: voters.iter().copied().map(NodeId).collect(),
            ..Partition::default()
        };
        let held: Vec<Partition> = partitions.iter().map(partition).collect();
        Replicas::of(held.iter(), NodeId(3), stays, |node| node == NodeId(silent))
    };
    // A partition that needs the manager holds back no other.
    let both: &[&[u64]] = &[&[1, 2, 3], &[3]];
    assert_eq!(found(both, 5, true), Some(Replicas::Assigned));
    assert_eq!(found(both, 5, false), Some(Replicas::Moving));
    assert_eq!(found(&both[1..], 5, false), Some(Replicas::Needed));
    let mut cluster = with_failed_voter();
    cluster.replicas = found(both, 2, true).unwrap();
    cluster.expect(&["start 3 4", "promote 4", "demote 3", "does not respond"]);
    cluster.replicas = Replicas::Assigned;
    cluster.expect(&["move 3"]);
}

#[test]
fn a_silent_successor_of_the_failed_voter_never_leaves_the_larger_quorum() {
    for (done, first, last) in [
        (0, &[][..], "start 3 4"),
        (1, &[], "promote 4"),
        (2, &["demote 4"], "promote 4"),
    ] {
        let mut cluster = with_failed_voter();
        cluster.expect(&["start 3 4", "promote 4"][..done]);
        let successor = cluster.get(5);
        (successor.is_joining, successor.replaces) = (true, Some(NodeId(3)));
        successor.contact = Contact::Silent;
        cluster.expect(first);
        cluster.expect(&["members remove 5`"]);
        assert_eq!(cluster.count(), (2, 3));
        cluster.members.pop();
        cluster.expect(&[last]);
    }
}

#[test]
fn nothing_starts_while_it_is_off_or_another_voter_is_coming() {
    let mut cluster = with_failed_voter();
    cluster.get(5).is_joining = true;
    cluster.expect(&["about to become a voter"]);
    cluster.state.settings = None;
    cluster.get(5).is_joining = false;
    cluster.expect(&[""]);
}

#[test]
fn time_in_which_another_manager_reached_a_voter_does_not_count() {
    let contact = |unreached_s, is_down| {
        let silence = super::Silence {
            length: Duration::from_secs(60),
            unreached: Duration::from_secs(unreached_s),
            probe: Some((rt::Instant::default(), is_down)),
        };
        silence.contact(&cluster(3).state)
    };
    assert_eq!(contact(9, true), Contact::Silent);
    assert_eq!(contact(10, true), Contact::Down);
    assert_eq!(contact(10, false), Contact::Unconfirmed);
}

proptest! {
    /// Contacts, holds and time change at random between the steps.
    #[test]
    fn repairs_keep_the_budget_and_end(
        voters in 3..=7u64,
        changes in prop::collection::vec((1..9usize, 0..9usize, 0..6u8, 0..30u64), 0..200),
    ) {
        let (mut cluster, wanted) = (cluster(voters), voters as usize);
        for (at, contact, hold, passed_ms) in changes {
            if let Some(member) = cluster.members.get_mut(at) {
                member.contact = CONTACTS[if contact < 5 { contact } else { contact % 2 * 4 }];
            }
            cluster.hold = (hold == 0).then_some("a restart runs");
            cluster.now_ms += passed_ms;
            let (mut before, step) = (cluster.clone(), cluster.decide());
            cluster.advance();
            let (ready, all) = cluster.count();
            prop_assert!((wanted..=wanted + 1).contains(&all));
            prop_assert!(all == wanted || cluster.state.current.is_some());
            match step {
                Step::Record(RepairChange::Start(repair)) => {
                    prop_assert!(before.hold.is_none() && !before.state.is_paused(before.now_ms));
                    prop_assert_eq!(before.get(repair.failed.0).contact, Contact::Down);
                }
                Step::Change(change) => {
                    let failed = before.state.current.as_ref().unwrap().failed;
                    let is_down = before.get(failed.0).contact == Contact::Down;
                    let is_demotion = matches!(change, MemberChange::Demote { .. });
                    let is_removal = matches!(change, MemberChange::Remove { .. });
                    prop_assert!(is_demotion || is_down && before.hold.is_none());
                    prop_assert!(is_removal || ready * 2 > all, "{change:?} stops writes");
                    prop_assert!(!is_removal || !before.get(failed.0).is_voter);
                }
                _ => {}
            }
        }
        cluster.members.iter_mut().for_each(|member| member.contact = Contact::CaughtUp);
        for _ in 0..2 {
            cluster.advance();
        }
        prop_assert_eq!((cluster.count().1, cluster.state.current), (wanted, None));
    }
}
