//! The tasks that are assigned to a worker, read from the fleet.

use base::error::{Code, Error};
use base::types::{Epoch, Index, WorkerId};
use fleet::{Fleet, WorkerDetails};
use scheduler::model::{Preparation, Service, Status, Task};
use service::{Desired, Spec};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use worker_protocol::assignment::{Assignment, Assignments, Attachment, Pull, SealedSecret};
use worker_protocol::preparation::{PreparationId, PreparationRequest, Preparations};

/// Total size of the specifications that a worker gets for ended tasks, bytes. Further ended tasks
/// carry only the name of their service. The worker then drops the rest, too.
const ENDED_SPEC_BYTES_MAX: u64 = 4 << 20;

/// All assignments of `worker`, if they are newer than `assignments_version`.
pub fn newer(
    cluster: &ClusterState,
    applied: Index,
    worker: WorkerId,
    epoch: Epoch,
    assignments_version: u64,
) -> Result<Option<Assignments>, Error> {
    let Some(details) = newer_record(cluster, applied, worker, epoch, assignments_version)? else {
        return Ok(None);
    };
    let mut ended_bytes = 0;
    let tasks = cluster.fleet.view.tasks.of_worker(worker).map(|task| {
        if task.state.is_end() {
            let bytes = cluster
                .fleet
                .view
                .sizes
                .specs
                .get(&(task.service, task.version));
            ended_bytes += bytes.copied().unwrap_or(0);
        }
        let is_name_only = task.state.is_end() && ended_bytes > ENDED_SPEC_BYTES_MAX;
        assignment(&cluster.fleet, task, is_name_only)
    });
    let tasks: Result<_, _> = tasks.collect();
    Ok(Some(Assignments {
        epoch,
        assignments_version: details.assignments_version,
        tasks: tasks?,
    }))
}

/// The worker's record, if its assignments are newer than `assignments_version`. None: nothing
/// newer is applied on this manager yet. An error with code `conflict` means that the registration
/// is no longer valid: the worker registers again.
pub fn newer_record(
    cluster: &ClusterState,
    applied: Index,
    worker: WorkerId,
    epoch: Epoch,
    assignments_version: u64,
) -> Result<Option<&WorkerDetails>, Error> {
    let found = cluster.fleet.view.workers.get(&worker);
    let details = cluster.fleet.worker_details.get(&worker);
    let (Some(known), Some(details)) = (found, details) else {
        // A worker's id is the index of the entry by which it joined. This manager may not have
        // applied that entry yet.
        return if worker.0 > applied.0 {
            Ok(None)
        } else {
            Err(registration_ended(format!(
                "the cluster has no worker {worker}"
            )))
        };
    };
    if known.epoch > epoch {
        let message = format!("registration {epoch} of worker {} has ended", known.name);
        return Err(registration_ended(message));
    }
    if known.epoch < epoch {
        return Ok(None);
    }
    if known.status == Status::Down {
        return Err(registration_ended(format!(
            "worker {} was marked down",
            known.name
        )));
    }
    Ok(Some(details).filter(|details| details.assignments_version > assignments_version))
}

/// What `worker` must get ready and keep, without the values of secrets.
pub fn preparations(fleet: &Fleet, worker: WorkerId) -> Preparations {
    let (view, mut found) = (&fleet.view, Preparations::default());
    let hosted = BTreeSet::from_iter(view.tasks.of_worker(worker).map(|task| task.service));
    for service in hosted.iter().filter_map(|id| view.services.get(id)) {
        for version in service.versions() {
            if let Some(image) = &version.spec.image {
                let secret = version.spec.container.registry_secret.clone();
                found.retained_images.insert((image.clone(), secret));
            }
        }
    }

    let services = hosted.iter().filter_map(|id| view.services.get(id));
    let stacks = services.filter_map(|service| service.current.spec.stack.as_deref());
    for spec in BTreeSet::from_iter(stacks)
        .into_iter()
        .flat_map(|stack| fleet.specs_in_history(stack))
    {
        let secret = &spec.container.registry_secret;
        let image = spec.image.clone().map(|image| (image, secret.clone()));
        found
            .released_images
            .extend(image.filter(|it| !found.retained_images.contains(it)));
    }

    for service in view.services.values().filter(|service| view.runs(service)) {
        for known in &service.preparations {
            if known.key.worker == Some(worker) {
                found.requests.extend(request(fleet, service, known));
            }
        }
    }
    found
        .retained_images
        .extend(crate::image_sources::needed_uploads(fleet));
    found.image_sources = crate::image_sources::of_worker(fleet, worker);
    found
}

fn request(fleet: &Fleet, service: &Service, known: &Preparation) -> Option<PreparationRequest> {
    let (key, spec) = (known.key, service.spec_of(known.key.version)?);
    let unsealed = |name: &String| {
        let secret = SealedSecret {
            version: fleet.view.secrets.get(name).copied().unwrap_or(0),
            sealed: None,
            reason: None,
        };
        (name.clone(), secret)
    };
    let mut task = None;
    if let Some(slot) = key.slot {
        let future = Task {
            service: service.id,
            slot,
            version: key.version,
            worker: key.worker,
            volumes: spec.volumes_of(slot),
            ..Task::default()
        };
        let mut future = assignment(fleet, &future, false).ok()?;
        future.secrets = spec.secret_names().map(unsealed).collect();
        future.replicated.clear();
        // A new volume gets its directory only with its first task. The old task has a replicated
        // one attached.
        Arc::make_mut(&mut future.spec).volumes.retain(|mount| {
            let volume = fleet.view.volumes.get(&mount.volume);
            volume.is_some_and(|volume| {
                volume.copy.is_some() && volume.worker == key.worker && !volume.is_replicated
            })
        });
        task = Some(future);
    }
    // An upload needs no registry, and also goes to workers that may not run the service.
    let owner = spec.image.as_deref().and_then(service::uploaded::stack_of);
    let secret = spec.container.registry_secret.as_ref();
    let credentials = secret.filter(|_| owner.is_none()).map(unsealed);
    Some(PreparationRequest {
        id: PreparationId {
            service: service.id,
            version: key.version,
            slot: key.slot,
            requested_ms: known.requested_ms,
        },
        readiness: known.readiness.clone(),
        pull: spec.image.clone().map(|image| Pull {
            image,
            credentials,
            stack: spec.stack.clone(),
        }),
        task,
    })
}

/// One task in the form that its worker gets.
fn assignment(fleet: &Fleet, task: &Task, is_name_only: bool) -> Result<Assignment, Error> {
    let Some(spec) = fleet.specs.get(&(task.service, task.version)) else {
        // Without this error the task would be left out, and the worker would kill it.
        let message = format!(
            "the specification of task {} (service {}, version {}) is missing",
            task.id, task.service, task.version
        );
        return Err(Error::new(Code::Internal, message));
    };
    let mut spec = if is_name_only {
        Arc::new(Spec::new(&spec.name, &[]))
    } else {
        Arc::clone(spec)
    };
    if spec.has_volumes_per_replica() {
        Arc::make_mut(&mut spec).volumes.clone_from(&task.volumes);
    }
    if spec.container.templates
        && let Some(worker) = task.worker
    {
        Arc::make_mut(&mut spec).expand_templates(service::template::Values {
            service: task.service,
            task: task.id,
            slot: task.slot,
            worker,
            worker_name: &fleet.view.worker_name(worker),
        });
    }
    let volumes = &fleet.view.volumes;
    let first = |name: &String| volumes.get(name)?.copy;
    let is_lost = |name: &String| volumes.get(name).is_some_and(|volume| volume.is_lost);
    let names = spec.volumes.iter().map(|mount| mount.volume.clone());
    Ok(Assignment {
        task: task.id,
        service: task.service,
        slot: task.slot,
        version: task.version,
        // A worker that lost its disk, or its last changes, must not start a task that has ended.
        desired: if task.state.is_end() || task.state == service::State::Stopping {
            task.desired.max(Desired::Stop)
        } else {
            task.desired
        },
        spec: Arc::clone(&spec),
        secrets: BTreeMap::new(), // Added, sealed, when the assignments are sent.
        lost_volumes: names.clone().filter(is_lost).collect(),
        replicated: attachments(fleet, task),
        ports: Vec::new(),
        container: None,
        volumes: names
            .filter_map(|name| first(&name).map(|first| (name, first)))
            .collect(),
    })
}

/// Only the writer learns the generation. With it, a former one could take the volume back.
fn attachments(fleet: &Fleet, task: &Task) -> BTreeMap<String, Attachment> {
    let mounts = task.volumes.iter().filter(|mount| mount.replicated);
    let attachments = mounts.map(|mount| {
        let volume = fleet.view.volumes.get(&mount.volume);
        let found = volume.and_then(|volume| fleet.attachment(&volume.name, volume.copy?));
        let mut attachment = found.unwrap_or_default();
        if volume.is_none_or(|volume| volume.worker != task.worker) {
            attachment.generation = 0;
        }
        (mount.volume.clone(), attachment)
    });
    attachments.collect()
}

fn registration_ended(message: String) -> Error {
    Error::new(Code::Conflict, message).hint("the worker must register again")
}
