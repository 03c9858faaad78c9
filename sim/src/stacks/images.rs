//! Compares the managers' decisions with the images that the machines really have.

use crate::cluster::Cluster;
use crate::workers::images::Images;
use base::types::TaskId;
use scenarios::{Failure, failure};
use scheduler::model::{ClusterView, Service, Task};
use service::Desired;
use service::spec::{Mode, RestartCondition};
use service::status::{Availability, Phase};
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use workloads::stacks::is_own;

/// Replaces some images of a Compose file by uploads, as `apply` does after a build. Others get a
/// digest, so that workers may fetch them from each other.
pub(super) fn upload(cluster: &Cluster, stack: &str, file: String) -> String {
    // Simulated images have no layers that a backup could read.
    let (plan, hosts) = (&cluster.plan, cluster.worker_names());
    if plan.generated.backups || plan.generated.standby || plan.generated.api.is_some() {
        return file;
    }
    // Fewer than in reality, so that three workers have something to copy.
    let copies = if plan.changes_machines() { 3 } else { 1 };
    let parts = file.split('"').map(|part| {
        if let Some(revision) = part.strip_prefix("sim:400-") {
            return format!("{part}@sha256:{revision:0>64}");
        }
        let Some(revision) = part.strip_prefix("sim:50-") else {
            return part.to_owned();
        };
        let image = format!(
            "{}{stack}/app@sha256:{revision:0>64}",
            service::uploaded::PREFIX
        );
        for host in hosts.iter().take(copies) {
            cluster.process_log.images.upload(host, &image);
        }
        image
    });
    Vec::from_iter(parts).join("\"")
}

/// Checks that a rollout stops no task before a machine has the new image.
///
/// A plan can be older than the state that it changes. So this follows only the tasks of a service
/// that was at rest before its update, and only while they have no other reason to stop.
#[derive(Default)]
pub(super) struct Stops {
    /// With the version that is being rolled out.
    guarded: BTreeMap<TaskId, u64>,
    /// Tasks below this id have seen a rebalance, or a change of a worker or a volume.
    excused_below: TaskId,
}

impl Stops {
    pub(super) fn check(
        &mut self,
        old: &ClusterState,
        new: &ClusterState,
        images: &Images,
    ) -> Result<(), Failure> {
        let (before, view) = (&old.fleet.view, &new.fleet.view);
        let mut events = new.events.range((old.index + 1, 0)..);
        let has_other_reason = events.any(|(_, event)| {
            ["node.", "volume.", "service.rebalancing"]
                .iter()
                .any(|kind| event.kind.starts_with(kind))
                && !["node.restarted", "volume.placed"].contains(&event.kind.as_str())
        });
        let mut workers = view.workers.values();
        if has_other_reason
            || workers.any(|worker| worker.availability == Availability::Drain)
            || view
                .volumes
                .values()
                .any(|volume| volume.transfer.is_some())
        {
            self.excused_below = view.next_task;
        }
        for id in view.services.differences(&before.services) {
            if let Some((was, service)) = before.services.get(id).zip(view.services.get(id))
                && service.current.version == was.current.version + 1
                && service.current.spec.image != was.current.spec.image
                && is_at_rest(before, was)
            {
                let tasks = before.tasks.of_service(*id).filter(|task| task.is_live());
                self.guarded
                    .extend(tasks.map(|task| (task.id, service.current.version)));
            }
        }
        for (id, version) in std::mem::take(&mut self.guarded) {
            if let Some(task) = view.tasks.get(&id).filter(|_| id >= self.excused_below)
                && let Some(service) = view.services.get(&task.service)
                && let Some(image) = &service.current.spec.image
                && service.current.version == version
                && !can_replace(view, task, image, images)
            {
                if task.desired == Desired::Stop {
                    return Err(failure!(
                        Prepared,
                        "stopped_before_ready: task {id} must stop, but {image} is not pulled yet"
                    ));
                }
                self.guarded.insert(id, version);
            }
        }
        Ok(())
    }
}

fn is_at_rest(view: &ClusterView, service: &Service) -> bool {
    let (spec, mut tasks) = (&service.current.spec, view.tasks.of_service(service.id));
    is_own(&spec.name)
        && spec.restart.condition == RestartCondition::Always
        && matches!(service.rollout.phase, Phase::None | Phase::Completed)
        && !service.rebalancing
        && tasks.all(|task| task.state.is_end() || task.is_available())
}

fn can_replace(view: &ClusterView, task: &Task, image: &str, images: &Images) -> bool {
    view.workers.values().any(|worker| {
        (task.volumes.is_empty() || task.worker == Some(worker.id))
            && images.has(&worker.name, image)
    })
}

/// Whether each service could fail over and roll back without the registry: two eligible workers
/// have each image, besides those that run it.
pub(super) fn check_standbys(view: &ClusterView, images: &Images) -> Result<(), Failure> {
    for service in view.services.values() {
        let name = &service.current.spec.name;
        if !is_own(name) || service.current.spec.mode == Mode::Global {
            continue;
        }
        // The current version decides where an image of both is kept.
        let previous = service.rollback_target();
        let previous = previous.filter(|old| old.spec.image != service.current.spec.image);
        for version in std::iter::once(&service.current).chain(previous) {
            let tasks = view.tasks.of_service(service.id);
            let tasks =
                Vec::from_iter(tasks.filter(|task| task.version == version.template_version));
            let has_run = tasks.iter().any(|task| task.running_since_ms.is_some());
            let Some(image) = &version.spec.image else {
                continue;
            };
            for task in tasks.iter().filter(|task| task.is_available()) {
                if let Some(host) = task.worker.map(|id| view.worker_name(id))
                    && !images.has(&host, image)
                {
                    return Err(failure!(
                        ImageCopies,
                        "image_collected: {host} runs {image}"
                    ));
                }
            }
            // The operator has removed all labels and drains by now.
            let constraints = &version.spec.placement.constraints;
            let is_excluded = |name: &str| {
                let exclusion = format!("!={name}");
                let mut texts = constraints.iter().map(|text| text.replace(' ', ""));
                texts.any(|text| text.ends_with(&exclusion))
            };
            if service::uploaded::stack_of(image).is_some() {
                check_upload(view, image, images, is_excluded)?;
                continue;
            } else if !has_run {
                continue;
            }
            let live = tasks.iter().filter(|task| task.is_live());
            let hosts = BTreeSet::from_iter(live.filter_map(|task| task.worker));
            let others = view
                .workers
                .values()
                .filter(|worker| !hosts.contains(&worker.id) && !is_excluded(&worker.name));
            let wanted = others.clone().count().min(2);
            let found = others
                .map(|worker| worker.name.as_str())
                .filter(|host| images.has(host, image))
                .count();
            if found < wanted {
                return Err(failure!(
                    ImageCopies,
                    "no_standby_image: {found} of {wanted} other workers have {image} of {name}"
                ));
            }
        }
    }
    Ok(())
}

/// An uploaded image needs three copies, unless its service may run on fewer workers.
fn check_upload(
    view: &ClusterView,
    image: &str,
    images: &Images,
    is_excluded: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let workers = view.workers.values();
    let allowed = workers.clone().filter(|worker| !is_excluded(&worker.name));
    let found = workers
        .filter(|worker| images.has(&worker.name, image))
        .count();
    if found < allowed.count().min(3) {
        return Err(failure!(
            ImageCopies,
            "too_few_copies: {found} workers have {image}"
        ));
    }
    Ok(())
}
