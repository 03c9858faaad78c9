//! Commands about secrets.

use super::events::EventSubject;
use crate::Fleet;
use crate::secret::Version;
use access::{Keyring, SEALED_LEN_MAX};
use base::error::Refusal;
use base::feature_level;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::TaskId;
use service::check;
use service::share::Resource;
use std::collections::BTreeSet;

const SECRETS_MAX: usize = Resource::Secrets.limit() as usize;

impl Fleet {
    pub(super) fn put_secret(
        &mut self,
        name: &str,
        version: u64,
        data: &Version,
        stack: Option<&str>,
        keyring: &Keyring,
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
        // A standby must accept what the primary has.
        let is_immutable = at.feature_level >= feature_level::V0_3 && !self.view.is_suspended;
        if version > 1 && is_immutable && service::stack_of_upload(name).is_some() {
            let message = format!(
                "secret {name} is a file of a release, and cannot be changed: edit the file, and apply it"
            );
            return refuse(Refusal::Invalid, message);
        }
        if data.key != keyring.id || data.key == 0 {
            let message = format!(
                "secret {name} was encrypted with a key that is not the cluster's data key"
            );
            return refuse(Refusal::Conflict, message);
        }
        if data.sealed.len() > SEALED_LEN_MAX {
            return refuse(Refusal::Invalid, format!("secret {name} is too long"));
        }
        if known.is_none() {
            self.check_room_for_secrets(stack, 1, at)?;
            self.check_new_secret(name, stack)?;
        }
        let secret = self.secrets.or_default(name.to_owned());
        if version == 1 {
            secret.created_ms = at.time_ms;
            secret.stack = stack.map(str::to_owned);
        }
        secret.updated_ms = at.time_ms;
        secret.versions.insert(version, data.clone());
        self.secret_changed(name);
        self.drop_secret_versions();
        self.resend_preparations(name, at);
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

    /// Refuses `count` more secrets of `stack` if they would exceed a limit.
    pub fn check_room_for_secrets(
        &self,
        stack: Option<&str>,
        count: usize,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_share(Resource::Secrets, stack, count as u64, at)?;
        if self.secrets.len() + count > SECRETS_MAX {
            let message =
                format!("the cluster has {SECRETS_MAX} secrets, the maximum: remove some first");
            return refuse(Refusal::Invalid, message);
        }
        Ok(())
    }

    pub(super) fn remove_secret(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if !self.secrets.contains_key(name) || cluster_types::is_internal_secret(name) {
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
        self.drop_secret(name);
        let message = format!("secret {name} removed");
        self.emit("secret.removed", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn reseal_secret(
        &mut self,
        name: &str,
        version: u64,
        from: u64,
        data: &Version,
        keyring: &Keyring,
    ) -> CommandResult {
        let is_current = data.key == keyring.id;
        let secret = self.secrets.get_mut(name).filter(|_| is_current);
        let stored = secret.and_then(|secret| secret.versions.get_mut(&version));
        if let Some(stored) = stored.filter(|stored| stored.key == from) {
            stored.clone_from(data);
            self.secret_changed(name);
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
            self.secret_changed(&name);
        }
    }
}
