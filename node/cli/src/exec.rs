//! `service exec`: runs a program in a task, and prints its output while it runs.

use super::args::Output;
use super::args_stack::Exec;
use super::context::Context;
use super::exit::{Error, Exit};
use super::remote::Remote;
use super::service::of;
use super::table;
use api_types::Call;
use api_types::exec::ExecRequest;
use api_types::operations::{ListServiceTasks, ShowExec, StartExec};
use api_types::params::{EXEC, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use base::types::TaskId;
use service::{Desired, State, name_and_slot};
use std::time::Duration;

/// Pause after a response without output.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(
    options: Exec,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let Exec { name, command } = options;
    let task = running_task(&name, remote).await?;
    let start = Call::<StartExec>::new().with(&TASK, task);
    let (started, _) = remote.call(start.body(&ExecRequest { command })).await?;
    let read = Call::<ShowExec>::new()
        .with(&TASK, task)
        .with(&EXEC, started.exec);
    let (mut out_offset, mut err_offset) = (0_u64, 0_u64);
    loop {
        let next = read
            .clone()
            .with(&STDOUT_OFFSET, out_offset)
            .with(&STDERR_OFFSET, err_offset);
        let (part, json) = remote.call(next).await.map_err(|error| match error {
            Error::Remote(error) => error.with_unknown_outcome().into(), // It has been started.
            other => other,
        })?;
        let [out, err] =
            ["stdout", "stderr"].map(|name| table::bytes(&json, name).unwrap_or_default());
        if out.is_empty() && err.is_empty() && part.exit_code.is_none() {
            remote.clock.sleep(POLL_INTERVAL).await;
        } else if output == Output::Json {
            context.out(&format!("{json}\n"))?;
        } else {
            context.out_bytes(&out)?;
            context.err(&String::from_utf8_lossy(&err));
        }
        if let Some(code) = part.exit_code {
            return Ok(Exit::Program(u8::try_from(code).unwrap_or(u8::MAX)));
        }
        out_offset += out.len() as u64;
        err_offset += err.len() as u64;
    }
}

/// The task with this id, or a task of the service or slot that has a process; a healthy one first.
async fn running_task(name: &str, remote: &Remote) -> Result<TaskId, Error> {
    if let Ok(id) = name.parse() {
        return Ok(TaskId(id));
    }
    let (service, slot) =
        name_and_slot(name).map_or((name, None), |(name, slot)| (name, Some(slot)));
    let (answer, _) = remote.list(of::<ListServiceTasks>(service)).await?;
    let tasks = answer.tasks.iter().filter(|task| {
        let is_live = task.desired == Desired::Run && task.lost_ms.is_none();
        is_live
            && matches!(task.state, State::Starting | State::Running)
            && slot.is_none_or(|slot| slot == task.slot)
    });
    let best = tasks.min_by_key(|task| (task.restarting, task.state != State::Running));
    best.map(|task| task.id).ok_or_else(|| {
        let hint = format!("to list its tasks run: seaworthy service ps {service}");
        Error::local(format!("{name} has no running task"), hint)
    })
}
