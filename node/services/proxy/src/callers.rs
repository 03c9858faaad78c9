//! Counts the calls to one service by their caller. Pure.
//!
//! A call is a connection, or a request to an HTTP route.

use crate::sliding::Sliding;
use base::types::ServiceId;
use rt::Instant;
use service::slo::Tally;
use std::collections::BTreeMap;
use std::time::Duration;

/// Callers of one service whose counts are kept. A new one replaces the least recent one.
const CALLERS_MAX: usize = 128;
/// The window of [`Calls::recent`].
const RECENT: Duration = Duration::from_secs(60);
/// After this time without an error or a connection, calls no longer fail.
const ROW_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The service whose task makes a call. None: a client outside, or one that cannot be identified.
pub type Caller = Option<ServiceId>;

/// The calls of one caller.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// Calls that have begun.
    pub total: u64,
    /// Calls that have failed for the caller. An attempt that another task made up for is none.
    pub errors: u64,
    /// Errors since the last call that succeeded. Zero if the calls have ended.
    pub errors_in_row: u64,
    /// When the last one was.
    pub failed_at: Instant,
    /// Calls that have ended in the last minute. Bad ones are errors.
    pub recent: Tally,
}

#[derive(Debug, Default)]
pub(crate) struct Callers {
    /// With the number of each caller's last call.
    counts: BTreeMap<Caller, (u64, Calls, Sliding<Tally>)>,
    /// Number of the last call.
    turn: u64,
}

impl Callers {
    pub(crate) fn begin(&mut self, caller: Caller) {
        self.turn += 1;
        let (last, calls, _) = self.counts.entry(caller).or_default();
        *last = self.turn;
        calls.total += 1;
        if self.counts.len() > CALLERS_MAX {
            let oldest = self.counts.values().map(|(last, ..)| *last).min();
            self.counts.retain(|_, (last, ..)| Some(*last) != oldest);
        }
    }

    /// A call that has begun has its outcome.
    pub(crate) fn end(&mut self, caller: Caller, is_error: bool, now: Instant) {
        // The caller may have been replaced since the call began.
        if let Some((_, calls, recent)) = self.counts.get_mut(&caller) {
            calls.errors = calls.total.min(calls.errors + u64::from(is_error));
            calls.errors_in_row = if is_error { calls.errors_in_row + 1 } else { 0 };
            calls.failed_at = if is_error { now } else { calls.failed_at };
            recent.add(Tally::of(is_error), RECENT, now);
        }
    }

    pub(crate) fn is_called(&self) -> bool {
        self.turn > 0
    }

    /// `is_waiting`: the service has open connections.
    pub(crate) fn counts(&self, now: Instant, is_waiting: bool) -> BTreeMap<Caller, Calls> {
        let counts = self.counts.iter().map(|(id, (_, calls, recent))| {
            let recent = recent.sum(RECENT, now);
            let goes_on = is_waiting || now.since(calls.failed_at) <= ROW_PAUSE_MAX;
            let errors_in_row = if goes_on { calls.errors_in_row } else { 0 };
            (
                *id,
                Calls {
                    recent,
                    errors_in_row,
                    ..*calls
                },
            )
        });
        counts.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_caller_replaces_the_least_recent_one() {
        let mut callers = Callers::default();
        for id in 0..1_000 {
            callers.begin(Some(ServiceId(id)));
            callers.begin(None);
        }
        callers.end(Some(ServiceId(0)), true, Instant::default());
        let counts = callers.counts(Instant::default(), false);
        assert_eq!(counts.len(), CALLERS_MAX);
        assert_eq!(counts[&None].total, 1_000);
        assert!(counts.contains_key(&Some(ServiceId(999))));
        assert!(!counts.contains_key(&Some(ServiceId(0))));
    }
}
