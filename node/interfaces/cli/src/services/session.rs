//! The client of an exec session, for `exec`, `run`, `cp` and `port-forward`.

use crate::context::{InputStream, Terminal, read_part, unreadable_input};
use crate::services::of;
use crate::{Context, Error, Output, table};
use api_types::exec::{ExecInput, ExecStarted, OLD_INPUT_BYTES_MAX, TerminalSize};
use api_types::operation::Json;
use api_types::operations::{ListServiceTasks, ShowExec, WriteExecInput};
use api_types::params::{EXEC, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use api_types::services::TaskInfo;
use api_types::{Call, Operation};
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::Remote;
use serde_json::{Value, json};
use service::{Desired, State, name_and_slot};
use std::io;
use std::time::Duration;

/// Pause after a response without output. Workers of version 0.2 do not wait for output.
const EMPTY_PAUSE: Duration = Duration::from_millis(20);
/// Time between two looks at the size of the user's terminal.
const RESIZE_INTERVAL: Duration = Duration::from_millis(200);
/// With a prefix, a longer line is printed in parts.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest error message of a helper that is kept.
pub(super) const ERROR_BYTES_MAX: usize = 8 << 10;
/// For a terminal whose size is not known.
pub(super) const DEFAULT_SIZE: TerminalSize = TerminalSize {
    rows: 24,
    columns: 80,
};

#[derive(Clone, Copy)]
pub(super) struct Session<'a> {
    pub(super) remote: &'a Remote,
    pub(super) task: TaskId,
    pub(super) id: u64,
}

/// The position in the input of a session.
pub(super) struct Writer<'a> {
    session: Session<'a>,
    offset: u64,
}

/// The positions in its output.
pub(super) struct Reader<'a> {
    session: Session<'a>,
    stdout_offset: u64,
    stderr_offset: u64,
}

/// Output that has arrived.
pub(super) struct Chunk {
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
    /// Set in the last one.
    pub(super) exit_code: Option<u8>,
    json: Value,
}

/// How a session is connected to the user.
pub(super) struct Console<'a> {
    pub(super) context: &'a Context,
    pub(super) output: Output,
    /// The user's terminal, and the size that the session began with.
    pub(super) terminal: Option<(&'a Terminal, TerminalSize)>,
    /// Starts each line of the output.
    pub(super) prefix: &'a str,
}

impl<'a> Session<'a> {
    pub(super) async fn start<O: Operation<Response = Json<ExecStarted>>>(
        call: Call<O>,
        task: TaskId,
        remote: &'a Remote,
    ) -> Result<Self, Error> {
        let (started, _) = remote.call(call.with(&TASK, task)).await?;
        let id = started.exec;
        Ok(Session { remote, task, id })
    }

    pub(super) fn writer(self) -> Writer<'a> {
        Writer {
            session: self,
            offset: 0,
        }
    }

    pub(super) fn reader(self) -> Reader<'a> {
        Reader {
            session: self,
            stdout_offset: 0,
            stderr_offset: 0,
        }
    }

    /// Passes input and output until the program ends. Returns its exit code.
    pub(super) async fn interact(
        self,
        input: Option<InputStream>,
        console: Console<'_>,
    ) -> Result<u8, Error> {
        let sending = async {
            match input {
                Some(input) => self.send(input, OLD_INPUT_BYTES_MAX, console.context).await,
                None => Ok(()),
            }
        };

        let ended = tokio::select! {
            biased; // A program may end without reading all of its input.
            ended = self.print_output(&console) => ended,
            Err(error) = sending => Err(error),
            never = self.follow_size(console.terminal) => match never {},
        };
        ended.map_err(|error| match error {
            Error::Remote(error) => error.with_unknown_outcome().into(), // It has been started.
            other => other,
        })
    }

    /// Sends all of `input` in parts of at most `bytes_max`, and then ends the session's input.
    pub(super) async fn send(
        self,
        mut input: InputStream,
        bytes_max: usize,
        context: &Context,
    ) -> Result<(), Error> {
        let io_thread = context.env.io_threads.open("input");
        let mut writer = self.writer();
        loop {
            let read = move || Ok((read_part(&mut input, bytes_max)?, input));
            let read = io_thread.run(read).await;
            let read = read.unwrap_or_else(|closed| Err(io::Error::other(closed)));
            let (data, rest) = read.map_err(unreadable_input)?;
            input = rest;

            if !writer.write(&data).await? {
                return Ok(());
            }
        }
    }

    /// Tells the worker that the client is still there, and perhaps a new size of its terminal.
    pub(super) async fn ping(self, terminal: Option<TerminalSize>) -> Result<(), Error> {
        let part = ExecInput {
            terminal,
            ..ExecInput::default()
        };
        self.remote.call(self.input_call().body(&part)).await?;
        Ok(())
    }

    fn input_call(self) -> Call<WriteExecInput> {
        Call::new().with(&TASK, self.task).with(&EXEC, self.id)
    }

    async fn follow_size(self, terminal: Option<(&Terminal, TerminalSize)>) -> ! {
        let Some((terminal, mut known)) = terminal else {
            std::future::pending().await
        };
        loop {
            let size = size_of(terminal);
            if size != known {
                // An old worker refuses it. Any other error shows in the output, too.
                self.ping(Some(size)).await.ok();
                known = size;
            }
            self.remote.clock.sleep(RESIZE_INTERVAL).await;
        }
    }

    async fn print_output(self, console: &Console<'_>) -> Result<u8, Error> {
        let context = console.context;
        let mut reader = self.reader();
        let [mut stdout, mut stderr] = [Lines::default(), Lines::default()];
        loop {
            let mut chunk = reader.read().await?;
            let has_ended = chunk.exit_code.is_some();
            if console.output == Output::Json {
                chunk.json["task"] = json!(self.task);
                context.out(&format!("{}\n", chunk.json))?;
            } else {
                context.out_bytes(&stdout.add(chunk.stdout, console.prefix, has_ended))?;
                context.err_bytes(&stderr.add(chunk.stderr, console.prefix, has_ended));
            }

            if let Some(code) = chunk.exit_code {
                return Ok(code);
            }
        }
    }
}

impl Writer<'_> {
    /// Sends all of `data`; empty data ends the input. Returns whether the input is still open.
    pub(super) async fn write(&mut self, mut data: &[u8]) -> Result<bool, Error> {
        let close = data.is_empty();
        loop {
            let part = ExecInput {
                offset: self.offset,
                data_base64: STANDARD.encode(data),
                close,
                terminal: None,
            };
            let call = self.session.input_call().body(&part);
            let (written, _) = self.session.remote.call(call).await?;

            let taken = written.offset.saturating_sub(self.offset);
            let taken = data.len().min(taken as usize);
            data = &data[taken..];
            self.offset += taken as u64;
            if written.closed || data.is_empty() {
                return Ok(!written.closed && !close);
            }
        }
    }
}

impl Reader<'_> {
    /// Waits for output, or for the end of the program.
    pub(super) async fn read(&mut self) -> Result<Chunk, Error> {
        let Session { remote, task, id } = self.session;
        loop {
            let call = Call::<ShowExec>::new()
                .with(&TASK, task)
                .with(&EXEC, id)
                .with(&STDOUT_OFFSET, self.stdout_offset)
                .with(&STDERR_OFFSET, self.stderr_offset);
            let (part, json) = remote.call(call).await?;
            let [stdout, stderr] =
                ["stdout", "stderr"].map(|name| table::bytes(&json, name).unwrap_or_default());
            if stdout.is_empty() && stderr.is_empty() && part.exit_code.is_none() {
                remote.clock.sleep(EMPTY_PAUSE).await;
                continue;
            }

            self.stdout_offset += stdout.len() as u64;
            self.stderr_offset += stderr.len() as u64;
            let exit_code = part
                .exit_code
                .map(|code| u8::try_from(code).unwrap_or(u8::MAX));
            return Ok(Chunk {
                stdout,
                stderr,
                exit_code,
                json,
            });
        }
    }
}

/// Opens the user's terminal for a program. It passes each key on until the result is dropped.
pub(super) fn raw_terminal(context: &Context) -> Result<Terminal, Error> {
    let opened = (context.raw_terminal)();
    opened.map_err(|_| Error::usage("standard input is not a terminal", "use -i without -t"))
}

pub(super) fn size_of(terminal: &Terminal) -> TerminalSize {
    match (terminal.size)() {
        Some((rows @ 1.., columns)) => TerminalSize { rows, columns },
        _ => DEFAULT_SIZE,
    }
}

/// The error of a session that has copied files or forwarded a connection.
pub(super) fn helper_error(code: u8, stderr: &[u8]) -> Error {
    // The text has file names, which the container chooses.
    let text = String::from_utf8_lossy(stderr).replace(char::is_control, " ");
    match text.trim().trim_start_matches("error: ") {
        "" => Error::local(
            format!("the task has ended (exit code {code})"),
            "try again",
        ),
        message => Error::local(format!("in the container: {message}"), ""),
    }
}

/// The task with the id `name`, or the best running task of a service or slot.
pub(super) async fn find_task(name: &str, remote: &Remote) -> Result<TaskId, Error> {
    if let Ok(id) = name.parse() {
        return Ok(TaskId(id));
    }
    let tasks = running_tasks(name, remote).await?.into_iter();
    let best = tasks.min_by_key(|task| (task.restarting, task.state != State::Running));
    Ok(best.expect("the list is not empty").id)
}

/// The tasks of a service or slot that have a process: at least one.
pub(super) async fn running_tasks(name: &str, remote: &Remote) -> Result<Vec<TaskInfo>, Error> {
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
        let hint = format!(
            "see `seaworthy service ps {service}`; `seaworthy run {service} COMMAND` works without one"
        );
        return Err(Error::local(format!("{name} has no running task"), hint));
    }
    Ok(tasks)
}

/// One stream of a program's output.
#[derive(Default)]
struct Lines {
    /// The beginning of a line. It waits for its end, so that the lines of tasks do not mix.
    partial: Vec<u8>,
}

impl Lines {
    /// Returns what can be printed now; without a prefix, `bytes` as they are.
    fn add(&mut self, bytes: Vec<u8>, prefix: &str, has_ended: bool) -> Vec<u8> {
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
