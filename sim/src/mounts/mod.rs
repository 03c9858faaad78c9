//! Replicated volumes on simulated machines: what the binary and the kernel do for `mounter`.
//!
//! ```text
//!   task --files--> page cache --blocks--> device --> storage process --Raft--> two others
//! ```
//!
//! Reading order: `storage_process` and its `journal`; `device_process`; `file_system`, which
//! stands in for ext4; `replicas`, the final check. [`crate::workers::volume_data`] judges the
//! files.

mod device_process;
mod file_system;
mod journal;
mod replicas;
mod storage_process;

pub(crate) use file_system::files_in_image;
pub(crate) use journal::Journal;
pub(crate) use replicas::check_replicas;
pub(crate) use storage_process::DIR as STORAGE_DIR;

use crate::cluster::Cluster;
use crate::env::io_thread::SimIoThreads;
use crate::env::net::Owner;
use crate::oracle::polls::PollCounter;
use crate::trace::Level;
use crate::workers::machine::Machine;
use crate::workers::volume_data::VolumeData;
use base::sync::lock;
use base::types::TaskId;
use device_process::DeviceProcess;
use file_system::{FileSystem, PageCache};
use futures::future::join_all;
use mounter::{Device, DeviceConfig, DeviceState, Outcome, SnapshotId};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rt::net::BoxFuture;
use rt::{Env, IoThreads, Net, Spawner};
use scenarios::failure;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use storage_process::{CONTROL_ADDRESS, DEVICES_ADDRESS, StorageProcess};
use worker_protocol::assignment::Assignment;
use workloads::injected::FaultKind;

/// The processes and mounts of one machine. They outlive its worker, but not a power loss.
#[derive(Default)]
pub(crate) struct Mounts {
    storage: Mutex<Option<StorageProcess>>,
    storage_down_until: Mutex<Duration>,
    devices: Mutex<Vec<DeviceProcess>>,
    /// The mounted images of exports, by mount point.
    images: Mutex<BTreeMap<PathBuf, PageCache>>,
}

impl Mounts {
    /// An error unless all replicated volumes of the task are mounted.
    pub(crate) fn of_task(&self, assignment: &Assignment) -> Result<TaskMounts, String> {
        let (task, mut devices) = (assignment.task, Vec::new());
        for name in assignment.replicated.keys() {
            let (dir, mut all) = (assignment.volume_dir(name), self.devices().into_iter());
            let found = all.find(|device| device.dir() == dir && device.is_mounted());
            devices.push(found.ok_or_else(|| format!("volume {name} is not mounted"))?);
        }
        Ok(TaskMounts { task, devices })
    }

    pub(crate) fn count(&self) -> usize {
        self.devices().len()
    }

    pub(crate) fn storage_node(&self) -> Option<madsim::task::NodeId> {
        lock(&self.storage).as_ref().map(|process| process.node)
    }

    /// No other storage process starts for the time `down`. False if none runs.
    pub(crate) fn kill_storage(&self, down: Duration) -> bool {
        let Some(process) = lock(&self.storage).take() else {
            return false;
        };
        process.kill(down);
        true
    }

    /// The same after SIGTERM.
    pub(crate) async fn stop_storage(&self, down: Duration) -> bool {
        let exit = lock(&self.storage).as_ref().map(StorageProcess::terminate);
        if let Some(exit) = exit {
            exit.await;
        }
        self.kill_storage(down)
    }

    /// False if none runs.
    pub(crate) fn kill_device(&self, rng: &mut impl RngExt) -> bool {
        let devices = self.devices();
        if let Some(device) = devices.choose(rng) {
            device.end("the device process was killed");
        }
        !devices.is_empty()
    }

    pub(crate) fn power_lost(&self) {
        self.kill_storage(Duration::ZERO);
        for device in self.devices() {
            device.end("the machine lost power");
        }
        std::mem::take(&mut *lock(&self.images))
            .values()
            .for_each(PageCache::unmount);
    }

    fn devices(&self) -> Vec<DeviceProcess> {
        let mut devices = lock(&self.devices);
        devices.retain(|device| !device.has_ended());
        devices.clone()
    }
}

/// Kills the storage process of `host`, and deletes its directory.
pub(crate) fn wipe_storage(cluster: &Cluster, host: &str) {
    if let Some(machine) = cluster.machine(host) {
        machine.mounts().kill_storage(Duration::ZERO);
        simdisk::disk(host).damage(STORAGE_DIR, simdisk::Damage::Remove);
        let recorder = &cluster.recorder;
        recorder.log(host, Level::Story, "LOSES its replicas");
        recorder.timed_fault(host, FaultKind::ReplicaLoss, Duration::ZERO);
    }
}

/// The replicated volumes of one process of a task.
#[derive(Clone)]
pub(crate) struct TaskMounts {
    task: TaskId,
    devices: Vec<DeviceProcess>,
}

impl TaskMounts {
    pub(crate) fn is_empty(&self) -> bool {
        self.devices.is_empty()
    }

    pub(crate) fn contains(&self, dir: &str) -> bool {
        self.devices.iter().any(|device| device.dir() == dir)
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.freezer().is_some()
    }

    pub(crate) async fn thawed(&self) {
        while let Some(device) = self.freezer() {
            device.wait_for(|state| *state != DeviceState::Frozen).await;
        }
    }

    /// Begins an fsync of each volume. The result says whether all have succeeded.
    pub(crate) fn sync(&self) -> impl Future<Output = bool> + Send + use<> {
        let syncs = join_all(Vec::from_iter(self.devices.iter().map(Device::sync)));
        async move { syncs.await.iter().all(Result::is_ok) }
    }

    fn freezer(&self) -> Option<&DeviceProcess> {
        self.devices.iter().find(|device| device.freezes(self.task))
    }
}

/// A machine, as one process of its worker sees it.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) cluster: Cluster,
    pub(crate) machine: Machine,
    pub(crate) name: String,
    /// That of the worker.
    pub(crate) net: Net,
}

impl Host {
    /// The environment of a process that starts now.
    fn env(&self, owner: Owner) -> Env {
        let (world, recorder) = (&self.cluster.world, self.cluster.recorder.clone());
        let place = format!("{}/{owner:?}", self.name).to_lowercase();
        let spawner = Spawner::new(PollCounter::new(&place, &recorder));
        let env = world.env(&self.name, Journal::new(&recorder, &self.name, STORAGE_DIR));
        let disk = simdisk::disk(&self.name);
        let threads = SimIoThreads::new(env.rngs.clone(), simdisk::take_debt);
        Env {
            net: Net::new(world.network.driver_of(&self.name, owner)),
            io_threads: IoThreads::new(threads.with_power_check(move || !disk.is_down())),
            spawner,
            ..env
        }
    }

    fn data(&self) -> &VolumeData {
        &self.cluster.process_log.volumes
    }

    fn mount(&self, dir: &Path, source: &FileSystem) -> io::Result<PageCache> {
        let number = self.cluster.hosts.with(&self.name, |host| {
            host.mounts += 1;
            host.mounts
        });
        PageCache::mount(&self.name, number, dir, source)
    }

    fn mount_found(&self, source: Option<FileSystem>, dir: PathBuf) -> io::Result<()> {
        let Some(source) = source else {
            let failure = failure!(VolumeData, "export_differs: {dir:?} has no file system");
            self.cluster.recorder.fail(failure);
            return Err(io::ErrorKind::InvalidData.into());
        };
        let cache = self.mount(&dir, &source)?;
        lock(&self.machine.mounts().images).insert(dir, cache);
        Ok(())
    }
}

impl mounter::Host for Host {
    fn missing_prerequisite(&self) -> Option<String> {
        let plan = &self.cluster.plan;
        let is_planned = plan.generated.replicated_volumes || plan.trial.is_some();
        (!is_planned).then(|| "the scenario lacks `generated.replicated_volumes`".to_owned())
    }

    fn has_storage(&self) -> bool {
        let files = simdisk::disk(&self.name).list_files();
        self.machine.mounts().count() > 0
            || files.iter().any(|(path, _)| path.starts_with(STORAGE_DIR))
    }

    fn start_storage(&self) -> Outcome<(Net, String)> {
        let this = self.clone();
        Box::pin(async move {
            let started = StorageProcess::ensure_running(&this).await;
            started.map_err(|error| error.to_string())?;
            Ok((this.net, CONTROL_ADDRESS.to_owned()))
        })
    }

    fn devices_address(&self) -> String {
        DEVICES_ADDRESS.to_owned()
    }

    fn stop_storage(&self) -> BoxFuture<'static, ()> {
        let machine = self.machine.clone();
        Box::pin(async move {
            machine.mounts().stop_storage(Duration::ZERO).await;
        })
    }

    fn start_device(&self, config: DeviceConfig) -> Outcome<Arc<dyn Device>> {
        let this = self.clone();
        Box::pin(async move {
            let (mounts, device) = (this.machine.mounts(), DeviceProcess::start(&this, config));
            let dir = device.dir();
            if mounts.devices().iter().any(|other| other.dir() == dir) {
                let failure = failure!(Writers, "mounted_twice: {dir} on {}", this.name);
                this.cluster.recorder.fail(failure);
            }
            lock(&mounts.devices).push(device.clone());
            Ok(Arc::new(device) as Arc<dyn Device>)
        })
    }

    /// No fault corrupts the file system, so this finds an error only if a device has failed.
    fn check_file_system(&self, config: DeviceConfig) -> Outcome<String> {
        let this = self.clone();
        Box::pin(async move {
            let recorder = &this.cluster.recorder;
            let dir = config.dir.file_name().unwrap_or_default().to_string_lossy();
            if this.machine.uses_mount(&dir) {
                recorder.fail(failure!(Writers, "checked_in_use: {dir} on {}", this.name));
            }

            let checking = async {
                let device = device_process::attach(&this, Owner::Worker, &config).await?;
                if device.is_formatted() && FileSystem::read(&device).await?.is_none() {
                    recorder.fail(failure!(VolumeData, "volume_data_lost: {dir} is corrupt"));
                }
                device.detach().await
            };
            checking.await.map_err(|error| error.to_string())?;
            recorder.sometimes("a volume's file system was checked");
            Ok("clean".to_owned())
        })
    }

    fn devices(&self) -> Outcome<Vec<Arc<dyn Device>>> {
        let devices = self.machine.mounts().devices().into_iter();
        let devices = devices.map(|device| Arc::new(device) as Arc<dyn Device>);
        Box::pin(std::future::ready(Ok(Vec::from_iter(devices))))
    }

    fn mount_image(&self, image: PathBuf, dir: PathBuf) -> Outcome<()> {
        let this = self.clone();
        Box::pin(async move {
            let mounted =
                FileSystem::read_image(&image).and_then(|found| this.mount_found(found, dir));
            mounted.map_err(|error| error.to_string())
        })
    }

    /// Unlike the kernel, this reads all blocks at once.
    fn mount_snapshot(&self, snapshot: SnapshotId, dir: PathBuf) -> Outcome<()> {
        let this = self.clone();
        Box::pin(async move {
            let connected = this.net.connect(CONTROL_ADDRESS).await;
            let mut control = connected.map_err(|error| error.to_string())?;
            let found = FileSystem::read_snapshot(&mut control, snapshot.id).await;
            let mounted = this.mount_found(found.map_err(|error| error.message)?, dir);
            mounted.map_err(|error| error.to_string())
        })
    }

    fn unmount_image(&self, dir: PathBuf) -> Outcome<()> {
        let machine = self.machine.clone();
        Box::pin(async move {
            if let Some(cache) = lock(&machine.mounts().images).remove(&dir) {
                cache.unmount();
            }
            Ok(())
        })
    }
}
