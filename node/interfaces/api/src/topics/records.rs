//! Writing records to a partition, and reading them. Readers get no records of open or aborted
//! transactions.

use crate::server::request::{ApiRequest, invalid};
use crate::topics::streams::{broker, partition_error, place, topic_to_write, within};
use api_types::params::{AT_TIME, RECORD_OFFSET, RECORDS_LIMIT, RECORDS_WAIT_MS, RecordOffset};
use api_types::streams::{
    NewRecord, ProduceRequest, ProducedAnswer, RecordHeader, RecordInfo, RecordsAnswer,
    partition_of_key,
};
use api_types::text::to_text;
use base::error::{Code, Error};
use base::json_text::ITEM_BYTES;
use bytes::Bytes;
use kafka::Broker;
use kafka::broker::{Fetched, OffsetSpec, Position, TopicInfo, wait_for_leader};
use std::time::Duration;
use stream::ErrorCode;
use stream::isolation::{Aborted, Isolation::ReadCommitted};
use stream::offsets::TopicPartition;
use stream::topics::TopicId;
use stream_log::batch::Header;
use stream_log::records::{ProducerStamp, Record, Records, encode};
use stream_log::validation::ValidBatch;

/// Maximum number of records in one response.
const RECORDS_MAX: u64 = 1_000;
/// Bytes of batches, and of records in memory, after which a response ends. A single one may be
/// longer.
const READ_BYTES_MAX: usize = 1 << 20;
/// Bytes of decompressed records after which no further batch is opened.
const DECOMPRESSED_BYTES_MAX: usize = 4 << 20;
/// Longest time that a reader may wait for new records, milliseconds.
const WAIT_MS_MAX: u64 = 60_000;

pub(crate) async fn produce(
    call: ApiRequest,
    body: ProduceRequest,
) -> Result<ProducedAnswer, Error> {
    let broker = broker(&call)?;
    // The broker refuses too, but its code names neither the primary nor that nothing was written.
    if let Some(reason) = call.api.handle.site().and_then(|site| site.refusal()) {
        return Err(Error::new(Code::ReadOnly, reason).hint("send the records there"));
    }
    let topic = topic_to_write(&call, &*broker).await?;
    if body.records.is_empty() {
        return Err(invalid("`records` is empty: send at least one"));
    }
    let now_ms = i64::try_from(call.api.clock.wall_ms()).unwrap_or(i64::MAX);
    let records = body.records.iter().map(|record| to_record(record, now_ms));
    let records: Vec<Record> = records.collect::<Result<_, _>>()?;
    let partition = match body.partition {
        Some(partition) => partition,
        None => choose_partition(&call, &topic, &records)?,
    };
    let place = TopicPartition {
        topic: topic.name,
        partition: i32::try_from(partition).unwrap_or(i32::MAX),
    };
    wait_for_leader(&*broker, &place).await;
    // If this manager does not lead the partition, nothing was written.
    let position = broker.position(&place);
    position.map_err(|code| partition_error(&call, &*broker, &place, code))?;
    let batch = Bytes::from(encode(&records, ProducerStamp::NONE));
    let batch = ValidBatch::new(batch, 0).map_err(|error| invalid(error.to_string()))?;
    let results = within(&call, broker.produce(&place, TopicId::NONE, vec![batch])).await?;
    let produced = results[0].map_err(|code| {
        if code == ErrorCode::InvalidRecord {
            let message = format!(
                "topic {} is compacted: each record needs a key",
                place.topic
            );
            return invalid(message);
        }
        let error = partition_error(&call, &*broker, &place, code);
        match code {
            ErrorCode::MessageTooLarge
            | ErrorCode::InvalidTimestamp
            | ErrorCode::UnknownTopicOrPartition => error,
            _ => error.with_unknown_outcome(),
        }
    })?;
    Ok(ProducedAnswer {
        topic: place.topic,
        partition,
        offset: produced.base_offset,
        count: records.len() as u32,
    })
}

fn to_record(record: &NewRecord, now_ms: i64) -> Result<Record, Error> {
    let headers = record.headers.iter();
    let headers = headers.map(|header| Ok((header.name.clone(), header.value_bytes()?)));
    Ok(Record {
        timestamp: record.time_ms.unwrap_or(now_ms),
        key: record.key_bytes()?,
        value: record.value_bytes()?,
        headers: headers.collect::<Result<_, Error>>()?,
    })
}

/// The partition of the records' keys. Without keys: one that this manager leads, if there is one.
fn choose_partition(
    call: &ApiRequest,
    topic: &TopicInfo,
    records: &[Record],
) -> Result<u32, Error> {
    let count = topic.partitions.len() as u32;
    let keys = records.iter().filter_map(|record| record.key.as_ref());
    let mut chosen: Vec<u32> = keys.map(|key| partition_of_key(key, count)).collect();
    chosen.sort_unstable();
    chosen.dedup();
    match chosen[..] {
        [] => {}
        [partition] => return Ok(partition),
        _ => {
            let message = format!(
                "the keys of the records belong to several partitions of topic {}: {chosen:?}",
                topic.name
            );
            let hint = "send one request for each partition, or set `partition`";
            return Err(invalid(message).hint(hint));
        }
    }
    let here = i32::try_from(call.api.handle.status().id.0).ok();
    let is_here = |(_, leader): &(u32, Option<i32>)| leader.is_some() && *leader == here;
    let all = (0..).zip(topic.partitions.iter().map(|partition| partition.leader));
    let mut choices: Vec<u32> = all.clone().filter(is_here).map(|(at, _)| at).collect();
    if choices.is_empty() {
        choices = all.map(|(at, _)| at).collect();
    }
    // The time spreads requests well enough.
    let turn = call.api.clock.now().0.subsec_micros() as usize;
    Ok(choices[turn % choices.len()])
}

pub(crate) async fn read(call: ApiRequest) -> Result<RecordsAnswer, Error> {
    let (broker, place) = (broker(&call)?, place(&call)?);
    let failed = |code| partition_error(&call, &*broker, &place, code);
    wait_for_leader(&*broker, &place).await;
    let (offset, since_ms) = first_offset(&call, &*broker, &place).await?;
    wait(&call, &*broker, &place, offset).await?;
    call.reserve(stream::topics::BATCH_BYTES_MAX).await?;
    let reading = broker.read(&place, offset, READ_BYTES_MAX, ReadCommitted);
    let Fetched {
        mut batches,
        aborted,
    } = reading.await.map_err(failed)?;
    let limit = call.get(&RECORDS_LIMIT).map_or(RECORDS_MAX, |n| n.get());
    let limit = usize::try_from(limit.min(RECORDS_MAX)).unwrap_or(usize::MAX);
    let (mut records, mut next_offset) = (Vec::new(), offset);
    let (mut bytes, mut decompressed_bytes) = (0, 0);
    let is_unwanted = |at, time_ms| at < offset || since_ms.is_some_and(|since| time_ms < since);
    'batches: while decompressed_bytes < DECOMPRESSED_BYTES_MAX && !batches.is_empty() {
        let header = Header::parse(&batches).map_err(|_| failed(ErrorCode::CorruptMessage))?;
        let batch = batches.split_to(header.bytes.min(batches.len()));
        if header.is_control() || is_aborted(&header, &aborted) {
            next_offset = header.next_offset();
            continue;
        }
        let mut opened = match Records::open(&batch) {
            Ok(opened) => opened,
            // The next request reports the error.
            Err(_) if !records.is_empty() => break,
            Err(error) => return Err(unreadable(&place, &header, &error.to_string())),
        };
        decompressed_bytes += opened.decompressed_bytes();
        loop {
            let next = opened.skip_records(is_unwanted);
            if let Some(next) = next.filter(|_| records.len() >= limit || bytes >= READ_BYTES_MAX) {
                next_offset = next;
                break 'batches;
            }
            match opened.next() {
                None => break,
                Some(Ok(record)) => {
                    (bytes, next_offset) = (bytes + size(&record.1), record.0.saturating_add(1));
                    records.push(record_info(&record));
                }
                Some(Err(_)) if !records.is_empty() => break 'batches,
                Some(Err(error)) => return Err(unreadable(&place, &header, &error.to_string())),
            }
        }
        next_offset = header.next_offset();
        if records.len() >= limit || bytes >= READ_BYTES_MAX {
            break;
        }
    }
    let Position { start, stable, .. } = broker.position(&place).map_err(failed)?;
    Ok(RecordsAnswer {
        topic: place.topic.clone(),
        partition: place.partition.cast_unsigned(),
        records,
        next_offset,
        start_offset: start,
        end_offset: stable,
    })
}

fn is_aborted(batch: &Header, aborted: &[Aborted]) -> bool {
    let mut own = aborted
        .iter()
        .filter(|transaction| transaction.producer_id == batch.producer_id);
    own.any(|transaction| {
        (transaction.first_offset..transaction.marker_offset).contains(&batch.base_offset)
    })
}

/// The memory of a record, without what the number of records bounds.
fn size(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter();
    let headers = headers.map(|(name, value)| ITEM_BYTES + name.len() + length(value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

/// The requested offset, and the time before which records are left out.
async fn first_offset(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
) -> Result<(i64, Option<i64>), Error> {
    let failed = |code| partition_error(call, broker, place, code);
    let position = broker.position(place).map_err(failed)?;
    let offset = match (call.get(&RECORD_OFFSET), call.get(&AT_TIME)) {
        (Some(_), Some(_)) => {
            return Err(invalid("use `offset` or `time_ms`, but not both"));
        }
        (None, Some(time_ms)) => {
            let time_ms = i64::try_from(time_ms).unwrap_or(i64::MAX);
            let found = broker.find(place, OffsetSpec::Time(time_ms)).await;
            let found = found.map_err(failed)?;
            return Ok((
                found.map_or(position.end, |found| found.offset),
                Some(time_ms),
            ));
        }
        (offset, None) => offset.unwrap_or_default(),
    };
    let offset = match offset {
        RecordOffset::Start => position.start,
        RecordOffset::End => position.stable,
        RecordOffset::At(offset) => i64::try_from(offset).unwrap_or(i64::MAX),
    };
    let TopicPartition { topic, partition } = place;
    let name = format!("partition {partition} of topic {topic}");
    let Position { start, end, .. } = position;
    if offset < start {
        let message = format!("the records before offset {start} of {name} were deleted");
        return Err(Error::new(Code::Compacted, message).hint("continue with `offset=start`"));
    }
    if offset > end {
        let message = format!("{name} has no offset {offset} yet: it ends at {end}");
        return Err(Error::new(Code::FutureRevision, message).hint("was the topic created again?"));
    }
    Ok((offset, None))
}

/// Waits for a record at `offset`, as long as the request allows.
async fn wait(
    call: &ApiRequest,
    broker: &dyn Broker,
    place: &TopicPartition,
    offset: i64,
) -> Result<(), Error> {
    let wait_ms = call.get(&RECORDS_WAIT_MS).unwrap_or(0).min(WAIT_MS_MAX);
    if wait_ms == 0 {
        return Ok(());
    }
    let places = [(place.clone(), offset)];
    let limit = Duration::from_millis(wait_ms);
    let waiting = call
        .api
        .clock
        .timeout(limit, broker.wait_for_records(&places, ReadCommitted));
    tokio::select! {
        biased; // A stopping node answers at once.
        () = call.api.closing.cancelled() => {
            Err(Error::new(Code::ShuttingDown, "this manager is stopping"))
        }
        // Without new records, the answer is empty.
        _ = waiting => Ok(()),
    }
}

fn unreadable(place: &TopicPartition, header: &Header, reason: &str) -> Error {
    let TopicPartition { topic, partition } = place;
    let (first, next) = (header.base_offset, header.next_offset());
    let message = format!(
        "the records from offset {first} of partition {partition} of topic {topic} cannot be \
         shown: {reason}"
    );
    let hint = format!("read them with a Kafka client, or continue with `offset={next}`");
    Error::new(Code::TooLarge, message).hint(hint)
}

fn record_info((offset, record): &(i64, Record)) -> RecordInfo {
    let text = |bytes: &Option<Bytes>| bytes.as_deref().map_or((None, None), to_text);
    let ((key, key_base64), (value, value_base64)) = (text(&record.key), text(&record.value));
    let headers = record.headers.iter();
    RecordInfo {
        offset: *offset,
        time_ms: record.timestamp,
        key,
        key_base64,
        value,
        value_base64,
        headers: headers
            .map(|(name, value)| RecordHeader::new(name, value.as_deref()))
            .collect(),
    }
}
