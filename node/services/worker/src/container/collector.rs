//! Carries out the decisions of [`crate::image_cache`] on the store's directory. Everything here
//! but [`Collector::retain`] and pins belongs on an I/O thread.
//!
//! A collection holds a lock from its scan until it has renamed its victims. A pull pins an entry
//! and then looks for it under that lock. So either the collection sees the pin, or the pull sees
//! that the entry is gone.

use super::image::Digest;
use super::overlay;
use super::store::{BLOBS, LAYERS, MANIFESTS, REFS, TMP, UNPACKED, USED_FILE};
use super::store::{CachedImage, LayerRecord, RECORD_FILE, entry_name, scope};
use super::store::{HELD_FILE, UPLOADS};
use crate::files::space::Disk;
use crate::image_cache::{Cache, DiskSpace, Image, ImagePriority, ImageUse, Trigger, held_uploads};
use crate::process::remove_dir;
use crate::tree::{self, Usage};
use api_types::images::{ImageStatus, NodeImages, Pruned, StoredImage};
use base::disk_space::Reserves;
use base::knobs::Knobs;
use base::sync::lock;
use rt::Clock;
use rustix::fs::{Mode, OFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

/// An upload that gets no part for this long was abandoned.
const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(900);

type PinSet = Mutex<BTreeSet<PathBuf>>;

#[derive(Clone)]
pub(super) struct Collector {
    /// The worker's directory.
    dir: PathBuf,
    clock: Clock,
    pub(super) reserve_bytes: Option<u64>,
    pub(super) evictions: Arc<tokio::sync::Notify>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// `None` until the worker knows them.
    uses: Mutex<Option<Vec<ImageUse>>>,
    pins: Mutex<Vec<Weak<PinSet>>>,
    scanning: Mutex<()>,
    /// Held until the victims are deleted, so that the next collection sees the space.
    collecting: Mutex<()>,
    temporaries: AtomicU64,
    /// By stack and entry, the bytes that pulls have written since the disk became tight.
    charges: Mutex<BTreeMap<String, BTreeMap<PathBuf, u64>>>,
}

/// Protects entries until its last clone is dropped. Each job on an I/O thread needs a clone,
/// because it outlives a cancelled pull.
#[derive(Clone, Default)]
pub(super) struct Pins(Arc<PinSet>);

impl Pins {
    pub(super) fn add(&self, entry: PathBuf) -> PathBuf {
        lock(&self.0).insert(entry.clone());
        entry
    }
}

struct Scan {
    cache: Cache<PathBuf>,
    records: BTreeMap<PathBuf, CachedImage>,
    /// Leftovers of crashes, and references to deleted images.
    garbage: Vec<PathBuf>,
}

impl Collector {
    pub(super) fn new(dir: PathBuf, clock: Clock) -> Self {
        Collector {
            dir,
            clock,
            reserve_bytes: None,
            evictions: Arc::default(),
            shared: Arc::default(),
        }
    }

    pub(super) fn retain(&self, uses: Vec<ImageUse>) {
        *lock(&self.shared.uses) = Some(uses);
    }

    pub(super) fn need_of(&self, image: &str) -> Option<ImagePriority> {
        let uses = lock(&self.shared.uses);
        let own = uses.iter().flatten().filter(|used| used.image == image);
        own.map(|used| used.need).max()
    }

    /// The stack that needs `image` most; empty if that is unknown.
    pub(super) fn stack_of(&self, image: &str) -> String {
        let uses = lock(&self.shared.uses);
        let own = uses.iter().flatten().filter(|used| used.image == image);
        let known = own.filter_map(|used| Some((used.need, used.stack.as_deref()?)));
        let stack = known.max().map(|(_, stack)| stack);
        let stack = service::uploaded::stack_of(image).or(stack);
        stack.unwrap_or_default().to_owned()
    }

    pub(super) fn pins(&self) -> Pins {
        let (pins, mut all) = (Pins::default(), lock(&self.shared.pins));
        all.retain(|set| set.strong_count() > 0);
        all.push(Arc::downgrade(&pins.0));
        pins
    }

    /// Runs `look` while no collection chooses its victims.
    pub(super) fn paused<T>(&self, look: impl FnOnce() -> T) -> T {
        let _scanning = lock(&self.shared.scanning);
        look()
    }

    /// A name beside `entry` that neither this process nor an earlier one has used.
    pub(super) fn temporary(&self, entry: &Path) -> PathBuf {
        let number = self.shared.temporaries.fetch_add(1, Ordering::Relaxed);
        entry.with_file_name(format!("{TMP}{}-{number}", self.clock.wall_ms()))
    }

    pub(super) fn disk(&self) -> io::Result<DiskSpace> {
        let stat =
            rustix::fs::statvfs(self.images()).or_else(|_| rustix::fs::statvfs(&self.dir))?;
        let usage = |blocks: u64, inodes: u64| Usage {
            bytes: blocks * stat.f_frsize,
            inodes,
        };
        Ok(DiskSpace {
            total: usage(stat.f_blocks, stat.f_files),
            free: usage(stat.f_bavail, stat.f_favail),
            reserve_bytes: self.reserve_bytes,
            reserves: Reserves::of_worker(&self.dir, Knobs::default().disk_low_bytes),
        })
    }

    pub(super) fn worker_disk(&self) -> io::Result<Disk> {
        Disk::read(&self.dir, &self.dir, Knobs::default().disk_low_bytes)
    }

    /// Fails unless a pull may write `bytes`, if necessary after a collection.
    pub(super) fn make_room(&self, need: ImagePriority, bytes: u64) -> io::Result<()> {
        let mut may_free_more = true;
        loop {
            let disk = self.disk()?;
            let shortfall = disk.shortfall(need, bytes);
            if shortfall == Usage::default() {
                return Ok(());
            }
            if !may_free_more {
                let message = if shortfall.bytes == 0 {
                    format!("the disk has only {} free inodes", disk.free.inodes)
                } else {
                    format!(
                        "the image does not fit on the disk, where {} MiB must stay free (--disk-reserve)",
                        (disk.free.bytes + shortfall.bytes).saturating_sub(bytes) >> 20
                    )
                };
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
            may_free_more = self.collect(Trigger::Pull { need, bytes }, drop)?;
            if may_free_more && need > ImagePriority::Standby {
                self.evictions.notify_one();
            }
        }
    }

    /// Charges `stack` for `bytes` that it is about to add to `entry`. Of the last part of the
    /// disk, the images of a stack may take only as much as stays free.
    pub(super) fn charge(&self, stack: &str, entry: &Path, bytes: u64) -> io::Result<()> {
        let mut may_free_more = true;
        loop {
            let disk = self.disk()?;
            let mut charges = lock(&self.shared.charges);
            if !disk.is_divided(bytes) {
                charges.clear();
                return Ok(());
            }

            let own = charges.entry(stack.to_owned()).or_default();
            own.retain(|entry, _| entry.exists());
            let taken = own.values().fold(bytes, |sum, it| sum.saturating_add(*it));
            let wanted = taken.saturating_add(bytes);
            if disk.shortfall(ImagePriority::Current, wanted).bytes == 0 {
                *own.entry(entry.to_owned()).or_default() += bytes;
                return Ok(());
            }
            drop(charges);

            if !may_free_more {
                let message = "its stack's images have used up their share of a nearly full \
                               disk: remove services, use smaller images, or add space";
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
            // No standby image of another stack yields to that.
            let trigger = Trigger::Pull {
                need: ImagePriority::Standby,
                bytes: wanted,
            };
            may_free_more = self.collect(trigger, drop)?;
        }
    }

    /// Keeps the charges for an entry that got its final name.
    pub(super) fn renamed(&self, from: &Path, to: &Path) {
        for own in lock(&self.shared.charges).values_mut() {
            if let Some(bytes) = own.remove(from) {
                own.insert(to.to_owned(), bytes);
            }
        }
    }

    /// Returns whether it has deleted a layer or an image. Calls `report` before the files are
    /// deleted, which takes long.
    pub(super) fn collect(
        &self,
        trigger: Trigger,
        report: impl FnOnce(Pruned),
    ) -> io::Result<bool> {
        let _collecting = lock(&self.shared.collecting);
        // Version 0.1 recorded no sizes. Tasks must be able to start while they are measured.
        for entry in self.entries(UNPACKED)? {
            LayerRecord::of(&entry);
        }
        let scanning = lock(&self.shared.scanning);
        let scan = self.scan()?;
        let mut victims = scan.cache.collect(&self.disk()?, trigger);
        let mut renamed = Vec::new();
        // On a full disk even a rename may fail, which must not keep the others from freeing space.
        let mut set_aside = |entry: &PathBuf| {
            let to = if is_temporary(entry) {
                entry.clone()
            } else {
                let to = self.temporary(entry);
                if let Err(error) = fs::rename(entry, &to) {
                    tracing::warn!(?entry, %error, "cannot delete a part of an image");
                    return false;
                }
                to
            };
            renamed.push(to);
            true
        };
        for entry in &scan.garbage {
            set_aside(entry);
        }
        victims.retain(set_aside);
        drop(scanning);
        let images = victims
            .iter()
            .filter(|entry| scan.records.contains_key(*entry));
        let (images, freed_bytes) = (images.count() as u64, scan.cache.size_of(&victims).bytes);
        if images > 0 {
            tracing::info!(images, freed_bytes, "deleting unused images");
        }
        report(Pruned {
            node: String::new(),
            images,
            freed_bytes,
        });
        // Or a power loss could leave half of a layer under its final name.
        for dir in BTreeSet::from_iter(renamed.iter().filter_map(|entry| entry.parent())) {
            rustix::fs::fsync(rustix::fs::open(dir, OFlags::CLOEXEC, Mode::empty())?)?;
        }
        for entry in &renamed {
            remove_dir(entry);
        }
        Ok(!victims.is_empty())
    }

    pub(super) fn list(&self) -> io::Result<NodeImages> {
        let Scan {
            mut cache, records, ..
        } = self.paused(|| self.scan())?;
        cache.images.sort_by_key(|image| image.idle);
        let counts = cache.reference_counts();
        let images = cache.images.iter().filter_map(|image| {
            let record = records.get(image.entries.first()?)?;
            let mut unique = image.entries.clone();
            unique.retain(|entry| counts.get(entry) == Some(&1));
            Some(StoredImage {
                name: record.name.clone(),
                digest: record.digest.as_ref()?.to_string(),
                status: match image.need {
                    Some(ImagePriority::Current) => ImageStatus::InUse,
                    Some(ImagePriority::Rollback)
                        if service::uploaded::stack_of(&record.name).is_some() =>
                    {
                        ImageStatus::Uploaded
                    }
                    Some(ImagePriority::Rollback | ImagePriority::History) => ImageStatus::Rollback,
                    Some(ImagePriority::Standby) => ImageStatus::Standby,
                    Some(ImagePriority::Upload) => ImageStatus::Uploaded,
                    None => ImageStatus::Unused,
                },
                size_bytes: cache.size_of(&image.entries).bytes,
                unique_bytes: cache.size_of(&unique).bytes,
            })
        });
        let images = Vec::from_iter(images);
        let unused = cache.collect(&self.disk()?, Trigger::Prune);
        Ok(NodeImages {
            node: String::new(),
            images,
            size_bytes: cache.sizes.values().map(|size| size.bytes).sum(),
            reclaimable_bytes: cache.size_of(&unused).bytes,
        })
    }

    /// An I/O error ends the scan: what could not be read must not look unused.
    fn scan(&self) -> io::Result<Scan> {
        // A pull that ends during the scan keeps its pins, and one that begins waits for the lock.
        let pulls = Vec::from_iter(lock(&self.shared.pins).iter().filter_map(Weak::upgrade));
        let (mut garbage, mut sizes) = (self.entries(BLOBS)?, BTreeMap::new());
        let (mut records, refs) = (BTreeMap::new(), self.entries(REFS)?);
        for part in [MANIFESTS, UNPACKED, LAYERS] {
            for entry in self.entries(part)? {
                if is_temporary(&entry) {
                    garbage.push(entry);
                    continue;
                }
                let bytes = read_optional(&entry.join(RECORD_FILE))?.unwrap_or_default();
                if let Ok(record) = serde_json::from_slice::<CachedImage>(&bytes) {
                    records.insert(entry.clone(), record);
                }
                let usage = match part {
                    MANIFESTS => tree::usage(&entry),
                    _ => LayerRecord::of(&entry).usage,
                };
                sizes.insert(entry, usage);
            }
        }
        let digests = BTreeSet::from_iter(records.values().filter_map(|own| own.digest.clone()));
        for file in refs {
            let digest = Digest::of(&read_optional(&file)?.unwrap_or_default());
            if is_temporary(&file) || !digests.contains(&digest) {
                garbage.push(file);
            }
        }
        let uploads = self.entries(UPLOADS)?.into_iter();
        garbage.extend(uploads.filter(|entry| self.idle(entry) > UPLOAD_IDLE_MAX));
        let mut pinned = BTreeSet::new();
        for pins in &pulls {
            pinned.extend(lock(pins).iter().cloned());
        }
        garbage.retain(|entry| !pinned.contains(entry));
        let mut active = pinned.clone();
        for layers in overlay::layers_in_use(&self.dir.join("tasks"))? {
            active.extend(layers.first().map(|top| self.images().join(top)));
            pinned.extend(layers.iter().map(|layer| self.images().join(layer)));
        }
        let mut images = self.images_of(&mut records, &active)?;
        // The layers of a pull that failed help its next attempt, and so count as unused images.
        let known = BTreeSet::from_iter(images.iter().flat_map(|image| image.entries.clone()));
        let orphans = sizes.keys().filter(|entry| !known.contains(*entry));
        images.extend(orphans.map(|entry| Image {
            entries: vec![entry.clone()],
            need: None,
            idle: self.idle(entry),
        }));
        Ok(Scan {
            cache: Cache {
                sizes,
                images,
                pinned,
            },
            records,
            garbage,
        })
    }

    /// An image is in use if its record or its top layer is `active`. A needed image gets the name
    /// that its service has for it.
    fn images_of(
        &self,
        records: &mut BTreeMap<PathBuf, CachedImage>,
        active: &BTreeSet<PathBuf>,
    ) -> io::Result<Vec<Image<PathBuf>>> {
        let (dir, uses) = (self.images(), lock(&self.shared.uses).clone());
        let (is_known, mut uses) = (uses.is_some(), uses.unwrap_or_default());
        uses.sort_by_key(|used| used.need);
        let mut needed = BTreeMap::new();
        for used in &uses {
            let secret = scope(&used.image, used.secret.as_deref());
            let name = |bytes: &[u8]| entry_name(&Digest::of(bytes), secret.as_deref());
            let file = dir.join(REFS).join(name(used.image.as_bytes()));
            if let Some(manifest) = read_optional(&file)? {
                for part in [MANIFESTS, UNPACKED] {
                    needed.insert(dir.join(part).join(name(&manifest)), used);
                }
            }
        }
        let uploads = records.iter().filter_map(|(entry, record)| {
            let marker = entry.join(HELD_FILE);
            let name = service::uploaded::repository(&record.name);
            marker
                .exists()
                .then(|| (self.idle(&marker), name, entry.clone()))
        });
        let held = held_uploads(uploads.collect());
        let mut images = Vec::new();
        for (entry, record) in records {
            let mut entries = vec![entry.clone()];
            entries.extend(record.layer_dirs(&dir));
            let mut need = None;
            if let Some(used) = needed.get(entry) {
                (record.name, need) = (used.image.clone(), Some(used.need));
            }
            // No registry has an upload, so not even a standby copy of one is displaced.
            let is_upload = service::uploaded::stack_of(&record.name).is_some();
            if is_upload && need.is_some() {
                need = need.max(Some(ImagePriority::Rollback));
            } else if held.contains(entry) {
                need = need.max(Some(ImagePriority::Upload));
            }
            if !is_known || entries.iter().take(2).any(|own| active.contains(own)) {
                need = Some(ImagePriority::Current);
            }
            let idle = self.idle(entry);
            images.push(Image {
                entries,
                need,
                idle,
            });
        }
        Ok(images)
    }

    fn idle(&self, entry: &Path) -> Duration {
        let used = fs::metadata(entry.join(USED_FILE)).or_else(|_| fs::metadata(entry));
        let used = used.and_then(|file| file.modified()).unwrap_or(UNIX_EPOCH);
        let used = used.duration_since(UNIX_EPOCH).unwrap_or_default();
        Duration::from_millis(self.clock.wall_ms()).saturating_sub(used)
    }

    fn images(&self) -> PathBuf {
        self.dir.join("images")
    }

    fn entries(&self, part: &str) -> io::Result<Vec<PathBuf>> {
        match fs::read_dir(self.images().join(part)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed?.map(|entry| Ok(entry?.path())).collect(),
        }
    }
}

fn is_temporary(entry: &Path) -> bool {
    let name = entry.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(TMP)
}

fn read_optional(file: &Path) -> io::Result<Option<Vec<u8>>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::read(file) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        read => read.map(Some),
    }
}
