//! An approximate time index of a task's log: next to each log file, `*.log.times` has entries of
//! the form "this many bytes at this time".
//!
//! A task without an image writes its log files itself, so the time of a line is unknown. The
//! worker records the length of the files every few seconds. So "since ten minutes ago" may begin
//! up to one interval too early, but never too late. Exception: after a wall clock was set back,
//! more is shown than was requested.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "task logs; runs on an I/O thread, and on a simulated disk in the simulator"
)]

use super::log_writer::Stamp;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Maximum entries per file: more than 90 minutes of constant output with one entry every 5 s. Then
/// every second old entry is removed.
const ENTRIES_MAX: usize = 1_200;

/// The log had `offset` bytes at `wall_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    /// Wall clock of the worker, milliseconds.
    wall_ms: u64,
    /// Bytes since the task's first byte.
    offset: u64,
}

fn path(file: &Path) -> PathBuf {
    file.with_extension("log.times")
}

/// Entries, oldest first. Invalid lines (torn by a power loss) are skipped.
fn entries(file: &Path) -> Vec<Entry> {
    let text = fs::read_to_string(path(file)).unwrap_or_default();
    let parse = |line: &str| {
        let (wall_ms, offset) = line.split_once(' ')?;
        Some(Entry {
            wall_ms: wall_ms.parse().ok()?,
            offset: offset.parse().ok()?,
        })
    };
    text.lines().filter_map(parse).collect()
}

/// Records that `file` ended at offset `end` at `wall_ms`, unless the offset is unchanged. Entries
/// before `oldest` refer to deleted bytes.
pub(crate) fn note(file: &Path, wall_ms: u64, oldest: u64, end: u64) -> io::Result<()> {
    let mut index_entries = entries(file);
    if index_entries.last().map_or(0, |last| last.offset) == end {
        return Ok(());
    }
    index_entries.push(Entry {
        wall_ms,
        offset: end,
    });
    let line = |entry: &Entry| format!("{} {}\n", entry.wall_ms, entry.offset);
    if index_entries.len() <= ENTRIES_MAX {
        let text: String = index_entries[index_entries.len() - 1..]
            .iter()
            .map(line)
            .collect();
        let mut options = OpenOptions::new();
        let mut times = options.create(true).append(true).open(path(file))?;
        return times.write_all(text.as_bytes());
    }
    // Keep one entry before the oldest byte: it bounds the age of that byte.
    let gone = index_entries
        .iter()
        .filter(|entry| entry.offset < oldest)
        .count();
    index_entries.drain(..gone.saturating_sub(1));
    let (half, mut at) = (index_entries.len() / 2, 0);
    index_entries.retain(|_| {
        at += 1;
        at > half || at % 2 == 1
    });
    let new = file.with_extension("log.times.tmp");
    fs::write(&new, index_entries.iter().map(line).collect::<String>())?;
    fs::rename(new, path(file))
}

/// The entries as if each were one write.
pub(super) fn stamps(file: &Path) -> Vec<Stamp> {
    let stamp = |entry: Entry| Stamp {
        end: entry.offset,
        wall_us: entry.wall_ms.saturating_mul(1_000),
    };
    entries(file).into_iter().map(stamp).collect()
}

/// The offset that the log had at `wall_ms`, rounded down to an entry.
pub(crate) fn offset_at(file: &Path, wall_ms: u64) -> u64 {
    let index_entries = entries(file);
    let before = index_entries
        .iter()
        .take_while(|entry| entry.wall_ms <= wall_ms);
    before.last().map_or(0, |entry| entry.offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_output_from_before_the_given_time_is_left_out() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("stdout.log");
        for (wall_ms, end) in [(5, 0), (10, 100), (15, 100), (20, 250)] {
            note(&file, wall_ms, 0, end).unwrap();
        }
        assert_eq!(
            entries(&file).len(),
            2,
            "an unchanged length is not recorded"
        );
        let found = [9, 10, 19, 20, 99].map(|wall_ms| offset_at(&file, wall_ms));
        assert_eq!(found, [0, 100, 100, 250, 250]);
        // The clock was set back: return too much rather than too little.
        note(&file, 12, 0, 300).unwrap();
        note(&file, 30, 0, 400).unwrap();
        assert_eq!(offset_at(&file, 15), 100);
        assert_eq!(offset_at(&file, 30), 400);
        fs::write(path(&file), "10 100\nrubb\u{fffd}sh\n20 2").unwrap();
        assert_eq!(offset_at(&file, 15), 100);
    }

    #[test]
    fn the_number_of_entries_is_bounded_and_the_newest_stay() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("stdout.log");
        for at in 1..=4_000_u64 {
            note(&file, at * 5, at * 3 / 4, at).unwrap();
        }
        assert!(entries(&file).len() <= ENTRIES_MAX);
        let newest: Vec<u64> = [4_000, 3_999, 3_500]
            .map(|at| offset_at(&file, at * 5))
            .into();
        assert_eq!(newest[..2], [4_000, 3_999]);
        assert!((3_490..=3_500).contains(&newest[2]), "{newest:?}");
    }
}
