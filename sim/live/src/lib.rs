//! Scenarios on real processes in real time, for `storm live`.
//!
//! Scenario files, clients, checks and expectations are the same as in simulation ([`scenarios`],
//! [`workloads`]). Nodes are `seaworthy server` and `seaworthy worker start` processes on loopback,
//! with their data in a directory of the run. Tasks are processes that behave like the simulated
//! ones. A live run answers two questions that a simulated run cannot. Do kernel, sockets, files
//! and threads keep what the simulated environment promises? And how long does everything take when
//! the processor has to compute, too?
//!
//! Reading order: [`plan`] draws a plan from a seed and refuses some scenarios, [`cluster`] manages
//! the processes, [`nemesis`] carries out the steps, [`run`] is a whole run, [`journal`] reads
//! nodes' logs, [`report`] is the output, [`cli`] the command line, [`clock`] the run's clock,
//! [`host`] the hardware. For workers: [`task`] is the process of a task,
//! [`process_recorder`] records those processes, [`proxy`] cuts workers off, [`observer`] polls the
//! managers, [`workers`] manages workers and services.
//!
//! Two live runs are never the same, so no test may compare them byte by byte. A live run does not
//! observe the inside of nodes, such as which disk has which entry. Only the simulation does.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::disallowed_macros,
    reason = "real processes, files, sockets and time are the point; nothing of this is ever compiled into the simulator"
)]

mod cli;
mod clock;
mod cluster;
mod host;
mod journal;
mod nemesis;
mod observer;
mod plan;
mod process_recorder;
mod proxy;
mod report;
mod run;
mod task;
mod workers;

pub use cli::main;
