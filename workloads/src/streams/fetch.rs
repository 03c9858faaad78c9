//! Reading records, and checking each answer by itself.

use super::batches::{self, Batch};
use super::client::{Client, error, is_transient};
use super::finish::FinalRecord;
use super::history::{Fact, Loss, REPLACED, Read, StreamRecorder, TopicPartition};
use super::requests::{self, *};
use super::transactional::TOPIC;
use kafka::apis::FETCH;
use std::collections::BTreeMap;
use std::time::Duration;
use stream::ErrorCode;

/// Maximum bytes of an answer. Small, so that a long partition needs several.
const FETCH_BYTES_MAX: i32 = 64 << 10;

/// Where a consumer is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Offset of the next record.
    pub offset: i64,
    /// Since when the consumer knows that the partition goes up to there.
    pub since: Duration,
    /// Leader epoch of the record before; -1 if that is not known.
    pub epoch: i32,
    /// The leader's epoch when the position was last compared with the partition.
    pub compared: i32,
}

impl Position {
    pub fn new(offset: i64, epoch: i32, since: Duration) -> Position {
        Position {
            offset,
            since,
            epoch,
            compared: -1,
        }
    }
}

/// A consumer without the choice of its partitions.
pub struct Fetcher {
    pub client: Client,
    pub recorder: StreamRecorder,
    /// The consumer group; none for a consumer without one.
    pub group: Option<String>,
    pub positions: BTreeMap<TopicPartition, Position>,
}

impl Fetcher {
    pub fn new(mut client: Client, recorder: StreamRecorder, group: Option<String>) -> Fetcher {
        // Only leader epochs tell a consumer that its topic was replaced.
        client.require(FETCH, 9..=i16::MAX);
        Fetcher {
            client,
            recorder,
            group,
            positions: BTreeMap::new(),
        }
    }

    /// Reads once from all partitions. Returns the number of records.
    pub async fn fetch(&mut self, wait: Duration) -> usize {
        let mut by_leader: BTreeMap<String, Vec<FetchTopic>> = BTreeMap::new();
        for place in Vec::from_iter(self.positions.keys().cloned()) {
            if let Some((address, epoch)) = self.client.leader(&place).await
                && let Some(position) = self.compare(&place, &address, epoch).await
            {
                let target = (&place, self.client.topic_id(&place));
                let wanted = requests::fetch(target, position.offset, epoch).topics;
                by_leader.entry(address).or_default().extend(wanted);
            }
        }
        let mut count = 0;
        for (address, topics) in by_leader {
            let (max_wait_ms, max_bytes) = (wait.as_millis() as i32, FETCH_BYTES_MAX);
            let request = message!(FetchRequest, max_wait_ms, min_bytes: 1, max_bytes, topics);
            let began = self.recorder.now();
            for fetched in checked_fetch(&mut self.client, &self.recorder, &address, request).await
            {
                match error(fetched.response.error_code) {
                    Some(ErrorCode::OffsetOutOfRange) => self.begin_again(&fetched.place).await,
                    _ => count += self.take_records(&fetched, began),
                }
            }
        }
        count
    }

    /// Records what was received, and continues behind it.
    fn take_records(&mut self, fetched: &Fetched, began: Duration) -> usize {
        let (now, place) = (self.recorder.now(), &fetched.place);
        if let Some((position, last)) = self.positions.get_mut(place).zip(fetched.batches.last()) {
            position.offset = last.header.next_offset();
            (position.since, position.epoch) = (now, last.header.leader_epoch);
        }
        let reads = fetched.records.iter().map(|record| Read {
            group: self.group.clone(),
            place: place.clone(),
            offset: record.offset,
            leader_epoch: record.leader_epoch,
            id: record.id,
            time: began..now,
        });
        self.recorder.edit().reads.extend(reads);
        fetched.records.len()
    }

    /// Asks a new leader whether it has the records before the position. If another topic has taken
    /// the name, it has not.
    async fn compare(
        &mut self,
        place: &TopicPartition,
        address: &str,
        epoch: i32,
    ) -> Option<Position> {
        let position = self.positions.get(place).copied()?;
        if position.epoch < 0 || position.compared == epoch {
            return Some(position);
        }
        let request = requests::end_of_epoch(place, position.epoch, epoch);
        let answer = self.client.call(address, &request);
        let answer: Option<OffsetForLeaderEpochResponse> = answer.await.ok();
        let answer = answer.map(|answer| answer.topics[0].partitions[0].clone());
        let Some(answer) = answer.filter(|answer| answer.error_code == 0) else {
            self.client.forget_leader(place);
            return None;
        };
        if answer.end_offset < position.offset {
            self.begin_again(place).await;
            return None;
        }
        let known = self.positions.get_mut(place)?;
        known.compared = epoch;
        Some(*known)
    }

    /// The broker says that the position does not exist: continues at the first record, as
    /// consumers do with `auto.offset.reset=earliest`.
    async fn begin_again(&mut self, place: &TopicPartition) {
        let Some(before) = self.positions.get(place).copied() else {
            return;
        };
        let (Some(start), Some(end)) = (self.find(place, -2).await, self.find(place, -1).await)
        else {
            return; // The next attempt gets the same answer.
        };
        let now = self.recorder.now();
        let offset = before.offset;
        self.recorder.edit().losses.push(Loss {
            place: place.clone(),
            what: format!("{place} has records {start} to {end}, and a consumer was at {offset}"),
            is_old: offset < start,
            leader_epoch: before.epoch,
            time: before.since..now,
        });
        let position = Position::new(start, -1, now);
        self.positions.insert(place.clone(), position);
    }

    /// The offset at a time; -1 for the end, -2 for the start.
    pub async fn find(&mut self, place: &TopicPartition, timestamp: i64) -> Option<i64> {
        let (address, _) = self.client.leader(place).await?;
        let request = requests::list_offsets(place, timestamp);
        let answer = self.client.call(&address, &request).await;
        let answer: Option<ListOffsetsResponse> = answer.ok();
        let found = answer.map(|answer| answer.topics[0].partitions[0].clone());
        match found {
            Some(found) if found.error_code == 0 => Some(found.offset),
            _ => {
                self.client.forget_leader(place);
                None
            }
        }
    }

    /// Reads all topics without a group until `is_done`.
    pub async fn run(&mut self, is_done: impl Fn() -> bool) {
        while !is_done() {
            for place in self.recorder.places() {
                if !self.positions.contains_key(&place)
                    && let Some(offset) = self.find(&place, -2).await
                {
                    let since = self.recorder.now();
                    let position = Position::new(offset, -1, since);
                    self.positions.insert(place, position);
                }
            }
            if self.fetch(Duration::from_millis(500)).await == 0 {
                self.client.clock.sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// One partition of a response.
pub(super) struct Fetched {
    pub(super) place: TopicPartition,
    pub(super) response: FetchedPartition,
    pub(super) batches: Vec<Batch>,
    pub(super) records: Vec<FinalRecord>,
}

/// Sends a fetch, checks the response by itself, and records what it says about the partitions.
pub(super) async fn checked_fetch(
    client: &mut Client,
    recorder: &StreamRecorder,
    address: &str,
    mut request: FetchRequest,
) -> Vec<Fetched> {
    merge_topics(&mut request.topics, |topic| {
        (&topic.topic, &mut topic.partitions)
    });
    let (began, observe) = (recorder.now(), recorder.observer(address));
    // A broker without memory responds with no topics.
    let topics = client
        .call(address, &request)
        .await
        .unwrap_or_default()
        .responses;
    let mut responses = topics.into_iter().flat_map(|topic| topic.partitions);
    let (mut all, mut bytes) = (Vec::new(), 0);
    for topic in &request.topics {
        for wanted in &topic.partitions {
            let place = TopicPartition::new(&topic.topic, wanted.partition);
            let lost = message!(FetchedPartition, error_code: ErrorCode::NetworkException.number());
            let response = responses.next().unwrap_or(lost);
            let mut fetched = Fetched {
                place,
                response,
                batches: Vec::new(),
                records: Vec::new(),
            };
            match error(fetched.response.error_code) {
                None => match fetched.read(&request, wanted, &mut bytes, recorder) {
                    Ok(()) => fetched.observe(&request, wanted, client.version(FETCH), &observe),
                    Err(what) => recorder.wrong(format!("{}: {what}", fetched.place)),
                },
                Some(ErrorCode::OffsetOutOfRange) => {
                    observe(&fetched.place, Fact::OutOfRange(wanted.fetch_offset))
                }
                Some(code) if is_transient(code) => {
                    if code == ErrorCode::FencedLeaderEpoch {
                        recorder.sometimes("a fetch with an old leader epoch was refused");
                    }
                    client.forget_leader(&fetched.place);
                }
                Some(code) => recorder.wrong(format!("{request:?} got {code:?}")),
            }
            all.push(fetched);
        }
    }
    let is_empty = bytes == 0 && all.iter().all(|fetched| fetched.response.error_code == 0);
    // The broker's clock may be fast.
    let is_early = 2 * (recorder.now() - began).as_millis() < request.max_wait_ms as u128;
    if is_empty && is_early && request.min_bytes > 0 {
        recorder.wrong(format!("{request:?} has not waited for records"));
    }
    all
}

impl Fetched {
    /// `total` counts the bytes of the whole response.
    fn read(
        &mut self,
        request: &FetchRequest,
        wanted: &FetchPartition,
        total: &mut usize,
        recorder: &StreamRecorder,
    ) -> Result<(), String> {
        let (response, from) = (&self.response, wanted.fetch_offset);
        let batches = batches::read(response, from)?;
        let end = match request.isolation_level {
            0 => response.high_watermark,
            _ => response.last_stable_offset,
        };
        let (bytes, is_first) = (
            response.records.as_ref().map_or(0, |all| all.len()),
            *total == 0,
        );
        let left = (request.max_bytes as usize).saturating_sub(*total);
        let limit = left.min(wanted.partition_max_bytes as usize);
        *total += bytes;
        if response.partition_index != wanted.partition {
            return Err(format!(
                "the response has partition {}",
                response.partition_index
            ));
        }
        // The first batch with records may have any length, or its reader would be stuck.
        let filled = batches.iter().filter(|batch| batch.header.record_count > 0);
        if bytes > limit && !(is_first && filled.count() <= 1) {
            return Err(format!("{bytes} bytes exceed the limit of {limit}"));
        }
        if is_first && bytes == 0 && from < end && self.place.topic != REPLACED {
            return Err(format!(
                "no records from {from}, although they end at {end}"
            ));
        }
        for Batch {
            header, records, ..
        } in &batches
        {
            if header.next_offset() > end {
                return Err(format!("{header:?} is behind the visible end {end}"));
            }
            let records = records.iter().filter_map(|(offset, record)| {
                Some(FinalRecord {
                    offset: *offset,
                    leader_epoch: header.leader_epoch,
                    id: recorder.identify(&self.place, record)?,
                    timestamp: record.timestamp,
                })
            });
            self.records.extend(records);
        }
        self.batches = batches;
        Ok(())
    }

    fn observe(
        &self,
        request: &FetchRequest,
        wanted: &FetchPartition,
        version: i16,
        observe: impl Fn(&TopicPartition, Fact),
    ) {
        let (place, response, end) = (&self.place, &self.response, self.response.high_watermark);
        let epoch = (version >= 9).then_some(wanted.current_leader_epoch);
        observe(place, Fact::End(end, epoch.unwrap_or(-1)));
        observe(place, Fact::Stable(response.last_stable_offset, Some(end)));
        if version >= 5 {
            observe(place, Fact::Start(response.log_start_offset));
        }
        if let Some(last) = self.batches.last()
            && (request.isolation_level == 1 || place.topic != TOPIC)
        {
            let offsets = wanted.fetch_offset..last.header.next_offset();
            let ids = self.records.iter().map(|record| (record.offset, record.id));
            observe(place, Fact::Records(offsets.clone(), ids.collect()));
            let aborted = response.aborted_transactions.iter().flatten();
            let aborted = aborted.map(|listed| (listed.producer_id, listed.first_offset));
            observe(place, Fact::Aborted(offsets, aborted.collect()));
        }
    }
}
