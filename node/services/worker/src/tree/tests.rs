//! Tests on real files. Those with mounts need root, and are in `ci/e2e`.
#![expect(clippy::disallowed_methods, reason = "tests with real files")]

use super::hostile::{self, Step};
use super::{Event, Walker, remove, usage};
use proptest::prelude::*;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

/// An empty top, and beside it a directory with the file `victim`.
fn directories() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let [top, outside] = ["top", "outside"].map(|name| dir.path().join(name));
    fs::create_dir(&top).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("victim"), "intact").unwrap();
    (dir, top, outside)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn hostile_trees_are_walked_measured_and_removed(
        steps in hostile::steps(),
        batch_len_max in 1..6_usize,
    ) {
        let (_dir, top, outside) = directories();
        let expected = hostile::build(&top, &outside, &steps);
        // Writeback allocates blocks for extent trees, so it must not happen between two counts.
        rustix::fs::syncfs(fs::File::open(&top).unwrap()).unwrap();
        let mut walker = Walker::open(&top).unwrap();
        walker.batch_len_max = batch_len_max;
        let (mut seen, mut open, mut blocks) = (vec![], vec![], std::collections::BTreeMap::new());
        while let Some(entry) = walker.next_entry().unwrap() {
            let path = entry.path.to_owned();
            if entry.event == Event::Leave {
                prop_assert_eq!(open.pop(), Some(path));
                continue;
            }
            prop_assert_eq!(entry.depth, open.len());
            open.extend((entry.event == Event::Enter).then(|| path.clone()));
            seen.push(path);
            blocks.insert(entry.stat.st_ino, entry.stat.st_blocks.cast_unsigned());
        }
        prop_assert!(open.is_empty() && seen == expected);
        let usage = usage(&top);
        prop_assert_eq!(usage.inodes, blocks.len() as u64);
        prop_assert_eq!(usage.bytes, 512 * blocks.values().sum::<u64>());
        prop_assert_eq!(remove(&top).unwrap(), None);
        prop_assert!(!top.exists() && outside.join("victim").exists());
    }
}

#[test]
fn directory_that_becomes_a_link_is_not_followed() {
    let (_dir, top, outside) = directories();
    fs::create_dir(top.join("a")).unwrap();
    let mut walker = Walker::open(&top).unwrap();
    while walker.next_entry().unwrap().unwrap().name != "a" {}
    fs::remove_dir(top.join("a")).unwrap();
    symlink(outside, top.join("a")).unwrap();
    assert_eq!(walker.next_entry().unwrap().unwrap().event, Event::Leave);
    assert_eq!(walker.vanished, 1);
}

#[test]
fn directory_that_is_moved_up_does_not_lead_above_the_top() {
    for is_parent_moved_too in [false, true] {
        let (_dir, top, outside) = directories();
        hostile::build(&top, &outside, &[(Step::Descend(40), Vec::new())]);
        // Two levels above the moved directory, this name is the victim's directory.
        fs::create_dir(top.join("0/outside")).unwrap();
        fs::write(top.join("last"), "").unwrap();
        let mut walker = Walker::open(&top).unwrap();
        while walker.next_entry().unwrap().unwrap().depth < 40 {}
        fs::rename(top.join("0/0/0"), top.join("moved")).unwrap();
        if is_parent_moved_too {
            fs::rename(top.join("0/0"), top.join("parent")).unwrap();
        }
        let (mut leaves, mut has_failed) = (Vec::new(), false);
        while let Some(entry) = walker.next_entry().transpose() {
            has_failed |= entry.is_err();
            let leaf = entry.ok().filter(|entry| entry.event == Event::Leaf);
            leaves.extend(leaf.map(|entry| entry.path.to_owned()));
        }
        assert_eq!(leaves, [PathBuf::from("./last")]);
        assert_eq!(has_failed, is_parent_moved_too);
    }
}

#[test]
fn removal_ignores_modes_and_does_not_follow_a_link_at_the_top() {
    let (_dir, top, outside) = directories();
    symlink(&outside, top.join("link")).unwrap();
    remove(&top.join("link")).unwrap();
    fs::create_dir_all(top.join("a/b/c")).unwrap();
    for dir in ["a/b", "a", ""] {
        fs::set_permissions(top.join(dir), fs::Permissions::from_mode(0o000)).unwrap();
    }
    remove(&top).unwrap();
    assert!(!top.exists() && outside.join("victim").exists());
}
