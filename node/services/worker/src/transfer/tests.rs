//! Tests of archives and sessions, on real files.

use super::*;
use std::os::unix::fs::{MetadataExt, symlink};
use tar::EntryType;
use worker_protocol::delta::{Kept, Record};

fn copies(dir: &tempfile::TempDir) -> Copies {
    Copies {
        dir: dir.path().to_owned(),
        ..Copies::default()
    }
}

fn begin() -> Read {
    Read {
        may_begin: true,
        ..Read::default()
    }
}

/// Reads each part twice.
fn export(copies: &mut Copies, name: &str) -> Vec<u8> {
    copies.read(name, begin(), 0).unwrap();
    let mut archive = Vec::new();
    loop {
        let read = Read {
            offset: archive.len() as u64,
            ..Read::default()
        };
        let (progress, part) = copies.read(name, read, 0).unwrap();
        assert!(copies.read(name, read, 0).unwrap().1 == part);
        archive.extend_from_slice(&part);
        if progress.is_complete {
            return archive;
        }
    }
}

/// Writes each part twice.
fn import(copies: &mut Copies, name: &str, archive: &[u8]) -> io::Result<()> {
    let mut write = Write::default();
    for part in archive.chunks(333) {
        copies.write(name, write, part)?;
        write.offset = copies.write(name, write, part)?.offset;
    }
    write.is_last = true;
    assert!(copies.write(name, write, b"")?.is_complete);
    Ok(())
}

fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, path, link) in entries {
        let mut header = tar::Header::new_ustar();
        header.set_metadata(&fs::metadata("/").unwrap());
        header.set_entry_type(*kind);
        header.set_cksum();
        let records = [("path", path.as_bytes()), ("linkpath", link.as_bytes())];
        builder.append_pax_extensions(records).unwrap();
        builder.append(&header, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

#[test]
fn a_copy_has_the_same_files_modes_times_and_links() {
    let dir = tempfile::tempdir().unwrap();
    let mut copies = copies(&dir);
    let [old, new] = ["a.1", "a.2"].map(|name| copies.volume(name).join(FILES));
    let long = "line\n".repeat(40);
    let contents = [vec![7; 5_000], vec![0; PART_BYTES_MAX]].concat();
    fs::create_dir_all(old.join(&long)).unwrap();
    fs::write(old.join(&long).join(".wh.file"), &contents).unwrap();
    fs::hard_link(old.join(&long).join(".wh.file"), old.join("second")).unwrap();
    fs::set_permissions(old.join("second"), Permissions::from_mode(0o4751)).unwrap();
    // The header of an entry cannot hold a time before 1970.
    let early = std::time::UNIX_EPOCH - Duration::from_secs(60);
    let file = File::open(old.join("second")).unwrap();
    file.set_modified(early).unwrap();
    symlink("/etc", old.join("link")).unwrap();
    fs::write(old.with_file_name(IMPORTED), "{}").unwrap();

    let archive = export(&mut copies, "a.1");
    assert_eq!(
        tar::Archive::new(&archive[..])
            .entries()
            .unwrap()
            .flatten()
            .count(),
        5
    );
    import(&mut copies, "a.2", &archive).unwrap();
    let [before, after] = [&old, &new].map(|top| checksum::of_tree(top).unwrap());
    assert_eq!(before, after);
    let with_holes = export(&mut copies, "a.2");
    assert!(with_holes.len() < archive.len() / 2);
    import(&mut copies, "a.3", &with_holes).unwrap();
    assert!(export(&mut copies, "a.3") == with_holes);
    assert!(fs::read(new.join("second")).unwrap() == contents);
    let second = fs::metadata(new.join("second")).unwrap();
    assert_eq!((second.nlink(), second.mode() & 0o7777), (2, 0o4751));
    assert_eq!(second.mtime(), file.metadata().unwrap().mtime());
    assert!(new.with_file_name(IMPORTED).exists());
}

#[test]
fn hostile_archives_reach_nothing_outside() {
    use EntryType::{Block, Link, Regular, Symlink};
    let dir = tempfile::tempdir().unwrap();
    let (mut copies, outside) = (copies(&dir), dir.path().to_str().unwrap());
    let victim = format!("{outside}/victim");
    fs::write(&victim, "intact").unwrap();
    let cases: [(&[_], bool); 8] = [
        (&[(Regular, "../../../victim", "")], false),
        (&[(Regular, &victim, "")], false),
        (&[(Block, "disk", "")], false),
        (&[(Symlink, ".", outside)], false),
        (&[(Link, "a", &victim)], false),
        (&[(Symlink, "a", outside), (Link, "b", "a/victim")], false),
        (&[(Symlink, "a", outside), (Regular, "a/victim", "")], false),
        (&[(Symlink, "a", &victim), (Regular, "a", "")], true),
    ];
    for (number, (entries, is_accepted)) in cases.into_iter().enumerate() {
        let result = import(&mut copies, &format!("a.{number}"), &archive(entries));
        assert_eq!(result.is_ok(), is_accepted, "{entries:?}: {result:?}");
        let metadata = fs::metadata(&victim).unwrap();
        assert_eq!((metadata.len(), metadata.nlink()), (6, 1));
    }
}

#[test]
fn only_a_whole_archive_makes_a_copy_and_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut copies = copies(&dir);
    let whole = archive(&[(EntryType::Regular, "file", "")]);
    assert!(import(&mut copies, "a.1", &whole[..whole.len() - 1024]).is_err());
    assert!(!copies.volume("a.1").join(FILES).exists());

    import(&mut copies, "a.2", &whole).unwrap();
    import(&mut copies, "a.2", &archive(&[])).unwrap();
    assert!(copies.volume("a.2").join("_data/file").exists());
    copies.delete("a.2").unwrap();
    assert!(import(&mut copies, "a.2", &whole).is_err());
    assert!(copies.read("a.2", begin(), 0).is_err());
    assert!(!copies.volume("a.2").exists());
}

/// The delta of `archive`, in which the files that are filled with a byte of `kept` are kept.
fn delta(archive: &[u8], kept: &[(u8, bool)]) -> Vec<u8> {
    let records = archive.chunks(512).map(|block| {
        match kept.iter().find(|(byte, _)| block == [*byte; 512]) {
            None => [&Record::Literal(512).encode(), block].concat(),
            Some(&(_, is_whole_file)) => Record::Kept(Kept {
                bytes: 512,
                fingerprint: xxhash_rust::xxh3::xxh3_64(block),
                is_whole_file,
            })
            .encode(),
        }
    });
    records.flatten().collect()
}

fn import_delta(copies: &mut Copies, name: &str, delta: &[u8]) -> io::Result<()> {
    let mut write = Write::default();
    for part in delta.chunks(333) {
        let written = copies.write_with(name, Some(TaskId(1)), write, part)?;
        write.offset = written.offset;
    }
    write.is_last = true;
    copies.write(name, write, b"").map(drop)
}

#[test]
fn a_delta_links_unchanged_files_and_never_changes_the_old_copy() {
    let dir = tempfile::tempdir().unwrap();
    let mut copies = copies(&dir);
    let [old, new] = ["a.1", "a.2"].map(|name| copies.volume(name).join(FILES));
    fs::create_dir_all(old.join("base")).unwrap();
    fs::write(old.join("base/same"), [1; 2_048]).unwrap();
    fs::write(old.join("changed"), [[2; 512], [3; 512]].concat()).unwrap();
    let archive = export(&mut copies, "a.1");
    let present = [[2; 512], [4; 512]].concat();
    fs::write(old.join("changed"), &present).unwrap();

    import_delta(
        &mut copies,
        "a.2",
        &delta(&archive, &[(1, true), (2, false)]),
    )
    .unwrap();

    let inode = |top: &Path| fs::metadata(top.join("base/same")).unwrap().ino();
    assert_eq!(inode(&new), inode(&old));
    assert_eq!(fs::read(old.join("changed")).unwrap(), present);
    copies.delete("a.1").unwrap();
    assert!(export(&mut copies, "a.2") == archive);
}

#[test]
fn a_delta_keeps_nothing_that_differs_or_is_behind_a_link() {
    let dir = tempfile::tempdir().unwrap();
    let mut copies = copies(&dir);
    let file = copies.volume("a.1").join(FILES).join("file");
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, [1; 512]).unwrap();
    let delta = delta(&export(&mut copies, "a.1"), &[(1, true)]);

    let outside = dir.path().join("outside");
    fs::rename(&file, &outside).unwrap();
    symlink(&outside, &file).unwrap();
    let linked = import_delta(&mut copies, "a.2", &delta).unwrap_err();

    fs::remove_file(&file).unwrap();
    fs::write(&file, [2; 512]).unwrap();
    let changed = import_delta(&mut copies, "a.3", &delta).unwrap_err();

    for error in [linked, changed] {
        assert!(error.to_string().contains("differs"), "{error}");
    }
}
