//! The files that tasks of generated stacks keep in their volumes, on the simulated disks.
//!
//! A task syncs a record when it starts, when it stops gracefully, and before it acknowledges a
//! POST. A copy that was made too early lacks the last one. Checks read only what would survive a
//! power loss, so a missing sync is found without one. Of a replicated volume, they read what its
//! device has returned at the last mount, or has flushed since.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the files of simulated tasks, which are no part of a node"
)]

use crate::mounts::TaskMounts;
use crate::trace::Recorder;
use crate::traffic::payload;
use base::sync::lock;
use base::types::GroupId;
use bytes::Bytes;
use scenarios::{Failure, failure};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use worker::files::volumes::{FILES, make};
use worker_protocol::assignment::{Assignment, volume_dir};
use workloads::stacks::volumes::{Files, Volumes};
use workloads::stacks::{EDIT_LABEL, RUN_VARIABLE, is_own};

/// The file that each write changes in place. Snapshots copy one of this size in two passes.
const TABLE_BYTES: usize = 9 << 10;

/// What a rehearsed task appends for each request.
const RECORD_BYTES: usize = 1 << 10;

/// Where a copy of a volume is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The writer of a replicated volume.
    pub host: String,
    pub dir: String,
    pub is_replicated: bool,
}

impl Location {
    fn files(&self) -> String {
        let parent = if self.is_replicated {
            "mounts"
        } else {
            "volumes"
        };
        format!("worker/{parent}/{}/{FILES}", self.dir)
    }
}

/// A durable state of a replicated volume's file system.
pub(crate) struct Commit {
    pub(crate) host: String,
    pub(crate) group: GroupId,
    pub(crate) number: u64,
    pub(crate) files: Files,
}

/// The volumes of one process of a task.
#[derive(Clone)]
pub(crate) struct TaskVolumes {
    data: VolumeData,
    /// Empty outside of the generated stacks: other tasks have no files, and only sync.
    places: Vec<Location>,
    pub(crate) mounts: TaskMounts,
}

impl TaskVolumes {
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty() && self.mounts.is_empty()
    }

    /// Adds a record to each volume. Returns whether it is durable.
    pub(crate) async fn store(&self, record: Bytes) -> bool {
        self.mounts.thawed().await;
        let is_written = self.data.write(&self.places, record);
        self.mounts.sync().await && is_written
    }
}

/// Where the cluster keeps each volume that has files.
pub(crate) fn places(state: &ClusterState) -> BTreeMap<String, Location> {
    let mut places = places_with_orphans(state);
    places.retain(|name, _| !is_orphan(state, name));
    places
}

/// Whether the worker of a local volume was removed.
pub(crate) fn is_orphan(state: &ClusterState, name: &str) -> bool {
    let view = &state.fleet.view;
    let worker = view
        .volumes
        .get(name)
        .filter(|volume| !volume.is_replicated)
        .and_then(|volume| volume.worker);
    worker.is_some_and(|id| !view.workers.contains_key(&id))
}

fn places_with_orphans(state: &ClusterState) -> BTreeMap<String, Location> {
    let view = &state.fleet.view;
    let own = view.volumes.values().filter(|volume| is_own(&volume.name));
    let places = own.filter_map(|volume| {
        let host = view.worker_name(volume.worker?);
        let dir = format!("{}.{}", volume.name, volume.copy?);
        let is_replicated = volume.is_replicated;
        Some((
            volume.name.clone(),
            Location {
                host,
                dir,
                is_replicated,
            },
        ))
    });
    places.collect()
}

#[derive(Clone)]
pub struct VolumeData {
    model: Arc<Mutex<Volumes>>,
    /// The last one of each replicated copy, by directory.
    commits: Arc<Mutex<BTreeMap<String, Commit>>>,
    /// The copies that a restore has written in place. They are checked from their first mount on.
    patched: Arc<Mutex<BTreeSet<String>>>,
    recorder: Recorder,
}

impl VolumeData {
    pub fn new(recorder: Recorder) -> Self {
        VolumeData {
            model: Arc::default(),
            commits: Arc::default(),
            patched: Arc::default(),
            recorder,
        }
    }

    pub(crate) fn model(&self) -> MutexGuard<'_, Volumes> {
        lock(&self.model)
    }

    /// Prepares and checks the volumes of a task that starts on `host`.
    pub(crate) fn open(
        &self,
        host: &str,
        assignment: &Assignment,
        mounts: TaskMounts,
    ) -> Result<TaskVolumes, String> {
        let data = self.clone();
        let spec = &assignment.spec;
        let is_generated =
            spec.labels.contains_key(EDIT_LABEL) || spec.env.contains_key(RUN_VARIABLE);
        if !is_generated || !is_own(&spec.name) {
            return Ok(TaskVolumes {
                data,
                places: Vec::new(),
                mounts,
            });
        }
        let worker = format!("/simdisk/{host}/worker");
        make(worker.as_ref(), assignment).map_err(|error| error.message)?;
        let places = Vec::from_iter(assignment.spec.volumes.iter().map(|mount| Location {
            host: host.to_owned(),
            dir: assignment.volume_dir(&mount.volume),
            is_replicated: assignment.replicated.contains_key(&mount.volume),
        }));
        places.iter().for_each(|place| self.check(place));
        if !mounts.is_frozen() {
            self.write(&places, "started".into());
            drop(mounts.sync());
        }
        Ok(TaskVolumes {
            data,
            places,
            mounts,
        })
    }

    /// A device has read the copy `dir`, which must have all that was flushed before.
    pub(crate) fn mounted(&self, dir: &str, found: Commit) {
        self.report(self.model().recover(dir, &found.files));
        let (host, number) = (found.host.clone(), found.number);
        let Some(last) = lock(&self.commits).insert(dir.to_owned(), found) else {
            return;
        };
        if last.host != host {
            self.recorder
                .sometimes("a replicated volume got another writer");
        }
        if number < last.number {
            self.recorder.fail(failure!(
                VolumeData,
                "volume_data_lost: {dir} had commit {}, but {host} finds {number}",
                last.number
            ));
        }
    }

    /// A device has flushed the first `writes` of the model. Its successor may be further already.
    pub(crate) fn committed(&self, dir: &str, writes: usize, commit: Commit) {
        let mut commits = lock(&self.commits);
        let last = commits.get_mut(dir).expect("the copy is mounted");
        if commit.number > last.number {
            if commit.host != last.host {
                return self.recorder.fail(failure!(
                    VolumeData,
                    "volume_data_lost: {} flushes {dir} after {} has mounted it",
                    commit.host,
                    last.host
                ));
            }
            *last = commit;
            self.model().acknowledge(dir, writes);
        }
    }

    pub(crate) fn last_commit(&self, group: GroupId) -> Option<u64> {
        let commits = lock(&self.commits);
        let found = commits.values().find(|commit| commit.group == group);
        found.map(|commit| commit.number)
    }

    /// Replicated volumes still need a sync of their mounts.
    fn write(&self, places: &[Location], record: Bytes) -> bool {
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
        self.follow_patches(old, new);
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
                .is_some_and(|before| before.is_replicated != place.is_replicated)
            {
                self.recorder.sometimes("a volume was converted");
            }
            if before
                .as_ref()
                .is_some_and(|before| before.host != place.host)
            {
                self.recorder.sometimes("a volume moved to another worker");
            }
            let before = before.as_ref().map(|before| &*before.dir);
            self.report(self.model().relocate(name, before, Some(&place.dir)));
            if place.is_replicated {
                self.model().replicate(&place.dir);
            }
            self.check(place);
        }
        for (name, place) in &old {
            self.recorder.sometimes("a volume was removed");
            self.report(self.model().relocate(name, Some(&place.dir), None));
        }
    }

    /// The replicas of a volume that is restored in place pass to its new copy, with other commits.
    fn follow_patches(&self, old: &ClusterState, new: &ClusterState) {
        for before in old.fleet.view.volumes.values() {
            let name = &before.name;
            let after = new.fleet.view.volumes.get(name).and_then(|it| it.copy);
            if let Some(patch) = before.transfer.filter(|it| it.is_in_place())
                && after == Some(patch.copy)
            {
                lock(&self.patched).insert(volume_dir(name, after));
                if let Some(commit) = lock(&self.commits).get_mut(&volume_dir(name, before.copy)) {
                    commit.group = GroupId::default();
                }
            }
        }
    }

    pub(crate) fn check(&self, place: &Location) {
        let found = if place.is_replicated {
            let commits = lock(&self.commits);
            let files = commits.get(&place.dir).map(|commit| commit.files.clone());
            if files.is_none() && lock(&self.patched).contains(&place.dir) {
                return;
            }
            files.unwrap_or_default()
        } else {
            simdisk::disk(&place.host).durable_tree(&place.files())
        };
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

/// Syncs a record to each writable local volume of a rehearsed task. It has no model.
pub(crate) fn append(host: &str, assignment: &Assignment) -> io::Result<()> {
    let worker = format!("/simdisk/{host}/worker");
    let mut writable = assignment
        .spec
        .volumes
        .iter()
        .filter(|mount| !mount.read_only && !assignment.replicated.contains_key(&mount.volume));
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
