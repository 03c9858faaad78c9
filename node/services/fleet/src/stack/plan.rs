//! Compares a requested release with the state. The dry run, the web UI and the submission itself
//! all use the result, so none of them can promise something else than the others.

use super::driver::{has_completed, needs_retry};
use super::{Stack, Submission, effects, mounts};
use crate::Fleet;
use base::error::Refusal;
use base::records::{Refused, refuse};
use base::types::ServiceId;
use scheduler::filter::{Reason, Requirements};
use scheduler::model::Service;
use service::Spec;
use service::container::Bind;
use service::release::{
    DependencyCondition, ReleaseOrigin, ReleaseService, ReleaseStatus, ServiceAction, ServiceChange,
};
use std::collections::BTreeSet;

pub struct Plan {
    pub submission: Submission,
    /// One for each service that the stack has before or after the release.
    pub changes: Vec<ServiceChange>,
    /// The newest release, if that already is what was requested. It may still be in progress.
    pub same_as: Option<u64>,
}

#[derive(Clone, Copy, Default)]
pub struct ApplyOptions<'a> {
    /// Whether the services of the stack that are not in the request are removed.
    pub remove_orphans: bool,
    /// These are in the file, but their profile is not enabled. They always stay.
    pub inactive: &'a [String],
    /// Whether a path at which a service has its data may get other files.
    pub switch_mounts: bool,
}

/// Plans an `apply` of `services`, which are in dependency order.
pub fn apply(
    fleet: &Fleet,
    stack: &str,
    services: Vec<ReleaseService>,
    options: ApplyOptions<'_>,
) -> Result<Plan, Refused> {
    check_request(fleet, stack, &services)?;

    let dependencies = services.iter().flat_map(|service| &service.dependencies);
    let jobs = dependencies.filter(|link| link.condition == DependencyCondition::Completed);
    let jobs = BTreeSet::from_iter(jobs.map(|link| link.service.clone()));

    let orphans = fleet.stack_services(stack).map(|old| &*old.current.spec);
    let kept = Vec::from_iter(orphans.filter(|old| {
        services.iter().all(|new| new.name() != old.name)
            && (!options.remove_orphans || options.inactive.contains(&old.name))
    }));

    let mut planner = Planner::new(fleet, stack, ReleaseOrigin::Apply);
    planner.repeated_jobs = repeated_jobs(fleet, stack, &services);
    for mut service in services {
        service.is_job |= jobs.contains(service.name());
        if let Some(old) = fleet.stack_service(stack, service.name()) {
            if !options.switch_mounts {
                mounts::check_switches(&old.current.spec, &service.spec)?;
            }
            inherit(&mut service.spec, &old.current.spec);
            keep_sharing(&mut service.spec, &old.current.spec, &kept);
        }
        planner.add(service);
    }

    for old in planner.others() {
        let name = &old.current.spec.name;
        if options.inactive.contains(name) {
            planner.keep(old, "its profile is not enabled");
        } else if options.remove_orphans {
            planner.remove(old);
        } else {
            planner.check_not_in_the_way(old)?;
            planner.keep(old, "it is not in the file; --remove-orphans removes it");
        }
    }
    Ok(planner.finish())
}

/// The jobs that run again although they may be unchanged, because their work may be missing: a
/// service that waits for one gets another image, as after a rollback and a restore of the data; or
/// a service on which it depends gets another volume.
fn repeated_jobs(fleet: &Fleet, stack: &str, services: &[ReleaseService]) -> BTreeSet<String> {
    let has_new_image = |service: &&ReleaseService| {
        let old = fleet.stack_service(stack, service.name());
        old.is_none_or(|old| old.current.spec.image != service.spec.image)
    };
    let updated = services.iter().filter(has_new_image);
    let links = updated.flat_map(|service| &service.dependencies);
    let jobs = links.filter(|link| link.condition == DependencyCondition::Completed);

    let has_new_volume = |name: &str| {
        let new = services.iter().find(|service| service.name() == name);
        let old = fleet
            .stack_service(stack, name)
            .map(|old| old.current.spec.writable_data());
        new.zip(old)
            .is_some_and(|(new, old)| new.spec.writable_data().iter().any(|it| !old.contains(it)))
    };
    let on_new_data = services.iter().filter(|service| {
        let mut links = service.dependencies.iter();
        links.any(|link| has_new_volume(&link.service))
    });

    let names = jobs.map(|link| &link.service);
    let names = names.chain(on_new_data.map(|service| &service.spec.name));
    names.cloned().collect()
}

/// Plans the return to the release `to`. By default, that is the one before the newest.
pub fn rollback(fleet: &Fleet, stack: &str, to: Option<u64>) -> Result<Plan, Refused> {
    let Some(record) = fleet.stacks.get(stack) else {
        return refuse(Refusal::NotFound, format!("stack {stack} has no releases"));
    };
    let Some(number) = to.or_else(|| previous_release(fleet, stack, record)) else {
        let message = format!("stack {stack} has no earlier release that has succeeded");
        return refuse(Refusal::Conflict, message);
    };
    let Some(target) = record.release(number) else {
        let kept = Vec::from_iter(record.history.iter().map(|info| info.number.to_string()));
        let kept = kept.join(", ");
        let message = format!("stack {stack} has no release {number}; it keeps {kept}");
        return refuse(Refusal::NotFound, message);
    };

    let mut planner = Planner::new(fleet, stack, ReleaseOrigin::Rollback);
    planner.submission.restores = Some(number);
    planner.submission.commit.clone_from(&target.commit);

    let services = fleet.release_services(stack, number);
    let jobs = services.iter().filter(|service| service.is_job);
    let jobs = BTreeSet::from_iter(jobs.map(ReleaseService::name));
    for service in services {
        if !service.is_job {
            mounts::check_project_volumes_exist(fleet, stack, &service.spec)?;
            let mut service = service.clone();
            service
                .dependencies
                .retain(|link| !jobs.contains(link.service.as_str()));
            keep_larger_sizes(fleet, &mut service.spec);
            planner.add(service);
        } else if let Some(job) = fleet.stack_service(stack, service.name()) {
            planner.keep_job(job, &service.spec);
        }
    }

    for old in planner.others() {
        planner.remove(old);
    }
    Ok(planner.finish())
}

/// Plans the release that follows the restore of `point`, which has these `services`.
///
/// No job runs, because the data already has its work. A job that differs from that of the point is
/// removed: its work is undone, so the next `apply` must run it again.
pub fn restore(fleet: &Fleet, stack: &str, point: u64, services: &[ReleaseService]) -> Plan {
    let mut planner = Planner::new(fleet, stack, ReleaseOrigin::Restore);
    planner.submission.point = Some(point);
    planner.submission.no_rollback = true;

    let jobs = services.iter().filter(|service| service.is_job);
    let jobs = BTreeSet::from_iter(jobs.map(ReleaseService::name));
    for service in services {
        if !service.is_job {
            let mut service = service.clone();
            let links = &mut service.dependencies;
            links.retain(|link| !jobs.contains(link.service.as_str()));
            keep_larger_sizes(fleet, &mut service.spec);
            planner.add(service);
        } else if let Some(job) = fleet.stack_service(stack, service.name())
            && job.current.spec.has_same_definition(&service.spec)
            && has_completed(fleet, job)
        {
            planner.keep(job, "this job does not run again");
        }
    }

    for old in planner.others() {
        planner.remove(old);
    }
    planner.finish()
}

/// Refuses the release of a restore if a service could not run where its local volume now is. It
/// has no rollback, so the stack would stay down.
pub fn check_volume_workers(fleet: &Fleet, release: &Submission) -> Result<(), Refused> {
    for spec in release.services.iter().map(|service| &service.spec) {
        let needs = Requirements::new(ServiceId::default(), spec);
        let local = fleet.view.volumes.values().filter(|it| !it.is_replicated);
        for volume in local.filter(|it| spec.uses_volume(&it.name, spec.replicas)) {
            let worker = volume.worker.and_then(|id| fleet.view.workers.get(&id));
            if let Some(worker) = worker
                && let Err(reason @ Reason::Constraint(_)) = needs.matches_constraints(worker)
            {
                let message = format!(
                    "service {} of this point cannot run with volume {} on {}, which {reason}: \
                     move the volume, or restore only its files with --volume",
                    spec.name, volume.name, worker.name
                );
                return refuse(Refusal::Conflict, message);
            }
        }
    }
    Ok(())
}

/// What the release `number` has changed, compared with the last one before it that succeeded.
pub fn changes_of(fleet: &Fleet, stack: &str, number: u64) -> Vec<ServiceChange> {
    let history = fleet.stacks.get(stack).map_or(&[][..], |it| &it.history);
    let previous = history
        .iter()
        .rfind(|info| info.number < number && info.status == ReleaseStatus::Succeeded);
    let before = previous.map_or(&[][..], |info| fleet.release_services(stack, info.number));
    let after = fleet.release_services(stack, number);

    let mut changes = Vec::new();
    for new in after {
        let old = before.iter().find(|old| old.name() == new.name());
        let (action, diff) = match old.map(|old| &old.spec) {
            None => (ServiceAction::Created, Vec::new()),
            Some(old) if old.has_same_definition(&new.spec) => {
                (ServiceAction::Unchanged, Vec::new())
            }
            Some(old) => (ServiceAction::Updated, diff(old, &new.spec)),
        };
        changes.push(ServiceChange {
            diff,
            ..change(new.name(), action, Vec::new())
        });
    }

    for old in before {
        if after.iter().all(|new| new.name() != old.name()) {
            changes.push(change(old.name(), ServiceAction::Removed, Vec::new()));
        }
    }
    changes
}

/// After a failure, the release that the stack should have. Otherwise the last different one.
fn previous_release(fleet: &Fleet, name: &str, stack: &Stack) -> Option<u64> {
    let current = stack.current?;
    if stack.newest()?.number != current {
        return Some(current);
    }

    let servers = |number| {
        let services = fleet.release_services(name, number).iter();
        Vec::from_iter(services.filter(|service| !service.is_job).cloned())
    };
    let earlier = stack.history.iter().rev();
    let earlier = earlier.filter(|info| info.status == ReleaseStatus::Succeeded);
    earlier
        .map(|info| info.number)
        .find(|number| !are_same(&servers(*number), &servers(current)))
}

fn are_same(first: &[ReleaseService], second: &[ReleaseService]) -> bool {
    let is_in_second = |service: &ReleaseService| {
        let mut others = second.iter();
        others.any(|other| {
            other.name() == service.name() && other.spec.has_same_definition(&service.spec)
        })
    };
    first.len() == second.len() && first.iter().all(is_in_second)
}

struct Planner<'a> {
    fleet: &'a Fleet,
    stack: &'a str,
    record: Option<&'a Stack>,
    submission: Submission,
    changes: Vec<ServiceChange>,
    /// The services that get new tasks.
    replaced: BTreeSet<String>,
    /// The jobs that run again if they have completed.
    repeated_jobs: BTreeSet<String>,
}

impl<'a> Planner<'a> {
    fn new(fleet: &'a Fleet, stack: &'a str, origin: ReleaseOrigin) -> Self {
        let record = fleet.stacks.get(stack);
        let newest = record.and_then(Stack::newest);
        Planner {
            fleet,
            stack,
            record,
            submission: Submission {
                stack: stack.to_owned(),
                origin,
                timeout_ms: service::release::TIMEOUT_MS,
                after: newest.map_or(0, |info| info.number),
                ..Submission::default()
            },
            changes: Vec::new(),
            replaced: BTreeSet::new(),
            repeated_jobs: BTreeSet::new(),
        }
    }

    /// Adds a requested service.
    fn add(&mut self, mut service: ReleaseService) {
        let name = service.name().to_owned();
        let old = self.fleet.stack_service(self.stack, &name);
        let is_diverged = self.record.is_some_and(|it| it.diverged.contains(&name));
        service.spec.stopped = false;

        let change = match old {
            None => {
                let effects = effects::of_creation(self.fleet, &service);
                change(&name, ServiceAction::Created, effects)
            }
            Some(old) => self.update(old, &mut service, is_diverged),
        };

        match old {
            Some(old) if change.action == ServiceAction::Unchanged => {
                self.note_unchanged(old);
                if is_diverged {
                    self.submission.watched.push(name);
                }
            }
            _ => self.submission.pending.push(name),
        }
        self.changes.push(change);
        self.submission.services.push(service);
    }

    fn update(
        &mut self,
        old: &Service,
        new: &mut ReleaseService,
        is_diverged: bool,
    ) -> ServiceChange {
        let current = &*old.current.spec;
        new.spec.restarts = current.restarts;

        if !current.needs_rollout(&new.spec) && new.spec.schedule.is_none() {
            let mut dependencies = new.dependencies.iter();
            let follows = dependencies.any(|it| it.restart && self.replaced.contains(&it.service));
            let is_retried = (is_diverged || new.is_job) && needs_retry(self.fleet, old);
            let is_repeated = self.repeated_jobs.contains(&current.name)
                && has_completed(self.fleet, old)
                && !self.is_deploying(&current.name);
            if (follows || is_retried || is_repeated) && new.spec.builtin.is_none() {
                new.spec.restarts = next_restart(old);
            }
        }
        if current.needs_rollout(&new.spec) {
            self.replaced.insert(current.name.clone());
        }

        let action = if !current.has_same_definition(&new.spec) {
            ServiceAction::Updated
        } else if current.restarts != new.spec.restarts {
            ServiceAction::Restarted
        } else if current.stopped {
            ServiceAction::Started
        } else {
            return change(&current.name, ServiceAction::Unchanged, Vec::new());
        };
        ServiceChange {
            diff: diff(current, &new.spec),
            ..change(
                &current.name,
                action,
                effects::of_update(self.fleet, old, new),
            )
        }
    }

    /// Whether the release in progress has written the service `name`.
    fn is_deploying(&self, name: &str) -> bool {
        self.record.is_some_and(|stack| {
            stack.progress.is_some() && !stack.is_rolling_back() && stack.diverged.contains(name)
        })
    }

    /// The services of the stack that the release does not have so far.
    fn others(&self) -> Vec<&'a Service> {
        let services = &self.submission.services;
        let is_known = |name: &str| services.iter().any(|service| service.name() == name);
        let all = self.fleet.stack_services(self.stack);
        all.filter(|old| !is_known(&old.current.spec.name))
            .collect()
    }

    fn keep(&mut self, old: &Service, reason: &str) {
        let name = &old.current.spec.name;
        self.submission.services.push(self.fleet.as_released(old));
        self.note_unchanged(old);
        self.changes
            .push(change(name, ServiceAction::Kept, vec![reason.to_owned()]));
    }

    /// `earlier` is what the job was in the release that is restored.
    fn keep_job(&mut self, job: &Service, earlier: &Spec) {
        let reason = if self.fleet.has_running_job(&job.current.spec.name) {
            "this job is still running; it is neither stopped nor undone"
        } else if job.current.spec.has_same_definition(earlier) {
            "a rollback runs no job again"
        } else {
            "a later version of this job has run; that is not undone"
        };
        self.keep(job, reason);
        if let Some(kept) = self.submission.services.last_mut() {
            kept.is_job = true;
        }
    }

    fn remove(&mut self, old: &Service) {
        let spec = &old.current.spec;
        self.submission.removals.push(spec.name.clone());
        let effects = effects::of_removal(spec);
        self.changes
            .push(change(&spec.name, ServiceAction::Removed, effects));
    }

    fn note_unchanged(&mut self, service: &Service) {
        let name = service.current.spec.name.clone();
        let version = (service.id, service.current.version);
        self.submission.unchanged.insert(name, version);
    }

    fn check_not_in_the_way(&self, orphan: &Service) -> Result<(), Refused> {
        let orphan = &orphan.current.spec;
        let mut written = self.submission.written();
        let Some(new) = written.find(|new| orphan.is_in_the_way_of(&new.spec)) else {
            return Ok(());
        };

        let message = format!(
            "service {} is not in the file, and has a port, route, name or volume that {} needs: add its file with -f, or remove it with --remove-orphans",
            orphan.name,
            new.name()
        );
        refuse(Refusal::Conflict, message)
    }

    fn finish(self) -> Plan {
        let submission = &self.submission;
        let is_idle = submission.pending.is_empty() && submission.removals.is_empty();
        let same = self.record.and_then(Stack::newest).filter(|newest| {
            let is_repeated = match newest.status {
                ReleaseStatus::Deploying => true,
                ReleaseStatus::Succeeded => is_idle,
                ReleaseStatus::RollingBack | ReleaseStatus::Failed => false,
            };
            let services = self.fleet.release_services(self.stack, newest.number);
            is_repeated && are_same(services, &submission.services) && self.is_under_way()
        });

        Plan {
            same_as: same.map(|newest| newest.number),
            submission: self.submission,
            changes: self.changes,
        }
    }

    /// Whether the release in progress, if any, will make all writes of this plan.
    fn is_under_way(&self) -> bool {
        let Some(progress) = self.record.and_then(|stack| stack.progress.as_ref()) else {
            return true;
        };
        let mut pending = self.submission.pending.iter();
        pending.all(|name| progress.pending.contains(name))
    }
}

impl Fleet {
    /// A running service as a part of a release.
    pub(crate) fn as_released(&self, service: &Service) -> ReleaseService {
        let spec = Spec {
            stopped: false,
            ..Spec::clone(&service.current.spec)
        };
        let stack = spec.stack.as_deref().unwrap_or_default();
        let record = self.stacks.get(stack);
        let newest = record.and_then(Stack::newest).map(|info| info.number);
        let known = self.release_service(stack, newest, &spec.name);

        ReleaseService {
            is_job: known.is_some_and(|known| known.is_job) || has_completed(self, service),
            ..ReleaseService::new(spec)
        }
    }
}

/// The value of `restarts` that replaces all tasks of `service`. With that of the previous version,
/// its remaining tasks would be up to date again.
pub fn next_restart(service: &Service) -> u32 {
    let counts = service.versions().map(|version| version.spec.restarts);
    counts.fold(0, u32::max).saturating_add(1)
}

fn change(name: &str, action: ServiceAction, effects: Vec<String>) -> ServiceChange {
    ServiceChange {
        name: name.to_owned(),
        action,
        effects,
        diff: Vec::new(),
    }
}

fn diff(old: &Spec, new: &Spec) -> Vec<String> {
    old.diff(&Spec {
        restarts: old.restarts,
        stopped: old.stopped,
        ..new.clone()
    })
}

fn check_request(fleet: &Fleet, stack: &str, services: &[ReleaseService]) -> Result<(), Refused> {
    if services.is_empty() {
        let message = "a release needs a service; to remove a stack, use `stack rm`";
        return refuse(Refusal::Invalid, message);
    }

    let mut earlier = BTreeSet::new();
    for service in services {
        let name = service.name();
        if service.spec.stack.as_deref() != Some(stack) {
            let message = format!("service {name} must have the stack {stack}");
            return refuse(Refusal::Invalid, message);
        }
        let mut dependencies = service.dependencies.iter();
        if let Some(link) = dependencies.find(|link| !earlier.contains(link.service.as_str())) {
            let needed = &link.service;
            let message = format!("service {name} depends on {needed}, which must come before it");
            return refuse(Refusal::Invalid, message);
        }
        if !earlier.insert(name) {
            return refuse(Refusal::Invalid, format!("service {name} appears twice"));
        }

        let existing = fleet.service(name).filter(|old| !old.removing);
        let owner = existing.map(|old| old.current.spec.stack.as_deref());
        if let Some(owner) = owner.filter(|owner| *owner != Some(stack)) {
            let owner = owner.map_or("no stack".to_owned(), |other| format!("stack {other}"));
            let message = format!(
                "service {name} exists, and belongs to {owner}: remove it, or use another name"
            );
            return refuse(Refusal::Conflict, message);
        }
    }
    Ok(())
}

/// A local volume that was enlarged since `earlier` keeps its size. Its files may need it.
fn keep_larger_sizes(fleet: &Fleet, earlier: &mut Spec) {
    let limited = earlier
        .volumes
        .iter_mut()
        .filter(|mount| mount.size_bytes > 0);
    for mount in limited {
        let volumes = fleet.view.volumes.values();
        let own = volumes.filter(|it| !it.is_replicated && mount.can_resolve_to(&it.name));
        mount.size_bytes = own.map(|it| it.size_bytes).fold(mount.size_bytes, u64::max);
    }
}

/// A volume stays shared while one of the `kept` services, which the file lacks, mounts it.
fn keep_sharing(new: &mut Spec, old: &Spec, kept: &[&Spec]) {
    for mount in &mut new.volumes {
        let shares_it = |spec: &Spec| {
            let mut mounts = spec.volumes.iter();
            mounts.any(|other| other.shared && other.volume == mount.volume)
        };
        mount.shared |= shares_it(old) && kept.iter().any(|spec| shares_it(spec));
    }
}

/// Keeps what a Compose file does not say, so that it is no reason for new tasks.
fn inherit(new: &mut Spec, old: &Spec) {
    if new.builtin.is_some() {
        return;
    }

    // Operators set these with `service update`.
    if new.image.is_none() {
        new.upstreams.clone_from(&old.upstreams);
        new.cluster_dns = old.cluster_dns;
    }
    if new.is_reachable() {
        new.traffic = old.traffic;
        new.feature.clone_from(&old.feature);
        new.slo = old.slo;
    }
    new.class = old.class;
    new.lease |= old.lease && !old.needs_lease();

    // The file decides on the order of an update, which may not allow a ramp.
    new.update.ramp.clone_from(&old.update.ramp);
    if new.update.ramp.is_some() && new.check().is_err() {
        new.update.ramp = None;
    }

    // These matter only for the first task, and depend on the machine that has read the file.
    new.placement.upcoming.clone_from(&old.placement.upcoming);
    for bind in &mut new.container.binds {
        let mut binds = old.container.binds.iter();
        let is_same =
            |known: &&Bind| known.source == bind.source && known.read_only == bind.read_only;
        if let Some(known) = binds.find(is_same) {
            bind.create = known.create;
        }
    }

    // Version 0.2 has put the files that seed a volume into the specification.
    for (position, archive) in old.container.archives.iter().enumerate() {
        let [before, after] = [old, new].map(|spec| spec.volume_for(archive).map(|it| &it.volume));
        let archives = &new.container.archives;
        let is_missing = archives.iter().all(|other| other.target != archive.target);
        if before.is_some() && before == after && is_missing {
            let position = position.min(archives.len());
            new.container.archives.insert(position, archive.clone());
        }
    }
}
