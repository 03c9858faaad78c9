//! The worker's side of the proxy's process: finds, starts, replaces and stops it, and binds its
//! sockets.
//!
//! Both processes keep each listening socket open. While one of them lives, clients wait in its
//! queue and are not refused. The next worker gets the sockets from the proxy, and the next proxy
//! from the worker.

use crate::control::{Caller, SOCKET_FILE, Setup};
use crate::floating_ip::KernelAddresses;
use crate::host::Host;
use crate::proxy_client::{self, ProxyClient};
use crate::proxy_process::ProxyOptions;
use crate::relay;
use crate::sockets::{self, Role, Sockets};
use crate::subnet::Subnet;
use api_types::traffic::{UnboundPort, WorkerTraffic};
use base::sync::lock;
use futures::future::OptionFuture;
use proxy::tunnel::Auth;
use proxy::{Named, Table, WorkerState};
use rt::net::BoxFuture;
use rt::{Clock, Env, Instant, IoThread, TaskGroup};
use service::spec::Protocol;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use worker::ProxyHandle;
use worker::floating_ip::{Addresses, Nat};

/// Pause between two checks of the proxy, and between attempts to bind a port that is in use.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Shortest time between two starts of a proxy.
const START_PAUSE: Duration = Duration::from_millis(250);
/// How long other parts of the worker wait for the proxy.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_QUEUE_LEN_MAX: usize = 64;

/// Clones share everything.
#[derive(Clone)]
pub struct Supervisor(Arc<Shared>);

struct Shared {
    clock: Clock,
    /// Not the worker's group: the proxy is told about the worker's end after that has stopped.
    tasks: TaskGroup,
    io_thread: IoThread,
    options: ProxyOptions,
    /// The address on which the worker itself listens.
    listen: String,
    /// Whether ports on `0.0.0.0` serve IPv6, too. They keep that name, by which other versions
    /// take their sockets over.
    is_dual_stack: bool,
    /// Those of a proxy that this worker starts.
    arguments: Vec<String>,
    state: Mutex<State>,
    /// Notified when the setup has changed.
    changed: Notify,
    /// Cancelled when the sockets of an earlier proxy are in the state.
    adopted: CancellationToken,
    queries: mpsc::Sender<Query>,
}

struct State {
    /// Names of the sockets that were last bound for a port that must not serve IPv6.
    ipv4_sockets: BTreeSet<String>,
    /// Taken by the loop.
    queries: Option<mpsc::Receiver<Query>>,
    tables: watch::Receiver<Arc<Table>>,
    setup: Setup,
    /// The ports for tunnels, bound or not.
    tunnel_ports: Vec<u16>,
    /// Also those that the proxy has not closed yet, although the setup lacks them.
    sockets: Sockets,
    /// Why ports cannot be bound, by the name of the socket.
    unbound: BTreeMap<String, UnboundPort>,
    /// When the loop last completed a round. It waits for the proxy in each.
    last_round: Instant,
    /// Why no current proxy runs.
    failure: Option<String>,
}

/// The loop answers when the proxy has what was wanted before.
enum Query {
    Flush(oneshot::Sender<()>),
    Traffic(oneshot::Sender<WorkerTraffic>),
    Stop(oneshot::Sender<()>),
}

/// A host port of a container, until this value is dropped.
pub(crate) struct HostPort {
    supervisor: Supervisor,
    address: String,
}

impl Drop for HostPort {
    fn drop(&mut self) {
        self.supervisor
            .change(|setup| drop(setup.host_ports.remove(&self.address)));
    }
}

impl Supervisor {
    /// Does nothing before [`ProxyHandle::run`]. This program must call [`crate::run_proxy`] if its
    /// first argument is [`crate::RUN_PROXY`]. `listen` is the worker's own address.
    pub fn new(
        env: &Env,
        options: ProxyOptions,
        listen: &str,
        is_dual_stack: bool,
    ) -> io::Result<Self> {
        let (queries, queue) = mpsc::channel(QUERY_QUEUE_LEN_MAX);
        Ok(Supervisor(Arc::new(Shared {
            clock: env.clock.clone(),
            tasks: env.tasks(),
            io_thread: env.io_threads.open("proxy"),
            arguments: options.arguments()?,
            options,
            listen: listen.to_owned(),
            is_dual_stack,
            state: Mutex::new(State {
                queries: Some(queue),
                tables: watch::Sender::default().subscribe(),
                setup: Setup::default(),
                tunnel_ports: Vec::new(),
                ipv4_sockets: BTreeSet::new(),
                sockets: Sockets::new(),
                unbound: BTreeMap::new(),
                last_round: env.clock.now(),
                failure: None,
            }),
            changed: Notify::new(),
            adopted: CancellationToken::new(),
            queries,
        })))
    }

    /// The newest table of the worker.
    pub(crate) fn table(&self) -> Arc<Table> {
        Arc::clone(&lock(&self.0.state).tables.borrow())
    }

    /// Whether published ports would be served at a further address of this machine.
    pub(crate) fn check_serves(&self, address: IpAddr) -> Result<(), String> {
        let host = &self.0.options.publish_host;
        let is_bound =
            host == "[::]" || host == "0.0.0.0" && (address.is_ipv4() || self.0.is_dual_stack);
        if !is_bound {
            return Err(format!("it publishes ports only on {host}"));
        }
        if self.0.clock.now().since(lock(&self.0.state).last_round) > QUERY_TIMEOUT {
            return Err("its proxy does not respond".to_owned());
        }
        if lock(&self.0.state).failure.is_some() {
            return Err("its proxy is not running: see the worker's log".to_owned());
        }
        Ok(())
    }

    pub(crate) fn set_tunnel_ports(&self, ports: Vec<u16>) {
        lock(&self.0.state).tunnel_ports = ports;
        self.0.changed.notify_one();
    }

    pub(crate) fn set_callers(&self, callers: BTreeMap<Ipv4Addr, Caller>, has_commands: bool) {
        self.change(|setup| (setup.callers, setup.has_commands) = (callers, has_commands));
    }

    /// Lets the proxy serve the gateway of `subnet`. Fails if another worker has it.
    pub(crate) async fn open_gateway(&self, subnet: Subnet) -> io::Result<()> {
        self.0.adopted.cancelled().await;
        let mut state = lock(&self.0.state);
        if !state
            .sockets
            .contains_key(&Role::Names.name(subnet.gateway()))
        {
            state.sockets.extend(sockets::bind_gateway(subnet)?);
        }
        state.setup.gateway = Some(subnet.gateway());
        self.0.changed.notify_one();
        Ok(())
    }

    pub(crate) async fn close_gateway(&self) {
        self.change(|setup| setup.gateway = None);
        self.flush().await;
    }

    /// Takes a port of the machine, with TCP and UDP. The proxy forwards connections to `named`.
    pub(crate) async fn hold_host_port(&self, named: Named) -> io::Result<HostPort> {
        self.0.adopted.cancelled().await;
        let address = format!("{}:{}", self.0.options.publish_host, named.port);
        let roles = [Role::HostTcp, Role::HostUdp];
        let mut both = Sockets::new();
        for role in roles {
            let name = role.name(&address);
            let known = lock(&self.0.state).sockets.get(&name).cloned();
            let socket = match known {
                Some(socket) => socket,
                None => Arc::new(self.0.bind_for_service(role, &address, false).await?),
            };
            both.insert(name, socket);
        }
        let mut state = lock(&self.0.state);
        if state.setup.host_ports.contains_key(&address) {
            return Err(io::Error::other("another task has it"));
        }
        state.sockets.extend(both);
        state.setup.host_ports.insert(address.clone(), named);
        self.0.changed.notify_one();
        let supervisor = self.clone();
        Ok(HostPort {
            supervisor,
            address,
        })
    }

    /// Waits until the proxy has all earlier changes, but not for one that hangs or fails.
    pub(crate) async fn flush(&self) {
        self.query(Query::Flush).await;
    }

    fn change(&self, change: impl FnOnce(&mut Setup)) {
        change(&mut lock(&self.0.state).setup);
        self.0.changed.notify_one();
    }

    async fn query<T>(&self, query: fn(oneshot::Sender<T>) -> Query) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        let asking = async {
            self.0.queries.send(query(reply)).await.ok()?;
            answer.await.ok()
        };
        self.0.clock.timeout(QUERY_TIMEOUT, asking).await.ok()?
    }
}

impl ProxyHandle for Supervisor {
    fn run(&self, tables: watch::Receiver<Arc<Table>>) -> BoxFuture<'static, ()> {
        let mut state = lock(&self.0.state);
        state.tables = tables.clone();
        let queries = state.queries.take().expect("`run` is called once");
        let supervision = Loop {
            shared: Arc::clone(&self.0),
            tables,
            proxy: None,
            next_start: Instant::default(),
            has_file: true,
        };
        self.0.tasks.spawn(supervision.run(queries));
        Box::pin(async {})
    }

    fn follow_auth(&self, mut auth: watch::Receiver<Auth>) {
        self.change(|setup| setup.auth = auth.borrow_and_update().clone());
        let this = self.clone();
        self.0.tasks.spawn(async move {
            while auth.changed().await.is_ok() {
                this.change(|setup| setup.auth = auth.borrow_and_update().clone());
            }
        });
    }

    fn addresses(&self, env: &Env, nat: Nat) -> Option<Arc<dyn Addresses>> {
        Some(Arc::new(KernelAddresses {
            clock: env.clock.clone(),
            host: Host::new(env, &self.0.options.dir),
            proxy: self.clone(),
            nat,
            added: Mutex::default(),
            leaving: Mutex::default(),
        }))
    }

    fn listens_on(&self, host: &str, port: u16) -> bool {
        let state = lock(&self.0.state);
        state.setup.ports.contains(&format!("{host}:{port}"))
    }

    fn problems(&self) -> Vec<String> {
        let (table, state) = (self.table(), lock(&self.0.state));
        let unbound = state.unbound.values().map(ToString::to_string);
        let all = state.failure.iter().cloned().chain(unbound);
        all.chain(table.problems.iter().cloned()).collect()
    }

    fn traffic(&self) -> BoxFuture<'_, Result<WorkerTraffic, String>> {
        Box::pin(async {
            let silent = "the proxy does not respond: see the worker's log and /health";
            let mut traffic = self.query(Query::Traffic).await.ok_or(silent)?;
            traffic.unbound = lock(&self.0.state).unbound.values().cloned().collect();
            Ok(traffic)
        })
    }

    fn detach(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.flush().await;
            self.0.tasks.stop().await;
        })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // A proxy that does not respond ends when it misses its socket file.
            self.0.remove_socket_file().await;
            self.query(Query::Stop).await;
        })
    }
}

impl Shared {
    /// Refuses the worker's own port. It is free while the worker starts and stops, and the proxy
    /// would keep it from the next worker.
    async fn bind_for_service(
        &self,
        role: Role,
        address: &str,
        is_ipv4: bool,
    ) -> io::Result<OwnedFd> {
        let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
        if port(address) == port(&self.listen) {
            return Err(io::Error::other("this worker uses that port"));
        }
        // A machine without IPv6 falls back to IPv4. If the port is in use, that fails, too.
        if self.is_dual_stack
            && !is_ipv4
            && matches!(role, Role::Port | Role::PortUdp | Role::HostTcp)
            && address.starts_with("0.0.0.0:")
            && let Some(port) = port(address)
            && let Ok(socket) = sockets::bind_dual_stack(role, port)
        {
            return Ok(socket);
        }
        sockets::bind(role, address).await
    }

    /// This ends all proxies of the worker within a second, also those that drain.
    async fn remove_socket_file(&self) {
        let path = self.options.dir.join(SOCKET_FILE);
        #[expect(clippy::disallowed_methods, reason = "on an I/O thread")]
        let removed = self.io_thread.run(move || std::fs::remove_file(path));
        removed.await.ok(); // It may be missing.
    }
}

/// Owns the connection to the proxy.
struct Loop {
    shared: Arc<Shared>,
    tables: watch::Receiver<Arc<Table>>,
    proxy: Option<ProxyClient>,
    next_start: Instant,
    /// Whether the socket file may exist.
    has_file: bool,
}

impl Loop {
    async fn run(mut self, mut queries: mpsc::Receiver<Query>) {
        self.adopt().await;
        self.shared.adopted.cancel();
        let shared = Arc::clone(&self.shared);
        let mut query = None;
        loop {
            if let Some(Query::Stop(reply)) = query {
                self.stop_proxies().await;
                reply.send(()).ok(); // The caller may have stopped waiting.
                return;
            }
            let result = self.reconcile().await;
            self.record(result);
            self.answer(query.take()).await;
            let ended = OptionFuture::from(self.proxy.as_mut().map(ProxyClient::ended));
            tokio::select! {
                biased; // Each one leads to the same work, and a dead proxy must be known first.
                Some(()) = ended => self.lost(&"it has exited"),
                received = queries.recv() => query = received,
                Ok(()) = self.tables.changed() => {}
                () = shared.changed.notified() => {}
                () = shared.clock.sleep(CHECK_PAUSE) => {
                    if let Some(proxy) = &mut self.proxy
                        && let Err(error) = proxy.ping().await
                    {
                        self.lost(&error);
                    }
                }
            }
        }
    }

    /// Takes over the proxy of an earlier run of the worker, with its sockets.
    async fn adopt(&mut self) {
        match ProxyClient::find(&self.shared.clock, &self.shared.options.dir).await {
            Ok(None) => {}
            Ok(Some((proxy, sockets))) => {
                tracing::info!(pid = proxy.pid, "found the running proxy");
                let reaping = proxy_client::reap(self.shared.clock.clone(), proxy.pid);
                self.shared.tasks.spawn(reaping);
                let mut state = lock(&self.shared.state);
                // Containers need their name server before the worker has checked the bridge.
                state.setup.gateway = sockets::gateway_of(&sockets);
                (state.sockets, self.proxy) = (sockets, Some(proxy));
            }
            Err(error) => tracing::warn!(%error, "cannot take over the running proxy"),
        }
    }

    /// Makes the proxy match the table and the setup.
    async fn reconcile(&mut self) -> io::Result<()> {
        let table = Arc::clone(&self.tables.borrow_and_update());
        // The proxy keeps a listener for as long as its table has the port.
        if let Some(without) = self.without_changing_ports(&table) {
            self.apply(Arc::new(without)).await?;
        }
        self.apply(table).await
    }

    /// The table without the ports that need a socket of another address family, if there are any.
    fn without_changing_ports(&self, table: &Table) -> Option<Table> {
        let state = lock(&self.shared.state);
        let mut without: Option<Table> = None;
        for (id, service) in &table.services {
            let stays = |role: Role, port: u16| {
                let name = role.name(format!("0.0.0.0:{port}"));
                let is_ipv4 = !self.shared.is_dual_stack || service.ipv4_ports.contains(&port);
                match state.sockets.get(&name) {
                    Some(socket) if is_ipv4 => !sockets::is_ipv6(socket),
                    Some(_) => !state.ipv4_sockets.contains(&name),
                    None => true,
                }
            };
            let tcp_stays = |&(port, _): &(u16, u16)| stays(Role::Port, port);
            let udp_stays = |&(port, _): &(u16, u16)| stays(Role::PortUdp, port);
            if service.ports.iter().all(tcp_stays) && service.udp_ports.iter().all(udp_stays) {
                continue;
            }
            let mut rest = service.clone();
            rest.ports.retain(tcp_stays);
            rest.udp_ports.retain(udp_stays);
            without
                .get_or_insert_with(|| table.clone())
                .services
                .insert(*id, rest);
        }
        without
    }

    async fn apply(&mut self, table: Arc<Table>) -> io::Result<()> {
        let published = match table.worker {
            // A proxy from an earlier run knows more than this table.
            WorkerState::Starting => return Ok(()),
            WorkerState::Running => &*table,
            WorkerState::Removed => &Table::default(),
        };
        let (setup, sockets) = self.bind(published).await;
        let has_ports = !setup.ports.is_empty() || !setup.udp_ports.is_empty();
        let has_work = has_ports || !setup.callers.is_empty() || setup.has_commands;
        // An idle proxy stays for its counts, and for connections to ports that were closed.
        let may_stay = self.proxy.is_some() && !table.services.is_empty();
        if table.worker == WorkerState::Running && (has_work || may_stay) {
            let mut proxy = self.current_proxy().await?;
            proxy.configure(setup, table, &sockets).await?;
            self.proxy = Some(proxy);
        } else {
            self.stop_proxies().await;
        }
        let mut state = lock(&self.shared.state);
        let wanted = state.setup.sockets();
        state
            .sockets
            .retain(|name, _| wanted.contains(name) || sockets.contains_key(name));
        Ok(())
    }

    /// Binds what is missing. Returns the setup for the proxy, and its sockets.
    async fn bind(&self, table: &Table) -> (Setup, Sockets) {
        let (mut ports, mut udp_ports) = (BTreeSet::new(), BTreeMap::new());
        let (host, mut unbound) = (&self.shared.options.publish_host, BTreeMap::new());
        let mut ipv4 = BTreeSet::new();
        for service in table.services.values() {
            for (port, _) in &service.ports {
                if service.ipv4_ports.contains(port) {
                    ipv4.insert(format!("0.0.0.0:{port}"));
                }
            }
        }
        for address in table.addresses(host) {
            let is_ipv4 = ipv4.contains(&address);
            if self
                .bind_port(Role::Port, &address, is_ipv4, &mut unbound)
                .await
            {
                ports.insert(address);
            }
        }
        unbound.retain(|_, problem| !table.is_optional_port(problem.port));
        for (port, to) in relay::published(table) {
            let service = &table.services[&to.service];
            let host = service.publish_host(port, host);
            let is_ipv4 = host == "0.0.0.0" && service.ipv4_ports.contains(&port);
            let address = format!("{host}:{port}");
            if self
                .bind_port(Role::PortUdp, &address, is_ipv4, &mut unbound)
                .await
            {
                udp_ports.insert(address, to);
            }
        }
        let tunnels = self.bind_tunnels(&mut unbound).await;
        let mut state = lock(&self.shared.state);
        state.setup.tunnels = tunnels;
        for (name, problem) in &unbound {
            if state.unbound.get(name) != Some(problem) {
                tracing::warn!("{problem}");
            }
        }
        (state.setup.ports, state.setup.udp_ports, state.unbound) = (ports, udp_ports, unbound);
        let (wanted, mut sockets) = (state.setup.sockets(), state.sockets.clone());
        sockets.retain(|name, _| wanted.contains(name));
        (state.setup.clone(), sockets)
    }

    /// Tunnels end where the worker itself listens: other workers reach that address.
    async fn bind_tunnels(&self, unbound: &mut BTreeMap<String, UnboundPort>) -> BTreeSet<String> {
        let (host, _) = self.shared.listen.rsplit_once(':').unwrap_or_default();
        let ports = lock(&self.shared.state).tunnel_ports.clone();
        let mut bound = BTreeSet::new();
        for port in ports {
            let address = format!("{host}:{port}");
            if self.bind_port(Role::Tunnel, &address, false, unbound).await {
                bound.insert(address);
            }
        }
        bound
    }

    /// Returns whether there is a socket for the address. If not, `unbound` gets the reason.
    async fn bind_port(
        &self,
        role: Role,
        address: &str,
        is_ipv4: bool,
        unbound: &mut BTreeMap<String, UnboundPort>,
    ) -> bool {
        let name = role.name(address);
        let known = lock(&self.shared.state).sockets.get(&name).cloned();
        let bound = match known {
            Some(socket) => Ok(socket),
            None => self
                .shared
                .bind_for_service(role, address, is_ipv4)
                .await
                .map(Arc::new),
        };
        match bound {
            Ok(socket) => {
                let mut state = lock(&self.shared.state);
                if is_ipv4 {
                    state.ipv4_sockets.insert(name.clone());
                } else {
                    state.ipv4_sockets.remove(&name);
                }
                state.sockets.insert(name, socket);
                true
            }
            Err(error) => {
                let (_, port) = address.rsplit_once(':').unwrap_or_default();
                let problem = UnboundPort {
                    port: port.parse().unwrap_or_default(),
                    protocol: match role {
                        Role::PortUdp => Protocol::Udp,
                        _ => Protocol::Tcp,
                    },
                    reason: match error.kind() {
                        io::ErrorKind::AddrInUse => format!("another process uses {address}"),
                        _ => format!("cannot listen on {address}: {error}"),
                    },
                };
                unbound.insert(name, problem);
                false
            }
        }
    }

    /// Takes the proxy if it runs this program with these options. Otherwise starts one. The old
    /// one drains only when the new one has responded.
    async fn current_proxy(&mut self) -> io::Result<ProxyClient> {
        let Shared {
            clock, arguments, ..
        } = &*self.shared;
        if let Some(proxy) = self.proxy.take_if(|proxy| proxy.arguments == *arguments) {
            return Ok(proxy);
        }
        clock.sleep_until(self.next_start).await;
        (self.next_start, self.has_file) = (clock.now().plus(START_PAUSE), true);
        let new = ProxyClient::start(clock, arguments).await?;
        tracing::info!(pid = new.pid, "started the proxy");
        if let Some(old) = self.proxy.take() {
            let pid = old.pid;
            match old.drain().await {
                Ok(()) => tracing::info!(pid, "the replaced proxy keeps its open connections"),
                Err(error) => tracing::warn!(pid, %error, "the replaced proxy has failed"),
            }
        }
        Ok(new)
    }

    async fn stop_proxies(&mut self) {
        if std::mem::take(&mut self.has_file) {
            self.shared.remove_socket_file().await;
        }
        if let Some(proxy) = self.proxy.take() {
            proxy.stop().await;
        }
    }

    async fn answer(&mut self, query: Option<Query>) {
        // The caller may have stopped waiting.
        match query {
            Some(Query::Flush(reply)) => reply.send(()).unwrap_or(()),
            Some(Query::Traffic(reply)) => match &mut self.proxy {
                None => drop(reply.send(WorkerTraffic::default())),
                Some(proxy) => match proxy.traffic().await {
                    Ok(traffic) => drop(reply.send(traffic)),
                    Err(error) => self.lost(&error),
                },
            },
            Some(Query::Stop(_)) | None => {}
        }
    }

    fn lost(&mut self, why: &dyn std::fmt::Display) {
        let pid = self.proxy.take().map(|proxy| proxy.pid);
        tracing::error!(pid, %why, "the proxy has failed, and its connections were closed");
        self.shared.changed.notify_one();
    }

    fn record(&self, result: io::Result<()>) {
        lock(&self.shared.state).last_round = self.shared.clock.now();
        let failure = result.err();
        let failure = failure.map(|error| format!("cannot start or update the proxy: {error}"));
        let before = std::mem::replace(&mut lock(&self.shared.state).failure, failure.clone());
        if let Some(why) = failure.filter(|why| before.as_ref() != Some(why)) {
            tracing::error!("{why}");
        }
    }
}
