//! What follows from the calls that the proxies of all workers have counted: the verdicts on ramps
//! ([`ramps`] with `ramp_trial`), error [`budgets`], and the roots of a [`cascade`].

pub mod budgets;
pub mod cascade;
mod ramp_trial;
pub mod ramps;
