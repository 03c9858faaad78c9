//! Audits of the partitions that other clients write. They record facts, which are judged against
//! the final logs.

use super::Auditor;
use crate::streams::fetch::checked_fetch;
use crate::streams::history::{Fact, Sent, TRIMMED, TopicPartition};
use crate::streams::requests::*;
use crate::streams::transactional;
use api_types::Call;
use api_types::operations::{ProduceRecords, ReadRecords, ShowPartition};
use api_types::params::*;
use api_types::streams::{self as http, NewRecord, RecordHeader};
use kafka::apis::LIST_OFFSETS;
use rand::RngExt;
use std::num::NonZeroU64;
use stream_log::records::Record;

impl Auditor {
    pub(super) async fn fetch(&mut self) -> Option<()> {
        let (address, places) = self.draw_led(5).await?;
        let mut request = FetchRequest {
            max_wait_ms: self.pick(&[0, 0, 80]),
            min_bytes: self.pick(&[0, 1, 2_000]),
            max_bytes: self.pick(&[0, 300, 1_500, i32::MAX]),
            isolation_level: self.pick(&[0, 1, 1]),
            session_epoch: self.pick(&[-1, 0]),
            ..FetchRequest::default()
        };
        for (place, epoch) in places {
            let target = (&place, self.client.topic_id(&place));
            let mut topic = fetch(target, self.draw_offset(&place), self.pick(&[epoch, -1]))
                .topics
                .pop()?;
            topic.partitions[0].partition_max_bytes = self.pick(&[0, 200, 600, 5_000]);
            request.topics.push(topic);
        }
        checked_fetch(&mut self.client, &self.recorder, &address, request).await;
        Some(())
    }

    pub(super) async fn list_offsets(&mut self) -> Option<()> {
        let (address, places) = self.draw_led(4).await?;
        let version = self.client.version(LIST_OFFSETS);
        let is_committed = version >= 2 && self.rng.random();
        let mut request = message!(ListOffsetsRequest, isolation_level: is_committed.into());
        for (place, _) in &places {
            let time = self.draw_time(place);
            request
                .topics
                .extend(list_offsets(place, self.pick(&[-1, -2, -3, -4, time, time])).topics);
        }
        let observe = self.recorder.observer(&address);
        let mut merged = request.clone();
        merge_topics(&mut merged.topics, |topic| {
            (&topic.name, &mut topic.partitions)
        });
        let topics = self.ask(&address, &merged).await?.topics;
        let listed = Vec::from_iter(topics.into_iter().flat_map(|topic| topic.partitions));
        for (at, (place, _)) in places.iter().enumerate() {
            let ListedPartition {
                offset,
                timestamp,
                leader_epoch,
                ..
            } = listed[at];
            let wanted = request.topics[at].partitions[0].timestamp;
            match wanted {
                -1 if is_committed => observe(place, Fact::Stable(offset, None)),
                -1 => observe(place, Fact::End(offset, -1)),
                -2 => observe(place, Fact::Start(offset)),
                // The first local record is anywhere between the start and the end.
                -4 => observe(place, Fact::Older(Some(offset), i64::MAX)),
                // The record may be in an open transaction, or may just have been removed.
                _ if offset < 0 && (wanted == -3 || place.topic == transactional::TOPIC) => {}
                _ if offset < 0 => observe(place, Fact::Older(None, wanted)),
                _ => {
                    observe(
                        place,
                        Fact::Timestamp(offset, timestamp.max(wanted)..=timestamp),
                    );
                    observe(
                        place,
                        match wanted {
                            -3 => Fact::Older(None, timestamp + 1),
                            _ => Fact::Older(Some(offset), wanted),
                        },
                    );
                    if version >= 4 {
                        observe(place, Fact::Epoch(offset, leader_epoch));
                    }
                }
            }
        }
        let (place, current) = places.first()?;
        let epoch = self.rng.random_range(0..=*current);
        let ends = self
            .ask(&address, &end_of_epoch(place, epoch, *current))
            .await?;
        observe(
            place,
            Fact::EpochEnd(epoch, ends.topics[0].partitions[0].end_offset),
        );
        Some(())
    }

    pub(super) async fn delete_records(&mut self) -> Option<()> {
        let place = TopicPartition::new(TRIMMED, 0);
        let offset = self.draw_offset(&place);
        if offset == 0 {
            return self.fetch().await;
        }
        let offset = self.pick(&[0, 1, offset, offset, offset]);
        let (address, _) = self.client.leader(&place).await?;
        let trimmed = self.recorder.edit().trimmed;
        self.recorder.edit().trimmed = trimmed.max(offset);
        let observe = self.recorder.observer(&address);
        let response = self
            .client
            .call(&address, &delete_records(&place, offset))
            .await
            .ok()?;
        // A deposed leader may not have this offset.
        let deleted = response.topics[0]
            .partitions
            .first()
            .filter(|deleted| deleted.error_code == 0)?;
        observe(&place, Fact::Start(deleted.low_watermark));
        self.recorder.sometimes("a client deleted records");
        let trimmed = self.recorder.edit().trimmed;
        self.same(
            "DeleteRecords",
            deleted.low_watermark,
            deleted.low_watermark.clamp(offset, trimmed),
        )
    }

    pub(super) async fn produce_over_http(&mut self) -> Option<()> {
        let (address, mut places) = self.draw_led(1).await?;
        let (place, _) = places
            .pop()
            .filter(|(place, _)| place.topic != transactional::TOPIC)?;
        let (ids, records) = self.producer.draw_records(&place);
        let records = records.iter().map(|record| {
            let mut new = NewRecord::new(record.key.as_deref(), record.value.as_deref());
            new.time_ms = Some(record.timestamp).filter(|time| *time >= 0);
            for (name, value) in &record.headers {
                new.headers.push(RecordHeader::new(name, value.as_deref()));
            }
            new
        });
        let (partition, records) = (Some(place.partition as u32), records.collect());
        let call = Call::<ProduceRecords>::new().with(&TOPIC, &*place.topic);
        let got = self
            .http(
                &address,
                call.body(&http::ProduceRequest { partition, records }),
            )
            .await?;
        for (offset, id) in (got.offset..).zip(&ids) {
            let mut history = self.recorder.edit();
            let sent = history.sent.get_mut(id)?;
            (sent.acknowledged, sent.offset) = (Some(self.recorder.now()), Some(offset));
        }
        self.same(
            "ProduceRecords",
            (Some(got.partition), got.count as usize),
            (partition, ids.len()),
        )
    }

    pub(super) async fn read_over_http(&mut self) -> Option<()> {
        let (address, mut places) = self.draw_led(1).await?;
        let (place, observe) = (&places.pop()?.0, self.recorder.observer(&address));
        let (from, limit) = (self.draw_offset(place), self.pick(&[1, 2, 5, 30]));
        let call = Call::<ReadRecords>::new()
            .with(&TOPIC, &*place.topic)
            .with(&PARTITION, place.partition as u64)
            .with(&RECORD_OFFSET, RecordOffset::At(from as u64))
            .with(&RECORDS_LIMIT, NonZeroU64::new(limit)?)
            .with(&RECORDS_WAIT_MS, self.pick(&[0_u64, 50]));
        let got = self.http(&address, call).await?;
        let mut ids = Vec::new();
        for info in &got.records {
            let headers = info.headers.iter().map(|header| {
                (
                    header.name.clone(),
                    header.value_bytes().unwrap_or_default(),
                )
            });
            let record = Record {
                timestamp: info.time_ms,
                key: info.key_bytes().unwrap_or_default(),
                value: info.value_bytes().unwrap_or_default(),
                headers: headers.collect(),
            };
            ids.push((info.offset, self.recorder.identify(place, &record)?));
        }
        self.same(
            "the number of records",
            ids.len(),
            ids.len().min(limit as usize),
        );
        observe(place, Fact::Records(from..got.next_offset, ids));
        observe(place, Fact::Start(got.start_offset));
        observe(place, Fact::Stable(got.end_offset, None));

        let time = self.draw_time(place);
        let call = Call::<ShowPartition>::new()
            .with(&TOPIC, &*place.topic)
            .with(&PARTITION, place.partition as u64)
            .with(&AT_TIME, time as u64);
        let got = self.http(&address, call).await?;
        let [start, end, found] = [
            got.partition.start_offset,
            got.partition.end_offset,
            got.found_offset,
        ]
        .map(|offset| offset.unwrap_or(-1));
        observe(place, Fact::Start(start));
        observe(place, Fact::End(end, -1));
        observe(place, Fact::Older(Some(found), time));
        if found < end {
            observe(place, Fact::Timestamp(found, time..=i64::MAX));
        }
        Some(())
    }

    /// A broker, and some partitions that it leads, with their leader epochs.
    pub(super) async fn draw_led(
        &mut self,
        most: usize,
    ) -> Option<(String, Vec<(TopicPartition, i32)>)> {
        let places = self.draw_places(most)?;
        let (address, _) = self.client.leader(&places[0]).await?;
        let led = places.into_iter().filter_map(|place| {
            let (leader, epoch) = self.client.known_leader(&place)?;
            (leader == address).then_some((place, epoch))
        });
        Some((address.clone(), led.collect()))
    }

    /// An offset up to the last known end. Half of them are near it.
    pub(super) fn draw_offset(&mut self, place: &TopicPartition) -> i64 {
        let end = self.recorder.last_end(place);
        let first = if self.rng.random() {
            0
        } else {
            (end - 6).max(0)
        };
        self.rng.random_range(first..=end)
    }

    /// A time at or next to that of a record.
    fn draw_time(&mut self, place: &TopicPartition) -> i64 {
        let mut times = vec![self.env.clock.wall_ms().cast_signed() - 500];
        let is_there = |sent: &&Sent| sent.place == *place && sent.record.timestamp > 0;
        times.extend(
            self.recorder
                .edit()
                .sent
                .values()
                .filter(is_there)
                .map(|sent| sent.record.timestamp),
        );
        self.pick(&times) + self.pick(&[-1, 0, 0, 1])
    }
}
