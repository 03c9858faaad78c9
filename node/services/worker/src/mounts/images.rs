//! Copy-on-write snapshots of replicated volumes at one instant. A backup reads their blocks, and
//! an export mounts them.

use super::{Host, Mounter, Mounts, SnapshotId, UNSUPPORTED, storage};
use base::sync::lock;
use bytes::Bytes;
use rt::{Stream, TaskGroup};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::assignment::Attachment;
use worker_protocol::segments::{Action, Pass, Request};

const EXPORTS: &str = "exports";
/// A request may include repairs from other replicas.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The snapshots end when this is dropped or unmounted.
pub(crate) struct Images {
    mounts: Mounts,
    mounter: Arc<dyn Mounter>,
    snapshots: BTreeMap<String, SnapshotId>,
    /// The storage process keeps the snapshots until this closes.
    owner: Mutex<Option<Stream>>,
    /// A connection for the next request. One that is given up takes its connection with it.
    idle: Mutex<Option<Stream>>,
    mounted: Mutex<Vec<MountedImage>>,
}

/// A mount point in `exports`. Dropping it unmounts it in the background.
pub(crate) struct MountedImage {
    tasks: TaskGroup,
    /// None once it is unmounted.
    mounter: Option<Arc<dyn Mounter>>,
    pub(crate) dir: PathBuf,
}

impl Mounts {
    /// Takes the volumes as a power loss would leave them now. It copies nothing.
    pub(crate) async fn snapshot_images(
        &self,
        volumes: &BTreeMap<String, Attachment>,
    ) -> Result<Images, String> {
        let mounter = self.mounter.clone().ok_or(UNSUPPORTED)?;
        let groups = Vec::from_iter(volumes.values().map(|attachment| attachment.group));
        let mut owner = storage::connect(mounter.host()).await?;
        let taking = mounter.take_snapshots(&mut owner, &groups);
        let snapshots = self.in_time(taking).await?;

        Ok(Images {
            mounts: self.clone(),
            mounter,
            snapshots: volumes.keys().cloned().zip(snapshots).collect(),
            owner: Mutex::new(Some(owner)),
            idle: Mutex::default(),
            mounted: Mutex::default(),
        })
    }

    /// Mounts a temporary plain image, from which the copy `name` gets its files.
    pub(crate) async fn mount_file(&self, name: &str, image: PathBuf) -> io::Result<MountedImage> {
        let mounter = self.mounter.as_ref();
        let mounter = mounter.ok_or_else(|| io::Error::other(UNSUPPORTED))?;
        let mounted = self.mount_point(mounter, &format!("{name}.import"));

        let mounting = mounter.host().mount_image(image, mounted.dir.clone());
        mounting.await.map_err(|error| {
            io::Error::other(format!(
                "cannot mount the image, which needs root, loop devices and an intact ext4: {error}"
            ))
        })?;
        Ok(mounted)
    }

    fn mount_point(&self, mounter: &Arc<dyn Mounter>, name: &str) -> MountedImage {
        MountedImage {
            tasks: self.tasks.clone(),
            mounter: Some(Arc::clone(mounter)),
            dir: self.dir.join(EXPORTS).join(name),
        }
    }

    async fn in_time<T>(
        &self,
        request: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let clock = &self.env.clock;
        let limit = clock.time_scale().of(REQUEST_TIMEOUT);
        let response = clock.timeout(limit, request).await;
        response.map_err(|_| "the storage process does not respond")?
    }
}

impl Images {
    /// Returns the encoded response to a request about the volume `name`. Safe to cancel.
    pub(crate) async fn serve(&self, name: &str, request: &Request) -> Result<Bytes, String> {
        let snapshot = self.snapshots.get(name);
        let snapshot = *snapshot.ok_or_else(|| format!("the snapshot has no volume {name}"))?;

        let idle = lock(&self.idle).take();
        let mut control = match idle {
            Some(control) => control,
            None => storage::connect(self.mounter.host()).await?,
        };
        let reading = self.mounter.read_segments(&mut control, snapshot, request);
        let response = self.mounts.in_time(reading).await?;
        *lock(&self.idle) = Some(control);
        Ok(response)
    }

    /// Mounts each volume, and returns where. `session` tells apart the snapshots of one volume.
    /// Segments that [`Images::serve`] has forgotten cannot be read there.
    pub(crate) async fn mount(&self, session: u64) -> Result<BTreeMap<String, PathBuf>, String> {
        let mut dirs = BTreeMap::new();
        for (name, snapshot) in &self.snapshots {
            let mounted = self
                .mounts
                .mount_point(&self.mounter, &format!("{name}.{session}"));
            let dir = mounted.dir.clone();
            lock(&self.mounted).push(mounted);

            let mounting = self.mounter.host().mount_snapshot(*snapshot, dir.clone());
            if let Err(error) = mounting.await {
                return Err(self.failure(name).await.unwrap_or(error));
            }
            dirs.insert(name.clone(), dir);
        }
        Ok(dirs)
    }

    /// Why the snapshot of `name` has ended, if it has. Its mount can only report I/O errors.
    pub(crate) async fn failure(&self, name: &str) -> Option<String> {
        let request = Request::new(Pass::Live, Action::List(0));
        self.serve(name, &request).await.err()
    }

    /// Also ends the snapshots.
    pub(crate) async fn unmount(&self) {
        let all = std::mem::take(&mut *lock(&self.mounted));
        for mut mounted in all {
            unmount(self.mounter.host(), mounted.dir.clone()).await;
            mounted.mounter = None;
        }
        *lock(&self.owner) = None;
    }
}

impl Drop for MountedImage {
    fn drop(&mut self) {
        if let Some(mounter) = self.mounter.take() {
            let dir = std::mem::take(&mut self.dir);
            self.tasks
                .spawn(async move { unmount(mounter.host(), dir).await });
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
