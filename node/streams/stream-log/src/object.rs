//! A closed segment as an object in remote storage: its batches in blocks, and then an index with
//! the checksum of each block. The owner keeps the checksum of the index.
//!
//! So a reader needs one block, and the checksums cover the offsets and leader epochs, too.

use crate::batch::{self, Header};
use crate::disk::FileHandle;
use crate::segment::{compare_checksums, damaged, log_name, read_exact};
use crate::{Error, StreamLog, records};
use bytes::{Buf, BufMut, Bytes};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"swsobjx\x01";
const ENTRY_BYTES: usize = 28;

/// A segment that does not change any more. It can be read without its log.
#[derive(Debug)]
pub struct ClosedSegment {
    file: FileHandle,
    base: i64,
    bytes: u64,
    checksum: u32,
}

#[derive(Clone, Debug)]
pub struct Object {
    /// Batches and index.
    pub content: Bytes,
    pub offsets: Range<i64>,
    /// Length of the batches.
    pub bytes: u64,
    pub max_time: i64,
    /// CRC-32C of the index.
    pub index_checksum: u32,
}

/// Whole batches in an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Where it is in the object.
    pub bytes: Range<u64>,
    /// The offset after the last record.
    pub next: i64,
    pub max_time: i64,
    /// CRC-32C.
    pub checksum: u32,
}

impl StreamLog {
    /// Opens the segment that has `offset`; `None` if that is not a closed one.
    pub fn open_closed(&self, offset: i64) -> Result<Option<ClosedSegment>, Error> {
        let at = self.position_of(offset);
        // During a swap, the files are not those of the segments.
        if offset < self.start || at + 1 >= self.segments.len() || self.swap.is_some() {
            return Ok(None);
        }
        let segment = &self.segments[at];
        let file = self.dir.open(&log_name(segment.base));
        Ok(Some(ClosedSegment {
            file: file.map_err(|source| Error::io("opening a segment", source))?,
            base: segment.base,
            bytes: segment.bytes,
            checksum: segment.checksum,
        }))
    }
}

impl ClosedSegment {
    /// Reads and checks the whole segment. The object begins with the batch that has `offset`. A
    /// block has at most `block_bytes`, or one batch.
    pub fn into_object(self, offset: i64, block_bytes: u64) -> Result<Object, Error> {
        let mut content = read_exact(&self.file, self.base, 0, self.bytes)?;
        compare_checksums(self.base, crc32c::crc32c(&content), self.checksum)?;
        let (mut skipped, mut position, mut base) = (0, 0, self.base);
        let mut blocks: Vec<Block> = Vec::new();
        while position < content.len() {
            let wrong = |error| damaged(self.base, position as u64, error);
            let header = Header::parse(&content[position..]).map_err(wrong)?;
            let batch = content.get(position..position + header.bytes);
            let batch = batch.ok_or_else(|| wrong(batch::BatchError::Incomplete))?;
            position += header.bytes;
            if header.next_offset() <= offset {
                (skipped, base) = (position, header.next_offset());
            } else {
                add(&mut blocks, &header, batch, block_bytes);
            }
        }
        content.drain(..skipped);
        let (bytes, index) = (content.len() as u64, encode_index(&blocks));
        content.reserve_exact(index.len());
        content.extend_from_slice(&index);
        let max_time = blocks.iter().map(|block| block.max_time).max();
        Ok(Object {
            content: content.into(),
            offsets: base..blocks.last().map_or(base, |block| block.next),
            bytes,
            max_time: max_time.unwrap_or(i64::MIN),
            index_checksum: crc32c::crc32c(&index),
        })
    }
}

fn add(blocks: &mut Vec<Block>, header: &Header, batch: &[u8], block_bytes: u64) {
    let position = blocks.last().map_or(0, |last| last.bytes.end);
    let end = position + batch.len() as u64;
    let is_full = |last: &Block| end - last.bytes.start > block_bytes;
    if blocks.last().is_none_or(is_full) {
        blocks.push(Block {
            bytes: position..position,
            next: 0,
            max_time: i64::MIN,
            checksum: 0,
        });
    }
    let block = blocks.last_mut().expect("there is a block now");
    (block.bytes.end, block.next) = (end, header.next_offset());
    block.max_time = block.max_time.max(header.max_timestamp);
    block.checksum = crc32c::crc32c_append(block.checksum, batch);
}

fn encode_index(blocks: &[Block]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    for block in blocks {
        out.put_u64_le(block.bytes.end);
        out.put_i64_le(block.next);
        out.put_i64_le(block.max_time);
        out.put_u32_le(block.checksum);
    }
    out
}

/// The blocks of an index whose checksum is right. `None` if it has another format.
pub fn decode_index(index: &[u8]) -> Option<Vec<Block>> {
    let (entries, rest) = index.strip_prefix(MAGIC)?.as_chunks::<ENTRY_BYTES>();
    let mut position = 0;
    let blocks = entries.iter().map(|entry| {
        let (mut entry, start) = (&entry[..], position);
        position = entry.get_u64_le();
        (start < position).then(|| Block {
            bytes: start..position,
            next: entry.get_i64_le(),
            max_time: entry.get_i64_le(),
            checksum: entry.get_u32_le(),
        })
    });
    blocks.collect::<Option<_>>().filter(|_| rest.is_empty())
}

/// The batches of a checked block that end after `offset`.
fn batches_after(block: &[u8], offset: i64) -> impl Iterator<Item = &[u8]> {
    let later = batch::split(block).filter(move |(header, _)| header.next_offset() > offset);
    later.map(|(_, batch)| batch)
}

/// As [`StreamLog::read`], in a checked block. A copy: an answer must not keep the whole block.
pub fn read_block(block: &[u8], offset: i64, bytes_max: usize) -> Bytes {
    let mut read = Vec::new();
    for batch in batches_after(block, offset) {
        if !read.is_empty() && read.len() + batch.len() > bytes_max {
            break;
        }
        read.extend_from_slice(batch);
    }
    read.into()
}

/// As [`StreamLog::find_time`], in a checked block of a partition that begins at `start`.
pub fn find_time(block: &[u8], start: i64, time_ms: i64) -> Option<(i64, i64)> {
    batches_after(block, start).find_map(|batch| records::first_since(batch, start, time_ms))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test corrupts a file")]
mod tests {
    use super::*;
    use crate::Options;
    use crate::records::{ProducerStamp, Record, encode};
    use std::path::Path;

    /// Batches with two records of different lengths. Times are not in order.
    fn log(dir: &Path) -> StreamLog {
        let segment_bytes = 3_000;
        let mut log = StreamLog::open(dir, Options { segment_bytes }, 0..0).unwrap();
        while log.end() < 60 {
            let record = |offset: i64| Record {
                timestamp: offset * 10 - offset % 3 * 12 + 50,
                value: Some(vec![7; offset as usize * 53 % 400].into()),
                ..Record::default()
            };
            let mut batch = encode(&[log.end(), log.end() + 1].map(record), ProducerStamp::NONE);
            batch::stamp(&mut batch, log.end(), 1);
            log.append(&batch).unwrap();
        }
        log
    }

    #[test]
    fn an_object_answers_as_its_segment_does() {
        for (start, block_bytes) in [(0, 1), (3, 700), (4, 1_500), (5, 1 << 20)] {
            let dir = tempfile::tempdir().unwrap();
            let mut log = log(dir.path());
            let (mut end, mut blocks) = (start, Vec::new());
            while let Some(closed) = log.open_closed(end).unwrap() {
                let object = closed.into_object(end, block_bytes).unwrap();
                assert_eq!(object.offsets.start, end - end % 2);
                let index = &object.content[object.bytes as usize..];
                assert_eq!(crc32c::crc32c(index), object.index_checksum);
                for block in decode_index(index).unwrap() {
                    let range = block.bytes.start as usize..block.bytes.end as usize;
                    let bytes = object.content.slice(range);
                    assert_eq!(crc32c::crc32c(&bytes), block.checksum);
                    blocks.push((block, bytes));
                }
                end = object.offsets.end;
            }
            assert!((40..60).contains(&end), "the last segment stays: {end}");
            for offset in start..end {
                let (_, bytes) = blocks
                    .iter()
                    .find(|(block, _)| block.next > offset)
                    .unwrap();
                assert_eq!(read_block(bytes, offset, 1), log.read(offset, 1).unwrap());
                let all = read_block(bytes, offset, usize::MAX);
                assert!(bytes.ends_with(&all));
                assert!(log.read(offset, usize::MAX).unwrap().starts_with(&all));
            }
            for time in 110..400 {
                let (_, bytes) = blocks
                    .iter()
                    .find(|(block, _)| block.max_time >= time)
                    .unwrap();
                assert_eq!(find_time(bytes, start, time), log.find_time(time).unwrap());
            }
        }
    }

    /// The checksum of a batch does not cover its leader epoch.
    #[test]
    fn a_corrupt_segment_becomes_no_object() {
        let dir = tempfile::tempdir().unwrap();
        let (log, file) = (log(dir.path()), dir.path().join(log_name(0)));
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[15] ^= 1;
        std::fs::write(file, bytes).unwrap();
        let object = log.open_closed(0).unwrap().unwrap().into_object(0, 700);
        assert!(matches!(object, Err(Error::Damaged { .. })));
    }
}
