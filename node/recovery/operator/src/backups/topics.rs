//! The topics of a backup: copies partitions from their leaders to the storage, and verifies them.
//! `docs/internals/decisions/topics-in-backups.md` has the reasons.

use super::{Options, reason};
use crate::local;
use api_types::Call;
use api_types::backup::{BackupPartition, BackupRecords, BackupTopic};
use api_types::operations::{ReadBackupCheckpoint, ReadBackupRecords};
use api_types::params::{BACKUP_OFFSET, PARTITION, TOPIC};
use backup::Manifest;
use backup::archive::{find_newest, manifests_of};
use backup::fetched::Until;
use backup::topics::{
    Definition, OBJECT_BYTES, PartitionWriter, StoredPartition, StoredTopics, Topics,
    remove_unfinished,
};
use base::sync::lock;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use futures::{StreamExt, TryStreamExt};
use rt::storage::Storage;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use stream::backup::{Checkpoint, CompactionBounds};
use stream::compaction::Compaction;
use topics::OFFSETS;

/// Checkpoints that are requested at the same time.
const CHECKPOINTS_MAX: usize = 32;
/// How often all checkpoints are taken if transactions commit between them.
const ROUNDS_MAX: u32 = 3;
/// Partitions that are copied at the same time. Each has an object in memory.
const COPIES_MAX: usize = 3;
/// How often a partition is read while it waits for its copy. Its leader then begins no compaction
/// for a minute.
const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// Timeout of a request, at least: long enough for the election of another leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A partition is given up after so many responses that could not be used, with this pause.
const RETRIES_MAX: u32 = 30;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The topics whose records are copied. Others are empty after a restore.
#[derive(Clone, Debug, Default)]
pub struct TopicChoice {
    /// Empty: all topics.
    pub topics: Vec<String>,
    pub excluded: Vec<String>,
    /// No topic, and no offsets of consumer groups.
    pub without_topics: bool,
}

impl TopicChoice {
    pub(crate) fn includes(&self, topic: &str) -> bool {
        let is_in = |names: &[String]| names.iter().any(|name| name == topic);
        let is_chosen = self.topics.is_empty() || is_in(&self.topics) || topic == OFFSETS;
        !self.without_topics && is_chosen && !is_in(&self.excluded)
    }

    /// Refuses a chosen topic that is not among `known`, which are those of `owner`.
    pub(crate) fn check(&self, known: &BTreeSet<&str>, owner: &str) -> Result<(), Error> {
        match self.topics.iter().find(|name| !known.contains(&***name)) {
            Some(name) => Err(Error::usage(
                format!("{owner} has no topic {name}"),
                "check the value of --topic",
            )),
            None => Ok(()),
        }
    }
}

/// The topics that a backup may have.
#[derive(Clone, Copy)]
pub(crate) struct Listed<'a> {
    pub(crate) partitions: &'a [BackupPartition],
    pub(crate) topics: &'a [BackupTopic],
    /// An earlier checkpoint of [`OFFSETS`], whose offsets are stored instead of the current ones.
    pub(crate) offsets: Option<&'a Checkpoint>,
}

/// The committed offsets of all consumer groups. None if there are no topics.
pub(crate) async fn read_offsets(
    remote: &Remote,
    partitions: &[BackupPartition],
) -> Result<Option<Checkpoint>, Error> {
    match partitions.iter().find(|it| it.topic == OFFSETS) {
        Some(partition) => read_present(remote, partition).await,
        None => Ok(None),
    }
}

/// The state of a partition in the cluster. None if its topic was removed.
pub(super) async fn read_present(
    remote: &Remote,
    partition: &BackupPartition,
) -> Result<Option<Checkpoint>, Error> {
    Source::new(remote, partition).checkpoint().await
}

/// Stores the chosen partitions of `taken`, and adds them to the manifest.
pub(crate) async fn store(
    remote: &Remote,
    storage: &Storage,
    manifest: &mut Manifest,
    taken: Listed<'_>,
    wanted: &Options,
) -> Result<(), Error> {
    let partitions = taken.partitions;
    let choice = &wanted.topics;
    let names: BTreeSet<&str> = partitions
        .iter()
        .map(|partition| &*partition.topic)
        .collect();
    choice.check(&names, "the cluster")?;
    if partitions.is_empty() {
        return Ok(());
    }
    let base = if wanted.is_full {
        None
    } else {
        last_with_topics(storage, manifest).await.map_err(local)?
    };
    // It changes the name.
    manifest.topics = Some(Topics::default());
    let name = manifest.object_name();
    let chosen = partitions
        .iter()
        .filter(|partition| choice.includes(&partition.topic) && partition.restore.is_none());
    let errors = Mutex::new(BTreeMap::new());
    let sources = chosen.map(|partition| Source {
        base: base.as_ref(),
        errors: wanted.skips_unavailable_topics.then_some(&errors),
        offsets: taken.offsets.filter(|_| partition.topic == OFFSETS),
        ..Source::new(remote, partition)
    });
    let sources: Vec<Source<'_>> = sources.collect();
    let mut stored = match copy_all(&sources, (storage, &name)).await {
        Ok(stored) => stored,
        Err(error) => {
            // If that fails too, pruning removes them later.
            drop(remove_unfinished(storage, manifest.position()).await);
            return Err(error);
        }
    };
    stored.sort_by(|partition, other| {
        (&partition.topic, partition.partition).cmp(&(&other.topic, other.partition))
    });
    let errors = lock(&errors).clone();
    stored.retain(|partition| !has_failed(&errors, &partition.topic));
    let is_left_out = |name: &&str| !choice.includes(name) || has_failed(&errors, name);
    let left_out = names
        .into_iter()
        .filter(is_left_out)
        .map(str::to_owned)
        .collect();
    manifest.topics = Some(Topics {
        left_out,
        errors,
        partitions: stored,
        definitions: taken.topics.iter().map(definition).collect(),
    });
    Ok(())
}

/// A topic is stored whole or not at all, and needs the states of transactions in [`OFFSETS`].
fn has_failed(errors: &BTreeMap<String, String>, topic: &str) -> bool {
    errors.contains_key(topic) || errors.contains_key(OFFSETS)
}

/// The newest backup of the cluster of `new` that has partitions. An encrypted backup never builds
/// on plaintext.
async fn last_with_topics(
    storage: &Storage,
    new: &Manifest,
) -> Result<Option<StoredTopics>, backup::Error> {
    let is_base = |old: &Manifest| {
        let topics = old.topics.as_ref();
        old.is_encrypted() == new.is_encrypted()
            && topics.is_some_and(|topics| !topics.partitions.is_empty())
    };
    match find_newest(storage, new.cluster, is_base).await? {
        Some(last) => StoredTopics::list(storage, &last).await.map(Some),
        None => Ok(None),
    }
}

pub(super) fn definition(topic: &BackupTopic) -> Definition {
    Definition {
        name: topic.name.clone(),
        id: topic.id,
        partitions: topic.partitions,
        replicas: topic.replicas,
        settings: topic.settings.clone(),
    }
}

async fn copy_all(
    sources: &[Source<'_>],
    backup: (&Storage, &str),
) -> Result<Vec<StoredPartition>, Error> {
    // The coordinator delays markers for a moment. That can be too short, or it can change.
    let mut rounds = 1;
    let (mut taken, coordinator) = loop {
        let taken = take_checkpoints(sources).await?;
        let first = taken
            .first()
            .filter(|(checkpoint, _)| checkpoint.partition.topic == OFFSETS);
        let coordinator = first
            .map(|(_, checkpoint)| checkpoint.clone())
            .unwrap_or_default();
        let mut checkpoints = taken.iter().map(|(_, checkpoint)| checkpoint);
        if rounds == ROUNDS_MAX
            || !checkpoints.any(|checkpoint| checkpoint.has_later_commits(&coordinator))
        {
            break (taken, coordinator);
        }
        rounds += 1;
    };
    // Compacted partitions first: their checkpoints expire.
    taken.sort_by_key(|(_, checkpoint)| checkpoint.partition.compaction.end == 0);
    let begun = &AtomicUsize::new(0);
    let (mut copying, mut queue) = (Vec::new(), Vec::new());
    for (source, checkpoint) in taken {
        queue.push(source);
        let coordinator = &coordinator;
        copying.push(async move {
            begun.fetch_add(1, Ordering::Relaxed);
            source.or_skip(source.copy(checkpoint, coordinator, backup).await)
        });
    }
    let copying = futures::stream::iter(copying).buffer_unordered(COPIES_MAX);
    let stored: Vec<Option<StoredPartition>> = tokio::select! {
        biased; // The same order in each simulation.
        stored = copying.try_collect() => stored?,
        never = delay_compaction(&queue, begun) => match never {},
    };
    Ok(stored.into_iter().flatten().collect())
}

/// Keeps the checkpoints of the partitions valid that wait for their copy: all but the first
/// `begun` of `queue`. A later checkpoint could have commits that the other partitions lack.
async fn delay_compaction(queue: &[&Source<'_>], begun: &AtomicUsize) -> ! {
    while let Some(next) = queue.get(begun.load(Ordering::Relaxed)) {
        next.remote.clock.sleep(RENEW_INTERVAL).await;
        let mut reading = Vec::new();
        for source in &queue[begun.load(Ordering::Relaxed)..] {
            if source.partition.topic != OFFSETS {
                // No records are there. Errors are left to the copy.
                reading.push(source.read(i64::MAX));
            }
        }
        let mut reading = futures::stream::iter(reading).buffer_unordered(CHECKPOINTS_MAX);
        while reading.next().await.is_some() {}
    }
    std::future::pending().await
}

async fn take_checkpoints<'s, 'a>(
    sources: &'s [Source<'a>],
) -> Result<Vec<(&'s Source<'a>, Checkpoint)>, Error> {
    // First the committed offsets and transactions: the partitions then have all their records.
    let mut taken = Vec::new();
    for is_offsets in [true, false] {
        let mut taking = Vec::new();
        for source in sources {
            if (source.partition.topic == OFFSETS) == is_offsets {
                taking.push(async move {
                    let checkpoint = source.or_skip(source.checkpoint().await)?;
                    Ok::<_, Error>((source, checkpoint))
                });
            }
        }
        let mut taking = futures::stream::iter(taking).buffer_unordered(CHECKPOINTS_MAX);
        while let Some((source, checkpoint)) = taking.try_next().await? {
            taken.extend(checkpoint.map(|checkpoint| (source, checkpoint)));
        }
    }
    Ok(taken)
}

/// A partition in the cluster. Its methods return none if its topic was removed or skipped.
struct Source<'a> {
    /// Tries its leader first.
    remote: Remote,
    partition: &'a BackupPartition,
    /// The backup whose records are not copied again.
    base: Option<&'a StoredTopics>,
    /// Why topics are skipped. None if a failure ends the backup.
    errors: Option<&'a Mutex<BTreeMap<String, String>>>,
    /// See [`Listed::offsets`].
    offsets: Option<&'a Checkpoint>,
}

impl<'a> Source<'a> {
    fn new(remote: &Remote, partition: &'a BackupPartition) -> Self {
        let mut remote = remote.starting_with(partition.leader_http.as_deref());
        remote.timeout = remote.timeout.max(REQUEST_TIMEOUT);
        Source {
            remote,
            partition,
            base: None,
            errors: None,
            offsets: None,
        }
    }

    async fn checkpoint(&self) -> Result<Option<Checkpoint>, Error> {
        if self.is_skipped() {
            return Ok(None);
        }
        let call = Call::<ReadBackupCheckpoint>::new()
            .with(&TOPIC, self.partition.topic.clone())
            .with(&PARTITION, u64::from(self.partition.partition));
        let answer = self.remote.call(call).await;
        let Some(data) = answer.map_err(|error| self.failed(reason(&error)))?.0.data else {
            return Ok(None);
        };
        let data = STANDARD.decode(data).map_err(|error| self.failed(error))?;
        let mut checkpoint = Checkpoint::from_bytes(&data).map_err(|error| self.failed(error))?;
        if let Some(earlier) = self.offsets {
            checkpoint.offsets.clone_from(&earlier.offsets);
        }
        Ok((checkpoint.group == self.partition.group).then_some(checkpoint))
    }

    async fn read(&self, offset: i64) -> Result<Option<BackupRecords>, Error> {
        if self.is_skipped() {
            return Ok(None);
        }
        let call = Call::<ReadBackupRecords>::new()
            .with(&TOPIC, self.partition.topic.clone())
            .with(&PARTITION, u64::from(self.partition.partition))
            .with(&BACKUP_OFFSET, offset.unsigned_abs());
        let answer = self.remote.call(call).await;
        let (read, _) = answer.map_err(|error| self.failed(reason(&error)))?;
        Ok((read.group == Some(self.partition.group)).then_some(read))
    }

    /// Stores the records before `checkpoint`. Begins again if retention or compaction has changed
    /// them meanwhile.
    async fn copy(
        &self,
        mut checkpoint: Checkpoint,
        coordinator: &Checkpoint,
        backup: (&Storage, &str),
    ) -> Result<Option<StoredPartition>, Error> {
        let place = (&*self.partition.topic, self.partition.partition);
        let begin = |checkpoint: &Checkpoint| {
            let mut writer = PartitionWriter::new(backup, place, checkpoint.clone(), OBJECT_BYTES);
            if let Some(base) = self.base {
                writer.build_on(base);
            }
            writer
        };
        let (mut writer, mut retries) = (begin(&checkpoint), 0);
        while let Some(offset) = writer.wanted() {
            let Some(read) = self.read(offset).await? else {
                return Ok(None);
            };
            let is_overtaken = read.start_offset >= checkpoint.partition.end;
            if is_overtaken || !checkpoint.fits(bounds(&read)) {
                let why = if is_overtaken {
                    "retention removes its records faster than they are copied"
                } else {
                    "compaction changes it while it is copied"
                };
                self.pause(&mut retries, why).await?;
                let Some(newer) = self.checkpoint().await? else {
                    return Ok(None);
                };
                checkpoint = newer;
                writer = begin(&checkpoint);
            } else if !read.data.is_empty() {
                let batches = STANDARD.decode(read.data);
                let batches = batches.map_err(|error| self.failed(error))?;
                writer.add(&batches).await.map_err(local)?;
            } else if read.start_offset > offset {
                checkpoint.advance_start(read.start_offset);
                writer = begin(&checkpoint);
            } else {
                // The leader has applied a batch, but has no space to write it.
                let why = format!("its leader returns no records at offset {offset}");
                self.pause(&mut retries, &why).await?;
            }
        }
        let mut stored = writer.finish().await.map_err(local)?;
        stored.has_later_commits = checkpoint.has_later_commits(coordinator);
        Ok(Some(stored))
    }

    async fn pause(&self, retries: &mut u32, why: &str) -> Result<(), Error> {
        *retries += 1;
        if *retries > RETRIES_MAX {
            return Err(self.failed(why));
        }
        self.remote.clock.sleep(RETRY_PAUSE).await;
        Ok(())
    }

    fn is_skipped(&self) -> bool {
        self.errors
            .is_some_and(|errors| has_failed(&lock(errors), &self.partition.topic))
    }

    /// Errors of the storage always end the backup.
    fn or_skip<T>(&self, result: Result<Option<T>, Error>) -> Result<Option<T>, Error> {
        match (result, self.errors) {
            (Err(Error::Partition { message, .. }), Some(errors)) => {
                lock(errors).insert(self.partition.topic.clone(), message);
                Ok(None)
            }
            (result, _) => result,
        }
    }

    fn failed(&self, why: impl std::fmt::Display) -> Error {
        let (topic, number) = (&self.partition.topic, self.partition.partition);
        Error::Partition {
            message: format!("cannot back up partition {number} of topic {topic}: {why}"),
            hint: format!(
                "for a backup without it, use --exclude-topic {topic} or --without-topics"
            ),
        }
    }
}

fn bounds(read: &BackupRecords) -> CompactionBounds {
    CompactionBounds {
        done_end: read.compacted_offset_min,
        wanted: Compaction {
            end: read.compacted_offset_max,
            tombstones_end: read.tombstones_offset_max,
        },
    }
}

/// The chosen partitions of a backup and its archive, for a restore. They are not downloaded yet.
pub(crate) async fn find(
    storage: &Storage,
    manifest: &Manifest,
    until: Until,
    choice: &TopicChoice,
) -> Result<StoredTopics, Error> {
    let mut topics = StoredTopics::list(storage, manifest).await.map_err(local)?;
    if !choice.without_topics {
        topics
            .add_archive(manifest, until, None)
            .await
            .map_err(local)?;
    }
    choice.check(&names(&topics.partitions), "the backup")?;
    topics
        .partitions
        .retain(|partition| choice.includes(&partition.topic));
    let hint = "specify an older backup, or skip the topic with --exclude-topic";
    let checked = topics.check_complete();
    checked.map_err(|error| Error::local(error.to_string(), hint))?;
    Ok(topics)
}

/// Downloads and verifies all partitions of a backup, and their archive. Returns an error for each
/// corrupt one, and for a gap that no newer backup covers.
pub(crate) async fn verify(storage: &Storage, manifest: &Manifest) -> Result<Vec<String>, Error> {
    let mut topics = StoredTopics::list(storage, manifest).await.map_err(local)?;
    let mut own = topics.clone();
    let mut damaged = match topics.add_archive(manifest, Until::default(), None).await {
        Err(error @ backup::Error::Corrupt { .. }) => vec![error.to_string()],
        added => added.map(|()| Vec::new()).map_err(local)?,
    };
    // A restore that ends earlier needs the partitions that the archive has replaced.
    own.partitions
        .retain(|stored| !topics.partitions.contains(stored));
    damaged.extend(find_corruption(&own).await?);
    damaged.extend(find_corruption(&topics).await?);
    let all = manifests_of(storage, manifest.cluster)
        .await
        .map_err(local)?;
    let is_newest = all
        .iter()
        .all(|other| other.position() <= manifest.position());
    damaged.extend(topics.archive_gap.filter(|_| is_newest));
    Ok(damaged)
}

/// Downloads all partitions. Returns an error for each corrupt one.
pub(super) async fn find_corruption(topics: &StoredTopics) -> Result<Vec<String>, Error> {
    let mut damaged = Vec::new();
    for partition in &topics.partitions {
        let mut reader = topics.reader(partition);
        loop {
            match reader.next_part().await {
                Ok(Some(_)) => continue,
                Ok(None) => {}
                Err(error) if error.is_corruption() => damaged.push(error.to_string()),
                Err(error) => return Err(local(error)),
            }
            break;
        }
    }
    Ok(damaged)
}

/// The topics of `partitions`, without the one for the offsets of consumer groups.
pub fn names(partitions: &[StoredPartition]) -> BTreeSet<&str> {
    let names = partitions.iter().map(|partition| &*partition.topic);
    names.filter(|name| *name != OFFSETS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_of_groups_come_with_any_topic() {
        let chosen = |topics: &[&str], excluded: &[&str], without_topics| {
            let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
            let choice = TopicChoice {
                topics: owned(topics),
                excluded: owned(excluded),
                without_topics,
            };
            ["a", "b", OFFSETS].map(|name| choice.includes(name))
        };
        assert_eq!(chosen(&[], &[], false), [true, true, true]);
        assert_eq!(chosen(&["a"], &[], false), [true, false, true]);
        assert_eq!(chosen(&[], &["a"], false), [false, true, true]);
        assert_eq!(chosen(&[], &[], true), [false, false, false]);
    }
}
