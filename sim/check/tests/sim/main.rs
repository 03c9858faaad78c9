//! Tests of the simulator: network, clocks and I/O threads as a program sees them, checkers, and
//! the handbook.
//!
//! Run: `RUSTFLAGS='--cfg madsim' cargo test -p sim-check --target-dir target/sim`. Without the cfg
//! there is nothing to test.
#![cfg(madsim)]
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "tests may fail anywhere, print, and start threads and processes around a simulation"
)]

mod behaviour;
mod branches;
mod clock;
mod coverage;
mod determinism;
mod faults;
mod fence;
mod files;
mod handbook;
mod http;
mod lane;
mod leadership;
mod monitoring;
mod mutants;
mod net;
mod plans;
mod planted;
mod polls;
mod rare;
mod rehearse;
mod support;
mod sweep;
mod untrusted;
