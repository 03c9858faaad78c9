//! The keys that encrypt a storage.

use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// A random key from which the keys of objects and repositories are derived.
#[derive(Clone)]
pub struct StorageKey {
    /// Public. Zero only for [`StorageKey::public`].
    pub id: u64,
    pub secret: Zeroizing<[u8; 32]>,
}

/// The keys that a command knows.
#[derive(Clone, Default)]
pub struct Keyring {
    keys: BTreeMap<u64, StorageKey>,
    /// The id of the key for new backups.
    current: u64,
}

impl StorageKey {
    /// The key of backups that are not encrypted. The format of repositories requires one.
    pub fn public() -> Self {
        StorageKey {
            id: 0,
            secret: Zeroizing::new([0; 32]),
        }
    }
}

impl Keyring {
    /// The key for new backups.
    pub fn current(&self) -> StorageKey {
        self.get(self.current).expect("the current key is known")
    }

    pub fn get(&self, id: u64) -> Option<StorageKey> {
        match id {
            0 => Some(StorageKey::public()),
            _ => self.keys.get(&id).cloned(),
        }
    }
}
