//! The data key, which encrypts secrets and the CA, and who has a share of it.

use base::types::NodeId;
use identity::CaRecord;
use secrets::seal::{PublicKey, Sealed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Longest ciphertext, bytes: the longest value plus the overhead of sealing and base64.
pub const SEALED_LEN_MAX: usize = secrets::VALUE_BYTES_MAX * 4 / 3 + 128;

/// The managers that can open sealed values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    /// Index of the entry that stored the data key. Zero: there never was one.
    pub id: u64,
    /// Managers that have published their public key.
    pub managers: BTreeMap<NodeId, Holder>,
    /// The key before, until no secret needs it any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousKey>,
}

/// A replaced data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousKey {
    /// As [`Keyring::id`].
    pub id: u64,
    /// Encrypted with the current data key.
    pub sealed: Sealed,
}

/// A new data key and a new CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    /// The previous data key. Its id is that of the key which is replaced.
    pub previous: PreviousKey,
    /// The new data key, encrypted for each manager. Not a map: inside a command, `serde` cannot
    /// read keys that are numbers.
    pub managers: Vec<(NodeId, Holder)>,
    /// Encrypted with the new data key. None if the cluster has no CA.
    pub authority: Option<CaRecord>,
}

/// A manager in the keyring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub public_key: PublicKey,
    /// The data key, sealed for this manager. None until another manager shares it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<Sealed>,
    /// Whether the manager has a certificate on its disk, so that the others accept it also when
    /// auth is `required`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_certificate: bool,
}

impl Keyring {
    /// Whether no manager has the data key: there never was one, or every holder has lost it.
    pub fn is_empty(&self) -> bool {
        self.managers.values().all(|holder| holder.share.is_none())
    }

    /// Whether managers can read what was encrypted with the data key `id`.
    pub fn can_open(&self, id: u64) -> bool {
        let previous = self.previous.as_ref().map(|previous| previous.id);
        !self.is_empty() && (id == self.id || Some(id) == previous)
    }

    pub fn share(&self, node: NodeId) -> Option<&Sealed> {
        self.managers.get(&node)?.share.as_ref()
    }
}
