//! Clients of streams, which speak Kafka's protocol as other people's clients do.
//!
//! [`client`] has the connections, [`producer`], [`fetch`], [`member`] and [`admin`] what clients
//! do. Everything that they send and see goes to the [`history`], which [`check::streams`] judges.
//! [`finish`] reads the partitions at the end. [`transactional`] and [`committed`] write and read
//! transactions, in a topic of their own. [`load`] has clients that only some scenarios have, and
//! [`measures`] what scenarios expect.
//!
//! The messages are those of the crate `kafka`. Its tests compare them with `kafka-protocol`.
//!
//! [`check::streams`]: crate::check::streams

pub mod admin;
pub mod client;
pub mod committed;
pub mod fetch;
pub mod finish;
pub mod history;
pub mod load;
pub mod measures;
pub mod member;
pub mod producer;
pub mod transactional;

pub use stream::group::shares::share_of;
