//! The log of a group as the WAL returns it at startup, and what Raft reads of it.

use crate::BOOTSTRAP_POSITION;
use crate::log_writer::{from_wal, hard_state_from_wal};
use base::types::{CONTROL_GROUP, Index, Term};
use raft::eraftpb::{ConfState, HardState};
use replica::raft::Log;
use wal::{GroupLog, SkippedEntry, Wal};

/// The log of the control group. If it is long, only its last entries are in memory at first.
pub struct ControlLog<'a> {
    pub wal: &'a Wal,
    pub group: GroupLog,
    /// The entries right before those in `group`.
    pub skipped: Vec<SkippedEntry>,
}

impl ControlLog<'_> {
    /// Reads the entries from `from` on into memory. Blocks on the disk.
    pub fn load_from(&mut self, from: Index) -> Result<(), String> {
        let end = self.group.entries.first().map_or(0, |first| first.index.0);
        let count = end.saturating_sub(from.0).min(self.skipped.len() as u64);
        if count == 0 {
            return Ok(());
        }
        let (first, last) = (Index(end - count), Index(end - 1));
        let job = self.wal.read_job(CONTROL_GROUP, first, last, u64::MAX);
        let read = job.and_then(|job| job.map(wal::ReadJob::run).transpose());
        let mut entries = read.map_err(|error| error.to_string())?.unwrap_or_default();
        if entries.len() as u64 != count {
            let missing = first.0 + entries.len() as u64;
            return Err(format!("entry {missing} of the log cannot be read again"));
        }
        self.skipped.truncate(self.skipped.len() - entries.len());
        entries.append(&mut self.group.entries);
        self.group.entries = entries;
        Ok(())
    }

    /// As [`build_log`]. The entry `applied` must be in memory, unless all are.
    pub fn build(self, applied: (Index, Term), conf: ConfState) -> Log {
        build_with_skipped(&self.skipped, self.group, applied, conf)
    }
}

/// Last entry of the log, or the last one that a snapshot covers.
pub fn last_index(group: &GroupLog) -> Index {
    let mark = group.snapshot.unwrap_or_default().index;
    let last = group.entries.last();
    last.map_or(mark, |entry| entry.index).max(mark)
}

/// Term of the log's entry at `index`; none if the log does not contain it.
pub fn term_at(group: &GroupLog, index: Index) -> Option<Term> {
    let mark = group.snapshot.unwrap_or_default();
    if index == mark.index {
        return Some(mark.term);
    }
    let first = group.entries.first()?.index;
    let place = usize::try_from(index.0.checked_sub(first.0)?).ok()?;
    Some(group.entries.get(place)?.term)
}

/// True if the log continues a snapshot whose last entry, `index` of `term`, is not in the log, as
/// after a snapshot from a leader. Two snapshots of one cluster never differ in that entry, because
/// it is committed.
pub fn continues_snapshot(group: &GroupLog, index: Index, term: Term) -> bool {
    let first = group.entries.first();
    first.is_some_and(|first| first.index.0 == index.0 + 1 && first.term >= term)
}

/// Whether the log has all entries since its group was founded, so that it needs no snapshot.
pub fn is_whole(group: &GroupLog) -> bool {
    let mark = group.snapshot.unwrap_or_default();
    let first = group.entries.first().map(|entry| entry.index);
    (mark.index, mark.term) == BOOTSTRAP_POSITION
        || first == Some(Index(BOOTSTRAP_POSITION.0.0 + 1))
}

/// Why there is no state for a log that is not whole.
pub fn missing_snapshot_reason(group: &GroupLog) -> String {
    let mark = group.snapshot.unwrap_or_default().index;
    let first = group
        .entries
        .first()
        .map_or(mark, |entry| entry.index.min(mark));
    format!("no readable snapshot reaches entry {first}, where the log begins")
}

/// The log as Raft reads it. The state is at entry `applied`, with the configuration `conf`.
pub(crate) fn build_log(group: GroupLog, applied: (Index, Term), conf: ConfState) -> Log {
    build_with_skipped(&[], group, applied, conf)
}

fn build_with_skipped(
    skipped: &[SkippedEntry],
    group: GroupLog,
    applied: (Index, Term),
    conf: ConfState,
) -> Log {
    let (mark, last) = (group.snapshot.unwrap_or_default(), last_index(&group));
    let mut hard_state = group
        .hard_state
        .map_or_else(HardState::default, hard_state_from_wal);
    hard_state.commit = hard_state
        .commit
        .max(applied.0.0)
        .max(mark.index.0)
        .min(last.0);
    // Entries below the mark help followers that lag a little. The first of them becomes the base,
    // unless the state still needs it.
    let first = group.entries.first().map(|first| {
        let index = Index(first.index.0 - skipped.len() as u64);
        (
            index,
            skipped.first().map_or(first.term, |entry| entry.term),
        )
    });
    let base = match first {
        Some((index, _)) if index.0 == applied.0.0 + 1 => applied,
        Some(first) if first.0 <= mark.index => first,
        _ => (mark.index, mark.term),
    };
    let mut log = Log::new(base, [], hard_state, conf);
    let skipped = skipped.iter().skip(usize::from(first == Some(base)));
    log.append_released(skipped.map(|entry| (entry.term, entry.payload_bytes)));
    let entries = group.entries.into_iter();
    log.append(entries.filter(|entry| entry.index > base.0).map(from_wal));
    log
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<wal::Entry> {
        let entry = |index| wal::Entry {
            index: Index(index),
            term: Term(1),
            ..wal::Entry::default()
        };
        indexes.map(entry).collect()
    }

    #[test]
    fn skipped_entries_are_read_again_or_the_first_missing_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (mut wal, _) = Wal::open(dir.path(), wal::Options::new(64 << 10)).unwrap();
        let written = wal::Record::Entries {
            group: CONTROL_GROUP,
            entries: entries(1..=5),
        };
        wal.append_and_sync(&[written]).unwrap();
        let skipped = |_| SkippedEntry {
            term: Term(1),
            payload_bytes: 0,
        };
        let with_only = |last| ControlLog {
            wal: &wal,
            group: GroupLog {
                entries: entries(last..=last),
                ..GroupLog::default()
            },
            skipped: (1..last).map(skipped).collect(),
        };
        let mut log = with_only(5);
        for (from, first) in [(9, 5), (5, 5), (3, 3), (4, 3), (0, 1)] {
            log.load_from(Index(from)).unwrap();
            assert_eq!(log.group.entries, entries(first..=5));
            assert_eq!(log.skipped.len() as u64, first - 1);
        }
        let error = with_only(9).load_from(Index(3)).unwrap_err();
        assert_eq!(error, "entry 6 of the log cannot be read again");
    }
}
