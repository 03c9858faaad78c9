//! The staging copy for an export of one volume: the pieces of its tar archive.
//!
//! Where the file system has reflinks, the final pass shares the extents of the volume's files.
//! Elsewhere a first pass copies them while the tasks run, and the final pass compares every block
//! and rewrites those that differ. It cannot skip a file by its timestamps: a write through a
//! shared mapping need not change them.

#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::staging::{Check, Staging};
use crate::transfer::{Packer, Piece};
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};

/// The unit of comparison. Two blocks fit into a CPU's cache.
const BLOCK_BYTES: u64 = 256 << 10;
/// Less than this is cheaper to copy along with the headers than to track.
const TRACKED_BYTES_MIN: u64 = 8 << 10;
/// The most that is cloned in one call, or that the first pass leaves unsynced. A backlog of dirty
/// pages would throttle the final pass, and delay the syncs of a manager on the same disk.
const STEP_BYTES: u64 = 32 << 20;
/// Bounds the memory of a spool to about 200 MiB.
const BLOCKS_MAX: usize = 2 << 20;

pub(super) struct Spool {
    staging: Staging,
    /// Where the first pass has put each block, by inode and offset. Only a hint: the final pass
    /// compares the bytes.
    blocks: BTreeMap<(u64, u64), Range<u64>>,
    /// The unread part of the archive, as ranges of the staging file.
    archive: VecDeque<Range<u64>>,
    /// The end of the archive so far, which is not in the staging file yet.
    tail: Vec<u8>,
}

impl Spool {
    pub(super) fn new(staging: Staging) -> Self {
        Spool {
            staging,
            blocks: BTreeMap::new(),
            archive: VecDeque::new(),
            tail: Vec::new(),
        }
    }

    /// Fails with `StorageFull`, before anything is written, if the copy would not fit.
    pub(super) fn check_fits(&self, mut packer: Packer, check: Check<'_>) -> io::Result<()> {
        let mut bytes = 0_u64;
        while let Ok(Some(piece)) = packer.next_piece() {
            check(None)?;
            bytes = bytes.saturating_add(match piece {
                Piece::Bytes(headers) => headers.len() as u64,
                Piece::Contents(_, range) if self.staging.has_reflinks && is_tracked(&range) => 0,
                Piece::Contents(_, range) => length(&range),
            });
        }
        self.staging.check_space(bytes)
    }

    /// Does what can be done while the files change. A change may break off the walk; any lasting
    /// error comes up again in the final pass.
    pub(super) fn first_pass(&mut self, mut packer: Packer, check: Check<'_>) -> io::Result<()> {
        let (mut buffer, mut synced) = (vec![0; BLOCK_BYTES as usize], 0);
        while let Ok(Some(piece)) = packer.next_piece() {
            check(None)?;
            let Piece::Contents(file, range) = piece else {
                continue;
            };
            if self.staging.has_reflinks && is_tracked(&range) {
                file.sync_data()?; // A clone would wait for the dirty pages.
                continue;
            }
            let inode = file.metadata()?.ino();
            for block in split(range, BLOCK_BYTES) {
                check(None)?;
                // Small files are read only to get them into the page cache.
                let data = &mut buffer[..length(&block) as usize];
                match file.read_exact_at(data, block.start) {
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                    read => read?,
                }
                if is_tracked(&block) {
                    let place = self.append(data)?;
                    self.blocks.insert((inode, block.start), place);
                }
                if self.staging.bytes - synced >= STEP_BYTES {
                    self.staging.file.sync_data()?;
                    synced = self.staging.bytes;
                }
            }
        }
        Ok(())
    }

    /// Builds the archive. The files must not change meanwhile.
    pub(super) fn final_pass(&mut self, mut packer: Packer, check: Check<'_>) -> io::Result<()> {
        let mut buffer = vec![0; 2 * BLOCK_BYTES as usize];
        while let Some(piece) = packer.next_piece()? {
            check(None)?;
            match piece {
                Piece::Bytes(headers) => self.add_bytes(&headers)?,
                Piece::Contents(file, range) if self.staging.has_reflinks && is_tracked(&range) => {
                    for step in split(range, STEP_BYTES) {
                        self.add_clone(file, step)?;
                        check(Some(file))?;
                    }
                }
                Piece::Contents(file, range) => {
                    for block in split(range, BLOCK_BYTES) {
                        self.add_block(file, &block, &mut buffer)?;
                        check(Some(file))?;
                    }
                }
            }
        }
        self.flush()
    }

    /// Comes after the thaw. Without the sync, a failed writeback would go unnoticed, and reads
    /// would return the blocks of the first pass.
    pub(super) fn seal(&mut self) -> io::Result<()> {
        self.blocks.clear();
        self.staging.file.sync_data()
    }

    pub(super) fn next_part(&mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let (mut part, mut filled) = (vec![0; bytes_max], 0);
        while filled < bytes_max
            && let Some(range) = self.archive.front_mut()
        {
            let count = length(range).min((bytes_max - filled) as u64);
            self.staging
                .file
                .read_exact_at(&mut part[filled..][..count as usize], range.start)?;
            filled += count as usize;
            range.start += count;
            self.archive.pop_front_if(|range| range.start == range.end);
        }
        part.truncate(filled);
        Ok(part)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.archive.is_empty()
    }

    pub(super) fn check_space(&self) -> io::Result<()> {
        self.staging.check_space(0)
    }

    fn add_block(&mut self, file: &File, block: &Range<u64>, buffer: &mut [u8]) -> io::Result<()> {
        let count = length(block) as usize;
        let (new, old) = buffer[..2 * count].split_at_mut(count);
        file.read_exact_at(new, block.start)?;
        let place = self.blocks.remove(&(file.metadata()?.ino(), block.start));
        let Some(place) = place.filter(|place| length(place) == length(block)) else {
            return self.add_bytes(new);
        };
        self.staging.file.read_exact_at(old, place.start)?;
        if new != old {
            self.staging.file.write_all_at(new, place.start)?;
        }
        self.flush()?;
        self.add_range(place);
        Ok(())
    }

    fn add_clone(&mut self, file: &File, range: Range<u64>) -> io::Result<()> {
        self.flush()?;
        self.check_memory()?;
        let place = self.staging.append_clone(file, range)?;
        self.add_range(place);
        Ok(())
    }

    fn add_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tail.extend_from_slice(bytes);
        if self.tail.len() as u64 >= BLOCK_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.tail.is_empty() {
            let tail = std::mem::take(&mut self.tail);
            let place = self.append(&tail)?;
            self.add_range(place);
        }
        Ok(())
    }

    fn add_range(&mut self, place: Range<u64>) {
        match self.archive.back_mut() {
            Some(last) if last.end == place.start => last.end = place.end,
            _ => self.archive.push_back(place),
        }
    }

    fn append(&mut self, data: &[u8]) -> io::Result<Range<u64>> {
        self.check_memory()?;
        self.staging.append(data)
    }

    fn check_memory(&self) -> io::Result<()> {
        if self.blocks.len() + self.archive.len() / 2 > BLOCKS_MAX {
            let message = "the volume is too large for a staging copy";
            return Err(io::Error::new(ErrorKind::StorageFull, message));
        }
        Ok(())
    }
}

/// Cuts at the multiples of `unit`, so that both passes get the same blocks.
fn split(range: Range<u64>, unit: u64) -> impl Iterator<Item = Range<u64>> {
    (range.start / unit..range.end.div_ceil(unit))
        .map(move |number| range.start.max(number * unit)..range.end.min((number + 1) * unit))
}

fn length(range: &Range<u64>) -> u64 {
    range.end - range.start
}

fn is_tracked(range: &Range<u64>) -> bool {
    length(range) >= TRACKED_BYTES_MIN
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests with files")]
pub(super) mod tests {
    use super::*;
    use crate::files::volumes::FILES;
    use proptest::prelude::*;
    use std::fs;
    use std::path::Path;
    use std::time::UNIX_EPOCH;

    /// The kind of change, two file names, an offset and a length.
    type Change = (u8, u8, u8, u64, usize);

    pub(in crate::snapshot) fn changes() -> impl Strategy<Value = Vec<Change>> {
        let change = (0..8_u8, 0..4_u8, 0..4_u8, 0..600_000_u64, 0..400_000_usize);
        prop::collection::vec(change, 0..12)
    }

    pub(in crate::snapshot) fn apply(dir: &Path, changes: &[Change]) {
        for &(kind, name, other, offset, bytes) in changes {
            let [path, other] = [name, other].map(|name| dir.join(name.to_string()));
            let mut options = File::options();
            let file = options
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)
                .unwrap();
            match kind {
                0 => fs::remove_file(path).unwrap(),
                1 => fs::rename(path, other).unwrap(),
                2 => drop(fs::hard_link(path, other)),
                3 => file.set_len(offset).unwrap(),
                _ => file
                    .write_all_at(&vec![bytes as u8; bytes], offset)
                    .unwrap(),
            }
            file.set_modified(UNIX_EPOCH).unwrap();
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_archive_has_the_files_of_the_final_pass(
            [before, between, after] in [changes(), changes(), changes()],
            has_reflinks: bool,
        ) {
            let volume = tempfile::tempdir().unwrap();
            let files = volume.path().join(FILES);
            fs::create_dir(&files).unwrap();
            let packer = || Packer::new(&files, b"", 0).unwrap();
            let mut spool = Spool::new(Staging::for_tests(volume.path(), has_reflinks));

            apply(&files, &before);
            spool.first_pass(packer(), &|_| Ok(())).unwrap();
            apply(&files, &between);
            spool.final_pass(packer(), &|_| Ok(())).unwrap();
            let (mut direct, mut expected, mut archive) = (packer(), Vec::new(), Vec::new());
            while !direct.has_ended() {
                expected.extend(direct.next_part(1 << 20).unwrap());
            }
            apply(&files, &after);
            while !spool.has_ended() {
                archive.extend(spool.next_part(99_999).unwrap());
            }
            prop_assert!(archive == expected);
        }
    }
}
