//! `stack`: lists, stops, starts and removes stacks. `apply` and `releases` change them.

pub(crate) mod apply;
pub mod args;
mod build;
mod checks;
mod git;
mod missing_dirs;
mod releases;
mod replication;
pub(crate) mod restore;
mod secrets;
mod seeds;
mod time;
mod trial;
mod usage;

use crate::services::{logs, of, task_table, visible_tasks, wait_until_ready, wait_until_removed};
use crate::stacks::args::{Control, Stack};
use crate::stacks::secrets as stack_secrets;
use crate::{CommandOutput, Context, Error, Exit, Output, printable, table};
use api_types::etag::{ETag, IfMatch};
use api_types::operations::{
    ControlStack, ListSecrets, ListServiceTasks, ListServices, ListStacks, ListVolumes,
    RemoveService, RemoveStack, ShowStack, ShowStackUsage,
};
use api_types::params::{IF_MATCH, NAME_PREFIX, STACK};
use api_types::services::{ServiceInfo, TaskInfo};
use api_types::stacks::{StackActionRequest, StackInfo};
use api_types::{Call, Operation};
use base::error::{self, Code};
use client::remote::Remote;
use rt::Instant;
use serde::Serialize;
use serde_json::json;
use service::release::{ReleaseInfo, StackAction};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default, Serialize)]
struct Summary {
    name: String,
    services: u64,
    converged_services: u64,
    running_tasks: u64,
    /// Without jobs that have ended.
    desired_tasks: u64,
    is_stopped: bool,
    /// The newest one.
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<ReleaseInfo>,
}

pub(crate) async fn run(
    verb: Stack,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Stack::Logs(mut options) => {
            options.is_stack = true;
            return logs::run(&options, remote, output, context).await;
        }
        Stack::Rollback(options) => {
            return releases::roll_back(&options, remote, output, context).await;
        }
        Stack::Points { name } => restore::points(&name, remote).await,
        Stack::Backup {
            name,
            full,
            wait_timeout,
        } => restore::back_up(&name, full, wait_timeout, remote).await,
        Stack::Restore(options) => Box::pin(restore::restore(&options, remote, context)).await,
        Stack::History { name, release } => releases::history(&name, release, remote).await,
        Stack::Export { name, release } => releases::export(&name, release, remote).await,
        Stack::Stop(options) => control(&options, StackAction::Stop, remote, context).await,
        Stack::Start(options) => control(&options, StackAction::Start, remote, context).await,
        Stack::Restart(options) => control(&options, StackAction::Restart, remote, context).await,
        Stack::Ls => list(remote).await,
        Stack::Inspect { name } => inspect(&name, remote).await,
        Stack::Quota(options) => usage::quota(options, remote).await,
        Stack::Ps { name, all } => tasks(&name, all, remote, context).await,
        Stack::Rm { name, wait_timeout } => remove(&name, wait_timeout, remote).await,
    };
    context.print(output, &answer?)
}

/// A request for the stack `name`.
fn of_stack<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&STACK, name)
}

pub(crate) async fn services_with_prefix(
    prefix: String,
    remote: &Remote,
) -> Result<Vec<ServiceInfo>, Error> {
    let call = Call::<ListServices>::new().with(&NAME_PREFIX, prefix);
    Ok(remote.list(call).await?.0.services)
}

/// The condition that nobody has changed the service since it was read.
pub(crate) fn unchanged(service: &ServiceInfo) -> IfMatch {
    IfMatch::Version(ETag {
        id: service.id,
        version: service.version,
    })
}

pub(crate) async fn remove_service(service: &ServiceInfo, remote: &Remote) -> Result<(), Error> {
    if !service.removing {
        remote
            .send(of::<RemoveService>(&service.name).with(&IF_MATCH, unchanged(service)))
            .await?;
    }
    Ok(())
}

async fn members(stack: &str, remote: &Remote) -> Result<Vec<ServiceInfo>, Error> {
    let mut services = services_with_prefix(format!("{stack}-"), remote).await?;
    services.retain(|service| service.spec.stack.as_deref() == Some(stack));
    Ok(services)
}

fn not_found(stack: &str) -> Error {
    let error = error::Error::new(Code::NotFound, format!("stack {stack} not found"));
    error
        .hint("to list the stacks run: seaworthy stack ls")
        .into()
}

async fn list(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, _) = remote.list(Call::<ListServices>::new()).await?;
    let mut stacks: BTreeMap<String, Summary> = BTreeMap::new();
    for service in answer.services {
        let Some(name) = service
            .spec
            .stack
            .filter(|_| service.spec.one_off.is_none())
        else {
            continue;
        };
        let stack = stacks.entry(name.clone()).or_default();
        stack.name = name;
        stack.services += 1;
        stack.is_stopped |= service.spec.stopped;
        stack.converged_services += u64::from(service.converged);
        stack.running_tasks += service.running_tasks;
        stack.desired_tasks += service
            .desired_tasks
            .saturating_sub(service.completed_tasks);
    }
    for mut info in with_releases(remote).await? {
        let stack = stacks.entry(info.name.clone()).or_default();
        stack.name = info.name;
        stack.release = info.releases.pop();
    }
    // A job that a failed release has stopped does not make its stack a stopped one.
    for stack in stacks.values_mut() {
        stack.is_stopped &= stack.desired_tasks == 0;
    }

    let rows = stacks.values().map(|stack| {
        let release = stack.release.as_ref();
        let status = release.map(|release| release.status.to_string());
        vec![
            stack.name.clone(),
            table::or_dash(release.map(|release| release.number)),
            table::or_dash(stack.is_stopped.then(|| "stopped".to_owned()).or(status)),
            stack.services.to_string(),
            stack.converged_services.to_string(),
            format!("{}/{}", stack.running_tasks, stack.desired_tasks),
        ]
    });
    let heading = [
        "name",
        "release",
        "status",
        "services",
        "converged",
        "running",
    ];
    let mut text = table::table(&heading, rows);
    for stack in stacks.values() {
        if let Some(release) = stack.release.as_ref().filter(|it| it.failure.is_some()) {
            let phrases = printable(&release.describe_failure().join("; "));
            text += &format!("\n{}: {phrases}\n", stack.name);
        }
    }

    let json = json!({ "stacks": Vec::from_iter(stacks.values()) });
    Ok(CommandOutput::new(json, text))
}

/// A manager of version 0.2 knows no releases.
async fn with_releases(remote: &Remote) -> Result<Vec<StackInfo>, Error> {
    match remote.list(Call::<ListStacks>::new()).await {
        Err(error) if Exit::of(&error) == Exit::NotFound => Ok(Vec::new()),
        response => Ok(response?.0.stacks),
    }
}

async fn control(
    options: &Control,
    action: StackAction,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let stack = &options.name;
    let before = members(stack, remote).await?;
    let call = of_stack::<ControlStack>(stack).body(&StackActionRequest { action });
    let json = remote.send(call).await?;

    let deadline = remote.clock.now().plus(options.wait.wait_timeout);
    let mut text = String::new();
    for service in members(stack, remote).await? {
        let is_same = |old: &ServiceInfo| (old.id, old.version) == (service.id, service.version);
        if before.iter().any(is_same) {
            continue;
        }
        // What follows a stop may copy the files.
        if options.wait.wait || action == StackAction::Stop {
            wait_until_ready(&service.name, deadline, remote, context).await?;
        }
        let verb = match action {
            StackAction::Stop => "stopped",
            StackAction::Start => "started",
            StackAction::Restart => "restarted",
        };
        text += &format!("service {} {verb}\n", service.name);
    }

    if text.is_empty() {
        text = format!("stack {stack} unchanged\n");
    }
    Ok(CommandOutput::new(json, text))
}

async fn inspect(stack: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    let mut owned: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let mut add = |kind, owner: Option<&str>, name: &str| {
        if owner == Some(stack) {
            owned.entry(kind).or_default().insert(name.to_owned());
        }
    };
    for service in members(stack, remote).await? {
        add("services", Some(stack), &service.name);
        for network in service.spec.networks() {
            add("networks", service::networks::stack_of(&network), &network);
        }
        for route in &service.spec.routes {
            add("routes", Some(stack), &route.to_string());
        }
    }
    for volume in remote.list(Call::<ListVolumes>::new()).await?.0.volumes {
        add("volumes", volume.stack.as_deref(), &volume.name);
    }
    for secret in remote.list(Call::<ListSecrets>::new()).await?.0.secrets {
        add("secrets", secret.stack.as_deref(), &secret.name);
    }
    let usage = match remote.call(of_stack::<ShowStackUsage>(stack)).await {
        // A manager of version 0.2 does not know the request.
        Err(error) if Exit::of(&error) == Exit::NotFound => Default::default(),
        response => response?.0,
    };
    for (kind, names) in [
        ("topics", &usage.topics),
        ("keys", &usage.key_prefixes),
        ("used_by", &usage.foreign_users),
    ] {
        names.iter().for_each(|name| add(kind, Some(stack), name));
    }
    if owned.is_empty() {
        return Err(not_found(stack));
    }

    let mut text = String::new();
    for (kind, names) in &owned {
        text += &format!("{kind}:\n");
        text.extend(names.iter().map(|name| format!("  {name}\n")));
    }
    if !usage.limits.is_empty() {
        text += "\n";
        text += &usage::usage_table(&usage);
    }

    let mut json = json!(owned);
    json["usage"] = json!(usage.limits);
    json["disk"] = json!(usage.disk);
    Ok(CommandOutput::new(json, text))
}

async fn tasks(
    stack: &str,
    all: bool,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let tasks = visible_tasks(all_tasks(stack, remote).await?, all);
    Ok(CommandOutput::new(
        json!({ "tasks": tasks }),
        task_table(&tasks, context),
    ))
}

/// The tasks of all services of a stack, also ended ones.
pub(crate) async fn all_tasks(stack: &str, remote: &Remote) -> Result<Vec<TaskInfo>, Error> {
    let services = members(stack, remote).await?;
    if services.is_empty() {
        return Err(not_found(stack));
    }
    let mut tasks = Vec::new();
    for service in services {
        match remote.list(of::<ListServiceTasks>(&service.name)).await {
            Err(error) if Exit::of(&error) == Exit::NotFound => {} // It was removed meanwhile.
            answer => tasks.extend(answer?.0.tasks),
        }
    }
    Ok(tasks)
}

/// A removal stops all services at once, and takes their names away. But one that shuts down may
/// still have to write to those on which it depends.
async fn stop_in_order(
    stack: &str,
    services: &[ServiceInfo],
    deadline: Instant,
    remote: &Remote,
) -> Result<(), Error> {
    let has_dependencies =
        |service: &ServiceInfo| !service.removing && !service.spec.depends_on.is_empty();
    if !services.iter().any(has_dependencies) {
        return Ok(());
    }

    let action = StackAction::Stop;
    let call = of_stack::<ControlStack>(stack).body(&StackActionRequest { action });
    remote.send(call).await?;

    let is_stopping = |service: &ServiceInfo| service.spec.stopped && !service.converged;
    while remote.clock.now() < deadline && members(stack, remote).await?.iter().any(is_stopping) {
        remote.clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn remove(stack: &str, timeout: Duration, remote: &Remote) -> Result<CommandOutput, Error> {
    let services = members(stack, remote).await?;
    let deadline = remote.clock.now().plus(timeout);
    let mut text = String::new();
    match remote.call(of_stack::<ShowStack>(stack)).await {
        // Before `cluster upgrade`, a stack is only a label of its services.
        Err(error) if Exit::of(&error) == Exit::NotFound => {
            for service in services.iter().rev() {
                remove_service(service, remote).await?;
            }
        }
        Ok((response, _)) if response.stack.copy_of.is_some() => {
            remote.send(of_stack::<RemoveStack>(stack)).await?;
            wait_until_discarded(stack, deadline, remote).await?;
            let names = Vec::from_iter(services.iter().map(|service| &service.name));
            let text = format!("the copy {stack} was removed, with all its data\n");
            return Ok(CommandOutput::new(json!({ "services": names }), text));
        }
        response => {
            let count = response?.0.stack.releases.len();
            stop_in_order(stack, &services, deadline, remote).await?;
            remote.send(of_stack::<RemoveStack>(stack)).await?;
            text += &format!("releases of stack {stack} removed: {count}\n");
        }
    }

    for service in &services {
        wait_until_removed(&service.name, deadline, remote).await?;
        text += &format!("service {} removed\n", service.name);
    }
    let secrets = stack_secrets::remove_unused(stack, remote).await?;
    text.extend(
        secrets
            .iter()
            .map(|name| format!("secret {name} removed\n")),
    );
    if text.is_empty() {
        return Err(not_found(stack));
    }
    let mounts = services.iter().flat_map(|service| &service.spec.volumes);
    let volumes: BTreeSet<&String> = mounts.map(|mount| &mount.volume).collect();
    text.extend(volumes.iter().map(|name| format!("volume {name} kept\n")));
    for service in &services {
        if let Some(prefix) = service.spec.builtin_prefix() {
            text += &format!("data of {} kept, with the prefix {prefix}\n", service.name);
        }
    }
    let names = Vec::from_iter(services.iter().map(|service| &service.name));
    let json = json!({ "services": names, "secrets": secrets, "kept_volumes": volumes });
    Ok(CommandOutput::new(json, text))
}

/// Waits until the managers have deleted a copy that was removed. It outlasts an election.
async fn wait_until_discarded(copy: &str, deadline: Instant, remote: &Remote) -> Result<(), Error> {
    let mut failure = None;
    while remote.clock.now() < deadline {
        match remote.call(of_stack::<ShowStack>(copy)).await {
            Ok((response, _)) if response.stack.is_discarded => {
                failure = response.stack.point_failure;
            }
            // Another copy has got the name.
            Ok(_) => return Ok(()),
            Err(error) if Exit::of(&error) == Exit::NotFound => return Ok(()),
            Err(error) if Exit::of(&error) == Exit::Unavailable => {}
            Err(error) => return Err(error),
        }
        remote.clock.sleep(POLL_INTERVAL).await;
    }

    let why = failure.map(|failure| format!(": {}", printable(&failure.error)));
    let why = why.unwrap_or_default();
    let message = format!("timeout: the copy {copy} is not deleted yet{why}");
    Err(Error::local(message, "the cluster continues"))
}
