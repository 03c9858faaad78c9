//! Key compaction: one pass over a log removes the records that later ones have superseded.
//!
//! A pass first finds the last offset of each key among the records that no pass has seen yet. Then
//! it writes the segments again, oldest first, and merges short ones. The records that remain
//! depend only on the last [`Plan`], not on earlier passes or on the lengths of segments. So
//! replicas can work at their own pace.
//!
//! The owner calls [`Pass::read`] and [`Pass::work`] in turn. Only the first one needs the log.

use crate::batch::{self, Header};
use crate::compression::{GZIP, gzip};
use crate::records::{Opened, Stored};
use crate::replacement::{Replacement, Writer};
use crate::segment::{compare_checksums, damaged};
use crate::{Error, Known, StreamLog};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::Range;

/// Bytes of batches in one step.
const PIECE_BYTES: usize = 1 << 20;

/// What a pass does.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Earlier passes have compacted the records before the start of this range. The segments with
    /// records before its end are closed and synced, and no open transaction has records there.
    pub offsets: Range<i64>,
    /// Tombstones and markers of transactions before this offset are removed. At most the start of
    /// `offsets`.
    pub tombstones_end: i64,
    /// The aborted transactions: id of the producer, and the offsets up to the marker.
    pub aborted: Vec<(i64, Range<i64>)>,
    /// The pass ends early rather than remember more keys. Each takes about 40 bytes.
    pub keys_max: usize,
    /// Segments are merged only if their latest records are in the same period of this length,
    /// milliseconds. Retention removes whole segments by their latest record.
    pub period_ms: Option<i64>,
}

/// What the owner does next.
#[derive(Debug)]
pub enum Step {
    Continue,
    /// Passes this to [`StreamLog::replace`], and continues if that succeeds.
    Replace(Replacement),
    Done(Compacted),
}

/// Result of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// The records before this offset are compacted.
    pub end: i64,
    /// Whether there are tombstones or markers among those that this pass has seen first.
    pub has_tombstones: bool,
    /// Number of removed records.
    pub removed: u64,
}

#[derive(Debug)]
pub struct Pass {
    filter: Filter,
    period_ms: Option<i64>,
    phase: Phase,
    /// The offset of the next read.
    next: i64,
    /// The batches of the last read.
    piece: Bytes,
}

#[derive(Debug)]
enum Phase {
    FindingKeys,
    ChoosingSegments,
    Rewriting(Rewrite),
    Done,
}

/// Consecutive segments that become one.
#[derive(Debug)]
struct Rewrite {
    offsets: Range<i64>,
    writer: Writer,
    /// Of what was read of the current segment.
    checksum: u32,
    /// False as long as the new segment is equal to the old one.
    is_changed: bool,
}

/// Decides which records remain.
#[derive(Debug)]
struct Filter {
    result: Compacted,
    tombstones_end: i64,
    /// Offsets of markers, by producer and first offset.
    aborted: BTreeMap<(i64, i64), i64>,
    /// The last offset of each key, by [`digest`].
    latest: BTreeMap<[u8; 16], i64>,
    keys_max: usize,
}

/// What remains of a batch.
enum Kept {
    All,
    Part(Vec<u8>),
    Nothing,
}

impl Pass {
    pub fn new(plan: Plan) -> Pass {
        // Otherwise an older record of a key could outlive the tombstone.
        assert!(plan.tombstones_end <= plan.offsets.start && plan.keys_max > 0);
        let aborted = plan.aborted.into_iter();
        let aborted = aborted.map(|(producer, offsets)| ((producer, offsets.start), offsets.end));
        Pass {
            filter: Filter {
                result: Compacted {
                    end: plan.offsets.end,
                    has_tombstones: false,
                    removed: 0,
                },
                tombstones_end: plan.tombstones_end,
                aborted: aborted.collect(),
                latest: BTreeMap::new(),
                keys_max: plan.keys_max,
            },
            period_ms: plan.period_ms,
            phase: Phase::FindingKeys,
            next: plan.offsets.start,
            piece: Bytes::new(),
        }
    }

    /// Reads the next batches. [`Error::OutOfRange`] means that retention was faster: begin another
    /// pass.
    pub fn read(&mut self, log: &mut StreamLog) -> Result<(), Error> {
        if matches!(self.phase, Phase::FindingKeys) {
            self.next = self.next.max(log.start);
            if self.next < self.filter.result.end {
                self.piece = read_piece(log, self.next)?.0;
                return Ok(());
            }
            (self.phase, self.next) = (Phase::ChoosingSegments, log.start);
        }
        if matches!(self.phase, Phase::ChoosingSegments) {
            self.phase = self.choose_segments(log)?;
        }
        let Phase::Rewriting(rewrite) = &mut self.phase else {
            return log.discard_replacement();
        };
        log.check_kept(rewrite.offsets.start)?;
        let at = log.position_of(self.next);
        (self.piece, self.next) = read_piece(log, self.next)?;
        // The new segment gets a new checksum, which would hide corruption.
        rewrite.checksum = crc32c::crc32c_append(rewrite.checksum, &self.piece);
        let segment = &log.segments[at];
        if self.next >= segment.next {
            let checksum = std::mem::take(&mut rewrite.checksum);
            compare_checksums(segment.base, checksum, segment.checksum)?;
        }
        Ok(())
    }

    /// Handles the batches that were read. An error is about the new segment, not about the log.
    pub fn work(&mut self) -> Result<Step, Error> {
        let piece = std::mem::take(&mut self.piece);
        match std::mem::replace(&mut self.phase, Phase::ChoosingSegments) {
            Phase::FindingKeys => {
                for (header, batch) in batch::split(&piece) {
                    self.filter.find_keys(&header, batch, self.next);
                    self.next = header.next_offset();
                }
                self.phase = Phase::FindingKeys;
            }
            Phase::ChoosingSegments => {}
            Phase::Rewriting(mut rewrite) => {
                for (header, batch) in batch::split(&piece) {
                    rewrite.add(&header, batch, self.filter.keep(&header, batch))?;
                }
                if self.next < rewrite.offsets.end {
                    self.phase = Phase::Rewriting(rewrite);
                } else if rewrite.is_changed {
                    return rewrite.writer.finish().map(Step::Replace);
                }
            }
            Phase::Done => return Ok(Step::Done(self.filter.result)),
        }
        Ok(Step::Continue)
    }

    /// Begins to write the next segment again, with as many following ones as fit.
    fn choose_segments(&mut self, log: &StreamLog) -> Result<Phase, Error> {
        let at = log.position_of(self.next);
        let end = self.filter.result.end;
        let mut due = log
            .segments
            .range(at..)
            .take_while(|segment| segment.base < end);
        let Some(first) = due.next() else {
            return Ok(Phase::Done);
        };
        // A segment without records has no time.
        let period = |segment: &Known| {
            let length = self.period_ms.filter(|_| segment.max_time >= 0);
            length.map(|length| segment.max_time / length.max(1))
        };
        let (mut last, mut bytes, mut common) = (first, first.bytes, period(first));
        for segment in due {
            bytes += segment.bytes;
            let is_apart = common.zip(period(segment)).is_some_and(|(a, b)| a != b);
            if bytes > log.options.segment_bytes || is_apart {
                break;
            }
            (last, common) = (segment, common.or(period(segment)));
        }
        if last.base == log.last().base {
            return Err(damaged(last.next, 0, "the segment is missing"));
        }
        self.next = first.base;
        Ok(Phase::Rewriting(Rewrite {
            offsets: first.base..last.next,
            writer: Writer::create(&log.dir, first.base)?,
            checksum: 0,
            is_changed: last.base != first.base,
        }))
    }
}

impl Rewrite {
    fn add(&mut self, header: &Header, batch: &[u8], kept: Kept) -> Result<(), Error> {
        match kept {
            Kept::All => self.writer.append(batch),
            Kept::Part(part) => {
                self.is_changed = true;
                self.writer.append(&part)
            }
            Kept::Nothing => {
                self.is_changed |= header.record_count > 0;
                self.writer.skip(header);
                Ok(())
            }
        }
    }
}

impl Filter {
    /// Remembers the keys of a batch from offset `from` on.
    fn find_keys(&mut self, header: &Header, batch: &[u8], from: i64) {
        if header.base_offset >= self.result.end || self.is_aborted(header) {
            return;
        }
        if header.is_control() {
            self.result.has_tombstones = true;
            return;
        }
        let Ok(opened) = Opened::new(batch) else {
            return;
        };
        let offsets = from..self.result.end;
        for record in opened
            .records()
            .filter(|record| offsets.contains(&record.offset))
        {
            let Some(key) = record.key.map(digest) else {
                continue;
            };
            if self.latest.len() == self.keys_max && !self.latest.contains_key(&key) {
                self.result.end = record.offset;
                return;
            }
            self.latest.insert(key, record.offset);
            self.result.has_tombstones |= !record.has_value;
        }
    }

    fn keep(&mut self, header: &Header, batch: &[u8]) -> Kept {
        if header.base_offset >= self.result.end {
            return Kept::All;
        }
        let is_old_marker = header.is_control() && header.base_offset < self.tombstones_end;
        if header.record_count == 0 || is_old_marker || self.is_aborted(header) {
            self.result.removed += u64::try_from(header.record_count).unwrap_or(0);
            return Kept::Nothing;
        }
        if header.is_control() {
            return Kept::All;
        }
        // What cannot be read was written before the topic became a compacted one.
        let Ok(opened) = Opened::new(batch) else {
            // It may have any key, so all later tombstones must stay.
            self.tombstones_end = self.tombstones_end.min(header.base_offset);
            return Kept::All;
        };
        let (mut body, mut count, mut latest_time) = (Vec::new(), 0, i64::MIN);
        for record in opened.records().filter(|record| self.remains(record)) {
            body.extend_from_slice(record.bytes);
            (count, latest_time) = (count + 1, latest_time.max(record.timestamp));
        }
        self.result.removed += u64::try_from(header.record_count - count).unwrap_or(0);
        if count == 0 {
            return Kept::Nothing;
        }
        if count == header.record_count {
            return Kept::All;
        }
        if header.has_append_time() {
            latest_time = header.max_timestamp;
        }
        let (codec, body) = if header.is_compressed() {
            (GZIP, gzip(&body))
        } else {
            (0, body)
        };
        Kept::Part(batch::with_records(batch, codec, &body, count, latest_time))
    }

    fn remains(&self, record: &Stored) -> bool {
        let Some(key) = record.key else {
            return true;
        };
        let is_old_tombstone = !record.has_value && record.offset < self.tombstones_end;
        let latest = self.latest.get(&digest(key));
        !is_old_tombstone && latest.is_none_or(|latest| *latest <= record.offset)
    }

    fn is_aborted(&self, header: &Header) -> bool {
        let (producer, offset) = (header.producer_id, header.base_offset);
        let last = self.aborted.range(..=(producer, offset)).next_back();
        last.is_some_and(|((id, _), marker)| *id == producer && offset < *marker)
    }
}

/// Stands for a key. Nobody must be able to find two keys with the same digest: the record of one
/// would remove that of the other.
fn digest(key: &[u8]) -> [u8; 16] {
    *Sha256::digest(key).first_chunk().expect("it has 32 bytes")
}

/// Checked batches of the segment that has `offset`, and the offset after them.
fn read_piece(log: &mut StreamLog, offset: i64) -> Result<(Bytes, i64), Error> {
    let piece = log.read_segment(offset, PIECE_BYTES)?;
    let next = batch::before(&piece, i64::MAX).map(|(_, next)| next);
    let at = log.position_of(offset);
    let missing = || damaged(log.segments[at].base, 0, "the segment is truncated");
    Ok((piece, next.ok_or_else(missing)?))
}
