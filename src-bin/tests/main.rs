//! Tests of the program `seaworthy`, with real processes.
//!
//! They are one test program, because each further one would be compiled and linked on its own.
//! They run side by side, so each takes its ports from `test_ports`.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::disallowed_macros,
    clippy::unwrap_used,
    reason = "these tests run the program as the operating system does"
)]

mod backup;
mod backup_topics;
mod common;
mod evidence;
mod fleet;
mod identity;
mod kill_nine;
mod left_behind;
mod mishaps;
mod open_files;
mod orderly;
mod program;
mod releases;
mod shim;
mod sites;
mod traffic;
mod units;
mod upgrade;
mod workers;
