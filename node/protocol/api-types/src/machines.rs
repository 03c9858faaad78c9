//! Machines from `init` and `join`, and the messages of their agents.

use crate::cluster::MemberInfo;
use base::types::{ClusterId, Incarnation, WorkerId};
pub use cluster_types::machine::{MachineChange, ManagerAdmission};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The machine of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MachineStatus {
    /// Whether the cluster may promote it to replace a manager.
    pub is_candidate: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<MachineChange>,
    /// What the change last had to wait for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}

/// The request of a machine's agent, with the identity of its worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(example = SyncRequest::example())]
pub struct SyncRequest {
    pub cluster: ClusterId,
    pub worker: WorkerId,
    pub incarnation: Incarnation,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<AgentAction>,
}

/// What an agent asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AgentAction {
    /// Makes the machine a candidate for the replacement of managers.
    Volunteer { manager_token: String },
    /// Lets the manager of a promoted machine join.
    Admit(ManagerAdmission),
    /// Starts the removal of the machine.
    Leave { force: bool },
}

/// What the cluster expects of a machine, after a linearizable read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SyncAnswer {
    /// Absent if it is not registered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineStatus>,
    pub is_worker_removed: bool,
    /// The managers. A removed worker only learns of those with its name.
    pub members: Vec<MemberInfo>,
    /// Fingerprint of the CA. Absent while some managers may still use the previous one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<String>,
}

impl SyncRequest {
    fn example() -> Self {
        SyncRequest {
            cluster: ClusterId(0xabc),
            worker: WorkerId(1),
            incarnation: Incarnation(7),
            action: None,
        }
    }
}
