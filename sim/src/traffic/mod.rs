//! Traffic of services: callers send HTTP requests through the production proxies to simulated
//! tasks. Only runs with `workload.callers` or generated stacks have any of it.
//!
//! ```text
//!   caller --> proxy of a worker --> task --> proxy of its worker --> task of an upstream
//! ```
//!
//! Reading order: `exchange`, one request, over `http` or `http2`; `caller` and `pool`, who send
//! them; `programs`, what runs on a machine beside its worker, with `task`, `proxy_process`,
//! `hang`, `bridge` and `forwarding`; [`authority`] and [`networks`], which check the tables of
//! proxies; [`bugs`]. This file has what they share, the steps of scenarios, and the checks.
//! `alone` and `tunnels` need no cluster. `application` is what the tasks of a rehearsal do.

pub(crate) mod alone;
mod application;
pub mod authority;
pub(crate) mod balancer;
mod bridge;
pub mod bugs;
pub(crate) mod caller;
mod exchange;
pub(crate) mod floating_ip;
mod forwarding;
mod hang;
mod http;
mod http2;
pub(crate) mod links;
pub mod networks;
mod pool;
mod programs;
mod proxy_process;
mod task;
pub(crate) mod tunnels;

pub(crate) use application::{Application, KeptConnection};
pub use caller::{check_reachable, start_callers};
pub(crate) use exchange::{Order, Shape, payload};
pub(crate) use pool::Pool;
pub use programs::Programs;
pub(crate) use task::{Program, Server};
pub use workloads::requests::MEASURES;

use crate::cluster::Cluster;
use crate::run::report::Report;
use crate::trace::{Level, Recorder};
use base::types::TaskId;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use scenarios::RequestFault;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use workloads::injected::FaultKind;
use workloads::ledger::TaskProcess;
use workloads::nemesis::{FaultLog, Period};
use workloads::requests::{self, Request};

/// What the callers and tasks of a run share. A clone is the same.
#[derive(Clone)]
pub struct Traffic {
    state: Arc<Mutex<State>>,
    recorder: Recorder,
    hung_up: Arc<Notify>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    /// Each request by its id, with the processes that it has reached.
    orders: BTreeMap<u64, (Arc<Order>, Vec<usize>)>,
    /// The running processes, by their index in the process log.
    servers: BTreeMap<usize, Arc<Server>>,
    /// When a machine last went down with its proxy.
    proxy_ended: Option<Duration>,
    /// When a proxy last finished sending its clients away.
    closing_ended: Option<Duration>,
    /// When a proxy last stopped trusting a CA, at the end of a rotation.
    ca_dropped: Option<Duration>,
    address_moves: Vec<floating_ip::AddressMove>,
    /// When a worker last started.
    worker_started: Duration,
    /// From when on a removed machine or an idle timeout may break any connection.
    breaks_from: Option<Duration>,
    /// The services whose files may lack Swarm's keys, so that starting tasks can get requests.
    serving_unhealthy: BTreeSet<String>,
    /// In the order of their arrival.
    requests: Vec<Request>,
    /// Calls per second that steps have set, by caller.
    rates: BTreeMap<String, u32>,
    /// The steps `requests_fail` that are under way.
    faults: BTreeMap<u64, Fault>,
    /// The newest table of each running proxy.
    tables: BTreeMap<String, Arc<proxy::Table>>,
    authority: authority::Ledger,
    /// The containers that were ever started.
    containers: BTreeMap<TaskId, Arc<service::Spec>>,
}

/// Tasks that fail their requests.
struct Fault {
    service: String,
    /// None: all, also those that start later.
    tasks: Option<BTreeSet<TaskId>>,
    how: RequestFault,
    delay: Duration,
}

impl Traffic {
    pub fn new(recorder: Recorder) -> Self {
        Traffic {
            state: Arc::default(),
            recorder,
            hung_up: Arc::default(),
        }
    }

    pub(crate) fn servers(&self) -> Vec<Arc<Server>> {
        self.state().servers.values().cloned().collect()
    }

    pub(crate) fn allow_unhealthy(&self, services: impl Iterator<Item = String>) {
        self.state().serving_unhealthy.extend(services);
    }

    pub(crate) fn allow_breaks(&self, from: Duration) {
        let known = &mut self.state().breaks_from;
        *known = Some(known.unwrap_or(from).min(from));
    }

    /// Whether nothing has happened that may break a connection to `process`.
    fn is_intact(&self, process: usize, opened: Duration) -> bool {
        let (state, now) = (self.state(), self.recorder.now());
        let Some(server) = state.servers.get(&process) else {
            return false;
        };

        let (host, period) = (&server.bridge.host, (opened, now));
        // Once managers give up on a worker, proxies disconnect clients that wait for its tasks.
        let has_verdict = (state.tables.values()).any(|table| !table.unreachable.is_empty());
        let is_explained = self.recorder.injected(|faults| {
            faults.explains_broken_connection(host, period)
                || has_verdict && faults.had(host, &FaultKind::WorkerDown, period)
        });

        state.proxy_ended < Some(opened)
            && state.breaks_from.is_none_or(|from| now < from)
            && !is_explained
    }

    /// Whether a proxy has dropped a CA since `time`. It must then close the tunnels that this CA
    /// has authenticated, even busy ones, because its key may be compromised.
    fn has_dropped_ca(&self, time: Duration) -> bool {
        self.state().ca_dropped >= Some(time)
    }

    /// Whether a proxy has been sending its clients away at any time since `opened`.
    fn was_closing(&self, opened: Duration) -> bool {
        let state = self.state();
        state.closing_ended >= Some(opened)
            || state
                .tables
                .values()
                .any(|table| table.stage == proxy::Stage::Closing)
    }

    /// Tasks close all their connections. This takes the place of TCP keepalive, which would end
    /// those whose peer has lost power.
    pub(crate) fn hang_up(&self) {
        self.hung_up.notify_waiters();
    }

    async fn until_hang_up(&self, serving: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        tokio::select! {
            biased; // Any order.
            () = self.hung_up.notified() => Ok(()),
            result = serving => result,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The proxy of `host` gets a table.
    fn observe(&self, host: &str, table: &Arc<proxy::Table>) {
        let (mut state, recorder) = (self.state(), &self.recorder);
        state.authority.observe(table, recorder.now());
        networks::check_table(&state, host, table, recorder);
        let previous = state.tables.insert(host.to_owned(), Arc::clone(table));
        if previous.is_some_and(|table| table.stage == proxy::Stage::Closing) {
            state.closing_ended = Some(recorder.now());
        }
    }

    fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.last_id += 1;
        state.last_id
    }

    /// How a task fails now, and after which delay.
    fn fault_of(&self, service: &str, task: TaskId) -> Option<(RequestFault, Duration)> {
        let state = self.state();
        let fault = state.faults.values().find(|fault| {
            fault.service == service && fault.tasks.as_ref().is_none_or(|all| all.contains(&task))
        });
        fault.map(|fault| (fault.how, fault.delay))
    }
}

/// The step `load`.
pub async fn set_load(cluster: &Cluster, caller: &str, per_second: u32, span: Duration) {
    let traffic = &cluster.traffic;
    traffic.state().rates.insert(caller.to_owned(), per_second);
    madsim::time::sleep(span).await;
    traffic.state().rates.remove(caller);
}

/// The step `requests_fail`, for `count` tasks or for all.
pub async fn fail_requests(
    cluster: &Cluster,
    (service, count): (&str, Option<usize>),
    (how, delay): (RequestFault, Duration),
    span: Duration,
    rng: ChaCha8Rng,
) {
    let tasks = count.map(|count| {
        let chosen = running(cluster, service, rng).into_iter().take(count);
        chosen.map(|run| run.task).collect()
    });
    let fault = Fault {
        service: service.to_owned(),
        tasks,
        how,
        delay,
    };
    let id = cluster.traffic.next_id();
    cluster.traffic.state().faults.insert(id, fault);
    madsim::time::sleep(span).await;
    cluster.traffic.state().faults.remove(&id);
    let text = format!("The tasks of {service} respond as usual again.");
    cluster.recorder.log("storm", Level::Story, text);
}

/// The step `task_crash`.
pub fn crash_task(cluster: &Cluster, service: &str, rng: ChaCha8Rng) {
    if let Some(run) = running(cluster, service, rng).first()
        && let Some(machine) = cluster.machine(&run.host)
    {
        let text = format!("task {} of {service} CRASHES", run.task);
        cluster.recorder.log(&run.host, Level::Story, text);
        machine.crash_task(run.task);
    }
}

/// The running processes of a service, in a random order.
fn running(cluster: &Cluster, service: &str, mut rng: ChaCha8Rng) -> Vec<TaskProcess> {
    let mut runs = cluster.process_log.runs();
    runs.retain(|run| run.service == service && run.ended.is_none());
    runs.shuffle(&mut rng);
    runs
}

/// Checks the requests that reached tasks, and takes the measures that the scenario expects.
pub fn check_requests(cluster: &Cluster, happened: &FaultLog, whole: Period, report: &mut Report) {
    let (state, runs) = (cluster.traffic.state(), cluster.process_log.runs());
    if let Some(wrong) = requests::repeated_post(&state.requests) {
        cluster.recorder.fail(wrong);
    }
    if floating_ip::is_planned(&cluster.plan) {
        let moves = state.address_moves.len() as f64;
        report.measures.insert(floating_ip::MOVES.to_owned(), moves);
    }
    let mut ids = BTreeSet::new();
    if state.requests.iter().any(|request| !ids.insert(request.id)) {
        cluster.recorder.sometimes("a proxy sent a request again");
    }
    let expected = cluster.plan.scenario.expect.iter();
    for expectation in
        expected.filter(|expectation| MEASURES.contains(&expectation.measure.as_str()))
    {
        let span = match &expectation.after {
            Some(label) => happened.labels.get(label).copied(),
            None => Some(whole),
        };
        let service = expectation.service.as_deref();
        let value = span.and_then(|span| {
            requests::compute(&state.requests, &runs, &expectation.measure, service, span)
        });
        report
            .measures
            .extend(value.map(|it| (expectation.key(), it)));
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
