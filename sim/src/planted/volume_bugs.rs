//! Planted bugs of replicated volumes.

use super::{Bug, Injection};
use crate::run::plan::Plan;
use scenarios::Checker;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VolumeBug {
    SkippedFlush,
    SkippedDiscard,
    IgnoredExpiry,
}

impl VolumeBug {
    pub(crate) fn is_in(self, plan: &Plan) -> bool {
        let active = plan.planted_bug.filter(|planted| planted.is_active);
        active.is_some_and(|planted| planted.bug.injection == Injection::Volume(self))
    }
}

pub(super) static VOLUME_BUGS: [Bug; 3] = [
    Bug {
        name: "skip-volume-flush",
        description: "a device acknowledges a flush before its writes are committed",
        injected_how: "writer: flushes succeed without a call of the device",
        injection: Injection::Volume(VolumeBug::SkippedFlush),
        scenarios: &["short-volumes"],
        checkers: &[Checker::BlockDurability],
        crash_mode: None,
    },
    Bug {
        name: "skip-volume-discard",
        description: "discarded blocks keep their contents",
        injected_how: "writer: discards succeed without a call of the device",
        injection: Injection::Volume(VolumeBug::SkippedDiscard),
        scenarios: &["short-volumes"],
        checkers: &[Checker::BlockHistory],
        crash_mode: None,
    },
    Bug {
        name: "ignore-volume-lease",
        description: "tasks run until their device learns that it is fenced",
        injected_how: "writer: an expired lease counts as held",
        injection: Injection::Volume(VolumeBug::IgnoredExpiry),
        scenarios: &["short-volumes"],
        checkers: &[Checker::WriterLease],
        crash_mode: None,
    },
];
