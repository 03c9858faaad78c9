//! Transactions in the coordinator and in a partition.

use super::*;
use crate::isolation::{ABORTED_MAX, Begin, ENDED_MAX, End, PartitionTransactions, Serial};
use crate::offsets::{Commit, Committed};
use crate::partition::{self, AdvanceStart, Append, BatchInfo, Partition};
use ErrorCode::*;

#[derive(Default)]
struct Coordinator {
    state: Transactions,
    offsets: Offsets,
    /// Appended to the transactional id.
    suffix: &'static str,
}

type Answer = Result<Outcome, ErrorCode>;

impl Coordinator {
    /// Each command is applied to a state that was saved and loaded.
    fn run(&mut self, producer: Option<ProducerEpoch>, op: Op) -> Answer {
        self.state = Transactions::decode(&self.state.encode_to_vec()[..]).unwrap();
        let before = self.state.clone();
        let (id, op) = (format!("t{}", self.suffix), Some(op));
        let answer = self
            .state
            .apply(Command { id, producer, op }, &mut self.offsets);
        let answer = answer.unwrap();
        assert!(answer.is_ok() || self.state == before);
        answer
    }

    fn init(&mut self, sender: Option<ProducerEpoch>) -> Result<ProducerEpoch, ErrorCode> {
        let init = Init {
            unused_id: 7 + self.state.last_number as i64,
            ..Init::default()
        };
        match self.run(sender, Op::Init(init))? {
            Outcome::Producer(producer) => Ok(producer),
            other => panic!("{other:?}"),
        }
    }

    fn add(&mut self, sender: ProducerEpoch) -> Result<u64, ErrorCode> {
        match self.run(
            Some(sender),
            Op::Add(Add {
                partitions: vec![3],
                time_ms: 5,
            }),
        )? {
            Outcome::Open(number) => Ok(number),
            other => panic!("{other:?}"),
        }
    }

    fn stage(&mut self, sender: ProducerEpoch, offset: i64, bytes: u64) -> Answer {
        let metadata = "x".repeat(bytes as usize);
        let committed = Committed {
            offset,
            metadata,
            ..Committed::default()
        };
        let commits = vec![Commit {
            committed,
            ..Commit::default()
        }];
        self.run(
            Some(sender),
            Op::Stage(Stage {
                group: "g".to_owned(),
                commits,
                number: 0,
            }),
        )
    }

    fn decide(&mut self, sender: ProducerEpoch, commit: bool, number_max: u64) -> Answer {
        self.run(Some(sender), Op::Decide(Decide { commit, number_max }))
    }

    fn offset(&self) -> Option<i64> {
        Some(self.offsets.get("g")?.values().next()?.offset)
    }
}

#[test]
fn offsets_are_stored_only_by_a_commit() {
    let mut coordinator = Coordinator::default();
    let producer = coordinator.init(None).unwrap();
    assert_eq!(coordinator.stage(producer, 1, 0), Err(InvalidTxnState));
    for (commit, stored) in [(false, None), (true, Some(9))] {
        let number = coordinator.add(producer).unwrap();
        coordinator
            .stage(producer, 5, STAGED_BYTES_MAX / 2)
            .unwrap();
        coordinator
            .stage(producer, 9, STAGED_BYTES_MAX / 2)
            .unwrap();
        assert_eq!(
            coordinator.stage(producer, 1, STAGED_BYTES_MAX),
            Err(InvalidCommitOffsetSize)
        );
        assert_eq!(
            (coordinator.offset(), coordinator.state.unstable("g").len()),
            (None, 1)
        );
        coordinator.decide(producer, commit, number).unwrap();
        assert_eq!(
            (coordinator.offset(), coordinator.state.unstable("g").len()),
            (stored, 0)
        );
        assert_eq!(coordinator.add(producer), Err(ConcurrentTransactions));
        coordinator.run(None, Op::Complete(number)).unwrap();
        coordinator.decide(producer, commit, number).unwrap();
        assert_eq!(
            coordinator.decide(producer, !commit, number),
            Err(InvalidTxnState)
        );
    }
}

#[test]
fn a_new_epoch_fences_the_producer_and_keeps_a_decision() {
    for is_decided in [false, true] {
        let mut coordinator = Coordinator::default();
        let old = coordinator.init(None).unwrap();
        let number = coordinator.add(old).unwrap();
        if is_decided {
            coordinator.decide(old, true, number).unwrap();
            coordinator.run(None, Op::TimeOut(number)).unwrap();
        }
        let new = coordinator.init(None).unwrap();
        assert_eq!(coordinator.state.open["t"].is_committed, Some(is_decided));
        assert_eq!(
            coordinator.decide(old, true, number),
            Err(InvalidProducerEpoch)
        );
        assert_eq!(coordinator.init(Some(old)), Err(InvalidProducerEpoch));
        let next = coordinator.init(Some(new)).unwrap();
        assert_eq!((coordinator.init(Some(new)), next.epoch), (Ok(next), 2));
    }
}

#[test]
fn a_producer_cannot_commit_the_rest_of_a_transaction_that_timed_out() {
    let mut coordinator = Coordinator::default();
    let producer = coordinator.init(None).unwrap();
    let number = coordinator.add(producer).unwrap();
    coordinator.run(None, Op::TimeOut(number)).unwrap();
    coordinator.run(None, Op::Complete(number)).unwrap();
    assert_eq!(coordinator.add(producer), Err(InvalidProducerEpoch));
    assert_eq!(
        coordinator.decide(producer, true, number),
        Err(InvalidProducerEpoch)
    );
    let producer = coordinator.init(Some(producer)).unwrap();
    coordinator.add(producer).unwrap();
}

#[test]
fn late_commands_do_not_end_the_next_transaction() {
    let mut coordinator = Coordinator::default();
    let producer = coordinator.init(None).unwrap();
    let first = coordinator.add(producer).unwrap();
    coordinator.decide(producer, true, first).unwrap();
    coordinator.run(None, Op::Complete(first)).unwrap();
    let second = coordinator.add(producer).unwrap();
    assert_eq!(
        coordinator.decide(producer, true, first),
        Err(NetworkException)
    );
    coordinator.run(None, Op::TimeOut(first)).unwrap();
    coordinator.decide(producer, false, second).unwrap();
    coordinator.run(None, Op::Complete(first)).unwrap();
    assert_eq!(coordinator.state.open["t"].is_committed, Some(false));
}

#[test]
fn epochs_producers_and_open_transactions_have_a_bound() {
    let mut coordinator = Coordinator::default();
    let first = coordinator.init(None).unwrap();
    coordinator
        .state
        .producers
        .get_mut("t")
        .unwrap()
        .current
        .epoch = EPOCH_MAX;
    let next = coordinator.init(None).unwrap();
    assert!(next.id != first.id && next.epoch == 0);
    let mut state = Transactions::default();
    for at in 0..PRODUCERS_MAX + 3 {
        let id = at.to_string();
        let producer = state.init(&id, None, Init::default()).ok();
        assert_eq!(
            state.add(&id, producer, Add::default()).is_ok(),
            at < OPEN_MAX
        );
    }
    assert_eq!(state.producers.len(), PRODUCERS_MAX);
    assert!(state.open.keys().all(|id| state.producers.contains_key(id)));
}

#[test]
fn one_user_cannot_take_the_room_of_others() {
    let init = |user: &str| Init {
        user: user.to_owned(),
        ..Init::default()
    };
    let mut state = Transactions::default();
    let quiet = state.init("quiet", None, init("ann")).ok();
    for at in 0..PRODUCERS_MAX + 3 {
        let id = at.to_string();
        let producer = state.init(&id, None, init("bob")).ok();
        if at <= OPEN_MAX {
            assert_eq!(
                state.add(&id, producer, Add::default()).is_ok(),
                at < OPEN_MAX / USER_SHARE
            );
        }
    }
    state.add("quiet", quiet, Add::default()).unwrap();
}

#[test]
fn a_commit_does_not_replace_an_offset_that_was_written_later() {
    let mut coordinator = Coordinator::default();
    let producer = coordinator.init(None).unwrap();
    let number = coordinator.add(producer).unwrap();
    coordinator.stage(producer, 10, 0).unwrap();
    coordinator
        .offsets
        .commit("g", &[Commit::default()])
        .unwrap();
    coordinator.state.supersede("g", &[Commit::default()]);
    coordinator.decide(producer, true, number).unwrap();
    assert_eq!(coordinator.offset(), Some(0));
}

fn apply(
    partition: &mut Partition,
    op: partition::Op,
    batch: Option<BatchInfo>,
) -> Result<(), ErrorCode> {
    let command = partition::Command {
        time_ms: 1,
        op: Some(op),
    };
    match partition.apply(&command, |_| batch).unwrap() {
        partition::Outcome::Refused(code) => Err(code),
        _ => Ok(()),
    }
}

fn names(id: i64, number: u64) -> (Serial, ProducerEpoch) {
    (
        Serial {
            coordinator: 1,
            number,
        },
        ProducerEpoch { id, epoch: 0 },
    )
}

fn begin(partition: &mut Partition, id: i64, number: u64) -> Result<(), ErrorCode> {
    let (serial, producer) = names(id, number);
    apply(
        partition,
        partition::Op::Begin(Begin { serial, producer }),
        None,
    )
}

fn end(partition: &mut Partition, id: i64, number: u64, commit: bool) {
    let (serial, producer) = names(id, number);
    apply(
        partition,
        partition::Op::End(End {
            serial,
            producer,
            commit,
            decision: None,
        }),
        None,
    )
    .unwrap();
}

fn write(
    partition: &mut Partition,
    producer_id: i64,
    first_sequence: i32,
) -> Result<(), ErrorCode> {
    let batch = BatchInfo {
        records: 1,
        producer_id,
        producer_epoch: 0,
        first_sequence,
        is_transactional: true,
    };
    apply(
        partition,
        partition::Op::Append(Append::default()),
        Some(batch),
    )
}

#[test]
fn the_oldest_open_transaction_holds_the_stable_offset() {
    let partition = &mut Partition::default();
    for id in 1..=3 {
        begin(partition, id, id as u64).unwrap();
        write(partition, id, 0).unwrap();
    }
    end(partition, 3, 3, false);
    assert_eq!((partition.stable(), partition.end), (0, 4));
    end(partition, 1, 1, false);
    *partition = Partition::decode(&partition.encode_to_vec()[..]).unwrap();
    assert_eq!(partition.stable(), 1);
    end(partition, 2, 2, true);
    assert_eq!((partition.stable(), partition.end), (6, 6));
    for (offsets, ids) in [(0..1, &[1][..]), (0..6, &[1, 3]), (4..6, &[1]), (5..6, &[])] {
        let aborted = partition.transactions.aborted(offsets);
        assert_eq!(
            Vec::from_iter(aborted.iter().map(|transaction| transaction.producer_id)),
            ids
        );
    }
}

#[test]
fn late_messages_leave_no_transaction_hanging() {
    let partition = &mut Partition::default();
    end(partition, 1, 1, false);
    assert_eq!(begin(partition, 1, 1), Err(InvalidTxnState));
    assert_eq!(write(partition, 1, 0), Err(InvalidTxnState));
    begin(partition, 1, 2).unwrap();
    write(partition, 1, 0).unwrap();
    begin(partition, 1, 2).unwrap();
    end(partition, 1, 1, false);
    assert_eq!((partition.stable(), partition.end), (0, 1));
    end(partition, 1, 2, true);
    end(partition, 1, 2, true);
    assert_eq!(
        (write(partition, 1, 1), partition.end),
        (Err(InvalidTxnState), 2)
    );
    // Also when the partition has forgotten the producer.
    (3..ENDED_MAX as u64 + 9).for_each(|at| end(partition, at as i64, at, true));
    end(partition, 1, 1, false);
    assert_eq!(begin(partition, 1, 2), Err(InvalidTxnState));
}

#[test]
fn aborted_transactions_have_a_bound_and_end_with_their_records() {
    let (partition, most) = (&mut Partition::default(), ABORTED_MAX as u64);
    for at in 0..most {
        begin(partition, 1, at).unwrap();
        write(partition, 1, at as i32).unwrap();
        end(partition, 1, at, false);
    }
    assert_eq!(begin(partition, 1, most), Err(PolicyViolation));
    apply(
        partition,
        partition::Op::AdvanceStart(AdvanceStart { offset: 2 }),
        None,
    )
    .unwrap();
    assert_eq!(begin(partition, 1, most), Ok(()));
}

#[test]
fn of_two_transactions_the_committed_offset_that_was_sent_last_wins() {
    for (order, is_last_committed, expected) in
        [([0, 1], true, 20), ([1, 0], true, 20), ([1, 0], false, 10)]
    {
        let mut coordinator = Coordinator::default();
        let producers = [("a", 10), ("b", 20)].map(|(suffix, offset)| {
            coordinator.suffix = suffix;
            let producer = coordinator.init(None).unwrap();
            coordinator.add(producer).unwrap();
            coordinator.stage(producer, offset, 0).unwrap();
            (suffix, producer)
        });
        for at in order {
            coordinator.suffix = producers[at].0;
            coordinator
                .decide(producers[at].1, at == 0 || is_last_committed, u64::MAX)
                .unwrap();
        }
        assert_eq!(coordinator.offset(), Some(expected));
    }
}

#[test]
fn a_late_begin_tells_only_an_older_epoch_that_it_is_fenced() {
    let mut transactions = PartitionTransactions::default();
    let mut end = End::default();
    (end.serial.number, end.producer.epoch) = (1, 5);
    transactions.end(end, 0);
    for (epoch, code) in [
        (4, InvalidProducerEpoch),
        (5, InvalidTxnState),
        (6, InvalidTxnState),
    ] {
        let (serial, producer) = (end.serial, ProducerEpoch { id: 0, epoch });
        assert_eq!(transactions.begin(Begin { serial, producer }, 0), Err(code));
    }
}

#[test]
fn a_partition_stays_consistent_when_it_forgets_producers() {
    let mut transactions = PartitionTransactions::default();
    let mut end = End::default();
    for _ in 0..=ENDED_MAX {
        end.serial.number += 1;
        end.producer.id += 1;
        transactions.end(end, 0);
    }
    transactions.check_invariants(0);
}
