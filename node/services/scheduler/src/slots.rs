//! The slots of a service and their tasks: which slots are wanted, and the state of each.

use super::model::{ClusterView, Leases, Service, Status, Task};
use super::shutdown::shutdown_ms;
use base::types::{TaskId, WorkerId};
use service::spec::{Mode, Order, RestartCondition, Spec};
use service::status::{Availability, Phase};
use service::{Desired, State};
use std::collections::{BTreeMap, BTreeSet};

/// A slot with all its tasks, including ended ones that were not deleted yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot<'a> {
    pub(super) number: u64,
    /// In order of their ids: the oldest first.
    pub(super) tasks: Vec<&'a Task>,
}

/// Whether a slot may get another task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotAvailability {
    Open,
    /// After this many milliseconds, when a lease has certainly expired.
    Lease(u64),
    /// Only after one of its tasks has ended.
    Blocked,
}

impl<'a> Slot<'a> {
    /// Tasks that must run and are not lost.
    pub(super) fn live(&self) -> impl Iterator<Item = &'a Task> {
        self.tasks.iter().copied().filter(|task| task.is_live())
    }

    /// The running task.
    pub(super) fn available(&self) -> Option<&'a Task> {
        self.live().find(|task| task.is_available())
    }

    /// Number of tasks that have neither ended nor been lost.
    pub(super) fn count_occupying(&self) -> usize {
        self.tasks.iter().filter(|task| task.is_occupying()).count()
    }

    /// The task that has not ended, or the one that ended last.
    pub(super) fn last(&self) -> Option<&'a Task> {
        self.tasks.iter().copied().max_by_key(|task| age(task))
    }

    pub(super) fn newest_of(&self, version: u64) -> Option<&'a Task> {
        let mut newest_first = self.tasks.iter().rev().copied();
        newest_first.find(|task| task.version == version)
    }

    /// Whether the other tasks of the slot allow a new one of `spec`.
    pub(super) fn availability(&self, spec: &Spec, leases: &Leases) -> SlotAvailability {
        let mut gate = SlotAvailability::Open;
        for task in self.tasks.iter().filter(|task| !task.state.is_end()) {
            match task.presumed_end_ms(leases) {
                Some(0) => (),
                // The new task waits for that volume, and says so.
                None if task.is_lost() && self.needs_volume_of(spec, task) => (),
                None => return SlotAvailability::Blocked,
                Some(wait_ms) => {
                    gate = match gate {
                        SlotAvailability::Lease(other_ms) => {
                            SlotAvailability::Lease(other_ms.max(wait_ms))
                        }
                        _ => SlotAvailability::Lease(wait_ms),
                    }
                }
            }
        }
        gate
    }

    /// Whether a task of `spec` in this slot has a volume that `holder` uses alone.
    fn needs_volume_of(&self, spec: &Spec, holder: &Task) -> bool {
        let wanted = spec.volumes_of(self.number);
        let mut held = holder.volumes.iter().filter(|mount| !mount.shared);
        held.any(|mount| wanted.iter().any(|other| other.volume == mount.volume))
    }

    /// Whether its job is done and no other version is wanted.
    pub(super) fn is_done(&self, service: &Service) -> bool {
        let paused = service.rollout.phase == Phase::Paused;
        self.last().is_some_and(|task| {
            let right = paused || task.version == service.current.template_version;
            right && is_job_done(service, task)
        })
    }

    /// The last task that completed the job, and the other tasks that existed then and lived
    /// longer: its worker was down, it was being moved, or it had a new version. If it had an old
    /// version, live tasks of other versions are left to the rollout.
    pub(super) fn finished_job(&self, service: &Service) -> Option<(&'a Task, Vec<&'a Task>)> {
        let tasks = self.tasks.iter().copied();
        let done = tasks
            .clone()
            .filter(|task| is_job_done(service, task))
            .max_by_key(|task| age(task))?;
        let is_newest = service.rollout.phase != Phase::Paused
            && done.version == service.current.template_version;
        let others = tasks.filter(|task| {
            let beside = task.created_ms <= done.changed_ms && age(task) > age(done);
            let concerned = is_newest || task.version == done.version || !task.is_live();
            beside && concerned && task.desired != Desired::Remove
        });
        Some((done, others.collect()))
    }

    /// Whether a task that was told to stop by a rollout or a drain has to end before the slot gets
    /// its new task.
    pub(super) fn is_awaiting_stop(&self) -> bool {
        self.live().next().is_none()
            && self
                .last()
                .is_some_and(|task| task.desired == Desired::Stop)
    }
}

/// Orders the tasks of a slot by the end of their lives; unfinished tasks come last.
fn age(task: &Task) -> (bool, u64, TaskId) {
    (!task.state.is_end(), task.changed_ms, task.id)
}

/// Whether `task` completed the job: it has ended, and the restart policy wants no other task of
/// its version. This holds for a complete task even if it was lost, because its worker came back
/// and reported it. A task that was lost and failed may have failed because of its worker.
pub(super) fn is_job_done(service: &Service, task: &Task) -> bool {
    let failed = task.state == State::Failed && task.lost_ms.is_none();
    let over = match service.current.spec.restart.condition {
        RestartCondition::Always => false,
        RestartCondition::OnFailure => task.state == State::Complete,
        RestartCondition::Never => task.state == State::Complete || failed,
    };
    over && task.desired == Desired::Run
}

/// Number of slots whose job is done.
pub fn count_done(service: &Service, tasks: &[&Task]) -> usize {
    let mut slots: BTreeMap<u64, Slot<'_>> = BTreeMap::new();
    for task in tasks {
        slots.entry(task.slot).or_default().tasks.push(task);
    }
    slots.values().filter(|slot| slot.is_done(service)).count()
}

/// How the tasks of a service are replaced.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplacementPolicy {
    /// Start the new task before the old one stops, up to `surge` at a time.
    pub(super) start_first: bool,
    /// Tasks above the wanted number.
    pub(super) surge: i64,
    /// Tasks below the wanted number.
    pub(super) unavailable: i64,
}

impl ReplacementPolicy {
    /// The replacement policy of `spec`. Stop-first with `unavailable_max` 0 could never start, so
    /// it means 1.
    pub(super) fn new(spec: &Spec) -> Self {
        let update = &spec.update;
        let never_two = spec.is_always_stop_first();
        let start_first = update.order == Order::StartFirst && update.surge_max > 0 && !never_two;
        let least = if start_first { 0 } else { 1 };
        ReplacementPolicy {
            start_first,
            surge: if start_first {
                i64::from(update.surge_max)
            } else {
                0
            },
            unavailable: i64::from(update.unavailable_max).max(least),
        }
    }

    /// Number of slots in one step.
    pub(super) fn step(&self) -> usize {
        self.surge.max(self.unavailable).max(1) as usize
    }
}

/// The wanted slots of `service`, and the tasks of all other slots.
pub(super) fn wanted<'a>(
    view: &'a ClusterView,
    service: &Service,
    slots: &BTreeMap<u64, Vec<&'a Task>>,
) -> (Vec<Slot<'a>>, Vec<&'a Task>) {
    let kept = |task: &&&Task| task.desired != Desired::Remove;
    let in_use = slots
        .iter()
        .filter(|(_, tasks)| tasks.iter().any(|task| kept(&task)));
    let in_use = in_use.map(|(&number, tasks)| Slot {
        number,
        tasks: tasks.clone(),
    });
    let in_use: Vec<Slot<'a>> = in_use.collect();
    let (wanted, surplus) = match service.current.spec.mode {
        Mode::Replicated if service.current.spec.has_volumes_per_replica() => {
            numbered(service, slots, in_use)
        }
        Mode::Replicated => replicated(service, slots, in_use),
        Mode::Global => global(view, service, slots, in_use),
    };
    let spec = &service.current.spec;
    debug_assert!(spec.mode == Mode::Global || wanted.len() == spec.replicas as usize);
    debug_assert!(wanted.is_sorted_by(|a, b| a.number < b.number));
    let surplus = surplus.into_iter().flat_map(|slot| slot.tasks);
    (
        wanted,
        surplus
            .filter(|task| task.desired != Desired::Remove)
            .collect(),
    )
}

/// Exactly the slots from 1 to the number of replicas, because each one has its own data.
fn numbered<'a>(
    service: &Service,
    slots: &BTreeMap<u64, Vec<&'a Task>>,
    mut in_use: Vec<Slot<'a>>,
) -> (Vec<Slot<'a>>, Vec<Slot<'a>>) {
    let count = u64::from(service.current.spec.replicas);
    // Tasks that are being removed count too: their slot waits until they have ended.
    let slot = |number| Slot {
        number,
        tasks: slots.get(&number).cloned().unwrap_or_default(),
    };
    in_use.retain(|slot| slot.number > count);
    ((1..=count).map(slot).collect(), in_use)
}

fn replicated<'a>(
    service: &Service,
    slots: &BTreeMap<u64, Vec<&'a Task>>,
    mut in_use: Vec<Slot<'a>>,
) -> (Vec<Slot<'a>>, Vec<Slot<'a>>) {
    let count = service.current.spec.replicas as usize;
    let surplus = in_use.len().saturating_sub(count);
    let surplus = take_surplus(&mut in_use, surplus);
    let busy = |number: &u64| {
        let tasks = slots.get(number);
        tasks.is_some_and(|tasks| tasks.iter().any(|task| !task.state.is_end()))
    };
    let taken: BTreeSet<u64> = in_use.iter().map(|slot| slot.number).collect();
    let free = (1..).filter(|number| !taken.contains(number) && !busy(number));
    let missing = count.saturating_sub(in_use.len());
    let fresh: Vec<u64> = free.take(missing).collect();
    in_use.extend(fresh.into_iter().map(|number| Slot {
        number,
        tasks: Vec::new(),
    }));
    in_use.sort_by_key(|slot| slot.number);
    (in_use, surplus)
}

/// Removes `count` slots: first those without a running task, the newest first; then one by one
/// from the worker with most copies.
fn take_surplus<'a>(slots: &mut Vec<Slot<'a>>, count: usize) -> Vec<Slot<'a>> {
    if count == 0 {
        return Vec::new();
    }
    let mut all: Vec<Option<Slot<'a>>> = std::mem::take(slots).into_iter().map(Some).collect();
    // Each entry has the newest task and the position in `all`. The newest comes last.
    let mut idle = Vec::new();
    let mut homes: BTreeMap<WorkerId, Vec<(Option<TaskId>, usize)>> = BTreeMap::new();
    for (place, slot) in all.iter().flatten().enumerate() {
        let newest = slot.tasks.last().map(|task| task.id);
        match slot.available().and_then(|task| task.worker) {
            Some(home) => homes.entry(home).or_default().push((newest, place)),
            None => idle.push((newest, place)),
        }
    }
    idle.sort_unstable();
    homes.values_mut().for_each(|copies| copies.sort_unstable());
    let rank = |copies: &Vec<(Option<TaskId>, usize)>| Some((copies.len(), *copies.last()?));
    let ranked = homes
        .iter()
        .filter_map(|(home, copies)| Some((rank(copies)?, *home)));
    let mut fullest: BTreeSet<_> = ranked.collect();
    let mut surplus = Vec::new();
    while surplus.len() < count {
        let place = match (idle.pop(), fullest.pop_last()) {
            (Some((_, place)), unused) => {
                fullest.extend(unused);
                place
            }
            (None, Some(((_, (_, place)), home))) => {
                let copies = homes.entry(home).or_default();
                copies.pop();
                fullest.extend(rank(copies).map(|rank| (rank, home)));
                place
            }
            (None, None) => break,
        };
        surplus.extend(all[place].take());
    }
    debug_assert_eq!(surplus.len(), count);
    slots.extend(all.into_iter().flatten());
    surplus
}

/// One slot for each active worker that matches, even if the worker is down. New slots only for
/// ready workers.
fn global<'a>(
    view: &ClusterView,
    service: &Service,
    slots: &BTreeMap<u64, Vec<&'a Task>>,
    in_use: Vec<Slot<'a>>,
) -> (Vec<Slot<'a>>, Vec<Slot<'a>>) {
    let need = super::filter::Requirements::new(service.id, &service.current.spec);
    let belongs = |number: u64| {
        let worker = view.workers.get(&WorkerId(number));
        worker.is_some_and(|worker| match need.matches_constraints(worker) {
            Err(super::filter::Reason::BadConstraint(_)) => true,
            fits => fits.is_ok() && worker.availability == Availability::Active,
        })
    };
    let (mut wanted, surplus): (Vec<Slot<'a>>, Vec<Slot<'a>>) =
        in_use.into_iter().partition(|slot| belongs(slot.number));
    let numbers: BTreeSet<u64> = wanted.iter().map(|slot| slot.number).collect();
    for worker in view.workers.values() {
        let here = numbers.contains(&worker.id.0);
        if !here && worker.status == Status::Ready && belongs(worker.id.0) {
            wanted.push(Slot {
                number: worker.id.0,
                // After a short drain, the slot waits until its removed task has ended.
                tasks: slots.get(&worker.id.0).cloned().unwrap_or_default(),
            });
        }
    }
    wanted.sort_by_key(|slot| slot.number);
    (wanted, surplus)
}

/// The task that a slot with several live tasks keeps in the end: preferably of the right version,
/// then on a worker that is not drained, then running, then the oldest. During rebalancing: the
/// newest instead of the last two. In a paused ramp, the old version is the right one.
pub(super) fn preferred_task<'a>(
    view: &ClusterView,
    service: &Service,
    slot: &Slot<'a>,
) -> Option<&'a Task> {
    let paused = service.rollout.phase == Phase::Paused;
    slot.live().max_by_key(|task| {
        let is_current = task.version == service.current.template_version;
        let right = if paused {
            !is_current && service.ramp().is_some()
        } else {
            is_current
        };
        let stays = !is_drained(view, task) && shutdown_ms(view, task).is_none();
        let id = task.id.0;
        if service.rebalancing {
            (right, stays, true, id)
        } else {
            (right, stays, task.is_available(), u64::MAX - id)
        }
    })
}

pub(super) fn is_drained(view: &ClusterView, task: &Task) -> bool {
    let worker = task.worker.and_then(|worker| view.workers.get(&worker));
    worker.is_some_and(|worker| worker.availability == Availability::Drain)
}

/// Whether its volumes bind a task to its worker.
pub(super) fn has_placed_volume(view: &ClusterView, task: &Task) -> bool {
    let lies = |volume: &str| view.volumes.get(volume).is_some_and(|v| v.worker.is_some());
    task.volumes.iter().any(|mount| lies(&mount.volume))
}
