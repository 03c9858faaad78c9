//! The description of a cluster that a rehearsal builds: machines, services, volumes and topics.
//!
//! Reading order: this file, the types; `strip`, what is kept of a service; `file`, the TOML that
//! `cluster export` writes and people edit; `check`; `input`, the flags and Compose files;
//! `image`, what images add to them.
//!
//! Pure. It never has a secret or a value.

mod check;
mod file;
mod image;
mod input;
mod strip;
#[cfg(test)]
mod tests;

pub use compose::project::{Access, Entry, Files};
pub use image::{Image, Inspection, Inspector};
pub use input::Input;
pub use strip::is_worker_path;

use advice::State;
use base::knobs::Profile;
use service::Spec;
use service::constraint::{Constraint, ROLE_LABEL};
use service::graph::{Graph, split_port};
use service::spec::{Amounts, Mode};
use service::status::Availability;
use std::collections::BTreeMap;

/// The label of a worker that names its zone.
pub const ZONE_LABEL: &str = "zone";
/// How long a service takes to start if nobody has measured or stated it, milliseconds.
pub const START_MS_DEFAULT: u64 = 2_000;
/// What a program with data is assumed to need besides, for its recovery and its cold caches.
/// Small databases of MariaDB and PostgreSQL take 0.5 to 2 s.
pub const RECOVERY_MS: u64 = 1_000;

/// A cluster. One that was read has a manager, unique names, valid specifications, and refers only
/// to machines that exist and have the role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Blueprint {
    pub settings: Settings,
    pub machines: Vec<Machine>,
    pub services: Vec<Service>,
    /// The machine of each volume that has one. The others go where their first task goes.
    pub volumes: BTreeMap<String, String>,
    pub topics: Vec<Topic>,
    /// What was assumed or left out, one sentence each, for the reader of the result.
    pub notes: Vec<String>,
    /// The risks that the user accepts, named as by `cluster what-if`. Not part of the file.
    pub accepted: Vec<String>,
    /// The services that were read from a Compose file. Not part of the file either.
    pub compose_services: Vec<String>,
}

/// What decides how fast the cluster reacts. `None` is the default of the product.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub profile: Option<Profile>,
    /// The setting `workers.down_after_ms`.
    pub down_after_ms: Option<u64>,
    /// Round trip between machines of different zones. `None`: as within a zone.
    pub zone_round_trip_ms: Option<u64>,
    /// The machine that holds the floating IP, if the cluster has one.
    pub floating_ip: Option<String>,
    /// If clients enter through a load balancer, the time in which it detects a dead machine.
    pub load_balancer_ms: Option<u64>,
    /// The machines that relay open connections between others.
    pub relays: Vec<String>,
}

/// What fails as a whole. Its manager and its worker both have its name.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    pub name: String,
    pub role: Role,
    /// Of its worker. Never zero.
    pub capacity: Amounts,
    /// All labels of its worker. [`ZONE_LABEL`] is also the zone of its manager.
    pub labels: BTreeMap<String, String>,
    /// Such as `linux/amd64`.
    pub platform: String,
    pub availability: Availability,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Manager,
    Worker,
    #[default]
    Both,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    /// Has what placement, rollouts and the proxy use, and nothing of the application: no image, no
    /// variables, no secrets, and a placeholder as the command, also in a health check.
    pub spec: Spec,
    /// From the assignment of a task until it serves. `None`: [`Service::start_or_default_ms`].
    pub start_ms: Option<u64>,
    /// The machine of each task now, by slot. The scheduler places the remaining ones.
    pub tasks: Vec<String>,
    /// Whether it uses the network of its worker. `spec` has only what follows from that.
    pub host_network: bool,
    /// Whether it runs without a container.
    pub is_process: bool,
    /// Whether it mounts files or devices of its worker, which may explain its constraints.
    pub has_host_mounts: bool,
    pub assumed: AssumedConstraints,
    /// Its name in the Compose file, if that does not follow from its name in the cluster.
    pub compose_name: Option<String>,
    /// Why the configuration of its image is missing from `spec`.
    pub unread_image: Option<String>,
    /// What else could not be read or is not simulated, in sentences.
    pub gaps: Vec<String>,
}

/// The constraints of a service that none of the machines of `--machines COUNT` meets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AssumedConstraints {
    /// As the user wrote them. [`Service::spec`] lacks them.
    pub constraints: Vec<String>,
    /// The constraint that it has instead. `None`: every machine is assumed to meet them.
    pub stand_in: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    pub name: String,
    pub partitions: u32,
    pub replicas: u32,
    /// The managers of each partition now. Empty: the cluster decides.
    pub placement: Vec<Vec<String>>,
}

impl Blueprint {
    /// Finds a service by its name, or by its name within a stack: `web` for `shop-web`.
    /// The error lists the names to choose from.
    pub fn service(&self, name: &str) -> Result<&Service, String> {
        self.position(name).map(|at| &self.services[at])
    }

    fn position(&self, name: &str) -> Result<usize, String> {
        let dashed = name.to_ascii_lowercase().replace(['_', '.'], "-");
        let specs = || self.services.iter().map(|service| &service.spec);
        if let Some(at) = specs().position(|spec| spec.name == dashed) {
            return Ok(at);
        }
        let mut found = specs().enumerate().filter(|(_, spec)| {
            (spec.stack.as_ref()).is_some_and(|stack| spec.name == format!("{stack}-{dashed}"))
        });
        match (found.next(), found.next()) {
            (Some((at, _)), None) => Ok(at),
            (Some((_, first)), Some((_, second))) => Err(format!(
                "{name} can be {} or {}: use the full name",
                first.name, second.name
            )),
            (None, _) => {
                let names = Vec::from_iter(specs().map(|spec| spec.name.as_str())).join(", ");
                Err(format!(
                    "there is no service {name}: the services are [{names}]"
                ))
            }
        }
    }

    /// The machines that can get new tasks.
    pub fn active_workers(&self) -> impl Iterator<Item = &Machine> {
        let machines = self.machines.iter();
        machines
            .filter(|machine| machine.is_worker() && machine.availability == Availability::Active)
    }

    pub fn graph(&self) -> Graph {
        Graph::new(self.services.iter().map(|service| &service.spec))
    }

    /// Stores the edges and peers of `graph`, which comes from the full specifications. Those of a
    /// blueprint lack the variables and images that show them.
    pub fn set_dependencies(&mut self, graph: &Graph) {
        for Service { spec, .. } in &mut self.services {
            let edges = graph
                .dependencies(&spec.name)
                .map(|(name, port)| match port {
                    Some(port) => format!("{name}:{port}"),
                    None => name.to_owned(),
                });
            spec.depends_on = edges.collect();
            spec.placement.peer_group = graph.peers(&spec.name).first().cloned();
        }
    }

    /// Adds the note `what: a, b`, unless there are no names.
    pub fn note_names(&mut self, what: &str, names: &[String]) {
        if !names.is_empty() {
            self.notes.push(format!("{what}: {}.", names.join(", ")));
        }
    }

    /// Removes the jobs with these names, and those with a schedule: nobody calls them. Then
    /// drops what refers to nothing.
    pub fn remove_jobs(&mut self, jobs: &[String]) {
        let is_job = |Service { spec, .. }: &mut Service| {
            spec.schedule.is_some() || jobs.contains(&spec.name)
        };
        let removed = self.services.extract_if(.., is_job);
        let removed = Vec::from_iter(removed.map(|job| job.spec.name));
        self.note_names("Jobs are left out", &removed);

        let names = Vec::from_iter(
            self.services
                .iter()
                .map(|service| service.spec.name.clone()),
        );
        for Service { spec, .. } in &mut self.services {
            spec.depends_on
                .retain(|text| names.iter().any(|name| name == split_port(text).0));
        }
        // The volumes of a global service are named after ids of workers, which no copy has.
        self.volumes.retain(|name, _| {
            self.services.iter().any(|Service { spec, .. }| {
                let mount = spec.mount_of(name, spec.replicas);
                mount.is_some_and(|mount| !(mount.per_replica && spec.mode == Mode::Global))
            })
        });
    }
}

/// Every Linux machine has these.
const STANDARD_PATHS: &str = "/ /dev /etc /etc/group /etc/hostname /etc/hosts /etc/localtime \
    /etc/os-release /etc/passwd /etc/resolv.conf /etc/ssl/certs /etc/timezone /proc /run /sys /tmp \
    /usr/share/zoneinfo /var/log /var/run";

impl Service {
    /// Keeps of `spec` only what a rehearsal needs.
    pub fn new(spec: &Spec) -> Self {
        let name = &spec.name;
        let builtin = format!("Requests to the built-in service {name} are not simulated.");
        Service {
            spec: strip::spec(spec),
            start_ms: None,
            tasks: Vec::new(),
            host_network: spec.container.host_network,
            is_process: spec.image.is_none() && spec.builtin.is_none(),
            has_host_mounts: advice::has_host_mounts(spec),
            assumed: AssumedConstraints::default(),
            compose_name: None,
            unread_image: None,
            gaps: Vec::from_iter(spec.builtin.is_some().then_some(builtin)),
        }
    }

    /// Keeps it off the machines that lack a host path of `full`, which is its specification.
    /// `machines` has each worker's name, and whether the paths that it has reported exist.
    pub fn require_host_paths(
        &mut self,
        full: &Spec,
        machines: &[(&str, &BTreeMap<String, bool>)],
    ) {
        for path in full.host_paths() {
            let lacking = machines
                .iter()
                .filter(|(_, paths)| paths.get(path) == Some(&false));
            for (name, _) in lacking {
                let constraints = &mut self.spec.placement.constraints;
                let rule = format!("node.name != {name}");
                if !constraints.contains(&rule) {
                    constraints.push(rule);
                }
            }

            let is_known =
                !machines.is_empty() && machines.iter().all(|(_, it)| it.contains_key(path));
            if !is_known && !STANDARD_PATHS.split(' ').any(|standard| standard == path) {
                self.gaps.push(format!(
                    "Some machines may lack a host path or device of {}. An export of the running cluster knows which.",
                    self.key()
                ));
                return;
            }
        }
    }

    pub fn start_or_default_ms(&self) -> u64 {
        self.start_ms
            .unwrap_or(START_MS_DEFAULT + self.recovery_ms())
    }

    /// [`RECOVERY_MS`] if it writes to a volume.
    pub fn recovery_ms(&self) -> u64 {
        let has_data = self.spec.volumes.iter().any(|mount| !mount.read_only);
        if has_data { RECOVERY_MS } else { 0 }
    }

    /// Its name in the user's file.
    pub fn key(&self) -> &str {
        let Spec { name, stack, .. } = &self.spec;
        let short = stack
            .as_deref()
            .and_then(|stack| name.strip_prefix(stack)?.strip_prefix('-'));
        self.compose_name.as_deref().or(short).unwrap_or(name)
    }

    /// The reasons why the real service may do worse than the simulated one, in sentences.
    pub fn unknowns(&self) -> Vec<String> {
        let (name, mut reasons) = (self.key(), self.gaps.clone());
        if let Some(why) = &self.unread_image {
            reasons.push(format!(
                "The image of {name} was not read: {why}. If it adds no VOLUME or HEALTHCHECK, use --assume-image {name}."
            ));
        }
        if State::of(&self.spec).is_split(&self.spec) {
            reasons.push(format!(
                "The replicas of {name} have separate data, so a response may be wrong."
            ));
        }
        reasons
    }
}

impl Machine {
    /// A machine with 4 CPUs and 16 GiB, and the labels that `seaworthy join` gives it.
    pub fn new(name: impl Into<String>, role: Role) -> Self {
        let label = (role == Role::Both).then(|| (ROLE_LABEL.to_owned(), "manager".to_owned()));
        Machine {
            name: name.into(),
            role,
            capacity: Amounts {
                cpu_milli: 4_000,
                memory_bytes: 16 << 30,
            },
            labels: label.into_iter().collect(),
            platform: "linux/amd64".to_owned(),
            availability: Availability::Active,
        }
    }

    /// Whether it is a worker that meets all these constraints.
    fn meets(&self, constraints: &[String]) -> bool {
        let mut rules = constraints.iter().flat_map(|text| Constraint::parse(text));
        self.is_worker() && rules.all(|rule| rule.holds(&self.name, &self.platform, &self.labels))
    }

    pub fn is_manager(&self) -> bool {
        self.role != Role::Worker
    }

    pub fn is_worker(&self) -> bool {
        self.role != Role::Manager
    }

    pub fn zone(&self) -> Option<&str> {
        self.labels.get(ZONE_LABEL).map(String::as_str)
    }
}
