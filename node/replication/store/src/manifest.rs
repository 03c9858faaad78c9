//! Checks fjall's manifests before fjall reads them, and that it has a journal.
//!
//! Each keyspace is a directory `keyspaces/<id>`. Its file `current` names the current manifest,
//! `v<number>`, and has that file's checksum. Fjall 3.1.14 writes the checksum and does not compare
//! it. The manifest lists the tables. Blocks of tables have checksums that fjall checks. The
//! manifest also has a checksum of each table, which is not compared: that would read all tables,
//! as the [`Verification`](super::Verification) does.

#![expect(
    clippy::disallowed_methods,
    reason = "the store's files are read on the storage I/O thread; the simulator replaces the system calls"
)]

use super::{Error, marker};
use base::disk_error::is_resource_exhausted;
use std::path::Path;
use std::{fs, io};
use xxhash_rust::xxh3::xxh3_128;

/// Directory of the keyspaces.
const KEYSPACES: &str = "keyspaces";
/// Names the current manifest of a keyspace.
const CURRENT: &str = "current";

/// Checks the database at `path`. [`Error::Unusable`] if a file is corrupt or missing.
pub(super) fn check(path: &Path) -> Result<(), Error> {
    let files = names(path)?;
    // Fjall reads the number of its last write only if there is a journal. Without one it would
    // count from 0, and old records would hide new ones.
    let is_journal = |name: &String| {
        Path::new(name)
            .extension()
            .is_some_and(|kind| kind == "jnl")
    };
    if !files.iter().any(is_journal) {
        return Err(Error::unusable("its journal is missing"));
    }
    let keyspaces = path.join(KEYSPACES);
    let ids = names(&keyspaces)?;
    if ids.is_empty() {
        return Err(Error::unusable("its keyspaces are missing"));
    }
    ids.iter()
        .try_for_each(|id| check_keyspace(&keyspaces.join(id)))
}

/// The number of the manifest that the next start would read; none if the file is corrupt.
pub(super) fn version(keyspace: &Path) -> io::Result<Option<u64>> {
    let current = fs::read(keyspace.join(CURRENT))?;
    let number = current.first_chunk::<8>();
    Ok(number.map(|number| u64::from_le_bytes(*number)))
}

fn names(dir: &Path) -> Result<Vec<String>, Error> {
    marker::names(dir).map_err(|error| unreadable(dir, &error))
}

fn check_keyspace(dir: &Path) -> Result<(), Error> {
    let read = |name: &str| {
        let path = dir.join(name);
        fs::read(&path).map_err(|error| unreadable(&path, &error))
    };
    // The number, the checksum, and 0 for xxh3.
    let current = read(CURRENT)?;
    let parts = current.split_first_chunk::<8>();
    let parts = parts.and_then(|(number, rest)| Some((number, rest.split_first_chunk::<16>()?)));
    let damaged = |name: &str| Error::unusable(format!("{} is corrupt", dir.join(name).display()));
    let Some((number, (checksum, [0]))) = parts else {
        return Err(damaged(CURRENT));
    };
    let name = format!("v{}", u64::from_le_bytes(*number));
    if xxh3_128(&read(&name)?) != u128::from_le_bytes(*checksum) {
        return Err(damaged(&name));
    }
    Ok(())
}

/// A store that cannot be read is unusable, except if memory or file descriptors ran out.
fn unreadable(path: &Path, error: &io::Error) -> Error {
    if is_resource_exhausted(error) {
        Error::io("check", error)
    } else {
        Error::unusable(format!("{} cannot be read: {error}", path.display()))
    }
}
