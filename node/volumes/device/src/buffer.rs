//! The writes that are not known to be committed, in numbered batches.

use crate::Limits;
use block::{BLOCK_BYTES, Change};
use std::collections::VecDeque;
use std::ops::Range;

#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    bytes: usize,
}

pub(crate) struct Buffer {
    limits: Limits,
    /// Number of the last committed batch.
    committed: u64,
    /// The batches after it. They never change: any copy that was ever sent may still commit.
    sealed: VecDeque<Batch>,
    /// Collects new writes.
    open: Batch,
    bytes: usize,
}

impl Buffer {
    pub(crate) fn new(limits: Limits) -> Self {
        Buffer {
            limits,
            committed: 0,
            sealed: VecDeque::new(),
            open: Batch::default(),
            bytes: 0,
        }
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    pub(crate) fn last_sealed(&self) -> u64 {
        self.committed + self.sealed.len() as u64
    }

    pub(crate) fn has_room(&self) -> bool {
        self.bytes < self.limits.buffer_bytes
    }

    /// Whether there are writes, but no batch to send.
    pub(crate) fn is_lingering(&self) -> bool {
        self.sealed.is_empty() && !self.open.changes.is_empty()
    }

    /// Returns false, and takes nothing, if the buffer is full.
    pub(crate) fn push(&mut self, change: &Change) -> bool {
        if !self.has_room() {
            return false;
        }
        // A discard counts too, so that the number of changes is bounded.
        let bytes = change.data.len().max(BLOCK_BYTES);
        self.open.changes.push(change.clone());
        self.open.bytes += bytes;
        self.bytes += bytes;
        if self.open.bytes >= self.limits.batch_bytes {
            self.seal();
        }
        true
    }

    /// Returns the number of the batch with which all writes so far are committed.
    pub(crate) fn seal(&mut self) -> u64 {
        if !self.open.changes.is_empty() {
            self.sealed.push_back(std::mem::take(&mut self.open));
        }
        self.last_sealed()
    }

    /// None unless that batch is sealed and uncommitted.
    pub(crate) fn batch(&self, sequence: u64) -> Option<Vec<Change>> {
        let position = sequence.checked_sub(self.committed + 1)?;
        Some(self.sealed.get(position as usize)?.changes.clone())
    }

    /// Forgets the batches up to `sequence`. Returns whether there were any.
    pub(crate) fn commit(&mut self, sequence: u64) -> bool {
        assert!(sequence <= self.last_sealed(), "two devices share an epoch");
        let count = sequence.saturating_sub(self.committed);
        for batch in self.sealed.drain(..count as usize) {
            self.bytes -= batch.bytes;
        }
        self.committed += count;
        count > 0
    }

    /// Take it *before* a replica is asked. A batch may commit and leave the buffer after the
    /// replica has read the blocks, and would then be in neither.
    pub(crate) fn overlay(&self, range: Range<u64>) -> Overlay {
        let batches = self.sealed.iter().chain([&self.open]);
        let changes = batches
            .flat_map(|batch| &batch.changes)
            .filter(|change| !intersection(&change.range(), &range).is_empty())
            .cloned()
            .collect();
        Overlay {
            committed: self.committed,
            range,
            changes,
        }
    }
}

/// What a range of blocks has beyond the batch `committed`.
pub(crate) struct Overlay {
    pub(crate) committed: u64,
    range: Range<u64>,
    /// Oldest first.
    changes: Vec<Change>,
}

impl Overlay {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn covers_all(&self) -> bool {
        let is_covered =
            |block| (self.changes.iter()).any(|change| change.range().contains(&block));
        self.range.clone().all(is_covered)
    }

    /// `data` has the blocks of the range.
    pub(crate) fn apply(&self, data: &mut [u8]) {
        for change in &self.changes {
            let common = intersection(&change.range(), &self.range);
            let bytes_from = |first: u64| {
                let offset = |block: u64| (block - first) as usize * BLOCK_BYTES;
                offset(common.start)..offset(common.end)
            };
            let target = &mut data[bytes_from(self.range.start)];
            if change.is_discard() {
                target.fill(0);
            } else {
                target.copy_from_slice(&change.data[bytes_from(change.first_block)]);
            }
        }
    }
}

fn intersection(left: &Range<u64>, right: &Range<u64>) -> Range<u64> {
    left.start.max(right.start)..left.end.min(right.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(values: &[u8]) -> Vec<u8> {
        values
            .iter()
            .flat_map(|value| [*value; BLOCK_BYTES])
            .collect()
    }

    #[test]
    fn overlay_has_the_latest_writes_even_after_their_commit() {
        let mut buffer = Buffer::new(Limits::default());
        buffer.push(&Change::write(0, blocks(&[1, 2, 3, 4]).into()));
        assert_eq!(buffer.seal(), 1);
        buffer.push(&Change::discard(2, 1));
        assert!(buffer.overlay(1..4).covers_all());
        let overlay = buffer.overlay(1..5);
        assert!(!overlay.covers_all());
        buffer.commit(1);
        let mut data = blocks(&[9; 4]);
        overlay.apply(&mut data);
        assert_eq!(data, blocks(&[2, 0, 4, 9]));
    }

    #[test]
    fn empty_flush_needs_no_batch() {
        let mut buffer = Buffer::new(Limits::default());
        buffer.push(&Change::discard(0, 1));
        assert_eq!([buffer.seal(), buffer.seal()], [1, 1]);
        buffer.commit(1);
        assert_eq!(buffer.seal(), buffer.committed());
    }

    #[test]
    fn full_buffer_takes_nothing_until_a_commit() {
        let mut buffer = Buffer::new(Limits::default());
        let change = Change::write(0, vec![1; 512 << 10].into());
        assert_eq!((0..20).filter(|_| buffer.push(&change)).count(), 16);
        assert!(buffer.commit(2));
        assert!(!buffer.commit(1));
        assert!(buffer.batch(2).is_none() && buffer.batch(3).is_some());
        assert!(buffer.push(&change));
    }
}
