//! A container's connection to a name is established only when a task has accepted it. Entrypoints
//! rely on that: they wait for their database with `nc -z` or `wait-for-it`.
//!
//! A listening socket would complete each handshake at once. So a rule drops the SYN, and passes a
//! copy to the proxy (NFLOG, `linux/netfilter/nfnetlink_log.h`). When the proxy has reached a task,
//! it sends the SYN again, which now gets to its listener. Otherwise it responds with a reset.
//!
//! Of a connection that the kernel forwards, the proxy gets only the SYN-ACK, to count it.

use crate::gateway::set_options;
use crate::netlink::{self, attribute};
use base::sync::lock;
use nix::sys::socket::{setsockopt, sockopt};
use rt::net::{BoxFuture, SocketWrapper};
use rt::{Clock, Stream};
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

/// How long the kernel collects SYN-ACKs for one datagram, in hundredths of a second.
const BATCH_CENTISECONDS: u32 = 5;
/// Room in the kernel for some thousand SYNs, also while no proxy runs.
const QUEUE_BYTES: usize = 8 << 20;
/// A client that does not complete its handshake in this time has given up.
const COMPLETE_MAX: Duration = Duration::from_secs(1);

const NLMSG_ERROR: u16 = 2;
const NFULNL_MSG_PACKET: u16 = 0x400;
const NFULNL_MSG_CONFIG: u16 = 0x401;
const NFULA_CFG_CMD: u16 = 1;
const NFULA_CFG_TIMEOUT: u16 = 4;
const NFULNL_CFG_CMD_BIND: u8 = 1;
const NFULA_PAYLOAD: u16 = 9;
const IPPROTO_TCP: u8 = 6;
const IPPROTO_RAW: i32 = 255;
/// A header of TCP without options.
const TCP_HEADER_BYTES: usize = 20;
const SYN_AND_ACK: u8 = 0x12;
const RST_AND_ACK: u8 = 0x14;

/// A socket that gets the packets of an NFLOG group.
pub(crate) fn subscribe(group: u16) -> io::Result<OwnedFd> {
    let mut socket = netlink::open()?;
    // In a user namespace the limit of the machine applies.
    setsockopt(&socket, sockopt::RcvBufForce, &QUEUE_BYTES)
        .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &QUEUE_BYTES))?;
    let mut bind = attribute(NFULA_CFG_CMD, &[NFULNL_CFG_CMD_BIND]);
    bind.extend(attribute(
        NFULA_CFG_TIMEOUT,
        &BATCH_CENTISECONDS.to_be_bytes(),
    ));
    socket.send(&netlink::request(NFULNL_MSG_CONFIG, group, &bind))?;
    // The kernel responds at once, and only with an error.
    let mut response = [0; netlink::HEAD_BYTES];
    if socket.read(&mut response).is_ok() && netlink::body(&response, NLMSG_ERROR).is_some() {
        return Err(io::Error::other(format!(
            "another process uses the NFLOG group {group}, or the kernel module nfnetlink_log is \
             missing"
        )));
    }
    Ok(socket.into())
}

/// The first packet of a client or a server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Syn {
    pub(crate) from: SocketAddrV4,
    pub(crate) to: SocketAddrV4,
    /// That of TCP, with its options. A client sends any data again.
    header: Vec<u8>,
}

impl Syn {
    pub(crate) fn of_message(message: &[u8]) -> Option<Self> {
        let attributes = netlink::body(message, NFULNL_MSG_PACKET)?;
        Self::parse(netlink::find(attributes, NFULA_PAYLOAD)?)
    }

    pub(crate) fn is_from_server(&self) -> bool {
        self.header[13] & SYN_AND_ACK == SYN_AND_ACK
    }

    /// Offsets are those of RFC 791 and RFC 9293.
    fn parse(packet: &[u8]) -> Option<Self> {
        let segment = packet.get(usize::from(packet.first()? & 0xf) * 4..)?;
        let header = segment.get(..usize::from(segment.get(12)? >> 4) * 4)?;
        let end = |address: usize, port: usize| {
            let address: [u8; 4] = *packet.get(address..)?.first_chunk()?;
            let port = u16::from_be_bytes(*header.get(port..)?.first_chunk()?);
            Some(SocketAddrV4::new(address.into(), port))
        };
        (header.len() >= TCP_HEADER_BYTES).then_some(Syn {
            from: end(12, 0)?,
            to: end(16, 2)?,
            header: header.to_vec(),
        })
    }

    fn again(&self) -> Vec<u8> {
        packet(self.from, self.to, self.header.clone())
    }

    /// The response of a closed port.
    fn reset(&self) -> Vec<u8> {
        let sequence = u32::from_be_bytes([4, 5, 6, 7].map(|at| self.header[at]));
        let mut header = vec![0; TCP_HEADER_BYTES];
        header[8..12].copy_from_slice(&sequence.wrapping_add(1).to_be_bytes());
        header[12..14].copy_from_slice(&[5 << 4, RST_AND_ACK]);
        packet(self.to, self.from, header)
    }

    fn key(&self) -> Key {
        (IpAddr::V4(*self.from.ip()), self.to, self.from.port())
    }
}

/// A packet with this header of TCP, which gets its ports and its checksum (RFC 1071). The kernel
/// fills in the length and the checksum of IP.
fn packet(from: SocketAddrV4, to: SocketAddrV4, mut header: Vec<u8>) -> Vec<u8> {
    header[..4].copy_from_slice(&[from, to].map(|end| end.port().to_be_bytes()).concat());
    header[16..18].fill(0);
    let addresses = [from, to].map(|end| end.ip().octets()).concat();
    let words = addresses.as_chunks().0.iter().chain(header.as_chunks().0);
    let sum = words.fold(u16::from(IPPROTO_TCP) + header.len() as u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    header[16..18].copy_from_slice(&(!sum).to_be_bytes());
    let ip = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, IPPROTO_TCP, 0, 0];
    [&ip[..], &addresses, &header].concat()
}

/// The caller's address, what it has called, and its own port.
type Key = (IpAddr, SocketAddrV4, u16);

/// The handshakes that have begun.
pub(crate) struct Handshakes {
    clock: Clock,
    gateway: Ipv4Addr,
    raw: Socket,
    /// With a sender once the SYN has been passed on.
    open: Mutex<BTreeMap<Key, Option<oneshot::Sender<TcpStream>>>>,
}

impl Handshakes {
    pub(crate) fn new(clock: &Clock, gateway: Ipv4Addr) -> io::Result<Self> {
        let raw = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(IPPROTO_RAW)));
        let raw = raw
            .map_err(|error| io::Error::other(format!("give the worker CAP_NET_RAW ({error})")))?;
        raw.set_nonblocking(true)?;
        Ok(Handshakes {
            clock: clock.clone(),
            gateway,
            raw,
            open: Mutex::default(),
        })
    }

    /// A connection that is established by its first use, and refused if it is dropped before. None
    /// for a repeated SYN.
    pub(crate) fn hold(self: &Arc<Self>, syn: Syn) -> Option<Stream> {
        match lock(&self.open).entry(syn.key()) {
            Entry::Vacant(entry) => entry.insert(None),
            Entry::Occupied(_) => return None,
        };
        let held = Held {
            handshakes: Arc::clone(self),
            syn,
            is_released: false,
        };
        let deferred: Box<dyn SocketWrapper> = Box::new(Deferred::Held(Box::pin(held.release())));
        Some(Box::new(deferred))
    }

    /// Passes an accepted connection to the stream that waits for it, or returns it. The caller's
    /// port is not compared: address translation may have changed it.
    pub(crate) fn complete(
        &self,
        from: IpAddr,
        to: SocketAddrV4,
        client: TcpStream,
    ) -> Result<(), TcpStream> {
        let mut open = lock(&self.open);
        let mut alike = open.range_mut((from, to, 0)..=(from, to, u16::MAX));
        match alike.find_map(|(_, waiting)| waiting.take()) {
            Some(waiting) => waiting.send(client),
            None => Err(client),
        }
    }

    /// Resets a client if the other end of its connection to `name` is gone, or if conntrack has
    /// forgotten it. A reset needs the exact sequence number, which only the client knows. An
    /// unexpected SYN makes it send an ACK (RFC 5961). A live server ignores that; a kernel without
    /// the connection responds with the reset.
    pub(crate) fn provoke_reset(&self, client: SocketAddrV4, name: SocketAddrV4) {
        let mut header = vec![0; TCP_HEADER_BYTES];
        header[12..14].copy_from_slice(&[5 << 4, SYN_AND_ACK]);
        self.send(&packet(name, client, header), *client.ip());
    }

    /// After an error, the client repeats its SYN.
    fn send(&self, packet: &[u8], next_hop: Ipv4Addr) {
        let next_hop = SocketAddrV4::new(next_hop, 0).into();
        if let Err(error) = self.raw.send_to(packet, &next_hop) {
            tracing::debug!(%error, "cannot respond to the SYN of a container");
        }
    }
}

struct Held {
    handshakes: Arc<Handshakes>,
    syn: Syn,
    is_released: bool,
}

impl Held {
    async fn release(mut self) -> Option<TcpStream> {
        self.is_released = true;
        let (all, (sender, accepted)) = (&self.handshakes, oneshot::channel());
        lock(&all.open).insert(self.syn.key(), Some(sender));
        all.send(&self.syn.again(), all.gateway);
        let client = all.clock.timeout(COMPLETE_MAX, accepted).await.ok()?.ok()?;
        set_options(&client).ok().map(|()| client)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        lock(&self.handshakes.open).remove(&self.syn.key());
        if !self.is_released {
            self.handshakes.send(&self.syn.reset(), *self.syn.from.ip());
        }
    }
}

/// One task must poll both of its directions.
enum Deferred {
    Held(BoxFuture<'static, Option<TcpStream>>),
    Released(Option<TcpStream>),
}

impl Deferred {
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut TcpStream>>> {
        if let Deferred::Held(releasing) = self {
            *self = Deferred::Released(ready!(releasing.as_mut().poll(cx)));
            cx.waker().wake_by_ref(); // The other direction may have waited, too.
        }
        Poll::Ready(match self {
            Deferred::Released(Some(stream)) => Ok(Pin::new(stream)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl SocketWrapper for Deferred {
    fn socket(&self) -> Option<&TcpStream> {
        match self {
            Deferred::Held(_) => None,
            Deferred::Released(stream) => stream.as_ref(),
        }
    }
}

impl AsyncRead for Deferred {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Deferred {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(cx))?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Containers have raw sockets, so a packet can be anything.
        #[test]
        fn a_packet_is_passed_on_or_refused_between_its_own_addresses(
            bytes in prop::collection::vec(any::<u8>(), 0..130)
        ) {
            if let Some(syn) = Syn::parse(&bytes) {
                let ends = |packet: Vec<u8>| Syn::parse(&packet).map(|sent| (sent.from, sent.to));
                prop_assert_eq!(ends(syn.again()), Some((syn.from, syn.to)));
                prop_assert_eq!(ends(syn.reset()), Some((syn.to, syn.from)));
            }
        }
    }
}
