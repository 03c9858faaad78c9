//! The proxy of a worker: accepts connections on published ports and forwards them to healthy
//! tasks.
//!
//! ```text
//!   Table (from the worker) --> Proxy::run --> one listener for each published port
//!                                                  |  accepts
//!                                                  v
//!   Pool (pure): which task is next? <------- a connection: connect, forward, end
//! ```
//!
//! - New connections go only to tasks in the newest [`Table`]. Existing ones stay with their task
//!   until it closes them. So a task is taken out of the table first and stopped a little later.
//! - If a task cannot be reached, the connection tries the next one. Nothing was sent yet, so the
//!   client does not notice. If no task can be reached, the connection waits for one.
//! - A task whose machine does not answer is left within a second (`probe`), and then tried last.
//! - Connections with a machine that stays silent are reset ([`links`]). If only the link to it is
//!   cut, new ones go through a third worker ([`relay`]).
//! - When one side stops sending, the other side learns that, and can still send.
//!
//! - The limits of a service ([`service::traffic`]) hold for the connections of this proxy.
//!
//! Reading order: [`table`], what the proxy knows. The pure machines: [`pool`], the choice of a
//! task, with [`breaker`], [`outlier`], [`retry`] and [`share`]; [`shed`], [`rate`] and [`gate`],
//! the limits of a service. [`callers`] counts who calls a service. Then `listener`, the ports;
//! [`admission`], the wait for a place; `connection`, the life of one connection, with
//! `response_time`. For HTTP: `http_routes`, `http2_routes` and `http2_bridge`, with
//! `http_headers`, `metered` and `tls` with `acme`. [`tunnel`] leads to the containers of other
//! workers. `routing` checks which tasks an alias leads to.
//!
//! `upstream` shares idle HTTP/1 connections between clients.
//!
//! [`forwarding`] decides which names bypass the proxy.
//!
//! `balancer` and [`proxy_protocol`] serve an external load balancer. [`machine_probe`] answers the
//! probes of other machines.
//!
//! `measured` follows each call for [`outcomes`]: whether the policy of its service lets it in, its
//! latency, and the error budget, with `sliding`.
//!
//! The proxy knows neither workers nor managers, so it can be a process of its own (crate
//! `bridge`). It uses only the runtime interface ([`rt`]).
//!
//! Caveats: only TCP. Tasks see the address of the proxy. If a task resets its connection, the
//! client sees an ordinary end.

mod acme;
mod addresses;
pub mod admission;
mod balancer;
pub mod breaker;
mod builtin;
pub mod callers;
mod connection;
mod copy;
pub mod forwarding;
pub mod gate;
mod http2_bridge;
mod http2_routes;
mod http_headers;
mod http_routes;
pub mod links;
mod listener;
pub mod machine_probe;
mod measured;
mod metered;
pub mod outcomes;
pub mod outlier;
pub mod pool;
mod probe;
pub mod proxy_protocol;
pub mod rate;
pub mod relay;
mod response_time;
pub mod retry;
mod routing;
pub mod share;
pub mod shed;
mod sliding;
pub mod table;
mod tls;
pub mod tunnel;
mod upstream;

pub use addresses::{AddressGuard, Addresses};
pub use connection::allowed_ips;
pub use listener::{Limits, Proxy};
pub use table::{Backend, Named, Service, Stage, Table, WorkerState};
pub use tls::Certificate;

#[cfg(test)]
mod balancer_tests;
#[cfg(test)]
mod http2_tests;
#[cfg(test)]
mod http_tests;
#[cfg(test)]
mod probe_tests;
#[cfg(test)]
mod resilience_tests;
#[cfg(test)]
mod tests;
