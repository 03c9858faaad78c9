//! The model of a topic's shape and settings, and requests about brokers.
//!
//! Any broker may describe an old state, except for the changes that it has acknowledged itself. So
//! the whole life of a topic is audited over one connection.

use super::Auditor;
use crate::streams::history::{REPLICATED, TopicPartition};
use crate::streams::requests::*;
use api_types::Call;
use api_types::operations::{
    ActivateBroker, AddPartitions, CancelRebalance, DrainBroker, SetTopic, StartRebalance,
};
use api_types::params::{MEMBER, TOPIC};
use api_types::streams::{PartitionsRequest, SettingsRequest};
use base::types::NodeId;
use kafka::apis::{CREATE_TOPICS, DELETE_TOPICS, METADATA, OFFSET_FETCH};
use rand::RngExt;
use std::collections::BTreeMap;
use std::time::Duration;
use stream::ErrorCode::*;
use stream_log::records::{ProducerStamp, Record, encode};

const POLICY: &str = "cleanup.policy";
/// The first three each refuse the record of [`Auditor::try_settings`], in this order.
const SETTINGS: [(&str, &str); 5] = [
    ("max.message.bytes", "100"),
    (POLICY, "compact"),
    ("message.timestamp.before.max.ms", "1000"),
    ("retention.ms", "-1"),
    ("flush.ms", "7"),
];

#[derive(Clone, Default)]
struct Topic {
    name: String,
    partitions: i32,
    settings: BTreeMap<&'static str, &'static str>,
}

impl Auditor {
    pub(super) async fn manage_topic(&mut self) -> Option<()> {
        self.draw_places(1)?;
        let (address, name) = (&self.client.next_broker(), &self.new_name());
        let mut topic = message!(Topic, name: name.clone(), partitions: self.pick(&[1, 2]));
        let setting = self.pick(&SETTINGS);
        let mut create = create_topic(name, (topic.partitions, -1), vec![config(setting)]);
        self.client.require(METADATA, 4..=i16::MAX);
        if self.client.version(CREATE_TOPICS) >= 1 && self.rng.random() {
            create.validate_only = true;
            self.ask(address, &create).await?;
            self.expect(address, &metadata(&[name]), UnknownTopicOrPartition)
                .await?;
            create.validate_only = false;
        }
        if self.rng.random_bool(0.2) {
            let request = message!(MetadataRequest, topics: metadata(&[name]).topics);
            topic.partitions = self.ask(address, &request).await?.topics[0]
                .partitions
                .len() as i32;
        } else {
            self.ask(address, &create).await?;
            topic.settings.extend([setting]);
        }
        self.expect(address, &create, TopicAlreadyExists).await?;
        for _ in 0..self.rng.random_range(1..5) {
            topic = self.change_topic(address, topic).await?;
            self.compare_topic(address, &topic).await?;
        }
        self.try_settings(address, &topic).await?;
        self.delete_topic(address, name).await
    }

    /// A new topic of the same name must not inherit committed offsets.
    async fn delete_topic(&mut self, address: &str, name: &str) -> Option<()> {
        let (mut delete, place) = (delete_topic(name), TopicPartition::new(name, 0));
        let target = (&place, self.client.topic_id(&place));
        let coordinator = self.client.coordinator(0, name).await?;
        let topics = vec![commit_topic(target, message!(CommitPartition))];
        self.ask(
            &coordinator,
            &message!(OffsetCommitRequest, group_id: name.into(), topics),
        )
        .await?;
        if self.client.version(DELETE_TOPICS) >= 6 {
            delete.topics = vec![message!(TopicToDelete, topic_id: target.1)];
        }
        self.ask(address, &delete).await?;
        self.expect(address, &metadata(&[name]), UnknownTopicOrPartition)
            .await?;
        self.recorder
            .sometimes("a topic matched its model until its deletion");
        if self.rng.random() {
            self.client
                .call(address, &create_topic(name, (1, -1), vec![]))
                .await
                .ok()?;
        }
        self.client.require(OFFSET_FETCH, 1..=9);
        let got = offsets_in(
            self.ask(&coordinator, &fetch_offsets(name, &[target]))
                .await?,
        );
        self.same(
            "the offset of a deleted topic",
            got[0].partitions[0].committed_offset,
            -1,
        )
    }

    async fn change_topic(&mut self, address: &str, before: Topic) -> Option<Topic> {
        let (mut topic, name) = (before.clone(), &before.name);
        let (setting, validate_only) = (self.pick(&SETTINGS), self.rng.random_bool(0.25));
        match self.rng.random_range(0..7) {
            0 => {
                topic.settings = [setting].into();
                let mut request = alter_configs(name, vec![config(setting)]);
                request.validate_only = validate_only;
                self.ask(address, &request).await?;
            }
            1 => {
                topic.partitions += 1;
                if validate_only || self.rng.random() {
                    self.ask(address, &grow(name, topic.partitions, validate_only))
                        .await?;
                } else {
                    let (call, partitions) = (
                        Call::<AddPartitions>::new().with(&TOPIC, name),
                        topic.partitions as u32,
                    );
                    let got = self
                        .http(address, call.body(&PartitionsRequest { partitions }))
                        .await?;
                    self.same("AddPartitions", got.partitions, partitions);
                }
            }
            // Two edits at once must not undo each other.
            2 | 3 => {
                let other = ("flush.messages", self.pick(&["1", "2", "3"]));
                topic.settings.extend([setting, other]);
                if self.rng.random_bool(0.3) {
                    topic.settings.remove(other.0);
                }
                let value = topic.settings.get(other.0).map(|value| value.to_string());
                let body = message!(SettingsRequest, settings: [(other.0.into(), value)].into());
                let request = change_config(name, 0, setting);
                self.client.send(address, &request).await.ok()?;
                let set = self
                    .http(
                        address,
                        Call::<SetTopic>::new().with(&TOPIC, name).body(&body),
                    )
                    .await;
                let response = self
                    .client
                    .receive::<IncrementalAlterConfigsRequest>(address)
                    .await
                    .ok()?;
                self.same_code(&request, response.responses[0].error_code, None)?;
                return set.map(|_| topic);
            }
            _ => {
                let (operation, change, value) =
                    match (self.rng.random_range(0..3), topic.settings.get(POLICY)) {
                        (_, Some(&"delete,compact")) => (3, (POLICY, "delete"), Some("compact")),
                        (0, None) => (2, (POLICY, "compact"), Some("delete,compact")),
                        (1, _) => (0, setting, Some(setting.1)),
                        _ => (1, setting, None),
                    };
                topic.settings.remove(change.0);
                topic.settings.extend(value.map(|value| (change.0, value)));
                let mut request = change_config(name, operation, change);
                request.validate_only = validate_only;
                self.ask(address, &request).await?;
            }
        }
        Some(if validate_only { before } else { topic })
    }

    async fn compare_topic(&mut self, address: &str, topic: &Topic) -> Option<()> {
        let (mut request, mut expected) =
            (describe_configs(2, &topic.name), topic.settings.clone());
        if self.rng.random_bool(0.2) {
            request.resources[0].configuration_keys = Some(vec![POLICY.into()]);
            expected.retain(|name, _| *name == POLICY);
        }
        let configs = self.ask(address, &request).await?.results.pop()?.configs;
        let own = configs
            .iter()
            .filter(|config| !config.is_default && config.config_source != 5);
        let own = own.map(|config| (&*config.name, config.value.as_deref().unwrap_or_default()));
        self.same("DescribeConfigs", own.collect(), expected)?;
        let got = self
            .ask(address, &metadata(&[&topic.name]))
            .await?
            .topics
            .pop()?;
        let numbers = got
            .partitions
            .iter()
            .map(|partition| partition.partition_index);
        self.same(
            "Metadata",
            Vec::from_iter(numbers),
            (0..topic.partitions).collect(),
        )
    }

    /// Sends a long and old record without a key, if the broker leads a partition.
    async fn try_settings(&mut self, address: &str, topic: &Topic) -> Option<()> {
        let record = message!(Record, timestamp: 1, value: Some(vec![0; 100].into()));
        let batch = encode(&[record], ProducerStamp::NONE);
        let mut rules = SETTINGS
            .iter()
            .zip([MessageTooLarge, InvalidRecord, InvalidTimestamp]);
        let code = rules.find_map(|(setting, code)| topic.settings.get(setting.0).and(Some(code)));
        for partition in 0..topic.partitions {
            let place = TopicPartition::new(&topic.name, partition);
            if self.client.leader(&place).await?.0 == address && self.client.is_connected(address) {
                let request = produce((&place, self.client.topic_id(&place)), batch.clone().into());
                self.expect(address, &request, code).await?;
                let keeps_all = topic.settings.get(POLICY) == Some(&"compact");
                self.expect(
                    address,
                    &delete_records(&place, -1),
                    keeps_all.then_some(PolicyViolation),
                )
                .await?;
            }
        }
        Some(())
    }

    /// Adds a partition to the topic that producers and groups use.
    pub(super) async fn grow(&mut self) -> Option<()> {
        let (count, address) = (
            self.recorder.topics().first()?.partitions + 1,
            self.client.next_broker(),
        );
        let response = self
            .client
            .call(&address, &grow(REPLICATED, count, false))
            .await
            .ok()?;
        let known = &mut self.recorder.edit().topics[0].partitions;
        (response.results[0].error_code == 0).then(|| *known = count.max(*known))
    }

    pub(super) async fn manage_brokers(&mut self) -> Option<()> {
        let (address, mut places) = self.draw_led(1).await?;
        let (address, (place, _)) = (&address, places.pop()?);
        let request = message!(DescribeClusterRequest, include_fenced_brokers: self.rng.random());
        let brokers = self.ask(address, &request).await?.brokers;
        let id = brokers.get(self.rng.random_range(0..3))?.broker_id;
        match self.rng.random_range(0..4) {
            0 => {
                let node = NodeId(id as u64);
                self.http(address, Call::<DrainBroker>::new().with(&MEMBER, node))
                    .await;
                self.env.clock.sleep(Duration::from_millis(200)).await;
                self.http(address, Call::<ActivateBroker>::new().with(&MEMBER, node))
                    .await?;
            }
            1 => _ = self.http(address, Call::<StartRebalance>::new()).await?,
            2 => _ = self.http(address, Call::<CancelRebalance>::new()).await?,
            _ => {}
        }
        let moves = self
            .ask(address, &message!(ListPartitionReassignmentsRequest))
            .await?;
        for moving in moves.topics.iter().flat_map(|topic| &topic.partitions) {
            let mut changed = moving
                .adding_replicas
                .iter()
                .chain(&moving.removing_replicas);
            self.same(
                "an unlisted replica",
                changed.find(|id| !moving.replicas.contains(id)),
                None,
            );
        }
        let partitions = vec![place.partition];
        let topics = Some(vec![
            message!(LogDirTopic, topic: place.topic.clone(), partitions),
        ]);
        let dir = self
            .ask(address, &DescribeLogDirsRequest { topics })
            .await?
            .results
            .pop()?;
        for topic in dir.topics {
            let numbers = topic.partitions.iter().map(|size| size.partition_index);
            self.same(
                "DescribeLogDirs",
                (&topic.name, numbers.collect()),
                (&place.topic, vec![place.partition]),
            );
        }
        Some(())
    }
}
