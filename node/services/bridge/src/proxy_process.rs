//! The process of a proxy and its name server. It binds no port and keeps no table on the disk: its
//! worker sends both. Without a worker it goes on with what it has, while that has a local task.
#![expect(
    clippy::disallowed_methods,
    reason = "a process of the operating system, with its files on an I/O thread; never simulated"
)]

use crate::control::{
    self, Channel, PROTOCOL, Request, Response, SOCKET_FILE, Setup, invalid, is_lost,
};
use crate::gateway;
use crate::gateway::{Context, ERROR_PAUSE, Gateway};
use crate::host::Host;
use crate::relay::Relay;
use crate::sessions::Destination;
use crate::sockets::{self, InUse, Role, Sockets};
use crate::subnet::Subnet;
use crate::tunnels::TunnelServer;
use base::sync::lock;
use proxy::{Certificate, Limits, Named, Proxy, Table};
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Env, IoThread, Net, Stream, real};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use worker::ProxyHandle;
use zeroize::Zeroizing;

/// First argument of a program that must act as a proxy.
pub const RUN_PROXY: &str = "run-proxy";
/// Pause between two checks whether the socket file still exists.
const FILE_CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Time without a worker after which a proxy without local tasks drains. The worker may be retired,
/// and nothing else would tell the proxy.
const ALONE_MAX: Duration = Duration::from_secs(600);
/// Longest wait until a socket is not used any more, and the pause between two checks.
const CLOSE_WAIT: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(1));

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyOptions {
    /// The worker's directory, as an absolute path.
    pub dir: PathBuf,
    /// Address on which published ports answer.
    pub publish_host: String,
    /// Log filter.
    pub log: String,
    /// Whether the proxy ends with the worker's process, however that ends.
    pub ends_with_worker: bool,
    /// See [`Limits::allows_loopback`].
    pub allows_loopback: bool,
}

impl ProxyOptions {
    /// Reads the arguments after [`RUN_PROXY`].
    pub fn parse(arguments: &[String]) -> io::Result<Self> {
        let [dir, publish_host, log, lifetime, peers, _program] = arguments else {
            return Err(invalid("only a worker starts a proxy: use `worker start`"));
        };
        Ok(ProxyOptions {
            dir: dir.into(),
            publish_host: publish_host.clone(),
            log: log.clone(),
            ends_with_worker: lifetime == "tied",
            allows_loopback: peers == "loopback",
        })
    }

    /// The arguments after [`RUN_PROXY`]. The last one identifies the file of this program, so
    /// they differ whenever a proxy must be replaced.
    pub(crate) fn arguments(&self) -> io::Result<Vec<String>> {
        let program = fs::metadata("/proc/self/exe")?;
        let lifetime = if self.ends_with_worker {
            "tied"
        } else {
            "free"
        };
        let peers = if self.allows_loopback {
            "loopback"
        } else {
            "remote"
        };
        Ok(vec![
            self.dir.display().to_string(),
            self.publish_host.clone(),
            self.log.clone(),
            lifetime.to_owned(),
            peers.to_owned(),
            format!("{}.{}", program.dev(), program.ino()),
        ])
    }
}

/// Runs a proxy until it must end. Its standard input is the connection to its first worker.
pub async fn run_proxy(options: ProxyOptions, arguments: &[String]) -> io::Result<()> {
    // The name is only for people, who would see `exe`.
    fs::write("/proc/self/comm", "seaworthy-proxy").ok();
    // A core dump would write the keys of routes to the disk.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    real::make_files_private();
    let env = real::env("proxy")?;
    let first = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    first.set_nonblocking(true)?;
    let channel = Channel::new(UnixStream::from_std(first)?)?;
    let process = Process::new(&env, options, arguments);
    let orphaned = process.orphaned.clone();
    tokio::select! {
        biased; // Any order: the process ends.
        ended = process.run(channel) => ended,
        () = orphaned.cancelled() => {
            tracing::info!("the proxy is exiting: its socket file was removed");
            Ok(())
        }
    }
}

struct Process {
    context: Context,
    io_thread: IoThread,
    arguments: Vec<String>,
    ends_with_worker: bool,
    alone_max: Duration,
    sockets: Arc<Mutex<Sockets>>,
    /// Notified when there are new sockets.
    sockets_changed: watch::Sender<()>,
    /// None while it drains.
    tables: Option<watch::Sender<Arc<Table>>>,
    /// The running servers, which stop when they are dropped.
    gateway: Option<(Ipv4Addr, DropGuard)>,
    host_ports: BTreeMap<String, (Named, DropGuard)>,
    udp_ports: BTreeMap<String, (Destination, DropGuard)>,
    tunnels: BTreeMap<String, DropGuard>,
    tunnel_server: TunnelServer,
    /// For `udp_ports`. Clients outside must not end the sessions of tasks, so those have another.
    relay: Arc<Relay>,
    /// See [`Setup::has_commands`].
    has_commands: bool,
    /// For later workers. None before the first table.
    listener: Option<UnixListener>,
    /// Cancelled when it drains.
    draining: CancellationToken,
    /// Cancelled when no worker can find it any more.
    orphaned: CancellationToken,
}

/// What a worker has asked for at last.
enum End {
    Drain,
    Stop,
}

impl Process {
    fn new(env: &Env, options: ProxyOptions, arguments: &[String]) -> Self {
        let (tasks, sockets_changed) = (env.tasks(), watch::Sender::default());
        let sockets = Arc::default();
        let net = Net::new(GivenSockets {
            sockets: Arc::clone(&sockets),
            changed: sockets_changed.subscribe(),
        });
        let limits = Limits {
            allows_loopback: options.allows_loopback,
            ..Limits::default()
        };
        let proxy = Proxy::new(env, &tasks, options.publish_host, limits);
        let proxy = proxy.listening_on(net);
        let open_files = real::raise_open_files();
        proxy.set_open_files(open_files);
        let relay = || {
            Relay::new(
                &env.clock,
                &tasks,
                &proxy,
                options.allows_loopback,
                open_files,
            )
        };
        let (relay, names_relay) = (relay(), relay());
        let (tables, followed) = watch::channel(Arc::default());
        tasks.spawn(proxy.clone().run(followed));
        let context = Context {
            clock: env.clock.clone(),
            tasks,
            host: Host::new(env, &options.dir),
            dir: options.dir,
            proxy,
            callers: Arc::default(),
            relay: names_relay,
        };
        Process {
            tunnels: BTreeMap::new(),
            tunnel_server: TunnelServer::new(context.clone(), open_files),
            context,
            io_thread: env.io_threads.open("proxy"),
            arguments: arguments.to_vec(),
            ends_with_worker: options.ends_with_worker,
            alone_max: ALONE_MAX,
            sockets,
            sockets_changed,
            tables: Some(tables),
            gateway: None,
            host_ports: BTreeMap::new(),
            udp_ports: BTreeMap::new(),
            relay,
            has_commands: false,
            listener: None,
            draining: CancellationToken::new(),
            orphaned: CancellationToken::new(),
        }
    }

    /// Serves one worker after the other.
    async fn run(mut self, mut channel: Channel) -> io::Result<()> {
        loop {
            match self.serve(&mut channel).await {
                Ok(End::Stop) => return Ok(()),
                Ok(End::Drain) => break,
                Err(error) if is_lost(&error) => {}
                Err(error) => return Err(error), // The worker starts another proxy.
            }
            let Some(listener) = self.listener.as_ref().filter(|_| !self.ends_with_worker) else {
                return Ok(());
            };
            if lock(&self.sockets).is_empty() {
                self.drain().await;
                break;
            }
            tracing::info!("the worker is gone: the proxy continues with the last known tasks");
            let Some(next) = self.next_worker(listener).await else {
                tracing::warn!("the proxy closes its ports: it has no worker and no local task");
                self.drain().await;
                break;
            };
            channel = next;
        }
        self.context.tasks.finish().await;
        tracing::info!("the proxy will exit after its last connection closes");
        Ok(())
    }

    /// None if none has come in time.
    async fn next_worker(&self, listener: &UnixListener) -> Option<Channel> {
        let clock = &self.context.clock;
        let accepting = async {
            loop {
                let accepted = listener.accept().await;
                match accepted.and_then(|(stream, _)| Channel::new(stream)) {
                    Ok(next) => return next,
                    Err(_) => clock.sleep(ERROR_PAUSE).await,
                }
            }
        };
        if self.has_local_tasks() {
            Some(accepting.await)
        } else {
            clock.timeout(self.alone_max, accepting).await.ok()
        }
    }

    /// Whether a task of this machine is reached through the proxy, or may call through it.
    fn has_local_tasks(&self) -> bool {
        let table = self.context.proxy.table();
        let mut tasks = table
            .services
            .values()
            .flat_map(|service| service.tasks.values());
        tasks.any(|task| task.is_local)
            || !table.upstreams.is_empty()
            || self.has_commands
            || !lock(&self.context.callers).is_empty()
    }

    async fn serve(&mut self, channel: &mut Channel) -> io::Result<End> {
        loop {
            let (request, socket) = channel.receive().await?;
            match request {
                Request::Hello {} => {
                    self.hello(channel).await?;
                    continue;
                }
                Request::Socket { name } => {
                    let socket = socket.ok_or_else(|| invalid(format!("{name} is missing")))?;
                    lock(&self.sockets).insert(name, Arc::new(socket));
                }
                Request::Configure {
                    setup,
                    table,
                    certificates,
                } => self.configure(*setup, *table, certificates).await?,
                Request::Ping {} => {}
                Request::Traffic {} => {
                    let traffic = self.context.proxy.traffic().await.map_err(invalid)?;
                    channel.send(&Response::Traffic(traffic), None).await?;
                    continue;
                }
                Request::Drain {} => {
                    self.drain().await;
                    // It drains even if the worker has just died.
                    channel.send(&Response::Done {}, None).await.ok();
                    return Ok(End::Drain);
                }
                Request::Stop {} => return Ok(End::Stop),
            }
            channel.send(&Response::Done {}, None).await?;
        }
    }

    async fn hello(&self, channel: &mut Channel) -> io::Result<()> {
        let sockets = lock(&self.sockets).clone();
        let hello = Response::Hello {
            protocol: PROTOCOL,
            arguments: self.arguments.clone(),
            sockets: sockets.len(),
        };
        channel.send(&hello, None).await?;
        for (name, socket) in sockets {
            let message = Response::Socket { name };
            channel.send(&message, Some(socket.as_fd())).await?;
        }
        Ok(())
    }

    /// Returns when the table is in effect, and the sockets that are no longer wanted are closed.
    async fn configure(
        &mut self,
        setup: Setup,
        mut table: Table,
        certificates: BTreeMap<String, String>,
    ) -> io::Result<()> {
        let before = self.context.proxy.table();
        for (name, pem) in certificates {
            let (pem, known) = (Zeroizing::new(pem), before.certificates.get(&name));
            // A known one has the TLS sessions of its clients.
            let certificate = match known.filter(|known| known.pem() == *pem) {
                Some(known) => known.clone(),
                None => Certificate::parse(pem.as_bytes()).map_err(invalid)?,
            };
            table.certificates.insert(name, certificate);
        }
        let (wanted, table) = (setup.sockets(), Arc::new(table));
        *lock(&self.context.callers) = setup.callers;
        self.has_commands = setup.has_commands;
        self.context.proxy.tunnels().install(setup.auth)?;
        if let Some(tables) = &self.tables {
            tables.send_replace(Arc::clone(&table));
        }
        let mut in_effect = self.context.proxy.tables();
        let is_new = |known: &Arc<Table>| Arc::ptr_eq(known, &table);
        in_effect.wait_for(is_new).await.ok();
        self.sockets_changed.send_replace(());
        let sockets = lock(&self.sockets).clone();
        self.serve_host_ports(setup.host_ports, &sockets)?;
        self.serve_udp_ports(setup.udp_ports, &sockets)?;
        self.serve_tunnels(setup.tunnels, &sockets)?;
        self.gateway.take_if(|(own, _)| Some(*own) != setup.gateway);
        if let (None, Some(address)) = (&self.gateway, setup.gateway) {
            let servers = Gateway::start(self.context.clone(), Subnet::of(address), &sockets);
            self.gateway = Some((address, servers.await?));
        }
        drop(sockets);
        self.close_sockets(|name| !wanted.contains(name)).await;
        if self.listener.is_none() {
            self.listen().await?;
        }
        Ok(())
    }

    fn serve_host_ports(
        &mut self,
        wanted: BTreeMap<String, Named>,
        sockets: &Sockets,
    ) -> io::Result<()> {
        self.host_ports
            .retain(|address, (named, _)| wanted.get(address) == Some(named));
        for (address, named) in wanted {
            if self.host_ports.contains_key(&address) {
                continue;
            }
            let tcp = sockets::use_tcp(sockets, &Role::HostTcp.name(&address))?;
            let (context, stop) = (self.context.clone(), CancellationToken::new());
            let running = (named.clone(), stop.clone().drop_guard());
            self.host_ports.insert(address, running);
            self.context.tasks.spawn_unfinished(async move {
                while let Some(accepted) = stop.run_until_cancelled(TcpListener::accept(&tcp)).await
                {
                    match accepted {
                        Ok((client, from)) => gateway::adopt(
                            &context.proxy,
                            named.clone(),
                            from.ip().to_canonical(),
                            client,
                        ),
                        Err(_) => context.clock.sleep(ERROR_PAUSE).await,
                    }
                }
            });
        }
        Ok(())
    }

    fn serve_udp_ports(
        &mut self,
        wanted: BTreeMap<String, Destination>,
        sockets: &Sockets,
    ) -> io::Result<()> {
        self.udp_ports
            .retain(|address, (to, _)| wanted.get(address) == Some(to));
        for (address, to) in wanted {
            if self.udp_ports.contains_key(&address) {
                continue;
            }
            let socket = sockets::use_udp(sockets, &Role::PortUdp.name(&address))?;
            let stop = CancellationToken::new();
            self.udp_ports
                .insert(address, (to, stop.clone().drop_guard()));
            let serving = Arc::clone(&self.relay).serve(socket, stop, move |_| Some(to));
            self.context.tasks.spawn_unfinished(serving);
        }
        Ok(())
    }

    fn serve_tunnels(&mut self, mut wanted: BTreeSet<String>, sockets: &Sockets) -> io::Result<()> {
        self.tunnels.retain(|address, _| wanted.remove(address));
        for address in wanted {
            let listener = sockets::use_tcp(sockets, &Role::Tunnel.name(&address))?;
            let stop = CancellationToken::new();
            self.tunnels.insert(address, stop.clone().drop_guard());
            let serving = self.tunnel_server.clone().serve(listener, stop);
            self.context.tasks.spawn_unfinished(serving);
        }
        Ok(())
    }

    /// Returns when it accepts nothing more.
    async fn drain(&mut self) {
        self.draining.cancel();
        (self.tables, self.gateway, self.listener) = (None, None, None);
        self.host_ports.clear();
        self.udp_ports.clear();
        self.tunnels.clear();
        self.close_sockets(|_| true).await;
    }

    /// Waits until the stopped servers of these sockets have closed their copies.
    async fn close_sockets(&self, is_unwanted: impl Fn(&str) -> bool) {
        let mut closing = Vec::new();
        lock(&self.sockets).retain(|name, socket| {
            // Responses to forwarded queries may still use that of the name server.
            if is_unwanted(name) && !name.starts_with(&Role::DnsUdp.name("")) {
                closing.push(Arc::downgrade(socket));
            }
            !is_unwanted(name)
        });
        let clock = &self.context.clock;
        let closed = async {
            while closing.iter().any(|socket| socket.strong_count() > 0) {
                clock.sleep(CLOSE_WAIT.1).await;
            }
        };
        clock.timeout(CLOSE_WAIT.0, closed).await.ok();
    }

    /// Takes the socket file over, and watches it.
    async fn listen(&mut self) -> io::Result<()> {
        let dir = self.context.dir.clone();
        let bound = self.io_thread.run(move || bind(&dir)).await;
        let (listener, inode) = bound.map_err(io::Error::other)??;
        self.listener = Some(UnixListener::from_std(listener)?);
        let (clock, io_thread) = (self.context.clock.clone(), self.io_thread.clone());
        let (draining, orphaned) = (self.draining.clone(), self.orphaned.clone());
        let path = self.context.dir.join(SOCKET_FILE);
        self.context.tasks.spawn(async move {
            loop {
                clock.sleep(FILE_CHECK_PAUSE).await;
                let path = path.clone();
                let is_gone = match io_thread.run(move || fs::metadata(path)).await {
                    Ok(Ok(found)) => found.ino() != inode && !draining.is_cancelled(),
                    Ok(Err(error)) => error.kind() == io::ErrorKind::NotFound,
                    Err(_) => false,
                };
                if is_gone {
                    return orphaned.cancel();
                }
            }
        });
        Ok(())
    }
}

/// Replaces the socket file at once: a draining proxy ends if it is missing. Returns its inode.
fn bind(dir: &Path) -> io::Result<(std::os::unix::net::UnixListener, u64)> {
    let (_open, new) = control::short_path(dir, "proxy.sock.tmp")?;
    fs::remove_file(&new).ok(); // Usually there is none.
    let listener = std::os::unix::net::UnixListener::bind(&new)?;
    listener.set_nonblocking(true)?;
    let inode = fs::metadata(&new)?.ino();
    fs::rename(&new, dir.join(SOCKET_FILE))?;
    Ok((listener, inode))
}

/// The listeners of the proxy: each one waits for the worker to send the socket.
#[derive(Clone)]
struct GivenSockets {
    sockets: Arc<Mutex<Sockets>>,
    changed: watch::Receiver<()>,
}

impl NetDriver for GivenSockets {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (mut this, name) = (self.clone(), Role::Port.name(address));
        Box::pin(async move {
            while !lock(&this.sockets).contains_key(&name) {
                this.changed.changed().await.map_err(io::Error::other)?;
            }
            Ok(Box::new(GivenListener {
                socket: sockets::use_tcp(&lock(&this.sockets), &name)?,
                last_was_container: false,
            }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

struct GivenListener {
    socket: InUse<TcpListener>,
    last_was_container: bool,
}

impl Listener for GivenListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let (stream, from) = TcpListener::accept(&self.socket).await?;
            self.last_was_container = real::container_mark::is_from_container(&stream);
            stream.set_nodelay(true)?;
            // A dual-stack socket reports IPv4 clients as `::ffff:a.b.c.d`.
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            Ok((Box::new(stream) as Stream, from.to_string()))
        })
    }

    fn last_was_container(&self) -> bool {
        self.last_was_container
    }

    fn local_address(&self) -> String {
        let address = self.socket.local_addr();
        address.map(|own| own.to_string()).unwrap_or_default()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "real sockets")]
mod tests {
    use super::*;
    use crate::Supervisor;
    use base::types::{ServiceId, TaskId};
    use proxy::{Backend, Service, WorkerState};
    use std::net::TcpStream;

    const ALONE_MAX: Duration = Duration::from_millis(100);

    /// A proxy with one published port, whose worker is gone.
    struct Alone {
        env: Env,
        options: ProxyOptions,
        table: Table,
        address: String,
        _dir: tempfile::TempDir,
    }

    async fn start(is_local: bool) -> Alone {
        let (env, dir) = (real::env("test").unwrap(), tempfile::tempdir().unwrap());
        let options = ProxyOptions {
            dir: dir.path().to_owned(),
            publish_host: "127.0.0.1".to_owned(),
            log: String::new(),
            ends_with_worker: false,
            allows_loopback: false,
        };
        let mut process = Process::new(&env, options.clone(), &options.arguments().unwrap());
        process.alone_max = ALONE_MAX;
        let port = test_ports::address().port();
        let task = Backend {
            is_local,
            ..Backend::default()
        };
        let service = Service {
            ports: vec![(port, 80)],
            tasks: [(TaskId(1), task)].into(),
            ..Service::default()
        };
        let table = Table {
            worker: WorkerState::Running,
            services: [(ServiceId(1), service)].into(),
            ..Table::default()
        };
        let address = format!("127.0.0.1:{port}");
        let socket = sockets::bind(Role::Port, &address).await.unwrap();
        lock(&process.sockets).insert(Role::Port.name(&address), Arc::new(socket));
        let setup = Setup {
            ports: [address.clone()].into(),
            ..Setup::default()
        };
        let configured = process.configure(setup, table.clone(), BTreeMap::new());
        configured.await.unwrap();
        let channel = Channel::new(UnixStream::pair().unwrap().0).unwrap();
        let running = async move { process.run(channel).await.unwrap() };
        env.tasks().spawn(running);
        Alone {
            env,
            options,
            table,
            address,
            _dir: dir,
        }
    }

    #[test]
    fn the_process_gets_the_options_of_its_worker() {
        for allows_loopback in [false, true] {
            let options = ProxyOptions {
                dir: "/data".into(),
                publish_host: "0.0.0.0".to_owned(),
                log: "info".to_owned(),
                ends_with_worker: !allows_loopback,
                allows_loopback,
            };
            let arguments = options.arguments().unwrap();
            assert_eq!(ProxyOptions::parse(&arguments).unwrap(), options);
        }
    }

    #[tokio::test]
    async fn without_a_worker_only_a_proxy_with_a_local_task_keeps_its_ports() {
        let (needed, retired) = (start(true).await, start(false).await);
        let clock = &retired.env.clock;
        let closed = async {
            while TcpStream::connect(&retired.address).is_ok() {
                clock.sleep(ALONE_MAX).await;
            }
        };
        clock.timeout(100 * ALONE_MAX, closed).await.unwrap();
        clock.sleep(ALONE_MAX).await;
        TcpStream::connect(&needed.address).unwrap();
    }

    #[tokio::test]
    async fn host_ports_stay_open_when_a_stopped_worker_drops_them() {
        let proxy = start(true).await;
        let own = test_ports::address().port();
        let listen = format!("0.0.0.0:{own}");
        let supervisor = Supervisor::new(&proxy.env, proxy.options, &listen, true).unwrap();
        let (_tables, followed) = watch::channel(Arc::new(proxy.table));
        supervisor.run(followed).await;
        let port = test_ports::address().port();
        let named = |port| Named {
            name: "1.web".to_owned(),
            stack: None,
            port,
        };
        assert!(supervisor.hold_host_port(named(own)).await.is_err());
        let held = supervisor.hold_host_port(named(port)).await.unwrap();
        supervisor.detach().await;
        drop(held);
        supervisor.flush().await;
        drop(supervisor);
        TcpStream::connect(("127.0.0.1", port)).unwrap();
    }
}
