//! The cluster-wide limits of which each stack has a share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    Services,
    /// The estimated memory of specifications and tasks on each manager, bytes.
    ServiceMemory,
    /// The ports of the workers that each service publishes, or has routes on.
    Ports,
    /// Includes those that tasks have yet to create.
    Volumes,
    /// Volumes that are being moved, converted or imported.
    Transfers,
    /// The files of project directories whose hashes the cluster keeps.
    SeededFiles,
    /// Includes the files that `apply` has uploaded.
    Secrets,
    /// The kept releases as JSON, bytes.
    ReleaseHistory,
}

/// What a stack holds of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    pub resource: Resource,
    pub used: u64,
    /// The most that it may hold now: half of what the other stacks leave.
    pub share: u64,
    /// For the whole cluster.
    pub limit: u64,
}

impl Resource {
    pub const ALL: [Resource; 8] = [
        Resource::Services,
        Resource::ServiceMemory,
        Resource::Ports,
        Resource::Volumes,
        Resource::Transfers,
        Resource::SeededFiles,
        Resource::Secrets,
        Resource::ReleaseHistory,
    ];

    pub const fn limit(self) -> u64 {
        match self {
            // The leader scans all of them.
            Resource::Services | Resource::Volumes => 10_000,
            // About 100,000 tasks. Ended tasks can take four times as much again.
            Resource::ServiceMemory => 160 << 20,
            Resource::Ports => u16::MAX as u64,
            Resource::Transfers => 128,
            Resource::SeededFiles => 1 << 19,
            Resource::Secrets => 1_000,
            Resource::ReleaseHistory => 32 << 20,
        }
    }

    /// `others` is what the rest of the cluster holds. Without a stack, all that is left counts.
    pub fn usage(self, used: u64, others: u64, is_stack: bool) -> Usage {
        let left = self.limit().saturating_sub(others);
        Usage {
            resource: self,
            used,
            share: if is_stack { left / 2 } else { left },
            limit: self.limit(),
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Resource::Services => "services",
            Resource::ServiceMemory => "service state",
            Resource::Ports => "published ports",
            Resource::Volumes => "volumes",
            Resource::Transfers => "volume transfers",
            Resource::SeededFiles => "seeded files",
            Resource::Secrets => "secrets",
            Resource::ReleaseHistory => "release history",
        }
    }

    /// Such as `12` or `340 KiB`.
    pub fn format(self, amount: u64) -> String {
        if self.is_bytes() {
            format!("{} KiB", amount.div_ceil(1 << 10))
        } else {
            amount.to_string()
        }
    }

    /// Such as `12 secrets` or `340 KiB of service state`.
    pub fn describe(self, amount: u64) -> String {
        let of = if self.is_bytes() { " of" } else { "" };
        format!("{}{of} {}", self.format(amount), self.label())
    }

    /// What the owner of a stack can do to hold less.
    pub fn remedy(self) -> &'static str {
        match self {
            Resource::Services => "remove services",
            Resource::ServiceMemory => "use fewer replicas, volumes or secrets, or remove services",
            Resource::Ports => "publish fewer ports",
            Resource::Volumes => "remove volumes, or use fewer replicas",
            Resource::Transfers => "wait until others have ended, or run `volume cancel`",
            Resource::SeededFiles => "list the directory in `x-data-dirs`",
            Resource::Secrets => "remove secrets, or mount fewer project files",
            Resource::ReleaseHistory => "shorten the variables and labels of its services",
        }
    }

    fn is_bytes(self) -> bool {
        matches!(self, Resource::ServiceMemory | Resource::ReleaseHistory)
    }
}
