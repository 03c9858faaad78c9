//! `backup`: creates, lists, verifies and restores backups.
//!
//! A manager takes the snapshot and hands it out; this command stores it. So managers need no
//! access to the storage, and its credentials stay with the operator. Restoring needs the operating
//! system and is done by the [host](crate::context::Host).

mod adopt;
pub mod archive;
pub mod args;
pub mod loss;
mod output;
mod private_dir;
mod topics;

#[cfg(test)]
mod archive_tests;

use crate::args::Output;
use crate::backups::args::{Backup, KeySource, StorageArgs, TopicChoice};
use crate::backups::output::{keys_of, listing, to_json, verified};
use crate::backups::private_dir::PrivateDir;
use crate::backups::topics as backup_topics;
use crate::context::{CommandOutput, Context, HostCommand};
use crate::exit::{Error, Exit};
use crate::remote::{Remote, is_of_leader};
use crate::table;
use api_types::Call;
use api_types::backup::{BackupSnapshot, RecoveryKeyRequest, SnapshotPart};
use api_types::operations::{
    ReadBackupSnapshot, SetRecoveryKey, ShowBackupSettings, TakeBackupSnapshot,
};
use api_types::params::{FROM_OFFSET, SNAPSHOT_INDEX, SNAPSHOT_TERM};
use backup::archive::{
    ListedBackup, fetch_snapshot, list, newest_of_each_cluster, remove_old, store,
};
use backup::log::{LogPart, after, fetch_parts, list_log, verify_log};
use backup::topics::StoredTopics;
use backup::{Manifest, Storage};
use base::types::Index;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use rt::IoThread;
use secrets::recovery::{PREFIX, RecoveryKey};
use secrets::seal::DataKey;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The variable with the default storage.
const STORAGE_VARIABLE: &str = "SEAWORTHY_BACKUP_STORAGE";
/// The variable with the recovery key.
const KEY_VARIABLE: &str = "SEAWORTHY_RECOVERY_KEY";
/// Follows a new recovery key on stderr, so that a file gets only the key.
const KEY_NOTE: &str = "\
This is the recovery key. It is not shown again, and the cluster does not have it.
Keep it outside the cluster: after a total loss it opens the secrets in backups made from now on.
";
/// Timeout of the snapshot; the node itself waits as long.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a restore waits for the old cluster to name its last entry.
const OLD_CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);

/// A backup that was downloaded and verified.
#[derive(Clone)]
pub struct FetchedBackup {
    pub manifest: Manifest,
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// Files with the archived log after it, in order: encoded entries ([`backup::log`]).
    pub log: Vec<PathBuf>,
    /// Why the log ends early. An error for a restore that does not end before.
    pub gap: Option<String>,
    pub until: Until,
    /// The last entry of its cluster in any object of the storage, and its time in milliseconds.
    pub stored: (Index, u64),
    /// The last committed entry of its cluster, if that has responded.
    pub cluster_entry: Option<u64>,
    /// The chosen partitions. They are verified when they are read.
    pub topics: Arc<StoredTopics>,
    /// The data key of the secrets; none if the backup has none or the operator gave it up.
    pub data_key: Option<DataKey>,
    /// Hold the files.
    _dirs: Vec<Arc<PrivateDir>>,
}

/// Where a restore ends; by default after the last archived entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Until {
    pub entry: Option<Index>,
    /// Milliseconds since the Unix epoch.
    pub time_ms: Option<u64>,
}

impl fmt::Debug for FetchedBackup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "FetchedBackup({})", self.manifest.object_name())
    }
}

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
            without_secrets,
            topics,
        } => {
            let wanted = Wanted {
                node,
                tag,
                without_secrets,
                topics,
            };
            create(&remote()?, &place, keep, wanted, context).await?
        }
        Backup::Archive {
            place,
            interval,
            once,
            without_secrets,
            topics,
        } => {
            let options = crate::backups::archive::Options {
                interval,
                once,
                without_secrets,
                topics,
            };
            crate::backups::archive::run(&remote()?, &place, options, context).await?
        }
        Backup::Ls { place } => {
            let storage = open(&place, false, context)?;
            let log = list_log(&storage).await.map_err(local)?;
            listing(&list(&storage).await.map_err(local)?, &log)
        }
        Backup::Verify { name, place } => return verify(name, &place, output, context).await,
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
            let mut backup = fetch((name, until), &place, (&key, &topics), context).await?;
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
            let mut backup =
                fetch((name, Until::default()), &place, (&key, &topics), context).await?;
            let fetch_time = context.env.clock.now().since(began);
            backup.cluster_entry = newest_entry(remote()?, &backup.manifest).await;
            return context
                .host(HostCommand::Drill {
                    backup,
                    fetch_time,
                    output,
                })
                .await;
        }
        Backup::Key { replace } => {
            context.print(output, &create_key(replace, &remote()?, context).await?)?;
            context.err(KEY_NOTE);
            return Ok(Exit::Ok);
        }
        Backup::Adopt { from, yes } => crate::backups::adopt::run(from, yes, &remote()?).await?,
    };
    context.print(output, &answer)?;
    Ok(Exit::Ok)
}

/// Creates a backup for an archive.
pub(crate) async fn new_backup(
    remote: &Remote,
    place: &StorageArgs,
    options: &crate::backups::archive::Options,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let wanted = Wanted {
        node: None,
        tag: None,
        without_secrets: options.without_secrets,
        topics: options.topics.clone(),
    };
    create(remote, place, None, wanted, context).await
}

/// Creates a backup in a temporary directory, and fetches it from there.
pub(crate) async fn temporary_copy(
    remote: &Remote,
    above: Option<String>,
    (key, topics): (&KeySource, &TopicChoice),
    context: &Context,
) -> Result<FetchedBackup, Error> {
    let mut place = StorageArgs {
        storage: None,
        temp_dir: above,
    };
    let storage = temp_dir(&place, context)?;
    place.storage = Some(storage.path().display().to_string());
    let wanted = Wanted {
        node: None,
        tag: None,
        without_secrets: key.without_secrets,
        topics: topics.clone(),
    };
    create(remote, &place, None, wanted, context).await?;
    let mut backup = fetch((None, Until::default()), &place, (key, topics), context).await?;
    backup._dirs.push(Arc::new(storage));
    Ok(backup)
}

/// What the operator wants of a new backup.
struct Wanted {
    node: Option<String>,
    tag: Option<String>,
    without_secrets: bool,
    topics: TopicChoice,
}

async fn create(
    remote: &Remote,
    place: &StorageArgs,
    keep: Option<u32>,
    wanted: Wanted,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let storage = open(place, true, context)?;
    let (address, taken) = take_snapshot(remote, wanted.node.as_deref()).await?;
    if taken.secrets > 0 && taken.sealed.is_empty() && !wanted.without_secrets {
        let message = format!(
            "the backup would not contain the values of {} secrets: there is no recovery key",
            taken.secrets
        );
        let hint = "create one with `seaworthy backup key` and keep it outside the cluster, or use --without-secrets";
        return Err(Error::local(message, hint));
    }
    let dir = temp_dir(place, context)?;
    let path = dir.path().join("snapshot");
    let io_thread = context.env.io_threads.open("backup");
    download(remote, &address, &taken, &path, &io_thread).await?;
    let mut manifest = manifest(&taken, wanted.tag)?;
    let partitions = taken.partitions.as_deref().unwrap_or_default();
    backup_topics::store(remote, &storage, &mut manifest, partitions, &wanted.topics).await?;
    let object = store(&storage, &io_thread, path, &manifest).await;
    let object = object.map_err(local)?;
    let removed = match keep {
        Some(keep) => remove_old(&storage, manifest.cluster, keep as usize).await,
        None => Ok(Vec::new()),
    };
    let removed = removed.map_err(local)?;
    let rows = [
        ("backup", object.name.clone()),
        ("cluster", manifest.cluster.to_string()),
        ("last entry", manifest.index.to_string()),
        ("taken on", manifest.node.clone()),
        ("size", table::size(object.bytes)),
        ("keys", keys_of(&manifest)),
        ("topics", backup_topics::summary(&manifest)),
        ("removed", removed.len().to_string()),
    ];
    let mut text = table::pairs(&rows) + "the stored backup was read back and is intact\n";
    let left_out = manifest.topics.iter().flat_map(|topics| &topics.left_out);
    let left_out: Vec<&str> = left_out.map(String::as_str).collect();
    if !left_out.is_empty() {
        text += &format!(
            "not in the backup: the records of {}\n",
            left_out.join(", ")
        );
    }
    text += &backup_topics::transactions_warning(&manifest);
    if taken.partitions.is_none() {
        text += "not in the backup: topics, because this manager runs an older version\n";
    }
    let mut json = to_json(&manifest, object.bytes);
    json["removed"] = json!(removed);
    Ok(CommandOutput { json, text })
}

/// Addresses of the managers, or only of `node`: followers before the leader, so that the leader is
/// left alone.
pub(crate) async fn managers(remote: &Remote, node: Option<&str>) -> Result<Vec<String>, Error> {
    let (_, members) = remote.members().await?;
    let mut managers: Vec<&Value> = members.iter().collect();
    if let Some(node) = node {
        managers.retain(|one| table::field(one, "name") == node);
        if managers.is_empty() {
            let message = format!("there is no manager {node}");
            return Err(Error::usage(
                message,
                "list them with `seaworthy cluster info`",
            ));
        }
    }
    managers.sort_by_key(|one| {
        let is = |name: &str, value: &str| table::field(one, name) == value;
        let lag = one.get("replication_lag").and_then(Value::as_u64);
        (
            !is("active", "true"),
            !is("role", "follower"),
            lag.unwrap_or(u64::MAX),
        )
    });
    let addresses = managers.into_iter().map(|one| table::field(one, "http"));
    Ok(addresses.collect())
}

/// Takes a snapshot on the manager `node`, or on the first one that can. Returns its address.
async fn take_snapshot(
    remote: &Remote,
    node: Option<&str>,
) -> Result<(String, BackupSnapshot), Error> {
    let mut patient = remote.clone();
    patient.timeout = patient.timeout.max(SNAPSHOT_TIMEOUT);
    let mut failed = None;
    for address in managers(remote, node).await? {
        let call = Call::<TakeBackupSnapshot>::new();
        match patient.send_at(&address, call).await.and_then(decode) {
            Ok(taken) => return Ok((address, taken)),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    let none =
        || base::error::Error::new(base::error::Code::NoLeader, "the cluster has no members");
    Err(failed.unwrap_or_else(none).into())
}

pub(crate) fn decode<T: DeserializeOwned>(json: Value) -> Result<T, base::error::Error> {
    serde_json::from_value(json).map_err(|error| {
        let message = format!("cannot decode the response of the cluster: {error}");
        base::error::Error::new(base::error::Code::Internal, message)
    })
}

/// Downloads the file of a snapshot to `path`.
async fn download(
    remote: &Remote,
    address: &str,
    taken: &BackupSnapshot,
    path: &Path,
    io_thread: &IoThread,
) -> Result<(), Error> {
    let mut offset = 0;
    while offset < taken.bytes {
        let call = Call::<ReadBackupSnapshot>::new()
            .with(&SNAPSHOT_INDEX, taken.index)
            .with(&SNAPSHOT_TERM, taken.term.0)
            .with(&FROM_OFFSET, offset);
        let part: SnapshotPart = remote.send_at(address, call).await.and_then(decode)?;
        let part = STANDARD.decode(part.data).unwrap_or_default();
        if part.is_empty() {
            let message = format!("manager {} returned an incomplete snapshot", taken.node);
            return Err(Error::local(message, "start the backup again"));
        }
        offset += part.len() as u64;
        let to = path.to_owned();
        let written = io_thread
            .run(move || backup::file::append(&to, &part))
            .await;
        written.map_err(local)?.map_err(local)?;
    }
    Ok(())
}

fn manifest(taken: &BackupSnapshot, tag: Option<String>) -> Result<Manifest, Error> {
    let unreadable = |error: serde_json::Error| {
        Error::local(format!("the manager returned an invalid key: {error}"), "")
    };
    let key = taken.recovery_key.clone().map(Value::from);
    let sealed = taken.sealed.iter().map(|(name, text)| {
        let sealed = serde_json::from_value(text.clone().into())?;
        Ok((name.clone(), sealed))
    });
    Ok(Manifest {
        cluster: taken.cluster_id,
        index: taken.index,
        term: taken.term,
        revision: taken.revision,
        time_ms: taken.time_ms,
        started_ms: taken.started_ms,
        node: taken.node.clone(),
        members: taken.members.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        tag,
        snapshot_bytes: taken.bytes,
        snapshot_checksum: taken.checksum.clone(),
        recovery_key: key
            .map(serde_json::from_value)
            .transpose()
            .map_err(unreadable)?,
        sealed: sealed.collect::<Result<_, _>>().map_err(unreadable)?,
        topics: None,
    })
}

/// The storage of backups.
pub(crate) fn open(place: &StorageArgs, writes: bool, context: &Context) -> Result<Storage, Error> {
    let variable = context.variables.get(STORAGE_VARIABLE);
    let Some(location) = place.storage.as_ref().or(variable) else {
        let hint =
            format!("use --storage DIR or --storage s3://BUCKET/PREFIX, or set {STORAGE_VARIABLE}");
        return Err(Error::usage("missing --storage", hint));
    };
    context.storage(location, writes)
}

/// A new directory for a copy of the backup, which only this user can read.
pub(crate) fn temp_dir(place: &StorageArgs, context: &Context) -> Result<PrivateDir, Error> {
    let around = context.variables.get("TMPDIR").map(String::as_str);
    let above = place.temp_dir.as_deref().or(around).unwrap_or("/tmp");
    PrivateDir::create(above).map_err(|error| {
        let message = format!("cannot create a temporary directory in {above}: {error}");
        Error::local(message, "choose another one with --temp-dir")
    })
}

/// The backup called `name`, or the newest one before `until`, which may be unusable.
async fn find(
    storage: &Storage,
    name: Option<String>,
    until: Until,
) -> Result<ListedBackup, Error> {
    let mut listed = list(storage).await.map_err(local)?;
    let is_before = |manifest: &Manifest| {
        until.entry.is_none_or(|last| manifest.index <= last)
            && until.time_ms.is_none_or(|last| manifest.time_ms <= last)
    };
    listed.retain(|one| one.manifest.as_ref().map_or(true, is_before));
    let mut found = match &name {
        Some(name) => {
            let named = listed.into_iter();
            named.filter(|one| one.object.name == *name).collect()
        }
        None => newest_of_each_cluster(listed),
    };
    if found.len() > 1 {
        let names = found.iter().map(|one| &*one.object.name);
        let names = names.collect::<Vec<_>>().join(", ");
        let message = format!(
            "the storage contains backups of {} clusters, and no name is given",
            found.len()
        );
        let hint = format!("name a backup; the newest one of each cluster: {names}");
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

/// Downloads and verifies a backup, and opens its keys.
async fn fetch(
    (name, until): (Option<String>, Until),
    place: &StorageArgs,
    (key, choice): (&KeySource, &TopicChoice),
    context: &Context,
) -> Result<FetchedBackup, Error> {
    let storage = open(place, false, context)?;
    let found = find(&storage, name, until).await?;
    // The key first: a wrong one must not cost a download.
    let manifest = found.manifest.map_err(|error| {
        let hint = "to use an older one, name it; list them with `seaworthy backup ls`";
        Error::local(error.to_string(), hint)
    })?;
    let data_key = data_key(&manifest, key, context)?;
    let topics = Arc::new(backup_topics::find(&storage, &manifest, choice).await?);
    let dir = temp_dir(place, context)?;
    let snapshot = dir.path().join("snapshot");
    let io_thread = context.env.io_threads.open("backup");
    let fetched = fetch_snapshot(&storage, &io_thread, &found.object, &snapshot).await;
    let manifest = fetched.map_err(local)?;
    let log = fetch_log(&storage, (&manifest, until), dir.path(), &io_thread).await?;
    let gap = find_gap(&storage, &manifest, until).await.map_err(local)?;
    let stored = backup::log::newest_stored(&storage, &manifest).await;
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
        _dirs: vec![Arc::new(dir)],
    })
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
    let listed = list(storage).await?.into_iter();
    let mut all = listed.filter_map(|one| one.manifest.ok());
    let has_newer = all.any(|one| one.cluster == manifest.cluster && one.index > end);
    if until.entry.is_some_and(|last| last <= end) || has_newer && until == Until::default() {
        return Ok(None);
    }
    let (first, last) = (end.0 + 1, next.first.0 - 1);
    Ok(Some(format!(
        "the archived log lacks the entries {first} to {last}: put the missing objects back, or \
         restore with --to-entry {end}"
    )))
}

/// Downloads and verifies the archived log after a backup.
async fn fetch_log(
    storage: &Storage,
    (manifest, until): (&Manifest, Until),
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
        let written = io_thread
            .run(move || backup::file::append(&to, &entries))
            .await;
        written.map_err(local)?.map_err(local)?;
    }
    Ok(files)
}

/// Opens the data key in a backup.
fn data_key(
    manifest: &Manifest,
    source: &KeySource,
    context: &Context,
) -> Result<Option<DataKey>, Error> {
    let Some(public) = manifest
        .recovery_key
        .filter(|_| !manifest.sealed.is_empty())
    else {
        return Ok(None);
    };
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
                "use --recovery-key-file FILE or set {KEY_VARIABLE}; without the key, --without-secrets gives up their values"
            );
            let message = "the backup contains secrets, which only the recovery key opens";
            return Err(Error::usage(message, hint));
        }
    };
    let text = zeroize::Zeroizing::new(text);
    let key = RecoveryKey::parse(key_in(&text)).map_err(|why| Error::usage(why, ""))?;
    match manifest.data_key(&key.pair()) {
        Some(key) => Ok(Some(key)),
        None => {
            let message = format!(
                "this recovery key does not open the backup: it needs the key with the public part {public}, this one has {}",
                key.pair().public()
            );
            Err(Error::usage(
                message,
                "use the key that was valid when the backup was made",
            ))
        }
    }
}

/// The first word that begins like a recovery key, or else the whole text.
fn key_in(text: &str) -> &str {
    let mut words = text.split_whitespace();
    words.find(|word| word.starts_with(PREFIX)).unwrap_or(text)
}

async fn verify(
    name: Option<String>,
    place: &StorageArgs,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let storage = open(place, false, context)?;
    let found = find(&storage, name, Until::default()).await?;
    let dir = temp_dir(place, context)?;
    let path = dir.path().join("snapshot");
    let io_thread = context.env.io_threads.open("backup");
    let name = &found.object.name;
    let (exit, answer) = match fetch_snapshot(&storage, &io_thread, &found.object, &path).await {
        Ok(manifest) => {
            let damaged = backup_topics::verify(&storage, &manifest).await?;
            let log = verify_log(&storage, &manifest).await.map_err(local)?;
            verified((&manifest, found.object.bytes), &damaged, &log)
        }
        Err(error @ (backup::Error::Damaged { .. } | backup::Error::OtherFormat(_))) => {
            let json = json!({ "name": name, "damaged": error.to_string() });
            let text = format!("{error}\n");
            (Exit::CheckFailed, CommandOutput { json, text })
        }
        Err(error) => return Err(local(error)),
    };
    context.print(output, &answer)?;
    Ok(exit)
}

/// The last entry of the cluster that made the backup, if it can be reached.
async fn newest_entry(remote: Remote, manifest: &Manifest) -> Option<u64> {
    let asked = remote.clock.timeout(OLD_CLUSTER_TIMEOUT, remote.members());
    let (cluster, _) = asked.await.ok()?.ok()?;
    let is_same = table::field(&cluster, "cluster_id") == manifest.cluster.to_string();
    // Only a leader knows that no other manager has more.
    let newest = cluster.get("commit_index").and_then(Value::as_u64);
    newest.filter(|_| is_same && is_of_leader(&cluster))
}

/// Creates a recovery key. Only its public part is sent.
async fn create_key(
    replace: bool,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let (settings, _) = remote.call(Call::<ShowBackupSettings>::new()).await?;
    if let Some(existing) = settings.recovery_key.filter(|_| !replace) {
        let message = format!("there is already a recovery key, with the public part {existing}");
        let error = base::error::Error::new(base::error::Code::Conflict, message);
        let hint = "if it is lost, use --replace; backups that were made with it still need it";
        return Err(error.hint(hint).into());
    }
    let key = RecoveryKey::generate(&mut context.env.rngs.stream("recovery key"));
    let public_key = key.pair().public().to_string();
    let request = RecoveryKeyRequest {
        public_key: public_key.clone(),
    };
    remote
        .send(Call::<SetRecoveryKey>::new().body(&request))
        .await?;
    let shown = key.to_text();
    let text = format!("{}\n", *shown);
    let json = json!({ "recovery_key": *shown, "public_key": public_key });
    Ok(CommandOutput { json, text })
}

pub(crate) fn local(error: impl fmt::Display) -> Error {
    Error::local(error.to_string(), "")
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
