//! `restic` is the independent judge of the format.
#![expect(clippy::disallowed_methods, reason = "runs another program on files")]

use super::faults::history;
use super::{Bucket, DIR, Volume};
use crate::Id;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs `restic` on a copy of the repository in `home`.
fn restic(bucket: &Bucket, home: &Path, arguments: &str) {
    for (name, (data, _)) in &bucket.state().objects {
        fs::create_dir_all(home.join(name).parent().unwrap()).unwrap();
        fs::write(home.join(name), data).unwrap();
    }

    let mut command = Command::new("restic");
    command
        .current_dir(home)
        .env("RESTIC_PASSWORD", &*bucket.open().password());
    command
        .args(["--no-cache", "--repo", DIR])
        .args(arguments.split(' '));
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && errors.is_empty(),
        "{arguments}: {errors}"
    );
}

/// The files that restic restores, after it has checked the repository.
fn restore(bucket: &Bucket, snapshot: Id) -> BTreeMap<PathBuf, Vec<u8>> {
    let home = tempfile::tempdir().unwrap();
    restic(bucket, home.path(), "check --read-data");
    restic(
        bucket,
        home.path(),
        &format!("restore {snapshot} --target out"),
    );

    let mut files = BTreeMap::new();
    let mut pending = vec![home.path().join("out")];
    while let Some(path) = pending.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => pending.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => drop(files.insert(path.clone(), fs::read(path).unwrap())),
        }
    }
    files
}

fn has_restic() -> bool {
    Command::new("restic").arg("version").output().is_ok()
}

#[test]
fn restic_restores_an_archive_after_a_prune() {
    if !has_restic() {
        return test_skip::skip("it needs restic");
    }
    let bucket = Bucket::new(0);
    let mut history = history(&bucket);
    let (kept, volume) = history.pop().unwrap();
    history
        .iter()
        .for_each(|(old, _)| bucket.forget(old.snapshot));
    bucket.prune();

    let files = restore(&bucket, kept.snapshot);

    assert!(
        files
            .into_values()
            .eq(volume.contents().into_iter().map(|(_, data)| data))
    );
}

#[test]
fn restic_restores_the_extents_of_an_image_under_their_numbers() {
    if !has_restic() {
        return test_skip::skip("it needs restic");
    }
    let (bucket, mut volume) = (Bucket::new(0), Volume::image());
    volume.write(0, 0, 1);
    volume.write(40_000, 127, 2);
    let first = bucket.back_up(&volume, None);
    volume.write(0, 5, 3);
    let second = bucket.back_up(&volume, Some(&first));

    let files = restore(&bucket, second.snapshot).into_iter();

    let number = |path: PathBuf| path.file_name()?.to_str()?.parse().ok();
    assert!(
        files
            .map(|(path, data)| (number(path).unwrap(), data))
            .eq(volume.contents())
    );
}
