//! `backup`: creates, lists, verifies and restores backups, with [`operator::backups`]. Restoring
//! needs the operating system and is done by the [host](crate::context::Host).

pub mod args;
pub mod loss;
mod output;
pub mod restore;
mod schedule;

#[cfg(test)]
mod archive_tests;
pub mod volumes;

use crate::backups::args::{Backup, KeySource, StorageArgs};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, Output};
use api_types::Call;
use api_types::operations::ForgetArchive;
use backup::archive::list;
use backup::fetched::{FetchedBackup, Until};
use backup::log::list_log;
use backup::records::list_parts;
use base::types::Index;
use client::remote::Remote;
use operator::backups::archive::Archive;
use operator::backups::fetch::{self, Selection};
use operator::backups::restore_topic::RestoreTopic;
use operator::backups::topics::TopicChoice;
use operator::backups::volumes::{Restore, VolumeChoice, verify};
use operator::backups::{self, Options, Repository, adopt, newest_entry};
use secrets::recovery::{PREFIX, RecoveryKey};
use serde_json::json;
use std::sync::Arc;

/// The variable with the default storage.
const STORAGE_VARIABLE: &str = "SEAWORTHY_BACKUP_STORAGE";
/// The variable with the recovery key.
const KEY_VARIABLE: &str = "SEAWORTHY_RECOVERY_KEY";
/// Follows a new recovery key on stderr, so that a file gets only the key.
const KEY_NOTE: &str = "\
This is the recovery key. It will not be shown again, and the cluster does not store it.
Keep it outside the cluster: after a total loss, it decrypts the secrets in all later backups.
";

pub async fn run(
    verb: Backup,
    remote: impl FnOnce() -> Result<Remote, Error>,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Backup::Create {
            place,
            keep,
            node,
            tag,
            full,
            contents,
        } => {
            let (topics, volumes) = (contents.topics, contents.volumes);
            let options = Options {
                node,
                tag,
                keep,
                is_full: full,
                skips_unavailable_topics: false,
                without_images: volumes.without_images,
                without_secrets: contents.without_secrets,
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
            let created = match open(&place, true, context) {
                Ok(repository) => Box::pin(backups::create(&remote, &repository, &options)).await,
                Err(error @ Error::Usage { .. }) => return Err(error),
                Err(error) => Err(error),
            };
            schedule::report(remote, &backups::report(&created)).await;
            output::created(&created?)
        }
        Backup::Schedule(verb) => Box::pin(schedule::run(verb, remote()?, context)).await?,
        Backup::RestoreImages { name, place } => {
            let (remote, storage) = (remote()?, open(&place, false, context)?.storage);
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
                storage: &open(&place, false, context)?.storage,
                volumes,
                replace,
                into,
                progress: &|line| context.note(line),
            };
            volumes::restored("volume", restore.run(name).await?)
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
                remote: &remote()?,
                repository: &open(&place, false, context)?,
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
                repository: &open(&place, true, context)?,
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
        Backup::Ls { place } => {
            let storage = open(&place, false, context)?.storage;
            let local = |error: backup::Error| Error::local(error.to_string(), "");
            let log = list_log(&storage).await.map_err(local)?;
            let records = list_parts(&storage).await.map_err(local)?;
            output::listing(&list(&storage).await.map_err(local)?, &log, &records)
        }
        Backup::Verify { name, place } => {
            output::verified(&fetch::verify(&open(&place, false, context)?, name).await?)
        }
        Backup::Restore {
            name,
            place,
            config,
            key,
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
            let mut backup = fetch(selection, &place, &key, context).await?;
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
            key,
            topics,
        } => {
            let began = context.env.clock.now();
            let selection = Selection {
                name,
                until: Until::default(),
                topics: topics.into(),
            };
            let mut backup = fetch(selection, &place, &key, context).await?;
            let damaged_volumes =
                verify(&open(&place, false, context)?.storage, &backup.manifest).await;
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
    backups::create(remote, &open(&place, true, context)?, &options).await?;
    let selection = Selection {
        topics,
        ..Selection::default()
    };
    let mut backup = fetch(selection, &place, key, context).await?;
    backup.dirs.push(Arc::new(storage));
    Ok(backup)
}

/// The storage of backups that flags and variables select.
pub(crate) fn open(
    place: &StorageArgs,
    writes: bool,
    context: &Context,
) -> Result<Repository, Error> {
    let location = location(place.storage.as_ref(), context)?;
    Ok(Repository {
        storage: context.storage(location, writes)?,
        keys: Default::default(),
        temp_parent: temp_parent(place, context).to_owned(),
        env: context.env.clone(),
    })
}

fn location<'a>(flag: Option<&'a String>, context: &'a Context) -> Result<&'a String, Error> {
    flag.or(context.variables.get(STORAGE_VARIABLE))
        .ok_or_else(|| {
            let hint = format!(
                "use --storage DIR or --storage s3://BUCKET/PREFIX, or set {STORAGE_VARIABLE}; \
                 `seaworthy backup schedule show` prints the storage of the schedule"
            );
            Error::usage("missing --storage", hint)
        })
}

fn temp_parent<'a>(place: &'a StorageArgs, context: &'a Context) -> &'a str {
    let variable = context.variables.get("TMPDIR").map(String::as_str);
    place.temp_dir.as_deref().or(variable).unwrap_or("/tmp")
}

async fn fetch(
    selection: Selection,
    place: &StorageArgs,
    key: &KeySource,
    context: &Context,
) -> Result<FetchedBackup, Error> {
    let repository = open(place, false, context)?;
    fetch::fetch(&repository, selection, || recovery_key(key, context)).await
}

/// Reads the recovery key; none if the operator gives up the secrets.
fn recovery_key(source: &KeySource, context: &Context) -> Result<Option<RecoveryKey>, Error> {
    if source.without_secrets {
        return Ok(None);
    }
    let text = match (
        &source.recovery_key_file,
        context.variables.get(KEY_VARIABLE),
    ) {
        (Some(file), _) => String::from_utf8(context.read(file)?).unwrap_or_default(),
        (None, Some(text)) => text.clone(),
        (None, None) => {
            let hint = format!(
                "use --recovery-key-file FILE or set {KEY_VARIABLE}; without the key, \
                 --without-secrets discards their values"
            );
            let message = "the backup contains secrets, which only the recovery key can decrypt";
            return Err(Error::usage(message, hint));
        }
    };
    let text = zeroize::Zeroizing::new(text);
    let key = RecoveryKey::parse(key_in(&text)).map_err(|why| Error::usage(why, ""))?;
    Ok(Some(key))
}

/// The first word that begins like a recovery key, or else the whole text.
fn key_in(text: &str) -> &str {
    let mut words = text.split_whitespace();
    words.find(|word| word.starts_with(PREFIX)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::key_in;

    #[test]
    fn the_recovery_key_is_found_among_other_words() {
        assert_eq!(key_in("swr-01\n\nThis is the recovery key.\n"), "swr-01");
        assert_eq!(key_in("old key: swr-01 swr-02"), "swr-01");
        assert_eq!(key_in("no key"), "no key");
    }
}
