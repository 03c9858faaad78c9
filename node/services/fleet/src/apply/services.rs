//! Commands about services.

use crate::command::PutCondition;
use crate::records::Key;
use crate::{Fleet, NAMES_MAX, SPEC_BYTES_MAX, ServiceDetails};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::{ServiceId, TaskId};
use scheduler::model::{Rollout, Service};
use service::Spec;
use service::check::REPLICAS_MAX;
use service::spec::{Mode, Rebalance};
use service::status::Phase;

impl Fleet {
    pub(super) fn create_service(
        &mut self,
        spec: &Spec,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        check(spec)?;
        self.check_ports(spec)?;
        self.check_new_name(&spec.name)?;
        self.check_ownership(spec, at)?;
        self.check_not_restoring(spec)?;
        self.check_volume_sizes(spec)?;
        self.check_replicated_volumes(spec, at)?;
        self.check_service_size(spec, at)?;

        let id = self.insert_service(spec, at);
        let message = format!("service {} created", spec.name);
        self.emit("service.created", id, message, at);
        self.service_done(id)
    }

    pub(super) fn check_new_name(&self, name: &str) -> Result<(), Refused> {
        if let Some(service) = self.service(name) {
            let message = if service.removing {
                format!(
                    "service {name} is being removed: the name is free again when its tasks have ended"
                )
            } else {
                format!("service {name} already exists: update it, or choose another name")
            };
            return refuse(Refusal::Conflict, message);
        }
        if self.view.services.len() >= NAMES_MAX {
            let message =
                format!("the cluster has {NAMES_MAX} services, the maximum: remove some first");
            return refuse(Refusal::Conflict, message);
        }
        Ok(())
    }

    /// Stores a new service. Its id is the index of the entry.
    pub(super) fn insert_service(&mut self, spec: &Spec, at: EntryContext) -> ServiceId {
        let id = ServiceId(at.index);
        let mut service = Service::new(id, spec.clone());
        service.reset_schedule(at.time_ms);
        if at.feature_level >= base::feature_level::V0_3 && !spec.host_paths().is_empty() {
            // The scheduler waits from this time on for the workers' reports of these paths.
            service.rollout.started_ms = at.time_ms;
        }
        self.view.services.insert(id, service);
        let details = ServiceDetails {
            created_ms: at.time_ms,
            updated_ms: at.time_ms,
            ..ServiceDetails::default()
        };
        self.service_details.insert(id, details);

        // Task ids start at 1.
        self.view.next_task = self.view.next_task.max(TaskId(1));
        self.mark_dirty(Key::Service(id));
        self.retain_spec(id);
        self.measure_service(id);
        id
    }

    pub(super) fn put_service(
        &mut self,
        spec: &Spec,
        condition: PutCondition,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let name = &spec.name;
        self.check_condition(name, condition)?;
        if self.service(name).is_none() {
            return self.create_service(spec, at);
        }
        let service = self.present_service(name)?;
        let id = service.id;
        if spec.schedule.is_some() != service.current.spec.schedule.is_some() {
            let message = format!(
                "service {name} cannot get or lose a schedule: remove the service and create it again"
            );
            return refuse(Refusal::Invalid, message);
        }
        if spec.mode != service.current.spec.mode {
            let message = format!(
                "the mode of service {name} (replicated or global) cannot be changed: remove the service and create it again"
            );
            return refuse(Refusal::Invalid, message);
        }
        check(spec)?;
        self.check_ports(spec)?;
        self.check_ownership(spec, at)?;
        self.check_not_restoring(spec)?;
        let spec = spec.clone().replacing(&service.current.spec);
        if spec != *service.current.spec {
            // A standby runs no ramps, and must accept what the primary has.
            if spec.update.ramp.is_some() && !self.view.is_suspended {
                check_ramp(service, &spec)?;
            }
            self.check_volume_sizes(&spec)?;
            self.check_replicated_volumes(&spec, at)?;
            self.check_service_size(&spec, at)?;
            self.set_spec(id, spec, "service.updated", at);
        }
        self.service_done(id)
    }

    /// Refuses ports that belong to another service. That may also be the version to which the
    /// other service would return if its rollout failed.
    fn check_ports(&self, spec: &Spec) -> Result<(), Refused> {
        // A standby gets services in any order. The primary has checked them.
        if spec.ports.is_empty() && spec.routes.is_empty() || self.view.is_suspended {
            return Ok(());
        }
        if let Some(balancer) = &self.balancer {
            super::traffic::check_health_port(balancer, spec)?;
        }
        let others = self.view.services.values();
        for other in others.filter(|other| !other.removing && other.current.spec.name != spec.name)
        {
            let unfinished = matches!(other.rollout.phase, Phase::Running | Phase::Paused);
            let previous = other.previous.as_ref().filter(|_| unfinished);
            for version in [&other.current].into_iter().chain(previous) {
                if let Some(why) = spec.route_conflict(&version.spec) {
                    let message = format!("conflict with service {}: {why}", version.spec.name);
                    return refuse(Refusal::Conflict, message);
                }
                if let Some(port) = spec.port_conflict(&version.spec) {
                    let name = &version.spec.name;
                    let message = format!(
                        "port {port} is used by service {name}: publish another port, or remove it from {name} first"
                    );
                    return refuse(Refusal::Conflict, message);
                }
            }
        }
        Ok(())
    }

    /// Refuses a write whose condition does not hold.
    pub(super) fn check_condition(
        &self,
        name: &str,
        condition: PutCondition,
    ) -> Result<(), Refused> {
        let current = self
            .service(name)
            .map(|service| (service.id, service.current.version));
        let message = match (condition, current) {
            (PutCondition::None, _)
            | (PutCondition::Absent, None)
            | (PutCondition::Exists, Some(_)) => return Ok(()),
            (PutCondition::Version { id, version }, Some(current)) if current == (id, version) => {
                return Ok(());
            }
            (PutCondition::Absent, Some((_, version))) => {
                format!("service {name} already exists, with version {version}")
            }
            (PutCondition::Exists | PutCondition::Version { .. }, None) => {
                format!("there is no service `{}`", name.escape_debug())
            }
            (PutCondition::Version { id, .. }, Some((other, _))) if other != id => format!(
                "service {name} was concurrently removed and recreated; read it again and retry"
            ),
            (PutCondition::Version { version: seen, .. }, Some((_, version))) => format!(
                "service {name} has version {version}, not {seen}: it was changed concurrently; read it again and retry"
            ),
        };
        refuse(Refusal::Precondition, message)
    }

    pub(super) fn scale_service(
        &mut self,
        name: &str,
        replicas: u32,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let service = self.present_service(name)?;
        let mut spec = Spec::clone(&service.current.spec);
        if spec.mode == Mode::Global {
            let message = format!(
                "service {name} is global and cannot be scaled: it has one task on each matching worker"
            );
            return refuse(Refusal::Invalid, message);
        }
        if spec.builtin.is_some() && replicas > 0 {
            let message =
                format!("service {name} is built in: the managers serve it, without tasks");
            return refuse(Refusal::Invalid, message);
        }
        if replicas > REPLICAS_MAX {
            let message = format!("too many replicas ({replicas}): at most {REPLICAS_MAX}");
            return refuse(Refusal::Invalid, message);
        }
        let id = service.id;
        if spec.replicas != replicas {
            let before = std::mem::replace(&mut spec.replicas, replicas);
            self.check_service_size(&spec, at)?;
            if at.feature_level >= base::feature_level::V0_2
                && let Some(details) = self.service_details.get_mut(&id)
            {
                details.replicas_before_stop = (replicas == 0).then_some(before);
            }
            self.set_spec(id, spec, "service.scaled", at);
        }
        self.service_done(id)
    }

    pub(super) fn roll_service_back(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let service = self.present_service(name)?;
        if let Some(target) = service.rollback_target() {
            self.check_ports(&target.spec)?;
            if at.feature_level >= base::feature_level::V0_3 {
                self.check_service_size(&target.spec, at)?;
            }
        } else {
            let reason = match service.rollout.phase {
                Phase::RollingBack => "is already rolling back to its previous version",
                Phase::RolledBack => "was already rolled back to its previous version",
                _ => "has no previous version to roll back to",
            };
            let message = format!("service {name} {reason}: to change it, update it");
            return refuse(Refusal::Conflict, message);
        }
        let id = service.id;
        self.roll_back(id, "requested by an operator", at);
        self.service_done(id)
    }

    pub(super) fn pause_service(
        &mut self,
        name: &str,
        paused: bool,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let service = self.present_service(name)?;
        let (id, rollout) = (service.id, service.rollout);
        let (phase, kind, word) = match (rollout.phase, paused) {
            (Phase::Running, true) => (Phase::Paused, "service.paused", "paused"),
            (Phase::Paused, false) => (Phase::Running, "service.resumed", "resumed"),
            (phase, _) => {
                let message = match (phase, paused) {
                    (Phase::Paused, _) => "the rollout is already paused",
                    (Phase::Running, _) => "the rollout is not paused",
                    (Phase::RollingBack, _) => "a rollback is in progress and cannot be paused",
                    _ => "no rollout is in progress",
                };
                return refuse(Refusal::Conflict, format!("service {name}: {message}"));
            }
        };
        // Whoever resumes a rollout knows about the failures so far: only new ones pause it again.
        let failures = if paused { rollout.failures } else { 0 };
        // A paused ramp has no new tasks, so its step begins again.
        let canary_since_ms = rollout.canary_since_ms.filter(|_| service.ramp().is_none());
        let rollout = Rollout {
            phase,
            failures,
            canary_since_ms,
            ..rollout
        };
        self.with_service(id, |service| service.set_rollout(rollout));
        let message = format!("rollout of service {name} {word} by an operator");
        self.emit(kind, id, message, at);
        self.service_done(id)
    }

    pub(super) fn rebalance_service(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let service = self.present_service(name)?;
        let id = service.id;
        if service.current.spec.mode == Mode::Global {
            let message = format!(
                "service {name} is global and cannot be rebalanced: it has one task on each matching worker"
            );
            return refuse(Refusal::Invalid, message);
        }
        self.start_rebalance(id, "requested by an operator", at);
        self.service_done(id)
    }

    /// Rebalances the services that ask for it when a worker joins or becomes available again.
    pub(super) fn rebalance_on_join(&mut self, worker: &str, at: EntryContext) {
        let wants = |service: &&Service| {
            let spec = &service.current.spec;
            spec.placement.rebalance == Rebalance::OnJoin && !service.removing
        };
        let services = self.view.services.values().filter(wants);
        let services: Vec<ServiceId> = services.map(|service| service.id).collect();
        for id in services {
            self.start_rebalance(id, &format!("worker {worker} is available"), at);
        }
    }

    fn start_rebalance(&mut self, id: ServiceId, why: &str, at: EntryContext) {
        let service = self.view.services.get(&id);
        if service.is_some_and(|service| !service.rebalancing) {
            self.with_service(id, |service| service.rebalancing = true);
            let name = self.service_name(id);
            let message = format!("rebalancing service {name}: {why}");
            self.emit("service.rebalancing", id, message, at);
        }
    }

    pub fn remove_service(
        &mut self,
        name: &str,
        condition: PutCondition,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        self.check_condition(name, condition)?;
        let Some(service) = self.service(name) else {
            return self.no_such_service(name);
        };
        let id = service.id;
        if !service.removing {
            self.remember_image(id, at);
            self.with_service(id, |service| service.removing = true);
            let message = format!("service {name} is being removed");
            self.emit("service.removing", id, message, at);
        }
        self.service_done(id)
    }

    /// Rolls back to the previous version, which must exist.
    pub(super) fn roll_back(&mut self, id: ServiceId, why: &str, at: EntryContext) {
        self.with_service(id, |service| service.roll_back(at.time_ms));
        self.specification_changed(id, at);
        let name = self.service_name(id);
        let message = format!("rolling back service {name} to the previous version: {why}");
        self.emit("service.rolled_back", id, message, at);
    }

    pub(super) fn set_spec(&mut self, id: ServiceId, spec: Spec, kind: &str, at: EntryContext) {
        let before = self.view.services.get(&id);
        let before = before.map(|service| service.current.template_version);
        self.with_service(id, |service| service.set_spec(spec, at.time_ms));
        self.specification_changed(id, at);
        let Some(service) = self.view.services.get(&id) else {
            return;
        };
        let (name, version) = (&service.current.spec.name, service.current.version);
        let message = match kind {
            "service.scaled" => format!(
                "service {name} scaled to {} replicas",
                service.current.spec.replicas
            ),
            "service.stopped" => format!("service {name} stopped"),
            "service.started" => format!("service {name} started"),
            _ if Some(service.current.template_version) != before => {
                format!("service {name} updated to version {version}: replacing its tasks")
            }
            _ => format!("service {name} updated to version {version}"),
        };
        self.emit(kind, id, message, at);
    }

    pub(super) fn with_service(&mut self, id: ServiceId, change: impl FnOnce(&mut Service)) {
        if let Some(service) = self.view.services.get_mut(&id) {
            change(service);
            self.mark_dirty(Key::Service(id));
        }
    }

    fn specification_changed(&mut self, id: ServiceId, at: EntryContext) {
        self.with_service(id, |service| service.reset_schedule(at.time_ms));
        if let Some(details) = self.service_details.get_mut(&id) {
            details.updated_ms = at.time_ms;
        }
        self.retain_spec(id);
        self.gc_specs(id);
        self.measure_service(id);
    }

    /// The service, if it can be changed.
    pub(super) fn present_service(&self, name: &str) -> Result<&Service, Refused> {
        match self.service(name) {
            Some(service) if service.removing => refuse(
                Refusal::Conflict,
                format!("service {name} is being removed"),
            ),
            Some(service) if service.current.spec.one_off.is_some() => refuse(
                Refusal::Conflict,
                format!(
                    "{name} is a one-off run: it can only be stopped, with `service rm {name}`"
                ),
            ),
            Some(service) => Ok(service),
            None => self.no_such_service(name),
        }
    }

    pub(super) fn service_done(&self, id: ServiceId) -> Result<CommandResult, Refused> {
        let service = self.view.services.get(&id);
        let version = service.map_or(0, |service| service.current.version);
        Ok(CommandResult::Service { id, version })
    }

    fn no_such_service<T>(&self, name: &str) -> Result<T, Refused> {
        let suggestion = self.suggest_service(name);
        let suggestion = suggestion.unwrap_or_else(|| "list them with `service ls`".to_owned());
        let message = format!(
            "there is no service `{}`; {suggestion}",
            name.escape_debug()
        );
        refuse(Refusal::NotFound, message)
    }
}

/// Refuses an update whose ramp could not divide the calls.
fn check_ramp(service: &Service, spec: &Spec) -> Result<(), Refused> {
    let mut next = service.clone();
    next.set_spec(spec.clone(), 0);
    let Some(old) = next.ramp().and(next.previous.as_ref()) else {
        return Ok(());
    };
    let (name, known) = (&spec.name, old.spec.port_targets());
    let mut targets = spec.port_targets().into_iter();
    if let Some(target) = targets.find(|target| !known.contains(target)) {
        let message = format!(
            "the old tasks of service {name} do not have the port {target}, so a ramp cannot split its traffic: make this update without `update.ramp` (`--ramp off`)"
        );
        return refuse(Refusal::Conflict, message);
    }
    let is_same_rollout = next.current.template_version == service.current.template_version;
    if is_same_rollout && service.current.spec.update.ramp.is_none() {
        let message = format!(
            "the rollout of service {name} started without a ramp: add the ramp after it completes, or with the next version"
        );
        return refuse(Refusal::Conflict, message);
    }
    Ok(())
}

/// Checks a specification that a client has written.
fn check(spec: &Spec) -> Result<(), Refused> {
    if spec.one_off.is_some() {
        let message = "only the cluster sets `one_off`: remove it, or use `seaworthy run`";
        return refuse(Refusal::Invalid, message);
    }
    check_fields(spec)
}

pub(super) fn check_fields(spec: &Spec) -> Result<(), Refused> {
    if let Err(faults) = spec.check() {
        let message = format!("invalid specification: {}", faults.join("; "));
        return refuse(Refusal::Invalid, message);
    }
    let mut counted = ByteCounter(0);
    let written = serde_json::to_writer(&mut counted, spec);
    let bytes = written.map_or(usize::MAX, |()| counted.0);
    if bytes > SPEC_BYTES_MAX {
        let message = format!(
            "the specification has {bytes} bytes as JSON, more than {SPEC_BYTES_MAX}: shorten its environment or labels"
        );
        return refuse(Refusal::Invalid, message);
    }
    Ok(())
}

/// Counts the bytes that are written and drops them.
struct ByteCounter(usize);

impl std::io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
