//! Stack routes: submit releases, roll back, stop and start; read the history.

mod copy;
pub(crate) mod restore;
#[cfg(test)]
mod tests;
pub(crate) mod usage;

use crate::access::stacks::Visibility;
use crate::access::{self, caller};
use crate::server::lists::page;
use crate::server::request::{ApiRequest, invalid};
use crate::services::check::check_writable;
use crate::services::unexpected_outcome;
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::header::WriteHeader;
use api_types::params::{RELEASE, STACK};
use api_types::stacks::{
    ApplyRequest, NewSecret, ReleaseResponse, ReleaseSubmitted, RollbackRequest,
    StackActionRequest, StackInfo, StackResponse, StacksResponse,
};
use base::error::{Code, Error};
use base::feature_level;
use base::records::{CommandResult, EntryContext, Refused};
use fleet::stack::plan::{self, ApplyOptions, Plan};
use fleet::stack::{Stack, Submission};
use fleet::{Command, Fleet};
use manager::dry_run::refusal_error;
use service::check::TIME_MS_MAX;
use service::release::TIMEOUT_MS;
use state::ClusterState;

/// A release in progress changes services all the time, so a plan can be outdated on arrival.
const ATTEMPTS_MAX: u32 = 5;
const COMMIT_LEN_MAX: usize = 64;

pub(crate) async fn apply(call: ApiRequest, body: ApplyRequest) -> Result<ReleaseSubmitted, Error> {
    check_options(&body)?;

    let stack = call.required(&STACK);
    if !body.copied_secrets.is_empty() {
        copy::copy_secrets(&call, &stack, &body.copied_secrets).await?;
    }

    let make_plan = |cluster: &ClusterState| {
        let fleet = &cluster.fleet;
        let options = ApplyOptions {
            remove_orphans: body.remove_orphans,
            inactive: &body.inactive,
            switch_mounts: body.switch_mounts,
        };
        let mut plan = plan::apply(fleet, &stack, body.services.clone(), options)?;
        plan.submission.commit.clone_from(&body.commit);
        plan.submission.no_rollback = body.no_rollback;
        plan.submission.timeout_ms = body.release_timeout_ms.unwrap_or(TIMEOUT_MS);

        let schedule = cluster.backup_status.schedule.as_ref();
        let has_points = schedule.is_some_and(|it| it.point_interval_ms.is_some());
        plan.submission.needs_point = has_points
            && !body.no_restore_point
            && fleet.needs_point(&plan.submission, &plan.changes);

        // The same release without a point must not wait for the one with it.
        let progress = fleet.stacks.get(&stack).and_then(|it| it.progress.as_ref());
        if body.no_restore_point && progress.is_some_and(|it| it.awaits_point) {
            plan.same_as = None;
        }
        Ok(plan)
    };
    submit(&call, make_plan, body.dry_run, &body.new_secrets).await
}

pub(crate) async fn roll_back(
    call: ApiRequest,
    body: RollbackRequest,
) -> Result<ReleaseSubmitted, Error> {
    let stack = call.required(&STACK);
    let make_plan = |cluster: &ClusterState| plan::rollback(&cluster.fleet, &stack, body.to);
    submit(&call, make_plan, body.dry_run, &[]).await
}

pub(crate) async fn control(
    call: ApiRequest,
    body: StackActionRequest,
) -> Result<WriteHeader, Error> {
    let name = call.required(&STACK);
    let action = body.action;
    call.commit(Command::StackControl { name, action }).await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&STACK);
    call.commit(Command::StackRemove { name }).await
}

pub(crate) async fn list(call: ApiRequest) -> Result<StacksResponse, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let visible = Visibility::of(&call)?;
    let stacks = cluster.fleet.stacks.iter();
    let stacks =
        stacks.filter(|(name, stack)| visible.includes_stack(name) && stack.newest().is_some());
    let (stacks, next_page) = page(&call, stacks.map(|stack| (stack.0.clone(), stack)))?;

    let stacks = stacks.into_iter().map(|(name, stack)| StackInfo {
        releases: Vec::from_iter(stack.newest().cloned()),
        ..stack_info(name, stack)
    });
    Ok(StacksResponse {
        stacks: stacks.collect(),
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<StackResponse, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let name = call.required(&STACK);
    let stack = stack_info(&name, find(&cluster.fleet, &name)?);
    Ok(StackResponse { stack, fresh })
}

pub(crate) async fn show_release(call: ApiRequest) -> Result<ReleaseResponse, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let fleet = &cluster.fleet;
    let name = call.required(&STACK);
    let number = call.required(&RELEASE);
    let Some(release) = find(fleet, &name)?.release(number) else {
        let error = Error::new(
            Code::NotFound,
            format!("stack {name} has no release {number}"),
        );
        return Err(error.hint("`stack history` lists those that are kept"));
    };

    Ok(ReleaseResponse {
        release: release.clone(),
        services: fleet.release_services(&name, number).to_vec(),
        changes: plan::changes_of(fleet, &name, number),
        fresh,
    })
}

pub(crate) fn conditions(fleet: &Fleet) -> impl Iterator<Item = HealthCondition> {
    failed_releases(fleet).chain(disguised_objects(fleet))
}

/// Version 0.2 has accepted these services.
fn disguised_objects(fleet: &Fleet) -> impl Iterator<Item = HealthCondition> {
    let services = fleet.view.services.values();
    services.filter(|it| !it.removing).filter_map(|service| {
        let spec = &service.current.spec;
        let (kind, object, owner) = fleet.disguised_objects(spec).pop()?;
        let name = &spec.name;
        let message =
            format!("service {name} uses {kind} {object}, which belongs to stack {owner}");
        Some(ConditionKind::ForeignObject.of(name, message))
    })
}

/// One for each stack whose newest release has failed. In a copy, that is the result of a trial.
fn failed_releases(fleet: &Fleet) -> impl Iterator<Item = HealthCondition> {
    fleet.stacks.iter().filter_map(|(name, stack)| {
        let newest = stack.newest().filter(|_| stack.copy.is_none());
        let newest = newest.filter(|info| info.failure.is_some())?;
        let number = newest.number;
        let details = newest.describe_failure().join("; ");
        let message = format!("stack {name}: release {number} has failed: {details}");
        Some(ConditionKind::ReleaseFailed.of(name, message))
    })
}

/// The permissions are checked for the very plan that is submitted. It writes no other services.
async fn submit(
    call: &ApiRequest,
    make_plan: impl Fn(&ClusterState) -> Result<Plan, Refused>,
    is_dry_run: bool,
    new_secrets: &[NewSecret],
) -> Result<ReleaseSubmitted, Error> {
    let mut attempt = 1;
    loop {
        let cluster = call.newest_cluster().await?;
        check_level(call)?;
        let now_ms = call.api.clock.wall_ms().max(cluster.newest_ms());
        check_writable(&cluster, now_ms).map_err(refusal_error)?;

        let plan = make_plan(&cluster).map_err(refusal_error)?;
        let mut submission = plan.submission;
        submission.user = Some(caller::user(call)).filter(|user| !user.is_empty());
        access::check_release(call, &cluster, &mut submission, new_secrets)?;
        for service in submission.written() {
            crate::services::check_on_manager(&service.spec, &call.api)?;
        }

        let mut response = ReleaseSubmitted {
            place: None,
            release: plan
                .same_as
                .filter(|_| submission.adopted_volumes.is_empty()),
            restores: submission.restores,
            changes: plan.changes,
            adopted_volumes: submission.adopted_volumes.clone(),
            point_lacks: submission.needs_point.then(|| {
                let coverage = cluster.fleet.coverage(&submission.stack);
                coverage.lacks.into_iter().collect()
            }),
        };
        if is_dry_run {
            check_dry_run(&cluster, &submission, new_secrets, now_ms)?;
        }
        if is_dry_run || response.release.is_some() {
            return Ok(response);
        }

        let submission = Box::new(submission);
        match call
            .commit_for_result(Command::ReleaseSubmit { submission })
            .await
        {
            Ok((CommandResult::Release { number }, place)) => {
                response.place = Some(place);
                response.release = Some(number);
                return Ok(response);
            }
            Ok((other, _)) => return Err(unexpected_outcome(&other)),
            Err(error) if error.code == Code::PreconditionFailed && attempt < ATTEMPTS_MAX => {}
            Err(error) => return Err(error),
        }
        attempt += 1;
    }
}

/// The leader refuses the entry, too. But a client uploads files between its dry run and that.
fn check_level(call: &ApiRequest) -> Result<(), Error> {
    let needed = feature_level::V0_3;
    let level = call.api.handle.status().feature_level;
    if level >= needed {
        return Ok(());
    }

    let message =
        format!("a release needs feature level {needed}, and the cluster has level {level}");
    let hint = "install the new version on all nodes, then run `seaworthy cluster upgrade`; until \
                then, deploy with the CLI of the old version";
    Err(Error::new(Code::Conflict, message).hint(hint))
}

fn check_dry_run(
    cluster: &ClusterState,
    submission: &Submission,
    new_secrets: &[NewSecret],
    now_ms: u64,
) -> Result<(), Error> {
    let fleet = &cluster.fleet;
    for secret in new_secrets {
        manager_api::check_secret(&secret.name, secret.bytes)?;
        let checked = fleet.check_new_secret(&secret.name, Some(&submission.stack));
        checked.map_err(refusal_error)?;
    }

    let names = Vec::from_iter(new_secrets.iter().map(|secret| secret.name.clone()));
    let at = EntryContext {
        index: cluster.index + 1,
        time_ms: now_ms,
        feature_level: feature_level::MAX,
        ..EntryContext::default()
    };
    if !names.is_empty() {
        let room = fleet.check_room_for_secrets(Some(&submission.stack), names.len(), at);
        room.map_err(refusal_error)?;
    }
    let checked = fleet.check_release(submission, &names, at);
    checked.map_err(refusal_error)
}

fn check_options(body: &ApplyRequest) -> Result<(), Error> {
    let is_commit = |text: &String| {
        text.len() <= COMMIT_LEN_MAX && text.chars().all(|letter| letter.is_ascii_alphanumeric())
    };
    if !body.commit.as_ref().is_none_or(is_commit) {
        let message = format!("`commit` must have at most {COMMIT_LEN_MAX} letters and digits");
        return Err(invalid(message));
    }
    if !(1..=TIME_MS_MAX).contains(&body.release_timeout_ms.unwrap_or(TIMEOUT_MS)) {
        return Err(invalid(format!(
            "the release timeout must be 1 to {TIME_MS_MAX} ms"
        )));
    }
    if body.dry_run && !body.copied_secrets.is_empty() {
        return Err(invalid("`copied_secrets` is not for a dry run"));
    }
    if !body.dry_run && !body.new_secrets.is_empty() {
        return Err(invalid(
            "`new_secrets` is only for a dry run: create them first",
        ));
    }
    Ok(())
}

fn find<'a>(fleet: &'a Fleet, name: &str) -> Result<&'a Stack, Error> {
    fleet.stacks.get(name).ok_or_else(|| {
        let message = format!("stack {} has no releases", name.escape_debug());
        Error::new(Code::NotFound, message).hint("list the stacks with `stack ls`")
    })
}

fn stack_info(name: &str, stack: &Stack) -> StackInfo {
    let progress = stack.progress.clone().unwrap_or_default();
    let recovery = stack.recovery.clone();
    StackInfo {
        name: name.to_owned(),
        current_release: stack.current,
        releases: stack.history.clone(),
        waiting_for: progress.watched.into_keys().collect(),
        pending: progress.pending,
        awaits_point: progress.awaits_point,
        is_point_requested: recovery.requested.is_some(),
        newest_point: recovery.newest_point,
        point_failure: recovery.failure,
        restore: recovery.restore.map(|restore| restore.info),
        copy_of: stack.copy.as_ref().map(|copy| copy.source.clone()),
        is_discarded: stack.is_discarded(),
    }
}
