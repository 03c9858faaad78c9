//! Producers: one that is idempotent and repeats its requests, and one that gives up at once.

use super::batches;
use super::client::{Client, error, is_transient};
use super::history::{Fact, Loss, REPLACED, RecordId, Sent, StreamRecorder, TopicPartition};
use super::requests::{self, *};
use crate::salt::Salted;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};
use scenarios::Checker;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use stream::ErrorCode;
use stream_log::batch::HEADER_BYTES;
use stream_log::records::{ProducerStamp, Record, encode};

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
    bytes: Bytes,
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
        client: Client,
        recorder: StreamRecorder,
        rng: Salted,
        (number, is_idempotent): (u32, bool),
        value_bytes: usize,
    ) -> Producer {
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
            let mut places = self.recorder.places();
            places.shuffle(&mut self.rng);
            let (width, depth) = match self.rng.random_range(0..16) {
                // More requests than a connection has places for.
                0 if self.client.is_varied => (1, 16),
                1..6 if self.client.is_varied => (6, 2),
                _ => (1, 3),
            };
            places.truncate(width);
            let batches = self.rng.random_range(1..=depth);
            if self.produce_all(&places, batches).await == Some(true) && self.rng.random_bool(LATE)
            {
                self.repeat_late(&places[0]).await;
            }
            let pause_ms = self.rng.random_range(pause_ms.0..=pause_ms.1);
            let pause = Duration::from_millis(pause_ms);
            self.client.clock.sleep(pause).await;
        }
    }

    /// Writes new batches behind those that still wait, as far as there is room. True if all of
    /// them are acknowledged.
    pub async fn produce(&mut self, place: &TopicPartition, batches: usize) -> bool {
        self.produce_all(std::slice::from_ref(place), batches).await == Some(true)
    }

    /// The same for those of `places` that have the leader of the first one, in common requests.
    async fn produce_all(&mut self, places: &[TopicPartition], batches: usize) -> Option<bool> {
        let (address, _) = self.client.leader(places.first()?).await?;
        let mut places = Vec::from_iter(places);
        places.retain(|place| {
            self.client
                .known_leader(place)
                .is_some_and(|known| known.0 == address)
        });
        for place in &places {
            if self.producer_id(place).await.is_none() {
                self.client.forget_leader(place);
                return None;
            }
        }
        let mut rounds: Vec<Vec<(&TopicPartition, Bytes)>> = Vec::new();
        for place in BTreeSet::from_iter(places.iter().copied()) {
            (0..batches).for_each(|_| self.add_batch(place));
            for (at, batch) in self.lines[place].waiting.iter().enumerate() {
                rounds.resize(rounds.len().max(at + 1), Vec::new());
                rounds[at].push((place, batch.bytes.clone()));
            }
        }
        let mut answers = BTreeMap::new();
        self.exchange(&address, &rounds, &mut answers).await;
        let mut is_done = true;
        for place in places {
            self.take_answers(place, &answers.remove(place).unwrap_or_default());
            let line = self.lines.get_mut(place)?;
            is_done &= line.waiting.is_empty() && line.acknowledged.is_some();
            // Without a retry, their outcome stays unknown.
            line.waiting.retain(|_| self.is_idempotent);
        }
        Some(is_done)
    }

    /// Pipelines one request for each round, and collects the responses until one is missing.
    async fn exchange(
        &mut self,
        address: &str,
        rounds: &[Vec<(&TopicPartition, Bytes)>],
        answers: &mut BTreeMap<TopicPartition, Vec<ProducedPartition>>,
    ) -> Option<()> {
        let is_silent = self.client.is_varied && !self.is_idempotent && self.rng.random_bool(0.2);
        let (silent, heard) = rounds.split_at(usize::from(is_silent) * (rounds.len() - 1));
        let observe = self.recorder.observer(address);
        for (at, round) in rounds.iter().enumerate() {
            let mut request = self.request(round);
            request.acks *= i16::from(at >= silent.len());
            self.client.send(address, &request).await.ok()?;
            if request.acks == 0 {
                self.client.expect_no_response(address);
            }
        }
        for round in heard {
            let response = self.client.receive::<ProduceRequest>(address).await.ok()?;
            // An error with `acks=0` would have closed the connection before this response.
            for &(place, _) in silent.iter().flatten() {
                answers
                    .entry(place.clone())
                    .or_default()
                    .push(message!(ProducedPartition));
            }
            let topics = response.responses.into_iter();
            let partitions = Vec::from_iter(topics.flat_map(|topic| topic.partition_responses));
            if !partitions
                .iter()
                .map(|answer| answer.index)
                .eq(round.iter().map(|sent| sent.0.partition))
            {
                self.recorder
                    .wrong(format!("other partitions: {partitions:?}"));
            }
            for ((place, batch), answer) in round.iter().zip(partitions) {
                let earlier = answers.entry((*place).clone()).or_default();
                let is_behind = |other: &ProducedPartition| {
                    (0..=other.base_offset).contains(&answer.base_offset)
                };
                match error(answer.error_code) {
                    None if place.topic != REPLACED && earlier.iter().any(is_behind) => {
                        let what = format!("{place}: {answer:?} has overtaken an earlier batch");
                        self.recorder.fail(Checker::RecordOrder, &what);
                    }
                    None => self.recorder.require_durable(
                        Checker::Records,
                        &(place, &answer),
                        &batch[HEADER_BYTES..],
                    ),
                    Some(code) if is_transient(code) || self.is_idempotent && is_fatal(code) => {}
                    Some(code) => self
                        .recorder
                        .wrong(format!("{place}: a valid batch got {code:?}")),
                }
                if answer.base_offset >= 0 {
                    observe(place, Fact::Written(answer.base_offset + 1));
                }
                earlier.push(answer);
            }
        }
        Some(())
    }

    /// Sends an acknowledged batch again, as if a network had delayed an earlier attempt. The
    /// checks at the end find it if it is written twice.
    async fn repeat_late(&mut self, place: &TopicPartition) -> Option<()> {
        // A new topic of the name would rightly take it.
        let line = self.lines.get(place).filter(|_| place.topic != REPLACED)?;
        let batch = line.written.iter().choose(&mut self.rng)?;
        line.producer?;
        let first = self.recorder.edit().sent[&batch.ids[0]].offset;
        let request = self.request(&[(place, batch.bytes.clone())]);
        let (address, _) = self.client.leader(place).await?;
        let answer = self.client.call(&address, &request).await;
        let answer: ProduceResponse = answer.ok()?;
        let answer = &answer.responses[0].partition_responses[0];
        if first.is_some_and(|first| ![-1, first].contains(&answer.base_offset))
            && self.client.is_varied
        {
            let what = format!("{place}: the batch at {first:?} was repeated, and got {answer:?}");
            self.recorder.fail(Checker::RecordOrder, &what);
        }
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
        let answer = self.client.call(&address, &request);
        let answer: InitProducerIdResponse = answer.await.ok()?;
        if error(answer.error_code).is_some() {
            return None;
        }
        let is_new = self.recorder.edit().producer_ids.insert(answer.producer_id);
        if !is_new && self.client.is_varied {
            self.recorder.wrong(format!("two producers got {answer:?}"));
        }
        let line = Line {
            producer: Some(answer.producer_id),
            ..Line::default()
        };
        self.lines.insert(place.clone(), line);
        Some(answer.producer_id)
    }

    /// Draws the records of a batch, and adds them to the history.
    pub(super) fn draw_records(&mut self, place: &TopicPartition) -> (Vec<RecordId>, Vec<Record>) {
        let (is_varied, began) = (self.client.is_varied, self.recorder.now());
        let now_ms = self.client.clock.wall_ms().cast_signed();
        let has_no_time = is_varied && self.rng.random_bool(0.05);
        // Such a batch is proposed alone, and must not overtake those that wait for others.
        let is_long = is_varied && self.rng.random_bool(0.02);
        let value_bytes = if is_long { 4_200 } else { self.value_bytes };
        let mut history = self.recorder.edit();
        let is_stamped = history
            .topics
            .iter()
            .any(|topic| topic.name == place.topic && topic.has_append_time);
        let records = (0..self.rng.random_range(1..=RECORDS_MAX)).map(|_| {
            self.last_record += 1;
            let id = RecordId {
                producer: self.number,
                number: self.last_record,
            };
            let mut record = batches::record(id, place, value_bytes, now_ms);
            if is_varied {
                batches::vary(&mut record, place, &mut *self.rng);
            }
            if has_no_time {
                record.timestamp = -1;
            }
            let mut sent = Sent {
                place: place.clone(),
                record: record.clone(),
                began,
                acknowledged: None,
                offset: None,
                is_idempotent: self.is_idempotent,
            };
            if is_stamped {
                // No reader accepts this time, if the broker fails to replace it.
                (sent.record.timestamp, record.timestamp) = (-1, 0);
            }
            history.sent.insert(id, sent);
            (id, record)
        });
        records.unzip()
    }

    fn add_batch(&mut self, place: &TopicPartition) {
        let line = self.lines.entry(place.clone()).or_default();
        if self.is_idempotent && line.waiting.len() == IN_FLIGHT_MAX {
            return;
        }
        let (ids, records) = self.draw_records(place);
        let line = self.lines.entry(place.clone()).or_default();
        let mut stamp = ProducerStamp::NONE;
        if let Some(id) = line.producer {
            (stamp.id, stamp.epoch, stamp.sequence) = (id, 0, line.next_sequence);
        }
        line.next_sequence += ids.len() as i32;
        let is_compressed = self.client.is_varied && self.rng.random_bool(0.15);
        let codec = u8::from(is_compressed) * self.rng.random_range(1..=4);
        let bytes =
            batches::compress(&encode(&records, stamp), codec).expect("it writes to memory");
        line.waiting.push_back(Batch { bytes, ids });
    }

    fn request(&self, batches: &[(&TopicPartition, Bytes)]) -> ProduceRequest {
        let mut topic_data: Vec<ProduceTopic> = Vec::new();
        for (place, batch) in batches {
            let target = (*place, self.client.topic_id(place));
            let topic = requests::produce(target, batch.clone())
                .topic_data
                .remove(0);
            match topic_data.last_mut().filter(|last| last.name == topic.name) {
                Some(last) => last.partition_data.extend(topic.partition_data),
                None => topic_data.push(topic),
            }
        }
        // Both mean the same here.
        let acks = if self.is_idempotent { -1 } else { 1 };
        message!(ProduceRequest, acks, timeout_ms: 10_000, topic_data)
    }

    /// Removes the acknowledged batches, and prepares the next attempt for the others.
    fn take_answers(&mut self, place: &TopicPartition, answers: &[ProducedPartition]) {
        let now = self.recorder.now();
        let line = self.lines.entry(place.clone()).or_default();
        let mut rest = VecDeque::new();
        let mut is_failed = answers.len() < line.waiting.len();
        let mut lost = None;
        for (at, batch) in line.waiting.drain(..).enumerate() {
            let answer = answers.get(at);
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
            let is_stamped = history.sent[&batch.ids[0]].record.timestamp == -1;
            drop(history);
            if answer.base_offset >= 0 && is_stamped != (answer.log_append_time_ms >= 0) {
                self.recorder
                    .wrong(format!("{place}: wrong append time in {answer:?}"));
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
