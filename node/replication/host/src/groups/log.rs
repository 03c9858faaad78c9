//! The log of all groups besides the control group.
//!
//! It has its own files and I/O threads. Whatever happens to it, a full disk, slow syncs or
//! corruption, the control group goes on to vote and to write. The node opens it after its start,
//! or when it gets its first group.
//!
//! If the log fails, all its groups stop on this node. After a pause it is opened again, as after a
//! restart, and the owner of the groups opens them again. If it has lost something that this node
//! has promised, it must never be used again: the groups stay closed on this node. The identity
//! file says which members have had a log, so a missing one is noticed, too.

use crate::datadir::{Dirs, conflict, create_dir_durably, read_identity_file, record_groups_log};
use crate::log_writer::{LogWriter, Persisted, WriteResult, wal_options, write_ended};
use crate::{Host, TaskResult};
use base::files::sync_dir;
use base::sync::lock;
use base::types::{CONTROL_GROUP, GroupId};
use rt::{Event, Instant, IoThread};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use transport::Identity;
use wal::{GroupLog, Record, Wal};

/// Pause before the log is opened again.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);

/// Files that the log keeps for reuse. When an idle group releases its old entries, a trim frees
/// about `wal::Options::segments_held_max` at once. Each file that is deleted then must later be
/// filled with zeros again.
const PREPARED_MAX: usize = 10;

/// What to do if the log has lost something.
const REPLACE: &str = "all of its partition replicas stay offline; everything else keeps working. To recover them, \
     check that its disks work and are mounted, and restart this manager. If this error recurs, \
     stop it, empty its data directory and start it again: it joins as a new member";

/// The location and the owner of the log.
#[derive(Clone)]
struct LogLocation {
    dirs: Dirs,
    options: wal::Options,
    me: Identity,
}

/// An opened log.
pub struct OpenedLog {
    wal: Wal,
    /// Its groups.
    pub groups: BTreeMap<GroupId, GroupLog>,
}

/// Why the log is not open.
#[derive(Clone, Debug)]
pub enum OpenLogError {
    /// It can be tried again.
    Failed(String),
    /// The log must never be used again.
    Lost(String),
}

enum State {
    /// This node has no groups yet.
    Unused,
    /// Requests that concern groups wait.
    Opening,
    Open(LogWriter),
    Closed(OpenLogError),
}

pub struct GroupsLog {
    state: State,
    place: LogLocation,
    /// Why this log must not be used again, until it is moved aside.
    lost: Option<String>,
    /// Whether that is because it has committed entries that a leader lacks.
    pub(crate) has_conflict: bool,
    /// I/O thread for appends, and one that fills spare segments; opened with the log.
    threads: Option<(IoThread, IoThread)>,
}

impl GroupsLog {
    pub fn new(shared: &crate::Shared, me: &Identity) -> Self {
        GroupsLog {
            state: State::Unused,
            place: LogLocation {
                dirs: Dirs::new(&shared.config.data_dir),
                options: wal::Options {
                    prepared_max: PREPARED_MAX,
                    fill_pages: 16,
                    ..wal_options(&shared.knobs)
                },
                me: me.clone(),
            },
            lost: None,
            has_conflict: false,
            threads: None,
        }
    }

    pub(crate) fn is_unused(&self) -> bool {
        matches!(self.state, State::Unused)
    }

    /// Whether requests that concern groups must wait.
    pub fn is_opening(&self) -> bool {
        matches!(self.state, State::Opening)
    }

    /// Whether the log has lost something, and is not moved aside yet.
    pub fn needs_quarantine(&self) -> bool {
        self.lost.is_some()
    }

    /// The writer, if the log is open.
    pub fn writer(&self) -> Option<&LogWriter> {
        match &self.state {
            State::Open(writer) => Some(writer),
            _ => None,
        }
    }

    pub fn writer_mut(&mut self) -> Option<&mut LogWriter> {
        match &mut self.state {
            State::Open(writer) => Some(writer),
            _ => None,
        }
    }

    /// Why the log cannot be used.
    pub fn fault(&self) -> Option<&OpenLogError> {
        match &self.state {
            State::Closed(fault) => Some(fault),
            _ => None,
        }
    }

    /// Why the log is closed for good.
    pub fn lost_reason(&self) -> Option<&str> {
        match self.fault()? {
            OpenLogError::Lost(reason) => Some(reason),
            OpenLogError::Failed(_) => None,
        }
    }

    /// Waits for the running batch; never returns if there is none.
    pub async fn ended(&mut self) -> WriteResult {
        write_ended(self.writer_mut()).await
    }

    /// Starts the next batch if none is running.
    pub fn start(&mut self) -> Option<Persisted> {
        self.writer_mut()?.start()
    }

    /// Whether nothing more will be written soon.
    pub fn is_idle(&self) -> bool {
        let writer = self.writer();
        writer.is_none_or(|writer| writer.is_idle() || writer.is_full())
    }

    /// Size and number of segments; none while a batch is being written.
    pub fn stats(&self) -> Option<wal::Stats> {
        match self.writer() {
            Some(writer) => writer.stats(),
            None => Some(wal::Stats::default()),
        }
    }

    /// Why this node should lead none of these groups; none if it may.
    pub fn unhealthy_reason(&self, now: Instant, timeout: Duration) -> Option<&'static str> {
        let writer = self.writer()?;
        let running = writer.running_for(now);
        if writer.is_full() {
            Some("the disk of its log is full")
        } else if running.is_some_and(|span| span >= timeout) {
            Some("the disk of its log has stalled")
        } else {
            None
        }
    }
}

impl Host {
    /// Opens the log of the other groups; they wait for it.
    pub fn open_groups_log(&mut self) {
        self.groups_log.state = State::Opening;
        self.start_opening(Duration::ZERO, None);
    }

    /// The log of the other groups has failed. Unless it has lost something, it is opened again.
    pub(crate) fn close_groups_log(&mut self, fault: OpenLogError) {
        let pause = match &fault {
            OpenLogError::Failed(reason) => {
                tracing::error!(%reason, "this node's partition log has failed; retrying");
                REOPEN_PAUSE
            }
            OpenLogError::Lost(reason) => {
                self.groups_log.lost = Some(reason.clone());
                Duration::ZERO
            }
        };
        let before = std::mem::replace(&mut self.groups_log.state, State::Closed(fault));
        let retired = match before {
            State::Open(writer) => Some(writer.into_wal()),
            _ => None,
        };
        self.start_opening(pause, retired);
    }

    /// `retired` is the log as it was open before.
    fn start_opening(&mut self, pause: Duration, retired: Option<Arc<Mutex<Wal>>>) {
        let io_threads = &self.shared.env.io_threads;
        let threads = self.groups_log.threads.get_or_insert_with(|| {
            (
                io_threads.open("groups log"),
                io_threads.open("groups spare"),
            )
        });
        let (io_thread, spare_thread) = threads.clone();
        let place = self.groups_log.place.clone();
        let lost = self.groups_log.lost.clone();
        let has_conflict = self.groups_log.has_conflict;
        let clock = self.shared.env.clock.clone();
        self.spawn(async move {
            if let Some(wal) = retired {
                // No job may use the directory after this.
                io_thread.run(move || lock(&wal).retire()).await.ok();
                spare_thread.run(|| ()).await.ok();
            }
            clock.sleep(pause).await;
            let job = io_thread.run(move || match lost {
                Some(reason) => {
                    if has_conflict {
                        conflict::mark(&place.dirs.groups_log, &reason);
                    }
                    Err(give_up(&place, reason))
                }
                None => open(&place),
            });
            Some(TaskResult::GroupsLogOpened(Box::new(job.await.ok()?)))
        });
    }

    /// The log was opened. Returns its groups; none if it cannot be used.
    pub fn on_groups_log_opened(
        &mut self,
        opened: Result<OpenedLog, OpenLogError>,
    ) -> Option<BTreeMap<GroupId, GroupLog>> {
        let OpenedLog { wal, groups } = match opened {
            Ok(opened) => opened,
            Err(OpenLogError::Failed(reason)) => {
                tracing::warn!(%reason, "cannot open this node's partition log; retrying");
                // Requests get an error until then.
                self.groups_log.state = State::Closed(OpenLogError::Failed(reason));
                self.start_opening(REOPEN_PAUSE, None);
                return None;
            }
            Err(OpenLogError::Lost(reason)) => {
                // A storage process replaces its log by itself.
                if self.writer.is_some() {
                    tracing::error!(%reason, "this manager has lost the log of its partitions: {REPLACE}");
                }
                self.groups_log.lost = None;
                self.groups_log.state = State::Closed(OpenLogError::Lost(reason));
                return None;
            }
        };
        let (io_thread, spare_thread) = self.groups_log.threads.clone()?;
        if matches!(self.groups_log.state, State::Closed(_)) {
            let detail = "reopened the log of partitions after a failure".to_owned();
            self.shared.env.journal.record(Event::Recovered { detail });
        }

        let clock = self.shared.env.clock.clone();
        self.groups_log.state = State::Open(LogWriter::new(wal, io_thread, spare_thread, clock));
        Some(groups)
    }

    /// Waits until a log of groups that has lost entries is moved aside. The log looks intact, so
    /// the next start would vote with it.
    pub async fn record_lost_groups_log(&mut self, results: &mut mpsc::Receiver<TaskResult>) {
        while self.groups_log.needs_quarantine()
            && let Some(result) = results.recv().await
        {
            if let TaskResult::GroupsLogOpened(opened) = result {
                // After a failure, this starts the next attempt.
                self.on_groups_log_opened(*opened);
            }
        }
    }

    /// The log of a group; none if it is closed. Then the group does not run any more.
    pub(crate) fn log_of(&self, group: GroupId) -> Option<&LogWriter> {
        match group {
            CONTROL_GROUP => self.writer.as_ref(),
            _ => self.groups_log.writer(),
        }
    }

    pub(crate) fn log_of_mut(&mut self, group: GroupId) -> Option<&mut LogWriter> {
        match group {
            CONTROL_GROUP => self.writer.as_mut(),
            _ => self.groups_log.writer_mut(),
        }
    }
}

/// Whether the data directory has, or should have, such a log. Blocks on the disk.
pub fn is_used(dirs: &Dirs) -> bool {
    let has_had_one = |file: crate::datadir::IdentityFile| !file.groups_logs.is_empty();
    dirs.groups_log.exists()
        || read_identity_file(dirs).is_ok_and(|file| file.is_some_and(has_had_one))
}

/// Moves aside a log that must not be used again. Then the next start finds that it is missing.
fn give_up(place: &LogLocation, reason: String) -> OpenLogError {
    let dirs = &place.dirs;
    let moved = match dirs.groups_log.try_exists() {
        // An earlier attempt has failed after the rename.
        Ok(false) => create_dir_durably(&dirs.groups)
            .and_then(|()| sync_dir(&dirs.groups))
            .map_err(|error| error.to_string()),
        _ => wal::quarantine(&dirs.groups_log)
            .map(drop)
            .map_err(|error| error.to_string()),
    };
    match moved {
        Ok(()) => OpenLogError::Lost(reason),
        Err(error) => OpenLogError::Failed(format!("{reason}; moving it aside: {error}")),
    }
}

/// Opens the log, or creates it. Blocks on the disk.
fn open(place: &LogLocation) -> Result<OpenedLog, OpenLogError> {
    let LogLocation { dirs, options, me } = place;
    let path = &dirs.groups_log;
    let failed =
        |error: std::io::Error| OpenLogError::Failed(format!("{}: {error}", path.display()));
    let unusable = |error: wal::Error| match error {
        wal::Error::Corrupt(damaged) => {
            OpenLogError::Lost(format!("it is corrupt: {}", damaged.damage))
        }
        error => OpenLogError::Failed(error.to_string()),
    };
    create_dir_durably(&dirs.groups).map_err(failed)?;
    let file = read_identity_file(dirs).map_err(|error| OpenLogError::Failed(error.into()))?;
    // Otherwise this member has promised nothing, and whatever is here is of a former one. That is
    // moved aside: it may have the only copy of records.
    let may_have_voted = file.is_some_and(|file| file.may_have_had_groups(me.incarnation));
    let mut opened = Wal::open(path, *options);
    if !may_have_voted && matches!(opened, Err(wal::Error::Corrupt(_))) {
        wal::quarantine(path).map_err(unusable)?;
        opened = Wal::open(path, *options);
    }
    let (mut wal, mut recovered) = opened.map_err(unusable)?;
    let found = recovered
        .genesis
        .as_ref()
        .map(|genesis| genesis.incarnation);
    if found != Some(me.incarnation) {
        if may_have_voted {
            return Err(OpenLogError::Lost("it is missing".to_owned()));
        }
        if found.is_some() || !recovered.groups.is_empty() {
            // Of a former member, or its creation was interrupted.
            drop(wal);
            wal::quarantine(path).map_err(unusable)?;
            (wal, _) = Wal::open(path, *options).map_err(unusable)?;
        }
        // It completes the log.
        let genesis = wal::Genesis {
            cluster_id: me.cluster_id,
            node_id: me.id,
            incarnation: me.incarnation,
            extra: bytes::Bytes::new(),
        };
        wal.append_and_sync(&[Record::Genesis(genesis)])
            .map_err(unusable)?;
        recovered.groups.clear();
    }
    sync_dir(&dirs.groups).map_err(failed)?;
    record_groups_log(dirs, me).map_err(|error| OpenLogError::Failed(error.into()))?;
    Ok(OpenedLog {
        wal,
        groups: recovered.groups,
    })
}

/// Opens the log as the member `me`, appends `records`, and returns the groups that it had before.
#[cfg(any(test, feature = "testing"))]
pub fn open_as(
    dirs: &Dirs,
    me: Identity,
    records: &[Record],
) -> Result<BTreeMap<GroupId, GroupLog>, OpenLogError> {
    let (dirs, options) = (dirs.clone(), wal::Options::new(16 << 10));
    let mut opened = open(&LogLocation { dirs, options, me })?;
    if !records.is_empty() {
        let written = opened.wal.append_and_sync(records);
        written.map_err(|error| OpenLogError::Failed(error.to_string()))?;
    }
    Ok(opened.groups)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{ClusterId, Incarnation, NodeId};

    fn place(root: &std::path::Path, incarnation: u64) -> LogLocation {
        LogLocation {
            dirs: Dirs::new(root),
            options: wal::Options::new(64 << 10),
            me: Identity {
                cluster_id: ClusterId(7),
                id: NodeId(1),
                incarnation: Incarnation(incarnation),
                name: "n1".to_owned(),
            },
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "corrupts files on purpose")]
    fn a_corrupt_identity_file_costs_no_log_and_a_missing_directory_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let place = place(dir.path(), 5);
        let (group, state) = (GroupId(1), wal::HardState::default());
        open_as(
            &place.dirs,
            place.me.clone(),
            &[Record::HardState { group, state }],
        )
        .unwrap();
        let groups = open(&place).unwrap().groups;
        assert_eq!(groups.len(), 1);
        std::fs::write(&place.dirs.identity, "{").unwrap();
        let other = self::place(dir.path(), 6);
        assert!(matches!(open(&other), Err(OpenLogError::Lost(_))));
        assert!(open(&place).is_ok_and(|opened| opened.groups == groups));
        std::fs::remove_dir_all(&place.dirs.groups).unwrap();
        assert!(is_used(&place.dirs));
        assert!(matches!(open(&place), Err(OpenLogError::Lost(_))));
    }

    #[test]
    fn a_missing_log_is_lost_except_for_a_new_member() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (place(dir.path(), 5), place(dir.path(), 6));
        assert!(!is_used(&old.dirs));
        assert!(open(&old).is_ok() && is_used(&old.dirs));
        for _ in 0..2 {
            assert!(matches!(
                give_up(&old, "x".to_owned()),
                OpenLogError::Lost(_)
            ));
            assert!(matches!(open(&old), Err(OpenLogError::Lost(_))));
        }
        for _ in 0..2 {
            assert!(open(&new).is_ok());
        }
    }
}
