//! The keys of the fleet's records in the replicated state.
//!
//! These bytes are on disk and in snapshots. The number of a family is never reused (see
//! `docs/internals/formats/store.md`).

use super::records::Key;
use base::types::{GroupId, NodeId, ServiceId, TaskId, WorkerId};
use base::view::{Bounds, number, record_key as key};
use bytes::Bytes;

const FLEET_META: u8 = 0x60;
const FLEET_SERVICE: u8 = 0x61;
const FLEET_SPEC: u8 = 0x62;
const FLEET_TASK: u8 = 0x63;
const FLEET_WORKER: u8 = 0x64;
const FLEET_VOLUME: u8 = 0x65;
const FLEET_TOKEN: u8 = 0x66;
const FLEET_EVENT: u8 = 0x67;
const FLEET_SECRET: u8 = 0x68;
const FLEET_KEYRING: u8 = 0x69;
const FLEET_REMOVED: u8 = 0x6a;
const FLEET_ACCESS: u8 = 0x6b;
const FLEET_API_KEY: u8 = 0x6d;
const FLEET_REVOCATION: u8 = 0x6e;
const FLEET_BACKUP: u8 = 0x6f;
const FLEET_STREAM_COUNTERS: u8 = 0x70;
const FLEET_BROKER: u8 = 0x71;
const FLEET_TOPIC: u8 = 0x72;
const FLEET_PARTITION: u8 = 0x73;
const FLEET_AUDIT: u8 = 0x78;
const FLEET_SITE: u8 = 0x7a;
const FLEET_SWITCHES: u8 = 0x7d;
const FLEET_REPAIR: u8 = 0x7e;
/// End (exclusive) of the families reserved for the fleet.
const FLEET_END: u8 = 0x80;

/// The key of a fleet record.
pub fn record_key(of: &Key) -> Bytes {
    match of {
        Key::Meta => key(FLEET_META, &[], &[]),
        Key::Service(id) => key(FLEET_SERVICE, &[id.0], &[]),
        Key::Spec(id, version) => key(FLEET_SPEC, &[id.0, *version], &[]),
        Key::Task(id) => key(FLEET_TASK, &[id.0], &[]),
        Key::Worker(id) => key(FLEET_WORKER, &[id.0], &[]),
        Key::Volume(name) => key(FLEET_VOLUME, &[], name.as_bytes()),
        Key::Token(id) => key(FLEET_TOKEN, &[*id], &[]),
        Key::Event(index, number) => key(FLEET_EVENT, &[*index], &number.to_be_bytes()),
        Key::Secret(name) => key(FLEET_SECRET, &[], name.as_bytes()),
        Key::Keyring => key(FLEET_KEYRING, &[], &[]),
        Key::Removed(id) => key(FLEET_REMOVED, &[id.0], &[]),
        Key::Access => key(FLEET_ACCESS, &[], &[]),
        Key::Audit(index, number) => key(FLEET_AUDIT, &[*index], &number.to_be_bytes()),
        Key::Switches => key(FLEET_SWITCHES, &[], &[]),
        Key::ApiKey(id) => key(FLEET_API_KEY, &[], id.as_bytes()),
        Key::Revocation(serial) => key(FLEET_REVOCATION, &[], serial.to_string().as_bytes()),
        Key::Site => key(FLEET_SITE, &[], &[]),
        Key::Backup => key(FLEET_BACKUP, &[], &[]),
        Key::Repair => key(FLEET_REPAIR, &[], &[]),
        Key::StreamCounters => key(FLEET_STREAM_COUNTERS, &[], &[]),
        Key::Broker(id) => key(FLEET_BROKER, &[id.0], &[]),
        Key::Topic(name) => key(FLEET_TOPIC, &[], name.as_bytes()),
        Key::Partition(group) => key(FLEET_PARTITION, &[group.0], &[]),
    }
}

/// All fleet records.
pub fn range() -> Bounds {
    (key(FLEET_META, &[], &[]), key(FLEET_END, &[], &[]))
}

/// Decodes the key of a fleet record; `None` if [`record_key`] never wrote it.
pub fn parts(record_key: &[u8]) -> Option<Key> {
    let (&family, rest) = record_key.split_first()?;
    let first = || number(record_key, 1);
    let text = || String::from_utf8(rest.to_vec()).ok();
    let within_entry = || rest[8..].try_into().ok().map(u32::from_be_bytes);
    match (family, rest.len()) {
        (FLEET_META, 0) => Some(Key::Meta),
        (FLEET_SERVICE, 8) => Some(Key::Service(ServiceId(first()))),
        (FLEET_SPEC, 16) => Some(Key::Spec(ServiceId(first()), number(record_key, 9))),
        (FLEET_TASK, 8) => Some(Key::Task(TaskId(first()))),
        (FLEET_WORKER, 8) => Some(Key::Worker(WorkerId(first()))),
        (FLEET_VOLUME, _) => text().map(Key::Volume),
        (FLEET_TOKEN, 8) => Some(Key::Token(first())),
        (FLEET_EVENT, 12) => Some(Key::Event(first(), within_entry()?)),
        (FLEET_SECRET, _) => text().map(Key::Secret),
        (FLEET_KEYRING, 0) => Some(Key::Keyring),
        (FLEET_REMOVED, 8) => Some(Key::Removed(WorkerId(first()))),
        (FLEET_ACCESS, 0) => Some(Key::Access),
        (FLEET_SWITCHES, 0) => Some(Key::Switches),
        (FLEET_AUDIT, 12) => Some(Key::Audit(first(), within_entry()?)),
        (FLEET_API_KEY, _) => text().map(Key::ApiKey),
        (FLEET_REVOCATION, _) => text()?.parse().ok().map(Key::Revocation),
        (FLEET_SITE, 0) => Some(Key::Site),
        (FLEET_BACKUP, 0) => Some(Key::Backup),
        (FLEET_REPAIR, 0) => Some(Key::Repair),
        (FLEET_STREAM_COUNTERS, 0) => Some(Key::StreamCounters),
        (FLEET_BROKER, 8) => Some(Key::Broker(NodeId(first()))),
        (FLEET_TOPIC, _) => text().map(Key::Topic),
        (FLEET_PARTITION, 8) => Some(Key::Partition(GroupId(first()))),
        _ => None,
    }
}
