//! Copies the data of a stack into a restore point.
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

use super::topics::{self, Listed, TopicChoice};
use super::volume_copy::Copier;
use super::{Options, Repository, cut, images, point_keys, restore_volumes, volumes};
use crate::local;
use crate::volumes::ExportMethod;
use ::topics::OFFSETS;
use api_types::Call;
use api_types::backup::BackupTopics;
use api_types::operations::ListVolumes;
use backup::Manifest;
use backup::archive::find_newest;
use backup::images::StoredLayer;
use backup::points::{Part, Point};
use backup::removal::{find_missing, withdraw};
use backup::tar_objects::TarObjects;
use backup::topics::StoredTopics;
use backup::volumes::StoredVolume;
use base::types::ClusterId;
use client::remote::{Error, Remote};
use rt::storage::Storage;
use service::restore::{key_prefix, topic_prefix};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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
    /// It has the records of these in any case.
    pub required_topics: Vec<String>,
    /// See [`Options::is_full`].
    pub is_full: bool,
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
    let earlier = if contents.is_full {
        Point::default()
    } else {
        reusable_point(storage, &manifest).await?
    };

    let definition = store_definition(storage, &name, &contents, earlier.definition);
    point.definition = Some(definition.await?);
    if !contents.images.is_empty() {
        let wanted = BTreeMap::from_iter(contents.images.iter().map(|it| (it.clone(), true)));
        Box::pin(images::store(
            remote,
            storage,
            &mut manifest,
            &wanted,
            contents.is_full,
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
    let options = options_for(&after, &contents);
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

/// Reads the newest point of each stack of `cluster`, as a total loss would. Returns an error for
/// each corrupt part.
pub async fn verify_newest(whole: &Repository, cluster: ClusterId) -> Result<Vec<String>, Error> {
    let mut errors = Vec::new();
    for stack in backup::points::stacks(&whole.storage)
        .await
        .map_err(local)?
    {
        let repository = whole.of_stack(&stack);
        let newest = find_newest(&repository.storage, cluster, |_| true).await;
        let Some(manifest) = newest.map_err(local)? else {
            continue;
        };

        let mut found = find_corrupt_builtins(&repository, &manifest).await?;
        found.extend(Box::pin(restore_volumes::verify(&repository, &manifest)).await);
        errors.extend(found.iter().map(|why| {
            format!(
                "restore point {} of stack {stack}: {why}; run `seaworthy stack backup {stack} --full`",
                manifest.index
            )
        }));
    }
    Ok(errors)
}

/// Reads the release, the keys and the topics of a point. Returns an error for each corrupt part.
pub async fn find_corrupt_builtins(
    repository: &Repository,
    manifest: &Manifest,
) -> Result<Vec<String>, Error> {
    let storage = &repository.storage;
    let stored = StoredTopics::list(storage, manifest).await.map_err(local)?;
    let mut errors = topics::find_corruption(&stored).await?;

    for part in manifest.point.iter().flat_map(Point::parts) {
        errors.extend(find_corrupt_part(storage, part).await?);
    }
    Ok(errors)
}

async fn find_corrupt_part(storage: &Storage, part: &StoredLayer) -> Result<Option<String>, Error> {
    let mut objects = part.objects(storage);
    loop {
        match objects.read(&part.archive).await {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(None),
            Err(error) if error.is_corruption() => return Ok(Some(error.to_string())),
            Err(error) => return Err(local(error)),
        }
    }
}

/// The topics of a stack. If it has any, the partitions include that of the offsets.
pub(super) async fn topics_of(remote: &Remote, stack: &str) -> Result<BackupTopics, Error> {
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
fn options_for(listed: &BackupTopics, contents: &Contents) -> Options {
    let is_chosen = |topic: &String| {
        contents.topics.includes(topic) || contents.required_topics.contains(topic)
    };
    let partitions = listed.partitions.iter().filter(|it| it.topic != OFFSETS);
    let left_out = partitions.filter(|it| !is_chosen(&it.topic) || it.restore.is_some());
    let excluded = BTreeSet::from_iter(left_out.map(|partition| partition.topic.clone()));

    let mut options = Options {
        is_full: contents.is_full,
        ..Options::default()
    };
    options.topics.excluded = excluded.into_iter().collect();
    options
}

/// The newest point, without the parts that are gone, corrupt, or have another key.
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
    let mut point = newest.point.filter(|_| is_reusable).unwrap_or_default();

    for part in [&mut point.definition, &mut point.keys] {
        if let Some(Part { stored, .. }) = part
            && find_corrupt_part(storage, stored).await?.is_some()
        {
            *part = None;
        }
    }
    Ok(point)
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
    let copier = Copier::new(remote, repository, manifest, contents.is_full).await?;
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
