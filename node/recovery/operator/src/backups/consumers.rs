//! Keeps consumers from skipping records when a volume goes back to a backup or a restore point.
//!
//! The volume loses the effects of all records after the backup, but the committed offsets stay, or
//! come back from the archive. A backup reads its offsets before its volumes, so a group that
//! returns to those offsets may repeat records, but skips none.

use super::points::topics_of;
use super::restore_topic::{read_checkpoint, read_coordinator};
use super::{Repository, reason, topics};
use crate::local;
use ::topics::OFFSETS;
use api_types::Call;
use api_types::backup::BackupTopics;
use api_types::operations::{ListGroups, ResetGroup, ShowGroup};
use api_types::params::{GROUP, NAME_PREFIX};
use api_types::streams::{ResetRequest, ResetTo};
use api_types::volumes::VolumeInfo;
use backup::Manifest;
use backup::topics::{StoredPartition, StoredTopics};
use client::remote::{Error, Remote};
use service::Spec;
use service::builtin::Builtin;
use service::restore::topic_prefix;
use std::collections::{BTreeMap, BTreeSet};
use stream::offsets::Offsets;

/// What the consumer groups of all built-in services begin with.
const STACK_PREFIX: &str = "_stack.";

/// The topics of a stack in which its groups are rewound.
#[derive(Clone, Copy)]
pub enum Topics<'a> {
    /// The `restored` ones have just got the records of the manifest, perhaps under a new id.
    All {
        restored: &'a [String],
    },
    Only(&'a str),
}

/// Sets each consumer group of a stack back to its offsets in `manifest`, where it is ahead of
/// them, and to the start where it had none. Fails while such a group has members, as it has for a
/// while after they were killed.
pub async fn rewind_groups(
    remote: &Remote,
    repository: &Repository,
    manifest: &Manifest,
    stack: &str,
    topics: Topics<'_>,
) -> Result<(), Error> {
    let (only, restored) = match topics {
        Topics::All { restored } => (None, restored),
        Topics::Only(name) => (Some(name), &[][..]),
    };
    let is_wanted = |topic: &str| only.is_none_or(|only| only == topic);

    let mut now = topics_of(remote, stack).await?;
    now.topics.retain(|topic| is_wanted(&topic.name));
    if now.topics.is_empty() {
        return Ok(());
    }
    let stored = Box::pin(stored_offsets(remote, repository, manifest, &now, restored)).await?;

    let call = Call::<ListGroups>::new().with(&NAME_PREFIX, topic_prefix(stack));
    for group in remote.list(call).await?.0.groups {
        let call = Call::<ShowGroup>::new().with(&GROUP, group.name.clone());
        for read in remote.call(call).await?.0.offsets {
            let place = (group.name.clone(), read.topic.clone(), read.partition);
            let to = match (stored.get(&place), read.offset) {
                _ if !is_wanted(&read.topic) => continue,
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

/// The offsets in `manifest` by group, topic and partition, as far as they refer to the records
/// that the topics have `now`. A topic that was created again since then has none.
async fn stored_offsets(
    remote: &Remote,
    repository: &Repository,
    manifest: &Manifest,
    now: &BackupTopics,
    restored: &[String],
) -> Result<BTreeMap<(String, String, u32), i64>, Error> {
    let topics = StoredTopics::list(&repository.storage, manifest).await;
    let topics = topics.map_err(local)?;
    let coordinator = read_coordinator(&topics).await?;

    let (restored, kept): (Vec<_>, Vec<_>) = now
        .topics
        .iter()
        .partition(|it| restored.contains(&it.name));
    let definitions = topics.definitions.iter();
    let sources = definitions.filter(|stored| restored.iter().any(|it| it.name == stored.name));
    let ids = kept.iter().map(|topic| topic.id);
    let ids = Vec::from_iter(ids.chain(sources.map(|stored| stored.id)));
    let groups = Offsets::load(&coordinator.offsets).page(None, ids, usize::MAX);

    let mut forks = BTreeMap::new();
    for stored in &topics.partitions {
        if kept.iter().any(|topic| topic.name == stored.topic) {
            let fork = find_fork(remote, manifest, &topics, stored, now).await?;
            forks.extend(fork.map(|offset| ((stored.topic.as_str(), stored.partition), offset)));
        }
    }

    let mut offsets = BTreeMap::new();
    for group in groups.groups {
        for commit in group.commits {
            let partition = commit.partition.cast_unsigned();
            let fork = forks.get(&(commit.topic.as_str(), partition)).copied();
            let offset = commit.committed.offset.min(fork.unwrap_or(i64::MAX));
            offsets.insert((group.name.clone(), commit.topic, partition), offset);
        }
    }
    Ok(offsets)
}

/// The offset from which a partition has other records than those that were `stored`. That happens
/// when an earlier restore took it back, and new records have reused the offsets.
async fn find_fork(
    remote: &Remote,
    manifest: &Manifest,
    topics: &StoredTopics,
    stored: &StoredPartition,
    now: &BackupTopics,
) -> Result<Option<i64>, Error> {
    let mut partitions = now.partitions.iter();
    let found = partitions.find(|it| it.topic == stored.topic && it.partition == stored.partition);
    // Each restore gives a partition a new group, or a new cluster.
    let is_same = |group| manifest.cluster == now.cluster_id && stored.group.0 == group;
    let Some(partition) = found.filter(|partition| !is_same(partition.group)) else {
        return Ok(None);
    };

    let present = topics::read_present(remote, partition).await?;
    let present = present.ok_or_else(|| local(format!("topic {} was removed", stored.topic)))?;
    let last_epoch = present.partition.end_of_epoch(stored.last_epoch);
    if last_epoch.is_some_and(|(epoch, end)| epoch == stored.last_epoch && end >= stored.end_offset)
    {
        return Ok(None);
    }

    let then = read_checkpoint(topics, stored).await?;
    Ok(Some(then.partition.common_end(&present.partition)))
}

/// The stacks that own or mount the volume `name`, and have a built-in Kafka now or in `backup`.
pub(super) fn consuming_stacks(
    name: &str,
    volume: Option<&VolumeInfo>,
    specs: &[Spec],
    backup: &Manifest,
) -> BTreeSet<String> {
    let users = specs.iter().filter(|it| it.uses_volume(name, it.replicas));
    let mut stacks = BTreeSet::from_iter(users.filter_map(|spec| spec.stack.clone()));
    stacks.extend(volume.and_then(|volume| volume.stack.clone()));

    stacks.retain(|stack| {
        let mut own = specs.iter().filter(|it| it.stack.as_ref() == Some(stack));
        let mut stored = backup.topics.iter().flat_map(|it| &it.definitions);
        own.any(|spec| spec.builtin == Some(Builtin::Kafka))
            || stored.any(|topic| topic.name.starts_with(&topic_prefix(stack)))
    });
    stacks
}

/// Sets the groups of `stack` back to their offsets in `backup`. Returns whether it has any.
///
/// Refuses while they could commit again before the volume is replaced: while one has members, or
/// while tasks still use the present files (`is_in_use`).
pub(super) async fn rewind(
    remote: &Remote,
    repository: &Repository,
    backup: &Manifest,
    stack: &str,
    is_in_use: bool,
) -> Result<bool, Error> {
    let call = Call::<ListGroups>::new().with(&NAME_PREFIX, topic_prefix(stack));
    let groups = remote.list(call).await?.0.groups;
    if groups.is_empty() {
        return Ok(false);
    }

    let obstacle = match groups.iter().find(|group| group.members > 0) {
        Some(group) => Some(format!("group {} has members", group.name)),
        None => is_in_use.then(|| "tasks use the volume".to_owned()),
    };
    if let Some(obstacle) = obstacle {
        let message = format!(
            "the consumers of stack {stack} would skip records, and cannot be rewound while \
             {obstacle}: run `seaworthy stack stop {stack}`, repeat this command, and start the \
             stack again; a member that was killed stays until its session expires"
        );
        return Err(Error::local(message, ""));
    }

    rewind_groups(
        remote,
        repository,
        backup,
        stack,
        Topics::All { restored: &[] },
    )
    .await?;
    Ok(true)
}

/// A warning that names the groups outside of stacks. Nothing says which volumes they write to.
pub(super) async fn warn_of_other_groups(remote: &Remote, backup: &Manifest) -> Option<String> {
    let stored = &backup.topics.as_ref()?.partitions;
    if stored.iter().all(|partition| partition.topic != OFFSETS) {
        return None;
    }

    let names = match remote.list(Call::<ListGroups>::new()).await {
        Ok((listed, _)) => {
            let names = listed.groups.into_iter().map(|group| group.name);
            Vec::from_iter(names.filter(|name| !name.starts_with(STACK_PREFIX))).join(", ")
        }
        Err(error) => format!("cannot list them ({})", reason(&error)),
    };
    (!names.is_empty()).then(|| {
        format!(
            "WARNING: consumer groups outside of stacks keep their offsets: {names}. One that \
             writes to a restored volume skips records, unless you rewind it with `seaworthy group \
             reset-offsets`"
        )
    })
}
