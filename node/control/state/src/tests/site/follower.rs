//! A third state that follows one of a pair.

use super::*;

fn pairing(cluster: u64, is_follower: bool) -> SiteChange {
    let pairing = serde_json::json!({
        "pair": 1, "name": "third", "is_primary": false, "is_follower": is_follower,
        "peer": { "name": "there", "cluster_id": ClusterId(cluster), "endpoints": [] },
        "discard": false,
    });
    SiteChange::Pair(serde_json::from_value(pairing).unwrap())
}

fn follower_of(source: &TestState) -> TestState {
    let mut follower = TestState::new();
    follower.site(pairing(8, true));
    while !follower.pull(source, 100) {}
    follower.site(SiteChange::Progress {
        synced_ms: Some(5),
        primary_revision: 0,
        lag_bytes: 0,
    });
    follower
}

#[test]
fn follower_never_takes_over_and_never_becomes_a_peer() {
    let (mut primary, mut standby) = synced_pair(None);
    let mut follower = follower_of(&standby);
    let forced = SiteChange::StartPromotion(Promotion {
        accept_loss: true,
        ..Promotion::default()
    });
    for change in [forced, SiteChange::Remove, pairing(8, false)] {
        assert_eq!(follower.try_site(change), Some(Refusal::Conflict));
    }
    assert_eq!(standby.try_site(pairing(8, true)), Some(Refusal::Conflict));
    assert_eq!(primary.try_site(pairing(9, false)), Some(Refusal::Conflict));
    let write = follower.op(Op::Put(put("a", "2")));
    assert_eq!(refusal(&write), Some(Refusal::NotPrimary));
    follower.site(pairing(9, true));
    assert_eq!(follower.get("a", 0).unwrap().value, "1");
}

fn change_at(follower: &mut TestState, time_ms: u64, change: SiteChange) -> Option<Refusal> {
    let op = Some(Op::Site(SiteCommand {
        step: Some(change.into()),
        ..SiteCommand::default()
    }));
    refusal(&follower.run(Command {
        op,
        time_ms,
        ..Command::default()
    }))
}

#[test]
fn follower_leaves_only_a_minute_after_it_has_lost_its_source() {
    let source = synced_pair(None).1;
    let progress = SiteChange::Progress {
        synced_ms: None,
        primary_revision: 0,
        lag_bytes: 0,
    };
    let contacts = [progress, SiteChange::Observe(source.site_state())];
    let mut in_first_copy = TestState::new();
    in_first_copy.site(pairing(8, true));
    let followers = [in_first_copy, follower_of(&source)];
    for (mut follower, contact) in followers.into_iter().zip(contacts) {
        assert_eq!(change_at(&mut follower, 100_000, contact), None);
        follower.site(SiteChange::Problem(Some("no response".to_owned())));
        let refusals =
            [159_999, 160_000].map(|ms| change_at(&mut follower, ms, SiteChange::Remove));
        assert_eq!(refusals, [Some(Refusal::Conflict), None]);
        assert!(!ClusterState::load(&follower.0).unwrap().is_sole_site);
    }
}

#[test]
fn only_a_follower_with_lost_changes_is_fenced() {
    let (mut primary, mut standby) = synced_pair(None);
    primary.op(Op::Put(put("lost", "1")));
    let (mut ahead, mut behind) = (follower_of(&primary), follower_of(&standby));
    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    primary.site(SiteChange::Observe(standby.site_state()));
    ahead.site(SiteChange::Observe(primary.site_state()));
    behind.site(SiteChange::Observe(standby.site_state()));
    assert_eq!(ahead.site_state().role, SiteRole::Fenced);
    assert!(ahead.get("lost", 0).is_some());
    let removed = change_at(&mut ahead, 1_000_000, SiteChange::Remove);
    assert_eq!(removed, Some(Refusal::Conflict));

    ahead.site(SiteChange::Rejoin { epoch: 1 });
    for mut follower in [ahead, behind] {
        let state = follower.site_state();
        assert_eq!((state.role, state.epoch), (SiteRole::Follower, 2));
        while !follower.pull(&standby, 100) {}
        assert_eq!(follower.all_keys().unwrap(), standby.all_keys().unwrap());
    }
}

#[test]
fn a_follower_with_a_service_that_may_be_lost_is_fenced() {
    let (primary, mut standby) = synced_pair(None);
    let mut follower = follower_of(&primary);
    let spec = service::Spec::new("late", &["true"]);
    change_at(&mut follower, 1 << 50, SiteChange::PutService(spec.into()));
    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    follower.site(SiteChange::Observe(standby.site_state()));
    assert_eq!(follower.site_state().role, SiteRole::Fenced);
}

#[test]
fn follower_that_has_missed_a_failover_does_not_call_its_copy_complete() {
    let (_, mut standby) = synced_pair(None);
    let mut follower = follower_of(&standby);
    standby.start_promotion(false);
    standby.site(SiteChange::EndPromotion { is_complete: true });
    let mut later = standby.site_state();
    later.failover.as_mut().unwrap().epoch = 3;
    follower.site(SiteChange::Observe(later));
    let site = ClusterState::load(&follower.0).unwrap().site.unwrap();
    assert_eq!((site.state.epoch, site.synced_ms), (3, None));
}
