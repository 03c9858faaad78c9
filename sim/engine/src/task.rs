//! Starts the simulator's own tasks.
//!
//! madsim compiles about 25 KB of task code for each type of future that it spawns. These functions
//! box the future first, so that all tasks with the same output share that code.

use futures::future::{BoxFuture, LocalBoxFuture};
use madsim::runtime::NodeHandle;
pub use madsim::task::JoinHandle;

/// Starts a task on the current node. Dropping the handle detaches the task.
#[track_caller]
pub fn spawn<T: 'static>(work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let work: LocalBoxFuture<'static, T> = Box::pin(work);
    madsim::task::spawn_local(work)
}

/// Starts a task on `node`. It ends when the node is killed.
#[track_caller]
pub fn spawn_on<T: Send + 'static>(
    node: &NodeHandle,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let work: BoxFuture<'static, T> = Box::pin(work);
    node.spawn(work)
}
