//! When images are collected, and what health says about a disk that is nearly full.

use super::ContainerExecutor;
use super::collector::Collector;
use crate::executor::Executor;
use crate::image_cache::{ImagePriority, Trigger};
use crate::tree::{self, Usage};
use api_types::images::{NodeImages, Pruned};
use base::error::{Code, Error};
use base::sync::lock;
use rt::Instant;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// Time between collections on a disk that is not under pressure.
const COLLECT_INTERVAL: Duration = Duration::from_secs(600);
/// Measuring reads every inode of the volumes. It pauses this many times as long as it took.
const MEASURE_PAUSE_FACTOR: u32 = 20;
/// The number of consumers that health names.
const CONSUMERS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct DiskWatch {
    next_collection: Instant,
    next_measurement: Instant,
    is_measuring: bool,
    /// What uses the disk, while less than the reserve is free.
    consumers: Option<String>,
}

impl ContainerExecutor {
    /// Sets the free space that pulls leave; `None` derives it from the size of the disk and the
    /// low-space mark of the machine's manager.
    pub fn with_disk_reserve(mut self, bytes: Option<u64>, manager_low_bytes: u64) -> Self {
        self.store.collector.manager_low_bytes = manager_low_bytes;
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
            Ok(Ok(shortfall)) if shortfall.bytes > 0 => self.measure_consumers(),
            Ok(Err(error)) => tracing::warn!(%error, "cannot delete unused images"),
            _ => lock(&self.disk_watch).consumers = None,
        }
    }

    fn measure_consumers(&self) {
        let (mut watch, started) = (lock(&self.disk_watch), self.clock.now());
        if started < watch.next_measurement || std::mem::replace(&mut watch.is_measuring, true) {
            return;
        }
        let this = self.clone();
        self.tasks.spawn(async move {
            let (collector, dir) = (this.store.collector.clone(), this.dir.clone());
            let io_thread = this.store.io_threads.open("disk-usage");
            let found = io_thread
                .run(move || consumers(&collector, &dir).ok())
                .await;
            let (mut watch, now) = (lock(&this.disk_watch), this.clock.now());
            watch.next_measurement = now.plus(now.since(started) * MEASURE_PAUSE_FACTOR);
            (watch.is_measuring, watch.consumers) = (false, found.ok().flatten());
        });
    }

    pub(super) async fn disk_problem(self) -> Option<String> {
        let full = self.process.full_disk().await;
        let Some(consumers) = lock(&self.disk_watch).consumers.clone() else {
            return full;
        };
        let problem = full
            .as_deref()
            .unwrap_or("its disk is too full to pull images");
        Some(format!("{problem}; used by {consumers}"))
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

/// The largest consumers of the disk with the worker's directory `dir`.
fn consumers(collector: &Collector, dir: &Path) -> io::Result<String> {
    use std::os::unix::fs::MetadataExt;
    let mut all = vec![
        (collector.list()?.size_bytes, "images".to_owned()),
        (
            tree::usage(&dir.join("tasks")).bytes,
            "container files and logs".to_owned(),
        ),
    ];
    let device = fs::metadata(dir)?.dev();
    for volume in fs::read_dir(dir.join("volumes"))
        .into_iter()
        .flatten()
        .flatten()
    {
        // A volume with a size limit is a file, which is mounted on a directory.
        if let Some(entry) = volume.metadata().ok().filter(|entry| entry.dev() == device) {
            let bytes = tree::usage(&volume.path()).bytes.max(entry.blocks() * 512);
            all.push((bytes, format!("volume {}", volume.file_name().display())));
        }
    }
    let stat = rustix::fs::statvfs(dir)?;
    let used = stat.f_blocks.saturating_sub(stat.f_bfree) * stat.f_frsize;
    let own: u64 = all.iter().map(|(bytes, _)| bytes).sum();
    all.push((
        used.saturating_sub(own),
        "files outside the worker".to_owned(),
    ));
    all.sort();
    let largest = all.iter().rev().take(CONSUMERS_MAX);
    let named = largest.map(|(bytes, name)| format!("{name} ({} MiB)", bytes >> 20));
    Ok(Vec::from_iter(named).join(", "))
}
