//! A block image on its way into a local volume.
//!
//! It is written to a sparse file, and mounted. Its files then go to the loop for local copies as
//! an ordinary archive, so limits, completion and deletion are those of any import.

use super::image::ImageImport;
use super::{Job, Packer, open_mounted_packer, unless_missing};
use crate::files::space::Disk;
use crate::mounts::{MountedImage, Mounts};
use base::sync::lock;
use bytes::Bytes;
use rt::IoThread;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use worker_protocol::volume::{Action, PART_BYTES_MAX, Request, Write};

/// Dropping it removes the file and its mount.
pub(super) struct StagedImage {
    mounts: Mounts,
    io_thread: IoThread,
    local: mpsc::Sender<Job>,
    name: String,
    /// The next request to `local`.
    write: Write,
    files: Arc<Files>,
    mount: Option<MountedImage>,
}

/// Used only on the I/O thread.
struct Files {
    path: PathBuf,
    worker_dir: PathBuf,
    low_bytes: u64,
    image: Mutex<Option<File>>,
    packer: Mutex<Option<Packer>>,
}

/// The staged image of the copy with the directory `volume`.
pub(super) fn path_of(volume: &Path) -> PathBuf {
    volume.with_added_extension("staged")
}

impl StagedImage {
    pub(super) fn new(import: &ImageImport, name: &str, write: Write) -> Self {
        let limits = &import.limits;
        StagedImage {
            mounts: import.mounts.clone(),
            io_thread: limits.io_thread.clone(),
            local: import.local.clone(),
            name: name.to_owned(),
            write,
            files: Arc::new(Files {
                path: path_of(&limits.dir.join("volumes").join(name)),
                worker_dir: limits.dir.clone(),
                low_bytes: limits.low_bytes,
                image: Mutex::default(),
                packer: Mutex::default(),
            }),
            mount: None,
        }
    }

    pub(super) async fn create(&self, image_bytes: u64) -> io::Result<()> {
        let creating = self.on_disk(move |files| {
            unless_missing(fs::remove_file(&files.path))?;
            let mut options = File::options();
            let image = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&files.path)?;
            lock(&files.image).insert(image).set_len(image_bytes)
        });
        creating.await
    }

    pub(super) async fn write(&self, offset: u64, data: Bytes) -> io::Result<()> {
        let writing = self.on_disk(move |files| {
            files.check_space()?;
            let image = lock(&files.image);
            image
                .as_ref()
                .expect("it was created")
                .write_all_at(&data, offset)
        });
        writing.await
    }

    pub(super) async fn mount(&mut self) -> io::Result<()> {
        // Only a sync reports a write-back that has failed.
        let syncing = self.on_disk(|files| {
            lock(&files.image)
                .take()
                .expect("it was created")
                .sync_data()
        });
        syncing.await?;

        let mounting = self.mounts.mount_file(&self.name, self.files.path.clone());
        let dir = self.mount.insert(mounting.await?).dir.clone();
        let opening = self.on_disk(move |files| {
            // The mount keeps the data, so a crash leaves nothing beside a complete copy.
            fs::remove_file(&files.path)?;
            *lock(&files.packer) = Some(open_mounted_packer(&dir, 0)?);
            Ok(())
        });
        opening.await
    }

    /// Returns whether the copy is complete.
    pub(super) async fn copy_part(&mut self) -> io::Result<bool> {
        let packing = self.on_disk(|files| {
            let mut packer = lock(&files.packer);
            let packer = packer.as_mut().expect("it was mounted");
            Ok((packer.next_part(PART_BYTES_MAX)?, packer.has_ended()))
        });
        let (part, is_last) = packing.await?;
        self.write.is_last = is_last;
        self.send(part.into()).await
    }

    pub(super) fn copied_bytes(&self) -> u64 {
        self.write.offset
    }

    /// Adds a part to the archive of the new copy. Returns whether that is complete.
    pub(super) async fn send(&mut self, part: Bytes) -> io::Result<bool> {
        let request = Request {
            dir: self.name.clone(),
            action: Action::Write(self.write),
            replicated: None,
        };
        self.write.offset += part.len() as u64;

        let (reply, response) = oneshot::channel();
        let sent = self.local.send((request, part, reply)).await;
        sent.map_err(|_| io::Error::other("the worker is stopping"))?;
        let (progress, _) = response.await.map_err(io::Error::other)??;
        if !progress.is_complete && (self.write.is_last || progress.offset != self.write.offset) {
            return Err(io::Error::other("another import has replaced this one"));
        }
        Ok(progress.is_complete)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = Arc::clone(&self.files);
        let running = self.io_thread.run(move || work(&files));
        running.await.map_err(io::Error::other)?
    }
}

impl Drop for StagedImage {
    fn drop(&mut self) {
        let files = Arc::clone(&self.files);
        // If this fails, the deletion of the copy removes the file.
        drop(self.io_thread.run(move || fs::remove_file(&files.path)));
    }
}

impl Files {
    /// The image is temporary, so it may use the space that is set aside for backups.
    fn check_space(&self) -> io::Result<()> {
        let parent = self.path.parent().expect("it is in `volumes`");
        let disk = Disk::read(parent, &self.worker_dir, self.low_bytes)?;
        if disk.has_room_for_stacks() && disk.free < disk.reserves.images_and_backups() {
            return Err(io::Error::other(format!(
                "the worker's disk has only {} MiB left; a local volume needs room for the image \
                 and for its files: free space, or make the volume replicated",
                disk.free >> 20
            )));
        }
        Ok(())
    }
}
