//! `apply`: reads a Compose file, uploads what the cluster lacks, and submits a release.
//!
//! The cluster plans the release and carries it out. A dry run of it comes before the first upload
//! of files, so a release that would be refused changes nothing.

use crate::services::{
    check, explain, of, read_file, show, wait_until_converged, wait_until_ready, wait_until_removed,
};
use crate::stacks::args::ApplyStack;
use crate::stacks::build::StackImages;
use crate::stacks::releases::{self, Goal, Report};
use crate::stacks::{git, members, missing_dirs, of_stack, replication, secrets, seeds, trial};
use crate::{Context, Error, Exit, Output};
use api_types::operations::{ApplyStack as Submit, CreateSecret, PlanService, PutService};
use api_types::secrets::SecretRequest;
use api_types::services::ServiceInfo;
use api_types::stacks::{ApplyRequest, NewSecret, ReleaseSubmitted};
use api_types::{Call, changes, operations};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::Remote;
use compose::ORIGIN_LABEL;
use compose::project::{Project, Stack};
use futures::{StreamExt, TryStreamExt, stream};
use rt::Instant;
use service::Spec;
use service::release::{ServiceAction, ServiceChange};
use service::spec::Mode;

const UNKNOWN_PLACEMENT: &str = "task placement is not known in advance";

/// One run of the command.
pub(super) struct Run<'a> {
    options: &'a ApplyStack,
    pub(super) remote: &'a Remote,
    pub(super) context: &'a Context,
    pub(super) output: Output,
    /// Has no name if the file is the specification of one service.
    pub(super) stack: Stack,
    /// The services that the stack has now.
    pub(super) existing: Vec<ServiceInfo>,
    report: Report<'a>,
}

pub(crate) async fn run(
    options: &ApplyStack,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (stack, mut specs) = read(options, context)?;
    if let Some(replicas) = options.replicas {
        let replicated = specs.iter_mut().filter(|spec| spec.mode != Mode::Global);
        replicated.for_each(|spec| spec.replicas = replicas);
    }

    let mut run = Run {
        options,
        remote,
        context,
        output,
        report: Report::new(&stack.name, options.dry_run, output, context),
        stack,
        existing: Vec::new(),
    };
    let applied = match &mut specs[..] {
        [only] if run.stack.name.is_empty() => Box::pin(run.apply_service(only)).await,
        specs if options.trial => Box::pin(run.apply_with_trial(specs)).await,
        specs => Box::pin(run.apply_stack(specs)).await,
    };

    run.report.finish()?;
    applied.map(|()| Exit::Ok)
}

fn read(options: &ApplyStack, context: &Context) -> Result<(Stack, Vec<Spec>), Error> {
    let mut project = Project {
        is_stack: true,
        name: options.name.as_deref(),
        env_files: &options.env_file,
        profiles: &options.profile,
        ..context.project(options.ignore_unsupported)
    };
    let mut names = options.file.clone();
    if names.is_empty() {
        names = compose::default_files(&project);
    } else if let [name] = &names[..]
        && let Some(other) = compose::override_of(name, &project)
    {
        context.note(&format!(
            "note: with -f, {other} is not read, as in Compose: add -f {other}"
        ));
    }
    let Some((name, overrides)) = names.split_first() else {
        return Err(Error::usage(
            "this directory has no compose.yaml",
            "specify a file with -f",
        ));
    };
    project.overrides = overrides;
    let file = read_file(name, &project, context)?;
    let lists = [overrides, project.env_files, project.profiles];
    if file.stack.is_none() && (project.name.is_some() || lists.iter().any(|list| !list.is_empty()))
    {
        let message = format!("{name} is not a Compose file");
        return Err(Error::usage(
            message,
            "remove --name, --env-file, --profile and further files",
        ));
    }
    for (at, spec) in file.specs.iter().enumerate() {
        check(spec, Some(name))?;
        for other in &file.specs[..at] {
            if let Some(port) = spec.port_conflict(other) {
                let message = format!("{} and {} both use port {port}", other.name, spec.name);
                return Err(Error::usage(message, "publish different ports"));
            }
        }
    }
    let (stack, mut specs) = (file.stack.unwrap_or_default(), file.specs);
    if let Some(path) = &stack.origin {
        for spec in &mut specs {
            spec.labels.insert(ORIGIN_LABEL.to_owned(), path.clone());
        }
    }
    Ok((stack, specs))
}

impl Run<'_> {
    /// A cancelled CI job must not leave a copy of the stack running.
    async fn apply_with_trial(&mut self, specs: &mut [Spec]) -> Result<(), Error> {
        let interrupted = self.context.interrupted();
        tokio::select! {
            biased; // A command that has ended was not interrupted.
            applied = Box::pin(self.apply_stack(specs)) => return applied,
            () = interrupted => {}
        }

        let stack = &self.stack.name;
        trial::remove_leftover(stack, self.remote).await?;
        let hint =
            format!("a release that was submitted goes on: `seaworthy stack history {stack}`");
        Err(Error::local("interrupted", hint))
    }

    async fn apply_stack(&mut self, specs: &mut [Spec]) -> Result<(), Error> {
        self.existing = members(&self.stack.name, self.remote).await?;
        self.existing
            .retain(|service| !service.removing && service.spec.one_off.is_none());
        self.check(specs).await?;
        let seeds = seeds::plan(&self.stack, self.remote, self.context).await?;

        self.complete(specs).await?;
        missing_dirs::keep_copies(&self.stack, &self.existing, specs);
        let secrets = secrets::resolve(&self.stack, specs, self.remote).await?;
        let request = self.request(specs);
        let planned = self.check_release(&request, &secrets).await?;

        if self.options.trial {
            let release = trial::Release {
                request: &request,
                planned: &planned,
                secrets: &secrets,
                seeds: &seeds,
            };
            Box::pin(trial::run(self, release)).await?;
        }

        Box::pin(self.convert_volumes(specs)).await?;
        for seed in &seeds {
            if !self.options.dry_run {
                Box::pin(seeds::upload(seed, specs, self.remote, self.context)).await?;
            }
            let action = format!("seeded from {}", seed.dir.source);
            self.report.object("volume", &seed.volume, &action);
        }
        for secret in &secrets {
            if !self.options.dry_run {
                let call = Call::<CreateSecret>::new().body(secret);
                self.remote.send(call).await?;
            }
            self.report.object("secret", &secret.name, "created");
        }

        if self.options.dry_run {
            Box::pin(self.report_plan(&planned, specs, &secrets)).await;
            return Ok(());
        }

        let call = of_stack::<Submit>(&self.stack.name).body(&request);
        let (submitted, _) = self.remote.call(call).await?;
        self.report.release(&submitted);
        self.wait(&submitted, specs).await
    }

    /// Applies the specification of one service, which belongs to no release.
    async fn apply_service(&mut self, spec: &mut Spec) -> Result<(), Error> {
        if self.options.trial {
            let message = "only a stack can be tried, and this file has a single service";
            return Err(Error::usage(
                message,
                "remove --trial, or use a Compose file",
            ));
        }

        let specs = std::slice::from_mut(spec);
        self.check(specs).await?;
        self.images().resolve(specs).await?;

        let old = match show(&spec.name, self.remote).await {
            Ok(old) if old.removing => {
                wait_until_removed(&old.name, self.deadline(), self.remote).await?;
                None
            }
            Err(error) if Exit::of(&error) == Exit::NotFound => None,
            old => Some(old?.spec),
        };
        let (action, diff) = match old.map(|old| old.diff(&spec.clone().replacing(&old))) {
            None => (ServiceAction::Created, Vec::new()),
            Some(diff) if diff.is_empty() => (ServiceAction::Unchanged, diff),
            Some(diff) => (ServiceAction::Updated, diff),
        };
        let change = ServiceChange {
            name: spec.name.clone(),
            action,
            effects: Vec::new(),
            diff,
        };

        if self.options.dry_run {
            let changes = vec![changes::Change::PutService {
                spec: Box::new(spec.clone()),
            }];
            let request = changes::ChangesRequest { changes };
            let call = Call::<operations::CheckChanges>::new().body(&request);
            self.remote.send(call).await?;

            self.report.service(&change);
            self.report_placement(spec).await;
            return Ok(());
        }

        let call = of::<PutService>(&spec.name).body(spec);
        let version = self.remote.call(call).await?.0.version;
        self.report.service(&change);
        if self.options.wait.wait {
            let deadline = self.deadline();
            wait_until_converged(&spec.name, version, deadline, self.remote, self.context).await?;
        }
        Ok(())
    }

    /// Sets what the file leaves open: replication, images, and which services belong together.
    async fn complete(&self, specs: &mut [Spec]) -> Result<(), Error> {
        let flag = self.options.replicate_volumes;
        if flag.unwrap_or(replication::was_chosen(&self.stack, specs, &self.existing)) {
            let own = Vec::from_iter(self.existing.iter().map(|service| service.name.clone()));
            let foreign = replication::foreign_volumes(&self.stack, &own, self.remote).await?;
            // The volumes of images follow the label that this sets.
            self.stack.replicate_volumes(specs, &foreign);
            replication::warn_about_exceptions(&self.stack, specs, self.context);
        }
        Box::pin(self.images().resolve(specs)).await?;

        // Only now are all volumes known, and they decide which services are peers.
        self.stack.link(specs);
        for spec in specs {
            spec.update.start_first_on_shutdown =
                self.stack.without_update_order.contains(&spec.name);
        }
        Ok(())
    }

    fn images(&self) -> StackImages<'_> {
        StackImages {
            options: self.options,
            stack: &self.stack,
            existing: &self.existing,
            remote: self.remote,
            context: self.context,
        }
    }

    fn request(&self, specs: &[Spec]) -> ApplyRequest {
        let options = self.options;
        let timeout_ms = u64::try_from(options.release_timeout.as_millis()).unwrap_or(u64::MAX);
        ApplyRequest {
            services: self.stack.release(specs),
            remove_orphans: options.remove_orphans,
            switch_mounts: options.switch_mounts,
            inactive: self.stack.inactive.clone(),
            no_rollback: options.no_rollback,
            no_restore_point: options.no_restore_point,
            release_timeout_ms: Some(timeout_ms),
            commit: git::commit(options.file.first(), self.context),
            ..ApplyRequest::default()
        }
    }

    /// Fails if the cluster would refuse the release, or any of the secrets that come before it.
    async fn check_release(
        &self,
        request: &ApplyRequest,
        secrets: &[SecretRequest],
    ) -> Result<ReleaseSubmitted, Error> {
        let new_secrets = secrets.iter().map(|secret| NewSecret {
            name: secret.name.clone(),
            bytes: STANDARD
                .decode(&secret.value)
                .map_or(0, |value| value.len()),
        });
        let dry_run = ApplyRequest {
            dry_run: true,
            new_secrets: new_secrets.collect(),
            ..request.clone()
        };

        let call = of_stack::<Submit>(&self.stack.name).body(&dry_run);
        Ok(self.remote.call(call).await?.0)
    }

    async fn convert_volumes(&mut self, specs: &[Spec]) -> Result<(), Error> {
        let flag = self.options.replicate_volumes;
        let conversions = replication::plan(&self.stack, specs, flag, self.remote).await?;
        if !self.options.dry_run {
            replication::convert(&conversions, self.remote, self.context).await?;
        }
        for conversion in conversions {
            self.report
                .object("volume", &conversion.volume, conversion.action());
        }
        Ok(())
    }

    async fn report_plan(
        &mut self,
        planned: &ReleaseSubmitted,
        specs: &[Spec],
        secrets: &[SecretRequest],
    ) {
        let mut changes = planned.changes.iter();
        let removes = changes.any(|change| change.action == ServiceAction::Removed);

        self.report.adoptions(planned);
        for change in &planned.changes {
            self.report.service(change);
            let is_written = matches!(
                change.action,
                ServiceAction::Created | ServiceAction::Updated
            );
            let spec = specs.iter().find(|spec| spec.name == change.name);
            let Some(spec) = spec.filter(|_| is_written) else {
                continue;
            };

            // No task can be placed before its secrets exist, or while a removed one has its ports.
            if removes || secrets.iter().any(|secret| spec.uses_secret(&secret.name)) {
                self.report.detail(UNKNOWN_PLACEMENT);
            } else {
                self.report_placement(spec).await;
            }
        }
    }

    /// Adds the scheduler's plan to the change that was reported last. The cluster plans against
    /// its current state, without the other changes, so it may reject a valid specification.
    async fn report_placement(&mut self, spec: &Spec) {
        let call = Call::<PlanService>::new().body(spec);
        let Ok((plan, json)) = self.remote.call(call).await else {
            return self.report.detail(UNKNOWN_PLACEMENT);
        };

        let rollout = if plan.rollout { "rollout: " } else { "" };
        self.report.placement(json);
        self.report
            .detail(&format!("{rollout}{}", explain::placement_text(&plan)));
    }

    async fn wait(&self, submitted: &ReleaseSubmitted, specs: &[Spec]) -> Result<(), Error> {
        let remote = self.remote;
        let context = self.context;
        let deadline = self.deadline();
        let goal = Goal::of(&self.options.wait);
        releases::wait(&self.stack.name, submitted, goal, deadline, remote, context).await?;
        if goal != Goal::Ended {
            return Ok(());
        }

        // The release has watched only what it changed, and neither ports nor certificates.
        let mut waits = Vec::new();
        for spec in specs {
            waits.push(wait_until_ready(&spec.name, deadline, remote, context));
        }
        let waits = stream::iter(waits).buffered(releases::WATCHED_MAX);
        waits.try_collect().await
    }

    pub(super) fn deadline(&self) -> Instant {
        self.remote.clock.now().plus(self.options.wait.wait_timeout)
    }
}
