//! Preparations: the scheduler's requests, and the results that workers report.

use super::workers::MESSAGE_CHARS_MAX;
use crate::Fleet;
use crate::records::Key;
use base::records::EntryContext;
use base::types::{ServiceId, WorkerId};
use scheduler::Change;
use scheduler::model::PreparationKey;
use service::status::Readiness;
use worker_protocol::preparation::PreparationReport;

impl Fleet {
    /// Applies a change of the preparations of a service. `key` is the one that it adds or deletes.
    pub(super) fn change_preparations(
        &mut self,
        change: &Change,
        id: ServiceId,
        key: Option<PreparationKey>,
        at: EntryContext,
    ) {
        if !self.view.services.contains_key(&id) {
            return;
        }
        self.view.apply(change, at.time_ms);
        self.mark_dirty(Key::Service(id));
        let Some(key) = key else { return };
        self.emit_preparation(id, key, at);
        if let Some(worker) = key.worker {
            self.assignments_changed(worker, at);
        }
    }

    pub(super) fn apply_preparation_report(
        &mut self,
        worker: WorkerId,
        report: &PreparationReport,
        at: EntryContext,
    ) {
        let id = report.id;
        let key = PreparationKey {
            version: id.version,
            slot: id.slot,
            worker: Some(worker),
        };
        let mut readiness = report.readiness.clone();
        if let Readiness::Failed(error) | Readiness::Rejected(error) = &mut readiness {
            *error = error.chars().take(MESSAGE_CHARS_MAX).collect();
        }
        let service = self.view.services.get(&id.service);
        let position = service.and_then(|service| {
            service.preparations.iter().position(|known| {
                known.key == key
                    && known.requested_ms == id.requested_ms
                    && known.readiness != readiness
            })
        });
        let Some(position) = position else { return };
        if readiness != Readiness::Ready {
            // These reports have no order. If this one is outdated, the worker must correct it.
            self.assignments_changed(worker, at);
        }
        self.with_service(id.service, |service| {
            service.preparations[position].readiness = readiness
        });
        self.emit_preparation(id.service, key, at);
    }

    /// Sends the new version of a secret to the workers whose preparations may be waiting for it.
    pub(super) fn resend_preparations(&mut self, secret: &str, at: EntryContext) {
        let mut workers: Vec<WorkerId> = Vec::new();
        for service in self.view.services.values() {
            for known in &service.preparations {
                let spec = service.spec_of(known.key.version);
                if spec.is_some_and(|spec| spec.secret_names().any(|name| name == secret)) {
                    workers.extend(known.key.worker);
                }
            }
        }
        for worker in workers {
            self.assignments_changed(worker, at);
        }
    }

    /// Wakes the workers that are waiting for an image with a digest. A worker that has joined,
    /// returned or changed its address may be their only source.
    pub(super) fn resend_image_sources(&mut self, at: EntryContext) {
        let mut workers: Vec<WorkerId> = Vec::new();
        for service in self.view.services.values() {
            let mut images = service
                .versions()
                .filter_map(|known| known.spec.image.as_deref());
            if !images.any(|image| image.contains('@')) {
                continue;
            }
            for known in &service.preparations {
                workers.extend(
                    known
                        .key
                        .worker
                        .filter(|_| known.readiness != Readiness::Ready),
                );
            }
            for task in self.view.tasks.of_service(service.id) {
                workers.extend(task.worker.filter(|_| task.is_live() && !task.has_run()));
            }
        }
        for worker in workers {
            self.assignments_changed(worker, at);
        }
    }

    /// Emits an event if the replacement of a task has failed.
    fn emit_preparation(&mut self, id: ServiceId, key: PreparationKey, at: EntryContext) {
        let service = self.view.services.get(&id);
        let known = service.and_then(|service| service.preparation(key));
        if let (Some(known), Some(slot)) = (known, key.slot)
            && known.readiness.error().is_some()
        {
            let (name, text) = (self.service_name(id), known.describe(&self.view));
            let message = format!("{name}.{slot} keeps running: its replacement {text}");
            self.emit("service.rollout.blocked", id, message, at);
        }
    }
}
