//! Everything that makes or reads many runs of the crate `sim`: the commands of `storm`.
//!
//! Reading order:
//! - `cli`: the commands. `runner`: a process for each run; `seccomp` keeps it from real files.
//! - `sweep`: which runs, and their summary. `huge_pages` makes a long one faster.
//! - `explore`: a search for failures; `shrink`, `inevitability`, `save`: what follows one.
//! - `coverage`, `planted`, `mutants`: the strength of the simulator itself.
//! - `handbook`: measurements for the operator's handbook. `replay_page`: one run as a page.
//! - `rehearse`: a user's own cluster in outages.
//! - `arch`: what differs between x86-64 and aarch64.
#![cfg(madsim)]

mod arch;
pub mod cli;
pub mod coverage;
mod edge_build;
pub mod edges;
pub mod explore;
pub mod file;
pub mod handbook;
mod history_command;
mod huge_pages;
pub mod inevitability;
mod metrics_command;
pub mod mutants;
mod plan_command;
pub mod planted;
pub mod rehearse;
mod replay_command;
pub mod replay_page;
pub mod runner;
pub mod save;
pub mod seccomp;
pub mod shrink;
pub mod sweep;
