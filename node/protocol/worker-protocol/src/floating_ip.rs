//! A floating IP: an address that one worker's machine holds at a time. Managers choose the holder
//! among the workers that report that they could hold it. A DNS name is held in the same way.

use base::types::WorkerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

pub const FLOATING_IPS_MAX: usize = 16;
/// Maximum length of the reason in [`AddressStatus::Unable`].
pub const REASON_CHARS_MAX: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FloatingIp {
    /// Identifies it. With a DNS name, no machine has this address: see [`key_of_name`].
    pub address: IpAddr,
    /// The hook points this name at the holder's own public address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_name: Option<String>,
    /// The name of a program on the machines that routes the address to its caller. None: the
    /// holder announces the address on its subnet.
    pub hook: Option<String>,
    pub holder: Option<WorkerId>,
    /// The index of the entry that chose the holder.
    pub generation: u64,
    pub phase: FloatingIpPhase,
    /// The last report of each worker.
    pub workers: BTreeMap<WorkerId, AddressStatus>,
    /// Whether the probes of other machines reach the holder at this address. None: they never
    /// have, as in a network without a hairpin route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_reached: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FloatingIpPhase {
    /// No machine has held it yet. The first one checks that no other host uses it.
    New,
    /// The holder has taken it.
    Active,
    /// The previous holder is leaving, and serves until the next one has taken it.
    Handover,
    /// The previous holder has failed, and the next one has not taken it yet.
    Failover,
    /// Another host used it when it was added. No machine takes it, even if that host goes down.
    Refused,
    /// It comes from a backup, and the original cluster may still use it. No machine takes it.
    Restored,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AddressStatus {
    /// The worker could hold the address.
    Ready,
    Holding,
    /// It was chosen, but another host responds at the address.
    InUse,
    /// It cannot hold the address, for this reason.
    Unable(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddressReport {
    pub address: IpAddr,
    /// The generation that the worker has acted on.
    pub generation: u64,
    pub status: AddressStatus,
}

/// The address that identifies a DNS name: its hash, in the discard prefix `100::/64` (RFC 6666).
pub fn key_of_name(dns_name: &str) -> IpAddr {
    let mut octets = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0).octets();
    octets[8..].copy_from_slice(&Sha256::digest(dns_name)[..8]);
    octets.into()
}

/// The highest [`FloatingIp::generation`] of `ips`; zero if there are none.
pub fn newest_generation<'a>(ips: impl IntoIterator<Item = &'a FloatingIp>) -> u64 {
    ips.into_iter().map(|ip| ip.generation).max().unwrap_or(0)
}

impl FloatingIp {
    pub fn new(address: IpAddr, hook: Option<String>) -> Self {
        FloatingIp {
            address,
            dns_name: None,
            hook,
            holder: None,
            generation: 0,
            phase: FloatingIpPhase::New,
            workers: BTreeMap::new(),
            is_reached: None,
        }
    }

    /// What clients connect to: the DNS name, or else the address.
    pub fn host(&self) -> String {
        let address = || self.address.to_string();
        self.dns_name.clone().unwrap_or_else(address)
    }

    /// Whether workers learn of it.
    pub fn is_enabled(&self) -> bool {
        !matches!(
            self.phase,
            FloatingIpPhase::Refused | FloatingIpPhase::Restored
        )
    }

    /// The workers that can hold it while they are up, including the holder.
    pub fn candidates(&self) -> impl Iterator<Item = WorkerId> {
        self.workers
            .iter()
            .filter(move |(_, status)| {
                self.is_enabled() && !matches!(status, AddressStatus::Unable(_))
            })
            .map(|(worker, _)| *worker)
    }

    /// Whether `worker` was replaced, but has not reported that it has released the address.
    pub fn is_leaving(&self, worker: WorkerId) -> bool {
        self.holder != Some(worker) && self.workers.get(&worker) == Some(&AddressStatus::Holding)
    }
}
