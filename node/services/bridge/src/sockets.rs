//! The listening sockets of a proxy. Its worker binds them, and both processes keep them open.
//!
//! Those on the gateway of a subnet are bound before the bridge exists, and serve as the lock of
//! the subnet: only one worker of a machine can have them, and the kernel releases them when it and
//! its proxy have ended.

use crate::subnet::Subnet;
use crate::{datagrams, handshake};
use socket2::{Domain, SockRef, Socket, Type};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::net::{TcpListener, UdpSocket};

pub(crate) use service::ports::{DNS_PORT, PROXY_PORT};
/// Connections that wait to be accepted, also while no proxy runs.
const BACKLOG: i32 = 4_096;

/// Sockets by [`Role::name`].
pub(crate) type Sockets = BTreeMap<String, Arc<OwnedFd>>;

/// What a socket is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// A published port, a port of routes, or an upstream.
    Port,
    PortUdp,
    HostTcp,
    HostUdp,
    DnsUdp,
    DnsTcp,
    /// Gets the connections to the addresses of names.
    Names,
    NamesUdp,
    /// Gets the first packets of the connections to names.
    Syns,
    /// Gets the connections of other workers to a container.
    Tunnel,
}

impl Role {
    /// The name of the socket on `address`. Other versions find their sockets by it.
    pub(crate) fn name(self, address: impl std::fmt::Display) -> String {
        let role = match self {
            Role::Port => "port",
            Role::PortUdp => "port-udp",
            Role::HostTcp => "host-tcp",
            Role::HostUdp => "host-udp",
            Role::DnsUdp => "dns-udp",
            Role::DnsTcp => "dns-tcp",
            Role::Names => "names",
            Role::NamesUdp => "names-udp",
            Role::Syns => "syns",
            Role::Tunnel => "tunnel",
        };
        format!("{role}/{address}")
    }
}

/// A socket in use. It counts as a reference to the descriptor that it is a copy of, so the owner
/// of that one can tell when all copies are closed.
pub(crate) struct InUse<T> {
    socket: T,
    _original: Arc<OwnedFd>,
}

impl<T> Deref for InUse<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.socket
    }
}

pub(crate) fn use_tcp(sockets: &Sockets, name: &str) -> io::Result<InUse<TcpListener>> {
    in_use(sockets, name, |copy| TcpListener::from_std(copy.into()))
}

pub(crate) fn use_udp(sockets: &Sockets, name: &str) -> io::Result<InUse<UdpSocket>> {
    in_use(sockets, name, |copy| UdpSocket::from_std(copy.into()))
}

fn in_use<T>(
    sockets: &Sockets,
    name: &str,
    register: fn(OwnedFd) -> io::Result<T>,
) -> io::Result<InUse<T>> {
    let missing = || io::Error::other(format!("the worker has sent no socket {name}"));
    let original = sockets.get(name).ok_or_else(missing)?;
    Ok(InUse {
        socket: register(original.try_clone()?)?,
        _original: Arc::clone(original),
    })
}

pub(crate) fn is_ipv6(socket: &OwnedFd) -> bool {
    SockRef::from(socket)
        .local_addr()
        .is_ok_and(|address| address.is_ipv6())
}

/// Binds `host:port`.
pub(crate) async fn bind(role: Role, address: &str) -> io::Result<OwnedFd> {
    if matches!(role, Role::HostUdp | Role::PortUdp) {
        return Ok(datagrams::bind(address).await?.into_std()?.into());
    }
    let listener = TcpListener::bind(address).await?;
    SockRef::from(&listener).listen(BACKLOG)?;
    Ok(listener.into_std()?.into())
}

/// Binds a port on all IPv4 and IPv6 addresses, whatever `net.ipv6.bindv6only` is.
pub(crate) fn bind_dual_stack(role: Role, port: u16) -> io::Result<OwnedFd> {
    let is_udp = matches!(role, Role::HostUdp | Role::PortUdp);
    let kind = if is_udp { Type::DGRAM } else { Type::STREAM };
    let socket = Socket::new(Domain::IPV6, kind, None)?;
    socket.set_only_v6(false)?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(!is_udp)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    if is_udp {
        datagrams::report_destinations(&socket, true)?;
    } else {
        socket.listen(BACKLOG)?;
    }
    Ok(socket.into())
}

pub(crate) fn gateway_names(gateway: Ipv4Addr) -> [String; 5] {
    [
        Role::DnsUdp,
        Role::DnsTcp,
        Role::Names,
        Role::NamesUdp,
        Role::Syns,
    ]
    .map(|role| role.name(gateway))
}

/// The gateway that some of these sockets are for.
pub(crate) fn gateway_of(sockets: &Sockets) -> Option<Ipv4Addr> {
    let prefix = Role::Names.name("");
    let mut names = sockets.keys();
    names.find_map(|name| name.strip_prefix(&prefix)?.parse().ok())
}

pub(crate) fn bind_gateway(subnet: Subnet) -> io::Result<Sockets> {
    let bind = |kind, port| -> io::Result<Arc<OwnedFd>> {
        let socket = Socket::new(Domain::IPV4, kind, None)?;
        socket.set_nonblocking(true)?;
        socket.set_freebind_v4(true)?;
        socket.set_reuse_address(kind == Type::STREAM)?;
        socket.bind(&SocketAddrV4::new(subnet.gateway(), port).into())?;
        if kind == Type::STREAM {
            socket.listen(BACKLOG)?;
        }
        Ok(Arc::new(socket.into()))
    };
    let [dns_udp, dns_tcp, names, names_udp, syns] = gateway_names(subnet.gateway());
    Ok(Sockets::from([
        (dns_udp, bind(Type::DGRAM, DNS_PORT)?),
        (dns_tcp, bind(Type::STREAM, DNS_PORT)?),
        (names, bind(Type::STREAM, PROXY_PORT)?),
        (names_udp, bind(Type::DGRAM, PROXY_PORT)?),
        (syns, Arc::new(handshake::subscribe(subnet.log_group())?)),
    ]))
}

/// Whether no program has this TCP port, on any address.
pub(crate) fn is_free(port: u16) -> bool {
    let address = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port).into();
    Socket::new(Domain::IPV4, Type::STREAM, None).is_ok_and(|socket| socket.bind(&address).is_ok())
}
