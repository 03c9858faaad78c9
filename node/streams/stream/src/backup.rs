//! What a backup keeps of a partition besides its records, and what a restored cluster makes of it.
//! `docs/internals/decisions/topics-in-backups.md` has the reasons.

use crate::compaction::{Compaction, Progress};
use crate::follow::{CopiedBatch, Fence};
use crate::isolation::{End, Serial};
use crate::offsets::{Offsets, SavedOffsets};
use crate::partition::{Lead, Partition};
use crate::transactions::Transactions;
use prost::Message;

/// A partition at one moment. The backup has its records from `partition.start` to `partition.end`.
#[derive(Clone, PartialEq, Message)]
pub struct Checkpoint {
    /// The Raft group of the partition. A later topic of the same name has others.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, required, tag = "2")]
    pub partition: Partition,
    /// How far the records are compacted, at least.
    #[prost(message, required, tag = "3")]
    pub progress: Progress,
    /// Empty except in the partition of the committed offsets.
    #[prost(message, required, tag = "4")]
    pub offsets: SavedOffsets,
    /// Transactions that are committed, but may lack markers. In the same partition.
    #[prost(message, repeated, tag = "5")]
    pub committed: Vec<Serial>,
    /// No transaction with a greater number had begun. In the same partition.
    #[prost(uint64, tag = "6")]
    pub last_number: u64,
    /// The numbers of the transactions without a decision. In the same partition.
    #[prost(uint64, repeated, tag = "7")]
    pub undecided: Vec<u64>,
    /// The last applied entry of its group. It orders checkpoints of the committed offsets.
    #[prost(uint64, tag = "20")]
    pub index: u64,
}

/// How far a replica was compacted while records were read from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionBounds {
    /// At least up to this offset.
    pub done_end: i64,
    /// At most this far.
    pub wanted: Compaction,
}

impl Checkpoint {
    pub fn new(
        group: u64,
        partition: &Partition,
        progress: &Progress,
        offsets: SavedOffsets,
        transactions: &Transactions,
    ) -> Checkpoint {
        let open = transactions.open.values();
        let undecided = open
            .clone()
            .filter(|transaction| transaction.is_committed.is_none());
        let committed = open.filter(|transaction| transaction.is_committed == Some(true));
        let serials = committed.map(|transaction| Serial {
            coordinator: group,
            number: transaction.number,
        });
        Checkpoint {
            group,
            index: 0,
            partition: portable(partition),
            progress: progress.clone(),
            offsets,
            committed: serials.collect(),
            last_number: transactions.last_number,
            undecided: undecided.map(|transaction| transaction.number).collect(),
        }
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Checkpoint, String> {
        Checkpoint::decode(bytes).map_err(|error| error.to_string())
    }

    /// Whether records that were read later, within these bounds, belong to this checkpoint.
    pub fn fits(&self, read: CompactionBounds) -> bool {
        let done_end = self.progress.done.end;
        // Otherwise they may be of aborted transactions that the checkpoint has forgotten.
        let has_no_aborted = read.done_end >= done_end;
        // Otherwise a record after the checkpoint may have superseded the last one of its key.
        let has_all_keys = read.wanted.end <= self.partition.stable();
        // Otherwise the backup may have a record, but not its tombstone or marker.
        let has_tombstones = read.wanted.tombstones_end <= done_end;
        has_no_aborted && has_all_keys && has_tombstones
    }

    /// Whether the partition may have the commit of a transaction that was decided after the
    /// checkpoint of the `coordinator`. A restore would abort it in other partitions, and lack its
    /// offsets.
    pub fn has_later_commits(&self, coordinator: &Checkpoint) -> bool {
        let serial = |number| Serial {
            coordinator: coordinator.group,
            number,
        };
        let undecided = coordinator.undecided.iter().copied().map(serial);
        let transactions = &self.partition.transactions;
        transactions.may_have_committed(&undecided.collect(), serial(coordinator.last_number))
    }

    /// Gives up the records before `offset`, because retention has removed them.
    pub fn advance_start(&mut self, offset: i64) {
        self.partition.advance_start(offset);
    }

    /// Leaves out what [`Checkpoint::add_archived`] reads from the batches.
    pub fn without_history(mut self) -> Checkpoint {
        self.partition.producers.clear();
        self.partition.arrivals = Default::default();
        self.partition.transactions.forget_aborted(i64::MAX);
        self
    }

    /// Leaves out what only [`Checkpoint::has_later_commits`] needs.
    pub fn forget_ended(&mut self) {
        self.partition.transactions.forget_ended();
    }

    /// Continues with the archived batch at `offset`. A later checkpoint cannot replace this: it
    /// has forgotten the aborted transactions that were compacted, and the copy has their records.
    pub fn add_archived(&mut self, batch: &CopiedBatch, offset: i64, time_ms: i64) {
        let (partition, info) = (&mut self.partition, batch.info);
        let transactions = &mut partition.transactions;
        if let Some(is_commit) = batch.is_commit {
            transactions.follow_marker(info.producer_id, is_commit, offset);
        } else if info.producer_id >= 0 {
            if info.is_transactional {
                transactions.follow_batch(info, offset);
                transactions.on_append(info.producer_id, offset);
            }
            partition.remember(info, offset, time_ms);
        }
        partition.end = offset + i64::from(info.records);
        partition.arrivals.record(partition.end, time_ms);
    }

    /// Completes it with the checkpoint of the archive, after all batches before that were added.
    pub fn end_at(mut self, cut: &Checkpoint) -> Checkpoint {
        let (own, later) = (&mut self.partition, &cut.partition);
        (own.end, own.leader_epoch) = (later.end, later.leader_epoch);
        own.epochs.clone_from(&later.epochs);
        own.transactions.identify_open(&later.transactions);
        own.advance_start(later.start);
        Checkpoint {
            partition: self.partition,
            progress: self.progress,
            // The earlier ones are for partitions that the archive does not follow.
            committed: [self.committed, cut.committed.clone()].concat(),
            ..cut.clone()
        }
    }

    /// The first state of the partition in a new cluster, in the leader epoch `epoch`. Its open
    /// transactions end: those in `committed` are committed, all others aborted. Returns them with
    /// the offsets of their markers, which the caller must append.
    pub fn restart(&self, epoch: i32, committed: &[Serial]) -> (Partition, Vec<(i64, End)>) {
        let mut partition = portable(&self.partition);
        partition.remote = self.partition.remote.clone();
        partition.restored_end = partition.end;
        // Consumers that have read more learn from this epoch where the partition differs.
        partition.lead(&Lead {
            epoch,
            ..Lead::default()
        });
        let mut markers = Vec::new();
        for begin in self.partition.transactions.open() {
            let end = End {
                serial: begin.serial,
                producer: begin.producer,
                commit: committed.contains(&begin.serial),
                decision: None,
            };
            if partition.transactions.end(end, partition.end) {
                markers.push((partition.end, end));
                partition.end += 1;
            }
        }
        // The new coordinator counts its transactions from the beginning.
        partition.transactions.forget_ended();
        assert_eq!(partition.stable(), partition.end);
        (partition, markers)
    }

    /// The committed offsets for a new cluster. `end_of` returns the end of a partition, by the id
    /// of its topic and its number; none if there is no such partition.
    pub fn offsets_within(&self, end_of: impl Fn(u64, i32) -> Option<i64>) -> SavedOffsets {
        let mut offsets = Offsets::load(&self.offsets);
        offsets.limit(end_of);
        offsets.save()
    }
}

impl Partition {
    /// Ends a restore into a running cluster. Its commands have the lowest fence, so late ones are
    /// refused from now on. Repeating this does nothing.
    pub fn end_restore(&mut self) {
        let ended = Some(Fence {
            term: 1,
            ..Fence::default()
        });
        if self.fence < ended {
            self.fence = ended;
            // A producer may count from 0 again here. Its records must not look like repeated ones.
            self.producers.clear();
            self.transactions.forget_ended();
        }
    }
}

/// The fields that mean the same in another cluster. All others are left out.
fn portable(partition: &Partition) -> Partition {
    Partition {
        start: partition.start,
        end: partition.end,
        leader_epoch: partition.leader_epoch,
        epochs: partition.epochs.clone(),
        producers: partition.producers.clone(),
        transactions: partition.transactions.clone(),
        compaction: partition.compaction,
        arrivals: partition.arrivals.clone(),
        ..Partition::default()
    }
}

/// A partition of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredPartition {
    /// Name of its topic, which may be that of the committed offsets.
    pub topic: String,
    pub number: u32,
    pub start: i64,
    pub end: i64,
    pub contents: Contents,
    /// Whether it needs the objects that the old cluster has in remote storage.
    pub has_remote_segments: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// Everything in the backup, or everything that was acknowledged.
    Complete,
    /// From a replica that may lack the last acknowledged records.
    Incomplete,
    /// There was no copy. It begins empty.
    Missing,
}

/// A partition that has lost records, or may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionLoss {
    /// Name of its topic, which may be that of the committed offsets.
    pub topic: String,
    pub number: u32,
    /// Never [`Contents::Complete`].
    pub contents: Contents,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorCode;
    use crate::isolation::Begin;
    use crate::offsets::{Commit, Committed};
    use crate::partition::{Append, BatchInfo, Command, Op, Outcome};
    use crate::transactions::{ProducerEpoch, Transaction};

    fn run(partition: &mut Partition, op: Op, batch: Option<BatchInfo>) -> Outcome {
        let (time_ms, op) = (5, Some(op));
        let outcome = partition.apply(&Command { time_ms, op }, |_| batch);
        outcome.unwrap()
    }

    /// Appends one record. Producers from 100 on are transactional.
    fn append(partition: &mut Partition, producer_id: i64, first_sequence: i32) -> Outcome {
        let batch = BatchInfo {
            records: 1,
            producer_id,
            producer_epoch: 0,
            first_sequence,
            is_transactional: producer_id >= 100,
        };
        run(partition, Op::Append(Append::default()), Some(batch))
    }

    fn begin(partition: &mut Partition, id: i64, number: u64) -> Outcome {
        let coordinator = 1;
        let begin = Begin {
            serial: Serial {
                coordinator,
                number,
            },
            producer: ProducerEpoch { id, epoch: 0 },
        };
        run(partition, Op::Begin(begin), None)
    }

    fn checkpoint(partition: Partition) -> Checkpoint {
        Checkpoint {
            partition,
            ..Checkpoint::default()
        }
    }

    #[test]
    fn open_transactions_are_aborted_unless_their_commit_was_decided() {
        let mut old = Partition::default();
        let mut coordinator = Transactions::default();
        for (id, number, is_committed) in [(101, 1, Some(true)), (102, 2, None), (103, 3, None)] {
            begin(&mut old, id, number);
            let mut transaction = Transaction::default();
            (transaction.number, transaction.is_committed) = (number, is_committed);
            coordinator.open.insert(id.to_string(), transaction);
        }
        append(&mut old, 101, 0);
        append(&mut old, 102, 0);
        let (empty, offsets) = (Checkpoint::default(), SavedOffsets::default());
        let decided = Checkpoint::new(1, &empty.partition, &empty.progress, offsets, &coordinator);
        let (mut new, markers) = checkpoint(old).restart(70, &decided.committed);
        let markers = markers.iter();
        let markers = markers.map(|(offset, end)| (*offset, end.producer.id, end.commit));
        assert!(markers.eq([(2, 101, true), (3, 102, false)]));
        let aborted = new.transactions.aborted(0..new.end);
        assert!(
            aborted
                .iter()
                .map(|transaction| transaction.producer_id)
                .eq([102])
        );
        assert_eq!(new.end_of_epoch(9), Some((9, 2)), "the markers are new");
        assert_eq!(new.leader_epoch, 70);
        assert_eq!(begin(&mut new, 101, 1), Outcome::Done);
    }

    #[test]
    fn archived_transactions_end_as_they_did_in_their_cluster() {
        let mut old = Partition::default();
        begin(&mut old, 101, 1);
        let mut copy = checkpoint(old.clone());
        append(&mut old, 101, 0);
        let first = old.transactions.open().next().unwrap();
        let mut abort = End::default();
        (abort.serial, abort.producer) = (first.serial, first.producer);
        run(&mut old, Op::End(abort), None);
        begin(&mut old, 101, 2);
        append(&mut old, 101, 1);
        for (offset, is_commit) in [(0, None), (1, Some(false)), (2, None)] {
            let info = BatchInfo {
                records: 1,
                producer_id: 101,
                producer_epoch: 0,
                first_sequence: offset / 2,
                is_transactional: true,
            };
            copy.add_archived(
                &CopiedBatch {
                    leader_epoch: 0,
                    info,
                    is_commit,
                },
                offset.into(),
                5,
            );
        }
        let second = old.transactions.open().next().unwrap();
        let copy = copy.end_at(&checkpoint(old.clone()).without_history());
        let (new, markers) = copy.restart(70, &[second.serial]);
        new.check_invariants();
        assert!(matches!(markers[..], [(3, End { commit: true, .. })]));
        assert_eq!(
            new.transactions.aborted(0..4),
            old.transactions.aborted(0..3)
        );
    }

    #[test]
    fn a_producer_of_the_old_cluster_may_skip_its_lost_batches_once() {
        let mut old = Partition::default();
        append(&mut old, 7, 0);
        let (mut new, _) = checkpoint(old).restart(70, &[]);
        let appended = |base_offset| Outcome::Appended {
            base_offset,
            leader_epoch: 70,
        };
        let base_offset = Some(0);
        assert_eq!(append(&mut new, 7, 0), Outcome::Duplicate { base_offset });
        let retry = Outcome::Refused(ErrorCode::NotEnoughReplicas);
        assert_eq!(append(&mut new, 7, 50), retry);
        assert_eq!(append(&mut new, 7, 50), appended(1));
        let refused = Outcome::Refused(ErrorCode::OutOfOrderSequenceNumber);
        assert_eq!(append(&mut new, 7, 60), refused);
        assert_eq!(append(&mut new, 7, 49), refused, "it was never written");
    }

    #[test]
    fn restored_offsets_never_exceed_the_end_of_their_partition() {
        let commit = |partition, offset| Commit {
            topic: "t".to_owned(),
            partition,
            committed: Committed {
                offset,
                leader_epoch: 3,
                ..Committed::default()
            },
        };
        let (mut old, mut offsets) = (Checkpoint::default(), Offsets::default());
        offsets.insert("g", &[commit(0, 10), commit(1, 11), commit(2, 1)]);
        offsets.insert("of a later partition", &[commit(2, 1)]);
        old.offsets = offsets.save();
        let new = Offsets::load(&old.offsets_within(|_, number| (number < 2).then_some(10)));
        assert!(new.groups().eq(["g"]));
        let kept = new.get("g").unwrap().values();
        let kept = kept.map(|offset| (offset.offset, offset.leader_epoch));
        assert!(kept.eq([(10, 3), (10, -1)]));
    }

    #[test]
    fn records_do_not_fit_if_they_are_compacted_too_little_or_too_far() {
        let mut taken = Checkpoint::default();
        (taken.partition.end, taken.progress.done.end) = (100, 40);
        let fits = |done_end, end, tombstones_end| {
            let wanted = Compaction {
                end,
                tombstones_end,
            };
            taken.fits(CompactionBounds { done_end, wanted })
        };
        assert!(fits(40, 40, 0) && fits(100, 100, 40));
        assert!(!fits(39, 40, 0) && !fits(40, 101, 0) && !fits(100, 100, 41));
    }

    #[test]
    fn a_commit_after_the_checkpoint_of_the_coordinator_is_noticed() {
        let mut state = Transactions::default();
        let mut open = Transaction::default();
        (open.number, state.last_number) = (3, 5);
        state.open.insert("t".to_owned(), open);
        let (empty, offsets) = (Checkpoint::default(), SavedOffsets::default());
        let coordinator = Checkpoint::new(1, &empty.partition, &empty.progress, offsets, &state);
        let is_later = |number, commit| {
            let (mut partition, mut end) = (Partition::default(), End::default());
            (end.serial.coordinator, end.serial.number, end.commit) = (1, number, commit);
            run(&mut partition, Op::End(end), None);
            checkpoint(partition).has_later_commits(&coordinator)
        };
        assert!(!is_later(2, true) && !is_later(5, true) && !is_later(3, false));
        assert!(is_later(3, true) && is_later(6, true));
        assert!(is_later(7, false), "its producer may have committed 6");
        assert!(!empty.has_later_commits(&empty));
    }
}
