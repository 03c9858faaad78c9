//! The task that fetches a snapshot for a replica: it waits in the node's queue, receives the file,
//! and keeps its disk space claimed until the snapshot is installed.

use crate::Host;
use crate::group::GroupResult;
use crate::snapshots::fetch_queue::{FetchQueue, Permit, Space};
use crate::snapshots::files::{FetchResult, Owner};
use crate::snapshots::transfer::{FetchError, ReceiveTarget, receive};
use base::types::{CONTROL_GROUP, ClusterId, GroupId, Index, NodeId, Term};
use raft::eraftpb::Message;
use replica::message::SnapshotFile;
use rt::{Clock, Instant, IoThread};
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::snapshot;
use tokio::sync::watch;
use transport::Transport;

/// The offer of a snapshot by a leader.
#[derive(Clone)]
pub(crate) struct Offer {
    from: NodeId,
    file: SnapshotFile,
    pub message: Message,
    received_at: Instant,
    /// Disk space that must stay free, bytes.
    spare: u64,
}

impl Offer {
    pub(crate) fn new(
        host: &Host,
        group: GroupId,
        from: NodeId,
        file: SnapshotFile,
        message: Message,
    ) -> Self {
        Offer {
            from,
            file,
            message,
            received_at: host.now(),
            spare: host.free_bytes_min(group),
        }
    }
}

pub(crate) struct Fetch {
    cluster: ClusterId,
    group: GroupId,
    /// The directory of the group's snapshots.
    dir: PathBuf,
    /// The newest offer: during the wait, the snapshot or the leader may change.
    offers: watch::Receiver<Offer>,
    queue: FetchQueue,
    transport: Transport,
    io_thread: IoThread,
    short_thread: IoThread,
    clock: Clock,
    /// A leader repeats its offer after this time.
    timeout: Duration,
}

impl Fetch {
    pub(crate) fn new(
        host: &Host,
        group: GroupId,
        dir: PathBuf,
        offers: watch::Receiver<Offer>,
    ) -> Self {
        Fetch {
            cluster: host.identity.cluster_id,
            group,
            dir,
            offers,
            queue: host.fetch_queue.clone(),
            transport: host.shared.transport.clone(),
            io_thread: host.snapshot_thread_of(group).clone(),
            short_thread: host.files_thread_of(group).clone(),
            clock: host.shared.env.clock.clone(),
            timeout: host.shared.knobs.snapshot_timeout,
        }
    }

    /// Fetches the file for `owner`, and reports the result.
    pub(crate) async fn run(self, mut owner: Owner) {
        let mut offer = self.offers.borrow().clone();
        let (result, permit) = match self.group {
            CONTROL_GROUP => (self.receive(&offer, 0).await, None),
            _ => match self.queue.admit(|| self.measure()).await {
                Ok(((newest, growth), permit)) => {
                    offer = newest;
                    (self.receive(&offer, growth).await, Some(permit))
                }
                Err(reason) => (Err(reason.into()), None),
            },
        };
        let mut permit = permit.filter(|_| result.is_ok());
        permit.iter_mut().for_each(Permit::end_fetch);
        let message = offer.message;
        let index = Index(message.get_snapshot().get_metadata().index);
        let fetched = GroupResult::SnapshotFetched(FetchResult { message, result });
        owner.report(fetched).await;
        if permit.is_some() {
            owner.installed(index, &self.clock, self.timeout).await;
        }
    }

    /// The newest offer with the bytes by which it makes the state grow, and the space for both.
    async fn measure(&self) -> Result<((Offer, u64), Space), String> {
        let offer = self.offers.borrow().clone();
        // Otherwise each group of a failed leader would keep its place until a timeout.
        if self.clock.now().since(offer.received_at) > self.timeout * 2 {
            return Err(format!("node {} no longer offers it", offer.from));
        }
        let (dir, size) = (self.dir.clone(), offer.file.size);
        let job = (self.short_thread).run(move || (store::disk_space(&dir), growth(&dir, size)));
        let (disk, growth) = job.await.map_err(|closed| closed.to_string())?;
        let disk = disk.map_err(|error| format!("cannot read the free disk space: {error}"))?;
        let space = Space {
            needed: size.saturating_add(growth),
            available: disk.free.saturating_sub(offer.spare),
        };
        Ok(((offer, growth), space))
    }

    async fn receive(&self, offer: &Offer, growth: u64) -> Result<PathBuf, FetchError> {
        let target = ReceiveTarget {
            dir: self.dir.clone(),
            spare: offer.spare.saturating_add(growth),
            io_thread: self.io_thread.clone(),
            short_thread: self.short_thread.clone(),
        };
        let meta = offer.message.get_snapshot().get_metadata();
        let file = snapshot::Offer {
            index: Index(meta.index),
            term: Term(meta.term),
            bytes: offer.file.size,
            checksum: offer.file.checksum,
        };
        receive(
            self.transport.clone(),
            target,
            offer.from,
            self.cluster,
            self.group,
            file,
        )
        .await
    }
}

/// Disk space that the installation of a snapshot of `size` needs, bytes. It removes the old state,
/// which is in the directories beside `snapshots`, and then writes the records a second time.
/// Blocks on the disk.
#[expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread; the simulator replaces the system calls"
)]
fn growth(snapshots: &Path, size: u64) -> u64 {
    let list = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = snapshots.parent().into_iter().flat_map(list);
    let dirs = dirs.map(|dir| dir.path()).filter(|dir| dir != snapshots);
    let files = dirs.flat_map(|dir| list(&dir));
    let files = files.filter_map(|file| file.metadata().ok());
    size.saturating_sub(files.map(|file| file.len()).sum())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test writes files")]
mod tests {
    use super::*;

    #[test]
    fn an_installation_needs_only_the_space_that_the_old_state_does_not_free() {
        let group = tempfile::tempdir().unwrap();
        let snapshots = group.path().join("snapshots");
        assert_eq!(growth(&snapshots, 500), 500);
        for dir in [&snapshots, &group.path().join("partition")] {
            std::fs::create_dir(dir).unwrap();
            std::fs::write(dir.join("file"), [0; 400]).unwrap();
        }
        assert_eq!((growth(&snapshots, 500), growth(&snapshots, 300)), (100, 0));
    }
}
