//! The network for nodes: the driver of [`rt::Net`], with its listeners and streams.

use super::conn::{ConnId, Owner, ProcessId, Side};
use super::core::Shared;
use rt::Stream;
use rt::net::{BoxFuture, Listener, NetDriver, SocketWrapper};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Host names that mean "this host" in an address.
const OWN_NAMES: [&str; 5] = ["", "0.0.0.0", "127.0.0.1", "localhost", "[::]"];

/// The network for one process of one host.
pub struct HostNet {
    shared: Arc<Shared>,
    process: ProcessId,
}

impl HostNet {
    pub(super) fn new(shared: Arc<Shared>, process: ProcessId) -> Self {
        HostNet { shared, process }
    }

    fn name(&self) -> String {
        self.shared
            .with(|core| core.name(self.process.host).to_string())
    }

    /// Parses an address; names for "this host" become the host's name.
    fn parse(&self, address: &str) -> io::Result<(String, u16)> {
        let parts = address.rsplit_once(':');
        let parsed = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let Some((host, port)) = parsed else {
            let reason = format!("{address} is not host:port");
            return Err(io::Error::new(ErrorKind::InvalidInput, reason));
        };
        let host = if OWN_NAMES.contains(&host) {
            self.name()
        } else {
            host.to_owned()
        };
        Ok((host, port))
    }

    fn listen_now(&self, address: &str) -> io::Result<SimListener> {
        let (host, port) = self.parse(address)?;
        let name = self.name();
        if self.shared.with(|core| core.host(&host)) != Some(self.process.host) {
            let reason = format!("cannot listen on {address}: this is host {name}");
            return Err(io::Error::new(ErrorKind::AddrNotAvailable, reason));
        }
        let opened = self.shared.with(|core| core.listen(self.process, port));
        let port = opened.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
        })?;
        Ok(SimListener {
            shared: Arc::clone(&self.shared),
            process: self.process,
            host,
            port,
        })
    }

    /// Starts a connection attempt.
    fn start_connect(&self, address: &str, source_port: Option<u16>) -> io::Result<SimStream> {
        let (host, port) = self.parse(address)?;
        let id = self
            .shared
            .with(|core| core.dial(self.process, (&host, port), source_port))?;
        Ok(SimStream {
            shared: Arc::clone(&self.shared),
            id,
            side: Side::Caller,
        })
    }

    fn open(&self, address: &str, from: Option<u16>) -> BoxFuture<'static, io::Result<Stream>> {
        let owner = self.process.owner;
        let called = self.start_connect(address, from);
        Box::pin(async move {
            // Dropping the stream here cancels the attempt.
            let stream = called?;
            poll_fn(|context| stream.poll_connected(context)).await?;
            Ok(stream.boxed(owner))
        })
    }
}

impl NetDriver for HostNet {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let opened = self.listen_now(address);
        Box::pin(async move { opened.map(|listener| Box::new(listener) as Box<dyn Listener>) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        self.open(address, None)
    }

    fn connect_from(&self, address: &str, port: u16) -> BoxFuture<'static, io::Result<Stream>> {
        self.open(address, Some(port))
    }
}

/// A listening socket; closed when dropped.
pub struct SimListener {
    shared: Arc<Shared>,
    process: ProcessId,
    host: String,
    port: u16,
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(poll_fn(|context| {
            let accepted = self
                .shared
                .with(|core| core.poll_accept(self.process, self.port, context));
            accepted.map_ok(|(id, from)| {
                let stream = SimStream {
                    shared: Arc::clone(&self.shared),
                    id,
                    side: Side::Callee,
                };
                (stream.boxed(self.process.owner), from)
            })
        }))
    }

    fn local_address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        self.shared
            .with(|core| core.close_listener(self.process, self.port));
    }
}

/// One end of a connection; closed when dropped.
pub struct SimStream {
    shared: Arc<Shared>,
    id: ConnId,
    /// Which end of the connection.
    side: Side,
}

impl SocketWrapper for SimStream {
    fn keep_alive(&self, idle: Duration) {
        self.shared.with(|core| {
            if let Some(conn) = core.conns.get_mut(&self.id) {
                conn.end(self.side).keepalive = Some(idle);
            }
        });
    }
}

impl SimStream {
    /// Only workers and proxies set socket options, so the others are spared a second box.
    fn boxed(self, owner: Owner) -> Stream {
        match owner {
            Owner::Worker | Owner::Machine => Box::new(Box::new(self) as Box<dyn SocketWrapper>),
            _ => Box::new(self),
        }
    }

    /// Ready when the connection is established or the attempt has failed.
    fn poll_connected(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shared.with(|core| core.poll_dial(self.id, context))
    }
}

impl AsyncRead for SimStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (id, side) = (self.id, self.side);
        self.shared.with(|core| {
            let before = buffer.filled().len();
            let read = core.poll_read(id, side, buffer, context);
            if let Some(capture) = &core.capture {
                capture.on_read(core, id, side, buffer.filled().len() - before);
            }
            read
        })
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (id, side) = (self.id, self.side);
        self.shared.with(|core| {
            let written = core.poll_write(id, side, buffer, context);
            if let (Some(capture), Poll::Ready(Ok(count))) = (&core.capture, &written) {
                capture.on_write(core, id, side, &buffer[..*count]);
            }
            written
        })
    }

    /// Writes are not buffered, so there is nothing to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.shared.with(|core| core.shutdown(self.id, self.side)))
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        self.shared.with(|core| core.close(self.id, self.side));
    }
}
