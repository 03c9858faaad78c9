//! Replicated state of access: who may connect, join and ask, and how much. Pure.
//!
//! Reading order: [`Access`], here; `settings`, the auth mode and the CA; `token`, joining;
//! `keyring`, the data key; `quota`, rates of Kafka clients; `command`; `apply`, their effect;
//! `records`, the stored form. [`base::records`] has the rules for all of them.
//!
//! Not here: certificates, API keys and permissions as values (crate `identity`), and the values of
//! secrets (crate `fleet`).

mod apply;
mod command;
mod keyring;
mod quota;
mod records;
mod settings;
mod token;

pub use command::Command;
pub use keyring::{Holder, KeyRotation, Keyring, PreviousKey, SEALED_LEN_MAX};
pub use quota::{QUOTAS_MAX, Quota, rate_of};
pub use settings::{AccessSettings, AuthMode, ReadOnly, Revocation, StoredCa};
pub use token::{Admission, Token, TokenRole, token_hash};

use base::map::PersistentMap;
use base::records::Changes;
use identity::{ApiKey, CaRecord, Peer, Serial};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    pub settings: Arc<AccessSettings>,
    pub keyring: Arc<Keyring>,
    /// Join tokens, by id.
    pub tokens: PersistentMap<u64, Token>,
    /// API keys, by id.
    pub api_keys: PersistentMap<String, ApiKey>,
    /// Revoked certificates, by serial number.
    pub revocations: PersistentMap<Serial, Revocation>,
    pub changes: Changes<records::Key>,
}

impl Access {
    /// The CA, if managers that have the data key can use it.
    pub fn usable_ca(&self) -> Option<&CaRecord> {
        let authority = self.settings.authority.as_ref();
        let has_key = |authority: &&StoredCa| authority.data_key == self.keyring.id;
        let usable = authority.filter(|authority| has_key(authority) && !self.keyring.is_empty());
        usable.map(|authority| &authority.record)
    }

    /// Whether other connections are accepted than in the state `before`.
    pub fn accept_policy_differs(&self, before: &Access) -> bool {
        self.settings != before.settings || self.revocations != before.revocations
    }

    /// Whether connections with this certificate are refused. Removed nodes may connect, because
    /// they must learn that they were removed; what they ask for is refused. The API key behind a
    /// person's certificate is checked with each request, too.
    pub fn is_revoked(&self, peer: &Peer) -> bool {
        self.revocations.contains_key(peer.serial())
    }
}
