//! Replicated volumes without managers and workers.

use crate::Span;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumesAlone {
    /// Machines with a storage process, at least three.
    pub machines: Span,
    pub volumes: Span,
    /// The parts of a volume that are used. Each has eight blocks, in two extents.
    pub regions: Span,
    pub lease_ms: Span,
    /// A seed draws from a random subset of these. One that is listed twice is twice as likely.
    pub faults: Vec<VolumeFault>,
    /// Time from one fault to the next. They may overlap.
    pub fault_interval_s: Span,
    pub fault_s: Span,
    /// Share of the reads (0 to 1) that copy the whole image, as a backup does.
    pub image_copies: f64,
    /// Share of the runs with one volume (0 to 1) that end with the loss of two replicas.
    pub promotions: f64,
    /// Share of these in which the last replica lags behind a running writer.
    pub stale_promotions: f64,
    /// Time limit of each step of the recovery after the faults.
    pub recovery_s: u64,
}

impl VolumesAlone {
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.machines.low < 3.0 || self.volumes.low < 1.0 || self.regions.low < 1.0 {
            return Err("volumes_alone needs at least 3 machines, 1 volume and 1 region");
        }
        let shares = [self.image_copies, self.promotions, self.stale_promotions];
        if !shares.iter().all(|share| (0.0..=1.0).contains(share)) {
            return Err("volumes_alone: image_copies and promotions are shares from 0 to 1");
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeFault {
    /// A storage process is killed.
    Kill,
    /// A storage process stops gracefully, and starts again.
    Restart,
    /// SIGSTOP for a storage process.
    Pause,
    PowerLoss,
    PowerLossOfAll,
    /// The power fails during one of the next disk calls.
    PowerLossInCall,
    /// A machine returns with an empty disk.
    Wipe,
    Isolate,
    /// One direction of one link drops everything.
    CutLink,
    DiskFull,
    DiskStall,
    /// A write or a sync fails.
    DiskError,
    /// A flipped bit or a bad sector in a replica. All of a run are on one machine.
    Corrupt,
    /// A replica moves to another machine.
    Move,
    /// The writer detaches, and the next one attaches.
    Handover,
    /// The same while the old writer goes on, in half of the cases without a network.
    Failover,
    /// A device dies with its buffer, and another one attaches in the same generation.
    DeviceCrash,
    /// A second writer of the current or the previous generation tries to attach.
    Rival,
}
