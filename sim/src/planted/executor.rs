//! Bugs in the execution of a worker's tasks: an executor that wraps the machine's own one and
//! forgets, repeats or misreports.
//!
//! The machine and the log of its processes are unchanged: they record the effects of the bug.

use base::types::TaskId;
use rt::Instant;
use rt::net::BoxFuture;
use rt::{Env, IoThread};
use secrets::Plaintext;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use worker::core::types::RunningAttempt;
use worker::executor::Executor;
use worker::files::secret_files::SecretFile;
use worker::task::types::{ExecutorError, ProcessHandle, Signal};
use worker_protocol::assignment::Assignment;
use worker_protocol::report::Exit;

pub type SharedExecutor = Arc<dyn Executor>;

/// One start in this many is executed twice.
const DOUBLE_START_ONE_IN: u64 = 4;

/// Longer than any run.
const ENDLESS: Duration = Duration::from_secs(1_000_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExecutorBug {
    /// A process that was told to stop counts as ended.
    EndsOnSignal,
    /// The end of a process that was not told to stop is not noticed.
    MissesEnds,
    /// Running processes are found with the number of another attempt.
    FindsOthers,
    /// The first process that the worker starts again is reported as ended at once.
    LosesFirstRestart,
    /// SIGTERM is sent instead of SIGKILL.
    AsksForKill,
    NeverSignals,
    /// Some starts are executed twice.
    StartsTwice,
    /// Watchdogs receive a lease without end.
    EndlessLease,
    /// Every health check succeeds.
    AlwaysWell,
    /// Every exit is a success.
    AlwaysDone,
    /// Secrets are written to the worker's disk.
    WritesSecrets,
    /// The secrets of a service are opened only once.
    OpensOnce,
}

/// Version and value, by service and name.
type SecretCache = BTreeMap<(String, String), (u64, Vec<u8>)>;

/// An executor with a bug.
pub(super) struct FaultyExecutor {
    inner: SharedExecutor,
    bug: ExecutorBug,
    /// Handles of processes that were told to stop.
    stopped: watch::Sender<BTreeSet<String>>,
    /// Number of starts.
    starts: AtomicU64,
    /// Whether a later attempt of any task has been awaited.
    has_restarted: AtomicBool,
    /// I/O thread for writes to the worker's disk.
    io_thread: IoThread,
    /// The worker's directory.
    dir: PathBuf,
    /// The first version of each secret.
    first_secrets: Mutex<SecretCache>,
}

impl FaultyExecutor {
    /// Wraps `inner`.
    pub(super) fn new(inner: SharedExecutor, bug: ExecutorBug, name: &str, env: &Env) -> Self {
        FaultyExecutor {
            inner,
            bug,
            stopped: watch::Sender::default(),
            starts: AtomicU64::new(0),
            has_restarted: AtomicBool::new(false),
            io_thread: env.io_threads.open("planted"),
            dir: format!("/simdisk/{name}/worker").into(),
            first_secrets: Mutex::default(),
        }
    }

    /// Replaces secrets by the versions with which the service started first.
    fn replace_secrets(&self, service: &str, secrets: &mut [SecretFile]) {
        let mut opened = self
            .first_secrets
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for file in secrets {
            let key = (service.to_owned(), file.secret.clone());
            let first = || (file.version, file.value.to_vec());
            let (version, value) = opened.entry(key).or_insert_with(first).clone();
            (file.version, file.value) = (version, Plaintext::new(value));
        }
    }

    /// Writes secrets to the worker's disk.
    fn write(&self, secrets: &[SecretFile]) -> BoxFuture<'static, ()> {
        let dir = self.dir.clone();
        let files = copies(secrets);
        let ran = self.io_thread.run(move || write(&dir, &files));
        Box::pin(async move { ran.await.unwrap_or(()) })
    }

    /// Ends when `handle` has been told to stop.
    fn wait_for_stop(&self, handle: &ProcessHandle) -> impl Future<Output = ()> + use<> {
        let (mut stopped, name) = (self.stopped.subscribe(), handle.0.clone());
        async move {
            if stopped
                .wait_for(|stopped| stopped.contains(&name))
                .await
                .is_err()
            {
                std::future::pending::<()>().await; // The worker has ended, and no task waits.
            }
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the bug itself, on a simulated disk and a lane"
)]
fn write(dir: &Path, files: &[SecretFile]) {
    for file in files {
        // On a full disk the value is not written.
        std::fs::write(dir.join(&file.target), &*file.value).ok();
    }
}

fn copies(secrets: &[SecretFile]) -> Vec<SecretFile> {
    let copy = |file: &SecretFile| SecretFile {
        secret: file.secret.clone(),
        version: file.version,
        target: file.target.clone(),
        mode: file.mode,
        value: file.value.clone(),
    };
    secrets.iter().map(copy).collect()
}

impl Executor for FaultyExecutor {
    fn pull(
        &self,
        image: String,
        credentials: Option<(String, secrets::Plaintext)>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        self.inner.pull(image, credentials)
    }

    fn prepare(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        self.inner.prepare(assignment)
    }

    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        mut secrets: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<ProcessHandle, ExecutorError>> {
        if self.bug == ExecutorBug::OpensOnce {
            self.replace_secrets(&assignment.spec.name, &mut secrets);
        }
        let written = (self.bug == ExecutorBug::WritesSecrets).then(|| self.write(&secrets));
        let again = self.bug == ExecutorBug::StartsTwice
            && self.starts.fetch_add(1, Ordering::Relaxed) % DOUBLE_START_ONE_IN
                == DOUBLE_START_ONE_IN - 1;
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            if let Some(written) = written {
                written.await;
            }
            let again = again.then(|| copies(&secrets));
            let handle = inner
                .start(Arc::clone(&assignment), attempt, secrets)
                .await?;
            match again {
                Some(secrets) => inner.start(assignment, attempt, secrets).await,
                None => Ok(handle),
            }
        })
    }

    fn lease(&self, until: Instant) {
        self.inner.lease(match self.bug {
            ExecutorBug::EndlessLease => Instant(ENDLESS),
            _ => until,
        });
    }

    fn wait(&self, task: TaskId, attempt: u32, handle: ProcessHandle) -> BoxFuture<'static, Exit> {
        let is_first = attempt > 1 && !self.has_restarted.swap(true, Ordering::Relaxed);
        if is_first && self.bug == ExecutorBug::LosesFirstRestart {
            return Box::pin(async { Exit::UNKNOWN });
        }
        let stopped = self.wait_for_stop(&handle);
        let (ended, bug) = (self.inner.wait(task, attempt, handle), self.bug);
        const SUCCESS: Exit = Exit {
            code: Some(0),
            ..Exit::UNKNOWN
        };
        Box::pin(async move {
            match bug {
                ExecutorBug::EndsOnSignal => tokio::select! {
                    biased; // A real exit takes precedence.
                    exit = ended => exit,
                    () = stopped => SUCCESS,
                },
                ExecutorBug::MissesEnds => {
                    let exit = ended.await;
                    stopped.await;
                    exit
                }
                ExecutorBug::AlwaysDone => {
                    ended.await;
                    SUCCESS
                }
                _ => ended.await,
            }
        })
    }

    fn signal(&self, handle: &ProcessHandle, signal: Signal) {
        let signal = match self.bug {
            ExecutorBug::NeverSignals => return,
            ExecutorBug::AsksForKill => Signal::Term,
            _ => signal,
        };
        self.inner.signal(handle, signal);
        self.stopped.send_modify(|stopped| {
            stopped.insert(handle.0.clone());
        });
    }

    fn check(&self, assignment: Arc<Assignment>, attempt: u32) -> worker::executor::CheckFuture {
        let checked = self.inner.check(assignment, attempt);
        let well = self.bug == ExecutorBug::AlwaysWell;
        Box::pin(async move { checked.await.or_else(|why| well.then_some(()).ok_or(why)) })
    }

    fn recorded_exit(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, Option<Exit>> {
        self.inner.recorded_exit(task, attempt)
    }

    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>> {
        let (found, bug) = (self.inner.list_running(), self.bug);
        Box::pin(async move {
            let mut found = found.await?;
            if bug == ExecutorBug::FindsOthers {
                found.iter_mut().for_each(|attempt| attempt.attempt += 1);
            }
            Ok(found)
        })
    }

    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()> {
        match self.bug {
            // Reported with a wrong number, the process is killed with its right one.
            ExecutorBug::FindsOthers => self.inner.end_orphan(task, attempt.saturating_sub(1)),
            _ => self.inner.end_orphan(task, attempt),
        }
    }

    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()> {
        self.inner.remove_data(task)
    }

    fn tidy(&self) -> BoxFuture<'static, ()> {
        self.inner.tidy()
    }
}
