//! Who may use a disk, and down to how much free space.
//!
//! A manager, a worker and a storage process share one disk, and each decides alone, so that none
//! needs another to protect it. They agree because all of them use this table:
//!
//! | User | Leaves free | With default settings |
//! | --- | --- | --- |
//! | The data of stacks | [`Reserves::stack_data`] | 512 MiB and 5% of the disk, up to 2.5 GiB |
//! | Images, backups and rebuilds | [`Reserves::images_and_backups`] | 512 MiB |
//! | Logs of partitions and volumes | [`Reserves::replica_logs`] | 384 MiB |
//! | The control log | [`Reserves::control_log`] | 256 MiB |
//! | Commands that free space | [`Reserves::cleanup`] | 64 MiB |
//!
//! [`Ledger`] divides the space above the first row among stacks, and [`Forecast`] estimates when
//! it runs out.

mod forecast;
mod ledger;

pub use forecast::Forecast;
pub use ledger::{Holding, Ledger};

use std::path::Path;

/// The file in a manager's data directory that has [`Reserves::manager_bytes`] as a decimal number.
pub const MANAGER_RESERVE_FILE: &str = "disk-reserve";

/// The free space that each user of a disk must leave, bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserves {
    /// `Knobs::disk_low_bytes`, the unit of the table.
    pub low_bytes: u64,
    /// What a manager on this disk needs in addition: room to copy its state.
    pub manager_bytes: u64,
}

impl Reserves {
    /// For a disk without a manager, or for the manager itself.
    pub fn new(low_bytes: u64) -> Self {
        Reserves {
            low_bytes,
            manager_bytes: 0,
        }
    }

    /// For the processes of the worker with the directory `worker_dir`. Reads a file of the manager
    /// beside it, as `init` and `join` lay them out, so it belongs on an I/O thread.
    pub fn of_worker(worker_dir: &Path, low_bytes: u64) -> Self {
        let file = worker_dir
            .with_file_name("manager")
            .join(MANAGER_RESERVE_FILE);
        let text = std::fs::read_to_string(file).unwrap_or_default();
        Reserves {
            low_bytes,
            manager_bytes: text.trim().parse().unwrap_or(0),
        }
    }

    /// For volumes, container files, records and keys. The distance to the next row is what a
    /// deployment or a backup can count on.
    pub fn stack_data(self, disk_bytes: u64) -> u64 {
        let headroom = (disk_bytes / 20).clamp(self.quarters(2), self.quarters(32));
        self.images_and_backups().saturating_add(headroom)
    }

    pub fn images_and_backups(self) -> u64 {
        self.quarters(8).saturating_add(self.manager_bytes)
    }

    /// Overwrites, deletions and lease renewals need only these logs.
    pub fn replica_logs(self) -> u64 {
        self.quarters(6).saturating_add(self.manager_bytes)
    }

    pub fn control_log(self) -> u64 {
        self.low_bytes.saturating_add(self.manager_bytes)
    }

    pub fn cleanup(self) -> u64 {
        self.quarters(1)
    }

    /// The last part of the space for stacks. The [`Ledger`] lets no single stack use it up.
    pub fn divided_bytes(self, disk_bytes: u64) -> u64 {
        (disk_bytes / 10).clamp(self.quarters(4), self.quarters(256))
    }

    fn quarters(self, count: u64) -> u64 {
        (self.low_bytes / 4).saturating_mul(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn stacks_stop_first_and_the_control_log_last(
            low_bytes in 4..(1_u64 << 40),
            manager_bytes in 0..(1_u64 << 40),
            disk_bytes: u64,
        ) {
            let reserves = Reserves { low_bytes, manager_bytes };
            let order = [
                reserves.cleanup(),
                reserves.control_log(),
                reserves.replica_logs(),
                reserves.images_and_backups(),
                reserves.stack_data(disk_bytes),
            ];
            proptest::prop_assert!(order.is_sorted(), "{order:?}");
        }
    }
}
