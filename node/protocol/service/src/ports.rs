//! The ports of a service: published on every worker, or kept on the worker of each task.

use crate::Spec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Environment variable with the first port of a task without an image.
pub const PORT_VARIABLE: &str = "PORT";
/// Prefix of the variables with each port; the rest is the target.
pub const PORT_VARIABLE_PREFIX: &str = "SEAWORTHY_PORT_";

/// Port of each worker's name server. Another program may have port 53 on all addresses. Linux uses
/// lower ports for outgoing connections.
pub const DNS_PORT: u16 = 61_053;
/// Port of each worker that gets all connections and datagrams to the addresses of names.
pub const PROXY_PORT: u16 = 61_080;

/// A port under which people and programs reach a service.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// Port of the workers.
    #[schemars(range(min = 1))]
    pub host: u16,
    /// Port on which the program listens in its container. 0: the same as `host`. A task without an
    /// image gets a port of its own: it listens on `$PORT`, or on `$SEAWORTHY_PORT_80` for the
    /// target 80.
    #[serde(default)]
    pub target: u16,
    #[serde(default, skip_serializing_if = "PortMode::is_ingress")]
    pub mode: PortMode,
    /// A port with `mode` host always has both.
    #[serde(default, skip_serializing_if = "Protocol::is_tcp")]
    pub protocol: Protocol,
}

/// What a published port forwards.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

impl Protocol {
    fn is_tcp(&self) -> bool {
        *self == Protocol::Tcp
    }

    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "tcp" => Some(Protocol::Tcp),
            "udp" => Some(Protocol::Udp),
            _ => None,
        }
    }
}

/// Which workers answer on a port.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum PortMode {
    /// All workers. Each one forwards connections to healthy tasks, to its own ones first.
    #[default]
    Ingress,
    /// As `ingress`, but only on 127.0.0.1: for programs on the machines of the workers.
    Loopback,
    /// As `ingress`, but not over IPv6.
    Ipv4,
    /// Only the workers of the tasks. Each task listens on this port number, and no other task of
    /// its worker can use it.
    Host,
}

impl PortMode {
    fn is_ingress(&self) -> bool {
        *self == PortMode::Ingress
    }
}

impl Port {
    /// The port on which the program expects to listen.
    pub fn target(self) -> u16 {
        match self.target {
            0 => self.host,
            target => target,
        }
    }

    /// Whether it takes this port of a worker.
    pub fn takes(self, host: u16, protocol: Protocol) -> bool {
        self.host == host && (self.protocol == protocol || self.mode == PortMode::Host)
    }

    /// Whether one service cannot have both.
    pub(crate) fn repeats(self, other: Port) -> bool {
        self.host == other.host && (self.protocol == other.protocol || self.mode != other.mode)
    }
}

impl Spec {
    /// The TCP ports on which every worker answers, each with its target.
    pub fn published_ports(&self) -> impl Iterator<Item = (u16, u16)> + '_ {
        let ports = self.ingress_ports().filter(|port| port.protocol.is_tcp());
        ports.map(|port| (port.host, port.target()))
    }

    /// As [`Spec::published_ports`], for UDP.
    pub fn published_udp_ports(&self) -> impl Iterator<Item = (u16, u16)> + '_ {
        let ports = self.ingress_ports().filter(|port| !port.protocol.is_tcp());
        ports.map(|port| (port.host, port.target()))
    }

    /// The published ports that answer only on the loopback address.
    pub fn loopback_ports(&self) -> BTreeSet<u16> {
        let ports = self
            .ports
            .iter()
            .filter(|port| port.mode == PortMode::Loopback);
        ports.map(|port| port.host).collect()
    }

    /// The published ports that do not serve IPv6.
    pub fn ipv4_ports(&self) -> BTreeSet<u16> {
        let ports = self.ports.iter().filter(|port| port.mode == PortMode::Ipv4);
        ports.map(|port| port.host).collect()
    }

    fn ingress_ports(&self) -> impl Iterator<Item = &Port> {
        self.ports.iter().filter(|port| port.mode != PortMode::Host)
    }

    /// Ports of its worker that a task uses exclusively.
    pub fn host_ports(&self) -> Vec<u16> {
        let kept = self.ports.iter().filter(|port| port.mode == PortMode::Host);
        let mut seen = BTreeSet::new();
        let numbers = kept.map(|port| port.host);
        numbers.filter(|port| seen.insert(*port)).collect()
    }

    /// The distinct targets of published ports and routes, and the exposed ports. A worker reports
    /// the real ports of a task in this order. Each one is for TCP and UDP.
    pub fn port_targets(&self) -> Vec<u16> {
        let published = self.ingress_ports().map(|port| port.target());
        let routed = self.routes.iter().map(|route| route.target);
        let kept = self.host_ports();
        let others = routed.chain(self.expose.iter().copied());
        let mut targets: Vec<u16> = Vec::new();
        for target in published.chain(others.filter(|port| !kept.contains(port))) {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        targets
    }

    /// The ports that a task takes on every kind of worker.
    pub fn machine_ports(&self) -> Vec<u16> {
        let mut ports = self.host_ports();
        if self.container.host_network {
            ports.extend(self.port_targets());
        }
        ports
    }

    /// The declared ports on which its container listens. Other tasks are told where to listen.
    pub fn container_ports(&self) -> Vec<u16> {
        self.image
            .as_ref()
            .map_or_else(Vec::new, |_| self.port_targets())
    }

    /// Whether its tasks may have ports. A container may listen on any.
    pub fn is_reachable(&self) -> bool {
        self.image.is_some()
            || self.builtin.is_some()
            || !self.ports.is_empty()
            || !self.port_targets().is_empty()
    }

    /// The ports as far as tasks depend on them: not the numbers under which they are published.
    pub(crate) fn template_ports(&self) -> Vec<Port> {
        let targets = self.port_targets().into_iter().map(|host| Port {
            host,
            ..Port::default()
        });
        let kept = self.ports.iter().copied();
        kept.filter(|port| port.mode == PortMode::Host)
            .chain(targets)
            .collect()
    }

    /// A port that the two services cannot both have: published by one of them, and used by the
    /// other one on some workers or all.
    pub fn port_conflict(&self, other: &Spec) -> Option<u16> {
        let taken = |all: &Spec, some: &Spec| {
            let published = all.ingress_ports().map(|port| (port.host, port.protocol));
            let routed = all.routes.iter().flat_map(|route| route.ports());
            let routed = routed.map(|port| (port, Protocol::Tcp));
            let is_taken =
                |&(host, protocol): &_| some.ports.iter().any(|port| port.takes(host, protocol));
            published.chain(routed).find(is_taken).map(|(host, _)| host)
        };
        taken(self, other).or_else(|| taken(other, self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(image: bool, ports: &[(u16, u16, PortMode)]) -> Spec {
        let mut spec = Spec::new("web", &["run"]);
        spec.image = image.then(|| "web:1".to_owned());
        let ports = ports.iter();
        spec.ports = ports
            .map(|&(host, target, mode)| Port {
                host,
                target,
                mode,
                ..Port::default()
            })
            .collect();
        spec
    }

    #[test]
    fn only_host_ports_are_exclusive() {
        let ports = [
            (8080, 80, PortMode::Ingress),
            (8081, 80, PortMode::Ingress),
            (53, 0, PortMode::Host),
        ];
        assert_eq!(spec(false, &ports).host_ports(), [53]);
        assert_eq!(spec(true, &ports).host_ports(), [53]);
        assert_eq!(spec(false, &ports).port_targets(), [80]);
    }

    #[test]
    fn tcp_and_udp_are_different_ports_with_one_target() {
        let of = |ports: &[(PortMode, Protocol)]| {
            let port = |&(mode, protocol): &_| Port {
                host: 53,
                target: 0,
                mode,
                protocol,
            };
            Spec {
                ports: ports.iter().map(port).collect(),
                ..spec(false, &[])
            }
        };
        let (tcp, udp) = (
            (PortMode::Ingress, Protocol::Tcp),
            (PortMode::Ingress, Protocol::Udp),
        );
        let (host_tcp, host_udp) = (
            (PortMode::Host, Protocol::Tcp),
            (PortMode::Host, Protocol::Udp),
        );
        assert_eq!(of(&[udp]).published_ports().count(), 0);
        assert!(of(&[tcp, udp]).published_udp_ports().eq([(53, 53)]));
        assert_eq!(of(&[tcp, udp]).port_targets(), [53]);
        assert_eq!(of(&[host_tcp, host_udp]).host_ports(), [53]);
        assert!(!of(&[tcp]).needs_rollout(&of(&[tcp, udp])));
        for (other, conflict) in [(tcp, None), (udp, Some(53)), (host_tcp, Some(53))] {
            assert_eq!(of(&[udp]).port_conflict(&of(&[other])), conflict);
            assert_eq!(of(&[udp, other]).check().is_ok(), conflict.is_none());
        }
        let mut routed = of(&[udp]);
        routed.routes = vec!["a:53=80".parse().unwrap()];
        assert!(routed.check().is_ok() && routed.port_conflict(&of(&[tcp])).is_some());
    }

    #[test]
    fn another_published_number_needs_no_new_tasks() {
        let old = spec(false, &[(8080, 80, PortMode::Ingress)]);
        let moved = spec(false, &[(9090, 80, PortMode::Ingress)]);
        assert!(!old.needs_rollout(&moved));
        let target = spec(false, &[(8080, 81, PortMode::Ingress)]);
        assert!(old.needs_rollout(&target));
        let host = spec(false, &[(8080, 0, PortMode::Host)]);
        assert!(old.needs_rollout(&host));
    }

    #[test]
    fn a_published_port_belongs_to_one_service() {
        let published = spec(false, &[(8080, 80, PortMode::Ingress)]);
        let host = spec(false, &[(8080, 0, PortMode::Host)]);
        let container = spec(true, &[(9090, 8080, PortMode::Ingress)]);
        assert_eq!(published.port_conflict(&container), None);
        let mut routed = spec(false, &[]);
        routed.routes = vec!["a:8080=80".parse().unwrap()];
        assert_eq!(routed.port_conflict(&routed), None);
        for other in [&published, &host, &routed] {
            assert_eq!(published.port_conflict(other), Some(8080));
            assert_eq!(other.port_conflict(&published), Some(8080));
        }
        // The scheduler keeps these on different workers.
        assert_eq!(host.port_conflict(&host), None);
        let elsewhere = spec(false, &[(80, 0, PortMode::Ingress)]);
        assert_eq!(published.port_conflict(&elsewhere), None);
    }
}
