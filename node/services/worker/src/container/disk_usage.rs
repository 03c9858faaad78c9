//! Measures who uses the worker's disk, and stops a stack that exceeds its space there.
//!
//! Local volumes and container files are plain directories, so a write to them cannot be refused.
//! Instead, once a stack has overdrawn its account in the [`Ledger`], what has grown most is
//! stopped: logs are deleted, a container is evicted with its files, or the tasks of a volume are
//! killed. The files of a volume are never deleted. Inodes have a second ledger, in which each one
//! counts as a fixed number of bytes.
#![expect(
    clippy::disallowed_methods,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::ContainerExecutor;
use super::collector::Collector;
use super::disk_rescue;
use super::eviction::{Eviction, written_files};
use crate::executor::Executor;
use crate::files::space::Disk;
use crate::files::{kept_logs, logs};
use crate::process::temporary_error;
use crate::task::types::ExecutorError;
use crate::tree::{self, Usage};
use api_types::usage::{DiskAccount, DiskUse, DiskUseKind};
use base::disk_space::{Forecast, Holding, Ledger, Reserves};
use base::sync::lock;
use base::types::TaskId;
use rt::{Instant, IoThread};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::OwnedSemaphorePermit;
use worker_protocol::assignment::Assignment;

/// How often the free space is read. A fast writer takes hundreds of megabytes in a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// Measuring reads every inode. Unless the disk fills up, the pause is this many times as long.
const MEASURE_PAUSE_FACTOR: u32 = 100;
/// Something is stopped only if it has grown by this fraction of `Reserves::low_bytes`, so that
/// the other services of the stack go on.
const GROWTH_DIVISOR: u64 = 8;
/// What an inode counts for at least. ext4 has one for each 16 KiB.
const INODE_BYTES_MIN: u64 = 16 << 10;
/// A stack that has deleted all that it wrote still has its logs, and may have had no portion.
const DEBT_BYTES_MAX: u64 = 16 << 20;
const DEBTS_FILE: &str = "disk-debts.json";
/// Health and the web UI list only the largest users.
const USERS_MAX: usize = 50;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Logs(TaskId),
    Files(TaskId),
    /// By the name of its directory.
    Volume(String),
}

#[derive(Default)]
struct Measurement {
    holdings: BTreeMap<Item, Holding>,
    inodes: BTreeMap<Item, u64>,
    /// The running tasks that can write to each volume.
    writers: BTreeMap<String, BTreeSet<TaskId>>,
    /// By stack. Shared and unused layers belong to the empty name.
    image_bytes: BTreeMap<String, u64>,
}

impl Measurement {
    fn add(&mut self, item: Item, stack: &str, usage: Usage) {
        *self.inodes.entry(item.clone()).or_default() += usage.inodes;
        let holding = self.holdings.entry(item).or_default();
        stack.clone_into(&mut holding.stack);
        holding.bytes += usage.bytes;
    }

    /// The holdings for the ledger of inodes.
    fn of_inodes(&self, inode_bytes: u64) -> Measurement {
        let mut holdings = self.holdings.clone();
        for (item, holding) in &mut holdings {
            let inodes = self.inodes.get(item).copied().unwrap_or(0);
            holding.bytes = inodes.saturating_mul(inode_bytes);
        }
        Measurement {
            holdings,
            ..Measurement::default()
        }
    }
}

/// The worker's disk.
struct Space {
    bytes: Disk,
    /// Its inodes, each counted as `inode_bytes`. The size is zero if they have no limit.
    inodes: Disk,
    inode_bytes: u64,
}

impl Space {
    fn read(collector: &Collector, dir: &Path) -> io::Result<Space> {
        let bytes = collector.worker_disk()?;
        let stat = rustix::fs::statvfs(dir)?;
        let inode_bytes = bytes.size.checked_div(stat.f_files).unwrap_or(0);
        let inode_bytes = inode_bytes.max(INODE_BYTES_MIN);
        let scaled = |inodes: u64| inodes.saturating_mul(inode_bytes).min(1 << 56);
        let inodes = Disk {
            size: scaled(stat.f_files),
            free: scaled(stat.f_favail),
            reserves: Reserves::new(bytes.reserves.low_bytes),
        };
        Ok(Space {
            bytes,
            inodes,
            inode_bytes,
        })
    }

    /// Whether not even a container could start.
    fn is_exhausted(&self) -> bool {
        let inodes = self.inodes.free / self.inode_bytes;
        self.bytes.free < disk_rescue::BALLAST.bytes
            || self.inodes.size > 0 && inodes < disk_rescue::BALLAST.inodes
    }
}

/// What others read of the last measurement.
#[derive(Default)]
pub(super) struct Published {
    account: Option<DiskAccount>,
    /// The volumes whose tasks were stopped, and may not start, with their stacks.
    blocked: BTreeMap<String, String>,
    /// Those of them whose preallocated blocks were not released yet.
    unreleased: BTreeSet<String>,
}

/// What must survive a reboot, or each one would give a stopped stack more space.
#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Debts {
    bytes: BTreeMap<String, u64>,
    inodes: BTreeMap<String, u64>,
    /// See [`Published::blocked`].
    blocked: BTreeMap<String, String>,
}

#[derive(Default)]
struct Watch {
    ledger: Ledger<Item>,
    last: Measurement,
    /// By how much each item has grown since the disk became tight, or since it was stopped.
    growth: BTreeMap<Item, u64>,
    forecast: Forecast,
    /// The free space at the last measurement.
    free_bytes: u64,
}

impl Watch {
    fn is_in_debt(&self, stack: &str) -> bool {
        let debt = self.ledger.debts().get(stack).copied().unwrap_or(0);
        self.ledger.is_in_debt(stack) && debt > DEBT_BYTES_MAX
    }

    fn is_outdated(&self, disk: &Disk) -> bool {
        let divided = disk.reserves.divided_bytes(disk.size);
        let was_tight = self.ledger.is_tight();
        let is_near = was_tight || disk.spare() < 2 * divided;
        let has_changed = disk.free.abs_diff(self.free_bytes) > divided / 16;
        is_near && has_changed
    }

    fn record(&mut self, disk: &Disk, mut new: Measurement) {
        for (item, holding) in &mut new.holdings {
            let old = self.last.holdings.get(item);
            // A volume stays with its stack after its tasks have ended.
            if let Some(old) = old.filter(|_| holding.stack.is_empty()) {
                holding.stack.clone_from(&old.stack);
            }
            let grown = self.growth.entry(item.clone()).or_default();
            *grown = (*grown + holding.bytes).saturating_sub(old.map_or(0, |old| old.bytes));
        }

        let is_first = self.free_bytes == 0;
        let holdings = new.holdings.clone();
        self.ledger
            .update(disk.reserves, disk.size, disk.free, holdings);
        let is_counted = self.ledger.is_tight() && !is_first;
        self.growth
            .retain(|item, _| is_counted && new.holdings.contains_key(item));
        self.free_bytes = disk.free.max(1);
        self.last = new;
    }

    /// What to stop now: of each overdrawn stack, the item that has grown most.
    fn take_offenders(&mut self, disk: &Disk) -> Vec<(Item, String)> {
        // On a disk without any space for stacks, only the last resort in `eviction` applies.
        if !disk.has_room_for_stacks() {
            return Vec::new();
        }

        let growth_min = disk.reserves.low_bytes / GROWTH_DIVISOR;
        let mut largest = BTreeMap::<&str, (u64, &Item)>::new();
        for (item, holding) in &self.last.holdings {
            let grown = self.growth.get(item).copied().unwrap_or(0);
            if grown >= growth_min && self.is_in_debt(&holding.stack) {
                let known = largest.entry(&holding.stack).or_insert((grown, item));
                *known = (*known).max((grown, item));
            }
        }

        let mut offenders = Vec::new();
        for (stack, (_, item)) in largest {
            self.growth.remove(item);
            offenders.push((item.clone(), stack.to_owned()));
        }
        offenders
    }

    fn users(&self) -> Vec<DiskUse> {
        let mut sums = BTreeMap::new();
        for (stack, bytes) in &self.last.image_bytes {
            sums.insert((stack.as_str(), DiskUseKind::Images, ""), *bytes);
        }
        for (item, holding) in &self.last.holdings {
            let (kind, name) = match item {
                Item::Logs(_) | Item::Files(_) => (DiskUseKind::Containers, ""),
                Item::Volume(dir) => (DiskUseKind::Volume, volume_name(dir)),
            };
            *sums.entry((&holding.stack, kind, name)).or_default() += holding.bytes;
        }

        let users = sums
            .into_iter()
            .map(|((stack, kind, name), bytes)| DiskUse {
                stack: stack.to_owned(),
                kind,
                name: name.to_owned(),
                bytes,
            });
        let mut users = Vec::from_iter(users);
        users.sort_by_key(|user| std::cmp::Reverse(user.bytes));
        users.truncate(USERS_MAX);
        users
    }
}

impl ContainerExecutor {
    pub(super) async fn watch_disk_usage(self) {
        let io_thread = self.store.io_threads.open("disk-usage");
        let file = self.dir.join(DEBTS_FILE);
        let json = io_thread
            .run(move || fs::read(file).unwrap_or_default())
            .await;
        let mut saved: Debts =
            serde_json::from_slice(&json.unwrap_or_default()).unwrap_or_default();
        lock(&self.disk_usage).blocked.clone_from(&saved.blocked);
        let [mut bytes, mut inodes] = [&saved.bytes, &saved.inodes].map(|debts| Watch {
            ledger: Ledger::with_debts(debts),
            ..Watch::default()
        });

        let mut next_measurement = Instant::default();
        loop {
            self.clock.sleep(CHECK_INTERVAL).await;
            let collector = self.store.collector.clone();
            let dir = self.dir.clone();
            let Ok(Ok(space)) = io_thread.run(move || Space::read(&collector, &dir)).await else {
                continue;
            };
            self.rescue_disk(&space, &io_thread).await;

            let began = self.clock.now();
            bytes.forecast.add(began, space.bytes.spare());
            let is_outdated = bytes.is_outdated(&space.bytes) || inodes.is_outdated(&space.inodes);
            if began < next_measurement && !is_outdated {
                self.publish_disk(&bytes, &inodes, &space.bytes);
                continue;
            }

            let tasks = self.measured_tasks().await;
            let collector = self.store.collector.clone();
            let dir = self.dir.clone();
            let measuring = io_thread.run(move || {
                let measurement = measure(&collector, &dir, &tasks);
                let space = Space::read(&collector, &dir)?;
                if space.bytes.spare() > 0 && !space.is_exhausted() {
                    disk_rescue::keep_ballast(&dir);
                }
                io::Result::Ok((space, measurement))
            });
            let Ok(Ok((space, mut measurement))) = measuring.await else {
                continue;
            };
            // After a reboot, no container may be left to tell whose volume this is.
            for (dir, stack) in &saved.blocked {
                if let Some(holding) = measurement.holdings.get_mut(&Item::Volume(dir.clone())) {
                    holding.stack.clone_from(stack);
                }
            }

            let pause = self.clock.now().since(began) * MEASURE_PAUSE_FACTOR;
            next_measurement = self.clock.now().plus(pause.max(MEASURE_INTERVAL));
            inodes.record(&space.inodes, measurement.of_inodes(space.inode_bytes));
            bytes.record(&space.bytes, measurement);

            let mut offenders = BTreeSet::from_iter(bytes.take_offenders(&space.bytes));
            offenders.extend(inodes.take_offenders(&space.inodes));
            for (item, stack) in offenders {
                self.stop_growth(item, stack, &bytes.last).await;
            }
            self.publish_disk(&bytes, &inodes, &space.bytes);

            let debts = Debts {
                bytes: bytes.ledger.debts(),
                inodes: inodes.ledger.debts(),
                blocked: lock(&self.disk_usage).blocked.clone(),
            };
            if debts != saved && self.save_debts(&debts, &io_thread).await {
                saved = debts;
            }
        }
    }

    async fn save_debts(&self, debts: &Debts, io_thread: &IoThread) -> bool {
        let dir = self.dir.clone();
        let json = serde_json::to_vec(debts).expect("it is plain data with text keys");
        let saving = io_thread.run(move || crate::disk::replace(&dir, DEBTS_FILE, &json));
        saving.await.is_ok_and(|written| written.is_ok())
    }

    /// Gives back what it can, if a volume had taken the reserves before it was stopped.
    async fn rescue_disk(&self, space: &Space, io_thread: &IoThread) {
        if space.bytes.spare() == 0 {
            let unreleased = lock(&self.disk_usage).unreleased.clone();
            for volume in unreleased {
                if self.release_preallocated(&volume, io_thread).await {
                    lock(&self.disk_usage).unreleased.remove(&volume);
                    return; // `space` is outdated.
                }
            }
        }

        if space.is_exhausted() && !lock(&self.disk_usage).blocked.is_empty() {
            let dir = self.dir.clone();
            let releasing = io_thread.run(move || disk_rescue::release_ballast(&dir));
            releasing.await.ok();
        }
    }

    /// Returns false if a task may still write to the volume.
    async fn release_preallocated(&self, volume: &str, io_thread: &IoThread) -> bool {
        let volumes_dir = self.dir.join("volumes");
        let path = volumes_dir.join(volume);
        let Some(no_start) = self.store.locks.prevent_starts(volume.to_owned()) else {
            return false;
        };
        // The volumes of a task without a container are unknown here.
        let processes = self.process.running_processes().await;
        if !processes.is_ok_and(|all| all.is_empty()) {
            return false;
        }
        let Ok(containers) = self.running_containers().await else {
            return false;
        };

        let bundles = Vec::from_iter(containers.iter().map(|it| self.bundle(it.task)));
        let volume = volume.to_owned();
        let releasing = io_thread.run(move || {
            let _no_start = no_start;
            let may_write = |bundle: &PathBuf| {
                writable_volumes(bundle, &volumes_dir).is_none_or(|all| all.contains(&volume))
            };
            let is_unused = !bundles.iter().any(may_write);
            if is_unused {
                disk_rescue::release_preallocated(&path);
            }
            is_unused
        });
        releasing.await.unwrap_or(false)
    }

    /// Keeps [`Self::release_preallocated`] from the local volumes of a task while it starts.
    pub(super) async fn lock_volumes(&self, assignment: &Assignment) -> Vec<OwnedSemaphorePermit> {
        let mounts = assignment.spec.volumes.iter();
        let local = mounts
            .filter(|mount| !mount.read_only && !assignment.replicated.contains_key(&mount.volume));
        let mut locks = Vec::new();
        for dir in BTreeSet::from_iter(local.map(|mount| assignment.volume_dir(&mount.volume))) {
            locks.push(self.store.locks.begin_start(dir).await);
        }
        locks
    }

    pub(super) fn last_disk_account(&self) -> Option<DiskAccount> {
        lock(&self.disk_usage).account.clone()
    }

    /// Refuses a task that would go on filling a volume. A one-off run can still delete its files.
    pub(super) fn check_volume_space(&self, assignment: &Assignment) -> Result<(), ExecutorError> {
        let published = lock(&self.disk_usage);
        let mut mounts = assignment.spec.volumes.iter();
        let blocked = mounts.find(|mount| {
            !mount.read_only
                && (published.blocked).contains_key(&assignment.volume_dir(&mount.volume))
        });
        match blocked {
            Some(mount) if assignment.spec.one_off.is_none() => Err(temporary_error(format!(
                "volume {} has used up its stack's space on this worker's disk: delete files with `seaworthy run`, or add space",
                mount.volume
            ))),
            _ => Ok(()),
        }
    }

    async fn measured_tasks(&self) -> Vec<MeasuredTask> {
        let running = self.running_containers().await.unwrap_or_default();
        let tasks = self.tasks_with_data().await.into_iter();
        let tasks = tasks.map(|id| MeasuredTask {
            id,
            dir: self.process.task_dir(id),
            bundle: self.bundle(id),
            is_running: running.iter().any(|attempt| attempt.task == id),
        });
        tasks.collect()
    }

    async fn stop_growth(&self, item: Item, stack: String, measurement: &Measurement) {
        match item {
            Item::Logs(task) => {
                tracing::warn!(%task, stack, "a stack has used up its disk space: deleting logs");
                let dir = self.process.task_dir(task);
                let freeing = (self.process.io_thread).run(move || logs::free_space_of(&[dir]));
                freeing.await.ok();
            }
            Item::Files(task) => {
                tracing::warn!(%task, stack, "a stack has used up its disk space: evicting the container");
                self.evict_task(task, Eviction::WithFiles).await;
            }
            Item::Volume(dir) => {
                let writers = measurement.writers.get(&dir);
                if writers.is_none() && stack.is_empty() {
                    return; // No task has used it, so a transfer writes it.
                }
                tracing::warn!(
                    volume = dir,
                    stack,
                    "a stack has used up its disk space: stopping the tasks of a volume"
                );
                lock(&self.disk_usage).unreleased.insert(dir.clone());
                lock(&self.disk_usage).blocked.insert(dir, stack);
                for task in writers.into_iter().flatten() {
                    self.evict_task(*task, Eviction::KeepFiles).await;
                }
            }
        }
    }

    fn publish_disk(&self, watch: &Watch, inodes: &Watch, disk: &Disk) {
        let published = &mut *lock(&self.disk_usage);
        published.blocked.retain(|dir, stack| {
            let exists = watch.last.holdings.contains_key(&Item::Volume(dir.clone()));
            exists && (watch.is_in_debt(stack) || inodes.is_in_debt(stack))
        });
        (published.unreleased).retain(|dir| published.blocked.contains_key(dir));

        let full_in = watch.forecast.full_in(self.clock.now(), disk.spare());
        let blocked = published.blocked.keys();
        published.account = Some(DiskAccount {
            size_bytes: disk.size,
            free_bytes: disk.free,
            spare_bytes: disk.spare(),
            is_tight: disk.spare() < disk.reserves.divided_bytes(disk.size),
            full_in_s: full_in.map(|left| left.as_secs()),
            users: watch.users(),
            full_volumes: blocked.map(|dir| volume_name(dir).to_owned()).collect(),
        });
    }
}

struct MeasuredTask {
    id: TaskId,
    dir: PathBuf,
    bundle: PathBuf,
    is_running: bool,
}

fn measure(collector: &Collector, dir: &Path, tasks: &[MeasuredTask]) -> Measurement {
    let volumes_dir = dir.join("volumes");
    let mut found = Measurement {
        image_bytes: measure_images(collector),
        ..Measurement::default()
    };

    let mut stacks = BTreeMap::new();
    for task in tasks {
        let stack = kept_logs::stack_of(&task.dir).unwrap_or_default();
        let files = written_files(&task.bundle, task.is_running).unwrap_or_default();
        // What cannot be measured is left to `eviction`.
        let files = Some(files).filter(|files| !files.is_unmeasurable());
        let logs = Usage {
            bytes: logs::bytes_of(&task.dir),
            inodes: 0,
        };
        found.add(Item::Files(task.id), &stack, files.unwrap_or_default());
        found.add(Item::Logs(task.id), &stack, logs);

        for volume in writable_volumes(&task.bundle, &volumes_dir).unwrap_or_default() {
            stacks.insert(volume.clone(), stack.clone());
            if task.is_running {
                found.writers.entry(volume).or_default().insert(task.id);
            }
        }
    }

    let device = fs::metadata(dir).map(|dir| dir.dev()).ok();
    for entry in fs::read_dir(&volumes_dir).into_iter().flatten().flatten() {
        // A volume with a size limit is a file, which is mounted on a directory.
        let Some(metadata) = entry
            .metadata()
            .ok()
            .filter(|own| Some(own.dev()) == device)
        else {
            continue;
        };
        let name = entry.file_name().to_string_lossy().into_owned();
        let name = name.strip_suffix(".img").unwrap_or(&name);
        let stack = stacks.get(name).map_or("", String::as_str);
        let mut usage = tree::usage(&entry.path());
        usage.bytes = usage.bytes.max(metadata.blocks() * 512);
        found.add(Item::Volume(name.to_owned()), stack, usage);
    }
    found
}

fn measure_images(collector: &Collector) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    let Ok(listed) = collector.list() else {
        return sums;
    };

    let mut shared_bytes = listed.size_bytes;
    for image in &listed.images {
        *sums.entry(collector.stack_of(&image.name)).or_default() += image.unique_bytes;
        shared_bytes = shared_bytes.saturating_sub(image.unique_bytes);
    }
    *sums.entry(String::new()).or_default() += shared_bytes;
    sums
}

/// The directories in `volumes_dir` that the container of `bundle` has mounted for writing.
fn writable_volumes(bundle: &Path, volumes_dir: &Path) -> Option<Vec<String>> {
    #[derive(serde::Deserialize)]
    struct Mount {
        source: PathBuf,
        #[serde(default)]
        options: Vec<String>,
    }
    #[derive(serde::Deserialize)]
    struct Config {
        mounts: Vec<Mount>,
    }

    let json = fs::read(bundle.join("config.json")).ok()?;
    let mounts = serde_json::from_slice::<Config>(&json).ok()?.mounts;
    let writable = mounts
        .iter()
        .filter(|mount| !mount.options.iter().any(|option| option == "ro"));
    let names =
        writable.filter_map(|mount| mount.source.strip_prefix(volumes_dir).ok()?.iter().next());
    Some(
        names
            .map(|name| name.to_string_lossy().into_owned())
            .collect(),
    )
}

fn volume_name(dir: &str) -> &str {
    dir.rsplit_once('.').map_or(dir, |(name, _copy)| name)
}
