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
use service::share::Resource;
use service::spec::Protocol;
use std::cell::OnceCell;
use std::collections::BTreeSet;

/// A wildcard for a shorter domain, such as `*.example.com`, covers the hosts of a whole company.
const WILDCARD_LABELS_MIN: usize = 3;
/// A stack with more could take the ports that workers need for tasks and outgoing connections.
const PORTS_MAX: u64 = 256;
/// The state machine compares each new route with the others.
const ROUTES_MAX: usize = 1_000;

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
                self.check_spec(spec)?;
                self.check_amounts(&[spec])
            }
            Command::ServiceRollBack { name } => {
                let target = self.fleet.service(name).and_then(|it| it.rollback_target());
                target.map_or(Ok(()), |version| {
                    self.check_spec(&version.spec)?;
                    self.check_amounts(&[&version.spec])
                })
            }
            Command::ServiceScale { name, replicas } => {
                let service = self.fleet.service(name);
                let scaled = service.map(|service| Spec {
                    replicas: *replicas,
                    ..Spec::clone(&service.current.spec)
                });
                self.check_amounts(&Vec::from_iter(&scaled))
            }
            Command::ReleaseSubmit { submission } => {
                let specs = Vec::from_iter(submission.written().map(|service| &service.spec));
                self.check_amounts(&specs)?;
                specs.iter().try_for_each(|spec| self.check_spec(spec))
            }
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
        for name in &spec.placement.with_volumes {
            self.check_name(Kind::Volume, stack, name)?;
        }
        if taken_ports(spec).next().is_none() {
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

    /// Too many ports, routes or reservations would hinder other stacks. An admin may claim them,
    /// because a cluster may exist for one application. `specs` belong to one stack.
    pub fn check_amounts(&self, specs: &[&Spec]) -> Result<(), Overlap> {
        let Some(stack) = specs.first().and_then(|spec| spec.stack.as_deref()) else {
            return Ok(());
        };
        let added = specs
            .iter()
            .map(|it| self.fleet.added_ports(it))
            .sum::<u64>();
        if added > 0 {
            let usage = self.fleet.holdings(Resource::Ports).usage(Some(stack));
            if usage.quota.is_none() && usage.used + added > PORTS_MAX {
                self.require_all(|| {
                    format!("stack {stack} would have more than {PORTS_MAX} ports")
                })?;
            }
        }

        let routes = specs.iter().map(|spec| spec.routes.len()).sum::<usize>();
        let replaced = specs
            .iter()
            .filter_map(|spec| self.fleet.service(&spec.name));
        let replaced = replaced
            .map(|it| it.current.spec.routes.len())
            .sum::<usize>();
        if routes > replaced {
            let services = self.fleet.stack_services(stack);
            let held = services
                .map(|it| it.current.spec.routes.len())
                .sum::<usize>();
            if held + routes - replaced > ROUTES_MAX {
                self.require_all(|| {
                    format!("stack {stack} would have more than {ROUTES_MAX} routes")
                })?;
            }
        }

        for resource in Resource::OF_WORKERS {
            let added = specs
                .iter()
                .map(|it| self.fleet.added_reservation(resource, it));
            let added = added.sum::<u64>();
            if added > 0
                && let Err(reason) = self
                    .fleet
                    .holdings(resource)
                    .usage(Some(stack))
                    .check(stack, added)
            {
                self.require_all(|| reason)?;
            }
        }
        Ok(())
    }

    /// Published ports conflict for every caller. Those of `mode: host` and of the host's network
    /// do not, because two services may run on different workers. But then one could take the
    /// worker of the other.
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

        for number in BTreeSet::from_iter(taken_ports(spec)) {
            let has_port = |other: &&&Spec| other.machine_ports().contains(&number);
            if own
                .iter()
                .any(|own| taken_ports(own).any(|it| it == number))
            {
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

/// The ports of workers that a service publishes, has routes on, or listens on itself.
fn taken_ports(spec: &Spec) -> impl Iterator<Item = u16> {
    let published = spec.ports.iter().map(|port| port.host);
    let routed = spec.routes.iter().flat_map(Route::ports);
    published.chain(routed).chain(spec.machine_ports())
}
