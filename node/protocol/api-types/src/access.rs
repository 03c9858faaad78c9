//! Whether requests need permissions; API keys, and their tokens and certificates.

use crate::header::{ReadHeader, WriteHeader};
use access::AuthMode;
use base::types::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sets whether requests need permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = AuthRequest { mode: AuthMode::Warn })]
pub struct AuthRequest {
    pub mode: AuthMode,
}

/// Whether requests need permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuthAnswer {
    pub mode: AuthMode,
    /// Fingerprint of the certificate authority, for clients that use TLS. Absent until a manager
    /// has created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
    /// The CA certificates as PEM, for Kafka clients and other programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// Nodes that may still need the previous CA after `RotateKeys`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rotation_waits_for: Vec<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Makes the cluster read-only, or writable again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ReadOnlyRequest::default())]
pub struct ReadOnlyRequest {
    pub read_only: bool,
    /// After this time the cluster accepts writes again by itself, milliseconds. By default it
    /// stays read-only until a request makes it writable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub ttl_ms: Option<u64>,
}

/// Whether the cluster is read-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReadOnlyAnswer {
    pub read_only: bool,
    /// Since when, milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// When it expires, milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Replaces the data key of the secrets and the certificate authority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = KeysRequest::default())]
pub struct KeysRequest {
    /// Instead, refuses certificates of the previous CA from now on. Nodes that have no new
    /// one need a join token.
    pub finish: bool,
}

/// Creates an API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ApiKeyRequest::example())]
pub struct ApiKeyRequest {
    /// Who uses the key: letters, digits, `.`, `-` and `_`.
    pub user: String,
    /// What the key may do, such as `operate:service/web-`. Never more than its creator may do.
    pub grants: Vec<String>,
    /// Time to live, milliseconds. By default the key does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Makes it the key of this manager's machine. It replaces the previous one, and is revoked
    /// when the member is removed. Needs all permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<NodeId>,
}

impl ApiKeyRequest {
    fn example() -> Self {
        ApiKeyRequest {
            user: "shop".to_owned(),
            grants: vec!["operate:service/web-".to_owned()],
            ttl_ms: None,
            member: None,
        }
    }
}

/// Gives an API key a new secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = RotateRequest::default())]
pub struct RotateRequest {
    /// How long the old secret is accepted, milliseconds; one hour by default, at most 30 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlap_ms: Option<u64>,
}

/// A new or rotated API key. Only this response contains the key itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiKeyCreated {
    #[serde(flatten)]
    pub place: WriteHeader,
    pub id: String,
    pub user: String,
    /// The secret text of the key.
    pub key: String,
    /// Fingerprint of the cluster's certificate authority, by which clients recognize its managers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

/// An API key, without its secret text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiKeyInfo {
    pub id: String,
    pub user: String,
    pub grants: Vec<String>,
    pub created_ms: u64,
    /// Absent if the key does not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// Absent if the key was not revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_ms: Option<u64>,
    /// The manager whose removal revokes the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<NodeId>,
}

/// Response with all API keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ApiKeysAnswer {
    /// Sorted by id.
    pub keys: Vec<ApiKeyInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

/// Asks for a signed token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = SignedTokenRequest::default())]
pub struct SignedTokenRequest {
    /// Time to live, milliseconds; one hour by default, at most 24 hours. The token expires no
    /// later than the caller's own credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_000, max = 86_400_000))]
    pub ttl_ms: Option<u64>,
}

/// A signed token. The cluster does not store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignedTokenIssued {
    /// For the header `Authorization: Bearer TOKEN`.
    pub token: String,
    /// Id of the API key whose permissions it has.
    pub key_id: String,
    pub user: String,
    pub expires_ms: u64,
}

/// Asks for a client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = CertificateRequest::default())]
pub struct CertificateRequest {
    /// A PKCS#10 request for an ECDSA key over P-256, as PEM. Names in it are ignored.
    pub signing_request: String,
    /// Time to live, milliseconds; 24 hours by default, at most 366 days. The certificate expires
    /// no later than the caller's own credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_000, max = 31_622_400_000_u64))]
    pub ttl_ms: Option<u64>,
}

/// A client certificate. The cluster does not store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateIssued {
    /// The certificate, then those of the CA, as PEM.
    pub certificate: String,
    /// Id of the API key whose permissions it has.
    pub key_id: String,
    pub user: String,
    pub expires_ms: u64,
}
