//! Decides which images a worker keeps. Pure.
//!
//! As a disk fills, unused images are collected first ([`DiskSpace::pressure`]). Later, pulls fail
//! ([`DiskSpace::reserve`]). Only below that does a manager on the same disk refuse writes.

use crate::tree::Usage;
use base::disk_space::Reserves;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const RESERVE_INODES_MAX: u64 = 1 << 16;
/// Disk pressure spares what was used this recently, such as the layers of an interrupted pull.
const IDLE_MIN: Duration = Duration::from_secs(60);
const HELD_VERSIONS_MAX: usize = 2;
const HELD_PER_STACK_MAX: usize = 64;
const HELD_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Time for a deployment to use its uploads, before other uploads and standby images displace them.
const HELD_AGE_MIN: Duration = Duration::from_secs(3_600);
/// How long an unused image stays on a disk with enough space.
const IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Why managers want a worker to keep an image. A greater need displaces a smaller one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImagePriority {
    /// An older release of a stack has it. It is deleted as soon as its space is needed.
    History,
    /// It was uploaded recently, and no service uses it yet.
    Upload,
    /// A service may fail over to this worker.
    Standby,
    /// A service may be rolled back to it.
    Rollback,
    /// A task on this worker runs it, or is about to.
    Current,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageUse {
    /// As in the service's specification.
    pub image: String,
    /// The name of the service's registry secret.
    pub secret: Option<String>,
    /// The stack of the service, if known.
    pub stack: Option<String>,
    pub need: ImagePriority,
}

/// The space of a file system. One without a limit for inodes has a total of zero.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total: Usage,
    pub free: Usage,
    /// Replaces the default of [`DiskSpace::reserve`].
    pub reserve_bytes: Option<u64>,
    pub reserves: Reserves,
}

impl DiskSpace {
    /// The free space that pulls leave to the machine's manager, volumes and logs.
    pub fn reserve(&self) -> Usage {
        let mut default = self.reserves.images_and_backups();
        // So small a disk cannot have both a manager and images.
        if self.total.bytes < Reserves::new(self.reserves.low_bytes).images_and_backups() {
            default = self.total.bytes / 20;
        }
        Usage {
            bytes: self.reserve_bytes.unwrap_or(default),
            inodes: (self.total.inodes / 20).min(RESERVE_INODES_MAX),
        }
    }

    /// What must be freed before a pull may write `bytes`. A standby image leaves more, so that it
    /// does not return as soon as it was displaced. So does an upload, which must not starve tasks.
    pub fn shortfall(&self, need: ImagePriority, bytes: u64) -> Usage {
        let mut wanted = self.reserve();
        let margin = match need {
            ImagePriority::History | ImagePriority::Upload | ImagePriority::Standby => {
                wanted.bytes / 4
            }
            ImagePriority::Rollback | ImagePriority::Current => 0,
        };
        wanted.bytes = wanted.bytes.saturating_add(margin).saturating_add(bytes);
        wanted.saturating_sub(self.free)
    }

    /// Whether a write of `bytes` ends in the space that no single stack may use up.
    pub fn is_divided(&self, bytes: u64) -> bool {
        let size = self.total.bytes;
        let divided_from = self.reserves.stack_data(size) + self.reserves.divided_bytes(size);
        // On a smaller disk, stacks have no space to protect.
        divided_from < size && self.free.bytes.saturating_sub(bytes) < divided_from
    }

    /// What must be freed until a fifth of the disk is free, and at least twice the reserve.
    pub fn pressure(&self) -> Usage {
        let wanted = Usage {
            bytes: (self.total.bytes / 5).max(self.reserve().bytes.saturating_mul(2)),
            inodes: self.total.inodes / 5,
        };
        wanted.saturating_sub(self.free)
    }
}

/// The contents of a store. `K` names an entry: a layer, or the record of an image.
#[derive(Clone, Debug)]
pub struct Cache<K> {
    pub sizes: BTreeMap<K, Usage>,
    pub images: Vec<Image<K>>,
    /// Entries that a container has mounted, or that a pull builds on.
    pub pinned: BTreeSet<K>,
}

#[derive(Clone, Debug)]
pub struct Image<K> {
    /// Its record, then its layers.
    pub entries: Vec<K>,
    pub need: Option<ImagePriority>,
    /// Time since it was last pulled or given to a task.
    pub idle: Duration,
}

/// The occasion of a collection.
#[derive(Clone, Copy, Debug)]
pub enum Trigger {
    Periodic,
    /// A pull is about to write `bytes`.
    Pull {
        need: ImagePriority,
        bytes: u64,
    },
    /// An operator wants all unused images deleted.
    Prune,
}

impl<K: Ord + Clone> Cache<K> {
    /// The entries to delete: least recently used images first, and each record before its layers.
    pub fn collect(&self, disk: &DiskSpace, trigger: Trigger) -> Vec<K> {
        let mut sweep = Sweep::new(self);
        let (goal, idle_min, idle_max) = match trigger {
            Trigger::Periodic => (disk.pressure(), IDLE_MIN, IDLE_MAX),
            Trigger::Pull { need, bytes } => {
                (disk.shortfall(need, bytes), Duration::ZERO, Duration::MAX)
            }
            Trigger::Prune => (Usage::default(), Duration::ZERO, Duration::ZERO),
        };
        for image in self.oldest_first(None) {
            if image.idle >= idle_max || image.idle >= idle_min && !sweep.has_freed(goal) {
                sweep.delete(image);
            }
        }
        for image in self.oldest_first(Some(ImagePriority::History)) {
            if image.idle >= idle_min && !sweep.has_freed(goal) {
                sweep.delete(image);
            }
        }

        // On a full disk, standby images are the only way to fail over. So they yield only to an
        // image that is needed more, and only if that makes enough room. Unused uploads go first.
        if let Trigger::Pull { need, .. } = trigger {
            let (unused, is_urgent) = (sweep.deleted.len(), need > ImagePriority::Standby);
            let age_min = if is_urgent { IDLE_MIN } else { HELD_AGE_MIN };
            let mut yielding = self.oldest_first(Some(ImagePriority::Upload));
            yielding.retain(|image| image.idle >= age_min);
            if is_urgent {
                yielding.extend(self.oldest_first(Some(ImagePriority::Standby)));
            }
            for image in yielding {
                if !sweep.has_freed(goal) {
                    sweep.delete(image);
                }
            }
            if !sweep.has_freed(goal) {
                sweep.deleted.truncate(unused);
            }
        }
        sweep.deleted
    }

    pub fn size_of(&self, entries: &[K]) -> Usage {
        let sizes = entries.iter().filter_map(|entry| self.sizes.get(entry));
        sizes.fold(Usage::default(), |sum, size| sum + *size)
    }

    /// How many images have each entry.
    pub fn reference_counts(&self) -> BTreeMap<&K, usize> {
        let mut counts = BTreeMap::new();
        for entry in self.images.iter().flat_map(|image| &image.entries) {
            *counts.entry(entry).or_default() += 1;
        }
        counts
    }

    fn oldest_first(&self, need: Option<ImagePriority>) -> Vec<&Image<K>> {
        let mut images = Vec::from_iter(self.images.iter().filter(|image| image.need == need));
        images.sort_by_key(|image| Reverse(image.idle));
        images
    }
}

/// The uploads that stay although no service needs them yet, from the age, name and key of each.
pub fn held_uploads<K: Ord>(mut uploads: Vec<(Duration, &str, K)>) -> BTreeSet<K> {
    uploads.sort();
    let (mut counts, mut held) = (BTreeMap::<&str, usize>::new(), BTreeSet::new());
    for (age, name, key) in uploads {
        let count = counts.entry(name).or_default();
        *count += 1;
        if *count > HELD_VERSIONS_MAX || age >= HELD_AGE_MAX {
            continue;
        }
        let stack = service::uploaded::stack_of(name).unwrap_or_default();
        let of_stack = counts.entry(stack).or_default();
        *of_stack += 1;
        if *of_stack <= HELD_PER_STACK_MAX {
            held.insert(key);
        }
    }
    held
}

struct Sweep<'a, K> {
    cache: &'a Cache<K>,
    counts: BTreeMap<&'a K, usize>,
    deleted: Vec<K>,
    freed: Usage,
}

impl<'a, K: Ord + Clone> Sweep<'a, K> {
    fn new(cache: &'a Cache<K>) -> Self {
        Sweep {
            cache,
            counts: cache.reference_counts(),
            deleted: Vec::new(),
            freed: Usage::default(),
        }
    }

    fn has_freed(&self, goal: Usage) -> bool {
        goal.saturating_sub(self.freed) == Usage::default()
    }

    fn delete(&mut self, image: &'a Image<K>) {
        for entry in &image.entries {
            let count = self.counts.entry(entry).or_default();
            *count -= 1;
            if *count == 0 && !self.cache.pinned.contains(entry) {
                self.freed = self.freed + self.cache.sizes.get(entry).copied().unwrap_or_default();
                self.deleted.push(entry.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    fn bytes(bytes: u64) -> Usage {
        Usage { bytes, inodes: 0 }
    }

    fn disk(free: u64) -> DiskSpace {
        DiskSpace {
            total: bytes(1_000),
            free: bytes(free),
            reserve_bytes: Some(100),
            reserves: Reserves::new(0),
        }
    }

    fn any_need() -> impl Strategy<Value = ImagePriority> {
        prop::sample::select(vec![
            ImagePriority::Standby,
            ImagePriority::Rollback,
            ImagePriority::Current,
        ])
    }

    /// Entries below 12 are layers, and the others records.
    fn any_cache() -> impl Strategy<Value = Cache<usize>> {
        let layers = || btree_set(0..12_usize, 0..4);
        let image = (layers(), prop::option::of(any_need()), 0..200_u64);
        (vec(image, 0..8), vec(1..60_u64, 20), layers()).prop_map(|(images, sizes, pinned)| {
            let images = images.into_iter().zip(12_usize..);
            let images = images.map(|((layers, need, hours), record)| Image {
                entries: std::iter::once(record).chain(layers).collect(),
                need,
                idle: Duration::from_secs(hours * 3_600) + IDLE_MIN,
            });
            Cache {
                sizes: sizes.into_iter().map(bytes).enumerate().collect(),
                images: images.collect(),
                pinned,
            }
        })
    }

    fn any_trigger() -> impl Strategy<Value = Trigger> {
        let pull = (any_need(), 0..100_u64).prop_map(|(need, bytes)| Trigger::Pull { need, bytes });
        prop_oneof![Just(Trigger::Periodic), Just(Trigger::Prune), pull]
    }

    #[test]
    fn unused_uploads_neither_starve_tasks_nor_displace_standby_images() {
        let image = |entry: usize, need: ImagePriority, minutes: u64| Image {
            entries: vec![entry],
            need: Some(need),
            idle: Duration::from_secs(minutes * 60),
        };
        let cache = Cache {
            sizes: (0..4).map(|entry| (entry, bytes(10))).collect(),
            images: vec![
                image(0, ImagePriority::Standby, 900),
                image(1, ImagePriority::Upload, 90),
                image(2, ImagePriority::Upload, 5),
                image(3, ImagePriority::Upload, 0),
            ],
            pinned: BTreeSet::new(),
        };
        let pull = |need, bytes| cache.collect(&disk(125), Trigger::Pull { need, bytes });
        assert_eq!(pull(ImagePriority::Upload, 10), [1]);
        assert!(pull(ImagePriority::Upload, 11).is_empty());
        assert!(pull(ImagePriority::Current, 25).is_empty());
        assert_eq!(pull(ImagePriority::Current, 55), [1, 2, 0]);
        assert!(cache.collect(&disk(0), Trigger::Prune).is_empty());
    }

    proptest! {
        #[test]
        fn needed_images_stay_and_whatever_stays_is_whole(
            cache in any_cache(), free in 0..300_u64, trigger in any_trigger(),
        ) {
            let deleted = cache.collect(&disk(free), trigger);
            prop_assert!(deleted.iter().all(|entry| !cache.pinned.contains(entry)));
            let after = disk(free + cache.size_of(&deleted).bytes);
            let makes_room = matches!(trigger, Trigger::Pull { need, bytes }
                if need > ImagePriority::Standby && after.shortfall(need, bytes).bytes == 0);
            for image in &cache.images {
                // Also after a crash between two deletions.
                if let Some(first) = deleted.iter().find(|entry| image.entries.contains(entry)) {
                    prop_assert_eq!(*first, image.entries[0]);
                    let is_displaced = image.need == Some(ImagePriority::Standby) && makes_room;
                    prop_assert!(image.need.is_none() || is_displaced);
                }
            }
        }

        #[test]
        fn unused_images_go_oldest_first_until_the_pressure_ends(
            cache in any_cache(), free in 0..300_u64,
        ) {
            let deleted = cache.collect(&disk(free), Trigger::Periodic);
            let unused = cache.images.iter().filter(|image| image.need.is_none());
            let (gone, kept): (Vec<_>, Vec<_>) =
                unused.partition(|image| deleted.contains(&image.entries[0]));
            prop_assert!(kept.is_empty() || free + cache.size_of(&deleted).bytes >= 200);
            prop_assert!(kept.iter().all(|image| image.idle < IDLE_MAX));
            for image in gone {
                prop_assert!(free < 200 || image.idle >= IDLE_MAX);
                prop_assert!(kept.iter().all(|other| other.idle <= image.idle));
            }
        }

        #[test]
        fn pulls_stop_before_a_manager_refuses_writes(
            total in (512_u64 << 20)..(1 << 35),
            manager_bytes in 0..(1_u64 << 33),
        ) {
            let low_bytes = base::knobs::Knobs::default().disk_low_bytes;
            let total = bytes(total);
            let reserves = Reserves { low_bytes, manager_bytes };
            let disk = |free| DiskSpace { total, free, reserve_bytes: None, reserves };
            let low = reserves.control_log();
            prop_assert!(disk(bytes(low + low_bytes / 4)).shortfall(ImagePriority::Current, 1).bytes > 0);
            prop_assert!(disk(bytes(2 * low)).pressure().bytes > 0);
        }
    }
}
