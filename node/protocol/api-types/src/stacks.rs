//! Stacks and their releases.

use crate::header::{ReadHeader, WriteHeader};
use schemars::JsonSchema;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use service::release::{ReleaseInfo, ReleaseService, ServiceChange, StackAction};
use service::restore::{NewestPoint, PointFailure, PointInfo, RestoreInfo, RestoreScope};
use service::{Spec, is_default};
use std::fmt;
use std::marker::PhantomData;

/// Maximum number of services in one request.
pub const RELEASE_SERVICES_MAX: usize = 500;

/// With this header, a write is refused after the attempt at a restore that it names has ended.
pub const FENCE_HEADER: &str = "seaworthy-fence";

/// The services that a stack should have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ApplyRequest::example())]
pub struct ApplyRequest {
    /// Each comes after those on which it depends.
    #[serde(deserialize_with = "read_services")]
    #[schemars(length(max = RELEASE_SERVICES_MAX))]
    pub services: Vec<ReleaseService>,
    /// Whether the other services of the stack are removed. Otherwise they stay as they are.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remove_orphans: bool,
    /// Services that stay as they are in any case, because their profile is not enabled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inactive: Vec<String>,
    /// Whether a service may get other files where it has the volume of a project directory, or
    /// writes to a host path. Otherwise that is refused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub switch_mounts: bool,
    /// Whether a failure leaves the stack as it is. Otherwise it returns to the previous release.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_rollback: bool,
    /// Whether it goes on without the restore point that the backup schedule would take first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_restore_point: bool,
    /// The release fails if it makes no progress for this time. Default: 30 minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release_timeout_ms: Option<u64>,
    /// The Git commit of the project, at most 64 letters and digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Only checks the release, and returns its changes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
    /// For a dry run: the secrets of the stack that will be created before the release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub new_secrets: Vec<NewSecret>,
    /// For an isolated copy: the secrets that it gets first, unless it has them, by their original
    /// names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copied_secrets: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSecret {
    pub name: String,
    /// Length of the value.
    pub bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = RollbackRequest { to: Some(1), dry_run: false })]
pub struct RollbackRequest {
    /// The release to restore. Default: after a failed release, the last one that succeeded;
    /// otherwise the one before that. Repeating a request without it undoes the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// Only checks the rollback, and returns its changes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = StackActionRequest { action: StackAction::Restart })]
pub struct StackActionRequest {
    pub action: StackAction,
}

/// Response to an apply or a rollback. The managers carry the release out afterwards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseSubmitted {
    /// Absent if nothing was written.
    #[serde(flatten)]
    pub place: Option<WriteHeader>,
    /// The release that has what was requested. Absent if a dry run would need a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// For a rollback: the release that it restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    pub changes: Vec<ServiceChange>,
    /// Volumes without an owner that join the stack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted_volumes: Vec<String>,
    /// Present if a restore point is taken first: the data that it lacks, such as host paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point_lacks: Option<Vec<String>>,
}

/// Chooses a restore point by at most one of `point`, `at_ms` and `before_release`. The default is
/// the newest one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(example = StackRestoreRequest { dry_run: true, ..StackRestoreRequest::default() })]
pub struct StackRestoreRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point: Option<u64>,
    /// The newest point up to this second, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<u64>,
    /// The newest point that has nothing of this release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_release: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub scope: RestoreScope,
    /// Restores the whole point as a new, isolated stack with this name, and changes nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<String>,
    /// Whether the copy may connect to other hosts. It has the secrets of the original.
    #[serde(skip_serializing_if = "is_default")]
    pub with_egress: bool,
    /// Whether it takes no point of the present first. It cannot be undone then.
    #[serde(skip_serializing_if = "is_default")]
    pub no_restore_point: bool,
    /// Only checks the restore, and returns its effects.
    #[serde(skip_serializing_if = "is_default")]
    pub dry_run: bool,
}

/// Response to a restore. The managers carry it out afterwards.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreSubmitted {
    /// Absent for a dry run. Its index is the id of the restore.
    #[serde(flatten)]
    pub place: Option<WriteHeader>,
    pub point: PointInfo,
    /// The services whose tasks stop during the restore.
    pub stops: Vec<String>,
    /// What happens to data and secrets, one phrase each.
    pub effects: Vec<String>,
    /// What happens to the services afterwards.
    pub changes: Vec<ServiceChange>,
    /// Whether an earlier restore has left the data partly restored. No point of that is taken.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_partly_restored: bool,
    /// If so, the point from before that restore. It undoes both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_undo_point: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PointsResponse {
    /// Oldest first.
    pub points: Vec<PointInfo>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StackInfo {
    pub name: String,
    /// The last release that succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_release: Option<u64>,
    /// The kept releases, oldest first. A list of stacks has only the newest one.
    pub releases: Vec<ReleaseInfo>,
    /// The services that the release in progress has written, and is waiting for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<String>,
    /// Those that it has not written yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<String>,
    /// Whether that release still waits for its restore point.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_point: bool,
    /// Whether a requested restore point has neither been stored nor given up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_point_requested: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_point: Option<NewestPoint>,
    /// Absent if the last attempt at a restore point has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub point_failure: Option<PointFailure>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreInfo>,
    /// Present if it is an isolated copy: the stack whose restore point it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// Whether it is a copy that was removed, and whose data is being deleted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_discarded: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StackResponse {
    #[serde(flatten)]
    pub stack: StackInfo,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StackUsageResponse")]
pub struct UsageResponse {
    /// What it holds of each cluster-wide limit.
    pub limits: Vec<service::share::Usage>,
    /// Its data, on the machine that has most. The sizes follow the disks with a delay.
    pub disk: Vec<service::share::DiskUsage>,
    /// The topics of its built-in services.
    pub topics: Vec<String>,
    /// The prefixes below which its built-in services have keys.
    pub key_prefixes: Vec<String>,
    /// The services of others that mount its volumes, or can connect to its built-in services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_users: Vec<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = StackQuotasRequest {
    quotas: [(service::share::Resource::Services, Some(100))].into(),
})]
pub struct StackQuotasRequest {
    /// Null removes a quota. Those that are not listed stay.
    pub quotas: std::collections::BTreeMap<service::share::Resource, Option<u64>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StacksResponse {
    /// Those that have a release, by name.
    pub stacks: Vec<StackInfo>,
    /// Present if there are more: the parameter `continue` of the next request.
    #[serde(rename = "continue", default, skip_serializing_if = "Option::is_none")]
    pub next_page: Option<String>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseResponse {
    pub release: ReleaseInfo,
    pub services: Vec<ReleaseService>,
    /// Compared with the last kept release before it that succeeded.
    pub changes: Vec<ServiceChange>,
    #[serde(flatten)]
    pub fresh: ReadHeader,
}

impl ApplyRequest {
    fn example() -> Self {
        let spec = Spec {
            stack: Some("shop".to_owned()),
            ..Spec::new("shop-web", &["sleep", "1"])
        };
        ApplyRequest {
            services: vec![ReleaseService::new(spec)],
            ..ApplyRequest::default()
        }
    }
}

/// Stops at the limit: a specification takes hundreds of times as much memory as its shortest JSON.
pub(crate) fn read_services<'de, D, T>(input: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    struct Services<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Services<T> {
        type Value = Vec<T>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a list of services")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let mut services = Vec::new();
            while let Some(service) = items.next_element()? {
                if services.len() == RELEASE_SERVICES_MAX {
                    return Err(de::Error::custom(format!(
                        "a release has at most {RELEASE_SERVICES_MAX} services: split the stack"
                    )));
                }
                services.push(service);
            }
            Ok(services)
        }
    }

    input.deserialize_seq(Services(PhantomData))
}
