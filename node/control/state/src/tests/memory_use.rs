//! What the outcomes of a batch keep in memory, and which reads end a batch.

use super::*;
use base::view::{Scan, View};
use std::cell::RefCell;

/// Copies each record that is read, as a store does, and remembers the copies.
struct Copies<'m>(&'m Memory, RefCell<Vec<Bytes>>);

impl Copies<'_> {
    fn copy(&self, value: &[u8]) -> Bytes {
        let copy = Bytes::copy_from_slice(value);
        let mut copies = self.1.borrow_mut();
        copies.retain(|held| !held.is_unique());
        copies.push(copy.clone());
        copy
    }

    /// Size of the copies that are still in use.
    fn held_bytes(&self) -> usize {
        let copies = self.1.borrow();
        let held = copies.iter().filter(|held| !held.is_unique());
        held.map(Bytes::len).sum()
    }
}

impl View for Copies<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.0.get(key)?.map(|value| self.copy(&value)))
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        let records = self.0.scan(start, end);
        Box::new(records.map(|record| record.map(|(key, value)| (key, self.copy(&value)))))
    }
}

const LARGE: usize = 1 << 20;

/// The keys `k` and `l` have large values, from revisions 1 and 2.
fn large_values() -> TestState {
    let mut m = TestState::new();
    for key in ["k", "l"] {
        let value = vec![b'v'; LARGE].into();
        m.op(Op::Put(Put {
            value,
            ..put(key, "")
        }));
    }
    m
}

fn apply(batch: &mut Batch<'_>, op: &Op) -> Outcome {
    let command = Command {
        op: Some(op.clone()),
        ..Command::default()
    };
    let entry = Entry {
        index: Index(batch.applied_index().0 + 1),
        term: Term(1),
        payload: command.encode_to_vec().into(),
    };
    batch.apply(&entry).unwrap()
}

fn key_at(revision: u64) -> Get {
    Get {
        key: "k".into(),
        revision,
        keys_only: true,
        ..Get::default()
    }
}

fn unmet_condition() -> Op {
    let expect = Some(Expect {
        absent: true,
        ..Expect::default()
    });
    Op::Put(Put {
        expect,
        ..put("k", "v")
    })
}

#[test]
fn an_outcome_without_values_keeps_none_in_memory() {
    let m = large_values();
    let range = |sort_by: Option<Target>| Get {
        range_end: "m".into(),
        selection: Some(Selection {
            sort_by: sort_by.map(|target| target as i32),
            ..Selection::default()
        }),
        ..key_at(0)
    };
    let gets = [
        key_at(0),
        key_at(2),
        range(None),
        range(Some(Target::Value)),
    ];
    let mut ops = Vec::from(gets.map(|get| txn(vec![TxnStep::Get(get); 8])));
    ops.push(unmet_condition());
    let held = ops.iter().map(|op| {
        let view = Copies(&m.0, RefCell::default());
        let outcome = apply(&mut Batch::new(&view).unwrap(), op);
        assert_ne!(refusal(&outcome), Some(Refusal::TooLarge));
        view.held_bytes()
    });
    assert_eq!(held.collect::<Vec<_>>(), [0; 5]);
}

#[test]
fn many_or_large_reads_end_the_batch() {
    let m = large_values();
    let missing = Get {
        key: "missing".into(),
        ..Get::default()
    };
    let by_value = Op::Txn(Txn {
        compare: vec![Compare {
            key: "k".into(),
            range_end: "m".into(),
            target: Target::Value.into(),
            relation: Relation::NotEqual.into(),
            ..Compare::default()
        }],
        ..Txn::default()
    });
    for (op, entries) in [
        (txn(vec![TxnStep::Get(missing); 1_000]), 10),
        (by_value, 32),
    ] {
        let mut batch = Batch::new(&m.0).unwrap();
        for _ in 0..entries {
            assert!(!batch.is_read_budget_used());
            assert_eq!(refusal(&apply(&mut batch, &op)), None);
        }
        assert!(batch.is_read_budget_used(), "after {entries} entries");
    }
}

#[test]
fn a_large_sweep_of_history_ends_the_batch() {
    let m = TestState::new();
    let mut batch = Batch::new(&m.0).unwrap();
    for key in 0..70 {
        let large = Op::Put(Put {
            key: format!("k{key}").into(),
            value: vec![b'v'; LARGE].into(),
            ..Put::default()
        });
        assert_eq!(refusal(&apply(&mut batch, &large)), None);
    }
    assert!(!batch.is_read_budget_used());
    let revision = batch.revision().0;
    let compact = Op::Compact(Compact { revision });
    assert_eq!(refusal(&apply(&mut batch, &compact)), None);
    assert!(batch.is_read_budget_used());
}
