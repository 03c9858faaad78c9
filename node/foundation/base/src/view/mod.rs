//! The ordered map of bytes that holds the replicated state, as a trait. The store implements
//! [`View`] for its live state and for its read-only views. A view only returns bytes; others
//! interpret them.

mod memory;
mod position;
mod writes;

pub use memory::Memory;
pub use position::{
    APPLIED_KEY, Applied, END_KEY, FORMAT, META_KEY, applied, check_format, full_hash,
    is_current_key, is_data,
};
pub use writes::{Overlay, Writes, record_hash};

use crate::feature_level;
use crate::format_version::refusal;
use bytes::{BufMut, Bytes, BytesMut};
use std::iter::Peekable;

/// Why the state could not be read. Never caused by a command. Except for [`Error::NoState`] and
/// [`Error::Shortage`], the node's store or version is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store failed.
    #[error("the store cannot be read: {why}")]
    Unreadable { why: String },
    /// The store is not corrupt, but lacks memory or file descriptors at the moment.
    #[error("the store cannot be read at the moment: {why}")]
    Shortage { why: String },
    /// The store returned something that the state machine never wrote.
    #[error("the state is corrupt: {why}")]
    Corrupt {
        /// Which record, and what is wrong with it.
        why: String,
    },
    /// Another version wrote this state, in another format. It is not corrupt.
    #[error("{}", refusal("the state", *format, *known))]
    OtherFormat {
        format: u32,
        /// The format that this version reads.
        known: u32,
    },
    /// Another version wrote an entry that this version cannot read. Skipping it would make this
    /// replica's state diverge.
    #[error(
        "entry {index} was written by version {writer}, and this manager is version {reader}: {why}; \
             run version {writer} or a newer one here"
    )]
    UnknownEntry {
        index: u64,
        /// The version that wrote it.
        writer: String,
        /// The version of this manager.
        reader: String,
        /// What cannot be read.
        why: String,
    },
    /// The state, or an entry, has a feature level that this version does not read.
    #[error("{}", feature_level::refusal(what, *level, feature_level::MIN, *level_max).unwrap_or_default())]
    FeatureLevel {
        /// What has the level.
        what: String,
        level: u32,
        /// The highest level that this version reads.
        level_max: u32,
    },
    /// The node has no state yet: it lost its disk or just joined, and the leader has not sent a
    /// snapshot.
    #[error("this node has no data yet; it is waiting for a snapshot from the leader")]
    NoState,
}

/// Formats a version number: 1002003 is 1.2.3.
fn version(number: u32) -> String {
    let (major, minor, patch) = (number / 1_000_000, number / 1_000 % 1_000, number % 1_000);
    format!("{major}.{minor}.{patch}")
}

impl Error {
    /// An entry of version `writer` that this manager of version `reader` cannot read.
    pub fn unknown_entry(index: u64, writer: u32, reader: u32, why: String) -> Self {
        let (writer, reader) = (version(writer), version(reader));
        Error::UnknownEntry {
            index,
            writer,
            reader,
            why,
        }
    }

    /// True if the store itself is broken. The next start rebuilds it.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Error::Unreadable { .. } | Error::Corrupt { .. })
    }

    pub fn corrupt(why: impl Into<String>) -> Self {
        Error::Corrupt { why: why.into() }
    }
}

/// Key and value.
pub type Record = (Bytes, Bytes);

/// Records in key order.
pub type Scan<'a> = Box<dyn Iterator<Item = Result<Record, Error>> + 'a>;

/// A key with its new value; none deletes the record.
pub type Write = (Bytes, Option<Bytes>);

/// Records of `base` as changed by `writes`. Both must be in key order.
pub fn overlay<'a>(base: Scan<'a>, writes: impl Iterator<Item = Write> + 'a) -> Scan<'a> {
    Box::new(MergedScan {
        base: base.peekable(),
        writes: writes.peekable(),
    })
}

struct MergedScan<'a, W: Iterator<Item = Write>> {
    base: Peekable<Scan<'a>>,
    writes: Peekable<W>,
}

impl<W: Iterator<Item = Write>> Iterator for MergedScan<'_, W> {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let Some((key, _)) = self.writes.peek() else {
                return self.base.next();
            };
            match self.base.peek() {
                Some(Err(_)) => return self.base.next(),
                Some(Ok((below, _))) if below < key => return self.base.next(),
                Some(Ok((below, _))) if below == key => drop(self.base.next()),
                _ => {}
            }
            if let Some((key, Some(value))) = self.writes.next() {
                return Some(Ok((key, value)));
            }
        }
    }
}

/// An ordered map of bytes that does not change while it is borrowed.
pub trait View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Records with `start <= key < end`, in key order; none if `end <= start`.
    fn scan(&self, start: &[u8], end: &[u8]) -> Scan<'_>;
}

/// A range of records: first key, and end (exclusive).
pub type Bounds = (Bytes, Bytes);

/// Builds a key from a family byte, numbers and a tail.
pub fn record_key(family: u8, numbers: &[u64], tail: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + numbers.len() * 8 + tail.len());
    out.put_u8(family);
    for number in numbers {
        out.put_u64(*number);
    }
    out.put_slice(tail);
    out.freeze()
}

/// Reads the eight-byte number at `at`; zero if it is missing (a corrupt key, which the state hash
/// detects).
pub fn number(key: &[u8], at: usize) -> u64 {
    let bytes = key.get(at..at + 8).and_then(|slice| slice.try_into().ok());
    bytes.map_or(0, u64::from_be_bytes)
}
