//! The floating IP: which kernels have it, and where the clients' router sends its packets.
//!
//! The router's cache changes only with an announcement, and never expires. A real one would
//! recover from a missing announcement after a while, which would hide it.

use super::Network;
use super::conn::{ConnId, HostId, Side};
use super::core::Core;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

pub const ADDRESS: &str = "192.0.2.100";

#[derive(Default)]
pub(super) struct Floating {
    /// The hosts that have the address, and until when.
    pub(super) holders: BTreeMap<HostId, Duration>,
    /// The hosts that drop its SYNs, and until when.
    pub(super) paused: BTreeMap<HostId, Duration>,
    /// The host whose next announcement leaves open connections with the previous holder.
    forwarder: Option<HostId>,
    /// The entry in the router's cache.
    pub(super) target: Option<HostId>,
}

impl Network {
    pub fn add_floating(&self, host: &str, lifetime: Duration) {
        self.on_host(host, |core, host| {
            let until = core.now() + lifetime;
            core.floating.holders.insert(host, until);
            core.floating.paused.remove(&host);
        });
    }

    pub fn pause_floating(&self, host: &str, span: Duration) {
        self.on_host(host, |core, host| {
            let until = core.now() + span;
            core.floating.paused.insert(host, until);
        });
    }

    pub fn remove_floating(&self, host: &str) {
        self.on_host(host, |core, host| {
            core.remove_floating(host);
            if core.floating.target != Some(host) {
                core.reset_floating(host);
            }
        });
    }

    pub fn forward_floating(&self, host: &str) {
        self.on_host(host, |core, host| core.floating.forwarder = Some(host));
    }

    /// Whether `host` has connections to the address that are neither closed nor reset.
    pub fn has_floating_connections(&self, host: &str) -> bool {
        self.on_host(host, |core, host| {
            let all = core.floating_connections(host);
            let mut connections = all.iter().filter_map(|id| core.conns.get(id));
            connections.any(|conn| conn.ends[Side::Callee.index()].alive())
        })
    }

    /// Returns whether the address has moved.
    pub fn announce_floating(&self, host: &str, router: &str) -> bool {
        self.on_pair(host, router, |core, host, router| {
            if core.blocked(host, router) || core.gray.public_links_down.contains(&host) {
                return false;
            }
            let is_forwarded = core.floating.forwarder.take() == Some(host);
            let Some(previous) = core
                .floating
                .target
                .replace(host)
                .filter(|old| *old != host)
            else {
                return false;
            };
            if !is_forwarded {
                core.reset_floating(previous);
            }
            true
        })
    }

    pub fn floating_holders(&self) -> Vec<String> {
        self.shared.with(|core| {
            let all = core.floating.holders.iter();
            all.filter(|(_, until)| core.now() < **until)
                .map(|(host, _)| core.name(*host).to_string())
                .collect()
        })
    }

    /// The host to which clients send their packets.
    pub fn floating_target(&self) -> Option<String> {
        self.shared
            .with(|core| Some(core.name(core.floating.target?).to_string()))
    }
}

impl Core {
    fn floating_connections(&self, host: HostId) -> Vec<ConnId> {
        let open = self.conns.iter().filter(|(_, conn)| {
            conn.dial.is_floating
                && conn.host(Side::Callee) == host
                && matches!(conn.dial.outcome, Some(Ok(())))
        });
        open.map(|(id, _)| id).collect()
    }

    fn reset_floating(&mut self, host: HostId) {
        for id in self.floating_connections(host) {
            for side in [Side::Caller, Side::Callee] {
                self.fail(id, side, ErrorKind::ConnectionReset);
            }
        }
    }

    pub(super) fn remove_floating(&mut self, host: HostId) {
        self.floating.holders.remove(&host);
        self.floating.paused.remove(&host);
    }

    /// The host that would accept a SYN for the address now.
    pub(super) fn floating_acceptor(&self) -> Option<HostId> {
        let (host, now) = (self.floating.target?, self.now());
        let is_in =
            |all: &BTreeMap<HostId, Duration>| all.get(&host).is_some_and(|until| now < *until);
        (is_in(&self.floating.holders) && !is_in(&self.floating.paused)).then_some(host)
    }
}
