//! The flags that limit the connections to published ports.

use clap::Args;
use service::spec::{Breaker, Traffic};

const HEADING: &str = "Connections to published ports, for each worker";

#[derive(Clone, Debug, Default, Args)]
pub struct TrafficFlags {
    /// Maximum number of connections at the same time; 0 for no limit
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connections_max: Option<u32>,
    /// Connections that may wait when a limit is reached; others are closed
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connections_waiting: Option<u32>,
    /// New connections per second; 0 for no limit
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connection_rate: Option<u32>,
    /// Burst size of the rate limit [default: the rate]
    #[arg(long, value_name = "N", help_heading = HEADING)]
    pub connection_burst: Option<u32>,
    /// Circuit breaker: reject connections while all tasks fail; on or off (default)
    #[arg(long, value_name = "on|off", value_parser = ["on", "off"], help_heading = HEADING)]
    #[arg(hide_possible_values = true)]
    pub breaker: Option<String>,
    /// Percentage of connections for tasks of the new version during a rollout
    #[arg(long, value_name = "PERCENT", help_heading = HEADING)]
    pub current_share: Option<u32>,
}

impl TrafficFlags {
    /// Applies the flags to `traffic`. Fields without a flag stay unchanged.
    pub(super) fn apply(&self, traffic: &mut Traffic) {
        let set = |field: &mut u32, given: Option<u32>| *field = given.unwrap_or(*field);
        set(&mut traffic.connections_max, self.connections_max);
        set(&mut traffic.waiting_max, self.connections_waiting);
        set(&mut traffic.rate_max, self.connection_rate);
        set(&mut traffic.burst_max, self.connection_burst);
        traffic.current_percent = self.current_share.or(traffic.current_percent);
        match self.breaker.as_deref() {
            Some("on") => drop(traffic.breaker.get_or_insert_with(Breaker::default)),
            Some(_) => traffic.breaker = None,
            None => {}
        }
    }
}
