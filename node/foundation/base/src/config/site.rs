//! Checks the settings of a manager whose cluster is one of two sites.

use super::{Finding, Site};
use std::ops::RangeInclusive;

const HOOK_TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;
const COPY_BYTES_PER_S_MIN: u64 = 16 << 10;

impl Site {
    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        if self.hook.iter().any(|path| !path.starts_with('/')) {
            found.push(Finding::error(
                "site.hook",
                "the hook is not an absolute path",
                "use the path of an executable, without arguments, for example \
                 \"/etc/seaworthy/site-hook\"",
            ));
        }
        if (self.hook_timeout_ms).is_some_and(|ms| !HOOK_TIMEOUT_MS.contains(&ms)) {
            found.push(Finding::error(
                "site.hook_timeout_ms",
                "the timeout is out of range",
                "use 100 to 600000",
            ));
        }
        if (self.copy_bytes_per_s).is_some_and(|rate| rate < COPY_BYTES_PER_S_MIN) {
            found.push(Finding::error(
                "site.copy_bytes_per_s",
                "the rate is too low to follow a primary",
                "use at least 16384, or remove the setting",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_out_of_range_are_errors() {
        let places = |text: &str| {
            let mut found = Vec::new();
            toml::from_str::<Site>(text).unwrap().check(&mut found);
            Vec::from_iter(found.into_iter().map(|finding| finding.place))
        };
        assert_eq!(places("hook = '/bin/true'\nhook_timeout_ms = 100"), [""; 0]);
        assert_eq!(places("hook = 'dns.sh'"), ["site.hook"]);
        assert_eq!(places("hook_timeout_ms = 0"), ["site.hook_timeout_ms"]);
        assert_eq!(places("copy_bytes_per_s = 0"), ["site.copy_bytes_per_s"]);
    }
}
