//! Finds the change that removes the cause of an effect. `advice` has the words for it.

use super::verdict::{Class, Grade, PAUSE_MS_MAX};
use crate::{Downtime, Effect, Fact, Fault, OutageResult, Subject};
use blueprint::{Blueprint, Machine, Service, ZONE_LABEL};
use service::Spec;
use service::constraint::Constraint;
use service::spec::{Mode, OnFailure, Order};
use service::status::Availability;
use std::collections::BTreeSet;

/// Subjects with an equal remedy share one piece of advice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Remedy {
    Backup,
    /// The data is in a path of the worker.
    BackupPath,
    /// Three voters, in three zones if there are zones.
    Managers,
    /// A second worker, or one in a second zone.
    Worker,
    /// A second worker that meets these constraints.
    FittingWorker(Vec<String>),
    /// The program must keep its data on several machines.
    Replicate,
    /// The volumes of all replicas fail together.
    MoveVolume,
    TopicReplicas,
    TopicRebalance,
    Lease,
    Copies(Copies),
    Rollout(Rollout),
    Room,
}

/// What it takes so that not all copies fail together. With none of these, only a rebalance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Copies {
    pub(super) needs_second: bool,
    /// The labels to spread over, if they must change.
    pub(super) spread: Vec<String>,
    /// The constraints that must go. `kept` has the others, if any must.
    pub(super) dropped: Vec<String>,
    pub(super) kept: Vec<String>,
}

/// What a service lacks for a safe rollout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rollout {
    pub(super) needs_check: bool,
    pub(super) needs_start_first: bool,
    pub(super) needs_rollback: bool,
    /// Its old task must end first, so the outage only gets shorter.
    pub(super) stops_first: bool,
}

/// The changes of its own subject that `effect` calls for.
pub(super) fn remedies(cluster: &Blueprint, row: &OutageResult, effect: &Effect) -> Vec<Remedy> {
    let is_single = Class::of(&row.outage) == Class::Single;
    match &effect.subject {
        Subject::Service(name) => cluster
            .service(name)
            .map_or_else(|_| Vec::new(), |it| of_service(cluster, it, row, effect)),
        _ if !is_single || !lacks_majority(effect) => Vec::new(),
        Subject::Entrance => Vec::new(),
        Subject::Keys => vec![Remedy::Managers],
        Subject::Topic(name) => {
            let has_few = cluster
                .topics
                .iter()
                .any(|topic| topic.name == *name && topic.replicas < 3);
            let is_of_managers =
                |other: &Effect| other.subject == Subject::Keys && lacks_majority(other);
            if has_few {
                vec![Remedy::TopicReplicas]
            } else if row.effects.iter().any(is_of_managers) {
                vec![Remedy::Managers]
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
            return Vec::from_iter(rollout(service).filter(|_| Grade::of(effect) > Grade::Pause));
        }
        _ if is_down && effect.facts.contains(&Fact::LeaseEnded) => return vec![Remedy::Lease],
        _ => return Vec::new(),
    }
    let mut remedies = Vec::new();
    let lost = effect.data_at_risk.iter().filter(|data| data.is_lost);
    for volume in lost.filter_map(|data| data.volume.as_ref()) {
        if spec
            .mount_of(volume, spec.replicas)
            .is_some_and(blueprint::is_worker_path)
        {
            remedies.push(Remedy::BackupPath);
        } else if !spec.backs_up(volume) {
            remedies.push(Remedy::Backup);
        }
    }
    // The proxy at one end of a cut link has no other copy to turn to.
    let is_on_one_machine = (spec.mode == Mode::Replicated && spec.replicas == 1)
        || spec.common_volumes().next().is_some()
        || workers(cluster, &spec.placement.constraints).len() == 1;
    let is_link = matches!(row.outage.faults[..], [Fault::CutLink(..)]);
    if is_link && is_on_one_machine && Grade::of(effect) == Grade::Failing {
        remedies.extend(of_all_copies(cluster, service));
    }
    let is_pending = effect
        .facts
        .iter()
        .any(|fact| matches!(fact, Fact::Pending { .. }));
    for fact in &effect.facts {
        match fact {
            Fact::CopiesHit { hit, of, machines } => {
                if is_down && hit == of {
                    remedies.extend(of_all_copies(cluster, service));
                }
                if is_pending && lacks_only_room(cluster, spec, row, machines) {
                    remedies.push(Remedy::Room);
                }
            }
            Fact::LeaseEnded if is_down => remedies.push(Remedy::Lease),
            _ => {}
        }
    }
    remedies
}

/// For a service whose copies have all failed together. It follows from the description alone, so
/// that one change covers the loss of a machine and that of its zone.
fn of_all_copies(cluster: &Blueprint, service: &Service) -> Vec<Remedy> {
    let (spec, all) = (&service.spec, workers(cluster, &[]));
    let has_zones = zones(cluster.machines.iter()) > 1;
    let uses_zones = zones(all.iter().copied()) > 1;
    let are_apart = |constraints: &[String]| {
        let allowed = workers(cluster, constraints);
        if uses_zones {
            zones(allowed.into_iter()) > 1
        } else {
            allowed.len() > 1
        }
    };
    let lacks_worker = all.len() < 2 || (has_zones && !uses_zones);
    let (mut kept, mut dropped) = (Vec::new(), Vec::new());
    for constraint in &spec.placement.constraints {
        kept.push(constraint.clone());
        if all.len() > 1 && !are_apart(&kept) {
            dropped.extend(kept.pop());
        }
    }
    let is_replicated = spec.mode == Mode::Replicated;
    let mut spread = Vec::new();
    // With one worker in each zone, the scheduler spreads over zones anyway.
    let shares_zones = has_zones && zones(all.iter().copied()) < all.len();
    let labels = &spec.placement.spread;
    if is_replicated && shares_zones && labels.first().is_none_or(|label| label != ZONE_LABEL) {
        spread.push(ZONE_LABEL.to_owned());
        spread.extend(labels.iter().filter(|label| *label != ZONE_LABEL).cloned());
    }
    let needs_second = is_replicated && spec.replicas < 2;
    let mut remedies = Vec::from_iter(lacks_worker.then_some(Remedy::Worker));
    if spec.common_volumes().next().is_some() || (needs_second && !spec.volumes.is_empty()) {
        remedies.push(Remedy::Replicate);
    } else if is_replicated && !spec.volumes.is_empty() {
        remedies.push(Remedy::MoveVolume);
    } else if spec.lease && needs_second {
        remedies.push(Remedy::Lease);
    } else {
        let lacking = keep_needed(service, &mut kept, &mut dropped);
        if needs_second || !dropped.is_empty() || (is_replicated && lacking.is_empty()) {
            remedies.push(Remedy::Copies(Copies {
                needs_second,
                spread,
                kept: if dropped.is_empty() { Vec::new() } else { kept },
                dropped,
            }));
        }
        remedies.extend((!lacking.is_empty()).then_some(Remedy::FittingWorker(lacking)));
    }
    remedies
}

/// Takes those constraints out of `dropped` that call for another worker instead, and returns them:
/// an image needs its platform, and an assumed machine says nothing about the real ones. After
/// this, all three lists have the user's own words.
fn keep_needed(
    service: &Service,
    kept: &mut Vec<String>,
    dropped: &mut Vec<String>,
) -> Vec<String> {
    let assumed = &service.assumed;
    let is_stand_in = |rule: &String| assumed.stand_in.as_ref() == Some(rule);
    let is_platform = |rule: &mut String| rule.starts_with("node.platform");
    let mut lacking = Vec::from_iter(dropped.extract_if(.., is_platform));
    kept.extend(lacking.iter().chain(&assumed.constraints).cloned());
    if dropped.iter().any(is_stand_in) {
        lacking.extend(assumed.constraints.iter().cloned());
    }
    kept.retain(|rule| !is_stand_in(rule));
    dropped.retain(|rule| !is_stand_in(rule));
    lacking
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

fn rollout(service: &Service) -> Option<Remedy> {
    let (spec, update) = (&service.spec, &service.spec.update);
    let stops_first = spec.is_always_stop_first() || service.host_network;
    let needs_check = spec.health.is_none();
    let needs_start_first =
        !stops_first && (update.order == Order::StopFirst || update.unavailable_max > 0);
    let needs_rollback = update.on_failure != OnFailure::Rollback;
    (needs_check || needs_start_first || needs_rollback).then_some(Remedy::Rollout(Rollout {
        needs_check,
        needs_start_first,
        needs_rollback,
        stops_first,
    }))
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
        machine.is_worker()
            && machine.availability == Availability::Active
            && rules.iter().all(holds)
    };
    cluster.machines.iter().filter(fits).collect()
}

pub(super) fn zones<'a>(machines: impl Iterator<Item = &'a Machine>) -> usize {
    BTreeSet::from_iter(machines.filter_map(Machine::zone)).len()
}
