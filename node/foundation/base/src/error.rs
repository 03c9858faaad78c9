//! The error that every client sees: one shape over HTTP, peer forwarding and the library.
//!
//! It answers three questions: does a retry help, may the command have taken effect, and who leads.
//! An unknown outcome is not a failure: `outcome_unknown` is true whenever the command may still
//! take effect.

use crate::types::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Stable error code for programs.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::VariantArray,
)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// This node is not the leader and could not forward the request. Or another node leads the
    /// requested partition or consumer group.
    NotLeader,
    /// No leader is known.
    NoLeader,
    /// No response in time.
    Timeout,
    /// A queue is full.
    Overloaded,
    /// Key, value or body is over its limit.
    TooLarge,
    /// The request is malformed or contradicts itself.
    InvalidArgument,
    /// No such key, member, lease or route.
    NotFound,
    /// A condition on version or revision does not hold.
    PreconditionFailed,
    /// The requested revision was compacted, or the records at the requested offset were deleted.
    Compacted,
    /// The requested revision or offset does not exist yet.
    FutureRevision,
    /// The lease does not exist (it may have expired).
    LeaseNotFound,
    /// The session does not exist (it may have been evicted): open a new one.
    SessionUnknown,
    /// The sequence number is older than the session's last one.
    SessionStale,
    /// The node or cluster refuses writes, for example because a disk is nearly full.
    ReadOnly,
    /// The data is older than the request allows.
    TooStale,
    /// A membership change is refused: another one is in progress, or it would break the quorum.
    Conflict,
    /// A token is missing, unknown, expired or revoked; or a web page of another site made the
    /// request.
    Forbidden,
    /// The node is stopping.
    ShuttingDown,
    /// The node stopped serving: its disk failed or an invariant broke.
    Poisoned,
    /// The node could not be reached, or the connection broke; only clients report it.
    Unreachable,
    /// A bug.
    Internal,
}

impl Code {
    /// HTTP status of the code.
    pub fn http_status(self) -> u16 {
        match self {
            Code::InvalidArgument => 400,
            Code::Forbidden => 403,
            Code::NotFound | Code::LeaseNotFound => 404,
            Code::PreconditionFailed => 412,
            Code::Conflict | Code::SessionUnknown | Code::SessionStale => 409,
            Code::Compacted => 410,
            Code::TooLarge => 413,
            Code::FutureRevision => 416,
            Code::Overloaded => 429,
            Code::Internal => 500,
            Code::Timeout => 504,
            Code::ReadOnly => 507,
            Code::NotLeader
            | Code::NoLeader
            | Code::TooStale
            | Code::ShuttingDown
            | Code::Unreachable
            | Code::Poisoned => 503,
        }
    }

    /// True if the same request may succeed later or on another node.
    pub fn is_retryable(self) -> bool {
        matches!(
            self,
            Code::NotLeader
                | Code::NoLeader
                | Code::Timeout
                | Code::Overloaded
                | Code::ReadOnly
                | Code::TooStale
                | Code::ShuttingDown
                | Code::Unreachable
                | Code::Poisoned
        )
    }
}

/// The leader as known to the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leader {
    pub id: NodeId,
    pub name: String,
    /// HTTP address, `host:port`.
    pub http: String,
}

/// The error. `Display` prints message and hint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{message}{}", hint.as_deref().map(|hint| format!(" ({hint})")).unwrap_or_default())]
pub struct Error {
    pub code: Code,
    /// One sentence for people: what failed, and where.
    pub message: String,
    /// True if the same request may succeed later or on another node.
    pub retryable: bool,
    /// True if the command may have taken effect, or still may.
    pub outcome_unknown: bool,
    /// Seconds that a client must wait before it tries again, as in the header `Retry-After`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u16>,
    /// None if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<Leader>,
    /// What to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

impl Error {
    /// An error of a request that certainly had no effect.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Error {
            code,
            message: message.into(),
            retryable: code.is_retryable(),
            outcome_unknown: false,
            retry_after_s: None,
            leader: None,
            hint: None,
        }
    }

    /// Marks the outcome as unknown: the command may have taken effect.
    pub fn with_unknown_outcome(mut self) -> Self {
        self.outcome_unknown = true;
        self
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub fn leader(mut self, leader: Option<Leader>) -> Self {
        self.leader = leader;
        self
    }
}

/// Why a command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Refusal {
    /// The command is malformed (empty key, unknown operation).
    Invalid = 0,
    /// A condition does not hold.
    Precondition = 1,
    LeaseNotFound = 2,
    SessionUnknown = 3,
    /// The sequence number is older than the session's last one.
    SessionStale = 4,
    Compacted = 5,
    FutureRevision = 6,
    /// No such service, worker, volume or token.
    NotFound = 7,
    /// The name is in use, or the object's state does not allow the operation.
    Conflict = 8,
    /// The token is unknown, expired or revoked.
    Forbidden = 9,
    /// The command would change or return more than one entry may.
    TooLarge = 10,
    /// An operator has made the cluster read-only.
    ReadOnly = 11,
    /// A transaction writes a key twice.
    DuplicateKey = 12,
    /// This site is not the primary, or has no lease.
    NotPrimary = 13,
    /// The keys of a built-in service have reached their limit.
    NoSpace = 14,
}
