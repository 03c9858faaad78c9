//! Snapshot files: [`files`], those of one group; `transfer` and `fetch`, both ends of a transfer;
//! [`send_queue`] and `fetch_queue`, which groups may use the disk and the network for them.

pub(crate) mod fetch;
pub(crate) mod fetch_queue;
pub mod files;
pub mod send_queue;
pub mod transfer;
