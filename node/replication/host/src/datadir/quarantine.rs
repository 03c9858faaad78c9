//! Moves data that must not be used aside, for inspection.
//!
//! The log of a member goes first. Until that is durable nothing else is moved, so a log that can
//! be read again at the next start still has all that belongs to it. Afterwards the directory can
//! only join as a new member, and each start moves what is left.

use super::{Dirs, QUARANTINE_PREFIX, Step, entry_names};
use base::types::Incarnation;
use rt::Event;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use store::snapshot;

/// Moves the log aside, and then all that belongs to it. `incarnation` is the new one of the
/// directory.
pub(crate) fn begin(dirs: &Dirs, incarnation: Incarnation) -> io::Result<()> {
    let aside = aside_in(&dirs.root, incarnation);
    create_aside(dirs, &dirs.root, &aside)?;
    move_part(dirs, &dirs.wal, incarnation)?;
    finish(dirs, incarnation)
}

/// Moves what [`begin`] has left in a directory without a log. Does nothing if it was not called
/// with `incarnation`.
pub(crate) fn finish(dirs: &Dirs, incarnation: Incarnation) -> io::Result<()> {
    if !aside_in(&dirs.root, incarnation).try_exists()? {
        return Ok(());
    }
    for part in [&dirs.groups, &dirs.snapshots, &dirs.store] {
        move_part(dirs, part, incarnation)?;
    }
    dirs.run(&[Step::CreateDir(&dirs.snapshots), Step::SyncDir(&dirs.root)])
}

/// Moves the partitions of a former member aside, before the directory joins as `incarnation`. The
/// new member would delete them, and they may be the only replicas. Can be repeated.
pub fn move_former_groups(dirs: &Dirs, incarnation: Incarnation) -> Result<(), String> {
    let names = entry_names(&dirs.groups)?;
    if names.iter().all(|name| name.starts_with(QUARANTINE_PREFIX)) {
        return Ok(());
    }
    let aside = aside_in(&dirs.root, incarnation);
    let move_groups = || {
        create_aside(dirs, &dirs.root, &aside)?;
        if aside.join("groups").try_exists()? {
            // A volume that was not mounted when its directory was moved.
            move_contents(dirs, &dirs.groups, incarnation)
        } else {
            move_part(dirs, &dirs.groups, incarnation)
        }
    };
    move_groups().map_err(|error| format!("moving {} aside: {error}", dirs.groups.display()))?;
    tracing::warn!(
        "this manager joins as a new member: the partitions of the former one were moved to \
        {QUARANTINE_PREFIX}{incarnation} on their volume. Remove it when no topic needs them"
    );
    Ok(())
}

/// The paths of the data that [`begin`] was called for with `incarnation`, whether it was moved or
/// not. Files in the root, such as the keys, are never moved.
pub fn former_data(dirs: &Dirs, incarnation: Incarnation) -> Dirs {
    let find = |part: &Path| {
        let name = part.file_name().expect("the parts have names");
        let moved = [
            aside_in(part, incarnation),
            aside_in(&dirs.root, incarnation).join(name),
        ];
        let found = moved.into_iter().find(|path| path.is_dir());
        found.unwrap_or_else(|| part.to_owned())
    };
    let groups = find(&dirs.groups);
    Dirs {
        wal: find(&dirs.wal),
        snapshots: find(&dirs.snapshots),
        store: find(&dirs.store),
        groups_log: groups.join("log"),
        groups,
        ..dirs.clone()
    }
}

fn aside_in(dir: &Path, incarnation: Incarnation) -> PathBuf {
    dir.join(format!("{QUARANTINE_PREFIX}{incarnation}"))
}

/// Creates `aside` in `dir`, durably. Removes the empty ones that failed attempts have left.
fn create_aside(dirs: &Dirs, dir: &Path, aside: &Path) -> io::Result<()> {
    dirs.run(&[Step::CreateDir(aside), Step::SyncDir(dir)])?;
    for name in entry_names(dir).map_err(io::Error::other)? {
        let other = dir.join(&name);
        if name.starts_with(QUARANTINE_PREFIX) && other != aside {
            drop(std::fs::remove_dir(other)); // It fails unless the directory is empty.
        }
    }
    Ok(())
}

/// Moves one part of the data directory aside, durably, unless that is done.
fn move_part(dirs: &Dirs, part: &Path, incarnation: Incarnation) -> io::Result<()> {
    let aside = aside_in(&dirs.root, incarnation);
    let to = aside.join(part.file_name().expect("the parts have names"));
    if !part.try_exists()? || to.try_exists()? {
        return Ok(());
    }
    let of_a_volume = [ErrorKind::ResourceBusy, ErrorKind::CrossesDevices];
    match dirs.run(&[Step::Rename(part, &to)]) {
        Ok(()) => dirs.run(&[Step::SyncDir(&aside), Step::SyncDir(&dirs.root)]),
        Err(error) if of_a_volume.contains(&error.kind()) => move_contents(dirs, part, incarnation),
        Err(error) => Err(error),
    }
}

/// Moves the contents of a mount point into a directory on the same volume.
fn move_contents(dirs: &Dirs, volume: &Path, incarnation: Incarnation) -> io::Result<()> {
    let mut names = entry_names(volume).map_err(io::Error::other)?;
    names.retain(|name| !name.starts_with(QUARANTINE_PREFIX));
    let aside = aside_in(volume, incarnation);
    create_aside(dirs, volume, &aside)?;
    // Backwards, so that the anchor of a log goes before its segments: without it they are
    // corruption. With it, some of them could look like a whole log.
    for name in names.iter().rev() {
        dirs.run(&[
            Step::Rename(&volume.join(name), &aside.join(name)),
            Step::SyncDir(&aside),
            Step::SyncDir(volume),
        ])?;
    }
    Ok(())
}

/// Renames snapshots of other clusters, so that they are neither loaded, sent nor counted. A
/// snapshot of another format is an error.
pub fn rename_foreign_snapshots(
    dirs: &Dirs,
    genesis: &wal::Genesis,
    journal: &rt::Journal,
) -> Result<(), String> {
    let own = genesis.cluster_id;
    for file in snapshot::list(&dirs.snapshots).map_err(|error| error.to_string())? {
        let other = match file.meta {
            Ok(meta) => meta.cluster_id,
            // An error before anything is changed: after a downgrade the node's own data would look
            // corrupt.
            Err(error @ snapshot::Error::OtherFormat { .. }) => return Err(error.to_string()),
            Err(_) => continue,
        };
        if other != own {
            let aside = snapshot::mark_unrelated(&file.path).map_err(|error| error.to_string())?;
            let (path, aside) = (file.path.display(), aside.display());
            let detail = format!(
                "the snapshot {path} belongs to cluster {other}, this node to {own}: it is not used and was renamed to {aside}"
            );
            journal.record(Event::Refused { detail });
        }
    }
    Ok(())
}
