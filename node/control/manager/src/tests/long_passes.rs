//! A leader whose reconciler pass takes long.
#![expect(clippy::disallowed_methods, reason = "the test builds its runtime")]

use super::harness::{TestManager, knobs};
use base::knobs::Knobs;
use fleet::Command;
use rt::IoThreads;
use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use rt::net::BoxFuture;
use service::Spec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::RwLock;

/// I/O threads that run no job while somebody holds `stall` for writing.
#[derive(Clone, Default)]
struct Stalling {
    stall: Arc<RwLock<()>>,
    has_job: Arc<AtomicBool>,
}

impl IoThreadsDriver for Stalling {
    fn open(&self, _: &'static str) -> Arc<dyn IoThreadDriver> {
        Arc::new(self.clone())
    }
}

impl IoThreadDriver for Stalling {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        self.has_job.store(true, Ordering::SeqCst);
        let stall = Arc::clone(&self.stall);
        Box::pin(async move {
            drop(stall.read().await);
            job();
            true
        })
    }
}

#[tokio::test]
async fn workers_are_answered_during_a_pass() {
    let (mut env, threads) = (manager_api::testing::env(), Stalling::default());
    env.io_threads = IoThreads::new(threads.clone());
    let stall = threads.stall.write().await;
    let knobs = Knobs {
        worker_down: Duration::from_secs(600),
        ..knobs()
    };
    let world = TestManager::with_env(env, knobs);
    let spec = Spec::new("web", &["web"]);
    world.command(Command::ServiceCreate { spec }).await;
    let has_job = |_: &_| threads.has_job.load(Ordering::SeqCst);
    world.until("a pass on the I/O thread", has_job).await;

    let worker = world.join("w1").await;
    world.send_heartbeat(worker).await;
    assert_eq!(world.replica().cluster.fleet.view.tasks.len(), 0);

    drop(stall);
    world
        .until("a task", |behind| {
            behind.cluster.fleet.view.tasks.len() == 1
        })
        .await;
    world.end().await;
}
