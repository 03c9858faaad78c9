//! Routes and health conditions of restore points. The crate `backup-schedule` takes and restores
//! them.

use super::{check_dry_run, check_level, copy};
use crate::access::{self, caller};
use crate::cluster::conditions::rough;
use crate::server::request::{ApiRequest, invalid};
use crate::services::check::check_writable;
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::header::WriteHeader;
use api_types::params::{FULL, STACK};
use api_types::stacks::{NewSecret, PointsResponse, RestoreSubmitted, StackRestoreRequest};
use base::error::{Code, Error};
use base::feature_level;
use base::records::EntryContext;
use fleet::stack::recovery::{RecoveryChange, Restore};
use fleet::stack::{Stack, Submission, plan};
use fleet::{Command, Fleet};
use manager::dry_run::refusal_error;
use manager_api::points::Preview;
use service::release::{ReleaseService, ServiceChange};
use service::restore::{PointInfo, PointReason, RestoreScope, RestoreStatus, key_prefix};
use state::ClusterState;

/// Health does not report a restore that ends within this time.
const QUICK_RESTORE_MS: u64 = 60_000;

pub(crate) async fn list(call: ApiRequest) -> Result<PointsResponse, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let points = visible_points(&call, &cluster).await?;
    Ok(PointsResponse { points, fresh })
}

pub(crate) async fn take(call: ApiRequest) -> Result<WriteHeader, Error> {
    check_schedule(&*call.newest_cluster().await?)?;
    let is_full = call.flag(&FULL);
    commit(&call, RecoveryChange::RequestPoint { is_full }).await
}

pub(crate) async fn abort(call: ApiRequest) -> Result<WriteHeader, Error> {
    commit(&call, RecoveryChange::Abort).await
}

pub(crate) async fn restore(
    call: ApiRequest,
    body: StackRestoreRequest,
) -> Result<RestoreSubmitted, Error> {
    let stack = call.required(&STACK);
    check_request(&stack, &body)?;
    let cluster = call.newest_cluster().await?;
    check_level(&call)?;
    access::check_whole_stack(&call, &cluster, &stack)?;

    let points = visible_points(&call, &cluster).await?;
    let point = choose(&stack, cluster.fleet.stacks.get(&stack), &points, &body)?.clone();
    if let Some(name) = &body.copy {
        return Box::pin(copy::restore(&call, name, point, &body)).await;
    }

    let handle = &call.api.handle;
    let reading =
        handle
            .point_reader()?
            .preview(handle.clone(), stack.clone(), point.id, body.scope.clone());
    let preview = reading.await.map_err(conflict)?;
    if !body.dry_run && !body.no_restore_point && !cluster.fleet.has_mixture(&stack) {
        check_storage(&call, &stack).await?;
    }

    // Reading the storage may have taken a while.
    let cluster = call.newest_cluster().await?;
    let fleet = &cluster.fleet;
    fleet
        .check_restore(&stack, &body.scope)
        .map_err(refusal_error)?;
    let changes = check_release(&call, &cluster, &point, &body.scope, &preview)?;

    let users = fleet.restore_users(&stack, &body.scope);
    let specs = users.map(|service| &service.current.spec);
    let stops = Vec::from_iter(specs.filter(|it| !it.stopped).map(|it| it.name.clone()));

    let earlier = fleet.stacks.get(&stack).map(|it| &it.recovery.restore);
    let unfinished = earlier.and_then(Option::as_ref).filter(|it| it.has_mixture);

    let submit = RecoveryChange::Submit {
        point: point.id,
        stack_id: point.stack_id,
        scope: body.scope,
        user: Some(caller::user(&call)).filter(|user| !user.is_empty()),
        skips_point: body.no_restore_point,
    };
    let place = if body.dry_run {
        None
    } else {
        Some(commit(&call, submit).await?)
    };
    Ok(RestoreSubmitted {
        place,
        point,
        stops,
        effects: preview.effects,
        changes,
        is_partly_restored: unfinished.is_some(),
        earlier_undo_point: unfinished.and_then(|restore| restore.info.undo_point),
    })
}

/// Stacks whose points are overdue, and those that a restore keeps down.
pub(crate) fn conditions(cluster: &ClusterState, now_ms: u64) -> Vec<HealthCondition> {
    let mut found = Vec::new();
    for (name, stack) in cluster.fleet.stacks.iter() {
        if let Some((age_ms, true)) = point_age_ms(cluster, name, now_ms) {
            let age = rough(age_ms / 1_000);
            let failure = stack.recovery.failure.as_ref();
            let why = failure
                .map(|it| format!(": {}", it.error))
                .unwrap_or_default();
            let message = format!("stack {name} has had no restore point for {age}{why}");
            found.push(ConditionKind::PointOverdue.of(name, message));
        }

        let restore = stack
            .recovery
            .restore
            .as_ref()
            .filter(|_| stack.copy.is_none());
        if let Some(message) = restore.and_then(|restore| describe_outage(name, restore, now_ms)) {
            found.push(ConditionKind::RestoreBlocked.of(name, message));
        }
    }
    found
}

/// None unless `restore` keeps its stack down, and fails or takes long.
fn describe_outage(stack: &str, restore: &Restore, now_ms: u64) -> Option<String> {
    let info = &restore.info;
    let down_ms = now_ms.saturating_sub(restore.submitted_ms);
    match &info.error {
        Some(_) if restore.has_mixture && info.status == RestoreStatus::Aborted => Some(format!(
            "stack {stack} is stopped, and only partly restored"
        )),
        Some(error) if restore.has_mixture => Some(format!(
            "the restore of stack {stack} does not get on: {error}"
        )),
        _ if info.status.has_ended() || down_ms < QUICK_RESTORE_MS => None,
        _ => Some(format!(
            "stack {stack} has been stopped for {}, and its restore is still {}",
            rough(down_ms / 1_000),
            info.status
        )),
    }
}

/// Names the command that restores a lost volume, if a restore point has it.
pub(crate) fn with_advice(fleet: &Fleet, mut condition: HealthCondition) -> HealthCondition {
    if condition.kind == ConditionKind::VolumeLost
        && let Some(command) = fleet.volume_restore_command(&condition.object)
    {
        condition.next = format!("seaworthy {command}; or see: seaworthy volume promote --help");
    }
    condition
}

/// The greatest age of any stack's newest point. Zero if no stack gets points.
pub(crate) fn oldest_point_ms(cluster: &ClusterState, now_ms: u64) -> u64 {
    let stacks = cluster.fleet.stacks.keys();
    let ages = stacks.filter_map(|name| point_age_ms(cluster, name, now_ms));
    ages.map(|(age_ms, _)| age_ms).max().unwrap_or(0)
}

fn point_age_ms(cluster: &ClusterState, stack: &str, now_ms: u64) -> Option<(u64, bool)> {
    let status = &cluster.backup_status;
    let schedule = status.schedule.as_ref();
    cluster
        .fleet
        .point_age_ms(stack, schedule, status.since_ms, now_ms)
}

/// Permissions go by the name of a stack, and a name can pass to another team. So the points of an
/// earlier stack of this name are only for callers who had their permissions at that time.
async fn visible_points(
    call: &ApiRequest,
    cluster: &ClusterState,
) -> Result<Vec<PointInfo>, Error> {
    let stack = call.required(&STACK);
    service::check::name("the stack's name", &stack).map_err(invalid)?;
    check_schedule(cluster)?;

    let handle = &call.api.handle;
    let listing = handle.point_reader()?.list(handle.clone(), stack.clone());
    let mut points = listing.await.map_err(conflict)?;

    let stack_id = cluster.fleet.stacks.get(&stack).map(|record| record.id);
    let since_ms = access::permitted_since_ms(call, cluster)?;
    points.retain(|point| Some(point.stack_id) == stack_id || since_ms <= point.time_ms);
    Ok(points)
}

/// `points` are ordered oldest first.
fn choose<'a>(
    name: &str,
    stack: Option<&Stack>,
    points: &'a [PointInfo],
    request: &StackRestoreRequest,
) -> Result<&'a PointInfo, Error> {
    let scope = &request.scope;
    let mut usable = points.iter().filter(|point| match scope {
        RestoreScope::Volume(volume) if point.is_partial => point.volumes.contains(volume),
        _ => !point.is_partial || !scope.includes_release(),
    });
    let with_id = |id: u64| points.iter().find(|point| point.id == id);

    let (found, what) = if let Some(id) = request.point {
        (with_id(id), format!("restore point {id}"))
    } else if let Some(at_ms) = request.at_ms {
        let found = usable.rfind(|point| point.time_ms / 1_000 <= at_ms / 1_000);
        (found, "restore point that old".to_owned())
    } else if let Some(number) = request.before_release {
        let release = stack.and_then(|stack| stack.release(number));
        let found = usable.rfind(|point| match release {
            Some(_) if stack.is_some_and(|stack| stack.id != point.stack_id) => false,
            Some(release)
                if release.point == Some(point.id)
                    && point.reason == PointReason::BeforeRelease(number) =>
            {
                true
            }
            Some(release) => point.time_ms < release.created_ms,
            None => point.reason == PointReason::BeforeRelease(number),
        });
        (found, format!("restore point from before release {number}"))
    } else {
        // Or a second restore would undo the first one.
        let found = usable.rfind(|point| point.reason != PointReason::BeforeRestore);
        (found, "restore points".to_owned())
    };

    found.ok_or_else(|| {
        let error = Error::new(Code::NotFound, format!("stack {name} has no {what}"));
        error.hint(format!("list them with `seaworthy stack points {name}`"))
    })
}

/// Checks the permissions, and the release that follows the restore. Returns its changes.
fn check_release(
    call: &ApiRequest,
    cluster: &ClusterState,
    point: &PointInfo,
    scope: &RestoreScope,
    preview: &Preview,
) -> Result<Vec<ServiceChange>, Error> {
    let stack = call.required(&STACK);
    let now_ms = call.api.clock.wall_ms().max(cluster.newest_ms());
    check_writable(cluster, now_ms).map_err(refusal_error)?;

    // The data decides what a service does, so even an unchanged one counts as written.
    let services = if scope.includes_release() {
        preview.services.clone()
    } else {
        cluster.fleet.services_for_point(&stack)
    };
    let new_secrets = new_secrets(preview);
    check_permissions(call, cluster, &stack, services, &new_secrets)?;
    let volumes = preview.volumes.iter().map(|shape| &shape.name);
    access::check_restored_volumes(call, cluster, &stack, volumes)?;
    if !scope.includes_release() {
        return Ok(Vec::new());
    }

    // This restore replaces one in progress.
    let mut afterwards = cluster.clone();
    if let Some(record) = afterwards.fleet.stacks.get_mut(&stack) {
        record.recovery.restore = None;
    }

    // A release may use a replicated volume that exists, also with too few machines for a new one.
    let at = EntryContext {
        index: cluster.index + 1,
        time_ms: now_ms,
        feature_level: feature_level::MAX,
        ..EntryContext::default()
    };
    let created = afterwards
        .fleet
        .create_missing_volumes(&stack, &preview.volumes, at);
    created.map_err(refusal_error)?;

    let plan = plan::restore(&afterwards.fleet, &stack, point.id, &preview.services);
    for service in plan.submission.written() {
        crate::services::check_on_manager(&service.spec, &call.api)?;
    }
    check_dry_run(&afterwards, &plan.submission, &new_secrets, now_ms)?;
    plan::check_volume_workers(&afterwards.fleet, &plan.submission).map_err(refusal_error)?;
    Ok(plan.changes)
}

/// Checks that the caller could apply `services` to `stack`.
pub(super) fn check_permissions(
    call: &ApiRequest,
    cluster: &ClusterState,
    stack: &str,
    services: Vec<ReleaseService>,
    new_secrets: &[NewSecret],
) -> Result<(), Error> {
    let mut all = Submission {
        stack: stack.to_owned(),
        pending: services.iter().map(|it| it.name().to_owned()).collect(),
        services,
        ..Submission::default()
    };
    access::check_release(call, cluster, &mut all, new_secrets)
}

pub(super) fn new_secrets(preview: &Preview) -> Vec<NewSecret> {
    let secrets = preview.new_secrets.iter().cloned();
    Vec::from_iter(secrets.map(|(name, bytes)| NewSecret { name, bytes }))
}

fn check_request(stack: &str, request: &StackRestoreRequest) -> Result<(), Error> {
    let choices = [request.point, request.at_ms, request.before_release];
    if choices.iter().flatten().count() > 1 {
        return Err(invalid(
            "use only one of `point`, `at_ms` and `before_release`",
        ));
    }

    if request.copy.is_some() && request.scope != RestoreScope::Stack {
        return Err(invalid("a copy has the whole stack: remove the filter"));
    }
    if request.with_egress && request.copy.is_none() {
        return Err(invalid("`with_egress` is only for a copy"));
    }

    let own = key_prefix(stack);
    match &request.scope {
        RestoreScope::KeyPrefix(prefix) if !prefix.starts_with(&own) => Err(invalid(format!(
            "the keys of stack {stack} begin with {own}"
        ))),
        _ => Ok(()),
    }
}

/// The point of the present is taken after the tasks have stopped. If it failed only then, the
/// stack would be down for nothing.
async fn check_storage(call: &ApiRequest, stack: &str) -> Result<(), Error> {
    let handle = &call.api.handle;
    let checking = handle
        .point_reader()?
        .check_writable(handle.clone(), stack.to_owned());

    checking.await.map_err(|why| {
        conflict(format!(
            "no restore point of the present can be taken: {why}"
        ))
        .hint("repair the backup storage; --no-restore-point goes on without that point")
    })
}

fn check_schedule(cluster: &ClusterState) -> Result<(), Error> {
    if cluster.backup_status.schedule.is_some() {
        return Ok(());
    }
    let error = conflict("the cluster has no backup schedule, and so no restore points".to_owned());
    Err(error.hint("see `seaworthy backup schedule set --help`"))
}

async fn commit(call: &ApiRequest, change: RecoveryChange) -> Result<WriteHeader, Error> {
    let name = call.required(&STACK);
    let change = Box::new(change);
    call.commit(Command::StackRecovery { name, change }).await
}

pub(super) fn conflict(message: String) -> Error {
    Error::new(Code::Conflict, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use service::release::ReleaseInfo;

    #[test]
    fn the_chosen_point_is_the_newest_one_that_fits() {
        let reasons = [
            PointReason::Periodic,
            PointReason::BeforeRelease(2),
            PointReason::Periodic,
            PointReason::BeforeRestore,
            PointReason::BeforeRelease(4),
        ];
        let points = Vec::from_iter((1..).zip(reasons).map(|(id, reason)| PointInfo {
            id,
            time_ms: id * 10_000 + 500,
            reason,
            is_partial: id == 5,
            ..PointInfo::default()
        }));
        let release = |number, created_ms, point| ReleaseInfo {
            number,
            created_ms,
            point,
            ..ReleaseInfo::default()
        };
        let stack = Stack {
            history: vec![release(2, 19_000, Some(2)), release(3, 35_000, None)],
            ..Stack::default()
        };

        for (request, expected) in [
            ("{}", Some(3)),
            (r#"{"at_ms": 40000}"#, Some(4)),
            (r#"{"at_ms": 99000}"#, Some(4)),
            (r#"{"at_ms": 9000}"#, None),
            (r#"{"before_release": 2}"#, Some(2)),
            (r#"{"before_release": 3}"#, Some(3)),
            (r#"{"before_release": 9}"#, None),
            (r#"{"point": 5}"#, Some(5)),
        ] {
            let parsed = serde_json::from_str(request).unwrap();
            let chosen = choose("shop", Some(&stack), &points, &parsed);
            assert_eq!(chosen.ok().map(|point| point.id), expected, "{request}");
        }
    }
}
