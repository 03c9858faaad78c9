//! Join tokens.

use crate::header::{ReadHeader, WriteHeader};
use access::TokenRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Every token starts with this, so that people and secret scanners recognize it.
pub const TOKEN_PREFIX: &str = "swt-";

/// `join` adds managers until the cluster has this many.
pub const JOIN_MANAGERS_MAX: usize = 3;

/// Creates a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = TokenRequest::default())]
pub struct TokenRequest {
    /// Role of the nodes that may join with the token; worker by default.
    pub role: TokenRole,
    /// Time to live, milliseconds; one day by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 31_622_400_000_u64))]
    pub ttl_ms: Option<u64>,
}

/// A new token. Only this response contains the token itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenCreated {
    #[serde(flatten)]
    pub place: WriteHeader,
    pub id: u64,
    /// Role of the nodes that may join with the token.
    #[serde(default)]
    pub role: TokenRole,
    /// The secret text of the token.
    pub token: String,
    pub expires_ms: u64,
}

/// A token, without its secret text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    pub id: u64,
    pub created_ms: u64,
    pub expires_ms: u64,
    /// Role of the nodes that may join with the token.
    #[serde(default)]
    pub role: TokenRole,
    /// Number of workers or managers that joined with the token.
    pub used: u64,
}

/// Response with all tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokensAnswer {
    /// Sorted by id.
    pub tokens: Vec<TokenInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}
