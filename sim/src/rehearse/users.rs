//! The users of a rehearsed cluster. They call its services, write keys and produce records.

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::env::task::{JoinHandle, spawn};
use crate::keys::key_history::read_all;
use crate::traffic::caller::HOST;
use crate::traffic::{Application, Order, floating_ip};
use base::sync::lock;
use base::types::Consistency;
use madsim::time::{sleep, timeout};
use proxy::table::DOMAIN;
use rehearsal::{
    CALL_INTERVAL, CALL_TIMEOUT, INGRESS_CALLER, Ingress, KEYS_CALLER, Layout, Partition, Stage,
    Subject,
};
use rt::{Env, TaskGroup};
use scenarios::failure;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::calls::Call;
use workloads::stacks::{self, Destination};
use workloads::streams::fetch::Fetcher;
use workloads::streams::history::{StreamRecorder, TopicPartition};
use workloads::streams::producer::Producer;
use workloads::streams::{self, finish};

/// How long a producer waits for a broker, before it asks another one for the leader.
const BROKER_TIMEOUT: Duration = Duration::from_millis(500);
/// Nothing listens here. A refusal shows that a machine is up, whatever its services do.
const CLOSED_PORT: u16 = 9;

pub(super) struct Users {
    cluster: Cluster,
    env: Env,
    tasks: TaskGroup,
    stage: Arc<Stage>,
    /// The machines that have failed, each with the time from which on clients avoid it.
    avoided: Mutex<BTreeMap<String, Duration>>,
    isolated: Mutex<Vec<String>>,
    acknowledged_keys: Mutex<Vec<String>>,
    records: StreamRecorder,
    is_done: AtomicBool,
    loops: Mutex<Vec<JoinHandle<()>>>,
}

impl Users {
    pub(super) fn start(cluster: &Cluster, stage: &Arc<Stage>, layout: &Layout) -> Arc<Users> {
        let recorder = cluster.recorder.clone();
        let users = Arc::new(Users {
            cluster: cluster.clone(),
            env: cluster.world.env(HOST, NoJournal),
            tasks: TaskGroup::default(),
            stage: Arc::clone(stage),
            avoided: Mutex::default(),
            isolated: Mutex::default(),
            acknowledged_keys: Mutex::default(),
            records: StreamRecorder::new(move || recorder.now()),
            is_done: AtomicBool::new(false),
            loops: Mutex::default(),
        });
        let mut loops = Vec::new();
        for watched in stage.subjects() {
            let users = Arc::clone(&users);
            match watched.subject {
                Subject::Service(name) => loops.push(spawn(users.call_service(name))),
                Subject::Ingress => loops.push(spawn(users.probe_ingress())),
                Subject::Keys => loops.push(spawn(users.write_keys())),
                Subject::Topic(_) => {}
            }
        }
        for (number, partition) in (1..).zip(layout.probed()) {
            loops.push(spawn(Arc::clone(&users).produce(number, partition.clone())));
        }
        *lock(&users.loops) = loops;
        users
    }

    /// A machine fails, or begins to shut down. The cluster lets a load balancer see a planned
    /// shutdown in time.
    pub(super) fn avoid(&self, machine: &str, is_planned: bool) {
        let delay = match self.stage.ingress {
            Ingress::LoadBalancer { detection } if !is_planned => detection,
            _ => Duration::ZERO,
        };
        lock(&self.avoided).insert(machine.to_owned(), self.cluster.recorder.now() + delay);
    }

    /// Tasks on these machines are of no use to anybody, even if they still run.
    pub(super) fn set_isolated(&self, machines: Vec<String>) {
        *lock(&self.isolated) = machines;
    }

    /// Waits for the last calls.
    pub(super) async fn stop(&self) {
        self.is_done.store(true, Ordering::Relaxed);
        let loops = std::mem::take(&mut *lock(&self.loops));
        futures::future::join_all(loops).await;
        self.tasks.stop().await;
    }

    /// Fails the run unless the cluster has each acknowledged key and record.
    pub(super) async fn check_writes(&self, layout: &Layout) {
        let (cluster, recorder) = (&self.cluster, &self.cluster.recorder);
        if let Some(leader) = cluster.leader_handle() {
            match read_all(&leader, Consistency::Linearizable).await {
                Ok(found) => {
                    let found = BTreeSet::from_iter(found.kvs.iter().map(|kv| &kv.key[..]));
                    if let Some(key) = lock(&self.acknowledged_keys)
                        .iter()
                        .find(|key| !found.contains(key.as_bytes()))
                    {
                        recorder.fail(failure!(Durability, "acknowledged_writes_lost: {key}"));
                    }
                }
                Err(error) => recorder.fail(failure!("reading the keys: {error}")),
            }
        }
        let mut fetcher = Fetcher::new(self.kafka_client(), self.records.clone(), None);
        for place in layout.probed().map(place_of) {
            let mut read = finish::FinalPartition::new(&place);
            let attempt = async || Ok(read.read(&mut fetcher).await.ok_or("unreadable")?);
            // Its records then count as missing.
            crate::run::ending::eventually(attempt).await.ok();
            let found = BTreeSet::from_iter(read.records.iter().map(|record| record.id));
            let history = self.records.edit();
            let mut due = history
                .sent
                .iter()
                .filter(|(_, it)| it.place == place && it.acknowledged.is_some());
            if let Some((id, _)) = due.find(|(id, _)| !found.contains(id)) {
                recorder.fail(failure!(
                    Records,
                    "records_lost: {place} does not give {id:?}"
                ));
            }
        }
    }

    fn record(&self, name: &str, began: Duration, is_answered: bool) {
        let now = self.cluster.recorder.now();
        let answered = (is_answered && now <= began + CALL_TIMEOUT).then_some(now);
        self.cluster.calls.add(Call {
            service: name.to_owned(),
            began,
            answered,
            first_try: answered.is_some(),
        });
    }

    /// Begins calls at a fixed rate, whatever happens to earlier ones.
    async fn repeat<F: Future<Output = bool> + Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        call: impl Fn(Arc<Self>, usize) -> F,
    ) {
        let mut calls = Vec::new();
        while !self.is_done.load(Ordering::Relaxed) {
            let (users, name, began) = (
                Arc::clone(self),
                name.to_owned(),
                self.cluster.recorder.now(),
            );
            let call = call(Arc::clone(self), calls.len());
            calls.push(spawn(async move {
                let is_answered = timeout(CALL_TIMEOUT, call).await.unwrap_or(false);
                users.record(&name, began, is_answered);
            }));
            sleep(CALL_INTERVAL).await;
        }
        for call in calls {
            call.await.ok();
        }
    }

    /// Calls a public service from outside, and any other one by its name.
    async fn call_service(self: Arc<Self>, name: String) {
        let service = self.stage.service(&name).expect("it is a subject");
        let to = service
            .public
            .clone()
            .unwrap_or_else(|| by_name(&name, service.port));
        let order = request(&self.stage, &name, to, &mut BTreeSet::new());
        let call = |users: Arc<Self>, turn: usize| {
            let (order, name) = (Arc::clone(&order), name.clone());
            async move {
                if order.to.ingress != stacks::Ingress::Name {
                    let host = users.ingress(turn);
                    return users
                        .cluster
                        .traffic
                        .call_once(&users.env.net, &host, order)
                        .await;
                }
                match users.source(&name, turn) {
                    Some(container) => container.call(order).await,
                    None => false,
                }
            }
        };
        self.repeat(&name, call).await;
    }

    /// The host to which an outside client connects.
    fn ingress(&self, turn: usize) -> String {
        let turn = match self.stage.ingress {
            Ingress::FloatingIp { .. } => return floating_ip::ADDRESS.to_owned(),
            Ingress::LoadBalancer { .. } => turn,
            Ingress::Machine(_) => 0,
        };
        let (avoided, now) = (lock(&self.avoided), self.cluster.recorder.now());
        let is_used = |name: &String| avoided.get(name).is_none_or(|from| now < *from);
        let workers = self.stage.blueprint.active_workers();
        let mut names = Vec::from_iter(workers.map(|worker| worker.name.clone()));
        if names.iter().any(is_used) {
            names.retain(is_used);
        }
        names.swap_remove(turn % names.len())
    }

    /// The container from which an internal service is called: one of its callers, so that the
    /// request crosses the same links as theirs, or else one of its own.
    fn source(&self, service: &str, turn: usize) -> Option<Arc<Application>> {
        let (servers, isolated) = (self.cluster.traffic.servers(), lock(&self.isolated));
        [self.stage.callers(service), vec![service]]
            .into_iter()
            .find_map(|names| {
                let all = servers
                    .iter()
                    .filter_map(|server| server.application.as_ref());
                let fitting = Vec::from_iter(all.filter(|container| {
                    let own = &container.assignment.spec.name;
                    names.contains(&own.as_str()) && !isolated.contains(&container.host)
                }));
                turn.checked_rem(fitting.len())
                    .map(|index| Arc::clone(fitting[index]))
            })
    }

    async fn probe_ingress(self: Arc<Self>) {
        let address = format!("{}:{CLOSED_PORT}", self.ingress(0));
        let call = |users: Arc<Self>, _: usize| {
            let address = address.clone();
            async move {
                let error = users.env.net.connect(&address).await.err();
                error.is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
            }
        };
        self.repeat(INGRESS_CALLER, call).await;
    }

    async fn write_keys(self: Arc<Self>) {
        let options = client::Options {
            timeout: CALL_TIMEOUT,
            ..self.cluster.access.client_options()
        };
        let endpoints = crate::run::endpoints(&self.cluster.manager_names());
        let client = Arc::new(client::Client::with_options(
            &self.env,
            &self.tasks,
            endpoints,
            options,
        ));
        let call = |users: Arc<Self>, turn: usize| {
            let (client, key) = (Arc::clone(&client), format!("w/{turn}"));
            async move {
                let put = client.put(key.as_bytes(), "", client::WriteOptions::default());
                let is_written = put.await.is_ok();
                lock(&users.acknowledged_keys).extend(is_written.then_some(key));
                is_written
            }
        };
        self.repeat(KEYS_CALLER, call).await;
    }

    fn kafka_client(&self) -> streams::client::Client {
        let brokers = crate::streams::locator(&self.cluster, self.cluster.manager_names());
        let distance = self
            .cluster
            .plan
            .trial
            .as_ref()
            .and_then(|it| it.stage.blueprint.settings.zone_round_trip_ms);
        let timeout = BROKER_TIMEOUT + 2 * Duration::from_millis(distance.unwrap_or(0));
        streams::client::Client::new(&self.env, HOST.to_owned(), brokers, timeout)
    }

    /// As in Kafka's producers, calls wait in a queue, and one request stands for all that wait.
    async fn produce(self: Arc<Self>, number: u32, partition: Partition) {
        let (name, place, recorder) = (
            partition.caller(),
            place_of(&partition),
            &self.cluster.recorder,
        );
        let rng = self.cluster.world.stream(&name);
        let mut producer = Producer::new(
            self.kafka_client(),
            self.records.clone(),
            rng,
            (number, false),
            0,
        );
        let mut oldest = recorder.now();
        while !self.is_done.load(Ordering::Relaxed) {
            let began = recorder.now();
            let is_written = producer.produce(&place, 1).await;
            while is_written && oldest <= began || oldest + CALL_TIMEOUT < recorder.now() {
                self.record(&name, oldest, is_written);
                oldest += CALL_INTERVAL;
            }
            sleep((began + CALL_INTERVAL).saturating_sub(recorder.now())).await;
        }
    }
}

/// A request to `service` that follows each dependency once. A service that is `visited` again
/// responds without further calls, which ends cycles.
fn request(
    stage: &Stage,
    service: &str,
    to: Destination,
    visited: &mut BTreeSet<String>,
) -> Arc<Order> {
    let mut needs = Vec::new();
    if visited.insert(service.to_owned())
        && let Some(service) = stage.service(service)
    {
        for group in &service.needs {
            let called = group.iter().filter_map(|name| stage.service(name));
            needs.push(Vec::from_iter(called.map(|called| {
                let name = &called.spec.name;
                request(stage, name, by_name(name, called.port), visited)
            })));
        }
    }
    Arc::new(Order {
        to,
        method: "POST",
        is_post: true,
        needs,
        ..Order::default()
    })
}

fn by_name(service: &str, port: u16) -> Destination {
    Destination {
        ingress: stacks::Ingress::Name,
        host: format!("{service}{DOMAIN}"),
        port,
        targets: Some(vec![(service.to_owned(), port)]),
        ..Destination::default()
    }
}

fn place_of(partition: &Partition) -> TopicPartition {
    TopicPartition::new(&partition.topic, partition.number as i32)
}
