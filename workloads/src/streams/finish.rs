//! The end of a run: each partition must accept a record, and is read completely.

use super::fetch::{Fetcher, Position};
use super::history::{AGING_RETENTION, RecordId, TopicPartition};
use super::producer::Producer;
use std::time::Duration;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A record at the end of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinalRecord {
    pub offset: i64,
    pub leader_epoch: i32,
    pub id: RecordId,
}

/// A partition at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalPartition {
    pub place: TopicPartition,
    pub start: i64,
    pub end: i64,
    /// Bytes of all batches.
    pub bytes: u64,
    pub records: Vec<FinalRecord>,
}

/// Writes a record, with retries. Returns how long that took; none if it took longer than
/// `longest`.
pub async fn write(
    producer: &mut Producer,
    place: &TopicPartition,
    longest: Duration,
) -> Option<Duration> {
    let began = producer.recorder.now();
    loop {
        let is_written = producer.produce(place, 1).await;
        let took = producer.recorder.now() - began;
        if took > longest {
            return None;
        }
        if is_written {
            return Some(took);
        }
        producer.client.clock.sleep(RETRY_PAUSE).await;
    }
}

/// Waits until the records of a partition that are older than [`AGING_RETENTION`] now are gone,
/// while it gets new ones. No younger record may be gone. All clocks must agree.
pub async fn await_expiry(
    producer: &mut Producer,
    fetcher: &mut Fetcher,
    place: &TopicPartition,
    longest: Duration,
) -> Result<(), String> {
    let recorder = fetcher.recorder.clone();
    let began = recorder.now();
    loop {
        let (start, now) = (fetcher.find(place, -2).await, recorder.now());
        let mut late = None;
        for sent in recorder
            .edit()
            .sent
            .values()
            .filter(|sent| sent.place == *place)
        {
            let Some((offset, acknowledged)) = sent.offset.zip(sent.acknowledged) else {
                continue;
            };
            let (is_gone, age) = (start.is_some_and(|start| offset < start), now - sent.began);
            if is_gone && age < AGING_RETENTION {
                return Err(format!("record {offset} is gone after {age:?}"));
            }
            if !is_gone && acknowledged + AGING_RETENTION < began {
                late = Some(format!("record {offset} is still there after {age:?}"));
            }
        }
        match late {
            None => return Ok(()),
            Some(late) if now - began > longest => return Err(late),
            Some(_) => _ = producer.produce(place, 1).await,
        }
        fetcher.client.clock.sleep(2 * RETRY_PAUSE).await;
    }
}

/// Reads a whole partition. None if that takes longer than `longest`. Nobody else may read
/// meanwhile.
pub async fn read(
    fetcher: &mut Fetcher,
    place: &TopicPartition,
    longest: Duration,
) -> Option<FinalPartition> {
    let recorder = fetcher.recorder.clone();
    let began = recorder.now();
    let seen = recorder.edit().reads.len();
    (fetcher.bytes, fetcher.positions) = (0, Default::default());
    let mut ends = None;
    while recorder.now() - began <= longest {
        if ends.is_none() {
            let (start, end) = (fetcher.find(place, -2).await, fetcher.find(place, -1).await);
            ends = start.zip(end);
            if let Some((start, _)) = ends {
                let position = Position::new(start, -1, recorder.now());
                fetcher.positions.insert(place.clone(), position);
            }
        }
        if let Some((_, end)) = ends {
            let count = fetcher.fetch(Duration::ZERO).await;
            let at = fetcher.positions.get(place).map(|position| position.offset);
            if at.is_some_and(|at| at >= end) {
                // Retention may have removed records while they were read.
                let Some(start) = fetcher.find(place, -2).await else {
                    continue;
                };
                let records = recorder.edit().reads.split_off(seen);
                let records = records.into_iter().map(|read| FinalRecord {
                    offset: read.offset,
                    leader_epoch: read.leader_epoch,
                    id: read.id,
                });
                return Some(FinalPartition {
                    place: place.clone(),
                    start,
                    end,
                    bytes: fetcher.bytes as u64,
                    records: records.collect(),
                });
            }
            if count > 0 {
                continue;
            }
        }
        fetcher.client.clock.sleep(RETRY_PAUSE).await;
    }
    None
}
