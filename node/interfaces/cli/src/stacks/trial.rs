//! `apply --trial`: tries a release on an isolated copy of its stack, which has the data of a new
//! restore point. Nothing here writes to the stack itself.

use crate::services::args::Logs;
use crate::services::{POLL_INTERVAL, logs, of, show, wait_until_ready};
use crate::stacks::apply::Run;
use crate::stacks::releases::{self, Goal};
use crate::stacks::seeds::{self, Seed};
use crate::stacks::{of_stack, restore, wait_until_discarded};
use crate::{Error, Exit, printable};
use api_types::Call;
use api_types::operations::{
    ApplyStack, CreateSecret, ListVolumes, RemoveStack, RestartService, RestoreStack, ShowStack,
};
use api_types::secrets::SecretRequest;
use api_types::stacks::{
    ApplyRequest, ReleaseSubmitted, RestoreSubmitted, StackInfo, StackRestoreRequest,
};
use client::remote::Remote;
use rt::Instant;
use service::isolation::{Isolated, Isolation};
use service::release::{ReleaseService, ServiceAction};
use service::restore::PointInfo;
use service::status::Phase;
use std::collections::BTreeSet;
use std::time::Duration;

/// For each step that copies data, and for releases, which also have a timeout of their own.
const STEP_TIMEOUT: Duration = Duration::from_hours(12);
/// Follows the name of a stack in that of its copy. No other copy may have it.
pub(super) const COPY_SUFFIX: &str = "-trial";
const LOG_LINES: u64 = 30;
const WITHOUT_TRIAL: &str = "nothing was changed; to deploy anyway, apply without --trial";

/// What the release would write to the stack itself.
pub(super) struct Release<'a> {
    pub(super) request: &'a ApplyRequest,
    pub(super) planned: &'a ReleaseSubmitted,
    pub(super) secrets: &'a [SecretRequest],
    pub(super) seeds: &'a [Seed],
}

struct Trial<'a> {
    run: &'a Run<'a>,
    release: Release<'a>,
    isolation: Isolation<'a>,
    /// The services of the release that run in the copy, with their original names.
    originals: Vec<ReleaseService>,
    isolated: Isolated,
    /// The volumes of `originals` whose files the copy lacks.
    empty_volumes: BTreeSet<String>,
}

/// An error unless the release has succeeded in the copy, and the copy is gone.
pub(super) async fn run(run: &Run<'_>, release: Release<'_>) -> Result<(), Error> {
    let stack = run.stack.name.as_str();
    if run.existing.is_empty() {
        let message = format!("stack {stack} has no services yet, so there is nothing to copy");
        return Err(Error::local(message, WITHOUT_TRIAL));
    }
    let mut changes = release.planned.changes.iter();
    if changes.all(|change| !is_change(change.action)) {
        return Ok(());
    }

    let copy = format!("{stack}{COPY_SUFFIX}");
    let isolation = Isolation::new(stack, &copy);
    let mut originals = without_completed_jobs(run, &release);
    let isolated = isolation.services(&originals);
    originals.retain(|service| !isolated.left_out.contains_key(service.name()));
    let mut trial = Trial {
        run,
        release,
        isolation,
        originals,
        isolated,
        empty_volumes: BTreeSet::new(),
    };

    trial.check_services()?;
    let before = newest_release(stack, run.remote).await?;
    let submitted = trial.create_copy().await?;
    let tried = Box::pin(trial.try_release(&submitted)).await;

    trial.check_own_copy(&submitted).await?;
    let removed = trial.remove_copy().await;
    if let (Err(_), Err(error)) = (&tried, &removed) {
        trial.note(&format!("stack {copy} is not removed: {error}"));
    }
    tried.and(removed)?;

    if newest_release(stack, run.remote).await? != before {
        let message = format!("stack {stack} has got another release during the trial");
        return Err(Error::local(
            message,
            "this one was not deployed: apply it again",
        ));
    }
    trial.report_success();
    Ok(())
}

/// Begins to remove the copy of an earlier trial of `stack`. Returns whether there is one.
pub(super) async fn remove_leftover(stack: &str, remote: &Remote) -> Result<bool, Error> {
    let copy = format!("{stack}{COPY_SUFFIX}");
    let Some(state) = find_stack(&copy, remote).await? else {
        return Ok(false);
    };
    if state.copy_of.as_deref() != Some(stack) {
        let message = format!("stack {copy} exists, and a trial needs that name");
        return Err(Error::local(message, WITHOUT_TRIAL));
    }

    if !state.is_discarded {
        remote.send(of_stack::<RemoveStack>(&copy)).await?;
    }
    Ok(true)
}

async fn newest_release(stack: &str, remote: &Remote) -> Result<Option<u64>, Error> {
    let state = find_stack(stack, remote).await?;
    Ok(state.and_then(|state| Some(state.releases.last()?.number)))
}

async fn find_stack(name: &str, remote: &Remote) -> Result<Option<StackInfo>, Error> {
    match remote.call(of_stack::<ShowStack>(name)).await {
        Err(error) if Exit::of(&error) == Exit::NotFound => Ok(None),
        shown => Ok(Some(shown?.0.stack)),
    }
}

fn is_change(action: ServiceAction) -> bool {
    !matches!(action, ServiceAction::Unchanged | ServiceAction::Kept)
}

/// The copy has the work of the jobs that have completed, but not the jobs. So it would run those
/// that the stack itself does not run again.
fn without_completed_jobs(run: &Run<'_>, release: &Release<'_>) -> Vec<ReleaseService> {
    let completed = run.existing.iter().filter(|service| {
        let has_completed = (1..=service.completed_tasks).contains(&service.desired_tasks);
        has_completed && !release.changes(&service.name)
    });
    let completed = BTreeSet::from_iter(completed.map(|service| service.name.as_str()));

    let mut services = release.request.services.clone();
    services.retain(|service| !completed.contains(service.name()));
    for service in &mut services {
        let links = &mut service.dependencies;
        links.retain(|link| !completed.contains(link.service.as_str()));
    }
    services
}

impl Release<'_> {
    fn changes(&self, service: &str) -> bool {
        let mut changes = self.planned.changes.iter();
        changes.any(|change| change.name == service && is_change(change.action))
    }
}

impl Trial<'_> {
    /// Refuses a release that changes a service which the copy cannot run. No release waits for a
    /// scheduled job, so neither does the trial.
    fn check_services(&self) -> Result<(), Error> {
        for service in &self.release.request.services {
            let name = service.name();
            if let Some(reason) = self.isolated.left_out.get(name)
                && self.release.changes(name)
                && service.spec.schedule.is_none()
            {
                let message = format!("the change to service {name} cannot be tried: {reason}");
                return Err(Error::local(message, WITHOUT_TRIAL));
            }
        }
        Ok(())
    }

    /// Finds the volumes that have files, but are empty in the copy. Refuses unless their services
    /// are unchanged, and only read them.
    async fn check_volumes(&mut self, point: &PointInfo) -> Result<(), Error> {
        let (listed, _) = self.run.remote.list(Call::<ListVolumes>::new()).await?;
        let with_files = listed.volumes.into_iter().filter(|it| it.copy.is_some());
        let mut names = BTreeSet::from_iter(with_files.map(|volume| volume.name));
        let lacking = point
            .lacks
            .iter()
            .filter_map(|it| it.strip_prefix("volume "));
        names.extend(lacking.map(str::to_owned));
        names.retain(|name| !point.volumes.contains(name));

        for name in names {
            for spec in self.originals.iter().map(|service| &service.spec) {
                let Some(mount) = spec.mount_of(&name, spec.replicas) else {
                    continue;
                };
                if !mount.read_only || self.release.changes(&spec.name) {
                    let message = format!(
                        "the release cannot be tried, because restore points lack volume {name}"
                    );
                    return Err(Error::local(message, WITHOUT_TRIAL));
                }
                self.empty_volumes.insert(name.clone());
            }
        }
        Ok(())
    }

    async fn create_copy(&mut self) -> Result<RestoreSubmitted, Error> {
        let Isolation { source, copy, .. } = self.isolation;
        let remote = self.run.remote;
        if remove_leftover(source, remote).await? {
            self.note(&format!("removing stack {copy} of an earlier trial"));
            wait_until_discarded(copy, self.run.deadline(), remote).await?;
        }

        self.note(&format!("taking a restore point of stack {source}"));
        let point = restore::take_point(source, false, STEP_TIMEOUT, remote).await?;
        let storage = restore::patient(remote);
        let call = |dry_run| {
            of_stack::<RestoreStack>(source).body(&StackRestoreRequest {
                point: Some(point.id),
                copy: Some(copy.to_owned()),
                dry_run,
                ..StackRestoreRequest::default()
            })
        };
        let (plan, _) = storage.call(call(true)).await?;
        self.check_volumes(&plan.point).await?;

        self.note(&format!("restoring point {} as stack {copy}", point.id));
        Ok(storage.call(call(false)).await?.0)
    }

    async fn try_release(&self, submitted: &RestoreSubmitted) -> Result<(), Error> {
        let Isolation { source, copy, .. } = self.isolation;
        let remote = self.run.remote;
        let context = self.run.context;

        let id = submitted.place.as_ref().map_or(0, |place| place.index.0);
        let restored = restore::wait(copy, id, self.step_deadline(), remote, context).await;
        let restored = restored.map_err(|error| match error {
            Error::Local { message, .. } => {
                let hint = format!(
                    "stack {source} is unchanged; if its backup is corrupt, run `seaworthy stack \
                     backup {source} --full`"
                );
                Error::local(message, hint)
            }
            other => other,
        })?;

        // The release may be what repairs the stack.
        let present = ReleaseSubmitted {
            release: restored.release,
            ..ReleaseSubmitted::default()
        };
        if self.wait(&present).await.is_err() {
            self.note("the present release does not start in the copy; trying the new one");
        }

        self.note(&format!("applying the release to stack {copy}"));
        let applied = self.apply().await?;
        let Err(error) = self.wait_until_healthy(&applied).await else {
            return Ok(());
        };

        let reason = self.show_failure().await;
        let reason = reason.unwrap_or_else(|| operator::backups::reason(&error));
        for line in self.left_out() {
            self.note(&format!("not in the copy: {line}"));
        }
        let message = format!("the trial has failed: {}", printable(&reason));
        Err(Error::local(
            message,
            format!("stack {source} is unchanged"),
        ))
    }

    async fn apply(&self) -> Result<ReleaseSubmitted, Error> {
        let isolation = self.isolation;
        let remote = self.run.remote;

        let specs = Vec::from_iter(self.isolated.services.iter().map(|it| it.spec.clone()));
        for seed in self.release.seeds {
            let mut seed = seed.clone();
            seed.volume = isolation.volume(&seed.volume);
            let is_mounted = |spec: &service::Spec| spec.uses_volume(&seed.volume, spec.replicas);
            if specs.iter().any(is_mounted) {
                Box::pin(seeds::upload(&seed, &specs, remote, self.run.context)).await?;
            }
        }

        let used = self.originals.iter().flat_map(|it| it.spec.secret_names());
        let mut copied_secrets = BTreeSet::from_iter(used.cloned());
        for secret in self.release.secrets {
            if copied_secrets.remove(&secret.name) {
                let secret = SecretRequest {
                    name: isolation.secret(&secret.name),
                    stack: Some(isolation.copy.to_owned()),
                    value: secret.value.clone(),
                };
                remote
                    .send(Call::<CreateSecret>::new().body(&secret))
                    .await?;
            }
        }

        let original = self.release.request;
        let inactive = original.inactive.iter().map(|name| isolation.name(name));
        let request = ApplyRequest {
            services: self.isolated.services.clone(),
            inactive: inactive.collect(),
            no_rollback: true,
            copied_secrets: copied_secrets.into_iter().collect(),
            ..original.clone()
        };
        let call = of_stack::<ApplyStack>(isolation.copy).body(&request);
        Ok(remote.call(call).await?.0)
    }

    /// A migration can also break the services that the release does not change.
    async fn wait_until_healthy(&self, applied: &ReleaseSubmitted) -> Result<(), Error> {
        self.wait(applied).await?;

        self.check_unchanged_services().await?;

        let deadline = self.run.deadline();
        for service in &self.isolated.services {
            wait_until_ready(service.name(), deadline, self.run.remote, self.run.context).await?;
        }
        Ok(())
    }

    /// Their tasks were healthy before the migration, and would take minutes to fail enough checks.
    /// A new task must pass one.
    async fn check_unchanged_services(&self) -> Result<(), Error> {
        for (original, service) in self.originals.iter().zip(&self.isolated.services) {
            let spec = &service.spec;
            let has_check = spec.health.is_some() && spec.replicas > 0 && !service.is_job;
            if has_check && !self.release.changes(original.name()) {
                self.note(&format!("restarting {} to check its health", spec.name));
                self.restart(&spec.name).await?;
            }
        }
        Ok(())
    }

    /// It does not wait for a rollback, whose tasks would fail in the same way.
    async fn restart(&self, name: &str) -> Result<(), Error> {
        let remote = self.run.remote;
        remote.call(of::<RestartService>(name)).await?;

        let deadline = self.run.deadline();
        loop {
            let service = show(name, remote).await?;
            let has_failed = matches!(
                service.rollout.phase,
                Phase::RollingBack | Phase::RolledBack
            );
            if has_failed || remote.clock.now() >= deadline {
                let message = format!("{name} is not healthy after the release");
                return Err(Error::local(message, ""));
            }
            if service.converged {
                return Ok(());
            }
            remote.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait(&self, release: &ReleaseSubmitted) -> Result<(), Error> {
        let copy = self.isolation.copy;
        let deadline = self.step_deadline();
        let Run {
            remote, context, ..
        } = self.run;
        releases::wait(copy, release, Goal::Ended, deadline, remote, context).await
    }

    /// Prints the last logs. Returns why the release has failed, if it has.
    async fn show_failure(&self) -> Option<String> {
        let copy = self.isolation.copy;
        let shown = self.run.remote.call(of_stack::<ShowStack>(copy)).await;
        let failure = shown.ok()?.0.stack.releases.pop()?.failure;

        let service = failure.as_ref().and_then(|failure| failure.service.clone());
        let options = Logs {
            is_stack: service.is_none(),
            name: service.unwrap_or_else(|| copy.to_owned()),
            tail: Some(LOG_LINES),
            all: true,
            ..Logs::default()
        };
        self.note(&format!("the last logs of {}:", options.name));
        let output = self.run.output;
        if let Err(error) = logs::run(&options, self.run.remote, output, self.run.context).await {
            self.note(&format!("the logs cannot be read: {error}"));
        }
        failure.map(|failure| failure.reason)
    }

    /// A later trial replaces the copy. Its results say nothing about this release.
    async fn check_own_copy(&self, submitted: &RestoreSubmitted) -> Result<(), Error> {
        let Isolation { source, copy, .. } = self.isolation;
        let id = submitted.place.as_ref().map(|place| place.index.0);
        let state = find_stack(copy, self.run.remote).await?;
        if state.and_then(|it| it.restore).map(|restore| restore.id) == id {
            return Ok(());
        }

        let message = format!("stack {copy} was removed, or a later trial has replaced it");
        Err(Error::local(
            message,
            format!("stack {source} is unchanged"),
        ))
    }

    async fn remove_copy(&self) -> Result<(), Error> {
        let copy = self.isolation.copy;
        self.note(&format!("removing stack {copy}"));
        self.run.remote.send(of_stack::<RemoveStack>(copy)).await?;
        wait_until_discarded(copy, self.run.deadline(), self.run.remote).await
    }

    fn report_success(&self) {
        let left_out = self.left_out();
        if left_out.is_empty() {
            return self.note("passed");
        }

        for line in left_out {
            self.note(&format!("NOT tried: {line}"));
        }
        self.note("the rest has passed");
    }

    /// One phrase for each service and volume that the copy lacks.
    fn left_out(&self) -> Vec<String> {
        let services = self.isolated.left_out.iter();
        let services = services.map(|(name, reason)| format!("service {name}, because {reason}"));

        let volumes = self.empty_volumes.iter();
        let volumes = volumes.map(|name| format!("the files of volume {}", printable(name)));
        services.chain(volumes).collect()
    }

    fn step_deadline(&self) -> Instant {
        self.run.remote.clock.now().plus(STEP_TIMEOUT)
    }

    fn note(&self, text: &str) {
        self.run.context.note(&format!("trial: {text}"));
    }
}
