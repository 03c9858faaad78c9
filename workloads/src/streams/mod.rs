//! The generated workload of topics, consumer groups and transactions.
//!
//! [`client`] has the connections, and sends [`requests`] in drawn versions. [`admin`],
//! [`producer`] with [`batches`], [`fetch`], [`member`] and [`transactional`] are applications,
//! and record a [`history`]. [`finish`] reads the partitions at the end, and [`check::streams`]
//! compares both. An [`auditor`] draws all other requests, and has exact models of its own objects.
//! A [`straggler`] asks deposed leaders and coordinators.
//! [`load`] has clients that only some scenarios have, and [`measures`] what scenarios expect.
//!
//! The messages are those of the crate `kafka`. Its tests compare them with `kafka-protocol`.
//!
//! [`check::streams`]: crate::check::streams

pub mod admin;
pub mod auditor;
pub mod batches;
pub mod client;
pub mod copy;
pub mod fetch;
pub mod finish;
pub mod history;
pub mod load;
pub mod measures;
pub mod member;
pub mod producer;
pub mod requests;
pub mod straggler;
pub mod transactional;

pub use requests::{KAFKA_EXCUSED, kafka_requests};
pub use stream::group::shares::share_of;
