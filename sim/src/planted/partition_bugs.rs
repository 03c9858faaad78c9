//! Planted bugs of the replicas of partitions: their segments and uploads.

use super::partition_files::PartitionBug;
use super::{Bug, Injection, PlantedBug};
use scenarios::Checker;
use simdisk::CrashMode;

impl PlantedBug {
    pub(crate) fn skips_verification(self) -> bool {
        self.is_active && self.bug.injection == Injection::UnverifiedUploads
    }
}

pub(super) static PARTITION_BUGS: [Bug; 3] = [
    Bug {
        name: "trim-before-segment-sync",
        description: "the log gives up entries whose records are not synced in their segments",
        injected_how: "disk: after the first restart, syncs of segments and their indexes do nothing",
        injection: Injection::Partition(PartitionBug::UnsyncedSegments),
        scenarios: &["streams-saved-power-loss"],
        checkers: &[Checker::Partitions, Checker::Records],
        crash_mode: Some(CrashMode::LoseAll),
    },
    Bug {
        name: "upload-not-verified",
        description: "a segment counts as remote although its upload was not read back",
        injected_how: "remote storage: the verification gets the bytes that were sent",
        injection: Injection::UnverifiedUploads,
        scenarios: &["streams-leader-crash"],
        checkers: &[Checker::Uploads],
        crash_mode: None,
    },
    Bug {
        name: "diverging-copies",
        description: "each replica writes something of its own into the batches that it stores",
        injected_how: "files: after each crash, the first batch of each partition gets a time that depends on the manager",
        injection: Injection::Partition(PartitionBug::OwnTime),
        scenarios: &["short-streams"],
        checkers: &[Checker::Copies],
        crash_mode: Some(CrashMode::LoseAll),
    },
];
