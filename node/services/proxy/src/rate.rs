//! Limits the number of new connections per second. Pure.
//!
//! Each connection reserves the next free moment, so those that wait keep their order and need no
//! queue.

use rt::Instant;
use std::time::Duration;

/// The reserved moments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rate {
    /// The next free moment, without bursts.
    next: Instant,
}

impl Rate {
    /// How long a new connection must wait. None if that is longer than `longest`: nothing is
    /// reserved. `per_second` and `burst` must be above zero.
    pub fn reserve(
        &mut self,
        per_second: u32,
        burst: u32,
        now: Instant,
        longest: Duration,
    ) -> Option<Duration> {
        let pause = Duration::from_secs(1) / per_second.max(1);
        let ahead = pause.saturating_mul(burst.saturating_sub(1));
        let next = self.next.max(now);
        let wait = next.since(now.plus(ahead));
        if wait > longest {
            return None;
        }
        self.next = next.plus(pause);
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_burst_passes_at_once_and_the_rest_waits_in_order() {
        let (mut rate, now) = (Rate::default(), Instant(Duration::from_secs(100)));
        let longest = Duration::from_millis(250);
        let waits = (0..7).map(|_| rate.reserve(10, 3, now, longest));
        let waits: Vec<_> = waits
            .map(|wait| wait.map(|wait| wait.as_millis()))
            .collect();
        let expected = [Some(0), Some(0), Some(0), Some(100), Some(200), None, None];
        assert_eq!(waits, expected);
    }

    /// T-29, N-F3. Each line: a time, the calls that arrive then, and what becomes of them.
    #[test]
    fn a_burst_of_2000_is_followed_by_1000_each_second() {
        let (mut rate, longest) = (Rate::default(), Duration::from_millis(500));
        let line = |(ms, calls): (u64, usize)| {
            let now = Instant(Duration::from_millis(ms));
            let waits = (0..calls).filter_map(|_| rate.reserve(1_000, 2_000, now, longest));
            let (pass, wait): (Vec<_>, Vec<_>) = waits.partition(Duration::is_zero);
            let (pass, wait) = (pass.len(), wait.len());
            format!("{ms} ms, {calls}: {pass} pass, {wait} wait\n")
        };
        let steps = [(0, 3_000), (500, 1), (1_500, 1_000), (9_000, 2_001)];
        let expected = "\
0 ms, 3000: 2000 pass, 500 wait
500 ms, 1: 0 pass, 1 wait
1500 ms, 1000: 999 pass, 1 wait
9000 ms, 2001: 2000 pass, 1 wait
";
        assert_eq!(steps.map(line).concat(), expected);
    }

    proptest! {
        /// In any span, no more connections begin than the burst and the rate allow.
        #[test]
        fn the_rate_holds_in_every_span(
            per_second in 1u32..50,
            burst in 1u32..20,
            pauses in prop::collection::vec(0u64..200, 1..100),
        ) {
            let (mut rate, mut now) = (Rate::default(), Instant(Duration::from_secs(9)));
            let mut begun = Vec::new();
            for pause in pauses {
                now = now.plus(Duration::from_millis(pause));
                let wait = rate.reserve(per_second, burst, now, Duration::from_millis(500));
                begun.extend(wait.map(|wait| now.plus(wait)));
            }
            prop_assert!(begun.is_sorted());
            for (first, since) in begun.iter().enumerate() {
                for (last, until) in begun.iter().enumerate().skip(first) {
                    let span = until.since(*since).as_secs_f64();
                    let most = f64::from(burst) + span * f64::from(per_second) + 0.001;
                    prop_assert!((last - first + 1) as f64 <= most, "{first} to {last}");
                }
            }
        }
    }
}
