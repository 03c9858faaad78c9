//! The settings for an external load balancer, which all proxies share.

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub const HEALTH_PORT: u16 = 8_299;
/// A shutdown may wait twice this long, and systemd gives the worker ten minutes.
const DRAIN_MS_MAX: u64 = 120_000;
const LIST_LEN_MAX: usize = 256;

/// Settings for an external load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Balancer {
    /// Each worker answers HTTP health checks on this port.
    pub health_port: u16,
    /// How long a machine fails its health check before it shuts down. Open requests then get the
    /// same time to finish.
    pub drain_ms: u64,
    /// Addresses or CIDR ranges of HTTP proxies whose headers name the client.
    pub trusted_proxies: Vec<String>,
    /// They send `Forwarded` instead of `X-Forwarded-For` and `X-Forwarded-Proto`.
    pub forwarded: bool,
    /// Addresses or CIDR ranges whose connections must begin with a PROXY protocol header.
    pub proxy_protocol_from: Vec<String>,
    /// The ports to which that applies. Empty: all.
    pub proxy_protocol_ports: BTreeSet<u16>,
}

impl Default for Balancer {
    fn default() -> Self {
        Balancer {
            health_port: HEALTH_PORT,
            drain_ms: 15_000,
            trusted_proxies: Vec::new(),
            forwarded: false,
            proxy_protocol_from: Vec::new(),
            proxy_protocol_ports: BTreeSet::new(),
        }
    }
}

impl Balancer {
    /// Returns the first problem, with a hint how to fix it.
    pub fn check(&self) -> Result<(), String> {
        let ranges = || self.trusted_proxies.iter().chain(&self.proxy_protocol_from);
        if ranges().count().max(self.proxy_protocol_ports.len()) > LIST_LEN_MAX {
            return Err(format!(
                "list at most {LIST_LEN_MAX} address ranges and {LIST_LEN_MAX} ports"
            ));
        }
        for text in ranges() {
            let problem = match parse_range(text) {
                None => "is not an IP address or a CIDR range, such as 10.0.1.0/24",
                Some(range) if range.prefix_len() == 0 => {
                    "would let every client forge its address: list only the load balancers"
                }
                Some(_) => continue,
            };
            return Err(format!("\"{text:.64}\" {problem}"));
        }
        if self.health_port < 1_024 {
            return Err("the health port must be 1024 or higher".to_owned());
        }
        if self.drain_ms > DRAIN_MS_MAX {
            let seconds = DRAIN_MS_MAX / 1_000;
            return Err(format!(
                "the drain time must be at most {seconds} s: let the load balancer check more often"
            ));
        }
        if self.proxy_protocol_from.is_empty() && !self.proxy_protocol_ports.is_empty() {
            return Err("PROXY protocol ports need the addresses that send the header".to_owned());
        }
        Ok(())
    }
}

/// An address is a range of one.
pub fn parse_range(text: &str) -> Option<IpNet> {
    let address = || Some(IpNet::from(text.parse::<IpAddr>().ok()?.to_canonical()));
    text.parse().ok().or_else(address)
}

#[test]
fn ranges_must_be_valid_and_not_cover_everybody() {
    let is_valid = |range: &str| {
        let balancer = Balancer {
            trusted_proxies: vec![range.to_owned()],
            ..Balancer::default()
        };
        balancer.check().is_ok()
    };
    assert!(
        ["10.0.0.1", "10.0.0.0/8", "fd00::/8"]
            .into_iter()
            .all(is_valid)
    );
    assert!(
        !["lb", "10.0.0.0/33", "0.0.0.0/0", "::/0"]
            .into_iter()
            .any(is_valid)
    );
}
