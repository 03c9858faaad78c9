//! Limits the attempts that follow a failed one, so that failing tasks do not get more connections
//! than healthy ones. Pure.
//!
//! [`Budget`] limits them for a whole service, [`FailedAttempts`] for one HTTP request.

use service::spec::Retry as Rules;
use std::time::Duration;

/// Tries of a request if its service has no rules, and tries that sent nothing in any case.
pub(crate) const TRIES_MAX: u32 = 3;
/// What one new connection adds, thousandths of an attempt.
const PER_CONNECTION: u32 = 200;
/// Maximum number of attempts that are saved for later, thousandths.
const SAVED_MAX: u32 = 20_000;
/// One attempt.
const ATTEMPT: u32 = 1_000;

/// Further attempts that are allowed now: 20, and one for each five connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Thousandths of an attempt.
    saved: u32,
}

impl Default for Budget {
    fn default() -> Self {
        Budget { saved: SAVED_MAX }
    }
}

impl Budget {
    /// A new connection begins its first attempt.
    pub fn deposit(&mut self) {
        self.saved = (self.saved + PER_CONNECTION).min(SAVED_MAX);
    }

    /// Adds this part of an attempt.
    pub fn deposit_percent(&mut self, percent: u32) {
        self.saved = (self.saved + percent.min(100) * (ATTEMPT / 100)).min(SAVED_MAX);
    }

    /// Whether [`Budget::spend`] would allow another attempt.
    pub fn has_attempt(&self) -> bool {
        self.saved >= ATTEMPT
    }

    /// Whether another attempt may begin.
    pub fn spend(&mut self) -> bool {
        let left = self.saved.checked_sub(ATTEMPT);
        self.saved = left.unwrap_or(self.saved);
        left.is_some()
    }

    /// A task responds again: nothing has to be saved.
    pub fn refill(&mut self) {
        self.saved = SAVED_MAX;
    }
}

/// How a try has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The connection had ended before anything was sent.
    Unsent,
    /// The connection ended without a response.
    Connection,
    /// The task was too slow, or responded with 502, 503 or 504. It may be overloaded.
    Unavailable,
}

/// The failed tries of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedAttempts {
    unsent: u32,
    sent: u32,
}

impl FailedAttempts {
    /// Whether another try would follow a [`Failure::Connection`] of the current one.
    pub fn has_next(mut self, rules: Option<&Rules>) -> bool {
        self.next(Failure::Connection, rules, &mut Budget::default(), 0)
            .is_some()
    }

    /// The pause before the next try; none if there must not be one. Only [`Failure::Unavailable`]
    /// needs the budget: the crash of a task must not cost the requests that it had.
    pub fn next(
        &mut self,
        failure: Failure,
        rules: Option<&Rules>,
        budget: &mut Budget,
        random: u32,
    ) -> Option<Duration> {
        match failure {
            Failure::Unsent => self.unsent += 1,
            Failure::Connection | Failure::Unavailable => self.sent += 1,
        }
        let Some(rules) = rules else {
            let again = failure != Failure::Unavailable && self.unsent + self.sent < TRIES_MAX;
            return again.then_some(Duration::ZERO);
        };
        if failure == Failure::Unsent {
            return (self.unsent < TRIES_MAX).then_some(Duration::ZERO);
        }
        let again =
            self.sent < rules.attempts && (failure == Failure::Connection || budget.spend());
        again.then(|| pause(rules, self.sent, random))
    }
}

/// The pause after `sent` tries.
fn pause(rules: &Rules, sent: u32, random: u32) -> Duration {
    let longest = Duration::from_millis(rules.delay_max_ms);
    let mut pause = Duration::from_millis(rules.delay_ms).min(longest);
    for _ in 1..sent {
        pause = (pause.saturating_mul(rules.multiplier_percent) / 100).min(longest);
    }
    if rules.jitter {
        pause - (pause / 2).saturating_mul(random) / u32::MAX
    } else {
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The pauses of a request whose tries fail in this way, until it gives up.
    fn script(rules: Option<Rules>, failure: Failure, budget: &mut Budget, random: u32) -> String {
        let mut tries = FailedAttempts::default();
        let pauses = std::iter::from_fn(|| tries.next(failure, rules.as_ref(), budget, random));
        format!("{:?}", pauses.collect::<Vec<_>>())
    }

    /// T-29, N-F5.
    #[test]
    fn three_tries_have_pauses_that_double_from_100_ms_up_to_1_s() {
        use Failure::{Connection, Unavailable, Unsent};
        let rules = Rules::default();
        let with = |attempts, jitter| {
            Some(Rules {
                attempts,
                jitter,
                ..rules
            })
        };
        for (rules, failure, random, expected) in [
            (Some(rules), Unavailable, 0, "[100ms, 200ms]"),
            (Some(rules), Unavailable, u32::MAX, "[50ms, 100ms]"),
            (Some(rules), Connection, 0, "[100ms, 200ms]"),
            (
                with(7, false),
                Unavailable,
                u32::MAX,
                "[100ms, 200ms, 400ms, 800ms, 1s, 1s]",
            ),
            (with(1, true), Connection, 0, "[]"),
            (with(1, true), Unsent, 0, "[0ns, 0ns]"),
            (None, Connection, 0, "[0ns, 0ns]"),
            (None, Unavailable, 0, "[]"),
        ] {
            let pauses = script(rules, failure, &mut Budget::default(), random);
            assert_eq!(pauses, expected, "{rules:?} {failure:?}");
        }
    }

    #[test]
    fn an_overloaded_service_gets_one_retry_for_five_requests() {
        let (rules, mut budget) = (Rules::default(), Budget::default());
        let mut request = |failure| {
            budget.deposit_percent(rules.budget_percent);
            script(Some(rules), failure, &mut budget, 0)
        };
        let all = [Failure::Unavailable; 21].map(&mut request);
        assert_eq!(all[10], "[100ms, 200ms]");
        assert_eq!(all[11..].concat(), "[][][][][100ms][][][][][100ms]");
        assert_eq!(request(Failure::Connection), "[100ms, 200ms]");
    }

    proptest! {
        /// Tries and pauses stay within the rules.
        #[test]
        fn tries_are_bounded(
            (attempts, delay_ms, more_ms) in (1u32..=10, 0u64..30_000, 0u64..30_000),
            (multiplier_percent, jitter) in (100u32..=1_000, any::<bool>()),
            steps in prop::collection::vec((0usize..3, any::<u32>()), 13),
        ) {
            let delay_max_ms = delay_ms + more_ms;
            let rules = Rules {
                attempts, delay_ms, delay_max_ms, multiplier_percent, jitter, budget_percent: 20,
            };
            let (mut tries, mut budget, mut sent) = (FailedAttempts::default(), Budget::default(), 0);
            let has_ended = steps.into_iter().any(|(kind, random)| {
                let failure = [Failure::Unsent, Failure::Connection, Failure::Unavailable][kind];
                let pause = tries.next(failure, Some(&rules), &mut budget, random);
                if failure != Failure::Unsent {
                    sent += 1;
                    let allowed = u128::from(delay_ms / 2)..=u128::from(delay_max_ms);
                    assert!(pause.is_none_or(|pause| allowed.contains(&pause.as_millis())));
                }
                pause.is_none()
            });
            prop_assert!(has_ended && sent <= attempts);
        }

        /// Whatever the order, at most a fifth of the connections and 20 more attempts follow.
        #[test]
        fn attempts_are_bounded(steps in prop::collection::vec(any::<bool>(), 0..500)) {
            let (mut budget, mut connections, mut attempts) = (Budget::default(), 0, 0);
            for is_new in steps {
                if is_new {
                    budget.deposit();
                    connections += 1;
                } else {
                    attempts += u32::from(budget.spend());
                }
                prop_assert!(attempts <= 20 + connections / 5);
            }
        }
    }
}
