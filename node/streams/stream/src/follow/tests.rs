//! The copy of a partition, before and after a failover.

use super::*;
use crate::offsets::{Committed, Offsets};
use crate::partition::{self, Command, Lead, Op, Outcome};

const OWN_EPOCH: i32 = 100;

pub(crate) fn standby() -> Partition {
    let mut partition = Partition::default();
    partition.lead(&Lead {
        epoch: OWN_EPOCH,
        ..Lead::default()
    });
    partition
}

/// One record. Producers from 100 on are transactional.
pub(crate) fn batch(leader_epoch: i32, producer_id: i64, first_sequence: i32) -> CopiedBatch {
    CopiedBatch {
        leader_epoch,
        info: BatchInfo {
            records: 1,
            producer_id,
            producer_epoch: 0,
            first_sequence,
            is_transactional: producer_id >= 100,
        },
        is_commit: None,
    }
}

pub(crate) fn marker(producer_id: i64, is_commit: bool) -> CopiedBatch {
    CopiedBatch {
        is_commit: Some(is_commit),
        ..batch(1, producer_id, -1)
    }
}

pub(crate) fn follow(
    partition: &mut Partition,
    records: Records,
    batches: &[CopiedBatch],
) -> Result<Vec<i32>, ErrorCode> {
    let append = Append {
        from: partition.end,
        records,
        time_ms: 5,
    };
    partition.follow(&append, batches)
}

pub(crate) fn copy(partition: &mut Partition, batches: &[CopiedBatch]) -> Vec<i32> {
    follow(partition, Records::default(), batches).unwrap()
}

fn compacted(end: i64, tombstones_end: i64) -> Records {
    Records {
        compacted_end: end,
        compaction: Compaction {
            end,
            tombstones_end,
        },
        ..Records::default()
    }
}

pub(crate) fn produce(partition: &mut Partition, batch: CopiedBatch) -> Outcome {
    let (time_ms, op) = (5, Some(Op::Append(partition::Append::default())));
    let outcome = partition.apply(&Command { time_ms, op }, |_| Some(batch.info));
    outcome.unwrap()
}

#[test]
fn a_consumer_of_the_primary_finds_the_end_of_its_epoch() {
    let mut partition = standby();
    assert_eq!(copy(&mut partition, &[batch(3, -1, -1); 2]), [3, 3]);
    assert_eq!(
        copy(&mut partition, &[batch(0, -1, -1), batch(7, -1, -1)]),
        [3, 7]
    );
    produce(&mut partition, batch(0, -1, -1));
    assert_eq!(partition.end_of_epoch(3), Some((3, 3)));
    assert_eq!(
        partition.end_of_epoch(8),
        Some((7, 4)),
        "it was never copied"
    );
    assert_eq!(partition.epoch_at(4), OWN_EPOCH);
    let newer = follow(
        &mut partition,
        Records::default(),
        &[batch(OWN_EPOCH, -1, -1)],
    );
    assert_eq!(
        (newer, partition.end),
        (Err(ErrorCode::FencedLeaderEpoch), 5)
    );
}

#[test]
fn a_repeated_append_writes_nothing() {
    let mut partition = standby();
    let (append, batches) = (Append::default(), [batch(1, -1, -1)]);
    assert_eq!(partition.follow(&append, &batches), Ok(vec![1]));
    assert_eq!(partition.follow(&append, &batches), Ok(Vec::new()));
    assert_eq!(partition.end, 1);
}

#[test]
fn open_and_aborted_transactions_stay_hidden() {
    let mut partition = standby();
    copy(&mut partition, &[100, 101, 102].map(|id| batch(1, id, 0)));
    assert_eq!(partition.followed(), Position { end: 3, stable: 0 });
    copy(&mut partition, &[marker(100, true), marker(101, false)]);
    assert_eq!(partition.followed(), Position { end: 5, stable: 2 });
    let aborted = partition.transactions.aborted(0..5);
    let aborted = aborted
        .iter()
        .map(|transaction| (transaction.producer_id, transaction.first_offset));
    assert!(aborted.eq([(101, 1)]));
    let open = partition.transactions.open();
    let open = open.map(|begin| (begin.producer.id, begin.serial.coordinator));
    assert!(open.eq([(102, 0)]), "no coordinator has it");
}

#[test]
fn a_transaction_whose_marker_is_gone_does_not_stay_open() {
    let mut partition = standby();
    follow(&mut partition, compacted(9, 9), &[batch(1, 100, 0)]).unwrap();
    assert_eq!(partition.stable(), 1);

    let mut partition = standby();
    copy(&mut partition, &[batch(1, 100, 0)]);
    let retained = Records {
        start: 2,
        ..Records::default()
    };
    follow(
        &mut partition,
        retained,
        &[batch(0, -1, -1), batch(1, -1, -1)],
    )
    .unwrap();
    assert_eq!((partition.start, partition.stable()), (2, 3));
}

#[test]
fn an_idempotent_producer_continues_after_a_failover() {
    let mut partition = standby();
    copy(&mut partition, &[batch(1, 7, 0), batch(1, 7, 1)]);
    let base_offset = Some(1);
    let repeated = produce(&mut partition, batch(0, 7, 1));
    assert_eq!(repeated, Outcome::Duplicate { base_offset });
    // The batches in between were lost.
    let retry = Outcome::Refused(ErrorCode::NotEnoughReplicas);
    assert_eq!(produce(&mut partition, batch(0, 7, 9)), retry);
    let appended = Outcome::Appended {
        base_offset: 2,
        leader_epoch: OWN_EPOCH,
    };
    assert_eq!(produce(&mut partition, batch(0, 7, 9)), appended);
}

#[test]
fn a_copy_that_has_missed_a_tombstone_must_begin_again() {
    let plain = [batch(1, -1, -1)];
    let mut partition = standby();
    follow(&mut partition, compacted(50, 40), &plain).unwrap();
    follow(&mut partition, compacted(60, 50), &plain).unwrap();
    let missed = follow(&mut partition, compacted(60, 51), &plain);
    assert_eq!(
        (missed, partition.end),
        (Err(ErrorCode::OffsetOutOfRange), 2)
    );
    assert_eq!(partition.compaction, Compaction::default(), "it is behind");

    let mut current = standby();
    copy(&mut current, &[plain[0]; 5]);
    follow(&mut current, compacted(5, 5), &[]).unwrap();
    assert_eq!(current.compaction, compacted(5, 5).compaction);
}

#[test]
fn a_command_behind_a_fence_is_refused() {
    let fence = |version, term| Fence {
        version,
        term,
        time_us: 0,
    };
    let mut partition = standby();
    let fences = [(4, 0), (4, 0), (5, 0), (4, 0), (6, 3), (6, 2), (7, 0)];
    let passed = fences.map(|(version, term)| partition.pass(fence(version, term)));
    assert_eq!(passed, [true, true, true, false, true, false, true]);
}

#[test]
fn pages_replace_only_the_offsets_of_their_topics() {
    let commit = |topic_id: u64, offset| Commit {
        topic: topic_id.to_string(),
        partition: 0,
        committed: Committed {
            offset,
            topic_id,
            ..Committed::default()
        },
    };
    let (mut primary, mut standby) = (Offsets::default(), Offsets::default());
    for (name, offset) in [("a", 1), ("c", 2), ("e", 3)] {
        primary.insert(name, &[commit(1, offset), commit(9, 9)]);
    }
    standby.insert("b", &[commit(1, 7)]);
    standby.insert("z", &[commit(1, 7), commit(2, 7)]);
    let mut pages = vec![primary.page(None, vec![1], 1)];
    while let Some(last) = pages.last().and_then(|page| page.last.clone()) {
        pages.push(primary.page(Some(last), vec![1], 1));
    }
    assert_eq!(pages.len(), 4);
    pages.iter().for_each(|page| standby.replace(page));
    let all = standby.groups().flat_map(|name| {
        let offsets = standby.get(name).unwrap().values();
        offsets.map(move |offset| (name, offset.topic_id, offset.offset))
    });
    assert!(all.eq([("a", 1, 1), ("c", 1, 2), ("e", 1, 3), ("z", 2, 7)]));
}
