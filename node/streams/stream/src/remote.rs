//! The segments of a partition that are in remote storage, and where its local records begin.
//! Replicated. `docs/internals/decisions/tiered-storage.md` has the reasons.
//!
//! The remote segments have no gaps, and the first one has the start of the partition. The local
//! records begin at or before their end. So each offset is in at least one place.

use crate::ErrorCode;
use prost::Message;

/// With so many remote segments, newer ones stay local until retention removes old ones.
pub const SEGMENTS_MAX: usize = 20_000;

/// Identifies an object among those of its partition.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ObjectId {
    /// The first offset.
    #[prost(int64, tag = "1")]
    pub base: i64,
    /// The offset after the last record.
    #[prost(int64, tag = "2")]
    pub next: i64,
    /// The epoch in which it was uploaded. It cannot be added in another one.
    #[prost(int32, tag = "3")]
    pub leader_epoch: i32,
    /// Rises with each proposal of this leader, so that it never replaces an object that was added.
    #[prost(uint32, tag = "4")]
    pub attempt: u32,
}

impl ObjectId {
    pub fn name(&self) -> String {
        let (epoch, attempt) = (self.leader_epoch, self.attempt);
        format!("{:020}-{}-{epoch}-{attempt}.segment", self.base, self.next)
    }

    /// `None` unless [`ObjectId::name`] returns this name.
    pub fn parse(name: &str) -> Option<ObjectId> {
        let mut parts = name.strip_suffix(".segment")?.split('-');
        let id = ObjectId {
            base: parts.next()?.parse().ok()?,
            next: parts.next()?.parse().ok()?,
            leader_epoch: parts.next()?.parse().ok()?,
            attempt: parts.next()?.parse().ok()?,
        };
        (id.name() == name).then_some(id)
    }
}

/// An object that was uploaded and verified: batches, and then their index.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RemoteSegment {
    #[prost(message, required, tag = "1")]
    pub id: ObjectId,
    /// Length of the batches.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// The greatest timestamp.
    #[prost(int64, tag = "3")]
    pub max_time: i64,
    #[prost(uint64, tag = "4")]
    pub index_bytes: u64,
    /// CRC-32C of the index, which has the checksums of the batches.
    #[prost(fixed32, tag = "5")]
    pub index_checksum: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Remote {
    /// Oldest first. All end after the start of the partition.
    #[prost(message, repeated, tag = "1")]
    segments: Vec<RemoteSegment>,
    /// Replicas keep no records before this offset. It may be less than the start.
    #[prost(int64, tag = "2")]
    local_start: i64,
}

impl Remote {
    pub fn segments(&self) -> &[RemoteSegment] {
        &self.segments
    }

    /// The segments that end after `offset`.
    pub fn after(&self, offset: i64) -> &[RemoteSegment] {
        let before = self
            .segments
            .partition_point(|segment| segment.id.next <= offset);
        &self.segments[before..]
    }

    /// Length of all batches.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// The first offset that is only local, in a partition that begins at `start`. Only rises.
    pub fn end(&self, start: i64) -> i64 {
        self.segments.last().map_or(start, |last| last.id.next)
    }

    /// The first offset that is local, in a partition that begins at `start`.
    pub(crate) fn local_start(&self, start: i64) -> i64 {
        self.local_start.max(start)
    }

    /// Whether an object is not used, and never will be. That stays true, so an old state may
    /// decide it.
    pub fn is_garbage(&self, id: ObjectId, start: i64, leader_epoch: i32) -> bool {
        let is_used = self
            .after(id.base)
            .first()
            .is_some_and(|segment| segment.id == id);
        let is_late = id.leader_epoch < leader_epoch || id.next <= self.end(start);
        !is_used && is_late
    }

    /// The offset after the segments that retention removes: those without a record since
    /// `since_ms`, and those that fit into `excess_bytes`. `None` if it removes none.
    pub fn expired_end(&self, since_ms: Option<i64>, mut excess_bytes: u64) -> Option<i64> {
        let expired = self.segments.iter().take_while(|segment| {
            let is_excess = excess_bytes >= segment.bytes;
            excess_bytes = excess_bytes.saturating_sub(segment.bytes);
            is_excess || since_ms.is_some_and(|since_ms| segment.max_time < since_ms)
        });
        expired.last().map(|segment| segment.id.next)
    }

    pub(crate) fn add(&mut self, segment: RemoteSegment, start: i64) -> Result<(), ErrorCode> {
        let (ObjectId { base, next, .. }, end) = (segment.id, self.end(start));
        let follows = base == end || (base < end && self.segments.is_empty());
        if !follows || next <= end {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        if self.segments.len() >= SEGMENTS_MAX {
            return Err(ErrorCode::PolicyViolation);
        }
        // The sweep may have deleted such an object.
        debug_assert!(!self.is_garbage(segment.id, start, segment.id.leader_epoch));
        self.segments.push(segment);
        Ok(())
    }

    pub(crate) fn advance_local_start(&mut self, offset: i64, start: i64) {
        self.local_start = self.local_start.max(offset.min(self.end(start)));
    }

    /// Forgets the segments before the start of the partition.
    pub(crate) fn forget(&mut self, start: i64) {
        let gone = self.segments.len() - self.after(start).len();
        self.segments.drain(..gone);
    }

    /// Panics if an offset from `start` to `end` is neither local nor remote.
    pub(crate) fn check_invariants(&self, start: i64, end: i64) {
        assert!(self.local_start(start) <= self.end(start) && self.end(start) <= end);
        if let Some(first) = self.segments.first() {
            assert!((first.id.base..first.id.next).contains(&start));
        }
        assert!(self.segments.is_sorted_by(|a, b| a.id.next == b.id.base));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compaction::Compaction;
    use crate::partition::{AdvanceStart, Command, Lead, Op, Outcome, Partition};

    fn segment(base: i64, next: i64, leader_epoch: i32) -> RemoteSegment {
        RemoteSegment {
            id: ObjectId {
                base,
                next,
                leader_epoch,
                attempt: 0,
            },
            bytes: 100,
            max_time: next,
            ..RemoteSegment::default()
        }
    }

    fn run(partition: &mut Partition, op: Op) -> bool {
        let (time_ms, op) = (0, Some(op));
        partition.apply(&Command { time_ms, op }, |_| None) == Ok(Outcome::Done)
    }

    fn with_end(end: i64) -> Partition {
        Partition {
            end,
            ..Partition::default()
        }
    }

    #[test]
    fn only_own_names_are_parsed() {
        let id = segment(5, 19, 3).id;
        assert_eq!(ObjectId::parse(&id.name()), Some(id));
        for name in ["5-19-3-0.segment", "notes.txt", ".segment"] {
            assert_eq!(ObjectId::parse(name), None);
        }
    }

    /// Commands come in any order, also late ones of former leaders.
    #[test]
    fn no_offset_is_lost_and_garbage_is_never_used() {
        let (mut random, mut added) = (1_u64, 0);
        let mut below = |limit: i64| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (random >> 33).cast_signed() % limit
        };
        for _ in 0..100 {
            let (mut partition, mut uploaded) = (with_end(10), vec![segment(0, 3, 0)]);
            let mut deleted = Vec::new();
            for _ in 0..100 {
                let (end, epoch) = (
                    partition.remote.end(partition.start),
                    partition.leader_epoch,
                );
                let offset = partition.start + below(8);
                let op = match below(10) {
                    0 => Op::AdvanceStart(AdvanceStart { offset }),
                    1 => Op::AdvanceLocalStart(AdvanceStart { offset: offset + 9 }),
                    2 => Op::Lead(Lead {
                        epoch: epoch + 1,
                        ..Lead::default()
                    }),
                    3..6 => {
                        let base = (end - 1 + below(3)).max(0);
                        uploaded.push(segment(base, base + 1 + below(6), epoch));
                        partition.end += below(4);
                        continue;
                    }
                    _ => {
                        let newest = uploaded.iter().rev().nth(below(3) as usize);
                        Op::AddRemote(*newest.unwrap_or(&uploaded[0]))
                    }
                };
                let is_add = matches!(op, Op::AddRemote(_));
                added += u32::from(run(&mut partition, op) && is_add);
                for offset in partition.start..partition.local_start() {
                    assert!(partition.remote.after(offset)[0].id.base <= offset);
                }
                assert!(partition.remote.end(partition.start) <= partition.end);
                let ids = uploaded.iter().map(|segment| segment.id);
                deleted.extend(ids.filter(|id| partition.is_garbage(*id)));
                let mut used = partition.remote.segments().iter();
                assert!(!used.any(|segment| deleted.contains(&segment.id)));
            }
            partition.end += 10;
            let offset = partition.end;
            run(&mut partition, Op::AdvanceStart(AdvanceStart { offset }));
            assert!(
                uploaded
                    .iter()
                    .all(|segment| partition.is_garbage(segment.id))
            );
        }
        assert!(added > 300, "{added}");
    }

    #[test]
    fn compacted_records_are_never_remote() {
        let compact = Op::Compact(Compaction {
            end: 5,
            tombstones_end: 0,
        });
        let mut partition = with_end(20);
        run(&mut partition, compact.clone());
        assert!(!run(&mut partition, Op::AddRemote(segment(0, 10, 0))));
        run(&mut partition, Op::AdvanceStart(AdvanceStart { offset: 5 }));
        assert!(run(&mut partition, Op::AddRemote(segment(0, 10, 0))));
        let mut other = with_end(20);
        assert!(run(&mut other, Op::AddRemote(segment(0, 10, 0))));
        assert!(!run(&mut other, compact));
    }

    #[test]
    fn segments_have_a_bound_and_expire_by_age_or_size() {
        let mut partition = with_end(i64::MAX);
        let add = |base: &i64| run(&mut partition, Op::AddRemote(segment(*base, base + 1, 0)));
        assert_eq!((0..).take_while(add).count(), SEGMENTS_MAX);
        assert_eq!(partition.remote.expired_end(None, 99), None);
        assert_eq!(partition.remote.expired_end(None, 250), Some(2));
        assert_eq!(partition.remote.expired_end(Some(5), 250), Some(4));
    }
}
