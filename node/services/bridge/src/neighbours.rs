//! Probes and announcements of an address on its subnet: ARP (RFC 5227), and neighbour discovery
//! (RFC 4861).

use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage, bind};
use socket2::{Domain, Protocol, Socket, Type};
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

const ETHERTYPE_ARP: u16 = 0x0806;
/// Ethernet, IPv4, the lengths of their addresses, and the operation.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const OVERRIDE_FLAG: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
/// Packets that one look for a response reads.
const PACKETS_MAX: usize = 1_024;

/// The interfaces of this machine at one instant.
pub(crate) struct Interfaces(Vec<InterfaceAddress>);

/// The interface on the subnet of `address`.
pub(crate) struct Link {
    pub(crate) name: String,
    /// The address of this machine on that subnet.
    pub(crate) own_address: IpAddr,
    address: IpAddr,
    hardware: LinkAddr,
    /// Linux responds to ARP on all its interfaces, so it may hear itself.
    own_macs: Vec<[u8; 6]>,
}

impl Interfaces {
    pub(crate) fn read() -> Result<Self, String> {
        let all = getifaddrs().map_err(|error| format!("cannot list its interfaces: {error}"))?;
        Ok(Interfaces(all.collect()))
    }

    /// The name of an interface that has `address`.
    pub(crate) fn owner(&self, address: IpAddr) -> Option<&str> {
        let found = self
            .0
            .iter()
            .find(|entry| ip(entry.address) == Some(address))?;
        Some(found.interface_name.as_str())
    }

    pub(crate) fn link(&self, address: IpAddr) -> Option<Link> {
        let needed = InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST;
        let found = self.0.iter().find(|entry| {
            entry.flags.contains(needed)
                && !entry.flags.contains(InterfaceFlags::IFF_NOARP)
                && crate::subnet::Subnet::of_bridge(&entry.interface_name).is_none()
                && subnet(entry)
                    .is_some_and(|net| net.network() < address && address < net.broadcast())
        })?;
        // An address may have a label, such as `eth0:1`.
        let name = found.interface_name.split(':').next()?;
        let mut named = self.0.iter().filter(|entry| entry.interface_name == name);
        Some(Link {
            name: name.to_owned(),
            own_address: ip(found.address)?,
            address,
            hardware: named.find_map(hardware)?,
            own_macs: self
                .0
                .iter()
                .filter_map(|entry| hardware(entry)?.addr())
                .collect(),
        })
    }
}

impl Link {
    /// A socket that never blocks.
    pub(crate) fn open(&self) -> io::Result<Socket> {
        let socket = if self.address.is_ipv4() {
            let protocol = Protocol::from(i32::from(ETHERTYPE_ARP.to_be()));
            let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
            bind(socket.as_raw_fd(), &self.hardware)?;
            socket
        } else {
            let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
            // Receivers drop messages with any other hop limit.
            socket.set_multicast_hops_v6(255)?;
            socket.set_multicast_loop_v6(false)?;
            socket
        };
        socket.set_nonblocking(true)?;
        Ok(socket)
    }

    pub(crate) fn announce(&self, socket: &Socket) -> io::Result<()> {
        match self.address {
            IpAddr::V4(address) => self.send_arp(socket, address, address),
            IpAddr::V6(address) => self.send_icmp(socket, ADVERTISEMENT, address, ALL_NODES),
        }
    }

    /// Asks who has the address, without changing its entry in any cache.
    pub(crate) fn probe(&self, socket: &Socket) -> io::Result<()> {
        match self.address {
            IpAddr::V4(address) => self.send_arp(socket, Ipv4Addr::UNSPECIFIED, address),
            IpAddr::V6(address) => {
                let group = SOLICITED_NODES.to_bits() | (address.to_bits() & 0xff_ffff);
                self.send_icmp(socket, SOLICITATION, address, Ipv6Addr::from_bits(group))
            }
        }
    }

    /// The MAC address of another host that has claimed the address since the socket was opened.
    pub(crate) fn responder(&self, mut socket: &Socket) -> Option<[u8; 6]> {
        for _ in 0..PACKETS_MAX {
            let mut packet = [0u8; 32];
            let length = socket.read(&mut packet).ok()?;
            let (is_claim, mac) = match self.address {
                IpAddr::V4(address) => (packet[28..32] == address.octets(), &packet[22..28]),
                IpAddr::V6(address) => (
                    packet[0] == ADVERTISEMENT && packet[8..24] == address.octets(),
                    &packet[26..32],
                ),
            };
            if length == packet.len() && is_claim && self.own_macs.iter().all(|own| own[..] != *mac)
            {
                return mac.try_into().ok();
            }
        }
        None
    }

    pub(crate) fn mac(&self) -> [u8; 6] {
        self.hardware.addr().unwrap_or_default()
    }

    fn send_arp(&self, socket: &Socket, sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<()> {
        let mac = self.mac();
        let mut frame = vec![0xff_u8; 6];
        frame.extend(mac);
        frame.extend(ETHERTYPE_ARP.to_be_bytes());
        frame.extend(ARP_REQUEST);
        frame.extend(mac);
        frame.extend(sender.octets());
        frame.extend([0_u8; 6]);
        frame.extend(target.octets());
        socket.send(&frame).map(drop)
    }

    /// The kernel fills in the checksum.
    fn send_icmp(
        &self,
        socket: &Socket,
        kind: u8,
        target: Ipv6Addr,
        to: Ipv6Addr,
    ) -> io::Result<()> {
        // The option is the link-layer address of the target (2) or of the source (1).
        let (flags, option) = if kind == ADVERTISEMENT {
            (OVERRIDE_FLAG, 2_u8)
        } else {
            (0, 1)
        };
        let mut message = vec![kind, 0, 0, 0, flags, 0, 0, 0];
        message.extend(target.octets());
        message.extend([option, 1]);
        message.extend(self.mac());
        let to = SocketAddrV6::new(to, 0, 0, self.hardware.ifindex() as u32);
        socket.send_to(&message, &to.into()).map(drop)
    }
}

fn ip(address: Option<SockaddrStorage>) -> Option<IpAddr> {
    let address = address?;
    let ipv4 = address
        .as_sockaddr_in()
        .map(|socket| IpAddr::V4(socket.ip()));
    ipv4.or(address
        .as_sockaddr_in6()
        .map(|socket| IpAddr::V6(socket.ip())))
}

fn subnet(entry: &InterfaceAddress) -> Option<IpNet> {
    IpNet::with_netmask(ip(entry.address)?, ip(entry.netmask)?).ok()
}

fn hardware(entry: &InterfaceAddress) -> Option<LinkAddr> {
    entry.address.as_ref()?.as_link_addr().copied()
}
