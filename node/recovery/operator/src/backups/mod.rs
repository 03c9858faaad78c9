//! Creates backups, and fetches them for a restore.
//!
//! A manager takes the snapshot and hands it out; the caller stores it. That is the CLI, or the
//! leader for a scheduled backup.

pub mod adopt;
pub mod archive;
mod command_lock;
pub mod consumers;
mod cut;
pub mod fetch;
pub mod images;
mod keys;
pub mod patch;
pub mod point_keys;
pub mod points;
pub mod prune;
pub mod restore_topic;
pub mod restore_volumes;
mod topic_archive;
pub mod topics;
pub mod total_loss;
mod volume_copy;
pub mod volumes;

use crate::local;
use api_types::Call;
use api_types::backup::{BackupSnapshot, RecoveryKeyRequest, SnapshotPart};
use api_types::operations::{
    ReadBackupSnapshot, SetRecoveryKey, ShowBackupSettings, TakeBackupSnapshot,
};
use api_types::params::{FROM_OFFSET, SNAPSHOT_INDEX, SNAPSHOT_TERM};
use backup::Manifest;
use backup::archive::{order_last, store};
use backup::keys::Keyring;
use backup::private_dir::PrivateDir;
use backup::removal::{find_missing, withdraw};
use backup::volumes::Repositories;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::remote::{Error, Remote, decode, is_of_leader};
use cluster_types::backup_schedule::{BackupReport, NotPruned};
use cluster_types::retention::Retention;
use rand_core::Rng;
use rt::storage::{Object, Storage};
use rt::{Env, IoThread};
use secrets::recovery::RecoveryKey;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use topics::TopicChoice;

/// Timeout of the snapshot; the node itself waits as long.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A backup starts again if a newer one overtakes it and removes its objects.
const ATTEMPTS: u32 = 3;

/// How long a restore waits for the old cluster to name its last entry.
const OLD_CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);

/// A storage of backups, and the place for local copies of them.
#[derive(Clone)]
pub struct Repository {
    /// Encrypts and decrypts with `keys`.
    pub storage: Storage,
    /// The same without encryption.
    pub plain: Storage,
    pub keys: Keyring,
    /// The directory in which temporary directories are created.
    pub temp_parent: String,
    pub env: Env,
}

/// What the operator wants of a new backup.
#[derive(Clone, Default)]
pub struct Options {
    /// The manager that takes the snapshot.
    pub node: Option<String>,
    pub tag: Option<String>,
    /// Prunes the backups of the cluster afterwards.
    pub retention: Option<Retention>,
    pub without_secrets: bool,
    pub topics: TopicChoice,
    /// A topic that cannot be read makes the backup incomplete, instead of preventing it.
    pub skips_unavailable_topics: bool,
    /// Relies on no earlier backup: copies all records and images again, and reads back and
    /// compares all data of volumes.
    pub is_full: bool,
    pub volumes: volumes::VolumeChoice,
    pub without_images: bool,
}

/// A backup that was stored and read back.
pub struct Created {
    pub manifest: Manifest,
    pub object: Object,
    /// Names of the older backups that were removed.
    pub removed: Vec<String>,
    pub not_pruned: Option<NotPruned>,
    /// Names of all volumes of the cluster.
    pub volumes: Vec<String>,
}

impl Repository {
    /// It has no keys yet. [`create`] gets them by itself; a reader calls [`Repository::unlock`] or
    /// [`Repository::unlock_from_cluster`].
    pub fn new(storage: Storage, temp_parent: String, env: Env) -> Self {
        let keys = Keyring::default();
        Repository {
            storage: backup::encryption::wrap(storage.clone(), &keys, &env.rngs),
            plain: storage,
            keys,
            temp_parent,
            env,
        }
    }

    /// The part of the storage that has the restore points of a stack. It shares the keys.
    pub fn of_stack(&self, stack: &str) -> Repository {
        let plain = backup::points::storage_of(self.plain.clone(), stack);
        Repository {
            storage: backup::encryption::wrap(plain.clone(), &self.keys, &self.env.rngs),
            plain,
            keys: self.keys.clone(),
            temp_parent: self.temp_parent.clone(),
            env: self.env.clone(),
        }
    }

    /// The repositories of volumes in the storage.
    pub fn volumes(&self) -> Repositories<'_> {
        Repositories {
            storage: &self.storage,
            keys: &self.keys,
            rngs: &self.env.rngs,
        }
    }

    pub(crate) fn temp_dir(&self) -> Result<PrivateDir, Error> {
        temp_dir(&self.temp_parent)
    }

    pub(crate) fn io_thread(&self) -> IoThread {
        self.env.io_threads.open("backup")
    }
}

/// A new directory for a copy of a backup, which only this user can read.
pub fn temp_dir(parent: &str) -> Result<PrivateDir, Error> {
    PrivateDir::create(parent).map_err(|error| {
        let message = format!("cannot create a temporary directory in {parent}: {error}");
        Error::local(message, "choose another one with --temp-dir")
    })
}

pub async fn create(
    remote: &Remote,
    repository: &Repository,
    wanted: &Options,
) -> Result<Created, Error> {
    let mut wanted = wanted.clone();
    for _ in 0..ATTEMPTS {
        if let Some(created) = Box::pin(try_create(remote, repository, &wanted)).await? {
            return Ok(created);
        }
        // The backup that it has built on may be the one whose objects are being removed.
        wanted.is_full = true;
    }
    Err(Error::local(
        "no backup was created: pruning has removed its objects while it was written",
        "keep more backups, or create them less often",
    ))
}

/// None if the retention of another command has taken an object that the backup needs.
async fn try_create(
    remote: &Remote,
    repository: &Repository,
    wanted: &Options,
) -> Result<Option<Created>, Error> {
    let storage = &repository.storage;
    let (address, taken) = take_snapshot(remote, wanted.node.as_deref()).await?;
    if taken.secrets > 0 && taken.sealed.is_empty() && !wanted.without_secrets {
        let message = format!(
            "the backup would not contain the values of {} secrets: there is no recovery key",
            taken.secrets
        );
        let hint = "create one with `seaworthy backup key` and keep it outside the cluster, or use --without-secrets";
        return Err(Error::local(message, hint));
    }
    if taken.storage_key != 0 {
        repository.start_encrypting(remote, &address).await?;
    }
    let dir = repository.temp_dir()?;
    let path = dir.path().join("snapshot");
    let io_thread = repository.io_thread();
    download(remote, &address, &taken, &path, &io_thread).await?;
    let mut manifest = manifest(&taken, wanted.tag.clone())?;
    manifest.storage_key = repository.keys.current().id;
    order_last(storage, &mut manifest).await.map_err(local)?;
    let listed = topics::Listed {
        partitions: &taken.partitions,
        topics: &taken.topics,
        offsets: None,
    };
    topics::store(remote, storage, &mut manifest, listed, wanted).await?;
    // Before the volumes, which can take so long that workers collect a replaced image.
    if !wanted.without_images && !taken.images.is_empty() {
        let storing = images::store(
            remote,
            storage,
            &mut manifest,
            &taken.images,
            wanted.is_full,
        );
        Box::pin(storing).await?;
    }
    let source = remote.starting_with(Some(&address));
    let holder = repository.env.rngs.stream("backup").next_u64() ^ manifest.time_ms;
    let volumes = volumes::store(&source, repository, &mut manifest, wanted, holder).await?;
    manifest.left_out = left_out(&manifest, &taken, &volumes);
    let missing = find_missing(storage, &manifest).await;
    if missing.map_err(local)?.is_some() {
        return Ok(None);
    }
    let object = store(storage, &io_thread, path, &manifest).await;
    let object = object.map_err(local)?;
    let missing = find_missing(storage, &manifest).await;
    if missing.map_err(local)?.is_some() {
        withdraw(storage, &object.name).await.map_err(local)?;
        return Ok(None);
    }
    let pruned = match wanted.retention {
        Some(retention) => prune::after_backup(repository, &manifest, retention).await,
        None => Ok(Vec::new()),
    };
    Ok(Some(Created {
        manifest,
        object,
        not_pruned: pruned.as_ref().err().cloned(),
        removed: pruned.unwrap_or_default(),
        volumes,
    }))
}

/// The volumes and the images in use that were not chosen for a backup.
fn left_out(manifest: &Manifest, taken: &BackupSnapshot, volumes: &[String]) -> BTreeSet<String> {
    let mut items = BTreeSet::new();
    for name in volumes {
        if manifest.volumes.iter().all(|stored| stored.name != *name) {
            items.insert(format!("volume {name}"));
        }
    }
    for (image, &is_required) in &taken.images {
        if is_required && !manifest.images.configs.contains_key(image) {
            items.insert(format!("image {image}"));
        }
    }
    items
}

/// What the cluster records about the result of [`create`].
pub fn report(result: &Result<Created, Error>) -> BackupReport {
    let created = match result {
        Ok(created) => created,
        Err(error) => return BackupReport::failed(reason(error)),
    };
    let volumes = created.manifest.volumes.iter();
    let stored = volumes.filter(|volume| volume.error.is_none());
    let failures = created.manifest.failures().into_iter();
    let errors = Vec::from_iter(failures.map(|(what, why)| format!("{what}: {why}")));
    BackupReport {
        name: created.object.name.clone(),
        not_pruned: created.not_pruned.clone(),
        volumes: stored.map(|volume| volume.name.clone()).collect(),
        error: (!errors.is_empty()).then(|| errors.join("; ")),
    }
}

/// The message of an error, without its hint.
pub fn reason(error: &Error) -> String {
    error.json()["error"]["message"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}

/// Addresses of the managers, or only of `node`: followers before the leader, so that the leader is
/// left alone.
async fn managers(remote: &Remote, node: Option<&str>) -> Result<Vec<String>, Error> {
    let (_, members) = remote.members().await?;
    let mut managers: Vec<&Value> = members.iter().collect();
    if let Some(node) = node {
        managers.retain(|manager| manager["name"] == node);
        if managers.is_empty() {
            let message = format!("there is no manager {node}");
            return Err(Error::usage(
                message,
                "list them with `seaworthy cluster info`",
            ));
        }
    }
    managers.sort_by_key(|member| {
        let lag = member["replication_lag"].as_u64().unwrap_or(u64::MAX);
        (member["active"] != true, member["role"] != "follower", lag)
    });
    let addresses = managers.iter().filter_map(|member| member["http"].as_str());
    Ok(addresses.map(str::to_owned).collect())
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
        append(io_thread, path.to_owned(), part.into()).await?;
    }
    Ok(())
}

async fn append(io_thread: &IoThread, path: PathBuf, part: Bytes) -> Result<(), Error> {
    let written = io_thread.run(move || backup::file::append(&path, &part));
    written.await.map_err(local)?.map_err(local)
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
        images: Default::default(),
        storage_key: 0,
        left_out: BTreeSet::new(),
        stacks: taken.stacks.clone(),
        recovery_key: key
            .map(serde_json::from_value)
            .transpose()
            .map_err(unreadable)?,
        sealed: sealed.collect::<Result<_, _>>().map_err(unreadable)?,
        topics: None,
        volumes: Vec::new(),
        point: None,
    })
}

/// The last entry of the cluster that made the backup, if it can be reached.
pub async fn newest_entry(remote: Remote, manifest: &Manifest) -> Option<u64> {
    let asked = remote.clock.timeout(OLD_CLUSTER_TIMEOUT, remote.members());
    let (cluster, _) = asked.await.ok()?.ok()?;
    let is_same = cluster["cluster_id"] == manifest.cluster.to_string();
    // Only a leader knows that no other manager has more.
    let newest = cluster.get("commit_index").and_then(Value::as_u64);
    newest.filter(|_| is_same && is_of_leader(&cluster))
}

/// Creates a recovery key. Only its public part is sent.
pub async fn create_key(replace: bool, remote: &Remote, env: &Env) -> Result<RecoveryKey, Error> {
    let (settings, _) = remote.call(Call::<ShowBackupSettings>::new()).await?;
    if let Some(existing) = settings.recovery_key.filter(|_| !replace) {
        let message = format!("there is already a recovery key, with the public key {existing}");
        let error = base::error::Error::new(base::error::Code::Conflict, message);
        let hint = "if it is lost, use --replace; the secrets in older backups still need it";
        return Err(error.hint(hint).into());
    }
    let key = RecoveryKey::generate(&mut env.rngs.stream("recovery key"));
    let request = RecoveryKeyRequest {
        public_key: key.pair().public().to_string(),
    };
    let send = || remote.send(Call::<SetRecoveryKey>::new().body(&request));
    let unknown = match send().await {
        Ok(_) => return Ok(key),
        Err(error) if error.outcome_unknown => error,
        Err(error) => return Err(error.into()),
    };
    // Only this process has the private part. If the cluster kept the public one without it, no
    // backup's secrets could be read. Setting the same key twice does no harm.
    for pause_ms in [100, 400, 1_600] {
        remote.clock.sleep(Duration::from_millis(pause_ms)).await;
        if send().await.is_ok() {
            return Ok(key);
        }
    }
    let hint =
        "the cluster may now have a key that nobody knows: run `seaworthy backup key --replace`";
    Err(unknown.hint(hint).into())
}
