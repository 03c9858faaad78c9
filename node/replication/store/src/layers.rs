//! Where a record can be: the tables in memory, newest first, and then fjall.

use super::memory_table::MemoryTable;
use super::merges::{Extent, Limit, Merger, Reclaimed};
use super::view::Flushed;
use super::{Error, disk_space, marker};
use base::sync::lock;
use base::types::Index;
use base::view::{Scan, is_current_key, overlay};
use bytes::Bytes;
use fjall::{AbstractTree, Database, Keyspace, SeqNo};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Sorted tables that may wait to be merged, before a flush merges them itself. Each one makes
/// reads slower. Fjall stores their number in one byte, and limits it only for writes to its
/// journal.
pub(super) const RUNS_MAX: usize = 20;
/// The same while the space of deleted records is being freed. That merges all tables, and writes
/// must not wait for it.
const RUNS_MAX_RECLAIMING: usize = 100;
/// A purge rewrites at most this much of the store for each deleted key that it drops, bytes.
const PURGE_BYTES_PER_KEY: u64 = 16 << 10;

/// The tables in memory.
#[derive(Clone, Default)]
pub(super) struct MemoryTables {
    /// Number of the last batch that was written.
    pub(super) batch: u64,
    /// Takes all writes.
    active: Arc<MemoryTable>,
    /// Takes no more writes, and waits to be written to fjall.
    full: Option<Arc<MemoryTable>>,
    /// Whether the owner has yet to start the flush of `full`.
    is_flush_due: bool,
    /// Was written to fjall before. Stays as a cache until the active one is half full.
    flushed: Option<Arc<MemoryTable>>,
    /// Last entry in fjall.
    pub(super) durable: Option<Index>,
    /// Keys of users that were deleted in `active`.
    deleted_keys: u64,
}

impl MemoryTables {
    /// Whether the active table uses more than `bytes_max`.
    pub(super) fn is_full(&self, bytes_max: usize) -> bool {
        self.active.bytes() > bytes_max
    }

    /// The record after `batch`: `Some(None)` if it was deleted, none if only fjall knows it.
    pub(super) fn get(&self, key: &[u8], batch: u64) -> Option<Option<Bytes>> {
        let older = [&self.full, &self.flushed].into_iter().flatten();
        let mut tables = std::iter::once(&self.active).chain(older);
        tables.find_map(|table| table.get(key, batch))
    }

    /// The records of `base`, a range of fjall, with the changes in memory up to `batch`.
    pub(super) fn scan<'a>(
        &self,
        base: Scan<'a>,
        start: &[u8],
        end: &[u8],
        batch: u64,
    ) -> Scan<'a> {
        let (start, end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        let scan = |table: &Arc<MemoryTable>| table.scan(start.clone(), end.clone(), batch);
        let base = match &self.full {
            Some(full) => overlay(base, scan(full)),
            None => base,
        };
        overlay(base, scan(&self.active))
    }
}

/// Views with the same last batch.
struct Views {
    count: usize,
    /// The earliest state of fjall that one of them reads.
    seqno: SeqNo,
}

/// The parts of a store that views and flushes share.
pub(super) struct Layers {
    /// Directory of the store.
    path: PathBuf,
    pub(super) keyspace: Keyspace,
    memory: Mutex<MemoryTables>,
    /// The views, by the last batch that they see.
    views: Mutex<BTreeMap<u64, Views>>,
    /// Held during a flush. Locked before a merge is, never afterwards.
    flushing: Mutex<()>,
    /// Merges the tables in fjall.
    pub(super) merger: Merger,
    /// Deletions of keys and events whose space no merge has freed yet. Changed while the tables in
    /// memory are locked.
    deletions: AtomicU64,
    /// Deletions of keys of users that were written to fjall since the last purge.
    flushed_deleted_keys: AtomicU64,
    /// True while a purge waits for its thread.
    pub(super) is_purge_queued: AtomicBool,
    /// True if the store was dropped: a running flush ends early.
    dropped: AtomicBool,
    /// True if the records match the state hash.
    verified: AtomicBool,
    /// Knows which state of fjall the next view reads. None if the store was dropped: views must
    /// not keep the database open.
    database: Mutex<Option<Database>>,
}

impl Layers {
    /// The store in `path`. Its merges respect `limit`.
    pub(super) fn new(
        path: PathBuf,
        database: Database,
        keyspace: Keyspace,
        limit: Arc<Limit>,
    ) -> Self {
        let version = keyspace.tree.current_version();
        let deletions = version.iter_tables().map(|table| table.tombstone_count());
        Layers {
            path,
            memory: Mutex::default(),
            views: Mutex::default(),
            flushing: Mutex::default(),
            merger: Merger::new(keyspace.clone(), limit),
            deletions: AtomicU64::new(deletions.sum()),
            flushed_deleted_keys: AtomicU64::new(0),
            is_purge_queued: AtomicBool::new(false),
            keyspace,
            dropped: AtomicBool::new(false),
            verified: AtomicBool::new(false),
            database: Mutex::new(Some(database)),
        }
    }

    /// The tables in memory. While they are locked, no table moves to fjall.
    pub(super) fn memory(&self) -> MutexGuard<'_, MemoryTables> {
        lock(&self.memory)
    }

    /// Counts a view of `batch` that reads the state `seqno` of fjall.
    pub(super) fn add_view(&self, batch: u64, seqno: SeqNo) {
        let mut views = lock(&self.views);
        let same = views.entry(batch).or_insert(Views { count: 0, seqno });
        // Merges keep what the first view of a batch reads.
        debug_assert!(same.seqno <= seqno);
        same.count += 1;
    }

    pub(super) fn remove_view(&self, batch: u64) {
        let mut views = lock(&self.views);
        assert!(views.contains_key(&batch), "a view was not counted");
        if let Some(same) = views.get_mut(&batch) {
            same.count -= 1;
            if same.count == 0 {
                views.remove(&batch);
            }
        }
    }

    /// Writes a batch to memory. Returns whether the active table now uses more than `bytes_max`.
    pub(super) fn write(&self, writes: base::view::Writes, bytes_max: usize) -> bool {
        let (mut deletions, mut deleted_keys) = (0, 0);
        for (key, _) in writes.iter().filter(|(_, value)| value.is_none()) {
            deletions += u64::from(base::view::is_data(key));
            deleted_keys += u64::from(is_current_key(key));
        }
        let mut memory = self.memory();
        memory.deleted_keys += deleted_keys;
        self.deletions.fetch_add(deletions, Ordering::Relaxed);
        // No view can be added while the tables are locked.
        let newest_view = lock(&self.views).keys().next_back().copied();
        memory.batch += 1;
        memory.active.write(writes, memory.batch, newest_view);
        if memory.is_full(bytes_max / 2) {
            memory.flushed = None;
        }
        memory.is_full(bytes_max)
    }

    /// Closes the active table, so that it can be flushed. False if the former one has not been
    /// flushed yet.
    pub(super) fn rotate(&self) -> bool {
        let mut memory = self.memory();
        if memory.full.is_some() {
            return false;
        }
        if memory.active.bytes() == 0 {
            return true;
        }
        memory.full = Some(std::mem::take(&mut memory.active));
        memory.is_flush_due = true;
        memory.deleted_keys = 0;
        true
    }

    /// Whether a table became full since the last call.
    pub(super) fn take_due_flush(&self) -> bool {
        std::mem::take(&mut self.memory().is_flush_due)
    }

    /// Writes the full table to fjall, atomically and durably. Waits if that is being done, or if
    /// merges are behind. Does nothing if there is no full table, or if the store was dropped.
    pub(super) fn flush(&self) -> Result<(), Error> {
        let _one_at_a_time = lock(&self.flushing);
        self.merger.remove_leftovers();
        let Some(table) = self.memory().full.clone() else {
            return Ok(());
        };
        while self.must_merge() {
            let merged = self.merge(Extent::Due);
            if self.must_merge() {
                merged?;
            }
        }
        if self.is_dropped() {
            return Ok(()); // Its directory may be gone.
        }
        self.check_space(table.bytes())?;
        let written = write_tables(&self.keyspace, |sink| {
            table.write_to(&mut |key, value| {
                if self.is_dropped() {
                    return Err(Error::unusable("it was dropped"));
                }
                if value.is_none() && is_current_key(key) {
                    // A key that came and went in memory, as those of locks do, leaves no trace.
                    if matches!(self.keyspace.contains_key(key), Ok(false)) {
                        return Ok(());
                    }
                    self.flushed_deleted_keys.fetch_add(1, Ordering::Relaxed);
                }
                sink(key, value)
            })
        });
        if self.is_dropped() {
            return Ok(());
        }
        if written.is_err() {
            self.merger.flush_failed();
            self.merger.remove_leftovers();
        }
        written?;
        self.read_durable()?;
        let mut memory = self.memory();
        // Scans skip the flushed table, so it must be the one that is in fjall now.
        assert!(
            memory
                .full
                .as_ref()
                .is_some_and(|full| Arc::ptr_eq(full, &table))
        );
        memory.flushed = memory.full.take();
        Ok(())
    }

    /// Whether too many tables are not merged for another flush.
    fn must_merge(&self) -> bool {
        let runs_max = if self.merger.is_reclaiming() {
            RUNS_MAX_RECLAIMING
        } else {
            RUNS_MAX
        };
        self.keyspace.tree.l0_run_count() >= runs_max && !self.is_dropped()
    }

    /// Writes sorted records to an empty store, atomically and durably.
    pub(super) fn load<T, E: From<Error>>(
        &self,
        fill: impl FnOnce(&mut RecordSink<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        // Records in memory would hide the loaded ones.
        assert_eq!(self.memory().batch, 0, "the store is not empty");
        // Otherwise the new table could be taken for one that a failed flush has left.
        let _no_flush = lock(&self.flushing);
        write_tables(&self.keyspace, fill)
    }

    /// Reads the position of the records in fjall.
    pub(super) fn read_durable(&self) -> Result<(), Error> {
        let position = base::view::applied(&Flushed(&self.keyspace))?;
        self.memory().durable = position.map(|position| Index(position.index));
        Ok(())
    }

    /// Fails if less than `bytes` are free, so that no other program's write fails because of a
    /// flush that cannot succeed anyway.
    fn check_space(&self, bytes: usize) -> Result<(), Error> {
        let failed = |error: std::io::Error| Error::io("write to", &error);
        if disk_space(&self.path).map_err(failed)?.free < bytes as u64 {
            return Err(failed(std::io::ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    /// Merges the tables that make reads slow, until none do.
    pub(super) fn merge_due(&self) -> Result<(), Error> {
        let version = || self.keyspace.tree.current_version().id();
        loop {
            let before = version();
            self.merge(Extent::Due)?;
            if version() == before || self.is_dropped() {
                return Ok(());
            }
        }
    }

    /// Drops the marks of deleted keys from memory and from fjall, where there are `keys_min`.
    pub(super) fn purge(&self, keys_min: u64) -> Result<(), Error> {
        self.is_purge_queued.store(false, Ordering::Relaxed);
        if self.memory().deleted_keys >= keys_min {
            self.flush_everything()?;
        } else {
            self.flush()?;
        }
        let keys = self.flushed_deleted_keys.load(Ordering::Relaxed);
        if keys < keys_min.max(self.keyspace.disk_space() / PURGE_BYTES_PER_KEY) {
            return self.merge_due();
        }
        if self.merger.is_reclaiming() {
            return Ok(());
        }
        // Without room for a copy, this merge would only fill the disk.
        self.check_space(2 * self.keyspace.disk_space() as usize)?;
        self.merger.set_reclaiming(true);
        let merged = self.merge(Extent::All);
        self.merger.set_reclaiming(false);
        merged?;
        self.flushed_deleted_keys.fetch_sub(keys, Ordering::Relaxed);
        Ok(())
    }

    /// Merges tables once. Returns whether no view reads a state that some of them had replaced.
    fn merge(&self, extent: Extent) -> Result<bool, Error> {
        self.remove_merged()?; // The merge may need their space.
        let last = self.keyspace.tree.get_highest_persisted_seqno();
        let last = last.unwrap_or(0);
        let oldest = self.oldest_view();
        // No view needs versions that were replaced before this one.
        let watermark = oldest.map_or(last, |seqno| seqno.saturating_sub(1));
        let merged = self.merger.merge(extent, watermark);
        self.remove_merged()?;
        if merged.is_err()
            && let Ok(_no_flush) = self.flushing.try_lock()
        {
            self.merger.remove_leftovers(); // Otherwise the next flush does.
        }
        merged?;
        Ok(oldest.is_none_or(|seqno| seqno > last))
    }

    /// Removes merged tables that no view reads any more.
    pub(super) fn remove_merged(&self) -> Result<(), Error> {
        let next = self.next_view();
        next.map_or(Ok(()), |seqno| self.merger.remove_merged(seqno))
    }

    /// The earliest state of fjall that a view reads, if there is a view.
    fn oldest_view(&self) -> Option<SeqNo> {
        let _no_new_views = self.memory();
        lock(&self.views).values().next().map(|view| view.seqno)
    }

    /// The earliest state of fjall that a view reads, or that the next view will read. None if the
    /// store was dropped.
    fn next_view(&self) -> Option<SeqNo> {
        let _no_new_views = self.memory();
        let next = lock(&self.database).as_ref()?.snapshot().seqno();
        let oldest = lock(&self.views).values().next().map(|view| view.seqno);
        Some(oldest.map_or(next, |oldest| oldest.min(next)))
    }

    /// Deletions whose space no merge has freed yet.
    pub(super) fn deletions(&self) -> u64 {
        self.deletions.load(Ordering::Relaxed)
    }

    /// Frees the space of deleted records. Without deletions, only merges what is due.
    pub(super) fn reclaim(&self) -> Result<Reclaimed, Error> {
        self.merger.set_reclaiming(self.deletions() > 0);
        let reclaimed = self.reclaim_now();
        self.merger.set_reclaiming(false);
        reclaimed
    }

    fn reclaim_now(&self) -> Result<Reclaimed, Error> {
        let tables = self.memory();
        let deletions = self.deletions.swap(0, Ordering::Relaxed);
        drop(tables);
        if deletions == 0 {
            return self.merge_due().map(|()| Reclaimed::All);
        }
        let reclaimed = self.reclaim_deletions();
        if !matches!(reclaimed, Ok(Reclaimed::All)) {
            self.deletions.fetch_add(deletions, Ordering::Relaxed);
        }
        reclaimed
    }

    fn reclaim_deletions(&self) -> Result<Reclaimed, Error> {
        if self.has_old_view() {
            return Ok(Reclaimed::Nothing);
        }
        self.flush_everything()?;
        if self.has_old_view() {
            return Ok(Reclaimed::Nothing);
        }
        let no_flush = lock(&self.flushing);
        let has_dropped = self.merger.drop_deleted()?;
        drop(no_flush);
        if has_dropped {
            self.remove_merged()?;
            return Ok(Reclaimed::Some);
        }
        Ok(if self.merge(Extent::All)? {
            Reclaimed::All
        } else {
            Reclaimed::Nothing
        })
    }

    /// Whether a view reads an earlier state of fjall than the current one.
    fn has_old_view(&self) -> bool {
        let last = self.keyspace.tree.get_highest_persisted_seqno();
        (self.oldest_view()).is_some_and(|seqno| seqno <= last.unwrap_or(0))
    }

    fn flush_everything(&self) -> Result<(), Error> {
        self.flush()?;
        self.rotate();
        self.flush()
    }

    /// Whether a flush could still make records durable.
    pub(super) fn has_unflushed(&self) -> bool {
        let memory = self.memory();
        !self.is_dropped() && (memory.full.is_some() || memory.active.bytes() > 0)
    }

    fn is_dropped(&self) -> bool {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Whether the records match the state hash.
    pub(super) fn is_verified(&self) -> bool {
        self.verified.load(Ordering::Relaxed)
    }

    /// The records match the state hash: later starts can use the store.
    pub(super) fn set_verified(&self) -> std::io::Result<()> {
        let _not_removed = lock(&self.flushing);
        self.verified.store(true, Ordering::Relaxed);
        if self.is_dropped() {
            Ok(())
        } else {
            marker::write(&self.path, 0)
        }
    }

    /// Sets the number of starts that did not verify the store, unless this one did.
    pub(super) fn set_unverified_starts(&self, starts: u32) -> std::io::Result<()> {
        let _not_removed = lock(&self.flushing);
        if self.is_dropped() || self.is_verified() {
            Ok(())
        } else {
            marker::write(&self.path, starts)
        }
    }

    /// Makes the store unusable for later starts.
    pub(super) fn give_up(&self) -> std::io::Result<()> {
        // Otherwise a verification that ends now would write the marker again.
        self.stop();
        marker::remove(&self.path)
    }

    /// Ends a running flush and a running merge. Later ones do nothing.
    pub(super) fn stop(&self) {
        self.dropped.store(true, Ordering::Relaxed);
        self.merger.stop();
        drop(lock(&self.flushing));
        lock(&self.database).take();
    }
}

/// Receives sorted records: a key, and its value or none for a deletion.
pub(super) type RecordSink<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), Error> + 'a;

/// Writes sorted records to fjall, without its journal. All of them become visible and durable
/// together: fjall syncs the new files before it replaces its manifest. None do after an error.
fn write_tables<T, E: From<Error>>(
    keyspace: &Keyspace,
    fill: impl FnOnce(&mut RecordSink<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let failed = |error: fjall::Error| Error::fjall("write to", &error);
    let mut ingestion = keyspace.start_ingestion().map_err(failed)?;
    let filled = fill(&mut |key, value| {
        let written = match value {
            Some(value) => ingestion.write(key, value),
            None => ingestion.write_tombstone(key),
        };
        written.map_err(failed)
    })?;
    ingestion.finish().map_err(failed)?;
    Ok(filled)
}
