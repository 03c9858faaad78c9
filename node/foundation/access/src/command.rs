//! Commands about access, as they are stored in the log.

use crate::{AuthMode, KeyRotation, Quota, StoredCa, TokenRole};
use base::records::{JsonCommand, write};
use base::types::{Incarnation, NodeId};
use bytes::Bytes;
use identity::api_key::StoredSecret;
use identity::{ApiKey, Serial};
use secrets::seal::{PublicKey, Sealed};
use serde::{Deserialize, Serialize};

/// Returns [`CommandResult::Nothing`], unless its documentation names another result. A command
/// that no longer applies is refused, or ignored where its documentation says so.
///
/// [`CommandResult::Nothing`]: base::records::CommandResult::Nothing
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[expect(
    clippy::large_enum_variant,
    reason = "decoded and applied one at a time"
)]
pub enum Command {
    /// Creates a join token. Returns `CommandResult::Token`.
    TokenCreate {
        /// SHA-256 of its text, hex.
        hash: String,
        /// Lifetime from the entry's time stamp on, milliseconds.
        ttl_ms: u64,
        #[serde(default, skip_serializing_if = "TokenRole::is_worker")]
        role: TokenRole,
    },
    /// Revokes a token.
    TokenRevoke { id: u64 },
    /// Stores the data key that a manager generated. Refused while any manager has a data key.
    ///
    KeyringCreate {
        node: NodeId,
        public_key: PublicKey,
        /// The data key, sealed for this manager.
        share: Sealed,
    },
    /// Publishes the public key of a manager that has no share of the data key, or cannot open it.
    ///
    KeyringJoin { node: NodeId, public_key: PublicKey },
    /// Gives a manager its share of the data key. Ignored if it has a share or another public key
    /// by now.
    KeyringShare {
        /// Id of the data key.
        key: u64,
        /// The manager that gets the share.
        node: NodeId,
        /// The public key for which the share is sealed.
        public_key: PublicKey,
        /// The data key, sealed.
        share: Sealed,
    },
    /// Removes a former member from the keyring.
    KeyringLeave { node: NodeId },
    /// Replaces the data key and the CA. Refused if they have changed meanwhile.
    KeysRotate { rotation: Box<KeyRotation> },
    /// Ends the acceptance of the previous CA.
    AuthorityRetire,
    /// A client gets a certificate or signed token that expires by this time.
    ClientCredentialIssue { until_ms: u64 },
    /// A manager has a certificate on its disk.
    CertificateSaved { node: NodeId },
    /// Admits a new node with a manager token, so that the leader may add it as a member. Repeating
    /// it for the same node changes nothing. Returns `CommandResult::Token`.
    ManagerJoin {
        name: String,
        /// Incarnation of its data directory.
        incarnation: Incarnation,
        /// SHA-256 of the token's text, hex.
        token_hash: String,
    },
    /// Sets whether requests need permissions.
    AuthModeSet { mode: AuthMode },
    /// Refuses commands that change data, or accepts them again.
    ReadOnlySet {
        read_only: bool,
        /// When it ends by itself, from the entry's time stamp on, milliseconds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// All managers have certificates. Ignored unless auth is `required`.
    CertificatesRequire,
    /// Stores the certificate authority that a manager created. Refused if the cluster has one
    /// whose private key can be decrypted.
    AuthorityCreate { authority: StoredCa },
    /// Creates an API key. Its times are moved to the entry's time stamp.
    ApiKeyCreate { key: ApiKey },
    /// Gives an API key a new secret. Refused if the key has ended.
    ApiKeyRotate {
        id: String,
        secret: StoredSecret,
        /// How long the old secret is accepted, milliseconds.
        overlap_ms: u64,
    },
    /// Revokes an API key. Repeating it changes nothing.
    ApiKeyRevoke { id: String },
    /// Revokes one certificate. Its holder may get another one.
    CertificateRevoke {
        serial: Serial,
        /// Such as `worker/7`.
        holder: String,
        /// Expiry of a person's certificate, milliseconds since the Unix epoch. None for nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        until_ms: Option<u64>,
    },
    /// Replaces a quota, or removes it if it has no rates.
    QuotaSet { quota: Quota },
}

impl JsonCommand for Command {
    fn to_json(&self) -> Bytes {
        write(self)
    }
}
