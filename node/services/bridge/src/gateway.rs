//! The servers that containers reach on their gateway: the name server, and the sockets that
//! pass connections and datagrams for the addresses of names to the proxy and the relay.

use crate::conntrack::Conntrack;
use crate::control::Caller;
use crate::datagrams;
use crate::dns::{self, QUERY_BYTES_MAX, Query};
use crate::forwarder::Forwarder;
use crate::handshake::{Handshakes, Syn};
use crate::host::Host;
use crate::names::Names;
use crate::netlink;
use crate::relay::Relay;
use crate::sessions::Destination;
use crate::sockets::{self, InUse, PROXY_PORT, Sockets};
use crate::subnet::Subnet;
use crate::tunnels;
use base::sync::lock;
use base::types::ServiceId;
use proxy::table::CHECKED_ALIAS_PREFIX;
use proxy::{Named, Proxy, Service, Table};
use rt::{Clock, TaskGroup};
use service::networks::may_reach;
use socket2::{SockRef, TcpKeepalive};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The file with [`Names`] in the worker's directory.
const NAMES_FILE: &str = "names.txt";
/// Forwarded queries and DNS connections at the same time: of all containers, and of one.
const PENDING_MAX: (usize, usize) = (512, 64);
/// Timeout of one name server of the machine.
const FORWARD_MAX: Duration = Duration::from_secs(2);
/// Lifetime of a DNS connection.
const CONNECTION_MAX: Duration = Duration::from_secs(20);
/// Silence after which the kernel checks that a caller still exists.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// Pause after an error of a socket.
pub(crate) const ERROR_PAUSE: Duration = Duration::from_millis(50);
/// Largest response over UDP. Servers truncate long before.
const DATAGRAM_BYTES_MAX: usize = 8 << 10;
/// Pause between two reads of the machine's `resolv.conf`.
const RESOLV_CONF_PAUSE: Duration = Duration::from_secs(5);

/// What the servers need of the proxy's process. Clones share everything.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) clock: Clock,
    pub(crate) tasks: TaskGroup,
    pub(crate) host: Host,
    /// The worker's directory.
    pub(crate) dir: PathBuf,
    pub(crate) proxy: Proxy,
    pub(crate) callers: Arc<Mutex<BTreeMap<Ipv4Addr, Caller>>>,
    /// For datagrams to names.
    pub(crate) relay: Arc<Relay>,
}

pub(crate) struct Gateway {
    context: Context,
    subnet: Subnet,
    /// For responses to forwarded queries, which may come after the servers have stopped.
    dns_udp: InUse<UdpSocket>,
    /// The name servers of the machine.
    servers: Mutex<Vec<IpAddr>>,
    names: Mutex<Names>,
    handshakes: Arc<Handshakes>,
    forwarder: Forwarder,
    /// Held while the names are written, so that the newest text is written last.
    saving: tokio::sync::Mutex<()>,
    /// See [`PENDING_MAX`].
    pending: Mutex<BTreeMap<IpAddr, usize>>,
    stop: CancellationToken,
}

#[derive(Clone, Copy)]
enum Transport {
    Udp,
    Tcp,
}

impl Gateway {
    /// Starts the servers. They take queries and connections until the result is dropped.
    pub(crate) async fn start(
        context: Context,
        subnet: Subnet,
        sockets: &Sockets,
    ) -> io::Result<DropGuard> {
        let [dns_udp, dns_tcp, names, names_udp, syns] = sockets::gateway_names(subnet.gateway());
        let dns_tcp = sockets::use_tcp(sockets, &dns_tcp)?;
        let names = sockets::use_tcp(sockets, &names)?;
        let names_udp = sockets::use_udp(sockets, &names_udp)?;
        let syns = sockets::use_udp(sockets, &syns)?;
        let saved = context.host.read(context.dir.join(NAMES_FILE)).await;
        let handshakes = Arc::new(Handshakes::new(&context.clock, subnet.gateway())?);
        let this = Arc::new(Gateway {
            forwarder: Forwarder::new(context.clone(), subnet, Arc::clone(&handshakes)),
            handshakes,
            context,
            subnet,
            dns_udp: sockets::use_udp(sockets, &dns_udp)?,
            servers: Mutex::default(),
            names: Mutex::new(Names::parse(&saved)),
            saving: tokio::sync::Mutex::default(),
            pending: Mutex::default(),
            stop: CancellationToken::new(),
        });
        this.read_resolv_conf().await;
        let guard = this.stop.clone().drop_guard();
        // One task, which closes the listeners only when no query is being answered any more.
        this.context.tasks.clone().spawn_unfinished(async move {
            tokio::join!(
                this.serve_udp(),
                this.serve_tcp(&dns_tcp),
                this.serve_syns(&syns),
                this.serve_names(&names),
                this.relay_names(names_udp),
                this.follow_resolv_conf(),
                this.follow_tables(),
            );
        });
        Ok(guard)
    }

    async fn follow_tables(&self) {
        let following = self.forwarder.run(&self.names);
        self.stop.run_until_cancelled(following).await;
    }

    async fn follow_resolv_conf(&self) {
        let pause = || self.context.clock.sleep(RESOLV_CONF_PAUSE);
        while self.stop.run_until_cancelled(pause()).await.is_some() {
            self.read_resolv_conf().await;
        }
    }

    async fn read_resolv_conf(&self) {
        let text = self.context.host.read("/etc/resolv.conf".into()).await;
        *lock(&self.servers) = dns::servers(&text);
    }

    async fn serve_syns(&self, log: &UdpSocket) {
        let mut buffer = vec![0; netlink::DATAGRAM_BYTES_MAX];
        while let Some(received) = self.stop.run_until_cancelled(log.recv(&mut buffer)).await {
            let Ok(length) = received else {
                // The socket has overflowed. Clients repeat their SYNs.
                self.context.clock.sleep(ERROR_PAUSE).await;
                continue;
            };
            for syn in netlink::messages(&buffer[..length]).filter_map(Syn::of_message) {
                self.serve_syn(syn);
            }
        }
    }

    fn serve_syn(&self, syn: Syn) {
        let proxy = &self.context.proxy;
        if syn.is_from_server() {
            return proxy.count_forwarded(*syn.to.ip(), *syn.from.ip());
        }
        let (from, to) = (IpAddr::V4(*syn.from.ip()), syn.to);
        if let Some(client) = self.handshakes.hold(syn)
            && let Some(named) = self.destination(to, from)
        {
            // Either the task has refused it, or a firewall reload has emptied the map.
            let target = proxy::forwarding::target(&proxy.table(), &named.name);
            if target.is_some_and(|target| IpAddr::V4(target) != from) {
                self.forwarder.request_repair();
            }
            proxy.adopt(named, from, client);
        }
    }

    async fn serve_names(&self, listener: &TcpListener) {
        while let Some((client, from)) = self.accept(listener).await {
            let to = SockRef::from(&client).original_dst_v4().ok();
            // Nothing waits for those of the machine itself, nor for those of an earlier proxy.
            if let Some(to) = to.and_then(|to| to.as_socket_ipv4())
                && let Err(client) = self.handshakes.complete(from, to, client)
                && let Some(named) = self.destination(to, from)
            {
                adopt(&self.context.proxy, named, from, client);
            }
        }
    }

    /// What the address `to` means for a caller.
    fn destination(&self, to: SocketAddrV4, from: IpAddr) -> Option<Named> {
        self.service_at(to, from)?;
        Some(Named {
            name: lock(&self.names)
                .get(self.subnet.name_number(*to.ip())?)?
                .clone(),
            stack: None,
            port: to.port(),
        })
    }

    async fn relay_names(&self, socket: InUse<UdpSocket>) {
        let mut conntrack = match Conntrack::open() {
            Ok(conntrack) => conntrack,
            Err(error) => {
                return tracing::warn!(%error, "UDP to service names is unavailable: cannot use conntrack");
            }
        };
        let (own, mut failures) = (SocketAddrV4::new(self.subnet.gateway(), PROXY_PORT), 0_u64);
        // For each datagram: one socket of a client may send to several names.
        let destination = |from: SocketAddr| {
            let client = match from {
                SocketAddr::V4(client) if self.is_inside(from) => client,
                _ => return None,
            };
            let found = conntrack.destination(own, client).inspect_err(|error| {
                failures += 1;
                if failures.is_power_of_two() {
                    tracing::warn!(%client, %error, "cannot determine the destination name of a datagram");
                }
            });
            let to = found.ok()?;
            // The relay runs no routing checks.
            let is_checked = lock(&self.names)
                .get(self.subnet.name_number(*to.ip())?)?
                .starts_with(CHECKED_ALIAS_PREFIX);
            self.service_at(to, from.ip()).filter(|_| !is_checked)
        };
        let relay = Arc::clone(&self.context.relay);
        relay.serve(socket, self.stop.clone(), destination).await;
    }

    /// None if `from` may not call it: a container can guess the address of a name.
    fn service_at(&self, to: SocketAddrV4, from: IpAddr) -> Option<Destination> {
        let (names, table) = (lock(&self.names), self.context.proxy.table());
        let name = names.get(self.subnet.name_number(*to.ip())?)?;
        let (service, slot) = table.resolve(name, None)?;
        let IpAddr::V4(from) = from else { return None };
        let networks = &table.services[&service].networks;
        let is_allowed = from == self.subnet.gateway()
            || may_reach(&lock(&self.context.callers).get(&from)?.networks, networks);
        is_allowed.then_some(Destination {
            service,
            slot,
            port: to.port(),
            allows_starting: true,
        })
    }

    /// None after the stop.
    async fn accept(&self, listener: &TcpListener) -> Option<(TcpStream, IpAddr)> {
        loop {
            match self.stop.run_until_cancelled(listener.accept()).await? {
                Ok((stream, from)) if self.is_inside(from) => {
                    return Some((stream, from.ip()));
                }
                Ok(_) => {}
                Err(_) => self.context.clock.sleep(ERROR_PAUSE).await,
            }
        }
    }

    /// The rules keep others out, too, unless somebody has just removed them.
    fn is_inside(&self, from: SocketAddr) -> bool {
        matches!(from.ip(), IpAddr::V4(address) if self.subnet.0.contains(&address))
    }

    /// Clients repeat a query that gets no response, so errors are ignored.
    async fn serve_udp(self: &Arc<Self>) {
        let mut buffer = vec![0; QUERY_BYTES_MAX];
        loop {
            let receiving = self.dns_udp.recv_from(&mut buffer);
            let Some(received) = self.stop.run_until_cancelled(receiving).await else {
                return;
            };
            let Ok((length, from)) = received else {
                self.context.clock.sleep(ERROR_PAUSE).await;
                continue;
            };
            if !self.is_inside(from) {
                continue;
            }
            let (this, query) = (Arc::clone(self), buffer[..length].to_vec());
            match self.answer(&query, from.ip()).await {
                Some(response) => drop(self.dns_udp.send_to(&dns::truncate(response), from).await),
                None => self.spawn_for(from.ip(), async move {
                    if let Some(response) = this.forward(&query, from.ip(), Transport::Udp).await {
                        this.dns_udp.send_to(&response, from).await.ok();
                    }
                }),
            }
        }
    }

    async fn serve_tcp(self: &Arc<Self>, listener: &TcpListener) {
        while let Some((client, from)) = self.accept(listener).await {
            let this = Arc::clone(self);
            self.spawn_for(from, async move {
                let serving = this.serve_connection(client, from);
                this.context
                    .clock
                    .timeout(CONNECTION_MAX, serving)
                    .await
                    .ok();
            });
        }
    }

    async fn serve_connection(&self, mut client: TcpStream, from: IpAddr) -> Option<()> {
        loop {
            let query = read_message(&mut client).await.ok()?;
            let response = match self.answer(&query, from).await {
                Some(response) => response,
                None => self.forward(&query, from, Transport::Tcp).await?,
            };
            tunnels::send(&mut client, &response).await.ok()?;
        }
    }

    /// Runs `work` for a container, or drops it if there is too much.
    fn spawn_for(self: &Arc<Self>, from: IpAddr, work: impl Future<Output = ()> + Send + 'static) {
        let mut pending = lock(&self.pending);
        let all: usize = pending.values().sum();
        let own = pending.entry(from).or_default();
        if all < PENDING_MAX.0 && *own < PENDING_MAX.1 {
            *own += 1;
            let this = Arc::clone(self);
            self.context.tasks.spawn_unfinished(async move {
                work.await;
                lock(&this.pending).entry(from).and_modify(|own| *own -= 1);
            });
        }
    }

    /// The response to a query for the name of a service. None for other queries.
    async fn answer(&self, query: &[u8], from: IpAddr) -> Option<Vec<u8>> {
        let (query, table) = (Query::parse(query)?, self.context.proxy.table());
        let IpAddr::V4(from) = from else { return None };
        if from == self.subnet.gateway() {
            return self.answer_machine(&query, &table).await;
        }
        // The stack of an unknown container is unknown, too: it must not get a foreign service.
        let caller = lock(&self.context.callers).get(&from).cloned()?;
        let resolve =
            |name: &str| table.resolve_in(name, caller.stack.as_deref(), &caller.networks);
        let (id, slots) = find(&table, &query.name().to_ascii_lowercase(), resolve)?;
        let service = &table.services[&id];
        // Programs listen on their own name, and call it before they are healthy.
        let own = |slot: Option<u64>| {
            let is_own = slot.map_or(service.replicas == 1, |slot| slot == caller.slot);
            (caller.service == id && is_own).then_some(from)
        };
        self.respond(&query, service, slots, own).await
    }

    /// Tasks without an image share the address of the machine. Their search domain tells their
    /// stack.
    async fn answer_machine(&self, query: &Query, table: &Table) -> Option<Vec<u8>> {
        let full = query.name().to_ascii_lowercase();
        let (name, stack) = dns::name_and_stack(&full)?;
        let Some((id, slots)) = find(table, name, |name| table.resolve(name, stack)) else {
            return query.deny();
        };
        self.respond(query, &table.services[&id], slots, |_| None)
            .await
    }

    /// Responds with an address for each slot. `own` gives that of the caller itself.
    async fn respond(
        &self,
        query: &Query,
        service: &Service,
        slots: Slots,
        own: impl Fn(Option<u64>) -> Option<Ipv4Addr>,
    ) -> Option<Vec<u8>> {
        if slots.is_empty() {
            return query.deny();
        }
        let mut addresses = Vec::new();
        for slot in slots {
            let name = match slot {
                Some(slot) => format!("{slot}.{}", service.name),
                None => service.full_name(&query.name()),
            };
            let own = own(slot).filter(|_| !name.starts_with(CHECKED_ALIAS_PREFIX));
            addresses.extend(match own {
                Some(own) => Some(own),
                None => self
                    .number(name)
                    .await
                    .map(|number| self.subnet.name(number)),
            });
        }
        query.respond(addresses)
    }

    /// The number of a name. A new one is written before a container learns it.
    async fn number(&self, name: String) -> Option<usize> {
        let _saving = self.saving.lock().await;
        let (number, text) = {
            let mut names = lock(&self.names);
            if let Some(number) = names.find(&name) {
                return Some(number);
            }
            if self.stop.is_cancelled() {
                return None; // The file belongs to the next proxy.
            }
            let table = self.context.proxy.table();
            let services: BTreeSet<&str> = table
                .services
                .values()
                .map(|service| &*service.name)
                .collect();
            let is_gone = |name: &str| !services.contains(name.rsplit('.').next().unwrap_or(name));
            (names.add(name, is_gone)?, names.text())
        };
        let written = self
            .context
            .host
            .replace(self.context.dir.join(NAMES_FILE), text);
        let written = self.context.clock.timeout(FORWARD_MAX, written).await;
        if !matches!(written, Ok(Ok(()))) {
            tracing::warn!(
                ?written,
                "cannot save the addresses of names: they may change when the proxy restarts"
            );
        }
        // Otherwise the first connections, which a pool keeps, would go through the proxy.
        let syncing = self.forwarder.sync(&self.names);
        if self
            .context
            .clock
            .timeout(FORWARD_MAX, syncing)
            .await
            .is_err()
        {
            self.forwarder.request_repair();
        }
        Some(number)
    }

    /// Asks the name servers of the container or the machine, one after the other.
    async fn forward(&self, query: &[u8], from: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        let caller = match from {
            IpAddr::V4(from) => lock(&self.context.callers).get(&from).cloned(),
            IpAddr::V6(_) => None,
        };
        let servers = match caller {
            // Queries would be a way out of an internal network.
            Some(caller) if caller.is_internal => return Query::parse(query)?.deny(),
            Some(mut caller) if !caller.dns_servers.is_empty() => {
                // Queries leave as the machine, which would reach the containers of all networks.
                caller
                    .dns_servers
                    .retain(|ip| !self.is_inside((ip.to_canonical(), 53).into()));
                caller.dns_servers
            }
            _ => lock(&self.servers).clone(),
        };
        for server in servers {
            let asking = exchange((server, 53).into(), query, transport);
            if let Ok(Ok(response)) = self.context.clock.timeout(FORWARD_MAX, asking).await
                && !dns::is_failure(&response)
            {
                return Some(response);
            }
        }
        Query::parse(query)?.respond(None)
    }
}

/// What gets an address in a response. None stands for the whole service.
type Slots = BTreeSet<Option<u64>>;

/// What a name in lower case means. `tasks.NAME` lists the slots that have a task, as in Swarm.
fn find(
    table: &Table,
    name: &str,
    resolve: impl Fn(&str) -> Option<(ServiceId, Option<u64>)>,
) -> Option<(ServiceId, Slots)> {
    if let Some((id, slot)) = resolve(name) {
        return Some((id, [slot].into()));
    }
    // With the alias `example.com`, `tasks.example.com` is still a host on the internet.
    let name = name.strip_prefix("tasks.")?;
    let is_short = !name.trim_end_matches(proxy::table::DOMAIN).contains('.');
    let (id, _) = resolve(name).filter(|_| is_short)?;
    Some((id, table.services[&id].slots().map(Some).collect()))
}

/// Passes a connection to the proxy.
pub(crate) fn adopt(proxy: &Proxy, named: Named, from: IpAddr, client: TcpStream) {
    if set_options(&client).is_ok() {
        proxy.adopt(named, from, Box::new(client));
    }
}

/// For a forwarded connection: it delays nothing, and ends if its peer is lost.
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    stream.set_nodelay(true)
}

/// Each query has its own socket, and so a source port that is hard to guess.
async fn exchange(server: SocketAddr, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    if let Transport::Tcp = transport {
        let mut stream = TcpStream::connect(server).await?;
        tunnels::send(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    let socket = datagrams::connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; DATAGRAM_BYTES_MAX];
    let length = socket.recv(&mut response).await?;
    response.truncate(length);
    Ok(response)
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
