//! A benchmark of the orchestrator: mock workers that only pretend to run tasks, and clients that
//! create, update and remove services.
//!
//! Reading order: `run`, the phases and the cleanup; `worker`, one mock worker; `worker_pool`, the
//! state and counts shared by all workers; `clients`, many requests over a few connections;
//! `connection`, one connection; `report`, the results.
//!
//! Light workers speak the worker protocol over HTTP: registration with a token, a heartbeat every
//! second, long polls for assignments, reports. Each uses two connections, like a real worker. They
//! start no processes: a task is reported as running as soon as it is assigned, and as stopped as
//! soon as the manager requests it. So this measures managers and protocol, not an executor.
//!
//! A task counts as running when a manager has acknowledged its report, which happens after the
//! report was applied.
//!
//! The cluster must have no services: mock workers accept all tasks and would not run them. A
//! benchmark that is killed leaves its workers behind; they are marked down and can be removed with
//! `node rm`.

mod clients;
mod connection;
mod report;
mod run;
mod worker;
mod worker_pool;

pub use report::Report;
pub use run::{Options, run};
