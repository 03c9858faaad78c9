//! The files that tasks of generated stacks keep in their volumes, on the simulated disks.
//!
//! A task syncs a record when it starts, when it stops gracefully, and before it acknowledges a
//! POST. A copy that was made too early lacks the last one. Checks read only what would survive a
//! power loss, so a missing sync is found without one.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the files of simulated tasks, which are no part of a node"
)]

use crate::trace::Recorder;
use crate::traffic::payload;
use base::sync::lock;
use bytes::Bytes;
use scenarios::{Failure, failure};
use state::ClusterState;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use worker::files::volumes::{FILES, make};
use worker_protocol::assignment::Assignment;
use workloads::stacks::volumes::Volumes;
use workloads::stacks::{EDIT_LABEL, is_own};

/// The file that each write changes in place. Snapshots copy one of this size in two passes.
const TABLE_BYTES: usize = 9 << 10;

/// What a rehearsed task appends for each request.
const RECORD_BYTES: usize = 1 << 10;

/// Where a copy of a volume is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub host: String,
    pub dir: String,
}

impl Location {
    fn files(&self) -> String {
        format!("worker/volumes/{}/{FILES}", self.dir)
    }
}

/// Where the cluster keeps each volume that has files.
pub(crate) fn places(state: &ClusterState) -> BTreeMap<String, Location> {
    let mut places = places_with_orphans(state);
    places.retain(|name, _| !is_orphan(state, name));
    places
}

/// Whether the worker of a volume was removed.
pub(crate) fn is_orphan(state: &ClusterState, name: &str) -> bool {
    let view = &state.fleet.view;
    let worker = view.volumes.get(name).and_then(|volume| volume.worker);
    worker.is_some_and(|id| !view.workers.contains_key(&id))
}

fn places_with_orphans(state: &ClusterState) -> BTreeMap<String, Location> {
    let view = &state.fleet.view;
    let own = view.volumes.values().filter(|volume| is_own(&volume.name));
    let places = own.filter_map(|volume| {
        let host = view.worker_name(volume.worker?);
        let dir = format!("{}.{}", volume.name, volume.copy?);
        Some((volume.name.clone(), Location { host, dir }))
    });
    places.collect()
}

#[derive(Clone)]
pub struct VolumeData {
    model: Arc<Mutex<Volumes>>,
    recorder: Recorder,
}

impl VolumeData {
    pub fn new(recorder: Recorder) -> Self {
        let model = Arc::default();
        VolumeData { model, recorder }
    }

    pub(crate) fn model(&self) -> MutexGuard<'_, Volumes> {
        lock(&self.model)
    }

    /// Prepares and checks the volumes of a task that starts on `host`.
    pub fn open(&self, host: &str, assignment: &Assignment) -> Result<Vec<Location>, String> {
        if !assignment.spec.labels.contains_key(EDIT_LABEL) || !is_own(&assignment.spec.name) {
            return Ok(Vec::new());
        }
        let worker = format!("/simdisk/{host}/worker");
        make(worker.as_ref(), assignment).map_err(|error| error.message)?;
        let places = Vec::from_iter(assignment.spec.volumes.iter().map(|mount| Location {
            host: host.to_owned(),
            dir: assignment.volume_dir(&mount.volume),
        }));
        places.iter().for_each(|place| self.check(place));
        self.write(&places, "started".into());
        Ok(places)
    }

    /// Adds a record to each volume. Returns whether it is durable.
    pub fn write(&self, places: &[Location], record: Bytes) -> bool {
        let mut is_durable = true;
        for place in places {
            let number = self.model().writes(&place.dir).len() / 2;
            // A tar header has room for 100 bytes of a path.
            let name = format!("{}/{number:0width$}", number % 2, width = number % 3 * 55);
            let table = payload(self.recorder.now().as_nanos() as u64, TABLE_BYTES);
            for (name, contents) in [(name, record.clone()), ("0/table".to_owned(), table)] {
                let path = format!("/simdisk/{}/{}/{name}", place.host, place.files());
                let written = write_durably(path.as_ref(), &contents).ok();
                is_durable &= written.is_some();
                self.report(
                    self.model()
                        .write(&place.dir, (name, written.map(|()| contents))),
                );
            }
        }
        simdisk::clear_debt();
        is_durable
    }

    /// A new copy must be complete and durable when the cluster switches to it.
    pub(crate) fn follow(&self, old: &ClusterState, new: &ClusterState) {
        for volume in new.fleet.view.volumes.values() {
            if let Some(import) = volume.transfer.filter(|transfer| transfer.is_import) {
                let dir = format!("{}.{}", volume.name, import.copy.0);
                self.model().begin_import(&volume.name, dir);
            }
        }
        for (name, Location { host, .. }) in places(old) {
            if is_orphan(new, &name) {
                self.recorder
                    .sometimes("a volume was lost with its machine");
                self.report(self.model().orphan(&name, &host));
            }
        }
        // An orphan keeps its writes in the model, so it cannot start empty somewhere else.
        let (mut old, new) = (places_with_orphans(old), places_with_orphans(new));
        for (name, place) in &new {
            let before = old.remove(name);
            if before.as_ref() == Some(place) {
                continue;
            }
            if before
                .as_ref()
                .is_some_and(|before| before.host != place.host)
            {
                self.recorder.sometimes("a volume moved to another worker");
            }
            let before = before.as_ref().map(|before| &*before.dir);
            self.report(self.model().relocate(name, before, Some(&place.dir)));
            self.check(place);
        }
        for (name, place) in &old {
            self.recorder.sometimes("a volume was removed");
            self.report(self.model().relocate(name, Some(&place.dir), None));
        }
    }

    pub(crate) fn check(&self, place: &Location) {
        let found = simdisk::disk(&place.host).durable_tree(&place.files());
        self.report(self.model().check(&place.dir, &found));
    }

    fn report(&self, result: Result<(), Failure>) {
        result.unwrap_or_else(|failure| self.recorder.fail(failure));
    }
}

/// Whether `host` has deleted all copies that are no longer a volume.
pub(crate) fn check_deleted(host: &str, state: &ClusterState) -> Result<(), Failure> {
    let places = places(state);
    for (path, _) in simdisk::disk(host).list_files() {
        let Some((_, below)) = path.split_once("worker/volumes/") else {
            continue;
        };
        let is_current = |place: &Location| place.host == host && path.contains(&place.files());
        if is_own(below) && !places.values().any(is_current) {
            return Err(failure!(
                VolumeData,
                "volume_left_behind: {host} has {path}"
            ));
        }
    }
    Ok(())
}

/// Syncs a record to each writable volume of a rehearsed task. It has no model.
pub(crate) fn append(host: &str, assignment: &Assignment) -> io::Result<()> {
    let worker = format!("/simdisk/{host}/worker");
    let mut writable = assignment
        .spec
        .volumes
        .iter()
        .filter(|mount| !mount.read_only);
    let result = writable.try_for_each(|mount| {
        let dir = assignment.volume_dir(&mount.volume);
        let path = format!("{worker}/volumes/{dir}/{FILES}/log");
        let open = || File::options().append(true).create(true).open(&path);
        let mut file = open().or_else(|_| {
            make(worker.as_ref(), assignment).map_err(|error| io::Error::other(error.message))?;
            open()
        })?;
        file.write_all(&[1; RECORD_BYTES])?;
        file.sync_data()
    });
    simdisk::clear_debt();
    result
}

fn write_durably(path: &Path, contents: &[u8]) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.write_all(contents)?;
    file.set_len(contents.len() as u64)?;
    // The file, its directory, and the top of the volume. The worker answers for the rest.
    path.ancestors()
        .take(3)
        .try_for_each(|path| File::open(path)?.sync_all())
}
