//! The free space of a worker's disks. It reads the real ones, so it belongs on an I/O thread.
#![expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]

use crate::files::size_limit::image;
use crate::files::volumes::FILES;
use crate::tree::Usage;
use base::disk_space::Reserves;
use std::path::Path;
use std::{fmt, io};

/// A file system is nearly full if less than this share is free, percent,
const RESERVE_PERCENT: u64 = 5;
/// and at most this, bytes.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// The same for inodes. ext4 has this many per GiB.
const RESERVE_INODES_MAX: u64 = 1 << 16;
/// A disk is full if less than this fraction of its reserve is free.
const FULL_DIVISOR: u64 = 8;

/// A disk of the worker, bytes.
#[derive(Clone, Copy)]
pub(crate) struct Disk {
    pub(crate) size: u64,
    pub(crate) free: u64,
    pub(crate) reserves: Reserves,
}

impl Disk {
    /// The disk of `path`. `low_bytes` is `Knobs::disk_low_bytes`.
    pub(crate) fn read(path: &Path, worker_dir: &Path, low_bytes: u64) -> io::Result<Disk> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(Disk {
            size: stat.f_blocks * stat.f_frsize,
            free: stat.f_bavail * stat.f_frsize,
            reserves: Reserves::of_worker(worker_dir, low_bytes),
        })
    }

    /// Whether it is larger than its reserves. A smaller one cannot have a manager as well.
    pub(crate) fn has_room_for_stacks(&self) -> bool {
        self.size > self.reserves.stack_data(self.size)
    }

    /// The free space that stacks may use.
    pub(crate) fn spare(&self) -> u64 {
        self.free
            .saturating_sub(self.reserves.stack_data(self.size))
    }
}

/// The free space of the file system of `path`, and below how much it is nearly full, bytes.
fn free_and_reserve(path: &Path) -> Option<(u64, u64)> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let reserve = (stat.f_blocks * stat.f_frsize / 100 * RESERVE_PERCENT).min(RESERVE_BYTES_MAX);
    Some((stat.f_bavail * stat.f_frsize, reserve))
}

/// What a file system can run out of.
#[derive(Clone, Copy)]
pub(crate) enum Resource {
    Bytes,
    Inodes,
}

impl Resource {
    pub(crate) fn of(self, usage: Usage) -> u64 {
        match self {
            Resource::Bytes => usage.bytes,
            Resource::Inodes => usage.inodes,
        }
    }
}

/// Less than the reserve is free. It is displayed as the free amount.
#[derive(Clone, Copy)]
pub(crate) struct Shortage {
    pub(crate) resource: Resource,
    pub(crate) free: u64,
    pub(crate) reserve: u64,
}

impl fmt::Display for Shortage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.resource {
            Resource::Bytes => write!(out, "{} MiB", self.free >> 20),
            Resource::Inodes => write!(out, "{} inodes", self.free),
        }
    }
}

/// What the file system of `path` is short of. One without a limit for inodes reports a total of
/// zero, and so has no reserve.
pub(crate) fn shortages(path: &Path) -> Vec<Shortage> {
    let inodes = rustix::fs::statvfs(path).ok().map(|stat| {
        let reserve = stat.f_files / 100 * RESERVE_PERCENT;
        (stat.f_favail, reserve.min(RESERVE_INODES_MAX))
    });
    let all = [
        (Resource::Bytes, free_and_reserve(path)),
        (Resource::Inodes, inodes),
    ];
    let short = all.into_iter().filter_map(|(resource, amounts)| {
        let (free, reserve) = amounts?;
        (free < reserve).then_some(Shortage {
            resource,
            free,
            reserve,
        })
    });
    short.collect()
}

/// Says so if the disk of the worker's directory is full, or else that of one of its volumes.
pub(crate) fn full_disk(dir: &Path) -> Option<String> {
    let full = |path: &Path| {
        let is_full = |shortage: &Shortage| shortage.free < shortage.reserve / FULL_DIVISOR;
        let (free, path) = (shortages(path).into_iter().find(is_full)?, path.display());
        Some(format!("the disk of {path} is full: {free} are free"))
    };
    let all = dir.join("volumes");
    full(dir).or_else(|| full(&all)).or_else(|| {
        std::fs::read_dir(&all).ok()?.flatten().find_map(|entry| {
            let volume = entry.path();
            let why = full(&volume.join(FILES))?;
            if !image(&volume).exists() {
                return Some(why);
            }
            let name = volume.file_stem()?.display();
            Some(format!(
                "volume {name} has reached its size limit: seaworthy volume resize {name} SIZE"
            ))
        })
    })
}
