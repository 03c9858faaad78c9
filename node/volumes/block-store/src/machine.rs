//! The state machine of a volume's Raft group.
//!
//! Writes are durable in the log, so they are not synced when they are applied. A checkpoint syncs
//! blocks and checksums, then replaces the state. After a restart the log repeats what followed.
//! Most checkpoints are part of a [`WriteBack`], and delay no entry.

use crate::Error;
use crate::checkpoint::{self, Checkpoint, Frozen, State};
use crate::extents::Table;
use crate::image::{bytes_of, evict};
use crate::read::PreparedRead;
use crate::resync::Progress;
use crate::volume::{DIR, Volume};
use base::files::sync_dir;
use base::sync::lock;
use base::types::{ClusterId, GroupId, Index, NodeId, Revision, Term};
use block::protocol::READ_BLOCKS_MAX;
use block::{
    Ancestry, BLOCK_BYTES, Change, Command, Header, LeaseTimer, Lineage, Read, ReadError,
    ReadOutput, Verdict, ext4,
};
use bytes::Bytes;
use replica::state_machine::{
    Applied, AppliedEntry, Committed, LoadError, Position, SnapshotTarget, StateMachine,
};
use rt::Clock;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::snapshot::{self, SnapshotInfo};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// What an entry counts towards the next checkpoint, besides its data.
const ENTRY_BYTES: usize = 1 << 10;

/// A checkpoint writes about 25 bytes for each extent. It waits for at least this many bytes of log
/// for each, so that it stays a small part of all writes.
const LOG_BYTES_PER_EXTENT: usize = 128;

/// If write-back falls behind by so many checkpoints, writes wait for one. That bounds the log.
const OVERDUE_CHECKPOINTS: usize = 2;

pub struct Setup {
    pub cluster: ClusterId,
    pub group: GroupId,
    /// The id of this replica in its group.
    pub node: NodeId,
    pub group_dir: PathBuf,
    /// The position of a new group.
    pub first: Position,
    /// Only for leases, which are not part of the replicated state.
    pub clock: Clock,
    /// Bytes of log between two checkpoints.
    pub checkpoint_bytes: usize,
}

/// What tasks may know of a replica without waiting for its disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    /// Zero before the first entry or snapshot.
    pub applied: Index,
    /// The applied index at the last checkpoint.
    pub saved: Index,
    /// All writes up to this entry survive a crash without the log. Raft may get no later snapshot.
    pub covered: Index,
    pub header: Header,
    /// The voters and learners at the applied index.
    pub members: Vec<NodeId>,
    /// See [`ext4::has_errors`]. None until the first block could be read.
    pub has_file_system_errors: Option<bool>,
    /// Whether the image is the volume at the applied index.
    pub is_exact: bool,
    pub used_bytes: u64,
    /// Found and not yet repaired.
    pub corrupt_blocks: u64,
    /// Since the replica was opened.
    pub repaired_blocks: u64,
    pub resync: Option<Progress>,
    /// See [`Error::SyncFailed`].
    pub failure: Option<String>,
}

/// The background work that is due. Unlike the [`Status`], it does not change with each entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chores {
    /// See [`Machine::begin_write_back`].
    pub needs_write_back: bool,
    pub needs_repair: bool,
}

/// Writes the image to the disk, without the lock of its machine.
pub struct WriteBack {
    image: Arc<File>,
    checkpoint: Option<Arc<Checkpoint>>,
}

impl WriteBack {
    /// [`Machine::end_write_back`] returns the result.
    pub fn run(self) {
        evict(&self.image);
        if let Some(checkpoint) = self.checkpoint {
            checkpoint.write().ok();
        }
    }
}

pub struct Machine {
    setup: Setup,
    /// None before it is loaded, and after a failed sync.
    volume: Option<Volume>,
    pub(crate) state: State,
    /// It has a lock of its own, so that a renewal never waits for the disk.
    lease: Arc<Mutex<LeaseTimer>>,
    pub(crate) unsaved_bytes: usize,
    /// The checkpoint that has begun, and the part of `unsaved_bytes` that it contains.
    checkpoint: Option<(Arc<Checkpoint>, usize)>,
    pub(crate) status: Status,
    published: watch::Sender<Status>,
    chores: watch::Sender<Chores>,
}

impl Machine {
    /// Does not touch the disk. A machine is opened only once.
    pub fn new(setup: Setup) -> Self {
        Machine {
            volume: None,
            state: State {
                conf: setup.first.1.clone(),
                ..State::default()
            },
            setup,
            lease: Arc::default(),
            unsaved_bytes: 0,
            checkpoint: None,
            status: Status::default(),
            published: watch::Sender::default(),
            chores: watch::Sender::default(),
        }
    }

    pub fn subscribe(&self) -> watch::Receiver<Status> {
        self.published.subscribe()
    }

    pub fn subscribe_chores(&self) -> watch::Receiver<Chores> {
        self.chores.subscribe()
    }

    pub fn lease_timer(&self) -> Arc<Mutex<LeaseTimer>> {
        Arc::clone(&self.lease)
    }

    /// Reads under the lock of this machine, and queues the repair of what is corrupt.
    pub fn read(&mut self, read: &Read) -> Result<ReadOutput, ReadError> {
        let data = self.volume_for(read)?.read(&read.range());
        if data.is_err() {
            self.publish();
        }
        let lease_wait = lock(&self.lease).wait(self.setup.clock.now());
        Ok(ReadOutput::new(data?, lease_wait))
    }

    /// Does the part of a read that needs the lock of this machine.
    pub fn prepare_read(&mut self, read: &Read) -> Result<PreparedRead, ReadError> {
        let lease_wait = lock(&self.lease).wait(self.setup.clock.now());
        PreparedRead::new(self.volume_for(read)?, read.range(), lease_wait)
    }

    /// Identifies the writes that this replica has applied.
    pub fn summary(&self) -> Lineage {
        self.state.lineage.summary(&self.state.header)
    }

    /// Whether this replica has applied the writes of the one with this [`Machine::summary`].
    pub fn ancestry(&self, summary: &Lineage) -> Ancestry {
        self.state.lineage.ancestry(&self.state.header, summary)
    }

    fn volume_for(&mut self, read: &Read) -> Result<&mut Volume, ReadError> {
        if !self.is_exact() || read.blocks > READ_BLOCKS_MAX {
            return Err(ReadError::Unavailable);
        }
        self.state.header.check_read(read)?;
        self.volume().map_err(|_| ReadError::Unavailable)
    }

    /// Makes everything durable.
    pub fn checkpoint(&mut self) -> Result<(), Error> {
        // If that one has failed to sync, this one cannot begin. Otherwise it replaces it.
        self.end_checkpoint().ok();
        self.begin_checkpoint()?;
        self.end_checkpoint()
    }

    /// Includes a checkpoint if one is due. Run the result, and then call
    /// [`Machine::end_write_back`]. Any other method may be called in between.
    pub fn begin_write_back(&mut self) -> Result<WriteBack, Error> {
        self.end_checkpoint()?;
        let is_due = self.unsaved_bytes >= self.checkpoint_bytes();
        let write_back = WriteBack {
            image: self.volume()?.image.begin_write_back(),
            checkpoint: is_due.then(|| self.begin_checkpoint()).transpose()?,
        };
        Ok(write_back)
    }

    pub fn end_write_back(&mut self) -> Result<(), Error> {
        self.end_checkpoint()?;
        self.publish();
        Ok(())
    }

    fn begin_checkpoint(&mut self) -> Result<Arc<Checkpoint>, Error> {
        assert!(self.checkpoint.is_none());
        let state = self.state.clone();
        let checkpoint = Checkpoint::begin(self.dir(), self.setup.group, &state, self.volume()?)?;
        self.checkpoint = Some((Arc::clone(&checkpoint), self.unsaved_bytes));
        Ok(checkpoint)
    }

    /// Waits for the checkpoint that has begun, if there is one.
    fn end_checkpoint(&mut self) -> Result<(), Error> {
        let Some((checkpoint, saved_bytes)) = self.checkpoint.take() else {
            return Ok(());
        };
        let result = (self.volume()?.extents.release_slots()).and_then(|()| checkpoint.write());
        tracing::debug!(group = %self.setup.group, checkpoint.index, ?result, "checkpoint");

        match &result {
            Ok(()) => {
                self.unsaved_bytes -= saved_bytes;
                self.on_saved(checkpoint.index, checkpoint.covered);
            }
            Err(Error::SyncFailed(reason)) => {
                self.volume = None;
                self.status.failure = Some(format!("{}: {reason}", self.dir().display()));
            }
            Err(Error::Retry(_)) => {}
        }
        self.publish();
        result
    }

    /// The bytes of log after which a checkpoint is due.
    fn checkpoint_bytes(&self) -> usize {
        let extents = self.table().map_or(0, |table| table.extents.len());
        (self.setup.checkpoint_bytes).max(extents * LOG_BYTES_PER_EXTENT)
    }

    pub(crate) fn is_checkpoint_overdue(&self) -> bool {
        self.unsaved_bytes >= (1 + OVERDUE_CHECKPOINTS) * self.checkpoint_bytes()
    }

    /// Without space for a checkpoint, the log keeps its entries until a later attempt.
    fn try_checkpoint(&mut self) -> Result<(), String> {
        match self.checkpoint() {
            Ok(()) | Err(Error::Retry(_)) => Ok(()),
            Err(Error::SyncFailed(reason)) => Err(reason),
        }
    }

    fn on_saved(&mut self, index: u64, covered: u64) {
        // The log was trimmed, and snapshots were accepted, on the strength of these.
        debug_assert!(index >= self.status.saved.0);
        debug_assert!(covered >= self.status.covered.0);

        self.status.saved = Index(index);
        self.status.covered = Index(covered);
    }

    pub(crate) fn volume(&mut self) -> Result<&mut Volume, Error> {
        if let Some(reason) = &self.status.failure {
            return Err(Error::SyncFailed(reason.clone()));
        }
        let closed = || Error::Retry("the replica is not open".to_owned());
        self.volume.as_mut().ok_or_else(closed)
    }

    fn table(&self) -> Option<&Table> {
        self.volume.as_ref().map(|volume| &volume.extents.table)
    }

    /// Each extent contains all writes up to this entry.
    pub(crate) fn covered(&self) -> u64 {
        let copied = self.table().map_or(0, |table| table.copied);
        copied.max(self.state.index)
    }

    pub(crate) fn is_exact(&self) -> bool {
        let applied = self.state.index;
        applied > 0
            && self
                .table()
                .is_some_and(|table| applied >= table.exact_from)
    }

    pub(crate) fn publish(&mut self) {
        self.status.applied = Index(self.state.index);
        self.status.header = self.state.header;
        self.status.is_exact = self.is_exact();
        self.status.members = self.members().collect();
        if let Some(volume) = &mut self.volume {
            if self.status.is_exact && self.status.has_file_system_errors.is_none() {
                let first_block = volume.first_block();
                self.status.has_file_system_errors = first_block.as_deref().map(ext4::has_errors);
            }
            self.status.used_bytes = bytes_of(volume.extents.used_blocks);
            self.status.corrupt_blocks = volume.extents.table.corrupt.values().sum();
        }
        debug_assert!(self.status.saved <= self.status.applied);
        assert!(self.status.saved <= self.status.covered);

        self.published.send_if_modified(|published| {
            std::mem::replace(published, self.status.clone()) != self.status
        });

        let is_cached = |volume: &Volume| volume.image.needs_write_back();
        let chores = Chores {
            needs_write_back: self.unsaved_bytes >= self.checkpoint_bytes()
                || self.volume.as_ref().is_some_and(is_cached),
            needs_repair: self.status.corrupt_blocks > 0,
        };
        (self.chores).send_if_modified(|published| std::mem::replace(published, chores) != chores);
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        let conf = &self.state.conf;
        conf.voters
            .iter()
            .chain(&conf.learners)
            .map(|id| NodeId(*id))
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.setup.group_dir.join(DIR)
    }

    fn open_files(&self, table: Table) -> io::Result<Volume> {
        let dir = self.dir();
        fs::create_dir_all(&dir)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let volume = Volume::open(&dir, table, &mut options)?;
        // Also if the files exist: the last process may have died before it synced its checkpoint.
        sync_dir(&dir)?;
        sync_dir(&self.setup.group_dir)?;
        Ok(volume)
    }

    fn set_state(&mut self, state: State) {
        assert!(state.index > 0, "only a state with entries is loaded");
        *lock(&self.lease) = LeaseTimer::new(&state.header, self.setup.clock.now());
        self.status.has_file_system_errors = None;
        self.state = state;
    }

    fn position(&self) -> (Index, Term) {
        match self.state.index {
            0 => self.setup.first.0,
            index => (Index(index), Term(self.state.term)),
        }
    }

    /// After an error, the same entry must be applied again.
    fn apply_entry(&mut self, committed: &Committed) -> Result<AppliedEntry<Bytes>, Error> {
        let Committed { entry, conf } = committed;
        let (Index(index), Term(term)) = self.position();
        debug_assert_eq!(entry.index, index + 1, "entries are applied in order");
        debug_assert!(entry.term >= term, "terms never decrease along a log");

        let mut outcome = None;
        if let Some(conf) = conf {
            self.state.conf = conf.clone();
            // This replica may have been no member until now.
            lock(&self.lease).assume_renewal(&self.state.header, self.setup.clock.now());
        } else if !entry.data.is_empty() {
            let verdict = self.run(entry.index, entry.data.clone())?;
            outcome = Some(self.state.header.outcome(verdict));
        }
        let entry_hash = xxh3_64(&entry.data);
        let outcome_hash = xxh3_64(outcome.as_deref().unwrap_or_default());
        let hashed = [self.state.hash, entry_hash, outcome_hash].map(u64::to_le_bytes);
        self.state.hash = xxh3_64(hashed.as_flattened());
        (self.state.index, self.state.term) = (entry.index, entry.term);
        self.unsaved_bytes += entry.data.len() + ENTRY_BYTES;
        Ok(AppliedEntry {
            index: Index(entry.index),
            term: Term(entry.term),
            context: entry.context.clone(),
            outcome,
            entry_hash,
            state_hash: self.state.hash,
            revision: Revision(0),
            conf: conf.clone(),
        })
    }

    fn run(&mut self, index: u64, data: Bytes) -> Result<Verdict, Error> {
        let Some(command) = Command::from_bytes(data) else {
            return Ok(Verdict::Invalid);
        };
        let before = self.state.header;
        let mut header = before;
        let verdict = header.apply(&command);
        debug_assert!(verdict == Verdict::Applied || header == before);
        debug_assert!(header.size_blocks >= before.size_blocks);

        if let (Command::Write(write), Verdict::Applied) = (&command, verdict) {
            self.volume()?.write(index, &write.changes)?;
            self.observe_superblock(&write.changes);
        }
        self.state.header = header;
        self.state.lineage.advance(&before, &header);

        let now = self.setup.clock.now();
        let mut lease = lock(&self.lease);
        if !self.members().any(|node| node == self.setup.node) {
            lease.assume_renewal(&before, now);
        }
        lease.applied(&command, verdict, &header, now);
        Ok(verdict)
    }

    fn observe_superblock(&mut self, changes: &[Change]) {
        if let Some(change) = changes.iter().rfind(|change| change.first_block == 0) {
            let first_block = change.data.get(..BLOCK_BYTES).unwrap_or_default();
            self.status.has_file_system_errors = Some(ext4::has_errors(first_block));
        }
    }

    fn result(&self) -> Applied<Self> {
        // `saved_bytes` stays zero: snapshots are tiny, and a resync is cheaper than a long log.
        Applied {
            position: self.position(),
            durable: Some(self.status.saved),
            state_hash: self.state.hash,
            ..Applied::default()
        }
    }
}

impl StateMachine for Machine {
    type Outcome = Bytes;
    type Changes = ();
    type Question = ();
    type View = Frozen;

    const SAVES_STATE: bool = true;
    const FOLLOWER_PAUSE: Duration = Duration::from_millis(10);

    fn load_saved(&mut self, is_log_whole: bool) -> Result<Option<Position>, LoadError> {
        assert!(self.volume.is_none(), "a machine is opened only once");
        let dir = self.dir();
        let (state, table) = match checkpoint::load(&dir, self.setup.group) {
            Ok((state, table)) if state.index > 0 => (Ok(state), table),
            Ok((_, table)) => (Err("its resync is not complete".to_owned()), table),
            // With an empty table, nothing in the other files counts.
            Err(LoadError::Lost(reason)) => (Err(reason), Table::default()),
            Err(shortage) => return Err(shortage),
        };
        self.volume = Some(self.open_files(table).map_err(|error| {
            LoadError::Shortage(format!("cannot open {}: {error}", dir.display()))
        })?);
        let loaded = match state {
            Ok(state) => {
                self.set_state(state);
                Ok(Some((self.position(), self.state.conf.clone())))
            }
            Err(_) if is_log_whole => Ok(None),
            Err(reason) => Err(LoadError::Lost(reason)),
        };
        self.on_saved(self.state.index, self.covered());
        self.publish();
        loaded
    }

    fn apply(&mut self, mut entries: Vec<Committed>) -> Result<Applied<Self>, String> {
        self.volume().map_err(|error| error.to_string())?;
        let (mut applied, mut shortage) = (Vec::with_capacity(entries.len()), None);
        for committed in &entries {
            match self.apply_entry(committed) {
                Ok(entry) => applied.push(entry),
                Err(Error::SyncFailed(reason)) => return Err(reason),
                Err(Error::Retry(reason)) => {
                    shortage = applied.is_empty().then_some(reason);
                    break;
                }
            }
        }
        if self.is_checkpoint_overdue() {
            self.try_checkpoint()?;
        }
        self.publish();
        Ok(Applied {
            rest: entries.split_off(applied.len()),
            entries: applied,
            shortage,
            ..self.result()
        })
    }

    /// Installs only the header. A resync has copied the blocks before Raft got the snapshot.
    fn install(&mut self, file: &Path) -> Result<Applied<Self>, String> {
        let shortage = |reason: String| Applied::<Self> {
            shortage: Some(reason),
            ..Applied::default()
        };
        let (meta, state) = match checkpoint::read_snapshot(file) {
            Ok(read) => read,
            Err(error) if error.is_file_corrupt() => return Err(error.to_string()),
            Err(error) => return Ok(shortage(error.to_string())),
        };
        let (index, covered) = (state.index, self.covered());
        debug_assert!(index >= self.state.index, "a snapshot would undo entries");
        let volume = self.volume().map_err(|error| error.to_string())?;
        if covered < index {
            // The checkpoint was lost. Without this file, the replica asks for a resync.
            drop(fs::remove_file(file));
            return Err(format!(
                "the image has only the writes up to entry {covered}, and not up to {index}"
            ));
        }
        let table = &mut volume.extents.table;
        (table.copied, table.exact_from) = (covered, table.exact_from.max(covered));
        self.set_state(state);
        match self.checkpoint() {
            Ok(()) => Ok(Applied {
                installed: Some(meta),
                ..self.result()
            }),
            Err(Error::Retry(reason)) => Ok(shortage(reason)),
            Err(Error::SyncFailed(reason)) => Err(reason),
        }
    }

    fn freeze(&mut self) -> Result<Applied<Self>, String> {
        // A snapshot has no blocks, so a start can use it only with a checkpoint.
        self.answer(())?;
        let (Index(index), Term(term)) = self.position();
        let view = Frozen {
            cluster: self.setup.cluster,
            state: State {
                index,
                term,
                ..self.state.clone()
            },
        };
        Ok(Applied {
            view: Some(view),
            ..self.result()
        })
    }

    fn answer(&mut self, (): ()) -> Result<Applied<Self>, String> {
        if self.unsaved_bytes > 0 {
            self.try_checkpoint()?;
        }
        Ok(self.result())
    }

    fn write(view: &Frozen, target: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        view.write(target)
    }
}
