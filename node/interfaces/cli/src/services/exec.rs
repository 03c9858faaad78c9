//! `service exec`: runs a program in one task or in all, passes input to it, and prints its output
//! while it runs.

use crate::context::{InputStream, Terminal, unreadable_input};
use crate::services::args::Exec;
use crate::services::session::{self, Console, DEFAULT_SIZE, Session};
use crate::{Context, Error, Exit, Output};
use api_types::Call;
use api_types::exec::ExecRequest;
use api_types::operations::StartExec;
use api_types::services::TaskInfo;
use base::types::TaskId;
use client::remote::Remote;
use futures::{StreamExt, stream};
use std::io::{self, Read};
use std::sync::Arc;

/// Tasks in which `--all` runs the program at the same time.
const RUNNING_MAX: usize = 8;
/// Maximum size of the input with `--all`, which is kept in memory.
const SHARED_INPUT_BYTES_MAX: usize = 64 << 20;

/// One run of the command.
struct Run<'a> {
    request: ExecRequest,
    terminal: Option<Terminal>,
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
    let name = options.name;
    let mut run = Run {
        request: ExecRequest {
            command: options.command,
            stdin: options.stdin,
            terminal: options.tty.then_some(DEFAULT_SIZE),
            user: options.user,
        },
        terminal: None,
        remote,
        context,
        output,
    };
    if options.all && name.parse::<u64>().is_ok() {
        let message = format!("{name} is the id of one task");
        return Err(Error::usage(
            message,
            "use --all with the name of a service",
        ));
    }
    if options.all {
        return run
            .in_all(session::running_tasks(&name, remote).await?)
            .await;
    }

    let task = session::find_task(&name, remote).await?;
    if options.tty && options.stdin {
        let terminal = session::raw_terminal(context)?;
        run.request.terminal = Some(session::size_of(&terminal));
        run.terminal = Some(terminal);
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
        let start = Call::<StartExec>::new().body(&self.request);
        let session = Session::start(start, task, self.remote).await?;
        let console = Console {
            context: self.context,
            output: self.output,
            terminal: self.terminal.as_ref().zip(self.request.terminal),
            prefix,
        };
        let input = self.request.stdin.then_some(input);
        session.interact(input, console).await
    }
}
