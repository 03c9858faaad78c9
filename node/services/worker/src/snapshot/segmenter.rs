//! Cuts the tar archive of a volume into the segments and chunks of a backup.
//!
//! Each member of the archive has its own segments, and a large file is cut at fixed offsets. So a
//! change to one file, or to one page of a database, leaves all other chunks as they were.

#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use crate::transfer::{PackedMember, Packer};
use bytes::Bytes;
use rustix::fs::Stat;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use worker_protocol::segments::{FIRST_WINDOW, Key, SEGMENT_BYTES_MAX, Segment, UNSTABLE};
use xxhash_rust::xxh3::Xxh3;

/// Local volumes are backed up less often than replicated ones, so more of a database has changed,
/// and smaller chunks would save little.
const CHUNK_BYTES: u64 = 64 << 10;
/// The part of a file in one segment. The last one also has up to 511 bytes of padding, which only
/// a file that ends before the end of its window needs.
const WINDOW_BYTES: u64 = SEGMENT_BYTES_MAX as u64;

/// Which timestamps prove that a file has not changed.
#[derive(Clone, Copy)]
pub(super) struct Stamps {
    /// Fingerprints with another seed do not match.
    pub(super) seed: u64,
    /// Files whose ctime is before this, in milliseconds since the Unix epoch, get a new one with
    /// their next write. None: no file is sure to.
    pub(super) reliable_before_ms: Option<i64>,
}

/// A segment whose data has not been read yet.
pub(super) struct PlannedSegment {
    pub(super) segment: Segment,
    pub(super) chunks: Vec<Vec<Part>>,
    pub(super) file: Option<Arc<File>>,
}

pub(super) enum Part {
    Bytes(Bytes),
    File(Range<u64>),
}

pub(super) struct Segmenter {
    packer: Packer,
    stamps: Stamps,
    /// What is left of the current member.
    member: Option<Member>,
    last_key: Option<Key>,
}

struct Member {
    path: Bytes,
    headers: Bytes,
    file: Option<Arc<File>>,
    extents: VecDeque<Range<u64>>,
    padding: usize,
    /// A hash of the headers, and of the file's identity and timestamps. None if it proves nothing.
    stamp: Option<Xxh3>,
}

impl PlannedSegment {
    /// A file that has shrunk is filled up with zeros. Its timestamp has changed, too.
    pub(super) fn read_chunk(&self, parts: &[Part]) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        for part in parts {
            match part {
                Part::Bytes(bytes) => data.extend_from_slice(bytes),
                Part::File(range) => {
                    let file = self.file.as_ref().expect("only files have contents");
                    let start = data.len();
                    data.resize(start + (range.end - range.start) as usize, 0);
                    match file.read_exact_at(&mut data[start..], range.start) {
                        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                        read => read?,
                    }
                }
            }
        }
        Ok(data)
    }

    /// The memory that it holds.
    pub(super) fn header_bytes(&self) -> usize {
        let lengths = self.chunks.iter().flatten().map(|part| match part {
            Part::Bytes(bytes) => bytes.len(),
            Part::File(_) => 0,
        });
        lengths.sum()
    }
}

impl Segmenter {
    pub(super) fn new(packer: Packer, stamps: Stamps) -> Self {
        Segmenter {
            packer,
            stamps,
            member: None,
            last_key: None,
        }
    }

    /// After an error it continues with the next member.
    pub(super) fn next_segment(&mut self) -> io::Result<Option<PlannedSegment>> {
        let mut member = match self.member.take() {
            Some(member) => member,
            None => match self.packer.next_member()? {
                Some(packed) => Member::new(packed, self.stamps),
                None => return Ok(None),
            },
        };

        let (number, chunks) = member.next_chunks();
        let key = self.next_key(member.path.clone(), number);
        let fingerprint = member.stamp.clone().map_or(UNSTABLE, |mut stamp| {
            stamp.update(&number.to_le_bytes());
            stamp.update(&(member.headers.len() as u64).to_le_bytes());
            stamp.digest()
        });
        let file = member.file.clone();

        if !member.headers.is_empty() || !member.extents.is_empty() {
            self.member = Some(member);
        }
        Ok(Some(PlannedSegment {
            segment: Segment { key, fingerprint },
            chunks,
            file,
        }))
    }

    /// Keys must ascend, also where a header has several segments, and where paths are cut off.
    fn next_key(&mut self, path: Bytes, mut number: u64) -> Key {
        if let Some(last) = self.last_key.as_ref().filter(|last| last.path == path) {
            number = number.max(last.number + 1);
        }
        self.last_key.insert(Key { path, number }).clone()
    }
}

impl Member {
    fn new(packed: PackedMember, stamps: Stamps) -> Self {
        let mut stamp = Xxh3::with_seed(stamps.seed);
        stamp.update(&packed.headers);

        // With the lowest byte as the separator, paths sort in the order of the walk.
        let path = packed
            .path
            .iter()
            .map(|&byte| if byte == b'/' { 0 } else { byte });
        let mut member = Member {
            path: path.collect(),
            headers: packed.headers.into(),
            file: None,
            extents: VecDeque::new(),
            padding: 0,
            stamp: Some(stamp),
        };
        if let Some(contents) = packed.contents.filter(|contents| !contents.left.is_empty()) {
            member.stamp = member
                .stamp
                .and_then(|stamp| stamps.add(&contents.stat, stamp));
            member.file = Some(Arc::new(contents.file));
            member.extents = contents.left;
            member.padding = contents.padding;
        }
        member
    }

    /// The number and the chunks of the next segment.
    fn next_chunks(&mut self) -> (u64, Vec<Vec<Part>>) {
        let mut chunks = Vec::new();
        let mut number = 0;
        let end = self.extents.back().map_or(0, |last| last.end);

        if self.headers.is_empty() {
            let window = self.extents[0].start / WINDOW_BYTES;
            number = FIRST_WINDOW + window;
            while self
                .extents
                .front()
                .is_some_and(|next| next.start / WINDOW_BYTES == window)
            {
                chunks.push(self.next_contents());
            }
        } else if end <= CHUNK_BYTES && self.headers.len() as u64 <= CHUNK_BYTES {
            // Most files are small, and take one chunk with their header.
            let mut parts = vec![Part::Bytes(std::mem::take(&mut self.headers))];
            parts.extend(self.next_contents());
            chunks.push(parts);
        } else {
            let headers = self
                .headers
                .split_to(self.headers.len().min(SEGMENT_BYTES_MAX));
            let parts = headers.chunks(CHUNK_BYTES as usize);
            chunks.extend(parts.map(|part| vec![Part::Bytes(headers.slice_ref(part))]));
        }
        (number, chunks)
    }

    /// The data up to the next multiple of [`CHUNK_BYTES`] in the file, without its holes.
    fn next_contents(&mut self) -> Vec<Part> {
        let start = self.extents.front().map_or(0, |first| first.start);
        let end = (start / CHUNK_BYTES + 1) * CHUNK_BYTES;

        let mut parts = Vec::new();
        while let Some(extent) = self.extents.front_mut().filter(|extent| extent.start < end) {
            let part = extent.start..extent.end.min(end);
            extent.start = part.end;
            parts.push(Part::File(part));
            self.extents.pop_front_if(|extent| extent.is_empty());
        }

        if self.extents.is_empty() && self.padding > 0 {
            parts.push(Part::Bytes(vec![0; self.padding].into()));
        }
        parts
    }
}

impl Stamps {
    /// Adds what any write to a file changes. Its size and mtime are in its header.
    fn add(self, stat: &Stat, mut stamp: Xxh3) -> Option<Xxh3> {
        let changed_ms = stat.st_ctime.saturating_mul(1_000) + stat.st_ctime_nsec / 1_000_000;
        if changed_ms >= self.reliable_before_ms? {
            return None;
        }

        stamp.update(&stat.st_ino.to_le_bytes());
        stamp.update(&stat.st_ctime.to_le_bytes());
        stamp.update(&stat.st_ctime_nsec.to_le_bytes());
        Some(stamp)
    }
}
