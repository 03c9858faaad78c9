//! Forms a new cluster. Whole machines are set up as users do it: the production `init` on the
//! first one, and the `join` command that it prints on the others.

use super::configs::founder_names;
use super::hosts::{SimHost, while_powered};
use super::{Cluster, locked};
use crate::env::net::Owner;
use crate::oracle::checks::describe_disagreement;
use base::types::NodeId;
use cli::daemons::machine::{Join, Machine};
use futures::future::try_join_all;
use machine::{Host, Setup};
use rand::RngExt;
use rt::TaskGroup;
use scenarios::{Failure, failure};
use std::time::Duration;

/// Longest time until a new cluster has a leader.
const FIRST_LEADER_MAX: Duration = Duration::from_secs(30);

/// Returns when the cluster has a leader, and its operator has an API key if it needs one.
pub(crate) async fn form(cluster: &Cluster) -> Result<(), Failure> {
    let recorder = &cluster.recorder;
    recorder.founded(founders(cluster));
    let names = founder_names(&cluster.plan, &cluster.prefix);
    for (name, id) in names.iter().zip(founders(cluster)) {
        recorder.set_id(name, id);
    }
    if cluster.plan.machines {
        init_and_join(cluster, &names).await?;
    }
    let end = recorder.now() + FIRST_LEADER_MAX;
    while cluster.leader().is_none() {
        if recorder.now() >= end {
            let nodes = describe_disagreement(cluster);
            return Err(failure!("no leader within {FIRST_LEADER_MAX:?}: {nodes}"));
        }
        madsim::time::sleep(Duration::from_millis(20)).await;
    }
    crate::access::start(cluster).await
}

/// The voters with which the cluster is created.
pub(crate) fn founders(cluster: &Cluster) -> Vec<NodeId> {
    let plan = &cluster.plan;
    let count = if plan.machines { 1 } else { plan.nodes };
    (1..=count.into()).map(NodeId).collect()
}

async fn init_and_join(cluster: &Cluster, managers: &[String]) -> Result<(), Failure> {
    cluster.create_machine(&managers[0]);
    cluster
        .hosts
        .with(&managers[0], |host| host.is_founder = true);
    let command = &JoinCommand::printed_in(&set_up(cluster, &managers[0], None).await?)?;
    if let Some(trial) = &cluster.plan.trial {
        // One by one, so that the machines have the same ids with each seed.
        let workers = trial
            .stage
            .workers()
            .filter(|machine| !machine.is_manager());
        let workers = Vec::from_iter(workers.map(|machine| machine.name.clone()));
        for name in [&managers[1..], &workers[..]].concat() {
            cluster.create_machine(&name);
            let command = JoinCommand {
                worker_only: workers.contains(&name),
                ..command.clone()
            };
            set_up(cluster, &name, Some(&command)).await?;
        }
        return Ok(());
    }
    let join = |name: String| async move {
        cluster.create_machine(&name);
        set_up(cluster, &name, Some(command)).await
    };
    let joins = managers[1..].iter().cloned().map(join);
    // People join one machine after the other, and their scripts all at once.
    if cluster.world.stream("setup").random_bool(0.3) {
        for join in joins {
            join.await?;
        }
    } else {
        try_join_all(joins).await?;
    }
    let numbers = cluster.plan.nodes + 1..=cluster.plan.workers;
    try_join_all(numbers.map(|number| join(format!("w{number}")))).await?;
    Ok(())
}

#[derive(Clone)]
pub(crate) struct JoinCommand {
    manager: String,
    invitation: String,
    pub(crate) worker_only: bool,
}

impl JoinCommand {
    /// From the output of `init` or `cluster invite`.
    pub(crate) fn printed_in(output: &str) -> Result<Self, Failure> {
        let command = output.lines().find_map(|line| {
            let mut words = line.trim().strip_prefix("seaworthy join ")?.split(' ');
            Some(JoinCommand {
                manager: words.next()?.to_owned(),
                invitation: words.next()?.to_owned(),
                worker_only: false,
            })
        });
        command.ok_or_else(|| failure!("no invitation was printed: {output}"))
    }
}

/// Switches a machine on, and runs `command` there, or else `init` or `join` without arguments.
/// Returns the output.
pub(crate) async fn set_up(
    cluster: &Cluster,
    name: &str,
    command: Option<&JoinCommand>,
) -> Result<String, Failure> {
    let mut host = SimHost::new(cluster, name);
    host.boot();
    let number = name.trim_start_matches(|letter: char| !letter.is_ascii_digit());
    let zone = workloads::targets::zone(number.parse().unwrap_or(1_u32).max(1));
    let options = Machine {
        systemd: false,
        address: None,
        moved: Vec::new(),
        skip_container_checks: false,
        name: Some(name.to_owned()),
        data_dir: host.dir(),
        port_base: None,
        log: String::new(),
        worker_flags: vec![format!("--label=zone={zone}")],
    };
    let is_founder = cluster.hosts.with(name, |state| state.is_founder);
    let join = (!is_founder).then(|| Join {
        manager: command.map(|command| command.manager.clone()),
        invitation: None,
        worker_only: command.is_some_and(|command| command.worker_only),
        machine: options.clone(),
    });
    let failed = |error: cli::Error| failure!("the set-up of {name} has failed: {error}");
    let _lock = host.lock(&options.data_dir).map_err(failed)?;
    let tasks = TaskGroup::default();
    let setup = Setup {
        env: host.env(Owner::Machine),
        tasks: tasks.clone(),
        host: &mut host,
        invitation: command.and_then(|command| command.invitation.parse().ok()),
    };
    let result = while_powered(cluster, name, setup.run(&options, join.as_ref())).await;
    tasks.stop().await;
    result.map_err(failed)?;
    Ok(locked(&host.output).clone())
}
