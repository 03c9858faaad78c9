//! A fleet of three managers, three workers and their tasks as real processes on loopback, whose
//! parts are killed, stopped and isolated.
//!
//! This is a single test, because starting the fleet is expensive. Each timeout is a bound from
//! docs/reference/orchestration.md, section 7, plus a margin for a slow machine. Tasks write their
//! process ids, so that the operating system and not the cluster proves that nothing was restarted.

use crate::common::{PROGRAM, Server, ask, free_ports, leader, logged, three, whole};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

/// Poll interval.
const LOOK: Duration = Duration::from_millis(50);
/// Timeout for everything that is normally quick.
const SOON: Duration = Duration::from_secs(20);
/// T-8: a silent worker is marked down after 30 s, and its tasks run elsewhere 10 s later.
const DOWN: Duration = Duration::from_secs(60);
/// Replicas of the service.
const COPIES: usize = 6;

/// A worker and its process.
struct Worker {
    name: String,
    home: PathBuf,
    address: SocketAddr,
    managers: String,
    token: String,
    child: Option<Child>,
}

impl Worker {
    fn start(&mut self) {
        let mut command = logged(PROGRAM, &self.home);
        command.args(["worker", "start", "--join", &self.managers]);
        command.args(["--token", &self.token, "--name", &self.name]);
        command.arg("--data-dir").arg(self.home.join("data"));
        command.args(["--listen", &self.address.to_string()]);
        command.args(["--cpu", "8", "--memory", "8GiB"]);
        self.child = Some(command.spawn().unwrap());
    }

    fn signal(&self, name: &str) {
        signal(self.child.as_ref().unwrap().id(), name);
    }

    /// Kills the worker with SIGKILL. Its tasks keep running.
    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill()); // It may have ended already.
            child.wait().unwrap();
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = fs::read_to_string(self.home.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(30)..];
            eprintln!("--- last lines of {}:\n{}", self.name, last.join("\n"));
        }
    }
}

struct Fleet {
    managers: Vec<Server>,
    workers: Vec<Worker>,
    /// Where tasks write their process ids.
    pids: PathBuf,
}

impl Fleet {
    fn start(dir: &Path) -> Fleet {
        let mut managers = three(dir);
        managers.iter_mut().for_each(Server::start);
        whole(&managers);
        let made: Value = ask(managers[0].http, "POST", "/v1/tokens", "").unwrap();
        let join: Vec<String> = managers
            .iter()
            .map(|manager| format!("http://{}", manager.http))
            .collect();
        let ports = free_ports(3);
        let worker = |at: usize| {
            let (name, home) = (format!("w{at}"), dir.join(format!("w{at}")));
            fs::create_dir(&home).unwrap();
            Worker {
                name,
                home,
                address: ports[at],
                managers: join.join(","),
                token: made["token"].as_str().unwrap().to_owned(),
                child: None,
            }
        };
        let mut workers: Vec<Worker> = (0..3).map(worker).collect();
        workers.iter_mut().for_each(Worker::start);
        let pids = dir.join("pids");
        fs::create_dir(&pids).unwrap();
        let fleet = Fleet {
            managers,
            workers,
            pids,
        };
        fleet.within(SOON, "three workers are ready", || fleet.ready() == 3);
        fleet
    }

    /// The first response of any running manager.
    fn ask(&self, method: &str, path: &str, body: &str) -> Option<Value> {
        let mut answers = self
            .managers
            .iter()
            .filter(|manager| manager.child.is_some());
        answers.find_map(|manager| ask(manager.http, method, path, body).ok())
    }

    fn within(&self, bound: Duration, what: &str, is: impl Fn() -> bool) -> Duration {
        let began = Instant::now();
        while !is() {
            let tasks = || self.tasks();
            assert!(
                began.elapsed() < bound,
                "timeout after {bound:?}: {what}; {:#?}",
                tasks()
            );
            thread::sleep(LOOK);
        }
        began.elapsed()
    }

    fn nodes(&self) -> BTreeMap<String, String> {
        let answer = self.ask("GET", "/v1/nodes", "").unwrap_or_default();
        let nodes = answer["nodes"].as_array().cloned().unwrap_or_default();
        let text = |node: &Value, key: &str| node[key].as_str().unwrap_or_default().to_owned();
        nodes
            .iter()
            .map(|node| (text(node, "name"), text(node, "status")))
            .collect()
    }

    fn ready(&self) -> usize {
        self.nodes()
            .values()
            .filter(|status| *status == "ready")
            .count()
    }

    fn service(&self) -> Value {
        self.ask("GET", "/v1/services/web", "").unwrap_or_default()
    }

    fn is_converged(&self) -> bool {
        let service = self.service();
        service["converged"] == true && service["running_tasks"] == COPIES
    }

    /// State and node of the running tasks of the service, by id.
    fn tasks(&self) -> BTreeMap<u64, (String, String)> {
        let answer = self
            .ask("GET", "/v1/services/web/tasks", "")
            .unwrap_or_default();
        let tasks = answer["tasks"].as_array().cloned().unwrap_or_default();
        let text = |task: &Value, key: &str| task[key].as_str().unwrap_or_default().to_owned();
        let ends = ["complete", "failed", "rejected", "stopped"];
        let tasks = tasks.iter().map(|task| {
            (
                task["id"].as_u64().unwrap(),
                (text(task, "state"), text(task, "node")),
            )
        });
        tasks
            .filter(|(_, (state, _))| !ends.contains(&state.as_str()))
            .collect()
    }

    /// Running processes of tasks, as task and process id.
    fn processes(&self) -> BTreeSet<(String, u32)> {
        let files = fs::read_dir(&self.pids)
            .unwrap()
            .map(|entry| entry.unwrap());
        let all = files.flat_map(|file| {
            let task = file.file_name().into_string().unwrap();
            let text = fs::read_to_string(file.path()).unwrap();
            let pids: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
            pids.into_iter().map(move |pid| (task.clone(), pid))
        });
        all.filter(|(_, pid)| is_alive(*pid)).collect()
    }
}

fn is_alive(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill")
        .args(["-s", name, &pid.to_string()])
        .status();
    assert!(sent.unwrap().success(), "{name} {pid}");
}

/// The service. Each task appends its process id to a file and sleeps.
fn spec(pids: &Path, version: u32) -> String {
    let script = format!(
        "echo $$ >> {}/$SEAWORTHY_TASK; exec sleep 3600",
        pids.display()
    );
    json!({
        "name": "web",
        "replicas": COPIES,
        "command": ["sh", "-c", script],
        "env": { "VERSION": version.to_string() },
        "update": { "monitor_ms": 500 },
        "restart": { "delay_ms": 200 },
    })
    .to_string()
}

#[test]
fn services_survive_killed_and_stopped_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::start(dir.path());
    let made = fleet.ask("POST", "/v1/services", &spec(&fleet.pids, 1));
    assert!(made.is_some(), "the service is created");
    let took = fleet.within(SOON, "six replicas run", || fleet.is_converged());
    println!("fleet: {COPIES} replicas run after {} ms", took.as_millis());

    restarted_worker_takes_over_its_tasks(&mut fleet);
    worker_restarts_tasks_without_managers(&mut fleet);
    rollout_continues_after_the_leader_is_killed(&mut fleet);
    silent_worker_is_replaced_and_returns(&mut fleet);

    fleet.ask("DELETE", "/v1/services/web", "").unwrap();
    fleet.within(SOON, "every process has ended", || {
        fleet.processes().is_empty()
    });
}

/// The worker's process is killed. Its tasks continue, and nothing is restarted.
fn restarted_worker_takes_over_its_tasks(fleet: &mut Fleet) {
    let have_started = || fleet.processes().len() == COPIES;
    fleet.within(SOON, "the processes have written their ids", have_started);
    let (before, tasks) = (fleet.processes(), fleet.tasks());
    fleet.workers[0].kill();
    thread::sleep(Duration::from_secs(2));
    assert_eq!(
        fleet.processes(),
        before,
        "tasks keep running without their worker"
    );
    fleet.workers[0].start();
    let log = fleet.workers[0].home.join("log");
    let starts = || {
        fs::read_to_string(&log)
            .unwrap_or_default()
            .matches("worker started")
            .count()
    };
    fleet.within(SOON, "the worker is back", || {
        fleet.ready() == 3 && starts() >= 2
    });
    thread::sleep(Duration::from_secs(3));
    assert_eq!(
        (fleet.processes(), fleet.tasks()),
        (before, tasks),
        "nothing was restarted"
    );
}

/// All managers are killed. A task's process dies and is restarted by its worker. The managers
/// return and find the state unchanged.
fn worker_restarts_tasks_without_managers(fleet: &mut Fleet) {
    let (before, tasks) = (fleet.processes(), fleet.tasks());
    fleet.managers.iter_mut().for_each(Server::kill);
    let victim = before.first().unwrap().clone();
    signal(victim.1, "KILL");
    fleet.within(SOON, "the worker restarts the task by itself", || {
        let now = fleet.processes();
        now.len() == COPIES && !now.contains(&victim)
    });
    let alone = fleet.processes();
    fleet.managers.iter_mut().for_each(Server::start);
    whole(&fleet.managers);
    fleet.within(SOON, "the managers report six replicas", || {
        fleet.is_converged() && fleet.ready() == 3
    });
    thread::sleep(Duration::from_secs(2));
    assert_eq!(
        (fleet.processes(), fleet.tasks()),
        (alone, tasks),
        "nothing else was restarted"
    );
}

/// T-13: the leader is killed during a rollout. The rollout completes, and six replicas run at
/// every moment.
fn rollout_continues_after_the_leader_is_killed(fleet: &mut Fleet) {
    let old = fleet.processes();
    fleet
        .ask("PUT", "/v1/services/web", &spec(&fleet.pids, 2))
        .unwrap();
    let begun = |fleet: &Fleet| !fleet.processes().is_subset(&old);
    fleet.within(SOON, "the rollout begins", || begun(fleet));
    let victim = leader(&fleet.managers);
    fleet.managers[victim].kill();
    let began = Instant::now();
    let mut done = false;
    while !done {
        assert!(
            began.elapsed() < DOWN,
            "the rollout does not end: {}",
            fleet.service()
        );
        let alive = fleet.processes().len();
        assert!(
            (COPIES..=COPIES + 1).contains(&alive),
            "{alive} processes during the rollout"
        );
        done = fleet.is_converged() && fleet.service()["updated_tasks"] == COPIES;
        thread::sleep(LOOK);
    }
    println!(
        "fleet: a rollout of {COPIES} replicas with a killed leader took {} ms",
        began.elapsed().as_millis()
    );
    assert_eq!(fleet.service()["rollout"]["failures"], 0);
    assert!(fleet.processes().is_disjoint(&old));
    fleet.managers[victim].start();
    whole(&fleet.managers);
}

/// T-8, W-S25: a worker that is silent for a minute is replaced. When it returns, no task runs
/// twice.
fn silent_worker_is_replaced_and_returns(fleet: &mut Fleet) {
    let lost: BTreeSet<(String, u32)> = {
        let tasks = fleet.tasks();
        let of_w1 = tasks.iter().filter(|(_, (_, node))| node == "w1");
        let names: BTreeSet<String> = of_w1.map(|(id, _)| id.to_string()).collect();
        fleet
            .processes()
            .into_iter()
            .filter(|(task, _)| names.contains(task))
            .collect()
    };
    assert!(!lost.is_empty(), "w1 has tasks");
    fleet.workers[1].signal("STOP");
    let began = Instant::now();
    fleet.within(DOWN, "the silent worker is down", || {
        fleet
            .nodes()
            .get("w1")
            .is_some_and(|status| status == "down")
    });
    let down = began.elapsed();
    fleet.within(SOON, "its tasks run elsewhere", || {
        // Until the next pass of the scheduler, the service still counts those of w1.
        let tasks = fleet.tasks().into_values();
        tasks
            .filter(|(state, node)| state == "running" && node != "w1")
            .count()
            == COPIES
    });
    let elsewhere = began.elapsed();
    println!(
        "fleet: a silent worker was down after {} ms, its tasks ran elsewhere after {} ms",
        down.as_millis(),
        elsewhere.as_millis()
    );
    assert!(down >= Duration::from_secs(28), "not before the bound");
    assert!(
        lost.is_subset(&fleet.processes()),
        "its tasks keep running while it is silent"
    );
    fleet.workers[1].signal("CONT");
    fleet.within(SOON, "the superseded tasks have ended", || {
        fleet.ready() == 3
            && fleet.processes().is_disjoint(&lost)
            && fleet.processes().len() == COPIES
    });
    fleet.within(SOON, "the service has converged", || fleet.is_converged());
}
