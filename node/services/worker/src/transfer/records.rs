//! Parses the records of an image import ([`image_record`]), part by part.
//!
//! [`image_record`]: worker_protocol::volume::image_record

use bytes::{Buf, Bytes, BytesMut};
use std::io;
use worker_protocol::volume::{IMAGE_BLOCK_BYTES, IMAGE_END, IMAGE_RECORD_BYTES_MAX, ZEROS_FLAG};

const HEADER_BYTES: usize = IMAGE_END.len();
const ZEROS: &[u8] = &[0; IMAGE_BLOCK_BYTES];

pub(super) struct Records {
    image_bytes: u64,
    /// The beginning of a record.
    buffer: BytesMut,
    /// Whether the records may come in any order.
    is_patch: bool,
    /// The end of the previous record in the image.
    next_offset: u64,
    has_ended: bool,
    /// The length of the parts so far.
    pub(super) received_bytes: u64,
}

/// Consecutive blocks of the image.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Run {
    /// None of the blocks is all zeros.
    Data {
        offset: u64,
        data: Bytes,
    },
    Zeros {
        offset: u64,
        len: u64,
    },
}

impl Records {
    pub(super) fn new(image_bytes: u64) -> Self {
        Records {
            image_bytes,
            buffer: BytesMut::new(),
            is_patch: false,
            next_offset: 0,
            has_ended: false,
            received_bytes: 0,
        }
    }

    pub(super) fn of_patch(image_bytes: u64) -> Self {
        Records {
            is_patch: true,
            ..Records::new(image_bytes)
        }
    }

    /// Returns the data of the records that this part completes. Nothing may follow an error.
    pub(super) fn add(&mut self, part: &[u8], is_last: bool) -> io::Result<Vec<Run>> {
        self.received_bytes += part.len() as u64;
        self.buffer.extend_from_slice(part);

        let mut runs = Vec::new();
        while !self.has_ended && self.buffer.len() >= HEADER_BYTES {
            let mut header = &self.buffer[..];
            let offset = header.get_u64_le();
            let flagged = header.get_u32_le();
            let len = (flagged & !ZEROS_FLAG) as usize;
            self.has_ended = flagged == 0;
            if !self.has_ended {
                self.check_header(offset, len)?;
            }

            if flagged & ZEROS_FLAG != 0 {
                self.buffer.advance(HEADER_BYTES);
                self.add_zeros(offset, len as u64, &mut runs);
                continue;
            }
            if header.len() < len {
                break;
            }
            self.buffer.advance(HEADER_BYTES);
            let data = self.buffer.split_to(len).freeze();
            self.add_record(offset, &data, &mut runs)?;
        }

        if self.has_ended && !self.buffer.is_empty() {
            return Err(invalid("it has data after its end"));
        }
        if is_last && !self.has_ended {
            return Err(invalid("it is cut off before its last record"));
        }
        Ok(runs)
    }

    fn check_header(&self, offset: u64, len: usize) -> io::Result<()> {
        let is_aligned = offset.is_multiple_of(IMAGE_BLOCK_BYTES as u64)
            && len.is_multiple_of(IMAGE_BLOCK_BYTES);
        let why = if !is_aligned {
            "does not consist of whole blocks of 4 KiB"
        } else if len > IMAGE_RECORD_BYTES_MAX {
            "is longer than 2 MiB"
        } else if offset < self.next_offset && !self.is_patch {
            "does not follow the previous one"
        } else if offset >= self.image_bytes {
            "is beyond `image_bytes`"
        } else {
            return Ok(());
        };
        Err(invalid(&format!(
            "the record of {len} bytes at offset {offset} {why}"
        )))
    }

    /// The last segment of a backup may reach beyond the image, but only with zeros.
    fn add_record(&mut self, mut offset: u64, data: &Bytes, runs: &mut Vec<Run>) -> io::Result<()> {
        let is_zero = Vec::from_iter(data.chunks(IMAGE_BLOCK_BYTES).map(|block| block == ZEROS));
        let mut rest = data.clone();
        for blocks in is_zero.chunk_by(|left, right| left == right) {
            let data = rest.split_to(blocks.len() * IMAGE_BLOCK_BYTES);
            let end = offset + data.len() as u64;
            if blocks[0] {
                self.add_zeros(offset, data.len() as u64, runs);
            } else if end <= self.image_bytes {
                runs.push(Run::Data { offset, data });
            } else {
                return Err(invalid(&format!(
                    "its data up to offset {end} is beyond `image_bytes`"
                )));
            }
            offset = end;
        }
        self.next_offset = offset;
        Ok(())
    }

    fn add_zeros(&self, offset: u64, len: u64, runs: &mut Vec<Run>) {
        let len = len.min(self.image_bytes.saturating_sub(offset));
        if len > 0 {
            runs.push(Run::Zeros { offset, len });
        }
    }
}

/// Not `InvalidData`: to a manager, that means a worker that does not know the request.
fn invalid(why: &str) -> io::Error {
    io::Error::other(format!("the image is invalid: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use worker_protocol::volume::{image_record, zeros_record};

    const BLOCK: u64 = IMAGE_BLOCK_BYTES as u64;

    fn blocks(values: &[u8]) -> Vec<u8> {
        let blocks = values.iter().map(|value| [*value; IMAGE_BLOCK_BYTES]);
        blocks.flatten().collect()
    }

    fn data(block: u64, values: &[u8]) -> Run {
        Run::Data {
            offset: block * BLOCK,
            data: blocks(values).into(),
        }
    }

    fn zeros(block: u64, count: u64) -> Run {
        Run::Zeros {
            offset: block * BLOCK,
            len: count * BLOCK,
        }
    }

    #[test]
    fn a_patch_may_free_blocks_before_it_writes_earlier_ones() {
        let freed = zeros_record(8 * BLOCK..12 * BLOCK);
        let written = image_record(0, &blocks(&[1]));
        let stream = [&freed, &written, IMAGE_END].concat();

        let runs = Records::of_patch(10 * BLOCK).add(&stream, true).unwrap();

        assert_eq!(runs, [zeros(8, 2), data(0, &[1])]);
    }

    #[test]
    fn parts_may_be_cut_anywhere_and_zeros_are_told_from_data() {
        let first = image_record(BLOCK, &blocks(&[1, 2, 0, 3]));
        let second = image_record(9 * BLOCK, &blocks(&[4, 0, 0]));
        let stream = [&first, &second, IMAGE_END].concat();
        let expected = [data(1, &[1, 2]), zeros(3, 1), data(4, &[3]), data(9, &[4])];

        for part_bytes in [1, 5, 12, 4_097, stream.len()] {
            let (mut records, mut runs) = (Records::new(10 * BLOCK), Vec::new());
            for part in stream.chunks(part_bytes) {
                runs.extend(records.add(part, false).unwrap());
            }
            assert!(records.add(&[], true).unwrap().is_empty());
            assert_eq!(runs, expected);
        }
    }

    #[test]
    fn a_malformed_stream_is_refused_with_its_reason() {
        let one = image_record(BLOCK, &blocks(&[1]));
        for (stream, reason) in [
            (image_record(1, &blocks(&[1])), "whole blocks"),
            (image_record(0, &[1]), "whole blocks"),
            (image_record(0, &blocks(&[1; 513])), "longer"),
            (one.repeat(2), "does not follow"),
            (
                image_record(u64::MAX - BLOCK + 1, &blocks(&[0, 0])),
                "beyond",
            ),
            (image_record(9 * BLOCK, &blocks(&[1, 1])), "beyond"),
            ([IMAGE_END, &one].concat(), "after its end"),
            (one.clone(), "cut off"),
        ] {
            let error = Records::new(10 * BLOCK).add(&stream, true).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
}
