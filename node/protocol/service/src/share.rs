//! The cluster-wide limits of which each stack has a share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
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
    /// What its tasks reserve on all workers, bytes.
    ReservedMemory,
    /// The same in thousandths of a CPU.
    ReservedMillicpus,
    /// Of the topics of its built-in services.
    Partitions,
    /// Its replicated volumes on one machine, bytes.
    VolumeBytes,
    /// Its topics on one machine, bytes.
    TopicBytes,
    /// Its keys with their history, bytes.
    KeyBytes,
}

/// What a stack holds of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    pub resource: Resource,
    pub used: u64,
    /// The most that it may hold now: its quota, or else half of what the other stacks leave.
    pub share: u64,
    pub quota: Option<u64>,
    /// For the whole cluster.
    pub limit: u64,
}

/// What a stack holds of a resource that only the disks limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskUsage {
    pub resource: Resource,
    pub used: u64,
    pub quota: Option<u64>,
}

impl Usage {
    /// An admin's quota replaces the share, also by a larger one.
    pub fn with_quota(self, quota: Option<u64>, others: u64) -> Usage {
        let left = self.limit.saturating_sub(others);
        Usage {
            share: quota.map_or(self.share, |quota| quota.min(left)),
            quota,
            ..self
        }
    }

    /// Says why `stack` cannot have `added` more.
    pub fn check(self, stack: &str, added: u64) -> Result<(), String> {
        let resource = self.resource;
        let wanted = self.used.saturating_add(added);
        if added == 0 || wanted <= self.share {
            return Ok(());
        }
        let bound = if self.quota == Some(self.share) {
            "its quota"
        } else {
            "its share of the cluster's limit"
        };
        Err(format!(
            "stack {stack} would have {}, and {bound} is {}: {}",
            resource.describe(wanted),
            resource.format(self.share),
            resource.remedy()
        ))
    }
}

/// A size with a binary unit, such as `1.5 KiB`.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut number = bytes as f64;
    let mut unit = "B";
    for next in UNITS {
        if number < 1024.0 {
            break;
        }
        number /= 1024.0;
        unit = next;
    }
    format!("{number:.1} {unit}")
}

impl Resource {
    /// Those of services, volumes and secrets.
    pub const OF_FLEET: [Resource; 8] = [
        Resource::Services,
        Resource::ServiceMemory,
        Resource::Ports,
        Resource::Volumes,
        Resource::Transfers,
        Resource::SeededFiles,
        Resource::Secrets,
        Resource::ReleaseHistory,
    ];

    /// Those whose limit is the capacity of the workers.
    pub const OF_WORKERS: [Resource; 2] = [Resource::ReservedMemory, Resource::ReservedMillicpus];

    pub const ON_DISK: [Resource; 3] = [
        Resource::VolumeBytes,
        Resource::TopicBytes,
        Resource::KeyBytes,
    ];

    pub fn all() -> impl Iterator<Item = Resource> {
        let limited = Resource::OF_FLEET.into_iter().chain(Resource::OF_WORKERS);
        limited
            .chain([Resource::Partitions])
            .chain(Resource::ON_DISK)
    }

    /// Zero unless this is one of [`Resource::OF_WORKERS`].
    pub fn amount_in(self, amounts: crate::spec::Amounts) -> u64 {
        match self {
            Resource::ReservedMemory => amounts.memory_bytes,
            Resource::ReservedMillicpus => amounts.cpu_milli,
            _ => 0,
        }
    }

    /// As in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Services => "services",
            Resource::ServiceMemory => "service_memory",
            Resource::Ports => "ports",
            Resource::Volumes => "volumes",
            Resource::Transfers => "transfers",
            Resource::SeededFiles => "seeded_files",
            Resource::Secrets => "secrets",
            Resource::ReleaseHistory => "release_history",
            Resource::ReservedMemory => "reserved_memory",
            Resource::ReservedMillicpus => "reserved_millicpus",
            Resource::Partitions => "partitions",
            Resource::VolumeBytes => "volume_bytes",
            Resource::TopicBytes => "topic_bytes",
            Resource::KeyBytes => "key_bytes",
        }
    }

    pub const fn limit(self) -> u64 {
        match self {
            // The leader scans all of them.
            Resource::Services | Resource::Volumes => 10_000,
            // About 100,000 tasks, and less on small managers. Ended tasks take more.
            Resource::ServiceMemory => 160 << 20,
            Resource::Ports => u16::MAX as u64,
            Resource::Transfers => 128,
            Resource::SeededFiles => 1 << 19,
            Resource::Secrets => 1_000,
            Resource::ReleaseHistory => 32 << 20,
            // The workers have less. This leaves room for sums.
            Resource::ReservedMemory | Resource::ReservedMillicpus => 1 << 48,
            Resource::Partitions => 2_000,
            Resource::VolumeBytes | Resource::TopicBytes | Resource::KeyBytes => u64::MAX,
        }
    }

    /// `others` is what the rest of the cluster holds. Without a stack, all that is left counts.
    pub fn usage(self, limit: u64, used: u64, others: u64, is_stack: bool) -> Usage {
        let left = limit.saturating_sub(others);
        Usage {
            resource: self,
            used,
            share: if is_stack { left / 2 } else { left },
            quota: None,
            limit,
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
            Resource::ReservedMemory => "reserved memory",
            Resource::ReservedMillicpus => "reserved millicpus",
            Resource::Partitions => "partitions",
            Resource::VolumeBytes => "replicated volumes",
            Resource::TopicBytes => "records",
            Resource::KeyBytes => "keys",
        }
    }

    /// Such as `12` or `3.4 KiB`.
    pub fn format(self, amount: u64) -> String {
        if self.is_bytes() {
            format_bytes(amount)
        } else {
            amount.to_string()
        }
    }

    /// Such as `12 secrets` or `3.4 KiB of service state`.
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
            Resource::ReservedMemory | Resource::ReservedMillicpus => "lower the reservations",
            Resource::Partitions => "delete topics, or use fewer partitions",
            Resource::VolumeBytes | Resource::TopicBytes | Resource::KeyBytes => "delete data",
        }
    }

    pub fn is_bytes(self) -> bool {
        matches!(
            self,
            Resource::ServiceMemory | Resource::ReleaseHistory | Resource::ReservedMemory
        ) || Resource::ON_DISK.contains(&self)
    }
}
