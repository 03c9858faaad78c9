//! Authentication with real processes: a cluster that requires it from the beginning, one that
//! moves to it while a task runs, and one that is restored while tasks run.

use crate::common::{PROGRAM, Server, ask, free_ports, logged, three, until, whole};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The command line of an operator.
struct Operator {
    endpoints: String,
    /// Variables with credentials.
    variables: Vec<(&'static str, String)>,
}

impl Operator {
    fn new(servers: &[Server]) -> Self {
        let urls = servers
            .iter()
            .map(|server| format!("http://{}", server.http));
        Operator {
            endpoints: urls.collect::<Vec<_>>().join(","),
            variables: Vec::new(),
        }
    }

    /// Runs a command; returns its JSON, or the error.
    fn run(&self, line: &str) -> Result<Value, String> {
        let output = self.command(line).output().unwrap();
        if output.status.success() {
            Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
        command
            .args(line.split_whitespace())
            .env_clear()
            .env("SEAWORTHY_ENDPOINTS", &self.endpoints)
            .env("SEAWORTHY_OUTPUT", "json")
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null());
        command
    }

    /// An operator of the same cluster with only this variable.
    fn with(&self, name: &'static str, value: &str) -> Operator {
        Operator {
            endpoints: self.endpoints.clone(),
            variables: vec![(name, value.to_owned())],
        }
    }

    /// Repeats a command until it succeeds.
    fn eventually(&self, line: &str) -> Value {
        let mut last = String::new();
        until(WAIT_TIMEOUT, line, || match self.run(line) {
            Ok(answer) => Some(answer),
            Err(error) => {
                if error != last {
                    eprintln!("{line}: {error}");
                }
                last = error;
                None
            }
        })
    }

    /// Repeats a creation until the object exists: an attempt that times out may have succeeded.
    fn create(&self, line: &str) {
        until(WAIT_TIMEOUT, line, || match self.run(line) {
            Ok(_) => Some(()),
            Err(error) => error.contains("already exists").then_some(()),
        });
    }

    /// Where workers of this cluster send their heartbeats.
    fn heartbeat_path(&self) -> String {
        let info = self.eventually("cluster info");
        let cluster = info["cluster_id"].as_str().unwrap();
        format!("/v1/workers/heartbeat?cluster={cluster}")
    }

    fn set(&mut self, name: &'static str, value: &Value) {
        self.variables.retain(|(known, _)| *known != name);
        self.variables
            .push((name, value.as_str().unwrap().to_owned()));
    }
}

struct Worker {
    http: SocketAddr,
    home: PathBuf,
    line: String,
    child: Child,
}

impl Worker {
    fn start(dir: &Path, servers: &[Server], name: &str, token: &Value) -> Self {
        let (http, home) = (free_ports(1)[0], dir.join(name));
        fs::create_dir(&home).unwrap();
        let joins = servers
            .iter()
            .map(|server| format!("--join http://{}", server.http));
        let joins = joins.collect::<Vec<_>>().join(" ");
        let (token, shown) = (token["token"].as_str().unwrap(), home.display());
        let line = format!(
            "worker start {joins} --token {token} --name {name} --data-dir {shown}/data \
             --listen {http} --cpu 2 --memory 1GiB --secrets-dir {shown}"
        );
        let child = start(&home, &line);
        Worker {
            http,
            home,
            line,
            child,
        }
    }

    fn kill(&mut self) {
        drop(self.child.kill());
        self.child.wait().unwrap();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
            eprintln!("--- worker {}:\n{log}", self.home.display());
        }
    }
}

fn start(home: &Path, line: &str) -> Child {
    let mut command = logged(PROGRAM, home);
    command.args(line.split_whitespace());
    command.env("PATH", "/usr/bin:/bin").spawn().unwrap()
}

/// The running tasks of a service, once there are `count`: their ids and when they were created.
fn tasks(operator: &Operator, count: usize) -> Vec<Value> {
    until(WAIT_TIMEOUT, "running tasks", || {
        let answer = match operator.run("service ps web") {
            // A removed service is gone as soon as its tasks have ended.
            Err(error) if count == 0 && error.contains("not found") => return Some(Vec::new()),
            other => other.ok()?,
        };
        let all = answer["tasks"].as_array()?.iter();
        let running = all.filter(|task| task["state"] == "running");
        let running: Vec<Value> = running.map(|task| task["id"].clone()).collect();
        (running.len() == count).then_some(running)
    })
}

/// The process numbers that the tasks have written.
fn starts(dir: &Path) -> String {
    fs::read_to_string(dir.join("starts")).unwrap_or_default()
}

/// Sends a request with `openssl s_client`, which knows nothing of this program. Returns what it
/// prints: the response, or why there is no connection.
fn openssl(to: SocketAddr, options: &str, method: &str, target: &str, body: &str) -> String {
    let length = body.len();
    let request = format!(
        "{method} {target} HTTP/1.1\r\nhost: {to}\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n\r\n{body}"
    );
    s_client(to, options, request.as_bytes())
}

fn s_client(to: SocketAddr, options: &str, request: &[u8]) -> String {
    let mut command = Command::new("openssl");
    command
        .args(["s_client", "-quiet", "-connect", &to.to_string()])
        .args(options.split_whitespace())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("openssl is installed");
    let mut input = child.stdin.take().unwrap();
    drop(input.write_all(request)); // It may have ended already.
    let output = child.wait_with_output().unwrap();
    drop(input);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn cluster_moves_to_required_without_a_restart_of_a_task() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let mut operator = Operator::new(&servers);
    let token = operator.eventually("cluster token");
    let mut worker = Worker::start(dir.path(), &servers, "w1", &token);
    let log = dir.path().join("starts").display().to_string();
    let script = format!("echo started >> {log}; exec sleep 1000");
    let spec = json!({ "name": "web", "replicas": 1, "command": ["sh", "-c", script] });
    let file = dir.path().join("web.json");
    fs::write(&file, spec.to_string()).unwrap();
    operator.create(&format!("service create {}", file.display()));
    let task = tasks(&operator, 1);

    let refused = operator.run("cluster auth required").unwrap_err();
    assert!(refused.contains("nobody could administer"), "{refused}");
    let key = operator.eventually("api-key create ann --all");
    let refused = operator.run("cluster auth required").unwrap_err();
    assert!(refused.contains("no certificate yet"), "{refused}");
    operator.eventually("cluster auth warn");
    operator.eventually("cluster auth required");
    assert!(operator.run("node ls").unwrap_err().contains("`read`"));
    operator.set("SEAWORTHY_API_KEY", &key["key"]);
    let auth = operator.eventually("cluster auth");
    operator.set("SEAWORTHY_AUTHORITY", &auth["authority"]);
    assert_eq!(tasks(&operator, 1), task);

    // Everything ends and comes back, now with certificates from the disks.
    servers.iter_mut().for_each(Server::kill);
    worker.kill();
    worker.child = start(&worker.home, &worker.line);
    servers.iter_mut().for_each(Server::start);
    operator.eventually("service scale web 2");
    assert!(tasks(&operator, 2).contains(&task[0]));
    // A task is running before its shell has written anything.
    let count = until(WAIT_TIMEOUT, "the second start", || {
        Some(starts(dir.path()).lines().count()).filter(|count| *count >= 2)
    });
    assert_eq!(count, 2, "one start for each task");
    let id = &task[0];
    operator.eventually(&format!("service logs {id}"));
    let direct = ask::<Value>(worker.http, "GET", "/v1/tasks", "").unwrap_err();
    assert!(direct.to_string().contains("only managers"), "{direct}");

    // Without a certificate, nobody can speak for the worker.
    let heartbeat = r#"{"worker":1,"number":1,"epoch":1,"incarnation":"1"}"#;
    let path = &operator.heartbeat_path();
    let refused = ask::<Value>(servers[0].http, "POST", path, heartbeat).unwrap_err();
    assert!(refused.to_string().contains("no certificate"), "{refused}");

    // New keys for everything. The old CA is refused when the worker has its certificate.
    let before = operator.eventually("cluster auth")["authority"].clone();
    // On a busy machine, the client may take a manager that computes the keys for silent.
    if let Err(error) = operator.run("cluster rotate-keys") {
        assert!(error.contains(r#""outcome_unknown":true"#), "{error}");
    }
    let after = until(WAIT_TIMEOUT, "a new authority", || {
        let authority = operator.run("cluster auth").ok()?["authority"].clone();
        (authority != before).then_some(authority)
    });
    operator.set("SEAWORTHY_AUTHORITY", &after);
    until(WAIT_TIMEOUT, "the end of the rotation", || {
        let events = operator.run("events --limit 100").ok()?.to_string();
        events.contains("authority.retired").then_some(())
    });
    operator.set("SEAWORTHY_AUTHORITY", &before);
    operator.eventually("node ls");
    operator.set("SEAWORTHY_AUTHORITY", &after);
    worker.kill();
    worker.child = start(&worker.home, &worker.line);
    operator.eventually("service scale web 3");
    assert!(tasks(&operator, 3).contains(&task[0]));
    operator.eventually("service rm web");
    tasks(&operator, 0);
}

fn peer_address(server: &Server) -> SocketAddr {
    let text = fs::read_to_string(server.home.join("node.toml")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("peer = "));
    line.unwrap().trim_matches('"').parse().unwrap()
}

/// The first frame of a connection between managers, from one that says it is manager 1.
fn hello() -> Vec<u8> {
    let body = [transport::wire::frame::VERSION, 1, 0x10, 1];
    let checksum = crc32c::crc32c(&body);
    [4_u32.to_le_bytes(), checksum.to_le_bytes(), body].concat()
}

/// The server refuses all versions before TLS 1.3, whatever the cipher, and its weak ciphers. An
/// alert shows that it was the server, not a rule of this machine's `openssl`.
fn check_protocols(port: SocketAddr) {
    for options in [
        "-tls1 -cipher ALL:COMPLEMENTOFALL:@SECLEVEL=0",
        "-tls1_1 -cipher ALL:COMPLEMENTOFALL:@SECLEVEL=0",
        "-tls1_2 -cipher ALL:COMPLEMENTOFALL:@SECLEVEL=0",
        "-tls1_3 -ciphersuites TLS_AES_128_CCM_8_SHA256:TLS_AES_128_CCM_SHA256 -cipher @SECLEVEL=0:ALL",
    ] {
        let answer = s_client(port, options, b"\r\n");
        let is_refused = answer.contains("SSL alert number") && !answer.contains("depth=");
        assert!(is_refused, "{port} {options}: {answer}");
    }
}

/// The certificate of a key with all permissions is neither a worker nor a manager.
fn check_user_certificate(
    operator: &Operator,
    (manager, peer): (SocketAddr, SocketAddr),
    worker: &Worker,
) {
    let file = worker.home.join("ann.pem").display().to_string();
    operator.eventually(&format!("api-key certificate {file}"));
    let holder = format!("-cert {file} -key {file}");
    let answer = openssl(manager, &holder, "GET", "/v1/api-keys", "");
    assert!(answer.contains("HTTP/1.1 200"), "{answer}");
    let answer = openssl(manager, &holder, "POST", &operator.heartbeat_path(), "{}");
    assert!(answer.contains("no certificate for a worker"), "{answer}");
    let answer = openssl(worker.http, &holder, "GET", "/v1/tasks", "");
    assert!(answer.contains("only managers may read"), "{answer}");
    let answer = s_client(peer, &holder, &hello());
    assert!(answer.contains("has the certificate of user/"), "{answer}");
}

/// A token and a certificate have the permissions of their key until it is revoked, and the audit
/// log says what was done with them.
fn check_tokens_and_audit(operator: &Operator, dir: &Path) {
    let key = operator.eventually("api-key create bob --grant operate");
    let bob = operator.with("SEAWORTHY_API_KEY", key["key"].as_str().unwrap());
    let token = bob.eventually("api-key token --ttl 10m");
    let by_token = bob.with("SEAWORTHY_API_KEY", token["token"].as_str().unwrap());
    by_token.eventually("kv put a 3");
    let file = dir.join("bob.pem").display().to_string();
    bob.eventually(&format!("api-key certificate {file}"));
    let mut saving = bob.with("SEAWORTHY_CERTIFICATE", &file);
    saving.set("HOME", &json!(dir));
    saving.eventually("context set bob");
    let mut by_context = bob.with("HOME", dir.to_str().unwrap());
    by_context.endpoints.clear();
    by_context.create("topic create orders --partitions 3");
    // Each manager knows only where its own partitions end, and asks the others for the caller.
    until(WAIT_TIMEOUT, "the ends of all partitions", || {
        let topic = by_context.run("topic describe orders").ok()?;
        let mut partitions = topic["partitions"].as_array()?.iter();
        partitions
            .all(|partition| partition["end_offset"] == 0)
            .then_some(())
    });
    let refused = by_context.run("events --audit").unwrap_err();
    assert!(refused.contains("the permission `admin`"), "{refused}");

    let mut command = by_context.command("events --follow");
    let mut following = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(following.stdout.take().unwrap());
    events.read_line(&mut String::new()).unwrap();
    operator.eventually(&format!("api-key revoke {}", key["id"].as_str().unwrap()));
    let rest = std::io::read_to_string(events).unwrap();
    assert!(!following.wait().unwrap().success(), "{rest}");
    assert!(!rest.contains("api_key.revoked"), "{rest}");
    until(WAIT_TIMEOUT, "a refusal of the token", || {
        let refused = by_token.run("kv put a 4").err()?;
        refused.contains("was revoked").then_some(())
    });

    let expected = [
        ("topic.created", "bob"),
        ("access.token_issued", "bob"),
        ("api_key.revoked", "ann"),
    ];
    until(WAIT_TIMEOUT, "entries of the audit log", || {
        let output = operator.command("events --audit --after 0").output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
        let entries: Vec<Value> = lines.collect();
        let has = |(kind, user)| {
            entries
                .iter()
                .any(|entry| entry["kind"] == kind && entry["user"] == user)
        };
        expected.into_iter().all(has).then_some(())
    });
}

/// What can be done with the certificate of a worker, while it is a member and after its removal.
fn check_certificates(operator: &Operator, servers: &[Server], worker: &Worker) {
    if Command::new("openssl").arg("version").output().is_err() {
        return test_skip::skip("openssl is not installed");
    }
    let manager = servers[2].http;
    let peer = peer_address(&servers[2]);
    for port in [manager, peer, worker.http] {
        check_protocols(port);
    }
    let answer = openssl(manager, "-tls1_3", "GET", "/health", "");
    assert!(answer.contains("HTTP/1.1 200"), "{answer}");
    until(WAIT_TIMEOUT, "a refusal at the peer port", || {
        let answer = s_client(peer, "", &hello());
        answer.contains("presented no certificate").then_some(())
    });
    check_user_certificate(operator, (manager, peer), worker);
    let answer = openssl(worker.http, "", "GET", "/v1/tasks", "");
    assert!(answer.contains("only managers may read"), "{answer}");

    // Copied before the worker replaces it.
    let stolen = worker.home.join("stolen.pem");
    fs::copy(worker.home.join("data/credentials.pem"), &stolen).unwrap();
    let stolen = stolen.display();
    let holder = format!("-cert {stolen} -key {stolen}");
    let node = operator.eventually("node inspect w1");
    let id = node["id"].as_u64().unwrap();
    let path = &operator.heartbeat_path();
    let heartbeat =
        |id: u64| format!(r#"{{"worker":{id},"number":1,"epoch":1,"incarnation":"1"}}"#);
    let answer = openssl(manager, &holder, "POST", path, &heartbeat(id));
    assert!(answer.contains("registration_ended"), "{answer}");
    let answer = openssl(manager, &holder, "POST", path, &heartbeat(id + 1));
    assert!(
        answer.contains("has the certificate of worker/"),
        "{answer}"
    );
    let answer = openssl(manager, &holder, "GET", "/v1/nodes", "");
    assert!(answer.contains("the permission `read`"), "{answer}");
    let answer = openssl(manager, &holder, "POST", "/v1/auth/token", "{}");
    assert!(answer.contains("HTTP/1.1 403"), "{answer}");
    let answer = s_client(peer, &holder, &hello());
    assert!(
        answer.contains("has the certificate of worker/"),
        "{answer}"
    );
    let answer = openssl(worker.http, &holder, "GET", "/v1/tasks", "");
    assert!(answer.contains("only managers may read"), "{answer}");
    operator.eventually("node rm --force w1");
    until(WAIT_TIMEOUT, "a refusal of the removed worker", || {
        let answer = openssl(manager, &holder, "POST", path, &heartbeat(id));
        answer
            .contains("was removed from this cluster")
            .then_some(())
    });
}

#[test]
fn new_cluster_is_closed_from_the_beginning_and_opened_on_a_managers_host() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    for (server, kafka) in servers.iter().zip(free_ports(3)) {
        let file = server.home.join("node.toml");
        let text = fs::read_to_string(&file).unwrap();
        let required =
            format!("kafka = \"{kafka}\"\n[cluster]\nauth = \"required\"\n[[cluster.members]]");
        fs::write(&file, text.replacen("[[cluster.members]]", &required, 1)).unwrap();
    }
    servers.iter_mut().for_each(Server::start);
    let mut operator = Operator::new(&servers);
    let until_up = |operator: &Operator| {
        until(WAIT_TIMEOUT, "a refusal", || {
            let error = operator.run("kv put a 1").unwrap_err();
            error.contains("the permission `operate").then_some(())
        });
    };
    until_up(&operator);
    let home = servers[1].home.join("data").display().to_string();
    let admin = operator.eventually(&format!("api-key admin --data-dir {home} --ttl 10m"));
    operator.set("SEAWORTHY_API_KEY", &admin["key"]);
    operator.set("SEAWORTHY_AUTHORITY", &admin["authority"]);
    let key = operator.eventually("api-key create ann --all");
    operator.set("SEAWORTHY_API_KEY", &key["key"]);
    let events = operator.eventually("events --limit 100").to_string();
    assert!(events.contains("admin of manager/"), "{events}");

    let token = operator.eventually("cluster token");
    let worker = Worker::start(dir.path(), &servers, "w1", &token);
    until(WAIT_TIMEOUT, "a ready worker", || {
        let nodes = operator.run("node ls").ok()?.to_string();
        nodes.contains("w1").then_some(())
    });

    check_tokens_and_audit(&operator, dir.path());
    check_certificates(&operator, &servers, &worker);

    // Another manager joins with a token, and is as good as the others.
    let token = operator.eventually("cluster token create --role manager");
    let ports = free_ports(2);
    let home = dir.path().join("n3");
    fs::create_dir(&home).unwrap();
    let text = fs::read_to_string(servers[0].home.join("node.toml")).unwrap();
    let members = &text[text.find("[[cluster.members]]").unwrap()..];
    let (http, peer, data) = (ports[0], ports[1], home.join("data"));
    let text = format!(
        "name = \"n3\"\ndata_dir = {data:?}\n[listen]\nhttp = \"{http}\"\npeer = \"{peer}\"\n\
         [cluster]\njoin = true\ntoken = {}\n{members}",
        token["token"]
    );
    fs::write(home.join("node.toml"), text).unwrap();
    let mut server = Server {
        name: "n3".to_owned(),
        http,
        home,
        program: PROGRAM.into(),
        child: None,
    };
    server.start();
    servers.push(server);
    until(WAIT_TIMEOUT, "a fourth voter", || {
        let members = operator.run("cluster members").ok()?.to_string();
        (members.matches("\"n3\"").count() > 0 && !members.contains("learner")).then_some(())
    });
    servers.remove(0).kill();
    operator.eventually("kv put a 2");
}

/// Writes the configuration of a single manager that requires auth, and marks workers down soon.
fn single_manager(dir: &Path) -> Server {
    let server = three(dir).remove(0);
    let file = server.home.join("node.toml");
    let text = fs::read_to_string(&file).unwrap();
    let parts: Vec<&str> = text.split("[[cluster.members]]").collect();
    let settings = "[workers]\ndown_after_ms = 3000\n[cluster]\nauth = \"required\"\n";
    let text = format!("{}{settings}[[cluster.members]]{}", parts[0], parts[1]);
    fs::write(file, text).unwrap();
    server
}

#[test]
fn late_adoption_after_a_restore_restarts_no_task() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = [single_manager(dir.path())];
    servers[0].start();
    let mut operator = Operator::new(&servers);
    let (shown, home) = (dir.path().display(), servers[0].home.display().to_string());
    let admin = operator.eventually(&format!("api-key admin --data-dir {home}/data --ttl 10m"));
    operator.set("SEAWORTHY_API_KEY", &admin["key"]);
    operator.set("SEAWORTHY_AUTHORITY", &admin["authority"]);
    let key = operator.eventually("api-key create ann --all");
    operator.set("SEAWORTHY_API_KEY", &key["key"]);
    let key = operator.eventually("backup key");
    operator.set("SEAWORTHY_RECOVERY_KEY", &key["recovery_key"]);
    let token = operator.eventually("cluster token");
    let _workers = ["w1", "w2"].map(|name| Worker::start(dir.path(), &servers, name, &token));
    let wait_for_workers = |count: usize| {
        until(WAIT_TIMEOUT, "ready workers", || {
            let listed = operator.run("node ls").ok()?;
            let nodes = listed["nodes"].as_array()?.iter();
            let ready = nodes.filter(|node| node["role"] == "worker" && node["status"] == "ready");
            (ready.count() == count).then_some(())
        });
    };
    wait_for_workers(2);
    let script = format!("echo started >> {shown}/starts; exec sleep 1000");
    let spec = json!({ "name": "web", "replicas": 2, "command": ["sh", "-c", script] });
    fs::write(dir.path().join("web.json"), spec.to_string()).unwrap();
    operator.create(&format!("service create {shown}/web.json"));
    let kept = tasks(&operator, 2);
    operator.eventually(&format!("backup create --storage {shown}/backups"));
    operator.eventually("service scale web 3");
    tasks(&operator, 3);
    let restore = format!("backup restore --storage {shown}/backups --config {home}/node.toml");
    servers[0].kill();
    fs::remove_dir_all(servers[0].home.join("data")).unwrap();
    operator.run(&restore).unwrap();
    servers[0].start();

    // A new worker could take all tasks. The old ones stay silent for longer than their timeout,
    // which is at least 10 s for workers that the leader has never heard.
    let token = operator.eventually("cluster token");
    let _new = Worker::start(dir.path(), &servers, "new", &token);
    std::thread::sleep(Duration::from_secs(11));
    wait_for_workers(3);
    until(WAIT_TIMEOUT, "the reason in the log of w1", || {
        let log = fs::read_to_string(dir.path().join("w1/log")).ok()?;
        log.contains("was restored; it keeps its tasks")
            .then_some(())
    });
    let preview = operator.eventually("backup adopt");
    assert_eq!(preview["no_response"], json!([]), "{preview}");
    let listed = |then: &str| -> Vec<Value> {
        let all = preview["tasks"].as_array().unwrap().iter();
        let found = all.filter(|row| row["then"] == then);
        found.map(|row| row["task"].clone()).collect()
    };
    let continued = listed("continues");
    assert!(kept.iter().all(|id| continued.contains(id)), "{preview}");
    assert_eq!((continued.len(), listed("stops").len()), (2, 1));

    operator.eventually("backup adopt --yes");
    until(WAIT_TIMEOUT, "the end of the newer task", || {
        let after = operator.run("backup adopt").ok()?;
        (after["tasks"].as_array()?.len() == 2).then_some(())
    });
    // Managers read logs only from workers that have a certificate of their own cluster.
    for id in &kept {
        operator.eventually(&format!("service logs {id}"));
    }
    assert_eq!(tasks(&operator, 2), kept);
    assert_eq!(starts(dir.path()).lines().count(), 3, "no task has started");
    operator.eventually("service rm web");
    tasks(&operator, 0);
}
