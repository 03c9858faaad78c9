//! The interface between a worker and the processes that provide replicated volumes.

use base::types::{GroupId, TaskId};
use bytes::Bytes;
use cluster_types::storage::{DesiredState, StorageReport};
use rt::Stream;
use rt::net::BoxFuture;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use worker_protocol::assignment::Attachment;
use worker_protocol::segments;

/// The error is one sentence for people.
pub type Outcome<T> = BoxFuture<'static, Result<T, String>>;

/// The machine, and the control protocol of its storage process.
pub trait Mounter: Send + Sync {
    fn host(&self) -> &dyn Host;

    /// Passes on the desired state, if there is one, and returns the current report.
    fn sync_storage<'a>(
        &self,
        control: &'a mut Stream,
        desired: Option<&'a DesiredState>,
    ) -> BoxFuture<'a, Result<StorageReport, String>>;

    /// Reports the used space of a mounted volume, and returns how many more bytes it may hold.
    /// None if no replica has responded.
    fn available_space<'a>(
        &self,
        control: &'a mut Stream,
        group: GroupId,
        used_bytes: u64,
    ) -> BoxFuture<'a, Result<Option<u64>, String>>;

    /// Takes snapshots of the local replicas at one instant, in the order of `groups`. They end
    /// when `control` closes.
    fn take_snapshots<'a>(
        &self,
        control: &'a mut Stream,
        groups: &'a [GroupId],
    ) -> BoxFuture<'a, Result<Vec<SnapshotId>, String>>;

    /// Returns the encoded response. The snapshot may belong to another connection.
    fn read_segments<'a>(
        &self,
        control: &'a mut Stream,
        snapshot: SnapshotId,
        request: &'a segments::Request,
    ) -> BoxFuture<'a, Result<Bytes, String>>;

    /// Attaches a new copy without mounting it, and discards all its blocks. None if it is
    /// formatted. Waits for a quorum without limit.
    fn attach_blank(&self, group: GroupId, size_bytes: u64) -> Outcome<Option<Box<dyn RawDevice>>>;

    /// Attaches a copy as it is, without mounting it. Waits for a quorum without limit.
    fn attach_raw(&self, attachment: Attachment) -> Outcome<Box<dyn RawDevice>>;
}

/// A volume that is attached but not mounted. Dropping it abandons what was not flushed.
pub trait RawDevice: Send + Sync {
    fn size_bytes(&self) -> u64;

    fn read(&self, offset: u64, len: usize) -> Outcome<Bytes>;

    fn write(&self, offset: u64, data: Bytes) -> Outcome<()>;

    fn discard(&self, offset: u64, len: u64) -> Outcome<()>;

    /// Commits all writes.
    fn flush(&self) -> Outcome<()>;

    /// Commits all writes, then marks the volume as formatted, and detaches it.
    fn finish(&self) -> Outcome<()>;
}

/// The snapshot of one volume in the storage process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    pub id: u64,
    pub size_bytes: u64,
}

/// Processes and the kernel, real or simulated. It makes no decisions.
pub trait Host: Send + Sync {
    /// Why this machine cannot have replicated volumes.
    fn missing_prerequisite(&self) -> Option<String>;

    /// Whether a storage process has ever run here.
    fn has_storage(&self) -> bool;

    /// Starts the storage process unless it runs, and returns the address of its control socket.
    /// The process outlives the worker.
    fn start_storage(&self) -> Outcome<(rt::Net, String)>;

    /// Where the storage process serves devices, on the same network.
    fn devices_address(&self) -> String;

    /// Takes a bounded time.
    fn stop_storage(&self) -> BoxFuture<'static, ()>;

    /// Starts a device process, which attaches, formats and mounts the volume by itself.
    fn start_device(&self, config: DeviceConfig) -> Outcome<Arc<dyn Device>>;

    /// Attaches the volume in a process that ends with the worker, and repairs its file system.
    /// Returns what that has printed, if the file system is consistent afterwards.
    fn check_file_system(&self, config: DeviceConfig) -> Outcome<String>;

    /// The device processes of earlier runs of the worker. Clears the mounts of dead ones.
    fn devices(&self) -> Outcome<Vec<Arc<dyn Device>>>;

    /// Creates `dir`, and mounts a temporary plain image there.
    fn mount_image(&self, image: PathBuf, dir: PathBuf) -> Outcome<()>;

    /// The same for a snapshot, which does not change. Reads fail once it has ended.
    fn mount_snapshot(&self, snapshot: SnapshotId, dir: PathBuf) -> Outcome<()>;

    /// Undoes either mount. Also removes `dir`. Succeeds if nothing is mounted.
    fn unmount_image(&self, dir: PathBuf) -> Outcome<()>;
}

/// A device process: one mount of one volume. Dropping the handle does not affect it.
pub trait Device: Send + Sync {
    fn config(&self) -> DeviceConfig;

    fn state(&self) -> watch::Receiver<DeviceState>;

    /// Replaces the tasks that it freezes without a lease, and kills when it ends.
    fn set_tasks(&self, tasks: Vec<TaskId>) -> Outcome<()>;

    /// Succeeds only if everything that was written to this mount is committed.
    fn sync(&self) -> Outcome<()>;

    /// Makes the file system refuse to use more than this, with `ENOSPC`.
    fn limit_space(&self, used_bytes_max: u64) -> Outcome<()>;

    /// Why the file system could not grow to the size of its volume.
    fn growth_error(&self) -> BoxFuture<'static, Option<String>> {
        Box::pin(async { None })
    }

    /// Unmounts, flushes, gives up the lease and exits. Waits while there is no quorum.
    fn detach(&self) -> Outcome<()>;

    /// Fails all I/O, ends the process and clears its mount. Idempotent, and takes a bounded time.
    fn abort(&self) -> BoxFuture<'static, ()>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceConfig {
    pub group: GroupId,
    pub generation: u64,
    /// The volume grows to at least this size before it is mounted.
    pub size_bytes: u64,
    /// The mount point.
    pub dir: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceState {
    Attaching,
    Mounted,
    /// Mounted, but without a lease.
    Frozen,
    /// Final, with the reason.
    Ended(String),
}
