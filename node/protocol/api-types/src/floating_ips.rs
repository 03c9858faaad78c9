//! Floating IPs: addresses that move to a healthy machine.

use crate::header::ReadHeader;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = FloatingIpRequest::default())]
pub struct FloatingIpRequest {
    /// What routes the address, or points the DNS name, to the holder: `hetzner`, `digitalocean`,
    /// `cloudflare`, `rfc2136`, or the name of an executable in `/etc/seaworthy/floating-ip.d`.
    /// Default: gratuitous ARP or neighbour advertisements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingIpList {
    /// Sorted by address.
    pub floating_ips: Vec<FloatingIpInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingIpInfo {
    /// An IP address, or a DNS name.
    pub address: String,
    pub hook: Option<String>,
    pub state: FloatingIpState,
    /// The worker that holds it, or is about to.
    pub holder: Option<String>,
    /// The workers that are up and can hold it, including the holder.
    pub candidates: Vec<String>,
    /// The workers that cannot hold it, each with the reason.
    pub unable: BTreeMap<String, String>,
    /// Why it is down or disabled.
    pub problem: Option<String>,
    /// Whether the probes of other machines reach the holder at this address. Null: unknown,
    /// because no port is published, or the network has no route from its machines to the address.
    #[serde(default)]
    pub is_reached: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FloatingIpState {
    Up,
    /// A machine is about to take it.
    Pending,
    Down,
    /// This cluster was restored from a backup, or is not the primary site.
    Disabled,
}
