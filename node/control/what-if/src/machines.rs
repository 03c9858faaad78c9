//! Which nodes fail together: those of one machine, and the machines of one zone.

use crate::{Input, words};
use base::error::{Code, Error};
use base::types::{NodeId, WorkerId};
use scheduler::model::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub(crate) const ZONE: &str = "zone";
/// Names the manager on the machine of a worker, if neither names nor addresses show that.
const MANAGER_LABEL: &str = "seaworthy.manager";

#[derive(Default)]
pub(crate) struct Machine<'a> {
    /// That of its first worker, which lists of tasks show; or else of its first manager.
    pub(crate) name: &'a str,
    pub(crate) managers: Vec<NodeId>,
    pub(crate) workers: Vec<WorkerId>,
    /// Those of its workers. The zone of its broker stands in for a missing one.
    labels: BTreeMap<&'a str, &'a str>,
}

impl<'a> Machine<'a> {
    pub(crate) fn zone(&self) -> Option<&'a str> {
        self.labels.get(ZONE).copied()
    }
}

/// A failure domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Domain<'a> {
    Machine(&'a str),
    Zone(&'a str),
}

impl std::fmt::Display for Domain<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Domain::Machine(name) => out.write_str(name),
            Domain::Zone(name) => write!(out, "{ZONE}={name}"),
        }
    }
}

/// Some machines, with their nodes.
#[derive(Clone, Default)]
pub(crate) struct Selection<'a> {
    pub(crate) names: BTreeSet<&'a str>,
    pub(crate) managers: BTreeSet<NodeId>,
    pub(crate) workers: BTreeSet<WorkerId>,
}

impl<'a> Selection<'a> {
    fn add(&mut self, machine: &Machine<'a>) {
        self.names.insert(machine.name);
        self.managers.extend(&machine.managers);
        self.workers.extend(&machine.workers);
    }
}

#[derive(Default)]
pub(crate) struct Machines<'a> {
    pub(crate) all: Vec<Machine<'a>>,
    /// False if all machines are in the same zone, or in none. Its loss is that of the cluster.
    pub(crate) has_zones: bool,
    // These four lead to positions in `all`.
    by_name: BTreeMap<&'a str, usize>,
    by_host: BTreeMap<&'a str, usize>,
    by_manager: BTreeMap<NodeId, usize>,
    by_worker: BTreeMap<WorkerId, usize>,
}

impl<'a> Machines<'a> {
    pub(crate) fn of(input: &'a Input) -> Self {
        let (mut machines, fleet) = (Machines::default(), &input.state.fleet);
        for manager in &input.managers {
            let at = machines.place(&manager.name, &manager.address, None);
            let broker = input.state.streams.brokers.get(&manager.id);
            let zone = broker.and_then(|broker| broker.zone.as_deref());
            machines.all[at]
                .labels
                .extend(zone.map(|zone| (ZONE, zone)));
            machines.all[at].managers.push(manager.id);
            machines.by_manager.insert(manager.id, at);
        }
        for worker in fleet.view.workers.values() {
            let details = fleet.worker_details.get(&worker.id);
            let address = details.map_or("", |details| &details.address);
            let beside = worker.labels.get(MANAGER_LABEL).map(String::as_str);
            let at = machines.place(&worker.name, address, beside);
            let labels = worker
                .labels
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str()));
            machines.all[at].labels.extend(labels);
            if machines.all[at].workers.is_empty() {
                machines.all[at].name = &worker.name;
            }
            machines.all[at].workers.push(worker.id);
            machines.by_worker.insert(worker.id, at);
        }
        let zones = BTreeSet::from_iter(machines.all.iter().filter_map(Machine::zone));
        machines.has_zones = zones.len() > 1;
        machines
    }

    /// Finds or adds the machine of a node.
    fn place(&mut self, name: &'a str, address: &'a str, beside: Option<&str>) -> usize {
        let host = host_of(address);
        let known = self.by_name.get(name).or_else(|| self.by_name.get(beside?));
        let known = known.or_else(|| self.by_host.get(host?)).copied();
        let at = known.unwrap_or(self.all.len());
        if known.is_none() {
            self.all.push(Machine {
                name,
                ..Machine::default()
            });
        }
        self.by_name.insert(name, at);
        self.by_host.extend(host.map(|host| (host, at)));
        at
    }

    pub(crate) fn of_manager(&self, id: NodeId) -> Option<&Machine<'a>> {
        self.all.get(*self.by_manager.get(&id)?)
    }

    pub(crate) fn of_worker(&self, id: WorkerId) -> Option<&Machine<'a>> {
        self.all.get(*self.by_worker.get(&id)?)
    }

    pub(crate) fn domains_of(&self, machine: &Machine<'a>) -> impl Iterator<Item = Domain<'a>> {
        let zone = machine.zone().filter(|_| self.has_zones);
        std::iter::once(Domain::Machine(machine.name)).chain(zone.map(Domain::Zone))
    }

    pub(crate) fn domains(&self) -> BTreeMap<Domain<'a>, Selection<'a>> {
        let mut domains: BTreeMap<_, Selection<'a>> = BTreeMap::new();
        for machine in &self.all {
            for domain in self.domains_of(machine) {
                domains.entry(domain).or_default().add(machine);
            }
        }
        domains
    }

    /// The domains without which fewer than `needed` of `copies` are left. None if there are too
    /// few already.
    pub(crate) fn causes(
        &self,
        copies: &[&Machine<'a>],
        needed: usize,
    ) -> Option<BTreeSet<Domain<'a>>> {
        let spare = copies.len().checked_sub(needed)?;
        let mut counts: BTreeMap<Domain<'a>, usize> = BTreeMap::new();
        for domain in copies.iter().flat_map(|machine| self.domains_of(machine)) {
            *counts.entry(domain).or_default() += 1;
        }
        counts.retain(|_, count| *count > spare);
        Some(counts.into_keys().collect())
    }

    /// The machines that any of `selectors` means. One that means none is an error.
    pub(crate) fn select(&self, selectors: &[String]) -> Result<Selection<'a>, Error> {
        let mut selection = Selection::default();
        for selector in selectors {
            let found = match selector.split_once('=') {
                Some(("node", name)) if self.by_name.contains_key(name) => self.named(name),
                Some((key, value)) => self.labelled(key, value),
                None => self.named(selector),
            };
            let found = found.map_err(|hint| {
                let message = format!("no machine matches {:?}", words::shortened(selector));
                Error::new(Code::NotFound, message).hint(hint)
            })?;
            found.into_iter().for_each(|machine| selection.add(machine));
        }
        Ok(selection)
    }

    fn named(&self, name: &str) -> Result<Vec<&Machine<'a>>, String> {
        let found = self.by_name.get(name).map(|at| vec![&self.all[*at]]);
        found.ok_or_else(|| {
            format!(
                "use a label such as zone=a, or a node: {}",
                words::any(self.by_name.keys())
            )
        })
    }

    fn labelled(&self, key: &str, value: &str) -> Result<Vec<&Machine<'a>>, String> {
        let found = Vec::from_iter(
            self.all
                .iter()
                .filter(|machine| machine.labels.get(key) == Some(&value)),
        );
        if !found.is_empty() {
            return Ok(found);
        }
        let values = BTreeSet::from_iter(
            self.all
                .iter()
                .filter_map(|machine| machine.labels.get(key)),
        );
        Err(if values.is_empty() {
            "no worker has this label: set it with `seaworthy node label NODE KEY=VALUE`".to_owned()
        } else {
            format!(
                "use {}",
                words::any(values.iter().map(|value| format!("{key}={value}")))
            )
        })
    }

    /// What every answer assumes about the machines.
    pub(crate) fn notes(&self, input: &Input) -> Vec<String> {
        let managers = input.managers.iter().filter(|manager| !manager.is_up);
        let workers = input
            .state
            .fleet
            .view
            .workers
            .values()
            .filter(|worker| worker.status == Status::Down);
        let down = managers.map(|manager| format!("manager {}", manager.name));
        let down = down.chain(workers.map(|worker| format!("worker {}", worker.name)));
        let mut notes = Vec::from_iter(words::note("Down already", down));
        if self.all.iter().any(|machine| machine.zone().is_some()) {
            let outside = self.all.iter().filter(|machine| machine.zone().is_none());
            let label = "No zone label, so assumed to survive the loss of any zone";
            notes.extend(words::note(label, outside.map(|machine| machine.name)));
        }
        let others = self
            .by_name
            .iter()
            .filter(|(name, at)| self.all[**at].name != **name);
        let others = others.map(|(name, at)| format!("{name} with {}", self.all[*at].name));
        notes.extend(words::note("On one machine", others));
        if self.by_host.is_empty() && self.all.len() > 1 {
            notes.push(
                "All nodes run on one computer. This prediction treats them as separate \
                 machines."
                    .to_owned(),
            );
        }
        notes
    }
}

/// The host of `host:port`, if it tells machines apart.
fn host_of(address: &str) -> Option<&str> {
    let host = address.rsplit_once(':')?.0.trim_matches(['[', ']']);
    let is_local = host
        .parse()
        .is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified());
    (!is_local && host != "localhost").then_some(host)
}
