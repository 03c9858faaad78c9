//! I/O threads for blocking storage operations, so that a slow disk never blocks an async executor.
//! Each runs one job at a time, in the order of submission: callers rely on that order.
//!
//! In production each is an operating system thread. In simulation a job runs inline, and the
//! caller then sleeps for the time that the simulated disk charges. A job may access only files
//! below the node's data directory.

use super::net::BoxFuture;
use base::sync::lock;
use std::sync::{Arc, Mutex};

/// A blocking operation.
pub type Job = Box<dyn FnOnce() + Send>;

/// Implementation of an I/O thread.
pub trait IoThreadDriver: Send + Sync {
    /// Queues `job` immediately. The future completes with `true` when the job has run, or with
    /// `false` if the thread has closed and the job was dropped.
    fn submit(&self, job: Job) -> BoxFuture<'static, bool>;
}

/// Creates I/O threads.
pub trait IoThreadsDriver: Send + Sync {
    /// Creates an I/O thread. It closes when the last handle is dropped.
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver>;
}

/// A node's factory for I/O threads, real or simulated.
#[derive(Clone)]
pub struct IoThreads(Arc<dyn IoThreadsDriver>);

impl IoThreads {
    pub fn new(driver: impl IoThreadsDriver + 'static) -> Self {
        IoThreads(Arc::new(driver))
    }

    /// Starts a new I/O thread. Work that must not wait behind other work needs one of its own.
    pub fn open(&self, name: &'static str) -> IoThread {
        IoThread(self.0.open(name))
    }
}

/// The I/O thread has closed, because the node is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the I/O thread has closed: the node is stopping")]
pub struct Closed;

/// Handle of an I/O thread.
#[derive(Clone)]
pub struct IoThread(Arc<dyn IoThreadDriver>);

impl IoThread {
    /// Queues `work` immediately and returns its result when it has run.
    ///
    /// Dropping the future does not cancel the work. A caller that gives up on a write must assume
    /// that it still reaches the disk.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Closed>> {
        // The driver is a trait object and cannot be generic over `T`, so the result travels
        // through a shared slot.
        let slot = Arc::new(Mutex::new(None));
        let put = Arc::clone(&slot);
        // Submitted outside the future: jobs run in the order of the calls, however late their
        // futures are polled.
        let ran = self.0.submit(Box::new(move || {
            let result = work();
            *lock(&put) = Some(result);
        }));
        Box::pin(async move {
            if !ran.await {
                return Err(Closed);
            }
            lock(&slot).take().ok_or(Closed)
        })
    }
}
