//! Replicated volumes: each is mounted while a task, a transfer or an export needs it.
//!
//! ```text
//! mounts/NAME.COPY         the volume's ext4, laid out like the directory of a local volume
//! mounts/NAME.COPY/_data   what tasks see, so they never find `lost+found`
//! exports/NAME.COPY.N      a snapshot of it, during an export; or an image that is imported
//! ```
//!
//! Any access to such a mount can block for as long as the volume has no quorum. So mounts are
//! outside `volumes`, where no scan finds them, and each access runs on a thread of its own.
//!
//! The main loop publishes its tasks in the `table`, and reads back the state of their volumes: a
//! task starts only while they are mounted, and is killed when a mount is lost. A `supervisor` for
//! each volume starts and ends devices through the `mounter`. A `hold` keeps a volume mounted for
//! other users; `images` are its snapshots; `blank` writes an imported image, and `patch` only
//! what differs from one. `space` limits how much it may hold. `storage` connects the storage
//! process to managers.

mod blank;
mod hold;
mod images;
mod mounter;
mod patch;
mod space;
mod storage;
mod supervisor;
mod table;

pub(crate) use blank::BlankDevice;
pub(crate) use hold::Hold;
pub(crate) use images::{Images, MountedImage};
pub use mounter::{
    Device, DeviceConfig, DeviceState, Host, Mounter, Outcome, RawDevice, SnapshotId,
};
pub(crate) use patch::PatchedDevice;

use crate::files::volumes::MOUNTS;
use crate::manager_client::outbox::Outbox;
use crate::task::Task;
use crate::task::types::VolumeState;
use base::types::TaskId;
use cluster_types::storage::DesiredState;
use futures::future::join_all;
use proxy::tunnel::Auth;
use rt::{Env, TaskGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use supervisor::{SHUTDOWN_TIMEOUT, Supervisor};
use table::{Table, User, Volume, state_of};
use tokio::sync::watch;
use worker_protocol::assignment::Attachment;
use worker_protocol::preparation::Preparations;

/// The first pause after a failure.
const RETRY_MIN: Duration = Duration::from_millis(50);
const ADOPTION_RETRY: Duration = Duration::from_secs(1);
/// How long the report of an exit waits for the task's last writes.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it waits for a device to end.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a check waits for the end of a mount.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(90);
const UNSUPPORTED: &str = "this worker was started without support for replicated volumes";

/// Clones share the state.
#[derive(Clone)]
pub(crate) struct Mounts {
    env: Env,
    tasks: TaskGroup,
    /// The worker's directory.
    dir: PathBuf,
    mounter: Option<Arc<dyn Mounter>>,
    table: watch::Sender<Table>,
    desired: watch::Sender<Option<DesiredState>>,
}

/// Tells the main loop when to call [`Mounts::states`].
pub(crate) struct Changes(watch::Receiver<Table>);

impl Changes {
    pub(crate) async fn next(&mut self) -> Option<()> {
        self.0.changed().await.ok()
    }
}

impl Mounts {
    pub(crate) fn start(
        env: &Env,
        tasks: &TaskGroup,
        dir: PathBuf,
        mounter: Option<Arc<dyn Mounter>>,
        outbox: Arc<Outbox>,
        auth: watch::Receiver<Auth>,
    ) -> Self {
        let has_storage = mounter
            .as_ref()
            .is_some_and(|mounter| mounter.host().has_storage());
        let mounts = Mounts {
            env: env.clone(),
            tasks: tasks.clone(),
            dir,
            mounter: mounter.clone(),
            table: watch::Sender::new(Table {
                is_adopted: !has_storage,
                ..Table::default()
            }),
            desired: watch::Sender::new(None),
        };
        if let Some(mounter) = mounter {
            tasks.spawn(storage::run(
                mounts.clone(),
                mounter,
                outbox,
                auth,
                has_storage,
            ));
        }
        mounts
    }

    pub(crate) fn missing_prerequisite(&self) -> Option<String> {
        match &self.mounter {
            Some(mounter) => mounter.host().missing_prerequisite(),
            None => Some(UNSUPPORTED.to_owned()),
        }
    }

    /// Takes over the devices of earlier runs. The tasks must be set before, or the devices would
    /// seem unused.
    pub(crate) fn adopt(&self) {
        if let Some(mounter) = self.mounter.clone() {
            self.tasks.spawn(self.clone().adopt_devices(mounter));
        }
    }

    /// Takes what comes with a new version of the assignments.
    pub(crate) fn assign(&self, desired: Option<DesiredState>, preparations: &Preparations) {
        if desired.is_some() && *self.desired.borrow() != desired {
            self.desired.send_replace(desired);
        }
        let requests = preparations.requests.iter();
        let replacements = requests.filter(|request| request.id.slot.is_some());
        let services = BTreeSet::from_iter(replacements.map(|request| request.id.service));
        self.table.send_if_modified(|table| {
            let users = table
                .users
                .iter()
                .filter(|(_, user)| services.contains(&user.service));
            let before = table.replaced_here.len();
            table.replaced_here.extend(users.map(|(id, _)| *id));
            table.replaced_here.len() > before
        });
    }

    pub(crate) fn set_tasks<'a>(&self, tasks: impl Iterator<Item = &'a Task>) {
        let users = BTreeMap::from_iter(tasks.filter_map(User::of));
        if self.table.borrow().users != users {
            self.change(|table| {
                table.finished.retain(|id| users.contains_key(id));
                table.replaced_here.retain(|id| users.contains_key(id));
                table.users = users;
            });
        }
    }

    pub(crate) fn changes(&self) -> Changes {
        Changes(self.table.subscribe())
    }

    pub(crate) fn states(&self) -> Vec<(TaskId, VolumeState)> {
        self.table.borrow().states()
    }

    /// The mounted volumes that the disks of their replicas let grow no further.
    pub(crate) fn full_volumes(&self) -> Vec<String> {
        let table = self.table.borrow();
        let full = table
            .volumes
            .iter()
            .filter(|(_, volume)| volume.is_out_of_space);
        let names = full.filter_map(|(dir, _)| dir.rsplit_once('.'));
        names.map(|(name, _copy)| name.to_owned()).collect()
    }

    /// Says so if a volume could fill the disks of its replicas.
    pub(crate) fn limit_problem(&self) -> Option<String> {
        let table = self.table.borrow();
        let mut volumes = table.volumes.values();
        let error = volumes.find_map(|volume| volume.limit_error.as_ref())?;
        Some(format!(
            "cannot limit the space of replicated volumes: {error}"
        ))
    }

    /// Delays the report of an exit. Managers may respond to it by fencing this worker, which would
    /// lose what the task has written without an fsync, and make its successor wait for the lease.
    pub(crate) async fn after_exit(&self, task: TaskId) {
        let names = match self.table.borrow().users.get(&task) {
            Some(user) => Vec::from_iter(user.volumes.keys().cloned()),
            None => return,
        };
        let syncing = join_all(names.iter().map(|name| self.sync_for(task, name)));
        self.env.clock.timeout(EXIT_TIMEOUT, syncing).await.ok();
        let is_finished = self.table.send_if_modified(|table| {
            table.users.get(&task).is_some_and(|user| user.is_leaving)
                && !table.replaced_here.contains(&task)
                && table.finished.insert(task)
        });
        if is_finished {
            let detaching = join_all(names.iter().map(|name| self.until_released(name)));
            self.env.clock.timeout(END_TIMEOUT, detaching).await.ok();
        }
    }

    /// Repairs the file system of a volume that no task has, and returns the output.
    pub(crate) async fn check_file_system(
        &self,
        name: &str,
        attachment: Attachment,
    ) -> std::io::Result<String> {
        let mounter = self.mounter.as_ref();
        let mounter = mounter.ok_or_else(|| std::io::Error::other(UNSUPPORTED))?;

        // A mount that is still being detached may have unflushed writes.
        let released = self.until(|table| table.is_adopted && !table.volumes.contains_key(name));
        if self
            .env
            .clock
            .timeout(RELEASE_TIMEOUT, released)
            .await
            .is_err()
        {
            let message = "it is still mounted: check that it has a quorum with `volume ls`";
            return Err(std::io::Error::other(message));
        }

        let checking = mounter.host().check_file_system(DeviceConfig {
            group: attachment.group,
            generation: attachment.generation,
            size_bytes: attachment.size_bytes,
            dir: self.path(name),
        });
        checking.await.map_err(std::io::Error::other)
    }

    /// Unmounts everything, for a machine whose tasks have ended.
    pub(crate) async fn close(&self) {
        self.table.send_modify(|table| table.is_closed = true);
        let closing = self.until(|table| table.is_adopted && table.volumes.is_empty());
        if let Err(elapsed) = self.env.clock.timeout(3 * SHUTDOWN_TIMEOUT, closing).await {
            tracing::warn!(%elapsed, "replicated volumes are still mounted");
        }
    }

    /// The worker must have stopped, or it would start the process again.
    pub(crate) async fn stop_storage(&self) {
        let Some(mounter) = &self.mounter else { return };
        images::unmount_all(self, mounter.host()).await;
        if mounter.host().has_storage() {
            mounter.host().stop_storage().await;
        }
    }

    /// The mount point of the volume with the directory name `name`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(MOUNTS).join(name)
    }

    async fn adopt_devices(self, mounter: Arc<dyn Mounter>) {
        // Also without a storage process: an image may have been mounted for a local volume.
        images::unmount_all(&self, mounter.host()).await;
        if self.table.borrow().is_adopted {
            return;
        }

        let devices = loop {
            match mounter.host().devices().await {
                Ok(devices) => break devices,
                Err(error) => {
                    tracing::error!(error, "cannot list the devices of replicated volumes")
                }
            }
            self.env.clock.sleep(ADOPTION_RETRY).await;
        };
        self.change(|table| {
            table.is_adopted = true;
            for device in devices {
                let dir = device.config().dir;
                let name = dir.file_name().unwrap_or_default().display().to_string();
                table.volumes.entry(name).or_default().device = Some(device);
            }
        });
    }

    async fn sync_for(&self, task: TaskId, name: &str) {
        self.until(|table| table.is_adopted).await;
        let Some(device) = self.table.borrow().device(name).cloned() else {
            return;
        };
        let is_futile = |table: &Table| match table.device(name).map(state_of) {
            Some(DeviceState::Mounted) => false,
            Some(DeviceState::Frozen) => table.users.get(&task).is_none_or(|user| user.is_leaving),
            _ => true,
        };
        let syncing = async {
            if let Err(error) = device.sync().await {
                tracing::warn!(volume = name, error, "cannot sync a volume");
                // If the device has killed the task, that must be known before the exit counts.
                self.env.clock.sleep(END_TIMEOUT).await;
            }
        };
        tokio::select! {
            biased; // A device that has ended is not asked.
            () = self.until(is_futile) => {}
            () = syncing => {}
        }
    }

    /// Changes the table, and starts a supervisor for each volume that is new in it.
    fn change(&self, change: impl FnOnce(&mut Table)) {
        let mut added = Vec::new();
        self.table.send_modify(|table| {
            let before = BTreeSet::from_iter(table.volumes.keys().cloned());
            change(table);
            let used = table.users.values().flat_map(|user| user.volumes.keys());
            let held = table.holds.values().map(|(name, _)| name);
            for name in Vec::from_iter(used.chain(held).cloned()) {
                if table.is_adopted && table.wanted(&name).is_some() {
                    let failure = self.mounter.is_none().then(|| UNSUPPORTED.to_owned());
                    table.volumes.entry(name).or_insert(Volume {
                        failure,
                        ..Volume::default()
                    });
                }
            }
            added.extend(
                table
                    .volumes
                    .keys()
                    .filter(|name| !before.contains(*name))
                    .cloned(),
            );
        });
        let Some(mounter) = &self.mounter else { return };
        for name in added {
            let supervisor = Supervisor {
                mounts: self.clone(),
                mounter: Arc::clone(mounter),
                name,
            };
            self.tasks.spawn(supervisor.run());
        }
    }

    /// Waits until the volume is unmounted, unless somebody needs it.
    async fn until_released(&self, name: &str) {
        self.until(|table| !table.volumes.contains_key(name) || table.wanted(name).is_some())
            .await;
    }

    async fn until(&self, holds: impl FnMut(&Table) -> bool) {
        let mut changes = self.table.subscribe();
        changes.wait_for(holds).await.ok(); // `self` has the sender.
    }
}

/// Also returns if the device is gone.
async fn reaches(device: &Arc<dyn Device>, holds: fn(&DeviceState) -> bool) {
    let mut states = device.state();
    states.wait_for(holds).await.ok();
}
