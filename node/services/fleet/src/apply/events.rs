//! Emits events, with names and reasons for people.

use crate::Fleet;
use base::records::{EntryContext, Event};
use base::types::{ServiceId, TaskId, WorkerId};
use scheduler::model::Task;
use service::State;
use worker_protocol::report::exit_reason;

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
    pub(super) fn emit(
        &mut self,
        kind: &str,
        about: impl Into<EventSubject>,
        message: String,
        at: EntryContext,
    ) {
        let about = about.into();
        let named = about.service.and_then(|id| self.view.services.get(&id));
        self.changes.emit(Event {
            service: about.service,
            service_name: named.map(|service| service.current.spec.name.clone()),
            task: about.task,
            worker: about.worker,
            ..Event::new(kind, message, at)
        });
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
            Some(worker) => format!(" on {}", self.view.worker_name(worker)),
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
        let place = self.view.worker_name(worker);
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
}
