//! The freezer of a simulated machine.

use rt::processes::Frozen;
use rt::{Clock, Instant};
use std::time::Duration;

/// A freeze with its deadline. It need not suspend anybody: the final pass of a snapshot is one job
/// of an I/O thread, and no task runs during that.
pub(super) struct Freeze(pub(super) Clock, pub(super) Instant);

impl Frozen for Freeze {
    fn time_left(&self) -> Duration {
        self.1.since(self.0.now())
    }

    fn thaw(self: Box<Self>) -> std::io::Result<()> {
        Ok(())
    }
}
