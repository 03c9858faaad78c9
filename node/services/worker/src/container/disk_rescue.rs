//! Finds space on a disk that a local volume has filled, without deleting any of its data.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use crate::tree::{self, Entry, Usage, Walker};
use rustix::fs::{FallocateFlags, FileType, fallocate};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The worker keeps files of this size. Deleting them lets an owner start a container, which can
/// then delete files of the volume.
pub(super) const BALLAST: Usage = Usage {
    bytes: 16 << 20,
    inodes: 128,
};
const BALLAST_DIR: &str = "ballast";
/// A file with fewer unused bytes is left alone.
const UNUSED_BYTES_MIN: u64 = 256 << 10;

/// Creates the ballast in the worker's directory, unless it is complete.
pub(super) fn keep_ballast(worker_dir: &Path) {
    let dir = worker_dir.join(BALLAST_DIR);
    let create = || {
        fs::create_dir_all(&dir)?;
        for number in 1..=BALLAST.inodes {
            let file = File::create(dir.join(number.to_string()))?;
            let bytes = BALLAST.bytes / BALLAST.inodes;
            fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
        }
        io::Result::Ok(())
    };
    if !dir.join(BALLAST.inodes.to_string()).exists()
        && let Err(error) = create()
    {
        tracing::debug!(%error, "cannot set disk space aside");
    }
}

pub(super) fn release_ballast(worker_dir: &Path) {
    let dir = worker_dir.join(BALLAST_DIR);
    if dir.exists() {
        tracing::warn!("a volume has filled the disk: releasing the space that was set aside");
        crate::process::remove_dir(&dir);
    }
}

/// Frees the blocks that the files below `top` have allocated and never written. Their contents and
/// sizes stay the same. Nothing else may write to them meanwhile.
pub(super) fn release_preallocated(top: &Path) {
    let Ok(mut walker) = Walker::open(top) else {
        return;
    };
    while let Some(entry) = walker.next_entry().transpose() {
        if let Ok(entry) = entry
            && entry.kind() == FileType::RegularFile
            && let Err(error) = release_file(&entry)
        {
            tracing::debug!(%error, path = ?entry.path, "cannot release preallocated blocks");
        }
    }
}

fn release_file(entry: &Entry<'_>) -> io::Result<()> {
    let file = entry.open()?;
    let metadata = file.metadata()?;
    let length = metadata.len();
    // Blocks that were never written are reported as holes.
    let data = tree::extents(&file, length).collect::<io::Result<Vec<_>>>()?;
    let data_bytes = data
        .iter()
        .map(|extent| extent.end - extent.start)
        .sum::<u64>();
    if metadata.blocks() * 512 < data_bytes + UNUSED_BYTES_MIN {
        return Ok(());
    }

    let reopened = format!("/proc/self/fd/{}", file.as_raw_fd());
    let file = File::options().write(true).open(reopened)?;
    // This frees the blocks beyond the end.
    file.set_len(length)?;
    let mut from = 0;
    for extent in data.into_iter().chain(std::iter::once(length..length)) {
        if from < extent.start {
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(&file, punch, from, extent.start - from)?;
        }
        from = extent.end;
    }
    file.set_modified(metadata.modified()?)
}

#[test]
fn preallocated_blocks_are_freed_and_data_stays() {
    use std::os::unix::fs::FileExt;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("table");
    let file = File::create(&path).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, 8 << 20).unwrap();
    fallocate(&file, FallocateFlags::KEEP_SIZE, 8 << 20, 8 << 20).unwrap();
    let mut expected = vec![0; 8 << 20];
    for offset in [5, 3 << 20, (8 << 20) - 3] {
        file.write_all_at(b"row", offset as u64).unwrap();
        expected[offset..][..3].copy_from_slice(b"row");
    }

    release_preallocated(dir.path());
    assert!(file.metadata().unwrap().blocks() * 512 < 7 << 20);
    assert!(fs::read(&path).unwrap() == expected);
}
