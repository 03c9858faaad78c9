//! When the faults of a run happened. Measures and checkers refer to these times.

use std::collections::BTreeMap;
use std::time::Duration;

/// When a part of a run began and ended.
pub type Period = (Duration, Duration);

#[derive(Clone, Debug, Default)]
pub struct FaultLog {
    /// Each labelled step.
    pub labels: BTreeMap<String, Period>,
    /// Each step that injected a fault.
    pub faults: Vec<Period>,
}
