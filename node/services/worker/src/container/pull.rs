//! Gets an image into the cache, layer by layer.
#![expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]

use super::files::{disk_error, make_dir, make_private, sync_tree};
use super::image::{Config, Descriptor, Digest, Document, Source, pinned};
use super::layers::{self, Budget, Tap};
use super::mounts::check_no_link;
use super::overlay::LOWERS_MAX;
use super::stack::Stack;
use super::store::{BlobFile, scope};
use super::store::{
    CachedImage, LayerRecord, Store, build_in, entry_name, unpacking, write_record,
};
use super::store::{LAYER_FILE, LAYERS, MANIFESTS, RECORD_FILE, ROOTFS, SILENCE_KNOWN};
use super::tar_split::Recorder;
use super::{on_io_thread, permanent_error, temporary_error};
use crate::image_cache::ImagePriority;
use crate::process::remove_dir;
use crate::task::types::ExecutorError;
use base::sync::lock;
use bytes::Bytes;
use rt::IoThread;
use secrets::Plaintext;
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

/// Pulls an image that no task needs yet.
pub(super) async fn pull(
    mut store: Store,
    image: String,
    credentials: Option<(String, Plaintext)>,
) -> Result<(), ExecutorError> {
    if let Some((name, value)) = credentials {
        store.use_credentials(name, &value)?;
    }
    let source = Source::parse(&image)?;
    if let Source::RootFs(path) | Source::Layout(path, _) = &source {
        let (action, path) = (format!("read {image}"), path.clone());
        let check = move || {
            check_no_link(&action, &path)?;
            fs::metadata(&path).map_err(|error| disk_error("read", &path, &error))
        };
        on_io_thread(&store.io_thread, check).await?;
    }
    if matches!(source, Source::RootFs(_)) {
        return Ok(());
    }
    let dir = store.dir.clone();
    on_io_thread(&store.io_thread, move || make_private(&dir)).await?;
    let need = store
        .collector
        .need_of(&image)
        .unwrap_or(ImagePriority::Current);
    let store = store.for_pull(need, store.collector.stack_of(&image));
    unpacked(&store, &image, &source).await.map(drop)
}

/// Returns the layers of an image, the top one first, and its record. Pulls it if necessary: from
/// its registry, or if that fails or is silent, from another worker.
pub(super) async fn unpacked(
    store: &Store,
    image: &str,
    source: &Source,
) -> Result<(Vec<PathBuf>, CachedImage), ExecutorError> {
    let store = &Store {
        secret: scope(image, store.secret.as_deref()),
        ..store.clone()
    };
    let peers = lock(&store.peers)
        .clone()
        .filter(|_| matches!(source, Source::Registry(_)) && pinned(image).is_some());
    let holders = peers.map(|peers| peers.holders(image, store.secret.as_deref()));
    let mut resolving = Box::pin(store.manifest(image, source));
    let mut failure = match store.clock.timeout(SILENCE_KNOWN, &mut resolving).await {
        Ok(Ok(resolved)) => match store.unpacked(image, source, resolved).await {
            Err(error) if !error.is_permanent && !store.lacks_room.load(Ordering::Relaxed) => {
                Some(error)
            }
            result => return result,
        },
        Ok(Err(error)) => Some(error),
        Err(_) => None,
    };
    for (index, holder) in holders.unwrap_or_default().into_iter().enumerate() {
        let address = holder.source.address.clone();
        let store = Store {
            images: Arc::new(holder.clone()),
            holder: Some(holder),
            ..store.clone()
        };
        let fetched = match store.manifest(image, source).await {
            Ok(resolved) => store.unpacked(image, source, resolved).await,
            Err(error) => Err(error),
        };
        let Err(error) = &fetched else {
            tracing::info!(image, %address, "fetched an image from another worker");
            return fetched;
        };
        if store.lacks_room.load(Ordering::Relaxed) {
            return fetched;
        }
        tracing::info!(image, %address, reason = ?error.message, "a worker cannot supply an image");
        // No registry explains why an upload is missing. The first holder most likely has it.
        if index == 0
            && service::uploaded::stack_of(image).is_some()
            && let Some(failure) = &mut failure
        {
            failure.message += &format!(" ({address}: {})", error.message);
        }
    }
    match failure {
        Some(error) => Err(error),
        None => {
            let resolved = resolving.await?;
            store.unpacked(image, source, resolved).await
        }
    }
}

/// Stores the missing layers of the manifest `bytes`, and then its record.
pub(super) async fn store_image(
    store: &Store,
    image: &str,
    source: &Source,
    bytes: Bytes,
) -> Result<(), ExecutorError> {
    let Document::Manifest(manifest) = Document::parse(&bytes, image, &store.platform, None)?
    else {
        let why = format!("{image} is a nested index, which is not supported");
        return Err(permanent_error(why));
    };
    let _turn = store.locks.pulls.wait(&store.stack).await;
    let config_bytes = store.document(image, source, &manifest.config).await?;
    let config: Config = serde_json::from_slice(&config_bytes).map_err(|error| {
        let problem = super::image::describe_invalid(&error);
        permanent_error(format!("the configuration of {image} {problem}"))
    })?;
    let diff_ids = config.rootfs.and_then(|rootfs| rootfs.diff_ids);
    let chain = chain(&manifest.layers, &diff_ids.unwrap_or_default())?;
    // All are pinned now, or room for one layer could be made by deleting the next.
    let dirs = Vec::from_iter(chain.iter().map(|link| store.entry(LAYERS, &link.id)));
    let digest = Digest::of(&bytes);
    let mut record = CachedImage {
        digest: Some(digest.clone()),
        config: config.config.unwrap_or_default(),
        name: image.to_owned(),
        layers: Vec::new(),
        needs_copy: chain.len() > LOWERS_MAX,
    };
    let io_thread = store.io_threads.open("image-pull");
    let (mut budget, mut lowers) = (Budget::new(store.bytes_max), Vec::new());
    for (index, link) in chain.into_iter().enumerate() {
        let layer = NewLayer {
            store: store.clone(),
            image: image.to_owned(),
            dir: dirs[index].clone(),
            lowers: lowers.clone(),
            diff_id: link.diff_id,
            budget,
        };
        let stored = layer
            .provide(source, &manifest.layers[index], &io_thread)
            .await?;
        budget.entries = budget.entries.saturating_sub(stored.usage.inodes);
        let spent = budget.spend(stored.file_bytes);
        spent.map_err(|error| unpacking(image, &store.dir, &error))?;
        record.needs_copy |= stored.needs_copy;
        record
            .layers
            .insert(0, entry_name(&link.id, store.secret.as_deref()));
        lowers.insert(0, dirs[index].join(ROOTFS));
    }

    let dir = store.entry(MANIFESTS, &digest);
    let own = store.locks.lock_path(&dir).await;
    if store.cached(&digest).await?.is_some() {
        return Ok(()); // Another stack has pulled it meanwhile.
    }
    let store = store.clone();
    on_io_thread(&io_thread, move || {
        let _own = own;
        // A record that is corrupt, or whose layers were missing.
        remove_dir(&dir);
        commit(&store, &dir, |tmp| {
            if record.layers.is_empty() {
                make_dir(&tmp.join(ROOTFS))?;
            }
            for bytes in [&bytes, &config_bytes] {
                fs::write(tmp.join(Digest::of(bytes).hex()), bytes)
                    .map_err(|error| disk_error("write", tmp, &error))?;
            }
            write_record(&tmp.join(RECORD_FILE), &record)
        })
    })
    .await
}

pub(super) struct ChainLink {
    /// Identifies the layer together with all below it, on which its unpacked form depends.
    pub(super) id: Digest,
    diff_id: Option<Digest>,
}

/// A layer is known by its diff id, so its compression does not matter. Hand-made images may lack
/// diff ids. Either digest is verified before a layer gets its name.
pub(super) fn chain(
    layers: &[Descriptor],
    diff_ids: &[String],
) -> Result<Vec<ChainLink>, ExecutorError> {
    let mut chain: Vec<ChainLink> = Vec::new();
    for (index, layer) in layers.iter().enumerate() {
        let diff_id = diff_ids
            .get(index)
            .map(|id| Digest::parse(id))
            .transpose()?;
        let parent = chain.last().map_or("", |parent| parent.id.hex());
        let text = match &diff_id {
            Some(diff_id) => format!("{parent} diff {diff_id}"),
            None => format!("{parent} blob {}", layer.digest()?),
        };
        let id = Digest::of(text.as_bytes());
        chain.push(ChainLink { id, diff_id });
    }
    Ok(chain)
}

struct NewLayer {
    store: Store,
    image: String,
    dir: PathBuf,
    /// The top one first.
    lowers: Vec<PathBuf>,
    diff_id: Option<Digest>,
    budget: Budget,
}

impl NewLayer {
    /// Downloads and unpacks the layer, unless the store has it.
    async fn provide(
        self,
        source: &Source,
        descriptor: &Descriptor,
        io_thread: &IoThread,
    ) -> Result<LayerRecord, ExecutorError> {
        let locks = &self.store.locks;
        let _download = locks.lock_download(&self.store.stack, &self.dir).await;
        // The job of a cancelled pull may still be unpacking it.
        let own = locks.lock_path(&self.dir).await;
        if let Some(record) = self.stored(io_thread).await? {
            return Ok(record);
        }
        drop(own);

        let mut descriptor = descriptor.clone();
        if let (Some(holder), Some(diff_id)) = (&self.store.holder, &self.diff_id) {
            let size = holder.size(&diff_id.to_string()).await;
            descriptor = descriptor.uncompressed(diff_id, size.map_err(temporary_error)?);
        }
        let is_upload = service::uploaded::stack_of(&self.image).is_some();
        let blob = match (source, &self.diff_id) {
            (Source::Layout(dir, _), Some(diff_id)) if is_upload => {
                BlobFile::InLayout(super::upload::staged_layer(dir, diff_id))
            }
            _ => {
                self.store
                    .blob(&self.image, source, &descriptor, io_thread)
                    .await?
            }
        };

        let own = locks.lock_path(&self.dir).await;
        if let Some(record) = self.stored(io_thread).await? {
            // Another stack has pulled it meanwhile.
            on_io_thread(io_thread, move || blob.consume(|_| Ok(()))).await?;
            return Ok(record);
        }
        on_io_thread(io_thread, move || {
            // The job goes on if the pull is cancelled, and the next pull waits for it.
            let _own = own;
            remove_dir(&self.dir);
            commit(&self.store, &self.dir, |tmp| {
                let unpacked = blob.consume(|file| self.unpack(file, tmp));
                let (diff_id, record) =
                    unpacked.map_err(|error| unpacking(&self.image, &self.store.dir, &error))?;
                if let Some(promised) = &self.diff_id {
                    promised.expect(&diff_id, &format!("a layer of {}", self.image))?;
                }
                write_record(&tmp.join(LAYER_FILE), &record)
            })?;
            Ok(LayerRecord::of(&self.dir))
        })
        .await
    }

    async fn stored(&self, io_thread: &IoThread) -> Result<Option<LayerRecord>, ExecutorError> {
        let collector = self.store.collector.clone();
        let dir = self.dir.clone();
        let look = move || {
            let exists = collector.paused(|| dir.join(ROOTFS).try_exists());
            let exists = exists.map_err(|error| disk_error("read", &dir, &error))?;
            Ok(exists.then(|| LayerRecord::of(&dir)))
        };
        on_io_thread(io_thread, look).await
    }

    fn unpack(&self, archive: &Path, tmp: &Path) -> io::Result<(Digest, LayerRecord)> {
        let (store, root, mut budget) = (&self.store, tmp.join(ROOTFS), self.budget);
        fs::create_dir(&root)?;
        let stack = Stack::open(&root, &self.lowers)?;
        let make_room = |bytes: u64| store.allocate(tmp, bytes);
        let tap = Tap {
            recorder: RefCell::new(Recorder::create(tmp)?),
            make_room: &make_room,
        };
        layers::unpack_into(archive, &stack, store.is_root, &mut budget, Some(&tap))?;
        let (diff_id, archive_bytes) = tap.recorder.into_inner().finish()?;
        let record = LayerRecord {
            diff_id: Some(diff_id.clone()),
            archive_bytes,
            usage: crate::tree::usage(tmp),
            file_bytes: self.budget.bytes - budget.bytes,
            needs_copy: stack.needs_copy.get(),
        };
        Ok((diff_id, record))
    }
}

/// Creates the entry `dir` atomically, with what `fill` writes into a temporary directory.
fn commit(
    store: &Store,
    dir: &Path,
    fill: impl FnOnce(&Path) -> Result<(), ExecutorError>,
) -> Result<(), ExecutorError> {
    let tmp = store.tmp(dir);
    build_in(&tmp, || {
        make_dir(&tmp)?;
        fill(&tmp)?;
        sync_tree(&tmp)?;
        fs::rename(&tmp, dir).map_err(|error| disk_error("create", dir, &error))?;
        store.collector.renamed(&tmp, dir);
        Ok(())
    })
}
