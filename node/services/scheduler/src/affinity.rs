//! Keeps the single-replica services of a stack on one worker, and peers apart.
//!
//! A stack needs all of its services. If they were spread over three machines, the loss of any one
//! would stop it. This is only a preference among the workers that fit: it never leaves a task
//! pending, and moves neither a running task nor a volume.

use super::filter::Requirements;
use super::model::{ClusterView, Service, Task, Worker};
use super::usage::ClusterUsage;
use base::types::{ServiceId, WorkerId};
use service::Spec;
use service::constraint::Constraint;
use service::graph::Graph;
use service::grouping::Upcoming;
use service::spec::Amounts;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Most other services that one choice considers. It bounds the cost of a huge stack.
const COMPARED_MAX: usize = 100;

/// How well a worker suits the stack of a task. Lower is better, and earlier fields decide.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) peers: usize,
    /// The stack depends on a worker with its volumes in any case.
    volumes: Reverse<usize>,
    unmet_constraints: usize,
    /// Whether the whole group would exceed its free resources.
    is_too_small: bool,
    services: Reverse<usize>,
}

/// The services of one stack that each run on a single worker.
pub(super) struct Affinity<'a> {
    view: &'a ClusterView,
    services: Vec<&'a Service>,
    graph: Graph,
}

impl<'a> Affinity<'a> {
    pub(super) fn new(view: &'a ClusterView, stack: &str) -> Self {
        let mut services = view.services.of_stack(stack);
        services.retain(|service| !service.removing);
        let graph = Graph::new(services.iter().map(|service| &*service.current.spec));
        services.retain(|service| service.current.spec.is_on_one_worker());
        services.sort_by_key(|service| (service.current.spec.volumes.is_empty(), service.id));
        Affinity {
            view,
            services,
            graph,
        }
    }

    /// The ranks of `workers` for a task of service `id`. Empty if its replicas just spread.
    pub(super) fn ranks(
        &self,
        id: ServiceId,
        usage: &ClusterUsage,
        workers: &[&Worker],
    ) -> BTreeMap<WorkerId, Rank> {
        let Some(own) = self.services.iter().find(|service| service.id == id) else {
            return BTreeMap::new();
        };
        let peers = self.graph.peers(&own.current.spec.name);
        let others = self.services.iter().copied().filter(|other| {
            let name = &other.current.spec.name;
            other.id != id && self.graph.peers(name).first() == peers.first()
                || peers.is_empty() && self.calls_only(own, name)
        });
        let others = Vec::from_iter(others.take(COMPARED_MAX));
        if peers.is_empty() {
            return self.together(own, &others, usage, workers);
        }
        let ranks = workers.iter().map(|worker| {
            let here = others.iter().filter(|peer| {
                usage.replica_count(peer.id, worker.id) > 0
                    || volumes(&peer.current.spec)
                        .any(|name| usage.volume_worker(&name) == Some(worker.id))
            });
            (
                worker.id,
                Rank {
                    peers: here.count(),
                    ..Rank::default()
                },
            )
        });
        ranks.collect()
    }

    /// Whether a move of `own` must wait. Peers move one at a time, and only while the others run:
    /// otherwise they could lose their quorum, or follow each other from worker to worker.
    pub(super) fn awaits_peer(&self, own: &Service) -> bool {
        let peers = self.graph.peers(&own.current.spec.name);
        let mut others = self
            .services
            .iter()
            .filter(|other| other.id != own.id && peers.contains(&other.current.spec.name));
        others.any(|peer| {
            let live = Vec::from_iter(
                self.view
                    .tasks
                    .of_service(peer.id)
                    .filter(|task| task.is_live()),
            );
            peer.rebalancing && peer.id < own.id
                || live.len() != peer.current.spec.replicas as usize
                || live.iter().any(|task| !task.is_available())
        })
    }

    /// Whether `own` calls `peer` and no other member of its group, and so fails with it.
    fn calls_only(&self, own: &Service, peer: &str) -> bool {
        let called = self.graph.dependencies(&own.current.spec.name);
        called
            .map(|(name, _)| name)
            .filter(|name| self.graph.are_peers(name, peer))
            .eq([peer])
    }

    fn together(
        &self,
        own: &Service,
        others: &[&Service],
        usage: &ClusterUsage,
        workers: &[&Worker],
    ) -> BTreeMap<WorkerId, Rank> {
        let (spec, tasks) = (&own.current.spec, &self.view.tasks);
        // After the first placement the other services exist, and may have changed.
        let mut upcoming = Upcoming::default();
        if tasks.of_service(own.id).all(|task| task.worker.is_none()) {
            upcoming.clone_from(&spec.placement.upcoming);
        }
        upcoming.reservations.reserve(spec);
        let rules = Vec::from_iter(
            upcoming
                .constraints
                .iter()
                .flat_map(|text| Constraint::parse(text)),
        );
        let mut names =
            BTreeSet::from_iter(others.iter().flat_map(|other| volumes(&other.current.spec)));
        names.append(&mut upcoming.volumes);
        let holders = Vec::from_iter(names.iter().filter_map(|name| usage.volume_worker(name)));
        let needs = Vec::from_iter(
            others
                .iter()
                .map(|other| Requirements::new(other.id, &other.current.spec)),
        );
        let mut live = others.to_vec();
        live.retain(|other| tasks.of_service(other.id).any(Task::is_live));

        let ranks = workers.iter().map(|worker| {
            let (mut missing, mut present) = (Amounts::default(), 0);
            missing.reserve(spec);
            for other in &live {
                if usage.replica_count(other.id, worker.id) > 0 {
                    present += 1;
                } else {
                    missing.reserve(&other.current.spec);
                }
            }
            let free = usage.free(worker);
            let exceeds = |sum: Amounts| {
                sum.cpu_milli > free.cpu_milli || sum.memory_bytes > free.memory_bytes
            };
            let unmet = needs
                .iter()
                .filter(|need| need.matches_constraints(worker).is_err());
            let unmet_later = rules
                .iter()
                .filter(|rule| !rule.holds(&worker.name, &worker.platform, &worker.labels));
            let rank = Rank {
                peers: 0,
                volumes: Reverse(holders.iter().filter(|id| **id == worker.id).count()),
                unmet_constraints: unmet.count() + unmet_later.count(),
                // Where the stack runs already, the upcoming services may be among those present.
                is_too_small: exceeds(missing) || present == 0 && exceeds(upcoming.reservations),
                services: Reverse(present),
            };
            (worker.id, rank)
        });
        ranks.collect()
    }
}

fn volumes(spec: &Spec) -> impl Iterator<Item = String> {
    spec.volumes_of(1).into_iter().map(|mount| mount.volume)
}
