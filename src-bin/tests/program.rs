//! Tests of the program as a process: exit codes, output streams, files, and errors at the start.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

fn program(line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    command
        .args(line.split_whitespace())
        .env_clear()
        .stdin(Stdio::null());
    command
}

fn run(line: &str) -> (i32, String, String) {
    code_and_output(program(line).output().expect("the program was built"))
}

fn code_and_output(output: Output) -> (i32, String, String) {
    let text = |bytes| String::from_utf8(bytes).expect("the program writes text");
    (
        output.status.code().expect("no signal ended it"),
        text(output.stdout),
        text(output.stderr),
    )
}

#[test]
fn results_go_to_stdout_and_errors_to_stderr() {
    let version = concat!("seaworthy ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(run("version"), (0, version.into(), String::new()));
    let (code, out, err) = run("kv put a");
    assert_eq!((code, out.as_str()), (2, ""));
    assert!(err.contains("<VALUE>"), "{err}");
}

#[test]
fn unavailable_cluster_is_exit_5() {
    let (code, _, err) = run("kv get a --endpoints http://127.0.0.1:1");
    assert_eq!(code, 5);
    assert!(err.contains("cannot reach 127.0.0.1:1"), "{err}");
}

#[test]
fn configuration_comes_from_a_file_a_pipe_or_the_environment() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let text = "name = \"n1\"\n[listen]\nhttp = \"h:1\"\npeer = \"h:2\"\n";
    std::fs::write(&file, text).unwrap();
    let line = format!("config check --config {}", file.display());
    let (code, out, _) = run(&line);
    assert_eq!(code, 7);
    assert!(out.contains("data_dir: missing"), "{out}");
    let (code, out, err) = code_and_output(
        program(&line)
            .env("SEAWORTHY_DATA_DIR", "/d")
            .output()
            .unwrap(),
    );
    assert_eq!(code, 0, "{out}{err}");
    let mut piped = program("config check --config - --data-dir /d");
    let mut child = piped
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
    assert_eq!(child.wait_with_output().unwrap().status.code(), Some(0));
}

#[test]
fn dev_refuses_a_port_in_use_with_a_hint() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = taken.local_addr().unwrap().port() - 1;
    let (code, _, err) = run(&format!("dev --managers 1 --port-base {base}"));
    assert_eq!(code, 1);
    assert!(
        err.contains(&format!("cannot listen on 127.0.0.1:{}", base + 1)),
        "{err}"
    );
    assert!(err.contains("--port-base"), "{err}");
}

#[test]
fn closed_pipe_is_not_an_error() {
    let mut child = program("completion bash")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let (code, _, err) = code_and_output(child.wait_with_output().unwrap());
    assert_eq!((code, err.as_str()), (0, ""));
}

#[test]
fn every_command_in_the_handbook_exists() {
    let mut verbs = BTreeSet::new();
    for scenario in scenarios::all() {
        let prose = [
            scenario.symptoms,
            scenario.what_happens,
            scenario.what_to_do,
            scenario.prevention,
        ]
        .concat();
        // Commands are in backticks. Only noun and verb are checked.
        for words in prose
            .split('`')
            .filter_map(|quoted| quoted.strip_prefix("seaworthy "))
        {
            let plain = |word: &&str| {
                *word == "api-key" || word.bytes().all(|byte| byte.is_ascii_lowercase())
            };
            let words: Vec<&str> = words.split_whitespace().take_while(plain).take(2).collect();
            verbs.insert(words.join(" "));
        }
    }
    assert!(verbs.len() > 15, "{verbs:?}");
    for verb in verbs {
        let (code, _, err) = run(&format!("{verb} --help"));
        assert_eq!(code, 0, "`seaworthy {verb}`: {err}");
    }
}
