//! Gives each command to its subject, and notes what it has changed.

use super::records::Key;
use super::{ClusterCommand, ClusterState, ControlCommand};
use base::records::{CommandResult, EntryContext, Refused};

impl ClusterState {
    pub fn apply(
        &mut self,
        command: &ClusterCommand,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let result = match command {
            ClusterCommand::Fleet(command) => self.apply_to_fleet(command, at),
            ClusterCommand::Topics(command) => self.apply_to_topics(command, at),
            ClusterCommand::Access(command) => self.access.apply(command, at),
            ClusterCommand::Control(command) => self.apply_control(command, at),
        };
        let has_changed = self.end_command(at.index);
        debug_assert!(
            result.is_ok() || !has_changed,
            "a refused command changes nothing"
        );
        result
    }

    /// As [`ClusterState::apply`], for a request of `user`, who may be empty: the events say who it
    /// was.
    pub fn apply_for(
        &mut self,
        user: &str,
        command: &ClusterCommand,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let result = self.apply(command, at);
        self.attribute_events(user, at);
        result
    }

    /// Derives the memory that services may take from the budgets of the managers.
    pub(super) fn follow_memory_budgets(&mut self) {
        let brokers = self.streams.brokers.values();
        let budgets = brokers.filter_map(|broker| broker.details.memory_bytes);
        self.fleet.memory_budget = budgets.min();
    }

    /// The last member named `name` was removed by the entry `index`.
    pub fn manager_removed(&mut self, name: &str, index: u64) {
        self.access.manager_removed(name);
        self.end_command(index);
    }

    /// Members are not part of this state, but workers get new endpoints only when it changes.
    pub(crate) fn etcd_address_changed(&mut self, index: u64) {
        if self
            .fleet
            .view
            .services
            .values()
            .any(|service| service.current.spec.builtin.is_some())
        {
            self.mark_dirty(Key::Meta);
            self.end_command(index);
        }
    }

    /// Changes access as a side effect of the entry `index`.
    pub(crate) fn change_access(&mut self, index: u64, change: impl FnOnce(&mut access::Access)) {
        change(&mut self.access);
        self.end_command(index);
    }

    fn apply_to_fleet(
        &mut self,
        command: &fleet::Command,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let result = self.fleet.apply(command, &mut self.access, at)?;
        if let fleet::Command::WorkerRegister(registration) = command
            && let CommandResult::WorkerRegistered { worker, .. } = result
            && self
                .backup
                .adopts_from(registration.worker_state.identity.cluster)
        {
            self.fleet.adopt_disk(worker, at);
        }
        if command.changes_data() || matches!(command, fleet::Command::ReleaseStep { .. }) {
            self.inherit_topic_settings();
        }
        Ok(result)
    }

    fn apply_control(
        &mut self,
        command: &ControlCommand,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        match command {
            ControlCommand::PreviousKeyDrop { id } => match self.fleet.sealed_with(*id) {
                Some(_) => Ok(CommandResult::Nothing),
                None => Ok(self.access.drop_previous_key(*id, at)),
            },
            ControlCommand::WebhookSet {
                name,
                settings,
                url,
            } => self.set_webhook(name, settings, url, at),
            ControlCommand::WebhookRemove { name } => self.remove_webhook(name, at),
            ControlCommand::AlertsRecord { webhook, alerts } => {
                Ok(self.record_alerts(webhook, alerts))
            }
            ControlCommand::AuditRecord { entries } => Ok(self.record_audit(entries, at)),
            ControlCommand::RecoveryKeySet { public_key } => {
                Ok(self.set_recovery_key(*public_key, at))
            }
            ControlCommand::Backup { change } => self.change_backups(change, at),
            ControlCommand::RepairSet { settings } => self.set_repair(settings.as_ref(), at),
            ControlCommand::RepairRecord { term, change } => self.record_repair(*term, change, at),
            ControlCommand::MachineUpdate { name, update } => self.update_machine(name, update, at),
            ControlCommand::ManagersRestored => Ok(self.note_managers_restored()),
            ControlCommand::WorkersAdopt { from } => self.adopt_workers(*from, at),
        }
    }

    /// Sets or removes one of the [internal secrets](cluster_types::is_internal_secret). `value` is
    /// sealed as version 1.
    pub(super) fn set_internal_secret(
        &mut self,
        name: &str,
        value: Option<&fleet::secret::Version>,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let Some(value) = value else {
            self.fleet.drop_secret(name);
            return Ok(());
        };
        let keyring = &self.access.keyring;
        self.fleet.replace_secret(name, 1, value, None, keyring, at)
    }

    /// Must follow each change by the entry `index`. Returns whether a record has changed.
    pub(crate) fn end_command(&mut self, index: u64) -> bool {
        self.follow_memory_budgets();
        self.collect_events(index);
        let has_changed = self.fleet.end_command(index)
            | self.streams.changes.end_command()
            | self.access.changes.end_command()
            | !self.changes.marked().is_empty();
        if has_changed {
            self.index = index;
            self.mark_dirty(Key::Meta);
            self.changes.end_command();
        }
        has_changed
    }

    pub(super) fn mark_dirty(&mut self, key: Key) {
        self.changes.mark(key);
    }
}
