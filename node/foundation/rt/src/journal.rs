//! The node's journal: typed events about everything that happens to the node.
//!
//! In production the events become log lines. In simulation the same events are the trace, the
//! timeline of a replay, and the input of the invariant checkers. So the checkers see what
//! operators see, and need no test hooks. Recording never blocks and never fails.

use std::sync::Arc;

pub use base::journal::Event;

/// Receives events.
pub trait JournalSink: Send + Sync {
    /// Records one event. Must not block.
    fn record(&self, event: &Event);
}

#[derive(Clone)]
pub struct Journal(Arc<dyn JournalSink>);

impl Journal {
    pub fn new(sink: impl JournalSink + 'static) -> Self {
        Journal(Arc::new(sink))
    }

    pub fn record(&self, event: Event) {
        self.0.record(&event);
    }
}
