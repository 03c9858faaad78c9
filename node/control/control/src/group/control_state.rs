//! The state machine of the control group: keys, leases, members and subjects, in the store.

use super::retention::History;
use base::knobs::Knobs;
use base::member::Member;
use base::types::{Index, LeaseId, NodeId, Revision, Term};
use base::view::View;
use bytes::Bytes;
use host::datadir::level;
use kv::namespace::Namespace;
use prost::Message;
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry};
use replica::state_machine::{Applied, AppliedEntry, Committed, SnapshotTarget, StateMachine};
use rt::{IoThread, IoThreads};
use state::command::{Command, Done, Op, Outcome};
use state::{Batch, ClusterState, ConfEntry};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::snapshot::SnapshotInfo;
use store::{SpaceReclaimer, Store, StoreView, snapshot};

/// Memory of one batch, bytes. A batch ends when its entries use more.
pub const BATCH_BYTES_MAX: usize = 16 << 20;

/// What a batch changed, besides the outcomes of its commands.
#[derive(Default)]
pub(crate) struct Changes {
    /// Leases that changed.
    pub leases: Vec<LeaseChange>,
    /// True if `leases` contains all leases.
    pub all_leases: bool,
    /// Whether another site is the primary; none if the state was not read.
    pub is_passive: Option<bool>,
    /// The cluster state, if it changed.
    pub cluster: Option<Arc<ClusterState>>,
    /// The members, if they changed.
    pub members: Option<Vec<Member>>,
    /// Revision of the state.
    pub revision: Revision,
    pub history: History,
    pub key_count: u64,
    pub has_namespaces: bool,
    /// Set after [`Question::Namespaces`], and after one of them was compacted.
    pub namespaces: Option<BTreeMap<String, Namespace>>,
    /// Size of the state on disk, bytes.
    pub store_bytes: u64,
    /// Id of the next new member.
    pub next_member_id: u64,
    pub feature_level: u32,
    /// Index of the last configuration change.
    pub conf_index: u64,
    /// True if the shortage was in a read: of memory or file descriptors, not of disk space.
    pub is_read_short: bool,
}

/// Questions that are answered in the order of the log.
#[derive(Clone, Copy)]
pub(crate) enum Question {
    /// All leases: this node has become the leader.
    Leases,
    /// The sizes of the keys of built-in services.
    Namespaces,
    /// Position, revision, members and cluster state: the node has started.
    Everything,
    /// What a crash would leave of the state, so that the log can become shorter.
    Durable,
    /// The same, and everything that is applied becomes durable soon.
    Flush,
}

/// A lease that was granted, renewed or ended.
pub(crate) struct LeaseChange {
    pub id: LeaseId,
    /// None if the lease ended.
    pub alive: Option<LiveLease>,
}

/// What the leader needs to run the timer of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveLease {
    /// Zero if the lease is ending.
    pub ttl: Duration,
    /// Number of renewals in the log.
    pub renewals: u64,
}

/// The state of the control group, with what is needed to replace it by an installed snapshot.
pub(crate) struct ControlState {
    /// None while it is being replaced, also while the replacement waits for disk space.
    store: Option<Store>,
    /// Directory of the store.
    dir: PathBuf,
    /// Sizes of the store.
    knobs: Knobs,
    threads: StoreThreads,
    /// Watches the space of the store, also after it was replaced.
    reclaimer: SpaceReclaimer,
    /// The cluster state in the store; none until it is loaded.
    cluster: Option<Arc<ClusterState>>,
    pub(super) key_counts: kv::KeyCounts,
}

/// I/O threads of a store, which work while later entries are applied.
#[derive(Clone)]
pub(crate) struct StoreThreads {
    /// Writes records to the disk.
    pub(crate) flush: IoThread,
    /// Merges what was written.
    pub(crate) merge: IoThread,
}

impl StoreThreads {
    pub(crate) fn open(io_threads: &IoThreads) -> Self {
        StoreThreads {
            flush: io_threads.open("flush"),
            merge: io_threads.open("merge"),
        }
    }
}

impl ControlState {
    /// The state in `store`, a directory below `dir`.
    pub(crate) fn new(store: Store, dir: PathBuf, threads: StoreThreads, knobs: &Knobs) -> Self {
        let reclaimer = SpaceReclaimer::default();
        store.set_reclaimer(&reclaimer);
        ControlState {
            store: Some(store),
            dir,
            knobs: knobs.clone(),
            threads,
            reclaimer,
            cluster: None,
            key_counts: kv::KeyCounts::default(),
        }
    }

    /// Watches the space of the store, also after a snapshot has replaced it.
    pub(crate) fn space_keeper(&self) -> SpaceReclaimer {
        self.reclaimer.clone()
    }

    /// None while its replacement waits for disk space, or if that failed and the node ends.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// The store for the applier, which never runs without one.
    fn store_or_error(&self) -> Result<&Store, store::Error> {
        self.store.as_ref().ok_or_else(|| store::Error::Failed {
            what: "use",
            why: "it could not be replaced".to_owned(),
        })
    }

    /// The cluster state, loaded from the store if necessary.
    fn cluster(&mut self) -> Result<Arc<ClusterState>, store::Error> {
        if let Some(cluster) = &self.cluster {
            return Ok(Arc::clone(cluster));
        }
        let cluster = ClusterState::load(self.store_or_error()?)?;
        Ok(Arc::clone(self.cluster.insert(Arc::new(cluster))))
    }

    /// Starts the flush that is due, if any, and merges what the previous ones have written.
    fn start_flush(&self) {
        let Some(store) = self.store() else { return };
        let Some(flush) = store.due_flush() else {
            return;
        };
        let flushed = self.threads.flush.run(move || {
            if let Err(error) = flush.run() {
                tracing::warn!(%error, "applied records stay in memory; retrying when it is full");
            }
        });
        let merges = store.merges();
        let merged = self.threads.merge.run(move || {
            if let Err(error) = merges.run() {
                tracing::warn!(%error, "tables stay unmerged; retrying after the next flush");
            }
        });
        // The jobs run although nothing waits for them.
        drop((flushed, merged));
    }

    /// After a compaction, ranges must not pay for the keys that were deleted before it.
    fn start_purge(&self, store: &Store) {
        let Some(purge) = store.purge() else { return };
        drop(self.threads.merge.run(move || {
            if let Err(error) = purge.run() {
                tracing::warn!(%error, "deleted keys stay in the store until a later merge");
            }
        }));
    }

    /// The result of a task that can be repeated. A shortage is no error.
    fn or_retry(
        &self,
        result: Result<Applied<Self>, store::Error>,
    ) -> Result<Applied<Self>, String> {
        match result {
            Err(error) if error.is_resource_exhausted() => {
                let mut applied = shortage(&error);
                applied.changes.is_read_short = matches!(error, store::Error::State(_));
                Ok(applied)
            }
            other => other.map_err(|error| self.describe(&error)),
        }
    }

    /// The words for an error, which ends the node. The next start must not use a corrupt store.
    fn describe(&self, error: &store::Error) -> String {
        if error.is_corruption()
            && let Some(store) = self.store()
            && let Err(error) = store.mark_corrupt()
        {
            tracing::warn!(%error, "the next start may reuse the corrupt store");
        }
        error.to_string()
    }
}

impl StateMachine for ControlState {
    type Outcome = Outcome;
    type Changes = Changes;
    type Question = Question;
    type View = StoreView;

    fn apply(&mut self, entries: Vec<Committed>) -> Result<Applied<Self>, String> {
        let applied = self.apply_entries(&entries);
        self.start_flush();
        self.with_rest(applied, entries)
    }

    fn install(&mut self, file: &Path) -> Result<Applied<Self>, String> {
        // First, because the old store is what the right version continues with.
        let meta = match snapshot::read_meta(file) {
            Err(error) if error.is_resource_exhausted() => return Ok(shortage(&error)),
            other => other.map_err(|error| error.to_string())?,
        };
        let level_max = self.knobs.feature_level_max;
        level::check_state("the leader's state", meta.feature_level, level_max)
            .map_err(|error| error.to_string())?;
        // The old store must close its files before a new one is created in its directory.
        self.store = None;
        self.cluster = None;
        self.key_counts = kv::KeyCounts::default();
        let (store, meta) = match self.load(file) {
            Ok(loaded) => loaded,
            Err(error) if error.is_resource_exhausted() => return Ok(shortage(&error)),
            Err(error) => return Err(error.to_string()),
        };
        self.store = Some(store);
        let mut applied = Applied::<Self> {
            installed: Some(meta),
            ..Applied::default()
        };
        let finished = self.cluster().and_then(|cluster| {
            applied.changes.cluster = Some(cluster);
            let applied = self.finish(true, applied)?;
            level::record(&self.dir, applied.changes.feature_level)?;
            Ok(applied)
        });
        if finished
            .as_ref()
            .is_err_and(store::Error::is_resource_exhausted)
        {
            // Nobody may read a state that the replica does not know of.
            (self.store, self.cluster) = (None, None);
        }
        self.or_retry(finished)
    }

    fn freeze(&mut self) -> Result<Applied<Self>, String> {
        let frozen = self.freeze_store();
        self.start_flush();
        self.or_retry(frozen)
    }

    fn answer(&mut self, question: Question) -> Result<Applied<Self>, String> {
        let answered = self.find_answer(question);
        let mut applied = self.or_retry(answered)?;
        applied.unanswered = applied.shortage.is_some().then_some(question);
        Ok(applied)
    }

    fn write(view: &StoreView, target: &SnapshotTarget) -> Result<SnapshotInfo, snapshot::Error> {
        let SnapshotTarget {
            dir,
            group,
            time_ms,
            spare,
        } = target;
        snapshot::write(dir, *group, *time_ms, view, *spare)
    }
}

impl ControlState {
    /// Loads a snapshot file into a new store, which replaces all others.
    fn load(&self, file: &Path) -> Result<(Store, snapshot::Meta), snapshot::Error> {
        let store = Store::create(&self.dir, &self.knobs)?;
        store.set_reclaimer(&self.reclaimer);
        let meta = snapshot::load(file, &store)?;
        Ok((store, meta))
    }

    /// Adds the entries that were not applied: all of them after a shortage.
    fn with_rest(
        &self,
        result: Result<Applied<Self>, store::Error>,
        mut entries: Vec<Committed>,
    ) -> Result<Applied<Self>, String> {
        let mut applied = self.or_retry(result)?;
        applied.rest = entries.split_off(applied.entries.len());
        Ok(applied)
    }

    fn apply_entries(&mut self, entries: &[Committed]) -> Result<Applied<Self>, store::Error> {
        let cluster = self.cluster()?;
        let applied = self.write_batch(self.store_or_error()?, &cluster, entries)?;
        self.cluster = Some(applied.changes.cluster.clone().unwrap_or(cluster));
        Ok(applied)
    }

    /// Applies the first entries to the store, which is read through `view`. After a shortage
    /// nothing has changed, so all reads must come before the write.
    fn write_batch(
        &self,
        view: &dyn View,
        cluster: &Arc<ClusterState>,
        entries: &[Committed],
    ) -> Result<Applied<Self>, store::Error> {
        let mut applied = Applied::<Self>::default();
        let store = self.store_or_error()?;
        store.make_room()?;
        let mut batch = Batch::new(view)?
            .with_cluster(Arc::clone(cluster))
            .with_level_max(self.knobs.feature_level_max);
        let level = batch.meta().level();
        let swept = swept_compaction(batch.meta());
        let mut touched = Vec::new();
        let (mut members_changed, mut conf_changed) = (false, false);
        let mut entries = entries.iter();
        while batch.held_bytes() < BATCH_BYTES_MAX && !batch.is_read_budget_used() {
            let Some(Committed { entry, conf }) = entries.next() else {
                break;
            };
            let entry_hash = xxhash_rust::xxh3::xxh3_64(&entry.data);
            let (index, term) = (Index(entry.index), Term(entry.term));
            let outcome = match &conf {
                Some(conf) => {
                    batch.apply_conf(&conf_entry(entry, conf.clone())?)?;
                    conf_changed = true;
                    None
                }
                None => {
                    let payload = entry.data.clone();
                    let outcome = batch.apply(&state::Entry {
                        index,
                        term,
                        payload,
                    })?;
                    record_effects(&entry.data, &outcome, &mut touched, &mut members_changed);
                    Some(outcome)
                }
            };
            applied.entries.push(AppliedEntry {
                index,
                term,
                context: entry.context.clone(),
                outcome,
                entry_hash,
                state_hash: batch.state_hash(),
                revision: batch.revision(),
                conf: conf.clone(),
            });
        }
        for id in touched {
            let alive = kv::lease(batch.view(), id)?.map(time_left);
            applied.changes.leases.push(LeaseChange { id, alive });
        }
        if conf_changed || members_changed {
            applied.changes.members = Some(state::members(batch.view())?);
        }
        if batch.has_compacted_namespace() {
            applied.changes.namespaces = Some(kv::namespace::namespaces(batch.view())?);
        }
        self.add_meta(batch.meta(), &mut applied.changes)?;
        add_position(batch.position(), &mut applied);
        let changed = batch.changed_cluster();
        if batch.meta().level() != level {
            level::record(&self.dir, batch.meta().level())?;
        }
        let has_swept = swept_compaction(batch.meta()) > swept;
        let writes = batch.finish();
        self.key_counts.apply(&writes, applied.changes.revision.0);
        store.write(writes)?;
        if has_swept {
            self.start_purge(store);
        }
        if let Some(changed) = changed {
            // After a crash this node accepts connections before it has applied the log again. It
            // must not do that by settings that are days old.
            if changed.access.accept_policy_differs(&cluster.access) {
                Self::seal(store)?;
            }
            applied.changes.cluster = Some(changed);
        }
        (applied.durable, applied.changes.store_bytes) = (store.durable(), store.disk_bytes());
        Ok(applied)
    }

    /// Returns a view for a snapshot, and has the store written to the disk up to the same entry.
    /// Otherwise the log could remove nothing until the table in memory is full.
    fn freeze_store(&self) -> Result<Applied<Self>, store::Error> {
        let store = self.store_or_error()?;
        let view = Some(store.view());
        Self::seal(store)?;
        let applied = Applied {
            view,
            ..Applied::default()
        };
        self.finish(false, applied)
    }

    /// Has [`ControlState::start_flush`] write everything that is applied now.
    fn seal(store: &Store) -> Result<(), store::Error> {
        match store.seal() {
            // The log keeps the entries that the store needs.
            Err(error) if error.is_resource_exhausted() => Ok(()),
            other => other,
        }
    }

    fn find_answer(&mut self, question: Question) -> Result<Applied<Self>, store::Error> {
        let mut applied = Applied::<Self>::default();
        match question {
            Question::Leases => {
                applied.changes.all_leases = true;
                applied.changes.leases = all_leases(self.store_or_error()?)?;
                self.finish(false, applied)
            }
            Question::Namespaces => {
                let namespaces = kv::namespace::namespaces(self.store_or_error()?)?;
                applied.changes.namespaces = Some(namespaces);
                self.finish(false, applied)
            }
            // Part of every answer.
            Question::Durable => self.finish(false, applied),
            Question::Flush => {
                Self::seal(self.store_or_error()?)?;
                self.start_flush();
                self.finish(false, applied)
            }
            Question::Everything => {
                applied.changes.cluster = Some(self.cluster()?);
                self.finish(true, applied)
            }
        }
    }

    /// Adds the state's position, and the members if they may have changed.
    fn finish(
        &self,
        members: bool,
        mut applied: Applied<Self>,
    ) -> Result<Applied<Self>, store::Error> {
        let store = self.store_or_error()?;
        applied.durable = store.durable();
        applied.changes.store_bytes = store.disk_bytes();
        if let Some(meta) = state::meta(store)? {
            self.add_meta(&meta, &mut applied.changes)?;
        }
        if let Some(position) = base::view::applied(store)? {
            add_position(position, &mut applied);
        }
        if members {
            applied.changes.members = Some(state::members(store)?);
        }
        Ok(applied)
    }

    /// Adds the global data of the state. Fails if this version does not read its feature level.
    fn add_meta(&self, meta: &state::Meta, changes: &mut Changes) -> Result<(), store::Error> {
        changes.revision = Revision(meta.revision);
        let has_compacted = meta.sweep_revision <= meta.compacted;
        changes.history = History {
            compacted: Revision(meta.compacted),
            from: Revision(kv::record::history_from(meta.compacted, meta.kept_revision)),
            bytes: (meta.history_bytes).saturating_sub(meta.namespaces_history_bytes),
            has_compacted,
            is_sweeping: has_compacted && meta.sweep_sub > 0,
        };
        changes.key_count = meta.keys;
        changes.has_namespaces = meta.namespace_count > 0;
        changes.is_passive = Some(meta.is_passive());
        changes.next_member_id = meta.next_node_id;
        (changes.feature_level, changes.conf_index) = (meta.level(), meta.conf_index);
        level::check_replayable("the state", meta.level(), self.knobs.feature_level_max)?;
        Ok(())
    }
}

/// The revision of the last command `Compact`, once its history is removed.
fn swept_compaction(meta: &state::Meta) -> Option<u64> {
    (1..meta.sweep_revision)
        .contains(&meta.kept_revision)
        .then_some(meta.kept_revision)
}

fn add_position(position: base::view::Applied, applied: &mut Applied<ControlState>) {
    applied.position = (Index(position.index), Term(position.term));
    applied.state_hash = position.state_hash;
}

/// The result of a task that must be repeated.
fn shortage(error: &dyn std::error::Error) -> Applied<ControlState> {
    Applied {
        shortage: Some(error.to_string()),
        ..Applied::default()
    }
}

/// The change of `entry`, with the configuration after it and the record of the member that it adds
/// or removes.
pub fn conf_entry(entry: &Entry, conf: ConfState) -> Result<ConfEntry, store::Error> {
    let change = <ConfChange as Message>::decode(entry.data.clone());
    let change = change.map_err(|error| store::Error::Failed {
        what: "apply an entry to",
        why: format!("entry {}: {error}", entry.index),
    })?;
    let removed = change.get_change_type() == ConfChangeType::RemoveNode;
    let member = Member::decode(change.context.clone()).ok();
    Ok(ConfEntry {
        index: Index(entry.index),
        term: Term(entry.term),
        conf,
        add: member.filter(|member| member.id != 0 && !removed),
        remove: removed.then_some(NodeId(change.node_id)),
    })
}

/// Time to live and renewals of a lease from now on. A lease that is ending gets no time: its
/// expiry is proposed again immediately, for the remaining keys.
fn time_left(lease: kv::Lease) -> LiveLease {
    let ms = if lease.ending { 0 } else { lease.ttl_ms };
    LiveLease {
        ttl: Duration::from_millis(ms),
        renewals: lease.renewals,
    }
}

/// Records the leases that a command changed, and whether it changed the members.
fn record_effects(data: &Bytes, outcome: &Outcome, leases: &mut Vec<LeaseId>, members: &mut bool) {
    // Only a few kinds of commands matter; the common ones are recognised by their outcome, without
    // decoding.
    match &outcome.done {
        Some(Done::Lease(lease)) => leases.push(LeaseId(lease.id)),
        Some(Done::Nothing(_)) => match Command::decode(data.clone())
            .ok()
            .and_then(|command| command.op)
        {
            Some(Op::LeaseRevoke(revoke)) => leases.push(LeaseId(revoke.id)),
            Some(Op::LeaseExpire(many)) => {
                leases.extend(many.leases.iter().map(|lease| LeaseId(lease.id)));
            }
            Some(Op::MemberUpdate(_)) => *members = true,
            _ => {}
        },
        // The site may be the primary again at the end of this batch: the timers must restart.
        Some(Done::Refused(refused)) if refused.reason() == base::error::Refusal::NotPrimary => {
            if let Ok(Some(Op::LeaseExpire(many))) =
                Command::decode(data.clone()).map(|command| command.op)
            {
                leases.extend(many.leases.iter().map(|lease| LeaseId(lease.id)));
            }
        }
        _ => {}
    }
}

fn all_leases(store: &Store) -> Result<Vec<LeaseChange>, store::Error> {
    let all = kv::leases(store)?;
    Ok(all
        .into_iter()
        .map(|(id, lease)| LeaseChange {
            id,
            alive: Some(time_left(lease)),
        })
        .collect())
}

#[cfg(test)]
mod tests {
    mod refused_expiry;
    mod shortage;

    use super::*;
    use access::AuthMode;
    use base::types::{ClusterId, GroupId};
    use kv::command::{ExpiredLease, LeaseExpire, LeaseGrant, Put, Txn, TxnOp, TxnStep};
    use state::command::{ClusterOp, Limits};
    use state::{Genesis, genesis};

    fn open_in(dir: &std::path::Path) -> ControlState {
        let (knobs, env) = (Knobs::default(), rt::real::env("n1").unwrap());
        let store = Store::create(dir, &knobs).unwrap();
        let threads = StoreThreads::open(&env.io_threads);
        ControlState::new(store, dir.to_owned(), threads, &knobs)
    }

    fn founded(dir: &std::path::Path) -> ControlState {
        let machine = open_in(dir);
        let genesis = genesis(&Genesis {
            cluster_id: ClusterId(7),
            members: Vec::new(),
            limits: Limits {
                sessions_max: 10,
                history_revisions: 100,
            },
            position: (Index(0), Term(0)),
        });
        machine.store_or_error().unwrap().write(genesis).unwrap();
        machine
    }

    /// The jobs of an I/O thread run in order.
    fn wait_for_flushes(machine: &ControlState) {
        let (done, waiting) = std::sync::mpsc::sync_channel(1);
        drop(machine.threads.flush.run(move || done.send(())));
        waiting.recv().unwrap();
    }

    fn fleet_entry(index: u64, command: &dyn base::records::JsonCommand) -> Committed {
        let json = command.to_json();
        entry(index, Op::Cluster(ClusterOp { json }))
    }

    fn volume(index: u64, name: &str) -> Committed {
        let command = fleet::Command::VolumeCreate {
            name: name.to_owned(),
            worker: None,
            stack: None,
        };
        fleet_entry(index, &command)
    }

    fn names(applied: &Applied<ControlState>) -> Option<Vec<&str>> {
        let cluster = applied.changes.cluster.as_ref()?;
        Some(
            cluster
                .fleet
                .view
                .volumes
                .keys()
                .map(String::as_str)
                .collect(),
        )
    }

    #[test]
    fn a_batch_returns_the_fleet_if_it_changed() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = founded(&dir.path().join("store"));
        let applied = machine.apply(vec![volume(1, "a"), volume(2, "b")]).unwrap();
        assert_eq!(names(&applied), Some(vec!["a", "b"]));
        // A name that already exists changes nothing.
        let applied = machine.apply(vec![volume(3, "a")]).unwrap();
        assert_eq!(names(&applied), None);
        let applied = machine.apply(vec![volume(4, "c")]).unwrap();
        assert_eq!(names(&applied), Some(vec!["a", "b", "c"]));
        let loaded = ClusterState::load(machine.store_or_error().unwrap()).unwrap();
        assert_eq!(Some(&Arc::new(loaded)), applied.changes.cluster.as_ref());
    }

    fn entry(index: u64, op: Op) -> Committed {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        let entry = Entry {
            index,
            term: 1,
            data: command.encode_to_vec().into(),
            ..Entry::default()
        };
        Committed { entry, conf: None }
    }

    #[test]
    fn a_full_batch_ends_and_returns_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = founded(&dir.path().join("store"));
        let large = |index| {
            let put = Put {
                key: format!("k{index}").into(),
                value: vec![b'v'; 1 << 20].into(),
                ..Put::default()
            };
            entry(index, Op::Put(put))
        };
        let mut items: Vec<Committed> = (1..=40).map(large).collect();
        let (mut done, mut batches) = (0, 0);
        while !items.is_empty() {
            let applied = machine.apply(items).unwrap();
            assert!((1..=16).contains(&applied.entries.len()));
            done += applied.entries.len();
            batches += 1;
            assert_eq!(applied.position.0, Index(done as u64));
            items = applied.rest;
        }
        assert_eq!((done, batches), (40, 3));
    }

    /// Otherwise the log could not remove what the snapshot covers.
    #[test]
    fn a_snapshot_makes_the_store_durable_up_to_its_entry() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = founded(&dir.path().join("store"));
        machine.apply(vec![volume(1, "a")]).unwrap();
        let frozen = machine.freeze().unwrap();
        assert_eq!((frozen.position.0, frozen.view.is_some()), (Index(1), true));
        machine.apply(vec![volume(2, "b")]).unwrap();
        wait_for_flushes(&machine);
        let applied = machine.answer(Question::Leases).unwrap();
        assert_eq!(
            (applied.position.0, applied.durable),
            (Index(2), Some(Index(1)))
        );
    }

    /// After a crash the node decides by the store who may connect, until it has applied its log.
    #[test]
    fn a_change_of_access_is_written_to_the_disk_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = founded(&dir.path().join("store"));
        machine.apply(vec![volume(1, "a")]).unwrap();
        let mode = AuthMode::Required;
        let required = fleet_entry(2, &access::Command::AuthModeSet { mode });
        machine.apply(vec![required]).unwrap();
        machine.apply(vec![volume(3, "b")]).unwrap();
        wait_for_flushes(&machine);
        let applied = machine.answer(Question::Leases).unwrap();
        assert_eq!(applied.durable, Some(Index(2)));
    }

    #[test]
    fn a_lease_that_is_ending_gets_no_time() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = founded(&dir.path().join("store"));
        let put = |number: u64| TxnOp {
            step: Some(TxnStep::Put(Put {
                key: format!("{number}{}", "k".repeat(16_000)).into(),
                lease: 1,
                ..Put::default()
            })),
        };
        let puts = |from: u64| {
            Op::Txn(Txn {
                success: (from..from + 1_100).map(put).collect(),
                ..Txn::default()
            })
        };
        let expire = || {
            let leases = vec![ExpiredLease { id: 1, renewals: 0 }];
            Op::LeaseExpire(LeaseExpire { leases })
        };
        let grant = Op::LeaseGrant(LeaseGrant {
            ttl_ms: 60_000,
            id: 0,
        });
        for item in [entry(1, grant), entry(2, puts(0)), entry(3, puts(1_100))] {
            machine.apply(vec![item]).unwrap();
        }
        let applied = machine.apply(vec![entry(4, expire())]).unwrap();
        assert_eq!(applied.changes.leases[0].alive, Some(LiveLease::default()));
        // A new leader continues with the expiry, too.
        let applied = machine.answer(Question::Leases).unwrap();
        assert_eq!(applied.changes.leases[0].alive, Some(LiveLease::default()));
        let applied = machine.apply(vec![entry(5, expire())]).unwrap();
        assert_eq!(
            (applied.changes.leases[0].alive, applied.changes.key_count),
            (None, 0)
        );
    }

    #[test]
    fn the_fleet_is_loaded_from_the_store_at_startup() {
        let dir = tempfile::tempdir().unwrap();
        let mut machine = founded(&dir.path().join("store"));
        let applied = machine.answer(Question::Everything).unwrap();
        assert_eq!(names(&applied), Some(vec![]));
        machine.apply(vec![volume(1, "a")]).unwrap();
        machine.cluster = None;
        let applied = machine.answer(Question::Everything).unwrap();
        assert_eq!(names(&applied), Some(vec!["a"]));
    }

    #[test]
    fn an_installed_snapshot_replaces_the_fleet() {
        let dir = tempfile::tempdir().unwrap();
        let mut from = founded(&dir.path().join("from"));
        from.apply(vec![volume(1, "a"), volume(2, "b")]).unwrap();
        let view = from.store_or_error().unwrap().view();
        let info = snapshot::write(dir.path(), GroupId(0), 0, &view, 0).unwrap();
        let name = snapshot::file_name(info.index.0, info.term.0);
        let mut to = founded(&dir.path().join("to"));
        to.apply(vec![volume(1, "other")]).unwrap();
        let applied = to.install(&dir.path().join(name)).unwrap();
        let installed = applied.installed.as_ref().map(|meta| meta.index);
        assert_eq!(installed, Some(Index(2)));
        assert_eq!(names(&applied), Some(vec!["a", "b"]));
        let applied = to.apply(vec![volume(3, "c")]).unwrap();
        assert_eq!(names(&applied), Some(vec!["a", "b", "c"]));
    }
}
