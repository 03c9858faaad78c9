//! Forwards UDP: from published ports, and from the addresses of names.
//!
//! Each client has a session: a socket or a tunnel to one task. As in any network, a datagram
//! that finds no task or no room is dropped.

use crate::datagrams::{self, BYTES_MAX, Client};
use crate::gateway::ERROR_PAUSE;
use crate::resolver::Resolver;
use crate::sessions::{Balancer, Destination, Sessions};
use crate::sockets::InUse;
use crate::tunnels::{self, Framed};
use base::sync::lock;
use base::types::TaskId;
use proxy::tunnel::{Access, Request};
use proxy::{Backend, Proxy, Table, allowed_ips};
use rt::{Clock, Stream, TaskGroup};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

/// Time without a datagram in either direction after which a session ends. RFC 4787 asks this much
/// of a NAT.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Sessions of a relay, if its process may open enough files.
const SESSIONS_MAX: u64 = 8_192;
/// Datagrams that wait in one session, and their bytes in all sessions.
const QUEUE_LEN_MAX: usize = 256;
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// Timeout of reaching a task, and of sending a datagram to it.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A datagram with its share of [`QUEUED_BYTES_MAX`].
type Queued = (Vec<u8>, OwnedSemaphorePermit);

pub(crate) struct Relay {
    clock: Clock,
    tasks: TaskGroup,
    proxy: Proxy,
    allows_loopback: bool,
    balancer: Mutex<Balancer>,
    resolver: Resolver,
    sessions: Mutex<Sessions<Session>>,
    queued_bytes: Arc<Semaphore>,
}

/// Its socket is closed when it is dropped.
struct Session {
    client: Client,
    to: Destination,
    task: TaskId,
    queue: mpsc::Sender<Queued>,
}

/// A socket that clients send to.
struct Frontend {
    socket: InUse<UdpSocket>,
    port: u16,
    stop: CancellationToken,
}

/// The published UDP ports. If two services have the same one, it belongs to the older one.
pub(crate) fn published(table: &Table) -> BTreeMap<u16, Destination> {
    let mut all = BTreeMap::new();
    for (&service, known) in &table.services {
        for &(published, port) in &known.udp_ports {
            let slot = None;
            all.entry(published).or_insert(Destination {
                service,
                slot,
                port,
                allows_starting: false,
            });
        }
    }
    all
}

impl Relay {
    /// It uses at most a sixteenth of `open_files`.
    pub(crate) fn new(
        clock: &Clock,
        tasks: &TaskGroup,
        proxy: &Proxy,
        allows_loopback: bool,
        open_files: u64,
    ) -> Arc<Self> {
        let len_max = (open_files / 16).clamp(1, SESSIONS_MAX) as usize;
        Arc::new(Relay {
            clock: clock.clone(),
            tasks: tasks.clone(),
            proxy: proxy.clone(),
            allows_loopback,
            balancer: Mutex::default(),
            resolver: Resolver::new(clock, tasks),
            sessions: Mutex::new(Sessions::new(len_max)),
            queued_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
        })
    }

    /// Forwards what arrives on `socket` to the `destination` of its sender, until the stop.
    pub(crate) async fn serve(
        self: Arc<Self>,
        socket: InUse<UdpSocket>,
        stop: CancellationToken,
        mut destination: impl FnMut(SocketAddr) -> Option<Destination>,
    ) {
        let port = socket.local_addr().map_or(0, |own| own.port());
        let front = Arc::new(Frontend { socket, port, stop });
        let mut buffer = vec![0; BYTES_MAX];
        loop {
            let receiving = datagrams::receive(&front.socket, &mut buffer);
            match front.stop.run_until_cancelled(receiving).await {
                None => return,
                Some(Err(_)) => self.clock.sleep(ERROR_PAUSE).await,
                Some(Ok((length, client))) => {
                    if let Some(to) = destination(client.address) {
                        self.forward(&front, client, to, &buffer[..length]);
                    }
                }
            }
        }
    }

    fn forward(
        self: &Arc<Self>,
        front: &Arc<Frontend>,
        client: Client,
        to: Destination,
        datagram: &[u8],
    ) {
        let (table, key) = (self.proxy.table(), (front.port, client.address));
        let is_valid = |known: &Session| {
            let service = table.services.get(&to.service);
            (known.client, known.to) == (client, to)
                && !known.queue.is_closed()
                && service.is_some_and(|service| to.tasks(service).contains_key(&known.task))
        };
        let mut sessions = lock(&self.sessions);
        let known = sessions.take(key).filter(is_valid);
        let Some(session) = known.or_else(|| self.open(front, &table, client, to)) else {
            return;
        };
        let bytes = Arc::clone(&self.queued_bytes).try_acquire_many_owned(datagram.len() as u32);
        if let Ok(bytes) = bytes {
            session.queue.try_send((datagram.to_vec(), bytes)).ok();
        }
        sessions.put(key, session);
    }

    /// None if no task has the port, or the service does not admit the client.
    fn open(
        self: &Arc<Self>,
        front: &Arc<Frontend>,
        table: &Table,
        client: Client,
        to: Destination,
    ) -> Option<Session> {
        let (task, backend) = lock(&self.balancer).choose(table, to, self.clock.now())?;
        let backend = backend.clone();
        let (queue, mut queued) = mpsc::channel(QUEUE_LEN_MAX);
        let (this, front) = (Arc::clone(self), Arc::clone(front));
        self.tasks.spawn_unfinished(async move {
            let running = async {
                let connecting = Box::pin(this.connect(task, &backend, to.port));
                let connected = this.clock.timeout(WAIT_MAX, connecting).await;
                let server = connected.map_err(io::Error::other)??;
                this.exchange(&front, client, server, &mut queued).await
            };
            if let Some(Err(error)) = front.stop.run_until_cancelled(running).await {
                tracing::debug!(%task, backend.host, to.port, %error, "a task does not accept datagrams");
                lock(&this.balancer).refused(task, to.port, this.clock.now());
            }
        });
        Some(Session {
            client,
            to,
            task,
            queue,
        })
    }

    async fn connect(&self, task: TaskId, backend: &Backend, port: u16) -> io::Result<Server> {
        let is_allowed = allowed_ips(backend.is_local, self.allows_loopback);
        let found = self.resolver.resolve(&backend.host).await?;
        let found = found.into_iter().filter(|address| is_allowed(address.ip()));
        // Nothing tells which address of a host answers, and containers have only IPv4.
        let Some(mut address) = found.min_by_key(SocketAddr::is_ipv6) else {
            return Err(io::Error::other("a task must not have this address"));
        };
        address.set_port(backend.port(port).ok_or(io::ErrorKind::ConnectionRefused)?);
        let Access::Tunnel { worker, .. } = backend.access else {
            return datagrams::connect(address).await.map(Server::Socket);
        };
        let request = Request {
            task,
            port,
            is_udp: true,
        };
        let opening = self.proxy.open_tunnel(worker, address.to_string(), request);
        Ok(Server::Tunnel(Framed::new(opening.await?)))
    }

    /// Forwards in both directions, until the session is idle or dropped.
    async fn exchange(
        &self,
        front: &Frontend,
        client: Client,
        mut server: Server,
        queued: &mut mpsc::Receiver<Queued>,
    ) -> io::Result<()> {
        let mut used = self.clock.now();
        let mut idle = self.clock.sleep(IDLE_MAX);
        loop {
            tokio::select! {
                biased; // Responses first: a client that sends without pause must get them, too.
                response = server.receive() => match response {
                    Ok(response) => drop(datagrams::respond(&front.socket, &client, &response)),
                    Err(error) => check(error)?,
                },
                next = queued.recv() => match next {
                    Some((datagram, _)) => {
                        let sent = self.clock.timeout(WAIT_MAX, server.send(&datagram)).await;
                        sent.map_err(io::Error::other)??;
                    }
                    None => return Ok(()),
                },
                () = &mut idle => {
                    if self.clock.now().since(used) >= IDLE_MAX {
                        return Ok(());
                    }
                    idle = self.clock.sleep_until(used.plus(IDLE_MAX));
                    continue;
                }
            }
            used = self.clock.now();
        }
    }
}

/// The way of a session to its task.
enum Server {
    Socket(UdpSocket),
    Tunnel(Framed<Stream>),
}

impl Server {
    async fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        match self {
            Server::Socket(socket) => socket.send(datagram).await.map(drop).or_else(check),
            Server::Tunnel(tunnel) => tunnels::send(&mut tunnel.stream, datagram).await,
        }
    }

    async fn receive(&mut self) -> io::Result<Vec<u8>> {
        match self {
            Server::Socket(socket) => receive(socket).await,
            Server::Tunnel(tunnel) => tunnel.receive().await,
        }
    }
}

/// The next datagram, or what ICMP has reported. A session that waits has no buffer.
pub(crate) async fn receive(server: &UdpSocket) -> io::Result<Vec<u8>> {
    let receive = || {
        let mut datagram = Vec::with_capacity(BYTES_MAX);
        let spare = rustix::buffer::spare_capacity(&mut datagram);
        rustix::net::recv(server, spare, rustix::net::RecvFlags::empty())?;
        Ok(datagram)
    };
    server
        .async_io(Interest::READABLE | Interest::ERROR, receive)
        .await
}

/// Passes on an error unless it concerns one datagram. A client must not be able to make a task
/// look dead with one that is too large.
pub(crate) fn check(error: io::Error) -> io::Result<()> {
    use rustix::io::Errno;
    match Errno::from_io_error(&error) {
        Some(Errno::MSGSIZE | Errno::NOBUFS) => Ok(()),
        _ => Err(error),
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]
mod tests {
    use super::*;
    use crate::sockets::{self, Role, Sockets};
    use base::types::ServiceId;
    use proxy::{Limits, Service};
    use rt::{Env, real};
    use tokio::sync::watch;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

    /// A relay on all addresses, in front of tasks that are sockets of the test.
    struct Setup {
        env: Env,
        relay: Arc<Relay>,
        tables: watch::Sender<Arc<Table>>,
        port: u16,
    }

    async fn socket() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").await.unwrap()
    }

    impl Setup {
        async fn new() -> Self {
            let env = real::env("test").unwrap();
            let tasks = env.tasks();
            let proxy = Proxy::new(&env, &tasks, String::new(), Limits::default());
            let (tables, followed) = watch::channel(Arc::default());
            tasks.spawn(proxy.clone().run(followed));
            let bound = sockets::bind(Role::PortUdp, "0.0.0.0:0").await.unwrap();
            let all = Sockets::from([(String::new(), Arc::new(bound))]);
            let socket = sockets::use_udp(&all, "").unwrap();
            let port = socket.local_addr().unwrap().port();
            let relay = Relay::new(&env.clock, &tasks, &proxy, false, 1_024);
            let to = Destination {
                service: ServiceId(1),
                slot: None,
                port: 53,
                allows_starting: false,
            };
            let stop = CancellationToken::new();
            tasks.spawn(Arc::clone(&relay).serve(socket, stop, move |_| Some(to)));
            Setup {
                env,
                relay,
                tables,
                port,
            }
        }

        async fn set_tasks(&self, tasks: &[(u64, &UdpSocket)], is_local: bool) {
            let task = |(id, socket): &(u64, &UdpSocket)| {
                let backend = Backend {
                    host: "127.0.0.1".to_owned(),
                    is_local,
                    ports: [(53, socket.local_addr().unwrap().port())].into(),
                    ..Backend::default()
                };
                (TaskId(*id), backend)
            };
            let service = Service {
                tasks: tasks.iter().map(task).collect(),
                ..Service::default()
            };
            let table = Arc::new(Table {
                services: [(ServiceId(1), service)].into(),
                ..Table::default()
            });
            self.tables.send_replace(Arc::clone(&table));
            let mut tables = self.relay.proxy.tables();
            tables.wait_for(|known| *known == table).await.unwrap();
        }

        /// It takes responses only from an address that the kernel would not choose.
        async fn client(&self) -> UdpSocket {
            let client = socket().await;
            client.connect(("127.0.0.7", self.port)).await.unwrap();
            client
        }

        /// Sends a datagram, which must reach `task` and come back.
        async fn echo(&self, client: &UdpSocket, task: &UdpSocket, length: usize) {
            let (sent, mut buffer) = (vec![7; length], vec![0; BYTES_MAX]);
            let both_ways = async {
                client.send(&sent).await.unwrap();
                let (length, from) = task.recv_from(&mut buffer).await.unwrap();
                task.send_to(&buffer[..length], from).await.unwrap();
                client.recv(&mut buffer).await.unwrap()
            };
            let length = self
                .env
                .clock
                .timeout(WAIT_TIMEOUT, both_ways)
                .await
                .unwrap();
            assert_eq!(buffer[..length], sent);
        }

        /// Sends a datagram, and waits until its session has failed.
        async fn lose(&self, client: &UdpSocket) {
            client.send(b"lost").await.unwrap();
            let key = (self.port, client.local_addr().unwrap());
            let failed = async {
                let session = loop {
                    if let Some(session) = lock(&self.relay.sessions).take(key) {
                        break session;
                    }
                    self.env.clock.sleep(ERROR_PAUSE).await;
                };
                session.queue.closed().await;
                lock(&self.relay.sessions).put(key, session);
            };
            self.env.clock.timeout(WAIT_TIMEOUT, failed).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_client_stays_with_its_task_until_that_is_taken_out() {
        let (setup, one, two) = (Setup::new().await, socket().await, socket().await);
        setup.set_tasks(&[(1, &one), (2, &two)], true).await;
        let (first, second) = (setup.client().await, setup.client().await);
        for length in [1, 0, 65_507] {
            setup.echo(&first, &one, length).await;
            setup.echo(&second, &two, length).await;
        }
        setup.set_tasks(&[(2, &two)], true).await;
        setup.echo(&first, &two, 1).await;
    }

    #[tokio::test]
    async fn a_task_that_refuses_costs_one_datagram() {
        let (setup, dead, alive) = (Setup::new().await, socket().await, socket().await);
        // It keeps its port, and refuses everybody else.
        dead.connect(alive.local_addr().unwrap()).await.unwrap();
        setup.set_tasks(&[(1, &dead), (2, &alive)], true).await;
        let client = setup.client().await;
        setup.lose(&client).await;
        setup.echo(&client, &alive, 1).await;
    }

    #[tokio::test]
    async fn another_worker_cannot_direct_datagrams_to_the_loopback_of_this_one() {
        let (setup, victim) = (Setup::new().await, socket().await);
        setup.set_tasks(&[(1, &victim)], false).await;
        setup.lose(&setup.client().await).await;
    }
}
