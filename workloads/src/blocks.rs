//! The checker of block histories. It shares nothing with the product.
//!
//! A volume has one writer after another. A writer reads its own writes. Later writers see a prefix
//! of them, which includes all that were flushed, and none that began after the next attach. The
//! length of that prefix is unknown, but it is the same for all blocks and all later reads. So the
//! checker keeps bounds for it, which each flush and each read narrows.
//!
//! Every written block repeats a unique [`Stamp`], so a read tells which write it has seen. There
//! is no clock: call the methods in the order in which things happen.

use std::collections::BTreeMap;

pub const BLOCK_BYTES: usize = 4096;
const STAMP_BYTES: usize = 16;
const MAGIC: [u8; 4] = *b"\xb1\x0c\xed\xfa";

/// Numbered in the order of their attaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer(usize);

/// Identifies the write of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    volume: usize,
    writer: usize,
    /// Number of blocks that this writer has written or discarded before.
    position: usize,
}

impl Stamp {
    /// The stamps in a file of any format that neither compresses nor encrypts. It samples the
    /// middle of each sector, which finds each whole block several times.
    pub fn find_all(bytes: &[u8]) -> impl Iterator<Item = Stamp> {
        bytes.as_chunks::<512>().0.iter().filter_map(|sector| {
            let mut pairs = sector[256..].windows(2 * STAMP_BYTES).take(STAMP_BYTES);
            pairs.find_map(Stamp::repeated_in)
        })
    }

    fn repeated_in(bytes: &[u8]) -> Option<Stamp> {
        let (words, _) = bytes.as_chunks::<4>();
        let word = |index: usize| u32::from_be_bytes(words[index]) as usize;
        let is_whole = words[0] == MAGIC && bytes.starts_with(&bytes[STAMP_BYTES..]);
        is_whole.then(|| Stamp {
            volume: word(1),
            writer: word(2),
            position: word(3),
        })
    }

    fn block(self) -> Vec<u8> {
        let word = |number: usize| (number as u32).to_be_bytes();
        let words = [
            MAGIC,
            word(self.volume),
            word(self.writer),
            word(self.position),
        ];
        words.as_flattened().repeat(BLOCK_BYTES / STAMP_BYTES)
    }
}

/// The beginning of a read or a flush.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    writer: usize,
    completed: usize,
}

/// Positions in the writes of one writer.
#[derive(Clone)]
struct Progress {
    begun: usize,
    completed: usize,
    /// Bounds of the prefix that later writers see.
    kept_min: usize,
    kept_max: usize,
}

/// What a block holds; none for zeros.
type Contents = Option<Stamp>;

/// The history of one volume, which begins with zeros.
#[derive(Clone, Default)]
pub struct History {
    volume: usize,
    writers: Vec<Progress>,
    /// The writes and discards of each block.
    blocks: BTreeMap<u64, BTreeMap<Stamp, Contents>>,
}

impl History {
    /// Volumes with different numbers have different stamps.
    pub fn of_volume(volume: usize) -> Self {
        History {
            volume,
            ..History::default()
        }
    }

    /// An attach has returned.
    pub fn attached(&mut self) -> Writer {
        if let Some(fenced) = self.writers.last_mut() {
            fenced.kept_max = fenced.begun;
        }
        self.writers.push(Progress {
            begun: 0,
            completed: 0,
            kept_min: 0,
            kept_max: usize::MAX,
        });
        Writer(self.writers.len() - 1)
    }

    /// A write begins; returns its data. A writer has one write or discard at a time.
    pub fn write(&mut self, writer: Writer, first_block: u64, blocks: u64) -> Vec<u8> {
        let mut data = Vec::with_capacity(blocks as usize * BLOCK_BYTES);
        for block in first_block..first_block + blocks {
            let stamp = self.next_stamp(writer);
            self.blocks
                .entry(block)
                .or_default()
                .insert(stamp, Some(stamp));
            data.append(&mut stamp.block());
        }
        data
    }

    /// A discard begins.
    pub fn discard(&mut self, writer: Writer, first_block: u64, blocks: u64) {
        let known = self.blocks.range(first_block..first_block + blocks);
        for block in Vec::from_iter(known.map(|(block, _)| *block)) {
            let stamp = self.next_stamp(writer);
            self.blocks.entry(block).or_default().insert(stamp, None);
        }
    }

    /// The write or discard has succeeded.
    pub fn written(&mut self, writer: Writer) {
        let progress = &mut self.writers[writer.0];
        progress.completed = progress.begun;
    }

    pub fn begin(&self, writer: Writer) -> Mark {
        Mark {
            writer: writer.0,
            completed: self.writers[writer.0].completed,
        }
    }

    /// Judges a flush that has succeeded.
    pub fn flushed(&mut self, mark: Mark) -> Result<(), String> {
        let Mark { writer, completed } = mark;
        let progress = &mut self.writers[writer];
        if completed > progress.kept_max {
            return Err(format!(
                "writer {writer} has flushed {completed} blocks, but its successors see at most {}",
                progress.kept_max
            ));
        }
        progress.kept_min = progress.kept_min.max(completed);
        Ok(())
    }

    /// The successors of the latest writer may see any prefix of its writes.
    pub fn forget_flushes(&mut self) {
        if let Some(progress) = self.writers.last_mut() {
            progress.kept_min = 0;
        }
    }

    /// Judges a read that has succeeded.
    pub fn read(&mut self, mark: Mark, first_block: u64, data: &[u8]) -> Result<(), String> {
        for (block, bytes) in (first_block..).zip(data.as_chunks::<BLOCK_BYTES>().0) {
            let found = Stamp::repeated_in(bytes);
            if found.is_none() && *bytes != [0_u8; BLOCK_BYTES] {
                return Err(format!("block {block} is torn or corrupt"));
            }
            self.read_block(mark, block, found)?;
        }
        Ok(())
    }

    /// Judges the parts of a copy that was begun after the flush `mark`, and finished before the
    /// next attach. It must be an image that a successor could find.
    pub fn copied<'a>(
        &self,
        mark: Mark,
        mut parts: impl Iterator<Item = (u64, &'a [u8])>,
    ) -> Result<(), String> {
        let mut fork = self.clone();
        fork.writers[mark.writer].kept_min = mark.completed;
        let reader = fork.attached();
        parts
            .try_for_each(|(first_block, data)| fork.read(fork.begin(reader), first_block, data))
            .map_err(|text| format!("in a copy, {text}"))
    }

    fn read_block(&mut self, mark: Mark, block: u64, found: Contents) -> Result<(), String> {
        let possible = self.possible(mark, block);
        let fits = |(_, contents): &(Option<Stamp>, Contents)| *contents == found;
        let Some(newest) = possible.iter().position(fits) else {
            let expected = Vec::from_iter(possible.iter().map(|(_, contents)| *contents));
            let reader = mark.writer;
            return Err(format!(
                "writer {reader} finds {found:?} in block {block}, and not one of {expected:?}"
            ));
        };
        let is_inherited = |stamp: &Stamp| stamp.writer < mark.writer;
        let newer = possible[..newest].iter().filter_map(|(stamp, _)| *stamp);
        for lost in newer.filter(is_inherited) {
            let progress = &mut self.writers[lost.writer];
            progress.kept_max = progress.kept_max.min(lost.position);
        }
        // Zeros may have several explanations.
        if !possible[newest + 1..].iter().any(fits)
            && let Some(kept) = possible[newest].0.filter(is_inherited)
        {
            let progress = &mut self.writers[kept.writer];
            progress.kept_min = progress.kept_min.max(kept.position + 1);
        }
        Ok(())
    }

    /// What a read may find, newest first, each with the write or discard that explains it.
    fn possible(&self, mark: Mark, block: u64) -> Vec<(Option<Stamp>, Contents)> {
        let mut possible = Vec::new();
        let changes = self.blocks.get(&block).into_iter().flatten().rev();
        for (stamp, contents) in changes.filter(|(stamp, _)| stamp.writer <= mark.writer) {
            let progress = &self.writers[stamp.writer];
            let (seen_min, seen_max) = if stamp.writer == mark.writer {
                (mark.completed, progress.begun)
            } else {
                (progress.kept_min, progress.kept_max)
            };
            if stamp.position < seen_max {
                possible.push((Some(*stamp), *contents));
            }
            if stamp.position < seen_min {
                return possible;
            }
        }
        possible.push((None, None));
        possible
    }

    fn next_stamp(&mut self, writer: Writer) -> Stamp {
        let progress = &mut self.writers[writer.0];
        progress.begun += 1;
        Stamp {
            volume: self.volume,
            writer: writer.0,
            position: progress.begun - 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZEROS: &[u8] = &[0; BLOCK_BYTES];

    fn write(history: &mut History, writer: Writer, block: u64) -> Vec<u8> {
        let data = history.write(writer, block, 1);
        history.written(writer);
        data
    }

    fn may_read(history: &mut History, writer: Writer, block: u64, data: &[u8]) -> bool {
        history.read(history.begin(writer), block, data).is_ok()
    }

    #[test]
    fn writer_reads_its_last_write_or_a_concurrent_one() {
        let history = &mut History::default();
        let writer = history.attached();
        let mut data = write(history, writer, 0);
        assert!(!may_read(history, writer, 0, ZEROS));
        assert!(!may_read(history, writer, 1, &data));
        history.discard(writer, 0, 100);
        assert!(may_read(history, writer, 0, &data) && may_read(history, writer, 0, ZEROS));
        history.written(writer);
        assert!(!may_read(history, writer, 0, &data));
        data[4000] ^= 1;
        assert!(!may_read(history, writer, 0, &data));
    }

    #[test]
    fn successor_sees_one_prefix_with_all_flushed_writes() {
        let history = &mut History::default();
        let old = history.attached();
        write(history, old, 0);
        history.flushed(history.begin(old)).unwrap();
        let [_, second, _, fourth] = [1, 2, 3, 4].map(|block| write(history, old, block));
        let new = history.attached();
        assert!(!may_read(history, new, 0, ZEROS));
        assert!(may_read(history, new, 2, &second) && may_read(history, new, 3, ZEROS));
        assert!(!may_read(history, new, 1, ZEROS));
        assert!(!may_read(history, new, 4, &fourth));
    }

    #[test]
    fn fenced_writer_changes_nothing() {
        let history = &mut History::default();
        let (old, new) = (history.attached(), history.attached());
        let late = write(history, old, 0);
        assert!(!may_read(history, new, 0, &late));
        assert!(history.flushed(history.begin(old)).is_err());
    }

    #[test]
    fn stamps_are_found_at_any_offset() {
        let history = &mut History::default();
        let writer = history.attached();
        let data = write(history, writer, 0);
        for offset in 0..STAMP_BYTES {
            let file = [&ZEROS[..offset], &data[..]].concat();
            assert_eq!(Stamp::find_all(&file).count(), 8);
        }
    }
}
