//! Files and directories of the image cache and of bundles: reading with limits, verifying, writing
//! atomically, and errors that say what to do.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::image::{DOCUMENT_BYTES_MAX, Digest};
use super::{permanent_error, temporary_error};
use crate::task::types::ExecutorError;
use sha2::Digest as _;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Writes a file atomically.
pub(super) fn write_atomic(bytes: &[u8], tmp: &Path, file: &Path) -> Result<(), ExecutorError> {
    make_parent(tmp)?;
    let written = File::create(tmp).and_then(|mut open| {
        open.write_all(bytes)?;
        open.sync_all()?;
        fs::rename(tmp, file)
    });
    written.map_err(|error| disk_error("write", file, &error))
}

/// Reads a document, up to the maximum size.
pub(super) fn read(file: &Path, what: &str) -> Result<Vec<u8>, ExecutorError> {
    let open = File::open(file).map_err(|error| absent(what, file, &error))?;
    let mut bytes = Vec::new();
    let read = open.take(DOCUMENT_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| disk_error("read", file, &error))?;
    if bytes.len() as u64 > DOCUMENT_BYTES_MAX {
        return Err(permanent_error(format!(
            "{what} is longer than {DOCUMENT_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// Verifies size and digest of a blob in a layout.
pub(super) fn check(
    file: &Path,
    size: u64,
    digest: &Digest,
    what: &str,
) -> Result<(), ExecutorError> {
    let mut open = File::open(file).map_err(|error| absent(what, file, &error))?;
    let mut hasher = sha2::Sha256::new();
    let (mut buffer, mut length) = (vec![0; 1 << 16], 0);
    loop {
        let read = open.read(&mut buffer);
        let read = read.map_err(|error| disk_error("read", file, &error))?;
        if read == 0 {
            break;
        }
        length += read as u64;
        hasher.update(&buffer[..read]);
    }
    if length != size {
        return Err(permanent_error(format!(
            "{what} has {length} bytes, expected {size}"
        )));
    }
    Ok(digest.expect(&Digest::from_hasher(hasher), what)?)
}

/// Makes everything below `dir` durable. Syncs the whole file system with one call, which is much
/// faster than one sync per file.
pub(super) fn sync_tree(dir: &Path) -> Result<(), ExecutorError> {
    let synced = File::open(dir).and_then(|dir| Ok(rustix::fs::syncfs(dir)?));
    synced.map_err(|error| disk_error("sync", dir, &error))
}

pub(super) fn make_parent(file: &Path) -> Result<(), ExecutorError> {
    file.parent().map_or(Ok(()), make_dir)
}

/// Creates a directory that only this user can access.
pub(crate) fn make_private(dir: &Path) -> Result<(), ExecutorError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o700)))
        .map_err(|error| disk_error("create", dir, &error))
}

pub(super) fn make_dir(dir: &Path) -> Result<(), ExecutorError> {
    fs::create_dir_all(dir).map_err(|error| disk_error("create", dir, &error))
}

/// The first process of the container of a bundle, as the runtime has noted it.
pub(super) fn container_pid(bundle: &Path) -> Option<u32> {
    let text = fs::read_to_string(bundle.join("pid")).ok()?;
    text.trim().parse().ok()
}

/// A path given by the operator cannot be read.
pub(super) fn absent(what: &str, path: &Path, error: &io::Error) -> ExecutorError {
    permanent_error(format!(
        "cannot read {what} from {}: {error}",
        path.display()
    ))
}

/// An error of the worker's own disk.
pub(super) fn disk_error(verb: &str, path: &Path, error: &io::Error) -> ExecutorError {
    let hint = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ": free disk space on this worker; `seaworthy image ls` shows the images that it keeps"
        }
        _ => "",
    };
    temporary_error(format!("cannot {verb} {}: {error}{hint}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_read_completely_up_to_the_maximum_size_and_refused_above() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read_with = |length| {
            file.as_file().set_len(length).unwrap();
            read(file.path(), "the index").map(|bytes| bytes.len() as u64)
        };
        assert_eq!(read_with(DOCUMENT_BYTES_MAX).unwrap(), DOCUMENT_BYTES_MAX);
        let refusal = read_with(DOCUMENT_BYTES_MAX + 1).unwrap_err();
        let has_text = refusal.message.contains("the index is longer than");
        assert!(has_text && refusal.is_permanent, "{refusal:?}");
    }
}
