//! Did the topics keep what clients were told?
//!
//! Compares the clients' history with all partitions at the end. A topic that was removed and
//! created again is another topic: what may have happened to either of them is not judged. A broker
//! that is cut off serves a removed topic for a while; the leader epochs of its records show that.

mod observations;
#[cfg(test)]
mod tests;

use crate::streams::finish::{FinalPartition, FinalRecord};
use crate::streams::history::{
    GroupOffset, RecordId, StreamHistory, TRIMMED, Topic, TopicPartition,
};
use scenarios::{Checker, Failure, failure};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of findings of one kind and partition: one fault may lose many records.
const FINDINGS_MAX: usize = 3;

/// Checks a run. `partitions` are those of the topics that exist at the end. Each finding begins
/// with the name of its rule.
pub fn streams(history: &StreamHistory, partitions: &[FinalPartition]) -> Vec<Failure> {
    let wrong = history.wrong.iter().take(FINDINGS_MAX);
    let mut found: Vec<_> = wrong.cloned().collect();
    found.extend(losses(history));
    let count = history.needless_rebalances.len();
    let first = history.needless_rebalances.first();
    found.extend(
        first.map(|what| failure!(Rebalances, "needless_rebalances: {count}, first: {what}")),
    );
    for partition in partitions {
        found.extend(observations::check(history, partition));
        let name = &partition.place.topic;
        let mut topics = history.topics.iter();
        let Some(topic) = topics.find(|topic| topic.name == *name && topic.removed.is_none())
        else {
            continue;
        };
        let about = Judged {
            history,
            partition,
            topic,
            by_offset: partition
                .records
                .iter()
                .map(|record| (record.offset, *record))
                .collect(),
            keys: Keys::new(history, partition),
        };
        let checks = [
            (
                Some(Checker::BrokerAnswers),
                "wrong_answers",
                about.unwritten(),
            ),
            (Some(Checker::Records), "records_lost", about.records()),
            (
                Some(Checker::RecordOrder),
                "records_out_of_order",
                about.copies_and_order(),
            ),
            (None, "uncommitted_records_read", about.reads()),
            (
                Some(Checker::LeaderEpochs),
                "leader_epochs_back",
                about.epochs(),
            ),
            (
                Some(Checker::Retention),
                "retention_too_much",
                about.retention(),
            ),
            (
                Some(Checker::GroupOffsets),
                "group_offsets_wrong",
                about.groups(),
            ),
        ];
        for (checker, rule, findings) in checks {
            let findings = findings.into_iter().take(FINDINGS_MAX);
            let texts = findings.map(|what| format!("{rule}: {}: {what}", partition.place));
            found.extend(texts.map(|text| Failure { checker, text }));
        }
    }
    found.extend(committed_offsets(history));
    found
}

/// Answers that say that records are gone, although nobody has removed them.
fn losses(history: &StreamHistory) -> Vec<Failure> {
    let lost = history.losses.iter().filter(|loss| {
        let mut topics = history.topics.iter();
        let topic = topics.find(|topic| topic.name == loss.place.topic && topic.covers(&loss.time));
        topic.is_some_and(|topic| {
            let is_retention = loss.is_old && topic.retention_bytes.is_some();
            !is_retention && !topic.is_newer(&loss.place, loss.leader_epoch)
        })
    });
    let lost = lost.map(|loss| {
        let (from, to) = (loss.time.start.as_secs_f64(), loss.time.end.as_secs_f64());
        failure!(
            Records,
            "records_lost: between {from:.3} s and {to:.3} s: {}",
            loss.what
        )
    });
    lost.take(FINDINGS_MAX).collect()
}

/// One partition with its topic.
struct Judged<'a> {
    history: &'a StreamHistory,
    partition: &'a FinalPartition,
    topic: &'a Topic,
    by_offset: BTreeMap<i64, FinalRecord>,
    /// None unless the topic is compacted.
    keys: Option<Keys>,
}

/// The keys of a compacted partition.
#[derive(Default)]
struct Keys {
    /// The greatest offset of each key at the end.
    last: BTreeMap<String, i64>,
    /// The greatest offset that a tombstone of each key may have got.
    deleted: BTreeMap<String, i64>,
}

impl Keys {
    fn new(history: &StreamHistory, partition: &FinalPartition) -> Option<Keys> {
        if !partition.place.is_compacted() {
            return None;
        }
        let mut keys = Keys::default();
        let records = partition.records.iter();
        keys.last
            .extend(records.map(|record| (record.id.key(), record.offset)));
        for (id, sent) in &history.sent {
            if sent.place == partition.place && id.is_tombstone() {
                let last = keys.deleted.entry(id.key()).or_insert(-1);
                *last = sent.offset.unwrap_or(i64::MAX).max(*last);
            }
        }
        Some(keys)
    }

    /// Whether a later record or a tombstone explains that the record `id` at `offset` is gone. An
    /// earlier record of a deleted key must be gone, too.
    fn is_superseded(&self, id: RecordId, offset: i64) -> bool {
        let key = id.key();
        match self.last.get(&key) {
            Some(last) => *last > offset,
            None => self.deleted.get(&key).is_some_and(|last| *last >= offset),
        }
    }
}

impl Judged<'_> {
    /// Whether retention or compaction may have removed the record `id` at `offset`.
    fn may_be_gone(&self, id: RecordId, offset: i64) -> bool {
        let is_old = self.topic.retention_bytes.is_some() && offset < self.partition.start;
        is_old || (!self.by_offset.contains_key(&offset) && self.is_superseded(id, offset))
    }

    fn is_superseded(&self, id: RecordId, offset: i64) -> bool {
        let keys = self.keys.as_ref();
        keys.is_some_and(|keys| keys.is_superseded(id, offset))
    }

    /// A compacted partition has only records that were sent to it, at their acknowledged offsets.
    fn unwritten(&self) -> Vec<String> {
        let records = self.partition.records.iter();
        let wrong = records.filter(|record| {
            let sent = self.history.sent.get(&record.id);
            let sent = sent.filter(|sent| sent.place == self.partition.place);
            let is_written =
                sent.is_some_and(|sent| sent.offset.is_none_or(|at| at == record.offset));
            self.keys.is_some() && !is_written
        });
        let text =
            |record: &FinalRecord| format!("nobody has written {} at {}", record.id, record.offset);
        wrong.map(text).collect()
    }

    /// Each acknowledged record is at its offset.
    fn records(&self) -> Vec<String> {
        let ids: BTreeSet<RecordId> = self.by_offset.values().map(|record| record.id).collect();
        let mut found = Vec::new();
        for (id, sent) in &self.history.sent {
            let Some(acknowledged) = sent.acknowledged else {
                continue;
            };
            if sent.place != self.partition.place || !self.topic.covers(&(sent.began..acknowledged))
            {
                continue;
            }
            match sent.offset {
                Some(offset) if self.may_be_gone(*id, offset) => {}
                Some(offset) => match self.by_offset.get(&offset) {
                    Some(there) if there.id == *id => {}
                    there => found.push(format!(
                        "record {id} was acknowledged at offset {offset}, where {} is",
                        there.map_or("nothing".to_owned(), |record| record.id.to_string())
                    )),
                },
                None if ids.contains(id) || self.topic.retention_bytes.is_some() => {}
                None if self.is_superseded(*id, 0) => {}
                None => found.push(format!("record {id} was acknowledged and is missing")),
            }
        }
        found
    }

    /// No record is there twice, and those of idempotent producers are in order.
    fn copies_and_order(&self) -> Vec<String> {
        let mut first: BTreeMap<RecordId, i64> = BTreeMap::new();
        let mut last: BTreeMap<u32, RecordId> = BTreeMap::new();
        let mut found = Vec::new();
        for (offset, record) in &self.by_offset {
            let id = record.id;
            if let Some(first) = first.insert(id, *offset) {
                found.push(format!(
                    "record {id} is there twice, at {first} and {offset}"
                ));
                continue;
            }
            let is_idempotent = self
                .history
                .sent
                .get(&id)
                .is_some_and(|sent| sent.is_idempotent);
            let before = last.insert(id.producer, id);
            if let Some(before) = before.filter(|before| is_idempotent && *before > id) {
                found.push(format!(
                    "record {before} is before {id}, at offset {offset}"
                ));
            }
        }
        found
    }

    /// What consumers have read is there.
    fn reads(&self) -> Vec<String> {
        let place = &self.partition.place;
        let reads = self.history.reads.iter();
        let reads = reads.filter(|read| {
            let is_it = read.place == *place && !self.topic.is_newer(place, read.leader_epoch);
            is_it && self.topic.covers(&read.time)
        });
        let wrong = reads.filter_map(|read| {
            let there = self.by_offset.get(&read.offset);
            let is_there = there.is_some_and(|record| {
                (record.id, record.leader_epoch) == (read.id, read.leader_epoch)
            });
            (!is_there && !self.may_be_gone(read.id, read.offset)).then(|| {
                let (id, offset) = (read.id, read.offset);
                format!("a consumer has read {id} at offset {offset}, where {there:?} is")
            })
        });
        wrong.collect()
    }

    /// Leader epochs never go back, neither in the partition nor from an earlier topic of the name.
    fn epochs(&self) -> Vec<String> {
        let place = &self.partition.place;
        let mut earlier = self.history.topics.iter();
        let earlier = earlier
            .by_ref()
            .filter(|topic| topic.name == place.topic && topic.removed.is_some());
        let earlier: Vec<&Topic> = earlier.collect();
        let reads = self.history.reads.iter().filter(|read| {
            read.place == *place && earlier.iter().any(|topic| topic.covers(&read.time))
        });
        let mut last = reads.map(|read| read.leader_epoch).max().unwrap_or(-1);
        let mut found = Vec::new();
        for (offset, record) in &self.by_offset {
            let epoch = record.leader_epoch;
            if epoch < last {
                found.push(format!(
                    "leader epoch {epoch} follows {last} at offset {offset}"
                ));
            }
            last = epoch;
        }
        found
    }

    /// Retention removes old records, but never more than it may.
    fn retention(&self) -> Vec<String> {
        let (start, bytes) = (self.partition.start, self.partition.bytes);
        match self.topic.retention_bytes {
            _ if self.topic.name == TRIMMED && start > self.history.trimmed => {
                vec![format!("nobody has deleted the records before {start}")]
            }
            None if start > 0 => vec![format!("it begins at {start} without retention")],
            Some(kept) if start > 0 && bytes < kept => {
                vec![format!(
                    "retention left {bytes} bytes, and {kept} should remain"
                )]
            }
            _ => Vec::new(),
        }
    }

    /// A group's committed offset is not behind the end, and its members have read all records
    /// before it.
    fn groups(&self) -> Vec<String> {
        let place = &self.partition.place;
        let mut ends: BTreeMap<&str, i64> = BTreeMap::new();
        for commit in &self.history.commits {
            let is_it = commit.place == *place && !self.topic.is_newer(place, commit.leader_epoch);
            if is_it && self.topic.covers(&commit.time) {
                let end = ends.entry(&commit.group).or_default();
                *end = (*end).max(commit.offset.unwrap_or(0));
            }
        }
        let mut found = Vec::new();
        for (group, end) in ends {
            if end > self.partition.end {
                let last = self.partition.end;
                found.push(format!(
                    "group {group} has committed {end}, but {last} is the end"
                ));
            }
            // A member may have read the first records before the topic's creator had its answer.
            let reads = self.history.reads.iter().filter(|read| {
                let is_its = read.group.as_deref() == Some(group) && read.place == *place;
                is_its && read.time.end >= self.topic.created.start
            });
            let read: BTreeSet<i64> = reads.map(|read| read.offset).collect();
            let remains = |offset: &i64| self.keys.is_none() || self.by_offset.contains_key(offset);
            let mut skipped = (0..end).filter(|offset| !read.contains(offset) && remains(offset));
            if let Some(offset) = skipped.find(|_| self.topic.retention_bytes.is_none()) {
                found.push(format!(
                    "group {group} has committed {end}, but nobody in it has read {offset}"
                ));
            }
        }
        found
    }
}

/// A committed offset never goes back: who reads it gets the last acknowledged one, or a later one.
fn committed_offsets(history: &StreamHistory) -> Vec<Failure> {
    let mut by_place: BTreeMap<(&str, &TopicPartition), Vec<&GroupOffset>> = BTreeMap::new();
    for commit in &history.commits {
        let known = by_place.entry((&commit.group, &commit.place)).or_default();
        known.push(commit);
    }
    let mut found = Vec::new();
    for seen in &history.committed {
        let commits = by_place.get(&(seen.group.as_str(), &seen.place));
        let before = commits.into_iter().flatten().filter(|commit| {
            let time = commit.time.start..seen.time.end;
            let mut topics = history.topics.iter();
            let topic = topics.find(|topic| topic.name == seen.place.topic && topic.covers(&time));
            topic.is_some_and(|topic| !topic.is_newer(&commit.place, commit.leader_epoch))
                && commit.time.end <= seen.time.start
        });
        let last = before.filter_map(|commit| commit.offset).max();
        if let Some(last) = last.filter(|last| seen.offset.is_none_or(|seen| seen < *last)) {
            let (group, place) = (&seen.group, &seen.place);
            let offset = seen
                .offset
                .map_or("none".to_owned(), |offset| offset.to_string());
            found.push(failure!(GroupOffsets, "group_offsets_wrong: {place}: group {group} had committed {last}, and then its offset was {offset} (read at {:.3?})",
                seen.time.end
            ));
        }
    }
    found.truncate(FINDINGS_MAX);
    found
}
