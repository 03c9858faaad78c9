//! The worker as a pure state machine: its tasks, the assignments, unacknowledged reports, the
//! lease, and the state on disk.
//!
//! [`Worker::step`] takes an input and the time and returns effects. The agent carries them out in
//! order and feeds the results back.
//!
//! The worker does not depend on managers. Without them it gets no new assignments and no lease,
//! but it keeps running and restarting the tasks that need no lease.
//!
//! Invariants:
//! - Assignments older than those on disk are never applied (compared by epoch, then version).
//! - A report is on disk under its number before managers can acknowledge it.
//! - A task that needs the lease has a permit only while the lease lasts.
//! - A task with a single-writer volume starts only while there is no orphan, and while no other
//!   task uses the volume.
//!
//! Time is the worker's own, summed over all its runs ([`Worker::time_ms`]); it does not advance
//! while the worker is down.

mod lease;
mod report;
pub mod types;

use crate::core::lease::Lease;
use crate::core::types::{Effect, Heartbeat, Input, PersistentState, RunningAttempt, Shutdown};
use crate::task::types::{NO_LEASE_NEEDED, ProcessHandle, Timing};
use crate::task::{Task, types as task_types};
use base::types::{ClusterId, Epoch, TaskId, WorkerId};
use service::{Desired, State};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::assignment::Assignments;
use worker_protocol::report::{Exit, Identity, Observation, Registration, Report};

/// State of the connection to managers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ConnectionState {
    /// Not connected.
    #[default]
    Disconnected,
    /// Connected; the registration is sent.
    Registering,
    /// Registered: reports and heartbeats are sent.
    Registered,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Worker {
    /// The state on disk, or about to be written.
    saved: PersistentState,
    timing: Timing,
    /// Whether the worker has not registered since its process started.
    process_restarted: bool,
    connection: ConnectionState,
    /// Heartbeat interval, as the leader last asked for it, milliseconds.
    heartbeat_interval_ms: u64,
    /// Due time of the next heartbeat, milliseconds.
    heartbeat_at_ms: u64,
    lease: Lease,
    /// Whether the last heartbeat response granted no lease, because assignments were missing.
    has_missed_lease: bool,
    /// Processes that carry the worker's marker but belong to none of its attempts, and the due
    /// time of the next kill, milliseconds.
    orphans: BTreeMap<(TaskId, u32), u64>,
    /// Set once the worker is shutting down.
    shutdown: Option<Shutdown>,
}

impl Worker {
    /// Creates a worker from the state on disk and the running processes. Processes of the newest
    /// attempt of each task are adopted; all others are orphans and are killed. `exits` holds the
    /// exit status of newest attempts that are no longer running, where it is known.
    pub fn resume(
        saved: PersistentState,
        found: Vec<RunningAttempt>,
        exits: &BTreeMap<TaskId, Exit>,
        timing: Timing,
    ) -> (Self, Vec<Effect>) {
        let mut worker = Worker {
            saved,
            timing,
            process_restarted: true,
            connection: ConnectionState::Disconnected,
            heartbeat_interval_ms: timing.heartbeat_ms,
            heartbeat_at_ms: 0,
            lease: Lease::default(),
            has_missed_lease: false,
            orphans: BTreeMap::new(),
            shutdown: None,
        };
        let now_ms = worker.time_ms();
        // Permits do not survive a restart. The worker's time stood still while it was down, so a
        // saved permit would look valid after the lease had expired.
        worker
            .saved
            .tasks
            .values_mut()
            .for_each(Task::revoke_permit);
        let mut taken: BTreeMap<TaskId, ProcessHandle> = BTreeMap::new();
        for RunningAttempt {
            task,
            attempt,
            handle,
        } in found
        {
            let known = worker.saved.tasks.get(&task);
            if known.is_some_and(|known| known.owns(attempt, &handle)) && !taken.contains_key(&task)
            {
                taken.insert(task, handle);
            } else {
                worker.orphans.insert((task, attempt), now_ms);
            }
        }
        // Compute the inputs before granting permits. A permit starts the next attempt of a waiting
        // task, and that new attempt must not be declared ended just because the scan for processes
        // did not find it.
        let tasks = worker.saved.tasks.iter();
        let inputs: Vec<_> = tasks
            .map(|(id, task)| {
                let exit = exits.get(id).copied().unwrap_or(Exit::UNKNOWN);
                let found = taken.remove(id).ok_or(exit);
                if task.is_waiting() {
                    (*id, task_types::Input::Tick)
                } else {
                    (*id, task_types::Input::Resumed { found })
                }
            })
            .collect();
        let mut effects = Vec::new();
        // Permits first: a task that needs no lease must not be treated as if it had lost one.
        worker.grant_permits(now_ms, &mut effects);
        for (id, input) in inputs {
            worker.step_task(id, input, now_ms, &mut effects);
        }
        worker.do_due(now_ms, &mut effects);
        (worker, in_order(effects))
    }

    /// The state that must be durable before the effects behind [`Effect::Persist`].
    pub fn saved(&self) -> &PersistentState {
        &self.saved
    }

    /// The worker's own time at its last step, milliseconds. It never goes back across restarts:
    /// the agent adds the time since [`Worker::resume`] to the value at that moment.
    pub fn time_ms(&self) -> u64 {
        self.saved.time_ms
    }

    pub fn task(&self, id: TaskId) -> Option<&Task> {
        self.saved.tasks.get(&id)
    }

    /// In order of their ids.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.saved.tasks.values()
    }

    /// End of the lease, in the worker's own time, milliseconds; zero: no lease.
    pub fn lease_until_ms(&self) -> u64 {
        self.lease.until_ms()
    }

    /// When watchdogs kill the tasks that need a lease, in the worker's own time, milliseconds;
    /// zero means no lease. It is later than the worker's own kill, so that a healthy worker can
    /// stop its tasks gracefully. It is also early enough for the watchdog to finish before the
    /// lease expires.
    pub fn watchdog_deadline_ms(&self) -> u64 {
        let margin_ms = self.timing.lease_margin_ms / 2;
        self.lease.until_ms().saturating_sub(margin_ms)
    }

    /// The number of tasks whose process must end before the worker does, and when the last of them
    /// is killed, in the worker's own time, milliseconds.
    pub fn shutdown_progress(&self) -> (usize, u64) {
        let left = self.tasks().filter(|task| task.blocks_shutdown());
        let kills = left.map(|task| task.kill_ms(&self.timing));
        kills.fold((0, 0), |(count, last), kill_ms| {
            (count + 1, last.max(kill_ms))
        })
    }

    /// Unacknowledged reports, oldest first.
    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.saved.reports.waiting()
    }

    /// When the worker must be stepped next, if time alone can change anything.
    pub fn wake_ms(&self) -> Option<u64> {
        let heartbeat =
            (self.connection == ConnectionState::Registered).then_some(self.heartbeat_at_ms);
        let orphans = self.orphans.values().copied();
        let tasks = self.tasks().filter_map(|task| task.wake_ms(&self.timing));
        tasks.chain(heartbeat).chain(orphans).min()
    }

    /// Applies `input` at `now_ms` of the worker's time and returns the effects. Time never goes
    /// back.
    pub fn step(&mut self, input: Input, now_ms: u64) -> Vec<Effect> {
        let now_ms = now_ms.max(self.saved.time_ms);
        self.saved.time_ms = now_ms;
        let before = (self.saved.epoch, self.saved.assignments_version);
        let mut effects = Vec::new();
        match input {
            Input::Tick => {}
            Input::Connected => self.connected(&mut effects),
            Input::Disconnected => {
                self.connection = ConnectionState::Disconnected;
                self.lease.disconnected();
            }
            Input::Adopted { from, by } => {
                // No `Persist` here: the registration that follows saves it.
                if self.saved.identity.cluster == from {
                    self.saved.identity.cluster = by;
                }
            }
            Input::Registered {
                cluster,
                worker,
                epoch,
            } => self.registered(cluster, worker, epoch, now_ms, &mut effects),
            Input::Removed { worker } => {
                // The identity stays, so that managers recognise a removed worker. Registration
                // under a new id replaces it.
                // The check ignores a late message about an id that this worker no longer has.
                if worker == self.saved.identity.worker {
                    self.remove_all_tasks(now_ms, &mut effects);
                }
            }
            Input::Assigned(assignments) => self.assigned(assignments, now_ms, &mut effects),
            Input::HeartbeatAnswered {
                heartbeat,
                epoch,
                assignments_version,
                lease_ms,
                heartbeat_interval_ms,
            } => {
                if epoch == self.saved.epoch {
                    self.set_heartbeat_interval(heartbeat_interval_ms, now_ms);
                }
                // Accept a lease only if this worker has the assignments that it was granted for.
                // If the managers have newer ones, they may already have moved a task elsewhere,
                // and the lease would keep it running here. Version zero means that the
                // registration has had no assignments yet.
                let known = 1..=self.saved.assignments_version;
                self.has_missed_lease =
                    epoch != self.saved.epoch || !known.contains(&assignments_version);
                if !self.has_missed_lease {
                    self.lease.answered(heartbeat, lease_ms);
                }
            }
            Input::Acknowledged {
                incarnation,
                number,
            } => {
                // Report numbers are only meaningful within one incarnation.
                if incarnation == self.saved.identity.incarnation {
                    self.saved.reports.acknowledged(number);
                }
            }
            Input::Task(id, input) => match input {
                // Only the worker itself may issue these. A permit from outside would bypass the
                // lease and single-writer checks.
                task_types::Input::Permit { .. }
                | task_types::Input::Shutdown { .. }
                | task_types::Input::Resumed { .. } => {}
                input => self.step_task(id, input, now_ms, &mut effects),
            },
            Input::OrphanEnded { task, attempt } => self.orphan_gone(task, attempt, &mut effects),
            Input::Handover => {
                // Replicas move one after the other, and the last ones must still have time.
                self.timing.long_drain_until_ms = now_ms + service::status::HANDOVER_MS_MAX / 2;
            }
            Input::Shutdown(shutdown) => {
                self.shutdown = Some(shutdown);
                for id in self.ids() {
                    self.stop_for_shutdown(id, now_ms, &mut effects);
                }
            }
        }
        self.do_due(now_ms, &mut effects);
        // Older assignments could start a task that another worker has taken over.
        assert!(before <= (self.saved.epoch, self.saved.assignments_version));
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        in_order(effects)
    }

    /// Panics if the saved state would be rejected after a restart, or if a permit outlasts the
    /// lease.
    fn check_invariants(&self) {
        assert!(self.saved.is_consistent());
        for task in self.tasks().filter(|task| task.assignment().spec.lease) {
            assert!(task.permit_until_ms() <= self.lease.until_ms());
        }
    }

    /// Panics if another task may write to a volume of the task `id`, whose process is to start.
    fn check_only_writer(&self, id: TaskId) {
        for volume in self.task(id).into_iter().flat_map(volumes) {
            let others = self.tasks().filter(|task| task.assignment().task != id);
            let mut used = others
                .filter(|task| task.may_have_process())
                .flat_map(volumes);
            assert!(
                used.all(|used| used != volume),
                "volume {volume} gets a second writer"
            );
        }
    }

    /// Sends the registration. It lists all tasks, so that the managers can catch up on whatever
    /// happened while they were unreachable.
    fn connected(&mut self, effects: &mut Vec<Effect>) {
        self.connection = ConnectionState::Registering;
        effects.push(Effect::Register(Box::new(Registration {
            identity: self.saved.identity,
            epoch: self.saved.epoch,
            assignments_version: self.saved.assignments_version,
            process_restarted: self.process_restarted,
            tasks: (self.saved.tasks.iter())
                .map(|(id, task)| (*id, task.observation()))
                .collect(),
            newest_report: self.saved.reports.newest(),
        })));
    }

    /// Handles a successful registration.
    fn registered(
        &mut self,
        cluster: ClusterId,
        worker: WorkerId,
        epoch: Epoch,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let identity = self.saved.identity;
        // A late response from a connection that has been closed since.
        if self.connection == ConnectionState::Disconnected {
            return;
        }
        // Another cluster knows none of these tasks, so its assignments would remove them all.
        if identity.worker != WorkerId::default() && identity.cluster != cluster {
            let own = identity.cluster;
            return effects.push(Effect::RegistrationRejected(format!(
                "this worker belongs to cluster {own}, not to {cluster}: to move it, start it with an empty data directory"
            )));
        }
        // Epochs only move forward, and a restarted process needs a new one. Anything else is a
        // stale response.
        if epoch < self.saved.epoch || (self.process_restarted && epoch == self.saved.epoch) {
            let own = self.saved.epoch;
            return effects.push(Effect::RegistrationRejected(format!(
                "a manager registered this worker in epoch {epoch}, which has ended: the current epoch is {own}"
            )));
        }
        if identity.worker != WorkerId::default() && identity.worker != worker {
            // The worker was removed and has joined again under a new id: its old tasks and reports
            // are obsolete.
            self.remove_all_tasks(now_ms, effects);
        }
        if epoch > self.saved.epoch {
            self.saved.epoch = epoch;
            // Versions are compared only within one epoch.
            self.saved.assignments_version = 0;
            // Keep the lease of the previous registration, because the managers still honor it.
            // Ignore the responses to its outstanding heartbeats.
            self.lease.disconnected();
        }
        self.saved.identity = Identity {
            cluster,
            worker,
            ..identity
        };
        assert_eq!(self.saved.epoch, epoch);
        self.process_restarted = false;
        self.connection = ConnectionState::Registered;
        self.heartbeat_at_ms = now_ms;
        effects.push(Effect::Persist);
        // Resend all unacknowledged reports: they may have been lost with the last connection.
        effects.extend(self.reports().cloned().map(Effect::Report));
    }

    /// Sets the heartbeat interval that the leader asks for. The leader can only shorten it.
    fn set_heartbeat_interval(&mut self, heartbeat_interval_ms: Option<u64>, now_ms: u64) {
        let usual_ms = self.timing.heartbeat_ms;
        let asked_ms =
            heartbeat_interval_ms.map(|ms| ms.max(task_types::HEARTBEAT_INTERVAL_MS_MIN));
        self.heartbeat_interval_ms = asked_ms.map_or(usual_ms, |ms| ms.min(usual_ms));
        let next_ms = now_ms.saturating_add(self.heartbeat_interval_ms);
        self.heartbeat_at_ms = self.heartbeat_at_ms.min(next_ms);
    }

    /// Stops and removes all tasks.
    fn remove_all_tasks(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        for id in self.ids() {
            let gone = task_types::Input::Desired(Desired::Remove);
            self.step_task(id, gone, now_ms, effects);
        }
        self.lease.revoke();
    }

    /// Applies new assignments.
    fn assigned(&mut self, assignments: Assignments, now_ms: u64, effects: &mut Vec<Effect>) {
        let (version, tasks) = (assignments.assignments_version, assignments.tasks);
        // Any manager can serve assignments, including one that lags. Going back to an older
        // version could restart a task that another worker has taken over.
        if assignments.epoch != self.saved.epoch || version <= self.saved.assignments_version {
            return; // Outdated, or of another registration.
        }
        if self.connection != ConnectionState::Registered {
            return; // Assignments for this worker come after its registration.
        }
        self.saved.assignments_version = version;
        effects.push(Effect::Persist);
        // Assignments are the complete set and not a delta, so a task that is absent must go.
        let wanted: BTreeSet<TaskId> = tasks.iter().map(|given| given.task).collect();
        for id in self.ids() {
            if !wanted.contains(&id) {
                let gone = task_types::Input::Desired(Desired::Remove);
                self.step_task(id, gone, now_ms, effects);
            }
        }
        let has_missed_lease = std::mem::take(&mut self.has_missed_lease);
        for given in tasks {
            let (id, desired) = (given.task, given.desired);
            let is_new = !self.saved.tasks.contains_key(&id);
            if given.spec.lease && (is_new || has_missed_lease) {
                // The task needs a lease, and only a heartbeat gets one, so send it now.
                self.heartbeat_at_ms = now_ms;
            }
            match self.saved.tasks.entry(id) {
                Entry::Occupied(mut known) => known.get_mut().update(given),
                Entry::Vacant(place) => {
                    place.insert(Task::new(given));
                    self.stop_for_shutdown(id, now_ms, effects);
                }
            }
            self.step_task(id, task_types::Input::Desired(desired), now_ms, effects);
        }
    }

    /// If the worker is shutting down, stops the task if the shutdown covers all tasks, or if the
    /// task needs a lease: nothing renews that once the worker has exited.
    fn stop_for_shutdown(&mut self, id: TaskId, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(retires) = self.shutdown else { return };
        let is_tied = |task: &Task| task.assignment().spec.lease;
        if retires.all_tasks || self.task(id).is_some_and(is_tied) {
            let grace_max_ms = retires.grace_max_ms;
            let retire = task_types::Input::Shutdown { grace_max_ms };
            self.step_task(id, retire, now_ms, effects);
        }
    }

    /// An orphan has ended. If the worker has no such task, it reports the task as failed.
    fn orphan_gone(&mut self, task: TaskId, attempt: u32, effects: &mut Vec<Effect>) {
        if self.orphans.remove(&(task, attempt)).is_none() || self.task(task).is_some() {
            return;
        }
        let observation = Observation {
            state: State::Failed,
            restarting: false,
            attempts: attempt,
            exit: Some(Exit::UNKNOWN),
            message: "killed: this worker had no record of the task".to_owned(),
            ports: Vec::new(),
            container: None,
        };
        self.report(task, observation, effects);
    }

    /// Updates permits, then handles everything that is due.
    fn do_due(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        // Permits first, so that no task acts on one that is out of date.
        self.grant_permits(now_ms, effects);
        for id in self.due(now_ms) {
            self.step_task(id, task_types::Input::Tick, now_ms, effects);
        }
        // A task that has just ended may have released a volume that another task waits for.
        self.grant_permits(now_ms, effects);
        for ((task, attempt), again_ms) in &mut self.orphans {
            if *again_ms <= now_ms {
                *again_ms = now_ms.saturating_add(self.timing.kill_retry_ms);
                let (task, attempt) = (*task, *attempt);
                effects.push(Effect::EndOrphan { task, attempt });
            }
        }
        if self.connection == ConnectionState::Registered && self.heartbeat_at_ms <= now_ms {
            self.heartbeat_at_ms = now_ms.saturating_add(self.heartbeat_interval_ms);
            effects.push(Effect::Heartbeat(Heartbeat {
                number: self.lease.sending(now_ms),
                epoch: self.saved.epoch,
                assignments_version: self.saved.assignments_version,
                reports: self.saved.reports.newest(),
            }));
        }
    }

    /// Updates the permit of each task: the time until which it may run, or zero if it must not
    /// start. Both the lease and the single-writer rule are enforced through it.
    fn grant_permits(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        // A volume is held while a process may exist, including one that is starting or stopping.
        let mut held: BTreeSet<String> = BTreeSet::new();
        for task in self.tasks().filter(|task| task.may_have_process()) {
            held.extend(volumes(task).map(str::to_owned));
        }
        for id in self.ids() {
            let Some(task) = self.task(id) else { continue };
            let until_ms = if !task.may_have_process() && self.is_in_use(task, &held) {
                0
            } else if task.assignment().spec.lease {
                let failover = task.assignment().spec.failover;
                let early_ms = failover.lease_early_ms(self.timing.lease_ms);
                self.lease.until_ms().saturating_sub(early_ms)
            } else {
                NO_LEASE_NEEDED
            };
            // This task is about to start. Reserve its volumes now, or a second waiting task would
            // get a permit for them in the same pass.
            if !task.may_have_process() && task.is_waiting() && until_ms > now_ms {
                held.extend(volumes(task).map(str::to_owned));
            }
            if task.permit_until_ms() != until_ms {
                self.step_task(id, task_types::Input::Permit { until_ms }, now_ms, effects);
            }
        }
    }

    /// Whether a task must not start because of another process: an orphan, or a task that uses one
    /// of the volumes in `held`. The volumes and slots of orphans are unknown, so any orphan blocks
    /// every task that must run alone.
    fn is_in_use(&self, task: &Task, held: &BTreeSet<String>) -> bool {
        let (id, spec) = (task.assignment().task, &task.assignment().spec);
        if spec.is_single_writer() || spec.lease {
            return !self.orphans.is_empty() || volumes(task).any(|volume| held.contains(volume));
        }
        let mut own_orphans = self.orphans.range((id, 0)..=(id, u32::MAX));
        own_orphans.next().is_some()
    }

    /// Steps one task, and numbers its reports.
    fn step_task(
        &mut self,
        id: TaskId,
        input: task_types::Input,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(task) = self.saved.tasks.get_mut(&id) else {
            return;
        };
        for effect in task.step(input, now_ms, &self.timing) {
            if matches!(effect, task_types::Effect::Start { .. }) {
                self.check_only_writer(id);
            }
            match effect {
                task_types::Effect::Persist => effects.push(Effect::Persist),
                task_types::Effect::Report(observation) => self.report(id, observation, effects),
                task_types::Effect::Remove => {
                    // Forgetting a task that has a process would leave nobody to stop it.
                    assert!(!self.task(id).is_some_and(Task::may_have_process));
                    self.saved.tasks.remove(&id);
                    effects.push(Effect::Persist);
                    effects.push(Effect::Remove(id));
                }
                effect => effects.push(Effect::Task(id, effect)),
            }
        }
    }

    /// Numbers and stores a report, and sends it if the worker is registered. It is saved before it
    /// is sent, so that a crash cannot make the same number stand for two different reports.
    fn report(&mut self, task: TaskId, observation: Observation, effects: &mut Vec<Effect>) {
        let report = self.saved.reports.add(task, observation);
        effects.push(Effect::Persist);
        if self.connection == ConnectionState::Registered {
            effects.push(Effect::Report(report));
        }
    }

    /// Tasks for which time alone may change something now. The others are not stepped.
    fn due(&self, now_ms: u64) -> Vec<TaskId> {
        let due = |task: &&Task| {
            let wake_ms = task.wake_ms(&self.timing);
            task.is_waiting() || wake_ms.is_some_and(|wake_ms| wake_ms <= now_ms)
        };
        let due = self.tasks().filter(due);
        due.map(|task| task.assignment().task).collect()
    }

    fn ids(&self) -> Vec<TaskId> {
        self.saved.tasks.keys().copied().collect()
    }
}

/// The volumes for which a task must be the only writer.
fn volumes(task: &Task) -> impl Iterator<Item = &str> {
    let mounts = task.assignment().spec.volumes.iter();
    mounts
        .filter(|mount| !mount.shared)
        .map(|mount| mount.volume.as_str())
}

/// Sorts effects into the order of execution and keeps one `Persist`. Signals come before it, so
/// that a full disk cannot keep a process alive. The sort is stable.
fn in_order(mut effects: Vec<Effect>) -> Vec<Effect> {
    effects.sort_by_key(Effect::order);
    effects.dedup_by(|a, b| *a == Effect::Persist && *b == Effect::Persist);
    // Write-ahead rule: after a crash, the worker must know every process that it has started and
    // every report that it has sent.
    let must_wait = |effect: &Effect| {
        matches!(
            effect,
            Effect::Report(_)
                | Effect::Remove(_)
                | Effect::Task(_, task_types::Effect::Start { .. })
        )
    };
    let mut early = effects
        .iter()
        .take_while(|effect| **effect != Effect::Persist);
    debug_assert!(!early.any(must_wait));
    effects
}
