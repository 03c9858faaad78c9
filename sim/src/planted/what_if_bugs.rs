//! Planted bugs of predictions.

use super::{Bug, Injection, PlantedBug};
use crate::workers::what_if::WhatIfBug;
use scenarios::Checker;

impl PlantedBug {
    /// The bug, if it is an active one of predictions.
    pub(crate) fn of_what_if(self) -> Option<WhatIfBug> {
        match self.bug.injection {
            Injection::WhatIf(bug) if self.is_active => Some(bug),
            _ => None,
        }
    }
}

pub(super) static WHAT_IF_BUGS: [Bug; 1] = [Bug {
    name: "what-if-spares-managers",
    description: "a prediction forgets the manager on the machine of a worker",
    injected_how: "operator: the label that joins the two is not set",
    injection: Injection::WhatIf(WhatIfBug::SeparateMachines),
    scenarios: &["short-what-if"],
    checkers: &[Checker::Predictions],
    crash_mode: None,
}];
