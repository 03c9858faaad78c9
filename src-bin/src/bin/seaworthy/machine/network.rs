//! The address of this machine, and whether its ports are free.

use super::record::Record;
use cli::Error;
use rt::Env;
use rustix::net::{AddressFamily, SocketType, connect, getsockname, socket};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

/// An address for documents (RFC 5737), to which only the default route leads.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// The address of the default route. Without one, that of the only network.
pub(super) fn own_address() -> Result<IpAddr, Error> {
    let towards = |address: Ipv4Addr| source((address, 1).into());
    if let Some(address) = towards(ELSEWHERE) {
        return Ok(address);
    }
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let found = BTreeSet::from_iter(routes.lines().filter_map(|line| {
        let network = u32::from_str_radix(line.split_whitespace().nth(1)?, 16).ok()?;
        towards(Ipv4Addr::from_bits(u32::from_be(network) | 1))
    }));
    let only = found.first().copied().filter(|_| found.len() == 1);
    only.ok_or_else(unknown_address)
}

/// The `given` address, or that from which this machine calls `manager`.
pub(super) fn address_towards(manager: &str, given: Option<IpAddr>) -> Result<IpAddr, Error> {
    let mut addresses = manager.to_socket_addrs().into_iter().flatten();
    match (given, addresses.find_map(source)) {
        (Some(given), Some(own)) if given.is_loopback() && !own.is_loopback() => {
            let message = format!("other machines cannot reach this one at {given}");
            Err(Error::usage(
                message,
                format!("leave out --address to use {own}"),
            ))
        }
        (given, own) => given.or(own).ok_or_else(unknown_address),
    }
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

pub(super) fn unknown_address() -> Error {
    let message = "cannot tell at which address other machines reach this one";
    Error::usage(message, "choose one of `ip address` with --address")
}

/// Checks the ports before the machine or the cluster records them.
pub(super) async fn check_free(env: &Env, record: &Record) -> Result<(), Error> {
    let of_manager = [record.http(), record.peer(), record.kafka(), record.etcd()];
    let of_manager = of_manager.into_iter().filter(|_| record.is_manager);
    for address in of_manager.chain([record.worker()]) {
        if let Err(error) = env.net.listen(&address).await {
            let hint = match error.kind() {
                std::io::ErrorKind::AddrNotAvailable => "choose one of `ip address` with --address",
                _ => "stop the program that has the port, or use others, such as --port-base 18000",
            };
            return Err(Error::local(error.to_string(), hint));
        }
    }
    Ok(())
}
