//! Faults of disks that begin with a healthy volume, which is the only one of its run.

use super::machine::DISK_BYTES;
use super::{Run, TICK, host_name, one_of};
use base::sync::lock;
use cluster_types::storage::{REPLICAS, ReplicaState};
use madsim::time::sleep;
use rand::RngExt;
use scenarios::Failure;
use simdisk::CrashMode;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use workloads::blocks::BLOCK_BYTES;

/// All files of a machine at one moment.
pub(super) struct DiskSnapshot {
    host: String,
    files: Vec<(String, Vec<u8>)>,
}

impl DiskSnapshot {
    pub(super) fn take(machine: usize) -> Self {
        let host = host_name(machine);
        let disk = simdisk::disk(&host);
        let mut files = Vec::new();
        for (path, _) in disk.list_files() {
            files.extend(disk.read_file(&path).map(|bytes| (path, bytes)));
        }
        DiskSnapshot { host, files }
    }

    /// The machine must be off.
    pub(super) fn restore(self) {
        let disk = simdisk::disk(&self.host);
        disk.wipe();
        disk.power_on();
        for (path, bytes) in self.files {
            let path = format!("/simdisk/{}/{path}", self.host);
            write_sparse(path.as_ref(), &bytes).expect("the disk has no faults");
        }
        simdisk::clear_debt();
        disk.power_loss(CrashMode::KeepAll);
    }
}

impl Run {
    /// A machine returns with an older copy of its disk, like a virtual machine from a snapshot.
    pub(super) async fn roll_back_disk(&mut self) -> Result<(), Failure> {
        let machine = self.machine_for(0).ok_or("no replica is left")?;
        let snapshot = DiskSnapshot::take(machine);
        for _ in 0..self.rng.random_range(1..30_u32) {
            self.tick().await;
        }
        self.cut_power(machine);
        self.machines[machine].down_until = std::time::Duration::MAX;
        // Until both others have all entries, the loss of this disk is not the only fault.
        self.fail_over(0);
        let generation = lock(&self.shared.checks).volumes[0].generation;
        self.until("two replicas apply an attach", |run| {
            let placement = lock(&run.shared.placement);
            placement
                .find(0, |replica| replica.generation >= generation)
                .len()
                == 2
        })
        .await?;
        sleep(TICK).await;
        snapshot.restore();
        lock(&self.shared.placement).rolled_back = Some(machine);
        self.machines[machine].down_until = std::time::Duration::ZERO;
        self.shared
            .recorder
            .sometimes("a replica's disk was rolled back");
        self.until_healthy().await
    }

    /// A replica must be able to leave although two or three disks are nearly full.
    pub(super) async fn move_off_full_disks(&mut self) -> Result<(), Failure> {
        let mut full = lock(&self.shared.placement).machines_of(0);
        if self.rng.random_bool(0.5) {
            full.remove(self.rng.random_range(0..REPLICAS));
        }
        let disks = Vec::from_iter(
            full.iter()
                .map(|machine| simdisk::disk(&host_name(*machine))),
        );
        let left = self.shared.plan.knobs.disk_low_bytes;
        self.until("the disks are reported as full", |run| {
            // Repeatedly, because the logs shrink.
            for disk in &disks {
                disk.set_capacity(disk.capacity() - disk.free_bytes() + left);
            }
            let placement = lock(&run.shared.placement);
            placement.find(0, |replica| replica.state == ReplicaState::DiskFull) == full
        })
        .await?;
        let leaving = one_of(&full, &mut self.rng).ok_or("no replica is left")?;
        let is_moving = lock(&self.shared.placement).move_replica(0, leaving, &mut self.rng);
        if is_moving {
            let has_moved = |run: &Run| lock(&run.shared.placement).is_settled(0);
            self.until("a replica leaves a full disk", has_moved)
                .await?;
            self.shared.recorder.sometimes("a replica left a full disk");
        }
        for disk in disks {
            disk.set_capacity(DISK_BYTES);
        }
        self.until_healthy().await
    }
}

#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a fault writes to the simulated disk"
)]
fn write_sparse(path: &Path, bytes: &[u8]) -> io::Result<()> {
    std::fs::create_dir_all(path.parent().unwrap_or(path))?;
    let file = std::fs::File::create(path)?;
    for (number, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
        if *block != [0_u8; BLOCK_BYTES] {
            file.write_all_at(block, (number * BLOCK_BYTES) as u64)?;
        }
    }
    file.set_len(bytes.len() as u64)
}
