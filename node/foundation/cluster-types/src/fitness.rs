//! What a machine is fit for, although its worker may still send heartbeats. The leader decides
//! that from the probes of other machines (`manager::fitness`).

use base::types::WorkerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The leader's verdict on one machine. The default has no fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// Why it is the last resort for tasks. Those that fit on another machine move there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tasks: Option<MachineFault>,
    /// Why clients cannot use its public address. That affects only floating IPs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public: Option<MachineFault>,
    /// The probes of this machine that fail, also if they are not enough for a verdict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_probes: Vec<FailedProbe>,
}

/// A probe that has failed for some seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedProbe {
    pub from: WorkerId,
    /// Where it was sent, as `host:port`.
    pub address: String,
    /// Whether it takes the path of clients. Otherwise it takes that of tasks.
    pub is_public: bool,
    pub fault: MachineFault,
}

/// How a machine or the path to it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MachineFault {
    /// New connections are neither accepted nor refused.
    NoConnection,
    /// New connections are refused.
    Refused,
    /// Another machine responds at its address.
    WrongMachine,
    /// The kernel accepts connections, but the proxy does not respond.
    NoResponse,
    /// Small packets arrive, but full-size ones do not.
    LargePackets,
    /// Its file system is read-only or returns I/O errors. A full disk is no such fault.
    DiskFailed,
}

impl Fitness {
    /// Whether other machines cannot use its tasks and its proxy.
    pub fn is_unreachable(&self) -> bool {
        self.tasks
            .is_some_and(|fault| fault != MachineFault::DiskFailed)
    }

    /// Whether clients can use its published ports.
    pub fn serves_clients(&self) -> bool {
        !self.is_unreachable() && self.public.is_none()
    }

    /// Whether the fault also affects a manager on this machine, which should then lead nothing.
    pub fn affects_manager(&self) -> bool {
        matches!(
            self.tasks,
            Some(MachineFault::NoConnection | MachineFault::LargePackets)
        )
    }
}

impl MachineFault {
    /// What an operator should check first.
    pub fn remedy(self) -> &'static str {
        match self {
            MachineFault::NoConnection => {
                "check its link, its firewall and that of the provider, and `dmesg` for a full \
                 conntrack table"
            }
            MachineFault::Refused => "check its firewall, and its worker's log",
            MachineFault::WrongMachine => "check for a duplicate IP address or a wrong route",
            MachineFault::NoResponse => "check its memory and CPU, and its worker's log",
            MachineFault::LargePackets => "lower the MTU of the machines to that of their network",
            MachineFault::DiskFailed => "check `dmesg`, and repair or replace the disk",
        }
    }
}

impl fmt::Display for MachineFault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            MachineFault::NoConnection => "new connections time out",
            MachineFault::Refused => "new connections are refused",
            MachineFault::WrongMachine => "another machine responds at its address",
            MachineFault::NoResponse => "its proxy does not respond",
            MachineFault::LargePackets => "large packets are lost",
            MachineFault::DiskFailed => "its disk is read-only or has failed",
        })
    }
}
