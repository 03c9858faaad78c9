//! Deterministic simulator for Seaworthy clusters: simulated hosts, workloads, faults and checks.
//!
//! The production node runs unchanged on madsim's executor. This crate simulates the
//! `rt::Env` that it receives.
//!
//! Reading order:
//! - `clock`, `net`, `io_thread`, `processor` with `edges`: the simulated environment; `world`
//!   combines them per host.
//! - `plan`: everything that a seed will do; `branch`: other random numbers from some time on.
//! - `cluster`, `groups`, `streams`, `workers`, `nemesis`, `operator`: managers, their groups, the
//!   clients of topics, workers, faults and operators' commands.
//! - `traffic`: callers, proxies, and tasks that answer requests.
//! - `access`: runs with certificates and API keys.
//! - `script`: an operator's steps. `procedure` has backups, restores, restarts and upgrades, and
//!   `sites` has failovers between two clusters.
//! - `monitoring`: reads the nodes' metrics, as Prometheus does.
//! - `trace`, `situations`, `key_history`, `leader_watch`, `polls`, `oracle`, `checks`, `health`,
//!   `majority`: recording and checks.
//! - `run`: one run; `report`: its result; `seccomp`: keeps a run away from real files; `runner`:
//!   many runs; `sweep`: which runs, and their summary.
//! - `explore`: a search for failures; `shrink`, `inevitability`, `save`: what follows one.
//! - `coverage`, `planted`, `mutants`: the strength of the simulator itself.
//! - `timeline`, `symptom`, `handbook`: the operator's handbook. `replay_page`: one run as a page.
//! - `rehearse`: a user's own cluster in outages.
//! - `cli`: the command line `storm`.
//!
//! Everything is `cfg(madsim)`: an ordinary build of the workspace compiles an empty crate. Nothing
//! here reads the real clock or entropy or starts a thread, except `runner`, which works outside of
//! runs. Every random choice comes from a named stream of the seed, never from madsim's own
//! generator.
#![cfg(madsim)]

pub mod access;
pub mod branch;
pub mod checks;
pub mod cli;
pub mod clock;
pub mod cluster;
mod configs;
pub mod coverage;
mod edge_build;
pub mod edges;
mod editors;
mod etcd_clients;
pub mod explore;
pub mod file;
pub mod groups;
pub mod handbook;
mod health;
pub mod inevitability;
pub mod io_thread;
pub mod join;
pub mod key_history;
pub mod leader_watch;
mod levels;
mod majority;
mod metrics_command;
pub mod monitoring;
pub mod mutants;
pub mod nemesis;
pub mod net;
pub mod objects;
pub mod operator;
pub mod oracle;
pub mod plan;
mod plan_command;
pub mod planted;
pub mod polls;
mod procedure;
pub mod rehearse;
mod replay_command;
pub mod replay_page;
pub mod report;
pub mod run;
pub mod runner;
pub mod save;
mod script;
pub mod seccomp;
pub mod shrink;
mod sites;
pub mod situations;
pub mod streams;
pub mod sweep;
pub mod symptom;
pub mod timeline;
mod timer;
pub mod trace;
pub mod traffic;
mod what_if;
pub mod workers;
pub mod world;

pub use clock::SimClock;
pub use net::{NetConfig, Network};
pub use world::SimWorld;

/// The simulator's allocator. A run makes some hundred thousand small allocations; the system
/// allocator took a fifth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
