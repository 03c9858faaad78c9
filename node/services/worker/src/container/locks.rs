//! Limits and locks for pulling, unpacking and copying images.

use base::sync::lock;
use base::types::TaskId;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Maximum parallel pulls of one stack, and maximum parallel copies.
const PER_STACK: usize = 3;
/// The same for all stacks. One whose registry is slow leaves half of the turns to the others.
const AT_ONCE: usize = 2 * PER_STACK;
/// Tasks that can start with one volume at the same time.
const STARTS_MAX: u32 = 1 << 16;

/// Limits and locks for work on images.
#[derive(Clone, Default)]
pub(super) struct ImageLocks {
    pub(super) pulls: Turns,
    pub(super) copies: Turns,
    /// Two tasks that need the same file must not create it twice.
    paths: Semaphores<PathBuf>,
    /// Held during a download, whose speed is up to the stack's registry. So no other stack waits.
    downloads: Semaphores<(String, PathBuf)>,
    /// By the name of a local volume's directory. Each task that starts with it holds one permit.
    volumes: Semaphores<String>,
}

/// Limits how much work of one kind runs in parallel.
#[derive(Clone)]
pub(super) struct Turns {
    all: Arc<Semaphore>,
    by_stack: Semaphores<String>,
}

impl Default for Turns {
    fn default() -> Self {
        Turns {
            all: Arc::new(Semaphore::new(AT_ONCE)),
            by_stack: Semaphores::default(),
        }
    }
}

impl Turns {
    pub(super) async fn wait(&self, stack: &str) -> [OwnedSemaphorePermit; 2] {
        let own = self.by_stack.acquire(stack.to_owned(), PER_STACK).await;
        [own, acquire(Arc::clone(&self.all)).await]
    }
}

/// A semaphore for each key that is in use.
#[derive(Clone, Default)]
struct Semaphores<K>(Arc<Mutex<BTreeMap<K, Weak<Semaphore>>>>);

impl<K: Ord> Semaphores<K> {
    async fn acquire(&self, key: K, permits: usize) -> OwnedSemaphorePermit {
        acquire(self.get(key, permits)).await
    }

    fn get(&self, key: K, permits: usize) -> Arc<Semaphore> {
        let mut all = lock(&self.0);
        all.retain(|_, semaphore| semaphore.strong_count() > 0);
        let known = all.get(&key).and_then(Weak::upgrade);
        let semaphore = known.unwrap_or_else(|| Arc::new(Semaphore::new(permits)));
        all.insert(key, Arc::downgrade(&semaphore));
        semaphore
    }
}

/// Tasks whose images are being prepared, with a token that cancels the work.
#[derive(Clone, Default)]
pub(super) struct Preparing(Arc<Mutex<BTreeMap<TaskId, CancellationToken>>>);

impl Preparing {
    /// Begins to prepare an image for `task`. The token is cancelled if the task is removed
    /// meanwhile.
    pub(super) fn begin(&self, task: TaskId) -> CancellationToken {
        let gone = CancellationToken::new();
        lock(&self.0).insert(task, gone.clone());
        gone
    }

    /// The task is removed: cancels its preparation.
    pub(super) fn cancel(&self, task: TaskId) {
        if let Some(gone) = lock(&self.0).get(&task) {
            gone.cancel();
        }
    }

    /// The preparation has ended.
    pub(super) fn end(&self, task: TaskId) {
        lock(&self.0).remove(&task);
    }
}

impl ImageLocks {
    /// Waits until no other caller writes to `path`.
    pub(super) async fn lock_path(&self, path: &Path) -> OwnedSemaphorePermit {
        self.paths.acquire(path.to_owned(), 1).await
    }

    /// Held while a task starts that can write to the volume `dir`.
    pub(super) async fn begin_start(&self, dir: String) -> OwnedSemaphorePermit {
        self.volumes.acquire(dir, STARTS_MAX as usize).await
    }

    /// Keeps tasks from starting with the volume `dir`. None if one is starting.
    pub(super) fn prevent_starts(&self, dir: String) -> Option<OwnedSemaphorePermit> {
        let semaphore = self.volumes.get(dir, STARTS_MAX as usize);
        semaphore.try_acquire_many_owned(STARTS_MAX).ok()
    }

    /// Waits until no other pull of `stack` downloads the entry `path`.
    pub(super) async fn lock_download(&self, stack: &str, path: &Path) -> OwnedSemaphorePermit {
        let key = (stack.to_owned(), path.to_owned());
        self.downloads.acquire(key, 1).await
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = semaphore.acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

#[test]
fn one_stack_does_not_get_all_turns() {
    use futures::FutureExt as _;
    let turns = Turns::default();
    let held = Vec::from_iter((0..AT_ONCE).filter_map(|_| turns.wait("slow").now_or_never()));
    assert_eq!(held.len(), PER_STACK);
    assert!(turns.wait("shop").now_or_never().is_some());
}
