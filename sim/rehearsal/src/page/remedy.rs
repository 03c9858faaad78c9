//! Finds the cause of an effect. The crate `advice` chooses the change that removes it.

use super::verdict::{Class, Grade, PAUSE_MS_MAX};
use crate::{Downtime, Effect, Fact, Fault, OutageResult, Subject};
use advice::{Remedy, State, Zones};
use blueprint::{Blueprint, Machine, Service};
use service::Spec;
use service::constraint::Constraint;
use service::container::Bind;
use service::spec::{Amounts, Mode};
use std::collections::BTreeSet;

/// The changes of its own subject that `effect` calls for.
pub(super) fn remedies(cluster: &Blueprint, row: &OutageResult, effect: &Effect) -> Vec<Remedy> {
    let has_zones = zones(cluster.machines.iter()) > 1;
    match &effect.subject {
        Subject::Service(name) => cluster
            .service(name)
            .map_or_else(|_| Vec::new(), |it| of_service(cluster, it, row, effect)),
        _ if Class::of(&row.outage) != Class::Single => Vec::new(),
        Subject::Ingress => {
            let can_move = cluster.active_workers().count() > 1;
            Vec::from_iter(
                (can_move && Grade::of(effect) >= Grade::Down).then_some(Remedy::FloatingIp),
            )
        }
        _ if !lacks_majority(effect) => Vec::new(),
        Subject::Keys => vec![Remedy::Managers { has_zones }],
        Subject::Topic(name) => {
            let mut topics = cluster.topics.iter();
            let is_of_managers =
                |other: &Effect| other.subject == Subject::Keys && lacks_majority(other);
            if topics.any(|topic| topic.name == *name && topic.replicas < 3) {
                vec![Remedy::TopicReplicas]
            } else if row.effects.iter().any(is_of_managers) {
                vec![Remedy::Managers { has_zones }]
            } else {
                vec![Remedy::TopicRebalance]
            }
        }
    }
}

fn lacks_majority(effect: &Effect) -> bool {
    effect
        .facts
        .iter()
        .any(|fact| matches!(fact, Fact::NoMajority { .. }))
}

fn of_service(
    cluster: &Blueprint,
    service: &Service,
    row: &OutageResult,
    effect: &Effect,
) -> Vec<Remedy> {
    let spec = &service.spec;
    let is_down = effect.downtime.worst > Downtime::Ms(PAUSE_MS_MAX);
    match Class::of(&row.outage) {
        Class::Single => {}
        Class::Rollout if row.outage.faults == [Fault::Rollout(spec.name.clone())] => {
            let remedy = Remedy::for_rollout(&as_written(service));
            return Vec::from_iter(remedy.filter(|_| Grade::of(effect) >= Grade::Failing));
        }
        _ if is_down && effect.facts.contains(&Fact::LeaseEnded) => return vec![Remedy::Lease],
        _ => return Vec::new(),
    }
    let mut remedies = Vec::from_iter(
        State::of(spec)
            .is_split(spec)
            .then_some(Remedy::SeparateData),
    );
    let lost = effect.data_at_risk.iter().filter(|data| data.is_lost);
    for mount in lost.filter_map(|data| spec.mount_of(data.volume.as_ref()?, spec.replicas)) {
        remedies.extend(Remedy::for_data_loss(
            spec,
            blueprint::is_worker_path(mount),
        ));
    }
    // Without a relay, the proxy at one end of a cut link needs another replica to turn to.
    let is_on_one_machine = (spec.mode == Mode::Replicated && spec.replicas == 1)
        || workers(cluster, &spec.placement.constraints).len() == 1;
    let is_link = matches!(row.outage.faults[..], [Fault::CutLink(..)]);
    if is_link && is_on_one_machine && Grade::of(effect) == Grade::Failing {
        remedies.extend(of_all_replicas(cluster, service));
    }
    let is_pending = effect
        .facts
        .iter()
        .any(|fact| matches!(fact, Fact::Pending { .. }));
    for fact in &effect.facts {
        match fact {
            Fact::CopiesHit { hit, of, machines } => {
                if is_down && hit == of {
                    remedies.extend(of_all_replicas(cluster, service));
                }
                if is_pending && lacks_only_room(cluster, spec, row, machines) {
                    remedies.push(Remedy::Room(String::new()));
                }
            }
            Fact::LeaseEnded if is_down => remedies.push(Remedy::Lease),
            _ => {}
        }
    }
    remedies
}

/// For a service whose replicas have all failed together. It follows from the description alone, so
/// that one change covers the loss of a machine and that of its zone.
fn of_all_replicas(cluster: &Blueprint, service: &Service) -> Vec<Remedy> {
    let are_several = zones(cluster.machines.iter()) > 1;
    let are_shared =
        are_several && zones(cluster.active_workers()) < cluster.active_workers().count();
    let are_apart = |constraints: &[String]| {
        let allowed = workers(cluster, constraints);
        allowed.len() > 1 && (!are_several || zones(allowed.into_iter()) > 1)
    };
    let mut spec = as_written(service);
    let mut remedies = Remedy::for_outage(
        &spec,
        Zones {
            are_several,
            are_shared,
        },
    );
    if let Some(Remedy::Placement(change)) = remedies.first() {
        change.apply(&mut spec);
    }
    let (rules, assumed) = (&mut spec.placement.constraints, &service.assumed);
    if assumed.stand_in.is_none() {
        rules.retain(|rule| !assumed.constraints.contains(rule));
    }
    if !are_apart(&[]) {
        remedies.push(Remedy::Worker(Vec::new()));
    } else if !are_apart(rules) && service.spec.volumes.is_empty() {
        // No change of its placement helps before there is such a worker.
        remedies = vec![Remedy::Worker(rules.clone())];
    }
    let mut moves = Remedy::for_scattered_volumes(
        cluster.services.iter().map(|other| &other.spec),
        |volume| cluster.volumes.get(volume).cloned(),
        blueprint::is_worker_path,
        |name, spec| room(cluster, name, spec),
    );
    remedies.extend(moves.remove(&spec.name));
    remedies
}

/// What is not reserved on a machine that may run `spec`. Tasks without a place may be there.
fn room(cluster: &Blueprint, name: &str, spec: &Spec) -> Option<Amounts> {
    let allowed = workers(cluster, &spec.placement.constraints);
    let capacity = allowed.iter().find(|worker| worker.name == name)?.capacity;
    let mut reserved = Amounts::default();
    for Service { spec, tasks, .. } in &cluster.services {
        let elsewhere = tasks.iter().filter(|machine| *machine != name).count();
        reserved = advice::with_tasks(
            reserved,
            spec,
            spec.replicas.saturating_sub(elsewhere as u32),
        );
    }
    Some(Amounts {
        cpu_milli: capacity.cpu_milli.saturating_sub(reserved.cpu_milli),
        memory_bytes: capacity.memory_bytes.saturating_sub(reserved.memory_bytes),
    })
}

/// With the user's own constraints, network and mounts, for which a blueprint has stand-ins.
fn as_written(service: &Service) -> Spec {
    let (mut spec, assumed) = (service.spec.clone(), &service.assumed);
    let rules = &mut spec.placement.constraints;
    rules.retain(|rule| assumed.stand_in.as_ref() != Some(rule));
    rules.extend(assumed.constraints.iter().cloned());
    spec.container.host_network = service.host_network;
    if service.has_host_mounts {
        spec.container.binds.push(Bind {
            read_only: true,
            ..Bind::default()
        });
    }
    spec
}

/// Whether nothing but their reservations can keep pending tasks from the workers that are left.
fn lacks_only_room(cluster: &Blueprint, spec: &Spec, row: &OutageResult, hit: &[String]) -> bool {
    let zone = match &row.outage.faults[..] {
        [Fault::Zone(zone) | Fault::CutZone(zone)] => Some(zone.as_str()),
        _ => None,
    };
    let mut left = workers(cluster, &spec.placement.constraints);
    left.retain(|worker| !hit.contains(&worker.name) && (zone.is_none() || worker.zone() != zone));
    let per_worker = match spec.placement.replicas_per_node_max {
        _ if !spec.host_ports().is_empty() => 1,
        0 => spec.replicas,
        max => max,
    };
    let reserved = spec.resources.reservations;
    spec.volumes.is_empty()
        && (reserved.cpu_milli > 0 || reserved.memory_bytes > 0)
        && left.len() * per_worker as usize >= spec.replicas as usize
}

/// The active workers that meet `constraints`.
fn workers<'a>(cluster: &'a Blueprint, constraints: &[String]) -> Vec<&'a Machine> {
    let rules = Vec::from_iter(
        constraints
            .iter()
            .filter_map(|text| Constraint::parse(text).ok()),
    );
    let fits = |machine: &&Machine| {
        let holds =
            |rule: &Constraint| rule.holds(&machine.name, &machine.platform, &machine.labels);
        rules.iter().all(holds)
    };
    cluster.active_workers().filter(fits).collect()
}

pub(super) fn zones<'a>(machines: impl Iterator<Item = &'a Machine>) -> usize {
    BTreeSet::from_iter(machines.filter_map(Machine::zone)).len()
}
