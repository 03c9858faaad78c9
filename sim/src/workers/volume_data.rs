//! The files that tasks with the label `sim.data` keep in their volumes, on the simulated disks.
//!
//! A task syncs one more file when it starts, and one when it stops gracefully. Each later task
//! must find them all. A copy that was made too early lacks the last one.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the files of simulated tasks, which are no part of a node"
)]

use crate::trace::Recorder;
use base::sync::lock;
use scenarios::failure;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use worker::files::volumes;
use worker_protocol::assignment::Assignment;

const LABEL: &str = "sim.data";

/// The volumes of a task, each with the directory of its files.
pub type Dirs = Vec<(String, PathBuf)>;

#[derive(Clone)]
pub struct VolumeData {
    /// For each volume, the number of its synced files, and where its last task has started.
    written: Arc<Mutex<BTreeMap<String, (usize, PathBuf)>>>,
    recorder: Recorder,
}

impl VolumeData {
    pub fn new(recorder: Recorder) -> Self {
        VolumeData {
            written: Arc::default(),
            recorder,
        }
    }

    /// Prepares and checks the volumes of a task that starts on `host`.
    pub fn open(&self, host: &str, assignment: &Assignment) -> io::Result<Dirs> {
        if !assignment.spec.labels.contains_key(LABEL) {
            return Ok(Dirs::new());
        }
        let worker = PathBuf::from(format!("/simdisk/{host}/worker"));
        volumes::make(&worker, assignment).map_err(|error| io::Error::other(error.message))?;
        let mut dirs = Dirs::new();
        for mount in &assignment.spec.volumes {
            let copy = assignment.volume_dir(&mount.volume);
            let dir = worker.join("volumes").join(copy).join(volumes::FILES);
            self.check(&mount.volume, &dir)?;
            dirs.push((mount.volume.clone(), dir));
        }
        self.write(&dirs);
        Ok(dirs)
    }

    /// Adds a file to each volume whose disk takes it.
    pub fn write(&self, dirs: &Dirs) {
        let mut written = lock(&self.written);
        for (name, dir) in dirs {
            let (count, _) = written.entry(name.clone()).or_default();
            let (path, contents) = file(name, dir, *count);
            *count += usize::from(write_durably(&path, &contents).is_ok());
        }
    }

    /// After the faults: each volume is whole, and these `hosts` have no other copy.
    pub fn check_at_end(&self, hosts: &[String]) {
        let written = lock(&self.written).clone();
        for (name, (_, dir)) in written {
            if let Err(error) = self.check(&name, &dir) {
                self.recorder
                    .fail(format!("cannot read volume {name}: {error}"));
            }
            let mut copies = BTreeSet::new();
            for host in hosts {
                let listed = fs::read_dir(format!("/simdisk/{host}/worker/volumes"));
                copies.extend(
                    listed
                        .into_iter()
                        .flatten()
                        .flatten()
                        .map(|entry| entry.path()),
                );
            }
            copies.retain(|path| path.file_stem().is_some_and(|stem| stem == name.as_str()));
            if copies.len() > 1 {
                self.recorder.fail(failure!(
                    VolumeData,
                    "volume_left_behind: volume {name} is in {copies:?}"
                ));
            }
        }
    }

    fn check(&self, name: &str, dir: &Path) -> io::Result<()> {
        let (count, last) = lock(&self.written).get(name).cloned().unwrap_or_default();
        for number in 0..count {
            let (path, contents) = file(name, dir, number);
            match fs::read(&path) {
                Ok(found) if found == contents => {}
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.recorder.fail(failure!(
                    VolumeData,
                    "volume_data_lost: {path:?} is missing or differs; the last writer had {last:?}"
                )),
            }
        }
        lock(&self.written).insert(name.to_owned(), (count, dir.to_owned()));
        if count > 0 && last != dir {
            self.recorder
                .sometimes("a task found its files after a move");
        }
        Ok(())
    }
}

/// The first file of the volume `large` takes more than one part of an archive.
fn file(volume: &str, dir: &Path, number: usize) -> (PathBuf, Vec<u8>) {
    let length = match (volume, number) {
        ("large", 0) => worker_protocol::volume::PART_BYTES_MAX,
        _ => 1 + number * 1_777 % 6_000,
    };
    (
        dir.join(format!("{}/{number}", number % 2)),
        vec![1 + (number % 255) as u8; length],
    )
}

fn write_durably(path: &Path, contents: &[u8]) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    fs::write(path, contents)?;
    // The file, its directory, and the top of the volume. The worker answers for the rest.
    path.ancestors()
        .take(3)
        .try_for_each(|path| File::open(path)?.sync_all())
}
