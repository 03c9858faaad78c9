//! What the clients of streams have sent and seen, for the checks at the end.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use stream_log::records::Record;

/// Name of the topic that keeps only the last record of each key.
pub const COMPACTED: &str = "compacted";
/// Name of the topic whose closed segments are only in remote storage.
pub const TIERED: &str = "tiered";
/// Name of the topic that keeps records for [`AGING_RETENTION`].
pub const AGING: &str = "aging";
pub const AGING_RETENTION: Duration = Duration::from_millis(1_500);
/// Name of the topic that gets other replicas again and again.
pub const RESIZED: &str = "resized";

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    pub topic: String,
    pub partition: i32,
}

impl TopicPartition {
    pub fn new(topic: &str, partition: i32) -> TopicPartition {
        TopicPartition {
            topic: topic.to_owned(),
            partition,
        }
    }

    pub fn is_compacted(&self) -> bool {
        self.topic == COMPACTED
    }
}

impl std::fmt::Display for TopicPartition {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "partition {} of {}", self.partition, self.topic)
    }
}

/// A record. No two have the same id; those of a producer ascend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    pub producer: u32,
    pub number: u32,
}

impl RecordId {
    /// The value of the record, with spaces up to a length.
    pub fn text(self, bytes: usize) -> String {
        let text = format!("{}-{}", self.producer, self.number);
        format!("{text:<bytes$}")
    }

    /// Its key in the compacted topic. Most records share a few keys; one in eight has its own.
    pub fn key(self) -> String {
        match self.number % 8 {
            0 => self.text(0),
            shared => shared.to_string(),
        }
    }

    /// Whether it deletes its key in the compacted topic. Only two keys are ever deleted.
    pub fn is_tombstone(self) -> bool {
        matches!(self.number % 8, 2 | 3) && self.number.is_multiple_of(3)
    }

    /// The record for a partition. A tombstone has its id in a header.
    pub fn record(self, place: &TopicPartition, value_bytes: usize, timestamp: i64) -> Record {
        let mut record = Record {
            timestamp,
            key: place.is_compacted().then(|| self.key().into()),
            value: Some(self.text(value_bytes).into()),
            headers: Vec::new(),
        };
        if place.is_compacted() && self.is_tombstone() {
            record.headers.push(("id".to_owned(), record.value.take()));
        }
        record
    }

    /// The id of a record; none if no producer writes such a record.
    pub fn of(record: &Record, place: &TopicPartition) -> Option<RecordId> {
        let in_header = || record.headers.first()?.1.as_ref();
        let text = record.value.as_ref().or_else(in_header)?;
        let id = RecordId::parse(text)?;
        (id.record(place, text.len(), record.timestamp) == *record).then_some(id)
    }

    pub fn parse(value: &[u8]) -> Option<RecordId> {
        let text = std::str::from_utf8(value).ok()?;
        let (producer, number) = text.trim_end().split_once('-')?;
        Some(RecordId {
            producer: producer.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl std::fmt::Display for RecordId {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.text(0))
    }
}

/// A record that a producer has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub place: TopicPartition,
    /// From the first request to the answer that acknowledged it, on the shared clock.
    pub began: Duration,
    pub acknowledged: Option<Duration>,
    /// The offset in that answer; none if it was unknown.
    pub offset: Option<i64>,
    /// Whether the producer repeats requests without an answer, and may rely on the order.
    pub is_idempotent: bool,
}

/// A record that a consumer has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The consumer group; none for a consumer without one.
    pub group: Option<String>,
    pub place: TopicPartition,
    pub offset: i64,
    pub leader_epoch: i32,
    pub id: RecordId,
    /// From the request to the answer.
    pub time: Range<Duration>,
}

/// A committed offset of a consumer group: a request that stored or returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    pub group: String,
    pub place: TopicPartition,
    /// The next record that the group will read; none if the answer had no offset.
    pub offset: Option<i64>,
    /// Leader epoch of the record before it; -1 if that is not known.
    pub leader_epoch: i32,
    /// From the request to the answer.
    pub time: Range<Duration>,
}

/// The partitions that a member with one topic has got from its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Name of the client.
    pub member: String,
    pub generation: i32,
    pub partitions: Vec<i32>,
    /// When it could begin to read them.
    pub at: Duration,
}

/// An answer that says that records are gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    pub place: TopicPartition,
    pub what: String,
    /// Whether retention explains it.
    pub is_old: bool,
    /// Leader epoch of the last record that the client knew; -1 if that is not known.
    pub leader_epoch: i32,
    /// From the time at which the client knew that the records existed.
    pub time: Range<Duration>,
}

/// A topic, from its creation to its removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    pub partitions: i32,
    /// The bytes that retention leaves at least. None if it removes nothing.
    pub retention_bytes: Option<u64>,
    /// The first leader epoch of each partition. Records with lower ones belong to an earlier topic
    /// of the name: a broker that is cut off serves it for a while.
    pub first_epochs: Vec<i32>,
    /// From the first request for it until the client knew its leaders.
    pub created: Range<Duration>,
    /// From the first request to remove it on; none for the last topic of a name.
    pub removed: Option<Duration>,
}

impl Topic {
    /// Whether what a client knew was about an earlier topic of the name. `leader_epoch` is that of
    /// the last record that it knew, or -1.
    pub fn is_newer(&self, place: &TopicPartition, leader_epoch: i32) -> bool {
        let at = usize::try_from(place.partition).ok();
        let first = at.and_then(|at| self.first_epochs.get(at));
        leader_epoch >= 0 && first.is_some_and(|first| leader_epoch < *first)
    }

    /// Whether everything in this time happened to this topic, and not to another one of its name.
    pub fn covers(&self, time: &Range<Duration>) -> bool {
        self.created.end <= time.start && self.removed.is_none_or(|removed| time.end < removed)
    }
}

/// A transaction. It has one record with its id in each of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub partitions: Vec<i32>,
    pub ending: Ending,
}

/// What the producer knows about the end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Committed,
    /// It did not ask for a commit, or only after it was fenced.
    Aborted,
    Unknown,
}

#[derive(Clone, Debug, Default)]
pub struct StreamHistory {
    pub topics: Vec<Topic>,
    pub sent: BTreeMap<RecordId, Sent>,
    pub reads: Vec<Read>,
    pub commits: Vec<GroupOffset>,
    /// Committed offsets that were read.
    pub committed: Vec<GroupOffset>,
    pub assignments: Vec<Assignment>,
    /// Rebalances of groups that had no reason for one.
    pub needless_rebalances: Vec<String>,
    pub losses: Vec<Loss>,
    pub transactions: BTreeMap<RecordId, Transaction>,
    /// The offset that a producer found stored before this transaction.
    pub transaction_offsets: Vec<(RecordId, Option<i64>)>,
    /// What a reader of committed records got during the faults, by partition.
    pub committed_reads: BTreeMap<i32, Vec<RecordId>>,
    /// Answers that are wrong whatever happened before.
    pub wrong: Vec<String>,
    /// Situations that should occur in some runs.
    pub probes: BTreeMap<&'static str, u64>,
}

/// The history of a run, which all clients write. A clone is the same history.
#[derive(Clone)]
pub struct StreamRecorder {
    history: Arc<Mutex<StreamHistory>>,
    /// The clock that all clients share.
    now: Arc<dyn Fn() -> Duration + Send + Sync>,
}

impl StreamRecorder {
    pub fn new(now: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        StreamRecorder {
            history: Arc::default(),
            now: Arc::new(now),
        }
    }

    pub fn now(&self) -> Duration {
        (self.now)()
    }

    pub fn edit(&self) -> MutexGuard<'_, StreamHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn wrong(&self, what: String) {
        self.edit().wrong.push(what);
    }

    /// Counts a situation that should occur in some runs.
    pub fn sometimes(&self, probe: &'static str) {
        *self.edit().probes.entry(probe).or_default() += 1;
    }

    /// The topics that exist, or are being created, as far as clients were told.
    pub fn topics(&self) -> Vec<Topic> {
        let history = self.edit();
        let existing = history
            .topics
            .iter()
            .filter(|topic| topic.removed.is_none());
        existing.cloned().collect()
    }
}
