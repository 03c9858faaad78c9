//! Successive passes: the first one checks all services, later ones only those that may have
//! changed.
//!
//! A pass ends when there is nothing left to do for the services that it checked. A service is
//! checked again when one of these changes:
//!
//! - Its record or one of its tasks. Found by comparing the new state with the one that the last
//!   pass left. The cost is proportional to the changes, because copies share everything else
//!   ([`PersistentMap`](base::map::PersistentMap)).
//! - Time: each check returns when the next one is due.
//! - Something outside its own tasks on which the last check depended: what a worker has reported,
//!   or the whole cluster while copies are being rebalanced. Such services are checked in every
//!   pass.
//! - Workers, volumes, secrets, limits, or a step of the leader's wall clock: then all services are
//!   checked.
//!
//! Pending tasks are placed in every pass, whatever their service. So a pass returns the same plan
//! as a first pass would for the same state and moment, provided that moments come in order. The
//! tests compare the two at each step.
//!
//! A pass keeps the state with its plan applied. If the plan was not applied, or only in part, the
//! next state differs from that, and the services are checked again.

use super::change::{Change, Plan};
use super::invariants::{CHECKED_CHANGES_MAX, check_assignment, check_round};
use super::model::{ClusterView, LeaderContext, Limits, Task};
use super::place::place_tasks;
use super::reconcile::Round;
use super::writers::rebuilds;
use base::types::{ServiceId, TaskId};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of rounds per pass. The changes of one moment have no longer chains of
/// consequences. Anything left is done in the next pass.
const ROUNDS_MAX: usize = 32;

/// Computes plans for successive states.
#[derive(Debug, Default)]
pub struct Reconciler {
    /// The state after the last pass, with its plan applied.
    last_view: ClusterView,
    /// The limits of the last pass. None: no pass yet.
    limits: Option<Limits>,
    /// `LeaderContext::clock_stable_since_ms` of the last pass.
    clock_stable_since_ms: u64,
    /// The pending tasks in `last_view`.
    pending: BTreeSet<TaskId>,
    /// When services must be checked although nothing changes, milliseconds.
    due: BTreeMap<ServiceId, u64>,
    /// Services that are checked in every pass.
    always_checked: BTreeSet<ServiceId>,
}

impl Reconciler {
    /// The changes for `view` at `context`, and the time of the next pass if nothing else happens.
    pub fn pass(&mut self, view: &ClusterView, context: &LeaderContext) -> Plan {
        let mut look = self.update_view(view, context);
        let mut plan = Plan::default();
        let mut rebuilds = rebuilds(view, context);
        for (_, change) in rebuilds.extract_if(.., |(due_ms, _)| *due_ms <= context.now_ms) {
            self.last_view.apply(&change, context.now_ms);
            plan.changes.push(change);
        }
        for _ in 0..ROUNDS_MAX {
            let (mut changes, notes) = {
                let tasks = |service| self.last_view.tasks.of_service(service);
                let mut round = Round::new(&self.last_view, context);
                round.run(look.iter().map(|&service| (service, tasks(service))));
                (round.changes, round.next_checks)
            };
            if changes.is_empty() {
                let pending = self.pending.iter();
                let pending = pending.filter_map(|id| self.last_view.tasks.get(id));
                changes = place_tasks(&self.last_view, context, pending);
            }
            if changes.is_empty() {
                for (service, note) in notes {
                    self.schedule_check(service, note.wake_ms, note.is_every_pass);
                }
                let later = rebuilds.iter().map(|(due_ms, _)| due_ms);
                plan.wake_ms = self.due.values().chain(later).min().copied();
                // The leader would run one pass after the other.
                debug_assert!(plan.wake_ms.is_none_or(|wake_ms| wake_ms > context.now_ms));
                return plan;
            }
            self.apply_round(&changes, context, &mut look);
            plan.changes.append(&mut changes);
        }
        for service in look {
            self.schedule_check(service, Some(context.now_ms), true);
        }
        plan.wake_ms = Some(context.now_ms);
        plan
    }

    /// When the oldest task that is still pending after the last pass was created, milliseconds.
    /// None: no task is pending.
    pub fn pending_since_ms(&self) -> Option<u64> {
        let waiting = self.pending.iter();
        let waiting = waiting.filter_map(|id| self.last_view.tasks.get(id));
        waiting.map(|task| task.created_ms).min()
    }

    /// Takes a new state; returns the services to check.
    fn update_view(&mut self, view: &ClusterView, context: &LeaderContext) -> BTreeSet<ServiceId> {
        let all = self.limits.as_ref() != Some(&context.limits)
            || self.clock_stable_since_ms != context.clock_stable_since_ms
            || self.last_view.workers != view.workers
            || self.last_view.is_suspended != view.is_suspended
            || self.last_view.calendar != view.calendar
            || self.last_view.is_standby != view.is_standby
            || self.last_view.volumes != view.volumes
            || self.last_view.replica_sets != view.replica_sets
            || self.last_view.storage != view.storage
            || self.last_view.secrets != view.secrets;
        let mut look = std::mem::take(&mut self.always_checked);
        let due = self.due.iter().filter(|(_, at)| **at <= context.now_ms);
        look.extend(due.map(|(&service, _)| service));
        look.extend(view.services.differences(&self.last_view.services));
        for id in view.tasks.differences(&self.last_view.tasks) {
            let (old, new) = (self.last_view.tasks.get(id), view.tasks.get(id));
            look.extend(new.or(old).map(|task| task.service));
            note_pending(&mut self.pending, *id, new);
        }
        self.last_view = view.clone();
        self.limits = Some(context.limits.clone());
        self.clock_stable_since_ms = context.clock_stable_since_ms;
        if all {
            look.extend(self.all_services());
        }
        look
    }

    /// Applies the changes of a round. The affected services are checked in the next round.
    fn apply_round(
        &mut self,
        changes: &[Change],
        context: &LeaderContext,
        look: &mut BTreeSet<ServiceId>,
    ) {
        if cfg!(debug_assertions) {
            check_round(&self.last_view, context, changes);
        }
        let volumes = self.last_view.volumes.clone();
        for (position, change) in changes.iter().enumerate() {
            if cfg!(debug_assertions) && changes.len() - position <= CHECKED_CHANGES_MAX {
                // The last ones find the workers fullest.
                check_assignment(&self.last_view, context, change);
            }
            let task = change.task();
            let known = task.and_then(|id| self.last_view.tasks.get(&id));
            look.extend(known.map(|task| task.service));
            self.last_view.apply(change, context.now_ms);
            if let Some(id) = task {
                note_pending(&mut self.pending, id, self.last_view.tasks.get(&id));
            }
        }
        if volumes != self.last_view.volumes {
            look.extend(self.all_services());
        }
    }

    /// All services, including deleted ones that still have tasks.
    fn all_services(&self) -> Vec<ServiceId> {
        let services = self.last_view.services.keys();
        services
            .copied()
            .chain(self.last_view.tasks.services())
            .collect()
    }

    fn schedule_check(&mut self, service: ServiceId, wake_ms: Option<u64>, is_restless: bool) {
        match wake_ms {
            Some(at) => self.due.insert(service, at),
            None => self.due.remove(&service),
        };
        if is_restless {
            self.always_checked.insert(service);
        }
    }
}

/// Updates whether a task is pending.
fn note_pending(pending: &mut BTreeSet<TaskId>, id: TaskId, task: Option<&Task>) {
    if task.is_some_and(Task::is_pending) {
        pending.insert(id)
    } else {
        pending.remove(&id)
    };
}
