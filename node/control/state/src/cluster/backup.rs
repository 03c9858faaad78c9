//! Commands about backups, and the change that makes a restored state the beginning of a new
//! cluster.

use super::events::EventSubject;
use super::{EntryContext, Refused, refuse};
use crate::Fleet;
use crate::backup::{PublicRecoveryKey, RestoredFrom};
use crate::command::CommandResult;
use crate::records::Key;
use crate::secret::{Holder, Keyring};
use base::error::Refusal;
use base::types::{ClusterId, NodeId, TaskId};
use secrets::seal::PublicKey;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Former clusters that an operator can name.
const FORMER_MAX: usize = 100;

impl Fleet {
    pub(super) fn set_recovery_key(
        &mut self,
        public_key: PublicKey,
        at: EntryContext,
    ) -> CommandResult {
        self.backup.recovery_key = Some(PublicRecoveryKey {
            public_key,
            created_ms: at.time_ms,
        });
        self.mark_dirty(Key::Backup);
        let message = "recovery key changed: older backups still need the previous one".to_owned();
        self.emit("backup.key", EventSubject::default(), message, at);
        CommandResult::Nothing
    }

    pub(super) fn adopt_workers(
        &mut self,
        also_from: Option<ClusterId>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let Some(restored) = &mut self.backup.restored else {
            let message = "this cluster was not restored from a backup: it has no workers to adopt";
            return refuse(Refusal::Conflict, message);
        };
        let former = &mut self.backup.former;
        if former.len() >= FORMER_MAX && also_from.is_some() {
            let message = format!("this cluster already knows {FORMER_MAX} former clusters");
            return refuse(Refusal::Conflict, message);
        }
        let is_new = also_from.is_some_and(|cluster| former.insert(cluster));
        if restored.adopts_workers && !is_new {
            return Ok(CommandResult::Nothing);
        }
        restored.adopts_workers = true;
        let former: Vec<String> = former.iter().map(ToString::to_string).collect();
        let former = former.join(", ");
        self.mark_dirty(Key::Backup);
        let message = format!("workers of former clusters may register in this one: {former}");
        self.emit("backup.adopted", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    /// Records how a forced recovery chose the state. Follows [`Fleet::restart`].
    pub fn record_recovery(&mut self, message: String, at: EntryContext) {
        self.emit("cluster.recovered", EventSubject::default(), message, at);
    }

    /// Makes the fleet that of a new cluster, restored from the state of another one. It skips
    /// `task_gap` task ids, which the other cluster may have used after this state. The manager
    /// `first` gets all partitions, and the data key; without it, the values of secrets are lost.
    pub fn restart(
        &mut self,
        restored: RestoredFrom,
        task_gap: u64,
        (first, data_key): (NodeId, Option<Holder>),
        at: EntryContext,
    ) {
        self.view.next_task = TaskId(self.view.next_task.0.saturating_add(task_gap));
        if self.keyring.id != 0 {
            self.keyring = Arc::new(Keyring {
                id: self.keyring.id,
                managers: BTreeMap::from_iter(data_key.map(|holder| (first, holder))),
                previous: self.keyring.previous.clone(),
            });
            self.mark_dirty(Key::Keyring);
        }
        self.restart_streams(first, at);
        self.remove_site(at);
        if self.access.requires_certificates || self.access.read_only.is_some() {
            let access = Arc::make_mut(&mut self.access);
            // The new members have none yet.
            access.requires_certificates = false;
            access.read_only = None;
            self.mark_dirty(Key::Access);
        }
        if *self.repair != Default::default() {
            // Its spares are members of the old cluster.
            self.repair = Arc::default();
            self.mark_dirty(Key::Repair);
        }
        let (cluster, index) = (restored.cluster, restored.index);
        self.backup.restored = Some(restored);
        self.backup.former.insert(cluster);
        self.mark_dirty(Key::Backup);
        let message = format!("cluster restored from entry {index} of cluster {cluster}");
        self.emit("cluster.restored", EventSubject::default(), message, at);
        self.index = at.index;
        self.mark_dirty(Key::Meta);
    }
}
