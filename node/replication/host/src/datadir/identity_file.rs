//! `identity.json`, the one record of who owns a data directory and in which state it is.
//!
//! The log decides who a node is. This file remembers what a missing log could not say: that there
//! was one. Without it, a member with an empty disk would look new, and vote a second time.

use super::{Dirs, Step};
use base::disk_error::is_unreadable;
use base::feature_level;
use base::format_version::refusal;
use base::types::{ClusterId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, PoisonError};
use transport::Identity;

/// Format of a data directory: of the commands in its log, of the records of its state, and of
/// `identity.json`.
pub const FORMAT: u32 = 4;

/// The incarnation in the place of a file that cannot be read.
const UNKNOWN: Incarnation = Incarnation(0);

/// Contents of `identity.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityFile {
    /// [`FORMAT`].
    format: u32,
    pub name: String,
    /// Incarnation of the log, or the one with which the directory asks to join.
    pub incarnation: Incarnation,
    pub state: DirState,
    /// Incarnation of a log that looks intact, but lacks entries that it had acknowledged: it must
    /// never be used again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unusable_log: Option<Incarnation>,
    /// The members that have had a log of other groups here. None of them may begin an empty one:
    /// it would forget its votes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups_logs: Vec<Incarnation>,
    /// Highest feature level of the data.
    pub feature_level: u32,
}

/// `New` never returns: a directory that has belonged to a member never bootstraps a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DirState {
    New,
    Member(MemberRef),
    /// Until the node joins again, or the log returns.
    Lost {
        member: Option<MemberRef>,
        reason: String,
    },
}

/// Id of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRef {
    pub cluster: ClusterId,
    pub id: NodeId,
}

impl From<&wal::Genesis> for MemberRef {
    fn from(genesis: &wal::Genesis) -> Self {
        MemberRef {
            cluster: genesis.cluster_id,
            id: genesis.node_id,
        }
    }
}

impl From<&Identity> for MemberRef {
    fn from(me: &Identity) -> Self {
        MemberRef {
            cluster: me.cluster_id,
            id: me.id,
        }
    }
}

impl IdentityFile {
    /// For a directory that has never belonged to a member.
    pub fn fresh(name: &str, incarnation: Incarnation) -> Self {
        IdentityFile {
            format: FORMAT,
            name: name.to_owned(),
            incarnation,
            state: DirState::New,
            unusable_log: None,
            groups_logs: Vec::new(),
            feature_level: feature_level::MIN,
        }
    }

    /// The file that follows `before`. It keeps what outlives an owner.
    pub(super) fn after(
        before: Option<IdentityFile>,
        name: &str,
        incarnation: Incarnation,
        state: DirState,
    ) -> Self {
        let before = before.unwrap_or_else(|| IdentityFile::fresh(name, incarnation));
        IdentityFile {
            name: name.to_owned(),
            incarnation,
            state,
            // A member that has no state yet must not be refused at its next start.
            feature_level: before.feature_level.max(feature_level::MIN),
            ..before
        }
    }

    /// The member that the directory belongs or belonged to, if known.
    pub fn member(&self) -> Option<MemberRef> {
        match self.state {
            DirState::New => None,
            DirState::Member(member) => Some(member),
            DirState::Lost { member, .. } => member,
        }
    }

    /// Why the member's data is lost, if it is.
    pub fn lost(&self) -> Option<&str> {
        match &self.state {
            DirState::Lost { reason, .. } => Some(reason),
            DirState::New | DirState::Member(_) => None,
        }
    }

    /// The incarnation in this file, if the node has never run as a member with it.
    pub fn unused_incarnation(&self) -> Option<Incarnation> {
        let is_used = matches!(self.state, DirState::Member(_))
            || self.unusable_log == Some(self.incarnation);
        (self.incarnation != UNKNOWN && !is_used).then_some(self.incarnation)
    }

    /// Whether `incarnation` may have had a log of other groups here.
    pub(crate) fn may_have_had_groups(&self, incarnation: Incarnation) -> bool {
        self.incarnation == UNKNOWN || self.groups_logs.contains(&incarnation)
    }
}

/// Records that the directory belongs to the member whose log begins with `genesis`.
pub fn record_member(dirs: &Dirs, name: &str, genesis: &wal::Genesis) -> Result<(), IdentityError> {
    let incarnation = genesis.incarnation;
    update(dirs, |before| {
        let is_forgotten = before
            .as_ref()
            .is_none_or(|file| file.incarnation == UNKNOWN);
        let mut file =
            IdentityFile::after(before, name, incarnation, DirState::Member(genesis.into()));
        // An empty directory may be the mount point of a volume that is missing.
        if is_forgotten && dirs.groups.exists() && !file.groups_logs.contains(&incarnation) {
            file.groups_logs.push(incarnation);
        }
        Some(file)
    })
}

/// Records that `me` has a log of other groups here. That log must be durable.
pub fn record_groups_log(dirs: &Dirs, me: &Identity) -> Result<(), IdentityError> {
    update(dirs, |before| {
        let member =
            || IdentityFile::after(None, &me.name, me.incarnation, DirState::Member(me.into()));
        let mut file = before.unwrap_or_else(member);
        if !file.groups_logs.contains(&me.incarnation) {
            file.groups_logs.push(me.incarnation);
        }
        Some(file)
    })
}

/// Replaces the file by the result of `change`, durably; none leaves it as it is.
pub(super) fn update(
    dirs: &Dirs,
    change: impl FnOnce(Option<IdentityFile>) -> Option<IdentityFile>,
) -> Result<(), IdentityError> {
    // Several I/O threads change the file. None may write back what it has read before another.
    static UPDATE: Mutex<()> = Mutex::new(());
    let _guard = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
    let before = read_identity_file(dirs)?;
    match change(before.clone()) {
        None => Ok(()),
        // An earlier attempt may have failed before its sync.
        file if file == before => base::files::sync_dir(&dirs.root)
            .map_err(|error| IdentityError::io("syncing", dirs, &error)),
        Some(file) => write_identity_file(dirs, &file),
    }
}

/// Refuses a data directory with another format.
pub fn check_format(dirs: &Dirs, found: u32) -> Result<(), String> {
    let data = format!("the data directory {}", dirs.root.display());
    match found {
        FORMAT => Ok(()),
        found => Err(refusal(&data, found, FORMAT)),
    }
}

/// What precedes and follows the 16 digits of the checksum at the end of `identity.json`.
const CHECKSUM_FIELD: (&str, &str) = (",\n  \"checksum\": \"", "\"\n}");

/// The text of `identity.json`: `fields`, and their checksum as the last field.
fn with_checksum(fields: &str) -> String {
    let (before, after) = CHECKSUM_FIELD;
    let checksum = xxhash_rust::xxh3::xxh3_64(fields.as_bytes());
    format!("{fields}{before}{checksum:016x}{after}")
}

/// False for a file without a checksum: its format says what it is.
fn has_wrong_checksum(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let parts = text.rsplit_once(CHECKSUM_FIELD.0);
    parts.is_some_and(|(fields, _)| with_checksum(fields) != text.trim_end())
}

/// The field of `identity.json` that is read first.
#[derive(serde::Deserialize)]
struct FormatField {
    format: u32,
}

/// Why `identity.json` was not read or written.
#[derive(Debug, PartialEq, Eq)]
pub struct IdentityError {
    pub why: String,
    /// Disk space, memory or file descriptors ran out.
    pub is_resource_exhausted: bool,
}

impl IdentityError {
    pub fn io(action: &str, dirs: &Dirs, error: &std::io::Error) -> Self {
        IdentityError {
            why: format!("{action} {}: {error}", dirs.identity.display()),
            is_resource_exhausted: base::disk_error::is_resource_exhausted(error),
        }
    }
}

impl From<IdentityError> for String {
    fn from(error: IdentityError) -> Self {
        error.why
    }
}

/// Reads `identity.json`. An unreadable file still shows that the directory was used. A file with
/// another format is an error.
#[expect(
    clippy::disallowed_methods,
    reason = "runs on the log's I/O thread, inside the data directory"
)]
pub fn read_identity_file(dirs: &Dirs) -> Result<Option<IdentityFile>, IdentityError> {
    let damaged = |why: &dyn std::fmt::Display| IdentityFile {
        state: DirState::Lost {
            member: None,
            reason: format!("there is no log, and identity.json cannot be read: {why}"),
        },
        ..IdentityFile::fresh("", UNKNOWN)
    };
    let bytes = match std::fs::read(&dirs.identity) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) if is_unreadable(&error) => return Ok(Some(damaged(&error))),
        Err(error) => return Err(IdentityError::io("reading", dirs, &error)),
    };
    if has_wrong_checksum(&bytes) {
        return Ok(Some(damaged(&"its checksum does not match")));
    }
    if let Ok(FormatField { format }) = serde_json::from_slice(&bytes) {
        let is_resource_exhausted = false;
        check_format(dirs, format).map_err(|why| IdentityError {
            why,
            is_resource_exhausted,
        })?;
    }
    let file = serde_json::from_slice(&bytes).unwrap_or_else(|error| damaged(&error));
    Ok(Some(file))
}

/// Writes `identity.json` atomically. Runs on the log's I/O thread.
pub fn write_identity_file(dirs: &Dirs, identity_file: &IdentityFile) -> Result<(), IdentityError> {
    let json = serde_json::to_string_pretty(identity_file).expect("the file is plain data");
    let text = with_checksum(json.strip_suffix("\n}").expect("it is an object"));
    dirs.run(&[Step::Replace(&dirs.identity, text.as_bytes())])
        .map_err(|error| IdentityError::io("writing", dirs, &error))
}
