//! Reads the entries of all slow groups of a trim in one pass.
//!
//! A pass reads a segment at most once, and only if it has wanted entries or belongs to a chain
//! that has some. So its cost does not depend on the number of groups.

use super::anchor::Claim;
use super::disk::Dir;
use super::read::Collector;
use super::record::{Entry, Record};
use super::retention::{Retention, SlowGroup};
use super::scan::{BatchLocation, read_segments};
use base::types::GroupId;
use std::collections::{BTreeMap, BTreeSet};

/// The segments that do not begin in the middle of a chain, with their first batches.
pub(super) type Starts = BTreeMap<u64, u64>;

/// Which group is left out when the entries that were read exceed the budget.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum GivesWay {
    #[default]
    Last,
    /// So a group that is longer than estimated does not push out all shorter ones.
    Longest,
}

/// Groups whose entries share a budget.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// By priority.
    collectors: BTreeMap<usize, Collector>,
    gives_way: GivesWay,
    /// Keys of `collectors`.
    places: BTreeMap<GroupId, usize>,
    /// Size of all collected entries.
    bytes: u64,
    bytes_max: u64,
    /// Groups whose entries do not fit or cannot be read.
    pub(super) left_out: Vec<GroupId>,
}

impl Selection {
    /// Selects those of `groups` that may fit into `bytes_max`, in their order.
    pub(super) fn new(
        retention: &Retention,
        groups: &[SlowGroup],
        bytes_max: u64,
        gives_way: GivesWay,
    ) -> Self {
        let mut selection = Selection {
            gives_way,
            bytes_max,
            ..Selection::default()
        };
        let mut budget = bytes_max;
        for (place, slow) in groups.iter().enumerate() {
            if slow.bytes_min > budget {
                selection.left_out.push(slow.group);
                continue;
            }
            budget -= slow.bytes_min;
            let (first, last) = slow.entries;
            let collector = Collector::new(retention, slow.group, first, last, u64::MAX);
            selection.collectors.insert(place, collector);
            selection.places.insert(slow.group, place);
        }
        selection
    }

    pub(super) fn is_empty(&self) -> bool {
        self.collectors.is_empty()
    }

    /// Makes the next pass add the entries that the groups have got since the last one. Leaves
    /// groups whose entries were replaced to the next trim.
    pub(super) fn continue_to_end(&mut self, retention: &Retention) {
        let collectors = &mut self.collectors;
        collectors.retain(|_, collector| collector.continue_to_end(retention));
        self.bytes = collectors.values().map(Collector::size).sum();
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = (GroupId, Vec<Entry>)> {
        let collectors = self.collectors.into_values();
        collectors.map(|collector| (collector.group, collector.entries))
    }

    /// Takes the entries of a record. The real size of a group is only known now, so this also
    /// keeps the memory within the budget.
    fn add(&mut self, place: usize, batch: BatchLocation, entries: Vec<Entry>) {
        let Some(collector) = self.collectors.get_mut(&place) else {
            return;
        };
        self.bytes -= collector.size();
        collector.add(batch, entries);
        self.bytes += collector.size();
        if collector.size() > self.bytes_max {
            self.leave_out(place);
        }
        while self.bytes > self.bytes_max
            && let Some(next) = self.next_to_give_way()
        {
            self.leave_out(next);
        }
    }

    fn next_to_give_way(&self) -> Option<usize> {
        let found = match self.gives_way {
            GivesWay::Last => self.collectors.last_key_value(),
            GivesWay::Longest => self
                .collectors
                .iter()
                .max_by_key(|(_, collector)| collector.size()),
        };
        found.map(|(place, _)| *place)
    }

    fn leave_out(&mut self, place: usize) {
        if let Some(collector) = self.collectors.remove(&place) {
            self.bytes -= collector.size();
            self.left_out.push(collector.group);
        }
    }

    fn leave_out_incomplete(&mut self) {
        let all = self.collectors.iter();
        let incomplete = all.filter(|(_, collector)| !collector.is_complete());
        for place in Vec::from_iter(incomplete.map(|(place, _)| *place)) {
            self.leave_out(place);
        }
    }
}

/// Reads the entries of all `selections`. Afterwards each of their groups is complete or left out.
pub(super) fn read_pass(dir: &Dir, starts: &Starts, mut selections: [&mut Selection; 2]) {
    let collectors = selections
        .iter()
        .flat_map(|selection| selection.collectors.values());
    // A chain can only be read from its beginning.
    let wanted: BTreeSet<(&u64, &u64)> = collectors
        .flat_map(Collector::segments)
        .filter_map(|segment| starts.range(..=segment).next_back())
        .collect();
    let mut buffer = Vec::new();
    for (&segment, &first_batch) in wanted {
        if selections.iter().all(|selection| selection.is_empty()) {
            break;
        }
        let mut visit = |batch: BatchLocation, record: Record| {
            if let Record::Entries { group, entries } = record {
                let mut all = selections.iter_mut();
                let found =
                    all.find_map(|selection| Some((*selection.places.get(&group)?, selection)));
                if let Some((place, selection)) = found {
                    selection.add(place, batch, entries);
                }
            }
            Ok(())
        };
        let start = Claim {
            first_segment: segment,
            first_batch,
            ..Claim::default()
        };
        // This also reads the segments in which its chain continues. After an error, only the
        // groups with entries in them are incomplete.
        let read = read_segments(dir, start, segment, &mut buffer, &mut visit, &|| false);
        drop(read);
    }
    for selection in selections {
        selection.leave_out_incomplete();
    }
}
