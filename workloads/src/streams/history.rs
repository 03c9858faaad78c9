//! What the clients of streams have sent and seen, for the checks at the end.

use scenarios::{Checker, Failure};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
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

/// Name of the topic whose first records an auditor deletes.
pub const TRIMMED: &str = "trimmed";
/// Name of the topic that is removed and created again.
pub const REPLACED: &str = "replaced";
/// Name of the topic that all runs have. It keeps its records.
pub const REPLICATED: &str = "replicated";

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

    /// The id at the start of a record's value. Without a value, it is in the first header.
    pub fn of(record: &Record) -> Option<RecordId> {
        let in_header = || record.headers.first()?.1.as_ref();
        let mut words = record
            .value
            .as_ref()
            .or_else(in_header)?
            .split(|byte| *byte == b' ');
        let (producer, number) = str::from_utf8(words.next()?).ok()?.split_once('-')?;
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
    /// As consumers must get it. The timestamp is -1 if the broker sets it.
    pub record: Record,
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

/// What the leader of a partition has said about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    pub place: TopicPartition,
    /// A deposed leader may lag behind its successor, but never behind its own responses.
    pub broker: String,
    /// From the request to the response.
    pub time: Range<Duration>,
    pub fact: Fact,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// The records before this offset are acknowledged.
    Written(i64),
    Start(i64),
    /// A fetch at this offset was refused, which makes a consumer reset its position.
    OutOfRange(i64),
    /// The high watermark, in a leader epoch; -1 if that is unknown.
    End(i64, i32),
    /// The last stable offset, with the high watermark of the same instant if that is known.
    Stable(i64, Option<i64>),
    /// All that a reader gets of these offsets.
    Records(Range<i64>, Vec<(i64, RecordId)>),
    /// Producer and first offset of the aborted transactions that overlap these offsets.
    Aborted(Range<i64>, Vec<(i64, i64)>),
    /// No record before this offset is as new as this time. Without an offset: none at all.
    Older(Option<i64>, i64),
    /// The timestamp of the record at an offset is in this range.
    Timestamp(i64, std::ops::RangeInclusive<i64>),
    /// The leader epoch of the record at an offset.
    Epoch(i64, i32),
    /// The records up to this leader epoch end at this offset.
    EpochEnd(i32, i64),
}

/// Offset, leader epoch and metadata that a group has committed.
pub type Offsets = BTreeMap<TopicPartition, (i64, i32, String)>;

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
    pub has_append_time: bool,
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
    /// Answers that are wrong whatever happened before.
    pub wrong: Vec<Failure>,
    /// In the order of the responses.
    pub observations: Vec<Observation>,
    /// The groups of auditors, except those in use and those with a write of unknown outcome.
    pub groups: BTreeMap<String, Offsets>,
    /// The highest offset before which an auditor has asked to delete the records of [`TRIMMED`].
    pub trimmed: i64,
    /// The ids that idempotent producers have got.
    pub producer_ids: BTreeSet<i64>,
    /// Situations that should occur in some runs.
    pub probes: BTreeMap<&'static str, u64>,
}

/// The history of a run, which all clients write. A clone is the same history.
#[derive(Clone)]
pub struct StreamRecorder {
    history: Arc<Mutex<StreamHistory>>,
    /// The clock that all clients share.
    now: Arc<dyn Fn() -> Duration + Send + Sync>,
    pub disks: Option<Disks>,
}

/// Says whether these bytes are in a log entry that a majority has on disk.
pub type Disks = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

impl StreamRecorder {
    pub fn new(now: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        StreamRecorder {
            history: Arc::default(),
            now: Arc::new(now),
            disks: None,
        }
    }

    pub fn now(&self) -> Duration {
        (self.now)()
    }

    pub fn edit(&self) -> MutexGuard<'_, StreamHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn wrong(&self, what: String) {
        self.fail(Checker::BrokerAnswers, &what);
    }

    pub fn fail(&self, checker: Checker, what: &str) {
        let text = format!("wrong_answers: at {:.3?}: {what}", self.now());
        let checker = Some(checker);
        self.edit().wrong.push(Failure { checker, text });
    }

    /// Compares a part of a response with the model. None if they differ.
    pub fn same<T: PartialEq + Debug>(
        &self,
        checker: Checker,
        what: &str,
        got: T,
        expected: T,
    ) -> Option<()> {
        if got != expected {
            self.fail(checker, &format!("{what}: {got:?} instead of {expected:?}"));
        }
        (got == expected).then_some(())
    }

    pub fn is_durable(&self, bytes: &[u8]) -> bool {
        self.disks.as_ref().is_none_or(|have| have(bytes))
    }

    /// A write with these unique bytes was just acknowledged.
    pub fn require_durable(&self, checker: Checker, what: &dyn Debug, bytes: &[u8]) {
        if !self.is_durable(bytes) {
            self.fail(
                checker,
                &format!("{what:?} is acknowledged, but not durable"),
            );
        }
    }

    /// Returns a function that records the facts in the response to a request that begins now.
    pub fn observer(&self, broker: &str) -> impl Fn(&TopicPartition, Fact) + use<> {
        let (recorder, broker, began) = (self.clone(), broker.to_owned(), self.now());
        move |place, fact| {
            let (place, broker, time) = (place.clone(), broker.clone(), began..recorder.now());
            // A broker that is cut off may mean an earlier topic of this name.
            if place.topic != REPLACED {
                recorder.edit().observations.push(Observation {
                    place,
                    broker,
                    time,
                    fact,
                });
            }
        }
    }

    /// The end of a partition in the last response about it.
    pub fn last_end(&self, place: &TopicPartition) -> i64 {
        let history = self.edit();
        let mut newest = history.observations.iter().rev();
        let end = newest.find_map(|seen| match seen.fact {
            Fact::End(end, _) | Fact::Written(end) if seen.place == *place => Some(end),
            _ => None,
        });
        end.unwrap_or(0).max(0)
    }

    /// The id of a record that was read. It must be as its producer has sent it.
    pub fn identify(&self, place: &TopicPartition, record: &Record) -> Option<RecordId> {
        let id = RecordId::of(record);
        let is_it = |sent: &Sent| {
            let is_stamped = sent.record.timestamp == -1 && record.timestamp > 0;
            let timestamp = if is_stamped { -1 } else { record.timestamp };
            sent.place == *place
                && sent.record
                    == Record {
                        timestamp,
                        ..record.clone()
                    }
        };
        let is_known = id.is_some_and(|id| match &*place.topic {
            super::transactional::TOPIC => self.edit().transactions.contains_key(&id),
            _ => self.edit().sent.get(&id).is_some_and(is_it),
        });
        if !is_known {
            self.wrong(format!("{place}: nobody has written {record:?}"));
        }
        id
    }

    /// The partitions of [`StreamRecorder::topics`].
    pub fn places(&self) -> Vec<TopicPartition> {
        let of = |topic: Topic| {
            (0..topic.partitions).map(move |at| TopicPartition::new(&topic.name, at))
        };
        self.topics().into_iter().flat_map(of).collect()
    }

    /// The same, with the partitions for transactions once they exist.
    pub fn all_places(&self) -> Vec<TopicPartition> {
        use super::transactional::{PARTITIONS, TOPIC};
        let mut places = self.places();
        if !self.edit().transactions.is_empty() {
            places.extend((0..PARTITIONS).map(|at| TopicPartition::new(TOPIC, at)));
        }
        places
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
