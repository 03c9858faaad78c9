//! Published ports with real processes: requests under load while tasks are replaced, moved and
//! killed, while no manager runs, and while worker and proxy are killed and upgraded.

mod ramp;

use crate::common::{PROGRAM, Server, ask, free_ports, logged, signal, three, until, whole};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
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
    if request.starts_with(b"ECHO") {
        return io::copy(&mut client.try_clone()?, &mut client).map(drop);
    }
    thread::sleep(WORK);
    let of = |name| std::env::var(name).unwrap_or_default();
    let (pid, task) = (std::process::id(), of("SEAWORTHY_TASK"));
    let body = json!({ "pid": pid, "task": task, "look": of("LOOK") }).to_string();
    let length = body.len();
    let is_broken = of("LOOK") == "bad" && request.starts_with(b"GET /work");
    let status = if is_broken { 500 } else { 200 };
    write!(
        client,
        "HTTP/1.1 {status} OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    )
}

/// A worker on its own loopback address. It is stopped with its tasks on drop.
struct Worker {
    child: Child,
    home: PathBuf,
    /// Arguments of the program, without the data directory.
    line: String,
    http: SocketAddr,
    /// The published port there.
    published: SocketAddr,
}

impl Worker {
    fn start(dir: &Path, number: u8, servers: &[Server], token: &str, port: u16) -> Self {
        let (http, host) = (free_ports(1)[0], format!("127.0.0.{number}"));
        let join = servers
            .iter()
            .map(|server| format!("http://{}", server.http));
        let join: Vec<String> = join.collect();
        let (name, home) = (format!("w{number}"), dir.join(format!("w{number}")));
        std::fs::create_dir(&home).unwrap();
        let (join, ports) = (join.join(","), test_ports::task_ports());
        let line = format!(
            "worker start --join {join} --token {token} --name {name} --listen {http} --publish-address {host} --task-ports {ports} --cpu 2 --memory 1GiB --data-dir"
        );
        Worker {
            child: run(Path::new(PROGRAM), &home, &line),
            home,
            line,
            http,
            published: format!("{host}:{port}").parse().unwrap(),
        }
    }

    /// Signals the worker, and waits for its end.
    fn stop(&mut self, name: &str) {
        if self.child.try_wait().unwrap().is_none() {
            signal(self.child.id(), name);
            self.child.wait().unwrap();
        }
    }

    /// Starts the stopped worker, and waits until it is registered.
    fn restart(&mut self) {
        self.child = run(Path::new(PROGRAM), &self.home, &self.line);
        until(WAIT_TIMEOUT, "a healthy worker", || {
            let health: Value = ask(self.http, "GET", "/health", "").ok()?;
            (health["status"] == "healthy").then_some(())
        });
    }

    /// Waits until it has `count` proxy processes, and returns them.
    fn proxies(&self, count: usize) -> Vec<u32> {
        let wanted = format!("run-proxy\0{}/data\0", self.home.display());
        until(WAIT_TIMEOUT, &format!("{count} proxies"), || {
            let found = processes("cmdline", &wanted);
            (found.len() == count).then_some(found)
        })
    }

    /// The calls to the only service, as its proxy has counted them.
    fn calls(&self) -> u64 {
        until(WAIT_TIMEOUT, "the counts of the proxy", || {
            let traffic: Value = ask(self.http, "GET", "/v1/traffic", "").ok()?;
            traffic["services"][0]["callers"][0]["calls"].as_u64()
        })
    }
}

fn run(program: &Path, home: &Path, line: &str) -> Child {
    let mut command = logged(program, home);
    command.args(line.split_whitespace()).arg(home.join("data"));
    command.spawn().unwrap()
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop("QUIT");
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

    /// Waits until each client could make some more requests.
    fn go_on(&self) {
        let before = self.good.load(Ordering::Relaxed);
        until(WAIT_TIMEOUT, "more requests", || {
            (self.good.load(Ordering::Relaxed) > before + 20).then_some(())
        });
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
        "command": [program, "--exact", "traffic::task_server", "--nocapture"],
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
        // Not by the id of the task: the clusters of other tests have the same ids.
        let victim = get(w2.published).unwrap()["pid"].as_u64().unwrap();
        signal(victim.try_into().unwrap(), "KILL");
        thread::sleep(Duration::from_millis(700));
    }
    let [once, twice] = load.end();
    assert_eq!(twice, 0, "{once} failed once");
}

#[test]
fn without_managers_workers_tell_each_other_what_is_down_and_what_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[0].http;
    let token: Value = ask(http, "POST", "/v1/tokens", "{}").unwrap();
    let (token, port) = (token["token"].as_str().unwrap(), free_ports(1)[0].port());
    let [_w1, w2] = [1, 2].map(|number| Worker::start(dir.path(), number, &servers, token, port));
    // A sick task is restarted, and responds again. Only its worker knows that it is not healthy.
    let check = format!("test ! -e {}/sick-$SEAWORTHY_TASK", dir.path().display());
    let spec = json!({
        "name": "web",
        "replicas": 2,
        "command": [std::env::current_exe().unwrap(), "--exact", "traffic::task_server", "--nocapture"],
        "placement": { "constraints": ["node.name == w1"] },
        "ports": [{ "host": port, "target": 80 }],
        "health": { "check": { "exec": { "command": ["sh", "-c", check] } }, "interval_ms": 200,
            "timeout_ms": 60_000, "retries": 1, "start_period_ms": 600_000 },
        "restart": { "delay_ms": 100 },
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let responder = || Some(get(w2.published).ok()?["task"].as_str()?.to_owned());
    let sick = until(WAIT_TIMEOUT, "a response", responder);
    let other = until(WAIT_TIMEOUT, "a response of the other task", || {
        responder().filter(|task| *task != sick)
    });

    servers.iter_mut().for_each(Server::kill);
    let file = dir.path().join(format!("sick-{sick}"));
    std::fs::write(&file, "").unwrap();
    until(WAIT_TIMEOUT, "one task behind the other worker", || {
        let traffic: Value = ask(w2.http, "GET", "/v1/traffic", "").ok()?;
        let tasks = traffic["services"][0]["tasks"].as_array()?.iter();
        (tasks.filter(|task| task["reachable"] != "draining").count() == 1).then_some(())
    });
    assert_eq!(until(WAIT_TIMEOUT, "a response", responder), other);
    std::fs::remove_file(file).unwrap();
    until(WAIT_TIMEOUT, "a response of the task that is back", || {
        responder().filter(|task| *task == sick)
    });
}

#[test]
fn the_proxy_outlives_its_worker_and_is_replaced_without_a_failed_call() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[0].http;
    let token: Value = ask(http, "POST", "/v1/tokens", "{}").unwrap();
    let (token, ports) = (token["token"].as_str().unwrap(), free_ports(2));
    let start = |number| Worker::start(dir.path(), number, &servers, token, ports[0].port());
    let [mut w1, mut w2, w3] = [1, 2, 3].map(start);
    let spec = json!({
        "name": "web",
        "command": [std::env::current_exe().unwrap(), "--exact", "traffic::task_server", "--nocapture"],
        "placement": { "constraints": ["node.name == w1"] },
        "ports": [{ "host": ports[0].port(), "target": 80 }],
        "routes": [{ "host": "web", "port": ports[1].port(), "target": 80 }],
        "health": { "check": { "http": { "port": 80, "path": "/" } }, "interval_ms": 500 },
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    for worker in [&w1, &w2, &w3] {
        until(WAIT_TIMEOUT, "a response", || get(worker.published).ok());
    }
    // A restarted worker begins with the services on its disk, which it saves once a second.
    until(WAIT_TIMEOUT, "the service on the worker's disk", || {
        let saved = std::fs::read_to_string(w1.home.join("data/endpoints.json")).ok()?;
        saved.contains("\"web\"").then_some(())
    });
    let (first, load) = (w1.proxies(1), Load::start(&[&w1]));
    let mut held = hold(w1.published);
    let socket = std::fs::metadata(w1.home.join("data/proxy.sock")).unwrap();
    assert_eq!(socket.permissions().mode() & 0o077, 0);

    // The next worker takes the proxy over, with its counts.
    load.go_on();
    let calls = w1.calls();
    w1.stop("KILL");
    load.go_on();
    w1.restart();
    load.go_on();
    assert_eq!(w1.proxies(1), first);
    assert!(w1.calls() > calls + 40);
    echo(&mut held);

    // Another program starts its own proxy. The old one ends with its last connection.
    let next = dir.path().join("next");
    let copied = Command::new("cp").arg(PROGRAM).arg(&next).status();
    assert!(copied.unwrap().success());
    w1.stop("TERM");
    let mut kept = TcpStream::connect(ports[1]).unwrap();
    assert!(!is_last_request(&mut kept));
    w1.child = run(&next, &w1.home, &w1.line);
    until(WAIT_TIMEOUT, "the end of a route's connection", || {
        is_last_request(&mut kept).then_some(())
    });
    load.go_on();
    echo(&mut held);
    w1.proxies(2);
    drop(held);
    let second = w1.proxies(1);
    assert_ne!(second, first);
    load.go_on();
    assert_eq!(load.end(), [0, 0]);

    // The worker restarts a proxy that dies. Meanwhile clients wait, and are not refused.
    signal(w1.child.id(), "STOP");
    signal(second[0], "KILL");
    w1.proxies(0);
    let waiting = TcpStream::connect(w1.published);
    signal(w1.child.id(), "CONT");
    let mut held = waiting.unwrap();
    held.write_all(b"ECHO\r\n\r\n").unwrap();
    echo(&mut held);

    // No proxy stays: not of a deleted directory, a removed worker, or one that stops its tasks.
    w2.stop("KILL");
    assert!(get(w2.published).is_ok());
    std::fs::remove_dir_all(w2.home.join("data")).unwrap();
    w2.proxies(0);
    let _: Value = ask(http, "DELETE", "/v1/nodes/w3", "").unwrap();
    w3.proxies(0);
    w1.stop("QUIT");
    assert!(TcpStream::connect(w1.published).is_err());
    w1.proxies(0);
}

#[test]
fn an_ipv4_publish_address_closes_the_ipv6_sockets_of_the_running_proxy() {
    if TcpListener::bind("[::1]:0").is_err() {
        return test_skip::unsupported("needs IPv6");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[0].http;
    let token: Value = ask(http, "POST", "/v1/tokens", "{}").unwrap();
    let (token, port) = (token["token"].as_str().unwrap(), free_ports(1)[0].port());
    let mut worker = Worker::start(dir.path(), 1, &servers, token, port);
    // A worker that listens on loopback publishes only there.
    let open = format!("--advertise {} --listen 0.0.0.0", worker.http);
    let line = worker.line.replace("--listen 127.0.0.1", &open);
    let mut restart_with = |flag: &str| {
        worker.stop("KILL");
        worker.line = line.replace("--publish-address 127.0.0.1", flag);
        worker.restart();
    };
    let wait_for_ports = |has_ipv6: bool| {
        until(WAIT_TIMEOUT, &format!("IPv6: {has_ipv6}"), || {
            let is_open = |host| TcpStream::connect((host, port)).is_ok();
            (is_open("::1") == has_ipv6 && is_open("127.0.0.1")).then_some(())
        });
    };
    restart_with("");
    let ports = json!([{ "host": port, "target": 80 }]);
    let spec = json!({ "name": "web", "command": ["sleep", "600"], "ports": ports });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    wait_for_ports(true);
    restart_with("--publish-address 0.0.0.0");
    wait_for_ports(false);
}

/// N-F2, U-12.
#[test]
fn a_reset_makes_an_open_breaker_half_open() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[0].http;
    let token: Value = ask(http, "POST", "/v1/tokens", "{}").unwrap();
    let (token, port) = (token["token"].as_str().unwrap(), free_ports(1)[0].port());
    let worker = Worker::start(dir.path(), 1, &servers, token, port);
    let spec = json!({
        "name": "web",
        "command": ["sleep", "600"], // It refuses all connections.
        "ports": [{ "host": port, "target": 80 }],
        "traffic": { "breaker": { "failures": 1, "open_ms": 600_000 } },
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let is = |state: &str| {
        let traffic: Value = ask(worker.http, "GET", "/v1/traffic", "").ok()?;
        (traffic["services"][0]["tasks"][0]["reachable"] == state).then_some(())
    };
    for which in ["web", "--all"] {
        until(WAIT_TIMEOUT, "an open breaker", || {
            get(worker.published).ok();
            is("no")
        });
        let reset = format!("{PROGRAM} --endpoints {http} service traffic reset {which}");
        until(WAIT_TIMEOUT, &reset, || {
            shell(dir.path(), &reset).0.then_some(())
        });
        until(WAIT_TIMEOUT, "a half-open breaker", || is("probing"));
    }
}

#[test]
fn etcdctl_reaches_an_etcd_task_through_routes() {
    if !shell(
        Path::new("/"),
        "command -v etcd; command -v etcdctl; command -v openssl",
    )
    .0
    {
        return test_skip::skip("needs etcd, etcdctl and openssl");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let http = servers[0].http;
    let token: Value = ask(http, "POST", "/v1/tokens", "{}").unwrap();
    let ports: Vec<u16> = free_ports(3).iter().map(SocketAddr::port).collect();
    let [plain, tls, peer] = ports[..] else {
        panic!("three ports")
    };
    let token = token["token"].as_str().unwrap();
    let mut worker = Worker::start(dir.path(), 1, &servers, token, plain);
    let run = |script: &str| {
        let (is_good, output) = shell(dir.path(), script);
        assert!(is_good, "{script}: {output}");
        output
    };
    run(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd -addext subjectAltName=DNS:localhost -keyout key -out cert
        cat cert key | {PROGRAM} --endpoints {http} secret create pem --from-stdin"
    ));
    let url = "http://127.0.0.1:$PORT";
    let spec = json!({
        "name": "etcd",
        "command": ["sh", "-c", format!(
            "exec etcd --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls http://127.0.0.1:{peer}"
        )],
        "routes": [
            { "host": "*", "path": "/etcdserverpb.KV", "port": plain, "target": 2379 },
            { "host": "localhost", "port": tls, "target": 2379, "certificate": "pem" },
        ],
    });
    let _: Value = ask(http, "POST", "/v1/services", &spec.to_string()).unwrap();
    let plain = format!("etcdctl --command-timeout 30s --endpoints 127.0.0.1:{plain}");
    let tls =
        format!("etcdctl --command-timeout 30s --cacert cert --endpoints https://localhost:{tls}");
    until(WAIT_TIMEOUT, "a response of etcd", || {
        shell(dir.path(), &format!("{plain} put a one"))
            .0
            .then_some(())
    });
    assert_eq!(run(&format!("{tls} get a")), "a\none\n");
    // An error of etcd, and a method without a route.
    for (command, error) in [
        ("get a --rev 99", "future"),
        ("lease list", "Unimplemented"),
    ] {
        let (is_good, output) = shell(dir.path(), &format!("{plain} {command}"));
        assert!(!is_good && output.contains(error), "{output}");
    }

    // A watch is a stream in both directions. It outlives the worker.
    let mut watch = Command::new("timeout");
    watch.arg("90").args(tls.split(' ')).current_dir(dir.path());
    watch.args(["watch", "a", "--rev", "1"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert!(events.any(|line| line.unwrap() == "one"));
    worker.stop("KILL");
    let (is_written, _) = shell(dir.path(), &format!("{plain} put a two"));
    let is_seen = is_written && events.any(|line| line.unwrap() == "two");
    worker.restart();
    signal(watch.id(), "TERM");
    watch.wait().unwrap();
    assert!(is_seen);
    run("! grep -rF -e \"$(sed -n 3p key)\" w1");
}

/// Runs a script in `dir`. Returns whether it succeeded, and its output.
fn shell(dir: &Path, script: &str) -> (bool, String) {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("exec 2>&1; {script}")]);
    let output = command.current_dir(dir).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

/// Opens a connection to a task that stays open.
fn hold(to: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.write_all(b"ECHO\r\n\r\n").unwrap();
    echo(&mut stream);
    stream
}

fn echo(stream: &mut TcpStream) {
    let mut answer = [0; 4];
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(b"ping").unwrap();
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"ping");
}

/// Sends a request to a route. Returns whether the response announces the end of the connection.
fn is_last_request(stream: &mut TcpStream) -> bool {
    let request = b"GET / HTTP/1.1\r\nhost: web\r\n\r\n";
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(request).unwrap();
    let (mut answer, mut byte) = (String::new(), [0]);
    while !answer.ends_with('}') {
        let read = stream.read_exact(&mut byte);
        assert!(read.is_ok(), "{read:?} after {answer:?}");
        answer.push(byte[0].into());
    }
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    answer.to_lowercase().contains("connection: close")
}

/// The processes that have `wanted` in this file of `/proc`.
fn processes(file: &str, wanted: &str) -> Vec<u32> {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    let found = all.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let text = std::fs::read(entry.path().join(file)).ok()?;
        String::from_utf8_lossy(&text)
            .contains(wanted)
            .then_some(pid)
    });
    found.collect()
}
