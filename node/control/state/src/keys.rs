//! Keys of the records of sessions and members: one byte for the family, then big-endian numbers.
//! So the order in the store is the order in which families are scanned.
//!
//! These bytes are on disk and in snapshots. The number of a family is never reused (see
//! `docs/internals/formats/store.md`).

use base::view::{Bounds, number, record_key as key};
use bytes::Bytes;

const SESSION: u8 = 0x40;
const SESSION_USE: u8 = 0x41;
const MEMBER: u8 = 0x50;

pub(super) fn session(id: u64) -> Bytes {
    key(SESSION, &[id], &[])
}

/// The record that orders a session by its last use.
pub(super) fn session_use(used_index: u64, id: u64) -> Bytes {
    key(SESSION_USE, &[used_index, id], &[])
}

/// Sessions last used at or after an index.
pub(super) fn session_use_range(from_index: u64) -> Bounds {
    (
        key(SESSION_USE, &[from_index], &[]),
        key(SESSION_USE + 1, &[], &[]),
    )
}

/// Index of the last use and session id in the key of such a record.
pub(super) fn session_use_parts(record_key: &[u8]) -> (u64, u64) {
    (number(record_key, 1), number(record_key, 9))
}

pub(super) fn member(id: u64) -> Bytes {
    key(MEMBER, &[id], &[])
}

pub(super) fn member_range() -> Bounds {
    (key(MEMBER, &[], &[]), key(MEMBER + 1, &[], &[]))
}
