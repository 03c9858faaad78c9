//! The replicated state of one partition, apart from its records.
//!
//! Only committed entries get here, so the end of the partition is its high watermark, and
//! consumers never see a record that a new leader could take back.
//!
//! Idempotent producers follow Kafka's KIP-98, and leader epochs KIP-101 and KIP-320. Duplicates
//! are detected when an entry is applied and not when it is proposed, so every replica has the same
//! sequence numbers and a retry is recognized after a change of leader too.

use crate::arrivals::Arrivals;
use crate::compaction::Compaction;
use crate::cut::{Commits, CopyState};
use crate::follow::Fence;
use crate::isolation::{Begin, End, PartitionTransactions};
use crate::remote::{ObjectId, Remote, RemoteSegment};
use crate::unknown_producers::UnknownProducers;
use crate::{ErrorCode, UnknownOperation};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Batches that are remembered for each producer, so that a retry gets its original offset. An
/// idempotent Kafka producer has at most five requests in flight.
const BATCHES_MAX: usize = 5;
/// Maximum number of producers that a partition remembers. At the limit it evicts the tenth that
/// has been idle longest.
const PRODUCERS_MAX: usize = 5_000;
/// Maximum number of leader epochs that a partition remembers. Beyond it the oldest are merged.
const EPOCHS_MAX: usize = 500;

/// Payload of a log entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Command {
    /// The leader's wall clock, milliseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub time_ms: i64,
    #[prost(oneof = "Op", tags = "10, 11, 12, 13, 14, 15, 16, 17")]
    pub op: Option<Op>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Op {
    #[prost(message, tag = "10")]
    Append(Append),
    #[prost(message, tag = "11")]
    Lead(Lead),
    #[prost(message, tag = "12")]
    AdvanceStart(AdvanceStart),
    #[prost(message, tag = "13")]
    Begin(Begin),
    #[prost(message, tag = "14")]
    End(End),
    /// Lets the replicas remove records.
    #[prost(message, tag = "15")]
    Compact(Compaction),
    /// Records a verified upload.
    #[prost(message, tag = "16")]
    AddRemote(RemoteSegment),
    /// Lets the replicas remove records that are in remote storage.
    #[prost(message, tag = "17")]
    AdvanceLocalStart(AdvanceStart),
}

/// Appends a batch. The leader has checked its format.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Append {
    /// In Kafka's format, with any base offset and leader epoch.
    #[prost(bytes = "bytes", tag = "1")]
    pub batch: Bytes,
}

/// Begins a leader epoch. Refused if the epoch is not greater than all before.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Lead {
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    /// Id of the node that leads.
    #[prost(uint64, tag = "2")]
    pub leader: u64,
    /// Its term in the partition's group.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// Deletes all records before an offset.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct AdvanceStart {
    #[prost(int64, tag = "1")]
    pub offset: i64,
}

/// The fields of a batch header that the state depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchInfo {
    pub records: i32,
    /// -1 if the producer is not idempotent.
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub first_sequence: i32,
    pub is_transactional: bool,
}

/// Result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The batch or marker gets this offset and epoch. The owner now writes it.
    Appended {
        base_offset: i64,
        leader_epoch: i32,
    },
    /// The batch was appended earlier. The offset is unknown if the batch is no longer among the
    /// producer's remembered ones.
    Duplicate {
        base_offset: Option<i64>,
    },
    Refused(ErrorCode),
    /// There is nothing to write.
    Done,
}

/// The state. Its encoding is saved and sent to other replicas.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Partition {
    /// The first offset that is served.
    #[prost(int64, tag = "1")]
    pub start: i64,
    /// The offset of the next record, which is the high watermark.
    #[prost(int64, tag = "2")]
    pub end: i64,
    #[prost(int32, tag = "3")]
    pub leader_epoch: i32,
    /// Where leader epochs begin, ascending.
    #[prost(message, repeated, tag = "4")]
    pub epochs: Vec<EpochStart>,
    /// By id.
    #[prost(btree_map = "int64, message", tag = "5")]
    pub producers: BTreeMap<i64, Producer>,
    #[prost(message, required, tag = "30")]
    pub unknown_producers: UnknownProducers,
    /// Id of the node that leads in this epoch.
    #[prost(uint64, tag = "6")]
    pub leader: u64,
    /// The leader's term. A leader whose term this is has applied everything that was acknowledged
    /// before.
    #[prost(uint64, tag = "7")]
    pub leader_term: u64,
    #[prost(message, required, tag = "8")]
    pub transactions: PartitionTransactions,
    #[prost(message, required, tag = "9")]
    pub compaction: Compaction,
    #[prost(message, required, tag = "10")]
    pub remote: Remote,
    #[prost(message, required, tag = "15")]
    pub arrivals: Arrivals,
    /// The records before this offset come from another cluster: a backup, or the primary site.
    #[prost(int64, tag = "20")]
    pub restored_end: i64,
    /// The highest fence of all commands so far.
    #[prost(message, optional, tag = "40")]
    pub fence: Option<Fence>,
    /// On a standby site: all records were read from replicas that were compacted this far.
    #[prost(int64, tag = "41")]
    pub compacted_min: i64,
    #[prost(message, required, tag = "42")]
    pub commits: Commits,
    #[prost(message, optional, tag = "43")]
    pub copy: Option<CopyState>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct EpochStart {
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    #[prost(int64, tag = "2")]
    pub offset: i64,
}

/// An idempotent producer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Producer {
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    /// Time of its last batch.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    /// Its last batches, oldest first, at least one.
    #[prost(message, repeated, tag = "3")]
    pub batches: Vec<ProducedBatch>,
    /// True if its first batches were not written to this partition.
    #[prost(bool, tag = "4")]
    pub is_continued: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ProducedBatch {
    #[prost(int32, tag = "1")]
    pub first_sequence: i32,
    #[prost(int32, tag = "2")]
    pub last_sequence: i32,
    #[prost(int64, tag = "3")]
    pub base_offset: i64,
}

impl Partition {
    /// Applies a command. `read` parses the header of an appended batch, and returns `None` if it
    /// is malformed.
    pub fn apply(
        &mut self,
        command: &Command,
        read: impl FnOnce(&Bytes) -> Option<BatchInfo>,
    ) -> Result<Outcome, UnknownOperation> {
        let before = (self.start, self.end, self.leader_epoch);
        let stable = cfg!(debug_assertions).then(|| self.stable());
        let outcome = match command.op.as_ref().ok_or(UnknownOperation)? {
            Op::Append(append) => match read(&append.batch) {
                Some(batch) => self.append(batch, command.time_ms),
                None => Outcome::Refused(ErrorCode::CorruptMessage),
            },
            Op::Lead(lead) => self.lead(lead),
            Op::AdvanceStart(advance) => self.advance_start(advance.offset),
            Op::Compact(wanted) => self.compact(*wanted),
            Op::AddRemote(segment) => self.add_remote(*segment),
            Op::AdvanceLocalStart(advance) => {
                self.remote.advance_local_start(advance.offset, self.start);
                Outcome::Done
            }
            Op::Begin(begin) => match self.transactions.begin(*begin, self.compaction.end) {
                Ok(()) => Outcome::Done,
                Err(code) => Outcome::Refused(code),
            },
            Op::End(end) => {
                if let Some(decision) = end.decision {
                    self.note_commit(end.serial.coordinator, decision);
                }
                // A commit or abort marker is a record of its own, and takes an offset.
                if self.transactions.end(*end, self.end) {
                    self.take_offsets(1)
                } else {
                    Outcome::Done
                }
            }
        };
        let after = (self.start, self.end, self.leader_epoch);
        debug_assert!(before.0 <= after.0 && before.1 <= after.1 && before.2 <= after.2);
        debug_assert!(self.start <= self.end);
        debug_assert!(self.local_start() <= self.remote.end(self.start));
        // A `read_committed` consumer may have seen everything before the stable offset.
        debug_assert!(stable <= Some(self.stable()), "the stable offset went back");
        if let Outcome::Appended {
            base_offset,
            leader_epoch,
        } = outcome
        {
            self.arrivals.record(self.end, command.time_ms);
            debug_assert!(base_offset == before.1 && base_offset < self.end);
            // Consumers compare the epoch in the batch with that of its offset.
            debug_assert_eq!(leader_epoch, self.epoch_at(base_offset));
        } else {
            debug_assert_eq!(self.end, before.1, "offsets without a batch");
        }
        Ok(outcome)
    }

    /// Panics if the state contradicts itself. This reads the whole state, so callers sample it.
    pub fn check_invariants(&self) {
        assert!(0 <= self.start && self.start <= self.stable() && self.stable() <= self.end);
        assert!(self.restored_end <= self.end);
        assert!(self.compaction.tombstones_end <= self.compaction.end);
        assert!(
            self.compaction.end <= self.stable(),
            "an open transaction is compacted"
        );
        // Lookups use binary search by epoch and by offset, so both must be sorted.
        assert!(
            self.epochs
                .is_sorted_by(|a, b| a.epoch <= b.epoch && a.offset < b.offset)
        );
        assert!(self.epochs.len() <= EPOCHS_MAX);
        if let Some(last) = self.epochs.last() {
            assert!(last.epoch <= self.leader_epoch && last.offset <= self.end);
        }
        for Producer { batches, .. } in self.producers.values() {
            assert!((1..=BATCHES_MAX).contains(&batches.len()));
            assert!(batches.is_sorted_by(|a, b| a.base_offset < b.base_offset));
            assert!(batches.iter().all(|batch| batch.base_offset < self.end));
        }
        self.transactions.check_invariants(self.end);
        self.remote.check_invariants(self.start, self.end);
    }

    /// The first offset that replicas keep. Those from the start to here are only remote.
    pub fn local_start(&self) -> i64 {
        self.remote.local_start(self.start)
    }

    /// See [`Remote::is_garbage`].
    pub fn is_garbage(&self, id: ObjectId) -> bool {
        self.remote.is_garbage(id, self.start, self.leader_epoch)
    }

    /// Whether some retained records are compacted. They cannot go to remote storage, because
    /// replicas differ in which of them they still have, and in the aborted transactions that they
    /// know.
    pub fn has_compacted_records(&self) -> bool {
        self.compaction.end > self.start
    }

    /// The last stable offset: no record before it is in an open transaction.
    pub fn stable(&self) -> i64 {
        let first = self.transactions.first_open();
        first.map_or(self.end, |first| first.max(self.start))
    }

    /// The greatest epoch up to `epoch`, and the offset at which its records end. Consumers use
    /// this to detect truncation (`OffsetForLeaderEpoch`). `None` if the epoch is newer than all
    /// that this replica knows.
    pub fn end_of_epoch(&self, epoch: i32) -> Option<(i32, i64)> {
        if epoch > self.leader_epoch {
            return None;
        }
        let after = self.epochs.partition_point(|start| start.epoch <= epoch);
        let end = self
            .epochs
            .get(after)
            .map_or(self.end, |start| start.offset);
        let found = after.checked_sub(1).map(|at| self.epochs[at].epoch);
        Some((found.unwrap_or(epoch), end))
    }

    /// The offset before which this partition and `other` have the same records. One may descend
    /// from an earlier state of the other, as after a restore. No epoch is used twice for a name,
    /// so this is the truncation detection of Kafka's KIP-101.
    pub fn common_end(&self, other: &Partition) -> i64 {
        let ends = self.epochs.iter().filter_map(|start| {
            other.epochs.iter().find(|it| it.epoch == start.epoch)?;
            let (_, own_end) = self.end_of_epoch(start.epoch)?;
            let (_, other_end) = other.end_of_epoch(start.epoch)?;
            Some(own_end.min(other_end))
        });
        ends.max().unwrap_or(0)
    }

    /// The epoch in which the record at `offset` was written.
    pub fn epoch_at(&self, offset: i64) -> i32 {
        let after = self.epochs.partition_point(|start| start.offset <= offset);
        after
            .checked_sub(1)
            .map_or(self.leader_epoch, |at| self.epochs[at].epoch)
    }

    /// False if it is known that the record at `offset` was not written in `epoch`.
    pub fn may_have_epoch(&self, offset: i64, epoch: i32) -> bool {
        match self.epochs.partition_point(|start| start.offset <= offset) {
            0 => true,
            // Later epochs may have been merged into the first one.
            1 if self.epochs.len() == EPOCHS_MAX => {
                (self.epochs[0].epoch..=self.epochs[1].epoch).contains(&epoch)
            }
            after => self.epochs[after - 1].epoch == epoch,
        }
    }

    fn append(&mut self, batch: BatchInfo, time_ms: i64) -> Outcome {
        if let Err(code) = self.transactions.check(batch) {
            return Outcome::Refused(code);
        }
        let base_offset = self.end;
        if batch.producer_id >= 0 {
            match self.check_sequence(batch) {
                Ok(()) => self.remember(batch, base_offset, time_ms),
                // The producer is in the middle of its sequence, for example because the topic was
                // recreated. Accept it, but only from its oldest waiting batch: a retriable error
                // makes the client resend in order (see `UnknownProducers`).
                Err(Outcome::Refused(ErrorCode::UnknownProducerId)) if self.may_continue(batch) => {
                    if !self.unknown_producers.admit(batch) {
                        return Outcome::Refused(ErrorCode::NotEnoughReplicas);
                    }
                    self.remember(batch, base_offset, time_ms);
                    let producer = self.producers.entry(batch.producer_id);
                    producer.and_modify(|producer| producer.is_continued = true);
                }
                // This producer's early batches never reached this partition, so an old sequence
                // number does not prove a duplicate. Reporting one could acknowledge a lost write.
                Err(Outcome::Duplicate { base_offset: None })
                    if self.producers[&batch.producer_id].is_continued =>
                {
                    return Outcome::Refused(ErrorCode::OutOfOrderSequenceNumber);
                }
                Err(outcome) => return outcome,
            }
        }
        self.transactions.on_append(batch.producer_id, base_offset);
        // The producer may retry the batch at once, and must then get its original offset.
        debug_assert!(
            batch.producer_id < 0
                || matches!(
                    self.check_sequence(batch),
                    Err(Outcome::Duplicate {
                        base_offset: Some(_)
                    })
                )
        );
        // A `read_committed` consumer must not see the batch before its commit marker.
        debug_assert!(!batch.is_transactional || self.transactions.first_open().is_some());
        self.take_offsets(batch.records)
    }

    /// Whether an unknown producer may begin with any sequence number. It may not if producers
    /// could have been evicted, because the batch could be here already. Nor may a transactional
    /// producer, which can abort and get a new epoch.
    fn may_continue(&self, batch: BatchInfo) -> bool {
        let knows_all = self.producers.len() < PRODUCERS_MAX - PRODUCERS_MAX / 10;
        !batch.is_transactional && (knows_all || self.producers.contains_key(&batch.producer_id))
    }

    fn take_offsets(&mut self, count: i32) -> Outcome {
        let base_offset = self.end;
        self.end += i64::from(count);
        Outcome::Appended {
            base_offset,
            leader_epoch: self.leader_epoch,
        }
    }

    /// Checks that the batch is the next one of its producer. An unknown producer must begin at 0.
    /// If it does not, either the partition has evicted it or an earlier batch was refused.
    /// Accepting the later batch would make the retry of the refused one look like a duplicate, and
    /// lose it. See [`UnknownProducers`].
    fn check_sequence(&self, batch: BatchInfo) -> Result<(), Outcome> {
        let refused = |code| Err(Outcome::Refused(code));
        let Some(producer) = self.producers.get(&batch.producer_id) else {
            return match batch.first_sequence {
                0 => Ok(()),
                _ => refused(ErrorCode::UnknownProducerId),
            };
        };
        // A restore may have lost batches that a running producer saw acknowledged. Until its first
        // batch after the restore, a gap is expected, so treat the producer as unknown.
        let newest = producer.batches.last();
        let gap = if newest.is_some_and(|batch| batch.base_offset < self.restored_end) {
            ErrorCode::UnknownProducerId
        } else {
            ErrorCode::OutOfOrderSequenceNumber
        };
        let epoch = i32::from(batch.producer_epoch);
        // A newer epoch has fenced this producer. Each new epoch starts again at sequence 0.
        if epoch < producer.epoch {
            return refused(ErrorCode::InvalidProducerEpoch);
        }
        if epoch > producer.epoch {
            return match batch.first_sequence {
                0 => Ok(()),
                _ => refused(gap),
            };
        }
        let last = producer
            .batches
            .last()
            .map_or(-1, |batch| batch.last_sequence);
        if batch.first_sequence == plus(last, 1) {
            return Ok(());
        }
        // Not the next batch: either a retry of one that was written, or a batch after a gap.
        // Writing the first would duplicate records, and writing the second would reorder them.
        let last_sequence = plus(batch.first_sequence, batch.records - 1);
        let same = producer.batches.iter().find(|stored| {
            (stored.first_sequence, stored.last_sequence) == (batch.first_sequence, last_sequence)
        });
        if let Some(same) = same {
            return Err(Outcome::Duplicate {
                base_offset: Some(same.base_offset),
            });
        }
        // Sequence numbers wrap around, so compare them by distance (serial number arithmetic, as
        // in RFC 1982).
        let is_older = plus(last, -last_sequence) < i32::MAX / 2;
        if is_older {
            Err(Outcome::Duplicate { base_offset: None })
        } else {
            refused(gap)
        }
    }

    /// Records an accepted batch of an idempotent producer.
    pub(crate) fn remember(&mut self, batch: BatchInfo, base_offset: i64, time_ms: i64) {
        if !self.producers.contains_key(&batch.producer_id) {
            self.forget_producers();
            self.unknown_producers.forget(batch.producer_id);
        }
        let producer = self.producers.entry(batch.producer_id).or_default();
        let epoch = i32::from(batch.producer_epoch);
        if producer.epoch != epoch {
            producer.batches.clear();
        }
        producer.epoch = epoch;
        producer.time_ms = producer.time_ms.max(time_ms);
        if producer.batches.len() == BATCHES_MAX {
            producer.batches.remove(0);
        }
        producer.batches.push(ProducedBatch {
            first_sequence: batch.first_sequence,
            last_sequence: plus(batch.first_sequence, batch.records - 1),
            base_offset,
        });
    }

    /// Makes room for a new producer. Those with an open transaction stay. Idle time comes from the
    /// entries' timestamps and ties go by id, so every replica evicts the same producers.
    fn forget_producers(&mut self) {
        if self.producers.len() < PRODUCERS_MAX {
            return;
        }
        let mut ages: Vec<(i64, i64)> = self
            .producers
            .iter()
            .filter(|(id, _)| !self.transactions.is_open(**id))
            .map(|(id, producer)| (producer.time_ms, *id))
            .collect();
        ages.sort_unstable();
        for (_, id) in ages.iter().take(PRODUCERS_MAX / 10) {
            self.producers.remove(id);
        }
    }

    pub(crate) fn lead(&mut self, lead: &Lead) -> Outcome {
        // A delayed command of a former leader must not take the partition back.
        if lead.epoch <= self.leader_epoch {
            return Outcome::Refused(ErrorCode::FencedLeaderEpoch);
        }
        self.leader_epoch = lead.epoch;
        (self.leader, self.leader_term) = (lead.leader, lead.term);
        self.begin_epoch(lead.epoch);
        Outcome::Done
    }

    /// Records that the next records belong to `epoch`.
    pub(crate) fn begin_epoch(&mut self, epoch: i32) {
        debug_assert!(self.epochs.last().is_none_or(|last| last.epoch <= epoch));
        // An epoch without records needs no entry, and would break the strict order of offsets.
        self.epochs.pop_if(|start| start.offset == self.end);
        self.epochs.push(EpochStart {
            epoch,
            offset: self.end,
        });
        if self.epochs.len() > EPOCHS_MAX {
            // Merge it into the epoch before. That one then seems to end later, never earlier, so
            // no consumer concludes that the log was truncated.
            self.epochs.remove(1);
        }
    }

    pub(crate) fn advance_start(&mut self, offset: i64) -> Outcome {
        self.start = self.start.max(offset.min(self.end));
        // Keep the epoch that contains the new start, even if it began before it.
        let gone = self
            .epochs
            .partition_point(|start| start.offset <= self.start)
            .saturating_sub(1);
        self.epochs.drain(..gone);
        self.transactions.forget_aborted(self.start);
        self.remote.forget(self.start);
        self.arrivals.forget(self.start);
        // The first record that is served still has its epoch.
        debug_assert!(gone == 0 || self.epochs[0].offset <= self.start);
        Outcome::Done
    }

    fn add_remote(&mut self, segment: RemoteSegment) -> Outcome {
        let added = match segment.id {
            id if id.leader_epoch != self.leader_epoch => Err(ErrorCode::FencedLeaderEpoch),
            id if id.next > self.end => Err(ErrorCode::OffsetOutOfRange),
            _ if self.has_compacted_records() => Err(ErrorCode::PolicyViolation),
            _ => self.remote.add(segment, self.start),
        };
        added.map_or_else(Outcome::Refused, |()| Outcome::Done)
    }

    pub(crate) fn compact(&mut self, wanted: Compaction) -> Outcome {
        if !self.remote.segments().is_empty() {
            return Outcome::Refused(ErrorCode::PolicyViolation);
        }
        // Stop at the stable offset. A record of an open transaction must not supersede an older
        // value of its key, because the transaction may still abort.
        let end = self.compaction.end.max(wanted.end.min(self.stable()));
        let before = self.compaction.tombstones_end;
        self.compaction = Compaction {
            end,
            tombstones_end: before.max(wanted.tombstones_end.min(end)),
        };
        debug_assert!(self.compaction.end <= self.stable());
        // A tombstone must outlive the older records of its key, or the deleted key would come
        // back.
        debug_assert!(self.compaction.tombstones_end <= self.compaction.end);
        Outcome::Done
    }
}

/// Adds to a sequence number, which wraps from `i32::MAX` to 0 as in Kafka.
fn plus(sequence: i32, count: i32) -> i32 {
    let sum = i64::from(sequence) + i64::from(count);
    i32::try_from(sum.rem_euclid(1 << 31)).expect("the remainder is below 2^31")
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    fn append(partition: &mut Partition, batch: BatchInfo) -> Outcome {
        let command = Command {
            time_ms: 5,
            op: Some(Op::Append(Append::default())),
        };
        partition.apply(&command, |_| Some(batch)).unwrap()
    }

    fn run(partition: &mut Partition, op: Op) {
        let command = Command {
            time_ms: 5,
            op: Some(op),
        };
        partition.apply(&command, |_| None).unwrap();
    }

    fn lead(partition: &mut Partition, epoch: i32) {
        let lead = Lead {
            epoch,
            ..Lead::default()
        };
        run(partition, Op::Lead(lead));
    }

    fn from_producer(epoch: i16, first_sequence: i32, records: i32) -> BatchInfo {
        BatchInfo {
            records,
            producer_id: 7,
            producer_epoch: epoch,
            first_sequence,
            is_transactional: false,
        }
    }

    fn plain(records: i32) -> BatchInfo {
        BatchInfo {
            records,
            producer_id: -1,
            producer_epoch: -1,
            first_sequence: -1,
            is_transactional: false,
        }
    }

    fn appended(base_offset: i64) -> Outcome {
        Outcome::Appended {
            base_offset,
            leader_epoch: 0,
        }
    }

    #[test]
    fn a_repeated_batch_gets_its_first_offset() {
        let mut partition = Partition::default();
        for at in 0..7 {
            let outcome = append(&mut partition, from_producer(0, at * 2, 2));
            assert_eq!(outcome, appended(i64::from(at) * 2));
        }
        let same = |offset| Outcome::Duplicate {
            base_offset: offset,
        };
        assert_eq!(
            append(&mut partition, from_producer(0, 12, 2)),
            same(Some(12))
        );
        assert_eq!(
            append(&mut partition, from_producer(0, 4, 2)),
            same(Some(4))
        );
        assert_eq!(append(&mut partition, from_producer(0, 2, 2)), same(None));
        assert_eq!(partition.end, 14);
        let gap = append(&mut partition, from_producer(0, 15, 1));
        assert_eq!(gap, Outcome::Refused(ErrorCode::OutOfOrderSequenceNumber));
    }

    #[test]
    fn an_older_producer_epoch_is_fenced() {
        let mut partition = Partition::default();
        let skips = append(&mut partition, from_producer(1, 3, 1));
        assert_eq!(skips, Outcome::Refused(ErrorCode::NotEnoughReplicas));
        append(&mut partition, from_producer(1, 0, 1));
        let old = append(&mut partition, from_producer(0, 1, 1));
        assert_eq!(old, Outcome::Refused(ErrorCode::InvalidProducerEpoch));
        let skips = append(&mut partition, from_producer(2, 5, 1));
        assert_eq!(skips, Outcome::Refused(ErrorCode::OutOfOrderSequenceNumber));
        assert_eq!(append(&mut partition, from_producer(2, 0, 1)), appended(1));
    }

    #[test]
    fn sequence_numbers_continue_at_zero() {
        let mut partition = Partition::default();
        append(&mut partition, from_producer(0, 0, i32::MAX));
        (partition.end, partition.arrivals) = Default::default();
        append(&mut partition, from_producer(0, i32::MAX, 2));
        assert_eq!(partition.producers[&7].batches[1].last_sequence, 0);
        assert_eq!(append(&mut partition, from_producer(0, 1, 1)), appended(2));
        let old = append(&mut partition, from_producer(0, i32::MAX - 4, 2));
        assert_eq!(old, Outcome::Duplicate { base_offset: None });
    }

    #[test]
    fn two_histories_have_in_common_what_precedes_their_fork() {
        let mut earlier = Partition::default();
        lead(&mut earlier, 1);
        append(&mut earlier, plain(10));

        let mut abandoned = earlier.clone();
        append(&mut abandoned, plain(5));
        lead(&mut abandoned, 2);
        append(&mut abandoned, plain(5));

        let mut restored = earlier.clone();
        lead(&mut restored, 3);
        append(&mut restored, plain(30));

        assert_eq!(abandoned.common_end(&restored), 10);
        assert_eq!(restored.common_end(&abandoned), 10);
        assert_eq!(earlier.common_end(&abandoned), 10);
        assert_eq!(restored.common_end(&restored), 40);
        assert_eq!(restored.common_end(&Partition::default()), 0);
    }

    #[test]
    fn leader_epochs_never_go_back() {
        let mut partition = Partition::default();
        lead(&mut partition, 5);
        append(&mut partition, plain(10));
        lead(&mut partition, 3);
        assert_eq!(partition.leader_epoch, 5);
        lead(&mut partition, 6);
        lead(&mut partition, 9);
        append(&mut partition, plain(10));
        assert_eq!(partition.end_of_epoch(5), Some((5, 10)));
        assert_eq!(partition.end_of_epoch(6), Some((5, 10)));
        assert_eq!(partition.end_of_epoch(9), Some((9, 20)));
        assert_eq!(partition.end_of_epoch(10), None);
        assert_eq!((partition.epoch_at(9), partition.epoch_at(10)), (5, 9));
        run(
            &mut partition,
            Op::AdvanceStart(AdvanceStart { offset: 15 }),
        );
        assert_eq!((partition.start, partition.epochs.len()), (15, 1));
        assert_eq!(partition.end_of_epoch(5), Some((5, 10)));
        run(
            &mut partition,
            Op::AdvanceStart(AdvanceStart { offset: 99 }),
        );
        assert_eq!(partition.start, 20);
    }

    /// Begins a transaction of the producer 7, and writes one record.
    fn begin(partition: &mut Partition, number: i32) -> End {
        let (mut begin, mut end) = (Begin::default(), End::default());
        (begin.serial.number, begin.producer.id) = (number as u64 + 1, 7);
        (end.serial, end.producer) = (begin.serial, begin.producer);
        run(partition, Op::Begin(begin));
        let batch = BatchInfo {
            is_transactional: true,
            ..from_producer(0, number, 1)
        };
        append(partition, batch);
        end
    }

    fn compact(partition: &mut Partition, end: i64) -> (i64, i64) {
        let wanted = Compaction {
            end,
            tombstones_end: end,
        };
        run(partition, Op::Compact(wanted));
        (
            partition.compaction.end,
            partition.compaction.tombstones_end,
        )
    }

    #[test]
    fn compaction_stops_at_an_open_transaction_and_never_goes_back() {
        let mut partition = Partition::default();
        append(&mut partition, plain(10));
        let end = begin(&mut partition, 0);
        append(&mut partition, plain(10));
        assert_eq!(compact(&mut partition, 99), (10, 10));
        assert_eq!(compact(&mut partition, 5), (10, 10));
        run(&mut partition, Op::End(end));
        assert_eq!(compact(&mut partition, 99), (22, 22));
    }

    /// Replicas forget them at different times, and must give the same answers.
    #[test]
    fn compacted_transactions_do_not_count_as_aborted() {
        let (mut partition, most) = (Partition::default(), crate::isolation::ABORTED_MAX as i32);
        for number in 0..most {
            let end = begin(&mut partition, number);
            run(&mut partition, Op::End(end));
        }
        begin(&mut partition, most);
        assert_eq!(partition.transactions.open().count(), 0);
        compact(&mut partition, 2);
        begin(&mut partition, most);
        assert_eq!(partition.transactions.open().count(), 1);
    }

    #[test]
    fn producers_and_epochs_have_a_bound() {
        let mut partition = Partition::default();
        for id in 0..2 * PRODUCERS_MAX as i64 {
            let batch = BatchInfo {
                producer_id: id,
                ..from_producer(0, 0, 1)
            };
            append(&mut partition, batch);
        }
        assert!(partition.producers.len() <= PRODUCERS_MAX);
        for epoch in 1..2 * EPOCHS_MAX {
            lead(&mut partition, epoch as i32);
            append(&mut partition, plain(1));
        }
        assert_eq!(partition.epochs.len(), EPOCHS_MAX);
        for epoch in 1..2 * EPOCHS_MAX as i32 {
            let offset = 2 * PRODUCERS_MAX as i64 + i64::from(epoch) - 1;
            assert!(partition.may_have_epoch(offset, epoch), "{epoch}");
            assert!(!partition.may_have_epoch(offset, epoch + 1_024), "{epoch}");
        }
    }

    #[test]
    fn unknown_fields_are_ignored_and_unknown_operations_are_not() {
        let lead = Op::Lead(Lead {
            epoch: 4,
            ..Lead::default()
        });
        let command = Command {
            time_ms: 5,
            op: Some(lead),
        };
        let mut bytes = command.encode_to_vec();
        bytes.extend([0xa0, 0x06, 1]); // Field 100, a number.
        let read = Command::decode(&bytes[..]).unwrap();
        assert_eq!(read, command);
        let unknown = Command::decode(&[0xa2, 0x06, 0][..]).unwrap();
        let mut partition = Partition::default();
        assert_eq!(partition.apply(&unknown, |_| None), Err(UnknownOperation));
    }
}
