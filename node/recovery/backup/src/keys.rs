//! The keys that encrypt a storage, and their copies in it.
//!
//! The cluster has the storage keys. Before one encrypts anything, it is also stored in the
//! storage, sealed to the recovery key. So these two suffice after a total loss.
//!
//! ```text
//! name   = "keys/" public recovery key "/" id of the storage key, 16 hex digits
//! object = sealed key (base64), " ", crc32c of it (8 hex digits)
//! ```
//!
//! The checksum lets a command without the recovery key notice corruption.

use super::Error;
use base::sync::lock;
use rand_core::Rng;
use rt::storage::{Error as StorageError, Storage};
use secrets::seal::{KeyPair, PublicKey, SealContext, Sealed, seal_for};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use zeroize::Zeroizing;

/// The subdirectory of the sealed keys.
pub const DIR: &str = "keys";
/// A sealed key is shorter than this.
const OBJECT_BYTES_MAX: u64 = 1 << 10;

/// A random key from which the keys of objects and repositories are derived.
#[derive(Clone)]
pub struct StorageKey {
    /// Public. Zero only for [`StorageKey::public`].
    pub id: u64,
    pub secret: Zeroizing<[u8; 32]>,
}

/// The keys that a command knows. Clones share them, so that a command that runs for long can
/// follow the cluster to a new key.
#[derive(Clone, Default)]
pub struct Keyring(Arc<Mutex<Keys>>);

#[derive(Default)]
struct Keys {
    by_id: BTreeMap<u64, StorageKey>,
    /// The ids of the cluster's own keys, oldest first. The last one encrypts new objects.
    history: Vec<u64>,
}

impl StorageKey {
    /// The key of backups that are not encrypted. The format of repositories requires one.
    pub fn public() -> Self {
        StorageKey {
            id: 0,
            secret: Zeroizing::new([0; 32]),
        }
    }

    /// None if the id is zero, or the secret has the wrong length.
    pub fn new(id: u64, secret: &[u8]) -> Option<Self> {
        let secret = Zeroizing::new(secret.try_into().ok()?);
        (id != 0).then_some(StorageKey { id, secret })
    }
}

impl Keyring {
    /// The key for new backups.
    pub fn current(&self) -> StorageKey {
        let id = lock(&self.0).history.last().copied().unwrap_or(0);
        self.get(id).expect("the current key is known")
    }

    pub fn get(&self, id: u64) -> Option<StorageKey> {
        match id {
            0 => Some(StorageKey::public()),
            _ => lock(&self.0).by_id.get(&id).cloned(),
        }
    }

    /// All known keys, without the public one.
    pub fn all(&self) -> Vec<StorageKey> {
        lock(&self.0).by_id.values().cloned().collect()
    }

    /// Adds keys for reading.
    pub fn add(&self, keys: impl IntoIterator<Item = StorageKey>) {
        let by_id = keys.into_iter().map(|key| (key.id, key));
        lock(&self.0).by_id.extend(by_id);
    }

    /// Adds the keys of a cluster, oldest first, and encrypts with the last one from now on. Call
    /// [`store_sealed`] first. A manager that lags cannot bring a replaced key back.
    pub fn encrypt_with(&self, history: &[StorageKey]) {
        self.add(history.iter().cloned());

        let ids = Vec::from_iter(history.iter().map(|key| key.id));
        let mut keys = lock(&self.0);
        if !keys.history.starts_with(&ids) {
            keys.history = ids;
        }
    }
}

/// Says that `what` needs a key that the keyring lacks, and what to do.
pub fn missing_key(what: &str, id: u64) -> String {
    format!(
        "{what} is encrypted with storage key {id:016x}, which this command does not have: use \
         --recovery-key-file with the newest recovery key, or connect to the cluster that wrote it"
    )
}

/// Makes sure that the storage has an intact copy of each key, sealed to the recovery key. `rng`
/// must never repeat its numbers.
pub async fn store_sealed(
    storage: &Storage,
    keys: &[StorageKey],
    recovery_key: PublicKey,
    rng: &mut impl Rng,
) -> Result<(), Error> {
    for key in keys {
        match check_sealed(storage, key.id, recovery_key).await {
            Ok(()) => continue,
            Err(Error::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }

        let name = object_name(key.id, recovery_key);
        let sealed = seal_for(recovery_key, &*key.secret, context(&name), rng);
        let invalid = "the recovery key is invalid: run `seaworthy backup key --replace`";
        let sealed = sealed.ok_or_else(|| StorageError::Failed(invalid.to_owned()))?;

        let text = format!("{} {}", sealed.as_str(), checksum(sealed.as_str()));
        storage.put_bytes(&name, text.into()).await?;
        check_sealed(storage, key.id, recovery_key).await?;
    }
    Ok(())
}

/// Fails with [`Error::Corrupt`] if the recovery key could not get this key from the storage.
pub async fn check_sealed(
    storage: &Storage,
    id: u64,
    recovery_key: PublicKey,
) -> Result<(), Error> {
    // An empty object cannot be read, so its length comes from a list.
    let name = object_name(id, recovery_key);
    let objects = storage.list_under(&dir_of(recovery_key)).await?;
    let object = objects.iter().find(|object| object.name == name);
    let bytes = object.map_or(0, |object| object.bytes);

    match read_sealed(storage, &name, bytes).await? {
        Some(_) => Ok(()),
        None => Err(Error::Corrupt {
            name,
            why: "this sealed key is missing or unreadable; the next backup stores it again"
                .to_owned(),
        }),
    }
}

/// The keys in the storage that the recovery key opens. A corrupt one costs only its own objects.
pub async fn open_sealed(storage: &Storage, pair: &KeyPair) -> Result<Vec<StorageKey>, Error> {
    let mut keys = Vec::new();
    for object in storage.list_under(&dir_of(pair.public())).await? {
        let sealed = read_sealed(storage, &object.name, object.bytes).await?;
        keys.extend(sealed.and_then(|sealed| open(pair, &object.name, &sealed)));
    }
    Ok(keys)
}

fn open(pair: &KeyPair, name: &str, sealed: &Sealed) -> Option<StorageKey> {
    let (_, id) = name.rsplit_once('/')?;
    let secret = pair.open(sealed, context(name))?;
    StorageKey::new(u64::from_str_radix(id, 16).ok()?, &secret)
}

/// None if the object is corrupt.
async fn read_sealed(storage: &Storage, name: &str, bytes: u64) -> Result<Option<Sealed>, Error> {
    if !(1..OBJECT_BYTES_MAX).contains(&bytes) {
        return Ok(None);
    }
    let content = storage.read(name, 0..bytes).await?;

    let text = String::from_utf8_lossy(&content);
    let parts = text.split_once(' ');
    let intact = parts.filter(|(sealed, stored)| checksum(sealed) == *stored);
    Ok(intact.and_then(|(sealed, _)| serde_json::from_value(sealed.into()).ok()))
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32c::crc32c(text.as_bytes()))
}

/// A restored cluster has the keys of its source, so they are bound to no cluster.
fn context(name: &str) -> SealContext<'_> {
    SealContext::Recovery {
        cluster: 0,
        item: name,
    }
}

fn dir_of(recovery_key: PublicKey) -> String {
    format!("{DIR}/{recovery_key}")
}

fn object_name(id: u64, recovery_key: PublicKey) -> String {
    format!("{}/{id:016x}", dir_of(recovery_key))
}
