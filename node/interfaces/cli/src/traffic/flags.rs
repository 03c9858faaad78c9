//! The flags that limit the connections to published ports.

use crate::args::{duration, on_off};
use clap::Args;
use service::spec::{Retry, Shed, Traffic};

const HEADING: &str = "Connections to published ports, per worker";

#[derive(Clone, Debug, Default, Args)]
pub struct TrafficFlags {
    /// Maximum number of concurrent connections; 0 for no limit
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connections_max: Option<u32>,
    /// Maximum number of concurrent connections from one address; 0 for no limit
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connections_per_address: Option<u32>,
    /// Number of connections that may queue when a limit is reached; the rest are closed
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connections_waiting: Option<u32>,
    /// Maximum number of new connections per second; 0 for no limit
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connection_rate: Option<u32>,
    /// Burst size of the rate limit [default: the rate]
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connection_burst: Option<u32>,
    /// Circuit breaker: reject connections while all tasks fail; on or off (default)
    #[arg(long, value_name = "on|off", value_parser = on_off(), help_heading = HEADING)]
    #[arg(hide_possible_values = true)]
    pub breaker: Option<bool>,
    /// Eject tasks that fail or are slower than the others; on or off (default)
    #[arg(long, value_name = "on|off", value_parser = on_off(), help_heading = HEADING)]
    #[arg(hide_possible_values = true)]
    pub outliers: Option<bool>,
    /// Shed low-class requests from this percentage of the limits upward; 0 to disable load
    /// shedding
    #[arg(long, value_name = "PERCENT", help_heading = HEADING)]
    pub shed_threshold: Option<u32>,
    /// Maximum attempts for an idempotent request to a route, including after 502, 503 and 504; 0
    /// for the default
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub retry_attempts: Option<u32>,
    /// How long a request may queue when a limit is reached; 0 for the default
    #[arg(long, value_name = "TIME", value_parser = timeout_ms, help_heading = HEADING)]
    pub queue_timeout: Option<u64>,
    /// Timeout for connecting to a task; 0 for the default
    #[arg(long, value_name = "TIME", value_parser = timeout_ms, help_heading = HEADING)]
    pub connect_timeout: Option<u64>,
    /// Timeout for a task to start its response; 0 for the default
    #[arg(long, value_name = "TIME", value_parser = timeout_ms, help_heading = HEADING)]
    pub response_timeout: Option<u64>,
    /// Close connections that are idle for this long; 0 for the default
    #[arg(long, value_name = "TIME", value_parser = timeout_ms, help_heading = HEADING)]
    pub idle_timeout: Option<u64>,
    /// Percentage of connections to send to the new version during a rollout
    #[arg(long, value_name = "PERCENT", help_heading = HEADING)]
    pub current_share: Option<u32>,
}

impl TrafficFlags {
    /// Applies the flags to `traffic`. Fields without a flag stay unchanged.
    pub(crate) fn apply(&self, traffic: &mut Traffic) {
        let set = |field: &mut u32, given: Option<u32>| *field = given.unwrap_or(*field);
        set(&mut traffic.connections_max, self.connections_max);
        set(&mut traffic.per_address_max, self.connections_per_address);
        set(&mut traffic.waiting_max, self.connections_waiting);
        set(&mut traffic.rate_max, self.connection_rate);
        set(&mut traffic.burst_max, self.connection_burst);
        traffic.current_percent = self.current_share.or(traffic.current_percent);
        if let Some(is_on) = self.breaker {
            traffic.breaker = is_on.then(|| traffic.breaker.take().unwrap_or_default());
        }
        if let Some(is_on) = self.outliers {
            traffic.outliers = is_on.then(|| traffic.outliers.unwrap_or_default());
        }
        if let Some(threshold_percent) = self.shed_threshold {
            traffic.shed = (threshold_percent > 0).then_some(Shed { threshold_percent });
        }
        if let Some(attempts) = self.retry_attempts {
            let retry = traffic.retry.unwrap_or_default();
            traffic.retry = (attempts > 0).then_some(Retry { attempts, ..retry });
        }
        let timeouts = &mut traffic.timeouts;
        for (field, given) in [
            (&mut timeouts.queue_ms, self.queue_timeout),
            (&mut timeouts.connect_ms, self.connect_timeout),
            (&mut timeouts.response_ms, self.response_timeout),
            (&mut timeouts.idle_ms, self.idle_timeout),
        ] {
            *field = given.or(*field).filter(|ms| *ms > 0);
        }
    }
}

/// Parses a duration, and rounds it up to milliseconds.
fn timeout_ms(text: &str) -> Result<u64, String> {
    let span = duration(text)?;
    Ok(u64::try_from(span.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};
    use service::spec::Outliers;

    fn apply(line: &str, traffic: &mut Traffic) {
        let command = TrafficFlags::augment_args(Command::new("test").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        let flags = TrafficFlags::from_arg_matches(&matches).unwrap();
        flags.apply(traffic);
    }

    #[test]
    fn flags_set_keep_and_remove_the_tables() {
        let mut traffic = Traffic::default();
        apply("--outliers on --response-timeout 1.5s", &mut traffic);
        apply("--retry-attempts 2 --shed-threshold 70", &mut traffic);
        assert_eq!(traffic.outliers, Some(Outliers::default()));
        assert_eq!(traffic.timeouts.response_ms, Some(1_500));
        assert_eq!(traffic.retry.unwrap().attempts, 2);
        assert_eq!(traffic.shed.unwrap().threshold_percent, 70);
        let off = "--outliers off --response-timeout 0 --retry-attempts 0 --shed-threshold 0";
        apply(off, &mut traffic);
        assert_eq!(traffic, Traffic::default());
    }
}
