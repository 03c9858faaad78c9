//! Connections to containers of other workers, through the proxy there.
//!
//! A tunnel is one TLS connection, with the certificates of both workers. The caller sends a
//! [`Request`]. The other proxy (crate `bridge`) connects to the container, and responds with one
//! byte. So the caller learns of a refusal before it sends data, and can try another task.
//!
//! A tunnel carries one connection at a time, so it needs no flow control of its own, and a stalled
//! connection delays no other. After an orderly end (`stream`) it waits for the next one (`idle`).
//! Tunnels for UDP, without TLS or through a relay have no frames, and are used once. `incoming`
//! is the server's end, and `trust` closes the tunnels of removed workers.
//!
//! Certificates may be out of date: only managers renew them, and calls must go on without those.

mod idle;
mod incoming;
mod stream;
mod trust;

pub use incoming::Incoming;
pub(crate) use stream::FRAME_BYTES_MAX;

use crate::relay::{Path, Remote};
use ::tls::{Expected, Tls};
use base::sync::lock;
use base::types::{TaskId, WorkerId};
use identity::{Credentials, Peer};
use idle::{IdleTunnels, Reusable};
use rt::{Clock, Instant, Stream, TaskGroup};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::Tunnel;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use trust::Trust;
use zeroize::Zeroize;

/// The first byte of a request: the number of the protocol in IP.
const TCP: u8 = 6;
const UDP: u8 = 17;
/// TCP in frames.
const FRAMED_TCP: u8 = 0x80 | TCP;
/// A protocol name for ALPN. Callers of version 0.2 use frames only if the server announces it.
const REUSE: &[u8] = b"seaworthy-tunnel/2";
/// The responses.
const OPEN: u8 = 0;
const REFUSED: u8 = 1;
/// Bytes that are read from the socket at once. By itself, rustls reads as little as 4 KiB.
const READ_AHEAD_BYTES: usize = 32 << 10;
/// If an idle tunnel takes longer to respond than it took to set up, a new one races it. These are
/// the bounds of that delay: a busy peer must not cause handshakes, and relays must not start late.
const HEDGE_DELAY: (Duration, Duration) = (Duration::from_millis(25), Duration::from_millis(200));
/// An address counts as unreached from this time after the first attempt that has not succeeded...
const UNREACHED_AFTER: Duration = Duration::from_secs(2);
/// ...until this time after the last one.
const UNREACHED_FOR: Duration = Duration::from_secs(60);

/// What a tunnel leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub task: TaskId,
    pub port: u16,
    /// Then the tunnel carries datagrams, each after its length in two bytes.
    pub is_udp: bool,
}

impl Request {
    fn encode(self, is_framed: bool) -> Vec<u8> {
        let tcp = if is_framed { FRAMED_TCP } else { TCP };
        let mut bytes = vec![if self.is_udp { UDP } else { tcp }];
        bytes.extend(self.task.0.to_be_bytes());
        bytes.extend(self.port.to_be_bytes());
        bytes
    }

    /// Returns its first byte, too.
    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Self)> {
        let protocol = stream.read_u8().await?;
        if ![TCP, UDP, FRAMED_TCP].contains(&protocol) {
            return Err(io::Error::other("the request has an unknown protocol"));
        }
        let task = TaskId(stream.read_u64().await?);
        let port = stream.read_u16().await?;
        let is_udp = protocol == UDP;
        Ok((protocol, Request { task, port, is_udp }))
    }
}

/// How a proxy gets to the ports of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The task shares the network of its machine, so only the declared ports are its own.
    #[default]
    Declared,
    /// Every port, at the address of a container of this worker.
    Direct,
    /// Every port, through this port of another worker.
    Tunnel { worker: WorkerId, port: u16 },
}

/// How a worker proves who it is, and what it asks of others. Not `Debug`: it has a private key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// As PEM.
    pub credentials: Option<String>,
    /// Whether tunnels may lack TLS: unless auth is `required`, workers may have no certificates.
    pub allows_plaintext: bool,
}

impl Drop for Auth {
    fn drop(&mut self) {
        self.credentials.zeroize();
    }
}

/// Both ends of tunnels. Clones share their credentials.
#[derive(Clone)]
pub struct Tunnels {
    clock: Clock,
    tls: Tls,
    pub(crate) trust: Trust,
    idle: IdleTunnels,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    auth: Auth,
    /// The first and the last attempt for each address since its last connection.
    attempts: BTreeMap<String, (Instant, Instant)>,
}

/// A new tunnel, before its first request.
enum Dialed {
    SingleUse(Tunnel),
    Reusable(Reusable),
}

impl Tunnels {
    /// Opens and accepts nothing before [`Tunnels::install`].
    pub(crate) fn new(clock: Clock, tasks: &TaskGroup) -> Self {
        Tunnels {
            clock: clock.clone(),
            trust: Trust::default(),
            idle: IdleTunnels::new(&clock, tasks),
            tls: Tls::with_protocols(clock, Arc::new(|_: &Peer| false), vec![REUSE.to_vec()]),
            state: Arc::default(),
        }
    }

    pub fn install(&self, auth: Auth) -> io::Result<()> {
        let mut state = lock(&self.state);
        if let Some(pem) = auth.credentials.as_ref().filter(|_| state.auth != auth) {
            let credentials = Credentials::from_pem(pem.as_bytes()).map_err(io::Error::other)?;
            self.tls.install(&credentials).map_err(io::Error::other)?;
            self.trust.install(credentials.trust().clone());
        }
        state.auth = auth;
        Ok(())
    }

    /// Notes whether `dialing` reaches another worker, also if it is cancelled.
    pub(crate) async fn observe<T>(
        &self,
        address: &str,
        dialing: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        {
            let (attempts, now) = (&mut lock(&self.state).attempts, self.clock.now());
            attempts.retain(|_, (_, last)| now.since(*last) < UNREACHED_FOR);
            attempts.entry(address.to_owned()).or_insert((now, now)).1 = now;
        }
        let reached = dialing.await?;
        lock(&self.state).attempts.remove(address);
        Ok(reached)
    }

    /// The time since the first attempt after the last connection to `address`.
    pub(crate) fn unreached_for(&self, address: &str) -> Duration {
        let attempts = lock(&self.state).attempts.get(address).copied();
        attempts.map_or(Duration::ZERO, |(first, _)| self.clock.now().since(first))
    }

    /// The addresses of other workers that take no connection, often because of a firewall.
    pub fn unreached(&self) -> Vec<String> {
        let (state, now) = (lock(&self.state), self.clock.now());
        let failed = state.attempts.iter().filter(|(_, (first, last))| {
            now.since(*first) >= UNREACHED_AFTER && now.since(*last) < UNREACHED_FOR
        });
        failed.map(|(address, _)| address.clone()).collect()
    }

    /// Connects to a container. This may take any time.
    ///
    /// An idle tunnel may be stale. That fails no connection, because the client's data is sent
    /// only after the response.
    pub(crate) async fn open(&self, remote: Remote, request: Request) -> io::Result<Stream> {
        let began = self.clock.now();
        let mut dialing = Box::pin(self.dial(&remote, began));
        let dialed = match self.take_idle(&remote, request) {
            None => dialing.await?,
            Some(idle) => {
                let delay = idle.setup_time.clamp(HEDGE_DELAY.0, HEDGE_DELAY.1);
                let hedge = async {
                    self.clock.sleep(delay).await;
                    dialing.as_mut().await
                };
                tokio::select! {
                    biased; // The idle tunnel has reached the container already.
                    reused = self.observe(&remote.address, self.reuse(idle, request)) => match reused {
                        Ok(response) => return response,
                        Err(_) => dialing.await?,
                    },
                    dialed = hedge => dialed?,
                }
            }
        };
        match dialed {
            Dialed::Reusable(new) if !request.is_udp => self.reuse(new, request).await?,
            Dialed::Reusable(Reusable { tunnel, .. }) | Dialed::SingleUse(tunnel) => {
                send_request(Box::new(tunnel), &request.encode(false)).await
            }
        }
    }

    fn take_idle(&self, remote: &Remote, request: Request) -> Option<Reusable> {
        if request.is_udp || remote.is_cut() {
            return None;
        }
        let wanted = (remote.worker, &remote.address, self.trust.generation());
        self.idle
            .take(|idle| (idle.worker, &idle.address, idle.generation) == wanted)
    }

    /// The outer error is that of the tunnel, and the inner one the container's refusal.
    async fn reuse(
        &self,
        mut reusable: Reusable,
        request: Request,
    ) -> io::Result<io::Result<Stream>> {
        reusable.tunnel.set_framed(false);
        let response = exchange(&mut reusable.tunnel, &request.encode(true)).await?;
        Ok(response.map(|()| self.idle.lend(reusable)))
    }

    async fn dial(&self, remote: &Remote, began: Instant) -> io::Result<Dialed> {
        let plaintext =
            |stream: Stream| Dialed::SingleUse(Tunnel::new(stream, self.trust.revoked(None)));
        let (stream, path) = remote.clone().dial(began).await?;
        if !self.tls.has_certificate() && self.allows_plaintext() {
            return Ok(plaintext(stream));
        }
        let (generation, expected) = (self.trust.generation(), Expected::Worker(remote.worker));
        let connecting = self.tls.connect(read_ahead(stream), expected);
        let (stream, peer) = match Box::pin(connecting).await {
            Ok(connected) => connected,
            // While a cluster moves to TLS, the other worker may get its certificate later.
            Err(_) if self.allows_plaintext() => {
                let (stream, _) = remote.clone().dial(self.clock.now()).await?;
                return Ok(plaintext(stream));
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        let tunnel = Tunnel::new(stream, self.trust.revoked(Some(peer)));
        if path == Path::Relayed {
            return Ok(Dialed::SingleUse(tunnel));
        }
        Ok(Dialed::Reusable(Reusable {
            tunnel,
            worker: remote.worker,
            address: remote.address.clone(),
            generation,
            setup_time: self.clock.now().since(began),
        }))
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.tls.has_certificate()
    }

    pub(crate) async fn secure_to_worker(
        &self,
        stream: Stream,
        worker: WorkerId,
    ) -> io::Result<Stream> {
        let connected = self.tls.connect(stream, Expected::Worker(worker)).await;
        Ok(connected.map_err(io::Error::other)?.0)
    }

    /// Opens TLS to a manager, unless this worker neither has nor needs a certificate.
    pub(crate) async fn secure_to_manager(&self, stream: Stream) -> io::Result<Stream> {
        if !self.tls.has_certificate() && self.allows_plaintext() {
            return Ok(stream);
        }
        let connected = self.tls.connect(stream, Expected::AnyManager).await;
        Ok(connected.map_err(io::Error::other)?.0)
    }

    fn allows_plaintext(&self) -> bool {
        lock(&self.state).auth.allows_plaintext
    }
}

/// Sends a request, and waits for the other side to [`respond`].
pub(crate) async fn send_request(mut stream: Stream, request: &[u8]) -> io::Result<Stream> {
    exchange(&mut stream, request).await??;
    Ok(stream)
}

/// The inner error is a refusal.
async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &[u8],
) -> io::Result<io::Result<()>> {
    stream.write_all(request).await?;
    stream.flush().await?;
    Ok(match stream.read_u8().await? {
        OPEN => Ok(()),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    })
}

fn read_ahead(socket: Stream) -> Stream {
    Box::new(BufReader::with_capacity(READ_AHEAD_BYTES, socket))
}

/// Tells the caller whether the container was reached.
pub async fn respond(tunnel: &mut (impl AsyncWrite + Unpin), is_open: bool) -> io::Result<()> {
    tunnel
        .write_u8(if is_open { OPEN } else { REFUSED })
        .await?;
    tunnel.flush().await
}
