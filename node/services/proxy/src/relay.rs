//! Tunnels through a third worker, while two machines cannot reach each other.
//!
//! The caller opens TLS to the port of that worker, and sends [`PREFACE`], the id of the other
//! worker, and one of its tunnel ports. The relay connects, responds as a tunnel does, and copies
//! bytes. The tunnel's own TLS runs inside, so the relay can neither read it nor pose as an end.
//! A connection of a built-in service names a manager and the port 0 instead, and then the service.
//! The relay runs in the worker, because a machine without containers may have no proxy.
//!
//! Every connection tries the direct path too, and prefers it. So nothing has to switch back.

use crate::connection::allowed_ips;
use crate::links::{Links, Role, is_silence, split};
use crate::listener::Proxy;
use crate::table::Table;
use crate::tunnel::{self, Access, respond};
use base::sync::lock;
use base::types::{ServiceId, WorkerId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rand_chacha::rand_core::Rng;
use rt::net::{BoxFuture, IpFilter};
use rt::{Clock, Env, Instant, Net, Stream, TaskGroup};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, copy_bidirectional};
use tokio::sync::{Semaphore, watch};

/// No HTTP request begins with this, so a worker of version 0.1 refuses it at once.
pub const PREFACE: [u8; 3] = *b"\0RL";
/// In place of a tunnel port. No tunnel has it, so a worker of version 0.2 refuses the request.
const MANAGER_PORT: u16 = 0;
/// Time without an answer after which the next path is tried, too.
pub(crate) const NEXT_PATH_DELAY: Duration = Duration::from_millis(250);
/// Relays that one connection tries.
const RELAYS_MAX: usize = 3;
/// Connections that one worker relays. Each needs two file descriptors.
const RELAYED_MAX: usize = 2_048;
/// Time for a relay to read a request and to connect. One SYN may be lost.
const OPEN_MAX: Duration = Duration::from_secs(2);
/// Pause between two checks whether a cut link works again, and their timeout.
const REPAIR_CHECK: Duration = Duration::from_secs(1);

/// For each worker behind a cut link, the relay that reached it last.
pub(crate) type Relays = Arc<Mutex<BTreeMap<WorkerId, WorkerId>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    Direct,
    Relayed,
}

/// A tunnel port of another worker.
#[derive(Clone)]
pub(crate) struct Remote {
    proxy: Arc<Proxy>,
    pub(crate) worker: WorkerId,
    pub(crate) address: String,
    port: u16,
}

impl Remote {
    pub(crate) fn new(proxy: &Proxy, worker: WorkerId, address: String) -> Self {
        Remote {
            proxy: Arc::new(proxy.clone()),
            worker,
            port: split(&address).map_or(0, |(_, port)| port),
            address,
        }
    }

    /// Whether only a relay has reached its worker lately.
    pub(crate) fn is_cut(&self) -> bool {
        lock(&self.proxy.relays).contains_key(&self.worker)
    }

    /// Connects on any path, for a caller that has waited since `began`. This may take any time.
    pub(crate) fn dial(self, began: Instant) -> BoxFuture<'static, io::Result<(Stream, Path)>> {
        Box::pin(async move {
            let direct = tokio::select! {
                biased; // The direct path first.
                direct = self.direct() => direct,
                Some(dialed) = self.relayed(began) => return Ok(dialed),
            };
            match direct {
                Err(error) if is_silence(&error) => {
                    let relayed = Box::pin(self.any_relay()).await.ok_or(error)?;
                    Ok((relayed, Path::Relayed))
                }
                answered => Ok((answered?, Path::Direct)),
            }
        })
    }

    async fn direct(&self) -> io::Result<Stream> {
        let dialing = connect(&self.proxy, &self.address, Role::Tunnel, self.worker);
        self.proxy.tunnels().observe(&self.address, dialing).await
    }

    async fn relayed(&self, began: Instant) -> Option<(Stream, Path)> {
        let proxy = &self.proxy;
        let is_cut = self.is_cut();
        // The second case is for services whose connect timeout is shorter than the delay.
        if !is_cut && proxy.tunnels().unreached_for(&self.address) < NEXT_PATH_DELAY {
            proxy.clock.sleep_until(began.plus(NEXT_PATH_DELAY)).await;
        }
        let relayed = Box::pin(self.any_relay()).await?;
        // One lost SYN must not make a connection depend on a third machine for all its life.
        if !is_cut && let Ok(Ok(direct)) = proxy.clock.timeout(NEXT_PATH_DELAY, self.direct()).await
        {
            return Some((direct, Path::Direct));
        }
        Some((relayed, Path::Relayed))
    }

    async fn any_relay(&self) -> Option<Stream> {
        let last = lock(&self.proxy.relays).get(&self.worker).copied();
        let through = |relay| self.clone().through(relay);
        first_relay(&self.proxy, Some(self.worker), last, through).await
    }

    async fn through(self, relay: Relay) -> io::Result<Stream> {
        let (proxy, worker) = (&self.proxy, self.worker);
        let mut request = worker.0.to_be_bytes().to_vec();
        request.extend(self.port.to_be_bytes());
        let stream = relay.open(proxy, &request).await?;

        let relay = relay.worker;
        if lock(&proxy.relays).insert(worker, relay).is_none() {
            tracing::warn!(%worker, %relay, "a worker responds only through a relay");
            proxy.tasks.spawn(self.clone().await_repair());
        }
        Ok(stream)
    }

    /// Keeps the address among the unreached ones, although a pool may open no further connection.
    async fn await_repair(self) {
        let (proxy, worker) = (&self.proxy, self.worker);
        let interval = proxy.clock.time_scale().of(REPAIR_CHECK);
        while tunnel_address(&proxy.table(), worker, self.port).is_some() {
            match proxy.clock.timeout(interval, self.direct()).await {
                Ok(Ok(_)) => break,
                _ => proxy.clock.sleep(interval).await,
            }
        }
        tracing::info!(%worker, "new connections to a worker take the direct path again");
        lock(&proxy.relays).remove(&worker);
    }
}

/// A worker that may relay.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Relay {
    worker: WorkerId,
    address: String,
}

impl Relay {
    /// Connects to one of the managers that serve a built-in `service`.
    pub(crate) async fn to_manager(
        &self,
        proxy: &Proxy,
        service: ServiceId,
        manager: u64,
    ) -> io::Result<Stream> {
        let mut request = manager.to_be_bytes().to_vec();
        request.extend(MANAGER_PORT.to_be_bytes());
        request.extend(service.0.to_be_bytes());
        self.open(proxy, &request).await
    }

    async fn open(&self, proxy: &Proxy, request: &[u8]) -> io::Result<Stream> {
        let stream = connect(proxy, &self.address, Role::Relay, self.worker).await?;
        let stream = proxy
            .tunnels()
            .secure_to_worker(stream, self.worker)
            .await?;
        tunnel::send_request(stream, &[&PREFACE, request].concat()).await
    }
}

/// Tries one relay after another for the machine of the worker `to`, beginning with `last`.
pub(crate) async fn first_relay<T, Attempt: Future<Output = io::Result<T>>>(
    proxy: &Proxy,
    to: Option<WorkerId>,
    last: Option<WorkerId>,
    attempt: impl Fn(Relay) -> Attempt,
) -> Option<T> {
    if !proxy.tunnels().has_certificate() {
        return None;
    }

    let random = lock(&proxy.rng).next_u32() as usize;
    let mut relays = candidates(&proxy.table(), to, last, random).into_iter();
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.extend(relays.next().map(&attempt));
        match proxy.clock.timeout(NEXT_PATH_DELAY, attempts.next()).await {
            Ok(Some(Ok(opened))) => return Some(opened),
            Ok(Some(Err(error))) => tracing::debug!(%error, "trying the next relay"),
            Ok(None) => return None,
            Err(_) => {}
        }
    }
}

async fn connect(proxy: &Proxy, address: &str, role: Role, worker: WorkerId) -> io::Result<Stream> {
    let is_allowed = allowed_ips(false, proxy.limits.allows_loopback);
    let stream = proxy.net.connect_if(address, is_allowed).await?;
    Ok(proxy.links.watch(stream, address, role, worker))
}

/// The relays to try for the worker `to`, in order.
fn candidates(
    table: &Table,
    to: Option<WorkerId>,
    last: Option<WorkerId>,
    random: usize,
) -> Vec<Relay> {
    let mut all = Vec::from_iter(
        table
            .worker_addresses
            .iter()
            .filter(|(id, _)| Some(**id) != to),
    );
    let first = random % all.len().max(1);
    all.rotate_left(first);
    all.sort_by_key(|(id, _)| (Some(**id) != last, table.unreachable.contains(*id)));
    let best = all.into_iter().take(RELAYS_MAX);
    let relay = |(worker, address): (&WorkerId, &String)| Relay {
        worker: *worker,
        address: address.clone(),
    };
    best.map(relay).collect()
}

/// None unless a container of another worker has this tunnel port.
fn tunnel_address(table: &Table, worker: WorkerId, port: u16) -> Option<String> {
    let services = table.services.values();
    let mut tasks =
        services.flat_map(|service| service.tasks.values().chain(service.starting.values()));
    let task = tasks.find(|task| task.access == Access::Tunnel { worker, port })?;
    Some(format!("{}:{port}", task.host))
}

/// Relays the tunnels of other workers. Clones share the limit.
#[derive(Clone)]
pub struct RelayServer {
    pub links: Links,
    clock: Clock,
    net: Net,
    tasks: TaskGroup,
    tables: watch::Receiver<Arc<Table>>,
    is_allowed: IpFilter,
    permits: Arc<Semaphore>,
}

impl RelayServer {
    pub fn new(
        env: &Env,
        tasks: &TaskGroup,
        tables: watch::Receiver<Arc<Table>>,
        is_allowed: IpFilter,
    ) -> Self {
        RelayServer {
            links: Links::new(env, tasks, tables.clone()),
            clock: env.clock.clone(),
            net: env.net.clone(),
            tasks: tasks.clone(),
            tables,
            is_allowed,
            permits: Arc::new(Semaphore::new(RELAYED_MAX)),
        }
    }

    /// The number of connections that pass through this worker.
    pub fn relayed(&self) -> usize {
        RELAYED_MAX - self.permits.available_permits()
    }

    /// Takes over a connection from `host:port` that begins with [`PREFACE`]. It must have shown
    /// the certificate of `caller`, from this cluster.
    pub fn adopt(&self, stream: Stream, from: &str, caller: WorkerId) {
        if !self.tables.borrow().peers.contains_key(&caller) {
            return tracing::debug!(%caller, "an unknown worker requested a relay");
        }
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            return tracing::debug!(%caller, "too many connections are relayed");
        };
        let stream = self.links.watch_caller(stream, from, Some(caller));
        let this = self.clone();
        self.tasks.spawn(async move {
            if let Err(error) = this.forward(stream).await {
                tracing::debug!(%caller, %error, "a relayed connection has failed");
            }
            drop(permit);
        });
    }

    async fn forward(&self, mut near: Stream) -> io::Result<()> {
        let opened = self.clock.timeout(OPEN_MAX, self.open(&mut near)).await;
        let far = opened.unwrap_or_else(|late| Err(io::Error::other(late)));
        respond(&mut near, far.is_ok()).await?;
        copy_bidirectional(&mut near, &mut far?).await.map(drop)
    }

    /// Connects only directly, and tunnel ports do not relay: so there is one hop, and no loop.
    async fn open(&self, near: &mut Stream) -> io::Result<Stream> {
        near.read_exact(&mut [0; PREFACE.len()]).await?;
        let id = near.read_u64().await?;
        let port = near.read_u16().await?;
        if port == MANAGER_PORT {
            let service = ServiceId(near.read_u64().await?);
            return self.open_manager(service, id).await;
        }

        let worker = WorkerId(id);
        let address = tunnel_address(&self.tables.borrow(), worker, port);
        let address = address.ok_or(io::ErrorKind::PermissionDenied)?;
        let far = self.net.connect_if(&address, self.is_allowed).await?;
        Ok(self.links.watch(far, &address, Role::Tunnel, worker))
    }

    async fn open_manager(&self, service: ServiceId, id: u64) -> io::Result<Stream> {
        let table = Arc::clone(&self.tables.borrow());
        let service = table.services.get(&service);
        let manager = service.and_then(|service| service.managers_in(Some(id)).pop());
        let (_, address) = manager.ok_or(io::ErrorKind::PermissionDenied)?;

        let far = self.net.connect(&address).await?;
        Ok(self.links.watch_task(far, &address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{Backend, Service};
    use base::types::{ServiceId, TaskId};
    use tokio::io::AsyncWriteExt;

    #[test]
    fn the_last_relay_comes_first_and_unreachable_ones_last() {
        let table = Table {
            worker_addresses: [1, 2, 3, 4, 5]
                .map(|id| (WorkerId(id), String::new()))
                .into(),
            unreachable: [WorkerId(2)].into(),
            ..Table::default()
        };
        let ids = |last, random| {
            let relays = candidates(&table, Some(WorkerId(1)), last, random);
            Vec::from_iter(relays.into_iter().map(|relay| relay.worker.0))
        };
        assert_eq!(ids(None, 2), [4, 5, 3]);
        assert_eq!(ids(Some(WorkerId(5)), 0), [5, 3, 4]);
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test uses real sockets")]
    async fn only_known_workers_are_relayed_and_only_to_tunnels_and_managers() {
        let env = rt::real::env("test").unwrap();
        let tunnel = env.net.listen("127.0.0.1:0").await.unwrap();
        let other = env.net.listen("127.0.0.1:0").await.unwrap();
        let (port, other_port) = (crate::tests::port(&*tunnel), crate::tests::port(&*other));
        let task = Backend {
            host: "127.0.0.1".to_owned(),
            access: Access::Tunnel {
                worker: WorkerId(2),
                port,
            },
            ..Backend::default()
        };
        let service = Service {
            tasks: [(TaskId(1), task)].into(),
            managers: vec![(7, format!("127.0.0.1:{other_port}"))],
            ..Service::default()
        };
        let table = Table {
            services: [(ServiceId(1), service)].into(),
            peers: [(WorkerId(1), String::new())].into(),
            ..Table::default()
        };
        let server = RelayServer::new(
            &env,
            &env.tasks(),
            watch::channel(Arc::new(table)).1,
            |_| true,
        );
        for (caller, worker, port, is_open) in [
            (1, 2, port, true),
            (9, 2, port, false),
            (1, 3, port, false),
            (1, 2, other_port, false),
            (1, 7, MANAGER_PORT, true),
            (1, 2, MANAGER_PORT, false),
        ] {
            let (mut near, far) = tokio::io::duplex(64);
            near.write_all(&PREFACE).await.unwrap();
            near.write_u64(worker).await.unwrap();
            server.adopt(Box::new(far), "caller:1", WorkerId(caller));
            let mut request = port.to_be_bytes().to_vec();
            if port == MANAGER_PORT {
                request.extend(1_u64.to_be_bytes());
            }
            let opened = tunnel::send_request(Box::new(near), &request).await;
            assert_eq!(opened.is_ok(), is_open, "{caller} to {worker}:{port}");
        }
    }
}
