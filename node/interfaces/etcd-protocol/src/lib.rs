//! The etcd v3 protocol without a server: [`messages`], and [`source`], a client that reads a real
//! etcd for an import.
//!
//! The server is the crate `etcd`. The CLI needs only this part, so a change to the cluster's state
//! machine does not rebuild it.

pub mod messages;
pub mod source;

use crate::messages::KeyValue;
use kv::command;
use prost::Message;

/// Bytes before each message: whether it is compressed, and its length.
pub const PREFIX_BYTES: usize = 5;

/// A message with its length in front.
pub fn frame(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + length);
    let length = u32::try_from(length).expect("the results of reads have limits");
    framed.push(0);
    framed.extend(length.to_be_bytes());
    let encoded = message.encode(&mut framed);
    encoded.expect("a vector grows");
    framed
}

/// Revisions and counts never reach 2^63.
pub fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

impl From<command::KeyValue> for KeyValue {
    fn from(kv: command::KeyValue) -> Self {
        KeyValue {
            key: kv.key,
            create_revision: signed(kv.create_revision),
            mod_revision: signed(kv.mod_revision),
            version: signed(kv.version),
            value: kv.value,
            lease: kv.lease.cast_signed(),
        }
    }
}
