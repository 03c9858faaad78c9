//! Takes the measures of streams that a scenario expects. Only runs that need them have the clients
//! for that: a producer that probes one partition, and a client that asks for the replicas.

use super::{StreamClients, address};
use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::env::task::{JoinHandle, spawn_on};
use crate::run::report::Report;
use base::types::{GroupId, NodeId};
use kafka::messages::cluster::{MetadataRequest, MetadataResponse};
use madsim::runtime::Handle;
use madsim::time;
use scenarios::Topic;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use topics::Partition;
use workloads::nemesis::{FaultLog, Period};
use workloads::salt::Salted;
use workloads::streams::client::{Client, Locator};
use workloads::streams::history::{StreamRecorder, TopicPartition};
use workloads::streams::load;
use workloads::streams::measures::{MEASURES, Observations, ReplicaSample};
use workloads::streams::producer::Producer;

/// Pause between two records of the probing producer, and between two samples.
const PAUSE: Duration = Duration::from_millis(200);
/// How long these clients wait for an answer. Their timeouts are part of what is measured.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Number of the probing producer.
const PROBER: u32 = 20;

/// The streams of a run, as faults and measures see them. A clone is the same observer.
#[derive(Clone)]
pub struct StreamObserver {
    pub(super) cluster: Cluster,
    pub(super) recorder: StreamRecorder,
    locator: Locator,
    seen: Arc<Mutex<Observations>>,
    is_finished: Arc<AtomicBool>,
}

impl StreamClients {
    /// Starts the clients that only this scenario has. Those that write stop after `done`.
    pub fn observe(&mut self, done: &Arc<AtomicBool>) -> StreamObserver {
        let observer = StreamObserver {
            cluster: self.cluster.clone(),
            recorder: self.recorder.clone(),
            locator: self.locator.clone(),
            seen: Arc::default(),
            is_finished: Arc::default(),
        };
        self.start_further(&observer, done);
        if observer.expects(&["record_pause_ms", "record_resumed_ms"]) {
            self.spawn("prober", observer.clone().probe(Arc::clone(done)));
        }
        if observer.expects(&["under_replicated", "stray_replicas", "replicas_restored_ms"]) {
            drop(spawn_on_new_host(
                "monitor",
                observer.clone().sample_repeatedly(),
            ));
        }
        observer
    }
}

impl StreamObserver {
    /// The manager that leads the first partition of `topic`, as the managers know it.
    pub fn leader_of(&self, topic: &str) -> Option<String> {
        self.name_of(self.partition(topic)?.1.leader)
    }

    /// The manager that coordinates the group of the steady members, or else that of the readers.
    pub fn coordinator(&self) -> Option<String> {
        let group = match self.cluster.plan.scenario.streams.members {
            0 => super::READERS,
            _ => super::further::STEADY,
        };
        let (_, offsets) = self.partition(topics::OFFSETS)?;
        self.name_of(offsets.holder(workloads::streams::share_of(group)).node)
    }

    /// Whether a partition has other voters than it should have.
    pub fn is_moving(&self) -> bool {
        let state = self.control_leader().map(|handle| handle.cluster());
        state.is_some_and(|state| state.streams.partitions.values().any(is_moving))
    }

    /// Whether that has happened after the faults which the scenario measures.
    pub(super) fn settle(&self) -> Result<(), &'static str> {
        let seen = &mut *self.seen();
        if self.expects(&["space_freed_ms"]) && seen.space_freed.is_none() {
            if !self.is_space_freed() {
                return Err("retention frees no disk space");
            }
            seen.space_freed = Some(self.recorder.now() - seen.calm);
        }
        let is_restored = |sample: &ReplicaSample| {
            sample.at >= seen.calm && sample.under_replicated + sample.moving == 0
        };
        if self.expects(&["stray_replicas", "replicas_restored_ms"])
            && !seen.replicas.iter().any(is_restored)
        {
            return Err("partitions lack replicas");
        }
        self.is_finished.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Adds the expected measures to `report`. `faults` is the time with faults.
    pub fn measure(&self, happened: &FaultLog, faults: Period, report: &mut Report) {
        let scenario = &self.cluster.plan.scenario;
        let mut assignments = self.recorder.edit().assignments.clone();
        assignments.retain(|assignment| assignment.member.starts_with(super::further::STEADY));
        let seen = Observations {
            assignments,
            members: scenario.streams.members as usize,
            partitions: scenario.streams.partitions.cast_signed(),
            ..self.seen().clone()
        };
        let expected = scenario.expect.iter();
        for expectation in
            expected.filter(|expectation| MEASURES.contains(&expectation.measure.as_str()))
        {
            let period = match &expectation.after {
                Some(label) => happened.labels.get(label).copied(),
                None => Some(faults),
            };
            let value = period.and_then(|period| seen.compute(&expectation.measure, period));
            report
                .measures
                .extend(value.map(|value| (expectation.key(), value)));
        }
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A client on a new host, with random numbers for what it does.
    pub(super) fn client(&self, host: &str, timeout: Duration) -> (Client, Salted) {
        self.cluster.world.network.add_host(host);
        let env = self.cluster.world.env(host, NoJournal);
        let client = Client::new(&env, host.to_owned(), self.locator.clone(), timeout);
        (client, Salted::new(&env.rngs, "actions"))
    }

    /// The first partition of `topic`.
    pub(super) fn partition(&self, topic: &str) -> Option<(GroupId, Partition)> {
        let state = self.control_leader()?.cluster();
        let mut partitions = state.streams.partitions.iter();
        let found =
            partitions.find(|(_, partition)| partition.topic == topic && partition.number == 0);
        found.map(|(group, partition)| (*group, partition.clone()))
    }

    /// The name of a manager that runs.
    pub(super) fn name_of(&self, node: NodeId) -> Option<String> {
        let mut statuses = self.cluster.statuses().into_iter();
        let found = statuses.find(|(_, status)| status.id == node);
        found.map(|(name, _)| name)
    }

    fn control_leader(&self) -> Option<manager_api::Handle> {
        self.cluster.handle(&self.cluster.leader()?)
    }

    fn expects(&self, measures: &[&str]) -> bool {
        let mut expected = self.cluster.plan.scenario.expect.iter();
        expected.any(|expectation| measures.contains(&expectation.measure.as_str()))
    }

    async fn probe(self, done: Arc<AtomicBool>) {
        let (client, rng) = self.client("prober", TIMEOUT);
        let mut producer = Producer::new(client, self.recorder.clone(), rng, (PROBER, false), 0);
        let place = TopicPartition::new(Topic::Replicated.name(), 0);
        let on_written = || self.seen().acknowledged.push(self.recorder.now());
        let is_done = || done.load(Ordering::Relaxed);
        load::write_steadily(&mut producer, (&place, PAUSE), on_written, is_done).await;
    }

    async fn sample_repeatedly(self) {
        let (mut client, _) = self.client("monitor", TIMEOUT);
        while !self.is_finished.load(Ordering::Relaxed) {
            let sample = self.sample(&mut client).await;
            self.seen().replicas.extend(sample);
            time::sleep(PAUSE).await;
        }
    }

    /// Asks the leader of the managers: others may know an older state.
    async fn sample(&self, client: &mut Client) -> Option<ReplicaSample> {
        let (at, leader) = (self.recorder.now(), self.cluster.leader()?);
        let request = MetadataRequest {
            topics: None,
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let answer = client.call(&address(&leader), &request).await;
        let answer: MetadataResponse = answer.ok()?;
        let handle = self.cluster.handle(&leader)?;
        let (state, members) = (handle.cluster(), handle.status().members);
        let is_gone = |node: NodeId| members.iter().all(|member| member.member.id != node.0);
        let mut sample = ReplicaSample {
            at,
            ..ReplicaSample::default()
        };
        for partition in state.streams.partitions.values() {
            sample.stray += usize::from(partition.voters.iter().any(|node| is_gone(*node)));
            let wanted = state.streams.wanted_replicas(partition) as usize;
            // Nothing can restore the only replica.
            if wanted == 1 && !partition.survives(is_gone) {
                continue;
            }
            let topic = answer
                .topics
                .iter()
                .find(|topic| topic.name.as_ref() == Some(&partition.topic));
            let listed = topic.and_then(|topic| topic.partitions.get(partition.number as usize));
            let is_short = listed.is_some_and(|listed| listed.isr_nodes.len() < wanted);
            sample.under_replicated += usize::from(is_short);
            sample.moving += usize::from(is_moving(partition));
        }
        Some(sample)
    }

    /// Whether no replica of the topic with a size limit has more than one segment beyond that.
    fn is_space_freed(&self) -> bool {
        let name = Topic::Short.name();
        let topic = self
            .recorder
            .topics()
            .into_iter()
            .find(|topic| topic.name == name);
        let kept = topic.and_then(|topic| topic.retention_bytes);
        let Some(((group, _), kept)) = self.partition(name).zip(kept) else {
            return false;
        };
        self.cluster.member_names().iter().all(|name| {
            let segments = super::files::segments(name, group).into_iter();
            let bytes: u64 = segments.map(|(_, bytes)| bytes).sum();
            bytes <= kept + self.cluster.plan.knobs.stream_segment_bytes
        })
    }
}

pub(crate) fn is_moving(partition: &Partition) -> bool {
    BTreeSet::from_iter(&partition.replicas) != BTreeSet::from_iter(&partition.voters)
}

pub(super) fn spawn_on_new_host(
    host: &str,
    work: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let node = Handle::current().create_node().name(host).build();
    spawn_on(&node, work)
}
