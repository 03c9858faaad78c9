//! The free space of a worker's disks. It reads the real ones, so it belongs on an I/O thread.
#![expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]

use crate::files::size_limit::image;
use crate::files::volumes::FILES;
use std::path::Path;

/// The space that should stay free is this share of a disk, percent,
const RESERVE_PERCENT: u64 = 5;
/// and at most this, bytes.
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// A disk is full if less than this fraction of its reserve is free.
const FULL_DIVISOR: u64 = 8;

/// The free space and the reserve of the file system of `path`, bytes.
pub(crate) fn free_and_reserve(path: &Path) -> Option<(u64, u64)> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let reserve = (stat.f_blocks * stat.f_frsize / 100 * RESERVE_PERCENT).min(RESERVE_BYTES_MAX);
    Some((stat.f_bavail * stat.f_frsize, reserve))
}

/// Says so if the disk of the worker's directory is full, or else that of one of its volumes.
pub(crate) fn full_disk(dir: &Path) -> Option<String> {
    let full = |path: &Path| {
        let (free, reserve) = free_and_reserve(path)?;
        let (path, free_mib) = (path.display(), free >> 20);
        (free < reserve / FULL_DIVISOR)
            .then(|| format!("the disk of {path} is full: {free_mib} MiB are free"))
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
