//! Connects a worker to replicated volumes: neither area knows the other.
//!
//! The worker decides what to mount ([`worker::mounts`]). A [`Host`] starts the processes and talks
//! to the kernel; the binary and the simulator each have one. This crate adds the control protocol
//! of the storage process, and the `raw` device of an import.

mod raw;

use base::types::GroupId;
use bytes::Bytes;
use cluster_types::storage::{DesiredState, StorageReport};
use rt::net::BoxFuture;
use rt::{Env, Stream};
use std::sync::Arc;
use std::time::Duration;
use worker::mounts::RawDevice;
pub use worker::mounts::{Device, DeviceConfig, DeviceState, Host, Mounter, Outcome, SnapshotId};
use worker_protocol::assignment::Attachment;
use worker_protocol::segments;

/// An election, or a replica that is catching up, fails a snapshot only briefly.
const SNAPSHOT_ATTEMPTS: u32 = 3;
const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);

pub fn new(env: &Env, host: Arc<dyn Host>) -> Arc<dyn Mounter> {
    Arc::new(StorageClient {
        env: env.clone(),
        host,
    })
}

struct StorageClient {
    env: Env,
    host: Arc<dyn Host>,
}

impl Mounter for StorageClient {
    fn host(&self) -> &dyn Host {
        &*self.host
    }

    fn sync_storage<'a>(
        &self,
        control: &'a mut Stream,
        desired: Option<&'a DesiredState>,
    ) -> BoxFuture<'a, Result<StorageReport, String>> {
        Box::pin(async move {
            let synced = storage::control::sync(control, desired).await;
            synced.map_err(|error| error.message)
        })
    }

    fn available_space<'a>(
        &self,
        control: &'a mut Stream,
        group: GroupId,
        used_bytes: u64,
    ) -> BoxFuture<'a, Result<Option<u64>, String>> {
        Box::pin(async move {
            let available = storage::control::available_space(control, group, used_bytes).await;
            available.map_err(|error| error.message)
        })
    }

    fn take_snapshots<'a>(
        &self,
        control: &'a mut Stream,
        groups: &'a [GroupId],
    ) -> BoxFuture<'a, Result<Vec<SnapshotId>, String>> {
        let clock = self.env.clock.clone();
        Box::pin(async move {
            let mut taken = storage::control::take_snapshots(control, groups).await;
            for _ in 1..SNAPSHOT_ATTEMPTS {
                if taken.is_err() {
                    clock.sleep(SNAPSHOT_RETRY).await;
                    taken = storage::control::take_snapshots(control, groups).await;
                }
            }

            let snapshots = taken.map_err(|error| error.message)?.into_iter();
            Ok(Vec::from_iter(snapshots.map(|snapshot| SnapshotId {
                id: snapshot.id,
                size_bytes: snapshot.size_bytes,
            })))
        })
    }

    fn read_segments<'a>(
        &self,
        control: &'a mut Stream,
        snapshot: SnapshotId,
        request: &'a segments::Request,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let response = storage::control::read_segments(control, snapshot.id, request).await;
            response.map_err(|error| error.message)
        })
    }

    fn attach_blank(&self, group: GroupId, size_bytes: u64) -> Outcome<Option<Box<dyn RawDevice>>> {
        let (env, host) = (self.env.clone(), Arc::clone(&self.host));
        Box::pin(async move { raw::attach_blank(&env, &*host, group, size_bytes).await })
    }

    fn attach_raw(&self, attachment: Attachment) -> Outcome<Box<dyn RawDevice>> {
        let env = self.env.clone();
        let host = Arc::clone(&self.host);
        Box::pin(async move { raw::attach(&env, &*host, attachment).await })
    }
}
