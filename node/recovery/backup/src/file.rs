//! A backup on the local disk: completing one, and getting the snapshot out of it. Blocks: call it
//! on an I/O thread.

#![expect(
    clippy::disallowed_types,
    reason = "runs on an I/O thread, in a temporary directory of the caller"
)]

use super::Error;
use super::manifest::{Decoded, FOOTER_BYTES, MANIFEST_BYTES_MAX, Manifest};
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use store::snapshot;

pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |source| Error::Io { what, path, source }
}

/// Appends a part of a snapshot that is being received.
pub fn append(path: &Path, part: &[u8]) -> Result<(), Error> {
    let opened = OpenOptions::new().create(true).append(true).open(path);
    let mut file = opened.map_err(io("create", path))?;
    file.write_all(part).map_err(io("write", path))
}

/// Verifies the snapshot file at `path` from start to end, and makes it a backup.
pub fn complete(path: &Path, manifest: &Manifest) -> Result<(), Error> {
    check_snapshot(path, manifest)?;
    let opened = OpenOptions::new().append(true).open(path);
    let mut file = opened.map_err(io("open", path))?;
    file.write_all(&manifest.encode())
        .and_then(|()| file.sync_all())
        .map_err(io("write", path))
}

/// Verifies the backup at `path` from start to end, and cuts it down to its snapshot.
pub fn extract_snapshot(path: &Path) -> Result<Manifest, Error> {
    let opened = OpenOptions::new().read(true).write(true).open(path);
    let mut file = opened.map_err(io("open", path))?;
    let manifest = read_manifest(&mut file, path)?;
    file.set_len(manifest.snapshot_bytes)
        .map_err(io("truncate", path))?;
    check_snapshot(path, &manifest)?;
    Ok(manifest)
}

/// The feature level of the state in an extracted snapshot.
pub fn feature_level(path: &Path) -> Result<u32, Error> {
    let meta = snapshot::read_meta(path).map_err(|error| damaged(path, error.to_string()))?;
    Ok(meta.feature_level.max(1))
}

fn read_manifest(file: &mut File, path: &Path) -> Result<Manifest, Error> {
    let total = file.metadata().map_err(io("read", path))?.len();
    let length = total.min((MANIFEST_BYTES_MAX + FOOTER_BYTES) as u64);
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(total - length))
        .and_then(|_| file.read_to_end(&mut end))
        .map_err(io("read", path))?;
    match Manifest::decode(&end, total) {
        Ok(Decoded::Manifest(manifest)) => Ok(*manifest),
        Ok(Decoded::NeedsBytes(_)) => Err(damaged(path, "its manifest is incomplete")),
        Err(why) => Err(damaged(path, why)),
    }
}

/// Verifies a snapshot file completely: checksums, order of records, and state hash.
fn check_snapshot(path: &Path, manifest: &Manifest) -> Result<(), Error> {
    let meta = match snapshot::verify(path) {
        Ok(meta) => meta,
        Err(error @ snapshot::Error::OtherFormat { .. }) => {
            return Err(Error::OtherFormat(error.to_string()));
        }
        Err(error) => return Err(damaged(path, error.to_string())),
    };
    let found = (meta.cluster_id, meta.index, meta.term, meta.bytes);
    let expected = (
        manifest.cluster,
        manifest.index,
        manifest.term,
        manifest.snapshot_bytes,
    );
    if found != expected || format!("{:016x}", meta.checksum) != manifest.snapshot_checksum {
        return Err(damaged(path, "its snapshot is not the one in its manifest"));
    }
    Ok(())
}

pub(crate) fn damaged(path: &Path, why: impl Into<String>) -> Error {
    let name = path.file_name().unwrap_or(path.as_os_str());
    Error::Corrupt {
        name: name.to_string_lossy().into_owned(),
        why: why.into(),
    }
}
