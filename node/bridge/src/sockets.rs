//! The sockets of a worker on the gateway of its subnet.
//!
//! They are bound before the bridge exists, and serve as the lock of the subnet: only one process
//! of a machine can have them, and the kernel releases them however it ends.

use crate::subnet::Subnet;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use tokio::net::{TcpListener, UdpSocket};

/// Port of the name server. Another program may have port 53 on all addresses. Linux uses lower
/// ports for outgoing connections.
pub(crate) const DNS_PORT: u16 = 61_053;
/// Port that gets all connections to the addresses of names.
pub(crate) const PROXY_PORT: u16 = 61_080;
/// Connections that wait to be accepted.
const BACKLOG: i32 = 1_024;

pub(crate) struct Sockets {
    pub(crate) dns_udp: UdpSocket,
    pub(crate) dns_tcp: TcpListener,
    pub(crate) proxy: TcpListener,
}

impl Sockets {
    pub(crate) fn bind(subnet: Subnet) -> io::Result<Self> {
        let bind = |kind, port| -> io::Result<Socket> {
            let socket = Socket::new(Domain::IPV4, kind, None)?;
            socket.set_nonblocking(true)?;
            socket.set_freebind_v4(true)?;
            socket.set_reuse_address(kind == Type::STREAM)?;
            socket.bind(&SocketAddrV4::new(subnet.gateway(), port).into())?;
            if kind == Type::STREAM {
                socket.listen(BACKLOG)?;
            }
            Ok(socket)
        };
        Ok(Sockets {
            dns_udp: UdpSocket::from_std(bind(Type::DGRAM, DNS_PORT)?.into())?,
            dns_tcp: TcpListener::from_std(bind(Type::STREAM, DNS_PORT)?.into())?,
            proxy: TcpListener::from_std(bind(Type::STREAM, PROXY_PORT)?.into())?,
        })
    }
}

/// Binds a TCP port without listening: others cannot have it, and connections are refused.
pub(crate) fn reserve(port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port).into())?;
    Ok(socket)
}
