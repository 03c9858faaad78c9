//! The log of a group as raft-rs reads it: the kept entries, after a base that a snapshot covers.
//!
//! The newest entries are in memory. Of older ones, which are applied, the memory holds only term
//! and size: if a follower needs them, they are read back from the disk. [`Log::missed`] says that
//! raft-rs has asked for such entries, and [`Log::set_read_back`] makes them available.
//!
//! Invariants: entries are consecutive; the first one follows `base`; the newest snapshot file
//! covers at least `base`, so a follower that needs an older entry can always get a snapshot.
//! Entries are durable or being written to the WAL (the replica reports to raft-rs which ones are
//! durable). The log is bounded by the snapshot triggers, which count entries and bytes.

use base::types::{Index, NodeId, Term};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

/// What the memory holds of every entry.
#[derive(Clone, Copy, Debug)]
struct EntryInfo {
    term: Term,
    /// Bytes that the entry counts for.
    bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Log {
    /// Term, vote and commit index at startup; raft-rs reads them once.
    hard_state: HardState,
    /// Configuration at the applied index; raft-rs reads it once.
    conf_state: ConfState,
    /// Last entry that a snapshot covers and that is no longer kept.
    base: (Index, Term),
    /// The entries after `base`.
    kept: VecDeque<EntryInfo>,
    /// The newest entries; older ones are only on disk.
    entries: VecDeque<Entry>,
    /// Bytes of all entries after `base`.
    bytes: u64,
    /// Bytes of `entries`.
    memory_bytes: u64,
    /// Older entries that were read back, while they are sent to followers.
    read_back: Vec<Entry>,
    /// True if raft-rs has asked for entries that are only on disk.
    missed: Cell<bool>,
    /// The newest snapshot for followers: metadata, and size and checksum of the file as data.
    snapshot: Option<Snapshot>,
    /// For members that were removed: an index up to which no snapshot is meant for them.
    removed: BTreeMap<NodeId, Index>,
}

impl Log {
    /// A log with `entries` after `base`. They must be consecutive, as the WAL guarantees.
    pub fn new(
        base: (Index, Term),
        entries: impl IntoIterator<Item = Entry>,
        hard_state: HardState,
        conf_state: ConfState,
    ) -> Self {
        let mut log = Log {
            hard_state,
            conf_state,
            base,
            ..Log::default()
        };
        log.append(entries);
        log
    }

    /// Appends entries that are only on disk, by term and payload bytes. They must be applied, and
    /// no entry may be in memory yet.
    pub fn append_released(&mut self, entries: impl IntoIterator<Item = (Term, u64)>) {
        assert!(self.entries.is_empty(), "the newest entries are in memory");
        for (term, payload_bytes) in entries {
            let bytes = payload_bytes + ENTRY_OVERHEAD;
            self.bytes += bytes;
            self.kept.push_back(EntryInfo { term, bytes });
        }
    }

    /// Appends `entries`; the first one may replace the end of the log. Returns the first index
    /// that was replaced.
    pub fn append(&mut self, entries: impl IntoIterator<Item = Entry>) -> Option<Index> {
        let mut replaced = None;
        for entry in entries {
            let index = Index(entry.index);
            if index <= self.last().0 {
                replaced.get_or_insert(index);
                self.truncate(index);
            }
            assert_eq!(
                entry.index,
                self.last().0.0 + 1,
                "entries of a log are consecutive"
            );
            let bytes = entry_bytes(&entry);
            self.bytes += bytes;
            self.memory_bytes += bytes;
            self.kept.push_back(EntryInfo {
                term: Term(entry.term),
                bytes,
            });
            self.entries.push_back(entry);
        }
        replaced
    }

    fn truncate(&mut self, from: Index) {
        assert!(
            from >= self.memory_start(),
            "an applied entry was replaced: it was committed"
        );
        while self.last().0 >= from {
            let removed = self.kept.pop_back().zip(self.entries.pop_back());
            let (info, _) = removed.expect("the log is not empty above its base");
            self.bytes -= info.bytes;
            self.memory_bytes -= info.bytes;
        }
        debug_assert!(self.has_exact_sizes());
    }

    /// Removes the entries up to `through`, which a snapshot covers.
    pub fn compact(&mut self, through: Index) {
        while self.base.0 < through
            && let Some(info) = self.kept.pop_front()
        {
            self.base = (Index(self.base.0.0 + 1), info.term);
            self.bytes -= info.bytes;
            if self.entries.len() > self.kept.len() {
                self.entries.pop_front();
                self.memory_bytes -= info.bytes;
            }
        }
        debug_assert!(self.has_exact_sizes());
    }

    /// Removes entries up to `through` from memory, oldest first, until `memory_bytes` are left.
    /// They must be durable and applied.
    pub fn release(&mut self, through: Index, memory_bytes: u64) {
        while self.memory_bytes > memory_bytes
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= through.0)
        {
            self.memory_bytes -= entry_bytes(&entry);
        }
    }

    /// Clears the log and continues after a snapshot that replaced the state.
    pub fn reset_to_snapshot(&mut self, base: (Index, Term), conf_state: ConfState) {
        assert!(base.0 >= self.base.0, "a snapshot from before the log");
        self.kept.clear();
        self.entries.clear();
        (self.bytes, self.memory_bytes) = (0, 0);
        self.base = base;
        self.conf_state = conf_state;
    }

    /// Whether raft-rs has asked for entries that are only on disk, since the last call.
    pub fn missed(&self) -> bool {
        self.missed.take()
    }

    /// Makes entries available that were read back from the disk, until the next call. Ignores
    /// those that are not in the log any more.
    pub fn set_read_back(&mut self, mut entries: Vec<Entry>) {
        let is_kept = |entry: &Entry| {
            let info = self.info(Index(entry.index));
            info.is_some_and(|info| info.term.0 == entry.term)
        };
        let kept = entries.iter().take_while(|entry| is_kept(entry)).count();
        entries.truncate(kept);
        self.read_back = entries;
    }

    /// Sets the snapshot for followers that need one.
    pub fn set_snapshot(&mut self, snapshot: Snapshot) {
        self.snapshot = Some(snapshot);
    }

    /// Removes the snapshot because its file is corrupt.
    pub fn clear_snapshot(&mut self) {
        self.snapshot = None;
    }

    /// If `member` is added again, it gets no snapshot up to `index`, although that may list it.
    pub fn withhold_snapshots(&mut self, member: NodeId, index: Index) {
        self.removed.insert(member, index);
    }

    /// The snapshot for member `to`. None if the snapshot is from before `to` became a member: a
    /// node must not install a state in which it does not exist.
    pub fn snapshot_for(&self, to: NodeId) -> Option<&Snapshot> {
        self.snapshot.as_ref().filter(|snapshot| {
            let metadata = snapshot.get_metadata();
            let conf = metadata.get_conf_state();
            let is_listed = conf.voters.contains(&to.0) || conf.learners.contains(&to.0);
            let removed = self.removed.get(&to);
            is_listed && removed.is_none_or(|index| metadata.index > index.0)
        })
    }

    /// Index and term of the entry before the first one that is kept.
    pub fn base(&self) -> (Index, Term) {
        self.base
    }

    /// Index and term of the last entry, or of the base.
    pub fn last(&self) -> (Index, Term) {
        let index = Index(self.base.0.0 + self.kept.len() as u64);
        (
            index,
            self.kept.back().map_or(self.base.1, |info| info.term),
        )
    }

    /// The first entry in memory, or the next one if there is none.
    pub fn memory_start(&self) -> Index {
        let on_disk = self.kept.len() - self.entries.len();
        Index(self.base.0.0 + on_disk as u64 + 1)
    }

    /// Bytes of all kept entries.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes of the entries in memory.
    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Bytes of the entries after `index`.
    pub fn bytes_after(&self, index: Index) -> u64 {
        let count = self.last().0.0.saturating_sub(index.0);
        let newest_first = self.kept.iter().rev();
        let behind = newest_first.take(usize::try_from(count).unwrap_or(usize::MAX));
        behind.map(|info| info.bytes).sum()
    }

    /// Payload bytes of the entry at `index`, if it is kept.
    pub fn payload_bytes(&self, index: Index) -> Option<u64> {
        self.info(index).map(|info| info.bytes - ENTRY_OVERHEAD)
    }

    fn info(&self, index: Index) -> Option<&EntryInfo> {
        let place = index.0.checked_sub(self.base.0.0 + 1)?;
        self.kept.get(usize::try_from(place).ok()?)
    }

    /// The entry at `index`, if in memory.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let place = index.0.checked_sub(self.memory_start().0)?;
        self.entries.get(usize::try_from(place).ok()?)
    }

    /// The entry at `index`, if in memory or read back.
    fn available(&self, index: Index) -> Option<&Entry> {
        self.entry(index).or_else(|| {
            let first = self.read_back.first()?.index;
            let place = index.0.checked_sub(first)?;
            self.read_back.get(usize::try_from(place).ok()?)
        })
    }

    /// Panics if the entries in memory are not the end of the log. Takes constant time.
    pub(super) fn check_invariants(&self) {
        assert!(self.entries.len() <= self.kept.len());
        assert!(self.memory_bytes <= self.bytes);
        assert_eq!(self.kept.is_empty(), self.bytes == 0);
        assert_eq!(self.entries.is_empty(), self.memory_bytes == 0);
        if let Some((first, last)) = self.entries.front().zip(self.entries.back()) {
            assert_eq!(Index(first.index), self.memory_start());
            assert_eq!((Index(last.index), Term(last.term)), self.last());
        }
        // They could be replaced in the log before their next use.
        assert!(
            self.read_back.is_empty(),
            "entries stay after they were sent"
        );
    }

    /// Whether the sizes, which decide about snapshots and memory, are the sums of the entries.
    fn has_exact_sizes(&self) -> bool {
        self.bytes == self.kept.iter().map(|info| info.bytes).sum::<u64>()
            && self.memory_bytes == self.entries.iter().map(entry_bytes).sum::<u64>()
    }
}

/// Bytes that an entry counts for besides its payload.
const ENTRY_OVERHEAD: u64 = 32;

/// Bytes that an entry counts for.
pub(super) fn entry_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64 + ENTRY_OVERHEAD
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            self.conf_state.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.0.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut taken = Vec::new();
        let mut size = 0;
        for index in low..high {
            let entry = match self.available(Index(index)) {
                Some(entry) => entry,
                None if !taken.is_empty() => break,
                // Only followers need entries that are applied here.
                None if context.can_async() && Index(index) < self.memory_start() => {
                    self.missed.set(true);
                    return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
                }
                None => return Err(raft::Error::Store(StorageError::Unavailable)),
            };
            size += entry_bytes(entry);
            // At least one entry is returned, whatever its size, or a large one would block
            // replication.
            if size > limit && !taken.is_empty() {
                break;
            }
            taken.push(entry.clone());
        }
        Ok(taken)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.0.0 {
            return Ok(self.base.1.0);
        }
        if index < self.base.0.0 {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let info = self.info(Index(index));
        info.map(|info| info.term.0)
            .ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().0.0)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let offered = self.snapshot_for(NodeId(to));
        let newest = offered
            .filter(|snapshot| snapshot.get_metadata().index >= request_index)
            .cloned();
        // The replica takes a snapshot as soon as a follower waits for one.
        newest.ok_or(raft::Error::Store(
            StorageError::SnapshotTemporarilyUnavailable,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            data: vec![7; 10].into(),
            ..Entry::default()
        }
    }

    fn log() -> Log {
        let entries = (3..=6).map(|index| entry(index, 1));
        Log::new(
            (Index(2), Term(1)),
            entries,
            HardState::default(),
            ConfState::default(),
        )
    }

    #[test]
    fn a_member_that_returns_gets_no_snapshot_from_before_its_removal() {
        let mut log = log();
        log.withhold_snapshots(NodeId(2), Index(5));
        for (index, is_offered) in [(4, false), (6, true)] {
            let mut snapshot = Snapshot::default();
            snapshot.mut_metadata().index = index;
            snapshot.mut_metadata().mut_conf_state().learners = vec![2, 3];
            log.set_snapshot(snapshot);

            assert_eq!(log.snapshot_for(NodeId(2)).is_some(), is_offered);
            assert!(log.snapshot_for(NodeId(3)).is_some());
        }
    }

    #[test]
    fn append_replaces_conflicting_entries() {
        let mut log = log();
        assert_eq!(log.append([entry(5, 2)]), Some(Index(5)));
        assert_eq!(log.last(), (Index(5), Term(2)));
        assert_eq!(log.term(4), Ok(1));
        assert!(log.term(6).is_err());
    }

    #[test]
    fn compaction_moves_the_base_and_keeps_its_term() {
        let mut log = log();
        assert_eq!(log.bytes_after(Index(4)), log.bytes() / 2);
        log.compact(Index(4));
        assert_eq!(log.base(), (Index(4), Term(1)));
        assert_eq!(log.first_index(), Ok(5));
        assert_eq!(log.term(4), Ok(1));
        assert_eq!(
            log.term(3),
            Err(raft::Error::Store(StorageError::Compacted))
        );
        log.compact(Index(99));
        assert_eq!((log.last(), log.bytes()), ((Index(6), Term(1)), 0));
    }

    #[test]
    fn a_read_gives_at_least_one_entry_and_respects_the_limit() {
        let log = log();
        let context = || GetEntriesContext::empty(false);
        assert_eq!(
            log.entries(3, 7, 1, context()).map(|list| list.len()),
            Ok(1)
        );
        assert_eq!(
            log.entries(3, 7, 90, context()).map(|list| list.len()),
            Ok(2)
        );
        assert_eq!(
            log.entries(3, 7, None, context()).map(|list| list.len()),
            Ok(4)
        );
        assert!(log.entries(2, 7, None, context()).is_err());
    }

    #[test]
    fn released_entries_are_read_back_for_followers() {
        let mut log = log();
        let each = log.bytes() / 4;
        log.release(Index(5), each * 3);
        assert_eq!(
            (log.memory_start(), log.memory_bytes()),
            (Index(4), each * 3)
        );
        log.release(Index(5), 0);
        assert_eq!((log.memory_start(), log.bytes()), (Index(6), each * 4));
        assert_eq!((log.term(4), log.bytes_after(Index(4))), (Ok(1), each * 2));
        let read = |log: &Log, low| {
            let entries = log.entries(low, 7, None, GetEntriesContext::empty(true));
            entries.map(|list| Vec::from_iter(list.iter().map(|entry| entry.index)))
        };
        let later = raft::Error::Store(StorageError::LogTemporarilyUnavailable);
        assert_eq!(read(&log, 4), Err(later));
        assert!(log.missed() && !log.missed());
        log.set_read_back(vec![entry(3, 1), entry(4, 1), entry(5, 9)]);
        assert_eq!(read(&log, 4), Ok(vec![4]), "entry 5 was replaced");
        log.set_read_back(vec![entry(4, 1), entry(5, 1)]);
        assert_eq!(read(&log, 4), Ok(vec![4, 5, 6]));
        log.compact(Index(4));
        assert_eq!((log.base(), log.bytes()), ((Index(4), Term(1)), each * 2));
        log.compact(Index(6));
        assert_eq!((log.bytes(), log.memory_bytes()), (0, 0));
    }

    #[test]
    fn a_snapshot_is_only_sent_to_its_members() {
        let mut log = log();
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = 4;
        snapshot
            .mut_metadata()
            .set_conf_state(ConfState::from((vec![1, 2], vec![4])));
        log.set_snapshot(snapshot);
        assert!(log.snapshot(0, 1).is_ok() && log.snapshot(0, 4).is_ok());
        let unavailable = raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable);
        assert_eq!(log.snapshot(0, 5), Err(unavailable));
    }

    #[test]
    #[should_panic(expected = "consecutive")]
    fn a_gap_is_a_bug() {
        log().append([entry(9, 1)]);
    }
}
