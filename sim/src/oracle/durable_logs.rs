//! The durable contents of each node's logs, read from the pages that syncs wrote, not from what
//! the node reports.
//!
//! This is a second reader of `docs/internals/formats/wal-v1.md`. It processes each page once, when
//! it becomes durable, so the state can be checked after every message. It keeps entries that were
//! trimmed from the log, and detects a new log by a different first batch. If a disk lied about a
//! sync, it has more than the disk.

use base::types::{CONTROL_GROUP, GroupId, Index, NodeId, Term};
use bytes::Bytes;
use simdisk::{SyncedPage, disk};
use std::collections::BTreeMap;
use wal::{Record, decode};
use xxhash_rust::xxh3::xxh3_64;

const LOG: &str = "/wal/";
/// The log that all partitions of a node share.
const SHARED_LOG: &str = "manager/groups/log/";
/// The entry that founds a cluster: its state is in the log itself, without a snapshot.
const FOUNDING: Index = Index(1);
/// Folder of the snapshots on a node's disk.
const SNAPSHOTS: &str = "manager/snapshots";
const SECTOR: usize = 512;
/// Bytes before a sector's payload.
const HEADER: usize = 40;
/// Supported version of the format.
const VERSION: u8 = 1;

/// The last entry of the newest durable snapshot on the disk of `name`; zero if there is none.
pub fn newest_snapshot(name: &str) -> Index {
    let files = disk(name).durable_files(SNAPSHOTS);
    let ends = files.iter().filter_map(|file| file.get(..20)?.parse().ok());
    ends.map(Index).max().unwrap_or_default()
}

/// Durable contents of a log.
#[derive(Clone, Debug, Default)]
pub struct DurableLog {
    /// Owner of the log; zero until that is written.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The vote in the current term; zero for none.
    pub vote: NodeId,
    /// The highest entry that the log records as committed.
    pub commit: Index,
    /// Last entry of the newest snapshot.
    pub snapshot_mark: (Index, Term),
    /// A snapshot mark without a durable snapshot.
    pub missing_snapshot: Option<Index>,
    /// Terms of the entries, by index.
    terms: BTreeMap<Index, Term>,
    /// Only for partitions.
    payloads: BTreeMap<(Index, Term), Bytes>,
}

impl DurableLog {
    /// The last entry, in the log or in a snapshot.
    pub fn last(&self) -> Index {
        let last = self.terms.last_key_value().map(|(index, _)| *index);
        last.unwrap_or_default().max(self.snapshot_mark.0)
    }

    /// Whether the entry `index` is durable; with this `term`, if it is known.
    pub fn holds(&self, index: Index, term: Option<Term>) -> bool {
        match self.terms.get(&index) {
            Some(found) => term.is_none_or(|term| term == *found),
            None => index <= self.snapshot_mark.0,
        }
    }

    /// Applies a record.
    fn apply(&mut self, record: Record) {
        match record {
            Record::Genesis(genesis) => self.id = genesis.node_id,
            Record::HardState { state, .. } => {
                (self.term, self.vote) = (state.term, state.vote);
                self.commit = self.commit.max(state.commit);
            }
            Record::Entries { entries, .. } => {
                if let Some(first) = entries.first() {
                    self.terms.split_off(&first.index);
                }
                let terms = entries.into_iter().map(|entry| (entry.index, entry.term));
                self.terms.extend(terms);
            }
            Record::SnapshotMark { mark, .. } => {
                let first = self.terms.first_key_value().map(|(index, _)| *index);
                let follows = first.is_none_or(|first| first > mark.index);
                if !follows && self.terms.get(&mark.index) != Some(&mark.term) {
                    self.terms.clear();
                }
                self.snapshot_mark = (mark.index, mark.term);
                self.commit = self.commit.max(mark.index);
            }
            Record::Restart { .. } => self.terms.clear(),
            _ => {}
        }
    }
}

/// A sector of a batch.
struct Sector<'a> {
    /// Segment for which it was written.
    segment: u64,
    /// Number of its batch.
    batch: u64,
    /// Its index in the batch.
    index: u32,
    /// Number of sectors of the batch.
    count: u32,
    /// Whether the payload continues in the next batch.
    continues: bool,
    payload: &'a [u8],
}

/// Parses a sector; none if it is blank or does not belong to a segment.
fn sector(bytes: &[u8]) -> Option<Sector<'_>> {
    let number = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let short = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
    let length = usize::from(u16::from_le_bytes([bytes[6], bytes[7]]));
    (bytes[4] == VERSION).then_some(Sector {
        segment: number(8)?,
        batch: number(16)?,
        index: short(32)?,
        count: short(36)?,
        continues: bytes[5] & 1 == 1,
        payload: bytes.get(HEADER..HEADER + length)?,
    })
}

/// A batch that waits for missing sectors, or for an earlier batch.
#[derive(Debug, Default)]
struct PartialBatch {
    /// Number of sectors.
    count: u32,
    /// Whether the payload continues in the next batch.
    continues: bool,
    /// File and segment.
    place: (u64, u64),
    /// Payload and hash, by index.
    sectors: BTreeMap<u32, (Vec<u8>, u64)>,
}

#[derive(Debug, Default)]
struct DiskLog {
    /// The owner, and the control group.
    durable: DurableLog,
    /// A removed replica stays here: what it has acknowledged may be applied later.
    partitions: BTreeMap<GroupId, DurableLog>,
    /// Number of the last processed batch.
    last_batch: u64,
    /// Hashes of the sectors of processed batches.
    hashes: BTreeMap<u64, Vec<u64>>,
    /// Batches that wait.
    waiting_batches: BTreeMap<u64, PartialBatch>,
    /// Payload of batches that continue.
    partial_payload: Vec<u8>,
    /// The newest segment that was seen in each file.
    segments: BTreeMap<u64, u64>,
    /// Files whose segment name is durable, with that segment.
    named: BTreeMap<u64, u64>,
    /// Whether a segment was removed.
    trimmed: bool,
}

impl DiskLog {
    /// Processes a page that became durable; true if the log is a new one.
    fn add_page(&mut self, page: &SyncedPage) -> bool {
        let sectors: Vec<(Sector<'_>, u64)> = page
            .bytes
            .as_chunks::<SECTOR>()
            .0
            .iter()
            .filter_map(|bytes| Some((sector(bytes)?, xxh3_64(bytes))))
            .collect();
        let newest = self.segments.entry(page.file).or_default();
        let here = sectors.iter().map(|(sector, _)| sector.segment).max();
        *newest = here.unwrap_or_default().max(*newest);
        let newest = *newest;
        let mut is_new = false;
        // Sectors of older segments are left from an earlier use of the file.
        for (sector, hash) in sectors
            .iter()
            .filter(|(sector, _)| sector.segment == newest)
        {
            is_new |= self.add_sector(page.file, sector, *hash);
        }
        is_new
    }

    /// Processes a sector; true if the log is a new one.
    fn add_sector(&mut self, file: u64, sector: &Sector<'_>, hash: u64) -> bool {
        let mut is_new = false;
        if sector.batch <= self.last_batch {
            let known = self.hashes.get(&sector.batch);
            if known.is_none_or(|known| known.get(sector.index as usize) == Some(&hash)) {
                return false;
            }
            // The log was rewritten from here on, with other contents.
            self.last_batch = sector.batch - 1;
            self.hashes.split_off(&sector.batch);
            self.waiting_batches.clear();
            self.partial_payload.clear();
            is_new = sector.batch == 1;
        }
        let part = self.waiting_batches.entry(sector.batch).or_default();
        if (part.count, part.place) != (sector.count, (file, sector.segment)) {
            *part = PartialBatch {
                count: sector.count,
                continues: sector.continues,
                place: (file, sector.segment),
                sectors: BTreeMap::new(),
            };
        }
        part.sectors
            .insert(sector.index, (sector.payload.to_vec(), hash));
        is_new
    }

    /// Processes all batches that are next in order.
    fn advance(&mut self, name: &str) {
        while let Some(part) = self.waiting_batches.remove(&(self.last_batch + 1)) {
            let is_whole = part.sectors.len() == part.count as usize;
            if !is_whole || !self.has_durable_name(name, part.place) {
                self.waiting_batches.insert(self.last_batch + 1, part);
                return;
            }
            self.last_batch += 1;
            let hashes = part.sectors.values().map(|(_, hash)| *hash).collect();
            self.hashes.insert(self.last_batch, hashes);
            for (payload, _) in part.sectors.into_values() {
                self.partial_payload.extend_from_slice(&payload);
            }
            if !part.continues {
                let records = decode(std::mem::take(&mut self.partial_payload).into());
                let records = records.expect("the log's own reader can read what was written");
                records
                    .into_iter()
                    .for_each(|record| self.apply_record(name, record));
            }
        }
    }

    /// Whether the file would have the name of its segment after a power loss.
    fn has_durable_name(&mut self, name: &str, (file, segment): (u64, u64)) -> bool {
        if self.named.get(&file) == Some(&segment) {
            return true;
        }
        let names = disk(name).durable_names();
        let is_named = |file, segment: u64| {
            let name = names.get(&file).and_then(|name| name.strip_suffix(".wal"));
            name.and_then(|name| name.parse().ok()) == Some(segment)
        };
        // Pages are processed late, so an idle node may have trimmed the segment already. The sync
        // that named a later one covered the whole directory.
        let mut places = self.waiting_batches.values().map(|part| part.place);
        if is_named(file, segment) || places.any(|(file, at)| at > segment && is_named(file, at)) {
            self.trimmed |= self.named.iter().any(|(file, at)| !is_named(*file, *at));
            self.named.retain(|file, at| is_named(*file, *at));
            self.named.insert(file, segment);
        }
        self.named.get(&file) == Some(&segment)
    }

    /// Applies a record. A snapshot mark allows the log to drop what the snapshot covers, so a
    /// snapshot must be durable.
    fn apply_record(&mut self, name: &str, record: Record) {
        if let Record::HardState { group, .. }
        | Record::Entries { group, .. }
        | Record::SnapshotMark { group, .. }
        | Record::Restart { group } = &record
            && *group != CONTROL_GROUP
        {
            let log = self.partitions.entry(*group).or_default();
            if let Record::Entries { entries, .. } = &record {
                for entry in entries {
                    log.payloads
                        .insert((entry.index, entry.term), entry.data.clone());
                }
            }
            return log.apply(record);
        }
        let before = self.durable.snapshot_mark.0;
        self.durable.apply(record);
        let mark = self.durable.snapshot_mark.0;
        if mark > before && mark > FOUNDING {
            self.durable.missing_snapshot = (newest_snapshot(name) < mark).then_some(mark);
        }
    }

    /// Whether `pages`, from an interrupted sync, contain a vote that is not durable.
    fn has_new_vote(&self, pages: &[SyncedPage]) -> bool {
        let mut payloads: BTreeMap<(u64, u32), Vec<u8>> = BTreeMap::new();
        let sectors = pages
            .iter()
            .flat_map(|page| page.bytes.as_chunks::<SECTOR>().0)
            .filter_map(|bytes| sector(bytes));
        for sector in sectors.filter(|sector| sector.batch > self.last_batch) {
            payloads.insert((sector.batch, sector.index), sector.payload.to_vec());
        }
        let whole: Vec<u8> = payloads.into_values().flatten().collect();
        let is_vote = |record: &Record| match record {
            Record::HardState { state, .. } => {
                state.vote.0 != 0
                    && (state.term, state.vote) != (self.durable.term, self.durable.vote)
            }
            _ => false,
        };
        decode(whole.into()).is_ok_and(|records| records.iter().any(is_vote))
    }
}

/// The logs of all disks.
#[derive(Debug, Default)]
pub struct DurableLogs {
    /// By machine name.
    logs: BTreeMap<String, DiskLog>,
    shared_logs: BTreeMap<String, DiskLog>,
    /// Contents of replaced logs, by their owners.
    replaced: BTreeMap<NodeId, DurableLog>,
    /// Whether a segment was removed since this was last reset.
    pub trimmed: bool,
}

impl DurableLogs {
    /// Starts to follow the disk of `name`.
    pub fn follow(&mut self, name: &str) {
        if !self.logs.contains_key(name) {
            disk(name).record_syncs(LOG);
            disk(name).record_syncs(SHARED_LOG);
            self.logs.insert(name.to_owned(), DiskLog::default());
        }
    }

    /// The current durable contents of the log of `name`.
    pub fn log_of(&mut self, name: &str) -> Option<&DurableLog> {
        let log = self.logs.get_mut(name)?;
        let pages = disk(name).take_synced();
        for page in &pages {
            if page.part == SHARED_LOG {
                let shared = self.shared_logs.entry(name.to_owned()).or_default();
                if shared.add_page(page) {
                    shared.partitions.clear();
                }
                shared.advance(name);
                continue;
            }
            if log.add_page(page) {
                let held = std::mem::take(&mut log.durable);
                self.replaced.insert(held.id, held);
            }
            self.trimmed |= std::mem::take(&mut log.trimmed);
            log.advance(name);
        }
        Some(&log.durable)
    }

    /// The current durable contents of the log of member `id`, or the last ones if its disk was
    /// replaced.
    pub fn log_of_member(&mut self, id: NodeId) -> Option<&DurableLog> {
        // This runs for every Raft message, so the disk that had the member last time comes first.
        let last = self.logs.iter().find(|(_, log)| log.durable.id == id);
        let last = last.map(|(name, _)| name.clone());
        let found = last.filter(|name| self.holds(name, id)).or_else(|| {
            let names: Vec<String> = self.logs.keys().cloned().collect();
            names.into_iter().find(|name| self.holds(name, id))
        });
        match found {
            Some(name) => self.logs.get(&name).map(|log| &log.durable),
            None => self.replaced.get(&id),
        }
    }

    fn holds(&mut self, name: &str, id: NodeId) -> bool {
        self.log_of(name).is_some_and(|held| held.id == id)
    }

    /// The current durable contents of the replica of any group that member `id` has.
    pub fn replica(&mut self, id: NodeId, group: GroupId) -> Option<&DurableLog> {
        if group == CONTROL_GROUP {
            return self.log_of_member(id);
        }
        self.log_of_member(id);
        let mut logs = self.shared_logs.values();
        logs.find(|log| log.durable.id == id)?
            .partitions
            .get(&group)
    }

    /// The payload of a partition's entry, if any disk has it.
    pub fn payload(&self, group: GroupId, entry: (Index, Term)) -> Option<Bytes> {
        let mut logs = self.shared_logs.values();
        logs.find_map(|log| log.partitions.get(&group)?.payloads.get(&entry).cloned())
    }

    /// What the node on `name` has lost if it starts as `id` with this term and last entry,
    /// although its disk had more. None if the disk lied.
    pub fn lost_state(
        &mut self,
        name: &str,
        id: NodeId,
        (term, last): (Term, Index),
    ) -> Option<String> {
        if disk(name).has_lied() {
            return None;
        }
        self.log_of(name);
        let now = self.logs.get(name).map(|log| &log.durable)?;
        let now = Some(now).filter(|held| held.id == id);
        // A new log of the same member must contain what the old one did.
        let past = self.replaced.get(&id);
        for had in now.into_iter().chain(past) {
            if last < had.last() {
                return Some(format!("entries {} to {}", last.0 + 1, had.last()));
            }
            if term < had.term {
                return Some(format!("term {}", had.term));
            }
        }
        let (now, past) = (now?, past?);
        let is_gone = now.term == past.term && past.vote.0 != 0 && now.vote != past.vote;
        is_gone.then(|| format!("its vote for node {} in term {}", past.vote, past.term))
    }

    /// Whether the power of `name` failed during the sync of a vote.
    pub fn lost_unsynced_vote(&mut self, name: &str) -> bool {
        if !self.logs.contains_key(name) {
            return false;
        }
        let pages = disk(name).take_interrupted();
        pages.first().is_some_and(|page| page.part == LOG)
            && self.log_of(name).is_some()
            && self
                .logs
                .get(name)
                .is_some_and(|log| log.has_new_vote(&pages))
    }
}
