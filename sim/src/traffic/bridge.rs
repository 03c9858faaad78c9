//! The container network of one machine, in place of the crate `bridge`.
//!
//! Like that, it resolves names with the proxy's table, hands connections to the proxy, and accepts
//! its tunnels. Bytes between a container and its proxy pass through memory. Not simulated: DNS
//! messages, the packet filter, and UDP.

use super::forwarding::Flows;
use super::hang::Hang;
use super::lock;
use super::proxy_process::ProxyProcess;
use crate::env::net::{Network, Owner};
use crate::trace::Recorder;
use base::types::TaskId;
use madsim::time::timeout;
use proxy::table::DOMAIN;
use proxy::{Named, Proxy, tunnel};
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use worker_protocol::assignment::Assignment;

/// Less than the proxy reads at once, so that its writes are partial.
const SOCKET_BYTES: usize = 12 << 10;
/// Timeout of the handshake of a tunnel.
const OPEN_MAX: Duration = Duration::from_secs(5);
const BACKLOG: usize = 1_024;

/// A container's task, and its queue of new connections with their ports.
type Container = (TaskId, mpsc::Sender<(u16, Stream)>);

/// A clone is the same bridge. As a driver, it is the network of the proxy.
#[derive(Clone)]
pub(super) struct Bridge {
    pub(super) network: Network,
    pub(super) host: String,
    recorder: Recorder,
    pub(super) flows: Flows,
    pub(super) hang: Hang,
    pub(super) proxy: Arc<Mutex<Option<ProxyProcess>>>,
    containers: Arc<Mutex<BTreeMap<Ipv4Addr, Container>>>,
}

impl Bridge {
    pub(super) fn new(host: &str, network: Network, recorder: Recorder) -> Self {
        Bridge {
            host: host.to_owned(),
            network,
            flows: Flows::new(recorder.clone()),
            recorder,
            hang: Hang::default(),
            proxy: Arc::default(),
            containers: Arc::default(),
        }
    }

    /// The network of the machine.
    pub(super) fn net(&self) -> Net {
        Net::new(self.network.driver_of(&self.host, Owner::Machine))
    }

    /// The connections to a container, which has its address until the result is dropped.
    pub(super) fn attach(&self, task: TaskId, address: Ipv4Addr) -> mpsc::Receiver<(u16, Stream)> {
        self.flows.check_reset(address);
        let (sender, receiver) = mpsc::channel(BACKLOG);
        if let Some((other, queue)) = lock(&self.containers).insert(address, (task, sender))
            && !queue.is_closed()
        {
            self.recorder.fail(format!(
                "address_in_use: tasks {other} and {task} have {address}"
            ));
        }
        receiver
    }

    /// Connects the container `from` to a name.
    pub(super) fn connect_name(
        &self,
        from: &Assignment,
        name: &str,
        port: u16,
    ) -> io::Result<Stream> {
        let (table, spec) = (self.running_proxy()?.table(), &from.spec);
        let found = table.resolve_in(name, spec.stack.as_deref(), &spec.networks());
        let ((id, slot), container) = found
            .zip(from.container.as_ref())
            .ok_or(ErrorKind::NotFound)?;
        let slot = slot.map_or(String::new(), |slot| format!("{slot}."));
        let name = format!("{slot}{}{DOMAIN}", table.services[&id].name);
        self.connect_service(container.address, name, port)
    }

    /// Connects to the full name of a service, whatever its networks are.
    pub(super) fn connect_service(
        &self,
        from: Ipv4Addr,
        name: String,
        port: u16,
    ) -> io::Result<Stream> {
        let (near, far) = tokio::io::duplex(SOCKET_BYTES);
        let proxy = self.running_proxy()?;
        if let Some(to) = proxy::forwarding::target(&proxy.table(), &name)
            && to != from
            && let Ok(server) = self.dial(port, |address, _| address == to)
        {
            proxy.count_forwarded(from, to);
            self.flows.forward(to, far, server);
            return Ok(Box::new(near));
        }
        proxy.adopt(
            Named {
                name,
                stack: None,
                port,
            },
            from.into(),
            Box::new(far),
        );
        Ok(Box::new(near))
    }

    pub(super) async fn serve_tunnel(&self, stream: Stream, from: &str) -> io::Result<()> {
        while self.hang.is_active() {
            madsim::time::sleep(OPEN_MAX / 50).await;
        }
        let process = lock(&self.proxy).clone().filter(|proxy| !proxy.has_ended());
        let process = process.ok_or(ErrorKind::ConnectionRefused)?;
        process.proxy.links.accepted(from);
        let accepting = Box::pin(tunnel::Incoming::accept(&process.proxy, stream, from));
        let incoming = timeout(OPEN_MAX, accepting)
            .await
            .map_err(io::Error::other)??;
        let connect = |request: tunnel::Request| {
            self.recorder.sometimes("a tunnel reached a container");
            std::future::ready(self.dial(request.port, |_, task| task == request.task))
        };
        incoming.serve(connect, || process.ended()).await
    }

    pub(super) fn running_proxy(&self) -> io::Result<Proxy> {
        let process = lock(&self.proxy).clone().filter(|proxy| !proxy.has_ended());
        Ok(process.ok_or(ErrorKind::ConnectionRefused)?.proxy)
    }

    fn dial(&self, port: u16, is_meant: impl Fn(Ipv4Addr, TaskId) -> bool) -> io::Result<Stream> {
        let containers = lock(&self.containers);
        let found = containers
            .iter()
            .find(|(address, (task, _))| is_meant(**address, *task));
        let (near, far) = tokio::io::duplex(SOCKET_BYTES);
        let sent = found.and_then(|(_, (_, queue))| queue.try_send((port, Box::new(far))).ok());
        sent.ok_or(ErrorKind::ConnectionRefused)?;
        Ok(Box::new(near))
    }
}

impl NetDriver for Bridge {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.network
            .driver_of(&self.host, Owner::Machine)
            .listen(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        match address.parse::<SocketAddrV4>() {
            Ok(to) if to.ip().octets()[0] == 10 => {
                let dialed = self.dial(to.port(), |address, _| address == *to.ip());
                Box::pin(async { dialed })
            }
            _ => self
                .network
                .driver_of(&self.host, Owner::Machine)
                .connect(address),
        }
    }
}
