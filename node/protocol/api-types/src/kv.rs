//! Keys, leases and client sessions.

use crate::header::{ReadHeader, WriteHeader};
use crate::text::from_text;
use base::error::{Code, Error};
use base::types::{LeaseId, Revision, SessionId};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// Key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key in base64, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Value, if it is UTF-8 and was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value in base64, if it is not UTF-8 and was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// Number of writes since the key was created, from 1.
    pub version: u64,
    /// Revision at which the key was created.
    pub create_revision: Revision,
    /// Revision of the last write.
    pub mod_revision: Revision,
    /// Attached lease; zero for none.
    pub lease: LeaseId,
}

impl Record {
    pub fn key_bytes(&self) -> Result<Bytes, Error> {
        let key = from_text("key", self.key.clone(), self.key_base64.clone())?;
        key.ok_or_else(|| Error::new(Code::InvalidArgument, "the record has no key"))
    }

    /// `None` if only keys were requested.
    pub fn value_bytes(&self) -> Result<Option<Bytes>, Error> {
        from_text("value", self.value.clone(), self.value_base64.clone())
    }
}

/// Response to a put.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PutAnswer {
    #[serde(flatten)]
    pub place: WriteHeader,
    #[serde(flatten)]
    pub done: PutResult,
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PutResult {
    /// Version of the key after the put.
    pub version: u64,
    /// Revision at which the key was created.
    pub create_revision: Revision,
    /// The previous record, if requested and present.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev: Option<Record>,
}

/// Response to a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeleteAnswer {
    #[serde(flatten)]
    pub place: WriteHeader,
    #[serde(flatten)]
    pub done: DeleteResult,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeleteResult {
    /// Number of deleted keys.
    pub deleted: u64,
    /// The previous records, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prev: Vec<Record>,
    /// True if `limit` left some keys of the range.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
}

/// Response to a read of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GetAnswer {
    #[serde(flatten)]
    pub record: Record,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response to a read of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RangeAnswer {
    #[serde(flatten)]
    pub found: RangeResult,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// The result of a read of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RangeResult {
    /// Records in key order.
    pub kvs: Vec<Record>,
    /// True if the limit cut the list short: continue with `after=` the last key.
    pub more: bool,
    /// Number of keys in the whole range; exact if `more` is false.
    pub count: u64,
}

/// Grants a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = LeaseRequest { ttl_ms: 10_000 })]
pub struct LeaseRequest {
    /// Time to live, milliseconds.
    pub ttl_ms: u64,
}

/// Response to the grant or renewal of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseAnswer {
    #[serde(flatten)]
    pub place: WriteHeader,
    pub id: LeaseId,
    /// Time to live, milliseconds.
    pub ttl_ms: u64,
}

/// Response with a new client session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SessionAnswer {
    #[serde(flatten)]
    pub place: WriteHeader,
    pub id: SessionId,
}

/// Compacts the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = CompactRequest { revision: 0 })]
pub struct CompactRequest {
    /// History up to and including this revision is deleted, except what current keys need.
    pub revision: u64,
}

/// A further step of an import. Each may be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = KeyImportRequest::default())]
pub struct KeyImportRequest {
    /// The `index` in the response to its start.
    pub id: u64,
    /// Stages the next keys and leases: a protobuf message.
    pub page_base64: Option<String>,
    /// Installs what was staged. The cluster continues after this revision.
    pub revision: Option<u64>,
}

/// A change of one key, as sent by a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchChange {
    /// The record after the change. After a delete only the key and the revision of the delete are
    /// set.
    #[serde(flatten)]
    pub record: Record,
    /// Revision of the previous write of the key; zero if the key did not exist.
    pub prev_revision: Revision,
    /// Leader's wall clock, milliseconds since the Unix epoch. For people only.
    pub time_ms: u64,
}

/// The progress of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchProgress {
    /// All changes up to and including this revision have been sent.
    pub revision: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::Index;

    #[test]
    fn flattened_responses_round_trip() {
        let answer = GetAnswer {
            record: Record {
                key: Some("a".to_owned()),
                value_base64: Some("/w==".to_owned()),
                version: 2,
                ..Record::default()
            },
            fresh: ReadHeader {
                revision: Revision(9),
                applied_index: Index(11),
                age_ms: Some(3),
            },
        };
        let json = serde_json::to_string(&answer).unwrap();
        assert_eq!(serde_json::from_str::<GetAnswer>(&json).unwrap(), answer);
        assert_eq!(answer.record.value_bytes().unwrap().unwrap(), &b"\xff"[..]);
    }
}
