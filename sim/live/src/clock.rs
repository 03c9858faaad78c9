//! The run's clock: real time since the start of the run.
//!
//! Measurements use the monotonic clock. Timestamps in nodes' logs are converted from the wall
//! clock. Both are on one machine, so they agree to within a millisecond unless the wall clock is
//! set during a run.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The clock of one run. Clones share the same zero.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunClock {
    /// Monotonic time of zero.
    origin: Instant,
    /// Wall-clock time of zero, since 1970.
    wall: Duration,
}

impl RunClock {
    /// Starts a clock at zero.
    pub(crate) fn start() -> Self {
        RunClock {
            origin: Instant::now(),
            wall: since_1970(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Time since the start in nanoseconds, as in client histories.
    pub(crate) fn nanos(&self) -> u64 {
        u64::try_from(self.now().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Converts milliseconds since 1970 to the run's time; zero for times before the start.
    pub(crate) fn at_unix_ms(&self, millis: u64) -> Duration {
        Duration::from_millis(millis).saturating_sub(self.wall)
    }

    /// Converts a log timestamp such as `2026-11-21T15:35:24.123456Z` to the run's time; zero for
    /// times before the start.
    pub(crate) fn at_timestamp(&self, stamp: &str) -> Option<Duration> {
        Some(parse_timestamp(stamp)?.saturating_sub(self.wall))
    }
}

/// Wall-clock time since 1970.
fn since_1970() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// Today's date, UTC, such as `2026-11-21`.
pub(crate) fn today() -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    now[.."2026-11-21".len()].to_owned()
}

/// Parses a UTC timestamp into the time since 1970.
fn parse_timestamp(stamp: &str) -> Option<Duration> {
    let time = humantime::parse_rfc3339(stamp).ok()?;
    time.duration_since(UNIX_EPOCH).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_timestamp_is_parsed() {
        let at = |text| parse_timestamp(text);
        assert_eq!(
            at("1970-01-01T00:00:01.5Z"),
            Some(Duration::from_millis(1_500))
        );
        let later = at("2026-11-21T15:35:24.250000Z").expect("it is a stamp");
        assert_eq!(later.as_millis(), 1_795_275_324_250);
        assert_eq!(at("2026-11-21 15:35"), None);
        assert_eq!(at("2026-13-21T00:00:00Z"), None);
    }

    #[test]
    fn log_timestamp_is_converted_to_run_time() {
        let clock = RunClock {
            origin: Instant::now(),
            wall: parse_timestamp("2026-11-21T15:35:24Z").expect("it is a stamp"),
        };
        assert_eq!(
            clock.at_timestamp("2026-11-21T15:35:25.25Z"),
            Some(Duration::from_millis(1_250))
        );
        assert_eq!(
            clock.at_timestamp("2026-11-21T15:35:23Z"),
            Some(Duration::ZERO)
        );
    }
}
