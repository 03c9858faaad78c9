//! Streams as records: one per broker, topic and partition, and one for the counters.

use crate::Streams;
use base::records::{Changed, Stored, write};
use base::types::{GroupId, NodeId};
use base::view::{Error, record_key as key};

const COUNTERS: u8 = 0x70;
const BROKER: u8 = 0x71;
const TOPIC: u8 = 0x72;
const PARTITION: u8 = 0x73;
const DEPARTED: u8 = 0x74;

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Counters,
    Broker(NodeId),
    Departed(NodeId),
    Topic(String),
    Partition(GroupId),
}

impl Streams {
    /// Adds a stored record. Returns false if it belongs to another subject.
    pub fn load_record(&mut self, record: Stored<'_>) -> Result<bool, Error> {
        match record.shape() {
            (COUNTERS, 0) => self.counters = record.read()?,
            (BROKER, 8) => _ = self.brokers.insert(NodeId(record.id()), record.read()?),
            (DEPARTED, 8) => _ = self.departed.insert(NodeId(record.id()), record.read()?),
            (TOPIC, _) => _ = self.topics.insert(record.name()?, record.read()?),
            (PARTITION, 8) => _ = self.partitions.insert(GroupId(record.id()), record.read()?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Adds the records that have changed since the last call.
    pub fn take_changes(&mut self, changed: &mut Vec<Changed>) {
        for of in self.changes.take_keys() {
            let (key, value) = match &of {
                Key::Counters => (key(COUNTERS, &[], &[]), Some(write(&self.counters))),
                Key::Broker(id) => (key(BROKER, &[id.0], &[]), self.brokers.get(id).map(write)),
                Key::Departed(id) => (
                    key(DEPARTED, &[id.0], &[]),
                    self.departed.get(id).map(write),
                ),
                Key::Topic(name) => (
                    key(TOPIC, &[], name.as_bytes()),
                    self.topics.get(name).map(write),
                ),
                Key::Partition(group) => (
                    key(PARTITION, &[group.0], &[]),
                    self.partitions.get(group).map(write),
                ),
            };
            let is_new = false;
            changed.push(Changed { key, value, is_new });
        }
    }
}
