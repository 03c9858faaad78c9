//! Reads the volumes of a backup: to verify them, or to bring them back.

use super::fetch::find;
use super::volumes::{check_known, has_lost_its_slot, list_specs};
use super::{Repository, consumers, reason};
use crate::volumes::{Export, ExportMethod, Import};
use crate::{Progress, local};
use api_types::Call;
use api_types::operations::ListVolumes;
use api_types::volumes::{ImportRequest, VolumeInfo};
use backup::Manifest;
use backup::archive::manifests_of;
use backup::fetched::Until;
use backup::tar_objects::TarObjects;
use backup::volumes::StoredVolume;
use client::remote::{Error, Remote};
use futures::future::try_join;
use repository::{Reader, SegmentData};
use service::Spec;
use std::collections::BTreeMap;
use worker_protocol::segments::SEGMENT_BYTES_MAX;
use worker_protocol::volume::{ARCHIVE_END, IMAGE_END, image_record};

/// A volume in a backup, in the form that an import takes.
pub enum VolumeReader<'a> {
    Snapshot(Box<Reader>),
    /// From version 0.2.
    Archive(Box<TarObjects<'a>>, &'a StoredVolume),
    Ended,
}

impl<'a> VolumeReader<'a> {
    /// `name` is that of the backup.
    pub async fn open(
        repository: &'a Repository,
        backup: &Manifest,
        name: &'a str,
        stored: &'a StoredVolume,
    ) -> Result<Self, backup::Error> {
        let Some(snapshot) = stored.snapshot else {
            let objects = TarObjects::new(&repository.storage, name, &stored.name);
            return Ok(VolumeReader::Archive(Box::new(objects), stored));
        };

        let repository = repository.volumes().open(backup, &stored.name)?;
        let reader = Reader::open(&repository, snapshot.id).await?;
        Ok(VolumeReader::Snapshot(Box::new(reader)))
    }

    /// The next parts, verified. Empty after the last one.
    pub async fn next_parts(&mut self) -> Result<Vec<Vec<u8>>, backup::Error> {
        let reader = match self {
            VolumeReader::Snapshot(reader) => reader,
            VolumeReader::Archive(objects, stored) => {
                return Ok(Vec::from_iter(objects.read(stored).await?.map(Vec::from)));
            }
            VolumeReader::Ended => return Ok(Vec::new()),
        };

        let segments = Box::pin(reader.next_segments()).await?;
        let image_bytes = reader.image_bytes();
        if segments.is_empty() {
            *self = VolumeReader::Ended;
            return Ok(vec![
                image_bytes.map_or(ARCHIVE_END, |_| IMAGE_END).to_vec(),
            ]);
        }

        let parts = segments.into_iter().map(|segment| match image_bytes {
            None => segment.data,
            Some(image_bytes) => record_of(&segment, image_bytes),
        });
        Ok(parts.collect())
    }
}

/// The last extent may reach beyond the device, with zeros.
pub(super) fn record_of(segment: &SegmentData, image_bytes: u64) -> Vec<u8> {
    let offset = segment.number * SEGMENT_BYTES_MAX as u64 + segment.offset;
    let len = (image_bytes - offset).min(segment.data.len() as u64);
    image_record(offset, &segment.data[..len as usize])
}

/// An error for each corrupt volume or image layer.
pub async fn verify(repository: &Repository, manifest: &Manifest) -> Vec<String> {
    let name = manifest.object_name();
    let volumes = manifest.volumes.iter().map(|stored| (&name, stored));
    let layers = manifest.images.layers.values();
    let all = Vec::from_iter(volumes.chain(layers.map(|layer| (&layer.backup, &layer.archive))));

    let mut errors = Vec::new();
    for (backup, stored) in all {
        let reading = async {
            let mut reader = VolumeReader::open(repository, manifest, backup, stored).await?;
            while !reader.next_parts().await?.is_empty() {}
            Ok::<_, backup::Error>(())
        };
        errors.extend(reading.await.err().map(|error| error.to_string()));
    }
    errors
}

/// Brings the volumes of a backup into a running cluster.
pub struct Restore<'a> {
    pub remote: &'a Remote,
    pub repository: &'a Repository,
    /// Empty: all.
    pub volumes: Vec<String>,
    /// Whether those that still have files get the old ones.
    pub replace: bool,
    /// The volume that gets the files, instead of the only one in `volumes`.
    pub into: Option<String>,
    pub progress: Progress<'a>,
}

/// A copy in a backup, and the volume that gets its files.
struct Target<'a> {
    backup: &'a Manifest,
    stored: &'a StoredVolume,
    name: &'a str,
    /// None if the cluster has no such volume.
    now: Option<&'a VolumeInfo>,
}

impl Restore<'_> {
    /// Returns what has become of each volume, also of lost ones that the backup lacks.
    ///
    /// Scheduled backups go on after a machine has died, or a volume was removed. So a volume that
    /// has failed, or that is named and missing, comes from the last earlier backup that has it.
    pub async fn run(
        &self,
        backup: Option<String>,
    ) -> Result<BTreeMap<String, Result<String, String>>, Error> {
        if self.into.is_some() && self.volumes.len() != 1 {
            return Err(Error::usage("--into needs exactly one --volume", ""));
        }
        // Live files are never overwritten from another backup than the named one.
        let is_exact = backup.is_some() && self.replace;
        let storage = &self.repository.storage;
        let found = find(storage, backup, Until::default()).await?;
        let manifest = found.manifest.map_err(local)?;

        // Newest first.
        let mut candidates = vec![manifest.clone()];
        if !is_exact {
            let mut earlier = manifests_of(storage, manifest.cluster)
                .await
                .map_err(local)?;
            earlier.retain(|other| other.position() < manifest.position());
            earlier.sort_by_key(Manifest::position);
            candidates.extend(earlier.into_iter().rev());
        }

        let names_in =
            |backup: &Manifest| Vec::from_iter(backup.volumes.iter().map(|it| it.name.clone()));
        let known = Vec::from_iter(candidates.iter().flat_map(names_in));
        let owner = if is_exact {
            "this backup"
        } else {
            "the storage"
        };
        check_known(&self.volumes, &known, owner)?;
        let wanted = match self.volumes.as_slice() {
            [] => names_in(&manifest),
            names => names.to_vec(),
        };

        let present = self
            .remote
            .list(Call::<ListVolumes>::new())
            .await?
            .0
            .volumes;
        let specs = list_specs(self.remote).await?;
        let mut results = BTreeMap::new();
        for VolumeInfo {
            name, worker_path, ..
        } in present
            .iter()
            .filter(|volume| is_lost(volume) && self.volumes.is_empty())
            .filter(|volume| !has_lost_its_slot(volume, &specs))
        {
            let why = match worker_path {
                Some(path) => format!(
                    "it refers to {path}, which is not in any backup: restore that path manually; \
                     if its worker was removed, then run: seaworthy volume rm {name}"
                ),
                None => format!(
                    "lost, and not in the backup; to start without its files: seaworthy volume import {name} --empty"
                ),
            };
            results.insert(name.clone(), Err(why));
        }

        let mut targets = Vec::new();
        for wanted in &wanted {
            let (backup, stored) = newest_copy(&candidates, wanted).expect("its name is known");
            let name = self.into.as_ref().unwrap_or(wanted);
            targets.push(Target {
                backup,
                stored,
                name,
                now: present.iter().find(|volume| volume.name == *name),
            });
        }

        // Before any import, because the first restored volume may already start a consumer.
        let mut refusals = Box::pin(self.rewind_consumers(&targets, &specs)).await;
        for target in &targets {
            let result = match refusals.remove(target.name) {
                Some(refusal) => Err(refusal),
                None => Box::pin(self.restore(target, &specs)).await,
            };
            let result = result.map_err(|error| reason(&error));
            results.insert(target.name.to_owned(), result);
        }
        Ok(results)
    }

    /// Returns the volumes that must stay as they are, each with the reason.
    async fn rewind_consumers(
        &self,
        targets: &[Target<'_>],
        specs: &[Spec],
    ) -> BTreeMap<String, Error> {
        let mut refusals = BTreeMap::new();
        let mut written_from = None;
        for target in targets {
            let is_written = self.kept_on(target).is_none()
                && target.stored.error.is_none()
                && !target.now.is_some_and(|now| has_lost_its_slot(now, specs));
            if !is_written {
                continue;
            }

            match self.rewind_consumers_of(target, specs).await {
                Ok(()) => written_from = Some(target.backup),
                Err(error) => _ = refusals.insert(target.name.to_owned(), error),
            }
        }

        if let Some(backup) = written_from
            && let Some(warning) = consumers::warn_of_other_groups(self.remote, backup).await
        {
            (self.progress)(&warning);
        }
        refusals
    }

    async fn rewind_consumers_of(&self, target: &Target<'_>, specs: &[Spec]) -> Result<(), Error> {
        let Target {
            backup, name, now, ..
        } = *target;
        let is_in_use = now.is_some_and(|now| !is_lost(now) && !now.tasks.is_empty());

        for stack in consumers::consuming_stacks(name, now, specs, backup) {
            if consumers::rewind(self.remote, self.repository, backup, &stack, is_in_use).await? {
                (self.progress)(&format!(
                    "the consumer groups of stack {stack} go back with volume {name}, and may \
                     read records again"
                ));
            }
        }
        Ok(())
    }

    /// The worker of a volume whose present files stay.
    fn kept_on<'t>(&self, target: &Target<'t>) -> Option<&'t String> {
        let now = target.now.filter(|_| !self.replace)?;
        let has_files = now.copy.is_some() && !is_lost(now);
        now.node.as_ref().filter(|_| has_files)
    }

    async fn restore(&self, target: &Target<'_>, specs: &[Spec]) -> Result<String, Error> {
        let Target {
            backup: manifest,
            stored,
            name,
            now,
        } = *target;
        let (backup, replace) = (manifest.object_name(), self.replace);
        let flags = format!("--volume {} --replace", stored.name);
        if let Some(node) = self.kept_on(target) {
            // An export that is never read only checks that the files exist.
            return match Export::start(self.remote, name, ExportMethod::Dump, None).await {
                Ok(_) => Ok(format!("kept as it is on {node}; to overwrite it: {flags}")),
                Err(error) => Err(local(format!(
                    "{}; if its files are permanently lost, use {flags}",
                    reason(&error)
                ))),
            };
        }
        if let Some(why) = &stored.error {
            let has_it = |other: &StoredVolume| other.name == stored.name && other.error.is_none();
            let all = manifests_of(&self.repository.storage, manifest.cluster)
                .await
                .map_err(local)?;
            let others = all
                .into_iter()
                .filter(|other| other.volumes.iter().any(has_it));
            let newest = others.max_by_key(Manifest::position);
            let other = newest.map_or("no other one".to_owned(), |other| other.object_name());
            return Err(local(format!("not in this backup ({why}); {other} has it")));
        }
        if now.is_some_and(|now| has_lost_its_slot(now, specs)) {
            return Err(local(format!(
                "its worker was removed, and its service has a new volume on each other one: \
                 choose one in `seaworthy volume ls`, and use {flags} --into NAME"
            )));
        }
        (self.progress)(&format!("restoring volume {name} ..."));
        let request = ImportRequest {
            replace,
            ..ImportRequest::default()
        };
        let importing = import(
            self.remote,
            self.repository,
            manifest,
            stored,
            name,
            request,
        );
        let node = Box::pin(importing).await?.node.unwrap_or_default();
        let age_s = self.remote.clock.wall_ms().saturating_sub(manifest.time_ms) / 1_000;
        let (hours, minutes) = (age_s / 3_600, age_s / 60 % 60);
        let done = format!("restored on {node} from {backup}, which is {hours}h {minutes}m old");
        Ok(match stored.changed_files {
            0 => done,
            count => format!("{done}; WARNING: {count} files had changed during the backup"),
        })
    }
}

/// Gives the files of `stored` to the volume `name`. It keeps its old ones until all have arrived.
pub async fn import(
    remote: &Remote,
    repository: &Repository,
    manifest: &Manifest,
    stored: &StoredVolume,
    name: &str,
    mut request: ImportRequest,
) -> Result<VolumeInfo, Error> {
    let backup = manifest.object_name();
    let opening = VolumeReader::open(repository, manifest, &backup, stored);
    let mut reader = opening.await.map_err(local)?;
    let mut parts = reader.next_parts().await.map_err(local)?;

    request.image_bytes = stored.snapshot.and_then(|snapshot| snapshot.image_bytes);
    let mut import = Import::start(remote, name, &request).await?;
    let writing = async {
        while !parts.is_empty() {
            let uploading = async {
                for part in &parts {
                    import.write(part).await?;
                }
                Ok(())
            };
            let downloading = async { reader.next_parts().await.map_err(local) };
            parts = try_join(uploading, downloading).await?.1;
        }
        Ok(())
    };
    let written = writing.await;
    import.finish(written).await
}

/// The first of `backups` that has the volume `name`, or else the first in which it has failed.
pub fn newest_copy<'a>(
    backups: &'a [Manifest],
    name: &str,
) -> Option<(&'a Manifest, &'a StoredVolume)> {
    let consistent = |backup: &'a Manifest| Some((backup, backup.consistent_volume(name)?));
    let any = |backup: &'a Manifest| {
        let stored = backup.volumes.iter().find(|volume| volume.name == name)?;
        Some((backup, stored))
    };
    (backups.iter().find_map(consistent)).or_else(|| backups.iter().find_map(any))
}

pub(super) fn is_lost(volume: &VolumeInfo) -> bool {
    volume.lost || volume.node_removed
}
