//! Records what an archive has besides the contents of its files, so that the unpacked layer can
//! reproduce it byte for byte (`docs/internals/decisions/image-layers.md`).
//!
//! The record is a gzip stream of segments: a kind, a little-endian `u32` length, and that many
//! bytes. They are either a part of the archive, or the path of the file whose contents come next.
#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::image::Digest;
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::Digest as _;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

const LITERAL: u8 = 0;
const FILE: u8 = 1;

pub(super) struct Recorder {
    out: BufWriter<GzEncoder<File>>,
    hasher: sha2::Sha256,
    is_in_file: bool,
}

impl Recorder {
    pub(super) fn create(file: &Path) -> io::Result<Self> {
        Ok(Recorder {
            out: BufWriter::new(GzEncoder::new(File::create(file)?, Compression::fast())),
            hasher: sha2::Sha256::new(),
            is_in_file: false,
        })
    }

    /// Takes the next bytes of the archive.
    pub(super) fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        if self.is_in_file {
            return Ok(());
        }
        self.segment(LITERAL, bytes)
    }

    /// The bytes until [`Recorder::end_file`] are stored at `path` in the layer.
    pub(super) fn begin_file(&mut self, path: &Path) -> io::Result<()> {
        self.is_in_file = true;
        self.segment(FILE, path.as_os_str().as_encoded_bytes())
    }

    pub(super) fn end_file(&mut self) {
        self.is_in_file = false;
    }

    /// Returns the diff id: the digest of the uncompressed archive.
    pub(super) fn finish(self) -> io::Result<Digest> {
        self.out.into_inner()?.finish()?;
        Ok(Digest::from_hasher(self.hasher))
    }

    fn segment(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.out.write_all(&[kind])?;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(bytes)
    }
}

/// The archive from which the layer `root` was unpacked.
#[cfg(test)]
pub(super) fn reassemble(record: &Path, root: &Path) -> Vec<u8> {
    let (mut segments, mut archive) = (Vec::<u8>::new(), Vec::new());
    let mut decoder = flate2::read::GzDecoder::new(File::open(record).unwrap());
    io::copy(&mut decoder, &mut segments).unwrap();
    let mut rest = segments.as_slice();
    while let Some((&[kind, length @ ..], after)) = rest.split_first_chunk::<5>() {
        let (bytes, next) = after.split_at(u32::from_le_bytes(length) as usize);
        if kind == FILE {
            archive.extend(std::fs::read(root.join(str::from_utf8(bytes).unwrap())).unwrap());
        } else {
            archive.extend_from_slice(bytes);
        }
        rest = next;
    }
    archive
}
