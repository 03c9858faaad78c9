//! The end of a run: each partition must accept a record, and is read completely. Each function is
//! one attempt.

use super::fetch::{Fetcher, checked_fetch};
use super::history::{AGING_RETENTION, RecordId, TopicPartition};
use super::producer::Producer;
use super::requests::{self, *};
use scenarios::Checker;
use std::time::Duration;
use stream::ErrorCode;
use stream_log::batch::Header;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinalRecord {
    pub offset: i64,
    pub leader_epoch: i32,
    pub id: RecordId,
    pub timestamp: i64,
}

/// A partition at the end of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalPartition {
    pub place: TopicPartition,
    pub start: i64,
    pub end: i64,
    /// Bytes of all batches.
    pub bytes: u64,
    /// Those that a reader of committed records gets.
    pub records: Vec<FinalRecord>,
    /// Each with whether it is the marker of an abort.
    pub batches: Vec<(Header, bool)>,
}

/// Consecutive failures of remote storage that one attempt to read tolerates.
const REMOTE_RETRIES_MAX: u32 = 3;

impl FinalPartition {
    pub fn new(place: &TopicPartition) -> Self {
        FinalPartition {
            place: place.clone(),
            start: 0,
            end: 0,
            bytes: 0,
            records: Vec::new(),
            batches: Vec::new(),
        }
    }

    /// Reads on. None unless it reaches the end, so that no transaction is open.
    pub async fn read(&mut self, fetcher: &mut Fetcher) -> Option<()> {
        let place = &self.place.clone();
        // Since the last attempt, the tombstone of a key that was read may have been removed.
        if place.is_compacted() {
            *self = FinalPartition::new(place);
        }
        let mut retries = 0;
        loop {
            let Fetcher {
                client, recorder, ..
            } = fetcher;
            let (address, epoch) = client.leader(place).await?;
            let mut request = requests::fetch((place, client.topic_id(place)), self.end, epoch);
            request.isolation_level = 1;
            let fetched = checked_fetch(client, recorder, &address, request)
                .await
                .pop()?;
            let response = &fetched.response;
            if response.error_code == ErrorCode::OffsetOutOfRange.number() {
                let start = fetcher
                    .find(place, -2)
                    .await
                    .filter(|start| *start != self.end)?;
                *self = FinalPartition::new(place);
                self.end = start;
                continue;
            }
            // Remote storage keeps failing now and then. The pauses between the caller's attempts
            // grow, so one attempt for each failure would never get through a long log.
            if response.error_code == ErrorCode::ReplicaNotAvailable.number()
                && retries < REMOTE_RETRIES_MAX
            {
                retries += 1;
                continue;
            }
            retries = 0;
            self.records.extend(fetched.records);
            for batch in &fetched.batches {
                self.end = batch.header.next_offset();
                self.bytes += batch.header.bytes as u64;
                self.batches.push((batch.header, batch.is_abort));
            }
            if self.end == response.high_watermark {
                self.start = response.log_start_offset;
                return Some(());
            }
            fetched.batches.first()?;
        }
    }
}

/// Writes a record, which must wake a consumer that waits at the end of the partition.
pub async fn write(
    producer: &mut Producer,
    fetcher: &mut Fetcher,
    place: &TopicPartition,
) -> Option<()> {
    let (end, client) = (fetcher.find(place, -1).await?, &mut fetcher.client);
    let (address, _) = client.leader(place).await?;
    let mut request = requests::fetch((place, client.topic_id(place)), end, -1);
    request.max_wait_ms = 2 * client.timeout.as_millis() as i32;
    client.send(&address, &request).await.ok()?;
    if !producer.produce(place, 1).await {
        client.disconnect();
        return None;
    }
    client
        .receive::<FetchRequest>(&address)
        .await
        .ok()
        .map(drop)
}

/// Whether the records are gone that were older than [`AGING_RETENTION`] at the time `since`. No
/// younger record may be gone. All clocks must agree.
pub async fn have_expired(fetcher: &mut Fetcher, place: &TopicPartition, since: Duration) -> bool {
    let Some(start) = fetcher.find(place, -2).await else {
        return false;
    };
    let (now, history) = (fetcher.recorder.now(), fetcher.recorder.edit());
    let sent = history.sent.values().filter(|sent| sent.place == *place);
    let sent = sent.filter_map(|sent| Some((sent.offset?, sent.began..sent.acknowledged?)));
    let (gone, kept): (Vec<_>, Vec<_>) = sent.partition(|(offset, _)| *offset < start);
    drop(history);
    if let Some(young) = gone
        .iter()
        .find(|(_, time)| now - time.start < AGING_RETENTION)
    {
        let what = format!("{place}: retention by age has removed record {young:?}");
        fetcher.recorder.fail(Checker::Retention, &what);
    }
    kept.iter()
        .all(|(_, time)| time.end + AGING_RETENTION >= since)
}

/// Whether a group has no members.
pub async fn is_empty(fetcher: &mut Fetcher, group: &str) -> Option<bool> {
    let address = fetcher.client.coordinator(0, group).await?;
    let request = message!(DescribeGroupsRequest, groups: vec![group.into()]);
    let group = fetcher
        .client
        .call(&address, &request)
        .await
        .ok()?
        .groups
        .pop()?;
    let is_known = [0, ErrorCode::GroupIdNotFound.number()].contains(&group.error_code);
    is_known.then_some(group.members.is_empty())
}
