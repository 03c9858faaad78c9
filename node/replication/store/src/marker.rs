//! The directories of stores, and the marker in each one.
//!
//! The marker is one line of text, `seaworthy-store 2 <starts> <crc>`, described in
//! `docs/internals/formats/store.md`. It says that the store was created completely, and how many
//! starts have used it since its records were last verified.

#![expect(
    clippy::disallowed_methods,
    reason = "the store's files are written on the storage I/O thread; the simulator replaces the system calls"
)]

use base::disk_error::is_unreadable;
use base::files::sync_dir;
use base::format_version::refusal;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// File name of the marker.
const NAME: &str = "marker";
/// Longest marker that is read, bytes.
const BYTES_MAX: u64 = 4096;
/// Format of the line.
const FORMAT: u32 = 2;

/// Writes the marker of the store at `path`, durably.
pub(super) fn write(path: &Path, starts: u32) -> io::Result<()> {
    let temporary = path.join("marker.tmp");
    base::files::replace(&path.join(NAME), &temporary, text(starts).as_bytes())
}

fn text(starts: u32) -> String {
    let line = format!("seaworthy-store {FORMAT} {starts}");
    format!("{line} {:08x}\n", crc32c::crc32c(line.as_bytes()))
}

/// Format and number of starts in a line; `None` if the line is corrupt. In every format, the
/// second word is the format and the last one the checksum of the others.
fn parse(text: &str) -> Option<(u32, u32)> {
    let (line, checksum) = text.trim_end().rsplit_once(' ')?;
    if checksum != format!("{:08x}", crc32c::crc32c(line.as_bytes())) {
        return None;
    }
    let mut words = line.strip_prefix("seaworthy-store ")?.split(' ');
    let format = words.next()?.parse().ok()?;
    let starts = words.next().and_then(|starts| starts.parse().ok());
    Some((format, starts.unwrap_or(0)))
}

/// The newest store below `dir` that has a valid marker, with its number of starts. A marker of a
/// newer version is an error ([`ErrorKind::Unsupported`]).
pub(super) fn find(dir: &Path) -> io::Result<Option<(PathBuf, u32)>> {
    let mut found = None;
    for number in numbers(dir)? {
        let path = dir.join(directory(number));
        match read(&path.join(NAME))?.as_deref().and_then(parse) {
            Some((format, _)) if format > FORMAT => {
                let why = refusal("the marker of the store", format, FORMAT);
                return Err(io::Error::new(ErrorKind::Unsupported, why));
            }
            Some((_, starts)) => found = Some((path, starts)),
            None => {}
        }
    }
    Ok(found)
}

/// The text of a marker. `None` if it is missing, corrupt or cannot be read.
fn read(path: &Path) -> io::Result<Option<String>> {
    let read = fs::metadata(path).and_then(|metadata| match metadata.len() {
        ..=BYTES_MAX => fs::read(path),
        _ => Ok(Vec::new()),
    });
    match read {
        Ok(bytes) => Ok(String::from_utf8(bytes).ok()),
        Err(error) if is_lost(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether a later read of the marker would fail, too.
pub(super) fn is_lost(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound || is_unreadable(error)
}

/// Removes the marker of the store at `path`, durably: the store is not opened again.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path.join(NAME)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => sync_dir(path),
    }
}

fn directory(number: u64) -> String {
    format!("db-{number}")
}

/// The numbers of the stores in `dir`, in ascending order.
fn numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let numbers = names(dir)?;
    let numbers = numbers.iter().filter_map(|name| name.strip_prefix("db-"));
    let mut numbers: Vec<u64> = numbers.filter_map(|name| name.parse().ok()).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The names in a directory; empty if the directory does not exist.
pub(super) fn names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string());
    }
    names.sort_unstable();
    Ok(names)
}

/// Removes all stores in `dir`, and creates the directory of a new one. Its name is synced
/// immediately, so that no later store gets the same number.
pub(super) fn replace_all(dir: &Path) -> io::Result<PathBuf> {
    let old = empty_all(dir)?;
    let last = old.last().copied().unwrap_or(0);
    let path = dir.join(directory(last.saturating_add(1)));
    fs::create_dir_all(&path)?;
    // Only now: if the creation fails, the next attempt must still find their numbers.
    for number in old {
        fs::remove_dir_all(dir.join(directory(number)))?;
    }
    sync_dir(dir)?;
    // `dir` may be new, too.
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        sync_dir(parent)?;
    }
    Ok(path)
}

/// Frees the space of every store in `dir`, but keeps their directories. Returns their numbers, in
/// ascending order.
pub(super) fn empty_all(dir: &Path) -> io::Result<Vec<u64>> {
    let numbers = numbers(dir)?;
    for number in &numbers {
        let path = dir.join(directory(*number));
        remove(&path)?;
        for name in names(&path)? {
            let below = path.join(name);
            if fs::symlink_metadata(&below)?.is_dir() {
                fs::remove_dir_all(&below)?;
            } else {
                fs::remove_file(&below)?;
            }
        }
    }
    Ok(numbers)
}

/// Removes every store in `dir`: first its marker, durably, and then its files.
pub(super) fn remove_all(dir: &Path) -> io::Result<()> {
    for number in numbers(dir)? {
        let path = dir.join(directory(number));
        remove(&path)?;
        fs::remove_dir_all(&path)?;
    }
    Ok(())
}

/// Syncs a directory and all directories below it. Fjall does not sync the directory in which it
/// creates a keyspace.
pub(super) fn sync_tree(path: &Path) -> io::Result<()> {
    for name in names(path)? {
        let below = path.join(name);
        // Fjall's worker thread may delete merged files in the meantime.
        if fs::metadata(&below).is_ok_and(|metadata| metadata.is_dir()) {
            sync_tree(&below)?;
        }
    }
    sync_dir(path)
}
