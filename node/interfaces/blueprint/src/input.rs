//! The arguments that name a cluster: an export, or Compose files and machines.

use crate::check::MACHINES_MAX;
use crate::file::{bytes_text, default_role, is_blueprint};
use crate::{Blueprint, Files, Inspection, Inspector, Machine, Role, Service, ZONE_LABEL};
use compose::ParsedFile;
use compose::project::{Condition, Project};
use service::check::NAME_LEN_MAX;
use service::graph::{Graph, split_port};
use service::units;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, clap::Args)]
pub struct Input {
    /// Output of `seaworthy cluster export`, or a Compose file followed by its override files
    /// [default: compose.yaml and compose.override.yaml]
    #[arg(value_name = "FILE")]
    pub files: Vec<String>,
    /// Machines to run the Compose file on: a count, a file that describes them, or a cluster
    /// export [default: 3]
    #[arg(long, value_name = "COUNT|FILE")]
    pub machines: Option<String>,
    /// Number of zones to spread the machines over, named a, b, c, ...
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=26))]
    pub zones: Option<u8>,
    /// Number of machines that are also managers [default: 3, or 1 with fewer than 3 machines]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..))]
    pub managers: Option<u8>,
    /// Number of CPUs per machine [default: 4]
    #[arg(long, value_name = "COUNT", value_parser = units::cpu)]
    pub cpus: Option<u64>,
    /// Memory per machine [default: 16GiB]
    #[arg(long, value_name = "BYTES", value_parser = units::bytes)]
    pub memory: Option<u64>,
    /// Send client traffic through a floating IP [default: as in the export]
    #[arg(long, conflicts_with = "load_balancer")]
    pub floating_ip: bool,
    /// Send client traffic through a load balancer that takes this long to detect a dead machine
    #[arg(long, value_name = "TIME", value_parser = units::time_ms)]
    pub load_balancer: Option<u64>,
    /// Replicate volumes, as `seaworthy apply --replicate-volumes` does
    #[arg(long)]
    pub replicate_volumes: bool,
    /// Startup time of a service, such as web=8s; without a name, it applies to all other services
    /// [default: as measured in the export; otherwise 2s, or 3s with a volume]
    #[arg(long, value_name = "[SERVICE=]TIME", value_delimiter = ',', value_parser = start_time)]
    pub start_time: Vec<(Option<String>, u64)>,
    /// If the image of this service cannot be read, assume that it adds no VOLUME or HEALTHCHECK
    #[arg(long, value_name = "SERVICE|all", value_delimiter = ',')]
    pub assume_image: Vec<String>,
    /// Name of the stack [default: `name` in the Compose file, or the name of its directory]
    #[arg(long, short = 'p', value_name = "NAME")]
    pub name: Option<String>,
    /// Enable a Compose profile; repeatable
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// File of variables for interpolation [default: .env next to the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<String>,
}

fn start_time(text: &str) -> Result<(Option<String>, u64), String> {
    match text.split_once('=') {
        Some((name, time)) => Ok((Some(name.to_owned()), units::time_ms(time)?)),
        None => Ok((None, units::time_ms(text)?)),
    }
}

impl Input {
    /// As [`Input::load_with`], without access to images.
    pub fn load(
        &self,
        files: &dyn Files,
        variables: BTreeMap<String, String>,
    ) -> Result<Blueprint, String> {
        self.load_with(files, variables, &|_| Inspection::default())
    }

    /// Reads and checks the cluster. `variables` are those of the shell. The error is for people,
    /// and may have several lines.
    pub fn load_with(
        &self,
        files: &dyn Files,
        variables: BTreeMap<String, String>,
        inspect: Inspector<'_>,
    ) -> Result<Blueprint, String> {
        let mut project = Project {
            ignore_unsupported: true,
            is_stack: true,
            is_outline: true,
            name: self.name.as_deref(),
            variables,
            env_files: &self.env_file,
            profiles: &self.profile,
            files: Some(files),
            ..Project::default()
        };
        let mut names = self.files.clone();
        if names.is_empty() {
            names = compose::default_files(&project);
        }
        let (name, overrides) = names.split_first().ok_or(
            "this directory has no compose.yaml: name a Compose file, or the output of `seaworthy cluster export`",
        )?;
        project.overrides = overrides;
        let text = read(name, files)?;
        let mut blueprint = if is_blueprint(&text) {
            let lists = [overrides, &self.profile, &self.env_file];
            if self.machines.is_some()
                || self.name.is_some()
                || lists.iter().any(|list| !list.is_empty())
            {
                return Err(format!(
                    "{name} describes a whole cluster: edit it, or name a Compose file and add --machines {name}"
                ));
            }
            let mut described = self.described(name, &text)?;
            if self.replicate_volumes {
                described.replicate_volumes();
            }
            described
        } else {
            let parsed = compose::read_in(name, &text, &project);
            self.with_machines(parsed.map_err(|faults| faults.join("\n"))?, files, inspect)?
        };
        self.set_start_times(&mut blueprint)?;
        self.set_entrance(&mut blueprint);
        self.assume_images(&mut blueprint)?;
        blueprint.inherit_gaps();
        blueprint.check()?;
        Ok(blueprint)
    }

    /// The same input, with one more override file.
    pub fn with_override(
        &self,
        file: &str,
        files: &dyn Files,
        variables: BTreeMap<String, String>,
    ) -> Input {
        let mut input = self.clone();
        if input.files.is_empty() {
            input.files = compose::default_files(&Project {
                variables,
                env_files: &self.env_file,
                files: Some(files),
                ..Project::default()
            });
        }
        input.files.push(file.to_owned());
        input
    }

    fn with_machines(
        &self,
        parsed: ParsedFile,
        files: &dyn Files,
        inspect: Inspector<'_>,
    ) -> Result<Blueprint, String> {
        if let Some(spec) = parsed
            .specs
            .iter()
            .find(|spec| spec.name.len() > NAME_LEN_MAX)
        {
            return Err(format!(
                "the name {} has more than {NAME_LEN_MAX} characters: give the stack a short one with --name",
                spec.name
            ));
        }
        let machines = self.machines.as_deref().unwrap_or("3");
        if let Ok(count) = machines.parse() {
            let mut blueprint = self.equal_machines(count)?;
            blueprint.apply(parsed, inspect, self.replicate_volumes);
            blueprint.assume_constraints();
            return Ok(blueprint);
        }
        let mut blueprint = self.described(machines, &read(machines, files)?)?;
        for spec in &parsed.specs {
            let rules = &spec.placement.constraints;
            if !rules.is_empty()
                && !blueprint
                    .machines
                    .iter()
                    .any(|machine| machine.meets(rules))
            {
                return Err(format!(
                    "service {} needs a worker with {}: describe one in {machines}",
                    spec.name,
                    rules.join(" and ")
                ));
            }
        }
        blueprint.apply(parsed, inspect, self.replicate_volumes);
        Ok(blueprint)
    }

    fn described(&self, name: &str, text: &str) -> Result<Blueprint, String> {
        if self.zones.or(self.managers).is_some() || self.cpus.or(self.memory).is_some() {
            return Err(format!(
                "{name} describes the machines: edit it instead of using --zones, --managers, --cpus or --memory"
            ));
        }
        Blueprint::parse(text).map_err(|why| format!("{name}: {why}"))
    }

    /// `m1`, `m2`, ..., or with zones `a1`, `b1`, `a2`, ...
    fn equal_machines(&self, count: usize) -> Result<Blueprint, String> {
        if !(1..=MACHINES_MAX).contains(&count) {
            return Err(format!("--machines must be 1 to {MACHINES_MAX}, or a file"));
        }
        for (flag, number) in [("--zones", self.zones), ("--managers", self.managers)] {
            if let Some(number) = number.filter(|number| usize::from(*number) > count) {
                return Err(format!("{flag} {number} needs --machines {number} or more"));
            }
        }
        let machine = |at: usize| {
            let role = match self.managers {
                Some(managers) if at < usize::from(managers) => Role::Both,
                Some(_) => Role::Worker,
                None => default_role(at, count),
            };
            let mut machine = Machine::new(format!("m{}", at + 1), role);
            if let Some(zones) = self.zones.map(usize::from) {
                let zone = char::from(b'a' + (at % zones) as u8);
                machine.name = format!("{zone}{}", at / zones + 1);
                machine.labels.insert(ZONE_LABEL.to_owned(), zone.into());
            }
            let capacity = &mut machine.capacity;
            capacity.cpu_milli = self.cpus.unwrap_or(capacity.cpu_milli);
            capacity.memory_bytes = self.memory.unwrap_or(capacity.memory_bytes);
            machine
        };
        let machines = Vec::from_iter((0..count).map(machine));
        let note = format!(
            "Each machine has {} CPUs and {}; --cpus and --memory change that.",
            machines[0].capacity.cpu_milli as f64 / 1e3,
            bytes_text(machines[0].capacity.memory_bytes)
        );
        Ok(Blueprint {
            machines,
            notes: vec![note],
            ..Blueprint::default()
        })
    }

    fn set_entrance(&self, blueprint: &mut Blueprint) {
        let settings = &mut blueprint.settings;
        settings.load_balancer_ms = self.load_balancer.or(settings.load_balancer_ms);
        if self.floating_ip {
            let first = blueprint
                .active_workers()
                .next()
                .map(|worker| worker.name.clone());
            let settings = &mut blueprint.settings;
            settings.floating_ip = settings.floating_ip.take().or(first);
            settings.load_balancer_ms = None;
        }
    }

    fn assume_images(&self, blueprint: &mut Blueprint) -> Result<(), String> {
        let mut assumed = Vec::new();
        for name in &self.assume_image {
            let chosen = match blueprint.position(name) {
                Ok(at) => at..at + 1,
                Err(_) if name == "all" => 0..blueprint.services.len(),
                Err(why) => return Err(format!("--assume-image: {why}")),
            };
            for service in &mut blueprint.services[chosen] {
                if service.unread_image.take().is_some() {
                    assumed.push(service.key().to_owned());
                }
            }
        }
        blueprint.note_names(
            "Assumed to get no VOLUME or HEALTHCHECK from their images",
            &assumed,
        );
        Ok(())
    }

    fn set_start_times(&self, blueprint: &mut Blueprint) -> Result<(), String> {
        if let Some((_, ms)) = self.start_time.iter().rfind(|(name, _)| name.is_none()) {
            for service in &mut blueprint.services {
                service.start_ms = Some(*ms);
            }
        }
        for (name, ms) in &self.start_time {
            let Some(name) = name else { continue };
            let at = blueprint
                .position(name)
                .map_err(|why| format!("--start-time: {why}"))?;
            blueprint.services[at].start_ms = Some(*ms);
        }
        Ok(())
    }
}

fn read(name: &str, files: &dyn Files) -> Result<String, String> {
    let bytes = files
        .read(name)
        .map_err(|why| format!("cannot read {name}: {why}"))?;
    let bytes = bytes.ok_or_else(|| format!("{name} does not exist"))?;
    String::from_utf8(bytes).map_err(|_| format!("{name} is not text in UTF-8"))
}

impl Blueprint {
    fn replicate_volumes(&mut self) {
        for Service { spec, .. } in &mut self.services {
            let mut mounts = std::mem::take(&mut spec.volumes);
            for mount in &mut mounts {
                mount.replicated |= spec.can_replicate(mount) && !crate::is_worker_path(mount);
            }
            spec.volumes = mounts;
        }
    }

    /// As `seaworthy apply`: the services of the file replace those of its stack. They keep their
    /// start times, and the places and replication of their volumes.
    fn apply(&mut self, mut file: ParsedFile, inspect: Inspector<'_>, replicates: bool) {
        let stack = file.stack.unwrap_or_default();
        let images = Inspection::of_stack(&stack, &mut file.specs, inspect);
        stack.link(&mut file.specs);
        if replicates {
            let mut foreign = Vec::from_iter(stack.external_volumes.keys().cloned());
            foreign.retain(|name| {
                self.services.iter().any(|Service { spec, .. }| {
                    spec.stack.as_ref() != Some(&stack.name) && spec.uses_volume(name, u32::MAX)
                })
            });
            stack.replicate_volumes(&mut file.specs, &foreign);
        }
        for mount in file.specs.iter_mut().flat_map(|spec| &mut spec.volumes) {
            let mut known = self
                .services
                .iter()
                .flat_map(|service| &service.spec.volumes);
            mount.replicated |= !stack.local_volumes.contains(&mount.volume)
                && known.any(|old| old.replicated && old.volume == mount.volume);
        }
        let is_replaced = |Service { spec, .. }: &mut Service| {
            spec.stack.as_ref() == Some(&stack.name) && !stack.inactive.contains(&spec.name)
                || file.specs.iter().any(|new| new.name == spec.name)
        };
        let replaced = Vec::from_iter(self.services.extract_if(.., is_replaced));
        let kept = self.services.iter().map(|service| &service.spec);
        let mut graph = Graph::new(kept.chain(&file.specs));
        // An export also has the dependencies that only its traffic showed.
        for Service { spec, .. } in &replaced {
            for text in &spec.depends_on {
                let (called, port) = split_port(text);
                graph.add(&spec.name, called, port);
            }
        }
        for spec in &file.specs {
            let old = replaced.iter().find(|old| old.spec.name == spec.name);
            let mut service = images.service(spec);
            service.start_ms = old.and_then(|old| old.start_ms);
            let key = stack.keys.get(&spec.name).cloned();
            service.compose_name = key.filter(|key| key != service.key());
            service.require_host_paths(spec, &[]);
            if let Some(why) = stack.unread.get(&spec.name) {
                let gap = format!(
                    "The variables of {} may name more dependencies: {why}.",
                    service.key()
                );
                service.gaps.push(gap);
            }
            self.services.push(service);
            if spec.stack.is_some() {
                self.compose_services.push(spec.name.clone());
            }
        }
        self.set_dependencies(&graph);
        self.notes.extend(file.notes);
        self.note_names("Left out, unless --profile chooses them", &stack.inactive);
        let jobs = stack
            .dependencies
            .into_iter()
            .filter(|link| link.condition == Condition::Completed);
        self.remove_jobs(&Vec::from_iter(jobs.map(|link| link.needs)));
    }

    /// A built-in service has no replicas, and is not rehearsed. So its gaps go to its callers.
    fn inherit_gaps(&mut self) {
        let idle = self
            .services
            .iter_mut()
            .filter(|service| service.spec.replicas == 0);
        let gaps = BTreeMap::from_iter(
            idle.map(|service| (service.spec.name.clone(), std::mem::take(&mut service.gaps))),
        );
        let graph = self.graph();
        for service in &mut self.services {
            for (name, _) in graph.dependencies(&service.spec.name) {
                service
                    .gaps
                    .extend(gaps.get(name).into_iter().flatten().cloned());
            }
        }
    }

    /// Machines that are only counted lack the names and labels that constraints ask for. Takes
    /// the cautious reading: one machine has them. Roles and platforms are taken to fit everywhere.
    fn assume_constraints(&mut self) {
        let machines = &self.machines;
        let mut turns = BTreeMap::new();
        for Service { spec, assumed, .. } in &mut self.services {
            let rules = &mut spec.placement.constraints;
            let is_unmet = |rule: &mut String| {
                !machines
                    .iter()
                    .any(|machine| machine.meets(std::slice::from_ref(rule)))
            };
            let mut unmet = Vec::from_iter(rules.extract_if(.., is_unmet));
            if unmet.is_empty() {
                continue;
            }
            unmet.sort();
            let wanted = unmet.join(" and ");
            let is_general =
                |rule: &String| rule.contains("node.role") || rule.contains("node.platform");
            let mut fits = "every machine";
            if !unmet.iter().all(is_general) {
                let next = turns.len();
                let turn = *turns.entry(wanted.replace(' ', "")).or_insert(next);
                let fitting = machines.iter().filter(|machine| machine.meets(rules));
                fits = &fitting.cycle().nth(turn).unwrap_or(&machines[0]).name;
                assumed.stand_in = Some(format!("node.name == {fits}"));
                rules.extend(assumed.stand_in.clone());
            }
            assumed.constraints = unmet;
            self.notes.push(format!(
                "{} needs {wanted}. {fits} is assumed to match; use --machines FILE to override.",
                spec.name
            ));
        }
    }
}
