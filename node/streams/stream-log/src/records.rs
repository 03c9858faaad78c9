//! The records in a batch: written for clients that do not speak Kafka's protocol, and read to find
//! a time or a key.
//!
//! Reading is bounded by the batch and never panics.

use crate::batch::{self, CHECKED_FROM, HEADER_BYTES, Header, MAGIC};
use crate::compression;
use bytes::Bytes;
use std::borrow::Cow;

/// Longest records of a compressed batch that are opened, bytes.
pub const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// Most headers of a record that is decoded. Each takes far more memory than bytes in the batch.
pub const HEADERS_MAX: i64 = 10_000;

/// Why the records of a batch cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordsError {
    #[error("they have more than {DECOMPRESSED_BYTES_MAX} bytes when decompressed")]
    TooLong,
    #[error("they cannot be decompressed: {0}")]
    Compression(String),
    #[error("one has more than {HEADERS_MAX} headers")]
    TooManyHeaders,
    #[error("they are invalid")]
    Invalid,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Milliseconds since the Unix epoch.
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<(String, Option<Bytes>)>,
}

/// The numbers of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    pub id: i64,
    pub epoch: i16,
    /// Sequence number of the first record.
    pub sequence: i32,
}

impl ProducerStamp {
    /// A producer that is not idempotent.
    pub const NONE: ProducerStamp = ProducerStamp {
        id: -1,
        epoch: -1,
        sequence: -1,
    };
}

/// Encodes `records`, at least one, as an uncompressed batch with base offset 0.
pub fn encode(records: &[Record], producer: ProducerStamp) -> Vec<u8> {
    let first = records.first().map_or(0, |record| record.timestamp);
    let latest = records.iter().map(|record| record.timestamp).max();
    let count = i32::try_from(records.len()).expect("a batch has fewer than 2^31 records");
    let mut head = vec![0; CHECKED_FROM];
    head[16] = MAGIC;
    head.extend(0_i16.to_be_bytes());
    head.extend((count - 1).to_be_bytes());
    head.extend(first.to_be_bytes());
    head.extend(latest.unwrap_or(first).to_be_bytes());
    head.extend(producer.id.to_be_bytes());
    head.extend(producer.epoch.to_be_bytes());
    head.extend(producer.sequence.to_be_bytes());
    head.extend(count.to_be_bytes());
    let (mut out, mut body) = (Vec::new(), Vec::new());
    for (delta, record) in records.iter().enumerate() {
        body.clear();
        body.push(0);
        put_number(&mut body, record.timestamp.wrapping_sub(first));
        put_number(&mut body, delta as i64);
        put_bytes(&mut body, record.key.as_deref());
        put_bytes(&mut body, record.value.as_deref());
        put_number(&mut body, record.headers.len() as i64);
        for (name, value) in &record.headers {
            put_bytes(&mut body, Some(name.as_bytes()));
            put_bytes(&mut body, value.as_deref());
        }
        put_number(&mut out, body.len() as i64);
        out.extend(&body);
    }
    batch::with_records(&head, 0, &out, count, latest.unwrap_or(first))
}

/// The control batch that ends a transaction, with base offset 0.
pub fn encode_marker(id: i64, epoch: i16, commit: bool, timestamp: i64) -> Vec<u8> {
    let record = Record {
        timestamp,
        // Version 0, and the type of the marker.
        key: Some(vec![0, 0, 0, u8::from(commit)].into()),
        // Version 0, and an epoch of the coordinator, which clients do not use.
        value: Some(Bytes::from_static(&[0; 6])),
        headers: Vec::new(),
    };
    let producer = ProducerStamp {
        id,
        epoch,
        sequence: -1,
    };
    let mut marker = encode(&[record], producer);
    batch::set_control(&mut marker);
    marker
}

/// Whether a marker commits its transaction. None if the batch has no marker.
pub fn is_commit_marker(batch: &Bytes) -> Option<bool> {
    let (_, record) = decode(batch).ok()?.pop()?;
    Some(*record.key?.get(3)? == 1)
}

/// The records of a batch with their offsets. Compressed ones are opened. Together they can take
/// twenty times their bytes: [`Records`] decodes one at a time.
pub fn decode(batch: &Bytes) -> Result<Vec<(i64, Record)>, RecordsError> {
    Records::open(batch)?.collect()
}

/// The records of a batch that were not read yet, with their offsets. Ends after an error.
pub struct Records {
    header: Header,
    body: Bytes,
    /// Position of the next record in `body`.
    at: usize,
    left: i32,
}

impl Records {
    /// Decompresses the batch if necessary.
    pub fn open(batch: &Bytes) -> Result<Self, RecordsError> {
        let header = Header::parse(batch).map_err(|_| RecordsError::Invalid)?;
        let body = batch.get(HEADER_BYTES..header.bytes);
        let body = batch.slice_ref(body.ok_or(RecordsError::Invalid)?);
        let body = match header.codec() {
            0 => body,
            codec => compression::open(codec, &body, DECOMPRESSED_BYTES_MAX)?.into(),
        };
        let left = header.record_count;
        Ok(Records {
            header,
            body,
            at: 0,
            left,
        })
    }

    /// Length of all records without compression.
    pub fn decompressed_bytes(&self) -> usize {
        self.body.len()
    }

    /// Skips the next records without decoding them, as long as `is_skipped` holds for their offset
    /// and timestamp. Returns the offset of the record after them, if it is valid.
    pub fn skip_records(&mut self, is_skipped: impl Fn(i64, i64) -> bool) -> Option<i64> {
        while self.left > 0 {
            let mut rest = &self.body[self.at..];
            let (offset, timestamp, _) = next_record(&self.header, &mut rest)?;
            if !is_skipped(offset, self.timestamp(timestamp)) {
                return Some(offset);
            }
            (self.at, self.left) = (self.body.len() - rest.len(), self.left - 1);
        }
        None
    }

    fn timestamp(&self, own: i64) -> i64 {
        if self.header.has_append_time() {
            self.header.max_timestamp
        } else {
            own
        }
    }

    fn decode_next(&mut self) -> Result<(i64, Record), RecordsError> {
        use RecordsError::Invalid;
        let (body, mut rest) = (&self.body, &self.body[self.at..]);
        let (offset, timestamp, mut record) =
            next_record(&self.header, &mut rest).ok_or(Invalid)?;
        let part = |record: &mut &[u8]| {
            let part = take_bytes(record).ok_or(Invalid)?;
            Ok(part.map(|part| body.slice_ref(part)))
        };
        let (key, value) = (part(&mut record)?, part(&mut record)?);
        let count = take_number(&mut record).ok_or(Invalid)?;
        if count > HEADERS_MAX {
            return Err(RecordsError::TooManyHeaders);
        }
        let mut headers = Vec::new();
        for _ in 0..count {
            let name = part(&mut record)?.ok_or(Invalid)?;
            headers.push((
                String::from_utf8_lossy(&name).into_owned(),
                part(&mut record)?,
            ));
        }
        self.at = body.len() - rest.len();
        let record = Record {
            timestamp: self.timestamp(timestamp),
            key,
            value,
            headers,
        };
        Ok((offset, record))
    }
}

impl Iterator for Records {
    type Item = Result<(i64, Record), RecordsError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = (self.left > 0).then(|| self.decode_next())?;
        self.left = if next.is_ok() { self.left - 1 } else { 0 };
        Some(next)
    }
}

/// The decompressed records of a batch. They are valid, and their offsets ascend within the batch.
pub(crate) struct Opened<'a> {
    header: Header,
    body: Cow<'a, [u8]>,
}

/// A record as it is stored.
pub(crate) struct Stored<'a> {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) has_value: bool,
    /// All of it, with its length.
    pub(crate) bytes: &'a [u8],
}

impl<'a> Opened<'a> {
    pub(crate) fn new(batch: &'a [u8]) -> Result<Self, RecordsError> {
        let header = Header::parse(batch).map_err(|_| RecordsError::Invalid)?;
        let body = batch.get(HEADER_BYTES..header.bytes);
        let body = body.ok_or(RecordsError::Invalid)?;
        let body = match header.codec() {
            0 => Cow::Borrowed(body),
            codec => Cow::Owned(compression::open(codec, body, DECOMPRESSED_BYTES_MAX)?),
        };
        let opened = Opened { header, body };
        let (mut next, mut count, mut bytes) = (0, 0, 0);
        for record in opened.records() {
            // A new batch has any base offset.
            let delta = record.offset.wrapping_sub(header.base_offset);
            if !(next..=i64::from(header.last_offset_delta)).contains(&delta) {
                return Err(RecordsError::Invalid);
            }
            (next, count, bytes) = (delta + 1, count + 1, bytes + record.bytes.len());
        }
        if count == header.record_count && bytes == opened.body.len() {
            Ok(opened)
        } else {
            Err(RecordsError::Invalid)
        }
    }

    /// Offsets and timestamps as consumers see them.
    fn times_from(&self, offset: i64) -> impl Iterator<Item = (i64, i64)> {
        let appended = self
            .header
            .has_append_time()
            .then_some(self.header.max_timestamp);
        let later = self.records().filter(move |record| record.offset >= offset);
        later.map(move |record| (record.offset, appended.unwrap_or(record.timestamp)))
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = Stored<'_>> {
        let mut rest = &self.body[..];
        std::iter::from_fn(move || {
            let before = rest;
            let (offset, timestamp, mut record) = next_record(&self.header, &mut rest)?;
            Some(Stored {
                offset,
                timestamp,
                key: take_bytes(&mut record)?,
                has_value: take_bytes(&mut record)?.is_some(),
                bytes: &before[..before.len() - rest.len()],
            })
        })
    }
}

/// Offset and timestamp of the first record from `offset` on that is not older than `time_ms`.
pub(crate) fn first_since(batch: &[u8], offset: i64, time_ms: i64) -> Option<(i64, i64)> {
    if Header::parse(batch).ok()?.max_timestamp < time_ms {
        return None;
    }
    Opened::new(batch)
        .ok()?
        .times_from(offset)
        .find(|(_, time)| *time >= time_ms)
}

/// The latest timestamp of the records from `offset` on, in whole batches.
pub fn latest_from(batches: &[u8], offset: i64) -> Option<i64> {
    let times = batch::split(batches).filter_map(|(header, batch)| {
        if header.base_offset >= offset {
            return Some(header.max_timestamp);
        }
        Opened::new(batch)
            .ok()?
            .times_from(offset)
            .map(|(_, time)| time)
            .max()
    });
    times.max()
}

/// Offset, timestamp and the part from the key on of the next record.
fn next_record<'a>(header: &Header, rest: &mut &'a [u8]) -> Option<(i64, i64, &'a [u8])> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    let (record, after) = rest.split_at_checked(length)?;
    *rest = after;
    let mut record = record.get(1..)?; // Attributes, unused.
    let timestamp = header
        .base_timestamp
        .checked_add(take_number(&mut record)?)?;
    let offset = header.base_offset.checked_add(take_number(&mut record)?)?;
    Some((offset, timestamp, record))
}

/// Appends a variable-length signed number.
fn put_number(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_number(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend(bytes.unwrap_or_default());
}

pub(crate) fn take_number(bytes: &mut &[u8]) -> Option<i64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}

/// The outer `None` means that the bytes are invalid, the inner one a null.
fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = take_number(bytes)?;
    if length < 0 {
        return Some(None);
    }
    let (part, rest) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    *bytes = rest;
    Some(Some(part))
}
