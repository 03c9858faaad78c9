//! Copies volumes to their repositories.

use super::{Repository, reason};
use crate::local;
use crate::volumes::{Export, ExportMethod};
use backup::Manifest;
use backup::archive::newest_manifests;
use backup::volumes::{Repositories, StoredVolume, VolumeSnapshot, repository_dir};
use client::remote::{Error, Remote};
use repository::{Id, Options, Writer};
use std::time::Duration;

/// What changes during the live pass is staged while the writers are frozen. So a pass that took
/// longer than this is followed by another, which has less to do.
const LIVE_PASS_MAX: Duration = Duration::from_secs(10);
const LIVE_ROUNDS_MAX: u32 = 3;

pub(super) struct Copier<'a> {
    remote: &'a Remote,
    repositories: Repositories<'a>,
    /// The new backup. Its volumes have only their names.
    backup: Manifest,
    /// The cluster's other backups as far as they have parents, newest first.
    earlier: Vec<Manifest>,
    verifies_all: bool,
}

/// A volume that is being copied.
struct VolumeCopy {
    /// Its index in the manifest.
    at: usize,
    export: Export,
    writer: Writer,
}

impl<'a> Copier<'a> {
    pub(super) async fn new(
        remote: &'a Remote,
        repository: &'a Repository,
        backup: &Manifest,
        verifies_all: bool,
    ) -> Result<Self, Error> {
        let mut orphans = Vec::from_iter(backup.volumes.iter().map(|volume| &volume.name));
        let has_last_parent = |other: &Manifest| {
            orphans.retain(|name| snapshot_in(other, backup, name).is_none());
            orphans.is_empty()
        };
        let earlier = newest_manifests(&repository.storage, backup.cluster, has_last_parent);
        let earlier = earlier.await.map_err(local)?;
        Ok(Copier {
            remote,
            repositories: repository.volumes(),
            backup: backup.clone(),
            earlier,
            verifies_all,
        })
    }

    /// Stores the `volumes` with the indexes `group` as of one instant, and records each result.
    /// Returns whether all have succeeded.
    pub(super) async fn copy_group(
        &self,
        volumes: &mut [StoredVolume],
        group: &[usize],
        method: ExportMethod,
    ) -> bool {
        // A check of a repository can take long, and a worker ends an export that is idle.
        let mut writers = Vec::new();
        for &at in group {
            volumes[at] = StoredVolume::new(&volumes[at].name);
            match Box::pin(self.begin(&volumes[at].name)).await {
                Ok(writer) => writers.push((at, writer)),
                Err(error) => volumes[at].error = Some(error.to_string()),
            }
        }

        let mut copies: Vec<VolumeCopy> = Vec::new();
        for (at, writer) in writers {
            let first = copies.first().map(|copy| &copy.export);
            match Export::start(self.remote, &volumes[at].name, method, first).await {
                Ok(export) => copies.push(VolumeCopy { at, export, writer }),
                Err(error) => volumes[at].error = Some(reason(&error)),
            }
        }

        for round in 0..LIVE_ROUNDS_MAX {
            let began = self.remote.clock.now();
            copies = store_live(copies, round, volumes).await;
            if self.remote.clock.now().since(began) <= LIVE_PASS_MAX {
                break;
            }
        }

        for VolumeCopy { at, export, writer } in copies {
            match Box::pin(writer.finish(&export)).await {
                Ok(written) => record(&mut volumes[at], &written),
                Err(error) => volumes[at].error = Some(error.to_string()),
            }
            export.release().await;
        }
        group.iter().all(|at| volumes[*at].error.is_none())
    }

    async fn begin(&self, name: &str) -> Result<Writer, backup::Error> {
        let options = Options {
            parent: self.parent(name),
            time_ms: self.backup.time_ms,
            backup: self.backup.object_name(),
            verifies_all: self.verifies_all,
        };
        self.repositories.claim(&options.backup, name).await?;

        let repository = self.repositories.open(&self.backup, name)?;
        Ok(Writer::begin(&repository, options).await?)
    }

    /// The newest snapshot in the same repository that a manifest names. Only those are confirmed.
    fn parent(&self, name: &str) -> Option<Id> {
        let mut earlier = self.earlier.iter();
        earlier.find_map(|other| snapshot_in(other, &self.backup, name))
    }
}

/// The snapshot of the volume `name` in `other`, if it is in the repository that `new` uses.
fn snapshot_in(other: &Manifest, new: &Manifest, name: &str) -> Option<Id> {
    let volume = other.volumes.iter().find(|volume| volume.name == name)?;
    let is_same = repository_dir(other, name) == repository_dir(new, name);
    Some(volume.snapshot.filter(|_| is_same)?.id)
}

/// Returns the copies that have not failed.
async fn store_live(
    copies: Vec<VolumeCopy>,
    round: u32,
    volumes: &mut [StoredVolume],
) -> Vec<VolumeCopy> {
    let mut left = Vec::new();
    for mut copy in copies {
        copy.export.round = round;
        match Box::pin(copy.writer.store_live(&copy.export)).await {
            Ok(()) => left.push(copy),
            Err(error) => {
                volumes[copy.at].error = Some(error.to_string());
                copy.export.release().await;
            }
        }
    }
    left
}

fn record(volume: &mut StoredVolume, written: &repository::Written) {
    volume.bytes = written.bytes;
    volume.pause_ms = Some(written.pause_ms);
    volume.snapshot = Some(VolumeSnapshot {
        id: written.snapshot,
        added_bytes: written.added_bytes,
        image_bytes: written.image_bytes,
        lost_blobs: written.lost_blobs,
    });
}
