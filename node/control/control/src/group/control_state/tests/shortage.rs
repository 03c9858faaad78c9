//! Reads of the store that fail for lack of file descriptors or memory.

use super::*;
use base::view::{Error, Scan};
use std::cell::Cell;

/// Fails all reads after the first ones.
struct FailingView<'s> {
    store: &'s Store,
    reads_left: Cell<usize>,
}

impl FailingView<'_> {
    fn count(&self) -> Result<(), Error> {
        let why = "too many open files".to_owned();
        let left = self.reads_left.get().checked_sub(1);
        self.reads_left.set(left.ok_or(Error::Shortage { why })?);
        Ok(())
    }
}

impl View for FailingView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.count().and_then(|()| self.store.get(key))
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        match self.count() {
            Ok(()) => self.store.scan(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }
}

#[test]
fn a_shortage_in_any_read_of_a_batch_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut machine = founded(&dir.path().join("store"));
    let cluster = machine.cluster().unwrap();
    let grant = LeaseGrant { ttl_ms: 9, id: 0 };
    let put = Put {
        key: "k".into(),
        lease: 1,
        ..Put::default()
    };
    let entries = vec![
        entry(1, Op::LeaseGrant(grant)),
        volume(2, "a"),
        entry(3, Op::Put(put)),
    ];
    let store = machine.store().unwrap();
    let before = base::view::full_hash(store).unwrap();
    for reads in 0.. {
        let reads_left = Cell::new(reads);
        let result = machine.write_batch(&FailingView { store, reads_left }, &cluster, &entries);
        let applied = machine.with_rest(result, entries.clone()).unwrap();
        if applied.shortage.is_some() {
            assert!(applied.changes.is_read_short, "the disk is not full");
            assert_eq!(applied.rest, entries);
            assert_eq!(base::view::full_hash(store).unwrap(), before);
            continue;
        }
        assert!(reads > 3 && applied.rest.is_empty());
        assert_eq!(applied.position.0, Index(3));
        assert_eq!(applied.state_hash, base::view::full_hash(store).unwrap());
        assert_eq!(applied.changes.leases[0].id, LeaseId(1));
        assert_eq!(names(&applied), Some(vec!["a"]));
        break;
    }
}
