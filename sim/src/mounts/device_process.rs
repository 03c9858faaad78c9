//! The production device under a simulated kernel, in place of the crate `kernel-device`.

#![expect(
    clippy::disallowed_types,
    reason = "each `OnceLock` belongs to one process"
)]

use super::Host;
use super::file_system::{FileSystem, PageCache};
use super::storage_process::DEVICES_ADDRESS;
use crate::env::net::Owner;
use crate::env::task::spawn_on;
use crate::trace::Level;
use crate::workers::volume_data::Commit;
use base::sync::lock;
use base::types::TaskId;
use device::{Device, Lease, Limits};
use mounter::{DeviceConfig, DeviceState, Outcome};
use rt::net::BoxFuture;
use scenarios::failure;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// In a rehearsal, the measured time to mount ext4 with a small journal, or to unmount it.
const MOUNT_TIME: Duration = Duration::from_millis(300);
/// In a rehearsal, the syncs within this time share a commit, as in the journal of ext4.
const GROUP_COMMIT_TIME: Duration = Duration::from_millis(5);

/// A clone is the same process.
#[derive(Clone)]
pub(super) struct DeviceProcess(Arc<Shared>);

struct Shared {
    host: Host,
    config: DeviceConfig,
    /// The name of the volume's copy.
    dir: String,
    state: watch::Sender<DeviceState>,
    /// Those that it freezes and kills.
    tasks: Mutex<Vec<TaskId>>,
    /// The device is closed before it has released its lease, and the process must outlast that.
    is_detaching: AtomicBool,
    syncs_requested: AtomicU64,
    syncs_committed: AtomicU64,
    device: OnceLock<Device>,
    mount: OnceLock<(tokio::sync::Mutex<FileSystem>, PageCache)>,
}

impl DeviceProcess {
    pub(super) fn start(host: &Host, config: DeviceConfig) -> Self {
        let dir = config.dir.file_name().unwrap_or_default();
        let process = DeviceProcess(Arc::new(Shared {
            host: host.clone(),
            dir: dir.to_string_lossy().into_owned(),
            config,
            state: watch::Sender::new(DeviceState::Attaching),
            tasks: Mutex::default(),
            is_detaching: AtomicBool::new(false),
            syncs_requested: AtomicU64::new(0),
            syncs_committed: AtomicU64::new(0),
            device: OnceLock::new(),
            mount: OnceLock::new(),
        }));
        let this = process.clone();
        this.log(format!("attaches {:?}", this.0.config));
        drop(spawn_on(host.machine.node(), async move {
            tokio::select! {
                biased; // A process that has ended does nothing more.
                () = this.wait_for(has_ended) => {}
                Err(error) = this.run() => this.fail(error),
            }
        }));
        process
    }

    pub(super) fn dir(&self) -> &str {
        &self.0.dir
    }

    /// None until it is attached.
    pub(super) fn size_bytes(&self) -> Option<u64> {
        self.0.device.get().map(Device::size_bytes)
    }

    pub(super) fn has_ended(&self) -> bool {
        has_ended(&self.0.state.borrow())
    }

    pub(super) fn is_mounted(&self) -> bool {
        self.0.mount.get().is_some() && !self.has_ended()
    }

    pub(super) fn freezes(&self, task: TaskId) -> bool {
        *self.0.state.borrow() == DeviceState::Frozen && lock(&self.0.tasks).contains(&task)
    }

    pub(super) async fn wait_for(&self, holds: fn(&DeviceState) -> bool) {
        self.0.state.subscribe().wait_for(holds).await.ok();
    }

    /// Kills its tasks, and drops what they have not synced.
    pub(super) fn end(&self, why: &str) {
        if self.has_ended() {
            return;
        }
        self.set_state(DeviceState::Ended(why.to_owned()));
        let tasks = lock(&self.0.tasks).clone();
        for task in tasks {
            self.0.host.machine.fence_task(task);
        }
        if let Some(device) = self.0.device.get() {
            device.abort();
        }
        if let Some((_, cache)) = self.0.mount.get() {
            cache.unmount();
        }
    }

    /// No run has faults that excuse an I/O error.
    fn fail(&self, error: device::Error) {
        let recorder = &self.0.host.cluster.recorder;
        match error {
            device::Error::Fenced => recorder.sometimes("a device was fenced"),
            device::Error::Closed if self.0.is_detaching.load(Ordering::Relaxed) => return,
            device::Error::Closed => {}
            _ => recorder.fail(failure!(
                VolumeData,
                "volume_data_lost: {}: {error}",
                self.0.dir
            )),
        }
        self.end(&error.to_string());
    }

    async fn run(&self) -> Result<(), device::Error> {
        let (host, device) = (&self.0.host, self.attach().await?);
        self.rehearse_delay(MOUNT_TIME).await;
        if !device.is_formatted() {
            FileSystem::format(device).await?;
        }
        let (mut lease, found) = (device.lease(), FileSystem::read(device).await?);
        let mut unmounted = Some(found.ok_or(device::Error::Corrupt)?);
        loop {
            let current = *lease.borrow_and_update();
            match current {
                Lease::Ended(error) => return Err(error),
                Lease::Expired if unmounted.is_some() => {}
                Lease::Expired => self.set_state(DeviceState::Frozen),
                Lease::Held => {
                    if let Some(file_system) = unmounted.take() {
                        self.mount(file_system)?;
                    }
                    self.set_state(DeviceState::Mounted);
                }
            }
            host.machine.record_frozen_tasks();
            lease.changed().await.map_err(|_| device::Error::Closed)?;
        }
    }

    async fn attach(&self) -> Result<&Device, device::Error> {
        let device = attach(&self.0.host, Owner::Device, &self.0.config).await?;
        Ok(self.0.device.get_or_init(|| device))
    }

    /// With the lease, no other device can have committed anything newer than `file_system`.
    fn mount(&self, file_system: FileSystem) -> Result<(), device::Error> {
        let host = &self.0.host;
        host.data().mounted(self.dir(), self.describe(&file_system));
        let cache = host.mount(&self.0.config.dir, &file_system);
        let mount = (
            file_system.into(),
            cache.map_err(|_| device::Error::Closed)?,
        );
        self.0.mount.set(mount).map_err(|_| device::Error::Closed)
    }

    async fn commit(&self) -> Result<(), device::Error> {
        let mounted = self.0.device.get().zip(self.0.mount.get());
        let (device, (file_system, cache)) = mounted.ok_or(device::Error::Closed)?;
        let number = self.0.syncs_requested.fetch_add(1, Ordering::Relaxed);
        let (mut file_system, data) = (file_system.lock().await, self.0.host.data());
        if self.is_rehearsal() && number < self.0.syncs_committed.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.rehearse_delay(GROUP_COMMIT_TIME).await;
        let requested = self.0.syncs_requested.load(Ordering::Relaxed);
        let writes = data.model().writes(self.dir()).len();
        // Tasks die before they see an error.
        let result = file_system.commit(device, cache).await;
        result.inspect_err(|error| self.fail(*error))?;
        self.0.syncs_committed.store(requested, Ordering::Relaxed);
        data.committed(self.dir(), writes, self.describe(&file_system));
        Ok(())
    }

    fn is_rehearsal(&self) -> bool {
        self.0.host.cluster.plan.trial.is_some()
    }

    async fn rehearse_delay(&self, time: Duration) {
        if self.is_rehearsal() {
            madsim::time::sleep(time).await;
        }
    }

    fn describe(&self, file_system: &FileSystem) -> Commit {
        Commit {
            host: self.0.host.name.clone(),
            group: self.0.config.group,
            number: file_system.commits,
            files: file_system.files(),
        }
    }

    fn set_state(&self, state: DeviceState) {
        self.log(format!("is {state:?}"));
        self.0.state.send_replace(state);
    }

    fn log(&self, text: String) {
        let (host, text) = (&self.0.host, format!("the device of {} {text}", self.dir()));
        host.cluster.recorder.log(&host.name, Level::Story, text);
    }

    /// The request goes on if its caller dies.
    fn request(
        &self,
        work: impl Future<Output = Result<(), device::Error>> + Send + 'static,
    ) -> Outcome<()> {
        let running = spawn_on(self.0.host.machine.node(), work);
        Box::pin(async move {
            let result = running.await.unwrap_or(Err(device::Error::Closed));
            result.map_err(|error| error.to_string())
        })
    }
}

impl mounter::Device for DeviceProcess {
    fn config(&self) -> DeviceConfig {
        self.0.config.clone()
    }

    fn state(&self) -> watch::Receiver<DeviceState> {
        self.0.state.subscribe()
    }

    fn set_tasks(&self, tasks: Vec<TaskId>) -> Outcome<()> {
        let this = self.clone();
        Box::pin(async move {
            if this.has_ended() {
                return Err(device::Error::Closed.to_string());
            }
            *lock(&this.0.tasks) = tasks;
            this.0.host.machine.record_frozen_tasks();
            Ok(())
        })
    }

    fn sync(&self) -> Outcome<()> {
        let this = self.clone();
        self.request(async move { this.commit().await })
    }

    fn limit_space(&self, used_bytes_max: u64) -> Outcome<()> {
        if let Some((_, cache)) = self.0.mount.get().filter(|_| !self.has_ended()) {
            cache.limit_space(used_bytes_max);
        }
        Box::pin(async { Ok(()) })
    }

    fn detach(&self) -> Outcome<()> {
        let this = self.clone();
        self.request(async move {
            let (host, dir) = (&this.0.host, this.dir());
            if this.is_mounted() {
                if host.machine.uses_mount(dir) {
                    let failure = failure!(Writers, "detached_in_use: {dir} on {}", host.name);
                    host.cluster.recorder.fail(failure);
                }
                this.commit().await?;
                this.rehearse_delay(MOUNT_TIME).await;
            }
            this.0.is_detaching.store(true, Ordering::Relaxed);
            let result = match this.0.device.get() {
                Some(device) => device.detach().await,
                None => Ok(()),
            };
            this.end("the volume is detached");
            result
        })
    }

    fn abort(&self) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move { this.end("the device was aborted") })
    }
}

/// Attaches a volume in the process `owner`.
pub(super) async fn attach(
    host: &Host,
    owner: Owner,
    config: &DeviceConfig,
) -> Result<Device, device::Error> {
    let env = host.env(owner);
    let mut limits = Limits::default();
    limits.lease = env.clock.time_scale().of(limits.lease);

    let config = device::Config {
        net: env.net.clone(),
        address: DEVICES_ADDRESS.to_owned(),
        group: config.group,
        generation: config.generation,
        size_bytes: config.size_bytes,
        limits,
    };
    Device::attach(&env, config).await
}

fn has_ended(state: &DeviceState) -> bool {
    matches!(state, DeviceState::Ended(_))
}
