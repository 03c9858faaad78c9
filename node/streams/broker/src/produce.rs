//! Checks batches against the settings of their topic and the space on the disks, and proposes
//! them.
//!
//! A log entry costs far more than a small batch. So the batches that arrive for a partition
//! together, or while earlier ones are being replicated, become one entry: a `bundle`.
//!
//! Checks that depend on this node's clock, disks or view of the settings happen here, before the
//! log. Sequence numbers and offsets are decided when the entry is applied.

use crate::local::lock;
use crate::shared::{Led, Shared, find_group, settings_of};
use crate::{bundle, space};
use base::types::GroupId;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{self, join_all};
use kafka::broker::{ProduceResults, Produced};
use rt::TaskGroup;
use rt::net::BoxFuture;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::offsets::TopicPartition;
use stream::partition::{Append, Op};
use stream::topics::{Settings, TopicId};
use stream_log::batch;
use stream_log::validation::ValidBatch;
use tokio::sync::{Notify, oneshot};

/// Maximum size of a bundle with several batches, bytes.
const BUNDLE_BYTES_MAX: u64 = 64 << 10;
/// A batch of this size is worth an entry of its own, so it does not wait for others.
const LONG_BATCH_BYTES: usize = 8 << 10;
const _: () = assert!((LONG_BATCH_BYTES as u64) < BUNDLE_BYTES_MAX);
/// Longest wait for earlier bundles. One partition without a quorum must not stall all others.
const WAIT_MAX: Duration = Duration::from_millis(2);

/// The encoded outcomes of a bundle.
type Proposed = BoxFuture<'static, Result<Bytes, ErrorCode>>;

pub(crate) struct Appender {
    shared: Arc<Shared>,
    /// Bundles are proposed while this is locked, so that none overtakes another. Reordered batches
    /// would break the sequence numbers of their producer.
    open: Mutex<BTreeMap<GroupId, OpenBundle>>,
    opened: Notify,
}

/// Batches that are not proposed yet.
struct OpenBundle {
    /// The topic's settings, read once per bundle: reading them costs more than a small batch.
    settings: Settings,
    batches: Vec<Bytes>,
    bytes: u64,
    proposed: oneshot::Sender<Proposed>,
    outcomes: future::Shared<Proposed>,
}

/// A batch in a bundle.
struct Added {
    /// The outcomes of the bundle; `None` if the previous batch of the same call is in that bundle
    /// and already carries them.
    outcomes: Option<future::Shared<Proposed>>,
    position: usize,
    append_time_ms: Option<i64>,
    records: u64,
    bytes: usize,
}

impl Appender {
    pub(crate) fn start(shared: Arc<Shared>, tasks: &TaskGroup) -> Arc<Appender> {
        let appender = Arc::new(Appender {
            shared,
            open: Mutex::default(),
            opened: Notify::new(),
        });
        tasks.spawn(Arc::clone(&appender).run());
        appender
    }

    /// Appends batches in the order of the calls. The result completes when each batch is either
    /// refused or durable on a quorum.
    pub(crate) fn append(
        &self,
        place: &TopicPartition,
        id: TopicId,
        batches: Vec<ValidBatch>,
    ) -> Result<impl Future<Output = ProduceResults> + use<>, ErrorCode> {
        let led = find_writable(&self.shared, place, id)?;
        // Added outside the future, so that the order does not depend on when it is polled.
        let batches = self.add_all(&place.topic, led.group, batches);
        let (metrics, topic) = (self.shared.metrics.clone(), place.topic.clone());
        Ok(async move {
            let mut results: ProduceResults = Vec::with_capacity(batches.len());
            let (mut outcomes, mut start) = (Err(ErrorCode::UnknownServerError), 0);
            let (mut records, mut bytes) = (0, 0);
            for mut added in batches {
                if let Ok(added) = &mut added
                    && let Some(next) = added.outcomes.take()
                {
                    outcomes = next.await;
                    start = lock(&led.local.state).partition.start;
                }
                results.push(added.and_then(|added| {
                    let outcomes = outcomes.as_ref().map_err(|code| *code)?;
                    let base_offset = bundle::offset_at(outcomes, added.position)?;
                    records += added.records;
                    bytes += added.bytes;
                    let append_time_ms = added.append_time_ms.unwrap_or(-1);
                    Ok(Produced {
                        base_offset,
                        append_time_ms,
                        start,
                    })
                }));
            }
            if records > 0 {
                metrics.count_records_in(&topic, records, bytes);
            }
            results
        })
    }

    fn add_all(
        &self,
        topic: &str,
        group: GroupId,
        batches: Vec<ValidBatch>,
    ) -> Vec<Result<Added, ErrorCode>> {
        let (shared, now_ms) = (&*self.shared, self.shared.wall_ms());
        // A bundle is written to one segment, so it must not be larger than one.
        let bytes_max = BUNDLE_BYTES_MAX.min(shared.knobs.stream_segment_bytes);
        let (mut open, mut is_first) = (lock(&self.open), true);
        let add = |valid: ValidBatch| -> Result<Added, ErrorCode> {
            let (records, bytes) = (batch::count_records(&valid.bytes), valid.bytes.len());
            if let Entry::Occupied(bundle) = open.entry(group)
                && bundle.get().bytes + bytes as u64 > bytes_max
            {
                bundle.remove().propose(shared, group);
            }
            let bundle = match open.entry(group) {
                Entry::Occupied(bundle) => bundle.into_mut(),
                Entry::Vacant(vacant) => {
                    let settings = settings_of(shared.control.view().streams(), topic);
                    self.opened.notify_one();
                    vacant.insert(OpenBundle::new(settings.ok_or(ErrorCode::InvalidConfig)?))
                }
            };
            let append_time_ms = check(&valid, &bundle.settings, now_ms)?;
            let position = bundle.add(valid.bytes, append_time_ms);
            let outcomes = (is_first || position == 0).then(|| bundle.outcomes.clone());
            is_first = false;
            // Propose the whole bundle, so that this batch does not overtake the small ones in it.
            if bytes >= LONG_BATCH_BYTES
                && let Some(bundle) = open.remove(&group)
            {
                bundle.propose(shared, group);
            }
            Ok(Added {
                outcomes,
                position,
                append_time_ms,
                records,
                bytes,
            })
        };
        batches.into_iter().map(add).collect()
    }

    /// Proposes the open bundles, then waits briefly for them while the next ones fill. An idle
    /// broker thus adds no delay, and a busy one gets larger entries.
    async fn run(self: Arc<Self>) {
        loop {
            self.opened.notified().await;
            let outcomes = self.propose_all();
            if !outcomes.is_empty() {
                // Only the wait matters here; the requesters handle the results.
                drop(
                    self.shared
                        .clock
                        .timeout(WAIT_MAX, join_all(outcomes))
                        .await,
                );
            }
        }
    }

    fn propose_all(&self) -> Vec<future::Shared<Proposed>> {
        let (mut open, mut outcomes) = (lock(&self.open), Vec::new());
        while let Some((group, bundle)) = open.pop_first() {
            outcomes.push(bundle.outcomes.clone());
            bundle.propose(&self.shared, group);
        }
        outcomes
    }
}

impl OpenBundle {
    fn new(settings: Settings) -> OpenBundle {
        let (proposed, proposal) = oneshot::channel::<Proposed>();
        let outcomes: Proposed = Box::pin(async {
            // It fails if the node stops, or if all batches were invalid.
            proposal
                .await
                .map_err(|_| ErrorCode::NotLeaderOrFollower)?
                .await
        });
        OpenBundle {
            settings,
            batches: Vec::new(),
            bytes: 0,
            proposed,
            outcomes: outcomes.shared(),
        }
    }

    /// Returns the position of the batch.
    fn add(&mut self, mut batch: Bytes, append_time_ms: Option<i64>) -> usize {
        if let Some(time_ms) = append_time_ms {
            let mut changed = Vec::from(batch);
            batch::set_append_time(&mut changed, time_ms);
            batch = changed.into();
        }
        self.bytes += batch.len() as u64;
        self.batches.push(batch);
        self.batches.len() - 1
    }

    fn propose(self, shared: &Shared, group: GroupId) {
        let batch = match &self.batches[..] {
            [] => return,
            [batch] => batch.clone(),
            batches => batches.concat().into(),
        };
        assert_eq!(self.bytes, batch.len() as u64, "every batch was counted");
        assert!(
            self.batches.len() == 1 || self.bytes <= BUNDLE_BYTES_MAX,
            "only a single batch may exceed the size of a bundle"
        );
        let op = shared.with_time(Op::Append(Append { batch }));
        // The requesters may have given up.
        drop(
            self.proposed
                .send(Box::pin(shared.propose_encoded(group, op))),
        );
    }
}

/// The partition, if this broker leads it and may accept records now.
fn find_writable(shared: &Shared, place: &TopicPartition, id: TopicId) -> Result<Led, ErrorCode> {
    if shared.is_full.load(Ordering::Relaxed) {
        return Err(ErrorCode::KafkaStorageError);
    }
    // Without its lease this broker may have been removed and not know it. The error makes the
    // client refresh its metadata and look for the leader.
    if !shared.lease.is_valid(shared.clock.now()) {
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    let view = shared.control.view();
    let streams = view.streams();
    shared.check_writable()?;
    // The topic may have been deleted and created again under the same name.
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
    Ok(led)
}

/// Checks a batch against the topic's settings. Returns the append time if that replaces the
/// timestamps of the records.
fn check(batch: &ValidBatch, settings: &Settings, now_ms: i64) -> Result<Option<i64>, ErrorCode> {
    if batch.bytes.len() > settings.message_bytes_max {
        return Err(ErrorCode::MessageTooLarge);
    }
    // Compaction keeps the last record of each key, so it cannot handle a record without one.
    if settings.is_compacted && !batch.has_keys {
        return Err(ErrorCode::InvalidRecord);
    }
    // Records without a timestamp would date from 1970, and retention would remove them at once.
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
