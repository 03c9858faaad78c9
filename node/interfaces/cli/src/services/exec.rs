//! `service exec`: runs a program in one task or in all, passes input to it, and prints its output
//! while it runs.

use crate::context::{InputStream, Terminal, read_part, unreadable_input};
use crate::services::args::Exec;
use crate::services::of;
use crate::{Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::exec::{ExecInput, ExecRequest, INPUT_BYTES_MAX, TerminalSize};
use api_types::operations::{ListServiceTasks, ShowExec, StartExec, WriteExecInput};
use api_types::params::{EXEC, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use api_types::services::TaskInfo;
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::Remote;
use futures::{StreamExt, stream};
use serde_json::json;
use service::{Desired, State, name_and_slot};
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Pause after a response without output.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For a user's terminal whose size is not known.
const TERMINAL_SIZE: TerminalSize = TerminalSize {
    rows: 24,
    columns: 80,
};
/// Tasks in which `--all` runs the program at the same time: half of what one worker allows.
const RUNNING_MAX: usize = 8;
/// Maximum size of the input with `--all`, which is kept in memory.
const SHARED_INPUT_BYTES_MAX: usize = 64 << 20;
/// With `--all`, a longer line is printed in parts.
const LINE_BYTES_MAX: usize = 64 << 10;

/// One run of the command.
struct Run<'a> {
    request: ExecRequest,
    /// Ends the pause between two requests for output: a terminal echoes each key.
    input_sent: Notify,
    remote: &'a Remote,
    context: &'a Context,
    output: Output,
}

pub(crate) async fn run(
    options: Exec,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (name, stdin, command) = (options.name, options.stdin, options.command);
    let mut run = Run {
        request: ExecRequest {
            command,
            stdin,
            terminal: options.tty.then_some(TERMINAL_SIZE),
        },
        input_sent: Notify::new(),
        remote,
        context,
        output,
    };
    let task = match (name.parse(), options.all) {
        (Ok(id), false) => TaskId(id),
        (Ok(_), true) => {
            let message = format!("{name} is the id of one task");
            return Err(Error::usage(
                message,
                "use --all with the name of a service",
            ));
        }
        (Err(_), true) => return run.in_all(running_tasks(&name, remote).await?).await,
        (Err(_), false) => {
            let tasks = running_tasks(&name, remote).await?.into_iter();
            let best = tasks.min_by_key(|task| (task.restarting, task.state != State::Running));
            best.expect("the list is not empty").id
        }
    };
    let terminal = (options.tty && stdin)
        .then(context.raw_terminal)
        .transpose();
    let terminal = terminal
        .map_err(|_| Error::usage("standard input is not a terminal", "use -i without -t"))?;
    if let Some(&Terminal {
        rows: rows @ 1..,
        columns,
        ..
    }) = terminal.as_ref()
    {
        run.request.terminal = Some(TerminalSize { rows, columns });
    }
    let code = run.in_task(task, "", context.take_input()).await?;
    Ok(Exit::Program(code))
}

impl Run<'_> {
    /// A failure in one task does not keep the program from running in the others.
    async fn in_all(&self, mut tasks: Vec<TaskInfo>) -> Result<Exit, Error> {
        tasks.sort_by_key(|task| (task.slot, task.id));
        let input = self.whole_input()?;
        let mut runs = Vec::new();
        for (at, task) in tasks.iter().enumerate() {
            let input = Box::new(io::Cursor::new(Arc::clone(&input)));
            runs.push(async move {
                let node = task.node.as_deref().unwrap_or("-");
                let prefix = format!("{}.{} {node} | ", task.service, task.slot);
                (at, self.in_task(task.id, &prefix, input).await)
            });
        }
        let mut ends: Vec<_> = stream::iter(runs)
            .buffer_unordered(RUNNING_MAX)
            .collect()
            .await;
        ends.sort_by_key(|(at, _)| *at);
        let mut first_failure = None;
        for (TaskInfo { service, slot, .. }, (_, end)) in tasks.iter().zip(ends) {
            let (exit, why) = match end {
                Ok(0) => continue,
                Ok(code) => (Exit::Program(code), format!("exit code {code}")),
                Err(Error::OutputClosed) => return Err(Error::OutputClosed),
                Err(error) => (Exit::of(&error), error.to_string()),
            };
            self.context
                .err(&format!("{service}.{slot} failed: {why}\n"));
            first_failure.get_or_insert(exit);
        }
        Ok(first_failure.unwrap_or(Exit::Ok))
    }

    fn whole_input(&self) -> Result<Arc<[u8]>, Error> {
        let mut input = Vec::new();
        if self.request.stdin {
            let mut limited = self
                .context
                .take_input()
                .take(SHARED_INPUT_BYTES_MAX as u64 + 1);
            limited.read_to_end(&mut input).map_err(unreadable_input)?;
        }
        if input.len() > SHARED_INPUT_BYTES_MAX {
            let message = format!(
                "with --all, the input is limited to {} MiB",
                SHARED_INPUT_BYTES_MAX >> 20
            );
            return Err(Error::usage(
                message,
                "run the command for one slot at a time",
            ));
        }
        Ok(input.into())
    }

    /// Returns the exit code of the program. Each line of its output starts with `prefix`.
    async fn in_task(&self, task: TaskId, prefix: &str, input: InputStream) -> Result<u8, Error> {
        let start = Call::<StartExec>::new().with(&TASK, task);
        let exec = self.remote.call(start.body(&self.request)).await?.0.exec;
        let ended = tokio::select! {
            biased; // A program may end without reading all of its input.
            ended = self.print_output(task, exec, prefix) => ended,
            Err(error) = self.send_input(task, exec, input), if self.request.stdin => Err(error),
        };
        ended.map_err(|error| match error {
            Error::Remote(error) => error.with_unknown_outcome().into(), // It has been started.
            other => other,
        })
    }

    async fn send_input(
        &self,
        task: TaskId,
        exec: u64,
        mut input: InputStream,
    ) -> Result<(), Error> {
        let write = Call::<WriteExecInput>::new()
            .with(&TASK, task)
            .with(&EXEC, exec);
        let io_thread = self.context.env.io_threads.open("input");
        let (mut offset, mut data, mut close) = (0, Vec::new(), false);
        loop {
            if data.is_empty() && !close {
                let read = move || Ok((read_part(&mut input, INPUT_BYTES_MAX)?, input));
                let read = io_thread.run(read).await;
                let read = read.unwrap_or_else(|closed| Err(io::Error::other(closed)));
                (data, input) = read.map_err(unreadable_input)?;
                close = data.is_empty();
            }
            let part = ExecInput {
                offset,
                data_base64: STANDARD.encode(&data),
                close,
            };
            let (written, _) = self.remote.call(write.clone().body(&part)).await?;
            if self.request.terminal.is_some() {
                self.input_sent.notify_one();
            }
            if written.closed {
                return Ok(());
            }
            let taken = data
                .len()
                .min(written.offset.saturating_sub(offset) as usize);
            data.drain(..taken);
            offset += taken as u64;
        }
    }

    async fn print_output(&self, task: TaskId, exec: u64, prefix: &str) -> Result<u8, Error> {
        let read = Call::<ShowExec>::new().with(&TASK, task).with(&EXEC, exec);
        let [mut stdout, mut stderr] = [Lines::default(), Lines::default()];
        loop {
            let next = read
                .clone()
                .with(&STDOUT_OFFSET, stdout.offset)
                .with(&STDERR_OFFSET, stderr.offset);
            let (part, mut json) = self.remote.call(next).await?;
            let [out, err] =
                ["stdout", "stderr"].map(|name| table::bytes(&json, name).unwrap_or_default());
            let has_ended = part.exit_code.is_some();
            if out.is_empty() && err.is_empty() && !has_ended {
                let sent = self.input_sent.notified();
                self.remote.clock.timeout(POLL_INTERVAL, sent).await.ok();
                continue;
            }
            let (out, err) = (
                stdout.add(out, prefix, has_ended),
                stderr.add(err, prefix, has_ended),
            );
            if self.output == Output::Json {
                json["task"] = json!(task);
                self.context.out(&format!("{json}\n"))?;
            } else {
                self.context.out_bytes(&out)?;
                self.context.err(&String::from_utf8_lossy(&err));
            }
            if let Some(code) = part.exit_code {
                return Ok(u8::try_from(code).unwrap_or(u8::MAX));
            }
        }
    }
}

/// One stream of a program's output.
#[derive(Default)]
struct Lines {
    /// Bytes received.
    offset: u64,
    /// The beginning of a line. It waits for its end, so that the lines of tasks do not mix.
    partial: Vec<u8>,
}

impl Lines {
    /// Returns what can be printed now; without a prefix, `bytes` as they are.
    fn add(&mut self, bytes: Vec<u8>, prefix: &str, has_ended: bool) -> Vec<u8> {
        self.offset += bytes.len() as u64;
        if prefix.is_empty() {
            return bytes;
        }
        let (all, mut text) = (
            [std::mem::take(&mut self.partial), bytes].concat(),
            Vec::new(),
        );
        for line in all.split_inclusive(|byte| *byte == b'\n') {
            match line.strip_suffix(b"\n") {
                None if !has_ended && line.len() < LINE_BYTES_MAX => self.partial = line.to_vec(),
                whole => text.extend([prefix.as_bytes(), whole.unwrap_or(line), b"\n"].concat()),
            }
        }
        text
    }
}

/// The tasks of a service or slot that have a process: at least one.
async fn running_tasks(name: &str, remote: &Remote) -> Result<Vec<TaskInfo>, Error> {
    let (service, slot) =
        name_and_slot(name).map_or((name, None), |(name, slot)| (name, Some(slot)));
    let mut tasks = remote.list(of::<ListServiceTasks>(service)).await?.0.tasks;
    tasks.retain(|task| {
        let is_live = task.desired == Desired::Run && task.lost_ms.is_none();
        is_live
            && matches!(task.state, State::Starting | State::Running)
            && slot.is_none_or(|slot| slot == task.slot)
    });
    if tasks.is_empty() {
        let hint = format!("to list its tasks run: seaworthy service ps {service}");
        return Err(Error::local(format!("{name} has no running task"), hint));
    }
    Ok(tasks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_get_a_prefix() {
        let mut lines = Lines::default();
        let mut add = |text: &str, has_ended| lines.add(text.into(), "> ", has_ended);
        assert_eq!(add("a\nb", false), b"> a\n");
        assert_eq!(add("c", false), b"");
        assert_eq!(add("\n\nd", false), b"> bc\n> \n");
        assert_eq!(add("", true), b"> d\n");
        assert_eq!(
            add(&"x".repeat(LINE_BYTES_MAX), false).len(),
            LINE_BYTES_MAX + 3
        );
    }
}
