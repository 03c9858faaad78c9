//! Emits events, with names and reasons for people, and writes the audit log.

use super::EntryContext;
use crate::audit::{AuditEntry, is_audited};
use crate::command::CommandResult;
use crate::records::Key;
use crate::report::exit_reason;
use crate::{EVENTS_MAX, Event, Fleet};
use base::types::{ServiceId, TaskId, WorkerId};
use scheduler::model::Task;
use service::State;

/// The subjects of an event.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EventSubject {
    service: Option<ServiceId>,
    task: Option<TaskId>,
    worker: Option<WorkerId>,
}

impl From<ServiceId> for EventSubject {
    fn from(service: ServiceId) -> Self {
        EventSubject {
            service: Some(service),
            ..EventSubject::default()
        }
    }
}

impl From<WorkerId> for EventSubject {
    fn from(worker: WorkerId) -> Self {
        EventSubject {
            worker: Some(worker),
            ..EventSubject::default()
        }
    }
}

impl From<&Task> for EventSubject {
    fn from(task: &Task) -> Self {
        EventSubject {
            service: Some(task.service),
            task: Some(task.id),
            worker: task.worker,
        }
    }
}

impl Fleet {
    /// Emits an event. Beyond `EVENTS_MAX`, the oldest are dropped.
    pub(super) fn emit(
        &mut self,
        kind: &str,
        about: impl Into<EventSubject>,
        message: String,
        at: EntryContext,
    ) {
        let EventSubject {
            service,
            task,
            worker,
        } = about.into();
        let named = service.and_then(|id| self.view.services.get(&id));
        let event = Event {
            time_ms: at.time_ms,
            kind: kind.to_owned(),
            service,
            service_name: named.map(|service| service.current.spec.name.clone()),
            task,
            worker,
            user: None,
            message,
        };
        let newest = self.events.last_key_value().map(|(key, _)| *key);
        let number = match newest {
            Some((index, number)) if index == at.index => number + 1,
            _ => 0,
        };
        if is_audited(kind) {
            self.add_to_audit((at.index, number), event.clone());
        }
        self.events.insert((at.index, number), event);
        self.mark_dirty(Key::Event(at.index, number));
        while self.events.len() > EVENTS_MAX {
            let Some(&(index, number)) = self.events.keys().next() else {
                break;
            };
            self.events.remove(&(index, number));
            self.mark_dirty(Key::Event(index, number));
        }
    }

    /// Adds entries to the audit log only: every reader may see the events.
    pub(super) fn record_audit(
        &mut self,
        entries: &[AuditEntry],
        at: EntryContext,
    ) -> CommandResult {
        for (number, entry) in (0..).zip(entries) {
            let event = Event {
                time_ms: entry.time_ms,
                kind: entry.kind.clone(),
                service: None,
                service_name: None,
                task: None,
                worker: None,
                user: entry.user.clone(),
                message: entry.message.clone(),
            };
            self.add_to_audit((at.index, number), event);
        }
        CommandResult::Nothing
    }

    /// Beyond the limit of its part of the audit log, the oldest entry is dropped.
    fn add_to_audit(&mut self, (index, number): (u64, u32), event: Event) {
        let (part, len_max) = self.audit.part_mut(&event.kind);
        part.insert((index, number), event);
        let oldest = part.first_key_value().map(|(key, _)| *key);
        if let Some(oldest) = oldest.filter(|_| part.len() > len_max) {
            part.remove(&oldest);
            self.mark_dirty(Key::Audit(oldest.0, oldest.1));
        }
        self.mark_dirty(Key::Audit(index, number));
    }

    /// Emits an event about a task: the message is the task's name followed by `text`.
    pub(super) fn emit_task(&mut self, kind: &str, id: TaskId, text: &str, at: EntryContext) {
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        let (about, message) = (EventSubject::from(task), self.task_name(task) + " " + text);
        self.emit(kind, about, message, at);
    }

    /// Emits the event for a task's current state.
    pub(super) fn emit_task_state(&mut self, id: TaskId, at: EntryContext) {
        let Some(task) = self.view.tasks.get(&id) else {
            return;
        };
        let place = match task.worker {
            Some(worker) => format!(" on {}", self.worker_name(worker)),
            None => String::new(),
        };
        let (state, kind) = (task.state, format!("task.{}", task.state));
        let mut message = format!("{state}{place}");
        if let Some(details) = self.task_details.get(&id) {
            let exit = details
                .exit
                .filter(|_| state.is_end() || state == State::Stopping);
            let why = exit_reason(exit, &details.message);
            if !why.is_empty() {
                message += &format!(": {why}");
            }
        }
        self.emit_task(&kind, id, &message, at);
    }

    /// Emits the event for a task that its worker restarted.
    pub(super) fn emit_task_restart(&mut self, id: TaskId, at: EntryContext) {
        let (task, details) = (self.view.tasks.get(&id), self.task_details.get(&id));
        let (Some(worker), Some(details)) = (task.and_then(|task| task.worker), details) else {
            return;
        };
        let place = self.worker_name(worker);
        let mut message = format!("restarted on {place}, attempt {}", details.attempts);
        if let Some(exit) = details.exit {
            message += &format!("; the previous attempt {}", exit.describe());
        }
        self.emit_task("task.restarted", id, &message, at);
    }

    /// `web.3 (task 12)`.
    fn task_name(&self, task: &Task) -> String {
        let service = self.service_name(task.service);
        format!("{service}.{} (task {})", task.slot, task.id)
    }

    /// The name of a service, or its id if it no longer exists.
    pub(super) fn service_name(&self, id: ServiceId) -> String {
        let service = self.view.services.get(&id);
        service.map_or_else(
            || format!("service-{id}"),
            |service| service.current.spec.name.clone(),
        )
    }

    /// The name of a worker, also of a removed one.
    pub(super) fn worker_name(&self, id: WorkerId) -> String {
        self.view.worker_name(id)
    }
}
