//! Saved states: one prost message per file, with a checksum in front, replaced as a whole.
#![expect(
    clippy::disallowed_methods,
    reason = "runs on the I/O thread of the groups; the simulator replaces the system calls"
)]

use base::files::sync_dir;
use prost::Message;
use std::fs;
use std::io;
use std::path::Path;

const NAME: &str = "state";
const TEMPORARY_NAME: &str = "state.tmp";

/// Replaces the state in a directory, durably.
pub(crate) fn save(dir: &Path, state: &impl Message) -> io::Result<()> {
    let message = state.encode_to_vec();
    let checksum = crc32c::crc32c(&message).to_le_bytes();
    let content = [&checksum[..], &message].concat();
    base::files::replace(&dir.join(NAME), &dir.join(TEMPORARY_NAME), &content)
}

/// The state in a directory; `None` if there is none.
pub(crate) fn load<T: Message + Default>(dir: &Path) -> io::Result<Option<T>> {
    let bytes = match fs::read(dir.join(NAME)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let damaged = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    let (checksum, bytes) = bytes
        .split_first_chunk::<4>()
        .ok_or_else(|| damaged("the saved state is too short"))?;
    if *checksum != crc32c::crc32c(bytes).to_le_bytes() {
        return Err(damaged("the checksum of the saved state is wrong"));
    }
    T::decode(bytes).map(Some).map_err(io::Error::other)
}

pub(crate) fn create(dir: &Path) -> io::Result<()> {
    if !dir.try_exists()? {
        fs::create_dir_all(dir)?;
        if let Some(parent) = dir.parent() {
            sync_dir(parent)?;
        }
    }
    Ok(())
}

/// Removes a directory with its files, if it exists. The state goes first: after a crash in
/// between, it would name files that do not exist any more.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(NAME)) {
        Ok(()) => sync_dir(dir)?,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) => {}
    }
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The numbers that are names in the directory around `path`; none if there is no such directory.
pub(crate) fn numbers_beside(path: &Path) -> Vec<u64> {
    let entries = path.parent().and_then(|dir| fs::read_dir(dir).ok());
    let names = entries.into_iter().flatten().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    let mut numbers: Vec<u64> = names.filter_map(|name| name.parse().ok()).collect();
    numbers.sort_unstable();
    numbers
}

/// Bytes of the files in a directory. Those that are removed meanwhile do not count.
pub(crate) fn bytes_in(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| entry.metadata().ok());
    files.map(|file| file.len()).sum()
}
