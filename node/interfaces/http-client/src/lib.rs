//! What all callers of the HTTP API share: the client library, workers, managers that ask other
//! nodes, and `bench fleet`.
//!
//! Reading order: [`request`], from an operation to an HTTP request; [`pool`], connections and
//! timeouts; [`errors`], what a failure says about a write; [`retry`], what is repeated and when.
//!
//! The caller chooses the node, and opens connections with the TLS identity that it needs.

pub mod errors;
pub mod pool;
pub mod request;
pub mod retry;

pub use pool::Pool;
pub use retry::{Attempts, Retry};
