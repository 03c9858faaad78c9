//! Reading records, and finding offsets.

use super::{distinct_partitions, names_of, place, wait_for_leaders};
use crate::broker::{Fetched, Found, OffsetSpec, Position};
use crate::messages::records::*;
use crate::quotas::{Client, Resource::FetchedBytes};
use crate::request::Header;
use crate::server::Context;
use access::Quota;
use bytes::Bytes;
use identity::permissions::Kind::Topic;
use rt::Instant;
use std::collections::BTreeSet;
use std::time::Duration;
use stream::ErrorCode;
use stream::isolation::Isolation;
use stream::offsets::TopicPartition;
use stream::topics::{BATCH_BYTES_MAX, TopicId};

/// From this version on, `Fetch` names topics by id.
const FIRST_WITH_IDS: i16 = 13;
/// A client that asks to wait longer gets an answer after this time.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// A fetch waits this long for memory, and then returns nothing.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
/// After this time, the remaining partitions of a fetch do not wait for remote storage.
const REMOTE_WAIT_MAX: Duration = Duration::from_millis(500);
/// A fetch that has found too few records reads them again after this time at the earliest.
const REREAD_PAUSE: Duration = Duration::from_millis(50);

/// Answers when there are `min_bytes` of records or more than fit, or after the client's time
/// limit.
pub(crate) async fn fetch(
    context: &Context,
    header: &Header,
    mut request: FetchRequest,
) -> FetchResponse {
    if request.session_id != 0 {
        // Every answer has session 0, so no client should have another one.
        return FetchResponse {
            error_code: ErrorCode::FetchSessionIdNotFound.number(),
            ..FetchResponse::default()
        };
    }
    if header.envelope.version >= FIRST_WITH_IDS {
        name_topics(context, &mut request.topics);
    } else {
        distinct_partitions(
            &mut request.topics,
            |topic| (&topic.topic, &mut topic.partitions),
            |partition| partition.partition,
        );
    }
    wait_for_leaders(
        context,
        &request.topics,
        |topic| (&topic.topic, &topic.partitions),
        |partition| partition.partition,
    )
    .await;
    let positive = |number: i32| usize::try_from(number).unwrap_or(0);
    let wanted = positive(request.max_bytes).min(context.limits.fetch_bytes_max);
    // Longer answers would mean long pauses.
    let access = context.accounts.access();
    let rates = client(header, &access.quotas).rates(FetchedBytes);
    let wanted = rates
        .filter_map(|(_, rate)| usize::try_from(rate.get()).ok())
        .fold(wanted, usize::min);
    let isolation = isolation(request.isolation_level);
    let wait = Duration::from_millis(positive(request.max_wait_ms) as u64).min(WAIT_MAX);
    let until = context.clock.now().plus(wait);
    let mut is_last = wait.is_zero();
    loop {
        // The first batch is returned however long it is.
        let deadline = context.clock.now().plus(MEMORY_WAIT_MAX);
        let reserving = header.memory.resize(wanted.max(BATCH_BYTES_MAX), deadline);
        if reserving.await.is_err() {
            return FetchResponse::default();
        }
        let mut round = read_all(context, header, &request.topics, wanted, isolation).await;
        round.refuse_unknown_ids(context);
        let is_enough = round.is_cut || round.bytes >= positive(request.min_bytes);
        if round.has_error || is_enough || is_last {
            return FetchResponse {
                responses: round.topics,
                ..FetchResponse::default()
            };
        }
        drop(round.topics);
        header.memory.force(0);
        let left = until.since(context.clock.now());
        let more = async {
            if round.bytes > 0 {
                context.clock.sleep(REREAD_PAUSE).await;
            }
            context
                .broker
                .wait_for_records(&round.ends, isolation)
                .await;
        };
        // Busy partitions end each wait at once, even if no time is left.
        is_last = context.clock.timeout(left, more).await.is_err() || left.is_zero();
    }
}

/// Gives the topics with known ids their names, and removes repeated partitions.
fn name_topics(context: &Context, topics: &mut Vec<FetchTopic>) {
    let names = names_of(context, topics.iter().map(|topic| topic.topic_id));
    let mut seen = BTreeSet::new();
    topics.retain_mut(|topic| {
        let id = topic.topic_id;
        topic.topic = names.get(&id).cloned().unwrap_or_default();
        topic
            .partitions
            .retain(|wanted| seen.insert((id, wanted.partition)));
        !topic.partitions.is_empty()
    });
}

/// Charges an answer to the quotas. Returns the throttle time.
pub(crate) fn charge(context: &Context, header: &Header, response: &FetchResponse) -> Duration {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let bytes = partitions
        .flat_map(|partition| &partition.records)
        .map(Bytes::len)
        .sum();
    let (access, now) = (context.accounts.access(), context.clock.now());
    base::sync::lock(&context.buckets).charge(
        client(header, &access.quotas),
        FetchedBytes,
        bytes,
        now,
    )
}

fn client<'a>(header: &'a Header, quotas: &'a [Quota]) -> Client<'a> {
    let (user, id) = (&header.session.user, &header.envelope.client_id);
    Client { quotas, user, id }
}

fn isolation(level: i8) -> Isolation {
    match level {
        0 => Isolation::ReadUncommitted,
        _ => Isolation::ReadCommitted,
    }
}

/// The records for one answer.
#[derive(Default)]
struct Round {
    topics: Vec<FetchedTopic>,
    bytes: usize,
    has_error: bool,
    /// Whether a partition has more records than it could return. Waiting would add none of them.
    is_cut: bool,
    /// Where each partition would continue.
    ends: Vec<(TopicPartition, i64)>,
}

impl Round {
    /// After the reads: they go by names, and a topic may have been created again meanwhile.
    fn refuse_unknown_ids(&mut self, context: &Context) {
        let known = names_of(context, self.topics.iter().map(|topic| topic.topic_id));
        let unknown = self.topics.iter_mut().filter(|topic| {
            topic.topic_id != TopicId::NONE && known.get(&topic.topic_id) != Some(&topic.topic)
        });
        for partition in unknown.flat_map(|topic| &mut topic.partitions) {
            self.has_error = true;
            *partition = FetchedPartition {
                partition_index: partition.partition_index,
                error_code: ErrorCode::UnknownTopicId.number(),
                ..FetchedPartition::default()
            };
        }
    }
}

async fn read_all(
    context: &Context,
    header: &Header,
    topics: &[FetchTopic],
    bytes_max: usize,
    isolation: Isolation,
) -> Round {
    let mut round = Round::default();
    let remote_until = context.clock.now().plus(REMOTE_WAIT_MAX);
    for topic in topics {
        let allowed = header.caller.may_read(Topic, &topic.topic);
        let mut partitions = Vec::new();
        for wanted in &topic.partitions {
            let place = place(&topic.topic, wanted.partition);
            let left = bytes_max.saturating_sub(round.bytes);
            let limit = usize::try_from(wanted.partition_max_bytes).unwrap_or(0);
            let is_first = round.bytes == 0;
            let read = match allowed {
                Ok(()) => {
                    read_one(
                        context,
                        &place,
                        wanted,
                        limit.min(left),
                        is_first,
                        remote_until,
                        isolation,
                    )
                    .await
                }
                Err(code) => Err(code),
            };
            let fetched = match read {
                Ok((position, Fetched { batches, aborted })) => {
                    round.bytes += batches.len();
                    let aborted = aborted.iter().map(|transaction| AbortedTransaction {
                        producer_id: transaction.producer_id,
                        first_offset: transaction.first_offset,
                    });
                    let end = position.end_for(isolation);
                    round.is_cut |= if batches.is_empty() {
                        !is_first && wanted.fetch_offset < end
                    } else {
                        stream_log::batch::before(&batches, end).is_some_and(|(_, next)| next < end)
                    };
                    round.ends.push((place, end.max(wanted.fetch_offset)));
                    FetchedPartition {
                        high_watermark: position.end,
                        last_stable_offset: position.stable,
                        log_start_offset: position.start,
                        aborted_transactions: Some(aborted.collect()),
                        records: Some(batches),
                        ..FetchedPartition::default()
                    }
                }
                Err(code) => {
                    round.has_error = true;
                    FetchedPartition {
                        error_code: code.number(),
                        ..FetchedPartition::default()
                    }
                }
            };
            partitions.push(FetchedPartition {
                partition_index: wanted.partition,
                ..fetched
            });
        }
        round.topics.push(FetchedTopic {
            topic: topic.topic.clone(),
            topic_id: topic.topic_id,
            partitions,
        });
    }
    round
}

/// Reads from one partition. Only the first records of an answer may exceed its limit: otherwise a
/// client could never read a batch that is longer.
async fn read_one(
    context: &Context,
    place: &TopicPartition,
    wanted: &FetchPartition,
    bytes_max: usize,
    is_first: bool,
    remote_until: Instant,
    isolation: Isolation,
) -> Result<(Position, Fetched), ErrorCode> {
    let position = context.broker.position(place)?;
    check_epoch(position, wanted.current_leader_epoch)?;
    let is_known = (position.start..=position.end).contains(&wanted.fetch_offset);
    let is_empty =
        wanted.fetch_offset >= position.end_for(isolation) || (bytes_max == 0 && !is_first);
    if is_known && is_empty {
        return Ok((position, Fetched::default()));
    }
    let reading = context
        .broker
        .read(place, wanted.fetch_offset, bytes_max, isolation);
    let is_remote = || {
        let remote = context.broker.remote(place);
        remote.is_some_and(|remote| wanted.fetch_offset < remote.local_start)
    };
    let records = if is_known && context.clock.now() >= remote_until && is_remote() {
        tokio::select! {
            biased; // The read finds its records in the cache, or begins to load them.
            records = reading => records?,
            () = std::future::ready(()) => if is_first {
                // Without records and without an error, the client would wait for newer ones.
                return Err(ErrorCode::ReplicaNotAvailable);
            } else {
                Fetched::default()
            },
        }
    } else {
        reading.await?
    };
    // Records may have been committed meanwhile. No client may see them behind the end.
    let position = context.broker.position(place)?;
    if is_first || records.batches.len() <= bytes_max {
        Ok((position, records))
    } else {
        Ok((position, Fetched::default()))
    }
}

/// Compares the leader epoch that the client knows, or -1, with the current one.
fn check_epoch(position: Position, known: i32) -> Result<(), ErrorCode> {
    match known {
        -1 => Ok(()),
        known if known < position.leader_epoch => Err(ErrorCode::FencedLeaderEpoch),
        known if known > position.leader_epoch => Err(ErrorCode::UnknownLeaderEpoch),
        _ => Ok(()),
    }
}

pub(crate) async fn list_offsets(
    context: &Context,
    header: &Header,
    mut request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    distinct_partitions(
        &mut request.topics,
        |topic| (&topic.name, &mut topic.partitions),
        |partition| partition.partition_index,
    );
    wait_for_leaders(
        context,
        &request.topics,
        |topic| (&topic.name, &topic.partitions),
        |partition| partition.partition_index,
    )
    .await;
    let mut response = ListOffsetsResponse::default();
    for topic in request.topics {
        let allowed = header.caller.may_read(Topic, &topic.name);
        let mut partitions = Vec::new();
        for wanted in topic.partitions {
            let found = match allowed.map(|()| place(&topic.name, wanted.partition_index)) {
                Ok(place) => {
                    find(context, &place, &wanted, isolation(request.isolation_level)).await
                }
                Err(code) => Err(code),
            };
            let mut listed = ListedPartition {
                partition_index: wanted.partition_index,
                error_code: super::code(&found),
                ..ListedPartition::default()
            };
            if let Ok(Some(found)) = found {
                listed.timestamp = found.time_ms;
                listed.offset = found.offset;
                listed.leader_epoch = found.leader_epoch;
            }
            partitions.push(listed);
        }
        response.topics.push(ListedTopic {
            name: topic.name,
            partitions,
        });
    }
    response
}

async fn find(
    context: &Context,
    place: &TopicPartition,
    wanted: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<Option<Found>, ErrorCode> {
    let position = context.broker.position(place)?;
    check_epoch(position, wanted.current_leader_epoch)?;
    let at = match wanted.timestamp {
        -1 if isolation == Isolation::ReadCommitted => OffsetSpec::Stable,
        -1 => OffsetSpec::End,
        -2 => OffsetSpec::Start,
        -3 => OffsetSpec::LatestTime,
        -4 => OffsetSpec::LocalStart,
        -5 => OffsetSpec::LastRemote,
        -6 => OffsetSpec::NextUpload,
        time if time >= 0 => OffsetSpec::Time(time),
        _ => return Err(ErrorCode::InvalidRequest),
    };
    let found = context.broker.find(place, at).await?;
    let end = context.broker.position(place)?.end_for(isolation);
    let is_record = matches!(at, OffsetSpec::Time(_) | OffsetSpec::LatestTime);
    Ok(found.filter(|found| !is_record || found.offset < end))
}

pub(crate) async fn ends_of_epochs(
    context: &Context,
    header: &Header,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    wait_for_leaders(
        context,
        &request.topics,
        |topic| (&topic.topic, &topic.partitions),
        |partition| partition.partition,
    )
    .await;
    let end = |topic: &str, wanted: &EpochPartition| {
        let place = place(topic, wanted.partition);
        let position = context.broker.position(&place)?;
        check_epoch(position, wanted.current_leader_epoch)?;
        context.broker.end_of_epoch(&place, wanted.leader_epoch)
    };
    let topics = request.topics.into_iter().map(|topic| {
        let allowed = header.caller.may_read(Topic, &topic.topic);
        let partitions = topic.partitions.iter().map(|wanted| {
            let end = allowed.and_then(|()| end(&topic.topic, wanted));
            let error_code = super::code(&end);
            let (leader_epoch, end_offset) = end.ok().flatten().unwrap_or((-1, -1));
            EpochEnd {
                error_code,
                partition: wanted.partition,
                leader_epoch,
                end_offset,
            }
        });
        EpochEndTopic {
            partitions: partitions.collect(),
            topic: topic.topic,
        }
    });
    OffsetForLeaderEpochResponse {
        topics: topics.collect(),
        ..OffsetForLeaderEpochResponse::default()
    }
}
