//! Reports of workers, their status as set by the leader, and changes by operators.

use crate::records::Key;
use crate::{Fleet, REMOVED_MAX, TaskDetails, WorkerDetails};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{Epoch, TaskId, Term, WorkerId};
use scheduler::model::{RemovedWorker, Status, Task, Worker};
use service::State;
use service::status::Availability;
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::report::{Exit, Observation, WorkerReports};

/// Longest message of a worker that is stored, characters.
pub(super) const MESSAGE_CHARS_MAX: usize = 1_000;
/// Maximum number of labels per worker.
const LABELS_MAX: usize = 64;
/// Longest key or value of a label, bytes.
const LABEL_LEN_MAX: usize = 255;

impl Fleet {
    /// The worker beside a removed manager no longer matches `node.role == manager`.
    pub fn manager_removed(&mut self, name: &str, at: EntryContext) {
        if at.feature_level >= base::feature_level::V0_2 {
            let labels = [(service::constraint::ROLE_LABEL.to_owned(), None)].into();
            self.set_worker(name, None, &labels, at).ok(); // It may have no worker.
        }
    }

    pub(super) fn set_disk(
        &mut self,
        id: WorkerId,
        cannot_save: bool,
        at: EntryContext,
    ) -> CommandResult {
        if self
            .view
            .workers
            .get(&id)
            .is_some_and(|worker| worker.cannot_save != cannot_save)
            && let Some(worker) = self.view.workers.get_mut(&id)
        {
            worker.cannot_save = cannot_save;
            let state = if cannot_save {
                "cannot write to its disk: it gets no tasks"
            } else {
                "can write to its disk again"
            };
            let message = format!("worker {} {state}", worker.name);
            self.mark_dirty(Key::Worker(id));
            self.emit("node.updated", id, message, at);
        }
        CommandResult::Nothing
    }

    /// Returns whether the mark has changed.
    pub(super) fn set_reachable(
        &mut self,
        id: WorkerId,
        epoch: Epoch,
        is_reachable: bool,
        at: EntryContext,
    ) -> bool {
        let changes = self.view.workers.get(&id).is_some_and(|worker| {
            (worker.status, worker.epoch) == (Status::Ready, epoch)
                && worker.unreachable_ms.is_some() == is_reachable
        });
        if changes && let Some(worker) = self.view.workers.get_mut(&id) {
            worker.unreachable_ms = (!is_reachable).then_some(at.time_ms);
            let (kind, state) = if is_reachable {
                ("node.reachable", "reachable again")
            } else {
                ("node.unreachable", "unreachable for a majority of managers")
            };
            let message = format!("worker {} is {state}", worker.name);
            self.mark_dirty(Key::Worker(id));
            self.emit(kind, id, message, at);
        }
        changes
    }

    pub(super) fn apply_reports(
        &mut self,
        batch: &[WorkerReports],
        at: EntryContext,
    ) -> CommandResult {
        for reported in batch {
            let worker = self.view.workers.get(&reported.worker);
            let details = self.worker_details.get(&reported.worker);
            let fits = |details: &&WorkerDetails| details.incarnation == reported.incarnation;
            let Some(details) = details.filter(fits) else {
                continue;
            };
            if worker.is_none_or(|worker| worker.epoch != reported.epoch) {
                continue;
            }
            let before = details.acknowledged;
            let mut acknowledged = before;
            for report in &reported.reports {
                if report.number > acknowledged {
                    acknowledged = report.number;
                    self.apply_report(reported.worker, report.task, &report.observation, at);
                }
            }
            for report in &reported.unsaved {
                if report.number > acknowledged {
                    self.apply_report(reported.worker, report.task, &report.observation, at);
                }
            }
            if let Some(details) = self.worker_details.get_mut(&reported.worker) {
                details.acknowledged = acknowledged;
            }
            if acknowledged != before {
                self.mark_dirty(Key::Worker(reported.worker));
            }
            for report in &reported.preparations {
                self.apply_preparation_report(reported.worker, report, at);
            }
            for report in &reported.addresses {
                self.apply_address_report(reported.worker, report, at);
            }
            if let Some(report) = &reported.storage {
                self.apply_storage_report(reported.worker, report, at);
            }
            if reported.is_shutting_down && at.feature_level >= base::feature_level::V0_2 {
                self.begin_shutdown(reported.worker, at);
            }
        }
        CommandResult::Nothing
    }

    fn begin_shutdown(&mut self, id: WorkerId, at: EntryContext) {
        let worker = self.view.workers.get_mut(&id);
        if let Some(worker) = worker.filter(|worker| worker.shutdown_ms.is_none()) {
            worker.shutdown_ms = Some(at.time_ms);
            let message = format!("worker {} is shutting down with its machine", worker.name);
            self.mark_dirty(Key::Worker(id));
            self.emit("node.shutdown", id, message, at);
        }
    }

    /// Applies a worker's report about one of its tasks. The caller has checked that it is newer
    /// than all earlier ones. The state only moves forward.
    pub(super) fn apply_report(
        &mut self,
        worker: WorkerId,
        id: TaskId,
        seen: &Observation,
        at: EntryContext,
    ) {
        let services = &self.view.services;
        let task = self.view.tasks.get_mut(&id);
        let Some(task) = task.filter(|task| task.worker == Some(worker)) else {
            return; // Never assigned to this worker, or already deleted.
        };

        // A worker that could not save the end of a task may run it once more after a restart,
        // until it has its assignments. That must not replace the recorded outcome.
        let has_exit = self
            .task_details
            .get(&id)
            .is_some_and(|it| it.exit.is_some());
        let is_revived = task.state.is_end() && has_exit && !seen.state.is_end();
        if is_revived && at.feature_level >= base::feature_level::V0_3 {
            return;
        }

        let moves = task.state.may_become(seen.state);
        if moves {
            task.state = seen.state;
            task.changed_ms = at.time_ms;
            let has_process = matches!(seen.state, State::Starting | State::Running);
            if has_process && at.feature_level >= base::feature_level::V0_2 {
                task.launched_ms.get_or_insert(at.time_ms);
            }
            if seen.state == State::Running {
                task.running_since_ms.get_or_insert(at.time_ms);
            }
            // The task failed by itself while its worker was disconnected, not because its worker
            // was lost.
            if seen.state == State::Failed && seen.exit.is_some_and(|exit| exit != Exit::UNKNOWN) {
                task.lost_ms = None;
            }
        }
        let details = self.task_details.or_default(id);
        let reported = TaskDetails {
            attempts: seen.attempts,
            exit: seen.exit,
            message: seen.message.chars().take(MESSAGE_CHARS_MAX).collect(),
            ports: seen.ports.clone(),
            container: seen.container.clone(),
        };
        let has_changes = task.restarting != seen.restarting || *details != reported;
        let again = seen.attempts > details.attempts.max(1);
        let service = services.get(&task.service);
        let spec = service.and_then(|service| service.spec_of(task.version));
        let monitor_ms = spec.map_or(0, |spec| spec.update.monitor_ms);
        task.record_process(seen.restarting, again, monitor_ms, at.time_ms);
        *details = reported;
        if seen.exit.is_some() || matches!(seen.state, State::Starting | State::Running) {
            self.note_launch(id);
        }
        if moves || has_changes {
            self.mark_dirty(Key::Task(id));
        }
        if again && !seen.state.is_end() {
            self.emit_task_restart(id, at);
        }
        if moves {
            self.emit_task_state(id, at);
        }
        if moves && seen.state == State::Running {
            self.mark_volumes_found(id);
        }
    }

    /// The leader can only mark workers down. A worker becomes ready by registering.
    pub(super) fn set_status(
        &mut self,
        term: Term,
        changes: &[(WorkerId, Epoch, Status)],
        at: EntryContext,
    ) -> CommandResult {
        if term != at.term {
            return CommandResult::Nothing;
        }
        for &(id, epoch, status) in changes {
            let worker = self.view.workers.get_mut(&id);
            let Some(worker) = worker.filter(|worker| worker.epoch == epoch) else {
                continue;
            };
            if status != Status::Down || worker.status == Status::Down {
                continue;
            }
            worker.status = Status::Down;
            worker.unreachable_ms = None;
            let message = format!("worker {} marked down: no heartbeats", worker.name);
            if let Some(details) = self.worker_details.get_mut(&id) {
                details.changed_ms = at.time_ms;
            }
            self.mark_dirty(Key::Worker(id));
            self.emit("node.down", id, message, at);
        }
        CommandResult::Nothing
    }

    pub(super) fn set_worker(
        &mut self,
        name: &str,
        availability: Option<Availability>,
        labels: &BTreeMap<String, Option<String>>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        check_labels(labels.iter().map(|(key, value)| (key, value.as_ref())))?;
        let worker = self.known_worker(name)?;
        let (id, mut worker) = (worker.id, worker.clone());
        for (key, value) in labels {
            match value {
                Some(value) => worker.labels.insert(key.clone(), value.clone()),
                None => worker.labels.remove(key),
            };
        }
        if worker.labels.len() > LABELS_MAX {
            let message = format!(
                "worker {name} would have more than {LABELS_MAX} labels: remove some first"
            );
            return refuse(Refusal::Invalid, message);
        }
        worker.availability = availability.unwrap_or(worker.availability);
        let Some(place) = self.view.workers.get_mut(&id) else {
            return Ok(CommandResult::Nothing); // Unreachable: found above.
        };
        let before = std::mem::replace(place, worker.clone());
        if before != worker {
            self.mark_dirty(Key::Worker(id));
        }
        if before.labels != worker.labels {
            let changed: Vec<&str> = labels.keys().map(String::as_str).collect();
            let message = format!("labels of worker {name} changed: {}", changed.join(", "));
            self.emit("node.labelled", id, message, at);
        }
        if before.availability != worker.availability {
            let (kind, text) = match worker.availability {
                Availability::Drain => (
                    "node.drained",
                    "is draining: its tasks move to other workers",
                ),
                Availability::Active => ("node.activated", "accepts tasks again"),
            };
            self.emit(kind, id, format!("worker {name} {text}"), at);
            if worker.availability == Availability::Active {
                self.rebalance_on_join(name, at);
            }
        }
        Ok(CommandResult::Nothing)
    }

    /// Unfinished tasks of the worker end with it and are marked lost, so they do not count as
    /// failures of their services.
    pub(super) fn remove_worker(
        &mut self,
        name: &str,
        force: bool,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let worker = self.known_worker(name)?;
        let (id, down) = (worker.id, worker.status == Status::Down);
        let all = self.view.tasks.values();
        let tasks = all.filter(|task| task.worker == Some(id) && !task.state.is_end());
        let is_alone = |task: &&Task| task.is_single_writer() || task.needs_lease;
        let count = tasks.clone().count();
        let alone = tasks.clone().filter(is_alone).count();
        if !force && !down && count > 0 {
            let message = format!(
                "worker {name} has {count} tasks: drain it first with `node drain {name}`; if its machine is dead, use `node rm --force {name}`"
            );
            return refuse(Refusal::Conflict, message);
        }
        if !force && alone > 0 {
            let message = format!(
                "worker {name} is down but may still run {alone} tasks with single-writer volumes or leases: use `node rm --force {name}` only \
                 if its machine is certainly dead"
            );
            return refuse(Refusal::Conflict, message);
        }
        if !force
            && at.feature_level >= base::feature_level::V0_2
            && let Some(service) = scheduler::standby::last_upload_copy(&self.view, id)
        {
            let message = format!(
                "worker {name} may have the last copy of an uploaded image of {}: let another \
                 worker copy it, push it again, or lose it with `node rm --force {name}`",
                service.current.spec.name
            );
            return refuse(Refusal::Conflict, message);
        }
        if !force {
            self.check_replicas_remain(id)?;
        }
        let tasks: Vec<TaskId> = tasks.map(|task| task.id).collect();
        for task in tasks {
            if let Some(task) = self.view.tasks.get_mut(&task) {
                task.lost_ms.get_or_insert(at.time_ms);
            }
            self.end_task(task, &format!("worker {name} was removed"), at);
        }
        self.record_removed(id, name, force, at);
        self.view.workers.remove(&id);
        self.worker_details.remove(&id);
        self.mark_dirty(Key::Worker(id));
        let suffix = match (force, count) {
            (false, _) => "",
            (true, 0) => " by force",
            (true, _) => " by force; its tasks may still run on its machine",
        };
        let message = format!("worker {name} removed{suffix}");
        self.emit("node.removed", id, message, at);
        Ok(CommandResult::Nothing)
    }

    /// Refuses the removal of a worker that a volume needs for its quorum.
    pub fn check_replicas_remain(&self, worker: WorkerId) -> Result<(), Refused> {
        let Some(volume) = self.view.volume_needing(worker) else {
            return Ok(());
        };
        let name = self.view.worker_name(worker);
        let message = format!(
            "volume {volume} has no quorum without its replica on {name}: start or add machines, \
             and wait until `volume ls` shows two other current replicas; if {name} is certainly \
             dead, use `node rm --force {name}`"
        );
        refuse(Refusal::Conflict, message)
    }

    /// Stores name and incarnation of a removed worker: volumes and events still refer to it.
    fn record_removed(&mut self, id: WorkerId, name: &str, by_force: bool, at: EntryContext) {
        let details = self.worker_details.get(&id);
        let incarnation = details.map(|details| details.incarnation);
        let removed = RemovedWorker {
            name: name.to_owned(),
            index: at.index,
            removed_ms: at.time_ms,
            incarnation: incarnation.unwrap_or_default(),
            by_force,
        };
        self.view.removed.insert(id, removed);
        self.mark_dirty(Key::Removed(id));
        if self.view.removed.len() <= REMOVED_MAX {
            return;
        }
        let volumes = self.view.volumes.values();
        let needed: BTreeSet<WorkerId> = volumes.filter_map(|volume| volume.worker).collect();
        let all = self.view.removed.iter();
        let free = all.filter(|(id, _)| !needed.contains(id));
        let oldest = free.min_by_key(|(_, removed)| removed.index);
        if let Some((&oldest, _)) = oldest {
            self.view.removed.remove(&oldest);
            self.mark_dirty(Key::Removed(oldest));
        }
    }

    pub(super) fn known_worker(&self, name: &str) -> Result<&Worker, Refused> {
        if let Some(worker) = self.worker(name) {
            return Ok(worker);
        }
        let name = name.escape_debug();
        let message = format!("there is no worker `{name}`: list them with `node ls`");
        refuse(Refusal::NotFound, message)
    }
}

/// Checks labels for a worker. A label without a value is to be removed.
pub(super) fn check_labels<'a>(
    labels: impl Iterator<Item = (&'a String, Option<&'a String>)>,
) -> Result<(), Refused> {
    let mut count = 0;
    for (key, value) in labels {
        count += 1;
        let value = value.map_or("", String::as_str);
        let spaces = key.contains(char::is_whitespace) || value.contains(char::is_whitespace);
        let long = key.len().max(value.len()) > LABEL_LEN_MAX;
        if key.is_empty() || key.contains('=') || key.contains('!') || spaces || long {
            let message = format!(
                "invalid label `{}`: keys and values must have at most {LABEL_LEN_MAX} bytes without spaces, and keys no = or !",
                key.chars().take(64).collect::<String>().escape_debug()
            );
            return refuse(Refusal::Invalid, message);
        }
    }
    if count > LABELS_MAX {
        let message = format!("too many labels ({count}): at most {LABELS_MAX}");
        return refuse(Refusal::Invalid, message);
    }
    Ok(())
}
