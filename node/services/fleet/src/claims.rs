//! The rule for the namespaces that all stacks share: names, ports and hosts.
//!
//! **A new claim that overlaps that of another stack is refused, unless the caller may operate
//! both.** A claim that would lock out stacks that do not exist yet overlaps all of them. What a
//! stack holds already is no new claim, so an admin has to allow a wide claim only once.
//!
//! The API checks a request against its own state, for a precise error. The state machine checks
//! the command again, with the grants in its entry, so that two requests cannot race.

use crate::{Command, Fleet};
use identity::permissions::{Kind, Object, Role};
use identity::{Grants, MissingPermission, Needed, stack_scope};
use service::Spec;
use service::routes::{HTTP_PORT, HTTPS_PORT, Route};
use service::spec::Protocol;
use std::cell::OnceCell;
use std::collections::BTreeSet;

/// A wildcard for a shorter domain, such as `*.example.com`, covers the hosts of a whole company.
const WILDCARD_LABELS_MIN: usize = 3;

/// A claim that the caller may not make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// What is claimed, who has it, and what to do.
    pub reason: String,
    pub missing: MissingPermission,
}

/// Checks the claims of one caller.
pub struct Claims<'a> {
    fleet: &'a Fleet,
    grants: &'a Grants,
    /// The stacks that own anything. Most names can be checked without them.
    stacks: OnceCell<BTreeSet<&'a str>>,
}

impl<'a> Claims<'a> {
    pub fn new(fleet: &'a Fleet, grants: &'a Grants) -> Self {
        Claims {
            fleet,
            grants,
            stacks: OnceCell::new(),
        }
    }

    /// Whether a caller with these grants may make any claim.
    pub fn are_unlimited(grants: &Grants) -> bool {
        let everything = Needed::Role(Role::Operate, Object::Cluster);
        grants.check(&everything).is_ok()
    }

    pub fn check_command(&self, command: &Command) -> Result<(), Overlap> {
        match command {
            Command::ServiceCreate { spec } | Command::ServicePut { spec, .. } => {
                self.check_spec(spec)
            }
            Command::ServiceRollBack { name } => {
                let target = self.fleet.service(name).and_then(|it| it.rollback_target());
                target.map_or(Ok(()), |version| self.check_spec(&version.spec))
            }
            Command::ReleaseSubmit { submission } => submission
                .written()
                .try_for_each(|service| self.check_spec(&service.spec)),
            Command::SecretPut { name, stack, .. } => {
                self.check_name(Kind::Secret, stack.as_deref(), name)
            }
            Command::VolumeCreate { name, stack, .. } => {
                self.check_name(Kind::Volume, stack.as_deref(), name)
            }
            Command::VolumeSeed { seed } => {
                self.check_name(Kind::Volume, seed.stack.as_deref(), &seed.name)
            }
            Command::VolumeImport { name, .. } => {
                self.check_name(Kind::Volume, self.fleet.stack_of_volume(name), name)
            }
            _ => Ok(()),
        }
    }

    /// Checks the name of a service, and the volumes, ports and hosts that it would take.
    pub fn check_spec(&self, spec: &Spec) -> Result<(), Overlap> {
        if Self::are_unlimited(self.grants) {
            return Ok(());
        }

        let stack = spec.stack.as_deref();
        self.check_name(Kind::Service, stack, &spec.name)?;
        for mount in &spec.volumes {
            self.check_name(Kind::Volume, stack, &mount.of_slot(1).volume)?;
        }
        if spec.ports.is_empty() && spec.routes.is_empty() {
            return Ok(());
        }

        let specs = self.fleet.active_specs();
        let (own, others): (Vec<_>, Vec<_>) = specs.partition(|other| match stack {
            Some(_) => other.stack == spec.stack,
            None => other.name == spec.name,
        });
        self.check_ports(spec, &own, &others)?;
        for route in &spec.routes {
            self.check_route(route, &own, &others)?;
        }
        Ok(())
    }

    /// Checks the name of an object that `stack` creates. A name belongs to the longest stack that
    /// is its prefix: `shop` may create `shop-test-db` only until there is a stack `shop-test`.
    pub fn check_name(&self, kind: Kind, stack: Option<&str>, name: &str) -> Result<(), Overlap> {
        let exists = match kind {
            Kind::Secret => self.fleet.secrets.contains_key(name),
            Kind::Volume => self.fleet.view.volumes.contains_key(name),
            _ => self.fleet.service(name).is_some(),
        };
        if exists || Self::are_unlimited(self.grants) {
            return Ok(());
        }

        let prefixes = name.rmatch_indices('-').map(|(end, _)| &name[..end]);
        let mut longer = prefixes.take_while(|prefix| Some(*prefix) != stack);
        let Some(owner) = longer.find(|prefix| self.stacks().contains(prefix)) else {
            return Ok(());
        };

        self.require(kind, Some(owner), name, || {
            format!(
                "the name of {kind} {name} begins with that of stack {owner}: choose another one"
            )
        })
    }

    /// Published ports conflict for every caller. Those with `mode: host` do not, because two
    /// services may run on different workers. But then one could take the worker of the other.
    fn check_ports(&self, spec: &Spec, own: &[&Spec], others: &[&Spec]) -> Result<(), Overlap> {
        for port in &spec.ports {
            let number = port.host;
            let mut held = own.iter().flat_map(|own| &own.ports);
            let is_for_routes = [HTTP_PORT, HTTPS_PORT]
                .iter()
                .any(|web| port.takes(*web, Protocol::Tcp));
            if is_for_routes && !held.any(|had| had.takes(number, Protocol::Tcp)) {
                self.require_all(|| format!("the routes of all stacks share port {number}"))?;
            }
        }

        for number in spec.host_ports() {
            let has_port = |other: &&&Spec| other.host_ports().contains(&number);
            if own.iter().any(|own| has_port(&own)) {
                continue;
            }
            for other in others.iter().filter(has_port) {
                self.require_service(other, || {
                    format!(
                        "service {} has port {number}: choose another one",
                        other.name
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Routes for overlapping hosts take requests from each other.
    fn check_route(&self, route: &Route, own: &[&Spec], others: &[&Spec]) -> Result<(), Overlap> {
        let held = || own.iter().flat_map(|own| &own.routes);
        let has_tls = route.certificate.is_some();
        let is_same = |had: &Route| had.has_same_requests(route);
        if held().any(|had| is_same(had) && had.certificate.is_some() == has_tls) {
            return Ok(());
        }

        // All routes of a port have TLS, or none has.
        let port = route.port();
        let is_like = |had: &Route| had.port() == port && had.certificate.is_some() == has_tls;
        if port == (if has_tls { HTTP_PORT } else { HTTPS_PORT }) && !held().any(is_like) {
            self.require_all(|| format!("no usual route could have port {port} beside {route}"))?;
        }

        let has_host = held().any(|had| had.host == route.host);
        let is_wide =
            route.host.starts_with('*') && route.host.matches('.').count() < WILDCARD_LABELS_MIN;
        if is_wide && !has_host {
            self.require_all(|| format!("no other stack could have a host in {}", route.host))?;
        }

        for other in others {
            let mut theirs = other.routes.iter();
            let overlapping = theirs.find(|theirs| {
                (!has_host || theirs.host == route.host)
                    && (theirs.owns_host_of(route) || route.owns_host_of(theirs))
            });
            if let Some(theirs) = overlapping {
                self.require_service(other, || {
                    format!("service {} has a route for {}", other.name, theirs.host)
                })?;
            }
        }
        Ok(())
    }

    fn require_all(&self, reason: impl FnOnce() -> String) -> Result<(), Overlap> {
        self.require(Kind::Service, None, "", || {
            let reason = reason();
            format!("{reason}: an admin must apply this once, and then the stack keeps it")
        })
    }

    fn require_service(&self, spec: &Spec, reason: impl FnOnce() -> String) -> Result<(), Overlap> {
        self.require(Kind::Service, spec.stack.as_deref(), &spec.name, reason)
    }

    fn require(
        &self,
        kind: Kind,
        stack: Option<&str>,
        name: &str,
        reason: impl FnOnce() -> String,
    ) -> Result<(), Overlap> {
        let name = stack_scope::qualified(stack, name);
        let needed = Needed::Role(Role::Operate, Object::Named(kind, name.as_bytes()));
        self.grants.check(&needed).map_err(|missing| Overlap {
            reason: reason(),
            missing,
        })
    }

    fn stacks(&self) -> &BTreeSet<&'a str> {
        self.stacks.get_or_init(|| {
            let fleet = self.fleet;
            let services = fleet.view.services.values();
            let owners = services
                .map(|service| &service.current.spec.stack)
                .chain(fleet.view.volumes.values().map(|volume| &volume.stack))
                .chain(fleet.secrets.values().map(|secret| &secret.stack));
            let names = owners.flatten().chain(fleet.stacks.keys());
            names.map(String::as_str).collect()
        })
    }
}
