//! The flags of `service create` and `service update`, and what they change in a specification.

use crate::Error;
use crate::args::{duration_ms, one_of};
use crate::traffic::flags::TrafficFlags;
use clap::Args;
use service::Spec;
use service::spec::{
    Health, HealthCheck, Mode, OnFailure, Order, Port, PortMode, Protocol, Rebalance,
    RestartCondition, Standby, StopSignal,
};
use service::units::{bytes, cpu};

const SERVICE_HEADING: &str = "Service";
const PLACEMENT_HEADING: &str = "Placement and resources";
const HEALTH_HEADING: &str = "Health, restart and stop";
const ROLLOUT_HEADING: &str = "Rollouts";

#[derive(Clone, Debug, Default, Args)]
pub struct SpecFlags {
    /// Container image; without one, COMMAND runs as a process on the worker's machine
    #[arg(long, value_name = "IMAGE", help_heading = SERVICE_HEADING)]
    pub image: Option<String>,
    /// Number of replicas
    #[arg(long, short = 'n', value_name = "N", help_heading = SERVICE_HEADING)]
    pub replicas: Option<u32>,
    /// Service mode: replicated (default), or global for one task on each matching worker
    #[arg(long, value_name = "MODE", value_parser = one_of::<Mode>(&["replicated", "global"]), help_heading = SERVICE_HEADING)]
    #[arg(hide_possible_values = true)]
    pub mode: Option<Mode>,
    /// Set an environment variable; repeatable
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = pair, help_heading = SERVICE_HEADING)]
    pub env: Vec<(String, String)>,
    /// Remove an environment variable
    #[arg(long, value_name = "KEY", help_heading = SERVICE_HEADING)]
    pub env_rm: Vec<String>,
    /// Working directory
    #[arg(long, value_name = "DIR", help_heading = SERVICE_HEADING)]
    pub workdir: Option<String>,
    /// Run on a cron schedule such as "30 2 * * *" (UTC) or "CRON_TZ=Europe/Berlin 30 2 * * *"
    #[arg(long, value_name = "TIMES", help_heading = SERVICE_HEADING)]
    pub schedule: Option<String>,
    /// Set a label; repeatable
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = pair, help_heading = SERVICE_HEADING)]
    pub label: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY", help_heading = SERVICE_HEADING)]
    pub label_rm: Vec<String>,
    /// Publish a port on every worker; tasks without an image listen on $PORT. With /host, the task
    /// listens on the port directly, and only on its own worker. With the prefix 127.0.0.1:, the
    /// port is reachable only from the workers' own machines
    #[arg(long, short, value_name = "PORT[:TARGET][/udp|/host]", value_parser = port, help_heading = PLACEMENT_HEADING)]
    pub publish: Vec<Port>,
    /// Route HTTP requests from every worker to port TARGET. For HTTPS, give a SECRET containing
    /// the certificate and its key, or `acme` to use Let's Encrypt. TARGET:low and TARGET:critical
    /// set the class for load shedding
    #[arg(long, value_name = "HOST[:PORT][/PATH]=TARGET[,SECRET]", help_heading = PLACEMENT_HEADING)]
    pub route: Vec<service::spec::Route>,
    /// Give tasks without an image the address of a service: db:5432 sets SEAWORTHY_ADDRESS_DB_5432
    #[arg(long, value_name = "SERVICE:PORT", help_heading = PLACEMENT_HEADING)]
    pub upstream: Vec<String>,
    /// Let tasks without an image resolve service names; their workers must run as root
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", help_heading = PLACEMENT_HEADING)]
    pub cluster_dns: Option<bool>,
    /// Never run two instances of a task: it stops when its worker's process exits, and within 30s
    /// of losing contact with the managers
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", help_heading = PLACEMENT_HEADING)]
    pub lease: Option<bool>,
    /// Use a lease of this duration, from 10s to 30s; a shorter lease speeds up failover
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = PLACEMENT_HEADING)]
    pub lease_duration: Option<u64>,
    /// Wait this long for a lost task to return before it is replaced
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = PLACEMENT_HEADING)]
    pub failover_delay: Option<u64>,
    /// Mount a volume for one task at a time or, with :shared, for all tasks on its worker. Tasks
    /// without an image find it at the path in SEAWORTHY_VOLUME_NAME instead. Other options are ro,
    /// replicated, and per-replica, which gives each replica its own volume NAME-SLOT
    #[arg(long, value_name = "NAME:TARGET[:OPTION,...]", value_parser = mount, help_heading = PLACEMENT_HEADING)]
    pub volume: Vec<service::spec::Mount>,
    /// Provide a secret to the tasks as a file [default name: the name of the secret]
    #[arg(long, value_name = "NAME[:FILE]", value_parser = secret, help_heading = PLACEMENT_HEADING)]
    pub secret: Vec<service::spec::SecretMount>,
    /// Placement constraint, such as "node.labels.zone == north"
    #[arg(long, value_name = "CONSTRAINT", value_parser = constraint, help_heading = PLACEMENT_HEADING)]
    pub constraint: Vec<String>,
    /// Remove a placement constraint
    #[arg(long, value_name = "CONSTRAINT", value_parser = constraint, help_heading = PLACEMENT_HEADING)]
    pub constraint_rm: Vec<String>,
    /// Spread tasks over the values of this node label, such as zone; most important label first
    #[arg(long, value_name = "LABEL", help_heading = PLACEMENT_HEADING)]
    pub spread: Vec<String>,
    /// When to move running tasks for a better spread: manual (default) or on-join
    #[arg(long, value_name = "WHEN", value_parser = one_of::<Rebalance>(&["manual", "on-join"]), help_heading = PLACEMENT_HEADING)]
    #[arg(hide_possible_values = true)]
    pub rebalance: Option<Rebalance>,
    /// Maximum number of tasks on one worker; 0 for no limit
    #[arg(long, value_name = "N", help_heading = PLACEMENT_HEADING)]
    pub max_per_node: Option<u32>,
    /// CPUs to reserve, such as 0.5 or 250m
    #[arg(long, value_name = "CPUS", value_parser = cpu, help_heading = PLACEMENT_HEADING)]
    pub reserve_cpu: Option<u64>,
    /// Memory to reserve, such as 256MiB
    #[arg(long, value_name = "SIZE", value_parser = bytes, help_heading = PLACEMENT_HEADING)]
    pub reserve_memory: Option<u64>,
    /// CPU limit, such as 0.5 or 250m
    #[arg(long, value_name = "CPUS", value_parser = cpu, help_heading = PLACEMENT_HEADING)]
    pub limit_cpu: Option<u64>,
    /// Memory limit, such as 256MiB
    #[arg(long, value_name = "SIZE", value_parser = bytes, help_heading = PLACEMENT_HEADING)]
    pub limit_memory: Option<u64>,
    /// Health check: GET must return a status below 400
    #[arg(long, value_name = "PORT[/PATH]", value_parser = http, group = "check", help_heading = HEALTH_HEADING)]
    pub health_http: Option<(u16, String)>,
    /// Health check: the port must accept connections
    #[arg(long, value_name = "PORT", group = "check", help_heading = HEALTH_HEADING)]
    pub health_tcp: Option<u16>,
    /// Health check: the command must exit with code 0; arguments are split at spaces
    #[arg(long, value_name = "COMMAND", group = "check", help_heading = HEALTH_HEADING)]
    pub health_cmd: Option<String>,
    /// Disable the health check
    #[arg(long, group = "check", help_heading = HEALTH_HEADING)]
    pub no_health: bool,
    /// Time between health checks
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = HEALTH_HEADING)]
    pub health_interval: Option<u64>,
    /// Timeout of each health check
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = HEALTH_HEADING)]
    pub health_timeout: Option<u64>,
    /// Consecutive failures before a task is considered unhealthy
    #[arg(long, value_name = "N", help_heading = HEALTH_HEADING)]
    pub health_retries: Option<u32>,
    /// Startup period during which failed checks are not counted
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = HEALTH_HEADING)]
    pub health_start_period: Option<u64>,
    /// Restart policy: never, on-failure or always (default)
    #[arg(long, value_name = "WHEN", value_parser = one_of::<RestartCondition>(&["never", "on-failure", "always"]), help_heading = HEALTH_HEADING)]
    #[arg(hide_possible_values = true)]
    pub restart: Option<RestartCondition>,
    /// Delay before the first restart; doubles with each restart
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = HEALTH_HEADING)]
    pub restart_delay: Option<u64>,
    /// Restarts on one worker before the task is considered failed; 0 for no limit
    #[arg(long, value_name = "N", help_heading = HEALTH_HEADING)]
    pub restart_attempts: Option<u32>,
    /// Time between the stop signal and SIGKILL
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = HEALTH_HEADING)]
    pub stop_grace: Option<u64>,
    /// Signal that stops a task, such as SIGINT [default: the image's stop signal, or SIGTERM]
    #[arg(long, value_name = "SIGNAL", value_parser = StopSignal::parse, help_heading = HEALTH_HEADING)]
    pub stop_signal: Option<StopSignal>,
    /// Mode on a standby site: cold (do nothing), prepared (pull the image; default) or warm (run)
    #[arg(long, value_name = "MODE", value_parser = Standby::parse, help_heading = PLACEMENT_HEADING)]
    pub standby: Option<Standby>,
    /// Order when a task is replaced: start-first (default) or stop-first
    #[arg(long, value_name = "ORDER", value_parser = one_of::<Order>(&["start-first", "stop-first"]), help_heading = ROLLOUT_HEADING)]
    #[arg(hide_possible_values = true)]
    pub update_order: Option<Order>,
    /// Maximum number of extra tasks during a rollout
    #[arg(long, value_name = "N", help_heading = ROLLOUT_HEADING)]
    pub update_surge: Option<u32>,
    /// Maximum number of unavailable tasks during a rollout
    #[arg(long, value_name = "N", help_heading = ROLLOUT_HEADING)]
    pub update_unavailable: Option<u32>,
    /// Delay between rollout steps
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = ROLLOUT_HEADING)]
    pub update_delay: Option<u64>,
    /// How long a new task must run to count as successful
    #[arg(long, value_name = "TIME", value_parser = duration_ms, help_heading = ROLLOUT_HEADING)]
    pub update_monitor: Option<u64>,
    /// Percentage of new tasks that may fail
    #[arg(long, value_name = "PERCENT", help_heading = ROLLOUT_HEADING)]
    pub update_max_failures: Option<u32>,
    /// Action when more tasks fail: pause, continue or rollback (default)
    #[arg(long, value_name = "ACTION", value_parser = one_of::<OnFailure>(&["pause", "continue", "rollback"]), help_heading = ROLLOUT_HEADING)]
    #[arg(hide_possible_values = true)]
    pub update_on_failure: Option<OnFailure>,
    /// Percentages of updated tasks at which the rollout waits to detect failures, such as 5,25
    #[arg(long, value_name = "PERCENT,...", value_delimiter = ',', help_heading = ROLLOUT_HEADING)]
    pub update_canary: Vec<u32>,
    #[command(flatten)]
    pub container: crate::services::container_flags::ContainerFlags,
    #[command(flatten)]
    pub traffic: TrafficFlags,
    #[command(flatten)]
    pub slo: crate::services::slo_flags::SloFlags,
    /// Command and arguments; with an image, they replace those of the image
    #[arg(last = true, value_name = "COMMAND", help_heading = SERVICE_HEADING)]
    pub command: Vec<String>,
}

/// Applies `flags` to `spec`. Fields without a flag stay unchanged.
pub(crate) fn apply(flags: &SpecFlags, spec: &mut Spec) -> Result<(), Error> {
    apply_task(flags, spec);
    flags.container.apply(&mut spec.container);
    apply_placement(flags, spec);
    flags.traffic.apply(&mut spec.traffic);
    apply_health(flags, spec)?;
    apply_restart_and_stop(flags, spec);
    apply_rollout(flags, spec);
    flags.slo.apply(spec)
}

fn apply_task(flags: &SpecFlags, spec: &mut Spec) {
    if let Some(image) = &flags.image {
        spec.image = Some(image.clone());
    }
    set(&mut spec.replicas, flags.replicas);
    set(&mut spec.mode, flags.mode);
    if let Some(dir) = &flags.workdir {
        spec.working_dir = Some(dir.clone());
    }
    if flags.schedule.is_some() {
        spec.schedule.clone_from(&flags.schedule);
        if spec.restart.condition == RestartCondition::Always {
            spec.restart.condition = RestartCondition::Never;
        }
    }
    if !flags.command.is_empty() {
        spec.command.clone_from(&flags.command);
        spec.container.args.clear();
    }
    spec.env.extend(flags.env.iter().cloned());
    spec.env.retain(|key, _| !flags.env_rm.contains(key));
    spec.labels.extend(flags.label.iter().cloned());
    spec.labels.retain(|key, _| !flags.label_rm.contains(key));
}

fn apply_placement(flags: &SpecFlags, spec: &mut Spec) {
    replace(&mut spec.routes, &flags.route);
    replace(&mut spec.upstreams, &flags.upstream);
    spec.cluster_dns = flags.cluster_dns.unwrap_or(spec.cluster_dns);
    spec.lease = flags
        .lease
        .unwrap_or(spec.lease || flags.lease_duration.is_some());
    let kept_ms = spec.failover.lease_ms.filter(|_| spec.lease);
    spec.failover.lease_ms = flags.lease_duration.or(kept_ms);
    set(&mut spec.failover.delay_ms, flags.failover_delay);
    replace(&mut spec.ports, &flags.publish);
    replace(&mut spec.volumes, &flags.volume);
    if !flags.volume.is_empty() || !flags.container.bind.is_empty() {
        compose::set_path_volumes(spec, |bind| !bind.read_only);
    }
    replace(&mut spec.secrets, &flags.secret);
    replace(&mut spec.placement.constraints, &flags.constraint);
    let is_removed =
        |text: &str| constraint(text).is_ok_and(|rule| flags.constraint_rm.contains(&rule));
    spec.placement.constraints.retain(|text| !is_removed(text));
    replace(&mut spec.placement.spread, &flags.spread);
    set(
        &mut spec.placement.replicas_per_node_max,
        flags.max_per_node,
    );
    set(&mut spec.placement.rebalance, flags.rebalance);
    let resources = &mut spec.resources;
    set(&mut resources.reservations.cpu_milli, flags.reserve_cpu);
    set(
        &mut resources.reservations.memory_bytes,
        flags.reserve_memory,
    );
    set(&mut resources.limits.cpu_milli, flags.limit_cpu);
    set(&mut resources.limits.memory_bytes, flags.limit_memory);
}

fn apply_health(flags: &SpecFlags, spec: &mut Spec) -> Result<(), Error> {
    if flags.no_health {
        spec.health = None;
        spec.container.image_health.disable = spec.image.is_some();
    }
    if let Some(check) = check(flags)? {
        match &mut spec.health {
            Some(health) => health.check = check,
            None => spec.health = Some(Health::new(check)),
        }
    }
    let times = [
        flags.health_interval,
        flags.health_timeout,
        flags.health_start_period,
    ];
    let named = times.iter().any(Option::is_some) || flags.health_retries.is_some();
    match &mut spec.health {
        Some(health) => {
            set(&mut health.interval_ms, flags.health_interval);
            set(&mut health.timeout_ms, flags.health_timeout);
            set(&mut health.start_period_ms, flags.health_start_period);
            set(&mut health.retries, flags.health_retries);
            Ok(())
        }
        None if named => Err(Error::usage(
            "the service has no health check to configure",
            "add --health-http, --health-tcp or --health-cmd",
        )),
        None => Ok(()),
    }
}

/// The health check in the flags.
fn check(flags: &SpecFlags) -> Result<Option<HealthCheck>, Error> {
    if let Some((port, path)) = flags.health_http.clone() {
        return Ok(Some(HealthCheck::Http { port, path }));
    }
    if let Some(port) = flags.health_tcp {
        return Ok(Some(HealthCheck::Tcp { port }));
    }
    let Some(line) = &flags.health_cmd else {
        return Ok(None);
    };
    let command: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    if command.is_empty() {
        let hint = "use a command, such as --health-cmd \"./check --fast\"";
        return Err(Error::usage("--health-cmd is empty", hint));
    }
    Ok(Some(HealthCheck::Exec { command }))
}

fn apply_restart_and_stop(flags: &SpecFlags, spec: &mut Spec) {
    set(&mut spec.restart.condition, flags.restart);
    set(&mut spec.restart.delay_ms, flags.restart_delay);
    set(&mut spec.restart.attempts_max, flags.restart_attempts);
    // The first delay must not exceed the longest one.
    let delay_ms = spec.restart.delay_ms;
    spec.restart.delay_max_ms = spec.restart.delay_max_ms.max(delay_ms);
    set(&mut spec.stop_grace_ms, flags.stop_grace);
    spec.stop_signal = flags.stop_signal.or(spec.stop_signal);
    set(&mut spec.standby, flags.standby);
}

fn apply_rollout(flags: &SpecFlags, spec: &mut Spec) {
    let update = &mut spec.update;
    set(&mut update.order, flags.update_order);
    update.start_first_on_shutdown &= flags.update_order.is_none();
    set(&mut update.on_failure, flags.update_on_failure);
    set(&mut update.surge_max, flags.update_surge);
    set(&mut update.unavailable_max, flags.update_unavailable);
    set(&mut update.delay_ms, flags.update_delay);
    set(&mut update.monitor_ms, flags.update_monitor);
    set(&mut update.failures_max_percent, flags.update_max_failures);
    replace(&mut update.canary_percent, &flags.update_canary);
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

pub(crate) fn replace<T: Clone>(list: &mut Vec<T>, given: &[T]) {
    if !given.is_empty() {
        *list = given.to_vec();
    }
}

/// Parses `KEY=VALUE`.
fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("\"{text}\" is not KEY=VALUE")),
    }
}

/// Parses `PORT/host`, or `PORT` or `PORT:TARGET` with an optional `/tcp` or `/udp`. These may
/// follow `127.0.0.1:`.
fn port(text: &str) -> Result<Port, String> {
    let number = |text: &str| match text.parse::<u16>() {
        Ok(0) | Err(_) => Err(format!("\"{text}\" is not a port: 1 to 65535")),
        Ok(port) => Ok(port),
    };
    if let Some(port) = text.strip_suffix("/host") {
        return Ok(Port {
            host: number(port)?,
            mode: PortMode::Host,
            ..Port::default()
        });
    }
    let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let unknown = || format!("\"/{protocol}\" is unknown: use /tcp, /udp or /host");
    let protocol = Protocol::parse(protocol).ok_or_else(unknown)?;
    let (text, mode) = match text.strip_prefix("127.0.0.1:") {
        Some(rest) => (rest, PortMode::Loopback),
        None => (text, PortMode::Ingress),
    };
    let (host, target) = text.split_once(':').unwrap_or((text, text));
    let (host, target) = (number(host)?, number(target)?);
    Ok(Port {
        host,
        target: if target == host { 0 } else { target },
        mode,
        protocol,
    })
}

/// Parses `NAME:TARGET` or `NAME:TARGET:OPTION,...`.
fn mount(text: &str) -> Result<service::spec::Mount, String> {
    let parts: Vec<&str> = text.split(':').collect();
    let is_option = |word| matches!(word, "shared" | "ro" | "per-replica" | "replicated");
    let (volume, target, options) = match parts[..] {
        [volume, target] => (volume, target, ""),
        [volume, target, options] if options.split(',').all(is_option) => (volume, target, options),
        _ => {
            return Err(format!(
                "\"{text}\" is not NAME:TARGET or NAME:TARGET:shared; other options are ro, per-replica and replicated"
            ));
        }
    };
    if volume.is_empty() || target.is_empty() {
        return Err(format!("\"{text}\" has no volume name or no target"));
    }
    let has = |option| options.split(',').any(|word| word == option);
    Ok(service::spec::Mount {
        volume: volume.to_owned(),
        target: target.to_owned(),
        shared: has("shared"),
        read_only: has("ro"),
        per_replica: has("per-replica"),
        replicated: has("replicated"),
        ..Default::default()
    })
}

/// Parses `NAME` or `NAME:FILE`.
fn secret(text: &str) -> Result<service::spec::SecretMount, String> {
    let (name, target) = text.split_once(':').unwrap_or((text, text));
    service::check::secret_name(name)?;
    let mut mount = service::spec::SecretMount::new(name);
    target.clone_into(&mut mount.target);
    Ok(mount)
}

/// Parses and normalizes a placement constraint.
fn constraint(text: &str) -> Result<String, String> {
    service::constraint::Constraint::parse(text).map(|rule| rule.to_string())
}

/// Parses `PORT` or `PORT/PATH`.
fn http(text: &str) -> Result<(u16, String), String> {
    let (number, path) = match text.split_once('/') {
        Some((number, path)) => (number, format!("/{path}")),
        None => (text, "/".to_owned()),
    };
    let number = number.trim_start_matches(':');
    match number.parse() {
        Ok(0) | Err(_) => Err(format!(
            "\"{text}\" is not PORT or PORT/PATH, such as 8080/health"
        )),
        Ok(port) => Ok((port, path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_mounts_and_http_checks_are_parsed() {
        let given = |host, target, mode| {
            Ok(Port {
                host,
                target,
                mode,
                ..Port::default()
            })
        };
        let udp = port("53:5353/udp").unwrap();
        assert_eq!(
            (udp.host, udp.target, udp.protocol),
            (53, 5353, Protocol::Udp)
        );
        assert!(port("53/sctp").is_err() && port("53/udp/host").is_err());
        assert_eq!(port("127.0.0.1:81:80"), given(81, 80, PortMode::Loopback));
        assert_eq!(port("80"), given(80, 0, PortMode::Ingress));
        assert_eq!(port("8080:80"), given(8080, 80, PortMode::Ingress));
        assert_eq!(port("80/host"), given(80, 0, PortMode::Host));
        assert!(port("0").is_err() && port("a:1").is_err() && port("70000").is_err());
        assert!(mount("data:/d").is_ok_and(|mount| !mount.shared));
        assert!(mount("data:/d:shared").is_ok_and(|mount| mount.shared));
        assert!(mount("data").is_err() && mount(":/d").is_err() && mount("a:b:xx").is_err());
        assert_eq!(http("8080/a/b"), Ok((8080, "/a/b".to_owned())));
        assert_eq!(http("8080"), Ok((8080, "/".to_owned())));
        assert!(http("/health").is_err());
    }
}
