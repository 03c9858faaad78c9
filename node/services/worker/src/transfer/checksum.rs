//! A checksum of a volume's files, by which managers compare a new copy with its original.
//!
//! It reads files independently of archives, whose mistakes it must find. It covers names, types,
//! modes, owners, extended attributes, links and contents. It leaves out holes and times, whose
//! granularity depends on the file system.

use super::pax::{ATTRIBUTE_BYTES_MAX, is_kept};
use crate::tree::{self, Entry, Event, Walker, about};
use rustix::fs::FileType;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

const BLOCK_BYTES: usize = 64 << 10;
/// Attributes that archives leave out, although applications keep data in them: Samba its ACLs, and
/// a nested container engine the directories that a layer replaces.
const UNCOPIED_ATTRIBUTES: [&str; 2] = ["security.NTACL", "trusted.overlay.opaque"];

/// A volume that no task has used lacks `top`, and equals any empty one. Fails if deleting
/// the tree would lose data that no copy can have.
pub(super) fn of_tree(top: &Path) -> io::Result<u128> {
    if !top.try_exists()? {
        return Ok(0);
    }
    let (mut walker, mut checksum) = (Walker::open(top)?, Xxh3::new());
    let (mut count, mut first_links) = (0_u64, BTreeMap::new());
    while let Some(entry) = walker.next_entry()? {
        let stat = entry.stat;
        let has_links = match entry.kind() {
            _ if entry.event == Event::Leave => continue,
            FileType::Directory => false,
            FileType::RegularFile | FileType::Symlink | FileType::Fifo => stat.st_nlink > 1,
            FileType::Socket => continue, // Its server creates it again.
            _ => return Err(about(entry.path, &not_copied("this device file"))),
        };
        count += 1;
        // The link count would not do, because it includes links outside the volume.
        let first = if has_links {
            *first_links
                .entry((stat.st_dev, stat.st_ino))
                .or_insert(count)
        } else {
            count
        };
        if first == count {
            add_inode(&mut checksum, &entry).map_err(|error| about(entry.path, &error))?;
        }
        let metadata = (entry.depth, first, stat.st_mode, stat.st_uid, stat.st_gid);
        checksum.update(entry.name.as_bytes());
        checksum.update(format!("/{metadata:?}/").as_bytes());
    }
    Ok(if count > 1 { checksum.digest128() } else { 0 })
}

fn add_inode(checksum: &mut Xxh3, entry: &Entry<'_>) -> io::Result<()> {
    match entry.kind() {
        FileType::RegularFile => {
            let file = entry.open()?;
            add_attributes(checksum, &file)?;
            add_contents(checksum, &file)?;
        }
        FileType::Directory => add_attributes(checksum, &entry.open()?)?,
        FileType::Symlink => {
            let target = rustix::fs::readlinkat(entry.parent, entry.name, Vec::new())?;
            checksum.update(target.as_bytes_with_nul());
        }
        _ => {}
    }
    Ok(())
}

/// Each file system lists them in its own order, and some have none.
fn add_attributes(checksum: &mut Xxh3, file: &File) -> io::Result<()> {
    let mut list = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::flistxattr(file, &mut list[..]).unwrap_or(0);
    let names: BTreeSet<&[u8]> = list[..length].split(|byte| *byte == 0).collect();
    for name in UNCOPIED_ATTRIBUTES {
        if names.contains(name.as_bytes()) {
            return Err(not_copied(&format!("its attribute {name}")));
        }
    }
    for name in names.into_iter().filter(|name| is_kept(name)) {
        let mut value = vec![0_u8; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::fgetxattr(file, name, &mut value[..])?;
        checksum.update(name);
        checksum.update(&length.to_le_bytes());
        checksum.update(&value[..length]);
    }
    Ok(())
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

fn not_copied(what: &str) -> io::Error {
    io::Error::other(format!(
        "a conversion would lose {what}: remove it, or keep the volume with `x-replicated`"
    ))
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

    #[test]
    fn data_that_no_copy_has_is_refused() {
        use rustix::fs::{CWD, Mode, XattrFlags, mknodat, setxattr};
        let [a, b] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        // Both may need root.
        let whiteout = a.path().join("whiteout");
        let made = mknodat(CWD, whiteout, FileType::CharacterDevice, Mode::RUSR, 0);
        assert_eq!(of_tree(a.path()).is_err(), made.is_ok());
        let set = setxattr(b.path(), "security.NTACL", b"1", XattrFlags::empty());
        assert_eq!(of_tree(b.path()).is_err(), set.is_ok());
    }

    #[test]
    fn hard_links_owners_and_attributes_count() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| dir.path().join(name));
        let mut seen = BTreeSet::new();
        let mut has_changed = || seen.insert(of_tree(dir.path()).unwrap());
        std::fs::write(&a, "same").unwrap();
        std::fs::write(&b, "same").unwrap();
        assert!(has_changed());
        std::fs::remove_file(&b).unwrap();
        std::fs::hard_link(&a, &b).unwrap();
        assert!(has_changed());
        for path in [dir.path(), a.as_path()] {
            // These need a file system with attributes, and root.
            for value in [b"1", b"2"] {
                let flags = rustix::fs::XattrFlags::empty();
                let set = rustix::fs::setxattr(path, "user.a", value, flags);
                assert_eq!(has_changed(), set.is_ok());
            }
            for (uid, gid) in [(Some(70), None), (None, Some(70))] {
                let set = std::os::unix::fs::chown(path, uid, gid);
                assert_eq!(has_changed(), set.is_ok());
            }
        }
    }
}
