//! Sweeps: many runs, and what they show together.
//!
//! Reading order: [`mix`] decides which runs a sweep has; [`summary`] adds their reports up, and
//! makes the checks that need many runs, with [`operations`] and [`pairs`]; `command` is `storm
//! run` and `storm merge`; `determinism` makes the runs of a sweep twice.

pub(crate) mod command;
pub(crate) mod determinism;
pub mod mix;
pub mod operations;
pub mod pairs;
pub mod summary;
