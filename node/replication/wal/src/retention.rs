//! Tracks which segments hold records that are still needed. Keeps positions, not data.
//!
//! [`Retention::apply`] is the only place that defines how records supersede each other. Recovery
//! and append both use it, so they cannot disagree. Pure: no files.

use super::record::{Entry, Genesis, HardState, Record, SnapshotMark};
use super::trim::entry_bytes;
use base::types::{GroupId, Index, Term};
use std::collections::BTreeMap;

/// Consecutive entries of one term in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryRange {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) term: Term,
    /// Segment in which the batch of these entries begins.
    pub(super) segment: u64,
    /// They have at least so many bytes.
    pub(super) bytes_min: u64,
}

/// A group with needed entries in old segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlowGroup {
    pub(super) group: GroupId,
    /// The first and the last needed entry.
    pub(super) entries: (Index, Index),
    /// These entries have at least so many bytes.
    pub(super) bytes_min: u64,
    /// Oldest segment with one of them.
    pub(super) segment: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Group {
    /// Entries, ascending and without gaps.
    ranges: Vec<EntryRange>,
    /// Newest hard state and its segment.
    hard_state: Option<(HardState, u64)>,
    /// Newest snapshot mark and its segment.
    mark: Option<(SnapshotMark, u64)>,
    /// Entries up to this index are no longer needed.
    released: u64,
    /// Entries up to this index are released as soon as a mark covers them.
    to_release: u64,
}

/// What a record did to the group's entries, for callers that keep the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Unchanged,
    /// All entries from this index on were removed.
    TruncatedFrom(Index),
    /// All entries were removed.
    Cleared,
}

/// All groups, and the genesis record.
#[derive(Clone, Debug, Default)]
pub(super) struct Retention {
    /// Newest genesis record and its segment.
    genesis: Option<(Genesis, u64)>,
    groups: BTreeMap<GroupId, Group>,
}

impl Group {
    fn first(&self) -> Option<u64> {
        self.ranges.first().map(|run| run.first)
    }

    fn last(&self) -> Option<u64> {
        self.ranges.last().map(|run| run.last)
    }

    /// The last index that a snapshot covers; zero for none.
    fn snapshot_index(&self) -> u64 {
        self.mark.map_or(0, |(mark, _)| mark.index.0)
    }

    /// Rejects entries that would leave a gap or change what a snapshot covers.
    fn check_entries(&self, entries: &[Entry]) -> Result<(), String> {
        let first = entries.first().ok_or("no entries in an entries record")?;
        let next = self.last().unwrap_or(self.snapshot_index()) + 1;
        if first.index.0 > next || first.index.0 <= self.snapshot_index() {
            let base = self.snapshot_index();
            let index = first.index;
            return Err(format!(
                "entries starting at {index} do not continue the log: the snapshot ends at {base}, the next index is {next}"
            ));
        }
        let consecutive = entries
            .windows(2)
            .all(|two| two[0].index.0.checked_add(1) == Some(two[1].index.0));
        if !consecutive {
            return Err("entries are not consecutive".to_owned());
        }
        Ok(())
    }

    /// Adds entries. A gap is only possible in a corrupt log.
    fn add_entries(&mut self, entries: &[Entry], segment: u64) -> Result<Effect, String> {
        let first = entries.first().ok_or("no entries in an entries record")?;
        let from = first.index.0;
        if self.last().is_some_and(|last| from > last + 1) {
            let last = self.last().unwrap_or_default();
            return Err(format!("gap between entries {last} and {from}"));
        }
        self.truncate_from(from);
        for entry in entries {
            self.push(entry, segment);
        }
        Ok(Effect::TruncatedFrom(first.index))
    }

    fn push(&mut self, entry: &Entry, segment: u64) {
        match self.ranges.last_mut() {
            Some(run) if run.term == entry.term && run.segment == segment => {
                run.last = entry.index.0;
                run.bytes_min += entry_bytes(entry);
            }
            _ => self.ranges.push(EntryRange {
                first: entry.index.0,
                last: entry.index.0,
                term: entry.term,
                segment,
                bytes_min: entry_bytes(entry),
            }),
        }
    }

    fn truncate_from(&mut self, from: u64) {
        self.ranges.retain(|run| run.first < from);
        if let Some(run) = self.ranges.last_mut()
            && run.last >= from
        {
            run.last = from - 1;
            run.bytes_min = 0; // Not known any more.
        }
    }

    /// Sets the mark. The entries stay if they include the marked entry or begin after the mark.
    fn set_mark(&mut self, mark: SnapshotMark, segment: u64) -> Effect {
        self.mark = Some((mark, segment));
        let at = mark.index.0;
        self.released = self.released.max(self.to_release.min(at));
        let stays = match (self.first(), self.last()) {
            (None, _) => true,
            (Some(first), _) if first > at => true,
            (_, Some(last)) if last < at => false,
            _ => self.term_at(at) == Some(mark.term),
        };
        if stays {
            return Effect::Unchanged;
        }
        self.ranges.clear();
        Effect::Cleared
    }

    fn term_at(&self, index: u64) -> Option<Term> {
        let run = self
            .ranges
            .iter()
            .find(|run| (run.first..=run.last).contains(&index))?;
        Some(run.term)
    }

    /// Panics if the entries have a gap, or if some are released that no snapshot covers.
    fn check_invariants(&self) {
        assert!(self.released <= self.snapshot_index());
        assert!(
            self.first()
                .is_none_or(|first| first <= self.snapshot_index() + 1)
        );
        assert!(self.ranges.iter().all(|range| range.first <= range.last));
        for pair in self.ranges.windows(2) {
            assert_eq!(pair[0].last + 1, pair[1].first);
            // Segments are deleted from the front, so this must never open a gap.
            assert!(pair[0].segment <= pair[1].segment);
        }
    }

    /// First entry that is still needed, if any.
    fn first_needed(&self) -> Option<u64> {
        let first = self.first()?.max(self.released + 1);
        (first <= self.last()?).then_some(first)
    }

    /// Oldest segment with an entry that is still needed.
    fn oldest_needed(&self) -> Option<u64> {
        let needed = self.ranges.iter().filter(|run| run.last > self.released);
        needed.map(|run| run.segment).min()
    }
}

impl Retention {
    /// Applies `record`, which is stored in `segment`.
    pub(super) fn apply(&mut self, record: &Record, segment: u64) -> Result<Effect, String> {
        match record {
            Record::Genesis(genesis) => self.genesis = Some((genesis.clone(), segment)),
            Record::Entries { group, entries } => {
                let group = self.groups.entry(*group).or_default();
                return group.add_entries(entries, segment);
            }
            Record::HardState { group, state } => {
                self.groups.entry(*group).or_default().hard_state = Some((*state, segment));
            }
            Record::SnapshotMark { group, mark } => {
                let group = self.groups.entry(*group).or_default();
                return Ok(group.set_mark(*mark, segment));
            }
            Record::Restart { group } => {
                self.groups.entry(*group).or_default().ranges.clear();
                return Ok(Effect::Cleared);
            }
            Record::Removal { group } => {
                // Empty, not absent: [`Retention::commit`] must see that it was removed.
                self.groups.insert(*group, Group::default());
                return Ok(Effect::Cleared);
            }
            Record::Note(_) => {}
        }
        Ok(Effect::Unchanged)
    }

    /// Computes the changes that appending `records` to `segment` makes, without applying them.
    pub(super) fn stage(&self, records: &[Record], segment: u64) -> Result<Retention, String> {
        let mut staged = Retention::default();
        for record in records {
            if let Some(id) = group_of(record) {
                let known = || self.groups.get(&id).cloned().unwrap_or_default();
                let group = staged.groups.entry(id).or_insert_with(known);
                check(group, record).map_err(|why| format!("group {}: {why}", id.0))?;
            }
            staged.apply(record, segment)?;
        }
        Ok(staged)
    }

    /// Indexes in `records` of the marks that empty their group's log.
    pub(super) fn marks_that_restart(&self, records: &[Record]) -> Vec<usize> {
        let mut ahead = Retention::default();
        let mut restarts = Vec::new();
        if !records
            .iter()
            .any(|record| matches!(record, Record::SnapshotMark { .. }))
        {
            return restarts;
        }
        for id in records.iter().filter_map(group_of) {
            let group = self.groups.get(&id).cloned().unwrap_or_default();
            ahead.groups.insert(id, group);
        }
        for (place, record) in records.iter().enumerate() {
            let is_mark = matches!(record, Record::SnapshotMark { .. });
            if ahead.apply(record, 0) == Ok(Effect::Cleared) && is_mark {
                restarts.push(place);
            }
        }
        restarts
    }

    /// Applies the changes that [`Retention::stage`] computed.
    pub(super) fn commit(&mut self, staged: Retention) {
        for (id, group) in staged.groups {
            if cfg!(debug_assertions) {
                group.check_invariants();
            }
            if group == Group::default() {
                self.groups.remove(&id);
            } else {
                self.groups.insert(id, group);
            }
        }
        self.genesis = staged.genesis.or(self.genesis.take());
    }

    /// Marks the group's entries up to `through` as no longer needed, limited to what a snapshot
    /// covers.
    pub(super) fn release(&mut self, group: GroupId, through: Index) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.to_release = through.0;
            group.released = group.released.max(through.0.min(group.snapshot_index()));
            assert!(group.released <= group.snapshot_index());
        }
    }

    /// The ranges that contain entries of `group` from `first` to `last`, ascending.
    pub(super) fn locate(&self, group: GroupId, first: Index, last: Index) -> Vec<EntryRange> {
        let Some(group) = self.groups.get(&group) else {
            return Vec::new();
        };
        let ranges = group.ranges.iter().copied();
        ranges
            .filter(|range| range.last >= first.0 && range.first <= last.0)
            .collect()
    }

    /// The last entry of `group` that a snapshot covers, and the segment of the next one.
    pub(super) fn segment_after_mark(&self, group: GroupId) -> (Index, Option<u64>) {
        let Some(group) = self.groups.get(&group) else {
            return (Index(0), None);
        };
        let mark = group.snapshot_index();
        let place = group.ranges.partition_point(|range| range.last <= mark);
        let next = group.ranges.get(place);
        (Index(mark), next.map(|range| range.segment))
    }

    /// Whether one group could keep segments alive that others do not need.
    pub(super) fn has_many_groups(&self) -> bool {
        let groups = self.groups.values();
        groups.filter(|group| **group != Group::default()).count() > 1
    }

    /// Groups with needed entries in segments before `before`.
    pub(super) fn slow_groups(&self, before: u64) -> Vec<SlowGroup> {
        let groups = self.groups.iter();
        let slow = groups.filter(|(_, group)| group.oldest_needed().is_some_and(|at| at < before));
        let describe = |(id, group): (&GroupId, &Group)| {
            let (first, last) = (group.first_needed()?, group.last()?);
            let whole = group.ranges.iter().filter(|range| range.first >= first);
            Some(SlowGroup {
                group: *id,
                entries: (Index(first), Index(last)),
                bytes_min: whole.map(|range| range.bytes_min).sum(),
                segment: group.oldest_needed()?,
            })
        };
        slow.filter_map(describe).collect()
    }

    /// Removes entries that the group needs no more from `entries`, which were read from the log.
    /// Removes all if they are not its last ones any more: replayed after newer entries, they would
    /// replace those.
    pub(super) fn keep_needed(&self, group: GroupId, entries: &mut Vec<Entry>) {
        let group = self.groups.get(&group);
        let end = group.and_then(|group| Some((group.last()?, group.term_at(group.last()?)?)));
        let first = group.and_then(Group::first_needed);
        let read = entries.last().map(|last| (last.index.0, last.term));
        match first {
            Some(first) if end == read => entries.retain(|entry| entry.index.0 >= first),
            _ => entries.clear(),
        }
    }

    /// Oldest segment with an entry that some group still needs.
    pub(super) fn oldest_needed(&self) -> Option<u64> {
        self.groups.values().filter_map(Group::oldest_needed).min()
    }

    /// The newest genesis record, hard states and marks in segments before `before`, which must be
    /// written again.
    pub(super) fn small_records(&self, before: u64) -> Vec<Record> {
        let mut records = Vec::new();
        let genesis = self.genesis.iter().filter(|(_, at)| *at < before);
        records.extend(genesis.map(|(genesis, _)| Record::Genesis(genesis.clone())));
        for (id, retained) in &self.groups {
            let group = *id;
            let mark = retained.mark.iter().filter(|(_, at)| *at < before);
            records.extend(mark.map(|&(mark, _)| Record::SnapshotMark { group, mark }));
            let state = retained.hard_state.iter().filter(|(_, at)| *at < before);
            records.extend(state.map(|&(state, _)| Record::HardState { group, state }));
        }
        records
    }

    /// Records that `entries` were rewritten, unchanged, into `segment`.
    pub(super) fn entries_rewritten(&mut self, group: GroupId, entries: &[Entry], segment: u64) {
        if let (Some(group), Some(first)) = (self.groups.get_mut(&group), entries.first()) {
            // In a replay they replace all entries after them, so there must be none.
            assert_eq!(entries.last().map(|last| last.index.0), group.last());
            assert_eq!(group.term_at(first.index.0), Some(first.term));
            group.truncate_from(first.index.0);
            for entry in entries {
                group.push(entry, segment);
            }
        }
    }

    /// Records that the small records of segments before `before` were rewritten into `segment`.
    pub(super) fn small_records_rewritten(&mut self, before: u64, segment: u64) {
        assert!(segment >= before, "the copies would be deleted, too");
        let groups = self.groups.values_mut();
        let places = groups.flat_map(|group| {
            let mark = group.mark.as_mut().map(|(_, at)| at);
            mark.into_iter()
                .chain(group.hard_state.as_mut().map(|(_, at)| at))
        });
        let genesis = self.genesis.as_mut().map(|(_, at)| at);
        for at in places.chain(genesis).filter(|at| **at < before) {
            *at = segment;
        }
    }

    /// Removes entries in segments before `first`, which were deleted.
    pub(super) fn segments_removed(&mut self, first: u64) {
        for group in self.groups.values_mut() {
            group.ranges.retain(|run| run.segment >= first);
        }
    }

    /// Fails if a group has a gap between its snapshot and its first entry.
    pub(super) fn check_gaps(&self) -> Result<(), String> {
        for (id, group) in &self.groups {
            let base = group.snapshot_index();
            if let Some(first) = group.first().filter(|first| *first > base + 1) {
                return Err(format!(
                    "group {}: the snapshot ends at {base}, but the log begins at {first}",
                    id.0
                ));
            }
        }
        Ok(())
    }
}

/// The group that `record` belongs to.
fn group_of(record: &Record) -> Option<GroupId> {
    match record {
        Record::Entries { group, .. }
        | Record::HardState { group, .. }
        | Record::SnapshotMark { group, .. }
        | Record::Restart { group }
        | Record::Removal { group } => Some(*group),
        Record::Genesis(_) | Record::Note(_) => None,
    }
}

/// Rejects a record that contradicts the group's log.
fn check(group: &Group, record: &Record) -> Result<(), String> {
    match record {
        Record::Entries { entries, .. } => group.check_entries(entries),
        Record::SnapshotMark { mark, .. } if mark.index.0 < group.snapshot_index() => Err(format!(
            "snapshot mark {} is older than {}",
            mark.index,
            group.snapshot_index()
        )),
        _ => Ok(()),
    }
}
