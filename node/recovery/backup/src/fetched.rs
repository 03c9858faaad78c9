//! A backup on the local disk, with all that a restore needs.

use crate::Manifest;
use crate::private_dir::PrivateDir;
use crate::topics::StoredTopics;
use base::types::Index;
use secrets::seal::DataKey;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// A backup that was downloaded and verified.
#[derive(Clone)]
pub struct FetchedBackup {
    pub manifest: Manifest,
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// Files with the archived log after it, in order: encoded entries ([`crate::log`]).
    pub log: Vec<PathBuf>,
    /// Why the log ends early. An error for a restore that does not end before.
    pub gap: Option<String>,
    pub until: Until,
    /// The last entry of its cluster in any object of the storage, and its time in milliseconds.
    pub stored: (Index, u64),
    /// The last committed entry of its cluster, if that has responded.
    pub cluster_entry: Option<u64>,
    /// The chosen partitions. They are verified when they are read.
    pub topics: Arc<StoredTopics>,
    /// The data key of the secrets; none if the backup has none or the operator gave it up.
    pub data_key: Option<DataKey>,
    /// Hold the files.
    pub dirs: Vec<Arc<PrivateDir>>,
}

/// Where a restore ends; by default after the last archived entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Until {
    /// The last entry to apply.
    pub entry: Option<Index>,
    /// No command after this time is applied, by the clocks of the leaders, milliseconds since the
    /// Unix epoch.
    pub time_ms: Option<u64>,
}

impl fmt::Debug for FetchedBackup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "FetchedBackup({})", self.manifest.object_name())
    }
}
