//! The limits of the fleet that all stacks share.
//!
//! **A stack may hold as much as stays free.** So one stack gets at most half, two get a third
//! each, and a newcomer always finds room (the dynamic threshold of Choudhury and Hahne, 1998).
//! What has no stack belongs to the admin, and may fill the limit. An admin's quota replaces the
//! share of a stack.
//!
//! Only growth is refused. A stack that is over its share keeps running, and can always shrink.

use crate::Fleet;
use crate::consumers::rollout_specs;
use crate::records::Key;
use base::error::Refusal;
use base::feature_level;
use base::records::{CommandResult, EntryContext, Event, Refused, refuse};
use scheduler::model::Volume;
use service::Spec;
use service::share::{Resource, Usage};
use service::spec::Mount;
use std::collections::{BTreeMap, BTreeSet};

/// The limit for services with the smallest budget that the configuration allows.
const SERVICE_BYTES_MIN: u64 = 16 << 20;

/// How much each stack holds of one resource. The key `None` stands for objects without a stack.
pub struct Holdings<'a> {
    resource: Resource,
    amounts: BTreeMap<Option<&'a str>, u64>,
    fleet: &'a Fleet,
}

impl<'a> Holdings<'a> {
    pub fn usage(&self, stack: Option<&str>) -> Usage {
        let used = self.amounts.get(&stack).copied().unwrap_or(0);
        let others = self.amounts.values().sum::<u64>() - used;
        self.usage_beside(stack, used, others)
    }

    fn usage_beside(&self, stack: Option<&str>, used: u64, others: u64) -> Usage {
        let quota = stack.and_then(|stack| self.fleet.quota(stack, self.resource));
        let limit = self.fleet.limit(self.resource);
        let usage = self.resource.usage(limit, used, others, stack.is_some());
        usage.with_quota(quota, others)
    }

    /// The stacks that hold anything, with their usage.
    pub fn stacks(&self) -> impl Iterator<Item = (&'a str, Usage)> {
        let total: u64 = self.amounts.values().sum();
        self.amounts.iter().filter_map(move |(stack, used)| {
            Some(((*stack)?, self.usage_beside(*stack, *used, total - used)))
        })
    }
}

impl Fleet {
    /// Visits all objects that count for `resource`.
    pub fn holdings(&self, resource: Resource) -> Holdings<'_> {
        let mut amounts = BTreeMap::new();
        let mut add = |stack, amount: u64| *amounts.entry(stack).or_default() += amount;
        let services = self.view.services.values();
        let volumes = self.view.volumes.values();

        match resource {
            Resource::Services => {
                services.for_each(|service| add(service.current.spec.stack.as_deref(), 1));
            }
            Resource::ServiceMemory => {
                for service in services {
                    let stack = service.current.spec.stack.as_deref();
                    add(stack, self.bytes_of(service));
                }
            }
            Resource::Ports => {
                for service in services {
                    let ports = rollout_specs(service).map(port_count).fold(0, u64::max);
                    add(service.current.spec.stack.as_deref(), ports);
                }
            }
            Resource::ReservedMemory | Resource::ReservedMillicpus => {
                for service in services {
                    let amounts = rollout_specs(service).map(|it| self.reserved(resource, it));
                    let stack = service.current.spec.stack.as_deref();
                    add(stack, amounts.fold(0, u64::max));
                }
            }
            Resource::Volumes => {
                volumes.for_each(|volume| add(volume.stack.as_deref(), 1));
                // Tasks create their volumes when they are placed, which cannot be refused.
                for spec in services.map(|service| &service.current.spec) {
                    add(spec.stack.as_deref(), self.missing_volumes(spec));
                }
            }
            Resource::Transfers => {
                let moving = volumes.filter(|volume| volume.transfer.is_some());
                moving.for_each(|volume| add(volume.stack.as_deref(), 1));
            }
            Resource::SeededFiles => {
                for (name, manifest) in &self.seeds {
                    let volume = self.view.volumes.get(name);
                    let stack = volume.and_then(|volume| volume.stack.as_deref());
                    add(stack, manifest.len() as u64);
                }
            }
            Resource::Secrets => {
                let secrets = self.secrets.values();
                secrets.for_each(|secret| add(secret.stack.as_deref(), 1));
            }
            Resource::ReleaseHistory => {
                for (name, stack) in &self.stacks {
                    add(Some(name.as_str()), stack.sizes.values().sum());
                }
            }
            // The fleet has none of these.
            Resource::Partitions
            | Resource::VolumeBytes
            | Resource::TopicBytes
            | Resource::KeyBytes => {}
        }
        Holdings {
            resource,
            amounts,
            fleet: self,
        }
    }

    /// For the whole cluster. Services may take half as much memory as the clients of a manager.
    pub fn limit(&self, resource: Resource) -> u64 {
        match (resource, self.memory_budget) {
            (Resource::ServiceMemory, Some(budget)) => {
                (budget / 2).clamp(SERVICE_BYTES_MIN, resource.limit())
            }
            (Resource::ReservedMemory | Resource::ReservedMillicpus, _) => {
                let workers = self.view.workers.values();
                let capacities = workers.map(|worker| resource.amount_in(worker.capacity));
                capacities
                    .fold(0, u64::saturating_add)
                    .min(resource.limit())
            }
            _ => resource.limit(),
        }
    }

    /// What all tasks of `spec` reserve of `resource`.
    fn reserved(&self, resource: Resource, spec: &Spec) -> u64 {
        let each = resource.amount_in(spec.resources.reservations);
        each.saturating_mul(self.tasks_of(spec))
            .min(resource.limit())
    }

    /// How many more ports the service would have with `spec`.
    pub(crate) fn added_ports(&self, spec: &Spec) -> u64 {
        let old = self.service(&spec.name).into_iter().flat_map(rollout_specs);
        port_count(spec).saturating_sub(old.map(port_count).fold(0, u64::max))
    }

    /// How much more of `resource` the service would reserve with `spec`.
    pub(crate) fn added_reservation(&self, resource: Resource, spec: &Spec) -> u64 {
        let old = self.service(&spec.name).into_iter().flat_map(rollout_specs);
        let before = old
            .map(|old| self.reserved(resource, old))
            .fold(0, u64::max);
        self.reserved(resource, spec).saturating_sub(before)
    }

    pub fn quota(&self, stack: &str, resource: Resource) -> Option<u64> {
        self.quotas.get(stack)?.get(&resource).copied()
    }

    /// Sets the quotas in `changes`, and removes those that are `None` there. They do not depend
    /// on the stack's existence: its key could otherwise shed them with `stack rm`.
    pub(crate) fn set_quotas(
        &mut self,
        stack: &str,
        changes: &BTreeMap<Resource, Option<u64>>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        service::check::name("stack", stack).or_else(|why| refuse(Refusal::Invalid, why))?;
        let mut quotas = self.quotas.get(stack).cloned().unwrap_or_default();
        if quotas.is_empty() && self.quotas.len() >= crate::NAMES_MAX {
            let message = format!("{} stacks have quotas: remove some", crate::NAMES_MAX);
            return refuse(Refusal::Conflict, message);
        }
        for (resource, quota) in changes {
            match quota {
                Some(quota) => quotas.insert(*resource, *quota),
                None => quotas.remove(resource),
            };
        }

        let amounts = quotas
            .iter()
            .map(|(resource, quota)| resource.describe(*quota));
        let message = match Vec::from_iter(amounts).join(", ") {
            amounts if amounts.is_empty() => format!("stack {stack} has no quotas"),
            amounts => format!("stack {stack} may have {amounts}"),
        };
        self.changes.emit(Event::new("stack.quotas", message, at));
        self.changes.mark(Key::Quotas(stack.to_owned()));
        if quotas.is_empty() {
            self.quotas.remove(stack);
        } else {
            self.quotas.insert(stack.to_owned(), quotas);
        }

        if changes.contains_key(&Resource::VolumeBytes) {
            for worker in Vec::from_iter(self.view.storage.keys().copied()) {
                self.assignments_changed(worker, at);
            }
        }
        Ok(CommandResult::Nothing)
    }

    /// The built-in service whose keys or topics begin with `prefix`.
    pub fn builtin_service(&self, prefix: &str) -> Option<&Spec> {
        let mut parts = prefix.split(['/', '.']).skip(1);
        let stack = parts.next()?;
        let name = parts.next()?;
        let spec = &*self.service(&format!("{stack}-{name}"))?.current.spec;
        (spec.builtin_prefix()? == prefix).then_some(spec)
    }

    /// Refuses `added` more of `resource` if that would exceed the share of `stack`.
    pub fn check_share(
        &self,
        resource: Resource,
        stack: Option<&str>,
        added: u64,
        at: EntryContext,
    ) -> Result<(), Refused> {
        // A standby must accept what the primary has.
        let has_shares = at.feature_level >= feature_level::V0_3 && !self.view.is_suspended;
        let Some(stack) = stack.filter(|_| has_shares && added > 0) else {
            return Ok(());
        };

        let usage = self.holdings(resource).usage(Some(stack));
        let checked = usage.check(stack, added);
        checked.or_else(|message| refuse(Refusal::Conflict, message))
    }

    /// Refuses a new or changed service whose ports or volumes exceed the share of its stack.
    pub(crate) fn check_service_shares(
        &self,
        spec: &Spec,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let stack = spec.stack.as_deref();
        let old = self.service(&spec.name).map(|old| &*old.current.spec);
        self.check_share(Resource::Services, stack, old.is_none().into(), at)?;

        self.check_share(Resource::Ports, stack, self.added_ports(spec), at)?;

        // Without a quota, these limit only the stack's own key: see `claims`.
        for resource in Resource::OF_WORKERS {
            if stack.is_some_and(|stack| self.quota(stack, resource).is_some()) {
                self.check_share(resource, stack, self.added_reservation(resource, spec), at)?;
            }
        }

        let before = old.map_or(0, |old| self.missing_volumes(old));
        let volumes = self.missing_volumes(spec).saturating_sub(before);
        self.check_share(Resource::Volumes, stack, volumes, at)
    }

    /// Refuses to store `volume`, which is new, unless a service has already been charged for it.
    pub(crate) fn check_volume_share(
        &self,
        volume: &Volume,
        at: EntryContext,
    ) -> Result<(), Refused> {
        let is_charged = self
            .volume_users(&volume.name)
            .any(|(service, mount)| self.missing_of_mount(&service.current.spec, mount) > 0);
        let added = u64::from(!is_charged);
        self.check_share(Resource::Volumes, volume.stack.as_deref(), added, at)
    }

    /// The number of volumes that the tasks of `spec` have yet to create.
    fn missing_volumes(&self, spec: &Spec) -> u64 {
        let mounts = spec.volumes.iter();
        mounts.map(|mount| self.missing_of_mount(spec, mount)).sum()
    }

    fn missing_of_mount(&self, spec: &Spec, mount: &Mount) -> u64 {
        let volumes = &self.view.volumes;
        if !mount.per_replica {
            return u64::from(!volumes.contains_key(&mount.volume));
        }
        let slots = format!("{}-0", mount.volume)..format!("{}-:", mount.volume);
        let existing = volumes.range(slots);
        let existing = existing.filter(|(name, _)| spec.uses_volume(name, spec.replicas));
        self.tasks_of(spec).saturating_sub(existing.count() as u64)
    }
}

fn port_count(spec: &Spec) -> u64 {
    let published = spec.ports.iter().map(|port| port.host);
    let routed = spec.routes.iter().map(service::routes::Route::port);
    BTreeSet::from_iter(published.chain(routed)).len() as u64
}
