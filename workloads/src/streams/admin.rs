//! Creates topics, and removes and creates one of them again and again.

use super::client::{Client, error};
use super::history::*;
use super::requests::{self, *};
use crate::salt::Salted;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::time::Duration;
use stream::ErrorCode;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
pub(super) const REMOTE_STORAGE: [(&str, &str); 2] = [
    ("remote.storage.enable", "true"),
    ("local.retention.bytes", "0"),
];

/// Settings that change no result for clients. In generated runs, each topic draws some of them.
const DRAWN: [(&str, &str); 4] = [
    ("segment.ms", "300"),
    ("max.compaction.lag.ms", "500"),
    ("min.compaction.lag.ms", "300"),
    ("min.cleanable.dirty.ratio", "0"),
];

/// Lets a topic accept records while the clock of its leader is far behind.
pub(super) fn any_time() -> ConfigValue {
    config(("message.timestamp.after.max.ms", &i64::MAX.to_string()))
}

pub struct Admin {
    pub client: Client,
    pub recorder: StreamRecorder,
    pub rng: Salted,
    /// Replicas of most topics.
    pub replicas: i16,
    /// `retention.bytes` of the topic that has it.
    pub retention_bytes: u64,
    /// How long tombstones stay. Reading the compacted topic at the end must take less time.
    pub tombstone_ms: u64,
    /// Above 1, the replaced topic lives much shorter.
    pub speedup: u32,
}

impl Admin {
    /// Creates the topics, and changes them until `is_done`. Only the first has several partitions.
    pub async fn run(&mut self, names: &[&str], mut partitions: i32, is_done: impl Fn() -> bool) {
        for name in names {
            let retention = match *name {
                "short" => Some(self.retention_bytes),
                AGING | TRIMMED => Some(0),
                _ => None,
            };
            let replicas = if *name == "single" { 1 } else { self.replicas };
            self.create((name, partitions, replicas), retention, &is_done)
                .await;
            partitions = 1;
        }
        let (replaces, resizes) = (names.contains(&REPLACED), names.contains(&RESIZED));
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
            _ if name == TRIMMED => Vec::from_iter(
                REMOTE_STORAGE
                    .map(config)
                    .into_iter()
                    .take(self.rng.random_range(0..3)),
            ),
            Some(bytes) => vec![config(("retention.bytes", &bytes.to_string()))],
            None if name == COMPACTED => vec![
                config(("cleanup.policy", "compact")),
                config(("delete.retention.ms", &self.tombstone_ms.to_string())),
            ],
            None if name == TIERED => REMOTE_STORAGE.map(config).into(),
            None => Vec::new(),
        };
        configs.push(any_time());
        // Records for the earlier topic of a name may arrive in the later one.
        let has_append_time =
            self.client.is_varied && name != REPLACED && self.rng.random_bool(0.25);
        configs
            .extend(has_append_time.then(|| config(("message.timestamp.type", "LogAppendTime"))));
        if self.client.is_varied {
            configs.extend(
                DRAWN
                    .into_iter()
                    .filter(|_| self.rng.random_bool(0.25))
                    .map(config),
            );
        }
        let request = requests::create_topic(name, (partitions, replicas), configs);
        let began = self.recorder.now();
        while !is_done() {
            if let Some(first_epochs) = self.try_create(&request).await {
                let created = began..self.recorder.now();
                self.recorder.edit().topics.push(Topic {
                    name: name.to_owned(),
                    partitions,
                    retention_bytes,
                    has_append_time,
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
        let created = self.client.call(&address, request).await;
        let created: CreateTopicsResponse = created.ok()?;
        // An attempt without an answer may have created it.
        match error(created.topics[0].error_code) {
            None | Some(ErrorCode::TopicAlreadyExists) => {}
            Some(_) => return None,
        }
        // This broker knows the new topic. Others may still know an earlier one of the name.
        let wanted = requests::metadata(&[&created.topics[0].name]);
        let known = self.client.call(&address, &wanted).await;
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
        let request = requests::delete_topic(name);
        let address = loop {
            match self.any_broker().await {
                Some(address) => break address,
                None if is_done() => return false,
                None => self.client.clock.sleep(RETRY_PAUSE).await,
            }
        };
        let removed = self.client.call(&address, &request).await;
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
        let request = requests::reassign(RESIZED, (!ids.is_empty()).then_some(ids));
        let answer = self.client.call(&address, &request).await;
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
