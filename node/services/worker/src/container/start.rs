//! Starts containers, and explains why one did not start.

use super::files::{self, disk_error};
use super::key::{Key, handle};
use super::{
    ContainerExecutor, network_volumes, on_io_thread, overlay, shim, store, temporary_error,
};
use crate::executor::Executor;
use crate::files::log_writer::LogLimits;
use crate::files::secret_files::SecretFile;
use crate::image_cache::ImagePriority;
use crate::network::Attachment;
use crate::process::exec::Streams;
use crate::task::types::{ExecutorError, ProcessHandle};
use api_types::exec::RUN_SESSION;
use base::sync::lock;
use rt::processes;
use rt::processes::{Command, ExitInfo, KillTrigger, ProcessId};
use std::fs;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;

/// First and longest pause between two checks whether a container has started.
const START_POLL_BACKOFF: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_millis(200));
/// Maximum length of a runtime's error message.
const OUTPUT_BYTES_MAX: usize = 500;

impl ContainerExecutor {
    /// An executor for starting this task. If its volumes can block, it has its own I/O thread.
    pub(super) fn for_task(&self, assignment: &Assignment) -> Self {
        let mut this = self.clone();
        if !assignment.replicated.is_empty() {
            this.io_thread = self.store.io_threads.open("volume");
        }
        this
    }

    /// Pulls the image and creates the task's files.
    pub(super) async fn prepare_container(
        &self,
        assignment: &Arc<Assignment>,
        image: &str,
    ) -> Result<(), ExecutorError> {
        self.process.make_volumes(assignment).await?;
        let (task_dir, state_dir) = (self.process.task_dir(assignment.task), self.state_dir());
        let bundle = self.bundle(assignment.task);
        let (there, collector) = (bundle.clone(), self.store.collector.clone());
        let task = Arc::clone(assignment);
        let is_there = on_io_thread(&self.io_thread, move || {
            crate::process::make_dirs(&[state_dir])?;
            crate::process::make_task_dir(&task_dir, &task)?;
            // Other users of the machine must not reach the setuid programs of a container.
            files::make_private(&task_dir)?;
            let claimed = collector.paused(|| overlay::claim_layers(&there));
            if !claimed.map_err(|error| disk_error("update", &there, &error))? {
                tracing::warn!(bundle = ?there, "the image of a task was deleted: pulling it again");
                crate::process::remove_dir(&there);
            }
            Ok(there.exists())
        });
        if is_there.await? {
            Ok(())
        } else {
            let mut options = store::BundleOptions::of(&self.dir, assignment)?;
            let gone = self.preparing.begin(assignment.task);
            options.is_overlay = self.has_overlays().await;
            let stack = assignment.spec.stack.clone().unwrap_or_default();
            let store = self.store.for_pull(ImagePriority::Current, stack);
            let provided = store.create_bundle(image, bundle, options, &gone).await;
            self.preparing.end(assignment.task);
            if gone.is_cancelled() {
                // The copy may have finished after the task's other data was removed.
                self.process.remove_data(assignment.task).await;
            }
            provided
        }
    }

    /// The command that runs the container of an attempt.
    fn run(&self, assignment: &Assignment, key: Key) -> Command {
        let (dir, bundle) = (self.process.task_dir(key.task), self.bundle(key.task));
        let id = self.id(key);
        let path = |name: &str| bundle.join(name).display().to_string();
        let (log, pid, at) = (path("runtime.log"), path(shim::PID_FILE), path(""));
        let limits = &assignment.spec.resources.limits;
        let mut run = vec!["--log", &log, "run", "--bundle", &at, "--pid-file", &pid];
        if assignment.spec.container.tty {
            run.extend(shim::TERMINAL_ARGUMENTS);
        } else if self.is_detached() {
            run.push("--detach");
        }
        run.push(&id);
        Command {
            stdout: Some(dir.join("stdout.log")),
            stderr: Some(dir.join("stderr.log")),
            mark: self.mark(key),
            kill_with: self.process.kill_with(assignment),
            cleanup: self.runtime_command(&["kill", &id, "KILL"]),
            exit_file: Some(self.process.exit_file(key.task)),
            limits: if self.runtime.is_root() {
                processes::Limits::default()
            } else {
                processes::Limits {
                    cpu_milli: limits.cpu_milli,
                    memory_bytes: limits.memory_bytes,
                }
            },
            ..self.plain(self.runtime_command(&run))
        }
    }

    /// Whether the runtime exits after the start, and leaves the container to the shim. In the
    /// foreground it costs memory, and deletes the cgroup, which has the evidence of an OOM kill.
    fn is_detached(&self) -> bool {
        self.shim.is_some() && self.runtime.is_root()
    }

    fn shim_options(&self, assignment: &Assignment) -> shim::Options {
        let container = &assignment.spec.container;
        let older = container
            .log_files
            .map(|files| files.saturating_sub(1) as usize);
        let limits = LogLimits {
            file_bytes: container.log_file_bytes.unwrap_or(self.process.log_bytes),
            kept: older.unwrap_or(self.process.logs_kept),
        };
        shim::Options {
            logs: Some((self.process.task_dir(assignment.task), limits)),
            stdin_open: container.stdin_open,
            pid_file: self
                .is_detached()
                .then(|| self.bundle(assignment.task).join(shim::PID_FILE)),
            terminal_dir: container.tty.then(|| self.bundle(assignment.task)),
            is_attached: assignment.spec.attach().is_some(),
            ..shim::Options::default()
        }
    }

    /// Starts an attempt, in a container if the task has an image.
    pub(super) async fn start_task(
        self,
        assignment: Arc<Assignment>,
        attempt: u32,
        secrets: Vec<SecretFile>,
    ) -> Result<ProcessHandle, ExecutorError> {
        let _volumes = self.lock_volumes(&assignment).await;
        match assignment.spec.image.clone() {
            None => self.process.start(assignment, attempt, secrets).await,
            Some(image) => {
                self.start_container(assignment, attempt, secrets, &image)
                    .await
            }
        }
    }

    /// Starts an attempt and waits until its container runs, or has failed to start.
    async fn start_container(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        secrets: Vec<SecretFile>,
        image: &str,
    ) -> Result<ProcessHandle, ExecutorError> {
        let key = Key::new(assignment.task, attempt);
        self.check_volume_space(&assignment)?;
        let _no_eviction = self.bundle_locks.of(key.task).lock_owned().await;
        self.prepare_container(&assignment, image).await?;
        self.limit_storage(key.task, assignment.spec.container.storage_bytes)
            .await?;
        let attachment = self.attach(&assignment, key).await?;
        let started = self.launch(assignment, key, secrets, attachment).await;
        match (&started, self.process.networking.own()) {
            (Ok(_), Some(network)) => network.started(key.task).await,
            _ => self.detach(key).await,
        }
        if started.is_err() {
            self.process.execs.remove((key.task, RUN_SESSION));
        }
        started
    }

    async fn launch(
        &self,
        assignment: Arc<Assignment>,
        key: Key,
        mut secrets: Vec<SecretFile>,
        attachment: Option<Attachment>,
    ) -> Result<ProcessHandle, ExecutorError> {
        let owner = self
            .write_config(Arc::clone(&assignment), key, attachment)
            .await?;
        let (mut command, bundle) = (self.run(&assignment, key), self.bundle(key.task));
        self.add_network_volumes(&mut command, &bundle, &assignment.spec, &mut secrets)?;
        let may_hang = !assignment.spec.container.network_volumes.is_empty();
        let secrets = self.unpack_archives(&assignment, secrets, owner).await?;
        let (dir, task) = (self.dir.clone(), Arc::clone(&assignment));
        let command = on_io_thread(&self.io_thread, move || {
            command.argv = super::subpaths::mounted(&dir, &bundle, &task, owner, command.argv)?;
            if overlay::is_overlay(&bundle) {
                command.argv = overlay::mounted(&bundle, command.argv);
            }
            Ok(command)
        });
        let mut command = command.await?;
        let mut options = self.shim_options(&assignment);
        if self.is_detached() && command.kill_with == KillTrigger::None {
            // The command would get a keeper for this file, which costs as much as the shim.
            options.exit_file = command.exit_file.take();
        }
        let streams = run_streams(&assignment)?;
        options.resize_pipe = streams.as_ref().and_then(Streams::resize_pipe);
        self.add_shim(&mut command, &options);

        self.process.put_secrets(key.task, secrets, owner).await?;
        if self.runtime.is_root() && owner.is_none() && !assignment.spec.secrets.is_empty() {
            let dir = self.process.secrets_dir(key.task);
            let change = move || super::mounts::set_secret_owners(&assignment.spec, &dir);
            if let Err(error) = on_io_thread(&self.io_thread, change).await {
                self.process.clear_secrets(key.task).await;
                return Err(error);
            }
        }
        if let Some(streams) = streams {
            self.process.attach_run(key.task, streams, &mut command);
        }
        let started = self.processes.start(command).await;
        let process = match started {
            Ok(process) => process,
            Err(error) => {
                self.process.clear_secrets(key.task).await;
                let program = self.runtime.program.display();
                return Err(temporary_error(format!(
                    "cannot run the container runtime {program}: {error}; is it still installed on this worker?"
                )));
            }
        };
        let starting = self.wait_until_started(key, process);
        let started = if may_hang {
            self.clock
                .timeout(network_volumes::START_TIMEOUT, starting)
                .await
                .ok()
        } else {
            Some(starting.await)
        };
        let Some(started) = started else {
            self.clear(key).await;
            self.processes.wait(process).await;
            return Err(network_volumes::timed_out());
        };
        match started {
            Ok(()) => Ok(handle(key, process)),
            Err(ended) => Err(self.failed(key, ended).await),
        }
    }

    /// Returns the secrets that are no parts of archives.
    async fn unpack_archives(
        &self,
        assignment: &Arc<Assignment>,
        mut secrets: Vec<SecretFile>,
        owner: Option<(u32, u32)>,
    ) -> Result<Vec<SecretFile>, ExecutorError> {
        if !assignment.spec.container.archives.is_empty() {
            let parts = secrets.split_off(assignment.spec.secrets.len());
            let (volumes, bundle) = (self.dir.join("volumes"), self.bundle(assignment.task));
            let assignment = Arc::clone(assignment);
            let unpack =
                move || super::import::unpack_all(&assignment, &parts, &volumes, &bundle, owner);
            on_io_thread(&self.io_thread, unpack).await?;
        }
        Ok(secrets)
    }

    /// Waits until the container runs. If the runtime ends before that, returns its result.
    async fn wait_until_started(&self, key: Key, process: ProcessId) -> Result<(), ExitInfo> {
        let (mut pause, longest) = START_POLL_BACKOFF;
        loop {
            let look = self.clock.timeout(pause, self.processes.wait(process));
            let ended = look.await.ok();
            let pid = self.bundle(key.task).join("pid");
            // Check the runtime first, then the file: a runtime that has ended may have written the
            // file before.
            let is_there = self.io_thread.run(move || pid.exists()).await != Ok(false);
            match ended {
                Some(ended) if is_there => {
                    lock(&self.early).insert(process, ended);
                    return Ok(());
                }
                Some(ended) => return Err(ended),
                None if is_there => return Ok(()),
                None => pause = (pause + pause / 8).min(longest),
            }
        }
    }

    /// Cleans up after a container that did not start, and returns the reason.
    async fn failed(&self, key: Key, ended: ExitInfo) -> ExecutorError {
        self.clear(key).await;
        let log = self.bundle(key.task).join("runtime.log");
        let read = self
            .io_thread
            .run(move || fs::read_to_string(log).ok())
            .await;
        let text = read.ok().flatten().unwrap_or_default();
        let output = text.trim().lines().last().unwrap_or_default();
        let output: String = output.chars().take(OUTPUT_BYTES_MAX).collect();
        if ended.code == Some(network_volumes::FAILED) {
            return temporary_error(output);
        }
        let program = self.runtime.program.display();
        let code = ended
            .code
            .map_or("without an exit code".to_owned(), |code| {
                format!("with code {code}")
            });
        let lower = output.to_lowercase();
        let hopeless = ["not found", "no such file", "permission denied"];
        ExecutorError {
            is_permanent: hopeless.iter().any(|word| lower.contains(word)),
            message: format!(
                "{program} exited {code} before the container started: {output}{}",
                advice(&lower)
            ),
        }
    }
}

/// The pipes of a one-off run that a client is attached to.
fn run_streams(assignment: &Assignment) -> Result<Option<Streams>, ExecutorError> {
    let attach = assignment.spec.attach();
    let streams = attach.map(|attach| Streams::new(attach.stdin, attach.terminal.is_some()));
    streams
        .transpose()
        .map_err(|error| temporary_error(error.message))
}

/// A hint for an error message of the runtime, in lower case. Empty if the message explains itself.
pub(super) fn advice(output: &str) -> &'static str {
    if output.contains("cgroups in hybrid mode") {
        " (this machine uses cgroups v1 and v2 together, which crun does not support: boot it with only one of them, \
         or use runc: uninstall crun, or name runc with `worker start --runtime`)"
    } else {
        ""
    }
}
