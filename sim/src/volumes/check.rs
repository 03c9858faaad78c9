//! The rules for flushes, leases, attaches and the files of replicas.

use super::machine::storage_dir;
use super::{BLOCK, REGION_BLOCKS, Shared, group_id, host_name};
use device::{Device, Lease};
use scenarios::{Failure, failure};
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use tokio::sync::watch;
use workloads::blocks::{BLOCK_BYTES, History, Stamp, Writer};

#[derive(Default)]
pub(super) struct Model {
    pub(super) history: History,
    /// The latest generation that was given to a writer.
    pub(super) generation: u64,
    /// The generations with two writers.
    pub(super) contested: BTreeSet<u64>,
    /// As acknowledged to a writer, like the next field.
    pub(super) is_formatted: bool,
    pub(super) size_bytes: u64,
    /// From the destruction of two replicas until the end of the writer.
    pub(super) may_lose_writes: bool,
    attached_generation: u64,
    leases: Vec<watch::Receiver<Lease>>,
}

impl Model {
    pub(super) fn attached(&mut self, device: &Device, generation: u64) -> Result<Writer, Failure> {
        let previous = std::mem::replace(&mut self.attached_generation, generation);
        if generation < previous {
            return Err(failure!(
                "stale_writer: generation {generation} follows {previous}"
            ));
        }
        if device.size_bytes() < self.size_bytes || (self.is_formatted && !device.is_formatted()) {
            return Err(failure!(
                "header_lost: a volume has shrunk, or would be formatted again"
            ));
        }
        self.leases.push(device.lease());
        Ok(self.history.attached())
    }

    /// Takes back all that was acknowledged to the latest writer, which has ended.
    pub(super) fn accept_loss(&mut self) {
        self.history.forget_flushes();
        (self.may_lose_writes, self.is_formatted, self.size_bytes) = (false, false, 0);
    }

    /// Only the latest writer may run its tasks.
    pub(super) fn check_leases(&self, ignores_expiry: bool) -> Result<(), Failure> {
        for older in self.leases.iter().rev().skip(1) {
            let lease = *older.borrow();
            if lease == Lease::Held || (ignores_expiry && lease == Lease::Expired) {
                return Err(failure!(
                    WriterLease,
                    "two_leases: a writer outlasts the next attach"
                ));
            }
        }
        Ok(())
    }
}

pub(super) struct Checks {
    pub(super) volumes: Vec<Model>,
    pub(super) operations: u64,
    pub(super) flushes: u64,
    /// The writes that have ever been durable on each machine's disk, in any file.
    durable: Vec<BTreeSet<Stamp>>,
}

impl Checks {
    pub(super) fn new(machines: usize, volumes: usize) -> Self {
        let model = |volume: usize| Model {
            history: History::of_volume(volume),
            ..Model::default()
        };
        Checks {
            volumes: (0..volumes).map(model).collect(),
            operations: 0,
            flushes: 0,
            durable: vec![BTreeSet::new(); machines],
        }
    }

    pub(super) fn next_generation(&mut self, volume: usize) -> u64 {
        self.volumes[volume].generation += 1;
        self.volumes[volume].generation
    }

    pub(super) fn collect_syncs(&mut self) {
        for (machine, durable) in self.durable.iter_mut().enumerate() {
            for page in simdisk::disk(&host_name(machine)).take_synced() {
                durable.extend(Stamp::find_all(&page.bytes));
            }
        }
    }

    /// What has survived a power loss is durable, even if it was never synced.
    pub(super) fn on_boot(&mut self, machine: usize) {
        for (_, bytes) in simdisk::disk(&host_name(machine)).written_bytes() {
            self.durable[machine].extend(Stamp::find_all(&bytes));
        }
    }

    pub(super) fn flushed(&mut self, stamps: &BTreeSet<Stamp>) -> Result<(), Failure> {
        self.flushes += 1;
        self.collect_syncs();
        for stamp in stamps {
            let disks = self
                .durable
                .iter()
                .filter(|disk| disk.contains(stamp))
                .count();
            if disks < 2 {
                return Err(failure!(
                    BlockDurability,
                    "flush_not_durable: {stamp:?} is flushed, but on {disks} disks"
                ));
            }
        }
        Ok(())
    }
}

/// Whether a replica's file has the data of `image`. A block that the replica knows to be zero may
/// have anything there; [`recovered_image`] checks those.
pub(super) fn has_image(shared: &Shared, machine: usize, volume: usize, image: &[u8]) -> bool {
    let file = storage_dir(machine).join(format!("groups/{}/volume/image", group_id(volume).0));
    read_regions(shared, &file).is_ok_and(|found| {
        let mut pairs = found.chunks(BLOCK_BYTES).zip(image.chunks(BLOCK_BYTES));
        pairs.all(|(found, expected)| found == expected || *expected == [0_u8; BLOCK_BYTES])
    })
}

/// The offline command must get `image` from the disk of a machine that has lost power.
pub(super) fn recovered_image(
    shared: &Shared,
    machine: usize,
    volume: usize,
    image: &[u8],
) -> Result<(), Failure> {
    let (name, dir, group) = (host_name(machine), storage_dir(machine), group_id(volume));
    simdisk::disk(&name).power_on();
    let file = dir.with_file_name(format!("{group}.img"));
    storage::offline::recover(&dir, group, &file)
        .map_err(|error| failure!("image_not_recovered: {group} on {name}: {error}"))?;
    if read_regions(shared, &file).is_ok_and(|found| found == image) {
        return Ok(());
    }
    Err(failure!(
        BlockHistory,
        "image_differs: {group}, recovered on {name}"
    ))
}

/// The regions of a plain image, one after the other.
fn read_regions(shared: &Shared, path: &Path) -> io::Result<Vec<u8>> {
    let regions = read_at(path, &shared.regions);
    simdisk::clear_debt();
    regions
}

#[expect(
    clippy::disallowed_types,
    reason = "a checker reads the simulated disk"
)]
fn read_at(path: &Path, regions: &[u64]) -> io::Result<Vec<u8>> {
    let file = std::fs::File::open(path)?;
    let (len, mut data) = (file.metadata()?.len(), Vec::new());
    for first in regions {
        let mut region = vec![0; (REGION_BLOCKS * BLOCK) as usize];
        let stored = len.saturating_sub(first * BLOCK).min(REGION_BLOCKS * BLOCK);
        file.read_exact_at(&mut region[..stored as usize], first * BLOCK)?;
        data.append(&mut region);
    }
    Ok(data)
}
