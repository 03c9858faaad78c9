//! `apply`: makes the services of a stack match its Compose file.
//!
//! It plans all writes, and lets the cluster check them before it makes the first one. It is not a
//! transaction: it writes each service only if nobody has changed it meanwhile, and removes
//! services last. Repeating it finishes an interrupted run.

use crate::services::reasons::{self, Reasons};
use crate::services::{
    POLL_INTERVAL, check, check_job, explain, failed_task, has_exited, of, read_file, show,
    wait_until_converged, wait_until_removed,
};
use crate::stacks::args::ApplyStack;
use crate::stacks::build::StackImages;
use crate::stacks::successor::{check_project_dirs, is_in_the_way, keep_settings_without_keys};
use crate::stacks::{
    remove_service, replication, secrets as stack_secrets, services_with_prefix, unchanged,
};
use crate::{Context, Error, Exit, Output};
use api_types::Call;
use api_types::changes::{Change, ChangesRequest};
use api_types::operations::{
    CheckChanges, CreateSecret, CreateService, ListServices, PlanService, PutService,
    RestartService, ShowSecret, ShowVolume,
};
use api_types::params::{IF_MATCH, SECRET, VOLUME};
use api_types::secrets::SecretRequest;
use api_types::services::ServiceInfo;
use api_types::volumes::VolumeInfo;
use base::error::{self, Code};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::Remote;
use compose::project::{Condition, Dependency, Project, Stack};
use futures::{StreamExt, TryStreamExt, stream};
use rt::Instant;
use serde_json::{Value, json};
use service::Spec;
use service::spec::Mode;
use service::status::Phase;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The label with [`Stack::origin`].
const ORIGIN_LABEL: &str = "seaworthy.compose-file";
/// Services that `--wait` watches at the same time.
const WATCHED_MAX: usize = 16;
/// A dependency is polled more often at first: most start at once, and delays add up in a chain.
const EAGER_POLL_INTERVAL: Duration = Duration::from_millis(40);
const EAGER_PERIOD: Duration = Duration::from_secs(1);

/// One run of the command.
struct Run<'a> {
    options: &'a ApplyStack,
    remote: &'a Remote,
    context: &'a Context,
    output: Output,
    deadline: Instant,
    /// Has no name if the file is the specification of one service.
    stack: Stack,
    /// The services of the file that exist.
    existing: Vec<ServiceInfo>,
    /// Services of the stack that are not in the file.
    surplus: Vec<ServiceInfo>,
    /// The version that each service has got, or kept.
    versions: BTreeMap<String, u64>,
    /// For the output as JSON.
    changes: Vec<Value>,
}

/// What happens to one service. A [`ServiceInfo`] is the service as it was read at the start.
enum Step<'a> {
    Create(&'a Spec),
    Update(ServiceInfo, &'a Spec),
    Restart(ServiceInfo),
    Keep(ServiceInfo),
    Remove(ServiceInfo),
}

impl Step<'_> {
    /// The write that this step makes, if any.
    fn change(&self) -> Option<Change> {
        match self {
            Step::Create(spec) | Step::Update(_, spec) => Some(Change::PutService {
                spec: Box::new(Spec::clone(spec)),
            }),
            Step::Restart(old) => Some(Change::RestartService {
                name: old.name.clone(),
            }),
            Step::Remove(old) if !old.removing => Some(Change::RemoveService {
                name: old.name.clone(),
            }),
            Step::Remove(_) | Step::Keep(_) => None,
        }
    }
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
        deadline: remote.clock.now().plus(options.wait_timeout),
        stack,
        existing: Vec::new(),
        surplus: Vec::new(),
        versions: BTreeMap::new(),
        changes: Vec::new(),
    };
    let applied = run.apply(&mut specs).await;
    if output == Output::Json {
        let json =
            json!({ "stack": run.stack.name, "dry_run": options.dry_run, "changes": run.changes });
        context.out(&format!("{json:#}\n"))?;
    }
    if applied.is_err() && !options.dry_run && !run.changes.is_empty() {
        context.err("note: the changes made so far were kept; run the command again to continue\n");
    }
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
    async fn apply(&mut self, specs: &mut [Spec]) -> Result<(), Error> {
        self.load(specs).await?;
        self.check_origin()?;
        Box::pin(self.warn_about_duplicates(specs)).await;
        self.check_volumes(specs).await?;
        self.check_network_volumes(specs).await?;
        self.check_external(specs).await?;
        let flag = self.options.replicate_volumes;
        if flag.unwrap_or(replication::was_chosen(
            &self.stack,
            &self.existing,
            &self.surplus,
        )) {
            let own = self.existing.iter().chain(&self.surplus);
            let own = Vec::from_iter(own.map(|service| service.name.clone()));
            let foreign = replication::foreign_volumes(&self.stack, &own, self.remote).await?;
            // The volumes of images follow the label that this sets.
            self.stack.replicate_volumes(specs, &foreign);
            replication::warn_about_exceptions(&self.stack, specs, self.context);
        }
        let images = StackImages {
            options: self.options,
            stack: &self.stack,
            existing: &self.existing,
            remote: self.remote,
            context: self.context,
        };
        Box::pin(images.resolve(specs)).await?;
        // Only now are all volumes known, and they decide which services are peers.
        self.link(specs);
        if !self.stack.builds.is_empty() {
            self.deadline = self.remote.clock.now().plus(self.options.wait_timeout);
        }
        let secrets = stack_secrets::resolve(&self.stack, specs, self.remote).await?;
        let steps = self.plan(specs).await?;
        self.check(&secrets, &steps).await?;
        Box::pin(self.convert_volumes(specs)).await?;
        for secret in secrets {
            if !self.options.dry_run {
                self.remote
                    .send(Call::<CreateSecret>::new().body(&secret))
                    .await?;
            }
            self.report("secret", &secret.name, "created", "");
        }
        let removed = Vec::from_iter(self.surplus.iter().map(|service| service.name.clone()));
        for step in &steps {
            self.execute(step).await?;
        }
        if self.options.wait {
            self.wait(specs, &removed).await?;
        }
        if !self.options.dry_run && !self.stack.name.is_empty() {
            for name in stack_secrets::remove_unused(&self.stack.name, self.remote).await? {
                self.report("secret", &name, "removed", "");
            }
        }
        Ok(())
    }

    async fn convert_volumes(&mut self, specs: &[Spec]) -> Result<(), Error> {
        let flag = self.options.replicate_volumes;
        let conversions = replication::plan(&self.stack, specs, flag, self.remote).await?;
        if !self.options.dry_run && !conversions.is_empty() {
            replication::convert(&conversions, self.remote, self.context).await?;
            self.deadline = self.remote.clock.now().plus(self.options.wait_timeout);
        }
        for conversion in conversions {
            self.report("volume", &conversion.volume, conversion.action(), "");
        }
        Ok(())
    }

    /// Sets the fields that depend on the other services of the stack.
    fn link(&self, specs: &mut [Spec]) {
        if self.stack.name.is_empty() {
            return;
        }

        self.stack.link(specs);
        for spec in specs {
            // It has been placed, so a change to a later service is no reason to update it.
            if let Some(old) = self.existing.iter().find(|old| old.name == spec.name)
                && spec.builtin.is_none()
            {
                spec.placement
                    .upcoming
                    .clone_from(&old.spec.placement.upcoming);
            }
            spec.update.start_first_on_shutdown =
                self.stack.without_update_order.contains(&spec.name);
        }
    }

    /// Reads the services that exist. One of another owner is never replaced.
    async fn load(&mut self, specs: &mut [Spec]) -> Result<(), Error> {
        let prefix = match &*specs {
            [only] if self.stack.name.is_empty() => only.name.clone(),
            _ => format!("{}-", self.stack.name),
        };
        for old in services_with_prefix(prefix, self.remote).await? {
            match specs.iter_mut().find(|spec| spec.name == old.name) {
                Some(_) if old.removing => {
                    wait_until_removed(&old.name, self.deadline, self.remote).await?
                }
                Some(spec) if spec.stack != old.spec.stack => {
                    let owner = old
                        .spec
                        .stack
                        .map_or("no stack".to_owned(), |name| format!("stack {name}"));
                    let message = format!("service {} exists, and belongs to {owner}", old.name);
                    let error = error::Error::new(Code::Conflict, message);
                    return Err(error.hint("remove it, or use another name").into());
                }
                Some(spec) => {
                    check_project_dirs(&old.spec, spec)?;
                    *spec = spec.clone().replacing(&old.spec);
                    if !self.stack.name.is_empty() {
                        keep_settings_without_keys(spec, &old.spec);
                    }
                    self.existing.push(old);
                }
                None if old.spec.stack.as_ref() == Some(&self.stack.name)
                    && self.stack.inactive.contains(&old.name) =>
                {
                    self.context.note(&format!(
                        "note: {} is left unchanged: its profile is not enabled",
                        old.name
                    ));
                    self.existing.push(old);
                }
                None if old.spec.stack.as_ref() == Some(&self.stack.name) => self.surplus.push(old),
                None => {}
            }
        }
        Ok(())
    }

    /// The name of a directory, such as `app`, is too little evidence to replace services.
    fn check_origin(&self) -> Result<(), Error> {
        let Stack { name, origin, .. } = &self.stack;
        let mut own = self.existing.iter().chain(&self.surplus);
        if origin.is_none()
            || own.all(|old| old.removing || old.spec.labels.get(ORIGIN_LABEL) == origin.as_ref())
        {
            return Ok(());
        }
        Err(Error::usage(
            format!(
                "stack {name} exists, and may be another project: it was applied from another path, or by name"
            ),
            format!(
                "to change it, use --name {name} or write `name: {name}` in the file; otherwise use another name"
            ),
        ))
    }

    /// `service create`, and `service apply` of 0.1, create the services of a Compose file without
    /// a stack: `db` instead of `shop-db`. A new stack from the same file runs them a second time.
    /// The names may also be equal by chance, so this is only a warning.
    async fn warn_about_duplicates(&self, specs: &[Spec]) {
        if self.stack.name.is_empty() || !self.existing.is_empty() || !self.surplus.is_empty() {
            return;
        }
        // An API key may be limited to the names of its stack.
        let Ok((all, _)) = self.remote.list(Call::<ListServices>::new()).await else {
            return;
        };
        for old in &all.services {
            let (name, new) = (&old.name, format!("{}-{}", self.stack.name, old.name));
            let is_standalone = old.spec.stack.is_none() && !old.removing;
            if is_standalone && specs.iter().any(|spec| spec.name == new) {
                self.context.note(&format!(
                    "warning: service {name} exists outside any stack, and {new} does not replace \
                     it; if both come from this file, move its data and run `seaworthy service rm \
                     {name}`"
                ));
            }
        }
    }

    /// Refuses to begin using the volume of other services by chance: `b-data` of the stack `a` has
    /// the same name as `data` of the stack `a-b`.
    async fn check_volumes(&self, specs: &[Spec]) -> Result<(), Error> {
        let mounts = specs
            .iter()
            .filter(|spec| spec.stack.is_some())
            .flat_map(|spec| spec.volumes_of(1));
        let mut names: BTreeSet<String> = mounts.map(|mount| mount.volume).collect();
        names.retain(|name| {
            let mut own = self.existing.iter().chain(&self.surplus);
            !self.stack.external_volumes.contains_key(name)
                && !own.any(|old| old.spec.uses_volume(name, u32::MAX))
        });
        for name in names {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name.clone());
            let volume = match self.remote.call(call).await {
                Err(error) if Exit::of(&error) == Exit::NotFound => continue,
                answer => answer?.0.volume,
            };
            if let Some(owner) = other_owner(&volume, &self.stack.name) {
                let error = error::Error::new(Code::Conflict, format!("volume {name} {owner}"));
                return Err(error
                    .hint("rename it, or share it with `external: true`")
                    .into());
            }
        }
        Ok(())
    }

    /// Refuses to turn a volume with files into a network volume: its tasks would start without
    /// them, and backups would go on copying the old ones under that name.
    async fn check_network_volumes(&self, specs: &[Spec]) -> Result<(), Error> {
        for spec in specs {
            for network in &spec.container.network_volumes {
                let name = &network.name;
                let call = Call::<ShowVolume>::new().with(&VOLUME, name.clone());
                let volume = match self.remote.call(call).await {
                    Err(Error::Remote(error))
                        if matches!(error.code, Code::NotFound | Code::Forbidden) =>
                    {
                        continue;
                    }
                    response => response?.0.volume,
                };
                if volume.copy.is_some() {
                    let message = format!("a network volume would hide the files of volume {name}");
                    let hint = "copy them to the server with `volume export`, and give the network \
                                volume another `name`";
                    return Err(error::Error::new(Code::Conflict, message).hint(hint).into());
                }
            }
        }
        Ok(())
    }

    /// Checks that the volumes and secrets exist that the file does not define.
    async fn check_external(&self, specs: &[Spec]) -> Result<(), Error> {
        for (name, location) in &self.stack.external_volumes {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name.clone());
            let found = self.remote.send(call).await;
            if found
                .as_ref()
                .is_err_and(|error| error.code == Code::NotFound)
            {
                let message = format!("{location}: the external volume {name} does not exist");
                let hint = format!("run `seaworthy volume create {name}`, or remove `external`");
                return Err(error::Error::new(Code::NotFound, message).hint(hint).into());
            }
            found?;
        }
        let mut secrets: BTreeSet<&String> = specs.iter().flat_map(Spec::secret_names).collect();
        secrets.retain(|name| !self.stack.uploads.contains_key(*name));
        for name in secrets {
            let call = Call::<ShowSecret>::new().with(&SECRET, name.clone());
            match self.remote.send(call).await {
                // Using a secret needs no permission to list it.
                Err(error) if error.code != Code::Forbidden => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Decides what happens to each service, and in which order.
    async fn plan<'s>(&self, specs: &'s [Spec]) -> Result<Vec<Step<'s>>, Error> {
        let (mut steps, mut surplus) = (Vec::new(), self.surplus.clone());
        for spec in specs {
            let in_the_way = surplus.extract_if(.., |old| is_in_the_way(&old.spec, spec));
            steps.extend(in_the_way.map(Step::Remove));
            let old = self.existing.iter().find(|old| old.name == spec.name);
            let step = match old.cloned() {
                None => Step::Create(spec),
                Some(old) if old.spec != *spec => Step::Update(old, spec),
                Some(old) if self.follows_change(&old.name, &steps) => Step::Restart(old),
                Some(old) if self.is_failed_dependency(&old).await? => Step::Restart(old),
                Some(old) => Step::Keep(old),
            };
            steps.push(step);
        }
        steps.extend(surplus.into_iter().map(Step::Remove));
        Ok(steps)
    }

    /// Fails if the cluster would refuse any of the writes.
    async fn check(&self, secrets: &[SecretRequest], steps: &[Step<'_>]) -> Result<(), Error> {
        let secrets = secrets.iter().map(|secret| Change::CreateSecret {
            name: secret.name.clone(),
            stack: secret.stack.clone(),
            bytes: STANDARD
                .decode(&secret.value)
                .map_or(0, |value| value.len()),
        });
        let changes = Vec::from_iter(secrets.chain(steps.iter().filter_map(Step::change)));
        if changes.is_empty() {
            return Ok(());
        }
        let call = Call::<CheckChanges>::new().body(&ChangesRequest { changes });
        self.remote.send(call).await?;
        Ok(())
    }

    async fn execute(&mut self, step: &Step<'_>) -> Result<(), Error> {
        let (name, action) = match step {
            Step::Create(spec) => (&spec.name, "created"),
            Step::Update(old, _) => (&old.name, "updated"),
            Step::Restart(old) => (&old.name, "restarted"),
            Step::Keep(old) => (&old.name, "unchanged"),
            Step::Remove(old) => (&old.name, "removed"),
        };
        let mut diff = String::new();
        if !self.options.dry_run {
            self.write(name, step).await?;
        } else if let Step::Update(old, spec) = step {
            diff = explain::diff(&old.spec, spec);
        }
        self.report("service", name, action, &diff);
        if self.options.dry_run
            && let Step::Create(spec) | Step::Update(_, spec) = step
        {
            Box::pin(self.report_placement(spec)).await;
        }
        Ok(())
    }

    /// Adds the scheduler's plan to the change that was reported last. The cluster plans against
    /// its current state, without the earlier steps, so it may reject a valid specification.
    async fn report_placement(&mut self, spec: &Spec) {
        // No task can be placed before its secrets exist, or while a removed one has its ports.
        let needs_earlier_step = self.changes.iter().any(|change| {
            let is_used = || spec.secret_names().any(|name| change["name"] == **name);
            change["kind"] == "secret" && is_used()
                || change["kind"] == "service" && change["action"] == "removed"
        });
        let plan = if needs_earlier_step {
            None
        } else {
            let call = Call::<PlanService>::new().body(spec);
            self.remote.call(call).await.ok()
        };
        let text = match plan {
            Some((plan, json)) => {
                if let Some(change) = self.changes.last_mut() {
                    change["plan"] = json;
                }
                let rollout = if plan.rollout { "rollout: " } else { "" };
                format!("{rollout}{}", explain::placement_text(&plan))
            }
            None => "task placement is not known in advance".to_owned(),
        };
        if self.output == Output::Table {
            for line in text.lines() {
                drop(self.context.out(&format!("  {line}\n")));
            }
        }
    }

    async fn write(&mut self, name: &str, step: &Step<'_>) -> Result<(), Error> {
        if !matches!(step, Step::Keep(_) | Step::Remove(_)) {
            self.wait_for_dependencies(name).await?;
        }
        let version = match step {
            Step::Create(spec) => {
                let call = Call::<CreateService>::new().body(spec);
                self.remote.call(call).await?.0.version
            }
            Step::Update(old, spec) => {
                let call = of::<PutService>(name).with(&IF_MATCH, unchanged(old));
                self.remote.call(call.body(spec)).await?.0.version
            }
            Step::Restart(_) => {
                let call = of::<RestartService>(name);
                self.remote.call(call).await?.0.version
            }
            Step::Keep(old) => old.version,
            Step::Remove(old) => return remove_service(old, self.remote).await,
        };
        self.versions.insert(name.to_owned(), version);
        Ok(())
    }

    /// Whether `earlier` changes a service on which `name` depends with `restart: true`.
    fn follows_change(&self, name: &str, earlier: &[Step<'_>]) -> bool {
        self.stack.dependencies.iter().any(|dependency| {
            let changes_it = |step: &Step<'_>| match step {
                Step::Update(old, _) | Step::Restart(old) => old.name == dependency.needs,
                _ => false,
            };
            dependency.restarts && dependency.service == name && earlier.iter().any(changes_it)
        })
    }

    /// Whether `job` has failed, and another service needs its success.
    async fn is_failed_dependency(&self, job: &ServiceInfo) -> Result<bool, Error> {
        let mut all = self.stack.dependencies.iter();
        let is_needed = all.any(|dependency| {
            dependency.needs == job.name && dependency.condition == Condition::Completed
        });
        Ok(is_needed && failed_task(job, self.remote).await?.is_some())
    }

    async fn wait_for_dependencies(&self, name: &str) -> Result<(), Error> {
        for dependency in &self.stack.dependencies {
            if dependency.service == name {
                match self.wait_for(dependency).await {
                    Err(_) if !dependency.is_required => self.context.note(&format!(
                        "note: {name} continues without {}, which is not required",
                        dependency.needs
                    )),
                    waited => waited?,
                }
            }
        }
        Ok(())
    }

    async fn wait_for(&self, dependency: &Dependency) -> Result<(), Error> {
        let Dependency {
            service,
            needs,
            condition,
            ..
        } = dependency;
        let (mut is_reported, mut reasons) = (false, Reasons::default());
        let eager_until = self.remote.clock.now().plus(EAGER_PERIOD);
        loop {
            let now = show(needs, self.remote).await?;
            let is_starting =
                now.rollout.phase == Phase::None && now.tasks_by_state.contains_key("starting");
            let (goal, is_met) = match condition {
                Condition::Started => (
                    "started",
                    now.converged || now.updated_tasks > 0 || is_starting,
                ),
                Condition::Healthy => ("become healthy", now.converged),
                Condition::Completed => ("completed", now.converged && now.running_tasks == 0),
            };
            let why = match now.rollout.phase {
                Phase::Paused => {
                    check_job(&now, self.remote).await?;
                    "its rollout is paused"
                }
                Phase::RollingBack | Phase::RolledBack
                    if self.versions.get(needs) != Some(&now.version) =>
                {
                    "it was rolled back"
                }
                _ if is_met && *condition == Condition::Healthy && has_exited(&now) => {
                    check_job(&now, self.remote).await?;
                    "it has exited"
                }
                _ if is_met => return check_job(&now, self.remote).await,
                _ if self.remote.clock.now() >= self.deadline => "timeout",
                _ => {
                    if !std::mem::replace(&mut is_reported, true) {
                        self.context
                            .err(&format!("{service} is waiting until {needs} has {goal}\n"));
                    }
                    if self.remote.clock.now() < eager_until {
                        self.remote.clock.sleep(EAGER_POLL_INTERVAL).await;
                    } else {
                        reasons.poll(needs, self.remote, self.context).await;
                        self.remote.clock.sleep(POLL_INTERVAL).await;
                    }
                    continue;
                }
            };
            let reason = reasons::for_error(needs, self.remote).await;
            let message =
                format!("{service} was not applied, because {needs} has not {goal}: {why}{reason}");
            let hint = format!("for the reason run: seaworthy service explain {needs}");
            return Err(Error::local(message, hint));
        }
    }

    async fn wait(&self, specs: &[Spec], removed: &[String]) -> Result<(), Error> {
        let mut waits = Vec::new();
        for (name, version) in &self.versions {
            waits.push(wait_until_converged(
                name,
                *version,
                self.deadline,
                self.remote,
                self.context,
            ));
        }
        stream::iter(waits)
            .buffered(WATCHED_MAX)
            .try_collect::<()>()
            .await?;
        for spec in specs
            .iter()
            .filter(|spec| !spec.container.archives.is_empty())
        {
            reasons::print_warnings(&spec.name, self.remote, self.context).await;
        }
        for name in removed {
            wait_until_removed(name, self.deadline, self.remote).await?;
        }
        Ok(())
    }

    fn report(&mut self, kind: &str, name: &str, action: &str, diff: &str) {
        let lines = Vec::from_iter(diff.lines());
        self.changes
            .push(json!({ "kind": kind, "name": name, "action": action, "diff": lines }));
        let would = if self.options.dry_run {
            "would be "
        } else {
            ""
        };
        if self.output == Output::Table {
            // A closed output (`| head`) must not leave the stack half applied.
            drop(
                self.context
                    .out(&format!("{kind} {name} {would}{action}\n{diff}")),
            );
        }
    }
}

/// Why `stack` must not begin to use `volume`, unless its file calls it external.
fn other_owner(volume: &VolumeInfo, stack: &str) -> Option<String> {
    if !volume.services.is_empty() {
        return Some(format!("is used by {}", volume.services.join(", ")));
    }
    let owner = volume.stack.as_ref().filter(|owner| *owner != stack)?;
    Some(format!("has the files of stack {owner}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_does_not_get_the_volume_that_another_one_has_left() {
        let left = |name: &str| VolumeInfo {
            name: name.to_owned(),
            stack: Some("shop".to_owned()),
            ..VolumeInfo::default()
        };
        assert!(other_owner(&left("shop-test-data"), "shop-test").is_some());
        assert_eq!(other_owner(&left("shop-test-data"), "shop"), None);
        assert!(other_owner(&left("named"), "shop-test").is_some());
    }
}
