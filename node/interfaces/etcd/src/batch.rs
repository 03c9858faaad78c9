//! A batch of history that the watches of a stream share.

use base::types::Revision;
use kv::WatchBatch;
use kv::command::{KeyEvent, KeyValue};

pub(crate) struct Batch {
    read: WatchBatch,
    /// The positions of the events, in the order of their keys.
    by_key: Vec<usize>,
}

impl Batch {
    pub(crate) fn new(read: WatchBatch) -> Self {
        let mut by_key: Vec<usize> = (0..read.events.len()).collect();
        by_key.sort_by_key(|position| &read.events[*position].kv.key);
        Batch { read, by_key }
    }

    /// The last revision that was read.
    pub(crate) fn through(&self) -> Revision {
        self.read.through
    }

    /// The number of events whose old records were read, if they were requested.
    pub(crate) fn previous_len(&self) -> usize {
        self.read.previous.len()
    }

    /// The positions of the events of a key range, oldest first.
    pub(crate) fn positions(&self, key: &[u8], range_end: &[u8]) -> Vec<usize> {
        let key_at = |position: &usize| &self.read.events[*position].kv.key[..];
        let first = self
            .by_key
            .partition_point(|position| key_at(position) < key);
        let inside = self.by_key[first..]
            .iter()
            .take_while(|position| match range_end {
                [] => key_at(position) == key,
                [0] => true,
                _ => key_at(position) < range_end,
            });
        let mut positions: Vec<usize> = inside.copied().collect();
        positions.sort_unstable();
        positions
    }

    /// An event, and the record before it, if that was read.
    pub(crate) fn event(&self, position: usize) -> (&KeyEvent, Option<&KeyValue>) {
        let before = self.read.previous.get(position).and_then(Option::as_ref);
        (&self.read.events[position], before)
    }
}
