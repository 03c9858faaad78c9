//! Points on a primary, and a copy that goes back to them.

use super::*;
use crate::compaction::Compaction;
use crate::follow::tests::{batch, copy, follow, marker, produce, standby};
use crate::follow::{GroupCommits, Records};
use crate::isolation::{Begin, End};
use crate::offsets::Commit;
use crate::partition::{self, Op};

fn serial(number: u64) -> Serial {
    Serial {
        coordinator: 1,
        number,
    }
}

fn apply(partition: &mut Partition, op: Op) {
    let (time_ms, op) = (5, Some(op));
    partition
        .apply(&partition::Command { time_ms, op }, |_| None)
        .unwrap();
}

/// The producer `id` writes a record in the transaction of the same number.
fn write(partition: &mut Partition, id: i64) {
    let (serial, producer) = (serial(id.cast_unsigned()), ProducerEpoch { id, epoch: 0 });
    apply(partition, Op::Begin(Begin { serial, producer }));
    produce(partition, batch(1, id, 0));
}

fn commit(partition: &mut Partition, id: i64, number: u64, cut: Option<u64>) {
    let end = End {
        serial: serial(id.cast_unsigned()),
        producer: ProducerEpoch { id, epoch: 0 },
        commit: true,
        decision: Some(Decision { number, cut }),
    };
    apply(partition, Op::End(end));
}

/// The first commit is that of producer 100.
fn first_cut() -> Cut {
    Cut {
        last_commit: serial(1),
        unfinished: vec![100],
        last_group: 0,
    }
}

/// The marker of the second commit overtakes that of the first.
fn primary(cut: Option<u64>) -> Partition {
    let mut partition = standby();
    write(&mut partition, 100);
    write(&mut partition, 101);
    commit(&mut partition, 101, 2, cut);
    commit(&mut partition, 100, 1, cut);
    partition
}

fn command(committed: u64, step: Step) -> Command {
    Command {
        epoch: SiteEpoch::default(),
        committed,
        step: Some(step),
    }
}

fn run(partition: &mut Partition, committed: u64, step: Step) -> Result<i64, ErrorCode> {
    let command = command(committed, step);
    if let Some(rewound) = partition.apply_to_copy(command, &mut Offsets::default())? {
        *partition = rewound;
    }
    partition.check_invariants();
    Ok(partition.end)
}

fn begin(fork: Option<Point>) -> Step {
    Step::Begin(BeginCopy {
        fork,
        is_in_cut: true,
    })
}

/// Has all of [`primary`], and its first cut is prepared.
fn prepared() -> Partition {
    let mut partition = standby();
    run(&mut partition, 0, begin(None)).unwrap();
    copy(&mut partition, &[batch(1, 100, 0), batch(1, 101, 0)]);
    copy(&mut partition, &[marker(101, true), marker(100, true)]);
    let point = primary(Some(1)).point_at(&first_cut()).unwrap();
    run(&mut partition, 0, Step::Prepare(point)).unwrap();
    partition
}

#[test]
fn a_point_lies_before_the_first_later_commit() {
    let point = primary(Some(1)).point_at(&first_cut()).unwrap();
    assert_eq!(
        (point.end, point.stable(), point.committed()),
        (2, 0, vec![0])
    );
    assert_eq!(primary(None).point_at(&first_cut()), None);
    assert_eq!(primary(Some(0)).point_at(&first_cut()), None);
}

#[test]
fn a_failover_commits_exactly_the_transactions_of_the_committed_cut() {
    for (committed, expected) in [(0, [false, false]), (1, [true, false]), (9, [true, false])] {
        let mut partition = prepared();
        assert_eq!(run(&mut partition, committed, Step::Settle(())), Ok(2));
        assert_eq!(run(&mut partition, committed, Step::Settle(())), Ok(2));
        assert_eq!(partition.stable(), 0);
        assert_eq!(
            [100, 101].map(|id| partition.has_copied_commit(id)),
            expected
        );
    }
}

#[test]
fn a_failover_keeps_the_records_before_the_next_commit() {
    let mut partition = standby();
    run(&mut partition, 0, begin(None)).unwrap();
    copy(
        &mut partition,
        &[batch(1, 100, 0), marker(100, false), batch(1, 7, 0)],
    );
    assert_eq!(run(&mut partition, 0, Step::Settle(())), Ok(3));
}

#[test]
fn a_copy_keeps_the_records_that_its_cut_needs() {
    let mut partition = prepared();
    let compaction = Compaction {
        end: 4,
        tombstones_end: 0,
    };
    let records = Records {
        start: 3,
        compaction,
        ..Records::default()
    };
    follow(&mut partition, records.clone(), &[]).unwrap();
    assert_eq!((partition.start, partition.compaction.end), (0, 0));
    for committed in [1, 2] {
        let point = partition.point();
        run(&mut partition, committed, Step::Prepare(point)).unwrap();
    }
    follow(&mut partition, records, &[]).unwrap();
    assert_eq!((partition.start, partition.compaction.end), (3, 4));
}

#[test]
fn a_former_primary_loses_only_what_follows_the_fork() {
    let (mut old, mut new) = (primary(None), prepared());
    run(&mut new, 1, Step::Settle(())).unwrap();
    produce(&mut new, batch(1, -1, -1));
    let fork = new.copy.map(|copy| copy.fork);
    let mut compacted = old.clone();
    compacted.compact(Compaction {
        end: 1,
        tombstones_end: 0,
    });
    assert_eq!(
        run(&mut compacted, 0, begin(fork.clone())),
        Err(ErrorCode::OffsetOutOfRange)
    );
    assert_eq!(
        run(&mut old, 0, begin(None)),
        Err(ErrorCode::UnknownLeaderEpoch)
    );
    assert_eq!(run(&mut old, 0, begin(fork.clone())), Ok(2));
    copy(&mut old, &[marker(100, true), marker(101, false)]);
    let aborted = old.transactions.aborted(0..4);
    assert_eq!((aborted.len(), aborted[0].first_offset), (1, 1));
    assert_eq!(run(&mut old, 0, begin(fork)), Ok(4), "only once");
}

#[test]
fn staged_offsets_count_only_if_their_cut_is_committed() {
    let group = GroupCommits {
        name: "g".to_owned(),
        commits: vec![Commit::default()],
    };
    let page = OffsetsPage {
        groups: vec![group],
        ..OffsetsPage::default()
    };
    for committed in [3, 4] {
        let (mut partition, mut offsets) = (standby(), Offsets::default());
        for command in [
            command(3, Step::Stage(page.clone())),
            command(committed, Step::Settle(())),
            command(9, Step::Settle(())),
        ] {
            partition.apply_to_copy(command, &mut offsets).unwrap();
        }
        assert_eq!(offsets.get("g").is_some(), committed == 4);
    }
}
