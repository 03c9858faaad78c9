//! Programs that operators run in tasks, as real processes.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and processes"
)]

use super::assignment;
use crate::executor::Executor;
use crate::process::ProcessExecutor;
use crate::process::exec_output::PAGE_BYTES_MAX;
use api_types::exec::{ExecInput, ExecOutput, ExecRequest, INPUT_BYTES_MAX};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt;
use service::Spec;
use std::sync::Arc;
use std::time::Duration;

const TASK: TaskId = TaskId(1);

struct TestWorker {
    _root: tempfile::TempDir,
    executor: ProcessExecutor,
}

impl TestWorker {
    fn new() -> Self {
        let (root, env) = (tempfile::tempdir().unwrap(), rt::real::env("test").unwrap());
        let executor = ProcessExecutor::new(&env, root.path().to_owned(), &Knobs::default());
        TestWorker {
            _root: root,
            executor,
        }
    }

    async fn start(&self, task: TaskId, script: &str, stdin: bool) -> u64 {
        let task = Arc::new(assignment(task.0, Spec::new("web", &["web"])));
        self.executor.prepare(Arc::clone(&task)).await.unwrap();
        let command = ["sh", "-c", script].map(str::to_owned).to_vec();
        let request = ExecRequest {
            command,
            stdin,
            ..ExecRequest::default()
        };
        self.executor.start_exec(task, 1, request).await.unwrap()
    }

    /// Waits for the last part of the output after `offsets`.
    async fn end(&self, exec: u64, offsets: [u64; 2]) -> Result<ExecOutput, Error> {
        for _ in 0..2_000 {
            let output = self.executor.exec_output(TASK, exec, offsets).await?;
            if output.exit_code.is_some() {
                return Ok(output);
            }
            self.executor.clock.sleep(Duration::from_millis(10)).await;
        }
        panic!("program {exec} does not end");
    }
}

fn output(stdout: &str, stderr: &str, exit_code: i32) -> ExecOutput {
    ExecOutput {
        stdout_base64: STANDARD.encode(stdout),
        stderr_base64: STANDARD.encode(stderr),
        exit_code: Some(exit_code),
    }
}

#[tokio::test]
async fn a_program_ends_with_its_exit_code_or_with_128_plus_its_signal() {
    let worker = TestWorker::new();
    for (script, expected) in [
        (
            "echo out; echo err >&2; exit 7",
            output("out\n", "err\n", 7),
        ),
        ("kill -KILL $$", output("", "", 137)),
    ] {
        let exec = worker.start(TASK, script, false).await;
        assert_eq!(worker.end(exec, [0, 0]).await.unwrap(), expected);
    }
    assert_eq!(
        worker.end(0, [0, 0]).await.unwrap_err().code,
        Code::NotFound
    );
}

#[tokio::test]
async fn output_of_any_size_arrives_in_pages_and_the_exit_code_with_the_last() {
    let worker = TestWorker::new();
    let exec = worker.start(TASK, "seq 1000000", false).await;
    let read = |offset| worker.executor.exec_output(TASK, exec, [offset, 0]);

    let mut received = Vec::new();
    loop {
        // The first response is lost, and the client asks again.
        let lost = read(received.len() as u64).await.unwrap();
        let output = read(received.len() as u64).await.unwrap();
        let page = STANDARD.decode(output.stdout_base64).unwrap();
        assert!(page.starts_with(&STANDARD.decode(lost.stdout_base64).unwrap()));
        assert!(page.len() <= PAGE_BYTES_MAX);

        received.extend(page);
        if output.exit_code.is_some() {
            break;
        }
    }

    let expected = String::from_iter((1..=1_000_000).map(|number| format!("{number}\n")));
    assert!(received == expected.as_bytes());
    assert_eq!(read(0).await.unwrap_err().code, Code::Conflict);
}

#[tokio::test]
async fn a_program_gets_input_of_limited_size_until_it_is_closed() {
    let worker = TestWorker::new();
    let exec = worker.start(TASK, "wc -c", true).await;
    let write = |bytes| {
        let part = ExecInput {
            offset: 0,
            data_base64: STANDARD.encode(vec![0; bytes]),
            close: true,
            terminal: None,
        };
        worker.executor.exec_input(TASK, exec, part)
    };
    let refusal = write(INPUT_BYTES_MAX + 1).await.unwrap_err();
    assert_eq!(refusal.code, Code::InvalidArgument);
    while !write(INPUT_BYTES_MAX).await.unwrap().closed {}
    let counted = output(&format!("{INPUT_BYTES_MAX}\n"), "", 0);
    assert_eq!(worker.end(exec, [0, 0]).await.unwrap(), counted);
    assert!(write(1).await.unwrap().closed, "it has ended");
}

#[tokio::test]
async fn a_write_waits_only_for_a_full_pipe_and_then_says_how_far_it_got() {
    let worker = TestWorker::new();
    let exec = worker.start(TASK, "sleep 1000", true).await;
    let write = |offset, bytes| {
        let part = ExecInput {
            offset,
            data_base64: STANDARD.encode(vec![0; bytes]),
            ..ExecInput::default()
        };
        worker.executor.exec_input(TASK, exec, part)
    };
    let first = write(0, 1).now_or_never().expect("the pipe has room");
    let (mut offset, began) = (first.unwrap().offset, worker.executor.clock.now());
    loop {
        let written = write(offset, INPUT_BYTES_MAX).await.unwrap();
        assert!(!written.closed);
        if written.offset < offset + INPUT_BYTES_MAX as u64 {
            break;
        }
        offset = written.offset;
    }
    assert!(worker.executor.clock.now().since(began) >= Duration::from_secs(1));
    worker.executor.end_execs(TASK).await;
}

#[tokio::test]
async fn a_program_is_killed_with_its_task_and_not_with_another() {
    let (worker, other) = (TestWorker::new(), TaskId(2));
    let exec = worker.start(TASK, "sleep 1000", false).await;
    let stays = worker.start(other, "sleep 1000", false).await;
    worker.executor.end_execs(TASK).await;
    assert_eq!(worker.end(exec, [0, 0]).await.unwrap().exit_code, Some(137));
    let running = worker.executor.exec_output(other, stays, [0, 0]).await;
    assert_eq!(running.unwrap().exit_code, None);
    worker.executor.end_execs(other).await;
}

#[tokio::test]
async fn one_task_cannot_take_all_sessions_of_a_worker() {
    let worker = TestWorker::new();
    let task = Arc::new(assignment(TASK.0, Spec::new("web", &["web"])));
    worker.executor.prepare(Arc::clone(&task)).await.unwrap();
    let request = ExecRequest {
        command: ["sleep", "1000"].map(str::to_owned).to_vec(),
        ..ExecRequest::default()
    };

    let refusal = loop {
        let started = worker
            .executor
            .start_exec(Arc::clone(&task), 1, request.clone());
        if let Err(error) = started.await {
            break error;
        }
    };
    assert_eq!(refusal.code, Code::Overloaded);

    let other = TaskId(2);
    worker.start(other, "true", false).await;
    worker.executor.end_execs(TASK).await;
}
