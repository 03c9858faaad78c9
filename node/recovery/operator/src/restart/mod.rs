//! Rolling restarts. The managers come first: a worker must not be newer than its managers.

mod lock;
pub mod managers;

use crate::Progress;
use api_types::Call;
use api_types::nodes::{NodeInfo, NodeRole, WorkerInfo};
use api_types::operations::{
    ActivateNode, DrainNode, ListNodes, ListServices, ListWorkerTasks, RestartWorker, ShowNode,
};
use api_types::params::NODE;
use api_types::services::ServiceInfo;
use base::error::{self, Code};
use client::remote::{Error, Remote};
use lock::RestartLock;
use managers::{PAUSE, STEP_MAX};
use service::status::Availability;
use std::time::Duration;

/// What happens to the tasks of a worker that restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    InPlace,
    /// They move to other workers first.
    Drain,
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Ids or names of managers, or names of workers. Empty: all.
    pub nodes: Vec<String>,
    /// None: only workers that are named restart, in place.
    pub workers: Option<Mode>,
    pub only_workers: bool,
    /// Goes on even if the cluster or its services stop meanwhile.
    pub force: bool,
}

pub struct Restarted {
    pub nodes: Vec<String>,
    /// Workers that were not ready. None if only managers were meant.
    pub skipped: Option<Vec<String>>,
}

pub async fn restart(
    options: &Options,
    remote: &Remote,
    progress: Progress<'_>,
) -> Result<Restarted, Error> {
    let force = options.force;
    if options.workers.is_none() && names_managers(options, remote).await? {
        // This also works without a leader, unlike a list of workers.
        let nodes = managers::restart(&options.nodes, force, remote, progress).await?;
        return Ok(Restarted {
            nodes,
            skipped: None,
        });
    }
    let (answer, _) = remote.list(Call::<ListNodes>::new()).await?;
    let plan = Plan::new(options, &answer.nodes)?;
    let mut nodes = match &plan.managers {
        Some(names) => managers::restart(names, force, remote, progress).await?,
        None => Vec::new(),
    };
    let mode = options.workers.unwrap_or_default();
    // Outside the future, which is dropped if the lock is lost.
    let mut drained = None;
    let restart_all = async {
        for name in &plan.workers {
            restart_one(name, mode, force, &mut drained, remote, progress).await?;
        }
        Ok::<(), Error>(())
    };
    let ended = if RestartLock::is_possible(remote).await {
        RestartLock::take(remote).await?.hold(restart_all).await
    } else {
        restart_all.await
    };
    if let Some(name) = drained
        && activate(&name, remote).await.is_err()
    {
        progress(&format!(
            "{name} may still be drained; run: seaworthy node activate {name}"
        ));
    }
    ended?;
    nodes.extend(plan.workers);
    Ok(Restarted {
        nodes,
        skipped: Some(plan.skipped),
    })
}

/// Whether all names of the command are those of managers.
async fn names_managers(options: &Options, remote: &Remote) -> Result<bool, Error> {
    let names = &options.nodes;
    if names.is_empty() {
        return Ok(true);
    }
    let (_, members) = remote.members().await?;
    let is_manager = |name: &String| {
        let id = name.parse::<u64>().ok();
        let mut members = members.iter();
        members
            .any(|member| member["name"] == **name || id.is_some() && member["id"].as_u64() == id)
    };
    Ok(names.iter().all(is_manager))
}

/// The nodes that a command restarts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// None: no manager. Empty: all managers.
    pub managers: Option<Vec<String>>,
    pub workers: Vec<String>,
    /// Workers that are not ready.
    pub skipped: Vec<String>,
}

impl Plan {
    /// Refuses a command that cannot be completed, before any node stops.
    pub fn new(options: &Options, nodes: &[NodeInfo]) -> Result<Plan, error::Error> {
        let mut plan = Plan::default();
        let names = &options.nodes;
        let workers = || nodes.iter().filter(|node| node.role == NodeRole::Worker);
        if names.is_empty() {
            plan.managers = (!options.only_workers).then(Vec::new);
            for worker in workers() {
                if is_ready(worker) {
                    plan.workers.push(worker.name.clone());
                } else {
                    plan.skipped.push(worker.name.clone());
                }
            }
        }
        for name in names {
            let mut managers = nodes.iter().filter(|node| node.role == NodeRole::Manager);
            let is_manager = !options.only_workers
                && managers.any(|manager| manager.name == *name || manager.id.to_string() == *name);
            if is_manager {
                plan.managers.get_or_insert_default().push(name.clone());
            }
            // A manager and a worker on one machine often have the same name.
            match workers().find(|worker| worker.name == *name) {
                Some(_) if is_manager && options.workers.is_none() => {}
                Some(worker) if is_ready(worker) => plan.workers.push(name.clone()),
                Some(worker) => {
                    let message = format!("worker {name} is {}", worker.status);
                    return Err(error::Error::new(Code::Conflict, message)
                        .hint("start it on its machine: systemctl restart seaworthy-worker"));
                }
                None if is_manager => {}
                None => {
                    let kind = if options.only_workers {
                        "worker"
                    } else {
                        "node"
                    };
                    let message = format!("no {kind} named {name}");
                    return Err(
                        error::Error::new(Code::NotFound, message).hint("run `seaworthy node ls`")
                    );
                }
            }
        }
        if options.workers == Some(Mode::Drain) && !options.force {
            for name in &plan.workers {
                check_drain(name, nodes)?;
            }
        }
        Ok(plan)
    }
}

/// Refuses to drain the only worker that can run tasks.
fn check_drain(name: &str, nodes: &[NodeInfo]) -> Result<(), error::Error> {
    let active = nodes
        .iter()
        .filter(|node| is_ready(node) && is_active(node));
    if active.map(|node| node.name.as_str()).eq([name]) {
        let message = format!("{name} is the only active worker: a drain stops all tasks");
        return Err(error::Error::new(Code::Conflict, message).hint("use --workers in-place"));
    }
    Ok(())
}

fn is_ready(node: &NodeInfo) -> bool {
    node.status == "ready"
}

fn is_active(node: &NodeInfo) -> bool {
    let is_active = |worker: &WorkerInfo| worker.availability == Availability::Active;
    node.worker.as_ref().is_some_and(is_active)
}

/// Restarts one worker, and waits until the services have recovered. If it does not finish,
/// `drained` names the worker that the caller must activate.
async fn restart_one(
    name: &str,
    mode: Mode,
    force: bool,
    drained: &mut Option<String>,
    remote: &Remote,
    progress: Progress<'_>,
) -> Result<(), Error> {
    // Before its tasks move: the managers must be able to reach it.
    let tasks = Call::<ListWorkerTasks>::new().with(&NODE, name);
    remote.send(tasks).await?;
    // A new binary restarts the storage process too.
    if !force {
        let hint = "run `seaworthy volume ls`; with --force, the volume pauses during the restart";
        wait_for(remote, hint, || async {
            let worker = show(name, remote).await?.worker;
            let volume = worker.and_then(|worker| worker.needed_by_volume);
            Ok(volume.map(|volume| format!("volume {volume} has no quorum without {name}")))
        })
        .await?;
    }
    let before = services(remote).await?;
    // A worker that an operator has drained stays drained.
    if mode == Mode::Drain && is_active(&show(name, remote).await?) {
        if !force {
            // Other workers may have failed since the command began.
            check_drain(name, &remote.list(Call::<ListNodes>::new()).await?.0.nodes)?;
        }
        progress(&format!("draining {name}"));
        *drained = Some(name.to_owned());
        let drain = Call::<DrainNode>::new().with(&NODE, name);
        remote.send(drain).await?;
        let emptied = wait_until_empty(name, STEP_MAX, remote, progress).await;
        emptied.map_err(|error| match error {
            Error::Local { message, .. } => Error::local(message, "use --workers in-place"),
            other => other,
        })?;
        restart_process(name, remote, progress).await?;
        activate(name, remote).await?;
        *drained = None;
    } else {
        restart_process(name, remote, progress).await?;
    }
    let hint = "run `seaworthy service explain NAME`; no other worker was stopped";
    wait_for(remote, hint, || async {
        let lacking = lacking_tasks(&before, &services(remote).await?).join(", ");
        Ok((!lacking.is_empty()).then(|| format!("since the restart of {name}, {lacking}")))
    })
    .await
}

async fn activate(name: &str, remote: &Remote) -> Result<(), Error> {
    let call = Call::<ActivateNode>::new().with(&NODE, name);
    remote.send(call).await?;
    Ok(())
}

/// Requests the restart, and waits until the new process has registered.
async fn restart_process(name: &str, remote: &Remote, progress: Progress<'_>) -> Result<(), Error> {
    let epoch = |node: NodeInfo| node.worker.map(|worker| worker.epoch);
    let before = epoch(show(name, remote).await?);
    progress(&format!("restarting {name}"));
    let asked = remote.clock.now();
    let request = Call::<RestartWorker>::new().with(&NODE, name);
    remote.send(request).await?;
    let hint = "see its log; no other worker was stopped";
    wait_for(remote, hint, || async {
        let node = show(name, remote).await?;
        if !is_ready(&node) || epoch(node) == before {
            return Ok(Some(format!("{name} has not registered since its restart")));
        }
        // The old process can register too, while it waits for tasks with a lease to stop.
        let tasks = Call::<ListWorkerTasks>::new().with(&NODE, name);
        let uptime_ms = remote.call(tasks).await?.0.uptime_ms.unwrap_or(0);
        let is_old = u128::from(uptime_ms) > remote.clock.now().since(asked).as_millis();
        Ok(is_old.then(|| format!("{name} is still stopping")))
    })
    .await
}

/// Repeats `look` until it names no obstacle, at most for [`STEP_MAX`].
async fn wait_for<F>(remote: &Remote, hint: &str, look: impl Fn() -> F) -> Result<(), Error>
where
    F: Future<Output = Result<Option<String>, Error>>,
{
    let deadline = remote.clock.now().plus(STEP_MAX);
    loop {
        let Some(why) = look().await.unwrap_or_else(|error| Some(error.to_string())) else {
            return Ok(());
        };
        if remote.clock.now() >= deadline {
            let message = format!("timeout after {} s: {why}", STEP_MAX.as_secs());
            return Err(Error::local(message, hint));
        }
        remote.clock.sleep(PAUSE).await;
    }
}

async fn show(name: &str, remote: &Remote) -> Result<NodeInfo, Error> {
    let call = Call::<ShowNode>::new().with(&NODE, name);
    Ok(remote.call(call).await?.0.node)
}

/// The tasks of a service.
#[derive(Clone, Debug)]
struct TaskCount {
    service: String,
    running: u64,
    /// Tasks that should run now.
    desired: u64,
}

async fn services(remote: &Remote) -> Result<Vec<TaskCount>, Error> {
    let (answer, _) = remote.list(Call::<ListServices>::new()).await?;
    let count = |service: ServiceInfo| TaskCount {
        running: service.running_tasks,
        desired: service
            .desired_tasks
            .saturating_sub(service.completed_tasks),
        service: service.name,
    };
    let kept = answer
        .services
        .into_iter()
        .filter(|service| !service.removing);
    Ok(kept.map(count).collect())
}

/// The services that need the tasks that they had `before`, and have fewer.
fn lacking_tasks(before: &[TaskCount], now: &[TaskCount]) -> Vec<String> {
    let lacks = |count: &TaskCount| {
        let had = before
            .iter()
            .find(|old| old.service == count.service)?
            .running;
        let (service, running, needed) = (&count.service, count.running, had.min(count.desired));
        (running < needed).then(|| format!("service {service} has {running} of {needed} tasks"))
    };
    now.iter().filter_map(lacks).collect()
}

/// Waits until a worker has no tasks, and prints how many are left.
pub async fn wait_until_empty(
    name: &str,
    most: Duration,
    remote: &Remote,
    progress: Progress<'_>,
) -> Result<(), Error> {
    let deadline = remote.clock.now().plus(most);
    let mut last_printed = None;
    loop {
        let (answer, _) = remote
            .call(Call::<ShowNode>::new().with(&NODE, name))
            .await?;
        let left = answer.tasks.len();
        if last_printed != Some(left) {
            progress(&format!("{name}: {left} tasks left"));
            last_printed = Some(left);
        }
        if left == 0 {
            return Ok(());
        }
        if remote.clock.now() >= deadline {
            let message = format!("timeout: {left} tasks are left on {name}");
            let hint = format!(
                "the drain continues; to list the tasks run: seaworthy node inspect {name}"
            );
            return Err(Error::local(message, hint));
        }
        remote.clock.sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_must_get_back_the_tasks_that_it_had_and_needs() {
        let web = |running, desired| {
            let service = "web".to_owned();
            [TaskCount {
                service,
                running,
                desired,
            }]
        };
        let lacking = lacking_tasks(&web(3, 3), &web(2, 3));
        assert_eq!(lacking, ["service web has 2 of 3 tasks"]);
        // It lacked one before, was scaled down, or is new.
        assert!(lacking_tasks(&web(2, 3), &web(2, 3)).is_empty());
        assert!(lacking_tasks(&web(3, 3), &web(1, 1)).is_empty());
        assert!(lacking_tasks(&[], &web(0, 3)).is_empty());
    }
}
