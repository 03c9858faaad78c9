//! Limits and locks for pulling, unpacking and copying images.

use base::sync::lock;
use base::types::TaskId;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Maximum parallel pulls, and maximum parallel copies.
const AT_ONCE: usize = 3;

/// Limits and locks for work on images.
#[derive(Clone)]
pub(super) struct ImageLocks {
    /// Limits parallel pulls.
    pub(super) pulls: Arc<Semaphore>,
    /// Limits parallel copies.
    pub(super) copies: Arc<Semaphore>,
    /// Locks by path: two tasks that need the same file must not create it twice.
    path_locks: Arc<Mutex<BTreeMap<PathBuf, Weak<Semaphore>>>>,
}

impl Default for ImageLocks {
    fn default() -> Self {
        ImageLocks {
            pulls: Arc::new(Semaphore::new(AT_ONCE)),
            copies: Arc::new(Semaphore::new(AT_ONCE)),
            path_locks: Arc::default(),
        }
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
    /// Waits until no other caller creates `path`.
    pub(super) async fn lock_path(&self, path: &Path) -> OwnedSemaphorePermit {
        let turn = {
            let mut making = lock(&self.path_locks);
            making.retain(|_, turn| turn.strong_count() > 0);
            let known = making.get(path).and_then(Weak::upgrade);
            let turn = known.unwrap_or_else(|| Arc::new(Semaphore::new(1)));
            making.insert(path.to_owned(), Arc::downgrade(&turn));
            turn
        };
        wait_for_turn(&turn).await
    }
}

pub(super) async fn wait_for_turn(turns: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = Arc::clone(turns).acquire_owned().await;
    permit.expect("the semaphore is never closed")
}
