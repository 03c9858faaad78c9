//! Whether requests need permissions, the certificate authority, and revoked certificates.

use crate::quota::Quota;
use identity::CaRecord;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The settings of access, and the CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessSettings {
    #[serde(default)]
    pub mode: AuthMode,
    /// Whether `mode` was ever set. Before, the mode of a new cluster follows from the
    /// configuration of its founding members.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_set: bool,
    /// Whether all managers have had certificates since auth is `required`. From then on they
    /// accept no manager without one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_certificates: bool,
    /// Sorted by [`Quota::key`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<Quota>,
    /// None until a manager has created it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<StoredCa>,
    /// All client certificates and signed tokens expire by this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients_until_ms: Option<u64>,
    /// Its value at the last rotation. Until then, clients may need the previous CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_clients_until_ms: Option<u64>,
    /// None: the cluster accepts writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<ReadOnly>,
}

/// Data cannot be changed, because an operator wants it so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOnly {
    /// Milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When it ends by itself, milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

impl ReadOnly {
    /// Whether it has not ended at `now_ms`.
    pub fn is_on(&self, now_ms: u64) -> bool {
        self.until_ms.is_none_or(|until| now_ms < until)
    }
}

impl AccessSettings {
    pub fn is_read_only(&self, now_ms: u64) -> bool {
        self.read_only.is_some_and(|mode| mode.is_on(now_ms))
    }
}

/// Whether requests need permissions.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum AuthMode {
    /// Everybody may do everything.
    #[default]
    Off,
    /// Requests without the necessary permissions are allowed and logged.
    Warn,
    /// Requests without the necessary permissions are refused.
    Required,
}

impl AuthMode {
    /// The mode that applies to one caller. `off` and `warn` trust the operator's network, but not
    /// the images that run in it.
    pub fn for_caller(self, is_container: bool) -> Self {
        if is_container {
            AuthMode::Required
        } else {
            self
        }
    }
}

/// The certificate authority of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCa {
    /// The data key that encrypts its private key ([`crate::Keyring::id`]).
    pub data_key: u64,
    pub record: CaRecord,
}

/// A certificate that is refused, although its holder was not removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Such as `worker/7`.
    pub holder: String,
    pub revoked_ms: u64,
    /// When the revocation may be forgotten because the certificate has expired, milliseconds
    /// since the Unix epoch. None for nodes: their expired certificates still allow renewal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}
