//! How much space backups take.

use super::archive::ListedBackup;
use super::points::Point;
use super::{Error, Manifest};
use base::types::ClusterId;
use cluster_types::retention::DAY_MS;
use rt::storage::Storage;
use std::collections::BTreeMap;

/// The subdirectory with the repositories of volumes.
const VOLUMES_DIR: &str = "volumes";

/// The size of a storage. The overhead of encryption, a thousandth, is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub total_bytes: u64,
    /// The part of it that was written in the last 24 hours.
    pub last_day_bytes: u64,
}

impl Usage {
    pub async fn measure(
        storage: &Storage,
        backups: &[ListedBackup],
        now_ms: u64,
    ) -> Result<Self, Error> {
        let since_ms = now_ms.saturating_sub(DAY_MS);
        let mut usage = Usage::default();
        for dir in [VOLUMES_DIR, super::points::DIR] {
            for object in storage.list_under(dir).await? {
                usage.add(object.bytes, object.modified_ms > since_ms);
            }
        }

        // A top-level object has no time, but the backups tell when its entry was written.
        let mut old_entries = BTreeMap::new();
        for backup in backups.iter().flat_map(|backup| &backup.manifest) {
            if backup.time_ms <= since_ms {
                let entry = old_entries.entry(backup.cluster).or_default();
                *entry = backup.index.0.max(*entry);
            }
        }
        for object in storage.list().await? {
            let is_recent = cluster_and_entry(&object.name)
                .is_some_and(|(cluster, entry)| Some(&entry) > old_entries.get(&cluster));
            usage.add(object.bytes, is_recent);
        }
        Ok(usage)
    }

    fn add(&mut self, bytes: u64, is_recent: bool) {
        self.total_bytes += bytes;
        if is_recent {
            self.last_day_bytes += bytes;
        }
    }
}

/// What a backup has added to the storage. Its own object has `object_bytes`.
pub fn added_bytes(backup: &Manifest, object_bytes: u64) -> u64 {
    let partitions = backup.topics.iter().flat_map(|topics| &topics.partitions);
    let topics: u64 = partitions.map(|partition| partition.bytes).sum();

    let name = backup.object_name();
    let layers = backup.images.layers.values();
    let parts = backup.point.iter().flat_map(Point::parts);
    let own_layers = layers.chain(parts).filter(|layer| layer.backup == name);
    let images: u64 = own_layers.map(|layer| layer.archive.bytes).sum();

    let volumes: u64 = backup.volumes.iter().map(|it| it.added_bytes()).sum();
    object_bytes + topics + images + volumes
}

/// The names of backups, their objects and the archive all begin with these two.
fn cluster_and_entry(name: &str) -> Option<(ClusterId, u64)> {
    let mut words = name.split('-');
    let cluster = u64::from_str_radix(words.next()?, 16).ok()?;
    Some((ClusterId(cluster), words.next()?.parse().ok()?))
}
