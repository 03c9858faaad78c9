//! Limits how much a mounted file system may hold, below its size.
//!
//! ext4 keeps `reserved_clusters` free, also from root, and leaves them out of the available space
//! in `statfs`. The setting is only in memory, takes effect at once, and needs neither quotas nor
//! `CAP_SYS_RESOURCE`. Overwrites and deletions go on, and so does the write-back of data that was
//! already accepted.

use rustix::fs::{fstatvfs, major, minor};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The kernel's own default is a fiftieth of the blocks, and at most this many. It needs them to
/// split extents on a full file system.
const DEFAULT_RESERVED_BLOCKS_MAX: u64 = 4_096;

/// Lets the ext4 that is mounted at `mount` use at most `used_bytes_max`. It may block while the
/// volume has no quorum.
pub fn limit_space(mount: &Path, used_bytes_max: u64) -> io::Result<()> {
    // The open directory keeps its loop device from being given to another file system.
    let root = File::open(mount)?;
    let device = root.metadata()?.dev();
    if device == fs::metadata(mount.parent().unwrap_or(mount))?.dev() {
        // Otherwise the limit would apply to the machine's own disk.
        return Err(io::Error::other("the volume is not mounted"));
    }

    let stat = fstatvfs(&root)?;
    let least = (stat.f_blocks / 50).min(DEFAULT_RESERVED_BLOCKS_MAX);
    let reserved = stat.f_blocks.saturating_sub(used_bytes_max / stat.f_frsize);

    let major = major(device);
    let minor = minor(device);
    let link = fs::read_link(format!("/sys/dev/block/{major}:{minor}"))?;
    let name = link.file_name().unwrap_or_default();
    let setting = Path::new("/sys/fs/ext4")
        .join(name)
        .join("reserved_clusters");
    fs::write(&setting, reserved.max(least).to_string()).map_err(|error| {
        let message = format!("cannot write {}: {error}", setting.display());
        io::Error::new(error.kind(), message)
    })
}
