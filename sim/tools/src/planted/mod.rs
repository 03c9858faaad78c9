//! `storm planted`: each bug of `sim::planted` must be found by the right checker.

pub mod command;
pub mod search;
