//! Segment files: their names, and how they are prepared before they are needed.
//!
//! A segment with a `.wal` name always has its full length, because it gets the name only after its
//! zeros are durable. A recycled file keeps its old sectors; they carry a smaller segment number
//! and are ignored.

use super::disk::{Dir, FileHandle, PAGE_BYTES};
use super::{Error, Options};
use std::io;

/// A spare is synced after each so many bytes. A disk completes no sync of an append before the
/// writes that it has got earlier, so it must never get a whole segment at once.
const STEP_BYTES: u64 = 1 << 20;
const SUFFIX: &str = ".wal";
/// Suffix of unfinished files, which are removed when the log is opened.
pub(super) const TEMPORARY_SUFFIX: &str = ".tmp";

pub(super) fn name(number: u64) -> String {
    format!("{number:020}{SUFFIX}")
}

/// The segment number in a file name.
pub(super) fn number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    let number = digits.parse().ok().filter(|number| *number > 0)?;
    plain.then_some(number)
}

/// Numbers of the segment files in `dir`, ascending.
pub(super) fn list(dir: &Dir) -> io::Result<Vec<u64>> {
    Ok(dir
        .names()?
        .iter()
        .filter_map(|name| number(name))
        .collect())
}

/// A live segment: it holds at least one batch.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) first_batch: u64,
    /// True if that batch continues one of the previous segment. Both segments are then trimmed
    /// together.
    pub(super) chained: bool,
    /// Length of the file, bytes.
    pub(super) bytes: u64,
    pub(super) file: FileHandle,
    /// True while it holds bytes that were not synced.
    pub(super) dirty: bool,
}

/// A prepared segment: durable, of full length, without valid sectors.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) number: u64,
    pub(super) file: FileHandle,
}

/// A job that creates one spare segment. It does the slow work and needs no access to the log, so
/// it can run on another I/O thread.
#[derive(Debug)]
pub struct SpareJob {
    dir: Dir,
    /// Name of the unfinished file.
    name: String,
    options: Options,
}

/// A file filled with durable zeros, ready to become a segment. Pass it to `Wal::adopt_spare`.
#[derive(Debug)]
pub struct Spare {
    /// Current file name.
    pub(super) name: String,
    pub(super) file: FileHandle,
}

impl SpareJob {
    /// A job in `dir`. No other file may use `name`.
    pub(super) fn new(dir: Dir, name: &str, options: Options) -> Self {
        SpareJob {
            dir,
            name: format!("{name}{TEMPORARY_SUFFIX}"),
            options,
        }
    }

    /// Writes and syncs the zeros. An error does not affect the log; [`Error::Full`] leaves no file
    /// after.
    pub fn run(self) -> Result<Spare, Error> {
        self.run_in_steps(STEP_BYTES)
    }

    pub(super) fn run_in_steps(self, step_bytes: u64) -> Result<Spare, Error> {
        let made = self.dir.create(&self.name).and_then(|file| {
            fill(&file, self.options, step_bytes)?;
            file.sync_all()?;
            Ok(file)
        });
        match made {
            Ok(file) => Ok(Spare {
                name: self.name,
                file,
            }),
            Err(error) => {
                // Best effort, to free space on a full disk. Opening the log removes leftovers
                // anyway.
                drop(self.dir.remove(&self.name));
                Err(Error::preparing(error, self.options.segment_bytes))
            }
        }
    }
}

fn fill(file: &FileHandle, options: Options, step_bytes: u64) -> io::Result<()> {
    let zeros = vec![0; usize::from(options.fill_pages.max(1)) * PAGE_BYTES];
    let mut synced = 0;
    for at in (0..options.segment_bytes).step_by(zeros.len()) {
        if at - synced >= step_bytes {
            file.sync()?;
            synced = at;
        }
        let left = usize::try_from(options.segment_bytes - at).unwrap_or(usize::MAX);
        file.write_at(&zeros[..left.min(zeros.len())], at)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_names_are_segments() {
        assert_eq!(name(7), "00000000000000000007.wal");
        assert_eq!(number(&name(u64::MAX)), Some(u64::MAX));
        for other in [
            "7.wal",
            "anchor",
            "00000000000000000000.wal",
            "0000000000000000007+.wal",
        ] {
            assert_eq!(number(other), None, "{other}");
        }
    }
}
