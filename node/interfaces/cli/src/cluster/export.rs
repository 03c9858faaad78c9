//! `cluster export`: describes the cluster for `storm rehearse`. [`blueprint::Service::new`]
//! decides what may leave it.

use crate::services::image_config::inspect;
use crate::{CommandOutput, Context, Error, Exit};
use api_types::Call;
use api_types::brokers::BrokerInfo;
use api_types::nodes::NodeInfo;
use api_types::operations::{
    ListBrokers, ListFloatingIps, ListNodes, ListServices, ListTasks, ListTopics, ListVolumes,
    ShowAuth, ShowStats, ShowTopic, ShowTraffic,
};
use api_types::params::TOPIC;
use api_types::services::{ServiceInfo, TaskInfo};
use blueprint::{Blueprint, Inspection, Machine, Role, Topic, ZONE_LABEL};
use client::remote::Remote;
use serde_json::json;
use service::Desired;
use service::constraint::ROLE_LABEL;
use service::graph::Graph;
use service::spec::Mode;
use std::collections::{BTreeMap, BTreeSet};

/// Marks workers that run no images: the services of a blueprint have none that would show it.
const CONTAINERS_LABEL: &str = "seaworthy.containers";
/// On a worker: the name of the manager on its machine.
const MANAGER_LABEL: &str = "seaworthy.manager";
/// A container whose image is present has its process within this time. The rest was a pull.
const LAUNCH_MS_MAX: u64 = 1_000;

/// The name of the machine of each voting manager.
type MachineNames = BTreeMap<String, String>;

pub(crate) async fn run(remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let mut blueprint = Blueprint::default();
    let timing = remote.call(Call::<ShowStats>::new()).await?.0.timing;
    blueprint.settings.profile = Some(timing.profile);
    blueprint.settings.down_after_ms = Some(timing.down_after_ms);

    let nodes = remote.list(Call::<ListNodes>::new()).await?.0.nodes;
    let brokers = match remote.call(Call::<ListBrokers>::new()).await {
        Err(error) if Exit::of(&error) == Exit::Condition => Vec::new(), // It serves no topics.
        answer => answer?.0.brokers,
    };
    let names = add_machines(&mut blueprint, &nodes, &brokers);
    if !brokers.is_empty() {
        add_topics(&mut blueprint, &names, remote).await?;
    }
    let (listed, _) = remote.call(Call::<ListFloatingIps>::new()).await?;
    let addresses = listed.floating_ips;
    // One that cannot move is no better than the address of its machine.
    let movable = addresses.into_iter().filter(|ip| ip.candidates.len() > 1);
    blueprint.settings.floating_ip = movable
        .filter_map(|ip| ip.holder)
        .find(|name| has_worker(&blueprint, name));
    let mut services = remote.list(Call::<ListServices>::new()).await?.0.services;
    services.retain(|service| service.spec.one_off.is_none());
    for volume in remote.list(Call::<ListVolumes>::new()).await?.0.volumes {
        // A conversion changes the volume, but not the services that mount it.
        for mount in services.iter_mut().flat_map(|info| &mut info.spec.volumes) {
            if volume.copy.is_some() && mount.of_slot(1).volume == volume.name {
                mount.replicated = volume.replication.is_some();
            }
        }
        let machine = volume.node.filter(|name| has_worker(&blueprint, name));
        blueprint
            .volumes
            .extend(machine.map(|name| (volume.name, name)));
    }
    let tasks = remote.list(Call::<ListTasks>::new()).await?.0.tasks;
    let mut graph = Graph::new(services.iter().map(|info| &info.spec));
    let traffic = remote.call(Call::<ShowTraffic>::new()).await?.0;
    for calls in &traffic.calls {
        if let Some(caller) = &calls.caller {
            graph.add(caller, &calls.service, None);
        }
    }
    blueprint.settings.relays = traffic.relays;
    if !traffic.problems.is_empty() {
        let note = "Some workers did not report their traffic, so `depends_on` may be incomplete.";
        blueprint.notes.push(note.to_owned());
    }
    let references =
        BTreeSet::from_iter(services.iter().filter_map(|info| info.spec.image.clone()));
    let mut images = inspect(&references, Some(remote), context).await;
    // The reasons name the images, which an export leaves out.
    for why in BTreeSet::from_iter(std::mem::take(&mut images.errors).into_values()) {
        context.err(&format!(
            "warning: cannot read an image, so its service is rehearsed as unknown: {why}\n"
        ));
    }
    add_services(&mut blueprint, &services, &tasks, &nodes, &graph, &images);
    add_gaps(&mut blueprint, &nodes, remote).await?;

    let text = blueprint.to_toml();
    Ok(CommandOutput::new(json!({ "toml": text }), text))
}

/// A rehearsed cluster has all its machines, and authentication. If this one lacks either, its
/// results are unknown.
async fn add_gaps(
    blueprint: &mut Blueprint,
    nodes: &[NodeInfo],
    remote: &Remote,
) -> Result<(), Error> {
    let auth = remote.call(Call::<ShowAuth>::new()).await?.0.mode;
    let down = nodes
        .iter()
        .filter(|node| matches!(node.status.as_str(), "down" | "unreachable" | "unfit"));
    let down = BTreeSet::from_iter(down.map(|node| {
        format!(
            "{} was down, but is rehearsed as running: repair or remove it, and export again.",
            node.name
        )
    }));
    for service in &mut blueprint.services {
        service.gaps.extend(down.iter().cloned());
        if auth == access::AuthMode::Off && !service.is_process {
            let gap = "Without authentication, the cluster does not have the relays that the rehearsal \
             assumes.";
            service.gaps.push(gap.to_owned());
        }
    }
    Ok(())
}

fn has_worker(blueprint: &Blueprint, name: &str) -> bool {
    let mut machines = blueprint.machines.iter();
    machines.any(|machine| machine.name == name && machine.is_worker())
}

/// A manager is on the machine of the worker that has its name, names it, or has its host.
fn add_machines(
    blueprint: &mut Blueprint,
    nodes: &[NodeInfo],
    brokers: &[BrokerInfo],
) -> MachineNames {
    let mut machines = Vec::from_iter(
        nodes
            .iter()
            .filter_map(|node| Some((worker(node)?, host(node)))),
    );
    let mut names = MachineNames::new();
    for node in nodes
        .iter()
        .filter(|node| node.worker.is_none() && !node.status.ends_with("learner"))
    {
        let by_name = machines
            .iter()
            .position(|(machine, _)| machine.name == node.name);
        let by_label = machines.iter().position(|(machine, _)| {
            !machine.is_manager() && machine.labels.get(MANAGER_LABEL) == Some(&node.name)
        });
        let by_host = machines.iter().position(|(machine, other)| {
            let is_taken = nodes
                .iter()
                .any(|node| node.worker.is_none() && node.name == machine.name);
            !machine.is_manager() && !is_taken && other.is_some() && *other == host(node)
        });
        let at = by_name.or(by_label).or(by_host).unwrap_or_else(|| {
            machines.push((Machine::new(&node.name, Role::Manager), host(node)));
            machines.len() - 1
        });
        let (machine, _) = &mut machines[at];
        if machine.is_worker() {
            machine.role = Role::Both;
            machine.labels.remove(MANAGER_LABEL); // Both have one name from here on.
            // In a file, a machine with both roles has the other value by default.
            machine
                .labels
                .entry(ROLE_LABEL.to_owned())
                .or_insert("worker".to_owned());
        }
        let broker = brokers.iter().find(|broker| broker.name == node.name);
        if let Some(zone) = broker.and_then(|broker| broker.zone.clone()) {
            machine.labels.entry(ZONE_LABEL.to_owned()).or_insert(zone);
        }
        names.insert(node.name.clone(), machine.name.clone());
    }

    let learners = nodes.iter().filter(|node| node.status.ends_with("learner"));
    let learners = Vec::from_iter(learners.map(|node| node.name.clone()));
    blueprint.note_names("Non-voting managers are omitted", &learners);
    let shared = machines.iter().filter(|(_, host)| {
        host.is_some() && machines.iter().filter(|(_, other)| other == host).count() > 1
    });
    let shared = Vec::from_iter(shared.map(|(machine, _)| machine.name.clone()));
    blueprint.note_names(
        "These share a host, but are rehearsed as separate machines",
        &shared,
    );
    blueprint.machines = machines.into_iter().map(|(machine, _)| machine).collect();
    names
}

fn worker(node: &NodeInfo) -> Option<Machine> {
    let worker = node.worker.as_ref()?;
    let mut labels = worker.labels.clone();
    if !worker.containers {
        labels.insert(CONTAINERS_LABEL.to_owned(), "no".to_owned());
    }
    Some(Machine {
        name: node.name.clone(),
        role: Role::Worker,
        capacity: worker.capacity,
        labels,
        platform: worker.platform.clone(),
        availability: worker.availability,
    })
}

/// None for loopback: there, each node stands for a machine.
fn host(node: &NodeInfo) -> Option<&str> {
    let (host, _) = node.address.rsplit_once(':')?;
    (!host.starts_with("127.") && !["localhost", "[::1]"].contains(&host)).then_some(host)
}

async fn add_topics(
    blueprint: &mut Blueprint,
    names: &MachineNames,
    remote: &Remote,
) -> Result<(), Error> {
    for listed in remote.list(Call::<ListTopics>::new()).await?.0.topics {
        let shown = match remote
            .call(Call::<ShowTopic>::new().with(&TOPIC, listed.name))
            .await
        {
            Err(error) if Exit::of(&error) == Exit::NotFound => continue, // Deleted meanwhile.
            answer => answer?.0,
        };
        let placement = shown.partitions.iter().map(|partition| {
            partition
                .replicas
                .iter()
                .filter_map(|name| names.get(name).cloned())
                .collect()
        });
        let mut topic = Topic {
            name: shown.name,
            partitions: listed.partitions,
            replicas: listed.replicas.min(names.len() as u32),
            placement: placement.collect(),
        };
        if !blueprint.has_whole_placement(&topic) {
            topic.placement.clear();
            let name = &topic.name;
            blueprint.notes.push(format!(
                "Topic {name} gets a new placement: its replicas were moving, or were not on \
                 voters."
            ));
        }
        blueprint.topics.push(topic);
    }
    Ok(())
}

fn add_services(
    blueprint: &mut Blueprint,
    services: &[ServiceInfo],
    tasks: &[TaskInfo],
    nodes: &[NodeInfo],
    graph: &Graph,
    images: &Inspection,
) {
    let host_paths = Vec::from_iter(nodes.iter().filter_map(|node| {
        let worker = node.worker.as_ref().filter(|worker| worker.containers)?;
        Some((node.name.as_str(), &worker.host_paths))
    }));
    let mut machines = blueprint.machines.iter();
    let some_lack_containers =
        machines.any(|machine| machine.labels.contains_key(CONTAINERS_LABEL));
    let (mut jobs, mut unchecked) = (Vec::new(), Vec::new());
    for info in services.iter().filter(|info| !info.removing) {
        let own = Vec::from_iter(tasks.iter().filter(|task| task.service_id == info.id));
        let mut service = images.service(&info.spec);
        service.start_ms = start_ms(&own);
        service.require_host_paths(&info.spec, &host_paths);
        if info.mode == Mode::Replicated {
            service.tasks = places(&own);
            service.tasks.retain(|name| has_worker(blueprint, name));
        }
        if info.spec.image.is_some() && some_lack_containers {
            let rule = format!("node.labels.{CONTAINERS_LABEL} != no");
            service.spec.placement.constraints.push(rule);
        }
        if info.completed_tasks > 0 && info.running_tasks == 0 {
            jobs.push(info.name.clone());
        } else if service.spec.health.is_none() && service.spec.schedule.is_none() {
            // Such a task counts as running as soon as it has a process.
            service.start_ms = service.start_ms.map(|ms| ms + service.recovery_ms());
            unchecked.push(info.name.clone());
        }
        blueprint.services.push(service);
    }
    blueprint.set_dependencies(graph);
    blueprint.remove_jobs(&jobs);
    let what = format!(
        "These have no health check, so they are assumed to serve once they run, or with a volume {} s later (see --start-time)",
        blueprint::RECOVERY_MS / 1_000
    );
    blueprint.note_names(&what, &unchecked);
}

/// The median time from the assignment of a task until it ran. The pull of its image does not
/// count, because a replacement finds the image on a standby worker.
fn start_ms(tasks: &[&TaskInfo]) -> Option<u64> {
    let time = |task: &&TaskInfo| {
        let pulled_ms = task.launched_ms.unwrap_or(0).saturating_sub(LAUNCH_MS_MAX);
        task.running_since_ms?
            .checked_sub(task.assigned_ms?.max(pulled_ms))
    };
    let mut times = Vec::from_iter(tasks.iter().filter_map(time));
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

/// The worker of each slot. The newest task of a slot comes first in `tasks`.
fn places(tasks: &[&TaskInfo]) -> Vec<String> {
    let wanted = tasks
        .iter()
        .rev()
        .filter(|task| task.desired == Desired::Run);
    let slots =
        BTreeMap::from_iter(wanted.filter_map(|task| Some((task.slot, task.node.clone()?))));
    slots.into_values().collect()
}
