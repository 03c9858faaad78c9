//! What etcd clients rely on: nested transactions, comparisons of ranges, selections, kept values
//! and leases, and lease ids that clients choose.

use super::*;

fn op(step: TxnStep) -> TxnOp {
    TxnOp { step: Some(step) }
}

fn compare(key: &'static str, range_end: &'static str, relation: Relation, number: u64) -> Compare {
    Compare {
        key: key.into(),
        range_end: range_end.into(),
        target: Target::ModRevision as i32,
        relation: relation as i32,
        number,
        value: Bytes::new(),
    }
}

fn txn_done(outcome: Outcome) -> TxnDone {
    match outcome.done {
        Some(Done::Txn(done)) => done,
        other => panic!("not a transaction: {other:?}"),
    }
}

#[test]
fn a_comparison_of_a_range_holds_for_all_its_keys() {
    let mut m = TestState::new();
    for key in ["a", "b", "c"] {
        m.op(Op::Put(put(key, "1")));
    }
    let mut holds = |range_end, relation, number| {
        let compare = vec![compare("a", range_end, relation, number)];
        let txn = Txn {
            compare,
            ..Txn::default()
        };
        txn_done(m.op(Op::Txn(txn))).succeeded
    };
    assert!(holds("c", Relation::Less, 3));
    assert!(!holds("\0", Relation::Less, 3));
    assert!(holds("\0", Relation::Greater, 0));
    // No key is in the range: as for a missing key.
    assert!(holds("a", Relation::Equal, 0) && !holds("a", Relation::Greater, 0));
}

#[test]
fn all_branches_are_chosen_before_the_first_write() {
    let mut m = TestState::new();
    let inner = Txn {
        compare: vec![compare("a", "", Relation::Equal, 0)],
        success: vec![op(TxnStep::Put(put("b", "new")))],
        failure: vec![op(TxnStep::Put(put("b", "old")))],
    };
    let outer = txn(vec![TxnStep::Put(put("a", "1")), TxnStep::Txn(inner)]);
    let done = txn_done(m.op(outer.clone()));
    assert!(matches!(&done.results[1].step, Some(Step::Txn(inner)) if inner.succeeded));
    assert_eq!(m.get("b", 0).unwrap().value, "new");
    assert_eq!(
        m.get("b", 0).unwrap().mod_revision,
        1,
        "one revision for all"
    );
    m.op(outer);
    assert_eq!(m.get("b", 0).unwrap().value, "old");
}

#[test]
fn a_key_is_written_once_by_what_is_executed() {
    let mut m = TestState::new();
    let nested = |success, failure| {
        TxnStep::Txn(Txn {
            compare: Vec::new(),
            success: vec![op(success)],
            failure: vec![op(failure)],
        })
    };
    let put_a = || TxnStep::Put(put("a", "1"));
    let other = || TxnStep::Put(put("b", "1"));
    // Only one of the branches is executed.
    assert_eq!(refusal(&m.op(txn(vec![nested(put_a(), put_a())]))), None);
    for steps in [
        vec![put_a(), nested(other(), put_a())],
        vec![nested(other(), put_a()), nested(put_a(), other())],
        vec![nested(TxnStep::Delete(delete("a")), other()), put_a()],
    ] {
        let outcome = m.op(txn(steps));
        assert_eq!(refusal(&outcome), Some(Refusal::DuplicateKey));
    }
    let mut deep = put_a();
    for _ in 0..TXN_DEPTH_MAX {
        deep = nested(deep, other());
    }
    assert_eq!(refusal(&m.op(txn(vec![deep]))), Some(Refusal::Invalid));
}

#[test]
fn a_refused_step_undoes_the_whole_transaction() {
    let mut m = TestState::new();
    m.op(Op::Put(put("a", "1")));
    let kept = Put {
        keep_value: true,
        ..put("missing", "")
    };
    let inner = Txn {
        success: vec![op(TxnStep::Put(kept))],
        ..Txn::default()
    };
    let outcome = m.op(txn(vec![TxnStep::Put(put("a", "2")), TxnStep::Txn(inner)]));
    assert_eq!(refusal(&outcome), Some(Refusal::NotFound));
    assert_eq!(
        (m.get("a", 0).unwrap().value, outcome.revision),
        ("1".into(), 1)
    );
}

#[test]
fn value_and_lease_can_be_kept() {
    let mut m = TestState::new();
    let lease = grant(&mut m);
    let leased = Put {
        lease,
        ..put("a", "1")
    };
    m.op(Op::Put(leased));
    let new_value = Put {
        keep_lease: true,
        ..put("a", "2")
    };
    m.op(Op::Put(new_value));
    let kv = m.get("a", 0).unwrap();
    assert_eq!((&kv.value[..], kv.lease), (&b"2"[..], lease));
    let no_lease = Put {
        keep_value: true,
        ..put("a", "")
    };
    m.op(Op::Put(no_lease));
    let kv = m.get("a", 0).unwrap();
    assert_eq!((&kv.value[..], kv.lease), (&b"2"[..], 0));
    assert!(lease_keys(&m.0, LeaseId(lease)).unwrap().is_empty());
}

#[test]
fn a_selection_sorts_and_filters_the_whole_range() {
    let mut m = TestState::new();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("a", "0")] {
        m.op(Op::Put(put(key, value)));
    }
    let select = |limit, keys_only, selection| {
        let get = Get {
            key: "a".into(),
            range_end: "\0".into(),
            limit,
            keys_only,
            selection: Some(selection),
            ..Get::default()
        };
        // The limit for reads without a selection does not apply.
        let done = read(&m.0, &get, 1).unwrap().0;
        let keys = done.kvs.iter().map(|kv| kv.key.clone());
        assert!(done.kvs.iter().all(|kv| kv.value.is_empty() == keys_only));
        let text = String::from_utf8(keys.collect::<Vec<_>>().concat()).unwrap();
        (text, done.more, done.count)
    };
    let all = Selection::default();
    let by = |target: Target| Selection {
        sort_by: Some(target as i32),
        ..all
    };
    assert_eq!(select(0, false, all), ("abc".to_owned(), false, 3));
    assert_eq!(select(2, false, all), ("ab".to_owned(), true, 3));
    assert_eq!(
        select(0, true, by(Target::Value)),
        ("abc".to_owned(), false, 3)
    );
    assert_eq!(
        select(1, false, by(Target::ModRevision)),
        ("b".to_owned(), true, 3)
    );
    let newest = Selection {
        is_descending: true,
        ..by(Target::ModRevision)
    };
    assert_eq!(select(0, false, newest), ("acb".to_owned(), false, 3));
    let old = Selection {
        mod_revision_max: 3,
        create_revision_min: 3,
        ..all
    };
    assert_eq!(select(0, false, old), ("c".to_owned(), false, 3));
}

#[test]
fn a_new_lease_never_replaces_another() {
    let mut m = TestState::new();
    let mut grant = |id| m.op(Op::LeaseGrant(LeaseGrant { ttl_ms: 5000, id }));
    assert_eq!(lease_of(&grant(3)), 3);
    assert_eq!(refusal(&grant(3)), Some(Refusal::Conflict));
    // The index of this entry is 3, too.
    let other = lease_of(&grant(0));
    assert!(other != 3 && other != 0);
}

#[test]
fn history_has_the_records_before_each_event() {
    let mut m = TestState::new();
    for op in [
        Op::Put(put("a", "1")),
        Op::Put(put("a", "2")),
        Op::Delete(delete("a")),
        Op::Put(put("a", "3")),
        Op::Compact(Compact { revision: 2 }),
    ] {
        m.op(op);
    }
    let query = HistoryQuery {
        with_previous: true,
        ..HistoryQuery::new(Revision(3), "a", "")
    };
    let batch = history(&m.0, &query, 9).unwrap();
    let values = batch.previous.iter();
    let values: Vec<_> = values
        .map(|kv| kv.as_ref().map(|kv| &kv.value[..]))
        .collect();
    assert_eq!(values, [Some(&b"2"[..]), None]);
}
