//! Keeps consumers from skipping records when a volume goes back to a backup.
//!
//! The volume loses the effects of all records after the backup, but the committed offsets stay, or
//! come back from the archive. A backup reads its offsets before its volumes, so a group that
//! returns to those offsets may repeat records, but skips none.

use super::points::rewind_groups;
use super::{Repository, reason};
use ::topics::OFFSETS;
use api_types::Call;
use api_types::operations::ListGroups;
use api_types::params::NAME_PREFIX;
use api_types::volumes::VolumeInfo;
use backup::Manifest;
use client::remote::{Error, Remote};
use service::Spec;
use service::builtin::Builtin;
use service::restore::topic_prefix;
use std::collections::BTreeSet;

/// What the consumer groups of all built-in services begin with.
const STACK_PREFIX: &str = "_stack.";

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

    rewind_groups(remote, repository, backup, stack, &[]).await?;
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
