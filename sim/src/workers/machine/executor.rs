//! The executor that a simulated worker gets for its machine.

use super::Machine;
use crate::traffic::networks;
use crate::workers::freeze::Freeze;
use crate::workers::state_file;
use base::error::Error;
use base::sync::lock;
use base::types::TaskId;
use rt::net::BoxFuture;
use rt::processes::{Freezing, Frozen};
use rt::{Clock, Instant};
use scenarios::failure;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker::core::types::RunningAttempt;
use worker::executor::Executor;
use worker::files::secret_files::SecretFile;
use worker::image_peers::{BlobPart, ImagePeers};
use worker::task::types::{ExecutorError, ProcessHandle, Signal};
use worker_protocol::assignment::Assignment;
use worker_protocol::image_source::BlobRequest;
use worker_protocol::report::Exit;
use workloads::behaviour::Behaviour;

/// Longest time to fetch, to start or to check, unless the task's command says otherwise.
const STEP_DELAY_MAX: Duration = Duration::from_millis(30);

/// The executor of one process of a worker.
#[derive(Clone)]
pub struct SimExecutor {
    machine: Machine,
    /// Which start of the worker.
    worker_start: u64,
    /// The machine's clock as that process sees it.
    clock: Clock,
    networking: worker::network::Networking,
    peers: Arc<Mutex<Option<ImagePeers>>>,
}

impl SimExecutor {
    pub(super) fn new(machine: Machine, worker_start: u64, clock: Clock) -> Self {
        SimExecutor {
            machine,
            worker_start,
            clock,
            networking: networks::networking(),
            peers: Arc::default(),
        }
    }

    /// Takes the given time, or a random one.
    async fn pause(&self, duration: Option<Duration>) {
        let span = duration.unwrap_or_else(|| self.machine.random_delay(STEP_DELAY_MAX));
        madsim::time::sleep(span).await;
    }

    async fn get_image(&self, image: &str) -> Result<(), ExecutorError> {
        let (host, images) = (&self.machine.0.host, &self.machine.0.process_log.images);
        let peers = lock(&self.peers).clone();
        images.pull(host, image, peers.as_ref()).await
    }

    /// The behaviour of a task; an error if it can never run here.
    fn behaviour(&self, assignment: &Assignment) -> Result<Behaviour, ExecutorError> {
        let never = |message| ExecutorError {
            is_permanent: true,
            message,
        };
        let behaviour = Behaviour::parse(&assignment.spec.command).map_err(never)?;
        if behaviour.is_refused_on(&self.machine.0.host) {
            Err(never("program not found".to_owned()))
        } else {
            Ok(behaviour)
        }
    }
}

/// A temporary error.
fn temporary_error(message: &str) -> ExecutorError {
    ExecutorError {
        is_permanent: false,
        message: message.to_owned(),
    }
}

impl Executor for SimExecutor {
    fn networking(&self) -> worker::network::Networking {
        self.networking.clone()
    }

    /// `/only-on/w1/w3` exists on these two machines, and other paths on all.
    fn has_host_path(&self, path: &str) -> Option<bool> {
        let is_listed = |hosts: &str| hosts.split('/').any(|host| host == self.machine.0.host);
        Some(path.strip_prefix("/only-on/").is_none_or(is_listed))
    }

    fn prepare(
        &self,
        assignment: Arc<Assignment>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            let behaviour = this.behaviour(&assignment)?;
            if let Some(image) = &assignment.spec.image {
                this.get_image(image).await?;
            }
            this.pause(behaviour.prepare).await;
            let mut binds = assignment.spec.container.binds.iter();
            if binds.any(|bind| this.has_host_path(&bind.source) == Some(false)) {
                this.machine.0.process_log.fail(failure!(
                    Predictions,
                    "host_path_ignored: {} lacks a path of task {}",
                    this.machine.0.host,
                    assignment.task
                ));
            }
            if this.machine.is_failing() || this.machine.random_bool(behaviour.prepare_fails) {
                return Err(temporary_error("cannot fetch the task's files now"));
            }
            Ok(())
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
            let behaviour = this.behaviour(&assignment)?;
            this.pause(behaviour.start).await;
            if this.machine.is_failing() || this.machine.random_bool(behaviour.start_fails) {
                return Err(temporary_error("cannot start a process now"));
            }
            let is_tied = assignment.spec.lease;
            let lead = this.machine.0.process_log.watchdog_lead(&assignment.spec);
            if is_tied && this.machine.table().lease_until <= this.clock.now().plus(lead) {
                return Err(temporary_error("the worker's lease has ended"));
            }
            let machine = &this.machine.0;
            if let Err(failure) = state_file::check_start(&machine.host, assignment.task, attempt) {
                machine.process_log.fail(failure);
            }
            let data = &machine.process_log.volumes;
            let mounts = machine.mounts.of_task(&assignment);
            let volumes = mounts.and_then(|mounts| data.open(&machine.host, &assignment, mounts));
            let volumes = volumes.map_err(|error| temporary_error(&error))?;
            machine
                .process_log
                .secrets
                .check_task(&machine.host, &assignment, &secrets);
            let handle = this.machine.start_process(
                &assignment,
                attempt,
                behaviour,
                this.worker_start,
                volumes,
                &secrets,
            );
            if let (true, Ok(number)) = (is_tied, handle.0.parse()) {
                this.machine
                    .start_watchdog(number, lead, this.clock.clone());
            }
            // The process runs before the worker knows it: a worker that dies in between leaves it
            // behind.
            this.pause(None).await;
            Ok(handle)
        })
    }

    fn pull(
        &self,
        image: String,
        _: Option<(String, secrets::Plaintext)>,
    ) -> BoxFuture<'static, Result<(), ExecutorError>> {
        let (host, images) = (&self.machine.0.host, &self.machine.0.process_log.images);
        if images.skips_preparation(host, &image) {
            return Box::pin(async { Ok(()) });
        }
        let this = self.clone();
        Box::pin(async move { this.get_image(&image).await })
    }

    fn use_image_peers(&self, peers: ImagePeers) {
        *lock(&self.peers) = Some(peers);
    }

    fn read_blob(&self, request: BlobRequest) -> BoxFuture<'static, Result<BlobPart, Error>> {
        let (host, images) = (&self.machine.0.host, &self.machine.0.process_log.images);
        let part = images.read_blob(host, &request.ticket.image);
        Box::pin(std::future::ready(part))
    }

    fn retain_images(&self, images: Vec<worker::image_cache::ImageUse>) {
        let machine = &self.machine.0;
        machine.process_log.images.retain(&machine.host, images);
    }

    fn image_evictions(&self) -> Arc<tokio::sync::Notify> {
        let machine = &self.machine.0;
        machine.process_log.images.evictions(&machine.host)
    }

    fn lease(&self, until: Instant) {
        let mut table = self.machine.table();
        if table.worker_starts == self.worker_start {
            table.lease_until = until;
        }
    }

    fn wait(&self, _: TaskId, _: u32, handle: ProcessHandle) -> BoxFuture<'static, Exit> {
        let this = self.clone();
        Box::pin(async move {
            let number = handle.0.parse().unwrap_or(0);
            let found = {
                let mut table = this.machine.table();
                if let Some(exit) = table.uncollected_exits.remove(&number) {
                    return exit;
                }
                let process = table.processes.get(&number);
                process.map(|process| {
                    (
                        process.worker_start == this.worker_start || !process.is_tied,
                        process.ended.subscribe(),
                    )
                })
            };
            let Some((is_known, mut ended)) = found else {
                return Exit::UNKNOWN;
            };
            let exit = match ended.wait_for(Option::is_some).await {
                Ok(exit) => exit.unwrap_or(Exit::UNKNOWN),
                Err(_) => Exit::UNKNOWN,
            };
            this.machine.table().uncollected_exits.remove(&number);
            if is_known { exit } else { Exit::UNKNOWN }
        })
    }

    fn recorded_exit(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, Option<Exit>> {
        let recorded = self.machine.table().recorded_exits.get(&task).copied();
        let exit = recorded
            .filter(|(of, _)| *of == attempt)
            .map(|(_, exit)| exit);
        Box::pin(async move { exit })
    }

    fn signal(&self, handle: &ProcessHandle, signal: Signal) {
        if let Ok(number) = handle.0.parse() {
            self.machine.signal(number, signal);
        }
    }

    fn check(&self, assignment: Arc<Assignment>, attempt: u32) -> worker::executor::CheckFuture {
        let this = self.clone();
        Box::pin(async move {
            this.pause(None).await;
            let now = madsim::time::TimeHandle::current().elapsed();
            let found = this
                .machine
                .table()
                .processes
                .values()
                .find(|process| process.task == assignment.task && process.attempt == attempt)
                .map(|process| {
                    (
                        process.log_index,
                        process.started,
                        process.behaviour.clone(),
                    )
                });
            let is_healthy = found.is_some_and(|(place, started, behaviour)| {
                let is_healthy = behaviour.is_healthy(now.saturating_sub(started))
                    && !this.machine.random_bool(behaviour.flaky);
                let log = &this.machine.0.process_log;
                log.check_health(place, is_healthy, behaviour.has_hiccups)
            });
            is_healthy.then_some(()).ok_or_else(String::new)
        })
    }

    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>> {
        let this = self.clone();
        Box::pin(async move {
            this.pause(None).await;
            if this.machine.is_failing() {
                return Err("cannot list processes now".to_owned());
            }
            Ok(this.machine.processes())
        })
    }

    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            for (number, mut ended) in this.machine.processes_of(task, attempt) {
                this.machine.signal(number, Signal::Kill);
                // A closed channel means that the process has ended, too.
                drop(ended.wait_for(Option::is_some).await);
            }
        })
    }

    fn freeze(&self, _: &[TaskId], limit: Duration) -> Freezing {
        self.machine.0.process_log.record_freeze();
        let freeze: Box<dyn Frozen> =
            Box::new(Freeze(self.clock.clone(), self.clock.now().plus(limit)));
        Box::pin(async { Ok(freeze) })
    }

    fn tasks_with_data(&self) -> BoxFuture<'static, Vec<TaskId>> {
        Box::pin(std::future::ready(self.machine.tasks_with_data()))
    }

    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()> {
        if self.machine.tasks().contains(&task) {
            self.machine
                .0
                .process_log
                .fail(format!("removed_while_running: the files of task {task}"));
        }
        self.machine.table().with_data.remove(&task);
        Box::pin(async {})
    }

    fn tidy(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}
