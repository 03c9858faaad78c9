//! `run`: starts a command with the settings of a service, in a task of its own.
//!
//! The run belongs to the cluster. If this client goes away, the command continues, and the rest of
//! its output goes to its log. Only an interrupt stops it.

use crate::context::Terminal;
use crate::services::args::{Logs, Run};
use crate::services::session::{self, Console, Session};
use crate::services::{logs, of};
use crate::{CommandOutput, Context, Error, Exit, Output};
use api_types::exec::RUN_SESSION;
use api_types::operations::{ExplainService, ListServiceTasks, RemoveService, RunService};
use api_types::services::TaskInfo;
use base::error::Code;
use client::remote::Remote;
use service::one_off::{Attach, RunOptions};
use service::{State, name_and_slot};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, the user learns what the run waits for.
const QUIET_MAX: Duration = Duration::from_secs(3);
/// How long a run may take to report its end, after its exit code has arrived.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(5);
/// What shells report for a program that SIGINT has ended.
const INTERRUPTED: u8 = 130;

/// A run that was created.
struct Started<'a> {
    name: String,
    attach: Attach,
    remote: &'a Remote,
    context: &'a Context,
    output: Output,
}

pub(super) async fn run(
    options: Run,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (service, slot) = match name_and_slot(&options.name) {
        Some((service, slot)) => (service, Some(slot)),
        None => (options.name.as_str(), None),
    };
    let attach = attachment(&options, context)?;
    let request = RunOptions {
        env: variables(&options.env, context)?,
        command: options.command,
        entrypoint: options.entrypoint,
        user: options.user,
        working_dir: options.workdir,
        slot,
        attach: (!options.detach).then_some(attach),
    };

    let interrupted = context.interrupted();
    let (written, json) = match remote.call(of::<RunService>(service).body(&request)).await {
        Err(Error::Remote(error)) if error.code == Code::NotFound && slot.is_none() => {
            let hint = "a run needs a deployed service. To deploy one without starting it, give it `scale: 0` instead of a profile, and apply";
            return Err(error.hint(hint).into());
        }
        response => response?,
    };
    let name = written.name;
    if options.detach {
        context.note(&format!("to follow it: seaworthy logs {name} --follow"));
        return context.print(output, &CommandOutput::new(json, format!("{name}\n")));
    }

    let started = Started {
        name,
        attach,
        remote,
        context,
        output,
    };
    let code = tokio::select! {
        biased; // A run that has ended was not interrupted.
        code = started.follow() => code?,
        () = interrupted => {
            context.note(&format!("stopping {}", started.name));
            started.remove().await?;
            INTERRUPTED
        }
    };
    Ok(Exit::Program(code))
}

/// As in Docker Compose, the command gets a terminal if the user has one.
fn attachment(options: &Run, context: &Context) -> Result<Attach, Error> {
    let terminal = match (options.tty, options.no_tty) {
        (true, _) => Some(session::raw_terminal(context)?),
        (false, false) if context.prints_to_terminal => session::raw_terminal(context).ok(),
        (false, _) => None,
    };
    let size = terminal.as_ref().map(session::size_of);
    Ok(Attach {
        stdin: true,
        terminal: size.map(|size| (size.rows, size.columns)),
    })
}

/// A name without a value takes that of this process.
fn variables(flags: &[String], context: &Context) -> Result<BTreeMap<String, String>, Error> {
    let parse = |flag: &String| match (flag.split_once('='), context.variables.get(flag)) {
        (Some((name, value)), _) => Ok((name.to_owned(), value.to_owned())),
        (None, Some(value)) => Ok((flag.clone(), value.clone())),
        (None, None) => Err(Error::usage(
            format!("the variable {flag} is not set"),
            format!("use --env {flag}=VALUE"),
        )),
    };
    flags.iter().map(parse).collect()
}

impl Started<'_> {
    /// Returns the exit code of the command.
    async fn follow(&self) -> Result<u8, Error> {
        let name = &self.name;
        let task = self
            .wait_for(|task| task.state.rank() >= State::Starting.rank())
            .await;
        let task = task.map_err(|error| self.lost_contact(error))?;

        let streamed = match self.stream(&task).await {
            Ok(code) => Some(code),
            // The task has no container, or its worker has restarted.
            Err(Error::Remote(error)) if error.code == Code::NotFound => None,
            Err(error) => return Err(self.lost_contact(error)),
        };

        let ending = self.wait_for(|task| task.state.is_end());
        if let Some(code) = streamed {
            // Otherwise its events would say that it was stopped.
            let was_stopped = match self.remote.clock.timeout(REPORT_WAIT_MAX, ending).await {
                Ok(Ok(task)) => task.state == State::Stopped,
                Ok(Err(Error::Remote(error))) => error.code == Code::NotFound,
                Ok(Err(_)) => true,
                Err(_) => false,
            };
            self.remove().await.ok(); // The managers remove it later.
            return if was_stopped {
                Err(self.stopped())
            } else {
                Ok(code)
            };
        }

        let task = ending.await.map_err(|error| self.lost_contact(error))?;
        if task.attempts > 0 {
            self.print_log().await;
        }
        self.remove().await.ok();
        if task.state == State::Stopped && task.attempts > 0 {
            return Err(self.stopped());
        }
        match task
            .exit
            .and_then(|exit| exit.code.or(Some(128 + exit.signal?)))
        {
            Some(code) => Ok(u8::try_from(code).unwrap_or(u8::MAX)),
            None if task.node.is_none() => Err(Error::local(
                format!("{name} was cancelled: no worker could run it"),
                "`seaworthy cluster health` shows what is wrong",
            )),
            None => Err(Error::local(
                format!("{name} has failed: {}", task.message),
                "",
            )),
        }
    }

    async fn stream(&self, task: &TaskInfo) -> Result<u8, Error> {
        let session = Session {
            remote: self.remote,
            task: task.id,
            id: RUN_SESSION,
        };
        if task.attempts == 0 {
            return Err(base::error::Error::new(Code::NotFound, "it has not started").into());
        }
        // Until the session is known to exist, the input stays unread and Ctrl-C works.
        session.ping(None).await?;

        let terminal: Option<Terminal> = match self.attach.terminal {
            Some(_) => Some(session::raw_terminal(self.context)?),
            None => None,
        };
        let size = self.attach.terminal;
        let size = size.map(|(rows, columns)| api_types::exec::TerminalSize { rows, columns });
        let console = Console {
            context: self.context,
            output: self.output,
            terminal: terminal.as_ref().zip(size),
            prefix: "",
        };
        session
            .interact(Some(self.context.take_input()), console)
            .await
    }

    async fn wait_for(&self, is_reached: fn(&TaskInfo) -> bool) -> Result<TaskInfo, Error> {
        let clock = &self.remote.clock;
        let began = clock.now();
        let mut shown = None;
        loop {
            let call = of::<ListServiceTasks>(&self.name);
            let Some(task) = self.remote.list(call).await?.0.tasks.pop() else {
                return Err(self.stopped());
            };
            if is_reached(&task) {
                return Ok(task);
            }
            if let Some(node) = task.node.as_ref().filter(|_| task.lost_ms.is_some()) {
                let message = format!("worker {node} is down, and may or may not have run it");
                return Err(base::error::Error::new(Code::Unreachable, message).into());
            }

            if clock.now().since(began) >= QUIET_MAX && shown != Some(task.state) {
                shown = Some(task.state);
                self.report(&task).await;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Says what the run is waiting for.
    async fn report(&self, task: &TaskInfo) {
        let mut text = format!("{} is {}", self.name, task.state);
        text.extend(task.node.as_ref().map(|node| format!(" on {node}")));
        if task.state == State::Pending
            && let Ok((explained, _)) = self.remote.call(of::<ExplainService>(&self.name)).await
        {
            let reasons = explained.tasks.first();
            text.extend(reasons.map(|first| format!(": {}", first.reason)));
        }
        self.context.note(&text);
    }

    async fn print_log(&self) {
        let options = Logs {
            name: self.name.clone(),
            since: Some(Duration::from_secs(u32::MAX.into())),
            ..Logs::default()
        };
        // A run that has written nothing has no log.
        drop(logs::run(&options, self.remote, self.output, self.context).await);
    }

    async fn remove(&self) -> Result<(), Error> {
        self.remote.send(of::<RemoveService>(&self.name)).await?;
        Ok(())
    }

    /// Many programs exit with 0 on the stop signal, which must not look like a success.
    fn stopped(&self) -> Error {
        let message = format!("{} was stopped before its end", self.name);
        Error::local(message, "see `seaworthy events`")
    }

    /// Tells the user that the command may go on.
    fn lost_contact(&self, error: Error) -> Error {
        let name = &self.name;
        match error {
            Error::Remote(error) if error.code == Code::NotFound => self.stopped(),
            Error::Remote(error) => {
                let hint = format!(
                    "the command may still be running: see `seaworthy ps {name}` and `seaworthy logs {name}`; `seaworthy service rm {name}` stops it"
                );
                error.with_unknown_outcome().hint(hint).into()
            }
            other => other,
        }
    }
}
