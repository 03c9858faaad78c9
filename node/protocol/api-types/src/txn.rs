//! Transactions.
//!
//! A transaction evaluates comparisons, then applies one of two lists of operations, all at one
//! revision. Comparisons and operations name their key in `key` or `key_base64`. The range of an
//! operation is set by `range_end` (exclusive), or by `prefix: true` for all keys that start with
//! the key.

use crate::header::WriteHeader;
use crate::kv::{DeleteResult, PutResult, RangeResult};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = TxnRequest::example())]
pub struct TxnRequest {
    /// If all comparisons succeed, `success` is applied, otherwise `failure`.
    pub compare: Vec<Compare>,
    pub success: Vec<TxnOp>,
    pub failure: Vec<TxnOp>,
}

impl TxnRequest {
    /// Acquires a lock that is not held.
    fn example() -> Self {
        let lock = || Some("lock".to_owned());
        TxnRequest {
            compare: vec![Compare {
                key: lock(),
                number: Some(0),
                ..Compare::default()
            }],
            success: vec![TxnOp::Put(PutStep {
                key: lock(),
                value: Some("me".to_owned()),
                ..PutStep::default()
            })],
            failure: vec![TxnOp::Get(RangeStep {
                key: lock(),
                ..RangeStep::default()
            })],
        }
    }
}

/// A comparison: stored target, `relation`, given operand.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Compare {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// `version`, `create_revision`, `mod_revision`, `lease` or `value`.
    pub target: TargetName,
    /// `equal`, `greater`, `less` or `not_equal`.
    pub relation: RelationName,
    /// The operand for all targets but `value`. A key that does not exist has 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The operand for target `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The operand for target `value`, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

/// The property of a key that a comparison uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TargetName {
    /// Number of writes since the key was created.
    #[default]
    Version,
    /// Revision at which the key was created.
    CreateRevision,
    /// Revision of the last write.
    ModRevision,
    Value,
    Lease,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RelationName {
    #[default]
    Equal,
    /// The stored operand is greater.
    Greater,
    /// The stored operand is less.
    Less,
    NotEqual,
}

/// One operation, tagged with its kind: `{"put": {...}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TxnOp {
    /// Writes a key.
    Put(PutStep),
    /// Deletes a key or a range.
    Delete(RangeStep),
    /// Reads a key or a range. Sees the effects of earlier operations.
    Get(RangeStep),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PutStep {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// Lease to attach to the key; zero for none.
    pub lease: u64,
    /// Whether to return the previous record.
    pub prev: bool,
}

/// A delete or get operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RangeStep {
    /// Key, or start of the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// End of the range, exclusive. Absent for a single key, one zero byte for a range without end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_end: Option<String>,
    /// End of the range in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range_end_base64: Option<String>,
    /// True for all keys that start with the key.
    pub prefix: bool,
    /// Maximum number of records to read; zero for the server's limit.
    pub limit: u64,
    /// Return keys without values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Whether a delete returns the previous records.
    pub prev: bool,
}

/// Response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TxnAnswer {
    #[serde(flatten)]
    pub place: WriteHeader,
    /// True if all comparisons succeeded.
    pub succeeded: bool,
    /// One result for each applied operation.
    pub results: Vec<TxnResult>,
}

/// The result of one operation, tagged with the same kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TxnResult {
    Put(PutResult),
    Delete(DeleteResult),
    Get(RangeResult),
}
