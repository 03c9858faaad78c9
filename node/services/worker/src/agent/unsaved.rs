//! What the worker does while it cannot write its state, as on a full or read-only disk.
//!
//! It still registers, reports, stops tasks and deletes their files. So managers can move the tasks
//! that it cannot start, and an owner can free the disk by removing a service.
//!
//! After a crash, the worker resumes from its last save, and may find a task whose end it has
//! reported. That is safe:
//! - Managers do not acknowledge unsaved reports, so their numbers may be used again.
//! - A task with a lease starts only after the worker has the current assignments, which stop it.
//! - A replicated volume fences its former writer.
//! - A local volume does not leave the worker while the end of a task is unsaved.
//! - Any other task runs until the assignments arrive, like a task of a worker that was down.

use super::Agent;
use crate::core::types::Effect;
use crate::task::types as task_types;
use std::sync::Arc;

impl Agent {
    /// Holds an effect back until the newest save is durable. An older registration that still
    /// waits, or an older report of the same task, is outdated and removed. So the number of
    /// waiting effects is bounded, however long the disk fails.
    pub(super) fn hold(&mut self, effect: Effect) {
        let replaces = |held: &Effect| match (held, &effect) {
            (Effect::Register(_), Effect::Register(_)) => true,
            (Effect::Report(older), Effect::Report(newer)) => older.task == newer.task,
            _ => false,
        };
        self.held.retain(|(_, held)| !replaces(held));
        self.held.push_back((self.wanted, effect));
    }

    /// If the last save has failed, carries out the held effects that can do without it.
    pub(super) fn continue_without_disk(&mut self) {
        if self.unsaved.is_none() {
            return;
        }

        for (needs, effect) in std::mem::take(&mut self.held) {
            match effect {
                Effect::Register(mut registration) => {
                    // The core adds all reports again after the registration.
                    self.held
                        .retain(|(_, held)| !matches!(held, Effect::Report(_)));
                    self.unsaved_report = 0;
                    registration.newest_report = self.durable_report;
                    self.carry_out(Effect::Register(registration));
                }
                Effect::Remove(_) => self.carry_out(effect),
                Effect::Task(id, task_types::Effect::Start { attempt, .. }) => {
                    // A task that must stop waits for the result of its start.
                    match self.worker.task(id).filter(|task| task.is_beyond_signals()) {
                        Some(task) => {
                            let assignment = Arc::new(task.assignment().clone());
                            self.start(assignment, attempt, Err("its worker's disk has failed"));
                        }
                        None => self.held.push_back((needs, effect)),
                    }
                }
                effect => self.held.push_back((needs, effect)),
            }
        }

        let sent = self.unsaved_report;
        for (_, effect) in &self.held {
            if let Effect::Report(report) = effect
                && report.number > sent
            {
                self.unsaved_report = self.unsaved_report.max(report.number);
                self.context.outbox.report_unsaved(report.clone());
            }
        }
    }

    /// Whether managers may know of a task's end that a crash would undo.
    pub(super) fn has_unsaved_end(&self) -> bool {
        let is_end = |effect: &Effect| match effect {
            Effect::Report(report) => report.observation.state.is_end(),
            _ => false,
        };
        self.unsaved.is_some()
            && (!self.connection.registered || self.held.iter().any(|(_, held)| is_end(held)))
    }
}
