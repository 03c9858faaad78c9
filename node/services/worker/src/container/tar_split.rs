//! Records what an archive has besides the contents of its files, so that the unpacked layer can
//! reproduce it byte for byte (`docs/internals/decisions/image-layers.md`).
//!
//! The record is a gzip stream of segments: a kind, a little-endian `u32` length, and that many
//! bytes. They are either a part of the archive, or the path of the file whose contents come next.
#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::image::Digest;
use super::store::ROOTFS;
use super::tree::Tree;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use rustix::fs::{Mode, OFlags, openat};
use sha2::Digest as _;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const NAME: &str = "tar-split.gz";
const LITERAL: u8 = 0;
const FILE: u8 = 1;

pub(super) struct Recorder {
    out: BufWriter<GzEncoder<File>>,
    hasher: sha2::Sha256,
    is_in_file: bool,
    size: u64,
}

impl Recorder {
    pub(super) fn create(layer: &Path) -> io::Result<Self> {
        Ok(Recorder {
            out: BufWriter::new(GzEncoder::new(
                File::create(layer.join(NAME))?,
                Compression::fast(),
            )),
            hasher: sha2::Sha256::new(),
            is_in_file: false,
            size: 0,
        })
    }

    /// Takes the next bytes of the archive.
    pub(super) fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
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

    /// Returns the digest of the uncompressed archive (its diff id), and its size.
    pub(super) fn finish(self) -> io::Result<(Digest, u64)> {
        self.out.into_inner()?.finish()?;
        Ok((Digest::from_hasher(self.hasher), self.size))
    }

    fn segment(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.out.write_all(&[kind])?;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(bytes)
    }
}

/// The archive from which a layer was unpacked.
pub(super) struct Reader {
    segments: GzDecoder<File>,
    files: Tree,
    current: Box<dyn Read + Send>,
}

impl Reader {
    pub(super) fn open(layer: &Path) -> io::Result<Self> {
        Ok(Reader {
            segments: GzDecoder::new(File::open(layer.join(NAME))?),
            files: Tree::open(&layer.join(ROOTFS))?,
            current: Box::new(io::empty()),
        })
    }

    /// Returns false after the last segment.
    fn advance(&mut self) -> io::Result<bool> {
        let (mut kind, mut length, mut bytes) = ([0_u8], [0_u8; 4], Vec::new());
        if self.segments.read(&mut kind)? == 0 {
            return Ok(false);
        }
        self.segments.read_exact(&mut length)?;
        let length = u64::from(u32::from_le_bytes(length));
        Read::take(&mut self.segments, length).read_to_end(&mut bytes)?;
        if kind == [LITERAL] {
            self.current = Box::new(io::Cursor::new(bytes));
            return Ok(true);
        }
        // A later entry of the archive may have put a link to a file of the machine on this path.
        let path = Path::new(OsStr::from_bytes(&bytes));
        let dir = self
            .files
            .dir_without_links(path.parent().unwrap_or(path))?;
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = openat(
            &dir.fd,
            path.file_name().unwrap_or_default(),
            flags,
            Mode::empty(),
        )?;
        self.current = Box::new(File::from(file));
        Ok(true)
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.current.read(buffer)?;
            if count > 0 || buffer.is_empty() || !self.advance()? {
                return Ok(count);
            }
        }
    }
}
