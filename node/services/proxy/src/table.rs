//! What the proxy knows: services with their names, ports and routes, and the tasks behind them.

use crate::callers::Caller;
use crate::forwarding::Attempt;
use crate::machine_probe::ProbeEndpoint;
use crate::tls::Certificate;
use crate::tunnel::Access;
use base::types::{ServiceId, TaskId, WorkerId};
use serde::{Deserialize, Serialize};
use service::class::Class;
use service::names::RoutingCheck;
use service::networks::{Networks, may_reach};
use service::routes::{CHALLENGE_PORT, HTTP_PORT, HTTPS_PORT};
use service::spec::{Route, Traffic};
use service::upstreams::slot_and_service;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Follows the full name of a service, with the same meaning for all callers.
pub const DOMAIN: &str = ".seaworthy.internal";

/// Begins the full name of an alias with a routing check: `@primary.shop-db`.
pub const CHECKED_ALIAS_PREFIX: char = '@';

/// All services. If two of them publish the same port, it belongs to the older one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    pub worker: WorkerState,
    #[serde(default)]
    pub stage: Stage,
    #[serde(default)]
    pub balancer: Option<api_types::balancer::Balancer>,
    pub services: BTreeMap<ServiceId, Service>,
    /// Loopback ports on which tasks of this machine call services. Each belongs to one task, and
    /// has the service of that task.
    pub upstreams: BTreeMap<u16, (ServiceId, Named)>,
    /// The service of each container of this machine, by its address.
    pub containers: BTreeMap<IpAddr, ServiceId>,
    /// Those of the containers that may still respond, also while they start or drain.
    #[serde(default)]
    pub attempts: BTreeMap<Ipv4Addr, Attempt>,
    /// The classes of this machine's tasks, for callers without ports: `services` lacks those.
    pub classes: BTreeMap<ServiceId, Class>,
    /// Certificates of routes, by secret.
    #[serde(skip)]
    pub certificates: BTreeMap<String, Certificate>,
    /// Why ports are missing, or certificates are missing or outdated, one sentence each.
    pub problems: BTreeSet<String>,
    /// The workers that may open tunnels to containers, with their hosts.
    pub peers: BTreeMap<WorkerId, String>,
    /// Where the other workers listen, as `host:port`, for probes and relays.
    #[serde(default)]
    pub worker_addresses: BTreeMap<WorkerId, String>,
    /// The workers that managers have marked unreachable or down.
    #[serde(default)]
    pub unreachable: BTreeSet<WorkerId>,
    /// Tasks in the network of a holder can connect from these addresses.
    #[serde(default)]
    pub floating_ips: BTreeSet<IpAddr>,
    /// Whether this machine needs port 80 for something else than redirects to HTTPS.
    #[serde(default)]
    pub is_http_port_taken: bool,
    /// Where it answers the probes of other machines.
    #[serde(default)]
    pub probe: Option<ProbeEndpoint>,
}

/// The state of the worker that made a table. It matters to a proxy that outlives its worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerState {
    /// It has not found its tasks yet, so the table lacks them.
    #[default]
    Starting,
    Running,
    /// The cluster has removed it.
    Removed,
}

/// How far the machine has come in sending its clients to other machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Serving,
    /// Health checks fail, and each HTTP/1 response closes its connection.
    Leaving,
    /// Idle connections to routes are closed, too, and clients of HTTP/2 get `GOAWAY`.
    Closing,
}

/// A port of a service, as a caller names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Named {
    /// `web` or `2.web`.
    pub name: String,
    /// The stack of the caller.
    pub stack: Option<String>,
    pub port: u16,
}

/// What a listener does with its connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frontend {
    /// Answers a load balancer's health checks.
    Health,
    /// Answers the probes of other machines.
    Probes,
    /// Forwards them to this target.
    Published(ServiceId, u16),
    /// An upstream of a task of this service.
    Named(ServiceId, Named),
    Routes {
        port: u16,
        is_tls: bool,
    },
}

impl Frontend {
    /// Whether it leads clients outside to a service.
    pub(crate) fn is_public(&self) -> bool {
        matches!(self, Frontend::Published(..) | Frontend::Routes { .. })
    }
}

/// A service that may have ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub name: String,
    /// More names, for the tasks of its stack.
    pub aliases: BTreeSet<String>,
    pub stack: Option<String>,
    pub limits: Traffic,
    /// Changes when an operator resets its breakers.
    pub resets: u64,
    /// The version whose template new tasks have.
    pub version: u64,
    /// Published ports, each with its target.
    pub ports: Vec<(u16, u16)>,
    /// The same for UDP, which the crate `bridge` forwards.
    pub udp_ports: Vec<(u16, u16)>,
    /// The published ports that answer only on the loopback address.
    pub loopback_ports: BTreeSet<u16>,
    /// The published ports that do not serve IPv6.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ipv4_ports: BTreeSet<u16>,
    /// Containers in these networks may call it.
    pub networks: Networks,
    pub routes: Vec<Route>,
    /// For answers to challenges. None before the first order of this cluster.
    pub acme_thumbprint: Option<String>,
    pub policy: service::policy::CallPolicy,
    /// Number of slots of a replicated service.
    pub replicas: u32,
    /// The managers that serve a built-in service, with their addresses. Their ids are its slots.
    #[serde(default)]
    pub managers: Vec<(u64, String)>,
    /// Tasks that accept new connections.
    pub tasks: BTreeMap<TaskId, Backend>,
    /// Containers that are not healthy yet. Names lead to them if no task is healthy: members of
    /// a cluster may need each other to become so.
    pub starting: BTreeMap<TaskId, Backend>,
    /// Whether published ports and routes lead to them too, if no task is healthy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serve_unhealthy: bool,
}

impl Service {
    /// The slots that have a healthy or a starting task.
    pub fn slots(&self) -> impl Iterator<Item = u64> {
        let all = self.tasks.values().chain(self.starting.values());
        all.map(|backend| backend.slot)
            .chain(self.managers.iter().map(|(id, _)| *id))
    }

    /// Where one of its published ports answers, if others answer on `host`. Workers that share a
    /// machine have a loopback address each.
    pub fn publish_host<'a>(&self, port: u16, host: &'a str) -> &'a str {
        let is_loopback = host.parse().is_ok_and(|ip: Ipv4Addr| ip.is_loopback());
        if self.loopback_ports.contains(&port) && !is_loopback {
            "127.0.0.1"
        } else {
            host
        }
    }

    /// The alias with a check that `name` stands for, which has resolved to this service.
    pub(crate) fn routing_check(&self, name: &str) -> Option<(&String, &RoutingCheck)> {
        let checks = &self.policy.alias_checks;
        if checks.is_empty() {
            return None;
        }
        let name = name.to_ascii_lowercase().replace('_', "-");
        if self.aliases.contains(&name) {
            return checks.get_key_value(&name);
        }
        // The rest is the service or a network.
        let (alias, _) = name
            .trim_start_matches(CHECKED_ALIAS_PREFIX)
            .split_once('.')?;
        checks.get_key_value(alias)
    }

    /// What `name`, which has resolved to this service without a slot, is called by all callers.
    pub fn full_name(&self, name: &str) -> String {
        match self.routing_check(name) {
            Some((alias, _)) => format!("{CHECKED_ALIAS_PREFIX}{alias}.{}", self.name),
            None => self.name.clone(),
        }
    }

    pub(crate) fn managers_in(&self, slot: Option<u64>) -> Vec<(u64, String)> {
        let meant = self
            .managers
            .iter()
            .filter(|(id, _)| slot.is_none_or(|slot| slot == *id));
        meant.cloned().collect()
    }

    /// Whether it has this name, with or without its stack.
    fn is_named(&self, name: &str) -> bool {
        let short = |stack| self.name.strip_prefix(stack)?.strip_prefix('-');
        self.name == name || self.stack.as_deref().and_then(short) == Some(name)
    }

    fn has_slot(&self, slot: u64) -> bool {
        slot <= u64::from(self.replicas) || self.slots().any(|own| own == slot)
    }
}

/// Where a task listens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub host: String,
    pub slot: u64,
    /// Whether it runs on this machine.
    pub is_local: bool,
    /// The version whose template it has.
    pub version: u64,
    /// The real ports of the targets that its service declares.
    pub ports: BTreeMap<u16, u16>,
    pub access: Access,
}

impl Backend {
    /// The port of `host` that leads to `target`.
    pub fn port(&self, target: u16) -> Option<u16> {
        match self.access {
            Access::Declared => self.ports.get(&target).copied(),
            Access::Direct => Some(target),
            Access::Tunnel { port, .. } => Some(port),
        }
    }
}

impl Table {
    /// The service and the slot that a host name means for a task of `stack`. A short name never
    /// leaves the stack: while its own `db` is missing, a task must not get a foreign one.
    pub fn resolve(&self, name: &str, stack: Option<&str>) -> Option<(ServiceId, Option<u64>)> {
        let name = name.to_ascii_lowercase().replace('_', "-");
        if let Some(full) = name.strip_prefix(CHECKED_ALIAS_PREFIX) {
            let (alias, service) = full.split_once('.')?;
            let found = self.resolve_service(service, stack);
            return found.filter(|(id, _)| self.services[id].aliases.contains(alias));
        }
        let alias = || {
            let is_called = |service: &Service| {
                service.stack.as_deref() == stack && service.aliases.contains(&name)
            };
            let found = self.services.iter().find(|(_, service)| is_called(service));
            found.map(|(id, _)| (*id, None))
        };
        self.resolve_service(&name, stack).or_else(alias)
    }

    /// As [`Table::resolve`], for a container. It knows only the services in its `networks`, but
    /// those of other stacks also by their short names and aliases. Its own stack comes first,
    /// and then full names, so that no stack can take those of another.
    pub fn resolve_in(
        &self,
        name: &str,
        stack: Option<&str>,
        networks: &Networks,
    ) -> Option<(ServiceId, Option<u64>)> {
        let is_visible = |service: &Service| may_reach(networks, &service.networks);
        let visible = || {
            self.services
                .iter()
                .filter(|(_, service)| is_visible(service))
        };
        let name = name.to_ascii_lowercase().replace('_', "-");
        let by_name = |is_named: fn(&Service, &str) -> bool| {
            let (slot, name) = slot_and_service(&name)?;
            let (id, service) = visible().find(|(_, service)| is_named(service, name))?;
            slot.is_none_or(|slot| service.has_slot(slot))
                .then_some((*id, slot))
        };
        let by_alias = || {
            let (id, _) = visible().find(|(_, service)| service.aliases.contains(&name))?;
            Some((*id, None))
        };
        let by_host_name = || {
            let (name, slot) = name.rsplit_once('-')?;
            let slot = slot.parse().ok()?;
            let (id, service) = visible().find(|(_, service)| service.name == name)?;
            service.has_slot(slot).then_some((*id, Some(slot)))
        };
        let with_network = || {
            let (name, network) = name.split_once('.')?;
            let is_meant = |own: &&String| own.replace('_', "-").eq_ignore_ascii_case(network);
            let network = networks.iter().find(is_meant)?;
            self.resolve_in(name, stack, &[network.clone()].into())
        };
        self.resolve(&name, stack)
            .filter(|(id, _)| is_visible(&self.services[id]))
            .or_else(|| by_name(|service, name| service.name == name))
            .or_else(by_host_name)
            .or_else(|| by_name(Service::is_named))
            .or_else(by_alias)
            .or_else(with_network)
    }

    fn resolve_service(&self, name: &str, stack: Option<&str>) -> Option<(ServiceId, Option<u64>)> {
        let full = name.strip_suffix(DOMAIN);
        let stack = stack.filter(|_| full.is_none());
        let (slot, name) = slot_and_service(full.unwrap_or(name))?;
        let is_visible = |service: &Service| stack.is_none() || service.stack.as_deref() == stack;
        let find = |name: &str| {
            self.services
                .iter()
                .find(|(_, service)| service.name == name && is_visible(service))
        };
        let own = stack.and_then(|stack| find(&format!("{stack}-{name}")));
        let (id, service) = own.or_else(|| find(name))?;
        slot.is_none_or(|slot| service.has_slot(slot))
            .then_some((*id, slot))
    }

    /// Removes the published ports and routes that use one of `reserved`, and notes each problem.
    pub fn remove_ports(&mut self, reserved: &[u16], why: &str) {
        self.is_http_port_taken |= reserved.contains(&HTTP_PORT);
        for service in self.services.values_mut() {
            let name = &service.name;
            let mut is_free = |port: u16| {
                let problem = || format!("port {port} of service {name} is {why}");
                let is_reserved = reserved.contains(&port);
                self.problems.extend(is_reserved.then(problem));
                !is_reserved
            };
            service.ports.retain(|(port, _)| is_free(*port));
            service.udp_ports.retain(|(port, _)| is_free(*port));
            service
                .routes
                .retain(|route| route.ports().all(&mut is_free));
        }
    }

    /// Each `host:port` on which a proxy listens, if published ports answer on `host`.
    pub fn addresses(&self, host: &str) -> Vec<String> {
        let all = self.frontends(host).into_keys();
        all.map(|(host, port)| format!("{host}:{port}")).collect()
    }

    /// Whether no service has claimed `port`, so that it is no problem if another program has it.
    pub fn is_optional_port(&self, port: u16) -> bool {
        self.is_only_for_redirects(port) || self.probe.as_ref().is_some_and(|it| it.port == port)
    }

    /// Whether `port` is open only for redirects to HTTPS.
    pub fn is_only_for_redirects(&self, port: u16) -> bool {
        let is_claimed = |service: &Service| {
            let routed = service.routes.iter().flat_map(Route::ports);
            let published = service.ports.iter().map(|(port, _)| *port);
            routed.chain(published).any(|claimed| claimed == HTTP_PORT)
        };
        port == HTTP_PORT
            && !self.is_http_port_taken
            && self
                .routes(HTTPS_PORT)
                .any(|(_, route)| route.certificate.is_some())
            && !self.services.values().any(is_claimed)
            && self
                .balancer
                .as_ref()
                .is_none_or(|it| it.health_port != port)
    }

    /// Who connects from this address.
    pub(crate) fn caller(&self, address: IpAddr) -> Caller {
        self.containers.get(&address.to_canonical()).copied()
    }

    /// As [`Table::caller`], for the `host:port` of an accepted connection.
    pub(crate) fn caller_at(&self, peer: &str) -> Caller {
        self.caller(peer.parse::<SocketAddr>().ok()?.ip())
    }

    /// The class of a caller's calls, unless their route has one. It never depends on what a
    /// caller sends.
    pub(crate) fn class_of(&self, caller: Caller) -> Class {
        let known = |id| self.services.get(&id).map(|service| service.policy.class);
        let class = caller.and_then(|id| known(id).or(self.classes.get(&id).copied()));
        class.unwrap_or_default()
    }

    /// The route of a request: the most specific host, then the longest path.
    pub(crate) fn route(&self, port: u16, host: &str, path: &str) -> Option<(ServiceId, &Route)> {
        let ranked = self.routes(port).filter_map(|(id, route)| {
            Some((
                (route.match_host(host)?, route.match_path(path)?),
                (id, route),
            ))
        });
        Some(ranked.max_by_key(|(rank, _)| *rank)?.1)
    }

    /// The certificate for a client that asks for `host`, with the name of its secret.
    pub(crate) fn certificate(&self, port: u16, host: &str) -> Option<(String, Certificate)> {
        let ranked = self
            .routes(port)
            .filter_map(|(_, route)| Some((route.match_host(host)?, route.secret()?)));
        let (_, secret) = ranked.max_by_key(|(rank, _)| *rank)?;
        Some((secret.to_string(), self.certificates.get(&*secret)?.clone()))
    }

    /// The oldest service comes last, so that it wins among equal routes.
    pub(crate) fn routes(&self, port: u16) -> impl Iterator<Item = (ServiceId, &Route)> {
        let services = self.services.iter().rev();
        let all =
            services.flat_map(|(id, service)| service.routes.iter().map(move |route| (*id, route)));
        all.filter(move |(_, route)| route.port() == port)
    }

    /// The listeners by address, if published ports answer on `host`.
    pub(crate) fn frontends(&self, host: &str) -> BTreeMap<(String, u16), Frontend> {
        let mut all = BTreeMap::new();
        let mut add = |host: &str, port: u16, frontend| {
            all.entry((host.to_owned(), port)).or_insert(frontend);
        };
        if let Some(balancer) = &self.balancer {
            add(host, balancer.health_port, Frontend::Health);
        }
        for (id, service) in &self.services {
            for (port, target) in &service.ports {
                let host = service.publish_host(*port, host);
                add(host, *port, Frontend::Published(*id, *target));
            }
            if service.routes.iter().any(Route::is_acme) {
                let (port, is_tls) = (CHALLENGE_PORT, false);
                add(host, port, Frontend::Routes { port, is_tls });
            }
            for route in &service.routes {
                let (port, is_tls) = (route.port(), route.certificate.is_some());
                add(host, port, Frontend::Routes { port, is_tls });
            }
        }
        if self.is_only_for_redirects(HTTP_PORT) {
            let frontend = Frontend::Routes {
                port: HTTP_PORT,
                is_tls: false,
            };
            add(host, HTTP_PORT, frontend);
        }
        for (port, (caller, named)) in &self.upstreams {
            add("127.0.0.1", *port, Frontend::Named(*caller, named.clone()));
        }
        // A service that has just published the port comes first. The worker then chooses another.
        if let Some(probe) = &self.probe
            && all.keys().all(|(_, port)| *port != probe.port)
        {
            all.insert((probe.host.clone(), probe.port), Frontend::Probes);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(services: &[(&str, &str)]) -> Table {
        let service = |(name, route): &(&str, &str)| Service {
            name: (*name).to_owned(),
            routes: route.parse().into_iter().collect(),
            stack: name.starts_with("shop").then(|| "shop".to_owned()),
            replicas: 2,
            ..Service::default()
        };
        Table {
            services: (0..)
                .map(ServiceId)
                .zip(services.iter().map(service))
                .collect(),
            ..Table::default()
        }
    }

    #[test]
    fn nothing_listens_on_a_reserved_port() {
        let mut table = table(&[("web", "")]);
        let web = table.services.get_mut(&ServiceId(0)).unwrap();
        (web.ports, web.udp_ports) = (vec![(5432, 1), (8080, 2)], vec![(5432, 1)]);
        table.remove_ports(&[5432], "reserved here");
        assert_eq!(table.addresses("h"), ["h:8080"]);
        assert!(table.services[&ServiceId(0)].udp_ports.is_empty());
        assert_eq!(table.problems.len(), 1);
    }

    #[test]
    fn a_loopback_port_answers_on_no_other_address() {
        let mut table = table(&[("web", "")]);
        let web = table.services.get_mut(&ServiceId(0)).unwrap();
        (web.ports, web.loopback_ports) = (vec![(80, 1), (81, 1)], [81].into());
        assert_eq!(table.addresses("0.0.0.0"), ["0.0.0.0:80", "127.0.0.1:81"]);
        assert_eq!(table.addresses("127.0.0.2")[1], "127.0.0.2:81");
    }

    #[test]
    fn a_container_knows_only_the_names_in_its_networks() {
        let mut table = table(&[
            ("web", ""),
            ("shop-web", ""),
            ("shop-db", ""),
            ("shop-api", ""),
        ]);
        for (service, network) in table.services.values_mut().zip(["a", "a", "b", "a"]) {
            service.networks = [network.to_owned()].into();
            service.aliases = [format!("{}.test", service.name)].into();
        }
        let resolve = |name, stack| {
            let found = table.resolve_in(name, Some(stack), &["a".to_owned()].into());
            found.map(|(id, _)| id.0)
        };
        assert_eq!(resolve("web", "shop"), Some(1));
        for shared in [
            "api",
            "2.api",
            "shop-api",
            "shop-api.test",
            "shop-api-2",
            "api.a",
        ] {
            assert_eq!(resolve(shared, "blog"), Some(3), "{shared}");
        }
        for apart in [
            "db",
            "1.db",
            "shop-db-1",
            "shop-api-3",
            "db.b",
            "db.a",
            "shop-db.test",
            "shop-db.seaworthy.internal",
        ] {
            assert_eq!(resolve(apart, "shop"), None, "{apart}");
        }
    }

    #[test]
    fn short_names_stay_inside_their_stack() {
        let table = table(&[("my-db", ""), ("shop-my-db", "")]);
        let resolve = |name, stack| table.resolve(name, stack).map(|(id, slot)| (id.0, slot));
        assert_eq!(resolve("My_DB", Some("shop")), Some((1, None)));
        assert_eq!(resolve("my-db", Some("blog")), None);
        assert_eq!(
            resolve("2.my-db.seaworthy.internal", Some("shop")),
            Some((0, Some(2)))
        );
        assert_eq!(resolve("shop-my-db", None), Some((1, None)));
        assert_eq!(resolve("db", Some("shop-my")), None, "of another stack");
        for unknown in ["3.my-db", "0.my-db", "my-db.com", "www.my-db", ""] {
            assert_eq!(resolve(unknown, Some("shop")), None, "{unknown}");
        }
    }

    #[test]
    fn an_alias_is_known_in_its_stack_and_hides_no_service() {
        let mut table = table(&[("shop-a", ""), ("shop-db", "")]);
        let aliases = ["my-es", "es.example.com", "db"].map(str::to_owned);
        table.services.get_mut(&ServiceId(0)).unwrap().aliases = aliases.into();
        let resolve = |name, stack| table.resolve(name, stack).map(|(id, _)| id.0);
        assert_eq!(resolve("My_ES", Some("shop")), Some(0));
        assert_eq!(resolve("es.example.com", Some("shop")), Some(0));
        assert_eq!(resolve("db", Some("shop")), Some(1));
        assert_eq!(resolve("my-es", Some("blog")), None);
        assert_eq!(resolve("my-es", None), None);
    }

    #[test]
    fn a_caller_has_the_class_of_its_service_or_else_that_of_its_local_task() {
        let mut table = table(&[("web", ""), ("shop-pay", "")]);
        table.services.get_mut(&ServiceId(1)).unwrap().policy.class = Class::Critical;
        // Tasks keep the class with which they were started. Service 2 has no ports.
        table.classes = [0, 1, 2].map(|id| (ServiceId(id), Class::Low)).into();
        let classes = [0, 1, 2, 3].map(|id| table.class_of(Some(ServiceId(id))));
        assert_eq!(
            classes,
            [Class::Normal, Class::Critical, Class::Low, Class::Normal]
        );
        assert_eq!(table.class_of(None), Class::Normal);
    }

    #[test]
    fn the_most_specific_route_wins() {
        let table = table(&[
            ("", "*/x=1"),
            ("", "*.b=1"),
            ("", "a.b=1"),
            ("", "a.b/x/=1"),
        ]);
        let route = |host, path| table.route(80, host, path).map(|(id, _)| id.0);
        assert_eq!(route("a.b", "/x"), Some(3));
        assert_eq!(route("a.b", "/xy"), Some(2));
        assert_eq!(route("c.b", "/x"), Some(1));
        assert_eq!(route("d.c.b", "/x/y"), Some(0));
        assert_eq!(route("b", "/"), None);
        assert_eq!(table.route(81, "a.b", "/"), None);
    }
}
