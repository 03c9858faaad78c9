//! The `HEALTHCHECK` of an image.

use serde::{Deserialize, Serialize};
use service::container::START_PERIOD_MS;
use service::spec::{Health, HealthCheck};

/// Docker's default timeout of a check.
const TIMEOUT_MS: u64 = 30_000;

/// The `HEALTHCHECK` of an image. Times are nanoseconds; zero means the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageCheck {
    test: Option<Vec<String>>,
    interval: Option<u64>,
    timeout: Option<u64>,
    start_period: Option<u64>,
    start_interval: Option<u64>,
    retries: Option<u32>,
}

impl ImageCheck {
    /// `shell` is the image's `SHELL`. None for `HEALTHCHECK NONE`.
    pub fn health(&self, shell: Option<Vec<String>>) -> Option<Health> {
        let shell = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
        let (kind, words) = self.test.as_ref()?.split_first()?;
        let command = match kind.as_str() {
            _ if words.is_empty() => return None,
            "CMD" => words.to_vec(),
            "CMD-SHELL" => [&shell, words].concat(),
            _ => return None,
        };
        let ms = |ns: Option<u64>| ns.map(|ns| ns / 1_000_000).filter(|ms| *ms > 0);
        let usual = Health::new(HealthCheck::Exec { command });
        Some(Health {
            interval_ms: ms(self.interval).unwrap_or(usual.interval_ms),
            timeout_ms: ms(self.timeout).unwrap_or(TIMEOUT_MS),
            retries: self
                .retries
                .filter(|count| *count > 0)
                .unwrap_or(usual.retries),
            start_period_ms: ms(self.start_period).unwrap_or(0).max(START_PERIOD_MS),
            start_interval_ms: ms(self.start_interval).unwrap_or(0),
            ..usual
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_of_an_image_has_the_defaults_of_docker() {
        let health = |text| {
            serde_json::from_str::<ImageCheck>(text)
                .unwrap()
                .health(None)
        };
        assert_eq!(health(r#"{"Test":["NONE"]}"#), None);
        let found =
            health(r#"{"Test":["CMD-SHELL","a b"],"Interval":2000000,"Timeout":0}"#).unwrap();
        let command = ["/bin/sh", "-c", "a b"].map(str::to_owned).to_vec();
        assert_eq!(found.check, HealthCheck::Exec { command });
        assert_eq!(
            (found.interval_ms, found.timeout_ms, found.retries),
            (2, 30_000, 3)
        );
    }
}
