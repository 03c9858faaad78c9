//! Stops connections to a task whose last connections have failed. Pure.
//!
//! ```text
//!   closed -- consecutive failures --> open -- after a while --> half-open -- successes --> closed
//!                                       ^                           |
//!                                       +------- one failure -------+
//! ```
//!
//! Half-open, a few connections at a time test the task.

use rt::Instant;
use service::spec::Breaker as Rules;
use std::time::Duration;

/// What a connection says about its task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The task responded.
    Success,
    /// The task could not be reached, or ended the connection without a response.
    Failure,
    /// The task did not respond to a caller outside of the cluster, whose request may be the cause.
    /// The pool decides whether that is a failure.
    Doubtful,
    /// The client ended the connection first.
    Unknown,
}

/// The state of a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Closed {
        /// Consecutive failures.
        failures: u32,
    },
    Open {
        until: Instant,
    },
    HalfOpen {
        /// Connections without an outcome.
        probes: u32,
        successes: u32,
        since: Instant,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Breaker {
    state: State,
    /// Number of the state. Outcomes of connections from earlier states are ignored.
    epoch: u64,
}

impl Default for Breaker {
    fn default() -> Self {
        Breaker {
            state: State::Closed { failures: 0 },
            epoch: 0,
        }
    }
}

impl Breaker {
    pub fn state(&self) -> State {
        self.state
    }

    /// Whether a connection may begin.
    pub fn allows(&self, rules: &Rules, now: Instant) -> bool {
        match self.state {
            State::Closed { .. } => true,
            State::Open { until } => until <= now,
            State::HalfOpen { probes, .. } => probes < rules.probes || self.is_stuck(rules, now),
        }
    }

    /// Whether its test connections are open for long without an outcome. Clients may keep
    /// connections that they do not use.
    fn is_stuck(&self, rules: &Rules, now: Instant) -> bool {
        let longest = Duration::from_millis(rules.open_ms);
        matches!(self.state, State::HalfOpen { probes, since, .. }
            if probes >= rules.probes && now.since(since) >= longest)
    }

    /// A connection begins. Returns the number for its outcome.
    pub fn begin(&mut self, rules: &Rules, now: Instant) -> u64 {
        let is_over = matches!(self.state, State::Open { until } if until <= now);
        if is_over || self.is_stuck(rules, now) {
            self.change(State::HalfOpen {
                probes: 0,
                successes: 0,
                since: now,
            });
        }
        if let State::HalfOpen { probes, since, .. } = &mut self.state {
            if *probes == 0 {
                *since = now;
            }
            *probes += 1;
        }
        self.epoch
    }

    /// The number for the outcome of a further request on a connection. None unless it is closed:
    /// only new connections test a task.
    pub fn closed_epoch(&self) -> Option<u64> {
        matches!(self.state, State::Closed { .. }).then_some(self.epoch)
    }

    /// An operator ends the wait. The breaker becomes half-open, so that the task does not get all
    /// calls at once.
    pub fn reset(&mut self, now: Instant) {
        if let State::Open { .. } = self.state {
            self.change(State::HalfOpen {
                probes: 0,
                successes: 0,
                since: now,
            });
        }
    }

    /// A connection has its outcome. Each connection has one.
    pub fn end(&mut self, epoch: u64, outcome: Outcome, rules: &Rules, now: Instant) {
        if epoch != self.epoch {
            return;
        }
        let opened = State::Open {
            until: now.plus(Duration::from_millis(rules.open_ms)),
        };
        match (&mut self.state, outcome) {
            (State::Closed { failures }, Outcome::Success) => *failures = 0,
            (State::Closed { failures }, Outcome::Failure) => {
                *failures += 1;
                if *failures >= rules.failures {
                    self.change(opened);
                }
            }
            (State::HalfOpen { .. }, Outcome::Failure) => self.change(opened),
            (
                State::HalfOpen {
                    probes, successes, ..
                },
                outcome,
            ) => {
                *probes = probes.saturating_sub(1);
                *successes += u32::from(outcome == Outcome::Success);
                if *successes >= rules.successes {
                    self.change(State::Closed { failures: 0 });
                }
            }
            (State::Closed { .. }, Outcome::Unknown | Outcome::Doubtful)
            | (State::Open { .. }, _) => {}
        }
    }

    fn change(&mut self, state: State) {
        self.state = state;
        self.epoch += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const RULES: Rules = Rules {
        failures: 5,
        open_ms: 30_000,
        probes: 3,
        successes: 3,
    };

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    /// Runs a script and returns the state after each step. `+` and `-` are whole connections, `<`
    /// one that stays open, `reset` an operator, and a number lets so many seconds pass.
    fn script(steps: &str) -> String {
        let (mut breaker, mut now_ms) = (Breaker::default(), 0);
        let mut lines = String::new();
        for step in steps.split_whitespace() {
            let now = at(now_ms);
            let allowed = breaker.allows(&RULES, now);
            match step {
                "+" | "-" | "<" if !allowed => {}
                "+" | "-" | "<" => {
                    let epoch = breaker.begin(&RULES, now);
                    let outcome = match step {
                        "+" => Some(Outcome::Success),
                        "-" => Some(Outcome::Failure),
                        _ => None,
                    };
                    if let Some(outcome) = outcome {
                        breaker.end(epoch, outcome, &RULES, now);
                    }
                }
                "reset" => breaker.reset(now),
                seconds => now_ms += 1_000 * seconds.parse::<u64>().unwrap(),
            }
            let state = match breaker.state() {
                State::Closed { failures } => format!("closed {failures}"),
                State::Open { .. } => "open".to_owned(),
                State::HalfOpen {
                    probes, successes, ..
                } => format!("testing {probes} {successes}"),
            };
            lines += &format!("{step} {state}\n");
        }
        lines
    }

    /// T-28, N-F2.
    #[test]
    fn five_failures_open_it_and_three_successes_close_it() {
        let lines = script("- - - - + - - - - - + 29 + 1 + + - 30 + + +");
        let expected = "\
- closed 1
- closed 2
- closed 3
- closed 4
+ closed 0
- closed 1
- closed 2
- closed 3
- closed 4
- open
+ open
29 open
+ open
1 open
+ testing 0 1
+ testing 0 2
- open
30 open
+ testing 0 1
+ testing 0 2
+ closed 0
";
        assert_eq!(lines, expected);
    }

    #[test]
    fn only_three_connections_test_a_task_at_a_time() {
        let lines = script("- - - - - 30 < < < < +");
        assert!(
            lines.ends_with("< testing 3 0\n< testing 3 0\n+ testing 3 0\n"),
            "{lines}"
        );
    }

    /// U-12.
    #[test]
    fn a_reset_leads_to_half_open_and_never_to_closed() {
        let lines = script("- reset - - - - reset reset - reset 99 < < < < reset");
        let expected = "\
- closed 1
reset closed 1
- closed 2
- closed 3
- closed 4
- open
reset testing 0 0
reset testing 0 0
- open
reset testing 0 0
99 testing 0 0
< testing 1 0
< testing 2 0
< testing 3 0
< testing 3 0
reset testing 3 0
";
        assert_eq!(lines, expected);
    }

    proptest! {
        /// No connection begins while the breaker is open, and never are there too many probes.
        #[test]
        fn an_open_breaker_lets_nothing_through(
            steps in prop::collection::vec((0u8..6, 0u64..20_000), 0..300),
        ) {
            let (mut breaker, mut now_ms, mut open) = (Breaker::default(), 0, Vec::new());
            let mut opened_ms = None;
            for (step, number) in steps {
                now_ms += number / 10;
                let now = at(now_ms);
                if step < 3 {
                    if breaker.allows(&RULES, now) {
                        prop_assert!(opened_ms.is_none_or(|since| since + RULES.open_ms <= now_ms));
                        open.push(breaker.begin(&RULES, now));
                    }
                } else if !open.is_empty() {
                    let epoch = open.remove(number as usize % open.len());
                    let outcome = [Outcome::Success, Outcome::Failure, Outcome::Unknown];
                    let was_open = matches!(breaker.state(), State::Open { .. });
                    breaker.end(epoch, outcome[usize::from(step) - 3], &RULES, now);
                    if !was_open && matches!(breaker.state(), State::Open { .. }) {
                        opened_ms = Some(now_ms);
                    }
                }
                if let State::HalfOpen { probes, .. } = breaker.state() {
                    prop_assert!(probes <= RULES.probes);
                }
            }
        }
    }
}
