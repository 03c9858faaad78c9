//! The effect of each command: `permissions`, the settings, API keys and certificates; `tokens`;
//! `keyring`, the data key and its rotation; `machine_keys`.

mod expiries;
mod keyring;
mod machine_keys;
mod permissions;
mod tokens;

use crate::records::Key;
use crate::{Access, Command, Holder, Keyring};
use base::records::{CommandResult, EntryContext, Event, Refused};
use base::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Access {
    pub fn apply(&mut self, command: &Command, at: EntryContext) -> Result<CommandResult, Refused> {
        match command {
            Command::TokenCreate { hash, ttl_ms, role } => {
                self.create_token(hash, *ttl_ms, *role, at)
            }
            Command::TokenRevoke { id } => self.revoke_token(*id, at),
            Command::KeyringCreate {
                node,
                public_key,
                share,
            } => self.create_keyring(*node, *public_key, share, at),
            Command::KeyringJoin { node, public_key } => Ok(self.join_keyring(*node, *public_key)),
            Command::KeyringShare {
                key,
                node,
                public_key,
                share,
            } => Ok(self.share_key(*key, *node, *public_key, share, at)),
            Command::KeyringLeave { node } => Ok(self.leave_keyring(*node)),
            Command::KeysRotate { rotation } => self.rotate_keys(rotation, at),
            Command::AuthorityRetire => Ok(self.retire_ca(at)),
            Command::ClientCredentialIssue { until_ms } => {
                Ok(self.note_client_credential(*until_ms))
            }
            Command::CertificateSaved { node } => Ok(self.note_certificate(*node)),
            Command::ManagerJoin {
                name,
                incarnation,
                token_hash,
            } => self.admit_manager(name, *incarnation, token_hash, at),
            Command::AuthModeSet { mode } => self.set_auth_mode(*mode, at),
            Command::ReadOnlySet { read_only, ttl_ms } => {
                Ok(self.set_read_only(*read_only, *ttl_ms, at))
            }
            Command::CertificatesRequire => Ok(self.require_certificates(at)),
            Command::AuthorityCreate { authority } => self.create_ca(authority, at),
            Command::ApiKeyCreate { key } => self.create_api_key(key, at),
            Command::ApiKeyRotate {
                id,
                secret,
                overlap_ms,
            } => self.rotate_api_key(id, secret, *overlap_ms, at),
            Command::ApiKeyRevoke { id } => self.revoke_api_key(id, at),
            Command::CertificateRevoke {
                serial,
                holder,
                until_ms,
            } => self.revoke_certificate(serial, holder, *until_ms, at),
            Command::QuotaSet { quota } => self.set_quota(quota, at),
        }
    }

    /// For a restored cluster. Its manager `first` gets the data key; without it, the values of
    /// secrets are lost.
    pub fn restart(&mut self, first: NodeId, data_key: Option<Holder>) {
        if self.keyring.id != 0 {
            self.keyring = Arc::new(Keyring {
                id: self.keyring.id,
                managers: BTreeMap::from_iter(data_key.map(|holder| (first, holder))),
                previous: self.keyring.previous.clone(),
            });
            self.mark_dirty(Key::Keyring);
        }
        if self.settings.requires_certificates || self.settings.read_only.is_some() {
            let settings = Arc::make_mut(&mut self.settings);
            // The new members have none yet.
            settings.requires_certificates = false;
            settings.read_only = None;
            self.mark_dirty(Key::Settings);
        }
    }

    /// Marks a record as changed.
    fn mark_dirty(&mut self, key: Key) {
        self.changes.mark(key);
    }

    fn emit(&mut self, kind: &str, message: String, at: EntryContext) {
        self.changes.emit(Event::new(kind, message, at));
    }
}
