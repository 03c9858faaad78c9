//! Faults that break only some of a host's traffic: large packets, and its public interface.
//!
//! Every host has a second, public address. It shares an interface with the floating IP.

use super::Network;
use super::conn::{Conn, HostId, Payload, Side};
use super::core::Core;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// The largest segment that passes a link with a broken MTU, bytes.
const SMALL_SEGMENT_BYTES_MAX: usize = 1_400;
/// The first bytes of public addresses (RFC 2544). The others are the number of the host.
const PUBLIC_NETWORK: [u8; 2] = [198, 18];

#[derive(Default)]
pub(super) struct GrayFaults {
    /// The directed links that drop large segments.
    small_mtu_links: BTreeSet<(HostId, HostId)>,
    /// The hosts whose public interface is down.
    pub(super) public_links_down: BTreeSet<HostId>,
}

impl Network {
    pub fn public_address(&self, host: &str) -> IpAddr {
        let [high, low] = self.on_host(host, |_, host| host.0.to_be_bytes());
        [PUBLIC_NETWORK[0], PUBLIC_NETWORK[1], high, low].into()
    }

    /// Takes the public interface of `host` down, or brings it up. Its kernel reports nothing.
    pub fn set_public_link_down(&self, host: &str, is_down: bool) {
        self.on_host(host, |core, host| {
            if is_down {
                core.gray.public_links_down.insert(host);
            } else {
                core.gray.public_links_down.remove(&host);
            }
        });
    }

    pub fn is_public_link_down(&self, host: &str) -> bool {
        self.on_host(host, |core, host| {
            core.gray.public_links_down.contains(&host)
        })
    }

    /// Drops large packets between two hosts without an ICMP message, or stops that.
    pub fn set_drops_large_packets(&self, a: &str, b: &str, is_dropping: bool) {
        self.on_pair(a, b, |core, a, b| {
            for link in [(a, b), (b, a)] {
                if is_dropping {
                    core.gray.small_mtu_links.insert(link);
                } else {
                    core.gray.small_mtu_links.remove(&link);
                }
            }
        });
    }
}

impl Core {
    /// The host whose public address is `name`.
    pub(super) fn public_host(&self, name: &str) -> Option<HostId> {
        let [first, second, high, low] = name.parse::<Ipv4Addr>().ok()?.octets();
        let host = HostId(u16::from_be_bytes([high, low]));
        let is_known = usize::from(host.0) < self.hosts.len();
        ([first, second] == PUBLIC_NETWORK && is_known).then_some(host)
    }
}

impl GrayFaults {
    /// Whether a segment that `side` sends is lost.
    pub(super) fn drops(&self, conn: &Conn, side: Side, payload: &Payload) -> bool {
        let (from, to) = (conn.host(side), conn.host(side.peer()));
        if conn.dial.is_public {
            return self.cuts_public_path(from, to);
        }
        payload.len() > SMALL_SEGMENT_BYTES_MAX && self.small_mtu_links.contains(&(from, to))
    }

    pub(super) fn cuts_public_path(&self, from: HostId, to: HostId) -> bool {
        self.public_links_down.contains(&from) || self.public_links_down.contains(&to)
    }
}
