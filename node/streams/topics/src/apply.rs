//! The effect of each command: `topics`; `brokers`; `moves`, drains and rebalances; `assign`;
//! `rebuild`; `restart`; `restore`. `invariants` says what no command may do.

mod assign;
mod brokers;
mod invariants;
mod moves;
mod rebuild;
mod restart;
mod restore;
mod topics;

use crate::records::Key;
use crate::{Command, Streams};
use base::records::{CommandResult, EntryContext, Event, Refused};
use std::collections::BTreeSet;

/// With debug assertions, the effect of the command in one entry of so many is checked.
const CHECK_INTERVAL: u64 = 4;

impl Streams {
    pub fn apply(&mut self, command: &Command, at: EntryContext) -> Result<CommandResult, Refused> {
        let is_checked = cfg!(debug_assertions) && at.index.is_multiple_of(CHECK_INTERVAL);
        let before = is_checked.then(|| self.clone());
        let result = self.execute(command, at);
        if let Some(before) = &before {
            self.check_transition(before);
        }
        result
    }

    fn execute(&mut self, command: &Command, at: EntryContext) -> Result<CommandResult, Refused> {
        match command {
            Command::BrokerRegister {
                node,
                address,
                is_full,
                zone,
            } => self.register_broker(*node, address, *is_full, zone.as_deref(), at),
            Command::BrokerDrain { node, is_drained } => {
                self.drain_broker(*node, *is_drained, at)?
            }
            Command::BrokersRebalance { max_moves } => self.rebalance_brokers(*max_moves, at)?,
            Command::BrokersRebalanceCancel => self.cancel_rebalance("on request", at),
            Command::ReplicasDeleted { node, groups } => self.confirm_deleted(*node, groups, at),
            Command::BrokerLeave { node, is_leaving } => {
                self.set_broker_leaving(*node, *is_leaving, at)
            }
            Command::BrokerUpdate { node, details } => self.update_broker(*node, details, at),
            Command::BrokerForget { node } => self.forget_broker(*node),
            Command::BrokerRemove { node } => self.remove_broker(*node, at),
            Command::TopicCreate {
                name,
                partitions,
                replicas,
                settings,
                offline,
            } => self.create_topic(name, *partitions, *replicas, settings, offline, at)?,
            Command::TopicGrow {
                name,
                partitions,
                offline,
            } => self.grow_topic(name, *partitions, offline, at)?,
            Command::TopicSet {
                name,
                settings,
                before,
            } => {
                self.check_unchanged(name, before.as_ref())?;
                self.set_topic(name, settings, at)?
            }
            Command::TopicAssign { name, assignments } => self.assign(name, assignments, at)?,
            Command::TopicRebuild { name } => self.request_rebuild(name, at)?,
            Command::PartitionRebuildStart { group, node } => self.start_rebuild(*group, *node),
            Command::TopicRemove { name, id } => {
                self.check_id(name, *id)?;
                self.remove_topic(name, at)?
            }
            Command::TopicRestore { name, restore } => self.begin_restore(name, restore, at)?,
            Command::TopicRestoreEnd { name, id } => self.end_restore(name, *id, at)?,
            Command::ArchiveReport { age_ms, lag_ms_max } => {
                self.report_archive(*age_ms, *lag_ms_max, at)
            }
            Command::ArchiveForget => self.forget_archive(at),
            Command::PartitionsLead { node, terms } => self.lead_partitions(*node, terms),
            Command::PartitionVoters {
                group,
                term,
                index,
                voters,
                absent,
            } => self.set_voters(*group, *term, *index, voters, absent, at),
            Command::PartitionsBehind { node, partitions } => self.set_behind(*node, partitions),
            Command::ReplicasRemoved { node, groups } => self.confirm_removed(*node, groups),
            Command::OffsetsCreate => self.create_offsets(&BTreeSet::new()),
            Command::ShareHold {
                group,
                share,
                holder,
            } => self.set_holder(*group, *share, *holder),
            Command::ProducerIds { count } => return Ok(self.give_producer_ids(*count)),
        }
        Ok(CommandResult::Nothing)
    }

    /// Marks a record as changed.
    fn mark_dirty(&mut self, key: Key) {
        self.changes.mark(key);
    }

    fn emit(&mut self, kind: &str, message: String, at: EntryContext) {
        self.changes.emit(Event::new(kind, message, at));
    }
}
