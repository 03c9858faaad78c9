//! When the members of a partition become quiet.

use super::*;
use crate::replica::RequestId;
use crate::replica::quiet::Quiet;
use base::types::Consistency;

impl Group<true> {
    /// A partition without work, in which the members `ids` may be quiet from now on.
    fn idle(ids: &[u64]) -> Self {
        let mut group = Self::new();
        group.pass(2);
        let now = group.now;
        for id in ids {
            group.replica(*id).quiet = Quiet::new(true, now);
        }
        group
    }

    /// Which members are quiet after `span` and one tick of the leader.
    fn quiet_after(&mut self, span: Duration) -> [bool; 3] {
        self.now = self.now.plus(span);
        self.step(1, Input::Tick);
        [1, 2, 3].map(|id| self.replica(id).is_quiet())
    }
}

#[test]
fn a_partition_becomes_quiet_two_election_timeouts_after_its_last_work() {
    let mut group = Group::idle(&[1, 2, 3]);
    let (idle, ms) = (Profile::Lan.election_max() * 2, Duration::from_millis(1));
    assert_eq!(group.quiet_after(idle - ms), [false; 3]);
    group.write(1);
    group.step(1, Input::SendCommit);
    assert_eq!(group.quiet_after(idle - ms), [false; 3]);
    assert_eq!(group.quiet_after(ms), [true; 3]);
}

#[test]
fn a_member_agrees_to_be_quiet_only_if_it_may_is_like_its_leader_and_has_no_work() {
    let agrees = |ids: &[u64], meanwhile: fn(&mut Group<true>)| {
        let mut group = Group::idle(ids);
        let mut requests = group.replica(1).core.heartbeats(b"quiet").into_iter();
        let request = requests.find(|request| request.to == 3).unwrap();
        meanwhile(&mut group);
        let now = group.now;
        let is_for_raft = group.replica(3).wakes_for(&request, now);
        assert_ne!(group.replica(3).is_quiet(), is_for_raft);
        !is_for_raft
    };
    assert!(agrees(&[3], |_| ()));
    assert!(!agrees(&[], |_| ()));
    assert!(!agrees(&[3], |group| group.write(1)));
    assert!(!agrees(&[3], |group| {
        let (request, consistency, now) = (RequestId(1), Consistency::Linearizable, group.now);
        group.replica(3).read(request, consistency, now, now);
    }));
}
