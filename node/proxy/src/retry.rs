//! Limits the attempts that follow a failed one, so that failing tasks do not get more connections
//! than healthy ones. Pure.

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
    pub fn earn(&mut self) {
        self.saved = (self.saved + PER_CONNECTION).min(SAVED_MAX);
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Whatever the order, at most a fifth of the connections and 20 more attempts follow.
        #[test]
        fn attempts_are_bounded(steps in prop::collection::vec(any::<bool>(), 0..500)) {
            let (mut budget, mut connections, mut attempts) = (Budget::default(), 0, 0);
            for is_new in steps {
                match is_new {
                    true => {
                        budget.earn();
                        connections += 1;
                    }
                    false => attempts += u32::from(budget.spend()),
                }
                prop_assert!(attempts <= 20 + connections / 5);
            }
        }
    }
}
