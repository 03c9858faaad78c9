//! Replicated state of backups: the recovery key, and the backup from which the cluster was
//! restored.

use base::types::{ClusterId, Index, WorkerId};
use secrets::seal::PublicKey;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Name of the data key of the secrets among the keys that a backup contains.
pub const DATA_KEY: &str = "data-key";
/// The internal secret with all storage keys of the cluster, which encrypt its backups.
pub const STORAGE_KEYS_SECRET: &str = "_backup-keys";
/// A standby's copy of its primary's storage keys. After a failover, it restores volumes with them.
pub const PRIMARY_KEYS_SECRET: &str = "_backup-keys-primary";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSettings {
    /// The key for which backups seal the keys of the cluster. None: they contain no keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<PublicRecoveryKey>,
    /// The newest key in [`STORAGE_KEYS_SECRET`]. None: backups are not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_key: Option<StorageKeyInfo>,
    /// The id of the newest key in [`PRIMARY_KEYS_SECRET`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_storage_key: Option<u64>,
    /// None: the cluster was not restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredFrom>,
    /// Clusters whose workers this one knows: the one from which it was restored, those before it,
    /// and others that an operator has named.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former: BTreeSet<ClusterId>,
}

/// The public part of the recovery key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicRecoveryKey {
    pub public_key: PublicKey,
    pub created_ms: u64,
}

/// What is public about a storage key. A new one is due when either of the other keys has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageKeyInfo {
    pub id: u64,
    /// The recovery key when it was created.
    pub recovery_key: PublicKey,
    /// The id of the data key when it was created.
    pub data_key: u64,
}

/// Where the state of a restored cluster comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredFrom {
    /// The cluster that made the backup.
    pub cluster: ClusterId,
    /// Last entry of that cluster in the restored state.
    pub index: Index,
    /// When the state was restored, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether the workers of former clusters may register. Until an operator allows it, they keep
    /// their tasks.
    pub adopts_workers: bool,
}

impl BackupSettings {
    /// Zero if backups are not encrypted.
    pub fn storage_key_id(&self) -> u64 {
        self.storage_key.map_or(0, |key| key.id)
    }

    /// Whether a worker of `cluster` may register although this cluster has another id.
    pub fn adopts_from(&self, cluster: ClusterId) -> bool {
        self.adopted().any(|former| former == cluster)
    }

    /// Whether `worker` comes from the state of a former cluster, and may not register until an
    /// operator adopts it. Its silence says nothing about its tasks, so it is not marked down. Ids
    /// of workers are indexes of entries.
    pub fn awaits_adoption(&self, worker: WorkerId) -> bool {
        let restored = self.restored;
        restored.is_some_and(|from| !from.adopts_workers && worker.0 <= from.index.0)
    }

    /// The clusters whose workers belong to this one once they register.
    pub fn adopted(&self) -> impl Iterator<Item = ClusterId> {
        let adopts = self.restored.is_some_and(|from| from.adopts_workers);
        self.former.iter().copied().filter(move |_| adopts)
    }
}
