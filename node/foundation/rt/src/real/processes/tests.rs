//! Real processes, found by their markers and stopped.

use super::*;

fn marked(argv: &[&str], mark: &str) -> Command {
    Command {
        argv: argv.iter().map(|&word| word.to_owned()).collect(),
        env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        mark: mark.to_owned(),
        ..Command::default()
    }
}

#[tokio::test]
async fn a_started_process_is_immediately_found_by_its_marker() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    let mark = format!("{}-at-once#", std::process::id());
    for number in 0..100 {
        let command = marked(&["sleep", "100"], &format!("{mark}{number}"));
        let process = processes.start(command).await.unwrap();
        let found = processes.marked(&mark).await.unwrap();
        processes.signal(process, Signal::Kill).unwrap();
        processes.wait(process).await;
        assert_eq!(found.len(), 1, "start {number}");
    }
}

/// Process ids wrap around. To test that by hand, use a namespace with few ids: `unshare -pf
/// --mount-proc sh -c 'echo 400 >/proc/sys/kernel/pid_max; ...'`.
#[tokio::test]
async fn the_first_process_with_a_marker_is_the_started_one() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    for round in 0..50 {
        // The killed children of the last round may still be alive.
        let mark = format!("{}-first-{round}#1", std::process::id());
        let command = marked(&["sh", "-c", "sleep 100 & sleep 100 & wait"], &mark);
        let process = processes.start(command).await.unwrap();
        let found = loop {
            let found = processes.marked(&mark).await.unwrap();
            if found.len() == 3 {
                break found;
            }
        };
        assert_eq!(found[0].process, process);
        processes.signal(process, Signal::Kill).unwrap();
        processes.wait(process).await;
    }
}

#[tokio::test]
async fn a_tied_process_in_its_own_session_receives_signals() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    let mut command = marked(&["setsid", "sleep", "100"], "");
    command.kill_with = KillTrigger::Program;
    let process = processes.start(command).await.unwrap();
    while Stat::of(process.pid).unwrap().unwrap().group != process.pid {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    processes.signal(process, Signal::Term).unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(50), processes.wait(process)).await;
    assert_eq!(ended.unwrap().signal, Some(15));
}

#[tokio::test]
async fn the_end_of_a_process_whose_name_is_not_utf8_is_noticed() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    let script = r"printf 'cut \321' >/proc/$$/comm && exit 3";
    let command = marked(&["sh", "-c", script], "");
    let process = processes.start(command).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(50), processes.wait(process)).await;
    assert_eq!(ended.unwrap().code, Some(3));
}

#[tokio::test]
async fn a_task_cannot_forge_the_marker_of_another() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    if processes.0.groups().is_none() {
        return test_skip::unsupported("needs cgroups");
    }
    let [own, other] = ["1.1", "2.1"].map(|key| format!("{}-forger#{key}", std::process::id()));
    let forge = format!("{MARK}={other}");
    let process = processes
        .start(marked(&["env", &forge, "sleep", "100"], &own))
        .await
        .unwrap();
    let is_forged = || proc::mark_of(process.pid).unwrap().as_ref() == Some(&other);
    while !is_forged() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let own = processes.marked(&own).await.unwrap();
    let other = processes.marked(&other).await.unwrap();
    processes.signal(process, Signal::Kill).unwrap();
    processes.wait(process).await;
    assert_eq!((own.len(), other.len()), (1, 0));
}

#[tokio::test]
async fn variables_with_names_unknown_to_shells_reach_the_program() {
    let dir = tempfile::tempdir().unwrap();
    let processes = OsProcesses::new(Duration::ZERO, false);
    let mark = format!("{}-variables#1", std::process::id());
    let mut command = marked(&["env"], &mark);
    let odd = ("spring.datasource.url".to_owned(), "a b=c".to_owned());
    command.env.extend([odd]);
    command.stdout = Some(dir.path().join("out"));
    let process = processes.start(command).await.unwrap();
    assert_eq!(processes.wait(process).await.code, Some(0));
    let text = std::fs::read_to_string(dir.path().join("out")).unwrap();
    assert!(text.contains("spring.datasource.url=a b=c\n"), "{text}");
}

/// Starts a shell that runs a program with this handler for `SIGTERM`, and sends that signal.
async fn stop_behind_shell(processes: &OsProcesses, dir: &Path, handler: &str) -> ProcessId {
    let program = format!("trap '{handler}' TERM; touch up; while :; do sleep 0.1; done");
    let mark = format!("{}#1", dir.display());
    let mut command = marked(&["sh", "-c", "sh -c \"$0\"; :", &program], &mark);
    command.working_dir = Some(dir.to_owned());
    let process = processes.start(command).await.unwrap();
    while !dir.join("up").exists() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    processes.signal(process, Signal::Term).unwrap();
    process
}

#[tokio::test]
async fn a_program_behind_a_shell_runs_until_it_ends_or_is_killed() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    if processes.0.groups().is_none() {
        return test_skip::unsupported("needs cgroups");
    }
    let [saves, ignores] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let process = stop_behind_shell(&processes, saves.path(), "sleep 0.3; touch saved; exit").await;
    assert!(processes.wait(process).await.all_ended);
    assert!(saves.path().join("saved").exists());

    let process = stop_behind_shell(&processes, ignores.path(), ":").await;
    let ends_within = |ms| tokio::time::timeout(Duration::from_millis(ms), processes.wait(process));
    assert!(ends_within(300).await.is_err());
    processes.signal(process, Signal::Kill).unwrap();
    assert!(ends_within(50_000).await.unwrap().all_ended);
}

#[tokio::test]
async fn a_container_without_its_marker_and_its_runtime_is_found_by_its_cgroup() {
    let processes = OsProcesses::new(Duration::ZERO, false);
    let Some(groups) = processes.0.groups() else {
        return test_skip::unsupported("needs cgroups");
    };
    let worker = format!("/{}-titled", std::process::id());
    let hash = xxhash_rust::xxh3::xxh3_64(worker.as_bytes());
    let dir = groups
        .guards()
        .with_file_name(format!("sw-{hash:016x}-57.1"));
    std::fs::create_dir(&dir).unwrap();
    let prefix = format!("{worker}%");
    assert_eq!(processes.marked(&prefix).await.unwrap().len(), 0);
    assert!(dir.exists(), "the runtime is about to enter it");
    let process = processes
        .start(marked(&["sleep", "100"], ""))
        .await
        .unwrap();
    std::fs::write(dir.join("cgroup.procs"), process.pid.to_string()).unwrap();
    let found = processes.marked(&prefix).await.unwrap();
    let commands = processes.marked(&format!("{worker}#")).await.unwrap();
    processes.signal(process, Signal::Kill).unwrap();
    processes.wait(process).await;
    drop(std::fs::remove_dir(&dir));
    let found = Vec::from_iter(
        found
            .into_iter()
            .map(|process| (process.mark, process.process)),
    );
    assert_eq!(found, [(format!("{prefix}57.1"), process)]);
    assert_eq!(commands.len(), 0);
}
