//! Both ends of a snapshot transfer between nodes: the file is read and written in chunks.

use crate::TaskResult;
use crate::group::GroupResult;
use base::error::{Code, Error};
use base::types::{CONTROL_GROUP, ClusterId, GroupId, Index, NodeId};
use bytes::Bytes;
use replica::message::SnapshotFile;
use rt::{Clock, Instant, IoThread};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use store::snapshot;
use tokio::sync::mpsc;
use transport::wire::SnapshotRequest;
use transport::{ReadChunk, SnapshotSource};

/// The free disk space is checked again after so many bytes of a transfer.
const SPACE_CHECK_BYTES: u64 = 4 << 20;

/// What to do if the copy of a partition does not fit on a disk.
pub(crate) const SPACE_ADVICE: &str =
    "enlarge this manager's disk, remove a topic, or shorten a topic's retention";

/// Why a snapshot was not fetched.
pub struct FetchError {
    pub reason: String,
    /// True if the copy of a partition does not fit on the disk. The node's health shows that.
    pub lacks_space: bool,
}

impl From<String> for FetchError {
    fn from(reason: String) -> Self {
        FetchError {
            reason,
            lacks_space: false,
        }
    }
}

/// Time of the last progress of a transfer, and whether the whole file was read. Set by the task
/// that reads the file.
#[derive(Clone)]
pub(crate) struct TransferProgress(Arc<Mutex<(Instant, bool)>>);

impl TransferProgress {
    pub(crate) fn new(now: Instant) -> Self {
        TransferProgress(Arc::new(Mutex::new((now, false))))
    }

    /// Records progress; `is_complete` for the last chunk.
    fn set(&self, now: Instant, is_complete: bool) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = (now, is_complete);
    }

    pub(crate) fn get(&self) -> (Instant, bool) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports to the event loop that a snapshot cannot be read.
#[derive(Clone)]
pub(crate) struct FileErrorReporter {
    pub group: GroupId,
    pub index: Index,
    pub results: mpsc::Sender<TaskResult>,
}

impl FileErrorReporter {
    /// Checks the result of a job on the file.
    async fn check<T>(&self, read: &Result<T, snapshot::Error>) {
        if let Err(error) = read
            && error.is_file_corrupt()
        {
            let unreadable = GroupResult::SnapshotUnreadable(self.index);
            // The event loop may have ended.
            drop(
                self.results
                    .send(TaskResult::Group(self.group, unreadable))
                    .await,
            );
        }
    }
}

/// Opens a snapshot file for a follower.
pub(crate) async fn open_source(
    io_thread: IoThread,
    path: PathBuf,
    clock: Clock,
    moved: TransferProgress,
    doubt: FileErrorReporter,
) -> Result<SnapshotSource, Error> {
    let shown = path.clone();
    let size = io_thread
        .run(move || snapshot::read_meta(&shown).map(|meta| meta.bytes))
        .await;
    let gone = |why: String| {
        Error::new(
            Code::NotFound,
            format!("the snapshot no longer exists: {why}"),
        )
    };
    let total = size.map_err(|closed| gone(closed.to_string()))?;
    doubt.check(&total).await;
    let total = total.map_err(|error| gone(error.to_string()))?;
    let read: ReadChunk = Box::new(move |offset, length_max| {
        let path = path.clone();
        moved.set(clock.now(), false);
        let job = io_thread.run(move || snapshot::read_chunk(&path, offset, length_max));
        let (clock, moved, doubt) = (clock.clone(), moved.clone(), doubt.clone());
        Box::pin(async move {
            let chunk = job.await.map_err(std::io::Error::other)?;
            doubt.check(&chunk).await;
            let length = chunk.as_ref().map_or(0, Vec::len) as u64;
            moved.set(clock.now(), chunk.is_ok() && offset + length == total);
            chunk.map(Bytes::from).map_err(std::io::Error::other)
        })
    });
    Ok(SnapshotSource { total, read })
}

/// Where and how a snapshot is received.
pub(crate) struct ReceiveTarget {
    pub dir: PathBuf,
    /// Disk space that must stay free, bytes.
    pub spare: u64,
    /// I/O thread that verifies the whole file.
    pub io_thread: IoThread,
    /// I/O thread that writes chunks.
    pub(crate) short_thread: IoThread,
}

/// Receives a snapshot file and verifies it. Continues an earlier attempt if there was one.
pub(crate) async fn receive(
    transport: transport::Transport,
    place: ReceiveTarget,
    from: NodeId,
    cluster: ClusterId,
    group: GroupId,
    offer: snapshot::Offer,
) -> Result<PathBuf, FetchError> {
    let ReceiveTarget {
        dir,
        spare,
        io_thread,
        short_thread,
    } = place;
    let checked_dir = dir.clone();
    let open = short_thread.run(move || {
        let receiver = snapshot::Receiver::open(&dir, offer)?;
        check_space(receiver, &dir, spare)
    });
    let receiver = open.await.map_err(|closed| closed.to_string())?;
    let receiver = receiver.map_err(|error| match error {
        snapshot::Error::LowSpace { .. } if group != CONTROL_GROUP => FetchError {
            reason: format!(
                "{error}. This manager cannot receive the replica until it fits: {SPACE_ADVICE}"
            ),
            lacks_space: true,
        },
        error => error.to_string().into(),
    })?;
    let offset = receiver.offset();
    let receiver = std::sync::Arc::new(std::sync::Mutex::new(Some(receiver)));
    let sink = std::sync::Arc::clone(&receiver);
    let request = SnapshotRequest {
        group: group.0,
        index: offer.index.0,
        term: offer.term.0,
        offset,
    };
    let file = SnapshotFile {
        size: offer.bytes,
        checksum: offer.checksum,
    };
    let transfer = transport.fetch_snapshot(from, request, file, move |at, bytes| {
        let sink = std::sync::Arc::clone(&sink);
        // Other groups write meanwhile, and the reserve of the control group must remain.
        let checked_dir = (group != CONTROL_GROUP).then(|| checked_dir.clone());
        let job = short_thread.run(move || {
            let mut sink = sink.lock().expect("one job at a time holds the receiver");
            let receiver = sink.take().expect("a transfer ends after an error");
            let check = checked_dir.as_deref().map(|dir| (dir, spare));
            let appended = append(receiver, at, &bytes, check);
            *sink = Some(appended.map_err(std::io::Error::other)?);
            Ok(())
        });
        Box::pin(async move { job.await.map_err(std::io::Error::other)? })
    });
    transfer.await.map_err(|error| error.to_string())?;
    let finish = io_thread.run(move || {
        let receiver = receiver.lock().expect("the transfer has ended").take();
        let receiver = receiver.expect("the receiver ends here");
        let (meta, path) = receiver.finish().map_err(|error| error.to_string())?;
        match (meta.cluster_id, meta.group) {
            whose if whose == (cluster, group) => Ok(path),
            (other, _) if other != cluster => Err(format!(
                "it belongs to cluster {other}, this node to {cluster}"
            )),
            (_, other) => Err(format!("it belongs to group {other}, not {group}")),
        }
    });
    Ok(finish.await.map_err(|closed| closed.to_string())??)
}

/// Gives up a transfer unless `spare` bytes would be free in `dir` after it.
fn check_space(
    receiver: snapshot::Receiver,
    dir: &Path,
    spare: u64,
) -> Result<snapshot::Receiver, snapshot::Error> {
    match snapshot::check_free_space(dir, receiver.offer().bytes - receiver.offset(), spare) {
        Ok(()) => Ok(receiver),
        // An incomplete file is useless on a disk that is nearly full.
        Err(error) => receiver.abort().and(Err(error)),
    }
}

/// Appends a chunk. With `check`, calls [`check_space`] now and then.
fn append(
    mut receiver: snapshot::Receiver,
    at: u64,
    chunk: &[u8],
    check: Option<(&Path, u64)>,
) -> Result<snapshot::Receiver, snapshot::Error> {
    receiver.append(at, chunk)?;
    match check.filter(|_| at / SPACE_CHECK_BYTES < receiver.offset() / SPACE_CHECK_BYTES) {
        Some((dir, spare)) => check_space(receiver, dir, spare),
        None => Ok(receiver),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::Term;

    #[test]
    fn a_transfer_ends_when_the_space_for_its_rest_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let offer = snapshot::Offer {
            index: Index(5),
            term: Term(1),
            bytes: 2 * SPACE_CHECK_BYTES,
            checksum: 0,
        };
        let receiver = snapshot::Receiver::open(dir.path(), offer).unwrap();
        let chunk = vec![0; usize::try_from(SPACE_CHECK_BYTES).unwrap()];
        let error = append(receiver, 0, &chunk, Some((dir.path(), u64::MAX))).unwrap_err();
        assert!(matches!(error, snapshot::Error::LowSpace { .. }), "{error}");
        let again = snapshot::Receiver::open(dir.path(), offer).unwrap();
        assert_eq!(again.offset(), 0, "the part is removed");
    }
}
