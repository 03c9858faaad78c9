//! Puts, deletes, transactions, leases and compaction, one property at a time.

use super::*;

#[test]
fn versions_and_revisions_count_as_in_etcd() {
    let mut m = TestState::new();
    assert_eq!(m.op(Op::Put(put("a", "1"))).revision, 1);
    assert_eq!(m.op(Op::Put(put("a", "2"))).revision, 2);
    let kv = m.get("a", 0).unwrap();
    assert_eq!((kv.version, kv.create_revision, kv.mod_revision), (2, 1, 2));
    assert_eq!(m.op(Op::Delete(delete("a"))).revision, 3);
    assert_eq!(m.op(Op::Delete(delete("a"))).revision, 3);
    assert_eq!(m.op(Op::Put(put("a", "3"))).revision, 4);
    let kv = m.get("a", 0).unwrap();
    assert_eq!((kv.version, kv.create_revision, kv.mod_revision), (1, 4, 4));
    assert_eq!(m.get("a", 2).unwrap().value, "2");
    assert_eq!(m.get("a", 3), None);
}

#[test]
fn a_failed_condition_returns_the_current_record() {
    let mut m = TestState::new();
    m.op(Op::Put(put("a", "1")));
    let expect = |absent, version, mod_revision| {
        Some(Expect {
            absent,
            version,
            mod_revision,
        })
    };
    let mut conditional = put("a", "2");
    conditional.expect = expect(true, None, None);
    let outcome = m.op(Op::Put(conditional.clone()));
    let Some(Done::Refused(refused)) = &outcome.done else {
        panic!("refused")
    };
    assert_eq!(refused.reason(), Refusal::Precondition);
    let current = refused.current.as_ref().unwrap();
    assert_eq!((current.version, &current.value[..]), (1, &b""[..]));
    conditional.expect = expect(false, Some(1), Some(1));
    assert_eq!(refusal(&m.op(Op::Put(conditional.clone()))), None);
    assert_eq!(
        refusal(&m.op(Op::Put(conditional))),
        Some(Refusal::Precondition)
    );
    assert_eq!(m.get("a", 0).unwrap().version, 2);
}

#[test]
fn a_transaction_takes_one_revision_and_sees_its_own_steps() {
    let mut m = TestState::new();
    m.op(Op::Put(put("a", "1")));
    let get = Get {
        key: "b".into(),
        ..Get::default()
    };
    let past = Get {
        key: "a".into(),
        revision: 1,
        ..Get::default()
    };
    let outcome = m.op(txn(vec![
        TxnStep::Put(put("b", "2")),
        TxnStep::Get(get),
        TxnStep::Delete(delete("a")),
        TxnStep::Get(past),
    ]));
    assert_eq!(outcome.revision, 2);
    let Some(Done::Txn(done)) = outcome.done else {
        panic!("a transaction")
    };
    let values = done.results.iter().map(|result| match &result.step {
        Some(Step::Get(done)) => done.kvs[0].value.clone(),
        _ => Bytes::new(),
    });
    let values: Vec<_> = values.collect();
    assert_eq!(values, ["", "2", "", "1"]);
    let batch = history(&m.0, &HistoryQuery::new(Revision(2), "a", "z"), 9).unwrap();
    assert_eq!(batch.events.len(), 2);
    assert!(batch.events.iter().all(|event| event.kv.mod_revision == 2));
}

#[test]
fn an_unknown_lease_is_rejected_before_anything_is_written() {
    let mut m = TestState::new();
    let leased = Put {
        lease: 77,
        ..put("b", "2")
    };
    let outcome = m.op(txn(vec![TxnStep::Put(put("a", "1")), TxnStep::Put(leased)]));
    assert_eq!(refusal(&outcome), Some(Refusal::LeaseNotFound));
    assert_eq!((m.get("a", 0), outcome.revision), (None, 0));
}

#[test]
fn a_lease_ends_with_its_keys_at_one_revision() {
    let mut m = TestState::new();
    let (first, second) = (grant(&mut m), grant(&mut m));
    for key in ["b", "a", "c"] {
        m.op(Op::Put(Put {
            lease: first,
            ..put(key, "x")
        }));
    }
    // A key that moved to another lease outlives the first.
    m.op(Op::Put(Put {
        lease: second,
        ..put("c", "y")
    }));
    assert_eq!(lease_keys(&m.0, LeaseId(first)).unwrap(), ["a", "b"]);
    let outcome = m.op(Op::LeaseRevoke(LeaseRevoke { id: first }));
    assert_eq!(outcome.revision, 5);
    let batch = history(&m.0, &HistoryQuery::new(Revision(5), "a", "z"), 9).unwrap();
    let keys: Vec<_> = batch
        .events
        .iter()
        .map(|event| event.kv.key.clone())
        .collect();
    assert_eq!(keys, ["a", "b"]);
    assert!(m.get("c", 0).is_some());
    let again = m.op(Op::LeaseRevoke(LeaseRevoke { id: first }));
    assert_eq!(refusal(&again), Some(Refusal::LeaseNotFound));
    assert_eq!(leases(&m.0).unwrap().len(), 1);
}

#[test]
fn a_late_expiry_does_not_end_a_new_lease_with_the_same_id() {
    let (mut m, id) = (TestState::new(), 77);
    m.op(Op::LeaseGrant(LeaseGrant { ttl_ms: 5000, id }));
    let renewals = lease(&m.0, LeaseId(id)).unwrap().unwrap().renewals;
    m.op(Op::LeaseRevoke(LeaseRevoke { id }));
    m.op(Op::LeaseGrant(LeaseGrant { ttl_ms: 5000, id }));
    let leases = vec![ExpiredLease { id, renewals }];
    m.op(Op::LeaseExpire(LeaseExpire { leases }));
    assert!(lease(&m.0, LeaseId(id)).unwrap().is_some());
}

#[test]
fn a_renewal_cancels_a_pending_expiry() {
    let mut m = TestState::new();
    let id = grant(&mut m);
    m.op(Op::Put(Put {
        lease: id,
        ..put("a", "x")
    }));
    let expire = |renewals| {
        Op::LeaseExpire(LeaseExpire {
            leases: vec![ExpiredLease { id, renewals }],
        })
    };
    m.op(Op::LeaseKeepAlive(LeaseKeepAlive { id }));
    m.op(expire(0));
    assert!(m.get("a", 0).is_some());
    assert_eq!(lease(&m.0, LeaseId(id)).unwrap().unwrap().renewals, 1);
    m.op(expire(1));
    assert!(m.get("a", 0).is_none());
    assert_eq!(lease(&m.0, LeaseId(id)).unwrap(), None);
}

#[test]
fn compaction_removes_history_except_what_later_reads_need() {
    let mut m = TestState::new();
    for value in ["1", "2", "3", "4"] {
        m.op(Op::Put(put("a", value)));
    }
    m.op(Op::Put(put("b", "x")));
    m.op(Op::Delete(delete("b")));
    let compact = |revision| Op::Compact(Compact { revision });
    assert_eq!(refusal(&m.op(compact(99))), Some(Refusal::FutureRevision));
    let size = m.0.len();
    m.op(compact(3));
    assert_eq!(m.0.len(), size - 4, "revisions 1 and 2 of `a` are gone");
    assert_eq!(refusal(&m.op(compact(3))), Some(Refusal::Compacted));
    assert_eq!(m.get("a", 3).unwrap().value, "3");
    let get = Get {
        key: "a".into(),
        revision: 2,
        ..Get::default()
    };
    let compacted = ReadError::Compacted {
        wanted: Revision(2),
        compacted: Revision(3),
    };
    assert_eq!(read(&m.0, &get, 1), Err(compacted));
    let watch = |from| history(&m.0, &HistoryQuery::new(Revision(from), "a", ""), 9);
    assert!(matches!(watch(2), Err(ReadError::Compacted { .. })));
    assert_eq!(watch(3).unwrap().events[0].kv.value, "3");
}

#[test]
fn a_watch_from_a_future_revision_returns_nothing_yet() {
    let mut m = TestState::new();
    m.op(Op::Put(put("a", "1")));
    let batch = history(&m.0, &HistoryQuery::new(Revision(9), "a", ""), 9).unwrap();
    assert_eq!((batch.events.len(), batch.through), (0, Revision(8)));
}

#[test]
fn a_range_read_respects_its_limit() {
    let mut m = TestState::new();
    for key in ["a", "b", "c"] {
        m.op(Op::Put(put(key, "v")));
    }
    let mut get = Get {
        key: "a".into(),
        range_end: Bytes::from_static(&[0]),
        limit: 2,
        keys_only: true,
        ..Get::default()
    };
    let (done, _, _) = read(&m.0, &get, 10).unwrap();
    assert_eq!((done.kvs.len(), done.more, done.count), (2, true, 3));
    assert!(done.kvs.iter().all(|kv| kv.value.is_empty()));
    get.count_only = true;
    let (done, _, _) = read(&m.0, &get, 10).unwrap();
    assert_eq!((done.kvs.len(), done.more, done.count), (0, false, 3));
}
