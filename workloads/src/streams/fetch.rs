//! Reading records, and checking each answer by itself.

use super::client::{Client, error};
use super::history::{Loss, Read, RecordId, StreamRecorder, TopicPartition};
use kafka::apis::{FETCH, LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH};
use kafka::messages::records::*;
use std::collections::BTreeMap;
use std::time::Duration;
use stream::ErrorCode;
use stream_log::batch;
use stream_log::records::decode;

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
    /// Bytes of all batches so far.
    pub bytes: usize,
}

impl Fetcher {
    pub fn new(mut client: Client, recorder: StreamRecorder, group: Option<String>) -> Fetcher {
        client.uses_ids = group.is_none();
        Fetcher {
            client,
            recorder,
            group,
            positions: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Reads once from all partitions. Returns the number of records.
    pub async fn fetch(&mut self, wait: Duration) -> usize {
        let mut by_leader: BTreeMap<String, Vec<(TopicPartition, FetchPartition)>> =
            BTreeMap::new();
        for place in self.positions.keys().cloned().collect::<Vec<_>>() {
            if let Some((address, epoch)) = self.client.leader(&place).await
                && let Some(position) = self.compare(&place, &address, epoch).await
            {
                let wanted = FetchPartition {
                    partition: place.partition,
                    current_leader_epoch: epoch,
                    fetch_offset: position.offset,
                    partition_max_bytes: FETCH_BYTES_MAX,
                    ..FetchPartition::default()
                };
                by_leader.entry(address).or_default().push((place, wanted));
            }
        }
        let mut count = 0;
        for (address, wanted) in by_leader {
            count += self.fetch_from(&address, wanted, wait).await;
        }
        count
    }

    async fn fetch_from(
        &mut self,
        address: &str,
        wanted: Vec<(TopicPartition, FetchPartition)>,
        wait: Duration,
    ) -> usize {
        let places: Vec<TopicPartition> = wanted.iter().map(|(place, _)| place.clone()).collect();
        let topics = wanted.into_iter().map(|(place, partition)| FetchTopic {
            topic_id: self.client.topic_id(&place),
            topic: place.topic,
            partitions: vec![partition],
        });
        let request = FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(0),
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            topics: topics.collect(),
            ..FetchRequest::default()
        };
        let began = self.recorder.now();
        let answer: Result<FetchResponse, _> = self.client.call(address, FETCH, &request).await;
        let Ok(answer) = answer else {
            places
                .iter()
                .for_each(|place| self.client.forget_leader(place));
            return 0;
        };
        let mut count = 0;
        for (place, mut topic) in places.iter().zip(answer.responses) {
            let partition = topic.partitions.remove(0);
            match error(partition.error_code) {
                None => match self.take_records(place, &partition, began) {
                    Ok(taken) => count += taken,
                    Err(what) => self.recorder.wrong(format!("{place}: {what}")),
                },
                Some(ErrorCode::OffsetOutOfRange) => self.begin_again(place).await,
                Some(code) => {
                    if code == ErrorCode::FencedLeaderEpoch {
                        self.recorder
                            .sometimes("a fetch with an old leader epoch was refused");
                    }
                    self.client.forget_leader(place);
                }
            }
        }
        count
    }

    /// Records what was received, and continues behind it.
    fn take_records(
        &mut self,
        place: &TopicPartition,
        partition: &FetchedPartition,
        began: Duration,
    ) -> Result<usize, String> {
        let now = self.recorder.now();
        let position = self.positions.get_mut(place);
        let position = position.ok_or("an answer for a partition that was not asked for")?;
        let mut rest = partition.records.clone().unwrap_or_default();
        let mut count = 0;
        while !rest.is_empty() {
            let header = batch::Header::parse(&rest).map_err(|error| error.to_string())?;
            if rest.len() < header.bytes {
                return Err("an answer ends within a batch".to_owned());
            }
            let bytes = rest.split_to(header.bytes);
            self.bytes += bytes.len();
            batch::check(&bytes).map_err(|error| error.to_string())?;
            // Compaction leaves gaps only within batches.
            if header.base_offset > position.offset {
                let (offset, expected) = (header.base_offset, position.offset);
                return Err(format!("offset {offset} follows instead of {expected}"));
            }
            for (offset, record) in decode(&bytes).map_err(|error| error.to_string())? {
                if offset < position.offset {
                    continue;
                }
                if offset > position.offset && !place.is_compacted() {
                    let expected = position.offset;
                    return Err(format!("offset {offset} follows instead of {expected}"));
                }
                if offset >= partition.high_watermark {
                    let end = partition.high_watermark;
                    return Err(format!(
                        "record {offset} is behind the high watermark {end}"
                    ));
                }
                let id = RecordId::of(&record, place).ok_or("nobody has written this record")?;
                self.recorder.edit().reads.push(Read {
                    group: self.group.clone(),
                    place: place.clone(),
                    offset,
                    leader_epoch: header.leader_epoch,
                    id,
                    time: began..now,
                });
                position.offset = offset + 1;
                (position.since, position.epoch) = (now, header.leader_epoch);
                count += 1;
            }
            if place.is_compacted() && header.next_offset() > position.offset {
                position.offset = header.next_offset();
                (position.since, position.epoch) = (now, header.leader_epoch);
            }
        }
        Ok(count)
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
        let request = OffsetForLeaderEpochRequest {
            topics: vec![EpochTopic {
                topic: place.topic.clone(),
                partitions: vec![EpochPartition {
                    partition: place.partition,
                    current_leader_epoch: epoch,
                    leader_epoch: position.epoch,
                }],
            }],
            ..OffsetForLeaderEpochRequest::default()
        };
        let answer = self.client.call(address, OFFSET_FOR_LEADER_EPOCH, &request);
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
        let request = ListOffsetsRequest {
            topics: vec![ListOffsetsTopic {
                name: place.topic.clone(),
                partitions: vec![ListOffsetsPartition {
                    partition_index: place.partition,
                    timestamp,
                    ..ListOffsetsPartition::default()
                }],
            }],
            ..ListOffsetsRequest::default()
        };
        let answer = self.client.call(&address, LIST_OFFSETS, &request).await;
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
            let topics = self.recorder.topics();
            let places = topics.iter().flat_map(|topic| {
                let partitions = 0..topic.partitions;
                partitions.map(move |partition| TopicPartition::new(&topic.name, partition))
            });
            for place in places {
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
