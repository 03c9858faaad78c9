//! Commands for keys, their results, and the key-value record.
//!
//! All types are prost messages that are written to the WAL, sent to peers and stored in sessions,
//! so field numbers never change their meaning.

use base::error::Refusal;
use bytes::Bytes;

/// A condition on one key. All fields that are set must hold.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Expect {
    /// The key must not exist.
    #[prost(bool, tag = "1")]
    pub absent: bool,
    /// The key's version must be this.
    #[prost(uint64, optional, tag = "2")]
    pub version: Option<u64>,
    /// The key's modify revision must be this.
    #[prost(uint64, optional, tag = "3")]
    pub mod_revision: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Put {
    /// Not empty.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// Lease to attach the key to; zero for none.
    #[prost(uint64, tag = "3")]
    pub lease: u64,
    #[prost(message, optional, tag = "4")]
    pub expect: Option<Expect>,
    /// Return the previous record.
    #[prost(bool, tag = "5")]
    pub prev: bool,
    /// Keep the value, and change only the lease. The key must exist.
    #[prost(bool, tag = "6")]
    pub keep_value: bool,
    /// Keep the lease, and change only the value. The key must exist.
    #[prost(bool, tag = "7")]
    pub keep_lease: bool,
}

/// Deletes one key or a range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Delete {
    /// Key, or start of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// End of the range (exclusive); empty for one key; a single zero byte for no end.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    /// Condition on the key; not allowed for ranges.
    #[prost(message, optional, tag = "3")]
    pub expect: Option<Expect>,
    /// Return the deleted records.
    #[prost(bool, tag = "4")]
    pub prev: bool,
    /// Delete at most this many keys of a range, the first ones. Zero: all, or none if there are
    /// more than [`crate::CHANGES_MAX`].
    #[prost(uint64, tag = "5")]
    pub limit: u64,
}

/// Reads one key or a range, as a query or inside a transaction.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Get {
    /// Key, or start of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// End of the range (exclusive); empty for one key; a single zero byte for no end.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
    /// Maximum number of records to return; zero for the server's limit.
    #[prost(uint64, tag = "3")]
    pub limit: u64,
    /// Return keys without values.
    #[prost(bool, tag = "4")]
    pub keys_only: bool,
    /// Return only the count.
    #[prost(bool, tag = "5")]
    pub count_only: bool,
    /// Revision to read; zero for the latest.
    #[prost(uint64, tag = "6")]
    pub revision: u64,
    /// Read the whole range, then select from it. Without a selection, the read ends at the limit.
    #[prost(message, optional, tag = "7")]
    pub selection: Option<Selection>,
}

/// Selects and sorts the keys of a range. The limit of the read applies afterwards, and
/// [`GetDone::count`] is the number of keys in the whole range.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Selection {
    /// Sort by this field, then by key. None: by key.
    #[prost(enumeration = "Target", optional, tag = "1")]
    pub sort_by: Option<i32>,
    /// Reverse the order.
    #[prost(bool, tag = "2")]
    pub is_descending: bool,
    /// Only keys whose modify revision is at least this.
    #[prost(uint64, tag = "3")]
    pub mod_revision_min: u64,
    /// Only keys whose modify revision is at most this; zero for no limit.
    #[prost(uint64, tag = "4")]
    pub mod_revision_max: u64,
    /// Only keys whose create revision is at least this.
    #[prost(uint64, tag = "5")]
    pub create_revision_min: u64,
    /// Only keys whose create revision is at most this; zero for no limit.
    #[prost(uint64, tag = "6")]
    pub create_revision_max: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Compare {
    /// Key, or start of the range.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The field to compare. For a missing key, all numbers are 0 and there is no value.
    #[prost(enumeration = "Target", tag = "2")]
    pub target: i32,
    #[prost(enumeration = "Relation", tag = "3")]
    pub relation: i32,
    /// The number to compare with (all targets except `Value`).
    #[prost(uint64, tag = "4")]
    pub number: u64,
    /// The value to compare with (target `Value`).
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// End of the range, as in [`Get`]. The comparison must hold for all its keys; if there are
    /// none, as for a missing key.
    #[prost(bytes = "bytes", tag = "6")]
    pub range_end: Bytes,
}

/// The field that a comparison reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Target {
    /// Number of writes since creation.
    Version = 0,
    CreateRevision = 1,
    /// Revision of the last write.
    ModRevision = 2,
    Value = 3,
    Lease = 4,
}

/// Relation of the stored field to the given number or value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Relation {
    Equal = 0,
    Greater = 1,
    Less = 2,
    NotEqual = 3,
}

/// Evaluates comparisons, then executes one of two lists of steps at a single revision.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Txn {
    /// All must hold for `success` to be executed.
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    /// Steps if all comparisons hold.
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<TxnOp>,
    /// Steps otherwise.
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<TxnOp>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnOp {
    #[prost(oneof = "TxnStep", tags = "1, 2, 3, 4")]
    pub step: Option<TxnStep>,
}

/// A transaction step. Steps have no conditions; use the transaction's comparisons.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum TxnStep {
    #[prost(message, tag = "1")]
    Put(Put),
    #[prost(message, tag = "2")]
    Delete(Delete),
    /// Sees the writes of earlier steps.
    #[prost(message, tag = "3")]
    Get(Get),
    /// Its comparisons see the state before the outermost transaction.
    #[prost(message, tag = "4")]
    Txn(Txn),
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct LeaseGrant {
    /// Time to live, milliseconds.
    #[prost(uint64, tag = "1")]
    pub ttl_ms: u64,
    /// The id that the client wants; zero for the index of the entry.
    #[prost(uint64, tag = "2")]
    pub id: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct LeaseRevoke {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct LeaseKeepAlive {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// Leases that the leader found expired.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LeaseExpire {
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<ExpiredLease>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ExpiredLease {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Number of renewals that the leader had seen. The lease does not expire if there were more.
    #[prost(uint64, tag = "2")]
    pub renewals: u64,
}

/// Compacts history.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Compact {
    /// The oldest revision that can still be read and watched.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
}

/// Compacts the history of one [namespace](crate::namespace).
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompactNamespace {
    #[prost(string, tag = "1")]
    pub prefix: String,
    /// As in [`Compact`]. Zero only continues the removal of what is compacted.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// A namespace that has this many bytes accepts no put.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NamespaceLimit {
    #[prost(string, tag = "1")]
    pub prefix: String,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

/// A key with its value and metadata.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// Number of writes since creation, from 1.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    #[prost(uint64, tag = "4")]
    pub create_revision: u64,
    /// Revision of the last write.
    #[prost(uint64, tag = "5")]
    pub mod_revision: u64,
    /// Lease that the key is attached to; zero for none.
    #[prost(uint64, tag = "6")]
    pub lease: u64,
}

/// One change of one key, as stored in history and sent to watchers.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeyEvent {
    /// True for a deletion; `kv` then has only the key and the revision of the deletion.
    #[prost(bool, tag = "1")]
    pub deleted: bool,
    /// The record after the change.
    #[prost(message, required, tag = "2")]
    pub kv: KeyValue,
    /// Modify revision of the record before the change; zero if there was none.
    #[prost(uint64, tag = "3")]
    pub prev_revision: u64,
    /// Leader's wall clock, milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct PutDone {
    /// Version of the key after the put.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(uint64, tag = "2")]
    pub create_revision: u64,
    /// The previous record, if requested and present.
    #[prost(message, optional, tag = "3")]
    pub prev: Option<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteDone {
    /// Number of keys deleted.
    #[prost(uint64, tag = "1")]
    pub deleted: u64,
    /// The deleted records, if requested.
    #[prost(message, repeated, tag = "2")]
    pub prev: Vec<KeyValue>,
    /// True if the limit left keys in the range.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct GetDone {
    /// Records in key order.
    #[prost(message, repeated, tag = "1")]
    pub kvs: Vec<KeyValue>,
    /// True if a limit truncated the result.
    #[prost(bool, tag = "2")]
    pub more: bool,
    /// Number of keys in the whole range; without a selection, only those passed if `more` is true.
    #[prost(uint64, tag = "3")]
    pub count: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TxnDone {
    /// True if all comparisons held.
    #[prost(bool, tag = "1")]
    pub succeeded: bool,
    /// One result per executed step.
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<StepDone>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct StepDone {
    #[prost(oneof = "Step", tags = "1, 2, 3, 4")]
    pub step: Option<Step>,
}

/// Result of one step, by kind.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Step {
    #[prost(message, tag = "1")]
    Put(PutDone),
    #[prost(message, tag = "2")]
    Delete(DeleteDone),
    #[prost(message, tag = "3")]
    Get(GetDone),
    #[prost(message, tag = "4")]
    Txn(TxnDone),
}

/// Result of a lease grant or renewal, and of a revocation that needs further entries to delete the
/// remaining keys.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct LeaseDone {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Time to live, milliseconds; zero if the lease is ending.
    #[prost(uint64, tag = "2")]
    pub ttl_ms: u64,
}

/// A deterministic rejection: the same on every replica, and nothing changed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Refused {
    #[prost(enumeration = "Refusal", tag = "1")]
    pub reason: i32,
    /// Sessions store this text in the replicated state, so rewording the refusal of a key or lease
    /// command needs a new feature level.
    #[prost(string, tag = "2")]
    pub message: String,
    /// The current record, if a condition on it failed.
    #[prost(message, optional, tag = "3")]
    pub current: Option<KeyValue>,
}
