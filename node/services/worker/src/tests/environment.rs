//! The environment of a complete worker in a test: scripted managers on real sockets, and an
//! executor whose processes are entries in a table that survives the worker.

use crate::core::types::RunningAttempt;
use crate::executor::Executor;
use crate::files::secret_files::SecretFile;
use crate::http_server::status::Status;
use crate::network::Networking;
use crate::task::types::{ExecutorError, ProcessHandle, Signal};
use crate::{RunningWorker, StartError, WorkerConfig, start};
use access::AuthMode;
use base::knobs::Knobs;
use base::types::{ClusterId, Epoch, TaskId, WorkerId};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rt::net::BoxFuture;
use rt::processes::Usage;
use rt::{Clock, Env, Instant, TaskGroup, real};
use service::spec::Amounts;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use worker_protocol::assignment::{Assignment, Assignments};
use worker_protocol::report::{Exit, MachineInfo, Registration, Report};
use worker_protocol::{AssignmentsAnswer, Call, HeartbeatCall, Reply};

/// Timeout of every wait in a test.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two checks.
const LOOK: Duration = Duration::from_millis(5);

/// How a manager responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ManagerMode {
    /// Normally.
    #[default]
    Well,
    /// Never.
    Silent,
    /// With an error that tells the worker to try another manager.
    Lost,
    /// As a manager of another cluster responds to a registration.
    RefusesRegistrations,
}

/// The assignments of a cluster of scripted managers, and the requests that it has received.
#[derive(Default)]
pub(super) struct Script {
    /// Epoch of the worker's registration.
    pub(super) epoch: u64,
    /// Version of its assignments.
    pub(super) assignments_version: u64,
    pub(super) tasks: Vec<Assignment>,
    /// Length of the granted lease, milliseconds.
    pub(super) lease_ms: u64,
    /// Whether the next heartbeat is answered with the end of the registration.
    pub(super) is_over: bool,
    /// Heartbeat interval that the managers ask for.
    pub(super) heartbeat_interval_ms: Option<u64>,
    /// Whether the worker was removed.
    pub(super) is_removed: bool,
    /// Registrations, in order.
    pub(super) hellos: Vec<Registration>,
    /// Number of heartbeats that each manager received.
    pub(super) beats: BTreeMap<usize, u64>,
    /// The newest report of each task.
    pub(super) reports: BTreeMap<TaskId, Report>,
    /// How each manager responds.
    pub(super) modes: BTreeMap<usize, ManagerMode>,
    /// Addresses of all managers.
    managers: Vec<String>,
}

impl Script {
    /// Replaces the assignments.
    pub(super) fn assign(&mut self, tasks: Vec<Assignment>) {
        self.tasks = tasks;
        self.assignments_version += 1;
    }

    fn take(&mut self, manager: usize, call: Call) -> Option<Reply> {
        match call {
            Call::Register(call) if self.is_removed => {
                self.hellos.push(call.worker_state);
                Some(Reply::Removed {
                    worker: WorkerId(9),
                    reason: "worker w1 was removed from this cluster".to_owned(),
                })
            }
            Call::Register(call) => {
                let registration = call.worker_state;
                if registration.process_restarted || self.epoch == 0 || self.is_over {
                    self.epoch += 1;
                }
                self.is_over = false;
                self.hellos.push(registration);
                Some(Reply::Registered {
                    cluster: ClusterId(3),
                    worker: WorkerId(9),
                    epoch: Epoch(self.epoch),
                    managers: self.managers.clone(),
                    certificate: None,
                    adopted_from: Vec::new(),
                })
            }
            Call::Heartbeat(HeartbeatCall { epoch, .. })
                if self.is_over || self.is_removed || epoch.0 != self.epoch =>
            {
                Some(Reply::RegistrationEnded {
                    reason: "another registration".to_owned(),
                })
            }
            Call::Heartbeat(HeartbeatCall {
                number,
                assignments_version,
                ..
            }) => {
                *self.beats.entry(manager).or_default() += 1;
                Some(Reply::Heartbeat {
                    number,
                    epoch: Epoch(self.epoch),
                    assignments_version,
                    lease_ms: self.lease_ms,
                    heartbeat_interval_ms: self.heartbeat_interval_ms,
                    managers: Vec::new(),
                    probes: None,
                    floating_ip_generation: 0,
                })
            }
            Call::Report(batch) => {
                let number = batch.reports.last()?.number;
                let reports = batch.reports.into_iter();
                (self.reports).extend(reports.map(|report| (report.task, report)));
                Some(Reply::Acknowledged {
                    incarnation: batch.incarnation,
                    number,
                })
            }
            Call::LastSeen { .. }
            | Call::Probe { .. }
            | Call::ProbeWorker { .. }
            | Call::LastContacts => None,
        }
    }
}

/// An executor whose processes are entries in a table.
#[derive(Clone, Default)]
pub(super) struct TestExecutor(Arc<Mutex<Processes>>);

#[derive(Default)]
pub(super) struct Processes {
    /// Live processes.
    pub(super) alive: BTreeMap<(TaskId, u32), ProcessHandle>,
    /// All starts, in order.
    pub(super) started: Vec<(TaskId, u32)>,
    /// All signals, in order.
    pub(super) signals: Vec<(ProcessHandle, Signal)>,
    /// Orphans that were killed.
    pub(super) orphans: Vec<(TaskId, u32)>,
    /// Tasks with data on the disk.
    pub(super) kept: Vec<TaskId>,
    /// Tasks whose data was removed.
    pub(super) forgotten: Vec<TaskId>,
    /// How often `list_running` fails before it succeeds.
    pub(super) found_fails: u32,
    /// The end of the lease that the watchdogs know.
    pub(super) lease: Instant,
    /// Whether processes ignore graceful signals.
    pub(super) is_slow: bool,
    pub(super) networking: Networking,
    /// Exit codes of ended processes.
    exits: BTreeMap<(TaskId, u32), i32>,
}

impl TestExecutor {
    pub(super) fn lock(&self) -> MutexGuard<'_, Processes> {
        self.0.lock().unwrap()
    }

    /// A process ends by itself.
    pub(super) fn end(&self, task: u64, attempt: u32, code: i32) {
        let key = (TaskId(task), attempt);
        let mut table = self.lock();
        table.alive.remove(&key).expect("it lives");
        table.exits.insert(key, code);
    }
}

fn clock() -> Clock {
    real::env("test").unwrap().clock
}

impl Executor for TestExecutor {
    fn prepare(&self, _: Arc<Assignment>) -> BoxFuture<'static, Result<(), ExecutorError>> {
        Box::pin(async { Ok(()) })
    }

    fn start(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
        _: Vec<SecretFile>,
    ) -> BoxFuture<'static, Result<ProcessHandle, ExecutorError>> {
        let this = self.clone();
        Box::pin(async move {
            let key = (assignment.task, attempt);
            let handle = ProcessHandle(format!("{}.{attempt}", assignment.task));
            let mut table = this.lock();
            table.started.push(key);
            table.alive.insert(key, handle.clone());
            Ok(handle)
        })
    }

    fn lease(&self, until: Instant) {
        self.lock().lease = until;
    }

    fn wait(&self, task: TaskId, attempt: u32, _: ProcessHandle) -> BoxFuture<'static, Exit> {
        let this = self.clone();
        Box::pin(async move {
            let clock = clock();
            while this.lock().alive.contains_key(&(task, attempt)) {
                clock.sleep(LOOK).await;
            }
            let code = this.lock().exits.get(&(task, attempt)).copied();
            Exit {
                code,
                ..Exit::UNKNOWN
            }
        })
    }

    fn signal(&self, handle: &ProcessHandle, signal: Signal) {
        let mut table = self.lock();
        table.signals.push((handle.clone(), signal));
        if !table.is_slow || signal == Signal::Kill {
            table.alive.retain(|_, alive| alive != handle);
        }
    }

    fn check(&self, _: Arc<Assignment>, _: u32) -> crate::executor::CheckFuture {
        Box::pin(async { Ok(()) })
    }

    fn list_running(&self) -> BoxFuture<'static, Result<Vec<RunningAttempt>, String>> {
        let this = self.clone();
        Box::pin(async move {
            let mut table = this.lock();
            if table.found_fails > 0 {
                table.found_fails -= 1;
                return Err("not now".to_owned());
            }
            let found = table
                .alive
                .iter()
                .map(|((task, attempt), handle)| RunningAttempt {
                    task: *task,
                    attempt: *attempt,
                    handle: handle.clone(),
                });
            Ok(found.collect())
        })
    }

    fn end_orphan(&self, task: TaskId, attempt: u32) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            let mut table = this.lock();
            table.alive.remove(&(task, attempt));
            table.orphans.push((task, attempt));
        })
    }

    fn tasks_with_data(&self) -> BoxFuture<'static, Vec<TaskId>> {
        let kept = self.lock().kept.clone();
        Box::pin(async { kept })
    }

    fn remove_data(&self, task: TaskId) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move { this.lock().forgotten.push(task) })
    }

    fn networking(&self) -> Networking {
        self.lock().networking.clone()
    }

    fn usage(
        &self,
        handles: Vec<ProcessHandle>,
    ) -> BoxFuture<'static, std::io::Result<Vec<Option<Usage>>>> {
        let usage = Usage {
            cpu_ms: 1_500,
            memory_bytes: 4_096,
            processes: 1,
        };
        Box::pin(async move { Ok(vec![Some(usage); handles.len()]) })
    }

    fn tidy(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// The environment of a worker.
pub(super) struct TestCluster {
    pub(super) root: tempfile::TempDir,
    pub(super) table: TestExecutor,
    pub(super) knobs: Knobs,
    script: Arc<Mutex<Script>>,
    pub(super) env: Env,
    _tasks: TaskGroup,
}

impl TestCluster {
    /// Starts `managers` managers, but no worker.
    pub(super) async fn new(managers: usize) -> Self {
        let env = real::env("test").unwrap();
        let (tasks, script) = (
            TaskGroup::default(),
            Arc::new(Mutex::new(Script::default())),
        );
        for number in 0..managers {
            let mut listener = env.net.listen("127.0.0.1:0").await.unwrap();
            let address = listener.local_address();
            script.lock().unwrap().managers.push(address);
            let (clock, script, group) = (env.clock.clone(), Arc::clone(&script), tasks.clone());
            tasks.spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let (clock, script) = (clock.clone(), Arc::clone(&script));
                    let service = service_fn(move |request| {
                        let (clock, script) = (clock.clone(), Arc::clone(&script));
                        async move { Ok::<_, !>(serve(number, &clock, &script, request).await) }
                    });
                    let connection =
                        http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                    group.spawn(async move { drop(connection.await) });
                }
            });
        }
        let ms = Duration::from_millis;
        let knobs = Knobs {
            worker_heartbeat: ms(50),
            worker_lease_margin: ms(300),
            worker_lease_grace_max: ms(200),
            worker_call_timeout: ms(300),
            worker_poll_wait: ms(500),
            worker_retry_min: ms(10),
            worker_retry_max: ms(100),
            worker_silence_max: ms(500),
            worker_save_retry: ms(20),
            ..Knobs::default()
        };
        TestCluster {
            root: tempfile::tempdir().unwrap(),
            table: TestExecutor::default(),
            knobs,
            script,
            env,
            _tasks: tasks,
        }
    }

    /// The managers' assignments and received requests.
    pub(super) fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    /// The worker's directory.
    pub(super) fn dir(&self) -> &Path {
        self.root.path()
    }

    pub(super) async fn start(&self) -> RunningWorker {
        self.try_start().await.unwrap()
    }

    /// Starts the worker; may fail.
    pub(super) async fn try_start(&self) -> Result<RunningWorker, StartError> {
        let config = WorkerConfig {
            machine: MachineInfo {
                name: "w1".to_owned(),
                capacity: Amounts {
                    cpu_milli: 1_000,
                    memory_bytes: 1 << 30,
                },
                ..MachineInfo::default()
            },
            join: self.script().managers.clone(),
            token: None,
            data_dir: self.dir().to_owned(),
            listen: "127.0.0.1:0".to_owned(),
            hosts: Vec::new(),
            publish_host: "127.0.0.1".to_owned(),
            task_ports: crate::config::TASK_PORTS,
            reserved_ports: Vec::new(),
        };
        let executor = Arc::new(self.table.clone());
        start(self.env.clone(), config, self.knobs.clone(), executor, None).await
    }

    /// Waits until `holds` returns true.
    pub(super) async fn until(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let waited = async {
            while !holds(self) {
                self.env.clock.sleep(LOOK).await;
            }
        };
        let waited = self.env.clock.timeout(WAIT_TIMEOUT, waited).await;
        assert!(waited.is_ok(), "timed out waiting for {what}");
    }

    /// Waits until `holds` returns true for the worker's status.
    pub(super) async fn until_status(
        &self,
        worker: &RunningWorker,
        what: &str,
        mut holds: impl FnMut(&Status) -> bool,
    ) -> Status {
        let waited = async {
            loop {
                match worker.status().await {
                    Some(status) if holds(&status) => return status,
                    _ => self.env.clock.sleep(LOOK).await,
                }
            }
        };
        let waited = self.env.clock.timeout(WAIT_TIMEOUT, waited).await;
        waited.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
    }

    /// The response of the worker's HTTP server to a `GET`.
    pub(super) async fn get(&self, address: &str, path: &str) -> String {
        self.get_with(address, path, "Host: x\r\n").await
    }

    /// The same with these headers, each ended by CRLF.
    pub(super) async fn get_with(&self, address: &str, path: &str, headers: &str) -> String {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let mut stream = self.env.net.connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }
}

/// A manager's response to a request.
async fn serve(
    number: usize,
    clock: &Clock,
    script: &Mutex<Script>,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let mode = script.lock().unwrap().modes.get(&number).copied();
    match mode.unwrap_or_default() {
        ManagerMode::Well => {}
        ManagerMode::Silent => std::future::pending().await,
        ManagerMode::Lost => {
            let error = base::error::Error::new(base::error::Code::NoLeader, "no leader");
            return answer(StatusCode::SERVICE_UNAVAILABLE, &error);
        }
        ManagerMode::RefusesRegistrations if request.uri().path().ends_with("/register") => {
            let error = base::error::Error::new(base::error::Code::Conflict, "another cluster");
            return answer(StatusCode::CONFLICT, &error);
        }
        ManagerMode::RefusesRegistrations => {}
    }
    if request.uri().path().ends_with("/endpoints") {
        return std::future::pending().await; // Nothing is published.
    }
    if request.method() == http::Method::GET {
        assert!(request.headers().contains_key("seaworthy-incarnation"));
        let query = request.uri().query().unwrap_or_default().to_owned();
        return assignments(clock, script, &query).await;
    }
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let call = match path.rsplit('/').next().unwrap() {
        "register" => Call::Register(serde_json::from_slice(&body).unwrap()),
        "heartbeat" => Call::Heartbeat(serde_json::from_slice(&body).unwrap()),
        "report" => Call::Report(serde_json::from_slice(&body).unwrap()),
        other => panic!("workers do not call {other}"),
    };
    let reply = script.lock().unwrap().take(number, call);
    answer(StatusCode::OK, &reply.expect("workers send no other calls"))
}

/// Waits for newer assignments, as a manager does.
async fn assignments(clock: &Clock, script: &Mutex<Script>, query: &str) -> Response<Full<Bytes>> {
    let numbers: BTreeMap<&str, u64> = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap())
        .map(|(name, value)| (name, value.parse().unwrap()))
        .collect();
    let end = clock.now().plus(Duration::from_millis(numbers["wait_ms"]));
    loop {
        let (assignments, managers) = {
            let script = script.lock().unwrap();
            let has_changed = script.epoch == numbers["epoch"]
                && script.assignments_version > numbers["assignments_version"];
            let assignments = has_changed.then(|| Assignments {
                epoch: Epoch(script.epoch),
                assignments_version: script.assignments_version,
                tasks: script.tasks.clone(),
            });
            (assignments, script.managers.clone())
        };
        if assignments.is_some() || clock.now() >= end {
            let found = AssignmentsAnswer {
                preparations: Default::default(),
                storage: None,
                assignments,
                managers,
                pulls: Vec::new(),
                auth: AuthMode::Off,
                authority: None,
            };
            return answer(StatusCode::OK, &found);
        }
        clock.sleep(LOOK).await;
    }
}

fn answer(status: StatusCode, body: &impl serde::Serialize) -> Response<Full<Bytes>> {
    let body = serde_json::to_vec(body).unwrap();
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}
