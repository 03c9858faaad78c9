//! Creates the machines of a rehearsal, with their ingress, volumes, services and topics.
//!
//! Workers join and services are placed one by one, so that each seed has the same layout.

use crate::cluster::{Cluster, NodeKind, operator, setup};
use crate::traffic::floating_ip;
use crate::workers::{newest, send_command, wait_until, worker};
use fleet::Command;
use futures::future::join_all;
use rehearsal::{Ingress, Layout, OPEN_LABEL, Stage};
use scheduler::model::{Service, Status};
use scheduler::replicas::Redundancy;
use service::status::{Availability, Phase};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use worker_protocol::floating_ip::FloatingIpPhase;

/// Longest time for a step that needs no task to start.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Enough for the scheduler to place new tasks. Distances between zones come later.
const PLACE_TIME: Duration = Duration::from_millis(100);

/// Fails with what keeps the cluster from working.
pub(super) async fn build(
    cluster: &Cluster,
    stage: &Stage,
    leader: &str,
) -> Result<Layout, String> {
    setup::form(cluster).await.map_err(|failure| failure.text)?;
    start_workers(cluster, stage).await?;
    if cluster.leader().as_deref() != Some(leader) {
        operator::run(cluster, &format!("cluster transfer {leader}")).await;
        wait_until(cluster, STEP_MAX, || cluster.leader().is_some()).await;
    }
    if let Ingress::FloatingIp { holder } = &stage.ingress {
        add_floating_ip(cluster, stage, holder).await?;
    }
    for machine in stage.workers() {
        set_availability(cluster, &machine.name, machine.availability).await;
    }
    for (name, machine) in &stage.blueprint.volumes {
        create_volume(cluster, stage, name, machine).await?;
    }
    create_services(cluster, stage).await?;
    create_topics(cluster, stage).await?;
    set_distances(cluster, stage);
    wait_until(cluster, stage.start_max(), || !is_changing(cluster, stage)).await;
    let has_replicas = || {
        let state = newest(cluster);
        let view = &state.fleet.view;
        let mut sets = view
            .volumes
            .values()
            .filter_map(|volume| view.replica_set(volume));
        sets.all(|set| view.redundancy(set) == Redundancy::Healthy)
    };
    wait_until(cluster, STEP_MAX, has_replicas).await;
    Layout::of(stage, &newest(cluster))
}

/// Whether a task is starting or stopping, or a rollout is under way that does not wait for room.
pub(super) fn is_changing(cluster: &Cluster, stage: &Stage) -> bool {
    let (state, now) = (newest(cluster), cluster.recorder.now());
    let view = &state.fleet.view;
    let lacks_room = |id| view.tasks.of_service(id).any(|task| task.is_pending());
    // The bad tasks of a paused rollout start again and again.
    let is_paused = |it: &Service| it.rollout.phase == Phase::Paused;
    let mut placed = view.tasks.values().filter(|task| {
        task.worker.is_some() && !view.services.get(&task.service).is_some_and(is_paused)
    });
    placed.any(|task| task.is_stopping() || task.is_live() && !task.is_available())
        || view.services.values().any(|it| it.rollout.is_moving() && !lacks_room(it.id))
        // Without a health check, managers do not know that a process is not ready.
        || cluster.process_log.runs().iter().any(|run| {
            let service = stage.service(&run.service).filter(|_| run.ended.is_none());
            service.is_some_and(|it| it.spec.health.is_none() && now < run.started + it.start)
        })
}

/// Starts them unless `init` and `join` have, and waits until they are ready.
async fn start_workers(cluster: &Cluster, stage: &Stage) -> Result<(), String> {
    if !cluster.plan.machines {
        worker::create_token(cluster).await;
    }
    for machine in stage.workers() {
        let name = &machine.name;
        if !cluster.plan.machines {
            cluster.create_machine(name);
            let config = worker::config_of(cluster, name, BTreeMap::new());
            cluster.add_worker(name, config, cluster.plan.knobs.clone());
        }
        let is_ready = || {
            newest(cluster)
                .fleet
                .worker(name)
                .is_some_and(|it| it.status == Status::Ready)
        };
        if !wait_until(cluster, STEP_MAX, is_ready).await {
            let why = cluster
                .exit_reason(&NodeKind::Worker.on(name))
                .unwrap_or_else(|| "check its name and its labels".to_owned());
            return Err(format!("the worker of {name} cannot join: {why}"));
        }
    }
    Ok(())
}

/// Leaves the other workers drained, which makes them hand the address over to `holder`.
async fn add_floating_ip(cluster: &Cluster, stage: &Stage, holder: &str) -> Result<(), String> {
    for machine in stage.workers() {
        if machine.name != holder {
            set_availability(cluster, &machine.name, Availability::Drain).await;
        }
    }
    floating_ip::add(cluster).await;
    let is_held = || {
        let state = newest(cluster);
        let wanted = state.fleet.worker(holder).map(|worker| worker.id);
        let mut addresses = state.fleet.enabled_floating_ips();
        addresses.any(|ip| ip.holder == wanted && ip.phase == FloatingIpPhase::Active)
    };
    if !wait_until(cluster, STEP_MAX, is_held).await {
        return Err(format!("{holder} does not get the floating IP"));
    }
    Ok(())
}

async fn set_availability(cluster: &Cluster, machine: &str, availability: Availability) {
    let command = Command::WorkerSet {
        name: machine.to_owned(),
        availability: Some(availability),
        labels: BTreeMap::new(),
    };
    send_command(cluster, command).await;
}

async fn create_volume(
    cluster: &Cluster,
    stage: &Stage,
    name: &str,
    machine: &str,
) -> Result<(), String> {
    let creation = Command::VolumeCreate {
        name: name.to_owned(),
        worker: Some(machine.to_owned()),
        stack: None,
    };
    send_command(cluster, creation).await;
    let specs = stage.services.iter().map(|service| &service.spec);
    let mut mounts = specs.filter_map(|spec| spec.mount_of(name, spec.replicas));
    if mounts.any(|mount| mount.replicated) {
        let conversion = Command::VolumeConvert {
            name: name.to_owned(),
            replicated: true,
            size_bytes: None,
        };
        create(cluster, name, conversion).await?;
    }
    Ok(())
}

/// Services whose tasks have given machines begin without tasks, and grow machine by machine.
async fn create_services(cluster: &Cluster, stage: &Stage) -> Result<(), String> {
    let (pinned, free): (Vec<_>, Vec<_>) =
        stage.services.iter().partition(|it| !it.pinned.is_empty());
    let scale = |name: &String, replicas| {
        send_command(
            cluster,
            Command::ServiceScale {
                name: name.clone(),
                replicas,
            },
        )
    };
    for service in &pinned {
        let mut spec = service.spec.clone();
        spec.replicas = 0;
        create(cluster, &spec.name.clone(), Command::ServiceCreate { spec }).await?;
    }
    for machine in BTreeSet::from_iter(pinned.iter().flat_map(|it| &it.pinned)) {
        set_open(cluster, machine, true).await;
        let here = pinned.iter().filter(|it| it.pinned.contains(machine));
        let mut steps = Vec::new();
        for service in here {
            let so_far = service.pinned.iter().filter(|it| *it <= machine).count();
            steps.push(scale(&service.spec.name, so_far as u32));
        }
        join_all(steps).await;
        madsim::time::sleep(PLACE_TIME).await;
        set_open(cluster, machine, false).await;
    }
    if !pinned.is_empty() {
        join_all(stage.workers().map(|it| set_open(cluster, &it.name, true))).await;
    }
    for service in free {
        let spec = service.spec.clone();
        create(cluster, &service.spec.name, Command::ServiceCreate { spec }).await?;
        madsim::time::sleep(PLACE_TIME).await;
    }
    for service in pinned {
        if service.pinned.len() < service.spec.replicas as usize {
            scale(&service.spec.name, service.spec.replicas).await;
            madsim::time::sleep(PLACE_TIME).await;
        }
    }
    Ok(())
}

async fn set_open(cluster: &Cluster, machine: &str, is_open: bool) {
    let (label, value) = OPEN_LABEL;
    let labels = BTreeMap::from([(label.to_owned(), is_open.then(|| value.to_owned()))]);
    send_command(
        cluster,
        Command::WorkerSet {
            name: machine.to_owned(),
            availability: None,
            labels,
        },
    )
    .await;
}

/// Sends a command that the user's file can make wrong.
async fn create(
    cluster: &Cluster,
    name: &str,
    command: impl base::records::JsonCommand,
) -> Result<(), String> {
    let leader = cluster.leader_handle();
    let leader = leader.ok_or("the managers keep no leader")?;
    let sent = leader.command(&command, None).await;
    sent.map(drop)
        .map_err(|error| format!("{name} is refused: {error}"))
}

async fn create_topics(cluster: &Cluster, stage: &Stage) -> Result<(), String> {
    if stage.topics.is_empty() {
        return Ok(());
    }
    let hosts = stage.manager_names();
    let is_settled = || {
        let state = newest(cluster);
        let mut partitions = state.streams.partitions.values();
        state.streams.brokers.len() == hosts.len()
            && partitions.all(|it| {
                it.planned.is_empty()
                    && it.replicas.contains(&it.leader)
                    && BTreeSet::from_iter(&it.voters) == BTreeSet::from_iter(&it.replicas)
            })
    };
    wait_until(cluster, STEP_MAX, is_settled).await;
    for topic in &stage.topics {
        let (name, partitions) = (topic.name.clone(), topic.partitions);
        let replicas = newest(cluster).streams.effective_replicas(topic.replicas);
        create(
            cluster,
            &topic.name,
            topics::Command::TopicCreate {
                name,
                partitions,
                replicas,
                settings: BTreeMap::new(),
                offline: Default::default(),
            },
        )
        .await?;
        if !topic.placement.is_empty() {
            let id = |machine: &String| {
                hosts
                    .iter()
                    .position(|other| other == machine)
                    .map(|place| base::types::NodeId(place as u64 + 1))
            };
            let ids = topic
                .placement
                .iter()
                .map(|machines| machines.iter().filter_map(id).collect());
            let groups = || {
                Some(
                    newest(cluster)
                        .streams
                        .topics
                        .get(&topic.name)?
                        .partitions
                        .clone(),
                )
            };
            wait_until(cluster, STEP_MAX, || groups().is_some()).await;
            let (name, assignments) = (
                topic.name.clone(),
                groups().into_iter().flatten().zip(ids).collect(),
            );
            create(
                cluster,
                &topic.name,
                topics::Command::TopicAssign { name, assignments },
            )
            .await?;
        }
    }
    madsim::time::sleep(PLACE_TIME).await;
    let has_settled = wait_until(cluster, STEP_MAX, is_settled).await;
    has_settled
        .then_some(())
        .ok_or_else(|| "not all partitions get their replicas and a leader".to_owned())
}

fn set_distances(cluster: &Cluster, stage: &Stage) {
    let Some(round_trip_ms) = stage.blueprint.settings.zone_round_trip_ms else {
        return;
    };
    let (hosts, one_way) = (
        cluster.all_names(),
        Duration::from_millis(round_trip_ms) / 2,
    );
    let zone = |host: &str| stage.machine(host).and_then(|it| it.zone());
    for from in &hosts {
        for to in hosts.iter().filter(|to| zone(to) != zone(from)) {
            cluster
                .world
                .network
                .slow(from, to, one_way, cluster.plan.duration);
        }
    }
}
