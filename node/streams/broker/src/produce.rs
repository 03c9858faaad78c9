//! Checks a batch against the settings of its topic and the space on the disks, and proposes it.

use crate::command::Outcome;
use crate::local::lock;
use crate::shared::{Led, Shared, find_group, settings_of};
use crate::space;
use kafka::broker::Produced;
use std::sync::atomic::Ordering;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::partition::{Append, Op};
use stream::topics::{Settings, TopicId};
use stream_log::batch;
use stream_log::validation::ValidBatch;

/// Proposes the batch now. The result completes when it is durable on a majority.
pub(crate) fn append(
    shared: &Shared,
    place: &TopicPartition,
    id: TopicId,
    valid: ValidBatch,
) -> Result<impl Future<Output = Result<Produced, ErrorCode>> + use<>, ErrorCode> {
    let (led, settings) = find_writable(shared, place, id)?;
    let append_time_ms = check(&valid, &settings, shared.wall_ms())?;
    let mut batch = valid.bytes;
    if let Some(time_ms) = append_time_ms {
        let mut changed = Vec::from(batch);
        batch::set_append_time(&mut changed, time_ms);
        batch = changed.into();
    }
    let (metrics, topic) = (shared.metrics.clone(), place.topic.clone());
    let (records, bytes) = (batch::count_records(&batch), batch.len());
    let appended = shared.propose_to(led.group, Op::Append(Append { batch }));
    Ok(async move {
        let Outcome::Appended(base_offset) = appended.await? else {
            return Err(ErrorCode::UnknownServerError);
        };
        metrics.count_records_in(&topic, records, bytes);
        Ok(Produced {
            base_offset,
            append_time_ms: append_time_ms.unwrap_or(-1),
            start: lock(&led.local.state).partition.start,
        })
    })
}

fn find_writable(
    shared: &Shared,
    place: &TopicPartition,
    id: TopicId,
) -> Result<(Led, Settings), ErrorCode> {
    if shared.is_full.load(Ordering::Relaxed) {
        return Err(ErrorCode::KafkaStorageError);
    }
    let view = shared.control.view();
    let streams = view.streams();
    shared.check_writable()?;
    if id != TopicId::NONE
        && streams
            .topics
            .get(&place.topic)
            .is_none_or(|topic| topic.id != id.created())
    {
        return Err(ErrorCode::UnknownTopicId);
    }
    let group = find_group(streams, place)?;
    if space::is_exhausted(shared, streams, group) {
        return Err(ErrorCode::KafkaStorageError);
    }
    let led = shared.led(group)?;
    if shared.is_at_quota.load(Ordering::Relaxed) {
        return Err(ErrorCode::KafkaStorageError);
    }
    let settings = settings_of(streams, &place.topic).ok_or(ErrorCode::InvalidConfig)?;
    Ok((led, settings))
}

/// Returns the time that replaces those of the records, if any.
fn check(batch: &ValidBatch, settings: &Settings, now_ms: i64) -> Result<Option<i64>, ErrorCode> {
    if batch.bytes.len() > settings.message_bytes_max {
        return Err(ErrorCode::MessageTooLarge);
    }
    if settings.is_compacted && !batch.has_keys {
        return Err(ErrorCode::InvalidRecord);
    }
    // Records without a time would look as old as 1970, and retention would remove them at once.
    let Some(times) = batch.times.as_ref().filter(|_| !settings.has_append_time) else {
        return Ok(Some(now_ms));
    };
    if now_ms.saturating_sub(*times.start()) > settings.behind_ms_max
        || times.end().saturating_sub(now_ms) > settings.ahead_ms_max
    {
        return Err(ErrorCode::InvalidTimestamp);
    }
    Ok(None)
}
