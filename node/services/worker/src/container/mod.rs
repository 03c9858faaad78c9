//! Runs tasks as containers, with an installed OCI runtime (`crun`, `runc`). Tasks without an image
//! run as processes.
//!
//! Each attempt has a [`shim`], which starts the runtime. The shim and the container's own
//! processes carry the attempt's marker. So containers are awaited and found again in the same way
//! as the processes of [`crate::process`], which also provides directories, logs and volumes. Other
//! operations are commands of the runtime, with the container's name, which is derived from worker,
//! task and attempt: `kill` sends a signal, `exec` runs a health check, `delete --force` cleans up.
//!
//! ```text
//! images/                `store`: the image cache
//! containers/            state directory of the runtime
//! tasks/ID/bundle/       rootfs, the task's view of the image; config.json of the newest attempt
//! ```
//!
//! A container with a lease ends with its worker: the watchdog tells the runtime to kill the
//! container before it kills the shim.
//!
//! Map: the crate `oci`, manifests and configurations; `tree`, path lookup that stays inside a
//! directory; `layers`, archives to directories; `stack`, their merged view; `store`, the cache,
//! with `pull`, `serve`, `download`, `tar_split`, `collector`, `disk_pressure` and
//! `files`; `locks`, limits on parallel pulls; `bundle`, the runtime's configuration (pure); `key`,
//! names of containers; `start` and `health`, starts and health checks of containers; `exec`,
//! programs of operators, with [`helper`]; `overlay`, root file systems without a copy; `mounts`;
//! `seccomp`, the filter for system calls; `network`, their namespaces and name files; `host`, what
//! they get from the machine; [`shim`], their standard streams; `import`; `subpaths`; `copy`;
//! `upload`, images without a registry; `eviction`; `network_volumes`; `signals`.
//!
//! Caveats:
//! - Files that a container writes outlive the attempt, but not the task.
//! - The first process of a container is process 1 and receives only signals that it handles: a
//!   program that does not handle TERM is killed after its grace period, unless it has `init`.
//! - Exit codes are those of the runtime: 128 + N means signal N.
//! - A worker that is not root gives a container a single user; images that switch users do not run
//!   there.
//! - `crun` refuses hosts that use cgroups v1 and v2 together with controllers in v2; `runc` does
//!   not.
#![expect(
    clippy::disallowed_methods,
    reason = "task directories; runs on an I/O thread, and on a simulated disk in the simulator"
)]

#[cfg(test)]
mod archive_tests;
mod bundle;
mod collector;
mod copy;
mod disk_pressure;
mod disk_rescue;
mod disk_usage;
mod download;
mod eviction;
mod exec;
mod file_capabilities;
mod files;
mod health;
pub mod helper;
mod host;
mod import;
pub(crate) mod key;
mod layers;
mod locks;
mod mounts;
mod network;
mod network_volumes;
mod overlay;
mod pull;
mod seccomp;
mod serve;
pub mod shim;
mod signals;
mod stack;
mod start;
mod store;
mod subpaths;
mod tar_split;
#[cfg(test)]
mod tests;
pub(crate) mod tree;
mod upload;
mod zstd;

use crate::core::types::RunningAttempt;
use crate::executor::{CheckFuture, Executor, InputFuture};
use crate::files::logs::{LogPage, LogQuery};
use crate::files::secret_files::SecretFile;
use crate::files::volumes;
use crate::image_cache::{ImagePriority, ImageUse};
use crate::image_peers::{BlobPart, ImagePeers};
use crate::network::{Attachment, Networking};
use crate::process::{PATH, ProcessExecutor, on_io_thread, permanent_error, temporary_error};
use crate::task::types::{ExecutorError, ProcessHandle, Signal};
use api_types::exec::{ExecInput, ExecOutput, ExecRequest, RUN_SESSION};
use api_types::images::{NodeImages, Pruned};
use api_types::logs::KeptLog;
use base::error::Error;
use base::sync::lock;
use base::types::TaskId;
use bundle::Bundle;
use files::disk_error;
pub(crate) use files::make_private;
use key::{Key, handle, parse_handle};
pub use layers::unpack_layer;
use locks::{ImageLocks, Preparing};
use oci::image;
use rt::net::BoxFuture;
use rt::process::ContainerRuntime;
use rt::processes::{Command, ExitInfo, Freezing, ProcessId, Usage};
use rt::{Clock, Env, Images, Instant, IoThread, Processes, TaskGroup};
use service::spec::{Health, HealthCheck};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::{RECORD_FILE, Store, TaskImage};
use worker_protocol::assignment::Assignment;
pub use worker_protocol::config::IMAGE_BYTES_MAX;
use worker_protocol::image_source::BlobRequest;
use worker_protocol::image_upload::{UploadRequest, UploadStatus};
use worker_protocol::report::Exit;

/// The exit code of a container after SIGKILL.
const KILLED: i32 = 128 + 9;
/// Timeout of all runtime commands except running a container.
const RUNTIME_TIME: Duration = Duration::from_secs(20);

/// What a worker needs to run containers.
#[derive(Clone)]
pub struct ContainerConfig {
    pub runtime: ContainerRuntime,
    /// Image registries.
    pub images: Images,
    /// Platform of this machine, such as `linux/amd64`.
    pub platform: String,
    /// Maximum unpacked size of an image, bytes.
    pub image_bytes_max: u64,
}

/// Runs tasks with an image as containers, and others as processes.
#[derive(Clone)]
pub struct ContainerExecutor {
    /// Runs tasks without an image, and provides the directories.
    process: ProcessExecutor,
    processes: Processes,
    /// For timeouts.
    clock: Clock,
    /// For the files of bundles.
    io_thread: IoThread,
    runtime: ContainerRuntime,
    /// The image cache.
    store: Store,
    uploads: upload::Jobs,
    disk_watch: Arc<Mutex<disk_pressure::DiskWatch>>,
    disk_usage: Arc<Mutex<disk_usage::Published>>,
    /// Whether overlay mounts work here. Tried with the first container.
    has_overlays: Arc<tokio::sync::OnceCell<bool>>,
    /// Tasks whose images are being prepared.
    preparing: Preparing,
    /// Runs the commands that deliver signals.
    tasks: TaskGroup,
    /// Results of runtimes that ended before `wait` was called: a container may be short.
    early: Arc<Mutex<BTreeMap<ProcessId, ExitInfo>>>,
    /// Attempts that were killed for their files, until they have ended.
    evicted: Arc<Mutex<BTreeMap<Key, eviction::Eviction>>>,
    bundle_locks: eviction::BundleLocks,
    /// The worker's directory.
    dir: PathBuf,
    /// See [`ContainerExecutor::with_shim`].
    shim: Option<String>,
}

impl ContainerExecutor {
    /// Containers get their directories, secrets and network from `process`, and end as its tasks
    /// do.
    pub fn new(env: &Env, process: ProcessExecutor, config: ContainerConfig) -> Self {
        let store = Store {
            io_thread: env.io_threads.open("images"),
            io_threads: env.io_threads.clone(),
            clock: env.clock.clone(),
            images: config.images,
            dir: process.dir.join("images"),
            platform: config.platform,
            is_root: config.runtime.is_root(),
            bytes_max: config.image_bytes_max,
            locks: ImageLocks::default(),
            secret: None,
            collector: collector::Collector::new(process.dir.clone(), env.clock.clone()),
            pins: Default::default(),
            need: ImagePriority::Current,
            stack: String::new(),
            peers: Arc::default(),
            lacks_room: Arc::default(),
            holder: None,
            cursors: Arc::default(),
        };
        ContainerExecutor {
            dir: process.dir.clone(),
            process,
            processes: env.processes.clone(),
            clock: env.clock.clone(),
            io_thread: env.io_threads.open("containers"),
            runtime: config.runtime,
            store,
            uploads: Arc::default(),
            disk_watch: Arc::default(),
            disk_usage: Arc::default(),
            has_overlays: Arc::default(),
            preparing: Preparing::default(),
            tasks: env.tasks(),
            early: Arc::default(),
            evicted: Arc::default(),
            bundle_locks: Default::default(),
            shim: None,
        }
    }

    /// State directory of the runtime.
    fn state_dir(&self) -> PathBuf {
        self.dir.join("containers")
    }

    fn bundle(&self, task: TaskId) -> PathBuf {
        self.process.task_dir(task).join("bundle")
    }

    /// Common prefix of the names of this worker's containers. Unique among the workers of a
    /// machine.
    fn id_prefix(&self) -> String {
        let own = xxhash_rust::xxh3::xxh3_64(self.dir.as_os_str().as_encoded_bytes());
        format!("sw-{own:016x}-")
    }

    /// Name of a container in the runtime.
    fn id(&self, key: Key) -> String {
        format!("{}{key}", self.id_prefix())
    }

    /// Common prefix of the markers of this worker's containers. The markers of its other processes
    /// have a `#` there.
    fn mark_prefix(&self) -> String {
        format!("{}%", self.dir.display())
    }

    /// The marker of an attempt.
    fn mark(&self, key: Key) -> String {
        format!("{}{key}", self.mark_prefix())
    }

    /// Common prefix of the markers of an attempt's health checks.
    fn check_mark(&self, key: Key) -> String {
        format!("{}check.{key}", self.mark_prefix())
    }

    /// The command line of the runtime with these arguments.
    fn runtime_command(&self, arguments: &[&str]) -> Vec<String> {
        let mut argv = vec![
            self.runtime.program.display().to_string(),
            "--root".to_owned(),
            self.state_dir().display().to_string(),
        ];
        // Without root, crun could not create cgroups. The container stays in those that the
        // worker has created for it, if any.
        if self.runtime.is_crun() && !self.runtime.is_root() {
            argv.push("--cgroup-manager=disabled".to_owned());
        }
        argv.extend(arguments.iter().map(|&argument| argument.to_owned()));
        argv
    }

    /// A command outside of containers.
    fn plain(&self, argv: Vec<String>) -> Command {
        Command {
            argv,
            env: BTreeMap::from([("PATH".to_owned(), PATH.to_owned())]),
            ..Command::default()
        }
    }

    /// Runs a command of the runtime to its end; true if it succeeded.
    async fn run_runtime(&self, arguments: &[&str]) -> bool {
        self.run_plain(self.runtime_command(arguments)).await
    }

    /// Runs a command outside of containers to its end; true if it succeeded.
    async fn run_plain(&self, argv: Vec<String>) -> bool {
        let process = match self.processes.start(self.plain(argv.clone())).await {
            Ok(process) => process,
            Err(error) => {
                tracing::warn!(program = argv[0], %error, "cannot run a container helper command");
                return false;
            }
        };
        let ended = self
            .clock
            .timeout(RUNTIME_TIME, self.processes.wait(process));
        match ended.await {
            Ok(ended) => ended.code == Some(0),
            Err(_) => {
                tracing::warn!(?argv, "a command for containers timed out");
                self.process.kill(process);
                let processes = self.processes.clone();
                // Await the process, or it would stay a zombie as long as the worker runs.
                self.tasks.spawn(async move {
                    processes.wait(process).await;
                });
                false
            }
        }
    }

    /// Writes the runtime's configuration for an attempt. Returns the user of the container if its
    /// files must have another owner than this process.
    async fn write_config(
        &self,
        assignment: Arc<Assignment>,
        key: Key,
        attachment: Option<Attachment>,
    ) -> Result<Option<(u32, u32)>, ExecutorError> {
        let this = self.clone();
        on_io_thread(&self.io_thread, move || {
            let dir = this.bundle(key.task);
            for old in ["pid", "runtime.log"] {
                // Ignored: if a file cannot be removed, the runtime reports it.
                drop(fs::remove_file(dir.join(old)));
            }
            mounts::prepare_binds(&this.dir, &assignment)?;
            let (id, mark) = (this.id(key), this.mark(key));
            let (mut config, user) = this.with_bundle(&assignment, &id, &mark, |bundle| {
                let user = (bundle.user.uid, bundle.user.gid);
                Ok((bundle.config()?, user))
            })?;
            network::configure(&dir, &assignment, attachment, &mut config)?;
            host::configure(&assignment.spec, this.runtime.is_root(), &mut config)?;
            write(&dir.join("config.json"), &config)?;
            let owner = Some(user).filter(|user| this.runtime.is_root() && *user != (0, 0));
            if let Some((uid, gid)) = owner {
                volumes::set_owner(&this.dir, &assignment, uid, gid)?;
            }
            Ok(owner)
        })
        .await
    }

    /// Builds a part of the runtime's configuration; call it on the I/O thread.
    fn with_bundle<T>(
        &self,
        assignment: &Assignment,
        id: &str,
        mark: &str,
        build: impl FnOnce(Bundle<'_>) -> Result<T, ExecutorError>,
    ) -> Result<T, ExecutorError> {
        let dir = self.bundle(assignment.task);
        // Read nothing from the root file system: a running container may have put anything there.
        let TaskImage { config, user, .. } = store::read_record(&dir.join(RECORD_FILE))?;
        let shared = network::files(&dir, assignment);
        build(Bundle {
            assignment,
            image_config: &config,
            user,
            volumes: &self.dir.join("volumes"),
            secrets: &self.process.secrets_dir(assignment.task),
            shared,
            runtime: &self.runtime,
            privileged: assignment
                .spec
                .container
                .privileged
                .then(host::capabilities),
            id,
            mark,
        })
    }

    /// Kills what is left of an attempt and deletes it in the runtime.
    async fn clear(&self, key: Key) {
        let (id, note) = (self.id(key), self.state_dir().join(self.id(key)));
        if self.io_thread.run(move || note.exists()).await != Ok(false) {
            self.run_runtime(&["delete", "--force", &id]).await;
        }
        self.process.kill_marked(&self.mark(key)).await;
        self.detach(key).await;
        self.process.clear_secrets(key.task).await;
    }

    /// All running containers of this worker.
    async fn running_containers(&self) -> Result<Vec<RunningAttempt>, String> {
        let prefix = self.mark_prefix();
        // The oldest process with a marker is the ancestor of all others.
        let found = self.process.marked_attempts(&prefix, handle).await;
        found.map_err(|error| format!("cannot list running containers: {error}"))
    }

    /// Deletes all attempts of a task in the runtime. After a power loss its state directory still
    /// lists them.
    async fn forget_containers(&self, task: TaskId) {
        let (records_dir, prefix) = (self.state_dir(), self.id_prefix());
        let attempts = self
            .io_thread
            .run(move || attempts_in(&records_dir, &prefix))
            .await;
        let all = attempts.unwrap_or_default();
        for key in all.into_iter().filter(|key| key.task == task) {
            self.clear(key).await;
        }
    }
}

/// The attempts in a runtime's state directory.
fn attempts_in(records_dir: &Path, prefix: &str) -> Vec<Key> {
    let listed = fs::read_dir(records_dir).into_iter().flatten().flatten();
    let names = listed.filter_map(|entry| entry.file_name().into_string().ok());
    let mut all: Vec<Key> = names
        .filter_map(|name| Key::parse(name.strip_prefix(prefix)?))
        .collect();
    all.sort_unstable();
    all
}

fn write(file: &Path, value: &serde_json::Value) -> Result<(), ExecutorError> {
    fs::write(file, value.to_string()).map_err(|error| disk_error("write", file, &error))
}

impl Executor for ContainerExecutor {
    fn prepare(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let this = self.clone();
        match assignment.spec.image.clone() {
            None => self.process.prepare(assignment),
            Some(image) => {
                Box::pin(async move { this.prepare_container(&assignment, &image).await })
            }
        }
    }

    fn is_udp_port_taken(&self, port: u16) -> bool {
        self.process.is_udp_port_taken(port)
    }

    fn networking(&self) -> Networking {
        self.process.networking()
    }

    fn image_health(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<Option<Health>, ExecutorError>> {
        Box::pin(self.clone().health_of_image(assignment))
    }

    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<ProcessHandle, ExecutorError>> {
        let this = self.for_task(&assignment);
        Box::pin(this.start_task(assignment, attempt, secrets))
    }

    fn prepare_with_credentials(
        &self,
        assignment: Arc<Assignment>,
        credentials: secrets::Plaintext,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let mut this = self.clone();
        Box::pin(async move {
            let name = assignment.spec.container.registry_secret.clone();
            this.store
                .use_credentials(name.unwrap_or_default(), &credentials)?;
            this.prepare(assignment).await
        })
    }

    fn pull(
        &self,
        image: String,
        credentials: Option<(String, secrets::Plaintext)>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        Box::pin(pull::pull(self.store.clone(), image, credentials))
    }

    fn has_host_path(&self, path: &str) -> Option<bool> {
        Some(std::path::Path::new(path).exists())
    }

    fn check_mounts(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            this.process.make_volumes(&assignment).await?;
            let dir = this.dir.clone();
            let check = move || mounts::prepare_binds(&dir, &assignment);
            on_io_thread(&this.io_thread, check).await
        })
    }

    fn check_network_volumes(
        &self,
        assignment: Arc<Assignment>,
        secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        // It must clean up even if the caller gives up.
        let (sender, result) = tokio::sync::oneshot::channel();
        let check = self.clone().try_network_volumes(assignment, secrets);
        self.tasks
            .spawn(async move { drop(sender.send(check.await)) });
        Box::pin(async {
            result
                .await
                .unwrap_or_else(|_| Err(temporary_error("the worker is stopping")))
        })
    }

    fn retain_images(&self, images: Vec<ImageUse>) {
        self.store.collector.retain(images);
    }

    fn image_evictions(&self) -> Arc<tokio::sync::Notify> {
        Arc::clone(&self.store.collector.evictions)
    }

    fn use_image_peers(&self, peers: ImagePeers) {
        *lock(&self.store.peers) = Some(peers);
    }

    fn read_blob(&self, request: BlobRequest) -> BoxFuture<'static, Result<BlobPart, Error>> {
        Box::pin(serve::read_blob(self.store.clone(), request))
    }

    fn upload(
        &self,
        request: UploadRequest,
        bytes: bytes::Bytes,
    ) -> BoxFuture<'static, Result<UploadStatus, Error>> {
        Box::pin(self.clone().receive(request, bytes))
    }

    fn images(&self) -> BoxFuture<'static, Result<NodeImages, Error>> {
        Box::pin(self.clone().list_images())
    }

    fn prune_images(&self) -> BoxFuture<'static, Result<Pruned, Error>> {
        Box::pin(self.clone().prune())
    }

    fn lease(&self, until: Instant) {
        self.process.lease(until);
    }

    fn wait(&self, task: TaskId, attempt: u32, handle: ProcessHandle) -> BoxFuture<'static, Exit> {
        let this = self.clone();
        let Some((key, process)) = parse_handle(&handle) else {
            return self.process.wait(task, attempt, handle);
        };
        Box::pin(async move {
            let early = lock(&this.early).remove(&process);
            let ended = match early {
                Some(ended) => ended,
                None => {
                    this.before_unmount(task, this.processes.wait(process))
                        .await
                }
            };
            let id = this.id(key);
            let oom = this.shim.is_some()
                && this
                    .io_thread
                    .run(move || host::was_out_of_memory(&id))
                    .await
                    == Ok(true);
            this.clear(key).await;
            this.process.execs.finish((task, RUN_SESSION), ended);
            this.process.end_execs(task).await;
            let bundle = this.bundle(task);
            let release = move || overlay::release_layers(&bundle);
            this.io_thread.run(release).await.unwrap_or(());
            let exit = this.process.exit(task, this.mark(key), ended).await;
            let evicted = this.end_eviction(key).await && !exit.is_success();
            let oom = exit.oom || oom && exit.code == Some(KILLED);
            Exit {
                oom,
                evicted,
                ..exit
            }
        })
    }

    fn recorded_exit(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, Option<Exit>> {
        let (this, mark) = (self.process.clone(), self.mark(Key { task, attempt }));
        Box::pin(async move {
            match this.exit(task, mark, ExitInfo::default()).await {
                Exit::UNKNOWN => this.recorded_exit(task, attempt).await,
                exit => Some(exit),
            }
        })
    }

    fn signal(&self, handle: &ProcessHandle, signal: Signal) {
        let Some((key, process)) = parse_handle(handle) else {
            return self.process.signal(handle, signal);
        };
        let this = self.clone();
        self.tasks
            .spawn(async move { this.signal_container(key, process, signal).await });
    }

    fn check(&self, assignment: Arc<Assignment>, attempt: u32) -> CheckFuture {
        let (this, spec) = (self.clone(), &assignment.spec);
        let inside = spec.health.as_ref().filter(|_| spec.image.is_some());
        let Some((HealthCheck::Exec { command }, timeout_ms)) =
            inside.map(|health| (&health.check, health.timeout_ms))
        else {
            // The other checks run outside, and connect to the address of the container.
            return self.process.check(assignment, attempt);
        };
        let (argv, span) = (command.clone(), Duration::from_millis(timeout_ms));
        let key = Key::new(assignment.task, attempt);
        Box::pin(async move { this.exec(assignment, key, &argv, span).await })
    }

    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>> {
        let this = self.clone();
        Box::pin(async move {
            this.process.thaw_all(this.process.mark_prefix()).await;
            this.process.thaw_all(this.mark_prefix()).await;
            let mut found = this.process.running_processes().await?;
            found.extend(this.running_containers().await?);
            let running = found.iter().map(|attempt| attempt.task).collect();
            this.process.clear_other_secrets(running).await;
            Ok(found)
        })
    }

    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            this.process.end_orphan(task, attempt).await;
            this.clear(Key { task, attempt }).await;
        })
    }

    fn freeze(&self, tasks: &[TaskId], limit: Duration) -> Freezing {
        let markers = crate::process::all_task_marks(&self.dir, tasks);
        self.processes.freeze(markers, limit)
    }

    fn tasks_with_data(&self) -> BoxFuture<'static, Vec<TaskId>> {
        self.process.tasks_with_data()
    }

    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            this.preparing.cancel(task);
            this.forget_containers(task).await;
            this.process.remove_data(task).await;
        })
    }

    fn full_disk(&self) -> BoxFuture<'static, Option<String>> {
        Box::pin(self.clone().disk_problem())
    }

    fn watch_disk(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.clone().watch_disk_usage())
    }

    fn disk_account(&self) -> Option<api_types::usage::DiskAccount> {
        self.last_disk_account()
    }

    fn free_space(&self) -> BoxFuture<'static, bool> {
        self.process.free_space()
    }

    fn tidy(&self) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            this.process.tidy().await;
            this.collect_images().await;
            this.evict().await;
        })
    }

    fn start_exec(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        request: ExecRequest,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        match assignment.spec.image {
            None => self.process.start_exec(assignment, attempt, request),
            Some(_) => Box::pin(self.clone().launch_exec(assignment, attempt, request)),
        }
    }

    fn start_helper(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        request: helper::Request,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        match assignment.spec.image {
            None => self.process.start_helper(assignment, attempt, request),
            Some(_) => Box::pin(self.clone().launch_helper(assignment, attempt, request)),
        }
    }

    fn kept_logs(&self) -> BoxFuture<'static, Vec<KeptLog>> {
        self.process.kept_logs()
    }

    fn exec_input(&self, task: TaskId, exec: u64, part: ExecInput) -> InputFuture {
        self.process.exec_input(task, exec, part)
    }

    fn exec_output(
        &self,
        task: TaskId,
        exec: u64,
        offsets: [u64; 2],
    ) -> BoxFuture<'static, Result<ExecOutput, Error>> {
        self.process.exec_output(task, exec, offsets)
    }

    fn usage(
        &self,
        handles: Vec<ProcessHandle>,
    ) -> BoxFuture<'static, std::io::Result<Vec<Option<Usage>>>> {
        let roots = handles.iter().map(|handle| match parse_handle(handle) {
            Some((_, runtime)) => Some(runtime),
            None => handle.0.parse().ok(),
        });
        Box::pin(self.process.clone().measure(roots.collect()))
    }

    fn logs(
        &self,
        task: TaskId,
        query: LogQuery,
    ) -> BoxFuture<'static, Result<LogPage, ExecutorError>> {
        self.process.logs(task, query)
    }
}
