//! One test for each rule, with the history that breaks it.

use super::*;
use crate::streams::history::{COMPACTED, Fact, Loss, Observation, Read, Sent};
use std::ops::Range;
use std::time::Duration;

fn at(second: u64) -> Duration {
    Duration::from_secs(second)
}

fn span(from: u64, to: u64) -> Range<Duration> {
    at(from)..at(to)
}

fn place() -> TopicPartition {
    TopicPartition::new("a", 0)
}

fn id(number: u32) -> RecordId {
    RecordId {
        producer: 1,
        number,
    }
}

/// A topic that was created at 1 s.
fn topic() -> Topic {
    Topic {
        name: "a".to_owned(),
        partitions: 1,
        retention_bytes: None,
        has_append_time: false,
        first_epochs: vec![1],
        created: span(0, 1),
        removed: None,
    }
}

/// Three records that were acknowledged at their offsets.
fn history() -> StreamHistory {
    let sent = |number: u32| Sent {
        place: place(),
        record: Default::default(),
        began: at(2),
        acknowledged: Some(at(3)),
        offset: Some(i64::from(number)),
        is_idempotent: true,
    };
    StreamHistory {
        topics: vec![topic()],
        sent: (0..3).map(|number| (id(number), sent(number))).collect(),
        ..StreamHistory::default()
    }
}

/// A partition with these records from offset 0 on.
fn partition(numbers: &[u32]) -> FinalPartition {
    let records = (0..).zip(numbers).map(|(offset, number)| FinalRecord {
        offset,
        leader_epoch: 1,
        id: id(*number),
        timestamp: 10 * offset,
    });
    FinalPartition {
        place: place(),
        start: 0,
        end: numbers.len() as i64,
        bytes: 100,
        batches: Vec::new(),
        records: records.collect(),
    }
}

fn read(offset: i64, number: u32, group: Option<&str>) -> Read {
    Read {
        group: group.map(str::to_owned),
        place: place(),
        offset,
        leader_epoch: 1,
        id: id(number),
        time: span(4, 5),
    }
}

fn offset(offset: i64, time: Range<Duration>) -> GroupOffset {
    GroupOffset {
        group: "g".to_owned(),
        place: place(),
        offset: Some(offset),
        leader_epoch: 1,
        time,
    }
}

/// Expects one finding of this rule.
#[track_caller]
fn assert_finds(rule: &str, history: &StreamHistory, partition: FinalPartition) {
    let found = streams(history, &[partition]);
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].text.starts_with(rule), "{found:?}");
}

#[test]
fn a_complete_partition_is_right() {
    assert_eq!(streams(&history(), &[partition(&[0, 1, 2])]), []);
}

#[test]
fn a_missing_record_is_found_unless_its_topic_was_removed() {
    let mut history = history();
    assert_finds("records_lost", &history, partition(&[0, 1]));
    // The records may have been in the first one.
    history.topics[0].removed = Some(at(3));
    let created = span(4, 5);
    history.topics.push(Topic { created, ..topic() });
    assert_eq!(streams(&history, &[partition(&[])]), []);
}

#[test]
fn a_repeated_record_is_found() {
    let repeated = partition(&[0, 1, 2, 1]);
    assert_finds("records_out_of_order", &history(), repeated);
}

#[test]
fn the_order_of_an_idempotent_producer_counts() {
    let mut history = history();
    for sent in history.sent.values_mut() {
        sent.acknowledged = None;
    }
    assert_finds("records_out_of_order", &history, partition(&[0, 2, 1]));
    for sent in history.sent.values_mut() {
        sent.is_idempotent = false;
    }
    assert_eq!(streams(&history, &[partition(&[0, 2, 1])]), []);
}

#[test]
fn a_record_that_was_read_must_remain() {
    let mut history = history();
    history.reads = vec![read(3, 7, None)];
    let rule = "uncommitted_records_read";
    assert_finds(rule, &history, partition(&[0, 1, 2]));
    assert_eq!(streams(&history, &[partition(&[0, 1, 2, 7])]), []);
}

#[test]
fn leader_epochs_do_not_go_back() {
    let mut partition = partition(&[0, 1, 2]);
    partition.records[1].leader_epoch = 2;
    assert_finds("leader_epochs_back", &history(), partition);
}

#[test]
fn retention_leaves_what_the_topic_keeps() {
    let mut history = history();
    let mut partition = partition(&[0, 1, 2]);
    partition.records.remove(0);
    partition.start = 1;
    history.sent.remove(&id(0));
    assert_finds("retention_too_much", &history, partition.clone());
    history.topics[0].retention_bytes = Some(partition.bytes + 1);
    assert_finds("retention_too_much", &history, partition.clone());
    history.topics[0].retention_bytes = Some(partition.bytes);
    assert_eq!(streams(&history, &[partition]), []);
}

#[test]
fn committed_offsets_do_not_go_back() {
    let mut history = history();
    history.reads = (0..3)
        .map(|number| read(number.into(), number, Some("g")))
        .collect();
    history.commits = vec![offset(3, span(5, 6))];
    history.committed = vec![offset(3, span(7, 8))];
    let all = partition(&[0, 1, 2]);
    assert_eq!(streams(&history, std::slice::from_ref(&all)), []);
    history.committed = vec![offset(2, span(7, 8))];
    assert_finds("group_offsets_wrong", &history, all.clone());
    // This request may have been executed before.
    history.committed = vec![offset(2, span(5, 8))];
    assert_eq!(streams(&history, &[all]), []);
}

#[test]
fn a_group_skips_no_record() {
    let mut history = history();
    history.reads = vec![
        read(0, 0, Some("g")),
        read(1, 1, None),
        read(2, 2, Some("g")),
    ];
    history.commits = vec![offset(3, span(5, 6))];
    assert_finds("group_offsets_wrong", &history, partition(&[0, 1, 2]));
}

#[test]
fn an_answer_that_records_are_gone_counts_as_a_loss() {
    let mut history = history();
    history.losses.push(Loss {
        place: place(),
        what: "offset 9 is out of range".to_owned(),
        is_old: true,
        leader_epoch: 1,
        time: span(4, 5),
    });
    assert_finds("records_lost", &history, partition(&[0, 1, 2]));
    history.topics[0].retention_bytes = Some(1);
    assert_eq!(streams(&history, &[partition(&[0, 1, 2])]), []);
}

/// The rules that a compacted partition breaks. The records `written` were acknowledged from offset
/// 0 on, and those at the offsets `kept` remain.
fn compacted(written: &[u32], kept: &[i64], edit: impl Fn(&mut FinalPartition)) -> Vec<String> {
    let place = TopicPartition::new(COMPACTED, 0);
    let mut history = history();
    history.topics[0].name = COMPACTED.to_owned();
    let first = history.sent[&id(0)].clone();
    let sent = (0..).zip(written).map(|(offset, number)| {
        let mut sent = first.clone();
        (sent.place, sent.offset) = (place.clone(), Some(offset));
        (id(*number), sent)
    });
    history.sent = sent.collect();
    let mut partition = partition(written);
    partition.place = place;
    partition
        .records
        .retain(|record| kept.contains(&record.offset));
    edit(&mut partition);
    let found = streams(&history, &[partition]);
    let rules = found
        .iter()
        .filter_map(|failure| failure.text.split(':').next());
    rules.map(str::to_owned).collect()
}

#[test]
fn compaction_may_remove_only_superseded_records() {
    let check = |written: &[u32], kept: &[i64]| compacted(written, kept, |_| {});
    // 1, 9 and 17 have the same key. 8 has its own.
    let written = [1, 8, 9, 17];
    assert!(check(&written, &[1, 3]).is_empty() && check(&written, &[0, 1, 2, 3]).is_empty());
    assert_eq!(check(&written, &[3]), ["records_lost"]);
    assert_eq!(check(&written, &[1, 2]), ["records_lost"]);
    let moved = compacted(&written, &[1, 3], |partition| {
        partition.records[1].offset = 4
    });
    assert_eq!(moved, ["wrong_answers"]);
    // 18 deletes the key of 2 and 26.
    assert!(check(&[2, 18], &[]).is_empty() && check(&[2, 18], &[1]).is_empty());
    assert_eq!(check(&[2, 18], &[0]), ["records_lost"]);
    assert_eq!(check(&[2, 18, 26], &[]), ["records_lost"]);
}

#[test]
fn a_response_that_contradicts_the_partition_or_its_broker_is_found() {
    let pairs = [
        (Fact::End(2, 1), Fact::End(1, 1)),
        (Fact::End(3, 2), Fact::End(2, 2)),
        (Fact::Start(0), Fact::Start(1)),
        (Fact::Stable(3, Some(3)), Fact::Stable(2, Some(3))),
        (
            Fact::Records(0..1, vec![(0, id(0))]),
            Fact::Records(0..1, vec![]),
        ),
        (
            Fact::Aborted(0..1, vec![]),
            Fact::Aborted(0..1, vec![(1, 0)]),
        ),
        (Fact::Older(None, 11), Fact::Older(None, 10)),
        (Fact::Timestamp(1, 10..=10), Fact::Timestamp(1, 11..=20)),
        (Fact::Epoch(1, 1), Fact::Epoch(1, 2)),
        (Fact::EpochEnd(0, 0), Fact::EpochEnd(0, 1)),
    ];
    let observed = |time, fact| Observation {
        place: place(),
        broker: String::new(),
        time,
        fact,
    };
    for (right, wrong) in pairs {
        let mut history = history();
        history.observations = vec![
            observed(span(2, 3), Fact::Written(2)),
            observed(span(4, 5), right),
        ];
        assert_eq!(streams(&history, &[partition(&[0, 1, 2])]), []);
        history.observations[1].fact = wrong;
        assert_finds("wrong_answers", &history, partition(&[0, 1, 2]));
    }
}
