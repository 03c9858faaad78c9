//! Converts log time to dates.
//!
//! Log time never goes back, so it measures durations. After a leader's clock was ahead, or was set
//! back, it stays ahead of the wall clocks. Whatever is a date goes through the [`Calendar`]:
//! schedules, expiry dates, and the times that people see.

use serde::{Deserialize, Serialize};

/// An offset that differs by less than this from the recorded one is ignored, milliseconds.
pub const TOLERANCE_MS: u64 = 1_000;
/// A clock that goes back by more than this was wrong before, milliseconds. After a smaller step,
/// earlier dates stay as they were, so that no scheduled job runs twice.
const CORRECTION_MS_MIN: u64 = 60_000;
/// Older offsets are forgotten.
const OFFSETS_MAX: usize = 32;

/// How far log time has been ahead of the leader's wall clock. The default: never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calendar {
    /// Oldest first.
    offsets: Vec<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Offset {
    /// The log time from which it applies.
    from_ms: u64,
    ahead_ms: u64,
}

impl Calendar {
    /// How far log time is ahead now, milliseconds.
    pub fn ahead_ms(&self) -> u64 {
        self.offsets.last().map_or(0, |offset| offset.ahead_ms)
    }

    /// Records that log time is `ahead_ms` ahead, from the log time `from_ms` on.
    pub fn record(&mut self, from_ms: u64, ahead_ms: u64) {
        // A restore starts log time anew.
        self.offsets.retain(|offset| offset.from_ms <= from_ms);
        if self.offsets.len() == OFFSETS_MAX {
            self.offsets.remove(0);
        }
        self.offsets.push(Offset { from_ms, ahead_ms });
    }

    /// The date of a log time, milliseconds since the Unix epoch. What happened while a clock was
    /// far ahead gets the date of its correction.
    pub fn date_ms(&self, log_ms: u64) -> u64 {
        let split = self.offsets.partition_point(|it| it.from_ms <= log_ms);
        let (earlier, later) = self.offsets.split_at(split);
        let ahead_ms = earlier.last().map_or(0, |offset| offset.ahead_ms);

        let corrections = later
            .iter()
            .filter(|offset| offset.ahead_ms > ahead_ms.saturating_add(CORRECTION_MS_MIN));
        corrections
            .map(|offset| offset.from_ms.saturating_sub(offset.ahead_ms))
            .fold(log_ms.saturating_sub(ahead_ms), u64::min)
    }

    /// The log time of a date that is not past.
    pub fn log_ms(&self, date_ms: u64) -> u64 {
        date_ms.saturating_add(self.ahead_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn dates_recover_from_a_clock_that_was_ahead() {
        // At 10:00 the clock jumps to 12:00. It is corrected three seconds later.
        let mut calendar = Calendar::default();
        calendar.record(12 * HOUR_MS + 3_000, 2 * HOUR_MS);

        assert_eq!(calendar.date_ms(9 * HOUR_MS), 9 * HOUR_MS);
        assert_eq!(calendar.date_ms(12 * HOUR_MS), 10 * HOUR_MS + 3_000);
        assert_eq!(calendar.date_ms(13 * HOUR_MS), 11 * HOUR_MS);
        assert_eq!(calendar.log_ms(11 * HOUR_MS), 13 * HOUR_MS);
    }

    #[test]
    fn a_small_step_back_changes_no_earlier_date() {
        let mut calendar = Calendar::default();
        calendar.record(HOUR_MS + 1_000, 5_000);
        assert_eq!(calendar.date_ms(HOUR_MS), HOUR_MS);
    }
}
