//! The state as records: those of the subjects, one per event and entry of the audit log, and one
//! each for the counters, the site, backups and repair.

use super::ClusterState;
use base::records::{Changed, Event, Stored, write};
use base::types::TaskId;
use base::view::{Error, View, record_key as key};
use fleet::recent::RecentChanges;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The first of the families that are reserved for this state and its subjects.
const META: u8 = 0x60;
const EVENT: u8 = 0x67;
const BACKUP: u8 = 0x6f;
const MACHINES: u8 = 0x75;
const AUDIT: u8 = 0x78;
const WEBHOOK: u8 = 0x79;
const SITE: u8 = 0x7a;
const REPAIR: u8 = 0x7e;
/// The end of these families (exclusive).
const END: u8 = 0x80;

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Meta,
    Event(u64, u32),
    Audit(u64, u32),
    Webhook(String),
    Backup,
    BackupStatus,
    Repair,
    Machines,
    Site,
}

#[derive(Serialize, Deserialize)]
struct Meta {
    /// The last entry that changed the state.
    index: u64,
    next_task: TaskId,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_sole_site: bool,
}

impl ClusterState {
    /// Loads the state from the records of `view`. It equals the one that has written them.
    pub fn load(view: &dyn View) -> Result<Self, Error> {
        let mut cluster = ClusterState::default();
        for record in view.scan(&[META], &[END]) {
            let (key, value) = &record?;
            let record = Stored { key, value };
            let is_loaded = cluster.fleet.load_record(record)?
                || cluster.streams.load_record(record)?
                || cluster.access.load_record(record)?;
            if !is_loaded {
                cluster.load_record(record)?;
            }
        }
        cluster.fleet.set_site(cluster.site.as_deref());
        cluster.follow_memory_budgets();
        cluster.fleet.recent = RecentChanges::starting_at(cluster.index);
        Ok(cluster)
    }

    /// The records that changed since the last call.
    pub fn take_changes(&mut self) -> Vec<Changed> {
        let mut changed = Vec::new();
        self.fleet.take_changes(self.index, &mut changed);
        self.streams.take_changes(&mut changed);
        self.access.take_changes(self.index, &mut changed);
        for of in self.changes.take_keys() {
            let (key, value) = match of {
                Key::Meta => (key(META, &[], &[]), Some(write(&self.meta()))),
                Key::Event(index, number) => (
                    key(EVENT, &[index], &number.to_be_bytes()),
                    self.events.get(&(index, number)).map(write),
                ),
                Key::Webhook(ref name) => (
                    key(WEBHOOK, &[], name.as_bytes()),
                    self.webhooks.get(name).map(write),
                ),
                Key::Audit(index, number) => (
                    key(AUDIT, &[index], &number.to_be_bytes()),
                    self.audit.get((index, number)).map(write),
                ),
                Key::Backup => (key(BACKUP, &[], &[]), Some(write(&self.backup))),
                Key::BackupStatus => (key(BACKUP, &[], b"s"), Some(write(&*self.backup_status))),
                Key::Repair => (key(REPAIR, &[], &[]), Some(write(&*self.repair))),
                Key::Machines => (key(MACHINES, &[], &[]), Some(write(&*self.machines))),
                Key::Site => (key(SITE, &[], &[]), self.site.as_deref().map(write)),
            };
            let is_new =
                matches!(of, Key::Event(index, _) | Key::Audit(index, _) if index == self.index);
            changed.push(Changed { key, value, is_new });
        }
        changed
    }

    fn meta(&self) -> Meta {
        Meta {
            index: self.index,
            next_task: self.fleet.view.next_task,
            is_sole_site: self.is_sole_site,
        }
    }

    fn load_record(&mut self, record: Stored<'_>) -> Result<(), Error> {
        let position = || {
            let number = record.key.last_chunk().copied();
            (record.id(), number.map_or(0, u32::from_be_bytes))
        };
        match record.shape() {
            (META, 0) => {
                let meta: Meta = record.read()?;
                self.index = meta.index;
                self.is_sole_site = meta.is_sole_site;
                self.fleet.view.next_task = meta.next_task;
            }
            (EVENT, 12) => _ = self.events.insert(position(), record.read()?),
            (WEBHOOK, _) => _ = self.webhooks.insert(record.name()?, record.read()?),
            (AUDIT, 12) => {
                let event: Event = record.read()?;
                let (part, _) = self.audit.part_mut(&event.kind);
                part.insert(position(), event);
            }
            (BACKUP, 0) => self.backup = record.read()?,
            (BACKUP, 1) => self.backup_status = Arc::new(record.read()?),
            (REPAIR, 0) => self.repair = Arc::new(record.read()?),
            (MACHINES, 0) => self.machines = Arc::new(record.read()?),
            (SITE, 0) => self.site = Some(Arc::new(record.read()?)),
            _ => return Err(record.unknown_key()),
        }
        Ok(())
    }
}
