//! The worker runs the tasks assigned to it, with or without a connection to managers.
//!
//! `docs/reference/orchestration.md` states the guarantees; this page explains how the worker keeps
//! them.
//!
//! # Overview
//!
//! ```text
//!   managers                                   disk (one file, written on an I/O thread)
//!      |  registration, assignments, acks         ^  |
//!      v                                          |  v  at startup only
//!   agent: one loop, carries out effects ---- core::Worker ---- task::Task, one per task
//!      |                                       (pure)           (pure)
//!      v
//!   executor (processes, containers, simulated): prepare, start, signal, wait, check, list_running
//! ```
//!
//! Two pure state machines, one inside the other. [`task::Task`] is the life cycle of one task:
//! attempts, restarts, health, grace period, permit to run. [`core::Worker`] holds all tasks, the
//! assignments, the reports that managers have not acknowledged, and the lease. Each step takes an
//! input and the time and returns effects. The agent carries out the effects and feeds the results
//! back as inputs.
//!
//! # State and phase
//!
//! The state is what the worker reports to managers; it only moves forward. The phase is what the
//! worker does with the task's process; it repeats with each attempt:
//!
//! ```text
//!   Unprepared -> Preparing -> Waiting -> Launching -> Up -> Ending -> Done
//!       ^             |         ^  ^          |        |       |
//!       +--- retry ---+         |  +- failed -+        |       | unhealthy
//!                               +------ restart -------+-------+
//! ```
//!
//! # Order of effects
//!
//! A step returns its effects in the order in which they must be carried out, with at most one
//! `Persist`.
//!
//! 1. Signals come first and wait for nothing. A full disk must not keep a process alive whose
//!    lease ends. A signal that is lost in a crash is sent again, because its cause still holds.
//! 2. `Persist`: the value of [`Worker::saved`] becomes durable.
//! 3. Starts, then reports, then removals. The number of an attempt is durable before its process
//!    can exist, so a process found after a crash is either the newest attempt of its task or an
//!    orphan. A report number never stands for two different reports.
//!
//! If `Persist` fails, the agent retries it and holds back the effects behind it. Running tasks
//! continue, and the worker still takes inputs. A later successful `Persist` covers all earlier
//! ones.
//!
//! # Restart of the worker
//!
//! After a restart the worker reads its file, asks the executor for the processes that carry this
//! worker's marker, and passes both to [`Worker::resume`]. A process that matches the attempt on
//! disk (number and start time) is adopted without a restart. Every other process with the marker
//! is an orphan: the worker kills it, and starts no attempt of its task until it has ended. If the
//! executor cannot list the running processes, the worker starts nothing and retries.
//!
//! The worker has its own time ([`Worker::time_ms`]), which continues from the value on disk. So a
//! restart neither shortens a restart delay nor makes a short run look long.
//!
//! # Single writers and leases
//!
//! Of two tasks with the same single-writer volume, the second waits until the first has no
//! process. That needs no manager: no other worker has these files.
//!
//! A task of a service with `lease` runs only while it has a permit. The permit follows the
//! worker's lease. The lease counts from before the answered heartbeat was sent (`lease`), and it
//! is accepted only from managers whose assignments the worker has. The process is killed one
//! second before the lease ends. It is also tied to the worker's process and to the lease, which
//! watchdogs enforce ([`Executor::lease`](executor::Executor::lease)): a worker that is stopped or
//! hangs leaves no such process behind.
//!
//! # Reading order
//!
//! The state machines: [`task`], one task; [`core`], the worker; [`disk`], its file. Running tasks:
//! [`executor`], the interface; [`process`]; [`container`]; [`files`], their logs, volumes and
//! secrets. The program: [`config`]; `running`, start and stop; `agent`, the main loop;
//! `manager_client`, the connections to managers; `traffic`, the tasks behind published ports, for
//! the proxy (crate `proxy`); [`network`], the interface to the network of containers;
//! [`http_server`], its status and the routes for managers; `transfer`, archives of volumes;
//! [`image_cache`], which images stay; [`image_peers`], images from other workers;
//! [`tree`], the traversal of files that tasks control; [`floating_ip`], addresses that move;
//! `snapshot`, archives of one point in time; [`mounts`], replicated volumes.
//!
//! # Caveats
//!
//! - A worker with a full disk keeps its registration but cannot begin another one, because a
//!   registration names reports that are not written yet. If managers are unavailable at the same
//!   time, they mark the worker down when they return, until the disk has free space.
//! - A machine that is suspended does not enforce the end of a lease while it sleeps. A virtual
//!   machine whose clocks stop meanwhile does not even do so afterwards. Do not place tasks
//!   with a lease on machines that are suspended.
//! - A process that cannot be killed (uninterruptible sleep on a dead disk) outlives its lease. The
//!   task stays `stopping`, and its message says so.
//! - Each change writes the whole file: about a megabyte for 1,000 tasks. Changes that wait
//!   together should share a write.
//! - Local restarts are counted and reported one by one, but a report that replaces an older one
//!   hides the steps between.
//! - CPU and memory limits need writable cgroups; without them a task runs unlimited, with a
//!   warning in the log.
//! - The file holds each task's sealed secrets: large secrets of many tasks make each write slower.
//! - Logs are rotated by copy and truncate: lines written in between are lost ([`process`],
//!   `logs`).

mod agent;
pub mod container;
pub mod core;
pub mod disk;
pub mod executor;
pub mod files;
pub mod floating_ip;
pub mod http_server;
pub mod image_cache;
pub mod image_peers;
mod manager_client;
pub mod mounts;
pub mod network;
mod probes;
pub mod process;
mod running;
mod snapshot;
pub mod task;
mod traffic;
mod transfer;
pub mod tree;

pub use core::Worker;
pub use running::{RunningWorker, StartError, start, start_with_mounter};
pub use traffic::proxy_handle::ProxyHandle;
pub use transfer::unpack_volume;
pub use worker_protocol::config::{self, WorkerConfig};
#[cfg(test)]
mod tests;
