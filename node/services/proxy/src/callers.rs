//! Counts the calls to one service by their caller. Pure.
//!
//! A call is a connection, or a request to an HTTP route.

use crate::sliding::Sliding;
use api_types::traffic::CallerTraffic;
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
#[derive(Debug, Default)]
struct Calls {
    /// Number of its last call.
    turn: u64,
    /// An attempt that another task made up for is no error.
    counts: CallerTraffic,
    /// When the last error was.
    failed_at: Instant,
    /// Calls that have ended. Bad ones are errors.
    recent: Sliding<Tally>,
}

#[derive(Debug, Default)]
pub(crate) struct Callers {
    counts: BTreeMap<Caller, Calls>,
    /// Number of the last call.
    turn: u64,
}

impl Callers {
    pub(crate) fn begin(&mut self, caller: Caller) {
        self.turn += 1;
        let calls = self.counts.entry(caller).or_default();
        calls.turn = self.turn;
        calls.counts.calls += 1;
        if self.counts.len() > CALLERS_MAX {
            let oldest = self.counts.values().map(|calls| calls.turn).min();
            self.counts.retain(|_, calls| Some(calls.turn) != oldest);
        }
    }

    /// A call that has begun has its outcome.
    pub(crate) fn end(&mut self, caller: Caller, is_error: bool, now: Instant) {
        // The caller may have been replaced since the call began.
        if let Some(calls) = self.counts.get_mut(&caller) {
            let counts = &mut calls.counts;
            counts.errors = counts.calls.min(counts.errors + u64::from(is_error));
            counts.errors_in_row = if is_error {
                counts.errors_in_row + 1
            } else {
                0
            };
            calls.failed_at = if is_error { now } else { calls.failed_at };
            calls.recent.add(Tally::of(is_error), RECENT, now);
        }
    }

    pub(crate) fn is_called(&self) -> bool {
        self.turn > 0
    }

    /// `is_waiting`: the service has open connections.
    pub(crate) fn counts(&self, now: Instant, is_waiting: bool) -> Vec<CallerTraffic> {
        let counts = self.counts.iter().map(|(&caller, calls)| {
            let goes_on = is_waiting || now.since(calls.failed_at) <= ROW_PAUSE_MAX;
            let in_row = calls.counts.errors_in_row;
            CallerTraffic {
                caller,
                errors_in_row: if goes_on { in_row } else { 0 },
                recent: calls.recent.sum(RECENT, now),
                ..calls.counts
            }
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
        let counts = callers.counts(Instant::default(), false).into_iter();
        let counts = BTreeMap::from_iter(counts.map(|counts| (counts.caller, counts.calls)));
        assert_eq!(counts.len(), CALLERS_MAX);
        assert_eq!(counts[&None], 1_000);
        assert!(counts.contains_key(&Some(ServiceId(999))));
        assert!(!counts.contains_key(&Some(ServiceId(0))));
    }
}
