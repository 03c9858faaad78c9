//! The keys of one exported service. Each function is the inverse of a module of `keys`.

use super::{Definitions, short_name};
use serde::Serialize;
use serde_json::{Map, Value, json};
use service::Spec;
use service::container::Container;
use service::release::{DependencyCondition, ReleaseService};
use service::spec::{
    Amounts, HealthCheck, Mode, Mount, OnFailure, Order, Port, PortMode, Protocol,
    RestartCondition, Route,
};

/// A map that leaves out what has Compose's default: null, false, zero, and anything empty.
#[derive(Default)]
struct Keys(Map<String, Value>);

impl Keys {
    fn set(&mut self, key: &str, value: impl Serialize) -> &mut Self {
        let value = json!(value);
        let is_default = match &value {
            Value::Null | Value::Bool(false) => true,
            Value::Number(number) => number.as_u64() == Some(0),
            Value::Array(items) => items.is_empty(),
            Value::Object(map) => map.is_empty(),
            Value::Bool(true) | Value::String(_) => false,
        };
        if !is_default {
            self.0.insert(key.to_owned(), value);
        }
        self
    }

    fn list<T: Serialize>(&mut self, key: &str, items: impl Iterator<Item = T>) -> &mut Self {
        self.set(key, Vec::from_iter(items))
    }

    /// Sets a duration, unless it is `default_ms`.
    fn time(&mut self, key: &str, ms: u64, default_ms: u64) -> &mut Self {
        self.set(key, (ms != default_ms).then(|| duration(ms)))
    }

    fn take(&mut self) -> Value {
        Value::Object(std::mem::take(&mut self.0))
    }
}

pub(super) fn entry(stack: &str, released: &ReleaseService, defined: &mut Definitions) -> Value {
    let spec = &released.spec;
    let mut keys = Keys::default();
    keys.set("depends_on", dependencies(stack, released));
    keys.set("networks", networks(stack, spec, defined));
    if let Some(builtin) = spec.builtin {
        return keys.set("x-builtin", builtin.name()).take();
    }

    let mut labels = spec.labels.clone();
    labels.remove(crate::ORIGIN_LABEL);
    labels.remove(service::one_off::ENTRYPOINT_LABEL);
    keys.set("environment", &spec.env)
        .set("labels", labels)
        .set("working_dir", &spec.working_dir)
        .set("restart", restart(spec))
        .set("stop_signal", spec.stop_signal)
        .time(
            "stop_grace_period",
            spec.stop_grace_ms,
            defaults().stop_grace_ms,
        )
        .set("healthcheck", health(spec))
        .set("deploy", deploy(released))
        .list("ports", spec.ports.iter().map(port))
        .set("expose", &spec.expose)
        .set("volumes", mounts(stack, spec, defined))
        .set("secrets", secrets(spec, defined));

    keys.set("image", &spec.image)
        .set("x-process", spec.image.is_none());
    let entrypoint = spec.entrypoint().unwrap_or_default();
    let command = [&spec.command[entrypoint.len()..], &spec.container.args].concat();
    match spec.entrypoint() {
        // An empty entrypoint switches that of the image off.
        Some([]) if spec.image.is_some() => keys.set("entrypoint", ""),
        _ => keys.set("entrypoint", entrypoint),
    };
    keys.set("command", command);
    add_container(&spec.container, &mut keys);
    add_extensions(spec, &mut keys);
    keys.take()
}

fn defaults() -> Spec {
    Spec {
        update: crate::keys::default_update(),
        ..Spec::new("", &[])
    }
}

fn duration(ms: u64) -> String {
    if ms.is_multiple_of(1_000) {
        format!("{}s", ms / 1_000)
    } else {
        format!("{ms}ms")
    }
}

fn dependencies(stack: &str, released: &ReleaseService) -> Value {
    let mut all = Keys::default();
    for dependency in &released.dependencies {
        let condition = match dependency.condition {
            DependencyCondition::Started => "service_started",
            DependencyCondition::Healthy => "service_healthy",
            DependencyCondition::Completed => "service_completed_successfully",
        };
        let mut options = json!({ "condition": condition });
        if dependency.is_optional {
            options["required"] = json!(false);
        }
        if dependency.restart {
            options["restart"] = json!(true);
        }
        all.set(short_name(stack, &dependency.service), options);
    }
    all.take()
}

fn networks(stack: &str, spec: &Spec, defined: &mut Definitions) -> Map<String, Value> {
    let container = &spec.container;
    let aliases = container.aliases.iter();
    let mut aliases =
        Vec::from_iter(aliases.filter(|alias| !container.alias_checks.contains_key(*alias)));
    if container.networks.is_empty() && aliases.is_empty() {
        return Map::new();
    }

    let mut joined = Map::new();
    for name in spec.networks() {
        let own = name.strip_prefix(stack).and_then(|it| it.strip_prefix('_'));
        let key = own.unwrap_or(&name).to_owned();
        let definition = defined.networks.entry(&key).or_insert(json!({}));
        if own.is_none() {
            definition["name"] = json!(name);
        }
        if container.internal {
            definition["internal"] = json!(true);
        }

        // An alias is valid in all networks of its service, so one of them names it.
        let settings = Keys::default()
            .set("aliases", std::mem::take(&mut aliases))
            .take();
        joined.insert(key, settings);
    }
    joined
}

fn restart(spec: &Spec) -> Option<String> {
    if has_restart_policy(spec) {
        return None;
    }

    let attempts = spec.restart.attempts_max;
    Some(match spec.restart.condition {
        RestartCondition::Never => "no".to_owned(),
        RestartCondition::Always => "always".to_owned(),
        _ if attempts == defaults().restart.attempts_max => "on-failure".to_owned(),
        RestartCondition::OnFailure => format!("on-failure:{attempts}"),
    })
}

/// Whether the key `restart` is not enough.
fn has_restart_policy(spec: &Spec) -> bool {
    let policy = spec.restart;
    let default = defaults().restart;
    policy.delay_ms != default.delay_ms
        || policy.window_ms != default.window_ms
        || policy.attempts_max != default.attempts_max
            && policy.condition != RestartCondition::OnFailure
}

fn health(spec: &Spec) -> Value {
    let mut keys = Keys::default();
    let Some(health) = &spec.health else {
        let image = &spec.container.image_health;
        return keys
            .set("disable", image.disable)
            .set("interval", image.interval_ms.map(duration))
            .set("timeout", image.timeout_ms.map(duration))
            .set("retries", image.retries)
            .set("start_period", image.start_period_ms.map(duration))
            .set("start_interval", image.start_interval_ms.map(duration))
            .take();
    };

    if let HealthCheck::Exec { command } = &health.check {
        let words = std::iter::once("CMD").chain(command.iter().map(String::as_str));
        keys.list("test", words)
            .set("interval", duration(health.interval_ms))
            .set("timeout", duration(health.timeout_ms))
            .set("retries", health.retries)
            .set("start_period", duration(health.start_period_ms))
            .time("start_interval", health.start_interval_ms, 0);
    }
    keys.take()
}

fn deploy(released: &ReleaseService) -> Value {
    let spec = &released.spec;
    let spread = spec.placement.spread.iter();
    let placement = Keys::default()
        .set("constraints", &spec.placement.constraints)
        .list(
            "preferences",
            spread.map(|label| json!({ "spread": format!("node.labels.{label}") })),
        )
        .set(
            "max_replicas_per_node",
            spec.placement.replicas_per_node_max,
        )
        .take();

    let mut keys = Keys::default();
    keys.set("placement", placement)
        .set("update_config", update_config(released))
        .set(
            "restart_policy",
            has_restart_policy(spec).then(|| restart_policy(spec)),
        );

    // Any of Swarm's keys gives a health check the meaning that it has there.
    let has_check = spec.health.is_some() || !spec.container.image_health.disable;
    let is_for_swarm = has_check && !spec.serve_unhealthy && spec.schedule.is_none();
    if spec.mode == Mode::Global {
        keys.set("mode", "global");
    } else if is_for_swarm && keys.0.is_empty() {
        keys.set("mode", "replicated");
    }
    if spec.replicas != 1 {
        keys.0.insert("replicas".to_owned(), json!(spec.replicas));
    }

    let resources = Keys::default()
        .set("limits", amounts(spec.resources.limits))
        .set("reservations", amounts(spec.resources.reservations))
        .take();
    keys.set("resources", resources).take()
}

fn amounts(amounts: Amounts) -> Value {
    let cpus = (amounts.cpu_milli > 0).then(|| (amounts.cpu_milli as f64 / 1_000.0).to_string());
    Keys::default()
        .set("cpus", cpus)
        .set("memory", amounts.memory_bytes)
        .take()
}

fn restart_policy(spec: &Spec) -> Value {
    let policy = spec.restart;
    let default = defaults().restart;
    let condition = match policy.condition {
        RestartCondition::Never => "none",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::Always => "any",
    };
    let has_other_limit = policy.attempts_max != default.attempts_max;

    Keys::default()
        .set("condition", condition)
        .time("delay", policy.delay_ms, default.delay_ms)
        .time("window", policy.window_ms, default.window_ms)
        .set(
            "max_attempts",
            has_other_limit.then(|| policy.attempts_max.to_string()),
        )
        .take()
}

fn update_config(released: &ReleaseService) -> Value {
    let update = &released.spec.update;
    let default = defaults().update;
    let failure_action = match update.on_failure {
        OnFailure::Pause => released.no_rollback.then_some("pause"),
        OnFailure::Continue => Some("continue"),
        OnFailure::Rollback => Some("rollback"),
    };
    let (order, parallelism) = match update.order {
        Order::StartFirst => (Some("start-first"), update.surge_max),
        Order::StopFirst => (None, update.unavailable_max),
    };
    let percent = update.failures_max_percent;

    Keys::default()
        .set("order", order)
        .set("parallelism", Some(parallelism).filter(|tasks| *tasks > 1))
        .time("delay", update.delay_ms, default.delay_ms)
        .time("monitor", update.monitor_ms, default.monitor_ms)
        .set("failure_action", failure_action)
        .set(
            "max_failure_ratio",
            (percent > 0).then(|| f64::from(percent) / 100.0),
        )
        .take()
}

fn port(port: &Port) -> Value {
    let host = port.host;
    let target = port.target();
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    let address = match port.mode {
        PortMode::Ingress => "",
        PortMode::Loopback => "127.0.0.1:",
        PortMode::Ipv4 => "0.0.0.0:",
        PortMode::Host => {
            return json!({ "published": host, "target": target, "protocol": protocol, "mode": "host" });
        }
    };
    let text = format!("{address}{host}:{target}/{protocol}");
    json!(text.strip_suffix("/tcp").unwrap_or(&text))
}

fn mounts(stack: &str, spec: &Spec, defined: &mut Definitions) -> Vec<Value> {
    let mut items = Vec::new();
    for mount in spec.volumes.iter().filter(|it| it.worker_path.is_none()) {
        let definition = Keys::default()
            .set("x-replicated", mount.replicated)
            .set("x-per-replica", mount.per_replica)
            .set(
                "driver_opts",
                Keys::default().set("size", mount.size_bytes).take(),
            )
            .take();
        items.push(volume(stack, mount, definition, defined));
    }

    for network in &spec.container.network_volumes {
        let options =
            json!({ "type": network.kind, "device": network.device, "o": network.options });
        let definition = Keys::default()
            .set("x-shared", network.shared)
            .set("driver_opts", options)
            .take();
        let mount = Mount {
            volume: network.name.clone(),
            target: network.target.clone(),
            read_only: network.read_only,
            subpath: network.subpath.clone(),
            no_copy: network.no_copy,
            ..Mount::default()
        };
        items.push(volume(stack, &mount, definition, defined));
    }

    for bind in &spec.container.binds {
        let mut options = json!({ "create_host_path": bind.create });
        if bind.follow_mounts {
            options["propagation"] = json!("rslave");
        }
        let item = Keys::default()
            .set("type", "bind")
            .set("source", &bind.source)
            .set("target", &bind.target)
            .set("read_only", bind.read_only)
            .set("bind", options)
            .take();
        items.push(item);
    }
    items
}

/// Defines the volume of `mount`, and returns the entry for the service.
fn volume(stack: &str, mount: &Mount, mut definition: Value, defined: &mut Definitions) -> Value {
    // The key of another owner's volume must not be that of one of the stack.
    let key = match short_name(stack, &mount.volume) {
        name if name == mount.volume => {
            definition["name"] = json!(name);
            format!("external_{name}")
        }
        name => name.to_owned(),
    };
    defined.volumes.entry(&key).or_insert(definition);

    let options = Keys::default()
        .set("subpath", &mount.subpath)
        .set("nocopy", mount.no_copy)
        .take();
    Keys::default()
        .set("type", "volume")
        .set("source", key)
        .set("target", &mount.target)
        .set("read_only", mount.read_only)
        .set("volume", options)
        .take()
}

fn secrets(spec: &Spec, defined: &mut Definitions) -> Vec<Value> {
    let mut items = Vec::new();
    for mount in &spec.secrets {
        let definition = json!({ "external": true });
        defined.secrets.insert(mount.secret.clone(), definition);

        let mode = format!("{:04o}", mount.mode);
        items.push(json!({ "source": mount.secret, "target": mount.target, "mode": mode }));
    }
    items
}

fn add_container(container: &Container, keys: &mut Keys) {
    let security = [
        container.unconfined.then_some("seccomp:unconfined"),
        container.no_new_privileges.then_some("no-new-privileges"),
    ];
    let tmpfs = container.tmpfs.iter().map(|tmpfs| {
        let size = (tmpfs.size_bytes > 0).then(|| format!("size={}", tmpfs.size_bytes));
        match Vec::from_iter(size.into_iter().chain(tmpfs.options.clone())).join(",") {
            options if options.is_empty() => tmpfs.target.clone(),
            options => format!("{}:{options}", tmpfs.target),
        }
    });
    let hosts = container.extra_hosts.iter();
    let log_options = Keys::default()
        .set(
            "max-size",
            container.log_file_bytes.map(|it| it.to_string()),
        )
        .set("max-file", container.log_files.map(|it| it.to_string()))
        .take();

    keys.set("user", &container.user)
        .set("group_add", &container.group_add)
        .set("hostname", &container.hostname)
        .set("read_only", container.read_only)
        .set("init", container.init)
        .set("stdin_open", container.stdin_open)
        .set("tty", container.tty)
        .set("privileged", container.privileged)
        .set("cap_add", &container.cap_add)
        .set("cap_drop", &container.cap_drop)
        .list("security_opt", security.into_iter().flatten())
        .set("devices", &container.devices)
        .set("network_mode", container.host_network.then_some("host"))
        .set("pid", container.host_pid.then_some("host"))
        .set("pids_limit", container.pids_max)
        .set("ulimits", &container.ulimits)
        .set("sysctls", &container.sysctls)
        .list("tmpfs", tmpfs)
        .set(
            "storage_opt",
            Keys::default().set("size", container.storage_bytes).take(),
        )
        .set(
            "logging",
            Keys::default().set("options", log_options).take(),
        )
        .list(
            "extra_hosts",
            hosts.map(|host| format!("{}={}", host.name, host.address)),
        )
        .set("dns", &container.dns.servers)
        .set("dns_search", &container.dns.search)
        .set("dns_opt", &container.dns.options);
}

fn add_extensions(spec: &Spec, keys: &mut Keys) {
    let mut checked_aliases = Keys::default();
    for (alias, check) in &spec.container.alias_checks {
        checked_aliases.set(alias, format!("GET :{}{}", check.port, check.path));
    }
    let failover = Keys::default()
        .time("delay", spec.failover.delay_ms, 0)
        .set("lease", spec.failover.lease_ms.map(duration))
        .take();

    keys.list("x-routes", spec.routes.iter().map(route))
        .set("x-aliases", checked_aliases.take())
        .set("x-schedule", &spec.schedule)
        .set("x-registry-secret", &spec.container.registry_secret)
        .set("x-peer-group", &spec.placement.peer_group)
        .set("x-failover", failover);

    if let Some(backup) = &spec.backup {
        let mut options = Keys::default();
        options
            .set("command", &backup.command)
            .set("paths", &backup.paths);
        let is_plain = options.0.is_empty();
        keys.set(
            "x-backup",
            if is_plain {
                json!(true)
            } else {
                options.take()
            },
        );
    }
}

fn route(route: &Route) -> Value {
    Keys::default()
        .set("host", &route.host)
        .set("path", &route.path)
        .set("port", route.port)
        .set("target", route.target)
        .set("certificate", &route.certificate)
        .set("class", route.class)
        .set("feature", route.feature.as_ref().map(|it| &it.name))
        .take()
}
