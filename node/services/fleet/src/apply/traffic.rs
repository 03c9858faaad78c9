//! Commands about calls: admitted shares, verdicts on ramps, degradation levels, feature switches.

use super::events::EventSubject;
use crate::Fleet;
use crate::records::Key;
use crate::switches::{SWITCHES_MAX, Switches};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::ServiceId;
use scheduler::model::Service;
use scheduler::ramp::{Hold, RampKind};
use service::class::Class;
use service::policy::DegradationLevel;
use service::spec::OnFailure;
use service::status::{AdmittedShare, Phase};
use std::sync::Arc;
use worker_protocol::balancer::Balancer;

impl Fleet {
    pub(super) fn admit_calls(
        &mut self,
        name: &str,
        percent: u32,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if percent > 100 {
            let message = format!("the share is {percent} percent: it must be 0 to 100");
            return refuse(Refusal::Invalid, message);
        }
        let service = self.present_service(name)?;
        if percent < 100 && !service.current.spec.is_reachable() {
            let message = format!("service {name} has no port, so no proxy forwards traffic to it");
            return refuse(Refusal::Conflict, message);
        }
        let (id, before) = (service.id, service.admitted);
        let before = before.map_or((100, None), |admitted| {
            (admitted.percent, admitted.resumed_from_percent)
        });
        if before != (percent, None) {
            self.set_admitted(id, percent, None, at);
            let message = format!("service {name} gets {percent} % of its calls");
            self.emit("service.traffic.updated", id, message, at);
        }
        self.service_done(id)
    }

    pub(super) fn resume_calls(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let service = self.present_service(name)?;
        let (id, ramp) = (service.id, service.ramp_settings());
        let Some(share) = service.admitted else {
            let message = format!(
                "the traffic of service {name} is not limited: a gradual resume follows `service traffic stop` or `set`"
            );
            return refuse(Refusal::Conflict, message);
        };
        if share.resumed_from_percent.is_none() {
            let percent = ramp.step_above(share.percent);
            self.set_admitted(id, percent, Some(share.percent), at);
            let message =
                format!("service {name} resumes gradually, with {percent} % of its calls");
            self.emit("service.traffic.updated", id, message, at);
        }
        self.service_done(id)
    }

    /// Ends a hold, unless the service has left it since.
    pub(super) fn judge_ramp(
        &mut self,
        id: ServiceId,
        version: u64,
        hold: Hold,
        has_passed: bool,
        reason: &str,
        at: EntryContext,
    ) -> CommandResult {
        let is_current = |service: &&Service| {
            service.current.version == version && service.holds().any(|held| held == hold)
        };
        let Some(service) = self.view.services.get(&id).filter(is_current).cloned() else {
            return CommandResult::Nothing;
        };
        let (name, percent) = (&service.current.spec.name, hold.percent);
        let subject = match hold.kind {
            RampKind::Rollout => format!("rollout of service {name}"),
            RampKind::Resume => format!("gradual resume of service {name}"),
        };
        let (kind, word) = if has_passed {
            ("service.ramp.passed", "passed")
        } else {
            ("service.ramp.aborted", "aborted")
        };
        let message = format!("{subject} {word} at {percent} % of the calls: {reason}");
        self.emit(kind, id, message, at);
        let from = service
            .admitted
            .and_then(|admitted| admitted.resumed_from_percent);
        match (hold.kind, has_passed) {
            (RampKind::Rollout, true) => {
                self.with_service(id, |service| service.rollout.pass_step())
            }
            (RampKind::Rollout, false) => self.abort_rollout(&service, at),
            (RampKind::Resume, true) => {
                let next = service.ramp_settings().step_above(percent);
                self.set_admitted(id, next, from.filter(|_| percent < 100), at);
            }
            (RampKind::Resume, false) => self.set_admitted(id, from.unwrap_or(0), None, at),
        }
        CommandResult::Nothing
    }

    fn abort_rollout(&mut self, service: &Service, at: EntryContext) {
        let (id, spec) = (service.id, &service.current.spec);
        if spec.update.on_failure == OnFailure::Rollback && service.rollback_target().is_some() {
            self.roll_back(id, "its ramp was aborted", at);
            return;
        }
        self.with_service(id, |service| service.rollout.phase = Phase::Paused);
        let message = format!(
            "rollout of service {} paused: its ramp was aborted; use `service continue`, `service update` or `service rollback`",
            spec.name
        );
        self.emit("service.paused", id, message, at);
    }

    fn set_admitted(&mut self, id: ServiceId, percent: u32, from: Option<u32>, at: EntryContext) {
        let share = (percent < 100 || from.is_some()).then_some(AdmittedShare {
            percent,
            since_ms: at.time_ms,
            resumed_from_percent: from,
        });
        self.with_service(id, |service| service.admitted = share);
    }

    /// For a site that stops serving: a later failback must not begin with the limits of an old
    /// incident.
    pub fn end_restrictions(&mut self) {
        let services = self.view.services.values();
        let limited = services.filter(|service| service.admitted.is_some());
        for id in Vec::from_iter(limited.map(|service| service.id)) {
            self.with_service(id, |service| service.admitted = None);
        }
        if *self.switches != Switches::default() {
            self.switches = Arc::default();
            self.mark_dirty(Key::Switches);
        }
    }

    pub(super) fn set_degradation(
        &mut self,
        level: DegradationLevel,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let before = self.switches.level;
        if before == level {
            return Ok(CommandResult::Nothing);
        }
        let is_critical = |service: &Service| {
            let spec = &service.current.spec;
            spec.class == Class::Critical && spec.is_reachable() && !service.removing
        };
        if level == DegradationLevel::Emergency && !self.view.services.values().any(is_critical) {
            let message = "no service with a port has the class critical, so this level would reject all requests: first run `seaworthy service update NAME --class critical` for those that must stay available";
            return refuse(Refusal::Conflict, message);
        }
        Arc::make_mut(&mut self.switches).level = level;
        self.mark_dirty(Key::Switches);
        let message = format!("degradation level set to {level}, was {before}");
        self.emit("degradation.updated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn set_balancer(
        &mut self,
        balancer: Option<&Balancer>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.balancer.as_deref() == balancer {
            return Ok(CommandResult::Nothing);
        }
        if let Some(balancer) = balancer {
            if let Err(message) = balancer.check() {
                return refuse(Refusal::Invalid, message);
            }
            for service in self.view.services.values() {
                check_health_port(balancer, &service.current.spec)?;
            }
        }
        self.balancer = balancer.cloned().map(Arc::new);
        self.mark_dirty(Key::Balancer);
        let verb = balancer.map_or("removed", |_| "updated");
        let message = format!("load balancer settings {verb}");
        self.emit("balancer.updated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn switch_feature(
        &mut self,
        name: &str,
        is_category: bool,
        is_enabled: bool,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let mut switches = self.switches.as_ref().clone();
        let (noun, off) = if is_category {
            ("feature category", &mut switches.categories_off)
        } else {
            ("feature", &mut switches.features_off)
        };
        if let Err(message) = service::check::name(&format!("the {noun}"), name) {
            return refuse(Refusal::Invalid, message);
        }
        let (word, has_changed) = if is_enabled {
            ("enabled", off.remove(name))
        } else {
            ("disabled", off.insert(name.to_owned()))
        };
        if switches.features_off.len() + switches.categories_off.len() > SWITCHES_MAX {
            let message =
                format!("{SWITCHES_MAX} switches are off, the maximum: enable some first");
            return refuse(Refusal::Conflict, message);
        }
        if has_changed {
            self.switches = Arc::new(switches);
            self.mark_dirty(Key::Switches);
            let (kind, message) = (format!("feature.{word}"), format!("{noun} {name} {word}"));
            self.emit(&kind, EventSubject::default(), message, at);
        }
        Ok(CommandResult::Nothing)
    }
}

pub(super) fn check_health_port(balancer: &Balancer, spec: &service::Spec) -> Result<(), Refused> {
    let routed = spec.routes.iter().flat_map(service::routes::Route::ports);
    let mut ports = spec.ports.iter().map(|port| port.host).chain(routed);
    let Some(port) = ports.find(|port| *port == balancer.health_port) else {
        return Ok(());
    };
    let message = format!(
        "port {port} cannot serve both service {} and the load balancer's health checks: change one of them",
        spec.name
    );
    refuse(Refusal::Conflict, message)
}
