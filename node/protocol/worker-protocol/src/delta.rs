//! A tar archive without the file contents that the old copy of a volume has already.
//!
//! It is a sequence of records. Each has a kind (1 byte), a length (4) and a fingerprint (8),
//! little-endian. The data follows only in a [`Record::Literal`].

/// The length of a record without its data.
pub const HEADER_BYTES: usize = 13;
/// The most bytes of the archive that the [`Record::Kept`] of one part may stand for.
pub const KEPT_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record {
    /// So many bytes of the archive follow.
    Literal(u32),
    Kept(Kept),
}

/// The next contents of the current file, which the file at the same path has at the same offsets
/// in the old copy. They may end with the padding of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    pub bytes: u32,
    /// Their XXH3 hash. The import fails if the old copy has something else.
    pub fingerprint: u64,
    /// Whether the whole file is kept, with its metadata. It then takes no new space.
    pub is_whole_file: bool,
}

impl Record {
    pub fn encode(self) -> Vec<u8> {
        let (kind, bytes, fingerprint) = match self {
            Record::Literal(bytes) => (0, bytes, 0),
            Record::Kept(kept) => (
                1 + u8::from(kept.is_whole_file),
                kept.bytes,
                kept.fingerprint,
            ),
        };
        [
            &[kind][..],
            &bytes.to_le_bytes(),
            &fingerprint.to_le_bytes(),
        ]
        .concat()
    }

    /// None if the kind is unknown.
    pub fn decode(header: &[u8; HEADER_BYTES]) -> Option<Self> {
        let (kind, rest) = header.split_first()?;
        let bytes = u32::from_le_bytes(*rest.first_chunk()?);
        match kind {
            0 => Some(Record::Literal(bytes)),
            1 | 2 => Some(Record::Kept(Kept {
                bytes,
                fingerprint: u64::from_le_bytes(*rest.last_chunk()?),
                is_whole_file: *kind == 2,
            })),
            _ => None,
        }
    }
}
