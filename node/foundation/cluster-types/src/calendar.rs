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
    /// far ahead gets the date of its correction. A step back that was itself the error has no
    /// effect once the clock has returned.
    pub fn date_ms(&self, log_ms: u64) -> u64 {
        let split = self.offsets.partition_point(|it| it.from_ms <= log_ms);
        let (earlier, later) = self.offsets.split_at(split);
        let still_ahead_ms = |offset: &Offset| offset.ahead_ms.min(self.ahead_ms());
        let ahead_ms = earlier.last().map_or(0, still_ahead_ms);

        let corrections = later
            .iter()
            .filter(|offset| still_ahead_ms(offset) > ahead_ms.saturating_add(CORRECTION_MS_MIN));
        corrections
            .map(|offset| offset.from_ms.saturating_sub(still_ahead_ms(offset)))
            .fold(log_ms.saturating_sub(ahead_ms), u64::min)
    }

    /// The expiry of something that has kept its lifetime since the calendar was `before`. All
    /// times are log times. Only what has expired because a clock jumped ahead is valid again.
    pub fn moved_expiry_ms(
        &self,
        before: &Calendar,
        (created_ms, expires_ms): (u64, u64),
        now_ms: u64,
    ) -> u64 {
        let (old_date_ms, new_date_ms) = (before.date_ms(created_ms), self.date_ms(created_ms));
        let lifetime_ms = expires_ms.saturating_sub(before.log_ms(old_date_ms));
        let moved_ms = self.log_ms(new_date_ms).saturating_add(lifetime_ms);

        let stays_expired = moved_ms <= now_ms || old_date_ms != new_date_ms || lifetime_ms == 0;
        if expires_ms <= now_ms && stays_expired {
            expires_ms
        } else {
            moved_ms
        }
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
    fn dates_recover_from_a_clock_that_was_behind() {
        // At 10:00 the clock jumps to 8:00. It is corrected three seconds later.
        let mut calendar = Calendar::default();
        calendar.record(10 * HOUR_MS, 2 * HOUR_MS);
        calendar.record(10 * HOUR_MS + 3_000, 0);

        for log_ms in [9 * HOUR_MS, 10 * HOUR_MS + 1_000, 11 * HOUR_MS] {
            assert_eq!(calendar.date_ms(log_ms), log_ms);
        }
    }

    /// The date at which a key expires after these offsets. All times are hours.
    fn expiry(created: u64, expires: u64, offsets: &[(u64, u64)]) -> u64 {
        let (mut calendar, mut expires_ms) = (Calendar::default(), expires * HOUR_MS);
        for (from, ahead) in offsets {
            let before = calendar.clone();
            calendar.record(from * HOUR_MS, ahead * HOUR_MS);
            let key = (created * HOUR_MS, expires_ms);
            expires_ms = calendar.moved_expiry_ms(&before, key, from * HOUR_MS);
        }
        calendar.date_ms(expires_ms) / HOUR_MS
    }

    #[test]
    fn a_clock_error_in_either_direction_changes_no_expiry_date() {
        // Each error is at 100 hours.
        let ahead = [(105, 5)];
        let behind = [(100, 5), (100, 0)];
        for offsets in [&ahead[..], &behind] {
            for (created, expires) in [(10, 20), (10, 102), (10, 900), (99, 101), (97, 98)] {
                assert_eq!(expiry(created, expires, offsets), expires, "{offsets:?}");
            }
        }
        assert_eq!(expiry(105, 106, &ahead), 101, "created during the error");
    }

    #[test]
    fn a_small_step_back_changes_no_earlier_date() {
        let mut calendar = Calendar::default();
        calendar.record(HOUR_MS + 1_000, 5_000);
        assert_eq!(calendar.date_ms(HOUR_MS), HOUR_MS);
    }
}
