//! Planned replacement of tasks: rollouts, drains, rebalancing, and slots with a task too many.
//!
//! Nothing is remembered here: the progress follows from the tasks and the service's [`Rollout`],
//! so a new leader computes the same next step.

use super::affinity::Affinity;
use super::change::Change;
use super::filter::Requirements;
use super::model::{Rollout, Service, Task};
use super::place::best_move;
use super::prepare::Replacement;
use super::reconcile::{Budget, Round, backoff, version_after_stop};
use super::shutdown::starts_first;
use super::slots::{ReplacementPolicy, Slot, has_placed_volume, is_drained, preferred_task};
use super::usage::ClusterUsage;
use base::types::WorkerId;
use service::container::START_PERIOD_MS;
use service::spec::{Health, HealthCheck, Mode, OnFailure, Spec};
use service::status::Phase;
use service::{Desired, State};

/// Interval for checking again whether a worker has reported everything, milliseconds.
const REPORT_CHECK_MS: u64 = 200;
/// Pulling an image may take this many times as long as starting: a slow registry is not the fault
/// of the new version.
pub(super) const PULL_TIME_FACTOR: u64 = 10;

impl<'a> Round<'a> {
    /// Counts the failures of a rollout, and pauses it or rolls back if there are too many.
    pub(super) fn check_failures(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        if service.rollout.phase != Phase::Running {
            return;
        }
        let mut versions = None;
        let tasks = wanted
            .iter()
            .flat_map(|slot| slot.tasks.iter().map(move |task| (slot, task)));
        for (slot, task) in tasks {
            if task.counted || task.version != service.current.template_version {
                continue;
            }
            if failed_early(service, task) {
                self.changes.push(Change::CountFailure { task: task.id });
            } else if self.is_stuck(service, task)
                || self.fits_nowhere(service, slot, task, &mut versions)
            {
                self.changes.push(Change::CountFailure { task: task.id });
                self.set_desired(task, Desired::Stop);
            }
        }
        let update = &service.current.spec.update;
        let failed_percent = u64::from(service.rollout.failures) * 100;
        if failed_percent <= u64::from(update.failures_max_percent) * wanted.len() as u64 {
            return;
        }
        self.fail_rollout(service);
    }

    /// Takes the action that the update policy has for a failed rollout.
    pub(super) fn fail_rollout(&mut self, service: &Service) {
        match service.current.spec.update.on_failure {
            OnFailure::Continue => (),
            OnFailure::Rollback if service.rollback_target().is_some() => {
                self.changes.push(Change::RollBack {
                    service: service.id,
                    version: service.current.version,
                })
            }
            OnFailure::Rollback | OnFailure::Pause => {
                self.update_rollout(service, |rollout| rollout.phase = Phase::Paused);
            }
        }
    }

    /// Whether a task of a rollout took too long to start, or restarts all the time.
    fn is_stuck(&mut self, service: &Service, task: &Task) -> bool {
        let progress_ms = service.current.spec.update.progress_ms;
        let (since_ms, most_ms) = match task.state {
            State::Assigned => (task.assigned_ms, progress_ms),
            State::Preparing => (
                Some(task.changed_ms),
                progress_ms.saturating_mul(PULL_TIME_FACTOR),
            ),
            State::Starting if task.restarting => (Some(task.changed_ms), progress_ms),
            State::Starting => (
                Some(task.changed_ms),
                start_deadline_ms(&service.current.spec),
            ),
            // What was before the rollout is not its fault.
            State::Running if task.restarting => {
                let since_ms = task.unstable_since_ms;
                let since_ms = since_ms.map(|ms| ms.max(service.rollout.started_ms));
                (since_ms, progress_ms)
            }
            _ => return false,
        };
        let since_ms = since_ms.filter(|_| task.is_live());
        since_ms.is_some_and(|ms| self.has_passed(most_ms, ms))
    }

    /// Whether a task of a rollout has been pending for too long because of its version: the
    /// previous version would fit on some worker now, or runs in the slot, and the new version
    /// could not replace it there either. `versions` caches the requirements of both versions, and
    /// [`Round::has_capacity_for_more`], for all tasks of the rollout.
    fn fits_nowhere(
        &mut self,
        service: &'a Service,
        slot: &Slot<'_>,
        task: &Task,
        versions: &mut Option<([Requirements<'a>; 2], [bool; 2])>,
    ) -> bool {
        let progress_ms = service.current.spec.update.progress_ms;
        let waits = task.is_live() && task.state == State::Pending;
        if !waits || !self.has_passed(progress_ms, task.created_ms) {
            return false;
        }
        // The result depends on the tasks of other services, whose changes do not trigger a check
        // of this one.
        self.check_every_pass();
        let Some(before) = &service.previous else {
            return false;
        };
        let &mut (ref needs, mut more) = versions.get_or_insert_with(|| {
            let needs = [before, &service.current].map(|version| {
                let template = (service.id, version.template_version);
                Requirements::for_placement(self.view, template, &version.spec)
            });
            let more = needs
                .each_ref()
                .map(|need| self.has_capacity_for_more(need));
            (needs, more)
        });
        let others = slot.tasks.iter().filter(|other| other.id != task.id);
        let others = others.filter(|other| other.state.is_on_worker());
        let mut places: Vec<WorkerId> = others.filter_map(|other| other.worker).collect();
        if service.current.spec.mode == Mode::Global {
            (places, more) = (vec![WorkerId(task.slot)], [false; 2]);
        }
        let [before, now] = [0, 1].map(|at: usize| {
            let mut places = places.iter();
            more[at] || places.any(|place| self.would_fit(&needs[at], task, *place))
        });
        before && !now
    }

    /// Whether any worker has capacity for one more copy with these requirements. Checks all
    /// workers, so the result is computed once for all pending copies, of which there may be
    /// thousands.
    fn has_capacity_for_more(&self, need: &Requirements<'_>) -> bool {
        let usage = ClusterUsage::for_placement(self.view, self.context);
        let mut workers = self.view.workers.values();
        workers.any(|worker| {
            let has_room = || need.has_capacity(self.view, &usage, worker);
            need.is_eligible(worker).and_then(|()| has_room()).is_ok()
        })
    }

    /// Whether a worker would have capacity for `task` with these requirements if the slot had no
    /// other tasks.
    fn would_fit(&self, need: &Requirements<'_>, task: &Task, worker: WorkerId) -> bool {
        let Some(worker) = self.view.workers.get(&worker) else {
            return false;
        };
        let ends = |other: &Task| (other.service, other.slot) == (task.service, task.slot);
        let usage = ClusterUsage::after_end(self.view, self.context, worker.id, ends);
        need.fits(self.view, &usage, worker, task.slot).is_ok()
    }

    /// If a slot has several live tasks, stops those that are no longer needed.
    pub(super) fn resolve(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        let policy = ReplacementPolicy::new(&service.current.spec);
        let mut budget = Budget::new(service, &policy, wanted);
        self.make_room_during_ramp(service, wanted);
        for slot in wanted {
            let Some(preferred) = preferred_task(self.view, service, slot) else {
                continue;
            };
            let gone = service.spec_of(preferred.version).is_none();
            let delays_failover = preferred.version == service.current.template_version
                && self
                    .fallback(service, slot)
                    .is_some_and(|old| !old.is_live());
            if preferred.state == State::Pending && gone || delays_failover {
                self.set_desired(preferred, Desired::Stop);
            }
            let others: Vec<&Task> = slot.live().filter(|task| task.id != preferred.id).collect();
            let serving = others.iter().find(|task| task.has_run()).copied();
            let stays =
                serving.filter(|other| !self.may_stop(service, preferred, other, &mut budget));
            for other in others {
                if stays.is_none_or(|stays| stays.id != other.id) {
                    self.set_desired(other, Desired::Stop);
                }
            }
        }
    }

    /// During a ramp, old tasks stay beside their replacements. If that leaves no room for the only
    /// task of another slot, one of them stops: the ramp would otherwise wait for it forever.
    fn make_room_during_ramp(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        let version = service.current.template_version;
        let is_stopping = |slot: &Slot<'_>| slot.count_occupying() > slot.live().count();
        if service.ramp().is_none() || wanted.iter().any(is_stopping) {
            return;
        }

        let alone = wanted.iter().filter(|slot| slot.live().count() == 1);
        let mut tasks = alone.flat_map(Slot::live);
        let Some(waiting) = tasks.find(|task| task.is_pending() && task.version == version) else {
            return;
        };
        let timeout_ms = self.context.limits.pending_timeout_ms.max(1);
        if !self.is_due(waiting.created_ms.saturating_add(timeout_ms)) {
            return;
        }
        let spec = &service.current.spec;
        let need = Requirements::for_placement(self.view, (service.id, version), spec);
        if self.has_capacity_for_more(&need) {
            return;
        }

        // Tasks of other services may end, and their changes do not trigger a check of this one.
        self.check_every_pass();
        for slot in wanted {
            let new = slot.live().find(|task| task.version == version);
            let old = slot.live().find(|task| task.version != version);
            if let (Some(new), Some(old)) = (new, old)
                && self.blocks(service, waiting, old)
                && self.is_proven(service, new)
            {
                return self.set_desired(old, Desired::Stop);
            }
        }
    }

    /// Whether the running task `other` may stop in favour of `preferred`. Either `preferred` runs
    /// and has proven itself; or `preferred` finds no worker, `other` blocks it or is on a drained
    /// worker, and the service may have one copy less.
    fn may_stop(
        &mut self,
        service: &Service,
        preferred: &Task,
        other: &Task,
        budget: &mut Budget,
    ) -> bool {
        if preferred.is_available() {
            // An abort of the ramp must find the old tasks.
            let is_on_trial =
                service.ramp().is_some() && preferred.version == service.current.template_version;
            return preferred.version == other.version
                || !is_on_trial && self.is_proven(service, preferred);
        }
        // Two crash loops of old versions would keep the current one out of their slot.
        let is_outdated = preferred.version != service.current.template_version;
        if is_outdated
            && service.rollout.is_moving()
            && preferred.has_run()
            && !other.is_available()
        {
            return true;
        }
        // A copy that should only move for a better spread stays where it is instead.
        if preferred.state != State::Pending || service.rebalancing {
            return false;
        }
        // A task in a crash loop is missing already.
        if other.is_available() && budget.yielding <= 0 {
            return false;
        }
        let timeout_ms = self.context.limits.pending_timeout_ms.max(1);
        if !self.is_due(preferred.created_ms.saturating_add(timeout_ms)) {
            return false;
        }
        let gives_way = is_drained(self.view, other) || self.blocks(service, preferred, other);
        if !gives_way {
            // Other tasks on that worker may end, and their changes do not trigger a check of this
            // service.
            self.check_every_pass();
        }
        budget.yielding -= i64::from(gives_way && other.is_available());
        let replacement = Replacement {
            old: other,
            version: preferred.version,
        };
        gives_way && self.prepare(service, &[replacement]) == [true]
    }

    /// Whether `preferred` would fit on the worker of `other` if `other` had ended.
    fn blocks(&self, service: &Service, preferred: &Task, other: &Task) -> bool {
        let worker = other.worker.and_then(|id| self.view.workers.get(&id));
        let (Some(worker), Some(spec)) = (worker, service.spec_of(preferred.version)) else {
            return false;
        };
        let ends = |task: &Task| task.id == other.id;
        let usage = ClusterUsage::after_end(self.view, self.context, worker.id, ends);
        let need = Requirements::for_placement(self.view, (service.id, preferred.version), spec);
        need.fits(self.view, &usage, worker, preferred.slot).is_ok()
    }

    /// Stops an old task that has a volume to itself, if the current version shares that volume and
    /// a new replica waits for it. The rollout would otherwise wait for that replica for ever.
    pub(super) fn release_volumes(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        let version = service.current.template_version;
        let live = || wanted.iter().flat_map(Slot::live);
        if !service.rollout.is_moving() {
            return;
        }

        let blocks_new_task = |old: &&Task| {
            let mut held = old.volumes.iter().filter(|mount| !mount.shared);
            let waiting = live().filter(|new| new.is_pending() && new.slot != old.slot);
            let needed = waiting.flat_map(|new| &new.volumes);
            let needed = Vec::from_iter(needed.filter(|mount| mount.shared));
            held.any(|mount| needed.iter().any(|other| other.volume == mount.volume))
        };
        let stops = live()
            .filter(|task| task.version != version && task.worker.is_some())
            .filter(blocks_new_task)
            .map(|old| Replacement { old, version });
        self.stop_prepared(service, &Vec::from_iter(stops));
    }

    /// Starts the next step of a rollout and drains workers, within the budget.
    pub(super) fn advance(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        let policy = ReplacementPolicy::new(&service.current.spec);
        let mut budget = Budget::new(service, &policy, wanted);
        let moves = self.step(service, &policy, wanted);
        let first = self.changes.len();
        if service.ramp().is_some() {
            // The old tasks stay, so the surge limits only how many new ones start at a time.
            budget.surge = budget.surge.max(moves.len() as i64);
        }
        let current = service.current.template_version;
        let mut stops = Vec::new();
        for slot in &moves {
            stops.extend(self.replace(service, slot, current, &policy, &mut budget));
        }
        // The tasks of a step stop together, as the update policy says.
        if !self.prepare(service, &stops).contains(&false) {
            for stop in &stops {
                self.set_desired(stop.old, Desired::Stop);
            }
        }
        stops.clear();
        let mut overlaps = Vec::new();
        for slot in wanted {
            let mut live = slot.live();
            let (Some(task), None) = (live.next(), live.next()) else {
                continue;
            };
            let chosen = moves.iter().any(|chosen| chosen.number == slot.number);
            if !chosen && (self.must_drain(task) || self.is_handed_over(service, task)) {
                let kept = service.spec_of(task.version).is_some();
                let version = if kept { task.version } else { current };
                if policy.start_first || !starts_first(self.view, service, task) {
                    stops.extend(self.replace(service, slot, version, &policy, &mut budget));
                } else if slot.count_occupying() == 1 {
                    overlaps.push((slot, version));
                }
            }
        }
        self.stop_prepared(service, &stops);
        if cfg!(debug_assertions) && self.changes.len() > first {
            self.check_budget(service, wanted, &self.changes[first..]);
        }
        // Stop-first has no surge budget. These are bounded by the tasks of the leaving machines.
        for (slot, version) in overlaps {
            self.create_task(service, slot, version);
        }
    }

    /// Panics if `changes` stop more serving tasks, or add more beside them, than the update policy
    /// allows.
    fn check_budget(&self, service: &Service, wanted: &[Slot<'a>], changes: &[Change]) {
        let policy = ReplacementPolicy::new(&service.current.spec);
        let budget = Budget::new(service, &policy, wanted);
        let (mut stopped, mut added) = (0, 0);
        for change in changes {
            match *change {
                Change::SetDesired { task, .. } => {
                    let is_bound =
                        |task| is_drained(self.view, task) && has_placed_volume(self.view, task);
                    let task = self.view.tasks.get(&task);
                    stopped +=
                        i64::from(task.is_some_and(|task| task.is_available() && !is_bound(task)));
                }
                Change::Create { slot, .. } => {
                    let place = wanted.binary_search_by_key(&slot, |slot| slot.number);
                    added +=
                        i64::from(place.is_ok_and(|place| wanted[place].count_occupying() > 0));
                }
                _ => {}
            }
        }
        assert!(stopped <= budget.spare.max(0), "too few tasks would serve");
        assert!(
            stopped == 0 || !policy.start_first,
            "a task stops before its replacement"
        );
        assert!(
            added <= budget.surge.max(0) || service.ramp().is_some(),
            "too many tasks"
        );
    }

    /// Moves one copy for a better spread, if the service is rebalancing, nothing else is in
    /// progress, and the last moved copy runs.
    pub(super) fn rebalance(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        let busy = service.rollout.is_moving()
            || wanted.iter().any(|slot| {
                let begins = slot.live().any(|task| !task.has_run());
                begins || slot.count_occupying() > 1 || slot.is_awaiting_stop()
            });
        if !service.rebalancing {
            return;
        }
        let timeout_ms = self.context.limits.pending_timeout_ms.max(1);
        let mut waits = wanted.iter().filter(|slot| slot.available().is_some());
        let waits = waits.find_map(|slot| slot.live().find(|task| task.state == State::Pending));
        // The capacity for the move is no longer there. After the end of rebalancing, the running
        // copy is the one that stays.
        if waits.is_some_and(|task| self.is_due(task.created_ms.saturating_add(timeout_ms))) {
            let service = service.id;
            return self.changes.push(Change::EndRebalance { service });
        }
        if busy {
            return;
        }
        let slot = best_move(self.view, self.context, service, wanted);
        let slot = slot.and_then(|number| wanted.iter().find(|slot| slot.number == number));
        let task = slot.and_then(|slot| Some((slot, slot.available()?)));
        let Some((slot, task)) = task else {
            let service = service.id;
            return self.changes.push(Change::EndRebalance { service });
        };
        if let Some(stack) = &service.current.spec.stack
            && Affinity::new(self.view, stack).awaits_peer(service)
        {
            return;
        }
        let policy = ReplacementPolicy::new(&service.current.spec);
        let mut budget = Budget::new(service, &policy, wanted);
        let stop = self.replace(service, slot, task.version, &policy, &mut budget);
        self.stop_prepared(service, stop.as_slice());
    }

    /// The slots that get the current template in this step.
    fn step(
        &mut self,
        service: &'a Service,
        policy: &ReplacementPolicy,
        wanted: &[Slot<'a>],
    ) -> Vec<Slot<'a>> {
        let template_version = service.current.template_version;
        if service.rollout.phase == Phase::Paused {
            return Vec::new();
        }
        let present = wanted.iter().filter(|slot| !self.is_absent(service, slot));
        let present: Vec<&Slot<'a>> = present.collect();
        let right = present.iter().flat_map(|slot| slot.live());
        let right: Vec<&Task> = right
            .filter(|task| task.version == template_version)
            .collect();
        let begins = right.is_empty() && service.rollout.canary == 0;
        // Without an old task that runs, none could take a share, or the calls after an abort.
        // A lost task may return with its worker.
        let is_down = || {
            let mut tasks = wanted.iter().flat_map(|slot| &slot.tasks);
            service.rollout.canary_since_ms.is_none()
                && wanted.iter().all(|slot| slot.available().is_none())
                && !tasks.any(|task| task.desired == Desired::Run && task.lost_ms.is_some())
        };
        if begins && is_down() && self.skip_ramp(service) {
            return Vec::new();
        }
        let proven = right
            .iter()
            .filter(|task| self.is_proven(service, task))
            .count();
        let moving = present
            .iter()
            .any(|slot| slot.is_awaiting_stop() && slot.count_occupying() > 0);
        if proven < right.len() || moving {
            return Vec::new();
        }
        let is_right = |slot: &Slot<'a>| slot.live().any(|task| task.version == template_version);
        let left = present
            .into_iter()
            .filter(|slot| !is_right(slot) && !slot.is_done(service));
        let mut left: Vec<Slot<'a>> = left.cloned().collect();
        if left.is_empty() {
            let several = wanted.iter().any(|slot| slot.count_occupying() > 1);
            if service.ramp().is_some() {
                let mut tasks = wanted.iter().flat_map(|slot| &slot.tasks);
                if tasks.any(|task| task.version != template_version) {
                    self.hold(service);
                } else {
                    // No other version has run here, as on a promoted standby: nothing to divide.
                    self.skip_ramp(service);
                }
            } else if !several && service.rollout.is_moving() {
                // A completed version becomes the target of rollbacks.
                debug_assert!(wanted.iter().all(|slot| {
                    self.is_absent(service, slot)
                        || slot.live().all(|task| task.version == template_version)
                }));
                self.complete(service);
            }
            return Vec::new();
        }
        let known = |slot: &Slot<'_>| !slot.tasks.is_empty() || slot.live().next().is_some();
        left.retain(|slot| known(slot) && slot.live().count() < 2);
        let Some(most) = self.canary(service, wanted, proven) else {
            return Vec::new();
        };
        let update = &service.current.spec.update;
        let since = right.iter().filter_map(|task| task.up_since_ms()).max();
        let pause_ms = monitor_ms(service).saturating_add(update.delay_ms);
        let moving = service.rollout.is_moving();
        if moving && since.is_some_and(|ms| !self.is_due(ms.saturating_add(pause_ms))) {
            return Vec::new();
        }
        left.retain(|slot| {
            let (_, ready_ms) = backoff(service, slot, template_version);
            self.is_due(ready_ms)
        });
        left.sort_by_key(|slot| (slot.available().is_some(), slot.number));
        left.truncate(policy.step().min(most));
        left
    }

    /// Goes on as a rollout without a ramp. Returns whether there was one.
    fn skip_ramp(&mut self, service: &Service) -> bool {
        let Some(ramp) = service.ramp() else {
            return false;
        };
        self.update_rollout(service, |rollout| {
            rollout.canary = ramp.steps_percent.len() as u32;
            rollout.canary_since_ms = None;
        });
        true
    }

    fn complete(&mut self, service: &Service) {
        let phase = match service.rollout.phase {
            Phase::RollingBack => Phase::RolledBack,
            _ => Phase::Completed,
        };
        self.update_rollout(service, |rollout| {
            rollout.phase = phase;
            rollout.canary_since_ms = None;
        });
    }

    /// How many more slots may get the current template. None while a canary is being watched.
    fn canary(&mut self, service: &Service, wanted: &[Slot<'a>], proven: usize) -> Option<usize> {
        let Some(limit) = canary_limit(service, wanted) else {
            return Some(usize::MAX);
        };
        if proven < limit {
            let more = limit.saturating_sub(reached(service, wanted));
            return Some(more).filter(|&more| more > 0);
        }
        self.hold(service);
        None
    }

    /// Begins the wait at a step, and ends that of a canary. The leader ends that of a ramp.
    fn hold(&mut self, service: &Service) {
        let Some(since_ms) = service.rollout.canary_since_ms else {
            let now_ms = self.context.now_ms;
            return self.update_rollout(service, |rollout| rollout.canary_since_ms = Some(now_ms));
        };
        let window_ms = service.current.spec.update.canary_window_ms;
        if service.ramp().is_none() && self.has_passed(window_ms, since_ms) {
            self.update_rollout(service, Rollout::pass_step);
        }
    }

    /// Replaces the task of a slot by one of `version`, in the order that the update policy allows.
    /// A task that must stop first is returned: the caller stops it once its replacement is ready.
    fn replace(
        &mut self,
        service: &'a Service,
        slot: &Slot<'a>,
        version: u64,
        policy: &ReplacementPolicy,
        budget: &mut Budget,
    ) -> Option<Replacement<'a>> {
        let Some(serving) = slot.live().find(|task| task.has_run()) else {
            if version == service.current.template_version
                && let Some(old) = self.fallback(service, slot)
                && slot.live().all(|task| task.id == old.id)
            {
                return old.is_live().then_some(Replacement { old, version });
            }
            if slot.live().next().is_none() && self.is_open(service, slot) {
                self.create_task(service, slot, version);
            }
            slot.live()
                .for_each(|task| self.set_desired(task, Desired::Stop));
            return None;
        };
        // A drain does not move a volume: no replacement could run before this task has ended, so
        // waiting would not help.
        if is_drained(self.view, serving) && has_placed_volume(self.view, serving) {
            self.set_desired(serving, Desired::Stop);
        } else if policy.start_first {
            if budget.surge > 0 && slot.count_occupying() == 1 {
                self.create_task(service, slot, version);
                budget.surge -= 1;
            }
        } else if !serving.is_available() || budget.spare > 0 {
            // A task in a crash loop is missing already.
            budget.spare -= i64::from(serving.is_available());
            return Some(Replacement {
                old: serving,
                version: version_after_stop(service, serving),
            });
        }
        None
    }

    /// Whether a task of a rollout has run for the monitor time since its last start, according to
    /// reports of its worker. A silent worker proves nothing (scenario bad-version, seed 124).
    fn is_proven(&mut self, service: &Service, task: &Task) -> bool {
        if service.rollout.phase == Phase::RollingBack && task.has_run() {
            // A copy that crashes again must not keep the others on the bad version.
            return true;
        }
        let monitor_ms = monitor_ms(service);
        let Some(since_ms) = task.up_since_ms().filter(|_| task.is_available()) else {
            return false;
        };
        if !self.has_passed(monitor_ms, since_ms) {
            return false;
        }
        let at_ms = self
            .context
            .measured_from(since_ms)
            .saturating_add(monitor_ms);
        let is_known = monitor_ms == 0 || self.context.is_reported(task, at_ms);
        if !is_known {
            self.is_due(self.context.now_ms + REPORT_CHECK_MS);
            self.check_every_pass();
        }
        is_known
    }
}

/// How long a new task must run before it counts as good. A rollback needs no proof: its template
/// ran before.
fn monitor_ms(service: &Service) -> u64 {
    match service.rollout.phase {
        Phase::Running => service.current.spec.update.monitor_ms,
        _ => 0,
    }
}

/// Whether a task of a rollout failed although its last attempt had not run for the monitor time,
/// for another reason than the loss of its worker.
fn failed_early(service: &Service, task: &Task) -> bool {
    let failed = matches!(task.state, State::Failed | State::Rejected) && task.lost_ms.is_none();
    let monitor_ms = service.current.spec.update.monitor_ms;
    let good_ms = task.up_since_ms().map(|ms| ms.saturating_add(monitor_ms));
    let early = good_ms.is_none_or(|good_ms| task.changed_ms < good_ms);
    failed && early && task.changed_ms >= service.rollout.started_ms
}

/// How long a task may run without having been healthy before it counts as failed, milliseconds.
pub fn start_deadline_ms(spec: &Spec) -> u64 {
    match &spec.health {
        // Its worker does not stop it, so nothing else will report the failure.
        Some(health) if spec.serve_unhealthy => {
            health.start_timeout_ms().saturating_add(health.timeout_ms)
        }
        // A database that migrates its data must not be stopped while its check still waits.
        _ => spec.update.progress_ms.max(start_timeout_ms(spec)),
    }
}

/// How long the health check of a task waits for its first success, milliseconds. Only workers know
/// the check of an image, so that one is assumed to have the default timings.
fn start_timeout_ms(spec: &Spec) -> u64 {
    let overrides = &spec.container.image_health;
    match &spec.health {
        Some(health) => health.start_timeout_ms(),
        None if spec.image.is_none() || overrides.disable => 0,
        None => {
            let command = Vec::new();
            let assumed = Health {
                start_period_ms: START_PERIOD_MS,
                ..Health::new(HealthCheck::Exec { command })
            };
            overrides.apply(assumed).start_timeout_ms()
        }
    }
}

/// The number of slots at which a canary rollout waits next. None if there is no canary or the last
/// step has passed.
pub(super) fn canary_limit(service: &Service, wanted: &[Slot<'_>]) -> Option<usize> {
    if service.rollout.phase != Phase::Running {
        return None;
    }
    let (ramp, update) = (service.ramp(), &service.current.spec.update);
    let percents = ramp.map_or(&update.canary_percent, |ramp| &ramp.steps_percent);
    let percent = *percents.get(service.rollout.canary as usize)? as usize;
    let limit = (wanted.len() * percent).div_ceil(100).max(1);
    Some(limit).filter(|&limit| limit < wanted.len() || ramp.is_some())
}

/// Slots that have the current template, or get them when their task has ended.
pub(super) fn reached(service: &Service, wanted: &[Slot<'_>]) -> usize {
    let template_version = service.current.template_version;
    let has = |slot: &&Slot<'_>| slot.live().any(|task| task.version == template_version);
    wanted
        .iter()
        .filter(|slot| has(slot) || slot.is_awaiting_stop())
        .count()
}
