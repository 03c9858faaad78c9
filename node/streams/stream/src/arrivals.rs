//! When the records of a partition were appended, roughly, by the clocks of its leaders.
//! Replicated.
//!
//! Retention goes by the timestamps of records. Without this, a single record with a time in the
//! future would keep itself and all later ones.

use prost::Message;

/// Then the two neighbours are merged that are shortest together. So none covers more than a
/// sixteenth of the time of all.
const PERIODS_MAX: usize = 32;
/// Records join the last period for this long.
const PERIOD_MS_MIN: u64 = 1_000;

#[derive(Clone, PartialEq, Message)]
pub struct Arrivals {
    /// By offset.
    #[prost(message, repeated, tag = "1")]
    periods: Vec<Period>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Period {
    /// The offset after its last record.
    #[prost(int64, tag = "1")]
    end: i64,
    #[prost(int64, tag = "2")]
    first_ms: i64,
    /// None of its records has arrived later.
    #[prost(int64, tag = "3")]
    last_ms: i64,
}

impl Arrivals {
    /// An offset before which all records have arrived before `time_ms`.
    pub fn end_before(&self, time_ms: i64) -> Option<i64> {
        let earlier = self
            .periods
            .iter()
            .take_while(|period| period.last_ms < time_ms);
        earlier.last().map(|period| period.end)
    }

    /// The record at `offset` has arrived at this time or later.
    pub fn earliest_ms(&self, offset: i64) -> Option<i64> {
        let period = self.periods.iter().find(|period| offset < period.end);
        period.map(|period| period.first_ms)
    }

    /// The partition has grown to `end`.
    pub(crate) fn record(&mut self, end: i64, time_ms: i64) {
        let periods = &mut self.periods;
        debug_assert!(periods.last().is_none_or(|last| last.end < end));
        let is_near = periods
            .last()
            .is_some_and(|last| last.first_ms.abs_diff(time_ms) < PERIOD_MS_MIN);
        periods.push(Period {
            end,
            first_ms: time_ms,
            last_ms: time_ms,
        });
        let span = |at: &usize| periods[*at].last_ms.abs_diff(periods[at - 1].first_ms);
        let at = match periods.len() {
            count if is_near => count - 1,
            count if count > PERIODS_MAX => (1..count).min_by_key(span).unwrap_or(1),
            _ => return,
        };
        let (later, merged) = (periods.remove(at), &mut periods[at - 1]);
        (merged.end, merged.last_ms) = (later.end, merged.last_ms.max(later.last_ms));
    }

    /// The partition has gone back to `end`.
    pub(crate) fn truncate(&mut self, end: i64) {
        let at = self.periods.partition_point(|period| period.end < end);
        self.periods.truncate(at + 1);
        if let Some(last) = self.periods.get_mut(at) {
            last.end = end;
        }
    }

    /// The partition begins at `start` now.
    pub(crate) fn forget(&mut self, start: i64) {
        self.periods.retain(|period| period.end > start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_expire_at_most_an_eighth_late_and_never_early() {
        let (mut arrivals, mut start) = (Arrivals::default(), 0);
        // The record at offset n arrives after n pauses, and is kept for 800.
        for now in 0..9_000 {
            arrivals.record(now + 1, now * 700);
            start = arrivals.end_before((now - 800) * 700).unwrap_or(start);
            arrivals.forget(start);
            assert!((now - 900..=(now - 800).max(0)).contains(&start));
            assert!(arrivals.periods.len() <= PERIODS_MAX);
        }
    }

    #[test]
    fn a_clock_that_goes_back_expires_no_earlier_record() {
        let mut arrivals = Arrivals::default();
        arrivals.record(1, 90_000);
        arrivals.record(2, 0);
        assert_eq!(arrivals.end_before(90_000), None);
        assert_eq!(arrivals.end_before(90_001), Some(2));
    }
}
