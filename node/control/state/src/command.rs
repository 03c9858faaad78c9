//! Commands and their outcomes: the contents of log entries. Those for keys are in
//! [`kv::command`].
//!
//! All types are prost messages that are written to the WAL, sent to peers and stored in sessions,
//! so field numbers never change their meaning. A command carries the leader's wall-clock time;
//! `apply` never reads a clock.

use base::member::Member;
use bytes::Bytes;
use kv::command::{
    Compact, CompactNamespace, Delete, DeleteDone, LeaseDone, LeaseExpire, LeaseGrant,
    LeaseKeepAlive, LeaseRevoke, NamespaceLimit, Put, PutDone, Refused, Txn, TxnDone,
};

/// The program version as a number: 1.2.3 is 1002003.
pub const WRITER: u32 = 1_000_000 * decimal(env!("CARGO_PKG_VERSION_MAJOR"))
    + 1_000 * decimal(env!("CARGO_PKG_VERSION_MINOR"))
    + decimal(env!("CARGO_PKG_VERSION_PATCH"));

const fn decimal(text: &str) -> u32 {
    let (bytes, mut at, mut number) = (text.as_bytes(), 0, 0);
    while at < bytes.len() {
        number = 10 * number + (bytes[at] - b'0') as u32;
        at += 1;
    }
    number
}

/// Payload of a log entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Command {
    /// The leader's time at the proposal, milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// Session of the client; zero for none.
    #[prost(uint64, tag = "2")]
    pub session: u64,
    /// Sequence number within the session, from 1.
    #[prost(uint64, tag = "3")]
    pub seq: u64,
    /// The program version that wrote the command, as [`WRITER`]; zero if it is the version of the
    /// leader that proposed it.
    #[prost(uint32, tag = "4")]
    pub writer: u32,
    /// The user whose request this is, for events; empty for the cluster itself and for requests
    /// without an API key.
    #[prost(string, tag = "5")]
    pub user: String,
    /// Stands for a field that needs the newest feature level. Only tests set it.
    #[prost(bool, tag = "6")]
    pub next_level: bool,
    /// The epoch for which the manager that received the request has a lease from the standby
    /// site; zero for none.
    #[prost(uint64, tag = "7")]
    pub site_lease_epoch: u64,
    /// How far `time_ms` is ahead of the leader's wall clock, because a clock was set back.
    #[prost(uint64, tag = "8")]
    pub ahead_ms: u64,
    /// The permissions of a caller who may not operate all stacks, as JSON; otherwise empty. They
    /// decide about the claims of a command: see [`fleet::claims`].
    #[prost(bytes = "bytes", tag = "9")]
    pub grants: Bytes,
    /// The namespaces to which it may add keys, with their limits as the leader knows them.
    #[prost(message, repeated, tag = "31")]
    pub limits: Vec<NamespaceLimit>,
    /// The attempt at a restore that this command is part of; zero for none. It is refused after
    /// that attempt has ended: see [`fleet::stack::recovery`].
    #[prost(uint64, tag = "32")]
    pub fence: u64,
    #[prost(
        oneof = "Op",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 30"
    )]
    pub op: Option<Op>,
}

impl Command {
    /// The most bytes of records in its outcome, if no value is longer than `value_bytes_max`.
    pub fn result_bytes_max(&self, value_bytes_max: usize) -> usize {
        let records = match &self.op {
            Some(Op::Put(put)) => put.prev.into(),
            Some(Op::Delete(delete)) => delete.records_max(),
            Some(Op::Txn(txn)) => txn.records_max(),
            _ => 0,
        };
        let most = kv::RESULT_BYTES_MAX.max(value_bytes_max);
        records.saturating_mul(value_bytes_max).min(most)
    }
}

/// The operation of a command.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Op {
    /// Writes one key.
    #[prost(message, tag = "10")]
    Put(Put),
    /// Deletes one key or a range.
    #[prost(message, tag = "11")]
    Delete(Delete),
    /// Evaluates comparisons, then executes one of two lists of steps.
    #[prost(message, tag = "12")]
    Txn(Txn),
    /// Creates a lease.
    #[prost(message, tag = "13")]
    LeaseGrant(LeaseGrant),
    /// Ends a lease and deletes its keys.
    #[prost(message, tag = "14")]
    LeaseRevoke(LeaseRevoke),
    #[prost(message, tag = "15")]
    LeaseKeepAlive(LeaseKeepAlive),
    /// Ends leases that expired, unless they were renewed since the leader checked.
    #[prost(message, tag = "16")]
    LeaseExpire(LeaseExpire),
    /// Opens a session; its id is the entry's index.
    #[prost(message, tag = "17")]
    SessionOpen(SessionOpen),
    #[prost(message, tag = "18")]
    SessionClose(SessionClose),
    /// Compacts history up to a revision.
    #[prost(message, tag = "19")]
    Compact(Compact),
    /// The result is a [`DeleteDone`], which says whether more history is left to remove.
    #[prost(message, tag = "26")]
    CompactNamespace(CompactNamespace),
    /// Raises the revision from 0 to 1 without a change of keys. Does nothing at other revisions.
    #[prost(message, tag = "30")]
    FirstRevision(Nothing),
    /// Sets name and addresses of a member.
    #[prost(message, tag = "20")]
    MemberUpdate(Member),
    /// Sets the limits that all replicas share.
    #[prost(message, tag = "21")]
    SetLimits(Limits),
    /// A command for services, topics, access or the cluster as a whole.
    #[prost(message, tag = "22")]
    Cluster(ClusterOp),
    /// Raises the feature level.
    #[prost(message, tag = "23")]
    RaiseLevel(RaiseLevel),
    /// Changes the role of this site, or applies changes of the primary.
    #[prost(message, tag = "24")]
    Site(crate::site::SiteCommand),
    #[prost(message, tag = "25")]
    Bundle(Bundle),
}

/// Puts and transactions that share an entry and its time. They are executed in order, each with a
/// revision and an outcome of its own.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Bundle {
    #[prost(message, repeated, tag = "1")]
    pub commands: Vec<Command>,
}

/// Raises the feature level of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RaiseLevel {
    /// The new level. Zero in a request: the highest one that a member reads.
    #[prost(uint32, tag = "1")]
    pub level: u32,
    /// The leader has checked the members of the configuration change at this index. If there was
    /// another one since then, the command is refused.
    #[prost(uint64, tag = "2")]
    pub conf_index: u64,
    /// Only check whether the level could be raised.
    #[prost(bool, tag = "3")]
    pub dry_run: bool,
}

/// A command for services, topics, access or the cluster as a whole.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClusterOp {
    /// JSON of a [`crate::ClusterCommand`].
    #[prost(bytes = "bytes", tag = "1")]
    pub json: Bytes,
}

/// Limits that must be the same on every replica and are therefore part of the state.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Limits {
    /// Maximum number of sessions. The least recently used one is dropped beyond that. At least 1.
    #[prost(uint64, tag = "1")]
    pub sessions_max: u64,
    /// Number of revisions of history to keep without manual compaction. At least 1.
    #[prost(uint64, tag = "2")]
    pub history_revisions: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SessionOpen {}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SessionClose {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// Result of an entry.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Outcome {
    /// Latest revision after the command.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Index of the entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// True if the command was executed before and the outcome comes from the session.
    #[prost(bool, tag = "3")]
    pub replayed: bool,
    /// True if the session stored only a part of the outcome: previous values and reads are
    /// missing.
    #[prost(bool, tag = "4")]
    pub is_partial: bool,
    #[prost(oneof = "Done", tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19")]
    pub done: Option<Done>,
}

/// The result of a command, by kind.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Done {
    /// Success without further data.
    #[prost(message, tag = "10")]
    Nothing(Nothing),
    #[prost(message, tag = "11")]
    Put(PutDone),
    #[prost(message, tag = "12")]
    Delete(DeleteDone),
    #[prost(message, tag = "13")]
    Txn(TxnDone),
    /// Of a lease grant or renewal.
    #[prost(message, tag = "14")]
    Lease(LeaseDone),
    /// Of opening a session.
    #[prost(message, tag = "15")]
    Session(SessionDone),
    /// The command was rejected; nothing changed.
    #[prost(message, tag = "16")]
    Refused(Refused),
    /// Of a command for services, topics, access or the cluster as a whole.
    #[prost(message, tag = "17")]
    Cluster(ClusterDone),
    /// Of raising the feature level.
    #[prost(message, tag = "18")]
    Level(LevelDone),
    #[prost(message, tag = "19")]
    Bundle(BundleDone),
}

/// The outcomes of a [`Bundle`], in its order.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BundleDone {
    #[prost(message, repeated, tag = "1")]
    pub outcomes: Vec<Outcome>,
}

/// Result of a command for services, topics, access or the cluster as a whole.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClusterDone {
    /// JSON of a [`base::records::CommandResult`].
    #[prost(bytes = "bytes", tag = "1")]
    pub json: Bytes,
}

/// The feature level was raised, or could be raised.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LevelDone {
    /// The level before the command.
    #[prost(uint32, tag = "1")]
    pub before: u32,
    /// The requested level.
    #[prost(uint32, tag = "2")]
    pub level: u32,
}

/// Success without further data.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Nothing {}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SessionDone {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}
