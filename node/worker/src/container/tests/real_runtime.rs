//! Containers with a real runtime, where one is installed.

use super::*;

/// Runs the same checks with a real runtime, where one is installed. Does nothing on a host that
/// does not allow containers.
#[tokio::test]
async fn a_real_runtime_behaves_like_the_fake_one() {
    let path = std::env::var("PATH").unwrap_or_default();
    let Some(runtime) = real::container_runtime(None, &path).unwrap() else {
        return;
    };
    let root = tempfile::tempdir().unwrap();
    let image = root.path().join("image");
    for program in ["sh", "cat", "sleep", "hostname", "getent"] {
        lift(program, &image, &path);
    }
    let worker = TestWorker::with(root, runtime.program);
    let script = "trap 'echo told; exit 3' TERM; echo $$ $HOME; cat /data/x; echo up; while :; do sleep 0.01; done";
    let mut one = assignment(1, worker.spec(&["sh", "-c", script]));
    Arc::make_mut(&mut one.spec).volumes.push(data());
    Arc::make_mut(&mut one.spec).resources.limits.memory_bytes = 64 << 20;
    fs::create_dir_all(worker.path("volumes/data")).unwrap();
    fs::write(worker.path("volumes/data/x"), "of the volume\n").unwrap();
    let one = Arc::new(one);
    let prepared = worker.executor.prepare(Arc::clone(&one)).await;
    prepared.unwrap();
    let handle = match worker.executor.start(Arc::clone(&one), 1, Vec::new()).await {
        Ok(handle) => handle,
        Err(refusal) => {
            return eprintln!("no containers here: {}", refusal.message);
        }
    };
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
    worker.executor.start(one, 2, Vec::new()).await.unwrap();
    worker.dies_and_takes_all_with_it().await;
}

/// Health checks, kills, missing programs and orphans, with a real runtime.
async fn real_checks_and_kills(worker: &TestWorker) {
    let two = assignment(2, worker.spec(&["sh", "-c", "echo up; sleep 1000"]));
    let check = |script: &str| worker.executor.check(checked(&two, script, 1_000), 1);
    let handle = worker.start(Arc::new(two.clone())).await;
    worker.wait_for_output(2, "up").await;
    assert!(check("test $(hostname) = web-1 && getent hosts web-1").await);
    assert!(!check("exit 1").await);
    assert!(!timeout(WAIT_TIMEOUT, check("sleep 1000")).await.unwrap());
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
    processes.signal(process, processes::Signal::Kill).unwrap();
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
