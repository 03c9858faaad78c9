//! How an outage spreads to the services that depend on it, and to their stacks.

use crate::Input;
use crate::forecast::{is_job, is_out, running};
use crate::machines::{Domain, Machines};
use advice::Remedy;
use api_types::what_if::{Risk, ServiceEffect, ServiceOutage, StackRisk};
use base::types::{ServiceId, WorkerId};
use scheduler::ClusterView;
use scheduler::filter::Requirements;
use scheduler::model::Service;
use scheduler::usage::ClusterUsage;
use service::graph::Graph;
use std::collections::{BTreeMap, BTreeSet};

/// Most callers that are listed for a service.
const CALLERS_MAX: usize = 20;

pub(crate) struct Callers<'a> {
    view: &'a ClusterView,
    graph: Graph,
    /// Peers that are out before any fault. They count against the quorum of their group.
    missing_peers: BTreeSet<&'a str>,
}

impl<'a> Callers<'a> {
    pub(crate) fn new(input: &'a Input) -> Self {
        let view = &input.state.fleet.view;
        let services = || view.services.values().filter(|service| !service.removing);
        let mut graph = Graph::new(services().map(|service| &*service.current.spec));
        for (caller, called) in &input.calls {
            if let Some((caller, called)) = view.services.get(caller).zip(view.services.get(called))
            {
                graph.add(name_of(caller), name_of(called), None);
            }
        }
        let missing = services()
            .filter(|service| !graph.peers(name_of(service)).is_empty() && is_out(view, service));
        let missing_peers = missing.map(name_of).collect();
        Callers {
            view,
            graph,
            missing_peers,
        }
    }

    /// The names of those that call `service`, then of their callers, and so on.
    pub(crate) fn of(&self, service: ServiceId) -> Vec<String> {
        let name = self.view.services.get(&service).map_or("", name_of);
        let callers = self.graph.callers(name).into_iter();
        callers.take(CALLERS_MAX).map(str::to_owned).collect()
    }

    /// By service: the moves that spread peers evenly. Each counts on those before it.
    pub(crate) fn peer_moves(
        &self,
        view: &ClusterView,
        usage: &ClusterUsage,
    ) -> BTreeMap<String, Remedy> {
        let (mut counts, mut peers) = (BTreeMap::<(&String, WorkerId), usize>::new(), Vec::new());
        for service in view.services.values() {
            if let Some(group) = self.graph.peers(name_of(service)).first()
                && service.current.spec.is_on_one_worker()
                && let Some(task) = running(view, service.id).next()
                && let Some(home) = task.worker
            {
                *counts.entry((group, home)).or_default() += 1;
                peers.push((service, task, group, home));
            }
        }
        let (mut usage, mut moves) = (usage.clone(), BTreeMap::new());
        for (service, task, group, home) in peers {
            let mut spec = service::Spec::clone(&service.current.spec);
            if advice::has_host_mounts(&spec)
                || spec.volumes.iter().any(|mount| mount.worker_path.is_some())
            {
                continue;
            }
            spec.volumes.clear(); // They move with it.
            let need = Requirements::new(service.id, &spec);
            let count = |id: WorkerId| counts.get(&(group, id)).copied().unwrap_or(0);
            let target = view
                .workers
                .values()
                .filter(|worker| {
                    count(worker.id) + 1 < count(home)
                        && need.fits(view, &usage, worker, task.slot).is_ok()
                })
                .min_by_key(|worker| count(worker.id));
            let Some(target) = target else { continue };
            *counts.entry((group, home)).or_default() -= 1;
            *counts.entry((group, target.id)).or_default() += 1;
            usage.place(task, target.id);
            let remedy = Remedy::SeparatePeer {
                volume: task.volumes.first().map(|mount| mount.volume.clone()),
                machine: target.name.clone(),
            };
            moves.insert(spec.name.clone(), remedy);
        }
        moves
    }

    /// Whether `name` has declared or inferred peers.
    pub(crate) fn has_peers(&self, name: &str) -> bool {
        !self.graph.peers(name).is_empty()
    }

    /// Gives each service the longest outage among its own and those of its dependencies.
    pub(crate) fn propagate(&self, effects: &mut Vec<ServiceEffect>) {
        let mut inherited = BTreeMap::new();
        for (outage, until) in [
            (ServiceOutage::UntilReplaced, "a replacement is running"),
            (ServiceOutage::UntilRepaired, "the fault is repaired"),
        ] {
            let down = effects.iter().filter(|effect| effect.outage <= outage);
            for (service, cause) in self.failing(down.map(|effect| effect.name.as_str()).collect())
            {
                let (name, tasks) = (name_of(service), running(self.view, service.id).count());
                let effect = ServiceEffect {
                    name: name.to_owned(),
                    outage,
                    cause: Some(cause.to_owned()),
                    before: tasks,
                    after: tasks,
                    callers: self.of(service.id),
                    summary: format!("Down until {until}, because it needs {cause}."),
                };
                inherited.insert(name, effect);
            }
        }
        for own in effects.iter_mut() {
            if let Some(effect) = inherited.remove(own.name.as_str()) {
                *own = ServiceEffect {
                    after: own.after,
                    ..effect
                };
            }
        }
        effects.extend(inherited.into_values());
    }

    /// For each stack, the machines whose loss stops one of its services until they are repaired.
    /// `recovers` says whether a service with a risk runs again without a domain.
    pub(crate) fn stacks<'m>(
        &self,
        machines: &Machines<'m>,
        risks: &[Risk],
        recovers: impl Fn(ServiceId, Domain<'m>) -> bool,
    ) -> Vec<StackRisk> {
        let services = || {
            self.view
                .services
                .values()
                .filter(|service| !service.removing)
        };
        let names = services().filter_map(|service| service.current.spec.stack.as_ref());
        let mut stacks: BTreeMap<&String, BTreeSet<&str>> =
            names.map(|name| (name, BTreeSet::new())).collect();
        for machine in &machines.all {
            let mut lost: Vec<&Service> = Vec::new();
            for risk in risks
                .iter()
                .filter(|risk| risk.causes.iter().any(|cause| cause == machine.name))
            {
                if risk.name == "managers" {
                    lost.extend(
                        services().filter(|service| service.current.spec.builtin.is_some()),
                    );
                } else if let Some(name) = risk.name.strip_prefix("volume/") {
                    lost.extend(services().filter(|service| {
                        let spec = &service.current.spec;
                        spec.uses_volume(name, spec.replicas)
                    }));
                } else if let Some(name) = risk.name.strip_prefix("service/") {
                    lost.extend(self.view.services.named(name).filter(|service| {
                        is_split(service) && !service.current.spec.volumes.is_empty()
                            || !recovers(service.id, Domain::Machine(machine.name))
                    }));
                }
            }
            let down = BTreeSet::from_iter(lost.iter().copied().map(name_of));
            let is_down = |name: &str| down.contains(name) || self.missing_peers.contains(name);
            lost.retain(|service| !self.graph.has_quorum(name_of(service), is_down));
            lost.extend(self.failing(down).into_iter().map(|(service, _)| service));
            for stack in lost
                .into_iter()
                .filter_map(|service| service.current.spec.stack.as_ref())
            {
                stacks.entry(stack).or_default().insert(machine.name);
            }
        }
        let stacks = stacks.into_iter().map(|(name, machines)| StackRisk {
            name: name.clone(),
            fatal_machines: machines.into_iter().map(str::to_owned).collect(),
        });
        stacks.collect()
    }

    /// The running services that fail with those in `down`, each with its root cause.
    fn failing(&self, down: BTreeSet<&str>) -> Vec<(&'a Service, &str)> {
        let is_hit = |peer: &&str| down.iter().any(|name| self.graph.are_peers(name, peer));
        let missing = self.missing_peers.iter().copied().filter(is_hit);
        let mut all: BTreeSet<&str> = missing.collect();
        all.extend(down);
        let failing = self
            .graph
            .failing(&all)
            .into_iter()
            .filter_map(|(name, cause)| {
                let service = self.view.services.named(name)?;
                let runs = running(self.view, service.id).next().is_some();
                (runs && !is_job(&service.current.spec)).then_some((service, cause))
            });
        failing.collect()
    }
}

/// Whether each replica has data that the others lack.
pub(crate) fn is_split(service: &Service) -> bool {
    let spec = &service.current.spec;
    advice::State::of(spec).is_split(spec)
}

fn name_of(service: &Service) -> &str {
    &service.current.spec.name
}
