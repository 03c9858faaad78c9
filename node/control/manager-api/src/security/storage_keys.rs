//! The storage keys, which encrypt backups. They are random, and independent of the data key, so a
//! command that gets them learns nothing about secrets.
//!
//! An internal secret has all of them, oldest first, because old backups stay readable. Each is its
//! id (little-endian), the key, and a second key for the secrets in restore points. No request
//! returns that one.

use crate::Handle;
use base::error::{Code, Error};
use base::feature_level::V0_3;
use cluster_types::backup::{STORAGE_KEYS_SECRET, StorageKeyInfo};
use secrets::seal::{DataKey, KEY_BYTES};
use secrets::{Plaintext, PublicKey};
use state::cluster::BackupChange;
use state::command::Outcome;
use state::{ClusterState, ControlCommand};

const ID_BYTES: usize = 8;

/// The id and the bytes of each key in the value of such a secret.
pub fn parse(value: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    records(value).map(|(id, keys)| (id, &keys[..KEY_BYTES]))
}

fn records(value: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let (records, _) = value.as_chunks::<{ ID_BYTES + 2 * KEY_BYTES }>();
    let records = records
        .iter()
        .filter_map(|record| record.split_first_chunk::<ID_BYTES>());
    records.map(|(id, keys)| (u64::from_le_bytes(*id), keys))
}

impl Handle {
    /// Sets the recovery key. A new one starts a new storage key in the same entry, so that the old
    /// one opens no later backup. `cluster` must come from a linearizable read.
    pub async fn set_recovery_key(
        &self,
        cluster: &ClusterState,
        public_key: PublicKey,
    ) -> Result<Outcome, Error> {
        let storage_key = cluster.backup.storage_key;
        let is_repeated = storage_key.is_some_and(|key| key.recovery_key == public_key);
        let command = if is_repeated || !self.can_encrypt_backups() {
            ControlCommand::RecoveryKeySet { public_key }
        } else {
            self.new_storage_key(cluster, public_key).await?
        };

        Ok(self.command(&command, None).await?.1)
    }

    /// Starts a new storage key if one is due: after an upgrade, a restore without secrets, or a
    /// rotation of the data key.
    pub async fn renew_storage_key(&self) -> Result<(), Error> {
        let cluster = self.cluster();
        let Some(recovery_key) = cluster.backup.recovery_key.map(|key| key.public_key) else {
            return Ok(());
        };
        let is_current = cluster.backup.storage_key.is_some_and(|key| {
            key.recovery_key == recovery_key && key.data_key == cluster.access.keyring.id
        });
        if is_current || !self.can_encrypt_backups() {
            return Ok(());
        }

        let renewing = async {
            let command = self.new_storage_key(&cluster, recovery_key).await?;
            self.command(&command, None).await
        };
        match renewing.await {
            // Backups must work with a full log. After a conflict, another manager has done it.
            Err(error) if matches!(error.code, Code::ReadOnly | Code::Conflict) => Ok(()),
            renewed => renewed.map(drop),
        }
    }

    /// The key for the secrets in the restore points that the storage key `id` encrypts.
    pub async fn point_secrets_key(
        &self,
        cluster: &ClusterState,
        id: u64,
    ) -> Result<DataKey, Error> {
        let opened = self.open_secret(cluster, STORAGE_KEYS_SECRET).await?;
        let value = opened.map(|(_, value)| value).unwrap_or_default();

        let found = records(&value).find(|(known, _)| *known == id);
        let key = found.and_then(|(_, keys)| DataKey::from_plaintext(&keys[KEY_BYTES..]));
        key.ok_or_else(|| {
            let message = format!("the cluster does not have the storage key {id:016x}");
            Error::new(Code::Conflict, message)
        })
    }

    fn can_encrypt_backups(&self) -> bool {
        self.borrow_status().feature_level >= V0_3
    }

    /// The command that adds a storage key to those in `cluster`.
    async fn new_storage_key(
        &self,
        cluster: &ClusterState,
        recovery_key: PublicKey,
    ) -> Result<ControlCommand, Error> {
        // Ids are random, because clusters may share a storage. JavaScript can represent 53 bits.
        let vault = self.vault()?;
        let id = (vault.random_u64() >> 11) | 1;

        let earlier = self.open_secret(cluster, STORAGE_KEYS_SECRET).await?;
        let earlier = earlier.map(|(_, value)| value).unwrap_or_default();
        let storage_key = vault.generate_key();
        let secrets_key = vault.generate_key();
        let parts = [
            &earlier[..],
            &id.to_le_bytes(),
            storage_key.bytes(),
            secrets_key.bytes(),
        ];
        let value = Plaintext::new(parts.concat());
        let keys = self.seal_secret(STORAGE_KEYS_SECRET, 1, &value).await?;

        Ok(ControlCommand::from(BackupChange::AddStorageKey {
            key: StorageKeyInfo {
                id,
                recovery_key,
                data_key: keys.key,
            },
            keys,
            previous_id: cluster.backup.storage_key_id(),
            previous_recovery_key: cluster.backup.recovery_key.map(|key| key.public_key),
        }))
    }
}
