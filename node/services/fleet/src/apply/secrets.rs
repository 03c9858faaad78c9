//! Commands about secrets and the shares of the data key.

use super::events::EventSubject;
use super::{EntryContext, Refused, refuse};
use crate::Fleet;
use crate::command::CommandResult;
use crate::records::Key;
use crate::secret::{Holder, Version};
use base::error::Refusal;
use base::types::{NodeId, TaskId};
use secrets::seal::{PublicKey, Sealed};
use service::check;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of secrets in a cluster.
const SECRETS_MAX: usize = 1_000;
/// Longest ciphertext, bytes: the longest value plus the overhead of sealing and base64.
const SEALED_LEN_MAX: usize = secrets::VALUE_BYTES_MAX * 4 / 3 + 128;

impl Fleet {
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
        let message = match is_first {
            true => format!("manager {node} created the data key for secrets"),
            false => format!(
                "manager {node} created a new data key for secrets because no manager has the old one: existing secret values are lost"
            ),
        };
        self.emit("keys.created", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    /// Stores the public key of a manager. A share for another key is dropped: the manager cannot
    /// open it. A share for the same key stays: the manager asked before it had applied its log,
    /// and perhaps nobody else has the data key.
    pub(super) fn join_keyring(&mut self, node: NodeId, public_key: PublicKey) -> CommandResult {
        let known = self.keyring.managers.get(&node);
        let is_known = known.is_some_and(|one| one.public_key == public_key);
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
        let waits = |one: &Holder| one.public_key == public_key && one.share.is_none();
        let known = self.keyring.managers.get(&node);
        if self.keyring.id != key || !known.is_some_and(waits) || share.len() > SEALED_LEN_MAX {
            return CommandResult::Nothing;
        }
        if let Some(holder) = Arc::make_mut(&mut self.keyring).managers.get_mut(&node) {
            holder.share = Some(share.clone());
        }
        self.mark_dirty(Key::Keyring);
        let message = format!("manager {node} can now decrypt the cluster's secrets");
        self.emit("keys.shared", EventSubject::default(), message, at);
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

    pub(super) fn put_secret(
        &mut self,
        name: &str,
        version: u64,
        data: &Version,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if let Err(message) = check::secret_name(name) {
            return refuse(Refusal::Invalid, message);
        }
        let known = self.secrets.get(name);
        let next = known.map_or(1, |secret| secret.newest().saturating_add(1));
        if version != next {
            let message = match (version, known) {
                (1, Some(_)) => {
                    format!("secret {name} already exists: change its value with `secret update`")
                }
                (_, None) => format!("there is no secret {name}: create it with `secret create`"),
                _ => format!("secret {name} already has version {}: retry", next - 1),
            };
            return refuse(Refusal::Conflict, message);
        }
        if data.key != self.keyring.id || data.key == 0 {
            let message = format!(
                "secret {name} was encrypted with a key that is not the cluster's data key"
            );
            return refuse(Refusal::Conflict, message);
        }
        if data.sealed.len() > SEALED_LEN_MAX {
            return refuse(Refusal::Invalid, format!("secret {name} is too long"));
        }
        if known.is_none() && self.secrets.len() >= SECRETS_MAX {
            let message =
                format!("the cluster has {SECRETS_MAX} secrets, the maximum: remove some first");
            return refuse(Refusal::Invalid, message);
        }
        let secret = self.secrets.or_default(name.to_owned());
        if version == 1 {
            secret.created_ms = at.time_ms;
        }
        secret.updated_ms = at.time_ms;
        secret.versions.insert(version, data.clone());
        self.view.secrets.insert(name.to_owned(), version);
        self.update_secret_sizes(name);
        self.mark_dirty(Key::Secret(name.to_owned()));
        self.drop_secret_versions();
        let (kind, message) = match version {
            1 => ("secret.created", format!("secret {name} created")),
            _ => (
                "secret.updated",
                format!(
                    "secret {name} updated to version {version}: tasks assigned from now on use it"
                ),
            ),
        };
        self.emit(kind, EventSubject::default(), message, at);
        Ok(CommandResult::Secret { version })
    }

    pub(super) fn remove_secret(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if !self.secrets.contains_key(name) || name == crate::site::PEER_KEY_SECRET {
            let name = name.escape_debug();
            let message = format!("there is no secret `{name}`: list them with `secret ls`");
            return refuse(Refusal::NotFound, message);
        }
        let users = self.secret_users(name);
        if !users.is_empty() {
            let message = format!(
                "secret {name} is used by service {} (in its current or previous version): remove or update the service first",
                users.join(", ")
            );
            return refuse(Refusal::Conflict, message);
        }
        self.secrets.remove(name);
        self.view.secrets.remove(name);
        self.update_secret_sizes(name);
        self.mark_dirty(Key::Secret(name.to_owned()));
        let message = format!("secret {name} removed");
        self.emit("secret.removed", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    /// Fixes the secret versions of a task when it is assigned: the newest ones, for the whole life
    /// of the task.
    pub(super) fn pin_secrets(&mut self, id: TaskId) {
        let Some(task) = self.view.tasks.get_mut(&id) else {
            return;
        };
        let Some(spec) = self.specs.get(&(task.service, task.version)) else {
            return;
        };
        for name in spec.secret_names() {
            if let Some(&newest) = self.view.secrets.get(name) {
                task.secrets.insert(name.clone(), newest);
            }
        }
    }

    /// Drops versions that are neither the newest nor used by an unfinished task.
    pub(super) fn drop_secret_versions(&mut self) {
        if self
            .secrets
            .values()
            .all(|secret| secret.versions.len() < 2)
        {
            return;
        }
        let tasks = self.view.tasks.values();
        let living = tasks.filter(|task| !task.state.is_end());
        let used: BTreeSet<(&str, u64)> = living
            .flat_map(|task| &task.secrets)
            .map(|(name, version)| (&**name, *version))
            .collect();
        let mut gone = Vec::new();
        for (name, secret) in &self.secrets {
            let newest = secret.newest();
            let kept = |version: u64| version == newest || used.contains(&(&**name, version));
            let versions = secret.versions.keys().copied();
            gone.extend(
                versions
                    .filter(|version| !kept(*version))
                    .map(|version| (name.clone(), version)),
            );
        }
        for (name, version) in gone {
            if let Some(secret) = self.secrets.get_mut(&name) {
                secret.versions.remove(&version);
            }
            self.update_secret_sizes(&name);
            self.mark_dirty(Key::Secret(name));
        }
    }
}
