//! Receives datagrams with the address that they were sent to, and responds from that address. A
//! socket on all addresses would choose another one, and clients drop such responses.

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// No datagram is larger.
pub(crate) const BYTES_MAX: usize = 1 << 16;

/// The sender of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    /// Where it arrived. None on a socket that did not come from [`bind`].
    own: Option<Own>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Own {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

/// Binds `host:port`.
pub(crate) async fn bind(address: &str) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address).await?;
    report_destinations(&socket, socket.local_addr()?.is_ipv6())?;
    Ok(socket)
}

/// Makes the kernel tell [`receive`] at which address a datagram has arrived.
pub(crate) fn report_destinations(socket: &impl AsFd, is_ipv6: bool) -> io::Result<()> {
    if is_ipv6 {
        setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    Ok(setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?)
}

/// A socket with a port of its own that exchanges datagrams only with `server`.
pub(crate) async fn connect(server: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    Ok(socket)
}

/// Returns the length of the next datagram, and its sender.
pub(crate) async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Client)> {
    let receive = || {
        let (mut parts, mut space) = (
            [IoSliceMut::new(buffer)],
            nix::cmsg_space!(in6_pktinfo, in_pktinfo),
        );
        let (socket, flags) = (socket.as_raw_fd(), MsgFlags::empty());
        let message = recvmsg::<SockaddrStorage>(socket, &mut parts, Some(&mut space), flags)?;
        // Without an interface, the routes of the machine decide where a response goes.
        let own = message.cmsgs()?.filter_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(own) => Some(Own::V4(in_pktinfo {
                ipi_ifindex: 0,
                ..own
            })),
            ControlMessageOwned::Ipv6PacketInfo(own) => Some(Own::V6(in6_pktinfo {
                ipi6_ifindex: 0,
                ..own
            })),
            _ => None,
        });
        // IPv4 on a dual-stack socket has both. Only the last has a local address for a broadcast.
        let own = own.last();
        let address = message.address.and_then(|from| {
            let four = from.as_sockaddr_in().map(|from| SocketAddr::from(*from));
            four.or_else(|| from.as_sockaddr_in6().map(|from| SocketAddr::from(*from)))
        });
        let address = address.ok_or(io::ErrorKind::InvalidData)?;
        Ok((message.bytes, Client { address, own }))
    };
    socket.async_io(Interest::READABLE, receive).await
}

/// Sends a datagram, unless the queue of the socket is full.
pub(crate) fn respond(socket: &UdpSocket, client: &Client, datagram: &[u8]) -> io::Result<()> {
    let control = client.own.as_ref().map(|own| match own {
        Own::V4(own) => ControlMessage::Ipv4PacketInfo(own),
        Own::V6(own) => ControlMessage::Ipv6PacketInfo(own),
    });
    let (parts, to) = (
        [IoSlice::new(datagram)],
        SockaddrStorage::from(client.address),
    );
    let flags = MsgFlags::MSG_DONTWAIT;
    sendmsg(
        socket.as_raw_fd(),
        &parts,
        control.as_slice(),
        flags,
        Some(&to),
    )?;
    Ok(())
}
