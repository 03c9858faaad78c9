//! The end of [`proxy::tunnel`] on the worker of a container, and datagrams in tunnels.
//!
//! The worker of the caller has checked the networks: only it knows which container calls.

use crate::gateway::{self, Context, ERROR_PAUSE};
use crate::resolver::Resolver;
use crate::sockets::InUse;
use crate::{datagrams, relay};
use base::sync::lock;
use futures::stream::{FuturesUnordered, StreamExt};
use proxy::Addresses;
use proxy::tunnel::{Incoming, Request, respond};
use rt::Stream;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Tunnels to the containers of a worker, if its proxy may open enough files.
const TUNNELS_MAX: u64 = 32_768;
/// Timeout of the handshake with the request, and of the connection to the container.
const OPEN_MAX: Duration = Duration::from_secs(5);

/// Clones share the limits.
#[derive(Clone)]
pub(crate) struct TunnelServer {
    context: Context,
    permits: Arc<Semaphore>,
    /// With fewer free permits, tunnels are not kept for reuse.
    permits_reserved: usize,
    /// Who has permits without having shown a certificate.
    strangers: Addresses,
    resolver: Arc<Resolver>,
}

impl TunnelServer {
    pub(crate) fn new(context: Context, open_files: u64) -> Self {
        let permits = (open_files / 8).clamp(1, TUNNELS_MAX) as usize;
        TunnelServer {
            resolver: Arc::new(Resolver::new(&context.clock, &context.tasks)),
            context,
            permits: Arc::new(Semaphore::new(permits)),
            permits_reserved: permits / 2,
            strangers: Addresses::default(),
        }
    }

    /// Accepts until the stop. Open connections go on, and idle tunnels are closed.
    pub(crate) async fn serve(self, listener: InUse<TcpListener>, stop: CancellationToken) {
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            let Ok((stream, from)) = accepted else {
                self.context.clock.sleep(ERROR_PAUSE).await;
                continue;
            };
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            self.context.proxy.links.accepted(&from.to_string());
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
                continue;
            };
            let (this, stop) = (self.clone(), stop.clone());
            self.context.tasks.spawn_unfinished(async move {
                if let Err(error) = this.forward(stream, from, &stop).await {
                    tracing::debug!(%from, %error, "a tunnel has failed");
                }
                drop(permit);
            });
        }
    }

    async fn forward(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        let accepting = Box::pin(self.accept(stream, from));
        let accepted = self.context.clock.timeout(OPEN_MAX, accepting).await;
        let incoming = accepted.map_err(io::Error::other)??;
        if !incoming.request.is_udp {
            let closing = || async move {
                if self.permits.available_permits() >= self.permits_reserved {
                    stop.cancelled().await;
                }
            };
            return incoming
                .serve(|request| self.connect(request), closing)
                .await;
        }
        let (address, mut tunnel) = (self.address_of(incoming.request), incoming.into_stream());
        let Some(address) = address else {
            return respond(&mut tunnel, false).await;
        };
        let container = datagrams::connect(address).await?;
        respond(&mut tunnel, true).await?;
        exchange_datagrams(tunnel, &container).await
    }

    async fn connect(&self, request: Request) -> io::Result<Stream> {
        let address = self.address_of(request).ok_or(io::ErrorKind::NotFound)?;
        let connecting = self
            .context
            .clock
            .timeout(OPEN_MAX, TcpStream::connect(address));
        let container = connecting.await.map_err(io::Error::other)??;
        gateway::set_options(&container)?;
        Ok(Box::new(container))
    }

    /// The handshakes of one address get at most half of the permits.
    async fn accept(&self, stream: TcpStream, from: SocketAddr) -> io::Result<Incoming> {
        // Masquerading gives it the address of a worker.
        if rt::real::container_mark::is_from_container(&stream) {
            return Err(io::Error::other("the caller is a container"));
        }
        let proxy = &self.context.proxy;
        let counted = self
            .strangers
            .add(from.ip(), self.permits.available_permits() + 1);
        let _counted = counted.ok_or_else(|| io::Error::other("too many handshakes"))?;
        gateway::set_options(&stream)?;
        let incoming = Incoming::accept(proxy, Box::new(stream), &from.to_string()).await?;
        if incoming.worker.is_none() && !self.is_address_of_worker(from.ip()).await {
            return Err(io::Error::other("the caller is no known worker"));
        }
        Ok(incoming)
    }

    /// All that tells a worker from a stranger in a cluster without certificates.
    async fn is_address_of_worker(&self, from: IpAddr) -> bool {
        let table = self.context.proxy.table();
        let mut lookups = FuturesUnordered::new();
        for host in table.peers.values() {
            lookups.push(self.resolver.resolve(host));
        }
        // Connections to all loopback addresses come from 127.0.0.1.
        let is_same = |ip: IpAddr| ip == from || ip.is_loopback() && from.is_loopback();
        while let Some(found) = lookups.next().await {
            if found.iter().flatten().any(|address| is_same(address.ip())) {
                return true;
            }
        }
        false
    }

    /// A tunnel leads only to a container, never to another address that this machine reaches.
    fn address_of(&self, request: Request) -> Option<SocketAddr> {
        let containers = lock(&self.context.callers);
        let (address, _) = containers
            .iter()
            .find(|(_, own)| own.task == request.task)?;
        Some((*address, request.port).into())
    }
}

/// Forwards until the caller closes the tunnel, or the container refuses a datagram.
async fn exchange_datagrams(tunnel: Stream, container: &UdpSocket) -> io::Result<()> {
    let (from_caller, mut to_caller) = tokio::io::split(tunnel);
    let mut from_caller = Framed::new(from_caller);
    let requests = async {
        loop {
            let sent = container.send(&from_caller.receive().await?).await;
            sent.map(drop).or_else(relay::check)?;
        }
    };
    let responses = async {
        loop {
            match relay::receive(container).await {
                Ok(response) => send(&mut to_caller, &response).await?,
                Err(error) => relay::check(error)?,
            }
        }
    };
    tokio::select! {
        biased; // Any order: each one ends the tunnel.
        ended = responses => ended,
        ended = requests => ended,
    }
}

/// Writes a datagram after its length.
pub(crate) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    datagram: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(datagram.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes(), datagram].concat())
        .await?;
    stream.flush().await
}

/// Reads what [`send`] writes.
pub(crate) struct Framed<S> {
    pub(crate) stream: S,
    read: Vec<u8>,
}

impl<S: AsyncRead + Unpin> Framed<S> {
    pub(crate) fn new(stream: S) -> Self {
        let read = Vec::new();
        Framed { stream, read }
    }

    /// The next datagram. Nothing is lost if this is cancelled.
    pub(crate) async fn receive(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some((length, rest)) = self.read.split_first_chunk()
                && let Some(datagram) = rest.get(..u16::from_be_bytes(*length).into())
            {
                let datagram = datagram.to_vec();
                self.read.drain(..size_of::<u16>() + datagram.len());
                return Ok(datagram);
            }
            if self.stream.read_buf(&mut self.read).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn datagrams_keep_their_bounds_in_a_stream() {
        let (all, mut bytes) = ([1, 0, 65_507, 3].map(|length| vec![7; length]), Vec::new());
        for datagram in &all {
            send(&mut bytes, datagram).now_or_never().unwrap().unwrap();
        }
        let mut framed = Framed::new(&bytes[..bytes.len() - 1]);
        let received = std::iter::from_fn(|| framed.receive().now_or_never()?.ok());
        assert_eq!(Vec::from_iter(received), all[..3]);
    }
}
