//! A checksum of a volume's files, by which managers compare a new copy with its original.
//!
//! It shares no code with archives, whose mistakes it must find. It covers names, types, modes,
//! link targets and contents, and does not depend on where a file system has holes.

use crate::tree::{self, Event, Walker, about};
use rustix::fs::FileType;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

const BLOCK_BYTES: usize = 64 << 10;

/// A volume that no task has used lacks `top`, and equals an empty one.
pub(super) fn of_tree(top: &Path) -> io::Result<u128> {
    let mut checksum = Xxh3::new();
    if !top.try_exists()? {
        return Ok(checksum.digest128());
    }
    let mut walker = Walker::open(top)?;
    while let Some(entry) = walker.next_entry()? {
        match entry.kind() {
            _ if entry.depth == 0 || entry.event == Event::Leave => continue,
            FileType::RegularFile => {
                let added = entry
                    .open()
                    .and_then(|file| add_contents(&mut checksum, &file));
                added.map_err(|error| about(entry.path, &error))?;
            }
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(entry.parent, entry.name, Vec::new())?;
                checksum.update(target.as_bytes_with_nul());
            }
            FileType::Directory | FileType::Fifo => {}
            _ => continue, // Sockets and devices are not copied.
        }
        checksum.update(entry.name.as_bytes());
        checksum.update(format!("/{} {}/", entry.depth, entry.stat.st_mode).as_bytes());
    }
    Ok(checksum.digest128())
}

fn add_contents(checksum: &mut Xxh3, file: &File) -> io::Result<()> {
    let (length, step) = (file.metadata()?.len(), BLOCK_BYTES as u64);
    let (mut buffer, mut offset) = (vec![0; BLOCK_BYTES], 0_u64);
    for extent in tree::extents(file, length) {
        let extent = extent?;
        offset = offset.max(extent.start / step * step);
        while offset < extent.end {
            let block = &mut buffer[..(length - offset).min(step) as usize];
            file.read_exact_at(block, offset)?;
            if block.iter().any(|byte| *byte != 0) {
                checksum.update(&offset.to_le_bytes());
                checksum.update(block);
            }
            offset += step;
        }
    }
    checksum.update(&length.to_le_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_and_names_count_but_holes_do_not() {
        let dir = tempfile::tempdir().unwrap();
        let (path, checksum) = (dir.path().join("a"), || of_tree(dir.path()).unwrap());
        assert_eq!(checksum(), of_tree(&path).unwrap());
        let file = File::create(&path).unwrap();
        file.write_all_at(b"x", 300_000).unwrap();
        let sparse = checksum();
        file.write_all_at(b"y", 70_000).unwrap();
        assert_ne!(checksum(), sparse);
        file.write_all_at(&vec![0; 300_000], 0).unwrap();
        assert_eq!(checksum(), sparse);
        std::fs::rename(&path, dir.path().join("b")).unwrap();
        assert_ne!(checksum(), sparse);
    }
}
