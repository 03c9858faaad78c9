//! The build that counts edges: which commands need it, and how this program switches to it.
#![expect(
    clippy::disallowed_macros,
    reason = "starts another build of this program"
)]

use crate::edges;
use anyhow::{Result, bail};
use std::process::ExitCode;

/// Set in a process that was started as the counting build.
const COUNTING: &str = "STORM_COUNTING";

/// Switches to the build that counts edges if it is `needed` and this is another one; returns its
/// exit code.
pub(crate) fn switch_if_needed(needed: bool) -> Result<Option<ExitCode>> {
    if !needed || edges::is_counting() {
        return Ok(None);
    }
    if std::env::var_os(COUNTING).is_some() {
        bail!(
            "the build for `coverage` does not count edges of the node: see sim/launch/count-edges"
        );
    }
    eprintln!(
        "building a storm that counts edges in target/edges; this takes minutes if sources have changed"
    );
    let args = std::env::args_os().skip(1);
    Ok(Some(sim_launch::exec_counting(args, &[(COUNTING, "1")])))
}
