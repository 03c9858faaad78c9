//! A cluster of real processes is upgraded, downgraded and upgraded again while clients write and
//! tasks run. No acknowledged write may be lost, no task restarted, and writes may pause for less
//! than a second.
//!
//! `UPGRADE_FROM` and `UPGRADE_TO` are the two programs; `ci/real/upgrade` sets them. Without
//! them, the program under test is both: then this test shows that rolling restarts are harmless.

use crate::common::writers::{
    Record, Stop, WRITERS, revisions_differ, verify, wait_for_writes, write,
};
use crate::common::{
    PROGRAM, Server, ask, free_ports, leader, logged, signal, three_with_profile, until, whole,
};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long writers run between two steps.
const CALM: Duration = Duration::from_millis(500);
/// Longest time without an acknowledged write in `ci/real/upgrade`, which has the machine to
/// itself.
const GAP_MAX: Duration = Duration::from_secs(1);
/// The same beside other tests and builds.
const BUSY_GAP_MAX: Duration = Duration::from_secs(5);
/// Longest time from the start of a manager until it is a voter that has caught up (T-16).
const REJOIN_MAX: Duration = Duration::from_secs(30);
/// Number of tasks.
const TASKS: usize = 2;

/// The program in the environment variable `name`, or the one under test.
fn program(name: &str) -> PathBuf {
    std::env::var_os(name).map_or_else(|| PROGRAM.into(), PathBuf::from)
}

/// A worker's process. Its tasks end with this value.
struct Worker {
    http: SocketAddr,
    home: PathBuf,
    /// Arguments of the program.
    line: String,
    child: Child,
}

impl Worker {
    fn start(home: &Path, servers: &[Server], program: &Path) -> Self {
        let http = free_ports(1)[0];
        let token: Value = ask(servers[0].http, "POST", "/v1/tokens", "{}").unwrap();
        let (token, data) = (token["token"].as_str().unwrap(), home.join("worker"));
        let join: Vec<String> = servers
            .iter()
            .map(|server| server.http.to_string())
            .collect();
        let line = format!(
            "worker start --join {} --token {token} --name w1 --data-dir {} --listen {http} --cpu 2 --memory 1GiB",
            join.join(","),
            data.display()
        );
        Worker {
            http,
            home: home.to_owned(),
            child: run(program, home, &line),
            line,
        }
    }

    /// Stops the process, but not its tasks, and starts `program` in its place.
    fn replace(&mut self, program: &Path) {
        signal(self.child.id(), "TERM");
        self.child.wait().unwrap();
        self.child = run(program, &self.home, &self.line);
    }

    /// The processes of the tasks, as process id and start time, once all of them run.
    fn processes(&self) -> Vec<String> {
        until(WAIT_TIMEOUT, "all tasks run", || {
            let answer: Value = ask(self.http, "GET", "/v1/tasks", "").ok()?;
            let runs = |task: &Value| {
                let process = task["process"].as_str()?;
                (task["state"] == "running").then(|| process.to_owned())
            };
            let mut running: Vec<String> = answer["tasks"]
                .as_array()?
                .iter()
                .filter_map(runs)
                .collect();
            running.sort_unstable();
            (running.len() == TASKS).then_some(running)
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Stops the tasks, too.
        signal(self.child.id(), "QUIT");
        drop(self.child.wait());
        if thread::panicking() {
            let log = std::fs::read_to_string(self.home.join("log"));
            eprintln!("--- log of the worker:\n{}", log.unwrap_or_default());
        }
    }
}

/// Starts a worker, with its log in `home`.
fn run(program: &Path, home: &Path, line: &str) -> Child {
    let mut command = logged(program, home);
    command.args(line.split_whitespace()).spawn().unwrap()
}

/// Runs a command of an operator.
fn operate(program: &Path, servers: &[Server], line: &str) -> Output {
    let endpoints: Vec<String> = servers
        .iter()
        .map(|server| server.http.to_string())
        .collect();
    let mut command = Command::new(program);
    command.args(line.split_whitespace()).env_clear();
    command.args(["--endpoints", &endpoints.join(",")]);
    command.output().unwrap()
}

/// Replaces the program of the managers `which`, one at a time, as the handbook says.
fn replace(servers: &mut [Server], which: &[usize], program: &Path, operator: &Path) {
    let wait_until_may_stop = |servers: &[Server], at: usize| {
        let check = format!("cluster restart --check {}", servers[at].name);
        until(REJOIN_MAX, "the other managers have caught up", || {
            let checked = operate(operator, servers, &check);
            checked.status.success().then_some(())
        });
    };
    for &at in which {
        wait_until_may_stop(servers, at);
        servers[at].stop();
        program.clone_into(&mut servers[at].program);
        servers[at].start();
        wait_until_may_stop(servers, (at + 1) % servers.len());
        whole(servers);
        thread::sleep(CALM);
    }
}

/// All managers, the leader last.
fn leader_last(servers: &[Server]) -> Vec<usize> {
    let leader = leader(servers);
    let mut order: Vec<usize> = (0..servers.len()).collect();
    order.sort_by_key(|at| *at == leader);
    order
}

/// The highest feature level that the manager's program reads.
fn level_max(server: &Server) -> u32 {
    until(WAIT_TIMEOUT, "the manager knows its own program", || {
        let cluster = server.cluster()?;
        let own = cluster
            .members
            .iter()
            .find(|member| member.id == cluster.id)?;
        Some(own.release.as_ref()?.level_max)
    })
}

/// `old` must refuse data that `new` has written at the level `level`, and change nothing.
fn old_program_refuses(server: &mut Server, old: &Path, new: &Path, level: u32) {
    server.stop();
    old.clone_into(&mut server.program);
    server.start();
    let status = server.child.take().unwrap().wait().unwrap();
    assert!(!status.success(), "the old program runs at level {level}");
    let log = std::fs::read_to_string(server.home.join("log")).unwrap();
    let reason = format!("has feature level {level}");
    assert!(log.contains(&reason), "the log does not say why:\n{log}");
    new.clone_into(&mut server.program);
    server.start();
}

/// The whole procedure. Returns the level at the end.
fn upgrade(servers: &mut [Server], worker: &mut Worker, old: &Path, new: &Path) -> u32 {
    let before = level_max(&servers[0]);
    thread::sleep(CALM);

    // One manager runs the new version: the level must wait for the others.
    let order = leader_last(servers);
    replace(servers, &order[..1], new, new);
    let level = level_max(&servers[order[0]]);
    let checked = operate(new, servers, "cluster upgrade --dry-run");
    let text = String::from_utf8_lossy(&checked.stderr).into_owned();
    if level > before {
        let late = &servers[order[2]].name;
        assert!(text.contains(&format!("manager {late} (version")), "{text}");
    } else {
        assert!(checked.status.success(), "{text}");
    }
    replace(servers, &order[1..], new, new);
    worker.replace(new);

    // Back to the old version, and forward again.
    let order = leader_last(servers);
    worker.replace(old);
    replace(servers, &order, old, new);
    let order = leader_last(servers);
    replace(servers, &order, new, new);
    worker.replace(new);

    until(WAIT_TIMEOUT, "the level is raised", || {
        let raised = operate(new, servers, "cluster upgrade");
        raised.status.success().then_some(())
    });
    until(WAIT_TIMEOUT, "all managers have the new level", || {
        let levels = servers
            .iter()
            .map(|server| Some(server.cluster()?.feature_level));
        let mut levels = levels.collect::<Option<Vec<u32>>>()?.into_iter();
        levels.all(|reported| reported == level).then_some(())
    });
    let restarted = operate(new, servers, "cluster restart");
    let text = String::from_utf8_lossy(&restarted.stderr);
    assert!(restarted.status.success(), "{text}");
    whole(servers);
    if level > before {
        let follower = leader_last(servers)[0];
        old_program_refuses(&mut servers[follower], old, new, level);
        whole(servers);
    }
    thread::sleep(CALM);
    level
}

#[test]
fn upgrades_and_downgrades_lose_no_write_and_restart_no_task() {
    let (old, new) = (program("UPGRADE_FROM"), program("UPGRADE_TO"));
    let dir = tempfile::tempdir().unwrap();
    // Beside other tests, it leaves most of the processor to them.
    let (profile, pause, gap_max) = if old == new {
        ("edge", Duration::from_millis(50), BUSY_GAP_MAX)
    } else {
        ("lan", Duration::from_millis(3), GAP_MAX)
    };
    let mut servers = three_with_profile(dir.path(), profile);
    for server in &mut servers {
        old.clone_into(&mut server.program);
        server.start();
    }
    whole(&servers);
    let mut worker = Worker::start(dir.path(), &servers, &old);
    let spec = json!({ "name": "web", "replicas": TASKS, "command": ["sleep", "100000"] });
    let _: Value = ask(servers[0].http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let processes = worker.processes();

    let nodes: Vec<SocketAddr> = servers.iter().map(|server| server.http).collect();
    let (record, done) = (Mutex::new(Record::default()), AtomicBool::new(false));
    let level = thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (nodes, record, done) = (&nodes, &record, &done);
            scope.spawn(move || write(writer, pause, nodes, record, done));
        }
        let _stop = Stop(&done);
        let level = upgrade(&mut servers, &mut worker, &old, &new);
        wait_for_writes(&record, 500);
        level
    });
    let record = record.into_inner().unwrap();
    revisions_differ(&record);
    verify(&servers, &record);
    assert_eq!(worker.processes(), processes, "a task was restarted");
    let (acknowledged, gap) = (record.acknowledged.len(), record.gap);
    println!(
        "upgrade: up, down and up again to feature level {level}; {acknowledged} writes acknowledged, 0 lost, \
         no task restarted; longest time without an acknowledged write {} ms",
        gap.as_millis()
    );
    assert!(gap < gap_max, "writes paused for {gap:?}");
}
