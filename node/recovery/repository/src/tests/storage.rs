//! A storage in memory, whose calls overtake each other, and whose users crash.

use bytes::Bytes;
use futures::TryStreamExt;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rt::net::BoxFuture;
use rt::storage::{Content, Error, NestedObject, Object, Storage, StorageDriver};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

#[derive(Clone)]
pub(super) struct Bucket(Arc<Mutex<State>>);

pub(super) struct State {
    /// Each with the time at which it was written.
    pub(super) objects: BTreeMap<String, (Bytes, u64)>,
    pub(super) now_ms: u64,
    pub(super) read_bytes: u64,
    rng: ChaCha8Rng,
}

#[derive(Clone)]
struct Client {
    bucket: Bucket,
    /// The puts and deletes that succeed before it crashes. The next one takes effect, too.
    writes_left: Arc<AtomicI64>,
}

impl Bucket {
    pub(super) fn new(seed: u64) -> Self {
        Bucket(Arc::new(Mutex::new(State {
            objects: BTreeMap::new(),
            now_ms: 0,
            read_bytes: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
        })))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn random(&self, range: Range<u64>) -> u64 {
        self.state().rng.random_range(range)
    }

    pub(super) fn connect(&self, writes: i64) -> Storage {
        Storage::new(Client {
            bucket: self.clone(),
            writes_left: Arc::new(writes.into()),
        })
    }

    pub(super) fn names(&self, part: &str) -> Vec<String> {
        let state = self.state();
        let names = state.objects.keys().filter(|name| name.contains(part));
        names.cloned().collect()
    }

    pub(super) fn bytes(&self) -> usize {
        let state = self.state();
        state.objects.values().map(|(data, _)| data.len()).sum()
    }

    /// Lets other futures run. Now and then, a call is so slow that whole operations overtake it.
    pub(super) async fn delay(&self) {
        let mut polls = match self.random(0..25) {
            0 => self.random(0..1_500),
            _ => self.random(0..8),
        };
        let waiting = std::future::poll_fn(|context| {
            if polls == 0 {
                return Poll::Ready(());
            }
            polls -= 1;
            context.waker().wake_by_ref();
            Poll::Pending
        });
        waiting.await;
    }
}

impl Client {
    fn call<T>(
        &self,
        is_write: bool,
        effect: impl FnOnce(&mut State) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let client = self.clone();
        Box::pin(async move {
            client.bucket.delay().await;
            let crash = Error::Failed("crashed".to_owned());
            let left = client
                .writes_left
                .fetch_sub(is_write.into(), Ordering::Relaxed);
            if left < 0 {
                return Err(crash);
            }

            let result = effect(&mut client.bucket.state());
            if is_write && left == 0 {
                Err(crash)
            } else {
                result
            }
        })
    }
}

impl StorageDriver for Client {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>> {
        let (client, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let parts: Vec<Bytes> = content.try_collect().await.unwrap();
            let putting = client.call(true, move |state| {
                state.now_ms += 1;
                state
                    .objects
                    .insert(name, (parts.concat().into(), state.now_ms));
                Ok(())
            });
            putting.await
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let name = name.to_owned();
        self.call(false, move |state| {
            let (data, _) = state.objects.get(&name).ok_or(Error::NotFound(name))?;
            if range.start >= data.len() as u64 {
                return Err(Error::Failed("416 Range Not Satisfiable".to_owned()));
            }
            let part = data.slice(range.start as usize..data.len().min(range.end as usize));
            state.read_bytes += part.len() as u64;
            Ok(part)
        })
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>> {
        self.call(false, |_| Ok(Vec::new()))
    }

    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, Error>> {
        let prefix = format!("{dir}/");
        self.call(false, move |state| {
            let nested = (state.objects.iter()).filter(|(name, _)| name.starts_with(&prefix));
            let listed = nested.map(|(name, (data, modified_ms))| NestedObject {
                name: name.clone(),
                bytes: data.len() as u64,
                modified_ms: *modified_ms,
            });
            Ok(listed.collect())
        })
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>> {
        let name = name.to_owned();
        self.call(true, move |state| {
            state.objects.remove(&name);
            Ok(())
        })
    }
}
