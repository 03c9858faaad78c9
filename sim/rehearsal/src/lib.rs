//! Rehearsals of outages: which ones a cluster gets, and what their runs show.
//!
//! This crate runs nothing. `sim::rehearse` makes the runs.

pub mod page;
mod result;

pub use result::*;
