//! The effects of given faults on the cluster as it is now.

use crate::callers::{Callers, is_split};
use crate::forecast::{Forecast, HORIZON_MS, Work, is_job, is_out, pending, running, serves};
use crate::machines::{Machines, Selection};
use crate::{Input, floating_ips, majorities, replicated_volumes, words};
use api_types::what_if::{
    ServiceEffect, ServiceOutage, TaskEffect, VolumeEffect, WhatIfAnswer, WhatIfRequest,
};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{NodeId, WorkerId};
use scheduler::model::{Service, Status, Task};
use scheduler::{Change, ClusterView, Explainer, failover};
use service::spec::Mode;
use service::status::Availability;
use std::collections::{BTreeMap, BTreeSet};

const SELECTORS_MAX: usize = 100;
const LISTED_TASKS_MAX: usize = 1_000;

/// The effects of `request`. The caller sets `fresh`.
///
/// # Errors
///
/// `InvalidArgument` without a fault or with more than 100; `NotFound` if one selects no machine.
pub fn predict(input: &Input, request: &WhatIfRequest) -> Result<WhatIfAnswer, Error> {
    let machines = Machines::of(input);
    let faults = Faults::select(&machines, request)?;
    let managers = majorities::managers(input, &faults);
    let (after, complete) = faults.inflict(input, managers.has_majority);
    let mut answer = WhatIfAnswer {
        faults: faults.describe(),
        topics: majorities::topics(input, &faults, managers.has_majority),
        floating_ips: floating_ips::effects(input, &faults, managers.has_majority),
        volumes: volumes(input, &faults),
        notes: machines.notes(input),
        managers,
        complete,
        ..WhatIfAnswer::default()
    };
    add_services(&mut answer, input, &faults, &after);
    if answer.managers.has_majority {
        answer.notes.extend(majorities::notes(input, &faults));
    }
    if !complete {
        answer.notes.push(
            "The scheduler reached its work limit: more tasks may be schedulable.".to_owned(),
        );
    }
    answer.outages = outages(&answer);
    Ok(answer)
}

pub(crate) struct Faults<'a> {
    /// Includes `wiped`.
    pub(crate) down: Selection<'a>,
    pub(crate) wiped: Selection<'a>,
    pub(crate) drained: Selection<'a>,
}

impl<'a> Faults<'a> {
    fn select(machines: &Machines<'a>, request: &WhatIfRequest) -> Result<Self, Error> {
        let WhatIfRequest {
            down,
            drain,
            lose_disk,
        } = request;
        if !(1..=SELECTORS_MAX).contains(&(down.len() + drain.len() + lose_disk.len())) {
            let message =
                format!("`down`, `drain` and `lose_disk` need 1 to {SELECTORS_MAX} entries in all");
            return Err(Error::new(Code::InvalidArgument, message)
                .hint("a label such as zone=a selects many machines"));
        }
        Ok(Faults {
            down: machines.select(&[&down[..], lose_disk].concat())?,
            wiped: machines.select(lose_disk)?,
            drained: machines.select(drain)?,
        })
    }

    pub(crate) fn is_gone(&self, input: &Input, manager: NodeId) -> bool {
        self.down.managers.contains(&manager) || !input.is_up(manager)
    }

    pub(crate) fn hits(&self, worker: WorkerId) -> bool {
        self.down.workers.contains(&worker) || self.drained.workers.contains(&worker)
    }

    /// Whether the managers mark the failed workers unreachable before they are down.
    fn is_detected_early(&self, input: &Input) -> bool {
        let workers = input.state.fleet.view.workers.values();
        let ready = Vec::from_iter(workers.filter(|worker| worker.status == Status::Ready));
        let gone = ready
            .iter()
            .filter(|worker| worker.is_gone() || self.down.workers.contains(&worker.id));
        !failover::is_mass_failure(gone.count(), ready.len())
    }

    fn describe(&self) -> String {
        let parts = [
            (&self.drained.names, "is drained", "are drained"),
            (
                &(&self.down.names - &self.wiped.names),
                "is down",
                "are down",
            ),
            (&self.wiped.names, "loses its disk", "lose their disks"),
        ];
        let parts = parts.iter().filter(|(names, ..)| !names.is_empty());
        let parts = parts.map(|(names, one, many)| {
            format!(
                "{} {}",
                words::all(*names),
                if names.len() == 1 { one } else { many }
            )
        });
        Vec::from_iter(parts).join(", and ")
    }

    /// The state in the end, and whether the scheduler got there.
    fn inflict(&self, input: &Input, has_managers: bool) -> (Forecast, bool) {
        let mut after = Forecast::new(&input.state.fleet.view, input.now_ms);
        let mut is_complete = true;
        if !self.drained.workers.is_empty() {
            after.change_workers(&self.drained.workers, |worker| {
                worker.availability = Availability::Drain
            });
            is_complete = after.settle(HORIZON_MS, &mut Work::default());
        }
        if has_managers {
            after.change_workers(&self.down.workers, |worker| worker.status = Status::Down);
            is_complete &= after.settle(HORIZON_MS, &mut Work::default());
        }
        let ends = |task: &&Task| {
            let is_down = task
                .worker
                .is_some_and(|id| self.down.workers.contains(&id));
            !has_managers && (task.needs_lease || is_down)
                || task.is_available() && self.stalls(input, task)
        };
        for task in Vec::from_iter(after.view.tasks.values().filter(ends).map(|task| task.id)) {
            after.view.apply(&Change::MarkLost { task }, input.now_ms);
        }
        (after, is_complete)
    }

    fn stalls(&self, input: &Input, task: &Task) -> bool {
        replicated_volumes::is_stalled(&input.state.fleet.view, task, &self.down.workers)
    }
}

fn add_services(answer: &mut WhatIfAnswer, input: &Input, faults: &Faults<'_>, after: &Forecast) {
    let (before, callers) = (&input.state.fleet.view, Callers::new(input));
    let has_managers = answer.managers.has_majority;
    let mut explainer = Explainer::new(&after.view, &after.context);
    let is_early = faults.is_detected_early(input);
    let lease_ms = Knobs::default().worker_lease.as_millis() as u64;
    let (mut out_already, mut hit_count) = (Vec::new(), 0);
    let services = before.services.values();
    for service in services.filter(|it| !it.removing && it.current.spec.one_off.is_none()) {
        let spec = &service.current.spec;
        let live = || {
            before
                .tasks
                .of_service(service.id)
                .filter(|task| task.is_live())
        };
        if is_out(before, service) {
            out_already.push(&spec.name);
        }
        let hit = live().filter_map(|task| {
            let is_hit = |id: &WorkerId| {
                faults.hits(*id) || task.needs_lease && !has_managers || faults.stalls(input, task)
            };
            Some((task.slot, task.worker.filter(is_hit)?))
        });
        let hit = BTreeMap::from_iter(hit);
        if hit.is_empty() && (has_managers || spec.builtin.is_none()) {
            continue;
        }
        hit_count += hit.len();
        let mut effect = service_effect(service, before, after, &callers);
        let crashes = hit.values().any(|id| !faults.drained.workers.contains(id));
        if effect.outage == ServiceOutage::UntilReplaced && crashes {
            let spec = &replicated_volumes::with_actual_mounts(before, spec);
            let seconds = failover::wait_ms(spec, input.down_after_ms, lease_ms, is_early) / 1_000;
            effect.summary += &format!(" Failover begins after about {seconds} s.");
        }
        answer.services.push(effect);
        let places = BTreeMap::from_iter(
            running(&after.view, service.id).filter_map(|task| Some((task.slot, task.worker?))),
        );
        let waiting = after
            .view
            .tasks
            .of_service(service.id)
            .filter(|task| task.is_pending());
        let waiting = BTreeMap::from_iter(waiting.map(|task| (task.slot, task)));
        for (slot, from) in hit.into_iter().take(LISTED_TASKS_MAX - answer.tasks.len()) {
            let to = places.get(&slot).filter(|id| !faults.hits(**id));
            let reason = to.is_none().then(|| match waiting.get(&slot) {
                _ if live().any(|task| task.slot == slot && faults.stalls(input, task)) => {
                    "a replicated volume has no quorum".to_owned()
                }
                _ if !faults.hits(from) => "its lease expires without managers".to_owned(),
                _ if spec.mode == Mode::Global => {
                    "a task of a global service does not move".to_owned()
                }
                _ if !has_managers => "the managers have no quorum".to_owned(),
                _ if spec.schedule.is_some() => {
                    "the job runs again at its next scheduled time".to_owned()
                }
                _ if places.contains_key(&slot) && pending(&after.view, service.id).is_some() => {
                    "it keeps running and the drain waits: a replacement cannot be scheduled"
                        .to_owned()
                }
                Some(task) => words::shortened(&explainer.explain(task).summary),
                None => "its slot waits for another task, or for a rollout".to_owned(),
            });
            answer.tasks.push(TaskEffect {
                service: spec.name.clone(),
                slot,
                from: before.worker_name(from),
                to: to.map(|id| before.worker_name(*id)),
                reason,
            });
        }
    }
    callers.propagate(&mut answer.services);
    answer
        .services
        .sort_by(|a, b| (a.outage, &a.cause, &a.name).cmp(&(b.outage, &b.cause, &b.name)));
    answer.tasks.sort_by_key(|task| task.to.is_some());
    answer
        .notes
        .extend(words::note("Already without a running task", out_already));
    if hit_count > answer.tasks.len() {
        answer.notes.push(format!(
            "Only {LISTED_TASKS_MAX} of {hit_count} tasks are listed."
        ));
    }
}

fn service_effect(
    service: &Service,
    view: &ClusterView,
    forecast: &Forecast,
    callers: &Callers<'_>,
) -> ServiceEffect {
    let (id, spec) = (service.id, &service.current.spec);
    let (before, after) = (
        running(view, id).count(),
        running(&forecast.view, id).count(),
    );
    let (outage, text) = if spec.schedule.is_some() || is_job(spec) && after > 0 {
        (
            ServiceOutage::None,
            "A job: an interrupted run starts again",
        )
    } else if after == 0 {
        (
            ServiceOutage::UntilRepaired,
            "Down until the fault is repaired",
        )
    } else if !serves(&forecast.view, id) {
        (
            ServiceOutage::UntilRepaired,
            "Without quorum until the fault is repaired",
        )
    } else if before == 0 {
        (
            ServiceOutage::UntilReplaced,
            "Already down, until a task starts",
        )
    } else if forecast.interrupted.contains(&id) {
        (
            ServiceOutage::UntilReplaced,
            "Down until a replacement is running",
        )
    } else if is_split(service) && after < before {
        (
            ServiceOutage::UntilRepaired,
            "Part of its data is unavailable until the fault is repaired",
        )
    } else if is_split(service) {
        (
            ServiceOutage::UntilReplaced,
            "Loses the data of the replicas that are replaced",
        )
    } else {
        (ServiceOutage::None, "Keeps running")
    };
    let mut summary = if (1..before).contains(&after) {
        format!("{text}, with {after} of {before} tasks in the end.")
    } else {
        format!("{text}.")
    };
    let callers = if outage == ServiceOutage::None {
        Vec::new()
    } else {
        callers.of(id)
    };
    summary.extend(words::note(" Needed by", &callers));
    ServiceEffect {
        name: spec.name.clone(),
        outage,
        cause: None,
        before,
        after,
        callers,
        summary,
    }
}

/// The volumes that their services or the schedule put into backups.
pub(crate) fn backed_up(input: &Input) -> BTreeSet<&String> {
    let (view, schedule) = (&input.state.fleet.view, &input.state.backup_status.schedule);
    if schedule
        .as_ref()
        .is_some_and(|schedule| schedule.without_volumes)
    {
        return BTreeSet::new();
    }
    let scheduled = view.volumes.values().filter(|volume| {
        schedule.as_ref().is_some_and(|schedule| {
            schedule.all_volumes && volume.worker_path.is_none()
                || schedule.volumes.contains(&volume.name)
        })
    });
    let mounts = view.tasks.values().flat_map(|task| {
        task.volumes
            .iter()
            .map(|mount| (task.service, &mount.volume))
    });
    let wanted = mounts.filter(|(id, name)| {
        view.services
            .get(id)
            .is_some_and(|service| service.current.spec.backs_up(name))
    });
    let scheduled = scheduled.map(|volume| &volume.name);
    wanted.map(|(_, name)| name).chain(scheduled).collect()
}

fn volumes(input: &Input, faults: &Faults<'_>) -> Vec<VolumeEffect> {
    let (view, backed_up) = (&input.state.fleet.view, backed_up(input));
    let with_files = view.volumes.values().filter(|volume| volume.copy.is_some());
    let effects = with_files.filter_map(|volume| {
        if volume.is_replicated {
            return replicated_volumes::effect(
                view,
                volume,
                faults,
                backed_up.contains(&volume.name),
            );
        }
        let worker = volume.worker.filter(|id| faults.hits(*id))?;
        let (name, node) = (volume.name.clone(), view.worker_name(worker));
        let (is_lost, is_in_backups) = (
            faults.wiped.workers.contains(&worker),
            backed_up.contains(&name),
        );
        let summary = match &volume.worker_path {
            Some(path) if is_lost => format!(
                "Lost: the files in {} on {node}. Backups do not include them.",
                words::shortened(path)
            ),
            _ if is_lost && is_in_backups => {
                "Lost, except for what is in your last backup.".to_owned()
            }
            _ if is_lost => "Lost. Backups do not include it.".to_owned(),
            None if faults.drained.workers.contains(&worker) => {
                format!("Stays on {node}. Move it first: `seaworthy volume move {name} NODE`.")
            }
            _ => format!("Unreachable until {node} is back."),
        };
        Some(VolumeEffect {
            name,
            node,
            is_lost,
            is_in_backups,
            summary,
        })
    });
    effects.collect()
}

fn outages(answer: &WhatIfAnswer) -> Vec<String> {
    let services = answer
        .services
        .iter()
        .filter(|service| service.outage != ServiceOutage::None);
    let topics = answer
        .topics
        .iter()
        .filter(|topic| !topic.without_majority.is_empty());
    let volumes = answer.volumes.iter().filter(|volume| volume.is_lost);
    let mut names = Vec::from_iter((!answer.managers.has_majority).then(|| "managers".to_owned()));
    names.extend(services.map(|service| format!("service/{}", service.name)));
    let lost = answer.floating_ips.iter().filter(|ip| ip.is_lost);
    names.extend(lost.map(|ip| format!("floating-ip/{}", ip.address)));
    names.extend(topics.map(|topic| format!("topic/{}", topic.name)));
    names.extend(volumes.map(|volume| format!("volume/{}", volume.name)));
    names
}
