//! The threads for the reads of devices and peers. A disk is fast only with many reads at a time.

use base::sync::lock;
use rt::io_thread::Closed;
use rt::{IoThread, IoThreads};
use std::sync::{Arc, Mutex};

/// As many as the requests that one device takes from the kernel.
const THREADS_MAX: usize = 16;

pub(crate) struct Readers {
    factory: IoThreads,
    /// Started on demand. Each queued job holds a clone of its thread's token.
    threads: Mutex<Vec<(IoThread, Arc<()>)>>,
}

impl Readers {
    pub(crate) fn new(factory: IoThreads) -> Self {
        Readers {
            factory,
            threads: Mutex::default(),
        }
    }

    /// Runs `work` on the thread with the fewest jobs.
    pub(crate) fn run<T, F>(&self, work: F) -> impl Future<Output = Result<T, Closed>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let jobs = |(_, token): &&(IoThread, Arc<()>)| Arc::strong_count(token) - 1;
        let mut threads = lock(&self.threads);
        if threads.len() < THREADS_MAX && threads.iter().all(|thread| jobs(&thread) > 0) {
            threads.push((self.factory.open("volume reads"), Arc::default()));
        }

        let (thread, token) = threads.iter().min_by_key(jobs).expect("one was started");
        let token = Arc::clone(token);
        thread.run(move || {
            let _queued = token;
            work()
        })
    }

    /// Waits for all jobs that were queued before.
    pub(crate) async fn drain(&self) {
        let threads = lock(&self.threads).clone();
        for (thread, _) in threads {
            thread.run(|| ()).await.ok();
        }
    }
}
