//! Runs the Raft groups of a node: carries out the effects of their replicas, on one set of
//! connections. It knows no state machine.
//!
//! The control group has a log and I/O threads of its own; its owner (the crate `control`) also
//! runs the event loop. All other groups are created, used and removed through [`Groups`] while the
//! node runs. They share a second log. The storage process of a worker has only such groups.
//!
//! # Append, sync, send, apply, answer
//!
//! ```text
//!  clients ──▶ api ──▶ Handle ──▶ requests ┐
//!  peers ────▶ transport ────▶ inbound ────┤
//!  clock ─────────────────────▶ tick ──────┼──▶ event loop: owns the replicas, LogWriter, Appliers
//!  I/O threads ──▶ written, applied ───────┘        │
//!                                                   ▼
//! Replica.step ──▶ Send ─────▶ transport (a leader's entries overlap its own sync)
//!              ──▶ Persist ──▶ LogWriter (thread "wal": append, sync) ──▶ Input::Persisted
//!                                 ──▶ Send what waited for it
//!              ──▶ Apply ────▶ Applier (thread "store") ──▶ Input::Applied ──▶ Response
//!              ──▶ ReadsReady ──▶ (thread "read") ──▶ responses
//! ```
//!
//! `ready.rs` in `replica` decides this order and says why. The host adds:
//! - *The next batch is collected during a sync*: one `fdatasync` covers everything that arrived
//!   meanwhile, of all groups (group commit).
//! - *The commit index is sent with the next append*, or in a message of its own after 1 ms: this
//!   saves a message and a response for each follower.
//! - *On a leader, applying overlaps with the next write.* A follower waits for the current sync (5
//!   ms at most), which the leader waits for, too.
//! - *Applied records are written to the disk in the background* (thread "flush"). A crash loses
//!   those after the last flush, so the log on disk keeps their entries.
//!
//! Reading order: [`Host`], here; [`log_writer`], where entries and votes become durable;
//! [`group`], a replica with its [`applier`], [`snapshots`] and [`Requesters`]; [`groups`], all
//! groups besides the control group; [`limits`], what happens when memory or disk run short;
//! [`datadir`], the data directory and its owner; [`recovered_log`], a log at the start.

pub mod applier;
pub mod datadir;
mod failure;
pub mod group;
pub mod groups;
pub mod limits;
pub mod log_writer;
pub mod recovered_log;
mod requesters;
mod shared;
pub mod snapshots;

pub use failure::failure_error;
pub use groups::Groups;
pub use requesters::Requesters;
pub use shared::{Setup, Shared};

use base::disk_error::is_resource_exhausted;
use base::error::{Code, Error};
use base::types::{CONTROL_GROUP, GroupId, Index, NodeId, Term};
use group::GroupResult;
use groups::log::{GroupsLog, OpenLogError, OpenedLog};
use limits::disk::{DiskState, DiskUse};
use log_writer::{LogTrimmed, LogWriter};
use raft::eraftpb::{Entry, Message};
use rt::{Event, Instant, IoThread};
use snapshots::fetch_queue::FetchQueue;
use snapshots::files::Owner;
use snapshots::send_queue::SendQueue;
use std::collections::BTreeMap;
use std::time::Duration;
use store::Reclaimed;
use tokio::sync::mpsc;
use transport::Identity;

/// Part of a frame that is kept for the leader's additions to a command, and for the headers of its
/// entry and message. They need less than 300 bytes.
pub const APPEND_OVERHEAD_BYTES: usize = 1 << 10;
/// Pause between attempts to record that this node's log must not be used again.
const RECORD_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Entries for followers are read from the log for so many of the largest messages at a time: each
/// time a whole segment is read.
const READ_MESSAGES: u64 = 4;

/// Index and term of the bootstrap entry in every log. Not zero, so that a node that joins with an
/// empty log gets a snapshot.
pub const BOOTSTRAP_POSITION: (Index, Term) = (Index(1), Term(1));

/// How a node ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    pub reason: String,
    /// True after a failure (disk failure, broken invariant); false after a graceful shutdown.
    pub poisoned: bool,
}

/// Result of a task that the event loop has started.
pub enum TaskResult {
    /// A result for a group.
    Group(GroupId, GroupResult),
    /// A result for one replica, and not for a later one of the same group.
    Replica(Owner, GroupResult),
    /// The running batch of this group's applier has ended. Not for the control group.
    BatchEnded(GroupId),
    /// The log of this group removed segments, or failed to.
    LogTrimmed(GroupId, Result<LogTrimmed, String>),
    /// The log of all groups besides the control group was opened, or not.
    GroupsLogOpened(Box<Result<OpenedLog, OpenLogError>>),
    /// The space of the disk, if known.
    DiskChecked(Option<DiskUse>),
    /// The same for a volume that only groups besides the control group use.
    GroupsDiskChecked(Option<store::DiskSpace>),
    /// An attempt to free the space of deleted records has ended.
    SpaceReclaimed {
        took: Duration,
        result: Result<Reclaimed, String>,
    },
}

/// What the groups of a node share.
pub struct Host {
    pub shared: Shared,
    pub identity: Identity,
    /// Writes the log of the control group. A storage process has none.
    pub writer: Option<LogWriter>,
    /// The log of all other groups.
    pub groups_log: GroupsLog,
    /// Why that log must be closed, until the event loop does it.
    pub groups_fault: Option<OpenLogError>,
    pub disk: DiskState,
    /// I/O thread that writes and checks whole snapshot files of the control group.
    pub snapshot_thread: IoThread,
    /// The same for all other groups: their files may be large, and must not delay those above.
    /// It also installs them.
    pub(crate) groups_snapshot_thread: IoThread,
    /// I/O thread for short jobs that must not wait for whole files: chunks, free space, the
    /// identity file.
    pub files_thread: IoThread,
    /// The same for groups besides the control group: their volume may hang, and they may queue
    /// thousands of reads.
    pub(crate) groups_files_thread: IoThread,
    /// Groups that wait until they may fetch a snapshot.
    fetch_queue: FetchQueue,
    /// Groups that have a snapshot file for followers, or wait until they may write one.
    pub send_queue: SendQueue,
    /// Results of tasks that the host or a group has started.
    pub results: mpsc::Sender<TaskResult>,
    /// Why this node's log must not be used again; none if it can be.
    lost_entries: Option<String>,
    /// Whether the control log has committed entries that the leader lacks.
    has_conflict: bool,
    /// Set when the node must end.
    pub end: Option<Ended>,
}

impl Host {
    /// Opens I/O threads for files.
    pub fn new(
        shared: Shared,
        identity: Identity,
        writer: Option<LogWriter>,
        groups_log: GroupsLog,
        disk: DiskState,
        results: mpsc::Sender<TaskResult>,
    ) -> Self {
        Host {
            identity,
            writer,
            groups_log,
            groups_fault: None,
            disk,
            snapshot_thread: shared.env.io_threads.open("snapshot"),
            groups_snapshot_thread: shared.env.io_threads.open("groups snapshot"),
            files_thread: shared.env.io_threads.open("files"),
            groups_files_thread: shared.env.io_threads.open("groups files"),
            fetch_queue: FetchQueue::default(),
            send_queue: SendQueue::new(shared.knobs.snapshot_timeout),
            results,
            lost_entries: None,
            has_conflict: false,
            end: None,
            shared,
        }
    }

    /// The log of the control group. Only for managers.
    pub fn control_log(&self) -> &LogWriter {
        self.writer.as_ref().expect("a manager has a control group")
    }

    /// Prepares the next segment of each log that needs one.
    pub fn create_spare_segments(&mut self) {
        let logs = [self.writer.as_mut(), self.groups_log.writer_mut()];
        for log in logs.into_iter().flatten() {
            if log.needs_spare_segment() {
                self.shared.tasks.spawn(log.create_spare());
            }
        }
    }

    pub fn now(&self) -> Instant {
        self.shared.env.clock.now()
    }

    pub fn record(&self, event: Event) {
        self.shared.env.journal.record(event);
    }

    /// Runs `work` in a task, and passes its result to the event loop. It has none if an I/O thread
    /// is closed: then the node is stopping.
    pub(crate) fn spawn(&self, work: impl Future<Output = Option<TaskResult>> + Send + 'static) {
        let results = self.results.clone();
        self.shared.tasks.spawn(async move {
            if let Some(result) = work.await {
                // The event loop may have ended.
                drop(results.send(result).await);
            }
        });
    }

    /// Ends the node after a failure.
    pub fn fail(&mut self, reason: &str) {
        if self.end.is_none() {
            self.end = Some(self.shared.record_failure(reason));
        }
    }

    /// I/O thread that writes and checks the snapshot files of a group.
    pub fn snapshot_thread_of(&self, group: GroupId) -> &IoThread {
        match group {
            CONTROL_GROUP => &self.snapshot_thread,
            _ => &self.groups_snapshot_thread,
        }
    }

    /// I/O thread for short jobs on the files of a group.
    pub(crate) fn files_thread_of(&self, group: GroupId) -> &IoThread {
        match group {
            CONTROL_GROUP => &self.files_thread,
            _ => &self.groups_files_thread,
        }
    }

    /// Sends `messages` of a group, grouped by receiver, in order.
    pub fn send(&self, group: GroupId, messages: Vec<Message>) {
        let mut by_peer: BTreeMap<u64, Vec<Message>> = BTreeMap::new();
        for message in messages {
            by_peer.entry(message.to).or_default().push(message);
        }
        for (to, messages) in by_peer {
            self.shared.transport.send(NodeId(to), group, messages);
        }
    }

    /// Removes entries of a group up to `index` from the log on disk.
    pub(crate) fn release_log(&self, group: GroupId, index: Index) {
        let Some(log) = self.log_of(group) else {
            return;
        };
        let trimmed = log.release(group, index, self.space_for_trim(group));
        self.spawn(async move { Some(TaskResult::LogTrimmed(group, trimmed.await)) });
    }

    /// Refuses a command of `bytes` that no frame could take to a follower. Its entry would never
    /// commit, and neither would any after it.
    pub fn check_command_size(&self, bytes: usize) -> Result<(), Error> {
        let bytes_max = (self.shared.knobs.frame_bytes_max).saturating_sub(APPEND_OVERHEAD_BYTES);
        if bytes <= bytes_max {
            return Ok(());
        }
        let message = format!(
            "the command has {bytes} bytes, but an entry of the log can have at most {bytes_max}"
        );
        let hint = "the command was not executed; split it into smaller requests";
        Err(Error::new(Code::TooLarge, message).hint(hint))
    }

    /// Reads entries of a group from the log on disk, for followers.
    pub fn read_entries(&self, group: GroupId, first: Index, last: Index) {
        let bytes_max = self.shared.knobs.append_bytes_max * READ_MESSAGES;
        let files_thread = self.files_thread_of(group).clone();
        let Some(log) = self.log_of(group) else {
            return;
        };
        let read = log.read_entries(group, first, last, bytes_max, files_thread);
        self.spawn(async move {
            let read = read.await.inspect_err(|reason| {
                tracing::warn!(%group, %reason, "entries for a follower cannot be read");
            });
            Some(TaskResult::Group(group, read_result(first, read)))
        });
    }

    /// Handles the loss of acknowledged entries of a group. Without those of the control group, the
    /// node sends no further messages, and ends. Otherwise it closes the log of all other groups.
    pub fn exclude(&mut self, group: GroupId, found: &str) {
        if group != CONTROL_GROUP {
            let reason = format!("group {group}: {found}");
            return self.groups_fault = Some(OpenLogError::Lost(reason));
        }
        let reason = format!("{found}; this node must not vote");
        self.shared.transport.disconnect();
        self.lost_entries = Some(reason.clone());
        self.fail(&format!("{reason}: restart it to join as a new member"));
    }

    /// The log of `group`, which is about to be excluded, may be the only one with some writes.
    pub(crate) fn note_conflict(&mut self, group: GroupId) {
        match group {
            CONTROL_GROUP => self.has_conflict = true,
            _ => self.groups_log.has_conflict = true,
        }
    }

    /// Records that the log must not be used again, if that is why the node has failed. The log
    /// looks intact, so the next start would vote with it. Therefore the node does not end before
    /// this is recorded.
    pub async fn record_lost_entries(&mut self) {
        let Some(reason) = self.lost_entries.take() else {
            return;
        };
        let dirs = datadir::Dirs::new(&self.shared.config.data_dir);
        loop {
            let (dirs, me, reason) = (dirs.clone(), self.identity.clone(), reason.clone());
            let has_conflict = self.has_conflict;
            let mark = move || {
                if has_conflict {
                    datadir::conflict::mark(&dirs.wal, &reason);
                }
                datadir::mark_log_unusable(&dirs, &me, &reason)
            };
            match self.files_thread.run(mark).await {
                Ok(Err(error)) => {
                    tracing::error!(%error, "cannot record the loss of entries; shutdown waits until it is recorded");
                }
                Ok(Ok(())) | Err(_) => return,
            }
            self.shared.env.clock.sleep(RECORD_RETRY_PAUSE).await;
        }
    }
}

/// The result of a read from the entry `first` on. A shortage says nothing about the log.
fn read_result(first: Index, read: Result<Vec<Entry>, wal::Error>) -> GroupResult {
    match read {
        Err(wal::Error::Open { source, .. }) if is_resource_exhausted(&source) => {
            GroupResult::EntriesNotRead(first)
        }
        read => GroupResult::EntriesRead(first, read.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_cannot_be_read_now_are_not_taken_for_corrupt_ones() {
        const EIO: i32 = 5;
        const EMFILE: i32 = 24;
        let result = |code| {
            let (doing, source) = (String::new(), std::io::Error::from_raw_os_error(code));
            read_result(Index(3), Err(wal::Error::Open { doing, source }))
        };
        assert!(matches!(result(EMFILE), GroupResult::EntriesNotRead(_)));
        assert!(matches!(result(EIO), GroupResult::EntriesRead(_, read) if read.is_empty()));
    }
}
