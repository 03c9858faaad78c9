//! Backups of volumes, into one storage for the whole run, so that each builds on earlier ones.
//!
//! Commands are killed at random, the storage fails, two backups run at once, and a pruner runs
//! beside them. Every volume of every listed backup must show the files that it had at one instant
//! while that backup ran, and must keep showing them.

use super::operator::Operator;
use super::transfers::unpack;
use crate::cluster::shell::{STORAGE, Shell};
use crate::mounts::files_in_image;
use crate::recovery::storage::MemoryStorage;
use crate::recovery::{open_with_keys, run_until};
use crate::workers::newest;
use crate::workers::volume_data::{Location, places};
use backup::Manifest;
use backup::volumes::StoredVolume;
use madsim::time::sleep;
use operator::backups::Repository;
use operator::backups::restore_volumes::VolumeReader;
use rand::RngExt;
use rand::seq::IteratorRandom;
use rand_chacha::ChaCha8Rng;
use scenarios::{Failure, failure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use workloads::stacks::volumes::{Files, Write};

/// A command is killed after this time.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct VolumeBackups {
    storage: MemoryStorage,
    /// The names of the backups that were judged.
    seen: BTreeSet<String>,
    /// What each volume of a listed backup must restore to, by backup and volume.
    points: BTreeMap<(String, String), Point>,
}

struct Point {
    files: Files,
    writes: Vec<Write>,
}

/// Where each volume was when a round began, and how many of its writes were acknowledged.
type Before = BTreeMap<String, (Location, usize)>;

impl Operator {
    /// Takes a few backups, and then perhaps restores a volume.
    pub(super) async fn back_up(&self, rng: &mut ChaCha8Rng) -> Option<()> {
        let mut backups = self.backups.take().unwrap_or_else(|| VolumeBackups {
            storage: MemoryStorage::new(self.cluster.world.stream("stacks.storage")),
            seen: BTreeSet::new(),
            points: BTreeMap::new(),
        });
        backups.storage.set_latency(3);

        let working = async {
            for _ in 0..rng.random_range(1..=3) {
                self.run_round(&mut backups, rng).await?;
                sleep(Duration::from_millis(rng.random_range(0..400))).await;
            }
            self.judge(&mut backups, None).await?;
            self.restore(&mut backups, rng).await
        };

        // Backups that could not be judged are no basis for later ones.
        Box::pin(working).await?;
        self.backups.replace(Some(backups));
        Some(())
    }

    async fn run_round(&self, backups: &mut VolumeBackups, rng: &mut ChaCha8Rng) -> Option<()> {
        let before = self.before();
        let storage = &backups.storage;
        let keep = rng.random_range(1..=2);
        let policy = format!("--keep-last {keep} --keep-daily 0s");
        let create = create_command(&before)?;

        let mut commands = vec![format!("{create} {policy}")];
        if rng.random_bool(0.25) {
            commands.push(create);
        }
        if rng.random_bool(0.4) {
            commands.push(format!("backup prune {STORAGE} {policy}"));
        }

        let running = commands.iter().map(|line| {
            let delay = Duration::from_millis(rng.random_range(0..150));
            let limit = if rng.random_bool(0.2) {
                Duration::from_millis(rng.random_range(0..500))
            } else {
                COMMAND_TIMEOUT
            };
            async move {
                sleep(delay).await;
                self.run_command(storage, line, limit).await
            }
        });
        let running = Vec::from_iter(running);
        storage.fail(if rng.random_bool(0.2) { 0.02 } else { 0.0 });
        let outputs = futures::future::join_all(running).await;
        storage.fail(0.0);

        let listed = self.judge(backups, Some(&before)).await?;
        self.check_complete(&listed, &outputs.into_iter().flatten().collect::<String>());
        Some(())
    }

    /// A backup that misses a volume stores the others, but its command must not succeed.
    fn check_complete(&self, listed: &[Manifest], successes: &str) {
        let recorder = &self.cluster.recorder;
        for backup in listed.iter().filter(|backup| !backup.is_complete()) {
            recorder.sometimes("a backup missed a volume");
            let name = backup.object_name();
            if successes
                .lines()
                .any(|line| line.split_whitespace().eq(["backup", &name]))
            {
                recorder.fail(failure!(
                    RestoreComplete,
                    "backup_incomplete: the command has succeeded, but {name} lacks {:?}",
                    backup.failures()
                ));
            }
        }
    }

    /// Judges the new backups, which began after `before`; or without it, those judged earlier.
    /// Returns the listed backups.
    async fn judge(
        &self,
        backups: &mut VolumeBackups,
        before: Option<&Before>,
    ) -> Option<Vec<Manifest>> {
        let repository = open_with_keys(&self.cluster, &backups.storage, COMMAND_TIMEOUT).await?;
        let listed = backup::archive::list(&repository.storage).await.ok()?;
        let listed = Vec::from_iter(listed.into_iter().filter_map(|backup| backup.manifest.ok()));
        let names = BTreeSet::from_iter(listed.iter().map(Manifest::object_name));

        let count = backups.points.len();
        backups
            .points
            .retain(|(backup, _), _| names.contains(backup));
        if backups.points.len() < count {
            self.cluster
                .recorder
                .sometimes("the backup of a volume was pruned");
        }

        for backup in &listed {
            let name = backup.object_name();
            let is_new = backups.seen.insert(name.clone());

            // Its command was killed before it could notice that, and withdraw it.
            let missing = backup::removal::find_missing(&repository.storage, backup).await;
            if is_new && missing.ok()?.is_some() {
                continue;
            }

            for stored in backup
                .volumes
                .iter()
                .filter(|stored| stored.error.is_none())
            {
                let key = (name.clone(), stored.name.clone());
                let judged = match (before, backups.points.get(&key)) {
                    (Some(before), _) if is_new => {
                        let point = self.judge_new(&repository, backup, stored, before).await;
                        point.map(|point| backups.points.extend(point.map(|point| (key, point))))
                    }
                    (None, Some(point)) => {
                        check_unchanged(&repository, backup, stored, point).await
                    }
                    _ => Ok(()),
                };
                if let Err(failure) = judged {
                    self.cluster.recorder.fail(failure);
                    return None;
                }
            }
        }
        Some(listed)
    }

    /// None if it is not known which copy of the volume the backup has read.
    async fn judge_new(
        &self,
        repository: &Repository,
        backup: &Manifest,
        stored: &StoredVolume,
        before: &Before,
    ) -> Result<Option<Point>, Failure> {
        let now = self.before();
        let is_unmoved = |(place, _): &&(Location, usize)| {
            now.get(&stored.name)
                .is_some_and(|(other, _)| other.dir == place.dir)
        };
        let Some((place, count)) = before.get(&stored.name).filter(is_unmoved) else {
            return Ok(None);
        };

        let files = read_files(repository, backup, stored).await?;
        let writes = self.data().model().exported(&place.dir, *count, &files);
        let name = backup.object_name();
        let writes = writes.ok_or_else(|| {
            failure!(
                VolumeData,
                "backup_differs: {place:?} never had the files in {name}"
            )
        })?;

        let recorder = &self.cluster.recorder;
        match stored.snapshot.and_then(|snapshot| snapshot.image_bytes) {
            Some(_) => recorder.sometimes("a replicated volume was backed up"),
            None => recorder.sometimes("a local volume was backed up"),
        }
        Ok(Some(Point { files, writes }))
    }

    /// Restores a volume, perhaps into another one. A corrupt backup must not reach the disk.
    async fn restore(&self, backups: &mut VolumeBackups, rng: &mut ChaCha8Rng) -> Option<()> {
        let Some(((backup, name), point)) = backups.points.iter().choose(rng) else {
            return Some(());
        };
        let (into, _) = self.pick_volume(rng)?;
        let storage = &backups.storage;
        let packs = storage.names("").into_iter();
        let pack = packs
            .filter(|pack| pack.contains(&format!("/{name}/data/")))
            .choose(rng);
        let corrupt = pack.filter(|_| rng.random_bool(0.25));
        if let Some(pack) = &corrupt {
            storage.damage(pack);
        }

        self.model().disturb_volumes();
        self.data()
            .model()
            .restored
            .insert(into.clone(), point.writes.clone());
        let line = format!(
            "backup restore-volumes {backup} {STORAGE} --volume {name} --into {into} --replace"
        );
        storage.fail(if rng.random_bool(0.2) { 0.05 } else { 0.0 });
        if self
            .run_command(storage, &line, COMMAND_TIMEOUT)
            .await
            .is_some()
        {
            self.cluster
                .recorder
                .sometimes("a volume was restored from a backup");
        }
        storage.fail(0.0);

        match corrupt {
            Some(_) => self.heal(backups).await,
            None => Some(()),
        }
    }

    /// A full backup must not inherit corruption. Earlier backups may keep it, so the storage is
    /// given up afterwards.
    async fn heal(&self, backups: &mut VolumeBackups) -> Option<()> {
        let before = self.before();
        let line = format!("{} --full", create_command(&before)?);
        self.run_command(&backups.storage, &line, COMMAND_TIMEOUT)
            .await?;

        self.judge(backups, Some(&before)).await?;
        self.cluster
            .recorder
            .sometimes("a backup replaced a corrupt pack");
        None
    }

    fn before(&self) -> Before {
        let places = places(&newest(&self.cluster)).into_iter();
        let counted = places.map(|(name, place)| {
            let count = self.data().model().acknowledged(&place.dir);
            (name, (place, count))
        });
        counted.collect()
    }

    /// Returns the output if the command has succeeded.
    async fn run_command(
        &self,
        storage: &MemoryStorage,
        line: &str,
        limit: Duration,
    ) -> Option<String> {
        let shell = Shell::new(&[&self.cluster], storage.open());
        let printed = run_until(&self.cluster, &shell, line, sleep(limit)).await;
        printed.ok().map(|printed| printed.text)
    }
}

/// None if there is no volume.
fn create_command(volumes: &Before) -> Option<String> {
    let flags = volumes.keys().map(|name| format!(" --volume {name}"));
    let flags = Some(String::from_iter(flags)).filter(|flags| !flags.is_empty())?;
    Some(format!(
        "backup create {STORAGE} --without-topics --without-secrets{flags}"
    ))
}

async fn check_unchanged(
    repository: &Repository,
    backup: &Manifest,
    stored: &StoredVolume,
    point: &Point,
) -> Result<(), Failure> {
    if read_files(repository, backup, stored).await? != point.files {
        let name = backup.object_name();
        return Err(failure!(
            VolumeData,
            "backup_differs: {} has changed in {name}",
            stored.name
        ));
    }
    Ok(())
}

pub(super) async fn read_files(
    repository: &Repository,
    backup: &Manifest,
    stored: &StoredVolume,
) -> Result<Files, Failure> {
    let name = backup.object_name();
    let reading = async {
        let mut reader = VolumeReader::open(repository, backup, &name, stored).await?;
        let mut all = Vec::new();
        loop {
            match reader.next_parts().await? {
                parts if parts.is_empty() => return Ok::<_, backup::Error>(all),
                parts => all.extend(parts),
            }
        }
    };
    let unreadable = |why: &dyn std::fmt::Display| {
        failure!(
            RestoreComplete,
            "backup_unreadable: {} in {name}: {why}",
            stored.name
        )
    };
    let parts = Box::pin(reading)
        .await
        .map_err(|error| unreadable(&error))?;

    match stored.snapshot.and_then(|snapshot| snapshot.image_bytes) {
        Some(_) => files_in_image(&parts).ok_or_else(|| unreadable(&"its file system is corrupt")),
        None => unpack(&parts.concat()).map_err(|error| unreadable(&error)),
    }
}
