//! Assigns pending tasks to workers. Each assignment counts for the next one of the same pass.
//!
//! Tasks are placed service by service, so that common work is done once. Copies that have no
//! volumes and no other task in their slot go through ordered queues, one per spread domain (such
//! as a zone): a choice costs one look at each domain and a logarithm, whatever the number of
//! workers. The few other tasks (with a volume, of a global service, placed with their stack, or
//! replacing a running task) compare all workers. Both give the result that comparing all workers
//! for each task would give.

use super::affinity::{Affinity, Rank};
use super::change::Change;
use super::filter::Requirements;
use super::model::{ClusterView, LeaderContext, Service, Task, Worker};
use super::prepare::Preferences;
use super::slots::{Slot, has_placed_volume};
use super::usage::ClusterUsage;
use base::types::{ServiceId, WorkerId};
use service::spec::{Amounts, Mode, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the cost of [`sole_worker`] in a full cluster. Health calls it every second.
const EXAMINED_WORKERS_MAX: usize = 16;

/// Assignments for those of the pending `tasks` that fit on some worker.
pub(super) fn place_tasks<'a>(
    view: &'a ClusterView,
    context: &LeaderContext,
    tasks: impl Iterator<Item = &'a Task>,
) -> Vec<Change> {
    let mut tasks = tasks.peekable();
    if tasks.peek().is_none() {
        return Vec::new();
    }
    let mut placer = Placer::new(view, context);
    let most_free = most_free(view, &placer.usage);
    // Replacements for which another task was stopped go first: the resources were freed for them.
    let mut groups: BTreeMap<(bool, ServiceId, u64), Vec<&Task>> = BTreeMap::new();
    for task in tasks {
        let is_more = !placer.usage.is_replaced(task.service, task.slot);
        let group = groups.entry((is_more, task.service, task.version));
        group.or_default().push(task);
    }
    for ((_, service, version), tasks) in groups {
        let entry = view.services.get(&service);
        let Some(spec) = entry.and_then(|entry| entry.spec_of(version)) else {
            continue;
        };
        // In a full cluster most groups end here, without a check of each worker.
        let needs = spec.resources.reservations;
        let fits = needs.cpu_milli <= most_free.cpu_milli;
        if fits && needs.memory_bytes <= most_free.memory_bytes {
            placer.preferences = Preferences::new(view, context, service, version);
            placer.place_group(service, version, spec, &tasks);
        }
    }
    placer.changes
}

/// The largest free amount of each resource on any worker. It only decreases during a pass.
fn most_free(view: &ClusterView, usage: &ClusterUsage) -> Amounts {
    let mut most = Amounts::default();
    for worker in view.workers.values() {
        let free = usage.free(worker);
        most.cpu_milli = most.cpu_milli.max(free.cpu_milli);
        most.memory_bytes = most.memory_bytes.max(free.memory_bytes);
    }
    most
}

/// The slot whose copy should move for a better spread: the one with the largest gain, then the
/// newest. The gain is the difference in copies at the outermost domain that differs (such as the
/// zone; the worker comes last), and must be more than one. Repeated moves terminate: each one
/// improves the spread. Peers count as copies of one service.
pub(super) fn best_move<'a>(
    view: &'a ClusterView,
    context: &LeaderContext,
    service: &'a Service,
    slots: &[Slot<'a>],
) -> Option<u64> {
    let spec = &service.current.spec;
    if spec.mode == Mode::Global {
        return None;
    }
    let mut placer = Placer::new(view, context);
    let version = (service.id, service.current.template_version);
    let need = Requirements::for_placement(view, version, spec);
    let suitable = view.workers.values().filter(|worker| !worker.is_unfit());
    let suitable: Vec<&Worker> = suitable.filter(|w| need.is_eligible(w).is_ok()).collect();
    let mut places = SpreadDomains::new(view, &placer.usage, service.id, spec);
    if let Some(stack) = &spec.stack {
        placer.ranks = Affinity::new(view, stack).ranks(service.id, &placer.usage, &suitable);
    }
    let mut gains = Vec::new();
    for slot in slots {
        let movable = slot
            .available()
            .filter(|task| !has_placed_volume(view, task));
        let Some((task, home)) = movable.and_then(|task| Some((task, task.worker?))) else {
            continue;
        };
        places.change(home, -1);
        let best = placer.best(&need, &suitable, &places, task, &[home]);
        places.change(home, 1);
        let gain = best.map_or(0, |best| placer.gain(&places, service.id, home, best.id));
        gains.push((gain, task.id, slot.number));
    }
    let best = gains.into_iter().filter(|(gain, ..)| *gain > 1).max();
    best.map(|(_, _, slot)| slot)
}

/// The worker that runs all replicas of `service`, if there are several and a rebalance could move
/// one. Replacements do not move back, so outages and reboots can leave a service like this.
pub fn sole_worker(view: &ClusterView, service: &Service) -> Option<WorkerId> {
    let spec = &service.current.spec;
    if spec.mode == Mode::Global
        || spec.replicas < 2
        || spec.schedule.is_some()
        || !spec.volumes.is_empty()
        || spec.container.binds.iter().any(|bind| bind.is_local_data())
        || service.removing
        || service.rollout.is_moving()
    {
        return None;
    }
    let live = || {
        view.tasks
            .of_service(service.id)
            .filter(|task| task.is_live())
    };
    let second = live().nth(1)?;
    if live().any(|task| !task.is_available() || task.worker != second.worker) {
        return None;
    }
    let (need, context) = (
        Requirements::new(service.id, spec),
        LeaderContext::default(),
    );
    let others = view
        .workers
        .values()
        .filter(|worker| Some(worker.id) != second.worker && !worker.is_unfit())
        .filter(|worker| need.is_eligible(worker).is_ok());
    let can_move = others.take(EXAMINED_WORKERS_MAX).any(|worker| {
        let usage = ClusterUsage::of_workers(view, &context, [worker.id]);
        need.has_capacity(view, &usage, worker).is_ok()
    });
    second.worker.filter(|_| can_move)
}

struct Placer<'a> {
    view: &'a ClusterView,
    usage: ClusterUsage,
    /// Of the group that is being placed.
    preferences: Preferences,
    /// Of the same group.
    ranks: BTreeMap<WorkerId, Rank>,
    stacks: BTreeMap<&'a str, Affinity<'a>>,
    changes: Vec<Change>,
}

/// Order of workers within a domain: copies, reserved share, tasks, id. Lower is better.
type Score = (u32, u64, u32, WorkerId);

/// Reasons to avoid a worker: it is unfit, or the service has failed there. Lower is better.
type Penalty = (bool, bool);

impl<'a> Placer<'a> {
    fn new(view: &'a ClusterView, context: &LeaderContext) -> Self {
        Placer {
            view,
            usage: ClusterUsage::for_placement(view, context),
            preferences: Preferences::default(),
            ranks: BTreeMap::new(),
            stacks: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    fn place_group(
        &mut self,
        service: ServiceId,
        version: u64,
        spec: &'a Spec,
        tasks: &[&'a Task],
    ) {
        let need = Requirements::for_placement(self.view, (service, version), spec);
        let suitable = self.view.workers.values();
        let mut suitable: Vec<&Worker> = suitable.filter(|w| need.is_eligible(w).is_ok()).collect();
        suitable.retain(|worker| need.has_capacity(self.view, &self.usage, worker).is_ok());
        if suitable.is_empty() {
            return;
        }
        self.ranks.clear();
        if let Some(stack) = spec.stack.as_deref() {
            let view = self.view;
            let affinity = self
                .stacks
                .entry(stack)
                .or_insert_with(|| Affinity::new(view, stack));
            self.ranks = affinity.ranks(service, &self.usage, &suitable);
        }
        let plain =
            spec.mode == Mode::Replicated && spec.volumes.is_empty() && self.ranks.is_empty();
        let (simple, special): (Vec<&Task>, Vec<&Task>) = tasks.iter().partition(|task| {
            plain
                && !self.preferences.applies_to(task.slot)
                && self.usage.slot_workers(service, task.slot).is_empty()
        });
        if !simple.is_empty() {
            self.place_batch(service, spec, &need, &suitable, &simple);
        }
        if special.is_empty() {
            return;
        }
        let mut places = SpreadDomains::new(self.view, &self.usage, service, spec);
        for task in special {
            let replaced = self.usage.slot_workers(service, task.slot).to_vec();
            replaced
                .iter()
                .for_each(|&worker| places.change(worker, -1));
            let best = self.best(&need, &suitable, &places, task, &replaced);
            replaced.iter().for_each(|&worker| places.change(worker, 1));
            if let Some(worker) = best {
                self.assign(&need, task, worker);
                places.change(worker.id, 1);
            }
        }
    }

    /// The best worker for `task`, by comparing all. Copies on the workers in `replaced` are about
    /// to stop.
    fn best(
        &self,
        need: &Requirements<'_>,
        suitable: &[&'a Worker],
        places: &SpreadDomains,
        task: &Task,
        replaced: &[WorkerId],
    ) -> Option<&'a Worker> {
        let writer_ranks = super::writers::ranks(self.view, &self.usage, task, suitable);
        let fitting = suitable.iter().copied();
        let fitting = fitting.filter(|w| need.fits(self.view, &self.usage, w, task.slot).is_ok());
        fitting.min_by_key(|worker| {
            let going = replaced.iter().filter(|&&id| id == worker.id).count() as u32;
            let mut score = self.score(task.service, worker);
            score.0 = score.0.saturating_sub(going);
            let failed = self.usage.failed_recently(task.service, worker.id);
            let progress = self.preferences.progress(task.slot, worker.id);
            let must_pull = self.preferences.must_pull(task.slot, worker.id);
            let rank = self.ranks.get(&worker.id).copied();
            // A volume stays for good, so its stack matters more than a quick start.
            let volume_rank = rank.filter(|_| need.has_volumes());
            (
                worker.is_unfit(),
                progress,
                writer_ranks.get(&worker.id).copied(),
                volume_rank,
                failed,
                must_pull,
                rank,
                places.counts(worker.id),
                score,
            )
        })
    }

    /// Places tasks that differ only in their slots.
    fn place_batch(
        &mut self,
        service: ServiceId,
        spec: &'a Spec,
        need: &Requirements<'_>,
        suitable: &[&'a Worker],
        tasks: &[&'a Task],
    ) {
        let mut places = SpreadDomains::new(self.view, &self.usage, service, spec);
        let mut queues: BTreeMap<(Penalty, Vec<usize>), BTreeSet<Score>> = BTreeMap::new();
        for worker in suitable {
            let penalty = self.penalty(service, worker);
            let queue = queues.entry((penalty, places.path(worker.id).to_vec()));
            queue.or_default().insert(self.score(service, worker));
        }
        for task in tasks {
            let Some(worker) = self.take_best(need, &places, &mut queues) else {
                return;
            };
            self.assign(need, task, worker);
            let penalty = self.penalty(service, worker);
            let queue = queues.entry((penalty, places.path(worker.id).to_vec()));
            queue.or_default().insert(self.score(service, worker));
            places.change(worker.id, 1);
        }
    }

    /// Takes the best worker out of its queue. Workers without capacity are dropped: during this
    /// batch, free resources only decrease.
    fn take_best(
        &self,
        need: &Requirements<'_>,
        places: &SpreadDomains,
        queues: &mut BTreeMap<(Penalty, Vec<usize>), BTreeSet<Score>>,
    ) -> Option<&'a Worker> {
        loop {
            let best = queues.iter().filter_map(|(key, queue)| {
                let counts: Vec<i64> = key.1.iter().map(|&place| places.copies[place]).collect();
                Some(((key.0, counts, *queue.first()?), key))
            });
            let ((_, _, score), key) = best.min_by(|a, b| a.0.cmp(&b.0))?;
            let key = key.clone();
            queues.get_mut(&key)?.remove(&score);
            let worker = self.view.workers.get(&score.3)?;
            if need.has_capacity(self.view, &self.usage, worker).is_ok() {
                return Some(worker);
            }
        }
    }

    /// How many more copies `from` has than `to`, at the outermost domain that differs.
    fn gain(
        &self,
        places: &SpreadDomains,
        service: ServiceId,
        from: WorkerId,
        to: WorkerId,
    ) -> i64 {
        if let Some((from, to)) = self.ranks.get(&from).zip(self.ranks.get(&to)) {
            // A rank counts only the other peers.
            return 1 + from.peers as i64 - to.peers as i64;
        }
        let pairs = places.path(from).iter().zip(places.path(to));
        for (&there, &here) in pairs {
            if there != here {
                return places.copies[there] - places.copies[here];
            }
        }
        let copies = |worker| i64::from(self.usage.replica_count(service, worker));
        copies(from) - copies(to)
    }

    fn penalty(&self, service: ServiceId, worker: &Worker) -> Penalty {
        let has_failed = self.usage.failed_recently(service, worker.id);
        (worker.is_unfit(), has_failed)
    }

    fn score(&self, service: ServiceId, worker: &Worker) -> Score {
        (
            self.usage.replica_count(service, worker.id),
            self.usage.share(worker),
            self.usage.tasks(worker.id),
            worker.id,
        )
    }

    fn assign(&mut self, need: &Requirements<'_>, task: &Task, worker: &Worker) {
        // The queues of a batch must choose only what a comparison of all workers could.
        debug_assert_eq!(need.fits(self.view, &self.usage, worker, task.slot), Ok(()));
        self.usage
            .add_assignment_bytes(worker.id, need.stack, need.assignment_bytes);
        self.usage.place(task, worker.id);
        self.changes.push(Change::Assign {
            task: task.id,
            worker: worker.id,
            epoch: worker.epoch,
        });
    }
}

/// Number of copies per spread domain. A domain is a path of label values, such as `north`, then
/// `north` and `rack-3`.
struct SpreadDomains {
    /// The domains of each worker, outermost first.
    paths: BTreeMap<WorkerId, Vec<usize>>,
    /// Copies in each domain.
    copies: Vec<i64>,
}

impl SpreadDomains {
    fn new(view: &ClusterView, usage: &ClusterUsage, service: ServiceId, spec: &Spec) -> Self {
        let mut numbers: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
        let mut places = SpreadDomains {
            paths: BTreeMap::new(),
            copies: Vec::new(),
        };
        for worker in view.workers.values() {
            let mut values = Vec::new();
            let mut path = Vec::new();
            for label in &spec.placement.spread {
                values.push(worker.labels.get(label).map_or("", String::as_str));
                let next = numbers.len();
                path.push(*numbers.entry(values.clone()).or_insert(next));
            }
            places.copies.resize(numbers.len(), 0);
            places.paths.insert(worker.id, path);
            places.change(
                worker.id,
                i64::from(usage.replica_count(service, worker.id)),
            );
        }
        places
    }

    fn path(&self, worker: WorkerId) -> &[usize] {
        self.paths.get(&worker).map_or(&[], Vec::as_slice)
    }

    fn counts(&self, worker: WorkerId) -> Vec<i64> {
        self.path(worker)
            .iter()
            .map(|&place| self.copies[place])
            .collect()
    }

    fn change(&mut self, worker: WorkerId, by: i64) {
        let path = self.paths.get(&worker).cloned().unwrap_or_default();
        for place in path {
            self.copies[place] += by;
        }
    }
}
