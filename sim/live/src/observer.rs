//! Polls the managers' API during a live run and keeps what measures need.
//!
//! The simulation sees every state that a manager applies. Here the state is read every
//! [`POLL_INTERVAL`], and used only if all answers are from the same log entry. So times are
//! accurate to about that interval, and short-lived states are missed.

use crate::cluster::Cluster;
use anyhow::{Context, Result, ensure};
use api_types::Call;
use api_types::events::EventInfo;
use api_types::nodes::NodeInfo;
use api_types::operations::{ListEvents, ListNodes, ListServices, ListTasks};
use api_types::params::AFTER_EVENT;
use api_types::services::{ServiceInfo, TaskInfo};
use base::types::{TaskId, WorkerId};
use client::Client;
use scheduler::model::{Service, Status, Task, Worker};
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use workloads::samples::Observations;

/// Polling interval.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// What was observed so far.
#[derive(Default)]
struct ObservedState {
    /// States of services, and events.
    observations: Observations,
    /// Log index of the newest state.
    index: u64,
    versions: BTreeMap<TaskId, u64>,
}

/// The observer. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Observer {
    cluster: Cluster,
    seen: Arc<Mutex<ObservedState>>,
}

impl Observer {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Observer {
            cluster,
            seen: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, ObservedState> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the newest state of the cluster.
    pub(crate) fn newest(&self) -> Arc<ClusterState> {
        Arc::clone(&self.lock().observations.newest)
    }

    /// Returns everything observed so far.
    pub(crate) fn seen(&self) -> Observations {
        self.lock().observations.clone()
    }

    /// Returns the version of each task that was ever observed.
    pub(crate) fn versions(&self) -> BTreeMap<TaskId, u64> {
        self.lock().versions.clone()
    }

    /// Polls until the task is aborted.
    pub(crate) async fn poll_forever(self) {
        loop {
            self.poll().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the state once, from the first manager that answers.
    pub(crate) async fn poll(&self) {
        for name in self.cluster.running() {
            let Some(endpoint) = self.cluster.endpoint(&name) else {
                continue;
            };
            if let Ok(cluster) = read_state(&self.cluster.client, &endpoint).await {
                return self.take(cluster);
            }
        }
    }

    /// Stores a state, unless it is older than the newest one.
    fn take(&self, cluster: ClusterState) {
        let now = self.cluster.clock.now();
        let mut seen = self.lock();
        if cluster.index < seen.index {
            return;
        }
        seen.index = cluster.index;
        for (id, task) in cluster.fleet.view.tasks.iter() {
            seen.versions.insert(*id, task.version);
        }
        let known_events = seen.observations.events.len();
        seen.observations.record(now, &Arc::new(cluster));
        for note in seen.observations.events.iter().skip(known_events) {
            if let Some(probe) = note.probe() {
                self.cluster.run_log.probe(probe);
            }
        }
    }

    /// Adds the cluster's events to the run's log.
    pub(crate) async fn log_events(&self) -> Result<()> {
        let name = self.cluster.leader().await.context("there is no leader")?;
        let endpoint = self.cluster.endpoint(&name).unwrap_or_default();
        let mut after = 0;
        loop {
            let call = Call::<ListEvents>::new().with(&AFTER_EVENT, after);
            let answer = self.cluster.client.call_at(&endpoint, call).await?;
            for event in &answer.events {
                self.log_event(event);
            }
            match answer.events.last() {
                Some(last) if answer.more && last.index > after => after = last.index,
                _ => return Ok(()),
            }
        }
    }

    fn log_event(&self, event: &EventInfo) {
        let at = self.cluster.clock.at_unix_ms(event.time_ms);
        let text = format!("{}: {}", event.kind, event.message);
        self.cluster.run_log.line(at, "fleet", &text);
    }
}

/// Reads the state from one manager. All parts must be from the same log entry.
async fn read_state(client: &Client, endpoint: &str) -> Result<ClusterState> {
    let services = client
        .call_at(endpoint, Call::<ListServices>::new())
        .await?;
    let tasks = client.call_at(endpoint, Call::<ListTasks>::new()).await?;
    let nodes = client.call_at(endpoint, Call::<ListNodes>::new()).await?;
    let (first, last) = (services.fresh.applied_index, nodes.fresh.applied_index);
    ensure!(
        first == last && tasks.fresh.applied_index == first,
        "the state changed between the requests"
    );
    let mut cluster = ClusterState::default();
    cluster.index = first.0;
    let snapshot = &mut cluster.fleet.view;
    for info in nodes.nodes {
        if let Some(worker) = worker(info) {
            snapshot.workers.insert(worker.id, worker);
        }
    }
    for info in services.services {
        snapshot.services.insert(info.id, service(info));
    }
    for info in tasks.tasks {
        snapshot.tasks.insert(info.id, task(info));
    }
    Ok(cluster)
}

/// Converts a worker from the API's type. Returns nothing for a manager.
fn worker(info: NodeInfo) -> Option<Worker> {
    let about = info.worker?;
    Some(Worker {
        id: WorkerId(info.id),
        name: info.name,
        labels: about.labels,
        platform: about.platform,
        containers: about.containers,
        capacity: about.capacity,
        availability: about.availability,
        status: match info.status.as_str() {
            "ready" => Status::Ready,
            "down" => Status::Down,
            _ => Status::Joining,
        },
        epoch: about.epoch,
        ..Worker::default()
    })
}

/// Converts a service from the API's type.
fn service(info: ServiceInfo) -> Service {
    let mut service = Service::new(info.id, info.spec);
    service.current.version = info.version;
    service.current.template_version = info.template_version;
    service.rollout.phase = info.rollout.phase;
    service.rollout.failures = info.rollout.failures;
    service.removing = info.removing;
    service.rebalancing = info.rebalancing;
    service
}

/// Converts a task from the API's type.
fn task(info: TaskInfo) -> Task {
    Task {
        id: info.id,
        service: info.service_id,
        slot: info.slot,
        version: info.version,
        worker: info.node_id,
        desired: info.desired,
        state: info.state,
        lost_ms: info.lost_ms,
        created_ms: info.created_ms,
        assigned_ms: info.assigned_ms,
        changed_ms: info.changed_ms,
        running_since_ms: info.running_since_ms,
        ..Task::default()
    }
}
