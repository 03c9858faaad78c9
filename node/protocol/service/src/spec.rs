//! The specification of a service, as written in TOML, YAML or JSON, and as stored in the log.
//!
//! Unknown keys are errors. Omitted keys have the default documented at their field.

use crate::check::{LIST_LEN_MAX, NAME_PATTERN, REPLICAS_MAX, SECRET_NAME_PATTERN, TIME_MS_MAX};
use crate::is_default;
use base::tolerant::UnknownField;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

pub use crate::container::Container;
pub use crate::failover::{Failover, LEASE_MS_MIN};
pub use crate::mount::{
    Mount, REPLICATE_LABEL, REPLICATED_SIZE_BYTES, VolumeBackup, check_size_limit, volume_groups,
    volume_slot,
};
pub use crate::ports::{Port, PortMode, Protocol};
pub use crate::resilience::{Outliers, Retry, Shed, Timeouts};
pub use crate::routes::Route;
pub use crate::signal::StopSignal;
pub use crate::standby::Standby;
pub use crate::traffic::{Breaker, Traffic};

/// The specification of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "Self", deny_unknown_fields)] // The traits are implemented in `spec_serde`.
#[schemars(!remote, example = Spec::example())]
pub struct Spec {
    /// Unique in the cluster. 1 to 63 of `a-z`, `0-9` and `-`, beginning and ending with a letter
    /// or digit.
    #[schemars(pattern(NAME_PATTERN))]
    pub name: String,
    /// The stack that the service belongs to. The service's name is then `STACK-NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(NAME_PATTERN))]
    pub stack: Option<String>,
    /// Replicated (default) or global.
    #[serde(default)]
    pub mode: Mode,
    /// Number of tasks of a replicated service.
    #[serde(default = "one")]
    #[schemars(range(max = REPLICAS_MAX))]
    pub replicas: u32,
    /// Container image. Without one, `command` runs as a process on the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Instead of tasks, the cluster's own Kafka or etcd API serves this name, with a namespace of
    /// its own. Needs a stack, and 0 replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builtin: Option<crate::builtin::Builtin>,
    #[serde(
        default,
        skip_serializing_if = "crate::builtin::BuiltinSettings::is_default"
    )]
    pub builtin_settings: crate::builtin::BuiltinSettings,
    /// Program and arguments. With an image: replaces its entrypoint and command.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Environment variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Working directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// Settings that need an image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Box<Container>,
    /// Resource limits and reservations of a task.
    #[serde(default)]
    pub resources: Resources,
    /// Health check. Default: that of the image. Without any, a running process is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// As in Docker Compose: a task whose check has never passed keeps running, and gets traffic
    /// while no task is healthy. It still fails a rollout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub serve_unhealthy: bool,
    /// What to do when a task's process ends.
    #[serde(default)]
    pub restart: Restart,
    /// Number of restarts that operators have requested. A higher number replaces all tasks. An
    /// update with a lower number keeps the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restarts: u32,
    /// Whether the service has no running tasks for now, as after `stack stop`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stopped: bool,
    /// Set by the cluster for a one-off run of another service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_off: Option<Box<crate::one_off::OneOff>>,
    /// Runs the tasks only at these times: the five fields of cron, such as `30 2 * * *`. They are
    /// in UTC, unless a time zone precedes them: `CRON_TZ=Europe/Berlin 30 2 * * *`. Needs the
    /// restart condition `never` or `on-failure`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// How a new version replaces the old one.
    #[serde(default)]
    pub update: Update,
    /// Time between the stop signal and the kill, milliseconds.
    #[serde(default = "stop_grace_ms")]
    #[schemars(range(max = TIME_MS_MAX))]
    pub stop_grace_ms: u64,
    /// Signal that stops a task. Default: the signal that its image names, otherwise `SIGTERM`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<StopSignal>,
    /// Which workers may run the tasks.
    #[serde(default)]
    pub placement: Placement,
    /// What a standby site does with the service. Changes start no rollout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby: Standby,
    /// Volumes. Each one is mounted on one worker at a time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub volumes: Vec<Mount>,
    /// Puts its volumes into backups. Changes start no rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Box<VolumeBackup>>,
    /// For a service that must never run twice. Its tasks run only while their worker has a lease
    /// from the managers: they stop with the worker's process, and within 30 s without managers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lease: bool,
    /// When the tasks of a lost machine are replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failover: Failover,
    /// Secrets, available to tasks as files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub secrets: Vec<SecretMount>,
    /// Ports under which the service is reached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub ports: Vec<Port>,
    /// Ports that other services reach under the service's name, without being published.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX), inner(range(min = 1)))]
    pub expose: Vec<u16>,
    /// HTTP requests that every worker forwards to the service, by host name and path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub routes: Vec<Route>,
    /// Services that a task without an image calls: `db:5432` sets `SEAWORTHY_ADDRESS_DB_5432`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub upstreams: Vec<String>,
    /// Services without which it fails, as `NAME` or `NAME:PORT` with their full names. Only
    /// predictions and placement use it. Changes start no rollout.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub depends_on: Vec<String>,
    /// Tasks without an image resolve the names of services, as containers do. Their workers must
    /// run as root, with iproute2 and nftables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_dns: bool,
    /// Limits for the connections to the service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub traffic: Traffic,
    /// Priority of the service. A degradation level refuses the calls to lower classes first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub class: crate::class::Class,
    /// While this feature is off, all calls to the service are refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature: Option<crate::policy::Feature>,
    /// The objective from which the error budget follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slo: Option<crate::slo::Slo>,
    /// For people and tools. Changes start no rollout.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// Number of tasks of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// As many as `replicas`.
    #[default]
    Replicated,
    /// One on each matching worker.
    Global,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Resources {
    /// Upper limit of the task's usage, enforced by the executor.
    pub limits: Amounts,
    /// Reserved for the task on its worker. The sum of reservations never exceeds the worker's
    /// capacity.
    pub reservations: Amounts,
}

/// Amounts of resources. Zero: not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Amounts {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Bytes.
    pub memory_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Health {
    pub check: HealthCheck,
    /// Interval between checks, milliseconds.
    #[serde(default = "health_interval_ms")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub interval_ms: u64,
    /// Timeout of one check, milliseconds.
    #[serde(default = "health_timeout_ms")]
    #[schemars(range(min = 1, max = TIME_MS_MAX))]
    pub timeout_ms: u64,
    /// Number of consecutive failures after which a running task counts as unhealthy and is
    /// stopped.
    #[serde(default = "health_retries")]
    #[schemars(range(min = 1))]
    pub retries: u32,
    /// Time after the start during which failures do not count, milliseconds.
    #[serde(default)]
    #[schemars(range(max = TIME_MS_MAX))]
    pub start_period_ms: u64,
    /// Interval until the first success, milliseconds. Zero: the worker chooses a short one.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = TIME_MS_MAX))]
    pub start_interval_ms: u64,
}

/// What a health check does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum HealthCheck {
    /// `GET` to a port of the task. Healthy if the status is below 400.
    Http {
        #[schemars(range(min = 1))]
        port: u16,
        /// With the leading `/`.
        #[schemars(pattern("^/"))]
        path: String,
    },
    /// TCP connection to a port of the task.
    Tcp {
        #[schemars(range(min = 1))]
        port: u16,
    },
    /// Runs a program. Healthy if it exits with code 0.
    Exec {
        #[schemars(length(min = 1))]
        command: Vec<String>,
    },
}

/// What to do when a task's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Restart {
    /// When the worker restarts it.
    pub condition: RestartCondition,
    /// Delay before the first restart, milliseconds. Doubles with each restart within the window.
    #[schemars(range(max = TIME_MS_MAX))]
    pub delay_ms: u64,
    /// Maximum delay, milliseconds.
    #[schemars(range(max = TIME_MS_MAX))]
    pub delay_max_ms: u64,
    /// Maximum number of restarts within the window. After that the task has failed, and its slot
    /// gets a new one. Zero: no limit.
    pub attempts_max: u32,
    /// After running for this time, delay and number of restarts are reset, milliseconds.
    #[schemars(range(max = TIME_MS_MAX))]
    pub window_ms: u64,
}

/// When a task's process is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RestartCondition {
    Never,
    /// When it failed.
    OnFailure,
    /// Also when it exited with code 0.
    #[default]
    Always,
}

/// How a new version replaces the old one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Update {
    /// Whether the new or the old task goes first. Always stop-first for services with a
    /// single-writer volume or a lease.
    pub order: Order,
    /// When a machine shuts down, tasks without data move start-first, whatever `order` is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub start_first_on_shutdown: bool,
    /// Maximum number of tasks above the wanted number, for start-first.
    pub surge_max: u32,
    /// Maximum number of tasks below the wanted number. This or `surge_max` must be above zero.
    pub unavailable_max: u32,
    /// Pause between two steps, milliseconds.
    #[schemars(range(max = TIME_MS_MAX))]
    pub delay_ms: u64,
    /// How long a new task must run before it counts as good, milliseconds.
    #[schemars(range(max = TIME_MS_MAX))]
    pub monitor_ms: u64,
    /// Maximum time from assignment to running, milliseconds. Pulling the image has its own limit,
    /// ten times as long. A task that has not crashed also gets the start period and the retries of
    /// its health check, if those are longer.
    #[schemars(range(max = TIME_MS_MAX))]
    pub progress_ms: u64,
    /// Maximum share of new tasks that may fail, percent.
    #[schemars(range(max = 100))]
    pub failures_max_percent: u32,
    /// What to do when more tasks fail.
    pub on_failure: OnFailure,
    /// Steps of a canary rollout: shares of the tasks, rising, percent. The rollout waits for
    /// `canary_window_ms` at each. Empty: no canary.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(inner(range(min = 1, max = 100)))]
    pub canary_percent: Vec<u32>,
    /// How long the rollout waits at each canary step, milliseconds.
    #[schemars(range(max = TIME_MS_MAX))]
    pub canary_window_ms: u64,
    /// Moves the calls to the new version in checked steps, while all old tasks stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ramp: Option<crate::ramp::Ramp>,
}

/// Order in which two tasks of a slot are started and stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    /// The new task runs before the old one stops.
    #[default]
    StartFirst,
    /// The old task ends before the new one starts.
    StopFirst,
}

/// What a rollout does when too many tasks of the new version fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OnFailure {
    /// Stops the rollout and waits for an operator.
    Pause,
    Continue,
    /// Returns to the previous version.
    #[default]
    Rollback,
}

/// Which workers may run the tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Placement {
    /// Constraints that must all match: `node.labels.KEY == VALUE`, `node.name != VALUE`,
    /// `node.platform == linux/amd64`, `node.role == manager`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub constraints: Vec<String>,
    /// Labels over whose values the tasks are spread, the most important first: `zone`, `rack`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub spread: Vec<String>,
    /// Maximum number of tasks on one worker. Zero: no limit.
    pub replicas_per_node_max: u32,
    /// When running tasks are moved for a better spread.
    pub rebalance: Rebalance,
    /// Volumes that belong on the same worker as those of this service, because a service that may
    /// not exist yet mounts them together. Changes start no rollout.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub with_volumes: Vec<String>,
    /// Services of a stack with the same value spread like replicas. Changes start no rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_group: Option<String>,
    /// Set by `apply`, and used only to place the first task.
    #[serde(skip_serializing_if = "is_default")]
    pub upcoming: Box<crate::grouping::Upcoming>,
}

/// When running tasks are moved for a better spread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Rebalance {
    /// Only on request.
    #[default]
    Manual,
    /// Also when a worker joins or comes back (moby/moby#24103).
    OnJoin,
}

/// A secret in a task, written as a name or as a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SecretMount {
    pub secret: String,
    /// File name in the task's directory of secrets, or an absolute path in its container.
    /// Default: the name of the secret.
    pub target: String,
    /// File mode. Default: 0400.
    pub mode: u32,
    /// User and group of the file in a container that starts as root. Default: those of the task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<(u32, u32)>,
}

impl SecretMount {
    /// The secret under its own name, readable only by its owner.
    pub fn new(secret: impl Into<String>) -> Self {
        let secret = secret.into();
        SecretMount {
            target: secret.clone(),
            secret,
            mode: SECRET_MODE,
            owner: None,
        }
    }
}

impl JsonSchema for SecretMount {
    fn schema_name() -> Cow<'static, str> {
        "SecretMount".into()
    }

    fn json_schema(all: &mut SchemaGenerator) -> Schema {
        let is_request = all.contract().is_deserialize();
        let required: &[&str] = if is_request {
            &["secret"]
        } else {
            &["secret", "target", "mode"]
        };
        let name = json_schema!({ "type": "string", "pattern": SECRET_NAME_PATTERN });
        let table = json_schema!({
            "type": "object",
            "properties": {
                "secret": name,
                "target": {
                    "type": "string",
                    "description": "File name in the task's directory of secrets, or an absolute path in its container. Default: the name of the secret.",
                },
                "mode": {
                    "type": "integer",
                    "minimum": 0,
                    "maximum": 0o777,
                    "description": "File mode. Default: 0400.",
                },
                "owner": {
                    "type": "array",
                    "items": { "type": "integer", "minimum": 0, "maximum": u32::MAX },
                    "minItems": 2,
                    "maxItems": 2,
                    "description": "User and group of the file in a container that starts as root.",
                },
            },
            "required": required,
            "additionalProperties": false,
        });
        if is_request {
            json_schema!({ "anyOf": [name, table] })
        } else {
            table
        }
    }
}

/// Default file mode: readable only by the owner.
const SECRET_MODE: u32 = 0o400;

impl<'de> Deserialize<'de> for SecretMount {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(SecretMountVisitor)
    }
}

/// Parses a secret that is written as a name or as a table.
struct SecretMountVisitor;

impl<'de> Visitor<'de> for SecretMountVisitor {
    type Value = SecretMount;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(
            "a secret: a name, or a table with `secret` and optionally `target` and `mode`",
        )
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<SecretMount, E> {
        Ok(SecretMount::new(name))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> Result<SecretMount, A::Error> {
        let (mut secret, mut target, mut mode, mut owner) = (None, None, None, None);
        while let Some(key) = pairs.next_key::<String>()? {
            match key.as_str() {
                "secret" => secret = Some(pairs.next_value::<String>()?),
                "target" => target = pairs.next_value::<Option<String>>()?,
                "owner" => owner = pairs.next_value()?,
                "mode" => mode = pairs.next_value::<Option<u32>>()?,
                other => {
                    let unknown = pairs.next_value::<UnknownField>();
                    unknown.map_err(|_| {
                        Error::unknown_field(other, &["secret", "target", "mode", "owner"])
                    })?;
                }
            }
        }
        let secret = secret.ok_or_else(|| Error::missing_field("secret"))?;
        Ok(SecretMount {
            target: target.unwrap_or_else(|| secret.clone()),
            mode: mode.unwrap_or(SECRET_MODE),
            owner,
            secret,
        })
    }
}

impl Spec {
    fn example() -> Self {
        Spec::new("web", &["sleep", "1"])
    }

    /// A service that runs `command`, with defaults for everything else.
    pub fn new(name: impl Into<String>, command: &[&str]) -> Self {
        Spec {
            name: name.into(),
            stack: None,
            mode: Mode::default(),
            replicas: one(),
            image: None,
            builtin: None,
            builtin_settings: Default::default(),
            command: command.iter().map(|&word| word.to_owned()).collect(),
            env: BTreeMap::new(),
            working_dir: None,
            container: Box::default(),
            resources: Resources::default(),
            health: None,
            serve_unhealthy: false,
            restart: Restart::default(),
            restarts: 0,
            stopped: false,
            one_off: None,
            schedule: None,
            update: Update::default(),
            stop_grace_ms: stop_grace_ms(),
            stop_signal: None,
            placement: Placement::default(),
            standby: Standby::default(),
            volumes: Vec::new(),
            backup: None,
            lease: false,
            failover: Failover::default(),
            secrets: Vec::new(),
            ports: Vec::new(),
            expose: Vec::new(),
            routes: Vec::new(),
            upstreams: Vec::new(),
            depends_on: Vec::new(),
            cluster_dns: false,
            traffic: Traffic::default(),
            class: Default::default(),
            feature: None,
            slo: None,
            labels: BTreeMap::new(),
        }
    }

    /// What is stored when `self` replaces `current`. A file does not know about restarts.
    pub fn replacing(mut self, current: &Spec) -> Spec {
        self.restarts = self.restarts.max(current.restarts);
        self
    }

    /// The secrets that a worker needs for a task: its files, and the registry's credentials.
    pub fn secret_names(&self) -> impl Iterator<Item = &String> {
        let files = self.secrets.iter().map(|mount| &mount.secret);
        files
            .chain(self.archive_parts())
            .chain(self.mount_secrets())
            .chain(&self.container.registry_secret)
    }

    /// Whether it has tasks only now and then: on its schedule, or as a one-off run. Such a task is
    /// never moved, and no task is missing without one.
    pub fn is_occasional(&self) -> bool {
        self.schedule.is_some() || self.one_off.is_some()
    }

    /// Whether it has a volume that only one task may use at a time.
    pub fn is_single_writer(&self) -> bool {
        self.volumes.iter().any(|mount| !mount.shared)
    }

    /// Whether two tasks of one slot cannot run at the same time, whatever the update policy says.
    pub fn is_always_stop_first(&self) -> bool {
        let needs_one_port = self.mode == Mode::Global && !self.host_ports().is_empty();
        self.lease || self.is_single_writer() || needs_one_port || self.container.host_network
    }

    /// Whether two tasks of one slot can run at once, and have no files that both would write.
    pub fn may_overlap(&self) -> bool {
        !self.is_always_stop_first()
            && self.volumes.is_empty()
            && self.container.devices.is_empty()
            && !self.writes_network_volume()
            && self.container.binds.iter().all(|bind| bind.read_only)
    }

    /// Whether a change from `self` to `other` needs new tasks: more than labels, number of tasks
    /// and policies changed.
    pub fn needs_rollout(&self, other: &Spec) -> bool {
        let run = |spec: &Spec| Spec {
            mode: Mode::default(),
            replicas: 1,
            stopped: false,
            serve_unhealthy: false,
            update: Update::default(),
            labels: BTreeMap::new(),
            ports: spec.template_ports(),
            depends_on: Vec::new(),
            routes: Vec::new(),
            traffic: Traffic::default(),
            class: Default::default(),
            feature: None,
            slo: None,
            placement: Placement {
                rebalance: Rebalance::default(),
                with_volumes: Vec::new(),
                peer_group: None,
                upcoming: Box::default(),
                ..spec.placement.clone()
            },
            backup: None,
            standby: Standby::default(),
            failover: Failover {
                delay_ms: 0,
                ..spec.failover
            },
            ..spec.clone()
        };
        run(self) != run(other)
    }
}

impl Health {
    pub fn new(check: HealthCheck) -> Self {
        Health {
            check,
            interval_ms: health_interval_ms(),
            timeout_ms: health_timeout_ms(),
            retries: health_retries(),
            start_period_ms: 0,
            start_interval_ms: 0,
        }
    }

    /// How long a task may take to pass its first check, milliseconds.
    pub fn start_timeout_ms(&self) -> u64 {
        let retries = u64::from(self.retries.max(1));
        let retries_ms = self.interval_ms.saturating_mul(retries);
        retries_ms.saturating_add(self.start_period_ms)
    }
}

impl Default for Restart {
    fn default() -> Self {
        Restart {
            condition: RestartCondition::default(),
            delay_ms: 1_000,
            delay_max_ms: 60_000,
            attempts_max: 5,
            window_ms: 120_000,
        }
    }
}

impl Default for Update {
    fn default() -> Self {
        Update {
            order: Order::default(),
            start_first_on_shutdown: false,
            surge_max: 1,
            unavailable_max: 0,
            delay_ms: 0,
            monitor_ms: 5_000,
            progress_ms: 120_000,
            failures_max_percent: 10,
            on_failure: OnFailure::default(),
            canary_percent: Vec::new(),
            canary_window_ms: 300_000,
            ramp: None,
        }
    }
}

fn one() -> u32 {
    1
}

fn stop_grace_ms() -> u64 {
    10_000
}

fn health_interval_ms() -> u64 {
    30_000
}

fn health_timeout_ms() -> u64 {
    10_000
}

fn health_retries() -> u32 {
    3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_keys_have_defaults() {
        let spec: Spec = toml::from_str("name = 'web'\ncommand = ['sleep', '1']\n").unwrap();
        assert_eq!(spec, Spec::new("web", &["sleep", "1"]));
    }

    #[test]
    fn specification_survives_json() {
        let mut spec = Spec::new("web", &["a"]);
        spec.health = Some(Health {
            check: HealthCheck::Http {
                port: 80,
                path: "/health".to_owned(),
            },
            interval_ms: 1,
            timeout_ms: 2,
            retries: 3,
            start_period_ms: 4,
            start_interval_ms: 0,
        });
        let json = serde_json::to_string(&spec).unwrap();
        assert_eq!(serde_json::from_str::<Spec>(&json).unwrap(), spec);
    }

    #[test]
    fn unknown_key_is_an_error() {
        let error = toml::from_str::<Spec>("name = 'web'\nreplica = 3\n").unwrap_err();
        assert!(error.to_string().contains("replica"), "{error}");
    }

    #[test]
    fn only_changes_of_contents_need_a_rollout() {
        let old = Spec::new("web", &["a"]);
        let mut new = old.clone();
        new.replicas = 7;
        new.labels.insert("a".to_owned(), "b".to_owned());
        assert!(!old.needs_rollout(&new));
        new.command.push("b".to_owned());
        assert!(old.needs_rollout(&new));
    }
}
