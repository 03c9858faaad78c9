//! Records that the state machine stores besides those of its subjects: meta and sessions.
//!
//! All are prost messages on disk, so field numbers never change their meaning. The configuration
//! is stored as raft-rs's own message, whose field numbers are fixed by its public schema.

use super::command::{Limits, Outcome};
use base::view::{Applied, Error, View};
use bytes::Bytes;
use kv::record::{decode, fetch};
use kv::site::{Phase, SiteMeta};
use raft::eraftpb::ConfState;

/// Global data of the state. The store and [`kv::record::Meta`] read some of these fields, by their
/// numbers.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Meta {
    /// [`base::view::FORMAT`].
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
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
    /// The id for the next new member.
    #[prost(uint64, tag = "7")]
    pub next_node_id: u64,
    #[prost(message, required, tag = "8")]
    pub conf: ConfState,
    /// Limits shared by all replicas.
    #[prost(message, required, tag = "9")]
    pub limits: Limits,
    /// Number of open sessions.
    #[prost(uint64, tag = "10")]
    pub sessions: u64,
    /// No session was last used before this index. The search for the least recently used session
    /// starts here.
    #[prost(uint64, tag = "11")]
    pub session_floor: u64,
    /// Index of the last configuration change.
    #[prost(uint64, tag = "12")]
    pub conf_index: u64,
    /// Number of existing keys.
    #[prost(uint64, tag = "13")]
    pub keys: u64,
    /// Feature level; zero for level 1.
    #[prost(uint32, tag = "14")]
    pub feature_level: u32,
    /// Until when the cluster is read-only, milliseconds since the Unix epoch; zero if it is not,
    /// the highest number if an operator must end it. A copy of `access::ReadOnly`, so that
    /// writes of keys need not load the `ClusterState`.
    #[prost(uint64, tag = "15")]
    pub read_only_until_ms: u64,
    /// None if the cluster was never paired with another site.
    #[prost(message, optional, boxed, tag = "16")]
    pub site: Option<Box<SiteMeta>>,
    /// The compacted revision, if its own events are still complete; otherwise zero or a lower one.
    #[prost(uint64, tag = "20")]
    pub kept_revision: u64,
    /// Size of the replaced and deleted versions that are still stored, bytes.
    #[prost(uint64, tag = "21")]
    pub history_bytes: u64,
    /// The number of [`kv::namespace::Namespace`] records.
    #[prost(uint64, tag = "22")]
    pub namespace_count: u64,
    /// The part of `history_bytes` that is in namespaces.
    #[prost(uint64, tag = "23")]
    pub namespaces_history_bytes: u64,
    /// The highest revision up to which any namespace is compacted.
    #[prost(uint64, tag = "24")]
    pub namespaces_compacted: u64,
}

impl Meta {
    pub fn phase(&self) -> Phase {
        self.site.as_ref().map_or(Phase::Idle, |site| site.phase())
    }

    /// Whether this is a site other than the primary, or imports keys. Its leases do not expire.
    pub fn is_passive(&self) -> bool {
        self.site
            .as_ref()
            .is_some_and(|site| !site.refusal.is_empty() || site.is_importing())
    }

    /// The feature level of the cluster.
    pub fn level(&self) -> u32 {
        self.feature_level.max(1)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Session {
    /// Last executed sequence number; zero before the first.
    #[prost(uint64, tag = "1")]
    pub(super) seq: u64,
    /// Index of the entry that last used the session.
    #[prost(uint64, tag = "2")]
    pub(super) used_index: u64,
    /// Outcome of the last command.
    #[prost(message, optional, tag = "3")]
    pub(super) outcome: Option<Outcome>,
    /// The user who opened the session; empty if the request had no API key. Nobody else can use
    /// it: ids are easy to guess.
    #[prost(string, tag = "4")]
    pub(super) owner: String,
}

/// The meta record; `None` in an empty store.
pub fn meta(view: &dyn View) -> Result<Option<Meta>, Error> {
    let meta: Option<Meta> = fetch(view, "meta", &base::view::META_KEY)?;
    meta.map(check_format).transpose()
}

/// Checks that this version can read the state.
fn check_format(meta: Meta) -> Result<Meta, Error> {
    base::view::check_format(meta.format)?;
    Ok(meta)
}

/// Meta record and position of a founded state, decoded and as stored.
pub(super) struct FoundedState {
    pub(super) meta: Meta,
    pub(super) applied: Applied,
    pub(super) meta_bytes: Bytes,
    pub(super) applied_bytes: Bytes,
}

/// Meta record and position; [`Error::NoState`] if the store is empty.
pub(super) fn founded(view: &dyn View) -> Result<FoundedState, Error> {
    let read = |key: &[u8]| view.get(key)?.ok_or(Error::NoState);
    let (meta_bytes, applied_bytes) = (
        read(&base::view::META_KEY)?,
        read(&base::view::APPLIED_KEY)?,
    );
    Ok(FoundedState {
        meta: check_format(decode("meta", meta_bytes.clone())?)?,
        applied: decode("applied position", applied_bytes.clone())?,
        meta_bytes,
        applied_bytes,
    })
}
