//! Tests with real processes: start, signal, kill, find again.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and processes"
)]

use super::assignment;
use crate::executor::Executor;
use crate::files::logs::{LogQuery, LogStart, LogStream};
use crate::process::ProcessExecutor;
use crate::task::types::{ProcessHandle, Signal};
use base::knobs::Knobs;
use base::types::TaskId;
use rt::{Env, real};
use service::Spec;
use service::spec::{Health, HealthCheck, StopSignal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;
use worker_protocol::report::Exit;

/// Timeout of every operation.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// An executor in its own directory.
struct TestWorker {
    root: tempfile::TempDir,
    env: Env,
    executor: ProcessExecutor,
}

impl TestWorker {
    fn new() -> Self {
        let (root, env) = (tempfile::tempdir().unwrap(), real::env("test").unwrap());
        let executor = ProcessExecutor::new(&env, root.path().to_owned(), &Knobs::default());
        TestWorker {
            root,
            env,
            executor,
        }
    }

    /// A second executor for the same directory, as after a restart.
    fn again(&self) -> ProcessExecutor {
        let env = real::env("again").unwrap();
        ProcessExecutor::new(&env, self.root.path().to_owned(), &Knobs::default())
    }

    /// Starts attempt 1 of task `id`, a shell script.
    async fn shell(&self, id: u64, script: &str) -> ProcessHandle {
        self.start(shell(id, script)).await
    }

    /// Sets the lease to end after `span`.
    fn lease(&self, span: Duration) {
        self.executor.lease(self.env.clock.now().plus(span));
    }

    async fn start(&self, assignment: Arc<Assignment>) -> ProcessHandle {
        self.executor
            .prepare(Arc::clone(&assignment))
            .await
            .unwrap();
        self.executor
            .start(assignment, 1, Vec::new())
            .await
            .unwrap()
    }

    async fn wait(&self, id: u64, handle: &ProcessHandle) -> Exit {
        let wait = self.executor.wait(TaskId(id), 1, handle.clone());
        self.env
            .clock
            .timeout(WAIT_TIMEOUT, wait)
            .await
            .expect("it ends")
    }

    fn output(&self, id: u64) -> String {
        let path = self
            .root
            .path()
            .join("tasks")
            .join(id.to_string())
            .join("stdout.log");
        std::fs::read_to_string(path).unwrap_or_default()
    }

    /// Waits until a task has written `text`.
    async fn wait_for_output(&self, id: u64, text: &str) {
        for _ in 0..2_000 {
            if self.output(id).contains(text) {
                return;
            }
            self.env.clock.sleep(Duration::from_millis(10)).await;
        }
        panic!("task {id} does not say {text}, but: {}", self.output(id));
    }
}

fn shell(id: u64, script: &str) -> Arc<Assignment> {
    Arc::new(assignment(id, Spec::new("web", &["sh", "-c", script])))
}

#[tokio::test]
async fn a_process_has_its_own_environment_and_its_exit_code_is_returned() {
    let worker = TestWorker::new();
    let mut spec = Spec::new(
        "web",
        &[
            "sh",
            "-c",
            "echo $GREETING $SEAWORTHY_SLOT; env | wc -l; exit 7",
        ],
    );
    spec.env.insert("GREETING".to_owned(), "ahoy".to_owned());
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    assert_eq!(
        worker.wait(1, &handle).await,
        Exit {
            code: Some(7),
            ..Exit::UNKNOWN
        }
    );
    let output = worker.output(1);
    assert!(output.starts_with("ahoy 1\n"), "{output}");
    let variables: u32 = output.lines().nth(1).unwrap().trim().parse().unwrap();
    assert!(variables < 10, "nothing is inherited: {variables}");
}

#[tokio::test]
async fn a_signal_reaches_the_whole_process_group() {
    let worker = TestWorker::new();
    let handle = worker
        .shell(1, "sleep 1000 & sleep 1000 & echo up; wait")
        .await;
    worker.wait_for_output(1, "up").await;
    worker.executor.signal(&handle, Signal::Term);
    let exit = worker.wait(1, &handle).await;
    assert_eq!(exit.signal, Some(15));
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

#[tokio::test]
async fn a_task_receives_the_stop_signal_of_its_service() {
    let worker = TestWorker::new();
    let handle = worker.shell(1, "trap '' TERM; echo up; sleep 1000").await;
    worker.wait_for_output(1, "up").await;
    let signal = Signal::Stop(StopSignal::Usr1);
    worker.executor.signal(&handle, signal);
    assert_eq!(worker.wait(1, &handle).await.signal, Some(10));
}

#[tokio::test]
async fn a_task_that_ignores_term_is_killed_with_all_its_children() {
    let worker = TestWorker::new();
    // A child in its own session is not in the task's process group, but has its marker.
    let handle = worker
        .shell(
            1,
            "trap '' TERM; setsid sleep 1000 & echo up; sleep 1000; sleep 1000",
        )
        .await;
    worker.wait_for_output(1, "up").await;
    worker.executor.signal(&handle, Signal::Term);
    worker.env.clock.sleep(Duration::from_millis(100)).await;
    assert_eq!(worker.executor.list_running().await.unwrap().len(), 1);
    worker.executor.signal(&handle, Signal::Kill);
    assert_eq!(worker.wait(1, &handle).await.signal, Some(9));
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

#[tokio::test]
async fn running_tasks_are_found_again_and_watched() {
    let worker = TestWorker::new();
    let handle = worker.shell(11, "echo up; sleep 1000").await;
    let other = worker.shell(1, "sleep 1000").await;
    worker.wait_for_output(11, "up").await;
    let again = worker.again();
    let found = again.list_running().await.unwrap();
    assert_eq!(found.len(), 2);
    let same = found.iter().find(|found| found.task == TaskId(11)).unwrap();
    assert_eq!(
        (same.attempt, &same.handle),
        (1, &handle),
        "the same permanent id"
    );
    again.end_orphan(TaskId(1), 1).await;
    assert_eq!(
        again.list_running().await.unwrap().len(),
        1,
        "task 11 is not task 1"
    );
    worker.wait(1, &other).await;
    let watch = again.wait(TaskId(11), 1, handle.clone());
    worker.executor.signal(&handle, Signal::Kill);
    worker
        .env
        .clock
        .timeout(WAIT_TIMEOUT, watch)
        .await
        .expect("its end is noticed");
}

#[tokio::test]
async fn a_leased_task_is_killed_when_its_worker_ends() {
    let worker = TestWorker::new();
    worker.lease(WAIT_TIMEOUT);
    let mut spec = super::writer("data-1");
    let script = "trap '' TERM; echo $SEAWORTHY_VOLUME_DATA_1; sleep 1000; sleep 1000";
    spec.command = ["sh", "-c", script].map(str::to_owned).to_vec();
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    worker.wait_for_output(1, "volumes/data-1").await;
    // The end of a worker closes its pipes. Dropping the executor has the same effect.
    let (watcher, clock) = (worker.again(), worker.env.clock.clone());
    assert_eq!(watcher.list_running().await.unwrap().len(), 1);
    let TestWorker {
        root,
        env,
        executor,
    } = worker;
    drop((env, executor));
    let watch = watcher.wait(TaskId(1), 1, handle);
    clock
        .timeout(WAIT_TIMEOUT, watch)
        .await
        .expect("it is killed");
    assert_eq!(watcher.list_running().await.unwrap(), []);
    drop(root);
}

#[tokio::test]
async fn a_watchdog_does_not_outlive_its_task() {
    let worker = TestWorker::new();
    worker.lease(WAIT_TIMEOUT);
    let mut spec = super::writer("v");
    spec.command = ["sh", "-c", "exit 3"].map(str::to_owned).to_vec();
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    let group: u32 = handle.0.split('.').nth(1).unwrap().parse().unwrap();
    assert!(
        Path::new(&format!("/proc/{group}")).exists(),
        "the watchdog"
    );
    assert_eq!(worker.wait(1, &handle).await.code, Some(3));
    assert!(
        !Path::new(&format!("/proc/{group}")).exists(),
        "the watchdog was awaited"
    );
}

#[tokio::test]
async fn a_leased_task_is_killed_by_its_watchdog_when_its_lease_ends() {
    let worker = TestWorker::new();
    let mut spec = super::writer("v");
    spec.command = ["sh", "-c", "trap '' TERM; echo up; sleep 1000; sleep 1000"]
        .map(str::to_owned)
        .to_vec();
    let began = worker.env.clock.now();
    let passed = || worker.env.clock.now().since(began);
    worker.lease(Duration::from_millis(1_500));
    let first = worker.start(Arc::new(assignment(1, spec.clone()))).await;
    worker.wait_for_output(1, "up").await;
    worker.lease(Duration::from_millis(2_500));
    let second = worker.start(Arc::new(assignment(2, spec))).await;
    let (first_exit, other) = tokio::join!(worker.wait(1, &first), worker.wait(2, &second));
    assert_eq!(
        (first_exit.signal, other.signal),
        (Some(9), Some(9)),
        "killed at the end of the newest lease"
    );
    let (least, most) = (Duration::from_millis(2_450), Duration::from_millis(4_000));
    assert!((least..most).contains(&passed()), "{:?}", passed());
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

#[tokio::test]
async fn no_leased_task_starts_without_a_lease() {
    let worker = TestWorker::new();
    let mut spec = super::writer("v");
    spec.command = ["sh", "-c", "echo up"].map(str::to_owned).to_vec();
    for id in [1, 2] {
        let task = Arc::new(assignment(id, spec.clone()));
        worker.executor.prepare(Arc::clone(&task)).await.unwrap();
        // The start can succeed before the watchdog notices the expired lease.
        if let Ok(handle) = worker.executor.start(task, 1, Vec::new()).await {
            assert!(!worker.wait(id, &handle).await.is_success());
        }
        worker.lease(Duration::from_millis(10));
        worker.env.clock.sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(worker.output(1) + &worker.output(2), "");
    worker.lease(WAIT_TIMEOUT);
    let held = worker.start(Arc::new(assignment(3, spec))).await;
    assert!(worker.wait(3, &held).await.is_success());
    assert_eq!(worker.output(3), "up\n");
}

#[tokio::test]
async fn failed_starts_have_an_explanation() {
    let worker = TestWorker::new();
    let missing = Arc::new(assignment(1, Spec::new("web", &["/no/such/program"])));
    worker.executor.prepare(Arc::clone(&missing)).await.unwrap();
    let refusal = worker
        .executor
        .start(missing, 1, Vec::new())
        .await
        .unwrap_err();
    assert!(
        refusal.is_permanent && refusal.message.contains("/no/such/program"),
        "{refusal:?}"
    );
    let mut spec = Spec::new("web", &[]);
    assert!(
        worker
            .executor
            .prepare(Arc::new(assignment(2, spec.clone())))
            .await
            .unwrap_err()
            .is_permanent
    );
    spec.image = Some("web:1".to_owned());
    assert!(
        worker
            .executor
            .prepare(Arc::new(assignment(2, spec)))
            .await
            .unwrap_err()
            .message
            .contains("web:1")
    );
    let refusal = worker
        .executor
        .prepare(Arc::new(assignment(3, super::writer("../../etc"))))
        .await
        .unwrap_err();
    assert!(refusal.is_permanent, "{refusal:?}");
}

#[tokio::test]
async fn health_checks_return_the_health() {
    let worker = TestWorker::new();
    let check = |check: HealthCheck| {
        let mut spec = Spec::new("web", &["web"]);
        spec.health = Some(Health {
            check,
            interval_ms: 1,
            timeout_ms: 2_000,
            retries: 1,
            start_period_ms: 0,
            start_interval_ms: 0,
        });
        let assignment = Arc::new(assignment(1, spec));
        let checked = worker.executor.check(assignment, 1);
        async { checked.await.is_ok() }
    };
    worker.executor.prepare(shell(1, "true")).await.unwrap();
    let exec = |script: &str| HealthCheck::Exec {
        command: ["sh", "-c", script].map(str::to_owned).to_vec(),
    };
    assert!(check(exec("exit 0")).await);
    assert!(!check(exec("exit 1")).await);
    assert!(
        !check(exec("sleep 1000")).await,
        "it has a timeout of two seconds"
    );
    let mut listener = worker.env.net.listen("127.0.0.1:0").await.unwrap();
    let port = listener
        .local_address()
        .rsplit_once(':')
        .unwrap()
        .1
        .parse()
        .unwrap();
    assert!(check(HealthCheck::Tcp { port }).await);
    let answers = ["HTTP/1.1 204 No Content\r\n\r\n", "HTTP/1.1 500 No\r\n\r\n"];
    let server = async {
        drop(listener.accept().await.unwrap());
        for answer in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 16];
            tokio::io::AsyncReadExt::read_exact(&mut stream, &mut request)
                .await
                .unwrap();
            assert!(request.starts_with(b"GET /health HTTP"), "{request:?}");
            tokio::io::AsyncWriteExt::write_all(&mut stream, answer.as_bytes())
                .await
                .unwrap();
        }
    };
    let http = || HealthCheck::Http {
        port,
        path: "/health".to_owned(),
    };
    let (_, (good, bad)) =
        tokio::join!(server, async { (check(http()).await, check(http()).await) });
    assert!(good && !bad);
    // Taken, but without a listener: no other test can get this port.
    let taken = tokio::net::TcpSocket::new_v4().unwrap();
    taken.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let port = taken.local_addr().unwrap().port();
    assert!(!check(HealthCheck::Tcp { port }).await);
    assert!(
        !check(HealthCheck::Http {
            port,
            path: "/a b".to_owned()
        })
        .await
    );
}

#[tokio::test]
async fn a_removed_task_leaves_nothing_behind() {
    let worker = TestWorker::new();
    let handle = worker.shell(1, "echo up").await;
    worker.wait(1, &handle).await;
    assert_eq!(worker.output(1), "up\n");
    worker.executor.tidy().await;
    worker.executor.remove_data(TaskId(1)).await;
    worker.executor.remove_data(TaskId(1)).await;
    assert!(!worker.root.path().join("tasks/1").exists());
}

#[tokio::test]
async fn limits_are_enforced_where_cgroups_are_available() {
    let worker = TestWorker::new();
    let mut spec = Spec::new(
        "web",
        &[
            "sh",
            "-c",
            "cat /proc/self/cgroup; x=$(head -c 100000000 /dev/zero | tr '\\0' x); echo ${#x}",
        ],
    );
    spec.resources.limits.memory_bytes = 32 << 20;
    spec.resources.limits.cpu_milli = 500;
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    // In version 2 and version 1.
    let files = ["memory.max", "memory.limit_in_bytes"];
    let is_limited = groups_of(worker.root.path()).iter().any(|dir| {
        let limits = files.map(|file| std::fs::read_to_string(dir.join(file)));
        limits
            .into_iter()
            .flatten()
            .any(|limit| limit.trim() == "33554432")
    });
    let exit = worker.wait(1, &handle).await;
    let output = worker.output(1);
    if is_limited {
        assert!(exit.oom && !exit.is_success(), "{exit:?} {output}");
    } else {
        // No writable cgroups: the task runs without its limits.
        assert!(
            exit.is_success() && output.contains("100000000"),
            "{exit:?} {output}"
        );
    }
}

#[tokio::test]
async fn a_task_that_survives_the_out_of_memory_kill_of_a_child_can_succeed() {
    let worker = TestWorker::new();
    let child = "(x=$(head -c 100000000 /dev/zero | tr '\\0' x)); echo over; exit 0";
    let mut spec = Spec::new("web", &["sh", "-c", child]);
    spec.resources.limits.memory_bytes = 32 << 20;
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    let exit = worker.wait(1, &handle).await;
    assert!(exit.is_success(), "{exit:?} {}", worker.output(1));
}

#[tokio::test]
async fn a_missing_program_with_limits_is_a_permanent_error() {
    let worker = TestWorker::new();
    let mut spec = Spec::new("web", &["no-such-program"]);
    spec.resources.limits.cpu_milli = 500;
    let assignment = Arc::new(assignment(1, spec));
    worker
        .executor
        .prepare(Arc::clone(&assignment))
        .await
        .unwrap();
    let refused = worker
        .executor
        .start(assignment, 1, Vec::new())
        .await
        .unwrap_err();
    assert!(refused.is_permanent, "{}", refused.message);
}

#[tokio::test]
async fn task_logs_can_be_read_and_followed() {
    let worker = TestWorker::new();
    let handle = worker
        .shell(1, "echo one; echo two; echo bad >&2; sleep 1000")
        .await;
    worker.wait_for_output(1, "two").await;
    let page = async |task, stream, since: Option<u64>| {
        let query = LogQuery {
            is_kept: false,
            timestamps: false,
            stream,
            tail: Some(1),
            since: since.map(LogStart::Offset),
        };
        worker.executor.logs(TaskId(task), query).await
    };
    let last = page(1, LogStream::Stdout, None).await.unwrap();
    assert_eq!((&last.bytes[..], last.next_offset), (&b"two\n"[..], 8));
    let rest = page(1, LogStream::Stdout, Some(last.next_offset))
        .await
        .unwrap();
    assert!(rest.bytes.is_empty());
    let nothing = page(9, LogStream::Stdout, None).await.unwrap_err();
    assert!(nothing.is_permanent, "{nothing:?}");
    worker.executor.signal(&handle, Signal::Kill);
    worker.wait(1, &handle).await;
    let bad = page(1, LogStream::Stderr, None).await.unwrap();
    assert_eq!(&bad.bytes[..], b"bad\n", "the logs outlive the process");
}

/// Clears the environment, and with it the marker, as programs do that set their title (nginx,
/// redis).
const TITLED: &str = "exec env -i /bin/sleep 1000";
/// A child with its own session and environment, as PostgreSQL has them. It writes its process id
/// into `child` and ignores signals.
const CHILD: &str = "setsid env -i /bin/sh -c 'trap \"\" TERM HUP; echo $$ >child; while :; do /bin/sleep 1; done' & \
     while ! [ -s child ]; do sleep 0.01; done";

impl TestWorker {
    /// Whether this host lets the worker create cgroups. `src-bin/tests` tests the program
    /// without them.
    async fn has_cgroups(&self) -> bool {
        let handle = self.shell(99, "cat /proc/self/cgroup").await;
        self.wait(99, &handle).await;
        let output = self.output(99);
        let is_caged = output.contains("/seaworthy-");
        if !is_caged {
            test_skip::unsupported("needs cgroups");
        }
        is_caged
    }

    /// Whether the process started by [`CHILD`] is still running.
    fn is_child_alive(&self, id: u64) -> bool {
        let path = self.root.path().join(format!("tasks/{id}/child"));
        let pid = std::fs::read_to_string(path).unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }
}

#[tokio::test]
async fn a_program_without_its_marker_is_found_by_its_cgroup() {
    let worker = TestWorker::new();
    if !worker.has_cgroups().await {
        return;
    }
    let handle = worker.shell(1, &format!("echo up; {TITLED}")).await;
    worker.wait_for_output(1, "up").await;
    worker.env.clock.sleep(Duration::from_millis(100)).await;
    let again = worker.again();
    let found = again.list_running().await.unwrap();
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0].handle, handle);
    again.end_orphan(TaskId(1), 1).await;
    assert_eq!(worker.wait(1, &handle).await.signal, Some(9));
}

#[tokio::test]
async fn children_in_their_own_sessions_end_with_their_task() {
    let worker = TestWorker::new();
    if !worker.has_cgroups().await {
        return;
    }
    // Three cases: the task is killed, it exits after forking, or it exits while no worker watches
    // it.
    let killed = worker
        .shell(1, &format!("{CHILD}; echo up; {TITLED}"))
        .await;
    worker.wait_for_output(1, "up").await;
    assert!(worker.is_child_alive(1));
    worker.executor.signal(&killed, Signal::Kill);
    assert_eq!(worker.wait(1, &killed).await.signal, Some(9));
    assert!(!worker.is_child_alive(1), "the child must be killed too");

    let forked = worker.shell(2, CHILD).await;
    assert_eq!(worker.wait(2, &forked).await.code, Some(0));
    assert!(!worker.is_child_alive(2));

    let handle = worker.shell(3, CHILD).await;
    let pid: u32 = handle.0.split('.').next().unwrap().parse().unwrap();
    let path = format!("/proc/{pid}/stat");
    let ended = async {
        while std::fs::read_to_string(&path).is_ok_and(|stat| !stat.contains(") Z ")) {
            worker.env.clock.sleep(Duration::from_millis(5)).await;
        }
    };
    worker.env.clock.timeout(WAIT_TIMEOUT, ended).await.unwrap();
    assert!(worker.is_child_alive(3));
    let again = worker.again();
    assert_eq!(again.list_running().await.unwrap().len(), 1, "an orphan");
    again.end_orphan(TaskId(3), 1).await;
    assert!(!worker.is_child_alive(3));
}

#[tokio::test]
async fn a_watchdog_kills_children_in_their_own_sessions() {
    let worker = TestWorker::new();
    if !worker.has_cgroups().await {
        return;
    }
    let mut spec = super::writer("v");
    let script = format!("{CHILD}; echo up; {TITLED}");
    spec.command = ["sh", "-c", &script].map(str::to_owned).to_vec();
    worker.lease(Duration::from_millis(1_500));
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    worker.wait_for_output(1, "up").await;
    // No one waits for the task or signals it; only its lease ends.
    let pid: u32 = handle.0.split('.').next().unwrap().parse().unwrap();
    let gone = async {
        while worker.is_child_alive(1) {
            worker.env.clock.sleep(Duration::from_millis(20)).await;
        }
    };
    let gone = worker.env.clock.timeout(Duration::from_secs(5), gone).await;
    assert!(
        gone.is_ok(),
        "the child still runs after the end of the lease ({pid})"
    );
    worker.wait(1, &handle).await;
}

/// The cgroups of a worker's tasks.
fn groups_of(dir: &Path) -> Vec<PathBuf> {
    let mark = format!("{}#", dir.display());
    let owner = xxhash_rust::xxh3::xxh3_64(mark.as_bytes());
    let owner = format!("seaworthy-{owner:016x}-");
    let mut found = Vec::new();
    let mut dirs = vec![PathBuf::from("/sys/fs/cgroup")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                let is_ours = entry.file_name().to_string_lossy().starts_with(&owner);
                found.extend(is_ours.then(|| entry.path()));
                dirs.push(entry.path());
            }
        }
    }
    found
}

#[tokio::test]
async fn cgroups_are_removed_with_their_attempts_and_checks_have_separate_ones() {
    let worker = TestWorker::new();
    if !worker.has_cgroups().await {
        return;
    }
    let mut spec = Spec::new("web", &["sh", "-c", "sleep 1000 & sleep 1000 & sleep 1000"]);
    spec.resources.limits.memory_bytes = 64 << 20;
    spec.resources.limits.cpu_milli = 500;
    let check = "cat /proc/self/cgroup >>groups; sleep 0.2";
    spec.health = Some(Health {
        check: HealthCheck::Exec {
            command: ["sh", "-c", check].map(str::to_owned).to_vec(),
        },
        interval_ms: 1,
        timeout_ms: 5_000,
        retries: 1,
        start_period_ms: 0,
        start_interval_ms: 0,
    });
    let task = Arc::new(assignment(1, spec));
    let handle = worker.start(Arc::clone(&task)).await;
    assert!(!groups_of(worker.root.path()).is_empty());
    let checks = [1, 1].map(|attempt| worker.executor.check(Arc::clone(&task), attempt));
    assert_eq!(futures::future::join_all(checks).await, [Ok(()), Ok(())]);
    let text = std::fs::read_to_string(worker.root.path().join("tasks/1/groups")).unwrap();
    let mut groups: Vec<_> = text
        .lines()
        .filter_map(|line| line.split("/seaworthy-").nth(1))
        .collect();
    groups.sort_unstable();
    groups.dedup();
    assert_eq!(groups.len(), 2, "{text}");
    worker.executor.signal(&handle, Signal::Kill);
    worker.wait(1, &handle).await;
    assert_eq!(groups_of(worker.root.path()), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn a_process_is_not_started_without_its_volume() {
    let worker = TestWorker::new();
    worker.lease(WAIT_TIMEOUT);
    let mut spec = super::writer("data");
    spec.command = vec!["true".to_owned()];
    let task = Arc::new(assignment(1, spec));
    let handle = worker.start(Arc::clone(&task)).await;
    worker.wait(1, &handle).await;
    std::fs::remove_dir_all(worker.root.path().join("volumes/data")).unwrap();
    let again = worker.executor.start(task, 2, Vec::new()).await;
    let refusal = again.unwrap_err();
    assert!(refusal.message.contains("is missing"), "{refusal:?}");
}

#[tokio::test]
async fn a_recreated_volume_begins_empty() {
    let worker = TestWorker::new();
    worker.lease(WAIT_TIMEOUT);
    let mut spec = super::writer("data");
    let script = "cd $SEAWORTHY_VOLUME_DATA; ls; touch old";
    spec.command = ["sh", "-c", script].map(str::to_owned).to_vec();
    for (id, first, files) in [(1, 1, ""), (2, 1, "old\n"), (3, 3, "")] {
        let mut task = assignment(id, spec.clone());
        task.volumes.insert("data".to_owned(), TaskId(first));
        let handle = worker.start(Arc::new(task)).await;
        assert!(worker.wait(id, &handle).await.is_success());
        assert_eq!(worker.output(id), files, "task {id}");
    }
}
