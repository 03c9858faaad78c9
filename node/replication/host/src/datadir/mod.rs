//! The data directory: its parts, the member it belongs to, and changes that survive a power loss
//! at any point.
//!
//! All functions block: they run on I/O threads. Only one process at a time uses a directory;
//! corrupt data is moved aside for inspection, never removed.

pub mod conflict;
#[cfg(any(test, feature = "testing"))]
pub mod faults;
mod identity_file;
pub mod level;
mod quarantine;
mod volumes;

pub use identity_file::{
    DirState, FORMAT, IdentityError, IdentityFile, MemberRef, check_format, read_identity_file,
    record_groups_log, record_member, write_identity_file,
};
pub use quarantine::{former_data, move_former_groups, rename_foreign_snapshots};
pub use volumes::{Volumes, check_layout};

use crate::Shared;
use crate::recovered_log::{last_index, term_at};
use base::files::sync_dir;
use base::types::{GroupId, Incarnation, Index, Term};
use std::path::{Path, PathBuf};
use store::{Store, snapshot};
use transport::Identity;

/// Paths in the data directory.
#[derive(Clone)]
pub struct Dirs {
    pub wal: PathBuf,
    pub snapshots: PathBuf,
    pub store: PathBuf,
    /// A directory for each group except the control group.
    pub groups: PathBuf,
    /// The log of these groups.
    pub groups_log: PathBuf,
    /// See [`IdentityFile`].
    pub identity: PathBuf,
    /// The data directory itself.
    pub root: PathBuf,
    #[cfg(any(test, feature = "testing"))]
    pub faults: faults::Faults,
}

/// One change of the directory while a member's data is given up. Tests interrupt each of them.
#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    CreateDir(&'a Path),
    Rename(&'a Path, &'a Path),
    SyncDir(&'a Path),
    /// Replaces a JSON file, durably.
    Replace(&'a Path, &'a [u8]),
}

impl Step<'_> {
    #[expect(
        clippy::disallowed_methods,
        reason = "runs on an I/O thread, inside the data directory"
    )]
    fn run(self) -> std::io::Result<()> {
        match self {
            Step::CreateDir(dir) => std::fs::create_dir_all(dir),
            Step::Rename(from, to) => std::fs::rename(from, to),
            Step::SyncDir(dir) => sync_dir(dir),
            Step::Replace(file, bytes) => {
                base::files::replace(file, &file.with_extension("json.new"), bytes)
            }
        }
    }
}

impl Dirs {
    pub fn new(root: &Path) -> Self {
        Dirs {
            wal: root.join("wal"),
            snapshots: root.join("snapshots"),
            store: root.join("store"),
            groups: root.join("groups"),
            groups_log: root.join("groups/log"),
            identity: root.join("identity.json"),
            root: root.to_owned(),
            #[cfg(any(test, feature = "testing"))]
            faults: faults::Faults::default(),
        }
    }

    /// Runs `steps` in order, up to the first error.
    fn run(&self, steps: &[Step<'_>]) -> std::io::Result<()> {
        #[cfg(any(test, feature = "testing"))]
        let run = |step| self.faults.run(step);
        #[cfg(not(any(test, feature = "testing")))]
        let run = Step::run;
        steps.iter().copied().try_for_each(run)
    }

    /// The directory of `group`, which is not the control group.
    pub fn of_group(&self, group: GroupId) -> PathBuf {
        self.groups.join(group.0.to_string())
    }

    /// The snapshots of `group`, which is not the control group.
    pub fn snapshots_of(&self, group: GroupId) -> PathBuf {
        self.of_group(group).join("snapshots")
    }
}

/// An exclusive lock on a data directory.
pub struct DirLock {
    /// The operating system releases the lock when the process ends, however it ends.
    #[expect(
        clippy::disallowed_types,
        reason = "a lock that is released when the process ends"
    )]
    _locked: std::fs::File,
}

/// Creates and locks the data directory. Two processes with one log would overwrite each other's
/// acknowledged entries.
pub async fn lock_data_dir(shared: &Shared) -> Result<DirLock, String> {
    let root = shared.config.data_dir.clone();
    let claimed = shared
        .env
        .io_threads
        .open("claim")
        .run(move || lock_dir(&root))
        .await;
    claimed.map_err(|closed| closed.to_string())?
}

#[expect(
    clippy::disallowed_types,
    reason = "runs on an I/O thread, inside the data directory"
)]
pub fn lock_dir(root: &Path) -> Result<DirLock, String> {
    let shown = root.display();
    let io = |error: std::io::Error| format!("the data directory {shown} cannot be used: {error}");
    create_dir_durably(root).map_err(io)?;
    // An earlier start may have ended between the creation and its sync. A parent that this user
    // cannot sync is not one in which the node has created the directory.
    if let Some(parent) = root.parent().filter(|parent| parent.is_dir())
        && let Err(error) = sync_dir(parent)
    {
        tracing::debug!(dir = %shown, %error, "cannot sync the parent of the data directory");
    }
    if let Err(error) = base::permissions::restrict_to_owner(root, is_own_file) {
        tracing::warn!(dir = %shown, %error, "other users on this machine may be able to read the data directory: set its mode to 0700");
    }
    let file = std::fs::OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(root.join("lock"))
        .map_err(io)?;
    match file.try_lock() {
        Ok(()) => Ok(DirLock { _locked: file }),
        Err(std::fs::TryLockError::WouldBlock) => Err(format!(
            "the data directory {shown} is in use by another process: stop that process first"
        )),
        Err(std::fs::TryLockError::Error(error)) => Err(io(error)),
    }
}

/// Removes the files of `group`, whose removal is durable in the log. Can be repeated.
#[expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread, inside the data directory"
)]
pub(crate) fn remove_group_files(dirs: &Dirs, group: GroupId) -> Result<(), String> {
    let dir = dirs.of_group(group);
    let describe_error = |error: std::io::Error| format!("removing {}: {error}", dir.display());
    if !dir.exists() {
        return Ok(());
    }
    std::fs::remove_dir_all(&dir).map_err(describe_error)?;
    sync_dir(&dirs.groups).map_err(describe_error)
}

/// The file in the data directory that says what a forced recovery may have lost.
pub const RECOVERY_FILE: &str = "recovery.json";
/// The file with the alerts that a manager has sent while it could not write to the log.
pub const ALERTS_FILE: &str = "alerts.json";

/// Prefix of the directories that hold corrupt data.
const QUARANTINE_PREFIX: &str = "damaged-";

/// Whether a name in a data directory is the node's own. Other files in the directory must stay as
/// they are.
fn is_own_file(name: &str) -> bool {
    let parts = [
        "wal",
        "snapshots",
        "store",
        "groups",
        "identity.json",
        "identity.json.new",
        "lock",
        RECOVERY_FILE,
        "recovery.new",
        ALERTS_FILE,
        "alerts.new",
        "backup-temp",
    ];
    let keys = [secrets::keyfile::NAME, identity::credentials_file::NAME];
    parts.contains(&name)
        || name.starts_with(QUARANTINE_PREFIX)
        || keys.iter().any(|key| name.starts_with(key))
        || is_file_system_entry(name)
}

/// Whether a name is no sign of use, because every new file system has it.
fn is_file_system_entry(name: &str) -> bool {
    name == "lost+found"
}

/// Why a member's data cannot be used.
pub struct DataLoss {
    /// The cause, for people.
    pub reason: String,
    /// The member that the data belonged to, if known.
    pub member: Option<MemberRef>,
    /// True if there is a log to move aside.
    pub has_log: bool,
}

/// Looks for signs that a directory without a log belonged to a member; none for a new directory.
/// Any sign counts: a new cluster next to the remains of an old one would silently end the old one.
pub fn find_member_traces(
    dirs: &Dirs,
    file: Option<&IdentityFile>,
) -> Result<Option<DataLoss>, String> {
    let loss = |reason: String, member| DataLoss {
        reason,
        member,
        has_log: false,
    };
    if let Some(file) = file.filter(|file| file.state != DirState::New) {
        let gone =
            "the log of this member is missing: its data directory was emptied, at least in part";
        let reason = file.lost().unwrap_or(gone).to_owned();
        return Ok(Some(loss(reason, file.member())));
    }
    let mut found = entry_names(&dirs.root)?.into_iter();
    if let Some(name) = found.find(|name| name.starts_with(QUARANTINE_PREFIX)) {
        let reason = format!("there is no log, but {name} contains the data of a member");
        return Ok(Some(loss(reason, None)));
    }
    if let Some(name) = entry_names(&dirs.snapshots)?.first() {
        let whose = snapshot::read_meta(&dirs.snapshots.join(name));
        let whose = whose.map_or_else(
            |_| "a snapshot".to_owned(),
            |meta| format!("a snapshot of cluster {}", meta.cluster_id),
        );
        let reason = format!("there is no log, but {whose}: snapshots/{name}");
        return Ok(Some(loss(reason, None)));
    }
    if !entry_names(&dirs.store)?.is_empty() {
        let reason = "there is no log, but a store with a member's state".to_owned();
        return Ok(Some(loss(reason, None)));
    }
    // It may be a volume of its own, and all that is left.
    let mut groups = entry_names(&dirs.groups)?.into_iter();
    // An empty directory may be a mount point.
    let is_empty =
        |name: &str| entry_names(&dirs.groups.join(name)).is_ok_and(|in_it| in_it.is_empty());
    let found = groups.find(|name| !name.starts_with(QUARANTINE_PREFIX) && !is_empty(name));
    Ok(found.map(|name| {
        let reason = format!("there is no log, but the partitions of a member: groups/{name}");
        loss(reason, None)
    }))
}

/// Gives up a member's data: the directory gets the new `incarnation`, with which it can only
/// join. This is recorded first, so that it survives a crash.
pub fn abandon_member_data(
    dirs: &Dirs,
    name: &str,
    incarnation: Incarnation,
    loss: &DataLoss,
) -> Result<String, String> {
    let before = read_identity_file(dirs)?;
    let known = before.as_ref().and_then(IdentityFile::lost);
    let reason = match loss.member {
        Some(member) if known != Some(loss.reason.as_str()) => {
            let MemberRef { cluster, id } = member;
            format!("{} (it was member {id} of cluster {cluster})", loss.reason)
        }
        _ => loss.reason.clone(),
    };
    let state = DirState::Lost {
        member: loss.member,
        reason: reason.clone(),
    };
    identity_file::update(dirs, |before| {
        Some(IdentityFile::after(before, name, incarnation, state))
    })?;
    let moved = if loss.has_log {
        quarantine::begin(dirs, incarnation)
    } else {
        quarantine::finish(dirs, incarnation)
    };
    moved.map_err(|error| format!("moving corrupt data aside: {error}"))?;
    Ok(reason)
}

/// Looks for entries that `store` contains and `log` has lost. Only durable entries are applied:
/// this node has acknowledged them, and must not vote with this log. Records that, and returns the
/// reason.
pub fn find_lost_entries(
    dirs: &Dirs,
    store: &Store,
    genesis: &wal::Genesis,
    log: &wal::GroupLog,
) -> Result<Option<String>, String> {
    let applied = base::view::applied(store).map_err(|error| error.to_string())?;
    let applied = applied.unwrap_or_default();
    let (term, applied, last) = (Term(applied.term), Index(applied.index), last_index(log));
    // The log has lost the batch that replaced this entry.
    let stale = term_at(log, applied).filter(|found| *found != term);
    let is_own = store.belongs_to(genesis.cluster_id);
    if (applied <= last && stale.is_none()) || !is_own.map_err(|error| error.to_string())? {
        return Ok(None);
    }
    let found = match stale {
        Some(stale) => {
            format!("has entry {applied} of term {stale}, not of the applied term {term}")
        }
        None => format!("ends at entry {last}, but this node has applied entry {applied}"),
    };
    let reason = format!("the log {found}: the disk lost entries after a sync");
    let me = Identity {
        cluster_id: genesis.cluster_id,
        id: genesis.node_id,
        incarnation: genesis.incarnation,
        name: read_identity_file(dirs)?.map_or_else(String::new, |file| file.name),
    };
    mark_log_unusable(dirs, &me, &reason)?;
    Ok(Some(reason))
}

/// Records that the log of `me` must never be used again, although it looks intact. If the record
/// cannot be written, moves the log aside: a member without a log does not vote either.
pub fn mark_log_unusable(dirs: &Dirs, me: &Identity, reason: &str) -> Result<(), String> {
    let incarnation = me.incarnation;
    let state = DirState::Lost {
        member: Some(me.into()),
        reason: reason.to_owned(),
    };
    let recorded = identity_file::update(dirs, |before| {
        let mut file = IdentityFile::after(before, &me.name, incarnation, state);
        file.unusable_log = Some(incarnation);
        Some(file)
    });
    let Err(error) = recorded.map_err(String::from) else {
        return Ok(());
    };
    let aside = dirs
        .root
        .join(format!("{QUARANTINE_PREFIX}log-{incarnation}"));
    let moved = dirs.run(&[Step::Rename(&dirs.wal, &aside), Step::SyncDir(&dirs.root)]);
    moved.map_err(|other| format!("{error}; moving the log aside: {other}"))
}

/// Names in a directory, sorted, without those that every new file system has; empty if there is no
/// directory.
#[expect(
    clippy::disallowed_methods,
    reason = "runs on the log's I/O thread, inside the data directory"
)]
pub fn entry_names(dir: &Path) -> Result<Vec<String>, String> {
    let describe_error = |error: std::io::Error| format!("reading {}: {error}", dir.display());
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(describe_error(error)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(describe_error)?.file_name();
        names.push(name.to_string_lossy().into_owned());
    }
    names.retain(|name| !is_file_system_entry(name));
    names.sort_unstable();
    Ok(names)
}

/// Creates a directory and its missing parents, and makes each name durable: if a power loss
/// removes the name of the data directory, everything in it is lost, even if it was synced.
#[expect(clippy::disallowed_methods, reason = "runs in jobs of the I/O thread")]
pub fn create_dir_durably(path: &Path) -> std::io::Result<()> {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => return Ok(()),
        // A disk that fails does not mean that the directory is missing.
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        create_dir_durably(parent)?;
    }
    match std::fs::create_dir(path) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    sync_dir(parent.unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by seed 20100 of `power-loss-in-election`, where the error was that of a lost disk.
    #[test]
    fn a_directory_that_cannot_be_examined_is_not_taken_for_missing() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("loop");
        std::os::unix::fs::symlink(&link, &link).unwrap();
        assert!(create_dir_durably(&link).is_err());
        create_dir_durably(&dir.path().join("a/b")).unwrap();
        assert!(dir.path().join("a/b").is_dir());
    }

    #[test]
    fn an_unfinished_report_of_a_recovery_is_an_own_file() {
        let temporary = Path::new(RECOVERY_FILE).with_extension("new");
        assert!(is_own_file(temporary.to_str().unwrap()));
    }
}
