//! The registry of a run, and the image store of each machine.
//!
//! Every machine has the image `sim`. `sim:MS-NAME` takes MS milliseconds to pull, and other images
//! do not exist. An image consists of its own entry and one shared layer, without any bytes.
//!
//! The decisions are the product's. Stores are under constant disk pressure, and [`Cache::collect`]
//! chooses what they delete. What the registry does not deliver is fetched over the network, from
//! the workers that managers have named and with their tickets.

use crate::planted::MachineBug;
use crate::trace::Recorder;
use crate::traffic::networks::IMAGE;
use base::error::{Code, Error};
use base::sync::lock;
use bytes::Bytes;
use rt::images::ImagesDriver;
use service::uploaded;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker::image_cache::{Cache, DiskSpace, Image, ImagePriority, ImageUse, Trigger};
use worker::image_peers::{BlobPart, ImagePeers};
use worker::task::types::ExecutorError;
use worker::tree::Usage;

/// For an uploaded image, besides the time on the network.
const COPY_TIME: Duration = Duration::from_millis(50);
const SHARED_LAYER: &str = "base";
const ENTRY_BYTES: u64 = 1 << 20;
/// A full disk has only this much space, so a pull must displace another image.
const RESERVE_BYTES: u64 = 1 << 30;
/// The age of every image, which is beyond the grace period of a collection.
const IDLE: Duration = Duration::from_secs(600);

/// A clone shares the state.
#[derive(Clone)]
pub struct Images {
    state: Arc<Mutex<State>>,
    recorder: Recorder,
    bug: Option<MachineBug>,
}

#[derive(Default)]
struct State {
    /// Zero: the registry was never down.
    down_until: Duration,
    stores: BTreeMap<String, Store>,
}

#[derive(Default)]
struct Store {
    /// Images, and [`SHARED_LAYER`].
    entries: BTreeSet<String>,
    /// The images that an upload has put here. They outlast any run.
    held: BTreeSet<String>,
    /// Notified when standby images had to make room on a full disk.
    evictions: Arc<tokio::sync::Notify>,
    /// None until the worker's current process has named them.
    uses: Option<Vec<ImageUse>>,
    /// Zero: the disk was never full.
    full_until: Duration,
}

impl Images {
    pub(crate) fn new(recorder: Recorder, bug: Option<MachineBug>) -> Self {
        let state = Arc::default();
        Images {
            state,
            recorder,
            bug,
        }
    }

    pub(crate) fn fail_for(&self, span: Duration) {
        lock(&self.state).down_until = now() + span;
    }

    pub(crate) fn fill_disk_for(&self, host: &str, span: Duration) {
        self.with(host, |store| store.full_until = now() + span);
    }

    pub(crate) fn upload(&self, host: &str, image: &str) {
        self.with(host, |store| {
            store.held.insert(image.to_owned());
            store.add(image);
        });
    }

    pub(crate) fn wipe(&self, host: &str) {
        self.with(host, |store| {
            store.entries.clear();
            store.held.clear();
        });
    }

    pub(super) fn worker_started(&self, host: &str) {
        self.with(host, |store| {
            store.uses = None;
            store.evictions = Arc::default();
        });
    }

    pub(super) fn evictions(&self, host: &str) -> Arc<tokio::sync::Notify> {
        self.with(host, |store| Arc::clone(&store.evictions))
    }

    pub(crate) fn has(&self, host: &str, image: &str) -> bool {
        image == IMAGE
            || self.with(host, |store| {
                store.entries.contains(image) && store.entries.contains(SHARED_LAYER)
            })
    }

    /// Whether a pull of `image` can have failed so far.
    pub(crate) fn may_have_failed(&self, image: &str) -> bool {
        let state = lock(&self.state);
        let was_full = state
            .stores
            .values()
            .any(|store| !store.full_until.is_zero());
        image != IMAGE && (pull_time(image).is_none() || was_full || !state.down_until.is_zero())
    }

    /// Whether a planted bug reports a preparation as ready without a pull.
    pub(super) fn skips_preparation(&self, host: &str, image: &str) -> bool {
        let is_current =
            || self.with(host, |store| store.need_of(image)) == Some(ImagePriority::Current);
        match self.bug {
            Some(MachineBug::ReadyBeforePull) => is_current(),
            Some(MachineBug::UploadNotCopied) => is_uploaded(image) && !is_current(),
            _ => false,
        }
    }

    pub(super) async fn pull(
        &self,
        host: &str,
        image: &str,
        peers: Option<&ImagePeers>,
    ) -> Result<(), ExecutorError> {
        if self.has(host, image) {
            return Ok(());
        }
        let error = |is_permanent: bool, reason: &str| ExecutorError {
            is_permanent,
            message: format!("the image {image} {reason}"),
        };
        let time = is_uploaded(image).then_some(COPY_TIME).or(pull_time(image));
        let time = time.ok_or_else(|| error(true, "does not exist"))?;
        madsim::time::sleep(time).await;
        let needs_peer = is_uploaded(image) || now() < lock(&self.state).down_until;
        if needs_peer && !self.fetch(image, peers).await {
            return Err(error(false, "has no source that responds"));
        }
        if !self.with(host, |store| store.make_room(image)) {
            return Err(error(false, "does not fit on the disk"));
        }
        self.with(host, |store| store.add(image));
        Ok(())
    }

    /// One request stands for all blobs of the image.
    async fn fetch(&self, image: &str, peers: Option<&ImagePeers>) -> bool {
        let Some(peers) = peers else { return false };
        for holder in peers.holders(image, None) {
            if holder.manifest(image).await.is_ok() {
                self.recorder.sometimes(if is_uploaded(image) {
                    "a worker copied an uploaded image"
                } else {
                    "a worker stood in for the registry"
                });
                return true;
            }
        }
        false
    }

    /// Every blob is an empty configuration.
    pub(super) fn read_blob(&self, host: &str, image: &str) -> Result<BlobPart, Error> {
        if !self.has(host, image) {
            return Err(Error::new(Code::NotFound, "this worker lacks the image"));
        }
        let bytes = Bytes::from_static(b"{}");
        Ok(BlobPart {
            size: bytes.len() as u64,
            bytes,
        })
    }

    pub(super) fn retain(&self, host: &str, mut uses: Vec<ImageUse>) {
        if self.bug == Some(MachineBug::StandbyCollected) {
            uses.retain(|used| used.need != ImagePriority::Standby);
        }
        self.with(host, |store| {
            store.uses = Some(uses);
            store.collect(Trigger::Periodic);
        });
    }

    fn with<T>(&self, host: &str, work: impl FnOnce(&mut Store) -> T) -> T {
        work(lock(&self.state).stores.entry(host.to_owned()).or_default())
    }
}

impl Store {
    fn add(&mut self, image: &str) {
        self.entries
            .extend([image, SHARED_LAYER].map(str::to_owned));
    }

    fn need_of(&self, image: &str) -> Option<ImagePriority> {
        let Some(uses) = &self.uses else {
            return Some(ImagePriority::Current);
        };
        let own = uses.iter().filter(|used| used.image == image);
        own.map(|used| used.need).max()
    }

    /// Returns whether `image` fits.
    fn make_room(&mut self, image: &str) -> bool {
        if self.full_until <= now() {
            return true;
        }
        let (need, bytes) = (
            self.need_of(image).unwrap_or(ImagePriority::Current),
            ENTRY_BYTES,
        );
        let mut deleted = self.collect(Trigger::Pull { need, bytes });
        let disk = full_disk(deleted.len() as u64 * ENTRY_BYTES);
        deleted.retain(|old| {
            need > ImagePriority::Standby && self.need_of(old) == Some(ImagePriority::Standby)
        });
        if !deleted.is_empty() {
            self.evictions.notify_one();
        }
        disk.shortfall(need, bytes) == Usage::default()
    }

    /// Returns the deleted entries.
    fn collect(&mut self, trigger: Trigger) -> Vec<String> {
        let mut cache = Cache {
            sizes: BTreeMap::new(),
            images: Vec::new(),
            pinned: BTreeSet::new(),
        };
        for entry in &self.entries {
            cache.sizes.insert(entry.clone(), usage(ENTRY_BYTES));
            if entry != SHARED_LAYER {
                let held = self.held.contains(entry).then_some(ImagePriority::Rollback);
                cache.images.push(Image {
                    entries: vec![entry.clone(), SHARED_LAYER.to_owned()],
                    need: self.need_of(entry).max(held),
                    idle: IDLE,
                });
            }
        }
        let deleted = cache.collect(&full_disk(0), trigger);
        self.entries.retain(|entry| !deleted.contains(entry));
        deleted
    }
}

fn full_disk(freed_bytes: u64) -> DiskSpace {
    DiskSpace {
        total: usage(10 * RESERVE_BYTES),
        free: usage(RESERVE_BYTES + freed_bytes),
        reserve_bytes: Some(RESERVE_BYTES),
        reserves: base::disk_space::Reserves::new(0),
    }
}

fn usage(bytes: u64) -> Usage {
    Usage { bytes, inodes: 0 }
}

fn is_uploaded(image: &str) -> bool {
    uploaded::stack_of(image).is_some()
}

fn pull_time(image: &str) -> Option<Duration> {
    let (ms, _) = image.strip_prefix("sim:")?.split_once('-')?;
    ms.parse().ok().map(Duration::from_millis)
}

fn now() -> Duration {
    madsim::time::TimeHandle::current().elapsed()
}
