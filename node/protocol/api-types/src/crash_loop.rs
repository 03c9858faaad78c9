//! When repeated crashes of a task, a worker or a manager are a condition, and for how long.
//!
//! A process in a crash loop is up most of the time, so its current state says little.

use std::fmt;

/// The number of crashes that make a loop.
pub const CRASH_LOOP_THRESHOLD: usize = 3;
/// Crashes that are further apart are unrelated.
pub const INTERVAL_MS_MAX: u64 = 300_000;
const STABLE_MS_MIN: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashLoop {
    /// The longest time between two of the latest crashes.
    pub interval_ms: u64,
}

impl CrashLoop {
    /// `crashes_ms` are times in ascending order, and `quiet_ms` has passed since the last one.
    pub fn detect(crashes_ms: &[u64], quiet_ms: u64) -> Option<Self> {
        let pairs = crashes_ms.last_chunk::<CRASH_LOOP_THRESHOLD>()?.windows(2);
        let interval_ms = pairs.map(|pair| pair[1].abs_diff(pair[0])).max()?;
        let found = CrashLoop { interval_ms };
        (interval_ms <= INTERVAL_MS_MAX && quiet_ms < found.stable_ms()).then_some(found)
    }

    /// Twice the interval, so that the condition lasts until the next crash even if the restart
    /// delay doubles.
    fn stable_ms(self) -> u64 {
        (2 * self.interval_ms).clamp(STABLE_MS_MIN, INTERVAL_MS_MAX)
    }
}

/// Follows "it is".
impl fmt::Display for CrashLoop {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [interval, stable] = [self.interval_ms, self.stable_ms()].map(|ms| ms.div_ceil(1_000));
        write!(
            out,
            "in a crash loop (about every {interval} s), until it has run for {stable} s"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_loop_lasts_until_the_next_crash_is_overdue() {
        let lasts_s = |crashes_s: &[u64]| {
            let crashes_ms = Vec::from_iter(crashes_s.iter().map(|seconds| seconds * 1_000));
            (0..999).find(|quiet_s| CrashLoop::detect(&crashes_ms, quiet_s * 1_000).is_none())
        };
        assert_eq!(lasts_s(&[0, 1]), Some(0));
        assert_eq!(lasts_s(&[0, 400, 401]), Some(0));
        assert_eq!(lasts_s(&[0, 400, 401, 402]), Some(60));
        assert_eq!(lasts_s(&[0, 70, 80]), Some(140));
        assert_eq!(lasts_s(&[0, 290, 580]), Some(300));
    }
}
