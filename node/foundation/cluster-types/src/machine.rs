//! Replicated state of machines. A machine is the worker and the member of one name.
//!
//! A machine is a manager if and only if such a member exists, so that fact is not stored twice.
//! This state has the requested changes, which the leader carries out (`manager::repair`) together
//! with the machine's agent (crate `machine`).

use base::types::{Incarnation, Term, WorkerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The fewest managers that tolerate a failure.
pub const MANAGERS_MIN: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machines {
    pub all: BTreeMap<String, Machine>,
    /// Candidates are promoted until there are this many managers. Then it is reset to zero, so
    /// that the leader does not undo what an operator does with single members.
    pub managers_wanted: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    pub worker: WorkerId,
    /// The worker's disk. A worker token can take over a worker that is down, and must not inherit
    /// its candidacy or promotion. Zero for a node without an agent, which is only being removed.
    pub incarnation: Incarnation,
    /// Whether the leader may promote it without an operator: it has shown a manager token.
    pub is_candidate: bool,
    pub change: Option<MachineChange>,
    /// When its last change began.
    pub changed_ms: u64,
    /// Whether the leader has started the promotion, and so may give it up.
    pub is_automatic: bool,
    /// Whether its manager is removed even if partitions have no quorum without it.
    pub loses_records: bool,
    /// Whether its drained worker is removed even if it has volumes.
    pub abandons_volumes: bool,
    /// Set during a promotion, once the agent is ready to start a manager.
    pub admission: Option<ManagerAdmission>,
    pub waiting_for: Option<String>,
}

/// A change of a machine that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
pub enum MachineChange {
    #[strum(to_string = "promotion")]
    Promote,
    #[strum(to_string = "demotion")]
    Demote,
    #[strum(to_string = "removal")]
    Remove,
}

/// How the manager of a promoted machine will join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ManagerAdmission {
    /// SHA-256 of a join token that the machine has generated, hex.
    pub token_hash: String,
    /// Peer address, `host:port`.
    pub peer: String,
    /// HTTP address, `host:port`.
    pub http: String,
}

/// A request of an agent, an operator or the leader. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineUpdate {
    /// The worker has an agent. With the hash of a manager token, the machine is a candidate.
    Register {
        incarnation: Incarnation,
        token_hash: Option<String>,
    },
    /// Creates the machine's manager token. Refused unless the machine is being promoted.
    Admit {
        incarnation: Incarnation,
        admission: ManagerAdmission,
    },
    Promote,
    Demote {
        loses_records: bool,
    },
    Remove {
        force: bool,
        abandons_volumes: bool,
        loses_records: bool,
        has_manager: bool,
        /// The number of managers to restore.
        managers: usize,
    },
    /// Refused if the leader or the machine's change is another one by now.
    Advance {
        term: Term,
        change: Option<MachineChange>,
        step: MachineStep,
    },
}

/// What the leader records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineStep {
    PromoteCandidate,
    RemoveWorker,
    WaitFor(String),
    Cancel,
    Complete,
}

impl Machines {
    pub fn change(&self, name: &str) -> Option<MachineChange> {
        self.all.get(name)?.change
    }

    pub fn is_changing(&self) -> bool {
        self.all.values().any(|machine| machine.change.is_some())
    }
}
