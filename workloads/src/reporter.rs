//! What clients tell the simulator while they run.

use std::sync::Arc;
use std::time::Duration;

/// A table of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// Named as in `api_types::operations`: `PutKey`.
    Http,
    /// Named by service and method: `KV/Put`.
    Etcd,
    /// Named as in Kafka's protocol guide: `Produce`.
    Kafka,
}

pub trait Reporter: Send + Sync {
    /// Virtual time since the start of the run. Faults of clocks do not affect it.
    fn now(&self) -> Duration;
    /// A generated request has got a response: a success, or a refusal.
    fn exercised(&self, protocol: Protocol, operation: &'static str, has_succeeded: bool);
    /// The node at `address` has acknowledged a write. A fault may wait for this instant. The
    /// address is empty if the client does not know it.
    fn acknowledged(&self, address: &str);
    /// Counts a situation that should occur in some runs.
    fn sometimes(&self, probe: &'static str);
    /// Adds a line to the detailed trace. `text` is called only if somebody reads it.
    fn log(&self, client: &str, text: &dyn Fn() -> String);
}

pub type SharedReporter = Arc<dyn Reporter>;
