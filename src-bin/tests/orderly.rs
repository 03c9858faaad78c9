//! Workers with the behaviour of real programs: databases that need time to stop, programs that
//! change their title, daemons with their own sessions; and hosts where a worker cannot create
//! cgroups.

use crate::common::{Server, ask, free_ports, kill_tasks, logged, three, until, whole};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The user id of `nobody`.
const NOBODY: u32 = 65_534;
/// Soft limit of open files of the workers.
const OPEN_FILES: u32 = 333;
/// A program that clears its environment, like those that set their title. Its child has its own
/// session and ignores signals.
const TITLED: &str = "ulimit -Sn >limit; setsid env -i /bin/sh -c 'trap \"\" TERM HUP; echo $$ >child; while :; do /bin/sleep 1; done' & \
                      exec env -i /bin/sleep 1000";

/// Runs its arguments with [`Privileges::HidePid`], in a mount namespace of their own.
const HIDE_PID: [&str; 6] = [
    "unshare",
    "--mount",
    "sh",
    "-c",
    "mount -t proc -o hidepid=1 proc /proc && \
     exec setpriv --reuid 65534 --regid 65534 --clear-groups \"$@\"",
    "sh",
];

/// The privileges of a worker.
#[derive(Debug, PartialEq, Eq)]
enum Privileges {
    /// Those of this test.
    Ours,
    None,
    /// Those of `nobody`, with a `/proc` in which the processes of other users are unreadable.
    HidePid,
    /// Those of `nobody`, plus this cgroup, like a systemd unit.
    Unit(PathBuf),
}

impl Privileges {
    /// Only root can try both.
    fn with_and_without_cgroups() -> impl Iterator<Item = Self> {
        let is_root = std::fs::metadata("/proc/self").unwrap().uid() == 0;
        std::iter::once(Privileges::Ours).chain(is_root.then_some(Privileges::None))
    }

    /// Creates a cgroup like that of our systemd unit; none if that is not possible here.
    fn unit() -> Option<Self> {
        let mut roots = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"]
            .map(PathBuf::from)
            .into_iter();
        let root = roots.find(|root| root.join("cgroup.procs").exists())?;
        let unit = root.join(format!("seaworthy-worker-{}.service", std::process::id()));
        std::fs::create_dir_all(unit.join("supervisor")).ok()?;
        for part in [
            "",
            "cgroup.procs",
            "cgroup.subtree_control",
            "supervisor",
            "supervisor/cgroup.procs",
        ] {
            std::os::unix::fs::chown(unit.join(part), Some(NOBODY), Some(NOBODY)).ok()?;
        }
        Some(Privileges::Unit(unit))
    }
}

impl Drop for Privileges {
    fn drop(&mut self) {
        if let Privileges::Unit(unit) = self {
            remove_groups(unit);
        }
    }
}

/// Removes a cgroup and its children, except those in use.
fn remove_groups(dir: &Path) {
    let listed = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = listed.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.for_each(|entry| remove_groups(&entry.path()));
    drop(std::fs::remove_dir(dir));
}

struct Worker {
    http: SocketAddr,
    home: PathBuf,
    line: String,
    privileges: Privileges,
    child: Child,
}

impl Worker {
    fn start(dir: &Path, servers: &[Server], privileges: Privileges) -> Self {
        let http = free_ports(1)[0];
        let token: Value = ask(servers[0].http, "POST", "/v1/tokens", "{}").unwrap();
        let (token, home) = (token["token"].as_str().unwrap(), dir.join("w1"));
        std::fs::create_dir(&home).unwrap();
        if privileges != Privileges::Ours {
            std::fs::set_permissions(dir, PermissionsExt::from_mode(0o755)).unwrap();
            std::os::unix::fs::chown(&home, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let (join, data) = (servers[0].http, home.join("data").display().to_string());
        let secrets = home.display();
        let line = format!(
            "worker start --join http://{join} --token {token} --name w1 --data-dir {data} --listen {http} \
             --cpu 2 --memory 1GiB --secrets-dir {secrets}"
        );
        let child = run(&home, &line, &privileges, OPEN_FILES);
        Worker {
            http,
            home,
            line,
            privileges,
            child,
        }
    }

    /// Starts a new worker process.
    fn start_again(&mut self) {
        self.child = run(&self.home, &self.line, &self.privileges, OPEN_FILES);
    }

    /// Starts a new worker process with this hard limit of open files.
    fn start_with_few_files(&mut self, most: u32) {
        self.child = run(&self.home, &self.line, &self.privileges, most);
    }

    /// The processes of its tasks; none until `count` tasks run.
    fn tasks(&self, count: usize) -> Option<Vec<String>> {
        let answer: Value = ask(self.http, "GET", "/v1/tasks", "").ok()?;
        let tasks = answer["tasks"].as_array()?.iter();
        let running = tasks.filter(|task| task["state"] == "running");
        let all: Vec<_> = running
            .filter_map(|task| task["process"].as_str())
            .map(str::to_owned)
            .collect();
        (all.len() == count).then_some(all)
    }

    /// Sends a signal and waits until the worker has ended.
    fn end(&mut self, signal: &str) {
        kill(&self.child.id().to_string(), signal);
        let ended = until(WAIT_TIMEOUT, "the worker's end", || {
            self.child.try_wait().unwrap()
        });
        assert!(signal == "KILL" || ended.success(), "{ended:?}");
    }

    /// Process and attempt of its only task.
    fn task(&self) -> Option<(String, u64)> {
        let answer: Value = ask(self.http, "GET", "/v1/tasks", "").ok()?;
        let task = answer["tasks"].get(0)?;
        let process = task["process"].as_str()?;
        let runs = task["state"] == "running";
        runs.then(|| (process.to_owned(), task["attempts"].as_u64().unwrap()))
    }

    /// The contents of a file in the directory of the first task.
    fn file(&self, name: &str) -> Option<String> {
        let text = std::fs::read_to_string(self.home.join("data/tasks/1").join(name)).ok()?;
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some((process, _)) = self.task() {
            kill(process.split('.').next().unwrap(), "KILL");
        }
        drop(self.child.kill());
        drop(self.child.wait());
        kill_tasks(&self.home);
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.home.join("log")).unwrap_or_default();
            eprintln!("--- log of the worker:\n{log}");
        }
    }
}

fn run(home: &Path, line: &str, privileges: &Privileges, open_files: u32) -> Child {
    let limit = match open_files {
        OPEN_FILES => "ulimit -Sn",
        _ => "ulimit -n", // Both.
    };
    // An unprivileged worker waits until the test has moved it into the cgroup.
    let moved =
        "while [ -d \"$1\" ] && ! grep -q supervisor /proc/self/cgroup; do sleep 0.01; done; shift";
    let mut shell = logged("/bin/sh", home);
    shell.args([
        "-c",
        &format!("{moved}; {limit} {open_files}; exec \"$@\""),
        "sh",
    ]);
    match privileges {
        Privileges::Unit(unit) => shell.arg(unit),
        Privileges::HidePid => shell.arg("-").args(HIDE_PID),
        _ => shell.arg("-"),
    };
    shell
        .arg(env!("CARGO_BIN_EXE_seaworthy"))
        .args(line.split_whitespace());
    if matches!(privileges, Privileges::None | Privileges::Unit(_)) {
        shell.uid(NOBODY).gid(NOBODY);
    }
    let child = shell.spawn().unwrap();
    if let Privileges::Unit(unit) = privileges {
        std::fs::write(unit.join("supervisor/cgroup.procs"), child.id().to_string()).unwrap();
    }
    child
}

fn kill(pid: &str, signal: &str) {
    drop(
        Command::new("kill")
            .args([&format!("-{signal}"), pid])
            .status(),
    ); // It may have ended.
}

fn is_alive(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

fn cluster(dir: &Path) -> Vec<Server> {
    let mut servers = three(dir);
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    servers
}

fn create(servers: &[Server], spec: &Value) {
    let _: Value = ask(servers[0].http, "POST", "/v1/services", &spec.to_string()).unwrap();
}

/// The worker is killed and restarted. It takes over the task, and stopping the task ends all its
/// processes.
fn check_task_with_changed_title(privileges: Privileges) {
    let dir = tempfile::tempdir().unwrap();
    let servers = cluster(dir.path());
    let mut worker = Worker::start(dir.path(), &servers, privileges);
    create(
        &servers,
        &json!({ "name": "web", "command": ["sh", "-c", TITLED], "stop_grace_ms": 500 }),
    );
    let first = until(WAIT_TIMEOUT, "the task", || worker.task());
    let child = until(WAIT_TIMEOUT, "its child", || worker.file("child"));
    assert_eq!(
        worker.file("limit"),
        Some(OPEN_FILES.to_string()),
        "not the worker's raised one"
    );
    worker.end("KILL");
    worker.start_again();
    let again = until(WAIT_TIMEOUT, "the same task", || worker.task());
    assert_eq!(first, again, "a healthy task is not restarted");
    assert!(is_alive(&child));
    let _: Value = ask(servers[0].http, "DELETE", "/v1/services/web", "").unwrap();
    until(WAIT_TIMEOUT, "no task", || {
        let answer: Value = ask(worker.http, "GET", "/v1/tasks", "").ok()?;
        answer["tasks"].as_array()?.is_empty().then_some(())
    });
    assert!(!is_alive(first.0.split('.').next().unwrap()) && !is_alive(&child));
}

#[test]
fn task_with_changed_title_is_taken_over_and_stopped() {
    check_task_with_changed_title(Privileges::Ours);
}

#[test]
fn task_with_changed_title_is_taken_over_without_cgroups() {
    if std::fs::metadata("/proc/self").unwrap().uid() != 0 {
        return test_skip::skip("needs root");
    }
    check_task_with_changed_title(Privileges::None);
}

#[test]
fn tasks_are_stopped_although_other_processes_are_unreadable() {
    let tried = Command::new("env").args(HIDE_PID).arg("true").status();
    if tried.unwrap().success() {
        check_task_with_changed_title(Privileges::HidePid);
    } else {
        test_skip::unsupported("cannot mount /proc here");
    }
}

#[test]
fn stopping_a_task_keeps_the_workers_unit() {
    match Privileges::unit() {
        Some(privileges) => check_task_with_changed_title(privileges),
        None => test_skip::unsupported("cannot create cgroups here"),
    }
}

#[test]
fn quit_stops_a_worker_with_its_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let servers = cluster(dir.path());
    let mut worker = Worker::start(dir.path(), &servers, Privileges::Ours);
    let script =
        "trap 'echo flushed >>ends; exit 0' TERM; echo up >>ends; while :; do sleep 0.1; done";
    let spec = json!({ "name": "web", "command": ["sh", "-c", script] });
    create(&servers, &spec);
    let (process, _) = until(WAIT_TIMEOUT, "the task", || worker.task());
    until(WAIT_TIMEOUT, "its first output", || worker.file("ends"));
    worker.end("QUIT");
    assert_eq!(worker.file("ends").unwrap(), "up\nflushed");
    assert!(!is_alive(process.split('.').next().unwrap()));
}

/// The shell ends at once, and the program needs a second. Its child in another session gets no
/// signal, and must not delay the stop.
#[test]
fn program_behind_a_shell_gets_its_grace_period() {
    for privileges in Privileges::with_and_without_cgroups() {
        let dir = tempfile::tempdir().unwrap();
        let servers = cluster(dir.path());
        let mut worker = Worker::start(dir.path(), &servers, privileges);
        let program = "trap 'sleep 1; echo flushed >>ends; exit 0' TERM; \
                       setsid sh -c 'echo up >>ends; exec sleep 1000' & while :; do sleep 0.1; done";
        let command = ["sh", "-c", "sh -c \"$0\"; :", program];
        let spec = json!({ "name": "db", "command": command, "stop_grace_ms": 100_000 });
        create(&servers, &spec);
        until(WAIT_TIMEOUT, "its first output", || worker.file("ends"));
        until(WAIT_TIMEOUT, "the task", || worker.task());
        worker.end("QUIT");
        assert_eq!(worker.file("ends").unwrap(), "up\nflushed");
    }
}

#[test]
fn stopping_a_worker_gives_leased_tasks_their_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let servers = cluster(dir.path());
    let mut worker = Worker::start(dir.path(), &servers, Privileges::Ours);
    // This database needs a second to flush its memory.
    let script = "trap 'sleep 1; echo flushed >>ends; exit 0' TERM; echo up >>ends; while :; do sleep 0.1; done";
    create(
        &servers,
        &json!({
            "name": "db",
            "command": ["sh", "-c", script],
            "lease": true,
        }),
    );
    let first = until(WAIT_TIMEOUT, "the database", || worker.task());
    until(WAIT_TIMEOUT, "its first output", || worker.file("ends"));
    worker.end("TERM");
    assert_eq!(worker.file("ends").unwrap(), "up\nflushed");
    assert!(!is_alive(first.0.split('.').next().unwrap()));
    worker.start_again();
    let (_, attempts) = until(WAIT_TIMEOUT, "the database again", || worker.task());
    assert_eq!(attempts, 2, "the same task");
    until(WAIT_TIMEOUT, "its output", || {
        worker.file("ends").filter(|text| text == "up\nflushed\nup")
    });
    // The worker's files are private.
    let mode = |path: &str| {
        let found = std::fs::metadata(worker.home.join("data").join(path)).unwrap();
        found.permissions().mode() & 0o777
    };
    assert_eq!(
        [mode(""), mode("worker.state"), mode("secrets.key")],
        [0o711, 0o600, 0o600]
    );
}

/// `timeout` leaves the process group that the watchdog kills.
#[test]
fn leased_task_in_its_own_group_ends_with_its_worker() {
    for privileges in Privileges::with_and_without_cgroups() {
        let dir = tempfile::tempdir().unwrap();
        let servers = cluster(dir.path());
        let mut worker = Worker::start(dir.path(), &servers, privileges);
        let spec = json!({
            "name": "db",
            "command": ["timeout", "300", "sh", "-c", "echo $$ >pid; exec sleep 300"],
            "lease": true,
        });
        create(&servers, &spec);
        let pid = until(WAIT_TIMEOUT, "the writer", || worker.file("pid"));
        assert!(is_alive(&pid));
        worker.end("KILL");
        until(WAIT_TIMEOUT, "its end", || (!is_alive(&pid)).then_some(()));
    }
}

#[test]
fn worker_without_free_descriptors_keeps_its_tasks() {
    const TASKS: usize = 30;
    let dir = tempfile::tempdir().unwrap();
    let servers = cluster(dir.path());
    let mut worker = Worker::start(dir.path(), &servers, Privileges::Ours);
    create(
        &servers,
        &json!({ "name": "web", "replicas": TASKS, "command": ["sleep", "1000"] }),
    );
    let first = until(WAIT_TIMEOUT, "all tasks", || worker.tasks(TASKS));
    let held = std::fs::read_dir(format!("/proc/{}/fd", worker.child.id()))
        .unwrap()
        .count();
    worker.end("KILL");
    // Enough to start, but not to watch all tasks.
    worker.start_with_few_files(u32::try_from(held - TASKS / 2).unwrap());
    std::thread::sleep(Duration::from_secs(3));
    assert!(
        worker.child.try_wait().unwrap().is_none(),
        "the worker keeps running"
    );
    let ended: Vec<_> = first
        .iter()
        .filter(|process| !is_alive(process.split('.').next().unwrap()))
        .collect();
    assert!(
        ended.is_empty(),
        "{} tasks were considered dead",
        ended.len()
    );
    worker.end("KILL");
    worker.start_again();
    let again = until(WAIT_TIMEOUT, "the same tasks", || worker.tasks(TASKS));
    assert_eq!(first, again);
}
