//! Reads a whole log: which batches it holds, where it ends, and whether synced data is missing.
//!
//! Batches are numbered without gaps and stored consecutively. Recovery accepts them in order and
//! stops at the first incomplete one. Every sector and the anchor also record the last synced batch
//! at the time they were written; the greatest such number is the *floor*. If reading stopped below
//! the floor, synced data is missing and the log is corrupt. Otherwise, everything after the end
//! was never acknowledged: a torn tail. A wrong checksum is corruption wherever a batch could have
//! been.
//!
//! This module only reads. `recover` repairs the log once the verdict is known.

use super::anchor::{AnchorFile, Claim};
use super::disk::Dir;
use super::record::{self, Record};
use super::sector::{Header, SECTOR, Sector, classify};
use super::{Corruption, Error, RecoveryStatus, anchor, segment};
use base::disk_error::is_unreadable;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) segment: u64,
    /// Index of the sector in the segment.
    pub(super) sector: u64,
}

impl Position {
    pub(super) fn offset(self) -> u64 {
        self.sector * SECTOR as u64
    }
}

/// An accepted batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchLocation {
    pub(super) batch: u64,
    /// Position of its first sector.
    pub(super) place: Position,
    /// Number of sectors.
    pub(super) count: u32,
}

/// A valid sector that belongs to no accepted batch.
#[derive(Clone, Copy, Debug)]
struct OrphanSector {
    place: Position,
    header: Header,
}

/// A live segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScannedSegment {
    /// First accepted batch in it.
    pub(super) first_batch: u64,
    /// True if that batch continues one of the previous segment.
    pub(super) chained: bool,
    /// Length of the file, bytes.
    pub(super) bytes: u64,
}

/// Result of reading a log.
#[derive(Debug)]
pub(super) struct Scan {
    /// The anchor's claim; `None` if there is no log.
    pub(super) claim: Option<Claim>,
    pub(super) verdict: RecoveryStatus,
    /// Segments with accepted batches, by number.
    pub(super) segments: BTreeMap<u64, ScannedSegment>,
    /// Every segment file, live or not.
    pub(super) files: Vec<u64>,
    /// The last accepted batch. If there is none, one less than the first expected batch.
    pub(super) last_batch: u64,
    /// Position of the next batch, unless it starts a new segment.
    pub(super) end: Position,
    /// Accepted batches that are not proven to be synced.
    pub(super) maybe_unsynced: Vec<BatchLocation>,
    /// Sectors to overwrite with zeros before the log is written to: a torn tail, and bad sectors
    /// in the way of later batches.
    pub(super) to_clear: Vec<Position>,
}

/// Reads the log in `dir` and passes every record of every accepted batch, in order, to `visit`. An
/// error of `visit` counts as corruption.
pub(super) fn scan(
    dir: &Dir,
    visit: &mut dyn FnMut(BatchLocation, Record) -> Result<(), String>,
) -> Result<Scan, Error> {
    let files = segment::list(dir).map_err(Error::reading("the directory"))?;
    let found = anchor::read(dir)?;
    // Only a directory with neither anchor nor segments is a new log. Segments without an anchor
    // are corruption: nothing proves that they are complete.
    if found == AnchorFile::Missing && files.is_empty() {
        return Ok(Scanner::new(Claim::default(), visit).finish(None, files));
    }
    let claim = match found {
        AnchorFile::Claim(claim) => claim,
        AnchorFile::Missing | AnchorFile::Unreadable => claim_without_anchor(dir, &files)?,
    };
    let mut scanner = Scanner::new(claim, visit);
    if !matches!(found, AnchorFile::Claim(_)) {
        scanner.damage(Position::default(), "the anchor file is missing or corrupt");
    }
    let mut bytes = Vec::new();
    // Files before the first segment were trimmed. A crash may have prevented their removal.
    for number in files.iter().filter(|at| **at >= claim.first_segment) {
        let opened = dir.file(&segment::name(*number), false);
        let read = opened.and_then(|file| match file {
            Some(file) => file.read_all(&mut bytes),
            None => Err(std::io::ErrorKind::NotFound.into()),
        });
        match read {
            Ok(()) => scanner.segment(*number, &bytes)?,
            // A bad sector does not go away. As an I/O error it would stop the node at every start;
            // as corruption it lets the node quarantine the log and rejoin.
            Err(error) if is_unreadable(&error) => {
                let at = Position {
                    segment: *number,
                    sector: 0,
                };
                scanner.damage(at, &format!("the file cannot be read: {error}"));
            }
            Err(error) => return Err(Error::reading("a segment")(error)),
        }
    }
    Ok(scanner.finish(Some(claim), files))
}

/// Reads the segments from the beginning of `start` to the segment `through`, and passes every
/// record to `visit`. Ends early at the first missing file, and after a segment if `is_done`. Does
/// not look for corruption: the log was checked when it was opened. `bytes` is a buffer.
pub(super) fn read_segments(
    dir: &Dir,
    start: Claim,
    through: u64,
    bytes: &mut Vec<u8>,
    visit: &mut dyn FnMut(BatchLocation, Record) -> Result<(), String>,
    is_done: &dyn Fn() -> bool,
) -> Result<(), Error> {
    let mut scanner = Scanner::new(start, visit);
    let mut number = start.first_segment;
    // A chain may continue in later segments.
    while (number <= through || scanner.chain.is_some()) && !is_done() {
        let opened = dir.file(&segment::name(number), false);
        let Some(file) = opened.map_err(Error::reading("a segment"))? else {
            return Ok(());
        };
        file.read_all(bytes).map_err(Error::reading("a segment"))?;
        scanner.segment(number, bytes)?;
        number += 1;
    }
    Ok(())
}

/// Builds a claim for a log without an anchor. The log is corrupt either way, but the remaining
/// files may still tell which node this was.
fn claim_without_anchor(dir: &Dir, files: &[u64]) -> Result<Claim, Error> {
    let mut claim = Claim::default();
    let Some(first) = files.first() else {
        return Ok(claim);
    };
    claim.first_segment = *first;
    let opened = dir.file(&segment::name(*first), false);
    let mut bytes = [0; SECTOR];
    if let Ok(Some(file)) = opened
        && file.read_at(&mut bytes, 0).is_ok()
        && let Sector::Valid(header, _) = classify(&bytes)
    {
        claim.first_batch = header.batch;
    }
    Ok(claim)
}

/// A chain of batches that is valid only as a whole.
struct Chain {
    /// The first batch of the chain.
    first: BatchLocation,
    /// Where the log ended before the chain.
    before: Position,
    /// Payload of the batches so far.
    payload: Vec<u8>,
}

struct Scanner<'a> {
    claim: Claim,
    visit: &'a mut dyn FnMut(BatchLocation, Record) -> Result<(), String>,
    /// Next batch to accept.
    next_batch: u64,
    /// Position of the next batch, if it is in the same segment as the last one.
    end: Position,
    /// Every batch up to this one is known to have been synced.
    floor: u64,
    /// A chain whose last batch was not read yet.
    chain: Option<Chain>,
    /// True after a record could not be decoded. No later batch is accepted.
    broken: bool,
    segments: BTreeMap<u64, ScannedSegment>,
    /// Accepted batches that no later sector has proven to be synced so far.
    unproven: Vec<BatchLocation>,
    /// Valid sectors outside the accepted batches: a torn tail, or what follows a corruption.
    orphans: Vec<OrphanSector>,
    /// Sectors with a wrong checksum, or with the number of a later segment.
    bad: Vec<Position>,
    damage: Option<Corruption>,
}

impl<'a> Scanner<'a> {
    fn new(
        claim: Claim,
        visit: &'a mut dyn FnMut(BatchLocation, Record) -> Result<(), String>,
    ) -> Self {
        Scanner {
            claim,
            visit,
            next_batch: claim.first_batch,
            end: Position {
                segment: claim.first_segment,
                sector: 0,
            },
            floor: claim.synced,
            chain: None,
            broken: false,
            segments: BTreeMap::new(),
            unproven: Vec::new(),
            orphans: Vec::new(),
            bad: Vec::new(),
            damage: None,
        }
    }

    /// Records a corruption. Only the first is kept, because later ones may be its consequences.
    fn damage(&mut self, at: Position, detail: &str) {
        self.damage.get_or_insert_with(|| Corruption {
            segment: at.segment,
            offset: at.offset(),
            detail: detail.to_owned(),
        });
    }

    fn segment(&mut self, number: u64, bytes: &[u8]) -> Result<(), Error> {
        self.check_length(number, bytes.len() as u64);
        let sectors = bytes.len() / SECTOR;
        let mut at = 0;
        // Read every sector, also past the first incomplete batch. A later sector may prove that
        // this batch had been synced, which turns a torn tail into corruption.
        while at < sectors {
            let place = Position {
                segment: number,
                sector: at as u64,
            };
            let here = classify(&bytes[at * SECTOR..][..SECTOR]);
            if let Sector::Valid(header, _) = here
                && self.expects(place, &header)
                && let Some(payload) = batch_payload(&header, &bytes[at * SECTOR..])
            {
                self.accept(place, &header, payload, bytes.len() as u64);
                at += header.count as usize;
            } else {
                self.record_unused(place, here)?;
                at += 1;
            }
        }
        Ok(())
    }

    /// Detects a truncated newest segment. The sectors that would prove the lost batches are gone
    /// with them, so only the length in the anchor can show it.
    fn check_length(&mut self, segment: u64, bytes: u64) {
        let expected = self.claim.newest_bytes;
        if segment == self.claim.newest_segment && bytes < expected {
            let sector = bytes / SECTOR as u64;
            let detail = format!("the file is truncated: it has {bytes} of {expected} bytes");
            self.damage(Position { segment, sector }, &detail);
        }
    }

    /// True if the next batch belongs here: directly after the last one, or at the start of the
    /// next segment.
    fn expects(&self, place: Position, header: &Header) -> bool {
        let behind = place == self.end;
        let next = place.sector == 0
            && !self.segments.is_empty()
            && Some(place.segment) == self.end.segment.checked_add(1);
        let first = header.segment == place.segment && header.index == 0;
        !self.broken && first && header.batch == self.next_batch && (behind || next)
    }

    /// Accepts a complete batch, and delivers its records unless its chain continues.
    fn accept(&mut self, place: Position, header: &Header, payload: Vec<u8>, bytes: u64) {
        let batch = BatchLocation {
            batch: header.batch,
            place,
            count: header.count,
        };
        self.segments
            .entry(place.segment)
            .or_insert(ScannedSegment {
                first_batch: batch.batch,
                chained: self.chain.is_some(),
                bytes,
            });
        self.next_batch += 1;
        let before = self.end;
        self.end = Position {
            segment: place.segment,
            sector: place.sector + u64::from(header.count),
        };
        self.floor = self.floor.max(header.synced);
        let floor = self.floor;
        self.unproven.retain(|location| location.batch > floor);
        self.unproven.push(batch);
        // A single batch is a chain of one. Records are delivered only at the end of the chain, so
        // that one append is recovered whole or not at all.
        let chain = match self.chain.take() {
            Some(mut chain) => {
                chain.payload.extend_from_slice(&payload);
                chain
            }
            None => Chain {
                first: batch,
                before,
                payload,
            },
        };
        if header.continues {
            self.chain = Some(chain);
        } else {
            self.deliver(chain.first, chain.payload);
        }
    }

    fn deliver(&mut self, batch: BatchLocation, payload: Vec<u8>) {
        let delivered = record::decode(payload.into())
            .map_err(|error| error.to_string())
            .and_then(|records| {
                let mut records = records.into_iter();
                records.try_for_each(|record| (self.visit)(batch, record))
            });
        // The checksums matched, so this is not a torn write. Skipping the batch would leave a hole
        // in the log, so nothing after it is accepted.
        if let Err(why) = delivered {
            self.broken = true;
            self.damage(batch.place, &why);
        }
    }

    /// Records a sector that belongs to no accepted batch.
    fn record_unused(&mut self, place: Position, sector: Sector<'_>) -> Result<(), Error> {
        match sector {
            Sector::Blank => {}
            // Not corruption: after a downgrade the log is intact and must not be quarantined.
            Sector::Newer(version) => {
                return Err(Error::NewerVersion {
                    file: segment::name(place.segment),
                    version,
                });
            }
            Sector::Valid(header, _) if header.segment == place.segment => {
                // Its own batch is not accepted, but its header still proves what had been synced.
                self.floor = self.floor.max(header.synced);
                self.orphans.push(OrphanSector { place, header });
            }
            // A stale sector of a recycled file. Files are only reused under greater numbers.
            Sector::Valid(header, _) if header.segment < place.segment => {}
            Sector::Valid(..) | Sector::Bad => self.bad.push(place),
        }
        Ok(())
    }

    fn finish(mut self, claim: Option<Claim>, files: Vec<u64>) -> Scan {
        self.drop_open_chain();
        let last_batch = self.next_batch.saturating_sub(1);
        // Only the first corruption is reported, so the most specific check comes first.
        self.check_bad_sectors();
        self.check_orphans(last_batch);
        self.check_floor(last_batch, &files);
        // The numbers of torn batches are used again, so their sectors must be cleared: a later
        // scan could mistake them for part of the new batch. Bad sectors after the end are harmless
        // now, but would count as corruption once the log reaches them.
        let loose = self.orphans.iter().map(|orphan| orphan.place);
        let rot = self.bad.iter().copied().filter(|at| *at >= self.end);
        let cut = loose.chain(rot).collect();
        let verdict = self.verdict(last_batch);
        let floor = self.floor;
        self.unproven.retain(|location| location.batch > floor);
        Scan {
            claim,
            verdict,
            segments: self.segments,
            files,
            last_batch,
            end: self.end,
            maybe_unsynced: self.unproven,
            to_clear: cut,
        }
    }

    /// Drops a chain without its last batch, as if it had never been written.
    fn drop_open_chain(&mut self) {
        let Some(Chain { first, before, .. }) = self.chain.take() else {
            return;
        };
        let all = std::mem::take(&mut self.unproven);
        let (kept, dropped): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|location| location.batch < first.batch);
        self.unproven = kept;
        for location in dropped {
            self.detach(location);
        }
        self.next_batch = first.batch;
        self.end = before;
        self.segments
            .retain(|_, segment| segment.first_batch < first.batch);
    }

    /// Turns the sectors of a dropped batch into orphans, so that the repair clears them.
    fn detach(&mut self, location: BatchLocation) {
        for index in 0..location.count {
            let place = Position {
                segment: location.place.segment,
                sector: location.place.sector + u64::from(index),
            };
            let header = Header {
                segment: place.segment,
                batch: location.batch,
                synced: 0,
                continues: true,
                index,
                count: location.count,
            };
            self.orphans.push(OrphanSector { place, header });
        }
    }

    /// Reports corruption if the accepted batches end below the floor: synced data is missing.
    fn check_floor(&mut self, last_batch: u64, files: &[u64]) {
        if self.floor <= last_batch {
            return;
        }
        let floor = self.floor;
        let gone = (self.claim.first_segment..=self.claim.newest_segment)
            .find(|number| files.binary_search(number).is_err());
        let at = match gone {
            Some(segment) => Position { segment, sector: 0 },
            None => self.end,
        };
        let what = if gone.is_some() {
            "the segment file is missing; "
        } else {
            ""
        };
        let want = self.next_batch;
        let detail =
            format!("{what}batch {want} is incomplete, but all batches up to {floor} were synced");
        self.damage(at, &detail);
    }

    /// A crash leaves orphans only of batches after the last accepted one. A second copy of an
    /// earlier batch's sector means that a write went to the wrong place.
    fn check_orphans(&mut self, last_batch: u64) {
        let old = self
            .orphans
            .iter()
            .find(|orphan| orphan.header.batch <= last_batch)
            .copied();
        if let Some(orphan) = old {
            let batch = orphan.header.batch;
            self.damage(
                orphan.place,
                &format!("a sector of batch {batch} is in the wrong place"),
            );
        }
    }

    /// A wrong checksum is corruption where the last synced batch could have been: at the end, at
    /// the start of the next segment, or inside a batch of which other sectors exist. Elsewhere it
    /// hit a stale sector, which is harmless.
    fn check_bad_sectors(&mut self) {
        let end = self.end;
        let next = Position {
            segment: end.segment.saturating_add(1),
            sector: 0,
        };
        let counts = |at: &Position| {
            *at == end
                || *at == next
                || self.orphans.iter().any(|orphan| {
                    let from = orphan
                        .place
                        .sector
                        .saturating_sub(u64::from(orphan.header.index));
                    orphan.place.segment == at.segment
                        && (from..from + u64::from(orphan.header.count)).contains(&at.sector)
                })
        };
        if let Some(at) = self.bad.iter().copied().find(counts) {
            self.damage(at, "a sector's checksum does not match");
        }
    }

    fn verdict(&mut self, last_batch: u64) -> RecoveryStatus {
        if let Some(damage) = self.damage.take() {
            return RecoveryStatus::Corrupt(damage);
        }
        if self.orphans.is_empty() {
            return RecoveryStatus::Clean;
        }
        let batch = last_batch + 1;
        let torn = self
            .orphans
            .iter()
            .filter(|orphan| orphan.header.batch == batch);
        let of = torn
            .clone()
            .map(|orphan| orphan.header.count)
            .next()
            .unwrap_or(0);
        RecoveryStatus::TornTail {
            batch,
            sectors_seen: u32::try_from(torn.count()).unwrap_or(u32::MAX),
            sectors_total: of,
        }
    }
}

/// The payload of the batch at the start of `bytes`, if all its sectors are there.
fn batch_payload(first: &Header, bytes: &[u8]) -> Option<Vec<u8>> {
    let count = first.count as usize;
    let sectors = bytes.as_chunks::<SECTOR>().0.iter();
    if sectors.len() < count {
        return None;
    }
    let mut payload = Vec::with_capacity(count * super::sector::PAYLOAD_MAX);
    for (index, sector) in (0_u32..).zip(sectors.take(count)) {
        // A valid checksum is not enough: after a power cut, a sector may still hold intact
        // contents from the file's previous use.
        let expected = Header { index, ..*first };
        match classify(sector) {
            Sector::Valid(header, part) if header == expected => payload.extend_from_slice(part),
            _ => return None,
        }
    }
    Some(payload)
}
