//! Chooses the workers that keep a spare copy of a service's image, so that a failover or a
//! rollback does not need the registry.
//!
//! The current image and that of the rollback target each get [`COPIES`] workers besides those that
//! run them. A choice is kept for as long as it is valid, so an idle cluster writes nothing.
//!
//! An uploaded image exists nowhere else. So it has [`UPLOADED_COPIES`] whether or not it runs, if
//! necessary on workers that may not run it.

use super::filter::Requirements;
use super::model::{
    ClusterView, LeaderContext, Preparation, PreparationKey, Service, Status, Task, Worker,
};
use super::usage::ClusterUsage;
use base::types::WorkerId;
use service::spec::Mode;
use service::status::{Availability, Readiness};
use service::{Spec, State, uploaded};
use std::collections::BTreeSet;

const COPIES: usize = 2;
/// Includes the workers that run the image.
const UPLOADED_COPIES: usize = 3;
/// Further workers that are tried while pulls fail. A registry outage must not involve them all.
const SUBSTITUTES_MAX: usize = 2;

/// A reference and the name of its registry secret. Workers cache an image per secret.
type Image<'a> = (&'a str, Option<&'a str>);

/// The image of a template version, unless it is a path of the workers.
pub(super) fn image_of(service: &Service, version: u64) -> Option<Image<'_>> {
    let spec = service.spec_of(version)?;
    let image = spec.image.as_deref()?;
    let is_local = image.starts_with("oci:") || image.starts_with("rootfs:");
    (!is_local).then_some((image, spec.container.registry_secret.as_deref()))
}

pub(super) fn has_started(task: &Task) -> bool {
    task.running_since_ms.is_some() || matches!(task.state, State::Starting | State::Complete)
}

/// The workers that have prepared or run `image`. They keep it while the service can return to it.
pub(super) fn holders(
    view: &ClusterView,
    service: &Service,
    image: Image<'_>,
) -> BTreeSet<WorkerId> {
    let started = view
        .tasks
        .of_service(service.id)
        .filter(|task| has_started(task));
    let prepared = service.preparations.iter();
    let prepared = prepared.filter(|known| known.readiness == Readiness::Ready);
    started
        .map(|task| (task.version, task.worker))
        .chain(prepared.map(|known| (known.key.version, known.key.worker)))
        .filter(|(version, _)| image_of(service, *version) == Some(image))
        .filter_map(|(_, worker)| worker)
        .collect()
}

/// A service whose uploaded image still depends on the copy of the drained worker `leaving`.
pub fn upload_at_risk(view: &ClusterView, leaving: WorkerId) -> Option<&Service> {
    let stays = |id: &WorkerId| {
        view.workers.get(id).is_some_and(|worker| {
            worker.status == Status::Ready && worker.availability == Availability::Active
        })
    };
    let at_risk = uploads(view).find(|&(service, image)| {
        let is_copying = service.preparations.iter().any(|known| {
            known.readiness == Readiness::Pending && known.key.worker.iter().any(stays)
        });
        let holders = holders(view, service, image);
        is_copying || holders.contains(&leaving) && !holders.iter().any(stays)
    });
    at_risk.map(|(service, _)| service)
}

/// A service whose uploaded image is on `worker`, and on no other worker that is up.
pub fn last_upload_copy(view: &ClusterView, worker: WorkerId) -> Option<&Service> {
    let found = uploads(view).find(|&(service, image)| {
        let mut holders = holders(view, service, image);
        holders.remove(&worker) && !holders.iter().any(|id| is_up(view, *id))
    });
    found.map(|(service, _)| service)
}

/// The services whose uploaded image lacks copies because copying fails, each with a description.
/// A copy in progress is no problem, and neither is a small cluster.
pub fn under_replicated_uploads(view: &ClusterView) -> Vec<(&Service, String)> {
    let lacking = uploads(view).filter_map(|(service, image)| {
        let failures = Vec::from_iter(service.preparations.iter().filter_map(|known| {
            let (worker, error) = (known.key.worker?, known.readiness.error()?);
            let is_copy =
                known.key.slot.is_none() && image_of(service, known.key.version) == Some(image);
            (is_copy && is_up(view, worker)).then_some((worker, error))
        }));
        let &(worker, error) = failures.first()?;
        let mut holders = holders(view, service, image);
        holders.retain(|id| is_up(view, *id) && failures.iter().all(|(failed, _)| failed != id));
        let (count, worker) = (holders.len(), view.worker_name(worker));
        let wanted = UPLOADED_COPIES.min(count + failures.len());
        let is_current = service.current.spec.image.as_deref() == Some(image.0);
        let which = if is_current {
            "image"
        } else {
            "rollback image"
        };
        let text = format!("{count} of {wanted} copies of its uploaded {which}; {worker}: {error}");
        (count < wanted).then_some((service, text))
    });
    let mut lacking = Vec::from_iter(lacking);
    lacking.dedup_by_key(|(service, _)| service.id);
    lacking
}

/// The uploaded images of current and rollback versions.
fn uploads(view: &ClusterView) -> impl Iterator<Item = (&Service, Image<'_>)> {
    let services = view.services.values();
    services
        .filter(move |service| view.runs(service) && !service.removing)
        .flat_map(|service| {
            let versions = std::iter::once(&service.current).chain(service.rollback_target());
            versions.filter_map(move |known| {
                Some((service, image_of(service, known.template_version)?))
            })
        })
        .filter(|(_, image)| uploaded::stack_of(image.0).is_some())
}

fn is_up(view: &ClusterView, id: WorkerId) -> bool {
    view.workers
        .get(&id)
        .is_some_and(|worker| worker.status != Status::Down)
}

/// All standby copies that `service` should have now.
pub(super) fn wanted(
    view: &ClusterView,
    context: &LeaderContext,
    service: &Service,
) -> Vec<PreparationKey> {
    let (mut keys, mut covered) = (Vec::new(), None);
    for known in std::iter::once(&service.current).chain(service.rollback_target()) {
        if let Some(image) = image_of(service, known.template_version)
            && covered.replace(image) != Some(image)
        {
            let copies = Copies {
                view,
                service,
                spec: &known.spec,
                version: known.template_version,
                image,
            };
            let mut chosen = copies.choose(context);
            copies.add_replica_workers(&mut chosen);
            keys.extend(chosen);
        }
    }
    keys
}

/// The standby copies of one image.
struct Copies<'a> {
    view: &'a ClusterView,
    service: &'a Service,
    spec: &'a Spec,
    version: u64,
    image: Image<'a>,
}

impl Copies<'_> {
    fn choose(&self, context: &LeaderContext) -> Vec<PreparationKey> {
        let (view, service) = (self.view, self.service);
        let has_image = |version: u64| image_of(service, version) == Some(self.image);
        let tasks = view.tasks.of_service(service.id);
        let running = tasks.filter(|task| task.is_live() && has_image(task.version));
        let mut taken: BTreeSet<WorkerId> = running.filter_map(|task| task.worker).collect();
        let is_uploaded = uploaded::stack_of(self.image.0).is_some();
        let mut count = if self.spec.mode == Mode::Global {
            0
        } else {
            COPIES
        };
        let need = Requirements::new(service.id, self.spec);
        if is_uploaded {
            count = count.max(UPLOADED_COPIES.saturating_sub(taken.len()));
        }
        let mut keys = Vec::new();
        let mut eligible: Vec<&Preparation> = Vec::new();
        for known in &service.preparations {
            if known.key.slot.is_none()
                && has_image(known.key.version)
                && let Some(worker) = known.key.worker.and_then(|id| view.workers.get(&id))
                && need.matches_constraints(worker).is_ok()
                && taken.insert(worker.id)
            {
                // A worker that is down may be back before the registry is.
                keys.push(known.key);
                eligible.extend(need.is_eligible(worker).is_ok().then_some(known));
            }
        }
        let ready = eligible
            .iter()
            .filter(|known| known.readiness == Readiness::Ready);
        let ready = Vec::from_iter(ready.map(|known| known.key).take(count));
        if ready.len() == count {
            return ready;
        }
        let working = eligible
            .iter()
            .filter(|known| known.readiness.error().is_none());
        let missing = count.saturating_sub(working.count());
        let missing = missing.min((count + SUBSTITUTES_MAX).saturating_sub(eligible.len()));
        let holders = holders(view, service, self.image);
        // An image that has never run may not exist.
        if missing == 0 || holders.is_empty() && !is_uploaded {
            return keys;
        }
        let others = view
            .workers
            .values()
            .filter(|worker| !taken.contains(&worker.id));
        let mut others = Vec::from_iter(others.filter(|worker| need.is_eligible(worker).is_ok()));
        // Each service starts at another worker, which spreads the images over the disks.
        // Those that fail over together start at the same one.
        let is_grouped = self.spec.is_on_one_worker() && self.spec.placement.peer_group.is_none();
        let offset: u64 = match &self.spec.stack {
            Some(stack) if is_grouped => stack.bytes().map(u64::from).sum(),
            _ => service.id.0,
        };
        let first = offset.checked_rem(others.len() as u64).unwrap_or(0);
        others.rotate_left(first as usize);
        let replica_workers = self.replica_workers();
        others.sort_by_cached_key(|worker| {
            (
                !replica_workers.contains(&worker.id),
                !self.has_room(context, worker),
                !holders.contains(&worker.id),
            )
        });
        keys.extend(others.iter().take(missing).map(|worker| PreparationKey {
            version: self.version,
            slot: None,
            worker: Some(worker.id),
        }));
        keys
    }

    /// The workers to which tasks fail over with their volumes, unless they run one already.
    fn replica_workers(&self) -> BTreeSet<WorkerId> {
        let (view, mut workers) = (self.view, BTreeSet::new());
        if view.replica_sets.is_empty() {
            return workers;
        }
        let tasks = Vec::from_iter(
            view.tasks
                .of_service(self.service.id)
                .filter(|task| task.is_live()),
        );
        for mount in tasks.iter().flat_map(|task| &task.volumes) {
            if let Some(set) = view
                .volumes
                .get(&mount.volume)
                .and_then(|volume| view.replica_set(volume))
            {
                workers.extend(set.wanted.iter().copied());
            }
        }
        workers.retain(|id| tasks.iter().all(|task| task.worker != Some(*id)));
        workers
    }

    fn add_replica_workers(&self, keys: &mut Vec<PreparationKey>) {
        for id in self.replica_workers() {
            let need = Requirements::new(self.service.id, self.spec);
            if keys.iter().all(|key| key.worker != Some(id))
                && self
                    .view
                    .workers
                    .get(&id)
                    .is_some_and(|worker| need.is_eligible(worker).is_ok())
                && !holders(self.view, self.service, self.image).is_empty()
            {
                keys.push(PreparationKey {
                    version: self.version,
                    slot: None,
                    worker: Some(id),
                });
            }
        }
    }

    fn has_room(&self, context: &LeaderContext, worker: &Worker) -> bool {
        let needs = self.spec.resources.reservations;
        if needs.cpu_milli == 0 && needs.memory_bytes == 0 {
            return true;
        }
        let free = ClusterUsage::of_workers(self.view, context, [worker.id]).free(worker);
        needs.cpu_milli <= free.cpu_milli && needs.memory_bytes <= free.memory_bytes
    }
}
