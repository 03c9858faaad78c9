//! The entries that create and discard the isolated copy of a stack.
//!
//! A copy begins as the restore of another stack's point under a name that has nothing yet. So all
//! data under that name belongs to the copy, and is deleted with it. [`service::isolation`]
//! explains what its services may be.

use super::events::EventSubject;
use crate::Fleet;
use crate::stack::recovery::{Restore, StackCopy};
use base::error::Refusal;
use base::records::{EntryContext, Refused, refuse};
use service::Spec;
use service::restore::{RestoreInfo, RestoreStatus};

impl Fleet {
    /// Refuses a name under which the cluster has a stack, a service, a volume or a secret.
    pub fn check_new_copy(&self, name: &str) -> Result<(), Refused> {
        let checked = service::check::name("the name of the copy", name);
        checked.or_else(|why| refuse(Refusal::Invalid, why))?;

        let is_owner = |stack: &Option<String>| stack.as_deref() == Some(name);
        let mut specs = self.view.services.values().map(|it| &it.current.spec);
        let mut volumes = self.view.volumes.values();
        let what = if self.stacks.contains_key(name) || specs.any(|it| is_owner(&it.stack)) {
            "exists"
        } else if volumes.any(|volume| is_owner(&volume.stack)) {
            "has left volumes"
        } else if self.secrets.values().any(|secret| is_owner(&secret.stack)) {
            "has left secrets"
        } else {
            return Ok(());
        };

        let message = format!("stack {name} {what}, and a copy needs a name that is not in use");
        refuse(Refusal::Conflict, message)
    }

    pub(super) fn submit_copy(
        &mut self,
        name: &str,
        source: &str,
        has_egress: bool,
        info: RestoreInfo,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.check_new_copy(name)?;
        let point = info.point;

        let record = self.stack_mut(name);
        record.id = at.index;
        record.copy = Some(StackCopy {
            source: source.to_owned(),
            has_egress,
            is_discarded: false,
        });
        record.recovery.restore = Some(Restore {
            info,
            skips_point: true,
            ..Restore::default()
        });

        let message = format!("restore of point {point} of stack {source} as {name} submitted");
        self.emit("restore.submitted", EventSubject::default(), message, at);
        Ok(())
    }

    /// Lets the leader delete the data of a copy whose services are being removed. Returns false if
    /// `name` is no copy, or has not written any data: what is under its name is not its own then.
    pub(super) fn discard_copy(&mut self, name: &str, at: EntryContext) -> bool {
        let record = self.stacks.get(name).filter(|stack| stack.copy.is_some());
        let restore = record.and_then(|stack| stack.recovery.restore.as_ref());
        let status = restore.map(|restore| restore.info.status);
        if matches!(
            status,
            None | Some(RestoreStatus::Saving | RestoreStatus::Failed)
        ) {
            return false;
        }

        if status == Some(RestoreStatus::Writing) {
            self.give_up_restore(name, "the copy was removed".to_owned(), at);
        }
        if self.stack_mut(name).progress.is_some() {
            self.abandon_release(name, "the copy was removed", at);
        }

        let record = self.stack_mut(name);
        record.recovery.attempt = None;
        record.recovery.failure = None;
        if let Some(copy) = &mut record.copy {
            copy.is_discarded = true;
        }
        true
    }

    /// Its secrets go only now, because its releases have needed them.
    pub(super) fn forget_copy(&mut self, name: &str, at: EntryContext) -> Result<(), Refused> {
        let mut changed = self.clone();
        changed.forget_stack(name);
        for (secret, record) in self.secrets.iter() {
            if record.stack.as_deref() == Some(name) {
                changed.remove_secret(secret, at)?;
            }
        }

        *self = changed;
        Ok(())
    }

    /// Refuses a service through which a copy would share something with another stack.
    pub(super) fn check_isolated(&self, spec: &Spec) -> Result<(), Refused> {
        let stack = spec.stack.as_deref().unwrap_or_default();
        let Some(copy) = self.stacks.get(stack).and_then(|it| it.copy.as_ref()) else {
            return Ok(());
        };

        let prefix = service::isolation::volume_prefix(stack);
        let is_foreign = |owner: &Option<String>| owner.as_deref() != Some(stack);
        let has_foreign_volume = spec.volumes.iter().any(|mount| {
            let mut volumes = self.view.volumes.values();
            !mount.volume.starts_with(&prefix)
                || volumes.any(|it| mount.can_resolve_to(&it.name) && is_foreign(&it.stack))
        });
        let mut secrets = spec.secret_names().filter_map(|it| self.secrets.get(it));

        let fault = if has_foreign_volume {
            Some("it mounts a volume of others")
        } else if secrets.any(|secret| is_foreign(&secret.stack)) {
            Some("it uses a secret of others")
        } else {
            spec.isolation_fault(copy.has_egress)
        };
        let Some(fault) = fault else {
            return Ok(());
        };

        let name = &spec.name;
        let message =
            format!("stack {stack} is an isolated copy, and cannot have service {name}: {fault}");
        refuse(Refusal::Conflict, message)
    }
}
