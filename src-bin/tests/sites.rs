//! Two sites with real processes and TLS: `kill -9` of the primary under load, a forced failover,
//! the export of what was lost, and a planned failover back. Then an automatic failover, a standby
//! with a seed, services and a follower, and one with a topic.

use crate::common::writers::Stop;
use crate::common::{PROGRAM, Server, ask, free_ports, logged, signal, three, until};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The command line, with its contexts in this directory.
struct Operator(PathBuf);

impl Operator {
    fn run_with(&self, line: &str, variables: &[(&str, &str)]) -> Result<Value, String> {
        let mut command = Command::new(PROGRAM);
        command
            .args(line.split_whitespace())
            .current_dir(&self.0)
            .env_clear();
        command.env("HOME", &self.0).env("SEAWORTHY_OUTPUT", "json");
        let output = command.envs(variables.iter().copied()).output().unwrap();
        if output.status.success() {
            Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
        } else {
            Err(String::from_utf8([output.stderr, output.stdout].concat()).unwrap())
        }
    }

    fn run(&self, line: &str) -> Result<Value, String> {
        self.run_with(line, &[])
    }

    /// Repeats a command until it succeeds.
    fn eventually(&self, line: &str) -> Value {
        let mut last = String::new();
        let mut note = |error: String| {
            if std::mem::replace(&mut last, error) != last {
                eprint!("{line}: {last}");
            }
        };
        until(WAIT_TIMEOUT, line, || {
            self.run(line).map_err(&mut note).ok()
        })
    }

    /// Repeats a creation until the object exists: an attempt that times out may have succeeded.
    fn create(&self, line: &str) {
        until(WAIT_TIMEOUT, line, || match self.run(line) {
            Ok(_) => Some(()),
            Err(error) => error.contains("already exists").then_some(()),
        });
    }

    /// Revisions by key.
    fn keys(&self, site: &str) -> BTreeMap<String, u64> {
        let all = self.eventually(&format!("kv range --context {site} --consistency local"));
        let pair = |kv: &Value| (text(&kv["key"]), kv["mod_revision"].as_u64().unwrap());
        all["kvs"].as_array().unwrap().iter().map(pair).collect()
    }

    /// Runs `work` while a client writes to `site`. Returns the revisions of acknowledged writes.
    fn under_load(&self, site: &str, work: impl FnOnce(&dyn Fn())) -> BTreeMap<String, u64> {
        let (written, done) = (Mutex::new(BTreeMap::new()), AtomicBool::new(false));
        thread::scope(|scope| {
            let _stop = Stop(&done);
            scope.spawn(|| {
                for number in (0..).take_while(|_| !done.load(Ordering::Relaxed)) {
                    let key = format!("{site}/{number}");
                    if let Ok(put) =
                        self.run(&format!("kv put {key} 1 --context {site} --timeout 2s"))
                    {
                        written
                            .lock()
                            .unwrap()
                            .insert(key, put["revision"].as_u64().unwrap());
                    }
                    thread::sleep(Duration::from_millis(100)); // Each write starts a process.
                }
            });
            let count = || written.lock().unwrap().len();
            work(&|| {
                let wanted = count() + 4;
                until(WAIT_TIMEOUT, "more writes", || {
                    (count() >= wanted).then_some(())
                });
            });
        });
        written.into_inner().unwrap()
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Three managers that require authentication, and a worker.
struct Site {
    name: &'static str,
    servers: Vec<Server>,
    worker: Child,
}

impl Site {
    fn start(operator: &Operator, name: &'static str) -> Site {
        let home = operator.0.join(name);
        fs::create_dir(&home).unwrap();
        let mut servers = three(&home);
        for server in &mut servers {
            let file = server.home.join("node.toml");
            let config = fs::read_to_string(&file).unwrap();
            let kafka = free_ports(1)[0];
            let required =
                format!("kafka = '{kafka}'\n[cluster]\nauth = 'required'\n[[cluster.members]]");
            fs::write(&file, config.replacen("[[cluster.members]]", &required, 1)).unwrap();
            server.start();
        }
        set_context(operator, name, &servers);
        let token = text(&operator.eventually("cluster token")["token"]);
        let (join, listen, dir) = (servers[0].http, free_ports(1)[0], home.display());
        let line = format!(
            "worker start --join http://{join} --token {token} --name w --data-dir {dir}/w \
             --listen {listen} --cpu 2 --memory 1GiB --secrets-dir {dir}"
        );
        let mut command = logged(PROGRAM, &home);
        let worker = command
            .args(line.split_whitespace())
            .env("PATH", "/usr/bin:/bin")
            .spawn()
            .unwrap();
        Site {
            name,
            servers,
            worker,
        }
    }

    fn is_primary(&self) -> bool {
        self.servers
            .iter()
            .any(|server| ask::<Value>(server.http, "GET", "/health/primary", "").is_ok())
    }

    fn signal(&self, name: &str) {
        self.servers
            .iter()
            .flat_map(|server| &server.child)
            .for_each(|child| signal(child.id(), name));
    }

    fn wait_for_no_tasks(&self, operator: &Operator) {
        until(WAIT_TIMEOUT, "a service without tasks", || {
            let answer = operator
                .run(&format!("service ps web --context {}", self.name))
                .ok()?;
            answer["tasks"].as_array()?.is_empty().then_some(())
        });
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        drop(self.worker.kill());
        self.worker.wait().unwrap();
    }
}

fn set_context(operator: &Operator, name: &str, servers: &[Server]) {
    let admin = operator.eventually(&format!(
        "api-key admin --data-dir {name}/n0/data --ttl 30m"
    ));
    let endpoints: Vec<String> = servers
        .iter()
        .map(|server| server.http.to_string())
        .collect();
    let (key, authority) = (text(&admin["key"]), text(&admin["authority"]));
    let variables = [
        ("SEAWORTHY_API_KEY", &*key),
        ("SEAWORTHY_AUTHORITY", &*authority),
    ];
    let line = format!("context set {name} --endpoints {}", endpoints.join(","));
    operator.run_with(&line, &variables).unwrap();
}

/// Waits until the tasks so far have read these values of their secret.
fn wait_for_starts(dir: &Path, values: &str) {
    until(WAIT_TIMEOUT, values, || {
        (fs::read_to_string(dir.join("starts")).ok()? == values).then_some(())
    });
}

/// Writes a shell script for `site drill --check`, in which `$S` is the program.
fn write_check(operator: &Operator, name: &str, script: &str) {
    let file = operator.0.join(name);
    fs::write(&file, format!("#!/bin/sh -e\nS='{PROGRAM}'\n{script}\n")).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).unwrap();
}

/// Runs a drill whose targets do not depend on the speed of this machine.
const DRILL: &str = "site drill --context west --temp-dir . --max-rto 1h --max-rpo 1h";

/// N-F21, N-S8: the copy is a cluster of its own, and leaves nothing behind.
fn drill_with_a_secret_and_a_service(operator: &Operator) {
    let key = operator.eventually("backup key --replace --context west");
    fs::write(operator.0.join("key"), text(&key["recovery_key"])).unwrap();
    let script =
        "$S service inspect web; $S kv put from-drill 1; $S site status | grep 'not paired'";
    write_check(operator, "check", script);
    let drill = operator.eventually(&format!("{DRILL} --recovery-key-file key --check ./check"));
    let checks = drill["checks"].as_array().unwrap().iter();
    let checks: Vec<String> = checks.map(|check| text(&check["name"])).collect();
    let all = "standby, keys, topics, services, secrets, ./check, copy removed, RTO, RPO";
    assert_eq!(checks.join(", "), all);
    assert!(drill["rto_ms"].as_u64() >= Some(5_000) && drill["rpo_ms"].is_u64());
    assert!(operator.keys("west").is_empty() && operator.keys("east").is_empty());
    for entry in fs::read_dir(&operator.0).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(
            !name.to_string_lossy().starts_with("seaworthy-"),
            "{name:?}"
        );
    }
}

#[test]
fn standby_takes_over_from_a_killed_site_and_hands_back() {
    // Workers write secrets only to memory.
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let (dir, operator) = (home.path(), &Operator(home.path().to_owned()));
    let (west, mut east) = (Site::start(operator, "west"), Site::start(operator, "east"));
    operator.create("secret create db --from-literal one.");
    let log = dir.join("starts").display().to_string();
    let script =
        format!("cat $SEAWORTHY_SECRETS/db >> {log}; while [ -e {log} ]; do sleep 1; done");
    let spec = json!({ "name": "web", "secrets": ["db"], "command": ["sh", "-c", script] });
    fs::write(dir.join("web.json"), spec.to_string()).unwrap();
    operator.create("service create web.json");
    wait_for_starts(dir, "one.");

    until(WAIT_TIMEOUT, "a refusal of the reversed pair", || {
        let refused = operator.run("site pair --primary west --standby east");
        refused.unwrap_err().contains("--discard").then_some(())
    });
    // Its partitions have different leaders, so the standby's key is passed on.
    until(WAIT_TIMEOUT, "a topic", || {
        operator.run("topic create t -p 2 --context east").ok();
        operator.run("topic inspect t --context east").ok()
    });
    operator.eventually("site pair --primary east --standby west --topics t");
    operator.eventually("site status --context west");
    west.wait_for_no_tasks(operator);
    until(WAIT_TIMEOUT, "a refusal with the primary's address", || {
        let refused = operator
            .run("kv put a 1 --context west --timeout 1s")
            .unwrap_err();
        refused
            .contains(&east.servers[0].http.to_string())
            .then_some(())
    });
    assert!(!west.is_primary());
    drill_with_a_secret_and_a_service(operator);

    let written = operator.under_load("east", |more_writes| {
        more_writes();
        until(WAIT_TIMEOUT, "followed keys", || {
            (!operator.keys("west").is_empty()).then_some(())
        });
        // So that something is certainly lost.
        west.signal("STOP");
        more_writes();
        east.servers.iter_mut().for_each(Server::kill);
        west.signal("CONT");
    });
    until(WAIT_TIMEOUT, "a cancelled failover", || {
        let refused = operator
            .run("site failover --to west --wait 200ms")
            .unwrap_err();
        refused.contains("--accept-loss").then_some(())
    });
    let forced = operator.eventually("site failover --to west --wait 200ms --accept-loss");
    until(WAIT_TIMEOUT, "a primary", || {
        west.is_primary().then_some(())
    });
    wait_for_starts(dir, "one.one.");
    operator.eventually("secret update db --from-literal two. --context west");

    east.servers.iter_mut().for_each(Server::start);
    east.wait_for_no_tasks(operator);
    operator.eventually("site rejoin --context east --export lost.jsonl");
    let (export, kept) = (
        fs::read_to_string(dir.join("lost.jsonl")).unwrap(),
        operator.keys("west"),
    );
    let last_kept = forced["failover"]["revision"].as_u64().unwrap();
    assert!(written.values().any(|revision| *revision > last_kept));
    for (key, revision) in &written {
        assert_eq!(
            kept.get(key),
            (*revision <= last_kept).then_some(revision),
            "{key}"
        );
        assert_eq!(
            export.contains(&format!("\"{key}\"")),
            *revision > last_kept,
            "{key}"
        );
    }

    operator.eventually("site status --context east");
    let written = operator.under_load("west", |more_writes| {
        more_writes();
        let planned = operator.eventually("site failover --to east --wait 60s");
        assert_eq!(
            (&planned["failover"]["epoch"], &planned["failover"]["loss"]),
            (&json!(3), &Value::Null)
        );
        println!("forced: {forced}\nplanned: {planned}");
    });
    wait_for_starts(dir, "one.one.two.");
    west.wait_for_no_tasks(operator);
    let kept = operator.keys("east");
    assert!(
        written
            .iter()
            .all(|(key, revision)| kept.get(key) == Some(revision))
    );
    operator.eventually("kv put back 1 --context east");
    until(WAIT_TIMEOUT, "equal keys", || {
        (operator.keys("east") == operator.keys("west")).then_some(())
    });
}

/// A site of one manager without authentication. `settings` are appended to its configuration.
fn small_site(operator: &Operator, name: &str, settings: &str) -> Server {
    let (home, ports) = (operator.0.join(name), free_ports(2));
    let (http, peer, data) = (ports[0], ports[1], home.join("data"));
    fs::create_dir(&home).unwrap();
    let config = format!(
        "name = '{name}'\ndata_dir = {data:?}\nlisten.http = '{http}'\nlisten.peer = '{peer}'\n"
    );
    fs::write(home.join("node.toml"), config + settings).unwrap();
    let mut server = Server {
        name: name.to_owned(),
        http,
        home,
        program: PROGRAM.into(),
        child: None,
    };
    server.start();
    operator.eventually(&format!("context set {name} --endpoints {http}"));
    operator.eventually(&format!("kv range --context {name}"));
    server
}

/// N-S8.
#[test]
fn drills_that_fail_are_in_the_report() {
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let operator = &Operator(home.path().to_owned());
    let _sites = ["east", "west"].map(|name| small_site(operator, name, ""));
    let unpaired = operator.run(DRILL).unwrap_err();
    assert!(unpaired.contains("not paired"), "{unpaired}");
    operator.eventually("kv put orders none --context east");
    operator.eventually("site pair --primary east --standby west");
    write_check(operator, "check", "$S kv get orders; exit 3");
    until(WAIT_TIMEOUT, "a check that fails", || {
        let failed = operator
            .run(&format!("{DRILL} --check ./check"))
            .unwrap_err();
        failed.contains("exit code 3\\n    none").then_some(())
    });
    let report = operator.run("site drill report").unwrap();
    let months = report["months"].as_array().unwrap().iter();
    let failed: u64 = months.map(|month| month["failed"].as_u64().unwrap()).sum();
    assert!(failed >= 2, "{report}");
}

#[test]
fn standby_with_a_witness_takes_over_by_itself() {
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let (dir, operator) = (home.path(), &Operator(home.path().to_owned()));
    let ports = free_ports(2);
    let (address, metrics) = (ports[0], ports[1]);
    let line =
        format!("site witness --data-dir third --listen {address} --metrics-listen {metrics}");
    let mut command = logged(PROGRAM, dir);
    let child = command.args(line.split(' ')).current_dir(dir).spawn();
    let mut witness = Server {
        name: "witness".to_owned(),
        http: address,
        home: dir.to_owned(),
        program: PROGRAM.into(),
        child: Some(child.unwrap()),
    };
    let hook = dir.join("hook");
    let script = "#!/bin/sh
        case $SITE_NAME/$SITE_ROLE/$SITE_EPOCH/$SITE_PEER in
            east/primary/1/west) sleep 600;;
            west/primary/2/east) exit 0;;
        esac
        exit 3";
    fs::write(&hook, script).unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o700)).unwrap();
    let settings = format!("[site]\nhook = {hook:?}\n");
    let mut east = small_site(
        operator,
        "east",
        &format!("{settings}hook_timeout_ms = 200"),
    );
    let _west = small_site(
        operator,
        "west",
        &format!("{settings}copy_bytes_per_s = 40000"),
    );
    let wait_for_event = |site: &str, text: &str| {
        until(WAIT_TIMEOUT, text, || {
            let events = operator.run(&format!("events --context {site}")).ok()?;
            events.to_string().contains(text).then_some(())
        });
    };
    // 120,000 bytes in base64: three seconds at this rate.
    operator.eventually(&format!("kv put a {} --context east", "1".repeat(90_000)));
    let began = std::time::Instant::now();

    let pair = "site pair --primary east --standby west";
    let with_witness = format!(
        "{pair} --lease 3s --witness {address} --witness-token-file third/token --auto-failover"
    );
    operator.eventually(&format!("{with_witness} --max-loss 1m"));
    for (line, expected) in [
        (format!("{with_witness} --max-loss 5s"), "11.0 s"),
        (pair.to_owned(), "--no-witness"),
    ] {
        let refused = operator.run(&line).unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
    operator.eventually("site status --context west");
    assert!(began.elapsed() >= Duration::from_secs(3));
    wait_for_event("east", "on east failed: killed after 200ms");
    wait_for_event("west", "standby in epoch 1 on west failed: exit code 3");

    east.kill();
    operator.eventually("kv put b 1 --context west --timeout 1s");
    let status = operator.run("site status --context west").unwrap_err();
    assert!(status.contains("\"is_automatic\": true"), "{status}");
    assert_eq!(
        Vec::from_iter(operator.keys("west").into_keys()),
        ["a", "b"]
    );
    wait_for_event("west", "hook for primary in epoch 2 on west succeeded");
    assert!(metric(metrics, "seaworthy_witness_leases_granted_total") > 0.0);
    assert!(metric(metrics, "seaworthy_witness_reports_total") > 0.0);
    witness.stop();
}

fn metric(address: SocketAddr, name: &str) -> f64 {
    until(WAIT_TIMEOUT, name, || {
        let (mut stream, mut page) = (TcpStream::connect(address).ok()?, String::new());
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
        let request = "GET /metrics HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).ok()?;
        stream.read_to_string(&mut page).ok()?;
        page.lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    })
}

/// A worker that accepts images. Its container runtime is never run.
fn small_worker(operator: &Operator, site: &Server) -> Server {
    let (home, http) = (site.home.join("worker"), free_ports(1)[0]);
    fs::create_dir(&home).unwrap();
    std::os::unix::fs::symlink("/bin/true", home.join("crun")).unwrap();
    let token = operator.eventually(&format!("cluster token --context {}", site.name));
    let (join, token, dir) = (site.http, text(&token["token"]), home.display());
    let line = format!(
        "worker start --join http://{join} --token {token} --name w --data-dir {dir}/w \
         --listen {http} --cpu 2 --memory 1GiB --secrets-dir {dir} --container-network host"
    );
    let mut command = logged(PROGRAM, &home);
    command
        .args(line.split_whitespace())
        .env("PATH", format!("{dir}:/usr/bin:/bin"));
    Server {
        name: "w".to_owned(),
        http,
        child: Some(command.spawn().unwrap()),
        home,
        program: PROGRAM.into(),
    }
}

/// N-F18.
#[test]
fn seeded_standby_keeps_services_ready_and_feeds_a_follower() {
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let (dir, operator) = (home.path(), &Operator(home.path().to_owned()));
    let _east = small_site(operator, "east", "");
    let mut west = small_site(operator, "west", "[site]\ncopy_bytes_per_s = 16384");
    let _north = small_site(operator, "north", "");
    let log = dir.join("starts").display().to_string();
    let create = |spec: Value| {
        fs::write(dir.join("spec.json"), spec.to_string()).unwrap();
        operator.eventually("service apply spec.json --context east");
    };
    let warm = |version: u32| {
        let script = format!("printf {version} >> {log}; while [ -e {log} ]; do sleep 1; done");
        create(json!({ "name": "web", "standby": "warm", "command": ["sh", "-c", script] }));
    };
    warm(1);
    for (name, root) in [("good", dir.join("east")), ("bad", dir.join("missing"))] {
        let image = format!("rootfs:{}", root.display());
        create(json!({ "name": name, "image": image, "command": ["true"], "replicas": 0 }));
    }
    // The link needs more than two minutes for these.
    let value = "1".repeat(100_000);
    for key in 0..16 {
        operator.eventually(&format!("kv put k{key} {value} --context east"));
    }
    operator.eventually("backup create --storage backups --context east");
    operator.eventually("kv put later 1 --context east");

    operator.eventually("site pair --primary east --standby west");
    until(WAIT_TIMEOUT, "the size of the copy", || {
        (metric(west.http, "seaworthy_site_lag_bytes") > 1_600_000.0).then_some(())
    });
    let seeded = operator.eventually("site seed --storage backups --context west");
    assert_eq!(seeded["keys"], 16);
    // A new process does not wait for the link because of a page that the old one has read.
    west.kill();
    west.start();
    operator.eventually("site follow --source west --follower north");
    operator.eventually("site status --context north");
    assert_eq!(operator.keys("north"), operator.keys("east"));

    let _worker = small_worker(operator, &west);
    until(WAIT_TIMEOUT, "all services but one are ready", || {
        let status = operator.run("site status --context west").ok()?;
        let mut services = status["services"].as_array()?.iter();
        let is_as_expected = |service: &Value| match service["problem"].as_str() {
            Some(problem) => service["name"] == "bad" && problem.contains("missing"),
            None => service["name"] != "bad",
        };
        (services.len() == 3 && services.all(is_as_expected)).then_some(())
    });
    wait_for_starts(dir, "1");
    warm(2);
    wait_for_starts(dir, "12");

    let running = || {
        let answer = operator.eventually("service ps web --context west");
        let tasks = answer["tasks"].as_array().unwrap().iter();
        let wanted = tasks.filter(|task| task["desired"] == "run");
        Vec::from_iter(wanted.map(|task| task["id"].clone()))
    };
    let before = running();
    operator.eventually("site failover --to west --wait 60s");
    operator.eventually("kv put last 1 --context west");
    until(WAIT_TIMEOUT, "a follower in the new epoch", || {
        operator.keys("north").contains_key("last").then_some(())
    });
    assert_eq!((before.len(), running()), (1, before));
}

/// N-F18, N-S5.
#[test]
fn standby_takes_over_topics_with_their_offsets_and_groups() {
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let (dir, operator) = (home.path(), &Operator(home.path().to_owned()));
    let [mut east, mut west] = ["east", "west"].map(|name| {
        let kafka = free_ports(1)[0];
        let settings = format!("listen.kafka = '{kafka}'\nsite.copy_bytes_per_s = 40000\n");
        small_site(operator, name, &settings)
    });
    let produce = |site: &Server, value: &str| {
        let body = json!({ "records": [{ "value": value }] }).to_string();
        let path = "/v1/topics/orders/records";
        ask::<Value>(site.http, "POST", path, &body).ok()
    };
    let records = |site: &Server| {
        let path = "/v1/topics/orders/partitions/0/records";
        let read = ask::<Value>(site.http, "GET", path, "").ok()?;
        Some(read["records"].as_array()?.clone())
    };
    let wait_until_equal = |a: &Server, b: &Server| {
        until(WAIT_TIMEOUT, "equal records", || {
            records(a).filter(|all| Some(all) == records(b).as_ref())
        })
    };
    until(WAIT_TIMEOUT, "a first record", || {
        for topic in ["orders retention.ms=-1", "local"] {
            operator
                .run(&format!("topic create {topic} --context east"))
                .ok();
        }
        operator.run("topic inspect local --context east").ok()?;
        produce(&east, &"1".repeat(45_000))
    });
    until(WAIT_TIMEOUT, "a record", || produce(&east, "second"));
    let began = std::time::Instant::now();
    operator.eventually("site pair --primary east --standby west --topics ord*");
    let status = operator.eventually("site status --context west");
    // The first record has 60,000 bytes in base64.
    assert!(began.elapsed() >= Duration::from_millis(1_500));
    let copies = status["site"]["topics"]["copies"]["topics"].as_object();
    assert_eq!(Vec::from_iter(copies.unwrap().keys()), ["orders"]);
    let (path, body) = (
        "/v1/topics/orders/records",
        r#"{"records":[{"value":"no"}]}"#,
    );
    until(WAIT_TIMEOUT, "a refusal that names the primary", || {
        let refused = ask::<Value>(west.http, "POST", path, body).unwrap_err();
        refused.to_string().contains("is site east").then_some(())
    });

    let last = until(WAIT_TIMEOUT, "a record", || produce(&east, "last"));
    operator.eventually("group reset-offsets billing --topic orders --to 1 --context east");
    until(WAIT_TIMEOUT, "a planned failover", || {
        operator.run("site failover --to west --wait 60s").ok();
        ask::<Value>(west.http, "GET", "/health/primary", "").ok()
    });
    let kept = wait_until_equal(&west, &east);
    let is_last = |record: &Value| record["offset"] == last["offset"] && record["value"] == "last";
    assert!(kept.iter().any(is_last), "{kept:?}");
    let group = operator.eventually("group inspect billing --context west");
    assert_eq!(group["offsets"][0]["offset"], 1);

    // East has no chance to get this record.
    until(WAIT_TIMEOUT, "a copy with progress", || {
        let status = operator.run("site status --context east").ok()?;
        status["site"]["topics"]["copies"]["topics"]["orders"]["offsets"][0].as_i64()
    });
    east.kill();
    let lost = until(WAIT_TIMEOUT, "a record", || produce(&west, "lost"));
    west.kill();
    east.start();
    let forced = until(WAIT_TIMEOUT, "a forced failover", || {
        let line = "site failover --to east --wait 200ms --accept-loss";
        operator.run(line).ok();
        let status = ask::<Value>(east.http, "GET", "/v1/site", "").ok()?;
        let takeover = &status["site"]["topics"]["takeover"];
        takeover["topics"]["orders"]["offsets"][0].as_i64()
    });
    assert_eq!(forced as usize, kept.len());
    until(WAIT_TIMEOUT, "a record", || produce(&east, "new"));

    west.start();
    until(WAIT_TIMEOUT, "a rejoin", || {
        let line = "site rejoin --context west --export lost.jsonl";
        if dir.join("lost.jsonl").exists() {
            operator.run("site rejoin --context west --discard").ok()
        } else {
            operator.run(line).ok()
        };
        let status = ask::<Value>(west.http, "GET", "/v1/site", "").ok()?;
        (status["site"]["role"] == "standby").then_some(())
    });
    let export = fs::read_to_string(dir.join("lost.jsonl")).unwrap();
    let mut lines = export.lines().map(|line| line.parse::<Value>().unwrap());
    assert!(lines.any(|line| line["value"] == "lost" && line["offset"] == lost["offset"]));
    assert!(!export.contains("\"last\""), "{export}");
    let kept = wait_until_equal(&east, &west);
    assert_eq!(kept[forced as usize]["value"], "new");
}
