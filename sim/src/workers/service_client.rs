//! Clients of services: they call running tasks, which they know only from the cluster, and record
//! the outcome of each call.
//!
//! A client takes the list of tasks from `service ps` (the production command line, with all
//! managers as endpoints), refreshes it every second, and keeps the old list while no manager
//! responds. Calls start at a fixed rate, whatever happened to earlier ones. Each call tries the
//! next tasks of the list in turn. A machine without power or behind a partition does not respond,
//! and the client waits for [`CALL_TIMEOUT`]; where no process serves (exited, not ready, or
//! stopping) the call is refused immediately.
//!
//! They use no proxy and no network. Callers that do are in [`crate::traffic`].

use super::process_log::ProcessLog;
use crate::cluster::Cluster;
use crate::cluster::operator;
use api_types::services::TaskInfo;
use base::types::TaskId;
use rand::Rng;
use service::{Desired, State};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::calls::Call;
use workloads::salt::Salted;

/// Interval between two calls of a service.
const CALL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the list of tasks is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Time-out of a client for a task that does not respond.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest network delay to a task and back, microseconds.
const NETWORK_DELAY_MAX_US: u64 = 5_000;
/// Maximum number of tasks that one call tries.
const TRIES_MAX: usize = 3;

/// All calls of a run, in the order in which they ended. A clone shares them.
#[derive(Clone, Default)]
pub struct CallLog(Arc<Mutex<Vec<Call>>>);

impl CallLog {
    pub fn all(&self) -> Vec<Call> {
        let calls = self.0.lock();
        calls
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone()
    }

    /// The latest calls, as far back as they all began after `from`.
    pub(crate) fn since(&self, from: Duration) -> Vec<Call> {
        let calls = lock(&self.0);
        let newest = calls.iter().rev().take_while(|call| call.began >= from);
        newest.cloned().collect()
    }

    pub(crate) fn add(&self, call: Call) {
        let mut calls = self
            .0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        calls.push(call);
    }
}

/// A task and the host of its worker.
type ServiceTask = (TaskId, String);

/// Calls tasks of `service` until `done`.
pub async fn call_repeatedly(cluster: Cluster, service: String, done: Arc<AtomicBool>) {
    let copies: Arc<Mutex<Vec<ServiceTask>>> = Arc::default();
    let rng = cluster.world.stream(&format!("calls.{service}"));
    let rng = Arc::new(Mutex::new(rng));
    let mut looked: Option<Duration> = None;
    let mut turn = 0;
    while !done.load(Ordering::Relaxed) {
        let now = cluster.recorder.now();
        if looked.is_none_or(|at| now - at >= REFRESH_INTERVAL) {
            looked = Some(now);
            let (cluster, service, into) = (cluster.clone(), service.clone(), Arc::clone(&copies));
            drop(madsim::task::spawn(async move {
                if let Some(found) = list_tasks(&cluster, &service).await {
                    *lock(&into) = found;
                }
            }));
        }
        turn += 1;
        let known = lock(&copies).clone();
        let (cluster, service, rng) = (cluster.clone(), service.clone(), Arc::clone(&rng));
        drop(madsim::task::spawn(async move {
            let first = turn % known.len().max(1);
            let those = known
                .iter()
                .cycle()
                .skip(first)
                .take(known.len().min(TRIES_MAX));
            call_once(&cluster, service, those.cloned().collect(), &rng).await;
        }));
        madsim::time::sleep(CALL_INTERVAL).await;
    }
}

/// Makes one call, which tries `copies` in turn.
async fn call_once(
    cluster: &Cluster,
    service: String,
    copies: Vec<ServiceTask>,
    rng: &Mutex<Salted>,
) {
    let began = cluster.recorder.now();
    let (mut answered, mut tried) = (None, 0);
    for (task, host) in &copies {
        tried += 1;
        let way = Duration::from_micros(lock(rng).random_range(0..=NETWORK_DELAY_MAX_US));
        madsim::time::sleep(way).await;
        if is_unreachable(cluster, host) {
            madsim::time::sleep(CALL_TIMEOUT).await;
        } else if is_serving(&cluster.process_log, *task, cluster.recorder.now()) {
            answered = Some(cluster.recorder.now());
            break;
        }
    }
    cluster.calls.add(Call {
        first_try: answered.is_some() && tried == 1,
        service,
        began,
        answered,
    });
}

/// Whether `host` does not respond at all.
fn is_unreachable(cluster: &Cluster, host: &str) -> bool {
    let network = &cluster.world.network;
    let cut = network.is_blocked(operator::HOST, host) || network.is_blocked(host, operator::HOST);
    cut || simdisk::disk(host).is_down()
}

/// Whether a process of `task` serves requests at `now`.
fn is_serving(process_log: &ProcessLog, task: TaskId, now: Duration) -> bool {
    let run = process_log.newest_process(task);
    let span = run.and_then(|run| run.serving_span(now));
    span.is_some_and(|(from, to)| from <= now && now <= to)
}

/// The tasks whose process runs, as the cluster reports it; none if no manager responded.
async fn list_tasks(cluster: &Cluster, service: &str) -> Option<Vec<ServiceTask>> {
    let line = format!("service ps {service} --output json");
    let (exit, output) = operator::run(cluster, &line).await;
    if exit != 0 {
        return None;
    }
    let answer: serde_json::Value = serde_json::from_str(&output).ok()?;
    let tasks: Vec<TaskInfo> = serde_json::from_value(answer.get("tasks")?.clone()).ok()?;
    let runs = |task: &TaskInfo| {
        let is_up = task.state == State::Running && !task.restarting;
        is_up && task.desired == Desired::Run && task.lost_ms.is_none()
    };
    let copies = tasks.into_iter().filter(runs);
    Some(
        copies
            .filter_map(|task| Some((task.id, task.node?)))
            .collect(),
    )
}

fn lock<T>(of: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    of.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
