//! Creates a new cluster from the state of another one: from the snapshot in a backup, or from the
//! best data directory after the loss of a majority.
//!
//! The new cluster has one voter, this machine. The other members in its configuration start with
//! empty data directories, copy the state and become voters. The cluster has a new id, so members
//! and workers of the old one are refused, whatever they still have. [`state::restart`] says which
//! numbers continue.
//!
//! Reading order: `procedures`, both from beginning to end; [`begin_from_snapshot`], here, with
//! `replay` for the archived log; `recover` and `source`, the best data directory; `unfinished`.
//!
//! Functions that are not async block: call them on an I/O thread. The data directory becomes
//! usable with the last write. After an interrupted restore, no manager starts from it.

mod procedures;
mod recover;
mod replay;
mod source;
mod unfinished;

pub use backup::restored::{Created, Replayed};
pub use procedures::{FromBackup, from_backup, from_backup_with_former, from_directories};
pub use recover::{RecoverySource, compare};
use replay::Replay;
pub use unfinished::Unfinished;

use access::{AuthMode, Holder};
use backup::fetched::Until;
use base::config::Config;
use base::knobs::Knobs;
use base::member::Member;
use base::types::{CONTROL_GROUP, ClusterId, ClusterOrigin, Incarnation, NodeId};
use control::startup::bootstrap::ClusterIdentity;
use host::datadir::{DirLock, Dirs, entry_names, find_member_traces, lock_dir, read_identity_file};
use raft::eraftpb::Entry;
use rand_core::Rng;
use secrets::keyfile;
use secrets::seal::{DataKey, KEY_BYTES, SealContext, seal_for};
use state::{Gaps, Restart, Restarted};
use std::path::Path;
use store::{Store, snapshot};
use zeroize::Zeroizing;

/// The new cluster.
pub struct NewCluster<'a, R: Rng> {
    /// Configuration of its first member. The data directory must not exist or be empty.
    pub config: &'a Config,
    pub knobs: &'a Knobs,
    /// Wall clock, milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The data key of the old cluster's secrets. None: their values are lost.
    pub data_key: Option<DataKey>,
    /// Whether workers of the old cluster may register at once.
    pub adopts_workers: bool,
    pub rng: R,
}

/// How errors name the source of a restore.
const BACKUP: &str = "the backup";

/// The archived log after a backup.
pub struct ArchivedLog<'a> {
    /// Its parts, in order: consecutive entries.
    pub parts: &'a mut dyn Iterator<Item = Result<Vec<Entry>, String>>,
    pub end: Until,
}

/// Begins a cluster from a verified snapshot file, and the log after it.
pub fn begin_from_snapshot<R: Rng>(
    file: &Path,
    log: ArchivedLog<'_>,
    new: NewCluster<'_, R>,
) -> Result<(Unfinished, Replayed), String> {
    let meta = snapshot::read_meta(file).map_err(|error| error.to_string())?;
    check_replayable(BACKUP, meta.feature_level, new.knobs)?;
    let dirs = Dirs::new(&new.config.data_dir);
    let lock = claim(&dirs)?;
    let store = Store::create(&dirs.store, new.knobs).map_err(|error| error.to_string())?;
    let replayed = snapshot::load(file, &store)
        .map_err(|error| error.to_string())
        .and_then(|_| replay(&store, log, &new));
    match replayed {
        Ok(replayed) => Ok((begin(dirs, lock, store, new, None)?, replayed)),
        Err(error) => {
            drop(store);
            Store::destroy(&dirs.store).map_err(|error| error.to_string())?;
            Err(error)
        }
    }
}

/// Applies the archived log to the state of a backup.
fn replay<R: Rng>(
    store: &Store,
    log: ArchivedLog<'_>,
    new: &NewCluster<'_, R>,
) -> Result<Replayed, String> {
    let data_key = || {
        let cluster = state::ClusterState::load(store).map_err(|error| error.to_string())?;
        Ok::<u64, String>(cluster.access.keyring.id)
    };
    let (before, end) = (data_key()?, log.end);
    let mut replay = Replay::new(store, new.knobs.feature_level_max, end)?;
    for entries in log.parts {
        replay.apply(entries?.iter())?;
        if replay.done.is_at_end {
            break;
        }
    }
    if let Some(last) = end.entry.filter(|_| !replay.done.is_at_end) {
        let applied = base::view::applied(store).map_err(|error| error.to_string())?;
        let applied = applied.map_or(0, |position| position.index);
        if applied < last.0 {
            return Err(format!(
                "the archived log ends with entry {applied}, before entry {last}"
            ));
        }
    }
    check_level(BACKUP, store, new.knobs)?;
    if new.data_key.is_some() && data_key()? != before {
        return Err(
            "the secrets data key was rotated after this backup, so the backup's key cannot \
             decrypt them: restore to an earlier time with --to-time, use a newer backup, or \
             discard the values with --without-secrets"
                .to_owned(),
        );
    }
    Ok(replay.done)
}

/// Locks the new data directory. Refuses one that has been used.
fn claim(dirs: &Dirs) -> Result<DirLock, String> {
    let lock = lock_dir(&dirs.root)?;
    host::datadir::check_layout(dirs)?;
    let file = read_identity_file(dirs)?;
    let shown = dirs.root.display();
    let advice = format!("move it away first, for example: mv {shown} {shown}.old");
    // Empty ones may be mount points.
    let logs = [entry_names(&dirs.wal)?, entry_names(&dirs.groups)?];
    if logs.iter().any(|names| !names.is_empty()) || file.is_some() {
        return Err(format!("the data directory {shown} is in use: {advice}"));
    }
    match find_member_traces(dirs, None)? {
        Some(traces) => Err(format!(
            "the data directory {shown} is not empty ({}): {advice}",
            traces.reason
        )),
        None => Ok(lock),
    }
}

/// Root restores data for managers that run as another user.
fn chown_to_dir_owner(dir: &Path) -> Result<(), String> {
    let given = base::permissions::chown_to_dir_owner(dir);
    given.map_err(|error| {
        format!(
            "cannot change the owner of files in {}: {error}",
            dir.display()
        )
    })
}

/// Refuses a state that this version does not read completely.
fn check_replayable(what: &str, level: u32, knobs: &Knobs) -> Result<(), String> {
    let checked = host::datadir::level::check_replayable(what, level, knobs.feature_level_max);
    checked.map_err(|error| error.to_string())
}

/// Refuses a state whose feature level is still too low after its log was applied.
fn check_level(what: &str, store: &Store, knobs: &Knobs) -> Result<(), String> {
    let meta = state::meta(store).map_err(|error| error.to_string())?;
    let level = meta.ok_or("it has no state")?.level();
    let checked = host::datadir::level::check_state(what, level, knobs.feature_level_max);
    checked.map_err(|error| error.to_string())
}

/// Changes the state in `store` to that of a new cluster, and writes it for the first member.
fn begin<R: Rng>(
    dirs: Dirs,
    lock: DirLock,
    store: Store,
    mut new: NewCluster<'_, R>,
    recovery: Option<String>,
) -> Result<Unfinished, String> {
    let describe_error = |error: base::view::Error| error.to_string();
    let cluster = ClusterId(new.rng.next_u64() | 1);
    let incarnation = Incarnation(new.rng.next_u64() | 1);
    let gaps = Gaps::new(|| new.rng.next_u64());
    let first = state::first_member_after(&store, gaps).map_err(describe_error)?;
    let data_key = match &new.data_key {
        Some(key) => Some(share_for(&dirs, first, key, &mut new.rng)?),
        None => None,
    };
    let before = state::ClusterState::load(&store).map_err(describe_error)?;
    let restart = Restart {
        cluster_id: cluster,
        gaps,
        members: members(new.config, incarnation),
        time_ms: new.now_ms,
        data_key,
        adopts_workers: new.adopts_workers,
        recovery,
    };
    let Restarted {
        writes,
        position,
        members,
        from,
    } = state::restart(&store, restart).map_err(describe_error)?;
    store.write(writes).map_err(|error| error.to_string())?;
    snapshot::prepare(&dirs.snapshots)
        .and_then(|()| {
            let view = store.view();
            snapshot::write(&dirs.snapshots, CONTROL_GROUP, new.now_ms, &view, 0)
        })
        .map_err(|error| error.to_string())?;
    let state = state::ClusterState::load(&store).map_err(describe_error)?;
    let meta = state::meta(&store).map_err(describe_error)?;
    let (keys, level) = meta.map_or((0, 1), |meta| (meta.keys, meta.level()));
    let valid = state.access.api_keys.values();
    let valid = valid.filter(|key| !key.is_expired_or_revoked(new.now_ms));
    let valid = valid.map(|key| (key.id.clone(), key.user.to_string()));
    // The manager loads the snapshot when it starts.
    drop(store);

    let identity = ClusterIdentity {
        cluster,
        id: first,
        members: members.clone(),
        joined: false,
        origin: ClusterOrigin {
            at_ms: new.now_ms,
            by: vec![new.config.name.clone()],
            requires_auth: state.access.settings.mode == AuthMode::Required,
        },
    };
    let created = Created {
        cluster,
        position,
        members,
        keys,
        secrets: (state.fleet.secrets.len(), new.data_key.is_some()),
        auth: state.access.settings.mode,
        api_keys: valid.collect(),
        from,
    };
    Ok(Unfinished {
        created,
        streams: state.streams.clone(),
        former: before,
        dirs,
        identity,
        incarnation,
        level,
        options: host::log_writer::wal_options(new.knobs),
        _lock: lock,
    })
}

/// The first member's share of the data key. Creates its key file.
fn share_for(
    dirs: &Dirs,
    member: NodeId,
    key: &DataKey,
    rng: &mut impl Rng,
) -> Result<Holder, String> {
    let mut fresh = Zeroizing::new([0; KEY_BYTES]);
    rng.fill_bytes(&mut *fresh);
    let pair = keyfile::open_or_create(&dirs.root, &fresh)?;
    let context = SealContext::Share { node: member.0 };
    let share = seal_for(pair.public(), key.bytes(), context, rng);
    Ok(Holder {
        public_key: pair.public(),
        share: Some(share.ok_or("the new private key is not usable")?),
        has_certificate: false,
    })
}

/// The members in the configuration, this one first. The others are expected to join.
fn members(config: &Config, incarnation: Incarnation) -> Vec<Member> {
    let me = config.as_member();
    let others = config.cluster.members.iter();
    let others = others.filter(|member| member.name != config.name).cloned();
    let member = |member: base::config::MemberConfig| Member {
        name: member.name,
        peer: member.peer,
        http: member.http,
        ..Member::default()
    };
    let first = Member {
        incarnation: incarnation.0,
        ..member(me)
    };
    std::iter::once(first).chain(others.map(member)).collect()
}

#[cfg(test)]
mod tests;
