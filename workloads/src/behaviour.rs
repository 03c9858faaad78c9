//! Behaviour of a simulated task, parsed from its command:
//! `["sim", "slow-start", "5s", "crash-after", "30s"]`.
//!
//! | words | meaning |
//! |---|---|
//! | `ok` | runs until it gets a stop signal |
//! | `tag WORD` | no effect; makes two versions differ |
//! | `exit-after T`, `crash-after T`, `oom-after T` | ends by itself: code 0, code 1, no memory |
//! | `slow-start T` | health checks succeed only after this time |
//! | `unhealthy-after T` | health checks fail after this time |
//! | `flaky P` | each check fails with this chance (0 to 1) |
//! | `hiccups` | every third check fails |
//! | `prepare-takes T`, `start-takes T`, `stop-takes T` | duration, instead of a default |
//! | `ignore-term` | ends only when it is killed |
//! | `refuse`, `refuse-on HOST` | the image does not exist, on all workers or on one |
//! | `prepare-fails P`, `start-fails P` | a temporary error, with this chance |
//! | `latency T` | mean time for a request, in runs with callers; default 0 |
//! | `capacity N` | requests at the same time; further ones wait. Default: no limit |

use std::time::Duration;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Behaviour {
    /// Time after the start at which the task ends by itself, and how.
    pub end: Option<(Duration, End)>,
    /// Time after the start from which health checks succeed.
    pub healthy_from: Duration,
    /// Time after the start from which health checks fail.
    pub unhealthy_from: Option<Duration>,
    /// Chance that a health check fails.
    pub flaky: f64,
    pub has_hiccups: bool,
    /// Time to fetch image and files.
    pub prepare: Option<Duration>,
    /// Time until the process runs.
    pub start: Option<Duration>,
    /// Time from the stop signal until the process has ended.
    pub stop: Option<Duration>,
    /// Whether only SIGKILL ends it.
    pub ignores_term: bool,
    /// The host on which it can never run; empty for all hosts.
    pub refused: Option<String>,
    /// Chance that preparing fails.
    pub prepare_fails: f64,
    pub start_fails: f64,
    /// Mean time for a request.
    pub latency: Duration,
    /// Requests at the same time.
    pub capacity: Option<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Exit code 0.
    Done,
    /// Exit code 1.
    Crash,
    /// Killed for memory.
    Oom,
}

impl Behaviour {
    /// Parses a command.
    pub fn parse(argv: &[String]) -> Result<Behaviour, String> {
        let mut argv = argv.iter().map(String::as_str);
        if argv.next() != Some("sim") {
            return Err("a simulated worker only runs commands that start with `sim`".to_owned());
        }
        let mut it = Behaviour::default();
        while let Some(word) = argv.next() {
            match word {
                "ok" => {}
                "hiccups" => it.has_hiccups = true,
                "ignore-term" => it.ignores_term = true,
                "refuse" => it.refused = Some(String::new()),
                _ => {
                    let value = argv.next();
                    let value =
                        value.ok_or_else(|| format!("`{word}` is unknown or has no value"))?;
                    it.set(word, value)?;
                }
            }
        }
        Ok(it)
    }

    /// Applies one word with its value.
    fn set(&mut self, word: &str, value: &str) -> Result<(), String> {
        match word {
            "tag" => {}
            "exit-after" => self.end = Some((span(value)?, End::Done)),
            "crash-after" => self.end = Some((span(value)?, End::Crash)),
            "oom-after" => self.end = Some((span(value)?, End::Oom)),
            "slow-start" => self.healthy_from = span(value)?,
            "unhealthy-after" => self.unhealthy_from = Some(span(value)?),
            "flaky" => self.flaky = chance(value)?,
            "prepare-takes" => self.prepare = Some(span(value)?),
            "start-takes" => self.start = Some(span(value)?),
            "stop-takes" => self.stop = Some(span(value)?),
            "refuse-on" => self.refused = Some(value.to_owned()),
            "prepare-fails" => self.prepare_fails = chance(value)?,
            "start-fails" => self.start_fails = chance(value)?,
            "latency" => self.latency = span(value)?,
            "capacity" => {
                let count = value.parse();
                self.capacity = Some(count.map_err(|error| format!("{value:?}: {error}"))?);
            }
            other => {
                return Err(format!(
                    "unknown word `{other}` in the command of a simulated task"
                ));
            }
        }
        Ok(())
    }

    /// Whether it can never run on `host`.
    pub fn is_refused_on(&self, host: &str) -> bool {
        let place = self.refused.as_deref();
        place.is_some_and(|place| place.is_empty() || place == host)
    }

    /// Whether health checks of a process of this `age` succeed, apart from `flaky`.
    pub fn is_healthy(&self, age: Duration) -> bool {
        age >= self.healthy_from && self.unhealthy_from.is_none_or(|end| age < end)
    }
}

/// Parses a duration such as `250ms`, `3s`, `2m`, `1h`.
fn span(text: &str) -> Result<Duration, String> {
    let place = text.find(|character: char| character.is_ascii_alphabetic());
    let (number, unit) = text.split_at(place.unwrap_or(text.len()));
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => {
            return Err(format!(
                "{text:?} is not a duration such as 250ms, 3s, 2m or 1h"
            ));
        }
    };
    let number: u64 = number
        .parse()
        .map_err(|error| format!("{text:?}: {error}"))?;
    Ok(Duration::from_millis(number.saturating_mul(unit_ms)))
}

/// Parses a probability.
fn chance(text: &str) -> Result<f64, String> {
    let number: f64 = text.parse().map_err(|error| format!("{text:?}: {error}"))?;
    (0.0..=1.0)
        .contains(&number)
        .then_some(number)
        .ok_or_else(|| format!("{text:?} is not a number from 0 to 1"))
}
