//! Limits on what one entry changes and returns: the same for every command, and without losing
//! data.

use super::*;
use base::error::Refusal;

/// Writes `count` keys `k/0000000`, attached to a lease, 1,000 per entry.
fn fill(m: &mut TestState, count: usize, lease: u64) {
    fill_padded(m, count, lease, "");
}

/// So many of the longest keys can be changed by one entry.
const LONG_KEYS_MAX: usize = kv::CHANGED_KEY_BYTES_MAX / KEY_BYTES_MAX;

fn fill_long(m: &mut TestState, count: usize, lease: u64) {
    fill_padded(m, count, lease, &"x".repeat(KEY_BYTES_MAX - 9));
}

fn fill_padded(m: &mut TestState, count: usize, lease: u64, padding: &str) {
    for first in (0..count).step_by(1_000) {
        let puts = (first..count.min(first + 1_000)).map(|number| {
            TxnStep::Put(Put {
                key: format!("k/{number:07}{padding}").into(),
                value: "v".into(),
                lease,
                ..Put::default()
            })
        });
        assert_eq!(refusal(&m.op(txn(puts.collect()))), None);
    }
}

fn range(limit: u64) -> Delete {
    Delete {
        key: "k/".into(),
        range_end: "k0".into(),
        limit,
        ..Delete::default()
    }
}

fn keys(m: &TestState) -> u64 {
    meta(&m.0).unwrap().unwrap().keys
}

fn deleted(outcome: &Outcome) -> (u64, bool) {
    match &outcome.done {
        Some(Done::Delete(done)) => (done.deleted, done.more),
        other => panic!("not a delete: {other:?}"),
    }
}

#[test]
fn a_range_that_is_too_large_is_deleted_in_parts() {
    let mut m = TestState::new();
    fill_long(&mut m, LONG_KEYS_MAX + 10, 0);
    let revision = m.op(Op::SetLimits(Limits::default())).revision;
    let outcome = m.op(Op::Delete(range(0)));
    assert_eq!(refusal(&outcome), Some(Refusal::TooLarge));
    assert_eq!(outcome.revision, revision, "nothing changed");
    assert_eq!(keys(&m), LONG_KEYS_MAX as u64 + 10);
    // A higher limit is reduced to the bound.
    let outcome = m.op(Op::Delete(range(u64::MAX)));
    assert_eq!(deleted(&outcome), (LONG_KEYS_MAX as u64, true));
    assert_eq!(deleted(&m.op(Op::Delete(range(7)))), (7, true));
    assert_eq!(deleted(&m.op(Op::Delete(range(7)))), (3, false));
    assert_eq!(keys(&m), 0);
}

#[test]
fn values_returned_by_a_range_delete_are_bounded() {
    let mut m = TestState::new();
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for number in 0..6 {
        m.op(Op::Put(Put {
            key: format!("k/{number}").into(),
            value: value.clone(),
            ..Put::default()
        }));
    }
    let prev = |limit| {
        Op::Delete(Delete {
            prev: true,
            ..range(limit)
        })
    };
    assert_eq!(refusal(&m.op(prev(0))), Some(Refusal::TooLarge));
    assert_eq!(deleted(&m.op(prev(6))), (3, true));
    assert_eq!(deleted(&m.op(prev(6))), (3, false));
}

#[test]
fn a_transaction_beyond_its_limits_changes_nothing() {
    let mut m = TestState::new();
    fill_long(&mut m, LONG_KEYS_MAX, 0);
    m.op(Op::Put(put("b", "before")));
    let before = m.0.clone();
    let too_many = vec![
        TxnStep::Put(put("a", "1")),
        TxnStep::Put(put("b", "2")),
        TxnStep::Delete(range(0)),
    ];
    let outcome = m.op(txn(too_many));
    assert_eq!(refusal(&outcome), Some(Refusal::TooLarge));
    assert_eq!((m.get("a", 0), keys(&m)), (None, LONG_KEYS_MAX as u64 + 1));
    assert_eq!(m.get("b", 0).unwrap().value, "before");
    assert_eq!(m.0.len(), before.len(), "no record was added");
    // Commands after a rolled back transaction work.
    assert_eq!(deleted(&m.op(Op::Delete(range(0)))).0, LONG_KEYS_MAX as u64);
}

#[test]
fn the_reads_of_a_transaction_are_bounded() {
    let mut m = TestState::new();
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    m.op(Op::Put(Put {
        key: "a".into(),
        value,
        ..Put::default()
    }));
    let read = || {
        TxnStep::Get(Get {
            key: "a".into(),
            ..Get::default()
        })
    };
    assert_eq!(refusal(&m.op(txn(vec![read(), read()]))), None);
    let five = (0..5).map(|_| read()).collect();
    let Some(Done::Refused(refused)) = m.op(txn(five)).done else {
        panic!("five values are too large")
    };
    assert_eq!(refused.reason(), Refusal::TooLarge);
    assert!(refused.message.contains("at most 4 MiB"), "{refused:?}");
    fill(&mut m, 12_000, 0);
    let count = TxnStep::Get(Get {
        key: "k/".into(),
        range_end: "k0".into(),
        count_only: true,
        ..Get::default()
    });
    // These need only the index.
    assert_eq!(refusal(&m.op(txn(vec![count]))), None);
    assert_eq!(deleted(&m.op(Op::Delete(range(0)))), (12_000, false));
}

#[test]
fn the_reads_of_a_transaction_share_one_bound() {
    let mut m = TestState::new();
    fill_long(&mut m, 1_200, 0);
    let count = |range_end: &str| {
        TxnStep::Get(Get {
            key: "k/".into(),
            range_end: range_end.to_owned().into(),
            count_only: true,
            ..Get::default()
        })
    };
    // Other entries wait while a transaction reads, so many small reads count like one large read.
    let counts = |times| (0..times).map(|_| count("k0")).collect();
    assert_eq!(refusal(&m.op(txn(counts(3)))), None);
    let put = TxnStep::Put(put("k/0000000", "other"));
    let refused = m.op(txn([vec![put], counts(4)].concat()));
    assert_eq!(refusal(&refused), Some(Refusal::TooLarge));
    assert_eq!(m.get("k/0000000", 0), None);
    // A read that ends at its own limit is not a reason to reject the transaction.
    let page = |_| {
        TxnStep::Get(Get {
            key: "k/".into(),
            range_end: "k0".into(),
            limit: 10,
            ..Get::default()
        })
    };
    assert_eq!(refusal(&m.op(txn((0..20).map(page).collect()))), None);
}

#[test]
fn a_batch_reports_when_its_read_budget_is_used_up() {
    let mut m = TestState::new();
    fill(&mut m, 6_000, 0);
    let count = txn(vec![TxnStep::Get(Get {
        key: "k/".into(),
        range_end: "k0".into(),
        count_only: true,
        ..Get::default()
    })]);
    let command = Command {
        op: Some(count),
        ..Command::default()
    };
    let payload = Bytes::from(command.encode_to_vec());
    let mut batch = Batch::new(&m.0).unwrap();
    let next = batch.applied_index().0 + 1;
    for (index, much) in [(next, false), (next + 1, true)] {
        let entry = Entry {
            index: Index(index),
            term: Term(1),
            payload: payload.clone(),
        };
        assert_eq!(refusal(&batch.apply(&entry).unwrap()), None);
        assert_eq!(batch.is_read_budget_used(), much);
    }
}

#[test]
fn a_lease_with_very_many_keys_ends_over_several_entries() {
    for revoked in [true, false] {
        let mut m = TestState::new();
        let id = lease_of(&m.op(Op::LeaseGrant(LeaseGrant {
            ttl_ms: 1_000,
            id: 0,
        })));
        let count = LONG_KEYS_MAX + 5;
        fill_long(&mut m, count, id);
        let end = || {
            if revoked {
                Op::LeaseRevoke(LeaseRevoke { id })
            } else {
                Op::LeaseExpire(LeaseExpire {
                    leases: vec![ExpiredLease { id, renewals: 0 }],
                })
            }
        };
        m.op(end());
        assert_eq!(keys(&m), (count - LONG_KEYS_MAX) as u64);
        // The lease has ended: it cannot be renewed, and no key can be attached to it.
        let renewed = m.op(Op::LeaseKeepAlive(LeaseKeepAlive { id }));
        assert_eq!(refusal(&renewed), Some(Refusal::LeaseNotFound));
        let tied = m.op(Op::Put(Put {
            lease: id,
            ..put("new", "1")
        }));
        assert_eq!(refusal(&tied), Some(Refusal::LeaseNotFound));
        assert!(lease(&m.0, LeaseId(id)).unwrap().unwrap().ending);
        m.op(end());
        assert_eq!((keys(&m), lease(&m.0, LeaseId(id)).unwrap()), (0, None));
    }
}

#[test]
fn a_lease_waits_for_an_entry_with_room_for_all_its_keys() {
    let mut m = TestState::new();
    let mut leases = Vec::new();
    for _ in 0..3 {
        let id = lease_of(&m.op(Op::LeaseGrant(LeaseGrant {
            ttl_ms: 1_000,
            id: 0,
        })));
        leases.push(ExpiredLease { id, renewals: 0 });
    }
    fill_long(&mut m, LONG_KEYS_MAX, leases[1].id);
    m.op(Op::Put(Put {
        lease: leases[0].id,
        ..put("other", "1")
    }));
    m.op(Op::LeaseExpire(LeaseExpire {
        leases: leases.clone(),
    }));
    assert_eq!(keys(&m), LONG_KEYS_MAX as u64);
    let state = |id| lease(&m.0, LeaseId(id)).unwrap().map(|lease| lease.ending);
    let states = leases.iter().map(|lease| state(lease.id));
    assert_eq!(states.collect::<Vec<_>>(), [None, Some(true), None]);
    m.op(Op::LeaseExpire(LeaseExpire { leases }));
    assert_eq!(keys(&m), 0);
}

#[test]
fn a_session_does_not_keep_large_previous_values() {
    let mut m = TestState::new();
    let session = session_of(&m.op(Op::SessionOpen(SessionOpen {})));
    let with = |value: Vec<u8>| {
        Op::Put(Put {
            key: "a".into(),
            value: value.into(),
            prev: true,
            ..Put::default()
        })
    };
    m.in_session(session, 1, with(vec![b'x'; 100]));
    m.in_session(session, 2, with(vec![b'y'; 1 << 20]));
    let small = m.in_session(session, 2, with(Vec::new()));
    let Some(Done::Put(done)) = &small.done else {
        panic!("not a put: {small:?}")
    };
    assert!(small.replayed && !small.is_partial && done.prev.is_some());
    let first = m.in_session(session, 3, with(Vec::new()));
    assert!(!first.is_partial);
    let again = m.in_session(session, 3, with(Vec::new()));
    let Some(Done::Put(done)) = &again.done else {
        panic!("not a put: {again:?}")
    };
    assert!(again.replayed && again.is_partial);
    assert_eq!((&done.prev, done.version), (&None, 3));
}

#[test]
fn removing_compacted_history_keeps_up() {
    let mut m = TestState(founded(3, 1));
    for _ in 0..300 {
        fill(&mut m, 5, 0);
    }
    let records = m.0.len();
    // At most 128 revisions of 5 events wait for the sweep, and the last revision is kept.
    assert!(records < 1_400, "{records} records are left");
    for number in 0..40 {
        m.op(Op::LeaseGrant(LeaseGrant {
            ttl_ms: number + 1,
            id: 0,
        }));
    }
    let records = m.0.len();
    assert!(records < 1_400, "{records} records are left");
}

#[test]
fn a_repeated_compaction_removes_the_rest_of_the_history() {
    let mut m = TestState::new();
    // Too few revisions for a sweep, and too many events for one.
    for _ in 0..26 {
        fill(&mut m, 500, 0);
    }
    let records = m.0.len();
    let revision = meta(&m.0).unwrap().unwrap().revision;
    let compact = || Op::Compact(Compact { revision });
    m.op(compact());
    assert!((records - 20_480..records - 19_000).contains(&m.0.len()));
    m.run_bytes(Bytes::new());
    assert!(
        m.0.len() > records - 20_480,
        "other commands leave the rest"
    );
    m.op(compact());
    assert_eq!(m.0.len(), records - 25_000);
    let meta = meta(&m.0).unwrap().unwrap();
    assert!(meta.sweep_revision > meta.compacted);
}

/// All managers wait while an entry is applied, and apply it again after a crash.
#[test]
fn kept_values_count_in_a_transaction() {
    let mut m = TestState::new();
    let keys = ["b", "c", "d", "e", "f"];
    for key in keys {
        m.op(Op::Put(Put {
            value: vec![0; 15 << 20].into(),
            ..put(key, "")
        }));
    }
    let keep = |key: &&'static str| {
        TxnStep::Put(Put {
            keep_value: true,
            ..put(key, "")
        })
    };
    let copies = |keys: &[&'static str]| txn(keys.iter().map(keep).collect());
    assert_eq!(refusal(&m.op(copies(&keys[..1]))), None);
    assert_eq!(refusal(&m.op(copies(&keys))), Some(Refusal::TooLarge));
}

#[test]
fn a_read_ends_with_the_record_whose_key_and_value_reach_4_mib() {
    for (record_bytes, count) in [(1 << 20, 4), ((1 << 20) - 1, 5)] {
        let mut m = TestState::new();
        let value = Bytes::from(vec![7; record_bytes - 2]);
        let puts = ["k1", "k2", "k3", "k4"].map(|key| Put {
            value: value.clone(),
            ..put(key, "")
        });
        let puts = puts
            .into_iter()
            .chain([put("k5", "small"), put("k6", "small")]);
        m.op(txn(puts.map(TxnStep::Put).collect()));
        let get = Get {
            key: "k".into(),
            range_end: "l".into(),
            ..Get::default()
        };
        let (done, _, _) = read(&m.0, &get, 10).unwrap();
        assert_eq!((done.kvs.len(), done.more), (count, true));
    }
}

/// Counts the scans whose range has a key. In a store, each could pass many deleted keys there.
struct CountedScans<'m> {
    memory: &'m Memory,
    key: Bytes,
    count: std::cell::Cell<usize>,
}

impl base::view::View for CountedScans<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.memory.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> base::view::Scan<'_> {
        let passes = start <= &self.key[..] && &self.key[..] < end;
        self.count.set(self.count.get() + usize::from(passes));
        self.memory.scan(start, end)
    }
}

#[test]
fn the_ranges_of_a_transaction_pass_each_deleted_key_once() {
    let mut m = TestState::new();
    fill(&mut m, 20, 0);
    let get = |first: u64| {
        TxnStep::Get(Get {
            key: format!("k/{first:07}").into(),
            range_end: format!("l{first}").into(),
            ..Get::default()
        })
    };
    let mut steps = vec![get(10), get(15), get(0), get(25)];
    steps.extend([TxnStep::Delete(range(3)), get(1)]);
    steps.extend([TxnStep::Put(put("l", "v")), get(5)]);
    let command = Command {
        op: Some(txn(steps)),
        ..Command::default()
    };
    let view = CountedScans {
        memory: &m.0,
        key: current_key(b"k/deleted"),
        count: 0.into(),
    };
    let entry = Entry {
        index: Index(applied(&m.0).unwrap().unwrap().index + 1),
        term: Term(1),
        payload: command.encode_to_vec().into(),
    };
    let outcome = Batch::new(&view).unwrap().apply(&entry).unwrap();
    let Some(Done::Txn(done)) = outcome.done else {
        panic!("{outcome:?}");
    };
    let counts = done.results.iter().filter_map(|result| match &result.step {
        Some(Step::Get(get)) => Some(get.count),
        _ => None,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [10, 5, 20, 0, 17, 16]);
    assert_eq!(view.count.get(), 1);
}

#[test]
fn a_page_of_history_ends_after_large_values_of_other_keys() {
    let mut m = TestState::new();
    let large = |key: &'static str| {
        TxnStep::Put(Put {
            key: key.into(),
            value: vec![0; 8 << 20].into(),
            ..Put::default()
        })
    };
    let last = TxnStep::Put(put("d", "1"));
    assert_eq!(
        refusal(&m.op(txn(vec![large("b"), large("c"), last]))),
        None
    );
    m.op(Op::Put(put("a", "1")));
    let page = |from, key: &'static str| {
        let batch = history(&m.0, &HistoryQuery::new(Revision(from), key, ""), 9).unwrap();
        (batch.events.len(), batch.through.0)
    };
    assert_eq!(page(1, "a"), (0, 1));
    assert_eq!(page(2, "a"), (1, 2));
    assert_eq!(page(1, "d"), (1, 1), "a page has whole revisions");
}

#[test]
fn a_delete_reserves_memory_only_for_the_records_that_it_returns() {
    for (prev, bytes) in [(false, 0), (true, 300)] {
        let command = Command {
            op: Some(Op::Delete(Delete { prev, ..range(3) })),
            ..Command::default()
        };
        assert_eq!(command.result_bytes_max(100), bytes);
    }
}

#[test]
fn a_replaced_value_counts_towards_the_size_of_history() {
    let mut m = TestState::new();
    for expected in [0..1, 10_000..11_000, 20_000..22_000] {
        m.op(Op::Put(Put {
            value: vec![0; 10_000].into(),
            ..put("a", "")
        }));
        let bytes = meta(&m.0).unwrap().unwrap().history_bytes;
        assert!(expected.contains(&bytes), "{bytes}");
    }
}

#[test]
fn a_bundle_in_a_session_is_refused() {
    let mut m = TestState::new();
    let session = open(&mut m);
    let commands = vec![Command {
        op: Some(Op::Put(put("a", "1"))),
        ..Command::default()
    }];
    let bundle = Op::Bundle(Bundle { commands });
    let outcome = m.in_session(session, 1, bundle.clone());
    assert_eq!((refusal(&outcome), keys(&m)), (Some(Refusal::Invalid), 0));
    assert_eq!((refusal(&m.op(bundle)), keys(&m)), (None, 1));
}
