//! The file in which a snapshot keeps data of a volume. It has no name, so the kernel frees it
//! however the worker ends.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs on an I/O thread"
)]

use crate::files::size_limit::image;
use crate::files::space::Disk;
use crate::files::volumes::{FILES, MOUNTS};
use base::knobs::Knobs;
use rustix::fs::{Mode, OFlags, copy_file_range, ioctl_ficlone};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Reflinks need offsets at the blocks of the file system.
const ALIGNMENT_BYTES: u64 = 4 << 10;
/// A staging file of this size is allowed on any disk.
const NEGLIGIBLE_BYTES: u64 = 4 << 20;

/// Is called between two steps of a pass, with the file that was just read. An error ends the pass.
pub(super) type Check<'a> = &'a dyn Fn(Option<&File>) -> io::Result<()>;

pub(super) struct Staging {
    pub(super) file: File,
    /// Whether it can share the extents of the volume's files, as on XFS and Btrfs.
    pub(super) has_reflinks: bool,
    pub(super) bytes: u64,
    dir: PathBuf,
    worker_dir: PathBuf,
}

impl Staging {
    /// Creates it on the file system of `volume`, but not within a size limit, nor replicated.
    pub(super) fn create(volume: &Path) -> io::Result<Self> {
        let files = volume.join(FILES);
        let is_replicated = volume
            .parent()
            .is_some_and(|parent| parent.ends_with(MOUNTS));
        let (file, dir, has_reflinks) = if !is_replicated
            && !image(volume).try_exists()?
            && let Ok(file) = unnamed(&files)
        {
            let has_reflinks = ioctl_ficlone(&file, unnamed(&files)?).is_ok();
            (file, files, has_reflinks)
        } else {
            (
                unlinked(volume)?,
                volume.parent().unwrap_or(volume).to_owned(),
                false,
            )
        };

        Ok(Staging {
            file,
            has_reflinks,
            bytes: 0,
            dir,
            worker_dir: volume.ancestors().nth(2).unwrap_or(volume).to_owned(),
        })
    }

    /// One that does not depend on the free space of this machine.
    #[cfg(test)]
    pub(super) fn for_tests(volume: &Path, has_reflinks: bool) -> Self {
        Staging {
            has_reflinks,
            dir: PathBuf::new(),
            ..Staging::create(volume).unwrap()
        }
    }

    /// Fails with `StorageFull` if the disk cannot spare this file and `more` bytes.
    pub(super) fn check_space(&self, more: u64) -> io::Result<()> {
        let needed = self.bytes.saturating_add(more);
        if needed <= NEGLIGIBLE_BYTES {
            return Ok(());
        }
        let low_bytes = Knobs::default().disk_low_bytes;
        let Ok(disk) = Disk::read(&self.dir, &self.worker_dir, low_bytes) else {
            return Ok(());
        };

        let kept = disk.reserves.images_and_backups();
        if disk.free >= kept.saturating_add(more) {
            return Ok(());
        }
        let [needed, free, kept] = [needed, disk.free, kept].map(|bytes| bytes >> 20);
        let message = format!(
            "no space for a staging copy of {needed} MiB: the disk has {free} MiB free, and must keep {kept} MiB"
        );
        Err(io::Error::new(ErrorKind::StorageFull, message))
    }

    /// Returns where it has put the data.
    pub(super) fn append(&mut self, data: &[u8]) -> io::Result<Range<u64>> {
        let place = self.allocate(data.len() as u64)?;
        self.file.write_all_at(data, place.start)?;
        Ok(place)
    }

    /// Appends a part of `file`. The kernel copies whatever it cannot share.
    pub(super) fn append_clone(
        &mut self,
        file: &File,
        mut range: Range<u64>,
    ) -> io::Result<Range<u64>> {
        let place = self.allocate(range.end - range.start)?;
        let mut to = place.start;
        while !range.is_empty() {
            let left = (range.end - range.start) as usize;
            if copy_file_range(
                file,
                Some(&mut range.start),
                &self.file,
                Some(&mut to),
                left,
            )? == 0
            {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(place)
    }

    pub(super) fn read(&self, place: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (place.end - place.start) as usize];
        self.file.read_exact_at(&mut data, place.start)?;
        Ok(data)
    }

    fn allocate(&mut self, bytes: u64) -> io::Result<Range<u64>> {
        self.check_space(bytes)?;
        let alignment = if self.has_reflinks {
            ALIGNMENT_BYTES
        } else {
            1
        };
        let start = self.bytes.next_multiple_of(alignment);
        self.bytes = start + bytes;
        Ok(start..self.bytes)
    }
}

/// A file that never appears in `dir`. Some file systems do not support this.
fn unnamed(dir: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// A file beside `volume`. Its name is fixed, so that a crash leaves at most one empty file.
fn unlinked(volume: &Path) -> io::Result<File> {
    let dir = volume.parent().unwrap_or(volume);
    fs::create_dir_all(dir)?;
    let path = dir.join(".spool");

    // Another snapshot may be creating its file at this moment, and must not get the same one.
    loop {
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(0o600);
        let created = options.open(&path);
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        match created {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => return created,
        }
    }
}
