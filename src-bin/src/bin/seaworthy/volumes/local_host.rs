//! This machine, as the worker's [`Host`] for replicated volumes.

use super::DAEMONS;
use super::storage_process::StorageOptions;
use crate::worker::ExecutorOptions;
use base::types::TaskId;
use kernel_device::{DeviceHandle, DeviceOptions, ExportOptions, Paths, State};
use mounter::{Device, DeviceConfig, DeviceState, Host, Outcome, SnapshotId};
use rt::net::BoxFuture;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use storage::control::SnapshotInfo;
use tokio::sync::{Mutex, watch};
use worker::WorkerConfig;

/// A device process that is silent for this long enforces no lease, and is aborted.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct LocalHost {
    storage: StorageOptions,
    /// Held while the storage process is being started or replaced.
    starting: Arc<Mutex<()>>,
}

impl LocalHost {
    pub(crate) fn new(config: &WorkerConfig, options: &ExecutorOptions) -> Self {
        let (host, _) = config.listen.rsplit_once(':').unwrap_or_default();
        LocalHost {
            storage: StorageOptions {
                worker_name: config.machine.name.clone(),
                worker_dir: config.data_dir.clone(),
                host: host.to_owned(),
                task_ports: config.task_ports.clone(),
                reserved_ports: config.reserved_ports.clone(),
                log: options.log.clone(),
                ends_with_worker: options.ends_with_program,
            },
            starting: Arc::default(),
        }
    }

    fn paths(&self, name: &OsStr) -> Paths {
        let dir = &self.storage.worker_dir;
        Paths {
            mount: dir.join(worker::files::volumes::MOUNTS).join(name),
            runtime: dir.join(DAEMONS).join(name),
        }
    }

    /// `suffix` is added to the names of the mount point and of the runtime directory.
    fn device_options(&self, config: &DeviceConfig, suffix: &str) -> DeviceOptions {
        let name = config.dir.file_name().expect("a mount point has a name");
        let mut name = name.to_owned();
        name.push(suffix);

        DeviceOptions {
            group: config.group,
            generation: config.generation,
            size_bytes: config.size_bytes,
            paths: self.paths(&name),
            storage: self.storage.devices_socket(),
            log: self.storage.log.clone(),
            ends_with_worker: self.storage.ends_with_worker,
        }
    }

    fn export_paths(&self, mount: PathBuf) -> Paths {
        let name = mount.file_name().expect("a mount point has a name");
        let runtime = self.paths(name).runtime;
        Paths { mount, runtime }
    }

    /// Returns once the state of the device is known.
    async fn follow(&self, handle: DeviceHandle) -> Arc<dyn Device> {
        let connecting = async {
            let mut states = handle.watch().await?;
            io::Result::Ok((states.changed().await, states))
        };
        let connected = tokio::time::timeout(RESPONSE_TIMEOUT, connecting).await;
        let state = match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok((first, mut states)) => {
                let (sender, receiver) = watch::channel(convert(first));
                tokio::spawn(async move {
                    while !matches!(*sender.borrow(), DeviceState::Ended(_)) {
                        sender.send_replace(convert(states.changed().await));
                    }
                });
                receiver
            }
            Err(error) => {
                let why = format!("its device does not respond: {error}");
                watch::channel(DeviceState::Ended(why)).1
            }
        };
        Arc::new(LocalDevice {
            handle: Arc::new(handle),
            worker_dir: self.storage.worker_dir.clone(),
            state,
        })
    }
}

impl Host for LocalHost {
    fn missing_prerequisite(&self) -> Option<String> {
        kernel_device::missing_prerequisite()
    }

    fn has_storage(&self) -> bool {
        self.storage.dir().exists() || self.storage.worker_dir.join(DAEMONS).exists()
    }

    fn start_storage(&self) -> Outcome<(rt::Net, String)> {
        let this = self.clone();
        outcome(async move {
            let _starting = this.starting.lock().await;
            this.storage.ensure_running().await?;
            Ok((rt::real::unix_net(), this.storage.control_socket()))
        })
    }

    fn devices_address(&self) -> String {
        self.storage.devices_socket()
    }

    fn stop_storage(&self) -> BoxFuture<'static, ()> {
        let storage = self.storage.clone();
        Box::pin(async move {
            if let Err(error) = storage.stop().await {
                tracing::warn!(%error, "cannot stop the storage process");
            }
        })
    }

    fn start_device(&self, config: DeviceConfig) -> Outcome<Arc<dyn Device>> {
        let options = self.device_options(&config, "");
        let this = self.clone();
        outcome(async move {
            let handle = DeviceHandle::start(options).await?;
            Ok(this.follow(handle).await)
        })
    }

    fn check_file_system(&self, config: DeviceConfig) -> Outcome<String> {
        // After a cancellation, a device process starts while this one still runs.
        let options = self.device_options(&config, ".check");
        outcome(kernel_device::check_file_system(options))
    }

    fn devices(&self) -> Outcome<Vec<Arc<dyn Device>>> {
        let this = self.clone();
        outcome(async move {
            let mut devices = Vec::new();
            let entries = match fs::read_dir(this.storage.worker_dir.join(DAEMONS)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(devices),
                entries => entries?,
            };
            for entry in entries {
                let name = entry?.file_name();
                if name == "storage" {
                    continue;
                }
                let found = DeviceHandle::find(&this.paths(&name)).await?;
                if let Some(handle) = found {
                    devices.push(this.follow(handle).await);
                }
            }
            Ok(devices)
        })
    }

    fn mount_image(&self, image: PathBuf, dir: PathBuf) -> Outcome<()> {
        outcome(async move { kernel_device::mount_image(&image, &dir).await })
    }

    fn mount_snapshot(&self, snapshot: SnapshotId, dir: PathBuf) -> Outcome<()> {
        let SnapshotId { id, size_bytes } = snapshot;
        let options = ExportOptions {
            snapshot: SnapshotInfo { id, size_bytes },
            paths: self.export_paths(dir),
            storage: self.storage.control_socket(),
            log: self.storage.log.clone(),
        };
        outcome(async move { kernel_device::mount_export(&options).await })
    }

    fn unmount_image(&self, dir: PathBuf) -> Outcome<()> {
        let paths = self.export_paths(dir);
        outcome(async move { kernel_device::unmount_export(&paths).await })
    }
}

struct LocalDevice {
    handle: Arc<DeviceHandle>,
    worker_dir: PathBuf,
    state: watch::Receiver<DeviceState>,
}

impl Device for LocalDevice {
    fn config(&self) -> DeviceConfig {
        let options = self.handle.options();
        DeviceConfig {
            group: options.group,
            generation: options.generation,
            size_bytes: options.size_bytes,
            dir: options.paths.mount.clone(),
        }
    }

    fn state(&self) -> watch::Receiver<DeviceState> {
        self.state.clone()
    }

    fn set_tasks(&self, tasks: Vec<TaskId>) -> Outcome<()> {
        let handle = Arc::clone(&self.handle);
        let prefixes = worker::process::all_task_marks(&self.worker_dir, &tasks);
        outcome(async move { handle.set_tasks(prefixes).await })
    }

    fn sync(&self) -> Outcome<()> {
        let handle = Arc::clone(&self.handle);
        outcome(async move { handle.sync().await })
    }

    fn limit_space(&self, used_bytes_max: u64) -> Outcome<()> {
        let mount = self.handle.options().paths.mount.clone();
        let limit = move || kernel_device::limit_space(&mount, used_bytes_max);
        outcome(async move { tokio::task::spawn_blocking(limit).await? })
    }

    fn growth_error(&self) -> BoxFuture<'static, Option<String>> {
        let handle = Arc::clone(&self.handle);
        Box::pin(async move { handle.growth_error().await })
    }

    fn detach(&self) -> Outcome<()> {
        let handle = Arc::clone(&self.handle);
        outcome(async move { handle.detach().await })
    }

    fn abort(&self) -> BoxFuture<'static, ()> {
        let handle = Arc::clone(&self.handle);
        Box::pin(async move { handle.abort().await })
    }
}

fn convert(state: State) -> DeviceState {
    match state {
        State::Attaching => DeviceState::Attaching,
        State::Mounted => DeviceState::Mounted,
        State::Frozen => DeviceState::Frozen,
        State::Ended(why) => DeviceState::Ended(why),
    }
}

fn outcome<T: 'static>(work: impl Future<Output = io::Result<T>> + Send + 'static) -> Outcome<T> {
    Box::pin(async move { work.await.map_err(|error| error.to_string()) })
}
