//! Receives uploaded images. Their layers wait in `images/uploads/HEX`, an OCI layout in which a
//! layer has the name of its diff id, until all are there.
#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::files::{disk_error, make_private, sync_tree, write_atomic};
use super::image::{Digest, Document, Source, manifest_of, pinned};
use super::store::{HELD_FILE, LAYERS, MANIFESTS, ROOTFS, Store, UPLOADS, USED_FILE, scope};
use super::{ContainerExecutor, on_io_thread, permanent_error, pull, temporary_error};
use crate::image_cache::ImagePriority;
use crate::process::remove_dir;
use crate::task::types::ExecutorError;
use base::error::{Code, Error};
use base::sync::lock;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::watch;
use worker_protocol::image_source::ImageSource;
use worker_protocol::image_upload::{UploadRequest, UploadStatus};

/// How long a request waits for its job. Managers wait 5 s for a response.
const WAIT_MAX: Duration = Duration::from_secs(2);
const JOBS_MAX: usize = 32;
const BLOBS: &str = "blobs/sha256";

type Outcome = Result<UploadStatus, ExecutorError>;
type Job = watch::Receiver<Option<Outcome>>;
/// By image, until a request has taken the outcome.
pub(super) type Jobs = Arc<Mutex<BTreeMap<String, Job>>>;

impl ContainerExecutor {
    pub(super) async fn receive(
        self,
        request: UploadRequest,
        bytes: Bytes,
    ) -> Result<UploadStatus, Error> {
        let outcome = match request {
            UploadRequest::Store { image, sources } => {
                self.poll_upload(image, bytes, sources).await
            }
            UploadRequest::Write {
                image,
                diff_id,
                offset,
                is_last,
            } => {
                let (store, dir) = self.staging(&image);
                let io_thread = store.io_threads.open("image-upload");
                on_io_thread(&io_thread, move || {
                    if offset > store.bytes_max {
                        return Err(permanent_error("a layer exceeds --image-size-max"));
                    }
                    let file = staged_layer(&dir, &Digest::parse(&diff_id)?);
                    store
                        .allocate(&dir, bytes.len() as u64)
                        .and_then(|()| fs::write(dir.join(USED_FILE), ""))
                        .and_then(|()| write_part(&file, offset, &bytes, is_last))
                        .map_err(|error| disk_error("upload into", &store.dir, &error))?;
                    Ok(UploadStatus::InProgress)
                })
                .await
            }
        };
        outcome.map_err(|error| Error::new(Code::Conflict, error.message))
    }

    fn staging(&self, image: &str) -> (Store, PathBuf) {
        let need = self
            .store
            .collector
            .need_of(image)
            .unwrap_or(ImagePriority::Upload);
        let stack = self.store.collector.stack_of(image);
        let mut store = self.store.for_pull(need, stack);
        store.secret = scope(image, None);
        let dir = store.entry(UPLOADS, &Digest::of(image.as_bytes()));
        (store, dir)
    }

    async fn poll_upload(
        &self,
        image: String,
        config: Bytes,
        sources: Vec<ImageSource>,
    ) -> Outcome {
        let mut job = self.upload_job(&image, config, sources)?;
        self.clock.timeout(WAIT_MAX, job.changed()).await.ok();
        let Some(outcome) = job.borrow().clone() else {
            return Ok(UploadStatus::InProgress);
        };
        lock(&self.uploads).remove(&image);
        outcome
    }

    fn upload_job(
        &self,
        image: &str,
        config: Bytes,
        sources: Vec<ImageSource>,
    ) -> Result<Job, ExecutorError> {
        let mut jobs = lock(&self.uploads);
        // The outcome of an abandoned job expires with its sender: the image may be gone by now.
        jobs.retain(|_, job| job.has_changed().is_ok());
        if let Some(job) = jobs.get(image) {
            return Ok(job.clone());
        }
        if jobs.len() >= JOBS_MAX {
            return Err(temporary_error("too many images are being uploaded"));
        }
        let (sender, job) = watch::channel(None);
        jobs.insert(image.to_owned(), job.clone());
        let ((store, dir), image, clock) =
            (self.staging(image), image.to_owned(), self.clock.clone());
        self.tasks.spawn(async move {
            let outcome = store_upload(store, dir, image, config, sources).await;
            sender.send_replace(Some(outcome));
            clock.timeout(WAIT_MAX * 10, sender.closed()).await.ok();
        });
        Ok(job)
    }
}

pub(super) fn staged_layer(dir: &Path, diff_id: &Digest) -> PathBuf {
    dir.join(BLOBS).join(diff_id.hex())
}

/// Nothing is synced: a layer is verified when it is unpacked.
fn write_part(file: &Path, offset: u64, bytes: &[u8], is_last: bool) -> io::Result<()> {
    if file.exists() {
        return Ok(());
    }
    let partial = file.with_extension("part");
    let open = fs::File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&partial)?;
    if offset > open.metadata()?.len() {
        return Err(io::Error::other("an earlier part of the layer is missing"));
    }
    open.write_all_at(bytes, offset)?;
    if is_last {
        open.set_len(offset + bytes.len() as u64)?;
        fs::rename(partial, file)?;
    }
    Ok(())
}

async fn store_upload(
    mut store: Store,
    dir: PathBuf,
    image: String,
    config: Bytes,
    sources: Vec<ImageSource>,
) -> Outcome {
    let (manifest, _) = manifest_of(&config)?;
    let digest = Digest::of(&manifest);
    if pinned(&image) != Some(Ok(digest.clone())) {
        return Err(permanent_error(format!(
            "the digest of this image is {digest}"
        )));
    }
    let io_thread = store.io_threads.open("image-upload");
    let (own, staged) = (store.clone(), dir.clone());
    let diff_ids = on_io_thread(&io_thread, move || stage(&own, &staged, &config)).await?;
    let stored = if diff_ids.is_empty() {
        let source = Source::Layout(dir.clone(), None);
        store.unpacked(&image, &source, (manifest, None)).await
    } else if sources.is_empty() {
        return Ok(UploadStatus::Missing { diff_ids });
    } else {
        let mut peers = lock(&store.peers).clone();
        if let Some(peers) = &mut peers {
            peers.sources = Arc::new(Mutex::new(sources));
        }
        store.peers = Arc::new(Mutex::new(peers));
        pull::unpacked(&store, &image, &Source::Registry(image.clone())).await
    };
    on_io_thread(&io_thread, move || {
        remove_dir(&dir);
        stored?;
        for name in [HELD_FILE, USED_FILE] {
            let marker = store.entry(MANIFESTS, &digest).join(name);
            fs::write(&marker, "").map_err(|error| disk_error("write", &marker, &error))?;
        }
        sync_tree(&store.dir).map(|()| UploadStatus::Stored)
    })
    .await
}

/// Writes the configuration, and returns the layers that are neither stored nor staged.
fn stage(store: &Store, dir: &Path, config: &[u8]) -> Result<Vec<String>, ExecutorError> {
    let (manifest, diff_ids) = manifest_of(config)?;
    let Document::Manifest(manifest) = Document::parse(&manifest, "the image", "", None)? else {
        return Err(permanent_error("the image is an index"));
    };
    let (chain, mut missing) = (pull::chain(&manifest.layers, &diff_ids)?, Vec::new());
    for (link, id) in chain.iter().zip(diff_ids) {
        let layer = store.entry(LAYERS, &link.id).join(ROOTFS);
        let staged = staged_layer(dir, &Digest::parse(&id)?);
        if !store.collector.paused(|| layer.exists() || staged.exists()) && !missing.contains(&id) {
            missing.push(id);
        }
    }
    make_private(&store.dir)?;
    if !missing.is_empty() {
        let made = store.make_room(config.len() as u64);
        made.map_err(|error| disk_error("upload into", &store.dir, &error))?;
    }
    let file = dir.join(BLOBS).join(Digest::of(config).hex());
    write_atomic(config, &store.tmp(&file), &file)?;
    Ok(missing)
}
