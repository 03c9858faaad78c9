//! Probes between machines. The leader tells each worker whom to probe, and the worker returns the
//! results with its heartbeats. None of this is in the log.

use crate::floating_ip::FLOATING_IPS_MAX;
use base::types::WorkerId;
use cluster_types::fitness::MachineFault;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Machines that one worker probes, however large the cluster is.
pub const TARGETS_MAX: usize = 3;
/// Published ports that are probed on each of them.
pub const PORTS_MAX: usize = 8;
/// A probe fails after this time without a connection, at the earliest.
pub const FAILURE_WINDOW: Duration = Duration::from_secs(4);
/// Host paths that a worker reports, and the length of one. The others stay unknown.
pub const HOST_PATHS_MAX: usize = 256;
pub const HOST_PATH_LEN_MAX: usize = 255;
/// Probes that one worker runs.
pub const REPORTS_MAX: usize = TARGETS_MAX * (1 + PORTS_MAX) + FLOATING_IPS_MAX;

const ADDRESS_LEN_MAX: usize = 300;

/// A machine that a worker must probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeTarget {
    pub worker: WorkerId,
    /// The probe port of its proxy, as `host:port`.
    pub address: String,
}

/// What a heartbeat says about the worker's machine and about those that it probes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeStatus {
    /// The port on which its proxy answers probes. None: there is none yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Whether its file system is read-only or returns I/O errors.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub has_failed_disk: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<ProbeReport>,
    /// Whether the host paths of services exist on its machine. Most heartbeats leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_paths: Option<BTreeMap<String, bool>>,
}

/// The newest result of one probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeReport {
    /// The machine that should respond.
    pub worker: WorkerId,
    pub path: ProbePath,
    /// Where the probe is sent, as `host:port`.
    pub address: String,
    /// None: it has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<MachineFault>,
}

/// Whose path a probe takes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ProbePath {
    /// That of tasks: the machine's address in the cluster, and one of its task ports.
    Cluster,
    /// That of clients: the machine's own address on the network of the floating IPs, and a
    /// published port.
    Public,
    /// A floating IP of this generation, and a published port.
    Floating(u64),
}

impl ProbeStatus {
    /// No worker of this program exceeds the limits.
    pub fn is_within_limits(&self) -> bool {
        let mut addresses = self.reports.iter().map(|report| &report.address);
        let paths = || self.host_paths.iter().flat_map(BTreeMap::keys);
        self.reports.len() <= REPORTS_MAX
            && paths().count() <= HOST_PATHS_MAX
            && paths().all(|path| path.len() <= HOST_PATH_LEN_MAX)
            && addresses.all(|address| address.len() <= ADDRESS_LEN_MAX)
    }
}

impl ProbeReport {
    /// The host and the port of its address. The port is text.
    pub fn host_and_port(&self) -> (&str, &str) {
        let (host, port) = self.address.rsplit_once(':').unwrap_or_default();
        (host.trim_matches(['[', ']']), port)
    }
}
