//! Keys of the stored records: one byte for the family, then big-endian numbers or the user's key.
//! So the order in the store is the order in which families are scanned.
//!
//! These bytes are on disk and in snapshots. The number of a family is never reused (see
//! `docs/internals/formats/store.md`).

use base::view::{Bounds, number, record_key as key};
use bytes::Bytes;

// `base::view::is_data` names the families with the data of users.
const CURRENT: u8 = 0x10;
const FORMER: u8 = 0x11;
const HISTORY: u8 = 0x20;
const LEASE: u8 = 0x30;
const LEASE_KEY: u8 = 0x31;
const NAMESPACE: u8 = 0x32;
const STAGED: u8 = 0x38;
const HELD_EVENT: u8 = 0x39;

/// The current record of a user's key.
pub(super) fn current(user_key: &[u8]) -> Bytes {
    key(CURRENT, &[], user_key)
}

/// The user's key in the key of a current record.
pub(super) fn user_key(record_key: &Bytes) -> Bytes {
    record_key.slice(1.min(record_key.len())..)
}

/// The current records of a range of user keys. The end is exclusive; `None` for no end.
pub(super) fn current_range(start: &[u8], end: Option<&[u8]>) -> Bounds {
    let end = end.map_or_else(|| key(CURRENT + 1, &[], &[]), current);
    (current(start), end)
}

/// Follows a user's key in the key of a former version. A zero byte within the user's key is
/// followed by `0xff`, so versions are ordered by key first, also if one key begins with another.
const KEY_END: [u8; 2] = [0, 0];
/// Length of the revision and the sub number after it.
const POSITION_LEN: usize = 12;

fn escaped(user_key: &[u8], tail: &[&[u8]]) -> Bytes {
    let mut out = Vec::with_capacity(1 + user_key.len() + KEY_END.len() + POSITION_LEN);
    out.push(FORMER);
    if user_key.contains(&0) {
        for byte in user_key {
            out.push(*byte);
            out.extend((*byte == 0).then_some(0xff));
        }
    } else {
        out.extend_from_slice(user_key);
    }
    tail.iter().for_each(|part| out.extend_from_slice(part));
    out.into()
}

/// The version of a key that the event with this revision and sub number has replaced or deleted.
pub(super) fn former(user_key: &[u8], revision: u64, sub: u32) -> Bytes {
    escaped(
        user_key,
        &[&KEY_END, &revision.to_be_bytes(), &sub.to_be_bytes()],
    )
}

/// Above all former versions of a key, and below those of the next key.
pub(super) fn former_end(user_key: &[u8]) -> Bytes {
    escaped(user_key, &[&[0, 1]])
}

/// The former versions of a range of user keys, as in [`current_range`].
pub(super) fn former_range(start: &[u8], end: Option<&[u8]>) -> Bounds {
    let end = end.map_or_else(|| key(FORMER + 1, &[], &[]), |end| escaped(end, &[]));
    (escaped(start, &[]), end)
}

/// The user's key in the key of a former version.
pub(super) fn former_user_key(record_key: &Bytes) -> Bytes {
    let end = record_key
        .len()
        .saturating_sub(KEY_END.len() + POSITION_LEN);
    let escaped = record_key.slice(end.min(1)..end);
    if !escaped.contains(&0) {
        return escaped;
    }
    let mut previous = 1;
    let bytes = escaped.iter().copied();
    bytes
        .filter(|byte| std::mem::replace(&mut previous, *byte) != 0)
        .collect()
}

/// Revision and sub number of the event that has ended a former version.
pub(super) fn former_position(record_key: &[u8]) -> (u64, u32) {
    history_position(&record_key[record_key.len().saturating_sub(1 + POSITION_LEN)..])
}

/// The event with this revision and sub number.
pub(super) fn history(revision: u64, sub: u32) -> Bytes {
    key(HISTORY, &[revision], &sub.to_be_bytes())
}

/// Revision and sub number in an event's key.
pub(super) fn history_position(record_key: &[u8]) -> (u64, u32) {
    let sub = record_key
        .get(9..13)
        .and_then(|slice| slice.try_into().ok());
    (number(record_key, 1), sub.map_or(0, u32::from_be_bytes))
}

/// Events from a position to the end of `last_revision`.
pub(super) fn history_range(revision: u64, sub: u32, last_revision: u64) -> Bounds {
    let end = match last_revision.checked_add(1) {
        Some(next) => history(next, 0),
        None => key(HISTORY + 1, &[], &[]),
    };
    (history(revision, sub), end)
}

pub(super) fn lease(id: u64) -> Bytes {
    key(LEASE, &[id], &[])
}

pub(super) fn lease_range() -> Bounds {
    family_range(LEASE)
}

/// The record that links a lease to one of its keys.
pub(super) fn lease_key(id: u64, user_key: &[u8]) -> Bytes {
    key(LEASE_KEY, &[id], user_key)
}

/// All links of a lease.
pub(super) fn lease_key_range(id: u64) -> Bounds {
    let end = match id.checked_add(1) {
        Some(next) => key(LEASE_KEY, &[next], &[]),
        None => key(LEASE_KEY + 1, &[], &[]),
    };
    (key(LEASE_KEY, &[id], &[]), end)
}

/// The user's key in a link.
pub(super) fn lease_key_user_key(record_key: &Bytes) -> Bytes {
    record_key.slice(9.min(record_key.len())..)
}

/// The state of the namespace with this prefix.
pub(super) fn namespace(prefix: &[u8]) -> Bytes {
    key(NAMESPACE, &[], prefix)
}

pub(super) fn namespace_range() -> Bounds {
    family_range(NAMESPACE)
}

/// The current records of the keys below a prefix that ends with a slash.
pub(super) fn current_prefix_range(prefix: &str) -> Bounds {
    current_range(prefix.as_bytes(), Some(&prefix_end(prefix)))
}

/// The same for their former versions.
pub(super) fn former_prefix_range(prefix: &str) -> Bounds {
    former_range(prefix.as_bytes(), Some(&prefix_end(prefix)))
}

fn prefix_end(prefix: &str) -> Vec<u8> {
    let name = prefix
        .strip_suffix('/')
        .expect("a prefix ends with a slash");
    [name.as_bytes(), &[b'/' + 1]].concat()
}

/// A key of the primary site during a full copy.
pub(super) fn staged(user_key: &[u8]) -> Bytes {
    key(STAGED, &[], user_key)
}

pub(super) fn is_staged(record_key: &[u8]) -> bool {
    record_key.first() == Some(&STAGED)
}

pub(super) fn staged_range() -> Bounds {
    family_range(STAGED)
}

/// An event of the primary site whose revision has not arrived completely.
pub(super) fn held_event(number: u32) -> Bytes {
    key(HELD_EVENT, &[], &number.to_be_bytes())
}

/// Everything that a full copy replaces.
pub(super) fn data_ranges() -> [Bounds; 5] {
    [CURRENT, FORMER, HISTORY, LEASE_KEY, NAMESPACE].map(family_range)
}

fn family_range(family: u8) -> Bounds {
    (key(family, &[], &[]), key(family + 1, &[], &[]))
}

/// The id in the key of a lease.
pub(super) fn id(record_key: &[u8]) -> u64 {
    number(record_key, 1)
}
