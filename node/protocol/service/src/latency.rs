//! The latency of calls as a histogram. Histograms of several proxies can be added; their
//! percentiles cannot.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;
use std::time::Duration;

/// Upper bounds of the buckets, microseconds. They include the limits of the alerts. Workers and
/// managers of different versions must agree on them.
pub const BOUNDS_US: [u64; 17] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 200_000, 350_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000, 30_000_000,
];

/// Calls by their latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Histogram {
    /// Calls of up to 0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100, 200, 350 and 500 ms, of up to 1, 2.5,
    /// 5, 10 and 30 s, and longer ones. Each call is in one bucket.
    pub buckets: [u64; BOUNDS_US.len() + 1],
    /// Sum of all latencies, microseconds.
    pub sum_us: u64,
}

impl Histogram {
    /// One call.
    pub fn of(latency: Duration) -> Self {
        let mut histogram = Histogram::default();
        histogram.record(latency);
        histogram
    }

    pub fn record(&mut self, latency: Duration) {
        let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < latency_us)] += 1;
        self.sum_us = self.sum_us.saturating_add(latency_us);
    }

    pub fn count(&self) -> u64 {
        self.buckets.into_iter().fold(0, u64::saturating_add)
    }

    /// The latency that `percent` of the calls did not exceed, microseconds. None without calls.
    /// It is interpolated inside its bucket as Prometheus does it, and at most the last bound.
    pub fn percentile_us(&self, percent: u8) -> Option<u64> {
        let count = Some(self.count()).filter(|count| *count > 0)?;
        // In hundredths of a call.
        let mut rank = u128::from(count) * u128::from(percent);
        let mut lower = 0;
        for (calls, upper) in self.buckets.into_iter().zip(BOUNDS_US) {
            let calls = u128::from(calls) * 100;
            if calls > 0 && rank <= calls {
                return Some(lower + (u128::from(upper - lower) * rank / calls) as u64);
            }
            (rank, lower) = (rank - calls, upper);
        }
        Some(lower)
    }
}

impl AddAssign for Histogram {
    fn add_assign(&mut self, other: Histogram) {
        for (sum, calls) in self.buckets.iter_mut().zip(other.buckets) {
            *sum = sum.saturating_add(calls);
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(latencies_ms: &[(u64, u32)]) -> Histogram {
        let mut sum = Histogram::default();
        for (ms, count) in latencies_ms {
            (0..*count).for_each(|_| sum += Histogram::of(Duration::from_millis(*ms)));
        }
        sum
    }

    #[test]
    fn percentiles_are_interpolated_in_their_bucket() {
        let calls = histogram(&[(10, 90), (150, 5), (60_000, 5)]);
        let percentiles = [45, 90, 95, 99].map(|percent| calls.percentile_us(percent));
        assert_eq!(percentiles, [7_500, 10_000, 200_000, 30_000_000].map(Some));
        assert_eq!(Histogram::default().percentile_us(50), None);
    }

    #[test]
    fn absurd_counts_of_a_worker_do_not_overflow() {
        let mut calls = Histogram {
            buckets: [u64::MAX; 18],
            sum_us: u64::MAX,
        };
        calls += calls;
        assert_eq!(calls.percentile_us(100), Some(250));
    }
}
