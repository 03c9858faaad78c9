//! Messages to and from netfilter (`linux/netfilter/nfnetlink.h`).

use socket2::{Domain, Protocol, Socket, Type};
use std::io;

const AF_NETLINK: i32 = 16;
const NETLINK_NETFILTER: i32 = 12;
const AF_INET: u8 = 2;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;
pub(crate) const NLA_F_NESTED: u16 = 1 << 15;
/// `nlmsghdr` and `nfgenmsg`.
pub(crate) const HEAD_BYTES: usize = 20;

/// The kernel sends no larger datagram of messages.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 32 << 10;

/// A socket that never blocks.
pub(crate) fn open() -> io::Result<Socket> {
    let protocol = Protocol::from(NETLINK_NETFILTER);
    let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

pub(crate) fn request(kind: u16, resource: u16, attributes: &[u8]) -> Vec<u8> {
    let mut message = Vec::from(((HEAD_BYTES + attributes.len()) as u32).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(NLM_F_REQUEST.to_ne_bytes());
    message.extend([0; 8]); // Sequence number and sender.
    message.extend([AF_INET, 0]);
    message.extend(resource.to_be_bytes());
    message.extend(attributes);
    message
}

/// A request for all entries.
pub(crate) fn dump_request(kind: u16) -> Vec<u8> {
    let mut message = request(kind, 0, &[]);
    message[6..8].copy_from_slice(&(NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    message
}

/// The messages in one datagram.
pub(crate) fn messages(mut datagram: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(*datagram.first_chunk()?) as usize;
        let message = datagram.get(..length.max(HEAD_BYTES))?;
        datagram = datagram
            .get(message.len().next_multiple_of(4)..)
            .unwrap_or_default();
        Some(message)
    })
}

/// The attributes of a message, if it has this type.
pub(crate) fn body(message: &[u8], kind: u16) -> Option<&[u8]> {
    message
        .get(HEAD_BYTES..)
        .filter(|_| number(message, 4) == Some(kind))
}

/// Length, type, value, and padding to four bytes.
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len() as u16;
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// The value of the first attribute of this type.
pub(crate) fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(number(attributes, 0)?);
        let value = attributes.get(4..length)?;
        if number(attributes, 2)? & !NLA_F_NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn number(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}
