//! The production implementation of the runtime interface: the operating system's clock, TCP,
//! threads, entropy, logs and resource usage.
//!
//! Only `src-bin`, `bridge`, `kernel-device` and tests against the operating system use this
//! module; the simulator never does. On macOS, where only the CLI is built, it lacks the modules
//! that run tasks.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the production implementation of the runtime interface uses the operating system directly"
)]

#[cfg(target_os = "linux")]
mod cgroup;
pub mod container_mark;
mod dial;
#[cfg(target_os = "linux")]
mod fence;
#[cfg(target_os = "linux")]
mod freezer;
#[cfg(target_os = "linux")]
mod keeper;
#[cfg(not(target_os = "linux"))]
mod no_processes;
#[cfg(target_os = "linux")]
mod proc;
#[cfg(target_os = "linux")]
mod processes;
#[cfg(target_os = "linux")]
mod unix;
#[cfg(target_os = "linux")]
mod watchdog;

use crate::clock::{ClockDriver, Instant, Sleep};
use crate::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use crate::journal::{Event, JournalSink};
use crate::net::{BoxFuture, IpFilter, Listener, NetDriver, Stream};
use crate::process::{ContainerRuntime, HostInfo, HostUsage, ResourceUsage, ThreadUsage, Usage};
use crate::real::dial::{Resolver, connect_any};
use crate::{Clock, Env, IoThreads, Journal, Net, RecentLog, Rngs, Spawner};
use base::types::NodeId;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::net::{TcpStream, lookup_host};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_os::net::TcpListener;
#[cfg(target_os = "linux")]
pub use {
    fence::TaskFence,
    keeper::{RUN_KEEPER, finish_task, keep},
    unix::unix_net,
};

/// I/O threads for background work. On a busy machine they yield the CPU to threads that serve
/// clients.
const BACKGROUND_THREADS: [&str; 1] = ["snapshot"];
/// Nice value of those threads: a third of the weight of a normal thread.
const BACKGROUND_NICE: i32 = 5;

/// The production environment. Journal events are logged with the node's `name`.
pub fn env(name: &str) -> io::Result<Env> {
    env_of(name, false)
}

/// The same for a program that calls [`keep`] if its first argument is [`RUN_KEEPER`]. This keeps
/// the processes of a task together even on hosts without cgroups.
pub fn env_with_keeper(name: &str) -> io::Result<Env> {
    env_of(name, true)
}

fn env_of(name: &str, has_keeper: bool) -> io::Result<Env> {
    let origin = boot_time();
    #[cfg(target_os = "linux")]
    let processes = processes::OsProcesses::new(origin, has_keeper);
    #[cfg(not(target_os = "linux"))]
    let (processes, _) = (no_processes::NoProcesses, has_keeper);
    Ok(Env {
        clock: Clock::new(OsClock { origin }),
        net: Net::new(Tcp::default()),
        io_threads: IoThreads::new(Threads),
        rngs: Rngs::from_seed(entropy()?),
        journal: Journal::new(Log {
            node: name.to_owned(),
        }),
        recent_log: RecentLog::default(),
        process: ResourceUsage {
            process: Some(usage),
            threads: Some(threads),
            host: Some(host_usage),
            profiler: None,
            crashes_ms: Vec::new(),
        },
        processes: Arc::new(processes),
        spawner: Spawner::with_consensus_thread(),
    })
}

/// The resources of this machine.
pub fn host() -> HostInfo {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let processor = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    HostInfo {
        cpu_milli: 1_000 * cores as u64,
        memory_bytes: labelled(&memory, "MemTotal:").map_or(0, |kib| kib * 1024),
        platform: format!("{}/{processor}", std::env::consts::OS),
    }
}

/// The memory that this process may use, bytes: the least of the machine, its cgroups and
/// `RLIMIT_DATA`. None if none of them is known.
pub fn memory_limit() -> Option<u64> {
    let machine = Some(host().memory_bytes).filter(|bytes| *bytes > 0);
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_cgroups = cgroup_memory_limit(&cgroups, Path::new("/sys/fs/cgroup"));
    let limits = [machine, of_cgroups, getrlimit(Resource::Data).current];
    limits.into_iter().flatten().min()
}

/// The lowest limit of the cgroups in `own`, the text of `/proc/self/cgroup`, and of their parents.
fn cgroup_memory_limit(own: &str, root: &Path) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit = |group: &Path| {
            let text = std::fs::read_to_string(root.join(group).join(file)).ok()?;
            text.trim().parse::<u64>().ok()
        };
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        groups.filter_map(limit).min()
    };
    own.lines().filter_map(of_line).min()
}

/// Finds the container runtime: the program `explicit`, or else the first of `crun` and `runc` in
/// `path` (directories separated by `:`). `None` if there is neither.
pub fn container_runtime(
    explicit: Option<&Path>,
    path: &str,
) -> io::Result<Option<ContainerRuntime>> {
    let may_run = |file: &PathBuf| {
        file.is_file() && rustix::fs::access(file, rustix::fs::Access::EXEC_OK).is_ok()
    };
    let dirs = path.split(':').filter(|dir| dir.starts_with('/'));
    let dirs: Vec<&Path> = dirs.map(Path::new).collect();
    let found = match explicit {
        Some(named) => {
            let program = std::path::absolute(named)?;
            if !may_run(&program) {
                let why = format!(
                    "{} is not an executable program: use the path of an installed crun or runc",
                    program.display()
                );
                return Err(io::Error::new(io::ErrorKind::NotFound, why));
            }
            Some(program)
        }
        None => ["crun", "runc"]
            .iter()
            .flat_map(|name| dirs.iter().map(move |dir| dir.join(name)))
            .find(may_run),
    };
    Ok(found.map(|program| ContainerRuntime {
        program,
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
    }))
}

/// Raises this process's soft limit of open files to the hard limit, and returns the resulting
/// limit. Each connection needs a file descriptor, and a node without free descriptors cannot open
/// the next log segment.
///
/// Processes that are started through an [`Env`] created before this call keep the original limit.
pub fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    // If this fails, the old limit stays in force.
    let in_force = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    in_force.unwrap_or(u64::MAX)
}

/// Sets the umask so that other users cannot read new files. Child processes inherit the umask, so
/// programs that run tasks must not call this.
pub fn make_files_private() {
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
}

/// A random secret: 256 bits of entropy, in hex.
pub fn secret() -> io::Result<String> {
    Ok(base16ct::lower::encode_string(&entropy()?))
}

fn entropy() -> io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)
        .map_err(|error| io::Error::other(format!("no entropy: {error}")))?;
    Ok(bytes)
}

/// Time since boot, including sleep.
fn boot_time() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    // Unlike that of Linux, the monotonic clock of macOS counts sleep.
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;
    Duration::try_from(rustix::time::clock_gettime(clock)).unwrap_or_default()
}

/// The operating system's clocks. The monotonic clock includes the time that the machine sleeps,
/// because other nodes count it too: a lease expires for them during that time. Timers do not
/// include it: they fire later by the length of the sleep, unless the clock is checked before.
struct OsClock {
    /// Origin of the monotonic clock, as a value of [`boot_time`].
    origin: Duration,
}

impl ClockDriver for OsClock {
    fn now(&self) -> Instant {
        Instant(boot_time().saturating_sub(self.origin))
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let origin = self.origin;
        let left = move || {
            origin
                .saturating_add(deadline.0)
                .saturating_sub(boot_time())
        };
        let first = tokio::time::sleep(left());
        Box::pin(async move {
            first.await;
            // The timer uses a slightly different clock, which may have been slower.
            while left() > Duration::ZERO {
                tokio::time::sleep(left()).await;
            }
        })
    }
}

/// The address from which this machine would send to `target`. Sends nothing.
pub fn source_address(target: IpAddr) -> Option<IpAddr> {
    const DISCARD_PORT: u16 = 9;
    let socket = std::net::UdpSocket::bind((unspecified_like(target), 0)).ok()?;
    socket.connect((target, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

fn unspecified_like(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// TCP with `TCP_NODELAY`.
#[derive(Default)]
struct Tcp {
    resolver: Arc<Resolver>,
}

impl NetDriver for Tcp {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let inner = TcpListener::bind(&address).await.map_err(|error| {
                io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
            })?;
            let local = inner.local_addr()?.to_string();
            Ok(Box::new(TcpServer {
                inner,
                local,
                last_was_container: false,
            }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (address, resolver) = (address.to_owned(), Arc::clone(&self.resolver));
        Box::pin(async move {
            let stream = if let Ok(address) = address.parse::<SocketAddr>() {
                TcpStream::connect(address).await?
            } else {
                let name = address.clone();
                let lookup = async move { Ok(lookup_host(name.as_str()).await?.collect()) };
                let found = resolver.resolve(&address, Box::pin(lookup)).await?;
                connect_any(found, TcpStream::connect).await?
            };
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn connect_if(
        &self,
        address: &str,
        is_allowed: IpFilter,
    ) -> BoxFuture<'static, io::Result<Stream>> {
        let address = address.to_owned();
        Box::pin(async move {
            // Resolved only once: a second answer of the name server could be another one.
            let found = lookup_host(address.as_str()).await?;
            let allowed: Vec<SocketAddr> =
                found.filter(|address| is_allowed(address.ip())).collect();
            if allowed.is_empty() {
                let message = format!("connections to {address} are not allowed");
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
            }
            let stream = connect_any(allowed, TcpStream::connect).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn connect_from(&self, address: &str, port: u16) -> BoxFuture<'static, io::Result<Stream>> {
        use tokio_os::net::TcpSocket;

        let address = address.to_owned();
        Box::pin(async move {
            let unreachable = || io::Error::from(io::ErrorKind::HostUnreachable);
            let found = lookup_host(address.as_str()).await;
            let found = found.map_err(|_| unreachable())?;
            let address = found
                .min_by_key(SocketAddr::is_ipv6)
                .ok_or_else(unreachable)?;

            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            socket.set_reuseaddr(true)?;
            socket.set_nodelay(true)?;
            socket2::SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
            socket.bind(SocketAddr::new(unspecified_like(address.ip()), port))?;
            Ok(Box::new(socket.connect(address).await?) as Stream)
        })
    }
}

/// What the kernel keeps for a client that does not read, bytes. By default it takes megabytes, of
/// memory that all connections of the machine share.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// A listening TCP socket.
struct TcpServer {
    inner: TcpListener,
    local: String,
    last_was_container: bool,
}

impl Listener for TcpServer {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let (stream, from) = self.inner.accept().await?;
            self.last_was_container = container_mark::is_from_container(&stream);
            stream.set_nodelay(true)?;
            #[cfg(target_os = "linux")]
            socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
            Ok((Box::new(stream) as Stream, from.to_string()))
        })
    }

    fn last_was_container(&self) -> bool {
        self.last_was_container
    }

    fn local_address(&self) -> String {
        self.local.clone()
    }
}

/// An async runtime on a thread of its own. It starts with its first task, and ends when this is
/// dropped.
pub(crate) struct ExecutorThread {
    name: &'static str,
    runtime: OnceLock<(Handle, oneshot::Sender<()>)>,
}

impl ExecutorThread {
    pub(crate) fn new(name: &'static str) -> Self {
        ExecutorThread {
            name,
            runtime: OnceLock::new(),
        }
    }

    pub(crate) fn spawn(&self, work: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let (runtime, _) = self.runtime.get_or_init(|| {
            let runtime = Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("cannot create a runtime: raise the limit of open files");
            let (handle, (alive, dropped)) = (runtime.handle().clone(), oneshot::channel());
            let thread = std::thread::Builder::new().name(self.name.to_owned());
            let thread = thread.spawn(move || runtime.block_on(dropped));
            thread.expect("cannot create a thread: raise the process limit (ulimit -u)");
            (handle, alive)
        });
        runtime.spawn(work)
    }
}

/// Creates one operating system thread per I/O thread handle.
struct Threads;

impl IoThreadsDriver for Threads {
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
        // A full queue would block the event loop. The callers bound their jobs, for example to a
        // few for each partition, and the simulator checks that.
        let (jobs, queue) = mpsc::channel::<(Job, oneshot::Sender<()>)>();
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                if BACKGROUND_THREADS.contains(&name) {
                    // On Linux this affects only the calling thread. If it fails, the thread keeps
                    // the normal priority.
                    rustix::process::nice(BACKGROUND_NICE).ok();
                }
                while let Ok((job, done)) = queue.recv() {
                    job();
                    // The caller may have dropped its future; the work counts anyway.
                    done.send(()).ok();
                }
            });
        // Without its threads a node cannot work, and there is no one to report an error to yet.
        thread.expect("cannot create a thread: raise the process limit (ulimit -u)");
        Arc::new(RealIoThread { jobs })
    }
}

/// Sending end of a thread's queue. The thread ends when it is dropped.
struct RealIoThread {
    /// Jobs, each with a channel that signals its completion.
    jobs: mpsc::Sender<(Job, oneshot::Sender<()>)>,
}

impl IoThreadDriver for RealIoThread {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        let (done, ran) = oneshot::channel();
        let sent = self.jobs.send((job, done)).is_ok();
        Box::pin(async move { sent && ran.await.is_ok() })
    }
}

/// Writes journal events as log lines.
struct Log {
    /// The node's name, in each line.
    node: String,
}

/// Comma-separated ids.
fn ids(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    ids.join(",")
}

impl JournalSink for Log {
    fn record(&self, event: &Event) {
        let node = self.node.as_str();
        match event {
            _ if event.is_of_other_group() => tracing::debug!(target: "node", node, ?event),
            Event::Applied { .. }
            | Event::Proposed { .. }
            | Event::Persisted { .. }
            | Event::Committed { .. } => tracing::trace!(target: "node", node, ?event),
            Event::Voted { .. } | Event::Truncated { .. } => {
                tracing::debug!(target: "node", node, ?event)
            }
            Event::Poisoned { reason } => {
                tracing::error!(target: "node", node, %reason, "poisoned: this node does not acknowledge writes any more")
            }
            Event::Refused { detail } | Event::InvalidMessage { detail, .. } => {
                tracing::warn!(target: "node", node, %detail, "refused")
            }
            Event::Peer { peer, up, detail } => {
                tracing::info!(target: "node", node, %peer, up, %detail, "peer connection")
            }
            Event::RoleChanged {
                role, term, leader, ..
            } => tracing::info!(target: "node", node, %role, %term, %leader, "role changed"),
            Event::Started {
                cluster,
                applied,
                last,
                term,
                ..
            } => {
                tracing::info!(target: "node", node, %cluster, %applied, %last, %term, "started");
            }
            Event::ClusterCreated { cluster, by } => {
                let by = by.join(", ");
                tracing::info!(target: "node", node, %cluster, by, "created a new, empty cluster");
            }
            Event::Recovered { detail } => {
                tracing::info!(target: "node", node, %detail, "log recovered")
            }
            Event::StoreRebuilt { reason } => {
                tracing::warn!(target: "node", node, %reason, "rebuilding the store from the newest snapshot and the log")
            }
            Event::ReadOnly { on, free_bytes } => {
                tracing::warn!(target: "node", node, on, free_bytes, "read-only mode")
            }
            Event::TransfersLeadership { to, reason, .. } => {
                tracing::warn!(target: "node", node, %to, %reason, "transferring leadership")
            }
            Event::MassFailureChecked { silent, heard } => {
                tracing::warn!(
                    target: "node", node, silent, heard,
                    "asked the other managers before marking many workers down"
                )
            }
            Event::Stopping { reason } => tracing::info!(target: "node", node, %reason, "stopping"),
            Event::MembershipChanged {
                voters,
                learners,
                index,
                ..
            } => {
                tracing::info!(target: "node", node, voters = ids(voters), learners = ids(learners), %index, "membership changed");
            }
            Event::SnapshotTaken { index, bytes, .. } => {
                tracing::info!(target: "node", node, %index, bytes, "snapshot taken")
            }
            Event::SnapshotInstalled { index, .. } => {
                tracing::info!(target: "node", node, %index, "snapshot installed")
            }
            Event::EntriesUnreadable { group, first } => {
                tracing::error!(target: "node", node, %group, %first, "an entry of the log cannot be read: followers get a snapshot; check the disk, and replace it if this repeats")
            }
            Event::Trimmed { first, .. } => {
                tracing::info!(target: "node", node, %first, "log trimmed")
            }
        }
    }
}

/// Clock ticks per second in `/proc/self/stat`. Linux always reports 100 to programs, whatever the
/// kernel's own rate.
const TICKS_PER_SECOND: u64 = 100;

/// Resource usage of this process from `/proc`; `None` on systems without it.
fn usage() -> Option<Usage> {
    let text = |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).ok();
    let (io, status) = (
        text("io").unwrap_or_default(),
        text("status").unwrap_or_default(),
    );
    Some(Usage {
        pid: std::process::id(),
        cpu_seconds: cpu_seconds(&text("stat")?)?,
        write_bytes: labelled(&io, "write_bytes:"),
        rss_bytes: labelled(&status, "VmRSS:").map(|kib| kib * 1024),
    })
}

fn host_usage() -> Option<HostUsage> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let memory = std::fs::read_to_string("/proc/meminfo").ok()?;
    // The fourth and fifth are idle and iowait. Those after the eighth are part of the first two.
    let fields = stat.split_whitespace().skip(1).take(8);
    let ticks: Vec<u64> = fields.filter_map(|field| field.parse().ok()).collect();
    let total_ticks: u64 = ticks.iter().sum();
    let total_kib = labelled(&memory, "MemTotal:")?;
    Some(HostUsage {
        busy_ticks: total_ticks - ticks.get(3)? - ticks.get(4)?,
        total_ticks,
        memory_bytes: 1024 * total_kib.saturating_sub(labelled(&memory, "MemAvailable:")?),
        memory_bytes_max: 1024 * total_kib,
    })
}

/// The threads of this process from `/proc`. One that ends meanwhile is left out.
fn threads() -> Vec<ThreadUsage> {
    let of_thread = |entry: std::fs::DirEntry| {
        let text = |name: &str| std::fs::read_to_string(entry.path().join(name)).ok();
        let (user_ms, system_ms) = cpu_ms(&text("stat")?)?;
        let delayed_ns = text("schedstat").and_then(|line| line.split(' ').nth(1)?.parse().ok());
        Some(ThreadUsage {
            id: entry.file_name().to_str()?.parse().ok()?,
            name: text("comm")?.trim_end().to_owned(),
            user_ms,
            system_ms,
            delayed_ms: delayed_ns.unwrap_or(0_u64) / 1_000_000,
        })
    };
    let entries = std::fs::read_dir("/proc/self/task").into_iter().flatten();
    entries.flatten().filter_map(of_thread).collect()
}

/// The sum of user and system time in a line of `/proc/PID/stat`, seconds.
fn cpu_seconds(stat: &str) -> Option<f64> {
    cpu_ms(stat).map(|(user, system)| (user + system) as f64 / 1_000.0)
}

/// User and system time in a line of `/proc/PID/stat`.
fn cpu_ms(stat: &str) -> Option<(u64, u64)> {
    // The second field, the name, may contain anything and ends at the last bracket. The times are
    // the 12th and 13th field after it.
    let (_, after) = stat.rsplit_once(") ")?;
    let mut times = after.split(' ').skip(11);
    let mut next_ms = || Some(times.next()?.parse::<u64>().ok()? * 1_000 / TICKS_PER_SECOND);
    Some((next_ms()?, next_ms()?))
}

/// The number after `label` at the beginning of a line.
fn labelled(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_io_thread_does_not_block_those_who_submit_jobs() {
        let thread = IoThreads::new(Threads).open("test");
        let ((resume, paused), (report, ended)) = (mpsc::channel(), mpsc::channel());
        let wait = move || paused.recv_timeout(std::time::Duration::from_secs(60));
        drop(thread.run(move || report.send(wait())));
        for _ in 0..5_000 {
            drop(thread.run(|| ()));
        }
        resume.send(()).unwrap();
        assert_eq!(ended.recv(), Ok(Ok(())));
    }

    #[tokio::test]
    async fn consensus_runs_while_the_other_executor_is_blocked() {
        let env = env("test").unwrap();
        let (clock, (done, ended)) = (env.clock.clone(), mpsc::channel());
        let tasks = env.tasks();
        tasks.on_consensus().spawn(async move {
            clock.sleep(Duration::from_millis(1)).await;
            done.send(()).unwrap();
        });
        assert_eq!(ended.recv_timeout(Duration::from_secs(60)), Ok(()));
    }

    #[test]
    fn the_memory_limit_of_a_parent_cgroup_counts() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        std::fs::write(root.path().join("a/b/memory.max"), "max\n").unwrap();
        let limit = || cgroup_memory_limit("1:cpu:/x\n0::/a/b\n", root.path());
        assert_eq!(limit(), None);
        std::fs::write(root.path().join("a/memory.max"), "4096\n").unwrap();
        assert_eq!(limit(), Some(4096));
    }

    #[test]
    fn cpu_time_is_parsed_after_a_name_with_brackets() {
        let line = "7 (a) b) S 1 7 7 0 -1 4194560 93 0 0 0 250 50 0 0 20 0 1 0 3 8 1";
        assert_eq!(cpu_seconds(line), Some(3.0));
        assert_eq!(cpu_seconds("nonsense"), None);
        assert_eq!(
            labelled("rchar: 3\nwrite_bytes: 8192\n", "write_bytes:"),
            Some(8192)
        );
    }

    #[tokio::test]
    async fn the_longest_sleep_does_not_overflow() {
        let clock = env("test").unwrap().clock;
        let sleeping = clock.timeout(Duration::from_millis(1), clock.sleep(Duration::MAX));
        assert!(sleeping.await.is_err());
    }

    #[test]
    fn the_resources_of_this_machine_are_known() {
        let host = host();
        assert!(host.cpu_milli >= 1_000 && host.memory_bytes > 1 << 20);
        assert!(host.platform.starts_with("linux/"), "{}", host.platform);
        assert_ne!(secret().unwrap(), secret().unwrap());
    }

    #[test]
    fn the_container_runtime_is_found_by_name_or_by_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = format!("relative::{}", dir.path().display());
        let find = |named: Option<&Path>| container_runtime(named, &path);
        assert_eq!(find(None).unwrap(), None);
        for name in ["runc", "crun"] {
            let file = dir.path().join(name);
            std::fs::write(&file, "").unwrap();
            assert!(find(Some(&file)).is_err(), "it is not executable");
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            std::fs::set_permissions(&file, mode).unwrap();
            assert_eq!(find(None).unwrap().unwrap().program, file);
        }
        let named = dir.path().join("runc");
        assert_eq!(find(Some(&named)).unwrap().unwrap().program, named);
        let refusal = find(Some(Path::new("/no/such"))).unwrap_err();
        assert!(refusal.to_string().contains("/no/such"), "{refusal}");
    }

    #[test]
    fn the_resource_usage_of_this_process_is_known() {
        let spent = usage().expect("there is /proc");
        assert!(spent.rss_bytes.expect("it is reported") > 100_000);
    }
}
