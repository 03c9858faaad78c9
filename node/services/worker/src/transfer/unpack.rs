//! Parses a tar archive from anybody, part by part, and passes its entries to a [`Destination`].
//!
//! The memory does not grow with the archive, and the data of the files is no larger than it is.

use super::delta::OldFile;
use super::destination::{Destination, Metadata};
use super::pax::{self, BLOCK_BYTES, EXTENSION_BYTES_MAX, Records};
use super::sparse::{self, Extents, MapReader};
use crate::container::tree::invalid;
use crate::tree::about;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use tar::{EntryType, Header};
use worker_protocol::delta::Kept;

/// Such a piece of a file becomes a hole.
const ZEROS: &[u8] = &[0; 4096];

pub(super) struct Unpacker {
    destination: Destination,
    expected: Expected,
    /// The path of the latest entry.
    path: PathBuf,
    /// The beginning of a header, of an extension, or of a block of a map.
    buffer: Vec<u8>,
    /// Bytes to skip before what is expected.
    padding: usize,
    /// The extensions for the next entry, and their length.
    extensions: (Records, u64),
    /// See [`pax::IMPORTED`].
    pub(super) imported: Vec<u8>,
}

enum Expected {
    Header,
    Extension(EntryType, usize),
    SparseMap(NewFile, MapReader),
    /// With the extents that are not written yet.
    Contents(NewFile, Extents),
    /// Only zeros follow the end.
    Nothing,
}

struct NewFile {
    file: File,
    metadata: Metadata,
    length: u64,
    /// Its length in the archive, without the blocks of its map that have been read.
    stored_bytes: u64,
    /// Present once some of its contents were kept.
    old: Option<Box<OldFile>>,
    /// Whether its name leads to `old` now, which must not change.
    is_linked: bool,
}

/// Unpacks a whole archive of a volume into the empty directory `top`.
///
/// # Errors
///
/// If the archive is invalid or incomplete, or a file cannot be written.
pub fn unpack_volume(archive: &[u8], top: &Path) -> io::Result<()> {
    let mut unpacker = Unpacker::new(top)?;
    unpacker.add(archive)?;
    unpacker.finish()
}

impl Unpacker {
    pub(super) fn new(top: &Path) -> io::Result<Self> {
        Ok(Unpacker {
            destination: Destination::open(top)?,
            expected: Expected::Header,
            path: PathBuf::new(),
            buffer: Vec::new(),
            padding: 0,
            extensions: Default::default(),
            imported: Vec::new(),
        })
    }

    /// Takes the next bytes of the archive. Nothing may follow an error.
    pub(super) fn add(&mut self, part: &[u8]) -> io::Result<()> {
        self.parse(part, false)
    }

    /// Takes the next bytes from the file at the same path in the directory `base`.
    pub(super) fn add_kept(&mut self, base: &Path, kept: Kept) -> io::Result<()> {
        let data = self.read_kept(base, kept);
        self.parse(&data.map_err(|error| about(&self.path, &error))?, true)
    }

    fn read_kept(&mut self, base: &Path, kept: Kept) -> io::Result<Vec<u8>> {
        let Expected::Contents(new, left) = &mut self.expected else {
            return Err(io::Error::other("only the contents of a file can be kept"));
        };

        let old = match new.old.take() {
            Some(old) => old,
            None => {
                let old = OldFile::open(base, &self.path)?;
                let found = old.file.metadata()?;
                // Two files that are links in the old copy may be separate in the archive.
                new.is_linked = kept.is_whole_file
                    && found.nlink() == 1
                    && found.len() == new.length
                    && new.metadata.describes(&found)
                    && self.destination.link_to_old(&self.path, &old).is_ok();
                Box::new(old)
            }
        };
        new.old.insert(old).read(left, kept)
    }

    fn parse(&mut self, mut part: &[u8], is_kept: bool) -> io::Result<()> {
        while !part.is_empty() {
            if self.padding > 0 {
                self.padding -= take(&mut part, self.padding as u64).len();
                continue;
            }
            self.expected = match std::mem::replace(&mut self.expected, Expected::Nothing) {
                Expected::Header => match self.collect(&mut part, BLOCK_BYTES) {
                    Some(block) => self.header(&block)?,
                    None => Expected::Header,
                },
                Expected::Extension(kind, length) => match self.collect(&mut part, length) {
                    Some(bytes) => self.extension(kind, bytes)?,
                    None => Expected::Extension(kind, length),
                },
                Expected::SparseMap(file, reader) => self
                    .sparse_map(file, reader, &mut part)
                    .map_err(|error| about(&self.path, &error))?,
                Expected::Contents(file, left)
                    if file.is_linked && !is_kept && !left.is_empty() =>
                {
                    return Err(io::Error::other(
                        "a file that is kept whole has new contents",
                    ));
                }
                Expected::Contents(file, left) => self
                    .contents(file, left, &mut part)
                    .map_err(|error| about(&self.path, &error))?,
                Expected::Nothing if is_zero(take(&mut part, ZEROS.len() as u64)) => {
                    Expected::Nothing
                }
                Expected::Nothing => return Err(invalid("the archive has data after its end")),
            };
        }
        Ok(())
    }

    /// Makes the files durable.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if !matches!(self.expected, Expected::Nothing) {
            return Err(invalid(
                "the input is not a complete, uncompressed tar archive",
            ));
        }
        self.destination.finish()
    }

    /// Returns `length` bytes when they have all arrived.
    fn collect(&mut self, part: &mut &[u8], length: usize) -> Option<Vec<u8>> {
        let missing = length - self.buffer.len();
        self.buffer.extend_from_slice(take(part, missing as u64));
        (self.buffer.len() == length).then(|| std::mem::take(&mut self.buffer))
    }

    fn header(&mut self, block: &[u8]) -> io::Result<Expected> {
        if is_zero(block) {
            return Ok(Expected::Nothing);
        }
        let header = Header::from_byte_slice(block);
        let mut checked = header.clone();
        checked.set_cksum();
        if header.cksum().ok() != checked.cksum().ok() {
            return Err(invalid(
                "the input is corrupt or not a tar archive; if it is compressed, pipe it through \
                 a program such as `gunzip`",
            ));
        }
        let kind = header.entry_type();
        if matches!(
            kind,
            EntryType::XHeader
                | EntryType::XGlobalHeader
                | EntryType::GNULongName
                | EntryType::GNULongLink
        ) {
            let length = header.entry_size()?;
            if length.saturating_add(self.extensions.1) > EXTENSION_BYTES_MAX {
                return Err(invalid("the headers of the archive are too long"));
            }
            self.extensions.1 += length;
            return Ok(Expected::Extension(kind, length as usize));
        }
        let (records, _) = std::mem::take(&mut self.extensions);
        let long_path = records.get(sparse::PATH).or(records.get("path"));
        self.path = OsStr::from_bytes(long_path.unwrap_or(&header.path_bytes())).into();
        self.entry(header, &records)
            .map_err(|error| about(&self.path, &error))
    }

    fn extension(&mut self, kind: EntryType, mut bytes: Vec<u8>) -> io::Result<Expected> {
        self.padding = pax::padding(bytes.len() as u64);
        let records = &mut self.extensions.0;
        if kind == EntryType::XHeader {
            records
                .decode(&bytes)
                .ok_or_else(|| invalid("a header of the archive is corrupt"))?;
        } else if kind != EntryType::XGlobalHeader {
            bytes.pop_if(|last| *last == 0);
            let key = if kind.is_gnu_longname() {
                "path"
            } else {
                "linkpath"
            };
            records.set(key, bytes);
        }
        Ok(Expected::Header)
    }

    fn entry(&mut self, header: &Header, records: &Records) -> io::Result<Expected> {
        let sparse_length = sparse::length(header, records)?;
        let stored_bytes = records.number("size")?.or(header.entry_size().ok());
        let stored_bytes = stored_bytes.ok_or_else(pax::invalid_number)?;
        let comment = records
            .get("comment")
            .filter(|_| self.path == Path::new("."));
        if let Some(imported) = comment.and_then(|text| text.strip_prefix(pax::IMPORTED)) {
            self.imported = imported.to_vec();
        }
        let Some((file, metadata)) = self.destination.create(&self.path, header, records)? else {
            return Ok(Expected::Header);
        };
        let length = sparse_length.unwrap_or(stored_bytes);
        let file = NewFile {
            file,
            metadata,
            length,
            stored_bytes,
            old: None,
            is_linked: false,
        };
        Ok(match sparse_length {
            Some(_) => Expected::SparseMap(file, MapReader::default()),
            None => Expected::Contents(file, Extents::from_iter((length > 0).then_some(0..length))),
        })
    }

    fn sparse_map(
        &mut self,
        mut file: NewFile,
        mut reader: MapReader,
        part: &mut &[u8],
    ) -> io::Result<Expected> {
        let Some(block) = self.collect(part, BLOCK_BYTES) else {
            return Ok(Expected::SparseMap(file, reader));
        };
        let rest = file.stored_bytes.checked_sub(BLOCK_BYTES as u64);
        file.stored_bytes = rest.ok_or_else(sparse::corrupt_map)?;
        match reader.add(&block, file.length)? {
            None => Ok(Expected::SparseMap(file, reader)),
            Some(extents) if sparse::stored_bytes(&extents) == file.stored_bytes => {
                Ok(Expected::Contents(file, extents))
            }
            Some(_) => Err(sparse::corrupt_map()),
        }
    }

    fn contents(
        &mut self,
        new: NewFile,
        mut left: Extents,
        part: &mut &[u8],
    ) -> io::Result<Expected> {
        let Some(mut range) = sparse::take_front(&mut left, part.len()) else {
            if !new.is_linked {
                new.file.set_len(new.length)?;
                new.metadata.apply(&new.file)?;
            }
            self.padding = pax::padding(new.stored_bytes);
            return Ok(Expected::Header);
        };
        let page = ZEROS.len() as u64;
        while !range.is_empty() {
            let piece = take(
                part,
                (page - range.start % page).min(range.end - range.start),
            );
            if !new.is_linked && !is_zero(piece) {
                new.file.write_all_at(piece, range.start)?;
            }
            range.start += piece.len() as u64;
        }
        Ok(Expected::Contents(new, left))
    }
}

/// Takes up to `bytes` from the front of `part`.
fn take<'a>(part: &mut &'a [u8], bytes: u64) -> &'a [u8] {
    let (taken, rest) = part.split_at(bytes.min(part.len() as u64) as usize);
    *part = rest;
    taken
}

fn is_zero(piece: &[u8]) -> bool {
    ZEROS.starts_with(piece)
}
