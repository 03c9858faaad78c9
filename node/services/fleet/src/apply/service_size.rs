//! Limits the memory that all services together take on each manager.
//!
//! A limit for each service would not do: services times replicas times mounts is far more than a
//! machine has. The sizes are estimates, and the same on all replicas.

use crate::Fleet;
use base::error::Refusal;
use base::json_text::{ITEM_BYTES, count_items};
use base::records::{EntryContext, Refused, refuse};
use base::types::ServiceId;
use scheduler::model::Service;
use service::check::REPLICAS_MAX;
use service::share::Resource;
use service::spec::{Mode, Spec};

/// Memory of a task without its mounts and secrets, bytes.
const TASK_BYTES: usize = 1_536;
/// Memory of a mount or a secret's name besides its text, bytes.
const MOUNT_BYTES: usize = 96;

impl Fleet {
    /// Refuses a new or changed service that would exceed a limit, unless it does not grow.
    pub(super) fn check_service_size(&self, spec: &Spec, at: EntryContext) -> Result<(), Refused> {
        // A standby must accept what the primary has.
        if self.view.is_suspended {
            return Ok(());
        }
        self.check_service_shares(spec, at)?;

        let own = self.service(&spec.name);
        let before = own.map_or(0, |service| self.bytes_of(service));
        let size = own.and_then(|service| self.service_details.get(&service.id));
        let size = size.map(|details| details.size).unwrap_or_default();
        let is_new = own.is_none_or(|service| service.current.spec.needs_rollout(spec));
        let replaced = own.filter(|_| !is_new);
        let replaced = replaced.map_or(0, |service| spec_bytes(&service.current.spec));
        let specs = (size.specs_bytes + spec_bytes(spec)).saturating_sub(replaced);
        let after = specs + self.tasks_of(spec) * size.task_bytes.max(task_bytes(spec));
        if after <= before {
            return Ok(());
        }

        // Each update adds a kept specification. A stack over its share must be able to make one.
        let tasks_before = own.map_or(0, |service| self.tasks_of(&service.current.spec));
        let is_smaller = self.tasks_of(spec) <= tasks_before
            && task_bytes(spec) <= size.task_bytes
            && own.is_some_and(|service| spec_bytes(spec) <= spec_bytes(&service.current.spec));
        if !is_smaller {
            let stack = spec.stack.as_deref();
            self.check_share(Resource::ServiceMemory, stack, after - before, at)?;
        }

        let all = self
            .view
            .services
            .values()
            .map(|service| self.bytes_of(service));
        let total = all.sum::<u64>() - before + after;
        let limit = self.limit(Resource::ServiceMemory);
        // If a smaller manager has lowered the limit, what runs must still be able to change.
        if total <= limit || is_smaller && total <= Resource::ServiceMemory.limit() {
            return Ok(());
        }
        let remedy = if limit < Resource::ServiceMemory.limit() {
            "remove services, or give the smallest manager more memory"
        } else {
            "or remove services"
        };
        let message = format!(
            "service {} would take {} KiB on each manager, and all services {} MiB, more than {}: use fewer replicas, volumes or secrets, {remedy}",
            spec.name,
            after >> 10,
            total.div_ceil(1 << 20),
            limit >> 20
        );
        refuse(Refusal::Conflict, message)
    }

    /// Measures a service after its specifications have changed.
    pub(super) fn measure_service(&mut self, id: ServiceId) {
        let Some(service) = self.view.services.get(&id) else {
            return;
        };
        // A rollback gives the tasks the mounts of the previous version.
        let both = || service.versions().map(|version| &version.spec);
        let kept = self.specs.range((id, 0)..=(id, u64::MAX));
        let specs = kept.map(|(_, spec)| spec).chain(both());
        let size = crate::ServiceSize {
            specs_bytes: specs.map(|spec| spec_bytes(spec)).sum(),
            task_bytes: both().map(|spec| task_bytes(spec)).fold(0, u64::max),
        };
        if let Some(details) = self.service_details.get_mut(&id) {
            details.size = size;
        }
    }

    pub(crate) fn bytes_of(&self, service: &Service) -> u64 {
        let details = self.service_details.get(&service.id);
        let size = details.map(|details| details.size).unwrap_or_default();
        size.specs_bytes + self.tasks_of(&service.current.spec) * size.task_bytes
    }

    pub(crate) fn tasks_of(&self, spec: &Spec) -> u64 {
        match spec.mode {
            Mode::Global => self.view.workers.len() as u64,
            Mode::Replicated => spec.replicas.min(REPLICAS_MAX).into(),
        }
    }
}

fn spec_bytes(spec: &Spec) -> u64 {
    let json = serde_json::to_vec(spec).unwrap_or_default();
    (json.len() + count_items(&json) * ITEM_BYTES / 2) as u64
}

/// Each task has a copy of the mounts and of the names of the secrets.
fn task_bytes(spec: &Spec) -> u64 {
    let volumes = spec.volumes.iter();
    let volumes = volumes.map(|mount| {
        let paths = mount.subpath.iter().chain(&mount.worker_path);
        mount.volume.len() + mount.target.len() + paths.map(String::len).sum::<usize>()
    });
    let texts = volumes.chain(spec.secret_names().map(String::len));
    (TASK_BYTES + texts.map(|text| text + MOUNT_BYTES).sum::<usize>()) as u64
}
