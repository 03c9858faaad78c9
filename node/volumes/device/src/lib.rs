//! A replicated volume as a block device with a volatile write cache.
//!
//! A write returns when it is buffered, and a flush when all earlier writes are committed. The
//! device keeps each write until then, so neither a new leader nor a restart of the storage process
//! causes an error: I/O waits. A device that cannot keep this promise ends for good.
//!
//! Reading order: [`Device`]; `buffer`, the uncommitted writes; `session`, the requests of one
//! epoch; `pipeline`, which commits writes; `lease`; `link`, the connection to the storage process;
//! `pool`.
//!
//! It knows nothing of the kernel: `kernel-device` mounts it, and freezes tasks without a lease.

mod buffer;
mod handle;
mod lease;
mod link;
mod pipeline;
mod pool;
mod session;

pub use handle::Device;
pub use lease::Lease;
pub use link::{SOCKET_BATCH_BYTES, read_frame};

use base::types::GroupId;
use std::time::Duration;

#[derive(Clone)]
pub struct Config {
    /// The network of `address`, at which this machine's storage process serves devices.
    pub net: rt::Net,
    pub address: String,
    pub group: GroupId,
    /// The managers raise it whenever they choose another writer.
    pub generation: u64,
    /// A smaller volume grows to this size.
    pub size_bytes: u64,
    pub limits: Limits,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub lease: Duration,
    /// How long a write waits for others, or for a flush. If it were sent at once, the flush of
    /// several writes would wait for two commits.
    pub linger: Duration,
    /// A batch is sent when it reaches this size. Whole blocks, and at most 1 MiB.
    pub batch_bytes: usize,
    /// Renewals queue behind these, so all of them must commit well within the lease.
    pub batches_in_flight: usize,
    /// Writes wait while this much is uncommitted.
    pub buffer_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            lease: Duration::from_secs(4),
            linger: Duration::from_millis(20),
            batch_bytes: 256 << 10,
            batches_in_flight: 16,
            buffer_bytes: 8 << 20,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("another writer has attached the volume")]
    Fenced,
    #[error("the volume has lost committed writes, as after the promotion of a stale replica")]
    WritesLost,
    #[error("the device is closed")]
    Closed,
    #[error("a block is corrupt on all replicas: restore the volume from a backup")]
    Corrupt,
    #[error("the request exceeds the size of the volume, or the maximum of 16 TiB")]
    OutOfRange,
}
