//! The address of this machine, from the kernel's routes.

use rustix::net::{AddressFamily, SocketType, connect, getsockname, socket};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

/// An address for documents (RFC 5737), to which only the default route leads.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// The address of the default route. Without one, that of the only network.
pub(super) fn own_address() -> Option<IpAddr> {
    let towards = |address: Ipv4Addr| source((address, 1).into());
    if let Some(address) = towards(ELSEWHERE) {
        return Some(address);
    }
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let found = BTreeSet::from_iter(routes.lines().filter_map(|line| {
        let network = u32::from_str_radix(line.split_whitespace().nth(1)?, 16).ok()?;
        towards(Ipv4Addr::from_bits(u32::from_be(network) | 1))
    }));
    found.first().copied().filter(|_| found.len() == 1)
}

pub(super) fn address_towards(manager: &str) -> Option<IpAddr> {
    manager.to_socket_addrs().ok()?.find_map(source)
}

/// Asks the kernel for a route. Connecting a socket for UDP sends nothing.
fn source(target: SocketAddr) -> Option<IpAddr> {
    let family = match target {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let socket = socket(family, SocketType::DGRAM, None).ok()?;
    connect(&socket, &target).ok()?;
    Some(SocketAddr::try_from(getsockname(&socket).ok()?).ok()?.ip())
}
