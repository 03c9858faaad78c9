//! Merges fjall's tables. Only merges free the space of deleted and replaced records.
//!
//! A merge writes its result before its inputs are removed. So it needs free space for every record
//! that it keeps: at worst for a copy of the whole state. The node refuses writes before there is
//! less (`host/disk.rs` in the crate `replica`). Other programs can fill the disk, too. Then a
//! merge ends early, and the files that it leaves are removed immediately: fjall itself would
//! remove them only when the store is opened again.
//!
//! Fjall decides which tables one merge takes, and no other crate can implement its trait for that.
//! But it can drop single tables. So tables whose records are all deleted, as after the deletion of
//! a large prefix, are removed first. This needs no space, and often makes the merge unnecessary.

#![expect(
    clippy::disallowed_methods,
    reason = "the store's files are managed on I/O threads; the simulator replaces the system calls"
)]

use super::layers::Layers;
use super::{Error, disk_space, manifest, marker};
use base::sync::lock;
use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use fjall::{AbstractTree, Keyspace, LsmError, SeqNo, Slice};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io};

/// Largest table that a merge of all tables writes, bytes.
const TABLE_BYTES_MAX: u64 = 64 << 20;
/// A merge checks the free space again after a quarter of the space that it must leave free, within
/// these bounds, bytes.
const CHECK_BYTES: (u64, u64) = (64 << 10, 4 << 20);

/// What merges must respect.
#[derive(Debug)]
pub(super) struct Limit {
    /// Directory of the store.
    path: PathBuf,
    /// Disk space that merges leave free, bytes.
    spare: u64,
    /// True if the store was dropped.
    stopped: AtomicBool,
    /// True while the space of deleted records is about to be freed, or is being freed. Merges that
    /// only make reads faster end, because they would take the space for it.
    reclaiming: AtomicBool,
    /// True during a merge of all tables.
    merging_all: AtomicBool,
}

impl Limit {
    pub(super) fn new(path: &Path, spare: u64) -> Arc<Self> {
        Arc::new(Limit {
            path: path.to_owned(),
            spare,
            stopped: AtomicBool::new(false),
            reclaiming: AtomicBool::new(false),
            merging_all: AtomicBool::new(false),
        })
    }

    fn check(&self) -> io::Result<()> {
        if self.stopped.load(Ordering::Relaxed) {
            return Err(io::Error::other("the store was dropped"));
        }
        if self.reclaiming.load(Ordering::Relaxed) && !self.merging_all.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if disk_space(&self.path)?.free < self.spare {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// Creates the filter of each merge.
pub(super) struct Filters(pub(super) Arc<Limit>);

impl Factory for Filters {
    fn name(&self) -> &str {
        "free space"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Filter {
            limit: Arc::clone(&self.0),
            unchecked_bytes: 0,
        })
    }
}

/// Keeps all records, but ends the merge if it reaches the limit.
struct Filter {
    limit: Arc<Limit>,
    /// Bytes written since the last check.
    unchecked_bytes: u64,
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.unchecked_bytes += (item.key().len() + item.value()?.len()) as u64;
        if self.unchecked_bytes >= (self.limit.spare / 4).clamp(CHECK_BYTES.0, CHECK_BYTES.1) {
            self.unchecked_bytes = 0;
            self.limit.check()?;
        }
        Ok(Verdict::Keep)
    }
}

/// Which tables to merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Those that make reads slow, as fjall's strategy decides.
    Due,
    /// All.
    All,
}

/// Merges the tables of a keyspace, one merge at a time.
pub(super) struct Merger {
    keyspace: Keyspace,
    limit: Arc<Limit>,
    /// Locked during a merge.
    merging: Mutex<()>,
    /// True if a merge or a flush has failed: it may have left files.
    has_leftovers: AtomicBool,
    /// True if the last merge ended early, because it reached the limit.
    lacks_space: AtomicBool,
    /// Tables that merges have replaced, or soon may. Fjall removes their files itself, when no
    /// reader needs them any more.
    replaced: Mutex<BTreeSet<u64>>,
}

impl Merger {
    pub(super) fn new(keyspace: Keyspace, limit: Arc<Limit>) -> Self {
        Merger {
            keyspace,
            limit,
            merging: Mutex::default(),
            has_leftovers: AtomicBool::new(false),
            lacks_space: AtomicBool::new(false),
            replaced: Mutex::default(),
        }
    }

    /// Merges tables once. No view needs versions of records that were replaced before `watermark`.
    pub(super) fn merge(&self, extent: Extent, watermark: SeqNo) -> Result<(), Error> {
        let _one_at_a_time = lock(&self.merging);
        lock(&self.replaced).extend(self.tables());
        let is_all = extent == Extent::All;
        self.limit.merging_all.store(is_all, Ordering::Relaxed);
        let tree = &self.keyspace.tree;
        let merged = self.limit.check().map_err(LsmError::from).and_then(|()| {
            match extent {
                Extent::Due => {
                    let strategy = self.keyspace.config.compaction_strategy.clone();
                    tree.compact(strategy, watermark)
                }
                Extent::All => tree.major_compact(TABLE_BYTES_MAX, watermark),
            }
            .inspect_err(|_| self.has_leftovers.store(true, Ordering::Relaxed))
        });
        if self.is_stopped() {
            return Ok(());
        }
        let merged = merged.map_err(|error| Error::fjall("merge tables of", &error.into()));
        let lacks_space = matches!(merged, Err(Error::Shortage { .. }));
        self.lacks_space.store(lacks_space, Ordering::Relaxed);
        merged
    }

    /// Drops tables whose records are all deleted. Needs no space but for a manifest. Returns
    /// whether there were any. The caller ensures that no flush is running.
    pub(super) fn drop_deleted(&self) -> Result<bool, Error> {
        let _no_merge = lock(&self.merging);
        lock(&self.replaced).extend(self.tables());
        let tree = &self.keyspace.tree;
        let version = tree.current_version();
        // Tables of the last level hide no older records. Others may, and must stay.
        let last = version.iter_levels().last();
        let tables = last.into_iter().flat_map(|level| level.iter());
        let mut has_dropped = false;
        for table in tables.flat_map(|run| run.iter()) {
            if self.is_stopped() {
                break;
            }
            let keys = &table.metadata.key_range;
            // Fjall drops all tables with only such keys.
            let mut others = version
                .iter_tables()
                .filter(|other| other.id() != table.id());
            if others.any(|other| keys.contains_range(&other.metadata.key_range)) {
                continue;
            }
            let keys = keys.min()..=keys.max();
            if let Some(record) = self.keyspace.range::<Slice, _>(keys.clone()).next() {
                let read = record.key().map(drop);
                read.map_err(|error| Error::fjall("read tables of", &error))?;
                continue;
            }
            let dropped = tree.drop_range::<Slice, _>(keys);
            dropped.map_err(|error| Error::fjall("drop tables of", &error.into()))?;
            has_dropped = true;
        }
        Ok(has_dropped)
    }

    /// Removes merged tables that only views before `seqno` could read, unless a merge is running.
    pub(super) fn remove_merged(&self, seqno: SeqNo) -> Result<(), Error> {
        let Ok(_no_merge) = self.merging.try_lock() else {
            return Ok(());
        };
        if self.is_stopped() {
            return Ok(());
        }
        let mut versions = self.keyspace.tree.get_version_history_lock();
        let removed = versions.maintenance(self.keyspace.path(), seqno);
        removed.map_err(|error| Error::fjall("remove merged tables of", &error.into()))
    }

    /// Whether the space of deleted records is about to be freed, or is being freed.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.limit.reclaiming.load(Ordering::Relaxed)
    }

    pub(super) fn set_reclaiming(&self, on: bool) {
        self.limit.reclaiming.store(on, Ordering::Relaxed);
    }

    /// Records that a flush has failed.
    pub(super) fn flush_failed(&self) {
        self.has_leftovers.store(true, Ordering::Relaxed);
    }

    /// Removes what failed merges and flushes have left, unless a merge is running. The caller
    /// ensures that no flush is running.
    pub(super) fn remove_leftovers(&self) {
        if self.has_leftovers.load(Ordering::Relaxed)
            && let Ok(_no_merge) = self.merging.try_lock()
        {
            let removed = self.is_stopped() || self.remove_unfinished().unwrap_or(false);
            self.has_leftovers.store(!removed, Ordering::Relaxed);
        }
    }

    /// Removes all tables that never became current. Returns false if some may be needed.
    fn remove_unfinished(&self) -> io::Result<bool> {
        // A failed write may have replaced the manifest. Then the next start needs its tables,
        // until a later write has replaced it again.
        let current = self.keyspace.tree.current_version().id();
        if manifest::version(self.keyspace.path())? != Some(current) {
            return Ok(false);
        }
        let (current, dir) = (self.tables(), self.dir());
        let replaced = lock(&self.replaced);
        for name in marker::names(&dir)? {
            let is_known = |id| current.contains(&id) || replaced.contains(&id);
            if name.parse().is_ok_and(|id| !is_known(id)) {
                fs::remove_file(dir.join(name))?;
            }
        }
        Ok(true)
    }

    /// The ids of the current tables.
    fn tables(&self) -> BTreeSet<u64> {
        let version = self.keyspace.tree.current_version();
        version.iter_tables().map(|table| table.id()).collect()
    }

    /// Directory of the tables. Each file is named by its id.
    fn dir(&self) -> PathBuf {
        self.keyspace.path().join("tables")
    }

    fn is_stopped(&self) -> bool {
        self.limit.stopped.load(Ordering::Relaxed)
    }

    /// Ends a running merge. Later ones do nothing.
    pub(super) fn stop(&self) {
        self.limit.stopped.store(true, Ordering::Relaxed);
        drop(lock(&self.merging));
    }

    fn space(&self) -> io::Result<StoreSpace> {
        let (used, dir) = (self.tables(), self.dir());
        let (mut space, mut existing) = (StoreSpace::default(), BTreeSet::new());
        // Locked first: a table is added after its file exists.
        let mut replaced = lock(&self.replaced);
        for name in marker::names(&dir)? {
            // It may have been removed in the meantime.
            let bytes = fs::metadata(dir.join(&name)).map_or(0, |metadata| metadata.len());
            let id = name.parse().ok();
            if id.is_some_and(|id| used.contains(&id)) {
                space.state += bytes;
            } else {
                space.temporary += bytes;
            }
            existing.extend(id);
        }
        replaced.retain(|id| existing.contains(id));
        Ok(space)
    }
}

/// Disk space that a store uses, bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSpace {
    /// Its tables. A merge may need as much again, and so does the next snapshot.
    pub state: u64,
    /// Unfinished results of merges, and merged tables that a view still reads.
    pub temporary: u64,
}

/// What an attempt to free the space of deleted records has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaimed {
    /// A view still reads deleted records, so a merge would free nothing.
    Nothing,
    /// Dropped tables that had only deleted records. That may suffice; the next attempt merges.
    Some,
    All,
}

/// Watches and frees the space of a store from other threads. Follows the store when a snapshot
/// replaces it.
#[derive(Clone, Default)]
pub struct SpaceReclaimer(Arc<Mutex<Weak<Layers>>>);

impl SpaceReclaimer {
    pub(super) fn follow(&self, layers: &Arc<Layers>) {
        *lock(&self.0) = Arc::downgrade(layers);
    }

    fn layers(&self) -> Option<Arc<Layers>> {
        lock(&self.0).upgrade()
    }

    /// The space that the store uses; nothing while it is being replaced. First removes merged
    /// tables that no view reads any more.
    pub fn space(&self) -> Result<StoreSpace, Error> {
        let Some(layers) = self.layers() else {
            return Ok(StoreSpace::default());
        };
        layers.remove_merged()?;
        let space = layers.merger.space();
        space.map_err(|error| Error::io("read the size of", &error))
    }

    /// Deletions whose space [`SpaceReclaimer::reclaim`] can free. One more if a merge has failed
    /// for lack of space.
    pub fn pending(&self) -> u64 {
        self.layers().map_or(0, |layers| {
            let lacks_space = layers.merger.lacks_space.load(Ordering::Relaxed);
            layers.deletions() + u64::from(lacks_space)
        })
    }

    /// Ends running merges, so that [`SpaceReclaimer::reclaim`] can begin soon. Call that in any
    /// case.
    pub fn prepare_reclaim(&self) {
        if let Some(layers) = self.layers() {
            layers.merger.set_reclaiming(true);
        }
    }

    /// Frees the space of deleted records: writes the deletions to the disk, then drops or merges
    /// tables. Unless all space was freed, it is due again.
    pub fn reclaim(&self) -> Result<Reclaimed, Error> {
        let layers = self.layers();
        layers.map_or(Ok(Reclaimed::All), |layers| layers.reclaim())
    }
}
