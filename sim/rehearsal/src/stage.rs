//! A described cluster in the terms of the simulator: hosts, and services with simulated tasks.

use crate::{Fault, Subject, Watched};
use base::knobs::Knobs;
use blueprint::{Blueprint, Machine, START_MS_DEFAULT, Topic};
use scenarios::Entrance;
use service::Spec;
use service::spec::{Mode, Port, PortMode};
use std::collections::BTreeSet;
use std::time::Duration;

/// A service whose tasks have given machines runs only on workers with this label and value. They
/// get it one at a time while the tasks are placed, and then all keep it.
pub const OPEN_LABEL: (&str, &str) = ("rehearsal", "open");
/// Hosts of the simulator itself.
const RESERVED_NAMES: [&str; 2] = ["users", "operator"];
/// A broker takes records for this long without the leader of the managers.
const BROKER_LEASE: Duration = Duration::from_secs(30);
/// A rollout is watched for this long at most.
const ROLLOUT_MAX: Duration = Duration::from_secs(900);
/// Time for elections, retries and reports, besides what settings say.
const SLACK: Duration = Duration::from_secs(60);

/// The cluster of all runs of a rehearsal.
#[derive(Clone, Debug)]
pub struct Stage {
    pub blueprint: Blueprint,
    pub services: Vec<StagedService>,
    /// The topics, without partitions that would only repeat others.
    pub topics: Vec<Topic>,
    /// The port of the workers' own API. No service has it.
    pub worker_port: u16,
    /// Also those that the blueprint had.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct StagedService {
    /// Its command is that of a simulated task.
    pub spec: Spec,
    /// None if no proxy leads to it.
    pub entrance: Option<Entrance>,
    /// The machine of each task. Empty if the scheduler or its volumes decide.
    pub pinned: Vec<String>,
    pub needs: Vec<String>,
    pub start: Duration,
}

impl Stage {
    /// Fails if the simulator cannot build this cluster.
    pub fn new(mut blueprint: Blueprint) -> Result<Stage, String> {
        let mut names = blueprint.machines.iter().map(|machine| &machine.name);
        if let Some(name) = names.find(|name| RESERVED_NAMES.contains(&name.as_str())) {
            return Err(format!(
                "the simulator needs the name '{name}' itself: rename that machine in the file"
            ));
        }
        let idle = blueprint.services.extract_if(.., |it| {
            it.spec.mode == Mode::Replicated && it.spec.replicas == 0
        });
        let idle = Vec::from_iter(idle.map(|it| it.spec.name));
        blueprint.note_names("Services without replicas are left out", &idle);
        let unknown = blueprint.services.iter().filter(|it| it.start_ms.is_none());
        let unknown = Vec::from_iter(unknown.map(|it| it.spec.name.clone()));
        let assumed = format!(
            "Without --start-time, these services start in {} s",
            START_MS_DEFAULT / 1_000
        );
        blueprint.note_names(&assumed, &unknown);
        let mut used = BTreeSet::new();
        for service in &blueprint.services {
            used.extend(service.spec.ports.iter().map(|port| port.host));
            used.extend(service.spec.routes.iter().map(|route| route.port()));
        }
        let mut free = (8_081..=u16::MAX).filter(|port| !used.contains(port));
        let mut free_port = || free.next().ok_or("the services leave no port free");
        let worker_port = free_port()?;
        let (mut services, mut notes) = (Vec::new(), std::mem::take(&mut blueprint.notes));
        for service in &blueprint.services {
            services.push(StagedService::new(service, free_port()?, &mut notes));
        }
        if services.iter().any(|it| !it.spec.volumes.is_empty()) {
            notes.push("Simulated tasks write nothing. A real one may fail when the disk of its volume is full.".to_owned());
        }
        let managers = blueprint
            .machines
            .iter()
            .filter(|it| it.is_manager())
            .count();
        let topics = blueprint
            .topics
            .iter()
            .map(|topic| reduced(topic, managers))
            .collect();
        Ok(Stage {
            blueprint,
            services,
            topics,
            worker_port,
            notes,
        })
    }

    pub fn managers(&self) -> impl Iterator<Item = &Machine> {
        self.blueprint.machines.iter().filter(|it| it.is_manager())
    }

    pub fn workers(&self) -> impl Iterator<Item = &Machine> {
        self.blueprint.machines.iter().filter(|it| it.is_worker())
    }

    pub fn service(&self, name: &str) -> Option<&StagedService> {
        self.services.iter().find(|it| it.spec.name == name)
    }

    /// The full name of a service that the user may have named without its stack.
    pub(crate) fn service_name(&self, name: &str) -> Result<String, String> {
        Ok(self.blueprint.service(name)?.spec.name.clone())
    }

    /// The hosts of the managers, in the order of their ids.
    pub fn manager_hosts(&self) -> Vec<String> {
        Vec::from_iter(BTreeSet::from_iter(self.managers().map(manager_host)))
    }

    /// The simulator has one node on a host. So a machine with both roles is two hosts.
    pub fn hosts<'a>(&self, machines: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
        let machines = machines
            .into_iter()
            .filter_map(|name| self.machine_of(name));
        machines
            .flat_map(|machine| [machine.name.clone(), manager_host(machine)])
            .collect()
    }

    pub fn machine_of(&self, host: &str) -> Option<&Machine> {
        let name = host.strip_suffix(".manager").unwrap_or(host);
        self.blueprint.machines.iter().find(|it| it.name == name)
    }

    pub fn subjects(&self) -> Vec<Watched> {
        let services = self.services.iter().map(|service| Watched {
            subject: Subject::Service(service.spec.name.clone()),
            is_called: service.entrance.is_some(),
        });
        let topics = self.topics.iter().map(|it| Subject::Topic(it.name.clone()));
        let stores = std::iter::once(Subject::Keys).chain(topics);
        services
            .chain(stores.map(|subject| Watched {
                subject,
                is_called: true,
            }))
            .collect()
    }

    /// Longest time until services run, at the start and after a repair.
    pub fn start_max(&self) -> Duration {
        let each = self
            .services
            .iter()
            .map(|it| it.start + Duration::from_millis(it.spec.stop_grace_ms));
        each.max().unwrap_or_default() + SLACK
    }

    /// How long these faults last at least, so that all timers of the cluster expire, and at most.
    pub fn hold(&self, faults: &[Fault]) -> (Duration, Duration) {
        let knobs = Knobs::default();
        let down = self.blueprint.settings.down_after_ms;
        let mut timers = down.map_or(knobs.worker_down, Duration::from_millis);
        if self.services.iter().any(|service| service.spec.lease) {
            timers = timers.max(knobs.worker_lease);
        }
        if !self.topics.is_empty() {
            timers = timers.max(BROKER_LEASE);
        }
        let is_rollout = |fault: &Fault| matches!(fault, Fault::Rollout(_));
        if faults.iter().all(is_rollout) {
            timers = Duration::ZERO;
        }
        let rollout = ROLLOUT_MAX * u32::from(faults.iter().any(is_rollout));
        (timers, timers + rollout + self.start_max())
    }
}

impl StagedService {
    fn new(service: &blueprint::Service, free_port: u16, notes: &mut Vec<String>) -> Self {
        let mut spec = service.spec.clone();
        let start_ms = service.start_ms.unwrap_or(START_MS_DEFAULT);
        let allowed_ms = spec.health.as_ref().map_or(u64::MAX, |health| {
            health
                .interval_ms
                .saturating_mul(health.retries.into())
                .saturating_add(health.start_period_ms)
        });
        spec.command = vec!["sim".to_owned()];
        let mut boot_ms = start_ms;
        if start_ms >= allowed_ms {
            notes.push(format!(
                "{} takes {start_ms} ms to start, but its health check gives up after {allowed_ms} ms. \
                 The time is counted as the pull of its image. If the program needs it, raise `start_period`.",
                spec.name
            ));
            spec.command
                .extend(["prepare-takes".to_owned(), format!("{start_ms}ms")]);
            boot_ms = 0;
        }
        spec.command
            .extend(["slow-start".to_owned(), format!("{boot_ms}ms")]);
        let mut pinned = Vec::new();
        if spec.mode == Mode::Replicated && spec.volumes.is_empty() && !service.tasks.is_empty() {
            pinned.extend(service.tasks.iter().take(spec.replicas as usize).cloned());
            let (label, value) = OPEN_LABEL;
            spec.placement
                .constraints
                .push(format!("node.labels.{label} == {value}"));
        }
        StagedService {
            entrance: open_entrance(&mut spec, free_port),
            spec,
            pinned,
            needs: service
                .spec
                .depends_on
                .iter()
                .map(|text| service::graph::split_port(text).0.to_owned())
                .collect(),
            start: Duration::from_millis(start_ms),
        }
    }

    /// The version of [`Fault::Rollout`].
    pub fn bad_version(&self) -> Spec {
        let mut spec = self.spec.clone();
        spec.command
            .extend(["slow-start", "1000h"].map(str::to_owned));
        spec
    }
}

fn manager_host(machine: &Machine) -> String {
    let has_both = machine.is_manager() && machine.is_worker();
    machine.name.clone() + if has_both { ".manager" } else { "" }
}

/// Lets callers reach the service through its first route, or else through a new first
/// port. That also stands for the way from other services to a port that is not published.
fn open_entrance(spec: &mut Spec, free_port: u16) -> Option<Entrance> {
    if !spec.routes.is_empty() {
        return Some(Entrance::Route);
    }
    let published = spec.published_ports().map(|(_, target)| target);
    let kept = spec.host_ports();
    let target = published
        .chain(spec.expose.iter().copied())
        .find(|port| !kept.contains(port))?;
    spec.ports.insert(
        0,
        Port {
            host: free_port,
            target,
            mode: PortMode::Ingress,
            ..Port::default()
        },
    );
    Some(Entrance::Port)
}

fn reduced(topic: &Topic, managers: usize) -> Topic {
    let placement = Vec::from_iter(BTreeSet::from_iter(topic.placement.iter().cloned()));
    let partitions = match placement.len() {
        // Enough for each manager to lead one.
        0 => topic.partitions.min(managers as u32),
        distinct => distinct as u32,
    };
    Topic {
        name: topic.name.clone(),
        partitions,
        replicas: topic.replicas.min(managers as u32),
        placement,
    }
}
