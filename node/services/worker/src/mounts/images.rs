//! Temporary images of replicated volumes at one point in time, mounted for a backup.

use super::{Host, Mounter, Mounts, UNSUPPORTED, storage};
use rt::Stream;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use worker_protocol::assignment::Attachment;

const EXPORTS: &str = "exports";

pub(crate) struct Images {
    mounter: Arc<dyn Mounter>,
    /// The mount point for each volume.
    pub(crate) dirs: BTreeMap<String, PathBuf>,
    /// The storage process keeps the files until this closes.
    _control: Stream,
}

impl Mounts {
    /// `session` tells apart the images of one volume.
    pub(crate) async fn mount_images(
        &self,
        volumes: &BTreeMap<String, Attachment>,
        session: u64,
    ) -> Result<Images, String> {
        let mounter = self.mounter.clone().ok_or(UNSUPPORTED)?;
        let groups = Vec::from_iter(volumes.values().map(|attachment| attachment.group));
        let mut control = storage::connect(mounter.host()).await?;
        let files = mounter.copy_images(&mut control, &groups).await?;
        let mut images = Images {
            mounter,
            dirs: BTreeMap::new(),
            _control: control,
        };
        for (name, file) in volumes.keys().zip(files) {
            let dir = self.dir.join(EXPORTS).join(format!("{name}.{session}"));
            images.dirs.insert(name.clone(), dir.clone());
            let mounting = images.mounter.host().mount_image(file, dir);
            if let Err(error) = mounting.await {
                images.unmount().await;
                return Err(error);
            }
        }
        Ok(images)
    }
}

impl Images {
    pub(crate) async fn unmount(self) {
        for dir in self.dirs.into_values() {
            unmount(self.mounter.host(), dir).await;
        }
    }
}

/// Clears what the exports of a stopped worker have left.
#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
pub(super) async fn unmount_all(mounts: &Mounts, host: &dyn Host) {
    let (dir, io_thread) = (
        mounts.dir.join(EXPORTS),
        mounts.env.io_threads.open("exports"),
    );
    let listing = io_thread.run(move || {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        std::collections::BTreeSet::from_iter(entries.map(|entry| entry.path()))
    });
    for dir in listing.await.unwrap_or_default() {
        unmount(host, dir).await;
    }
}

async fn unmount(host: &dyn Host, dir: PathBuf) {
    if let Err(error) = host.unmount_image(dir).await {
        tracing::warn!(error, "cannot unmount the image of an export");
    }
}
