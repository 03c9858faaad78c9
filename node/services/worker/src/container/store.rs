//! The image cache on the worker's disk: pulled by reference, stored by digest, unpacked once,
//! mounted or copied for each task.
//!
//! ```text
//! images/refs/HEX       the last known manifest of a reference, HEX of the reference
//! images/blobs/HEX      configurations and layers from registries
//! images/unpacked/HEX   rootfs and image.json of the manifest HEX
//! ```
//!
//! Everything is created under a name that begins with `tmp-`, and renamed when it is complete,
//! verified and synced. So anything with a final name is valid, even after a power loss. Entries
//! with detectable damage are created again. Entries that were not used for a week are deleted,
//! except for the images that tasks have as overlays. A tag without a digest is resolved at its
//! registry each time; if the registry does not respond soon, the last known manifest is used.
//!
//! A task waits only for the pull of its own image: several pulls run in parallel, each on its own
//! I/O thread, and unpacked images are copied meanwhile. Two tasks that need the same image or blob
//! share one pull.
//!
//! Only the worker's user can access these directories, because images contain setuid programs.
//!
//! Not supported: images that share unpacked layers.
#![expect(
    clippy::disallowed_methods,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::bundle::User;
use super::download::Download;
use super::files::{
    absent, check, disk_error, make_dir, make_private, read, sync_tree, write_atomic,
};
use super::image::{self, Config, Descriptor, Digest, Document, ImageConfig, Source};
use super::layers::{self, Budget};
use super::locks::{ImageLocks, wait_for_turn};
use super::mounts::check_no_link;
use super::overlay;
use super::tree::Tree;
use super::usage::{read_cached, read_manifest, tidy, touch};
use super::{on_io_thread, permanent_error, temporary_error};
use crate::process::remove_dir;
use crate::task::types::ExecutorError;
use base::sync::lock;
use bytes::Bytes;
use futures::StreamExt;
use rt::images::Images;
use rt::{Clock, IoThread, IoThreads, images};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Timeout for the response of a registry.
const SILENCE: Duration = Duration::from_secs(60);
/// Timeout for resolving a tag whose last manifest is known.
const SILENCE_KNOWN: Duration = Duration::from_secs(3);
/// Prefix of incomplete entries.
pub(super) const TMP: &str = "tmp-";
/// Maximum size of an image's `/etc/passwd` or `/etc/group`, bytes.
const USERS_BYTES_MAX: u64 = 1 << 20;
/// File with an image's settings.
pub(super) const RECORD_FILE: &str = "image.json";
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
}

/// What a task needs from the files of its image, before its first container can change them.
pub(super) struct BundleOptions {
    /// Replaces the user of the image.
    user: Option<String>,
    group_add: Vec<String>,
    /// Its writable volumes, with their directories.
    volumes: Vec<(service::spec::Mount, PathBuf)>,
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
            // Rights are given by path.
            let (action, path) = (format!("read {image}"), path.clone());
            on_io_thread(&self.io_thread, move || check_no_link(&action, &path)).await?;
        }
        let images = self.dir.clone();
        on_io_thread(&self.io_thread, move || make_private(&images)).await?;
        let (from, kept) = match &source {
            Source::RootFs(path) => (path.clone(), CachedImage::default()),
            Source::Layout(..) | Source::Registry(_) => tokio::select! {
                biased; // If the task is removed, a finished pull is of no use either.
                () = gone.cancelled() => return Err(temporary_error("the task was removed")),
                unpacked = self.unpacked(image, &source) => unpacked?,
            },
        };
        // The files of an operator may change, which a lower layer must not.
        options.is_overlay &= !matches!(source, Source::RootFs(_));
        let (is_root, image) = (self.is_root, image.to_owned());
        let budget = Budget::new(self.bytes_max);
        let _turn = wait_for_turn(&self.locks.copies).await;
        let io_thread = self.io_threads.open("image-copy");
        on_io_thread(&io_thread, move || {
            let tmp = bundle.with_extension("tmp");
            build_in(&tmp, || {
                fill_bundle(&image, &from, &kept, &options, &tmp, is_root, budget)?;
                fs::rename(&tmp, &bundle).map_err(|error| disk_error("create", &bundle, &error))
            })
        })
        .await
    }

    /// Deletes entries that were not used for a long time, and that no bundle below `tasks` needs.
    pub(super) async fn tidy(&self, tasks: PathBuf) {
        let (dir, now) = (self.dir.clone(), self.clock.wall_ms());
        let keeping = Arc::clone(&self.locks.usage_lock);
        let io_thread = self.io_threads.open("image-tidy");
        let tidied = io_thread
            .run(move || tidy(&dir, &tasks, now, &keeping))
            .await;
        if let Ok(Err(error)) = tidied {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot delete unused images");
        }
    }

    /// Returns the root file system and the record of an image; pulls and unpacks it if necessary.
    pub(super) async fn unpacked(
        &self,
        image: &str,
        source: &Source,
    ) -> Result<(PathBuf, CachedImage), ExecutorError> {
        let bytes = self.manifest(image, source).await?;
        let digest = Digest::of(&bytes);
        let dir = self.entry("unpacked", &digest);
        if let Some(kept) = self.cached(&dir).await? {
            return Ok((dir.join(ROOTFS), kept));
        }
        let _own = self.locks.lock_path(&dir).await;
        if let Some(kept) = self.cached(&dir).await? {
            return Ok((dir.join(ROOTFS), kept));
        }
        let _turn = wait_for_turn(&self.locks.pulls).await;
        let io_thread = self.io_threads.open("image-pull");
        let Document::Manifest(manifest) = Document::parse(&bytes, image, &self.platform, None)?
        else {
            let why = format!("{image} is a nested index, which is not supported");
            return Err(permanent_error(why));
        };
        let kept = CachedImage {
            digest: Some(digest),
            config: self.image_config(image, source, &manifest.config).await?,
        };
        let mut layers = Vec::new();
        for layer in &manifest.layers {
            layers.push(self.blob(image, source, layer, &io_thread).await?);
        }
        let (made, record, tmp) = (dir.clone(), kept.clone(), self.tmp(&dir));
        let (is_root, image) = (self.is_root, image.to_owned());
        let budget = Budget::new(self.bytes_max);
        on_io_thread(&io_thread, move || {
            build_in(&tmp, || {
                assemble(&image, &layers, &record, &tmp, &made, is_root, budget)
            })
        })
        .await?;
        Ok((dir.join(ROOTFS), kept))
    }

    /// The record of the unpacked image in `dir`, if it exists; marks it as used.
    async fn cached(&self, dir: &Path) -> Result<Option<CachedImage>, ExecutorError> {
        let (dir, keeping) = (dir.to_owned(), Arc::clone(&self.locks.usage_lock));
        on_io_thread(&self.io_thread, move || {
            let _keeps = lock(&keeping);
            Ok(read_cached(&dir))
        })
        .await
    }

    /// The manifest for this platform, with a verified digest if the reference has one.
    async fn manifest(&self, image: &str, source: &Source) -> Result<Bytes, ExecutorError> {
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
                Document::Manifest(_) => return Ok(bytes),
                Document::Choice(descriptor) => {
                    bytes = self.document(image, source, &descriptor).await?
                }
            }
            name = None;
        }
        Ok(bytes)
    }

    /// The manifest for this platform from a registry, or the last known one if the registry does
    /// not respond.
    async fn pulled(&self, reference: &str) -> Result<Bytes, ExecutorError> {
        let file = self.entry("refs", &Digest::of(reference.as_bytes()));
        let (look, pinned) = (file.clone(), image::pinned(reference).transpose()?);
        let last = on_io_thread(&self.io_thread, move || Ok(read_manifest(&look))).await?;
        let last = last.filter(|last| {
            let parsed = Document::parse(last, reference, &self.platform, None);
            matches!(parsed, Ok(Document::Manifest(_)))
        });
        if let (Some(last), true) = (&last, pinned.is_some()) {
            return Ok(last.clone());
        }
        let silence = match last {
            Some(_) => SILENCE_KNOWN,
            None => SILENCE,
        };
        let asked = self.fetch_manifest(reference, pinned.as_ref());
        let asked = self.clock.timeout(silence, asked).await;
        let bytes = match asked.unwrap_or_else(|_| Err(silent(reference, silence))) {
            Ok(bytes) => bytes,
            Err(refusal) => match last.filter(|_| !refusal.is_permanent) {
                Some(last) => {
                    tracing::warn!(
                        image = reference,
                        reason = refusal.message,
                        "the registry is not available: using the last known manifest"
                    );
                    return Ok(last);
                }
                None => return Err(refusal),
            },
        };
        let (kept, tmp) = (bytes.clone(), self.tmp(&file));
        on_io_thread(&self.io_thread, move || write_atomic(&kept, &tmp, &file)).await?;
        Ok(bytes)
    }

    /// Requests the manifest for this platform from a registry.
    async fn fetch_manifest(
        &self,
        reference: &str,
        pinned: Option<&Digest>,
    ) -> Result<Bytes, ExecutorError> {
        let what = format!("the manifest of {reference}");
        let bytes = self
            .in_time(self.images.manifest(reference), reference)
            .await?;
        if let Some(promised) = pinned {
            promised.expect(&Digest::of(&bytes), &what)?;
        }
        match Document::parse(&bytes, reference, &self.platform, None)? {
            Document::Manifest(_) => Ok(bytes),
            Document::Choice(descriptor) => {
                let digest = descriptor.digest()?;
                let sibling = image::with_digest(reference, &digest);
                let asked = self.images.manifest(&sibling);
                let bytes = self.in_time(asked, &sibling).await?;
                digest.expect(&Digest::of(&bytes), &what)?;
                Ok(bytes)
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

    /// An image's default settings for its containers.
    async fn image_config(
        &self,
        image: &str,
        source: &Source,
        config: &Descriptor,
    ) -> Result<ImageConfig, ExecutorError> {
        let bytes = self.document(image, source, config).await?;
        let config: Config = serde_json::from_slice(&bytes).map_err(|error| {
            permanent_error(format!("the configuration of {image} is invalid: {error}"))
        })?;
        Ok(config.config.unwrap_or_default())
    }

    /// The contents of a small blob.
    async fn document(
        &self,
        image: &str,
        source: &Source,
        descriptor: &Descriptor,
    ) -> Result<Bytes, ExecutorError> {
        let file = self
            .blob(image, source, descriptor, &self.io_thread)
            .await?;
        let what = format!("a document of {image}");
        Ok(Bytes::from(
            on_io_thread(&self.io_thread, move || read(&file, &what)).await?,
        ))
    }

    /// The file of a blob, complete and verified; downloads it if necessary.
    async fn blob(
        &self,
        image: &str,
        source: &Source,
        descriptor: &Descriptor,
        io_thread: &IoThread,
    ) -> Result<PathBuf, ExecutorError> {
        let (digest, size) = (descriptor.digest()?, descriptor.size);
        let what = format!("blob {digest} of {image}");
        match source {
            Source::Layout(dir, _) => {
                let file = dir.join("blobs/sha256").join(digest.hex());
                let checked = file.clone();
                on_io_thread(io_thread, move || check(&checked, size, &digest, &what)).await?;
                Ok(file)
            }
            Source::Registry(reference) => {
                let file = self.entry("blobs", &digest);
                let _own = self.locks.lock_path(&file).await;
                let (look, keeping) = (file.clone(), Arc::clone(&self.locks.usage_lock));
                let is_there = move || {
                    let _keeps = lock(&keeping);
                    Ok(touch(&look))
                };
                if !on_io_thread(io_thread, is_there).await? {
                    self.download(reference, &digest, size, file.clone(), what, io_thread)
                        .await?;
                }
                Ok(file)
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
        let name = digest.to_string();
        let asked = self.images.blob(reference, &name);
        let mut blob = self.in_time(asked, reference).await?;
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
            download = on_io_thread(io_thread, move || download.take(&piece)).await?;
        }
        let digest = digest.clone();
        on_io_thread(io_thread, move || download.end(&digest)).await
    }

    /// The path of an entry in `part` of the cache. Each secret has its own entries: a service
    /// without it must not get a private image, even if it knows the digests.
    fn entry(&self, part: &str, digest: &Digest) -> PathBuf {
        let of_secret = |secret| Digest::of(format!("{digest} {secret}").as_bytes());
        let own = self.secret.as_ref().map(of_secret);
        self.dir
            .join(part)
            .join(own.as_ref().unwrap_or(digest).hex())
    }

    /// A unique temporary name for `file`.
    fn tmp(&self, file: &Path) -> PathBuf {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let number = self.locks.next_number();
        file.with_file_name(format!("{TMP}{number}-{name}"))
    }
}

/// Runs `build`, which creates the directory `tmp` and renames it. After an error nothing is left
/// behind.
fn build_in(
    tmp: &Path,
    build: impl FnOnce() -> Result<(), ExecutorError>,
) -> Result<(), ExecutorError> {
    remove_dir(tmp);
    build().inspect_err(|_| remove_dir(tmp))
}

/// Writes a task's bundle to `tmp` and syncs it: its root file system, and the image's settings.
fn fill_bundle(
    image: &str,
    from: &Path,
    kept: &CachedImage,
    options: &BundleOptions,
    tmp: &Path,
    is_root: bool,
    mut budget: Budget,
) -> Result<(), ExecutorError> {
    make_private(tmp)?;
    let mut root = tmp.join(ROOTFS);
    let metadata = fs::metadata(from);
    let is_dir = metadata
        .map_err(|error| absent(image, from, &error))?
        .is_dir();
    let laid = if !is_dir {
        fs::create_dir(&root).and_then(|()| layers::unpack(from, &root, is_root, &mut budget))
    } else if options.is_overlay {
        root = from.to_owned();
        overlay::create(tmp, from)
    } else {
        super::copy::copy(from, &root, is_root, &mut budget)
    };
    laid.map_err(|error| unpacking(image, tmp, &error))?;
    for (mount, volume) in &options.volumes {
        super::mounts::fill_volume(&root, mount, volume, is_root, &mut budget)
            .map_err(|error| disk_error("copy the image's files to", volume, &error))?;
    }
    let user_name = options.user.as_deref().or(kept.config.user.as_deref());
    let own = TaskImage {
        initial_usage: Some(crate::tree::usage(tmp)),
        config: kept.config.clone(),
        user: user(
            image,
            &root,
            user_name.unwrap_or_default(),
            &options.group_add,
        )?,
    };
    write_record(tmp, &own)?;
    sync_tree(tmp)
}

/// Unpacks layers on top of each other into `made`.
fn assemble(
    image: &str,
    files: &[PathBuf],
    kept: &CachedImage,
    tmp: &Path,
    made: &Path,
    is_root: bool,
    mut budget: Budget,
) -> Result<(), ExecutorError> {
    let root = tmp.join(ROOTFS);
    make_dir(&root)?;
    for file in files {
        layers::unpack(file, &root, is_root, &mut budget)
            .map_err(|error| unpacking(image, tmp, &error))?;
    }
    write_record(tmp, kept)?;
    sync_tree(tmp)?;
    if made.exists() && is_damaged(&made.join(RECORD_FILE)) {
        tracing::warn!(image, dir = %made.display(), "an unpacked image is damaged: unpacking it again");
        remove_dir(made);
    }
    match fs::rename(tmp, made) {
        // A cancelled earlier attempt has finished meanwhile.
        Err(_) if made.exists() => {
            remove_dir(tmp);
            Ok(())
        }
        renamed => renamed.map_err(|error| disk_error("create", made, &error)),
    }
}

/// Whether the record of an unpacked image is missing or invalid. Other errors, such as too many
/// open files, must not remove an image that containers have mounted.
fn is_damaged(record: &Path) -> bool {
    match fs::read(record) {
        Ok(bytes) => serde_json::from_slice::<CachedImage>(&bytes).is_err(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// The user of the image's first process, looked up in the image's files before any container can
/// change them.
fn user(
    image: &str,
    root: &Path,
    user_name: &str,
    groups: &[String],
) -> Result<User, ExecutorError> {
    let read = |name: &str| -> Result<String, ExecutorError> {
        let tree = Tree::open(root).map_err(|error| disk_error("open", root, &error))?;
        let bytes = tree.read(Path::new(name), USERS_BYTES_MAX);
        let bytes =
            bytes.map_err(|error| permanent_error(format!("/{name} of {image}: {error}")))?;
        // Without a readable file, users must be given as numbers.
        Ok(String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default())
    };
    User::find(user_name, groups, &read("etc/passwd")?, &read("etc/group")?)
}

fn write_record(dir: &Path, kept: &impl Serialize) -> Result<(), ExecutorError> {
    let file = dir.join(RECORD_FILE);
    let text = serde_json::to_vec(kept).map_err(|error| permanent_error(error.to_string()))?;
    fs::write(&file, text).map_err(|error| disk_error("write", &file, &error))
}

/// Reads a record from `file`.
pub(super) fn read_record<T: DeserializeOwned>(file: &Path) -> Result<T, ExecutorError> {
    let bytes = read(file, "the record of an image")?;
    serde_json::from_slice(&bytes).map_err(|error| {
        temporary_error(format!(
            "{} is damaged ({error}): remove its directory, and the worker creates it again",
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
fn unpacking(image: &str, dir: &Path, error: &io::Error) -> ExecutorError {
    use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull => {
            disk_error(&format!("unpack {image} into"), dir, error)
        }
        _ => permanent_error(format!("{image} cannot be unpacked: {error}")),
    }
}
