//! Fuzz tests for decoders and parsers.
//!
//! A [`Target`] is a function that gets random bytes and panics if a property is violated. The
//! property is never "it succeeds", but "it does not panic, and accepted input is valid". [`run`]
//! calls it repeatedly. Each iteration uses its own ChaCha stream, derived from target, seed and
//! iteration, so each failure can be replayed alone with
//! `cargo run -p fuzz -- TARGET SEED ITERATION`.
//!
//! Modules: [`mutate`] generates the input; [`disk`], [`wire`] and [`text`] are the targets, for
//! files, messages of peers, and text that people write.
//!
//! There is no coverage guidance. Our formats have checksums, so the targets start from valid
//! samples and correct the checksums after a mutation.

pub mod disk;
pub mod mutate;
pub mod text;
pub mod wire;

use mutate::Source;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A function to fuzz.
#[derive(Clone, Copy)]
pub struct Target {
    /// Name in commands and failures.
    pub name: &'static str,
    /// Cost of an iteration, relative to a decoder in memory. The smoke test divides its iterations
    /// by this.
    pub cost: u64,
    /// Reads input from the source and panics if a property is violated. Returns true if the input
    /// was accepted.
    pub run: fn(&mut Source) -> bool,
}

/// A violated property, and how to reproduce it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub target: &'static str,
    pub seed: u64,
    pub iteration: u64,
    /// Message of the panic.
    pub message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure {
            target,
            seed,
            iteration,
            message,
        } = self;
        write!(
            out,
            "{target}: {message}\n  reproduce with: cargo run -p fuzz -- {target} {seed} {iteration}"
        )
    }
}

pub fn targets() -> Vec<Target> {
    [disk::TARGETS, wire::TARGETS, text::TARGETS].concat()
}

/// Runs `iterations` of a target and returns how many inputs were accepted. Stops at the first
/// failure.
pub fn run(target: Target, seed: u64, iterations: u64) -> Result<u64, Failure> {
    let accepted = (0..iterations).map(|iteration| run_once(target, seed, iteration));
    accepted.map(|accepted| accepted.map(u64::from)).sum()
}

/// Runs one iteration. Returns true if the input was accepted.
pub fn run_once(target: Target, seed: u64, iteration: u64) -> Result<bool, Failure> {
    let mut source = Source::new(target.name, seed, iteration);
    catch_unwind(AssertUnwindSafe(|| (target.run)(&mut source))).map_err(|panic| Failure {
        target: target.name,
        seed,
        iteration,
        message: message(panic.as_ref()),
    })
}

/// The message of a panic.
fn message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_else(|| "a panic without a message".to_owned())
}
