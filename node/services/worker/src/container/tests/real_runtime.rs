//! Containers with a real runtime, where one is installed.

use super::*;
use test_skip::{skip, unsupported};

/// Runs the same checks with a real runtime. It is skipped, with a line on the terminal, only where
/// the runtime cannot run its own example: no fault of the worker can cause that.
#[tokio::test]
async fn a_real_runtime_behaves_like_the_fake_one() {
    let path = std::env::var("PATH").unwrap_or_default();
    let Some(runtime) = real::container_runtime(None, &path).unwrap() else {
        return skip("neither crun nor runc is installed");
    };
    let root = tempfile::tempdir().unwrap();
    let image = root.path().join("image");
    for program in ["sh", "cat", "sleep", "hostname", "getent"] {
        lift(program, &image, &path);
    }
    if let Err(why) = run_example(&runtime, &path) {
        return unsupported(&why);
    }
    let worker = TestWorker::with(root, runtime.program);
    let script = "trap 'echo told; exit 3' TERM; echo $$ $HOME; cat /data/x; echo up; while :; do sleep 0.01; done";
    let mut assigned = assignment(1, worker.spec(&["sh", "-c", script]));
    Arc::make_mut(&mut assigned.spec).volumes.push(data());
    Arc::make_mut(&mut assigned.spec)
        .resources
        .limits
        .memory_bytes = 64 << 20;
    fs::create_dir_all(worker.path("volumes/data/_data")).unwrap();
    fs::write(worker.path("volumes/data/_data/x"), "of the volume\n").unwrap();
    let assigned = Arc::new(assigned);
    worker.lease(Duration::from_secs(600));
    let handle = worker.start(Arc::clone(&assigned)).await;
    worker.wait_for_output(1, "up").await;
    let output = worker.read("1/stdout.log");
    assert_eq!(
        output, "1 /root\nof the volume\nup\n",
        "process 1, with the image's home and the volume"
    );
    assert_eq!(
        worker.again().list_running().await.unwrap()[0].handle,
        handle
    );
    worker.executor.signal(&handle, Signal::Term);
    assert_eq!(worker.wait(1, &handle).await.code, Some(3));
    assert_eq!(
        fs::read_dir(worker.executor.state_dir()).unwrap().count(),
        0
    );
    real_checks_and_kills(&worker).await;
    worker
        .executor
        .start(assigned, 2, Vec::new())
        .await
        .unwrap();
    worker.dies_and_takes_all_with_it().await;
}

/// Runs the container that the runtime's command `spec` describes: a shell without input.
fn run_example(runtime: &ContainerRuntime, path: &str) -> Result<(), String> {
    let bundle = tempfile::tempdir().unwrap();
    lift("sh", &bundle.path().join("rootfs"), path);
    let run = |arguments: &[&str]| {
        let mut command = std::process::Command::new(&runtime.program);
        command.arg("--root").arg(bundle.path().join("state"));
        let done = command
            .args(arguments)
            .current_dir(&bundle)
            .output()
            .unwrap();
        let why = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        done.status.success().then_some(()).ok_or(why)
    };
    if runtime.is_root() {
        run(&["spec"])?;
    } else {
        run(&["spec", "--rootless"])?;
    }
    let file = bundle.path().join("config.json");
    let mut config: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    config["process"]["terminal"] = json!(false);
    write(&file, &config).unwrap();
    run(&["run", &format!("example-{}", std::process::id())])
}

/// Health checks, kills, missing programs and orphans, with a real runtime.
async fn real_checks_and_kills(worker: &TestWorker) {
    let two = assignment(2, worker.spec(&["sh", "-c", "echo up; sleep 1000"]));
    let check = |script: &str, ms| worker.executor.check(checked(&two, script, ms), 1);
    let handle = worker.start(Arc::new(two.clone())).await;
    worker.wait_for_output(2, "up").await;
    assert!(
        check("test $(hostname) = web-1 && getent hosts web-1", 60_000)
            .await
            .is_ok()
    );
    assert!(check("exit 1", 60_000).await.is_err());
    assert!(
        timeout(WAIT_TIMEOUT, check("sleep 1000", 1_000))
            .await
            .unwrap()
            .is_err()
    );
    worker.executor.signal(&handle, Signal::Kill);
    assert_eq!(worker.wait(2, &handle).await.code, Some(137));
    let missing = Arc::new(assignment(3, worker.spec(&["no-such-program"])));
    let refusal = worker
        .executor
        .start(missing, 1, Vec::new())
        .await
        .unwrap_err();
    let has_text = refusal.message.contains("no-such-program");
    assert!(refusal.is_permanent && has_text, "{refusal:?}");
    let orphan = worker
        .start(Arc::new(assignment(4, worker.spec(&["sleep", "1000"]))))
        .await;
    let (_, process) = parse_handle(&orphan).unwrap();
    let processes = &worker.executor.processes;
    processes
        .signal(process, rt::processes::Signal::Kill)
        .unwrap();
    let ended = timeout(WAIT_TIMEOUT, worker.again().end_orphan(TaskId(4), 1)).await;
    ended.expect("an orphan can be ended");
    assert_eq!(worker.executor.list_running().await.unwrap(), []);
}

/// Copies a program of this machine and its libraries into a root file system.
fn lift(program: &str, rootfs: &Path, path: &str) {
    let mut files = path.split(':').map(|dir| Path::new(dir).join(program));
    let file = files.find(|file| file.is_file()).unwrap();
    let output = std::process::Command::new("ldd")
        .arg(&file)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let libraries = text
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
        .map(|library| (PathBuf::from(library), library.to_owned()));
    for (from, to) in libraries.chain([(file, format!("/bin/{program}"))]) {
        let to = rootfs.join(to.trim_start_matches('/'));
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(from, to).unwrap();
    }
}
