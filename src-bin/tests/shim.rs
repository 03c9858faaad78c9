//! The shim of containers, with a shell in place of the runtime.

use serde_json::json;
use std::process::Command;

/// Returns the exit code, and the logs of stdout and stderr.
fn run(script: &str, stdin_open: bool) -> (Option<i32>, [String; 2]) {
    let dir = tempfile::tempdir().unwrap();
    let limits = json!({ "file_bytes": 1 << 30, "kept": 1 });
    let options = json!({ "logs": [dir.path(), limits], "stdin_open": stdin_open });
    let mut shim = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    shim.args(["run-shim", &options.to_string(), "sh", "-c", script]);
    let code = shim.output().unwrap().status.code();
    let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
    (code, ["stdout.log", "stderr.log"].map(read))
}

#[test]
fn no_output_is_erased_or_lost_at_the_end() {
    let script = "echo a >&2; echo b >/dev/stderr; echo 0; seq 50000 >/dev/stdout; exit 3";
    let (code, [out, err]) = run(script, false);
    assert_eq!(
        (code, out.lines().count(), &*err),
        (Some(3), 50_001, "a\nb\n")
    );
}

#[test]
fn an_open_input_does_not_end() {
    assert_eq!(run("cat", false).0, Some(0));
    assert_eq!(run("timeout 0.2 cat", true).0, Some(124));
}

#[test]
fn a_shim_does_not_wait_for_orphans_that_hold_its_pipes() {
    assert_eq!(run("exec 3<&0; cat <&3 & kill -9 $$", true).0, Some(137));
}

#[test]
fn a_detached_container_is_awaited_although_its_parent_outlives_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let script = "
        mkfifo started parent
        sh -c '(cat parent; exit 7) & echo $! >pid; exec sleep 0.2 >parent 3>started' &
        exec <started";
    let mut shim = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    shim.args(["run-shim", r#"{"pid_file":"pid"}"#, "sh", "-c", script]);
    assert_eq!(shim.current_dir(&dir).status().unwrap().code(), Some(7));
}

#[test]
fn a_shim_survives_a_hangup_records_the_exit_code_and_leaves_no_process() {
    let dir = tempfile::tempdir().unwrap();
    // The container exits once the runtime is gone.
    let script = "
        kill -HUP $PPID
        setsid sleep 1000 & echo $! >orphan
        (while kill -0 $$ 2>/dev/null; do sleep 0.01; done; exit 7) & echo $! >pid";
    let options = r#"{"pid_file":"pid","exit_file":"exit"}"#;
    let mut shim = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    shim.args(["run-shim", options, "sh", "-c", script]);
    shim.current_dir(&dir).env("SEAWORTHY_MARK", "shim-test");
    assert_eq!(shim.status().unwrap().code(), Some(7));
    let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let recorded = rt::processes::ExitInfo::from_record(&read("exit"), "shim-test");
    assert_eq!(recorded.unwrap().code, Some(7));
    assert!(!std::fs::exists(format!("/proc/{}", read("orphan").trim())).unwrap());
}
