//! The anchor: a small file next to the segments that records which segments must exist.
//!
//! Sectors prove what is present; the anchor proves what must be present. Without it, a directory
//! that lost its newest segments would look like a shorter, healthy log. The file has two slots,
//! which get new claims alternately. An older claim is weaker but never false: it requires segments
//! that existed and batches that were synced. A bad sector makes a whole page unreadable, so a
//! second page has a copy of both slots. It is corruption only if no slot is intact.

use super::disk::{Dir, FileHandle, PAGE_BYTES};
use super::sector::{SECTOR, u64_at};
use super::{Error, sector};
use base::disk_error::is_unreadable;
use std::io;

const NAME: &str = "anchor";
/// Name of the file until it is complete and durable.
const TEMPORARY: &str = "anchor.tmp";
/// First bytes of a slot; the format version follows.
const MAGIC: &[u8; 7] = b"swanchr";

/// Which segments and batches must exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    /// Sequence number; the claim with the greatest one is the newest.
    pub(super) sequence: u64,
    /// Oldest live segment. Files with smaller numbers are leftovers of trimming.
    pub(super) first_segment: u64,
    /// First batch of `first_segment`.
    pub(super) first_batch: u64,
    /// Newest segment that holds a synced batch; zero for none.
    pub(super) newest_segment: u64,
    /// Every batch up to this one was synced when the claim was written.
    pub(super) synced: u64,
    /// Length of the file of `newest_segment`, bytes.
    pub(super) newest_bytes: u64,
}

impl Claim {
    /// The claim of a new log: no segment yet, and batch 1 will start segment 1.
    fn new_log() -> Self {
        Claim {
            sequence: 1,
            first_segment: 1,
            first_batch: 1,
            ..Claim::default()
        }
    }

    fn encode(&self) -> [u8; SECTOR] {
        let mut slot = [0; SECTOR];
        slot[4..11].copy_from_slice(MAGIC);
        slot[11] = sector::VERSION;
        let numbers = [
            self.sequence,
            self.first_segment,
            self.first_batch,
            self.newest_segment,
            self.synced,
            self.newest_bytes,
        ];
        for (place, number) in numbers.iter().enumerate() {
            slot[16 + 8 * place..24 + 8 * place].copy_from_slice(&number.to_le_bytes());
        }
        let crc = crc32c::crc32c(&slot[4..]);
        slot[..4].copy_from_slice(&crc.to_le_bytes());
        slot
    }

    /// The claim in a slot; `None` if the slot is blank or corrupt.
    fn decode(slot: &[u8]) -> Result<Option<Self>, Error> {
        if sector::u32_at(slot, 0) != crc32c::crc32c(&slot[4..]) || &slot[4..11] != MAGIC {
            return Ok(None);
        }
        if slot[11] > sector::VERSION {
            return Err(Error::NewerVersion {
                file: NAME.to_owned(),
                version: slot[11],
            });
        }
        Ok(Some(Claim {
            sequence: u64_at(slot, 16),
            first_segment: u64_at(slot, 24),
            first_batch: u64_at(slot, 32),
            newest_segment: u64_at(slot, 40),
            synced: u64_at(slot, 48),
            newest_bytes: u64_at(slot, 56),
        }))
    }
}

/// Result of reading the anchor file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnchorFile {
    /// The file does not exist.
    Missing,
    /// The file exists, but no slot is readable.
    Unreadable,
    /// The newest readable claim.
    Claim(Claim),
}

/// Reads the anchor of `dir`. Changes nothing.
pub(super) fn read(dir: &Dir) -> Result<AnchorFile, Error> {
    let Some(opened) = dir.file(NAME, false).transpose() else {
        return Ok(AnchorFile::Missing);
    };
    let mut bytes = Vec::new();
    match opened.and_then(|file| file.read_all(&mut bytes)) {
        Err(error) if is_unreadable(&error) => return Ok(AnchorFile::Unreadable),
        other => other.map_err(Error::reading("the anchor"))?,
    }
    let mut newest = AnchorFile::Unreadable;
    let pages = bytes.chunks(PAGE_BYTES).take(2);
    for slot in pages.flat_map(|page| page.as_chunks::<SECTOR>().0.iter().take(2)) {
        if let Some(claim) = Claim::decode(slot)? {
            newest = match newest {
                AnchorFile::Claim(other) if other.sequence > claim.sequence => newest,
                _ => AnchorFile::Claim(claim),
            };
        }
    }
    Ok(newest)
}

/// Two equal pages that begin with the slots: `newest` in its own, and `other` in the other one.
fn contents(newest: &Claim, other: &Claim) -> Vec<u8> {
    let slots = match newest.sequence % 2 {
        0 => [newest.encode(), other.encode()],
        _ => [other.encode(), newest.encode()],
    };
    let mut page = slots.concat();
    page.resize(PAGE_BYTES, 0);
    page.repeat(2)
}

#[derive(Debug)]
pub(super) struct Anchor {
    file: FileHandle,

    /// The newest claim in the file.
    claim: Claim,
}

impl Anchor {
    /// Creates the anchor of a new log, durably.
    pub(super) fn create(dir: &Dir) -> io::Result<Self> {
        let file = dir.create(TEMPORARY)?;
        let claim = Claim::new_log();
        file.write_at(&contents(&claim, &claim), 0)?;
        file.sync_all()?;
        dir.rename(TEMPORARY, NAME)?;
        dir.sync()?;

        Ok(Anchor { file, claim })
    }

    /// Opens the existing anchor, whose newest claim is `claim`.
    pub(super) fn open(dir: &Dir, claim: Claim) -> io::Result<Self> {
        let file = dir.file(NAME, true)?.ok_or(io::ErrorKind::NotFound)?;

        Ok(Anchor { file, claim })
    }

    pub(super) fn claim(&self) -> Claim {
        self.claim
    }

    /// Overwrites the older of the two slots with `claim` (the sequence number is set here) and
    /// syncs. Writes whole pages, as an unreadable one requires; the other slot stays the same.
    pub(super) fn write(&mut self, claim: Claim) -> io::Result<()> {
        let sequence = self.claim.sequence + 1;
        let claim = Claim { sequence, ..claim };
        let contents = contents(&claim, &self.claim);
        self.file.write_at(&contents, 0)?;
        self.file.sync()?;
        self.claim = claim;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_with_a_wrong_checksum_is_no_claim() {
        let mut slot = Claim::new_log().encode();
        assert!(matches!(Claim::decode(&slot), Ok(Some(_))));
        slot[24] ^= 1;
        assert!(matches!(Claim::decode(&slot), Ok(None)));
    }

    #[test]
    fn a_claim_is_in_the_slot_of_its_sequence_number() {
        let claim = |sequence| Claim {
            sequence,
            ..Claim::new_log()
        };
        for (newest, slots) in [(2, [2, 1]), (3, [2, 3])] {
            let file = contents(&claim(newest), &claim(newest - 1));
            let expected = slots.map(|sequence| claim(sequence).encode()).concat();
            assert_eq!(file[..2 * SECTOR], expected);
        }
    }
}
