//! Faults of replicated volumes.

use super::Faults;
use crate::mounts::STORAGE_DIR;
use madsim::runtime::Handle;
use rand::RngExt;
use scenarios::StorageCrash;
use simdisk::{Damage, disk};
use std::time::Duration;
use workloads::injected::FaultKind;

const IMAGES: &str = "/volume/image";

impl Faults {
    pub(super) async fn crash_storage(
        &self,
        names: Vec<String>,
        how: StorageCrash,
        down: Duration,
    ) {
        let (recorder, mut hung) = (&self.cluster.recorder, Vec::new());
        for name in names {
            let Some(machine) = self.cluster.machine(&name) else {
                continue;
            };
            recorder.timed_fault(&name, FaultKind::StorageDown, down);
            let has_ended = match how {
                StorageCrash::Hang => {
                    if let Some(node) = machine.mounts().storage_node() {
                        self.log(&name, "its storage process HANGS".to_owned());
                        Handle::current().pause(node);
                        hung.push((machine, node));
                    }
                    continue;
                }
                StorageCrash::Stop => machine.mounts().stop_storage(down).await,
                StorageCrash::Kill | StorageCrash::Wipe => machine.mounts().kill_storage(down),
            };
            if has_ended {
                self.log(&name, format!("its storage process ENDS ({how:?})"));
                recorder.sometimes("a storage process crashed");
            }
            if how == StorageCrash::Wipe && disk(&name).damage(STORAGE_DIR, Damage::Remove) {
                self.log(&name, "LOSES its replicas".to_owned());
                recorder.timed_fault(&name, FaultKind::ReplicaLoss, Duration::ZERO);
                recorder.sometimes("a machine lost its replicas");
            }
        }
        madsim::time::sleep(down).await;
        for (machine, node) in hung {
            match machine.mounts().storage_node() {
                Some(running) if running == node => Handle::current().resume(node),
                Some(_) => recorder.sometimes("a hung storage process was replaced"),
                None => {}
            }
        }
    }

    pub(super) fn crash_devices(&self, names: Vec<String>) {
        let recorder = &self.cluster.recorder;
        for name in names {
            if let Some(machine) = self.cluster.machine(&name)
                && machine.mounts().kill_device(&mut self.fork_rng())
            {
                recorder.timed_fault(&name, FaultKind::StorageDown, Duration::ZERO);
                recorder.sometimes("a device process crashed");
            }
        }
    }

    pub(super) fn corrupt_replicas(&self, names: Vec<String>) {
        for name in names {
            let mut rng = simdisk::Rng::new(self.with_rng(|rng| rng.random()));
            let found = if self.with_rng(|rng| rng.random_bool(0.3)) {
                disk(&name).make_page_unreadable(IMAGES, &mut rng)
            } else {
                let flipped = disk(&name).flip_bit(IMAGES, &mut rng);
                flipped.map(|bit| (bit.path, bit.offset))
            };
            if let Some((path, offset)) = found {
                self.log(&name, format!("{path} is CORRUPT at byte {offset}"));
                let recorder = &self.cluster.recorder;
                recorder.timed_fault(&name, FaultKind::ReplicaLoss, Duration::ZERO);
                recorder.sometimes("a replica was corrupted");
            }
        }
    }
}
