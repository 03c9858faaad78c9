//! Runs tasks as operating system processes: the executor that needs no privileges.
//!
//! Each task has a directory `tasks/<id>` for its output, each volume a directory
//! `volumes/<name>.<copy>`. Nothing can be mounted for a process, so it finds its volumes
//! through `SEAWORTHY_VOLUME_<NAME>`. Each process has its own process group, its own environment,
//! and a marker made of the worker's directory, the task and the attempt. When the process has
//! ended, all processes that it left behind are killed.
//!
//! Root file systems and users need [`crate::container`], so an image is refused here.
#![expect(
    clippy::disallowed_methods,
    reason = "task directories; runs on an I/O thread, and on a simulated disk in the simulator"
)]

mod cluster_dns;
pub(crate) mod exec;
mod exec_input;
pub(crate) mod exec_output;
mod exit;
mod health;

use crate::container::key::Key;
use crate::core::types::RunningAttempt;
use crate::executor::{CheckFuture, Executor, InputFuture};
use crate::files::kept_logs::KeptLogs;
use crate::files::logs::{LogPage, LogQuery};
use crate::files::secret_files::{SecretDir, SecretFile};
use crate::files::size_limit::SizeLimits;
use crate::files::space::full_disk;
use crate::files::{kept_logs, logs, secret_files, volumes};
use crate::network::Networking;
use crate::process::exec::{Execs, Launch, Streams};
use crate::task::types::{ExecutorError, ProcessHandle, Signal};
use api_types::exec::{ExecInput, ExecOutput, ExecRequest};
use api_types::logs::KeptLog;
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::TaskId;
use rt::net::BoxFuture;
use rt::processes::{Command, Freezing, KillTrigger, ProcessId, Usage};
use rt::{Clock, Env, Instant, IoThread, Net, Processes, processes};
use service::ports::{PORT_VARIABLE, PORT_VARIABLE_PREFIX};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use worker_protocol::assignment::Assignment;
use worker_protocol::report::Exit;

/// `PATH` of tasks.
pub(crate) const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// First and longest pause between two checks whether killed processes have ended.
const EXIT_POLL_BACKOFF: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(1_000));

#[derive(Clone)]
pub struct ProcessExecutor {
    pub(crate) processes: Processes,
    /// For health checks.
    net: Net,
    pub(crate) clock: Clock,
    /// For creating directories and rotating logs.
    pub(crate) io_thread: IoThread,
    /// For removing directories, which may take long and must not delay starts.
    removals: IoThread,
    io_threads: rt::io_thread::IoThreads,
    /// The worker's directory.
    pub(crate) dir: PathBuf,
    /// Where secrets are written.
    secret_files: SecretDir,
    /// What terminates a task that needs no lease.
    kill_with: KillTrigger,
    /// Length of the worker's lease.
    lease_ms: u64,
    /// Length at which a log is rotated, bytes.
    pub(crate) log_bytes: u64,
    /// Number of older parts that are kept of each log.
    pub(crate) logs_kept: usize,
    /// Number of health checks started.
    checks: Arc<AtomicU64>,
    pub(crate) execs: Execs,
    pub(crate) kept_logs: KeptLogs,
    /// For tasks with `cluster_dns`.
    pub(crate) networking: Networking,
}

impl ProcessExecutor {
    /// An executor for the worker in `dir`. The path must be absolute and must not change, because
    /// running processes are found by it.
    pub fn new(env: &Env, dir: PathBuf, knobs: &Knobs) -> Self {
        ProcessExecutor {
            processes: env.processes.clone(),
            net: env.net.clone(),
            clock: env.clock.clone(),
            io_thread: env.io_threads.open("tasks"),
            removals: env.io_threads.open("removals"),
            io_threads: env.io_threads.clone(),
            secret_files: SecretDir::new(Path::new(secret_files::BASE), &dir),
            kept_logs: KeptLogs::new(env, &dir),
            kill_with: KillTrigger::None,
            lease_ms: crate::task::types::millis(knobs.worker_lease),
            dir,
            log_bytes: knobs.task_log_bytes,
            logs_kept: knobs.task_logs_kept,
            checks: Arc::default(),
            execs: Execs::new(env.tasks()),
            networking: Networking::default(),
        }
    }

    /// Sets the directory for secrets, which must be in memory.
    pub fn with_secrets_dir(mut self, base: &Path) -> Self {
        self.secret_files = SecretDir::new(base, &self.dir);
        self
    }

    /// Makes all tasks end with this program, however it ends: for workers that are never started
    /// again.
    pub fn kill_tasks_on_exit(mut self) -> Self {
        self.kill_with = KillTrigger::Program;
        self
    }

    /// What terminates a task's process.
    pub(crate) fn kill_with(&self, assignment: &Assignment) -> KillTrigger {
        if assignment.spec.lease {
            let early_ms = assignment.spec.failover.lease_early_ms(self.lease_ms);
            KillTrigger::Lease { early_ms }
        } else {
            self.kill_with
        }
    }

    /// What terminates a health check. It always ends with the program, because a check is never
    /// found as an orphan.
    pub(crate) fn check_kill_with(&self, assignment: &Assignment) -> KillTrigger {
        match self.kill_with(assignment) {
            KillTrigger::None => KillTrigger::Program,
            tied => tied,
        }
    }

    pub(crate) fn secrets_dir(&self, task: TaskId) -> PathBuf {
        self.secret_files.dir(task)
    }

    /// Writes a task's secrets; for `owner` see [`SecretDir::write`].
    pub(crate) async fn put_secrets(
        &self,
        task: TaskId,
        files: Vec<SecretFile>,
        owner: Option<(u32, u32)>,
    ) -> Result<(), ExecutorError> {
        if files.is_empty() {
            return Ok(());
        }
        let secret_dir = self.secret_files.clone();
        let write = move || secret_dir.write(task, &files, owner);
        on_io_thread(&self.io_thread, write).await
    }

    /// Removes a task's secrets. If the I/O thread has closed, the worker is stopping, and its next
    /// start removes them.
    pub(crate) async fn clear_secrets(&self, task: TaskId) {
        let secret_dir = self.secret_files.clone();
        self.io_thread
            .run(move || secret_dir.clear(task))
            .await
            .unwrap_or(())
    }

    /// Removes the secrets of all tasks except `running`.
    pub(crate) async fn clear_other_secrets(&self, running: BTreeSet<TaskId>) {
        let secret_dir = self.secret_files.clone();
        self.io_thread
            .run(move || secret_dir.retain_tasks(&running))
            .await
            .unwrap_or(())
    }

    /// Ends a freeze that has outlived both its worker and its guard.
    pub(crate) async fn thaw_all(&self, prefix: String) {
        if let Err(error) = self.processes.thaw_all(prefix).await {
            tracing::warn!(%error, "cannot thaw tasks");
        }
    }

    /// All running attempts of tasks without an image.
    pub(crate) async fn running_processes(&self) -> Result<Vec<RunningAttempt>, String> {
        let handle = |_, process: ProcessId| ProcessHandle(process.to_string());
        let found = self.marked_attempts(&self.mark_prefix(), handle).await;
        found.map_err(|error| format!("cannot list running tasks: {error}"))
    }

    /// The running attempts whose markers are `prefix` and `TASK.ATTEMPT`, each with the `handle`
    /// of its oldest process: the others with that marker are its children.
    pub(crate) async fn marked_attempts(
        &self,
        prefix: &str,
        handle: fn(Key, ProcessId) -> ProcessHandle,
    ) -> io::Result<Vec<RunningAttempt>> {
        let mut first = BTreeMap::new();
        for found in self.processes.marked(prefix).await? {
            if let Some(key) = found.mark.strip_prefix(prefix).and_then(Key::parse) {
                first.entry(key).or_insert(found.process);
            }
        }
        let found = first.into_iter().map(|(key, process)| RunningAttempt {
            task: key.task,
            attempt: key.attempt,
            handle: handle(key, process),
        });
        Ok(found.collect())
    }

    pub(crate) fn task_dir(&self, task: TaskId) -> PathBuf {
        self.dir.join("tasks").join(task.to_string())
    }

    /// Common prefix of this worker's markers.
    pub(crate) fn mark_prefix(&self) -> String {
        format!("{}#", self.dir.display())
    }

    /// The marker of an attempt.
    fn mark(&self, task: TaskId, attempt: u32) -> String {
        format!("{}{task}.{attempt}", self.mark_prefix())
    }

    /// Directories of a task's volumes, by environment variable.
    fn volumes(&self, assignment: &Assignment) -> Result<BTreeMap<String, PathBuf>, ExecutorError> {
        let paths = volumes::paths(&self.dir, assignment)?.into_iter();
        let files = paths.map(|(_, path)| path.join(volumes::FILES));
        let mounts = assignment.spec.volumes.iter();
        let names = mounts.map(|mount| volume_variable(mount.declared_name()));
        Ok(names.zip(files).collect())
    }

    /// Creates the directories of a task's volumes, or returns why they must not be created
    /// ([`volumes`]).
    pub(crate) async fn make_volumes(
        &self,
        assignment: &Arc<Assignment>,
    ) -> Result<(), ExecutorError> {
        if assignment.spec.volumes.is_empty() {
            return Ok(());
        }
        volumes::paths(&self.dir, assignment)?;
        if !assignment.replicated.is_empty() {
            let (dir, assignment) = (self.dir.clone(), Arc::clone(assignment));
            let make = move || volumes::make_replicated(&dir, &assignment);
            on_io_thread(&self.io_threads.open("volume"), make).await?;
        }
        for mount in &assignment.spec.volumes {
            if assignment.replicated.contains_key(&mount.volume) {
                continue;
            }
            let (name, limits) = (&mount.volume, self.size_limits());
            let bytes = if assignment.lost_volumes.contains(name) {
                0
            } else {
                mount.size_bytes
            };
            let mounted = limits
                .mount_volume(&assignment.volume_dir(name), bytes)
                .await;
            mounted.map_err(|error| ExecutorError {
                is_permanent: error.kind() == io::ErrorKind::Unsupported,
                message: format!("volume {name}: {error}"),
            })?;
        }
        let (dir, assignment) = (self.dir.clone(), Arc::clone(assignment));
        on_io_thread(&self.io_thread, move || volumes::make(&dir, &assignment)).await
    }

    pub(crate) fn size_limits(&self) -> SizeLimits {
        SizeLimits {
            processes: self.processes.clone(),
            io_thread: self.io_thread.clone(),
            dir: self.dir.clone(),
            low_bytes: base::knobs::Knobs::default().disk_low_bytes,
        }
    }

    /// The command that starts an attempt.
    fn command(&self, assignment: &Assignment, attempt: u32) -> Result<Command, ExecutorError> {
        let (spec, dir) = (&assignment.spec, self.task_dir(assignment.task));
        let mut env = BTreeMap::from([("PATH".to_owned(), PATH.to_owned())]);
        env.extend(task_variables(assignment));
        let targets = spec.port_targets();
        for (at, (target, port)) in targets.iter().zip(&assignment.ports).enumerate() {
            if at == 0 {
                env.insert(PORT_VARIABLE.to_owned(), port.to_string());
            }
            env.insert(format!("{PORT_VARIABLE_PREFIX}{target}"), port.to_string());
        }
        for (upstream, port) in assignment.upstreams() {
            env.insert(upstream.variable(), format!("127.0.0.1:{port}"));
        }
        for (name, path) in self.volumes(assignment)? {
            env.insert(name, path.display().to_string());
        }
        if !spec.secrets.is_empty() {
            let path = self.secrets_dir(assignment.task).display().to_string();
            env.insert(secret_files::VARIABLE.to_owned(), path);
        }
        env.extend(spec.env.clone());
        Ok(Command {
            argv: self.argv(assignment, &spec.command),
            env,
            working_dir: Some(spec.working_dir.as_ref().map_or(dir.clone(), PathBuf::from)),
            stdout: Some(dir.join("stdout.log")),
            stderr: Some(dir.join("stderr.log")),
            mark: self.mark(assignment.task, attempt),
            kill_with: self.kill_with(assignment),
            cleanup: Vec::new(),
            exit_file: Some(self.exit_file(assignment.task)),
            limits: processes::Limits {
                cpu_milli: spec.resources.limits.cpu_milli,
                memory_bytes: spec.resources.limits.memory_bytes,
            },
        })
    }

    /// Kills processes with this marker until none is left.
    pub(crate) async fn kill_marked(&self, mark: &str) {
        let (mut pause, longest) = EXIT_POLL_BACKOFF;
        loop {
            match self.processes.marked(mark).await {
                Ok(mut found) => {
                    found.retain(|found| found.mark == mark);
                    if found.is_empty() {
                        return;
                    }
                    for found in found {
                        self.kill(found.process);
                    }
                }
                Err(error) => {
                    tracing::warn!(%mark, %error, "cannot list the processes that a task left behind")
                }
            }
            self.clock.sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }

    pub(crate) fn kill(&self, process: ProcessId) {
        if let Err(error) = self.processes.signal(process, processes::Signal::Kill) {
            tracing::warn!(%process, %error, "cannot kill a process");
        }
    }

    /// What each of these processes and its descendants use.
    pub(crate) async fn measure(
        self,
        roots: Vec<Option<ProcessId>>,
    ) -> io::Result<Vec<Option<Usage>>> {
        let found = self
            .processes
            .usage(roots.iter().flatten().copied().collect())
            .await?;
        Ok(roots
            .into_iter()
            .map(|root| found.get(&root?).copied())
            .collect())
    }

    /// The number of a new health check.
    pub(crate) fn next_check(&self) -> u64 {
        self.checks.fetch_add(1, Ordering::Relaxed)
    }
}

/// The beginnings of the markers of the attempts and exec sessions of `tasks`.
pub(crate) fn task_marks(prefix: &str, tasks: &[TaskId]) -> Vec<String> {
    let markers = |task| [format!("{prefix}{task}."), format!("{prefix}exec.{task}.")];
    tasks.iter().flat_map(markers).collect()
}

/// The same for the processes and the containers of the worker in `dir`.
pub fn all_task_marks(dir: &Path, tasks: &[TaskId]) -> Vec<String> {
    let prefixes = ['#', '%'].map(|kind| format!("{}{kind}", dir.display()));
    prefixes.map(|prefix| task_marks(&prefix, tasks)).concat()
}

/// The environment variables that tell a task what it is.
pub(crate) fn task_variables(assignment: &Assignment) -> [(String, String); 3] {
    let variables = [
        ("SEAWORTHY_SERVICE", assignment.spec.name.clone()),
        ("SEAWORTHY_SLOT", assignment.slot.to_string()),
        ("SEAWORTHY_TASK", assignment.task.to_string()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value))
}

/// The environment variable with the path of a volume.
pub(crate) fn volume_variable(name: &str) -> String {
    let word = name.to_ascii_uppercase().replace(['-', '.'], "_");
    format!("SEAWORTHY_VOLUME_{word}")
}

/// A permanent error: a retry cannot help.
pub(crate) fn permanent_error(message: impl Into<String>) -> ExecutorError {
    ExecutorError {
        is_permanent: true,
        message: message.into(),
    }
}

/// A temporary error: a retry may help.
pub(crate) fn temporary_error(message: impl Into<String>) -> ExecutorError {
    ExecutorError {
        is_permanent: false,
        message: message.into(),
    }
}

/// Runs `work` on an I/O thread. If that has closed, the worker is stopping, and the error is
/// temporary.
pub(crate) async fn on_io_thread<T: Send + 'static>(
    io_thread: &IoThread,
    work: impl FnOnce() -> Result<T, ExecutorError> + Send + 'static,
) -> Result<T, ExecutorError> {
    let done = io_thread.run(work).await;
    done.unwrap_or_else(|closed| Err(temporary_error(closed.to_string())))
}

pub(crate) fn make_dirs(dirs: &[PathBuf]) -> Result<(), ExecutorError> {
    for dir in dirs {
        let made = std::fs::create_dir_all(dir);
        made.map_err(|error| temporary_error(format!("cannot create {}: {error}", dir.display())))?;
    }
    Ok(())
}

pub(crate) fn make_task_dir(dir: &Path, assignment: &Assignment) -> Result<(), ExecutorError> {
    make_dirs(&[dir.to_owned()])?;
    kept_logs::describe(dir, assignment);
    Ok(())
}

/// Removes a directory; a missing one is no error.
pub(crate) fn remove_dir(dir: &Path) {
    match crate::tree::remove(dir) {
        Ok(None) => {}
        Ok(Some(mount)) => tracing::warn!(?mount, "mounted files are not deleted"),
        Err(error) => tracing::warn!(dir = %dir.display(), %error, "cannot remove a directory"),
    }
}

impl Executor for ProcessExecutor {
    fn check_mounts(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let this = self.clone();
        Box::pin(async move { this.make_volumes(&assignment).await })
    }

    fn prepare(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            if let Some(image) = &assignment.spec.image {
                return Err(permanent_error(format!(
                    "this worker has no container runtime for image {image}: install crun or runc on it, or give the service a command without image"
                )));
            }
            if assignment.spec.command.is_empty() {
                return Err(permanent_error("the service has no command"));
            }
            this.make_volumes(&assignment).await?;
            let dir = this.task_dir(assignment.task);
            on_io_thread(&this.io_thread, move || make_task_dir(&dir, &assignment)).await
        })
    }

    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<ProcessHandle, ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            let command = this.command(&assignment, attempt)?;
            let program = command.argv.first().cloned().unwrap_or_default();
            // The volumes may have been created long ago. A program that does not find its volume
            // might create a new database.
            this.make_volumes(&assignment).await?;
            this.put_secrets(assignment.task, secrets, None).await?;
            let starting = async {
                this.prepare_dns(&assignment, attempt).await?;
                let started = this.processes.start(command).await;
                started.map_err(|error| ExecutorError {
                    is_permanent: matches!(
                        error.kind(),
                        io::ErrorKind::NotFound
                            | io::ErrorKind::PermissionDenied
                            | io::ErrorKind::InvalidInput
                    ),
                    message: format!("cannot start {program}: {error}"),
                })
            };
            let started = starting.await;
            if started.is_err() {
                this.networking.remove_command(assignment.task, attempt);
                if !assignment.spec.secrets.is_empty() {
                    this.clear_secrets(assignment.task).await;
                }
            }
            started.map(|process| ProcessHandle(process.to_string()))
        })
    }

    fn is_udp_port_taken(&self, port: u16) -> bool {
        crate::traffic::ports::is_udp_port_taken(port)
    }

    fn networking(&self) -> Networking {
        self.networking.clone()
    }

    fn lease(&self, until: Instant) {
        if let Err(error) = self.processes.lease(until) {
            // The watchdogs keep the previous end of the lease, which is never later.
            tracing::error!(%error, "cannot pass the lease to the watchdogs: they will kill the tasks that need it");
        }
    }

    fn wait(&self, task: TaskId, attempt: u32, handle: ProcessHandle) -> BoxFuture<'static, Exit> {
        let this = self.clone();
        Box::pin(async move {
            let ended = match handle.0.parse() {
                Ok(process) => this.processes.wait(process).await,
                Err(_) => processes::ExitInfo::default(), // Not a handle of this executor.
            };
            this.end_execs(task).await;
            if !ended.all_ended {
                this.kill_marked(&this.mark(task, attempt)).await;
            }
            this.clear_secrets(task).await;
            this.networking.remove_command(task, attempt);
            this.exit(task, this.mark(task, attempt), ended).await
        })
    }

    fn recorded_exit(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, Option<Exit>> {
        let this = self.clone();
        Box::pin(async move {
            let (mark, unknown) = (this.mark(task, attempt), processes::ExitInfo::default());
            Some(this.exit(task, mark, unknown).await).filter(|exit| *exit != Exit::UNKNOWN)
        })
    }

    fn signal(&self, handle: &ProcessHandle, signal: Signal) {
        let Ok(process) = handle.0.parse::<ProcessId>() else {
            return;
        };
        let signal = match signal {
            Signal::Term => processes::Signal::Term,
            Signal::Stop(named) => processes::Signal::Other(named.number()),
            Signal::Kill => processes::Signal::Kill,
        };
        if let Err(error) = self.processes.signal(process, signal) {
            tracing::warn!(%process, ?signal, %error, "cannot signal a process");
        }
    }

    fn check(&self, assignment: Arc<Assignment>, _attempt: u32) -> CheckFuture {
        Box::pin(self.clone().check_health(assignment))
    }

    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>> {
        let this = self.clone();
        Box::pin(async move {
            this.thaw_all(this.mark_prefix()).await;
            let found = this.running_processes().await?;
            this.clear_other_secrets(found.iter().map(|attempt| attempt.task).collect())
                .await;
            Ok(found)
        })
    }

    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            this.kill_marked(&this.mark(task, attempt)).await;
            this.clear_secrets(task).await;
        })
    }

    fn freeze(&self, tasks: &[TaskId], limit: Duration) -> Freezing {
        self.processes
            .freeze(task_marks(&self.mark_prefix(), tasks), limit)
    }

    fn tasks_with_data(&self) -> BoxFuture<'static, Vec<TaskId>> {
        let (io_thread, dir) = (self.io_thread.clone(), self.dir.join("tasks"));
        let list = move || {
            let listed = std::fs::read_dir(dir).into_iter().flatten().flatten();
            let names = listed.filter_map(|entry| entry.file_name().into_string().ok());
            let mut tasks: Vec<_> = names.filter_map(|name| name.parse().ok()).collect();
            tasks.sort_unstable();
            tasks.into_iter().map(TaskId).collect()
        };
        Box::pin(async move { io_thread.run(list).await.unwrap_or_default() })
    }

    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()> {
        let (this, dir) = (self.clone(), self.task_dir(task));
        // If the I/O thread has closed, the worker is stopping, and its next start removes the
        // directory.
        Box::pin(async move {
            this.kept_logs.keep(task, dir.clone()).await;
            this.removals
                .run(move || remove_dir(&dir))
                .await
                .unwrap_or(())
        })
    }

    fn tidy(&self) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let (dir, bytes, kept) = (this.dir.join("tasks"), this.log_bytes, this.logs_kept);
            let now = this.clock.wall_ms();
            let rotated = this
                .io_thread
                .run(move || logs::rotate_all(&dir, bytes, kept, now))
                .await;
            if let Ok(Err(error)) = rotated {
                tracing::warn!(%error, "cannot rotate task logs");
            }
            this.kept_logs.expire().await;
        })
    }

    fn full_disk(&self) -> BoxFuture<'static, Option<String>> {
        let (io_thread, dir) = (self.io_thread.clone(), self.dir.clone());
        Box::pin(async move { io_thread.run(move || full_disk(&dir)).await.ok()? })
    }

    fn free_space(&self) -> BoxFuture<'static, bool> {
        let (io_thread, dir) = (self.io_thread.clone(), self.dir.join("tasks"));
        let kept_logs = self.kept_logs.clone();
        Box::pin(async move {
            if kept_logs.clear().await {
                return true;
            }
            match io_thread.run(move || logs::free_space(&dir)).await {
                Ok(Ok(Some(what))) => {
                    tracing::warn!("the disk is full: {what} to make room for the worker's state");
                    true
                }
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot delete task logs");
                    false
                }
                Ok(Ok(None)) | Err(_) => false,
            }
        })
    }

    fn start_exec(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        request: ExecRequest,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        let (this, task, id) = (self.clone(), assignment.task, self.next_exec());
        Box::pin(async move {
            if request.terminal.is_some() || request.user.is_some() {
                let message = "only a command in a container can have a terminal or another user";
                let error = Error::new(Code::Conflict, message);
                return Err(error.hint("run it without --tty and --user"));
            }
            let command = this.command(&assignment, attempt);
            let mut command = command.map_err(|error| Error::new(Code::Conflict, error.message))?;
            command.argv = this.argv(&assignment, &request.command);
            command.mark = format!("{}exec.{task}.{id}", this.mark_prefix());
            command.kill_with = this.check_kill_with(&assignment);
            let launch = Launch {
                mark: command.mark.clone(),
                command,
                stack: assignment.spec.stack.clone(),
                file: None,
                streams: Streams::new(request.stdin, false)?,
            };
            this.launch_exec((task, id), launch).await
        })
    }

    fn exec_input(&self, task: TaskId, exec: u64, part: ExecInput) -> InputFuture {
        Box::pin(self.clone().write_exec((task, exec), part))
    }

    fn exec_output(
        &self,
        task: TaskId,
        exec: u64,
        offsets: [u64; 2],
    ) -> BoxFuture<'static, Result<ExecOutput, Error>> {
        let this = self.clone();
        Box::pin(async move { this.read_exec((task, exec), offsets).await })
    }

    fn usage(
        &self,
        handles: Vec<ProcessHandle>,
    ) -> BoxFuture<'static, std::io::Result<Vec<Option<Usage>>>> {
        let roots = handles.iter().map(|handle| handle.0.parse().ok());
        Box::pin(self.clone().measure(roots.collect()))
    }

    fn kept_logs(&self) -> BoxFuture<'static, Vec<KeptLog>> {
        Box::pin(self.kept_logs.clone().list())
    }

    fn logs(
        &self,
        task: TaskId,
        query: LogQuery,
    ) -> BoxFuture<'static, Result<LogPage, ExecutorError>> {
        let own = self.task_dir(task);
        let kept = self.kept_logs.dir_of(task);
        let now = self.clock.wall_ms();
        let read = self.io_thread.run(move || {
            let dir = if query.is_kept { kept } else { own };
            logs::read(&dir.join(query.stream.file_name()), &query, now)
        });
        Box::pin(async move {
            match read.await {
                Ok(Ok(page)) => Ok(page),
                Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Err(permanent_error(
                    format!("this worker has no logs of task {task}"),
                )),
                Ok(Err(error)) => Err(temporary_error(format!(
                    "cannot read the logs of task {task}: {error}"
                ))),
                Err(closed) => Err(temporary_error(closed.to_string())),
            }
        })
    }
}
