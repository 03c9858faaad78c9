//! The storage process: its files, its port and its signals.

use super::DAEMONS;
use base::knobs::{Knobs, Profile};
use kernel_device::Daemon;
use rt::net::Listener;
use rt::real;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::signal::unix::{SignalKind, signal};

pub(super) const RUN_STORAGE: &str = "run-storage";
/// Time to transfer leadership. Being killed loses nothing.
const STOP_GRACE: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct StorageOptions {
    pub(super) worker_name: String,
    pub(super) worker_dir: PathBuf,
    /// Where the worker listens, without the port.
    pub(super) host: String,
    pub(super) task_ports: RangeInclusive<u16>,
    pub(super) reserved_ports: Vec<u16>,
    pub(super) log: String,
    pub(super) ends_with_worker: bool,
}

impl StorageOptions {
    pub(super) fn dir(&self) -> PathBuf {
        self.worker_dir.join("storage")
    }

    pub(super) fn control_socket(&self) -> String {
        self.runtime_file("control.sock").display().to_string()
    }

    pub(super) fn devices_socket(&self) -> String {
        self.runtime_file("devices.sock").display().to_string()
    }

    /// Starts the process, unless it runs with this binary and these options.
    pub(super) async fn ensure_running(&self) -> io::Result<()> {
        let daemon = self.daemon();
        if daemon.options::<Self>()?.as_ref() == Some(self) && daemon.runs_this_binary()? {
            return Ok(());
        }
        self.stop().await?;
        let child = daemon.start(RUN_STORAGE, self, &[]).await?;
        tracing::info!(pid = child.id(), "started the storage process");
        Ok(())
    }

    pub(super) async fn stop(&self) -> io::Result<()> {
        self.daemon().stop(STOP_GRACE).await
    }

    /// The process itself.
    pub(super) async fn run(&self) -> io::Result<()> {
        // A core dump would write the worker's key and the data of volumes to the disk.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        real::make_files_private();
        real::raise_open_files();
        let mut terminate = signal(SignalKind::terminate())?;
        let lock = self.daemon().lock()?;
        let (env, local) = (real::env(&self.worker_name)?, real::unix_net());
        let setup = storage::Setup {
            control: local.listen(&self.control_socket()).await?,
            devices: local.listen(&self.devices_socket()).await?,
            peers: self.listen(&env.net).await?,
            env,
            knobs: Knobs::default(),
            profile: Profile::Edge,
            name: self.worker_name.clone(),
            dir: self.dir(),
            credentials_dir: self.worker_dir.clone(),
        };
        let stop = async move {
            tokio::select! {
                biased; // Both have the same effect.
                _ = terminate.recv() => {}
                () = lock.removed() => {}
            }
        };
        storage::run(setup, stop).await.map_err(io::Error::other)
    }

    /// Takes the highest free one of the ports for tasks, which firewalls already let through. It
    /// keeps that port across restarts, because peers only learn of a new one from managers.
    async fn listen(&self, net: &rt::Net) -> io::Result<Box<dyn Listener>> {
        let file = self.runtime_file("port");
        let previous = fs::read_to_string(&file)
            .ok()
            .and_then(|text| text.parse::<u16>().ok());
        for port in previous.into_iter().chain(self.task_ports.clone().rev()) {
            if !self.task_ports.contains(&port) || self.reserved_ports.contains(&port) {
                continue;
            }
            let listener = match net.listen(&format!("{}:{port}", self.host)).await {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
                listener => listener?,
            };
            if previous != Some(port) {
                remember_port(&file, port);
            }
            return Ok(listener);
        }
        Err(io::Error::other(
            "no port is free for the storage process: widen --task-ports",
        ))
    }

    fn daemon(&self) -> Daemon {
        let lock_file = self.runtime_file("lock");
        Daemon { lock_file }
    }

    fn runtime_file(&self, name: &str) -> PathBuf {
        self.worker_dir.join(DAEMONS).join("storage").join(name)
    }
}

/// A full disk must not keep the process from starting.
fn remember_port(file: &Path, port: u16) {
    if let Err(error) = fs::write(file, port.to_string()) {
        tracing::warn!(%error, "cannot record the port of the storage process");
    }
}
