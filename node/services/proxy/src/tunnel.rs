//! Connections to containers of other workers, through the proxy there.
//!
//! A tunnel is one TLS connection, with the certificates of both workers. The caller sends a
//! [`Request`]. The other proxy (crate `bridge`) connects to the container, and responds with one
//! byte. So the caller learns of a refusal before it sends data, and can try another task.
//!
//! Certificates may be out of date: only managers renew them, and calls must go on without those.

use crate::relay::Remote;
use ::tls::{AcceptPolicy, Callers, Expected, Tls};
use base::sync::lock;
use base::types::{ClusterId, TaskId, WorkerId};
use identity::{Credentials, Peer, Subject};
use rt::{Clock, Instant, Stream};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};
use zeroize::Zeroize;

/// The first byte of a request: the number of the protocol in IP.
const TCP: u8 = 6;
const UDP: u8 = 17;
/// The responses.
const OPEN: u8 = 0;
const REFUSED: u8 = 1;
/// Bytes that are read at once in each direction: one record of TLS.
const BUFFER_BYTES: usize = 16 << 10;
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
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    auth: Auth,
    /// That of the credentials.
    cluster: Option<ClusterId>,
    /// The first and the last attempt for each address since its last connection.
    attempts: BTreeMap<String, (Instant, Instant)>,
}

/// A tunnel whose caller waits for [`respond`].
pub struct Incoming {
    pub stream: Stream,
    pub request: Request,
    /// A worker of this cluster, which may have been removed. None: a caller without TLS.
    pub worker: Option<WorkerId>,
}

impl Tunnels {
    /// Opens and accepts nothing before [`Tunnels::install`].
    pub(crate) fn new(clock: Clock) -> Self {
        Tunnels {
            clock: clock.clone(),
            tls: Tls::new(clock, Arc::new(|_: &Peer| false)),
            state: Arc::default(),
        }
    }

    pub fn install(&self, auth: Auth) -> io::Result<()> {
        let mut state = lock(&self.state);
        if let Some(pem) = auth.credentials.as_ref().filter(|_| state.auth != auth) {
            let credentials = Credentials::from_pem(pem.as_bytes()).map_err(io::Error::other)?;
            self.tls.install(&credentials).map_err(io::Error::other)?;
            state.cluster = Some(credentials.identity().cluster);
        }
        state.auth = auth;
        Ok(())
    }

    /// Notes whether `dialing` reaches another worker, also if it is cancelled.
    pub(crate) async fn observe(
        &self,
        address: &str,
        dialing: impl Future<Output = io::Result<Stream>>,
    ) -> io::Result<Stream> {
        {
            let (attempts, now) = (&mut lock(&self.state).attempts, self.clock.now());
            attempts.retain(|_, (_, last)| now.since(*last) < UNREACHED_FOR);
            attempts.entry(address.to_owned()).or_insert((now, now)).1 = now;
        }
        let stream = dialing.await?;
        lock(&self.state).attempts.remove(address);
        Ok(stream)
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

    /// This may take any time.
    pub(crate) async fn open(&self, remote: Remote, request: Request) -> io::Result<Stream> {
        let mut stream = remote.clone().dial().await?;
        if self.tls.has_certificate() || !self.allows_plaintext() {
            stream = match self.secure_to_worker(stream, remote.worker).await {
                Ok(stream) => stream,
                // While a cluster moves to TLS, the other worker may get its certificate later.
                Err(_) if self.allows_plaintext() => remote.dial().await?,
                Err(error) => return Err(error),
            };
        }
        let mut bytes = vec![if request.is_udp { UDP } else { TCP }];
        bytes.extend(request.task.0.to_be_bytes());
        bytes.extend(request.port.to_be_bytes());
        send_request(stream, &bytes).await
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

    /// Verifies a caller, and reads its request. This may take any time.
    pub async fn accept(&self, stream: Stream) -> io::Result<Incoming> {
        let policy = AcceptPolicy {
            callers: Callers::Anyone,
            allow_plaintext: self.allows_plaintext(),
        };
        let accepted = self.tls.accept(stream, policy).await;
        let accepted = accepted.map_err(io::Error::other)?;
        let cluster = lock(&self.state).cluster;
        let worker = accepted.peer.and_then(|peer| match peer.identity.subject {
            Subject::Worker(id) if Some(peer.identity.cluster) == cluster => Some(id),
            _ => None,
        });
        if accepted.encrypted && worker.is_none() {
            return Err(io::Error::other("the caller is no worker of this cluster"));
        }
        let mut stream = accepted.stream;
        let is_udp = match stream.read_u8().await? {
            TCP => false,
            UDP => true,
            _ => return Err(io::Error::other("the request has an unknown protocol")),
        };
        let task = TaskId(stream.read_u64().await?);
        let port = stream.read_u16().await?;
        let request = Request { task, port, is_udp };
        Ok(Incoming {
            stream,
            request,
            worker,
        })
    }

    fn allows_plaintext(&self) -> bool {
        lock(&self.state).auth.allows_plaintext
    }
}

/// Sends a request, and waits for the other side to [`respond`].
pub(crate) async fn send_request(mut stream: Stream, request: &[u8]) -> io::Result<Stream> {
    stream.write_all(request).await?;
    stream.flush().await?;
    match stream.read_u8().await? {
        OPEN => Ok(stream),
        _ => Err(io::ErrorKind::ConnectionRefused.into()),
    }
}

/// Forwards between a tunnel and its container. If the caller's machine is lost, the container gets
/// a reset, so that a database releases that caller's locks.
pub async fn forward(mut tunnel: Stream, mut container: Stream) -> io::Result<()> {
    let copying =
        copy_bidirectional_with_sizes(&mut tunnel, &mut container, BUFFER_BYTES, BUFFER_BYTES);
    let copied = copying.await;
    if copied
        .as_ref()
        .is_err_and(|error| crate::links::is_lost(error))
    {
        rt::net::reset(container);
    }
    copied.map(drop)
}

/// Tells the caller whether the container was reached.
pub async fn respond(tunnel: &mut Stream, is_open: bool) -> io::Result<()> {
    tunnel
        .write_u8(if is_open { OPEN } else { REFUSED })
        .await?;
    tunnel.flush().await
}
