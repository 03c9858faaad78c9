//! What a restore or a recovery has made, as plain data. The crate `restore` does the work and
//! needs the whole state machine; the command line prints these types, and needs none of it.

use access::AuthMode;
use base::member::Member;
use base::types::{ClusterId, Index, NodeId, Term};
use cluster_types::backup::RestoredFrom;
use std::path::PathBuf;
use stream::backup::{PartitionLoss, RestoredPartition};

/// Why no cluster was created.
#[derive(Debug)]
pub struct Error {
    pub message: String,
    /// What to do. May be empty.
    pub hint: &'static str,
}

/// A cluster that was created from the state of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    pub cluster: ClusterId,
    /// The first entry of the new log follows this one.
    pub position: (Index, Term),
    pub members: Vec<Member>,
    /// Number of keys in the key-value store.
    pub keys: u64,
    /// Number of secrets, and whether their values can be read.
    pub secrets: (usize, bool),
    /// Whether requests need permissions, as in the restored state.
    pub auth: AuthMode,
    /// API keys that are valid in the restored state, also if they were revoked later: ids and
    /// users.
    pub api_keys: Vec<(String, String)>,
    pub from: RestoredFrom,
}

/// Applied entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    pub entries: u64,
    /// Time of the last command, milliseconds since the Unix epoch; zero if unknown.
    pub last_ms: u64,
    /// Whether the end that was asked for was reached.
    pub is_at_end: bool,
}

/// What an operator asks of a recovery.
pub struct RecoveryOptions {
    /// Data directories of stopped managers.
    pub dirs: Vec<PathBuf>,
    /// Without this, the directories are only compared.
    pub creates_cluster: bool,
    pub accepts_loss: bool,
    /// The text that the new data directory keeps about the losses and the unusable replicas.
    pub record: fn(&Comparison, &Created, &[PartitionLoss], &[String]) -> String,
}

/// The data directories of a cluster, compared.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Usable directories, the best one first.
    pub candidates: Vec<Candidate>,
    /// Directories that cannot be used, with the reason.
    pub unusable: Vec<(PathBuf, String)>,
    /// Voters in the best log.
    pub voters: Vec<NodeId>,
    /// What may be lost of the control group; none with a majority.
    pub possible_loss: Option<PossibleLoss>,
}

/// A data directory that could continue the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub dir: PathBuf,
    pub cluster: ClusterId,
    /// Zero if it is unknown because of `damage`.
    pub member: NodeId,
    /// Term and index of the last entry.
    pub last: (Term, Index),
    /// Last entry that this member knows to be committed.
    pub committed: Index,
    /// Why its log is not intact. Such a directory is a candidate only if it is the best one.
    pub damage: Option<String>,
}

/// What a recovery without a majority may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PossibleLoss {
    /// Acknowledged writes after this entry may be missing.
    pub after: Index,
    /// Time of the last command up to that entry, milliseconds since the Unix epoch; zero if
    /// unknown.
    pub after_ms: u64,
    /// Number of later entries in the best log. They are applied, but may never have been
    /// committed.
    pub uncertain_entries: u64,
}

/// What became of the partitions in a recovery.
pub struct Recovered {
    /// None: the operator has not accepted the losses.
    pub cluster: Option<(Created, Vec<RestoredPartition>)>,
    pub losses: Vec<PartitionLoss>,
    /// Why replicas could not be used.
    pub unusable: Vec<String>,
    /// Where the new cluster has the record of its losses.
    pub record_file: PathBuf,
}
