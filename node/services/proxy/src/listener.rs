//! One listener for each port of the table.

use crate::addresses::{Addresses, client_of};
use crate::admission::Admission;
use crate::callers::{Caller, Callers};
use crate::links::Links;
use crate::machine_probe::{self, Greeting};
use crate::measured::Measured;
use crate::outcomes::Outcomes;
use crate::pool::{Pool, Target};
use crate::probe::Verdict;
use crate::relay::{Relays, Remote};
use crate::routing::{self, Passing};
use crate::table::{Frontend, Named, Service, Stage, Table};
use crate::tunnel::{Request, Tunnels};
use crate::upstream::IdleUpstreams;
use crate::{balancer, connection, http_routes, proxy_protocol};
use api_types::traffic::ServiceTraffic;
use base::sync::lock;
use base::types::{ServiceId, TaskId, WorkerId};
use rand_chacha::ChaCha8Rng;
use rt::net::{Accepted, BoxFuture, LimitedListener, Listener};
use rt::{Clock, Env, Instant, Net, Stream, TaskGroup};
use service::names::RoutingCheck;
use service::spec::Timeouts;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Pause before the next attempt to listen on a port that another program uses.
const LISTEN_PAUSE: Duration = Duration::from_millis(1_000);

/// Maximum number of connections, however many file descriptors there are. Each one needs 16 KiB
/// for buffers, and up to 128 KiB for bulk data.
const CONNECTIONS_MAX: usize = 16_384;

/// [`Limits::idle_max`] between services: pools keep connections to databases for hours.
const NAMED_IDLE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// In [`Stage::Closing`], the time after which a connection without a request is closed. Closing
/// it at once could cross the next request of a busy client. A floating IP moves soon after.
pub(crate) const CLOSING_IDLE_MAX: Duration = Duration::from_millis(400);

/// Connections to the probe port: from the addresses of workers, and again from all others.
const PROBES_MAX: usize = 256;
/// Published ports that it offers for probes.
const PROBED_PORTS_MAX: usize = 8;
/// Time for one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits of the proxy.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections of clients, until [`Proxy::set_open_files`]. More wait in the queue of the
    /// operating system.
    pub connections_max: usize,
    /// Timeout for connecting to one task.
    pub connect_max: Duration,
    /// How long a connection waits until some task can be reached.
    pub wait_max: Duration,
    /// A connection without a byte in either direction for this long is closed.
    pub idle_max: Duration,
    /// A client of HTTP/2 without a request for this long is asked to close its connection. Then
    /// it has the same time to do so. An upload of HTTP/1 may pause for at least this long.
    pub quiet_max: Duration,
    /// An HTTP/1 request fails if no response begins for this long after its end.
    pub response_max: Duration,
    /// An idle connection to a task that was taken out is closed after this time: it may be
    /// frozen, and then nothing else ends the connection.
    pub lost_max: Duration,
    /// Whether tasks of other workers may have loopback addresses: all are on this machine.
    pub allows_loopback: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections_max: 256,
            // Time for one packet to be sent again.
            connect_max: Duration::from_millis(1_500),
            wait_max: Duration::from_secs(10),
            quiet_max: http_routes::READ_MAX,
            idle_max: Duration::from_secs(3_600),
            lost_max: Duration::from_secs(120),
            response_max: Duration::from_secs(120),
            allows_loopback: false,
        }
    }
}

impl Limits {
    /// How long a call to a service with these time-outs waits because of a limit.
    pub(crate) fn queue_max(&self, timeouts: &Timeouts) -> Duration {
        timeouts
            .queue_ms
            .map_or(self.wait_max, Duration::from_millis)
    }
}

/// A published service, as its connections use it.
#[derive(Default)]
pub(crate) struct Shared {
    pool: Mutex<Pool>,
    callers: Mutex<Callers>,
    outcomes: Mutex<Outcomes>,
    pub(crate) admission: Arc<Admission>,
    /// The probes that are under way, and some that have ended.
    pub(crate) probes: Mutex<BTreeMap<TaskId, Verdict>>,
    /// The routing checks that are running.
    pub(crate) routing: Mutex<BTreeMap<RoutingCheck, watch::Sender<Passing>>>,
    /// Notified when the tasks have changed, or one of them works again.
    pub(crate) changed: watch::Sender<()>,
    /// Connections that were closed because no task could be reached.
    pub(crate) unserved: AtomicU64,
    /// See [`ServiceTraffic`].
    pub(crate) retries: AtomicU64,
    pub(crate) timeouts: AtomicU64,
    pub(crate) ejections: AtomicU64,
}

impl Shared {
    fn update(&self, service: &Service, now: Instant) {
        self.pool().follow_resets(service.resets, now);
        self.outcomes().update(service, now);
        self.admission.set_limits(service.limits);
        let mut pool = self.pool();
        pool.update_starting(service, now);
        pool.update(service);
        drop(pool);
        self.changed.send_replace(());
    }

    fn counts(&self, service: ServiceId, name: &str, now: Instant) -> ServiceTraffic {
        let tasks = Vec::from_iter(self.pool().tasks(now));
        let is_waiting = tasks.iter().any(|task| task.open > 0);
        let callers = self.callers().counts(now, is_waiting);
        let outcomes = self.outcomes().summary(now);
        ServiceTraffic {
            service,
            name: name.to_owned(),
            retries: self.retries.load(Ordering::Relaxed),
            timeouts: self.timeouts.load(Ordering::Relaxed),
            ejections: self.ejections.load(Ordering::Relaxed),
            unserved: self.unserved.load(Ordering::Relaxed),
            tasks,
            callers,
            outcomes,
            ..self.admission.counts()
        }
    }

    pub(crate) fn callers(&self) -> MutexGuard<'_, Callers> {
        lock(&self.callers)
    }

    pub(crate) fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        lock(&self.outcomes)
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, Pool> {
        lock(&self.pool)
    }
}

/// Host and port of a listener.
type Address = (String, u16);

/// A port on which the proxy listens, or tries to.
struct Port {
    frontend: watch::Sender<Frontend>,
    /// Ends the listener.
    _stop: DropGuard,
}

/// Why the proxy cannot listen on some ports.
type Problems = Arc<Mutex<BTreeMap<Address, String>>>;
/// The published services.
type Services = Arc<Mutex<BTreeMap<ServiceId, Arc<Shared>>>>;

/// Forwards connections. Clones share everything.
#[derive(Clone)]
pub struct Proxy {
    pub(crate) clock: Clock,
    pub(crate) net: Net,
    /// The network on which it listens.
    listeners: Net,
    tunnels: Tunnels,
    pub links: Links,
    pub(crate) relays: Relays,
    pub(crate) manager_probes: crate::builtin::Probes,
    pub(crate) tasks: TaskGroup,
    /// The table that is in effect.
    table: watch::Sender<Arc<Table>>,
    /// The address on which published ports answer.
    host: String,
    pub(crate) limits: Limits,
    permits: Arc<Semaphore>,
    /// For connections of tasks. Clients outside must not cut tasks from their databases.
    task_permits: Arc<Semaphore>,
    /// Who has the `permits`, and who the `task_permits`.
    clients: Addresses,
    callers: Addresses,
    problems: Problems,
    /// The addresses on which it listens now, each with what it does there.
    listening: Arc<Mutex<BTreeMap<Address, watch::Receiver<Frontend>>>>,
    services: Services,
    pub(crate) idle_upstreams: IdleUpstreams,
    /// Cancelled when no more tables follow.
    pub(crate) draining: CancellationToken,
    /// Whether the stage is [`Stage::Closing`]. Waiting for it does not wake with each table.
    is_closing: watch::Sender<bool>,
    /// Has a receiver for each connection to a published port or a route.
    connections: watch::Sender<()>,
    /// Connections that were closed before they were served.
    rejected: Arc<AtomicU64>,
    /// For pauses between attempts.
    pub(crate) rng: Arc<Mutex<ChaCha8Rng>>,
}

impl Proxy {
    /// A proxy that listens on `host` (a name, an IP address, or an IPv6 address in brackets).
    pub fn new(env: &Env, tasks: &TaskGroup, host: String, limits: Limits) -> Self {
        let table = watch::Sender::default();
        Proxy {
            links: Links::new(env, tasks, table.subscribe()),
            relays: Arc::default(),
            clock: env.clock.clone(),
            manager_probes: Arc::default(),
            net: env.net.clone(),
            listeners: env.net.clone(),
            tunnels: Tunnels::new(env.clock.clone(), tasks),
            tasks: tasks.clone(),
            table,
            host,
            permits: Arc::new(Semaphore::new(limits.connections_max)),
            task_permits: Arc::new(Semaphore::new(limits.connections_max / 2)),
            clients: Addresses::default(),
            callers: Addresses::default(),
            limits,
            problems: Arc::default(),
            listening: Arc::default(),
            services: Arc::default(),
            idle_upstreams: IdleUpstreams::default(),
            draining: CancellationToken::new(),
            is_closing: watch::Sender::default(),
            connections: watch::Sender::default(),
            rejected: Arc::default(),
            rng: Arc::new(Mutex::new(env.rngs.stream("proxy"))),
        }
    }

    /// The same proxy, but it gets its listeners from `listeners`.
    pub fn listening_on(self, listeners: Net) -> Self {
        Proxy { listeners, ..self }
    }

    /// The same proxy, with the time-outs of a service in its limits.
    pub(crate) fn with_timeouts(mut self, timeouts: &Timeouts) -> Self {
        let limits = &mut self.limits;
        for (limit, ms) in [
            (&mut limits.connect_max, timeouts.connect_ms),
            (&mut limits.wait_max, timeouts.no_task_ms),
            (&mut limits.idle_max, timeouts.idle_ms),
        ] {
            *limit = ms.map_or(*limit, Duration::from_millis);
        }
        self
    }

    /// Follows `tables` until their sender is dropped. Then the proxy drains: it closes its
    /// listeners, and asks HTTP clients to connect again. [`TaskGroup::finish`] waits for the last
    /// connection.
    pub async fn run(self, mut tables: watch::Receiver<Arc<Table>>) {
        let mut ports = BTreeMap::new();
        loop {
            let table = Arc::clone(&tables.borrow_and_update());
            self.update(&table, &mut ports);
            if tables.changed().await.is_err() {
                return self.draining.cancel();
            }
        }
    }

    /// Raises the limit for connections to what a process with `open_files` file descriptors can
    /// have: half of them, and two for each connection. Tasks get half as many again.
    pub fn set_open_files(&self, open_files: u64) {
        let most = usize::try_from(open_files / 4).unwrap_or(usize::MAX);
        let more = most
            .min(CONNECTIONS_MAX)
            .saturating_sub(self.limits.connections_max);
        self.permits.add_permits(more);
        self.task_permits.add_permits(more / 2);
    }

    /// Ports and routes that do not work, one sentence each.
    pub fn problems(&self) -> Vec<String> {
        let table = self.table();
        lock(&self.problems)
            .values()
            .chain(&table.problems)
            .cloned()
            .collect()
    }

    pub fn listens_on(&self, host: &str, port: u16) -> bool {
        lock(&self.listening).contains_key(&(host.to_owned(), port))
    }

    /// The table that is in effect.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.borrow())
    }

    pub fn tunnels(&self) -> &Tunnels {
        &self.tunnels
    }

    /// The number of open connections to published ports and routes.
    pub fn connections(&self) -> usize {
        self.connections.receiver_count()
    }

    /// Completes in [`Stage::Closing`].
    pub(crate) async fn closing(&self) {
        let mut is_closing = self.is_closing.subscribe();
        is_closing.wait_for(|is_closing| *is_closing).await.ok();
    }

    /// Opens a tunnel to a port of `worker`, directly or through a relay. This may take any time.
    pub fn open_tunnel(
        &self,
        worker: WorkerId,
        address: String,
        request: Request,
    ) -> BoxFuture<'static, std::io::Result<Stream>> {
        let (tunnels, remote) = (self.tunnels.clone(), Remote::new(self, worker, address));
        Box::pin(async move { tunnels.open(remote, request).await })
    }

    /// Each table that takes effect.
    pub fn tables(&self) -> watch::Receiver<Arc<Table>> {
        self.table.subscribe()
    }

    /// Forwards a connection that was accepted elsewhere. It is closed if its caller has as many
    /// connections as there are free permits: so one caller gets at most half of them.
    pub fn adopt(&self, named: Named, caller: IpAddr, client: Stream) {
        let free = self.task_permits.available_permits();
        let permit = Arc::clone(&self.task_permits).try_acquire_owned();
        let Some((permit, count)) = permit.ok().zip(self.callers.add(caller, free)) else {
            return tracing::debug!(%caller, "a task has too many connections");
        };
        let this = self.clone();
        let service = self.table().caller(caller);
        self.tasks.spawn_unfinished(async move {
            this.forward_named(service, named, client).await;
            drop((permit, count));
        });
    }

    /// Counts a connection that the kernel has forwarded, and that its container has accepted.
    pub fn count_forwarded(&self, from: Ipv4Addr, to: Ipv4Addr) {
        let table = self.table();
        let Some(shared) = table.caller(to.into()).and_then(|id| self.service(id)) else {
            return;
        };
        let caller = table.caller(from.into());
        shared.callers().begin(caller);
        shared.callers().end(caller, false, self.clock.now());
        if let Some(attempt) = table.attempts.get(&to) {
            shared.pool().connected(attempt.task, Duration::ZERO);
        }
    }

    pub(crate) fn service(&self, id: ServiceId) -> Option<Arc<Shared>> {
        lock(&self.services).get(&id).cloned()
    }

    /// The connections to each service that is published, or that was called through this proxy.
    pub fn counts(&self) -> Vec<ServiceTraffic> {
        // In this order: the table changes only while the services are locked.
        let (services, table) = (lock(&self.services), self.table());
        let counts = table.services.iter().filter_map(|(id, service)| {
            let shared = services.get(id)?;
            let is_published = !service.ports.is_empty() || !service.routes.is_empty();
            let is_shown =
                is_published || service.policy.slo.is_some() || shared.callers().is_called();
            is_shown.then(|| shared.counts(*id, &service.name, self.clock.now()))
        });
        counts.collect()
    }

    fn update(&self, table: &Arc<Table>, ports: &mut BTreeMap<Address, Port>) {
        let mut services = lock(&self.services);
        services.retain(|id, shared| {
            let is_listed = table.services.contains_key(id);
            if !is_listed {
                shared.pool().close();
            }
            is_listed
        });
        for (id, service) in &table.services {
            let shared = services.entry(*id).or_default();
            shared.update(service, self.clock.now());
        }
        self.tunnels.trust.follow(table);
        self.table.send_replace(Arc::clone(table));
        let is_closing = table.stage == Stage::Closing;
        self.is_closing
            .send_if_modified(|was| std::mem::replace(was, is_closing) != is_closing);
        let wanted = table.frontends(&self.host);
        ports.retain(|address, port| {
            // The probe port has a listener of another kind.
            let is_for_probes = *port.frontend.borrow() == Frontend::Probes;
            let frontend = wanted.get(address);
            frontend.is_some_and(|it| (*it == Frontend::Probes) == is_for_probes)
        });
        lock(&self.problems).retain(|port, _| wanted.contains_key(port));
        lock(&self.listening).retain(|address, _| ports.contains_key(address));
        for (address, frontend) in wanted {
            match ports.get(&address) {
                Some(known) => drop(known.frontend.send_replace(frontend)),
                None => drop(ports.insert(address.clone(), self.open(address, frontend))),
            }
        }
    }

    /// Starts a listener.
    fn open(&self, address: Address, frontend: Frontend) -> Port {
        let stop = CancellationToken::new();
        let (frontend, frontends) = watch::channel(frontend);
        let (this, stopped) = (self.clone(), stop.clone());
        self.tasks.spawn_unfinished(async move {
            tokio::select! {
                biased; // A port that is no longer published accepts nothing.
                () = stopped.cancelled() => {}
                () = this.serve(address, frontends) => {}
            }
        });
        Port {
            frontend,
            _stop: stop.drop_guard(),
        }
    }

    async fn serve(self, address: Address, frontends: watch::Receiver<Frontend>) {
        let listener = self.listen(&address).await;
        lock(&self.listening).insert(address.clone(), frontends.clone());

        let first = frontends.borrow().clone();
        let permits = match first {
            Frontend::Probes => return self.serve_probes(listener).await,
            Frontend::Named(..) => Arc::clone(&self.task_permits),
            _ => Arc::clone(&self.permits),
        };
        let mut listener = LimitedListener::new(listener, permits, self.clock.clone());
        loop {
            match listener.accept().await {
                Ok(accepted) => {
                    let frontend = frontends.borrow().clone();
                    self.accept(frontend, address.1, accepted);
                }
                Err(error) => tracing::debug!(?address, %error, "cannot accept a connection"),
            }
        }
    }

    /// Never waits for a free place, so that a flood cannot make the machine look unfit.
    async fn serve_probes(&self, mut listener: Box<dyn Listener>) {
        let of_workers = Arc::new(Semaphore::new(PROBES_MAX));
        let of_others = Arc::new(Semaphore::new(PROBES_MAX));
        let probers = Addresses::default();
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                self.clock.sleep(rt::serve::ACCEPT_PAUSE).await;
                continue;
            };
            // A container has the address of its machine, and would use up that machine's share.
            if listener.last_was_container() {
                continue;
            }

            let (client, table) = (client_of(&peer), self.table());
            let mut workers = table.worker_addresses.values();
            let permits = if workers.any(|address| client_of(address) == client) {
                &of_workers
            } else {
                &of_others
            };

            let count = client.map(|it| probers.add(it, permits.available_permits() / 2));
            if let Ok(permit) = Arc::clone(permits).try_acquire_owned()
                && !matches!(count, Some(None))
            {
                self.answer_probe(stream, (permit, count));
            }
        }
    }

    /// Holds `place` until the probe has ended.
    fn answer_probe(&self, stream: Stream, place: impl Send + 'static) {
        let table = self.table();
        let greeting = Greeting {
            public_address: table.probe.as_ref().and_then(|it| it.public_address),
            ports: self.ports_to_probe(&table),
        };
        let own = table.probe.as_ref().map(|it| it.identity);

        let clock = self.clock.clone();
        self.tasks.spawn_unfinished(async move {
            let serving = machine_probe::serve(stream, own, greeting);
            clock.timeout(PROBE_TIMEOUT, serving).await.ok(); // The prober judges the result.
            drop(place);
        });
    }

    /// The published ports that matter most: those of routes, then the lowest of each stack in
    /// turn, so that a stack with many ports does not hide its neighbours.
    fn ports_to_probe(&self, table: &Table) -> Vec<u16> {
        if self.permits.available_permits() == 0 {
            return Vec::new();
        }

        let mut counts = BTreeMap::new();
        let mut ports = Vec::new();
        for ((host, port), frontend) in lock(&self.listening).iter() {
            let frontend = frontend.borrow();
            if *host != self.host || !frontend.is_public() {
                continue;
            }

            let mut turn = 0;
            if let Frontend::Published(id, _) = *frontend {
                let stack = table.services.get(&id).and_then(|it| it.stack.as_ref());
                let count = counts.entry(stack).or_insert(0);
                *count += 1;
                turn = *count;
            }
            ports.push((turn, *port));
        }
        ports.sort_unstable();
        let first = ports.into_iter().take(PROBED_PORTS_MAX);
        first.map(|(_, port)| port).collect()
    }

    /// Starts to serve a connection, unless its client has too many.
    fn accept(&self, frontend: Frontend, port: u16, mut accepted: Accepted) {
        if frontend.is_public() && machine_probe::is_probe(&accepted.peer) {
            return self.answer_probe(accepted.stream, accepted.permit);
        }

        let table = self.table();
        // Not from the header: a client of a load balancer may have the address of a container.
        let caller = table.caller_at(&accepted.peer);
        if !frontend.is_public() || !balancer::sends_header(&table, &accepted.peer, port) {
            return self.spawn_handler(frontend, caller, accepted);
        }
        let this = self.clone();
        self.tasks.spawn_unfinished(async move {
            let reading = proxy_protocol::read(&mut accepted.stream);
            let Ok(Ok(client)) = this.clock.timeout(balancer::HEADER_TIMEOUT, reading).await else {
                let why = "closing a connection without a valid PROXY header: see `seaworthy cluster balancer`";
                return this.log_rejected(&accepted.peer, why);
            };
            if let Some(mut client) = client {
                client.set_ip(client.ip().to_canonical());
                accepted.peer = client.to_string();
            }
            this.spawn_handler(frontend, caller, accepted);
        });
    }

    fn spawn_handler(&self, frontend: Frontend, caller: Caller, accepted: Accepted) {
        // As in `adopt`. The upstreams of all tasks come from one address, and so do all clients
        // of an HTTP proxy.
        let is_shared = matches!(frontend, Frontend::Named(..))
            || balancer::is_trusted(&self.table(), &accepted.peer);
        let client = client_of(&accepted.peer).filter(|_| !is_shared);
        let free = self.permits.available_permits() + 1;
        let count = client.map(|client| self.clients.add(client, free));
        if let Some(None) = count {
            let why = "a client has reached its connection limit on this worker: closing further \
                       connections";
            return self.log_rejected(&accepted.peer, why);
        }
        let open = frontend.is_public().then(|| self.connections.subscribe());
        let handling = Box::pin(self.clone().handle(frontend, caller, accepted));
        self.tasks.spawn_unfinished(async move {
            handling.await;
            drop((count, open));
        });
    }

    /// Logs only now and then, however often clients try.
    fn log_rejected(&self, from: &str, why: &str) {
        if (self.rejected.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two() {
            tracing::warn!(from, "{why}");
        }
    }

    async fn handle(self, frontend: Frontend, caller: Caller, accepted: Accepted) {
        match frontend {
            Frontend::Health => {
                let serving = Box::pin(balancer::serve_health(&self, accepted.stream));
                // Load balancers often reset the connection of a check.
                self.clock
                    .timeout(balancer::HEADER_TIMEOUT, serving)
                    .await
                    .ok();
            }
            Frontend::Probes => unreachable!("`serve_probes` accepts these connections"),
            Frontend::Published(id, port) => {
                if let Some(shared) = self.service(id) {
                    let (from, target) = (client_of(&accepted.peer), Target::any(port));
                    connection::forward(self, shared, caller, from, target, None, accepted.stream)
                        .await;
                }
            }
            Frontend::Named(caller, named) => {
                self.forward_named(Some(caller), named, accepted.stream)
                    .await;
            }
            Frontend::Routes { port, is_tls } => {
                Box::pin(http_routes::serve(self, port, is_tls, caller, accepted)).await;
            }
        }
    }

    async fn forward_named(mut self, caller: Caller, named: Named, client: Stream) {
        let Named { name, stack, port } = named;
        let table = self.table();
        // An upstream is listed on purpose, so it may name any service.
        let found = table
            .resolve(&name, stack.as_deref())
            .or_else(|| table.resolve(&name, None));
        let Some(((id, slot), shared)) = found.zip(found.and_then(|(id, _)| self.service(id)))
        else {
            return tracing::debug!(name, "a task connected to a service that does not exist");
        };
        if !table.services[&id].managers.is_empty() {
            // On any port: Compose files often give Kafka another one for containers.
            let managers = table.services[&id].managers_in(slot);
            drop(table);
            return Box::pin(crate::builtin::forward(&self, id, managers, client)).await;
        }
        let tasks = &table.services[&id].tasks;
        if !tasks.is_empty() && !tasks.values().any(|task| task.port(port).is_some()) {
            if let Ok(call) = Measured::begin(&shared, &self.clock, caller, None) {
                call.end(true);
            }
            // Only now and then, however often the caller tries.
            if (shared.unserved.fetch_add(1, Ordering::Relaxed) + 1).is_power_of_two() {
                tracing::warn!(
                    name,
                    port,
                    "a task connected to a port that the service does not have: add it to `expose`"
                );
            }
            return;
        }
        let check = table.services[&id]
            .routing_check(&name)
            .filter(|_| slot.is_none());
        let routing = check.map(|(_, check)| routing::follow(&self, &shared, id, check));
        drop(table);
        self.limits.idle_max = NAMED_IDLE_MAX;
        let target = Target {
            port,
            slot,
            allows_starting: true,
        };
        connection::forward(self, shared, caller, None, target, routing, client).await;
    }

    /// Listens on a port, and retries until it is free.
    async fn listen(&self, key: &Address) -> Box<dyn Listener> {
        let (host, port) = key;
        let address = format!("{host}:{port}");
        loop {
            let error = match self.listeners.listen(&address).await {
                Ok(listener) => {
                    lock(&self.problems).remove(key);
                    return listener;
                }
                Err(error) => error,
            };
            let problem = format!("the published port {port} is unavailable here: {error}");
            if self.table().is_optional_port(*port) {
                lock(&self.problems).remove(key);
            } else if lock(&self.problems).insert(key.clone(), problem.clone())
                != Some(problem.clone())
            {
                tracing::warn!(port, "{problem}");
            }
            self.clock.sleep(LISTEN_PAUSE).await;
        }
    }
}
