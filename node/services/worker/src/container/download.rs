//! A blob of an image on its way from the registry to the disk: written to a temporary file, and
//! renamed when its size and digest are verified.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::files::{disk_error, make_parent};
use super::image::Digest;
use super::{permanent_error, temporary_error};
use crate::task::types::ExecutorError;
use sha2::Digest as _;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::PathBuf;

/// A running download of a blob.
pub(super) struct Download {
    /// The temporary file.
    tmp: PathBuf,
    /// The final file.
    file: PathBuf,
    /// The open temporary file.
    writer: File,
    /// Computes the digest.
    hasher: sha2::Sha256,
    /// Bytes that are still missing.
    left: u64,
    /// Description for error messages.
    pub(super) what: String,
}

impl Download {
    pub(super) fn begin(
        tmp: PathBuf,
        file: PathBuf,
        size: u64,
        what: String,
    ) -> Result<Self, ExecutorError> {
        make_parent(&tmp)?;
        let opened = OpenOptions::new()
            .create(true)
            .write(true)
            .truncate(true)
            .open(&tmp);
        let writer = opened.map_err(|error| disk_error("write", &tmp, &error))?;
        Ok(Download {
            tmp,
            file,
            writer,
            hasher: sha2::Sha256::new(),
            left: size,
            what,
        })
    }

    pub(super) fn take(mut self, piece: &[u8]) -> Result<Self, ExecutorError> {
        let left = self.left.checked_sub(piece.len() as u64);
        self.left = left.ok_or_else(|| {
            permanent_error(format!(
                "{} is larger than the size in its manifest",
                self.what
            ))
        })?;
        self.hasher.update(piece);
        let written = self.writer.write_all(piece);
        written.map_err(|error| disk_error("write", &self.tmp, &error))?;
        Ok(self)
    }

    pub(super) fn end(mut self, promised: &Digest) -> Result<(), ExecutorError> {
        if self.left > 0 {
            return Err(temporary_error(format!(
                "the download of {} was interrupted",
                self.what
            )));
        }
        let hasher = std::mem::take(&mut self.hasher);
        promised.expect(&Digest::from_hasher(hasher), &self.what)?;
        // No sync: a blob is deleted when it is unpacked, or else after a crash.
        fs::rename(&self.tmp, &self.file).map_err(|error| disk_error("rename", &self.file, &error))
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.tmp)); // Already renamed if the download is complete.
    }
}
