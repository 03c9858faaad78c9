//! Published ports with real processes: requests under load while tasks are replaced, moved and
//! killed, and while no manager runs.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::disallowed_macros,
    clippy::unwrap_used,
    reason = "these tests run the program as the operating system does"
)]

mod common;

use common::{PROGRAM, Server, ask, free_ports, logged, signal, three, until, whole};
use serde_json::{Value, json};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Time that the service needs for each request.
const WORK: Duration = Duration::from_millis(20);

/// The program of the service: this test binary, which the workers start with `PORT`.
#[test]
fn task_server() {
    let Ok(port) = std::env::var("PORT") else {
        return; // An ordinary run of the tests.
    };
    thread::sleep(Duration::from_millis(200)); // It listens later than its process starts.
    let listener = TcpListener::bind(format!("0.0.0.0:{port}")).unwrap();
    for client in listener.incoming().flatten() {
        thread::spawn(move || drop(respond(client)));
    }
}

fn respond(mut client: TcpStream) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        request.extend(byte);
    }
    thread::sleep(WORK);
    let of = |name| std::env::var(name).unwrap_or_default();
    let body = json!({ "task": of("SEAWORTHY_TASK"), "look": of("LOOK") }).to_string();
    let length = body.len();
    write!(
        client,
        "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
}

/// A worker on its own loopback address. It is stopped with its tasks on drop.
struct Worker {
    child: Child,
    home: PathBuf,
    /// The published port there.
    published: SocketAddr,
}

impl Worker {
    fn start(dir: &Path, number: u8, servers: &[Server], token: &str, port: u16) -> Self {
        let (http, host) = (free_ports(1)[0], format!("127.0.0.{number}"));
        let join = servers.iter().map(|one| format!("http://{}", one.http));
        let join: Vec<String> = join.collect();
        let (name, home) = (format!("w{number}"), dir.join(format!("w{number}")));
        std::fs::create_dir(&home).unwrap();
        let mut command = logged(PROGRAM, &home);
        let join = join.join(",");
        let line = format!(
            "worker start --join {join} --token {token} --name {name} --listen {http} --publish-address {host} --cpu 2 --memory 1GiB --data-dir"
        );
        command.args(line.split_whitespace()).arg(home.join("data"));
        Worker {
            child: command.spawn().unwrap(),
            home,
            published: format!("{host}:{port}").parse().unwrap(),
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        signal(self.child.id(), "QUIT");
        drop(self.child.wait());
        if thread::panicking() {
            let log = std::fs::read_to_string(self.home.join("log")).unwrap_or_default();
            eprintln!("--- log of the worker:\n{log}");
        }
    }
}

/// Requests without pause from several clients.
struct Load {
    stop: Arc<AtomicBool>,
    /// Successful requests.
    good: Arc<AtomicU64>,
    /// Requests that failed once, and those that failed again.
    failed: [Arc<AtomicU64>; 2],
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(workers: &[&Worker]) -> Self {
        let mut load = Load {
            stop: Arc::default(),
            good: Arc::default(),
            failed: Default::default(),
            clients: Vec::new(),
        };
        for worker in workers.iter().cycle().take(4) {
            let to = worker.published;
            let (stop, good, failed) = (load.stop.clone(), load.good.clone(), load.failed.clone());
            load.clients.push(thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    if get(to).is_ok() {
                        good.fetch_add(1, Ordering::Relaxed);
                        continue;
                    }
                    failed[0].fetch_add(1, Ordering::Relaxed);
                    let again = u64::from(get(to).is_err());
                    failed[1].fetch_add(again, Ordering::Relaxed);
                }
            }));
        }
        load
    }

    /// Stops the clients. Returns the numbers of requests that failed once, and that failed again.
    fn end(self) -> [u64; 2] {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.join().unwrap();
        }
        let good = self.good.load(Ordering::Relaxed);
        assert!(good > 20, "only {good} requests");
        self.failed.map(|count| count.load(Ordering::Relaxed))
    }
}

/// One request on a new connection, with more patience than [`ask`]: the machine may be busy.
fn get(to: SocketAddr) -> io::Result<Value> {
    let mut stream = TcpStream::connect(to)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(serde_json::from_str(body)?)
}

/// Waits until the service has converged with `count` tasks on `node`.
fn wait_for(http: SocketAddr, count: usize, node: &str) {
    until(WAIT_TIMEOUT, &format!("{count} tasks on {node}"), || {
        let web: Value = ask(http, "GET", "/v1/services/web", "").ok()?;
        let tasks: Value = ask(http, "GET", "/v1/services/web/tasks", "").ok()?;
        let tasks = tasks["tasks"].as_array()?;
        let on = |task: &&Value| task["node"] == node && task["state"] == "running";
        let is_there = tasks.iter().filter(on).count() == count;
        (web["converged"] == true && is_there).then_some(())
    });
}

#[test]
fn a_published_port_answers_everywhere_whatever_happens_to_its_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[0].http;
    let token: Value = ask(http, "POST", "/v1/tokens", "{}").unwrap();
    let token = token["token"].as_str().unwrap();
    let port = free_ports(1)[0].port();
    let w1 = Worker::start(dir.path(), 1, &servers, token, port);
    let w2 = Worker::start(dir.path(), 2, &servers, token, port);
    until(WAIT_TIMEOUT, "two workers", || {
        let nodes: Value = ask(http, "GET", "/v1/nodes", "").ok()?;
        let ready = nodes.to_string().matches("\"ready\"").count();
        (ready >= 2).then_some(())
    });

    let program = std::env::current_exe().unwrap();
    let mut spec = json!({
        "name": "web",
        "replicas": 3,
        "command": [program, "--exact", "task_server", "--nocapture"],
        "ports": [{ "host": port, "target": 80 }],
        "health": { "check": { "http": { "port": 80, "path": "/" } }, "interval_ms": 500 },
        "restart": { "delay_ms": 100 },
        "update": { "monitor_ms": 100 },
        // The program ignores this signal: it completes its requests until it is killed.
        "stop_signal": "SIGWINCH",
        "stop_grace_ms": 3_000,
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let other = json!({ "name": "other", "command": ["a"], "ports": [{ "host": port }] });
    let refused = ask::<Value>(http, "POST", "/v1/services", &other.to_string());
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("is used by service web"), "{refused}");
    until(WAIT_TIMEOUT, "three running tasks", || {
        let web: Value = ask(http, "GET", "/v1/services/web", "").ok()?;
        (web["converged"] == true && web["running_tasks"] == 3).then_some(())
    });
    for worker in [&w1, &w2] {
        until(WAIT_TIMEOUT, "a response", || get(worker.published).ok());
    }

    // Nobody notices a rolling update.
    let load = Load::start(&[&w1, &w2]);
    spec["env"] = json!({ "LOOK": "new" });
    let _: Value = ask(http, "PUT", "/v1/services/web", &spec.to_string()).unwrap();
    until(WAIT_TIMEOUT, "only new tasks", || {
        let web: Value = ask(http, "GET", "/v1/services/web", "").ok()?;
        (web["converged"] == true).then_some(())
    });
    assert_eq!(get(w1.published).unwrap()["look"], "new");
    assert_eq!(load.end(), [0, 0], "failed during the update");

    // Nobody notices a drain. The drained worker still answers.
    let load = Load::start(&[&w1, &w2]);
    let _: Value = ask(http, "POST", "/v1/nodes/w2/drain", "").unwrap();
    wait_for(http, 3, "w1");
    thread::sleep(Duration::from_secs(2)); // The old tasks end after the new ones run.
    assert!(get(w2.published).is_ok());
    assert_eq!(load.end(), [0, 0], "failed during the drain");

    // A killed task costs nothing that a retry does not hide, also without managers.
    servers.iter_mut().for_each(Server::kill);
    let load = Load::start(&[&w1, &w2]);
    for _ in 0..3 {
        let victim = get(w2.published).unwrap()["task"].to_string();
        let victim = victim.trim_matches('"');
        signal(pid_of(victim), "KILL");
        thread::sleep(Duration::from_millis(700));
    }
    let [once, twice] = load.end();
    assert_eq!(twice, 0, "{once} failed once");
}

/// The process of a task.
fn pid_of(task: &str) -> u32 {
    let wanted = format!("SEAWORTHY_TASK={task}");
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let mut found = processes.filter_map(|one| {
        let pid: u32 = one.file_name().to_str()?.parse().ok()?;
        let variables = std::fs::read(one.path().join("environ")).ok()?;
        let mut variables = variables.split(|byte| *byte == 0);
        variables.any(|one| one == wanted.as_bytes()).then_some(pid)
    });
    found.next().expect("the task runs")
}
