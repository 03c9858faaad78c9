//! Rehearsals of outages: which ones a cluster gets, and what their runs show.
//!
//! Reading order: `result`; `stage`, the cluster for the simulator; `layout`, where its tasks and
//! data are; `outages`; `measure`, the figures of one run; `statistics`, those of all runs.
//!
//! This crate runs nothing. `sim::rehearse` makes the runs.

pub mod accept;
mod layout;
mod measure;
mod outages;
pub mod page;
mod result;
mod stage;
mod statistics;

pub use layout::{Layout, Partition};
pub use measure::{
    CALL_INTERVAL, CALL_TIMEOUT, Evidence, Figures, INGRESS_CALLER, KEYS_CALLER, RunResult,
};
pub use outages::{Damage, choose};
pub use result::*;
pub use stage::{Ingress, OPEN_LABEL, Stage, StagedService};
pub use statistics::{effects, have_converged};
