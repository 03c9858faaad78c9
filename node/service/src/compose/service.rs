//! The keys of a service.

use super::{Report, deploy, mounts, value};
use crate::Spec;
use crate::spec::{Health, HealthCheck, RestartCondition, StopSignal};
use crate::units::{bytes, cpu, time_ms};
use crate::yaml::{Key, Node, Value};
use std::collections::BTreeMap;

/// Compose keys of a service that are not supported here, with the reason or the alternative.
pub(super) const UNSUPPORTED: &[(&str, &str)] = &[
    ("annotations", "use labels"),
    ("attach", "read the output with `service logs`"),
    ("blkio_config", "only CPU and memory can be limited"),
    ("build", "images are not built here: set `image`"),
    ("cap_add", "tasks have the worker's privileges"),
    ("cap_drop", "tasks have the worker's privileges"),
    ("cgroup", "every task has its own cgroup"),
    ("cgroup_parent", "every task has its own cgroup"),
    ("configs", "pass files to the task in another way"),
    ("container_name", "tasks are named after service and slot"),
    ("cpu_count", "use deploy.resources.limits.cpus"),
    ("cpu_percent", "use deploy.resources.limits.cpus"),
    ("cpu_period", "use deploy.resources.limits.cpus"),
    ("cpu_quota", "use deploy.resources.limits.cpus"),
    ("cpu_rt_period", "use deploy.resources.limits.cpus"),
    ("cpu_rt_runtime", "use deploy.resources.limits.cpus"),
    ("cpu_shares", "use deploy.resources"),
    ("cpuset", "tasks cannot be bound to CPUs"),
    ("credential_spec", "there are no such credentials here"),
    (
        "depends_on",
        "services start in any order: they must tolerate missing dependencies",
    ),
    ("develop", "only for local development"),
    ("device_cgroup_rules", "tasks cannot use devices"),
    ("devices", "tasks cannot use devices"),
    ("dns", "tasks have the worker's network"),
    ("dns_opt", "tasks have the worker's network"),
    ("dns_search", "tasks have the worker's network"),
    ("domainname", "tasks have the worker's network"),
    ("env_file", "put the variables under `environment`"),
    ("expose", "tasks have the worker's network"),
    ("extends", "copy the settings, or use a YAML anchor"),
    ("external_links", "networks between tasks do not exist yet"),
    ("extra_hosts", "tasks have the worker's network"),
    ("gpus", "tasks cannot use devices"),
    ("group_add", "tasks have the worker's privileges"),
    ("hostname", "tasks have the worker's network"),
    ("init", "the worker ends remaining processes of a task"),
    ("ipc", "tasks have the worker's namespaces"),
    ("isolation", "tasks have the worker's namespaces"),
    ("label_file", "put the labels under `labels`"),
    ("links", "networks between tasks do not exist yet"),
    ("logging", "the worker stores the output, up to a limit"),
    ("mac_address", "tasks have the worker's network"),
    ("mem_swappiness", "only CPU and memory can be limited"),
    ("memswap_limit", "only CPU and memory can be limited"),
    ("models", "there are no models here"),
    ("network_mode", "tasks have the worker's network"),
    ("networks", "networks between tasks do not exist yet"),
    (
        "oom_kill_disable",
        "a task that exceeds its memory limit is killed",
    ),
    (
        "oom_score_adj",
        "a task that exceeds its memory limit is killed",
    ),
    ("pid", "tasks have the worker's namespaces"),
    ("pids_limit", "only CPU and memory can be limited"),
    ("platform", "use a constraint: node.platform == linux/amd64"),
    ("post_start", "do it in the command"),
    (
        "pre_stop",
        "do it in the command when it gets the stop signal",
    ),
    ("privileged", "tasks have the worker's privileges"),
    ("profiles", "use one file per profile"),
    ("provider", "there are no providers here"),
    ("pull_policy", "an image is pulled if it is missing"),
    (
        "read_only",
        "a task can write where its user has permission",
    ),
    ("runtime", "the worker chooses the runtime"),
    ("security_opt", "tasks have the worker's privileges"),
    ("shm_size", "only CPU and memory can be limited"),
    ("stdin_open", "tasks have no standard input"),
    ("storage_opt", "only CPU and memory can be limited"),
    ("sysctls", "tasks have the worker's namespaces"),
    ("tmpfs", "a task can write where its user has permission"),
    ("tty", "tasks have no terminal"),
    ("ulimits", "only CPU and memory can be limited"),
    ("use_api_socket", "there is no such socket here"),
    ("user", "tasks have the worker's privileges"),
    ("userns_mode", "tasks have the worker's namespaces"),
    ("uts", "tasks have the worker's namespaces"),
    ("volumes_from", "list the volumes under `volumes`"),
];

/// Converts one service.
pub(super) fn read(
    name: &Key,
    node: &Node,
    (volumes, secrets): (&BTreeMap<String, String>, &BTreeMap<String, String>),
    report: &mut Report,
) -> Spec {
    let mut reading = ServiceReader {
        path: format!("services.{}", name.name),
        spec: Spec {
            update: deploy::default_update(),
            ..Spec::new(&*name.name, &[])
        },
        entrypoint: Vec::new(),
        volumes,
        secrets,
        report,
    };
    let fields = reading.report.map(&reading.path, node);
    let is_deploy = |field: &&(Key, Node)| field.0.name == "deploy";
    for (key, node) in fields.iter().filter(|field| !is_deploy(field)) {
        reading.key(key, node, fields);
    }
    // `deploy` overrides the keys next to it, so it comes last.
    if let Some((_, node)) = fields.iter().find(is_deploy) {
        let path = format!("{}.deploy", reading.path);
        deploy::read(&path, node, &mut reading.spec, reading.report);
    }
    reading.finish(name.line)
}

/// A service that is being converted.
struct ServiceReader<'a> {
    /// Path in the file, for messages.
    path: String,
    /// The settings so far.
    spec: Spec,
    /// Comes before the command.
    entrypoint: Vec<String>,
    /// The volumes of the file.
    volumes: &'a BTreeMap<String, String>,
    /// The secrets of the file.
    secrets: &'a BTreeMap<String, String>,
    report: &'a mut Report,
}

impl ServiceReader<'_> {
    fn key(&mut self, key: &Key, node: &Node, fields: &[(Key, Node)]) {
        let path = format!("{}.{}", self.path, key.name);
        let (spec, report) = (&mut self.spec, &mut *self.report);
        match key.name.as_str() {
            "image" => spec.image = Some(report.text(&path, node)),
            "command" => spec.command = value::command(&path, node, report),
            "entrypoint" => self.entrypoint = value::command(&path, node, report),
            "environment" => {
                let bare = "has no value, and shell variables are not supported: write the value";
                spec.env = value::pairs(&path, node, Some(bare), report);
            }
            "labels" => spec.labels.extend(value::pairs(&path, node, None, report)),
            "working_dir" => spec.working_dir = Some(report.text(&path, node)),
            "ports" => {
                for item in report.list(&path, node) {
                    spec.ports.extend(mounts::port(&path, item, report));
                }
            }
            "volumes" => {
                for item in report.list(&path, node) {
                    let mount = mounts::mount(&path, item, self.volumes, report);
                    spec.volumes.extend(mount);
                }
            }
            "secrets" => {
                for item in report.list(&path, node) {
                    let mount = super::secrets::mount(&path, item, self.secrets, report);
                    spec.secrets.extend(mount);
                }
            }
            "healthcheck" => spec.health = health(&path, node, report),
            "restart" if has(fields, "deploy", "restart_policy") => {
                report.note(
                    key.line,
                    &path,
                    "ignored: deploy.restart_policy overrides it",
                );
            }
            "restart" => restart(&path, node, spec, report),
            "stop_signal" => match StopSignal::parse(&report.text(&path, node)) {
                Ok(signal) => spec.stop_signal = Some(signal),
                Err(why) => report.unsupported(node.line, &path, &why),
            },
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

    /// Joins entrypoint and command, because `command` is the whole program here.
    fn finish(self, line: usize) -> Spec {
        let mut spec = self.spec;
        let entrypoint = self.entrypoint;
        let parts = (
            spec.image.is_some(),
            entrypoint.is_empty(),
            spec.command.is_empty(),
        );
        match parts {
            (true, true, false) => {
                let why = "`command` replaces the image's entrypoint too";
                self.report.note(line, &self.path, why);
            }
            (false, true, true) => {
                let why = "`image` or `command` is required";
                self.report.error(line, &self.path, why);
            }
            _ => {}
        }
        let command = std::mem::take(&mut spec.command);
        spec.command = entrypoint.into_iter().chain(command).collect();
        spec
    }
}

/// Whether `fields` has a map `outer` with the key `inner`.
fn has(fields: &[(Key, Node)], outer: &str, inner: &str) -> bool {
    let found = fields.iter().find(|(key, _)| key.name == outer);
    match found.map(|(_, node)| &node.value) {
        Some(Value::Map(fields)) => fields.iter().any(|(key, _)| key.name == inner),
        _ => false,
    }
}

fn restart(path: &str, node: &Node, spec: &mut Spec, report: &mut Report) {
    let text = report.text(path, node);
    let (word, count) = text.split_once(':').unwrap_or((&text, ""));
    spec.restart.condition = match word {
        "no" => RestartCondition::Never,
        "always" => RestartCondition::Always,
        "unless-stopped" => {
            report.note(node.line, path, "interpreted as always");
            RestartCondition::Always
        }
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

fn health(path: &str, node: &Node, report: &mut Report) -> Option<Health> {
    let mut test = None;
    let mut disabled = false;
    let mut health = Health::new(HealthCheck::Exec {
        command: Vec::new(),
    });
    let fields = report.map(path, node);
    for (key, node) in fields {
        let path = format!("{path}.{}", key.name);
        match key.name.as_str() {
            "test" => test = Some(check(&path, node, report)),
            "interval" => set_if_some(&mut health.interval_ms, report.parsed(&path, node, time_ms)),
            "timeout" => set_if_some(&mut health.timeout_ms, report.parsed(&path, node, time_ms)),
            "start_period" => {
                let period = report.parsed(&path, node, time_ms);
                set_if_some(&mut health.start_period_ms, period);
            }
            "retries" => set_if_some(&mut health.retries, report.number(&path, node)),
            "disable" => disabled = node.switch().unwrap_or(true),
            "start_interval" => {
                let why = "checks run at short intervals until the first one succeeds";
                report.unsupported(key.line, &path, why);
            }
            other if other.starts_with("x-") => {}
            _ => report.unknown(key, &path),
        }
    }
    if test.is_none() && !disabled {
        let why = "the image's own check cannot be used: set `test`";
        report.unsupported(node.line, path, why);
    }
    health.check = HealthCheck::Exec {
        command: test.flatten().filter(|_| !disabled)?,
    };
    Some(health)
}

fn set_if_some<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

/// The command of `test`. None for `NONE`, and after an error.
fn check(path: &str, node: &Node, report: &mut Report) -> Option<Vec<String>> {
    let shell = |line: &str| ["/bin/sh", "-c", line].map(str::to_owned).to_vec();
    let Value::List(items) = &node.value else {
        let line = report.text(path, node);
        return Some(shell(&line));
    };
    let words: Vec<String> = items.iter().map(|item| report.text(path, item)).collect();
    match words.first().map(String::as_str) {
        Some("NONE") => None,
        Some("CMD") if words.len() > 1 => Some(words[1..].to_vec()),
        Some("CMD-SHELL") if words.len() == 2 => Some(shell(&words[1])),
        _ => {
            let why = "must be [NONE], [CMD, program, ...] or [CMD-SHELL, line]";
            report.error(node.line, path, why);
            None
        }
    }
}
