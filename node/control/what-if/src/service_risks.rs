//! Services whose tasks all depend on one machine or zone, and what changes that.

use crate::callers::Callers;
use crate::forecast::{
    Forecast, HORIZON_MS, Work, is_job, is_out, needed_tasks, pending, running, serves,
};
use crate::machines::{Domain, Machines};
use crate::majorities::majority;
use crate::replicated_volumes::with_actual_mounts;
use crate::risks::{Causes, is_safe, risk};
use crate::{Input, words};
use advice::{Advice, Placement, Remedy, Zones};
use api_types::what_if::{Risk, RisksAnswer};
use base::types::ServiceId;
use scheduler::filter::Requirements;
use scheduler::model::{Service, Status};
use scheduler::usage::ClusterUsage;
use scheduler::{ClusterView, Explainer, Reason};
use service::{Spec, State};
use std::collections::{BTreeMap, BTreeSet};

const LEASE_ADVICE: &str = "Its leases expire when the managers lose quorum: fix that risk first.";

/// Adds the risks of services, and notes about them. `of_managers` are the domains without which
/// the managers have no majority.
pub(crate) fn add<'a>(
    answer: &mut RisksAnswer,
    input: &Input,
    machines: &Machines<'a>,
    of_managers: &BTreeSet<Domain<'a>>,
) {
    // The second task of a rollout must not hide a risk, and one that starts must not make one.
    let now = &input.state.fleet.view;
    let mut settled = Forecast::new(now, input.now_ms);
    settled.settle(HORIZON_MS, &mut Work::default());
    let view = &settled.view;
    let services = || {
        view.services
            .values()
            .filter(|service| !is_job(&service.current.spec))
    };
    let changing = services().filter(|service| {
        let ids = |view| running(view, service.id).map(|task| task.id);
        !ids(now).eq(ids(view)) && failure_risk(machines, now, view, service).is_none()
    });
    answer.notes.extend(words::note(
        "Evaluated as if their starts and rollouts had succeeded",
        changing.map(|service| &service.current.spec.name),
    ));

    // Only a note: the cluster cannot see a load balancer in front of it.
    if input.state.fleet.floating_ips.is_empty()
        && view.workers.len() > 1
        && services().any(|service| advice::has_outside_clients(&service.current.spec))
    {
        let advice = Remedy::FloatingIp.advice("", &[]);
        answer.notes.push(advice.paragraph_with_commands(false));
    }

    let ends_with_managers =
        |id| !of_managers.is_empty() && running(view, id).all(|task| task.needs_lease);
    let (mut exposed, mut leased) = (Vec::new(), Vec::new());
    for service in services() {
        let runs = running(view, service.id).next().is_some();
        if let Some(risk) = failure_risk(machines, now, view, service) {
            answer.risks.push(risk);
        } else if runs && !is_safe(&causes(machines, view, service.id)) {
            exposed.push(service);
        } else if runs && ends_with_managers(service.id) {
            leased.push(service);
        } else if runs {
            answer.risks.extend(split_risk(machines, view, service));
        }
    }
    let outcomes = try_domains(&mut answer.notes, input, machines, &settled);
    let (trial, callers) = (
        Trial::run(machines, &settled, &exposed),
        Callers::new(input),
    );
    let usage = ClusterUsage::new(view, &settled.context);
    let mut moves = Remedy::for_scattered_volumes(
        services()
            .map(|service| &*service.current.spec)
            .filter(|spec| !callers.has_peers(&spec.name)),
        |name| {
            let worker = view
                .volumes
                .get(name)
                .filter(|volume| !volume.is_replicated)?
                .worker?;
            Some(view.workers.get(&worker)?.name.clone())
        },
        |mount| mount.worker_path.is_some(),
        |name, spec| {
            let worker = view.workers.values().find(|worker| worker.name == name)?;
            let id = input.state.fleet.service(&spec.name)?.id;
            Requirements::new(id, spec).is_eligible(worker).ok()?;
            Some(usage.free(worker))
        },
    );
    moves.extend(callers.peer_moves(view, &usage));
    for service in exposed.into_iter().chain(leased) {
        let (id, name) = (service.id, &service.current.spec.name);
        let mut causes = causes(machines, view, id);
        let is_exposed = !is_safe(&causes);
        if ends_with_managers(id) {
            causes.get_or_insert_default().extend(of_managers);
        }
        let mut effect = effect(&causes, |domain| {
            let outcome = outcomes.get(&(id, domain)).copied();
            outcome.or(of_managers.contains(&domain).then_some(false))
        });
        effect.extend(words::note(" Needed by", callers.of(id)));
        let mut risk = risk(format!("service/{name}"), &causes, &effect);
        if ends_with_managers(id) {
            risk.advice = LEASE_ADVICE.to_owned();
            if is_exposed {
                risk.advice += &format!(" {}", trial.advice(service).0);
            }
        } else {
            (risk.advice, risk.commands) = trial.advice(service);
        }
        if let Some(remedy) = moves.get(name) {
            risk.advice = format!(
                "{} {}",
                unverified(remedy, &service.current.spec),
                risk.advice
            );
        }
        answer.risks.push(risk);
    }
    answer.stacks = callers.stacks(machines, &answer.risks, |id, domain| {
        outcomes.get(&(id, domain)) == Some(&true)
    });
}

/// Replicas with separate data keep responding, but each machine has the only copy of a part.
fn split_risk(machines: &Machines<'_>, view: &ClusterView, service: &Service) -> Option<Risk> {
    let spec = &service.current.spec;
    advice::State::of(spec).is_split(spec).then(|| {
        let hosts = running(view, service.id).filter_map(|task| machines.of_worker(task.worker?));
        let causes = Some(
            hosts
                .flat_map(|machine| machines.domains_of(machine))
                .collect(),
        );
        Risk {
            advice: unverified(&Remedy::SeparateData, spec),
            ..risk(
                format!("service/{}", spec.name),
                &causes,
                "a part of its data is unavailable.",
            )
        }
    })
}

/// The risk of a service that is out, or exposed while tasks fail. Ideal workers would hide both.
fn failure_risk(
    machines: &Machines<'_>,
    now: &ClusterView,
    settled: &ClusterView,
    service: &Service,
) -> Option<Risk> {
    // After a rollback, the newest task of a slot is one of the bad version.
    let tasks = now.tasks.of_service(service.id);
    let tasks =
        tasks.filter(|task| task.is_live() || task.version == service.current.template_version);
    let newest = BTreeMap::from_iter(tasks.map(|task| (task.slot, task)));
    let is_failing = newest.values().any(|task| {
        let has_failed = matches!(task.state, State::Failed | State::Rejected);
        has_failed || !task.is_available() && (task.restarting || task.failures > 0)
    });
    let (causes, effect) = match causes(machines, now, service.id) {
        _ if is_out(now, service) || is_out(settled, service) => (None, "it has no running task."),
        None if !serves(settled, service.id) && needed_tasks(now, service.id) > 1 => {
            (None, "it has no quorum.")
        }
        Some(causes) if is_failing && !causes.is_empty() => {
            (Some(causes), "it is down: its other tasks fail.")
        }
        _ => return None,
    };
    let name = &service.current.spec.name;
    Some(Risk {
        advice: format!("See `seaworthy service explain {name}`."),
        ..risk(format!("service/{name}"), &causes, effect)
    })
}

fn causes<'a>(machines: &Machines<'a>, view: &ClusterView, service: ServiceId) -> Causes<'a> {
    let copies = running(view, service).filter_map(|task| machines.of_worker(task.worker?));
    machines.causes(&Vec::from_iter(copies), needed_tasks(view, service))
}

/// For each service that the loss of a domain stops: whether it runs again without that domain.
fn try_domains<'a>(
    notes: &mut Vec<String>,
    input: &Input,
    machines: &Machines<'a>,
    settled: &Forecast,
) -> BTreeMap<(ServiceId, Domain<'a>), bool> {
    let (mut outcomes, mut work, voters) = (BTreeMap::new(), Work::default(), input.voters());
    let (mut needed, mut short) = (BTreeSet::new(), BTreeSet::new());
    for (domain, nodes) in machines.domains() {
        let tasks = nodes
            .workers
            .iter()
            .flat_map(|id| settled.view.tasks.of_worker(*id));
        let hit = BTreeSet::from_iter(
            tasks
                .filter(|task| task.is_available())
                .map(|task| task.service),
        );
        let left = voters
            .iter()
            .filter(|id| input.is_up(**id) && !nodes.managers.contains(id));
        if hit.is_empty() || left.count() < majority(voters.len()) {
            outcomes.extend(hit.into_iter().map(|id| ((id, domain), false)));
            continue;
        }
        let mut after = settled.clone();
        after.change_workers(&nodes.workers, |worker| worker.status = Status::Down);
        if !after.settle(HORIZON_MS, &mut work) {
            notes.push(format!(
                "The scheduler reached its work limit at {domain}. The list is \
                                complete, but may not show whether tasks are replaced."
            ));
            break;
        }
        let mut explainer = None;
        for service in hit.iter().filter_map(|id| settled.view.services.get(id)) {
            outcomes.insert((service.id, domain), serves(&after.view, service.id));
            let Some(task) = pending(&after.view, service.id) else {
                continue;
            };
            let explainer =
                explainer.get_or_insert_with(|| Explainer::new(&after.view, &after.context));
            let why = explainer.explain(task);
            if why
                .workers
                .iter()
                .any(|(_, reason)| matches!(reason, Reason::Cpu { .. } | Reason::Memory { .. }))
            {
                needed.insert(domain);
                short.insert(&service.current.spec.name);
            }
        }
    }
    notes.extend(words::note(
        &format!(
            "Without {}, there is not enough CPU or memory for tasks of",
            words::any(needed)
        ),
        short,
    ));
    outcomes
}

fn effect<'a>(causes: &Causes<'a>, recovers: impl Fn(Domain<'a>) -> Option<bool>) -> String {
    let domains = Vec::from_iter(causes.iter().flatten().copied());
    let lasting = Vec::from_iter(
        domains
            .iter()
            .filter(|domain| recovers(**domain) == Some(false)),
    );
    if domains.iter().any(|domain| recovers(*domain).is_none()) {
        "it has no running task.".to_owned()
    } else if lasting.is_empty() {
        "it is down until a replacement is running.".to_owned()
    } else if lasting.len() == domains.len() {
        "it is down until the fault is repaired.".to_owned()
    } else {
        format!(
            "it is down. Without {}, no replacement can run.",
            words::any(lasting)
        )
    }
}

/// The cluster after all exposed services have got the placement that is advised. They are
/// changed together, so that no two count on the same room.
struct Trial<'a> {
    machines: &'a Machines<'a>,
    zones: Zones,
    after: Forecast,
    usage: ClusterUsage,
    is_complete: bool,
}

impl<'a> Trial<'a> {
    fn run(machines: &'a Machines<'a>, settled: &Forecast, exposed: &[&Service]) -> Self {
        let (mut after, mut work) = (settled.clone(), Work::default());
        let zones = Zones {
            are_several: machines.has_zones,
            are_shared: machines.domains().iter().any(|(domain, nodes)| {
                matches!(domain, Domain::Zone(_)) && nodes.workers.len() > 1
            }),
        };
        let changes = exposed
            .iter()
            .filter_map(|service| Some((service, placement(&service.current.spec, zones)?)));
        let changes = Vec::from_iter(changes);
        for (service, change) in &changes {
            let mut spec = Spec::clone(&service.current.spec);
            change.apply(&mut spec);
            if let Some(service) = after.view.services.get_mut(&service.id) {
                service.set_spec(spec, after.context.now_ms);
            }
        }
        after.settle(HORIZON_MS, &mut work);
        for (service, _) in &changes {
            let is_needed = !is_safe(&causes(machines, &after.view, service.id));
            if let Some(service) = after.view.services.get_mut(&service.id) {
                service.rebalancing = is_needed;
            }
        }
        let is_complete = after.settle(HORIZON_MS, &mut work);
        let usage = ClusterUsage::new(&after.view, &after.context);
        Trial {
            machines,
            zones,
            after,
            usage,
            is_complete,
        }
    }

    /// The advice, and its commands if they have removed the risk.
    fn advice(&self, service: &Service) -> (String, Vec<String>) {
        let (id, old, view) = (service.id, &service.current.spec, &self.after.view);
        let Some(change) = placement(old, self.zones) else {
            let old = &with_actual_mounts(view, old);
            let mut remedies = Remedy::for_outage(old, self.zones);
            if old.volumes.iter().any(|mount| !mount.replicated) {
                let has_path = old.volumes.iter().any(|mount| mount.worker_path.is_some());
                remedies.extend(Remedy::for_data_loss(old, has_path));
            }
            let texts = remedies.iter().map(|remedy| unverified(remedy, old));
            return (Vec::from_iter(texts).join(" "), Vec::new());
        };
        let tried = advice_for(&Remedy::Placement(change), old);
        let new = &view.services.get(&id).unwrap_or(service).current.spec;
        let left = causes(self.machines, view, id);
        if is_safe(&left) && pending(view, id).is_none() {
            let mut advice = tried.paragraph(old.stack.is_some());
            let paths = old
                .container
                .binds
                .iter()
                .filter(|bind| bind.is_local_data());
            advice.extend(words::note(
                " First give the other workers",
                paths.map(|bind| words::shortened(&bind.source)),
            ));
            return (advice, tried.commands);
        }
        let advice = match left.and_then(|left| left.last().copied()) {
            _ if !self.is_complete => format!(
                "{} The scheduler reached its work limit before it could check this.",
                tried.paragraph(old.stack.is_some())
            ),
            Some(domain) => format!(
                "It needs a task outside {domain}. {} Then check again.",
                self.obstacle(id, new, domain)
            ),
            None => {
                "Some of its tasks cannot be scheduled. Add a worker, then check again.".to_owned()
            }
        };
        (advice, Vec::new())
    }

    /// Why no task runs outside of `domain`, and what to do.
    fn obstacle(&self, id: ServiceId, spec: &Spec, domain: Domain<'a>) -> String {
        let (view, need) = (&self.after.view, Requirements::new(id, spec));
        let outside = view.workers.values().filter(|worker| {
            let machine = self.machines.of_worker(worker.id);
            machine
                .is_some_and(|machine| self.machines.domains_of(machine).all(|own| own != domain))
        });
        // The worker that comes closest has the most useful reason.
        let Some(worker) = outside.min_by_key(|worker| {
            (
                need.matches_constraints(worker).is_err(),
                need.is_eligible(worker).is_err(),
            )
        }) else {
            return unverified(&Remedy::Worker(Vec::new()), spec);
        };
        let name = &worker.name;
        match need.fits(view, &self.usage, worker, 2) {
            Err(Reason::Constraint(rule)) => unverified(&Remedy::Worker(vec![rule]), spec),
            Err(Reason::VolumeElsewhere { volume, .. }) => {
                format!("Move a volume there: `seaworthy volume move {volume} {name}`.")
            }
            Err(reason) => format!(
                "No worker there can run one ({name}: {reason}). Fix that, or add a worker."
            ),
            Ok(()) => "Give each worker a `zone` label, and check whether the service has \
                       failed there or shares a path with another service."
                .to_owned(),
        }
    }
}

/// The change that can remove a risk by itself, so that the scheduler can verify it.
fn placement(spec: &Spec, zones: Zones) -> Option<Placement> {
    match &Remedy::for_outage(spec, zones)[..] {
        [Remedy::Placement(change)] => Some(change.clone()),
        _ => None,
    }
}

fn advice_for(remedy: &Remedy, spec: &Spec) -> Advice {
    remedy.advice(&spec.name, std::slice::from_ref(&spec.name))
}

/// Advice whose commands were not tried, and so are only part of its text.
fn unverified(remedy: &Remedy, spec: &Spec) -> String {
    advice_for(remedy, spec).paragraph_with_commands(spec.stack.is_some())
}
