//! Commands that share the data key, and that replace it and the certificate authority while the
//! cluster works.
//!
//! ```text
//! KeysRotate ─▶ both keys and both CAs are accepted
//!   secrets are encrypted again, one after the other ─▶ PreviousKeyDrop
//!   nodes get new certificates                       ─▶ AuthorityRetire
//! ```

use crate::records::Key;
use crate::{Access, Holder, KeyRotation, SEALED_LEN_MAX, StoredCa};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::NodeId;
use secrets::seal::{PublicKey, Sealed};
use std::sync::Arc;

impl Access {
    /// Stores the first data key, or a new one after all managers have lost the old one.
    pub(super) fn create_keyring(
        &mut self,
        node: NodeId,
        public_key: PublicKey,
        share: &Sealed,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if !self.keyring.is_empty() {
            return refuse(
                Refusal::Conflict,
                "the cluster already has a data key for secrets",
            );
        }
        let is_first = self.keyring.id == 0;
        let keyring = Arc::make_mut(&mut self.keyring);
        keyring.id = at.index;
        let holder = Holder {
            public_key,
            share: Some(share.clone()),
            has_certificate: false,
        };
        keyring.managers.insert(node, holder);
        self.mark_dirty(Key::Keyring);
        let message = if is_first {
            format!("manager {node} created the data key for secrets")
        } else {
            format!(
                "manager {node} created a new data key for secrets because no manager has the old one: existing secret values are lost"
            )
        };
        self.emit("keys.created", message, at);
        Ok(CommandResult::Nothing)
    }

    /// Stores the public key of a manager. A share for another key is dropped: the manager cannot
    /// open it. A share for the same key stays: the manager asked before it had applied its log,
    /// and perhaps nobody else has the data key.
    pub(super) fn join_keyring(&mut self, node: NodeId, public_key: PublicKey) -> CommandResult {
        let known = self.keyring.managers.get(&node);
        let is_known = known.is_some_and(|holder| holder.public_key == public_key);
        if self.keyring.id > 0 && !is_known {
            let holder = Holder {
                public_key,
                share: None,
                has_certificate: false,
            };
            let keyring = Arc::make_mut(&mut self.keyring);
            keyring.managers.insert(node, holder);
            self.mark_dirty(Key::Keyring);
        }
        CommandResult::Nothing
    }

    /// Notes that a manager has saved its certificate.
    pub(super) fn note_certificate(&mut self, node: NodeId) -> CommandResult {
        let known = self.keyring.managers.get(&node);
        if known.is_some_and(|holder| !holder.has_certificate) {
            if let Some(holder) = Arc::make_mut(&mut self.keyring).managers.get_mut(&node) {
                holder.has_certificate = true;
            }
            self.mark_dirty(Key::Keyring);
        }
        CommandResult::Nothing
    }

    /// Gives a manager its share. Ignored if the manager has a share or another public key, or if
    /// the data key is not the current one.
    pub(super) fn share_key(
        &mut self,
        key: u64,
        node: NodeId,
        public_key: PublicKey,
        share: &Sealed,
        at: EntryContext,
    ) -> CommandResult {
        let waits = |holder: &Holder| holder.public_key == public_key && holder.share.is_none();
        let known = self.keyring.managers.get(&node);
        if self.keyring.id != key || !known.is_some_and(waits) || share.len() > SEALED_LEN_MAX {
            return CommandResult::Nothing;
        }
        if let Some(holder) = Arc::make_mut(&mut self.keyring).managers.get_mut(&node) {
            holder.share = Some(share.clone());
        }
        self.mark_dirty(Key::Keyring);
        let message = format!("manager {node} can now decrypt the cluster's secrets");
        self.emit("keys.shared", message, at);
        CommandResult::Nothing
    }

    /// Removes the share of a former member.
    pub(super) fn leave_keyring(&mut self, node: NodeId) -> CommandResult {
        if self.keyring.managers.contains_key(&node) {
            Arc::make_mut(&mut self.keyring).managers.remove(&node);
            self.mark_dirty(Key::Keyring);
        }
        CommandResult::Nothing
    }

    pub(super) fn rotate_keys(
        &mut self,
        rotation: &KeyRotation,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.keyring.previous.is_some() {
            let message = "secrets are still being encrypted with the key of the last rotation";
            return refuse(Refusal::Conflict, message);
        }
        let current = self.usable_ca().map(|record| &record.root);
        let replaced = rotation.authority.as_ref();
        let replaced = replaced.and_then(|record| record.previous.as_ref());
        let is_current = self.keyring.id == rotation.previous.id
            && current == replaced.map(|previous| &previous.root);
        if self.keyring.id == 0 || !is_current {
            return refuse(Refusal::Conflict, "the keys were changed concurrently");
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
            let authority = StoredCa {
                data_key: at.index,
                record: record.clone(),
            };
            message += &format!("; new certificate authority {}", record.root.fingerprint());
            let settings = Arc::make_mut(&mut self.settings);
            settings.authority = Some(authority);
            settings.previous_clients_until_ms = settings.clients_until_ms;
            self.mark_dirty(Key::Settings);
        }
        self.emit("keys.rotated", message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn note_client_credential(&mut self, until_ms: u64) -> CommandResult {
        if self.settings.clients_until_ms < Some(until_ms) {
            Arc::make_mut(&mut self.settings).clients_until_ms = Some(until_ms);
            self.mark_dirty(Key::Settings);
        }
        CommandResult::Nothing
    }

    /// Forgets the previous data key. The caller has checked that no secret needs it.
    pub fn drop_previous_key(&mut self, id: u64, at: EntryContext) -> CommandResult {
        let previous = self.keyring.previous.as_ref();
        if previous.is_some_and(|previous| previous.id == id) {
            Arc::make_mut(&mut self.keyring).previous = None;
            self.mark_dirty(Key::Keyring);
            let message = "all secrets are encrypted with the new data key".to_owned();
            self.emit("keys.rotated", message, at);
        }
        CommandResult::Nothing
    }

    /// Refuses the previous CA. The join tokens from before the rotation end with it: they
    /// name this CA, so no new node would show them to a manager.
    pub(super) fn retire_ca(&mut self, at: EntryContext) -> CommandResult {
        let authority = self.settings.authority.as_ref();
        let rotated = authority.filter(|authority| authority.record.previous.is_some());
        if let Some(authority) = rotated {
            let record = authority.record.finish_rotation();
            let authority = StoredCa {
                record,
                ..authority.clone()
            };
            let ended = self.remove_tokens_before(authority.data_key);
            Arc::make_mut(&mut self.settings).authority = Some(authority);
            self.mark_dirty(Key::Settings);
            let mut message =
                "certificates of the previous authority are refused from now on".to_owned();
            if ended > 0 {
                message += &format!("; join tokens from before the rotation revoked: {ended}");
            }
            self.emit("authority.retired", message, at);
        }
        CommandResult::Nothing
    }
}
