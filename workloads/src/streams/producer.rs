//! Producers: one that is idempotent and repeats its requests, and one that gives up at once.

use super::admin::REPLACED;
use super::client::{Client, error};
use super::history::{AGING, Loss, RecordId, Sent, StreamRecorder, TopicPartition};
use crate::salt::Salted;
use kafka::apis::{INIT_PRODUCER_ID, PRODUCE};
use kafka::messages::records::{
    InitProducerIdRequest, InitProducerIdResponse, ProducePartition, ProduceRequest,
    ProduceResponse, ProduceTopic,
};
use rand::Rng;
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use stream::ErrorCode;
use stream_log::records::{ProducerStamp, encode};

/// Requests that a producer has in flight for a partition. Brokers remember as many batches.
const IN_FLIGHT_MAX: usize = 5;
/// Maximum number of records in a batch.
const RECORDS_MAX: u32 = 4;
/// Acknowledged batches that may arrive again. More than brokers remember.
const LATE_MAX: usize = 2 * IN_FLIGHT_MAX;
/// Share of the writes after which an acknowledged batch arrives again.
const LATE: f64 = 0.1;

/// Records that are sent together.
struct Batch {
    /// Sequence number of the first record.
    sequence: i32,
    ids: Vec<RecordId>,
}

/// What a producer knows about a partition.
#[derive(Default)]
struct Line {
    /// The number that a broker gave to the producer, for this partition.
    producer: Option<i64>,
    next_sequence: i32,
    /// Batches without an answer, oldest first.
    waiting: VecDeque<Batch>,
    /// The last acknowledged batches, oldest first.
    written: VecDeque<Batch>,
    /// Time of the last acknowledgement since the producer has its number.
    acknowledged: Option<Duration>,
}

pub struct Producer {
    pub client: Client,
    pub recorder: StreamRecorder,
    pub rng: Salted,
    /// Different for all producers of a run.
    number: u32,
    is_idempotent: bool,
    /// Length of values, bytes.
    value_bytes: usize,
    last_record: u32,
    lines: BTreeMap<TopicPartition, Line>,
}

impl Producer {
    pub fn new(
        mut client: Client,
        recorder: StreamRecorder,
        rng: Salted,
        (number, is_idempotent): (u32, bool),
        value_bytes: usize,
    ) -> Producer {
        client.uses_ids = number.is_multiple_of(2);
        Producer {
            client,
            recorder,
            rng,
            number,
            is_idempotent,
            value_bytes,
            last_record: 0,
            lines: BTreeMap::new(),
        }
    }

    /// Writes to all topics until `is_done`.
    pub async fn run(&mut self, pause_ms: (u64, u64), is_done: impl Fn() -> bool) {
        while !is_done() {
            let topics = self.recorder.topics();
            if !topics.is_empty() {
                let topic = &topics[self.rng.random_range(0..topics.len())];
                let place =
                    TopicPartition::new(&topic.name, self.rng.random_range(0..topic.partitions));
                let batches = self.rng.random_range(1..=3);
                if self.produce(&place, batches).await && self.rng.random_bool(LATE) {
                    self.repeat_late(&place).await;
                }
            }
            let pause_ms = self.rng.random_range(pause_ms.0..=pause_ms.1);
            let pause = Duration::from_millis(pause_ms);
            self.client.clock.sleep(pause).await;
        }
    }

    /// Writes new batches behind those that still wait, as far as there is room. True if all of
    /// them are acknowledged.
    pub async fn produce(&mut self, place: &TopicPartition, batches: usize) -> bool {
        let Some((address, _)) = self.client.leader(place).await else {
            return false;
        };
        let Some(producer) = self.producer_id(place).await else {
            self.client.forget_leader(place);
            return false;
        };
        for _ in 0..batches {
            self.add_batch(place);
        }
        let waiting = self.lines.get(place).map_or(0, |line| line.waiting.len());
        let mut sent = 0;
        for at in 0..waiting {
            let request = self.request(place, producer, &self.lines[place].waiting[at]);
            if self.client.send(&address, PRODUCE, &request).await.is_err() {
                break;
            }
            sent += 1;
        }
        let mut answers = Vec::new();
        for _ in 0..sent {
            match self.client.receive(&address, PRODUCE).await {
                Ok(answer) => answers.push(answer),
                Err(_) => break,
            }
        }
        self.take_answers(place, &answers);
        let line = self.lines.entry(place.clone()).or_default();
        if !self.is_idempotent {
            // Their outcome stays unknown.
            let is_done = line.waiting.is_empty();
            line.waiting.clear();
            return is_done;
        }
        line.waiting.is_empty()
    }

    /// Sends an acknowledged batch again, as if a network had delayed an earlier attempt. The
    /// checks at the end find it if it is written twice.
    async fn repeat_late(&mut self, place: &TopicPartition) -> Option<()> {
        // A new topic of the name would rightly take it.
        let line = self.lines.get(place).filter(|_| place.topic != REPLACED)?;
        let batch = line.written.iter().choose(&mut self.rng)?;
        let request = self.request(place, line.producer?, batch);
        let (address, _) = self.client.leader(place).await?;
        let answer = self.client.call(&address, PRODUCE, &request).await;
        let answer: ProduceResponse = answer.ok()?;
        let answer = &answer.responses[0].partition_responses[0];
        self.recorder.sometimes(match error(answer.error_code) {
            None if answer.base_offset >= 0 => "a late batch got its first offset",
            None | Some(ErrorCode::DuplicateSequenceNumber) => {
                "a late batch was too old for its offset"
            }
            Some(_) => "a late batch was refused",
        });
        Some(())
    }

    /// The producer's number for a partition; -1 if it is not idempotent.
    async fn producer_id(&mut self, place: &TopicPartition) -> Option<i64> {
        if !self.is_idempotent {
            return Some(-1);
        }
        let known = self.lines.get(place).and_then(|line| line.producer);
        if known.is_some() {
            return known;
        }
        let (address, _) = self.client.leader(place).await?;
        let request = InitProducerIdRequest::default();
        let answer = self.client.call(&address, INIT_PRODUCER_ID, &request);
        let answer: InitProducerIdResponse = answer.await.ok()?;
        if error(answer.error_code).is_some() {
            return None;
        }
        let line = Line {
            producer: Some(answer.producer_id),
            ..Line::default()
        };
        self.lines.insert(place.clone(), line);
        Some(answer.producer_id)
    }

    fn add_batch(&mut self, place: &TopicPartition) {
        let line = self.lines.entry(place.clone()).or_default();
        if line.waiting.len() == IN_FLIGHT_MAX {
            return;
        }
        let count = self.rng.random_range(1..=RECORDS_MAX);
        let numbers = self.last_record + 1..=self.last_record + count;
        self.last_record += count;
        let ids = numbers.map(|number| RecordId {
            producer: self.number,
            number,
        });
        let ids: Vec<RecordId> = ids.collect();
        let began = self.recorder.now();
        for id in &ids {
            let sent = Sent {
                place: place.clone(),
                began,
                acknowledged: None,
                offset: None,
                is_idempotent: self.is_idempotent,
            };
            self.recorder.edit().sent.insert(*id, sent);
        }
        let sequence = line.next_sequence;
        line.next_sequence += i32::try_from(count).expect("a batch is small");
        line.waiting.push_back(Batch { sequence, ids });
    }

    fn request(&self, place: &TopicPartition, producer: i64, batch: &Batch) -> ProduceRequest {
        let now_ms = i64::try_from(self.client.clock.wall_ms()).unwrap_or(i64::MAX);
        // Such a time must not keep records from expiring.
        let is_ahead = |id: &RecordId| place.topic == AGING && id.number.is_multiple_of(5);
        let time_ms = |id| if is_ahead(id) { 2 * now_ms } else { now_ms };
        let records = batch.ids.iter();
        let records = records.map(|id| id.record(place, self.value_bytes, time_ms(id)));
        let stamp = match producer {
            -1 => ProducerStamp::NONE,
            id => ProducerStamp {
                id,
                epoch: 0,
                sequence: batch.sequence,
            },
        };
        let records = encode(&records.collect::<Vec<_>>(), stamp);
        ProduceRequest {
            // Both mean the same here.
            acks: if self.is_idempotent { -1 } else { 1 },
            timeout_ms: 10_000,
            topic_data: vec![ProduceTopic {
                topic_id: self.client.topic_id(place),
                name: place.topic.clone(),
                partition_data: vec![ProducePartition {
                    index: place.partition,
                    records: Some(records.into()),
                }],
            }],
            ..ProduceRequest::default()
        }
    }

    /// Removes the acknowledged batches, and prepares the next attempt for the others.
    fn take_answers(&mut self, place: &TopicPartition, answers: &[ProduceResponse]) {
        let now = self.recorder.now();
        let line = self.lines.entry(place.clone()).or_default();
        let mut rest = VecDeque::new();
        let mut is_failed = answers.len() < line.waiting.len();
        let mut lost = None;
        for (at, batch) in line.waiting.drain(..).enumerate() {
            let answer = answers.get(at);
            let answer = answer.map(|answer| &answer.responses[0].partition_responses[0]);
            let refusal = answer.and_then(|answer| error(answer.error_code));
            let Some(answer) = answer.filter(|_| refusal.is_none()) else {
                is_failed = true;
                // All earlier batches are acknowledged, so this is the next one.
                let is_next = rest.is_empty();
                if let Some(code) = refusal.filter(|code| is_next && is_fatal(*code)) {
                    lost = Some(code);
                }
                rest.push_back(batch);
                continue;
            };
            line.acknowledged = Some(now);
            let mut history = self.recorder.edit();
            for (delta, id) in (0..).zip(&batch.ids) {
                let sent = history.sent.get_mut(id).expect("it was recorded");
                sent.acknowledged = Some(now);
                let offset = (answer.base_offset >= 0).then_some(answer.base_offset + delta);
                sent.offset = offset;
            }
            if line.written.len() == LATE_MAX {
                line.written.pop_front();
            }
            line.written.push_back(batch);
        }
        line.waiting = rest;
        if is_failed {
            self.client.forget_leader(place);
        }
        if let Some(code) = lost {
            if let Some(since) = line.acknowledged {
                self.recorder.edit().losses.push(Loss {
                    place: place.clone(),
                    what: format!("{place} does not know an idempotent producer: {code:?}"),
                    is_old: false,
                    leader_epoch: -1,
                    time: since..now,
                });
            }
            // The producer begins again with another number.
            *line = Line::default();
        }
    }
}

/// Whether a producer cannot continue with its number.
fn is_fatal(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::UnknownProducerId
            | ErrorCode::InvalidProducerEpoch
    )
}
