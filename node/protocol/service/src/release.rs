//! Releases: what all services of a stack were at one time, who asked for that, and how it ended.
//!
//! The API and the log share these types. `fleet::stack` plans releases and carries them out.

use crate::{Spec, is_default};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Number of releases that a stack keeps.
pub const RELEASES_KEPT: usize = 10;
/// By default, a release fails if it makes no progress for this time, milliseconds.
pub const TIMEOUT_MS: u64 = 30 * 60_000;
/// Maximum number of files in a [`SeedManifest`].
pub const SEEDED_FILES_MAX: usize = 2_048;

/// One service of a release.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseService {
    pub spec: Spec,
    /// Each names a service that comes earlier in the release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<Dependency>,
    /// Whether it runs once, as a migration does. No rollback runs it again. The cluster also sets
    /// this for a service whose tasks have all exited with code 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_job: bool,
    /// Whether a failure of this service leaves the stack as it is, for an operator to decide.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_rollback: bool,
}

/// A service is created or changed only when another one meets a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Dependency {
    /// The full name of the other service.
    pub service: String,
    #[serde(default)]
    pub condition: DependencyCondition,
    /// Whether the release also continues if the condition cannot be met.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_optional: bool,
    /// Whether new tasks of the other service restart this one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restart: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DependencyCondition {
    #[default]
    Started,
    Healthy,
    /// Its tasks have exited with code 0.
    Completed,
}

/// A release without its services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseInfo {
    /// Counted from 1 within the stack.
    pub number: u64,
    pub origin: ReleaseOrigin,
    /// For a rollback: the release that it restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// Who submitted it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The Git commit of the project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The restore point that was taken before it. For a restore: the point that it restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point: Option<u64>,
    pub created_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    pub status: ReleaseStatus,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<ReleaseFailure>,
}

/// How a release came about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseOrigin {
    #[default]
    Apply,
    Rollback,
    /// It starts the services of a restore point on the data of that point.
    Restore,
    /// It records changes to single services, such as `service update`, before the next release.
    Manual,
    /// It records services that existed before the stack had releases.
    Adopted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseStatus {
    #[default]
    Deploying,
    /// It has failed, and its services are returning to the previous release.
    RollingBack,
    Succeeded,
    Failed,
}

/// Why a release has failed, and where that has left the stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseFailure {
    pub reason: String,
    /// The service that has failed, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The release to which the stack has returned. Absent: its services were left as they were.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back_to: Option<u64>,
    /// The services that have not returned, each with the reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub held_back: BTreeMap<String, String>,
    /// The jobs that it has started. A rollback does not undo what they have done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<String>,
}

/// What a release does to one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceChange {
    pub name: String,
    pub action: ServiceAction,
    /// The consequences for its clients and its data, one phrase each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<String>,
    /// The changed fields, as `- path = value` and `+ path = value`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diff: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceAction {
    Created,
    Updated,
    Restarted,
    /// It was stopped with its stack.
    Started,
    Unchanged,
    /// It differs from the request, or is not in it, and is left alone.
    Kept,
    Removed,
}

/// What can be done to all services of a stack without a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StackAction {
    Stop,
    Start,
    Restart,
}

/// The files with which a directory of the project has seeded a volume: the XXH3 hash of each path,
/// and that of its contents, in the order of the first.
pub type SeedManifest = Vec<(u64, u64)>;

impl ReleaseService {
    /// A service without dependencies.
    pub fn new(spec: Spec) -> Self {
        ReleaseService {
            spec,
            dependencies: Vec::new(),
            is_job: false,
            no_rollback: false,
        }
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }
}

impl ReleaseStatus {
    pub fn has_ended(self) -> bool {
        matches!(self, ReleaseStatus::Succeeded | ReleaseStatus::Failed)
    }
}

impl ReleaseInfo {
    /// How it came about, such as `rollback to 3`.
    pub fn describe_origin(&self) -> String {
        match (self.origin, self.restores) {
            (_, Some(number)) => format!("rollback to {number}"),
            (ReleaseOrigin::Apply | ReleaseOrigin::Rollback, None) => "apply".to_owned(),
            (ReleaseOrigin::Restore, None) => {
                format!("restore of point {}", self.point.unwrap_or_default())
            }
            (ReleaseOrigin::Manual, None) => "manual changes".to_owned(),
            (ReleaseOrigin::Adopted, None) => "existing services".to_owned(),
        }
    }

    /// Why it has failed, and where that has left the stack, one phrase each.
    pub fn describe_failure(&self) -> Vec<String> {
        let Some(failure) = &self.failure else {
            return Vec::new();
        };

        let mut phrases = vec![failure.reason.clone()];
        phrases.push(match failure.rolled_back_to {
            Some(number) if self.status.has_ended() => format!("rolled back to release {number}"),
            Some(number) => format!("rolling back to release {number}"),
            None => "not rolled back".to_owned(),
        });
        for (service, reason) in &failure.held_back {
            phrases.push(format!("{service} was held back: {reason}"));
        }
        if !failure.jobs.is_empty() {
            let jobs = failure.jobs.join(", ");
            phrases.push(format!("these jobs have run, and were not undone: {jobs}"));
        }
        phrases
    }
}

impl fmt::Display for ReleaseStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            ReleaseStatus::Deploying => "deploying",
            ReleaseStatus::RollingBack => "rolling back",
            ReleaseStatus::Succeeded => "succeeded",
            ReleaseStatus::Failed => "failed",
        })
    }
}

impl fmt::Display for ServiceAction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            ServiceAction::Created => "created",
            ServiceAction::Updated => "updated",
            ServiceAction::Restarted => "restarted",
            ServiceAction::Started => "started",
            ServiceAction::Unchanged => "unchanged",
            ServiceAction::Kept => "kept",
            ServiceAction::Removed => "removed",
        })
    }
}

impl Spec {
    /// Whether the two differ at most by restarts and stops, which are no part of a release.
    pub fn has_same_definition(&self, other: &Spec) -> bool {
        let comparable = Spec {
            restarts: other.restarts,
            stopped: other.stopped,
            ..self.clone()
        };
        comparable == *other
    }

    /// The volumes, host paths and network volumes to which its tasks can write.
    pub fn writable_data(&self) -> Vec<&str> {
        let volumes = self.volumes.iter();
        let volumes = volumes.filter(|mount| !mount.read_only && mount.worker_path.is_none());
        let paths = self.container.binds.iter().filter(|bind| !bind.read_only);
        let network = self.container.network_volumes.iter();
        let network = network.filter(|volume| !volume.read_only);

        volumes
            .map(|mount| mount.volume.as_str())
            .chain(paths.map(|bind| bind.source.as_str()))
            .chain(network.map(|volume| volume.name.as_str()))
            .collect()
    }

    /// Whether `new` cannot run beside this service, as after a rename.
    pub fn is_in_the_way_of(&self, new: &Spec) -> bool {
        let has_volume = |name: &String| self.volumes.iter().any(|mount| mount.volume == *name);
        let needs_volume = new
            .volumes
            .iter()
            .any(|mount| !mount.shared && has_volume(&mount.volume));
        let ports = self.host_ports();
        let needs_port = new.host_ports().iter().any(|port| ports.contains(port));

        // A former member of its cluster would keep the name, and serve clients from other data.
        let stack = new.stack.as_deref().unwrap_or_default();
        let is_own_name = |alias: &String| self.name == format!("{stack}-{alias}");
        let needs_name = new.builtin.is_some() && new.container.aliases.iter().any(is_own_name);

        needs_volume
            || needs_port
            || needs_name
            || self.port_conflict(new).is_some()
            || new.route_conflict(self).is_some()
    }

    /// The fields that `new` changes, as `- path = value` and `+ path = value`.
    pub fn diff(&self, new: &Spec) -> Vec<String> {
        let [before, after] = [self, new].map(|spec| {
            let mut lines = Vec::new();
            let json = serde_json::to_value(spec).unwrap_or_default();
            flatten("", &json, &mut lines);
            lines
        });

        let removed = before.iter().filter(|line| !after.contains(line));
        let added = after.iter().filter(|line| !before.contains(line));
        removed
            .map(|line| format!("- {line}"))
            .chain(added.map(|line| format!("+ {line}")))
            .collect()
    }
}

/// Adds the leaves of `value`, each as `path = value`.
fn flatten(path: &str, value: &serde_json::Value, lines: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(fields) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (key, field) in fields {
                flatten(&format!("{path}{dot}{key}"), field, lines);
            }
        }
        leaf => lines.push(format!("{path} = {leaf}")),
    }
}
