//! The protocol between a worker and the process of its proxy, over a Unix socket.
//!
//! A message is its length (four bytes, big endian) and JSON. It may carry one socket. The worker
//! sends requests, and the proxy answers each with one response.
//!
//! A worker configures only a proxy that runs the same program. So only `Hello`, `Socket` as a
//! response, `Traffic`, `Drain` and `Stop` pass between versions. They may get more fields, and
//! unknown ones are ignored. Any other change to them needs a new [`PROTOCOL`].
#![expect(
    clippy::disallowed_types,
    reason = "a socket of the operating system; never simulated"
)]

use crate::sessions::Destination;
use crate::sockets::{Role, gateway_names};
use api_types::traffic::WorkerTraffic;
use base::types::{ServiceId, TaskId};
use proxy::tunnel::Auth;
use proxy::{Named, Table};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use service::networks::Networks;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use zeroize::Zeroizing;

pub(crate) const PROTOCOL: u32 = 1;
/// The socket of the proxy in the worker's directory. All proxies end when it is removed.
pub(crate) const SOCKET_FILE: &str = "proxy.sock";
const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Not `Debug`: it can contain private keys.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Hello {},
    /// Carries a socket for the next `Configure`.
    Socket {
        name: String,
    },
    Configure {
        setup: Box<Setup>,
        table: Box<Table>,
        /// PEM, by secret.
        certificates: BTreeMap<String, String>,
    },
    Ping {},
    Traffic {},
    /// Accept nothing more, and end after the last connection.
    Drain {},
    /// End now. There is no response.
    Stop {},
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Hello {
        protocol: u32,
        /// The arguments with which the proxy was started.
        #[serde(default)]
        arguments: Vec<String>,
        /// Number of the `Socket` messages that follow.
        #[serde(default)]
        sockets: usize,
    },
    /// Carries a socket.
    Socket {
        name: String,
    },
    Traffic(WorkerTraffic),
    Done {},
}

/// What a proxy does besides following its table. Not `Debug`: it contains a private key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    /// The addresses of the table that the worker could bind.
    pub(crate) ports: BTreeSet<String>,
    /// Where the published UDP ports lead that the worker could bind, by `host:port`.
    pub(crate) udp_ports: BTreeMap<String, Destination>,
    /// Where the host ports of containers lead, by `host:port`.
    pub(crate) host_ports: BTreeMap<String, Named>,
    /// The addresses for tunnels that the worker could bind.
    pub(crate) tunnels: BTreeSet<String>,
    pub(crate) auth: Auth,
    pub(crate) gateway: Option<Ipv4Addr>,
    /// The containers, by address.
    pub(crate) callers: BTreeMap<Ipv4Addr, Caller>,
    /// Whether tasks without an image use the name server.
    pub(crate) has_commands: bool,
}

impl Setup {
    /// The names of all its sockets.
    pub(crate) fn sockets(&self) -> BTreeSet<String> {
        let both = |address| [Role::HostTcp, Role::HostUdp].map(|role| role.name(address));
        let ports = self.ports.iter().map(|address| Role::Port.name(address));
        let udp_ports = self
            .udp_ports
            .keys()
            .map(|address| Role::PortUdp.name(address));
        ports
            .chain(udp_ports)
            .chain(
                self.tunnels
                    .iter()
                    .map(|address| Role::Tunnel.name(address)),
            )
            .chain(self.host_ports.keys().flat_map(both))
            .chain(self.gateway.into_iter().flat_map(gateway_names))
            .collect()
    }
}

/// What the proxy must know about a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Caller {
    pub(crate) task: TaskId,
    pub(crate) service: ServiceId,
    pub(crate) slot: u64,
    pub(crate) stack: Option<String>,
    pub(crate) networks: Networks,
    /// Whether it reaches nothing but its networks.
    pub(crate) is_internal: bool,
    /// Empty: those of the machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) dns_servers: Vec<std::net::IpAddr>,
}

/// One end of a connection. It is unusable after an error, or if a send or receive was cancelled.
pub(crate) struct Channel(UnixStream);

impl Channel {
    /// Fails if the other end belongs to another user.
    pub(crate) fn new(stream: UnixStream) -> io::Result<Self> {
        let user = stream.peer_cred()?.uid();
        if user != rustix::process::geteuid().as_raw() {
            let why = format!("the other end of {SOCKET_FILE} runs as user {user}");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        Ok(Channel(stream))
    }

    pub(crate) async fn send(
        &mut self,
        message: &impl Serialize,
        socket: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let json = Zeroizing::new(serde_json::to_vec(message)?);
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        let length = length.to_be_bytes();
        let send = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if socket.is_some() {
                let fits = control.push(SendAncillaryMessage::ScmRights(socket.as_slice()));
                assert!(fits, "the buffer has space for one socket");
            }
            let parts = [IoSlice::new(&length)];
            Ok(sendmsg(&self.0, &parts, &mut control, SendFlags::NOSIGNAL)?)
        };
        let sent = self.0.async_io(Interest::WRITABLE, send).await?;
        self.0.write_all(&length[sent..]).await?;
        self.0.write_all(&json).await
    }

    pub(crate) async fn receive<T: DeserializeOwned>(
        &mut self,
    ) -> io::Result<(T, Option<OwnedFd>)> {
        let mut length = [0; 4];
        let receive = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut parts = [IoSliceMut::new(&mut length)];
            // No task must inherit the socket.
            let read = recvmsg(&self.0, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            let socket = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
                _ => None,
            });
            Ok((read.bytes, socket))
        };
        let (read, socket) = self.0.async_io(Interest::READABLE, receive).await?;
        self.0.read_exact(&mut length[read..]).await?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(invalid(format!("a message has {length} bytes")));
        }
        let mut json = Zeroizing::new(vec![0; length]);
        self.0.read_exact(&mut json).await?;
        // The text of the error could quote a key.
        let message = serde_json::from_slice(&json)
            .map_err(|error| invalid(format!("a message is invalid at byte {}", error.column())))?;
        Ok((message, socket))
    }

    /// Completes when the other end has closed, while no response is due. It may be cancelled.
    pub(crate) async fn closed(&mut self) {
        self.0.read_u8().await.ok();
    }
}

/// Whether the other end has closed the connection.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

pub(crate) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// A short path of a file in `dir`, valid while the returned directory is open. The path of a Unix
/// socket has at most 107 bytes.
pub(crate) fn short_path(dir: &Path, file: &str) -> io::Result<(File, PathBuf)> {
    let dir = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{file}", dir.as_raw_fd());
    Ok((dir, path.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json, to_value};

    #[test]
    fn messages_between_versions_keep_their_form_and_ignore_unknown_fields() {
        for (request, name) in [
            (Request::Hello {}, "hello"),
            (Request::Traffic {}, "traffic"),
            (Request::Drain {}, "drain"),
            (Request::Stop {}, "stop"),
        ] {
            assert_eq!(to_value(request).unwrap(), json!({ name: {} }));
            assert!(from_value::<Request>(json!({ name: { "new": 1 } })).is_ok());
        }
        let hello = json!({ "hello": { "protocol": 1, "sockets": 2, "new": 1 } });
        let known = Response::Hello {
            protocol: PROTOCOL,
            arguments: Vec::new(),
            sockets: 2,
        };
        assert_eq!(from_value::<Response>(hello).unwrap(), known);
        let socket = json!({ "socket": { "name": "port/0.0.0.0:80", "new": 1 } });
        let name = Role::Port.name("0.0.0.0:80");
        assert_eq!(
            from_value::<Response>(socket).unwrap(),
            Response::Socket { name }
        );
    }
}
