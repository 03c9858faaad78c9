//! The archive of topics: the records after a backup, in one object for all partitions at a time.
//!
//! ```text
//! part   = pieces (batches), cut (protobuf; optional), contents (protobuf), footer
//! footer = length of the contents u32, crc32c of the name and the contents u32, "SEARECS" 0x01
//! ```
//!
//! Numbers are little-endian. A restore ends at a [`Cut`]. It takes the pieces by their offsets, so
//! parts may overlap, and they continue any backup. `tail` does that.

mod tail;

pub(crate) use tail::{Tail, TailReader};

use crate::Error;
use crate::topics::Definition;
use base::types::{ClusterId, Index};
use bytes::Bytes;
use futures::StreamExt;
use prost::Message;
use rt::storage::{Object, Storage};
use std::collections::BTreeMap;
use std::ops::Range;
use stream::backup::Checkpoint;

const SUFFIX: &str = ".records";
/// The last bytes of every part; the last one is the version.
const MAGIC: [u8; 8] = *b"SEARECS\x01";
const FOOTER_BYTES: usize = 16;
/// Bytes at the end of a part that usually have its contents.
const END_BYTES: u64 = 8 << 10;

/// The ends of all archived partitions, and the committed offsets. No transaction is committed in
/// a partition unless the checkpoint of the offsets has that decision.
#[derive(Clone, PartialEq, Message)]
pub struct Cut {
    #[prost(message, repeated, tag = "1")]
    pub topics: Vec<Definition>,
    #[prost(message, repeated, tag = "2")]
    pub partitions: Vec<CutPartition>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CutPartition {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// Without its history.
    #[prost(message, required, tag = "3")]
    pub checkpoint: Checkpoint,
}

/// What the name of a part says. Later parts of a cluster are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartName {
    pub cluster: ClusterId,
    /// The last entry of the log, asked after the ends of the partitions. So a backup with a later
    /// entry has all records of the part.
    pub entry: Index,
    /// Counts the parts: clocks may be wrong.
    pub number: u64,
    /// When the ends were known, milliseconds since the Unix epoch.
    pub time_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Contents {
    #[prost(message, repeated, tag = "1")]
    pieces: Vec<Piece>,
    #[prost(message, optional, tag = "2")]
    cut: Option<Span>,
    /// The topics that the cut has whole. It lacks the partitions that are being restored.
    #[prost(string, repeated, tag = "3")]
    topics: Vec<String>,
    /// The cut has all records that were acknowledged before this time.
    #[prost(uint64, tag = "4")]
    started_ms: u64,
}

/// The batches of a partition with the offsets `first..next`. They have all tombstones and markers.
#[derive(Clone, Copy, PartialEq, Message)]
struct Piece {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(int64, tag = "2")]
    first: i64,
    #[prost(int64, tag = "3")]
    next: i64,
    /// Records before this offset may have superseded some of them.
    #[prost(int64, tag = "4")]
    compacted_max: i64,
    #[prost(message, required, tag = "5")]
    span: Span,
}

/// Bytes in a part.
#[derive(Clone, Copy, PartialEq, Message)]
struct Span {
    #[prost(uint64, tag = "1")]
    at: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    #[prost(fixed32, tag = "3")]
    checksum: u32,
}

impl Cut {
    fn whole_topics(&self) -> Vec<String> {
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        for partition in &self.partitions {
            *counts.entry(&partition.topic).or_default() += 1;
        }
        let whole = self
            .topics
            .iter()
            .filter(|topic| counts.get(&*topic.name) == Some(&topic.partitions));
        whole.map(|topic| topic.name.clone()).collect()
    }
}

impl PartName {
    fn parse(name: &str) -> Option<PartName> {
        let mut words = name.strip_suffix(SUFFIX)?.split('-');
        let parsed = PartName {
            cluster: ClusterId(u64::from_str_radix(words.next()?, 16).ok()?),
            entry: Index(words.next()?.parse().ok()?),
            number: words.next()?.parse().ok()?,
            time_ms: words.next()?.parse().ok()?,
        };
        (parsed.object() == name).then_some(parsed)
    }

    fn object(self) -> String {
        let PartName {
            cluster,
            entry,
            number,
            time_ms,
        } = self;
        format!("{cluster}-{:020}-{number:010}-{time_ms}{SUFFIX}", entry.0)
    }

    fn damaged(self, why: impl std::fmt::Display) -> Error {
        Error::Corrupt {
            name: self.object(),
            why: format!("{why}; without this object, topics are restored up to the one before"),
        }
    }

    fn checksum(self, contents: &[u8]) -> [u8; 4] {
        crc32c::crc32c_append(crc32c::crc32c(self.object().as_bytes()), contents).to_le_bytes()
    }

    async fn read(self, storage: &Storage, span: Span) -> Result<Bytes, Error> {
        let range = span.at..span.at.saturating_add(span.bytes);
        let bytes = storage.read(&self.object(), range).await?;
        if crc32c::crc32c(&bytes) != span.checksum {
            return Err(self.damaged("checksum mismatch"));
        }
        Ok(bytes)
    }

    /// `bytes` is the length of the object.
    async fn read_contents(self, storage: &Storage, bytes: u64) -> Result<Contents, Error> {
        let incomplete = || self.damaged("it has no valid record archive footer (version 1)");
        if bytes == 0 {
            return Err(incomplete());
        }
        let name = self.object();
        let end = storage
            .read(&name, bytes.saturating_sub(END_BYTES)..bytes)
            .await?;
        let split = end.split_last_chunk::<FOOTER_BYTES>();
        let (rest, footer) = split
            .filter(|(_, footer)| footer[8..] == MAGIC)
            .ok_or_else(incomplete)?;
        let length = u32::from_le_bytes([footer[0], footer[1], footer[2], footer[3]]);
        let encoded = match rest.len().checked_sub(length as usize) {
            Some(at) => end.slice(at..rest.len()),
            None => {
                let last = bytes - FOOTER_BYTES as u64;
                let first = last.checked_sub(length.into()).ok_or_else(incomplete)?;
                storage.read(&name, first..last).await?
            }
        };
        if footer[4..8] != self.checksum(&encoded) {
            return Err(self.damaged("checksum mismatch"));
        }
        Contents::decode(encoded).map_err(|error| self.damaged(error))
    }
}

/// The pieces that are not stored yet.
#[derive(Default)]
pub struct PartWriter {
    batches: Vec<u8>,
    pieces: Vec<Piece>,
}

impl PartWriter {
    /// Length of the pieces.
    pub fn bytes(&self) -> usize {
        self.batches.len()
    }

    /// Adds the `batches` with `offsets`, from a replica that was compacted at most up to
    /// `compacted_max`.
    pub fn add(&mut self, group: u64, offsets: Range<i64>, compacted_max: i64, batches: &[u8]) {
        self.pieces.push(Piece {
            group,
            first: offsets.start,
            next: offsets.end,
            compacted_max,
            span: append(&mut self.batches, batches),
        });
    }

    /// Stores the pieces, and a cut with the time at which it was begun. After an error, the writer
    /// still has the pieces.
    pub async fn store(
        &mut self,
        storage: &Storage,
        name: PartName,
        cut: Option<(&Cut, u64)>,
    ) -> Result<(), Error> {
        let mut object = self.batches.clone();
        let mut contents = Contents {
            pieces: self.pieces.clone(),
            ..Contents::default()
        };
        if let Some((cut, started_ms)) = cut {
            contents.cut = Some(append(&mut object, &cut.encode_to_vec()));
            contents.topics = cut.whole_topics();
            contents.started_ms = started_ms;
        }
        let contents = contents.encode_to_vec();
        let length = u32::try_from(contents.len()).expect("a part is far shorter than 4 GiB");
        object.extend_from_slice(&contents);
        object.extend(length.to_le_bytes());
        object.extend(name.checksum(&contents));
        object.extend(MAGIC);
        let content = futures::stream::iter([Ok(Bytes::from(object))]);
        storage.put(&name.object(), content.boxed()).await?;
        *self = PartWriter::default();
        Ok(())
    }
}

fn append(object: &mut Vec<u8>, bytes: &[u8]) -> Span {
    let at = object.len() as u64;
    object.extend_from_slice(bytes);
    Span {
        at,
        bytes: bytes.len() as u64,
        checksum: crc32c::crc32c(bytes),
    }
}

/// The parts of all clusters with their lengths: by cluster, oldest first.
pub async fn list_parts(storage: &Storage) -> Result<Vec<(PartName, u64)>, Error> {
    let parse = |object: Object| Some((PartName::parse(&object.name)?, object.bytes));
    Ok(storage
        .list()
        .await?
        .into_iter()
        .filter_map(parse)
        .collect())
}

/// Removes the parts whose records are in the backup with the last entry `before`.
pub(crate) async fn remove_before(
    storage: &Storage,
    cluster: ClusterId,
    before: Index,
) -> Result<(), Error> {
    for (part, _) in list_parts(storage).await? {
        if part.cluster == cluster && part.entry < before {
            storage.delete(&part.object()).await?;
        }
    }
    Ok(())
}
