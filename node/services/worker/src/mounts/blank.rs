//! Writes an imported image to a new replicated copy, which is not mounted meanwhile.
//!
//! The copy is marked as formatted only after all blocks are committed. Until then each attempt
//! begins by discarding everything, and from then on nothing writes an image to it again.

use super::{Mounter, Mounts, RawDevice, UNSUPPORTED, storage};
use base::types::GroupId;
use bytes::Bytes;
use rt::Clock;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Attachment;

/// A device waits for a quorum without limit, also for that of a cancelled import.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
/// The replicas are asked for their free space at least this often.
const ALLOWANCE_BYTES_MAX: u64 = 16 << 20;

pub(crate) struct BlankDevice {
    pub(super) clock: Clock,
    mounter: Arc<dyn Mounter>,
    group: GroupId,
    pub(super) device: Box<dyn RawDevice>,
    written_bytes: u64,
    /// How much may be written before the replicas are asked again.
    allowance_bytes: u64,
}

impl Mounts {
    /// Returns a device with only zeros, or none if the copy has its contents already.
    pub(crate) async fn attach_blank(
        &self,
        attachment: Attachment,
    ) -> io::Result<Option<BlankDevice>> {
        let mounter = self.mounter.clone();
        let mounter = mounter.ok_or_else(|| io::Error::other(UNSUPPORTED))?;
        let (clock, group) = (self.env.clock.clone(), attachment.group);

        let attaching = mounter.attach_blank(group, attachment.size_bytes);
        let device = in_time(&clock, attaching).await?;
        Ok(device.map(|device| BlankDevice::new(clock, mounter, group, device)))
    }
}

impl BlankDevice {
    pub(super) fn new(
        clock: Clock,
        mounter: Arc<dyn Mounter>,
        group: GroupId,
        device: Box<dyn RawDevice>,
    ) -> Self {
        BlankDevice {
            clock,
            mounter,
            group,
            device,
            written_bytes: 0,
            allowance_bytes: 0,
        }
    }

    pub(crate) async fn write(&mut self, offset: u64, data: Bytes) -> io::Result<()> {
        let len = data.len() as u64;
        if !self.reserve(len).await {
            return Err(io::Error::other(
                "the image does not fit on the disks of its replicas, or in the quota of its \
                 stack: free space, or remove the old volume first",
            ));
        }

        self.written_bytes += len;
        in_time(&self.clock, self.device.write(offset, data)).await
    }

    /// Whether the volume may grow by `len` bytes. No file system enforces the limit here.
    pub(super) async fn reserve(&mut self, len: u64) -> bool {
        if self.allowance_bytes < len {
            // If no replica responds, the write waits.
            let available = self.available_bytes().await.unwrap_or(len);
            if available < len {
                return false;
            }
            self.allowance_bytes = available.min(ALLOWANCE_BYTES_MAX);
        }

        self.allowance_bytes -= len;
        true
    }

    pub(crate) async fn finish(self) -> io::Result<()> {
        in_time(&self.clock, self.device.finish()).await
    }

    async fn available_bytes(&self) -> Option<u64> {
        let asking = async {
            let mut control = storage::connect(self.mounter.host()).await?;
            let available =
                self.mounter
                    .available_space(&mut control, self.group, self.written_bytes);
            available.await
        };
        in_time(&self.clock, asking).await.ok().flatten()
    }
}

pub(super) async fn in_time<T>(
    clock: &Clock,
    work: impl Future<Output = Result<T, String>>,
) -> io::Result<T> {
    let result = clock
        .timeout(clock.time_scale().of(QUORUM_TIMEOUT), work)
        .await;
    let result = result.unwrap_or_else(|_| Err("it has no quorum; see `volume ls`".to_owned()));
    result.map_err(|why| io::Error::other(format!("cannot write to the replicas: {why}")))
}
