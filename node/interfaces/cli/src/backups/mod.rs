//! `backup`: creates, lists, verifies and restores backups, with [`operator::backups`]. Restoring
//! needs the operating system and is done by the [host](crate::context::Host).

pub mod args;
pub mod loss;
mod output;
mod restic;
pub mod restore;
mod retention;
mod schedule;
mod storage;
pub mod total_loss;

#[cfg(test)]
mod archive_tests;
pub mod volumes;

pub(crate) use storage::open;

use crate::backups::args::{Backup, KeySource, StorageArgs};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, Output};
use api_types::Call;
use api_types::operations::ForgetArchive;
use backup::archive::list;
use backup::fetched::{FetchedBackup, Until};
use backup::log::list_log;
use backup::records::list_parts;
use backup::usage::Usage;
use base::types::Index;
use client::remote::Remote;
use cluster_types::retention::Retention;
use operator::backups::archive::Archive;
use operator::backups::fetch::{self, Selection};
use operator::backups::restore_topic::RestoreTopic;
use operator::backups::restore_volumes::{Restore, verify};
use operator::backups::topics::TopicChoice;
use operator::backups::volumes::VolumeChoice;
use operator::backups::{self, Options, Repository, adopt, newest_entry};
use serde_json::json;
use std::sync::Arc;
use storage::{open_for_writing, open_with, recovery_keys, temp_parent};

/// Follows a new recovery key on stderr, so that a file gets only the key.
const KEY_NOTE: &str = "\
This is the recovery key. It will not be shown again, and the cluster does not store it.
Keep it outside the cluster: after a total loss, nothing else decrypts your backups.
";

pub async fn run(
    verb: Backup,
    remote: impl Fn() -> Result<Remote, Error>,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Backup::Create {
            place,
            retention,
            keep,
            without_secrets,
            node,
            tag,
            full,
            contents,
        } => {
            let (topics, volumes) = (contents.topics, contents.volumes);
            let options = Options {
                node,
                tag,
                retention: retention
                    .if_given()?
                    .or(keep.map(|count| Retention::of_count(count, 0))),
                is_full: full,
                skips_unavailable_topics: false,
                without_images: volumes.without_images,
                without_secrets,
                topics: topics.into(),
                volumes: VolumeChoice {
                    volumes: volumes.volumes,
                    all_volumes: volumes.all_volumes,
                    without_volumes: volumes.without_volumes,
                    pause_max: volumes.max_pause,
                    delay_max: None,
                },
            };
            let remote = remote()?;
            let created = match open_for_writing(&place, context).await {
                Ok(repository) => Box::pin(backups::create(&remote, &repository, &options)).await,
                Err(error @ Error::Usage { .. }) => return Err(error),
                Err(error) => Err(error),
            };
            schedule::report(remote, &backups::report(&created)).await;
            output::created(&created?)
        }
        Backup::Schedule(verb) => Box::pin(schedule::run(verb, remote()?, context)).await?,
        Backup::RestoreImages { name, place } => {
            let storage = open(&place, &remote, context).await?.storage;
            let remote = remote()?;
            let progress = |line: &str| context.note(line);
            let restoring = backups::images::restore(&remote, &storage, name, &progress);
            volumes::restored("image", Box::pin(restoring).await?)
        }
        Backup::RestoreVolumes {
            name,
            place,
            volumes,
            replace,
            into,
        } => {
            let restore = Restore {
                remote: &remote()?,
                repository: &open(&place, &remote, context).await?,
                volumes,
                replace,
                into,
                progress: &|line| context.note(line),
            };
            volumes::restored("volume", restore.run(name).await?)
        }
        Backup::ResticEnv {
            volume,
            place,
            backup,
            stack,
            point,
        } => {
            let mut location = storage::location(place.storage.as_ref(), context)?.clone();
            let mut repository = open(&place, &remote, context).await?;
            if let Some(stack) = &stack {
                service::check::name("the stack's name", stack)
                    .map_err(|why| Error::usage(why, ""))?;
                location = format!(
                    "{}/{}",
                    location.trim_end_matches('/'),
                    backup::points::dir_of(stack)
                );
                repository = repository.of_stack(stack);
            }

            let is_chosen = |name: &str| {
                let index = backup::manifest::parse_name(name).map(|it| it.index.0);
                backup.as_ref().is_none_or(|wanted| wanted == name)
                    && (point.is_none() || point == index)
            };
            restic::environment(&repository, &location, &volume, is_chosen, context).await?
        }
        Backup::RestoreTopic {
            topic,
            place,
            partition,
            into,
            replace,
            backup,
            to_time,
        } => {
            let restore = RestoreTopic {
                stopped_groups: None,
                remote: &remote()?,
                repository: &open(&place, &remote, context).await?,
                backup,
                until: Until {
                    entry: None,
                    time_ms: to_time,
                },
                into: into.unwrap_or_else(|| topic.clone()),
                topic,
                partition,
                replace,
                progress: &|line| context.note(line),
            };
            output::restored_topic(&restore.into, &Box::pin(restore.run()).await?)
        }
        Backup::Archive { forget: true, .. } => {
            let json = remote()?.send(Call::<ForgetArchive>::new()).await?;
            CommandOutput::new(
                json,
                "the cluster no longer expects an archive\n".to_owned(),
            )
        }
        Backup::Archive {
            forget: false,
            without_images,
            place,
            interval,
            once,
            without_secrets,
            topics,
        } => {
            let archive = Archive {
                remote: &remote()?,
                repository: &open_for_writing(&place, context).await?,
                interval,
                once,
                backups: Options {
                    without_images,
                    without_secrets,
                    topics: topics.into(),
                    ..Options::default()
                },
                progress: &|line| context.note(line),
                on_backup: &|created| context.err(&output::created(created).text),
            };
            output::archived(&archive.run().await?)
        }
        Backup::Prune {
            place,
            retention,
            dry_run,
        } => {
            let policy = retention.explicit_policy()?;
            let repository = open(&place, &remote, context).await?;
            Box::pin(retention::prune(&repository, policy, dry_run)).await?
        }
        Backup::Ls { place } => {
            let storage = open(&place, &remote, context).await?.storage;
            let local = |error: backup::Error| Error::local(error.to_string(), "");
            let log = list_log(&storage).await.map_err(local)?;
            let records = list_parts(&storage).await.map_err(local)?;
            let listed = list(&storage).await.map_err(local)?;
            let usage = Usage::measure(&storage, &listed, context.env.clock.wall_ms()).await;
            output::listing(&listed, &log, &records, usage.map_err(local)?)
        }
        Backup::Verify { name, place } => {
            output::verified(&fetch::verify(&open(&place, &remote, context).await?, name).await?)
        }
        Backup::Restore {
            name,
            place,
            config,
            without_secrets,
            adopt_workers,
            to_entry,
            to_time,
            topics,
        } => {
            let until = Until {
                entry: to_entry.map(Index),
                time_ms: to_time,
            };
            // The configuration first: an error in it must not cost a download.
            let config = Box::new(crate::daemons::config::of_file(config, context)?);
            let selection = Selection {
                name,
                until,
                topics: topics.into(),
            };
            let (_, mut backup) =
                fetch(selection, &place, without_secrets, &remote, context).await?;
            // A restore needs no endpoints.
            if let Ok(remote) = remote() {
                backup.cluster_entry = newest_entry(remote, &backup.manifest).await;
            }
            return context
                .host(HostCommand::Restore {
                    config,
                    backup,
                    adopt_workers,
                    output,
                })
                .await;
        }
        Backup::Drill {
            name,
            place,
            without_secrets,
            topics,
        } => {
            let began = context.env.clock.now();
            let is_newest = name.is_none();
            let selection = Selection {
                name,
                until: Until::default(),
                topics: topics.into(),
            };
            let (repository, mut backup) =
                fetch(selection, &place, without_secrets, &remote, context).await?;
            let mut damaged_volumes = verify(&repository, &backup.manifest).await;
            if is_newest {
                let verifying =
                    backups::points::verify_newest(&repository, backup.manifest.cluster);
                damaged_volumes.extend(Box::pin(verifying).await?);
            }
            let fetch_time = context.env.clock.now().since(began);
            backup.cluster_entry = newest_entry(remote()?, &backup.manifest).await;
            return context
                .host(HostCommand::Drill {
                    backup,
                    fetch_time,
                    damaged_volumes,
                    output,
                })
                .await;
        }
        Backup::Key { replace } => {
            let key = backups::create_key(replace, &remote()?, &context.env).await?;
            let (shown, public_key) = (key.to_text(), key.pair().public().to_string());
            let text = format!("{}\n", *shown);
            let json = json!({ "recovery_key": *shown, "public_key": public_key });
            context.print(output, &CommandOutput::new(json, text))?;
            context.err(KEY_NOTE);
            return Ok(Exit::Ok);
        }
        Backup::Adopt { from, yes } => {
            output::adoption(&adopt::run(from, yes, &remote()?).await?, yes)
        }
    };
    context.print(output, &answer)
}

/// Creates a backup in a temporary directory, and fetches it from there.
pub(crate) async fn temporary_copy(
    remote: &Remote,
    temp_dir: Option<String>,
    key: &KeySource,
    topics: TopicChoice,
    context: &Context,
) -> Result<FetchedBackup, Error> {
    let mut place = StorageArgs {
        storage: None,
        temp_dir,
        recovery_key_file: None,
    };
    let storage = backups::temp_dir(temp_parent(&place, context))?;
    place.storage = Some(storage.path().display().to_string());
    let options = Options {
        without_secrets: key.without_secrets,
        without_images: true,
        topics: topics.clone(),
        volumes: VolumeChoice {
            without_volumes: true,
            ..VolumeChoice::default()
        },
        ..Options::default()
    };
    let keys = recovery_keys(key.recovery_key_file.as_ref(), context)?;
    let repository = open_for_writing(&place, context).await?;
    backups::create(remote, &repository, &options).await?;
    let selection = Selection {
        topics,
        ..Selection::default()
    };
    let keys = (!key.without_secrets).then_some(&keys[..]);
    let mut backup = fetch::fetch(&repository, selection, keys).await?;
    backup.dirs.push(Arc::new(storage));
    Ok(backup)
}

/// Downloads a backup for a restore.
async fn fetch(
    selection: Selection,
    place: &StorageArgs,
    without_secrets: bool,
    remote: impl FnOnce() -> Result<Remote, Error>,
    context: &Context,
) -> Result<(Repository, FetchedBackup), Error> {
    let keys = recovery_keys(place.recovery_key_file.as_ref(), context)?;
    let repository = open_with(place, &keys, remote, context).await?;

    let keys = (!without_secrets).then_some(&keys[..]);
    let backup = Box::pin(fetch::fetch(&repository, selection, keys)).await?;
    Ok((repository, backup))
}
