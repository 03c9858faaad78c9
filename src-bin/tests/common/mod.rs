//! Shared code of the tests with real processes: starts servers from their directories and sends
//! HTTP requests.

pub(crate) mod writers;

use api_types::cluster::ClusterAnswer;
use serde::de::DeserializeOwned;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Request timeout. After it the outcome counts as unknown.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a cluster until all nodes agree on a leader.
const WHOLE: Duration = Duration::from_secs(60);

/// Bounds of the poll interval. It grows with the wait, because a look often starts a process.
const LOOK_MIN: Duration = Duration::from_millis(50);
const LOOK_MAX: Duration = Duration::from_millis(500);

/// Calls `look` until it returns something. Panics after `longest`.
pub(crate) fn until<T>(longest: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(
            began.elapsed() < longest,
            "timeout after {longest:?}: {what}"
        );
        thread::sleep((began.elapsed() / 5).clamp(LOOK_MIN, LOOK_MAX));
    }
}

/// The program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_seaworthy");

/// A command without variables: `SEAWORTHY_` variables would change the settings of a node. Its
/// output is appended to the file `log` in `home`.
pub(crate) fn logged(program: impl AsRef<OsStr>, home: &Path) -> Command {
    let mut options = File::options();
    let log = options.append(true).create(true).open(home.join("log"));
    let log = log.unwrap();
    let mut command = Command::new(program);
    command
        .env_clear()
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log);
    command
}

/// Kills the processes of all tasks whose worker has its data below `home`. That worker must have
/// ended, or it would start them again.
pub(crate) fn kill_tasks(home: &Path) {
    let marker = format!("SEAWORTHY_MARK={}/", home.display());
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let variables = fs::read(process.path().join("environ")).unwrap_or_default();
        let mut variables = variables.split(|byte| *byte == 0);
        if variables.any(|variable| variable.starts_with(marker.as_bytes())) {
            let mut kill = Command::new("kill");
            // It may have ended meanwhile.
            drop(kill.arg("-KILL").arg(process.file_name()).output());
        }
    }
}

/// Starts a server with `node.toml` in `home`.
pub(crate) fn serve(program: &Path, home: &Path) -> Child {
    let mut command = logged(program, home);
    command.args(["server", "--config"]);
    command.arg(home.join("node.toml")).spawn().unwrap()
}

/// A node and its process.
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) http: SocketAddr,
    pub(crate) home: PathBuf,
    /// The program that the next start runs.
    pub(crate) program: PathBuf,
    pub(crate) child: Option<Child>,
}

impl Server {
    pub(crate) fn start(&mut self) {
        self.child = Some(serve(&self.program, &self.home));
    }

    /// Stops the process as systemd does.
    pub(crate) fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            signal(child.id(), "TERM");
            assert!(child.wait().unwrap().success(), "{} failed", self.name);
        }
    }

    /// Kills the process with SIGKILL and waits for its end.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill()); // It may have ended already.
            child.wait().unwrap();
        }
    }

    /// The node's view of the cluster; none if it does not respond.
    pub(crate) fn cluster(&self) -> Option<ClusterAnswer> {
        ask(self.http, "GET", "/v1/cluster", "").ok()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "--- last lines of {}:\n{}",
                self.name,
                lines[lines.len().saturating_sub(30)..].join("\n")
            );
        }
    }
}

/// Sends a signal to a process, which may have ended already.
pub(crate) fn signal(pid: u32, name: &str) {
    let mut kill = Command::new("kill");
    drop(kill.args([format!("-{name}"), pid.to_string()]).status());
}

/// Three configured nodes, not started yet. They have the default profile: with `lan`, a busy
/// machine causes elections, and its ticks cost more than most tests.
pub(crate) fn three(dir: &Path) -> Vec<Server> {
    three_with_profile(dir, "edge")
}

pub(crate) fn three_with_profile(dir: &Path, profile: &str) -> Vec<Server> {
    let ports = free_ports(6);
    let mut members = String::new();
    for at in 0..3 {
        let (http, peer) = (ports[at], ports[at + 3]);
        writeln!(
            members,
            "[[cluster.members]]\nname = \"n{at}\"\nhttp = \"{http}\"\npeer = \"{peer}\""
        )
        .unwrap();
    }
    let server = |at: usize| {
        let (name, home) = (format!("n{at}"), dir.join(format!("n{at}")));
        fs::create_dir(&home).unwrap();
        let (http, peer, data) = (ports[at], ports[at + 3], home.join("data"));
        let own = format!("name = \"{name}\"\ndata_dir = {data:?}\nprofile = \"{profile}\"\n");
        let listen = format!("[listen]\nhttp = \"{http}\"\npeer = \"{peer}\"\n");
        fs::write(home.join("node.toml"), own + &listen + &members).unwrap();
        Server {
            name,
            http,
            home,
            program: PROGRAM.into(),
            child: None,
        }
    };
    (0..3).map(server).collect()
}

/// Addresses that are free, and that no other test gets.
pub(crate) fn free_ports(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| test_ports::address()).collect()
}

/// Sends one request on a new connection. After an error the outcome is unknown.
pub(crate) fn ask<T: DeserializeOwned>(
    to: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> io::Result<T> {
    let mut stream = TcpStream::connect_timeout(&to, WAIT_TIMEOUT)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n"
    );
    stream.write_all((head + body).as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    if !head.starts_with("HTTP/1.1 20") {
        return Err(io::Error::other(body.to_owned()));
    }
    Ok(serde_json::from_str(body)?)
}

/// Waits until all nodes respond and name the same leader.
pub(crate) fn whole(servers: &[Server]) {
    let began = Instant::now();
    loop {
        let leaders: Vec<u64> = servers
            .iter()
            .filter_map(|server| server.cluster())
            .map(|cluster| cluster.leader.0)
            .collect();
        if leaders.len() == servers.len()
            && leaders[0] != 0
            && leaders.iter().all(|leader| *leader == leaders[0])
        {
            return;
        }
        assert!(
            began.elapsed() < WHOLE,
            "no common leader after {WHOLE:?}: leaders {leaders:?}"
        );
        thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until the cluster has this number of voters.
pub(crate) fn wait_for_voters(servers: &[Server], count: usize) {
    until(WHOLE, "all members are voters", || {
        let cluster = servers[0].cluster()?;
        let learner = base::types::Role::Learner;
        let voters = cluster
            .members
            .iter()
            .filter(|member| member.role != learner);
        (voters.count() == count).then_some(())
    });
}

/// A value for `--endpoints`, with the leader first. The command line abandons a write that it
/// cannot repeat if a follower is slow, as it is on a busy machine.
pub(crate) fn endpoints(servers: &[Server]) -> String {
    let mut urls: Vec<String> = servers
        .iter()
        .map(|server| format!("http://{}", server.http))
        .collect();
    urls.rotate_left(leader(servers));
    urls.join(",")
}

/// The node that reports itself as the leader.
pub(crate) fn leader(servers: &[Server]) -> usize {
    let leads = |server: &Server| {
        server
            .cluster()
            .is_some_and(|answer| answer.leader == answer.id)
    };
    servers.iter().position(leads).unwrap_or(0)
}
