//! Operating problems of nodes, with real processes on loopback: signals, a directory that is used
//! twice, corrupt files, a lost disk.
//!
//! Every wait has a timeout. The expected messages are looked up in the node's log. `kill_nine.rs`
//! tests lost writes after SIGKILL.

use crate::common::until;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

/// Timeout of every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A node: its configuration, its log, and its process while it runs.
struct Node {
    home: PathBuf,
    http: String,
    child: Option<Child>,
}

impl Node {
    /// Writes the configuration of `name` below `dir`. `cluster` is appended to the file.
    fn new(dir: &Path, name: &str, http: &str, peer: &str, cluster: &str) -> Node {
        let home = dir.join(name);
        fs::create_dir_all(&home).unwrap();
        let data = home.join("data");
        let own = format!("name = \"{name}\"\ndata_dir = {data:?}\n");
        let listen = format!("[listen]\nhttp = \"{http}\"\npeer = \"{peer}\"\n");
        fs::write(home.join("node.toml"), own + &listen + cluster).unwrap();
        let http = http.to_owned();
        Node {
            home,
            http,
            child: None,
        }
    }

    fn start(&mut self) {
        self.child = Some(crate::common::serve(
            crate::common::PROGRAM.as_ref(),
            &self.home,
        ));
    }

    fn signal(&self, name: &str) {
        let pid = self.child.as_ref().unwrap().id().to_string();
        let sent = Command::new("kill")
            .args(["-s", name, &pid])
            .status()
            .unwrap();
        assert!(sent.success(), "{name}");
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill()); // It may have ended already.
            child.wait().unwrap();
        }
    }

    /// Waits for the process to end and returns its exit code.
    fn exit(&mut self) -> i32 {
        let mut child = self.child.take().unwrap();
        let code = until(WAIT_TIMEOUT, "the process ends", || {
            child.try_wait().unwrap()
        });
        code.code().expect("no signal ended it")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }

    fn wait_for_log(&self, text: &str) {
        until(WAIT_TIMEOUT, text, || {
            self.log().contains(text).then_some(())
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("--- {}:\n{}", self.home.display(), self.log());
        }
    }
}

/// Free addresses.
fn free(count: usize) -> Vec<String> {
    let free = crate::common::free_ports(count);
    free.iter().map(ToString::to_string).collect()
}

/// Runs a command. Returns its exit code and its JSON output.
fn ask(endpoints: &str, line: &[&str]) -> (i32, Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    command
        .args(line)
        .args(["--output", "json", "--endpoints", endpoints])
        .env_clear();
    let output = command.stdin(Stdio::null()).output().unwrap();
    let answer = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code().unwrap(), answer)
}

/// Repeats a command until it succeeds.
fn done(endpoints: &str, line: &[&str]) -> Value {
    until(WAIT_TIMEOUT, &line.join(" "), || {
        let (code, answer) = ask(endpoints, line);
        (code == 0).then_some(answer)
    })
}

/// Starts a cluster of one node and waits until it is ready.
fn alone(dir: &Path) -> (Node, String) {
    let addresses = free(2);
    let mut node = Node::new(dir, "n1", &addresses[0], &addresses[1], "");
    node.start();
    let endpoint = format!("http://{}", node.http);
    done(&endpoint, &["kv", "put", "a", "1"]);
    (node, endpoint)
}

#[test]
fn signals_take_a_snapshot_and_stop_gracefully() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, endpoint) = alone(dir.path());
    node.signal("USR1");
    node.wait_for_log("SIGUSR1: snapshot is durable index=");
    node.signal("TERM");
    assert_eq!(node.exit(), 0);
    node.start();
    assert_eq!(done(&endpoint, &["kv", "get", "a"])["value"], "1");
    node.signal("INT");
    assert_eq!(node.exit(), 0);
    assert!(!node.log().contains("ERROR"), "{}", node.log());
}

#[test]
fn data_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (node, endpoint) = alone(dir.path());
    let addresses = free(2);
    let mut second = Node::new(dir.path(), "second", &addresses[0], &addresses[1], "");
    let config = second.home.join("node.toml");
    let data = node.home.join("data");
    let text = format!(
        "name = \"n1\"\ndata_dir = {data:?}\n[listen]\nhttp = \"{}\"\npeer = \"{}\"\n",
        addresses[0], addresses[1]
    );
    fs::write(config, text).unwrap();
    second.start();
    assert_eq!(second.exit(), 1);
    assert!(
        second.log().contains("is in use by another process"),
        "{}",
        second.log()
    );
    assert_eq!(done(&endpoint, &["kv", "get", "a"])["value"], "1");
}

#[test]
fn single_node_with_a_damaged_log_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, endpoint) = alone(dir.path());
    node.signal("TERM");
    assert_eq!(node.exit(), 0);
    let data = node.home.join("data");
    let line = ["debug", "wal", data.to_str().unwrap()];
    let (code, sound) = ask(&endpoint, &line);
    assert_eq!((code, &sound["damaged"]), (0, &Value::Bool(false)));
    let segment = data.join("wal").join("00000000000000000001.wal");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[600] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let (code, broken) = ask(&endpoint, &line);
    assert_eq!((code, &broken["damaged"]), (7, &Value::Bool(true)));
    node.start();
    assert_eq!(node.exit(), 1);
    assert!(
        node.log().contains("no other member is configured"),
        "{}",
        node.log()
    );
    assert!(segment.exists(), "nothing was moved");
}

/// The configuration of three founding members. `addresses` has their HTTP addresses, then their
/// peer addresses.
fn members(addresses: &[String]) -> String {
    let member = |at: usize| {
        let (http, peer) = (&addresses[at], &addresses[at + 3]);
        format!("[[cluster.members]]\nname = \"n{at}\"\nhttp = \"{http}\"\npeer = \"{peer}\"\n")
    };
    (0..3).map(member).collect()
}

/// The client URLs of the founding members.
fn endpoints(addresses: &[String]) -> Vec<String> {
    let addresses = addresses[..3].iter();
    addresses
        .map(|address| format!("http://{address}"))
        .collect()
}

/// Starts the founding members.
fn trio(dir: &Path, addresses: &[String]) -> Vec<Node> {
    let members = members(addresses);
    let node = |at: usize| {
        let name = format!("n{at}");
        Node::new(dir, &name, &addresses[at], &addresses[at + 3], &members)
    };
    let mut nodes: Vec<Node> = (0..3).map(node).collect();
    nodes.iter_mut().for_each(Node::start);
    nodes
}

#[test]
fn node_with_a_lost_disk_rejoins_despite_an_old_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = free(6);
    let mut nodes = trio(dir.path(), &addresses);
    let endpoints = endpoints(&addresses);
    let all = endpoints.join(",");
    done(&all, &["kv", "put", "a", "1"]);
    for endpoint in &endpoints {
        done(endpoint, &["cluster", "snapshot"]);
    }
    let leader = done(&all, &["cluster", "info"])["leader"].as_u64().unwrap();
    // Founding members get their ids in the order of their names: n0 is 1.
    let lost = usize::try_from(leader % 3).unwrap();
    nodes[lost].kill();
    fs::remove_dir_all(nodes[lost].home.join("data")).unwrap();
    nodes[lost].start();
    until(WAIT_TIMEOUT, "three voters, one of them new", || {
        let (_, info) = ask(&all, &["cluster", "info"]);
        let members = info["members"].as_array()?.clone();
        let is_voter = |member: &Value| member["role"] == "leader" || member["role"] == "follower";
        let is_new = |member: &Value| member["id"] == 4 && member["name"] == format!("n{lost}");
        let settled = members.len() == 3 && members.iter().all(is_voter);
        (settled && members.iter().any(is_new)).then_some(())
    });
    let local = ["kv", "get", "a", "--consistency", "local"];
    assert_eq!(done(&endpoints[lost], &local)["value"], "1");
}

/// A manager n3 that joins the members at `addresses` with `token`.
fn newcomer(dir: &Path, own: [&str; 2], addresses: &[String], token: &str) -> Node {
    let file = dir.join("token");
    fs::write(&file, format!("{token}\n")).unwrap();
    let members = members(addresses);
    let cluster = format!("[cluster]\njoin = true\ntoken_file = {file:?}\n{members}");
    Node::new(dir, "n3", own[0], own[1], &cluster)
}

#[test]
fn manager_joins_with_a_token_and_a_dead_one_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = free(8);
    let mut nodes = trio(dir.path(), &addresses);
    let all = endpoints(&addresses).join(",");
    done(&all, &["kv", "put", "a", "1"]);
    let create = ["cluster", "token", "create", "--role", "manager"];
    let (revoked, workers) = (done(&all, &create), done(&all, &["cluster", "token"]));
    let revoke = ["cluster", "token", "rm", &revoked["id"].to_string()];
    done(&all, &revoke);
    // Log and API give the reason for the refusal, and never contain the token.
    for (made, why) in [
        (&revoked, "expired or revoked"),
        (&workers, "is for workers"),
    ] {
        let token = made["token"].as_str().unwrap();
        let mut outsider = newcomer(
            dir.path(),
            [&addresses[6], &addresses[7]],
            &addresses,
            token,
        );
        outsider.start();
        until(WAIT_TIMEOUT, why, || {
            outsider.log().contains(why).then_some(())
        });
        let (_, health) = ask(&format!("http://{}", addresses[6]), &["cluster", "health"]);
        assert!(health.to_string().contains(why), "{health}");
        assert!(!(outsider.log() + &health.to_string()).contains(token));
        outsider.kill();
        fs::remove_dir_all(&outsider.home).unwrap();
    }
    let made = done(&all, &create);
    let token = made["token"].as_str().unwrap();
    let mut fourth = newcomer(
        dir.path(),
        [&addresses[6], &addresses[7]],
        &addresses,
        token,
    );
    fourth.start();
    let voters = |many: usize| {
        until(WAIT_TIMEOUT, &format!("{many} voters"), || {
            let (_, info) = ask(&all, &["cluster", "info"]);
            let members = info["members"].as_array()?.clone();
            let is_voter =
                |member: &Value| member["role"] == "leader" || member["role"] == "follower";
            (members.len() == many && members.iter().all(is_voter)).then_some(info)
        })
    };
    voters(4);
    let tokens = done(&all, &["cluster", "token", "ls"]);
    let mut tokens = tokens["tokens"].as_array().unwrap().iter();
    let own = tokens.find(|token| token["id"] == made["id"]).unwrap();
    assert_eq!((&own["role"], &own["used"]), (&"manager".into(), &1.into()));
    done(&all, &["cluster", "token", "rm", &made["id"].to_string()]);
    // A demoted leader hands over, and its token does not make it a voter again.
    let id_of = |info: &Value| info["members"][3]["id"].clone();
    until(WAIT_TIMEOUT, "n3 leads", || {
        ask(&all, &["cluster", "transfer", "n3"]);
        let (_, info) = ask(&all, &["cluster", "info"]);
        (info["members"][3]["role"] == "leader" && info["id"] == id_of(&info)).then_some(())
    });
    let demote = ["node", "demote", "n3", "--timeout", "30s"];
    assert_eq!(ask(&all, &demote).0, 0);
    std::thread::sleep(Duration::from_secs(2));
    let info = done(&all, &["cluster", "info"]);
    assert_eq!(info["members"][3]["role"], "learner");
    assert_eq!(ask(&all, &demote).0, 4);
    done(&all, &["node", "promote", "n3"]);
    let leader = voters(4)["leader"].as_u64().unwrap();
    // Founding members get their ids in the order of their names: n0 is 1.
    let dead = usize::try_from(leader % 3).unwrap();
    nodes[dead].kill();
    done(&all, &["kv", "put", "a", "2"]);
    done(&all, &["cluster", "members", "remove", &format!("n{dead}")]);
    voters(3);
    done(&all, &["kv", "put", "a", "3"]);
    let at_fourth = format!("http://{}", addresses[6]);
    assert_eq!(done(&at_fourth, &["kv", "get", "a"])["value"], "3");
    assert!(!fourth.log().contains(token));
    let case = dir.path().join("case");
    let diagnose = [
        "cluster",
        "diagnose",
        case.to_str().unwrap(),
        "--profile",
        "200ms",
    ];
    assert_eq!(ask(&all, &diagnose).0, 0);
    let saved = |name: &str| fs::read_to_string(case.join(name)).unwrap();
    assert!(saved("n3-log.txt").contains("membership changed"));
    assert!(saved("n3-profile.json").contains("\"store\""));
}

#[test]
fn managers_without_logs_create_no_new_cluster_and_recover_with_a_majority() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = free(6);
    let mut nodes = trio(dir.path(), &addresses);
    let endpoints = endpoints(&addresses);
    let all = endpoints.join(",");
    done(&all, &["kv", "put", "a", "1"]);
    let created = done(&all, &["cluster", "info"])["created"].clone();
    assert_eq!(created["by"], serde_json::json!(["n0", "n1", "n2"]));
    // The third node may be slower than a write that needs two.
    for node in &nodes {
        node.wait_for_log("created a new, empty cluster");
    }
    nodes.iter_mut().for_each(Node::kill);
    for node in &nodes {
        fs::rename(node.home.join("data/wal"), node.home.join("wal")).unwrap();
    }
    for _ in 0..2 {
        nodes.iter_mut().for_each(Node::start);
        for endpoint in &endpoints {
            until(
                WAIT_TIMEOUT,
                "each node reports the loss and what to do",
                || {
                    let answer = ask(endpoint, &["cluster", "health"]).1.to_string();
                    let words = [
                        "the log of this member is missing",
                        "no new cluster is created",
                        "put back the data directories of a quorum",
                    ];
                    words
                        .iter()
                        .all(|phrase| answer.contains(phrase))
                        .then_some(())
                },
            );
        }
        nodes.iter_mut().for_each(Node::kill);
    }
    for node in &nodes[1..] {
        fs::remove_dir_all(node.home.join("data/wal")).unwrap();
        fs::rename(node.home.join("wal"), node.home.join("data/wal")).unwrap();
    }
    nodes.iter_mut().for_each(Node::start);
    assert_eq!(done(&all, &["kv", "get", "a"])["value"], "1");
    until(WAIT_TIMEOUT, "n0 is a voter under a new id", || {
        let (_, info) = ask(&all, &["cluster", "info"]);
        let members = info["members"].as_array()?.clone();
        let new = members.iter().find(|member| member["id"] == 4)?;
        (members.len() == 3 && new["name"] == "n0" && new["role"] != "learner").then_some(())
    });
    // It learned from the others how the cluster was created.
    let answer = &done(&endpoints[0], &["cluster", "info"])["created"];
    assert_eq!(answer["by"], created["by"]);
}

#[test]
fn recreated_cluster_reports_that_it_is_new() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, endpoint) = alone(dir.path());
    let info = |endpoint: &str| {
        until(
            WAIT_TIMEOUT,
            "the node knows when its cluster was created",
            || {
                let (_, info) = ask(endpoint, &["cluster", "info"]);
                info.get("created").is_some().then_some(info)
            },
        )
    };
    let before = info(&endpoint);
    node.kill();
    fs::remove_dir_all(node.home.join("data")).unwrap();
    node.start();
    let after = info(&endpoint);
    assert_ne!(before["cluster_id"], after["cluster_id"]);
    let at = |info: &Value| info["created"]["at_ms"].as_u64().unwrap();
    assert!(at(&after) > at(&before));
    let count = node.log().matches("created a new, empty cluster").count();
    assert_eq!(count, 2, "{}", node.log());
    let health = ask(&endpoint, &["cluster", "health"]).1.to_string();
    assert!(health.contains("at_ms"), "{health}");
}

#[test]
fn second_node_with_a_members_name_does_not_replace_it() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = free(8);
    let mut nodes = trio(dir.path(), &addresses);
    let all = endpoints(&addresses).join(",");
    done(&all, &["kv", "put", "a", "1"]);
    let leader = done(&all, &["cluster", "info"])["leader"].as_u64().unwrap();
    // Founding members get their ids in the order of their names: n0 is 1.
    let away = usize::try_from(leader % 3).unwrap();
    let name = format!("n{away}");
    nodes[away].kill();
    // This one joins, and has its own address.
    let others = members(&addresses).replace(&format!("\"{name}\""), "\"other\"");
    let joins = format!("[cluster]\njoin = true\n{others}");
    let twins = dir.path().join("twins");
    let mut twin = Node::new(&twins, &name, &addresses[6], &addresses[7], &joins);
    twin.start();
    twin.wait_for_log("and this node has a different address");
    twin.kill();
    fs::remove_dir_all(&twin.home).unwrap();
    // This one has a copy of the member's whole configuration.
    let mut twin = Node::new(
        &twins,
        &name,
        &addresses[6],
        &addresses[7],
        &members(&addresses),
    );
    twin.start();
    thread::sleep(Duration::from_secs(5));
    nodes[away].start();
    until(WAIT_TIMEOUT, "the member is back", || {
        let (_, info) = ask(&all, &["cluster", "info"]);
        let mut members = info["members"].as_array()?.iter();
        let own = members.find(|member| member["id"] == away + 1)?;
        (own["name"] == name.as_str() && own["role"] != "learner").then_some(())
    });
    done(&all, &["kv", "put", "a", "2"]);
    let own = format!("http://{}", addresses[away]);
    until(WAIT_TIMEOUT, "the member has the new value", || {
        let (_, found) = ask(&own, &["kv", "get", "a", "--consistency", "local"]);
        (found["value"] == "2").then_some(())
    });
}

#[test]
fn manager_files_are_private() {
    /// Everything below `dir` that other users can read or enter.
    fn open(dir: &Path) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let metadata = fs::symlink_metadata(&path).unwrap();
            if metadata.is_dir() {
                found.extend(open(&path));
            }
            found.extend((metadata.permissions().mode() & 0o077 != 0).then_some(path));
        }
        found
    }
    let dir = tempfile::tempdir().unwrap();
    let (mut node, endpoint) = alone(dir.path());
    done(&endpoint, &["cluster", "snapshot"]);
    let data = node.home.join("data");
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((open(&data), mode(&data)), (vec![], 0o700));
    node.kill();
    // Permissions as older versions left them.
    let mut opened = Command::new("chmod");
    opened.args(["-R", "a+rX"]).arg(&data);
    assert!(opened.status().unwrap().success());
    node.start();
    done(&endpoint, &["kv", "put", "a", "2"]);
    assert_eq!((open(&data), mode(&data)), (vec![], 0o700));
}
