//! When a program that runs other processes is killed, all of them end, too.

use crate::common::{free_ports, until};
use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for everything that is normally quick.
const SOON: Duration = Duration::from_secs(60);

/// Process id and start time, which together identify a process.
type Name = (u32, String);

/// Parent, state and start time of an existing process.
fn stat(pid: u32) -> Option<(u32, String, String)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let words: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some((
        words[1].parse().ok()?,
        words[0].to_owned(),
        words[19].to_owned(),
    ))
}

/// All descendants of the process `root`.
fn descendants(root: u32) -> BTreeMap<u32, String> {
    let dirs = fs::read_dir("/proc").unwrap().flatten();
    let pids = dirs.filter_map(|dir| dir.file_name().to_str()?.parse::<u32>().ok());
    let all: Vec<(u32, u32, String)> = pids
        .filter_map(|pid| stat(pid).map(|(parent, _, begun)| (pid, parent, begun)))
        .collect();
    let mut found = BTreeMap::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        for (pid, _, begun) in all.iter().filter(|process| process.1 == parent) {
            if found.insert(*pid, begun.clone()).is_none() {
                parents.push(*pid);
            }
        }
    }
    found
}

fn is_there((pid, begun): &Name) -> bool {
    stat(*pid).is_some_and(|(_, state, since)| since == *begun && state != "Z")
}

/// A program that is killed at the end of the test.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// The command lines of the processes, for a message.
fn describe_all(names: &[Name]) -> Vec<String> {
    let line = |(pid, _): &Name| fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let lines = names.iter().map(line);
    lines
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .collect()
}

/// Kills a program and checks that all its descendants end soon.
fn all_end_with(program: Program, least: usize) {
    let began: Vec<Name> = descendants(program.0.id()).into_iter().collect();
    assert!(began.len() >= least, "{:?}", describe_all(&began));
    drop(program);
    let begun = Instant::now();
    loop {
        let left: Vec<Name> = began
            .iter()
            .filter(|name| is_there(name))
            .cloned()
            .collect();
        if left.is_empty() {
            return;
        }
        assert!(
            begun.elapsed() < SOON,
            "left behind: {:?}",
            describe_all(&left)
        );
        thread::sleep(Duration::from_millis(50));
    }
}

fn seaworthy(args: &[&str], endpoint: &str) -> bool {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    command.args(["--endpoints", endpoint]).args(args);
    let ran = command.env_clear().stdin(Stdio::null()).output().unwrap();
    ran.status.success()
}

fn dev(dir: &Path, base: u16) -> Program {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    command.args(["dev", "--managers", "1", "--workers", "1"]);
    command.args(["--port-base", &base.to_string()]);
    command.arg("--data-dir").arg(dir);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    Program(command.stderr(Stdio::null()).spawn().unwrap())
}

#[test]
fn tasks_and_proxy_of_killed_dev_end() {
    let dir = tempfile::tempdir().unwrap();
    let base = test_ports::dev_base();
    let program = dev(dir.path(), base);
    let endpoint = format!("http://127.0.0.1:{}", base + 1);
    let create = ["service", "create", "web", "--replicas", "2", "--wait"];
    let port = free_ports(1)[0];
    let publish = ["--publish", &port.port().to_string()];
    let create = [
        &create[..],
        &publish,
        &["--", "sh", "-c", "sleep 1000 & wait"],
    ]
    .concat();
    // On a busy machine, the first call may create the service without a response in time.
    let wait = ["service", "scale", "web", "2", "--wait"];
    until(SOON, "a worker that runs tasks", || {
        (seaworthy(&create, &endpoint) || seaworthy(&wait, &endpoint)).then_some(())
    });
    until(SOON, "the proxy", || {
        dir.path().join("w1/proxy.sock").exists().then_some(())
    });
    // Two tasks with one child each, one watchdog per task, and the proxy.
    all_end_with(program, 7);
}

#[test]
fn worker_as_process_1_leaves_no_zombies() {
    let namespace = ["--pid", "--fork", "--kill-child", "--mount-proc"];
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(namespace).stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    if !unshare().arg("true").status().unwrap().success() {
        return test_skip::skip("needs root");
    }
    let dir = tempfile::tempdir().unwrap();
    let http = free_ports(1)[0].to_string();
    // Two orphans that process 1 must reap.
    let script = r#"(sleep 0.2 & sleep 0.2 &); exec "$@""#;
    let mut command = unshare();
    command.args(["sh", "-c", script, "sh", env!("CARGO_BIN_EXE_seaworthy")]);
    command.args(["worker", "start", "--name", "w1", "--listen", &http]);
    command.args(["--join", "http://127.0.0.1:1", "--token", "none"]);
    command.arg("--data-dir").arg(dir.path());
    let mut program = Program(command.spawn().unwrap());
    until(SOON, "the worker", || TcpStream::connect(&http).ok());
    let root = program.0.id();
    until(SOON, "process 1 and the worker alone", || {
        (descendants(root).len() == 2).then_some(())
    });
    let mut below = descendants(root).into_keys();
    let first = below.find(|pid| stat(*pid).is_some_and(|(parent, ..)| parent == root));
    let first = first.unwrap().to_string();
    assert!(Command::new("kill").arg(first).status().unwrap().success());
    let ended = until(SOON, "its end", || program.0.try_wait().unwrap());
    assert_eq!(ended.code(), Some(0), "process 1 forwards signals");
}
