//! A storage that encrypts the top-level objects of another one. Its users see the names, lengths
//! and ranges of the plaintext.
//!
//! An encrypted object has [`SUFFIX`] after its name. So one list tells it from a plaintext object
//! and gives its length, and version 0.2 ignores it. Plaintext objects stay readable, and are
//! written while the keyring has no key for new objects.
//!
//! Objects in subdirectories pass unchanged: repositories and sealed keys encrypt themselves. So do
//! the markers of [`removal`](super::removal), which contain only names.

pub(crate) mod frames;

use super::keys::Keyring;
use base::sync::lock;
use bytes::Bytes;
use frames::{Encryptor, SALT_BYTES};
use futures::{StreamExt, TryStreamExt, stream};
use rand_core::Rng;
use rt::Rngs;
use rt::net::BoxFuture;
use rt::storage::{Content, Error, NestedObject, Object, Storage, StorageDriver};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// Follows the name of an encrypted object.
pub const SUFFIX: &str = ".enc";

/// Wraps a storage. It follows later changes of `keys`.
pub fn wrap(inner: Storage, keys: &Keyring, rngs: &Rngs) -> Storage {
    Storage::new(Encrypted {
        inner,
        keys: keys.clone(),
        rngs: rngs.clone(),
        plaintext: Arc::default(),
    })
}

/// Whether reading a storage that is not wrapped needs a key.
pub async fn has_encrypted_objects(inner: &Storage) -> Result<bool, Error> {
    let objects = inner.list().await?;
    Ok(objects.iter().any(|object| object.name.ends_with(SUFFIX)))
}

#[derive(Clone)]
struct Encrypted {
    inner: Storage,
    keys: Keyring,
    rngs: Rngs,
    /// The plaintext objects in the last list. For all others, a delete is only one request.
    plaintext: Arc<Mutex<BTreeSet<String>>>,
}

impl Encrypted {
    async fn read_range(self, name: String, range: Range<u64>) -> Result<Bytes, Error> {
        if passes_unchanged(&name) {
            return self.inner.read(&name, range).await;
        }
        if range.is_empty() {
            return Ok(Bytes::new());
        }

        let stored_name = stored_name(&name);
        match self
            .inner
            .read(&stored_name, frames::stored_range(&range))
            .await
        {
            Ok(stored) => frames::decrypt(&self.keys, &name, &range, &stored).map(Bytes::from),
            Err(Error::NotFound(_)) => self.inner.read(&name, range).await,
            Err(error) => Err(error),
        }
    }

    async fn list_objects(self) -> Result<Vec<Object>, Error> {
        let (mut lengths, mut plaintext) = (BTreeMap::new(), BTreeSet::new());
        for Object { name, bytes } in self.inner.list().await? {
            // If both exist, the encrypted object counts, as in a read.
            if let Some(name) = name.strip_suffix(SUFFIX) {
                lengths.insert(name.to_owned(), frames::plain_bytes(bytes));
            } else {
                plaintext.insert(name.clone());
                lengths.entry(name).or_insert(bytes);
            }
        }
        *lock(&self.plaintext) = plaintext;

        let objects = lengths.into_iter();
        Ok(objects
            .map(|(name, bytes)| Object { name, bytes })
            .collect())
    }

    async fn delete_object(self, name: String) -> Result<(), Error> {
        if passes_unchanged(&name) {
            return self.inner.delete(&name).await;
        }

        let may_be_plaintext = self.keys.current().id == 0 || lock(&self.plaintext).contains(&name);
        if may_be_plaintext {
            self.inner.delete(&name).await?;
        }
        self.inner.delete(&stored_name(&name)).await
    }
}

impl StorageDriver for Encrypted {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>> {
        let (inner, key) = (self.inner.clone(), self.keys.current());
        let (name, content) = if key.id == 0 || passes_unchanged(name) {
            (name.to_owned(), content)
        } else {
            let mut salt = [0; SALT_BYTES];
            self.rngs.unique_stream("salt").fill_bytes(&mut salt);
            let encryptor = Encryptor::new(&key, &salt, name);
            (stored_name(name), encrypt(encryptor, content))
        };
        Box::pin(async move { inner.put(&name, content).await })
    }

    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> {
        Box::pin(self.clone().read_range(name.to_owned(), range))
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>> {
        Box::pin(self.clone().list_objects())
    }

    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, Error>> {
        let (inner, dir) = (self.inner.clone(), dir.to_owned());
        Box::pin(async move { inner.list_under(&dir).await })
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.clone().delete_object(name.to_owned()))
    }
}

fn encrypt(encryptor: Encryptor, content: Content) -> Content {
    let frames = stream::try_unfold(Some((encryptor, content)), |state| async move {
        let Some((mut encryptor, mut content)) = state else {
            return Ok(None);
        };
        Ok(Some(match content.try_next().await? {
            Some(part) => (encryptor.push(&part).into(), Some((encryptor, content))),
            None => (encryptor.finish().into(), None),
        }))
    });
    frames.boxed()
}

fn passes_unchanged(name: &str) -> bool {
    name.contains('/') || super::removal::is_marker(name)
}

fn stored_name(name: &str) -> String {
    format!("{name}{SUFFIX}")
}
