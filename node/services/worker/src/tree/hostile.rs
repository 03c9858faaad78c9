//! Generates trees as a hostile task would leave them, for property tests.

use super::{Event, Walker, extents};
use proptest::prelude::*;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, XattrFlags};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Creates this many nested directories, and continues in the innermost.
    Descend(usize),
    Ascend(usize),
    /// Pages of data at these offsets in MiB, and the length of a hole at the end.
    File(Vec<u64>, u64),
    /// To a directory outside of the tree.
    Symlink,
    Fifo,
    /// To the latest entry that is no directory.
    HardLink,
}

/// Each step has the beginning of its name.
pub(crate) fn steps() -> impl Strategy<Value = Vec<(Step, Vec<u8>)>> {
    let offsets = prop::collection::vec(prop_oneof![Just(0), 0..1_u64 << 20], 0..60);
    let step = prop_oneof![
        (1..40_usize).prop_map(Step::Descend),
        (1..40_usize).prop_map(Step::Ascend),
        (offsets, prop_oneof![Just(0), 0..1_u64 << 40])
            .prop_map(|(data, hole)| Step::File(data, hole)),
        Just(Step::File(vec![0], 0)),
        Just(Step::Symlink),
        Just(Step::Fifo),
        Just(Step::HardLink),
    ];
    let names = [&b".."[..], b"a=b%3D%25%", b"\n\xff ", b".wh.", &[b'x'; 240]];
    let name = prop::sample::select(names.map(<[u8]>::to_vec).to_vec());
    prop::collection::vec((step, name), 0..30)
}

/// Returns the paths of all entries in the order of a walk. It does not use the code under test.
pub(crate) fn build(top: &Path, outside: &Path, steps: &[(Step, Vec<u8>)]) -> Vec<PathBuf> {
    let open = |dir: &File, name: &OsString, flags| {
        File::from(fs::openat(dir, name, flags | OFlags::CLOEXEC, Mode::RWXU).unwrap())
    };
    let (mut dir, mut path) = (File::open(top).unwrap(), PathBuf::from("."));
    let (mut paths, mut latest) = (vec![path.clone()], None::<(File, OsString)>);
    for (number, (step, name)) in steps.iter().enumerate() {
        let attribute = [b"user.", &name[..]].concat();
        let name = OsString::from_vec([name, number.to_string().as_bytes()].concat());
        match (step, &latest) {
            (Step::Descend(levels), _) => {
                for _ in 0..*levels {
                    fs::mkdirat(&dir, &name, Mode::RWXU).unwrap();
                    dir = open(&dir, &name, OFlags::DIRECTORY);
                    path.push(&name);
                    paths.push(path.clone());
                }
                continue;
            }
            (Step::Ascend(levels), _) => {
                for _ in 0..*levels.min(&(path.iter().count() - 1)) {
                    dir = open(&dir, &"..".into(), OFlags::DIRECTORY);
                    path.pop();
                }
                continue;
            }
            (Step::File(offsets, hole), _) => {
                let file = open(&dir, &name, OFlags::CREATE | OFlags::WRONLY);
                for offset in offsets {
                    file.write_all_at(offset.to_string().as_bytes(), offset << 20)
                        .unwrap();
                }
                file.set_len(file.metadata().unwrap().len() + hole).unwrap();
                // Not every file system has them.
                fs::fsetxattr(file, attribute, b"=\n", XattrFlags::empty()).ok();
            }
            (Step::Symlink, _) => fs::symlinkat(outside, &dir, &name).unwrap(),
            (Step::HardLink, Some((parent, target))) => {
                fs::linkat(parent, target, &dir, &name, AtFlags::empty()).unwrap();
            }
            (Step::Fifo | Step::HardLink, _) => {
                fs::mknodat(&dir, &name, FileType::Fifo, Mode::RWXU, 0).unwrap();
            }
        }
        paths.push(path.join(&name));
        latest = Some((dir.try_clone().unwrap(), name));
    }
    paths.sort();
    paths
}

/// Everything that a copy must keep, one line for each entry.
pub(crate) fn describe(top: &Path) -> Vec<String> {
    let (mut walker, mut lines, mut inodes) =
        (Walker::open(top).unwrap(), Vec::new(), BTreeMap::new());
    while let Some(entry) = walker.next_entry().unwrap() {
        let stat = entry.stat;
        let first = *inodes.entry(stat.st_ino).or_insert(lines.len());
        let size = (entry.event == Event::Leaf).then_some((stat.st_size, stat.st_nlink));
        let time = (stat.st_mtime, stat.st_mtime_nsec);
        let mut line = format!(
            "{:?}",
            (entry.depth, entry.name, stat.st_mode, first, size, time)
        );
        if entry.kind().is_file() {
            let (file, mut names) = (entry.open().unwrap(), [0; 512]);
            let length = fs::flistxattr(&file, &mut names[..]).unwrap_or(0);
            line += &names[..length].escape_ascii().to_string();
            for extent in extents(&file, stat.st_size.cast_unsigned()) {
                let (start, mut bytes) = (extent.unwrap().start, [0; 8]);
                let length = file.read_at(&mut bytes, start).unwrap();
                line += &format!(" {start}:{}", bytes[..length].escape_ascii());
            }
        }
        lines.push(line);
    }
    lines
}
