//! One run of `storm rehearse`: `build` starts the user's cluster, `users` call it, and `run` makes
//! one outage.

mod build;
mod run;
mod users;

pub(crate) use run::simulate;

use rehearsal::{Outage, Stage};
use std::sync::Arc;

/// The cluster and the outage of a run.
#[derive(Clone, Debug)]
pub struct Trial {
    pub stage: Arc<Stage>,
    pub outage: Outage,
}
