//! Commands about backups, and the change that makes a restored state the beginning of a new
//! cluster.

use super::ClusterState;
use super::records::Key;
use access::Holder;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{ClusterId, NodeId, TaskId};
use cluster_types::backup::{
    PRIMARY_KEYS_SECRET, PublicRecoveryKey, RestoredFrom, STORAGE_KEYS_SECRET, StorageKeyInfo,
};
use fleet::secret::Version;
use secrets::seal::PublicKey;
use std::sync::Arc;

/// Former clusters that an operator can name.
const FORMER_MAX: usize = 100;

impl ClusterState {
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
        self.emit("backup.key", message, at);
        CommandResult::Nothing
    }

    pub(super) fn check_backup_keys(
        &self,
        storage_key: u64,
        recovery_key: Option<PublicKey>,
    ) -> Result<(), Refused> {
        let current = self.backup.recovery_key.map(|key| key.public_key);
        if self.backup.storage_key_id() != storage_key || current != recovery_key {
            let message = "the keys of backups were changed concurrently: try again";
            return refuse(Refusal::Conflict, message);
        }
        Ok(())
    }

    pub(super) fn add_storage_key(
        &mut self,
        key: StorageKeyInfo,
        keys: &Version,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.set_internal_secret(STORAGE_KEYS_SECRET, Some(keys), at)?;

        let recovery_key = self.backup.recovery_key.map(|key| key.public_key);
        if recovery_key != Some(key.recovery_key) {
            self.backup.recovery_key = Some(PublicRecoveryKey {
                public_key: key.recovery_key,
                created_ms: at.time_ms,
            });
            self.emit("backup.key", "recovery key changed".to_owned(), at);
        }

        // A restored cluster has only the keys in its backup, and needs this one for the restore
        // points that follow. So the next backup must not wait.
        self.backup.storage_key = Some(key);
        if self.backup_status.schedule.is_some() {
            self.backup_status_mut().is_requested = true;
        }

        self.mark_dirty(Key::Backup);
        let message = format!("new backups are encrypted with storage key {:016x}", key.id);
        self.emit("backup.key", message, at);
        Ok(())
    }

    pub(super) fn copy_primary_keys(
        &mut self,
        id: u64,
        keys: &Version,
        at: EntryContext,
    ) -> Result<(), Refused> {
        self.set_internal_secret(PRIMARY_KEYS_SECRET, Some(keys), at)?;
        self.backup.primary_storage_key = Some(id);
        self.mark_dirty(Key::Backup);
        Ok(())
    }

    /// Without the data key they cannot be decrypted. The next backup starts a new one.
    fn forget_storage_keys(&mut self) {
        if self.backup.storage_key.take().is_some() {
            self.fleet.drop_secret(STORAGE_KEYS_SECRET);
        }
        if self.backup.primary_storage_key.take().is_some() {
            self.fleet.drop_secret(PRIMARY_KEYS_SECRET);
        }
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
        self.emit("backup.adopted", message, at);
        Ok(CommandResult::Nothing)
    }

    /// Records how a forced recovery chose the state. Follows [`ClusterState::restart`].
    pub fn record_recovery(&mut self, message: String, at: EntryContext) {
        self.emit("cluster.recovered", message, at);
        self.end_command(at.index);
    }

    /// Makes the state that of a new cluster, restored from the state of another one. It skips
    /// `task_gap` task ids, which the other cluster may have used after this state. The manager
    /// `first` gets all partitions, and the data key; without it, the values of secrets are lost.
    pub fn restart(
        &mut self,
        restored: RestoredFrom,
        task_gap: u64,
        first: NodeId,
        data_key: Option<Holder>,
        at: EntryContext,
    ) {
        let next_task = &mut self.fleet.view.next_task;
        *next_task = TaskId(next_task.0.saturating_add(task_gap));
        let (restores, is_site) = (self.backup.former.len(), self.site.is_some());
        self.streams.restart(first, restores, is_site, at);
        if data_key.is_none() {
            self.forget_storage_keys();
        }
        self.access.restart(first, data_key);
        self.fleet.forget_transfers();
        self.fleet.restore_replica_sets(at);
        self.fleet.disable_floating_ips();
        self.remove_site(at);
        self.remove_heartbeats(at);
        self.forget_machine_changes(at);
        self.forget_backups(at);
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
        self.emit("cluster.restored", message, at);
        self.end_command(at.index);
    }
}
