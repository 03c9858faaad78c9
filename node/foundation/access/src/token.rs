//! The tokens with which workers and managers join.

use base::types::Incarnation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Which nodes a token lets join.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase")]
pub enum TokenRole {
    #[default]
    Worker,
    /// Members of group 0.
    Manager,
}

impl TokenRole {
    /// Whether this is the default.
    pub fn is_worker(&self) -> bool {
        *self == TokenRole::Worker
    }
}

/// A manager that was admitted with a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub name: String,
    /// Incarnation of its data directory.
    pub incarnation: Incarnation,
}

/// A join token. Only its hash is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// SHA-256 of the token's text, hex.
    pub hash: String,
    /// Expiry time, milliseconds since the Unix epoch. Compared with the time stamp of the entry
    /// that uses the token.
    pub expires_ms: u64,
    pub created_ms: u64,
    /// Number of nodes that joined with it.
    pub used: u64,
    #[serde(default, skip_serializing_if = "TokenRole::is_worker")]
    pub role: TokenRole,
    /// The last managers that it admitted, oldest first: a repeated request is not counted again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub admitted: Vec<Admission>,
    /// Managers that were removed after the token was created, oldest first: the token does not
    /// admit them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
}

/// The SHA-256 of a token's text in hex, as stored in the log.
pub fn token_hash(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text.as_bytes()))
}
