//! Applies a retention policy to the backups of one cluster, while other commands may create more.
//! [`Plan::new`] only reads, and [`Plan::carry_out`] deletes.

use super::archive::list;
use super::census::Absence;
use super::manifest::{Manifest, Position, parse_name};
use super::removal::{self, Inventory};
use super::retention::{
    Point, Verdict, judge, judge_by_age, keep_newest, last_count, trusted_now_ms,
};
use super::topics::backup_of;
use super::{Error, log, records};
use base::types::{ClusterId, Index};
use cluster_types::retention::{DAY_MS, HOUR_MS, Retention};
use rt::storage::Storage;
use service::restore::PointReason;
use std::collections::{BTreeMap, BTreeSet};

/// Suffix of the objects with which managers test a storage. The name has a time before it.
pub const PROBE_SUFFIX: &str = ".probe";
/// Objects without a backup may belong to one that is still being written. They stay so long,
/// unless the policy would not even keep that backup.
const UNFINISHED_MS_MAX: u64 = 2 * DAY_MS;

/// What a policy removes.
pub struct Plan {
    /// The backups to remove, oldest first.
    pub removed: Vec<Manifest>,
    /// All other readable backups of the cluster, oldest first.
    pub kept: Vec<Manifest>,
    /// The names of its corrupt backups. They stay, with their own objects.
    pub corrupt: Vec<String>,
    cluster: ClusterId,
    /// None while the cluster has fewer complete backups than always stay.
    horizon: Option<Horizon>,
    now_ms: u64,
}

/// Where the history begins.
#[derive(Clone, Copy)]
struct Horizon {
    /// The entry after which the archive is needed.
    archive: Index,
    /// An unfinished backup is given up if it is before both this position and this time.
    position: Position,
    time_ms: u64,
}

impl Plan {
    /// `verified` is a backup that the caller has just created. A later one then stays, but does
    /// not count: it belongs to another command, which may still withdraw it. With an `absence`,
    /// these are the points of a stack that may have been removed, and all of them can expire.
    pub async fn new(
        storage: &Storage,
        cluster: ClusterId,
        policy: &Retention,
        verified: Option<Position>,
        absence: Option<Absence>,
        now_ms: u64,
    ) -> Result<Plan, Error> {
        let (mut judged, corrupt) = read_all(storage, cluster).await?;
        let newest_corrupt = corrupt.iter().filter_map(|name| parse_name(name)).max();
        let newest = newest_corrupt.max(judged.last().map(Manifest::position));
        let absence = absence.filter(|it| newest.is_none_or(|point| point.index < it.backup.index));

        let is_judged = |backup: &Manifest| verified.is_none_or(|last| backup.position() <= last);
        let later = judged.split_off(judged.partition_point(is_judged));

        // A backup that misses objects, or is about to, must not displace an intact one.
        let inventory = Inventory::read(storage).await?;
        let mut intact = Vec::from_iter(&judged);
        intact.retain(|backup| inventory.find_missing(backup).is_none());

        let mut verdicts = BTreeMap::new();
        for backups in [&Vec::from_iter(&judged), &intact] {
            let judgement = match absence {
                Some(absence) => judge_removed(policy, &points(backups), absence),
                None => judge(policy, &points(backups), now_ms),
            };
            for (backup, verdict) in backups.iter().zip(judgement) {
                let known = verdicts.entry(backup.position()).or_insert(verdict);
                *known = verdict.max(*known);
            }
        }
        let horizon = match absence {
            Some(absence) => Some(Horizon::of_removed(absence)),
            None => Horizon::new(policy, &intact, &verdicts, now_ms),
        };

        let is_removed = |backup: &Manifest| verdicts[&backup.position()] == Verdict::Remove;
        let (removed, mut kept): (Vec<_>, Vec<_>) = judged.into_iter().partition(is_removed);
        kept.extend(later);
        Ok(Plan {
            removed,
            kept,
            corrupt,
            cluster,
            horizon,
            now_ms,
        })
    }

    /// Deletes the backups, and all objects that no other backup needs. Without the permission to
    /// delete, it fails before it has written anything.
    pub async fn carry_out(&self, storage: &Storage) -> Result<(), Error> {
        // Also if there is nothing to remove yet, so that a schedule can say that it never will.
        storage
            .delete(&format!("{}{PROBE_SUFFIX}", self.cluster))
            .await?;

        for backup in &self.removed {
            storage.delete(&backup.object_name()).await?;
        }
        removal::remove_withdrawn(storage, self.cluster).await?;

        if let Some(horizon) = self.horizon {
            log::remove_before(storage, self.cluster, horizon.archive).await?;
            records::remove_before(storage, self.cluster, horizon.archive).await?;
        }

        // If a crash comes before this, a later run takes the objects for an unfinished backup's.
        let freed = BTreeSet::from_iter(self.removed.iter().flat_map(Manifest::needed_objects));
        let is_given_up = |object: &str| {
            freed.contains(object) || backup_of(object).is_some_and(|of| self.is_given_up(&of))
        };
        removal::remove_unused(storage, self.cluster, is_given_up).await?;

        self.remove_leftovers(storage).await
    }

    /// Removes old probes, and a backup that a slow command has stored just as it lost its objects.
    async fn remove_leftovers(&self, storage: &Storage) -> Result<(), Error> {
        let mut known = BTreeSet::from_iter(self.kept.iter().map(Manifest::object_name));
        known.extend(self.corrupt.iter().cloned());

        for object in storage.list().await? {
            let is_late = !known.contains(&object.name) && self.is_given_up(&object.name);
            let probed_ms = probe_time_ms(&object.name);
            if is_late || probed_ms.is_some_and(|ms| self.now_ms.saturating_sub(ms) > HOUR_MS) {
                storage.delete(&object.name).await?;
            }
        }
        Ok(())
    }

    /// Whether it is too late for an unfinished backup of this name.
    fn is_given_up(&self, backup: &str) -> bool {
        let (Some(position), Some(horizon)) = (parse_name(backup), self.horizon) else {
            return false;
        };
        let is_old = position.time_ms.is_some_and(|ms| ms <= horizon.time_ms);
        position.cluster == self.cluster && position < horizon.position && is_old
    }
}

impl Horizon {
    fn new(
        policy: &Retention,
        intact: &[&Manifest],
        verdicts: &BTreeMap<Position, Verdict>,
        now_ms: u64,
    ) -> Option<Self> {
        let mut complete = intact.iter().filter(|backup| backup.is_complete());
        let position = complete.nth_back(last_count(policy) - 1)?.position();

        // A last copy can stay forever, so it must not hold the archive.
        let (oldest, _) = verdicts.iter().find(|(_, it)| **it == Verdict::Keep)?;

        let trusted_ms = trusted_now_ms(policy, &points(intact), now_ms);
        let time_ms = match policy.daily_ms.min(UNFINISHED_MS_MAX) {
            0 => u64::MAX,
            age_ms => trusted_ms.saturating_sub(age_ms),
        };
        Some(Horizon {
            archive: oldest.index,
            position,
            time_ms,
        })
    }

    /// No point may be left, and objects must still go after a crash between their deletions.
    fn of_removed(absence: Absence) -> Self {
        Horizon {
            archive: Index(0),
            position: absence.backup,
            time_ms: absence.now_ms.saturating_sub(UNFINISHED_MS_MAX),
        }
    }
}

fn judge_removed(policy: &Retention, points: &[Point], absence: Absence) -> Vec<Verdict> {
    let mut verdicts = judge_by_age(policy, points, absence.now_ms);
    if absence.is_recent {
        keep_newest(policy, points, &mut verdicts);
    }
    verdicts
}

/// The manifests of a cluster, oldest first, and the names of its corrupt backups. Fails if one
/// cannot be read: it may be intact, and nobody knows what it needs.
pub(crate) async fn read_all(
    storage: &Storage,
    cluster: ClusterId,
) -> Result<(Vec<Manifest>, Vec<String>), Error> {
    let (mut manifests, mut corrupt) = (Vec::new(), Vec::new());
    for backup in list(storage).await? {
        // A file that somebody has named, such as one from etcdctl, is never pruned.
        let name = backup.object.name;
        if parse_name(&name).is_none_or(|position| position.cluster != cluster) {
            continue;
        }
        match backup.manifest {
            Ok(manifest) if manifest.object_name() == name => manifests.push(manifest),
            Ok(_) | Err(Error::Corrupt { .. }) => corrupt.push(name),
            Err(_) if backup.object.bytes == 0 => corrupt.push(name),
            Err(error) => return Err(error),
        }
    }

    manifests.sort_by_key(Manifest::position);
    Ok((manifests, corrupt))
}

pub(crate) fn points(backups: &[&Manifest]) -> Vec<Point> {
    backups.iter().copied().map(point).collect()
}

fn point(backup: &Manifest) -> Point {
    let mut lacks = backup.left_out.clone();
    lacks.extend(backup.failures().into_keys());

    let images = backup.images.configs.keys();
    let mut has = BTreeSet::from_iter(images.map(|image| format!("image {image}")));
    for volume in &backup.volumes {
        let item = format!("volume {}", volume.name);
        match backup.consistent_volume(&volume.name) {
            Some(_) => has.insert(item),
            None => lacks.insert(item),
        };
    }
    if let Some(topics) = &backup.topics {
        let stored = topics.partitions.iter();
        has.extend(stored.map(|partition| format!("topic {}", partition.topic)));
        lacks.extend(topics.left_out.iter().map(|name| format!("topic {name}")));
    }

    // Hourly thinning must not take the way back from a release or a restore.
    if let Some(point) = &backup.point
        && point.reason != PointReason::Periodic
    {
        has.insert(format!("point {}", backup.index));
    }

    Point {
        time_ms: backup.time_ms,
        is_complete: backup.is_complete(),
        has,
        lacks,
    }
}

fn probe_time_ms(name: &str) -> Option<u64> {
    let (_, time_ms) = name.strip_suffix(PROBE_SUFFIX)?.split_once('-')?;
    time_ms.parse().ok()
}
