//! `stack`: lists and removes stacks. A stack exists as long as it owns something.

pub(crate) mod apply;
pub mod args;
mod build;
mod replication;
mod secrets;
mod successor;

use crate::services::{logs, of, task_table, visible_tasks, wait_until_removed};
use crate::stacks::args::Stack;
use crate::stacks::secrets as stack_secrets;
use crate::{CommandOutput, Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::etag::{ETag, IfMatch};
use api_types::operations::{
    ListSecrets, ListServiceTasks, ListServices, ListVolumes, RemoveService,
};
use api_types::params::{IF_MATCH, NAME_PREFIX};
use api_types::services::{ServiceInfo, TaskInfo};
use base::error::{self, Code};
use client::remote::Remote;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default, Serialize)]
struct Summary {
    name: String,
    services: u64,
    converged_services: u64,
    running_tasks: u64,
    /// Without jobs that have ended.
    desired_tasks: u64,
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
        Stack::Ls => list(remote).await,
        Stack::Inspect { name } => inspect(&name, remote).await,
        Stack::Ps { name, all } => tasks(&name, all, remote, context).await,
        Stack::Rm { name, wait_timeout } => remove(&name, wait_timeout, remote).await,
    };
    context.print(output, &answer?)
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
        let Some(name) = service.spec.stack else {
            continue;
        };
        let stack = stacks.entry(name.clone()).or_default();
        stack.name = name;
        stack.services += 1;
        stack.converged_services += u64::from(service.converged);
        stack.running_tasks += service.running_tasks;
        stack.desired_tasks += service
            .desired_tasks
            .saturating_sub(service.completed_tasks);
    }
    let rows = stacks.values().map(|stack| {
        vec![
            stack.name.clone(),
            stack.services.to_string(),
            stack.converged_services.to_string(),
            format!("{}/{}", stack.running_tasks, stack.desired_tasks),
        ]
    });
    let text = table::table(&["name", "services", "converged", "running"], rows);
    let json = json!({ "stacks": Vec::from_iter(stacks.values()) });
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
    if owned.is_empty() {
        return Err(not_found(stack));
    }
    let mut text = String::new();
    for (kind, names) in &owned {
        text += &format!("{kind}:\n");
        text.extend(names.iter().map(|name| format!("  {name}\n")));
    }
    Ok(CommandOutput::new(json!(owned), text))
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

async fn remove(stack: &str, timeout: Duration, remote: &Remote) -> Result<CommandOutput, Error> {
    let services = members(stack, remote).await?;
    let deadline = remote.clock.now().plus(timeout);
    for service in services.iter().rev() {
        remove_service(service, remote).await?;
    }
    let mut text = String::new();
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
