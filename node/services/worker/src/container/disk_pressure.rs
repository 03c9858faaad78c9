//! When images are collected, and what health says about a disk that is nearly full.

use super::ContainerExecutor;
use crate::executor::Executor;
use crate::image_cache::{ImagePriority, Trigger};
use crate::tree::Usage;
use api_types::images::{NodeImages, Pruned};
use base::error::{Code, Error};
use base::sync::lock;
use rt::Instant;
use std::io;
use std::time::Duration;

/// Time between collections on a disk that is not under pressure.
const COLLECT_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct DiskWatch {
    next_collection: Instant,
    is_too_full_for_pulls: bool,
}

impl ContainerExecutor {
    /// Sets the free space that pulls leave; `None` for that of [`base::disk_space`].
    pub fn with_disk_reserve(mut self, bytes: Option<u64>) -> Self {
        self.store.collector.reserve_bytes = bytes;
        self
    }

    pub(super) async fn collect_images(&self) {
        let (collector, now) = (self.store.collector.clone(), self.clock.now());
        let is_due = now >= lock(&self.disk_watch).next_collection;
        if is_due {
            // An abandoned transfer must not keep the file of a deleted layer open.
            lock(&self.store.cursors).clear();
            lock(&self.disk_watch).next_collection = now.plus(COLLECT_INTERVAL);
        }
        let io_thread = self.store.io_threads.open("image-tidy");
        let collected = io_thread.run(move || {
            if is_due || collector.disk()?.pressure() != Usage::default() {
                collector.collect(Trigger::Periodic, drop)?;
            }
            io::Result::Ok(collector.disk()?.shortfall(ImagePriority::Current, 0))
        });
        match collected.await {
            Ok(Ok(shortfall)) => lock(&self.disk_watch).is_too_full_for_pulls = shortfall.bytes > 0,
            Ok(Err(error)) => tracing::warn!(%error, "cannot delete unused images"),
            Err(_) => {}
        }
    }

    pub(super) async fn disk_problem(self) -> Option<String> {
        let full = self.process.full_disk().await;
        let is_too_full = lock(&self.disk_watch).is_too_full_for_pulls;
        full.or_else(|| is_too_full.then(|| "its disk is too full to pull images".to_owned()))
    }

    pub(super) async fn list_images(self) -> Result<NodeImages, Error> {
        let io_thread = self.store.io_threads.open("image-list");
        let collector = self.store.collector.clone();
        let listed = io_thread.run(move || collector.list()).await;
        listed.map_err(unreadable)?.map_err(unreadable)
    }

    /// Returns while the files are still being deleted.
    pub(super) async fn prune(self) -> Result<Pruned, Error> {
        let io_thread = self.store.io_threads.open("image-prune");
        let collector = self.store.collector.clone();
        let (sender, mut results) = tokio::sync::mpsc::channel(1);
        let work = move || {
            let report = |pruned| drop(sender.try_send(Ok(pruned)));
            if let Err(error) = collector.collect(Trigger::Prune, report) {
                drop(sender.try_send(Err(unreadable(error))));
            }
        };
        self.tasks
            .spawn(async move { io_thread.run(work).await.unwrap_or(()) });
        let result = results.recv().await;
        result.unwrap_or_else(|| Err(unreadable("the worker is stopping")))
    }
}

fn unreadable(error: impl std::fmt::Display) -> Error {
    Error::new(
        Code::Overloaded,
        format!("cannot access the image store: {error}"),
    )
}
