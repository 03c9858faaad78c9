//! The export process: mounts the snapshot of a volume, read-only.
//!
//! Like a device process, it never touches its own mounts. Unlike that, it waits for nothing: if
//! the storage process is gone or silent, all reads fail. It ends with its worker's connection.

use crate::filesystem;
use crate::fuse::{self, Disk};
use crate::handle::{clean_up, start_and_connect};
use crate::process::pin_mount;
use crate::protocol::{Paths, Response, receive, send};
use base::sync::lock;
use block::BLOCK_BYTES;
use block::protocol::READ_BLOCKS_MAX;
use bytes::Bytes;
use fuser::Errno;
use rt::Stream;
use rt::real::unix_net;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use storage::control::{SnapshotInfo, read_blocks};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// The first argument of an export process. Its [`ExportOptions`] follow as JSON.
pub const RUN_EXPORT: &str = "run-export";
const BLOCK: u64 = BLOCK_BYTES as u64;
/// 256 MiB, four times the largest journal of a volume.
const OVERLAY_BLOCKS_MAX: usize = 64 << 10;
/// For the worker's connection, and for each read, which may include a repair.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExportOptions {
    pub snapshot: SnapshotInfo,
    pub paths: Paths,
    /// The storage process's control socket.
    pub storage: String,
    /// The log filter.
    pub log: String,
}

/// Starts an export process, and waits for its mount. Call [`unmount_export`] also after an error.
pub async fn mount_export(options: &ExportOptions) -> io::Result<()> {
    let mut stream = start_and_connect(RUN_EXPORT, options, &options.paths).await?;
    let response: Response = receive(&mut stream).await?;
    response.map_err(io::Error::other)?;

    // The connection stays open for as long as both processes run.
    tokio::spawn(async move { stream.read_u8().await });
    Ok(())
}

/// Kills the export process, if there is one, and removes whatever is mounted.
pub async fn unmount_export(paths: &Paths) -> io::Result<()> {
    clean_up(paths).await?;
    filesystem::unmount(&paths.mount).await
}

/// Serves the mount until the worker is gone. The process must exit then, which aborts FUSE.
pub async fn run_export(options: ExportOptions) -> io::Result<()> {
    let paths = &options.paths;
    let _lock = paths.device().lock()?;
    let mut listener = unix_net().listen(&paths.socket()).await?;
    let (mut worker, _) = timeout(TIMEOUT, listener.accept()).await??;

    let mounted = mount(&options).await;
    let response: Response = mounted.map_err(|error| format!("cannot mount a snapshot: {error}"));
    if send(&mut worker, &response).await.is_ok() && response.is_ok() {
        worker.read_u8().await.ok(); // The worker sends nothing, so this waits for its exit.
    }
    paths.unmount().await
}

async fn mount(options: &ExportOptions) -> io::Result<()> {
    let control = unix_net().connect(&options.storage).await?;
    let overlay = Overlay {
        snapshot: options.snapshot,
        control: Arc::new(tokio::sync::Mutex::new(Some(control))),
        written: Arc::default(),
    };

    let paths = &options.paths;
    fuse::serve(overlay, &paths.image())?;
    filesystem::mount_read_only(&paths.image(), &paths.mount).await?;
    // It is never closed, so the kernel releases the file system only after FUSE.
    pin_mount(paths).map(|_pin| ())
}

/// A snapshot, and above it the blocks that the replay of its journal has written.
#[derive(Clone)]
struct Overlay {
    snapshot: SnapshotInfo,
    /// None after a failure, so that later reads fail at once.
    control: Arc<tokio::sync::Mutex<Option<Stream>>>,
    written: Arc<Mutex<BTreeMap<u64, Bytes>>>,
}

impl Overlay {
    async fn read_snapshot(&self, blocks: Range<u64>) -> Result<Bytes, Errno> {
        let mut control = self.control.lock().await;
        let mut stream = control.take().ok_or(Errno::EIO)?;

        let reading = timeout(TIMEOUT, read_blocks(&mut stream, self.snapshot.id, blocks));
        let error = match reading.await {
            Ok(Ok(data)) => {
                *control = Some(stream);
                return Ok(data);
            }
            Ok(Err(error)) => error.message,
            Err(_) => "the storage process does not respond".to_owned(),
        };
        tracing::warn!(error, "cannot read the snapshot of an export");
        Err(Errno::EIO)
    }
}

impl Disk for Overlay {
    fn size_bytes(&self) -> u64 {
        self.snapshot.size_bytes
    }

    async fn read(&self, offset: u64, len: usize) -> Result<Bytes, Errno> {
        let blocks = offset / BLOCK..(offset + len as u64).div_ceil(BLOCK);
        let mut data = Vec::new();
        for first in blocks.clone().step_by(READ_BLOCKS_MAX as usize) {
            let end = blocks.end.min(first + READ_BLOCKS_MAX);
            data.extend_from_slice(&self.read_snapshot(first..end).await?);
        }

        for (block, written) in lock(&self.written).range(blocks.clone()) {
            let start = (block - blocks.start) as usize * BLOCK_BYTES;
            data[start..start + BLOCK_BYTES].copy_from_slice(written);
        }
        let skipped = (offset % BLOCK) as usize;
        Ok(Bytes::from(data).slice(skipped..skipped + len))
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), Errno> {
        // The loop device has sectors of one block.
        if !offset.is_multiple_of(BLOCK) || !data.len().is_multiple_of(BLOCK_BYTES) {
            return Err(Errno::EIO);
        }
        let mut written = lock(&self.written);
        if written.len() >= OVERLAY_BLOCKS_MAX {
            tracing::warn!("the journal of a snapshot is too large for an export");
            return Err(Errno::ENOSPC);
        }

        let blocks = data.chunks(BLOCK_BYTES).map(Bytes::copy_from_slice);
        written.extend((offset / BLOCK..).zip(blocks));
        Ok(())
    }

    async fn discard(&self, _: u64, _: u64) -> Result<(), Errno> {
        Err(Errno::EOPNOTSUPP)
    }

    async fn flush(&self) -> Result<(), Errno> {
        Ok(())
    }
}
