//! The API key of a machine ends with its membership.

use super::*;
use identity::{ApiKey, Grants};

fn create(seed: u8, user: &str, member: Option<u64>) -> Op {
    let mut rng = rt::Rngs::from_seed([seed; 32]).stream("test");
    let (user, all) = (user.parse().unwrap(), Grants::all());
    let (_, mut key) = ApiKey::create(user, all.clone(), &all, None, 0, &mut rng).unwrap();
    key.member = member.map(NodeId);
    let json = access::Command::ApiKeyCreate { key }.to_json();
    Op::Cluster(ClusterOp { json })
}

fn remove(state: &mut TestState, id: u64) {
    let last = applied(&state.0).unwrap().unwrap();
    let mut batch = Batch::new(&state.0).unwrap();
    let entry = ConfEntry {
        index: Index(last.index + 1),
        term: Term(last.term),
        conf: ConfState::default(),
        add: None,
        remove: Some(NodeId(id)),
    };
    batch.apply_conf(&entry).unwrap();
    let writes = batch.finish();
    state.0.write(&writes);
}

fn valid_users(state: &TestState) -> Vec<String> {
    let keys = crate::ClusterState::load(&state.0).unwrap().access.api_keys;
    let valid = keys.values().filter(|key| !key.is_expired_or_revoked(0));
    let mut users = Vec::from_iter(valid.map(|key| key.user.to_string()));
    users.sort();
    users
}

#[test]
fn a_member_has_one_key_until_its_removal() {
    let mut state = TestState::new();
    state.op(create(1, "ann", None));
    state.op(create(2, "n2", Some(2)));
    state.op(create(3, "n2", Some(2)));
    assert_eq!(valid_users(&state), ["ann", "n2"]);
    remove(&mut state, 2);
    let late = state.op(create(4, "n2", Some(2)));
    assert_eq!(refusal(&late), Some(Refusal::Conflict));
    assert_eq!(valid_users(&state), ["ann"]);
}

#[test]
fn the_entry_that_left_level_1_binds_its_keys() {
    let mut state = TestState::new();
    let mut batch = Batch::new(&state.0).unwrap();
    batch.meta.feature_level = 1;
    let writes = batch.finish();
    state.0.write(&writes);
    state.op(create(1, "ann", None));
    state.op(create(2, "n2", None));
    state.op(Op::RaiseLevel(RaiseLevel {
        level: 2,
        ..RaiseLevel::default()
    }));
    remove(&mut state, 2);
    assert_eq!(valid_users(&state), ["ann"]);
}

#[test]
fn a_restore_keeps_the_keys_of_its_members_or_else_all() {
    for (survivor, expected) in [(2, &["n2"][..]), (9, &["n1", "n2"])] {
        let mut state = TestState::new();
        state.op(create(1, "n1", Some(1)));
        state.op(create(2, "n2", Some(2)));
        let new = crate::Restart {
            cluster_id: base::types::ClusterId(99),
            gaps: crate::Gaps::new(|| 0),
            members: vec![some_member(survivor)],
            time_ms: 1,
            data_key: None,
            adopts_workers: false,
            recovery: None,
        };
        let restarted = crate::restart(&state.0, new).unwrap();
        state.0.write(&restarted.writes);
        assert_eq!(valid_users(&state), expected);
        remove(&mut state, restarted.members[0].id);
        assert!(valid_users(&state).is_empty());
    }
}
