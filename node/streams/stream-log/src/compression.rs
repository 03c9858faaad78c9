//! Decompresses the records of a batch, within a limit.
//!
//! Stricter than the decoders are: a batch that one client's library refuses stops its consumers.

use crate::records::RecordsError;
use flate2::bufread::GzDecoder;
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

const LZ4_SIGNATURE: &[u8] = b"\x04\x22\x4d\x18";

/// How the Java client begins snappy data: a signature and two version numbers. Then come blocks,
/// each after its length. Other clients write a single block without all this.
const SNAPPY_SIGNATURE: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_BYTES: usize = 16;

/// The original of `bytes`, at most `bytes_max` long.
pub(crate) fn open(codec: i16, bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    match codec {
        GZIP => open_gzip(bytes, bytes_max),
        SNAPPY => open_snappy(bytes, bytes_max),
        LZ4 => open_lz4(bytes, bytes_max),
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

fn check_end(rest: &[u8]) -> Result<(), RecordsError> {
    if !rest.is_empty() {
        return Err(failed("trailing bytes after the compressed data"));
    }
    Ok(())
}

/// One member: librdkafka ignores further ones.
fn open_gzip(mut bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    let out = read(GzDecoder::new(&mut bytes), bytes_max)?;
    check_end(bytes).map(|()| out)
}

fn open_lz4(bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    check_end(after_lz4_frame(bytes).ok_or_else(|| failed("the LZ4 frame is incomplete"))?)?;
    let (mut decoder, mut out) = (FrameDecoder::new(bytes), Vec::new());
    // The decoder also stops at an empty block.
    while !decoder.get_ref().is_empty() {
        out.extend(read(&mut decoder, bytes_max - out.len())?);
    }
    Ok(out)
}

/// What follows the first frame. The decoder would accept the legacy format, and a missing end.
fn after_lz4_frame(bytes: &[u8]) -> Option<&[u8]> {
    let (flags, rest) = bytes.strip_prefix(LZ4_SIGNATURE)?.split_first()?;
    let optional = |bit: u8, length: usize| usize::from((flags >> bit) & 1) * length;
    let (size, dictionary) = (optional(3, 8), optional(0, 4));
    let (block_checksum, checksum) = (optional(4, 4), optional(2, 4));
    let mut rest = rest.get(2 + size + dictionary..)?;
    loop {
        let (length, block) = rest.split_first_chunk()?;
        match u32::from_le_bytes(*length) {
            0 => return block.get(checksum..),
            length => rest = block.get((length & 0x7fff_ffff) as usize + block_checksum..)?,
        }
    }
}

/// Not as a stream: that would fill the window of the frame, up to 128 MiB, before its first byte.
fn open_zstd(mut bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, RecordsError> {
    let mut out = Vec::new();
    for _ in 0..ZSTD_FRAMES_MAX {
        let (mut decoder, left) = (ZstdDecoder::new(), bytes_max - out.len());
        // The flags after the signature: a field for the size, or a single segment.
        let has_size = bytes.get(4).is_some_and(|flags| flags & 0xe0 != 0);
        decoder.init(&mut bytes).map_err(failed)?;
        let decoded = decoder.decode_blocks(&mut bytes, BlockDecodingStrategy::UptoBytes(left + 1));
        if !decoded.map_err(failed)? || decoder.can_collect() > left {
            return Err(RecordsError::TooLong);
        }
        if has_size && decoder.content_size() != decoder.can_collect() as u64 {
            return Err(failed("the size of a frame is wrong"));
        }
        decoder.collect_to_writer(&mut out).map_err(failed)?;
        let checksum = decoder.get_checksum_from_data();
        if checksum.is_some() && checksum != decoder.get_calculated_checksum() {
            return Err(failed("the checksum of a frame is wrong"));
        }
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
    check_end(rest).map(|()| out)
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
    fn data_that_some_clients_cannot_read_is_refused() {
        let [gzip, lz4, mut zstd] = [GZIP, LZ4, ZSTD].map(|codec| compress(codec, b"x"));
        *zstd.last_mut().unwrap() ^= 1;
        let sized = |size| vec![0x28, 0xb5, 0x2f, 0xfd, 0x20, size, 9, 0, 0, b'x'];
        assert_eq!(open(ZSTD, &sized(1), 9).unwrap(), b"x");
        for (name, codec, bytes) in [
            ("two members", GZIP, gzip.repeat(2)),
            ("two frames", LZ4, lz4.repeat(2)),
            ("no end", LZ4, lz4[..lz4.len() - 4].to_vec()),
            ("legacy", LZ4, b"\x02\x21\x4c\x18\x02\0\0\0\x10x".to_vec()),
            ("rest", SNAPPY, [SNAPPY_SIGNATURE, &[0; 10]].concat()),
            ("checksum", ZSTD, zstd),
            ("size", ZSTD, sized(2)),
        ] {
            assert!(open(codec, &bytes, 9).is_err(), "{name}");
        }
    }

    #[test]
    fn lz4_may_have_a_size_and_checksums() {
        let info = lz4_flex::frame::FrameInfo::new().content_size(Some(1));
        let info = info.block_checksums(true).content_checksum(true);
        let mut out = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
        out.write_all(b"x").unwrap();
        assert_eq!(open(LZ4, &out.finish().unwrap(), 1).unwrap(), b"x");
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
