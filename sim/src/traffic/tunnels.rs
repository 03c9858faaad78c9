//! Reused tunnels between two production proxies, without a cluster. A third worker takes over
//! when the server fails.
//!
//! The checker holds both ends of each connection: the client's, and the container's. It uses,
//! aborts and stalls connections in a random order. Then a fault hits the idle and busy tunnels.

use super::bugs::TrafficBug;
use super::{lock, payload};
use crate::cluster::operator::NoJournal;
use crate::env::net::{NetConfig, Network, Owner, Span};
use crate::env::world::SimWorld;
use crate::run::plan::Plan;
use crate::trace::{Level, Recorder};
use base::types::{ClusterId, ServiceId, TaskId, WorkerId};
use futures::future::try_join;
use identity::{
    CertificateAuthority, Credentials, Identity, PrivateKey, SigningRequest, Subject, TrustBundle,
};
use madsim::time::{sleep, timeout};
use proxy::tunnel::{self, Access, Auth, Incoming};
use proxy::{Backend, Limits, Named, Proxy, Service, Table};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rt::{Net, Stream, TaskGroup};
use scenarios::failure;
use std::future::{pending, ready};
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

/// The workers. The number of a server is also the id and the slot of its task.
const CALLER: usize = 0;
const SERVER: usize = 1;
const SPARE: usize = 2;
const HOSTS: [&str; 3] = ["caller", "server", "spare"];
const IDS: [WorkerId; 3] = [WorkerId(1), WorkerId(2), WorkerId(3)];
const PORT: u16 = 7_000;

const CONNECTIONS: usize = 8;
const SOCKET_BYTES: usize = 12 << 10;
/// More than a container's socket takes, so the rest stays in the tunnel.
const STALLED_BYTES: usize = SOCKET_BYTES + 1_000;
/// Time for a new tunnel. It is over before a proxy gives up on a silent idle one.
const CONNECT_MAX: Duration = Duration::from_millis(24);
/// Time to leave a dead worker for the next task, as without reuse.
const FAILOVER_MAX: Duration = Duration::from_millis(250).saturating_add(CONNECT_MAX);
/// Time for a transfer, and for the tunnels of a revoked peer to close.
const SETTLE_MAX: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// This worker learns that the other one was removed.
    Removal(usize),
    /// This worker drops the other one's CA.
    NewCa(usize),
    /// This worker gets a new certificate.
    Renewal(usize),
    PowerLoss,
    /// The server forgets its tunnels without a packet.
    Reboot,
}

pub(crate) async fn simulate(plan: &Plan, world: &SimWorld, recorder: &Recorder) {
    let mut stream = world.stream("tunnels");
    let rng = &mut *stream;
    // Without loss and tail latency, each delay is the proxy's.
    let config = NetConfig {
        base: Span::micros(100, 300),
        tail_chance: 0.0,
        window_bytes: plan.net.window_bytes,
        partial_chance: plan.net.partial_chance,
        ..NetConfig::default()
    };
    let mut run = Run {
        world,
        recorder,
        network: Network::new(config, world.rngs(), Network::untraced()),
        authority: CertificateAuthority::new(PrivateKey::generate(rng)),
        bug: TrafficBug::of(plan),
        workers: Vec::new(),
        arrivals: Arrivals::default(),
    };
    if let Err(error) = run.check(rng).await {
        recorder.fail(failure!(Connections, "tunnel_misbehaves: {error}"));
    }
    for worker in &run.workers {
        worker.tasks.stop().await;
    }
    run.network.shutdown();
}

struct Run<'a> {
    world: &'a SimWorld,
    recorder: &'a Recorder,
    network: Network,
    authority: CertificateAuthority,
    bug: Option<TrafficBug>,
    workers: Vec<Worker>,
    arrivals: Arrivals,
}

struct Worker {
    proxy: Proxy,
    tasks: TaskGroup,
    tables: watch::Sender<Arc<Table>>,
}

struct Connection {
    client: DuplexStream,
    container: DuplexStream,
    is_reused: bool,
}

/// The containers' ends of new connections, and whether their tunnel was used before.
#[derive(Clone, Default)]
struct Arrivals(Arc<Mutex<Vec<(DuplexStream, bool)>>>);

impl Run<'_> {
    async fn check(&mut self, rng: &mut impl RngExt) -> io::Result<()> {
        for number in [CALLER, SERVER, SPARE] {
            let worker = self.boot(number, rng).await?;
            self.workers.push(worker);
        }
        self.check_isolation(rng).await?;
        self.connect().await?.complete(rng).await?;
        let busy = self.connect().await?;
        require(busy.is_reused, "an idle tunnel was not reused")?;
        self.connect().await?.complete(rng).await?;
        let side = rng.random_range(CALLER..=SERVER);
        let faults = [
            Fault::Removal(side),
            Fault::NewCa(side),
            Fault::Renewal(side),
            Fault::PowerLoss,
            Fault::Reboot,
        ];
        self.check_fault(*faults.choose(rng).expect("there are faults"), busy, rng)
            .await
    }

    /// Whatever earlier connections have left in their tunnels, the next one is prompt and intact.
    async fn check_isolation(&self, rng: &mut impl RngExt) -> io::Result<()> {
        let mut stalled = Vec::new();
        for _ in 0..CONNECTIONS {
            let mut next = self.connect().await?;
            let bytes = payload(rng.random::<u32>().into(), STALLED_BYTES);
            match rng.random_range(0..8) {
                // For the caller's proxy this connection is over, but the task has yet to read.
                0 => {
                    next.container.write_u8(0).await?;
                    next.container.shutdown().await?;
                    within(SETTLE_MAX, "an upload", next.client.write_all(&bytes)).await?;
                    next.client.shutdown().await?;
                    stalled.push((next, bytes));
                    sleep(CONNECT_MAX).await;
                }
                1 => abort(next.client, next.container, &bytes).await?,
                2 => abort(next.container, next.client, &bytes).await?,
                _ => next.complete(rng).await?,
            }
        }
        for (mut connection, bytes) in stalled {
            sleep(Duration::from_secs(rng.random_range(0..3))).await;
            receive(&mut connection.container, &bytes).await?;
            self.recorder.sometimes("a tunnel stalled beside others");
        }
        Ok(())
    }

    async fn check_fault(
        &mut self,
        fault: Fault,
        busy: Connection,
        rng: &mut impl RngExt,
    ) -> io::Result<()> {
        self.recorder
            .log("storm", Level::Story, format!("tunnels: {fault:?}"));
        self.recorder.count_fault();
        match fault {
            Fault::Removal(side) => {
                let mut table = table();
                table.peers.remove(&IDS[CALLER + SERVER - side]);
                self.publish(&self.workers[side], table);
                self.check_closed(busy).await
            }
            Fault::NewCa(side) => {
                if self.bug != Some(TrafficBug::KeptCa) {
                    self.authority = CertificateAuthority::new(PrivateKey::generate(rng));
                }
                self.certify(&self.workers[side].proxy, side, rng)?;
                self.check_closed(busy).await
            }
            Fault::Renewal(side) => {
                self.certify(&self.workers[side].proxy, side, rng)?;
                busy.complete(rng).await?;
                let next = self.connect().await?;
                require(
                    !next.is_reused,
                    "a tunnel with an old certificate was reused",
                )
            }
            Fault::PowerLoss => {
                self.cut_power().await;
                // With as many open connections as the other one, the dead worker is next.
                let first = self.connect_to("db", CONNECT_MAX).await?;
                self.connect_to("db", FAILOVER_MAX)
                    .await?
                    .complete(rng)
                    .await?;
                first.complete(rng).await?;
                self.recorder
                    .sometimes("a worker with an idle tunnel was left");
                Ok(())
            }
            Fault::Reboot => {
                self.cut_power().await;
                self.network.host_up(HOSTS[SERVER]);
                let rebooted = self.boot(SERVER, rng).await?;
                self.workers[SERVER] = rebooted;
                self.connect().await?.complete(rng).await
            }
        }
    }

    /// Without any traffic, both applications see the end, and neither worker keeps a socket.
    async fn check_closed(&self, mut busy: Connection) -> io::Result<()> {
        receive(&mut busy.client, &[]).await?;
        receive(&mut busy.container, &[]).await?;
        let is_open = |host: &&str| !self.network.sockets(host, Owner::Main).is_empty();
        let closing = async {
            while HOSTS.iter().any(is_open) {
                sleep(CONNECT_MAX).await;
            }
            Ok(())
        };
        within(SETTLE_MAX, "closing the idle tunnels", closing).await?;
        self.recorder
            .sometimes("the tunnels of a revoked peer were closed");
        require(
            self.connect().await.is_err(),
            "a revoked peer got a new tunnel",
        )
    }

    async fn connect(&self) -> io::Result<Connection> {
        self.connect_to(&format!("{SERVER}.db"), CONNECT_MAX).await
    }

    async fn connect_to(&self, name: &str, limit: Duration) -> io::Result<Connection> {
        let (client, far) = tokio::io::duplex(SOCKET_BYTES);
        let named = Named {
            name: name.to_owned(),
            stack: None,
            port: 80,
        };
        self.workers[CALLER]
            .proxy
            .adopt(named, Ipv4Addr::LOCALHOST.into(), Box::new(far));
        let arriving = async {
            loop {
                sleep(Duration::from_millis(1)).await;
                if let Some(arrival) = lock(&self.arrivals.0).pop() {
                    return Ok(arrival);
                }
            }
        };
        let (container, is_reused) = within(limit, "connecting", arriving).await?;
        Ok(Connection {
            client,
            container,
            is_reused,
        })
    }

    async fn cut_power(&self) {
        self.network.host_power_loss(HOSTS[SERVER]);
        self.workers[SERVER].tasks.stop().await;
    }

    async fn boot(&self, number: usize, rng: &mut impl RngExt) -> io::Result<Worker> {
        let host = HOSTS[number];
        let mut env = self.world.env(host, NoJournal);
        env.net = Net::new(self.network.driver(host));
        let tasks = env.tasks();
        let proxy = Proxy::new(&env, &tasks, host.to_owned(), Limits::default());
        self.certify(&proxy, number, rng)?;
        let (tables, followed) = watch::channel(Arc::default());
        tasks.spawn(proxy.clone().run(followed));
        let worker = Worker {
            proxy: proxy.clone(),
            tasks: tasks.clone(),
            tables,
        };
        self.publish(&worker, table());
        let mut listener = env.net.listen(&format!("{host}:{PORT}")).await?;
        let arrivals = self.arrivals.clone();
        worker.tasks.spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                let arrivals = arrivals.clone();
                let proxy = proxy.clone();
                tasks.spawn(async move {
                    // The applications notice the errors that matter.
                    arrivals.serve(&proxy, stream, &from).await.ok();
                });
            }
        });
        sleep(Duration::from_millis(1)).await;
        Ok(worker)
    }

    fn publish(&self, worker: &Worker, mut table: Table) {
        if let Some(bug) = self.bug {
            bug.falsify(&mut table, &worker.proxy.table());
        }
        worker.tables.send_replace(Arc::new(table));
    }

    /// Installs new credentials. Tunnels accept those that are out of date.
    fn certify(&self, proxy: &Proxy, number: usize, rng: &mut impl RngExt) -> io::Result<()> {
        const ISSUED_MS: u64 = 1_600_000_000_000;
        let (key, cluster) = (PrivateKey::generate(rng), ClusterId(1));
        let request =
            SigningRequest::verify(&SigningRequest::create(&key, &[])).map_err(io::Error::other)?;
        let identity = Identity {
            cluster,
            subject: Subject::Worker(IDS[number]),
        };
        let certificate = self
            .authority
            .issue(&request, &identity, Duration::ZERO, ISSUED_MS, rng);
        let trust = TrustBundle {
            cluster,
            root: self.authority.root().clone(),
            previous: None,
            cross_signed: None,
            history: Vec::new(),
        };
        let credentials = Credentials::new(key, certificate, trust).map_err(io::Error::other)?;
        proxy.tunnels().install(Auth {
            credentials: Some(credentials.to_pem().to_string()),
            allows_plaintext: false,
        })
    }
}

fn table() -> Table {
    let task = |number: usize| {
        let (id, host) = (number as u64, HOSTS[number].to_owned());
        let access = Access::Tunnel {
            worker: IDS[number],
            port: PORT,
        };
        (
            TaskId(id),
            Backend {
                host,
                slot: id,
                access,
                ..Backend::default()
            },
        )
    };
    let service = Service {
        name: "db".to_owned(),
        tasks: [SERVER, SPARE].map(task).into(),
        ..Service::default()
    };
    Table {
        services: [(ServiceId(1), service)].into(),
        peers: IDS.into_iter().zip(HOSTS.map(String::from)).collect(),
        ..Table::default()
    }
}

impl Arrivals {
    fn connect(&self, is_reused: bool) -> Stream {
        let (near, container) = tokio::io::duplex(SOCKET_BYTES);
        lock(&self.0).push((container, is_reused));
        Box::new(near)
    }

    async fn serve(&self, proxy: &Proxy, stream: Stream, from: &str) -> io::Result<()> {
        let incoming = Incoming::accept(proxy, stream, from).await?;
        let is_used = AtomicBool::new(false);
        let connect =
            |_: tunnel::Request| ready(Ok(self.connect(is_used.swap(true, Ordering::Relaxed))));
        incoming.serve(connect, pending::<()>).await
    }
}

impl Connection {
    /// Either end sends and half-closes, and then the other one.
    async fn complete(mut self, rng: &mut impl RngExt) -> io::Result<()> {
        let (mut from, mut to) = (&mut self.client, &mut self.container);
        if rng.random() {
            std::mem::swap(&mut from, &mut to);
        }
        for _ in 0..2 {
            let length = [1, 2, 300, 9_000, 70_000][rng.random_range(0..5_usize)];
            let bytes = payload(rng.random::<u32>().into(), length);
            let sending = async {
                from.write_all(&bytes).await?;
                from.shutdown().await
            };
            try_join(sending, receive(to, &bytes)).await?;
            std::mem::swap(&mut from, &mut to);
        }
        sleep(CONNECT_MAX).await; // The tunnel becomes idle.
        Ok(())
    }
}

/// One application goes away while the other one sends, which must soon get an error.
async fn abort(mut gone: DuplexStream, mut other: DuplexStream, bytes: &[u8]) -> io::Result<()> {
    gone.write_u8(0).await?; // A task that never responds would open its breaker.
    drop(gone);
    let sending = async {
        while other.write_all(bytes).await.is_ok() {
            sleep(CONNECT_MAX).await;
        }
        Ok(())
    };
    within(2 * SETTLE_MAX, "an abort", sending).await
}

async fn receive(end: &mut DuplexStream, expected: &[u8]) -> io::Result<()> {
    let mut bytes = Vec::new();
    within(
        SETTLE_MAX,
        "the end of a stream",
        end.read_to_end(&mut bytes),
    )
    .await?;
    require(bytes == expected, "the bytes of a connection differ")
}

async fn within<T>(
    limit: Duration,
    what: &str,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = |_| io::Error::other(format!("{what} took more than {limit:?}"));
    timeout(limit, work).await.map_err(late)?
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    if holds {
        Ok(())
    } else {
        Err(io::Error::other(otherwise))
    }
}
