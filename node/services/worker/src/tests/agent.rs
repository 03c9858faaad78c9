//! Tests of the complete worker: main loop, registrations, disk and HTTP server.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and sockets"
)]

use super::environment::{ManagerMode, TestCluster};
use super::{assignment, writer};
use crate::task::types::{ProcessHandle, Signal};
use base::types::TaskId;
use service::{Desired, Spec, State};
use worker_protocol::assignment::Assignment;

fn web(id: u64) -> Assignment {
    let mut spec = Spec::new("web", &["web"]);
    spec.restart.delay_ms = 10;
    assignment(id, spec)
}

impl TestCluster {
    /// Waits until managers have received a report that the task is in `state`.
    async fn hears(&self, task: u64, state: State) {
        let heard = |cluster: &TestCluster| {
            let script = cluster.script();
            let report = script.reports.get(&TaskId(task));
            report.is_some_and(|report| report.observation.state == state)
        };
        self.until(&format!("{task} is {state}"), heard).await;
    }

    fn beats(&self) -> u64 {
        self.script().beats.values().sum()
    }
}

#[tokio::test]
async fn a_killed_worker_adopts_its_tasks_after_its_restart() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1), web(2)]);
    cluster.hears(1, State::Running).await;
    cluster.hears(2, State::Running).await;
    worker.kill().await;
    cluster.table.end(2, 1, 0);
    cluster.table.lock().found_fails = 2; // Until `found` succeeds, nothing is started.
    let worker = cluster.start().await;
    cluster
        .until("task 2 again", |cluster| {
            cluster.table.lock().started.len() == 3
        })
        .await;
    let status = cluster
        .until_status(&worker, "a registration", |status| {
            status.connection.registered
        })
        .await;
    assert_eq!(status.epoch.0, 2, "a new process has a new registration");
    let started = cluster.table.lock().started.clone();
    let wanted = [(TaskId(1), 1), (TaskId(2), 1), (TaskId(2), 2)];
    assert_eq!(started, wanted, "a running task is not restarted");
    let last = cluster.script().hellos.last().cloned().unwrap();
    assert!(last.process_restarted);
    assert_eq!(last.tasks[&TaskId(1)].state, State::Running);
    // Adopted processes are watched too.
    cluster.table.end(1, 1, 3);
    cluster
        .until("task 1 again", |cluster| {
            cluster.table.lock().started.contains(&(TaskId(1), 2))
        })
        .await;
    worker.stop().await;
    let alive = cluster.table.lock().alive.len();
    assert_eq!(alive, 2, "a stopped worker leaves its tasks running");
}

#[tokio::test]
async fn data_of_unknown_tasks_is_removed_at_startup() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    worker.kill().await;
    let orphan = (TaskId(3), 1);
    {
        let mut table = cluster.table.lock();
        table.alive.insert(orphan, ProcessHandle("3.1".to_owned()));
        table.kept = [1, 2, 3].map(TaskId).to_vec();
    }
    let worker = cluster.start().await;
    cluster
        .until("the orphan is killed", |cluster| {
            cluster.table.lock().orphans.contains(&orphan)
        })
        .await;
    worker.stop().await;
    assert_eq!(cluster.table.lock().forgotten, [TaskId(2)]);
}

#[tokio::test]
async fn unassigned_tasks_are_stopped_and_removed() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1), web(2)]);
    cluster.hears(1, State::Running).await;
    cluster.hears(2, State::Running).await;
    let stopped = Assignment {
        desired: Desired::Stop,
        ..web(1)
    };
    cluster.script().assign(vec![stopped]);
    cluster.hears(1, State::Stopped).await;
    cluster
        .until("2 is removed", |cluster| {
            cluster.table.lock().forgotten == [TaskId(2)]
        })
        .await;
    assert!(cluster.table.lock().alive.is_empty());
    worker.stop_with_tasks(std::time::Duration::ZERO).await;
}

#[tokio::test]
async fn while_the_disk_fails_nothing_starts_and_running_tasks_continue() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    // A directory in place of the temporary file makes all writes fail.
    let obstacle = cluster.dir().join("worker.state.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    cluster.script().assign(vec![web(1), web(2)]);
    let status = cluster
        .until_status(&worker, "an unsaved state", |status| {
            status.unsaved.is_some() && status.tasks.len() == 2
        })
        .await;
    assert!(!status.problems().is_empty());
    let before = cluster.beats();
    cluster
        .until("heartbeats", |cluster| cluster.beats() > before + 3)
        .await;
    assert_eq!(cluster.table.lock().started.len(), 1, "nothing is started");
    assert!(!cluster.script().reports.contains_key(&TaskId(2)));
    // A task is stopped immediately, even if the disk fails.
    cluster.script().assign(vec![web(2)]);
    cluster
        .until("1 has ended", |cluster| {
            cluster.table.lock().alive.is_empty()
        })
        .await;
    // Its files may be what fills the disk.
    cluster
        .until("1 is removed", |cluster| {
            cluster.table.lock().forgotten == [TaskId(1)]
        })
        .await;
    std::fs::remove_dir(&obstacle).unwrap();
    cluster.hears(2, State::Running).await;
    let status = cluster
        .until_status(&worker, "no complaint", |status| {
            status.problems().is_empty()
        })
        .await;
    assert_eq!(status.effects_held, 0);
    worker.kill().await;
}

#[tokio::test]
async fn tasks_run_without_managers_and_reports_follow_later() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    cluster.script().modes.insert(0, ManagerMode::Silent);
    cluster
        .until_status(&worker, "no registration", |status| {
            !status.connection.registered
        })
        .await;
    cluster.table.end(1, 1, 7);
    cluster
        .until("a restart without managers", |cluster| {
            cluster.table.lock().started.len() == 2
        })
        .await;
    cluster.script().modes.clear();
    cluster
        .until("the report of the restart", |cluster| {
            let script = cluster.script();
            script.reports[&TaskId(1)].observation.attempts == 2
        })
        .await;
    assert_eq!(cluster.script().hellos.len(), 2);
    assert_eq!(
        cluster.script().epoch,
        1,
        "the worker's process was not restarted"
    );
    worker.kill().await;
}

#[tokio::test]
async fn the_worker_switches_managers_without_a_new_registration() {
    for mode in [ManagerMode::Silent, ManagerMode::Lost] {
        let cluster = TestCluster::new(2).await;
        let worker = cluster.start().await;
        cluster
            .until("heartbeats", |cluster| cluster.beats() > 2)
            .await;
        let first = *cluster.script().beats.keys().next().unwrap();
        let other = 1 - first;
        cluster.script().modes.insert(first, mode);
        cluster
            .until("heartbeats at the other manager", |cluster| {
                cluster.script().beats.get(&other).copied() > Some(2)
            })
            .await;
        // Assignments also come from the other manager.
        cluster.script().assign(vec![web(1)]);
        cluster.hears(1, State::Running).await;
        assert_eq!(cluster.script().hellos.len(), 1, "{mode:?}");
        worker.kill().await;
    }
}

#[tokio::test]
async fn a_short_heartbeat_interval_also_shortens_the_timeout_of_a_manager() {
    let mut cluster = TestCluster::new(2).await;
    // With its own settings, the worker would neither send a heartbeat nor switch managers during
    // this test.
    let hours = std::time::Duration::from_secs(36_000);
    (
        cluster.knobs.worker_heartbeat,
        cluster.knobs.worker_call_timeout,
    ) = (hours, hours);
    (
        cluster.knobs.worker_retry_min,
        cluster.knobs.worker_retry_max,
    ) = (hours, hours);
    cluster.script().heartbeat_interval_ms = Some(50);
    let worker = cluster.start().await;
    cluster
        .until("heartbeats", |cluster| cluster.beats() > 4)
        .await;
    let first = *cluster.script().beats.keys().next().unwrap();
    cluster.script().modes.insert(first, ManagerMode::Silent);
    cluster
        .until("heartbeats at the other manager", |cluster| {
            cluster.script().beats.get(&(1 - first)).copied() > Some(2)
        })
        .await;
    assert_eq!(cluster.script().hellos.len(), 1);
    worker.kill().await;
}

#[tokio::test]
async fn the_worker_registers_again_when_its_registration_is_over() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    cluster.script().is_over = true;
    let status = cluster
        .until_status(&worker, "the next registration", |status| {
            status.epoch.0 == 2 && status.connection.registered
        })
        .await;
    assert!(!cluster.script().hellos[1].process_restarted);
    assert_eq!(status.tasks.len(), 1);
    assert_eq!(cluster.table.lock().started.len(), 1);
    worker.kill().await;
}

/// One of its managers may have been replaced by a cluster that was restored from a backup.
#[tokio::test]
async fn a_worker_that_one_manager_refuses_registers_with_the_next_one() {
    let cluster = TestCluster::new(2).await;
    let worker = cluster.start().await;
    cluster
        .until("heartbeats", |cluster| cluster.beats() > 2)
        .await;
    {
        let mut script = cluster.script();
        let current = *script.beats.keys().next().unwrap();
        script
            .modes
            .insert(current, ManagerMode::RefusesRegistrations);
        script.is_over = true;
    }
    cluster
        .until("the next registration", |cluster| {
            cluster.script().hellos.len() == 2
        })
        .await;
    worker.kill().await;
}

#[tokio::test]
async fn a_removed_worker_stops_its_tasks_and_reports_why() {
    let cluster = TestCluster::new(2).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1), web(2)]);
    cluster.hears(1, State::Running).await;
    cluster.hears(2, State::Running).await;
    cluster.script().is_removed = true;
    let status = cluster
        .until_status(&worker, "the end of its tasks", |status| {
            status.connection.removed && status.tasks.is_empty()
        })
        .await;
    assert!(cluster.table.lock().alive.is_empty());
    let problems = status.problems();
    assert_eq!(problems, ["worker w1 was removed from this cluster"]);
    // The worker registers again, but rarely; each delay is at least 50 ms by now.
    let asked = cluster.script().hellos.len();
    assert!(asked <= 4, "{asked} registrations");
    // The cluster accepts the worker again, for example after a restore.
    cluster.script().is_removed = false;
    cluster
        .until_status(&worker, "a registration", |status| {
            status.connection.registered && !status.connection.removed
        })
        .await;
    worker.kill().await;
}

#[tokio::test]
async fn a_leased_task_is_stopped_before_its_lease_expires() {
    let cluster = TestCluster::new(1).await;
    cluster.script().lease_ms = 1_500;
    let worker = cluster.start().await;
    cluster
        .script()
        .assign(vec![assignment(1, writer("data")), web(2)]);
    cluster.hears(1, State::Running).await;
    cluster.hears(2, State::Running).await;
    cluster.script().modes.insert(0, ManagerMode::Silent);
    let status = cluster
        .until_status(&worker, "the end of the writer", |status| {
            status.tasks[0].observation.state == State::Stopped
        })
        .await;
    assert!(status.lease_left_ms > 0, "stopped before the lease expires");
    worker.kill().await;
    let table = cluster.table.lock();
    assert_eq!(table.signals[0].1, Signal::Term);
    let alive: Vec<TaskId> = table.alive.keys().map(|(task, _)| *task).collect();
    assert_eq!(alive, [TaskId(2)], "the other task needs no lease");
}

#[tokio::test]
async fn managers_are_remembered_across_restarts() {
    let cluster = TestCluster::new(2).await;
    let worker = cluster.start().await;
    cluster
        .until("heartbeats", |cluster| cluster.beats() > 0)
        .await;
    worker.stop().await;
    let text = std::fs::read_to_string(cluster.dir().join("managers.json")).unwrap();
    let managers: Vec<String> = serde_json::from_str(&text).unwrap();
    assert_eq!(managers.len(), 2);
    // A corrupt list must not prevent the start.
    std::fs::write(cluster.dir().join("managers.json"), "{").unwrap();
    let worker = cluster.start().await;
    let before = cluster.beats();
    cluster
        .until("heartbeats again", |cluster| cluster.beats() > before)
        .await;
    worker.kill().await;
}

#[tokio::test]
async fn silent_callers_do_not_block_the_http_server() {
    let cluster = TestCluster::new(1).await;
    let address = cluster.start().await.http_address;
    let asking = async {
        let mut silent = Vec::new();
        for _ in 0..300 {
            silent.push(cluster.env.net.connect(&address).await.unwrap());
        }
        cluster.get(&address, "/elsewhere").await
    };
    let answer = cluster
        .env
        .clock
        .timeout(std::time::Duration::from_secs(10), asking);
    assert!(answer.await.unwrap().starts_with("HTTP/1.1 404"));
}

#[tokio::test]
async fn the_http_server_reports_status_metrics_and_tasks() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    let address = worker.http_address.clone();
    let health = cluster.get(&address, "/health").await;
    assert!(health.starts_with("HTTP/1.1 200"), "{health}");
    assert!(health.contains("\"status\":\"healthy\""), "{health}");
    let metrics = cluster.get(&address, "/metrics").await;
    for line in [
        "seaworthy_worker_tasks{state=\"running\"} 1",
        "seaworthy_worker_registered 1",
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }
    let tasks = cluster.get(&address, "/v1/tasks").await;
    assert!(tasks.contains("\"state\":\"running\""), "{tasks}");
    for (path, status) in [
        ("/v1/tasks/1/logs", 404),
        ("/v1/tasks/x/logs", 400),
        ("/v1/tasks/1/logs?stream=x", 400),
        ("/elsewhere", 404),
    ] {
        let answer = cluster.get(&address, path).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{answer}"
        );
        assert!(answer.contains("\"message\""), "{answer}");
    }
    // Requests that a web page can make a browser send.
    for headers in [
        "Host: evil.example\r\n",
        "Host: x\r\nOrigin: http://evil.example\r\n",
        "Host: x\r\nSec-Fetch-Site: cross-site\r\n",
    ] {
        for path in ["/health", "/metrics", "/v1/tasks", "/v1/tasks/1/logs"] {
            let answer = cluster.get_with(&address, path, headers).await;
            assert!(answer.starts_with("HTTP/1.1 403"), "{path}: {answer}");
        }
    }
    worker.kill().await;
}

#[tokio::test]
async fn two_workers_cannot_share_a_directory() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    let error = cluster.try_start().await.err().unwrap().to_string();
    assert!(error.contains("in use by another worker"), "{error}");
    worker.kill().await;
    cluster.start().await.stop().await;
}

#[tokio::test]
async fn a_worker_registers_without_its_disk_and_names_only_saved_reports() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    let saved = cluster.script().reports[&TaskId(1)].number;
    let obstacle = cluster.dir().join("worker.state.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    cluster.script().assign(vec![web(1), web(2)]);
    cluster
        .until_status(&worker, "a failed save", |status| status.unsaved.is_some())
        .await;

    cluster.script().is_over = true;
    cluster
        .until("a second registration", |cluster| {
            cluster.script().hellos.len() > 1
        })
        .await;
    let registration = cluster.script().hellos[1].clone();
    assert_eq!(registration.newest_report, saved);
    assert!(registration.tasks.contains_key(&TaskId(2)));

    std::fs::remove_dir(&obstacle).unwrap();
    cluster.hears(2, State::Running).await;
    worker.kill().await;
}

#[tokio::test]
async fn a_stopping_worker_stops_leased_tasks_first_and_keeps_its_lease() {
    let cluster = TestCluster::new(1).await;
    cluster.script().lease_ms = 30_000;
    let worker = cluster.start().await;
    let mut db = writer("v");
    db.restart.delay_ms = 10;
    cluster.script().assign(vec![web(1), assignment(2, db)]);
    cluster.hears(1, State::Running).await;
    cluster.hears(2, State::Running).await;
    cluster.table.lock().is_slow = true;
    let (before, stopping) = (cluster.beats(), worker.stop());
    let ends = async {
        cluster
            .until("heartbeats while it ends", |cluster| {
                !cluster.table.lock().signals.is_empty() && cluster.beats() > before + 3
            })
            .await;
        assert_eq!(
            cluster.table.lock().alive.len(),
            2,
            "the worker waits for the task"
        );
        cluster.table.end(2, 1, 0);
    };
    tokio::join!(stopping, ends);
    let (reported, started) = {
        let table = cluster.table.lock();
        (table.signals.clone(), table.started.len())
    };
    assert_eq!(reported, [(ProcessHandle("2.1".to_owned()), Signal::Term)]);
    assert_eq!(started, 2, "nothing starts during the shutdown");
    let worker = cluster.start().await;
    cluster
        .until("the database again", |cluster| {
            cluster.table.lock().started.contains(&(TaskId(2), 2))
        })
        .await;
    cluster.table.lock().is_slow = false;
    worker.stop_with_tasks(std::time::Duration::MAX).await;
    assert!(cluster.table.lock().alive.is_empty());
}

#[tokio::test]
async fn a_shutdown_right_after_a_restart_stops_tasks_gracefully() {
    let cluster = TestCluster::new(1).await;
    let worker = cluster.start().await;
    cluster.script().assign(vec![web(1)]);
    cluster.hears(1, State::Running).await;
    worker.stop().await;
    cluster.table.lock().found_fails = 1;
    let worker = cluster.start().await;
    worker.stop_with_tasks(std::time::Duration::MAX).await;
    let signals = cluster.table.lock().signals.clone();
    assert_eq!(signals, [(ProcessHandle("1.1".to_owned()), Signal::Term)]);
}
