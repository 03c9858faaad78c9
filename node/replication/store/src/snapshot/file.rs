//! Writing, verifying and loading one snapshot file.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "snapshot files are written on the storage I/O thread; the simulator replaces the system calls"
)]

use super::Error;
use super::dir::{check_free_space, file_name, sync_dir};
use super::format::{self, Description, Header, Kind, Meta, Trailer};
use crate::Store;
use crate::snapshot::SnapshotInfo;
use base::format_version::refusal;
use base::types::GroupId;
use base::view::View;
use prost::Message;
use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

/// Free disk space is checked again after a quarter of the space that must stay free, within these
/// bounds, bytes.
const SPACE_CHECK_BYTES: (u64, u64) = (64 << 10, 16 << 20);

/// Writes the state in `view` as a snapshot file to `dir`, durably. Fails if less than `spare`
/// bytes of the disk are free. After an error no file is left behind.
pub fn write(
    dir: &Path,
    group: GroupId,
    time_ms: u64,
    view: &dyn View,
    spare: u64,
) -> Result<SnapshotInfo, Error> {
    let missing = || base::view::Error::corrupt("there is no state to take a snapshot of");
    let meta = crate::meta::read(view)?.ok_or_else(missing)?;
    let applied = base::view::applied(view)?.ok_or_else(missing)?;
    let header = format::header(group, time_ms, &meta, &applied);
    write_header_and_state(dir, &header, Some(applied.state_hash), view, spare)
}

/// Like [`write()`], for a state that does not describe itself in its records.
pub fn write_described(
    dir: &Path,
    description: &Description,
    view: &dyn View,
    spare: u64,
) -> Result<SnapshotInfo, Error> {
    let header = description.to_header();
    write_header_and_state(dir, &header, description.state_hash, view, spare)
}

fn write_header_and_state(
    dir: &Path,
    header: &Header,
    state_hash: Option<u64>,
    view: &dyn View,
    spare: u64,
) -> Result<SnapshotInfo, Error> {
    let name = file_name(header.index, header.term);
    let temporary = dir.join(format!("{name}.tmp"));
    let written = write_file(&temporary, header, state_hash, view, spare).and_then(|meta| {
        let path = dir.join(&name);
        fs::rename(&temporary, &path).map_err(Error::io("rename", &path))?;
        sync_dir(dir)?;
        Ok(meta)
    });
    if written.is_err() {
        drop(fs::remove_file(&temporary)); // The first error is the one to report.
    }
    let meta = written?;
    Ok(SnapshotInfo {
        index: meta.index,
        term: meta.term,
        revision: meta.revision,
        bytes: meta.bytes,
        checksum: format!("{:016x}", meta.checksum),
        file: match dir.file_name() {
            Some(dir) => Path::new(dir).join(name).display().to_string(),
            None => name,
        },
    })
}

/// Writes and syncs the file.
fn write_file(
    path: &Path,
    header: &Header,
    state_hash: Option<u64>,
    view: &dyn View,
    spare: u64,
) -> Result<Meta, Error> {
    let dir = path.parent().unwrap_or(path);
    check_free_space(dir, 0, spare)?;
    let file = File::create(path).map_err(Error::io("create", path))?;
    let mut out = Writer {
        file: BufWriter::with_capacity(256 << 10, file),
        checksum: Xxh3::new(),
        bytes: 0,
    };
    let io = || Error::io("write", path);
    out.put(&format::MAGIC).map_err(io())?;
    out.put(&format::frame(Kind::Header, &header.encode_to_vec()))
        .map_err(io())?;
    let mut sum = StateTotals::default();
    let check_bytes = (spare / 4).clamp(SPACE_CHECK_BYTES.0, SPACE_CHECK_BYTES.1);
    let (mut block, mut next_check) = (Vec::new(), check_bytes);
    for record in view.scan(&[], &base::view::END_KEY) {
        let (key, value) = record?;
        sum.add(&key, &value);
        format::push_record(&mut block, &key, &value);
        if block.len() >= format::BLOCK_BYTES {
            out.put(&format::frame(Kind::Block, &block)).map_err(io())?;
            block.clear();
            if out.bytes >= next_check {
                next_check += check_bytes;
                check_free_space(dir, 0, spare)?;
            }
        }
    }
    if !block.is_empty() {
        out.put(&format::frame(Kind::Block, &block)).map_err(io())?;
    }
    if state_hash.is_some_and(|expected| expected != sum.hash) {
        return Err(base::view::Error::corrupt("the records do not match the state hash").into());
    }
    let trailer = Trailer {
        records: sum.records,
        state_hash: sum.hash,
        checksum: out.checksum.digest(),
    };
    out.put(&format::trailer_frame(&trailer)).map_err(io())?;
    let bytes = out.finish().map_err(io())?;
    Ok(Meta::new(header.clone(), trailer, bytes))
}

struct Writer {
    file: BufWriter<File>,
    /// Checksum of all bytes so far.
    checksum: Xxh3,
    /// Length so far.
    bytes: u64,
}

impl Writer {
    fn put(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.checksum.update(bytes);
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes)
    }

    /// Makes the file durable. Returns its length.
    fn finish(self) -> std::io::Result<u64> {
        let file = self
            .file
            .into_inner()
            .map_err(std::io::IntoInnerError::into_error)?;
        file.sync_all()?;
        Ok(self.bytes)
    }
}

/// Counts and hashes records.
#[derive(Default)]
struct StateTotals {
    records: u64,
    /// State hash of the records.
    hash: u64,
}

impl StateTotals {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.records += 1;
        if key != base::view::APPLIED_KEY {
            self.hash = self.hash.wrapping_add(base::view::record_hash(key, value));
        }
    }
}

/// Reads a file frame by frame.
struct Reader<'p> {
    /// Path of the file, for errors.
    path: &'p Path,
    file: BufReader<File>,
    /// Length of the file, bytes.
    length: u64,
    /// Bytes read.
    offset: u64,
    /// Checksum of all bytes read.
    checksum: Xxh3,
}

impl<'p> Reader<'p> {
    /// Opens a file and checks the magic number.
    fn open(path: &'p Path) -> Result<Self, Error> {
        let file = File::open(path).map_err(Error::io("open", path))?;
        let metadata = file
            .metadata()
            .map_err(Error::io("read the length of", path))?;
        let mut reader = Reader {
            path,
            file: BufReader::with_capacity(256 << 10, file),
            length: metadata.len(),
            offset: 0,
            checksum: Xxh3::new(),
        };
        let magic = reader.read_bytes(format::MAGIC.len() as u64)?;
        let (name, version) = magic.split_at(format::MAGIC.len() - 1);
        if format::MAGIC.starts_with(name) && format::NEWER.contains(&version[0]) {
            let newer = reader.other_format("the snapshot", u32::from(version[0]), 1);
            // The checksum in the trailer includes the version that was written.
            reader.checksum.reset();
            reader.checksum.update(&format::MAGIC);
            return Err(match read_blocks(reader, |_| Ok(())) {
                Ok(_) => Error::invalid(path, "its version number is corrupt"),
                Err(_) => newer,
            });
        }
        if magic != format::MAGIC {
            return Err(reader.invalid("it does not start with the magic number of version 1"));
        }
        Ok(reader)
    }

    /// Reads the next bytes. Never allocates more than the rest of the file.
    fn read_bytes(&mut self, length: u64) -> Result<Vec<u8>, Error> {
        if length > self.length - self.offset {
            return Err(self.invalid("it is truncated"));
        }
        let length_usize =
            usize::try_from(length).map_err(|_| self.invalid("a frame is too long"))?;
        let mut bytes = vec![0; length_usize];
        self.file
            .read_exact(&mut bytes)
            .map_err(Error::io("read", self.path))?;
        self.offset += length;
        self.checksum.update(&bytes);
        Ok(bytes)
    }

    fn frame(&mut self) -> Result<(Kind, Vec<u8>), Error> {
        let head = self.read_bytes(format::FRAME_BYTES as u64)?;
        let kind = match head[0] {
            1 => Kind::Header,
            2 => Kind::Block,
            3 => Kind::Trailer,
            _ => return Err(self.invalid("it has a frame of unknown kind")),
        };
        let number =
            |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let payload = self.read_bytes(u64::from(number(1)))?;
        if format::checksum(&head[..5], &payload) != number(5) {
            let at = self.offset;
            return Err(self.invalid(format!("the frame that ends at byte {at} is corrupt")));
        }
        Ok((kind, payload))
    }

    fn header(&mut self) -> Result<Header, Error> {
        let (kind, payload) = self.frame()?;
        if kind != Kind::Header {
            return Err(self.invalid("it has no header"));
        }
        let header: Header = format::decode(&payload).map_err(|why| self.invalid(why))?;
        match header.state_format {
            base::view::FORMAT => Ok(header),
            0 => Err(self.invalid("its header does not name the format of the state")),
            format => Err(self.other_format("its state", format, base::view::FORMAT)),
        }
    }

    /// `part` of the file has the format `found`, but this version reads `known`.
    fn other_format(&self, part: &str, found: u32, known: u32) -> Error {
        Error::OtherFormat {
            path: self.path.to_owned(),
            why: refusal(part, found, known),
        }
    }

    fn invalid(&self, why: impl Into<String>) -> Error {
        Error::invalid(self.path, why)
    }
}

/// Reads and verifies a whole file, and passes each block's payload to `each`.
fn for_each_block(
    path: &Path,
    each: impl FnMut(Vec<u8>) -> Result<(), Error>,
) -> Result<Meta, Error> {
    read_blocks(Reader::open(path)?, each)
}

/// Reads and verifies everything after the magic number.
fn read_blocks(
    mut reader: Reader<'_>,
    mut each: impl FnMut(Vec<u8>) -> Result<(), Error>,
) -> Result<Meta, Error> {
    let header = reader.header()?;
    let mut sum = StateTotals::default();
    let mut last_key = Vec::new();
    loop {
        let checksum = reader.checksum.digest();
        let (kind, payload) = reader.frame()?;
        match kind {
            Kind::Header => return Err(reader.invalid("it has two headers")),
            Kind::Block => {
                for record in format::records(&payload) {
                    let (key, value) =
                        record.ok_or_else(|| reader.invalid("a block is malformed"))?;
                    if key <= &last_key[..] {
                        return Err(reader.invalid("its records are out of order"));
                    }
                    last_key.clear();
                    last_key.extend(key);
                    sum.add(key, value);
                }
                each(payload)?;
            }
            Kind::Trailer => {
                let trailer: Trailer =
                    format::decode(&payload).map_err(|why| reader.invalid(why))?;
                let expected = Trailer {
                    records: sum.records,
                    state_hash: sum.hash,
                    checksum,
                };
                if trailer != expected || reader.offset != reader.length {
                    return Err(reader.invalid("its contents do not match its trailer"));
                }
                return Ok(Meta::new(header, trailer, reader.length));
            }
        }
    }
}

/// Verifies a file from start to end.
pub fn verify(path: &Path) -> Result<Meta, Error> {
    for_each_block(path, |_| Ok(()))
}

/// Verifies a file from start to end and passes its records to `each`, in order. After an error
/// they must be discarded.
pub fn read_records(path: &Path, mut each: impl FnMut(&[u8], &[u8])) -> Result<Meta, Error> {
    for_each_block(path, |block| {
        let records = format::records(&block).flatten();
        records.for_each(|(key, value)| each(key, value));
        Ok(())
    })
}

/// Loads a file into a new, empty store, atomically and durably.
pub fn load(path: &Path, store: &Store) -> Result<Meta, Error> {
    assert!(
        base::view::applied(store)?.is_none(),
        "a snapshot is loaded into an empty store"
    );
    let meta = store.load(|sink| {
        for_each_block(path, |block| {
            let mut records = format::records(&block).flatten();
            Ok(records.try_for_each(|(key, value)| sink(key, Some(value)))?)
        })
    })?;
    let (stored_meta, applied) = (crate::meta::read(store)?, base::view::applied(store)?);
    let fits = stored_meta
        .zip(applied)
        .is_some_and(|(stored_meta, applied)| {
            let header = format::header(meta.group, meta.time_ms, &stored_meta, &applied);
            Meta::new(header, meta.trailer(), meta.bytes) == meta
                && applied.state_hash == meta.state_hash
        });
    if !fits {
        return Err(Error::invalid(path, "its header does not match its state"));
    }
    Ok(meta)
}

/// Reads header and trailer without reading the records. Enough to choose a file; call [`verify`]
/// before using it.
pub fn read_meta(path: &Path) -> Result<Meta, Error> {
    let mut reader = Reader::open(path)?;
    let header = reader.header()?;
    let at = reader.length.checked_sub(format::trailer_bytes() as u64);
    let at = at.filter(|at| *at >= reader.offset);
    let at = at.ok_or_else(|| reader.invalid("it has no trailer"))?;
    reader
        .file
        .seek(SeekFrom::Start(at))
        .map_err(Error::io("read", path))?;
    reader.offset = at;
    let (kind, payload) = reader.frame()?;
    if kind != Kind::Trailer {
        return Err(reader.invalid("it has no trailer"));
    }
    let trailer: Trailer = format::decode(&payload).map_err(|why| reader.invalid(why))?;
    Ok(Meta::new(header, trailer, reader.length))
}
