//! A worker's connection to one process of a proxy.
#![expect(
    clippy::disallowed_methods,
    reason = "starts a process of the operating system; never simulated"
)]

use crate::control::{
    self, Channel, PROTOCOL, Request, Response, SOCKET_FILE, Setup, invalid, is_lost,
};
use crate::proxy_process::RUN_PROXY;
use crate::sockets::Sockets;
use api_types::traffic::WorkerTraffic;
use proxy::Table;
use rt::Clock;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;

/// A proxy that does not respond for this time is killed. That ends its connections, so a busy
/// machine must not be enough.
const RESPONSE_MAX: Duration = Duration::from_secs(30);
/// It is killed sooner if it is not even busy: at so many checks in a row, it is stopped or asleep.
const IDLE_CHECKS_MAX: u32 = 8;
const IDLE_CHECK_PAUSE: Duration = Duration::from_millis(500);
/// Pause between two checks whether an adopted proxy has ended.
const REAP_PAUSE: Duration = Duration::from_secs(1);

/// After an error of any method, the process has ended or was killed.
pub(crate) struct ProxyClient {
    clock: Clock,
    channel: Channel,
    /// Zero if the process is in another PID namespace.
    pub(crate) pid: i32,
    /// The arguments with which it was started.
    pub(crate) arguments: Vec<String>,
    /// The names of the sockets that it has.
    sockets: BTreeSet<String>,
    /// What it got last.
    configured: Option<(Setup, Arc<Table>)>,
}

impl ProxyClient {
    /// Connects to the proxy of the worker in `dir`, and gets its sockets. None if none runs.
    pub(crate) async fn find(clock: &Clock, dir: &Path) -> io::Result<Option<(Self, Sockets)>> {
        let (_open, path) = control::short_path(dir, SOCKET_FILE)?;
        let stream = match UnixStream::connect(path).await {
            Ok(stream) => stream,
            Err(error) => {
                use io::ErrorKind::{ConnectionRefused, NotFound};
                let is_absent = matches!(error.kind(), ConnectionRefused | NotFound);
                return if is_absent { Ok(None) } else { Err(error) };
            }
        };
        let pid = stream.peer_cred()?.pid().unwrap_or(0);
        Self::hello(clock, stream, pid).await.map(Some)
    }

    /// Starts this program as a proxy, which serves nothing before it is configured.
    pub(crate) async fn start(clock: &Clock, arguments: &[String]) -> io::Result<Self> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        // Not the path of the program: the file there may be another version by now. Its own
        // process group: Ctrl-C is for the worker. The runtime reaps it when it has ended.
        let child = tokio::process::Command::new("/proc/self/exe")
            .arg0("seaworthy")
            .arg(RUN_PROXY)
            .args(arguments)
            .env_clear()
            // See `allocator` in the binary.
            .env("PPROF_ALLOC_ALLOCATOR", "mimalloc")
            .env("MIMALLOC_ALLOW_THP", "0")
            .env("MIMALLOC_ARENA_RESERVE", "64MiB")
            .current_dir("/")
            .process_group(0)
            .stdin(OwnedFd::from(other))
            .stdout(Stdio::null())
            .spawn()?;
        let pid = child.id().map_or(0, u32::cast_signed);
        let (client, _) = Self::hello(clock, UnixStream::from_std(own)?, pid).await?;
        Ok(client)
    }

    async fn hello(clock: &Clock, stream: UnixStream, pid: i32) -> io::Result<(Self, Sockets)> {
        let mut client = ProxyClient {
            clock: clock.clone(),
            channel: Channel::new(stream)?,
            pid,
            arguments: Vec::new(),
            sockets: BTreeSet::new(),
            configured: None,
        };
        let Response::Hello {
            protocol: PROTOCOL,
            arguments,
            sockets: count,
        } = client.call(&Request::Hello {}, None).await?
        else {
            return Err(client.fail(invalid("it speaks another version of the protocol")));
        };
        let mut sockets = Sockets::new();
        for _ in 0..count {
            let received = clock.timeout(RESPONSE_MAX, client.channel.receive()).await;
            let (Response::Socket { name }, Some(socket)) = client.check(received)? else {
                return Err(client.fail(invalid("one of its sockets is missing")));
            };
            sockets.insert(name, Arc::new(socket));
        }
        (client.arguments, client.sockets) = (arguments, sockets.keys().cloned().collect());
        Ok((client, sockets))
    }

    /// Returns when the proxy has applied both. `sockets` are those of `setup`.
    pub(crate) async fn configure(
        &mut self,
        setup: Setup,
        table: Arc<Table>,
        sockets: &Sockets,
    ) -> io::Result<()> {
        let wanted = (setup, table);
        if self.configured.as_ref() == Some(&wanted) {
            return Ok(());
        }
        for (name, socket) in sockets {
            if !self.sockets.contains(name) {
                let request = Request::Socket { name: name.clone() };
                self.call(&request, Some(socket.as_fd())).await?;
            }
        }
        let certificates = wanted.1.certificates.iter();
        let request = Request::Configure {
            setup: Box::new(wanted.0.clone()),
            table: Box::new(Table::clone(&wanted.1)),
            certificates: certificates
                .map(|(name, certificate)| (name.clone(), certificate.pem().to_owned()))
                .collect(),
        };
        self.call(&request, None).await?;
        (self.sockets, self.configured) = (sockets.keys().cloned().collect(), Some(wanted));
        Ok(())
    }

    pub(crate) async fn ping(&mut self) -> io::Result<()> {
        self.call(&Request::Ping {}, None).await.map(drop)
    }

    pub(crate) async fn traffic(&mut self) -> io::Result<WorkerTraffic> {
        match self.call(&Request::Traffic {}, None).await? {
            Response::Traffic(traffic) => Ok(traffic),
            _ => Err(self.fail(invalid("it has sent no counts"))),
        }
    }

    /// Returns when the proxy accepts nothing more.
    pub(crate) async fn drain(mut self) -> io::Result<()> {
        self.call(&Request::Drain {}, None).await.map(drop)
    }

    /// Returns when the proxy has ended, or was killed.
    pub(crate) async fn stop(mut self) {
        // The only response is the end of the connection.
        self.call(&Request::Stop {}, None).await.ok();
    }

    /// Completes when the proxy has ended. It may be cancelled.
    pub(crate) async fn ended(&mut self) {
        self.channel.closed().await;
    }

    async fn call(
        &mut self,
        request: &Request,
        socket: Option<BorrowedFd<'_>>,
    ) -> io::Result<Response> {
        let exchange = async {
            self.channel.send(request, socket).await?;
            self.channel.receive().await
        };
        // Other requests may wait for something, such as a command of the host.
        let may_sleep = !matches!(request, Request::Ping {} | Request::Traffic {});
        let received = tokio::select! {
            biased; // A response proves that it does not hang.
            received = self.clock.timeout(RESPONSE_MAX, exchange) => received,
            () = until_hung(&self.clock, self.pid, may_sleep) => Ok(Err(invalid("it hangs"))),
        };
        Ok(self.check(received)?.0)
    }

    fn check<T>(&self, result: Result<io::Result<T>, rt::clock::Elapsed>) -> io::Result<T> {
        let result = result.unwrap_or_else(|elapsed| Err(io::Error::other(elapsed)));
        result.map_err(|error| self.fail(error))
    }

    /// Kills a proxy that still has its connection open, and so its process id: it would keep its
    /// ports from the next one.
    fn fail(&self, error: io::Error) -> io::Error {
        if let Some(pid) = Pid::from_raw(self.pid).filter(|_| !is_lost(&error)) {
            kill_process(pid, Signal::KILL).ok(); // It may have just ended.
        }
        error
    }
}

/// Completes when no thread of the process has worked, or waited for a CPU or a disk, for a while.
async fn until_hung(clock: &Clock, pid: i32, may_sleep: bool) {
    let mut idle_checks = 0;
    while idle_checks < IDLE_CHECKS_MAX {
        clock.sleep(IDLE_CHECK_PAUSE).await;
        let is_idle = |state: &char| matches!(state, 'T' | 't') || *state == 'S' && !may_sleep;
        let states = thread_states(pid);
        let is_hung = !states.is_empty() && states.iter().all(is_idle);
        idle_checks = if is_hung { idle_checks + 1 } else { 0 };
    }
}

/// The letters of `ps`. Empty for a process that this one cannot see.
fn thread_states(pid: i32) -> Vec<char> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    let states = threads.into_iter().flatten().filter_map(|thread| {
        let stat = std::fs::read_to_string(thread.ok()?.path().join("stat")).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    });
    states.collect()
}

/// Awaits a proxy that this process has started before it restarted in place, and which would stay
/// a zombie. Returns at once for any other process.
pub(crate) async fn reap(clock: Clock, pid: i32) {
    let Some(pid) = Pid::from_raw(pid) else {
        return;
    };
    while let Ok(None) = waitpid(Some(pid), WaitOptions::NOHANG) {
        clock.sleep(REAP_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_inherited_child_leaves_no_zombie() {
        let clock = rt::real::env("test").unwrap().clock;
        let mut child = std::process::Command::new("sleep")
            .arg("0.1")
            .spawn()
            .unwrap();
        reap(clock.clone(), child.id().cast_signed()).await;
        assert!(child.wait().is_err(), "it was not awaited");
        reap(clock, 1).await;
    }
}
