//! Copies the data of a stack into a restore point, and sets its consumer groups back to one.
//!
//! The order of the copies is what makes a point consistent without stopping the stack:
//!
//! 1. the offsets of consumer groups,
//! 2. volumes and keys,
//! 3. the records of topics.
//!
//! A consumer writes before it commits, so its volume has the effects of all records before its
//! offset: it may repeat records, but skips none. A producer sends before it notes that, so what a
//! volume records as sent is in its topic.

use super::restore_topic::read_coordinator;
use super::topics::{self, Listed, TopicChoice};
use super::volume_copy::Copier;
use super::{Options, Repository, cut, images, point_keys, volumes};
use crate::local;
use crate::volumes::ExportMethod;
use ::topics::OFFSETS;
use api_types::Call;
use api_types::backup::BackupTopics;
use api_types::operations::{ListGroups, ListVolumes, ResetGroup, ShowGroup};
use api_types::params::{GROUP, NAME_PREFIX};
use api_types::streams::{ResetRequest, ResetTo};
use backup::Manifest;
use backup::archive::find_newest;
use backup::images::StoredLayer;
use backup::points::{Part, Point};
use backup::removal::{find_missing, withdraw};
use backup::tar_objects::TarObjects;
use backup::topics::StoredTopics;
use backup::volumes::StoredVolume;
use client::remote::{Error, Remote};
use rt::storage::Storage;
use service::restore::{key_prefix, topic_prefix};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stream::offsets::Offsets;

/// What goes into a new point, besides the topics and keys of its stack.
pub struct Contents {
    pub stack: String,
    /// The manifest, as far as it is known without the data.
    pub manifest: Manifest,
    pub point: Point,
    /// See [`Point::definition`].
    pub definition: Vec<u8>,
    pub definition_fingerprint: String,
    pub volumes: Vec<String>,
    /// References of uploaded images.
    pub images: BTreeSet<String>,
    /// Whether it has the records of a topic. It has the offsets of all.
    pub topics: TopicChoice,
    pub pause_max: Option<Duration>,
}

/// Copies the data into `repository`, which is that of the stack. No reader sees the point until
/// its manifest is passed to [`publish`].
pub async fn copy(
    remote: &Remote,
    repository: &Repository,
    contents: Contents,
) -> Result<Manifest, Error> {
    let storage = &repository.storage;
    let mut point = contents.point.clone();
    let mut manifest = Manifest {
        point: Some(Point::default()),
        ..contents.manifest.clone()
    };
    let name = manifest.object_name();
    let earlier = reusable_point(storage, &manifest).await?;

    let definition = store_definition(storage, &name, &contents, earlier.definition);
    point.definition = Some(definition.await?);
    if !contents.images.is_empty() {
        let wanted = BTreeMap::from_iter(contents.images.iter().map(|it| (it.clone(), true)));
        Box::pin(images::store(
            remote,
            storage,
            &mut manifest,
            &wanted,
            false,
        ))
        .await?;
    }

    let before = topics_of(remote, &contents.stack).await?;
    let offsets = topics::read_offsets(remote, &before.partitions).await?;

    Box::pin(store_volumes(remote, repository, &mut manifest, &contents)).await?;
    let prefix = key_prefix(&contents.stack);
    let (keys, key_count) =
        point_keys::store(remote, storage, &name, &prefix, earlier.keys).await?;
    point.keys = keys;
    point.key_count = key_count;

    // Topics that are new since the offsets were read have had no consumer before.
    let after = topics_of(remote, &contents.stack).await?;
    let offsets = offsets.unwrap_or_default();
    let listed = Listed {
        partitions: &after.partitions,
        topics: &after.topics,
        offsets: Some(&offsets),
    };
    let options = options_for(&after, &contents.topics);
    Box::pin(topics::store(
        remote,
        storage,
        &mut manifest,
        listed,
        &options,
    ))
    .await?;

    let left_out = options.topics.excluded.iter();
    point
        .lacks
        .extend(left_out.map(|name| format!("topic {name}")));
    point.lacks.extend(manifest.failures().into_keys());
    point.ended_ms = remote.clock.wall_ms();
    manifest.point = Some(point);
    Ok(manifest)
}

/// Makes a point visible. Fails if a pruner has taken one of its objects meanwhile.
pub async fn publish(repository: &Repository, manifest: &Manifest) -> Result<(), Error> {
    let storage = &repository.storage;
    backup::points::store(storage, manifest)
        .await
        .map_err(local)?;

    if let Some(object) = find_missing(storage, manifest).await.map_err(local)? {
        withdraw(storage, &manifest.object_name())
            .await
            .map_err(local)?;
        return Err(local(format!("pruning has removed its object {object}")));
    }
    Ok(())
}

/// The contents of [`Point::definition`].
pub async fn read_definition(repository: &Repository, point: &Point) -> Result<Vec<u8>, Error> {
    let part = point.definition.as_ref();
    let stored = &part
        .ok_or_else(|| local("the restore point has no release"))?
        .stored;

    let mut objects = stored.objects(&repository.storage);
    let mut definition = Vec::new();
    while let Some(object) = objects.read(&stored.archive).await.map_err(local)? {
        definition.extend_from_slice(&object);
    }
    Ok(definition)
}

/// Sets each consumer group of a stack back to its offsets in a point, where it is ahead of them.
/// It leaves out the `restored` topics. Fails while such a group has members, as it has for a
/// while after they were killed.
pub async fn rewind_groups(
    remote: &Remote,
    repository: &Repository,
    manifest: &Manifest,
    stack: &str,
    restored: &[String],
) -> Result<(), Error> {
    let now = topics_of(remote, stack).await?;
    if now
        .topics
        .iter()
        .all(|topic| restored.contains(&topic.name))
    {
        return Ok(());
    }
    let stored = stored_offsets(repository, manifest, &now).await?;

    let call = Call::<ListGroups>::new().with(&NAME_PREFIX, topic_prefix(stack));
    for group in remote.list(call).await?.0.groups {
        let call = Call::<ShowGroup>::new().with(&GROUP, group.name.clone());
        for read in remote.call(call).await?.0.offsets {
            let place = (group.name.clone(), read.topic.clone(), read.partition);
            let to = match (stored.get(&place), read.offset) {
                _ if restored.contains(&read.topic) => continue,
                (_, None) => continue,
                (Some(&then), Some(offset)) if offset <= then => continue,
                (Some(&then), Some(_)) => ResetTo::Offset(then),
                (None, Some(_)) => ResetTo::Start,
            };

            let request = ResetRequest {
                to,
                topic: Some(read.topic),
                partitions: vec![read.partition],
                dry_run: false,
            };
            let call = Call::<ResetGroup>::new().with(&GROUP, group.name.clone());
            remote.call(call.body(&request)).await?;
        }
    }
    Ok(())
}

/// The offsets of a point by group, topic and partition. A topic that was created again since then
/// has none.
async fn stored_offsets(
    repository: &Repository,
    manifest: &Manifest,
    now: &BackupTopics,
) -> Result<BTreeMap<(String, String, u32), i64>, Error> {
    let topics = StoredTopics::list(&repository.storage, manifest).await;
    let coordinator = read_coordinator(&topics.map_err(local)?).await?;
    let ids = now.topics.iter().map(|topic| topic.id).collect();

    let mut offsets = BTreeMap::new();
    for group in Offsets::load(&coordinator.offsets)
        .page(None, ids, usize::MAX)
        .groups
    {
        for commit in group.commits {
            let place = (
                group.name.clone(),
                commit.topic,
                commit.partition.cast_unsigned(),
            );
            offsets.insert(place, commit.committed.offset);
        }
    }
    Ok(offsets)
}

/// The topics of a stack. If it has any, the partitions include that of the offsets.
async fn topics_of(remote: &Remote, stack: &str) -> Result<BackupTopics, Error> {
    let mut listed = cut::list(remote).await?;
    let prefix = topic_prefix(stack);
    listed
        .topics
        .retain(|topic| topic.name.starts_with(&prefix));

    let has_topics = !listed.topics.is_empty();
    listed.partitions.retain(|partition| {
        partition.topic.starts_with(&prefix) || partition.topic == OFFSETS && has_topics
    });
    Ok(listed)
}

/// Leaves out the topics that the schedule does, and those that a restore has left unfinished.
fn options_for(listed: &BackupTopics, choice: &TopicChoice) -> Options {
    let partitions = listed.partitions.iter().filter(|it| it.topic != OFFSETS);
    let left_out = partitions.filter(|it| !choice.includes(&it.topic) || it.restore.is_some());
    let excluded = BTreeSet::from_iter(left_out.map(|partition| partition.topic.clone()));

    let mut options = Options::default();
    options.topics.excluded = excluded.into_iter().collect();
    options
}

/// The newest point, without the parts that are gone or have another key.
async fn reusable_point(storage: &Storage, new: &Manifest) -> Result<Point, Error> {
    let newest = find_newest(storage, new.cluster, |_| true).await;
    let Some(newest) = newest.map_err(local)? else {
        return Ok(Point::default());
    };

    let is_intact = find_missing(storage, &newest)
        .await
        .map_err(local)?
        .is_none();
    let is_reusable = is_intact && newest.storage_key == new.storage_key;
    Ok(newest.point.filter(|_| is_reusable).unwrap_or_default())
}

async fn store_definition(
    storage: &Storage,
    point: &str,
    contents: &Contents,
    earlier: Option<Part>,
) -> Result<Part, Error> {
    let fingerprint = contents.definition_fingerprint.clone();
    if let Some(same) = earlier.filter(|earlier| earlier.fingerprint == fingerprint) {
        return Ok(same);
    }

    let mut objects = TarObjects::new(storage, point, "definition");
    objects.write(&contents.definition).await.map_err(local)?;
    let stored = StoredLayer {
        backup: point.to_owned(),
        archive: objects.finish().await.map_err(local)?,
    };
    Ok(Part {
        fingerprint,
        stored,
    })
}

/// A point without one of its volumes would restore a mixture, so each failure is an error.
async fn store_volumes(
    remote: &Remote,
    repository: &Repository,
    manifest: &mut Manifest,
    contents: &Contents,
) -> Result<(), Error> {
    if contents.volumes.is_empty() {
        return Ok(());
    }
    let mut listed = remote.list(Call::<ListVolumes>::new()).await?.0.volumes;
    listed.retain(|volume| contents.volumes.contains(&volume.name));
    if listed.len() < contents.volumes.len() {
        return Err(local("a volume was removed meanwhile"));
    }

    manifest.volumes = Vec::from_iter(listed.iter().map(|it| StoredVolume::new(&it.name)));
    let copier = Copier::new(remote, repository, manifest, false).await?;
    let method = ExportMethod::Snapshot {
        pause_max: contents.pause_max,
    };
    for group in volumes::groups(&listed) {
        Box::pin(copier.copy_group(&mut manifest.volumes, &group, method)).await;
        for StoredVolume { name, error, .. } in &manifest.volumes {
            if let Some(why) = error {
                return Err(local(format!("volume {name}: {why}")));
            }
        }
    }
    Ok(())
}
