//! Marks a log that has committed entries which its group lacks.
//!
//! That happens when another machine is restored from a snapshot of its disk, and forms a quorum
//! with one that lags. This log is then moved aside like a corrupt one, but it is the only one with
//! the lost writes. The marker is a file in its directory, so it moves and is deleted with the log.

use super::{Dirs, QUARANTINE_PREFIX, entry_names};
use std::path::{Path, PathBuf};

const NAME: &str = "conflict";

/// A failure is only logged, because the log must be given up in any case.
pub fn mark(log_dir: &Path, reason: &str) {
    let file = log_dir.join(NAME);
    let text = format!("{reason}\n");
    if let Err(error) = base::files::replace(&file, &file.with_extension("new"), text.as_bytes()) {
        tracing::warn!(file = %file.display(), %error, "cannot record a conflict of logs");
    }
}

pub fn is_marked(log_dir: &Path) -> std::io::Result<bool> {
    log_dir.join(NAME).try_exists()
}

/// A `damaged-N` directory of a manager whose log is marked.
pub fn find(dirs: &Dirs) -> Result<Option<PathBuf>, String> {
    // A log on a volume of its own is moved aside within that volume.
    for (parent, log) in [(&dirs.root, "wal"), (&dirs.wal, "")] {
        for name in entry_names(parent)? {
            let aside = parent.join(&name);
            if name.starts_with(QUARANTINE_PREFIX) && is_marked(&aside.join(log)).unwrap_or(false) {
                return Ok(Some(aside));
            }
        }
    }
    Ok(None)
}
