//! Programs that operators run in tasks (`seaworthy service exec`).
//!
//! The output goes to files in the task's directory, and the client asks for it part by part. A
//! program ends with its task, and when its client stops asking. For its input see `exec_input`.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files in task directories; runs on an I/O thread"
)]

use crate::process::exec_input::Input;
use crate::process::{ProcessExecutor, remove_dir};
use api_types::exec::{ExecInput, ExecInputWritten, ExecOutput, INPUT_BYTES_MAX};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rt::processes::{Command, ProcessId};
use rt::{Instant, TaskGroup};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of running programs on a worker.
const RUNNING_MAX: usize = 16;
/// The same with those that have ended, and whose output is still kept.
const KEPT_MAX: usize = 1024;
/// A program is killed when the output of all programs together has this size.
const OUTPUT_BYTES_MAX: u64 = 256 << 20;
/// Maximum part of each stream in one response.
const PAGE_BYTES_MAX: u64 = 512 << 10;
/// After this time without a request, a program is killed and its output is deleted.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Time between two checks of these limits.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longest time for which a request waits until the program has taken its input.
const INPUT_WAIT_MAX: Duration = Duration::from_secs(1);
/// Pause between two attempts to write to a full pipe.
const INPUT_PAUSE: Duration = Duration::from_millis(5);
const STREAMS: [&str; 2] = ["stdout", "stderr"];

type Key = (TaskId, u64);

/// The programs of a worker.
#[derive(Clone)]
pub(crate) struct Execs {
    all: Arc<Mutex<BTreeMap<Key, Exec>>>,
    tasks: TaskGroup,
}

struct Exec {
    /// Marker of its processes.
    mark: String,
    asked: Instant,
    input: Option<Input>,
    output_bytes: u64,
    /// The exit code, or why the program was killed.
    end: Option<Result<i32, Error>>,
}

/// How a program is started.
pub(crate) struct Launch {
    pub(crate) command: Command,
    /// Marker of its processes.
    pub(crate) mark: String,
    /// A file that the command needs, in [`ProcessExecutor::exec_dir`].
    pub(crate) file: Option<(PathBuf, String)>,
    pub(crate) has_input: bool,
}

impl Execs {
    pub(crate) fn new(tasks: TaskGroup) -> Self {
        Execs {
            all: Arc::default(),
            tasks,
        }
    }

    fn add(
        &self,
        key: Key,
        mark: String,
        input: Option<Input>,
        asked: Instant,
    ) -> Result<(), Error> {
        let mut all = lock(&self.all);
        let running = all.values().filter(|exec| exec.end.is_none()).count();
        if running >= RUNNING_MAX || all.len() >= KEPT_MAX {
            let error = Error::new(Code::Overloaded, "this worker has too many `exec` sessions");
            return Err(error.hint("retry when some have exited"));
        }
        all.insert(
            key,
            Exec {
                mark,
                asked,
                input,
                output_bytes: 0,
                end: None,
            },
        );
        Ok(())
    }

    fn write(&self, key: Key, part: &ExecInput, data: &[u8]) -> Result<ExecInputWritten, Error> {
        let mut all = lock(&self.all);
        let exec = all.get_mut(&key).ok_or_else(|| not_found(key.0, key.1))?;
        let Some(input) = &mut exec.input else {
            let has_ended = ExecInputWritten {
                offset: part.offset,
                closed: true,
            };
            let error = || Error::new(Code::Conflict, "the command was started without `stdin`");
            return exec.end.as_ref().map(|_| has_ended).ok_or_else(error);
        };
        input.write(part.offset, data, part.close)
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
    pub(crate) async fn launch_exec(&self, key: Key, mut launch: Launch) -> Result<u64, Error> {
        let failed =
            |error| Error::new(Code::Conflict, format!("cannot start the command: {error}"));
        let input = launch
            .has_input
            .then(Input::new)
            .transpose()
            .map_err(failed)?;
        if let Some(input) = &input {
            input.connect(&mut launch.command);
        }
        self.execs
            .add(key, launch.mark.clone(), input, self.clock.now())?;
        let (this, (sender, started)) = (self.clone(), oneshot::channel());
        // The request may be dropped at any time, but the cleanup must happen.
        self.execs.tasks.spawn(async move {
            let (dir, mark) = (this.exec_dir(key), launch.mark.clone());
            match this.spawn_exec(dir.clone(), launch).await {
                Ok(process) => {
                    drop(sender.send(Ok(key.1)));
                    this.supervise_exec(key, process, &mark).await;
                }
                Err(error) => drop(sender.send(Err(error))),
            }
            lock(&this.execs.all).remove(&key);
            this.io_thread
                .run(move || remove_dir(&dir))
                .await
                .unwrap_or(());
        });
        let started = started
            .await
            .unwrap_or_else(|closed| Err(io::Error::other(closed)));
        started.map_err(failed)
    }

    async fn spawn_exec(&self, dir: PathBuf, launch: Launch) -> io::Result<ProcessId> {
        let [stdout, stderr] = STREAMS.map(|name| Some(dir.join(name)));
        let create = move || {
            fs::DirBuilder::new().mode(0o700).create(dir)?;
            launch
                .file
                .map_or(Ok(()), |(path, text)| fs::write(path, text))
        };
        self.io_thread
            .run(create)
            .await
            .map_err(io::Error::other)??;
        self.processes
            .start(Command {
                stdout,
                stderr,
                ..launch.command
            })
            .await
    }

    /// Returns when the program has ended and its client has stopped asking.
    async fn supervise_exec(&self, key: Key, process: ProcessId, mark: &str) {
        let mut ending = Box::pin(self.processes.wait(process));
        let end = loop {
            let ended = self.clock.timeout(CHECK_INTERVAL, &mut ending).await;
            match (ended, self.check_exec(key).await) {
                (Ok(exit), _) => break Ok(exit.code.unwrap_or(128 + exit.signal.unwrap_or(0))),
                (Err(_), Ok(())) => {}
                (Err(_), Err(error)) => {
                    // In a container, programs such as `su` remove the marker.
                    if let Err(error) = self.processes.kill_descendants(process).await {
                        tracing::warn!(%process, %error, "cannot kill an `exec` process");
                    }
                    self.kill_marked(mark).await;
                    self.kill(process);
                    ending.await;
                    break Err(error);
                }
            }
        };
        self.kill_marked(mark).await;
        let is_killed = end.is_err();
        lock(&self.execs.all).entry(key).and_modify(|exec| {
            exec.output_bytes = if is_killed { 0 } else { exec.output_bytes };
            exec.input = None;
            exec.end = Some(end);
        });
        if is_killed {
            let dir = self.exec_dir(key);
            self.io_thread
                .run(move || remove_dir(&dir))
                .await
                .unwrap_or(());
        }
        while !self.is_exec_idle(key) {
            self.clock.sleep(IDLE_MAX / 10).await;
        }
    }

    fn is_exec_idle(&self, key: Key) -> bool {
        let asked = lock(&self.execs.all).get(&key).map(|exec| exec.asked);
        asked.is_none_or(|asked| self.clock.now() >= asked.plus(IDLE_MAX))
    }

    /// An error if the program must be killed.
    async fn check_exec(&self, key: Key) -> Result<(), Error> {
        if self.is_exec_idle(key) {
            return Err(not_found(key.0, key.1));
        }
        let files = STREAMS.map(|name| self.exec_dir(key).join(name));
        let measure = move || {
            files
                .iter()
                .flat_map(fs::metadata)
                .map(|file| file.len())
                .sum()
        };
        let bytes: u64 = self.io_thread.run(measure).await.unwrap_or(0);
        let mut all = lock(&self.execs.all);
        all.entry(key).and_modify(|exec| exec.output_bytes = bytes);
        let total: u64 = all.values().map(|exec| exec.output_bytes).sum();
        // A program with little output is not killed because of another one.
        if total > OUTPUT_BYTES_MAX && bytes > PAGE_BYTES_MAX {
            let message = format!(
                "the command was killed: a worker keeps only {} MiB of output",
                OUTPUT_BYTES_MAX >> 20
            );
            return Err(Error::new(Code::Conflict, message).hint("write the output to a volume"));
        }
        Ok(())
    }

    /// Passes input to a program, and waits a moment for one that does not take all of it.
    pub(crate) async fn write_exec(
        self,
        key: Key,
        part: ExecInput,
    ) -> Result<ExecInputWritten, Error> {
        let data = STANDARD.decode(&part.data_base64).ok();
        let Some(data) = data.filter(|data| data.len() <= INPUT_BYTES_MAX) else {
            let message =
                format!("`data_base64` must be base64 of at most {INPUT_BYTES_MAX} bytes");
            return Err(Error::new(Code::InvalidArgument, message));
        };
        let end = part.offset.saturating_add(data.len() as u64);
        let deadline = self.clock.now().plus(INPUT_WAIT_MAX);
        loop {
            let written = self.execs.write(key, &part, &data)?;
            if written.closed || written.offset >= end || self.clock.now() >= deadline {
                return Ok(written);
            }
            self.clock.sleep(INPUT_PAUSE).await;
        }
    }

    pub(crate) async fn read_exec(&self, key: Key, offsets: [u64; 2]) -> Result<ExecOutput, Error> {
        // Before the files are read: after the end they are complete.
        let end = lock(&self.execs.all).get_mut(&key).map(|exec| {
            exec.asked = self.clock.now();
            exec.end.clone()
        });
        let code = end.ok_or_else(|| not_found(key.0, key.1))?.transpose()?;
        let dir = self.exec_dir(key);
        let read = move || {
            let [out, err] = [0, 1].map(|at| page(&dir.join(STREAMS[at]), offsets[at]));
            let (out, err) = (out?, err?);
            Ok(ExecOutput {
                exit_code: code.filter(|_| (out.len().max(err.len()) as u64) < PAGE_BYTES_MAX),
                stdout_base64: STANDARD.encode(out),
                stderr_base64: STANDARD.encode(err),
            })
        };
        let read = self
            .io_thread
            .run(read)
            .await
            .unwrap_or_else(|closed| Err(io::Error::other(closed)));
        read.map_err(|error| Error::new(Code::Conflict, format!("cannot read the output: {error}")))
    }

    /// Kills the programs in a task whose attempt has ended: the next task may get its volumes.
    pub(crate) async fn end_execs(&self, task: TaskId) {
        let running = || {
            let all = lock(&self.execs.all);
            let mut own = all
                .range((task, 0)..=(task, u64::MAX))
                .map(|(_, exec)| exec);
            own.find(|exec| exec.end.is_none())
                .map(|exec| exec.mark.clone())
        };
        while let Some(mark) = running() {
            self.kill_marked(&mark).await;
            self.clock.sleep(CHECK_INTERVAL).await;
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

fn page(file: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(file)?, Vec::new());
    // The offset comes from a client, and the kernel refuses a very large one.
    if offset >= file.metadata()?.len() {
        return Ok(bytes);
    }

    file.seek(SeekFrom::Start(offset))?;
    file.take(PAGE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}
