//! The applied state: the newest records in memory, all others in a fjall database.
//!
//! Reading order: [`Store`], here; `layers`, where a record can be, and how it moves from memory to
//! fjall; `memory_table`, recent records; `view`, reading at one point in time; `merges`, which
//! free disk space; `marker` and `manifest`, which stores can be opened; [`snapshot`], snapshot
//! files.
//!
//! The log is the source of truth, and the store is a cache of it. So writes go to memory only.
//! When the table in memory is full, it is written to fjall as a sorted table, without fjall's
//! journal. Each such flush is atomic and durable, and contains the position and the state hash of
//! its last entry. After a crash the store is at its last flush, and the replica applies the log
//! after it.
//!
//! - **A store that may be corrupted is not used.** Its manifests are checked before fjall reads
//!   them (fjall does not check them), and every record is read and compared with the state hash:
//!   by [`Store::open`] if the store is small, otherwise by a [`Verification`] while the node
//!   works. An unusable store is [`Error::Unusable`]: the caller creates a new one with
//!   [`Store::create`] and loads the newest snapshot and the log into it.
//! - **Corruption cannot end the node at every start.** A store that several starts did not verify,
//!   for example because reading it panics, is not opened again. Neither is one after
//!   [`Store::mark_corrupt`].
//! - **A shortage is not corruption.** If disk space, memory or file descriptors run out, the
//!   result is [`Error::Shortage`]: nothing changed, and the caller tries again later.
//! - **Memory is bounded.** The owner runs a [`Flush`] on an I/O thread when a table is full. If
//!   the next one fills up in the meantime, writes wait.
//! - **Disk space is bounded.** After a flush, the owner runs the [`Merges`] on another I/O thread.
//!   They never use up the disk. A [`SpaceReclaimer`] frees the space of deleted records when it is
//!   needed.
//!
//! Each store has its own directory (`db-1`, `db-2`, ...), so that late clean-up of a discarded
//! store cannot touch the files of its successor. All functions block: call them on an I/O thread.
//!
//! The meaning of records is defined in [`state`]. The replica rebuilds a store from a
//! [`snapshot`] and the log.

mod layers;
mod manifest;
mod marker;
mod memory_table;
mod merges;
mod meta;
pub mod snapshot;
#[cfg(test)]
mod tests;
mod view;

pub use merges::{Reclaimed, SpaceReclaimer, StoreSpace};
pub use view::StoreView;

use base::disk_error::{is_resource_exhausted, is_unreadable};
use base::knobs::Knobs;
use base::types::{ClusterId, Index};
use base::view::{Scan, View, Writes};
use bytes::Bytes;
use fjall::compaction::filter::Factory;
use fjall::config::PartitioningPolicy;
use fjall::{Database, KeyspaceCreateOptions};
use layers::{Layers, RecordSink};
use merges::{Filters, Limit};
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Files that fjall may hold open.
const CACHED_FILES_MAX: usize = 100;
/// Name of the only keyspace.
const KEYSPACE: &str = "state";
/// Deleted keys are worth a purge if there is one for this many bytes of a table in memory.
const TABLE_BYTES_PER_PURGED_KEY: usize = 64 << 10;
/// Starts that may use a store before one of them has verified it.
const UNVERIFIED_STARTS_MAX: u32 = 3;

/// Space of a file system, bytes.
#[derive(Clone, Copy)]
pub struct DiskSpace {
    /// Free space that an ordinary user can use.
    pub free: u64,
    pub size: u64,
}

/// The space of the file system that holds `dir`.
pub fn disk_space(dir: &Path) -> std::io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(DiskSpace {
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
        size: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store cannot be used: create a new one and rebuild it.
    #[error("the store cannot be used: {why}")]
    Unusable { why: String },
    /// Another version closed the store, in another format. It was not changed.
    #[error("{}: {why}", dir.display())]
    OtherFormat {
        /// Directory of the store.
        dir: PathBuf,
        why: String,
    },
    /// The store failed while in use. The node must stop.
    #[error("cannot {what} the store: {why}")]
    Failed {
        /// The failed operation.
        what: &'static str,
        why: String,
    },
    /// Disk space, memory or file descriptors ran out. The store is intact and unchanged.
    #[error("cannot {what} the store at the moment: {why}")]
    Shortage {
        /// The failed operation.
        what: &'static str,
        why: String,
    },
    /// The stored state cannot be read. The node must stop.
    #[error(transparent)]
    State(#[from] base::view::Error),
}

impl Error {
    /// True if the store is corrupt: call [`Store::mark_corrupt`].
    pub fn is_corruption(&self) -> bool {
        matches!(self, Error::State(error) if error.is_corruption())
    }

    /// True if disk space, memory or file descriptors ran out: try again later.
    pub fn is_resource_exhausted(&self) -> bool {
        match self {
            Error::Shortage { .. } => true,
            Error::State(error) => matches!(error, base::view::Error::Shortage { .. }),
            _ => false,
        }
    }

    fn io(what: &'static str, error: &std::io::Error) -> Self {
        let why = error.to_string();
        if is_resource_exhausted(error) || error.kind() == StorageFull {
            Error::Shortage { what, why }
        } else {
            Error::Failed { what, why }
        }
    }

    /// Converts an error of fjall. Detects a shortage at any depth of the error chain.
    fn fjall(what: &'static str, error: &fjall::Error) -> Self {
        let why = error.to_string();
        match io_cause(error) {
            Some(cause) if !is_unreadable(cause) => Error::io(what, cause),
            None if matches!(error, fjall::Error::Poisoned | fjall::Error::Locked) => {
                Error::Failed { what, why }
            }
            // A bad sector, or a checksum that does not match.
            _ => Error::State(base::view::Error::Unreadable { why }),
        }
    }

    /// Converts an error of reading the store at `path` for the first time.
    fn at_open(path: &Path, error: &base::view::Error) -> Self {
        let why = error.to_string();
        match error {
            base::view::Error::OtherFormat { .. } => Error::OtherFormat {
                dir: path.to_owned(),
                why,
            },
            base::view::Error::Shortage { .. } => Error::Shortage { what: "open", why },
            _ => Error::unusable(why),
        }
    }

    fn unusable(why: impl Into<String>) -> Self {
        Error::Unusable { why: why.into() }
    }
}

/// The I/O error in the chain of causes of a fjall error, if any.
fn io_cause(error: &fjall::Error) -> Option<&std::io::Error> {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<std::io::Error>() {
            return Some(error);
        }
        cause = error.source();
    }
    None
}

/// The applied state.
pub struct Store {
    /// Directory of the store, `db-<n>`.
    path: PathBuf,
    layers: Arc<Layers>,
    database: Database,
    /// Size at which a table in memory is flushed, bytes.
    table_bytes: usize,
    /// Earlier starts, since the last verification, that used the store and did not verify it.
    unverified_starts: u32,
    /// True after [`Store::close`].
    closed: AtomicBool,
    /// Hits and misses that [`Store::take_cache_counts`] has returned.
    cache_counts: Mutex<(usize, usize)>,
}

impl Store {
    /// Creates an empty store below `dir` and removes all others. Drop the old [`Store`] and its
    /// views first.
    pub fn create(dir: &Path, knobs: &Knobs) -> Result<Self, Error> {
        let failed = |error: std::io::Error| Error::io("create", &error);
        let path = marker::replace_all(dir).map_err(failed)?;
        let opened = Self::open_path(path, 0, knobs);
        let store = opened.map_err(|error| Error::fjall("create", &error))?;
        marker::sync_tree(&store.path).map_err(failed)?;
        store.layers.set_verified().map_err(failed)?;
        Ok(store)
    }

    /// Opens the store at its last flush. [`Error::Unusable`] if there is none, or if it is
    /// corrupt; after any other error it is unchanged. Afterwards run its [`Store::verification`].
    pub fn open(dir: &Path, knobs: &Knobs) -> Result<Self, Error> {
        let failed = |error: std::io::Error| Error::io("open", &error);
        let found = marker::find(dir).map_err(|error| match error.kind() {
            std::io::ErrorKind::Unsupported => Error::OtherFormat {
                dir: dir.to_owned(),
                why: error.to_string(),
            },
            _ => failed(error),
        })?;
        let (path, starts) = found.ok_or_else(|| Error::unusable("there is no complete one"))?;
        if starts >= UNVERIFIED_STARTS_MAX {
            let why = format!("the last {starts} starts exited before its records were verified");
            return Err(Error::unusable(why));
        }
        // If the disk is full, fjall first removes what an unfinished merge has left.
        let is_counted = match marker::write(&path, starts + 1) {
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => false,
            written => written.map(|()| true).map_err(failed)?,
        };
        let opened = Self::open_and_check(&path, starts, is_counted, knobs);
        if !matches!(opened, Ok(_) | Err(Error::Unusable { .. })) {
            // The store is not to blame for the end of this start.
            let excused = marker::write(&path, starts);
            if is_counted {
                excused.map_err(failed)?;
            }
        }
        opened
    }

    /// `is_counted` tells whether the marker counts this start.
    fn open_and_check(
        path: &Path,
        unverified_starts: u32,
        is_counted: bool,
        knobs: &Knobs,
    ) -> Result<Self, Error> {
        let failed = |error: base::view::Error| Error::at_open(path, &error);
        manifest::check(path)?;
        let store = match Self::open_path(path.to_owned(), unverified_starts, knobs) {
            Ok(store) => store,
            Err(error) => {
                return Err(match Error::fjall("open", &error) {
                    shortage @ Error::Shortage { .. } => shortage,
                    other => Error::unusable(other.to_string()),
                });
            }
        };
        if !is_counted {
            // On a disk that is still full, this start does not count.
            drop(store.layers.set_unverified_starts(unverified_starts + 1));
        }
        if crate::meta::read(&store).map_err(failed)?.is_none() {
            return Err(Error::unusable("it is empty"));
        }
        store.layers.read_durable().map_err(|error| match error {
            Error::State(error) => failed(error),
            other => other,
        })?;
        if store.disk_bytes() <= knobs.store_verify_first_bytes
            && let Some(verification) = store.verification()
        {
            verification.run().map_err(failed)?;
        }
        Ok(store)
    }

    /// Removes every store below `dir`.
    pub fn destroy(dir: &Path) -> Result<(), Error> {
        marker::remove_all(dir).map_err(|error| Error::io("remove", &error))
    }

    fn open_path(path: PathBuf, unverified_starts: u32, knobs: &Knobs) -> fjall::Result<Self> {
        let limit = Limit::new(&path, knobs.disk_low_bytes / 4);
        let filters: Arc<dyn Factory> = Arc::new(Filters(Arc::clone(&limit)));
        let database = Database::builder(&path)
            // Fjall's threads merge tables without regard to free space. The owner runs the merges.
            .worker_threads_unchecked(0)
            .with_compaction_filter_factories(Arc::new(move |_| Some(Arc::clone(&filters))))
            .cache_size(knobs.store_cache_bytes)
            .max_cached_files(Some(CACHED_FILES_MAX))
            .manual_journal_persist(true)
            .open()?;
        // The cache takes no block that is larger than its share for one core. Each read would
        // then load the whole index and filter of a table again.
        let options = || {
            KeyspaceCreateOptions::default()
                .manual_journal_persist(true)
                .index_block_partitioning_policy(PartitioningPolicy::all(true))
                .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        };
        let keyspace = database.keyspace(KEYSPACE, options)?;
        let layers = Layers::new(path.clone(), database.clone(), keyspace, limit);
        Ok(Store {
            path,
            layers: Arc::new(layers),
            database,
            table_bytes: knobs.store_memtable_bytes,
            unverified_starts,
            closed: AtomicBool::new(false),
            cache_counts: Mutex::default(),
        })
    }

    /// Whether the state belongs to `cluster`; true for an empty store.
    pub fn belongs_to(&self, cluster: ClusterId) -> Result<bool, Error> {
        let meta = crate::meta::read(self)?;
        Ok(meta.is_none_or(|meta| meta.cluster_id == cluster.0))
    }

    /// Applies `writes` atomically. They are readable immediately, and durable after a flush. An
    /// error means that nothing was applied.
    pub fn write(&self, writes: Writes) -> Result<(), Error> {
        assert!(
            !self.closed.load(Ordering::Acquire),
            "write to a closed store"
        );
        self.make_room()?;
        if self.layers.write(writes, self.table_bytes) {
            self.layers.rotate();
        }
        Ok(())
    }

    /// Waits until memory has room for a write: if both tables are full, until the older one is on
    /// the disk.
    pub fn make_room(&self) -> Result<(), Error> {
        let is_full = self.layers.memory().is_full(self.table_bytes);
        if is_full { self.seal() } else { Ok(()) }
    }

    /// Ends the table in memory, so that the next [`Store::due_flush`] writes all applied records
    /// to the disk. Waits until the table before it is there.
    pub fn seal(&self) -> Result<(), Error> {
        if !self.layers.rotate() {
            self.layers.flush()?;
            self.layers.rotate();
        }
        Ok(())
    }

    /// Makes all applied records durable.
    pub fn flush(&self) -> Result<(), Error> {
        self.seal()?;
        self.layers.flush()
    }

    /// The flush that is due, once for each table that ended. Run it on another I/O thread than the
    /// writes.
    pub fn due_flush(&self) -> Option<Flush> {
        let is_due = self.layers.take_due_flush();
        is_due.then(|| Flush(Arc::clone(&self.layers)))
    }

    /// The merges after a flush. Run them on another I/O thread than flushes and writes.
    pub fn merges(&self) -> Merges {
        Merges(Arc::clone(&self.layers))
    }

    /// Makes ranges stop passing deleted keys; none if the last purge has not begun yet. Run it
    /// where the merges run.
    pub fn purge(&self) -> Option<Purge> {
        let is_queued = self.layers.is_purge_queued.swap(true, Ordering::Relaxed);
        (!is_queued).then(|| Purge {
            layers: Arc::clone(&self.layers),
            keys_min: (self.table_bytes / TABLE_BYTES_PER_PURGED_KEY).max(1) as u64,
        })
    }

    /// Lets `reclaimer` watch and free the space of this store.
    pub fn set_reclaimer(&self, reclaimer: &SpaceReclaimer) {
        reclaimer.follow(&self.layers);
    }

    /// The last entry that a crash would leave in the store; none if the store would be empty.
    pub fn durable(&self) -> Option<Index> {
        self.layers.memory().durable
    }

    /// Writes sorted records to an empty store, atomically and durably.
    pub(crate) fn load<T, E: From<Error>>(
        &self,
        fill: impl FnOnce(&mut RecordSink<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let loaded = self.layers.load(fill)?;
        self.layers.read_durable()?;
        Ok(loaded)
    }

    /// A view of the current state. Cheap to take, and unaffected by later writes.
    pub fn view(&self) -> StoreView {
        StoreView::new(&self.layers, &self.database)
    }

    /// Approximate size on disk, bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.layers.keyspace.disk_space()
    }

    /// The blocks that were found in the cache since the last call, and those that were not.
    pub fn take_cache_counts(&self) -> (u64, u64) {
        let metrics = self.layers.keyspace.metrics();
        let mut taken = base::sync::lock(&self.cache_counts);
        let now = (
            metrics.block_load_cached_count(),
            metrics.block_load_io_count(),
        );
        let before = std::mem::replace(&mut *taken, now);
        ((now.0 - before.0) as u64, (now.1 - before.1) as u64)
    }

    /// The check that remains to be done after [`Store::open`], if any.
    pub fn verification(&self) -> Option<Verification> {
        let is_due = !self.layers.is_verified();
        is_due.then(|| Verification { view: self.view() })
    }

    /// Makes the store unusable for later starts. Later writes stay in memory.
    pub fn mark_corrupt(&self) -> Result<(), Error> {
        let given_up = self.layers.give_up();
        given_up.map_err(|error| Error::io("remove the marker of", &error))
    }

    /// Records that the node stops for another reason than this store, so that this start does not
    /// count as one that could not verify it.
    pub fn discard_start_attempt(&self) -> Result<(), Error> {
        let written = self.layers.set_unverified_starts(self.unverified_starts);
        written.map_err(|error| Error::io("write the marker of", &error))
    }

    /// Makes everything durable. No writes are allowed afterwards.
    pub fn close(&self) -> Result<(), Error> {
        if self.closed.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let excused = self.discard_start_attempt();
        self.flush()?;
        assert!(!self.layers.has_unflushed(), "a closed store lacks records");
        excused
    }
}

impl Drop for Store {
    /// No flush may write to the store's directory after this, because it may be removed.
    fn drop(&mut self) {
        self.layers.stop();
    }
}

/// Writes a full table from memory to disk.
pub struct Flush(Arc<Layers>);

impl Flush {
    /// Does nothing if the store was dropped, or if a write that had to wait has done it. After an
    /// error the records stay in memory, and the write that needs their place tries again.
    pub fn run(&self) -> Result<(), Error> {
        self.0.flush()
    }
}

/// Merges the tables that flushes have written.
pub struct Merges(Arc<Layers>);

impl Merges {
    /// Merges what makes reads slow. After a shortage, a later run continues.
    pub fn run(&self) -> Result<(), Error> {
        self.0.merge_due()
    }
}

/// Drops the marks that deleted keys have left, if there are enough to pay for that.
pub struct Purge {
    layers: Arc<Layers>,
    keys_min: u64,
}

impl Purge {
    pub fn run(&self) -> Result<(), Error> {
        self.layers.purge(self.keys_min)
    }
}

/// Compares all records of an opened store with its state hash.
pub struct Verification {
    view: StoreView,
}

impl Verification {
    /// If the error is corruption, the store must not be used: call [`Store::mark_corrupt`].
    /// Otherwise run it again later.
    pub fn run(&self) -> Result<(), base::view::Error> {
        let applied = base::view::applied(&self.view)?;
        let applied = applied.ok_or_else(|| base::view::Error::corrupt("there is none"))?;
        if base::view::full_hash(&self.view)? != applied.state_hash {
            let why = "the records do not match the state hash";
            return Err(base::view::Error::corrupt(why));
        }
        // If this fails, a later start may rebuild the store without need.
        drop(self.view.layers().set_verified());
        Ok(())
    }
}

/// The live state. Use a [`Store::view`] for several reads that must agree while others write.
impl View for Store {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, base::view::Error> {
        if let Some(known) = self.layers.memory().get(key, u64::MAX) {
            return Ok(known);
        }
        view::Flushed(&self.layers.keyspace).get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        if end <= start {
            return Box::new(std::iter::empty());
        }
        let memory = self.layers.memory();
        let base = self.layers.keyspace.range(start..end).map(view::record);
        memory.scan(Box::new(base), start, end, u64::MAX)
    }
}
