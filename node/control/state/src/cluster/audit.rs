//! The audit log: who changed the cluster, and who was refused.
//!
//! Its entries are events. Those of administrative commands are copied here by the entry that makes
//! the change, so none is missing. Managers add what has no event with
//! [`super::ControlCommand::AuditRecord`].

use base::map::PersistentMap;
use base::records::Event;
use serde::{Deserialize, Serialize};

/// Number of changes that are kept.
pub const CHANGES_MAX: usize = 10_000;
/// Number of entries about access that are kept.
pub const ACCESS_MAX: usize = 1_000;
/// The kinds of entries about access start with this.
const ACCESS_PREFIX: &str = "access.";

/// Events that report what the cluster does by itself: whole kinds, or their beginnings.
const NOT_AUDITED: [&str; 23] = [
    "cluster.clock_changed",
    "task.",
    "node.down",
    "node.unreachable",
    "node.reachable",
    "node.unfit",
    "node.fit",
    "node.ready",
    "node.restarted",
    "node.shutdown",
    "service.rollout.",
    "service.ramp.",
    "service.rebalanced",
    "service.deleted",
    "volume.placed",
    "volume.failover",
    "volume.replicas",
    "point.stored",
    "point.failed",
    "keys.shared",
    "broker.registered",
    "partitions.moved",
    "rebalance.completed",
];

/// Events by index of the log entry and number within the entry.
pub type Events = PersistentMap<(u64, u32), Event>;

/// Two parts with their own limits: anybody can cause refusals, which must not displace changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuditLog {
    pub changes: Events,
    /// Refused requests, and tokens and certificates that were issued.
    pub access: Events,
}

/// What a manager reports about a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// When the request arrived, milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// As [`Event::kind`].
    pub kind: String,
    /// None: the caller had no valid credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    pub message: String,
}

impl AuditLog {
    /// Both parts, each with its limit.
    pub fn parts(&self) -> [(&Events, usize); 2] {
        [(&self.changes, CHANGES_MAX), (&self.access, ACCESS_MAX)]
    }

    /// The part for entries of this kind, with its limit.
    pub(crate) fn part_mut(&mut self, kind: &str) -> (&mut Events, usize) {
        if kind.starts_with(ACCESS_PREFIX) {
            (&mut self.access, ACCESS_MAX)
        } else {
            (&mut self.changes, CHANGES_MAX)
        }
    }

    pub(crate) fn get(&self, key: (u64, u32)) -> Option<&Event> {
        self.changes.get(&key).or_else(|| self.access.get(&key))
    }
}

/// Whether events of this kind are copied to the audit log. New kinds are.
pub(crate) fn is_audited(kind: &str) -> bool {
    !NOT_AUDITED.iter().any(|start| kind.starts_with(start))
}
