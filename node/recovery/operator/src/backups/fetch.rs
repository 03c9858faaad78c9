//! Finds a backup in its storage, downloads it, and verifies it.

use super::topics::{self, TopicChoice};
use super::{Repository, append};
use crate::local;
use backup::Manifest;
use backup::archive::{ListedBackup, fetch_snapshot, list, manifests_of, newest_of_each_cluster};
use backup::fetched::{FetchedBackup, Until};
use backup::keys::check_sealed;
use backup::log::{LogPart, VerifiedLog, after, fetch_parts, list_log, verify_log};
use base::feature_level::{self, MAX, MIN};
use client::remote::Error;
use futures::StreamExt;
use rt::IoThread;
use rt::storage::Storage;
use secrets::recovery::RecoveryKey;
use secrets::seal::DataKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The backup to restore, and how much of it.
#[derive(Default)]
pub struct Selection {
    /// By default the newest backup before `until`.
    pub name: Option<String>,
    pub until: Until,
    pub topics: TopicChoice,
}

/// What [`verify`] has found.
pub enum Verified {
    /// The snapshot is intact.
    Readable {
        manifest: Box<Manifest>,
        bytes: u64,
        /// An error for each corrupt partition or volume.
        damaged: Vec<String>,
        log: VerifiedLog,
    },
    Unreadable {
        name: String,
        error: backup::Error,
    },
}

/// Downloads and verifies a backup, and opens its keys. If `recovery_keys` is none, the values of
/// secrets are given up.
pub async fn fetch(
    repository: &Repository,
    Selection {
        name,
        until,
        topics: choice,
    }: Selection,
    recovery_keys: Option<&[RecoveryKey]>,
) -> Result<FetchedBackup, Error> {
    let storage = &repository.storage;
    let is_named = name.is_some();
    let found = find(storage, name, until).await?;
    // The key first: a wrong one must not cost a download.
    let manifest = found.manifest.map_err(|error| {
        let hint = "to use an older one, specify its name; list them with `seaworthy backup ls`";
        Error::local(error.to_string(), hint)
    })?;
    if !is_named {
        check_left_out(storage, &manifest, &choice).await?;
    }
    let data_key = data_key(&manifest, recovery_keys)?;
    // A later cut could have transactions in topics that the restored state does not know.
    let parts = list_log(storage).await.map_err(local)?;
    let last = after(&parts, manifest.cluster, manifest.index).pop();
    let last = last.map_or(manifest.index, |part| part.last);
    let entry = Some(until.entry.unwrap_or(last).min(last));
    let topics =
        Arc::new(topics::find(storage, &manifest, Until { entry, ..until }, &choice).await?);
    let dir = repository.temp_dir()?;
    let snapshot = dir.path().join("snapshot");
    let io_thread = repository.io_thread();
    let fetched = fetch_snapshot(storage, &io_thread, &found.object, &snapshot).await;
    let manifest = fetched.map_err(local)?;
    let log = fetch_log(storage, &manifest, until, dir.path(), &io_thread).await?;
    let gap = find_gap(storage, &manifest, until).await.map_err(local)?;
    let stored = backup::log::newest_stored(storage, &manifest).await;
    Ok(FetchedBackup {
        stored: stored.map_err(local)?,
        cluster_entry: None,
        gap,
        manifest,
        snapshot,
        log,
        until,
        topics,
        data_key,
        dirs: vec![Arc::new(dir)],
    })
}

/// Downloads and checks all objects of the backup called `name`, or of the newest one and the
/// newest restore point of each stack.
pub async fn verify(repository: &Repository, name: Option<String>) -> Result<Verified, Error> {
    let is_newest = name.is_none();
    let storage = &repository.storage;
    let object = find(storage, name, Until::default()).await?.object;
    let dir = repository.temp_dir()?;
    let path = dir.path().join("snapshot");
    let (io_thread, name) = (repository.io_thread(), object.name.clone());
    let manifest = match fetch_snapshot(storage, &io_thread, &object, &path).await {
        Ok(manifest) => manifest,
        Err(error @ (backup::Error::Corrupt { .. } | backup::Error::OtherFormat(_))) => {
            return Ok(Verified::Unreadable { name, error });
        }
        Err(error) => return Err(local(error)),
    };
    let log = verify_log(storage, &manifest).await.map_err(local)?;

    // A restore judges the level after it has applied the archived log.
    let read = io_thread.run(move || backup::file::feature_level(&path));
    let level = read.await.map_err(local)?.map_err(local)?;
    let level = level.max(log.raised_level);
    let what = format!("backup {name}");
    if let Some(refusal) = feature_level::refusal(&what, level, MIN, MAX) {
        let error = backup::Error::OtherFormat(refusal);
        return Ok(Verified::Unreadable { name, error });
    }

    let mut damaged = verify_sealed_key(storage, &manifest).await?;
    damaged.extend(topics::verify(storage, &manifest).await?);
    damaged.extend(super::restore_volumes::verify(repository, &manifest).await);
    if is_newest {
        damaged.extend(Box::pin(super::points::verify_newest(repository, manifest.cluster)).await?);
    }

    Ok(Verified::Readable {
        damaged,
        log,
        manifest: Box::new(manifest),
        bytes: object.bytes,
    })
}

/// Returns an error if the backup could be read only as long as its cluster exists.
async fn verify_sealed_key(storage: &Storage, manifest: &Manifest) -> Result<Vec<String>, Error> {
    let Some(recovery_key) = manifest.recovery_key.filter(|_| manifest.is_encrypted()) else {
        return Ok(Vec::new());
    };
    match check_sealed(storage, manifest.storage_key, recovery_key).await {
        Ok(()) => Ok(Vec::new()),
        Err(error @ backup::Error::Corrupt { .. }) => Ok(vec![error.to_string()]),
        Err(error) => Err(local(error)),
    }
}

/// The backup called `name`, or the newest one before `until`, which may be unusable.
pub(super) async fn find(
    storage: &Storage,
    name: Option<String>,
    until: Until,
) -> Result<ListedBackup, Error> {
    let mut listed = list(storage).await.map_err(local)?;
    let is_before = |manifest: &Manifest| {
        until.entry.is_none_or(|last| manifest.index <= last)
            && until.time_ms.is_none_or(|last| manifest.time_ms <= last)
    };
    listed.retain(|backup| backup.manifest.as_ref().map_or(true, is_before));
    let mut found = match &name {
        Some(name) => {
            let named = listed.into_iter();
            named.filter(|backup| backup.object.name == *name).collect()
        }
        None => newest_of_each_cluster(listed),
    };
    if found.len() > 1 {
        let names = found.iter().map(|backup| &*backup.object.name);
        let names = names.collect::<Vec<_>>().join(", ");
        let message = format!(
            "the storage contains backups of {} clusters, and no name is given",
            found.len()
        );
        let hint = format!("specify a backup; the newest one of each cluster: {names}");
        return Err(Error::usage(message, hint));
    }
    found.pop().ok_or_else(|| {
        let what = name.map_or_else(|| "a backup".to_owned(), |name| format!("a backup {name}"));
        let message = format!("the storage does not contain {what}");
        base::error::Error::new(base::error::Code::NotFound, message)
            .hint("list the backups with `seaworthy backup ls`; a file from `etcdctl snapshot save` must be named NAME.backup")
            .into()
    })
}

/// Refuses the `newest` backup if it lacks a chosen topic that an older one has.
async fn check_left_out(
    storage: &Storage,
    newest: &Manifest,
    choice: &TopicChoice,
) -> Result<(), Error> {
    let mut lacking = newest.topics.clone().unwrap_or_default().left_out;
    lacking.retain(|name| choice.includes(name));
    if lacking.is_empty() {
        return Ok(());
    }
    let mut all = manifests_of(storage, newest.cluster).await.map_err(local)?;
    all.retain(|older| older.position() < newest.position());
    all.sort_by_key(Manifest::position);
    for older in all.iter().rev() {
        let mut names = older
            .topics
            .iter()
            .flat_map(|stored| topics::names(&stored.partitions));
        if let Some(topic) = names.find(|name| lacking.contains(*name)) {
            let (newest, older) = (newest.object_name(), older.object_name());
            let message = format!(
                "the newest backup, {newest}, does not contain topic {topic}, but {older} does"
            );
            let hint = format!(
                "specify one of them, or use --exclude-topic {topic}; an archive continues both"
            );
            return Err(Error::usage(message, hint));
        }
    }
    Ok(())
}

/// Describes the first gap in the archived log after a backup, if a restore can reach it.
async fn find_gap(
    storage: &Storage,
    manifest: &Manifest,
    until: Until,
) -> Result<Option<String>, backup::Error> {
    let parts = list_log(storage).await?;
    let chain = after(&parts, manifest.cluster, manifest.index);
    let end = chain.last().map_or(manifest.index, |part| part.last);
    let is_beyond = |part: &&LogPart| part.cluster == manifest.cluster && part.last > end;
    let Some(next) = parts.iter().find(is_beyond) else {
        return Ok(None);
    };
    // After an interruption, the archive continues with a new backup. The operator chose this one.
    let backups = manifests_of(storage, manifest.cluster).await?;
    let has_newer = backups.iter().any(|other| other.index > end);
    if until.entry.is_some_and(|last| last <= end) || has_newer && until == Until::default() {
        return Ok(None);
    }
    let (first, last) = (end.0 + 1, next.first.0 - 1);
    Ok(Some(format!(
        "the archived log is missing entries {first} to {last}: put the missing objects back, or \
         restore with --to-entry {end}"
    )))
}

/// Downloads and verifies the archived log after a backup.
async fn fetch_log(
    storage: &Storage,
    manifest: &Manifest,
    until: Until,
    dir: &Path,
    io_thread: &IoThread,
) -> Result<Vec<PathBuf>, Error> {
    let parts = list_log(storage).await.map_err(local)?;
    let mut files = Vec::new();
    let parts = after(&parts, manifest.cluster, manifest.index).into_iter();
    let is_needed = |part: &LogPart| until.entry.is_none_or(|last| part.first <= last);
    let mut downloads = fetch_parts(storage, parts.take_while(is_needed).collect());
    while let Some((part, fetched)) = downloads.next().await {
        let entries = fetched.map_err(|error| {
            let hint = format!("to end before it: --to-entry {}", part.first.0 - 1);
            Error::local(error.to_string(), hint)
        })?;
        let to = dir.join(format!("log-{}", files.len()));
        files.push(to.clone());
        append(io_thread, to, entries).await?;
    }
    Ok(files)
}

/// Opens the data key in a backup.
fn data_key(
    manifest: &Manifest,
    recovery_keys: Option<&[RecoveryKey]>,
) -> Result<Option<DataKey>, Error> {
    let Some(public) = manifest
        .recovery_key
        .filter(|_| !manifest.sealed.is_empty())
    else {
        return Ok(None);
    };
    let Some(keys) = recovery_keys else {
        return Ok(None);
    };
    if let Some(data_key) = keys.iter().find_map(|key| manifest.data_key(&key.pair())) {
        return Ok(Some(data_key));
    }

    if keys.is_empty() {
        return Err(Error::usage(
            "the backup contains secrets, which only the recovery key can decrypt",
            "use --recovery-key-file FILE or set SEAWORTHY_RECOVERY_KEY; without the key, \
             --without-secrets discards their values",
        ));
    }
    Err(Error::usage(
        format!("the secrets in this backup need the recovery key with the public key {public}"),
        "add the key that was valid when the backup was made to the file, or discard their values \
         with --without-secrets",
    ))
}
