//! The keys of a service.

use super::networks::Member;
use super::secrets::{self, Kind};
use super::{
    Defined, Report, container, dependencies, deploy, field, mounts, networks, value, variables,
    volumes,
};
use crate::yaml::{Key, Node};
use service::Spec;
use service::spec::{RestartCondition, StopSignal};
use service::units::{bytes, cpu, time_ms};

/// Compose keys of a service that are not supported here, with the reason or the alternative.
pub(super) const UNSUPPORTED: &[(&str, &str)] = &[
    ("annotations", "use labels"),
    ("blkio_config", "only CPU and memory can be limited"),
    ("cgroup", "every task has its own cgroup"),
    ("cgroup_parent", "every task has its own cgroup"),
    ("cpu_count", "use deploy.resources.limits.cpus"),
    ("cpu_percent", "use deploy.resources.limits.cpus"),
    ("cpu_period", "use deploy.resources.limits.cpus"),
    ("cpu_quota", "use deploy.resources.limits.cpus"),
    ("cpu_rt_period", "use deploy.resources.limits.cpus"),
    ("cpu_rt_runtime", "use deploy.resources.limits.cpus"),
    ("cpu_shares", "use deploy.resources"),
    ("cpuset", "tasks cannot be bound to CPUs"),
    ("credential_spec", "credential specs are not supported"),
    ("device_cgroup_rules", "name the devices under `devices`"),
    ("domainname", "write the full name in `hostname`"),
    ("external_links", "use the name of the service"),
    ("gpus", "name the devices under `devices`"),
    ("ipc", "remove it; for more shared memory, set `shm_size`"),
    ("isolation", "remove this key"),
    ("mac_address", "remove it, or use `network_mode: host`"),
    ("models", "remove this key"),
    (
        "oom_kill_disable",
        "a task that exceeds its memory limit is killed",
    ),
    (
        "oom_score_adj",
        "a task that exceeds its memory limit is killed",
    ),
    ("pid", "use host, or run both programs in one container"),
    ("post_start", "do it in the command"),
    (
        "pre_stop",
        "do it in the command when it gets the stop signal",
    ),
    ("provider", "providers are not supported"),
    ("pull_policy", "add `build`, or use `seaworthy image push`"),
    ("runtime", "the worker chooses the runtime"),
    ("use_api_socket", "remove this key"),
    ("userns_mode", "remove this key"),
    ("uts", "use `hostname: '{{.Node.Hostname}}'`"),
];

/// Converts one service.
pub(super) fn read(
    name: &Key,
    node: &Node,
    defined: &Defined,
    report: &mut Report,
) -> (Spec, Member) {
    let deploy = field(node, "deploy");
    let mut reading = ServiceReader {
        path: format!("services.{}", name.name),
        spec: Spec {
            update: deploy::default_update(),
            stack: report.stack.as_ref().map(|stack| stack.name.clone()),
            ..Spec::new(report.full_name(&name.name), &[])
        },
        entrypoint: None,
        has_restart_policy: deploy.is_some_and(|node| field(node, "restart_policy").is_some()),
        member: Member::new(name),
        defined,
        report,
    };
    let fields = reading.report.map(&reading.path, node);
    if let Some((builtin, settings)) = super::builtin::read(name, node, reading.report) {
        reading.spec.builtin_settings = settings;
        for (key, node) in fields {
            if super::builtin::KEPT.contains(&key.name.as_str()) {
                reading.key(key, node);
            }
        }
        return (reading.spec.as_builtin(builtin), reading.member);
    }
    if field(node, "x-schedule").is_some() {
        reading.spec.restart.condition = RestartCondition::Never;
    } else if !deploy.is_some_and(deploy::is_for_swarm) {
        // Compose restarts nothing. But it does not stop an unhealthy container either.
        reading.spec.restart.condition = RestartCondition::OnFailure;
    }
    let errors = reading.report.errors.len();
    let Spec { env, labels, .. } = &mut reading.spec;
    for (key, to) in [("env_file", env), ("label_file", labels)] {
        if let Some(files) = field(node, key) {
            *to = variables::env_files(&format!("{}.{key}", reading.path), files, reading.report);
        }
    }
    let (report, full_name) = (&mut *reading.report, &reading.spec.name);
    if let Some(stack) = &mut report.stack {
        stack.keys.insert(full_name.clone(), name.name.clone());
        if report.project.is_outline {
            let unread = report.errors.drain(errors..);
            stack
                .unread
                .extend(unread.map(|why| (full_name.clone(), why)));
        }
    }
    let has_build = field(node, "build").is_some();
    let is_read = |key: &Key| key.name != "deploy" && !(has_build && key.name == "pull_policy");
    for (key, node) in fields.iter().filter(|(key, _)| is_read(key)) {
        reading.key(key, node);
    }
    if !reading.report.project.is_outline {
        let (path, spec) = (&reading.path, &mut reading.spec);
        super::project_dirs::mount_nested_data(path, node, &defined.volumes, spec, reading.report);
    }
    if field(node, "stop_signal").is_some_and(is_sigkill) {
        reading.spec.stop_grace_ms = 0;
    }
    // `deploy` overrides the keys next to it, so it comes last.
    if let Some(node) = deploy {
        let path = format!("{}.deploy", reading.path);
        deploy::read(&path, node, &mut reading.spec, reading.report);
    }
    let spec = &mut reading.spec;
    let may_have_check = spec.health.is_some() || !spec.container.image_health.disable;
    let is_in_stack = spec.stack.is_some() && spec.schedule.is_none();
    spec.serve_unhealthy =
        is_in_stack && may_have_check && !deploy.is_some_and(deploy::is_for_swarm);

    let update = deploy.and_then(|node| field(node, "update_config"));
    if update.and_then(|node| field(node, "order")).is_none()
        && let Some(stack) = &mut reading.report.stack
    {
        stack.without_update_order.push(reading.spec.name.clone());
    }
    let action = update.and_then(|node| field(node, "failure_action")?.text());
    let pull_after_ms = field(node, "pull_policy").and_then(|node| pull_after_ms(node.text()?));
    if let Some(stack) = &mut reading.report.stack {
        let name = &reading.spec.name;
        if matches!(action, Some("pause" | "continue")) {
            stack.without_rollback.insert(name.clone());
        }
        stack
            .pull_after_ms
            .extend(pull_after_ms.map(|ms| (name.clone(), ms)));
    }
    volumes::inherit(
        &reading.path,
        node,
        defined,
        &mut reading.spec,
        reading.report,
    );
    super::build::read(
        &reading.path,
        node,
        defined,
        &mut reading.spec,
        reading.report,
    );
    reading.check_program(name.line, node);
    super::templates::read(name.line, &reading.path, &mut reading.spec, reading.report);
    reading.finish(name.line)
}

/// A task gets SIGKILL at the end of its grace period, so this signal means that it has none.
fn is_sigkill(node: &Node) -> bool {
    let signal = node.text().unwrap_or_default().to_ascii_uppercase();
    matches!(&*signal, "SIGKILL" | "KILL" | "9")
}

/// A service that is being converted.
struct ServiceReader<'a, 'p> {
    /// Path in the file, for messages.
    path: String,
    /// The settings so far.
    spec: Spec,
    /// Comes before the command. None: that of the image.
    entrypoint: Option<Vec<String>>,
    /// Whether `deploy` has one. It overrides `restart`.
    has_restart_policy: bool,
    member: Member,
    defined: &'a Defined<'a>,
    report: &'a mut Report<'p>,
}

impl ServiceReader<'_, '_> {
    fn key(&mut self, key: &Key, node: &Node) {
        let path = format!("{}.{}", self.path, key.name);
        let (spec, report) = (&mut self.spec, &mut *self.report);
        match key.name.as_str() {
            // As after `${VARIABLE:-}`.
            "image" | "user" | "working_dir" | "hostname" | "stop_signal" | "restart"
                if node.text() == Some("") => {}
            "image" => spec.image = Some(report.text(&path, node)),
            "command" => spec.command = value::command(&path, node, report),
            "entrypoint" if node.is_null() => {}
            "entrypoint" => self.entrypoint = Some(value::command(&path, node, report)),
            "environment" => value::environment(&path, node, &mut spec.env, report),
            "env_file" | "label_file" => {} // Read before the keys that override them.
            "build" => {}                   // Read after `image`.
            "platform" => {
                let platform = report.text(&path, node);
                for (part, value) in ["os", "arch"].iter().zip(platform.split_terminator('/')) {
                    let rule = format!("node.platform.{part} == {value}");
                    spec.placement.constraints.push(rule);
                }
            }
            "pull_policy" if node.text().is_some_and(is_pull) => {}
            "attach" | "develop" => {} // No effect on `docker compose up -d`.
            "memswap_limit" | "mem_swappiness" => report.note(
                key.line,
                &path,
                "ignored: `mem_limit` limits memory and swap together",
            ),
            "depends_on" | "volumes_from" => dependencies::read(&path, node, &spec.name, report),
            "links" => {
                dependencies::read(&path, node, &spec.name, report);
                self.member.add_links(&path, node);
            }
            "networks" => self
                .member
                .join(&path, node, &self.defined.networks, report),
            "expose" => {
                for item in report.list(&path, node) {
                    spec.expose.extend(networks::exposed(&path, item, report));
                }
            }
            "x-routes" => spec.routes = super::routes::read(&path, node, self.defined, report),
            "x-aliases" => self.member.add_checked_aliases(&path, node, spec, report),
            "container_name" => self.member.add_alias(&path, node, report),
            "hostname" => {
                spec.container.hostname = Some(report.text(&path, node));
                match (&report.stack, node.text()) {
                    (_, Some(name)) if name.contains("{{") => {}
                    (Some(_), Some(_)) => self.member.add_alias(&path, node, report),
                    _ => report.note(
                        key.line,
                        &path,
                        "only the container itself can resolve this name",
                    ),
                }
            }
            "x-registry-secret" => {
                let name = report.text(&path, node);
                let of_file = self.defined.secrets.get(&name).cloned();
                spec.container.registry_secret = of_file.or(Some(name));
            }
            "x-peer-group" => spec.placement.peer_group = Some(report.text(&path, node)),
            "x-backup" => spec.backup = volumes::backup(&path, node, report),
            "storage_opt" => spec.container.storage_bytes = volumes::size(&path, node, report),
            "x-failover" => deploy::failover(&path, node, spec, report),
            "x-state" => match node.text() {
                Some(state @ ("none" | "cache" | "local" | "replicated")) => {
                    spec.labels
                        .insert(crate::STATE_LABEL.to_owned(), state.to_owned());
                }
                _ => report.error(node.line, &path, "must be none, cache, local or replicated"),
            },
            "x-schedule" => {
                spec.schedule = Some(report.text(&path, node));
                if let Err(why) = spec.check_time_zone() {
                    report.error(node.line, &path, &why);
                }
            }
            "labels" => spec.labels.extend(value::pairs(&path, node, report)),
            "working_dir" => spec.working_dir = Some(report.text(&path, node)),
            "ports" => mounts::read(&path, node, spec, report),
            "volumes" => {
                let mut seen = std::collections::BTreeSet::new();
                for item in report.list(&path, node) {
                    // As in Compose, a repeated line counts once.
                    if item.text().is_none_or(|text| seen.insert(text)) {
                        volumes::mount(&path, item, &self.defined.volumes, spec, report);
                    }
                }
            }
            name @ ("secrets" | "configs") => {
                let (kind, defined) = match name {
                    "secrets" => (Kind::Secret, &self.defined.secrets),
                    _ => (Kind::Config, &self.defined.configs),
                };
                for item in report.list(&path, node) {
                    let mount = secrets::mount(&path, item, kind, defined, report);
                    spec.secrets.extend(mount);
                }
            }
            "healthcheck" => super::health::read(&path, node, spec, report),
            "restart" if self.has_restart_policy => {
                report.note(
                    key.line,
                    &path,
                    "ignored: deploy.restart_policy overrides it",
                );
            }
            "restart" => restart(&path, node, spec, report),
            "stop_signal" if is_sigkill(node) => {} // Read after `stop_grace_period`.
            "stop_signal" => match StopSignal::parse(&report.text(&path, node)) {
                Ok(signal) => spec.stop_signal = Some(signal),
                Err(why) => report.unsupported(node.line, &path, &why),
            },
            _ if container::read(&path, key, node, &mut spec.container, report) => {}
            _ => self.amount(&path, key, node),
        }
    }

    /// Keys with a single amount, and all remaining keys.
    fn amount(&mut self, path: &str, key: &Key, node: &Node) {
        let (spec, report) = (&mut self.spec, &mut *self.report);
        let resources = &mut spec.resources;
        match key.name.as_str() {
            "stop_grace_period" => {
                let grace = report.parsed(path, node, time_ms);
                spec.stop_grace_ms = grace.unwrap_or(spec.stop_grace_ms);
            }
            "scale" => spec.replicas = report.number(path, node).unwrap_or(spec.replicas),
            "cpus" => resources.limits.cpu_milli = report.parsed(path, node, cpu).unwrap_or(0),
            "mem_limit" => {
                resources.limits.memory_bytes = report.parsed(path, node, bytes).unwrap_or(0);
            }
            "mem_reservation" => {
                let set_aside = report.parsed(path, node, bytes);
                resources.reservations.memory_bytes = set_aside.unwrap_or(0);
            }
            other if other.starts_with("x-") => {}
            other => match UNSUPPORTED.iter().find(|(name, _)| *name == other) {
                Some((_, why)) => report.unsupported(key.line, path, why),
                None => report.unknown(key, path),
            },
        }
    }

    /// A forgotten `image` must not run the command on the worker's machine.
    fn check_program(&mut self, line: usize, node: &Node) {
        let path = format!("{}.x-process", self.path);
        let is_process =
            field(node, "x-process").is_some_and(|node| self.report.switch(&path, node));
        let has_command = self.entrypoint.is_some() || !self.spec.command.is_empty();
        // The error about `build` already asks for an image.
        let is_reported = field(node, "build").is_some() && !self.report.project.ignore_unsupported;
        let why = match (&self.spec.image, is_process) {
            (Some(_), true) => "use either `image` or `x-process`",
            (None, true) if !has_command => "`x-process` needs a `command`",
            (None, false) if !is_reported => {
                "`image` is required; to run `command` directly on the worker's machine, set `x-process: true`"
            }
            _ => return,
        };
        self.report.error(line, &self.path, why);
    }

    /// Joins entrypoint and command. Without an entrypoint, the command goes to that of the image.
    fn finish(self, line: usize) -> (Spec, Member) {
        let mut spec = self.spec;
        if spec.container.host_network && !std::mem::take(&mut spec.ports).is_empty() {
            let why = "`ports` have no effect with `network_mode: host`, as in Docker";
            self.report.note(line, &self.path, why);
        }
        let command = std::mem::take(&mut spec.command);
        if let Some(entrypoint) = self.entrypoint.as_ref().filter(|words| !words.is_empty()) {
            let label = service::one_off::ENTRYPOINT_LABEL.to_owned();
            spec.labels.insert(label, entrypoint.len().to_string());
        }
        match self.entrypoint {
            None if spec.image.is_some() => spec.container.args = command,
            Some(entrypoint) if entrypoint.is_empty() && command.is_empty() => {
                self.report
                    .error(line, &self.path, "an empty `entrypoint` needs a `command`");
            }
            entrypoint => spec.command = entrypoint.into_iter().flatten().chain(command).collect(),
        }
        (spec, self.member)
    }
}

/// Whether a `pull_policy` takes the image from its registry.
fn is_pull(policy: &str) -> bool {
    matches!(policy, "missing" | "if_not_present") || pull_after_ms(policy).is_some()
}

/// From which age a `pull_policy` asks for the newest image of a tag. None: it never does.
fn pull_after_ms(policy: &str) -> Option<u64> {
    const DAY_MS: u64 = 86_400_000;
    match policy {
        "always" => Some(0),
        "daily" => Some(DAY_MS),
        "weekly" => Some(7 * DAY_MS),
        _ => {
            // Unlike other durations, this one may begin with weeks and days.
            let mut rest = policy.strip_prefix("every_")?;
            let mut total_ms = 0_u64;
            for (unit, unit_ms) in [('w', 7 * DAY_MS), ('d', DAY_MS)] {
                if let Some((count, after)) = rest.split_once(unit) {
                    total_ms = total_ms.checked_add(unit_ms.checked_mul(count.parse().ok()?)?)?;
                    rest = after;
                }
            }
            match rest {
                "" => Some(total_ms).filter(|ms| *ms > 0),
                rest => total_ms.checked_add(time_ms(rest).ok()?),
            }
        }
    }
}

fn restart(path: &str, node: &Node, spec: &mut Spec, report: &mut Report) {
    let text = report.text(path, node);
    let (word, count) = text.split_once(':').unwrap_or((&text, ""));
    spec.restart.condition = match word {
        "no" => RestartCondition::Never,
        "always" | "unless-stopped" => RestartCondition::Always,
        "on-failure" => RestartCondition::OnFailure,
        _ => {
            let why = "must be no, always, on-failure[:N] or unless-stopped";
            return report.error(node.line, path, why);
        }
    };
    if !count.is_empty() {
        match count.parse() {
            Ok(count) => spec.restart.attempts_max = count,
            Err(_) => report.error(node.line, path, "the number of restarts is not a number"),
        }
    }
}
