//! Checkers for invariants that must hold in every run.
//!
//! [`raft`] checks the journals of all nodes, event by event; [`leadership`] checks that there is a
//! leader whenever there could be one; [`durable_logs`] reads what is durable, and [`durability`]
//! compares it with the messages that [`frames`] reads from the network; [`refusals`] checks
//! refused connections; [`untrusted`] checks that members which have lost entries do not vote;
//! [`fleet`] checks the managers' state of services, tasks and workers. The checkers of the
//! clients' history (durability, linearizability, sessions, watches, staleness) and of task
//! processes are in `workloads`, and run when the run has ended.

pub mod checks;
pub mod durability;
pub mod durable_logs;
pub(crate) mod failover;
pub mod fleet;
pub mod frames;
pub mod health;
pub(crate) mod idle;
pub mod leader_watch;
pub mod leadership;
pub mod majority;
pub mod polls;
pub mod raft;
pub mod refusals;
pub mod untrusted;
pub(crate) mod webhooks;
