//! Copies volumes to their repositories.

use super::{Repository, reason};
use crate::local;
use crate::volumes::{Export, ExportMethod};
use backup::Manifest;
use backup::archive::manifests_of;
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
    /// The cluster's other backups, oldest first.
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
        let earlier = manifests_of(&repository.storage, backup.cluster).await;
        let mut earlier = earlier.map_err(local)?;
        earlier.sort_by_key(Manifest::position);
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
        let dir = repository_dir(&self.backup, name);
        let candidates = self.earlier.iter().rev();
        let mut volumes = candidates
            .filter(|other| repository_dir(other, name) == dir)
            .flat_map(|other| &other.volumes);
        volumes.find_map(|volume| Some(volume.snapshot.filter(|_| volume.name == name)?.id))
    }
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
