//! Kills a container whose own files fill the disk, as the kubelet does under disk pressure.
//! Otherwise one task could stop the databases of its worker.
#![expect(
    clippy::disallowed_methods,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::files::container_pid;
use super::key::parse_handle;
use super::{ContainerExecutor, Key, Signal, overlay};
use crate::files::size_limit::image;
use crate::files::space::free_and_reserve;
use crate::process::remove_dir;
use base::sync::lock;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

impl ContainerExecutor {
    /// If the reserve is not free, kills the container with the largest upper layer. One that is
    /// smaller than the reserve is not the cause.
    pub(super) async fn evict(&self) {
        let (io_thread, dir) = (&self.store.io_thread, self.dir.clone());
        if let Ok(Some((free, reserve))) = io_thread.run(move || free_and_reserve(&dir)).await
            && free < reserve
        {
            self.evict_above(reserve).await;
        }
    }

    pub(super) async fn evict_above(&self, reserve: u64) {
        let io_thread = &self.store.io_thread;
        let running = self.running_containers().await.unwrap_or_default();
        let mut largest = None;
        for (key, process) in running
            .iter()
            .filter_map(|attempt| parse_handle(&attempt.handle))
        {
            let bundle = self.bundle(key.task);
            let measure = move || match fs::metadata(image(&bundle.join(overlay::LIMITED))) {
                Ok(image) => image.blocks() * 512,
                Err(_) => size(&bundle.join(overlay::UPPER)) + deleted_size(&bundle).unwrap_or(0),
            };
            let bytes = io_thread.run(measure).await.unwrap_or(0);
            largest = largest.max(Some((bytes, key, process)));
        }
        let Some((bytes, key, process)) = largest.filter(|(bytes, ..)| *bytes > reserve) else {
            return;
        };
        tracing::warn!(%key, bytes, "the disk is nearly full: killing the container that has written most outside its volumes");
        lock(&self.evicted).insert(key);
        self.signal_container(key, process, Signal::Kill).await;
    }

    /// Whether an attempt that has ended was evicted. Then this deletes its files.
    pub(super) async fn end_eviction(&self, key: Key) -> bool {
        let (was_evicted, bundle) = (lock(&self.evicted).remove(&key), self.bundle(key.task));
        if was_evicted {
            let removing = self.store.io_thread.run(move || remove_dir(&bundle));
            removing.await.unwrap_or(());
        }
        was_evicted
    }
}

/// Bytes of the files of a container's own file system that are deleted, but still open.
fn deleted_size(bundle: &Path) -> Option<u64> {
    let pid = container_pid(bundle)?;
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let device = fs::metadata(&root).ok()?.dev();
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    // Its own `/proc` has only its processes.
    let open = list(root.join("proc")).flat_map(|process| list(process.path().join("fd")));
    let files = open.filter_map(|link| fs::metadata(link.path()).ok());
    let deleted = files.filter(|file| file.nlink() == 0 && file.dev() == device);
    let by_inode: BTreeMap<u64, u64> = deleted.map(|file| (file.ino(), file.blocks())).collect();
    Some(by_inode.values().sum::<u64>() * 512)
}

/// Bytes on the disk of everything below `dir` that can be read. It follows no links.
fn size(dir: &Path) -> u64 {
    let (mut bytes, mut open) = (0, vec![dir.to_owned()]);
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };
            bytes += metadata.blocks() * 512 / metadata.nlink().max(1);
            open.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    bytes
}
