//! The workers' part of `cluster restart` and `cluster upgrade`. The managers' part is in
//! `upgrade`, and comes first: a worker must not be newer than its managers.

use crate::cluster::restart_lock::RestartLock;
use crate::cluster::upgrade;
use crate::cluster::upgrade::{PAUSE, Restart, STEP_MAX, Upgrade};
use crate::context::{CommandOutput, Context};
use crate::exit::{Error, Exit};
use crate::remote::Remote;
use crate::workers::wait_until_empty;
use api_types::Call;
use api_types::nodes::{NodeInfo, NodeRole, WorkerInfo};
use api_types::operations::{
    ActivateNode, DrainNode, ListNodes, ListServices, ListWorkerTasks, RestartWorker, ShowNode,
};
use api_types::params::NODE;
use api_types::services::ServiceInfo;
use base::error::{self, Code};
use clap::{Args, ValueEnum};
use scheduler::model::Availability;
use serde_json::json;

/// What happens to the tasks of a worker that restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// Tasks keep running; those with a lease stop and start again
    #[default]
    InPlace,
    /// Tasks move to other workers first; the worker is activated again afterwards
    Drain,
}

#[derive(Clone, Debug, Args)]
pub struct RestartNodes {
    #[command(flatten)]
    pub nodes: Restart,
    /// Restart workers too, in this way [default: only workers that are named, in place]
    #[arg(long, value_enum, value_name = "MODE", conflicts_with = "check")]
    pub workers: Option<Mode>,
    /// Restart no manager
    #[arg(long, requires = "workers")]
    pub only_workers: bool,
}

#[derive(Clone, Debug, Args)]
pub struct UpgradeNodes {
    #[command(flatten)]
    pub raise: Upgrade,
    /// First restart all managers and workers with the installed program, one at a time
    #[arg(long, conflicts_with = "dry_run")]
    pub restart: bool,
    /// How to restart workers [default: in-place]
    #[arg(long, value_enum, value_name = "MODE", requires = "restart")]
    pub workers: Option<Mode>,
    /// Restart even if the cluster or its services stop meanwhile, as with one manager
    #[arg(long, requires = "restart")]
    pub force: bool,
}

pub(crate) async fn upgrade(
    command: UpgradeNodes,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    if command.restart {
        let all = RestartNodes {
            nodes: Restart {
                managers: Vec::new(),
                check: false,
                force: command.force,
            },
            workers: Some(command.workers.unwrap_or_default()),
            only_workers: false,
        };
        context.err(&restart(all, remote, context).await?.0.text);
    }
    upgrade::upgrade(command.raise, remote).await
}

/// Restarts or checks nodes; returns the exit code with the output.
pub(crate) async fn restart(
    command: RestartNodes,
    remote: &Remote,
    context: &Context,
) -> Result<(CommandOutput, Exit), Error> {
    if command.nodes.check || command.workers.is_none() && names_managers(&command, remote).await? {
        // This also works without a leader, unlike a list of workers.
        return upgrade::restart(command.nodes, remote, context).await;
    }
    let (answer, _) = remote.list(Call::<ListNodes>::new()).await?;
    let plan = Plan::new(&command, &answer.nodes)?;
    let (mut restarted, force) = (Vec::new(), command.nodes.force);
    if let Some(managers) = plan.managers {
        let managers = Restart {
            managers,
            ..command.nodes
        };
        let (done, _) = upgrade::restart(managers, remote, context).await?;
        let names = done.json["restarted"].as_array().into_iter().flatten();
        restarted.extend(names.filter_map(|name| name.as_str().map(str::to_owned)));
    }
    let mode = command.workers.unwrap_or_default();
    // Outside the future, which is dropped if the lock is lost.
    let mut drained = None;
    let restart_all = async {
        for name in &plan.workers {
            restart_one(name, (mode, force), &mut drained, remote, context).await?;
        }
        Ok::<(), Error>(())
    };
    let ended = match RestartLock::is_possible(remote).await {
        true => RestartLock::take(remote).await?.hold(restart_all).await,
        false => restart_all.await,
    };
    if let Some(name) = drained
        && activate(&name, remote).await.is_err()
    {
        context.err(&format!(
            "{name} may still be drained; run: seaworthy node activate {name}\n"
        ));
    }
    ended?;
    restarted.extend(plan.workers);
    let mut text = match restarted.is_empty() {
        true => "there is no worker to restart\n".to_owned(),
        false => format!("restarted {}\n", restarted.join(", ")),
    };
    if !plan.skipped.is_empty() {
        text += &format!("skipped, because not ready: {}\n", plan.skipped.join(", "));
    }
    let json = json!({ "restarted": restarted, "skipped": plan.skipped });
    Ok((CommandOutput { json, text }, Exit::Ok))
}

/// Whether all names of the command are those of managers.
async fn names_managers(command: &RestartNodes, remote: &Remote) -> Result<bool, Error> {
    let names = &command.nodes.managers;
    if names.is_empty() {
        return Ok(true);
    }
    let (_, members) = remote.members().await?;
    let is_manager = |name: &String| {
        let id = name.parse::<u64>().ok();
        let mut members = members.iter();
        members.any(|one| one["name"] == **name || id.is_some() && one["id"].as_u64() == id)
    };
    Ok(names.iter().all(is_manager))
}

/// The nodes that a command restarts.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    /// None: no manager. Empty: all managers.
    managers: Option<Vec<String>>,
    workers: Vec<String>,
    /// Workers that are not ready.
    skipped: Vec<String>,
}

impl Plan {
    /// Refuses a command that cannot be completed, before any node stops.
    fn new(command: &RestartNodes, nodes: &[NodeInfo]) -> Result<Plan, error::Error> {
        let mut plan = Plan::default();
        let names = &command.nodes.managers;
        let workers = || nodes.iter().filter(|one| one.role == NodeRole::Worker);
        if names.is_empty() {
            plan.managers = (!command.only_workers).then(Vec::new);
            for worker in workers() {
                match is_ready(worker) {
                    true => plan.workers.push(worker.name.clone()),
                    false => plan.skipped.push(worker.name.clone()),
                }
            }
        }
        for name in names {
            let mut managers = nodes.iter().filter(|one| one.role == NodeRole::Manager);
            let is_manager = !command.only_workers
                && managers.any(|one| one.name == *name || one.id.to_string() == *name);
            if is_manager {
                plan.managers.get_or_insert_default().push(name.clone());
            }
            // A manager and a worker on one machine often have the same name.
            match workers().find(|one| one.name == *name) {
                Some(_) if is_manager && command.workers.is_none() => {}
                Some(worker) if is_ready(worker) => plan.workers.push(name.clone()),
                Some(worker) => {
                    let message = format!("worker {name} is {}", worker.status);
                    return Err(error::Error::new(Code::Conflict, message)
                        .hint("start it on its machine: systemctl restart seaworthy-worker"));
                }
                None if is_manager => {}
                None => {
                    let kind = if command.only_workers {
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
        if command.workers == Some(Mode::Drain) && !command.nodes.force {
            for name in &plan.workers {
                check_drain(name, nodes)?;
            }
        }
        Ok(plan)
    }
}

/// Refuses to drain the only worker that can run tasks.
fn check_drain(name: &str, nodes: &[NodeInfo]) -> Result<(), error::Error> {
    let active = nodes.iter().filter(|one| is_ready(one) && is_active(one));
    if active.map(|one| one.name.as_str()).eq([name]) {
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
    (mode, force): (Mode, bool),
    drained: &mut Option<String>,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    // Before its tasks move: the managers must be able to reach it.
    let tasks = Call::<ListWorkerTasks>::new().with(&NODE, name);
    remote.send(tasks).await?;
    let before = services(remote).await?;
    // A worker that an operator has drained stays drained.
    if mode == Mode::Drain && is_active(&show(name, remote).await?) {
        if !force {
            // Other workers may have failed since the command began.
            check_drain(name, &remote.list(Call::<ListNodes>::new()).await?.0.nodes)?;
        }
        context.err(&format!("draining {name}\n"));
        *drained = Some(name.to_owned());
        let drain = Call::<DrainNode>::new().with(&NODE, name);
        remote.send(drain).await?;
        let emptied = wait_until_empty(name, STEP_MAX, remote, context).await;
        emptied.map_err(|error| match error {
            Error::Local { message, .. } => Error::local(message, "use --workers in-place"),
            other => other,
        })?;
        restart_process(name, remote, context).await?;
        activate(name, remote).await?;
        *drained = None;
    } else {
        restart_process(name, remote, context).await?;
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
async fn restart_process(name: &str, remote: &Remote, context: &Context) -> Result<(), Error> {
    let epoch = |node: NodeInfo| node.worker.map(|worker| worker.epoch);
    let before = epoch(show(name, remote).await?);
    context.err(&format!("restarting {name}\n"));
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
    let count = |one: ServiceInfo| TaskCount {
        running: one.running_tasks,
        desired: one.desired_tasks.saturating_sub(one.completed_tasks),
        service: one.name,
    };
    let kept = answer.services.into_iter().filter(|one| !one.removing);
    Ok(kept.map(count).collect())
}

/// The services that need the tasks that they had `before`, and have fewer.
fn lacking_tasks(before: &[TaskCount], now: &[TaskCount]) -> Vec<String> {
    let lacks = |one: &TaskCount| {
        let had = before
            .iter()
            .find(|old| old.service == one.service)?
            .running;
        let (service, running, needed) = (&one.service, one.running, had.min(one.desired));
        (running < needed).then(|| format!("service {service} has {running} of {needed} tasks"))
    };
    now.iter().filter_map(lacks).collect()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use crate::cluster::args::Cluster;
    use crate::test_terminal::TestTerminal;
    use clap::Parser;
    use std::sync::atomic::{AtomicBool, Ordering};

    fn node(name: &str, id: u64, status: &str) -> NodeInfo {
        let amounts = json!({ "cpu_milli": 0, "memory_bytes": 0 });
        let mut node =
            json!({ "name": name, "role": "manager", "id": id, "status": status, "address": "" });
        if status != "leader" {
            node["role"] = json!("worker");
            node["worker"] = json!({
                "availability": Availability::Active, "platform": "", "containers": false,
                "labels": {}, "capacity": amounts, "reserved": amounts, "tasks": 0, "epoch": 1,
                "joined_ms": 0, "changed_ms": 0,
            });
        }
        serde_json::from_value(node).unwrap()
    }

    /// The plan of `cluster restart` with `flags`, or the reason for its refusal.
    fn plan(flags: &str, nodes: &[NodeInfo]) -> String {
        let line = format!("seaworthy cluster restart {flags}");
        let parsed = Cli::try_parse_from(line.split(' ')).unwrap().command;
        let Command::Cluster(Cluster::Restart(command)) = parsed else {
            panic!("{parsed:?}");
        };
        match Plan::new(&command, nodes) {
            Ok(plan) => format!("{:?} {:?} {:?}", plan.managers, plan.workers, plan.skipped),
            Err(error) => error.message,
        }
        .replace('"', "")
    }

    #[test]
    fn names_and_flags_select_the_nodes() {
        let nodes = [
            node("a", 1, "leader"),
            node("a", 7, "ready"),
            node("b", 8, "down"),
            node("c", 9, "ready"),
        ];
        for (flags, expected) in [
            ("--workers drain", "Some([]) [a, c] [b]"),
            ("--workers in-place --only-workers", "None [a, c] [b]"),
            ("c", "None [c] []"),
            ("a c", "Some([a]) [c] []"),
            ("1 c", "Some([1]) [c] []"),
            ("--workers in-place a", "Some([a]) [a] []"),
            ("--workers in-place --only-workers a", "None [a] []"),
            ("a b", "worker b is down"),
            ("a x", "no node named x"),
        ] {
            assert_eq!(plan(flags, &nodes), expected, "{flags}");
        }
        assert!(plan("--workers drain", &nodes[..3]).contains("only active worker"));
        assert_eq!(
            plan("--workers drain --force", &nodes[..2]),
            "Some([]) [a] []"
        );
    }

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

    /// A cluster with the workers `a` and `b`, which never finish a restart, and with a lock that
    /// cannot be renewed. `b` has `later_status` after the first list.
    async fn cluster(later_status: &'static str) -> TestTerminal {
        let was_listed = AtomicBool::new(false);
        TestTerminal::new(move |asked| {
            let mut answer = json!({
                "revision": 5, "index": 8, "applied_index": 8, "replayed": false,
                "tasks": [], "services": [],
            });
            let fields = match asked.line.split('?').next().unwrap() {
                "GET /v1/nodes" => {
                    let is_later = was_listed.swap(true, Ordering::Relaxed);
                    let status = if is_later { later_status } else { "ready" };
                    json!({ "nodes": [node("a", 7, "ready"), node("b", 8, status)] })
                }
                "GET /v1/nodes/a" => json!(node("a", 7, "ready")),
                "POST /v1/leases" => json!({ "id": 77, "ttl_ms": 60_000 }),
                "POST /v1/leases/77/keepalive" => {
                    let error = error::Error::new(Code::LeaseNotFound, "it has expired");
                    return (error.code.http_status(), json!(error).to_string());
                }
                _ => json!({}),
            };
            for (name, value) in fields.as_object().unwrap() {
                answer[name] = value.clone();
            }
            (200, answer.to_string())
        })
        .await
    }

    const DRAIN: &str = "cluster restart --workers drain --only-workers";

    #[tokio::test]
    async fn a_worker_that_has_become_the_only_one_is_not_drained() {
        let terminal = cluster("down").await;
        let run = terminal.run(DRAIN).await;
        assert!(run.err.contains("a is the only active worker"), "{run:?}");
        assert!(!terminal.request_lines().concat().contains("/drain"));
    }

    #[tokio::test]
    async fn a_drained_worker_is_activated_if_the_lock_is_lost() {
        let terminal = cluster("ready").await;
        let run = terminal.run(DRAIN).await;
        assert!(run.err.contains("its lock was lost"), "{run:?}");
        let last = terminal.request_lines().pop().unwrap();
        assert_eq!(last, "POST /v1/nodes/a/activate");
    }
}
