//! Builds the JSON types of services, tasks, nodes, volumes, events and secrets from the state.

use api_types::events::EventInfo;
use api_types::nodes::{NodeInfo, NodeRole, WorkerInfo};
use api_types::secrets::{SecretInfo, SecretUse};
use api_types::services::{RolloutInfo, ServiceInfo, TaskInfo};
use api_types::volumes::VolumeInfo;
use base::records::Event;
use base::types::{ServiceId, TaskId};
use fleet::Fleet;
use fleet::counts::count_tasks;
use fleet::secret::Secret;
use manager_api::MemberStatus;
use scheduler::model::{Service, Status, Task, Volume, Worker};
use scheduler::replicas::Redundancy;
use service::spec::{Amounts, Spec};
use service::status::Phase;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};

/// A service and its status.
pub(crate) fn service_info(fleet: &Fleet, service: &Service) -> ServiceInfo {
    let date_ms = |log_ms| fleet.view.calendar.date_ms(log_ms);
    let note = fleet
        .service_details
        .get(&service.id)
        .copied()
        .unwrap_or_default();
    let current = &service.current;
    let tasks: Vec<&Task> = fleet.view.tasks.of_service(service.id).collect();
    let count = |holds: &dyn Fn(&Task) -> bool| {
        let found = tasks.iter().filter(|task| holds(task)).count();
        u64::try_from(found).unwrap_or(u64::MAX)
    };
    let right = |task: &Task| task.version == current.template_version;
    let is_occasional = current.spec.is_occasional();
    let counts = count_tasks(fleet, service);
    let updated = count(&|task| task.is_available() && right(task));
    let unfinished = count(&|task| !task.state.is_end() && !task.is_lost());
    let rollout = service.rollout;
    let has_reached_goal = if current.spec.stopped {
        unfinished == 0
    } else {
        let has_all_tasks = updated == unfinished && updated + counts.completed == counts.desired;
        !rollout.is_moving() && rollout.phase != Phase::Paused && (is_occasional || has_all_tasks)
    };

    ServiceInfo {
        id: service.id,
        name: current.spec.name.clone(),
        version: current.version,
        template_version: current.template_version,
        mode: current.spec.mode,
        desired_tasks: counts.desired,
        running_tasks: counts.running,
        updated_tasks: updated,
        completed_tasks: counts.completed,
        tasks_by_state: by_state(&tasks),
        converged: !service.removing && !service.rebalancing && has_reached_goal,
        crash_loop: None,
        removing: service.removing,
        rebalancing: service.rebalancing,
        rollout: RolloutInfo {
            phase: rollout.phase,
            started_ms: date_ms(rollout.started_ms),
            failures: rollout.failures,
            canary: rollout.canary,
            current_percent: service.current_percent(),
        },
        admitted: service.admitted,
        previous_version: service.rollback_target().map(|target| target.version),
        replicas_before_stop: note
            .replicas_before_stop
            .filter(|_| current.spec.replicas == 0),
        versions: fleet.versions(service.id).collect(),
        created_ms: date_ms(note.created_ms),
        updated_ms: date_ms(note.updated_ms),
        spec: Spec::clone(&current.spec),
    }
}

fn by_state(tasks: &[&Task]) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for task in tasks.iter().filter(|task| !task.state.is_end()) {
        let word = if task.is_lost() {
            "lost".to_owned()
        } else if task.restarting {
            "restarting".to_owned()
        } else {
            task.state.to_string()
        };
        *counts.entry(word).or_default() += 1;
    }
    counts
}

pub(crate) fn task_info(fleet: &Fleet, task: &Task) -> TaskInfo {
    let date_ms = |log_ms| fleet.view.calendar.date_ms(log_ms);
    let note = fleet
        .task_details
        .get(&task.id)
        .cloned()
        .unwrap_or_default();
    TaskInfo {
        id: task.id,
        service: service_name(fleet, task.service),
        service_id: task.service,
        slot: task.slot,
        version: task.version,
        node: task.worker.map(|worker| fleet.view.worker_name(worker)),
        node_id: task.worker,
        state: task.state,
        restarting: task.restarting,
        desired: task.desired,
        node_last_seen_ms_ago: None,
        lost_ms: task.lost_ms.filter(|_| task.is_lost()).map(date_ms),
        created_ms: date_ms(task.created_ms),
        assigned_ms: task.assigned_ms.map(date_ms),
        changed_ms: date_ms(task.changed_ms),
        launched_ms: task.launched_ms.map(date_ms),
        running_since_ms: task.running_since_ms.map(date_ms),
        attempts: note.attempts,
        exit: note.exit,
        message: note.message,
    }
}

/// The name of a service, or its id if it was removed.
pub(crate) fn service_name(fleet: &Fleet, id: ServiceId) -> String {
    let service = fleet.view.services.get(&id);
    service.map_or_else(
        || id.to_string(),
        |service| service.current.spec.name.clone(),
    )
}

pub(crate) fn worker_info(fleet: &Fleet, worker: &Worker) -> NodeInfo {
    let date_ms = |log_ms| fleet.view.calendar.date_ms(log_ms);
    let note = fleet
        .worker_details
        .get(&worker.id)
        .cloned()
        .unwrap_or_default();
    let mut info = WorkerInfo {
        availability: worker.availability,
        platform: worker.platform.clone(),
        containers: worker.containers,
        needed_by_volume: fleet.view.volume_needing(worker.id).map(str::to_owned),
        host_paths: worker.host_paths.clone(),
        labels: worker.labels.clone(),
        capacity: worker.capacity,
        reserved: Amounts::default(),
        tasks: 0,
        epoch: worker.epoch,
        joined_ms: date_ms(note.joined_ms),
        changed_ms: date_ms(note.changed_ms),
        last_seen_ms_ago: None,
        suspected: false,
    };
    let tasks = fleet.view.tasks.of_worker(worker.id);
    for task in tasks.filter(|task| task.state.is_on_worker()) {
        info.tasks += 1;
        info.reserved.cpu_milli += task.reservations.cpu_milli;
        info.reserved.memory_bytes += task.reservations.memory_bytes;
    }
    let status = match worker.status {
        Status::Joining => "joining",
        Status::Ready if worker.shutdown_ms.is_some() => "shutting_down",
        Status::Ready if worker.unreachable_ms.is_some() => "unreachable",
        Status::Ready if worker.is_unfit() => "unfit",
        Status::Ready => "ready",
        Status::Down => "down",
    };
    NodeInfo {
        name: worker.name.clone(),
        role: NodeRole::Worker,
        id: worker.id.0,
        status: status.to_owned(),
        address: note.address,
        release: Some(note.release),
        worker: Some(info),
        machine: None,
    }
}

pub(crate) fn manager_info(status: &MemberStatus) -> NodeInfo {
    NodeInfo {
        name: status.member.name.clone(),
        role: NodeRole::Manager,
        id: status.member.id,
        status: status.role.to_string(),
        address: status.member.http.clone(),
        release: status.release.clone(),
        worker: None,
        machine: None,
    }
}

/// Services and tasks that use each volume.
#[derive(Default)]
pub(crate) struct VolumeUsers<'a> {
    /// Names of services, by volume.
    services: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// Tasks on workers, by volume.
    tasks: BTreeMap<&'a str, BTreeSet<TaskId>>,
}

impl<'a> VolumeUsers<'a> {
    pub(crate) fn of(fleet: &'a Fleet) -> Self {
        let mut users = VolumeUsers::default();
        for service in fleet.view.services.values() {
            let spec = &service.current.spec;
            for mount in &spec.volumes {
                let services = users.services.entry(&mount.volume).or_default();
                services.insert(&spec.name);
            }
        }
        let tasks = fleet.view.tasks.values();
        for task in tasks.filter(|task| task.state.is_on_worker()) {
            for mount in &task.volumes {
                if let Some(service) = fleet
                    .view
                    .services
                    .get(&task.service)
                    .filter(|_| mount.per_replica)
                {
                    let services = users.services.entry(&mount.volume).or_default();
                    services.insert(&service.current.spec.name);
                }
                users
                    .tasks
                    .entry(&mount.volume)
                    .or_default()
                    .insert(task.id);
            }
        }
        users
    }
}

pub(crate) fn volume_info(fleet: &Fleet, users: &VolumeUsers, volume: &Volume) -> VolumeInfo {
    let (name, node) = (volume.name.as_str(), volume.worker);
    let set = fleet.view.replica_set(volume);
    let services = users.services.get(name).into_iter().flatten();
    let tasks = users.tasks.get(name).into_iter().flatten();
    VolumeInfo {
        name: name.to_owned(),
        node: node.map(|id| fleet.view.worker_name(id)),
        node_id: node,
        copy: volume.copy,
        lost: set.map_or(volume.is_lost, |set| {
            fleet.view.redundancy(set) == Redundancy::Lost
        }),
        incomplete: volume.is_incomplete,
        size_bytes: volume.size_bytes,
        failure: volume.failure.clone(),
        last_check: volume.last_check.clone(),
        worker_path: volume.worker_path.clone(),
        stack: volume.stack.clone(),
        last_images: volume.last_images.clone(),
        replication: crate::volumes::replicas::replication(&fleet.view, volume),
        transfer: volume
            .transfer
            .map(|transfer| api_types::volumes::VolumeTransfer {
                id: transfer.copy,
                node: fleet.view.worker_name(transfer.to),
                import: transfer.is_import,
                check: transfer.is_check,
                conversion: !transfer.is_import && transfer.is_replicated != volume.is_replicated,
            }),
        node_removed: set.is_none() && node.is_some_and(|id| !fleet.view.workers.contains_key(&id)),
        services: services.map(|&name| name.to_owned()).collect(),
        tasks: tasks.copied().collect(),
    }
}

/// Converts `event`; the names come from `fleet`.
pub(crate) fn event_info(
    cluster: &ClusterState,
    (index, number): (u64, u32),
    event: &Event,
) -> EventInfo {
    EventInfo {
        index,
        number,
        time_ms: cluster.fleet.view.calendar.date_ms(event.time_ms),
        kind: event.kind.clone(),
        service: event_service(cluster, event),
        service_id: event.service,
        task: event.task,
        node: event.worker.map(|id| cluster.fleet.view.worker_name(id)),
        node_id: event.worker,
        user: event.user.clone(),
        message: event.message.clone(),
    }
}

/// The name of an event's service, even if the service was removed.
pub(crate) fn event_service(cluster: &ClusterState, event: &Event) -> Option<String> {
    let id = event.service?;
    let name = event.service_name.clone();
    Some(name.unwrap_or_else(|| service_name(&cluster.fleet, id)))
}

pub(crate) fn secret_info(cluster: &ClusterState, name: &str, secret: &Secret) -> SecretInfo {
    let tasks = cluster.fleet.view.tasks.values();
    let living = tasks.filter(|task| !task.state.is_end());
    let users = living.filter_map(|task| {
        let version = *task.secrets.get(name)?;
        let task = task.id;
        Some(SecretUse { task, version })
    });
    let newest = secret.versions.last_key_value().map(|(_, version)| version);
    let keyring = &cluster.access.keyring;
    let readable = |key: u64| keyring.can_open(key);
    SecretInfo {
        name: name.to_owned(),
        stack: secret.stack.clone(),
        version: secret.newest(),
        bytes: newest.map_or(0, |version| version.bytes),
        created_ms: cluster.fleet.view.calendar.date_ms(secret.created_ms),
        updated_ms: cluster.fleet.view.calendar.date_ms(secret.updated_ms),
        readable: newest.is_some_and(|version| readable(version.key)),
        services: cluster
            .fleet
            .secret_users(name)
            .into_iter()
            .map(str::to_owned)
            .collect(),
        tasks: users.collect(),
    }
}

#[test]
fn a_worker_is_shutting_down_until_it_is_down() {
    let fleet = state::ClusterState::default().fleet;
    for (status, shown) in [(Status::Ready, "shutting_down"), (Status::Down, "down")] {
        let worker = Worker {
            status,
            shutdown_ms: Some(1),
            ..Worker::default()
        };
        assert_eq!(worker_info(&fleet, &worker).status, shown);
    }
}
