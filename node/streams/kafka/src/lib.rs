//! The Kafka protocol: a server that answers Kafka's own clients from a [`Broker`].
//!
//! # Reading order
//!
//! 1. [`broker`]: what the server needs of the broker behind it.
//! 2. [`apis`]: the requests and versions that are answered. [`messages`]: their fields; the code
//!    that reads and writes them follows from these lists. [`wire`]: encoding.
//! 3. [`request`]: the header of a request, and the way to its handler. `handlers`: one function
//!    for each kind of request. `decompressor`: compressed batches.
//! 4. [`server`]: connections, their order and their limits.
//! 5. `login` with `sasl`: how a connection begins. [`access`]: what it may do. `quotas`: how fast.
//!
//! # Rules
//!
//! - Answers are in the order of the requests. Several `Produce` requests of a connection are in
//!   progress at once; every other request begins when those before it are answered.
//! - `acks=1` and `acks=all` both mean durable on a majority.
//! - A request that cannot be read closes its connection. Every other error is a code in the
//!   answer.
//! - The memory for requests and answers has a bound, for each connection and for all.
//!
//! The messages are not those of the crate `kafka-protocol`: it allocates memory for the length
//! that a request claims, so four bytes end the process
//! (docs/internals/decisions/kafka-messages.md). The tests compare both.
//!
//! # What is left out
//!
//! Fetch sessions.

pub mod access;
pub mod apis;
pub mod broker;
mod decompressor;
mod handlers;
mod login;
pub mod messages;
mod quotas;
pub mod request;
mod sasl;
pub mod server;
#[cfg(test)]
mod tests;
pub mod verify;
pub mod wire;

pub use broker::Broker;
pub use server::{Limits, Server};
