//! The backup of a local volume, which stages only what changes during it. All of this runs on an
//! I/O thread.
//!
//! In the live pass the reader takes what it lacks straight from the files, and the `inventory`
//! notes what it has got. In the final pass the writers are frozen. It reads only files whose
//! timestamps have changed since, and stages only their chunks that differ.
//!
//! A write through a shared mapping changes a file's ctime only if the page was clean. So each live
//! pass begins with a sync, and trusts only timestamps from before it.

#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::inventory::{ChunkEntry, Entry, Inventory};
use super::segmenter::{Part, PlannedSegment, Segmenter, Stamps};
use super::staging::{Check, Staging};
use crate::transfer::Packer;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use worker_protocol::segments::{
    Chunk, Chunks, Contents, LISTING_LEN_MAX, LISTING_LEN_MIN, Listing, Read, UNSTABLE,
};
use xxhash_rust::xxh3::xxh3_64;

/// Covers the granularity of timestamps, and writes that had begun before the sync.
const TIMESTAMP_MARGIN_MS: i64 = 2_000;
/// ext4, XFS and Btrfs. On others, such as tmpfs, a sync need not make mapped pages clean.
const RELIABLE_FILE_SYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// A listing that is long enough ends when it holds this many open files, or bytes of headers.
const OPEN_FILES_MAX: usize = 192;
const HEADER_BYTES_MAX: usize = 16 << 20;

pub(super) struct Changes {
    staging: Staging,
    stamps: Stamps,
    /// The round of the live pass.
    round: u32,
    /// None once it has reached the end.
    segmenter: Option<Segmenter>,
    /// What the reader has from the previous round. After the final pass: the snapshot.
    earlier: Inventory,
    /// What it has from this round, before `listed`.
    passed: Inventory,
    /// The segments of the latest listing. Those of the final pass have no plan.
    listed: VecDeque<(Entry, Option<PlannedSegment>)>,
    /// The position of the first of them.
    position: u64,
    is_final: bool,
}

impl Stamps {
    /// Syncs the file system of `dir`. `now_ms` is a time before this call.
    pub(super) fn after_sync(dir: &Path, seed: u64, now_ms: u64) -> Self {
        let is_reliable = File::open(dir).is_ok_and(|dir| {
            let kind = rustix::fs::fstatfs(&dir).map(|found| found.f_type as u32);
            kind.is_ok_and(|kind| RELIABLE_FILE_SYSTEMS.contains(&kind))
                && rustix::fs::syncfs(&dir).is_ok()
        });
        Stamps {
            seed,
            reliable_before_ms: is_reliable.then(|| now_ms.cast_signed() - TIMESTAMP_MARGIN_MS),
        }
    }
}

impl Changes {
    /// Begins the first round of the live pass.
    pub(super) fn new(staging: Staging, packer: Packer, stamps: Stamps) -> Self {
        Changes {
            staging,
            stamps,
            round: 0,
            segmenter: Some(Segmenter::new(packer, stamps)),
            earlier: Inventory::default(),
            passed: Inventory::default(),
            listed: VecDeque::new(),
            position: 0,
            is_final: false,
        }
    }

    /// The round of the live pass. None after the final pass.
    pub(super) fn round(&self) -> Option<u32> {
        (!self.is_final).then_some(self.round)
    }

    pub(super) fn next_round(&mut self, packer: Packer, stamps: Stamps) -> io::Result<()> {
        self.end_round()?;
        self.round += 1;
        self.stamps = stamps;
        self.segmenter = Some(Segmenter::new(packer, stamps));
        Ok(())
    }

    pub(super) fn list(&mut self, position: u64) -> io::Result<Listing> {
        let count = position.checked_sub(self.position);
        let count = count.filter(|count| *count <= self.listed.len() as u64);
        self.forget(count.ok_or_else(out_of_order)? as usize)?;

        let is_last = if self.is_final {
            self.list_staged()?
        } else {
            self.list_live()?
        };
        let segments = self.listed.iter().map(|(entry, _)| entry.segment.clone());
        Ok(Listing {
            segments: segments.collect(),
            is_last,
            ..Listing::default()
        })
    }

    pub(super) fn read(&mut self, read: &Read) -> io::Result<Contents> {
        let mut contents = Contents::default();
        for wanted in &read.wanted {
            let at = wanted.position.checked_sub(self.position);
            let listed = at.and_then(|at| self.listed.get_mut(at as usize));
            let mut chunks = match listed.ok_or_else(out_of_order)? {
                (entry, Some(planned)) => read_live(entry, planned)?,
                (entry, None) => read_staged(&self.staging, entry)?,
            };

            for chunk in &mut chunks {
                if wanted.known.contains(&chunk.fingerprint) {
                    chunk.data.clear();
                } else if chunk.data.is_empty() {
                    return Err(not_staged());
                }
            }
            contents.segments.push(Chunks { chunks });
            if contents.is_full() {
                break;
            }
        }
        Ok(contents)
    }

    /// Stages what differs from the live pass. The files must not change meanwhile.
    pub(super) fn final_pass(&mut self, packer: Packer, check: Check<'_>) -> io::Result<()> {
        self.compare(packer, true, check).map(drop)
    }

    /// For files that nobody should be writing, and that nothing freezes. If two passes find the
    /// same contents, that was the volume's state between them.
    pub(super) fn final_pass_unfrozen(
        &mut self,
        packer: Packer,
        check: Check<'_>,
    ) -> io::Result<()> {
        if !self.compare(packer, false, check)? {
            return Err(io::Error::other("the files changed during the backup"));
        }
        Ok(())
    }

    /// Comes after the thaw. Without the sync, a failed writeback would go unnoticed.
    pub(super) fn seal(&mut self) -> io::Result<()> {
        self.staging.file.sync_data()
    }

    pub(super) fn check_space(&self) -> io::Result<()> {
        self.staging.check_space(0)
    }

    fn forget(&mut self, count: usize) -> io::Result<()> {
        for (entry, _) in self.listed.drain(..count) {
            if !self.is_final {
                self.passed.push(&mut self.staging, &entry)?;
            }
        }
        self.position += count as u64;
        Ok(())
    }

    fn end_round(&mut self) -> io::Result<()> {
        if self.is_final || self.segmenter.is_some() {
            return Err(out_of_order());
        }
        self.forget(self.listed.len())?;
        self.earlier = std::mem::take(&mut self.passed);
        self.position = 0;
        Ok(())
    }

    /// Returns whether the listing is the last.
    fn list_live(&mut self) -> io::Result<bool> {
        let plans = self.listed.iter().flat_map(|(_, planned)| planned);
        let mut header_bytes: usize = plans.clone().map(PlannedSegment::header_bytes).sum();
        let mut files = plans.filter(|planned| planned.header_bytes() > 0).count();

        while let Some(segmenter) = &mut self.segmenter {
            let is_heavy = files >= OPEN_FILES_MAX || header_bytes >= HEADER_BYTES_MAX;
            let len = self.listed.len();
            if len == LISTING_LEN_MAX || len >= LISTING_LEN_MIN && is_heavy {
                return Ok(false);
            }

            // A task may be the cause of an error. One that lasts comes up in the final pass.
            let Ok(next) = segmenter.next_segment() else {
                continue;
            };
            let Some(planned) = next else {
                self.segmenter = None;
                break;
            };
            header_bytes += planned.header_bytes();
            files += usize::from(planned.header_bytes() > 0);

            // If the reader does not read the segment again, it keeps the chunks that it has.
            let earlier = self.earlier.take(&self.staging, &planned.segment.key)?;
            let entry = Entry {
                segment: planned.segment.clone(),
                chunks: earlier.map(|earlier| earlier.chunks).unwrap_or_default(),
            };
            self.listed.push_back((entry, Some(planned)));
        }
        Ok(true)
    }

    fn list_staged(&mut self) -> io::Result<bool> {
        while self.listed.len() < LISTING_LEN_MAX {
            match self.earlier.pop(&self.staging)? {
                Some(entry) => self.listed.push_back((entry, None)),
                None => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Makes `earlier` the inventory of the files as they are now. Unless it `may_stage`, it stops
    /// at the first difference from the live pass. Returns whether there was none.
    fn compare(&mut self, packer: Packer, may_stage: bool, check: Check<'_>) -> io::Result<bool> {
        self.end_round()?;
        let mut segmenter = Segmenter::new(packer, self.stamps);
        let mut inventory = Inventory::default();
        let mut is_same = true;

        while let Some(planned) = segmenter.next_segment()? {
            let live = self.earlier.take(&self.staging, &planned.segment.key)?;
            let fingerprint = planned.segment.fingerprint;
            let is_unchanged = |live: &Entry| live.segment.fingerprint == fingerprint;
            let chunks = if fingerprint != UNSTABLE && live.as_ref().is_some_and(is_unchanged) {
                Vec::new()
            } else {
                let known = live.map(|live| live.chunks).unwrap_or_default();
                let chunks = self.stage(&planned, &known, may_stage)?;
                is_same &= chunks == known;
                chunks
            };
            check(planned.file.as_deref())?;
            if !is_same && !may_stage {
                return Ok(false);
            }

            let segment = planned.segment;
            inventory.push(&mut self.staging, &Entry { segment, chunks })?;
        }

        is_same &= inventory.len == self.earlier.len;
        self.earlier = inventory;
        self.is_final = true;
        Ok(is_same)
    }

    fn stage(
        &mut self,
        planned: &PlannedSegment,
        known: &[ChunkEntry],
        may_clone: bool,
    ) -> io::Result<Vec<ChunkEntry>> {
        if may_clone
            && self.staging.has_reflinks
            && let Some(chunks) = self.stage_clone(planned)?
        {
            return Ok(chunks);
        }

        let mut chunks = Vec::with_capacity(planned.chunks.len());
        for parts in &planned.chunks {
            let data = planned.read_chunk(parts)?;
            let fingerprint = Some(xxh3_64(&data));
            let is_known = known.iter().any(|chunk| chunk.fingerprint == fingerprint);
            let Range { start, end } = if is_known {
                0..0
            } else {
                self.staging.append(&data)?
            };
            chunks.push(ChunkEntry {
                fingerprint,
                start,
                end,
            });
        }
        Ok(chunks)
    }

    /// A clone takes neither time nor space. None unless each chunk is one range of the file.
    fn stage_clone(&mut self, planned: &PlannedSegment) -> io::Result<Option<Vec<ChunkEntry>>> {
        let ranges = planned.chunks.iter().map(|parts| match &parts[..] {
            [Part::File(range)] => Some(range),
            _ => None,
        });
        let (Some(ranges), Some(file)) = (ranges.collect::<Option<Vec<_>>>(), &planned.file) else {
            return Ok(None);
        };

        let whole = ranges[0].start..ranges[ranges.len() - 1].end;
        let place = self.staging.append_clone(file, whole.clone())?;
        let chunks = ranges.iter().map(|range| ChunkEntry {
            fingerprint: None,
            start: place.start + (range.start - whole.start),
            end: place.start + (range.end - whole.start),
        });
        Ok(Some(chunks.collect()))
    }
}

/// Notes in `entry` what the reader gets.
fn read_live(entry: &mut Entry, planned: &PlannedSegment) -> io::Result<Vec<Chunk>> {
    let mut chunks = Vec::with_capacity(planned.chunks.len());
    for parts in &planned.chunks {
        let data = planned.read_chunk(parts)?;
        chunks.push(Chunk {
            fingerprint: xxh3_64(&data),
            data: data.into(),
        });
    }

    let noted = chunks.iter().map(|chunk| ChunkEntry {
        fingerprint: Some(chunk.fingerprint),
        ..ChunkEntry::default()
    });
    entry.chunks = noted.collect();
    Ok(chunks)
}

fn read_staged(staging: &Staging, entry: &Entry) -> io::Result<Vec<Chunk>> {
    if entry.chunks.is_empty() {
        return Err(not_staged());
    }

    let mut chunks = Vec::with_capacity(entry.chunks.len());
    for chunk in &entry.chunks {
        let data = staging.read(&(chunk.start..chunk.end))?;
        let fingerprint = chunk.fingerprint.unwrap_or_else(|| xxh3_64(&data));
        if !data.is_empty() && xxh3_64(&data) != fingerprint {
            return Err(io::Error::other("the staging file is corrupt"));
        }
        chunks.push(Chunk {
            fingerprint,
            data: data.into(),
        });
    }
    Ok(chunks)
}

pub(super) fn out_of_order() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "a request of the backup is out of order",
    )
}

fn not_staged() -> io::Error {
    io::Error::other("the backup lacks data that it had read before: start it again")
}
