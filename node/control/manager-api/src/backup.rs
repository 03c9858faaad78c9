//! What a backup needs from a manager: the file of a snapshot, the keys of the cluster, sealed for
//! the recovery key, and the check of a schedule's storage.

use crate::Handle;
use crate::security::vault::no_share;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{Index, Term};
use cluster_types::backup::DATA_KEY;
use rt::io_thread::Closed;
use rt::net::BoxFuture;
use rt::{Clock, Env, Instant, IoThread, TaskGroup};
use secrets::Sealed;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use store::snapshot;
use store::snapshot::OpenSnapshot;

/// Bytes of a snapshot file that are returned at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// How long a snapshot stays readable after the last read.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Snapshots that stay readable at the same time.
const OPEN_MAX: usize = 4;

/// Index and term of the last entry in a snapshot.
type Entry = (Index, Term);

/// A storage to check for a backup schedule.
pub struct StorageCheck {
    pub location: String,
    /// They include credentials.
    pub variables: BTreeMap<String, String>,
    /// An object that another manager has stored. Without one, this manager asks the others.
    pub object: Option<String>,
}

/// Carries out a check, and says why it has failed.
pub type StorageChecker =
    Arc<dyn Fn(Handle, StorageCheck) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Reads this manager's snapshot files. A file that is being downloaded stays open, so that it can
/// be read to its end although newer snapshots have replaced it. Clones share the files.
#[derive(Clone)]
pub struct SnapshotReader {
    io_thread: IoThread,
    clock: Clock,
    tasks: TaskGroup,
    dir: PathBuf,
    idle_max: Duration,
    open: Arc<Mutex<BTreeMap<Entry, OpenFile>>>,
}

struct OpenFile {
    file: Arc<OpenSnapshot>,
    last_read: Instant,
}

impl SnapshotReader {
    /// `tasks` closes files that nobody reads.
    pub fn new(env: &Env, tasks: &TaskGroup, data_dir: &Path) -> Self {
        SnapshotReader {
            io_thread: env.io_threads.open("backup"),
            clock: env.clock.clone(),
            tasks: tasks.clone(),
            dir: data_dir.join("snapshots"),
            idle_max: IDLE_MAX,
            open: Arc::default(),
        }
    }

    /// Opens the file of a snapshot that was just taken. Replaces an open file of the same entry:
    /// if nothing was written since then, the new snapshot has the same name but other contents,
    /// because it contains its time.
    async fn open(&self, entry: Entry) -> Result<Result<(), snapshot::Error>, Closed> {
        let path = self.path(entry);
        let opening = self.io_thread.run(move || OpenSnapshot::open(&path));
        Ok(opening.await?.map(|file| self.keep(entry, Arc::new(file))))
    }

    fn path(&self, entry: Entry) -> PathBuf {
        self.dir.join(snapshot::file_name(entry.0.0, entry.1.0))
    }

    /// Reads up to `length_max` bytes, and keeps the file open.
    async fn read(
        &self,
        entry: Entry,
        offset: u64,
        length_max: usize,
    ) -> Result<Result<Vec<u8>, snapshot::Error>, Closed> {
        let known = self.lock().get(&entry).map(|file| Arc::clone(&file.file));
        let path = self.path(entry);
        let reading = self.io_thread.run(move || {
            let file = match known {
                Some(file) => file,
                None => Arc::new(OpenSnapshot::open(&path)?),
            };
            let chunk = file.read_chunk(offset, length_max)?;
            Ok((file, chunk))
        });
        Ok(reading.await?.map(|(file, chunk)| {
            if !self.touch(entry) {
                self.keep(entry, file);
            }
            chunk
        }))
    }

    /// Records a read of the open file of an entry. False if there is none.
    fn touch(&self, entry: Entry) -> bool {
        let last_read = self.clock.now();
        let mut open = self.lock();
        let file = open.get_mut(&entry);
        file.map(|file| file.last_read = last_read).is_some()
    }

    fn keep(&self, entry: Entry, file: Arc<OpenSnapshot>) {
        let last_read = self.clock.now();
        let mut open = self.lock();
        let replaced = open.insert(entry, OpenFile { file, last_read });
        let is_new = replaced.is_none();
        if !is_new {
            self.close(replaced);
        }
        if open.len() > OPEN_MAX {
            let oldest = open.iter().min_by_key(|(_, file)| file.last_read);
            let oldest = oldest.map(|(entry, _)| *entry);
            self.close(oldest.and_then(|entry| open.remove(&entry)));
        }
        if is_new {
            self.tasks.spawn(self.clone().close_when_idle(entry));
        }
    }

    async fn close_when_idle(self, entry: Entry) {
        loop {
            self.clock.sleep(self.idle_max).await;
            let now = self.clock.now();
            let mut open = self.lock();
            let is_read = |file: &OpenFile| now.since(file.last_read) < self.idle_max;
            if !open.get(&entry).is_some_and(is_read) {
                return self.close(open.remove(&entry));
            }
        }
    }

    /// Closes a file on the I/O thread: if it was removed, this frees its space.
    fn close(&self, file: Option<OpenFile>) {
        // The job runs although nothing waits for it.
        drop(self.io_thread.run(move || drop(file)));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Entry, OpenFile>> {
        lock(&self.open)
    }
}

impl Handle {
    /// Also applies to all clones.
    pub fn set_storage_checker(&self, checker: StorageChecker) {
        *lock(&self.storage_checker) = Some(checker);
    }

    pub async fn check_storage(&self, check: StorageCheck) -> Result<(), Error> {
        let checker = lock(&self.storage_checker).clone();
        let checked = match checker {
            Some(checker) => checker(self.clone(), check).await,
            None => Err("this manager does not run scheduled backups".to_owned()),
        };
        checked.map_err(|why| Error::new(Code::Conflict, why))
    }

    /// Keeps the snapshot that was just taken at an entry readable, for a client that downloads
    /// it.
    pub async fn hold_snapshot(&self, entry: Entry) -> Result<(), Error> {
        readable(entry, self.snapshot_reader()?.open(entry).await)
    }

    /// Reads a part of the snapshot at an entry. Empty at the end of the file.
    pub async fn read_snapshot(&self, entry: Entry, offset: u64) -> Result<Vec<u8>, Error> {
        let reader = self.snapshot_reader()?;
        readable(entry, reader.read(entry, offset, CHUNK_BYTES).await)
    }

    fn snapshot_reader(&self) -> Result<&SnapshotReader, Error> {
        let reader = self.snapshots.as_ref();
        reader.ok_or_else(|| Error::new(Code::Internal, "this node has no snapshot directory"))
    }

    /// The keys of the cluster by name, encrypted for the recovery key. Empty without a recovery
    /// key, or if the cluster has no keys.
    pub async fn sealed_keys(&self) -> Result<BTreeMap<String, Sealed>, Error> {
        let (cluster, status) = (self.cluster(), self.status());
        let mut sealed = BTreeMap::new();
        let Some(recovery_key) = &cluster.backup.recovery_key else {
            return Ok(sealed);
        };
        if !cluster.access.keyring.is_empty() {
            let vault = self.vault()?;
            let pair = vault.pair().await?;
            let key = vault.data_key(&pair, &cluster, status.id);
            let key = key.ok_or_else(no_share)?;
            let data_key = vault.seal_for_recovery(
                recovery_key.public_key,
                status.cluster_id.0,
                DATA_KEY,
                key.bytes(),
            );
            let unusable = || Error::new(Code::Conflict, "the recovery key is invalid");
            let data_key = data_key.ok_or_else(|| unusable().hint("set a new one"))?;
            sealed.insert(DATA_KEY.to_owned(), data_key);
        }
        Ok(sealed)
    }
}

/// Converts the result of reading the snapshot at `entry`.
fn readable<T>(
    entry: Entry,
    result: Result<Result<T, snapshot::Error>, Closed>,
) -> Result<T, Error> {
    match result {
        Ok(Ok(read)) => Ok(read),
        Ok(Err(error)) if error.is_file_corrupt() => {
            let message = format!("the snapshot at entry {} cannot be read: {error}", entry.0);
            Err(Error::new(Code::NotFound, message)
                .hint("it may have been replaced by a newer one: start the backup again"))
        }
        Ok(Err(error)) => Err(Error::new(Code::Internal, error.to_string())),
        Err(closed) => Err(Error::new(Code::ShuttingDown, closed.to_string())),
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "#[tokio::test] builds a runtime; files"
)]
mod tests {
    use super::*;
    use rt::real;
    use std::path::Path;

    /// Where a data directory has the snapshot at entry 4 of term 2.
    fn snapshot_file(data_dir: &Path) -> PathBuf {
        let dir = data_dir.join("snapshots");
        std::fs::create_dir(&dir).unwrap();
        dir.join(snapshot::file_name(4, 2))
    }

    #[tokio::test]
    async fn a_snapshot_that_is_downloaded_stays_readable_after_its_removal() {
        let (home, env) = (tempfile::tempdir().unwrap(), real::env("test").unwrap());
        let file = snapshot_file(home.path());
        std::fs::write(&file, "snapshot").unwrap();
        let reader = SnapshotReader::new(&env, &env.tasks(), home.path());
        let mut impatient = SnapshotReader::new(&env, &env.tasks(), home.path());
        impatient.idle_max = Duration::from_millis(10);
        let entry = (Index(4), Term(2));
        for reader in [&reader, &impatient] {
            reader.open(entry).await.unwrap().unwrap();
        }
        std::fs::remove_file(&file).unwrap();
        assert_eq!(reader.read(entry, 4, 9).await.unwrap().unwrap(), b"shot");
        // Without a reader, the space becomes free.
        while !impatient.lock().is_empty() {
            env.clock.sleep(Duration::from_millis(5)).await;
        }
        assert!(impatient.read(entry, 4, 9).await.unwrap().is_err());
    }

    #[tokio::test]
    async fn a_new_snapshot_at_the_same_entry_replaces_the_open_one() {
        let (home, env) = (tempfile::tempdir().unwrap(), real::env("test").unwrap());
        let file = snapshot_file(home.path());
        let reader = SnapshotReader::new(&env, &env.tasks(), home.path());
        let entry = (Index(4), Term(2));
        for contents in ["first", "later"] {
            let new = file.with_extension("new");
            std::fs::write(&new, contents).unwrap();
            std::fs::rename(&new, &file).unwrap();
            reader.open(entry).await.unwrap().unwrap();
            let read = reader.read(entry, 0, 9).await.unwrap().unwrap();
            assert_eq!(read, contents.as_bytes());
        }
    }
}
