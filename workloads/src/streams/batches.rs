//! Draws records, compresses batches, and reads them as Kafka's consumers do.

use super::history::{AGING, RecordId, TopicPartition};
use super::requests::FetchedPartition;
use bytes::Bytes;
use rand::RngExt;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use std::collections::BTreeSet;
use std::io::{self, Write};
use stream_log::batch::{self, HEADER_BYTES, Header};
use stream_log::records::{Record, decode};

/// The key of the marker of an aborted transaction.
const ABORT: &[u8] = &[0; 4];

pub(super) fn record(
    id: RecordId,
    place: &TopicPartition,
    value_bytes: usize,
    now_ms: i64,
) -> Record {
    // A time in the future must not keep records from expiring.
    let is_ahead = place.topic == AGING && id.number.is_multiple_of(5);
    let mut record = Record {
        timestamp: if is_ahead { 2 * now_ms } else { now_ms },
        key: place.is_compacted().then(|| id.key().into()),
        value: Some(id.text(value_bytes).into()),
        headers: Vec::new(),
    };
    if place.is_compacted() && id.is_tombstone() {
        record.headers.push(("id".into(), record.value.take()));
    }
    record
}

/// Draws the optional fields: null, empty and binary ones, and times that are out of order.
pub(super) fn vary(record: &mut Record, place: &TopicPartition, rng: &mut impl RngExt) {
    const PARTS: [Option<&[u8]>; 4] = [None, Some(b""), Some(b"text"), Some(b"\xff\0")];
    if !place.is_compacted() {
        record.key = PARTS[rng.random_range(0..4)].map(Bytes::from);
        match rng.random_range(0..8) {
            0 => record.headers.push(("id".into(), record.value.take())),
            1 => {
                record.value = record
                    .value
                    .take()
                    .map(|text| [&text[..], b" \xfe"].concat().into())
            }
            _ => {}
        }
    }
    while rng.random_bool(0.3) {
        let value = PARTS[rng.random_range(0..4)].map(Bytes::from);
        record.headers.push(("header".into(), value));
    }
    if place.topic != AGING && rng.random_bool(0.4) {
        record.timestamp += rng.random_range(-1_000..300);
    }
}

/// Compresses the records of a batch. Codecs 1 to 4 are gzip, snappy, lz4 and zstd.
pub(super) fn compress(batch: &[u8], codec: u8) -> io::Result<Bytes> {
    let (head, records) = batch.split_at(HEADER_BYTES);
    let records = match codec {
        1 => {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            out.write_all(records)?;
            out.finish()?
        }
        2 => snap::raw::Encoder::new().compress_vec(records)?,
        3 => {
            let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
            out.write_all(records)?;
            out.finish()?
        }
        4 => compress_to_vec(records, CompressionLevel::Uncompressed),
        _ => records.to_vec(),
    };
    Ok(seal([head, &records].concat(), codec))
}

/// Adds bits to the attributes of a batch, and corrects its length and its checksum.
pub(super) fn seal(mut batch: Vec<u8>, attributes: u8) -> Bytes {
    batch[22] |= attributes;
    let (length, checksum) = (batch.len() as u32 - 12, crc32c::crc32c(&batch[21..]));
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch.into()
}

/// A fetched batch.
pub(super) struct Batch {
    pub(super) header: Header,
    pub(super) is_abort: bool,
    /// Without markers, aborted records and those before the requested offset.
    pub(super) records: Vec<(i64, Record)>,
}

/// Reads the response to a fetch from `offset`.
pub(super) fn read(fetched: &FetchedPartition, mut offset: i64) -> Result<Vec<Batch>, String> {
    let mut rest = fetched.records.clone().unwrap_or_default();
    let mut listed = fetched.aborted_transactions.clone().unwrap_or_default();
    let (mut batches, mut aborted) = (Vec::new(), BTreeSet::new());
    while !rest.is_empty() {
        let header = Header::parse(&rest).map_err(|error| error.to_string())?;
        let bytes = rest.split_to(header.bytes.min(rest.len()));
        batch::check(&bytes).map_err(|error| error.to_string())?;
        // Compaction leaves gaps only within batches.
        let offsets = header.base_offset..header.next_offset();
        if !offsets.contains(&offset) {
            return Err(format!("offsets {offsets:?} follow instead of {offset}"));
        }
        let begun = listed.extract_if(.., |listed| listed.first_offset < offsets.end);
        aborted.extend(begun.map(|listed| listed.producer_id));
        let mut records = decode(&bytes).map_err(|error| error.to_string())?;
        let key = records.first().and_then(|first| first.1.key.as_deref());
        let is_abort = header.is_control() && key == Some(ABORT);
        if is_abort {
            aborted.remove(&header.producer_id);
        }
        let is_hidden = header.is_control() || aborted.contains(&header.producer_id);
        records.retain(|(at, _)| *at >= offset && !is_hidden);
        batches.push(Batch {
            header,
            is_abort,
            records,
        });
        offset = offsets.end;
    }
    Ok(batches)
}
