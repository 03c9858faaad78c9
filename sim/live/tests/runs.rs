//! Tests of `storm live` with short runs on real processes: a correct program passes, one that
//! loses acknowledged writes fails, and scenarios that real processes cannot run are refused at the
//! start.
//!
//! They use the `seaworthy` that cargo has built last: run them together with its tests
//! (`--workspace`), or after `cargo build`.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "these tests run programs as the operating system does"
)]

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::iter;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout for everything that is normally quick.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The program behind `storm live`.
const LIVE: &str = env!("CARGO_BIN_EXE_storm-live");

/// The program of the nodes. Cargo names only the programs of this package.
fn product() -> String {
    let path = Path::new(LIVE).with_file_name("seaworthy");
    assert!(path.is_file(), "run `cargo build` first");
    path.display().to_string()
}

/// Calls `look` until it returns something.
fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Runs `storm live`. Returns the exit code and all output.
fn live(args: &[&str]) -> (i32, String) {
    let mut command = Command::new(LIVE);
    command.args(args).stdin(Stdio::null());
    let output = command.output().expect("the program was built");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code().expect("no signal ended it"),
        String::from_utf8(text).expect("the program writes text"),
    )
}

/// A plan of a few seconds: three nodes, and one step two seconds after the start.
fn short_plan(who: &str, how: &str) -> Value {
    let (code, text) = live(&["leader-crash", "--seed", "3", "--print-plan"]);
    assert_eq!(code, 0, "{text}");
    let mut plan: Value = serde_json::from_str(&text).expect("a plan is JSON");
    let step = &mut plan["steps"][0];
    step["at"] = json!({ "secs": 2, "nanos": 0 });
    step["step"]["do"] =
        json!({ "kind": "crash", "who": who, "how": [how], "down_s": { "low": 1.0, "high": 1.0 } });
    plan["steps"] = json!([step]);
    plan["duration"] = json!({ "secs": 5, "nanos": 0 });
    plan["nodes"] = json!(3);
    plan["profile"] = json!("lan");
    plan["client_config"]["busy"] = json!([]);
    plan
}

/// A plan of a few seconds with two workers. Of the steps of `scenario` it keeps only `label`, with
/// `changes` to its action.
fn plan_with_workers(scenario: &str, label: &str, changes: &Value) -> Value {
    let (code, text) = live(&[scenario, "--seed", "1", "--print-plan"]);
    assert_eq!(code, 0, "{text}");
    let mut plan: Value = serde_json::from_str(&text).expect("a plan is JSON");
    let steps = plan["steps"].as_array().expect("a plan has steps");
    let step = steps
        .iter()
        .find(|planned| planned["step"]["label"] == label);
    let mut step = step.expect("there is such a step").clone();
    step["at"] = json!({ "secs": 1, "nanos": 0 });
    for (key, value) in changes.as_object().expect("changes have names") {
        step["step"]["do"][key] = value.clone();
    }
    plan["steps"] = json!([step]);
    plan["duration"] = json!({ "secs": 6, "nanos": 0 });
    plan["profile"] = json!("lan");
    plan["nodes"] = json!(3);
    plan["workers"] = json!(2);
    plan
}

/// Runs a plan with `program` for every node.
fn carry_out(dir: &Path, plan: &Value, program: &str, more: &[&str]) -> (i32, String) {
    let path = dir.join("plan.json");
    fs::write(&path, plan.to_string()).expect("the temporary directory is writable");
    let path = path.to_str().expect("a temporary folder has a plain name");
    live(&[&["--plan", path, "--program", program], more].concat())
}

#[test]
fn killed_leader_is_replaced_without_lost_writes() {
    let dir = tempfile::tempdir().unwrap();
    let record = dir.path().join("record.json");
    let kept = ["--record", record.to_str().unwrap()];
    let mut plan = short_plan("leader", "kill");
    // The speed of this machine is not under test.
    plan["duration"] = json!({ "secs": 8, "nanos": 0 });
    for expectation in plan["scenario"]["expect"].as_array_mut().unwrap() {
        if expectation["unit"] == "ms" {
            expectation["max"] = json!(20_000.0);
        }
    }
    let (code, text) = carry_out(dir.path(), &plan, &product(), &kept);
    assert_eq!(code, 0, "{text}");
    assert!(
        text.starts_with("LIVE, real processes, real time: leader-crash, seed 3"),
        "{text}"
    );
    for part in [
        "is KILLED (kill -9)",
        "LEADS term",
        "is started",
        "new_leader_ms@crash: ",
        "acknowledged_writes_lost: 0.0",
        "verdict: passed",
        "1 passed, 0 failed",
    ] {
        assert!(text.contains(part), "no '{part}' in:\n{text}");
    }
    let record: Value = serde_json::from_str(&fs::read_to_string(record).unwrap()).unwrap();
    let run = &record["runs"][0];
    assert!(run["acknowledged"].as_u64().unwrap() > 10, "{run}");
    assert_eq!(run["measures"].as_array().unwrap().len(), 3, "{run}");
}

#[test]
fn nodes_that_lose_acknowledged_writes_fail_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let forgetful = dir.path().join("forgetful");
    // Each node starts with an empty disk. When all are restarted together, the data is lost.
    let product = product();
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = server ] && rm -rf \"${{3%/*}}/data\"\nexec {product} \"$@\"\n"
    );
    fs::write(&forgetful, script).unwrap();
    fs::set_permissions(&forgetful, Permissions::from_mode(0o755)).unwrap();
    let plan = short_plan("all", "kill");
    let (code, text) = carry_out(dir.path(), &plan, forgetful.to_str().unwrap(), &[]);
    assert_eq!(code, 1, "{text}");
    assert!(
        text.contains("verdict: FAILED: acknowledged_writes_lost"),
        "{text}"
    );
    assert!(text.contains("0 passed, 1 failed"), "{text}");
    let kept = text
        .split("logs and data: ")
        .nth(1)
        .expect("a failed run keeps its logs");
    let kept = Path::new(kept.lines().next().unwrap());
    assert!(kept.join("n1/log").is_file());
    fs::remove_dir_all(kept).unwrap();
}

#[test]
fn stopping_a_run_stops_its_processes() {
    let dir = tempfile::tempdir().unwrap();
    let plan = dir.path().join("plan.json");
    fs::write(&plan, short_plan("leader", "kill").to_string()).unwrap();
    let mut command = Command::new(LIVE);
    command.args(["--program", &product(), "--plan"]).arg(&plan);
    command.env("TMPDIR", dir.path()).stdin(Stdio::null());
    let storm = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let home = until("a home with logs", || {
        let homes = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().path());
        homes.into_iter().find(|home| home.join("n3/log").is_file())
    });
    let address = |name: &str| {
        let text = fs::read_to_string(home.join(name).join("node.toml")).unwrap();
        let line = text
            .lines()
            .find(|line| line.starts_with("http = "))
            .unwrap();
        line.split('"')
            .nth(1)
            .unwrap()
            .parse::<SocketAddr>()
            .unwrap()
    };
    let all = ["n1", "n2", "n3"].map(address);
    for address in all {
        until("a node that listens", || TcpStream::connect(address).ok());
    }
    let pid = storm.id().to_string();
    assert!(Command::new("kill").arg(pid).status().unwrap().success());
    let output = storm.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("terminated"));
    for address in all {
        assert!(
            TcpStream::connect(address).is_err(),
            "{address} is still served"
        );
    }
}

/// The processes that have not ended, each with its parent.
fn processes() -> BTreeMap<u32, u32> {
    let all = fs::read_dir("/proc").unwrap().flatten();
    let with_parent = |dir: fs::DirEntry| {
        let stat = fs::read_to_string(dir.path().join("stat")).ok()?;
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        fields.next().filter(|state| *state != "Z")?;
        let pid = dir.file_name().to_str()?.parse().ok()?;
        Some((pid, fields.next()?.parse().ok()?))
    };
    all.filter_map(with_parent).collect()
}

fn descendants(root: u32) -> Vec<u32> {
    let parents = processes();
    let ancestors = |pid: &u32| iter::successors(parents.get(pid), |pid| parents.get(pid));
    let is_below = |pid: &u32| ancestors(pid).any(|ancestor| *ancestor == root);
    parents.keys().copied().filter(is_below).collect()
}

#[test]
fn killing_a_run_ends_its_processes() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(LIVE);
    command.args(["worker-crash", "--seed", "1", "--program", &product()]);
    command.env("TMPDIR", dir.path()).stdin(Stdio::null());
    let mut storm = command.stdout(Stdio::null()).spawn().unwrap();
    // At least three managers and a worker, each with its watchdog.
    let started = until("its nodes", || {
        Some(descendants(storm.id())).filter(|pids| pids.len() >= 8)
    });
    storm.kill().unwrap();
    storm.wait().unwrap();
    until(&format!("the end of {started:?}"), || {
        let left = processes();
        (!started.iter().any(|pid| left.contains_key(pid))).then_some(())
    });
}

/// How long a worker is down or isolated in these tests: it misses heartbeats, but is not marked
/// down.
fn away() -> Value {
    json!({ "low": 3.0, "high": 3.0 })
}

#[test]
fn killed_worker_loses_no_task() {
    let dir = tempfile::tempdir().unwrap();
    let record = dir.path().join("record.json");
    let kept = ["--record", record.to_str().unwrap()];
    let changes = json!({ "who": "worker w1", "down_s": away() });
    let plan = plan_with_workers("worker-crash", "killed", &changes);
    let (code, text) = carry_out(dir.path(), &plan, &product(), &kept);
    assert_eq!(code, 0, "{text}");
    for part in [
        "3 nodes, 2 workers, profile lan",
        "All workers are ready.",
        "is KILLED (kill -9)",
        "task_starts@killed: 0.0",
        "tasks_missing@killed: 0.0",
        "writers_at_once: 1.0",
        "1 passed, 0 failed",
    ] {
        assert!(text.contains(part), "no '{part}' in:\n{text}");
    }
    let record: Value = serde_json::from_str(&fs::read_to_string(record).unwrap()).unwrap();
    assert_eq!(record["runs"][0]["workers"], 2, "{record}");
}

#[test]
fn isolated_worker_keeps_its_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let plan = plan_with_workers("worker-cut-off", "short", &json!({ "for_s": away() }));
    let (code, text) = carry_out(dir.path(), &plan, &product(), &[]);
    assert_eq!(code, 0, "{text}");
    for part in [
        "is CUT OFF from all managers",
        "is reached again",
        "task_starts@short: 0.0",
        "1 passed, 0 failed",
    ] {
        assert!(text.contains(part), "no '{part}' in:\n{text}");
    }
}

#[test]
fn worker_that_stops_its_tasks_fails_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let selfish = dir.path().join("selfish");
    let product = product();
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = worker ] && exec {product} \"$@\" --stop-tasks\nexec {product} \"$@\"\n"
    );
    fs::write(&selfish, script).unwrap();
    fs::set_permissions(&selfish, Permissions::from_mode(0o755)).unwrap();
    let changes = json!({ "who": "worker w1", "how": ["stop"], "down_s": away() });
    let plan = plan_with_workers("worker-crash", "killed", &changes);
    let (code, text) = carry_out(dir.path(), &plan, selfish.to_str().unwrap(), &[]);
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("verdict: FAILED: W-F37 "), "{text}");
    assert!(text.contains("verdict: FAILED: W-S21 "), "{text}");
    let kept = text.split("logs and data: ").nth(1).unwrap();
    fs::remove_dir_all(kept.lines().next().unwrap()).unwrap();
}

#[test]
fn unsupported_scenarios_are_refused_with_a_reason() {
    let (code, text) = live(&["partition-heal"]);
    assert_eq!(code, 2);
    assert!(text.contains("loopback cannot be cut"), "{text}");
    let (code, text) = live(&["many-faults"]);
    assert_eq!(code, 2);
    assert!(text.contains("continuous changes by operators"), "{text}");
    let (code, text) = live(&["no-such-scenario"]);
    assert_eq!(code, 2);
    assert!(text.contains("there are: leader-crash, "), "{text}");
    let (code, text) = live(&["leader-crash", "--program", "/no/such/program"]);
    assert_eq!(code, 2);
    assert!(
        text.contains("there is no program /no/such/program"),
        "{text}"
    );
}
