//! Changes the blocks of a replicated copy in place, while it is not mounted.
//!
//! Between two states, the blocks are no file system. Managers start no task then, but ones that
//! were restored from a backup would not know. So the first block, which has the superblock, is
//! zero for that time, and a mount fails.

use super::blank::{BlankDevice, in_time};
use super::{Mounts, UNSUPPORTED};
use bytes::Bytes;
use std::io;
use worker_protocol::assignment::Attachment;
use worker_protocol::volume::IMAGE_BLOCK_BYTES;

const BLOCK: u64 = IMAGE_BLOCK_BYTES as u64;
const ZEROS: &[u8] = &[0; IMAGE_BLOCK_BYTES];

pub(crate) struct PatchedDevice {
    raw: BlankDevice,
    /// The contents of the first block, while the volume has zeros there.
    superblock: Option<Bytes>,
}

impl Mounts {
    /// Fences all earlier writers of the copy.
    pub(crate) async fn attach_for_patch(
        &self,
        attachment: Attachment,
    ) -> io::Result<PatchedDevice> {
        let mounter = self.mounter.clone();
        let mounter = mounter.ok_or_else(|| io::Error::other(UNSUPPORTED))?;
        let clock = self.env.clock.clone();

        let device = in_time(&clock, mounter.attach_raw(attachment)).await?;
        Ok(PatchedDevice {
            raw: BlankDevice::new(clock, mounter, attachment.group, device),
            superblock: None,
        })
    }
}

impl PatchedDevice {
    pub(crate) fn size_bytes(&self) -> u64 {
        self.raw.device.size_bytes()
    }

    /// `data` is whole blocks, none of which is all zeros.
    pub(crate) async fn write(&mut self, mut offset: u64, mut data: Bytes) -> io::Result<()> {
        self.hide_superblock().await?;
        if offset == 0 {
            self.superblock = Some(data.split_to(IMAGE_BLOCK_BYTES));
            offset = BLOCK;
        }

        // On a full disk, blocks can still be overwritten.
        if !self.raw.reserve(data.len() as u64).await {
            let old = self.read(offset, data.len()).await?;
            let holes = old.chunks(IMAGE_BLOCK_BYTES).filter(|it| *it == ZEROS);
            if !self.raw.reserve(holes.count() as u64 * BLOCK).await {
                return Err(io::Error::other(
                    "the restored data does not fit on the disks of the replicas, or in the quota \
                     of the stack: free space",
                ));
            }
        }
        in_time(&self.raw.clock, self.raw.device.write(offset, data)).await
    }

    pub(crate) async fn discard(&mut self, offset: u64, len: u64) -> io::Result<()> {
        self.hide_superblock().await?;
        if offset == 0 {
            self.superblock = Some(ZEROS.into());
        }
        in_time(&self.raw.clock, self.raw.device.discard(offset, len)).await
    }

    /// Commits all changes, and the superblock last.
    pub(crate) async fn commit(&mut self) -> io::Result<()> {
        let Some(superblock) = self.superblock.take() else {
            return Ok(());
        };
        self.flush().await?;
        in_time(&self.raw.clock, self.raw.device.write(0, superblock)).await?;
        self.flush().await
    }

    pub(crate) async fn finish(mut self) -> io::Result<()> {
        self.commit().await?;
        self.raw.finish().await
    }

    async fn hide_superblock(&mut self) -> io::Result<()> {
        if self.superblock.is_some() {
            return Ok(());
        }
        self.superblock = Some(self.read(0, IMAGE_BLOCK_BYTES).await?);
        in_time(&self.raw.clock, self.raw.device.discard(0, BLOCK)).await?;
        self.flush().await
    }

    async fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        in_time(&self.raw.clock, self.raw.device.read(offset, len)).await
    }

    async fn flush(&self) -> io::Result<()> {
        in_time(&self.raw.clock, self.raw.device.flush()).await
    }
}
