//! Secrets. Requests contain values, responses never do.

use crate::header::{ReadHeader, WriteHeader};
use base::types::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::check::SECRET_NAME_PATTERN;

/// Creates a secret. Has no `Debug` because it holds the value.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = SecretRequest { name: "key".to_owned(), value: "aGVsbG8=".to_owned(), stack: None })]
pub struct SecretRequest {
    #[schemars(pattern(SECRET_NAME_PATTERN))]
    pub name: String,
    /// The value in base64.
    pub value: String,
    /// The stack that will own it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

/// A new value for a secret. Has no `Debug` because it holds the value.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = SecretValue { value: "aGVsbG8=".to_owned() })]
pub struct SecretValue {
    /// The value in base64.
    pub value: String,
}

/// Response to the creation or update of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretWritten {
    #[serde(flatten)]
    pub place: WriteHeader,
    pub name: String,
    /// Version after the write.
    pub version: u64,
}

/// The result of a comparison with the newest value of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretCompared {
    pub equal: bool,
}

/// A secret, without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretInfo {
    pub name: String,
    /// The stack that owns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// Latest version, starting at 1.
    pub version: u64,
    /// Length of the latest value, bytes.
    pub bytes: u64,
    pub created_ms: u64,
    /// Time of the latest version.
    pub updated_ms: u64,
    /// True if a manager has the data key for the latest value. Otherwise the value is lost and
    /// must be set again.
    pub readable: bool,
    /// Names of the services whose current or previous specification uses the secret.
    pub services: Vec<String>,
    /// Running tasks that have a version of the secret.
    pub tasks: Vec<SecretUse>,
}

/// The version of a secret that a task has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretUse {
    pub task: TaskId,
    pub version: u64,
}

/// Response with one secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretAnswer {
    #[serde(flatten)]
    pub secret: SecretInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Response with all secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecretsAnswer {
    /// Sorted by name.
    pub secrets: Vec<SecretInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
