//! `backup restore-topic`: brings one topic or partition back into the running cluster.

use super::topics::find_corruption;
use super::{Repository, cut, fetch};
use crate::{Progress, local};
use api_types::Call;
use api_types::backup::{BackupPartition, BackupTopics, RestoreData, RestoreRequest};
use api_types::operations::{
    BeginTopicRestore, ContinueTopicRestore, EndTopicRestore, ListGroups, ShowGroup,
};
use api_types::params::{GROUP, RESTORE_ID, TOPIC};
use backup::Manifest;
use backup::archive::manifests_of;
use backup::fetched::Until;
use backup::topics::{Definition, StoredPartition, StoredTopics};
use base::error::{Code, Error as ApiError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use rand_core::Rng;
use std::ops::Range;
use std::time::Duration;
use stream::backup::Checkpoint;
use stream::compaction::Compaction;
use stream::follow::{Append, Records};
use stream::offsets::Offsets;
use stream::restore::{RestoreStep, RestoredOffsets};
use stream::topics::namespace_of;
use stream_log::batch;
use stream_log::records::encode_marker;
use topics::OFFSETS;

/// Bytes of batches in one request. A single batch may be longer.
const STEP_BYTES: usize = 1 << 20;
/// Consumer groups in one request.
const STEP_GROUPS: usize = 100;
/// Timeout of a request, at least: long enough for the lease of a removed manager to end.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

/// What the operator wants back.
pub struct RestoreTopic<'a> {
    pub remote: &'a Remote,
    pub repository: &'a Repository,
    /// By default the newest one before `until` that has the topic.
    pub backup: Option<String>,
    pub until: Until,
    /// The name of the topic in the backup.
    pub topic: String,
    /// Its name in the cluster.
    pub into: String,
    pub partition: Option<u32>,
    /// Whether partitions that exist may be deleted.
    pub replace: bool,
    /// The prefix of the groups whose members are known to be stopped. They stay members until
    /// their sessions expire.
    pub stopped_groups: Option<String>,
    pub progress: Progress<'a>,
}

pub struct RestoredTopic {
    pub backup: String,
    /// It has the records that were acknowledged before this time, ms since the Unix epoch.
    pub time_ms: u64,
    /// The number and the offsets of each partition.
    pub partitions: Vec<(u32, Range<i64>)>,
}

/// The chosen partitions in the storage.
struct Source {
    manifest: Manifest,
    topics: StoredTopics,
    definition: Definition,
    /// The committed offsets, and the decisions about transactions.
    coordinator: Checkpoint,
}

impl RestoreTopic<'_> {
    /// After an error, the partitions may be unusable until this is run again.
    pub async fn run(&self) -> Result<RestoredTopic, Error> {
        let source = self.find().await?;
        let id = u64::from(self.repository.env.rngs.unique_stream("restore").next_u32());
        self.begin(&source, id).await?;
        let listed = cut::list(self.remote).await?;
        let superseded = || {
            local(format!(
                "topic {} was removed, or another restore has begun",
                self.into
            ))
        };
        let (mut partitions, mut groups) = (Vec::new(), Vec::new());
        for stored in &source.topics.partitions {
            let target = self
                .target(&listed, stored)
                .filter(|target| target.restore == Some(id));
            let target = target.ok_or_else(superseded)?;
            (self.progress)(&format!("restoring partition {}", stored.partition));
            let mut upload = Upload::new(self.remote, target, &source.topics, stored);
            upload.send_records(&source, stored).await?;
            upload.send_offsets(&source, &listed).await?;
            partitions.push((stored.partition, upload.start..upload.next));
            groups.push(target.group);
        }
        let end = Call::<EndTopicRestore>::new()
            .with(&TOPIC, self.into.clone())
            .with(&RESTORE_ID, id);
        self.remote.send(end).await?;
        let now = cut::list(self.remote).await?.partitions;
        if !groups
            .iter()
            .all(|group| now.iter().any(|partition| partition.group == *group))
        {
            return Err(superseded());
        }
        let count = source.definition.partitions;
        let is_later =
            |known: &BackupPartition| known.topic == self.into && known.partition >= count;
        if self.partition.is_none() && now.iter().any(is_later) {
            (self.progress)(&format!(
                "WARNING: partitions {count} and above did not exist at that time, and keep their \
                 records; to discard them, remove the topic and restore it again"
            ));
        }
        Ok(RestoredTopic {
            backup: source.manifest.object_name(),
            time_ms: source.topics.time_ms,
            partitions,
        })
    }

    async fn find(&self) -> Result<Source, Error> {
        let (storage, topic) = (&self.repository.storage, &self.topic);
        let found = fetch::find(storage, self.backup.clone(), self.until).await?;
        let newest = found.manifest.map_err(local)?;
        if let Some(source) = self.open(newest.clone()).await? {
            return Ok(source);
        }
        // The topic was deleted, or was being restored, when that backup was taken.
        let mut older = manifests_of(storage, newest.cluster).await.map_err(local)?;
        older.retain(|older| self.backup.is_none() && older.position() < newest.position());
        // Its archive also has the topics that existed only between two backups.
        let oldest = older.iter().min_by_key(|older| older.position()).cloned();
        older.retain(|older| {
            older.topics.as_ref().is_some_and(|topics| {
                self.definition(&topics.definitions, &topics.partitions)
                    .is_some()
            })
        });
        if let Some(older) = older.into_iter().max_by_key(Manifest::position).or(oldest)
            && let Some(source) = self.open(older).await?
        {
            return Ok(source);
        }
        let what = self
            .partition
            .map_or("the records".to_owned(), |only| format!("partition {only}"));
        let message = format!(
            "backup {} does not contain {what} of topic {topic}",
            found.object.name
        );
        let hint = "check the name, or use --to-time with a time at which the topic existed";
        Err(ApiError::new(Code::NotFound, message).hint(hint).into())
    }

    fn is_wanted(&self, stored: &StoredPartition) -> bool {
        stored.topic == self.topic && self.partition.is_none_or(|only| only == stored.partition)
    }

    /// The topic among `all`, if `stored` has each wanted partition.
    fn definition(&self, all: &[Definition], stored: &[StoredPartition]) -> Option<Definition> {
        let found = all.iter().find(|topic| topic.name == self.topic)?;
        let count = stored
            .iter()
            .filter(|stored| self.is_wanted(stored))
            .count();
        (count == self.partition.map_or(found.partitions as usize, |_| 1)).then(|| found.clone())
    }

    /// None if neither this backup nor its archive has the wanted partitions.
    async fn open(&self, manifest: Manifest) -> Result<Option<Source>, Error> {
        let (storage, topic) = (&self.repository.storage, &self.topic);
        let mut topics = StoredTopics::list(storage, &manifest)
            .await
            .map_err(local)?;
        topics
            .add_archive(&manifest, self.until, Some(topic))
            .await
            .map_err(local)?;
        let Some(definition) = self.definition(&topics.definitions, &topics.partitions) else {
            return Ok(None);
        };
        let coordinator = read_coordinator(&topics).await?;
        topics.partitions.retain(|stored| self.is_wanted(stored));
        topics.partitions.sort_by_key(|stored| stored.partition);
        topics.check_complete().map_err(local)?;
        if let Some(gap) = &topics.archive_gap {
            (self.progress)(&format!("WARNING: the restore ends early: {gap}"));
        }
        Ok(Some(Source {
            manifest,
            topics,
            definition,
            coordinator,
        }))
    }

    fn target<'l>(
        &self,
        listed: &'l BackupTopics,
        stored: &StoredPartition,
    ) -> Option<&'l BackupPartition> {
        let mut all = listed.partitions.iter();
        all.find(|target| target.topic == self.into && target.partition == stored.partition)
    }

    /// Refuses while a member of a group may have read beyond the restored end of a partition. It
    /// could keep its position, and skip the new records before that.
    async fn check_consumers(&self, source: &Source) -> Result<(), Error> {
        let (listed, _) = self.remote.list(Call::<ListGroups>::new()).await?;
        for group in listed.groups {
            let stopped = self.stopped_groups.as_ref();
            if group.members == 0 || stopped.is_some_and(|it| group.name.starts_with(it)) {
                continue;
            }
            let call = Call::<ShowGroup>::new().with(&GROUP, group.name.clone());
            let offsets = match self.remote.call(call).await {
                Err(Error::Remote(error)) if error.code == Code::NotFound => continue,
                shown => shown?.0.offsets,
            };
            let is_ahead = source.topics.partitions.iter().any(|stored| {
                let end = source.topics.extent(stored).0.end;
                offsets.iter().any(|read| {
                    read.member.is_some()
                        && read.topic == self.into
                        && read.partition == stored.partition
                        && read.end_offset.is_none_or(|now| now > end)
                })
            });
            if is_ahead {
                let message = format!(
                    "group {} reads topic {}, and could skip new records",
                    group.name, self.into
                );
                let hint = "nothing was changed; stop its members first: `seaworthy group inspect` lists them";
                return Err(ApiError::new(Code::Conflict, message).hint(hint).into());
            }
        }
        Ok(())
    }

    async fn begin(&self, source: &Source, id: u64) -> Result<(), Error> {
        let listed = cut::list(self.remote).await?;
        let is_in_use = source.topics.partitions.iter().any(|stored| {
            self.target(&listed, stored)
                .is_some_and(|target| target.restore.is_none())
        });
        if is_in_use && !self.replace {
            let error = ApiError::new(Code::Conflict, format!("topic {} exists", self.into));
            let hint =
                "restore to another topic with --into NAME, or delete its records with --replace";
            return Err(error.hint(hint).into());
        }
        if is_in_use && let Some(damage) = find_corruption(&source.topics).await?.pop() {
            return Err(Error::local(
                damage,
                "nothing was changed; choose another backup with --backup",
            ));
        }
        if is_in_use {
            self.check_consumers(source).await?;
        }
        let request = RestoreRequest {
            cluster_id: Some(source.manifest.cluster),
            last_group: listed
                .partitions
                .iter()
                .map(|known| known.group)
                .max()
                .unwrap_or(0),
            partition: self.partition,
            partitions: source.definition.partitions,
            replicas: source.definition.replicas,
            settings: source.definition.settings.clone(),
        };
        let call = Call::<BeginTopicRestore>::new()
            .with(&TOPIC, self.into.clone())
            .with(&RESTORE_ID, id);
        self.remote.send(call.body(&request)).await?;
        if is_in_use {
            (self.progress)(
                "waiting for the old replicas to stop; if most of their managers are lost, remove those with `seaworthy cluster members remove`",
            );
        }
        Ok(())
    }
}

/// The committed offsets in a backup, and the decisions about transactions.
pub(super) async fn read_coordinator(topics: &StoredTopics) -> Result<Checkpoint, Error> {
    match topics.partitions.iter().find(|it| it.topic == OFFSETS) {
        Some(stored) => read_checkpoint(topics, stored).await,
        None => Ok(Checkpoint::default()),
    }
}

/// The state of a stored partition. It follows the records, so this reads them all.
pub(super) async fn read_checkpoint(
    topics: &StoredTopics,
    stored: &StoredPartition,
) -> Result<Checkpoint, Error> {
    let mut checkpoint = Checkpoint::default();
    let mut reader = topics.reader(stored);
    while let Some(part) = reader.next_part().await.map_err(local)? {
        checkpoint = part.checkpoint.unwrap_or_default();
    }
    Ok(checkpoint)
}

/// Fills one partition.
struct Upload<'a> {
    remote: Remote,
    target: &'a BackupPartition,
    start: i64,
    compaction: Compaction,
    /// The end of the partition in the cluster.
    sent: i64,
    /// The batches that follow, and the offset after them.
    batches: Vec<u8>,
    next: i64,
}

impl<'a> Upload<'a> {
    fn new(
        remote: &Remote,
        target: &'a BackupPartition,
        topics: &StoredTopics,
        stored: &StoredPartition,
    ) -> Self {
        let mut remote = remote.clone();
        remote.timeout = remote.timeout.max(REQUEST_TIMEOUT);
        let start = topics.extent(stored).0.start;
        Upload {
            remote,
            target,
            start,
            compaction: stored.compaction(),
            sent: 0,
            batches: Vec::new(),
            next: start,
        }
    }

    /// Ends the open transactions as a restore of the whole cluster does.
    async fn send_records(
        &mut self,
        source: &Source,
        stored: &StoredPartition,
    ) -> Result<(), Error> {
        let mut reader = source.topics.reader(stored);
        while let Some(part) = reader.next_part().await.map_err(local)? {
            self.add(&part.batches).await?;
            let Some(checkpoint) = part.checkpoint else {
                continue;
            };
            let epoch = checkpoint.partition.leader_epoch;
            let (_, markers) = checkpoint.restart(epoch, &source.coordinator.committed);
            for (offset, end) in markers {
                let producer_epoch = i16::try_from(end.producer.epoch).unwrap_or(i16::MAX);
                let time_ms = source.topics.time_ms.cast_signed();
                let mut marker =
                    encode_marker(end.producer.id, producer_epoch, end.commit, time_ms);
                batch::stamp(&mut marker, offset, epoch);
                self.add(&marker).await?;
            }
        }
        self.flush().await
    }

    async fn add(&mut self, batches: &[u8]) -> Result<(), Error> {
        for (header, bytes) in Vec::from_iter(batch::split(batches)) {
            if !self.batches.is_empty() && self.batches.len() + bytes.len() > STEP_BYTES {
                self.flush().await?;
            }
            if header.next_offset() > self.start {
                self.batches.extend_from_slice(bytes);
                self.next = header.next_offset();
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error> {
        let records = Records {
            batches: std::mem::take(&mut self.batches).into(),
            start: self.start,
            end: self.next,
            compacted_end: self.compaction.end,
            compaction: self.compaction,
            ..Records::default()
        };
        let from = std::mem::replace(&mut self.sent, self.next);
        let append = Some(Append {
            from,
            records,
            ..Append::default()
        });
        self.send(RestoreStep {
            append,
            offsets: None,
        })
        .await
    }

    async fn send_offsets(&self, source: &Source, listed: &BackupTopics) -> Result<(), Error> {
        let (topic, partition) = (&self.target.topic, self.target.partition.cast_signed());
        let found = listed.topics.iter().find(|listed| listed.name == *topic);
        let topic_id = found.map_or(0, |listed| listed.id);
        let stored = Offsets::load(&source.coordinator.offsets);
        let mut groups = stored
            .page(None, vec![source.definition.id], usize::MAX)
            .groups;

        // The groups of another built-in service must not get offsets of this one.
        let namespaces = namespace_of(&source.definition.name).zip(namespace_of(topic));
        if let Some((old, new)) = namespaces.filter(|(old, new)| old != new) {
            groups.retain(|group| group.name.starts_with(old));
            for group in &mut groups {
                group.name.replace_range(..old.len(), new);
            }
        }

        loop {
            let mut offsets = RestoredOffsets {
                topic_id,
                existing: Vec::new(),
                partition,
                end: self.next,
                groups: groups.split_off(groups.len().saturating_sub(STEP_GROUPS)),
            };
            for group in &mut offsets.groups {
                group.commits.retain(|commit| commit.partition == partition);
            }
            for commit in offsets.commits_mut() {
                commit.topic.clone_from(topic);
                commit.committed.topic_id = topic_id;
                // Otherwise the offsets of an old backup would expire at once.
                commit.committed.time_ms = listed.time_ms.cast_signed();
            }
            self.send(RestoreStep {
                append: None,
                offsets: Some(offsets),
            })
            .await?;
            if groups.is_empty() {
                return Ok(());
            }
        }
    }

    async fn send(&self, step: RestoreStep) -> Result<(), Error> {
        let data = RestoreData {
            group: self.target.group,
            data: STANDARD.encode(step.to_bytes()),
        };
        let call = Call::<ContinueTopicRestore>::new().body(&data);
        let why = match self.remote.call(call).await {
            Ok((done, _)) if done.end_offset == self.next => return Ok(()),
            Ok((done, _)) => format!(
                "a partition ends at offset {}, not at {}",
                done.end_offset, self.next
            ),
            Err(Error::Remote(error)) => error.message.clone(),
            Err(error) => error.to_string(),
        };
        Err(Error::local(
            why,
            "clients cannot use the partitions yet: run this command again, or remove the topic",
        ))
    }
}
