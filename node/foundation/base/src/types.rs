//! Ids and log positions as newtypes, so that swapped arguments do not compile.
//!
//! No I/O and no state. Only `raft` converts to the bare integers of raft-rs.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

macro_rules! number {
    ($(#[$meta:meta])* $name:ident, $letter:literal) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
            JsonSchema,
        )]
        #[serde(transparent)]
        #[schemars(inline)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, concat!($letter, "{}"), self.0)
            }
        }
    };
}

number!(
    /// Id of a cluster member. Never reused: a node that lost its disk returns with a new id
    /// (raft-rs issue 571). Zero means "none".
    NodeId,
    ""
);
number!(
    /// Id of a Raft group. Group 0 is the control plane; later groups are stream partitions.
    GroupId,
    "g"
);
number!(Term, "");
number!(
    /// Index of an entry in a Raft log; the first entry has index 1.
    Index,
    ""
);
number!(
    /// Revision of the key-value store; grows by one with each command that changes a key.
    Revision,
    ""
);
number!(
    /// Id of a lease on keys: the index of the entry that granted it.
    LeaseId,
    ""
);
number!(
    /// Id of a client session: the index of the entry that opened it.
    SessionId,
    ""
);

number!(
    /// Id of a service: the index of the entry that created it.
    ServiceId,
    ""
);
number!(
    /// Id of a task, from a cluster-wide counter; never reused.
    TaskId,
    ""
);
number!(
    /// Id of a worker: the index of the entry that registered it first. Zero means "none".
    WorkerId,
    ""
);
number!(
    /// Number of a worker's registration; a higher one supersedes a lower one.
    Epoch,
    ""
);

/// Random id of a data directory, drawn when the directory is created. No two directories share
/// one, so a member that returns with another incarnation has lost its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// Id of a cluster: a hash of its founding members and their incarnations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

macro_rules! hex {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{:016x}", self.0)
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = String::deserialize(from)?;
                u64::from_str_radix(&text, 16)
                    .map(Self)
                    .map_err(serde::de::Error::custom)
            }
        }

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({ "type": "string", "pattern": "^[0-9a-f]{1,16}$" })
            }
        }
    };
}

hex!(Incarnation);
hex!(ClusterId);

/// The group of the control plane: membership, keys, leases, sessions.
pub const CONTROL_GROUP: GroupId = GroupId(0);

/// Heartbeats between nodes are sent as messages of this group, which has no members.
pub const NODE_GROUP: GroupId = GroupId(u64::MAX);

/// When and by whom a cluster was created. After a loss of all data this shows that the cluster is
/// a new one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterOrigin {
    /// Wall-clock time at the founding member that reports it, milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Names of the founding members.
    pub by: Vec<String>,
    /// Whether the cluster has required authentication from its first entry on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_auth: bool,
}

/// Required freshness of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Reflects every write acknowledged before the read began.
    Linearizable,
    /// No older than `max_age`; the response states an upper bound of its age.
    Bounded { max_age: Duration },
    /// The local state of this node; the response states an upper bound of its age, if known.
    Local,
}

/// Role of a member in a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    Leader,
    /// A voter that follows a leader.
    Follower,
    /// Requests votes or pre-votes.
    Candidate,
    /// Receives the log without a vote.
    Learner,
}
