//! The leader of a partition uploads its closed segments, reads them back, and adds them through
//! the log. Later it advances the local start, also through the log. No step must be remembered: an
//! object that was not added is garbage, and the next leader uploads its own.

use super::{INTERVAL, Store};
use crate::local::lock;
use crate::shared::Led;
use base::types::{GroupId, NodeId};
use bytes::Bytes;
use cluster_types::site::SiteState;
use rt::objects::Error;
use rt::{Instant, IoThread};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use stream::partition::{AdvanceStart, Op};
use stream::remote::{ObjectId, RemoteSegment, SEGMENTS_MAX};
use stream::topics::Settings;
use stream_log::Retention;
use stream_log::object::Object;

/// Readers load a block at a time. Most clients ask for this much.
const BLOCK_BYTES_MAX: u64 = 1 << 20;
/// Bytes of one read while an upload is verified.
const VERIFIED_BYTES: usize = 4 << 20;
/// The pause after a failure grows up to so many intervals.
const PAUSES_MAX: u32 = 10;

pub(crate) struct Uploader {
    store: Store,
    thread: IoThread,
    /// The managers that have written to this store.
    managers: BTreeSet<NodeId>,
    /// Failures in a row, and the time of the next attempt.
    failed: BTreeMap<GroupId, (u32, Instant)>,
}

impl Uploader {
    pub(crate) fn new(store: Store, thread: IoThread) -> Self {
        // Moves wait for the first answer of the store.
        *lock(&store.shared.store_users) = Some(BTreeSet::new());
        Uploader {
            store,
            thread,
            managers: BTreeSet::new(),
            failed: BTreeMap::new(),
        }
    }

    /// Runs as long as the broker. Uploads one segment at a time, the partitions in turn.
    pub(crate) async fn run(mut self) {
        let shared = Arc::clone(&self.store.shared);
        // Before that, it may know neither its id nor that of the cluster.
        if !shared.control.wait_until_running().await {
            return;
        }
        loop {
            let registered = self.register().await;
            let (led, mut has_uploaded) = (self.store.led(), false);
            let groups: BTreeSet<GroupId> = led.iter().map(|(group, _)| *group).collect();
            self.failed.retain(|group, _| groups.contains(group));
            for (group, settings) in led {
                let now = shared.clock.now();
                let is_due = self.failed.get(&group).is_none_or(|(_, at)| *at <= now);
                let Some(led) = shared.led(group).ok().filter(|_| is_due) else {
                    continue;
                };
                let result = match &registered {
                    Ok(()) => self.step(&led, &settings).await,
                    Err(reason) => Err(reason.clone()),
                };
                has_uploaded |= result == Ok(true);
                self.report(&led, result.err());
            }
            if !has_uploaded {
                shared.clock.sleep(INTERVAL).await;
            }
        }
    }

    fn report(&mut self, led: &Led, failure: Option<String>) {
        let group = led.group;
        let failures = self.failed.remove(&group).map_or(0, |(count, _)| count);
        if let Some(reason) = &failure {
            if failures == 0 {
                tracing::warn!(%group, "cannot upload a partition's records to remote storage: \
                    {reason}");
            }
            let count = (failures + 1).min(PAUSES_MAX);
            let at = self.store.shared.clock.now().plus(INTERVAL * (count - 1));
            self.failed.insert(group, (count, at));
        }
        let problem = failure.map(|reason| format!("records stay local: {reason}"));
        lock(&led.local.problems).upload = problem;
    }

    fn managers_dir(&self) -> String {
        format!("{}/managers", self.store.cluster_dir())
    }

    /// Shows the other managers that this one uses the same store.
    async fn register(&mut self) -> Result<(), String> {
        let status = self.store.shared.control.status();
        if !self.managers.contains(&status.id) {
            let name = format!("{}/{}", self.managers_dir(), status.id.0);
            let written = self.store.put(&name, Bytes::new()).await;
            self.set_store_users(written.is_ok());
            written.map_err(|error| format!("cannot write {name}: {error}"))?;
            self.managers.insert(status.id);
        }
        Ok(())
    }

    /// Tells `moves` where the only replica of a partition may be copied to.
    fn set_store_users(&self, is_reached: bool) {
        *lock(&self.store.shared.store_users) = is_reached.then(|| self.managers.clone());
    }

    /// The managers that have written to this store.
    async fn list_managers(&self) -> Result<BTreeSet<NodeId>, String> {
        let dir = self.managers_dir();
        let names = self.store.list(&dir).await;
        let names = names.map_err(|error| format!("cannot list {dir}: {error}"))?;
        let ids = names.iter().filter_map(|name| name.parse().ok());
        Ok(ids.map(NodeId).collect())
    }

    /// Checks that all brokers are among `managers`: a replica can move to any of them. If each had
    /// a directory on its own disk, records would have only one copy.
    fn check_brokers(&self, managers: &BTreeSet<NodeId>) -> Result<(), String> {
        let view = self.store.shared.control.view();
        let mut brokers = view.streams().brokers.keys();
        match brokers.find(|node| !managers.contains(node)) {
            None => Ok(()),
            Some(node) => Err(format!(
                "the manager with id {node} has not written to this storage; all managers need \
                 the same `storage.remote`; if it has that, restart it; until then, the only \
                 replica of a partition with remote records is not copied to it"
            )),
        }
    }

    /// Returns whether a segment was added.
    async fn step(&mut self, led: &Led, settings: &Settings) -> Result<bool, String> {
        if self.check_brokers(&self.managers).is_err() {
            let listed = self.list_managers().await;
            self.managers.extend(listed.iter().flatten());
            self.set_store_users(listed.is_ok());
            listed?;
            self.check_brokers(&self.managers)?;
        }
        let uploaded = if settings.is_upload_paused {
            Ok(false)
        } else {
            self.upload(led).await
        };
        self.advance_local_start(led, settings).await;
        uploaded
    }

    async fn upload(&self, led: &Led) -> Result<bool, String> {
        let generation = lock(&led.local.state).generation;
        let (offset, epoch) = {
            let partition = &lock(&led.local.state).partition;
            if partition.has_compacted_records() {
                return Err("the partition still has records that were compacted".to_owned());
            }
            if partition.remote.segments().len() >= SEGMENTS_MAX {
                return Err(format!("the partition has {SEGMENTS_MAX} remote segments"));
            }
            // The epoch must be this node's: it names the object.
            if partition.leader_term != led.term.0 {
                return Ok(false);
            }
            let offset = partition.remote.end(partition.start);
            (offset, partition.leader_epoch)
        };
        let Some(object) = self.read_segment(led, offset).await? else {
            return Ok(false);
        };
        let attempts = &led.local.remote_attempts;
        let segment = describe(&object, epoch, attempts.load(Ordering::Relaxed));
        if !self.is_final(led, generation, segment.id.next) {
            return Ok(false);
        }
        let name = self.store.name(led.group, segment.id);
        let written = self.write(&name, object.content).await;
        written.map_err(|error| format!("cannot upload {name}: {error}"))?;
        // A shared directory may have been unmounted. Then the object is on this machine's disk.
        self.check_brokers(&self.list_managers().await?)?;
        let metrics = &self.store.shared.metrics;
        metrics.stream_remote_uploaded.increment(object.bytes);
        attempts.fetch_add(1, Ordering::Relaxed);
        if !self.is_final(led, generation, segment.id.next) {
            return Ok(false);
        }
        let shared = &self.store.shared;
        let added = shared.propose_to(led.group, Op::AddRemote(segment)).await;
        added.map_err(|code| format!("{name} was uploaded, but not added: {code:?}"))?;
        Ok(true)
    }

    /// Whether the records before `end`, as they were in `generation`, stay in the partition. A
    /// failover or a rejoin can remove the last ones of a copy.
    fn is_final(&self, led: &Led, generation: u64, end: i64) -> bool {
        let view = self.store.shared.control.view();
        let site = view.site_of(led.group).map(|site| site.state);
        let state = lock(&led.local.state);
        let has_begun = |site: SiteState| {
            let copy = state.partition.copy.as_ref();
            copy.is_some_and(|copy| (copy.epoch.pair, copy.epoch.epoch) == (site.pair, site.epoch))
        };
        let is_pinned = state
            .partition
            .pinned()
            .is_some_and(|point| point.end < end);
        state.generation == generation
            && site.is_none_or(|site| site.role.is_active() || has_begun(site) && !is_pinned)
    }

    /// The closed segment with `offset`, if there is one.
    async fn read_segment(&self, led: &Led, offset: i64) -> Result<Option<Object>, String> {
        let (local, shared) = (Arc::clone(&led.local), &self.store.shared);
        let block_bytes = BLOCK_BYTES_MAX.min(shared.knobs.stream_segment_bytes / 4);
        let generation = lock(&local.state).generation;
        let job = move || {
            // Appends do not wait while the segment is read.
            let closed = lock(&local.log).as_ref().map(|log| log.open_closed(offset));
            let closed = closed.transpose()?.flatten();
            let object = closed.map(|closed| closed.into_object(offset, block_bytes));
            object.transpose()
        };
        match self.thread.run(job).await.unwrap_or(Ok(None)) {
            Ok(object) => Ok(object),
            // The replica may have been opened again, which cuts its files.
            Err(_) if lock(&led.local.state).generation != generation => Ok(None),
            Err(_) if shared.leads(led.group) != Some(led.term) => Ok(None),
            Err(error) => {
                if let stream_log::Error::Damaged { .. } = error {
                    shared.report_corruption(led.group, &error).await;
                }
                Err(error.to_string())
            }
        }
    }

    /// Writes an object, and compares all its bytes.
    async fn write(&self, name: &str, content: Bytes) -> Result<(), Error> {
        self.store.put(name, content.clone()).await?;
        let mut position = 0;
        for piece in content.chunks(VERIFIED_BYTES) {
            let range = position..position + piece.len() as u64;
            position = range.end;
            if self.store.read(name, range).await? != piece {
                self.store.shared.metrics.stream_remote_damage.increment(1);
                self.store
                    .shared
                    .metrics
                    .report_corruption("remote storage");
                return Err(Error::Failed(
                    "the data read back differs from the data written".to_owned(),
                ));
            }
        }
        Ok(())
    }

    /// Lets the replicas remove the records that are remote, and older than the local retention.
    async fn advance_local_start(&self, led: &Led, settings: &Settings) {
        let retention = Retention {
            age_ms: settings.local_retention_ms,
            bytes: settings.local_retention_bytes,
        };
        let (local, shared) = (Arc::clone(&led.local), &self.store.shared);
        let now_ms = shared.wall_ms();
        let job = move || {
            let from = lock(&local.log).as_ref()?.retained_from(retention, now_ms);
            let partition = &lock(&local.state).partition;
            let since_ms = retention.age_ms.map(|age_ms| now_ms.saturating_sub(age_ms));
            let arrived = since_ms.and_then(|since_ms| partition.arrivals.end_before(since_ms));
            let from = from.max(arrived.unwrap_or(from));
            let offset = from.min(partition.remote.end(partition.start));
            (offset > partition.local_start()).then_some(offset)
        };
        let Ok(Some(offset)) = self.thread.run(job).await else {
            return;
        };
        let op = Op::AdvanceLocalStart(AdvanceStart { offset });
        if let Err(code) = shared.propose_to(led.group, op).await {
            tracing::debug!(group = %led.group, ?code, "cannot delete uploaded local segments; \
                will retry");
        }
    }
}

pub(super) fn describe(object: &Object, leader_epoch: i32, attempt: u32) -> RemoteSegment {
    RemoteSegment {
        id: ObjectId {
            base: object.offsets.start,
            next: object.offsets.end,
            leader_epoch,
            attempt,
        },
        bytes: object.bytes,
        max_time: object.max_time,
        index_bytes: object.content.len() as u64 - object.bytes,
        index_checksum: object.index_checksum,
    }
}
