//! Exec sessions: processes whose standard streams belong to a client of the API.
//!
//! The streams are pipes ([`super::exec_input`], [`super::exec_output`]), so nothing is stored, and
//! the slower side sets the pace. A program ends with its task, and when its client stops asking.
//! The session of a one-off run is different: its container outlives the client.
#![expect(
    clippy::disallowed_methods,
    reason = "files in task directories; runs on an I/O thread"
)]

use crate::process::exec_input::{Input, Resizes};
use crate::process::exec_output::Output;
use crate::process::{ProcessExecutor, remove_dir};
use api_types::exec::{ExecInput, ExecInputWritten, ExecOutput, INPUT_BYTES_MAX, RUN_SESSION};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rt::processes::{Command, ExitInfo, ProcessId};
use rt::{Instant, TaskGroup};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::{Notify, oneshot};

/// Maximum number of running programs on a worker.
const RUNNING_MAX: usize = 96;
/// The same for one task.
const RUNNING_PER_TASK_MAX: usize = 32;
/// The same with those that have ended, and whose output is still kept.
const KEPT_MAX: usize = 192;
/// After this time without a request, a program is killed and its output is dropped.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Time between two checks of that limit.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks whether killed programs have ended.
const KILL_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Longest time for which a request waits for output, or until the program has taken its input.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// First and longest pause between two attempts to use a pipe.
const PIPE_BACKOFF: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(25));

type Key = (TaskId, u64);

/// The sessions of a worker.
#[derive(Clone)]
pub(crate) struct Execs {
    all: Arc<Mutex<BTreeMap<Key, Session>>>,
    tasks: TaskGroup,
}

struct Session {
    /// Marker of its processes. None for a one-off run, which the session must not kill.
    mark: Option<String>,
    /// The stack whose share it uses.
    stack: Option<String>,
    last_request: Instant,
    streams: Streams,
    exit_code: Option<i32>,
    /// Whether a client was sent the exit code. The session then stays only for a retry.
    is_delivered: bool,
    /// Wakes the request that waits for output: a response often follows new input.
    activity: Arc<Notify>,
}

/// The worker's ends of a program's pipes.
pub(crate) struct Streams {
    input: Option<Input>,
    resizes: Option<Resizes>,
    outputs: [Output; 2],
}

/// How a program is started.
pub(crate) struct Launch {
    pub(crate) command: Command,
    /// Marker of its processes.
    pub(crate) mark: String,
    pub(crate) stack: Option<String>,
    /// A file that the command needs, in [`ProcessExecutor::exec_dir`].
    pub(crate) file: Option<(PathBuf, String)>,
    pub(crate) streams: Streams,
}

impl Streams {
    pub(crate) fn new(has_input: bool, has_terminal: bool) -> Result<Self, Error> {
        let create = || {
            io::Result::Ok(Streams {
                input: has_input.then(Input::new).transpose()?,
                resizes: has_terminal.then(Resizes::new).transpose()?,
                outputs: [Output::new()?, Output::new()?],
            })
        };
        create().map_err(start_error)
    }

    /// The pipe from which a shim reads the sizes of its terminal.
    pub(crate) fn resize_pipe(&self) -> Option<PathBuf> {
        self.resizes.as_ref().map(Resizes::path)
    }

    fn connect(&self, command: &mut Command) {
        if let Some(input) = &self.input {
            input.connect(command);
        }
        command.stdout = Some(self.outputs[0].path());
        command.stderr = Some(self.outputs[1].path());
    }
}

impl Execs {
    pub(crate) fn new(tasks: TaskGroup) -> Self {
        Execs {
            all: Arc::default(),
            tasks,
        }
    }

    /// Records the end of a session's program.
    pub(crate) fn finish(&self, key: Key, exit: ExitInfo) {
        if let Some(session) = lock(&self.all).get_mut(&key) {
            session.exit_code = Some(exit.code.unwrap_or(128 + exit.signal.unwrap_or(0)));
            session.streams.input = None;
            session.streams.resizes = None;
            session.activity.notify_one();
        }
    }

    pub(crate) fn remove(&self, key: Key) {
        lock(&self.all).remove(&key);
    }

    /// Refuses another program in `task` if there are too many.
    fn make_room(&self, task: TaskId, stack: Option<&str>) -> Result<(), Error> {
        let mut all = lock(&self.all);
        if all.len() >= KEPT_MAX {
            let delivered = all.iter().filter(|(_, session)| session.is_delivered);
            let oldest = delivered.min_by_key(|(_, session)| session.last_request);
            if let Some(key) = oldest.map(|(key, _)| *key) {
                all.remove(&key);
            }
        }

        let open = || all.iter().filter(|(_, session)| !session.is_delivered);
        let running = open().filter(|(_, session)| session.exit_code.is_none());
        let of_stack = open().filter(|(_, session)| session.stack.as_deref() == stack);
        let owner = if open().filter(|(key, _)| key.0 == task).count() >= RUNNING_PER_TASK_MAX {
            format!("task {task}")
        } else if let Some(stack) = stack.filter(|_| of_stack.count() >= RUNNING_MAX / 2) {
            format!("stack {stack}")
        } else if running.count() >= RUNNING_MAX || all.len() >= KEPT_MAX {
            "this worker".to_owned()
        } else {
            return Ok(());
        };
        let error = Error::new(
            Code::Overloaded,
            format!("{owner} has too many exec sessions"),
        );
        Err(error.hint("retry when some have ended"))
    }

    fn add(
        &self,
        key: Key,
        mark: Option<String>,
        stack: Option<String>,
        streams: Streams,
        now: Instant,
    ) {
        let session = Session {
            mark,
            stack,
            last_request: now,
            streams,
            exit_code: None,
            is_delivered: false,
            activity: Arc::default(),
        };
        lock(&self.all).insert(key, session);
    }

    /// Serves a request of the session's client.
    fn request<T>(
        &self,
        key: Key,
        now: Instant,
        serve: impl FnOnce(&mut Session) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut all = lock(&self.all);
        let session = all.get_mut(&key).ok_or_else(|| not_found(key.0, key.1))?;
        session.last_request = now;
        serve(session)
    }
}

impl Session {
    fn write(&mut self, part: &ExecInput, data: &[u8]) -> Result<ExecInputWritten, Error> {
        if let Some((resizes, size)) = self.streams.resizes.as_mut().zip(part.terminal) {
            resizes.send(size);
        }
        self.activity.notify_one();

        match &mut self.streams.input {
            Some(input) => input.write(part.offset, data, part.close),
            None if self.exit_code.is_some() || data.is_empty() => Ok(ExecInputWritten {
                offset: part.offset,
                closed: true,
            }),
            None => Err(Error::new(
                Code::Conflict,
                "the command was started without `stdin`",
            )),
        }
    }

    /// None if there is nothing new.
    fn read(&mut self, offsets: [u64; 2]) -> Result<Option<ExecOutput>, Error> {
        let [stdout, stderr] = &mut self.streams.outputs;
        let is_stdout_drained = stdout.advance(offsets[0])?;
        let is_stderr_drained = stderr.advance(offsets[1])?;

        let exit_code = self
            .exit_code
            .filter(|_| is_stdout_drained && is_stderr_drained);
        self.is_delivered |= exit_code.is_some();
        let has_news =
            exit_code.is_some() || !stdout.page().is_empty() || !stderr.page().is_empty();
        Ok(has_news.then(|| ExecOutput {
            stdout_base64: STANDARD.encode(stdout.page()),
            stderr_base64: STANDARD.encode(stderr.page()),
            exit_code,
        }))
    }
}

impl ProcessExecutor {
    /// A new id. It contains the time, so that a restarted worker does not use it again.
    pub(crate) fn next_exec(&self) -> u64 {
        self.clock.wall_ms() * 1_000 + self.next_check() % 1_000
    }

    pub(crate) fn exec_dir(&self, key: Key) -> PathBuf {
        let (task, id) = key;
        self.task_dir(task).join(format!("exec-{id}"))
    }

    /// Starts a program, and returns its id.
    pub(crate) async fn launch_exec(&self, key: Key, launch: Launch) -> Result<u64, Error> {
        let Launch {
            mut command,
            mark,
            stack,
            file,
            streams,
        } = launch;
        self.execs.make_room(key.0, stack.as_deref())?;
        streams.connect(&mut command);
        self.execs
            .add(key, Some(mark.clone()), stack, streams, self.clock.now());

        // The request may be dropped at any time, but the cleanup must happen.
        let this = self.clone();
        let (sender, started) = oneshot::channel();
        self.execs.tasks.spawn(async move {
            let dir = this.exec_dir(key);
            match this.spawn_exec(dir.clone(), file, command).await {
                Ok(process) => {
                    drop(sender.send(Ok(key.1)));
                    this.supervise_exec(key, process, &mark).await;
                }
                Err(error) => {
                    this.execs.remove(key);
                    drop(sender.send(Err(error)));
                }
            }

            let removal = this.io_thread.run(move || remove_dir(&dir));
            removal.await.unwrap_or(());
            this.drop_when_idle(key).await;
        });

        let started = started
            .await
            .unwrap_or_else(|closed| Err(io::Error::other(closed)));
        started.map_err(start_error)
    }

    /// Gives the streams of `command`, which starts a one-off run, to a session.
    pub(crate) fn attach_run(&self, task: TaskId, streams: Streams, command: &mut Command) {
        let key = (task, RUN_SESSION);
        streams.connect(command);
        self.execs.add(key, None, None, streams, self.clock.now());

        let this = self.clone();
        self.execs
            .tasks
            .spawn(async move { this.drop_when_idle(key).await });
    }

    async fn spawn_exec(
        &self,
        dir: PathBuf,
        file: Option<(PathBuf, String)>,
        command: Command,
    ) -> io::Result<ProcessId> {
        if let Some((path, text)) = file {
            let create = move || {
                fs::DirBuilder::new().mode(0o700).create(dir)?;
                fs::write(path, text)
            };
            let created = self.io_thread.run(create).await;
            created.map_err(io::Error::other)??;
        }
        self.processes.start(command).await
    }

    /// Returns when the program has ended. Kills it if its client stops asking.
    async fn supervise_exec(&self, key: Key, process: ProcessId, mark: &str) {
        let mut ending = Box::pin(self.processes.wait(process));
        let exit = tokio::select! {
            biased; // A program that has ended needs no kill.
            exit = &mut ending => exit,
            () = self.wait_until_idle(key) => {
                // In a container, programs such as `su` remove the marker.
                if let Err(error) = self.processes.kill_descendants(process).await {
                    tracing::warn!(%process, %error, "cannot kill an `exec` process");
                }
                self.kill_marked(mark).await;
                self.kill(process);
                ending.await
            }
        };
        self.kill_marked(mark).await;
        self.execs.finish(key, exit);
    }

    async fn drop_when_idle(&self, key: Key) {
        self.wait_until_idle(key).await;
        self.execs.remove(key);
    }

    async fn wait_until_idle(&self, key: Key) {
        let last_request = || lock(&self.execs.all).get(&key).map(|it| it.last_request);
        while last_request().is_some_and(|last| self.clock.now() < last.plus(IDLE_MAX)) {
            self.clock.sleep(IDLE_CHECK_INTERVAL).await;
        }
    }

    /// Passes input to a program, and waits a moment for one that does not take all of it.
    pub(crate) async fn write_exec(
        self,
        key: Key,
        mut part: ExecInput,
    ) -> Result<ExecInputWritten, Error> {
        let data = STANDARD.decode(&part.data_base64).ok();
        let Some(data) = data.filter(|data| data.len() <= INPUT_BYTES_MAX) else {
            let message =
                format!("`data_base64` must be base64 of at most {INPUT_BYTES_MAX} bytes");
            return Err(Error::new(Code::InvalidArgument, message));
        };

        let end = part.offset.saturating_add(data.len() as u64);
        let deadline = self.clock.now().plus(WAIT_MAX);
        let (mut pause, longest) = PIPE_BACKOFF;
        loop {
            let now = self.clock.now();
            let written = self.execs.request(key, now, |it| it.write(&part, &data))?;
            if written.closed || written.offset >= end || now >= deadline {
                return Ok(written);
            }

            part.terminal = None;
            self.clock.sleep(pause).await;
            pause = (pause + pause / 4).min(longest);
        }
    }

    /// Returns the output after `offsets`, and waits a moment if there is none.
    pub(crate) async fn read_exec(&self, key: Key, offsets: [u64; 2]) -> Result<ExecOutput, Error> {
        let began = self.clock.now();
        let activity = self
            .execs
            .request(key, began, |session| Ok(Arc::clone(&session.activity)))?;
        // A waiting request holds a connection, so a session gets only one of them.
        let may_wait = Arc::strong_count(&activity) <= 2;

        let (first, longest) = PIPE_BACKOFF;
        let mut pause = first;
        loop {
            let now = self.clock.now();
            let output = self.execs.request(key, now, |it| it.read(offsets))?;
            if output.is_some() || !may_wait || now >= began.plus(WAIT_MAX) {
                return Ok(output.unwrap_or_default());
            }

            pause = match self.clock.timeout(pause, activity.notified()).await {
                Ok(()) => first,
                Err(_) => (pause + pause / 4).min(longest),
            };
        }
    }

    /// Kills the programs in a task whose attempt has ended: the next task may get its volumes.
    pub(crate) async fn end_execs(&self, task: TaskId) {
        let running = || {
            let all = lock(&self.execs.all);
            let own = all.range((task, 0)..=(task, u64::MAX));
            let mut running = own.filter(|(_, session)| session.exit_code.is_none());
            running.find_map(|(_, session)| session.mark.clone())
        };
        while let Some(mark) = running() {
            self.kill_marked(&mark).await;
            self.clock.sleep(KILL_CHECK_INTERVAL).await;
        }
    }
}

pub(crate) fn not_found(task: TaskId, id: u64) -> Error {
    let error = Error::new(
        Code::NotFound,
        format!("task {task} has no exec session {id}"),
    );
    error.hint("a session is dropped when its worker restarts, or its output is not read for 30 s")
}

fn start_error(error: io::Error) -> Error {
    Error::new(Code::Conflict, format!("cannot start the command: {error}"))
}
