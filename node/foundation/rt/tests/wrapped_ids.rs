//! Tests processes whose ids have wrapped around, in a PID namespace.
#![expect(
    clippy::disallowed_methods,
    reason = "the test runs itself in a namespace"
)]

use rt::processes::{Command, Signal};

/// The kernel gives the next process the first free id above this one.
const LAST_ID: &str = "/proc/sys/kernel/ns_last_pid";
/// Has the marker of the processes, for the test in the namespace.
const INSIDE: &str = "SEAWORTHY_PID_NAMESPACE";

/// Runs `script` in a new PID namespace. Returns whether it succeeded.
fn in_namespace(script: &str) -> bool {
    let mut command = std::process::Command::new("unshare");
    command.args(["--user", "--map-root-user", "--pid", "--fork"]);
    command.args(["--mount-proc", "setsid", "sh", "-ec", script]);
    command
        .env(INSIDE, format!("{}-wrapped#1", std::process::id()))
        .envs(std::env::current_exe().map(|test| ("TEST", test)));
    command.status().is_ok_and(|status| status.success())
}

#[tokio::test]
async fn a_child_with_a_lower_id_is_not_taken_for_the_started_process() {
    let Ok(mark) = std::env::var(INSIDE) else {
        if in_namespace(&format!("echo 100 > {LAST_ID}")) {
            assert!(in_namespace("\"$TEST\"; exit"));
        } else {
            test_skip::unsupported("this system does not let the test choose process ids");
        }
        return;
    };
    let processes = rt::real::env("test").unwrap().processes;
    // Usually both start within one tick of the clock in `/proc`.
    for _ in 0..10 {
        std::fs::write(LAST_ID, "5000").unwrap();
        let script = format!("echo 100 > {LAST_ID}; sleep 100 & wait");
        let command = Command {
            argv: vec!["sh".to_owned(), "-c".to_owned(), script],
            env: [("PATH".to_owned(), "/usr/bin:/bin".to_owned())].into(),
            mark: mark.clone(),
            ..Command::default()
        };
        let process = processes.start(command).await.unwrap();
        let found = loop {
            let found = processes.marked(&mark).await.unwrap();
            if found.len() == 2 {
                break found;
            }
        };
        processes.signal(process, Signal::Kill).unwrap();
        processes.wait(process).await;
        assert_eq!(found[0].process, process);
        assert!(found[1].process.pid < process.pid);
    }
}
