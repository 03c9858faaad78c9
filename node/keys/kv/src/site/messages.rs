//! Messages of sites. They are in the log, in the store, and on the wire between two clusters, so
//! field numbers never change their meaning.

use crate::command::{KeyEvent, KeyValue};
use bytes::Bytes;
use prost::Message;

/// The steps of a full copy, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Phase {
    /// No copy is in progress.
    Idle = 0,
    /// Removes the staged keys of an unfinished copy.
    Discarding = 1,
    /// Stages the keys of the primary. The site's own keys stay as they are.
    Copying = 2,
    /// Removes the site's own keys and their history.
    Clearing = 3,
    /// Turns the staged keys into the site's own.
    Moving = 4,
}

impl Phase {
    /// Whether the keys are incomplete. This ends without the primary.
    pub fn is_installing(self) -> bool {
        matches!(self, Phase::Clearing | Phase::Moving)
    }
}

/// What commands for keys need to know about the site.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteMeta {
    /// Why writes are refused; empty if they are not.
    #[prost(string, tag = "1")]
    pub refusal: String,
    /// The epoch for which a write must have a lease; zero if it needs none.
    #[prost(uint64, tag = "2")]
    pub lease_epoch: u64,
    /// Added to the ids of new leases and sessions, so that a client of the other site does not
    /// find those of another client here.
    #[prost(uint64, tag = "3")]
    pub id_offset: u64,
    /// The version of the role of the site.
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// Whether the site is a standby.
    #[prost(bool, tag = "5")]
    pub follows: bool,
    #[prost(enumeration = "Phase", tag = "6")]
    pub phase: i32,
    /// The record at which the local work of the phase continues.
    #[prost(bytes = "bytes", tag = "7")]
    pub work_from: Bytes,
    /// Whether a copy starts after [`Phase::Discarding`].
    #[prost(bool, tag = "8")]
    pub needs_copy: bool,
    /// Revision of the staged keys during [`Phase::Copying`].
    #[prost(uint64, tag = "9")]
    pub copy_revision: u64,
    /// [`Cursor::copied_key`].
    #[prost(bytes = "bytes", tag = "10")]
    pub copied_key: Bytes,
    /// [`Cursor::held_events`].
    #[prost(uint32, tag = "11")]
    pub held_events: u32,
    /// Sessions that were last used before this entry have outcomes of dropped writes.
    #[prost(uint64, tag = "12")]
    pub sessions_from: u64,
    /// Revision of the backup from which the keys are staged.
    #[prost(uint64, tag = "45")]
    pub seed_revision: u64,
    /// Until this time, only that backup may continue the copy. Zero: there is no seed.
    #[prost(uint64, tag = "46")]
    pub seed_until_ms: u64,
    /// The last import from etcd, unless it was cancelled.
    #[prost(message, optional, tag = "47")]
    pub import: Option<super::ImportMeta>,
}

/// What a standby has of the primary's keys.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Cursor {
    /// The last complete revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Events of the next revision that wait for the rest of it.
    #[prost(uint32, tag = "2")]
    pub held_events: u32,
    /// Whether it has only the keys up to `copied_key`.
    #[prost(bool, tag = "3")]
    pub is_copying: bool,
    /// Empty at the start of a copy.
    #[prost(bytes = "bytes", tag = "4")]
    pub copied_key: Bytes,
}

/// The changes that follow a cursor.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeyBatch {
    #[prost(message, required, tag = "1")]
    pub from: Cursor,
    /// The last ones may be a part of the revision after `revision`.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<KeyEvent>,
    /// The last revision that is complete with these events.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// The next keys of a full copy, at `revision`.
    #[prost(message, repeated, tag = "4")]
    pub keys: Vec<CopiedKey>,
    /// Whether these are the last keys.
    #[prost(bool, tag = "5")]
    pub ends_copy: bool,
    /// The leases of all these keys.
    #[prost(message, repeated, tag = "6")]
    pub leases: Vec<LeaseTtl>,
}

/// A key in a full copy.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CopiedKey {
    #[prost(message, required, tag = "1")]
    pub kv: KeyValue,
    /// Number of its last change within that revision.
    #[prost(uint32, tag = "2")]
    pub sub: u32,
}

/// A lease of the primary.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LeaseTtl {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Zero if the lease has ended, or is ending.
    #[prost(uint64, tag = "2")]
    pub ttl_ms: u64,
}

/// Differences between the leases of the two sites.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LeaseChanges {
    #[prost(message, repeated, tag = "1")]
    pub put: Vec<LeaseTtl>,
    /// A lease that still has keys is only marked as ending.
    #[prost(uint64, repeated, tag = "2")]
    pub remove: Vec<u64>,
}

/// The answer to a [`super::FeedQuery`], from one view of the state.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Feed {
    /// Revision of the state.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(enumeration = "Phase", tag = "2")]
    pub phase: i32,
    /// Where this site continues, if it is a standby.
    #[prost(message, required, tag = "3")]
    pub cursor: Cursor,
    #[prost(message, required, tag = "4")]
    pub batch: KeyBatch,
    /// A page of leases, by id.
    #[prost(message, repeated, tag = "5")]
    pub leases: Vec<LeaseTtl>,
    #[prost(bool, tag = "6")]
    pub has_more_leases: bool,
    /// Digest of the page.
    #[prost(uint64, tag = "7")]
    pub leases_digest: u64,
    /// History begins after this revision.
    #[prost(uint64, tag = "8")]
    pub compacted: u64,
    /// Size of the changes after `batch`, or of the whole full copy, if it was asked for.
    #[prost(uint64, optional, tag = "45")]
    pub backlog_bytes: Option<u64>,
    /// Changes when the site drops its keys. Revisions can repeat then.
    #[prost(uint64, tag = "46")]
    pub history_id: u64,
    /// [`SiteMeta::seed_until_ms`].
    #[prost(uint64, tag = "47")]
    pub seed_until_ms: u64,
}

impl Feed {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: Bytes) -> Result<Self, base::error::Error> {
        Feed::decode(bytes).map_err(|error| {
            let message = format!("cannot decode the changes of the site: {error}");
            base::error::Error::new(base::error::Code::Internal, message)
        })
    }
}
