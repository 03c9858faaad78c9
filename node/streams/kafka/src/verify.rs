//! What `cluster verify` learns about one replica of a partition.

use std::ops::Range;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaDigest {
    /// Indexes of recent entries, each with the hash of all commands and results up to it.
    pub hashes: Vec<(u64, u64)>,
    /// The offsets whose batches are on this disk as they were written: not removed or compacted.
    pub offsets: Range<i64>,
    pub records: RecordsDigest,
}

/// The beginning of the requested batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordsDigest {
    /// The sum of the hashes of the batches before the offset `next`.
    Read {
        sum: u64,
        next: i64,
    },
    /// Retention or compaction has passed the first offset.
    Gone,
    Damaged(String),
}

impl Default for RecordsDigest {
    fn default() -> Self {
        RecordsDigest::Read { sum: 0, next: 0 }
    }
}
