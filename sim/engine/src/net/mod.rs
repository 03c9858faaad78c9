//! The simulated network: byte streams between named hosts, with every behaviour of TCP that a
//! program can observe.
//!
//! Connections have latency, bandwidth, loss (as delay) and a window. They hang, are refused, reset
//! or half-closed, read and write partially, and get no packets when the peer loses power. madsim's
//! own network does none of that faithfully, so this module uses only its executor and timers.
//!
//! Map: [`Network`] is the interface for the simulator (its faults are in `faults` and `gray`),
//! `stream` that for nodes; `core` has state, event queue and pump; `dial`, `pipe`, `window` and
//! `shutdown` are the behaviour of connections; `conn` and `link` are plain state; `config` and
//! `trace` are configuration and statistics; `capture` copies the traffic for the replay page.
//!
//! Invariants: bytes of one direction arrive in order and once; nothing arrives through a blocked
//! link; a process that has ended neither sends nor receives; the same seed and the same calls give
//! the same events at the same nanosecond.
//!
//! Not simulated: UDP, routing, TIME_WAIT, urgent data,
//! keep-alive probes of idle connections (Linux sends the first after two hours), path MTU
//! discovery, congestion control.

mod capture;
pub mod config;
mod conn;
mod core;
mod dial;
mod faults;
pub mod floating;
mod gray;
mod link;
mod paths;
mod pipe;
mod shutdown;
mod stream;
mod trace;
mod window;

pub use capture::{Capture, Flow};
pub use config::{NetConfig, Span};
pub use conn::Owner;
pub use paths::{PathState, ServiceSocket};
pub use stream::{HostNet, SimListener, SimStream};
pub use trace::{Counters, HostName, NetTrace, Note, Pair};

use self::conn::{ConnId, HostId, ProcessId, Side};
use self::core::{Core, Shared};
use crate::task::spawn;
use rt::Rngs;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;

/// One end of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    pub peer: HostName,
    /// The port that was called.
    pub port: u16,
    pub is_accepted: bool,
    /// Whether the peer's FIN or RST has arrived.
    pub is_closed_by_peer: bool,
}

/// The network of one simulation. A clone is the same network.
///
/// Methods that take host names panic on an unknown name: otherwise a misspelt fault would do
/// nothing.
#[derive(Clone)]
pub struct Network {
    shared: Arc<Shared>,
}

impl Network {
    /// An empty network with random numbers from the `net.*` streams of `rngs`. Call inside the
    /// runtime: the pump starts on the caller's madsim node, which must be the simulator's own.
    pub fn new(config: NetConfig, rngs: &Rngs, trace: NetTrace) -> Self {
        let shared = Shared::new(config, rngs, trace);
        let pumped = Arc::clone(&shared);
        drop(spawn(async move {
            poll_fn(|context| pumped.poll_pump(context)).await;
        }));
        Network { shared }
    }

    /// A trace that ignores everything.
    pub fn untraced() -> NetTrace {
        Arc::new(|_, _| {})
    }

    /// Adds a host with power and with links to all others, unless it exists.
    pub fn add_host(&self, name: &str) {
        self.shared.with(|core| core.add_host(name));
    }

    /// The network for the next process of `host`, which is added if it is new. Its sockets fail
    /// permanently once the process is killed or loses power.
    pub fn driver(&self, host: &str) -> HostNet {
        self.driver_of(host, Owner::Main)
    }

    /// The same for one of several processes.
    pub fn driver_of(&self, host: &str, owner: Owner) -> HostNet {
        let process = self.shared.with(|core| {
            let host = core.add_host(host);
            let incarnation = core.hosts[usize::from(host.0)].incarnations[owner as usize];
            ProcessId {
                host,
                owner,
                incarnation,
            }
        });
        HostNet::new(Arc::clone(&self.shared), process)
    }

    /// Gives `host` the next free IP address, which means the same as its name.
    pub fn add_address(&self, host: &str) -> IpAddr {
        self.on_host(host, |core, host| {
            let number = u8::try_from(core.addresses.len() + 1).expect("fewer than 256 machines");
            let address = IpAddr::from([192, 168, 0, number]);
            core.addresses.insert(address.to_string(), host);
            address
        })
    }

    /// Takes an address away from its host. Packets to it are dropped from now on.
    pub fn remove_address(&self, address: IpAddr) {
        self.shared.with(|core| {
            let nobody = core.add_host("nobody");
            core.host_power_loss(nobody);
            core.addresses.insert(address.to_string(), nobody);
        });
    }

    /// The name of the host in `address`, which is a name or an IP address, with or without a port.
    pub fn host_of(&self, address: &str) -> Option<String> {
        let host = address.split(':').next()?;
        self.shared
            .with(|core| Some(core.name(core.host(host)?).to_string()))
    }

    /// Copies all traffic into `capture` from now on.
    pub fn set_capture(&self, capture: Option<Capture>) {
        self.shared.with(|core| core.capture = capture);
    }

    /// Statistics of the run.
    pub fn counters(&self) -> Counters {
        self.shared.with(|core| core.counters)
    }

    pub fn open_connections(&self) -> usize {
        self.shared.with(|core| core.conns.len())
    }

    pub fn hosts(&self) -> Vec<HostName> {
        self.shared
            .with(|core| core.hosts.iter().map(|host| host.name.clone()).collect())
    }

    /// The connected sockets that a process holds.
    pub fn sockets(&self, host: &str, owner: Owner) -> Vec<Socket> {
        self.on_host(host, |core, host| {
            let ends = core.ends_of(|process| process.host == host && process.owner == owner);
            let socket = |(id, side): (ConnId, Side)| {
                let conn = core.conns.get(&id)?;
                let end = &conn.ends[side.index()];
                // Before the end of its handshake, only the kernel knows a connection.
                let backlog = core.listeners.get(&(host, end.port));
                let is_queued = backlog.is_some_and(|listener| listener.queue.contains(&id));
                (side == Side::Caller || end.is_accepted || is_queued).then(|| Socket {
                    peer: core.name(conn.host(side.peer())),
                    port: conn.ends[Side::Callee.index()].port,
                    is_accepted: side == Side::Callee,
                    is_closed_by_peer: end.eof || end.error.is_some(),
                })
            };
            ends.into_iter().filter_map(socket).collect()
        })
    }

    /// Ends the network and its pump. Call at the end of a run, after the nodes were killed;
    /// otherwise their tasks leak.
    pub fn shutdown(&self) {
        self.shared.with(Core::shut_down);
    }

    /// Runs `work` on the state, with the number of `host`.
    fn on_host<T>(&self, host: &str, work: impl FnOnce(&mut Core, HostId) -> T) -> T {
        self.shared.with(|core| {
            let id = known(core, host);
            work(core, id)
        })
    }

    /// Runs `work` on the state, with the numbers of two hosts.
    fn on_pair<T>(
        &self,
        from: &str,
        to: &str,
        work: impl FnOnce(&mut Core, HostId, HostId) -> T,
    ) -> T {
        self.shared.with(|core| {
            let (from, to) = (known(core, from), known(core, to));
            work(core, from, to)
        })
    }
}

/// The number of `host`, which must exist.
fn known(core: &Core, host: &str) -> HostId {
    core.host(host)
        .unwrap_or_else(|| panic!("the network has no host {host}"))
}
