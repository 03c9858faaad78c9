//! One service of a generated Compose file: its drawn options, and their YAML.

use super::{HTTP2_TARGET, PASSWORD, SECRET_MARK, STACKS, Stacks};
use crate::samples::UNSTABLE;
use rand::RngExt;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The label with [`Definition::edit`].
pub const EDIT_LABEL: &str = "edit";

/// The part that a service plays in its stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Stores what it gets in a volume.
    Db,
    /// A job that runs once.
    Migrate,
    /// Calls all others by name.
    Web,
    /// Has a route below that of `Web`.
    Cache,
    /// Stores uploads, in a volume that `Db` may share.
    Files,
    /// A global service, with a wildcard route.
    Agent,
    /// A process without a container.
    Tool,
    /// A job with a schedule.
    Cron,
}

impl Role {
    /// Each one comes after those on which it can depend.
    pub const ALL: [Role; 8] = {
        use Role::*;
        [Db, Migrate, Web, Cache, Files, Agent, Tool, Cron]
    };

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn name_in(self, stack: &str) -> String {
        format!("{stack}-{}", self.name())
    }

    pub(super) fn is_required(self) -> bool {
        matches!(self, Role::Db | Role::Web)
    }

    pub fn is_job(self) -> bool {
        matches!(self, Role::Migrate | Role::Cron)
    }

    /// Whether it may join the network that the stacks share.
    pub(super) fn is_public(self) -> bool {
        matches!(self, Role::Web | Role::Cache)
    }
}

/// What the files of one seed may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Health,
    Dependencies,
    Password,
    Configs,
    Networks,
    Placement,
    SlowStops,
    FlakyStarts,
    Shards,
    JoinedVolumes,
    Images,
}

pub(super) const FEATURES: [Feature; 11] = {
    use Feature::*;
    [
        Health,
        Dependencies,
        Password,
        Configs,
        Networks,
        Placement,
        SlowStops,
        FlakyStarts,
        Shards,
        JoinedVolumes,
        Images,
    ]
};

#[derive(Clone, Debug)]
pub struct Definition {
    pub stack: &'static str,
    pub role: Role,
    /// Unique in the run. Processes have it in their environment.
    pub revision: usize,
    /// Also changes with edits that need no new tasks.
    pub edit: u32,
    pub replicas: u32,
    pub(super) replica_range: Option<RangeInclusive<u32>>,
    /// Whether its tasks cannot run, so that its rollout fails.
    pub is_broken: bool,
    /// Whether a failed rollout returns to an earlier revision.
    pub rolls_back: bool,
    pub(super) command: Vec<String>,
    /// A tag begins with the milliseconds that a pull takes.
    image: String,
    /// As the file calls them.
    pub(super) networks: Vec<&'static str>,
    pub(super) port: Option<u16>,
    pub(super) volumes: Vec<&'static str>,
    pub(super) config: Option<String>,
    /// The oldest version of [`PASSWORD`] that its tasks may get, if they use it.
    pub(super) password_min: Option<u64>,
    /// The revision of the service on which it depends, and the condition.
    pub(super) needs: Option<(usize, &'static str)>,
    pub(super) has_health: bool,
    /// Whether its tasks may get requests before their health check has passed.
    pub(super) serves_unhealthy: bool,
    pub(super) grace_ms: u64,
    pub(super) stop_signal: &'static str,
    /// The worker that a constraint excludes.
    pub(super) avoids: Option<String>,
    /// The keys that the model does not need.
    options: Value,
}

fn one_of<T: Clone>(choices: &[T], rng: &mut impl RngExt) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

fn time(ms: RangeInclusive<u32>, rng: &mut impl RngExt) -> String {
    format!("{}ms", rng.random_range(ms))
}

impl Definition {
    pub(super) fn draw(
        stacks: &Stacks,
        stack: &'static str,
        role: Role,
        is_broken: bool,
        rng: &mut impl RngExt,
    ) -> Self {
        let allows = |feature| {
            let needs_release = matches!(feature, Feature::Configs | Feature::Dependencies);
            stacks.features.has(&feature) && !(needs_release && stacks.is_plain)
        };
        let mut features = FEATURES.to_vec();
        features.retain(|feature| allows(*feature) && rng.random_bool(0.6));
        let has = |feature| features.contains(&feature);
        let volumes = match role {
            Role::Db if allows(Feature::JoinedVolumes) => vec!["data", "uploads"],
            Role::Db if allows(Feature::Shards) => vec!["shard"],
            Role::Db => vec!["data"],
            Role::Files => vec!["uploads"],
            _ => Vec::new(),
        };
        let replica_range = match role {
            Role::Db if volumes == ["shard"] => Some(1..=2),
            Role::Web => Some(1..=stacks.replicas_max + 1),
            Role::Cache | Role::Tool => Some(0..=stacks.replicas_max),
            _ => None,
        };
        let mut networks = match role {
            Role::Web => vec!["default", "back"],
            Role::Db | Role::Cache if has(Feature::Networks) => vec!["back"],
            _ => vec!["default"],
        };
        networks.extend((role.is_public() && has(Feature::Networks)).then_some("edge"));
        let revision = stacks.revisions.len();
        let port = 7_000 + 100 * u16::from(stack != STACKS[0]) + 2 * role as u16;
        let password = stacks.passwords.keys().next_back().copied().unwrap_or(0);
        let mut service = Definition {
            stack,
            role,
            revision,
            edit: stacks.edits,
            replicas: replica_range
                .clone()
                .map_or(1, |range| rng.random_range(range)),
            replica_range,
            is_broken: is_broken && role != Role::Cron,
            rolls_back: rng.random_bool(0.3),
            command: Vec::new(),
            image: "sim".to_owned(),
            networks,
            port: (!role.is_job() && rng.random_bool(0.6)).then_some(port),
            volumes,
            config: (has(Feature::Configs) && role != Role::Tool)
                .then(|| format!("{SECRET_MARK}{stack}.{}", rng.random_range(0..3))),
            password_min: has(Feature::Password).then_some(password),
            needs: None,
            has_health: has(Feature::Health) && !role.is_job(),
            serves_unhealthy: false,
            grace_ms: rng.random_range(250..600),
            stop_signal: one_of(&["SIGTERM", "SIGINT", "SIGQUIT"], rng),
            avoids: None,
            options: json!({}),
        };
        service.draw_command(&features, rng);
        service.draw_policies(stacks.must_drain, rng);
        if service.has_health && role != Role::Agent && rng.random_bool(0.15) {
            service.omit_swarm_keys();
        }
        if allows(Feature::Images) {
            service.image = if service.is_broken && rng.random() {
                "sim:mistyped".to_owned()
            } else {
                format!("sim:{}-{revision}", one_of(&[5, 50, 400], rng))
            };
        }
        if has(Feature::Placement) && role.is_public() {
            service.draw_placement(stacks, rng);
        }
        if has(Feature::Dependencies) && role == Role::Web {
            service.draw_dependency(stacks, rng);
        }
        service
    }

    fn draw_command(&mut self, features: &[Feature], rng: &mut impl RngExt) {
        let mut line = "sim".to_owned();
        if self.role.is_job() && self.is_broken {
            self.command = ["sim", "crash-after", "100ms"].map(str::to_owned).into();
            return;
        }
        if self.role.is_job() {
            line += &format!(" exit-after {}", time(0..=500, rng));
        } else if features.contains(&Feature::SlowStops) {
            line += one_of(&[" ignore-term", " stop-takes 240ms"], rng);
        }
        if self.has_health {
            line += &format!(" slow-start {}", time(0..=300, rng));
            line += one_of(&["", "", " hiccups"], rng);
        }
        if features.contains(&Feature::FlakyStarts) {
            line += one_of(
                &[
                    " prepare-fails 0.2",
                    " start-fails 0.2",
                    " prepare-takes 250ms",
                ],
                rng,
            );
        }
        if self.is_broken {
            line += one_of(
                &[
                    " refuse",
                    " exit-after 100ms",
                    " crash-after 150ms",
                    " oom-after 400ms",
                    " unhealthy-after 350ms",
                ],
                rng,
            );
        }
        self.command = line.split(' ').map(str::to_owned).collect();
    }

    fn draw_policies(&mut self, must_drain: bool, rng: &mut impl RngExt) {
        let restart = match self.role {
            Role::Migrate if self.is_broken => one_of(&["none", "on-failure"], rng),
            Role::Migrate | Role::Cron => "on-failure",
            _ => "any",
        };
        let action = match one_of(&["pause", "pause", "pause", "continue"], rng) {
            // Its failing tasks would use up the update's budget, which a drain needs too.
            "continue" if self.is_broken && must_drain => "pause",
            action => action,
        };
        self.options["deploy"] = json!({
            "mode": if self.role == Role::Agent { "global" } else { "replicated" },
            "restart_policy": {
                "condition": restart,
                "delay": time(50..=200, rng),
                "max_attempts": rng.random_range(0..4),
                "window": one_of(&["1s", "2m"], rng),
            },
            "update_config": {
                "order": one_of(&["start-first", "stop-first"], rng),
                "parallelism": one_of(&[1, 1, 2, 0], rng) * self.replicas.div_ceil(4),
                "delay": time(0..=100, rng),
                "monitor": time(0..=300, rng),
                "failure_action": if self.rolls_back { "rollback" } else { action },
                "max_failure_ratio": one_of(&[0.0, 0.5], rng),
            },
        });
        // Without an order, updates are stop-first too, but a shutdown starts replacements first.
        if let Some(update) = self.options["deploy"]["update_config"].as_object_mut()
            && update["order"] == "stop-first"
            && rng.random_bool(0.7)
        {
            update.remove("order");
        }
        // By default, a failure returns the whole stack to its previous release.
        if let Some(update) = self.options["deploy"]["update_config"].as_object_mut()
            && update["failure_action"] == "pause"
            && rng.random_bool(0.8)
        {
            update.remove("failure_action");
        }
        if self.has_health {
            let has_hiccups = self.command.iter().any(|word| word == "hiccups");
            self.options["healthcheck"] = json!({
                "test": ["CMD", "check"],
                "interval": time(150..=700, rng),
                "retries": if has_hiccups { 3 } else { rng.random_range(1..=3) },
                "start_period": "1s",
            });
        }
        if !self.role.is_job() && rng.random_bool(0.25) {
            self.options["x-failover"] = json!({ "delay": time(300..=2_000, rng) });
        }
        if self.role == Role::Cron {
            self.options["x-schedule"] = json!("* * * * *");
        }
    }

    /// As in a file for Docker Compose, under which a task that was never healthy keeps running.
    fn omit_swarm_keys(&mut self) {
        self.options["deploy"] = json!({});
        self.options["restart"] = json!("always");
        self.options["healthcheck"]["timeout"] = json!("500ms");
        self.rolls_back = false;
        self.serves_unhealthy = true;
        if self.is_broken {
            self.command = ["sim", "slow-start", "1h"].map(str::to_owned).into();
        }
    }

    pub(super) fn has_constraints(&self) -> bool {
        self.options["deploy"]["placement"]["constraints"].is_array()
    }

    fn draw_placement(&mut self, stacks: &Stacks, rng: &mut impl RngExt) {
        let deploy = &mut self.options["deploy"];
        deploy["resources"] = json!({ "reservations": { "cpus": "0.05", "memory": "64M" } });
        deploy["placement"] = match rng.random_range(0..4) {
            0 => json!({ "constraints": ["node.labels.tier != slow"] }),
            1 => json!({ "preferences": [{ "spread": "node.labels.zone" }] }),
            2 => {
                let most = (stacks.replicas_max as usize + 1).div_ceil(stacks.workers.len());
                json!({ "max_replicas_per_node": most })
            }
            _ => {
                let worker = self.avoids.insert(one_of(&stacks.workers, rng));
                json!({ "constraints": [format!("node.hostname != {worker}")] })
            }
        };
    }

    fn draw_dependency(&mut self, stacks: &Stacks, rng: &mut impl RngExt) {
        let (needed, condition) = match stacks.wanted.get(&Role::Migrate.name_in(self.stack)) {
            Some(job) => (job, "service_completed_successfully"),
            None => (
                &stacks.wanted[&Role::Db.name_in(self.stack)],
                one_of(&["service_started", "service_healthy"], rng),
            ),
        };
        self.needs = Some((needed.revision, condition));
        self.options["depends_on"] = json!({ needed.role.name(): { "condition": condition } });
    }

    pub fn name(&self) -> String {
        self.role.name_in(self.stack)
    }

    pub(super) fn alias(&self) -> String {
        format!("the-{}", self.role.name())
    }

    /// The host and the path of its route.
    pub(super) fn route(&self) -> Option<(String, &'static str)> {
        let stack = self.stack;
        match self.role {
            Role::Web => Some((format!("{stack}.test"), "")),
            Role::Cache => Some((format!("{stack}.test"), "/cache")),
            Role::Files => Some((format!("files.{stack}.test"), "")),
            Role::Agent => Some((format!("*.{stack}.test"), "")),
            _ => None,
        }
    }

    /// Its networks as the cluster calls them.
    pub(super) fn full_networks(&self) -> BTreeSet<String> {
        let full = |name: &&str| match *name {
            "edge" => "edge".to_owned(),
            own => format!("{}_{own}", self.stack),
        };
        self.networks.iter().map(full).collect()
    }

    /// Its entry under `services`. JSON is YAML's flow style.
    pub(super) fn yaml(&self) -> String {
        let (mut keys, name) = (self.options.clone(), self.role.name());
        keys["entrypoint"] = json!(self.command[..1]);
        keys["command"] = json!(self.command[1..]);
        keys["environment"] = json!([format!("REVISION=${{UNSET:-{}}}", self.revision)]);
        keys["labels"][EDIT_LABEL] = json!(self.edit.to_string());
        keys["stop_grace_period"] = json!(format!("{}ms", self.grace_ms));
        keys["stop_signal"] = json!(self.stop_signal);
        if self.replica_range.is_some() {
            keys["deploy"]["replicas"] = json!(self.replicas);
        }
        if self.role.is_job() {
            keys["labels"][UNSTABLE] = json!("yes");
        } else {
            keys["expose"] = json!([80, 81]);
        }
        if self.role == Role::Tool {
            keys["x-process"] = json!(true);
        } else {
            keys["image"] = json!(self.image);
            if self.revision % 2 == 1 {
                keys["hostname"] = json!("{{.Node.Hostname}}-{{.Task.Slot}}-{{.Task.ID}}");
            }
            for network in &self.networks {
                keys["networks"][network] = json!({ "aliases": [self.alias()] });
            }
        }
        keys["ports"] = self.port.iter().map(|port| format!("{port}:81")).collect();
        keys["volumes"] = self
            .volumes
            .iter()
            .map(|name| format!("{name}:/{name}"))
            .collect();
        keys["secrets"] = self.password_min.iter().map(|_| PASSWORD).collect();
        if self.config.is_some() {
            keys["configs"] = json!([{ "source": name, "target": "/etc/config" }]);
        }
        if let Some((host, path)) = self.route() {
            keys["x-routes"] = json!([
                format!("{host}{path}=80"),
                format!("{host}{path}/admin=81"),
                { "host": host, "path": format!("{path}/grpc"), "target": HTTP2_TARGET },
            ]);
        }
        let keys = keys.as_object().into_iter().flatten();
        let lines = keys.map(|(key, value)| format!("    {key}: {value}\n"));
        format!("  {name}:\n{}", String::from_iter(lines))
    }
}
