//! The image cache on the worker's disk: pulled by reference, stored by digest, unpacked once,
//! mounted or copied for each task.
//!
//! ```text
//! images/refs/HEX       the last known manifest of a reference, HEX of the reference
//! images/manifests/HEX  image.json of the manifest HEX, and its OCI documents by their digests
//! images/layers/HEX     rootfs, layer.json and tar-split.gz; HEX of the layer and its parents
//! images/blobs          downloads, until they are unpacked
//! images/unpacked/HEX   rootfs and image.json of an image that version 0.1 has unpacked whole
//! ```
//!
//! Everything is created under a name that begins with `tmp-`, and renamed when it is complete,
//! verified and synced. So anything with a final name is valid, even after a power loss. Entries
//! with detectable corruption are created again. [`super::collector`] deletes unused ones. A tag
//! without a digest is resolved at its registry each time; if the registry does not respond soon,
//! the last known manifest is used.
//!
//! A task waits only for the pull of its own image: several pulls run in parallel, each on its own
//! I/O thread, and unpacked images are copied meanwhile. Two tasks of a stack that need the same
//! layer share one pull.
//!
//! Only the worker's user can access these directories, because images contain setuid programs.
#![expect(
    clippy::disallowed_methods,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::bundle::User;
use super::collector::{Collector, Pins};
use super::download::Download;
use super::files::{absent, check, disk_error, make_private, read, sync_tree, write_atomic};
use super::image::{self, Descriptor, Digest, Document, ImageConfig, Source};
use super::layers::{self, Budget};
use super::locks::ImageLocks;
use super::mounts::check_no_link;
use super::overlay;
use super::stack::Stack;
use super::{on_io_thread, permanent_error, temporary_error};
use crate::image_cache::ImagePriority;
use crate::image_peers::{Holder, ImagePeers};
use crate::process::remove_dir;
use crate::task::types::ExecutorError;
use crate::tree::Usage;
use bytes::Bytes;
use futures::StreamExt;
use rt::images::Images;
use rt::{Clock, IoThread, IoThreads, images};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Timeout for the response of a registry.
const SILENCE: Duration = Duration::from_secs(60);
/// Timeout for a manifest if the last known one, or another worker, can stand in.
pub(super) const SILENCE_KNOWN: Duration = Duration::from_secs(3);
/// Prefix of incomplete entries.
pub(super) const TMP: &str = "tmp-";
/// Maximum size of an image's `/etc/passwd` or `/etc/group`, bytes.
pub(super) const USERS_BYTES_MAX: u64 = 1 << 20;
/// File with an image's settings.
pub(super) const RECORD_FILE: &str = "image.json";
pub(super) const LAYER_FILE: &str = "layer.json";
/// Its modification time is that of the image's last use.
pub(super) const USED_FILE: &str = "used";
/// Its modification time is that of the image's last upload.
pub(super) const HELD_FILE: &str = "held";
pub(super) const UPLOADS: &str = "uploads";
pub(super) const REFS: &str = "refs";
pub(super) const MANIFESTS: &str = "manifests";
pub(super) const LAYERS: &str = "layers";
pub(super) const BLOBS: &str = "blobs";
pub(super) const UNPACKED: &str = "unpacked";
/// Name of the directory with a root file system.
pub(super) const ROOTFS: &str = "rootfs";

/// The image cache of a worker.
#[derive(Clone)]
pub(super) struct Store {
    /// For short file operations.
    pub(super) io_thread: IoThread,
    /// For pulls and copies, which take long.
    pub(super) io_threads: IoThreads,
    /// For timeouts and ages.
    pub(super) clock: Clock,
    /// The registries.
    pub(super) images: Images,
    /// Directory of the cache.
    pub(super) dir: PathBuf,
    /// Platform of this machine, such as `linux/amd64`.
    pub(super) platform: String,
    /// Whether the worker can set the owners of files.
    pub(super) is_root: bool,
    /// Maximum unpacked size of an image.
    pub(super) bytes_max: u64,
    /// Limits and locks.
    pub(super) locks: ImageLocks,
    /// The secret whose credentials `images` has, if not those of the worker.
    pub(super) secret: Option<String>,
    pub(super) collector: Collector,
    /// The entries and the urgency of one pull; see [`Store::for_pull`].
    pub(super) pins: Pins,
    pub(super) need: ImagePriority,
    /// The stack that is charged for that pull.
    pub(super) stack: String,
    /// Whether that pull has run out of disk space, where no other source would help.
    pub(super) lacks_room: Arc<AtomicBool>,
    pub(super) peers: Arc<Mutex<Option<ImagePeers>>>,
    /// Set if `images` is another worker.
    pub(super) holder: Option<Holder>,
    pub(super) cursors: super::serve::Cursors,
}

/// The manifest for this platform, and the index that led to it if that was just fetched.
pub(super) type Resolved = (Bytes, Option<Bytes>);

/// What a task needs from the files of its image, before its first container can change them.
pub(super) struct BundleOptions {
    /// Replaces the user of the image.
    user: Option<String>,
    group_add: Vec<String>,
    /// Its writable volumes, with their directories.
    volumes: Vec<(service::spec::Mount, PathBuf)>,
    has_replicated_volumes: bool,
    /// Whether it gets an overlay on an image in the cache, instead of a copy.
    pub(super) is_overlay: bool,
}

impl BundleOptions {
    /// `dir` is the worker's directory.
    pub(super) fn of(
        dir: &Path,
        assignment: &worker_protocol::assignment::Assignment,
    ) -> Result<Self, ExecutorError> {
        let volumes = assignment
            .spec
            .volumes
            .iter()
            .zip(crate::files::volumes::paths(dir, assignment)?);
        let volumes = volumes.filter(|(mount, _)| {
            !mount.read_only && mount.subpath.is_none() && mount.worker_path.is_none()
        });
        // A directory of the project hides the files of the image.
        let archives = &assignment.spec.container.archives;
        let imported = Vec::from_iter(
            archives
                .iter()
                .filter_map(|own| assignment.spec.volume_for(own)),
        );
        let volumes =
            volumes.filter(|(mount, _)| imported.iter().all(|own| own.volume != mount.volume));
        Ok(BundleOptions {
            user: assignment.spec.container.user.clone(),
            group_add: assignment.spec.container.group_add.clone(),
            volumes: volumes
                .map(|(mount, (_, path))| (mount.clone(), path.join(crate::files::volumes::FILES)))
                .collect(),
            has_replicated_volumes: !assignment.replicated.is_empty(),
            is_overlay: false,
        })
    }
}

/// The record of an unpacked image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CachedImage {
    /// Digest of the manifest; `None` for a root file system without one.
    pub(super) digest: Option<Digest>,
    pub(super) config: ImageConfig,
    /// The reference by which it was first pulled.
    #[serde(default)]
    pub(super) name: String,
    /// The names of its layers, the top one first. Without any, its `rootfs` is beside the record.
    #[serde(default)]
    pub(super) layers: Vec<String>,
    /// Whether overlayfs cannot mount its layers.
    #[serde(default)]
    pub(super) needs_copy: bool,
}

impl CachedImage {
    pub(super) fn layer_dirs(&self, cache: &Path) -> Vec<PathBuf> {
        let dir = cache.join(LAYERS);
        self.layers.iter().map(|name| dir.join(name)).collect()
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct LayerRecord {
    pub(super) usage: Usage,
    /// The digest and size of its uncompressed archive.
    pub(super) diff_id: Option<Digest>,
    pub(super) archive_bytes: u64,
    /// What it counts towards the maximum size of an image.
    pub(super) file_bytes: u64,
    /// See [`Stack::needs_copy`].
    pub(super) needs_copy: bool,
}

impl LayerRecord {
    /// Reads the record in `dir`, or else measures the directory.
    pub(super) fn of(dir: &Path) -> Self {
        let file = dir.join(LAYER_FILE);
        read_record(&file).unwrap_or_else(|_| {
            let measured = LayerRecord {
                usage: crate::tree::usage(dir),
                ..LayerRecord::default()
            };
            if !fs::metadata(&file).is_ok_and(|there| there.len() > 0) {
                // On a full disk, it is measured again next time.
                drop(write_record(&file, &measured));
            }
            measured
        })
    }
}

/// The record of a task's own copy of an image, written before its first container starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TaskImage {
    /// What the bundle took before its first container. Version 0.1 did not record it.
    #[serde(default)]
    pub(super) initial_usage: Option<crate::tree::Usage>,
    pub(super) config: ImageConfig,
    /// The user of the container's first process.
    pub(super) user: User,
}

impl Store {
    /// The store for one pull. What that uses is not collected until all clones are dropped.
    pub(super) fn for_pull(&self, need: ImagePriority, stack: String) -> Store {
        Store {
            pins: self.collector.pins(),
            need,
            stack,
            lacks_room: Arc::default(),
            ..self.clone()
        }
    }

    pub(super) fn make_room(&self, bytes: u64) -> io::Result<()> {
        let made = self.collector.make_room(self.need, bytes);
        made.inspect_err(|_| self.lacks_room.store(true, Ordering::Relaxed))
    }

    /// Like [`Store::make_room`], for `bytes` that are now added to `entry`.
    pub(super) fn allocate(&self, entry: &Path, bytes: u64) -> io::Result<()> {
        let charged = self.collector.charge(&self.stack, entry, bytes);
        charged.inspect_err(|_| self.lacks_room.store(true, Ordering::Relaxed))?;
        self.make_room(bytes)
    }

    /// Pulls with `credentials`, the value of the secret `name`, instead of those of the worker.
    pub(super) fn use_credentials(
        &mut self,
        name: String,
        credentials: &[u8],
    ) -> Result<(), ExecutorError> {
        let images = self
            .images
            .with_credentials(&String::from_utf8_lossy(credentials));
        self.images = images.map_err(|why| permanent_error(format!("secret {name}: {why}")))?;
        self.secret = Some(name);
        Ok(())
    }

    /// Creates `bundle` with the image's root file system and its settings. Cancelled with `gone`,
    /// because other pulls wait.
    pub(super) async fn create_bundle(
        &self,
        image: &str,
        bundle: PathBuf,
        mut options: BundleOptions,
        gone: &CancellationToken,
    ) -> Result<(), ExecutorError> {
        let source = Source::parse(image)?;
        if let Source::RootFs(path) | Source::Layout(path, _) = &source {
            // Permissions are given by path.
            let (action, path) = (format!("read {image}"), path.clone());
            on_io_thread(&self.io_thread, move || check_no_link(&action, &path)).await?;
        }
        let images = self.dir.clone();
        on_io_thread(&self.io_thread, move || make_private(&images)).await?;
        let (from, kept) = match &source {
            Source::RootFs(path) => (vec![path.clone()], CachedImage::default()),
            Source::Layout(..) | Source::Registry(_) => tokio::select! {
                biased; // If the task is removed, a finished pull is of no use either.
                () = gone.cancelled() => return Err(temporary_error("the task was removed")),
                unpacked = super::pull::unpacked(self, image, &source) => unpacked?,
            },
        };
        // The files of an operator may change, which a lower layer must not.
        options.is_overlay &= !matches!(source, Source::RootFs(_)) && !kept.needs_copy;
        let (is_root, image, pins) = (self.is_root, image.to_owned(), self.pins.clone());
        let budget = Budget::new(self.bytes_max);
        // A volume without a quorum must not hold up the other tasks.
        let turn = (!options.has_replicated_volumes).then(|| self.locks.copies.wait(&self.stack));
        let _turn = futures::future::OptionFuture::from(turn).await;
        let io_thread = self.io_threads.open("image-copy");
        on_io_thread(&io_thread, move || {
            let _pins = pins;
            let tmp = bundle.with_extension("tmp");
            build_in(&tmp, || {
                fill_bundle(&image, &from, &kept, &options, &tmp, is_root, budget)?;
                fs::rename(&tmp, &bundle).map_err(|error| disk_error("create", &bundle, &error))
            })
        })
        .await
    }

    /// Like [`super::pull::unpacked`], for a known manifest, and only from `images`.
    pub(super) async fn unpacked(
        &self,
        image: &str,
        source: &Source,
        (bytes, index): Resolved,
    ) -> Result<(Vec<PathBuf>, CachedImage), ExecutorError> {
        let file = self.entry(REFS, &Digest::of(image.as_bytes()));
        let digest = Digest::of(&bytes);
        let dir = self.entry(MANIFESTS, &digest);
        let _own = self.locks.lock_download(&self.stack, &dir).await;
        let mut found = self.cached(&digest).await?;
        if found.is_none() {
            super::pull::store_image(self, image, source, bytes.clone()).await?;
            found = self.cached(&digest).await?;
        }
        let found =
            found.ok_or_else(|| temporary_error(format!("cannot read the stored {image}")))?;
        // Only now: until the new image of a tag is complete, the old one is the fallback.
        let tmp = self.tmp(&file);
        let remember = move || {
            if let Some(index) = index {
                // Only other workers need it, and they verify it.
                drop(fs::write(dir.join(Digest::of(&index).hex()), index));
            }
            if fs::read(&file).is_ok_and(|known| known[..] == bytes[..]) {
                return Ok(());
            }
            write_atomic(&bytes, &tmp, &file)
        };
        on_io_thread(&self.io_thread, remember).await?;
        Ok(found)
    }

    /// The image with this manifest, if it is complete; marks it as used.
    pub(super) async fn cached(
        &self,
        digest: &Digest,
    ) -> Result<Option<(Vec<PathBuf>, CachedImage)>, ExecutorError> {
        let dirs = [MANIFESTS, UNPACKED].map(|part| self.entry(part, digest));
        let (cache, collector) = (self.dir.clone(), self.collector.clone());
        on_io_thread(&self.io_thread, move || {
            Ok(collector.paused(|| dirs.iter().find_map(|dir| read_cached(&cache, dir))))
        })
        .await
    }

    /// The manifest for this platform, with a verified digest if the reference has one.
    pub(super) async fn manifest(
        &self,
        image: &str,
        source: &Source,
    ) -> Result<Resolved, ExecutorError> {
        let (bytes, name) = match source {
            Source::Layout(dir, name) => {
                let file = dir.join("index.json");
                let what = image.to_owned();
                let read = move || read(&file, &format!("the index of {what}"));
                (on_io_thread(&self.io_thread, read).await?, name.as_deref())
            }
            Source::Registry(reference) => return self.pulled(reference).await,
            Source::RootFs(_) => return Err(permanent_error(format!("{image} has no manifest"))),
        };
        let mut bytes = Bytes::from(bytes);
        // The index of a layout may refer to an index of platforms.
        let mut name = name;
        for _ in 0..2 {
            match Document::parse(&bytes, image, &self.platform, name)? {
                Document::Manifest(_) => return Ok((bytes, None)),
                Document::Choice(descriptor) => {
                    bytes = self.document(image, source, &descriptor).await?
                }
            }
            name = None;
        }
        Ok((bytes, None))
    }

    /// The manifest for this platform from a registry, or the last known one if the registry does
    /// not respond.
    async fn pulled(&self, reference: &str) -> Result<Resolved, ExecutorError> {
        let file = self.entry(REFS, &Digest::of(reference.as_bytes()));
        let pinned = image::pinned(reference).transpose()?;
        let last = on_io_thread(&self.io_thread, move || {
            Ok(fs::read(file).ok().map(Bytes::from))
        })
        .await?;
        let last = last.filter(|last| {
            let parsed = Document::parse(last, reference, &self.platform, None);
            matches!(parsed, Ok(Document::Manifest(_)))
        });
        if let (Some(last), true) = (&last, pinned.is_some()) {
            return Ok((last.clone(), None));
        }
        if service::uploaded::stack_of(reference).is_some() && self.holder.is_none() {
            return Err(temporary_error(format!(
                "no reachable worker can supply {reference}: push it again"
            )));
        }
        let silence = match last {
            Some(_) => SILENCE_KNOWN,
            None => SILENCE,
        };
        let asked = self.fetch_manifest(reference, pinned.as_ref());
        let asked = self.clock.timeout(silence, asked).await;
        match asked.unwrap_or_else(|_| Err(silent(reference, silence))) {
            Ok(resolved) => Ok(resolved),
            Err(refusal) => match last.filter(|_| !refusal.is_permanent) {
                Some(last) => {
                    tracing::warn!(
                        image = reference,
                        reason = refusal.message,
                        "the registry is not available: using the last known manifest"
                    );
                    Ok((last, None))
                }
                None => Err(refusal),
            },
        }
    }

    /// Requests the manifest for this platform from a registry.
    async fn fetch_manifest(
        &self,
        reference: &str,
        pinned: Option<&Digest>,
    ) -> Result<Resolved, ExecutorError> {
        let what = format!("the manifest of {reference}");
        let bytes = self
            .in_time(self.images.manifest(reference), reference)
            .await?;
        if let Some(promised) = pinned {
            promised.expect(&Digest::of(&bytes), &what)?;
        }
        match Document::parse(&bytes, reference, &self.platform, None)? {
            Document::Manifest(_) => Ok((bytes, None)),
            Document::Choice(descriptor) => {
                let digest = descriptor.digest()?;
                let sibling = image::with_digest(reference, &digest);
                let asked = self.images.manifest(&sibling);
                let manifest = self.in_time(asked, &sibling).await?;
                digest.expect(&Digest::of(&manifest), &what)?;
                Ok((manifest, Some(bytes)))
            }
        }
    }

    /// Awaits a registry's response, with a timeout.
    async fn in_time<T>(
        &self,
        asked: impl Future<Output = Result<T, images::Error>>,
        reference: &str,
    ) -> Result<T, ExecutorError> {
        match self.clock.timeout(SILENCE, asked).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(images::Error::Refused(why) | images::Error::NotFound(why))) => {
                Err(permanent_error(why))
            }
            Ok(Err(images::Error::Unreachable(why))) => Err(temporary_error(why)),
            Err(_) => Err(silent(reference, SILENCE)),
        }
    }

    /// The contents of a small blob.
    pub(super) async fn document(
        &self,
        image: &str,
        source: &Source,
        descriptor: &Descriptor,
    ) -> Result<Bytes, ExecutorError> {
        // Not the shared thread: making room can take long.
        let io_thread = self.io_threads.open("image-pull");
        let blob = self.blob(image, source, descriptor, &io_thread).await?;
        let what = format!("a document of {image}");
        let bytes = on_io_thread(&io_thread, move || blob.consume(|file| read(file, &what)));
        Ok(Bytes::from(bytes.await?))
    }

    /// The file of a blob, complete and verified; downloads it if necessary.
    pub(super) async fn blob(
        &self,
        image: &str,
        source: &Source,
        descriptor: &Descriptor,
        io_thread: &IoThread,
    ) -> Result<BlobFile, ExecutorError> {
        let (digest, size) = (descriptor.digest()?, descriptor.size);
        let what = format!("blob {digest} of {image}");
        match source {
            Source::Layout(dir, _) => {
                let file = dir.join("blobs/sha256").join(digest.hex());
                let checked = file.clone();
                on_io_thread(io_thread, move || check(&checked, size, &digest, &what)).await?;
                Ok(BlobFile::InLayout(file))
            }
            Source::Registry(reference) => {
                let file = self.tmp(&self.entry(BLOBS, &digest));
                self.download(reference, &digest, size, file.clone(), what, io_thread)
                    .await?;
                Ok(BlobFile::Downloaded(file))
            }
            Source::RootFs(_) => Err(permanent_error(format!("{image} has no blobs"))),
        }
    }

    /// Downloads a blob in pieces, and renames it to `file` when it is complete.
    async fn download(
        &self,
        reference: &str,
        digest: &Digest,
        size: u64,
        file: PathBuf,
        what: String,
        io_thread: &IoThread,
    ) -> Result<(), ExecutorError> {
        let tmp = self.tmp(&file);
        let no_room = || {
            let verb = format!("pull {reference} into");
            let dir = self.dir.clone();
            move |error: io::Error| disk_error(&verb, &dir, &error)
        };
        let store = self.clone();
        let refusal = no_room();
        on_io_thread(io_thread, move || store.make_room(size).map_err(refusal)).await?;

        let name = digest.to_string();
        let asked = self.images.blob(reference, &name);
        let mut blob = self.in_time(asked, reference).await?;
        let entry = tmp.clone();
        let begun = move || Download::begin(tmp, file, size, what);
        let mut download = on_io_thread(io_thread, begun).await?;
        loop {
            let next = async { Ok(blob.next().await) };
            let Some(piece) = self.in_time(next, reference).await? else {
                break;
            };
            let piece = piece.map_err(|error| {
                temporary_error(format!(
                    "the download of {} was interrupted: {error}",
                    download.what
                ))
            })?;
            // Others write to the disk meanwhile.
            let store = self.clone();
            let entry = entry.clone();
            let refusal = no_room();
            let write = move || {
                store
                    .allocate(&entry, piece.len() as u64)
                    .map_err(refusal)?;
                download.take(&piece)
            };
            download = on_io_thread(io_thread, write).await?;
        }
        let digest = digest.clone();
        on_io_thread(io_thread, move || download.end(&digest)).await
    }

    /// The path of an entry in `part` of the cache, which is pinned from now on.
    pub(super) fn entry(&self, part: &str, digest: &Digest) -> PathBuf {
        let name = entry_name(digest, self.secret.as_deref());
        self.pins.add(self.dir.join(part).join(name))
    }

    /// A unique temporary name for `file`, likewise pinned.
    pub(super) fn tmp(&self, file: &Path) -> PathBuf {
        self.pins.add(self.collector.temporary(file))
    }
}

pub(super) enum BlobFile {
    InLayout(PathBuf),
    Downloaded(PathBuf),
}

impl BlobFile {
    /// Deletes a download after `read`.
    pub(super) fn consume<T>(self, read: impl FnOnce(&Path) -> T) -> T {
        match self {
            BlobFile::InLayout(file) => read(&file),
            BlobFile::Downloaded(file) => {
                let result = read(&file);
                drop(fs::remove_file(file)); // Otherwise the next collection does it.
                result
            }
        }
    }
}

/// Each registry secret has its own entries: a service without it must not get a private image,
/// even if it knows the digests.
pub(super) fn entry_name(digest: &Digest, secret: Option<&str>) -> String {
    let own = secret.map(|secret| Digest::of(format!("{digest} {secret}").as_bytes()));
    own.as_ref().unwrap_or(digest).hex().to_owned()
}

/// The `secret` of [`entry_name`] for `image`. Uploads are likewise private to their stack.
pub(super) fn scope(image: &str, secret: Option<&str>) -> Option<String> {
    let of_stack = service::uploaded::stack_of(image).map(|stack| format!("stack {stack}"));
    of_stack.or(secret.map(str::to_owned))
}

fn read_cached(cache: &Path, dir: &Path) -> Option<(Vec<PathBuf>, CachedImage)> {
    let record: CachedImage = read_record(&dir.join(RECORD_FILE)).ok()?;
    let mut layers = record.layer_dirs(cache);
    if layers.is_empty() {
        layers.push(dir.to_owned());
    }
    let roots = Vec::from_iter(layers.iter().map(|layer| layer.join(ROOTFS)));
    // If this fails, the image is only collected earlier.
    drop(fs::write(dir.join(USED_FILE), ""));
    let is_complete = roots.iter().all(|root| root.is_dir());
    is_complete.then_some((roots, record))
}

/// Runs `build`, which creates the directory `tmp` and renames it. After an error nothing is left
/// behind.
pub(super) fn build_in(
    tmp: &Path,
    build: impl FnOnce() -> Result<(), ExecutorError>,
) -> Result<(), ExecutorError> {
    remove_dir(tmp);
    build().inspect_err(|_| remove_dir(tmp))
}

/// Writes a task's bundle to `tmp` and syncs it: its root file system, and the image's settings.
fn fill_bundle(
    image: &str,
    roots: &[PathBuf],
    kept: &CachedImage,
    options: &BundleOptions,
    tmp: &Path,
    is_root: bool,
    mut budget: Budget,
) -> Result<(), ExecutorError> {
    make_private(tmp)?;
    let (root, from, lowers) = (tmp.join(ROOTFS), &roots[0], &roots[1..]);
    let metadata = fs::metadata(from);
    let is_dir = metadata
        .map_err(|error| absent(image, from, &error))?
        .is_dir();
    let laid = if !is_dir {
        fs::create_dir(&root).and_then(|()| layers::unpack(from, &root, is_root, &mut budget))
    } else if options.is_overlay {
        overlay::create(tmp, roots)
    } else if lowers.is_empty() {
        super::copy::copy(from, &root, is_root, &mut budget)
    } else {
        Stack::open(from, lowers)
            .and_then(|stack| stack.copy(&stack.root(), &root, is_root, &mut budget))
    };
    let files = laid.and_then(|()| {
        if options.is_overlay {
            Stack::open(from, lowers)
        } else {
            Stack::open(&root, &[])
        }
    });
    let files = files.map_err(|error| unpacking(image, tmp, &error))?;
    for (mount, volume) in &options.volumes {
        super::mounts::fill_volume(&files, mount, volume, is_root, &mut budget)
            .map_err(|error| disk_error("copy the image's files to", volume, &error))?;
        if options.has_replicated_volumes {
            sync_tree(volume)?; // The bundle outlives the mount, and is not filled again.
        }
    }
    let user_name = options.user.as_deref().or(kept.config.user.as_deref());
    let own = TaskImage {
        initial_usage: Some(crate::tree::usage(tmp)),
        config: kept.config.clone(),
        user: user(
            image,
            &files,
            user_name.unwrap_or_default(),
            &options.group_add,
        )?,
    };
    write_record(&tmp.join(RECORD_FILE), &own)?;
    sync_tree(tmp)
}

/// The user of the image's first process, looked up in the image's files before any container can
/// change them.
fn user(
    image: &str,
    files: &Stack,
    user_name: &str,
    groups: &[String],
) -> Result<User, ExecutorError> {
    let read = |name: &str| -> Result<String, ExecutorError> {
        let bytes = files.read(Path::new(name), USERS_BYTES_MAX);
        let bytes =
            bytes.map_err(|error| permanent_error(format!("/{name} of {image}: {error}")))?;
        // Without a readable file, users must be given as numbers.
        Ok(String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default())
    };
    User::find(user_name, groups, &read("etc/passwd")?, &read("etc/group")?)
}

pub(super) fn write_record(file: &Path, kept: &impl Serialize) -> Result<(), ExecutorError> {
    let text = serde_json::to_vec(kept).map_err(|error| permanent_error(error.to_string()))?;
    fs::write(file, text).map_err(|error| disk_error("write", file, &error))
}

/// Reads a record from `file`.
pub(super) fn read_record<T: DeserializeOwned>(file: &Path) -> Result<T, ExecutorError> {
    let bytes = read(file, "the record of an image")?;
    serde_json::from_slice(&bytes).map_err(|error| {
        temporary_error(format!(
            "{} is corrupt ({error}): remove its directory, and the worker creates it again",
            file.display()
        ))
    })
}

/// A registry does not respond.
fn silent(reference: &str, span: Duration) -> ExecutorError {
    let seconds = span.as_secs();
    temporary_error(format!(
        "the registry of {reference} did not respond for {seconds} s: is it reachable from this worker?"
    ))
}

/// An image cannot be unpacked.
pub(super) fn unpacking(image: &str, dir: &Path, error: &io::Error) -> ExecutorError {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull => {
            disk_error(&format!("unpack {image} into"), dir, error)
        }
        _ => permanent_error(format!("{image} cannot be unpacked: {error}")),
    }
}
