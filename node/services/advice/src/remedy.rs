//! Chooses the changes that remove the cause of an outage without putting data at risk.

use crate::State;
use service::Spec;
use service::constraint::Constraint;
use service::spec::{Amounts, Mode, Mount, OnFailure, Order};
use std::collections::BTreeMap;

const ZONE: &str = "zone";

/// Services with an equal remedy can share one piece of advice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// See [`State::is_split`].
    SeparateData,
    Backup,
    /// The data is in a path of the worker.
    BackupPath,
    /// Three voters that do not fail together.
    Managers {
        has_zones: bool,
    },
    /// A second worker that meets these constraints.
    Worker(Vec<String>),
    /// Moves a volume, and those mounted with it, to the others of its stack.
    Colocate {
        volume: String,
        machine: String,
    },
    /// A tmpfs at each of these paths, in place of an anonymous volume.
    Tmpfs(Vec<String>),
    /// The cluster or the program must keep its data on several machines.
    Replicate,
    /// All its volumes are replicated already.
    VolumeFailover,
    /// The volumes of all replicas fail together.
    MoveVolume,
    TopicReplicas,
    TopicRebalance,
    Lease,
    /// One of several services that stand in for each other, such as three brokers.
    Peer,
    /// Moves a peer away from another one: with this volume, or else by a rebalance.
    SeparatePeer {
        volume: Option<String>,
        machine: String,
    },
    Placement(Placement),
    /// A second replica is not known to be safe.
    SingleReplica(State),
    Rollout(Rollout),
    /// Spare capacity, in words.
    Room(String),
    FloatingIp,
}

/// What it takes so that not all replicas fail together. With none of these, only a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    pub(crate) needs_second: bool,
    /// The labels to spread over, if they must change.
    pub(crate) spread: Vec<String>,
    /// The constraints that must go. `kept` has the others, if any must.
    pub(crate) dropped: Vec<String>,
    pub(crate) kept: Vec<String>,
}

/// What a service lacks for a safe rollout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rollout {
    pub(crate) needs_check: bool,
    pub(crate) needs_start_first: bool,
    pub(crate) needs_rollback: bool,
    /// Its old task must end first, so the outage only gets shorter.
    pub(crate) stops_first: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Zones {
    pub are_several: bool,
    /// Whether one has several workers. Otherwise the spread over workers is one over zones.
    pub are_shared: bool,
}

impl Remedy {
    /// For a service whose replicas can all fail together. Never empty.
    pub fn for_outage(spec: &Spec, zones: Zones) -> Vec<Remedy> {
        let (state, paths) = (State::of(spec), cache_paths(spec));
        let is_single = spec.mode == Mode::Replicated && spec.replicas < 2;
        let may_scale = state == State::Stateless;
        let has_volumes = !spec.volumes.is_empty();
        let remedy = if state.is_split(spec) {
            Remedy::SeparateData
        } else if is_single && !may_scale && spec.placement.peer_group.is_some() {
            Remedy::Peer
        } else if has_volumes
            && !has_local_volumes(spec)
            && (is_single || spec.common_volumes().next().is_some())
        {
            Remedy::VolumeFailover
        } else if !paths.is_empty() {
            Remedy::Tmpfs(paths)
        } else if spec.common_volumes().next().is_some() || (has_volumes && is_single && !may_scale)
        {
            Remedy::Replicate
        } else if spec.mode == Mode::Global {
            Remedy::Worker(spec.placement.constraints.clone())
        } else if has_volumes && !is_single {
            Remedy::MoveVolume
        } else if spec.lease && is_single {
            Remedy::Lease
        } else if is_single && !may_scale {
            // Without its pin, the one task can at least be replaced.
            let change = Placement::unpinned(spec, zones);
            let unpin = (!change.dropped.is_empty()).then_some(Remedy::Placement(change));
            return unpin
                .into_iter()
                .chain([Remedy::SingleReplica(state)])
                .collect();
        } else {
            Remedy::Placement(Placement {
                needs_second: is_single,
                spread: zone_spread(spec, zones),
                ..Placement::unpinned(spec, zones)
            })
        };
        vec![remedy]
    }

    /// For a service that a bad version takes down. Start-first runs two tasks at once, so it needs
    /// the same evidence as a second replica.
    pub fn for_rollout(spec: &Spec) -> Option<Remedy> {
        let (state, update) = (State::of(spec), &spec.update);
        let runs_twice =
            state == State::Unknown && spec.mode == Mode::Replicated && spec.replicas > 1;
        let may_overlap = spec.may_overlap() && (state == State::Stateless || runs_twice);
        let has_gap = update.order == Order::StopFirst || update.unavailable_max > 0;
        let change = Rollout {
            needs_check: spec.health.is_none(),
            needs_start_first: has_gap && may_overlap,
            needs_rollback: update.on_failure != OnFailure::Rollback,
            stops_first: spec.is_always_stop_first() || (has_gap && !may_overlap),
        };
        (change.needs_check || change.needs_start_first || change.needs_rollback)
            .then_some(Remedy::Rollout(change))
    }

    /// For a volume of `spec` that is lost with its disk. Whoever has configured backups has chosen
    /// what they leave out.
    pub fn for_data_loss(spec: &Spec, is_worker_path: bool) -> Option<Remedy> {
        if is_worker_path {
            return Some(Remedy::BackupPath);
        }
        (spec.backup.is_none() && cache_paths(spec).is_empty()).then_some(Remedy::Backup)
    }

    /// By service: the moves after which fewer machines can stop its stack. `machine_of` locates a
    /// volume. Replicas and peers are meant to be apart, and stay where they are. `room` has what
    /// is not reserved on a machine, if a service may run there: a task must follow its volume.
    pub fn for_scattered_volumes<'a>(
        specs: impl Iterator<Item = &'a Spec>,
        machine_of: impl Fn(&str) -> Option<String>,
        is_worker_path: impl Fn(&Mount) -> bool,
        room: impl Fn(&str, &Spec) -> Option<Amounts>,
    ) -> BTreeMap<String, Remedy> {
        let mut stacks: BTreeMap<&str, BTreeMap<String, Vec<&Spec>>> = BTreeMap::new();
        for spec in specs.filter(|spec| spec.placement.peer_group.is_none()) {
            let is_single = spec.mode == Mode::Replicated && spec.replicas == 1;
            if let (Some(stack), Some(mount)) = (&spec.stack, spec.volumes.first())
                && (is_single || spec.common_volumes().next().is_some())
                && has_local_volumes(spec)
                && let Some(machine) = machine_of(&mount.of_slot(1).volume)
            {
                let machines = stacks.entry(stack.as_str()).or_default();
                machines.entry(machine).or_default().push(spec);
            }
        }
        let is_fixed = |spec: &&Spec| {
            let mut rules = spec.placement.constraints.iter();
            rules.any(|rule| !rule.starts_with("node.platform"))
                || spec.container.host_network
                || !spec.host_ports().is_empty()
                || !spec.container.devices.is_empty()
                || spec.container.binds.iter().any(|bind| bind.is_local_data())
                || spec.volumes.iter().any(&is_worker_path)
        };
        let mut remedies = BTreeMap::new();
        let mut incoming: BTreeMap<String, Amounts> = BTreeMap::new();
        for machines in stacks.into_values() {
            let mut machines = Vec::from_iter(machines);
            machines.sort_by_key(|(_, specs)| (specs.iter().any(is_fixed), specs.len()));
            let (target, _) = machines.pop().expect("each stack has a volume");
            let taken = incoming.entry(target.clone()).or_default();
            machines.retain(|(_, specs)| {
                let needed = specs
                    .iter()
                    .fold(*taken, |sum, spec| with_tasks(sum, spec, spec.replicas));
                let is_enough = |free: Amounts| {
                    needed.cpu_milli <= free.cpu_milli && needed.memory_bytes <= free.memory_bytes
                };
                let can_move = specs
                    .iter()
                    .all(|spec| !is_fixed(spec) && room(&target, spec).is_some_and(is_enough));
                if can_move {
                    *taken = needed;
                }
                can_move
            });
            for spec in machines.into_iter().flat_map(|(_, specs)| specs) {
                let remedy = Remedy::Colocate {
                    volume: spec.volumes[0].of_slot(1).volume,
                    machine: target.clone(),
                };
                remedies.insert(spec.name.clone(), remedy);
            }
        }
        remedies
    }
}

impl Placement {
    /// Makes the change that its commands and Compose keys make.
    pub fn apply(&self, spec: &mut Spec) {
        if self.needs_second {
            spec.replicas = 2;
        }
        spec.placement
            .constraints
            .retain(|rule| !self.dropped.contains(rule));
        if !self.spread.is_empty() {
            spec.placement.spread.clone_from(&self.spread);
        }
    }

    /// Drops the constraints that allow only one machine or zone, however many are added.
    fn unpinned(spec: &Spec, zones: Zones) -> Placement {
        let is_pin = |text: &String| {
            let rule = Constraint::parse(text)
                .map(|rule| rule.to_string())
                .unwrap_or_default();
            rule.starts_with("node.name ==")
                || (zones.are_several && rule.starts_with("node.labels.zone =="))
        };
        let (dropped, kept): (Vec<String>, Vec<String>) =
            spec.placement.constraints.iter().cloned().partition(is_pin);
        if dropped.is_empty() || !spec.volumes.is_empty() || has_host_mounts(spec) {
            return Placement::default();
        }
        Placement {
            dropped,
            kept,
            ..Placement::default()
        }
    }
}

fn has_local_volumes(spec: &Spec) -> bool {
    spec.volumes.iter().any(|mount| !mount.replicated)
}

fn zone_spread(spec: &Spec, zones: Zones) -> Vec<String> {
    let labels = &spec.placement.spread;
    if !zones.are_shared || labels.first().is_some_and(|label| label == ZONE) {
        return Vec::new();
    }
    let others = labels.iter().filter(|label| *label != ZONE).cloned();
    std::iter::once(ZONE.to_owned()).chain(others).collect()
}

/// The targets of a cache's volumes, if all of them are anonymous: `docker compose down` would
/// abandon these files too.
pub fn cache_paths(spec: &Spec) -> Vec<String> {
    let is_anonymous = |mount: &Mount| mount.is_anonymous(&spec.name);
    if !matches!(State::of(spec), State::Cache | State::MaybeCache)
        || !spec.volumes.iter().all(is_anonymous)
    {
        return Vec::new();
    }
    spec.volumes
        .iter()
        .map(|mount| mount.target.clone())
        .collect()
}

/// Whether every worker accepts requests for it from outside the cluster.
pub fn has_outside_clients(spec: &Spec) -> bool {
    !spec.routes.is_empty() || spec.published_ports().next().is_some()
}

/// Whether it mounts files or devices that other workers may lack.
pub fn has_host_mounts(spec: &Spec) -> bool {
    !spec.container.devices.is_empty() || spec.container.binds.iter().any(|bind| !bind.shared)
}

/// `sum` and the reservations of so many tasks.
pub fn with_tasks(sum: Amounts, spec: &Spec, tasks: u32) -> Amounts {
    let each = spec.resources.reservations;
    let add = |sum: u64, each: u64| sum.saturating_add(each.saturating_mul(u64::from(tasks)));
    Amounts {
        cpu_milli: add(sum.cpu_milli, each.cpu_milli),
        memory_bytes: add(sum.memory_bytes, each.memory_bytes),
    }
}
