//! Faults of the files of partitions, and the unsafe steps of runbooks. Each waits until its damage
//! is repaired, so that only one replica is damaged at a time.
#![expect(
    clippy::disallowed_methods,
    reason = "the files of a simulated disk, as an operator changes them"
)]

use super::observer::StreamObserver;
use super::{LOOK_PAUSE, batches_on_disk};
use crate::trace::Level;
use crate::trace::timeline::FaultKind;
use base::types::GroupId;
use madsim::time;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use scenarios::{Crash, Replica, Topic};
use simdisk::{CrashMode, Damage, disk};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Longest wait for files that can be damaged.
const FILES_WAIT_MAX: Duration = Duration::from_secs(10);
/// Longest time until a replica is repaired. Above the bounds of all scenarios.
const REPAIR_MAX: Duration = Duration::from_secs(60);
/// What a manager says about the data directory of another one.
const FOREIGN_DIRECTORY: &str = "belongs to a node called";

/// A replica on a disk.
struct DiskReplica {
    name: String,
    group: GroupId,
    topic: Topic,
}

impl DiskReplica {
    fn dir(&self) -> String {
        format!("manager/groups/{}/partition", self.group.0)
    }

    /// The first offsets of its batches.
    fn offsets(&self) -> Vec<i64> {
        let batches = batches_on_disk(&self.name, self.group, 0);
        batches.into_keys().collect()
    }
}

impl StreamObserver {
    /// Flips a bit of a segment, or makes one of its sectors unreadable, while the manager runs.
    pub async fn rot_segment(&self, topic: Topic, replica: Replica, mut rng: impl RngExt) {
        let Some(copy) = self.find_copy(topic, replica, &mut rng).await else {
            return;
        };
        let (disk, last) = (disk(&copy.name), copy.offsets().pop());
        let (is_sector, mut draws) = (rng.random_bool(0.3), simdisk::Rng::new(rng.random()));
        let mut files = segments(&copy.name, copy.group);
        files.shuffle(&mut rng);
        // Only what was synced can rot.
        let damaged = files.iter().find_map(|(path, _)| {
            if is_sector {
                disk.make_page_unreadable(path, &mut draws)
            } else {
                disk.flip_bit(path, &mut draws)
                    .map(|it| (it.path, it.offset))
            }
        });
        let Some((path, at)) = damaged else {
            return;
        };
        let (what, probe) = if is_sector {
            ("a sector CANNOT BE READ", "a sector of a segment was lost")
        } else {
            ("a bit FLIPS", "a bit of a segment flipped")
        };
        self.report(&copy, &format!("{what} in {path} at {at}"), probe);
        let mut rotten = disk.read_file(&path).unwrap_or_default();
        rotten.truncate(usize::try_from(at + 1).expect("segments are short"));
        let is_corrupt = || {
            if is_sector {
                fs::read(on_disk(&copy.name, &path))
                    .is_err_and(|error| error.kind() != ErrorKind::NotFound)
            } else {
                disk.read_file(&path)
                    .is_some_and(|now| now.starts_with(&rotten))
            }
        };
        let is_whole = || !is_corrupt() && copy.offsets().pop() >= last;
        self.wait_for_repair(&copy, is_whole).await;
    }

    /// Deletes the oldest segments of a replica, up to all of them, while the manager runs.
    pub async fn delete_segments(&self, replica: Replica, mut rng: impl RngExt) {
        let Some(copy) = self.find_copy(Topic::Replicated, replica, &mut rng).await else {
            return;
        };
        let (before, files) = (copy.offsets(), segments(&copy.name, copy.group));
        let count = rng.random_range(1..=2 * files.len()).min(files.len());
        for (path, _) in &files[..count] {
            disk(&copy.name).damage(path, Damage::Remove);
        }
        let probe = if count == files.len() {
            "the active segment was deleted"
        } else {
            "old segments were deleted"
        };
        let what = format!("{count} of {} segments are DELETED", files.len());
        self.report(&copy, &what, probe);
        let is_whole = || copy.offsets().starts_with(&before);
        self.wait_for_repair(&copy, is_whole).await;
    }

    /// Stops a manager, deletes the directory of a replica, and starts the manager.
    pub async fn delete_partition(&self, replica: Replica, mut rng: impl RngExt) {
        let Some(copy) = self.find_copy(Topic::Replicated, replica, &mut rng).await else {
            return;
        };
        let before = copy.offsets();
        self.stop(&copy.name).await;
        // With or without the snapshots of its group.
        let dirs = [copy.dir(), format!("manager/groups/{}", copy.group.0)];
        disk(&copy.name).damage(&dirs[rng.random_range(0..2)], Damage::Remove);
        let probe = "the directory of a replica was deleted";
        self.report(&copy, "the directory is DELETED", probe);
        self.cluster.start_process(&copy.name);
        let is_whole = || copy.offsets().starts_with(&before);
        self.wait_for_repair(&copy, is_whole).await;
    }

    /// Runs a manager for `span` without the directory of a partition's only replica. Puts it back,
    /// unless the manager has made a new one. The checks at the end judge that one.
    pub async fn hide_only_replica(&self, span: Duration, mut rng: impl RngExt) {
        let Some(copy) = self
            .find_copy(Topic::Single, Replica::Leader, &mut rng)
            .await
        else {
            return;
        };
        let (dir, aside) = (copy.dir(), "partition-aside");
        self.stop(&copy.name).await;
        rename(&copy.name, &dir, aside);
        let probe = "the directory of an only replica was taken away";
        self.report(&copy, "the directory is MOVED AWAY", probe);
        self.cluster.start_process(&copy.name);
        time::sleep(span).await;
        self.stop(&copy.name).await;
        if segments(&copy.name, copy.group).is_empty() {
            disk(&copy.name).damage(&dir, Damage::Remove);
            rename(&copy.name, aside, &dir);
            let probe = "an only replica stayed closed until its files were back";
            self.report(&copy, "it stayed closed; the directory is put back", probe);
        }
        self.cluster.start_process(&copy.name);
    }

    /// Stops all managers, and starts them for `span` with the data directory of the first one. The
    /// others must refuse it. Then they get their own directories back.
    pub async fn copy_data_dir(&self, span: Duration) {
        let (cluster, names) = (&self.cluster, self.cluster.member_names());
        for name in &names {
            self.stop(name).await;
        }
        let (first, others) = names.split_first().expect("a cluster has a member");
        for name in others {
            rename(name, "manager", "own-data");
            for (path, _) in disk(first).list_files() {
                let (to, bytes) = (on_disk(name, &path), disk(first).read_file(&path));
                fs::create_dir_all(to.parent().expect("a file is in a directory"))
                    .and_then(|()| fs::write(&to, bytes.unwrap_or_default()))
                    .expect("a simulated disk without faults can be written");
            }
            let text = format!("its data directory is replaced by a COPY from {first}");
            cluster.recorder.log(name, Level::Story, text);
        }
        for name in &names {
            cluster.start_process(name);
            cluster.delay_restart(name, self.recorder.now() + 2 * span);
        }
        time::sleep(span).await;
        for name in others {
            match cluster.exit_reason(name) {
                Some(reason) if reason.contains(FOREIGN_DIRECTORY) => {
                    let probe = "a manager refused the data directory of another one";
                    cluster.recorder.sometimes(probe);
                }
                other => cluster.recorder.fail(format!(
                    "foreign_directory: {name} does not refuse the data of {first}: {other:?}"
                )),
            }
            cluster
                .end_process(name, Crash::Kill, CrashMode::KeepAll)
                .await;
            disk(name).damage("manager", Damage::Remove);
            rename(name, "own-data", "manager");
            let text = "has its own data directory again";
            cluster.recorder.log(name, Level::Story, text);
            cluster.start_process(name);
        }
    }

    /// A replica of the first partition of `topic` that has saved its state, on a manager that
    /// runs. None if there is none in time.
    async fn find_copy(
        &self,
        topic: Topic,
        replica: Replica,
        rng: &mut impl RngExt,
    ) -> Option<DiskReplica> {
        let end = self.recorder.now() + FILES_WAIT_MAX;
        while self.recorder.now() < end {
            let found = self.partition(topic.name()).and_then(|(group, partition)| {
                let mut nodes = partition.voters.clone();
                nodes.retain(|node| (*node == partition.leader) == (replica == Replica::Leader));
                let name = self.name_of(*nodes.choose(rng)?)?;
                Some(DiskReplica { name, group, topic })
            });
            let is_saved = |copy: &DiskReplica| {
                let state = disk(&copy.name).read_file(&format!("{}/state", copy.dir()));
                state.is_some() && !copy.offsets().is_empty()
            };
            if let Some(copy) = found.filter(is_saved) {
                return Some(copy);
            }
            time::sleep(LOOK_PAUSE).await;
        }
        None
    }

    async fn wait_for_repair(&self, copy: &DiskReplica, is_whole: impl Fn() -> bool) {
        let (began, name, topic) = (self.recorder.now(), &copy.name, copy.topic.name());
        let has_moved = || {
            self.partition(topic).is_some_and(|(_, now)| {
                now.replicas
                    .iter()
                    .all(|id| self.name_of(*id).is_some_and(|other| other != *name))
            })
        };
        while !is_whole() && !has_moved() {
            if self.recorder.now() - began > REPAIR_MAX {
                return self.cluster.recorder.fail(format!(
                    "not_repaired: {name} has a damaged replica of {topic} after {REPAIR_MAX:?}"
                ));
            }
            time::sleep(LOOK_PAUSE).await;
        }
        self.seen().repairs.push((began, self.recorder.now()));
        let text = format!("its replica of the topic {topic} is whole again");
        self.cluster.recorder.log(name, Level::Story, text);
        self.cluster.recorder.sometimes("a replica was repaired");
    }

    async fn stop(&self, name: &str) {
        let stopping = self
            .cluster
            .end_process(name, Crash::Stop, CrashMode::KeepAll);
        stopping.await;
    }

    fn report(&self, copy: &DiskReplica, what: &str, probe: &'static str) {
        let (recorder, now) = (&self.cluster.recorder, self.recorder.now());
        let text = format!("topic {}: {what}", copy.topic.name());
        recorder.log(&copy.name, Level::Story, text);
        recorder.add_fault(&copy.name, FaultKind::Disk, (now, now), "partition files");
        recorder.sometimes(probe);
    }
}

/// Paths and lengths of the segment files of a partition, oldest first.
pub(super) fn segments(name: &str, group: GroupId) -> Vec<(String, u64)> {
    let (mut files, dir) = (
        disk(name).list_files(),
        format!("/groups/{}/partition/", group.0),
    );
    files.retain(|(path, _)| path.contains(&dir) && path.ends_with(".log"));
    files
}

fn on_disk(name: &str, path: &str) -> PathBuf {
    Path::new("/simdisk")
        .join(name)
        .join(path.trim_start_matches('/'))
}

/// Moves a directory, durably.
fn rename(name: &str, from: &str, to: &str) {
    let (from, to) = (on_disk(name, from), on_disk(name, to));
    fs::rename(&from, &to).expect("a simulated disk without faults can be written");
    for dir in [from.parent(), to.parent()].into_iter().flatten() {
        base::files::sync_dir(dir).expect("a simulated disk without faults can be synced");
    }
}
