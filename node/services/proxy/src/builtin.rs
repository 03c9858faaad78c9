//! Forwards the connections of built-in services to managers ([`::tls::builtin`]).
//!
//! A client has one address, and its TCP connection ends in this proxy, so it cannot notice that a
//! manager has lost its power or its quorum. The proxy probes the managers that have connections,
//! and closes those of a lost one. The client then reconnects, and gets another manager.
//!
//! A Kafka client needs one certain manager, the leader of its partition. If the link to that one
//! is cut, the connection and its probes go through a [`Relay`].

use crate::links::{is_silence, split};
use crate::listener::Proxy;
use crate::relay::{NEXT_PATH_DELAY, Relay, first_relay};
use ::tls::builtin::{CONNECT, PROBE};
use base::sync::lock;
use base::types::ServiceId;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rand_chacha::rand_core::Rng;
use rt::{Instant, Stream};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes};

/// Time without a response after which the next manager is tried, too.
const NEXT_MANAGER_DELAY: Duration = Duration::from_millis(250);
/// Long enough for an election.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Also the timeout of a probe. Two must fail in a row.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const BUFFER_BYTES: usize = 16 << 10;

/// The way to a manager.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Path {
    Direct {
        address: String,
    },
    Relayed {
        relay: Relay,
        service: ServiceId,
        manager: u64,
    },
}

impl Path {
    async fn connect(&self, proxy: &Proxy) -> io::Result<Stream> {
        match self {
            Path::Direct { address } => proxy.net.connect(address).await,
            Path::Relayed {
                relay,
                service,
                manager,
            } => Box::pin(relay.to_manager(proxy, *service, *manager)).await,
        }
    }
}

/// All connections on one path share its probe.
pub(crate) type Probes = Arc<Mutex<BTreeMap<Path, Arc<tokio::sync::Mutex<LastProbe>>>>>;

#[derive(Default)]
pub(crate) struct LastProbe {
    ended_at: Option<Instant>,
    is_lost: bool,
}

/// `managers` has their ids and addresses.
pub(crate) async fn forward(
    proxy: &Proxy,
    service: ServiceId,
    mut managers: Vec<(u64, String)>,
    mut client: Stream,
) {
    let first = lock(&proxy.rng).next_u32() as usize % managers.len().max(1);
    managers.rotate_left(first);
    let connecting = proxy
        .clock
        .timeout(OPEN_TIMEOUT, connect(proxy, service, managers));
    let Ok(Some((path, mut server))) = connecting.await else {
        return tracing::debug!(%service, "no manager serves a built-in service");
    };

    let copying =
        copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES);
    tokio::select! {
        biased; // Data first.
        _ = copying => {}
        () = lost(proxy, &path) => {}
    }
}

async fn connect(
    proxy: &Proxy,
    service: ServiceId,
    mut managers: Vec<(u64, String)>,
) -> Option<(Path, Stream)> {
    let mut attempts = FuturesUnordered::new();
    loop {
        if let Some(manager) = managers.pop() {
            attempts.push(open(proxy, service, manager));
        }
        match proxy
            .clock
            .timeout(NEXT_MANAGER_DELAY, attempts.next())
            .await
        {
            Ok(Some(Ok(opened))) => return Some(opened),
            Ok(Some(Err(error))) => tracing::debug!(%service, %error, "trying the next manager"),
            Ok(None) => return None,
            Err(_) => {}
        }
    }
}

async fn open(
    proxy: &Proxy,
    service: ServiceId,
    manager: (u64, String),
) -> io::Result<(Path, Stream)> {
    let (path, mut stream) = dial(proxy, service, manager).await?;
    stream.write_all(&CONNECT).await?;
    let mut stream = proxy.tunnels().secure_to_manager(stream).await?;
    stream.write_u64(service.0).await?;
    stream.flush().await?;
    stream.read_u8().await?;
    Ok((path, stream))
}

/// Connects directly, or through a relay if the manager's machine is silent.
async fn dial(
    proxy: &Proxy,
    service: ServiceId,
    (manager, address): (u64, String),
) -> io::Result<(Path, Stream)> {
    let worker = split(&address).and_then(|(host, _)| proxy.links.worker_at(host));
    let attempt = |path: Path| async move {
        let stream = path.connect(proxy).await?;
        io::Result::Ok((path, stream))
    };
    let direct = || {
        let address = address.clone();
        attempt(Path::Direct { address })
    };
    let relayed = || {
        Box::pin(first_relay(proxy, worker, None, |relay| {
            attempt(Path::Relayed {
                relay,
                service,
                manager,
            })
        }))
    };

    let fallback = async {
        // One lost SYN must not make a connection depend on a third machine for all its life.
        proxy.clock.sleep(NEXT_PATH_DELAY).await;
        match proxy.clock.timeout(NEXT_PATH_DELAY, direct()).await {
            Ok(Ok(dialed)) => Some(dialed),
            _ => relayed().await,
        }
    };
    let first = tokio::select! {
        biased; // The direct path first.
        first = direct() => first,
        Some(dialed) = fallback => return Ok(dialed),
    };
    match first {
        Err(error) if is_silence(&error) => relayed().await.ok_or(error),
        answered => answered,
    }
}

/// Completes when the manager has stopped serving.
async fn lost(proxy: &Proxy, path: &Path) {
    let shared = {
        let mut probes = lock(&proxy.manager_probes);
        probes.retain(|_, probe| Arc::strong_count(probe) > 1);
        Arc::clone(probes.entry(path.clone()).or_default())
    };
    let interval = proxy.clock.time_scale().of(PROBE_INTERVAL);
    loop {
        proxy.clock.sleep(interval).await;
        let mut last = shared.lock().await;
        if last
            .ended_at
            .is_none_or(|at| proxy.clock.now().since(at) >= interval)
        {
            last.is_lost = probe_fails(proxy, path).await && probe_fails(proxy, path).await;
            last.ended_at = Some(proxy.clock.now());
        }
        if last.is_lost {
            return;
        }
    }
}

async fn probe_fails(proxy: &Proxy, path: &Path) -> bool {
    match proxy
        .clock
        .timeout(
            proxy.clock.time_scale().of(PROBE_INTERVAL),
            probe(proxy, path),
        )
        .await
    {
        Ok(result) => result.is_err_and(|error| !crate::connection::is_own_fault(&error)),
        Err(_) => true,
    }
}

async fn probe(proxy: &Proxy, path: &Path) -> io::Result<u8> {
    let mut stream = path.connect(proxy).await?;
    stream.write_all(&PROBE).await?;
    stream.flush().await?;
    stream.read_u8().await
}
