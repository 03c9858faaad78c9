//! The users of a rehearsed cluster. They call its services, write keys and produce records.

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::traffic::caller::{self, HOST};
use base::sync::lock;
use madsim::task::{JoinHandle, spawn};
use madsim::time::sleep;
use rehearsal::{CALL_INTERVAL, CALL_TIMEOUT, Damage, KEYS_CALLER, Layout, Partition, Stage};
use rt::{Env, TaskGroup};
use scenarios::{Caller, failure};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::calls::Call;
use workloads::streams::fetch::Fetcher;
use workloads::streams::history::{StreamRecorder, TopicPartition};
use workloads::streams::producer::Producer;
use workloads::streams::{self, finish};

/// How long a producer waits for a broker, before it asks another one for the leader.
const BROKER_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Users {
    cluster: Cluster,
    env: Env,
    tasks: TaskGroup,
    /// The workers to which a load balancer sends calls.
    entrances: Mutex<Vec<String>>,
    acknowledged_keys: Mutex<Vec<String>>,
    records: StreamRecorder,
    is_done: AtomicBool,
    loops: Mutex<Vec<JoinHandle<()>>>,
}

impl Users {
    pub(super) fn start(cluster: &Cluster, stage: &Stage, layout: &Layout) -> Arc<Users> {
        let recorder = cluster.recorder.clone();
        let users = Arc::new(Users {
            cluster: cluster.clone(),
            env: cluster.world.env(HOST, NoJournal),
            tasks: TaskGroup::default(),
            entrances: Mutex::new(cluster.worker_names()),
            acknowledged_keys: Mutex::default(),
            records: StreamRecorder::new(move || recorder.now()),
            is_done: AtomicBool::new(false),
            loops: Mutex::default(),
        });
        let mut loops = vec![spawn(Arc::clone(&users).write_keys())];
        for service in &stage.services {
            let timeout_ms = CALL_TIMEOUT.as_millis() as u64;
            let caller = service.entrance.map(|through| Caller {
                through,
                timeout_ms,
                ..Caller::default()
            });
            if let Some(client) =
                caller.and_then(|it| caller::Client::of(cluster, &it, service.spec.clone()))
            {
                loops.push(spawn(
                    Arc::clone(&users).call_service(service.spec.name.clone(), client),
                ));
            }
        }
        for (number, partition) in (1..).zip(layout.probed()) {
            loops.push(spawn(Arc::clone(&users).produce(number, partition.clone())));
        }
        *lock(&users.loops) = loops;
        users
    }

    /// The load balancer leaves out the machines that it cannot reach, unless there is no other.
    pub(super) fn avoid(&self, damage: &Damage) {
        let mut entrances = lock(&self.entrances);
        if entrances.iter().any(|name| !damage.is_away(name)) {
            entrances.retain(|name| !damage.is_away(name));
        }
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
        if let Some(leader) = cluster.leader().and_then(|name| cluster.handle(&name)) {
            match crate::procedure::read_keys(&leader).await {
                Ok(found) => {
                    if let Some(key) = lock(&self.acknowledged_keys)
                        .iter()
                        .find(|key| !found.contains_key(*key))
                    {
                        recorder.fail(failure!(Durability, "acknowledged_writes_lost: {key}"));
                    }
                }
                Err(failure) => recorder.fail(failure),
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
            calls.push(spawn(async move { users.record(&name, began, call.await) }));
            sleep(CALL_INTERVAL).await;
        }
        for call in calls {
            call.await.ok();
        }
    }

    async fn call_service(self: Arc<Self>, name: String, client: caller::Client) {
        let client = Arc::new(client);
        let call = |users: Arc<Self>, turn: usize| {
            let entrances = lock(&users.entrances);
            let (client, worker) = (
                Arc::clone(&client),
                entrances[turn % entrances.len()].clone(),
            );
            async move { client.try_once(&worker, None).await.is_ok() }
        };
        self.repeat(&name, call).await;
    }

    async fn write_keys(self: Arc<Self>) {
        let options = client::Options {
            timeout: CALL_TIMEOUT,
            ..client::Options::default()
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

fn place_of(partition: &Partition) -> TopicPartition {
    TopicPartition::new(&partition.topic, partition.number as i32)
}
