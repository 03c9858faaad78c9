//! Archives of unusual formats and sizes.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests run on real files"
)]

use super::layers::{Budget, unpack};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use tar::{EntryType, Header};

#[test]
fn a_sparse_file_is_unpacked_completely_or_refused() {
    let around = tempfile::tempdir().unwrap();
    let path = |name: &str| around.path().join(name);
    let hole = 1 << 20;
    let file = File::create(path("long")).unwrap();
    file.write_all_at(b"end", hole).unwrap();
    let long = fs::read(path("long")).unwrap();
    for format in ["gnu", "posix"] {
        let (archive, root) = (path(format), path("root"));
        let mut tar = Command::new("tar");
        tar.args([
            "--sparse",
            "--hole-detection=raw",
            "--format",
            format,
            "-cf",
        ]);
        tar.arg(&archive).arg("-C").arg(around.path()).arg("long");
        assert!(tar.status().unwrap().success());
        assert!(fs::metadata(&archive).unwrap().len() < hole, "it is sparse");
        fs::create_dir_all(&root).unwrap();
        let laid = unpack(&archive, &root, false, &mut Budget::new(2 * hole));
        if format == "gnu" {
            laid.unwrap();
            assert!(fs::read(root.join("long")).unwrap() == long);
        } else {
            let why = laid.unwrap_err().to_string();
            assert!(why.contains("--format=gnu"), "{why}");
        }
    }
}

/// Builds an archive from entries (type, name, contents) and unpacks it.
fn lay(
    root: &Path,
    entries: &[(EntryType, &str, &[u8])],
    budget: &mut Budget,
) -> Result<(), String> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, contents) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_path(name).unwrap();
        header.set_size(contents.len() as u64);
        header.set_mode(0o644);
        for number in [Header::set_uid, Header::set_gid, Header::set_mtime] {
            number(&mut header, 0);
        }
        header.set_cksum();
        builder.append(&header, *contents).unwrap();
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), builder.into_inner().unwrap()).unwrap();
    unpack(file.path(), root, false, budget).map_err(|error| error.to_string())
}

#[test]
fn the_size_of_headers_is_limited() {
    let root = tempfile::tempdir().unwrap();
    let long = vec![b'a'; 2 << 20];
    let file = (EntryType::Regular, "file", &b"text"[..]);
    let mut budget = Budget::new(1 << 30);
    for kind in [
        EntryType::GNULongName,
        EntryType::GNULongLink,
        EntryType::XHeader,
    ] {
        let why = lay(root.path(), &[(kind, "long", &long), file], &mut budget).unwrap_err();
        assert!(why.contains("headers"), "{kind:?}: {why}");
    }
    let name = [(EntryType::GNULongName, "long", &long[..5_000]), file];
    let why = lay(root.path(), &name, &mut budget).unwrap_err();
    assert!(why.contains("path") && why.len() < 100, "{why}");
    // Skipped entries have contents too, which must not count as headers.
    let left_out = [
        (EntryType::Regular, ".wh.none", &long[..]),
        (EntryType::Char, "null", &long),
        file,
    ];
    lay(root.path(), &left_out, &mut budget).unwrap();
    assert_eq!(fs::read(root.path().join("file")).unwrap(), b"text");
}

#[test]
fn the_total_length_of_paths_is_limited() {
    let root = tempfile::tempdir().unwrap();
    let mut budget = Budget::new(1 << 30);
    budget.names = 20;
    // Through a symbolic link, a short name refers to a longer path.
    let (dir, file) = (EntryType::Directory, EntryType::Regular);
    lay(root.path(), &[(dir, "directory", b"")], &mut budget).unwrap();
    std::os::unix::fs::symlink("directory", root.path().join("d")).unwrap();
    let why = lay(
        root.path(),
        &[(file, "d/a", b""), (file, "d/b", b"")],
        &mut budget,
    );
    assert!(why.unwrap_err().contains("paths"));
}

#[test]
fn an_archive_may_have_4_kib_of_headers_for_each_entry_of_the_budget() {
    let root = tempfile::tempdir().unwrap();
    let lay_with_links_of = |bytes| {
        let link = vec![b'a'; bytes];
        let entry = [
            (EntryType::GNULongLink, "long", &link[..]),
            (EntryType::Regular, "file", b""),
        ];
        let mut budget = Budget::new(0);
        budget.entries = 10;
        lay(root.path(), &entry.repeat(10), &mut budget)
    };
    // Each entry has two more blocks of 512 bytes, and the end of the archive needs room too.
    lay_with_links_of(2_560).unwrap();
    let why = lay_with_links_of(3_584).unwrap_err();
    assert!(why.contains("headers"), "{why}");
}
