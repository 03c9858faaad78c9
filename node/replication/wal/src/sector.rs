//! The sector: 512 bytes that a disk writes whole or not at all.
//!
//! Every sector carries its own checksum, the number of its segment, and its position in its batch.
//! So old and new sectors can be distinguished in any mixture, without relying on the order in
//! which they were written. Pure functions over bytes.

/// Bytes of a sector. The log assumes that a disk writes one atomically.
pub(super) const SECTOR: usize = 512;
/// Bytes of a sector's header.
pub(super) const HEADER: usize = 40;
/// Payload bytes of a full sector.
pub(super) const PAYLOAD_MAX: usize = SECTOR - HEADER;
/// The version this code writes, and the newest it reads.
pub(super) const VERSION: u8 = 1;
/// Flag: the batch's payload continues in the next batch.
const CONTINUES: u8 = 1;

/// Header of a sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Number of the segment for which the sector was written.
    pub(super) segment: u64,
    pub(super) batch: u64,
    /// Every batch up to this one was synced before this one was written.
    pub(super) synced: u64,
    /// The next batch continues this one's payload.
    pub(super) continues: bool,
    /// Index of the sector in its batch.
    pub(super) index: u32,
    /// Number of sectors of the batch.
    pub(super) count: u32,
}

/// Classification of 512 bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Sector<'a> {
    /// All zeros: never written, or overwritten with zeros.
    Blank,
    /// Not zero, with a wrong checksum or an invalid header: corruption.
    Bad,
    /// Valid checksum, but of this newer format version.
    Newer(u8),
    /// Valid header and payload.
    Valid(Header, &'a [u8]),
}

/// Number of sectors for `bytes` of payload; at least one.
pub(super) fn sectors_for(bytes: usize) -> usize {
    bytes.div_ceil(PAYLOAD_MAX).max(1)
}

/// Classifies exactly one sector.
pub(super) fn classify(bytes: &[u8]) -> Sector<'_> {
    assert_eq!(bytes.len(), SECTOR, "a sector has 512 bytes");
    if bytes == [0; SECTOR] {
        return Sector::Blank;
    }
    let crc = u32_at(bytes, 0);
    if crc != crc32c::crc32c(&bytes[4..]) {
        return Sector::Bad;
    }
    if bytes[4] > VERSION {
        return Sector::Newer(bytes[4]);
    }
    let header = Header {
        segment: u64_at(bytes, 8),
        batch: u64_at(bytes, 16),
        synced: u64_at(bytes, 24),
        continues: bytes[5] & CONTINUES != 0,
        index: u32_at(bytes, 32),
        count: u32_at(bytes, 36),
    };
    let length = usize::from(u16::from_le_bytes([bytes[6], bytes[7]]));
    let sound = bytes[4] == VERSION
        && bytes[5] & !CONTINUES == 0
        && length <= PAYLOAD_MAX
        && header.index < header.count
        && header.synced < header.batch;
    if sound {
        Sector::Valid(header, &bytes[HEADER..HEADER + length])
    } else {
        Sector::Bad
    }
}

/// Appends `payload` to `out` as the sectors of one batch. `index` and `count` of `like` are
/// ignored.
pub(super) fn frame(payload: &[u8], like: Header, out: &mut Vec<u8>) {
    let count = u32::try_from(sectors_for(payload.len())).expect("a batch fits in a segment");
    for index in 0..count {
        let from = index as usize * PAYLOAD_MAX;
        let part = &payload[from..payload.len().min(from + PAYLOAD_MAX)];
        let header = Header {
            index,
            count,
            ..like
        };
        frame_sector(part, header, out);
    }
}

fn frame_sector(part: &[u8], header: Header, out: &mut Vec<u8>) {
    // `classify` takes any other sector for corruption.
    assert!(header.index < header.count && header.synced < header.batch);
    assert!(part.len() <= PAYLOAD_MAX);
    let length = u16::try_from(part.len()).expect("a part is at most one sector");
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.push(VERSION);
    out.push(if header.continues { CONTINUES } else { 0 });
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&header.segment.to_le_bytes());
    out.extend_from_slice(&header.batch.to_le_bytes());
    out.extend_from_slice(&header.synced.to_le_bytes());
    out.extend_from_slice(&header.index.to_le_bytes());
    out.extend_from_slice(&header.count.to_le_bytes());
    out.extend_from_slice(part);
    out.resize(start + SECTOR, 0);
    let crc = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Reads a little-endian number. Panics if `bytes` is too short.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a little-endian number. Panics if `bytes` is too short.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn like() -> Header {
        Header {
            segment: 3,
            batch: 9,
            synced: 7,
            continues: true,
            index: 0,
            count: 0,
        }
    }

    #[test]
    fn framed_payload_reads_back() {
        for length in [
            0,
            1,
            PAYLOAD_MAX - 1,
            PAYLOAD_MAX,
            PAYLOAD_MAX + 1,
            3 * PAYLOAD_MAX,
        ] {
            let payload: Vec<u8> = (0..length).map(|n| n as u8).collect();
            let mut out = Vec::new();
            frame(&payload, like(), &mut out);
            assert_eq!(out.len(), sectors_for(length) * SECTOR);
            let mut back = Vec::new();
            for (index, bytes) in out.chunks(SECTOR).enumerate() {
                let Sector::Valid(header, part) = classify(bytes) else {
                    panic!("not valid")
                };
                assert_eq!((header.batch, header.index as usize), (9, index));
                assert!(header.continues);
                back.extend_from_slice(part);
            }
            assert_eq!(back, payload);
        }
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let mut out = Vec::new();
        frame(b"short", like(), &mut out);
        for bit in 0..SECTOR * 8 {
            let mut bytes = out.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(classify(&bytes), Sector::Bad, "bit {bit}");
        }
    }

    #[test]
    fn zeros_are_blank_and_newer_formats_are_reported() {
        assert_eq!(classify(&[0; SECTOR]), Sector::Blank);
        let mut out = Vec::new();
        frame(b"x", like(), &mut out);
        out[4] = 2;
        let crc = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(classify(&out), Sector::Newer(2));
    }
}
