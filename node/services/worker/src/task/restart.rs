//! The restart policy as arithmetic: whether another attempt follows, and after which delay.

use service::spec::{Restart, RestartCondition};

/// Whether the policy asks for another attempt after one that succeeded or `failed`.
pub(crate) fn is_wanted(policy: &Restart, failed: bool) -> bool {
    match policy.condition {
        RestartCondition::Never => false,
        RestartCondition::OnFailure => failed,
        RestartCondition::Always => true,
    }
}

/// The delay before the next attempt, milliseconds, after `recent` restarts since the task was last
/// healthy. `None` if the policy allows no more.
pub(crate) fn delay_ms(policy: &Restart, recent: u32) -> Option<u64> {
    if policy.attempts_max != 0 && recent >= policy.attempts_max {
        return None;
    }
    let doubled = 1_u64.checked_shl(recent).unwrap_or(u64::MAX);
    Some(
        policy
            .delay_ms
            .saturating_mul(doubled)
            .min(policy.delay_max_ms),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_maximum_and_attempts_are_limited() {
        let policy = Restart {
            attempts_max: 8,
            ..Restart::default()
        };
        let delays: Vec<_> = (0..9).map(|recent| delay_ms(&policy, recent)).collect();
        let seconds = [1, 2, 4, 8, 16, 32, 60, 60].map(|seconds| Some(seconds * 1_000));
        assert_eq!(delays[..8], seconds);
        assert_eq!(delays[8], None);
    }

    #[test]
    fn without_a_limit_attempts_never_run_out() {
        let policy = Restart {
            attempts_max: 0,
            ..Restart::default()
        };
        assert_eq!(delay_ms(&policy, 1_000_000), Some(60_000));
    }
}
