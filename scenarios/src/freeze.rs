//! Faults that last until the cluster has had time to work around them.
//!
//! A run that repairs every fault within seconds cannot see a cluster that is down until the
//! repair. The idea is that of TigerBeetle's liveness mode.

use crate::{Action, Span, Step};
use serde::{Deserialize, Serialize};

/// At a random time, no further step begins. Some of the faults that are in effect stay, and the
/// others end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Freeze {
    /// Time, in seconds from the start of the part with faults.
    pub at_s: Span,
    /// Duration, in seconds of real timers: `cluster.time_scale` divides it. If a worker is
    /// killed or paused for long, the time until it is marked down is added.
    pub for_s: Span,
    /// The most faults that stay; a seed chooses one number. Two usually leave three machines
    /// without a quorum, and then little can be required of them.
    pub faults_max: Vec<u32>,
}

impl Default for Freeze {
    fn default() -> Self {
        Freeze {
            at_s: Span::one(5.0),
            for_s: Span::one(30.0),
            faults_max: vec![1],
        }
    }
}

impl Freeze {
    /// Why it cannot be used with these steps.
    pub(crate) fn problem(&self, steps: &[Step]) -> Option<&'static str> {
        let is_too_late = |step: &Step| step.at_s.low >= self.at_s.high;
        if self.faults_max.is_empty() {
            Some("cluster.freeze.faults_max needs at least one choice")
        } else if self.at_s.low < 0.0 || self.for_s.low <= 0.0 {
            Some("cluster.freeze: at_s must be at least 0, and for_s above 0")
        } else if !steps.is_empty() && steps.iter().all(is_too_late) {
            Some("no step begins before cluster.freeze.at_s, so none would happen: raise it")
        } else {
            None
        }
    }
}

/// Faults that the cluster does not yet work around, so that they end on time despite a freeze.
/// The availability checker has no excuse for them: to require that they are survived, delete a
/// row.
pub const NOT_FROZEN: &[(&str, &str)] = &[
    ("disk_stall", SLOW_DISK),
    ("log_stall", SLOW_DISK),
    ("store_stall", SLOW_DISK),
    ("disk_slow", SLOW_DISK),
    (
        "disk_sync_error",
        "a single error does not make a machine unfit",
    ),
    ("lose_responses", LOSSY_NETWORK),
    ("delay_messages", LOSSY_NETWORK),
    ("executor_fails", "no probe starts a task"),
];

const SLOW_DISK: &str = "a disk that stalls cannot be told from an overloaded one";
const LOSSY_NETWORK: &str = "a machine is fit while some of its connections work";

impl Action {
    /// Whether a freeze makes this fault last, if it has a duration.
    pub fn can_be_frozen(&self) -> bool {
        let table = toml::Table::try_from(self).expect("an action is a table");
        let kind = table["kind"].as_str();
        self.is_fault() && NOT_FROZEN.iter().all(|(name, _)| Some(*name) != kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_names_a_kind_of_step() {
        for (kind, _) in NOT_FROZEN {
            let error = toml::from_str::<Action>(&format!("kind = '{kind}'")).unwrap_err();
            assert!(error.message().contains("missing field"), "{kind}: {error}");
        }
    }

    #[test]
    fn a_pause_is_frozen_and_a_stalled_disk_is_not() {
        let action = |kind| {
            toml::from_str::<Action>(&format!("kind = '{kind}'\nwho = 'any'\nfor_s = 1")).unwrap()
        };
        assert!(action("pause").can_be_frozen());
        assert!(!action("disk_stall").can_be_frozen());
    }
}
