//! For tests: I/O threads, one of which never runs its jobs.

use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use rt::net::BoxFuture;
use rt::{IoThread, IoThreads};
use std::sync::{Arc, Mutex};

/// Returns `io_threads`, except that the one called `name` accepts jobs and never runs them.
pub(crate) fn stuck(io_threads: IoThreads, name: &'static str) -> IoThreads {
    IoThreads::new(Stuck { io_threads, name })
}

struct Stuck {
    io_threads: IoThreads,
    name: &'static str,
}

impl IoThreadsDriver for Stuck {
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
        if name == self.name {
            Arc::new(Busy::default())
        } else {
            Arc::new(Free(self.io_threads.open(name)))
        }
    }
}

#[derive(Default)]
struct Busy(Mutex<Vec<Job>>);

impl IoThreadDriver for Busy {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        self.0.lock().unwrap().push(job);
        Box::pin(std::future::pending())
    }
}

struct Free(IoThread);

impl IoThreadDriver for Free {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        let ran = self.0.run(job);
        Box::pin(async move { ran.await.is_ok() })
    }
}
