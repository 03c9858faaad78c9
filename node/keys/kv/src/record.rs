//! The stored form of keys, events and leases.
//!
//! All are prost messages on disk, so field numbers never change their meaning.

use crate::command::{KeyEvent, KeyValue};
use crate::site::SiteMeta;
use base::view::{Applied, Error, META_KEY, View};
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
    /// History up to and including this revision is no longer readable.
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
    /// None if the cluster was never paired with another site.
    #[prost(message, optional, boxed, tag = "16")]
    pub site: Option<Box<SiteMeta>>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Lease {
    /// Time to live, milliseconds.
    #[prost(uint64, tag = "1")]
    pub ttl_ms: u64,
    /// Latest revision when the lease was granted.
    #[prost(uint64, tag = "2")]
    pub granted_revision: u64,
    /// Number of renewals. With a chosen id, it begins at the index of the grant.
    #[prost(uint64, tag = "3")]
    pub renewals: u64,
    /// True if the lease has ended but had too many keys for one entry. It cannot be renewed, and
    /// no key can be attached to it; further entries delete the remaining keys.
    #[prost(bool, tag = "4")]
    pub ending: bool,
}

/// Stored form of a current key.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StoredKey {
    #[prost(message, required, tag = "1")]
    pub(super) kv: KeyValue,
    /// Sub number of its event in `kv.mod_revision`.
    #[prost(uint32, tag = "2")]
    pub(super) sub: u32,
    /// Hash share of that event's record, so that the event can be deleted without reading it.
    #[prost(fixed64, tag = "3")]
    pub(super) event_hash: u64,
}

/// Stored form of an event.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StoredEvent {
    #[prost(message, required, tag = "1")]
    pub(super) event: KeyEvent,
    /// Sub number, in `event.prev_revision`, of the event that wrote the previous record.
    #[prost(uint32, tag = "2")]
    pub(super) prev_sub: u32,
    /// Hash share of that event's record; zero if there is none.
    #[prost(fixed64, tag = "3")]
    pub(super) prev_hash: u64,
}

/// Decodes a stored record. An error means damage.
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
