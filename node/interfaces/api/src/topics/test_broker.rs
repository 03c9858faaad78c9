//! A broker for the test server: topics, records and offsets in memory, on one manager. It has no
//! protocol of consumer groups; tests set their members.
#![allow(clippy::unwrap_used, reason = "only tests use it")]

use bytes::Bytes;
use kafka::Broker;
use kafka::broker::*;
use rt::net::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::{Mutex, MutexGuard};
use stream::ErrorCode;
use stream::backup::Checkpoint;
use stream::follow::{OffsetsPage, Records};
use stream::group::{GroupInfo, GroupSummary, Sender};
use stream::isolation::Isolation;
use stream::offsets::{Commit, Committed, Offsets, TopicPartition};
use stream::restore::RestoreStep;
use stream::topics::{Refusal, Settings, TopicId, check_name};
use stream_log::batch::{self, Header};
use stream_log::records::decode;
use stream_log::validation::ValidBatch;
use tokio::sync::watch;

#[derive(Default)]
struct FakeTopic {
    /// The batches of each partition.
    partitions: Vec<Vec<Bytes>>,
    settings: BTreeMap<String, String>,
}

#[derive(Default)]
struct State {
    topics: BTreeMap<String, FakeTopic>,
    offsets: Offsets,
    groups: BTreeMap<String, GroupInfo>,
}

pub struct FakeBroker {
    /// Id of the manager that leads everything.
    leader: Mutex<i32>,
    state: Mutex<State>,
    written: watch::Sender<()>,
}

impl Default for FakeBroker {
    fn default() -> Self {
        FakeBroker {
            leader: Mutex::new(1),
            state: Mutex::default(),
            written: watch::Sender::new(()),
        }
    }
}

fn refuse<T>(code: ErrorCode, message: &str) -> Result<T, Refusal> {
    let message = message.to_owned();
    Err(Refusal { code, message })
}

fn end(batches: &[Bytes]) -> i64 {
    let last = batches.last().map(|batch| Header::parse(batch).unwrap());
    last.map_or(0, |header| header.next_offset())
}

impl FakeBroker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Another manager leads everything now.
    pub fn set_leader(&self, id: i32) {
        *self.leader.lock().unwrap() = id;
    }

    pub fn set_group(&self, name: &str, group: GroupInfo) {
        self.state().groups.insert(name.to_owned(), group);
    }

    /// Changes the batches of a partition, if this manager leads it.
    fn with<T>(
        &self,
        place: &TopicPartition,
        job: impl FnOnce(&mut Vec<Bytes>) -> T,
    ) -> Result<T, ErrorCode> {
        let mut state = self.state();
        let topic = state.topics.get_mut(&place.topic);
        let index = usize::try_from(place.partition).unwrap();
        let partition = topic.and_then(|topic| topic.partitions.get_mut(index));
        let partition = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        match *self.leader.lock().unwrap() {
            1 => Ok(job(partition)),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    fn change_topic(
        &self,
        name: &str,
        change: impl FnOnce(&mut FakeTopic) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        match self.state().topics.get_mut(name) {
            Some(topic) => change(topic),
            None => refuse(ErrorCode::UnknownTopicOrPartition, "there is no such topic"),
        }
    }
}

/// It follows no topics.
impl SiteFeed for FakeBroker {
    fn records<'a>(
        &'a self,
        partitions: &'a [(u64, i64)],
        _: usize,
        _: Option<u64>,
        _: Option<&'a stream::cut::Cut>,
    ) -> BoxFuture<'a, Vec<Result<Records, ErrorCode>>> {
        let unknown = Err(ErrorCode::UnknownTopicOrPartition);
        Box::pin(ready(vec![unknown; partitions.len()]))
    }

    fn offsets(&self, _: Option<String>, _: Option<u64>) -> Pending<'_, OffsetsPage> {
        Box::pin(ready(Ok(OffsetsPage::default())))
    }
}

impl ReplicaAdmin for FakeBroker {
    fn log_dir(&self) -> Pending<'_, LogDir> {
        Box::pin(ready(Ok(LogDir::default())))
    }

    fn moves(&self) -> Vec<(TopicPartition, Move)> {
        Vec::new()
    }

    fn assign<'a>(&'a self, _: &'a str, _: &'a str, _: Replicas) -> Pending<'a, (), Refusal> {
        Box::pin(ready(stream::topics::refuse(
            ErrorCode::InvalidReplicationFactor,
            "there is one broker",
        )))
    }
}

impl Broker for FakeBroker {
    fn cluster(&self, _: Option<&str>) -> Cluster {
        unreachable!("only Kafka clients ask for this")
    }

    fn topics(&self, names: Option<&[String]>) -> Vec<TopicInfo> {
        let state = self.state();
        let leader = *self.leader.lock().unwrap();
        let partition = PartitionInfo {
            leader: Some(leader),
            leader_epoch: 0,
            replicas: vec![leader],
            in_sync: vec![leader],
            wanted: 1,
        };
        let wanted = |name: &String| names.is_none_or(|names| names.contains(name));
        let topics = state.topics.iter().filter(|(name, _)| wanted(name));
        let info = topics.map(|(name, topic)| TopicInfo {
            id: Default::default(),
            name: name.clone(),
            partitions: vec![partition.clone(); topic.partitions.len()],
        });
        info.collect()
    }

    fn create_on_demand<'a>(&'a self, _: &'a str, _: &'a str) -> Pending<'a, (), Refusal> {
        unreachable!("only Kafka clients ask for this")
    }

    fn position(&self, place: &TopicPartition) -> Result<Position, ErrorCode> {
        self.with(place, |batches| Position {
            start: 0,
            end: end(batches),
            stable: end(batches),
            leader_epoch: 0,
        })
    }

    fn defaults(&self) -> Defaults {
        Defaults::default()
    }

    fn replica_admin(&self) -> &dyn ReplicaAdmin {
        self
    }

    fn produce(
        &self,
        place: &TopicPartition,
        _: TopicId,
        batches: Vec<ValidBatch>,
    ) -> BoxFuture<'static, Vec<Result<Produced, ErrorCode>>> {
        let [batch] = &batches[..] else {
            panic!("an HTTP request is one batch");
        };
        let mut batch = batch.bytes.to_vec();
        let produced = self.with(place, |batches| {
            let base_offset = end(batches);
            batch::stamp(&mut batch, base_offset, 0);
            batches.push(batch.into());
            Produced {
                base_offset,
                append_time_ms: -1,
                start: 0,
            }
        });
        self.written.send_replace(());
        Box::pin(ready(vec![produced]))
    }

    fn read<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
        bytes_max: usize,
        _: Isolation,
    ) -> Pending<'a, Fetched> {
        let read = self.with(place, |batches| {
            let mut read = Vec::new();
            let is_later = |batch: &&Bytes| Header::parse(batch).unwrap().next_offset() > offset;
            for batch in batches.iter().filter(is_later) {
                if read.is_empty() || read.len() + batch.len() <= bytes_max {
                    read.extend(batch);
                }
            }
            Fetched {
                batches: read.into(),
                aborted: Vec::new(),
            }
        });
        Box::pin(ready(read))
    }

    fn wait_for_records<'a>(
        &'a self,
        places: &'a [(TopicPartition, i64)],
        _: Isolation,
    ) -> BoxFuture<'a, ()> {
        let mut written = self.written.subscribe();
        let has_more = |(place, offset): &(TopicPartition, i64)| {
            let position = self.position(place);
            position.is_ok_and(|position| position.end > *offset)
        };
        Box::pin(async move {
            while !places.iter().any(has_more) {
                written.changed().await.unwrap();
            }
        })
    }

    fn find<'a>(&'a self, place: &'a TopicPartition, at: OffsetSpec) -> Pending<'a, Option<Found>> {
        let OffsetSpec::Time(time_ms) = at else {
            unreachable!("the API uses positions instead")
        };
        let found = self.with(place, |batches| {
            let mut records = batches.iter().flat_map(|batch| decode(batch).unwrap());
            let found = records.find(|(_, record)| record.timestamp >= time_ms);
            found.map(|(offset, record)| Found {
                offset,
                time_ms: record.timestamp,
                leader_epoch: 0,
            })
        });
        Box::pin(ready(found))
    }

    fn end_of_epoch(&self, _: &TopicPartition, _: i32) -> Result<Option<(i32, i64)>, ErrorCode> {
        unreachable!("only Kafka clients ask for this")
    }

    fn delete_records<'a>(&'a self, _: &'a TopicPartition, _: Option<i64>) -> Pending<'a, i64> {
        unreachable!("only Kafka clients ask for this")
    }

    fn checkpoint<'a>(&'a self, place: &'a TopicPartition) -> Pending<'a, Checkpoint> {
        let taken = self.position(place).map(|position| {
            let mut checkpoint = Checkpoint::default();
            checkpoint.partition.end = position.end;
            checkpoint
        });
        Box::pin(ready(taken))
    }

    fn topic_archive(&self) -> Option<&dyn TopicArchive> {
        Some(self)
    }

    fn site_feed(&self) -> Option<&dyn SiteFeed> {
        Some(self)
    }

    fn read_for_backup<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
    ) -> Pending<'a, BackupRecords> {
        Box::pin(async move {
            let read = self.read(place, offset, usize::MAX, Isolation::ReadUncommitted);
            Ok(BackupRecords {
                batches: read.await?.batches,
                ..BackupRecords::default()
            })
        })
    }

    fn new_producer_id(&self) -> Pending<'_, i64> {
        unreachable!("only Kafka clients ask for this")
    }

    fn coordinator(&self, _: &str) -> Result<i32, ErrorCode> {
        self.offsets_leader()
    }

    fn is_coordinator(&self, _: &str) -> bool {
        unreachable!("only Kafka clients ask for this")
    }

    fn offsets_leader(&self) -> Result<i32, ErrorCode> {
        Ok(*self.leader.lock().unwrap())
    }

    fn commit_offsets<'a>(&'a self, sender: &'a Sender, commits: Vec<Commit>) -> Pending<'a, ()> {
        let committed = self.state().offsets.commit(&sender.group, &commits);
        Box::pin(ready(committed))
    }

    fn confirm_coordinator(&self) -> Pending<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    fn committed(&self, group: &str) -> Result<BTreeMap<TopicPartition, Committed>, ErrorCode> {
        Ok(self.state().offsets.get(group).cloned().unwrap_or_default())
    }

    fn groups(&self) -> BTreeMap<String, GroupSummary> {
        let names = Vec::from_iter(self.state().offsets.groups().map(str::to_owned));
        let groups = names.into_iter().map(|name| {
            let group = self.describe_group(&name).unwrap().unwrap();
            let places = self.committed(&name).unwrap().into_keys();
            let summary = GroupSummary {
                state: group.state,
                members: group.members.len(),
                topics: places.map(|place| place.topic).collect(),
                ..GroupSummary::default()
            };
            (name, summary)
        });
        groups.collect()
    }

    fn describe_group(&self, group: &str) -> Result<Option<GroupInfo>, ErrorCode> {
        let state = self.state();
        let empty = GroupInfo {
            state: "Empty",
            group_type: "classic",
            protocol_type: "consumer".to_owned(),
            protocol: String::new(),
            members: Vec::new(),
        };
        let described = state.groups.get(group).cloned();
        Ok(described.or_else(|| state.offsets.get(group).map(|_| empty)))
    }

    fn delete_group<'a>(&'a self, group: &'a str) -> Pending<'a, ()> {
        let mut state = self.state();
        let deleted = if state.groups.contains_key(group) {
            Err(ErrorCode::NonEmptyGroup)
        } else if state.offsets.remove_group(group) {
            Ok(())
        } else {
            Err(ErrorCode::GroupIdNotFound)
        };
        Box::pin(ready(deleted))
    }

    fn delete_offsets<'a>(
        &'a self,
        _: &'a str,
        _: Vec<TopicPartition>,
    ) -> Pending<'a, BTreeSet<String>> {
        unreachable!("only Kafka clients ask for this")
    }

    fn create_topic<'a>(
        &'a self,
        _: &'a str,
        name: &'a str,
        shape: TopicLayout,
        settings: BTreeMap<String, String>,
        _: bool,
    ) -> Pending<'a, TopicInfo, Refusal> {
        let create = || {
            check_name(name)?;
            Settings::read(&settings)?;
            let mut state = self.state();
            if state.topics.contains_key(name) {
                return refuse(ErrorCode::TopicAlreadyExists, "the topic already exists");
            }
            let topic = FakeTopic {
                partitions: vec![Vec::new(); shape.partitions.unwrap_or(1)],
                settings,
            };
            state.topics.insert(name.to_owned(), topic);
            Ok(())
        };
        let created = create();
        let info = || self.topics(Some(&[name.to_owned()])).remove(0);
        Box::pin(ready(created.map(|()| info())))
    }

    fn delete_topic<'a>(
        &'a self,
        _: &'a str,
        name: &'a str,
        _: TopicId,
    ) -> Pending<'a, (), Refusal> {
        self.state().topics.remove(name).unwrap();
        Box::pin(ready(Ok(())))
    }

    fn grow_topic<'a>(
        &'a self,
        _: &'a str,
        name: &'a str,
        partitions: usize,
        _: bool,
    ) -> Pending<'a, (), Refusal> {
        let grown = self.change_topic(name, |topic| {
            if partitions <= topic.partitions.len() {
                return refuse(
                    ErrorCode::InvalidPartitions,
                    "the partition count can only increase",
                );
            }
            topic.partitions.resize(partitions, Vec::new());
            Ok(())
        });
        Box::pin(ready(grown))
    }

    fn settings(&self, topic: &str) -> Result<Vec<Setting>, Refusal> {
        Ok(Setting::all(&self.state().topics[topic].settings, 1))
    }

    fn set_settings<'a>(
        &'a self,
        _: &'a str,
        topic: &'a str,
        edit: SettingsEdit<'a>,
        _: bool,
    ) -> Pending<'a, (), Refusal> {
        let set = self.change_topic(topic, |topic| {
            let mut settings = topic.settings.clone();
            edit(&mut settings)?;
            Settings::read(&settings)?;
            topic.settings = settings;
            Ok(())
        });
        Box::pin(ready(set))
    }
}

impl TopicArchive for FakeBroker {
    fn begin_cut(&self) -> Pending<'_, Checkpoint> {
        Box::pin(ready(Ok(Checkpoint::default())))
    }

    fn cut_partitions(&self) -> BoxFuture<'_, Vec<Checkpoint>> {
        Box::pin(ready(vec![Checkpoint::default()]))
    }

    fn end_cut(&self) {}

    fn read_for_archive<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
    ) -> Pending<'a, BackupRecords> {
        self.read_for_backup(place, offset)
    }

    fn restore(&self, _: u64, step: RestoreStep) -> Pending<'_, i64, Refusal> {
        Box::pin(ready(Ok(step
            .append
            .map_or(0, |append| append.records.end))))
    }
}
