//! Decompresses the records of a batch, within a limit.

use crate::records::RecordsError;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder as ZstdDecoder};
use std::io::{Read, Write};

pub(crate) const GZIP: i16 = 1;
const SNAPPY: i16 = 2;
const LZ4: i16 = 3;
const ZSTD: i16 = 4;
/// Each frame costs a new decoder. Clients write one.
const ZSTD_FRAMES_MAX: usize = 1_024;

/// How the Java client begins snappy data: a signature and two version numbers. Then come blocks,
/// each after its length. Other clients write a single block without all this.
const SNAPPY_SIGNATURE: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_BYTES: usize = 16;

/// The original of `bytes`, at most `bytes_max` long.
pub(crate) fn open(codec: i16, bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    match codec {
        GZIP => read(MultiGzDecoder::new(bytes), bytes_max),
        SNAPPY => open_snappy(bytes, bytes_max),
        LZ4 => read(FrameDecoder::new(bytes), bytes_max),
        ZSTD => open_zstd(bytes, bytes_max),
        _ => Err(failed(format!("codec {codec} is unknown"))),
    }
}

/// Compresses with gzip, which every client reads.
pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut out = GzEncoder::new(Vec::new(), flate2::Compression::default());
    let written = out.write_all(bytes).and_then(|()| out.finish());
    written.expect("writing to memory does not fail")
}

fn failed(reason: impl ToString) -> RecordsError {
    RecordsError::Compression(reason.to_string())
}

fn read(reader: impl Read, bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    let mut out = Vec::new();
    let mut reader = reader.take(bytes_max as u64 + 1);
    reader.read_to_end(&mut out).map_err(failed)?;
    if out.len() <= bytes_max {
        Ok(out)
    } else {
        Err(RecordsError::TooLong)
    }
}

/// Not as a stream: that would fill the window of the frame, up to 128 MiB, before its first byte.
fn open_zstd(mut bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    let mut out = Vec::new();
    for _ in 0..ZSTD_FRAMES_MAX {
        let (mut decoder, left) = (ZstdDecoder::new(), bytes_max - out.len());
        decoder.init(&mut bytes).map_err(failed)?;
        let decoded = decoder.decode_blocks(&mut bytes, BlockDecodingStrategy::UptoBytes(left + 1));
        if !decoded.map_err(failed)? || decoder.can_collect() > left {
            return Err(RecordsError::TooLong);
        }
        decoder.collect_to_writer(&mut out).map_err(failed)?;
        if bytes.is_empty() {
            return Ok(out);
        }
    }
    Err(failed("there are too many frames"))
}

fn open_snappy(bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    let mut out = Vec::new();
    if !bytes.starts_with(SNAPPY_SIGNATURE) {
        open_snappy_block(bytes, bytes_max, &mut out)?;
        return Ok(out);
    }
    let mut rest = bytes.get(SNAPPY_HEADER_BYTES..).unwrap_or_default();
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_be_bytes(*length) as usize;
        let block = after.split_at_checked(length);
        let (block, after) = block.ok_or_else(|| failed("a block is incomplete"))?;
        open_snappy_block(block, bytes_max, &mut out)?;
        rest = after;
    }
    Ok(out)
}

fn open_snappy_block(
    block: &[u8],
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), RecordsError> {
    let start = out.len();
    let length = snap::raw::decompress_len(block).map_err(failed)?;
    if length > bytes_max - start {
        return Err(RecordsError::TooLong);
    }
    out.resize(start + length, 0);
    let mut decoder = snap::raw::Decoder::new();
    decoder
        .decompress(block, &mut out[start..])
        .map_err(failed)?;
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    pub(crate) fn compress(codec: i16, bytes: &[u8]) -> Vec<u8> {
        let snappy = |bytes: &[u8]| snap::raw::Encoder::new().compress_vec(bytes).unwrap();
        match codec {
            GZIP => gzip(bytes),
            SNAPPY => snappy(bytes),
            LZ4 => {
                let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
                out.write_all(bytes).unwrap();
                out.finish().unwrap()
            }
            _ => compress_to_vec(bytes, CompressionLevel::Fastest),
        }
    }

    #[test]
    fn every_codec_is_opened_within_its_limit() {
        let bytes = b"seaworthy ".repeat(1_000);
        for codec in [GZIP, SNAPPY, LZ4, ZSTD] {
            let packed = compress(codec, &bytes);
            assert!(packed.len() < bytes.len());
            assert_eq!(open(codec, &packed, bytes.len()).as_ref(), Ok(&bytes));
            let short = open(codec, &packed, bytes.len() - 1);
            assert_eq!(short, Err(RecordsError::TooLong), "codec {codec}");
            let torn = open(codec, &packed[..packed.len() / 2], bytes.len());
            assert!(matches!(torn, Err(RecordsError::Compression(_))), "{codec}");
        }
    }

    #[test]
    fn snappy_of_the_java_client_has_blocks() {
        let mut framed = SNAPPY_SIGNATURE.to_vec();
        framed.extend([0, 0, 0, 1, 0, 0, 0, 1]);
        for part in [&b"one "[..], b"two"] {
            let block = compress(SNAPPY, part);
            framed.extend(u32::try_from(block.len()).unwrap().to_be_bytes());
            framed.extend(block);
        }
        assert_eq!(open(SNAPPY, &framed, 7).unwrap(), b"one two");
        assert_eq!(open(SNAPPY, &framed, 6), Err(RecordsError::TooLong));
    }
}
