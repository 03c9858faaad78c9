//! What a worker and a device process exchange: options, and lines of JSON on a Unix socket.
//!
//! A device process outlives upgrades, so later versions must keep speaking this protocol. Each
//! connection carries one request.

use crate::daemon::Daemon;
use crate::filesystem;
use base::types::GroupId;
use rt::Stream;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

const LINE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeviceOptions {
    pub group: GroupId,
    pub generation: u64,
    /// A smaller volume grows to this size.
    pub size_bytes: u64,
    pub paths: Paths,
    /// The storage process's socket for devices.
    pub storage: String,
    /// The log filter.
    pub log: String,
    pub ends_with_worker: bool,
}

impl DeviceOptions {
    pub(crate) fn device_config(&self) -> device::Config {
        device::Config {
            net: rt::real::unix_net(),
            address: self.storage.clone(),
            group: self.group,
            generation: self.generation,
            size_bytes: self.size_bytes,
            limits: device::Limits::default(),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Paths {
    /// Where the file system is mounted.
    pub mount: PathBuf,
    /// The directory for locks, the socket and the FUSE file.
    pub runtime: PathBuf,
}

impl Paths {
    pub(crate) fn device(&self) -> Daemon {
        let lock_file = self.runtime.join("lock");
        Daemon { lock_file }
    }

    pub(crate) fn guard(&self) -> Daemon {
        let lock_file = self.runtime.join("guard.lock");
        Daemon { lock_file }
    }

    pub(crate) fn socket(&self) -> String {
        self.runtime.join("control.sock").display().to_string()
    }

    pub(crate) fn image(&self) -> PathBuf {
        self.runtime.join("image")
    }

    pub(crate) async fn unmount(&self) -> io::Result<()> {
        let unmounted = filesystem::unmount(&self.mount).await;
        unmounted.and(filesystem::unmount(&self.image()).await)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    Attaching,
    Mounted,
    /// Mounted, but the lease has expired.
    Frozen,
    /// With the reason.
    Ended(String),
}

/// The response to `Watch` is a [`State`] at each change, and to the others one [`Response`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Watch,
    /// Prefixes of the markers of the processes that use the volume.
    SetTasks(Vec<String>),
    Sync,
    /// Fails if the last attempt to grow the file system has failed.
    CheckGrowth,
    Detach,
}

pub(crate) type Response = Result<(), String>;

/// The states of a device process, beginning with the current one.
pub struct States(pub(crate) BufReader<Stream>);

impl States {
    pub async fn changed(&mut self) -> State {
        let state = receive(&mut self.0).await;
        state.unwrap_or_else(|_| State::Ended("its device process has exited".to_owned()))
    }
}

pub(crate) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    stream.write_all(line.as_bytes()).await
}

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut BufReader<Stream>) -> io::Result<T> {
    let mut line = String::new();
    if stream.take(LINE_BYTES_MAX).read_line(&mut line).await? == 0 {
        return Err(io::Error::other("the process has exited"));
    }
    Ok(serde_json::from_str(&line)?)
}
