//! Reads every record of a batch from a client. A batch that consumers cannot read would stop them,
//! and the times in its header need not be those of its records.

use crate::batch::{self, BatchError, HEADER_BYTES, Header};
use crate::compression;
use crate::records::{RecordsError, take_number};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// The timestamp of a record without a time.
const NO_TIME: i64 = -1;

/// A batch that every consumer can read, and whose header has the latest time of its records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValidBatch {
    pub bytes: Bytes,
    /// The earliest and the latest timestamp. None if no record has one.
    pub times: Option<RangeInclusive<i64>>,
    /// Whether each record has a key, as compacted topics require.
    pub has_keys: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("the batch has invalid records: {0}")]
    Records(#[from] RecordsError),
    #[error("record {0} of the batch is missing, malformed or out of order")]
    Record(i32),
}

impl ValidBatch {
    /// Decompresses at most `opened_bytes_max`.
    pub fn new(bytes: Bytes, opened_bytes_max: usize) -> Result<ValidBatch, Invalid> {
        let header = batch::check_new(&bytes)?;
        let opened;
        let mut rest = &bytes[HEADER_BYTES..];
        if header.is_compressed() {
            opened = compression::open(header.codec(), rest, opened_bytes_max)?;
            rest = &opened;
        }
        let (mut earliest, mut latest, mut has_keys) = (i64::MAX, i64::MIN, true);
        for number in 0..header.record_count {
            let Some((time, has_key)) = take_record(&header, number, &mut rest) else {
                return Err(Invalid::Record(number));
            };
            if time != NO_TIME {
                (earliest, latest) = (earliest.min(time), latest.max(time));
            }
            has_keys &= has_key;
        }
        if !rest.is_empty() {
            return Err(BatchError::Invalid("the batch has more records than its count").into());
        }
        let (times, latest) = (
            (earliest <= latest).then_some(earliest..=latest),
            latest.max(NO_TIME),
        );
        let bytes = if header.max_timestamp == latest && !header.has_append_time() {
            bytes
        } else {
            let mut changed = bytes.to_vec();
            batch::set_create_time(&mut changed, latest);
            changed.into()
        };
        Ok(ValidBatch {
            bytes,
            times,
            has_keys,
        })
    }
}

/// The time of the next record, and whether it has a key.
fn take_record(header: &Header, number: i32, rest: &mut &[u8]) -> Option<(i64, bool)> {
    let record = &mut take_part(rest)??.get(1..)?; // After the attributes.
    let time = header.base_timestamp.checked_add(take_number(record)?)?;
    let is_next = take_int(record)? == number;
    let (key, _value) = (take_part(record)?, take_part(record)?);
    for _ in 0..u32::try_from(take_int(record)?).ok()? {
        let (_name, _value) = (take_part(record)??, take_part(record)?);
    }
    (is_next && record.is_empty()).then_some((time, key.is_some()))
}

/// The Java client fails at a number of 32 bits that has more than five bytes.
fn take_int(bytes: &mut &[u8]) -> Option<i32> {
    let before = bytes.len();
    let number = i32::try_from(take_number(bytes)?).ok();
    number.filter(|_| before - bytes.len() <= 5)
}

/// Bytes after their length. The inner `None` is a null.
fn take_part<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_int(bytes)? {
        -1 => Some(None),
        length => bytes.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::tests::compress;
    use crate::records::{ProducerStamp, Record, encode, first_since, latest_from};

    fn plain(times: &[i64]) -> Vec<u8> {
        let record = |time: &i64| Record {
            timestamp: *time,
            ..Record::default()
        };
        encode(
            &Vec::from_iter(times.iter().map(record)),
            ProducerStamp::NONE,
        )
    }

    /// The header of `plain` without its latest time, and `body`.
    fn validate(plain: &[u8], codec: i16, body: &[u8]) -> Result<ValidBatch, Invalid> {
        let body = if codec == 0 {
            body.to_vec()
        } else {
            compress(codec, body)
        };
        let count = Header::parse(plain).unwrap().record_count;
        ValidBatch::new(
            batch::with_records(plain, codec, &body, count, -1).into(),
            1_000,
        )
    }

    #[test]
    fn times_are_those_of_the_records_with_every_codec() {
        let plain = plain(&[20, 40, NO_TIME, 10, 30]);
        for codec in 0..=4 {
            let valid = validate(&plain, codec, &plain[HEADER_BYTES..]).unwrap();
            assert_eq!((valid.times, valid.has_keys), (Some(10..=40), false));
            assert_eq!(batch::check(&valid.bytes).unwrap().max_timestamp, 40);
            assert_eq!(first_since(&valid.bytes, 0, 25), Some((1, 40)));
            assert_eq!(first_since(&valid.bytes, 2, 25), Some((4, 30)));
            assert_eq!(latest_from(&valid.bytes, 2), Some(30));
        }
    }

    #[test]
    fn malformed_records_are_refused_with_every_codec() {
        // Length, attributes, time, offset, key, value, headers. A byte is twice its number.
        let good = [12, 0, 0, 0, 1, 1, 0];
        let cases: [(&str, &[u8]); 8] = [
            ("cut off", &good[..6]),
            ("too many", &good.repeat(2)),
            ("wrong offset", &[12, 0, 0, 2, 1, 1, 0]),
            ("missing header", &[12, 0, 0, 0, 1, 1, 2]),
            ("negative count", &[12, 0, 0, 0, 1, 1, 1]),
            ("header without a name", &[16, 0, 0, 0, 1, 1, 2, 1, 1]),
            ("bytes after the headers", &[14, 0, 0, 0, 1, 1, 0, 0]),
            (
                "long number",
                &[22, 0, 0, 128, 128, 128, 128, 128, 0, 1, 1, 0],
            ),
        ];
        for codec in 0..=4 {
            validate(&plain(&[0]), codec, &good).unwrap();
            assert_eq!(
                validate(&plain(&[0, 0]), codec, &good),
                Err(Invalid::Record(1))
            );
            for (name, body) in cases {
                assert!(validate(&plain(&[0]), codec, body).is_err(), "{name}");
            }
        }
    }
}
