//! Takes disk space and inodes back from containers, as the kubelet does under disk pressure. This
//! is the last resort on a nearly full disk: `disk_usage` usually stops a stack earlier.
//!
//! A task's logs and its whole bundle count, whether its container runs or not, and so do deleted
//! files that it keeps open, also in local volumes. Other files of volumes are never deleted.
#![expect(
    clippy::disallowed_methods,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::files::container_pid;
use super::key::parse_handle;
use super::store::{RECORD_FILE, ROOTFS, TaskImage, read_record};
use super::{ContainerExecutor, Key, Signal};
use crate::executor::Executor;
use crate::files::logs;
use crate::files::space::{Shortage, shortages};
use crate::process::remove_dir;
use crate::tree::{self, Usage};
use base::sync::lock;
use base::types::TaskId;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// A container that holds less than this fraction of the reserve is never evicted.
const SMALL_DIVISOR: u64 = 16;
/// The kernel does not say which files an unread message on a Unix socket keeps open. A container
/// that leaves such messages unread is evicted first.
const UNMEASURABLE: Usage = Usage {
    bytes: 1 << 50,
    inodes: 1 << 50,
};
/// A program that passes descriptors in earnest receives them within this many checks.
const IN_FLIGHT_CHECKS: usize = 10_000;

impl Usage {
    pub(super) fn is_unmeasurable(self) -> bool {
        self.bytes >= UNMEASURABLE.bytes
    }
}

/// What becomes of the files that an evicted container has outside its volumes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Eviction {
    WithFiles,
    KeepFiles,
}

/// Keeps a bundle from being deleted while its container starts.
#[derive(Clone, Default)]
pub(super) struct BundleLocks(Arc<Mutex<BTreeMap<TaskId, Arc<tokio::sync::Mutex<()>>>>>);

impl BundleLocks {
    pub(super) fn of(&self, task: TaskId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = lock(&self.0);
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(task).or_default())
    }
}

/// What can be taken from a container.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holding {
    Logs,
    Files,
}

impl ContainerExecutor {
    pub(super) async fn evict(&self) {
        let (io_thread, dir) = (&self.store.io_thread, self.dir.clone());
        for shortage in io_thread
            .run(move || shortages(&dir))
            .await
            .unwrap_or_default()
        {
            self.relieve(shortage).await;
        }
    }

    /// Frees the largest holding, unless containers together hold less than the reserve: then they
    /// are not the cause.
    pub(super) async fn relieve(&self, shortage: Shortage) {
        if self.process.kept_logs.clear().await {
            return;
        }
        let Ok(running) = self.running_containers().await else {
            return;
        };
        let (io_thread, mut holdings) = (&self.store.io_thread, Vec::new());
        for task in self.tasks_with_data().await {
            let is_running = running.iter().any(|attempt| attempt.task == task);
            let (dir, bundle) = (self.process.task_dir(task), self.bundle(task));
            let measuring = io_thread.run(move || {
                let logs = Usage {
                    bytes: logs::bytes_of(&dir),
                    inodes: 0,
                };
                let files = written_files(&bundle, is_running).unwrap_or_default();
                [(Holding::Logs, logs), (Holding::Files, files)]
            });
            for (holding, usage) in measuring.await.into_iter().flatten() {
                holdings.push((shortage.resource.of(usage), holding, task));
            }
        }
        holdings.retain(|(amount, ..)| *amount > shortage.reserve / SMALL_DIVISOR);
        let total: u64 = holdings.iter().map(|(amount, ..)| amount).sum();
        let largest = holdings
            .into_iter()
            .max()
            .filter(|_| total > shortage.reserve);
        let Some((amount, holding, task)) = largest else {
            return;
        };
        match holding {
            Holding::Logs => {
                let dir = self.process.task_dir(task);
                let result = self
                    .process
                    .io_thread
                    .run(move || logs::free_space_of(&[dir]))
                    .await;
                tracing::warn!(%task, ?result, "the disk has only {shortage} left: deleting the largest logs");
            }
            Holding::Files => {
                tracing::warn!(%task, amount, "the disk has only {shortage} left: evicting the container that has written most outside its volumes");
                self.evict_task(task, Eviction::WithFiles).await;
            }
        }
    }

    pub(super) async fn evict_task(&self, task: TaskId, eviction: Eviction) {
        let Ok(_no_start) = self.bundle_locks.of(task).try_lock_owned() else {
            return; // The next check finds it running.
        };
        let Ok(running) = self.running_containers().await else {
            return;
        };
        let own = running.iter().find(|attempt| attempt.task == task);
        match own.and_then(|attempt| parse_handle(&attempt.handle)) {
            Some((key, process)) => {
                lock(&self.evicted).insert(key, eviction);
                self.signal_container(key, process, Signal::Kill).await;
            }
            None if eviction == Eviction::WithFiles => self.remove_bundle(task).await,
            None => {}
        }
    }

    /// Whether an attempt that has ended was evicted for its files. Then this deletes them.
    pub(super) async fn end_eviction(&self, key: Key) -> bool {
        let was_evicted = lock(&self.evicted).remove(&key) == Some(Eviction::WithFiles);
        if was_evicted {
            self.remove_bundle(key.task).await;
        }
        was_evicted
    }

    /// The next attempt creates it again.
    async fn remove_bundle(&self, task: TaskId) {
        let bundle = self.bundle(task);
        let removing = self.store.io_thread.run(move || remove_dir(&bundle));
        removing.await.unwrap_or(());
    }
}

/// `None` for a task that has no container.
pub(super) fn written_files(bundle: &Path, is_running: bool) -> Option<Usage> {
    let image: TaskImage = read_record(&bundle.join(RECORD_FILE)).ok()?;
    // Without an overlay, the bundle has a copy of the image, which a restart would need again.
    let initial = image
        .initial_usage
        .unwrap_or_else(|| tree::usage(&bundle.join(ROOTFS)));
    let mut files = tree::usage(bundle).saturating_sub(initial);
    if is_running {
        files = files + deleted_files(bundle).unwrap_or_default();
    }
    Some(files)
}

/// The deleted files on the worker's disk that a container still has open or mapped.
fn deleted_files(bundle: &Path) -> Option<Usage> {
    let list = |dir: PathBuf| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    // A container can hide its own `/proc` with `chroot`, but cannot leave its mount namespace.
    let namespace = |process: &Path| fs::read_link(process.join("ns/mnt")).ok();
    let first = format!("/proc/{}/task", container_pid(bundle)?);
    let own = Some(list(first.into()).find_map(|thread| namespace(&thread))?);
    if own == namespace("/proc/self".as_ref()) {
        return None;
    }
    // An overlay has a device number of its own, but reports the size of the disk below it.
    let disk_size = |path: &Path| rustix::fs::statvfs(path).ok().map(|disk| disk.f_blocks);
    let (disk, mut seen, mut usage) = (disk_size(bundle), BTreeSet::new(), Usage::default());
    let own_mounts = mounts_of("/proc/self".as_ref());
    let own_mount = own_mounts
        .into_iter()
        .find(|it| Some(it.id) == mount_id(bundle));
    let device = own_mount.map(|mount| mount.device);
    for process in list("/proc".into()) {
        // The main thread may have exited, and each other one can have its own descriptor table.
        let threads =
            Vec::from_iter(list(process.join("task")).filter(|thread| namespace(thread) == own));
        let Some(id) = threads.first().and_then(|thread| thread.file_name()) else {
            continue;
        };
        let volumes = foreign_mounts(&threads[0], device.as_deref());
        let open = threads.iter().flat_map(|thread| list(thread.join("fd")));
        for link in open.chain(list(Path::new("/proc").join(id).join("map_files"))) {
            // Comes first, because `stat` waits for the server of a volume.
            if mount_id(&link).is_some_and(|mount| volumes.contains(&mount)) {
                continue;
            }
            let Ok(file) = fs::metadata(&link) else {
                continue;
            };
            if file.file_type().is_socket() && has_descriptors_in_flight(&link) {
                return Some(UNMEASURABLE);
            }
            if file.nlink() == 0
                && seen.insert((file.dev(), file.ino()))
                && disk_size(&link) == disk
            {
                usage.bytes += file.blocks() * 512;
                usage.inodes += 1;
            }
        }
    }
    Some(usage)
}

struct Mount {
    id: u64,
    /// `major:minor`
    device: String,
    is_root: bool,
}

fn mounts_of(thread: &Path) -> Vec<Mount> {
    let text = fs::read_to_string(thread.join("mountinfo")).unwrap_or_default();
    let mounts = text.lines().filter_map(|line| {
        let fields = Vec::from_iter(line.split(' ').take(5));
        Some(Mount {
            id: fields.first()?.parse().ok()?,
            device: (*fields.get(2)?).to_owned(),
            is_root: *fields.get(4)? == "/",
        })
    });
    mounts.collect()
}

/// The ids of a container's mounts other than its root and those of the worker's `device`.
fn foreign_mounts(thread: &Path, device: Option<&str>) -> BTreeSet<u64> {
    let mounts = mounts_of(thread).into_iter();
    let others = mounts.filter(|mount| !mount.is_root && Some(mount.device.as_str()) != device);
    others.map(|mount| mount.id).collect()
}

fn mount_id(path: &Path) -> Option<u64> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    // `AT_STATX_DONT_SYNC`, which rustix lacks on musl.
    let dont_sync = AtFlags::from_bits_retain(0x4000);
    Some(
        statx(CWD, path, dont_sync, StatxFlags::MNT_ID)
            .ok()?
            .stx_mnt_id,
    )
}

/// `link` is a socket in `/proc/.../fd`.
fn has_descriptors_in_flight(link: &Path) -> bool {
    let info = link
        .with_file_name("../fdinfo")
        .join(link.file_name().unwrap_or_default());
    (0..IN_FLIGHT_CHECKS).all(|_| {
        let text = fs::read_to_string(&info).unwrap_or_default();
        text.lines().any(|line| {
            line.strip_prefix("scm_fds:")
                .is_some_and(|count| count.trim() != "0")
        })
    })
}
