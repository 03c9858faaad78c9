//! Decides what is retried, how often and after which pause, and whether the outcome of a write is
//! known after several attempts.

use api_types::Idempotency;
use base::error::{Code, Error};
use rand_chacha::ChaCha8Rng;
use rt::Backoff;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Retry {
    /// Maximum number of attempts, including the first; 1 for no retries.
    pub tries_max: u32,
    /// Pause before the second attempt. It doubles with each further one.
    pub pause_min: Duration,
    pub pause_max: Duration,
    /// Whether to stop as soon as no endpoint responds, after one attempt at each. For people, who
    /// want to know it at once.
    pub needs_response: bool,
}

impl Default for Retry {
    fn default() -> Self {
        Retry {
            tries_max: 10,
            pause_min: Duration::from_millis(20),
            pause_max: Duration::from_millis(1_000),
            needs_response: false,
        }
    }
}

impl Retry {
    /// A policy without retries.
    pub fn never() -> Self {
        Retry {
            tries_max: 1,
            ..Retry::default()
        }
    }

    /// Retries without a limit, for callers that decide themselves when to stop.
    pub fn unlimited(pause_min: Duration, pause_max: Duration) -> Self {
        Retry {
            tries_max: u32::MAX,
            pause_min,
            pause_max,
            needs_response: false,
        }
    }

    /// Retries until the timeout, but only while at least one endpoint responds.
    pub fn while_responding() -> Self {
        Retry {
            needs_response: true,
            ..Retry::unlimited(Duration::from_millis(20), Duration::from_millis(200))
        }
    }
}

/// The attempts of one call.
pub struct Attempts {
    tries_max: u32,
    backoff: Backoff,
    idempotency: Idempotency,
    /// True if the write has a session.
    in_session: bool,
    /// Attempts so far.
    count: u32,
    /// True when an earlier attempt may have been applied.
    unknown: bool,
}

impl Attempts {
    pub fn new(retry: &Retry, idempotency: Idempotency, in_session: bool) -> Self {
        Attempts {
            tries_max: retry.tries_max,
            backoff: Backoff::new(retry.pause_min, retry.pause_max),
            idempotency,
            in_session,
            count: 0,
            unknown: false,
        }
    }

    /// The attempts of a request that is harmless to repeat.
    pub fn idempotent(retry: &Retry) -> Self {
        Attempts::new(retry, Idempotency::Idempotent, false)
    }

    /// The pause before the next attempt after `error`; `None` if there must not be one.
    pub fn next(&mut self, error: &Error, rng: &mut ChaCha8Rng) -> Option<Duration> {
        self.count += 1;
        self.unknown |= error.outcome_unknown;
        let harmless = match self.idempotency {
            Idempotency::Idempotent => true,
            Idempotency::WithSession => self.in_session || !self.unknown,
            Idempotency::NotIdempotent => !self.unknown,
        };
        let again = error.retryable && harmless && self.count < self.tries_max;
        // The random part keeps clients that were refused together from returning together.
        let asked = Duration::from_secs(error.retry_after_s.unwrap_or(0).into());
        again.then(|| asked + self.backoff.next(rng))
    }

    /// The next pause, at most `longest`, for a caller whose protocol says that it must try again.
    pub fn pause(&mut self, longest: Duration, rng: &mut ChaCha8Rng) -> Duration {
        self.backoff.next_within(longest, rng)
    }

    /// Begins the next call, after a success.
    pub fn reset(&mut self) {
        self.backoff.reset();
        (self.count, self.unknown) = (0, false);
    }

    /// The final error of the call, whose last attempt ended with `error`.
    pub fn final_error(&self, mut error: Error) -> Error {
        // These errors come from the applied state and are the same for each attempt of one write
        // in a session, so they settle the outcome. All other errors only describe the last
        // attempt. That includes `InvalidArgument` and `TooLarge`: a node also returns them by its
        // own limits and version, before it looks at the session.
        let settled = matches!(
            error.code,
            Code::NotFound
                | Code::PreconditionFailed
                | Code::Compacted
                | Code::FutureRevision
                | Code::LeaseNotFound
        );
        let writes = self.idempotency != Idempotency::Idempotent;
        error.outcome_unknown |= writes && self.unknown && !settled;
        error.outcome_unknown &= writes;
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_chacha::rand_core::SeedableRng;

    fn decide(again: Idempotency, in_session: bool, error: &Error) -> bool {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut tries = Attempts::new(&Retry::default(), again, in_session);
        tries.next(error, &mut rng).is_some()
    }

    #[test]
    fn a_client_waits_as_long_as_the_server_asks() {
        let mut refused = Error::new(Code::Overloaded, "x");
        refused.retry_after_s = Some(2);
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let pause = Attempts::idempotent(&Retry::default()).next(&refused, &mut rng);
        assert!((2_010..=2_020).contains(&pause.unwrap().as_millis()));
    }

    #[test]
    fn only_safe_requests_are_retried() {
        let undone = Error::new(Code::NoLeader, "x");
        let unknown = Error::new(Code::Timeout, "x").with_unknown_outcome();
        let refused = Error::new(Code::PreconditionFailed, "x");
        for again in [
            Idempotency::Idempotent,
            Idempotency::WithSession,
            Idempotency::NotIdempotent,
        ] {
            assert!(decide(again, false, &undone));
            assert!(!decide(again, true, &refused));
        }
        assert!(decide(Idempotency::Idempotent, false, &unknown));
        assert!(decide(Idempotency::WithSession, true, &unknown));
        assert!(!decide(Idempotency::WithSession, false, &unknown));
        assert!(!decide(Idempotency::NotIdempotent, true, &unknown));
    }

    #[test]
    fn outcome_stays_unknown_until_the_applied_state_responds() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut tries = Attempts::new(&Retry::default(), Idempotency::WithSession, true);
        let unknown = Error::new(Code::Timeout, "x").with_unknown_outcome();
        tries.next(&unknown, &mut rng).unwrap();
        for (code, still_unknown) in [
            (Code::NoLeader, true),
            (Code::SessionUnknown, true),
            (Code::SessionStale, true),
            (Code::Unreachable, true),
            (Code::InvalidArgument, true),
            (Code::TooLarge, true),
            (Code::PreconditionFailed, false),
            (Code::LeaseNotFound, false),
        ] {
            let verdict = tries.final_error(Error::new(code, "y"));
            assert_eq!(verdict.outcome_unknown, still_unknown, "{code:?}");
        }
    }

    #[test]
    fn attempts_are_bounded() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let retry = Retry {
            tries_max: 3,
            ..Retry::default()
        };
        let mut tries = Attempts::new(&retry, Idempotency::Idempotent, false);
        let error = Error::new(Code::NoLeader, "x");
        let again: Vec<bool> = (0..4)
            .map(|_| tries.next(&error, &mut rng).is_some())
            .collect();
        assert_eq!(again, [true, true, false, false]);
        tries.reset();
        let pause = tries.next(&error, &mut rng);
        assert!(pause.is_some_and(|pause| pause <= retry.pause_min));
    }
}
