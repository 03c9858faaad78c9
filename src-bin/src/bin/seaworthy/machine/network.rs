//! The address of this machine, from the kernel's routes.

use machine::Interface;
use rustix::net::{AddressFamily, SocketType, connect, getsockname, socket};
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::process::Command;

/// An address for documents (RFC 5737), to which only the default route leads.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// The address of the default route.
pub(super) fn own_address() -> Option<IpAddr> {
    source((ELSEWHERE, 1).into())
}

/// Empty without the program `ip`.
pub(super) fn interfaces() -> Vec<Interface> {
    let arguments = ["-json", "-details", "address", "show", "up"];
    let output = ["ip", "/usr/sbin/ip", "/sbin/ip"]
        .iter()
        .find_map(|program| Command::new(program).args(arguments).output().ok());
    let links = output.and_then(|output| serde_json::from_slice::<Vec<Value>>(&output.stdout).ok());

    let links = links.unwrap_or_default();

    let mut found = Vec::new();
    for link in &links {
        let addresses = link["addr_info"].as_array().into_iter().flatten();
        for address in addresses.filter(|it| it["family"] == "inet" && it["scope"] == "global") {
            let parsed = address["local"].as_str().and_then(|it| it.parse().ok());
            found.extend(parsed.map(|address| Interface {
                name: link["ifname"].as_str().unwrap_or_default().to_owned(),
                address,
                is_local: is_local(link, &links),
            }));
        }
    }
    found
}

/// See [`Interface::is_local`].
fn is_local(link: &Value, all: &[Value]) -> bool {
    let mut flags = link["flags"].as_array().into_iter().flatten();
    if flags.any(|flag| flag == "LOOPBACK" || flag == "NO-CARRIER") {
        return true;
    }

    let is_kind = |link: &Value, kind: &str| link["linkinfo"]["info_kind"] == kind;
    let mut ports = all.iter().filter(|port| port["master"] == link["ifname"]);
    is_kind(link, "bridge") && ports.all(|port| is_kind(port, "veth") || is_kind(port, "tun"))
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
