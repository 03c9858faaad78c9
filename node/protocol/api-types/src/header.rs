//! Consistency of reads, and the position in the log that responses have.

use base::types::{Index, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConsistencyName {
    /// Reflects every write that was acknowledged before.
    #[default]
    Linearizable,
    /// At most as old as requested.
    Bounded,
    /// Whatever the node has.
    Local,
}

/// The log position and revision of a write. Part of every response to a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WriteHeader {
    /// Revision of the store after the write.
    pub revision: Revision,
    /// Index of the log entry.
    pub index: Index,
    /// True if the write was applied before and the response comes from the client session.
    pub replayed: bool,
    /// True if the session did not store the whole response: previous values and read results are
    /// missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// The freshness of the data in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadHeader {
    /// Revision of the data.
    pub revision: Revision,
    /// Last entry applied on the responding node.
    pub applied_index: Index,
    /// Upper bound of the data's age, milliseconds. Absent for linearizable reads and if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
}
