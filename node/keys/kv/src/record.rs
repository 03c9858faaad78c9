//! The stored form of keys, events and leases.
//!
//! All are prost messages on disk, so field numbers never change their meaning.

use crate::command::{KeyEvent, KeyValue};
use crate::site::SiteMeta;
use base::view::{Applied, Error, META_KEY, Scan, View};
use bytes::Bytes;
use prost::Message;

/// The fields of the meta record that concern keys. The owner of the state writes that record, with
/// further fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Meta {
    /// [`base::view::FORMAT`].
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Revision of the last command that changed a key.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// Earlier revisions are no longer readable.
    #[prost(uint64, tag = "4")]
    pub compacted: u64,
    /// Revision at which the removal of compacted history continues.
    #[prost(uint64, tag = "5")]
    pub sweep_revision: u64,
    /// Sub number at which the removal of compacted history continues.
    #[prost(uint32, tag = "6")]
    pub sweep_sub: u32,
    /// Number of existing keys.
    #[prost(uint64, tag = "13")]
    pub keys: u64,
    /// Zero for level 1.
    #[prost(uint32, tag = "14")]
    pub feature_level: u32,
    /// None if the cluster was never paired with another site.
    #[prost(message, optional, boxed, tag = "16")]
    pub site: Option<Box<SiteMeta>>,
    /// The compacted revision, if its own events are still complete; otherwise zero or a lower one.
    #[prost(uint64, tag = "20")]
    pub kept_revision: u64,
    /// Size of the replaced and deleted versions that are still stored, bytes.
    #[prost(uint64, tag = "21")]
    pub history_bytes: u64,
    /// The number of [`crate::namespace::Namespace`] records.
    #[prost(uint64, tag = "22")]
    pub namespace_count: u64,
    /// The part of `history_bytes` that is in namespaces.
    #[prost(uint64, tag = "23")]
    pub namespaces_history_bytes: u64,
    /// The highest revision up to which any namespace is compacted.
    #[prost(uint64, tag = "24")]
    pub namespaces_compacted: u64,
}

/// The first revision that can be watched, by these fields of [`Meta`].
pub fn history_from(compacted: u64, kept_revision: u64) -> u64 {
    (compacted + u64::from(kept_revision != compacted)).max(1)
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Lease {
    /// Time to live, milliseconds.
    #[prost(uint64, tag = "1")]
    pub ttl_ms: u64,
    /// Latest revision when the lease was granted.
    #[prost(uint64, tag = "2")]
    pub granted_revision: u64,
    /// Number of renewals in the log. With a chosen id, it begins at the index of the grant.
    #[prost(uint64, tag = "3")]
    pub renewals: u64,
    /// True if the lease has ended but had too many keys for one entry. It cannot be renewed, and
    /// no key can be attached to it; further entries delete the remaining keys.
    #[prost(bool, tag = "4")]
    pub ending: bool,
}

/// A record of the index: one version of a key, without its value. See [`KeyValue`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Version {
    #[prost(uint64, tag = "1")]
    pub(super) version: u64,
    #[prost(uint64, tag = "2")]
    pub(super) create_revision: u64,
    #[prost(uint64, tag = "3")]
    pub(super) mod_revision: u64,
    #[prost(uint64, tag = "4")]
    pub(super) lease: u64,
    /// Sub number, in `mod_revision`, of the event that has the value.
    #[prost(uint32, tag = "5")]
    pub(super) sub: u32,
    /// Length of the value, so that the size of an answer is known before it is read.
    #[prost(uint32, tag = "6")]
    pub(super) value_len: u32,
    /// Hash share of that event's record, so that the event can be deleted without reading it.
    #[prost(fixed64, tag = "7")]
    pub(super) event_hash: u64,
}

impl Version {
    pub(super) fn of(kv: &KeyValue, sub: u32, event_hash: u64) -> Self {
        Version {
            version: kv.version,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            lease: kv.lease,
            sub,
            value_len: kv.value.len() as u32,
            event_hash,
        }
    }

    pub(super) fn without_value(&self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            value: Bytes::new(),
            version: self.version,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            lease: self.lease,
        }
    }

    /// Reads the key with its value.
    pub(super) fn load(&self, view: &dyn View) -> Result<KeyValue, Error> {
        written_by(view, self.mod_revision, self.sub)
    }

    /// What it takes in the index and in history together, bytes, about.
    pub(super) fn stored_bytes(&self, key: &[u8]) -> u64 {
        const NUMBERS_BYTES: u64 = 128;
        2 * key.len() as u64 + u64::from(self.value_len) + NUMBERS_BYTES
    }

    /// Size of the encoded key with its value, about.
    pub(super) fn bytes(&self, key: &[u8]) -> usize {
        key.len() + self.value_len as usize + self.encoded_len()
    }
}

/// Reads what an event has written. The event must exist.
pub(super) fn written_by(view: &dyn View, revision: u64, sub: u32) -> Result<KeyValue, Error> {
    decode_written(
        view.get(&crate::keys::history(revision, sub))?,
        revision,
        sub,
    )
}

/// As [`written_by`], for the next event of a scan.
pub(super) fn next_written(
    events: &mut Scan<'_>,
    revision: u64,
    sub: u32,
) -> Result<KeyValue, Error> {
    let next = events.next().transpose()?;
    let next = next.filter(|(key, _)| crate::keys::history_position(key) == (revision, sub));
    decode_written(next.map(|(_, raw)| raw), revision, sub)
}

fn decode_written(raw: Option<Bytes>, revision: u64, sub: u32) -> Result<KeyValue, Error> {
    let missing = || Error::corrupt(format!("event {revision}.{sub} is missing"));
    Ok(decode::<StoredEvent>("event", raw.ok_or_else(missing)?)?
        .event
        .kv)
}

/// Stored form of an event.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StoredEvent {
    #[prost(message, required, tag = "1")]
    pub(super) event: KeyEvent,
    /// The version that it has replaced or deleted, as in the index.
    #[prost(message, optional, tag = "2")]
    pub(super) former: Option<Version>,
}

/// Decodes a stored record. An error means corruption.
pub fn decode<M: Message + Default>(what: &str, bytes: Bytes) -> Result<M, Error> {
    M::decode(bytes).map_err(|error| Error::corrupt(format!("{what}: {error}")))
}

pub fn fetch<M: Message + Default>(
    view: &dyn View,
    what: &str,
    key: &[u8],
) -> Result<Option<M>, Error> {
    view.get(key)?.map(|bytes| decode(what, bytes)).transpose()
}

pub fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

/// Meta record and position; [`Error::NoState`] if the store is empty.
pub(crate) fn founded(view: &dyn View) -> Result<(Meta, Applied), Error> {
    let meta: Meta = fetch(view, "meta", &META_KEY)?.ok_or(Error::NoState)?;
    let applied = base::view::applied(view)?.ok_or(Error::NoState)?;
    base::view::check_format(meta.format)?;
    Ok((meta, applied))
}
