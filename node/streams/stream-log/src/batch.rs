//! Record batches in Kafka's format version 2: the header, its checks, and what a broker changes.
//!
//! A batch is stored and served as the client sent it, compressed or not. A broker writes only the
//! base offset and the leader epoch, which the batch's checksum does not cover, and the latest
//! time. Compaction removes records later. All numbers are big-endian.

use bytes::Buf;

/// Length of the header, bytes; also the length of the shortest batch.
pub const HEADER_BYTES: usize = 61;
/// Bytes before the part that `batch length` counts.
const PREFIX_BYTES: usize = 12;
/// The checksum covers everything from here on.
pub(crate) const CHECKED_FROM: usize = 21;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_AT: usize = 23;
const BASE_TIMESTAMP_AT: usize = 27;
const MAX_TIMESTAMP_AT: usize = 35;
const RECORD_COUNT_AT: usize = 57;
pub(crate) const MAGIC: u8 = 2;

const COMPRESSION_BITS: i16 = 0b111;
const APPEND_TIME_BIT: i16 = 1 << 3;
const TRANSACTIONAL_BIT: i16 = 1 << 4;
const CONTROL_BIT: i16 = 1 << 5;

/// Why bytes are not a valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("the batch is incomplete")]
    Incomplete,
    #[error("the batch has message format {0}; only format 2 is supported")]
    OldFormat(u8),
    #[error("the checksum of the batch is wrong")]
    Checksum,
    #[error("{0}")]
    Invalid(&'static str),
}

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Length of the whole batch, bytes.
    pub bytes: usize,
    pub leader_epoch: i32,
    pub checksum: u32,
    pub attributes: i16,
    /// Offset of the last record, relative to the base offset.
    pub last_offset_delta: i32,
    /// Milliseconds since the Unix epoch.
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    /// -1 if the producer is not idempotent.
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Sequence number of the first record; -1 for none.
    pub base_sequence: i32,
    pub record_count: i32,
}

impl Header {
    /// Reads the header at the start of `bytes`. Checks the fields that later code relies on, not
    /// the checksum.
    pub fn parse(bytes: &[u8]) -> Result<Header, BatchError> {
        let head: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(BatchError::Incomplete)?;
        let magic = head[16];
        if magic != MAGIC {
            return Err(BatchError::OldFormat(magic));
        }
        let (mut prefix, mut fields) = (&head[..16], &head[CHECKSUM_AT..]);
        let header = Header {
            base_offset: prefix.get_i64(),
            bytes: PREFIX_BYTES + usize::try_from(prefix.get_i32()).unwrap_or(0),
            leader_epoch: prefix.get_i32(),
            checksum: fields.get_u32(),
            attributes: fields.get_i16(),
            last_offset_delta: fields.get_i32(),
            base_timestamp: fields.get_i64(),
            max_timestamp: fields.get_i64(),
            producer_id: fields.get_i64(),
            producer_epoch: fields.get_i16(),
            base_sequence: fields.get_i32(),
            record_count: fields.get_i32(),
        };
        if header.bytes < HEADER_BYTES {
            return Err(BatchError::Invalid("the batch is shorter than its header"));
        }
        if header.base_offset < 0 || header.last_offset_delta < 0 {
            return Err(BatchError::Invalid("the batch has a negative offset"));
        }
        Ok(header)
    }

    /// The offset after the last record.
    pub fn next_offset(&self) -> i64 {
        self.base_offset + i64::from(self.last_offset_delta) + 1
    }

    pub fn is_compressed(&self) -> bool {
        self.attributes & COMPRESSION_BITS != 0
    }

    /// Number of the compression codec; 0 for none.
    pub fn codec(&self) -> i16 {
        self.attributes & COMPRESSION_BITS
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL_BIT != 0
    }

    /// True for a marker that a broker wrote, such as the end of a transaction.
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    /// True if the broker replaced the timestamps by the time of the append.
    pub fn has_append_time(&self) -> bool {
        self.attributes & APPEND_TIME_BIT != 0
    }
}

/// Checks one whole batch: length, checksum and record count.
pub fn check(batch: &[u8]) -> Result<Header, BatchError> {
    let header = Header::parse(batch)?;
    if batch.len() < header.bytes {
        return Err(BatchError::Incomplete);
    }
    if batch.len() > header.bytes {
        return Err(BatchError::Invalid("trailing bytes after the batch"));
    }
    if crc32c::crc32c(&batch[CHECKED_FROM..]) != header.checksum {
        return Err(BatchError::Checksum);
    }
    Ok(header)
}

/// Checks a batch from a client: everything of [`check`], and that each offset has its record.
pub fn check_new(batch: &[u8]) -> Result<Header, BatchError> {
    let header = check(batch)?;
    if header.record_count <= 0 || header.last_offset_delta != header.record_count - 1 {
        return Err(BatchError::Invalid(
            "the record count does not match the offsets",
        ));
    }
    if header.is_control() {
        return Err(BatchError::Invalid(
            "clients must not write control batches",
        ));
    }
    if header.producer_id >= 0 && (header.producer_epoch < 0 || header.base_sequence < 0) {
        return Err(BatchError::Invalid(
            "an idempotent producer sent no epoch or sequence number",
        ));
    }
    Ok(header)
}

/// The whole batches at the start of `bytes`, with their headers. Does not check their checksums.
pub fn split(mut bytes: &[u8]) -> impl Iterator<Item = (Header, &[u8])> {
    std::iter::from_fn(move || {
        let header = Header::parse(bytes).ok()?;
        Some((header, bytes.split_off(..header.bytes)?))
    })
}

/// Number of the records in whole batches.
pub fn count_records(batches: &[u8]) -> u64 {
    let counts = split(batches).map(|(header, _)| u64::try_from(header.record_count).unwrap_or(0));
    counts.sum()
}

/// The length of the batches that begin before `end`, and the offset after them. `None` if there
/// are none.
pub fn before(batches: &[u8], end: i64) -> Option<(usize, i64)> {
    let (mut length, mut next) = (0, None);
    for (header, _) in split(batches).take_while(|(header, _)| header.base_offset < end) {
        length += header.bytes;
        next = Some(header.next_offset());
    }
    Some((length, next?))
}

/// Writes offset and leader epoch into a batch. Its checksum stays valid.
pub fn stamp(batch: &mut [u8], base_offset: i64, leader_epoch: i32) {
    batch[..8].copy_from_slice(&base_offset.to_be_bytes());
    batch[PREFIX_BYTES..16].copy_from_slice(&leader_epoch.to_be_bytes());
}

/// Replaces the timestamps of the client by the time of the append, and updates the checksum.
pub fn set_append_time(batch: &mut [u8], time_ms: i64) {
    batch[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&time_ms.to_be_bytes());
    add_attributes(batch, APPEND_TIME_BIT);
}

/// Says that the records have their own times, up to this one, and updates the checksum.
pub(crate) fn set_create_time(batch: &mut [u8], latest_ms: i64) {
    batch[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&latest_ms.to_be_bytes());
    set_attributes(batch, attributes(batch) & !APPEND_TIME_BIT);
}

/// Makes a batch part of its producer's transaction, and updates the checksum.
pub fn set_transactional(batch: &mut [u8]) {
    add_attributes(batch, TRANSACTIONAL_BIT);
}

pub(crate) fn set_control(batch: &mut [u8]) {
    add_attributes(batch, TRANSACTIONAL_BIT | CONTROL_BIT);
}

fn add_attributes(batch: &mut [u8], bits: i16) {
    set_attributes(batch, attributes(batch) | bits);
}

/// A batch without records, in the place of the offsets that compaction has removed.
pub fn empty(base_offset: i64, last_offset_delta: i32, leader_epoch: i32) -> Vec<u8> {
    let mut head = [0; HEADER_BYTES];
    stamp(&mut head, base_offset, leader_epoch);
    head[16] = MAGIC;
    head[LAST_OFFSET_AT..BASE_TIMESTAMP_AT].copy_from_slice(&last_offset_delta.to_be_bytes());
    // No times, and no producer.
    head[BASE_TIMESTAMP_AT..RECORD_COUNT_AT].fill(0xff);
    with_records(&head, 0, &[], 0, -1)
}

/// `batch` with other records, which are compressed with `codec`. It keeps its offsets.
pub(crate) fn with_records(
    batch: &[u8],
    codec: i16,
    records: &[u8],
    count: i32,
    max_timestamp: i64,
) -> Vec<u8> {
    let mut out = [&batch[..HEADER_BYTES], records].concat();
    let length = i32::try_from(out.len() - PREFIX_BYTES).expect("a batch is below 2 GiB");
    out[8..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    out[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&max_timestamp.to_be_bytes());
    out[RECORD_COUNT_AT..HEADER_BYTES].copy_from_slice(&count.to_be_bytes());
    let others = attributes(batch) & !COMPRESSION_BITS;
    set_attributes(&mut out, others | codec);
    out
}

/// Also updates the checksum.
fn set_attributes(batch: &mut [u8], attributes: i16) {
    batch[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.to_be_bytes());
    let checksum = crc32c::crc32c(&batch[CHECKED_FROM..]);
    batch[CHECKSUM_AT..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
}

fn attributes(batch: &[u8]) -> i16 {
    (&batch[ATTRIBUTES_AT..]).get_i16()
}
