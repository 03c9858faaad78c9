//! Commands that replace the data key and the certificate authority while the cluster works.
//!
//! ```text
//! KeysRotate ─▶ both keys and both authorities are accepted
//!   secrets are encrypted again, one after the other ─▶ PreviousKeyDrop
//!   nodes get new certificates                       ─▶ AuthorityRetire
//! ```

use super::events::EventSubject;
use super::{EntryContext, Refused, refuse};
use crate::Fleet;
use crate::access::StoredAuthority;
use crate::command::CommandResult;
use crate::records::Key;
use crate::secret::{KeyRotation, Version};
use base::error::Refusal;
use std::sync::Arc;

impl Fleet {
    pub(super) fn rotate_keys(
        &mut self,
        rotation: &KeyRotation,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.keyring.previous.is_some() {
            let message = "secrets are still being encrypted with the key of the last rotation";
            return refuse(Refusal::Conflict, message);
        }
        let current = self.usable_authority().map(|record| &record.root);
        let replaced = rotation.authority.as_ref();
        let replaced = replaced.and_then(|record| record.previous.as_ref());
        let is_current = self.keyring.id == rotation.previous.id
            && current == replaced.map(|previous| &previous.root);
        if self.keyring.id == 0 || !is_current {
            return refuse(Refusal::Conflict, "the keys have changed meanwhile");
        }
        let keyring = Arc::make_mut(&mut self.keyring);
        keyring.id = at.index;
        keyring.previous = Some(rotation.previous.clone());
        for (node, holder) in &mut keyring.managers {
            let mut managers = rotation.managers.iter();
            let new = managers.find(|(id, _)| id == node).map(|(_, new)| new);
            let new = new.filter(|new| new.public_key == holder.public_key);
            // The others get their share from a manager that has it.
            holder.share = new.and_then(|new| new.share.clone());
            holder.has_certificate = false;
        }
        self.mark_dirty(Key::Keyring);
        let mut message = "data key replaced".to_owned();
        if let Some(record) = &rotation.authority {
            let authority = StoredAuthority {
                data_key: at.index,
                record: record.clone(),
            };
            message += &format!("; new certificate authority {}", record.root.fingerprint());
            Arc::make_mut(&mut self.access).authority = Some(authority);
            self.mark_dirty(Key::Access);
        }
        self.emit("keys.rotated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn reseal_secret(
        &mut self,
        (name, version): (&str, u64),
        from: u64,
        data: &Version,
    ) -> CommandResult {
        let is_current = data.key == self.keyring.id;
        let secret = self.secrets.get_mut(name).filter(|_| is_current);
        let stored = secret.and_then(|secret| secret.versions.get_mut(&version));
        if let Some(stored) = stored.filter(|stored| stored.key == from) {
            stored.clone_from(data);
            self.update_secret_sizes(name);
            self.mark_dirty(Key::Secret(name.to_owned()));
        }
        CommandResult::Nothing
    }

    pub(super) fn drop_previous_key(&mut self, id: u64, at: EntryContext) -> CommandResult {
        let previous = self.keyring.previous.as_ref();
        if previous.is_some_and(|previous| previous.id == id) && self.sealed_with(id).is_none() {
            Arc::make_mut(&mut self.keyring).previous = None;
            self.mark_dirty(Key::Keyring);
            let message = "all secrets are encrypted with the new data key".to_owned();
            self.emit("keys.rotated", EventSubject::default(), message, at);
        }
        CommandResult::Nothing
    }

    /// A value that is encrypted with the data key `id`: name and version.
    pub fn sealed_with(&self, id: u64) -> Option<(&str, u64)> {
        self.secrets.iter().find_map(|(name, secret)| {
            let mut versions = secret.versions.iter();
            let found = versions.find(|(_, data)| data.key == id);
            found.map(|(version, _)| (name.as_str(), *version))
        })
    }

    /// Refuses the previous authority. The join tokens from before the rotation end with it: they
    /// name this authority, so no new node would show them to a manager.
    pub(super) fn retire_authority(&mut self, at: EntryContext) -> CommandResult {
        let authority = self.access.authority.as_ref();
        let rotated = authority.filter(|authority| authority.record.previous.is_some());
        if let Some(authority) = rotated {
            let record = authority.record.finish_rotation();
            let authority = StoredAuthority {
                record,
                ..authority.clone()
            };
            let ended = self.remove_tokens_before(authority.data_key);
            Arc::make_mut(&mut self.access).authority = Some(authority);
            self.mark_dirty(Key::Access);
            let mut message =
                "certificates of the previous authority are refused from now on".to_owned();
            if ended > 0 {
                message += &format!("; join tokens from before the rotation revoked: {ended}");
            }
            self.emit("authority.retired", EventSubject::default(), message, at);
        }
        CommandResult::Nothing
    }
}
