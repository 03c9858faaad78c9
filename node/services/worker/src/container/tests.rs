//! Tests of containers, with a fake runtime (a shell script without isolation), and in
//! `real_runtime` with a real one.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and processes"
)]

mod collection;
mod disk;
mod overlays;
mod real_runtime;
mod registry;

use super::*;
use crate::tests::assignment;
use base::knobs::Knobs;
use bytes::Bytes;
use image::Digest;
use registry::{TestRegistry, archive};
use rt::real;
use serde_json::json;
use service::Spec;
use service::spec::{Health, Mount};
use std::os::unix::fs::PermissionsExt;
use tokio::time::timeout;

/// Timeout of every operation.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A runtime without isolation: it runs the command of `config.json` in the root file system, in
/// its own session.
const RUNTIME: &str = r#"#!/bin/sh
log=/dev/null
while [ $# -gt 0 ]; do
  case "$1" in --root) root=$2; shift 2;; --log) log=$2; shift 2;; --*) shift;; *) break;; esac
done
words() { sed 's/.*"args":\[\([^]]*\)\].*/\1/' "$1" | tr ',' '\n' | tr -d '"'; }
verb=$1; shift
while [ $# -gt 1 ]; do
  case "$1" in --bundle) bundle=$2; shift 2;; --pid-file) pidfile=$2; shift 2;; --process) process=$2; shift 2;;
  --force|--detach) shift;; *) break;; esac
done
note="$root/$1"; IFS='
'
case $verb in
run)
  mkdir "$note" || exit 1
  set -- $(words "$bundle/config.json"); cd "$bundle/rootfs" || exit 1
  command -v "$1" >/dev/null || { echo "executable file $1 not found" >"$log"; rm -r "$note"; exit 127; }
  setsid "$@" & pid=$!
  echo $pid >"$note/pid"; echo $pid >"$pidfile"; wait $pid; code=$?
  rm -r "$note"; exit $code;;
kill) read -r pid <"$note/pid" && kill -s "$2" -- "-$pid";;
exec)
  SEAWORTHY_MARK=$(sed 's/.*"SEAWORTHY_MARK=\([^"]*\)".*/\1/' "$process"); export SEAWORTHY_MARK
  set -- $(words "$process"); exec "$@";;
delete) read -r pid <"$note/pid" && kill -s KILL -- "-$pid"; rm -rf "$note";;
esac
"#;

/// An executor for containers in its own directory.
struct TestWorker {
    root: tempfile::TempDir,
    executor: ContainerExecutor,
    registry: TestRegistry,
}

impl TestWorker {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let program = root.path().join("walls");
        fs::write(&program, RUNTIME).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let rootfs = root.path().join("image");
        fs::create_dir(&rootfs).unwrap();
        fs::write(rootfs.join("hello"), "ahoy\n").unwrap();
        TestWorker::with(root, program)
    }

    fn with(root: tempfile::TempDir, program: PathBuf) -> Self {
        let registry = TestRegistry::default();
        let executor = executor(&root, program, &registry);
        let worker = TestWorker {
            root,
            executor,
            registry,
        };
        worker.lease(WAIT_TIMEOUT);
        worker
    }

    /// Sets the lease to end after `span`.
    fn lease(&self, span: Duration) {
        self.executor.lease(self.executor.clock.now().plus(span));
    }

    /// A second executor for the same directory, as after a restart.
    fn again(&self) -> ContainerExecutor {
        executor(
            &self.root,
            self.executor.runtime.program.clone(),
            &self.registry,
        )
    }

    /// Task `id`, which runs `script` from its image.
    fn script(&self, id: u64, script: &str) -> Arc<Assignment> {
        fs::write(self.root.path().join("image/script"), script).unwrap();
        Arc::new(assignment(id, self.spec(&["sh", "./script"])))
    }

    fn spec(&self, argv: &[&str]) -> Spec {
        let mut spec = Spec::new("web", argv);
        spec.image = Some(format!("rootfs:{}", self.path("image").display()));
        spec
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    async fn start(&self, assignment: Arc<Assignment>) -> ProcessHandle {
        let prepared = self.executor.prepare(Arc::clone(&assignment));
        prepared.await.unwrap();
        self.executor
            .start(assignment, 1, Vec::new())
            .await
            .unwrap()
    }

    async fn wait(&self, id: u64, handle: &ProcessHandle) -> Exit {
        let wait = self.executor.wait(TaskId(id), 1, handle.clone());
        timeout(WAIT_TIMEOUT, wait).await.expect("it ends")
    }

    async fn prepare(&self, image: &str) -> Result<(), ExecutorError> {
        self.executor.remove_data(TaskId(9)).await;
        self.prepare_as(9, image).await
    }

    fn prepare_as(&self, id: u64, image: &str) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let mut spec = Spec::new("web", &[]);
        spec.image = Some(image.to_owned());
        self.executor.prepare(Arc::new(assignment(id, spec)))
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path("tasks").join(path)).unwrap_or_default()
    }

    /// Waits until a task has written `text`.
    async fn wait_for_output(&self, id: u64, text: &str) {
        for _ in 0..2_000 {
            if self.read(&format!("{id}/stdout.log")).contains(text) {
                return;
            }
            self.executor.clock.sleep(Duration::from_millis(10)).await;
        }
        let errors = self.read(&format!("{id}/stderr.log"));
        panic!("task {id} does not say {text}: {errors}");
    }

    /// Ends the worker as far as the operating system can tell, and waits until its containers have
    /// ended.
    async fn dies_and_takes_all_with_it(self) {
        let watcher = self.again();
        assert_eq!(watcher.list_running().await.unwrap().len(), 1);
        // The end of a worker closes its pipes. Dropping the executor has the same effect.
        let TestWorker { root, executor, .. } = self;
        drop(executor);
        let gone = async {
            while !watcher.list_running().await.unwrap().is_empty() {
                watcher.clock.sleep(Duration::from_millis(10)).await;
            }
        };
        let gone = timeout(WAIT_TIMEOUT, gone).await;
        gone.expect("it is killed, although it has its own session");
        watcher.remove_data(TaskId(1)).await;
        assert_eq!(fs::read_dir(watcher.state_dir()).unwrap().count(), 0);
        drop(root);
    }
}

fn executor(
    root: &tempfile::TempDir,
    program: PathBuf,
    registry: &TestRegistry,
) -> ContainerExecutor {
    let env = real::env("test").unwrap();
    let runtime = real::container_runtime(Some(&program), "");
    let containers = ContainerConfig {
        runtime: runtime.unwrap().unwrap(),
        images: Arc::new(registry.clone()),
        platform: real::host().platform,
        image_bytes_max: IMAGE_BYTES_MAX,
    };
    let dir = root.path().to_owned();
    let process = ProcessExecutor::new(&env, dir, &Knobs::default());
    let executor = ContainerExecutor::new(&env, process, containers);
    // Tests look into the copies of tasks. Those in `overlays` undo this.
    executor.has_overlays.set(false).unwrap();
    executor
}

/// A single-writer volume `data` at `/data`.
fn data() -> Mount {
    Mount {
        volume: "data".to_owned(),
        target: "/data".to_owned(),
        shared: false,
        ..Default::default()
    }
}

/// A copy of the task with a script as its health check.
fn checked(task: &Assignment, script: &str, timeout_ms: u64) -> Arc<Assignment> {
    let mut task = task.clone();
    let command = ["sh", "-c", script].map(str::to_owned).to_vec();
    Arc::make_mut(&mut task.spec).health = Some(Health {
        check: HealthCheck::Exec { command },
        interval_ms: 1,
        timeout_ms,
        retries: 1,
        start_period_ms: 0,
        start_interval_ms: 0,
    });
    Arc::new(task)
}

#[tokio::test]
async fn an_empty_volume_gets_the_files_of_the_image() {
    let worker = TestWorker::new();
    fs::create_dir_all(worker.path("image/data/first")).unwrap();
    let mut spec = worker.spec(&["true"]);
    spec.volumes.push(data());
    worker
        .executor
        .prepare(Arc::new(assignment(1, spec)))
        .await
        .unwrap();
    assert!(worker.path("volumes/data/_data/first").exists());
}

#[tokio::test]
async fn a_container_runs_and_leaves_nothing_behind() {
    let worker = TestWorker::new();
    let script = "cat hello; echo mine >hello; exit 7";
    let handle = worker.start(worker.script(1, script)).await;
    assert_eq!(worker.wait(1, &handle).await.code, Some(7));
    assert_eq!(worker.read("1/stdout.log"), "ahoy\n");
    assert_eq!(
        worker.read("1/bundle/rootfs/hello"),
        "mine\n",
        "its own copy"
    );
    let image = fs::read_to_string(worker.path("image/hello"));
    assert_eq!(image.unwrap(), "ahoy\n");
    assert_eq!(
        fs::read_dir(worker.executor.state_dir()).unwrap().count(),
        0
    );
    worker.executor.remove_data(TaskId(1)).await;
    assert!(!worker.path("tasks/1").exists());
}

#[tokio::test]
async fn a_task_without_an_image_is_a_process() {
    let worker = TestWorker::new();
    let plain = assignment(1, Spec::new("web", &["sleep", "1000"]));
    let handle = worker.start(Arc::new(plain)).await;
    assert_eq!(parse_handle(&handle), None);
    assert_eq!(worker.executor.list_running().await.unwrap().len(), 1);
    worker.executor.signal(&handle, Signal::Term);
    assert_eq!(worker.wait(1, &handle).await.signal, Some(15));
}

#[tokio::test]
async fn signals_reach_the_process_in_the_container() {
    let worker = TestWorker::new();
    let script = "trap 'echo told; exit 3' TERM; echo up; while :; do sleep 0.01; done";
    let handle = worker.start(worker.script(1, script)).await;
    worker.wait_for_output(1, "up").await;
    worker.executor.signal(&handle, Signal::Term);
    assert_eq!(worker.wait(1, &handle).await.code, Some(3));
    worker.wait_for_output(1, "told").await;
    let script = "trap '' TERM; echo up; while :; do sleep 1; done";
    let deaf = worker.start(worker.script(2, script)).await;
    worker.wait_for_output(2, "up").await;
    worker.executor.signal(&deaf, Signal::Term);
    let moment = worker.executor.clock.sleep(Duration::from_millis(100));
    moment.await;
    assert_eq!(worker.executor.list_running().await.unwrap().len(), 1);
    worker.executor.signal(&deaf, Signal::Kill);
    let code = worker.wait(2, &deaf).await.code;
    assert_eq!(code, Some(137), "the exit code of a killed container");
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

#[tokio::test]
async fn running_containers_are_found_again_and_orphans_are_killed() {
    let worker = TestWorker::new();
    let kept = worker.start(worker.script(11, "echo up; sleep 1000")).await;
    let orphan = worker.start(worker.script(1, "sleep 1000")).await;
    let again = worker.again();
    let found = again.list_running().await.unwrap();
    let handles: Vec<_> = found
        .iter()
        .map(|attempt| (attempt.task.0, &attempt.handle))
        .collect();
    assert_eq!(handles, [(1, &orphan), (11, &kept)]);
    let ended = timeout(WAIT_TIMEOUT, again.end_orphan(TaskId(1), 1)).await;
    ended.expect("an orphan can be ended");
    let left = again.list_running().await.unwrap();
    assert_eq!(left.len(), 1, "task 11 is not task 1");
    worker.wait(1, &orphan).await;
    let watch = again.wait(TaskId(11), 1, kept.clone());
    again.signal(&kept, Signal::Kill);
    timeout(WAIT_TIMEOUT, watch)
        .await
        .expect("its end is noticed");
    assert_eq!(fs::read_dir(again.state_dir()).unwrap().count(), 0);
}

#[tokio::test]
async fn other_users_cannot_reach_the_logs_of_a_container() {
    let worker = TestWorker::new();
    let handle = worker.start(worker.script(1, "true")).await;
    worker.wait(1, &handle).await;
    let dir = fs::metadata(worker.path("tasks/1")).unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&dir) & 0o777, 0o700);
}

#[tokio::test]
async fn a_container_does_not_outlive_its_runtime() {
    let worker = TestWorker::new();
    let handle = worker.start(worker.script(1, "echo up; sleep 1000")).await;
    worker.wait_for_output(1, "up").await;
    let (_, process) = parse_handle(&handle).unwrap();
    let processes = &worker.executor.processes;
    processes
        .signal(process, rt::processes::Signal::Kill)
        .unwrap();
    assert_eq!(worker.wait(1, &handle).await.signal, Some(9));
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

#[tokio::test]
async fn a_leased_container_is_killed_when_its_worker_ends() {
    let worker = TestWorker::new();
    let mut writer = Arc::unwrap_or_clone(worker.script(1, "echo up; sleep 1000"));
    Arc::make_mut(&mut writer.spec).lease = true;
    worker.start(Arc::new(writer)).await;
    worker.wait_for_output(1, "up").await;
    worker.dies_and_takes_all_with_it().await;
}

#[tokio::test]
async fn a_leased_container_is_killed_when_its_lease_ends() {
    let worker = TestWorker::new();
    let mut writer = Arc::unwrap_or_clone(worker.script(1, "trap '' TERM; echo up; sleep 1000"));
    Arc::make_mut(&mut writer.spec).lease = true;
    worker.lease(Duration::from_secs(2));
    let handle = worker.start(Arc::new(writer)).await;
    worker.wait_for_output(1, "up").await;
    worker.wait(1, &handle).await;
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

#[tokio::test]
async fn health_checks_run_in_the_container() {
    let worker = TestWorker::new();
    let task = worker.script(1, "echo up; sleep 1000");
    let check = |script: &str, ms: u64| worker.executor.check(checked(&task, script, ms), 1);
    let handle = worker.start(Arc::clone(&task)).await;
    assert_eq!(check("exit 0", 5_000).await, Ok(()));
    let why = check("seq 30000; echo why >&2; exit 3", 60_000)
        .await
        .unwrap_err();
    assert!(
        why.starts_with("exit code 3: ") && why.ends_with(" 30000 why"),
        "{why}"
    );
    let slow = timeout(WAIT_TIMEOUT, check("sleep 1000", 200)).await;
    assert_eq!(slow.unwrap().unwrap_err(), "timeout after 200ms");
    let both = async { tokio::join!(check("sleep 1000", 200), check("sleep 0.5", 5_000)) };
    let both = timeout(WAIT_TIMEOUT, both).await.unwrap();
    assert!(
        both.0.is_err() && both.1.is_ok(),
        "each check ends on its own"
    );
    let (task, attempt) = (TaskId(1), 1);
    let mark = worker.executor.check_mark(Key { task, attempt });
    let left = worker.executor.processes.marked(&mark).await;
    assert_eq!(
        left.unwrap(),
        [],
        "a check that timed out leaves no process"
    );
    worker.executor.signal(&handle, Signal::Kill);
    worker.wait(1, &handle).await;
}

#[test]
fn unclear_errors_of_the_runtime_get_a_hint() {
    let crun = "cgroups in hybrid mode not supported, drop all controllers from cgroupv2";
    assert!(start::advice(crun).contains("use runc"));
    assert_eq!(start::advice("exec format error"), "");
}

#[tokio::test]
async fn failed_starts_have_an_explanation() {
    let worker = TestWorker::new();
    let refused = |task: Arc<Assignment>| {
        let executor = worker.executor.clone();
        async move { executor.start(task, 1, Vec::new()).await.unwrap_err() }
    };
    let missing = assignment(1, worker.spec(&["no-such-program"]));
    let refusal = refused(Arc::new(missing)).await;
    let contains = |word: &str| refusal.message.contains(word);
    assert!(
        refusal.is_permanent && contains("no-such-program"),
        "{refusal:?}"
    );
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
    let refusal = refused(Arc::new(assignment(2, worker.spec(&[])))).await;
    let contains = |word: &str| refusal.message.contains(word);
    assert!(
        refusal.is_permanent && contains("no command"),
        "{refusal:?}"
    );
    fs::remove_file(&worker.executor.runtime.program).unwrap();
    let refusal = refused(worker.script(3, "exit")).await;
    let contains = |word: &str| refusal.message.contains(word);
    assert!(
        !refusal.is_permanent && contains("still installed"),
        "{refusal:?}"
    );
    for (image, word) in [
        ("rootfs:/no/such.tar", "/no/such.tar"),
        ("oci:/no/such", "/no/such/index.json"),
        ("rootfs:relative", "absolute"),
        ("no/such:1", "there is no no/such:1"),
        ("bad image", "is not an image"),
    ] {
        let refusal = worker.prepare(image).await.unwrap_err();
        assert!(
            refusal.is_permanent && refusal.message.contains(word),
            "{refusal:?}"
        );
    }
}

#[tokio::test]
async fn an_image_is_pulled_once_verified_and_cached() {
    let worker = TestWorker::new();
    let registry = || worker.registry.0.lock().unwrap();
    let image_config = json!({ "Cmd": ["serve"], "Env": null });
    let first = worker
        .registry
        .put("h/web:1", &image_config, ("bin/serve", "one"));
    worker.prepare("h/web:1").await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/bin/serve"), "one");
    let asked = registry().asked;
    worker.prepare("h/web:1").await.unwrap();
    assert_eq!(registry().asked, asked, "nothing is pulled twice");
    // The tag moves; then the registry goes down, and the last known manifest is used.
    worker
        .registry
        .put("h/web:1", &image_config, ("bin/serve", "two"));
    worker.prepare("h/web:1").await.unwrap();
    registry().is_away = true;
    worker.prepare("h/web:1").await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/bin/serve"), "two");
    let refusal = worker.prepare("h/other:1").await.unwrap_err();
    assert!(!refusal.is_permanent, "{refusal:?}");
    registry().is_away = false;
    // With its digest the reference always means the first image, whatever the registry returns.
    let pinned = format!("h/web@{}", Digest::of(&first));
    registry()
        .manifests
        .insert(pinned.clone(), Bytes::from(first.clone()));
    worker.prepare(&pinned).await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/bin/serve"), "one");
    let forged = format!("h/web@{}", Digest::of(b"else"));
    registry()
        .manifests
        .insert(forged.clone(), Bytes::from(first.clone()));
    let refusal = worker.prepare(&forged).await.unwrap_err();
    assert!(refusal.message.contains("tampered"), "{refusal:?}");
}

#[tokio::test]
async fn an_image_that_was_pulled_for_a_standby_needs_no_registry_later() {
    let worker = TestWorker::new();
    let file = ("bin/serve", "one");
    worker
        .registry
        .put("h/web:1", &json!({ "Cmd": ["serve"] }), file);
    let pull = |image: &str| worker.executor.pull(image.to_owned(), None);
    pull("h/web:1").await.unwrap();
    worker.registry.0.lock().unwrap().is_away = true;
    assert!(pull("h/other:1").await.is_err());
    worker.prepare("h/web:1").await.unwrap();
}

#[tokio::test]
async fn a_slow_pull_does_not_delay_other_images() {
    let worker = TestWorker::new();
    worker.registry.put("h/web:1", &json!({}), ("a", "cached"));
    worker.registry.put("h/new:1", &json!({}), ("a", "new"));
    worker.registry.put_slow("h/slow:1");
    worker.prepare("h/web:1").await.unwrap();
    let slow = tokio::spawn(worker.prepare_as(1, "h/slow:1"));
    while worker.registry.0.lock().unwrap().asked < 3 {
        worker.executor.clock.sleep(Duration::from_millis(5)).await;
    }
    for (id, image, contents) in [(2, "h/web:1", "cached"), (3, "h/new:1", "new")] {
        let prepared = timeout(WAIT_TIMEOUT, worker.prepare_as(id, image)).await;
        prepared
            .expect("it does not wait for the slow pull")
            .unwrap();
        assert_eq!(worker.read(&format!("{id}/bundle/rootfs/a")), contents);
    }
    assert!(!slow.is_finished());
    slow.abort();
    let mode = |path: &str| {
        fs::metadata(worker.path(path))
            .unwrap()
            .permissions()
            .mode()
    };
    for private in ["images", "tasks/2/bundle"] {
        let others = mode(private) & 0o077;
        assert_eq!(others, 0, "other users can access {private}");
    }
}

#[tokio::test]
async fn a_task_removed_during_its_pull_leaves_nothing_behind() {
    let worker = TestWorker::new();
    worker.registry.put_slow("h/slow:1");
    let slow = tokio::spawn(worker.prepare_as(1, "h/slow:1"));
    while worker.registry.0.lock().unwrap().asked < 2 {
        worker.executor.clock.sleep(Duration::from_millis(5)).await;
    }
    worker.executor.remove_data(TaskId(1)).await;
    let ended = timeout(WAIT_TIMEOUT, slow)
        .await
        .expect("the pull is cancelled");
    assert!(ended.unwrap().is_err() && !worker.path("tasks/1").exists());
}

#[tokio::test]
async fn files_written_by_a_container_cannot_block_its_worker() {
    let worker = TestWorker::new();
    let etc = worker.path("image/etc");
    fs::create_dir(&etc).unwrap();
    fs::write(etc.join("passwd"), "root:x:0:0:root:/srv/root:/bin/sh\n").unwrap();
    let task = worker.script(1, "echo up; sleep 1000");
    let handle = worker.start(Arc::clone(&task)).await;
    worker.wait_for_output(1, "up").await;
    // A pipe without a writer: opening it for reading blocks.
    let passwd = worker.path("tasks/1/bundle/rootfs/etc/passwd");
    fs::remove_file(&passwd).unwrap();
    let made = std::process::Command::new("mkfifo").arg(&passwd).status();
    assert!(made.unwrap().success());
    let check = worker.executor.check(checked(&task, "exit 0", 5_000), 1);
    assert!(
        timeout(WAIT_TIMEOUT, check)
            .await
            .expect("it does not wait")
            .is_ok()
    );
    worker.executor.signal(&handle, Signal::Kill);
    worker.wait(1, &handle).await;
    let again = worker.executor.start(task, 2, Vec::new());
    let again = timeout(WAIT_TIMEOUT, again)
        .await
        .expect("it does not wait");
    let config = worker.read("1/bundle/config.json");
    assert!(
        config.contains("HOME=/srv/root"),
        "the home directory of the image: {config}"
    );

    let again = again.unwrap();
    worker.executor.signal(&again, Signal::Kill);
    let ended = worker.executor.wait(TaskId(1), 2, again);
    timeout(WAIT_TIMEOUT, ended).await.expect("it ends");
}

#[tokio::test]
async fn a_corrupt_blob_is_refused() {
    let worker = TestWorker::new();
    worker
        .registry
        .put("h/web:1", &json!({}), ("a", "contents"));
    let whole = worker.registry.0.lock().unwrap().blobs.clone();
    type Spoil = fn(&Bytes) -> Vec<u8>;
    let spoil = |spoil: Spoil| {
        let blobs = whole
            .iter()
            .map(|(digest, bytes)| (digest.clone(), Bytes::from(spoil(bytes))));
        worker.registry.0.lock().unwrap().blobs = blobs.collect();
    };
    let kinds: [(&str, Spoil); 3] = [
        ("tampered", |bytes| {
            bytes.iter().map(|byte| byte ^ 1).collect()
        }),
        ("interrupted", |bytes| bytes[1..].to_vec()),
        ("larger", |bytes| [&bytes[..], b"x"].concat()),
    ];
    for (word, kind) in kinds {
        spoil(kind);
        let refusal = worker.prepare("h/web:1").await.unwrap_err();
        assert!(refusal.message.contains(word), "{refusal:?}");
        assert!(!worker.path("tasks/9/bundle").exists());
    }
    spoil(|bytes| bytes.to_vec());
    worker.prepare("h/web:1").await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/a"), "contents");
}

#[tokio::test]
async fn layouts_and_archives_are_read_from_the_local_disk() {
    let worker = TestWorker::new();
    let layout = worker.path("layout");
    fs::create_dir_all(layout.join("blobs/sha256")).unwrap();
    let manifest = worker.registry.put("x", &json!({}), ("a", "from a layout"));
    worker.registry.blob_of("m", &manifest);
    for (digest, bytes) in &worker.registry.0.lock().unwrap().blobs {
        let file = layout.join("blobs").join(digest.replace(':', "/"));
        fs::write(file, bytes).unwrap();
    }
    let index = json!({ "manifests": [{
        "mediaType": "m", "digest": Digest::of(&manifest).to_string(), "size": manifest.len(),
        "annotations": { "org.opencontainers.image.ref.name": "1.0" },
    }] });
    fs::write(layout.join("index.json"), index.to_string()).unwrap();
    let named = |name: &str| format!("oci:{}:{name}", layout.display());
    worker.prepare(&named("1.0")).await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/a"), "from a layout");
    let refusal = worker.prepare(&named("2.0")).await.unwrap_err();
    assert!(refusal.message.contains("1.0"), "{refusal:?}");
    let file = worker.path("r.tar.gz");
    let fast = flate2::Compression::fast();
    let mut writer = flate2::write::GzEncoder::new(Vec::new(), fast);
    let packed = archive(&[("a", "from an archive")]);
    std::io::Write::write_all(&mut writer, &packed).unwrap();
    fs::write(&file, writer.finish().unwrap()).unwrap();
    let image = format!("rootfs:{}", file.display());
    worker.prepare(&image).await.unwrap();
    assert_eq!(worker.read("9/bundle/rootfs/a"), "from an archive");
    fs::write(&file, "nonsense that is no archive").unwrap();
    let refusal = worker.prepare(&image).await.unwrap_err();
    assert!(refusal.message.contains("unpacked"), "{refusal:?}");
}

#[test]
fn an_interrupted_download_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let [tmp, file] = ["tmp", "blob"].map(|name| dir.path().join(name));
    let begun = download::Download::begin(tmp, file, 2, "a layer".to_owned());
    let half = begun.unwrap().take(b"a").unwrap();
    assert!(half.end(&Digest::of(b"ab")).is_err());
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[tokio::test]
async fn containers_that_the_runtime_lists_after_a_power_loss_go_with_their_task() {
    let worker = TestWorker::new();
    let records = [(1, 1), (1, 2), (11, 1)].map(|(task, attempt)| {
        let id = worker.executor.id(Key::new(TaskId(task), attempt));
        let record = worker.executor.state_dir().join(id);
        fs::create_dir_all(&record).unwrap();
        record
    });
    worker.executor.remove_data(TaskId(1)).await;
    assert_eq!(records.map(|record| record.exists()), [false, false, true]);
}

#[tokio::test]
async fn the_shim_gets_the_settings_for_logs_and_input() {
    let mut worker = TestWorker::new();
    let program = worker.path("shim");
    let script = "#!/bin/sh\necho \"$2\" >\"$0.json\"; shift 2; exec \"$@\"\n";
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    worker.executor.shim = Some(program.display().to_string());
    let mut spec = worker.spec(&["true"]);
    spec.container.log_files = Some(4);
    spec.container.log_file_bytes = Some(2_048);
    spec.container.stdin_open = true;
    let handle = worker.start(Arc::new(assignment(1, spec))).await;
    worker.wait(1, &handle).await;
    let json = fs::read(worker.path("shim.json")).unwrap();
    let options: shim::Options = serde_json::from_slice(&json).unwrap();
    let (dir, limits) = options.logs.unwrap();
    assert_eq!(dir, worker.path("tasks/1"));
    assert_eq!((limits.file_bytes, limits.kept), (2_048, 3));
    assert!(options.stdin_open);
}
