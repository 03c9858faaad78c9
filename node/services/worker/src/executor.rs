//! The interface between a worker and the runtime of its tasks: processes, containers, or the
//! simulator.
//!
//! An executor makes no decisions: the worker tells it which attempt to start and which handle to
//! signal. It stores nothing that the worker needs after a restart; running tasks are found by the
//! marker on their processes.

use crate::container::helper;
use crate::core::types::RunningAttempt;
use crate::files::logs::{LogPage, LogQuery};
use crate::files::secret_files::SecretFile;
use crate::image_cache::ImageUse;
use crate::image_peers::{BlobPart, ImagePeers};
use crate::network::Networking;
use crate::process::permanent_error;
use crate::task::types::{ExecutorError, ProcessHandle, Signal};
use api_types::exec::{ExecInput, ExecInputWritten, ExecOutput, ExecRequest};
use api_types::images::{NodeImages, Pruned};
use api_types::logs::KeptLog;
use base::error::{Code, Error};
use base::types::TaskId;
use rt::Instant;
use rt::net::BoxFuture;
use rt::processes::{Freezing, Usage};
use secrets::Plaintext;
use service::spec::Health;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;
use worker_protocol::image_source::BlobRequest;
use worker_protocol::image_upload::{UploadRequest, UploadStatus};
use worker_protocol::report::Exit;

/// The error says why the check has failed, in one line. It is empty if that is not known.
pub type CheckFuture = BoxFuture<'static, Result<(), String>>;
pub type InputFuture = BoxFuture<'static, Result<ExecInputWritten, Error>>;

pub trait Executor: Send + Sync {
    /// Fetches what a task needs, so that it can start without delay. Idempotent.
    fn prepare(&self, assignment: Arc<Assignment>)
    -> BoxFuture<'static, Result<(), ExecutorError>>;

    /// As [`Executor::prepare`], with the value of the service's registry secret.
    fn prepare_with_credentials(
        &self,
        assignment: Arc<Assignment>,
        _credentials: Plaintext,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        self.prepare(assignment)
    }

    /// Gets an image into the cache, or marks it as used. `credentials` are the name and the value
    /// of the secret for its registry.
    fn pull(
        &self,
        _image: String,
        _credentials: Option<(String, Plaintext)>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        Box::pin(async { Err(permanent_error("this worker has no container runtime")) })
    }

    /// Whether the machine has this file, directory or device. None: unknown. It may block.
    fn has_host_path(&self, _path: &str) -> Option<bool> {
        None
    }

    /// Checks the volumes and paths that a future task will mount. Another task may still be
    /// using them, so this must not write to their files.
    fn check_mounts(
        &self,
        _assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        Box::pin(async { Ok(()) })
    }

    /// Tries the network volumes of a future task, so that a wrong address stops no old one.
    fn check_network_volumes(
        &self,
        _assignment: Arc<Assignment>,
        _secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        Box::pin(async { Ok(()) })
    }

    /// Replaces the set of images to keep. No image is collected before the first call.
    fn retain_images(&self, _images: Vec<ImageUse>) {}

    /// Is notified when a pull may have displaced standby images. It has one listener.
    fn image_evictions(&self) -> Arc<tokio::sync::Notify> {
        Arc::default()
    }

    /// Lets pulls fall back to other workers. Called once, before the first pull.
    fn use_image_peers(&self, _peers: ImagePeers) {}

    /// Reads a part of a stored image for another worker, whose ticket the caller has checked.
    fn read_blob(&self, _request: BlobRequest) -> BoxFuture<'static, Result<BlobPart, Error>> {
        Box::pin(async { Err(Error::new(Code::NotFound, "this worker stores no images")) })
    }

    /// Takes a step of an image's upload.
    fn upload(
        &self,
        _request: UploadRequest,
        _bytes: bytes::Bytes,
    ) -> BoxFuture<'static, Result<UploadStatus, Error>> {
        Box::pin(async { Err(Error::new(Code::Conflict, "this worker stores no images")) })
    }

    /// The stored images. The caller adds the name of the node.
    fn images(&self) -> BoxFuture<'static, Result<NodeImages, Error>> {
        Box::pin(async { Ok(NodeImages::default()) })
    }

    /// Deletes the images that are neither retained nor in use.
    fn prune_images(&self) -> BoxFuture<'static, Result<Pruned, Error>> {
        Box::pin(async { Ok(Pruned::default()) })
    }

    /// Whether a program of the machine has this UDP port. Simulated machines have no UDP.
    fn is_udp_port_taken(&self, _port: u16) -> bool {
        false
    }

    /// How its containers are connected.
    fn networking(&self) -> Networking {
        Networking::default()
    }

    /// The health check that a prepared task gets from its image.
    fn image_health(
        &self,
        _assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<Option<Health>, ExecutorError>> {
        Box::pin(async { Ok(None) })
    }

    /// Starts an attempt. Returns as soon as the process exists; after an error there is no
    /// process.
    ///
    /// Processes of a task with a lease die with the worker's process and when the lease ends
    /// ([`Executor::lease`]); after the end of the lease none is started.
    ///
    /// `secrets` are plaintext: write them to memory only, and remove them before `wait` or
    /// `end_orphan` returns.
    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<ProcessHandle, ExecutorError>>;

    /// Sets the end of the lease, on the worker's clock. Processes of tasks that need it are
    /// killed then, even if the worker hangs. A later call replaces the value. Before the first
    /// call there is no lease.
    fn lease(&self, until: Instant);

    /// Waits until the process of an attempt has ended and no process that it started is left.
    fn wait(&self, task: TaskId, attempt: u32, handle: ProcessHandle) -> BoxFuture<'static, Exit>;

    /// How an attempt has ended, if that was recorded. For one that has ended while no worker ran.
    fn recorded_exit(&self, _task: TaskId, _attempt: u32) -> BoxFuture<'static, Option<Exit>> {
        Box::pin(async { None })
    }

    /// Signals the process of an attempt and its children. If it has ended, does nothing.
    fn signal(&self, handle: &ProcessHandle, signal: Signal);

    /// Runs one health check, which must succeed within the timeout of the specification. The
    /// caller must await the result even if it no longer needs it: the check cleans up at its end.
    fn check(&self, assignment: Arc<Assignment>, attempt: u32) -> CheckFuture;

    /// Lists all running attempts of this worker, whoever started them. After an error nothing may
    /// be started: it might run already.
    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>>;

    /// Kills all processes of an attempt that the worker does not know, and waits until they have
    /// ended.
    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()>;

    /// Suspends all processes of these tasks and of their exec sessions, for at most `limit`.
    fn freeze(&self, _tasks: &[TaskId], _limit: Duration) -> Freezing {
        Box::pin(async { Err(std::io::ErrorKind::Unsupported.into()) })
    }

    /// Tasks that have data on the disk.
    fn tasks_with_data(&self) -> BoxFuture<'static, Vec<TaskId>> {
        Box::pin(async { Vec::new() })
    }

    /// Removes the data of a task that has ended.
    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()>;

    /// Rotates the logs of tasks. Called periodically.
    fn tidy(&self) -> BoxFuture<'static, ()>;

    /// Deletes task logs when the disk is full, because the worker's own file is more important.
    /// Returns true if space was freed.
    fn free_space(&self) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    /// Measures who uses the disk, and stops stacks that exceed their space. It runs as long as the
    /// worker.
    fn watch_disk(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// The last result of [`Executor::watch_disk`].
    fn disk_account(&self) -> Option<api_types::usage::DiskAccount> {
        None
    }

    /// Says so if a disk of its tasks is full.
    fn full_disk(&self) -> BoxFuture<'static, Option<String>> {
        Box::pin(async { None })
    }

    /// Starts an operator's program in a running attempt, and returns its id.
    fn start_exec(
        &self,
        _assignment: Arc<Assignment>,
        _attempt: u32,
        _request: ExecRequest,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        Box::pin(async {
            Err(Error::new(
                Code::Conflict,
                "this executor does not support `exec`",
            ))
        })
    }

    /// Starts a session that copies files or forwards a connection, and returns its id.
    fn start_helper(
        &self,
        _assignment: Arc<Assignment>,
        _attempt: u32,
        _request: helper::Request,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        let error = Error::new(Code::Conflict, "the task does not run in a container");
        let hint = "`cp` and `port-forward` need a service with an image";
        Box::pin(async move { Err(error.hint(hint)) })
    }

    /// Passes input to such a program.
    fn exec_input(&self, task: TaskId, exec: u64, _part: ExecInput) -> InputFuture {
        Box::pin(async move { Err(crate::process::exec::not_found(task, exec)) })
    }

    /// The output of such a program after these offsets of stdout and stderr.
    fn exec_output(
        &self,
        task: TaskId,
        exec: u64,
        _offsets: [u64; 2],
    ) -> BoxFuture<'static, Result<ExecOutput, Error>> {
        Box::pin(async move { Err(crate::process::exec::not_found(task, exec)) })
    }

    /// What each of these attempts uses, if it can be measured.
    fn usage(
        &self,
        handles: Vec<ProcessHandle>,
    ) -> BoxFuture<'static, std::io::Result<Vec<Option<Usage>>>> {
        Box::pin(async move { Ok(vec![None; handles.len()]) })
    }

    /// The logs that it keeps of deleted tasks.
    fn kept_logs(&self) -> BoxFuture<'static, Vec<KeptLog>> {
        Box::pin(async { Vec::new() })
    }

    /// Reads a part of a task's log. A permanent error means that this worker has no such log.
    fn logs(
        &self,
        task: TaskId,
        query: LogQuery,
    ) -> BoxFuture<'static, Result<LogPage, ExecutorError>> {
        let stream = query.stream.file_name();
        let message = format!("this executor keeps no {stream} of task {task}");
        Box::pin(async move { Err(permanent_error(message)) })
    }
}
