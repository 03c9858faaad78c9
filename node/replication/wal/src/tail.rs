//! Keeps only the last entries of a group in memory while a long log is opened. Pure.

use super::record::{Entry, Record};
use super::recover::GroupLog;
use base::types::{GroupId, Term};
use std::collections::BTreeMap;

/// An entry that is only on disk. [`Wal::read_job`](super::Wal::read_job) reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SkippedEntry {
    pub term: Term,
    /// Bytes of its data and context.
    pub payload_bytes: u64,
}

pub(super) struct Tail {
    group: GroupId,
    /// Entries of at least so many bytes stay in memory.
    bytes_min: u64,
    /// Upper bound of the bytes in memory.
    bytes: u64,
    /// The entries right before those in memory.
    skipped: Vec<SkippedEntry>,
    /// Index of the first of them.
    first: u64,
}

impl Tail {
    pub(super) fn new(group: GroupId, bytes_min: u64) -> Self {
        Tail {
            group,
            bytes_min,
            bytes: 0,
            skipped: Vec::new(),
            first: 0,
        }
    }

    /// Memory that `record` adds to the group.
    pub(super) fn bytes_of(&self, record: &Record) -> u64 {
        match record {
            Record::Entries { group, entries } if *group == self.group => {
                entries.iter().map(memory_bytes).sum()
            }
            _ => 0,
        }
    }

    /// Follows a record that has added so many bytes to `groups`.
    pub(super) fn update(&mut self, added: u64, groups: &mut BTreeMap<GroupId, GroupLog>) {
        let log = groups.get_mut(&self.group);
        let Some(GroupLog { entries, .. }) = log.filter(|log| !log.entries.is_empty()) else {
            return self.skipped.clear();
        };
        // The record may have replaced skipped entries.
        let in_memory = entries[0].index.0;
        let left = usize::try_from(in_memory.saturating_sub(self.first));
        self.skipped.truncate(left.unwrap_or(usize::MAX));
        self.bytes += added;
        if self.bytes <= self.bytes_min.saturating_mul(2) {
            return;
        }
        let mut count = entries.len();
        self.bytes = 0;
        while count > 0 && self.bytes <= self.bytes_min {
            count -= 1;
            self.bytes += memory_bytes(&entries[count]);
        }
        self.first = in_memory - self.skipped.len() as u64;
        let skipped = entries.drain(..count).map(|entry| SkippedEntry {
            term: entry.term,
            payload_bytes: entry.payload_bytes(),
        });
        self.skipped.extend(skipped);
    }

    pub(super) fn into_skipped(self) -> Vec<SkippedEntry> {
        self.skipped
    }
}

fn memory_bytes(entry: &Entry) -> u64 {
    entry.payload_bytes() + size_of::<Entry>() as u64
}
