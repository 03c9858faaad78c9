//! The part of a cluster's state that the fleet needs: itself, and the tokens and keys in
//! [`Access`]. It stands in for `state::ClusterState`, which is above this crate.

use crate::{Command, Fleet};
use access::Access;
use base::records::{Changed, CommandResult, EntryContext, Event, Refused, Stored};
use base::view::{END_KEY, Memory, View, Writes};
use std::collections::BTreeMap;

pub(super) enum TestCommand {
    Fleet(Box<Command>),
    Access(Box<access::Command>),
}

impl From<Command> for TestCommand {
    fn from(command: Command) -> Self {
        TestCommand::Fleet(Box::new(command))
    }
}

impl From<access::Command> for TestCommand {
    fn from(command: access::Command) -> Self {
        TestCommand::Access(Box::new(command))
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct TestCluster {
    pub(super) fleet: Fleet,
    pub(super) access: Access,
    /// By the index of their entry, and their position in it.
    pub(super) events: BTreeMap<(u64, u32), Event>,
    /// The last entry that changed any of this.
    pub(super) index: u64,
}

impl TestCluster {
    pub(super) fn apply(
        &mut self,
        command: &TestCommand,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let result = match command {
            TestCommand::Fleet(command) => self.fleet.apply(command, &mut self.access, at),
            TestCommand::Access(command) => self.access.apply(command, at),
        };
        let mut events = self.access.changes.take_events();
        events.extend(self.fleet.changes.take_events());
        let has_changed = self.fleet.end_command(at.index)
            | self.access.changes.end_command()
            | !events.is_empty();
        if has_changed {
            self.index = at.index;
        }
        for (number, event) in (0..).zip(events) {
            self.events.insert((at.index, number), event);
        }
        result
    }

    /// The records that have changed since the last call.
    pub(super) fn take_writes(&mut self) -> Writes {
        let mut changed = Vec::new();
        self.fleet.take_changes(self.index, &mut changed);
        self.access.take_changes(self.index, &mut changed);
        let mut writes = Writes::default();
        for Changed { key, value, .. } in changed {
            writes.set(key, value);
        }
        writes
    }

    /// Checks that a manager that restarts from `records` would have the same state.
    pub(super) fn assert_equals_records(&self, records: &Memory) {
        let (mut fleet, mut access) = (Fleet::default(), Access::default());
        for record in records.scan(&[], &END_KEY) {
            let (key, value) = &record.unwrap();
            let record = Stored { key, value };
            assert!(fleet.load_record(record).unwrap() || access.load_record(record).unwrap());
        }
        // The crate `state` stores this counter in a record of its own.
        fleet.view.next_task = self.fleet.view.next_task;
        assert_eq!(fleet, self.fleet);
        assert_eq!(access, self.access);
    }
}
