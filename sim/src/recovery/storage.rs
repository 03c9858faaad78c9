//! The storage of backups: objects in memory. Each call takes a random time, and may fail
//! before or after it has taken effect.

use bytes::Bytes;
use futures::TryStreamExt;
use rand::Rng;
use rt::net::BoxFuture;
use rt::storage::Storage;
use rt::storage::{Content, Error, Object, StorageDriver};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::salt::Salted;

/// A clone is the same storage.
#[derive(Clone)]
pub(crate) struct MemoryStorage(Arc<Mutex<Objects>>);

struct Objects {
    by_name: BTreeMap<String, Bytes>,
    rng: Salted,
    failure_share: f64,
}

impl MemoryStorage {
    pub(crate) fn new(rng: Salted) -> Self {
        let by_name = BTreeMap::new();
        MemoryStorage(Arc::new(Mutex::new(Objects {
            by_name,
            rng,
            failure_share: 0.0,
        })))
    }

    /// Makes this share of the calls fail from now on.
    pub(crate) fn fail(&self, share: f64) {
        self.objects().failure_share = share;
    }

    /// The storage as commands use it.
    pub(crate) fn open(&self) -> Storage {
        Storage::new(self.clone())
    }

    /// The names of the backups of one cluster, the oldest one first.
    pub(crate) fn backups(&self) -> Vec<String> {
        let mut names: Vec<String> = self.objects().by_name.keys().cloned().collect();
        names.retain(|name| name.ends_with(backup::manifest::SUFFIX));
        names
    }

    pub(crate) fn remove(&self, name: &str) {
        self.objects().by_name.remove(name);
    }

    /// Flips one bit of an object, or cuts off its end.
    pub(crate) fn damage(&self, name: &str) {
        let Objects { by_name, rng, .. } = &mut *self.objects();
        let mut bytes = by_name[name].to_vec();
        let at = rng.random_range(0..bytes.len());
        if rng.random_bool(0.25) {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << rng.random_range(0..8);
        }
        by_name.insert(name.to_owned(), bytes.into());
    }

    fn call<T>(
        &self,
        effect: impl FnOnce(&mut BTreeMap<String, Bytes>) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let delay = Duration::from_millis(self.objects().rng.random_range(1..30));
        let storage = self.clone();
        Box::pin(async move {
            madsim::time::sleep(delay).await;
            let Objects {
                by_name,
                rng,
                failure_share,
            } = &mut *storage.objects();
            if !rng.random_bool(*failure_share) {
                return effect(by_name);
            }
            if rng.random_bool(0.5) {
                effect(by_name)?;
            }
            Err(Error::Failed("503 Service Unavailable".to_owned()))
        })
    }

    fn objects(&self) -> MutexGuard<'_, Objects> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl StorageDriver for MemoryStorage {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>> {
        let (storage, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let parts = content.try_collect::<Vec<Bytes>>().await;
            let parts = parts.map_err(|error| Error::Failed(error.to_string()))?;
            let stored = storage.call(move |objects| {
                objects.insert(name, parts.concat().into());
                Ok(())
            });
            stored.await
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let name = name.to_owned();
        self.call(move |objects| {
            let object = objects.get(&name).ok_or(Error::NotFound(name))?;
            Ok(object.slice(range.start as usize..range.end as usize))
        })
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>> {
        self.call(|objects| {
            let listed = objects.iter().map(|(name, bytes)| Object {
                name: name.clone(),
                bytes: bytes.len() as u64,
            });
            Ok(listed.collect())
        })
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>> {
        let name = name.to_owned();
        self.call(move |objects| {
            objects.remove(&name);
            Ok(())
        })
    }
}
