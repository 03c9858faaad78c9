//! Keeps nodes from starting empty while the disk of their data directory is not mounted. A first
//! manager would create a new cluster there.
//!
//! The records must be on another disk: in `/etc` for the systemd units, otherwise with the user's
//! contexts.

use cli::Error;
use std::io;
use std::path::{Path, PathBuf};
use worker::files::mount_guard::{self, OWN_MOUNTS};

/// The first argument with which the units call [`check_for_unit`].
pub(crate) const CHECK_MOUNT: &str = "check-mount";
const UNIT_RECORDS: &str = "/etc/seaworthy/mounts";
/// In the namespace of a hardened unit, the data directory is always a mount point.
const SYSTEMD_MOUNTS: &str = "/proc/1/mounts";

pub(crate) fn check_for_unit(dir: &Path) -> io::Result<()> {
    mount_guard::verify(dir, Path::new(UNIT_RECORDS), SYSTEMD_MOUNTS)?;
    remember(dir, Path::new(UNIT_RECORDS), SYSTEMD_MOUNTS);
    Ok(())
}

/// For `init` and `join`, before they create anything in `dir`.
pub(crate) fn verify_machine(dir: &Path) -> Result<(), Error> {
    for records in user_records().into_iter().chain([UNIT_RECORDS.into()]) {
        for node in node_dirs(dir) {
            let verified = mount_guard::verify(&node, &records, OWN_MOUNTS);
            verified.map_err(|error| Error::local(error.to_string(), ""))?;
        }
    }
    Ok(())
}

/// For a machine that runs without systemd.
pub(crate) fn remember_machine(dir: &Path) {
    if let Some(records) = user_records() {
        for node in node_dirs(dir) {
            remember(&node, &records, OWN_MOUNTS);
        }
    }
}

/// A full or read-only system disk must not stop a node whose data is intact.
fn remember(dir: &Path, records: &Path, table: &str) {
    if let Err(error) = mount_guard::remember(dir, records, table) {
        let records = records.display();
        crate::print_error(&format!("warning: cannot write to {records}: {error}\n"));
    }
}

fn node_dirs(dir: &Path) -> [PathBuf; 2] {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    ["manager", "worker"].map(|role| dir.join(role))
}

fn user_records() -> Option<PathBuf> {
    Some(Path::new(&std::env::var_os("HOME")?).join(".config/seaworthy/mounts"))
}
