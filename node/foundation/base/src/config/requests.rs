//! Checks the limits for the requests to the HTTP API.

use super::{Finding, Limits};

/// Longest allowed `limits.requests_wait_ms`. Clients give up sooner.
const WAIT_MS_MAX: u64 = 60_000;

impl Limits {
    pub(super) fn check_requests(&self, found: &mut Vec<Finding>) {
        if self.requests_waiting_max > 0 && self.requests_max == 0 && self.requests_per_s == 0 {
            found.push(Finding::error(
                "limits.requests_waiting_max",
                "this setting has no effect without a request limit",
                "set limits.requests_max or limits.requests_per_s",
            ));
        }
        if self.requests_burst > 0 && self.requests_per_s == 0 {
            found.push(Finding::error(
                "limits.requests_burst",
                "a burst limit requires a rate limit",
                "set limits.requests_per_s",
            ));
        }
        if !(1..=WAIT_MS_MAX).contains(&self.requests_wait_ms) {
            found.push(Finding::error(
                "limits.requests_wait_ms",
                format!("{} ms is out of range", self.requests_wait_ms),
                format!("use 1 to {WAIT_MS_MAX}"),
            ));
        }
        if !(1..=100).contains(&self.requests_shed_percent) {
            found.push(Finding::error(
                "limits.requests_shed_percent",
                format!("{} percent is out of range", self.requests_shed_percent),
                "use 1 to 100",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn limits_for_requests_that_cannot_work_are_refused() {
        let mut config = Config::single_node("/data".as_ref());
        let refused = |config: &Config| {
            let places = config.validate().into_iter().map(|finding| finding.place);
            places.filter(|key| key.contains("requests")).count()
        };
        assert_eq!(refused(&config), 0);
        let limits = &mut config.limits;
        (limits.requests_waiting_max, limits.requests_burst) = (1, 1);
        (limits.requests_wait_ms, limits.requests_shed_percent) = (0, 101);
        assert_eq!(refused(&config), 4);
        config.limits.requests_per_s = 10;
        assert_eq!(refused(&config), 2);
    }
}
