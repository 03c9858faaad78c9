//! A limit at which the oldest holders are evicted.
//!
//! It is for what a good client holds only briefly, such as a call without a key. If the newest
//! were refused instead, one slow client could lock out all others.

use base::sync::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio_util::sync::CancellationToken;

#[derive(Clone)]
pub struct Pool(Arc<Mutex<Holders>>);

struct Holders {
    size_max: usize,
    /// Sum of the sizes in `by_age`.
    size: usize,
    /// The size of each share, and what tells its holder to end.
    by_age: BTreeMap<u64, (usize, CancellationToken)>,
    next_id: u64,
}

/// Counts in its pool until it is dropped or evicted.
pub struct Share {
    pool: Pool,
    id: u64,
}

impl Pool {
    pub fn new(size_max: usize) -> Self {
        Pool(Arc::new(Mutex::new(Holders {
            size_max,
            size: 0,
            by_age: BTreeMap::new(),
            next_id: 0,
        })))
    }

    /// Takes a share, and evicts older ones until it fits or is the only one. The holder must
    /// release what it holds when `evicted` is cancelled.
    pub fn take(&self, size: usize, evicted: &CancellationToken) -> Share {
        let mut holders = lock(&self.0);
        while holders.size + size > holders.size_max && holders.evict_oldest() {}
        let id = holders.next_id;
        holders.next_id += 1;
        holders.size += size;
        holders.by_age.insert(id, (size, evicted.clone()));
        let pool = self.clone();
        Share { pool, id }
    }
}

impl Holders {
    /// False if there is none.
    fn evict_oldest(&mut self) -> bool {
        let Some((_, (size, evicted))) = self.by_age.pop_first() else {
            return false;
        };
        self.size -= size;
        evicted.cancel();
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut holders = lock(&self.pool.0);
        if let Some((size, _)) = holders.by_age.remove(&self.id) {
            holders.size -= size;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_as_many_holders_are_evicted_as_necessary() {
        let pool = Pool::new(10);
        let tokens = [(); 4].map(|()| CancellationToken::new());
        let evicted = || tokens.each_ref().map(CancellationToken::is_cancelled);
        let first = pool.take(4, &tokens[0]);
        drop(pool.take(6, &tokens[1]));
        let _third = pool.take(6, &tokens[2]);
        assert_eq!(evicted(), [false; 4]);
        let _fourth = pool.take(4, &tokens[3]);
        assert_eq!(evicted(), [true, false, false, false]);
        drop(first);
        assert_eq!(lock(&pool.0).size, 10);
    }
}
