//! Workers as real processes: they join a real cluster and run real tasks, which survive when the
//! worker is killed.

use crate::common::{PROGRAM, Server, ask, free_ports, kill_tasks, logged, three, until, whole};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a worker may run tasks with a lease without contact to managers.
const LEASE: Duration = Duration::from_secs(30);

/// The command `line`, with its log in `home`.
fn program(home: &Path, line: &str) -> Command {
    let mut command = logged(PROGRAM, home);
    command.args(line.split_whitespace());
    command
}

/// A worker's process. It is killed on drop, together with its tasks.
struct Worker {
    http: SocketAddr,
    line: String,
    home: std::path::PathBuf,
    child: Child,
}

impl Worker {
    fn start(home: &Path, servers: &[Server], token: &str) -> Self {
        let http = free_ports(1)[0];
        let join: Vec<String> = servers
            .iter()
            .map(|server| format!("http://{}", server.http))
            .collect();
        let (join, data) = (join.join(","), home.join("worker").display().to_string());
        let line = format!(
            "worker start --join {join} --token {token} --name w1 --data-dir {data} --listen {http} --cpu 2 --memory 1GiB"
        );
        let child = program(home, &line).spawn().unwrap();
        Worker {
            http,
            line,
            home: home.to_owned(),
            child,
        }
    }

    /// Kills the worker with SIGKILL and starts a new one.
    fn kill_and_start(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.child = program(&self.home, &self.line).spawn().unwrap();
    }

    /// The worker's tasks, as its API lists them.
    fn tasks(&self) -> Option<Vec<Value>> {
        let answer: Value = ask(self.http, "GET", "/v1/tasks", "").ok()?;
        answer["tasks"].as_array().cloned()
    }

    /// The processes of its tasks; none until `count` tasks run.
    fn running(&self, count: usize) -> Option<Vec<String>> {
        let tasks = self.tasks()?;
        let runs = |task: &Value| {
            let process = task["process"].as_str()?;
            (task["state"] == "running").then(|| process.to_owned())
        };
        let running: Vec<String> = tasks.iter().filter_map(runs).collect();
        (running.len() == count).then_some(running)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        kill_tasks(&self.home);
        if thread::panicking() {
            let log = std::fs::read_to_string(self.home.join("log")).unwrap_or_default();
            eprintln!("--- log of the worker:\n{log}");
        }
    }
}

/// Sends a signal to the process of a task.
fn signal(process: &str, name: &str) {
    let pid = process.split('.').next().unwrap();
    let mut kill = Command::new("kill");
    drop(kill.args([&format!("-{name}"), pid]).status()); // It may have ended.
}

fn is_alive(process: &str) -> bool {
    let pid = process.split('.').next().unwrap();
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

/// Sends a signal to a program.
fn signal_program(child: &Child, name: &str) {
    signal(&child.id().to_string(), name);
}

/// Starts three servers and a worker that joins them.
fn joined(dir: &Path) -> (Vec<Server>, Worker) {
    let mut servers = three(dir);
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let token: Value = ask(servers[0].http, "POST", "/v1/tokens", "{}").unwrap();
    let worker = Worker::start(dir, &servers, token["token"].as_str().unwrap());
    (servers, worker)
}

#[test]
fn leased_task_is_killed_when_its_worker_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, worker) = joined(dir.path());
    let http = servers[0].http;
    let spec = json!({
        "name": "db",
        "command": ["sh", "-c", "trap '' TERM; while :; do sleep 1; done"],
        "lease": true,
        "restart": { "delay_ms": 100 },
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let first = until(WAIT_TIMEOUT, "the task", || worker.running(1));

    signal_program(&worker.child, "STOP");
    let stopped = Instant::now();
    // Its lease lasts 30 s and was granted earlier.
    while is_alive(&first[0]) {
        let elapsed = stopped.elapsed();
        assert!(
            elapsed < LEASE,
            "it runs longer than its lease: {elapsed:?}"
        );
        thread::sleep(Duration::from_millis(20));
    }
    let least = Duration::from_secs(25);
    assert!(stopped.elapsed() > least, "it was killed too early");

    signal_program(&worker.child, "CONT");
    let next = until(WAIT_TIMEOUT, "the task again", || worker.running(1));
    assert!(next != first && is_alive(&next[0]));
    signal(&next[0], "KILL");
}

#[test]
fn tasks_survive_their_worker_and_restart_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, mut worker) = joined(dir.path());
    let http = servers[0].http;
    let spec = json!({
        "name": "web",
        "replicas": 2,
        "command": ["sleep", "1000"],
        "restart": { "delay_ms": 100 },
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let first = until(WAIT_TIMEOUT, "two tasks", || worker.running(2));

    worker.kill_and_start();
    let again = until(WAIT_TIMEOUT, "the same two tasks", || worker.running(2));
    assert_eq!(first, again, "a healthy task is not restarted");
    assert!(again.iter().all(|process| is_alive(process)));

    let unproven = ask::<Value>(worker.http, "POST", "/v1/restart", "").unwrap_err();
    assert!(unproven.to_string().contains("only managers"), "{unproven}");
    let open_files = |process: &String| {
        let pid = process.split('.').next().unwrap();
        let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
        let mut lines = limits.lines().map(str::to_owned);
        lines.find(|line| line.contains("open files")).unwrap()
    };
    let limit = open_files(&first[0]);
    let restart = format!("cluster restart w1 --endpoints {http}");
    assert!(program(dir.path(), &restart).status().unwrap().success());
    let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
    assert_eq!(log.matches("worker started").count(), 3);
    assert_eq!(worker.running(2), Some(again));

    signal(&first[0], "KILL");
    let next = until(WAIT_TIMEOUT, "another process", || {
        worker.running(2).filter(|now| now[0] != first[0])
    });
    assert_eq!(next[1], first[1]);
    assert_eq!(open_files(&next[0]), limit);

    let _: Value = ask(http, "DELETE", "/v1/services/web", "").unwrap();
    until(WAIT_TIMEOUT, "no task", || {
        worker.tasks()?.is_empty().then_some(())
    });
    assert!(!next.iter().any(|process| is_alive(process)));
}

#[test]
fn database_survives_its_managers_and_its_worker() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, mut worker) = joined(dir.path());
    let spec = json!({
        "name": "db",
        "command": ["sleep", "1000"],
        "volumes": [{ "volume": "data", "target": "/data" }],
        "restart": { "delay_ms": 100 },
    });
    let _: Value = ask(servers[0].http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let first = until(WAIT_TIMEOUT, "the task", || worker.running(1));

    drop(servers);
    worker.kill_and_start();
    let again = until(WAIT_TIMEOUT, "the same task", || worker.running(1));
    assert!(again == first && is_alive(&first[0]));

    signal(&first[0], "KILL");
    until(WAIT_TIMEOUT, "a restart without managers", || {
        worker.running(1).filter(|now| *now != first)
    });
}

#[test]
fn quit_cancels_a_restart_and_stops_all_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let (servers, mut worker) = joined(dir.path());
    let (http, shown) = (servers[0].http, dir.path().display());
    // The leased task only notes TERM, and ends with the file `up`.
    let script = format!(
        "trap 'touch {shown}/term' TERM; touch {shown}/up; while [ -e {shown}/up ]; do sleep 0.1; done"
    );
    for spec in [
        json!({ "name": "db", "command": ["sh", "-c", script], "lease": true }),
        json!({ "name": "web", "command": ["sleep", "1000"] }),
    ] {
        let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    }
    let up = dir.path().join("up");
    let tasks = until(WAIT_TIMEOUT, "two tasks", || {
        worker.running(2).filter(|_| up.exists())
    });
    let _: Value = ask(http, "POST", "/v1/nodes/w1/restart", "").unwrap();
    let term = dir.path().join("term");
    until(WAIT_TIMEOUT, "the signal for db", || {
        term.exists().then_some(())
    });
    signal_program(&worker.child, "QUIT");
    until(WAIT_TIMEOUT, "the end of web", || {
        (!is_alive(&tasks[1])).then_some(())
    });
    std::fs::remove_file(up).unwrap();
    let status = until(WAIT_TIMEOUT, "the end", || worker.child.try_wait().unwrap());
    assert!(status.success(), "{status}");
}

/// Whether a file below `dir` contains `needle`. Uses grep, because logs are long and tests are not
/// optimized.
fn holds(dir: &Path, needle: &[u8]) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["-rasqF", "-e", std::str::from_utf8(needle).unwrap()]);
    grep.arg(dir).status().unwrap().success()
}

#[test]
fn task_reads_its_secret_and_no_disk_contains_it() {
    const VALUE: &[u8] = b"no disk shall ever have this 7351";
    const NEXT: &[u8] = b"nor shall it ever have this 90125";
    let dir = tempfile::tempdir().unwrap();
    let (mut servers, mut worker) = joined(dir.path());
    let http = servers[0].http;
    // The task prints the length, the first three characters and the mode of the file, but not the
    // value.
    let script = "wc -c < $SEAWORTHY_SECRETS/pass; cut -c 1-3 $SEAWORTHY_SECRETS/pass; \
                  stat -c %a $SEAWORTHY_SECRETS/pass; exec sleep 1000";
    let mut spec = json!({
        "name": "web",
        "replicas": 2,
        "command": ["sh", "-c", script],
        "secrets": [{ "secret": "db", "target": "pass" }],
        "restart": { "delay_ms": 100 },
        "update": { "monitor_ms": 100, "order": "stop-first", "unavailable_max": 2 },
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let waits = || -> Option<String> {
        let answer: Value = ask(http, "GET", "/v1/services/web/explain", "").ok()?;
        Some(answer.to_string()).filter(|text| text.contains("there is no secret db"))
    };
    until(WAIT_TIMEOUT, "a reason why it waits", waits);
    let body = |value: &[u8]| json!({ "name": "db", "value": base64(value) }).to_string();
    let made: Value = ask(http, "POST", "/v1/secrets", &body(VALUE)).unwrap();
    assert_eq!(made["version"], 1, "{made}");
    let first = until(WAIT_TIMEOUT, "two tasks", || worker.running(2));
    let output_of = |task: u64| {
        let log = dir.path().join(format!("worker/tasks/{task}/stdout.log"));
        std::fs::read_to_string(log).ok()
    };
    let expected = |value: &[u8], times: usize| {
        let word = std::str::from_utf8(&value[..3]).unwrap();
        format!("{}\n{word}\n400\n", value.len()).repeat(times)
    };
    until(WAIT_TIMEOUT, "its output", || {
        output_of(1).filter(|text| *text == expected(VALUE, 1))
    });

    // All managers are killed, and the worker is restarted: its own data is enough.
    servers.iter_mut().for_each(Server::kill);
    worker.kill_and_start();
    let again = until(WAIT_TIMEOUT, "the same two tasks", || worker.running(2));
    assert_eq!(first, again);
    signal(&first[0], "KILL");
    until(WAIT_TIMEOUT, "another attempt", || {
        output_of(1).filter(|text| *text == expected(VALUE, 2))
    });
    assert!(
        holds(dir.path(), b"wc -c < $SEAWORTHY_SECRETS"),
        "the search finds other texts"
    );
    assert!(!holds(dir.path(), VALUE));
    assert!(!holds(dir.path(), base64(VALUE).as_bytes()));

    // The new value goes to another manager than the first value.
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[1].http;
    let put = json!({ "value": base64(NEXT) }).to_string();
    let put: Value = ask(http, "PUT", "/v1/secrets/db", &put).unwrap();
    assert_eq!(put["version"], 2, "{put}");
    spec["env"] = json!({ "ROTATED": "2" });
    let _: Value = ask(http, "PUT", "/v1/services/web", &spec.to_string()).unwrap();
    until(WAIT_TIMEOUT, "the new value", || {
        output_of(3).filter(|text| *text == expected(NEXT, 1))
    });
    let _: Value = ask(http, "DELETE", "/v1/services/web", "").unwrap();
    until(WAIT_TIMEOUT, "no task", || {
        worker.tasks()?.is_empty().then_some(())
    });
    let shm = std::fs::read_dir("/dev/shm").unwrap().flatten();
    let mut ours = shm.filter(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with("seaworthy-")
    });
    let holds_value =
        |entry: std::fs::DirEntry| holds(&entry.path(), VALUE) || holds(&entry.path(), NEXT);
    assert!(!ours.any(holds_value), "files are removed with their tasks");
    assert!(!holds(dir.path(), NEXT) && !holds(dir.path(), VALUE));
}

/// Base64 of `bytes`, as the API expects it.
fn base64(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for part in bytes.chunks(3) {
        let all = part
            .iter()
            .fold(0_usize, |all, byte| all << 8 | usize::from(*byte));
        let all = all << (8 * (3 - part.len()));
        for place in 0..4 {
            let letter = LETTERS[all >> (18 - 6 * place) & 63];
            text.push(if place <= part.len() {
                char::from(letter)
            } else {
                '='
            });
        }
    }
    text
}
