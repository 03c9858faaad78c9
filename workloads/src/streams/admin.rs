//! Creates topics, and removes and creates one of them again and again.

use super::client::{Client, error};
use super::history::{AGING, AGING_RETENTION, COMPACTED, RESIZED, StreamRecorder, TIERED, Topic};
use crate::salt::Salted;
use kafka::apis::{ALTER_REASSIGNMENTS, CREATE_TOPICS, DELETE_TOPICS, METADATA};
use kafka::messages::admin::{
    ConfigValue, CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse, NewTopic, TopicToDelete,
};
use kafka::messages::cluster::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use kafka::messages::replicas::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignPartition,
    ReassignTopic,
};
use rand::Rng;
use rand::seq::SliceRandom;
use std::time::Duration;
use stream::ErrorCode;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Number of topics in a short run.
const SHORT_TOPICS: usize = 3;
/// Name of the topic that is removed and created again.
pub(super) const REPLACED: &str = "replaced";
/// Settings of the compacted topic. Reading it at the end takes less time than tombstones stay.
const COMPACTION: [(&str, &str); 2] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "6000"),
];
const REMOTE_STORAGE: [(&str, &str); 2] = [
    ("remote.storage.enable", "true"),
    ("local.retention.bytes", "0"),
];

/// Settings that change no result for clients. In short runs, each topic draws some of them.
const DRAWN: [(&str, &str); 3] = [
    ("segment.ms", "300"),
    ("max.compaction.lag.ms", "500"),
    ("message.timestamp.type", "LogAppendTime"),
];

/// Lets a topic accept records while the clock of its leader is far behind.
pub(super) fn any_time() -> ConfigValue {
    config(("message.timestamp.after.max.ms", &i64::MAX.to_string()))
}

fn config((name, value): (&str, &str)) -> ConfigValue {
    ConfigValue {
        name: name.to_owned(),
        value: Some(value.to_owned()),
    }
}

pub struct Admin {
    pub client: Client,
    pub recorder: StreamRecorder,
    pub rng: Salted,
    /// Replicas of most topics.
    pub replicas: i16,
    /// `retention.bytes` of the topic that has it.
    pub retention_bytes: u64,
    /// Above 1, only some of the topics are created, and the replaced one lives much shorter.
    pub speedup: u32,
}

impl Admin {
    /// Creates the topics, and changes them until `is_done`.
    pub async fn run(&mut self, is_done: impl Fn() -> bool) {
        let (partitions, retention) = (self.rng.random_range(1..=3), self.retention_bytes);
        let mut topics = vec![
            ("replicated", partitions, self.replicas, None),
            ("single", 1, 1, None),
            (REPLACED, 1, self.replicas, None),
            ("short", 1, self.replicas, Some(retention)),
            (COMPACTED, 1, self.replicas, None),
            (TIERED, 1, self.replicas, None),
        ];
        if self.speedup > 1 {
            topics.extend([
                (AGING, 1, self.replicas, Some(0)),
                (RESIZED, 1, self.replicas, None),
            ]);
            // A short run would spend half of its time on creating them all.
            topics[1..].shuffle(&mut self.rng);
            topics.truncate(SHORT_TOPICS);
        }
        let replaces = topics.iter().any(|(name, ..)| *name == REPLACED);
        let resizes = topics.iter().any(|(name, ..)| *name == RESIZED);
        for (name, partitions, replicas, retention) in topics {
            self.create((name, partitions, replicas), retention, &is_done)
                .await;
        }
        while resizes && !is_done() {
            self.resize().await;
            if replaces {
                break;
            }
            self.client.clock.sleep(2 * RETRY_PAUSE).await;
        }
        while replaces && !is_done() {
            let pause = Duration::from_millis(self.rng.random_range(2_000..15_000));
            self.client.clock.sleep(pause / self.speedup.pow(2)).await;
            if is_done() || !self.remove(REPLACED, &is_done).await {
                return;
            }
            self.create((REPLACED, 1, self.replicas), None, &is_done)
                .await;
            self.recorder
                .sometimes("a topic was removed and created again");
        }
    }

    /// Creates a topic, unless `is_done` before that is possible.
    pub async fn create(
        &mut self,
        (name, partitions, replicas): (&str, i32, i16),
        retention_bytes: Option<u64>,
        is_done: &impl Fn() -> bool,
    ) {
        let mut configs = match retention_bytes {
            _ if name == AGING => vec![config((
                "retention.ms",
                &AGING_RETENTION.as_millis().to_string(),
            ))],
            Some(bytes) => vec![config(("retention.bytes", &bytes.to_string()))],
            None if name == COMPACTED => COMPACTION.map(config).into(),
            None if name == TIERED => REMOTE_STORAGE.map(config).into(),
            None => Vec::new(),
        };
        configs.push(any_time());
        if self.speedup > 1 {
            configs.extend(
                DRAWN
                    .into_iter()
                    .filter(|_| self.rng.random_bool(0.25))
                    .map(config),
            );
        }
        let request = CreateTopicsRequest {
            topics: vec![NewTopic {
                name: name.to_owned(),
                num_partitions: partitions,
                replication_factor: replicas,
                configs,
                ..NewTopic::default()
            }],
            timeout_ms: 10_000,
            ..CreateTopicsRequest::default()
        };
        let began = self.recorder.now();
        while !is_done() {
            if let Some(first_epochs) = self.try_create(&request).await {
                let created = began..self.recorder.now();
                self.recorder.edit().topics.push(Topic {
                    name: name.to_owned(),
                    partitions,
                    retention_bytes,
                    first_epochs,
                    created,
                    removed: None,
                });
                return;
            }
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the first leader epoch of each partition, if the topic exists now.
    async fn try_create(&mut self, request: &CreateTopicsRequest) -> Option<Vec<i32>> {
        let address = self.any_broker().await?;
        let created = self.client.call(&address, CREATE_TOPICS, request).await;
        let created: CreateTopicsResponse = created.ok()?;
        // An attempt without an answer may have created it.
        match error(created.topics[0].error_code) {
            None | Some(ErrorCode::TopicAlreadyExists) => {}
            Some(_) => return None,
        }
        // This broker knows the new topic. Others may still know an earlier one of the name.
        let name = created.topics[0].name.clone();
        let wanted = MetadataRequest {
            topics: Some(vec![MetadataRequestTopic::named(&name)]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        let known = self.client.call(&address, METADATA, &wanted).await;
        let known: MetadataResponse = known.ok()?;
        let partitions = known.topics[0].partitions.iter();
        // Without a leader, it is the last epoch of the earlier topic.
        let epochs =
            partitions.map(|partition| partition.leader_epoch + i32::from(partition.leader_id < 0));
        let epochs: Vec<i32> = epochs.collect();
        (!epochs.is_empty()).then_some(epochs)
    }

    /// Removes a topic. False if nobody knows whether a request will still be executed: then the
    /// name must not be used again.
    async fn remove(&mut self, name: &str, is_done: &impl Fn() -> bool) -> bool {
        let now = self.recorder.now();
        let is_it = |topic: &&mut Topic| topic.name == name && topic.removed.is_none();
        if let Some(topic) = self.recorder.edit().topics.iter_mut().find(is_it) {
            topic.removed = Some(now);
        }
        let request = DeleteTopicsRequest {
            topics: vec![TopicToDelete {
                name: Some(name.to_owned()),
                ..TopicToDelete::default()
            }],
            topic_names: Vec::new(),
            timeout_ms: 10_000,
        };
        let address = loop {
            match self.any_broker().await {
                Some(address) => break address,
                None if is_done() => return false,
                None => self.client.clock.sleep(RETRY_PAUSE).await,
            }
        };
        let removed = self.client.call(&address, DELETE_TOPICS, &request).await;
        let removed: Option<DeleteTopicsResponse> = removed.ok();
        let code = removed.map(|removed| removed.responses[0].error_code);
        code == Some(0) && !is_done()
    }

    /// Gives [`RESIZED`] one to three replicas on any brokers, or ends their move.
    async fn resize(&mut self) -> Option<()> {
        let brokers = self.client.refresh(&[]).await.ok()?.brokers;
        let mut ids: Vec<i32> = brokers.iter().map(|broker| broker.node_id).collect();
        ids.shuffle(&mut self.rng);
        let address = self.client.broker(*ids.last()?)?;
        ids.truncate(self.rng.random_range(0..=3));
        let partitions = vec![ReassignPartition {
            partition_index: 0,
            replicas: (!ids.is_empty()).then_some(ids),
        }];
        let request = AlterPartitionReassignmentsRequest {
            topics: vec![ReassignTopic {
                name: RESIZED.to_owned(),
                partitions,
            }],
            ..AlterPartitionReassignmentsRequest::default()
        };
        let answer = self
            .client
            .call(&address, ALTER_REASSIGNMENTS, &request)
            .await;
        let answer: AlterPartitionReassignmentsResponse = answer.ok()?;
        let is_accepted = answer.responses[0].partitions[0].error_code == 0;
        is_accepted.then(|| self.recorder.sometimes("a partition was reassigned"))
    }

    async fn any_broker(&mut self) -> Option<String> {
        let brokers = self.client.refresh(&[]).await.ok()?.brokers;
        let place = self.rng.random_range(0..brokers.len().max(1));
        self.client.broker(brokers.get(place)?.node_id)
    }
}
