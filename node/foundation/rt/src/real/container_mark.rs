//! Recognizes connections from containers, which must never pass for a trusted local caller.
//!
//! Masquerading gives a container the address of its machine, so the address cannot tell. Instead,
//! each worker's firewall overwrites the IP TTL of its containers' TCP packets with a value that no
//! operating system uses (`docs/internals/decisions/container-mark.md`).

use std::os::fd::AsFd;

/// The TTL of a container's packets. Operating systems start at 64, 128 or 255.
pub const CONTAINER_TTL: u32 = 192;
/// Each router subtracts one.
const HOPS_MAX: u32 = 48;

/// Whether an accepted TCP connection comes from a container with its own network namespace.
pub fn is_from_container(accepted: &impl AsFd) -> bool {
    // Linux stores the TTL of the handshake's last packet in this field, which TCP does not
    // otherwise use. It is also what `IP_PKTOPTIONS` reports as the received TTL.
    let ttl = socket2::SockRef::from(accepted).multicast_ttl_v4();
    ttl.is_ok_and(|ttl| (CONTAINER_TTL - HOPS_MAX..=CONTAINER_TTL).contains(&ttl))
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::{Domain, Socket, Type};
    use std::net::{SocketAddr, TcpListener};

    #[test]
    fn only_the_marked_ttl_is_a_container() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        for (ttl, expected) in [
            (64, false),
            (128, false),
            (170, true),
            (192, true),
            (230, false),
        ] {
            let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            client.set_ttl_v4(ttl).unwrap();
            client.connect(&address.into()).unwrap();
            let (accepted, _) = listener.accept().unwrap();
            assert_eq!(is_from_container(&accepted), expected, "TTL {ttl}");
        }
    }
}
