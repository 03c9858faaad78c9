//! A read-only view of the store at one point in time, for snapshots and for concurrent readers.

use super::layers::{Layers, MemoryTables};
use base::disk_error::is_resource_exhausted;
use base::view::{Record, Scan, View};
use bytes::Bytes;
use fjall::{Database, Keyspace, Readable, Snapshot};
use std::sync::Arc;

/// The records in fjall, without those that are only in memory.
pub(super) struct Flushed<'a>(pub(super) &'a Keyspace);

impl View for Flushed<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, base::view::Error> {
        let found = self.0.get(key);
        Ok(found.map_err(|error| unreadable(&error))?.map(bytes))
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        if end <= start {
            Box::new(std::iter::empty())
        } else {
            Box::new(self.0.range(start..end).map(record))
        }
    }
}

/// The state at one point in time. Fjall keeps old data on disk and the store keeps former versions
/// in memory while the view exists, so drop it soon.
#[derive(Clone)]
pub struct StoreView(Arc<ViewState>);

struct ViewState {
    layers: Arc<Layers>,
    memory: MemoryTables,
    /// The records that were not in memory.
    flushed: Snapshot,
}

impl StoreView {
    pub(super) fn new(layers: &Arc<Layers>, database: &Database) -> Self {
        // While the tables are locked, no table moves to fjall. So every record is in one of the
        // two, and fjall has no later ones.
        let tables = layers.memory();
        let flushed = database.snapshot();
        let memory = tables.clone();
        layers.add_view(memory.batch, flushed.seqno());
        drop(tables);
        StoreView(Arc::new(ViewState {
            layers: Arc::clone(layers),
            memory,
            flushed,
        }))
    }

    pub(super) fn layers(&self) -> &Layers {
        &self.0.layers
    }
}

impl Drop for ViewState {
    fn drop(&mut self) {
        self.layers.remove_view(self.memory.batch);
    }
}

impl View for StoreView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, base::view::Error> {
        let ViewState {
            layers,
            memory,
            flushed,
        } = &*self.0;
        if let Some(known) = memory.get(key, memory.batch) {
            return Ok(known);
        }
        let found = flushed.get(&layers.keyspace, key);
        Ok(found.map_err(|error| unreadable(&error))?.map(bytes))
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        if end <= start {
            return Box::new(std::iter::empty());
        }
        let ViewState {
            layers,
            memory,
            flushed,
        } = &*self.0;
        let base = flushed.range(&layers.keyspace, start..end).map(record);
        memory.scan(Box::new(base), start, end, memory.batch)
    }
}

/// Converts an error of fjall for the state machine.
pub(super) fn unreadable(error: &fjall::Error) -> base::view::Error {
    let why = error.to_string();
    if super::io_cause(error).is_some_and(is_resource_exhausted) {
        base::view::Error::Shortage { why }
    } else {
        base::view::Error::Unreadable { why }
    }
}

pub(super) fn bytes(value: fjall::Slice) -> Bytes {
    Bytes::copy_from_slice(&value)
}

pub(super) fn record(guard: fjall::Guard) -> Result<Record, base::view::Error> {
    let (key, value) = guard.into_inner().map_err(|error| unreadable(&error))?;
    Ok((bytes(key), bytes(value)))
}
