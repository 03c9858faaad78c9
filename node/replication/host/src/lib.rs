//! The host of a node's groups: what they share, and the event loop that drives them.
//!
//! Reading order: [`Host`], here; `event_loop`; `inputs`, the order of its inputs; `log_writer`;
//! `group`, a replica with its `applier` and `snapshot_files`; `group_set` with `hosted_group` and
//! `restore`, the groups besides the control group; `groups_log`, their log; `node_heartbeats`,
//! which lets them be quiet; `backlog`, `fetch_queue`, `send_queue`, `disk` and `stall`, the
//! limits.

pub(crate) mod applier;
pub(crate) mod backlog;
mod disk;
pub(crate) mod event_loop;
mod fetch_queue;
pub(crate) mod group;
pub(crate) mod group_set;
pub(crate) mod groups_log;
pub(crate) mod hosted_group;
pub(crate) mod inputs;
pub(crate) mod log_writer;
mod node_heartbeats;
pub(crate) mod restore;
mod send_queue;
mod snapshot_fetch;
mod snapshot_files;
mod snapshot_transfer;
pub(crate) mod stall;

use crate::{Ended, Shared, datadir};
use base::disk_error::is_shortage;
use base::error::{Code, Error};
use base::types::{CONTROL_GROUP, GroupId, Index, NodeId};
use disk::DiskState;
use event_loop::TaskResult;
use fetch_queue::FetchQueue;
use group::GroupResult;
use groups_log::{GroupsLog, NotOpened};
use handle::LogEntries;
use log_writer::LogWriter;
use prost::Message as _;
use raft::eraftpb::{Entry, Message};
use rt::Reply;
use rt::{Event, Instant, IoThread};
use send_queue::SendQueue;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use transport::Identity;

/// Part of a frame that is kept for the leader's additions to a command, and for the headers of its
/// entry and message. They need less than 300 bytes.
pub(crate) const APPEND_OVERHEAD_BYTES: usize = 1 << 10;
/// Pause between attempts to record that this node's log must not be used again.
const RECORD_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Entries for followers are read from the log for so many of the largest messages at a time: each
/// time a whole segment is read.
const READ_MESSAGES: u64 = 4;

/// Bytes of entries that an archive gets at a time.
const ARCHIVE_BYTES: u64 = 4 << 20;

/// What the groups of a node share.
pub(crate) struct Host {
    pub(crate) shared: Shared,
    pub(crate) identity: Identity,
    /// Writes the log of the control group.
    pub(crate) writer: LogWriter,
    /// The log of all other groups.
    pub(crate) groups_log: GroupsLog,
    /// Why that log must be closed, until the event loop does it.
    pub(super) groups_fault: Option<NotOpened>,
    pub(crate) disk: DiskState,
    /// I/O thread that writes and checks whole snapshot files of the control group.
    pub(crate) snapshot_thread: IoThread,
    /// The same for all other groups: their files may be large, and must not delay those above.
    /// It also installs them.
    pub(super) groups_snapshot_thread: IoThread,
    /// I/O thread for short jobs that must not wait for whole files: chunks, free space, the
    /// identity file.
    pub(crate) files_thread: IoThread,
    /// The same for groups besides the control group: their volume may hang, and they may queue
    /// thousands of reads.
    pub(super) groups_files_thread: IoThread,
    /// Groups that wait until they may fetch a snapshot.
    fetch_queue: FetchQueue,
    /// Groups that have a snapshot file for followers, or wait until they may write one.
    send_queue: SendQueue,
    /// Results of tasks that the host or a group has started.
    pub(crate) results: mpsc::Sender<TaskResult>,
    /// Why this node's log must not be used again; none if it can be.
    lost_entries: Option<String>,
    /// Set when the node must end.
    pub(crate) end: Option<Ended>,
}

impl Host {
    /// Opens I/O threads for files.
    pub(crate) fn new(
        shared: Shared,
        identity: Identity,
        writer: LogWriter,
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
            end: None,
            shared,
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.shared.env.clock.now()
    }

    pub(crate) fn record(&self, event: Event) {
        self.shared.env.journal.record(event);
    }

    /// The error for requests, if this node was removed from the cluster.
    pub(crate) fn removed_error(&self) -> Option<Error> {
        self.shared.status.borrow().removed_error()
    }

    /// Ends the node after a failure.
    pub(crate) fn fail(&mut self, reason: &str) {
        if self.end.is_none() {
            self.end = Some(self.shared.record_failure(reason));
        }
    }

    /// I/O thread that writes and checks the snapshot files of a group.
    pub(super) fn snapshot_thread_of(&self, group: GroupId) -> &IoThread {
        match group {
            CONTROL_GROUP => &self.snapshot_thread,
            _ => &self.groups_snapshot_thread,
        }
    }

    /// I/O thread for short jobs on the files of a group.
    pub(super) fn files_thread_of(&self, group: GroupId) -> &IoThread {
        match group {
            CONTROL_GROUP => &self.files_thread,
            _ => &self.groups_files_thread,
        }
    }

    /// Sends `messages` of a group, grouped by receiver, in order.
    pub(crate) fn send(&self, group: GroupId, messages: Vec<Message>) {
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
        let results = self.results.clone();
        self.shared.tasks.spawn(async move {
            // The event loop may have ended.
            drop(
                results
                    .send(TaskResult::LogTrimmed(group, trimmed.await))
                    .await,
            );
        });
    }

    /// Refuses a command of `bytes` that no frame could take to a follower. Its entry would never
    /// commit, and neither would any after it.
    pub(crate) fn check_command_size(&self, bytes: usize) -> Result<(), Error> {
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
    pub(crate) fn read_entries(&self, group: GroupId, range: (Index, Index)) {
        let bytes_max = self.shared.knobs.append_bytes_max * READ_MESSAGES;
        let files_thread = self.files_thread_of(group).clone();
        let Some(log) = self.log_of(group) else {
            return;
        };
        let read = log.read_entries(group, range, bytes_max, files_thread);
        let results = self.results.clone();
        self.shared.tasks.spawn(async move {
            let read = read.await.inspect_err(|reason| {
                tracing::warn!(%group, %reason, "entries for a follower cannot be read");
            });
            let result = read_result(range.0, read);
            drop(results.send(TaskResult::Group(group, result)).await);
        });
    }

    /// Reads entries of the control group for an archive.
    pub(crate) fn read_log(&self, range: (Index, Index), reply: Reply<LogEntries>) {
        let files_thread = self.files_thread.clone();
        let read = self
            .writer
            .read_entries(CONTROL_GROUP, range, ARCHIVE_BYTES, files_thread);
        self.shared.tasks.spawn(async move {
            let answer = match read.await {
                Ok(entries) => {
                    let mut encoded = Vec::new();
                    for entry in entries {
                        let written = entry.encode_length_delimited(&mut encoded);
                        written.expect("a vector grows as needed");
                    }
                    Ok(LogEntries {
                        encoded,
                        applied: range.1,
                    })
                }
                Err(reason) => {
                    let message = format!("the log cannot be read: {reason}");
                    Err(Error::new(Code::Internal, message))
                }
            };
            // The requester may have given up.
            drop(reply.send(answer));
        });
    }

    /// Handles the loss of acknowledged entries of a group. Without those of the control group, the
    /// node sends no further messages, and ends. Otherwise it closes the log of all other groups.
    pub(crate) fn exclude(&mut self, group: GroupId, found: &str) {
        if group != CONTROL_GROUP {
            let reason = format!("group {group}: {found}");
            return self.groups_fault = Some(NotOpened::Lost(reason));
        }
        let reason = format!("{found}; this node must not vote");
        self.shared.transport.disconnect();
        self.lost_entries = Some(reason.clone());
        self.fail(&format!("{reason}: restart it to join as a new member"));
    }

    /// Records that the log must not be used again, if that is why the node has failed. The log
    /// looks intact, so the next start would vote with it. Therefore the node does not end before
    /// this is recorded.
    pub(crate) async fn record_lost_entries(&mut self) {
        let Some(reason) = self.lost_entries.take() else {
            return;
        };
        let dirs = datadir::Dirs::new(&self.shared.config.data_dir);
        loop {
            let (dirs, me, reason) = (dirs.clone(), self.identity.clone(), reason.clone());
            let mark = move || datadir::mark_log_unusable(&dirs, &me, &reason);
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
        Err(wal::Error::Open { source, .. }) if is_shortage(&source) => {
            GroupResult::EntriesNotRead(first)
        }
        read => GroupResult::EntriesRead(first, read.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_cannot_be_read_now_are_not_taken_for_damaged_ones() {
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
