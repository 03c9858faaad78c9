//! The build that counts edges: which commands need it, and how this program switches to it.
#![expect(
    clippy::disallowed_macros,
    reason = "starts another build of this program"
)]

use crate::edges;
use crate::processor::EDGE_PS;
use anyhow::{Result, bail};
use clap::Args;
use std::process::ExitCode;

/// Set in a process that was started as the counting build.
const COUNTING: &str = "STORM_COUNTING";

/// The option `--cpu` of commands that run seeds.
#[derive(Args)]
pub(crate) struct CpuArgs {
    /// Charge virtual time for work of managers and workers, PS picoseconds per control-flow edge.
    /// Uses an instrumented build
    #[arg(long, value_name = "PS", num_args = 0..=1, default_missing_value = default_price())]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    cpu: Option<u32>,
}

/// The default price as text.
fn default_price() -> &'static str {
    EDGE_PS.to_string().leak()
}

impl CpuArgs {
    /// Price of an edge, in picoseconds; 0 if work is free.
    pub(crate) fn edge_ps(&self) -> u32 {
        self.cpu.unwrap_or(0)
    }
}

/// Switches to the build that counts edges if it is `needed` and this is another one; returns its
/// exit code.
pub(crate) fn switch_if_needed(needed: bool) -> Result<Option<ExitCode>> {
    if !needed || edges::is_counting() {
        return Ok(None);
    }
    if std::env::var_os(COUNTING).is_some() {
        bail!(
            "the build for `--cpu` and `coverage` does not count edges of the node: see sim/launch/count-edges"
        );
    }
    eprintln!(
        "building a storm that counts edges in target/edges; this takes minutes if sources have changed"
    );
    let args = std::env::args_os().skip(1);
    Ok(Some(sim_launch::exec_counting(args, &[(COUNTING, "1")])))
}
