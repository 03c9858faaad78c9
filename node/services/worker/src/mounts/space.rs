//! Keeps the available space of a mounted volume at what the disks of its replicas can take.

use super::{Device, DeviceState, Mounter, Mounts, reaches, storage};
use rt::{Instant, IoThread, Stream};
use std::sync::Arc;
use std::time::Duration;

/// How often the file system is measured, which needs no I/O.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// How often the replicas are asked if the usage does not change.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The same while the volume is full, so that it soon gets the space that was freed.
const FULL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A smaller change of the usage waits for the next interval.
const CHANGE_BYTES_MIN: u64 = 1 << 20;
/// A volume is full if less than a quarter of its usage is available, within these bounds. It is
/// rarely zero: a database undoes the write that has failed with `ENOSPC`.
const FULL_BYTES: (u64, u64) = (1 << 20, 32 << 20);
const INODE_BYTES: u64 = 256;

/// The space of a file system, bytes.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) total: u64,
    pub(super) used: u64,
}

/// ext4 never discards its inode tables, so deleting empty files frees nothing on the replicas.
/// Their owner gets some of that space back all the same, once.
#[derive(Default)]
struct FreedInodes {
    peak: u64,
    current: u64,
    /// The usage from which the refund counts. None while the volume has space without it.
    base_bytes: Option<u64>,
}

impl FreedInodes {
    fn record(&mut self, inodes: u64) {
        self.current = inodes;
        self.peak = self.peak.max(inodes);
    }

    /// Adds the refund to the `available` bytes of the replicas.
    fn refund(&mut self, used: u64, available: u64) -> u64 {
        let refund = ((self.peak - self.current) * INODE_BYTES).min(FULL_BYTES.1);
        if available >= FULL_BYTES.1 {
            self.base_bytes = None;
            self.peak = self.current;
            return available;
        }

        let base = self.base_bytes.map_or(used, |base| base.min(used));
        self.base_bytes = Some(base);
        available.max(refund.saturating_sub(used - base))
    }
}

/// The last response of the replicas.
#[derive(Clone, Copy)]
struct Limit {
    at: Instant,
    usage: Usage,
    /// None if none has responded.
    available: Option<u64>,
}

impl Limit {
    fn is_reached(&self) -> bool {
        let least = (self.usage.used / 4).clamp(FULL_BYTES.0, FULL_BYTES.1);
        self.available.is_some_and(|bytes| bytes < least)
    }

    fn is_outdated(&self, usage: Usage, now: Instant) -> bool {
        let interval = if self.is_reached() || self.available.is_none() {
            FULL_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        now.since(self.at) >= interval
            || usage.total != self.usage.total
            || usage.used.abs_diff(self.usage.used) >= CHANGE_BYTES_MIN
    }
}

pub(super) struct Limiter<'a> {
    mounts: &'a Mounts,
    mounter: &'a dyn Mounter,
    name: &'a str,
    device: &'a Arc<dyn Device>,
    io_thread: IoThread,
    control: Option<Stream>,
    freed_inodes: FreedInodes,
}

impl<'a> Limiter<'a> {
    pub(super) fn new(
        mounts: &'a Mounts,
        mounter: &'a dyn Mounter,
        name: &'a str,
        device: &'a Arc<dyn Device>,
    ) -> Self {
        Limiter {
            mounts,
            mounter,
            name,
            device,
            io_thread: mounts.env.io_threads.open("volume-space"),
            control: None,
            freed_inodes: FreedInodes::default(),
        }
    }

    pub(super) async fn run(mut self) -> ! {
        reaches(self.device, |state| *state == DeviceState::Mounted).await;
        let clock = &self.mounts.env.clock;
        let mut last: Option<Limit> = None;
        loop {
            let usage = self.measure().await;
            let is_due =
                |usage: &Usage| last.is_none_or(|last| last.is_outdated(*usage, clock.now()));
            if let Some(usage) = usage.filter(is_due) {
                last = Some(self.apply_limit(usage).await);
            }

            // Without a limit the volume is still usable, as it was before its disks filled up.
            self.mounts.table.send_if_modified(|table| {
                let volume = table.volumes.entry(self.name.to_owned()).or_default();
                volume.usage = usage;
                !std::mem::replace(&mut volume.is_measured, true)
            });
            clock.sleep(MEASURE_INTERVAL).await;
        }
    }

    async fn measure(&mut self) -> Option<Usage> {
        let path = self.mounts.path(self.name);
        let reading = self.io_thread.run(move || rustix::fs::statvfs(path));
        let stat = reading.await.ok()?.ok()?;
        let inodes = stat.f_files.saturating_sub(stat.f_ffree);
        self.freed_inodes.record(inodes);
        Some(Usage {
            total: stat.f_blocks * stat.f_frsize,
            used: stat.f_blocks.saturating_sub(stat.f_bfree) * stat.f_frsize,
        })
    }

    async fn apply_limit(&mut self, usage: Usage) -> Limit {
        let clock = &self.mounts.env.clock;
        let asking = clock.timeout(REQUEST_TIMEOUT, self.ask_replicas(usage));
        let available = asking.await.ok().flatten();
        let available = available.map(|bytes| self.freed_inodes.refund(usage.used, bytes));
        let limit = Limit {
            at: clock.now(),
            usage,
            available,
        };
        let Some(available) = available else {
            return limit;
        };

        let limiting = self
            .device
            .limit_space(usage.used.saturating_add(available));
        let limit_error = limiting.await.err();
        self.mounts.table.send_if_modified(|table| {
            let volume = table.volumes.entry(self.name.to_owned()).or_default();
            volume.is_out_of_space = limit.is_reached();
            volume.limit_error = limit_error;
            false // Nobody waits for it.
        });
        limit
    }

    async fn ask_replicas(&mut self, usage: Usage) -> Option<u64> {
        // A stream whose request fails or is given up must not be used again.
        let mut control = match self.control.take() {
            Some(control) => control,
            None => storage::connect(self.mounter.host()).await.ok()?,
        };
        let group = self.device.config().group;
        let asking = self
            .mounter
            .available_space(&mut control, group, usage.used);
        let available = asking.await.ok()?;
        self.control = Some(control);
        available
    }
}
