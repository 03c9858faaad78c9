//! Deterministic simulator for Seaworthy clusters: one run, from its plan to its verdict.
//!
//! The production node runs unchanged on madsim's executor. This crate simulates the `rt::Env` that
//! it receives. Sweeps, the handbook and the CLI are in `sim-tools`.
//!
//! Reading order:
//! - `run`: the plan of a seed, the course of a run, and its ending.
//! - `env`: what a process gets, with the clocks, network and I/O threads of `sim-engine`.
//! - `cluster`: machines and their processes.
//! - `nemesis`: faults, and commands of operators.
//! - `keys`, `streams`, `stacks`, `api`, `recovery`: the workloads. `workers` and `traffic` are the
//!   tasks and proxies under them, and `access` has the credentials.
//! - `mounts`: replicated volumes under the workers.
//! - `machines`: the workload that adds, changes and replaces machines.
//! - `volumes`: storage processes and devices without a cluster.
//! - `procedure`: backups, restores, restarts and upgrades. `sites`: failovers between clusters.
//! - `trace` records a run, and `oracle` checks the nodes against their disks and each other.
//! - `availability`: clients that must be served while faults last.
//! - `planted`: bugs that the checkers must find. `rehearse`: a user's own cluster in an outage.
//!
//! Everything is `cfg(madsim)`: an ordinary build of the workspace compiles an empty crate. Nothing
//! here reads the real clock or entropy. Every random choice comes from a named stream of the seed,
//! never from madsim's own generator.
#![cfg(madsim)]

pub mod access;
pub mod api;
mod availability;
pub mod cluster;
pub mod env;
pub mod keys;
mod machines;
mod mounts;
pub mod nemesis;
pub mod oracle;
pub mod planted;
pub mod procedure;
mod recovery;
pub mod rehearse;
pub mod run;
pub mod sites;
mod stacks;
pub mod streams;
mod tenants;
pub mod trace;
pub mod traffic;
mod volumes;
pub mod workers;

pub use env::clock::SimClock;
pub use env::net::{NetConfig, Network};
pub use env::world::SimWorld;
