//! When the tasks of a lost machine are replaced (`docs/operate/failover.md`).

use crate::check::TIME_MS_MAX;
use crate::is_default;
use crate::spec::{Mode, RestartCondition, Spec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A shorter lease would not outlast the loss of a manager.
pub const LEASE_MS_MIN: u64 = 10_000;
const LEASE_MS_MAX: u64 = 30_000;

/// When the tasks of a lost machine are replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "FailoverPolicy")]
pub struct Failover {
    /// How long a lost task may return before it is replaced, milliseconds. Changes start no
    /// rollout.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(range(max = TIME_MS_MAX))]
    pub delay_ms: u64,
    /// Shortens the lease of a service with `lease`, milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = LEASE_MS_MIN, max = LEASE_MS_MAX))]
    pub lease_ms: Option<u64>,
}

impl Failover {
    /// How much earlier than the lease of its worker that of a task ends, milliseconds.
    pub fn lease_early_ms(&self, worker_lease_ms: u64) -> u64 {
        self.lease_ms
            .map_or(0, |ms| worker_lease_ms.saturating_sub(ms))
    }
}

impl Spec {
    /// Whether its tasks are given up once their worker is unreachable. The others wait until it
    /// is down: they could not start elsewhere any sooner, or are jobs that should not run twice.
    pub fn fails_over_early(&self) -> bool {
        self.mode == Mode::Replicated
            && self.volumes.iter().all(|mount| mount.replicated)
            && self.is_long_running()
            && (!self.lease || self.failover.lease_ms.is_some())
    }

    /// Whether it is a server, and not a job that would do its work twice if it were replaced.
    pub fn is_long_running(&self) -> bool {
        let serves = !(self.ports.is_empty() && self.expose.is_empty() && self.routes.is_empty());
        self.schedule.is_none() && (serves || self.restart.condition != RestartCondition::Never)
    }

    pub(crate) fn check_failover(&self, faults: &mut Vec<String>) {
        if self.failover.delay_ms > TIME_MS_MAX {
            faults.push("`failover.delay_ms` is too long: at most a year".to_owned());
        }
        let Some(lease_ms) = self.failover.lease_ms else {
            return;
        };
        if !self.lease {
            faults.push("`failover.lease_ms` needs `lease`: set both or neither".to_owned());
        }
        if !(LEASE_MS_MIN..=LEASE_MS_MAX).contains(&lease_ms) {
            faults.push(format!(
                "`failover.lease_ms` is {lease_ms}: a lease lasts from 10 to 30 seconds"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(rest: &str) -> Spec {
        toml::from_str(&format!("name = 'a'\ncommand = ['a']\n{rest}")).unwrap()
    }

    #[test]
    fn only_services_that_gain_from_it_fail_over_early() {
        for (rest, is_early) in [
            ("", true),
            ("restart.condition = 'on-failure'", true),
            ("restart.condition = 'never'\nexpose = [80]", true),
            ("lease = true\nfailover.lease_ms = 10000", true),
            ("restart.condition = 'never'", false),
            ("schedule = '0 0 * * *'", false),
            ("mode = 'global'", false),
            ("lease = true", false),
            ("volumes = [{ volume = 'v', target = '/v' }]", false),
        ] {
            assert_eq!(spec(rest).fails_over_early(), is_early, "{rest}");
        }
    }

    #[test]
    fn a_lease_is_bounded_and_changes_only_with_new_tasks() {
        let short = spec("lease = true\nfailover.lease_ms = 10000");
        assert_eq!(short.check(), Ok(()));
        assert!(spec("failover.lease_ms = 10000").check().is_err());
        assert!(spec("lease = true\nfailover.lease_ms = 9").check().is_err());
        assert!(short.needs_rollout(&spec("lease = true")));
        assert!(!spec("failover.delay_ms = 9").needs_rollout(&spec("")));
    }
}
