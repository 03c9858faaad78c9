//! `stack points`, `stack backup` and `stack restore`.

use crate::services::{POLL_INTERVAL, wait_until_ready};
use crate::stacks::args::Restore;
use crate::stacks::of_stack;
use crate::stacks::releases::{self, Goal};
use crate::{CommandOutput, Context, Error, Exit, printable, table};
use api_types::operations::{AbortRestore, ListPoints, RestoreStack, ShowStack, TakePoint};
use api_types::params::FULL;
use api_types::stacks::{ReleaseSubmitted, RestoreSubmitted, StackInfo, StackRestoreRequest};
use client::remote::Remote;
use rt::Instant;
use serde_json::json;
use service::release::ServiceAction;
use service::restore::{NewestPoint, PointReason, RestoreInfo, RestoreScope, RestoreStatus};
use service::share::format_bytes;
use std::time::Duration;

/// The manager reads the backup storage before it responds.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a restore with a filter waits for the services that it has stopped.
const START_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) async fn points(stack: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    let (response, json) = patient(remote).call(of_stack::<ListPoints>(stack)).await?;
    let now_ms = remote.clock.wall_ms();
    let rows = response.points.iter().map(|point| {
        let partial = if point.is_partial {
            ", without a lost volume"
        } else {
            ""
        };
        vec![
            point.id.to_string(),
            table::time(point.time_ms),
            table::ago(now_ms, point.time_ms),
            table::or_dash(point.release),
            format_bytes(point.added_bytes),
            format!("{}{partial}", point.reason),
        ]
    });
    let heading = ["point", "time", "age", "release", "added", "reason"];
    let mut text = table::table(&heading, rows);

    if let Some(newest) = response.points.last().filter(|it| !it.lacks.is_empty()) {
        text += &format!(
            "\nnot in the newest point: {}\n",
            printable(&newest.lacks.join(", "))
        );
    }
    // A removed stack has points, but no record.
    let state = match remote.call(of_stack::<ShowStack>(stack)).await {
        Err(error) if response.points.is_empty() => return Err(error),
        state => state.ok(),
    };
    if let Some(failure) = state.and_then(|(response, _)| response.stack.point_failure) {
        text += &format!("\nthe last attempt FAILED: {}\n", printable(&failure.error));
    }
    Ok(CommandOutput::new(json, text))
}

pub(super) async fn back_up(
    stack: &str,
    is_full: bool,
    timeout: Duration,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    let point = take_point(stack, is_full, timeout, remote).await?;
    let text = format!("restore point {} of stack {stack} stored\n", point.id);
    Ok(CommandOutput::new(json!(point), text))
}

pub(crate) async fn take_point(
    stack: &str,
    is_full: bool,
    timeout: Duration,
    remote: &Remote,
) -> Result<NewestPoint, Error> {
    let deadline = remote.clock.now().plus(timeout);
    let call = of_stack::<TakePoint>(stack).with_some(&FULL, is_full.then_some(true));
    let (requested, _) = remote.call(call).await?;

    loop {
        let state = poll(stack, deadline, remote).await?;
        if let Some(point) = state.newest_point.filter(|it| it.id > requested.index.0) {
            return Ok(point);
        }
        if !state.is_point_requested {
            let why = state.point_failure.map(|it| it.error).unwrap_or_default();
            let message = format!("no restore point of stack {stack} could be taken: {why}");
            return Err(Error::local(printable(&message), ""));
        }
    }
}

pub(super) async fn restore(
    options: &Restore,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let stack = &options.name;
    if options.abort {
        return abort(stack, remote).await;
    }

    let storage = patient(remote);
    let mut request = request(options, remote.clock.wall_ms())?;
    let (plan, json) = storage
        .call(of_stack::<RestoreStack>(stack).body(&request))
        .await?;
    let description = match &options.copy {
        Some(copy) => describe_copy(options, copy, &plan, remote.clock.wall_ms()),
        None => describe(options, &plan, remote.clock.wall_ms()),
    };
    if options.dry_run {
        return Ok(CommandOutput::new(json, description));
    }
    context.err(&description);
    if !options.yes && (options.copy.is_none() || options.with_egress) {
        confirm(context)?;
    }

    // A point that is newer than the preview must not take its place.
    request = StackRestoreRequest {
        point: Some(plan.point.id),
        at_ms: None,
        before_release: None,
        dry_run: false,
        ..request
    };
    let (submitted, json) = storage
        .call(of_stack::<RestoreStack>(stack).body(&request))
        .await?;
    let stack = options.copy.as_ref().unwrap_or(stack);
    if options.detach {
        return Ok(CommandOutput::new(
            json,
            format!("restore of stack {stack} submitted\n"),
        ));
    }

    let deadline = remote.clock.now().plus(options.wait_timeout);
    let id = submitted.place.map_or(0, |place| place.index.0);
    if options.copy.is_none() {
        context.note("stopping the tasks, and saving the present ...");
    }
    let restore = wait(stack, id, deadline, remote, context).await?;
    let undo = match &options.copy {
        Some(_) => Some(format!(
            "to delete it and its data: seaworthy stack rm {stack}"
        )),
        None => restore.undo_point.map(|id| {
            let filter = filter_flag(&restore.scope);
            format!("to undo this: seaworthy stack restore {stack} --point {id}{filter}")
        }),
    };

    let release = ReleaseSubmitted {
        release: restore.release,
        changes: submitted.changes,
        ..ReleaseSubmitted::default()
    };
    let starting = match restore.release {
        Some(_) => releases::wait(stack, &release, Goal::Ended, deadline, remote, context).await,
        None => wait_for_users(&submitted.stops, deadline, remote, context).await,
    };
    starting.inspect_err(|_| {
        context.note(&format!(
            "the data is restored; {}",
            undo.clone().unwrap_or_default()
        ))
    })?;

    let mut text = format!("stack {stack} restored to point {}\n", restore.point);
    text.extend(undo.map(|line| line + "\n"));
    Ok(CommandOutput::new(json!(restore), text))
}

/// After a restore with a filter, the stopped services start again without a release. One may still
/// lack another volume, which the operator restores next, so the wait is short.
async fn wait_for_users(
    names: &[String],
    deadline: Instant,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    let given_up = remote.clock.now().plus(START_WAIT_MAX);
    for name in names {
        let waiting = wait_until_ready(name, deadline.min(given_up), remote, context);
        match Box::pin(waiting).await {
            Err(_) if given_up < deadline && remote.clock.now() >= given_up => {
                context.note(&format!(
                    "{name} does not run yet: see `seaworthy service explain {name}`"
                ));
            }
            // The restore has removed the one-off runs.
            Err(error) if Exit::of(&error) == Exit::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

fn filter_flag(scope: &RestoreScope) -> String {
    match scope {
        RestoreScope::Stack | RestoreScope::Release => String::new(),
        RestoreScope::Volume(name) => format!(" --volume {name}"),
        RestoreScope::Topic(name) => format!(" --topic {name}"),
        RestoreScope::KeyPrefix(prefix) => format!(" --key-prefix '{}'", printable(prefix)),
    }
}

/// The request for the preview.
fn request(options: &Restore, now_ms: u64) -> Result<StackRestoreRequest, Error> {
    let volume = options.volume.clone().map(RestoreScope::Volume);
    let topic = options.topic.clone().map(RestoreScope::Topic);
    let keys = options.key_prefix.clone().map(RestoreScope::KeyPrefix);
    let release = options.keep_data.then_some(RestoreScope::Release);
    Ok(StackRestoreRequest {
        point: options.point,
        at_ms: options.at.map(|at| at.unix_ms(now_ms)).transpose()?,
        before_release: options.before_release,
        scope: volume.or(topic).or(keys).or(release).unwrap_or_default(),
        copy: options.copy.clone(),
        with_egress: options.with_egress,
        no_restore_point: options.no_restore_point,
        dry_run: true,
    })
}

fn describe(options: &Restore, plan: &RestoreSubmitted, now_ms: u64) -> String {
    let point = &plan.point;
    let mut lines = plan.effects.clone();
    if let Some(number) = options.before_release
        && point.reason != PointReason::BeforeRelease(number)
    {
        let line =
            format!("release {number} has no point of its own: writes BEFORE it are lost too");
        lines.insert(0, line);
    }
    for change in &plan.changes {
        match change.action {
            ServiceAction::Created => {
                lines.push(format!("service {} is created again", change.name))
            }
            ServiceAction::Updated => lines.push(format!(
                "service {} goes back to its earlier version",
                change.name
            )),
            ServiceAction::Removed => lines.push(format!("service {} is removed", change.name)),
            _ => {}
        }
    }
    for what in &point.lacks {
        lines.push(format!("{what} is NOT in this point, and stays as it is"));
    }
    if !plan.stops.is_empty() {
        lines.push(format!("down until then: {}", plan.stops.join(", ")));
    }

    let mut text = format!(
        "stack {} goes back to point {} of {} ({} ago, {}):\n",
        options.name,
        point.id,
        table::time(point.time_ms),
        table::ago(now_ms, point.time_ms),
        point.reason
    );
    text.extend(lines.iter().map(|line| format!("  {}\n", printable(line))));
    text + &describe_undo(plan, options.no_restore_point)
}

fn describe_undo(plan: &RestoreSubmitted, skips_point: bool) -> String {
    const PARTLY_RESTORED: &str = "The data is only partly restored, so no point of it is taken";
    match plan.earlier_undo_point {
        Some(id) => format!("{PARTLY_RESTORED}. Point {id} has the data from before.\n"),
        None if plan.is_partly_restored => format!("{PARTLY_RESTORED}: this CANNOT be undone.\n"),
        None if skips_point => {
            "No point of the present is taken: this CANNOT be undone.\n".to_owned()
        }
        None => "A point of the present is taken first, so this can be undone.\n".to_owned(),
    }
}

fn describe_copy(options: &Restore, copy: &str, plan: &RestoreSubmitted, now_ms: u64) -> String {
    let source = &options.name;
    let point = &plan.point;
    let mut lines = plan.effects.clone();
    let services = plan.changes.iter();
    lines.extend(services.map(|change| format!("service {} is created", change.name)));
    for what in point.lacks.iter().filter(|it| it.starts_with("volume ")) {
        lines.push(format!("{what} is NOT in this point, and starts empty"));
    }

    let mut text = format!(
        "stack {copy} becomes a copy of stack {source} at point {} of {} ({} ago, {}):\n",
        point.id,
        table::time(point.time_ms),
        table::ago(now_ms, point.time_ms),
        point.reason
    );
    text.extend(lines.iter().map(|line| format!("  {}\n", printable(line))));
    text + if options.with_egress {
        "It has no ports or routes. It REACHES the internet, with the secrets of the original.\n"
    } else {
        "It has no ports or routes, and reaches neither other stacks nor the internet.\n"
    }
}

fn confirm(context: &Context) -> Result<(), Error> {
    context.err("Restore? [y/N] ");
    let input = context.read_input()?;
    match String::from_utf8_lossy(&input).trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Error::local(
            "nothing was changed",
            "to restore without this question, add --yes",
        )),
    }
}

/// Waits until the data is restored, and prints the progress.
pub(super) async fn wait(
    stack: &str,
    id: u64,
    deadline: Instant,
    remote: &Remote,
    context: &Context,
) -> Result<RestoreInfo, Error> {
    let mut seen = RestoreInfo::default();
    loop {
        let state = poll(stack, deadline, remote).await?;
        let Some(restore) = state.restore.filter(|restore| restore.id == id) else {
            return Err(Error::local("another restore has replaced this one", ""));
        };
        for part in restore.done.iter().skip(seen.done.len()) {
            context.note(&format!("{part} restored"));
        }

        let error = printable(restore.error.as_deref().unwrap_or_default());
        match restore.status {
            RestoreStatus::Succeeded => return Ok(restore),
            RestoreStatus::Failed | RestoreStatus::Aborted if state.copy_of.is_some() => {
                let message = format!("the copy {stack} could not be restored: {error}");
                let hint = format!("if it still exists, run `seaworthy stack rm {stack}`");
                return Err(Error::local(message, hint));
            }
            RestoreStatus::Failed => {
                let message = format!("stack {stack} was not restored: {error}");
                return Err(Error::local(
                    message,
                    "its data is unchanged, and its tasks start again",
                ));
            }
            RestoreStatus::Aborted => {
                let message = format!("stack {stack} is only partly restored: {error}");
                return Err(Error::local(message, way_out(stack, &restore)));
            }
            _ if restore.error.is_some() && restore.error != seen.error => {
                context.note(&format!("retrying: {error}"));
            }
            _ => {}
        }
        seen = restore;
    }
}

async fn abort(stack: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    remote.call(of_stack::<AbortRestore>(stack)).await?;
    let (response, _) = remote.call(of_stack::<ShowStack>(stack)).await?;
    let restore = response.stack.restore.unwrap_or_default();

    let text = match restore.status {
        RestoreStatus::Aborted => format!(
            "restore aborted; stack {stack} stays stopped, and may be partly restored\n{}\n",
            way_out(stack, &restore)
        ),
        _ => format!("restore aborted; stack {stack} is unchanged, and starts again\n"),
    };
    Ok(CommandOutput::new(json!(restore), text))
}

fn way_out(stack: &str, restore: &RestoreInfo) -> String {
    let undo = restore
        .undo_point
        .map(|id| format!(" (--point {id} has the data from before)"));
    format!(
        "restore it again{}, or accept its data with `seaworthy stack start {stack}`",
        undo.unwrap_or_default()
    )
}

/// The state of a stack after a short pause. It outlasts an election.
async fn poll(stack: &str, deadline: Instant, remote: &Remote) -> Result<StackInfo, Error> {
    while remote.clock.now() < deadline {
        remote.clock.sleep(POLL_INTERVAL).await;
        match remote.call(of_stack::<ShowStack>(stack)).await {
            Ok((response, _)) => return Ok(response.stack),
            Err(error) if Exit::of(&error) == Exit::Unavailable => {}
            Err(error) => return Err(error),
        }
    }

    let hint = format!("the cluster continues; see `seaworthy stack history {stack}`");
    Err(Error::local(
        format!("timeout while waiting for stack {stack}"),
        hint,
    ))
}

pub(super) fn patient(remote: &Remote) -> Remote {
    let mut remote = remote.clone();
    remote.timeout = remote.timeout.max(STORAGE_TIMEOUT);
    remote
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_new_point_is_promised_for_a_partly_restored_stack() {
        let mut plan = RestoreSubmitted {
            place: None,
            point: Default::default(),
            stops: Vec::new(),
            effects: Vec::new(),
            changes: Vec::new(),
            is_partly_restored: false,
            earlier_undo_point: None,
        };
        assert!(describe_undo(&plan, false).contains("is taken first"));

        plan.is_partly_restored = true;
        assert!(describe_undo(&plan, false).contains("CANNOT be undone"));

        plan.earlier_undo_point = Some(7);
        for skips_point in [false, true] {
            assert!(describe_undo(&plan, skips_point).contains("Point 7 has the data from before"));
        }
    }
}
