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

pub(super) static WHAT_IF_BUGS: [Bug; 2] = [
    Bug {
        name: "what-if-spares-managers",
        description: "a prediction forgets the manager on the machine of a worker",
        injected_how: "operator: the label that joins the two is not set",
        injection: Injection::WhatIf(WhatIfBug::SeparateMachines),
        scenarios: &["short-what-if"],
        checkers: &[Checker::Predictions],
        crash_mode: None,
    },
    Bug {
        name: "what-if-moves-first",
        description: "a prediction starts replacements before a machine has crashed",
        injected_how: "operator: the question has a drain before each crash",
        injection: Injection::WhatIf(WhatIfBug::GracefulCrash),
        scenarios: &["short-what-if"],
        checkers: &[Checker::Predictions],
        crash_mode: None,
    },
];
