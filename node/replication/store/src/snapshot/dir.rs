//! The directory of snapshots: file names, listing, and removal of old files.
//!
//! `<index, 20 digits>-<term>.snap` is a complete file, `*.tmp` one being written, `*.part` one
//! being received, and `*.snap.unrelated` one of another cluster, kept for inspection by a person.

#![expect(
    clippy::disallowed_methods,
    reason = "snapshot files are written on the storage I/O thread; the simulator replaces the system calls"
)]

use super::Error;
use super::file::read_meta;
use super::format::Meta;
use base::types::Index;
use std::fs;
use std::path::{Path, PathBuf};

/// The file name of a snapshot.
pub fn file_name(index: u64, term: u64) -> String {
    format!("{index:020}-{term}.snap")
}

/// Index and term in a file name.
fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (index, term) = name.strip_suffix(".snap")?.split_once('-')?;
    let parsed = (index.parse().ok()?, term.parse().ok()?);
    (file_name(parsed.0, parsed.1) == name).then_some(parsed)
}

/// A file that is named like a snapshot.
#[derive(Debug)]
pub struct ListedSnapshot {
    pub path: PathBuf,
    /// Its metadata, or why it is unusable.
    pub meta: Result<Meta, Error>,
}

/// Creates the directory durably and removes unfinished files that a crash left.
pub fn prepare(dir: &Path) -> Result<(), Error> {
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    if let Some(above) = dir.parent() {
        sync_dir(above)?;
    }
    for name in names(dir)? {
        if name.ends_with(".tmp") {
            remove(&dir.join(name))?;
        }
    }
    Ok(())
}

/// All snapshots, newest first, with the metadata from [`read_meta`]. Call [`super::verify`] before
/// using one.
pub fn list(dir: &Path) -> Result<Vec<ListedSnapshot>, Error> {
    let mut found: Vec<_> = names(dir)?
        .into_iter()
        .filter_map(|name| Some((parse_name(&name)?, dir.join(name))))
        .collect();
    found.sort_unstable_by(|a, b| b.cmp(a));
    let listed = found.into_iter().map(|((index, term), path)| {
        let meta = read_meta(&path).and_then(|meta| match (meta.index.0, meta.term.0) {
            named if named == (index, term) => Ok(meta),
            _ => Err(Error::invalid(
                &path,
                "the file name does not match the header",
            )),
        });
        ListedSnapshot { path, meta }
    });
    Ok(listed.collect())
}

/// Renames a snapshot of another cluster, so that it is no longer listed. Returns its new path.
pub fn mark_unrelated(path: &Path) -> Result<PathBuf, Error> {
    let mut name = path.as_os_str().to_owned();
    name.push(".unrelated");
    let aside = PathBuf::from(name);
    fs::rename(path, &aside).map_err(Error::io("rename", path))?;
    path.parent().map_or(Ok(()), sync_dir)?;
    Ok(aside)
}

/// Fails if less than `spare` bytes of the disk would stay free after writing `bytes` to `dir`.
pub fn check_free_space(dir: &Path, bytes: u64, spare: u64) -> Result<(), Error> {
    let space = crate::disk_space(dir).map_err(Error::io("read the free space of", dir))?;
    let free = space.free;
    if free >= bytes.saturating_add(spare) {
        Ok(())
    } else {
        Err(Error::LowSpace { bytes, free, spare })
    }
}

/// Removes a corrupt snapshot.
pub fn discard(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io("remove", path)(error))
        }
        _ => path.parent().map_or(Ok(()), sync_dir),
    }
}

/// Removes all snapshots except the newest `keep` that are readable and those in `held`. Considers
/// only files up to entry `newest`, including partially received ones: files above it belong to a
/// running transfer.
pub fn remove_old(dir: &Path, keep: usize, newest: Index, held: &[Index]) -> Result<(), Error> {
    let mut good = 0;
    for listed in list(dir)? {
        let index = index_of(&listed.path);
        if index > newest {
            continue;
        }
        if good >= keep && !held.contains(&index) {
            remove(&listed.path)?;
        }
        good += usize::from(listed.meta.is_ok());
    }
    // Remove partial files of transfers that became unnecessary, because the state was reached
    // another way.
    for name in names(dir)?.iter().filter(|name| name.ends_with(".part")) {
        let end = name.find(".snap").map_or(0, |at| at + ".snap".len());
        if parse_name(&name[..end]).is_some_and(|(index, _)| Index(index) <= newest) {
            remove(&dir.join(name))?;
        }
    }
    sync_dir(dir)
}

/// Disk space that snapshots use, bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotSpace {
    /// The newest complete one; zero if there is none.
    pub newest: u64,
    /// All others, and unfinished ones. They are removed when space is short, or after the next
    /// snapshot.
    pub removable: u64,
}

/// Space of the snapshots in `dir`.
pub fn space(dir: &Path) -> Result<SnapshotSpace, Error> {
    let mut names = names(dir)?;
    names.retain(|name| !name.ends_with(".unrelated"));
    // A file may have been removed in the meantime.
    let size = |name: &String| fs::metadata(dir.join(name)).map_or(0, |file| file.len());
    let newest = names.iter().rposition(|name| parse_name(name).is_some());
    let newest = newest.map_or(0, |newest| size(&names.remove(newest)));
    let removable = names.iter().map(size).sum();
    Ok(SnapshotSpace { newest, removable })
}

/// The index in the name of a listed file.
fn index_of(path: &Path) -> Index {
    let name = path.file_name().and_then(|name| name.to_str());
    let parsed = name.and_then(parse_name);
    Index(parsed.map_or(0, |(index, _)| index))
}

/// The names in the directory, sorted; empty if the directory does not exist.
pub(super) fn names(dir: &Path) -> Result<Vec<String>, Error> {
    crate::marker::names(dir).map_err(Error::io("list", dir))
}

pub(super) fn remove(path: &Path) -> Result<(), Error> {
    fs::remove_file(path).map_err(Error::io("remove", path))
}

/// Makes creations, renames and removals in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), Error> {
    base::files::sync_dir(dir).map_err(Error::io("sync", dir))
}
