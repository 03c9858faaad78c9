//! Gets the storage keys of a [`Repository`]: from the cluster, or with the recovery key.

use super::Repository;
use crate::local;
use api_types::Call;
use api_types::backup::{StorageKeyValue, StorageKeysResponse};
use api_types::operations::ReadStorageKeys;
use backup::keys::{StorageKey, open_sealed, store_sealed};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote, decode};
use secrets::recovery::RecoveryKey;
use secrets::{Plaintext, PublicKey};

impl Repository {
    /// Adds the keys in the storage that a recovery key opens. Returns their number.
    pub async fn unlock(&self, recovery_key: &RecoveryKey) -> Result<usize, Error> {
        let opened = open_sealed(&self.storage, &recovery_key.pair()).await;
        let keys = opened.map_err(local)?;

        let count = keys.len();
        self.keys.add(keys);
        Ok(count)
    }

    /// Adds the keys that a cluster has, for reading. It needs no leader.
    pub async fn unlock_from_cluster(&self, remote: &Remote) -> Result<(), Error> {
        let (response, _) = remote.call(Call::<ReadStorageKeys>::new()).await?;
        self.keys.add(parse(&response.keys)?);
        self.keys.add(parse(&response.primary_keys)?);
        Ok(())
    }

    /// Encrypts from now on with the newest key of the manager at `address`. All keys are in the
    /// storage first, so that the recovery key opens whatever is written.
    pub async fn start_encrypting(&self, remote: &Remote, address: &str) -> Result<(), Error> {
        let sent = remote
            .send_at(address, Call::<ReadStorageKeys>::new())
            .await;
        let response: StorageKeysResponse = sent.and_then(decode)?;
        let keys = parse(&response.keys)?;
        let recovery_key = serde_json::from_value::<PublicKey>(response.recovery_key.into());
        let Some(recovery_key) = recovery_key.ok().filter(|_| !keys.is_empty()) else {
            let message = format!("the manager at {address} cannot decrypt its storage keys");
            return Err(Error::local(
                message,
                "run `seaworthy backup key --replace`",
            ));
        };

        let mut rng = self.env.rngs.unique_stream("sealed storage keys");
        let stored = store_sealed(&self.storage, &keys, recovery_key, &mut rng).await;
        stored.map_err(local)?;

        self.keys.encrypt_with(&keys);
        Ok(())
    }
}

fn parse(keys: &[StorageKeyValue]) -> Result<Vec<StorageKey>, Error> {
    let parse_key = |key: &StorageKeyValue| {
        let secret = Plaintext::new(STANDARD.decode(&key.secret).ok()?);
        StorageKey::new(key.id, &secret)
    };
    let parsed: Option<Vec<StorageKey>> = keys.iter().map(parse_key).collect();
    parsed.ok_or_else(|| local("the manager returned an invalid storage key"))
}
