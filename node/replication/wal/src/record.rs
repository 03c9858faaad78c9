//! Records of the log and their encoding: length, checksum, kind, group, body.
//!
//! Decoding is bounded: each length is checked against the available bytes before it is used, and
//! no input causes a panic. An unknown kind or field is an error, because a new kind comes with a
//! new format version.

use super::sector::u32_at;
use base::types::{ClusterId, GroupId, Incarnation, Index, NodeId, Term};
use bytes::Bytes;
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub index: Index,
    /// Term of the leader that created it.
    pub term: Term,
    /// Type of the data, as numbered by the caller (raft-rs: normal, configuration change).
    pub kind: u8,
    /// Opaque data of the proposer.
    pub context: Bytes,
    pub data: Bytes,
}

impl Entry {
    /// Bytes of its data and context.
    pub(super) fn payload_bytes(&self) -> u64 {
        (self.data.len() + self.context.len()) as u64
    }
}

/// A member's Raft hard state in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: Term,
    /// The member that got this node's vote in `term`; zero for none.
    pub vote: NodeId,
    pub commit: Index,
}

/// Where a group's newest snapshot ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMark {
    pub index: Index,
    pub term: Term,
}

/// Identity of the data directory. The newest record counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Genesis {
    /// The cluster; zero before it is created.
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    /// Incarnation of the data directory.
    pub incarnation: Incarnation,
    /// More data of the caller, in the caller's encoding.
    pub extra: Bytes,
}

/// One record of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Identity of the data directory.
    Genesis(Genesis),
    /// Entries with consecutive indexes. They replace all entries of the group from the first index
    /// on.
    Entries {
        group: GroupId,
        /// The entries, at least one.
        entries: Vec<Entry>,
    },
    HardState {
        group: GroupId,
        state: HardState,
    },
    /// A durable snapshot file covers the group's log up to this mark. A log that is shorter, or
    /// has another term there, restarts after the mark.
    SnapshotMark {
        group: GroupId,
        mark: SnapshotMark,
    },
    /// The group's log is empty from here on. The log writes this record itself, before a mark that
    /// empties a group, because replaying a trimmed log could not detect that.
    Restart {
        group: GroupId,
    },
    /// The group no longer exists on this node: all earlier records of it are void.
    Removal {
        group: GroupId,
    },
    /// A comment for people. Has no effect.
    Note(String),
}

impl fmt::Display for Record {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Record::Genesis(genesis) => write!(
                out,
                "genesis: cluster {}, node {}, incarnation {}, {} extra bytes",
                genesis.cluster_id,
                genesis.node_id,
                genesis.incarnation,
                genesis.extra.len()
            ),
            Record::Entries { group, entries } => {
                let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
                let first = entries.first().cloned().unwrap_or_default();
                let last = entries.last().cloned().unwrap_or_default();
                write!(out, "{group}: entries {}..={} ", first.index, last.index)?;
                write!(out, "(terms {}..={}, {bytes} bytes)", first.term, last.term)
            }
            Record::HardState { group, state } => write!(
                out,
                "{group}: hard state term {}, vote {}, commit {}",
                state.term, state.vote, state.commit
            ),
            Record::SnapshotMark { group, mark } => write!(
                out,
                "{group}: snapshot through {} (term {})",
                mark.index, mark.term
            ),
            Record::Restart { group } => write!(out, "{group}: log restarted"),
            Record::Removal { group } => write!(out, "{group}: removed"),
            Record::Note(text) => write!(out, "note: {text}"),
        }
    }
}

const GENESIS: u8 = 1;
const ENTRIES: u8 = 2;
const HARD_STATE: u8 = 3;
const SNAPSHOT_MARK: u8 = 4;
const NOTE: u8 = 5;
const RESTART: u8 = 6;
const REMOVAL: u8 = 7;
/// Bytes before a record: length and checksum.
const HEAD_BYTES: usize = 8;
/// Fewest bytes of an encoded entry: term, kind and two lengths.
const ENTRY_MIN: usize = 4;

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("a record is truncated")]
    Short,
    #[error("a record's checksum does not match")]
    Checksum,
    /// This version does not know the kind.
    #[error("unknown record kind {0}")]
    Kind(u8),
    #[error("a record is malformed: {0}")]
    Malformed(&'static str),
}

/// Appends `record` to `out`. Fails, leaving `out` unchanged, if the record is too long for its
/// length field.
pub fn encode(record: &Record, out: &mut Vec<u8>) -> Result<(), DecodeError> {
    let start = out.len();
    out.extend_from_slice(&[0; HEAD_BYTES]);
    encode_body(record, out);
    let Ok(length) = u32::try_from(out.len() - start - HEAD_BYTES) else {
        out.truncate(start);
        return Err(DecodeError::Malformed("longer than 4 GiB"));
    };
    let crc = crc32c::crc32c(&out[start + HEAD_BYTES..]);
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    out[start + 4..start + HEAD_BYTES].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

fn encode_body(record: &Record, out: &mut Vec<u8>) {
    match record {
        Record::Genesis(genesis) => {
            out.push(GENESIS);
            put_varint(out, 0);
            put_varint(out, genesis.cluster_id.0);
            put_varint(out, genesis.node_id.0);
            put_varint(out, genesis.incarnation.0);
            put_bytes(out, &genesis.extra);
        }
        Record::Entries { group, entries } => {
            out.push(ENTRIES);
            put_varint(out, group.0);
            put_varint(out, entries.first().map_or(0, |entry| entry.index.0));
            put_varint(out, entries.len() as u64);
            for entry in entries {
                put_varint(out, entry.term.0);
                out.push(entry.kind);
                put_bytes(out, &entry.context);
                put_bytes(out, &entry.data);
            }
        }
        Record::HardState { group, state } => {
            out.push(HARD_STATE);
            put_varint(out, group.0);
            put_varint(out, state.term.0);
            put_varint(out, state.vote.0);
            put_varint(out, state.commit.0);
        }
        Record::SnapshotMark { group, mark } => {
            out.push(SNAPSHOT_MARK);
            put_varint(out, group.0);
            put_varint(out, mark.index.0);
            put_varint(out, mark.term.0);
        }
        Record::Restart { group } => {
            out.push(RESTART);
            put_varint(out, group.0);
        }
        Record::Removal { group } => {
            out.push(REMOVAL);
            put_varint(out, group.0);
        }
        Record::Note(text) => {
            out.push(NOTE);
            put_varint(out, 0);
            put_bytes(out, text.as_bytes());
        }
    }
}

/// Decodes all records in `bytes`, which must hold nothing else. Entries share the memory of
/// `bytes`.
pub fn decode(bytes: Bytes) -> Result<Vec<Record>, DecodeError> {
    let mut rest = bytes;
    let mut records = Vec::new();
    while !rest.is_empty() {
        if rest.len() < HEAD_BYTES {
            return Err(DecodeError::Short);
        }
        let length = usize::try_from(u32_at(&rest, 0)).map_err(|_| DecodeError::Short)?;
        let crc = u32_at(&rest, 4);
        if rest.len() - HEAD_BYTES < length {
            return Err(DecodeError::Short);
        }
        let mut body = rest.split_to(HEAD_BYTES + length);
        body = body.split_off(HEAD_BYTES);
        if crc32c::crc32c(&body) != crc {
            return Err(DecodeError::Checksum);
        }
        records.push(decode_body(body)?);
    }
    Ok(records)
}

/// Panics unless recovery would read `records` from `payload`.
pub(super) fn check_round_trip(records: &[Record], payload: &[u8]) {
    let read = decode(payload.to_vec().into()).expect("an encoded batch can be decoded");
    let is_given = |record: &&Record| !matches!(record, Record::Restart { .. });
    assert!(
        read.iter()
            .filter(is_given)
            .eq(records.iter().filter(is_given))
    );
}

fn decode_body(body: Bytes) -> Result<Record, DecodeError> {
    let mut from = Reader(body);
    let kind = from.byte()?;
    let group = GroupId(from.varint()?);
    let record = match kind {
        GENESIS => Record::Genesis(Genesis {
            cluster_id: ClusterId(from.varint()?),
            node_id: NodeId(from.varint()?),
            incarnation: Incarnation(from.varint()?),
            extra: from.bytes()?,
        }),
        ENTRIES => Record::Entries {
            group,
            entries: decode_entries(&mut from)?,
        },
        HARD_STATE => Record::HardState {
            group,
            state: HardState {
                term: Term(from.varint()?),
                vote: NodeId(from.varint()?),
                commit: Index(from.varint()?),
            },
        },
        SNAPSHOT_MARK => Record::SnapshotMark {
            group,
            mark: SnapshotMark {
                index: Index(from.varint()?),
                term: Term(from.varint()?),
            },
        },
        RESTART => Record::Restart { group },
        REMOVAL => Record::Removal { group },
        NOTE => Record::Note(
            String::from_utf8(from.bytes()?.to_vec())
                .map_err(|_| DecodeError::Malformed("a note is not valid UTF-8"))?,
        ),
        other => return Err(DecodeError::Kind(other)),
    };
    if !from.0.is_empty() {
        return Err(DecodeError::Malformed("bytes after the last field"));
    }
    Ok(record)
}

fn decode_entries(from: &mut Reader) -> Result<Vec<Entry>, DecodeError> {
    let first = from.varint()?;
    let count = usize::try_from(from.varint()?).map_err(|_| DecodeError::Short)?;
    // Check the count against the available bytes before reserving memory.
    if count > from.0.len() / ENTRY_MIN {
        return Err(DecodeError::Short);
    }
    if count == 0 || first == 0 || first.checked_add(count as u64).is_none() {
        return Err(DecodeError::Malformed("invalid range of entries"));
    }
    let mut entries = Vec::with_capacity(count);
    for offset in 0..count as u64 {
        entries.push(Entry {
            index: Index(first + offset),
            term: Term(from.varint()?),
            kind: from.byte()?,
            context: from.bytes()?,
            data: from.bytes()?,
        });
    }
    Ok(entries)
}

/// Appends a number as a varint: 7 bits per byte, lowest first.
fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads fields from the front of a record.
struct Reader(Bytes);

impl Reader {
    fn byte(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.0.first().ok_or(DecodeError::Short)?;
        self.0 = self.0.slice(1..);
        Ok(byte)
    }

    fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0_u64;
        for (place, byte) in self.0.iter().copied().enumerate().take(10) {
            if place == 9 && byte > 1 {
                break;
            }
            number |= u64::from(byte & 0x7f) << (7 * place);
            if byte < 0x80 {
                self.0 = self.0.slice(place + 1..);
                return Ok(number);
            }
        }
        Err(DecodeError::Malformed("a number is too long"))
    }

    fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = usize::try_from(self.varint()?).map_err(|_| DecodeError::Short)?;
        if length > self.0.len() {
            return Err(DecodeError::Short);
        }
        Ok(self.0.split_to(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..max).prop_map(Bytes::from)
    }

    fn entries() -> impl Strategy<Value = Record> {
        let entry = (any::<u64>(), any::<u8>(), bytes(20), bytes(600));
        let many = proptest::collection::vec(entry, 1..8);
        (any::<u64>(), 1..u64::MAX - 100, many).prop_map(|(group, first, many)| Record::Entries {
            group: GroupId(group),
            entries: (first..)
                .zip(many)
                .map(|(index, (term, kind, context, data))| Entry {
                    index: Index(index),
                    term: Term(term),
                    kind,
                    context,
                    data,
                })
                .collect(),
        })
    }

    fn record() -> impl Strategy<Value = Record> {
        let numbers = (any::<u64>(), any::<u64>(), any::<u64>(), any::<u64>());
        prop_oneof![
            entries(),
            (any::<u64>(), any::<u64>(), any::<u64>(), bytes(50)).prop_map(
                |(cluster, node, incarnation, extra)| Record::Genesis(Genesis {
                    cluster_id: ClusterId(cluster),
                    node_id: NodeId(node),
                    incarnation: Incarnation(incarnation),
                    extra,
                })
            ),
            numbers.prop_map(|(group, term, vote, commit)| Record::HardState {
                group: GroupId(group),
                state: HardState {
                    term: Term(term),
                    vote: NodeId(vote),
                    commit: Index(commit)
                },
            }),
            (any::<u64>(), any::<u64>(), any::<u64>()).prop_map(|(group, index, term)| {
                Record::SnapshotMark {
                    group: GroupId(group),
                    mark: SnapshotMark {
                        index: Index(index),
                        term: Term(term),
                    },
                }
            }),
            any::<u64>().prop_map(|group| Record::Restart {
                group: GroupId(group)
            }),
            any::<u64>().prop_map(|group| Record::Removal {
                group: GroupId(group)
            }),
            ".{0,40}".prop_map(Record::Note),
        ]
    }

    proptest! {
        #[test]
        fn records_read_back(records in proptest::collection::vec(record(), 0..10)) {
            let mut out = Vec::new();
            for record in &records {
                encode(record, &mut out).unwrap();
            }
            prop_assert_eq!(decode(out.into()).unwrap(), records);
        }

        #[test]
        fn random_bytes_never_panic(noise in proptest::collection::vec(any::<u8>(), 0..300)) {
            drop(decode(noise.clone().into()));
            drop(decode_body(noise.into()));
        }

        #[test]
        fn truncated_or_changed_records_are_refused(original in record(), at in any::<usize>(), flip in 1..=255_u8) {
            let mut out = Vec::new();
            encode(&original, &mut out).unwrap();
            let at = at % out.len();
            prop_assert!(decode(out[..at].to_vec().into()).is_err() || at == 0);
            out[at] ^= flip;
            prop_assert!(decode(out.clone().into()).is_err());
            // Without the checksum, a changed body decodes to some record or an error, never a
            // panic.
            drop(decode_body(out.split_off(HEAD_BYTES.min(out.len())).into()));
        }
    }
}
