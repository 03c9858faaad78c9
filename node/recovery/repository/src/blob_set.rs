//! The data blobs that a pruner has found to be in use.
//!
//! A terabyte in chunks of 16 KiB has 67 million of them, so an exact set would not fit into a
//! manager. An unused blob that seems to be in the set only keeps its space.

use crate::Id;
use std::collections::BTreeSet;

/// Each takes about 14 bytes.
const EXACT_LEN_MAX: usize = 1 << 20;
/// 64 MiB. The false positive rate is 0.003% with 10 million blobs, and 2.4% with 67 million.
const FILTER_BITS: u64 = 1 << 29;
const BITS_PER_BLOB: u64 = 4;

/// Never loses a blob.
pub(crate) enum BlobSet {
    /// The prefixes of the ids.
    Exact(BTreeSet<u64>),
    /// B. H. Bloom, "Space/time trade-offs in hash coding with allowable errors", 1970.
    Filter(Vec<u8>),
}

impl Default for BlobSet {
    fn default() -> Self {
        BlobSet::Exact(BTreeSet::new())
    }
}

impl BlobSet {
    pub(crate) fn insert(&mut self, blob: Id) {
        match self {
            BlobSet::Filter(filter) => set_bits(filter, blob.prefix()),
            BlobSet::Exact(prefixes) => {
                prefixes.insert(blob.prefix());
                if prefixes.len() > EXACT_LEN_MAX {
                    *self = BlobSet::Filter(filter_of(prefixes));
                }
            }
        }
    }

    pub(crate) fn may_contain(&self, blob: Id) -> bool {
        match self {
            BlobSet::Exact(prefixes) => prefixes.contains(&blob.prefix()),
            BlobSet::Filter(filter) => bits(blob.prefix()).all(|(at, mask)| filter[at] & mask != 0),
        }
    }
}

fn filter_of(prefixes: &BTreeSet<u64>) -> Vec<u8> {
    let mut filter = vec![0; (FILTER_BITS / 8) as usize];
    for prefix in prefixes {
        set_bits(&mut filter, *prefix);
    }
    filter
}

fn set_bits(filter: &mut [u8], prefix: u64) {
    for (at, mask) in bits(prefix) {
        filter[at] |= mask;
    }
}

/// The index and the mask of each bit. A prefix is random, so its halves serve as the two hashes of
/// A. Kirsch and M. Mitzenmacher, "Less hashing, same performance", 2006.
fn bits(prefix: u64) -> impl Iterator<Item = (usize, u8)> {
    let first = prefix >> 32;
    let step = prefix & 0xffff_ffff | 1;
    (0..BITS_PER_BLOB).map(move |number| {
        let bit = (first + number * step) % FILTER_BITS;
        ((bit / 8) as usize, 1 << (bit % 8))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use xxhash_rust::xxh3::xxh3_64;

    fn blob(number: usize) -> Id {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&xxh3_64(&number.to_le_bytes()).to_le_bytes());
        Id(id)
    }

    #[test]
    fn no_blob_is_lost_when_the_set_becomes_a_filter() {
        let marked = 0..EXACT_LEN_MAX + 1_000;
        let prefixes = (0..EXACT_LEN_MAX).map(|number| blob(number).prefix());
        let mut blobs = BlobSet::Exact(prefixes.collect());
        for number in EXACT_LEN_MAX..marked.end {
            blobs.insert(blob(number));
        }
        assert!(matches!(blobs, BlobSet::Filter(_)));

        let mut unused = marked.end..marked.end + 10_000;
        assert!(marked.map(blob).all(|id| blobs.may_contain(id)));
        assert!(!unused.any(|number| blobs.may_contain(blob(number))));
    }
}
