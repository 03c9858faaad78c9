//! Time as a value. Pure code gets it as an argument; only `rt` reads a clock.

use std::time::Duration;

/// A reading of the monotonic clock: time since the clock's origin. Comparable only on the same
/// node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(pub Duration);

impl Instant {
    /// Time from `earlier` to `self`; zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The reading `span` later.
    pub fn plus(self, span: Duration) -> Instant {
        Instant(self.0.saturating_add(span))
    }
}
