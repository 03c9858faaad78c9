//! Namespaces, compared with a store that is never compacted.

use super::*;
use crate::namespace::namespaces;
use proptest::prelude::*;

const SHOP: &str = "_stack/shop/etcd/";
const BLOG: &str = "_stack/blog/etcd/";
const KEYS: [&str; 5] = [
    "_stack/blog/etcd/a",
    "_stack/shop/etcd/a",
    "_stack/shop/etcd/b\0c",
    "_stack/shop/other",
    "plain",
];

fn compact(prefix: &str, revision: u64) -> Op {
    let prefix = prefix.to_owned();
    Op::CompactNamespace(CompactNamespace { prefix, revision })
}

/// The range of a prefix, or of all keys.
fn range(prefix: &str) -> (Bytes, Bytes) {
    match prefix.strip_suffix('/') {
        Some(name) => (prefix.to_owned().into(), format!("{name}0").into()),
        None => ("\0".into(), "\0".into()),
    }
}

impl TestState {
    fn keys_at(&self, prefix: &str, revision: u64) -> Result<Vec<KeyValue>, ReadError> {
        let (key, range_end) = range(prefix);
        let get = Get {
            key,
            range_end,
            revision,
            ..Get::default()
        };
        Ok(read(&self.0, &get, 100)?.0.kvs)
    }

    fn events_from(&self, prefix: &str, revision: u64) -> Result<Vec<KeyEvent>, ReadError> {
        let (key, range_end) = range(prefix);
        let mut query = HistoryQuery::new(Revision(revision), key, range_end);
        query.with_previous = true;
        Ok(history(&self.0, &query, 1_000)?.events)
    }

    fn revision(&self) -> u64 {
        founded(&self.0).unwrap().0.revision
    }
}

#[test]
fn deleting_and_compacting_frees_a_namespace_and_leaves_nothing() {
    let mut state = TestState::new();
    state.op(Op::Put(put(KEYS[0], "kept")));
    for _ in 0..3 {
        state.op(Op::Put(put(KEYS[1], "value")));
        let revision = state.op(Op::Delete(delete(KEYS[1]))).revision;
        assert!(namespaces(&state.0).unwrap()[SHOP].bytes > 0);

        state.op(compact(SHOP, revision));
        assert_eq!(namespaces(&state.0).unwrap()[SHOP].bytes, 0);
        let (start, end) = crate::keys::history_range(0, 0, u64::MAX);
        let events = base::view::View::scan(&state.0, &start, &end).count();
        assert_eq!(events, 2, "the other key, and the last deletion");
    }
}

fn any_step() -> impl Strategy<Value = (u8, usize, u64)> {
    (0..10_u8, 0..KEYS.len(), 0..4_u64)
}

proptest! {
    #[test]
    fn a_compaction_hides_only_older_revisions_of_its_own_range(
        steps in proptest::collection::vec(any_step(), 1..40),
    ) {
        let mut state = TestState::new();
        let mut complete = TestState::new();
        let mut of_store = 0;
        let mut of_shop = 0;
        let mut of_blog = 0;
        for (kind, key, age) in steps {
            let revision = state.revision().saturating_sub(age);
            let (op, compacted) = match kind {
                0..4 => (Op::Put(put(KEYS[key], "value")), None),
                4..6 => (Op::Delete(delete(KEYS[key])), None),
                6 | 7 => (compact(SHOP, revision), Some(&mut of_shop)),
                8 => (compact(BLOG, revision), Some(&mut of_blog)),
                _ => (Op::Compact(Compact { revision }), Some(&mut of_store)),
            };
            state.op(op.clone());
            match compacted {
                Some(compacted) => *compacted = revision.max(*compacted),
                None => drop(complete.op(op)),
            }
        }

        for (prefix, own) in [(SHOP, of_shop), (BLOG, of_blog), ("", of_shop.max(of_blog))] {
            for revision in 1..=state.revision() {
                let is_readable = revision >= own.max(of_store);
                let keys = complete.keys_at(prefix, revision).ok().filter(|_| is_readable);
                prop_assert_eq!(state.keys_at(prefix, revision).ok(), keys);
                let events = complete.events_from(prefix, revision).ok().filter(|_| is_readable);
                prop_assert_eq!(state.events_from(prefix, revision).ok(), events);
            }
        }
    }
}
