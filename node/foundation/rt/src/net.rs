//! Byte streams: listen, connect, read, write.
//!
//! Addresses are `host:port` strings. A connection may hang, be refused, reset or half-open, and
//! may read or write less than requested. Callers need a timeout around every wait.

use crate::Clock;
use crate::serve::ACCEPT_PAUSE;
use std::any::Any;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_os::net::TcpStream;

/// A boxed future, as the traits of this interface return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A bidirectional stream.
pub trait ByteStream: Any + AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: Any + AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// An open connection.
pub type Stream = Box<dyn ByteStream>;

/// A stream around a socket. As a `Box<dyn SocketWrapper>` in a [`Stream`], it can be [`reset`].
pub trait SocketWrapper: ByteStream {
    /// None for a simulated socket.
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    /// See [`keep_alive`].
    fn keep_alive(&self, idle: Duration) {
        if let Some(socket) = self.socket() {
            set_keepalive(socket, idle);
        }
    }
}

/// Closes a connection with an RST, and discards unsent data. Its peer gets an error, and so cannot
/// take a truncated response for a complete one. A stream without a socket is just closed.
pub fn reset(stream: Stream) {
    if let Some(socket) = socket_of(&stream) {
        // It may have been reset already.
        socket2::SockRef::from(socket)
            .set_linger(Some(Duration::ZERO))
            .ok();
    }
}

/// None for a stream without a socket.
pub fn peer_address(stream: &Stream) -> Option<SocketAddr> {
    socket_of(stream)?.peer_addr().ok()
}

/// The payload of a full-size packet, bytes. None for a stream without a socket.
pub fn segment_bytes(stream: &Stream) -> Option<u32> {
    socket2::SockRef::from(socket_of(stream)?).tcp_mss().ok()
}

/// Enables TCP keepalive, if the stream has a socket. A peer that has rebooted resets the
/// connection within `idle` (whole seconds). A silent one is given up after 100 times as long.
pub fn keep_alive(stream: &Stream, idle: Duration) {
    let stream: &dyn Any = &**stream;
    if let Some(wrapper) = stream.downcast_ref::<Box<dyn SocketWrapper>>() {
        wrapper.keep_alive(idle);
    } else if let Some(socket) = stream.downcast_ref() {
        set_keepalive(socket, idle);
    }
}

fn set_keepalive(socket: &TcpStream, idle: Duration) {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(idle)
        .with_interval(idle)
        .with_retries(100);
    // The next read reports a broken socket.
    socket2::SockRef::from(socket)
        .set_tcp_keepalive(&keepalive)
        .ok();
}

fn socket_of(stream: &Stream) -> Option<&TcpStream> {
    let stream: &dyn Any = &**stream;
    match stream.downcast_ref::<Box<dyn SocketWrapper>>() {
        Some(wrapper) => wrapper.socket(),
        None => stream.downcast_ref(),
    }
}

/// Implementation of a network.
pub trait NetDriver: Send + Sync {
    /// Listens on `address`; port 0 selects a free port.
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>>;
    /// Connects to `address`. May hang for an unlimited time.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>>;
    /// See [`Net::connect_if`]. The default is for simulated networks, whose hosts have only names.
    fn connect_if(&self, address: &str, _: IpFilter) -> BoxFuture<'static, io::Result<Stream>> {
        self.connect(address)
    }
    /// See [`Net::connect_from`].
    fn connect_from(&self, _address: &str, _port: u16) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// Whether an address may be used.
pub type IpFilter = fn(IpAddr) -> bool;

/// A listening socket.
pub trait Listener: Send {
    /// Accepts the next connection; returns it with the peer's address.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>>;
    /// Whether the connection accepted last comes from a container with its own network namespace.
    /// The default is for simulated networks, which have none.
    fn last_was_container(&self) -> bool {
        false
    }
    /// The listen address, with the selected port.
    fn local_address(&self) -> String;
}

/// A listener of a service, whose callers are never known. Above its limit for open connections,
/// they wait in the queue of the operating system. The ports of a node use [`crate::serve`].
pub struct LimitedListener {
    listener: Box<dyn Listener>,
    permits: Arc<Semaphore>,
    clock: Clock,
}

/// An accepted connection.
pub struct Accepted {
    pub stream: Stream,
    /// The address of the client.
    pub peer: String,
    /// Counts the connection until it is dropped.
    pub permit: OwnedSemaphorePermit,
}

impl LimitedListener {
    /// Each connection holds one of the `permits`. Listeners may share them.
    pub fn new(listener: Box<dyn Listener>, permits: Arc<Semaphore>, clock: Clock) -> Self {
        LimitedListener {
            listener,
            permits,
            clock,
        }
    }

    /// Waits for a permit, then for a connection. After an error it pauses, so callers may call it
    /// again immediately.
    pub async fn accept(&mut self) -> io::Result<Accepted> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        match self.listener.accept().await {
            Ok((stream, peer)) => Ok(Accepted {
                stream,
                peer,
                permit,
            }),
            Err(error) => {
                self.clock.sleep(ACCEPT_PAUSE).await;
                Err(error)
            }
        }
    }
}

#[derive(Clone)]
pub struct Net(Arc<dyn NetDriver>);

impl Net {
    pub fn new(driver: impl NetDriver + 'static) -> Self {
        Net(Arc::new(driver))
    }

    /// Listens on `address` (`host:port`; port 0 selects a free port).
    pub async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        self.0.listen(address).await
    }

    /// Connects to `address` (`host:port`).
    pub async fn connect(&self, address: &str) -> io::Result<Stream> {
        self.0.connect(address).await
    }

    /// Connects to `address`, but only to those IP addresses of its host that `is_allowed`.
    pub async fn connect_if(&self, address: &str, is_allowed: IpFilter) -> io::Result<Stream> {
        self.0.connect_if(address, is_allowed).await
    }

    /// Connects to `address` (`ip:port`) from a local `port`, which connections to other addresses
    /// may share. Closing the connection resets it, so the port can be used again at once.
    pub async fn connect_from(&self, address: &str, port: u16) -> io::Result<Stream> {
        self.0.connect_from(address, port).await
    }
}
