//! Pauses between attempts to reach another node.

use rand_core::Rng;
use std::time::Duration;

/// Pauses that double up to a maximum. Each is random within its upper half, so that nodes that
/// lost the same peer do not return to it all at once.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(min: Duration, max: Duration) -> Self {
        Backoff {
            min,
            max,
            next: min,
        }
    }

    /// Starts again with the shortest pause, after a success.
    pub fn reset(&mut self) {
        self.next = self.min;
    }

    pub fn next(&mut self, rng: &mut impl Rng) -> Duration {
        self.next_within(Duration::MAX, rng)
    }

    /// The next pause, at most `longest`.
    pub fn next_within(&mut self, longest: Duration, rng: &mut impl Rng) -> Duration {
        let whole = self.next.min(longest).as_micros();
        let whole = u64::try_from(whole).unwrap_or(u64::MAX);
        self.next = self.next.saturating_mul(2).min(self.max);
        let half = whole / 2;
        Duration::from_micros(half + rng.next_u64() % (half + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rngs;

    #[test]
    fn pauses_double_within_bounds_and_reset() {
        let ms = Duration::from_millis;
        let mut rng = Rngs::from_seed([7; 32]).stream("test");
        let mut backoff = Backoff::new(ms(100), ms(1_000));
        for bound in [100, 200, 400, 800, 1_000, 1_000] {
            let pause = backoff.next(&mut rng);
            let expected = ms(bound) / 2..=ms(bound);
            assert!(expected.contains(&pause), "{pause:?} of {bound} ms");
        }
        assert_ne!(backoff.next(&mut rng), backoff.next(&mut rng));
        backoff.reset();
        assert!(backoff.next(&mut rng) <= ms(100));
        assert!(backoff.next_within(ms(30), &mut rng) <= ms(30));
    }
}
