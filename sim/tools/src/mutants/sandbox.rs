//! The sandbox for mutated code: a mount namespace and a process namespace.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Set inside of the sandbox, to its writable directory.
const INSIDE: &str = "STORM_IN_SANDBOX";

/// Makes everything read-only except `$2`, then runs the remaining arguments. `$1`, the repository,
/// may be a mount of its own. Temporary files are in memory: unit tests sync thousands of them.
const SCRIPT: &str = r#"set -e
mount --rbind "$2" "$2"
mount --bind "$1" "$1"
mount -o remount,bind,ro "$1"
mount -o remount,bind,ro /
export TMPDIR="$2/tmp"
mkdir -p "$TMPDIR"
mount -t tmpfs tmpfs "$TMPDIR"
shift 2
exec "$@""#;

/// The writable directory, if this process is in the sandbox.
pub(super) fn inside() -> Option<PathBuf> {
    std::env::var_os(INSIDE).map(PathBuf::from)
}

/// Runs this program again in the sandbox; returns whether it succeeded.
pub(super) fn enter(root: &Path, dir: &Path) -> Result<bool> {
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    if !rustix::process::geteuid().is_root() {
        unshare.arg("--map-root-user");
    }
    unshare.args(["sh", "-c", SCRIPT, "sh"]).arg(root).arg(dir);
    unshare.arg(std::env::current_exe()?);
    unshare.args(std::env::args_os().skip(1)).env(INSIDE, dir);
    let status = unshare
        .status()
        .context("mutated code needs the sandbox of `unshare` (util-linux)")?;
    Ok(status.success())
}
