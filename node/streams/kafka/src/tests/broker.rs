//! A broker with one topic, for requests that try to use much memory or time.

use crate::access::Accounts;
use crate::broker::*;
use crate::messages::transactions::ActiveProducer;
use access::{AccessSettings, AuthMode};
use bytes::Bytes;
use identity::ApiKey;
use rt::net::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use stream::ErrorCode;
use stream::backup::Checkpoint;
use stream::group::consumer::{Assigned, ConsumerGroup, Heartbeat};
use stream::group::{Answer, GroupInfo, GroupSummary, Join, Sender};
use stream::isolation::{Isolation, Serial};
use stream::offsets::{Commit, Committed, TopicPartition};
use stream::topics::{Refusal, TopicId};
use stream::transactions::{ProducerEpoch, TransactionInfo};
use stream_log::validation::ValidBatch;
use tls::Tls;
use tokio::sync::watch;

pub(crate) const TOPIC: &str = "a";
pub(crate) const PARTITIONS: usize = 100;
/// A partition that acknowledges nothing.
pub(crate) const WITHOUT_QUORUM: i32 = 99;
/// The least that a read returns. Partitions have no end.
pub(crate) const BATCH_BYTES: usize = 100;

#[derive(Default)]
pub(crate) struct OneTopic {
    /// How often topics were looked up.
    pub(crate) lookups: AtomicUsize,
    /// Number of batches that were passed to the broker.
    pub(crate) proposed: AtomicUsize,
    /// Bytes of records that were read.
    pub(crate) bytes_read: AtomicUsize,
    /// Batches are acknowledged while this is true.
    pub(crate) is_synced: watch::Sender<bool>,
}

impl ReplicaAdmin for OneTopic {
    fn log_dir(&self) -> Pending<'_, LogDir> {
        let sizes = vec![(crate::handlers::place(TOPIC, 0), 1)];
        Box::pin(ready(Ok(LogDir {
            sizes,
            ..LogDir::default()
        })))
    }

    fn moves(&self) -> Vec<(TopicPartition, Move)> {
        vec![(crate::handlers::place(TOPIC, 0), Move::default())]
    }

    fn assign<'a>(&'a self, _: &'a str, _: &'a str, _: Replicas) -> Pending<'a, (), Refusal> {
        unreachable!()
    }
}

impl Broker for OneTopic {
    fn cluster(&self, _: Option<&str>) -> Cluster {
        Cluster {
            fenced: Vec::new(),
            id: "1".to_owned(),
            controller: 1,
            brokers: Vec::new(),
        }
    }

    fn topics(&self, names: Option<&[String]>) -> Vec<TopicInfo> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let partition = PartitionInfo {
            leader: Some(1),
            leader_epoch: 0,
            replicas: vec![1],
            in_sync: vec![1],
            wanted: 1,
        };
        let all = [TOPIC.to_owned()];
        let names = names.unwrap_or(&all).iter();
        let found = names.filter(|name| *name == TOPIC).map(|name| TopicInfo {
            id: TopicId::new(name, 1),
            name: name.clone(),
            partitions: vec![partition.clone(); PARTITIONS],
        });
        found.collect()
    }

    fn commit_offsets<'a>(&'a self, _: &'a Sender, _: Vec<Commit>) -> Pending<'a, ()> {
        Box::pin(ready(Ok(())))
    }

    fn committed(&self, _: &str) -> Result<BTreeMap<TopicPartition, Committed>, ErrorCode> {
        Ok(BTreeMap::new())
    }

    fn confirm_coordinator(&self) -> Pending<'_, ()> {
        Box::pin(ready(Ok(())))
    }

    fn describe_group(&self, _: &str) -> Result<Option<GroupInfo>, ErrorCode> {
        Ok(Some(GroupInfo {
            state: "Empty",
            group_type: "classic",
            protocol_type: String::new(),
            protocol: String::new(),
            members: Vec::new(),
        }))
    }

    fn create_on_demand<'a>(&'a self, _: &'a str, _: &'a str) -> Pending<'a, (), Refusal> {
        unreachable!()
    }

    fn position(&self, _: &TopicPartition) -> Result<Position, ErrorCode> {
        Ok(Position {
            start: 0,
            end: i64::MAX,
            stable: i64::MAX,
            leader_epoch: 0,
        })
    }

    fn defaults(&self) -> Defaults {
        Defaults {
            create_on_use: true,
            ..Defaults::default()
        }
    }

    fn replica_admin(&self) -> &dyn ReplicaAdmin {
        self
    }

    fn produce(
        &self,
        place: &TopicPartition,
        _: TopicId,
        batches: Vec<ValidBatch>,
    ) -> BoxFuture<'static, ProduceResults> {
        if place.partition == WITHOUT_QUORUM {
            return Box::pin(std::future::pending());
        }
        let first = self.proposed.fetch_add(batches.len(), Ordering::Relaxed);
        let mut is_synced = self.is_synced.subscribe();
        Box::pin(async move {
            is_synced.wait_for(|is_synced| *is_synced).await.unwrap();
            let produced = (first..first + batches.len()).map(|offset| Produced {
                base_offset: offset as i64,
                append_time_ms: -1,
                start: 0,
            });
            produced.map(Ok).collect()
        })
    }

    fn read<'a>(
        &'a self,
        _: &'a TopicPartition,
        offset: i64,
        bytes_max: usize,
        _: Isolation,
    ) -> Pending<'a, Fetched> {
        let length = bytes_max.max(BATCH_BYTES);
        self.bytes_read.fetch_add(length, Ordering::Relaxed);
        Box::pin(async move {
            // Lets a test's time limit end a fetch that reads in a loop.
            tokio::task::yield_now().await;
            let mut batches = stream_log::batch::empty(offset, 0, 0);
            batches.resize(length, 0);
            Ok(Fetched {
                batches: batches.into(),
                aborted: Vec::new(),
            })
        })
    }

    fn wait_for_records<'a>(
        &'a self,
        _: &'a [(TopicPartition, i64)],
        _: Isolation,
    ) -> BoxFuture<'a, ()> {
        // There are always new records.
        Box::pin(ready(()))
    }

    fn find<'a>(&'a self, _: &'a TopicPartition, _: OffsetSpec) -> Pending<'a, Option<Found>> {
        unreachable!()
    }

    fn end_of_epoch(&self, _: &TopicPartition, _: i32) -> Result<Option<(i32, i64)>, ErrorCode> {
        unreachable!()
    }

    fn delete_records<'a>(&'a self, _: &'a TopicPartition, _: Option<i64>) -> Pending<'a, i64> {
        unreachable!()
    }

    fn checkpoint<'a>(&'a self, _: &'a TopicPartition) -> Pending<'a, Checkpoint> {
        unreachable!()
    }

    fn read_for_backup<'a>(&'a self, _: &'a TopicPartition, _: i64) -> Pending<'a, BackupRecords> {
        unreachable!()
    }

    fn new_producer_id(&self) -> Pending<'_, i64> {
        unreachable!()
    }

    fn coordinator(&self, _: &str) -> Result<i32, ErrorCode> {
        unreachable!()
    }

    fn is_coordinator(&self, _: &str) -> bool {
        true
    }

    fn offsets_leader(&self) -> Result<i32, ErrorCode> {
        unreachable!()
    }

    fn groups(&self) -> BTreeMap<String, GroupSummary> {
        ["g", "other"]
            .map(|name| (name.to_owned(), GroupSummary::default()))
            .into()
    }

    fn delete_group<'a>(&'a self, _: &'a str) -> Pending<'a, ()> {
        unreachable!()
    }

    fn delete_offsets<'a>(
        &'a self,
        _: &'a str,
        _: Vec<TopicPartition>,
    ) -> Pending<'a, BTreeSet<String>> {
        unreachable!()
    }

    fn create_topic<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: TopicLayout,
        _: BTreeMap<String, String>,
        _: bool,
    ) -> Pending<'a, TopicInfo, Refusal> {
        unreachable!()
    }

    fn delete_topic<'a>(&'a self, _: &'a str, _: &'a str, _: TopicId) -> Pending<'a, (), Refusal> {
        unreachable!()
    }

    fn grow_topic<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: usize,
        _: bool,
    ) -> Pending<'a, (), Refusal> {
        unreachable!()
    }

    fn settings(&self, _: &str) -> Result<Vec<Setting>, Refusal> {
        unreachable!()
    }

    fn set_settings<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: SettingsEdit<'a>,
        _: bool,
    ) -> Pending<'a, (), Refusal> {
        unreachable!()
    }
}

impl GroupCoordinator for OneTopic {
    fn join_group(&self, _: Join) -> BoxFuture<'_, Answer> {
        unreachable!()
    }

    fn sync_group(&self, _: Sender, _: Vec<(String, Bytes)>) -> BoxFuture<'_, Answer> {
        unreachable!()
    }

    fn heartbeat<'a>(&'a self, _: &'a Sender) -> Pending<'a, ()> {
        unreachable!()
    }

    fn leave_group<'a>(
        &'a self,
        _: &'a str,
        _: &'a [(String, Option<String>)],
    ) -> Pending<'a, Vec<Result<(), ErrorCode>>> {
        unreachable!()
    }

    fn consumer_heartbeat(&self, _: Heartbeat) -> Pending<'_, Result<Assigned, Refusal>> {
        unreachable!()
    }

    fn pattern_of(&self, _: &Sender) -> Result<String, ErrorCode> {
        unreachable!()
    }

    fn consumer_group(&self, _: &str) -> Result<Option<ConsumerGroup>, ErrorCode> {
        unreachable!()
    }

    fn confirm_topics(&self) -> Pending<'_, ()> {
        Box::pin(ready(Ok(())))
    }
}

impl TransactionCoordinator for OneTopic {
    fn describe(&self, _: &str) -> Result<(TransactionInfo, PartitionsByTopic), ErrorCode> {
        unreachable!()
    }

    fn producers(&self, _: &TopicPartition) -> Result<Vec<ActiveProducer>, ErrorCode> {
        unreachable!()
    }

    fn list(&self) -> Pending<'_, Vec<TransactionInfo>> {
        let info = |id: &str| TransactionInfo {
            id: id.to_owned(),
            state: "Empty",
            producer: ProducerEpoch::default(),
            timeout_ms: 1,
            began_ms: None,
        };
        Box::pin(ready(Ok(vec![info("t"), info("other")])))
    }

    fn newest(&self) -> Serial {
        Serial::default()
    }

    fn unstable(&self, _: &str) -> Result<BTreeSet<TopicPartition>, ErrorCode> {
        Ok(BTreeSet::new())
    }

    fn prepare(&self) -> Pending<'_, ()> {
        unreachable!()
    }

    fn init<'a>(&'a self, _: Transactional<'a>, _: u32) -> Pending<'a, ProducerEpoch> {
        unreachable!()
    }

    fn add<'a>(&'a self, _: Transactional<'a>, _: &'a [TopicPartition]) -> Pending<'a, ()> {
        unreachable!()
    }

    fn stage<'a>(&'a self, _: Transactional<'a>, _: &'a Sender, _: Vec<Commit>) -> Pending<'a, ()> {
        unreachable!()
    }

    fn end<'a>(&'a self, _: Transactional<'a>, _: bool, _: Serial) -> Pending<'a, ()> {
        unreachable!()
    }
}

/// A cluster with at most one API key.
#[derive(Default)]
pub(crate) struct OneKey {
    pub(crate) access: Mutex<AccessSettings>,
    pub(crate) key: Mutex<Option<ApiKey>>,
    pub(crate) is_cut_off: AtomicBool,
}

impl Accounts for OneKey {
    fn tls(&self) -> Option<Tls> {
        None
    }

    fn mode(&self) -> AuthMode {
        self.access().mode
    }

    fn access(&self) -> Arc<AccessSettings> {
        Arc::new(self.access.lock().unwrap().clone())
    }

    fn key(&self, id: &str) -> Option<ApiKey> {
        self.key.lock().unwrap().clone().filter(|key| key.id == id)
    }

    fn key_of_certificate(&self, _: &tls::clients::ClientCertificate) -> Option<ApiKey> {
        None
    }

    fn is_admin_key(&self, _: &str) -> bool {
        false
    }

    fn now_ms(&self) -> u64 {
        1
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), String>> {
        self.confirm()
    }

    fn confirm(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ready(if self.is_cut_off.load(Ordering::Relaxed) {
            Err("no leader".to_owned())
        } else {
            Ok(())
        }))
    }
}
