//! Estimates when the disk will be full, from the free space of the last day.

use crate::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// Pause between two samples.
const INTERVAL: Duration = Duration::from_mins(10);
/// Age up to which samples count.
const AGE_MAX: Duration = Duration::from_hours(24);
/// A shorter history says nothing: logs grow until they are trimmed.
const AGE_MIN: Duration = Duration::from_hours(1);
/// Beyond this nobody needs to act.
const FORECAST_MAX: Duration = Duration::from_hours(24 * 365);

/// Samples of the free space, the oldest first.
#[derive(Default)]
pub struct Forecast(VecDeque<(Instant, u64)>);

impl Forecast {
    pub fn add(&mut self, now: Instant, free_bytes: u64) {
        if self
            .0
            .back()
            .is_some_and(|(at, _)| now.since(*at) < INTERVAL)
        {
            return;
        }
        while self
            .0
            .front()
            .is_some_and(|(at, _)| now.since(*at) > AGE_MAX)
        {
            self.0.pop_front();
        }
        self.0.push_back((now, free_bytes));
    }

    /// When the disk will be full if it fills as on the last day. None: it does not fill, or nobody
    /// knows yet.
    pub fn full_in(&self, now: Instant, free_bytes: u64) -> Option<Duration> {
        let (began, free_before) = self.0.front()?;
        let (age, lost) = (now.since(*began), free_before.checked_sub(free_bytes)?);
        if age < AGE_MIN || lost == 0 {
            return None;
        }
        let seconds = u128::from(free_bytes) * u128::from(age.as_secs()) / u128::from(lost);
        let left = Duration::from_secs(u64::try_from(seconds).ok()?);
        (left <= FORECAST_MAX).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_of_the_last_day_counts() {
        let start = Instant::default();
        let at = |hours: u64| start.plus(Duration::from_hours(hours));
        let mut forecast = Forecast::default();
        assert_eq!(forecast.full_in(at(0), 1_000), None);
        // It fills fast for a day, then by 10 bytes an hour.
        for hour in 0..24 {
            forecast.add(at(hour), 100_000 - 1_000 * hour);
        }
        for hour in 24..60 {
            forecast.add(at(hour), 1_000 - 10 * (hour - 24));
        }
        let left = forecast.full_in(at(60), 640).unwrap();
        assert_eq!(left, Duration::from_hours(64));
        assert_eq!(forecast.full_in(at(60), 5_000), None, "it has more space");
    }
}
