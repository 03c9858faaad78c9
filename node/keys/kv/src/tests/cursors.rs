//! What reads cost, and that their slices do not change their results.

use super::*;
use crate::{Cursor, RangeCursor, ReadBudget, TxnCursor};
use base::view::{Scan, View};
use std::cell::Cell;

/// Counts the records that are read: all, and those with values.
struct Counted<'m>(&'m Memory, Cell<(usize, usize)>);

impl Counted<'_> {
    fn count(&self, key: &[u8]) {
        let (all, values) = self.1.get();
        self.1.set((all + 1, values + usize::from(key[0] == 0x20)));
    }
}

impl View for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.count(key);
        self.0.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        let records = self.0.scan(start, end);
        Box::new(records.inspect(|record| self.count(&record.as_ref().unwrap().0)))
    }
}

/// Seven keys, of which `b` has the revisions 8 to 207. Then `c` is deleted.
fn state() -> TestState {
    let mut m = TestState::new();
    for (key, value) in ["g", "a", "f", "b", "e", "c", "d"]
        .into_iter()
        .zip("3 1 3 2 5 4 0".split(' '))
    {
        m.op(Op::Put(put(key, value)));
    }
    for _ in 0..200 {
        m.op(Op::Put(put("b", "9")));
    }
    m.op(Op::Delete(delete("c")));
    m
}

fn range(revision: u64, limit: u64, sort_by: Option<Target>) -> Get {
    Get {
        key: "a".into(),
        range_end: "z".into(),
        revision,
        limit,
        selection: Some(Selection {
            sort_by: sort_by.map(Into::into),
            ..Selection::default()
        }),
        ..Get::default()
    }
}

fn in_slices<C: Cursor>(m: &TestState, query: &C::Query) -> C::Done {
    let (mut cursor, ..) = C::open(&m.0, query, 1_000).unwrap();
    let slice = || ReadBudget {
        records: 1,
        bytes: 1,
    };
    (0..999)
        .find_map(|_| cursor.advance(&m.0, &mut slice()).unwrap())
        .unwrap()
}

#[test]
fn a_read_passes_no_needless_values_or_versions() {
    let m = state();
    for (get, values) in [
        (range(0, 1, None), 1),
        (range(100, 0, None), 7),
        (range(100, 2, Some(Target::CreateRevision)), 2),
        (
            Get {
                keys_only: true,
                ..range(5, 0, None)
            },
            0,
        ),
        (
            Get {
                count_only: true,
                ..range(0, 0, None)
            },
            0,
        ),
    ] {
        let view = Counted(&m.0, Cell::default());
        read(&view, &get, 1).unwrap();
        let (all, read_values) = view.1.get();
        assert!(
            all < 60 && read_values == values,
            "{all}, {read_values}: {get:?}"
        );
    }
    for revision in 8..=207 {
        let found = read(&m.0, &range(revision, 0, None), 1).unwrap().0;
        assert_eq!((found.count, found.kvs[1].mod_revision), (7, revision));
    }
}

#[test]
fn a_reader_seeks_past_a_long_history_at_once() {
    let m = state();
    for revision in 1..=207 {
        let (get, view) = (range(revision, 0, None), Counted(&m.0, Cell::default()));
        let expected = read(&view, &get, 1).unwrap().0;
        let (records_in_entry, _) = view.1.take();
        let (mut cursor, ..) = RangeCursor::open(&view, &get, 1).unwrap();
        cursor.use_counts(crate::KeyCounts::default().reader(3));
        assert_eq!(cursor.read_all(&view).unwrap(), expected);
        assert!(view.1.get().0 + 10 < records_in_entry, "at {revision}");
    }
}

#[test]
fn keys_of_one_transaction_keep_their_own_values() {
    let mut m = TestState::new();
    let keys = Vec::from_iter("a b c d e f g h i j k l m n o q p".split(' '));
    let steps = keys.iter().map(|&key| TxnOp {
        step: Some(TxnStep::Put(put(key, if key == "f" { "" } else { key }))),
    });
    m.op(Op::Txn(Txn {
        success: steps.collect(),
        ..Txn::default()
    }));
    m.op(Op::Put(put("k", "K")));
    for (revision, expected) in [(1, "abcdeghijklmnopq"), (2, "abcdeghijKlmnopq")] {
        let get = range(revision, 0, None);
        let whole = read(&m.0, &get, 1).unwrap().0;
        assert_eq!(in_slices::<RangeCursor>(&m, &get), whole);
        let values = Vec::from_iter(whole.kvs.into_iter().flat_map(|kv| kv.value));
        assert_eq!(values, expected.as_bytes());
    }
}

#[test]
fn a_limit_in_slices_gives_the_beginning_of_the_whole_answer() {
    let m = state();
    for sort_by in [None, Some(Target::Version), Some(Target::Value)] {
        for (revision, limit) in [(0, 1), (0, 3), (0, 6), (5, 2), (100, 7)] {
            let mut whole = read(&m.0, &range(revision, 0, sort_by), 1).unwrap().0;
            whole.more = whole.count > limit;
            whole.kvs.truncate(limit as usize);
            assert_eq!(
                in_slices::<RangeCursor>(&m, &range(revision, limit, sort_by)),
                whole
            );
        }
    }
}

#[test]
fn a_transaction_reads_from_a_view_what_it_would_in_an_entry() {
    let mut m = state();
    let below = |number, success, failure| Txn {
        compare: vec![Compare {
            key: "a".into(),
            range_end: "z".into(),
            relation: Relation::Less.into(),
            number,
            ..Compare::default()
        }],
        success: vec![
            TxnOp {
                step: Some(success)
            };
            2
        ],
        failure: vec![TxnOp {
            step: Some(failure),
        }],
    };
    let get = |revision| TxnStep::Get(range(revision, 3, None));
    for (outer, inner) in [(9, 9), (999, 9), (999, 999)] {
        let txn = below(outer, TxnStep::Txn(below(inner, get(0), get(3))), get(50));
        let done = in_slices::<TxnCursor>(&m, &txn);
        assert_eq!(done.succeeded, outer == 999);
        assert_eq!(Some(Done::Txn(done)), m.op(Op::Txn(txn)).done);
    }
}

/// The writes that turn one state into the other.
fn difference(before: &Memory, after: &Memory) -> base::view::Writes {
    let mut writes = base::view::Writes::default();
    for record in before.scan(&[], &[0xff]).chain(after.scan(&[], &[0xff])) {
        let key = record.unwrap().0;
        if before.get(&key) != after.get(&key) {
            writes.set(key.clone(), after.get(&key).unwrap());
        }
    }
    writes
}

#[test]
fn cached_counts_hold_in_all_views_and_at_all_revisions() {
    let (mut m, counts, mut views) = (TestState::new(), crate::KeyCounts::default(), Vec::new());
    let mut random = 1u64;
    let mut below = |end: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (random >> 33) % end
    };
    let key = |number: u64| Bytes::from(format!("k{number:02}"));
    let (mut with_cache, mut without) = (0, 0);
    for _ in 0..100 {
        let before = m.0.clone();
        for _ in 0..=below(3) {
            let key = key(below(60));
            m.op(match below(4) {
                0 => Op::Delete(Delete { key, ..delete("") }),
                _ => Op::Put(Put { key, ..put("", "") }),
            });
        }
        let latest = read(&m.0, &range(0, 1, None), 1).unwrap().1.0;
        counts.apply(&difference(&before, &m.0), latest);
        views.push((m.0.clone(), counts.reader(3), latest));
        for (view, reader, latest) in views.iter().rev().take(4) {
            let get = Get {
                key: key(below(20)),
                range_end: key(40 + below(30)),
                count_only: below(2) == 0,
                ..range(latest.saturating_sub(below(5)), 2, None)
            };
            let (mut cursor, ..) = RangeCursor::open(view, &get, 1).unwrap();
            cursor.use_counts(reader.clone());
            // Each slice reads one key, or skips.
            let mut slices = std::iter::repeat_with(|| {
                with_cache += 1;
                cursor.advance(
                    view,
                    &mut ReadBudget {
                        records: 1,
                        bytes: 1,
                    },
                )
            });
            let done = slices.find_map(Result::unwrap).unwrap();
            assert_eq!(done, read(view, &get, 1).unwrap().0, "{get:?}");
            without += done.count;
        }
    }
    assert!(with_cache < without, "{with_cache} slices, {without} keys");
}

#[test]
fn a_reader_of_a_replaced_history_leaves_no_counts() {
    let (old, mut new, counts) = (state(), TestState::new(), crate::KeyCounts::default());
    for key in ["a", "b", "bb", "d", "e"] {
        new.op(Op::Put(put(key, "")));
    }
    let count = |m: &TestState, reader| {
        let (mut cursor, ..) = RangeCursor::open(&m.0, &range(0, 1, None), 1).unwrap();
        cursor.use_counts(reader);
        cursor.read_all(&m.0).unwrap().count
    };
    counts.apply(&difference(&old.0, &old.0), 208);
    let late = counts.reader(1);
    counts.apply(&difference(&old.0, &new.0), 5);
    assert_eq!((count(&old, late), count(&new, counts.reader(1))), (6, 5));
}

#[test]
fn a_watch_of_few_keys_reads_only_its_own_events() {
    let mut m = state();
    m.op(Op::Put(put("c", "again")));
    m.op(Op::Put(put("d", "new")));
    for from in [1, 6, 7, 100] {
        let events = |view: &dyn View, key: &'static str, end: &'static str| {
            let batch = history(view, &HistoryQuery::new(Revision(from), key, end), 999).unwrap();
            assert_eq!(batch.through.0, 210);
            batch.events
        };
        for (end, last) in [("", "c"), ("e", "d")] {
            let mut expected = events(&m.0, "c", "\0");
            expected.retain(|event| event.kv.key <= last);
            let view = Counted(&m.0, Cell::default());
            assert_eq!(events(&view, "c", end), expected);
            assert_eq!(view.1.get().1, expected.len());
        }
    }
}
