//! A transactional producer. Each transaction writes its id to some partitions, and its number as
//! the offset of the producer's own group. Then it is committed, aborted, fenced or left open.

use super::client::{Client, error};
use super::history::{Ending, RecordId, StreamRecorder, TopicPartition, Transaction};
use crate::salt::Salted;
use kafka::apis::*;
use kafka::messages::admin::{CreateTopicsRequest, CreateTopicsResponse, NewTopic};
use kafka::messages::cluster::*;
use kafka::messages::groups::{OffsetFetchGroup, OffsetFetchRequest, OffsetFetchResponse};
use kafka::messages::records::*;
use kafka::messages::transactions::*;
use kafka::wire::Wire;
use rand::Rng;
use std::time::Duration;
use stream::ErrorCode::{self, *};
use stream_log::batch::set_transactional;
use stream_log::records::{ProducerStamp, Record, encode};

pub const TOPIC: &str = "transactions";
pub const PARTITIONS: i32 = 2;
const TIMEOUT_MS: u16 = 4_000;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After these codes a request is sent again.
const RETRIED: [ErrorCode; 9] = [
    CoordinatorLoadInProgress,
    NetworkException,
    NotCoordinator,
    CoordinatorNotAvailable,
    ConcurrentTransactions,
    NotLeaderOrFollower,
    RequestTimedOut,
    KafkaStorageError,
    UnknownTopicOrPartition,
];

pub struct TransactionalProducer {
    /// Its name is the transactional id, and the name of the group.
    pub client: Client,
    pub recorder: StreamRecorder,
    pub rng: Salted,
    /// The id of the next transaction.
    pub next: RecordId,
    /// The known addresses of its coordinators, by the key type of `FindCoordinator`.
    pub coordinators: [Option<String>; 2],
    /// Factor by which pauses and the time-out of transactions are shorter.
    pub speedup: u32,
    pub is_done: Box<dyn Fn() -> bool + Send + Sync>,
}

/// What a producer knows during one epoch.
struct Epoch {
    id: i64,
    epoch: i16,
    sequences: [i32; PARTITIONS as usize],
}

/// Which coordinator gets a request: 0 for that of the group, 1 for that of the transactions.
fn key_type(key: i16) -> usize {
    usize::from(![OFFSET_FETCH, TXN_OFFSET_COMMIT].contains(&key))
}

impl TransactionalProducer {
    pub async fn run(&mut self, replicas: i16) {
        while !(self.is_done)() && self.create_topic(replicas).await.is_none() {
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
        while !(self.is_done)() {
            // After any failure, the next epoch aborts what is open.
            self.run_epoch().await;
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
    }

    async fn run_epoch(&mut self) -> Option<()> {
        let mut epoch = self.init().await?;
        self.read_offset().await?;
        loop {
            self.transact(&mut epoch).await?;
            let pause = Duration::from_millis(self.rng.random_range(0..1_500));
            self.client.clock.sleep(pause / self.speedup).await;
        }
    }

    async fn transact(&mut self, epoch: &mut Epoch) -> Option<()> {
        let id = self.next;
        self.next.number += 1;
        let partitions = Vec::from_iter(i32::from(self.rng.random_bool(0.2))..PARTITIONS);
        let recorder = self.recorder.clone();
        let record = |ending| {
            let partitions = partitions.clone();
            recorder
                .edit()
                .transactions
                .insert(id, Transaction { partitions, ending });
        };
        record(Ending::Aborted);
        for partition in &partitions {
            self.add(epoch, *partition).await?;
            self.write(epoch, *partition, id).await?;
        }
        self.stage(epoch, id.number.into()).await?;
        match self.rng.random_range(0..16) {
            0..=3 => return self.end(epoch, false).await,
            4 | 5 => {
                self.init().await?;
                recorder.sometimes("a transactional producer was fenced");
                // If the partition takes it, it stays open or joins a later transaction.
                if self.write(epoch, partitions[0], id).await.is_none() {
                    recorder.sometimes("a record of a fenced producer was refused");
                }
            }
            6 => {
                let pause =
                    Duration::from_millis(self.rng.random_range(0..2_000) + u64::from(TIMEOUT_MS));
                self.client.clock.sleep(pause / self.speedup).await;
                record(Ending::Unknown);
            }
            _ => record(Ending::Unknown),
        }
        self.end(epoch, true).await?;
        if recorder.edit().transactions[&id].ending == Ending::Aborted {
            recorder.wrong(format!("a fenced producer has committed transaction {id}"));
        }
        record(Ending::Committed);
        recorder.sometimes("a transaction was committed");
        if self.coordinators[0] != self.coordinators[1] {
            recorder.sometimes("a transaction committed offsets of another coordinator");
        }
        Some(())
    }

    async fn create_topic(&mut self, replication_factor: i16) -> Option<()> {
        let topic = NewTopic {
            name: TOPIC.to_owned(),
            num_partitions: PARTITIONS,
            replication_factor,
            configs: vec![super::admin::any_time()],
            ..NewTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            ..CreateTopicsRequest::default()
        };
        let address = self.any_broker().await?;
        let created: CreateTopicsResponse = self
            .client
            .call(&address, CREATE_TOPICS, &request)
            .await
            .ok()?;
        matches!(
            error(created.topics[0].error_code),
            None | Some(TopicAlreadyExists)
        )
        .then_some(())
    }

    async fn init(&mut self) -> Option<Epoch> {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.client.name.clone()),
            transaction_timeout_ms: (u32::from(TIMEOUT_MS) / self.speedup).cast_signed(),
            ..InitProducerIdRequest::default()
        };
        let code = |answer: &InitProducerIdResponse| answer.error_code;
        let answer = self.ask(None, INIT_PRODUCER_ID, &request, code).await?;
        Some(Epoch {
            id: answer.producer_id,
            epoch: answer.producer_epoch,
            sequences: Default::default(),
        })
    }

    async fn read_offset(&mut self) -> Option<()> {
        let group = OffsetFetchGroup {
            group_id: self.client.name.clone(),
            topics: None,
            ..OffsetFetchGroup::default()
        };
        let request = OffsetFetchRequest {
            groups: vec![group],
            ..OffsetFetchRequest::default()
        };
        let code = |answer: &OffsetFetchResponse| answer.groups[0].error_code;
        let answer = self.ask(None, OFFSET_FETCH, &request, code).await?;
        let topic = answer.groups[0].topics.first();
        let offset = topic.map(|topic| topic.partitions[0].committed_offset);
        self.recorder
            .edit()
            .transaction_offsets
            .push((self.next, offset));
        Some(())
    }

    async fn add(&mut self, epoch: &Epoch, partition: i32) -> Option<()> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.client.name.clone(),
            v3_and_below_producer_id: epoch.id,
            v3_and_below_producer_epoch: epoch.epoch,
            v3_and_below_topics: vec![TxnTopic {
                name: TOPIC.to_owned(),
                partitions: vec![partition],
            }],
        };
        let code = |answer: &AddPartitionsToTxnResponse| {
            answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        };
        self.ask(None, ADD_PARTITIONS_TO_TXN, &request, code)
            .await
            .map(drop)
    }

    async fn write(&mut self, epoch: &mut Epoch, index: i32, id: RecordId) -> Option<()> {
        let sequence = epoch.sequences[index as usize];
        epoch.sequences[index as usize] += 1;
        let record = Record {
            // Retention keeps it, whatever the clocks of the managers say.
            timestamp: i64::MAX / 2,
            value: Some(id.text(0).into()),
            ..Record::default()
        };
        let mut batch = encode(
            &[record],
            ProducerStamp {
                id: epoch.id,
                epoch: epoch.epoch,
                sequence,
            },
        );
        set_transactional(&mut batch);
        let partition_data = vec![ProducePartition {
            index,
            records: Some(batch.into()),
        }];
        let request = ProduceRequest {
            transactional_id: Some(self.client.name.clone()),
            acks: -1,
            timeout_ms: 10_000,
            topic_data: vec![ProduceTopic {
                topic_id: Default::default(),
                name: TOPIC.to_owned(),
                partition_data,
            }],
        };
        let code = |answer: &ProduceResponse| answer.responses[0].partition_responses[0].error_code;
        self.ask(
            Some(&TopicPartition::new(TOPIC, index)),
            PRODUCE,
            &request,
            code,
        )
        .await
        .map(drop)
    }

    async fn stage(&mut self, epoch: &Epoch, committed_offset: i64) -> Option<()> {
        let partitions = vec![TxnCommitPartition {
            committed_offset,
            ..TxnCommitPartition::default()
        }];
        let request = TxnOffsetCommitRequest {
            transactional_id: self.client.name.clone(),
            group_id: self.client.name.clone(),
            producer_id: epoch.id,
            producer_epoch: epoch.epoch,
            topics: vec![TxnCommitTopic {
                name: TOPIC.to_owned(),
                partitions,
            }],
            ..TxnOffsetCommitRequest::default()
        };
        // Not repeated: the protocol lets a late attempt join the next transaction of the epoch.
        let answer: TxnOffsetCommitResponse =
            self.ask_once(None, TXN_OFFSET_COMMIT, &request).await?;
        (answer.topics[0].partitions[0].error_code == 0).then_some(())
    }

    async fn end(&mut self, epoch: &Epoch, committed: bool) -> Option<()> {
        let request = EndTxnRequest {
            transactional_id: self.client.name.clone(),
            producer_id: epoch.id,
            producer_epoch: epoch.epoch,
            committed,
        };
        let code = |answer: &EndTxnResponse| answer.error_code;
        self.ask(None, END_TXN, &request, code).await.map(drop)
    }

    /// Asks the leader of `place`, or the coordinator, until it accepts or refuses the request.
    async fn ask<A: Wire>(
        &mut self,
        place: Option<&TopicPartition>,
        key: i16,
        request: &impl Wire,
        code: impl Fn(&A) -> i16,
    ) -> Option<A> {
        while !(self.is_done)() {
            let answer = self.ask_once(place, key, request).await;
            match answer
                .as_ref()
                .map_or(Some(NetworkException), |response| error(code(response)))
            {
                None => return answer,
                Some(code) if RETRIED.contains(&code) => {}
                Some(_) => return None,
            }
            match place {
                Some(place) => self.client.forget_leader(place),
                None => self.coordinators[key_type(key)] = None,
            }
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
        None
    }

    async fn ask_once<A: Wire>(
        &mut self,
        place: Option<&TopicPartition>,
        key: i16,
        request: &impl Wire,
    ) -> Option<A> {
        let address = match place {
            Some(place) => self.client.leader(place).await?.0,
            None => self.find_coordinator(key_type(key)).await?,
        };
        // As real clients do. So the broker has accepted a connection before `EndTxn` is sent.
        if !self.client.is_connected(&address) {
            let hello = ApiVersionsRequest::default();
            let _: ApiVersionsResponse = self
                .client
                .call(&address, API_VERSIONS, &hello)
                .await
                .ok()?;
        }
        self.client.call(&address, key, request).await.ok()
    }

    async fn find_coordinator(&mut self, key_type: usize) -> Option<String> {
        if self.coordinators[key_type].is_none() {
            let request = FindCoordinatorRequest {
                key_type: key_type as i8,
                coordinator_keys: vec![self.client.name.clone()],
                ..FindCoordinatorRequest::default()
            };
            let address = self.any_broker().await?;
            let found: FindCoordinatorResponse = self
                .client
                .call(&address, FIND_COORDINATOR, &request)
                .await
                .ok()?;
            self.coordinators[key_type] = self.client.broker(found.coordinators[0].node_id);
        }
        self.coordinators[key_type].clone()
    }

    async fn any_broker(&mut self) -> Option<String> {
        let brokers = self.client.refresh(&[TOPIC.to_owned()]).await.ok()?.brokers;
        let place = self.rng.random_range(0..brokers.len().max(1));
        self.client.broker(brokers.get(place)?.node_id)
    }
}
