//! The operator's work on volumes: moves, exports, imports and removals.

use super::operator::Operator;
use crate::mounts::{check_replicas, wipe_storage};
use crate::workers::volume_data::{Location, VolumeData, is_orphan, places};
use crate::workers::{newest, wait_until};
use api_types::operations::*;
use api_types::params::{ARCHIVE, DUMP, FROM_OFFSET, LAST_PART, VOLUME};
use api_types::volumes::{ImportRequest, MoveRequest};
use api_types::{Call, Operation};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IteratorRandom;
use scenarios::{Failure, failure};
use scheduler::replicas::Redundancy;
use std::io::{self, Read};
use std::time::Duration;
use worker_protocol::volume::PART_BYTES_MAX;
use workloads::stacks::volumes::{Files, Write};
use workloads::stacks::{Observed, STACKS, is_own};

/// An export, with the writes that it contains.
pub(super) type Archive = (Bytes, Vec<Write>);

fn volume<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&VOLUME, name)
}

impl Operator {
    pub(super) fn data(&self) -> &VolumeData {
        &self.cluster.process_log.volumes
    }

    pub(super) fn pick_volume(&self, rng: &mut impl RngExt) -> Option<(String, Location)> {
        places(&newest(&self.cluster)).into_iter().choose(rng)
    }

    pub(super) async fn move_volume(&self, worker: &str, rng: &mut impl RngExt) -> Option<()> {
        let (name, _) = self.pick_volume(rng)?;
        self.start_move(&name, worker).await?;
        self.maybe_cancel(&name, rng).await
    }

    pub(super) async fn check_volume(&self, rng: &mut impl RngExt) -> Option<()> {
        let (name, _) = self
            .pick_volume(rng)
            .filter(|(_, place)| place.is_replicated)?;
        self.model().disturb_volumes();
        self.call(volume::<CheckVolume>(&name)).await?;
        self.maybe_cancel(&name, rng).await
    }

    async fn maybe_cancel(&self, name: &str, rng: &mut impl RngExt) -> Option<()> {
        madsim::time::sleep(Duration::from_millis(rng.random_range(0..900))).await;
        let transfer = self.call(volume::<ShowVolume>(name)).await?.volume.transfer;
        self.cancel(name, transfer.filter(|_| rng.random_bool(0.3))?.id.0)
            .await
    }

    async fn start_move(&self, name: &str, worker: &str) -> Option<()> {
        self.model().disturb_volumes();
        let (node, size_bytes) = (Some(worker.to_owned()), None);
        self.call(volume::<MoveVolume>(name).body(&MoveRequest { node, size_bytes }))
            .await
            .map(drop)
    }

    pub(super) async fn grow_volume(&self, rng: &mut impl RngExt) -> Option<()> {
        let ((name, place), state) = (self.pick_volume(rng)?, newest(&self.cluster));
        let (found, (stack, _)) = (state.fleet.view.volumes.get(&name)?, name.split_once('-')?);
        // A local volume would get a size limit, which is not simulated.
        if !place.is_replicated || found.transfer.is_some() || !self.model().is_replicated(stack) {
            return None;
        }
        let size_bytes = found.size_bytes + rng.random_range(1..1_u64 << 32);
        let request = MoveRequest {
            node: None,
            size_bytes: Some(size_bytes),
        };
        self.call(volume::<MoveVolume>(&name).body(&request))
            .await?;
        self.data().model().sizes.insert(place.dir, size_bytes);
        self.cluster
            .recorder
            .sometimes("a replicated volume was grown");
        Some(())
    }

    async fn cancel(&self, name: &str, id: u64) -> Option<()> {
        self.cancelled.borrow_mut().insert(id);
        self.call(volume::<CancelTransfer>(name).with(&ARCHIVE, id))
            .await
            .map(drop)
    }

    /// A move goes on after elections and restarts. Only a lost worker or a bad disk may end it: at
    /// either end, or at so many replicas that the volume has no quorum.
    pub(super) fn check_moves(&self, observed: &Observed) {
        let recorder = &self.cluster.recorder;
        for (id, failed) in &observed.failed_moves {
            if self.cancelled.borrow().contains(id) {
                continue;
            }

            let explains = |host: &String| observed.faults.explains_failover(host, failed.at);
            let disturbed = failed.voters.iter().filter(|host| explains(host)).count();
            let lacks_quorum = disturbed > 0 && 2 * disturbed >= failed.voters.len();
            let is_excused = lacks_quorum || failed.hosts.iter().any(explains);
            recorder.judged("no move is given up", is_excused);
            if !is_excused {
                recorder.fail(format!("move_given_up: {}", failed.why));
            }
        }
    }

    pub(super) async fn remove_volume(&self, rng: &mut impl RngExt) -> Option<()> {
        let (name, _) = self.pick_volume(rng)?;
        self.data().model().removable.insert(name.clone());
        self.call(volume::<RemoveVolume>(&name)).await.map(drop)
    }

    /// An archive must show its volume at one instant between the first request and the last.
    pub(super) async fn export(&self, rng: &mut impl RngExt) -> Option<()> {
        let (name, place) = self.pick_volume(rng)?;
        let count = self.data().model().acknowledged(&place.dir);
        let start =
            volume::<StartExport>(&name).with_some(&DUMP, rng.random_bool(0.2).then_some(true));
        let (id, mut bytes) = (self.call(start).await?.id, Vec::new());
        // Otherwise it is not known which copy the export reads.
        places(&newest(&self.cluster))
            .get(&name)
            .filter(|now| now.dir == place.dir)?;
        loop {
            let read = volume::<ReadExport>(&name).with(&ARCHIVE, id);
            let part = self
                .call(read.with(&FROM_OFFSET, bytes.len() as u64))
                .await?;
            if rng.random_bool(0.2) {
                continue; // As if the response were lost.
            }
            bytes.extend(STANDARD.decode(part.data_base64).unwrap_or_default());
            if part.last {
                break;
            }
        }
        let files = unpack(&bytes).ok();
        let writes =
            files.and_then(|files| self.data().model().exported(&place.dir, count, &files));
        let recorder = &self.cluster.recorder;
        match writes {
            Some(_) if place.is_replicated => {
                recorder.sometimes("a replicated volume was exported")
            }
            Some(_) => recorder.sometimes("a volume was exported"),
            None => recorder.fail(failure!(
                VolumeData,
                "export_differs: {place:?} never had these files"
            )),
        }
        self.archive.replace(Some((bytes.into(), writes?)));
        Some(())
    }

    /// Replaces the files of a volume by the last export of any volume.
    pub(super) async fn import(&self, rng: &mut impl RngExt) -> Option<()> {
        if self.archive.borrow().is_none() {
            self.export(rng).await?;
        }
        let ((bytes, writes), (name, _)) = (self.archive.take()?, self.pick_volume(rng)?);
        self.model().disturb_volumes();
        let request = ImportRequest {
            replace: true,
            ..ImportRequest::default()
        };
        let id = self
            .call(volume::<StartImport>(&name).body(&request))
            .await?
            .id;
        self.data().model().import(format!("{name}.{id}"), writes);
        let mut offset = 0;
        while offset < bytes.len() {
            let end = bytes
                .len()
                .min(offset + rng.random_range(1..=bytes.len().min(PART_BYTES_MAX)));
            let write = volume::<WriteImport>(&name).with(&ARCHIVE, id);
            let write = write
                .with(&FROM_OFFSET, offset as u64)
                .with(&LAST_PART, end == bytes.len());
            let write = write.body(&bytes.slice(offset..end));
            for _ in 0..rng.random_range(1..=2) {
                if self.call(write.clone()).await.is_none() || rng.random_bool(0.03) {
                    return self.cancel(&name, id).await;
                }
            }
            offset = end;
        }
        self.cluster.recorder.sometimes("a volume was imported");
        self.uploaded.borrow_mut().insert(id);
        Some(())
    }

    /// In some runs, two machines lose their replicas once all are current and idle. So the model
    /// excuses nothing after the promotion. The error makes the cluster settle again.
    pub(super) fn wipe_replicas(&self) -> Result<(), Failure> {
        let (cluster, plan) = (&self.cluster, &self.cluster.plan);
        if !plan.generated.replicated_volumes || self.has_wiped_replicas.get().is_some() {
            return Ok(());
        }
        check_replicas(cluster)?;
        let rng = &mut self.rng();
        // The last replica could have corruption that nobody has found yet.
        let wipes = rng.random_bool(plan.scenario.workload.generated.promotions)
            && !plan.steps.iter().any(|planned| planned.is_destructive());
        self.has_wiped_replicas.set(Some(wipes));
        if !wipes {
            return Ok(());
        }
        self.model().disturb_volumes();
        for set in newest(cluster).fleet.view.replica_sets.values() {
            cluster.recorder.volume_lost(set.group);
        }
        for host in cluster.worker_names().into_iter().sample(rng, 2) {
            wipe_storage(cluster, &host);
        }
        Err(failure!("two machines have just lost their replicas"))
    }

    /// A volume that was founded while a machine was down has two voters, and a lost disk takes its
    /// quorum. The other replica has all acknowledged writes, so the model excuses nothing.
    async fn promote_lone_replicas(&self) {
        let is_wiped = self.has_wiped_replicas.get() == Some(true);
        let lost = || {
            let state = newest(&self.cluster);
            let view = &state.fleet.view;
            let sets = view
                .volumes
                .values()
                .filter_map(|volume| view.replica_set(volume));
            let lost = sets.filter(|set| {
                (is_wiped || set.voters.len() == 2) && view.redundancy(set) == Redundancy::Lost
            });
            Vec::from_iter(lost.map(|set| set.volume.clone()))
        };
        // The managers may not know of a third voter yet.
        wait_until(&self.cluster, Duration::from_secs(20), || {
            is_wiped || lost().is_empty()
        })
        .await;
        for name in lost() {
            self.model().disturb_volumes();
            self.cluster
                .recorder
                .sometimes("a lone replica was promoted");
            let line = format!("volume promote {name} --lose-writes");
            crate::cluster::operator::run(&self.cluster, &line).await;
        }
    }

    pub(super) async fn repair_volumes(&self) -> Option<()> {
        let state = newest(&self.cluster);
        let view = &state.fleet.view;
        for volume in view.volumes.values().filter(|volume| is_own(&volume.name)) {
            // The leader would wait five minutes for the rest.
            if let Some(import) = volume.transfer.filter(|transfer| transfer.is_import)
                && !self.uploaded.borrow().contains(&import.copy.0)
            {
                self.cancel(&volume.name, import.copy.0).await?;
            }
        }
        for name in view.volumes.keys().filter(|name| is_own(name)) {
            if is_orphan(&state, name) {
                self.data().model().removable.insert(name.clone());
                self.call(volume::<RemoveVolume>(name)).await?;
            }
        }
        self.promote_lone_replicas().await;
        // While no service mounts two volumes together, one can move without the other.
        for stack in STACKS {
            let db = state.fleet.service(&format!("{stack}-db"));
            let mounts = db.iter().flat_map(|db| &db.current.spec.volumes);
            let volumes = mounts.filter_map(|mount| view.volumes.get(&mount.volume));
            let homes = volumes.filter(|volume| volume.transfer.is_none() && !volume.is_replicated);
            let homes = Vec::from_iter(homes.filter_map(|it| Some((&it.name, it.worker?))));
            if let [(name, from), (_, to)] = homes[..]
                && from != to
            {
                self.start_move(name, &view.worker_name(to)).await?;
            }
        }
        Some(())
    }
}

pub(super) fn unpack(archive: &[u8]) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let (mut path, mut contents) = (entry.path()?.display().to_string(), Vec::new());
            entry.read_to_end(&mut contents)?;
            for record in entry.pax_extensions()?.into_iter().flatten() {
                let record = record?;
                if record.key_bytes() == b"GNU.sparse.name" {
                    path = String::from_utf8_lossy(record.value_bytes()).into_owned();
                    contents = fill_holes(&contents).ok_or(io::ErrorKind::InvalidData)?;
                }
            }
            files.insert(path.replace("./", ""), contents);
        }
    }
    Ok(files)
}

/// GNU tar's sparse format 1.0: lines with the number of extents and the offset and length of each,
/// padded to a block, and then their data.
fn fill_holes(stored: &[u8]) -> Option<Vec<u8>> {
    let (mut lines, mut map_bytes) = (stored.split(|byte| *byte == b'\n'), 0_usize);
    let mut number = || -> Option<usize> {
        let line = lines.next()?;
        map_bytes += line.len() + 1;
        std::str::from_utf8(line).ok()?.parse().ok()
    };
    let mut extents = Vec::new();
    for _ in 0..number()? {
        extents.push((number()?, number()?));
    }
    let (mut data, mut contents) = (stored.get(map_bytes.next_multiple_of(512)..)?, Vec::new());
    for (offset, length) in extents {
        contents.resize(offset, 0);
        contents.extend_from_slice(data.split_off(..length)?);
    }
    Some(contents)
}
