//! A small state machine for tests: a map of text in memory.
//!
//! The command `KEY=VALUE` sets a key, and `KEY=` removes it. The outcome is the previous value.
#![expect(clippy::disallowed_types, reason = "a test holds up an I/O thread")]

use crate::state_machine::{
    Applied, AppliedEntry, Committed, LoadError, Position, SnapshotTarget, StateMachine,
};
use base::types::{ClusterId, Index, Revision, Term};
use base::view::{Error, Scan, View};
use bytes::Bytes;
use raft::eraftpb::ConfState;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Barrier};
use store::snapshot;
use store::snapshot::{Description, SnapshotInfo};

type Records = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TextMap {
    cluster_id: ClusterId,
    /// Shared with views, and copied before the next write then.
    records: Arc<Records>,
    /// Last applied entry, and its term.
    applied: (Index, Term),
    /// Configuration at that entry.
    conf: ConfState,
    /// Sum of the hashes of all records.
    hash: u64,
    /// Batches and snapshots that are refused because the disk is full.
    shortages: u32,
    /// True if the next task that only reads the map has a shortage.
    is_unreadable: bool,
    /// True if the map is the state that was saved before a start.
    is_saved: bool,
    install_pause: Option<Pause>,
}

#[derive(Clone, Debug)]
struct Pause(Arc<Barrier>);

impl PartialEq for Pause {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The map at one moment.
pub struct TextMapView(TextMap);

impl TextMapView {
    pub fn map(&self) -> &TextMap {
        &self.0
    }
}

impl TextMap {
    /// An empty map after the entry `applied`.
    pub fn new(cluster_id: ClusterId, applied: (Index, Term), conf: ConfState) -> Self {
        TextMap {
            cluster_id,
            applied,
            conf,
            ..TextMap::default()
        }
    }

    /// The next task that only reads the map lacks a file descriptor.
    pub fn fail_next_read(&mut self) {
        self.is_unreadable = true;
    }

    fn failed_read(&mut self) -> Option<Applied<Self>> {
        std::mem::take(&mut self.is_unreadable).then(|| Applied {
            shortage: Some("too many open files".to_owned()),
            ..Applied::default()
        })
    }

    /// The next `tasks` that change the map are refused because the disk is full.
    pub fn lack_space(&mut self, tasks: u32) {
        self.shortages = tasks;
    }

    /// The next installation waits twice at the barrier: to show that it has begun, and to go on.
    pub fn pause_install(&mut self) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier::new(2));
        self.install_pause = Some(Pause(Arc::clone(&barrier)));
        barrier
    }

    /// This map as the state that was saved before a start.
    pub fn saved(self) -> Self {
        TextMap {
            is_saved: true,
            ..self
        }
    }

    /// Last applied entry, and its term.
    pub fn applied(&self) -> (Index, Term) {
        self.applied
    }

    /// Configuration at that entry.
    pub fn conf(&self) -> &ConfState {
        &self.conf
    }

    pub fn get(&self, key: &str) -> Option<Bytes> {
        self.records.get(key.as_bytes()).cloned()
    }

    /// Applies a command; returns the previous value. A command without `=` changes nothing.
    fn run(&mut self, command: &Bytes) -> Option<Bytes> {
        let at = command.iter().position(|byte| *byte == b'=')?;
        let (key, value) = (command.slice(..at), command.slice(at + 1..));
        let records = Arc::make_mut(&mut self.records);
        let before = if value.is_empty() {
            records.remove(&key)
        } else {
            self.hash = self
                .hash
                .wrapping_add(base::view::record_hash(&key, &value));
            records.insert(key.clone(), value)
        };
        if let Some(before) = &before {
            self.hash = self
                .hash
                .wrapping_sub(base::view::record_hash(&key, before));
        }
        before
    }

    fn result(&self) -> Applied<Self> {
        Applied {
            position: self.applied,
            state_hash: self.hash,
            ..Applied::default()
        }
    }
}

impl StateMachine for TextMap {
    type Outcome = Bytes;
    type Changes = ();
    type Question = ();
    type View = TextMapView;

    fn load_saved(&mut self, _is_log_whole: bool) -> Result<Option<Position>, LoadError> {
        if self.is_saved && self.shortages > 0 {
            self.shortages -= 1;
            return Err(LoadError::Shortage("the disk is full".to_owned()));
        }
        Ok(self.is_saved.then(|| (self.applied, self.conf.clone())))
    }

    fn apply(&mut self, entries: Vec<Committed>) -> Result<Applied<Self>, String> {
        if self.shortages > 0 {
            self.shortages -= 1;
            return Ok(Applied {
                rest: entries,
                shortage: Some("the disk is full".to_owned()),
                ..self.result()
            });
        }
        let mut applied = Vec::new();
        for Committed { entry, conf } in entries {
            let outcome = match &conf {
                Some(conf) => {
                    self.conf = conf.clone();
                    None
                }
                None => Some(self.run(&entry.data).unwrap_or_default()),
            };
            self.applied = (Index(entry.index), Term(entry.term));
            applied.push(AppliedEntry {
                index: self.applied.0,
                term: self.applied.1,
                context: entry.context,
                outcome,
                entry_hash: xxhash_rust::xxh3::xxh3_64(&entry.data),
                state_hash: self.hash,
                revision: Revision(0),
                conf,
            });
        }
        Ok(Applied {
            entries: applied,
            ..self.result()
        })
    }

    fn install(&mut self, file: &Path) -> Result<Applied<Self>, String> {
        if self.shortages > 0 {
            self.shortages -= 1;
            return Ok(Applied {
                shortage: Some("the disk is full".to_owned()),
                ..Applied::default()
            });
        }
        if let Some(Pause(barrier)) = self.install_pause.take() {
            barrier.wait();
            barrier.wait();
        }
        let mut records = Records::new();
        let meta = snapshot::read_records(file, |key, value| {
            records.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        });
        let meta = meta.map_err(|error| error.to_string())?;
        *self = TextMap {
            cluster_id: meta.cluster_id,
            records: Arc::new(records),
            applied: (meta.index, meta.term),
            conf: meta.conf.clone(),
            hash: meta.state_hash,
            shortages: 0,
            is_unreadable: false,
            is_saved: false,
            install_pause: None,
        };
        Ok(Applied {
            installed: Some(meta),
            ..self.result()
        })
    }

    fn freeze(&mut self) -> Result<Applied<Self>, String> {
        if let Some(applied) = self.failed_read() {
            return Ok(applied);
        }
        Ok(Applied {
            view: Some(TextMapView(self.clone())),
            ..self.result()
        })
    }

    fn answer(&mut self, (): ()) -> Result<Applied<Self>, String> {
        Ok(match self.failed_read() {
            Some(applied) => Applied {
                unanswered: Some(()),
                ..applied
            },
            None => self.result(),
        })
    }

    fn write(view: &TextMapView, to: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        let description = Description {
            cluster_id: view.0.cluster_id,
            group: to.group,
            applied: view.0.applied,
            conf: view.0.conf.clone(),
            time_ms: to.time_ms,
            state_hash: Some(view.0.hash),
        };
        snapshot::write_described(&to.dir, &description, view, to.spare)
    }
}

impl View for TextMapView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.0.records.get(key).cloned())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_> {
        let (start, end) = (start.to_vec(), end.to_vec());
        let after = self
            .0
            .records
            .iter()
            .skip_while(move |(key, _)| **key < start[..]);
        let range = after.take_while(move |(key, _)| **key < end[..]);
        Box::new(range.map(|(key, value)| Ok((key.clone(), value.clone()))))
    }
}

#[test]
fn a_snapshot_file_contains_the_map() {
    let dir = tempfile::tempdir().unwrap();
    let mut map = TextMap::new(ClusterId(7), (Index(1), Term(1)), ConfState::default());
    for text in ["a=1", "b=2", "a="] {
        map.run(&Bytes::from_static(text.as_bytes()));
    }
    let target = SnapshotTarget {
        dir: dir.path().to_owned(),
        group: base::types::GroupId(5),
        time_ms: 0,
        spare: 0,
    };
    let info = TextMap::write(&TextMapView(map.clone()), &target).unwrap();
    let mut other = TextMap::default();
    let name = snapshot::file_name(info.index.0, info.term.0);
    let installed = other.install(&dir.path().join(name)).unwrap().installed;
    assert_eq!(installed.map(|meta| meta.group), Some(target.group));
    assert_eq!(other, map);
}
