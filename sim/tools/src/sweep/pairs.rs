//! Which pairs of features a sweep has run together. Pure.

use sim::run::features::{EXCUSED_PAIRS, FEATURES};
use std::collections::BTreeMap;
use std::fmt;

/// The number of runs with each pair, in the order of [`FEATURES`]. A feature that is paired with
/// itself has all its runs.
#[derive(Default)]
pub struct Pairs(BTreeMap<[String; 2], u64>);

impl Pairs {
    /// Adds a run. `features` must be in the order of [`FEATURES`].
    pub fn add(&mut self, features: &[impl ToString]) {
        for (index, first) in features.iter().enumerate() {
            for second in &features[index..] {
                *self
                    .0
                    .entry([first, second].map(ToString::to_string))
                    .or_default() += 1;
            }
        }
    }

    /// Each pair of different features that is not excused, with its number of runs.
    pub fn required(&self) -> impl Iterator<Item = ([&'static str; 2], u64)> {
        let required = all().filter(|pair| !is_excused(*pair));
        required.map(|pair| (pair, self.runs(pair)))
    }

    /// Pairs that are neither run nor excused, and excuses that are wrong.
    pub fn problems(&self) -> Vec<String> {
        let missing = self.required().filter(|(_, runs)| *runs == 0);
        let describe = |([first, second], _): ([&str; 2], u64)| {
            format!("neither run nor excused: {first} with {second}")
        };
        let mut problems = Vec::from_iter(missing.map(describe));

        for (pair, reason) in EXCUSED_PAIRS {
            if !all().any(|known| known == *pair) || reason.is_empty() {
                problems.push(format!(
                    "the excuse for {pair:?} names no pair, or no reason"
                ));
            } else if self.runs(*pair) > 0 {
                problems.push(format!("{pair:?} has run: remove its excuse"));
            }
        }
        problems
    }

    fn runs(&self, pair: [&str; 2]) -> u64 {
        self.0.get(&pair.map(str::to_owned)).copied().unwrap_or(0)
    }
}

impl fmt::Display for Pairs {
    /// Formats a triangle of counts, whose columns are numbered like its rows.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:24}", "runs with both (-: never)")?;
        for number in 1..=FEATURES.len() {
            write!(out, " {number:5}")?;
        }
        writeln!(out)?;

        for (index, second) in FEATURES.iter().enumerate() {
            write!(out, "{:2} {:22}", index + 1, second.name)?;
            for first in &FEATURES[..=index] {
                let pair = [first.name, second.name];
                match self.runs(pair) {
                    0 if is_excused(pair) => write!(out, " {:>5}", "-")?,
                    runs => write!(out, " {runs:5}")?,
                }
            }
            writeln!(out)?;
        }
        Ok(())
    }
}

fn all() -> impl Iterator<Item = [&'static str; 2]> {
    FEATURES.iter().enumerate().flat_map(|(index, first)| {
        let later = FEATURES[index + 1..].iter();
        later.map(|second| [first.name, second.name])
    })
}

fn is_excused(pair: [&str; 2]) -> bool {
    EXCUSED_PAIRS.iter().any(|(excused, _)| *excused == pair)
}
