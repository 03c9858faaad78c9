//! Startup: a node recovers its identity from its log, bootstraps a cluster with others, or joins
//! one.
//!
//! A data directory has an *incarnation*, drawn when it is created. Bootstrapping binds the name of
//! every founding member to an id and an incarnation, and this map is durable on a node before the
//! node sends it to others. So a founding member that returns with an empty or corrupt disk has
//! another incarnation and can never act under its old id again: it joins as a learner with a new
//! id. That is why all founding members must be up once at the same time.
//!
//! A directory with any trace of a member never bootstraps a cluster, over any number of starts:
//! next to the remains of an old cluster a new one would look like the old one without its data.
//! `docs/internals/formats/identity.md` describes the rule.

pub mod bootstrap;
pub(crate) mod join_certificate;

use crate::Shared;
use base::feature_level;
use base::files::sync_dir;
use base::member::Member;
use base::types::{CONTROL_GROUP, ClusterOrigin, Incarnation, Index, Term};
use bootstrap::{ClusterIdentity, find_cluster};
use host::BOOTSTRAP_POSITION;
use host::datadir::{
    DataLoss, Dirs, FORMAT, IdentityFile, Volumes, abandon_member_data, check_format, check_layout,
    find_lost_entries, find_member_traces, move_former_groups, read_identity_file, record_member,
    rename_foreign_snapshots, write_identity_file,
};
use host::groups::log as groups_log;
use host::log_writer::{founding_records, wal_options};
use host::recovered_log::{
    ControlLog, continues_snapshot, is_whole, last_index, missing_snapshot_reason, term_at,
};
use manager_api::Request;
use prost::Message;
use raft::eraftpb::ConfState;
use rand_core::Rng;
use replica::raft::Log;
use rt::{Event, IoThread};
use state::Genesis;
use state::command::{Command, Limits, Op};
use store::{Store, snapshot};
use tokio::sync::mpsc;
use transport::{Identity, Inbound};
use wal::{GroupLog, Record, Wal};

/// Why the startup ended without a running node.
pub(crate) enum StartupAborted {
    /// The node was asked to stop.
    Stopped(String),
    /// The node cannot start.
    Failed(String),
}

impl From<String> for StartupAborted {
    fn from(reason: String) -> Self {
        StartupAborted::Failed(reason)
    }
}

/// Everything that the replica needs to start.
pub(crate) struct StartupState {
    pub identity: Identity,
    pub data: RecoveredData,
    /// I/O thread of the log.
    pub(crate) wal_thread: IoThread,
    /// I/O thread of the store.
    pub(crate) store_thread: IoThread,
}

/// How this node became a member; stored in the genesis record of the log.
#[derive(Clone, PartialEq, Message)]
pub(super) struct BootstrapRecord {
    /// Members at that time.
    #[prost(message, repeated, tag = "1")]
    pub(super) members: Vec<Member>,
    /// True if this node joined an existing cluster.
    #[prost(bool, tag = "2")]
    pub(super) joined: bool,
    /// When the cluster was bootstrapped, by the wall clock of a founding member, milliseconds
    /// since the Unix epoch; zero if unknown.
    #[prost(uint64, tag = "3")]
    pub(super) created_ms: u64,
    /// Names of the founding members.
    #[prost(string, repeated, tag = "4")]
    pub(super) created_by: Vec<String>,
    /// Format of the data directory.
    #[prost(uint32, tag = "5")]
    pub(super) format: u32,
    /// Whether the cluster has required authentication from its first entry on.
    #[prost(bool, tag = "6")]
    pub(super) requires_auth: bool,
}

impl BootstrapRecord {
    /// When and by whom the cluster was bootstrapped, if known.
    fn origin(&self) -> Option<ClusterOrigin> {
        (self.created_ms != 0).then(|| ClusterOrigin {
            at_ms: self.created_ms,
            by: self.created_by.clone(),
            requires_auth: self.requires_auth,
        })
    }
}

/// An opened data directory.
enum OpenedDir {
    /// It belongs to a member.
    Existing(Box<MemberData>),
    /// It belongs to no member yet.
    New {
        /// Incarnation of the directory.
        incarnation: Incarnation,
        /// Why a directory that had data is treated as new.
        lost: Option<String>,
    },
}

/// Data of a member.
pub struct MemberData {
    /// The log on disk.
    pub wal: Wal,
    /// Contents of the log.
    pub recovered: wal::Recovered,
    /// First record of the log: the member's identity.
    pub genesis: wal::Genesis,
}

/// Runs the startup; returns everything that the replica needs.
pub(crate) async fn start_up(
    shared: &Shared,
    requests: &mut mpsc::Receiver<Request>,
    inbox: &mut mpsc::Receiver<Inbound>,
) -> Result<StartupState, StartupAborted> {
    let wal_thread = shared.host.env.io_threads.open("wal");
    let store_thread = shared.host.env.io_threads.open("store");
    let dirs = Dirs::new(&shared.host.config.data_dir);
    let fresh_incarnation = Incarnation(shared.host.env.rngs.stream("incarnation").next_u64() | 1);
    let options = wal_options(&shared.host.knobs);
    let closed = |closed: rt::io_thread::Closed| closed.to_string();
    let mut opened = {
        let (dirs, name) = (dirs.clone(), shared.host.config.name.clone());
        let alone = is_single_node(&shared.host.config);
        let level_max = shared.host.knobs.feature_level_max;
        // Far more than the store keeps only in memory, so that it needs no earlier entries.
        let tail_bytes = shared.host.knobs.snapshot_log_bytes * 2;
        wal_thread
            .run(move || {
                host::datadir::level::check(&dirs, level_max)?;
                open(&dirs, &name, options, tail_bytes, fresh_incarnation, alone)
            })
            .await
    }
    .map_err(closed)??;
    loop {
        let known = match opened {
            OpenedDir::Existing(known) => known,
            OpenedDir::New { incarnation, lost } => {
                let identity = find_cluster(shared, incarnation, lost, requests, inbox).await?;
                let (dirs, name) = (dirs.clone(), shared.host.config.name.clone());
                let founds = (!identity.joined).then(|| Event::ClusterCreated {
                    cluster: identity.cluster,
                    by: identity.origin.by.clone(),
                });
                let settled = wal_thread
                    .run(move || {
                        let first = BOOTSTRAP_POSITION;
                        persist_identity(&dirs, &name, options, incarnation, &identity, first)
                    })
                    .await;
                let settled = settled.map_err(closed)??;
                if let Some(founds) = founds {
                    shared.host.env.journal.record(founds);
                }
                Box::new(settled)
            }
        };
        let member = (&known.genesis).into();
        let build = {
            let (dirs, knobs) = (dirs.clone(), shared.host.knobs.clone());
            let journal = shared.host.env.journal.clone();
            store_thread
                .run(move || recover(&dirs, &knobs, *known, &journal))
                .await
        };
        match build.map_err(closed)? {
            Ok(data) => {
                let identity = data.publish_identity(shared);
                return Ok(StartupState {
                    identity,
                    data,
                    wal_thread,
                    store_thread,
                });
            }
            Err(RecoveryError::Failed(reason)) => return Err(StartupAborted::Failed(reason)),
            Err(RecoveryError::Lost(reason)) if is_single_node(&shared.host.config) => {
                return Err(format!("{reason}; {NO_OTHER_MEMBER}").into());
            }
            // A log without a snapshot is not enough to restore the state: the node continues like
            // one whose log is corrupt. A directory of a new incarnation has no state to lose, so
            // this happens only once.
            Err(RecoveryError::Lost(reason)) => {
                let (dirs, name) = (dirs.clone(), shared.host.config.name.clone());
                let loss = DataLoss {
                    reason,
                    member: Some(member),
                    has_log: true,
                };
                let given_up = wal_thread
                    .run(move || abandon_member_data(&dirs, &name, fresh_incarnation, &loss))
                    .await;
                opened = OpenedDir::New {
                    incarnation: fresh_incarnation,
                    lost: Some(given_up.map_err(closed)??),
                };
            }
        }
    }
}

/// Advice for a node that has lost its data and has no other member to get it from.
const NO_OTHER_MEMBER: &str = "no other member is configured that could restore this node's data: restore the data directory from a \
    backup, or, if members were added later, list them in cluster.members; to start a new cluster, empty the directory";

/// True if the configuration lists no other node.
fn is_single_node(config: &base::config::Config) -> bool {
    config
        .cluster
        .members
        .iter()
        .all(|member| member.name == config.name)
}

/// Why the state could not be restored.
pub enum RecoveryError {
    /// The state is lost on this node; other members have it.
    Lost(String),
    /// Another failure: a retry may help.
    Failed(String),
}

impl RecoveryError {
    pub fn reason(self) -> String {
        match self {
            RecoveryError::Lost(reason) | RecoveryError::Failed(reason) => reason,
        }
    }
}

impl From<String> for RecoveryError {
    fn from(reason: String) -> Self {
        RecoveryError::Failed(reason)
    }
}

/// Opens the directory and checks whether it is complete. Corrupt data is moved aside, never used.
fn open(
    dirs: &Dirs,
    name: &str,
    options: wal::Options,
    tail_bytes: u64,
    fresh_incarnation: Incarnation,
    alone: bool,
) -> Result<OpenedDir, String> {
    check_layout(dirs)?;
    let file = read_identity_file(dirs)?;
    let unusable_log = file.as_ref().and_then(|file| file.unusable_log);
    snapshot::prepare(&dirs.snapshots).map_err(|error| error.to_string())?;
    check_owner(dirs, name, file.as_ref())?;
    let opened = Wal::open_with_tail(&dirs.wal, options, CONTROL_GROUP, tail_bytes);
    sync_dir(&dirs.root).map_err(|error| format!("syncing {}: {error}", dirs.root.display()))?;
    let loss = match opened {
        Ok((wal, recovered)) => match checked_genesis(dirs, &recovered)? {
            Some(genesis) if unusable_log != Some(genesis.incarnation) => {
                check_log_owner(dirs, name, file.as_ref(), &genesis)?;
                // A bootstrap that was interrupted left a log, but this file was not updated.
                record_member(dirs, name, &genesis)?;
                return Ok(OpenedDir::Existing(Box::new(MemberData {
                    wal,
                    recovered,
                    genesis,
                })));
            }
            Some(genesis) => Some(DataLoss {
                reason: (file.as_ref().and_then(IdentityFile::lost))
                    .unwrap_or("the log is missing entries that this node had acknowledged")
                    .to_owned(),
                member: Some((&genesis).into()),
                has_log: true,
            }),
            None => find_member_traces(dirs, file.as_ref())?,
        },
        Err(wal::Error::Corrupt(damaged)) => Some(DataLoss {
            reason: format!("the log is corrupt: {}", damaged.damage),
            member: damaged.genesis().map(Into::into),
            has_log: true,
        }),
        Err(other) => return Err(other.to_string()),
    };
    // Keep an incarnation under which the directory has never belonged to a member: a leader that
    // is about to admit this node identifies it by that.
    let kept = file
        .and_then(|file| file.unused_incarnation())
        .filter(|_| loss.as_ref().is_none_or(|loss| !loss.has_log));
    let incarnation = kept.unwrap_or(fresh_incarnation);
    let lost = match loss {
        Some(loss) if alone => return Err(format!("{}; {NO_OTHER_MEMBER}", loss.reason)),
        Some(loss) => Some(abandon_member_data(dirs, name, incarnation, &loss)?),
        None => {
            write_identity_file(dirs, &IdentityFile::fresh(name, incarnation))?;
            None
        }
    };
    Ok(OpenedDir::New { incarnation, lost })
}

/// The log's genesis record, if it has one. Its format counts if `identity.json` is missing.
pub fn checked_genesis(
    dirs: &Dirs,
    recovered: &wal::Recovered,
) -> Result<Option<wal::Genesis>, String> {
    let Some(genesis) = recovered.genesis.clone() else {
        return Ok(None);
    };
    if genesis.extra.is_empty() {
        return Err(format!(
            "{} contains the partition log, which belongs in {}: check the mounts; nothing was \
             changed",
            dirs.wal.display(),
            dirs.groups_log.display()
        ));
    }
    let record = BootstrapRecord::decode(genesis.extra.clone());
    check_format(dirs, record.map_err(|error| error.to_string())?.format)?;
    Ok(Some(genesis))
}

/// Rejects a directory that belongs to a node with another name. A directory without a readable
/// name is accepted.
fn check_owner(dirs: &Dirs, name: &str, file: Option<&IdentityFile>) -> Result<(), String> {
    let found = file.map(|file| file.name.as_str());
    match found.filter(|found| !found.is_empty() && *found != name) {
        None => Ok(()),
        Some(other) => Err(format!(
            "the data directory {} belongs to a node called '{other}', not '{name}': check name and data_dir",
            dirs.root.display()
        )),
    }
}

/// Rejects the log of another node or cluster. As its member, this node would replace the store
/// and the partitions of its own.
fn check_log_owner(
    dirs: &Dirs,
    name: &str,
    file: Option<&IdentityFile>,
    genesis: &wal::Genesis,
) -> Result<(), String> {
    // With the same incarnation, the node has joined and ended before it updated the file.
    let former = file.filter(|file| file.incarnation != genesis.incarnation);
    let cluster = former.and_then(IdentityFile::member).map(|own| own.cluster);
    let owner = match (recorded_name(genesis), cluster) {
        (Some(other), _) if other != name => format!("a node called '{other}', not '{name}'"),
        (_, Some(own)) if own != genesis.cluster_id => {
            format!("cluster {}, not {own}", genesis.cluster_id)
        }
        _ => return Ok(()),
    };
    Err(format!(
        "the log in {} belongs to {owner}: check name, data_dir and what is mounted there; nothing was changed",
        dirs.wal.display()
    ))
}

/// The name under which the member of `genesis` bootstrapped or joined.
fn recorded_name(genesis: &wal::Genesis) -> Option<String> {
    let founding = BootstrapRecord::decode(genesis.extra.clone()).ok()?;
    let mut members = founding.members.into_iter();
    let own = members.find(|member| member.id == genesis.node_id.0)?;
    Some(own.name)
}

/// Makes the new identity durable: from now on the directory belongs to a member. The log of a
/// member that did not join begins after `first`.
pub fn persist_identity(
    dirs: &Dirs,
    name: &str,
    options: wal::Options,
    incarnation: Incarnation,
    identity: &ClusterIdentity,
    first: (Index, Term),
) -> Result<MemberData, String> {
    let to_text = |error: wal::Error| error.to_string();
    if identity.joined {
        move_former_groups(dirs, incarnation)?;
    }
    // A store without a log is that of a former member. Next to the new log it would look like one
    // with entries that this log has lost.
    Store::destroy(&dirs.store).map_err(|error| error.to_string())?;
    let (mut wal, _) = Wal::open(&dirs.wal, options).map_err(to_text)?;
    sync_dir(&dirs.root).map_err(|error| format!("syncing {}: {error}", dirs.root.display()))?;
    let founding = BootstrapRecord {
        members: identity.members.clone(),
        joined: identity.joined,
        created_ms: identity.origin.at_ms,
        created_by: identity.origin.by.clone(),
        format: FORMAT,
        requires_auth: identity.origin.requires_auth,
    };
    let genesis = wal::Genesis {
        cluster_id: identity.cluster,
        node_id: identity.id,
        incarnation,
        extra: founding.encode_to_vec().into(),
    };
    let mut records = vec![Record::Genesis(genesis.clone())];
    if !identity.joined {
        records.extend(founding_records(CONTROL_GROUP, first.0, first.1));
    }
    wal.append_and_sync(&records).map_err(to_text)?;
    drop(wal);
    record_member(dirs, name, &genesis)?;
    let (wal, recovered) = Wal::open(&dirs.wal, options).map_err(to_text)?;
    Ok(MemberData {
        wal,
        recovered,
        genesis,
    })
}

/// The restored data of a member.
pub struct RecoveredData {
    /// The log on disk.
    pub(crate) wal: Wal,
    /// Whether the data directory has a log for other groups.
    pub(crate) has_groups_log: bool,
    pub(crate) volumes: Volumes,
    /// The log of the control group as Raft reads it.
    pub log: Log,
    /// The applied state.
    pub store: Store,
    /// Last entry in `store`.
    pub applied: Index,
    /// The member's identity.
    genesis: wal::Genesis,
    /// How the node became a member.
    founding: BootstrapRecord,
    /// Members in the state, or at the time of the bootstrap if there is no state.
    pub(crate) members: Vec<Member>,
    /// Id of the next new member.
    pub(crate) next_id: u64,
    /// Term at startup.
    pub(crate) term: Term,
}

/// Opens the state, or rebuilds it from the newest snapshot; then builds the log after it.
pub fn recover(
    dirs: &Dirs,
    knobs: &base::knobs::Knobs,
    known: MemberData,
    journal: &rt::Journal,
) -> Result<RecoveredData, RecoveryError> {
    let MemberData {
        wal,
        mut recovered,
        genesis,
    } = known;
    journal.record(Event::Recovered {
        detail: recovered.verdict.to_string(),
    });
    let founding =
        BootstrapRecord::decode(genesis.extra.clone()).map_err(|error| error.to_string())?;
    rename_foreign_snapshots(dirs, &genesis, journal)?;
    let mut log = ControlLog {
        wal: &wal,
        group: recovered.groups.remove(&CONTROL_GROUP).unwrap_or_default(),
        skipped: recovered.skipped,
    };
    let store = open_store(dirs, knobs, &genesis, &founding, &mut log, journal)?;
    let to_text = |error: base::view::Error| error.to_string();
    let position = base::view::applied(&store)
        .map_err(to_text)?
        .unwrap_or_default();
    let meta = state::meta(&store).map_err(to_text)?;
    let members = match &meta {
        Some(_) => state::members(&store).map_err(to_text)?,
        None => founding.members.clone(),
    };
    let conf = meta
        .as_ref()
        .map_or_else(ConfState::default, |meta| meta.conf.clone());
    let term = log.group.hard_state.unwrap_or_default().term;
    let applied = (Index(position.index), Term(position.term));
    let log = log.build(applied, conf);

    // The identity file lacks the level if it was corrupted.
    let level = meta.as_ref().map_or(feature_level::MIN, state::Meta::level);
    if level < feature_level::MIN && !raises_level(&log, applied.0) {
        let what = format!("the data directory {}", dirs.root.display());
        host::datadir::level::check_state(&what, level, knobs.feature_level_max)
            .map_err(|error| excuse(&store, error.to_string()))?;
    }
    host::datadir::level::record(&dirs.store, level)
        .map_err(|error| excuse(&store, error.to_string()))?;

    // A node that has joined and has no state yet must accept a leader that joined later, or it
    // never gets a state.
    let newest = founding.members.iter().map(|member| member.id).max();
    let next_id = meta.map_or(newest.unwrap_or(0) + 1, |meta| meta.next_node_id);
    Ok(RecoveredData {
        wal,
        has_groups_log: groups_log::is_used(dirs),
        volumes: Volumes::find(dirs).map_err(|error| excuse(&store, error))?,
        log,
        store,
        applied: applied.0,
        genesis,
        founding,
        members,
        next_id,
        term,
    })
}

/// Whether an entry after `applied` raises the feature level to one that this version runs.
fn raises_level(log: &Log, applied: Index) -> bool {
    let indexes = applied.0 + 1..=log.last().0.0;
    indexes
        .filter_map(|index| log.entry(Index(index)))
        .filter_map(|entry| Command::decode(entry.data.clone()).ok()?.op)
        .any(|op| match op {
            Op::RaiseLevel(raise) => !raise.dry_run && raise.level >= feature_level::MIN,
            _ => false,
        })
}

/// The start fails for a `reason` that is not corruption of `store`, so it does not count against
/// it.
fn excuse(store: &Store, reason: String) -> RecoveryError {
    drop(store.discard_start_attempt()); // The first error is the one to return.
    RecoveryError::Failed(reason)
}

/// Opens the store at its last flush, or fills a new one from the newest intact snapshot that the
/// log continues. Without such a snapshot the old store stays.
fn open_store(
    dirs: &Dirs,
    knobs: &base::knobs::Knobs,
    genesis: &wal::Genesis,
    founding: &BootstrapRecord,
    log: &mut ControlLog<'_>,
    journal: &rt::Journal,
) -> Result<Store, RecoveryError> {
    let (mark, last) = (
        log.group.snapshot.unwrap_or_default(),
        last_index(&log.group),
    );
    let reason = match Store::open(&dirs.store, knobs) {
        Ok(store) => {
            let applied = base::view::applied(&store)
                .ok()
                .flatten()
                .unwrap_or_default();
            let lost = log
                .load_from(Index(applied.index))
                .and_then(|()| find_lost_entries(dirs, &store, genesis, &log.group));
            if let Some(reason) = lost.map_err(|error| excuse(&store, error))? {
                return Err(RecoveryError::Lost(reason));
            }
            match check_store(&store, genesis, &log.group, last) {
                Ok(()) => return Ok(store),
                Err(reason) => reason,
            }
        }
        Err(error @ store::Error::Unusable { .. }) => error.to_string(),
        // The store may be intact: another version wrote it, or the disk is full.
        Err(error) => return Err(RecoveryError::Failed(error.to_string())),
    };
    // A new node has no state to lose.
    if last > BOOTSTRAP_POSITION.0 {
        journal.record(Event::StoreRebuilt { reason });
    }
    log.load_from(Index(0))?;
    let group = &log.group;
    let create = || Store::create(&dirs.store, knobs).map_err(|error| error.to_string());
    if mark.index == Index(0) {
        return Ok(create()?);
    }
    let mut bad = Vec::new();
    let mut found = None;
    for file in snapshot::list(&dirs.snapshots).map_err(|error| error.to_string())? {
        let filled = match file.meta {
            // It could not be read when the others were renamed.
            Ok(meta) if meta.cluster_id != genesis.cluster_id => continue,
            Ok(meta) => match term_at(group, meta.index) {
                None if continues_snapshot(group, meta.index, meta.term) => {
                    load_snapshot(dirs, knobs, &file.path)
                }
                // The log does not continue this snapshot.
                None => continue,
                Some(term) if term != meta.term => {
                    let (index, term) = (meta.index, meta.term);
                    let file = file.path.display();
                    let reason = format!(
                        "{file} is not used: entry {index} in the log is not of term {term}"
                    );
                    journal.record(Event::StoreRebuilt { reason });
                    continue;
                }
                Some(_) => load_snapshot(dirs, knobs, &file.path),
            },
            Err(error) => Err(error),
        };
        match filled {
            Ok(store) => {
                found = Some(store);
                break;
            }
            Err(error) if error.is_file_corrupt() => {
                let reason = error.to_string();
                journal.record(Event::StoreRebuilt { reason });
                bad.push(file.path);
            }
            // The file may be intact: a full disk or a lack of memory is no reason to give up a
            // member's data.
            Err(error) => return Err(RecoveryError::Failed(error.to_string())),
        }
    }
    if found.is_none() && is_whole(group) && !founding.joined {
        let first = Genesis {
            cluster_id: genesis.cluster_id,
            members: founding.members.clone(),
            limits: shared_limits(),
            position: BOOTSTRAP_POSITION,
        };
        let level = bootstrap::initial_level(first.cluster_id, &first.members);
        let store = create()?;
        // Without the flush, a crash would leave an empty store, which would be created again.
        let written = store.write(state::genesis_at_level(&first, level));
        let flushed = written.and_then(|()| store.flush());
        flushed.map_err(|error| error.to_string())?;
        found = Some(store);
    }
    let Some(store) = found else {
        return Err(RecoveryError::Lost(missing_snapshot_reason(group)));
    };
    // Otherwise they would count as kept snapshots.
    for path in &bad {
        snapshot::discard(path).map_err(|error| error.to_string())?;
    }
    Ok(store)
}

/// Creates a new store from a snapshot. The snapshot is verified to its end before the old store is
/// removed, which may be the last copy of the state.
fn load_snapshot(
    dirs: &Dirs,
    knobs: &base::knobs::Knobs,
    path: &std::path::Path,
) -> Result<Store, snapshot::Error> {
    snapshot::verify(path)?;
    let store = Store::create(&dirs.store, knobs)?;
    snapshot::load(path, &store)?;
    Ok(store)
}

/// Limits that every founding member writes identically. Only an entry changes them.
///
/// These numbers must never change: a member that rebuilds its state from the whole log would get
/// another state than the others. So they are not the defaults of the knobs.
fn shared_limits() -> Limits {
    Limits {
        sessions_max: 10_000,
        history_revisions: 1_000_000_000,
    }
}

/// Checks whether an opened store belongs to this log, which ends at `last`.
fn check_store(
    store: &Store,
    genesis: &wal::Genesis,
    group: &GroupLog,
    last: Index,
) -> Result<(), String> {
    let to_text = |error: base::view::Error| error.to_string();
    let mark = group.snapshot.unwrap_or_default().index;
    let Some(meta) = state::meta(store).map_err(to_text)? else {
        return if mark == Index(0) {
            Ok(())
        } else {
            Err("the store is empty".to_owned())
        };
    };
    if meta.cluster_id != genesis.cluster_id.0 {
        return Err("the store belongs to another cluster".to_owned());
    }
    let applied = base::view::applied(store)
        .map_err(to_text)?
        .unwrap_or_default();
    if term_at(group, Index(applied.index)) != Some(Term(applied.term)) {
        return Err(format!(
            "the store is at entry {} of term {}, which is not in the log with entries {mark} to {last}",
            applied.index, applied.term
        ));
    }
    Ok(())
}

impl RecoveredData {
    /// The founding members, for nodes that probe this one.
    pub(crate) fn founders(&self) -> Vec<Member> {
        if self.founding.joined {
            Vec::new()
        } else {
            self.founding.members.clone()
        }
    }

    /// Publishes the node's identity to the listeners, and returns it.
    fn publish_identity(&self, shared: &Shared) -> Identity {
        let identity = Identity {
            cluster_id: self.genesis.cluster_id,
            id: self.genesis.node_id,
            incarnation: self.genesis.incarnation,
            name: shared.host.config.name.clone(),
        };
        shared.peer_policy.set_identity(identity.clone());
        let origin = self.founding.origin();
        shared.status.send_modify(|status| status.created = origin);
        identity
    }
}

#[cfg(test)]
mod tests;
