//! No task is stopped for a replacement that could not start.
//!
//! A stop-first replacement cannot be assigned while the old task holds its volume, lease or ports.
//! So the scheduler places it in a copy of the state in which the old task has ended, and asks that
//! worker for a [`Preparation`]: unpack the image, open the secrets, check the mounts. The old task
//! stops once the worker is ready. Placement prefers that worker, so the real task follows.
//!
//! A preparation is not a task and holds nothing, so the rules for slots, volumes and capacity do
//! not have to know it.
//!
//! Nor does a failover depend on a version that has never started: see [`Round::fallback`].

use super::change::Change;
use super::filter::Explainer;
use super::model::{ClusterView, LeaderContext, Preparation, PreparationKey, Service, Task};
use super::place::place_tasks;
use super::reconcile::Round;
use super::rollout::PULL_TIME_FACTOR;
use super::slots::{Slot, is_drained, is_job_done};
use super::standby::{self, image_of};
use base::types::{ServiceId, TaskId, WorkerId};
use service::spec::OnFailure;
use service::status::{Phase, Readiness};
use service::{Desired, State};
use std::collections::{BTreeMap, BTreeSet};

/// Workers that are tried for one replacement. The cause may be local, such as a full disk.
const WORKERS_TRIED_MAX: usize = 3;

/// A live task that must stop before a task of `version` can take its slot.
#[derive(Clone, Copy)]
pub(super) struct Replacement<'a> {
    pub(super) old: &'a Task,
    pub(super) version: u64,
}

/// How far a worker is with the replacement for a slot. Placement prefers the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    Ready,
    Preparing,
    NotAsked,
    GivenUp,
}

/// The worker for a replacement, or why none fits.
type Target = Result<WorkerId, String>;

impl<'a> Round<'a> {
    /// If `slot` must fail over with the previous version: its lost task, or the substitute that
    /// does not run yet. The new version may be waiting for a registry, or never start.
    ///
    /// The new version takes the slot as soon as it is prepared, or if the substitute fails.
    pub(super) fn fallback(&self, service: &Service, slot: &Slot<'a>) -> Option<&'a Task> {
        let tasks = || slot.tasks.iter().copied();
        if tasks().all(|task| task.lost_ms.is_none())
            || !self.context.limits.allows_preparations
            || !matches!(service.rollout.phase, Phase::Running | Phase::Paused)
            || service.current.spec.image.is_none()
            || tasks().any(|task| task.has_run() || is_job_done(service, task))
        {
            return None;
        }
        let current = service.current.template_version;
        let previous = service.rollback_target()?.template_version;
        let old = tasks()
            .filter(|task| task.version == previous && task.desired != Desired::Remove)
            .max_by_key(|task| {
                (
                    task.is_live(),
                    task.lost_ms.unwrap_or(task.changed_ms),
                    task.id,
                )
            })?;
        if !old.is_live() {
            let lost_ms = old.lost_ms?;
            // The slot has moved on, and the new version may have migrated its volume.
            if tasks().any(|task| task.version == current && task.created_ms >= lost_ms) {
                return None;
            }
        }
        let is_prepared = service.preparations.iter().any(|known| {
            let worker = known.key.worker.and_then(|id| self.view.workers.get(&id));
            (known.key.version, known.key.slot) == (current, Some(slot.number))
                && known.readiness == Readiness::Ready
                && worker.is_some_and(|worker| !worker.is_gone())
        });
        let has_started = self
            .view
            .tasks
            .of_service(service.id)
            .any(|task| task.version == current && standby::has_started(task));
        (!is_prepared && !has_started).then_some(old)
    }

    /// Stops each old task whose replacement is ready, and prepares the others.
    pub(super) fn stop_prepared(&mut self, service: &Service, batch: &[Replacement<'_>]) {
        for (replacement, is_ready) in batch.iter().zip(self.prepare(service, batch)) {
            if is_ready {
                self.set_desired(replacement.old, Desired::Stop);
            }
        }
    }

    /// Returns whether each replacement is ready to start. Requests missing preparations, and
    /// fails the rollout if no worker can get ready.
    pub(super) fn prepare(&mut self, service: &Service, batch: &[Replacement<'_>]) -> Vec<bool> {
        if !self.context.limits.allows_preparations || batch.is_empty() {
            return vec![true; batch.len()];
        }
        // The targets depend on the tasks of all services.
        self.check_every_pass();
        let (mut ready, mut failure) = (Vec::new(), None);
        for (replacement, target) in batch.iter().zip(targets(self.view, self.context, batch)) {
            // It is not the fault of the new version if the old one finds no worker either.
            let neither_fits = target.is_err() && replacement.old.is_pending();
            let result = self.prepare_on(service, *replacement, target);
            ready.push(result == Ok(true));
            if replacement.version != replacement.old.version && !neither_fits {
                failure = failure.or(result.err());
            }
        }
        if let Some(error) = failure
            && service.rollout.phase == Phase::Running
            && service.current.spec.update.on_failure != OnFailure::Continue
        {
            self.changes.push(Change::FailPreparation {
                service: service.id,
                version: service.current.version,
                error,
            });
            self.fail_rollout(service);
        }
        ready
    }

    /// Whether one replacement is ready. An error if there is no other worker to try.
    fn prepare_on(
        &mut self,
        service: &Service,
        replacement: Replacement<'_>,
        target: Target,
    ) -> Result<bool, String> {
        let Replacement { old, version } = replacement;
        let is_exempt = match target {
            Ok(_) => !needs_preparation(service, replacement),
            // The operator wants that worker empty, and waiting would not create room.
            Err(_) => is_drained(self.view, old),
        };
        if is_exempt {
            return Ok(true);
        }
        self.awaited.insert((service.id, old.slot, version));
        let key = PreparationKey {
            version,
            slot: Some(old.slot),
            worker: target.as_ref().ok().copied(),
        };
        let mut given_up = Vec::new();
        for known in &service.preparations {
            if (known.key.version, known.key.slot) != (key.version, key.slot) {
                continue;
            }
            if known.key.worker.is_none() && key.worker.is_some() {
                self.end_preparation(service, known.key);
            } else if deadline_ms(self.context, service, known).is_some_and(|ms| self.is_due(ms)) {
                given_up.push(known);
            }
        }
        match service.preparation(key) {
            Some(known) if given_up.contains(&known) => Err(known.describe(self.view)),
            Some(known) => Ok(known.readiness == Readiness::Ready),
            None if given_up.len() >= WORKERS_TRIED_MAX => Err(given_up[0].describe(self.view)),
            None => {
                let readiness = target.err().map_or(Readiness::Pending, Readiness::Failed);
                self.request_preparation(service, key, readiness);
                Ok(false)
            }
        }
    }

    /// The last stage of a service, so [`Round::awaited`] is complete.
    pub(super) fn update_preparations(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        if !self.context.limits.allows_preparations {
            return;
        }
        for known in &service.preparations {
            let (Some(number), version) = (known.key.slot, known.key.version) else {
                continue;
            };
            let slot = wanted.iter().find(|slot| slot.number == number);
            let is_vacant = slot.is_some_and(|slot| {
                !slot.is_done(service) && slot.live().all(|task| task.worker.is_none())
            });
            let guides_placement = is_vacant
                && known.readiness == Readiness::Ready
                && service.spec_of(version).is_some();
            if !guides_placement && !self.awaited.contains(&(service.id, number, version)) {
                self.end_preparation(service, known.key);
            }
        }
        let standbys = standby::wanted(self.view, self.context, service);
        for known in &service.preparations {
            if known.key.slot.is_none() && !standbys.contains(&known.key) {
                self.end_preparation(service, known.key);
            }
        }
        for key in standbys {
            if service.preparation(key).is_none() {
                self.request_preparation(service, key, Readiness::Pending);
            }
        }
    }

    fn request_preparation(
        &mut self,
        service: &Service,
        key: PreparationKey,
        readiness: Readiness,
    ) {
        let requested_ms = self.context.now_ms;
        self.changes.push(Change::Prepare {
            service: service.id,
            preparation: Preparation {
                key,
                requested_ms,
                readiness,
            },
        });
    }

    fn end_preparation(&mut self, service: &Service, key: PreparationKey) {
        let service = service.id;
        self.changes.push(Change::EndPreparation { service, key });
    }
}

impl Preparation {
    /// A phrase that follows "the replacement".
    pub fn describe(&self, view: &ClusterView) -> String {
        let worker = self.key.worker.map(|id| view.worker_name(id));
        match (worker, self.readiness.error()) {
            (None, error) => format!("fits on no worker: {}", error.unwrap_or_default()),
            (Some(worker), Some(error)) => format!("cannot start on {worker}: {error}"),
            (Some(worker), None) if self.readiness == Readiness::Ready => {
                format!("is ready on {worker}")
            }
            (Some(worker), None) => format!("is waiting for its image and files on {worker}"),
        }
    }
}

/// What placement knows about the workers that could start one version without delay.
#[derive(Default)]
pub(super) struct Preferences {
    /// By slot.
    prepared: BTreeMap<u64, BTreeMap<WorkerId, Progress>>,
    /// Workers that have the image.
    holders: BTreeSet<WorkerId>,
    /// Slots whose next task must not depend on the registry, even at the cost of a worse spread.
    refilled: BTreeSet<u64>,
}

impl Preferences {
    pub(super) fn new(
        view: &ClusterView,
        context: &LeaderContext,
        id: ServiceId,
        version: u64,
    ) -> Self {
        let mut preferences = Preferences::default();
        let service = view.services.get(&id);
        let Some(service) = service.filter(|service| !service.preparations.is_empty()) else {
            return preferences;
        };
        for known in &service.preparations {
            if let (Some(slot), Some(worker)) = (known.key.slot, known.key.worker)
                && known.key.version == version
            {
                let progress = match deadline_ms(context, service, known) {
                    None => Progress::Ready,
                    Some(ms) if context.now_ms < ms => Progress::Preparing,
                    Some(_) => Progress::GivenUp,
                };
                let workers = preferences.prepared.entry(slot).or_default();
                workers.insert(worker, progress);
            }
        }
        // A new image needs the registry anyway, and would pile up on the first worker that has it.
        let mut established = service.versions().filter(|known| known.rolled_out);
        if let Some(image) = image_of(service, version)
            && established.any(|known| image_of(service, known.template_version) == Some(image))
            && !service.rebalancing
        {
            preferences.holders = standby::holders(view, service, image);
            let placed = view
                .tasks
                .of_service(id)
                .filter(|task| task.worker.is_some());
            preferences.refilled = placed.map(|task| task.slot).collect();
        }
        preferences
    }

    pub(super) fn applies_to(&self, slot: u64) -> bool {
        self.prepared.contains_key(&slot) || self.refilled.contains(&slot)
    }

    pub(super) fn progress(&self, slot: u64, worker: WorkerId) -> Progress {
        let known = self.prepared.get(&slot).and_then(|all| all.get(&worker));
        known.copied().unwrap_or(Progress::NotAsked)
    }

    pub(super) fn must_pull(&self, slot: u64, worker: WorkerId) -> bool {
        self.refilled.contains(&slot) && !self.holders.contains(&worker)
    }
}

/// When the scheduler stops waiting for a preparation. None: it is ready.
fn deadline_ms(context: &LeaderContext, service: &Service, known: &Preparation) -> Option<u64> {
    let progress_ms = service.current.spec.update.progress_ms;
    let wait_ms = match known.readiness {
        Readiness::Ready => return None,
        Readiness::Rejected(_) => return Some(0),
        Readiness::Failed(_) => progress_ms,
        Readiness::Pending => progress_ms.saturating_mul(PULL_TIME_FACTOR),
    };
    Some(
        context
            .measured_from(known.requested_ms)
            .saturating_add(wait_ms),
    )
}

/// Whether a worker has anything to fetch or check.
fn needs_preparation(service: &Service, replacement: Replacement<'_>) -> bool {
    let Replacement { old, version } = replacement;
    service.spec_of(version).is_some_and(|spec| {
        spec.image.is_some()
            || spec.secret_names().next().is_some()
            || spec.volumes_of(old.slot) != old.volumes
    })
}

/// Where each replacement would be placed if all old tasks of `batch` had ended.
pub(super) fn targets(
    view: &ClusterView,
    context: &LeaderContext,
    batch: &[Replacement<'_>],
) -> Vec<Target> {
    let (mut after, mut created) = (view.clone(), Vec::new());
    for &Replacement { old, version } in batch {
        assume_stopped(&mut after, old.id);
        created.push(after.next_task);
        let create = Change::Create {
            task: after.next_task,
            service: old.service,
            slot: old.slot,
            version,
            failures: 0,
        };
        after.apply(&create, context.now_ms);
    }
    if !place_all(&mut after, context, &created) {
        // Two services that swap ports or volumes would wait for each other forever.
        let moving = view.services.values().filter(|other| {
            other.rollout.is_moving() && batch.iter().all(|own| own.old.service != other.id)
        });
        for other in moving {
            for task in view.tasks.of_service(other.id) {
                if task.version != other.current.template_version
                    && let Some(task) = after.tasks.get_mut(&task.id)
                {
                    let spec = &other.current.spec;
                    let (ports, volumes) = (spec.machine_ports(), spec.volumes_of(task.slot));
                    task.ports.retain(|port| ports.contains(port));
                    task.volumes.retain(|mount| volumes.contains(mount));
                }
            }
        }
        place_all(&mut after, context, &created);
    }
    let (mut explainer, mut found) = (None, Vec::new());
    for id in &created {
        found.push(match after.tasks.get(id) {
            Some(Task {
                worker: Some(worker),
                ..
            }) => Ok(*worker),
            Some(task) => {
                let explainer = explainer.get_or_insert_with(|| Explainer::new(&after, context));
                Err(explainer.explain(task).summary.clone())
            }
            None => Err("its version was deleted".to_owned()),
        });
    }
    found
}

fn assume_stopped(view: &mut ClusterView, id: TaskId) {
    if let Some(task) = view.tasks.get_mut(&id) {
        (task.desired, task.state) = (Desired::Stop, State::Stopped);
    }
}

/// Assigns the pending ones of these tasks. Returns whether all of them fit.
fn place_all(view: &mut ClusterView, context: &LeaderContext, ids: &[TaskId]) -> bool {
    let tasks = ids.iter().filter_map(|id| view.tasks.get(id));
    let pending = Vec::from_iter(tasks.filter(|task| task.is_pending()));
    let count = pending.len();
    let changes = place_tasks(view, context, pending.into_iter());
    for change in &changes {
        view.apply(change, context.now_ms);
    }
    changes.len() == count
}
