//! Phi accrual failure detector (Hayashibara and others, 2004), published as a metric.
//!
//! phi is -log10 of the probability that a heartbeat arrives later than now, if the intervals are
//! normally distributed like the last ones: phi 1 means 1 in 10, phi 3.52 means 3 in 10,000, phi 8
//! means 1 in 100 million. No decision depends on phi: a worker is marked down after a fixed
//! timeout.

use std::collections::VecDeque;
use std::f64::consts::{LN_10, SQRT_2};
use std::time::Duration;

/// Number of intervals that are kept.
const INTERVALS_MAX: usize = 200;

/// Lower bound of the standard deviation, as a share of the mean. Without it, the first late
/// heartbeat after identical intervals would be infinitely unlikely.
const DEVIATION_SHARE_MIN: f64 = 0.1;

/// The last intervals between heartbeats of one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Intervals {
    /// Milliseconds, oldest first.
    intervals: VecDeque<u32>,
    /// Sum of `intervals`.
    sum: u64,
    /// Sum of the squares of `intervals`.
    squares: u64,
}

impl Intervals {
    pub(super) fn add(&mut self, gap: Duration) {
        // Capped at one day, so that the sum of squares cannot overflow.
        let ms = u32::try_from(gap.as_millis())
            .unwrap_or(u32::MAX)
            .min(86_400_000);
        if self.intervals.len() == INTERVALS_MAX
            && let Some(oldest) = self.intervals.pop_front()
        {
            self.sum -= u64::from(oldest);
            self.squares -= u64::from(oldest).pow(2);
        }
        self.intervals.push_back(ms);
        self.sum += u64::from(ms);
        self.squares += u64::from(ms).pow(2);
    }

    /// phi after this much silence; 0 while no interval is known.
    pub(super) fn phi(&self, silence: Duration) -> f64 {
        if self.sum == 0 {
            return 0.0;
        }
        let count = self.intervals.len() as f64;
        let mean = self.sum as f64 / count;
        let variance = (self.squares as f64 / count - mean * mean).max(0.0);
        let deviation = variance.sqrt().max(mean * DEVIATION_SHARE_MIN);
        let late = (silence.as_secs_f64() * 1_000.0 - mean) / deviation;
        (-ln_upper_tail(late) / LN_10).max(0.0)
    }
}

/// Natural logarithm of the probability that a normally distributed value is more than `deviations`
/// standard deviations above the mean. Numerical Recipes' `erfcc` (relative error below 1.2e-7
/// everywhere), as a logarithm so that nothing underflows.
fn ln_upper_tail(deviations: f64) -> f64 {
    const TERMS: [f64; 10] = [
        0.170_872_77,
        -0.822_152_23,
        1.488_515_87,
        -1.135_203_98,
        0.278_868_07,
        -0.186_288_06,
        0.096_784_18,
        0.374_091_96,
        1.000_023_68,
        -1.265_512_23,
    ];
    let z = deviations.abs() / SQRT_2;
    let t = 1.0 / (1.0 + 0.5 * z);
    let polynomial = TERMS.iter().fold(0.0, |sum, term| sum * t + term);
    let ln_tail = t.ln() - z * z + polynomial - 2.0_f64.ln();
    if deviations < 0.0 {
        (-ln_tail.exp()).ln_1p()
    } else {
        ln_tail
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn close(got: f64, wanted: f64) {
        assert!((got - wanted).abs() < 0.005, "{got} is not {wanted}");
    }

    #[test]
    fn upper_tail_matches_published_tables() {
        for (deviations, probability) in [
            (0.0, 0.5),
            (1.0, 0.158_655),
            (-1.0, 0.841_345),
            (3.431_6, 0.000_3),
            (5.612, 1.0e-8),
        ] {
            close(ln_upper_tail(deviations), f64::ln(probability));
        }
    }

    #[test]
    fn phi_eight_is_one_in_a_hundred_million() {
        let mut gaps = Intervals::default();
        for ms in [900, 1_100].repeat(50) {
            gaps.add(Duration::from_millis(ms));
        }
        close(gaps.phi(Duration::from_micros(1_561_200)), 8.0);
        close(gaps.phi(Duration::from_micros(1_343_160)), 3.52);
    }

    /// T-26: a day of heartbeats, each up to 30 % early or late.
    #[test]
    fn jitter_never_reaches_phi_eight_and_silence_reaches_sixteen() {
        let mut gaps = Intervals::default();
        for beat in 0..86_400 {
            let gap = Duration::from_millis(700 + beat * 373 % 601);
            assert!(beat < 10 || gaps.phi(gap) < 8.0, "beat {beat}");
            gaps.add(gap);
        }
        // With a deviation of 30 %, phi 8 is 5.612 deviations late, and phi 16 is 8.222.
        for ms in [700, 1_300].repeat(INTERVALS_MAX / 2) {
            gaps.add(Duration::from_millis(ms));
        }
        close(gaps.phi(Duration::from_micros(2_683_600)), 8.0);
        close(gaps.phi(Duration::from_micros(3_466_600)), 16.0);
    }

    #[test]
    fn identical_intervals_give_finite_phi() {
        let mut gaps = Intervals::default();
        assert_eq!(gaps.phi(Duration::from_secs(9)), 0.0);
        gaps.add(Duration::ZERO);
        assert_eq!(gaps.phi(Duration::from_secs(9)), 0.0);
        let mut gaps = Intervals::default();
        for _ in 0..3 * INTERVALS_MAX {
            gaps.add(Duration::from_secs(1));
        }
        assert_eq!(gaps.intervals.len(), INTERVALS_MAX);
        let mut before = 0.0;
        for ms in (500..30_000).step_by(500) {
            let phi = gaps.phi(Duration::from_millis(ms));
            assert!(phi.is_finite() && phi >= before, "{phi} after {ms} ms");
            before = phi;
        }
        assert!(gaps.phi(Duration::from_secs(1)) < 0.31);
        assert!(before > 100.0);
        assert!(gaps.phi(Duration::from_secs(1_000_000)).is_finite());
    }

    #[test]
    fn only_the_last_intervals_count() {
        let mut gaps = Intervals::default();
        gaps.add(Duration::from_secs(1_000_000_000));
        for _ in 0..INTERVALS_MAX {
            gaps.add(Duration::from_millis(1_000));
        }
        let mut fresh = Intervals::default();
        for _ in 0..INTERVALS_MAX {
            fresh.add(Duration::from_millis(1_000));
        }
        assert_eq!(gaps, fresh);
    }
}
