//! Connections to services, and who calls whom.

use crate::slo::{CallOutcomes, CascadeRoot, ErrorBudget, Percentiles};
use base::types::{ServiceId, TaskId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a task gets connections through the proxy of one worker.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Reachable {
    /// Yes.
    #[default]
    Yes,
    /// After failures, a few connections test it.
    Probing,
    /// Only if no other task can be reached: it has failed or was slow (`traffic.outliers`).
    Ejected,
    /// Not now, because connections to it have failed.
    No,
    /// It was taken out, and its last connections are ending.
    Draining,
}

/// The connections to one task, since the proxies started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskTraffic {
    pub task: TaskId,
    /// Connections that are open now.
    pub open: u64,
    /// Connections that the task accepted.
    pub connections: u64,
    /// Connections that it refused, did not accept in time, or closed before its first byte.
    pub errors: u64,
    /// Bytes from clients.
    pub received_bytes: u64,
    /// Bytes to clients.
    pub sent_bytes: u64,
    /// Sum of the times to connect, microseconds.
    pub connect_us: u64,
    /// Longest time to connect, microseconds.
    pub connect_max_us: u64,
    pub reachable: Reachable,
}

/// The requests of one client to a service, through one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CallerTraffic {
    /// Absent: clients outside of the cluster, and callers that the proxy cannot identify.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<ServiceId>,
    /// Connections, and requests to HTTP routes.
    pub calls: u64,
    /// Requests that were rejected, reached no task, got no response, or got a status from 500.
    pub errors: u64,
    /// Errors since the last successful request. Zero if requests have stopped.
    #[serde(default)]
    pub errors_in_row: u64,
    /// Requests that completed in the last minute. Bad ones are errors.
    #[serde(default)]
    pub recent: service::slo::Tally,
}

/// The connections to one service, through one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceTraffic {
    pub service: ServiceId,
    pub name: String,
    /// Connections that wait for a limit or for a task.
    pub waiting: u64,
    /// Connections that were closed because of a limit.
    pub refused: u64,
    /// Those of them that were refused because of their class (`traffic.shed`).
    #[serde(default)]
    pub shed: u64,
    /// Requests that were sent again.
    #[serde(default)]
    pub retries: u64,
    /// Tries that got no response in time.
    #[serde(default)]
    pub timeouts: u64,
    /// Times that a task was ejected as an outlier.
    #[serde(default)]
    pub ejections: u64,
    /// Connections that were closed because no task could be reached.
    pub unserved: u64,
    pub tasks: Vec<TaskTraffic>,
    #[serde(default)]
    pub callers: Vec<CallerTraffic>,
    #[serde(default)]
    pub outcomes: CallOutcomes,
}

/// What the proxy of one worker has forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerTraffic {
    /// Open connections to published ports and routes.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub connections: usize,
    pub services: Vec<ServiceTraffic>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unbound: Vec<UnboundPort>,
    /// The ports of other workers, as `host:port`, at which its last tunnel got no connection.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached: Vec<String>,
    /// Open connections between other workers that it relays.
    #[serde(default, skip_serializing_if = "service::is_default")]
    pub relayed: usize,
}

/// A port on which a worker cannot listen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnboundPort {
    pub port: u16,
    pub protocol: service::spec::Protocol,
    pub reason: String,
}

impl std::fmt::Display for UnboundPort {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let UnboundPort { port, reason, .. } = self;
        let is_udp = self.protocol == service::spec::Protocol::Udp;
        let udp = if is_udp { "/udp" } else { "" };
        write!(out, "port {port}{udp} is unavailable here: {reason}")
    }
}

/// The connections to a service through one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeTraffic {
    /// Name of the worker.
    pub node: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<ServiceTraffic>,
    /// Why the worker was not read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Response with the connections to a service.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficAnswer {
    /// One entry for each worker that is not down.
    pub nodes: Vec<NodeTraffic>,
    /// The traffic from and to the service, without services that the request may not read.
    #[serde(default)]
    pub calls: Vec<ServiceCalls>,
    /// Over the requests of the last five minutes. Absent without any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency: Option<Percentiles>,
    /// Absent if the service has no objective.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<ErrorBudget>,
    /// What currently limits or splits the traffic, one sentence each.
    #[serde(default)]
    pub controls: Vec<String>,
}

/// The requests from one service to another, through all workers, since these started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceCalls {
    /// Name of the calling service. Absent: clients outside of the cluster, and callers that the
    /// proxies cannot identify.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<String>,
    /// Name of the called service.
    pub service: String,
    /// Connections, and requests to HTTP routes.
    pub calls: u64,
    /// Requests that were rejected, reached no task, got no response, or got a status from 500.
    pub errors: u64,
}

/// Response with the traffic between all services.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CallsAnswer {
    /// Ordered by caller, then by service.
    pub calls: Vec<ServiceCalls>,
    /// For each worker that is not down and was not read: why. Its traffic is missing.
    pub problems: Vec<String>,
    /// Of all services with an objective.
    #[serde(default)]
    pub budgets: Vec<ErrorBudget>,
    /// Where request failures originate.
    #[serde(default)]
    pub roots: Vec<CascadeRoot>,
    /// The workers that relay connections, which outlast the repair of a link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relays: Vec<String>,
}
