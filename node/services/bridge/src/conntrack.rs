//! Asks the kernel where a datagram was sent before DNAT changed its destination.
//! `SO_ORIGINAL_DST` does that only for TCP. Also lists and deletes entries.
//!
//! The messages are those of ctnetlink (`linux/netfilter/nfnetlink_conntrack.h`).

use crate::netlink::{self, NLA_F_NESTED, attribute, find};
use crate::subnet::Subnet;
use socket2::Socket;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddrV4};

const IPPROTO_UDP: u8 = 17;
/// Types of messages: the end of a list, an entry, and the requests for entries.
const NLMSG_DONE: u16 = 3;
const CT_NEW: u16 = 0x100;
const CT_GET: u16 = 0x101;
const CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
/// The first of the states in which both sides have closed.
const TCP_CONNTRACK_TIME_WAIT: u8 = 7;

/// A TCP connection.
pub(crate) struct Flow {
    pub(crate) client: SocketAddrV4,
    /// What the client has connected to.
    pub(crate) destination: SocketAddrV4,
    /// Where DNAT has sent it.
    pub(crate) server: Ipv4Addr,
    /// The kernel's key for it.
    tuple: Vec<u8>,
}

/// How new rules differ from those under which the kernel has created its entries.
pub(crate) struct RuleChange {
    /// The addresses of containers that have ended.
    pub(crate) released: BTreeSet<Ipv4Addr>,
    /// The ports of the machine that lead to a container from now on.
    pub(crate) new_ports: BTreeSet<u16>,
    pub(crate) subnet: Subnet,
}

pub(crate) struct Conntrack(Socket);

impl Conntrack {
    pub(crate) fn open() -> io::Result<Self> {
        netlink::open().map(Conntrack)
    }

    /// Where `client` has sent the datagrams that arrive at `own`. It never waits: the kernel has
    /// queued its one response when the request is sent.
    pub(crate) fn destination(
        &mut self,
        own: SocketAddrV4,
        client: SocketAddrV4,
    ) -> io::Result<SocketAddrV4> {
        let mut response = [0; 1_024];
        self.0.send(&request(own, client))?;
        let length = self.0.read(&mut response)?;
        let missing =
            "the kernel has no entry for it, or the module nf_conntrack_netlink is missing";
        parse(&response[..length]).ok_or_else(|| io::Error::other(missing))
    }

    /// The TCP connections that are not closed.
    pub(crate) fn open_flows(&mut self) -> io::Result<Vec<Flow>> {
        self.list(open_flow)
    }

    /// Ends the translation of a connection, unless it has ended already.
    pub(crate) fn delete(&self, flow: &Flow) -> io::Result<()> {
        self.delete_tuple(&flow.tuple)
    }

    /// Deletes the entries that would bypass a change of the rules. A client that keeps sending
    /// from one UDP socket renews its entry for ever.
    pub(crate) fn delete_stale(&mut self, change: &RuleChange) -> io::Result<()> {
        for tuple in self.list(|entry| stale_tuple(entry, change))? {
            self.delete_tuple(&tuple)?;
        }
        Ok(())
    }

    /// Deletes the entries of closed TCP connections. Returns how many others each client has.
    pub(crate) fn delete_closed(&mut self) -> io::Result<BTreeMap<Ipv4Addr, usize>> {
        let mut open = BTreeMap::new();
        let closed = self.list(|entry| {
            let original = find(entry, CTA_TUPLE_ORIG)?;
            if is_closed(entry) == Some(true) {
                return Some(original.to_vec());
            }
            *open.entry(address(original, CTA_IP_V4_SRC)?).or_default() += 1;
            None
        })?;

        for tuple in closed {
            self.delete_tuple(&tuple)?;
        }
        Ok(open)
    }

    /// What `select` returns for all entries. Each read makes the kernel queue the next part.
    fn list<T>(&mut self, mut select: impl FnMut(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
        let (mut selected, mut buffer) = (Vec::new(), vec![0; netlink::DATAGRAM_BYTES_MAX]);
        self.0.send(&netlink::dump_request(CT_GET))?;
        loop {
            let length = self.0.read(&mut buffer)?;
            for message in netlink::messages(&buffer[..length]) {
                if netlink::body(message, NLMSG_DONE).is_some() {
                    return Ok(selected);
                }
                let missing =
                    || io::Error::other("the kernel module nf_conntrack_netlink is missing");
                selected.extend(select(netlink::body(message, CT_NEW).ok_or_else(missing)?));
            }
        }
    }

    fn delete_tuple(&self, tuple: &[u8]) -> io::Result<()> {
        let key = attribute(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple);
        self.0.send(&netlink::request(CT_DELETE, 0, &key)).map(drop)
    }
}

/// The request for the entry whose replies go from `own` to `client`.
fn request(own: SocketAddrV4, client: SocketAddrV4) -> Vec<u8> {
    let addresses = [
        attribute(CTA_IP_V4_SRC, &own.ip().octets()),
        attribute(CTA_IP_V4_DST, &client.ip().octets()),
    ];
    let ports = [
        attribute(CTA_PROTO_NUM, &[IPPROTO_UDP]),
        attribute(CTA_PROTO_SRC_PORT, &own.port().to_be_bytes()),
        attribute(CTA_PROTO_DST_PORT, &client.port().to_be_bytes()),
    ];
    let tuple = [
        attribute(CTA_TUPLE_IP | NLA_F_NESTED, &addresses.concat()),
        attribute(CTA_TUPLE_PROTO | NLA_F_NESTED, &ports.concat()),
    ];
    let body = attribute(CTA_TUPLE_REPLY | NLA_F_NESTED, &tuple.concat());
    netlink::request(CT_GET, 0, &body)
}

/// The original destination in an entry. None for an error.
fn parse(message: &[u8]) -> Option<SocketAddrV4> {
    let tuple = find(netlink::body(message, CT_NEW)?, CTA_TUPLE_ORIG)?;
    endpoint(tuple, CTA_IP_V4_DST, CTA_PROTO_DST_PORT)
}

/// None for other protocols than TCP.
fn is_closed(entry: &[u8]) -> Option<bool> {
    let tcp = find(find(entry, CTA_PROTOINFO)?, CTA_PROTOINFO_TCP)?;
    Some(*find(tcp, CTA_PROTOINFO_TCP_STATE)?.first()? >= TCP_CONNTRACK_TIME_WAIT)
}

fn open_flow(entry: &[u8]) -> Option<Flow> {
    if is_closed(entry)? {
        return None;
    }
    let (original, reply) = (find(entry, CTA_TUPLE_ORIG)?, find(entry, CTA_TUPLE_REPLY)?);
    Some(Flow {
        client: endpoint(original, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?,
        destination: endpoint(original, CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?,
        server: *endpoint(reply, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?.ip(),
        tuple: original.to_vec(),
    })
}

/// The kernel's key for the entry, if it must be deleted.
fn stale_tuple(entry: &[u8], change: &RuleChange) -> Option<Vec<u8>> {
    let (original, reply) = (find(entry, CTA_TUPLE_ORIG)?, find(entry, CTA_TUPLE_REPLY)?);
    let source = |tuple| endpoint(tuple, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT);
    let destination = |tuple| endpoint(tuple, CTA_IP_V4_DST, CTA_PROTO_DST_PORT);
    let (client, called, server) = (source(original)?, destination(original)?, source(reply)?);
    let is_udp = find(find(original, CTA_TUPLE_PROTO)?, CTA_PROTO_NUM)? == [IPPROTO_UDP];
    let is_released = |end: SocketAddrV4| change.released.contains(end.ip());

    let is_stale = if is_udp {
        let is_translated = server != called || destination(reply)? != client;
        let misses_port = !is_translated && change.new_ports.contains(&called.port());
        is_released(client) || is_released(server) || misses_port
    } else {
        // The forwarder needs the entries of names to reset their clients, and then deletes them.
        is_released(server) && !change.subnet.names().contains(called.ip())
    };
    is_stale.then(|| original.to_vec())
}

fn address(tuple: &[u8], kind: u16) -> Option<Ipv4Addr> {
    let octets: [u8; 4] = find(find(tuple, CTA_TUPLE_IP)?, kind)?.try_into().ok()?;
    Some(octets.into())
}

fn endpoint(tuple: &[u8], address_kind: u16, port_kind: u16) -> Option<SocketAddrV4> {
    let port = find(find(tuple, CTA_TUPLE_PROTO)?, port_kind)?;
    let port = u16::from_be_bytes(port.try_into().ok()?);
    Some(SocketAddrV4::new(address(tuple, address_kind)?, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_entry_has_a_destination() {
        let name = "10.9.8.1:53".parse().unwrap();
        let mut entry = request("10.9.0.2:4000".parse().unwrap(), name);
        entry[netlink::HEAD_BYTES + 2..][..2]
            .copy_from_slice(&(CTA_TUPLE_ORIG | NLA_F_NESTED).to_ne_bytes());
        assert_eq!(parse(&entry), None, "another type of message");
        entry[4..6].copy_from_slice(&CT_NEW.to_ne_bytes());
        assert_eq!(parse(&entry), Some(name));
        assert!((0..entry.len()).all(|length| parse(&entry[..length]).is_none()));
    }
}
