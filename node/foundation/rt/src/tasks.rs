//! Async tasks that belong to one node and end with it.
//!
//! The simulator runs many nodes in one process, so a node cannot count on process exit to clean up
//! after it. A task that outlived its node would keep using that node's sockets and files.

use super::net::BoxFuture;
use crate::real::ExecutorThread;
use base::sync::lock;
use std::future::Future;
use std::panic::Location;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// How an environment other than production runs async tasks.
pub trait SpawnerDriver: Send + Sync {
    /// Wraps `work`. `place` is the source location that spawned it.
    fn wrap(
        &self,
        work: BoxFuture<'static, ()>,
        place: &'static Location<'static>,
    ) -> BoxFuture<'static, ()>;
}

/// Starts async tasks. By default they run unchanged, on the current runtime.
#[derive(Clone, Default)]
pub struct Spawner {
    driver: Option<Arc<dyn SpawnerDriver>>,
    /// Where consensus runs; none if it has no executor of its own.
    consensus: Option<Arc<ExecutorThread>>,
    /// Where new tasks run; none for the current runtime.
    executor: Option<Arc<ExecutorThread>>,
}

impl Spawner {
    /// A spawner that wraps each task with `driver`.
    pub fn new(driver: impl SpawnerDriver + 'static) -> Self {
        Spawner {
            driver: Some(Arc::new(driver)),
            ..Spawner::default()
        }
    }

    pub(crate) fn with_consensus_thread() -> Self {
        Spawner {
            consensus: Some(Arc::new(ExecutorThread::new("consensus"))),
            ..Spawner::default()
        }
    }

    /// A spawner for work that may block its executor. In production its tasks run on a new thread,
    /// which exits when the last clone is dropped.
    pub fn on_new_thread(&self, name: &'static str) -> Self {
        // Only production has a consensus thread. Elsewhere the tasks stay on the current runtime,
        // because a real thread would make a simulated run nondeterministic.
        let has_threads = self.consensus.is_some();
        Spawner {
            executor: has_threads.then(|| Arc::new(ExecutorThread::new(name))),
            ..self.clone()
        }
    }

    /// Spawns `work` on the current async runtime. It is boxed, so that the runtime's code for a
    /// task is compiled once, and large futures are not copied from wrapper to wrapper.
    #[allow(
        clippy::disallowed_methods,
        reason = "the only place that spawns tasks"
    )]
    #[track_caller]
    fn start(&self, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let work = match &self.driver {
            None => work,
            Some(driver) => driver.wrap(work, Location::caller()),
        };
        match &self.executor {
            Some(executor) => executor.spawn(work),
            None => tokio::spawn(work),
        }
    }
}

/// Finished tasks are removed only when the list has grown to this length, or to twice its length
/// after the last removal. Checking the list for each new task would cost a busy node more than the
/// tasks themselves.
const PRUNE_LEN_MIN: usize = 64;

#[derive(Default)]
struct TaskHandles {
    /// Some of them may have finished.
    tasks: Vec<JoinHandle<()>>,
    /// Length at which finished tasks are removed.
    prune_at: usize,
}

impl TaskHandles {
    /// Adds `task`. Doubling the threshold keeps the amortized cost of the cleanup constant.
    fn add(&mut self, task: JoinHandle<()>) {
        if self.tasks.len() >= self.prune_at {
            self.tasks.retain(|task| !task.is_finished());
            self.prune_at = (self.tasks.len() * 2).max(PRUNE_LEN_MIN);
        }
        self.tasks.push(task);
    }
}

/// The async tasks of one node. A clone refers to the same group.
#[derive(Clone, Default)]
pub struct TaskGroup {
    running: Arc<Mutex<TaskHandles>>,
    /// Cancelled when the group stops.
    stop: CancellationToken,
    /// Number of running tasks that an orderly stop waits for.
    unfinished: Arc<watch::Sender<usize>>,
    spawner: Spawner,
}

/// A guard that makes [`TaskGroup::finish`] wait until it is dropped.
pub struct Unfinished(Arc<watch::Sender<usize>>);

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl TaskGroup {
    /// An empty group whose tasks are started by `spawner`.
    pub fn new(spawner: Spawner) -> Self {
        TaskGroup {
            spawner,
            ..TaskGroup::default()
        }
    }

    /// The same group, but its new tasks run on the consensus executor. In production that is a
    /// dedicated thread, so that no client can delay a heartbeat. Sockets and timers belong to the
    /// executor on which they were created.
    pub fn on_consensus(&self) -> TaskGroup {
        let mut group = self.clone();
        group.spawner.executor.clone_from(&self.spawner.consensus);
        group
    }

    /// Starts `work`. It is dropped at its next await when the group stops.
    #[track_caller]
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(work));
    }

    #[track_caller]
    fn spawn_boxed(&self, work: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        let handle = self.spawner.start(Box::pin(async move {
            tokio::select! {
                biased; // A stopped node does no more work, even if some is ready.
                () = stop.cancelled() => {}
                () = work => {}
            }
        }));
        lock(&self.running).add(handle);
    }

    /// Like [`TaskGroup::spawn`], for work that [`TaskGroup::finish`] waits for.
    #[track_caller]
    pub fn spawn_unfinished(&self, work: impl Future<Output = ()> + Send + 'static) {
        // Counted before the task starts. Otherwise `finish` could return before its first poll. If
        // the task is cancelled, the guard is dropped with it.
        let unfinished = self.unfinished();
        let work: BoxFuture<'static, ()> = Box::pin(work);
        self.spawn(async move {
            work.await;
            drop(unfinished);
        });
    }

    /// Registers work outside of a task that an orderly stop must wait for.
    pub fn unfinished(&self) -> Unfinished {
        self.unfinished.send_modify(|count| *count += 1);
        Unfinished(Arc::clone(&self.unfinished))
    }

    /// Waits until all work of [`TaskGroup::spawn_unfinished`] has ended.
    pub async fn finish(&self) {
        let mut unfinished = self.unfinished.subscribe();
        // The group has the sender, so this does not fail.
        unfinished.wait_for(|count| *count == 0).await.ok();
    }

    /// Starts a task outside the group. This is for the task that stops the group and reports the
    /// result: as a member it would be cancelled by its own call.
    #[track_caller]
    pub fn detach(&self, work: impl Future<Output = ()> + Send + 'static) {
        // The handle is not needed: no one waits for this task.
        drop(self.spawner.start(Box::pin(work)));
    }

    /// Cancels all tasks of the group and waits until they have ended.
    pub async fn stop(&self) {
        self.stop.cancel();
        // One handle at a time, so that the lock is not held across the await, and tasks that are
        // spawned in the meantime are awaited too.
        loop {
            let next = lock(&self.running).tasks.pop();
            let Some(task) = next else { return };
            // A task that was cancelled or has panicked has ended either way.
            drop(task.await);
        }
    }

    /// True once [`TaskGroup::stop`] was called.
    pub fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Completes when the group begins to stop.
    pub async fn stopped(&self) {
        self.stop.cancelled().await;
    }
}
